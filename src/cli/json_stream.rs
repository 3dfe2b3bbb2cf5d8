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

/// The bytes that the parser gets at a time. What it has not read of them at the end of a value was copied in vain.
const OFFERED_BYTES: usize = 512;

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
        let is_number = matches!(self.peek()?, Some(b'-' | b'0'..=b'9'));
        let line = self.line;
        let bytes_max = *bytes_left;
        let mut copier = Copier { stream: self, text: Vec::new(), bytes_max, offered: 0 };
        let mut reader = BufReader::with_capacity(OFFERED_BYTES, &mut copier);
        let scanned = IgnoredAny::deserialize(&mut Deserializer::from_reader(&mut reader));
        let unread_bytes = reader.buffer().len();
        // An invalid byte stays in the stream, since it may begin the next record. So does the byte after a number.
        let has_read_ahead = scanned.is_err() || is_number;
        copier.keep(copier.offered.saturating_sub(unread_bytes + usize::from(has_read_ahead)));
        match scanned {
            Ok(IgnoredAny) => {}
            Err(error) if error.is_io() => return Err(unread(self.line, &error.into())),
            Err(_) if copier.offered == 0 => return Err(self.invalid(CUT_OFF)),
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

    /// Consumes bytes that have arrived, and counts their line ends.
    fn consume(&mut self, count: usize) {
        let (bytes, _) = self.input.buffer().split_at(count);
        for at in memchr::memchr2_iter(b'\r', b'\n', bytes) {
            let (before, from_here) = bytes.split_at(at);
            let follows_return = *before.last().unwrap_or(&self.previous_byte) == b'\r';
            self.line += u64::from(from_here.starts_with(b"\r") || !follows_return);
        }
        self.previous_byte = *bytes.last().unwrap_or(&self.previous_byte);
        self.input.consume(count);
    }
}

/// Offers the bytes of a stream in pieces, and consumes a piece only when the next one is asked for.
struct Copier<'a, R> {
    stream: &'a mut JsonStream<R>,
    /// The consumed bytes, until they exceed `bytes_max`.
    text: Vec<u8>,
    bytes_max: usize,
    /// The length of the last piece; 0 at the end of the input.
    offered: usize,
}

impl<R: Read> Copier<'_, R> {
    /// Consumes the first bytes of the last piece.
    fn keep(&mut self, count: usize) {
        if self.text.len() <= self.bytes_max {
            self.text.extend_from_slice(self.stream.input.buffer().split_at(count).0);
        }
        self.stream.consume(count);
    }
}

impl<R: Read> Read for Copier<'_, R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let previous_piece = std::mem::take(&mut self.offered);
        self.keep(previous_piece);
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
