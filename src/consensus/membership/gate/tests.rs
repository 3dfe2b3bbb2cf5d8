//! Tests of the gate and of the first catalog beside nodes of other releases: three founders in virtual time.

use std::assert_matches;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::*;
use crate::limits::FOUND_REPORTS_MAX;
use crate::membership::catalog_proposal::propose;
use crate::membership::identity::{BootstrapRecord, FoundingMember};
use crate::membership::node_report::NodeReport;
use crate::membership::{first_catalog, local_replicas};
use crate::rpc_channels::NODE_REPORT;
use crate::rpc_server::ConsensusRpcServer;
use crate::testing::{Cluster, WAIT_MAX, poll_until, test_env, test_node_on};
use tetrarch_model::{ClusterId, Incarnation};
use tetrarch_peer::memory::AcceptAllPeers;
use tetrarch_peer::{Channel, PeerRequestHandler, PeerStream};
use tetrarch_placement::CatalogCommand;
use tetrarch_runtime::boxed;

const TICK: Duration = Duration::from_millis(10);

/// The format of release 0.5.0.
const TOO_OLD: u64 = SERVING_FORMAT_MIN - 1;

/// Answers as a node that knows no newer format than this one.
#[derive(Debug)]
struct Release {
    format: u64,
    server: Arc<ConsensusRpcServer>,
}

#[boxed]
impl PeerRequestHandler for Release {
    async fn call(&self, from: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected> {
        if channel == REFUSE_LEADERSHIP.number() {
            return Ok(REFUSE_LEADERSHIP.encode_reply(&()));
        }
        let reply = self.server.call(from, channel, body).await?;
        if channel != NODE_REPORT.number() {
            return Ok(reply);
        }
        let report = NODE_REPORT.decode_reply(&reply).unwrap();
        Ok(NODE_REPORT.encode_reply(&NodeReport { format: self.format, ..report }))
    }

    async fn stream(&self, from: NodeId, channel: Channel, header: Bytes, stream: PeerStream) {
        self.server.stream(from, channel, header, stream).await;
    }

    async fn bulk(
        &self,
        from: NodeId,
        channel: Channel,
        header: Bytes,
        body: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<Bytes, Rejected> {
        self.server.bulk(from, channel, header, body).await
    }
}

fn record() -> BootstrapRecord {
    let member = |n| FoundingMember {
        node: NodeId(n),
        address: format!("h:{n}"),
        incarnation: Incarnation(n),
    };
    BootstrapRecord {
        cluster: ClusterId(7),
        members: (1..=3).map(member).collect(),
        groups: 1,
        replicas: 3,
    }
}

impl Cluster {
    /// Starts nodes 1, 2 and so on with the releases of these formats, and waits until node 1 leads the system group.
    async fn of_releases(formats: &[u64]) -> Self {
        let mut cluster = Self::new(Duration::from_millis(250));
        for (index, format) in formats.iter().enumerate().rev() {
            cluster.start_release(index as u64 + 1, *format).await;
        }
        poll_until(TICK, WAIT_MAX, || cluster.leads_system(1)).await;
        cluster
    }

    /// Starts a node, after a power cut if it runs. Only this release runs the gate.
    async fn start_release(&mut self, id: u64, format: u64) {
        self.stop(id).await;
        let node = NodeId(id);
        let disk = self.disks.entry(id).or_default().clone();
        let (mut config, server) = test_node_on(disk, &self.network, node, test_env());
        config.timing.heartbeat = Duration::from_millis(250);
        let handler = Arc::new(Release { format, server: Arc::clone(&server) });
        let policy = Arc::new(AcceptAllPeers { node });
        config.transport = Arc::new(self.network.attach(config.env.clone(), policy, handler));
        let groups = Arc::new(Groups::new(config).unwrap());
        local_replicas::open_system(&groups, &record()).await.unwrap();
        server.open(Arc::clone(&groups));
        if format == CATALOG_FORMAT {
            groups.env().tasks.spawn("gate", run(Arc::clone(&groups)));
        }
        self.nodes.insert(id, groups);
    }

    fn leads_system(&self, id: u64) -> bool {
        self.node(id).group(GroupId::SYSTEM).is_some_and(|group| group.is_leader())
    }

    /// Lets node 1 found the cluster as this release does.
    fn begin_founding(&self) {
        let groups = self.node(1);
        groups.env().tasks.spawn("first catalog", first_catalog::run(Arc::clone(groups), record()));
    }

    /// Lets node 1 found the cluster as release 0.5.0 did.
    async fn found_in_old_format(&self) {
        let BootstrapRecord { cluster, members, groups, replicas } = record();
        let nodes = members.into_iter().map(|m| (m.node, m.address, m.incarnation)).collect();
        let found =
            CatalogCommand::FoundInFormat { format: TOO_OLD, cluster, nodes, groups, replicas };
        assert!(propose(self.node(1), &found).await);
    }

    fn catalog_at(&self, id: u64) -> Option<Arc<Catalog>> {
        self.node(id).catalog().borrow().clone()
    }

    async fn wait_for_catalog_format(&self, format: u64) {
        let has_it =
            |id: &u64| self.catalog_at(*id).is_some_and(|catalog| catalog.format() == format);
        poll_until(TICK, FOUND_REPORTS_MAX + WAIT_MAX, || self.nodes.keys().all(has_it)).await;
    }

    async fn wait_for_progress(&self, id: u64, part: &str) {
        let progress = self.node(id).env().tasks.progress();
        poll_until(TICK, WAIT_MAX, || progress.text().is_some_and(|text| text.contains(part)))
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_begins_in_the_newest_format_that_all_founders_know() {
    for third in [CATALOG_FORMAT, SERVING_FORMAT_MIN] {
        let cluster = Cluster::of_releases(&[CATALOG_FORMAT, CATALOG_FORMAT, third]).await;
        cluster.begin_founding();
        cluster.wait_for_catalog_format(third).await;
    }
}

#[tokio::test(start_paused = true)]
async fn late_founder_finds_the_cluster_in_the_newest_format() {
    let mut cluster = Cluster::of_releases(&[CATALOG_FORMAT; 2]).await;
    cluster.begin_founding();
    cluster.wait_for_catalog_format(CATALOG_FORMAT).await;
    cluster.start_release(3, CATALOG_FORMAT).await;
    cluster.wait_for_catalog_format(CATALOG_FORMAT).await;
}

#[tokio::test(start_paused = true)]
async fn old_founder_is_refused_until_it_is_upgraded() {
    let mut cluster = Cluster::of_releases(&[CATALOG_FORMAT, CATALOG_FORMAT, TOO_OLD]).await;
    cluster.begin_founding();
    cluster
        .wait_for_progress(1, "node 3 runs release 0.5.0 or older: start it with this release")
        .await;
    assert_eq!(cluster.catalog_at(1), None);
    cluster.start_release(3, CATALOG_FORMAT).await;
    cluster.wait_for_catalog_format(CATALOG_FORMAT).await;
    poll_until(TICK, WAIT_MAX, || cluster.node(1).env().tasks.progress().text().is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn old_node_keeps_the_gate_closed_and_gets_the_leadership() {
    let mut cluster = Cluster::of_releases(&[CATALOG_FORMAT, CATALOG_FORMAT, TOO_OLD]).await;
    cluster.found_in_old_format().await;
    poll_until(TICK, WAIT_MAX, || cluster.leads_system(3)).await;
    cluster.wait_for_progress(2, "node 3 runs release 0.5.0 or older").await;
    let rejected = check_peer_request(cluster.node(2)).unwrap_err();
    assert!(
        rejected.reason.contains("start all nodes with the new release"),
        "{}",
        rejected.reason
    );
    let catalog = cluster.catalog_at(2).unwrap();
    let refused = finalize(cluster.node(2), &catalog, &[NodeId(3)]).await;
    assert_matches!(refused, Err(FinalizeError::Waits(_)), "a node that answers is not gone");
    assert_eq!(catalog.format(), TOO_OLD);

    cluster.start_release(3, CATALOG_FORMAT).await;
    cluster.wait_for_catalog_format(SERVING_FORMAT_MIN).await;
    check_peer_request(cluster.node(2)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn follower_finalizes_for_a_leader_of_release_0_6_0() {
    let cluster =
        Cluster::of_releases(&[SERVING_FORMAT_MIN, SERVING_FORMAT_MIN, CATALOG_FORMAT]).await;
    cluster.found_in_old_format().await;
    cluster.wait_for_catalog_format(SERVING_FORMAT_MIN).await;
    assert!(cluster.leads_system(1));
}

#[tokio::test(start_paused = true)]
async fn operator_finalizes_to_the_format_that_the_living_know() {
    for second in [CATALOG_FORMAT, SERVING_FORMAT_MIN] {
        let cluster = Cluster::of_releases(&[CATALOG_FORMAT, second]).await;
        cluster.found_in_old_format().await;
        cluster.wait_for_progress(1, "`tetrarch cluster finalize --without 3`").await;
        let catalog = cluster.catalog_at(1).unwrap();
        assert_matches!(
            finalize(cluster.node(1), &catalog, &[]).await,
            Err(FinalizeError::Waits(_))
        );
        assert_eq!(finalize(cluster.node(1), &catalog, &[NodeId(3)]).await, Ok(()));
        cluster.wait_for_catalog_format(second).await;
    }
}
