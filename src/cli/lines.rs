//! Reading of lines of any length; none longer than the limit is held in memory.

use std::io::{self, BufRead, Cursor, Read};

use super::record_end::RecordEnd;
use crate::limits;

/// A line with its line end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    Whole(Vec<u8>),
    /// A line longer than the limit, which was skipped.
    TooLong,
}

/// Reads lines one by one.
#[derive(Debug)]
pub(super) struct Lines<R> {
    input: R,
    /// The last byte of a line.
    end: u8,
    /// The number of the last line read, from 1.
    pub(super) number: u64,
    /// The maximum length of a line held in memory.
    pub(super) bytes_max: usize,
}

impl<R: BufRead> Lines<R> {
    pub(super) fn new(input: R, end: u8) -> Self {
        Self { input, end, number: 0, bytes_max: limits::IMPORT_RECORD_BYTES_MAX }
    }

    /// Reads the next line; `None` at the end.
    pub(super) fn next(&mut self) -> io::Result<Option<Line>> {
        let mut line = Vec::new();
        let mut too_long = false;
        loop {
            let chunk = self.input.fill_buf()?;
            let (taken, done) = match chunk.iter().position(|byte| *byte == self.end) {
                Some(at) => (at + 1, true),
                None => (chunk.len(), chunk.is_empty()),
            };
            too_long |= line.len() + taken > self.bytes_max;
            if !too_long {
                line.extend(chunk.iter().take(taken));
            }
            self.input.consume(taken);
            if done {
                break;
            }
        }
        if line.is_empty() && !too_long {
            return Ok(None);
        }
        self.number += 1;
        Ok(Some(if too_long { Line::TooLong } else { Line::Whole(line) }))
    }

    /// Reads the next line, and further lines while a quotation is open.
    pub(super) fn next_quoted(&mut self) -> io::Result<Option<Line>> {
        let mut all = match self.next()? {
            Some(Line::Whole(line)) => line,
            other => return Ok(other),
        };
        let mut open = is_open(&all);
        while open {
            match self.next()? {
                Some(Line::Whole(line)) if all.len() + line.len() <= self.bytes_max => {
                    open ^= is_open(&line);
                    all.extend(line);
                }
                Some(_) => return Ok(Some(Line::TooLong)),
                None => break,
            }
        }
        Ok(Some(Line::Whole(all)))
    }

    /// The text of a line without its line end.
    pub(super) fn text<'a>(&self, line: &'a [u8]) -> &'a [u8] {
        line.trim_suffix(&[self.end]).trim_suffix(b"\r")
    }
}

/// Returns the lines of a text as they arrive, without their ends. Lines end with LF or CR LF; in a
/// text without LF they end with CR. A line longer than the limit is an error.
pub(super) fn text_lines(
    mut text: impl BufRead,
) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>>> {
    let bytes_max = limits::IMPORT_RECORD_BYTES_MAX;
    let mut first = Vec::new();
    text.by_ref().take(bytes_max as u64).read_until(b'\n', &mut first)?;
    let end = if !first.ends_with(b"\n") && first.contains(&b'\r') { b'\r' } else { b'\n' };
    let rest = RecordEnd::Line.required_in(text);
    let mut lines = Lines::new(Cursor::new(first).chain(rest), end);
    Ok(std::iter::from_fn(move || {
        Some(lines.next().transpose()?.and_then(|line| match line {
            Line::Whole(line) => Ok(lines.text(&line).to_vec()),
            Line::TooLong => {
                Err(io::Error::other(format!("a line is longer than {bytes_max} bytes")))
            }
        }))
    }))
}

/// Whether a line has an unclosed quotation.
pub(super) fn is_open(line: &[u8]) -> bool {
    line.iter().filter(|byte| **byte == b'"').count() % 2 == 1
}
