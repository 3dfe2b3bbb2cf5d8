//! Reads and changes the rows of a group between two entries of its log.

use std::ops::Bound;

use bytes::Bytes;

use super::ranges::{self, KeyRange};
use tetrarch_model::{Effect, GroupId, View, ViewError};
use tetrarch_storage::{State, StorageError};

/// Rows that are read at once.
const PORTION_ROWS: usize = 256;

/// Takes a row key and its row.
pub(crate) type OnRow<'a> = dyn FnMut(Bytes, Bytes) -> Result<(), StorageError> + 'a;

/// The rows of a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupRows<'a> {
    pub(crate) state: &'a State,
    pub(crate) group: GroupId,
}

impl GroupRows<'_> {
    pub(super) fn row(self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.state.get(self.group.0, key)?.value)
    }

    pub(crate) fn decoded<T, E: std::error::Error>(
        self,
        key: &[u8],
        decode: fn(&Bytes) -> Result<T, E>,
    ) -> Result<Option<T>, StorageError> {
        self.row(key)?.as_ref().map(decode).transpose().map_err(invalid)
    }

    /// Changes a row, and leaves the applied index.
    pub(crate) fn put(self, key: &[u8], row: Option<Bytes>) -> Result<(), StorageError> {
        let index = self.state.applied_index(self.group.0) + 1;
        self.state.apply(self.group.0, |applying| {
            applying.put_effects(index, vec![Effect::plain(Bytes::copy_from_slice(key), row)]);
            Ok(())
        })
    }

    /// Passes the rows of a range to `f`, which may change rows.
    pub(crate) fn for_each(self, range: &KeyRange, f: &mut OnRow<'_>) -> Result<(), StorageError> {
        let mut from = range.start.clone();
        loop {
            let (start, end) = (Bound::Included(&from[..]), Bound::Excluded(&range.end[..]));
            let (found, _index) = self.state.scan(self.group.0, start, end, PORTION_ROWS)?;
            let Some((last, _)) = found.last() else { return Ok(()) };
            from = ranges::after(last);
            found.into_iter().try_for_each(|(key, row)| f(key, row))?;
        }
    }

    pub(super) fn remove(self, range: &KeyRange) -> Result<(), StorageError> {
        self.for_each(range, &mut |key, _row| self.put(&key, None))
    }
}

impl View for GroupRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.row(key).map_err(|error| ViewError(error.to_string()))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        let found =
            self.state.scan(self.group.0, Bound::Included(from), Bound::Excluded(to), limit);
        found.map(|(rows, _)| rows).map_err(|error| ViewError(error.to_string()))
    }
}

/// Returns the error for a row or a command that cannot be decoded or applied.
pub(crate) fn invalid(error: impl std::error::Error) -> StorageError {
    StorageError::Index { reason: error.to_string() }
}
