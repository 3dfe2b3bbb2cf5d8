//! Executes one chunk of a batch within the memory budget, and adds its results to those that wait.
//!
//! ```text
//!   reserve ---> execute ---> wait for the chunk before ---> add results, read dropped values again
//! ```
//!
//! Promises: every line gets a result. A line is refused for lack of memory only before it is executed,
//! or if it is a read. Relies on its caller to start no operation on a key of the chunk meanwhile.

use std::sync::Arc;

use tokio::sync::oneshot;
use xxhash_rust::xxh3::xxh3_64;

use super::chunk::BatchChunk;
use super::deadline::BatchDeadline;
use super::lines::{NamespaceMode, ParsedLine, ParsedOp};
use super::result::{self, ChunkResults, DroppedRead, Part, Totals};
use super::results::Results;
use super::summary::BatchSession;
use crate::handlers::eventual;
use crate::limits::{BATCH_MEMORY_WAIT_MAX, BATCH_REPEATED_READS};
use crate::request::access::check_rights;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::memory::text_bytes;
use crate::request::trace::TraceRecorder;
use tetrarch_model::eventual::DataType;
use tetrarch_placement::limits::VALUE_BYTES_MAX;
use tetrarch_runtime::{Clock, Instant};
use tetrarch_service::eventual::{EventualBatchOp, EventualBatchResult, EventualNamespace};
use tetrarch_service::memory::{MemoryBudget, Purpose, ReadAllowance, Reservation};
use tetrarch_service::{Batch, BatchOp, BlockedKeys, Context, ErrorKind, IdempotencyKey};
use tetrarch_wire::BatchResult;

/// The state of a running batch.
pub(super) struct BatchRun {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) deadline: Option<BatchDeadline>,
    pub(super) request_ctx: RequestContext,
    pub(super) idempotency_key: Option<IdempotencyKey>,
    pub(super) namespace: String,
    pub(super) backend: BatchBackend,
    pub(super) session: BatchSession,
    /// Only for an eventual namespace; a linearizable batch has its own.
    pub(super) blocked_keys: BlockedKeys,
    pub(super) budget: MemoryBudget,
    pub(super) results: Arc<Results>,
    pub(super) traces: TraceRecorder,
}

/// What executes the operations.
#[derive(Clone)]
pub(super) enum BatchBackend {
    Linearizable(Batch),
    Eventual(EventualNamespace),
}

impl BatchBackend {
    pub(super) fn mode(&self) -> NamespaceMode {
        match self {
            Self::Linearizable(_) => NamespaceMode::Linearizable,
            Self::Eventual(_) => NamespaceMode::Eventual,
        }
    }

    /// Returns whether a read may have to wait for memory of its own. It must not do so while the
    /// result of a later line holds some.
    fn has_large_keys(&self) -> bool {
        matches!(self, Self::Eventual(it) if matches!(it.data_type(), DataType::Set | DataType::Map))
    }

    /// Returns the most bytes of the values of a key.
    pub(super) fn view_bytes_max(&self) -> usize {
        match self {
            Self::Linearizable(_) => VALUE_BYTES_MAX,
            Self::Eventual(namespace) => namespace.view_bytes_max(),
        }
    }
}

impl BatchRun {
    /// Executes a chunk, and adds its results once `before` has ended. `memory` is its reservation, or
    /// the purpose for which it must wait.
    pub(super) async fn execute(
        &self,
        mut chunk: BatchChunk,
        memory: Result<Reservation, Purpose>,
        before: Option<oneshot::Receiver<()>>,
    ) -> Totals {
        let mut memory = match memory {
            Ok(memory) => memory,
            Err(purpose) => {
                let reserved = self.reserve(purpose, chunk.memory_bytes()).await;
                reserved.unwrap_or_else(|detail| self.refuse(&mut chunk.lines, &detail))
            }
        };
        let allowance = chunk.take_allowance();
        let done = self.run(std::mem::take(&mut chunk.lines), allowance, &mut memory).await;
        // The keys of dropped reads share the memory of the lines.
        let has_dropped = done.parts.iter().any(|part| matches!(part, Part::Dropped(_)));
        memory.resize(if has_dropped { chunk.bytes } else { 0 });
        drop(chunk);
        if let Some(before) = before {
            before.await.unwrap_or_default();
        }
        self.add_results(done).await
    }

    /// Waits for memory; the error is the reason for the client.
    async fn reserve(&self, purpose: Purpose, bytes: usize) -> Result<Reservation, String> {
        let reserved = self.budget.reserve_for(purpose, bytes, BATCH_MEMORY_WAIT_MAX).await;
        reserved.map_err(|exhausted| exhausted.to_string())
    }

    /// Refuses all lines that are not refused yet; returns an empty reservation for their results.
    fn refuse(&self, lines: &mut [ParsedLine], detail: &str) -> Reservation {
        let blocked_keys = match &self.backend {
            BatchBackend::Linearizable(batch) => batch.blocked_keys(),
            BatchBackend::Eventual(_) => &self.blocked_keys,
        };
        let error = ErrorKind::Overloaded { reason: detail.to_owned() }.into();
        for line in lines {
            let Ok(op) = &line.step else { continue };
            if self.idempotency_key.is_some() {
                blocked_keys.record_failure(xxh3_64(op.key()), &error);
            }
            line.step = Err(HttpError::overloaded(detail));
        }
        self.budget.charge_for(Purpose::Batch, 0)
    }

    /// Adds results in their order, and repeats the dropped reads among them, a few at a time.
    async fn add_results(
        &self,
        ChunkResults { mut parts, mut totals, .. }: ChunkResults,
    ) -> Totals {
        // After one refusal the other reads do not wait.
        let mut refusal: Option<String> = None;
        while let Some(part) = parts.pop_front() {
            let mut lines = match part {
                Part::Text(text) => {
                    self.results.add(text);
                    continue;
                }
                Part::Dropped(read) => vec![self.line_of(read)],
            };
            let is_alone = self.results.is_crowded() || self.backend.has_large_keys();
            let lines_max = if is_alone { 1 } else { BATCH_REPEATED_READS };
            while lines.len() < lines_max
                && matches!(parts.front(), Some(Part::Dropped(_)))
                && let Some(Part::Dropped(read)) = parts.pop_front()
            {
                lines.push(self.line_of(read));
            }
            let reserved = match refusal.take() {
                Some(detail) => Err(detail),
                None => self.reserve_values(lines.len()).await,
            };
            let mut memory =
                reserved.unwrap_or_else(|detail| self.refuse(&mut lines, refusal.insert(detail)));
            let again = self.run(lines, ReadAllowance::default(), &mut memory).await;
            totals.add(again.totals);
            again.parts.into_iter().rev().for_each(|part| parts.push_front(part));
        }
        totals
    }

    fn line_of(&self, DroppedRead { number, id, key }: DroppedRead) -> ParsedLine {
        ParsedLine::new(number, id, Ok(ParsedOp::read(self.backend.mode(), key)), 0)
    }

    /// Waits until the client has room for more results, and for the memory of so many values.
    async fn reserve_values(&self, count: usize) -> Result<Reservation, String> {
        let unread = |_unread| "the client does not read its results".to_owned();
        self.results.wait_for_capacity().await.map_err(unread)?;
        self.reserve(Purpose::BatchValues, text_bytes(count * self.backend.view_bytes_max())).await
    }

    /// Refuses an operation that the client may not make.
    fn check(&self, op: &ParsedOp) -> Result<(), HttpError> {
        check_rights(&self.request_ctx.access, op.rights(), &self.namespace, op.key())
    }

    /// Refuses the lines that the client may not make, and tells the audit log of all.
    fn refuse_forbidden(&self, lines: &mut [ParsedLine]) {
        let mut refused = Vec::new();
        for line in lines.iter_mut() {
            if let Err(refusal) = line.step.as_ref().map_or(Ok(()), |op| self.check(op)) {
                refused.extend(std::mem::replace(&mut line.step, Err(refusal)));
            }
        }
        let audit = &self.request_ctx.audit;
        audit.refused_lines(refused.iter().map(|op| (op.rights(), &op.key()[..])));
        let allowed = lines.iter().filter_map(|line| line.step.as_ref().ok());
        audit.started_lines(allowed.map(|op| (op.rights(), &op.key()[..])));
    }

    /// Refuses all lines if they would begin after the deadline of the batch.
    fn refuse_late(&self, lines: &mut [ParsedLine], now: Instant) {
        let Some(deadline) = &self.deadline else { return };
        for line in lines {
            let Some(refusal) = deadline.refusal(now) else { return };
            line.step = Err(refusal);
        }
    }

    /// Executes lines; their results take their memory from the reservation.
    async fn run(
        &self,
        mut lines: Vec<ParsedLine>,
        allowance: ReadAllowance,
        memory: &mut Reservation,
    ) -> ChunkResults {
        let began = self.clock.now();
        self.refuse_late(&mut lines, began);
        self.refuse_forbidden(&mut lines);
        let mut context = Context {
            // Each chunk has the timeout of a request; the batch as a whole has none.
            deadline: began + self.request_ctx.timeout,
            ..self.request_ctx.context_with_idempotency(self.idempotency_key.clone())
        };
        if let Some(deadline) = &self.deadline {
            context = deadline.restrict(context);
        }
        let mut done = match &self.backend {
            BatchBackend::Linearizable(batch) => {
                run_linearizable(batch, &self.session, lines, Arc::new(allowance), memory, context)
                    .await
            }
            BatchBackend::Eventual(namespace) => {
                run_eventual(namespace, self, lines, &allowance, memory, context).await
            }
        };
        self.traces.add_lines(
            &self.namespace,
            &std::mem::take(&mut done.traced),
            (began, self.clock.now()),
        );
        done
    }
}

async fn run_linearizable(
    batch: &Batch,
    session: &BatchSession,
    lines: Vec<ParsedLine>,
    allowance: Arc<ReadAllowance>,
    memory: &mut Reservation,
    context: Context,
) -> ChunkResults {
    let (lines, ops) = result::divide(lines, |number, op| match op {
        ParsedOp::Linearizable(step, earlier) => Some(BatchOp { number, step, earlier }),
        ParsedOp::Eventual(..) => None,
    });
    let batch = batch.with_allowance(Arc::clone(&allowance));
    let done = if ops.is_empty() { Vec::new() } else { batch.run(ops, context).await };
    session.note_linearizable(&done);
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
    result::all(lines, done, &allowance.take_dropped(), memory, convert)
}

async fn run_eventual(
    namespace: &EventualNamespace,
    BatchRun { session, blocked_keys, .. }: &BatchRun,
    lines: Vec<ParsedLine>,
    allowance: &ReadAllowance,
    memory: &mut Reservation,
    context: Context,
) -> ChunkResults {
    let (lines, ops) = result::divide(lines, |number, op| match op {
        ParsedOp::Eventual(key, step) => Some(EventualBatchOp { number, key, step }),
        ParsedOp::Linearizable(..) => None,
    });
    let mut done = if ops.is_empty() {
        Vec::new()
    } else {
        namespace.run(ops, allowance, blocked_keys, &context).await
    };
    session.note_eventual(namespace, &done);
    // The text of large sets and maps stays in the part of the budget that they have reserved.
    let of_large_keys = done.iter_mut().flatten().filter_map(EventualBatchResult::take_memory);
    let mut large = of_large_keys.reduce(|mut all, other| {
        all.merge(other);
        all
    });
    if let Some(large) = &mut large {
        large.merge(memory.split(memory.bytes()));
    }
    let memory = large.as_mut().unwrap_or(memory);
    let convert = |number, result| eventual::batch::result(namespace, number, result);
    result::all(lines, done, &allowance.take_dropped(), memory, convert)
}
