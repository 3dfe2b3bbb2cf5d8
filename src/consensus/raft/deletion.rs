//! Deletes the replica of a group from this node.
//!
//! Promises: nothing is applied to the state once it is deleted, and after a crash at any moment the
//! replica can be opened again, with its old state or without any. Relies on the log to make durable,
//! with the deletion, what the system group had committed before: otherwise a restarted node could open
//! an empty replica that still votes. Relies on `membership::local_replicas` to repeat a deletion that
//! was interrupted.

use std::io;

use tokio::sync::oneshot;

use super::group::Group;
use super::groups::GroupsConfig;
use tetrarch_model::GroupId;

/// Stops a replica if it runs, and deletes its log and its state. Its vote stays in the log.
///
/// # Errors
///
/// When the log or the state cannot be written.
pub(super) async fn delete_replica(
    config: &GroupsConfig,
    id: GroupId,
    group: Option<&Group>,
) -> Result<(), io::Error> {
    assert_ne!(id, GroupId::SYSTEM, "every node keeps its replica of the system group");
    if let Some(group) = group {
        group.stop().await;
        // An entry that is applied later would begin a new state, without the rows before it.
        group.state_released().await;
    }
    let vote = config.log.state(id.0).vote;
    // A state without a log can be opened. A purged log without a state cannot.
    let (done, deleted) = oneshot::channel();
    config.log.drop_group(id.0, Box::new(move |result| drop(done.send(result))));
    match deleted.await {
        Ok(result) => result.map_err(io::Error::other)?,
        Err(_gone) => return Err(io::Error::other("the log has ended")),
    }
    let left = config.log.state(id.0);
    assert_eq!(
        left.vote, vote,
        "group {id}: a deleted replica keeps its vote, so that it is not cast twice"
    );
    assert!(
        left.last_index.is_none() && left.purged.is_none(),
        "group {id}: its state is deleted while its log has {left:?}"
    );
    let state = config.state.clone();
    Ok(config.env.tasks.blocking(move || state.drop_group(id.0)).await?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::async_runtime::watch::WatchReceiver;

    use super::*;
    use crate::raft::groups::Groups;
    use crate::testing::{WAIT_MAX, test_env, test_node_on};
    use tetrarch_model::NodeId;
    use tetrarch_peer::MemoryNetwork;
    use tetrarch_storage::disk::SimDisk;

    const ID: GroupId = GroupId(4);

    fn start(disk: &SimDisk) -> Groups {
        let network = MemoryNetwork::new(1);
        let (config, _rpc_server) = test_node_on(disk.clone(), &network, NodeId(1), test_env());
        Groups::new(config).unwrap()
    }

    /// Opens a group with a checkpoint, and with a log that begins after it.
    async fn open_purged(groups: &Groups) {
        let group = groups.open(ID).await.unwrap();
        let raft = group.raft();
        raft.initialize(BTreeSet::from([1])).await.unwrap();
        let wait = raft.wait(Some(WAIT_MAX));
        wait.applied_index_at_least(Some(1), "an entry of its own").await.unwrap();
        raft.trigger().snapshot().await.unwrap();
        wait.metrics(|m| m.snapshot.is_some(), "a checkpoint").await.unwrap();
        raft.trigger().purge_log(1).await.unwrap();
        wait.metrics(|m| m.purged.is_some(), "a purged log").await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn replica_opens_after_crash_during_deletion() {
        for operation in 1.. {
            let disk = SimDisk::new();
            let groups = start(&disk);
            open_purged(&groups).await;
            // A flush takes time, so a deletion that did not wait for the log would be over before.
            disk.die_at_operation(disk.operations() + operation);
            let deleted = groups.remove_replica(ID).await;
            groups.env().tasks.stop();
            disk.power_cut(operation);
            let opened = start(&disk).open(ID).await;
            assert!(opened.is_ok(), "power cut at operation {operation}: {:?}", opened.err());
            if deleted.is_ok() {
                assert!(operation > 2, "no power cut has interrupted it");
                let raft = opened.unwrap().raft().metrics();
                assert_eq!(raft.borrow_watched().last_applied, None);
                return;
            }
        }
    }
}
