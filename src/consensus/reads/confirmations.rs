//! When a quorum last confirmed each leader on this node, for its commit reports.
//!
//! Promises: no later leader was elected before the moment of a confirmation. It is the moment at
//! which a question was sent, however late the answers came, and each answer belongs to that
//! question alone. openraft's time of the last acknowledgement is of another clock, and stands still
//! in a quiesced group. Relies on: `check_leader`, and the quiesce heartbeat for a quiesced
//! group, to which a replica agrees only if it has not begun to store a later vote.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use super::check_leader::{LeadershipCheck, LeadershipClaim};
use crate::limits::{CONFIRMATION_REUSE_MAX, CONFIRMATION_WAIT_MAX};
use crate::quiesce::messages::LeaderTerm;
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::types::LeaderId;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::Instant;

/// The start of the newest successful leadership check of each group. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Confirmations(Arc<Mutex<BTreeMap<GroupId, (LeaderId, Instant)>>>);

impl Confirmations {
    fn record(&self, group: GroupId, leader: LeaderId, began: Instant) {
        let mut all = self.0.lock();
        let newest = all.entry(group).or_insert((leader, began));
        *newest = (leader, began).max(*newest);
    }

    fn of(&self, claim: &LeadershipClaim) -> Option<Instant> {
        let (leader, began) = *self.0.lock().get(&claim.group)?;
        (leader == claim.leader).then_some(began)
    }

    /// Forgets the groups that have left this node. A replica that returns is checked again before it reports.
    pub(super) fn retain(&self, is_here: impl Fn(GroupId) -> bool) {
        self.0.lock().retain(|group, _| is_here(*group));
    }
}

/// Returns when a quorum last confirmed a leader.
pub(super) fn confirmed_at(groups: &Groups, claim: &LeadershipClaim) -> Option<Instant> {
    groups.confirmations.of(claim).max(agreed_at(groups, claim))
}

/// Returns when all other replicas last agreed to the leader of a quiesced group.
fn agreed_at(groups: &Groups, claim: &LeadershipClaim) -> Option<Instant> {
    let leader = LeaderTerm { term: claim.leader.term, node: NodeId(claim.leader.node_id) };
    groups.quiesce()?.confirmed(claim.group, leader)
}

/// Returns whether a leader has a confirmation that a report can use. A quiesced group needs no check
/// while its quiesce heartbeats are answered.
fn is_recent(groups: &Groups, claim: &LeadershipClaim, now: Instant) -> bool {
    let agreed = agreed_at(groups, claim).zip(groups.timing().quiesce);
    agreed.is_some_and(|(at, timing)| now.since(at) <= timing.heartbeat + CONFIRMATION_REUSE_MAX)
        || groups.confirmations.of(claim).is_some_and(|at| now.since(at) <= CONFIRMATION_REUSE_MAX)
}

/// Checks the leaders here that have no recent confirmation. Returns when all checks have ended, or
/// after [`CONFIRMATION_WAIT_MAX`]; a check that ends later serves the next report.
pub(super) async fn renew(groups: &Groups, replicas: &[Arc<Group>]) {
    let began = groups.env().clock.now();
    let checks = FuturesUnordered::new();
    for group in replicas {
        let Some(claim) = group.claim().filter(|claim| !is_recent(groups, claim, began)) else {
            continue;
        };
        let (group, confirmations) = (Arc::clone(group), groups.confirmations.clone());
        checks.push(async move {
            let leader = claim.leader;
            if group.check_for_report(claim).await == Ok(LeadershipCheck::Confirmed) {
                confirmations.record(group.id(), leader, began);
            }
        });
    }
    if checks.is_empty() {
        return;
    }
    let (running, ended) = tokio::sync::oneshot::channel::<()>();
    groups.env().tasks.spawn("confirm leaders", async move {
        checks.collect::<()>().await;
        drop(running);
    });
    drop(tokio::time::timeout(CONFIRMATION_WAIT_MAX, ended).await);
}
