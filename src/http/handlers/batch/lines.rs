//! Reads the lines of a batch's body, and groups them into chunks.
//!
//! Promises: memory is limited to one line of maximum length, one chunk and what one read returns.
//! `next` is cancel-safe. A chunk is returned when it is full, or when no data arrives for a
//! moment: a client that sends one line and waits for its result gets it. A long line is read and
//! parsed only with its memory reserved.

use std::io::BufRead;
use std::time::Duration;

use axum::body::Body;
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::{BodyExt, Limited};

use super::chunk::{BatchChunk, ChunkLimits, SizedLine};
use super::inherited::earlier_result;
use super::parse::{has_only_texts, names_bytes, parse_line, refusal_by_counts};
use crate::limits::{
    BATCH_DISCARD_BYTES_MAX, BATCH_LINE_BYTES_MAX, BATCH_LINGER, BATCH_MEMORY_WAIT_MAX,
    BATCH_STOP_STALL_MAX, BODY_COPIES,
};
use crate::request::access::rights_of;
use crate::request::conditions::IgnoredCondition;
use crate::request::error::HttpError;
use crate::request::parse_limits::{is_long, parsed_bytes};
use tetrarch_model::WriteOp;
use tetrarch_model::eventual::KeyChange;
use tetrarch_placement::Right;
use tetrarch_runtime::Tasks;
use tetrarch_service::eventual::EventualBatchStep;
use tetrarch_service::limits::MEMORY_SMALL_BYTES;
use tetrarch_service::memory::{Purpose, Reservation};
use tetrarch_service::{ErrorCode, InheritedLines, KeyStep, Step};

/// A parsed line.
#[derive(Debug)]
pub(super) struct ParsedLine {
    /// The number of the line, from 1.
    pub(super) number: u64,
    pub(super) id: Option<String>,
    pub(super) step: Result<ParsedOp, HttpError>,
    /// The key and the length of the line, while anything is recorded.
    pub(super) traced: Option<Box<(Bytes, usize)>>,
}

impl ParsedLine {
    pub(super) fn new(
        number: u64,
        id: Option<String>,
        step: Result<ParsedOp, HttpError>,
        bytes: usize,
    ) -> Self {
        let op = step.as_ref().ok().filter(|_| crate::request::trace::is_on());
        let traced = op.map(|op| Box::new((op.key().clone(), bytes)));
        Self { number, id, step, traced }
    }
}

/// The operation of a line, for either mode.
#[derive(Debug)]
pub(super) enum ParsedOp {
    /// An operation of a group, and the write as earlier releases read it, if that differs.
    Linearizable(KeyStep, Option<WriteOp>),
    /// An operation of an eventual namespace, executed at this node.
    Eventual(Bytes, EventualBatchStep),
}

impl ParsedOp {
    /// Returns the operation that reads a key.
    pub(super) fn read(mode: NamespaceMode, key: Bytes) -> Self {
        match mode {
            NamespaceMode::Linearizable => {
                Self::Linearizable(KeyStep { key, step: Step::Get }, None)
            }
            NamespaceMode::Eventual => Self::Eventual(key, EventualBatchStep::Get),
        }
    }

    pub(super) fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Linearizable(KeyStep { step: Step::Get, .. }, _)
                | Self::Eventual(_, EventualBatchStep::Get)
        )
    }

    /// Returns the rights for the key that a client needs.
    pub(super) fn rights(&self) -> &'static [Right] {
        match self {
            Self::Linearizable(step, _) => rights_of(&step.step),
            Self::Eventual(_, EventualBatchStep::Get) => &[Right::Read],
            Self::Eventual(_, EventualBatchStep::Write(write, _)) => match &write.change {
                KeyChange::Delete => &[Right::Delete],
                KeyChange::Put { .. } | KeyChange::PutWithTtl { .. } => &[Right::Write],
                _ => &[Right::Read, Right::Write],
            },
        }
    }

    pub(super) fn key(&self) -> &Bytes {
        match self {
            Self::Linearizable(step, _) => &step.key,
            Self::Eventual(key, _) => key,
        }
    }
}

/// How lines are parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NamespaceMode {
    /// As operations of groups.
    Linearizable,
    /// As operations of an eventual namespace.
    Eventual,
}

/// Why there are no more lines. Without a code, the body ended normally.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BodyEnd {
    pub(super) code: Option<ErrorCode>,
    pub(super) detail: Option<String>,
}

/// What [`LineReader::next`] returns.
#[derive(Debug)]
pub(super) enum NextChunk {
    Chunk(BatchChunk),
    End(BodyEnd),
}

/// Why the reader stops waiting for more bytes.
enum Stall {
    /// The client sent nothing for the maximum time.
    Client,
    /// The node is stopping.
    Node,
}

/// Completes when the client has sent nothing for `timeout`, or for a moment while the node stops.
async fn stalled(timeout: Duration, tasks: &Tasks) -> Stall {
    let stopping = async {
        tasks.waits_ended().await;
        tokio::time::sleep(BATCH_STOP_STALL_MAX).await;
    };
    tokio::select! {
        () = tokio::time::sleep(timeout) => Stall::Client,
        () = stopping => Stall::Node,
    }
}

/// Reads a body line by line.
#[derive(Debug)]
pub(super) struct LineReader {
    mode: NamespaceMode,
    body: Body,
    /// How long the client may send nothing.
    stall: Duration,
    /// The tasks of the node: once it stops, the reader does not wait for a client that sends
    /// nothing.
    tasks: Tasks,
    buffer: BytesMut,
    /// The number of bytes at the start of the buffer that hold no line break.
    searched: usize,
    number: u64,
    chunk: BatchChunk,
    pub(super) limits: ChunkLimits,
    /// The idempotency records from before a mode switch, if the batch may have some.
    pub(super) inherited: Option<InheritedLines>,
    /// Whether the results of patches in an eventual namespace omit the value.
    pub(super) is_minimal: bool,
    /// A condition in the headers of the request. Writes would ignore it, so they are refused.
    condition: Option<IgnoredCondition>,
    has_refused_write: bool,
    /// The first chunk, if it was read before the response began.
    read_ahead: Option<BatchChunk>,
    /// A line that did not fit into the chunk, and begins the next one.
    carried: Option<SizedLine>,
    /// The memory of the line at the start of the buffer, if it is long.
    long_line: Option<Reservation>,
    /// The memory for parsing that line.
    parsing: Option<Reservation>,
    body_end: Option<BodyEnd>,
}

impl LineReader {
    pub(super) fn new(
        mode: NamespaceMode,
        body: Body,
        stall: Duration,
        tasks: &Tasks,
        limits: ChunkLimits,
    ) -> Self {
        Self {
            mode,
            body,
            stall,
            tasks: tasks.clone(),
            buffer: BytesMut::new(),
            searched: 0,
            number: 0,
            chunk: BatchChunk::default(),
            limits,
            inherited: None,
            is_minimal: false,
            condition: None,
            has_refused_write: false,
            read_ahead: None,
            carried: None,
            long_line: None,
            parsing: None,
            body_end: None,
        }
    }

    /// Refuses all lines that write. Fails if the first chunk has one, while the status can still say so.
    pub(super) async fn refuse_writes(
        &mut self,
        condition: IgnoredCondition,
    ) -> Result<(), HttpError> {
        let refusal = condition.refusal();
        self.condition = Some(condition);
        if let NextChunk::Chunk(first) = self.next().await {
            self.read_ahead = Some(first);
        }
        if self.has_refused_write { Err(refusal) } else { Ok(()) }
    }

    /// Returns the next chunk, or why there is none. Cancel-safe.
    pub(super) async fn next(&mut self) -> NextChunk {
        if let Some(first) = self.read_ahead.take() {
            return NextChunk::Chunk(first);
        }
        loop {
            let lacking = self.take_lines();
            let is_last = self.body_end.is_some() || lacking.is_some();
            if self.is_full() || (is_last && !self.chunk.lines.is_empty()) {
                return NextChunk::Chunk(self.take_chunk());
            }
            if let Some((purpose, bytes)) = lacking {
                match self.limits.budget.reserve_for(purpose, bytes, BATCH_MEMORY_WAIT_MAX).await {
                    Ok(memory) if purpose == Purpose::Parsing => self.parsing = Some(memory),
                    Ok(memory) => self.long_line = Some(memory),
                    Err(exhausted) => self.end(ErrorCode::Overloaded, exhausted.to_string()),
                }
                continue;
            }
            if let Some(body_end) = &self.body_end {
                return NextChunk::End(body_end.clone());
            }
            let pending = !self.chunk.lines.is_empty();
            let timeout = if pending { BATCH_LINGER } else { self.stall };
            let received = tokio::select! {
                biased;
                frame = self.body.frame() => Ok(frame),
                stall = stalled(timeout, &self.tasks) => Err(stall),
            };
            match received {
                Err(_) if pending => return NextChunk::Chunk(self.take_chunk()),
                Err(Stall::Client) => {
                    // The client has had its pause, so `discard` must not wait for another.
                    self.body = Body::empty();
                    self.end(
                        ErrorCode::RequestTimeout,
                        "the client sent no data for too long".to_owned(),
                    );
                }
                Err(Stall::Node) => self.end(
                    ErrorCode::Unavailable,
                    "the node is stopping: send lines without a result to another one".to_owned(),
                ),
                Ok(None) => self.close(),
                Ok(Some(Ok(frame))) => {
                    if let Ok(data) = frame.into_data() {
                        self.buffer.extend_from_slice(&data);
                    }
                }
                Ok(Some(Err(error))) => {
                    self.end(ErrorCode::Invalid, format!("the body cannot be read: {error}"));
                }
            }
        }
    }

    fn is_full(&self) -> bool {
        self.carried.is_some() || self.chunk.is_full(&self.limits)
    }

    fn take_chunk(&mut self) -> BatchChunk {
        let chunk = std::mem::take(&mut self.chunk).complete(&self.limits);
        self.carried = self.carried.take().and_then(|line| self.chunk.add(line, &self.limits));
        chunk
    }

    /// Reads and drops the rest of the body, so that a client that is still sending gets to read
    /// its response. It ends when the client pauses for too long, and after a maximum of bytes.
    pub(super) async fn discard(&mut self) {
        let mut rest = Limited::new(std::mem::take(&mut self.body), BATCH_DISCARD_BYTES_MAX);
        while let Some(Ok(_)) = tokio::select! {
            frame = rest.frame() => frame,
            _ = stalled(self.stall, &self.tasks) => None,
        } {}
    }

    fn end(&mut self, code: ErrorCode, detail: String) {
        (self.buffer, self.searched) = (BytesMut::new(), 0);
        (self.long_line, self.parsing) = (None, None);
        self.body_end = Some(BodyEnd { code: Some(code), detail: Some(detail) });
    }

    /// Handles the end of the body; bytes after the last line break are a line too.
    fn close(&mut self) {
        self.buffer.extend_from_slice(b"\n");
        self.body_end = Some(BodyEnd { code: None, detail: None });
    }

    /// Moves complete lines from the buffer to the chunk. Returns the memory that the next line
    /// lacks, if it does.
    fn take_lines(&mut self) -> Option<Lacking> {
        while !self.is_full() {
            let new = self.buffer.get(self.searched..).unwrap_or_default();
            let found = line_break(new);
            self.searched += found.unwrap_or(new.len());
            if self.searched > BATCH_LINE_BYTES_MAX {
                self.too_long();
                return None;
            }
            if self.searched > MEMORY_SMALL_BYTES && self.long_line.is_none() {
                let bytes = BODY_COPIES * found.map_or(BATCH_LINE_BYTES_MAX, |_| self.searched);
                self.long_line = self.limits.budget.try_reserve_for(Purpose::LargeBody, bytes).ok();
                if self.long_line.is_none() {
                    return Some((Purpose::LargeBody, bytes));
                }
            }
            found?;
            if let Err(lacking) = self.take_line() {
                return Some(lacking);
            }
        }
        None
    }

    /// Moves the complete line at the start of the buffer to the chunk.
    fn take_line(&mut self) -> Result<(), Lacking> {
        let text = self.buffer.get(..self.searched).unwrap_or_default();
        let is_costly = is_long(text) && !has_only_texts(text);
        let refusal = if is_costly { refusal_by_counts(text) } else { None };
        if refusal.is_none() && self.parsing.is_none() && is_costly {
            let lacking = (Purpose::Parsing, parsed_bytes(text));
            let parsing = self.limits.budget.try_reserve_for(lacking.0, lacking.1);
            self.parsing = Some(parsing.map_err(|_exhausted| lacking)?);
        }
        let text = self.buffer.split_to(std::mem::take(&mut self.searched)).freeze();
        self.buffer.advance(1);
        self.number += 1;
        let (mut memory, _parsing) = (self.long_line.take(), self.parsing.take());
        if memory.is_some() && self.buffer.len() < text.len() {
            // The buffer would keep the memory of the line.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        if text.trim_ascii().is_empty() {
            // The lines of a chunk share the memory in which they arrived, and this line with them.
            if !self.chunk.lines.is_empty() {
                self.chunk.bytes += text.len() + 1;
            }
            return Ok(());
        }
        let earlier = || earlier_result(self.inherited.as_ref()?, self.mode, self.number, &text);
        let (id, mut step) =
            refusal.or_else(earlier).unwrap_or_else(|| parse_line(self.mode, &text));
        if let Some(condition) = &self.condition
            && step.as_ref().is_ok_and(|op| !op.is_read())
        {
            step = Err(condition.refusal());
            self.has_refused_write = true;
        }
        if let Ok(ParsedOp::Eventual(_, EventualBatchStep::Write(write, _))) = &mut step {
            write.return_view &= !self.is_minimal;
        }
        let bytes = text.len() + step.as_ref().map_or(0, names_bytes);
        if let Some(memory) = &mut memory {
            memory.resize(BODY_COPIES * bytes);
        }
        let line = ParsedLine::new(self.number, id, step, text.len());
        self.carried = self.chunk.add(SizedLine { line, bytes, memory }, &self.limits);
        Ok(())
    }

    fn too_long(&mut self) {
        let detail = format!("a line has at most {BATCH_LINE_BYTES_MAX} bytes");
        self.number += 1;
        let too_long = HttpError::refused(ErrorCode::TooLarge, detail.clone());
        self.chunk.lines.push(ParsedLine::new(self.number, None, Err(too_long), 0));
        self.end(ErrorCode::TooLarge, detail);
    }
}

/// Memory that the reader must wait for.
type Lacking = (Purpose, usize);

/// Returns the position of the first line break.
fn line_break(mut text: &[u8]) -> Option<usize> {
    let all = text;
    let at = text.skip_until(b'\n').ok()?.checked_sub(1)?;
    (all.get(at) == Some(&b'\n')).then_some(at)
}

#[cfg(test)]
mod tests;
