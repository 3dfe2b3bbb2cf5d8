//! Rewrites an export file without the lengths of TTLs and the records of counter resets, which releases up to 0.5.0
//! cannot decode.
//!
//! The file is a sequence of *sections*: a head, then operations or pages of stored cells, and an end mark.
//!
//! A *reset record* says how much of a counter a reset has removed. A node that has not received the reset goes on
//! adding to its old subtotal, and reads subtract the recorded part from that. Without the record such a counter would
//! be wrong, so the conversion fails then.
//!
//! Promises: nothing else changes. The output gets its end mark only if the input was complete and undamaged, and no
//! counter in it depends on a dropped reset record. So a failed conversion leaves no file that looks complete.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::format::{
    ExportFormatError, ExportReader, ExportSection, ExportWriter, check_downgrade,
};
use tetrarch_model::eventual::{Cell, Field, FieldKind, Op, OpKind, apply, encode_op};

/// Converts an export file from pieces of any length. It holds one section in memory, and the counters that
/// operations change.
pub struct ExportDowngrade {
    reader: ExportReader,
    /// `None` before the header and after the end.
    writer: Option<ExportWriter>,
    /// The counters as the operations so far leave them.
    counters: BTreeMap<(Bytes, Field), Cell>,
}

impl std::fmt::Debug for ExportDowngrade {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExportDowngrade").finish_non_exhaustive()
    }
}

impl Default for ExportDowngrade {
    fn default() -> Self {
        Self { reader: ExportReader::new(), writer: None, counters: BTreeMap::new() }
    }
}

impl ExportDowngrade {
    /// Adds the next piece. Returns the sections that it completes, converted.
    ///
    /// # Errors
    ///
    /// When the file is damaged, of an unknown format, or has a counter that would get a wrong value.
    pub fn push(&mut self, piece: &[u8]) -> Result<Bytes, ExportFormatError> {
        self.reader.push(piece);
        let mut converted = Vec::new();
        while let Some(mut section) = self.reader.next()? {
            self.check_counters(&section)?;
            section.downgrade();
            converted.extend_from_slice(&self.write(section)?);
        }
        Ok(converted.into())
    }

    /// Fails if a counter needs a reset record. A page has final values, and is checked at once. Operations are applied
    /// to `counters`, which are checked at the end: a later reset can make the record of an earlier one needless.
    fn check_counters(&mut self, section: &ExportSection) -> Result<(), ExportFormatError> {
        match section {
            ExportSection::Head(_) => {}
            ExportSection::Ops(ops) => ops.iter().for_each(|op| self.apply_to_counters(op)),
            ExportSection::Page(page) => page.check_downgrade()?,
            ExportSection::End => {
                self.counters.iter().try_for_each(|((key, _), cell)| check_downgrade(key, cell))?;
            }
        }
        Ok(())
    }

    fn apply_to_counters(&mut self, op: &Op) {
        let OpKind::Write { key, changes, .. } = &op.kind else { return };
        for change in changes.iter().filter(|change| change.field.kind == FieldKind::Counter) {
            let counter = (key.clone(), change.field.clone());
            if let Some(cell) = apply(self.counters.remove(&counter), op.dot, op.hlc, change) {
                self.counters.insert(counter, cell);
            }
        }
    }

    /// Encodes a converted section.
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
            (ExportSection::End, Some(writer)) => (writer.end(), None),
            _ => return Err(ExportFormatError::Broken("its sections are out of order")),
        };
        self.writer = writer;
        Ok(bytes)
    }
}
