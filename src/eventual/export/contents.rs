//! Checks an export file without importing it, and tells which writes it has.

use super::format::{ExportFormatError, ExportReader, ExportSection, NamespaceOrigin};
use tetrarch_model::eventual::Vector;

/// What a complete export file has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExportContents {
    /// The cluster and the namespace of its source.
    pub origin: NamespaceOrigin,
    /// What a replica has after the import. Unlike the vector of the header, it covers the operations
    /// that the source has received during the export.
    pub vector: Vector,
}

/// Reads an export file from pieces of any length. It holds one section in memory.
pub struct ExportCheck {
    reader: ExportReader,
    contents: ExportContents,
}

impl std::fmt::Debug for ExportCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExportCheck").field("contents", &self.contents).finish_non_exhaustive()
    }
}

impl Default for ExportCheck {
    fn default() -> Self {
        Self { reader: ExportReader::new(), contents: ExportContents::default() }
    }
}

impl ExportCheck {
    /// Adds the next piece.
    ///
    /// # Errors
    ///
    /// When the file is damaged, or of an unknown format.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), ExportFormatError> {
        self.reader.push(piece);
        while let Some(section) = self.reader.next()? {
            match section {
                ExportSection::Head(head) => {
                    self.contents = ExportContents { origin: head.origin, vector: head.vector };
                }
                ExportSection::Ops(ops) => {
                    for op in ops {
                        let known = self.contents.vector.0.entry(op.dot.actor).or_default();
                        *known = op.dot.counter.max(*known);
                    }
                }
                ExportSection::Page(_) | ExportSection::Requests(_) | ExportSection::End => {}
            }
        }
        Ok(())
    }

    /// Returns what the file has.
    ///
    /// # Errors
    ///
    /// When its end is missing.
    pub fn finish(self) -> Result<ExportContents, ExportFormatError> {
        self.reader.finish().map(|()| self.contents)
    }
}
