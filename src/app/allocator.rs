//! Returns the allocator's free memory to the system while the node has little work.
//!
//! Why it exists: mimalloc does that only when a thread has made some thousand allocations, so an idle node would keep
//! the memory of its last burst. Each thread also keeps free pages of its own, which no other thread can release.
//!
//! Promises: a busy node is left alone, since it would need the memory again and pay for it with page faults.

use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;

use tetrarch_runtime::Tasks;

/// How often the free memory of a quiet node is released.
const RELEASE_EVERY: Duration = Duration::from_secs(5);

/// A node is quiet if its workers together were busy for less than this part of that time.
const QUIET_PART: u32 = 4;

/// How long a worker waits until all others have been reached. Sleeping workers arrive much sooner.
const WORKERS_WAIT_MAX: Duration = Duration::from_millis(5);

/// Releases free memory whenever the node is quiet, for ever.
pub(super) async fn release_free_memory(tasks: Tasks) {
    let mut busy_before = busy_time();
    loop {
        tokio::time::sleep(RELEASE_EVERY).await;
        let busy = busy_time();
        if busy.saturating_sub(busy_before) < RELEASE_EVERY / QUIET_PART {
            // This frees the pages of the calling thread, and releases all free pages of the process.
            run_on_each_worker(&tasks, WORKERS_WAIT_MAX, || mimalloc::collect(true));
        }
        busy_before = busy;
    }
}

/// Returns for how long all workers have been busy since the start.
fn busy_time() -> Duration {
    let metrics = Handle::current().metrics();
    (0..metrics.num_workers()).map(|worker| metrics.worker_total_busy_duration(worker)).sum()
}

/// Starts `work` once on each worker thread, except on those that are busy for longer than `wait_max`.
///
/// tokio cannot give a task to a certain worker. So there is a task for each, which occupies its worker until all
/// tasks have begun.
fn run_on_each_worker(tasks: &Tasks, wait_max: Duration, work: impl Fn() + Clone + Send + 'static) {
    let workers = Handle::current().metrics().num_workers();
    let arrivals = Arc::new((Mutex::new(0), Condvar::new()));
    for _ in 0..workers {
        let (arrivals, work) = (Arc::clone(&arrivals), work.clone());
        tasks.spawn("release of memory", async move {
            let (count, all_arrived) = &*arrivals;
            let mut arrived = count.lock().expect("nothing panics with this lock");
            *arrived += 1;
            if *arrived == workers {
                all_arrived.notify_all();
            }
            drop(all_arrived.wait_timeout_while(arrived, wait_max, |arrived| *arrived < workers));
            work();
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 6)]
    async fn work_reaches_each_worker() {
        let (sender, mut threads) = tokio::sync::mpsc::channel(6);
        let tasks = Tasks::default();
        let own_tasks = tasks.clone();
        tasks.spawn("timer", async move {
            let report = move || sender.try_send(std::thread::current().id()).unwrap();
            run_on_each_worker(&own_tasks, Duration::from_secs(30), report);
        });
        let mut reached = HashSet::new();
        while let Some(thread) = threads.recv().await {
            reached.insert(thread);
        }
        assert_eq!(reached.len(), 6);
    }
}
