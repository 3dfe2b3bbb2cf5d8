//! A file with rows of a checkpoint: its base, or an increment.
//!
//! Both have the format of `format`. The values of an increment are changes (`changed_row`). The only row after
//! a file's rows is its filter, but a whole checkpoint has its history there.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::filter::{BASE_FILTER, Filter, FilterBuilder, KeyHash};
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
}

impl RowsFile {
    pub(super) fn of(
        stored: StoredFile,
        table: Table,
        is_increment: bool,
    ) -> Result<Self, StorageError> {
        let has_filter = is_increment || table.first_key_of(table.blocks()) == BASE_FILTER;
        let filter = has_filter.then(|| Filter::read(&table)).transpose()?;
        Ok(Self { stored, table: Arc::new(table), is_increment, filter })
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

    /// Returns the row of a key; `Some(None)` if this file removes it.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Option<Bytes>>, StorageError> {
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

/// Writes the rows that exist.
pub(crate) fn write_base(writer: &mut Writer, next: &mut NextRow<'_>) -> Result<(), StorageError> {
    while let Some((key, value)) = next()? {
        if let Some(value) = value.filter(|_| !planted_bug_omits(&key)) {
            writer.push(&key, &value)?;
        }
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
    writer.push_history(BASE_FILTER, &[filter.bytes()])
}

/// Writes changed rows and their filter, which is made for about `rows` of them.
pub(super) fn write_increment(
    writer: &mut Writer,
    rows: u64,
    next: &mut NextRow<'_>,
) -> Result<(), StorageError> {
    let mut filter = FilterBuilder::for_keys(rows);
    while let Some((key, value)) = next()? {
        if (planted::active(Bug::IncrementLosesDeletions) && value.is_none())
            || planted_bug_omits(&key)
        {
            continue;
        }
        filter.add(&key);
        writer.push_parts(&key, &tagged(value.as_ref()))?;
    }
    writer.push_history(&[HISTORY], &[filter.bytes()])
}
