//! Checks what Raft asks of a group's log, before the log does it.
//!
//! Each of these requests would lose acknowledged writes: a vote or a commit index that goes back, a truncation of
//! applied entries, and a purge of entries that no checkpoint has. openraft makes none of them, whatever its peers
//! send. So each is a bug of this program, and stops the node while its files are still whole.

use super::LogStore;
use crate::raft::types::{LogId, Vote};
use crate::raft::wire;
use tetrarch_runtime::planted::{self, Bug};

impl LogStore {
    /// Checks that a vote is not older than the stored one.
    pub(super) fn check_vote(&self, vote: &Vote) {
        let Some(bytes) = self.log.state(self.group.0).vote else { return };
        // `read_vote` reports a vote that cannot be decoded.
        let Ok(stored) = wire::decode::<Vote>("vote", &bytes) else { return };
        assert!(
            stored.leader_id <= vote.leader_id || planted::active(Bug::ForgetVote),
            "group {}: the vote goes back from {stored} to {vote}",
            self.group
        );
    }

    /// Checks that a commit index is not below the last one, and records it.
    pub(super) fn check_commit(&mut self, committed: LogId) {
        assert!(
            self.committed_index <= committed.index,
            "group {}: the commit index goes back from {} to {}",
            self.group,
            self.committed_index,
            committed.index
        );
        self.committed_index = committed.index;
    }

    /// Checks that a truncation after this entry removes none that is applied.
    pub(super) fn check_truncation(&self, last_kept: Option<LogId>) {
        let Some(state) = &self.state else { return };
        let Some(applied) = state.applied(self.group.0) else { return };
        let Some(first) = self.log.state(self.group.0).first_index else { return };
        let first_removed = last_kept.map_or(first, |kept| first.max(kept.index + 1));
        assert!(
            first_removed > applied.index,
            "group {}: entries from {first_removed} on are truncated, but {} is applied",
            self.group,
            applied.index
        );
    }

    /// Checks that a durable checkpoint covers a purge up to this entry.
    pub(super) fn check_purge(&self, last_purged: LogId) {
        let Some(state) = &self.state else { return };
        let checkpoint = state.current_checkpoint(self.group.0);
        let covered = checkpoint.map(|checkpoint| checkpoint.applied().index);
        assert!(
            covered >= Some(last_purged.index),
            "group {}: the log is purged up to {}, beyond its checkpoint at {covered:?}",
            self.group,
            last_purged.index
        );
    }
}

#[cfg(test)]
mod tests {
    use openraft::storage::{RaftLogStorage, RaftLogStorageExt};

    use super::*;
    use crate::raft::codec::log_id;
    use crate::raft::offline::seed;
    use crate::raft::types::{Entry, EntryPayload};
    use crate::testing::{test_env, test_node};
    use tetrarch_model::{GroupId, NodeId};
    use tetrarch_peer::MemoryNetwork;

    const ID: GroupId = GroupId(4);

    /// Returns a log with the entries 0 to 3, of which those up to 1 are applied and in a checkpoint.
    async fn log_store() -> LogStore {
        let (config, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), test_env());
        seed(&config.state, ID, 1, &[NodeId(1)]).unwrap();
        config.state.checkpoint(ID.0).unwrap();
        let mut store = LogStore::new(config.log, ID);
        store.state = Some(config.state);
        let blank = |index| Entry { log_id: log_id(1, 1, index), payload: EntryPayload::Blank };
        store.blocking_append([0, 1, 2, 3].map(blank)).await.unwrap();
        store
    }

    #[tokio::test(start_paused = true)]
    #[should_panic = "the vote goes back"]
    async fn vote_never_goes_back() {
        let mut store = log_store().await;
        store.save_vote(&Vote::new(3, 1)).await.unwrap();
        store.save_vote(&Vote::new(2, 2)).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    #[should_panic = "the commit index goes back from 3 to 2"]
    async fn commit_index_never_goes_back() {
        let mut store = log_store().await;
        store.save_committed(Some(log_id(1, 1, 3))).await.unwrap();
        store.save_committed(Some(log_id(1, 1, 2))).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    #[should_panic = "entries from 1 on are truncated, but 1 is applied"]
    async fn applied_entry_is_never_truncated() {
        let mut store = log_store().await;
        store.truncate_after(Some(log_id(1, 1, 1))).await.unwrap();
        store.truncate_after(Some(log_id(1, 1, 0))).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    #[should_panic = "the log is purged up to 2, beyond its checkpoint at Some(1)"]
    async fn log_is_never_purged_beyond_its_checkpoint() {
        let mut store = log_store().await;
        store.purge(log_id(1, 1, 1)).await.unwrap();
        store.purge(log_id(1, 1, 2)).await.unwrap();
    }
}
