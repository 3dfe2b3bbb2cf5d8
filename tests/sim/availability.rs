//! Gray failures of nodes, and the check that they cost the clients of the other nodes little.
//!
//! While only a minority is sick, all groups take writes at the healthy nodes again within a bound, those nodes stay
//! ready, and no group changes its leader often. Afterwards the preferred leaders lead again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use futures_util::future::join_all;
use tetrarch::model::{GroupId, NodeId};
use tetrarch::placement::slot_of;
use tokio::time::{Instant, sleep, timeout};

use super::request::{exchange, get};
use super::world::World;

/// The bytes a second of a slow node's link, in each direction: 1 Mbit/s.
const SLOW_LINK_BYTES_PER_S: u64 = 125_000;

/// The longest pause of a node with 5 % of a CPU.
const PAUSE_MAX: Duration = Duration::from_millis(475);

/// The time of a message to or from a distant node.
const DISTANCE: Duration = Duration::from_millis(200);

/// The pause between two writes. With their size it makes 2.5 Mbit/s.
const WRITE_EVERY: Duration = Duration::from_millis(50);
const VALUE_BYTES: usize = 16_000;

/// How long the clients write before the fault, to learn the usual latency.
const WARM_UP: Duration = Duration::from_secs(2);

/// How long they go on after the bound: longer than a replica may lag at a ready node.
const OBSERVED: Duration = Duration::from_secs(12);

/// Most changes of a group's leader during the fault.
const LEADER_CHANGES_MAX: usize = 3;

/// The time after the fault within which the preferred leaders lead again.
const RETURN_MAX: Duration = Duration::from_secs(120);

/// How a node is degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sickness {
    /// No node can connect to it.
    Unreachable,
    /// It can connect to no node.
    CannotConnect,
    /// Its link to one other node delivers nothing.
    BrokenLink,
    /// Its links together carry 1 Mbit/s.
    SlowLink,
    /// Its messages wait as long as for a process with 5 % of a CPU. Its timers are on time.
    Starved,
    /// Its link to one other node loses a quarter of the packets.
    LossyLink,
    /// Its link to one other node drops large packets.
    BlackHole,
    /// Its round trips take longer than a heartbeat interval.
    Distant,
}

impl Sickness {
    /// All kinds.
    pub const ALL: [Self; 8] = [
        Self::Unreachable,
        Self::CannotConnect,
        Self::BrokenLink,
        Self::SlowLink,
        Self::Starved,
        Self::LossyLink,
        Self::BlackHole,
        Self::Distant,
    ];

    const fn is_slowness(self) -> bool {
        matches!(self, Self::SlowLink | Self::Starved | Self::Distant)
    }

    /// Returns whether only one link is affected, so that the node stays healthy.
    pub const fn is_of_one_link(self) -> bool {
        matches!(self, Self::BrokenLink | Self::LossyLink | Self::BlackHole)
    }

    /// Returns the time from which on no write at a healthy node may fail.
    const fn bound(self) -> Duration {
        Duration::from_secs(match self {
            Self::Unreachable | Self::CannotConnect | Self::BrokenLink => 3,
            Self::LossyLink | Self::BlackHole => 10,
            Self::SlowLink | Self::Starved | Self::Distant => 15,
        })
    }

    /// Begins or ends the fault.
    pub fn set(self, world: &World, id: u64, is_sick: bool) {
        let (network, node) = (&world.network, NodeId(id));
        let mut others: Vec<NodeId> = world.members().into_iter().map(NodeId).collect();
        others.retain(|other| *other != node);
        let share = SLOW_LINK_BYTES_PER_S / others.len().max(1) as u64;
        for (number, other) in others.into_iter().enumerate() {
            for (from, to) in [(node, other), (other, node)] {
                match self {
                    Self::Unreachable if to == node => network.set_blocked(from, to, is_sick),
                    Self::CannotConnect if from == node => network.set_blocked(from, to, is_sick),
                    Self::BrokenLink if is_sick && number == 0 => network.cut(from, to),
                    Self::BrokenLink if !is_sick => network.heal(from, to),
                    Self::SlowLink if is_sick => network.set_bandwidth(from, to, Some(share)),
                    Self::SlowLink => network.set_bandwidth(from, to, world.plan.bandwidth),
                    Self::Starved if is_sick && to == node => {
                        let (shortest, longest) = world.delay(from.0, to.0);
                        network.set_slow(from, to, Some((shortest, longest + PAUSE_MAX)));
                    }
                    Self::Distant if is_sick => {
                        let (shortest, longest) = world.delay(from.0, to.0);
                        network.set_slow(from, to, Some((shortest + DISTANCE, longest + DISTANCE)));
                    }
                    Self::Starved | Self::Distant => world.reset_delay(from.0, to.0),
                    Self::LossyLink if is_sick && number == 0 => {
                        network.set_packet_loss(from, to, 25);
                    }
                    Self::LossyLink if !is_sick => network.set_packet_loss(from, to, 0),
                    Self::BlackHole if number == 0 || !is_sick => {
                        network.set_black_hole(from, to, is_sick);
                    }
                    _ => {}
                }
            }
        }
    }
}

/// A write.
#[derive(Clone, Copy, Debug)]
struct Write {
    node: u64,
    sent: Instant,
    took: Duration,
    is_ok: bool,
}

/// Makes nodes sick beside writing clients, and heals them again. `during` runs at the end of the fault.
///
/// # Errors
///
/// What the clients or the groups have suffered beyond the bounds.
pub async fn check(
    world: &Arc<World>,
    sickness: Sickness,
    sick: &[u64],
    during: impl Future<Output = ()>,
) -> Result<String, String> {
    let mut healthy = world.members();
    healthy.retain(|id| sickness.is_of_one_link() || !sick.contains(id));
    let usual = write_for(world, WARM_UP).await.iter().map(|it| it.took).max();
    world.trace.log(&format!("{sickness:?} at the nodes {sick:?}"));
    sick.iter().for_each(|id| sickness.set(world, *id, true));
    let (began, leaders) = (Instant::now(), RefCell::default());
    let mut writes = tokio::select! {
        biased;
        writes = write_for(world, sickness.bound() + OBSERVED) => writes,
        unready = observe(world, &healthy, &leaders) => return Err(unready),
    };
    writes.retain(|it| healthy.contains(&it.node));
    let failed = writes.iter().filter(|it| !it.is_ok).map(|it| it.sent - began).max();
    if failed.is_some_and(|time| time >= sickness.bound()) {
        return Err(format!("availability: a write has failed {failed:?} after {sickness:?}"));
    }
    let late = writes.iter().filter(|it| it.sent - began >= sickness.bound());
    let slowest = late.map(|it| it.took).max();
    if sickness.is_slowness() && slowest > usual.map(|time| time * 3) {
        return Err(format!("availability: a write takes {slowest:?} instead of {usual:?}"));
    }
    let leaders = leaders.into_inner();
    let is_sick = |id: &u64| !healthy.contains(id);
    for (group, terms) in &leaders {
        let has_returned = terms.iter().skip(1).any(|(_, leader)| is_sick(leader));
        if terms.len() > LEADER_CHANGES_MAX + 1 || has_returned {
            return Err(format!("availability: the leader of group {group} flaps: {terms:?}"));
        } else if terms.last().is_some_and(|(_, leader)| is_sick(leader)) {
            return Err(format!("availability: a sick node still leads group {group}"));
        }
    }
    during.await;
    sick.iter().for_each(|id| sickness.set(world, *id, false));
    let ended = Instant::now();
    while !have_preferred_leaders(world) {
        if ended.elapsed() > RETURN_MAX {
            return Err(format!("availability: leadership does not return after {sickness:?}"));
        }
        sleep(WRITE_EVERY).await;
    }
    let (changes, back) = (leaders.values().map(|terms| terms.len() - 1).max(), ended.elapsed());
    Ok(format!(
        "{sickness:?}: last failure {failed:.1?}, slowest write {slowest:.0?} (usual {usual:.0?}), \
         leader changes {changes:?}, leads again after {back:.1?}"
    ))
}

/// Returns whether every group is led by its preferred leader.
pub fn have_preferred_leaders(world: &World) -> bool {
    world.catalog().is_some_and(|catalog| {
        catalog.groups.iter().all(|(id, entry)| world.leader(id.0) == Some(entry.preferred.0))
    })
}

/// Records the terms of each group with their leaders. Returns when one of the nodes is not ready.
async fn observe(
    world: &Arc<World>,
    nodes: &[u64],
    leaders: &RefCell<BTreeMap<GroupId, Vec<(u64, u64)>>>,
) -> String {
    loop {
        let catalog = world.catalog().expect("the cluster is founded");
        // A resharding may replace groups.
        leaders.borrow_mut().retain(|group, _| catalog.groups.contains_key(group));
        for group in catalog.groups.keys() {
            let Some(leader) = world.leader(group.0) else { continue };
            let term = || world.node_run(leader)?.up()?.groups().group(*group)?.leader_term();
            let (mut leaders, newest) = (leaders.borrow_mut(), (term().unwrap_or(0), leader));
            let terms = leaders.entry(*group).or_default();
            terms.extend((terms.last() < Some(&newest)).then_some(newest));
        }
        for node in nodes {
            let response = exchange(world, *node, get("/readyz")).await;
            if !response.as_ref().is_ok_and(|it| it.status == 200) {
                return format!("availability: the healthy node {node} is not ready: {response:?}");
            }
        }
        sleep(WRITE_EVERY * 4).await;
    }
}

/// Writes to all groups at all nodes in turn, without waiting for the responses.
async fn write_for(world: &Arc<World>, time: Duration) -> Vec<Write> {
    let nodes = &world.members();
    let catalog = world.catalog().expect("the cluster is founded");
    let namespace = &catalog.namespaces["default"];
    let group_of =
        |key: &String| catalog.group_of(slot_of(namespace.id, namespace.layout, key.as_bytes()));
    let keys = (0..200).map(|number| format!("available-{number}"));
    let keys: BTreeMap<_, _> = keys.map(|key| (group_of(&key), key)).collect();
    let targets = keys.values().flat_map(|key| nodes.iter().map(move |node| (*node, key)));
    let count = u32::try_from(time.as_millis() / WRITE_EVERY.as_millis()).unwrap();
    let write = async |(number, (node, key)): (u32, (u64, &String))| {
        sleep(WRITE_EVERY * number).await;
        let request = Request::put(format!("/v1/ns/default/keys/{key}"));
        let request = request.header("request-timeout", "2s");
        let request = request.body(Body::from(vec![b'x'; VALUE_BYTES])).unwrap();
        let sent = Instant::now();
        let response = timeout(Duration::from_secs(3), exchange(world, node, request)).await;
        let is_ok = matches!(&response, Ok(Ok(it)) if it.status < 300);
        if !is_ok {
            world
                .trace
                .log(&format!("node {node}: PUT {key} after {:?}: {response:?}", sent.elapsed()));
        }
        Write { node, sent, took: sent.elapsed(), is_ok }
    };
    join_all((0..count).zip(targets.cycle()).map(write)).await
}
