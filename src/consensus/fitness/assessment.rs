//! Turns the reports of all nodes into what this node acts on: sick nodes, and relays. Pure.
//!
//! Promises: an assessment changes only when an action should, so that a task can wait for it. A relay is a node that
//! has reported a working link to the target *after* this node lost its own, so a dead target has none.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::backoff::Episodes;
use super::diagnosis::{Diagnosis, Reports, Symptom};
use super::limits::{
    OUTAGE_BACKOFF, REPORT_AGE_MAX, SLOWNESS_BACKOFF, SUSPICION_SKEW_MAX, TRANSFER_GRACE,
};
use super::report::FitnessReport;
use tetrarch_model::NodeId;
use tetrarch_peer::Suspicion;
use tetrarch_runtime::{CollectBTree, Instant};

/// What a node concludes about the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assessment {
    /// The nodes with a symptom. This node may be one of them.
    pub nodes: BTreeMap<NodeId, Diagnosis>,
    /// For each node that this one does not reach, a node that does.
    pub relays: BTreeMap<NodeId, NodeId>,
    /// The unfit nodes whose groups are taken over.
    pub(crate) overdue: BTreeSet<NodeId>,
}

impl Assessment {
    /// Returns whether other nodes should lead instead of this one, for another reason than a stalled or full disk.
    pub fn is_unfit(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|diagnosis| diagnosis.symptom.is_unfit())
    }

    /// Returns whether this node gets a leader's entries late or never, although the leader can take its requests.
    pub fn is_cut_off(&self, node: NodeId, leader: NodeId) -> bool {
        self.relays.contains_key(&leader)
            || self.nodes.get(&node).is_some_and(|it| it.symptom == Symptom::Unreachable)
    }

    /// Returns the sick nodes with the names of their symptoms.
    pub(crate) fn symptoms(&self) -> BTreeMap<NodeId, &'static str> {
        self.nodes.iter().filter_map(|(node, it)| Some((*node, it.symptom.name()?))).collect_btree()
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
}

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
}

impl Assessor {
    /// Records a node's report, or that it sends none. Returns whether it names other broken links than the last.
    pub(super) fn record(
        &mut self,
        now: Instant,
        from: NodeId,
        report: Option<FitnessReport>,
    ) -> bool {
        let before = self.reports.remove(&from).unwrap_or_default().1;
        let Some(report) = report else { return false };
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
        self.reports.get(&node).is_some_and(|(at, it)| it.is_unfit && is_valid(now, *at))
    }

    pub(super) fn stable_from(&self, node: NodeId) -> Option<Instant> {
        self.outages.stable_from(node).max(self.slowness.stable_from(node))
    }

    /// Returns the assessment that follows the one `before`.
    pub(super) fn assess(
        &mut self,
        view: &View,
        before: &Assessment,
        distance: impl Fn(NodeId) -> Option<Duration>,
    ) -> Assessment {
        let now = view.now;
        self.reports.retain(|node, _| view.members.contains_key(node));
        let others = self.reports.iter().filter(|(_, (at, _))| is_valid(now, *at));
        let valid = others.map(|(node, (_, report))| (*node, report));
        let valid = valid.chain([(view.node, &view.own)]).collect_btree();
        let reports = Reports { members: &view.members, valid };
        let mut next =
            Assessment { nodes: diagnoses(view, &reports, before), ..Default::default() };
        let is_overdue = |it: &Diagnosis| {
            it.symptom.is_unfit()
                && (!it.symptom.is_slowness() || now.since(it.since) >= TRANSFER_GRACE)
        };
        next.overdue.extend(next.nodes.iter().filter(|(_, it)| is_overdue(it)).map(|(id, _)| *id));
        for node in view.suspected_since.keys() {
            let relays = self.relays(view, *node).filter(|relay| !next.is_unfit(*relay));
            let nearest = relays.min_by_key(|relay| distance(*relay));
            next.relays.extend(nearest.map(|relay| (*node, relay)));
        }
        self.record_episodes(view, &next);
        next
    }

    /// Returns the nodes that are known to reach a suspected one.
    fn relays<'a>(&'a self, view: &'a View, to: NodeId) -> impl Iterator<Item = NodeId> + 'a {
        let reported_from = match view.suspected_since.get(&to) {
            Some((_, since)) if !view.hears(to) => *since + SUSPICION_SKEW_MAX,
            _ => Instant::default(),
        };
        let reaches = move |(node, (at, report)): &(&NodeId, &(Instant, FitnessReport))| {
            *at >= reported_from
                && is_valid(view.now, *at)
                && view.suspicion(**node).is_none()
                && report.broken_links().all(|(other, _)| other != to)
        };
        self.reports.iter().filter(reaches).map(|(node, _)| *node)
    }

    fn record_episodes(&mut self, view: &View, assessment: &Assessment) {
        let symptom = |node: &NodeId| assessment.nodes.get(node).map(|it| it.symptom);
        // A restart is no reason to wait.
        let is_out = |node: &NodeId| {
            view.suspicion(*node) == Some(Suspicion::Silent)
                || matches!(symptom(node), Some(Symptom::Unreachable | Symptom::CannotConnect))
        };
        let is_slow = |node: &NodeId| symptom(node).is_some_and(Symptom::is_slowness);
        let members = || view.members.keys().copied();
        self.outages.record(view.now, &members().filter(is_out).collect_btree(), OUTAGE_BACKOFF);
        self.slowness.record(
            view.now,
            &members().filter(is_slow).collect_btree(),
            SLOWNESS_BACKOFF,
        );
    }
}

fn is_valid(now: Instant, received: Instant) -> bool {
    now.since(received) < REPORT_AGE_MAX
}

fn diagnoses(
    view: &View,
    reports: &Reports<'_>,
    before: &Assessment,
) -> BTreeMap<NodeId, Diagnosis> {
    // A node that hears no majority cannot tell a firewall from the death of the others.
    let heard = reports.voters().filter(|node| view.hears(*node)).count();
    let hears_majority = heard * 2 > reports.voters().count();
    let was_slow = |node| before.nodes.get(&node).is_some_and(|it| it.symptom.is_slowness());
    let diagnosis = |(node, (found, time_ms)): (NodeId, (Symptom, u32))| {
        let is_outage = matches!(found, Symptom::Unreachable | Symptom::CannotConnect);
        let is_absent = is_outage && !(hears_majority && view.hears(node));
        let symptom = if is_absent { Symptom::Absent } else { found };
        let goes_on = |it: &&Diagnosis| {
            it.symptom == symptom || (it.symptom.is_slowness() && symptom.is_slowness())
        };
        let first = Diagnosis { symptom, since: view.now, time_ms };
        (node, Diagnosis { symptom, ..*before.nodes.get(&node).filter(goes_on).unwrap_or(&first) })
    };
    reports.diagnose(was_slow).into_iter().map(diagnosis).collect_btree()
}

#[cfg(test)]
mod tests {
    use super::super::report::Link;
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn at(ms: u64) -> Instant {
        Instant::default() + Duration::from_millis(ms)
    }

    fn without(node: Option<NodeId>) -> FitnessReport {
        let links = node.into_iter().map(|node| (node, Link::Down)).collect();
        FitnessReport { links, ..FitnessReport::default() }
    }

    /// Returns the assessment of node 1, which suspects node 3 from the start on, or not.
    fn assess(assessor: &mut Assessor, ms: u64, suspicion: Option<Suspicion>) -> Assessment {
        let view = View {
            now: at(ms),
            node: NODES[0],
            own: without(suspicion.map(|_| NODES[2])),
            members: NODES.map(|node| (node, true)).into(),
            suspected_since: suspicion.map(|why| (NODES[2], (why, at(0)))).into_iter().collect(),
        };
        assessor.assess(&view, &Assessment::default(), |_| None)
    }

    #[test]
    fn relay_has_reached_the_target_after_the_suspicion() {
        let (mut assessor, silent) = (Assessor::default(), Some(Suspicion::Silent));
        let mut relay_after = |ms, report| {
            assessor.record(at(ms), NODES[1], report);
            assess(&mut assessor, ms, silent).relays.get(&NODES[2]).copied()
        };
        assert_eq!(relay_after(100, Some(without(None))), None);
        assert_eq!(relay_after(600, Some(without(None))), Some(NODES[1]));
        assert_eq!(relay_after(700, Some(without(Some(NODES[2])))), None);
        assert_eq!(relay_after(800, None), None, "a released node");
    }

    #[test]
    fn dead_node_is_absent_and_returns_without_a_wait() {
        for (why, symptom, waits) in [
            (Suspicion::Dead, Symptom::Absent, false),
            (Suspicion::Unreachable, Symptom::Unreachable, true),
        ] {
            let mut assessor = Assessor::default();
            assessor.record(at(0), NODES[1], Some(without(Some(NODES[2]))));
            let found = assess(&mut assessor, 0, Some(why));
            assert_eq!(found.nodes[&NODES[2]].symptom, symptom);
            assert_eq!(assessor.stable_from(NODES[2]).is_some(), waits);
        }
    }
}
