//! `POST /v1/ns/{ns}/batch`: many independent operations, streamed in and out.
//!
//! ```text
//!   body ---> lines ---> chunk ---> coordinator (a few chunks at a time) ---> results, in order
//! ```
//!
//! Promises: memory is limited to one line, a few chunks and the waiting results, whatever the
//! length of the body, and is reserved in the budget of the node.
//! A client may send everything before it reads, up to a limit on waiting
//! results. Operations on one key are executed in the order of their lines. An invalid line gets an
//! error in its permit and does not affect the others. A batch whose client stalls is ended, and
//! lines without a result were not executed.

mod chunk;
mod deadline;
mod execute;
mod inherited;
mod lines;
mod parse;
mod result;
mod results;
mod summary;

#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::eventual;
use crate::ApiState;
use crate::limits::{
    BATCH_PORTIONS_MAX, BATCH_RESULTS_BYTES_MAX, BATCH_SMALL_BYTES, BATCH_STALL_MAX,
    BATCH_UNREAD_MAX,
};
use crate::request::access::check_known;
use crate::request::conditions::IgnoredCondition;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::idempotency;
use crate::request::json_text::JsonText;
use crate::request::parse::accept::Prefer;
use crate::request::parse::{content_type, namespace_path, refuse_query};
use crate::request::response_headers::KvHeaders;
use chunk::{BatchChunk, ChunkLimits};
use deadline::BatchDeadline;
use execute::{BatchBackend, BatchRun};
use lines::{BodyEnd, LineReader, NextChunk};
use result::Totals;
use results::{Results, Unread};
use summary::BatchSession;
use tetrarch_runtime::Tasks;
use tetrarch_service::memory::Purpose;
use tetrarch_service::{ErrorCode, UserPermit};
use tetrarch_wire::{BatchEnd, NDJSON};

pub(crate) use result::{
    empty as empty_result, failed as failed_result, refused as refused_result,
};

/// Executes many operations, each independently.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/ns/{ns}/batch",
    operation_id = "batch",
    tag = "keys",
    request_body(content = tetrarch_wire::BatchLine, content_type = "application/x-ndjson",
        description = "One operation per line"),
    responses((status = 200,
        description = "One result per line, in order, and a final line that marks the end",
        content((tetrarch_wire::BatchResult = "application/x-ndjson"))))
))]
pub(crate) async fn batch(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, body) = request.into_parts();
    refuse_query(parts.uri.query())?;
    lines_or_nothing(&parts.headers)?;
    let namespace = namespace_path(parts.uri.path())?;
    check_known(&request_ctx.access, &namespace)?;
    let clock = state.service.coordinator.process_clock.now(state.service.env());
    let deadline = BatchDeadline::of(&parts.headers, clock)?;
    // An error here concerns the whole batch, so it is reported once and not for each line.
    let backend = match eventual::eventual_request(state, request_ctx, &parts.uri).await? {
        Some(eventual) => {
            eventual.refuse_lasting_duplicate(&parts.headers)?;
            BatchBackend::Eventual(eventual.namespace)
        }
        None => BatchBackend::Linearizable(state.service.batch(&namespace)),
    };
    let (env, budget) = (state.service.env(), state.service.memory().clone());
    let limits = ChunkLimits::new(&budget, backend.view_bytes_max());
    let mut lines = LineReader::new(backend.mode(), body, BATCH_STALL_MAX, &env.tasks, limits);
    lines.is_minimal = Prefer::of(&parts.headers).is_ok_and(|prefer| prefer.minimal);
    // The number of a line identifies its operation. The coordinator compares the operation itself.
    let idempotency_key = idempotency::key_of(&parts, &[])?;
    let context = request_ctx.context_with_idempotency(idempotency_key.clone());
    lines.inherited = state.service.inherited_lines(&namespace, &context)?;
    let run = BatchRun {
        blocked_keys: Default::default(),
        clock: Arc::clone(&env.clock),
        deadline,
        request_ctx: request_ctx.clone(),
        idempotency_key,
        namespace,
        backend,
        session: BatchSession::new(state, &request_ctx.session),
        results: Arc::new(Results::new(&budget, BATCH_RESULTS_BYTES_MAX, BATCH_UNREAD_MAX)),
        budget,
        traces: state.traces.clone(),
    };
    let user_permit = state.permits.batch(&request_ctx.access)?;
    if let Some(condition) = IgnoredCondition::find(&parts.headers) {
        Box::pin(lines.refuse_writes(condition)).await?;
    }
    let needs_reader = run.results.needs_reader.clone();
    let answer = answer(run, lines, &env.tasks, user_permit);
    let mut response = Response::new(Body::from_stream(answer));
    response.extensions_mut().insert(needs_reader);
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

impl BatchRun {
    /// Executes all lines, and adds their results and then the final line to its results.
    async fn all(&self, mut lines: LineReader) {
        let results = &self.results;
        let mut running = InFlightChunks::default();
        let (mut held, mut body_end) = (None::<BatchChunk>, None::<BodyEnd>);
        let mut totals = Totals::default();
        loop {
            let has_capacity = results.has_capacity();
            if has_capacity && let Some(chunk) = held.take_if(|chunk| running.can_start(chunk)) {
                running.start(self, chunk);
            }
            tokio::select! {
                next = lines.next(), if held.is_none() && body_end.is_none() => match next {
                    NextChunk::Chunk(chunk) => held = Some(chunk),
                    NextChunk::End(why) => body_end = Some(why),
                },
                Some(done) = running.done(), if !running.is_empty() => {
                    lines.limits.adapt(done.reads, done.read_bytes);
                    totals.add(done);
                }
                waited = results.wait_for_capacity(), if held.is_some() && !has_capacity => {
                    if let Err(unread) = waited {
                        (held, body_end) = (None, Some(unread.into()));
                    }
                }
                else => break,
            }
        }
        let Some(BodyEnd { code, detail }) = body_end else { return };
        if code.is_some() {
            lines.discard().await;
        }
        let mut last_line = BatchEnd::default();
        last_line.end = true;
        last_line.ops = totals.ops;
        last_line.failed = totals.failed;
        last_line.code = code.map(|code| code.as_str().to_owned());
        last_line.detail = detail;
        last_line.session = self.session.text(&self.backend);
        last_line.clock = self.deadline.map(|deadline| deadline.clock_text(self.clock.now()));
        let mut text = JsonText::default();
        text.line(&last_line);
        results.add(text.held(&mut self.budget.charge(0)));
    }
}

impl From<Unread> for BodyEnd {
    fn from(Unread { bytes }: Unread) -> Self {
        let detail = format!(
            "{bytes} bytes of results wait, and the client read none of them for {BATCH_UNREAD_MAX:?}: lines without \
             a result were not run; send them again in a smaller batch, or read the response while sending"
        );
        Self { code: Some(ErrorCode::ResultsUnread), detail: Some(detail) }
    }
}

/// Returns the body of the response. A separate task executes the operations, so that they go on
/// while the client sends without reading. The task ends when the body is dropped.
fn answer(
    run: BatchRun,
    lines: LineReader,
    tasks: &Tasks,
    user_permit: UserPermit,
) -> impl futures_util::Stream<Item = Result<Bytes, !>> + use<> {
    let (remaining, results) = (CancellationToken::new(), Arc::clone(&run.results));
    let cancel_on_drop = remaining.clone().drop_guard();
    tasks.spawn("batch", async move {
        remaining.run_until_cancelled(run.all(lines)).await;
        run.results.end();
    });
    async_stream::stream! {
        while let Some(lines) = results.next().await {
            for piece in lines {
                results.note_read();
                yield Ok(piece);
            }
        }
        drop((user_permit, cancel_on_drop));
    }
}

/// The chunks that are being executed, oldest first.
#[derive(Default)]
struct InFlightChunks<'a> {
    /// For each chunk the hashes of its keys, in order.
    keys: VecDeque<Vec<u64>>,
    chunks: FuturesOrdered<BoxFuture<'a, Totals>>,
    /// Ends when the newest chunk has added its results; `None` before the first chunk.
    newest: Option<oneshot::Receiver<()>>,
    /// Whether the newest chunk had to wait for memory. A later one would hold its own meanwhile.
    has_waited: bool,
}

impl<'a> InFlightChunks<'a> {
    /// Returns whether a chunk may start: there is room for it, and no chunk in progress has one of
    /// its keys. So operations on one key are executed in the order of their lines.
    fn can_start(&self, chunk: &BatchChunk) -> bool {
        self.keys.len() < if self.has_waited { 1 } else { BATCH_PORTIONS_MAX }
            && self.keys.iter().all(|keys| are_disjoint(keys, &chunk.keys))
    }

    fn start(&mut self, run: &'a BatchRun, mut chunk: BatchChunk) {
        let (finished, newest) = oneshot::channel();
        let before = self.newest.replace(newest);
        let bytes = chunk.memory_bytes();
        // A short batch must not wait behind long ones.
        let is_small = before.is_none() && bytes <= BATCH_SMALL_BYTES;
        let purpose = if is_small { Purpose::SmallResult } else { Purpose::Batch };
        let memory = run.budget.try_reserve_for(purpose, bytes).map_err(|_exhausted| purpose);
        self.has_waited = memory.is_err();
        self.keys.push_back(std::mem::take(&mut chunk.keys));
        self.chunks.push_back(Box::pin(async move {
            let totals = run.execute(chunk, memory, before).await;
            drop(finished);
            totals
        }));
    }

    fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the totals of the oldest chunk, when it has added its results. Cancel-safe.
    async fn done(&mut self) -> Option<Totals> {
        let totals = self.chunks.next().await?;
        self.keys.pop_front();
        Some(totals)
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
