//! Decides which nodes are fit to lead. It finds gray failures: nodes that run, but are degraded.
//!
//! Why it exists: a leader keeps its groups as long as its heartbeats arrive. They also arrive from a node to which
//! nobody can connect, whose link is saturated, or that gets 5 % of a CPU. Its keys are then down or slow, although
//! the other voters could serve them.
//!
//! ```text
//!   `meter`       each node times its calls and appends to every other node, its timers and its disk
//!   `report`      the result goes to all nodes, with the requests for commit reports and their replies
//!   `diagnosis`   each node compares all reports: who reaches a majority much worse than most nodes do?
//!   `assessment`  what follows: which nodes are unfit for which group, relays, and when leadership may return
//!   `avoided_links`, `link_test`   which links half work, and are gone around until they pass a test
//!   `lag`         which replicas a group cannot rely on, and why
//! ```
//!
//! For example, nodes 1 and 2 each report that node 3 answers 400 ms later than it used to, and that the other one
//! answers on time. All three conclude that node 3 is unfit. It transfers its groups (`leader_balancer`), or else the
//! other two take them over (`takeover`). If all three were 400 ms late, nothing would move.
//!
//! Promises: **safety does not depend on anything here**; a wrong diagnosis costs a change of leader. Only a minority
//! of a group's voters is diagnosed as unreachable or slow. Apart from that, a node is unfit while it reports that its
//! disk hangs or is full (`disks`).

mod assessment;
mod avoided_links;
mod backoff;
mod diagnosis;
mod disks;
mod lag;
mod limits;
mod link_test;
mod meter;
mod report;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant as TokioInstant, sleep_until};

pub use assessment::Assessment;
pub use diagnosis::{Diagnosis, Symptom};
pub(crate) use lag::lags_to_tell;
pub use lag::{Lag, LagCause, Lags};
pub(crate) use report::{FitnessReport, ms};

use crate::raft::groups::Groups;
use assessment::{Assessor, GroupsByVoters};
use avoided_links::LinkTest;
use disks::DiskTrouble;
use lag::LagTracker;
use limits::{DEGRADED_DELAY_MS, ROUND_TRIP_STEP, SAMPLE_PAUSE_MAX, SAMPLE_PAUSE_MIN};
use meter::{Meter, Replication};
use report::{Delay, Link};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Transport;
use tetrarch_peer::limits::PEER_ROUND_TRIP_COUNTED_MAX;
use tetrarch_placement::{Catalog, NodeState};
use tetrarch_runtime::{CollectBTree, Instant};

/// What a node knows of the fitness of all nodes.
#[derive(Debug, Default)]
pub(crate) struct Fitness {
    pub(crate) disks: DiskTrouble,
    pub(crate) lags: LagTracker,
    pub(crate) meter: Mutex<Meter>,
    assessor: Mutex<Assessor>,
    assessment: watch::Sender<Assessment>,
    /// Notified when a report names other broken links than the one before.
    has_news: Notify,
}

impl Fitness {
    /// Watches the assessment.
    pub(crate) fn watch(&self) -> watch::Receiver<Assessment> {
        self.assessment.subscribe()
    }

    /// Returns the assessment.
    pub(crate) fn assessment(&self) -> watch::Ref<'_, Assessment> {
        self.assessment.borrow()
    }

    /// Returns whether another node may be given leadership: neither that node nor this one considers it unfit.
    pub(crate) fn is_fit(&self, now: Instant, node: NodeId) -> bool {
        let is_unfit = self.assessment().is_unfit(node);
        !is_unfit && self.disks.is_well(now, node) && !self.assessor.lock().declines(now, node)
    }

    /// Returns from when on a node that was silent or unfit may lead again, which may be in the future.
    pub(crate) fn stable_from(&self, node: NodeId) -> Option<Instant> {
        self.assessor.lock().stable_from(node)
    }

    /// Returns how many links another node reports as late or broken. That shows slowness before a diagnosis does.
    pub(crate) fn bad_links(&self, node: NodeId) -> usize {
        self.assessor.lock().report(node).map_or(0, FitnessReport::bad_links)
    }

    /// Records the report of another node.
    pub(crate) fn record_report(&self, now: Instant, from: NodeId, report: FitnessReport) {
        if self.assessor.lock().record(now, from, report) {
            self.has_news.notify_one();
        }
    }
}

impl Groups {
    /// Watches which nodes are unfit, and which links are broken.
    pub fn assessment(&self) -> watch::Receiver<Assessment> {
        self.fitness().watch()
    }

    /// Returns whether another node is reached, directly or through a relay, and not known to have disk trouble.
    pub fn is_available(&self, node: NodeId) -> bool {
        let transport = self.detours();
        let answers = transport.is_connected(node) && transport.suspicion(node).is_none();
        answers && self.fitness().disks.is_well(self.env().clock.now(), node)
    }

    /// Returns whether another node is available, fit and not drained.
    pub fn may_lead(&self, node: NodeId) -> bool {
        self.is_available(node)
            && self.fitness().is_fit(self.env().clock.now(), node)
            && !self.is_drained(node)
    }

    /// Returns whether another node is available and fit, also among the voters of a group. It may be drained.
    pub(crate) fn is_fit_for(&self, group: GroupId, node: NodeId) -> bool {
        let is_unfit = self.fitness().assessment().unfitness(group, node).is_some();
        !is_unfit && self.is_available(node) && self.fitness().is_fit(self.env().clock.now(), node)
    }

    /// Returns whether another node is fit for a group, and not drained.
    pub(crate) fn may_lead_group(&self, group: GroupId, node: NodeId) -> bool {
        self.is_fit_for(group, node) && !self.is_drained(node)
    }

    /// Returns the first of these nodes that may lead, or else the first that is available; a relayed one comes last.
    pub(crate) fn best_successor(&self, nodes: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        nodes
            .filter(|node| self.is_available(*node))
            .min_by_key(|node| (self.is_relayed(*node), !self.may_lead(*node)))
    }

    /// Returns whether messages to another node go around the direct link.
    pub(crate) fn is_relayed(&self, node: NodeId) -> bool {
        self.detours().relay_to(node).is_some()
    }

    /// Returns whether an operator keeps leadership off a node.
    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.catalog().borrow().as_ref().is_some_and(|catalog| catalog.is_drained(node))
    }

    /// Returns this node's report.
    pub(crate) fn fitness_report(&self) -> FitnessReport {
        let fitness = self.fitness();
        let suspects = self.transport().suspects().borrow().clone();
        let mut report = fitness.meter.lock().report(self.env().clock.now(), &suspects);
        report.is_disk_in_trouble = fitness.disks.reports_trouble();
        let assessment = fitness.assessment();
        report.is_unfit = assessment.is_unfit(self.node());
        for node in assessment.degraded_links.keys().filter(|node| !suspects.contains_key(node)) {
            let delay = Delay { high_ms: DEGRADED_DELAY_MS, low_ms: DEGRADED_DELAY_MS };
            report.links.insert(*node, Link::Late(delay));
        }
        report
    }
}

/// Measures and assesses, for ever.
pub async fn run(groups: &Groups) {
    let fitness = groups.fitness();
    let mut suspects = groups.transport().suspects();
    groups.metrics().set_assessment(groups.node(), &Assessment::default());
    let mut due = next_sample_time(groups);
    let mut link_tests = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            () = sleep_until(due) => {
                sample(groups, due.elapsed());
                due = next_sample_time(groups);
            }
            Ok(()) = suspects.changed() => {}
            () = fitness.has_news.notified() => {}
            Some((node, has_passed)) = link_tests.next() => {
                let now = groups.env().clock.now();
                fitness.assessor.lock().avoided_links.record_test(now, node, has_passed);
            }
        }
        for test in assess(groups) {
            link_tests.push(async move { (test.node, link_test::passes(groups, test).await) });
        }
    }
}

/// Returns a random time for the next sample. A fixed interval could be in step with the pauses of a throttled process,
/// and never meet one.
fn next_sample_time(groups: &Groups) -> TokioInstant {
    let spread_ms = u64::from(ms(SAMPLE_PAUSE_MAX - SAMPLE_PAUSE_MIN));
    let earliest = TokioInstant::now() + SAMPLE_PAUSE_MIN;
    earliest + Duration::from_millis(groups.env().rng.below(spread_ms))
}

/// Takes one sample of everything that is measured. `stall` is how late this node's timer was.
fn sample(groups: &Groups, stall: Duration) {
    let members = groups.peer_verifier().other_members();
    let now = groups.env().clock.now();
    let peers = take_replication(groups, &members, now);
    let distances = round_trips_to_voters(groups, &members);
    let write_time = groups.log().take_write_time();
    let mut meter = groups.fitness().meter.lock();
    meter.sample_machine(stall, write_time, distances);
    meter.sample_peers(now, &peers);
}

/// Returns how the groups led here have replicated to each member since the last sample.
fn take_replication(
    groups: &Groups,
    members: &[NodeId],
    now: Instant,
) -> BTreeMap<NodeId, Replication> {
    let fitness = groups.fitness();
    let transport = groups.transport();
    let mut peers: BTreeMap<NodeId, Replication> =
        members.iter().map(|node| (*node, Replication::default())).collect_btree();
    for group in groups.all().iter().filter(|group| group.is_leader()) {
        for (follower, waited, bytes) in group.followers().take_replication() {
            let Some(peer) = peers.get_mut(&follower) else { continue };
            // A leader does not wait for its own disk, so a follower's disk says nothing about it as a leader.
            let on_disk = fitness.assessor.lock().report(follower).map(FitnessReport::append_time);
            peer.waited = peer.waited.max(waited.saturating_sub(on_disk.unwrap_or(Duration::MAX)));
            peer.bytes += bytes;
            // A follower that was current on this connection does not catch up: it falls behind.
            let connected = transport.connected_since(follower).map(|since| now.since(since));
            peer.is_catching_up |= group.lacks_entries(follower)
                && connected.is_some_and(|time| !group.followers().was_current(follower, time));
        }
    }
    peers
}

/// Returns the shortest round trip to each member that is not a read replica.
fn round_trips_to_voters(groups: &Groups, members: &[NodeId]) -> Vec<Duration> {
    let Some(catalog) = groups.catalog().borrow().clone() else { return Vec::new() };
    let voters = members.iter().filter(|node| !catalog.is_reader(**node));
    voters.map(|node| groups.transport().shortest_round_trip(*node).unwrap_or_default()).collect()
}

/// Publishes a new assessment. Returns the links to test.
fn assess(groups: &Groups) -> Vec<LinkTest> {
    let Some(catalog) = groups.catalog().borrow().clone() else { return Vec::new() };
    let fitness = groups.fitness();
    let view = view(groups, &catalog);
    let before = fitness.assessment().clone();
    let by_voters = || groups_by_voters(&catalog, groups.node());
    let (assessment, tests) = fitness.assessor.lock().assess(&view, &before, by_voters);
    if assessment != before {
        assessment.log_changes(&before);
        groups.metrics().set_assessment(groups.node(), &assessment);
        fitness.assessment.send_replace(assessment);
    }
    tests
}

/// Collects what this node knows without the reports of others.
fn view(groups: &Groups, catalog: &Catalog) -> assessment::View {
    let transport = groups.transport();
    let own = groups.fitness_report();
    let suspected_since = groups.fitness().meter.lock().suspected_since();
    let mut members = BTreeMap::new();
    let mut distances = BTreeMap::new();
    let mut longest = Duration::ZERO;
    for (node, entry) in catalog.present_nodes() {
        let answers = !suspected_since.contains_key(&node);
        // A dead node that is being replaced would count against every majority.
        let votes = !catalog.is_reader(node) && (entry.state == NodeState::Active || answers);
        members.insert(node, votes);
        if answers && node != groups.node() {
            distances.extend(transport.distance(node).map(|distance| (node, distance)));
            if votes && !groups.is_relayed(node) {
                let round_trip = transport.round_trip(node).unwrap_or_default();
                longest = longest.max(round_trip.min(PEER_ROUND_TRIP_COUNTED_MAX));
            }
        }
    }
    assessment::View {
        now: groups.env().clock.now(),
        node: groups.node(),
        own,
        members,
        suspected_since,
        distances,
        longest_round_trip: ROUND_TRIP_STEP * (ms(longest) / ms(ROUND_TRIP_STEP)),
    }
}

fn groups_by_voters(catalog: &Catalog, here: NodeId) -> GroupsByVoters {
    let mut groups = GroupsByVoters::new();
    for id in catalog.groups_on(here) {
        let Some(entry) = catalog.hosted_group(id) else { continue };
        groups.entry(entry.replicas.iter().copied().collect_btree()).or_default().push(id);
    }
    groups
}
