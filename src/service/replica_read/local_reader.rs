//! The interface that scans and watches need of the local replicas.
//!
//! Why it exists: tests implement it with groups in memory. `consensus::Groups` is the other
//! implementation, a line per method. Promises: a group without a local replica returns `NotHere`.

use std::time::Duration;

use tokio::sync::watch;

use tetrarch_consensus::{ConfirmedCommit, Groups, ReadError};
use tetrarch_model::GroupId;
use tetrarch_storage::state::{
    Changes, HistoryTrimmed, KeyChanges, KeyChangesQuery, Page, PageRows, TimeIndex,
};

/// The local replicas, as scans and watches read them.
pub trait LocalReader: Send + Sync {
    /// Returns a page of rows. Blocks: it reads files.
    ///
    /// # Errors
    ///
    /// When there is no local replica or it cannot be read; the inner error: the view is trimmed.
    fn page(
        &self,
        group: GroupId,
        page: Page,
    ) -> Result<Result<PageRows, HistoryTrimmed>, ReadError>;

    /// Returns the recorded changes of later entries whose row keys are within the bounds. Does not
    /// block.
    ///
    /// # Errors
    ///
    /// When there is no local replica or it has failed; the inner error: the changes are trimmed.
    fn changes(
        &self,
        group: GroupId,
        after: u64,
        within: (&[u8], Option<&[u8]>),
        bytes_max: usize,
    ) -> Result<Result<Changes, HistoryTrimmed>, ReadError>;

    /// Does the same with the expired changes that the hold of a long reader keeps.
    ///
    /// # Errors
    ///
    /// Those of [`Self::changes`].
    fn held_changes(
        &self,
        group: GroupId,
        after: u64,
        within: (&[u8], Option<&[u8]>),
        bytes_max: usize,
    ) -> Result<Result<Changes, HistoryTrimmed>, ReadError> {
        self.changes(group, after, within, bytes_max)
    }

    /// Returns changes of one key, the newest first. Blocks.
    ///
    /// # Errors
    ///
    /// When there is no local replica or it cannot be read.
    fn key_changes(&self, group: GroupId, query: &KeyChangesQuery)
    -> Result<KeyChanges, ReadError>;

    /// Does the same with the expired changes that the hold of a long reader keeps.
    ///
    /// # Errors
    ///
    /// Those of [`Self::key_changes`].
    fn held_key_changes(
        &self,
        group: GroupId,
        query: &KeyChangesQuery,
    ) -> Result<KeyChanges, ReadError> {
        self.key_changes(group, query)
    }

    /// Returns where a time falls in the history of a partition. Blocks.
    ///
    /// # Errors
    ///
    /// When there is no local replica or it cannot be read.
    fn index_at(
        &self,
        group: GroupId,
        partition: &[u8],
        at_ms: u64,
    ) -> Result<TimeIndex, ReadError>;

    /// Returns a receiver of the applied index; closed without a local replica.
    fn applied_watch(&self, group: GroupId) -> watch::Receiver<u64>;

    /// Returns whether there is a local replica.
    fn hosts(&self, group: GroupId) -> bool;

    /// Returns whether this node stores a replica that it has not opened yet.
    fn is_opening(&self, group: GroupId) -> bool;

    /// Returns the newest commit that a leader has reported, with or without a local replica.
    fn newest_commit(&self, group: GroupId) -> Option<ConfirmedCommit>;

    /// Returns the heartbeat interval, which determines how long an election takes.
    fn heartbeat(&self) -> Duration;
}

tetrarch_runtime::debug_as_name!(LocalReader);

impl LocalReader for Groups {
    fn page(
        &self,
        group: GroupId,
        page: Page,
    ) -> Result<Result<PageRows, HistoryTrimmed>, ReadError> {
        Self::page(self, group, page)
    }

    fn changes(
        &self,
        group: GroupId,
        after: u64,
        within: (&[u8], Option<&[u8]>),
        bytes_max: usize,
    ) -> Result<Result<Changes, HistoryTrimmed>, ReadError> {
        self.changes_within(group, after, within, bytes_max)
    }

    fn key_changes(
        &self,
        group: GroupId,
        query: &KeyChangesQuery,
    ) -> Result<KeyChanges, ReadError> {
        Self::key_changes(self, group, query)
    }

    fn held_changes(
        &self,
        group: GroupId,
        after: u64,
        within: (&[u8], Option<&[u8]>),
        bytes_max: usize,
    ) -> Result<Result<Changes, HistoryTrimmed>, ReadError> {
        Self::held_changes(self, group, after, within, bytes_max)
    }

    fn held_key_changes(
        &self,
        group: GroupId,
        query: &KeyChangesQuery,
    ) -> Result<KeyChanges, ReadError> {
        Self::held_key_changes(self, group, query)
    }

    fn index_at(
        &self,
        group: GroupId,
        partition: &[u8],
        at_ms: u64,
    ) -> Result<TimeIndex, ReadError> {
        Self::index_at(self, group, partition, at_ms)
    }

    fn applied_watch(&self, group: GroupId) -> watch::Receiver<u64> {
        Self::applied_watch(self, group)
    }

    fn hosts(&self, group: GroupId) -> bool {
        self.replica(group).is_some()
    }

    fn is_opening(&self, group: GroupId) -> bool {
        let is_stored = self.state().applied(group.0).is_some();
        is_stored && self.replica(group).is_none() && !self.is_quarantined(group)
    }

    fn newest_commit(&self, group: GroupId) -> Option<ConfirmedCommit> {
        self.newest_commits().of(group)
    }

    fn heartbeat(&self) -> Duration {
        Self::heartbeat(self)
    }
}
