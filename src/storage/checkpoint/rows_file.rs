//! A file with rows of a checkpoint: its base, or an increment.
//!
//! Both have the format of `format`. The values of an increment are changes (`changed_row`). The only row after
//! a file's rows is its filter, but a whole checkpoint has its history there.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::block_index::BlockEntry;
use super::deletion_vector::{DeletionVector, RowPosition};
use super::filter::{BASE_FILTER, Filter, FilterBuilder, KeyHash};
use super::pages::PageBudget;
use super::stored_file::StoredFile;
use super::{HISTORY, Table, Writer};
use crate::StorageError;
use crate::changed_row::{Layered, tagged, untag};
use tetrarch_runtime::planted::{self, Bug};

/// An open file with rows; cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct RowsFile {
    pub(super) stored: StoredFile,
    pub(crate) table: Arc<Table>,
    is_increment: bool,
    filter: Option<Filter>,
    /// The rows that later checkpoints have deleted without a tombstone.
    pub(super) vector: Option<Arc<DeletionVector>>,
}

impl RowsFile {
    pub(super) fn of(
        stored: StoredFile,
        table: Table,
        is_increment: bool,
        filters: Arc<PageBudget>,
    ) -> Result<Self, StorageError> {
        let after_rows =
            table.history_blocks().next().map(|number| table.entry(number)).transpose()?;
        let has_filter =
            is_increment || after_rows.is_some_and(|block| block.first_key == BASE_FILTER);
        let filter = has_filter.then(|| Filter::read(&table, filters)).transpose()?;
        Ok(Self { stored, table: Arc::new(table), is_increment, filter, vector: None })
    }

    pub(crate) fn path(&self) -> &Path {
        self.stored.path()
    }

    pub(super) const fn is_increment(&self) -> bool {
        self.is_increment
    }

    /// Returns the bytes of the history that the file has if it was a whole checkpoint.
    pub(crate) fn history_bytes(&self) -> u64 {
        if self.filter.is_some() { 0 } else { self.table.history_bytes() }
    }

    /// Returns whether both are handles of one file.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.table, &other.table)
    }

    pub(super) fn may_have(&self, hash: KeyHash) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.may_have(hash))
    }

    pub(crate) const fn has_vector(&self) -> bool {
        self.vector.is_some()
    }

    /// Returns whether another handle of this file has the same deletion vector.
    pub(crate) fn has_vector_of(&self, other: &Self) -> bool {
        self.vector == other.vector
    }

    /// Returns this file as the output of a merge of these.
    pub(crate) fn merged_from(self, inputs: &[Self]) -> Self {
        let vector = DeletionVector::after_merge(inputs, self.table.applied().index);
        Self { vector: vector.map(Arc::new), ..self }
    }

    /// Returns about how many bytes the file would have without the rows of its deletion vector.
    pub(crate) fn remaining_bytes(&self) -> u64 {
        let Some(vector) = &self.vector else { return self.table.bytes() };
        let row_bytes = self.table.bytes() - self.history_bytes();
        let deleted = row_bytes / self.table.totals().rows.max(1) * vector.rows();
        self.table.bytes().saturating_sub(deleted)
    }

    pub(super) fn vector_bytes(&self) -> usize {
        self.vector.as_ref().map_or(0, |vector| vector.bytes())
    }

    /// Returns where the file has the row or the tombstone of a key.
    pub(super) fn position_of(&self, key: &[u8]) -> Result<Option<RowPosition>, StorageError> {
        let Some(block) = self.table.entry_of(key)? else { return Ok(None) };
        let row = self.table.keys_of(&block)?.iter().position(|found| found == key);
        Ok(row.map(|row| RowPosition { block_offset: block.at, row }))
    }

    /// Returns the keys of a block that the deletion vector has, in their order.
    pub(super) fn deleted_keys(&self, block: &BlockEntry) -> Result<Vec<Bytes>, StorageError> {
        let Some(vector) = &self.vector else { return Ok(Vec::new()) };
        let block_offset = block.at;
        if !vector.has_block(block_offset) {
            return Ok(Vec::new());
        }
        let keys = self.table.keys_of(block)?.into_iter().enumerate();
        let deleted =
            keys.filter(|(row, _)| vector.contains(RowPosition { block_offset, row: *row }));
        Ok(deleted.map(|(_, key)| key).collect())
    }

    /// Returns whether the deletion vector has the row of a key.
    pub(crate) fn is_deleted(&self, key: &[u8]) -> Result<bool, StorageError> {
        if !self.has_vector() {
            return Ok(false);
        }
        let Some(block) = self.table.entry_of(key)? else { return Ok(false) };
        Ok(self.deleted_keys(&block)?.iter().any(|found| found == key))
    }

    /// Returns the row of a key; `Some(None)` if this file removes it.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Option<Bytes>>, StorageError> {
        if self.is_deleted(key)? {
            return Ok(Some(None));
        }
        let found = self.table.get(key)?;
        found
            .map(|value| if self.is_increment() { untag(&value) } else { Ok(Some(value)) })
            .transpose()
    }
}

/// Returns the rows of a new file in the order of their keys, and then `None`.
pub(crate) type NextRow<'a> = dyn FnMut() -> Result<Option<Layered>, StorageError> + 'a;

/// Returns whether a planted bug omits this row: an idempotency record of version 1 or 2.
fn planted_bug_omits(key: &[u8]) -> bool {
    planted::active(Bug::OnceNotInSnapshots) && matches!(key.first(), Some(0x13 | 0x1c))
}

/// Checks that the keys of a new file ascend, and end below its history. No lookup would find another row.
#[derive(Debug, Default)]
struct KeyOrder {
    last: Option<Bytes>,
}

impl KeyOrder {
    fn check(&mut self, key: Bytes) {
        assert!(key.first() < Some(&HISTORY), "a row has a key in the range of the history");
        // Keys are user data, and stay out of the message.
        assert!(self.last.as_ref() < Some(&key), "the keys of a checkpoint file do not ascend");
        self.last = Some(key);
    }
}

/// Writes the rows that exist.
pub(crate) fn write_base(writer: &mut Writer, next: &mut NextRow<'_>) -> Result<(), StorageError> {
    let mut order = KeyOrder::default();
    while let Some((key, value)) = next()? {
        if let Some(value) = value.filter(|_| !planted_bug_omits(&key)) {
            writer.push(&key, &value)?;
        }
        order.check(key);
    }
    Ok(())
}

/// Writes the rows that exist, at most about `rows_max`, and their filter.
pub(super) fn write_filtered_base(
    writer: &mut Writer,
    rows_max: u64,
    next: &mut NextRow<'_>,
) -> Result<(), StorageError> {
    let (mut filter, mut rows) = (FilterBuilder::for_base(rows_max), 0);
    write_base(writer, &mut || {
        let row = next()?;
        if let Some((key, Some(_))) = &row {
            filter.add(key);
            rows += 1;
        }
        Ok(row)
    })?;
    filter.shrink_to(rows);
    writer.push_filter(BASE_FILTER, filter.bytes())
}

/// Writes changed rows and their filter, which is made for about `rows` of them.
pub(super) fn write_increment(
    writer: &mut Writer,
    rows: u64,
    next: &mut NextRow<'_>,
) -> Result<(), StorageError> {
    let mut filter = FilterBuilder::for_keys(rows);
    let mut order = KeyOrder::default();
    while let Some((key, value)) = next()? {
        if (planted::active(Bug::IncrementLosesDeletions) && value.is_none())
            || planted_bug_omits(&key)
        {
            continue;
        }
        filter.add(&key);
        writer.push_parts(&key, &tagged(value.as_ref()))?;
        order.check(key);
    }
    writer.push_filter(&[HISTORY], filter.bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::Applied;
    use crate::disk::SimDisk;

    #[test]
    #[should_panic = "do not ascend"]
    fn rows_out_of_order_make_no_file() {
        let applied = Applied { index: 1, metadata: Bytes::new() };
        let mut writer = Writer::create(&SimDisk::new(), "file".into(), 1, applied).unwrap();
        let mut rows = ["b", "a"].map(|key| (Bytes::from(key), Some(Bytes::new()))).into_iter();
        write_base(&mut writer, &mut || Ok(rows.next())).unwrap();
    }
}
