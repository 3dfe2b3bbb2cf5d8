//! Measures the longest time without a successful write after a node was killed.
//!
//! Promises: each writer has its own key and uses sites that are not killed; a write that hangs is
//! abandoned and tried again, so that the gap does not depend on the time limit of one request. A
//! gap that ends before the kill does not count.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::clusters::StoreCluster;
use crate::limits::{BENCH_GAP_WRITE_TIMEOUT, BENCH_GAP_WRITERS};
use crate::targets::{Replaces, Target};
use tetrarch_runtime::{Env, Moment};

/// The longest gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct FailoverGaps {
    /// The gap of keys that the killed node led, in milliseconds.
    pub(super) led: Option<f64>,
    /// The gap of all other keys.
    pub(super) others: Option<f64>,
}

/// A writer of one key.
#[derive(Debug)]
struct GapWriter {
    site: u64,
    key: String,
    /// The longest time between two successes, of which the second was after the kill.
    longest: Mutex<Duration>,
}

/// Kills a site that leads, and measures the gaps.
pub(super) async fn gaps(
    env: &Env,
    cluster: &mut Box<dyn StoreCluster>,
    duration: Duration,
) -> Result<FailoverGaps, String> {
    let keys: Vec<String> = (0..BENCH_GAP_WRITERS).map(|key| format!("gap/{key}")).collect();
    let target = cluster.target();
    let victim = cluster.victim().await?;
    let led = cluster.leads(victim, &keys).await?;
    let survivors: Vec<u64> = (1..=target.sites()).filter(|site| *site != victim).collect();
    let start = env.clock.now();
    let killed_at = Arc::new(Mutex::new(None::<Moment>));
    let until = start + Duration::from_secs(2) + duration;
    let mut writers = Vec::new();
    let mut ends = Vec::new();
    for (number, key) in keys.into_iter().enumerate() {
        let site = survivors.get(number % survivors.len().max(1)).copied().unwrap_or(1);
        let writer = Arc::new(GapWriter { site, key, longest: Mutex::default() });
        writers.push(Arc::clone(&writer));
        let (env, target, killed_at) = (env.clone(), Arc::clone(&target), Arc::clone(&killed_at));
        let tasks = env.tasks.clone();
        let work = async move { write(&env, &*target, &writer, &killed_at, start, until).await };
        ends.push(tasks.spawn_to_end("bench-gap", work));
    }
    sleep(Duration::from_secs(2)).await;
    *killed_at.lock() = Some(env.clock.now());
    cluster.kill(victim).await?;
    for end in ends {
        // A panic has already failed the run.
        drop(end.await);
    }
    let longest = |of: bool| {
        let selected = writers.iter().zip(&led).filter(|(_, led)| **led == of);
        let times = selected.map(|(writer, _)| writer.longest.lock().as_secs_f64() * 1_000.0);
        times.fold(None, |max: Option<f64>, ms| Some(max.map_or(ms, |max| max.max(ms))))
    };
    Ok(FailoverGaps { led: longest(true), others: longest(false) })
}

/// Writes repeatedly; a gap at the end counts too.
async fn write(
    env: &Env,
    target: &dyn Target,
    writer: &GapWriter,
    killed_at: &Mutex<Option<Moment>>,
    start: Moment,
    until: Moment,
) {
    let mut number = 0_u64;
    let mut last = start;
    loop {
        number += 1;
        let put =
            target.write(writer.site, &writer.key, number.to_string().into(), Replaces::Anything);
        let succeeded = matches!(timeout(BENCH_GAP_WRITE_TIMEOUT, put).await, Ok(Ok(_)));
        let now = env.clock.now();
        let is_last = now >= until || env.tasks.is_stopping();
        if succeeded || is_last {
            if killed_at.lock().is_some_and(|killed_at| now >= killed_at) {
                let mut longest = writer.longest.lock();
                *longest = now.since(last).max(*longest);
            }
            last = now;
        }
        if is_last {
            return;
        }
        // A pause, so that the writers cause no relevant load.
        sleep(Duration::from_millis(5)).await;
    }
}
