//! Moves leadership back to the preferred replicas: this node transfers the groups that it leads
//! for another node.
//!
//! `placement::transfers` decides, from what this leader knows: only to the preferred node,
//! only when that node has been connected for a while and has all entries, and only a few at a
//! time. Each leader decides for its own groups, because only a leader knows how far its followers
//! are.
//!
//! A node that is unfit (see `fitness`) or drained leads nothing: `relief` transfers its groups away, and no node
//! transfers one back before it has worked for a while.

pub mod known;
mod relief;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::limits::{
    LEADER_BALANCE_IN_FLIGHT_MAX, LEADER_BALANCE_REST, LEADER_BALANCE_STABLE_MIN,
    LEADER_BALANCE_TICK,
};
use crate::raft::groups::Groups;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Transport;
use tetrarch_placement::{Catalog, MisplacedLeader, NodeState, TransferLimits, transfers};
use tetrarch_runtime::Instant;
use tetrarch_runtime::planted::{self, Bug};

/// Transfers groups to their preferred leaders, for ever.
pub async fn run(groups: Arc<Groups>) {
    tokio::join!(
        transfer_to_preferred(Arc::clone(&groups)),
        relief::run(Arc::clone(&groups)),
        crate::fitness::run(&groups),
        crate::disk_space::follow_others(&groups)
    );
}

async fn transfer_to_preferred(groups: Arc<Groups>) {
    let in_flight = Arc::new(AtomicUsize::new(0));
    let failed = Arc::new(Mutex::new(BTreeMap::new()));
    // A node that stops transfers its groups away and is still connected then, so the new leader
    // keeps them for a while.
    let mut led_since = BTreeMap::new();
    let limits = TransferLimits {
        stable_ms: u64::try_from(LEADER_BALANCE_STABLE_MIN.as_millis()).unwrap_or(u64::MAX),
        in_flight_max: LEADER_BALANCE_IN_FLIGHT_MAX,
    };
    let mut tick = tokio::time::interval(LEADER_BALANCE_TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let now = groups.env().clock.now();
        let leading: Vec<GroupId> =
            groups.all().iter().filter(|group| group.is_leader()).map(|group| group.id()).collect();
        led_since.retain(|id, _| leading.contains(id));
        for id in leading {
            led_since.entry(id).or_insert(now);
        }
        let led = led(&groups, &failed.lock(), &led_since);
        if led.is_empty() && in_flight.load(Ordering::Acquire) == 0 {
            tick.reset_after(LEADER_BALANCE_REST);
        }
        for (id, target) in transfers(&led, in_flight.load(Ordering::Acquire), &limits) {
            let Some(group) = groups.group(id) else { continue };
            in_flight.fetch_add(1, Ordering::AcqRel);
            // After a failed transfer the group waits as long as for a node that has just
            // reconnected.
            let failed = Arc::clone(&failed);
            let in_flight = Arc::clone(&in_flight);
            let transferred = groups.metrics().hand_overs.clone();
            let clock = Arc::clone(&groups.env().clock);
            groups.env().tasks.spawn("leader transfer", async move {
                let taken = group.transfer_leader(target).await;
                tracing::info!(group = %group.id(), %target, taken, "leadership transfer finished");
                if taken {
                    transferred.inc();
                } else {
                    failed.lock().insert(group.id(), clock.now());
                }
                in_flight.fetch_sub(1, Ordering::AcqRel);
            });
        }
    }
}

/// Returns whether a node leads a group no more: it is being replaced or removed, or its replica is. The planned
/// change then decides who leads next.
fn leaves(catalog: &Catalog, group: GroupId, node: NodeId) -> bool {
    let state = catalog.nodes.get(&node).map(|entry| entry.state);
    !matches!(state, Some(NodeState::Active | NodeState::Joining))
        || catalog.change_of(group).is_some_and(|it| it.remove == Some(node) && !it.is_cancelled)
}

type LeadingSince = BTreeMap<GroupId, Instant>;

fn led(groups: &Groups, failed: &LeadingSince, led_since: &LeadingSince) -> Vec<MisplacedLeader> {
    let Some(catalog) = groups.catalog().borrow().clone() else { return Vec::new() };
    let (node, now) = (groups.node(), groups.env().clock.now());
    // Between distant nodes a transfer lasts for several ticks.
    let away =
        groups.all().into_iter().filter(|group| group.is_leader() && !group.is_transferring());
    away.filter_map(|group| {
        let preferred = catalog.hosted_group(group.id())?.preferred;
        if preferred == node || leaves(&catalog, group.id(), preferred) {
            return None;
        }
        let is_checked = !planted::active(Bug::LeadershipReturnsUnchecked);
        // The planner prefers a drained node where all voters are drained.
        let is_worse = !groups.is_fit_for(group.id(), preferred)
            || (catalog.is_drained(preferred) && !catalog.is_drained(node));
        if is_worse && is_checked {
            return None;
        }
        let since = groups.detours().connected_since(preferred);
        let fit_since =
            since.max(failed.get(&group.id()).copied()).max(led_since.get(&group.id()).copied());
        let fit_since =
            fit_since.max(groups.fitness().stable_from(preferred).filter(|_| is_checked));
        let stable = fit_since.map_or(0, |since| now.since(since).as_millis());
        Some(MisplacedLeader {
            group: group.id(),
            preferred,
            target_matched: group.is_nearly_caught_up(preferred),
            target_connected: since.is_some(),
            target_stable_ms: u64::try_from(stable).unwrap_or(u64::MAX),
        })
    })
    .collect()
}
