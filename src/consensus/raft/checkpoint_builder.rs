//! openraft's snapshot builder over the checkpoints of the state.

use std::io;

use openraft::storage::RaftSnapshotBuilder;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::state_machine::snapshot_of;
use super::types::{Snapshot, TypeConfig};
use tetrarch_model::GroupId;
use tetrarch_runtime::Tasks;
use tetrarch_storage::checkpoint::Checkpoint;
use tetrarch_storage::state::State;

/// Gives Raft the current checkpoint of a group; `maintenance::log_gc` and the state decide when to write one.
#[derive(Debug)]
pub struct CheckpointBuilder {
    pub(super) group: GroupId,
    pub(super) state: State,
    pub(super) tasks: Tasks,
    pub(super) _in_use: TaskTrackerToken,
}

impl RaftSnapshotBuilder<TypeConfig> for CheckpointBuilder {
    type SnapshotData = Checkpoint;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let (state, group) = (self.state.clone(), self.group);
        snapshot_of(match state.current_checkpoint(group.0) {
            Some(current) => current,
            None => self.tasks.blocking(move || state.checkpoint(group.0)).await?,
        })
    }
}
