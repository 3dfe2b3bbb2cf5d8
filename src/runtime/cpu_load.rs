//! Tells whether a node is short of CPU: whether its worker threads are idle less than half of the time.
//!
//! Why it exists: waiting for more requests makes larger batches, which saves CPU and costs latency. That pays only
//! while the CPU is short. A worker that waits for a core is not idle, so other processes count too.
//!
//! Promises: no thread or timer of its own; the callers take the samples. Tests and simulations set the answer.
//! Relies on: Linux's `schedstat`; elsewhere on tokio's time of busy workers, which lacks their waits.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::ThreadId;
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
    /// The time of the last sample, and tokio's busy time until then.
    last: Option<(Instant, Duration)>,
    /// The threads that have taken the last samples, the latest last. A worker changes its thread when that blocks.
    threads: Vec<SampledThread>,
}

#[derive(Debug)]
struct SampledThread {
    id: ThreadId,
    schedstat: File,
    /// Its time at the last sample.
    runnable: Duration,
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
            self.is_short.store(sampler.sample(now), Ordering::Relaxed);
        }
        self.is_short.load(Ordering::Relaxed)
    }
}

impl Sampler {
    /// Returns whether the CPU was short since the last sample.
    fn sample(&mut self, now: Instant) -> bool {
        let metrics = Handle::current().metrics();
        let workers = metrics.num_workers();
        let busy = (0..workers).map(|worker| metrics.worker_total_busy_duration(worker)).sum();
        let mut runnable = Duration::ZERO;
        self.threads.retain_mut(|thread| {
            let Some(time) = time_runnable(&thread.schedstat) else { return false };
            runnable += time.saturating_sub(std::mem::replace(&mut thread.runnable, time));
            true
        });
        self.note_this_thread(2 * workers);
        let Some((then, busy_before)) = self.last.replace((now, busy)) else { return false };
        let not_idle = runnable.max(busy.saturating_sub(busy_before));
        2 * not_idle.as_nanos() > now.since(then).as_nanos() * workers as u128
    }

    #[allow(clippy::disallowed_methods, reason = "a simulation takes no samples")]
    fn note_this_thread(&mut self, threads_max: usize) {
        let id = std::thread::current().id();
        let known = self.threads.iter().position(|thread| thread.id == id);
        let thread = known.map(|at| self.threads.remove(at)).or_else(|| {
            let schedstat = File::open("/proc/thread-self/schedstat").ok()?;
            Some(SampledThread { id, runnable: time_runnable(&schedstat)?, schedstat })
        });
        self.threads.extend(thread);
        if self.threads.len() > threads_max {
            self.threads.remove(0);
        }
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

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn load_follows_a_worker_that_changes_its_thread() {
        let env = crate::Env::system();
        let tasks = env.tasks.clone();
        let worker = tasks.spawn_to_end("load", async move {
            for _ in 0..4 {
                while !env.is_short_of_cpu() {
                    tokio::task::yield_now().await;
                }
                while env.is_short_of_cpu() {
                    tokio::time::sleep(CPU_SAMPLE_EVERY).await;
                }
                // The other thread has the worker once it runs this task.
                let (taken, is_taken) = std::sync::mpsc::channel();
                env.tasks.spawn("other", async move { taken.send(()).unwrap() });
                tokio::task::block_in_place(|| is_taken.recv().unwrap());
                tokio::time::sleep(CPU_SAMPLE_EVERY).await;
            }
        });
        tokio::time::timeout(Duration::from_secs(30), worker)
            .await
            .expect("the load changes")
            .unwrap();
        assert_eq!(tasks.failure(), None);
    }
}
