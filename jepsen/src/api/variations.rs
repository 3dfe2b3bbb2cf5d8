//! What clients do besides the plain requests of a workload: repeats, batches, and large values.
//!
//! Why it exists: every workload needs these, and no workload should have to implement them. Large
//! values under separate keys fill the log, so that it is trimmed and followers that are behind
//! need a snapshot. Promises: only plain requests are sent before [`Variations::begin`]
//! and after [`Variations::end`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use reqwest::Method;
use tokio::time::sleep;

use super::batch::{self, Batches};
use super::repeats::{RepeatPolicy, Repeats};
use super::{Api, Reply, Request};
use crate::history::Recorder;
use crate::pacing::Pacing;

/// The maximum number of concurrent repeats.
const AT_ONCE: u32 = 8;
/// One operation in so many is followed by a repeat, on average.
const ONE_IN: f64 = 8.0;
/// Repeats per second when the clients have no rate limit.
const UNBOUNDED: f64 = 50.0;
/// Large values: the number of keys, the size of a value, and the average time between two writes.
/// During a fault, the logs of all groups grow far beyond what is retained for an unreachable
/// follower.
const LARGE_KEYS: u64 = 12;
const LARGE_BYTES: usize = 64_000;
const LARGE_EVERY: Duration = Duration::from_millis(50);

/// What clients do besides plain requests.
#[derive(Debug)]
pub struct Variations {
    is_on: AtomicBool,
    repeats: Repeats,
    /// `None` for workloads that need what batch results do not contain.
    batches: Option<Batches>,
    has_large_values: bool,
    repeat_count: AtomicU64,
}

/// Counters of the variations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VariationsCount {
    /// Writes that were repeated.
    pub repeats: u64,
    /// Operations that were sent in batches.
    pub batched: u64,
}

impl Variations {
    /// Creates variations that begin later. The results of repeats are recorded.
    pub fn new(
        policy: RepeatPolicy,
        has_batches: bool,
        seed: u64,
        recorder: Arc<Recorder>,
    ) -> Self {
        Self {
            is_on: AtomicBool::new(false),
            repeats: Repeats::new(policy, seed, recorder),
            batches: has_batches.then(Batches::default),
            has_large_values: false,
            repeat_count: AtomicU64::new(0),
        }
    }

    /// Adds writes of large values in the namespace `default`.
    #[must_use]
    pub fn with_large_values(self) -> Self {
        Self { has_large_values: true, ..self }
    }

    /// Starts the variations.
    pub fn begin(&self) {
        self.is_on.store(true, Ordering::Relaxed);
    }

    /// Ends the variations.
    pub fn end(&self) {
        self.is_on.store(false, Ordering::Relaxed);
    }

    /// Returns the counters.
    pub fn count(&self) -> VariationsCount {
        VariationsCount {
            repeats: self.repeat_count.load(Ordering::Relaxed),
            batched: self.batches.as_ref().map_or(0, |it| it.sent.load(Ordering::Relaxed)),
        }
    }

    pub(super) async fn send(&self, api: &Api, node: u32, request: Request) -> Reply {
        if !self.is_on.load(Ordering::Relaxed) {
            return api.send_plainly(node, request).await;
        }
        // An operation with its own idempotency key always goes through a batch if its key is used
        // by batches: otherwise a repeat would be a different request.
        if let Some(batches) = self.batches.as_ref().filter(|_| batch::is_chosen(&request.path))
            && (request.idempotency_key().is_some() || !self.repeats.one_in(3))
            && let Some(line) = batch::line(&request)
        {
            return batches.send(api, &self.repeats, node, line, request).await;
        }
        if request.method == Method::GET {
            return api.send_plainly(node, request).await;
        }
        let (request, kept) = self.repeats.begin(api, request);
        let reply = api.send_plainly(node, request).await;
        match kept {
            Some(kept) => self.repeats.ended(&kept, reply),
            None => reply,
        }
    }

    /// Repeats writes until it is dropped, except while clients are paused. `rate` is the rate of
    /// the clients.
    pub async fn repeat(&self, api: &Api, pacing: &Pacing, rate: f64, seed: u64) {
        let rate = if rate > 0.0 { rate / ONE_IN } else { UNBOUNDED };
        let mean = Duration::from_secs_f64(f64::from(AT_ONCE) / rate);
        let large = large_values(api, pacing, Rng::with_seed(seed));
        let each = (0..AT_ONCE).map(async |own| {
            let mut rng = Rng::with_seed(seed.wrapping_add(u64::from(own)));
            loop {
                sleep(mean.mul_f64(2.0 * rng.f64())).await;
                if !pacing.now().is_paused {
                    self.repeats.repeat_one(api).await;
                    self.repeat_count.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        if self.has_large_values {
            tokio::join!(join_all(each), large);
        } else {
            join_all(each).await;
        }
    }
}

/// Writes large values for ever, except while clients are paused.
async fn large_values(api: &Api, pacing: &Pacing, mut rng: Rng) {
    loop {
        sleep(LARGE_EVERY.mul_f64(2.0 * rng.f64())).await;
        let key = format!(
            "/v1/ns/default/keys/{}",
            api.unique_name(&format!("large-{}", rng.u64(..LARGE_KEYS)))
        );
        let put = Request::new(Method::PUT, key).body(vec![b'a' + rng.u8(..26); LARGE_BYTES]);
        let nodes = api.nodes();
        let node = nodes.get(rng.usize(..nodes.len().max(1))).copied().unwrap_or(1);
        if !pacing.now().is_paused {
            api.send_plainly(node, put).await;
        }
    }
}
