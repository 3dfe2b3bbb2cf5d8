//! All founders lose their disks while a member that joined later runs. The seed draws when they start and restart, and
//! when that member reaches which of them.

use std::sync::Arc;
use std::time::Duration;

use tetrarch::config::limits::FOUNDING_WAIT;
use tetrarch::consensus::membership::identity::Identity;
use tetrarch::model::NodeId;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::gray_failures::{problems, seconds};
use super::{plan, run_with};
use crate::simulation::copies::Snapshots;
use crate::simulation::plan::{CrashKind, Plan};
use crate::simulation::world::World;

const FOUNDERS: [u64; 3] = [1, 2, 3];

/// The member that keeps its disk.
const SURVIVOR: u64 = 4;

/// The longest time between two calls of a member to a node that is absent.
const CALL_INTERVAL_MAX: Duration = Duration::from_secs(3);

fn plan_with_survivor() -> Plan {
    Plan { spare: Some(SURVIVOR), ..plan() }
}

fn random_time(world: &World, below: Duration) -> Duration {
    below.mul_f64(f64::from(u32::try_from(world.random_below(1_000)).unwrap()) / 1_000.0)
}

/// Lets the survivor join, and returns the machines of the founders after they have lost their disks. The survivor
/// reaches none of them, as with stale DNS.
async fn lose_founders(cluster: &Cluster) -> Arc<World> {
    let world = &cluster.world;
    world.join(SURVIVOR);
    let has_catalog = || {
        let node = world.node_run(SURVIVOR).and_then(|run| run.up());
        node.is_some_and(|node| node.groups().catalog().borrow().is_some())
    };
    cluster.wait_until("the survivor has the catalog", has_catalog).await;
    for founder in FOUNDERS {
        world.crash(founder, CrashKind::Kill);
        set_reachable(world, founder, false);
    }
    let empty = Snapshots::empty().at_same_addresses(world, FOUNDING_WAIT);
    empty.network.bridge(&world.network);
    empty
}

fn set_reachable(world: &World, founder: u64, is_reachable: bool) {
    world.network.set_blocked(NodeId(SURVIVOR), NodeId(founder), !is_reachable);
}

fn identities(world: &World) -> Vec<Identity> {
    FOUNDERS.iter().filter_map(|id| Identity::read(world.disk(*id)).unwrap()).collect()
}

/// Starts the founders that do not run, as an orchestrator does, and sometimes restarts one.
async fn keep_starting(world: &Arc<World>, time: Duration) {
    let start = async {
        loop {
            FOUNDERS.into_iter().for_each(|founder| world.start_node(founder));
            sleep(random_time(world, seconds(1))).await;
            if world.random_below(20) == 0 {
                world.crash(world.random_below(3) + 1, CrashKind::Power);
            }
        }
    };
    tokio::time::timeout(time, start).await.unwrap_err();
}

#[test]
fn founders_with_empty_disks_create_no_second_cluster() {
    run_with(plan_with_survivor(), async |cluster| {
        let world = &cluster.world;
        let empty = lose_founders(cluster).await;
        let last = cluster.any_node();
        for founder in FOUNDERS {
            empty.allow_stop(founder, "is refused");
            if founder != last {
                empty.start_node(founder);
                sleep(random_time(world, seconds(8))).await;
            }
        }
        // The survivor reaches a single founder, late, and for a short time.
        empty.start_node(last);
        sleep(random_time(world, CALL_INTERVAL_MAX)).await;
        let reached = cluster.any_node();
        set_reachable(world, reached, true);
        sleep(CALL_INTERVAL_MAX).await;
        set_reachable(world, reached, false);
        keep_starting(&empty, 6 * FOUNDING_WAIT).await;

        let identities = identities(&empty);
        let has_cluster = identities.iter().any(|identity| identity.bootstrap_record.is_some());
        assert!(!has_cluster, "there is a second cluster: {identities:?}");
        let refused = identities.iter().filter(|identity| identity.rejection.is_some());
        assert_eq!(refused.map(|identity| identity.node.0).collect::<Vec<_>>(), [reached]);
    });
}

#[test]
fn member_that_calls_only_after_the_founding_is_reported() {
    run_with(plan_with_survivor(), async |cluster| {
        let second = Cluster::start(lose_founders(cluster).await).await;
        assert_eq!(problems(&second, 1).await, Vec::<String>::new());
        set_reachable(&cluster.world, cluster.any_node(), true);
        sleep(CALL_INTERVAL_MAX).await;
        assert_eq!(problems(&second, 1).await, ["Nodes of another cluster keep calling this one"]);
        cluster.world.crash(SURVIVOR, CrashKind::Kill);
        sleep(seconds(35)).await;
        assert_eq!(problems(&second, 1).await, Vec::<String>::new());
    });
}
