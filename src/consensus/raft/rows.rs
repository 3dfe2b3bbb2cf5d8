//! The rows of a replica, in the form in which `model` reads them.

use std::ops::Bound;

use bytes::Bytes;

use tetrarch_model::{GroupId, OWNED_KEY, Ownership, View, ViewError};
use tetrarch_storage::state::{Applying, State};

/// The rows that `model` may read while it applies a batch.
pub(super) struct BatchRows<'a, 'b>(pub(super) &'a Applying<'b>);

impl View for BatchRows<'_, '_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.0.get(key).map_err(|error| ViewError(error.to_string()))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        self.0.scan(from, to, limit).map_err(|error| ViewError(error.to_string()))
    }

    fn scan_within(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        self.0.scan_within(from..to, limit, bytes).map_err(|error| ViewError(error.to_string()))
    }

    fn only_row(
        &self,
        from: &[u8],
        to: &[u8],
        companion: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>, ViewError> {
        self.0.only_row(from, to, companion).map_err(|error| ViewError(error.to_string()))
    }
}

/// The applied rows of a group, for readers.
pub(crate) struct StoredRows<'a> {
    pub(crate) state: &'a State,
    pub(crate) group: GroupId,
}

impl View for StoredRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let read = self.state.get(self.group.0, key);
        read.map(|read| read.value).map_err(|error| ViewError(error.to_string()))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        let (from, to) = (Bound::Included(from), Bound::Excluded(to));
        let found = self.state.scan(self.group.0, from, to, limit);
        found.map(|(rows, _)| rows).map_err(|error| ViewError(error.to_string()))
    }
}

impl StoredRows<'_> {
    /// Returns the slots that the group owns; `None` before its first ownership, or if the row cannot be read.
    pub(crate) fn ownership(&self) -> Option<Ownership> {
        Ownership::decode(&self.get(OWNED_KEY).ok()??).ok()
    }

    /// Returns whether the lease log has begun.
    pub(crate) fn has_lease_log(&self) -> bool {
        self.get(tetrarch_model::rows::LEASE_LOG_KEY).is_ok_and(|row| row.is_some())
    }
}
