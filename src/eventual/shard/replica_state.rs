//! What a replica does for clients while its node joins or leaves the cluster.
//!
//! A node that has joined has none of the rows at first, and a node that leaves takes its disk with
//! it. Promises: once `Shard::has_ended_writes` returns true, the shard's vector covers every write
//! that a client of this node has had accepted, and no other one follows. Operations of other nodes
//! are always received. Relies on the worker to check the state before each write.

use std::sync::atomic::Ordering;

use super::Shard;
use super::types::WriteError;
use super::worker::ShardCommand;
use tetrarch_model::eventual::Vector;

/// What a replica does for clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaState {
    /// It serves reads and writes.
    #[default]
    Complete,
    /// It serves neither: its node got the namespace by joining, and has not received it yet.
    Receiving,
    /// It serves neither: as [`Self::Receiving`], but no link of the topology leads to its node.
    Unlinked,
    /// It serves reads only: its node leaves the cluster.
    Leaving,
}

impl ReplicaState {
    /// Refuses a client's read of an incomplete replica.
    ///
    /// # Errors
    ///
    /// When another node has to be asked.
    pub const fn check_read(self) -> Result<(), WriteError> {
        match self {
            Self::Complete | Self::Leaving => Ok(()),
            Self::Receiving => Err(WriteError::Receiving),
            Self::Unlinked => Err(WriteError::Unlinked),
        }
    }

    /// Refuses a client's write.
    ///
    /// # Errors
    ///
    /// When another node has to be asked.
    pub const fn check_write(self) -> Result<(), WriteError> {
        match self {
            Self::Leaving => Err(WriteError::Leaving),
            other => other.check_read(),
        }
    }
}

impl Shard {
    /// Returns what the replica does for clients now.
    pub fn replica_state(&self) -> ReplicaState {
        self.inner.settings.read().replica_state
    }

    /// Changes what the replica does for clients.
    pub(crate) fn set_replica_state(&self, state: ReplicaState) {
        self.inner.settings.write().replica_state = state;
        self.end_writes(state);
    }

    /// Makes the worker finish the writes that it accepted before it refused them.
    pub(super) fn end_writes(&self, state: ReplicaState) {
        if state.check_write().is_err() {
            // A full queue has other work, which has the same effect.
            drop(self.inner.queue.try_send(ShardCommand::Tick));
        } else {
            // A removal may be cancelled, and ordered again.
            self.inner.has_ended_writes.store(false, Ordering::Release);
        }
    }

    /// Returns whether clients' writes are refused, and all that were accepted before are visible.
    pub(crate) fn has_ended_writes(&self) -> bool {
        self.inner.has_ended_writes.load(Ordering::Acquire)
    }

    /// Returns the epoch of the catalog whose list of members all later stability acks of this node
    /// confirm, also after a crash; `None` while its vector may lack what an ack under an older list
    /// covers.
    pub(crate) fn confirmed_epoch(&self) -> Option<u64> {
        let settings = self.settings();
        let head = &self.inner.live.read().head;
        let is_settled = settings.is_reader || !self.needs_ack(head);
        (is_settled && self.inner.are_members_stored(&settings, head)).then_some(settings.epoch)
    }

    /// Returns what this data directory has accepted from clients, by actor. Stability acks behind
    /// the last write do not count. Before the first write of a run, all earlier operations do.
    pub(crate) fn accepted(&self) -> Vector {
        self.inner.live.read().accepted.clone()
    }
}
