//! Rewrites an export file without the lengths of TTLs and the records of counter resets, which releases up to 0.5.0
//! cannot decode.
//!
//! Promises: nothing else changes. The output has its end only if the input was complete and undamaged.

use bytes::Bytes;

use super::format::{ExportFormatError, ExportReader, ExportSection, ExportWriter};
use tetrarch_model::eventual::encode_op;

/// Converts an export file from pieces of any length. It holds one section in memory.
pub struct ExportDowngrade {
    reader: ExportReader,
    /// `None` before the header and after the end.
    writer: Option<ExportWriter>,
}

impl std::fmt::Debug for ExportDowngrade {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExportDowngrade").finish_non_exhaustive()
    }
}

impl Default for ExportDowngrade {
    fn default() -> Self {
        Self { reader: ExportReader::new(), writer: None }
    }
}

impl ExportDowngrade {
    /// Adds the next piece. Returns the sections that it completes, converted.
    ///
    /// # Errors
    ///
    /// When the file is damaged, or of an unknown format.
    pub fn push(&mut self, piece: &[u8]) -> Result<Bytes, ExportFormatError> {
        self.reader.push(piece);
        let mut converted = Vec::new();
        while let Some(mut section) = self.reader.next()? {
            section.downgrade();
            converted.extend_from_slice(&self.write(section)?);
        }
        Ok(converted.into())
    }

    fn write(&mut self, section: ExportSection) -> Result<Bytes, ExportFormatError> {
        let (bytes, writer) = match (section, self.writer.take()) {
            (ExportSection::Head(head), None) => {
                let (writer, bytes) = ExportWriter::begin(*head);
                (bytes, Some(writer))
            }
            (ExportSection::Ops(ops), Some(mut writer)) => {
                let records: Vec<Bytes> = ops.iter().map(encode_op).collect();
                (writer.ops(&records), Some(writer))
            }
            (ExportSection::Page(page), Some(mut writer)) => (writer.page(*page), Some(writer)),
            (ExportSection::End, Some(writer)) => (writer.end(), None),
            _ => return Err(ExportFormatError::Broken("its sections are out of order")),
        };
        self.writer = writer;
        Ok(bytes)
    }
}
