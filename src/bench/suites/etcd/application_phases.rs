//! The phases of the comparison with etcd that scan, renew leases, lock and watch.
//!
//! Promises: a load fails at the first error or wrong result, so that no figure counts one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::application_clients::{ApplicationClient, Called, Clients, Events};
use super::load_phases::LoadPhases;
use super::settings::ComparisonPhase;
use super::table::Measured;
use crate::fast_load::driver::{PhaseResult, total_cpu_us};
use crate::fast_load::transfers::patient;
use crate::limits::{BENCH_CHECK_CONCURRENCY, BENCH_SETTLE_MAX};
use crate::stats::OperationStats;
use tetrarch_runtime::Rng;

/// The keys that scans read, and the value of each key in these phases.
const SCANNED_KEYS: u64 = 20_000;
const VALUE: &[u8] = &[b'v'; 128];
const WATCHERS: usize = 1_000;

/// What each client of a load repeats.
#[derive(Clone, Copy, Debug)]
enum Operation {
    /// Reads a range of `keys` keys, or only `limit` of them if that is not 0.
    Scan {
        keys: u64,
        limit: u16,
    },
    Renew,
    /// Acquires and releases a lock.
    Lock,
}

/// The loads with their phase, name, number of clients, and the period of each client in milliseconds or 0.
const LOADS: [(ComparisonPhase, &str, Operation, usize, u64); 5] = [
    (ComparisonPhase::Scan, "scan of 10 keys", Operation::Scan { keys: 10, limit: 0 }, 64, 0),
    // etcd counts all keys of the range, so an open range would cost it more.
    (ComparisonPhase::Page, "page of 500 keys", Operation::Scan { keys: 2_000, limit: 500 }, 16, 0),
    (ComparisonPhase::Renew, "renewal, 64 clients", Operation::Renew, 64, 0),
    (ComparisonPhase::Renew, "renewal, 250 per second", Operation::Renew, 250, 1_000),
    (ComparisonPhase::Lock, "lock and unlock", Operation::Lock, 16, 0),
];

fn scanned_key(number: u64) -> String {
    format!("scanned/{number:08}")
}

impl Operation {
    async fn run(
        self,
        client: &mut dyn ApplicationClient,
        rng: &Rng,
        is_locked: &AtomicBool,
    ) -> Called<()> {
        match self {
            Self::Scan { keys, limit } => {
                let first = rng.below(SCANNED_KEYS - keys);
                let found =
                    client.scan(scanned_key(first), scanned_key(first + keys), limit).await?;
                let end = first + if limit == 0 { keys } else { limit.into() };
                let is_right = found.into_iter().eq((first..end).map(scanned_key));
                is_right.then_some(()).ok_or_else(|| "a scan has returned wrong keys".into())
            }
            Self::Renew => client.renew().await,
            Self::Lock => {
                client.lock().await?;
                if is_locked.swap(true, Ordering::Relaxed) {
                    return Err("the lock has two holders".into());
                }
                tokio::task::yield_now().await;
                is_locked.store(false, Ordering::Relaxed);
                client.unlock().await
            }
        }
    }
}

impl LoadPhases<'_> {
    /// Measures those of these phases that are selected.
    pub(super) async fn application_phases(&self, measured: &mut Measured) -> Result<(), String> {
        let includes = |phase| self.bench.settings.conditions.includes(phase);
        if includes(ComparisonPhase::Scan) || includes(ComparisonPhase::Page) {
            let fill = self.write(100, SCANNED_KEYS / 100, Duration::ZERO, scanned_key);
            self.step("writing the keys of scans", fill).await?;
        }
        for (phase, name, operation, count, period_ms) in LOADS {
            if includes(phase) {
                let result = self.step(name, self.repeat(operation, count, period_ms)).await?;
                measured.record(name, &result);
            }
        }
        if includes(ComparisonPhase::Watch) {
            self.watch_phase(measured).await?;
        }
        Ok(())
    }

    /// Runs a step within its time limit, and names it in the progress and in an error.
    async fn step<T>(
        &self,
        name: &str,
        work: impl Future<Output = Called<T>>,
    ) -> Result<T, String> {
        let name = format!("{}: {name}", self.name);
        self.bench.report_step(name.clone());
        let limit = self.bench.settings.conditions.duration * 4 + BENCH_SETTLE_MAX;
        let result = timeout(limit, work).await.unwrap_or_else(|late| Err(late.into()));
        result.map_err(|error| format!("{name} has failed: {error}"))
    }

    /// Adds the duration of a load and the CPU time of the nodes to its operations.
    async fn timed(
        &self,
        load: impl Future<Output = Called<OperationStats>>,
    ) -> Called<PhaseResult> {
        let clock = &self.bench.env.clock;
        let (began, before) = (clock.now(), total_cpu_us(self.pids));
        let operations = load.await?;
        let cpu_us = before.and_then(|before| total_cpu_us(self.pids)?.checked_sub(before));
        let seconds = clock.now().since(began).as_secs_f64();
        Ok(PhaseResult { operations, seconds, cpu_us, ..PhaseResult::default() })
    }

    async fn repeat(
        &self,
        operation: Operation,
        count: usize,
        period_ms: u64,
    ) -> Called<PhaseResult> {
        let mut clients = self.cluster.application_clients(count).await?;
        if !matches!(operation, Operation::Scan { .. }) {
            try_join_all(clients.iter_mut().map(|client| client.grant())).await?;
        }
        let (clock, rng, is_locked) =
            (&self.bench.env.clock, Rng::seeded(1), AtomicBool::new(false));
        let run = async |clients: &mut Clients, duration: Duration| -> Called<OperationStats> {
            let (until, stats) = (clock.now() + duration, Mutex::new(OperationStats::default()));
            try_join_all(clients.iter_mut().map(async |client| -> Called<()> {
                // Each client has its own offset within the period.
                let mut due = clock.now() + Duration::from_micros(rng.below(period_ms * 1_000 + 1));
                while due.max(clock.now()) < until {
                    if period_ms > 0 {
                        sleep(due.since(clock.now())).await;
                    }
                    let began = clock.now();
                    operation.run(&mut **client, &rng, &is_locked).await?;
                    stats.lock().record_success(1, clock.now().since(began));
                    due = due + Duration::from_millis(period_ms);
                }
                Ok(())
            }))
            .await?;
            Ok(stats.into_inner())
        };
        let duration = self.bench.settings.conditions.duration;
        run(&mut clients, (duration / 4).min(Duration::from_secs(2))).await?;
        self.timed(run(&mut clients, duration)).await
    }

    /// Lets each writer put so many keys, which are named by their numbers.
    async fn write(
        &self,
        writers: u64,
        each: u64,
        pause: Duration,
        key: fn(u64) -> String,
    ) -> Called<()> {
        let connections = self.cluster.connections(writers).await?;
        let writer = async |writer| -> Called<()> {
            let mut connection = patient(&*connections, writer);
            for number in writer * each..(writer + 1) * each {
                connection.put(&key(number), VALUE).await?;
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
            Ok(())
        };
        try_join_all((0..writers).map(writer)).await.map(drop)
    }

    async fn watch_phase(&self, measured: &mut Measured) -> Result<(), String> {
        let idle = self.watches(|number| format!("idle/{number}"));
        let idle = self.step("idle watchers", idle).await?;
        // Messages without events are read too.
        let ended =
            try_join_all(idle.into_iter().map(async |mut watch| receive(&mut watch, 1).await));
        tokio::select! {
            load = self.bench.idle(self.cluster) => measured.idle_watchers = load,
            ended = ended => return Err(format!("{}: an idle watch has ended: {ended:?}", self.name)),
        }
        let mut watches = self.step("watchers", self.watches(|_| "watched".to_owned())).await?;
        let each = 10 * self.bench.settings.conditions.duration.as_secs().max(1);
        for (name, writers, pause) in [
            ("watch event, 10 writes per second", 1, Duration::from_millis(100)),
            ("watch event, 16 writers", 16, Duration::ZERO),
        ] {
            let load = self.timed(async {
                let written =
                    self.write(writers, each, pause, |number| format!("watched/{number}"));
                let received = watches.iter_mut().map(|watch| receive(watch, writers * each));
                tokio::try_join!(written, try_join_all(received))?;
                Ok(OperationStats { ok: writers * each * WATCHERS as u64, ..Default::default() })
            });
            measured.record(name, &self.step(name, load).await?);
        }
        Ok(())
    }

    async fn watches(&self, directory: fn(usize) -> String) -> Called<Vec<Events>> {
        let clients = self.cluster.application_clients(WATCHERS).await?.into_iter().enumerate();
        let opened = clients
            .map(|(number, mut client)| async move { client.watch(&directory(number)).await });
        stream::iter(opened).buffered(BENCH_CHECK_CONCURRENCY).try_collect().await
    }
}

/// Waits for exactly so many events.
async fn receive(watch: &mut Events, mut missing: u64) -> Called<()> {
    while missing > 0 {
        let count = watch.next().await.ok_or("a watch has ended")??;
        missing = missing.checked_sub(count as u64).ok_or("a watch has repeated events")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn watch_with_too_few_or_too_many_events_fails_the_load() {
        for (expected, is_right) in [(4, false), (5, true), (6, false)] {
            let mut watch = stream::iter([2, 0, 3]).map(Ok).boxed();
            assert_eq!(receive(&mut watch, expected).await.is_ok(), is_right, "{expected}");
        }
    }
}
