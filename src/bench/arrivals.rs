//! Determines when operations begin: at a rate in an open load, after each response in a closed
//! one. Both [`crate::load`] and [`crate::fast_load`] take their times from here.
//!
//! Why it exists: a load that waits for responses sends fewer requests to a slow store, and then
//! reports too good latencies. An open load is planned before it begins: each operation has an
//! *intended* start, whatever the store does, and its latency counts from that time.
//!
//! ```text
//!   plan --> pacing thread --> one queue of due operations for each site --> their executors
//! ```
//!
//! Promises: no operation is due before its intended start, and a queue keeps all due operations
//! until they are taken. The thread wakes by the system's timers, which are some tens of
//! microseconds late, not by those of the runtime, which are a millisecond late.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::distributions::arrivals;
use tetrarch_runtime::{Clock, Env, Instant, Rng};

/// A planned operation of an open load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    /// Its intended start, relative to the beginning of the load.
    pub at: Duration,
    /// Its site, from 1.
    pub site: u64,
}

/// Returns the operations of an open load with this total rate, in order.
pub fn plan(sites: u64, rate: f64, duration: Duration, seed: u64) -> Vec<Arrival> {
    #[allow(clippy::cast_precision_loss, reason = "there are a handful of sites")]
    let site_rate = rate / sites.max(1) as f64;
    let mut plan = Vec::new();
    for site in 1..=sites {
        let rng = Rng::seeded(seed.wrapping_add(site));
        plan.extend(arrivals(&rng, site_rate, duration).into_iter().map(|at| Arrival { at, site }));
    }
    plan.sort_unstable();
    plan
}

/// The intended starts of the due operations of one site.
#[derive(Debug)]
pub(crate) struct ArrivalQueue {
    starts: Mutex<VecDeque<Instant>>,
    /// The number of due operations; closed when no more follow.
    count: Semaphore,
}

impl ArrivalQueue {
    /// Creates an empty queue.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { starts: Mutex::default(), count: Semaphore::new(0) })
    }

    /// Adds a due operation.
    pub(crate) fn push(&self, intended: Instant) {
        self.starts.lock().push_back(intended);
        self.count.add_permits(1);
    }

    /// Marks the end of the load. The queued operations can still be taken.
    pub(crate) fn close(&self) {
        self.count.close();
    }

    /// Waits for the next due operation; returns `None` when there are no more.
    pub(crate) async fn next(&self) -> Option<Instant> {
        if let Ok(permit) = self.count.acquire().await {
            permit.forget();
        }
        self.starts.lock().pop_front()
    }
}

/// Starts the thread that adds each operation to the queue of its site when it is due, and closes
/// the queues after the last one.
pub(crate) fn start_pacing(
    env: &Env,
    begin: Instant,
    plan: Vec<Arrival>,
    queues: Vec<Arc<ArrivalQueue>>,
) {
    let (clock, tasks) = (Arc::clone(&env.clock), env.tasks.clone());
    drop(env.tasks.thread("bench-pace", move || {
        for Arrival { at, site } in plan {
            block_until(&*clock, begin + at);
            let queue = usize::try_from(site - 1).ok().and_then(|index| queues.get(index));
            match queue {
                Some(queue) if !tasks.is_stopping() => queue.push(begin + at),
                _ => break,
            }
        }
        queues.iter().for_each(|queue| queue.close());
    }));
}

fn block_until(clock: &dyn Clock, until: Instant) {
    loop {
        let now = clock.now();
        if now >= until {
            return;
        }
        std::thread::park_timeout(until.since(now));
    }
}

/// Returns the present time, if an operation may still begin. In a closed load that is the intended
/// start of the caller's next operation.
pub(crate) fn start_before(env: &Env, until: Instant) -> Option<Instant> {
    let now = env.clock.now();
    (now < until && !env.tasks.is_stopping()).then_some(now)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use tetrarch_runtime::clock::ManualClock;

    /// A clock that advances by a millisecond whenever it is read, and never otherwise.
    #[derive(Debug, Default)]
    struct SteppingClock(ManualClock);

    impl Clock for SteppingClock {
        fn now(&self) -> Instant {
            self.0.advance(Duration::from_millis(1));
            self.0.now()
        }

        fn wall_ms(&self) -> u64 {
            self.0.wall_ms()
        }
    }

    /// Returns an environment whose time depends on the work that is done, not on the machine.
    pub(crate) fn stepping_env() -> Env {
        Env { clock: Arc::new(SteppingClock::default()), ..Env::tokio() }
    }

    #[test]
    fn plan_has_the_rate_is_sorted_and_repeats() {
        let duration = Duration::from_secs(10);
        let all = plan(3, 300.0, duration, 1);
        assert!((2_800..3_200).contains(&all.len()), "{}", all.len());
        assert!(all.is_sorted() && all.iter().all(|arrival| arrival.at < duration));
        assert_eq!(all, plan(3, 300.0, duration, 1));
        assert_ne!(all, plan(3, 300.0, duration, 2));
    }

    #[test]
    fn pacing_thread_does_not_wake_early() {
        let env = stepping_env();
        let until = Instant(0) + Duration::from_millis(5);
        block_until(&*env.clock, until);
        assert_eq!(env.clock.now(), until + Duration::from_millis(1));
    }

    #[tokio::test]
    async fn pacing_fills_the_queue_of_each_site() {
        let (env, begin) = (stepping_env(), Instant(0));
        let plan = plan(2, 200.0, Duration::from_millis(100), 1);
        let queues = vec![ArrivalQueue::new(), ArrivalQueue::new()];
        start_pacing(&env, begin, plan.clone(), queues.clone());
        for (site, queue) in (1..).zip(queues) {
            for arrival in plan.iter().filter(|arrival| arrival.site == site) {
                assert_eq!(queue.next().await, Some(begin + arrival.at));
            }
            assert_eq!(queue.next().await, None);
        }
        assert!(env.clock.now() > begin + plan.last().unwrap().at);
    }

    #[tokio::test]
    async fn stopped_run_begins_no_operations() {
        let (env, queue) = (stepping_env(), ArrivalQueue::new());
        assert!(start_before(&env, Instant(u64::MAX)).is_some());
        env.tasks.stop();
        assert_eq!(start_before(&env, Instant(u64::MAX)), None);
        let plan = vec![Arrival { at: Duration::ZERO, site: 1 }];
        start_pacing(&env, Instant(0), plan, vec![Arc::clone(&queue)]);
        assert_eq!(queue.next().await, None);
    }
}
