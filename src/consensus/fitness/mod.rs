//! Decides which nodes are fit to lead. It finds gray failures: nodes that run, but only half work.
//!
//! Why it exists: a leader keeps its groups as long as its heartbeats arrive. They also arrive from a node to which
//! nobody can connect, whose link is saturated, or that gets 5 % of a CPU. Its keys are then down or slow, although
//! the other voters could serve them.
//!
//! ```text
//!   `meter`       each node times its calls and appends to every other node, its timers and its disk
//!   `report`      the result goes to all nodes, with the requests for commit reports and their replies
//!   `diagnosis`   each node compares all reports: who reaches a majority much worse than most nodes do?
//!   `assessment`  what follows: unfit nodes, relays around broken links, and when leadership may return
//! ```
//!
//! For example, nodes 1 and 2 each report that node 3 answers 400 ms later than it used to, and that the other one
//! answers on time. All three conclude that node 3 is unfit. It transfers its groups (`leader_balancer`), or else the
//! other two take them over (`takeover`). If all three were 400 ms late, nothing would move.
//!
//! Promises: **safety does not depend on anything here**; a wrong diagnosis costs a change of leader. Only a minority
//! of the voting nodes is diagnosed as unreachable or slow. Apart from that, a node is unfit while it reports that its
//! disk hangs or is full (`disks`).

mod assessment;
mod backoff;
mod diagnosis;
mod disks;
mod limits;
mod meter;
mod report;

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant as TokioInstant, sleep_until};

pub use assessment::Assessment;
pub use diagnosis::{Diagnosis, Symptom};
pub(crate) use report::{FitnessReport, ms};

use crate::raft::groups::Groups;
use assessment::Assessor;
use disks::DiskTrouble;
use limits::{SAMPLE_PAUSE_MAX, SAMPLE_PAUSE_MIN};
use meter::{Meter, Replication};
use tetrarch_model::NodeId;
use tetrarch_peer::Transport;
use tetrarch_placement::NodeState;
use tetrarch_runtime::{CollectBTree, Instant};

/// What a node knows of the fitness of all nodes.
#[derive(Debug, Default)]
pub(crate) struct Fitness {
    pub(crate) disks: DiskTrouble,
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

    /// Returns whether another node may be given leadership: neither it nor this node holds it unfit.
    pub(crate) fn is_fit(&self, now: Instant, node: NodeId) -> bool {
        let is_unfit = self.assessment().is_unfit(node);
        !is_unfit && self.disks.is_well(now, node) && !self.assessor.lock().declines(now, node)
    }

    /// Returns from when on a node that was silent or unfit may lead again, which may be in the future.
    pub(crate) fn stable_from(&self, node: NodeId) -> Option<Instant> {
        self.assessor.lock().stable_from(node)
    }

    /// Returns whether a node sends reports. Released nodes do not.
    pub(crate) fn has_report(&self, node: NodeId) -> bool {
        self.assessor.lock().report(node).is_some()
    }

    /// Records the report of another node, or that it sends none.
    pub(crate) fn record_report(&self, now: Instant, from: NodeId, report: Option<FitnessReport>) {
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

    /// Returns the first of these nodes that may lead, or else the first that is available; a relayed one comes last.
    pub(crate) fn best_successor(&self, nodes: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        nodes
            .filter(|node| self.is_available(*node))
            .min_by_key(|node| (self.transport().suspicion(*node).is_some(), !self.may_lead(*node)))
    }

    /// Returns whether an operator keeps leadership off a node.
    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.catalog().borrow().as_ref().is_some_and(|catalog| catalog.is_drained(node))
    }

    /// Returns this node's report.
    pub(crate) fn fitness_report(&self) -> FitnessReport {
        let (fitness, suspects) = (self.fitness(), self.transport().suspects().borrow().clone());
        let measured = fitness.meter.lock().report(self.env().clock.now(), &suspects);
        FitnessReport {
            is_disk_in_trouble: fitness.disks.reports_trouble(),
            is_unfit: fitness.assessment().is_unfit(self.node()),
            ..measured
        }
    }
}

/// Measures and assesses, for ever.
pub async fn run(groups: &Groups) {
    let (fitness, mut suspects) = (groups.fitness(), groups.transport().suspects());
    // A fixed interval could be in step with the pauses of a throttled process, and never meet one.
    let next = || {
        let spread = u64::from(ms(SAMPLE_PAUSE_MAX - SAMPLE_PAUSE_MIN));
        TokioInstant::now()
            + SAMPLE_PAUSE_MIN
            + Duration::from_millis(groups.env().rng.below(spread))
    };
    groups.metrics().set_sick_nodes(groups.node(), &Assessment::default());
    let mut due = next();
    loop {
        tokio::select! {
            biased;
            () = sleep_until(due) => {
                sample(groups, due.elapsed());
                due = next();
            }
            Ok(()) = suspects.changed() => {}
            () = fitness.has_news.notified() => {}
        }
        assess(groups);
    }
}

/// Takes one sample of everything that is measured. `stall` is how late this node's timer was.
fn sample(groups: &Groups, stall: Duration) {
    let (fitness, transport) = (groups.fitness(), groups.transport());
    let (members, now) = (groups.peer_verifier().other_members(), groups.env().clock.now());
    let mut peers: BTreeMap<NodeId, Replication> =
        members.iter().map(|node| (*node, Replication::default())).collect_btree();
    for group in groups.all().iter().filter(|group| group.is_leader()) {
        for (follower, waited, bytes) in group.followers().take_replication() {
            let Some(all) = peers.get_mut(&follower) else { continue };
            // A leader does not wait for its own disk, so a follower's disk says nothing about it as a leader.
            let on_disk = fitness.assessor.lock().report(follower).map(FitnessReport::append_time);
            all.waited = all.waited.max(waited.saturating_sub(on_disk.unwrap_or(Duration::MAX)));
            all.bytes += bytes;
            // A follower that was current on this connection does not catch up: it falls behind.
            let connected = transport.connected_since(follower).map(|since| now.since(since));
            all.is_catching_up |= group.lacks_entries(follower)
                && connected.is_some_and(|time| !group.followers().was_current(follower, time));
        }
    }
    let catalog = groups.catalog().borrow().clone();
    let voters = members.iter().filter(|it| catalog.as_ref().is_some_and(|c| !c.is_reader(**it)));
    let distances = voters.map(|node| transport.shortest_round_trip(*node).unwrap_or_default());
    let (distances, write_time) = (distances.collect(), groups.log().take_write_time());
    let mut meter = fitness.meter.lock();
    meter.sample_machine(stall, write_time, distances);
    meter.sample_peers(now, &peers);
}

fn assess(groups: &Groups) {
    let Some(catalog) = groups.catalog().borrow().clone() else { return };
    let (fitness, own) = (groups.fitness(), groups.fitness_report());
    let suspected_since = fitness.meter.lock().suspected_since();
    // A dead node that is being replaced would count against every majority.
    let votes = |id, state| {
        !catalog.is_reader(id) && (state == NodeState::Active || !suspected_since.contains_key(&id))
    };
    let view = assessment::View {
        now: groups.env().clock.now(),
        node: groups.node(),
        own,
        members: catalog.present_nodes().map(|(id, it)| (id, votes(id, it.state))).collect_btree(),
        suspected_since,
    };
    let distance = |node| groups.transport().distance(node);
    let before = fitness.assessment().clone();
    let assessment = fitness.assessor.lock().assess(&view, &before, distance);
    if assessment != before {
        assessment.log_changes(&before);
        groups.metrics().set_sick_nodes(groups.node(), &assessment);
        fitness.assessment.send_replace(assessment);
    }
}
