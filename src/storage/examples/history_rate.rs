//! Measures what the versions of a key cost in a short and in a long history, with and without the history index.
//!
//! `cargo run --release -p tetrarch-storage --example history_rate -- [directory] [changes] [other keys]` needs about
//! 5 GB there. It writes 100,000 changes of 100 bytes to 10,000 random keys of one group. Then it spreads as many over
//! 10 million changes, whose rest goes to 30,000 other keys. The size of the index and the time to build it grow with
//! these. Each figure is of 1,000 keys: at their first lookup, which may read the disk, and at their second.

#![allow(clippy::print_stdout, clippy::disallowed_methods, reason = "a measuring tool")]
#![allow(missing_docs, reason = "a measuring tool")]

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_storage::disk::RealDisk;
use tetrarch_storage::state::{KeyChangesQuery, Retention, State, StateMetrics, StateOptions};
use tetrarch_storage::{Applied, Effect, Recorded};

const LOOKUPS: usize = 1000;
/// The keys that are looked up, and their changes in a history of any length.
const KEYS: u64 = 10_000;
const KEY_CHANGES: u64 = 100_000;

type Failure = Box<dyn std::error::Error>;

#[derive(Debug)]
struct OneDay;

impl Retention for OneDay {
    fn promised_ms(&self, _partition: &[u8]) -> Option<u64> {
        Some(24 * 3_600_000)
    }

    fn least_ms(&self) -> u64 {
        0
    }
}

fn main() -> Result<(), Failure> {
    let dir = std::env::args().nth(1).unwrap_or_else(|| "history-rate-data".to_owned());
    let long = std::env::args().nth(2).map_or(Ok(10_000_000), |text| text.parse::<u64>())?;
    let others = std::env::args().nth(3).map_or(Ok(30_000), |text| text.parse::<u64>())?;
    let root = Path::new(&dir);
    if root.exists() {
        return Err(format!("{dir} exists: name a directory that does not").into());
    }
    for changes in [KEY_CHANGES, long.max(KEY_CHANGES)] {
        std::fs::create_dir_all(root)?;
        let measured = measure(root, changes, others.max(1));
        std::fs::remove_dir_all(root)?;
        measured?;
    }
    Ok(())
}

fn measure(root: &Path, changes: u64, others: u64) -> Result<(), Failure> {
    let options = StateOptions {
        time_of: |_, _, _, after| after?.first_chunk().copied().map(u64::from_be_bytes),
        ..StateOptions::default()
    };
    let (disk, metrics) = (Arc::new(RealDisk::new(root)?), StateMetrics::new(&Metrics::default()));
    let state = State::open(disk, Some(root.into()), options, &Env::tokio(), metrics, &|_| {})?;
    state.allow_increments();
    state.allow_history_times();
    let mut rng = fastrand::Rng::with_seed(1);
    let mut next_key = || {
        let numbers = if rng.u64(..changes) < KEY_CHANGES { 0..KEYS } else { KEYS..KEYS + others };
        key(rng.u64(numbers))
    };
    let unread = &mut (0..KEYS);
    println!("{changes} changes: {KEY_CHANGES} of {KEYS} keys, any more of {others} others");
    write(&state, "no index", changes, &mut next_key)?;
    lookups(&state, "no index, newest changes in memory", unread)?;
    state.checkpoint(1)?;
    lookups(&state, "no index, all in files", unread)?;
    let started = Instant::now();
    // Only a retention makes the files worth an index.
    state.set_retention(Arc::new(OneDay));
    wait_for_index(&state)?;
    println!("  index built in {:.1?}: {:?}", started.elapsed(), state.stats());
    lookups(&state, "index, all in files", unread)?;
    let started = Instant::now();
    state.index_at(1, b"partition", changes / 2)?;
    println!("  search by time: {:.1?}", started.elapsed());
    write(&state, "index", changes / 10, &mut next_key)?;
    wait_for_index(&state)?;
    lookups(&state, "index, a tenth more changes, the newest in memory", unread)?;
    let status = std::fs::read_to_string("/proc/self/status")?;
    println!("  {}", status.lines().find(|line| line.starts_with("VmRSS")).unwrap_or_default());
    Ok(state.close()?)
}

fn wait_for_index(state: &State) -> Result<(), Failure> {
    // Each wait is longer than the tick at which new files are noticed.
    for _ in 0..3600 {
        std::thread::sleep(Duration::from_secs(2));
        if state.stats().history_unindexed_files == 0 {
            return Ok(());
        }
    }
    Err("the index is not complete after two hours: check the free disk space".into())
}

fn key(number: u64) -> Bytes {
    // The hash mixes both kinds of keys in the files.
    format!("partition/key/{:016x}", xxhash_rust::xxh3::xxh3_64(&number.to_be_bytes())).into()
}

/// Applies one entry for each change, whose time is its index.
fn write(
    state: &State,
    name: &str,
    changes: u64,
    next_key: &mut impl FnMut() -> Bytes,
) -> Result<(), Failure> {
    let (started, first) = (Instant::now(), state.applied_index(1) + 1);
    for index in first..first + changes {
        let (key, mut value) = (next_key(), index.to_be_bytes().to_vec());
        value.resize(100, b'v');
        state.apply(1, |applying| {
            let history = Some(Recorded { before: applying.get(&key)?, change_kind: 0 });
            applying.put_effects(index, [Effect { key, value: Some(value.into()), history }]);
            applying.set_applied(Applied { index, metadata: Bytes::new() });
            Ok(())
        })?;
    }
    println!("  {name}: {:.0} changes/s", changes as f64 / started.elapsed().as_secs_f64());
    Ok(())
}

fn lookups(state: &State, name: &str, unread: &mut Range<u64>) -> Result<(), Failure> {
    let chosen: Vec<Bytes> = unread.take(LOOKUPS).map(key).collect();
    for pass in ["first", "second"] {
        let (mut times, mut versions) = (Vec::new(), 0);
        for key in &chosen {
            let (started, mut next) = (Instant::now(), Some(u64::MAX));
            while let Some(below) = next {
                let (key, bytes_max) = (key.clone(), 1 << 20);
                let query = KeyChangesQuery { key, below, limit: 100, bytes_max, until_ms: None };
                let page = state.key_changes(1, &query)?;
                versions += page.versions.len();
                next = page.next;
            }
            times.push(started.elapsed());
        }
        times.sort_unstable();
        let [median, p99] =
            [LOOKUPS / 2, LOOKUPS / 100 * 99].map(|at| times.get(at).copied().unwrap_or_default());
        println!(
            "  {name}, {pass} lookup: median {median:.1?}, p99 {p99:.1?}, {versions} versions"
        );
    }
    Ok(())
}
