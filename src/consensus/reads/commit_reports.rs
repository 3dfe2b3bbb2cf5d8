//! Commit reports between nodes, from which `staleness` computes the maximum staleness of local
//! reads.
//!
//! Twice a second, each node requests from each other node the commit reports of all groups that
//! the other node leads: one small call per pair of nodes, whatever the number of groups. Request and reply also
//! carry the reports of `fitness`, so that these arrive as long as one of the two nodes can connect to the other.
//! The request also announces the epoch of the sender's catalog, for `catalog_copies`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};

use super::confirmations;
use crate::fitness::{FitnessReport, Lags, lags_to_tell, ms};
use crate::limits::{
    COMMIT_REPORTS_INTERVAL, COMMIT_REPORTS_WAIT_MAX, CONFIRMATION_WAIT_MAX,
    FIRST_COMMIT_REPORT_WAIT_MAX,
};
use crate::raft::check_quorum::has_lost_quorum;
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::reads::newest_commits::ConfirmedCommit;
use crate::rpc_channels::COMMIT_REPORTS;
use tetrarch_model::{GroupId, NodeId, codec};
use tetrarch_peer::limits::PEER_CALL_ROUND_TRIPS;
use tetrarch_peer::{Encoding, PeerError, Transport};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Instant, boxed};

/// A leader's commit index, and how recently a quorum confirmed the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitReport {
    /// The group.
    pub group: GroupId,
    /// The last committed entry.
    pub committed: u64,
    /// Microseconds from the last confirmation of this leader to the arrival of the request; 0 if the
    /// confirmation came later.
    pub age_us: u64,
}

const WHAT: &str = "commit reports";

/// A request for commit reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReportsRequest {
    /// The sender's report; `None` through a relay, which the receiver takes for the sender.
    pub(crate) fitness: Option<FitnessReport>,
    /// The epoch of the sender's catalog, if the receiver may fetch that; `None` through a relay.
    pub(crate) epoch: Option<u64>,
}

impl ReportsRequest {
    /// A flag that no node reads, the report, and whether the request is relayed. The epoch may follow.
    pub(crate) const ENCODING: Encoding<Self> = Encoding::new(
        |request| {
            let epoch = request.epoch.map(|epoch| codec::encode(&epoch, &[])).unwrap_or_default();
            codec::encode(&(false, &request.fitness, request.fitness.is_none()), &[&epoch])
        },
        |bytes| {
            let ((_, fitness, _), rest): ((bool, _, bool), _) = codec::decode(WHAT, bytes)?;
            let epoch = if rest.is_empty() { None } else { Some(codec::decode(WHAT, &rest)?.0) };
            Ok(Self { fitness, epoch })
        },
    );
}

/// The reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReportsReply {
    reports: Vec<CommitReport>,
    /// For how many milliseconds the sender has waited for confirmations, and its fitness. It is appended only if the
    /// request had a report.
    fitness: Option<(u32, FitnessReport)>,
    /// The sender's lagging replicas. They follow the fitness, unless there are none.
    lags: Lags,
}

impl ReportsReply {
    pub(crate) const ENCODING: Encoding<Self> = Encoding::new(
        |reply| {
            let Some(fitness) = &reply.fitness else { return codec::encode(&reply.reports, &[]) };
            let fitness = codec::encode(fitness, &[]);
            match reply.lags.is_empty() {
                true => codec::encode(&reply.reports, &[&fitness]),
                false => {
                    codec::encode(&reply.reports, &[&fitness, &codec::encode(&reply.lags, &[])])
                }
            }
        },
        |bytes| {
            let (reports, rest) = codec::decode(WHAT, bytes)?;
            if rest.is_empty() {
                return Ok(Self { reports, fitness: None, lags: Lags::new() });
            }
            let (fitness, rest) = codec::decode(WHAT, &rest)?;
            let lags = if rest.is_empty() { Lags::new() } else { codec::decode(WHAT, &rest)?.0 };
            Ok(Self { reports, fitness: Some(fitness), lags })
        },
    );
}

/// Answers the request of another node.
pub(crate) async fn answer(groups: &Groups, from: NodeId, request: ReportsRequest) -> ReportsReply {
    let asked = groups.env().clock.now();
    if let Some(epoch) = request.epoch {
        groups.catalog_copies.record_epoch(from, epoch);
    }
    let has_fitness = request.fitness.is_some();
    if let Some(report) = request.fitness {
        groups.fitness().disks.record_request(asked, from, report.is_disk_in_trouble);
        groups.fitness().record_report(asked, from, report);
    }
    let reports = local_commit_reports(groups).await;
    let waited = ms(groups.env().clock.now().since(asked));
    let fitness = has_fitness.then(|| (waited, groups.fitness_report()));
    ReportsReply { reports, fitness, lags: lags_to_tell(groups) }
}

/// Returns the reports of all groups that this node leads. Their ages count up to the call.
pub async fn local_commit_reports(groups: &Groups) -> Vec<CommitReport> {
    let asked = groups.env().clock.now();
    let mut led = groups.all();
    led.retain(|group| group.leader_term().is_some());
    confirmations::renew(groups, &led).await;
    led.iter().filter_map(|group| report(groups, group, asked)).collect()
}

fn report(groups: &Groups, group: &Group, asked: Instant) -> Option<CommitReport> {
    // A new leader has no claim until it has applied its first entry: it does not know before how far
    // the previous leader had committed.
    let claim = group.claim()?;
    let mut confirmed = confirmations::confirmed_at(groups, &claim)?;
    if planted::active(Bug::AgeTrustsLeaderLease) && !has_lost_quorum(group, groups.heartbeat()) {
        confirmed = asked;
    }
    let notices = group.flush_notices().pending().borrow();
    // Read after the confirmation: everything acknowledged or shown until then is at or below it.
    let committed = group.unconfirmed_index().ok()?.index;
    let confirmed = notices.covered_at(claim.leader, committed, confirmed)?;
    Some(CommitReport { group: group.id(), committed, age_us: micros(asked.since(confirmed)) })
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// The way of a request for reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Route {
    /// To this node.
    Local,
    /// Over the link to a node. The call also measures that link.
    Direct(NodeId),
    /// Around the link to a node.
    Relayed(NodeId),
}

/// Returns the ways on which reports are requested now. A link that is avoided but connected is still measured.
fn routes(groups: &Groups) -> Vec<Route> {
    let transport = groups.transport();
    let mut routes = Vec::new();
    for peer in groups.peer_verifier().other_members() {
        let has_relay = groups.detours().relay_to(peer).is_some();
        if has_relay {
            routes.push(Route::Relayed(peer));
        }
        if transport.is_connected(peer) && !(has_relay && transport.suspicion(peer).is_some()) {
            routes.push(Route::Direct(peer));
        }
    }
    routes.push(Route::Local);
    routes
}

/// Requests the reports of one node and records them. A peer that does not answer is asked again later.
async fn fetch(groups: &Groups, route: Route) {
    let requested_at = groups.env().clock.now();
    match route {
        Route::Local => record(groups, &local_commit_reports(groups).await, requested_at),
        Route::Direct(peer) => fetch_directly(groups, peer, requested_at).await,
        Route::Relayed(peer) => fetch_through_relay(groups, peer, requested_at).await,
    }
}

fn timeout(groups: &Groups, peer: NodeId) -> Duration {
    let near = COMMIT_REPORTS_WAIT_MAX.max(groups.heartbeat()) + CONFIRMATION_WAIT_MAX;
    groups.detours().time_limit(&[peer], near, PEER_CALL_ROUND_TRIPS)
}

async fn fetch_through_relay(groups: &Groups, peer: NodeId, requested_at: Instant) {
    if !groups.is_relayed(peer) {
        return;
    }
    let timeout = timeout(groups, peer);
    groups.detours().verify(peer, timeout).await;
    fetch_unmeasured(groups, peer, requested_at, timeout).await;
}

/// Requests the reports of a peer on any way, without an effect on the fitness.
async fn fetch_unmeasured(groups: &Groups, peer: NodeId, requested_at: Instant, timeout: Duration) {
    let request = ReportsRequest { fitness: None, epoch: None };
    if let Ok(reply) = COMMIT_REPORTS.call(groups.detours(), peer, &request, timeout).await {
        record(groups, &reply.reports, requested_at);
    }
}

async fn fetch_directly(groups: &Groups, peer: NodeId, requested_at: Instant) {
    let timeout = timeout(groups, peer);
    let fitness = groups.fitness();
    let epoch = groups.catalog_copies.announcement();
    let request = ReportsRequest { fitness: Some(groups.fitness_report()), epoch };
    fitness.meter.lock().call_began(requested_at, peer);
    let result = COMMIT_REPORTS.call(groups.transport().as_ref(), peer, &request, timeout).await;
    let now = groups.env().clock.now();
    let is_timeout =
        matches!(result, Err(PeerError::Unknown { .. })) && now.since(requested_at) >= timeout;
    if let Ok(reply) = result {
        record(groups, &reply.reports, requested_at);
        if let Some((waited, report)) = reply.fitness {
            fitness.lags.record(peer, reply.lags);
            fitness.meter.lock().call_answered(now, peer, Duration::from_millis(waited.into()));
            return fitness.record_report(now, peer, report);
        }
    }
    fitness.meter.lock().call_ended(now, peer, is_timeout);
}

fn record(groups: &Groups, reports: &[CommitReport], requested_at: Instant) {
    for report in reports {
        // A moment before this node's clock began cannot be represented.
        let age = report.age_us.checked_mul(1000);
        let instant = age.and_then(|age| requested_at.0.checked_sub(age));
        let Some(at) = instant.map(Instant) else { continue };
        let commit = ConfirmedCommit { index: report.committed, at };
        groups.newest_commits().record(report.group, commit);
        if let Some(group) = groups.group(report.group) {
            group.staleness().record_report(report.committed, at);
        }
    }
}

/// Requests the reports at once for the replicas that know a leader, but have not had one yet. A status would
/// otherwise call each new replica lagging until the next interval.
#[boxed]
pub async fn confirm_new_replicas(groups: &Groups) {
    let mut unconfirmed = groups.all();
    unconfirmed.retain(|group| group.staleness().newest().is_none());
    let leaders: BTreeSet<NodeId> = unconfirmed.iter().filter_map(|group| group.leader()).collect();
    let requested_at = groups.env().clock.now();
    let fetches = leaders.into_iter().map(async |leader| {
        if leader == groups.node() {
            fetch(groups, Route::Local).await;
        } else {
            fetch_unmeasured(groups, leader, requested_at, FIRST_COMMIT_REPORT_WAIT_MAX).await;
        }
    });
    if tokio::time::timeout(FIRST_COMMIT_REPORT_WAIT_MAX, join_all(fetches)).await.is_err() {
        tracing::debug!("a new replica has no commit report yet");
    }
}

/// Forgets the confirmations of replicas that have left this node, and the commits of dropped groups.
fn forget_removed_groups(groups: &Groups) {
    groups.confirmations.retain(|id| groups.group(id).is_some());
    let catalog = groups.catalog().borrow().clone();
    if let Some(catalog) = catalog {
        groups.newest_commits().forget_dropped(&catalog);
    }
}

/// Requests the reports of all nodes, for ever. A node that does not answer delays no other.
pub async fn run(groups: Arc<Groups>) {
    let mut tick = tokio::time::interval(COMMIT_REPORTS_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (groups, mut unanswered, mut fetches) =
        (&*groups, BTreeSet::new(), FuturesUnordered::new());
    loop {
        tokio::select! {
            biased;
            Some(route) = fetches.next() => {
                unanswered.remove(&route);
            }
            _ = tick.tick() => {
                forget_removed_groups(groups);
                for route in routes(groups).into_iter().filter(|route| unanswered.insert(*route)) {
                    fetches.push(async move {
                        fetch(groups, route).await;
                        route
                    });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
