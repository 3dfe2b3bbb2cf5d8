//! Reads the lines of a batch's body, and groups them into chunks.
//!
//! Promises: memory is limited to one line of maximum length, one chunk and what one read returns.
//! `next` is cancel-safe. A chunk is returned when it is full, or when no data arrives for a
//! moment: a client that sends one line and waits for its result gets it.

use std::borrow::Cow;
use std::io::BufRead;
use std::time::Duration;

use axum::body::Body;
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::{BodyExt, Limited};
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64;

use crate::limits::{
    BATCH_DISCARD_BYTES_MAX, BATCH_LINE_BYTES_MAX, BATCH_LINGER, BATCH_PORTION_BYTES,
    BATCH_PORTION_VALUES, BATCH_STOP_STALL_MAX,
};
use tetrarch_model::eventual::KeyChange;
use tetrarch_model::{KeyExpiry, WriteOp};
use tetrarch_placement::Right;
use tetrarch_placement::limits::VALUE_BYTES_MAX;
use tetrarch_runtime::Tasks;
use tetrarch_service::eventual::EventualBatchStep;
use tetrarch_service::limits::BATCH_PORTION;
use tetrarch_service::{ErrorCode, KeyStep, Step};
use tetrarch_wire::BatchLine;

use super::super::access::rights_of;
use super::super::eventual::{unsupported, write_requests};
use super::super::exact::Exact;
use super::super::json_ops::parse_op;
use super::super::parse::etag::line_condition;
use super::super::server::error::HttpError;

/// A parsed line.
#[derive(Debug)]
pub(super) struct ParsedLine {
    /// The number of the line, from 1.
    pub(super) number: u64,
    pub(super) id: Option<String>,
    pub(super) step: Result<ParsedOp, HttpError>,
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
    /// Returns whether the result has a value, which may be much longer than the line.
    fn gives_value(&self) -> bool {
        match self {
            Self::Linearizable(KeyStep { step: Step::Write(write), .. }, _) => {
                matches!(write.op, WriteOp::Patch { .. })
            }
            Self::Eventual(_, EventualBatchStep::Write(..)) => false,
            Self::Linearizable(..) | Self::Eventual(..) => true,
        }
    }

    /// Returns the rights for the key that a client needs.
    pub(super) fn rights(&self) -> &'static [Right] {
        match self {
            Self::Linearizable(step, _) => rights_of(&step.step),
            Self::Eventual(_, EventualBatchStep::Get) => &[Right::Read],
            Self::Eventual(_, EventualBatchStep::Write(write, _)) => match &write.change {
                KeyChange::Delete => &[Right::Delete],
                _ if write.return_view => &[Right::Read, Right::Write],
                _ => &[Right::Write],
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

/// Lines that go to the coordinator together.
#[derive(Debug, Default)]
pub(super) struct BatchChunk {
    pub(super) lines: Vec<ParsedLine>,
    /// The hashes of their keys, in order.
    pub(super) keys: Vec<u64>,
    /// The number of bytes in memory that the lines keep.
    bytes: usize,
    /// The number of lines whose results have a value.
    values: usize,
}

impl BatchChunk {
    fn is_full(&self, values_max: usize) -> bool {
        self.lines.len() >= BATCH_PORTION
            || self.bytes >= BATCH_PORTION_BYTES
            || self.values >= values_max
    }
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
    /// The maximum number of lines with a value in their result for one chunk.
    values_max: usize,
    /// The length of the longest value in a result so far.
    longest: usize,
    body_end: Option<BodyEnd>,
}

impl LineReader {
    pub(super) fn new(mode: NamespaceMode, body: Body, stall: Duration, tasks: &Tasks) -> Self {
        Self {
            mode,
            body,
            stall,
            tasks: tasks.clone(),
            buffer: BytesMut::new(),
            searched: 0,
            number: 0,
            chunk: BatchChunk::default(),
            values_max: BATCH_PORTION_VALUES,
            longest: 0,
            body_end: None,
        }
    }

    /// Adapts the size of chunks to the longest value in new results: the shorter the values are,
    /// the more lines go together.
    pub(super) fn adapt_chunk_size(&mut self, longest: usize) {
        self.longest = longest.max(self.longest).max(1);
        let fitting = BATCH_PORTION_VALUES * VALUE_BYTES_MAX / self.longest;
        self.values_max = fitting.clamp(BATCH_PORTION_VALUES, BATCH_PORTION);
    }

    /// Returns the next chunk, or why there is none. Cancel-safe.
    pub(super) async fn next(&mut self) -> NextChunk {
        loop {
            self.take_lines();
            if self.chunk.is_full(self.values_max)
                || (self.body_end.is_some() && !self.chunk.lines.is_empty())
            {
                return NextChunk::Chunk(self.take_chunk());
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

    fn take_chunk(&mut self) -> BatchChunk {
        let mut chunk = std::mem::take(&mut self.chunk);
        chunk.keys.sort_unstable();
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
        self.buffer.clear();
        self.body_end = Some(BodyEnd { code: Some(code), detail: Some(detail) });
    }

    /// Handles the end of the body; bytes after the last line break are a line too.
    fn close(&mut self) {
        let last = self.buffer.split().freeze();
        self.searched = 0;
        self.add(&last);
        self.body_end = Some(BodyEnd { code: None, detail: None });
    }

    /// Moves complete lines from the buffer to the chunk.
    fn take_lines(&mut self) {
        while !self.chunk.is_full(self.values_max) {
            let new = self.buffer.get(self.searched..).unwrap_or_default();
            let Some(at) = line_break(new) else {
                self.searched = self.buffer.len();
                if self.searched > BATCH_LINE_BYTES_MAX {
                    self.too_long();
                }
                return;
            };
            let line = self.buffer.split_to(self.searched + at).freeze();
            self.buffer.advance(1);
            self.searched = 0;
            if line.len() > BATCH_LINE_BYTES_MAX {
                return self.too_long();
            }
            self.add(&line);
        }
    }

    fn too_long(&mut self) {
        let detail = format!("a line has at most {BATCH_LINE_BYTES_MAX} bytes");
        self.number += 1;
        let too_long = HttpError::refused(ErrorCode::TooLarge, detail.clone());
        self.chunk.lines.push(ParsedLine { number: self.number, id: None, step: Err(too_long) });
        self.searched = 0;
        self.end(ErrorCode::TooLarge, detail);
    }

    fn add(&mut self, line: &Bytes) {
        self.number += 1;
        if line.trim_ascii().is_empty() {
            // The lines of a chunk share the memory in which they arrived, and this line with them.
            if !self.chunk.lines.is_empty() {
                self.chunk.bytes += line.len() + 1;
            }
            return;
        }
        let (id, step) = parse_line(self.mode, line);
        if let Ok(step) = &step {
            self.chunk.keys.push(xxh3_64(step.key()));
            self.chunk.values += usize::from(step.gives_value());
        }
        self.chunk.bytes += line.len();
        self.chunk.lines.push(ParsedLine { number: self.number, id, step });
    }
}

/// Returns the position of the first line break.
fn line_break(mut text: &[u8]) -> Option<usize> {
    let all = text;
    let at = text.skip_until(b'\n').ok()?.checked_sub(1)?;
    (all.get(at) == Some(&b'\n')).then_some(at)
}

fn parse_line(mode: NamespaceMode, text: &Bytes) -> (Option<String>, Result<ParsedOp, HttpError>) {
    if mode == NamespaceMode::Linearizable
        && let Some((id, step)) = plain(text)
    {
        return (id, Ok(ParsedOp::Linearizable(step, None)));
    }
    let mut line: BatchLine = match serde_json::from_slice(text) {
        Ok(line) => line,
        Err(error) => {
            let detail = format!("the line is not the JSON expected: {error}");
            return (None, Err(HttpError::invalid(detail)));
        }
    };
    let id = line.id.take();
    let is_patch = line.op.patch.is_some() || line.op.patch64.is_some();
    let exact = if is_patch { Exact::of(text) } else { Exact::default() };
    let step = match mode {
        NamespaceMode::Eventual => {
            write_requests::line(line, &exact).map(|(key, step)| ParsedOp::Eventual(key, step))
        }
        NamespaceMode::Linearizable => of_group(line, is_patch.then_some(&exact)),
    };
    (id, step)
}

/// The members that most lines consist of, borrowed from the text where it has no escapes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PlainLine<'a> {
    #[serde(borrow, default)]
    id: Option<Text<'a>>,
    #[serde(borrow, default)]
    put: Option<Text<'a>>,
    #[serde(borrow, default)]
    delete: Option<Text<'a>>,
    #[serde(borrow, default)]
    get: Option<Text<'a>>,
    #[serde(borrow, default)]
    value: Option<Text<'a>>,
}

#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// Parses a line that puts a text, deletes or gets, without a condition or an option; its key and
/// value share the memory of the line. Returns `None` for all other lines.
///
/// Why it exists: to parse such a line as a [`BatchLine`] takes several times as long.
fn plain(text: &Bytes) -> Option<(Option<String>, KeyStep)> {
    // serde would also accept an array of the members.
    if !text.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    let PlainLine { id, put, delete, get, value } = serde_json::from_slice(text).ok()?;
    let shared = |Text(part): Text<'_>| match part {
        Cow::Borrowed(part) => text.slice_ref(part.as_bytes()),
        Cow::Owned(part) => Bytes::from(part),
    };
    let (key, step) = match (put, delete, get, value) {
        (Some(key), None, None, Some(value)) => {
            let (value, expiry) = (shared(value), KeyExpiry::None);
            (key, Step::Write(WriteOp::Put { value, content_type: None, expiry }.into()))
        }
        (None, Some(key), None, None) => (key, Step::Write(WriteOp::Delete.into())),
        (None, None, Some(key), None) => (key, Step::Get),
        _ => return None,
    };
    let key = shared(key);
    (!key.is_empty()).then(|| (id.map(|Text(id)| id.into_owned()), KeyStep { key, step }))
}

fn of_group(line: BatchLine, patch: Option<&Exact<'_>>) -> Result<ParsedOp, HttpError> {
    let BatchLine { if_match, if_none_match, context, op, .. } = line;
    if context.is_some() {
        return Err(unsupported("context is for eventual namespaces: send if_match"));
    }
    let condition = line_condition(if_match.as_deref(), if_none_match.as_deref())?;
    let plain = Exact::default();
    let Some(exact) = patch else {
        return parse_op(op, &plain, &condition)
            .map(|(_, step)| ParsedOp::Linearizable(step, None));
    };
    let earlier = parse_op(op.clone(), &plain, &condition);
    let (_, step) = parse_op(op, exact, &condition)?;
    let earlier = match earlier {
        Ok((_, KeyStep { step: Step::Write(write), .. })) => Some(write.op),
        _ => None,
    };
    let differs = |op: &WriteOp| !matches!(&step.step, Step::Write(write) if write.op == *op);
    let earlier = earlier.filter(differs);
    Ok(ParsedOp::Linearizable(step, earlier))
}

#[cfg(test)]
mod tests;
