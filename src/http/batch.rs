//! `POST /v1/ns/{ns}/batch`: many independent operations, streamed in and out.
//!
//! ```text
//!   body ---> lines ---> chunk ---> coordinator (a few chunks at a time) ---> results, in order
//! ```
//!
//! Promises: memory is limited to one line, a few chunks and the waiting results, whatever the
//! length of the body. A client may send everything before it reads, up to a limit on waiting
//! results. Operations on one key are executed in the order of their lines. An invalid line gets an
//! error in its place and does not affect the others. A batch whose client stalls is ended, and
//! lines without a result were not executed.

mod lines;
mod result;
mod results;

#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};
use tokio_util::sync::CancellationToken;

use crate::limits::{BATCH_PORTIONS_MAX, BATCH_STALL_MAX, BATCH_UNREAD_MAX};
use tetrarch_runtime::{Clock, Tasks};
use tetrarch_service::eventual::{EventualBatchOp, EventualNamespace};
use tetrarch_service::{Batch, BatchOp, Context, ErrorCode, IdempotencyKey};
use tetrarch_wire::{BatchEnd, BatchLine, BatchResult, NDJSON};

use super::access::{check_known, check_rights};
use super::idempotency;
use super::parse::{content_type, namespace_path, refuse_query};
use super::server::concurrency_limits::Permit;
use super::server::error::HttpError;
use super::server::response_headers::KvHeaders;
use super::{ApiState, RequestContext, eventual};

use lines::{BatchChunk, BodyEnd, LineReader, NamespaceMode, NextChunk, ParsedLine, ParsedOp};
use result::{ChunkResults, write_line};
use results::{Results, Unread};

pub(super) use result::{
    empty as empty_result, failed as failed_result, refused as refused_result,
};
pub(super) use results::ResultRoom;

/// Executes many operations, each independently.
#[utoipa::path(
    post,
    path = "/v1/ns/{ns}/batch",
    operation_id = "batch",
    tag = "keys",
    request_body(content = BatchLine, content_type = "application/x-ndjson",
        description = "One operation per line"),
    responses((status = 200,
        description = "One result per line, in order, and a final line that marks the end",
        content((BatchResult = "application/x-ndjson"))))
)]
pub(super) async fn batch(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, body) = request.into_parts();
    refuse_query(parts.uri.query())?;
    lines_or_nothing(&parts.headers)?;
    let namespace = namespace_path(parts.uri.path())?;
    check_known(&request_ctx.access, &namespace)?;
    // An error here concerns the whole batch, so it is reported once and not for each line.
    let backend = match eventual::eventual_request(state, request_ctx, &parts.uri).await? {
        Some(eventual) => BatchBackend::Eventual(eventual.namespace),
        None => BatchBackend::Linearizable(state.service.batch(&namespace)),
    };
    let lines = LineReader::new(backend.mode(), body, BATCH_STALL_MAX, &state.service.env().tasks);
    let clock = Arc::clone(&state.service.env().clock);
    // The number of a line identifies its operation. The coordinator compares the operation itself.
    let idempotency_key = idempotency::key_of(&parts, &[])?;
    let run =
        BatchRun { clock, request_ctx: request_ctx.clone(), idempotency_key, namespace, backend };
    let permit = state.permits.batch()?;
    let results = state.permits.batch_results.queue();
    let answer = answer(run, lines, results, &state.service.env().tasks, permit);
    let mut response = Response::new(Body::from_stream(answer));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(NDJSON));
    KvHeaders::default().insert_headers(headers, state, request_ctx);
    Ok(response)
}

fn lines_or_nothing(headers: &HeaderMap) -> Result<(), HttpError> {
    let content_type = content_type(headers)?.unwrap_or_default();
    let essence = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    match essence.as_str() {
        // `curl -d` sends the last of these types by default.
        "" | NDJSON | "application/jsonl" | "application/x-www-form-urlencoded" => Ok(()),
        other => Err(HttpError::unsupported(format!("the body must be {NDJSON}, not {other}"))),
    }
}

/// The state of a running batch.
struct BatchRun {
    clock: Arc<dyn Clock>,
    request_ctx: RequestContext,
    idempotency_key: Option<IdempotencyKey>,
    namespace: String,
    backend: BatchBackend,
}

/// What executes the operations.
#[derive(Clone)]
enum BatchBackend {
    Linearizable(Batch),
    Eventual(EventualNamespace),
}

impl BatchBackend {
    fn mode(&self) -> NamespaceMode {
        match self {
            Self::Linearizable(_) => NamespaceMode::Linearizable,
            Self::Eventual(_) => NamespaceMode::Eventual,
        }
    }

    async fn run(&self, lines: Vec<ParsedLine>, context: Context) -> ChunkResults {
        match self {
            Self::Linearizable(batch) => run_linearizable(batch, lines, context).await,
            Self::Eventual(namespace) => run_eventual(namespace, lines, context).await,
        }
    }
}

async fn run_linearizable(batch: &Batch, lines: Vec<ParsedLine>, context: Context) -> ChunkResults {
    let (lines, ops) = result::divide(lines, |number, op| match op {
        ParsedOp::Linearizable(step, earlier) => Some(BatchOp { number, step, earlier }),
        ParsedOp::Eventual(..) => None,
    });
    let done = if ops.is_empty() { Vec::new() } else { batch.run(ops, context).await };
    let convert = |number, result| match result {
        Ok(done) => result::success(number, done),
        Err(error) => {
            let refused = result::refused(number, &error);
            match batch.missing_majority(&error) {
                Some(missing) => {
                    BatchResult { detail: Some(format!("{error}; {missing}")), ..refused }
                }
                None => refused,
            }
        }
    };
    result::all(lines, done, convert)
}

async fn run_eventual(
    namespace: &EventualNamespace,
    lines: Vec<ParsedLine>,
    context: Context,
) -> ChunkResults {
    let (lines, ops) = result::divide(lines, |number, op| match op {
        ParsedOp::Eventual(key, step) => Some(EventualBatchOp { number, key, step }),
        ParsedOp::Linearizable(..) => None,
    });
    let done = if ops.is_empty() { Vec::new() } else { namespace.run(ops, &context).await };
    result::all(lines, done, |number, result| eventual::batch::result(namespace, number, result))
}

impl BatchRun {
    /// Refuses an operation that the client may not make.
    fn check(&self, op: &ParsedOp) -> Result<(), HttpError> {
        check_rights(&self.request_ctx.access, op.rights(), &self.namespace, op.key())
    }

    /// Starts to execute a chunk; the future returns the results of its lines.
    fn start(&self, mut chunk: BatchChunk) -> BoxFuture<'static, ChunkResults> {
        for line in &mut chunk.lines {
            let allowed = line.step.as_ref().map_or(Ok(()), |op| self.check(op));
            if let Err(refusal) = allowed {
                line.step = Err(refusal);
            }
        }
        let now = self.clock.now();
        let context = Context {
            // Each chunk has the timeout of a request; the batch as a whole has none.
            deadline: now + self.request_ctx.timeout,
            ..self.request_ctx.context_with_idempotency(self.idempotency_key.clone())
        };
        let backend = self.backend.clone();
        Box::pin(async move { backend.run(chunk.lines, context).await })
    }

    /// Executes all lines, and adds their results and then the final line to `results`.
    async fn all(self, mut lines: LineReader, results: &Results) {
        let mut running = InFlightChunks::default();
        let (mut held, mut body_end) = (None::<BatchChunk>, None::<BodyEnd>);
        let (mut ops, mut failed) = (0u64, 0u64);
        let mut text = loop {
            let has_room = results.has_room();
            if has_room && let Some(mut chunk) = held.take_if(|chunk| running.can_start(chunk)) {
                let keys = std::mem::take(&mut chunk.keys);
                running.add(keys, self.start(chunk));
            }
            tokio::select! {
                next = lines.next(), if held.is_none() && body_end.is_none() => match next {
                    NextChunk::Chunk(chunk) => held = Some(chunk),
                    NextChunk::End(why) => body_end = Some(why),
                },
                Some(done) = running.done(), if !running.is_empty() => {
                    lines.adapt_chunk_size(done.longest);
                    ops += done.ops;
                    failed += done.failed;
                    let is_complete = body_end.as_ref().is_some_and(|end| end.code.is_none());
                    if is_complete && held.is_none() && running.is_empty() {
                        break done.text;
                    }
                    results.add(done.text.into());
                }
                waited = results.wait_for_room(), if held.is_some() && !has_room => {
                    if let Err(unread) = waited {
                        (held, body_end) = (None, Some(unread.into()));
                    }
                }
                else => break Vec::new(),
            }
        };
        let Some(BodyEnd { code, detail }) = body_end else { return };
        let (end, code) = (true, code.map(|code| code.as_str().to_owned()));
        if code.is_some() {
            lines.discard().await;
        }
        write_line(&mut text, &BatchEnd { end, ops, failed, code, detail });
        results.add(text.into());
    }
}

impl From<Unread> for BodyEnd {
    fn from(Unread { bytes }: Unread) -> Self {
        let detail = format!(
            "{bytes} bytes of results wait, and the client read none of them for {BATCH_UNREAD_MAX:?}: \
             lines without a result were not run; send them again in a smaller batch, or read the \
             answer while sending"
        );
        Self { code: Some(ErrorCode::ResultsUnread), detail: Some(detail) }
    }
}

/// Returns the body of the response. A separate task executes the operations, so that they go on
/// while the client sends without reading. The task ends when the body is dropped.
fn answer(
    run: BatchRun,
    lines: LineReader,
    results: Arc<Results>,
    tasks: &Tasks,
    permit: Permit,
) -> impl futures_util::Stream<Item = Result<Bytes, Infallible>> + use<> {
    let (remaining, given) = (CancellationToken::new(), Arc::clone(&results));
    let cancel_on_drop = remaining.clone().drop_guard();
    tasks.spawn("batch", async move {
        remaining.run_until_cancelled(run.all(lines, &given)).await;
        given.end();
    });
    async_stream::stream! {
        while let Some(lines) = results.next().await {
            yield Ok(lines);
        }
        drop((permit, cancel_on_drop));
    }
}

/// The chunks that are being executed, oldest first.
#[derive(Default)]
struct InFlightChunks {
    /// For each chunk the hashes of its keys, in order.
    keys: VecDeque<Vec<u64>>,
    chunks: FuturesOrdered<BoxFuture<'static, ChunkResults>>,
}

impl InFlightChunks {
    /// Returns whether a chunk may start: there is room for it, and no chunk in progress has one of
    /// its keys. So operations on one key are executed in the order of their lines.
    fn can_start(&self, chunk: &BatchChunk) -> bool {
        self.keys.len() < BATCH_PORTIONS_MAX
            && self.keys.iter().all(|keys| are_disjoint(keys, &chunk.keys))
    }

    fn add(&mut self, keys: Vec<u64>, chunk: BoxFuture<'static, ChunkResults>) {
        self.keys.push_back(keys);
        self.chunks.push_back(chunk);
    }

    fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the results of the oldest chunk. Cancel-safe.
    async fn done(&mut self) -> Option<ChunkResults> {
        let results = self.chunks.next().await?;
        self.keys.pop_front();
        Some(results)
    }
}

/// Returns whether two sorted lists have no element in common.
fn are_disjoint(mut a: &[u64], mut b: &[u64]) -> bool {
    while let ([first, a_rest @ ..], [second, b_rest @ ..]) = (a, b) {
        match first.cmp(second) {
            Ordering::Less => a = a_rest,
            Ordering::Greater => b = b_rest,
            Ordering::Equal => return false,
        }
    }
    true
}
