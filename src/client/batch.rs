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

mod failed_keys;
mod missing;

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;
use std::sync::atomic::Ordering;

use async_stream::try_stream;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use reqwest::Method;
use serde::Deserialize;

use super::call::{Call, Idempotency, Repeat, random_key};
use super::encoding::space_path;
use super::error::{OVERLOADED, STORED_REFUSALS, may_be_unstored};
use super::retry::Answer;
use super::retry_state::BACKOFF;
use super::session::Session;
use super::txn::key_of;
use super::{Client, ClientError};
use crate::limits;
use failed_keys::FailedKeys;
use missing::Missing;
use tetrarch_wire::{BatchEnd, NDJSON, Outcome};

pub use tetrarch_wire::{BatchLine as BatchOp, BatchResult};

/// A line of a batch response.
#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    End {
        #[serde(flatten)]
        end: BatchEnd,
        session: Option<String>,
    },
    Result(BatchResult),
}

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
        let deadline = began + timeout;
        let mut backoff = BACKOFF;
        loop {
            let path = format!("{}/batch", space_path(ns));
            let mut call = Call::new(Method::POST, path, batch.repeat.clone());
            call = call.body(batch.body(part)).header("content-type", NDJSON);
            call.timeout = Some(deadline.since(clock.now()));
            call.has_patch = batch.has_patch(part);
            call.tried_at.clone_from(&batch.tried_at);
            let answer = self.call_within_timeout(self.prefer_minimal(call)).await?;
            if answer.is_after_unknown {
                batch.record_unknown(part);
            }
            batch.unknown_at.extend(answer.unknown_at.iter().cloned());
            let sent_again =
                if batch.unknown_at.is_empty() { Vec::new() } else { batch.open_writes(part) };
            let mut unanswered = part.clone().filter(|at| batch.is_open(*at)).collect();
            let end = take(&answer, &self.inner.session, &mut batch.results, &mut unanswered);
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
            let refused = end.and_then(|end| batch.take_end(part, end));
            let causes = Vec::from_iter(batch.causes(part));
            if refused.is_none()
                && let Some(ClientError::Refused { problem, .. }) =
                    causes.iter().flatten().find(|cause| self.throttles(cause))
            {
                // Each operation has its own outcome already.
                return Err(ClientError::not_applied(problem.status, OVERLOADED, &problem.detail));
            }
            let is_overloaded = |cause: &Option<ClientError>| {
                cause.as_ref().and_then(ClientError::code) == Some(OVERLOADED)
            };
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
}

/// Whether a proxy has refused the last try for the length of its body.
fn is_too_large(error: &ClientError) -> bool {
    match error {
        ClientError::Unsure { last } => is_too_large(last),
        error => matches!(error, ClientError::Strange { status: 413, .. }),
    }
}

/// The operations that share an idempotency key, and their results so far.
struct Attempts<'a> {
    ops: &'a [BatchOp],
    /// The operations as JSON.
    lines: Vec<Vec<u8>>,
    results: Vec<Option<BatchResult>>,
    repeat: Repeat,
    /// The first endpoint at which an operation without a final result may have taken effect; empty if it is
    /// not known which one.
    tried_at: Option<String>,
    /// All such endpoints that are known.
    unknown_at: BTreeSet<String>,
}

impl<'a> Attempts<'a> {
    fn new(ops: &'a [BatchOp], repeat: Repeat) -> Self {
        let line = |op| serde_json::to_vec(op).expect("operations are plain JSON");
        let (lines, results) = ops.iter().map(|op| (line(op), None)).unzip();
        Self { ops, lines, results, repeat, tried_at: None, unknown_at: BTreeSet::new() }
    }

    /// Returns the operations from `start` on that fit into `bytes_max`, at least one, and their bytes. Those with
    /// a final result are not sent, and have none.
    fn part(&self, start: usize, bytes_max: usize) -> (Range<usize>, usize) {
        let (mut part, mut bytes) = (start..start, 0);
        for line in self.lines.iter().skip(start) {
            if self.is_open(part.end) {
                if bytes > 0 && bytes + line.len() > bytes_max {
                    break;
                }
                bytes += line.len();
            }
            part.end += 1;
        }
        (part, bytes)
    }

    /// Whether an operation has no final result yet.
    fn is_open(&self, at: usize) -> bool {
        let result = self.results.get(at).and_then(Option::as_ref);
        result.is_none_or(|result| !is_final(result, &self.repeat))
    }

    /// Returns for each operation of a part that must be sent again its error, if it has one.
    fn causes(&self, part: &Range<usize>) -> impl Iterator<Item = Option<ClientError>> {
        let open = part.clone().filter(|at| self.is_open(*at));
        open.map(|at| ClientError::of_line(self.results.get(at)?.as_ref()?))
    }

    /// Whether an operation from `start` on must be sent again, and has an unknown outcome.
    fn has_unknown(&self, start: usize) -> bool {
        let mut results = self.results.iter().skip(start).flatten();
        results.any(|it| it.outcome == Outcome::Unknown && !is_final(it, &self.repeat))
    }

    /// Records the last line of a response. Returns the reason if the server stopped reading for a cause that a retry
    /// does not change.
    fn take_end(&mut self, part: &Range<usize>, end: BatchEnd) -> Option<String> {
        let code = end.code?;
        let detail = end.detail.unwrap_or_else(|| code.clone());
        if code == OVERLOADED {
            self.fill(part, &Missing::not_applied(&ClientError::not_applied(503, &code, &detail)));
        }
        (!matches!(&*code, "unavailable" | OVERLOADED | "undetermined" | "internal"))
            .then_some(detail)
    }

    /// Returns the writes of a part that have no final result yet.
    fn open_writes(&self, part: &Range<usize>) -> Vec<usize> {
        let is_write = |line: &BatchOp| line.op.get.is_none() && line.op.get64.is_none();
        part.clone()
            .filter(|at| self.is_open(*at) && self.ops.get(*at).is_some_and(is_write))
            .collect()
    }

    /// Whether a patch of a part has no final result yet.
    fn has_patch(&self, part: &Range<usize>) -> bool {
        let is_patch = |line: &BatchOp| line.op.patch.is_some() || line.op.patch64.is_some();
        part.clone().any(|at| self.is_open(at) && self.ops.get(at).is_some_and(is_patch))
    }

    /// Whether an operation of a part has no final result, and may have taken effect.
    fn is_unsettled(&self, part: &Range<usize>) -> bool {
        let is_refused = |result: &BatchResult| result.outcome == Outcome::NotApplied;
        let result = |at: usize| self.results.get(at).and_then(Option::as_ref);
        part.clone().any(|at| self.is_open(at) && !result(at).is_some_and(is_refused))
    }

    /// The body with the operations of a part that have no final result yet. An empty line stands for
    /// every other one, since the server identifies an operation by its line number.
    fn body(&self, part: &Range<usize>) -> Bytes {
        let mut body = Vec::new();
        for (at, line) in self.lines.iter().enumerate() {
            if part.contains(&at) && self.is_open(at) {
                body.extend_from_slice(line);
            }
            body.push(b'\n');
        }
        body.into()
    }

    /// Records that the request with a part has failed. Unless it certainly had no effect, it may
    /// have made the operations that it had, whatever their earlier results say.
    fn record_failure(&mut self, part: &Range<usize>, error: &ClientError) {
        if error.outcome() != Outcome::NotApplied {
            self.record_unknown(part);
            self.tried_at.get_or_insert_default();
        }
    }

    /// Records that a request may have made the operations of a part that have no final result.
    fn record_unknown(&mut self, part: &Range<usize>) {
        for result in self.results.get_mut(part.clone()).unwrap_or_default() {
            result.take_if(|result| !is_final(result, &self.repeat));
        }
        self.fill(part, &Missing::UNKNOWN);
    }

    /// Gives the operations of a part that have no result this one.
    fn fill(&mut self, part: &Range<usize>, missing: &Missing) {
        let numbered = (1_u64..).zip(self.ops).zip(&mut self.results);
        for ((n, op), result) in numbered.take(part.end).skip(part.start) {
            result.get_or_insert_with(|| missing.result(n, op));
        }
    }
}

/// Whether a result is final: a retry would not change it, or might make the operation twice.
fn is_final(result: &BatchResult, repeat: &Repeat) -> bool {
    let is_risky = *repeat == Repeat::IfSure && result.outcome != Outcome::NotApplied;
    !is_transient(result.status) || is_risky
}

fn is_transient(status: u16) -> bool {
    status != 408 && ClientError::is_retryable_status(status)
}

/// Whether an operation was refused before its group decided. That proves nothing about an earlier try.
fn is_turned_away(result: &BatchResult) -> bool {
    let is_not_stored = result.code.as_deref().is_some_and(|code| {
        !STORED_REFUSALS.contains(&code) || (!result.replayed && may_be_unstored(code, "", false))
    });
    result.outcome == Outcome::NotApplied && (is_transient(result.status) || is_not_stored)
}

/// Copies the results of a response. Returns its last line.
/// Operations stay in `unanswered` only if the response was cut short, as a
/// proxy may do without an error: they may have taken effect.
fn take(
    answer: &Answer,
    session: &Session,
    results: &mut [Option<BatchResult>],
    unanswered: &mut BTreeSet<usize>,
) -> Option<BatchEnd> {
    let mut last = None;
    for line in answer.body.split(|byte| *byte == b'\n') {
        match serde_json::from_slice::<Line>(line) {
            Ok(Line::Result(result)) => {
                let at = result.n.checked_sub(1).and_then(|at| usize::try_from(at).ok());
                let Some((at, slot)) = at.and_then(|at| Some((at, results.get_mut(at)?))) else {
                    continue;
                };
                unanswered.remove(&at);
                let was_unknown = slot.as_ref().is_some_and(|old| old.outcome == Outcome::Unknown);
                let outcome = if was_unknown && is_turned_away(&result) {
                    Outcome::Unknown
                } else {
                    result.outcome
                };
                *slot = Some(BatchResult { outcome, ..result });
            }
            Ok(Line::End { end, session: seen }) => {
                if let Some(seen) = seen {
                    session.take(&seen);
                }
                unanswered.clear();
                last = Some(end);
            }
            // The last line, or a line type of a later release.
            Err(_) => {}
        }
    }
    last
}
