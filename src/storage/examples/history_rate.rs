//! Measures what the versions of a key cost in histories of up to 1,000 files, with and without the history index.
//!
//! `cargo run --release -p tetrarch-storage --example history_rate -- [directory]` needs about 1 GB there.
//! Each history is a group, and each of its files has 1,000 changes of 100 bytes. A lookup asks for the newest ten
//! versions of a key. On Linux, the files leave the page cache before the first lookup of each key.

#![allow(clippy::print_stdout, clippy::disallowed_methods, reason = "a measuring tool")]
#![allow(missing_docs, reason = "a measuring tool")]

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::time::{ClockId::ProcessCPUTime, ClockId::ThreadCPUTime, clock_gettime};
use tetrarch_runtime::{Env, clock::ManualClock, metrics::Metrics};
use tetrarch_storage::disk::RealDisk;
use tetrarch_storage::state::{
    HISTORY_INDEX_DIR, KeyChangesQuery, Retention, State, StateMetrics, StateOptions,
};
use tetrarch_storage::{Applied, Disk, Effect, OpenMode, Recorded};

/// The number of files of each history, which is also its group.
const FILES: [u64; 3] = [16, 64, 1000];
/// The kinds of keys: one in so many files has a key, and a file has so many of them.
const KEYS: [(u64, u64); 3] = [(100, 900), (10, 50), (1, 50)];
const LOOKUPS: usize = 21;

type Cost = (Duration, Duration, u64);
type Failure = Box<dyn std::error::Error>;

/// Knows only one partition. A file that also has another one is never merged, however small it is.
#[derive(Debug)]
struct OneDay;

impl Retention for OneDay {
    fn promised_ms(&self, partition: &[u8]) -> Option<u64> {
        (partition == b"partition").then_some(24 * 3_600_000)
    }

    fn least_ms(&self) -> u64 {
        0
    }
}

fn main() -> Result<(), Failure> {
    let dir = std::env::args().nth(1).unwrap_or_else(|| "history-rate-data".to_owned());
    let root = Path::new(&dir);
    std::fs::create_dir(root).map_err(|error| format!("cannot create {dir}: {error}"))?;
    let both = |()| [true, false].into_iter().try_for_each(|has_index| lookups(root, has_index));
    let measured = prepare(root).and_then(both);
    std::fs::remove_dir_all(root)?;
    measured
}

fn open(root: &Path) -> Result<(State, Metrics), Failure> {
    // With a clock that stands still, the thread of the index does not pause between its steps.
    let env = Env { clock: Arc::new(ManualClock::default()), ..Env::tokio() };
    let (disk, metrics) = (Arc::new(RealDisk::new(root)?), Metrics::default());
    let (options, own) = (StateOptions::default(), StateMetrics::new(&metrics));
    Ok((State::open(disk, Some(root.into()), options, &env, own, &|_| {})?, metrics))
}

fn key(period: u64, file: u64, number: u64) -> Bytes {
    // The hash mixes all kinds of keys in the files.
    let name = format!("{period}/{}/{number}", file % period);
    format!("partition/key/{:016x}", xxhash_rust::xxh3::xxh3_64(name.as_bytes())).into()
}

/// Writes the histories, and builds their index.
fn prepare(root: &Path) -> Result<(), Failure> {
    let (state, _) = open(root)?;
    state.allow_current_formats();
    for (group, file) in FILES.into_iter().flat_map(|files| (0..files).map(move |it| (files, it))) {
        let keys = KEYS.map(|(period, count)| (0..count).map(move |it| key(period, file, it)));
        let keys = keys.into_iter().flatten().chain([Bytes::from("unknown partition")]);
        for (key, index) in keys.zip(state.applied_index(group) + 1..) {
            state.apply(group, |applying| {
                let history = Some(Recorded { before: applying.get(&key)?, change_kind: 0 });
                let value = Some(Bytes::from_static(&[b'v'; 100]));
                applying.put_effects(index, [Effect { key, value, history }]);
                applying.set_applied(Applied { index, metadata: Bytes::new() });
                Ok(())
            })?;
        }
        state.checkpoint(group)?;
    }
    let before = clock_gettime(ProcessCPUTime);
    wait_for_index(&state)?;
    let cpu = Duration::try_from(clock_gettime(ProcessCPUTime) - before)?;
    println!("index built with {cpu:.1?} of CPU: {:?}", state.stats());
    Ok(state.close()?)
}

fn wait_for_index(state: &State) -> Result<(), Failure> {
    // Only a retention makes the files worth an index.
    state.set_retention(Arc::new(OneDay));
    for _ in 0..1200 {
        // Each wait is longer than the tick at which new files are noticed.
        std::thread::sleep(Duration::from_secs(3));
        if state.stats().history_unindexed_files == 0 {
            return Ok(());
        }
    }
    Err("the index is not complete after an hour: check the free disk space".into())
}

/// Opens the state, and prints the cost of the lookups with the median time.
fn lookups(root: &Path, has_index: bool) -> Result<(), Failure> {
    if !has_index {
        std::fs::remove_dir_all(root.join(HISTORY_INDEX_DIR))?;
    }
    let (state, metrics) = open(root)?;
    if has_index {
        wait_for_index(&state)?;
    }
    println!("index: {has_index}; (time, CPU, files searched)");
    for (group, period) in FILES.into_iter().flat_map(|files| KEYS.map(|it| (files, it.0))) {
        let mut costs = [Vec::new(), Vec::new()];
        for number in 0..LOOKUPS as u64 {
            forget(root)?;
            for pass in &mut costs {
                pass.push(lookup(&state, &metrics, group, &key(period, number % group, number))?);
            }
        }
        let [first, second] = costs.map(|mut it| *it.select_nth_unstable(LOOKUPS / 2).1);
        println!("  {group} files, key in 1 of {period}: first {first:.2?}, second {second:.2?}");
    }
    Ok(state.close()?)
}

fn lookup(state: &State, metrics: &Metrics, group: u64, key: &Bytes) -> Result<Cost, Failure> {
    let (files, cpu) = (searched(metrics)?, clock_gettime(ThreadCPUTime));
    let (started, mut limit, mut next) = (Instant::now(), 10, Some(u64::MAX));
    while let Some(below) = next.filter(|_| limit > 0) {
        let (key, bytes_max) = (key.clone(), 1 << 20);
        let query = KeyChangesQuery { key, below, limit, bytes_max, until_ms: None };
        let page = state.key_changes(group, &query)?;
        (limit, next) = (limit - page.versions.len(), page.next);
    }
    let (time, cpu) = (started.elapsed(), clock_gettime(ThreadCPUTime) - cpu);
    Ok((time, cpu.try_into()?, searched(metrics)? - files))
}

fn searched(metrics: &Metrics) -> Result<u64, Failure> {
    let (text, name) = (metrics.text(true), "tetrarch_state_history_searched_files_total ");
    Ok(text.lines().find_map(|line| line.strip_prefix(name)).ok_or("no count of files")?.parse()?)
}

/// Drops the files under a directory from the page cache.
fn forget(dir: &Path) -> Result<(), Failure> {
    let disk = RealDisk::new(dir)?;
    for name in disk.list(Path::new(""))? {
        match dir.join(&name) {
            path if path.is_dir() => forget(&path)?,
            _ => disk.open(&name, OpenMode::Read)?.forget()?,
        }
    }
    Ok(())
}
