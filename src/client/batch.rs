//! Batch writes: a stream of operations in, a stream of results out.
//!
//! Promises: memory use is constant, one request's worth. The results come in the order of the
//! operations, one for each. A failed request is retried under the same idempotency key, without
//! the operations that have a result, so each takes effect once. Operations on one key keep their
//! order: a request never holds a key twice, and the next request waits for it.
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
//!         println!("operation {} failed: {:?}", result.n, result.detail);
//!     }
//! }
//! # Ok(()) }
//! ```

use std::borrow::Cow;
use std::collections::HashSet;

use async_stream::try_stream;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use reqwest::Method;
use serde::Deserialize;

use super::call::{Call, Idempotency, Repeat, random_key};
use super::encoding::space_path;
use super::retry::Answer;
use super::retry_state::BACKOFF;
use super::txn::key_of;
use super::{Client, ClientError};
use crate::limits;
use tetrarch_wire::{BatchEnd, NDJSON, Outcome};

pub use tetrarch_wire::{BatchLine as BatchOp, BatchResult};

/// A line of a batch response.
#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    End(BatchEnd),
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

    /// Executes a batch under a given idempotency key, for a program that restarts with the same
    /// operations.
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
            let mut done = 0;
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
                    for result in client.batch_part(&ns, &full.ops, repeat).await? {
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
    /// Operations without a result then have an unknown outcome. No key may occur twice.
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
        let clock = &self.inner.env.clock;
        let deadline = clock.now() + self.inner.options.timeout;
        let mut results: Vec<Option<BatchResult>> = ops.iter().map(|_| None).collect();
        let mut backoff = BACKOFF;
        loop {
            let is_settled = |result: &Option<BatchResult>| is_settled(result, &repeat);
            let body = lines(ops, &results, is_settled);
            let path = format!("{}/batch", space_path(ns));
            let mut call = Call::new(Method::POST, path, repeat.clone()).body(body);
            call = call.header("content-type", NDJSON);
            call.timeout = Some(deadline.since(clock.now()));
            let refused = match self.call(call).await {
                Ok(answer) => take(&answer, &mut results),
                Err(error) if results.iter().all(Option::is_none) => return Err(error),
                Err(error) => {
                    if error.outcome() != Outcome::NotApplied {
                        // It may have made the operations whose earlier results say that they failed.
                        let open = results.iter_mut().filter(|result| !is_settled(result));
                        open.for_each(|result| *result = None);
                        return Ok(fill(ops, results, &Missing::UNKNOWN));
                    }
                    return Ok(fill(ops, results, &Missing::not_applied(&error)));
                }
            };
            let pause = backoff.pause();
            let late = deadline.since(clock.now()) <= pause;
            if late || refused.is_some() || results.iter().all(is_settled) {
                let missing = refused.map_or(Missing::UNKNOWN, Missing::invalid);
                return Ok(fill(ops, results, &missing));
            }
            tokio::time::sleep(pause).await;
            backoff.grow();
        }
    }
}

/// The body with the operations that have no final result yet. An empty line stands for every other
/// one, since the server identifies an operation by its line number.
fn lines(
    ops: &[BatchOp],
    results: &[Option<BatchResult>],
    is_settled: impl Fn(&Option<BatchResult>) -> bool,
) -> Bytes {
    let mut body = Vec::new();
    for (op, result) in ops.iter().zip(results) {
        if !is_settled(result) {
            serde_json::to_writer(&mut body, op).expect("operations are plain JSON");
        }
        body.push(b'\n');
    }
    body.into()
}

/// Whether a result is final: a retry would not change it, or might make the operation twice.
fn is_settled(result: &Option<BatchResult>, repeat: &Repeat) -> bool {
    let is_transient =
        |status: u16| status == 429 || (status >= 500 && !matches!(status, 501 | 507));
    result.as_ref().is_some_and(|result| {
        let is_risky = *repeat == Repeat::IfSure && result.outcome != Outcome::NotApplied;
        !is_transient(result.status) || is_risky
    })
}

/// Copies the results of a response. Returns the reason if the server stopped reading for a cause
/// that a retry does not change.
fn take(answer: &Answer, results: &mut [Option<BatchResult>]) -> Option<String> {
    let mut refused = None;
    for line in answer.body.split(|byte| *byte == b'\n') {
        match serde_json::from_slice::<Line>(line) {
            Ok(Line::Result(result)) => {
                let at = result.n.checked_sub(1).and_then(|at| usize::try_from(at).ok());
                if let Some(slot) = at.and_then(|at| results.get_mut(at)) {
                    *slot = Some(result);
                }
            }
            Ok(Line::End(end)) => {
                let is_transient = matches!(
                    end.code.as_deref(),
                    None | Some("unavailable" | "overloaded" | "undetermined" | "internal")
                );
                refused = end.detail.or(end.code).filter(|_| !is_transient);
            }
            // The last line, or a line type of a later release.
            Err(_) => {}
        }
    }
    refused
}

/// What is reported of the operations that have no result.
struct Missing {
    status: u16,
    outcome: Outcome,
    code: Cow<'static, str>,
    detail: Cow<'static, str>,
}

impl Missing {
    const UNKNOWN: Self = Self {
        status: 504,
        outcome: Outcome::Unknown,
        code: Cow::Borrowed("undetermined"),
        detail: Cow::Borrowed("no node could say in time whether it took effect"),
    };

    /// The server refused the rest of the batch for this reason.
    fn invalid(reason: String) -> Self {
        let (code, detail) = ("invalid".into(), reason.into());
        Self { status: 400, outcome: Outcome::NotApplied, code, detail }
    }

    /// The last request certainly had no effect.
    fn not_applied(error: &ClientError) -> Self {
        let status = match error {
            ClientError::Refused { problem, .. } => problem.status,
            _ => 503,
        };
        let code = error.code().unwrap_or("unavailable").to_owned().into();
        Self { status, outcome: Outcome::NotApplied, code, detail: error.to_string().into() }
    }
}

fn fill(ops: &[BatchOp], results: Vec<Option<BatchResult>>, missing: &Missing) -> Vec<BatchResult> {
    let Missing { status, outcome, code, detail } = missing;
    let missing = |n: u64, op: &BatchOp| BatchResult {
        id: op.id.clone(),
        n,
        status: *status,
        outcome: *outcome,
        etag: None,
        revision: None,
        code: Some(code.to_string()),
        detail: Some(detail.to_string()),
        value: None,
        value64: None,
        siblings: None,
        receipt: None,
        context: None,
        replayed: false,
    };
    let numbered = (1_u64..).zip(results).zip(ops);
    numbered.map(|((n, result), op)| result.unwrap_or_else(|| missing(n, op))).collect()
}
