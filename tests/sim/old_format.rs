//! Founds the cluster of some random runs in the format of an old release, so that their faults meet the *gate*: the
//! wait of all nodes until the catalog is finalized. These runs go on in the format of the previous release.
//!
//! Promises: the faults of a seed stay as they are, and so do the runs of all other seeds.

use std::sync::Arc;
use std::time::Duration;

use tetrarch::consensus::membership::gate;
use tetrarch::consensus::membership::identity::Identity;
use tetrarch::model::{Command, GroupId};
use tetrarch::peer::Channel;
use tetrarch::placement::{CatalogCommand, SERVING_FORMAT_MIN};
use tokio::time::sleep;

use super::plan::{Plan, pick};
use super::world::World;

/// The channel on which nodes report their formats. While it is closed, no node passes the gate, and for some seconds
/// none founds a cluster.
pub const NODE_REPORT: Channel = Channel(12);

/// The last of each so many seeds has an old format. Those of the planted bugs are lower.
const SEEDS_PER_OLD_FORMAT: u64 = 16;

/// How often a condition is checked.
const TICK: Duration = Duration::from_millis(25);

/// The time limit of a proposal.
const PROPOSE_MAX: Duration = Duration::from_secs(2);

/// How a run begins below the gate.
#[derive(Clone, Copy, Debug)]
pub struct OldFormat {
    /// The format of the first catalog.
    pub format: u64,
    /// When the nodes begin to report their formats, relative to the bootstrap.
    pub reports_at: Duration,
}

impl Plan {
    /// Gives some seeds an old format, which the nodes try to leave at the time of an early fault.
    pub fn sometimes_in_old_format(self) -> Self {
        if self.seed % SEEDS_PER_OLD_FORMAT != SEEDS_PER_OLD_FORMAT - 1 {
            return self;
        }
        let mut rng = fastrand::Rng::with_seed(self.seed ^ 0x6a7e_0000_0000);
        let format = rng.u64(1..SERVING_FORMAT_MIN);
        let early_faults = &self.faults[..self.faults.len().div_ceil(2)];
        // The nodes ask for reports once a second.
        let lead = Duration::from_millis(rng.u64(0..1_000));
        let reports_at = pick(&mut rng, early_faults).at.saturating_sub(lead);
        Self { old_format: Some(OldFormat { format, reports_at }), ..self }
    }
}

/// Founds the cluster in a format. [`NODE_REPORT`] must have been closed before the nodes were started.
pub async fn found(world: &World, format: u64) {
    while world.catalog().is_none() {
        if let Some(leader) = world.leader(GroupId::SYSTEM.0) {
            propose_catalog(world, leader, format).await;
        }
        sleep(TICK).await;
    }
    assert_eq!(world.catalog().map(|catalog| catalog.format()), Some(format));
}

async fn propose_catalog(world: &World, leader: u64, format: u64) {
    let record = Identity::read(world.disk(leader)).unwrap().unwrap().bootstrap_record.unwrap();
    let nodes = record.members.into_iter().map(|m| (m.node, m.address, m.incarnation)).collect();
    let first_catalog = CatalogCommand::FoundInFormat {
        format,
        cluster: record.cluster,
        nodes,
        groups: record.groups,
        replicas: record.replicas,
    };
    let node = world.node_run(leader).unwrap().up().unwrap();
    let deadline = node.groups().env().clock.now() + PROPOSE_MAX;
    let command = Command::Catalog(first_catalog.encode()).encode();
    if let Err(error) = node.groups().propose(GroupId::SYSTEM, command, deadline).await {
        world.trace.log(&format!("node {leader} has not founded the cluster: {error}"));
    }
}

/// Lets the nodes report their formats at the planned time, and checks until the end of the run that none has a data
/// group below the gate.
pub async fn accompany(world: Arc<World>, plan: OldFormat) {
    let reports = async {
        sleep(plan.reports_at).await;
        world.trace.log("the nodes report their formats");
        world.network.open_channel(NODE_REPORT);
    };
    let checks = async {
        while !world.over.is_cancelled() {
            check_groups(&world);
            sleep(TICK).await;
        }
    };
    tokio::join!(reports, checks);
}

fn check_groups(world: &World) {
    for node in world.node_runs().into_iter().filter_map(|run| run.up()) {
        let groups = node.groups();
        let has_data_group = groups.all().iter().any(|group| group.id() != GroupId::SYSTEM);
        if has_data_group && !gate::is_passed(groups) {
            world.fail(format!("gate: node {} runs a data group below it", groups.node()));
        }
    }
}
