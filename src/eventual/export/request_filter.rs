//! Rewrites an export file without its idempotency records, for a cluster that may have nodes of release 0.6.0.
//!
//! The file is a sequence of *sections*: a head, then operations or pages of stored cells, and an end mark.
//!
//! Promises: nothing else changes. The output gets its end mark only if the input was complete and undamaged.

use bytes::Bytes;

use super::format::{ExportFormatError, ExportReader, ExportSection, ExportWriter};
use tetrarch_model::eventual::encode_op;

/// Removes the idempotency records from an export file that arrives in pieces of any length. It holds one section in
/// memory.
pub struct RequestFilter {
    reader: ExportReader,
    /// `None` before the header and after the end.
    writer: Option<ExportWriter>,
}

impl std::fmt::Debug for RequestFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RequestFilter").finish_non_exhaustive()
    }
}

impl Default for RequestFilter {
    fn default() -> Self {
        Self { reader: ExportReader::new(), writer: None }
    }
}

impl RequestFilter {
    /// Adds the next piece. Returns the sections that it completes, without those of idempotency records.
    ///
    /// # Errors
    ///
    /// When the file is damaged, or of an unknown format.
    pub fn push(&mut self, piece: &[u8]) -> Result<Bytes, ExportFormatError> {
        self.reader.push(piece);
        let mut filtered = Vec::new();
        while let Some(section) = self.reader.next()? {
            filtered.extend_from_slice(&self.write(section)?);
        }
        Ok(filtered.into())
    }

    fn write(&mut self, section: ExportSection) -> Result<Bytes, ExportFormatError> {
        let (bytes, writer) = match (section, self.writer.take()) {
            (ExportSection::Head(head), None) => {
                let (writer, bytes) = ExportWriter::begin(*head);
                (bytes, Some(writer))
            }
            (ExportSection::Ops(ops), Some(mut writer)) => {
                let encoded: Vec<Bytes> = ops.iter().map(encode_op).collect();
                (writer.ops(&encoded), Some(writer))
            }
            (ExportSection::Page(page), Some(mut writer)) => (writer.page(*page), Some(writer)),
            (ExportSection::Requests(_), Some(writer)) => (Bytes::new(), Some(writer)),
            (ExportSection::End, Some(writer)) => (writer.end(), None),
            _ => return Err(ExportFormatError::Broken("its sections are out of order")),
        };
        self.writer = writer;
        Ok(bytes)
    }
}
