//! Named tasks and threads whose panics stop the node.
//!
//! Why it exists: if a detached task panics, the node continues without it, which is worse than a
//! stopped node. The cluster can continue without a node, but not with one whose log writer has
//! ended. So a panic is logged with the task's name and stops the node.
//!
//! A node stops in steps: first the tasks end that only wait for an event, then those that retry
//! requests, then all others. Each step includes the steps before it.
//!
//! Work is boxed before it is spawned. Otherwise tokio's code for a task, some hundred functions, is
//! compiled again for each caller.
//!
//! Promises: `stopping` resolves for every caller once the node stops. Raft's blocking work does not wait for threads
//! that other work holds. Relies on: tokio.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::task::coop::unconstrained;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;

use super::limits::{BLOCKING_THREADS_MAX, BLOCKING_THREADS_RAFT_MAX};
use super::{CpuLoad, Progress};

/// The number of times that tasks have run, by their name.
pub type TaskRuns = BTreeMap<&'static str, u64>;

/// Spawns tasks and threads, and signals them when the node stops.
#[derive(Clone, Debug, Default)]
pub struct Tasks(Arc<Shared>, ThreadShare);

/// The threads on which blocking work runs.
#[derive(Clone, Copy, Debug, Default)]
enum ThreadShare {
    #[default]
    Common,
    Raft,
}

#[derive(Debug)]
struct Shared {
    /// Set before `stop` is cancelled. Reading it takes no lock.
    is_stopping: AtomicBool,
    stop: CancellationToken,
    /// Cancelled with `stop`, or before it.
    retries: CancellationToken,
    /// Cancelled with `retries`, or before it.
    waits: CancellationToken,
    progress: Progress,
    cpu_load: CpuLoad,
    /// Shared by all clones of an [`Env`](crate::Env).
    cluster_clock: crate::ClusterClock,
    fatal: parking_lot::Mutex<Option<String>>,
    common_threads: Arc<Semaphore>,
    raft_threads: Arc<Semaphore>,
    inline: bool,
    /// How often the inline tasks of each name have run, while a test counts that.
    runs: parking_lot::Mutex<Option<TaskRuns>>,
}

impl Default for Shared {
    fn default() -> Self {
        let stop = CancellationToken::new();
        let retries = stop.child_token();
        let waits = retries.child_token();
        let (is_stopping, progress, cpu_load, fatal, runs) = Default::default();
        let cluster_clock = crate::ClusterClock::default();
        Self {
            is_stopping,
            stop,
            retries,
            waits,
            progress,
            cpu_load,
            cluster_clock,
            fatal,
            common_threads: Arc::new(Semaphore::new(BLOCKING_THREADS_MAX)),
            raft_threads: Arc::new(Semaphore::new(BLOCKING_THREADS_RAFT_MAX)),
            inline: false,
            runs,
        }
    }
}

impl Tasks {
    /// Creates tasks that run blocking work on the calling thread. For simulations, in which one
    /// thread runs everything in a repeatable order.
    pub fn inline() -> Self {
        Self(Arc::new(Shared { inline: true, ..Shared::default() }), ThreadShare::Common)
    }

    /// Returns the same tasks, but with the threads that are kept for Raft's blocking work.
    #[must_use]
    pub fn for_raft(&self) -> Self {
        Self(Arc::clone(&self.0), ThreadShare::Raft)
    }

    /// Returns how often inline tasks have run since the last call. The first call begins the count.
    pub fn take_runs(&self) -> TaskRuns {
        self.0.runs.lock().replace(TaskRuns::new()).unwrap_or_default()
    }

    /// Runs a future until it ends or the node stops.
    pub fn spawn(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, Box::pin(future));
    }

    #[allow(clippy::disallowed_methods, reason = "this is the one place that spawns")]
    fn spawn_boxed(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        let tasks = self.clone();
        tokio::spawn(async move {
            let mut future = AssertUnwindSafe(future).catch_unwind();
            let (mut stopped, mut is_first) = (pin!(tasks.0.stop.cancelled()), true);
            let result = poll_fn(|cx| {
                if tasks.is_stopping() {
                    return Poll::Ready(Ok(()));
                }
                if tasks.0.inline
                    && let Some(runs) = &mut *tasks.0.runs.lock()
                {
                    *runs.entry(name).or_default() += 1;
                }
                match future.poll_unpin(cx) {
                    // The waker of a task never changes, so the token needs it only once.
                    Poll::Pending if std::mem::take(&mut is_first) => {
                        stopped.poll_unpin(cx).map(Ok)
                    }
                    polled => polled,
                }
            });
            if let Err(panic) = result.await {
                tasks.fail(format!("task {name} panicked: {}", panic_text(&*panic)));
            }
        });
    }

    /// Runs a future to its end, even when the node stops; the future watches `stopping` itself.
    pub fn spawn_to_end(
        &self,
        name: &'static str,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        self.spawn_boxed_to_end(name, Box::pin(future))
    }

    #[allow(clippy::disallowed_methods, reason = "this is the one place that spawns")]
    fn spawn_boxed_to_end(
        &self,
        name: &'static str,
        future: BoxFuture<'static, ()>,
    ) -> JoinHandle<()> {
        let tasks = self.clone();
        tokio::spawn(async move {
            if let Err(panic) = AssertUnwindSafe(future).catch_unwind().await {
                tasks.fail(format!("task {name} panicked: {}", panic_text(&*panic)));
            }
        })
    }

    /// Runs blocking work to its end on a separate thread.
    pub fn thread(
        &self,
        name: &'static str,
        work: impl FnOnce() + Send + 'static,
    ) -> std::thread::JoinHandle<()> {
        self.thread_boxed(name, Box::new(work))
    }

    #[allow(clippy::disallowed_methods, reason = "this is the one place that spawns threads")]
    fn thread_boxed(
        &self,
        name: &'static str,
        work: Box<dyn FnOnce() + Send>,
    ) -> std::thread::JoinHandle<()> {
        let tasks = self.clone();
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                if let Err(panic) = std::panic::catch_unwind(AssertUnwindSafe(work)) {
                    tasks.fail(format!("thread {name} panicked: {}", panic_text(&*panic)));
                }
            })
            .expect("the operating system starts a thread")
    }

    /// Runs blocking work on tokio's thread pool and returns its result; inline tasks run it on the
    /// calling thread.
    ///
    /// # Panics
    ///
    /// When the work panics.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if self.0.inline {
            return work();
        }
        match self.run_blocking(Box::new(|| Box::new(work()))).await {
            Ok(value) => *value.downcast().expect("the work returns a `T`"),
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }

    /// Waits for a thread of this share, which the work keeps even if the caller stops waiting.
    async fn run_blocking(&self, work: Work) -> Result<AnyResult, JoinError> {
        let threads = match self.1 {
            ThreadShare::Common => &self.0.common_threads,
            ThreadShare::Raft => &self.0.raft_threads,
        };
        // Without the budget of the task, so that work for which there is a thread begins at the first poll.
        let thread = unconstrained(Arc::clone(threads).acquire_owned()).await;
        let thread = thread.expect("the semaphores of threads are never closed");
        spawn_blocking(Box::new(move || {
            let _thread = thread;
            work()
        }))
        .await
    }

    /// Returns the progress of the node's start.
    pub fn progress(&self) -> &Progress {
        &self.0.progress
    }

    /// Returns the load of the workers that run these tasks.
    pub fn cpu_load(&self) -> &CpuLoad {
        &self.0.cpu_load
    }

    pub(crate) fn cluster_clock(&self) -> &crate::ClusterClock {
        &self.0.cluster_clock
    }

    /// Ends waits for an event (a lock, a change): the first step of a stop.
    pub fn end_waits(&self) {
        self.0.waits.cancel();
    }

    /// Resolves when waits for an event must end.
    pub async fn waits_ended(&self) {
        self.0.waits.cancelled().await;
    }

    /// Returns whether waits for an event must end.
    pub fn are_waits_ended(&self) -> bool {
        self.0.waits.is_cancelled()
    }

    /// Ends retries of requests, for example to find a leader: the second step of a stop, after the
    /// other nodes have taken over what they could.
    pub fn end_retries(&self) {
        self.0.retries.cancel();
    }

    /// Resolves when retries must end.
    pub async fn retries_ended(&self) {
        self.0.retries.cancelled().await;
    }

    /// Stops all tasks: the last step of a stop.
    pub fn stop(&self) {
        self.0.is_stopping.store(true, Ordering::Release);
        self.0.stop.cancel();
    }

    /// Stops the node because of an error that it cannot continue with; the first reason is kept.
    pub fn fail(&self, reason: String) {
        tracing::error!(reason, "the node stops");
        self.0.fatal.lock().get_or_insert(reason);
        self.stop();
    }

    /// Returns why the node failed, if it did.
    pub fn failure(&self) -> Option<String> {
        self.0.fatal.lock().clone()
    }

    /// Returns whether the node is stopping.
    pub fn is_stopping(&self) -> bool {
        self.0.is_stopping.load(Ordering::Acquire)
    }

    /// Resolves when the node stops.
    pub async fn stopping(&self) {
        self.0.stop.cancelled().await;
    }
}

/// The result of blocking work.
type AnyResult = Box<dyn Any + Send>;

/// Blocking work.
type Work = Box<dyn FnOnce() -> AnyResult + Send>;

#[allow(clippy::disallowed_methods, reason = "this is the one place that spawns")]
fn spawn_blocking(work: Work) -> JoinHandle<AnyResult> {
    tokio::task::spawn_blocking(work)
}

/// Returns the message of a panic.
pub fn panic_text(panic: &(dyn Any + Send)) -> String {
    panic
        .downcast_ref::<&str>()
        .map(|s| (*s).to_owned())
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no message".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_panic_stops_the_node_and_says_which_task() {
        let tasks = Tasks::default();
        tasks.spawn("failing", async { panic!("boom {}", 7) });
        tasks.stopping().await;
        assert_eq!(tasks.failure().unwrap(), "task failing panicked: boom 7");
    }

    #[tokio::test]
    async fn stop_ends_tasks_without_a_failure() {
        let tasks = Tasks::default();
        let (send, mut runs) = tokio::sync::mpsc::channel(1);
        tasks.spawn("idle", async move {
            tokio::task::yield_now().await;
            send.send(()).await.unwrap();
            std::future::pending::<()>().await;
        });
        runs.recv().await.unwrap();
        tasks.stop();
        assert_eq!(runs.recv().await, None);
        tasks.stopping().await;
        assert!(tasks.is_stopping() && tasks.failure().is_none());
        assert_eq!(tasks.blocking(|| 3).await, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn stop_phases_include_only_earlier_ones() {
        let tasks = Tasks::default();
        tasks.end_waits();
        tasks.waits_ended().await;
        assert!(!tasks.0.retries.is_cancelled() && !tasks.is_stopping());
        tasks.end_retries();
        tasks.retries_ended().await;
        assert!(!tasks.is_stopping());
        let other = Tasks::default();
        other.stop();
        other.retries_ended().await;
        assert!(other.are_waits_ended());
    }

    #[tokio::test]
    async fn raft_gets_a_thread_while_all_others_are_taken() {
        let tasks = Tasks::default();
        let all = u32::try_from(BLOCKING_THREADS_MAX).unwrap();
        let taken = tasks.0.common_threads.try_acquire_many(all).unwrap();
        let has_run = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_run);
        let mut other = pin!(tasks.blocking(move || flag.store(true, Ordering::SeqCst)));
        assert!(other.as_mut().now_or_never().is_none());
        assert_eq!(tasks.for_raft().blocking(|| 3).await, 3);
        assert!(!has_run.load(Ordering::SeqCst));
        drop(taken);
        other.await;
        assert!(has_run.load(Ordering::SeqCst));
    }

    #[tokio::test(start_paused = true)]
    async fn inline_tasks_block_on_the_calling_thread() {
        let here = std::thread::current().id();
        let there = Tasks::inline().blocking(move || std::thread::current().id()).await;
        assert_eq!(there, here);
    }
}
