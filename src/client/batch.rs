//! Batch writes: a stream of operations in, a stream of results out.
//!
//! Promises: memory use is constant, one request's worth. The results come in the order of the
//! operations, one for each. A failed request is retried under the same idempotency key, without
//! the operations that have a result, so each takes effect once. Operations on one key keep their
//! order: a request never holds a key twice, and the next request waits for it. A request that a proxy
//! refuses as too large is sent in parts, under the same key and with the same line numbers.
//!
//! ```no_run
//! # mod tetrarch { pub use ::tetrarch_client as client; pub use ::{tetrarch_runtime as runtime, tetrarch_wire as wire}; }
//! use futures_util::{StreamExt, stream};
//! use tetrarch::client::{BatchOp, Client, ops};
//!
//! # async fn tour(client: Client) -> Result<(), tetrarch::client::ClientError> {
//! let writes = stream::iter(0..1_000_000_u32).map(|n| BatchOp {
//!     op: ops::put(format!("n/{n}").as_bytes(), b"x"),
//!     ..BatchOp::default()
//! });
//! let mut results = std::pin::pin!(client.batch("default", writes));
//! while let Some(result) = results.next().await {
//!     let result = result?;
//!     if result.status >= 400 {
//!         println!("operation {}, {:?}: {:?}", result.n, result.outcome, result.detail);
//!     }
//! }
//! # Ok(()) }
//! ```

mod attempts;
mod failed_keys;
mod missing;
mod node_clocks;
mod sequence;

use std::collections::HashSet;
use std::ops::Range;
use std::sync::atomic::Ordering;

use async_stream::try_stream;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use hyper::Method;

use super::call::{Call, Idempotency, Repeat, random_key};
use super::encoding::space_path;
use super::error::OVERLOADED;
use super::retry::Answer;
use super::retry_state::BACKOFF;
use super::txn::key_of;
use super::{Client, ClientError};
use crate::limits;
use attempts::{Attempts, take};
use failed_keys::FailedKeys;
use missing::Missing;
use node_clocks::BatchTimes;
use tetrarch_wire::{BatchEnd, NDJSON, Outcome};

pub(crate) use node_clocks::NodeClocks;
pub(crate) use sequence::InSequence;
pub use sequence::{BatchOrder, BatchSequence};
pub use tetrarch_wire::{BatchLine as BatchOp, BatchResult};

/// The operations of one request.
#[derive(Debug, Default)]
struct BatchRequest {
    ops: Vec<BatchOp>,
    keys: HashSet<Bytes>,
    bytes: usize,
}

impl BatchRequest {
    fn is_full(&self) -> bool {
        self.ops.len() >= limits::CLIENT_BATCH_OPS_MAX
            || self.bytes >= limits::CLIENT_BATCH_BYTES_MAX
    }

    /// Adds an operation, or returns it when the request already holds its key.
    fn add(&mut self, op: BatchOp) -> Option<BatchOp> {
        let key = key_of(&op.op).unwrap_or_default();
        if !self.keys.insert(key.clone()) {
            return Some(op);
        }
        let value = op.op.value.as_ref().or(op.op.value64.as_ref()).map_or(0, String::len);
        self.bytes += key.len() + value;
        self.ops.push(op);
        None
    }
}

impl Client {
    /// Executes all operations, some hundreds in a request. An error ends the stream: operations
    /// without a result then may or may not have taken effect, as [`ClientError::outcome`] returns.
    pub fn batch(
        &self,
        ns: &str,
        ops: impl Stream<Item = BatchOp> + Send + 'static,
    ) -> impl Stream<Item = Result<BatchResult, ClientError>> + Send + 'static {
        self.batch_with(ns, ops, Idempotency::Generated)
    }

    /// Executes a batch under a given idempotency key, for an application that restarts with the same
    /// operations. It ends with an error before an operation on a key whose earlier one may succeed in the next run.
    pub fn batch_with(
        &self,
        ns: &str,
        ops: impl Stream<Item = BatchOp> + Send + 'static,
        idempotency: Idempotency,
    ) -> impl Stream<Item = Result<BatchResult, ClientError>> + Send + 'static {
        let (client, ns) = (self.clone(), ns.to_owned());
        try_stream! {
            let mut ops = Box::pin(ops);
            let mut request = BatchRequest::default();
            let (mut done, mut failed) = (0, FailedKeys::default());
            let mut requests = 0_u64;
            loop {
                let next = ops.next().await;
                let ended = next.is_none();
                let again = next.and_then(|op| request.add(op));
                if again.is_some() || request.is_full() || (ended && !request.ops.is_empty()) {
                    let full = std::mem::take(&mut request);
                    requests += 1;
                    // A repeated run divides the same operations into the same requests.
                    let repeat = match &idempotency {
                        Idempotency::Key(name) => Repeat::Keyed(format!("{name}.{requests}")),
                        other => other.repeat(&client.inner.env),
                    };
                    let count = u64::try_from(full.ops.len()).unwrap_or(u64::MAX);
                    failed.check(&full.keys)?;
                    let results = client.batch_part(&ns, &full.ops, repeat).await?;
                    if matches!(idempotency, Idempotency::Key(_)) {
                        failed.record(&full.ops, &results);
                    }
                    for result in results {
                        yield BatchResult { n: done + result.n, ..result };
                    }
                    done += count;
                }
                if let Some(op) = again {
                    request.add(op);
                }
                if ended {
                    break;
                }
            }
        }
    }

    /// Executes operations in one request, retried until each has a result or the timeout passes.
    /// Operations without a result then have an unknown outcome. No key may occur twice. If a proxy
    /// refuses the request as too large, each of its parts has this timeout.
    ///
    /// # Errors
    ///
    /// When the request as a whole was refused.
    pub async fn batch_once(
        &self,
        ns: &str,
        ops: &[BatchOp],
    ) -> Result<Vec<BatchResult>, ClientError> {
        self.batch_part(ns, ops, Repeat::Keyed(random_key(&self.inner.env))).await
    }

    async fn batch_part(
        &self,
        ns: &str,
        ops: &[BatchOp],
        repeat: Repeat,
    ) -> Result<Vec<BatchResult>, ClientError> {
        let mut batch = Attempts::new(ops, repeat);
        let bytes_max = &self.inner.batch_bytes_max;
        let clock = &self.inner.env.clock;
        // At `settled_at`, no operation had an unknown outcome.
        let (mut start, mut settled_at) = (0, clock.now());
        loop {
            let _turn = self.wait_for_turn().await;
            if !batch.has_unknown(start) {
                settled_at = clock.now();
                batch.unknown_at.clear();
            } else if self.throttle.is_some()
                && clock.now().since(settled_at) > limits::CLIENT_THROTTLE_UNKNOWN_MAX
            {
                batch.fill(&(start..ops.len()), &Missing::not_applied(&ClientError::TimeUp));
                break;
            }
            let allowed = bytes_max.load(Ordering::Relaxed).min(self.throttled_bytes());
            let (part, bytes) = batch.part(start, allowed);
            let missing = match self.send_lines(ns, &mut batch, &part).await {
                Ok(missing) => missing,
                Err(error) if self.throttles(&error) => {
                    batch.record_failure(&part, &error);
                    self.slow_down(Some(bytes), &error).await;
                    continue;
                }
                Err(error) if is_too_large(&error) => {
                    batch.record_failure(&part, &error);
                    if batch.causes(&part).count() > 1 {
                        bytes_max.fetch_min(bytes / 2, Ordering::Relaxed);
                        continue;
                    }
                    Missing::TOO_LARGE
                }
                Err(error) if batch.results.iter().all(Option::is_none) => return Err(error),
                Err(error) => {
                    batch.record_failure(&part, &error);
                    batch.fill(&(start..ops.len()), &Missing::not_applied(&error));
                    break;
                }
            };
            batch.fill(&part, &missing);
            self.speed_up();
            start = part.end;
            if start == ops.len() {
                break;
            }
        }
        Ok(batch.results.into_iter().flatten().collect())
    }

    /// Sends a part until each of its operations has a final result or the timeout passes. Returns
    /// what is known of those without any result. For a throttled client, an `overloaded` operation is an error.
    async fn send_lines(
        &self,
        ns: &str,
        batch: &mut Attempts<'_>,
        part: &Range<usize>,
    ) -> Result<Missing, ClientError> {
        let clock = &self.inner.env.clock;
        let (began, timeout) = (clock.now(), self.bulk_timeout());
        let mut deadline = began + timeout;
        let mut backoff = BACKOFF;
        let mut first_endpoint = self.in_sequence.as_ref().and_then(InSequence::endpoint);
        loop {
            let path = format!("{}/batch", space_path(ns));
            let mut call = Call::new(Method::POST, path, batch.repeat.clone());
            call = call.body(batch.body(part)).header("content-type", NDJSON);
            call.timeout = Some(deadline.since(clock.now()));
            call.has_patch = batch.has_patch(part);
            call.tried_at.clone_from(&batch.tried_at);
            call.first_endpoint = first_endpoint.take();
            let times = BatchTimes { began, sent_at: clock.now() };
            let answer = self.call_within_timeout(self.prefer_minimal(call)).await;
            let answer = answer.inspect_err(|error| self.note_outcome(error.outcome()))?;
            if answer.is_after_unknown {
                batch.record_unknown(part);
            }
            batch.unknown_at.extend(answer.unknown_at.iter().cloned());
            let sent_again =
                if batch.unknown_at.is_empty() { Vec::new() } else { batch.open_writes(part) };
            let mut unanswered = part.clone().filter(|at| batch.is_open(*at)).collect();
            let summary = take(&answer, &mut batch.results, &mut unanswered);
            let lacked_clock = self.take_summary(&answer, summary.as_ref(), times);
            batch.outcomes(part).for_each(|outcome| self.note_outcome(outcome));
            for at in unanswered {
                batch.record_unknown(&(at..at + 1));
            }
            let earlier: Vec<String> = batch.unknown_at.iter().cloned().collect();
            for result in sent_again.iter().filter_map(|at| batch.results.get(*at)?.as_ref()) {
                let Some(receipt) = &result.receipt else { continue };
                self.report_second_write(&earlier, &answer.endpoint, receipt, result.replayed);
            }
            if batch.is_unsettled(part) {
                let first = answer.unknown_at.first().unwrap_or(&answer.endpoint);
                batch.tried_at.get_or_insert_with(|| first.clone());
                batch.unknown_at.insert(answer.endpoint.clone());
            }
            let refused = summary.and_then(|summary| batch.take_end(part, summary));
            let causes = Vec::from_iter(batch.causes(part));
            if refused.is_none()
                && let Some(ClientError::Refused { problem, .. }) =
                    causes.iter().flatten().find(|cause| self.throttles(cause))
            {
                // Each operation has its own outcome already.
                return Err(ClientError::not_applied(problem.status, OVERLOADED, &problem.detail));
            }
            if lacked_clock && refused.is_none() && !causes.is_empty() {
                // The request has only served to learn the node's clock, which does not count against the timeout.
                deadline = deadline + clock.now().since(times.sent_at);
                first_endpoint = Some(answer.endpoint);
                continue;
            }
            let pause = if !causes.is_empty() && causes.iter().all(is_overloaded) {
                self.with_jitter(limits::CLIENT_OVERLOAD_PAUSE)
            } else {
                backoff.pause()
            };
            // A try without time for its answer would turn certain refusals into unknown outcomes.
            let needed = (timeout / 10).min(limits::CLIENT_BATCH_TRY_MIN);
            let late = deadline.since(clock.now()) <= pause + needed;
            if late || refused.is_some() || causes.is_empty() {
                return Ok(refused.map_or(Missing::UNKNOWN, Missing::invalid));
            }
            self.notify_slow_call(began, causes.iter().flatten().next());
            tokio::time::sleep(pause).await;
            backoff.grow();
        }
    }

    /// Stores what the last line of a response tells. Returns whether the request lacked a recent reading of that
    /// node's clock.
    fn take_summary(&self, answer: &Answer, summary: Option<&BatchEnd>, times: BatchTimes) -> bool {
        // Without that line, the session lacks the writes of the response.
        if answer.is_after_unknown || summary.is_none() {
            self.note_outcome(Outcome::Unknown);
        }
        let Some(BatchEnd { session, clock, .. }) = summary else { return false };
        if let Some(session) = session {
            self.inner.session.take(session);
        }
        if let Some(in_sequence) = &self.in_sequence {
            in_sequence.sequence.note_response(&answer.endpoint, session.as_deref());
        }
        let now = self.inner.env.clock.now();
        clock.as_ref().is_some_and(|clock| self.inner.node_clocks.record(clock, times, now))
    }

    /// Tells the sequence of the batch if a try may have had an effect that its response does not show.
    fn note_outcome(&self, outcome: Outcome) {
        if let Some(in_sequence) = &self.in_sequence
            && outcome == Outcome::Unknown
        {
            in_sequence.sequence.note_unknown();
        }
    }
}

/// Whether a node has refused an operation for overload.
fn is_overloaded(cause: &Option<ClientError>) -> bool {
    cause.as_ref().and_then(ClientError::code) == Some(OVERLOADED)
}

/// Whether a proxy has refused the last try for the length of its body.
fn is_too_large(error: &ClientError) -> bool {
    match error {
        ClientError::Unsure { last } => is_too_large(last),
        error => matches!(error, ClientError::Strange { status: 413, .. }),
    }
}
