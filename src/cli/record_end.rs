//! Stops the reading of an input whose records do not end, such as `/dev/zero`.
//!
//! Why it exists: an import may have any size, and skips a record that is too long. It would skip such an input, or copy
//! it to the disk, without an end. Promises: a read fails soon after [`IMPORT_UNENDED_BYTES_MAX`] bytes without the end
//! of a record, and never before.

use std::io::{self, BufReader, ErrorKind, Read};

use crate::limits::IMPORT_UNENDED_BYTES_MAX;

/// Bytes of the buffer.
const BUFFER_BYTES: usize = 64 * 1024;

/// What each record of a format ends with.
#[derive(Clone, Copy, Debug)]
pub(super) enum RecordEnd {
    /// The end of a line.
    Line,
    /// The end of a JSON object. All objects may be on one line.
    Object,
}

impl RecordEnd {
    /// Returns a reader of an input that fails if this end is missing for too long.
    pub(super) fn required_in<R: Read>(self, input: R) -> BufReader<EndingRecords<R>> {
        BufReader::with_capacity(BUFFER_BYTES, EndingRecords { input, end: self, unended_bytes: 0 })
    }

    fn is_in(self, bytes: &[u8]) -> bool {
        match self {
            Self::Line => bytes.contains(&b'\n') || bytes.contains(&b'\r'),
            Self::Object => bytes.contains(&b'}'),
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Line => "a line",
            Self::Object => "a JSON object",
        }
    }
}

/// An input whose records must end.
#[derive(Debug)]
pub(super) struct EndingRecords<R> {
    input: R,
    end: RecordEnd,
    /// The bytes since the last read that had an end.
    unended_bytes: usize,
}

impl<R: Read> Read for EndingRecords<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.unended_bytes > IMPORT_UNENDED_BYTES_MAX {
            let reason = format!(
                "{IMPORT_UNENDED_BYTES_MAX} bytes have passed without the end of {}, which is longer than any \
                 record; check the source and the format of the input",
                self.end.name()
            );
            return Err(io::Error::new(ErrorKind::InvalidData, reason));
        }
        let count = self.input.read(to)?;
        let has_end = self.end.is_in(to.get(..count).unwrap_or_default());
        self.unended_bytes = if has_end { 0 } else { self.unended_bytes + count };
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_of_any_length_is_read_while_its_records_end() {
        let bytes = 2 * IMPORT_UNENDED_BYTES_MAX as u64;
        let is_read = |end: RecordEnd, byte| {
            io::copy(&mut end.required_in(io::repeat(byte).take(bytes)), &mut io::sink()).is_ok()
        };
        assert!(is_read(RecordEnd::Line, b'\r') && is_read(RecordEnd::Object, b'}'));
        assert!(!is_read(RecordEnd::Line, b'}') && !is_read(RecordEnd::Object, b'\n'));
    }
}
