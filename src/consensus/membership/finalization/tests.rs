//! Tests of the format in which a new cluster ends up: three founders with their drivers, in virtual
//! time.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::*;
use crate::limits::{NODE_REPORT_REST, OLDER_NODE_REST};
use crate::membership::identity::{FoundingMember, Identity};
use crate::membership::{local_replicas, placement_driver};
use crate::rpc_channels::{BOOTSTRAP, FOUNDING_FORMAT, NODE_REPORT};
use crate::testing::{Cluster, WAIT_MAX, test_env, test_node_on};
use tetrarch_model::{ClusterId, GroupId, Incarnation};
use tetrarch_peer::{Channel, MemoryNetwork, PeerRequestHandler};
use tetrarch_storage::disk::SimDisk;

const CLUSTER: ClusterId = ClusterId(7);

/// The release that a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Release {
    /// 0.1.0, which knows only the oldest format.
    First,
    /// One that knows the newest format, but not the file `founded`.
    WithoutFile,
    Current,
}

impl Release {
    fn unknown_channels(self) -> &'static [Channel] {
        match self {
            Self::First => const { &[NODE_REPORT.number(), FOUNDING_FORMAT.number()] },
            Self::WithoutFile => const { &[FOUNDING_FORMAT.number()] },
            Self::Current => &[],
        }
    }
}

fn record() -> BootstrapRecord {
    let member = |n| FoundingMember {
        node: NodeId(n),
        address: format!("h:{n}"),
        incarnation: Incarnation(n),
    };
    BootstrapRecord {
        cluster: CLUSTER,
        members: (1..=3).map(member).collect(),
        groups: 1,
        replicas: 3,
    }
}

/// Lets a node of this release store the bootstrap record; returns whether it has done so.
async fn store_record(disk: &SimDisk, node: NodeId, release: Release) -> bool {
    if release != Release::Current {
        let bootstrap_record = Some(record());
        let identity =
            Identity { node, incarnation: Incarnation(node.0), bootstrap_record, rejection: None };
        return identity.save(disk).is_ok();
    }
    let env = test_env();
    let (_, server) = test_node_on(disk.clone(), &MemoryNetwork::new(1), node, env.clone());
    env.tasks.stop();
    server
        .call(NodeId(1), BOOTSTRAP.number(), BOOTSTRAP.encode_request(&record()).into_bytes())
        .await
        .is_ok()
}

impl Cluster {
    /// Returns founders that have stored the bootstrap record with these releases, and do not run.
    async fn of_founders(releases: [Release; 3]) -> Self {
        let mut cluster = Self::new(Duration::from_millis(250));
        for (node, release) in (1..).zip(releases) {
            let disk = SimDisk::new();
            assert!(store_record(&disk, NodeId(node), release).await);
            disk.kill();
            cluster.disks.insert(node, disk);
        }
        cluster
    }

    /// Returns a cluster that nodes 1 and 2 have begun without node 3.
    async fn without_third(third: Release) -> Self {
        let mut cluster = Self::of_founders([Release::Current, Release::Current, third]).await;
        cluster.start_release(2, Release::Current).await;
        cluster.start_release(1, Release::Current).await;
        assert_eq!(cluster.first_format().await, 1, "a majority begins without the third founder");
        cluster
    }

    /// Starts a node, after a power cut if it runs.
    async fn start_release(&mut self, id: u64, release: Release) {
        self.stop(id).await;
        let open = async |config| {
            let groups = Arc::new(Groups::new(config).unwrap());
            local_replicas::open_system(&groups, &record()).await.unwrap();
            groups
        };
        let groups = self.start_with(id, release.unknown_channels(), open).await;
        if release == Release::Current {
            let file = FoundingFormatFile::new(Arc::new(self.disks[&id].clone()));
            let driver = placement_driver::drive(Arc::clone(&groups), record(), file);
            groups.env().tasks.spawn("placement", driver);
        }
    }

    /// Waits until every running node has a catalog that fulfils a condition.
    async fn wait_for(&self, what: &str, holds: impl Fn(&Catalog) -> bool) {
        for groups in self.nodes.values() {
            let mut catalog = groups.catalog();
            let held = catalog.wait_for(|catalog| catalog.as_deref().is_some_and(&holds));
            let held = timeout(FOUND_REPORTS_MAX * 2, held).await;
            assert!(held.is_ok(), "never came true at node {}: {what}", groups.node());
        }
    }

    async fn first_format(&self) -> u64 {
        self.wait_for("the cluster is founded", Catalog::is_founded).await;
        self.node(1).catalog().borrow().as_ref().unwrap().format()
    }

    async fn assert_finalized(&self) {
        self.wait_for("the format is the newest", |catalog| catalog.format() == CATALOG_FORMAT)
            .await;
    }

    /// Asserts that the upgrade stays pending although the driver has heard every node.
    async fn assert_waits_for_operator(&self) {
        let has_heard_all = async {
            loop {
                let report = crate::membership::placement_view::ask(self.node(2)).await;
                let pending = report.map(|report| report.upgrade.expect("it is not finalized"));
                if pending.is_some_and(|pending| pending.obstacle(None).is_none()) {
                    break;
                }
                sleep(Duration::from_secs(1)).await;
            }
        };
        timeout(OLDER_NODE_REST * 2, has_heard_all).await.unwrap();
        self.assert_stays_in_oldest_format().await;
    }

    async fn assert_stays_in_oldest_format(&self) {
        sleep(NODE_REPORT_REST * 2).await;
        self.wait_for("the format is the oldest", |catalog| catalog.format() == 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn punctual_founders_begin_in_newest_format() {
    let mut cluster =
        Cluster::of_founders([Release::Current, Release::Current, Release::WithoutFile]).await;
    cluster.start_release(3, Release::WithoutFile).await;
    cluster.start_release(2, Release::Current).await;
    cluster.start_release(1, Release::Current).await;
    assert_eq!(cluster.first_format().await, CATALOG_FORMAT);
}

#[tokio::test(start_paused = true)]
async fn late_founder_finalizes_new_cluster() {
    let mut cluster = Cluster::without_third(Release::Current).await;
    cluster.assert_stays_in_oldest_format().await;
    cluster.start_release(3, Release::Current).await;
    cluster.assert_finalized().await;
}

#[tokio::test(start_paused = true)]
async fn late_founder_finalizes_after_restarts() {
    let mut cluster = Cluster::without_third(Release::Current).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    for node in 1..=3 {
        cluster.start_release(node, Release::Current).await;
    }
    cluster.assert_finalized().await;
}

#[tokio::test(start_paused = true)]
async fn late_founder_finalizes_under_another_leader() {
    let mut cluster = Cluster::without_third(Release::Current).await;
    cluster.stop(1).await;
    cluster.start_release(3, Release::Current).await;
    // Node 1 may have gone back to an older release.
    cluster.assert_stays_in_oldest_format().await;
    assert_eq!(cluster.node(2).leader(GroupId::SYSTEM), Some(NodeId(2)));
    cluster.start_release(1, Release::Current).await;
    cluster.assert_finalized().await;
}

#[tokio::test(start_paused = true)]
async fn older_founder_upgraded_unheard_keeps_window() {
    let mut cluster = Cluster::without_third(Release::First).await;
    cluster.start_release(3, Release::Current).await;
    cluster.assert_waits_for_operator().await;
}

#[tokio::test(start_paused = true)]
async fn founder_without_the_file_keeps_window() {
    let mut cluster = Cluster::without_third(Release::WithoutFile).await;
    cluster.start_release(3, Release::WithoutFile).await;
    cluster.assert_waits_for_operator().await;
}

#[tokio::test(start_paused = true)]
async fn upgraded_cluster_keeps_window() {
    let mut cluster = Cluster::of_founders([Release::First; 3]).await;
    for node in [3, 2, 1] {
        cluster.start_release(node, Release::First).await;
    }
    let system = cluster.node(1).group(GroupId::SYSTEM).unwrap();
    let wait = system.raft().wait(Some(WAIT_MAX));
    wait.applied_index_at_least(Some(1), "an entry of its own").await.unwrap();
    assert!(propose(cluster.node(1), &first_catalog(&record(), 1, BTreeMap::new())).await);
    for node in 1..=3 {
        cluster.start_release(node, Release::Current).await;
    }
    cluster.assert_waits_for_operator().await;
}

#[tokio::test(start_paused = true)]
async fn founder_that_went_back_at_once_keeps_window() {
    let mut cluster = Cluster::of_founders([Release::Current; 3]).await;
    cluster.start_release(3, Release::First).await;
    cluster.start_release(2, Release::Current).await;
    cluster.start_release(1, Release::Current).await;
    assert_eq!(cluster.first_format().await, 1);
    for node in [3, 1] {
        cluster.start_release(node, Release::Current).await;
    }
    cluster.assert_waits_for_operator().await;
}

#[tokio::test(start_paused = true)]
async fn late_founder_that_went_back_keeps_window() {
    let mut cluster = Cluster::without_third(Release::Current).await;
    cluster.start_release(3, Release::First).await;
    cluster.assert_stays_in_oldest_format().await;
    for node in [3, 1] {
        cluster.start_release(node, Release::Current).await;
    }
    cluster.assert_waits_for_operator().await;
}

#[tokio::test(start_paused = true)]
async fn silent_joined_node_prevents_finalization() {
    let mut cluster = Cluster::without_third(Release::Current).await;
    let (node, address, incarnation) = (NodeId(4), "h:4".to_owned(), Incarnation(4));
    let add = CatalogCommand::AddNode { node, address, incarnation };
    assert!(propose(cluster.node(1), &add).await);
    cluster.start_release(3, Release::Current).await;
    cluster.assert_stays_in_oldest_format().await;
}

#[tokio::test(start_paused = true)]
async fn removed_founder_is_not_waited_for() {
    let cluster = Cluster::without_third(Release::Current).await;
    let groups = cluster.node(1);
    let catalog = groups.catalog().borrow().clone().unwrap();
    let file = FoundingFormatFile::new(Arc::new(cluster.disks[&1].clone()));
    let mut record = record();
    record.members[2].node = NodeId(9);
    assert_eq!(file.read(record.cluster).unwrap(), Some(CATALOG_FORMAT));
    let mut finalizer = Finalizer::new(record.clone(), file.clone());
    finalizer.finalize_when_due(groups, &catalog, &PendingUpgrade::default()).await;
    assert_eq!(file.read(record.cluster).unwrap(), None, "no later leader asks either");
    cluster.assert_stays_in_oldest_format().await;
}

#[tokio::test(start_paused = true)]
async fn stored_record_implies_file_after_power_cut() {
    for operation in 1.. {
        let (disk, env) = (SimDisk::new(), test_env());
        let (_, server) =
            test_node_on(disk.clone(), &MemoryNetwork::new(1), NodeId(2), env.clone());
        env.tasks.stop();
        disk.die_at_operation(disk.operations() + operation);
        let stored = server
            .call(NodeId(1), BOOTSTRAP.number(), BOOTSTRAP.encode_request(&record()).into_bytes())
            .await;
        disk.power_cut(operation);
        if Identity::read(&disk).unwrap().is_some() {
            let format = FoundingFormatFile::new(Arc::new(disk)).read(CLUSTER).unwrap();
            assert_eq!(format, Some(CATALOG_FORMAT), "power cut at operation {operation}");
        }
        if stored.is_ok() {
            assert!(operation > 2, "no power cut has interrupted it");
            return;
        }
    }
}

#[test]
fn foreign_or_damaged_file_reports_no_format() {
    let disk = SimDisk::new();
    let file = FoundingFormatFile::new(Arc::new(disk.clone()));
    file.write(CLUSTER).unwrap();
    assert_eq!(file.read(CLUSTER).unwrap(), Some(CATALOG_FORMAT));
    assert_eq!(file.read(ClusterId(8)).unwrap(), None);
    disk.flip_bit(Path::new("founded"), 6, 0).unwrap();
    assert_eq!(file.read(CLUSTER).unwrap(), None);
}
