//! Reads JSON values and the punctuation between them from an input of any size, and counts its lines.
//!
//! Promises: no value beyond the caller's limit is kept. An object is returned as soon as its last byte has arrived.
//! Relies on: `serde_json` for the syntax of a value, and for finding its end.

use std::io::{self, BufRead, BufReader, Read};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value};

use super::records::RecordError;

pub(super) const CUT_OFF: &str = "the input ends within a JSON document, so it is incomplete";

/// An input with JSON.
#[derive(Debug)]
pub(super) struct JsonStream<R> {
    input: BufReader<R>,
    /// The number of the line of the next byte, from 1.
    pub(super) line: u64,
    previous_byte: u8,
}

impl<R: Read> JsonStream<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input: BufReader::new(input), line: 1, previous_byte: 0 }
    }

    /// Returns an error in the current line.
    pub(super) fn invalid(&self, reason: impl Into<String>) -> RecordError {
        invalid(self.line, reason)
    }

    /// Skips white space, and returns the next byte without consuming it.
    pub(super) fn peek(&mut self) -> Result<Option<u8>, RecordError> {
        loop {
            match self.next_byte().map_err(|error| unread(self.line, &error))? {
                Some(byte) if byte.is_ascii_whitespace() => self.consume(byte),
                other => return Ok(other),
            }
        }
    }

    /// Skips white space, and consumes the next byte if it is this one.
    pub(super) fn accept(&mut self, byte: u8) -> Result<bool, RecordError> {
        let is_next = self.peek()?.ok_or_else(|| self.invalid(CUT_OFF))? == byte;
        if is_next {
            self.consume(byte);
        }
        Ok(is_next)
    }

    /// Skips the rest of this line, unless it has been read to its end.
    pub(super) fn leave_line(&mut self, line: u64) -> Result<(), RecordError> {
        while self.line == line
            && let Some(byte) = self.next_byte().map_err(|error| unread(line, &error))?
        {
            self.consume(byte);
        }
        Ok(())
    }

    /// Reads a value, and subtracts its length from `bytes_left`. Returns `None` for a value that is longer.
    pub(super) fn value(&mut self, bytes_left: &mut usize) -> Result<Option<Value>, RecordError> {
        let is_number = matches!(self.peek()?, Some(b'-' | b'0'..=b'9'));
        let line = self.line;
        let bytes_max = *bytes_left;
        let mut copier = Copier { stream: self, text: Vec::new(), bytes_max, offered: None };
        let scanned = IgnoredAny::deserialize(&mut Deserializer::from_reader(&mut copier));
        match scanned {
            // Only the byte after a number shows its end.
            Ok(IgnoredAny) if is_number => {}
            Ok(IgnoredAny) => copier.take_offered(),
            Err(error) if error.is_io() => return Err(unread(self.line, &error.into())),
            Err(_) if copier.offered.is_none() => return Err(self.invalid(CUT_OFF)),
            // The invalid byte stays in the stream, since it may begin the next record.
            Err(error) => return Err(not_json(line, &error)),
        }
        *bytes_left = bytes_max.saturating_sub(copier.text.len());
        if copier.text.len() > bytes_max {
            return Ok(None);
        }
        let Ok(text) = std::str::from_utf8(&copier.text) else {
            return Err(invalid(line, "the value that begins here is not UTF-8 text"));
        };
        serde_json::from_str::<Value>(text).map(Some).map_err(|error| not_json(line, &error))
    }

    fn next_byte(&mut self) -> io::Result<Option<u8>> {
        Ok(self.input.fill_buf()?.first().copied())
    }

    fn consume(&mut self, byte: u8) {
        self.input.consume(1);
        self.line += u64::from(byte == b'\r' || (byte == b'\n' && self.previous_byte != b'\r'));
        self.previous_byte = byte;
    }
}

/// Offers the bytes of a stream one by one, and consumes each only when the next one is asked for.
struct Copier<'a, R> {
    stream: &'a mut JsonStream<R>,
    /// The consumed bytes, up to one more than `bytes_max`.
    text: Vec<u8>,
    bytes_max: usize,
    /// The last byte that was read; `None` at the end of the input.
    offered: Option<u8>,
}

impl<R: Read> Copier<'_, R> {
    fn take_offered(&mut self) {
        let Some(byte) = self.offered.take() else { return };
        self.stream.consume(byte);
        if self.text.len() <= self.bytes_max {
            self.text.push(byte);
        }
    }
}

impl<R: Read> Read for Copier<'_, R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.take_offered();
        self.offered = self.stream.next_byte()?;
        let mut offered = self.offered.as_slice();
        offered.read(to)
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
