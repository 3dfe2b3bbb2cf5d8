//! Tests that a node deletes what it has of a replica that has moved away, whenever it crashes.

use std::ops::Bound;
use std::path::PathBuf;

use super::*;
use crate::raft::state_machine::CatalogSender;
use crate::reads::commit_reports;
use crate::testing::{WAIT_MAX, test_env, test_node_on};
use tetrarch_model::{ClusterId, Incarnation};
use tetrarch_peer::MemoryNetwork;
use tetrarch_placement::{CATALOG_FORMAT, CatalogCommand, PlacementCommand, ReplicaChange};
use tetrarch_storage::Disk;
use tetrarch_storage::disk::SimDisk;

/// The group that moves.
const ID: GroupId = GroupId(2);

/// Returns a catalog of two nodes, in which the only replica of the group has moved so many times. It
/// begins on node 1.
fn catalog_after(moves: u64) -> Arc<Catalog> {
    let mut catalog = Catalog::unfounded();
    let nodes = (1..=2).map(|n| (NodeId(n), format!("h:{n}"), Incarnation(n))).collect();
    let (format, cluster) = (CATALOG_FORMAT, ClusterId(1));
    let found = CatalogCommand::FoundInFormat { format, cluster, nodes, groups: 2, replicas: 1 };
    assert!(catalog.apply(&found).epoch().is_some());
    for done in 0..moves {
        let change = ReplicaChange::new(Some(NodeId(2 - done % 2)), Some(NodeId(1 + done % 2)));
        let plan = PlacementCommand::PlanChange { group: ID, change };
        for command in [plan, PlacementCommand::FinishChange { group: ID, change }] {
            assert!(catalog.apply(&CatalogCommand::Placement(command)).epoch().is_some());
        }
    }
    assert_eq!(catalog.assigns_replica(ID, NodeId(1)), moves.is_multiple_of(2));
    Arc::new(catalog)
}

/// A run of node 1, which is the only voter of the system group.
struct Run {
    disk: SimDisk,
    groups: Arc<Groups>,
    catalog: CatalogSender,
}

impl Run {
    async fn start(disk: &SimDisk) -> Self {
        let network = MemoryNetwork::new(1);
        let (config, _rpc_server) = test_node_on(disk.clone(), &network, NodeId(1), test_env());
        let catalog = Arc::clone(&config.catalog);
        let groups = Arc::new(Groups::new(config).unwrap());
        let system = groups.open(GroupId::SYSTEM).await.unwrap();
        initialize(&system, [NodeId(1)].into_iter()).await;
        let run = Self { disk: disk.clone(), groups, catalog };
        let reported = async {
            while commit_reports::local_commit_reports(&run.groups).await.is_empty() {
                tokio::time::sleep(HOSTING_TICK).await;
            }
        };
        tokio::time::timeout(WAIT_MAX, reported).await.unwrap();
        run
    }

    /// Starts a node with a replica that has a checkpoint, and rows and entries after it.
    async fn with_replica() -> Self {
        let run = Self::start(&SimDisk::new()).await;
        let group = run.groups.open(ID).await.unwrap();
        initialize(&group, [NodeId(1)].into_iter()).await;
        let wait = group.raft().wait(Some(WAIT_MAX));
        wait.applied_index_at_least(Some(1), "an entry of its own").await.unwrap();
        group.raft().trigger().snapshot().await.unwrap();
        wait.metrics(|m| m.snapshot.is_some(), "a checkpoint").await.unwrap();
        group.raft().trigger().purge_log(1).await.unwrap();
        wait.metrics(|m| m.purged.is_some(), "a purged log").await.unwrap();
        claim_slots(&run.groups, &group, &catalog_after(0).groups[&ID], 1).await;
        run.groups.flush_log().await;
        assert_eq!(run.remains(), ["checkpoint", "rows", "log"]);
        run
    }

    fn follow(&self, catalog: Arc<Catalog>) {
        self.catalog.send_replace(Some(catalog));
        self.groups.env().tasks.spawn("local replicas", run(Arc::clone(&self.groups)));
    }

    /// Lets the node learn that its catalog is the newest.
    fn confirm_catalog(&self) {
        let reports = commit_reports::run(Arc::clone(&self.groups));
        self.groups.env().tasks.spawn("commit reports", reports);
    }

    /// Returns the parts of the replica that the node has.
    fn remains(&self) -> Vec<&'static str> {
        let (log, state) = (self.groups.log(), self.groups.state());
        let files = self.disk.list(&PathBuf::from(format!("checkpoints/g{ID}")));
        let rows = state.scan(ID.0, Bound::Unbounded, Bound::Unbounded, 1).unwrap().0;
        let has_entries = log.stats().live_bytes.get(&ID.0).is_some_and(|bytes| *bytes > 0);
        let parts = [
            ("checkpoint", !files.is_ok_and(|files| files.is_empty())),
            ("rows", !rows.is_empty() || state.groups().contains(&ID.0)),
            ("log", has_entries || self.groups.next_index(ID) > 0),
        ];
        parts.into_iter().filter(|(_, remains)| *remains).map(|(part, _)| part).collect()
    }

    async fn wait_until(&self, condition: impl Fn() -> bool) {
        let waited = async {
            while !condition() {
                tokio::time::sleep(HOSTING_TICK).await;
            }
        };
        let waited = tokio::time::timeout(WAIT_MAX, waited).await;
        assert!(waited.is_ok(), "the node has {:?}", self.remains());
    }

    /// Cuts the power with this seed, or only kills the process; starts the node again.
    async fn restart(self, power_cut: Option<u64>) -> Self {
        self.groups.env().tasks.stop();
        match power_cut {
            Some(seed) => self.disk.power_cut(seed),
            None => self.disk.kill(),
        }
        Self::start(&self.disk).await
    }

    /// Checks that the node deletes all but the vote, durably.
    async fn assert_deletes_replica(self) {
        self.follow(catalog_after(1));
        self.confirm_catalog();
        self.wait_until(|| self.remains().is_empty()).await;
        let run = self.restart(Some(0)).await;
        assert_eq!(run.remains(), [""; 0]);
        assert!(run.groups.log().state(ID.0).vote.is_some(), "the vote stays");
    }
}

#[tokio::test(start_paused = true)]
async fn replica_that_moved_while_the_node_was_down_is_deleted() {
    for power_cut in [None, Some(1)] {
        let run = Run::with_replica().await.restart(power_cut).await;
        assert_eq!(run.remains(), ["checkpoint", "rows", "log"]);
        run.assert_deletes_replica().await;
    }
}

#[tokio::test(start_paused = true)]
async fn deletion_is_completed_after_a_crash_at_any_step() {
    let mut found = BTreeSet::new();
    for is_running in [true, false] {
        for operation in 1.. {
            let mut is_complete = true;
            // Each seed loses another part of what was not synced.
            for seed in 0..4 {
                let mut run = Run::with_replica().await;
                if !is_running {
                    run = run.restart(None).await;
                }
                run.disk.die_at_operation(run.disk.operations() + operation);
                is_complete &= run.groups.remove_replica(ID).await.is_ok();
                let run = run.restart(Some(seed)).await;
                found.insert(run.remains());
                run.assert_deletes_replica().await;
            }
            if is_complete {
                break;
            }
        }
    }
    let steps = [vec!["checkpoint", "rows", "log"], vec!["checkpoint", "rows"], vec![]];
    assert_eq!(found, BTreeSet::from(steps), "a crash after each step");
}

#[tokio::test(start_paused = true)]
async fn catalog_from_before_the_start_deletes_nothing() {
    // The replica has moved away and back. The node begins with either catalog before that.
    for first in [0, 1] {
        let run = Run::with_replica().await.restart(None).await;
        let next = run.groups.next_index(ID);
        run.follow(catalog_after(first));
        run.wait_until(|| run.groups.reconciled_epoch() > 0).await;
        if let Some(group) = run.groups.group(ID) {
            // A leader keeps its replica in any case.
            group.stop().await;
        }
        run.catalog.send_replace(Some(catalog_after(1)));
        tokio::time::sleep(2 * HOSTING_REST).await;
        assert_eq!(run.remains(), ["checkpoint", "rows", "log"], "after catalog {first}");
        let newest = catalog_after(2);
        run.catalog.send_replace(Some(Arc::clone(&newest)));
        run.confirm_catalog();
        run.wait_until(|| run.groups.reconciled_epoch() == newest.epoch).await;
        assert!(run.groups.next_index(ID) >= next, "the replica has its entries");
    }
}
