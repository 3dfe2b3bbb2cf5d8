//! Finds the sick nodes in the reports of all nodes. Pure.
//!
//! A link is as bad as the worse of what its two ends report. A node's *score* is the delay within which it reaches a
//! majority, which is what its groups wait for. So one bad link makes neither of its ends sick. A node is sick if its
//! score is far above the median of all scores, in which a dead node counts as infinitely late.
//!
//! Promises: fewer than half of the voting nodes are unfit, since those up to the median never are. A link of which no
//! report is known counts as working.

use std::collections::BTreeMap;

use super::limits::{
    BUSY_DELAY_MIN_MS, DISTANT_MIN_MS, SLOW_DELAY_MIN_MS, SLOW_FACTOR, SLOW_WRITE_MIN_MS,
};
use super::report::{Delay, FitnessReport, Link};
use tetrarch_model::NodeId;
use tetrarch_runtime::{CollectBTree, Instant};

/// The delay of a link that is down.
const NEVER: u32 = u32::MAX;

/// What is wrong with a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Symptom {
    /// It has no contact with a majority: it is stopped, frozen or cut off.
    Absent,
    /// It runs, but the other nodes cannot connect to it.
    Unreachable,
    /// It runs, but cannot connect to the other nodes.
    CannotConnect,
    /// Its messages take much longer than those of the other nodes.
    SlowLink,
    /// Its tasks wait for a CPU.
    CpuStarved,
    /// Its log is written slowly. It stays fit, since a leader commits with the disks of its followers.
    SlowDisk,
    /// It has always been much farther from a majority than the other nodes. It stays fit.
    Distant,
}

impl Symptom {
    /// One symptom of each name.
    pub(crate) const SICK: [Self; 4] =
        [Self::Unreachable, Self::SlowLink, Self::CpuStarved, Self::SlowDisk];

    /// Returns the name in logs and metrics; `None` if the node is not sick.
    pub const fn name(self) -> Option<&'static str> {
        match self {
            Self::Unreachable | Self::CannotConnect => Some("unreachable"),
            Self::SlowLink => Some("slow_link"),
            Self::CpuStarved => Some("cpu_starved"),
            Self::SlowDisk => Some("slow_disk"),
            Self::Absent | Self::Distant => None,
        }
    }

    /// Returns whether other nodes should lead instead.
    pub const fn is_unfit(self) -> bool {
        !matches!(self, Self::SlowDisk | Self::Distant)
    }

    pub(super) const fn is_slowness(self) -> bool {
        matches!(self, Self::SlowLink | Self::CpuStarved)
    }
}

/// A symptom of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// The symptom.
    pub symptom: Symptom,
    /// Since when the node has been unfit, or else has had the symptom.
    pub since: Instant,
    /// The delay, the time of a write or the round trip at that time, in milliseconds.
    pub time_ms: u32,
}

/// The reports of a cluster.
#[derive(Debug)]
pub(super) struct Reports<'a> {
    /// The members, each with whether it votes.
    pub(super) members: &'a BTreeMap<NodeId, bool>,
    /// The reports that are valid, including this node's.
    pub(super) valid: BTreeMap<NodeId, &'a FitnessReport>,
}

impl Reports<'_> {
    /// Returns the symptom of each node that has one, with its time. A node that `was_slow` has lower thresholds.
    pub(super) fn diagnose(
        &self,
        was_slow: impl Fn(NodeId) -> bool,
    ) -> BTreeMap<NodeId, (Symptom, u32)> {
        let is_quiet = |it: &&FitnessReport| it.links.is_empty() && it.stall.high_ms == 0;
        let is_quiet = self.valid.values().all(is_quiet);
        let score = |node, of| if is_quiet { 0 } else { self.score(node, of) };
        let high: fn(Delay) -> u32 = |delay| delay.high_ms;
        // The only voter needs no link, and must not make its read replicas seem slow.
        let usual = self.median(|node| score(node, high).max(self.stall(node).high_ms));
        let distance = |node| self.valid.get(&node).map_or(NEVER, |report| report.distance_ms);
        let usual_distance = self.median(distance);
        // The nodes without a report may be as slow.
        let has_comparison = self.median(|node| u32::from(!self.valid.contains_key(&node))) == 0;
        let diagnose = |node: NodeId| {
            let (own, report) = (score(node, |delay| delay.low_ms), self.valid.get(&node));
            let is_starved = self.stall(node).high_ms >= own / 4;
            let is_busy = self.copies(node) || self.is_hot_spot(node);
            let (floor, ease) = match (was_slow(node), is_busy && !is_starved) {
                (true, _) => (SLOW_DELAY_MIN_MS, 2),
                (false, true) => (BUSY_DELAY_MIN_MS, 1),
                (false, false) => (SLOW_DELAY_MIN_MS, 1),
            };
            let limit = floor.max(usual.saturating_mul(SLOW_FACTOR)) / ease;
            if own == NEVER {
                return (usual < NEVER).then(|| (self.outage(node), 0));
            } else if own >= limit && usual < NEVER && has_comparison {
                let symptom = if is_starved { Symptom::CpuStarved } else { Symptom::SlowLink };
                return Some((symptom, own));
            }
            let report = report?;
            if report.write_ms >= SLOW_WRITE_MIN_MS && !report.is_disk_in_trouble {
                return Some((Symptom::SlowDisk, report.write_ms));
            }
            let far = DISTANT_MIN_MS.max(usual_distance.saturating_mul(SLOW_FACTOR));
            (self.members.get(&node) == Some(&true) && report.distance_ms >= far)
                .then_some((Symptom::Distant, report.distance_ms))
        };
        self.members.keys().filter_map(|node| Some((*node, diagnose(*node)?))).collect_btree()
    }

    /// Returns which direction fails of a node that reaches no majority.
    fn outage(&self, node: NodeId) -> Symptom {
        let is_down = |from, to| self.link(from, to) == Some(Link::Down);
        let inbound = self.voters().filter(|other| is_down(*other, node)).count();
        let outbound = self.voters().filter(|other| is_down(node, *other)).count();
        if outbound > inbound { Symptom::CannotConnect } else { Symptom::Unreachable }
    }

    /// Returns the delay within which a node reaches a majority.
    fn score(&self, node: NodeId, of: fn(Delay) -> u32) -> u32 {
        let delay = |from: NodeId, to| match self.link(from, to) {
            Some(Link::Down) => NEVER,
            link => {
                let late = if let Some(Link::Late(delay)) = link { of(delay) } else { 0 };
                late.max(of(self.stall(from)))
            }
        };
        self.median(|it| if it == node { 0 } else { delay(node, it).max(delay(it, node)) })
    }

    /// Returns the lowest value that a majority of the voting nodes does not exceed.
    fn median(&self, value: impl Fn(NodeId) -> u32) -> u32 {
        let mut values: Vec<u32> = self.voters().map(value).collect();
        values.sort_unstable();
        values.get(values.len() / 2).copied().unwrap_or(NEVER)
    }

    /// Returns whether a node sends or receives the entries or the checkpoint of a replica that catches up.
    fn copies(&self, node: NodeId) -> bool {
        self.valid.iter().any(|(from, report)| {
            report.catching_up.contains(&node) || (*from == node && !report.catching_up.is_empty())
        })
    }

    /// Returns whether a node replicates more than twice as much as any other, as the leader of a hot key does.
    fn is_hot_spot(&self, node: NodeId) -> bool {
        let own = self.valid.get(&node).map_or(0, |report| report.load_bytes);
        own > 0 && self.valid.iter().all(|(other, it)| *other == node || it.load_bytes < own / 2)
    }

    fn stall(&self, node: NodeId) -> Delay {
        self.valid.get(&node).map(|report| report.stall).unwrap_or_default()
    }

    fn link(&self, from: NodeId, to: NodeId) -> Option<Link> {
        self.valid.get(&from)?.links.get(&to).copied()
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|(_, votes)| **votes).map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const fn late(ms: u32) -> Link {
        Link::Late(Delay { high_ms: ms, low_ms: ms })
    }

    /// Returns the reports of nodes from 1 on, with these links as (from, to, state).
    fn reports(nodes: u64, links: &[(u64, u64, Link)]) -> Vec<FitnessReport> {
        let report = |node| {
            let own = links.iter().filter(|(from, to, _)| *from == node && from != to);
            let links = own.map(|(_, to, link)| (NodeId(*to), *link)).collect();
            FitnessReport { links, ..FitnessReport::default() }
        };
        (1..=nodes).map(report).collect()
    }

    fn symptoms(reports: &[FitnessReport], was_slow: bool) -> Vec<(u64, Symptom)> {
        let valid: BTreeMap<_, _> = (1..).map(NodeId).zip(reports).collect();
        let members = valid.keys().map(|node| (*node, true)).collect();
        let found = Reports { members: &members, valid }.diagnose(|_| was_slow);
        found.into_iter().map(|(node, (symptom, _))| (node.0, symptom)).collect()
    }

    fn of_three(links: &[(u64, u64, Link)]) -> Vec<(u64, Symptom)> {
        symptoms(&reports(3, links), false)
    }

    #[test]
    fn node_with_two_bad_links_is_sick_whichever_end_reports_them() {
        let (down, slow) = (Link::Down, late(400));
        assert_eq!(of_three(&[(1, 3, down), (2, 3, down)]), [(3, Symptom::Unreachable)]);
        assert_eq!(of_three(&[(3, 1, down), (3, 2, down)]), [(3, Symptom::CannotConnect)]);
        assert_eq!(of_three(&[(1, 3, slow), (3, 2, slow)]), [(3, Symptom::SlowLink)]);
        assert_eq!(of_three(&[(1, 3, down), (3, 1, down)]), []);
        assert_eq!(of_three(&[(1, 3, slow), (3, 1, slow)]), []);
        assert_eq!(of_three(&[(1, 3, Link::Suspected), (2, 3, Link::Suspected)]), []);
    }

    #[test]
    fn nobody_is_slow_if_all_are_or_the_load_explains_it() {
        assert_eq!(of_three(&[(1, 3, late(900)), (2, 3, late(900)), (1, 2, late(200))]), []);
        let loaded = Link::Late(Delay { high_ms: 900, low_ms: 0 });
        assert_eq!(of_three(&[(3, 1, loaded), (3, 2, loaded)]), []);
        assert_eq!(of_three(&[(1, 3, late(900)), (2, 3, late(900)), (1, 2, loaded)]), []);
        let beside_dead = of_three(&[(1, 3, Link::Down), (2, 3, Link::Down), (1, 2, late(900))]);
        assert_eq!(beside_dead, [(3, Symptom::Unreachable)]);
    }

    #[test]
    fn catching_up_explains_a_short_queue_at_both_ends() {
        for (from, to, delay, is_sick) in
            [(1, 3, 500, false), (3, 1, 500, false), (1, 3, 1_200, true)]
        {
            let mut all = reports(3, &[(1, 3, late(delay)), (2, 3, late(delay))]);
            all[from - 1].catching_up.insert(NodeId(to));
            assert_eq!(symptoms(&all, false).len(), usize::from(is_sick), "{from} to {to}");
        }
    }

    #[test]
    fn hot_key_explains_a_short_queue_at_its_leader() {
        for (others, delay, is_sick) in [(0, 500, false), (3 << 20, 500, true), (0, 1_200, true)] {
            let mut all = reports(3, &[(1, 3, late(delay)), (2, 3, late(delay))]);
            (all[0].load_bytes, all[2].load_bytes) = (others, 4 << 20);
            assert_eq!(symptoms(&all, false).len(), usize::from(is_sick), "{others}, {delay}");
        }
    }

    #[test]
    fn only_node_that_reports_is_not_slow() {
        let stall = Delay { high_ms: 300, low_ms: 300 };
        let own = FitnessReport { stall, ..FitnessReport::default() };
        let members = (1..=3).map(|node| (NodeId(node), true)).collect();
        let reports = Reports { members: &members, valid: [(NodeId(1), &own)].into() };
        assert_eq!(reports.diagnose(|_| false), BTreeMap::new());
    }

    #[test]
    fn slow_node_must_get_clearly_better() {
        let nearly = reports(3, &[(1, 3, late(70)), (2, 3, late(70))]);
        assert_eq!(symptoms(&nearly, false), []);
        assert_eq!(symptoms(&nearly, true), [(3, Symptom::SlowLink)]);
    }

    #[test]
    fn own_report_names_cpu_disk_and_distance() {
        let with = |change: fn(&mut FitnessReport)| {
            let mut all = reports(3, &[]);
            change(&mut all[2]);
            symptoms(&all, false)
        };
        assert_eq!(
            with(|it| it.stall = Delay { high_ms: 300, low_ms: 250 }),
            [(3, Symptom::CpuStarved)]
        );
        assert_eq!(with(|it| it.write_ms = 900), [(3, Symptom::SlowDisk)]);
        assert_eq!(with(|it| it.distance_ms = 150), [(3, Symptom::Distant)]);
        let mut sites = reports(3, &[]);
        sites.iter_mut().zip([70, 70, 80]).for_each(|(report, time)| report.distance_ms = time);
        assert_eq!(symptoms(&sites, false), []);
    }

    #[test]
    fn site_of_two_behind_a_slow_link_is_sick() {
        let across = (1..=3).flat_map(|from| [(from, 4, late(500)), (from, 5, late(500))]);
        let found = symptoms(&reports(5, &across.collect::<Vec<_>>()), false);
        assert_eq!(found, [(4, Symptom::SlowLink), (5, Symptom::SlowLink)]);
    }

    proptest! {
        #[test]
        fn only_a_minority_is_unfit(
            nodes in 1..8u64,
            links in prop::collection::vec(
                (1..8u64, 1..8u64, prop_oneof![Just(Link::Down), (0..2_000u32).prop_map(late)]),
                0..30,
            ),
            was_slow: bool,
        ) {
            let unfit = symptoms(&reports(nodes, &links), was_slow).len() as u64;
            prop_assert!(unfit * 2 < nodes, "{unfit} of {nodes}");
        }
    }
}
