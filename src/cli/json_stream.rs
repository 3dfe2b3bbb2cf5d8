//! Reads JSON values and the punctuation between them from an input of any size, and counts its lines.
//!
//! Promises: memory is in proportion to the caller's limit. An object is returned as soon as its last byte has arrived.
//! Relies on: `serde_json` for the syntax of a value, and for finding its end.

use std::io::{self, Read};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value};

use super::records::RecordError;

pub(super) const CUT_OFF: &str = "the input ends within a JSON document, so it is incomplete";

/// The fewest bytes that are requested from the input at a time.
const READ_BYTES: usize = 64 * 1024;

/// An input with JSON.
#[derive(Debug)]
pub(super) struct JsonStream<R> {
    input: R,
    /// The bytes that were read last, and how many of them have been consumed.
    buffer: Vec<u8>,
    consumed: usize,
    /// The number of the line of the next byte, from 1.
    pub(super) line: u64,
    previous_byte: u8,
}

impl<R: Read> JsonStream<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, buffer: Vec::new(), consumed: 0, line: 1, previous_byte: 0 }
    }

    /// Returns an error in the current line.
    pub(super) fn invalid(&self, reason: impl Into<String>) -> RecordError {
        invalid(self.line, reason)
    }

    /// Skips white space, and returns the next byte without consuming it.
    pub(super) fn peek(&mut self) -> Result<Option<u8>, RecordError> {
        loop {
            match self.next_byte().map_err(|error| unread(self.line, &error))? {
                Some(byte) if byte.is_ascii_whitespace() => self.consume(1),
                other => return Ok(other),
            }
        }
    }

    /// Skips white space, and consumes the next byte if it is this one.
    pub(super) fn accept(&mut self, byte: u8) -> Result<bool, RecordError> {
        let is_next = self.peek()?.ok_or_else(|| self.invalid(CUT_OFF))? == byte;
        if is_next {
            self.consume(1);
        }
        Ok(is_next)
    }

    /// Skips the rest of this line, unless it has been read to its end.
    pub(super) fn leave_line(&mut self, line: u64) -> Result<(), RecordError> {
        while self.line == line && self.next_byte().map_err(|error| unread(line, &error))?.is_some()
        {
            self.consume(1);
        }
        Ok(())
    }

    /// Reads a value, and subtracts its length from `bytes_left`. Returns `None` for a value that is longer.
    pub(super) fn value(&mut self, bytes_left: &mut usize) -> Result<Option<Value>, RecordError> {
        self.peek()?;
        let line = self.line;
        let bytes_max = std::mem::take(bytes_left);
        let Some(length) = self.read_to_end_of_value(bytes_max.max(READ_BYTES))? else {
            self.skip_value()?;
            return Ok(None);
        };
        *bytes_left = bytes_max.saturating_sub(length);
        let (text, _) = self.buffered().split_at(length);
        let value = (length <= bytes_max).then(|| parse(text, line));
        self.consume(length);
        value.transpose()
    }

    /// Reads until the buffer has the next value, and returns its length; `None` if it has more than `bytes_max`.
    fn read_to_end_of_value(&mut self, bytes_max: usize) -> Result<Option<usize>, RecordError> {
        let line = self.line;
        loop {
            let bytes = self.buffered();
            let mut values = Deserializer::from_slice(bytes).into_iter::<IgnoredAny>();
            let scanned = values.next();
            let length = values.byte_offset();
            match scanned {
                // Only the byte after a number shows its end.
                Some(Ok(_))
                    if length < bytes.len() || !bytes.last().is_some_and(u8::is_ascii_digit) =>
                {
                    return Ok(Some(length));
                }
                // An error at the last byte can be that of a number which is not complete yet.
                Some(Err(error)) if bytes_read(bytes, &error) < bytes.len() => {
                    // The invalid byte stays in the stream, since it may begin the next record.
                    self.consume(bytes_read(bytes, &error).saturating_sub(1));
                    return Err(not_json(line, &error));
                }
                _ if bytes.len() > bytes_max => return Ok(None),
                _ => {}
            }
            if !self.read_more().map_err(|error| unread(line, &error))? {
                return self.end_with_input(scanned, length);
            }
        }
    }

    /// Returns the length of a value that reaches to the end of the input, or its error.
    fn end_with_input(
        &mut self,
        scanned: Option<serde_json::Result<IgnoredAny>>,
        length: usize,
    ) -> Result<Option<usize>, RecordError> {
        let line = self.line;
        let Some(error) = scanned.ok_or_else(|| self.invalid(CUT_OFF))?.err() else {
            return Ok(Some(length));
        };
        self.consume(self.buffered().len());
        Err(if error.is_eof() { self.invalid(CUT_OFF) } else { not_json(line, &error) })
    }

    /// Consumes a value byte by byte, without keeping it.
    fn skip_value(&mut self) -> Result<(), RecordError> {
        let line = self.line;
        match IgnoredAny::deserialize(&mut Deserializer::from_reader(&mut *self)) {
            Ok(IgnoredAny) => Ok(()),
            Err(error) if error.is_io() => Err(unread(self.line, &error.into())),
            Err(error) if error.is_eof() => Err(self.invalid(CUT_OFF)),
            Err(error) => Err(not_json(line, &error)),
        }
    }

    fn buffered(&self) -> &[u8] {
        self.buffer.split_at(self.consumed).1
    }

    /// Returns whether more bytes have arrived. It asks for as many as it has, so that a long value is scanned few times.
    fn read_more(&mut self) -> io::Result<bool> {
        self.buffer.drain(..std::mem::take(&mut self.consumed));
        let kept = self.buffer.len();
        self.buffer.resize(kept + kept.max(READ_BYTES), 0);
        let read = self.input.read(self.buffer.split_at_mut(kept).1);
        self.buffer.truncate(kept + read.as_ref().map_or(0, |count| *count));
        Ok(read? > 0)
    }

    fn next_byte(&mut self) -> io::Result<Option<u8>> {
        if self.buffered().is_empty() {
            self.read_more()?;
        }
        Ok(self.buffered().first().copied())
    }

    /// Consumes bytes that have arrived, and counts their line ends.
    fn consume(&mut self, count: usize) {
        let (bytes, _) = self.buffer.split_at(self.consumed).1.split_at(count);
        for at in memchr::memchr2_iter(b'\r', b'\n', bytes) {
            let (before, from_here) = bytes.split_at(at);
            let follows_return = *before.last().unwrap_or(&self.previous_byte) == b'\r';
            self.line += u64::from(from_here.starts_with(b"\r") || !follows_return);
        }
        self.previous_byte = *bytes.last().unwrap_or(&self.previous_byte);
        self.consumed += count;
    }
}

impl<R: Read> Read for JsonStream<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.next_byte()?;
        let count = self.buffered().read(to)?;
        self.consume(count);
        Ok(count)
    }
}

/// Returns how many bytes the parser had read at an error.
fn bytes_read(bytes: &[u8], error: &serde_json::Error) -> usize {
    let line_ends = memchr::memchr_iter(b'\n', bytes);
    let line_start = line_ends.take(error.line().saturating_sub(1)).last().map_or(0, |end| end + 1);
    line_start + error.column()
}

fn parse(bytes: &[u8], line: u64) -> Result<Value, RecordError> {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return Err(invalid(line, "the value that begins here is not UTF-8 text"));
    };
    serde_json::from_str(text).map_err(|error| not_json(line, &error))
}

/// Returns an error after which reading cannot continue.
pub(super) fn invalid(line: u64, reason: impl Into<String>) -> RecordError {
    RecordError { line, reason: reason.into(), last: true }
}

fn not_json(line: u64, error: &serde_json::Error) -> RecordError {
    invalid(line, format!("the value that begins here is not JSON: {error} of it"))
}

fn unread(line: u64, error: &io::Error) -> RecordError {
    invalid(line, format!("the input cannot be read: {error}"))
}
