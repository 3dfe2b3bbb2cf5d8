//! Metrics of the HTTP API: requests by route, method, status and outcome, and their latency.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::StatusCode;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use super::audit::RefusedCertificates;
use crate::request::route::KEY_ROUTE;
use tetrarch_runtime::metrics::{AddMetric, Metrics};
use tetrarch_service::{ErrorCode, Outcome};

/// Upper ends of the latency buckets in seconds: fine in the range of a healthy node.
const BUCKETS: [f64; 14] = [
    0.000_25, 0.000_5, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.5, 1.0, 5.0, 15.0,
];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    route: &'static str,
    method: &'static str,
    status: u16,
    outcome: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TimeLabels {
    route: &'static str,
    method: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RefusalLabels {
    route: &'static str,
    reason: &'static str,
}

/// The method and status of the responses about one key that are most of a node's. Their metrics
/// are found once, not by their labels for each request.
const FREQUENT: [(&str, u16); 3] = [("GET", 200), ("PUT", 201), ("PUT", 204)];

/// The metrics of the HTTP API.
#[derive(Clone, Debug)]
pub struct HttpMetrics {
    requests: Family<RequestLabels, Counter>,
    refusals: Family<RefusalLabels, Counter>,
    seconds: Family<TimeLabels, Histogram, fn() -> Histogram>,
    frequent: Arc<[OnceLock<(Counter, Histogram)>; FREQUENT.len()]>,
    running: Gauge,
    connections_refused: Counter,
    /// The refused client certificates that are not reported yet.
    pub(crate) refused_certificates: Arc<RefusedCertificates>,
}

impl HttpMetrics {
    /// Registers the metrics.
    pub fn new(metrics: &Metrics) -> Self {
        let refusals = Family::<RefusalLabels, Counter>::default();
        // A family without a sample is not shown.
        drop(refusals.get_or_create(&RefusalLabels { route: KEY_ROUTE, reason: "limit" }));
        metrics.register(|r| Self {
            refusals: r.add(
                "http_refusals",
                "Requests refused as `unauthenticated` or `forbidden`, or at a `limit`",
                refusals,
            ),
            requests: r.add(
                "http_requests",
                "Requests by route, method, status and outcome",
                Family::default(),
            ),
            seconds: r.add(
                "http_request_seconds",
                "Time from the headers of a request to the headers of its response",
                Family::new_with_constructor(|| Histogram::new(BUCKETS)),
            ),
            frequent: Arc::default(),
            refused_certificates: Arc::default(),
            running: r.add("http_requests_running", "Requests being served", Gauge::default()),
            connections_refused: r.add(
                "http_connections_refused",
                "Connections refused because of the limit",
                Counter::default(),
            ),
        })
    }

    /// Counts a connection that was refused because of the limit.
    pub(crate) fn refused_connection(&self) {
        self.connections_refused.inc();
    }

    /// Counts a response if it keeps a client from working. A missing key, a failed condition and a held lock
    /// are ordinary results. Responses of etcd's API have no code.
    pub(crate) fn count_refusal(
        &self,
        route: &'static str,
        status: StatusCode,
        code: Option<ErrorCode>,
    ) {
        use ErrorCode::{
            LeaseKeysExceeded, LeasesExceeded, LockQueueFull, Overloaded, TooManyWatches,
        };
        let reason = match (status, code) {
            (StatusCode::UNAUTHORIZED, _) => "unauthenticated",
            (StatusCode::FORBIDDEN, _) => "forbidden",
            (StatusCode::TOO_MANY_REQUESTS, _)
            | (
                _,
                Some(
                    LeaseKeysExceeded | LeasesExceeded | LockQueueFull | Overloaded
                    | TooManyWatches,
                ),
            ) => "limit",
            _ => return,
        };
        self.refusals.get_or_create(&RefusalLabels { route, reason }).inc();
    }

    pub(crate) fn began(&self) -> Running<'_> {
        self.running.inc();
        Running(&self.running)
    }

    pub(crate) fn answered(
        &self,
        route: &'static str,
        method: &'static str,
        status: u16,
        outcome: Outcome,
        time: Duration,
    ) {
        let is_frequent = route == KEY_ROUTE && outcome == Outcome::Applied;
        let frequent = FREQUENT.iter().position(|known| *known == (method, status));
        let outcome = match outcome {
            Outcome::Applied => "applied",
            Outcome::NotApplied => "not_applied",
            Outcome::Unknown => "unknown",
        };
        let find = || {
            let labels = RequestLabels { route, method, status, outcome };
            let seconds = self.seconds.get_or_create_owned(&TimeLabels { route, method });
            (self.requests.get_or_create_owned(&labels), seconds)
        };
        let count = |(requests, seconds): &(Counter, Histogram)| {
            requests.inc();
            seconds.observe(time.as_secs_f64());
        };
        match frequent.filter(|_| is_frequent).and_then(|at| self.frequent.get(at)) {
            Some(known) => count(known.get_or_init(find)),
            None => count(&find()),
        }
    }
}

/// Counts a request in progress. Dropping it ends the count, also when the client has disconnected.
#[derive(Debug)]
pub(crate) struct Running<'a>(&'a Gauge);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}
