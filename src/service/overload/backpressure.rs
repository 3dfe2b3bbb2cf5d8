//! Slows down the clients of a node whose CPU is short while a queue stands.
//!
//! Why it exists: refusing a small request costs a quarter of serving it, and a new connection more. At three times its
//! capacity, a node that answers all clients at once has no CPU left for the requests that it has admitted, or for Raft.
//!
//! So under backpressure, served requests earn *credit*, which refusals and new connections take. Without credit, new
//! connections wait in the kernel's backlog, and a refusal is delayed, which keeps its client from sending the next request.
//!
//! Promises: it refuses nothing itself. A refusal is sent before its deadline. A pause of the listener is shorter than the
//! timeouts of probes and other nodes. Without a standing queue, a request costs two atomic reads here.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::sleep;

use super::limits::{
    BACKPRESSURE_INTERVAL, BACKPRESSURE_KEPT, CONNECTION_PAUSE, CREDIT_MAX, CREDIT_OF_CONNECTION,
    CREDIT_OF_REFUSAL, CREDIT_OF_SERVED, REFUSAL_DELAY_MAX, STANDING_TASKS, STANDING_WAIT,
};
use tetrarch_runtime::{Env, Instant};

/// The backpressure of a node.
#[derive(Debug)]
pub struct Backpressure {
    env: Env,
    is_active: AtomicBool,
    /// When `is_active` is next decided, in nanoseconds.
    decide_at: AtomicU64,
    /// Until when a queue counts as standing, in nanoseconds.
    stands_until: AtomicU64,
    credit: AtomicI64,
}

impl Backpressure {
    pub(super) fn new(env: &Env) -> Self {
        Self {
            env: env.clone(),
            is_active: AtomicBool::new(false),
            decide_at: AtomicU64::new(0),
            stands_until: AtomicU64::new(0),
            credit: AtomicI64::new(CREDIT_MAX),
        }
    }

    /// Returns whether it applied when a request last ended, or a connection began.
    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Returns whether it applies now.
    pub fn applies(&self, now: Instant) -> bool {
        if now.0 >= self.decide_at.load(Ordering::Relaxed) {
            self.decide_at.store((now + BACKPRESSURE_INTERVAL).0, Ordering::Relaxed);
            self.decide(now);
        }
        self.is_active()
    }

    fn decide(&self, now: Instant) {
        let ready_tasks =
            Handle::try_current().map_or(0, |tasks| tasks.metrics().global_queue_depth());
        if ready_tasks >= STANDING_TASKS {
            self.note_standing_queue(now);
        }
        let stands = now.0 < self.stands_until.load(Ordering::Relaxed);
        let is_active = stands && self.env.is_short_of_cpu();
        self.is_active.store(is_active, Ordering::Relaxed);
        if !is_active {
            self.credit.store(CREDIT_MAX, Ordering::Relaxed);
        }
    }

    fn note_standing_queue(&self, now: Instant) {
        self.stands_until.store((now + BACKPRESSURE_KEPT).0, Ordering::Relaxed);
    }

    /// Notes how long a request has waited for admission.
    pub(super) fn note_wait(&self, now: Instant, waited: Duration) {
        if waited >= STANDING_WAIT {
            self.note_standing_queue(now);
        }
    }

    /// Notes that a request was served.
    pub fn note_served(&self, now: Instant) {
        if self.applies(now) {
            self.add_credit(CREDIT_OF_SERVED);
        }
    }

    /// Changes the credit within its bounds, and returns it.
    fn add_credit(&self, change: i64) -> i64 {
        let changed = |credit: i64| (credit + change).clamp(-CREDIT_MAX, CREDIT_MAX);
        let (Ok(before) | Err(before)) =
            self.credit
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |credit| Some(changed(credit)));
        changed(before)
    }

    /// Waits until a request that is refused for overload may be answered.
    pub async fn delay_refusal(&self, deadline: Instant) {
        let now = self.env.clock.now();
        self.note_standing_queue(now);
        if self.applies(now) && self.add_credit(-CREDIT_OF_REFUSAL) < 0 {
            // The other half is for the way to the client.
            sleep(REFUSAL_DELAY_MAX.min(deadline.since(now) / 2)).await;
        }
    }

    /// Waits until the next connection may be accepted. Returns whether it has paused.
    pub async fn pace_connections(&self) -> bool {
        let must_pause =
            self.applies(self.env.clock.now()) && self.add_credit(-CREDIT_OF_CONNECTION) < 0;
        if must_pause {
            sleep(CONNECTION_PAUSE).await;
        }
        must_pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the number of connections that are accepted before the next pause, while a queue stands.
    async fn accepted_at_once(backpressure: &Backpressure) -> i64 {
        backpressure.note_wait(backpressure.env.clock.now(), STANDING_WAIT);
        let mut accepted = 0;
        while accepted < 1_000 && !backpressure.pace_connections().await {
            accepted += 1;
        }
        accepted
    }

    #[tokio::test(start_paused = true)]
    async fn connections_follow_the_served_requests_only_if_the_cpu_is_short() {
        let backpressure = Backpressure::new(&Env::tokio());
        let clock = &backpressure.env.clock;
        assert_eq!(accepted_at_once(&backpressure).await, CREDIT_MAX / CREDIT_OF_CONNECTION);
        backpressure.note_wait(clock.now(), STANDING_WAIT);
        (0..404).for_each(|_| backpressure.note_served(clock.now()));
        assert_eq!(accepted_at_once(&backpressure).await, 100);
        backpressure.env.tasks.cpu_load().set_short(false);
        assert_eq!(accepted_at_once(&backpressure).await, 1_000);
    }

    #[tokio::test(start_paused = true)]
    async fn only_refusals_beyond_the_credit_are_delayed_within_their_deadlines() {
        let backpressure = Backpressure::new(&Env::tokio());
        let clock = &backpressure.env.clock;
        let delay = async |timeout| {
            let began = clock.now();
            backpressure.delay_refusal(began + timeout).await;
            clock.now().since(began)
        };
        for _ in 0..CREDIT_MAX / CREDIT_OF_REFUSAL {
            assert_eq!(delay(5 * SECOND).await, Duration::ZERO);
        }
        assert_eq!(delay(5 * SECOND).await, REFUSAL_DELAY_MAX);
        assert_eq!(delay(SECOND).await, SECOND / 2);
        sleep(BACKPRESSURE_KEPT).await;
        assert!(!backpressure.applies(clock.now()));
        assert_eq!(delay(5 * SECOND).await, Duration::ZERO);
    }
}
