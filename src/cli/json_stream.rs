//! Reads JSON values and the punctuation between them from an input of any size, and counts its lines.
//!
//! Promises: no value beyond the caller's limit is kept. An object is returned as soon as its last byte has arrived.
//! The result does not depend on the pieces in which the input arrives.
//! Relies on: `serde_json` for the syntax of a value, and for finding its end.

use std::io::{self, BufRead, BufReader, Read};

use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value};

use super::records::RecordError;

pub(super) const CUT_OFF: &str = "the input ends within a JSON document, so it is incomplete";

/// An input with JSON.
#[derive(Debug)]
pub(super) struct JsonStream<R> {
    input: R,
    /// The number of the line of the next byte, from 1.
    pub(super) line: u64,
    previous_byte: u8,
}

impl<R: BufRead> JsonStream<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, line: 1, previous_byte: 0 }
    }

    /// Returns an error in the current line.
    pub(super) fn invalid(&self, reason: impl Into<String>) -> RecordError {
        invalid(self.line, reason)
    }

    /// Skips white space, and returns the next byte without consuming it.
    pub(super) fn peek(&mut self) -> Result<Option<u8>, RecordError> {
        loop {
            let chunk = self.chunk()?;
            let spaces = chunk.len() - chunk.trim_ascii_start().len();
            if spaces == 0 {
                return Ok(chunk.first().copied());
            }
            self.skip(spaces)?;
        }
    }

    /// Skips white space, and consumes the next byte if it is this one.
    pub(super) fn accept(&mut self, byte: u8) -> Result<bool, RecordError> {
        let is_next = self.peek()?.ok_or_else(|| self.invalid(CUT_OFF))? == byte;
        if is_next {
            self.skip(1)?;
        }
        Ok(is_next)
    }

    /// Skips the rest of this line, unless it has been read to its end.
    pub(super) fn leave_line(&mut self, line: u64) -> Result<(), RecordError> {
        while self.line == line && !self.chunk()?.is_empty() {
            self.skip(1)?;
        }
        Ok(())
    }

    /// Reads a value, and subtracts its length from `bytes_left`. Returns `None` for a value that is longer.
    pub(super) fn value(&mut self, bytes_left: &mut usize) -> Result<Option<Value>, RecordError> {
        self.peek()?;
        let chunk = self.chunk()?;
        let mut values = Deserializer::from_slice(chunk).into_iter::<Value>();
        let (value, length) = match values.next() {
            // A number at the end of the chunk may go on in the next one.
            Some(Ok(value)) if values.byte_offset() < chunk.len() => {
                let length = values.byte_offset();
                self.skip(length)?;
                (Some(value).filter(|_| length <= *bytes_left), length)
            }
            _ => self.value_across_chunks(*bytes_left)?,
        };
        *bytes_left = bytes_left.saturating_sub(length);
        Ok(value)
    }

    /// Reads a value that is invalid or ends in a later chunk, and returns it with its length.
    fn value_across_chunks(
        &mut self,
        bytes_max: usize,
    ) -> Result<(Option<Value>, usize), RecordError> {
        let line = self.line;
        let copier = Copier { stream: self, text: Vec::new(), bytes_max, offered: 0, copied: 0 };
        let mut reader = BufReader::new(copier);
        let mut values = Deserializer::from_reader(&mut reader).into_iter::<IgnoredAny>();
        let scanned = values.next();
        let length = values.byte_offset();
        let unread_bytes = reader.buffer().len();
        let mut copier = reader.into_inner();
        match scanned {
            Some(Ok(IgnoredAny)) => {}
            Some(Err(error)) if error.is_io() => return Err(unread(self.line, &error.into())),
            Some(Err(error)) if copier.offered > 0 => {
                // The last byte that was read is the invalid one, and may begin the next record.
                let valid_bytes = copier.offered.saturating_sub(unread_bytes + 1);
                self.skip(valid_bytes)?;
                return Err(not_json(line, &error));
            }
            Some(Err(_)) | None => return Err(self.invalid(CUT_OFF)),
        }
        copier.copy(length - copier.copied).map_err(|error| unread(line, &error))?;
        if length > bytes_max {
            return Ok((None, length));
        }
        let Ok(text) = std::str::from_utf8(&copier.text) else {
            return Err(invalid(line, "the value that begins here is not UTF-8 text"));
        };
        let value = serde_json::from_str(text).map_err(|error| not_json(line, &error))?;
        Ok((Some(value), length))
    }

    /// Returns the bytes that have arrived; none at the end of the input.
    fn chunk(&mut self) -> Result<&[u8], RecordError> {
        self.input.fill_buf().map_err(|error| unread(self.line, &error))
    }

    fn skip(&mut self, count: usize) -> Result<(), RecordError> {
        self.consume(count, None).map_err(|error| unread(self.line, &error))
    }

    /// Consumes bytes of the current chunk, and appends them to `copy`.
    fn consume(&mut self, count: usize, copy: Option<&mut Vec<u8>>) -> io::Result<()> {
        if count == 0 {
            return Ok(());
        }
        let bytes = self.input.fill_buf()?.get(..count).unwrap_or_default();
        for &byte in bytes {
            self.line += u64::from(byte == b'\r' || (byte == b'\n' && self.previous_byte != b'\r'));
            self.previous_byte = byte;
        }
        if let Some(copy) = copy {
            copy.extend_from_slice(bytes);
        }
        self.input.consume(count);
        Ok(())
    }
}

/// Offers the bytes of a stream to `serde_json`, and copies them up to a limit. It consumes them only when further
/// ones are asked for, so the bytes after the end of a value stay in the stream.
struct Copier<'a, R> {
    stream: &'a mut JsonStream<R>,
    text: Vec<u8>,
    bytes_max: usize,
    /// The number of bytes of the last read; 0 at the end of the input.
    offered: usize,
    /// The number of bytes before those.
    copied: usize,
}

impl<R: BufRead> Copier<'_, R> {
    fn copy(&mut self, count: usize) -> io::Result<()> {
        self.copied += count;
        self.stream.consume(count, (self.copied <= self.bytes_max).then_some(&mut self.text))
    }
}

impl<R: BufRead> Read for Copier<'_, R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let used = std::mem::take(&mut self.offered);
        self.copy(used)?;
        self.offered = self.stream.input.fill_buf()?.read(to)?;
        Ok(self.offered)
    }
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
