//! Executes the operations of a load when they are due, each in a task of its own.
//!
//! ```text
//!   queue of a site --> its dispatcher --[permit]--> a task for each operation
//! ```
//!
//! Promises: no operation is dropped silently: one that exceeds the concurrency limit waits, counts
//! as late, and is still measured from its intended start; one that has not begun when the time is
//! over is reported as never begun. Relies on: [`crate::arrivals`] for the times.

use std::future::Future;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::sync::Semaphore;

use crate::arrivals::{Arrival, ArrivalQueue, start_before, start_pacing};
use crate::limits::BENCH_IN_FLIGHT_MAX;
use tetrarch_runtime::{Env, Instant};

/// Chooses and executes operations.
pub trait OperationRunner: Send + Sync + 'static {
    /// An operation that has been chosen.
    type Operation: Send + 'static;

    /// Chooses the next operation of a site, in the order of the intended starts.
    fn choose(&self, site: u64) -> Self::Operation;

    /// Executes an operation.
    fn run(
        &self,
        site: u64,
        operation: Self::Operation,
        intended: Instant,
        late: bool,
    ) -> impl Future<Output = ()> + Send;

    /// Records an operation that did not begin before the time was over.
    fn skip(&self, site: u64, operation: Self::Operation, intended: Instant);
}

/// Runs a planned load from `begin` on. Returns when every operation has ended; none waits for its
/// start beyond `deadline`.
pub async fn open<R: OperationRunner>(
    env: &Env,
    runner: &Arc<R>,
    plan: Vec<Arrival>,
    begin: Instant,
    deadline: Instant,
) {
    let sites = plan.iter().map(|arrival| arrival.site).max().unwrap_or(0);
    let queues: Vec<_> = (0..sites).map(|_| ArrivalQueue::new()).collect();
    let dispatchers = join_all((1..).zip(&queues).map(|(site, queue)| {
        let work = dispatch(env.clone(), Arc::clone(runner), site, Arc::clone(queue), deadline);
        env.tasks.spawn_to_end("bench-site", work)
    }));
    start_pacing(env, begin, plan, queues);
    // A panic has already failed the run.
    drop(dispatchers.await);
}

async fn dispatch<R: OperationRunner>(
    env: Env,
    runner: Arc<R>,
    site: u64,
    queue: Arc<ArrivalQueue>,
    deadline: Instant,
) {
    let permits = Arc::new(Semaphore::new(BENCH_IN_FLIGHT_MAX));
    while let Some(intended) = queue.next().await {
        let operation = runner.choose(site);
        let acquired = match Arc::clone(&permits).try_acquire_owned() {
            Ok(permit) => Some((permit, false)),
            Err(_) => {
                let remaining = deadline.since(env.clock.now());
                let waited =
                    tokio::time::timeout(remaining, Arc::clone(&permits).acquire_owned()).await;
                waited.ok().and_then(Result::ok).map(|permit| (permit, true))
            }
        };
        let Some((permit, late)) = acquired else {
            runner.skip(site, operation, intended);
            continue;
        };
        let runner = Arc::clone(&runner);
        env.tasks.spawn("bench-op", async move {
            runner.run(site, operation, intended, late).await;
            drop(permit);
        });
    }
    let all = u32::try_from(BENCH_IN_FLIGHT_MAX).unwrap_or(u32::MAX);
    tokio::select! {
        permits = permits.acquire_many(all) => drop(permits),
        () = env.tasks.stopping() => {}
    }
}

/// Runs so many loops until this time, distributed over the sites; each begins its next operation
/// after the previous one has ended.
pub async fn closed<R: OperationRunner>(
    env: &Env,
    runner: &Arc<R>,
    connections: u64,
    sites: u64,
    until: Instant,
) {
    let loops = (0..connections).map(|connection| {
        let site = 1 + connection % sites.max(1);
        let (runner, env, tasks) = (Arc::clone(runner), env.clone(), &env.tasks);
        tasks.spawn_to_end("bench-connection", async move {
            while let Some(now) = start_before(&env, until) {
                runner.run(site, runner.choose(site), now, false).await;
            }
        })
    });
    // A panic has already failed the run.
    drop(join_all(loops).await);
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use parking_lot::Mutex;
    use tokio::time::sleep;

    use super::*;
    use crate::arrivals::tests::stepping_env;

    const MS: Duration = Duration::from_millis(1);

    #[derive(Clone, Copy, Debug)]
    struct Start {
        site: u64,
        intended: Instant,
        actual: Instant,
        late: bool,
    }

    /// A store with a fixed latency.
    #[derive(Debug)]
    struct SlowStore {
        env: Env,
        latency: Duration,
        starts: Mutex<Vec<Start>>,
        skipped: AtomicUsize,
    }

    impl SlowStore {
        fn new(env: Env, latency: Duration) -> Arc<Self> {
            Arc::new(Self { env, latency, starts: Mutex::default(), skipped: AtomicUsize::new(0) })
        }
    }

    impl OperationRunner for SlowStore {
        type Operation = ();

        fn choose(&self, _site: u64) {}

        async fn run(&self, site: u64, (): (), intended: Instant, late: bool) {
            self.starts.lock().push(Start { site, intended, actual: self.env.clock.now(), late });
            sleep(self.latency).await;
        }

        fn skip(&self, _site: u64, (): (), _intended: Instant) {
            self.skipped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Dispatches operations at these intervals to a store that takes 300 ms for each.
    async fn dispatched(count: usize, interval: Duration, limit: Duration) -> Arc<SlowStore> {
        let (env, queue) = (Env::tokio(), ArrivalQueue::new());
        let store = SlowStore::new(env.clone(), MS * 300);
        let deadline = env.clock.now() + limit;
        let pace = async {
            for _ in 0..count {
                queue.push(env.clock.now());
                if !interval.is_zero() {
                    sleep(interval).await;
                }
            }
            queue.close();
        };
        let dispatcher = dispatch(env.clone(), Arc::clone(&store), 1, Arc::clone(&queue), deadline);
        tokio::join!(pace, dispatcher);
        store
    }

    #[tokio::test]
    async fn open_load_runs_each_operation_at_its_site() {
        let store = SlowStore::new(stepping_env(), Duration::ZERO);
        let arrival = |n: u32| Arrival { at: MS * n, site: 1 + u64::from(n) % 2 };
        let plan: Vec<_> = (0..100).map(arrival).collect();
        open(&store.env, &store, plan.clone(), Instant(0), Instant(u64::MAX)).await;
        let starts = store.starts.lock();
        assert!(starts.iter().all(|start| start.actual >= start.intended));
        let arrival =
            |start: &Start| Arrival { at: start.intended.since(Instant(0)), site: start.site };
        let mut arrivals: Vec<_> = starts.iter().map(arrival).collect();
        arrivals.sort_unstable();
        assert_eq!(arrivals, plan);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_store_does_not_delay_an_open_load() {
        let store = dispatched(100, MS, MS * 1_000).await;
        let starts = store.starts.lock();
        assert_eq!(starts.len(), 100);
        assert!(starts.iter().all(|start| start.actual == start.intended && !start.late));
    }

    #[tokio::test(start_paused = true)]
    async fn operations_beyond_the_limit_start_late() {
        let store = dispatched(BENCH_IN_FLIGHT_MAX + 100, Duration::ZERO, MS * 1_000).await;
        let starts = store.starts.lock();
        let (first, queued) = starts.split_at(BENCH_IN_FLIGHT_MAX);
        assert!(first.iter().all(|start| start.actual == start.intended && !start.late));
        assert_eq!(queued.len(), 100);
        assert!(queued.iter().all(|start| start.actual == start.intended + store.latency));
        // The others may find permits that became free at the same time.
        assert!(queued[0].late);
    }

    #[tokio::test(start_paused = true)]
    async fn operations_beyond_the_deadline_are_reported() {
        let store = dispatched(BENCH_IN_FLIGHT_MAX + 100, Duration::ZERO, Duration::ZERO).await;
        assert_eq!(store.starts.lock().len(), BENCH_IN_FLIGHT_MAX);
        assert_eq!(store.skipped.load(Ordering::Relaxed), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn closed_load_waits_for_responses() {
        let store = SlowStore::new(Env::tokio(), MS * 5);
        closed(&store.env, &store, 4, 3, store.env.clock.now() + MS * 200).await;
        let starts = store.starts.lock();
        let at_site = |site| starts.iter().filter(|start| start.site == site).count();
        assert_eq!([1, 2, 3].map(at_site), [80, 40, 40]);
    }
}
