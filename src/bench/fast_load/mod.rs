//! Connections and callers with minimal overhead, for loads that must not measure the generator
//! itself.
//!
//! ```text
//!   driver (kind and size of the load) --> threads --> connections, one request each --> a node
//!      \--> expected values: what was written, and hence may be read
//! ```
//!
//! Why it exists: on a small machine, generator and nodes share the cores, and a general client
//! costs a third of what a node does. Here a caller owns its connection of HTTP/1.1, or shares one
//! of HTTP/2 with callers of its thread: no pool, no layers, no task for each request.
//!
//! Promises: an operation ends within `BENCH_OP_MAX`; an error is `NotApplied` only when that is
//! certain; nothing is repeated that may take effect twice. Each thread has its own runtime, so
//! that connections never move between cores.

pub mod driver;
mod etcd;
pub mod expected_values;
mod http2_connection;
mod http_connection;
mod messages;
mod node_connection;
mod phase_result;
pub mod target_adapter;
pub mod tetrarch;
pub(crate) mod transfers;

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep_until};

use super::targets::OperationError;
use crate::limits::{BENCH_CALLERS_PER_THREAD, BENCH_OP_MAX};
use tetrarch_runtime::{Env, boxed};
use tetrarch_wire::Outcome;

/// The connection of one caller, with one request at a time.
#[boxed]
pub trait LoadConnection: Send {
    /// Returns whether a request for this key goes directly to its leader, on an existing
    /// connection.
    fn is_local_key(&self, _key: &str) -> bool {
        true
    }

    /// Sets the time limit of its operations, if the connection has one of its own.
    fn set_time_limit(&mut self, _limit: Duration) {}

    /// Sets a key.
    async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), OperationError>;

    /// Reads a key, linearizably.
    async fn get(&mut self, key: &str) -> Result<Option<&[u8]>, OperationError>;

    /// Subtracts one from a key and adds it to another, atomically. A missing key counts as 0.
    async fn transfer(&mut self, _from: &str, _to: &str) -> Result<(), OperationError> {
        Err(OperationError::NotApplied("this store has no transactions".to_owned()))
    }

    /// Returns how often its transfers were tried again because an account had changed.
    fn retries(&self) -> u64 {
        0
    }

    /// Adds a write to the next batch.
    fn add(&mut self, _key: &str, _value: &[u8]) {}

    /// Sends the batch. Returns the outcome of each write, in order; empty when all are
    /// acknowledged.
    async fn send(&mut self) -> Result<Vec<Outcome>, OperationError> {
        Err(OperationError::NotApplied("this store has no batches".to_owned()))
    }
}

/// Creates connections, which last as long as one phase of a load.
pub trait LoadConnections: Send + Sync {
    /// Returns the number of nodes that receive requests.
    fn sites(&self) -> u64;

    /// Returns whether a connection suits some keys better than others.
    fn routed(&self) -> bool {
        false
    }

    /// Returns how many writes of values of this length one request can contain; 0 if the store has
    /// no batches.
    fn batch_max(&self, _value_bytes: usize) -> u64 {
        0
    }

    /// Returns whether the store adds to numbers itself, so that a transfer needs no read.
    fn can_add(&self) -> bool {
        true
    }

    /// Returns the connection with this number, from 0; the numbers are distributed over the sites.
    fn connection(&self, number: u64) -> Box<dyn LoadConnection>;
}

tetrarch_runtime::debug_as_name!(LoadConnections);

/// Returns the site of the connection with this number, from 0.
pub(super) fn site_of(number: u64, sites: u64) -> usize {
    usize::try_from(number % sites.max(1)).unwrap_or(0)
}

/// Runs so many pieces of work on separate threads with their own runtimes; returns the results in
/// any order. A panic fails the run.
pub async fn on_threads<T, W, F>(env: &Env, count: u64, work: W) -> Vec<T>
where
    T: Send + 'static,
    W: Fn(u64) -> F + Send + Sync + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let cores = u64::try_from(cores).unwrap_or(1);
    // One thread if there are few callers: each wake-up then serves several of them.
    let threads = cores.min(count.div_ceil(BENCH_CALLERS_PER_THREAD)).max(1);
    let work = Arc::new(work);
    // Bounded by the count.
    let (sender, mut results) = mpsc::unbounded_channel();
    for thread in 0..threads {
        let (tasks, work, sender) = (env.tasks.clone(), Arc::clone(&work), sender.clone());
        drop(env.tasks.thread("bench-callers", move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.expect("the system gives a thread its timers and its poller");
            runtime.block_on(async {
                let mut ends = Vec::new();
                let step = usize::try_from(threads).unwrap_or(1);
                for number in (thread..count).step_by(step) {
                    let (work, sender) = (work(number), sender.clone());
                    ends.push(tasks.spawn_to_end("bench-caller", async move {
                        // The receiver waits for all results.
                        drop(sender.send(work.await));
                    }));
                }
                for end in ends {
                    // A panic has already failed the run.
                    drop(end.await);
                }
            });
        }));
    }
    drop(sender);
    let mut all = Vec::new();
    while let Some(result) = results.recv().await {
        all.push(result);
    }
    all
}

/// The time limit of operations, with one timer for all operations of a connection: a timer for
/// each would cost more than reading the clock.
#[derive(Debug)]
pub struct OperationTimeout {
    limit: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Default for OperationTimeout {
    fn default() -> Self {
        Self::new(BENCH_OP_MAX)
    }
}

impl OperationTimeout {
    /// Creates a time limit of this length.
    pub const fn new(limit: Duration) -> Self {
        Self { limit, timer: None }
    }

    /// Returns the result of the work; `None` when it takes too long.
    pub async fn wait<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let end = Instant::now() + self.limit;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(end)));
        poll_fn(|context| {
            if let Poll::Ready(done) = work.as_mut().poll(context) {
                return Poll::Ready(Some(done));
            }
            // The timer of an earlier operation fires too early, and is then set again.
            while timer.as_mut().poll(context).is_ready() {
                if Instant::now() >= end {
                    return Poll::Ready(None);
                }
                timer.as_mut().reset(end);
            }
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn threads_complete_all_work() {
        let env = Env::tokio();
        let many = BENCH_CALLERS_PER_THREAD * 2 + 1;
        let mut done = on_threads(&env, many, |number| async move {
            tokio::task::yield_now().await;
            number
        })
        .await;
        done.sort_unstable();
        assert_eq!(done, (0..many).collect::<Vec<_>>());
        assert_eq!(env.tasks.failure(), None);
    }

    #[tokio::test]
    async fn caller_panic_fails_the_run() {
        let env = Env::tokio();
        let done = on_threads(&env, 3, |number| async move {
            assert!(number != 1, "boom");
            number
        })
        .await;
        assert_eq!(done.len(), 2);
        assert!(env.tasks.failure().unwrap().contains("boom"));
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_ends_only_overdue_operations() {
        let mut timeout = OperationTimeout::default();
        let short = BENCH_OP_MAX - Duration::from_millis(10);
        for _ in 0..3 {
            // Each takes longer than what the timer of the one before had left.
            assert_eq!(timeout.wait(tokio::time::sleep(short)).await, Some(()));
        }
        let began = Instant::now();
        assert_eq!(timeout.wait(std::future::pending::<()>()).await, None);
        assert_eq!(began.elapsed(), BENCH_OP_MAX);
    }
}
