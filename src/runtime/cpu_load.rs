//! Tells whether a node is short of CPU: whether its worker threads are idle less than half of the time.
//!
//! Why it exists: waiting for more requests makes larger batches, which saves CPU and costs latency. That pays only
//! while the CPU is short. A worker that waits for a core is not idle, so other processes count too.
//!
//! Promises: no thread or timer of its own; the callers take the samples. Tests and simulations set the answer.
//! Relies on: Linux's `schedstat`; elsewhere on tokio's time of busy workers, which lacks their waits.

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::limits::CPU_SAMPLE_EVERY;
use crate::{Clock, Instant};

/// The load of a node's workers.
#[derive(Debug)]
pub struct CpuLoad {
    is_short: AtomicBool,
    /// When the next sample is due, in nanoseconds; never while the answer is set.
    due: AtomicU64,
    sampler: Mutex<Sampler>,
}

#[derive(Debug, Default)]
struct Sampler {
    /// The time of the last sample, and for how long the workers had not been idle until then.
    last: Option<(Instant, Duration)>,
    /// The file `schedstat` of each worker that has taken a sample.
    workers: Vec<File>,
}

impl Default for CpuLoad {
    /// Creates a load that is always short.
    fn default() -> Self {
        Self { is_short: true.into(), due: u64::MAX.into(), sampler: Mutex::default() }
    }
}

impl CpuLoad {
    /// Measures the load from now on.
    pub(crate) fn measure(&self) {
        self.due.store(0, Ordering::Relaxed);
    }

    /// Sets the answer, and ends the measurement.
    pub fn set_short(&self, is_short: bool) {
        self.due.store(u64::MAX, Ordering::Relaxed);
        self.is_short.store(is_short, Ordering::Relaxed);
    }

    /// Returns whether the CPU was short between the last two samples. The caller must be a worker.
    pub fn is_short(&self, clock: &dyn Clock) -> bool {
        let now = clock.now();
        if now.0 >= self.due.load(Ordering::Relaxed)
            && let Some(mut sampler) = self.sampler.try_lock()
        {
            self.due.store((now + CPU_SAMPLE_EVERY).0, Ordering::Relaxed);
            let (used, workers) = sampler.time_not_idle();
            self.is_short.store(sampler.record(now, used, workers), Ordering::Relaxed);
        }
        self.is_short.load(Ordering::Relaxed)
    }
}

impl Sampler {
    /// Returns for how long the workers have run or waited for a core, and their number.
    fn time_not_idle(&mut self) -> (Duration, usize) {
        thread_local!(static IS_KNOWN: Cell<bool> = const { Cell::new(false) });
        let metrics = Handle::current().metrics();
        let workers = metrics.num_workers();
        if self.workers.len() < workers && !IS_KNOWN.replace(true) {
            #[allow(clippy::disallowed_methods, reason = "a simulation takes no samples")]
            self.workers.extend(File::open("/proc/thread-self/schedstat"));
        }
        let busy = || (0..workers).map(|worker| metrics.worker_total_busy_duration(worker)).sum();
        let runnable = self.workers.iter().filter_map(time_runnable).reduce(|a, b| a + b);
        (runnable.filter(|time| !time.is_zero()).unwrap_or_else(busy), workers)
    }

    /// Returns whether the CPU was short since the last sample.
    fn record(&mut self, now: Instant, used: Duration, workers: usize) -> bool {
        self.last.replace((now, used)).is_some_and(|(then, before)| {
            2 * used.saturating_sub(before).as_nanos()
                > now.since(then).as_nanos() * workers as u128
        })
    }
}

/// Returns for how long a thread has run or waited for a core: the first two numbers of its `schedstat`.
fn time_runnable(schedstat: &File) -> Option<Duration> {
    let mut bytes = [0; 64];
    let length = schedstat.read_at(&mut bytes, 0).ok()?;
    let text = std::str::from_utf8(bytes.get(..length)?).ok()?;
    text.split(' ').take(2).map(|nanos| nanos.parse().ok().map(Duration::from_nanos)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_is_short_above_half_of_all_workers() {
        let (mut sampler, ms) = (Sampler::default(), Duration::from_millis);
        let samples = [(0, 500), (10, 519), (20, 540), (1_020, 600), (1_030, 0)];
        let short = samples.map(|(now, used)| sampler.record(Instant(0) + ms(now), ms(used), 4));
        assert_eq!(short, [false, false, true, false, false]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn measured_load_follows_the_worker() {
        let env = crate::Env::system();
        let tasks = env.tasks.clone();
        let worker = tasks.spawn_to_end("load", async move {
            for _ in 0..2 {
                while !env.is_short_of_cpu() {
                    tokio::task::yield_now().await;
                }
                while env.is_short_of_cpu() {
                    tokio::time::sleep(CPU_SAMPLE_EVERY).await;
                }
            }
        });
        tokio::time::timeout(Duration::from_secs(30), worker)
            .await
            .expect("the load changes")
            .unwrap();
        assert_eq!(tasks.failure(), None);
    }
}
