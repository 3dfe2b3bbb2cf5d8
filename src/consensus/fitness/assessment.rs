//! Turns the reports of all nodes into what this node acts on: sick nodes, unfit leaders, and relays. Pure.
//!
//! Each node *reports* the delays and broken links that it measures. A node is *sick* if it runs but is unreachable, or
//! has a slow link, CPU or disk. It is *unfit* if others should lead instead, and *overdue* once they should take its
//! groups over without waiting for a transfer. A *relay* forwards messages around a bad link.
//!
//! Health and readiness judge a node by the whole cluster. Whether it may lead a group depends on that group's voters:
//!
//! ```text
//!   in the cluster               among the voters of a group      may lead that group
//!   well                         slow, or reaches no majority     no
//!   reaches no majority          reaches a majority               yes
//!   has a slow link              late for none of them            yes
//! ```
//!
//! Promises: an assessment changes only when an action should, so that a task can wait for it. A relay is a node that
//! has reported a working link to the target *after* this node lost its own, so a dead target has none.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::avoided_links::{AvoidedLinks, LinkFacts, LinkTest};
use super::backoff::Episodes;
use super::diagnosis::{Diagnosis, Estimate, Finding, Reports, Symptom};
use super::limits::{
    DEGRADED_DELAY_MS, OUTAGE_BACKOFF, REPORT_AGE_MAX, SLOW_DELAY_MIN_MS, SLOWNESS_BACKOFF,
    SUSPICION_SKEW_MAX, TRANSFER_GRACE, TRANSFER_GRACE_ROUND_TRIPS,
};
use super::report::FitnessReport;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Suspicion;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{CollectBTree, Instant};

type Diagnoses = BTreeMap<NodeId, Diagnosis>;

/// What a node concludes about the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assessment {
    /// The nodes with a symptom. This node may be one of them.
    pub nodes: Diagnoses,
    /// For each group with a replica here whose voters see the nodes differently: the diagnoses that replace `nodes`.
    groups: BTreeMap<GroupId, Diagnoses>,
    /// For each node to which the link is broken or avoided, a node that reaches it.
    pub relays: BTreeMap<NodeId, NodeId>,
    /// The nodes to which the link connects but fails its tests or breaks repeatedly, and since when it is avoided.
    pub degraded_links: BTreeMap<NodeId, Instant>,
    /// The longest round trip to a voter on a link in use. It has a limit, and is rounded down so that it rarely changes.
    pub longest_round_trip: Duration,
}

impl Assessment {
    /// Returns whether a node is degraded or is absent, for another reason than a stalled or full disk.
    pub fn is_unfit(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|diagnosis| diagnosis.symptom.is_unfit())
    }

    /// Returns why other voters should lead a group instead of a node.
    pub(crate) fn unfitness(&self, group: GroupId, node: NodeId) -> Option<&Diagnosis> {
        self.of_group(group).get(&node).filter(|diagnosis| diagnosis.symptom.is_unfit())
    }

    /// Returns whether a node may be unfit for any group.
    pub(crate) fn may_be_unfit(&self, node: NodeId) -> bool {
        self.is_unfit(node)
            || self.groups.keys().any(|group| self.unfitness(*group, node).is_some())
    }

    /// Returns whether a group is to be taken over from a node.
    pub(crate) fn is_overdue(&self, group: GroupId, node: NodeId) -> bool {
        self.unfitness(group, node).is_some_and(|diagnosis| diagnosis.is_overdue)
    }

    /// Returns the nodes from which some groups may have to be taken over.
    pub(crate) fn overdue_nodes(&self) -> BTreeSet<NodeId> {
        let overdue = self.all_diagnoses().filter(|(_, diagnosis)| diagnosis.is_overdue);
        overdue.map(|(node, _)| *node).collect_btree()
    }

    fn of_group(&self, group: GroupId) -> &Diagnoses {
        self.groups.get(&group).unwrap_or(&self.nodes)
    }

    fn all_diagnoses(&self) -> impl Iterator<Item = (&NodeId, &Diagnosis)> {
        self.nodes.iter().chain(self.groups.values().flatten())
    }

    /// Returns whether this node gets a leader's entries late or never, although the leader can take its requests.
    /// `is_link_broken` is false for a link that is only avoided: entries then arrive on one way or the other.
    pub fn is_cut_off(&self, node: NodeId, leader: NodeId, is_link_broken: bool) -> bool {
        (is_link_broken && self.relays.contains_key(&leader))
            || self.nodes.get(&node).is_some_and(|own| own.symptom == Symptom::Unreachable)
    }

    /// Returns the sick nodes with the names of their symptoms.
    pub(crate) fn symptoms(&self) -> BTreeMap<NodeId, &'static str> {
        let named = |(node, found): (&NodeId, &Diagnosis)| Some((*node, found.symptom.name()?));
        self.nodes.iter().filter_map(named).collect_btree()
    }

    pub(super) fn log_changes(&self, before: &Self) {
        let (old, new) = (before.symptoms(), self.symptoms());
        for (node, symptom) in new.iter().filter(|(node, name)| old.get(node) != Some(name)) {
            let may_lead = !self.is_unfit(*node);
            tracing::warn!(%node, symptom, may_lead, "a node is sick");
        }
        for node in old.keys().filter(|node| !self.nodes.contains_key(node)) {
            tracing::info!(%node, "a node is not sick any more");
        }
        for (node, via) in self.relays.iter().filter(|(node, _)| !before.relays.contains_key(node))
        {
            tracing::warn!(%node, %via, "the link to a node is broken: relaying messages");
        }
        for node in
            self.degraded_links.keys().filter(|node| !before.degraded_links.contains_key(node))
        {
            tracing::warn!(%node, "the link to a node is degraded: avoiding it until it passes a test");
        }
        for node in
            before.degraded_links.keys().filter(|node| !self.degraded_links.contains_key(node))
        {
            tracing::info!(%node, "the link to a node is not degraded any more");
        }
    }
}

/// What a node knows by itself.
#[derive(Debug)]
pub(super) struct View {
    pub(super) now: Instant,
    pub(super) node: NodeId,
    pub(super) own: FitnessReport,
    /// The members, each with whether it votes.
    pub(super) members: BTreeMap<NodeId, bool>,
    pub(super) suspected_since: BTreeMap<NodeId, (Suspicion, Instant)>,
    /// The round trip to each distant node.
    pub(super) distances: BTreeMap<NodeId, Duration>,
    pub(super) longest_round_trip: Duration,
}

/// The groups with a replica on this node, by their voters.
pub(super) type GroupsByVoters = BTreeMap<BTreeSet<NodeId>, Vec<GroupId>>;

impl View {
    fn suspicion(&self, node: NodeId) -> Option<Suspicion> {
        self.suspected_since.get(&node).map(|(suspicion, _)| *suspicion)
    }

    /// Returns whether anything arrives from a node.
    fn hears(&self, node: NodeId) -> bool {
        matches!(self.suspicion(node), None | Some(Suspicion::Unreachable))
    }
}

/// The reports of the other nodes, and the history of the assessments.
#[derive(Debug, Default)]
pub(super) struct Assessor {
    reports: BTreeMap<NodeId, (Instant, FitnessReport)>,
    outages: Episodes,
    slowness: Episodes,
    pub(super) avoided_links: AvoidedLinks,
}

impl Assessor {
    /// Records a node's report. Returns whether it names other broken links than the last.
    pub(super) fn record(&mut self, now: Instant, from: NodeId, report: FitnessReport) -> bool {
        let before = self.reports.remove(&from).unwrap_or_default().1;
        let is_news = !report.broken_links().eq(before.broken_links());
        self.reports.insert(from, (now, report));
        is_news
    }

    /// Returns the last report of a node, however old it is.
    pub(super) fn report(&self, node: NodeId) -> Option<&FitnessReport> {
        self.reports.get(&node).map(|(_, report)| report)
    }

    /// Returns whether a node holds itself unfit, and would give a leadership back.
    pub(super) fn declines(&self, now: Instant, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|(at, report)| report.is_unfit && is_valid(now, *at))
    }

    /// Returns from when on a node counts as stable; `None` if it has been neither out nor slow lately.
    pub(super) fn stable_from(&self, node: NodeId) -> Option<Instant> {
        self.outages.stable_from(node).max(self.slowness.stable_from(node))
    }

    /// Returns the assessment that follows the one `before`, and the links that are to be tested now.
    pub(super) fn assess(
        &mut self,
        view: &View,
        before: &Assessment,
        groups: impl FnOnce() -> GroupsByVoters,
    ) -> (Assessment, Vec<LinkTest>) {
        self.reports.retain(|node, _| view.members.contains_key(node));
        let others = self.reports.iter().filter(|(_, (at, _))| is_valid(view.now, *at));
        let others = others.map(|(node, (_, report))| (*node, report));
        let valid: BTreeMap<_, _> = others.chain([(view.node, &view.own)]).collect_btree();
        let reports = Reports::new(&view.members, &valid);
        let mut next = Assessment {
            nodes: diagnoses(view, &reports, &before.nodes),
            longest_round_trip: view.longest_round_trip,
            ..Assessment::default()
        };
        if !reports.is_quiet() && !planted::active(Bug::FitnessIgnoresGroups) {
            next.groups = diagnoses_of_groups(view, &valid, &groups(), &next.nodes, before);
        }
        let links = self.link_facts(view, &reports, &next, before);
        let tests = self.avoided_links.update(view.now, &links);
        next.relays = self.avoided_links.relays(&links);
        next.degraded_links = self.avoided_links.degraded(&links);
        self.record_episodes(view, &next);
        (next, tests)
    }

    /// Returns the state of this node's links that are suspected, late or avoided.
    fn link_facts(
        &self,
        view: &View,
        reports: &Reports<'_>,
        next: &Assessment,
        before: &Assessment,
    ) -> BTreeMap<NodeId, LinkFacts> {
        let mut links = BTreeMap::new();
        for node in view.members.keys().copied() {
            let suspected_since = view.suspected_since.get(&node).map(|(_, since)| *since);
            let direct_ms = reports.delay(view.node, node, Estimate::High);
            let is_late = direct_ms >= SLOW_DELAY_MIN_MS;
            if suspected_since.is_none() && !is_late && !self.avoided_links.contains(node) {
                continue;
            }
            let detour_ms = |relay| {
                let first = reports.delay(view.node, relay, Estimate::High);
                first.max(reports.delay(relay, node, Estimate::High))
            };
            let candidates = self.relays(view, node).filter(|relay| !next.is_unfit(*relay));
            // A slow relay is accepted only if the direct link is suspected to be broken.
            let candidates = candidates
                .filter(|relay| suspected_since.is_some() || detour_ms(*relay) < DEGRADED_DELAY_MS);
            // Prefer a relay without delay, then the one in use, then the nearest.
            let relay = candidates.min_by_key(|relay| {
                let is_new = before.relays.get(&node) != Some(relay);
                (detour_ms(*relay) >= SLOW_DELAY_MIN_MS, is_new, view.distances.get(relay))
            });
            let facts = LinkFacts {
                suspected_since,
                has_ended: matches!(
                    view.suspicion(node),
                    Some(Suspicion::Dead | Suspicion::Stopped)
                ),
                relay,
                relay_reported_at: relay.and_then(|relay| Some(self.reports.get(&relay)?.0)),
                seems_slower_than_relay: is_late
                    && relay.is_some_and(|relay| detour_ms(relay) <= direct_ms / 2),
            };
            links.insert(node, facts);
        }
        links
    }

    /// Returns the nodes that are known to reach another one.
    fn relays<'a>(&'a self, view: &'a View, to: NodeId) -> impl Iterator<Item = NodeId> + 'a {
        let reported_from = match view.suspected_since.get(&to) {
            Some((_, since)) if !view.hears(to) => *since + SUSPICION_SKEW_MAX,
            _ => Instant::default(),
        };
        let reaches = move |(node, (at, report)): &(&NodeId, &(Instant, FitnessReport))| {
            **node != to
                && *at >= reported_from
                && is_valid(view.now, *at)
                && view.suspicion(**node).is_none()
                && report.broken_links().all(|(other, _)| other != to)
        };
        self.reports.iter().filter(reaches).map(|(node, _)| *node)
    }

    fn record_episodes(&mut self, view: &View, assessment: &Assessment) {
        // Only silence counts as an outage here: a node that has merely restarted need not wait before it leads again.
        let silent = view.suspected_since.iter().filter(|(_, (why, _))| *why == Suspicion::Silent);
        let mut out: BTreeSet<NodeId> = silent.map(|(node, _)| *node).collect_btree();
        let mut slow = BTreeSet::new();
        for (node, diagnosis) in assessment.all_diagnoses() {
            if matches!(diagnosis.symptom, Symptom::Unreachable | Symptom::CannotConnect) {
                out.insert(*node);
            } else if diagnosis.symptom.is_slowness() {
                slow.insert(*node);
            }
        }
        self.outages.record(view.now, &out, OUTAGE_BACKOFF);
        self.slowness.record(view.now, &slow, SLOWNESS_BACKOFF);
    }
}

fn is_valid(now: Instant, received: Instant) -> bool {
    now.since(received) < REPORT_AGE_MAX
}

/// Returns the diagnoses of the members that `reports` covers: the whole cluster, or the voters of one group.
fn diagnoses(view: &View, reports: &Reports<'_>, before: &Diagnoses) -> Diagnoses {
    // A node that hears no majority cannot tell a firewall from the death of the others.
    let heard = reports.voters().filter(|node| view.hears(*node)).count();
    let hears_majority = heard * 2 > reports.voters().count();
    let was_slow = |node| before.get(&node).is_some_and(|earlier| earlier.symptom.is_slowness());
    let mut diagnoses = Diagnoses::new();
    for (node, mut finding) in reports.diagnose(was_slow) {
        if finding.symptom.is_outage() && !(hears_majority && view.hears(node)) {
            finding.symptom = Symptom::Absent;
        }
        diagnoses.insert(node, continued(view, finding, before.get(&node)));
    }
    diagnoses
}

/// Returns the diagnosis of a finding. It keeps the start of an earlier one of the same kind.
fn continued(view: &View, finding: Finding, earlier: Option<&Diagnosis>) -> Diagnosis {
    let symptom = finding.symptom;
    let earlier = earlier.filter(|earlier| {
        earlier.symptom == symptom || (earlier.symptom.is_slowness() && symptom.is_slowness())
    });
    let since = earlier.map_or(view.now, |earlier| earlier.since);
    let time_ms = earlier.map_or(finding.time_ms, |earlier| earlier.time_ms);
    let grace = TRANSFER_GRACE + view.longest_round_trip * TRANSFER_GRACE_ROUND_TRIPS;
    let may_transfer = symptom.is_slowness() && view.now.since(since) < grace;
    Diagnosis { symptom, since, time_ms, is_overdue: symptom.is_unfit() && !may_transfer }
}

/// Returns the diagnoses for each group whose voters see a node otherwise than the cluster does.
fn diagnoses_of_groups(
    view: &View,
    valid: &BTreeMap<NodeId, &FitnessReport>,
    groups: &GroupsByVoters,
    of_cluster: &Diagnoses,
    before: &Assessment,
) -> BTreeMap<GroupId, Diagnoses> {
    let mut differing = BTreeMap::new();
    for (voters, ids) in groups {
        let Some(first) = ids.first() else { continue };
        let members = voters.iter().map(|voter| (*voter, true)).collect_btree();
        let reports = Reports::new(&members, valid);
        let mut found = of_cluster.clone();
        found.retain(|node, diagnosis| {
            !voters.contains(node) || concerns_voters(&reports, *node, diagnosis.symptom)
        });
        for (node, diagnosis) in diagnoses(view, &reports, before.of_group(*first)) {
            let is_known = found.get(&node).is_some_and(|known| known.symptom.is_unfit());
            if diagnosis.symptom.is_unfit() && !is_known {
                found.insert(node, diagnosis);
            }
        }
        if found != *of_cluster {
            differing.extend(ids.iter().map(|id| (*id, found.clone())));
        }
    }
    differing
}

/// Returns whether the voters of a group notice a symptom that a node has in the cluster.
fn concerns_voters(voters: &Reports<'_>, node: NodeId, symptom: Symptom) -> bool {
    if symptom.is_outage() {
        !voters.reaches_majority(node)
    } else {
        symptom != Symptom::SlowLink || !voters.is_on_time_for_all(node)
    }
}

#[cfg(test)]
mod tests;
