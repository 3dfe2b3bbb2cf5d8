//! Rewrites an export file without the lengths of TTLs and the records of counter resets, which releases up to 0.5.0
//! cannot decode.
//!
//! The file is a sequence of *sections*: a head, then operations or pages of stored cells, and an end mark.
//!
//! A *reset record* says how much of a counter a reset has removed. A node that has not received the reset goes on
//! adding to its old subtotal, and reads subtract the recorded part from that. Without the record such a counter would
//! be wrong, so the conversion fails then.
//!
//! Promises: nothing else changes, except that idempotency records are left out. The output gets its end mark only if the input was complete and undamaged, and
//! has passed its [`CounterCheck`]. So a failed conversion leaves no file that looks complete.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::format::{
    ExportFormatError, ExportReader, ExportSection, ExportWriter, check_downgrade,
};
use crate::shard::types::SnapshotPage;
use tetrarch_model::eventual::{Cell, Field, FieldKind, Op, OpKind, apply, encode_op};

/// How a conversion makes sure that no counter needs a dropped record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterCheck {
    /// For one file that is imported while it is converted. The conversion fails before a section with a record that
    /// the receiver could never get again. It holds the counters that operations change in memory.
    WhileImported,
    /// For files that are imported only after all of them have passed. One may have a reset, and another the addition
    /// that needs its record. The conversion holds all counters in memory.
    BeforeImport,
    /// For a file that has passed [`Self::BeforeImport`].
    Done,
}

/// Converts export files from pieces of any length. It holds one section in memory.
pub struct ExportDowngrade {
    reader: ExportReader,
    /// `None` before the header and after the end.
    writer: Option<ExportWriter>,
    check: CounterCheck,
    /// Whether only the idempotency records are left out.
    stays_extended: bool,
    /// The counters as the sections so far leave them.
    counters: BTreeMap<(Bytes, Field), Cell>,
}

impl std::fmt::Debug for ExportDowngrade {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExportDowngrade").finish_non_exhaustive()
    }
}

impl ExportDowngrade {
    /// Creates a conversion that expects the start of a file.
    pub fn new(check: CounterCheck) -> Self {
        let (reader, counters) = (ExportReader::new(), BTreeMap::new());
        Self { reader, writer: None, check, stays_extended: false, counters }
    }

    /// Creates a conversion for release 0.6.0, which leaves out only the idempotency records.
    pub fn without_requests() -> Self {
        Self { stays_extended: true, ..Self::new(CounterCheck::Done) }
    }

    /// Expects the start of another file, which is imported after the earlier ones.
    pub fn begin_file(&mut self) {
        self.reader = ExportReader::new();
        self.writer = None;
    }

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
            if !self.stays_extended {
                section.downgrade();
            }
            converted.extend_from_slice(&self.write(section)?);
        }
        Ok(converted.into())
    }

    /// Fails if a counter needs a reset record. `counters` are checked only at the end of a file: a later reset can
    /// make the record of an earlier one needless.
    fn check_counters(&mut self, section: &ExportSection) -> Result<(), ExportFormatError> {
        match (section, self.check) {
            (ExportSection::Head(_) | ExportSection::Requests(_), _) | (_, CounterCheck::Done) => {}
            (ExportSection::Ops(ops), _) => {
                ops.iter().try_for_each(|op| self.apply_to_counters(op))?;
            }
            (ExportSection::Page(page), CounterCheck::WhileImported) => page.check_downgrade()?,
            (ExportSection::Page(page), CounterCheck::BeforeImport) => self.add_to_counters(page),
            (ExportSection::End, _) => {
                self.counters.iter().try_for_each(|((key, _), cell)| check_downgrade(key, cell))?;
            }
        }
        Ok(())
    }

    /// Adds the versions and records of a page to those of earlier files. Those that the page lacks stay, which can
    /// only make the check stricter.
    fn add_to_counters(&mut self, page: &SnapshotPage) {
        for (key, field, cell) in &page.entries {
            if field.kind == FieldKind::Counter {
                let known = self.counters.entry((key.clone(), field.clone())).or_default();
                known.live.extend(cell.live.clone());
                known.removed_unseen.extend(cell.removed_unseen.clone());
            }
        }
    }

    fn apply_to_counters(&mut self, op: &Op) -> Result<(), ExportFormatError> {
        let OpKind::Write { key, changes, .. } = &op.kind else { return Ok(()) };
        if self.check == CounterCheck::WhileImported && !op.can_downgrade() {
            return Err(ExportFormatError::needs_reset(key));
        }
        for change in changes.iter().filter(|change| change.field.kind == FieldKind::Counter) {
            let counter = (key.clone(), change.field.clone());
            if let Some(cell) = apply(self.counters.remove(&counter), op.dot, op.hlc, change) {
                self.counters.insert(counter, cell);
            }
        }
        Ok(())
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
            (ExportSection::Requests(_), Some(writer)) => (Bytes::new(), Some(writer)),
            (ExportSection::End, Some(writer)) => (writer.end(), None),
            _ => return Err(ExportFormatError::Broken("its sections are out of order")),
        };
        self.writer = writer;
        Ok(bytes)
    }
}
