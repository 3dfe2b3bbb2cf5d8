//! Reads from a local replica: changes, pages of rows, and its applied index.
//!
//! Why it exists: any replica can serve watches and views, so they read the node's own state; only
//! the index that a linearizable read must reflect comes from the leader.
//!
//! Promises: a group without a replica here is `NotHere`; corruption found by a read stops the
//! node, unless the file has only history. Relies on: `read_barrier` for the index, `storage::state` for the rest.

use tokio::sync::watch;

use crate::error::ReadError;
use crate::limits::APPLIED_RETRY;
use crate::raft::groups::Groups;
use tetrarch_model::GroupId;
use tetrarch_runtime::clock::Instant;
use tetrarch_storage::StorageError;
use tetrarch_storage::state::{
    Changes, CheckpointRows, Digest, HistoryTrimmed, KeyChanges, KeyChangesQuery, Page, PageRows,
    State, TimeIndex,
};

/// A result of the state, or `HistoryTrimmed` if its history no longer reaches back far enough.
type HistoryResult<T> = Result<Result<T, HistoryTrimmed>, StorageError>;

impl Groups {
    /// Returns recorded changes of the keys from the first bound on and below the second.
    ///
    /// # Errors
    ///
    /// When there is no replica here or the state has failed; the inner error, when the changes are
    /// no longer retained.
    pub fn changes_within(
        &self,
        group: GroupId,
        after: u64,
        range: (&[u8], Option<&[u8]>),
        bytes_max: usize,
    ) -> Result<Result<Changes, HistoryTrimmed>, ReadError> {
        self.read_state(group, |state| state.changes_within(group.0, after, range, bytes_max))
    }

    /// Does the same with the expired changes that a hold keeps; see [`State::held_changes`].
    ///
    /// # Errors
    ///
    /// See [`Groups::changes_within`].
    pub fn held_changes(
        &self,
        group: GroupId,
        after: u64,
        range: (&[u8], Option<&[u8]>),
        bytes_max: usize,
    ) -> Result<Result<Changes, HistoryTrimmed>, ReadError> {
        self.read_state(group, |state| state.held_changes(group.0, after, range, bytes_max))
    }

    /// Returns a page of rows of a local replica; see [`State::page`].
    ///
    /// # Errors
    ///
    /// When there is no replica here or the state cannot be read; the inner error, when the view no
    /// longer exists.
    pub fn page(
        &self,
        group: GroupId,
        page: Page,
    ) -> Result<Result<PageRows, HistoryTrimmed>, ReadError> {
        self.read_state(group, |state| state.page(group.0, page))
    }

    /// Returns changes of one key, the newest first; see [`State::key_changes`]. Blocks the thread.
    ///
    /// # Errors
    ///
    /// When there is no replica here or the state cannot be read.
    pub fn key_changes(
        &self,
        group: GroupId,
        query: &KeyChangesQuery,
    ) -> Result<KeyChanges, ReadError> {
        self.read_replica(group, |state| state.key_changes(group.0, query))
    }

    /// Does the same with the expired changes that a hold keeps; see [`State::held_key_changes`].
    ///
    /// # Errors
    ///
    /// See [`Groups::key_changes`].
    pub fn held_key_changes(
        &self,
        group: GroupId,
        query: &KeyChangesQuery,
    ) -> Result<KeyChanges, ReadError> {
        self.read_replica(group, |state| state.held_key_changes(group.0, query))
    }

    /// Returns where a time falls in the history; see [`State::index_at`]. Blocks the thread.
    ///
    /// # Errors
    ///
    /// See [`Groups::key_changes`].
    pub fn index_at(
        &self,
        group: GroupId,
        partition: &[u8],
        at_ms: u64,
    ) -> Result<TimeIndex, ReadError> {
        self.read_replica(group, |state| state.index_at(group.0, partition, at_ms))
    }

    /// Returns the digest of a local replica; see [`State::digest`]. Blocks the thread.
    ///
    /// # Errors
    ///
    /// See [`Groups::page`].
    pub fn digest(&self, group: GroupId, until: Instant) -> Result<Option<Digest>, ReadError> {
        if self.group(group).is_none() {
            return Err(ReadError::NotHere);
        }
        self.state().digest(group.0, until).map_err(|error| self.read_failed(&error))
    }

    /// Returns the present rows of a local replica; see [`State::rows_of_now`]. Blocks the thread.
    ///
    /// # Errors
    ///
    /// See [`Groups::page`].
    pub fn checkpoint(&self, group: GroupId) -> Result<CheckpointRows, ReadError> {
        self.read_replica(group, |state| state.rows_of_now(group.0))
    }

    fn read_replica<T>(
        &self,
        group: GroupId,
        ask: impl FnOnce(&State) -> Result<T, StorageError>,
    ) -> Result<T, ReadError> {
        if self.replica(group).is_none() {
            return Err(ReadError::NotHere);
        }
        ask(self.state()).map_err(|error| match error {
            // The replica has applied nothing yet, or has just left.
            StorageError::NoGroup => ReadError::NotHere,
            error => self.read_failed(&error),
        })
    }

    fn read_state<T>(
        &self,
        group: GroupId,
        ask: impl FnOnce(&State) -> HistoryResult<T>,
    ) -> Result<Result<T, HistoryTrimmed>, ReadError> {
        if self.replica(group).is_none() {
            return Err(ReadError::NotHere);
        }
        let error = match ask(self.state()) {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        let seal = self.catalog().borrow().as_ref().and_then(|it| Some(it.retired(group)?.1));
        let (StorageError::Corrupt { .. }, Some(floor)) = (&error, seal) else {
            return Err(self.read_failed(&error));
        };
        tracing::error!(%group, %error, "cannot read the history in a retired group; check the disk");
        Ok(Err(HistoryTrimmed { floor }))
    }

    /// Watches the applied index of a local replica. The channel is closed if there is no replica
    /// here, or it has applied nothing yet.
    pub fn applied_watch(&self, group: GroupId) -> watch::Receiver<u64> {
        self.state().applied_watch(group.0)
    }

    /// Waits until a local replica has applied an index.
    ///
    /// # Errors
    ///
    /// `NotHere` also when the replica is removed meanwhile, or gets no entries because it is not accepted;
    /// `TimedOut` at the deadline.
    pub async fn wait_applied(
        &self,
        group: GroupId,
        index: u64,
        deadline: Instant,
    ) -> Result<(), ReadError> {
        loop {
            let replica = self.replica(group).ok_or(ReadError::NotHere)?;
            let mut applied = self.applied_watch(group);
            if *applied.borrow() >= index {
                return Ok(());
            }
            if !replica.campaign_gate().is_accepted() {
                return Err(ReadError::NotHere);
            }
            drop(replica);
            let remaining = deadline.since(self.env().clock.now());
            let reached =
                tokio::time::timeout(remaining, applied.wait_for(|applied| *applied >= index))
                    .await
                    .map(|reached| reached.is_ok());
            match reached {
                Ok(true) => return Ok(()),
                // No entry is applied yet, or the replica was removed.
                Ok(false) => tokio::time::sleep(APPLIED_RETRY.min(remaining)).await,
                Err(_elapsed) => return Err(ReadError::TimedOut),
            }
            if remaining.is_zero() {
                return Err(ReadError::TimedOut);
            }
        }
    }

    /// Returns the index that a linearizable read that begins now must reflect, for a read on
    /// another replica: the leader here may not have applied that index yet. See
    /// [`Groups::barrier`].
    ///
    /// # Errors
    ///
    /// See [`ReadError`].
    pub async fn read_index(&self, group: GroupId, deadline: Instant) -> Result<u64, ReadError> {
        let group = self.group(group).ok_or(ReadError::NotHere)?;
        let index = group.read_index(deadline).await?.index;
        group.want_commit(index);
        Ok(index)
    }
}
