//! A stale read of a shared group is served while the reader reaches a replica in its region, also after restarts. It
//! stays in the region if that replica is fresh. Only its duration shows where it went.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tetrarch::model::{GroupId, NodeId};
use tetrarch::placement::{Catalog, slot_of};
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::call::{Call, key_path};
use crate::simulation::calm::demand;
use crate::simulation::home_progress::{catalog_at, fence};
use crate::simulation::plan::pick;
use crate::simulation::regions::draw::DISTANCE;
use crate::simulation::swarm::user::{User, Verdict, ensure};
use crate::simulation::world::World;

/// The counter of the reads that another node of the region has served.
pub const AT_NEIGHBOURS: &str = "stale_reads_at_neighbours";

/// The age up to which a replica is fresh.
const FRESH: Duration = Duration::from_secs(2);

/// The reads in a row that must stay in the region.
const READS: usize = 2;

/// A key of each shared group.
struct NearReads(Vec<(GroupId, String)>);

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let catalog =
        user.until_ok(async || user.world.catalog().ok_or("no catalog".to_owned())).await?;
    let namespace = &catalog.namespaces["default"];
    let mut keys = BTreeMap::new();
    for key in (0..50).map(|number| format!("near-{number}")) {
        let slot = slot_of(namespace.id, namespace.layout, key.as_bytes());
        keys.insert(catalog.group_of(slot).expect("each slot has a group"), key);
    }
    Ok(Rc::new(NearReads(keys.into_iter().collect())))
}

/// Returns a replica in the region of a reader that it knows of, and may use with its catalog.
fn near_replica(world: &World, reader: u64, group: GroupId) -> Option<u64> {
    let (newest, own) = (world.catalog()?, catalog_at(world, reader)?);
    let keeps = |catalog: &Catalog, node: &NodeId| {
        catalog.change_of(group).is_none() && catalog.groups[&group].replicas.contains(node)
    };
    let is_usable = |node: &&NodeId| {
        world.plan.region(node.0) == world.plan.region(reader)
            && keeps(&newest, node)
            && keeps(&own, node)
            && fence(world, node.0, group) <= Some(own.epoch)
    };
    newest.groups[&group].replicas.iter().find(is_usable).map(|node| node.0)
}

/// Returns whether a replica is fresh, and the reader no longer avoids its node because of an earlier fault.
fn is_fresh(world: &World, reader: u64, replica: u64, group: GroupId) -> bool {
    let up = |node| world.node_run(node)?.up();
    let (Some(reading), Some(serving)) = (up(reader), up(replica)) else { return false };
    let assessment = reading.groups().assessment();
    let (assessment, node) = (assessment.borrow(), NodeId(replica));
    let is_avoided = assessment.is_unfit(node) || assessment.relays.contains_key(&node);
    !is_avoided && serving.groups().staleness(group).is_some_and(|age| age <= FRESH)
}

async fn check_reads(user: &User, reader: u64, group: GroupId, key: &str) -> Verdict {
    let world = &*user.world;
    let Some(replica) = near_replica(world, reader, group) else { return Ok(()) };
    let read = Call::get(&format!("{}?read=stale", key_path(key)));
    let attempt = async || {
        for _ in 0..READS {
            let (sent, was_fresh) = (user.now(), is_fresh(world, reader, replica, group));
            let response = user.try_at(reader, &read).await;
            if near_replica(world, reader, group) != Some(replica) {
                return Ok(false);
            }
            response.map_err(|why| format!("a stale read fails beside a replica: {why}"))?;
            let took = user.now() - sent;
            if !was_fresh {
                return Ok(false);
            }
            ensure!(
                took < 2 * DISTANCE,
                "a stale read leaves the region: at node {reader} it takes {took:?}, and node {replica} has a \
                 fresh replica of group {group}"
            );
        }
        Ok(true)
    };
    let is_near = demand(world, &BTreeSet::from([reader, replica]), attempt).await?;
    if is_near == Some(true) && replica != reader {
        user.count(AT_NEIGHBOURS);
    }
    Ok(())
}

#[boxed(?Send)]
impl Feature for NearReads {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let (group, key) = pick(&mut user.rng(), &self.0);
        check_reads(user, user.node(), *group, key).await?;
        Ok(Step::Done)
    }

    async fn check(&self, user: &User) -> Verdict {
        let mut checks = Vec::new();
        for reader in user.world.members() {
            checks.extend(self.0.iter().map(|(group, key)| check_reads(user, reader, *group, key)));
        }
        try_join_all(checks).await.map(drop)
    }
}
