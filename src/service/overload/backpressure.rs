//! Slows down the clients of a node that is short of CPU and has a *standing queue*: one that does not drain, as shown
//! by long waits for admission, refusals for overload, or many tasks that are ready to run.
//!
//! Why it exists: refusing a small request costs a quarter of serving it, and a new connection more. At three times its
//! capacity, a node that answers all clients at once has no CPU left for the requests that it has admitted, or for Raft.
//!
//! So under backpressure, served requests earn *credit*, which refusals and new connections take. Without credit, a new
//! connection is not read yet, and a refusal is delayed, which keeps its client from sending the next request. That bounds
//! the number of requests in the node, as if it had a fixed number of clients.
//!
//! Promises: it refuses nothing itself. A refusal is sent before its deadline. Some connections are admitted even if
//! nothing is served. Without a standing queue, a request costs two atomic reads here.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;

use super::limits::{
    BACKPRESSURE_INTERVAL, BACKPRESSURE_KEPT, CREDIT_MAX, CREDIT_OF_REFUSAL, CREDIT_OF_SERVED,
    CREDIT_OF_TLS_CONNECTION, FREE_CONNECTION_EVERY, REFUSAL_DELAY_MAX, STANDING_TASKS,
    STANDING_WAIT,
};
use tetrarch_runtime::{Env, Instant};

/// What a new connection needs before its first request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handshake {
    /// Only that of TCP.
    Tcp,
    /// Also that of TLS.
    Tls,
}

/// The backpressure of a node.
#[derive(Debug)]
pub struct Backpressure {
    env: Env,
    is_active: AtomicBool,
    /// When `is_active` is next decided, in nanoseconds.
    decide_at: AtomicU64,
    /// Until when a queue counts as standing, in nanoseconds.
    stands_until: AtomicU64,
    /// Until when the CPU counts as short, in nanoseconds.
    short_until: AtomicU64,
    /// Until when the last delayed refusal counts, in nanoseconds.
    delays_until: AtomicU64,
    /// When the next connection is admitted without credit, in nanoseconds.
    free_connection_at: AtomicU64,
    credit: AtomicI64,
}

impl Backpressure {
    pub(super) fn new(env: &Env) -> Self {
        Self {
            env: env.clone(),
            is_active: AtomicBool::new(false),
            decide_at: AtomicU64::new(0),
            stands_until: AtomicU64::new(0),
            short_until: AtomicU64::new(0),
            delays_until: AtomicU64::new(0),
            free_connection_at: AtomicU64::new(0),
            credit: AtomicI64::new(CREDIT_MAX),
        }
    }

    /// Returns whether backpressure applied when a request last ended, or a connection began.
    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Returns whether backpressure applies now.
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
        if stands && self.env.is_short_of_cpu() {
            self.short_until.store((now + BACKPRESSURE_KEPT).0, Ordering::Relaxed);
        }
        let is_active = stands && now.0 < self.short_until.load(Ordering::Relaxed);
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
            self.change_credit(CREDIT_OF_SERVED, 0);
        }
    }

    /// Changes the credit. Returns false, and changes nothing, if less than `reserve` would be left.
    fn change_credit(&self, change: i64, reserve: i64) -> bool {
        let changed = |credit: i64| {
            let after = credit + change;
            (after >= reserve).then_some(after.min(CREDIT_MAX))
        };
        self.credit.try_update(Ordering::Relaxed, Ordering::Relaxed, changed).is_ok()
    }

    /// Notes a request that is refused for overload. Returns by how long its response must be delayed, if at all.
    pub fn refusal_delay(&self, deadline: Instant) -> Option<Duration> {
        let now = self.env.clock.now();
        self.note_standing_queue(now);
        // Without the reserve, refusals would take all credit before it is enough for a connection.
        if !self.applies(now) || self.change_credit(-CREDIT_OF_REFUSAL, CREDIT_OF_TLS_CONNECTION) {
            return None;
        }
        self.delays_until.store((now + REFUSAL_DELAY_MAX).0, Ordering::Relaxed);
        // The other half is for the way to the client.
        Some(REFUSAL_DELAY_MAX.min(deadline.since(now) / 2))
    }

    /// Returns whether a refusal has lately found no credit.
    pub(super) fn delays_refusals(&self, now: Instant) -> bool {
        now.0 < self.delays_until.load(Ordering::Relaxed)
    }

    /// Takes the credit for a new connection. Returns false if it must wait.
    pub(super) fn charge_connection(&self, now: Instant, cost: i64) -> bool {
        let is_free = now.0 >= self.free_connection_at.load(Ordering::Relaxed);
        let is_admitted = self.change_credit(-cost, 0) || is_free;
        if is_admitted {
            self.free_connection_at.store((now + FREE_CONNECTION_EVERY).0, Ordering::Relaxed);
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn connections_follow_the_served_requests_and_never_stop() {
        let backpressure = Backpressure::new(&Env::tokio());
        let clock = &backpressure.env.clock;
        let admitted =
            |cost| (0_i64..).find(|_| !backpressure.charge_connection(clock.now(), cost)).unwrap();
        backpressure.note_wait(clock.now(), STANDING_WAIT);
        assert_eq!(admitted(8), CREDIT_MAX / 8);
        (0..80).for_each(|_| backpressure.note_served(clock.now()));
        assert_eq!(admitted(8), 10);
        sleep(FREE_CONNECTION_EVERY).await;
        assert_eq!(admitted(8), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn only_refusals_beyond_the_credit_are_delayed_within_their_deadlines() {
        let backpressure = Backpressure::new(&Env::tokio());
        let clock = &backpressure.env.clock;
        let delay = |timeout| backpressure.refusal_delay(clock.now() + timeout);
        for _ in 0..(CREDIT_MAX - CREDIT_OF_TLS_CONNECTION) / CREDIT_OF_REFUSAL {
            assert_eq!(delay(5 * SECOND), None);
        }
        assert_eq!(delay(5 * SECOND), Some(REFUSAL_DELAY_MAX));
        assert_eq!(delay(SECOND), Some(SECOND / 2));
        assert_eq!(backpressure.credit.load(Ordering::Relaxed), CREDIT_OF_TLS_CONNECTION);
        sleep(BACKPRESSURE_KEPT).await;
        assert!(!backpressure.applies(clock.now()));
        assert_eq!(delay(5 * SECOND), None);
    }

    #[tokio::test(start_paused = true)]
    async fn no_refusal_is_delayed_while_the_cpu_is_not_short() {
        let backpressure = Backpressure::new(&Env::tokio());
        backpressure.env.tasks.cpu_load().set_short(false);
        let deadline = backpressure.env.clock.now() + SECOND;
        assert!((0..CREDIT_MAX).all(|_| backpressure.refusal_delay(deadline).is_none()));
    }
}
