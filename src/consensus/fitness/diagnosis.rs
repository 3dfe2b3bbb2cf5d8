//! Finds the sick nodes among some members, by the reports of all nodes. The members are those of the cluster, or the
//! voters of one group. Pure.
//!
//! Each node *reports* to all others which of its links are late or down, and its *stall*: how late its own timers fire
//! for lack of CPU. A sick node is *unfit* if other nodes should lead its groups instead.
//!
//! A link is as bad as the worse of what its two ends report. A node's *score* is the delay within which it reaches a
//! majority of the members, which is what a leader waits for. So one bad link makes neither of its ends sick. A node is
//! slow if its score is far above the median of all scores, in which a dead node counts as infinitely late.
//!
//! Promises: fewer than half of the voting nodes are unfit, since a node whose score is at most the median never is. A
//! link of which no report is known counts as working.

use std::collections::BTreeMap;

use super::limits::{
    BUSY_DELAY_MIN_MS, DISTANT_MIN_MS, SLOW_DELAY_MIN_MS, SLOW_FACTOR, SLOW_WRITE_MIN_MS,
};
use super::report::{Delay, FitnessReport, Link};
use tetrarch_model::NodeId;
use tetrarch_runtime::Instant;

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

    /// Returns whether the node reaches no majority.
    pub(super) const fn is_outage(self) -> bool {
        matches!(self, Self::Absent | Self::Unreachable | Self::CannotConnect)
    }

    pub(crate) const fn is_slowness(self) -> bool {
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
    /// Whether the node is unfit and has had its time to transfer its groups, so that they are taken over.
    pub is_overdue: bool,
}

/// A symptom, with the delay, the time of a write or the round trip that shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) symptom: Symptom,
    pub(super) time_ms: u32,
}

/// Which of the two figures of a reported delay counts. The choice favours the node that is judged.
#[derive(Clone, Copy, Debug)]
pub(super) enum Estimate {
    /// The median, for the node that is judged.
    Low,
    /// The upper quartile, for the nodes that it is compared with.
    High,
}

impl Estimate {
    const fn of(self, delay: Delay) -> u32 {
        match self {
            Self::Low => delay.low_ms,
            Self::High => delay.high_ms,
        }
    }
}

/// The medians of the voting members, with which each node is compared.
#[derive(Clone, Copy, Debug)]
struct Typical {
    score_ms: u32,
    distance_ms: u32,
    /// Whether a majority has sent reports. The nodes without one may be as slow as any.
    is_known: bool,
}

/// The valid reports of a cluster, and the members that are compared.
#[derive(Debug)]
pub(super) struct Reports<'a> {
    /// Each member, with whether it votes.
    members: &'a BTreeMap<NodeId, bool>,
    valid: &'a BTreeMap<NodeId, &'a FitnessReport>,
    /// Whether no report has a delay or a broken link, so that every score is 0.
    is_quiet: bool,
}

impl<'a> Reports<'a> {
    /// `valid` includes the report of this node.
    pub(super) fn new(
        members: &'a BTreeMap<NodeId, bool>,
        valid: &'a BTreeMap<NodeId, &'a FitnessReport>,
    ) -> Self {
        let is_quiet =
            valid.values().all(|report| report.links.is_empty() && report.stall.high_ms == 0);
        Self { members, valid, is_quiet }
    }

    pub(super) const fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    /// Returns the symptom of each member that has one. A node that `was_slow` has lower thresholds.
    pub(super) fn diagnose(&self, was_slow: impl Fn(NodeId) -> bool) -> BTreeMap<NodeId, Finding> {
        let typical = self.typical();
        let mut findings = BTreeMap::new();
        for node in self.members.keys().copied() {
            let score_ms = self.score(node, Estimate::Low);
            let finding = if score_ms == NEVER {
                self.outage(node, typical)
            } else {
                self.slowness(node, score_ms, typical, was_slow(node))
                    .or_else(|| self.slow_disk(node))
                    .or_else(|| self.distance(node, typical))
            };
            findings.extend(finding.map(|finding| (node, finding)));
        }
        findings
    }

    fn typical(&self) -> Typical {
        // The only voter needs no link, so its score is 0. Its stalls must count, or its read replicas would seem slow.
        let score_ms =
            self.median(|node| self.score(node, Estimate::High).max(self.stall(node).high_ms));
        let distance_ms =
            self.median(|node| self.valid.get(&node).map_or(NEVER, |report| report.distance_ms));
        let reporting = self.voters().filter(|node| self.valid.contains_key(node)).count();
        Typical { score_ms, distance_ms, is_known: reporting * 2 > self.voters().count() }
    }

    /// For a node that reaches no majority, returns whether its inbound or its outbound connections fail; `None` if
    /// most nodes reach none either.
    fn outage(&self, node: NodeId, typical: Typical) -> Option<Finding> {
        if typical.score_ms == NEVER {
            return None;
        }
        let is_down = |from, to| self.link(from, to) == Some(Link::Down);
        let inbound = self.voters().filter(|other| is_down(*other, node)).count();
        let outbound = self.voters().filter(|other| is_down(node, *other)).count();
        let symptom =
            if outbound > inbound { Symptom::CannotConnect } else { Symptom::Unreachable };
        Some(Finding { symptom, time_ms: 0 })
    }

    /// Returns why a node is slow, if its score is long in itself and also [`SLOW_FACTOR`] times the typical one.
    fn slowness(
        &self,
        node: NodeId,
        score_ms: u32,
        typical: Typical,
        was_slow: bool,
    ) -> Option<Finding> {
        if !typical.is_known || typical.score_ms == NEVER {
            return None;
        }
        let is_starved = self.stall(node).high_ms >= score_ms / 4;
        let has_full_links = !is_starved && (self.copies(node) || self.is_hot_spot(node));
        let relative_ms = typical.score_ms.saturating_mul(SLOW_FACTOR);
        let threshold_ms = if was_slow {
            // It must get clearly better, or it would be slow and well by turns.
            relative_ms.max(SLOW_DELAY_MIN_MS) / 2
        } else if has_full_links {
            relative_ms.max(BUSY_DELAY_MIN_MS)
        } else {
            relative_ms.max(SLOW_DELAY_MIN_MS)
        };
        let symptom = if is_starved { Symptom::CpuStarved } else { Symptom::SlowLink };
        (score_ms >= threshold_ms).then_some(Finding { symptom, time_ms: score_ms })
    }

    /// Returns the symptom of a disk that takes [`SLOW_WRITE_MIN_MS`]. One that hangs or is full has its own problem.
    fn slow_disk(&self, node: NodeId) -> Option<Finding> {
        let report = self.valid.get(&node)?;
        let is_slow = report.write_ms >= SLOW_WRITE_MIN_MS && !report.is_disk_in_trouble;
        is_slow.then_some(Finding { symptom: Symptom::SlowDisk, time_ms: report.write_ms })
    }

    /// Returns the symptom of a voter that is [`SLOW_FACTOR`] times as far from a majority as the typical one.
    fn distance(&self, node: NodeId, typical: Typical) -> Option<Finding> {
        let time_ms = self.valid.get(&node)?.distance_ms;
        let threshold_ms = typical.distance_ms.saturating_mul(SLOW_FACTOR).max(DISTANT_MIN_MS);
        let is_voter = self.members.get(&node) == Some(&true);
        (is_voter && time_ms >= threshold_ms)
            .then_some(Finding { symptom: Symptom::Distant, time_ms })
    }

    /// Returns whether the links of a node to a majority of the voters work.
    pub(super) fn reaches_majority(&self, node: NodeId) -> bool {
        self.score(node, Estimate::Low) < NEVER
    }

    /// Returns whether no link of a node to a voter has a delay that could make it slow.
    pub(super) fn is_on_time_for_all(&self, node: NodeId) -> bool {
        self.voters().all(|voter| self.delay(node, voter, Estimate::High) < SLOW_DELAY_MIN_MS / 2)
    }

    /// Returns the delay within which a node reaches a majority.
    fn score(&self, node: NodeId, estimate: Estimate) -> u32 {
        if self.is_quiet {
            return 0;
        }
        self.median(|voter| self.delay(node, voter, estimate))
    }

    /// Returns the delay between two nodes: the worse of what they report.
    pub(super) fn delay(&self, one: NodeId, other: NodeId, estimate: Estimate) -> u32 {
        if one == other {
            return 0;
        }
        self.reported_delay(one, other, estimate).max(self.reported_delay(other, one, estimate))
    }

    /// Returns the delay that a node reports for its link to another one. Its own stalls delay all its links.
    fn reported_delay(&self, from: NodeId, to: NodeId, estimate: Estimate) -> u32 {
        let of_link = match self.link(from, to) {
            Some(Link::Down) => NEVER,
            Some(Link::Late(delay)) => estimate.of(delay),
            Some(Link::Suspected) | None => 0,
        };
        of_link.max(estimate.of(self.stall(from)))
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
        let mut others = self.valid.iter().filter(|(other, _)| **other != node);
        own > 0 && others.all(|(_, report)| report.load_bytes < own / 2)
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
mod tests;
