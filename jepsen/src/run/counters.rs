//! Follows the counters of the nodes that show whether a run has taken a certain path through the server.
//!
//! Why it exists: a client cannot tell who has committed its write. If a fast path were never taken, or never lost a
//! reply, the run would pass every checker. Promises: only increases after the first look count, so neither the
//! preparation of a run nor a counter that the server lacks can cover it. What a node has counted until the last look
//! before its death is kept.

use std::collections::BTreeMap;

use crate::checker::voters::SYSTEM_GROUP;
use crate::cluster::Cluster;
use crate::nemesis::{LATE_REPLIES, LOST_RELAYS, LOST_REPLIES};
use crate::options::{Target, TestOptions};
use crate::workload::{FastPath, Workload};

/// Followers answer and relay in groups with this many voters.
const VOTERS: usize = 3;
/// The series that tells the processes of a node apart.
const STARTED: &str = "process_start_time_seconds";

/// What decides which paths a run can reach.
#[derive(Clone, Copy, Debug)]
struct Settings<'a> {
    nodes: usize,
    groups: usize,
    has_three_voters: bool,
    is_distant: bool,
    /// Whether the nodes are in two zones.
    has_two_zones: bool,
    faults: &'a [String],
}

impl Settings<'_> {
    /// Returns whether the run must reach a path that its workload uses.
    fn reaches(&self, path: FastPath) -> bool {
        let has =
            |variant| self.faults.iter().any(|it| it.strip_prefix("packet:") == Some(variant));
        let (has_spare_node, has_groups) = (self.nodes > VOTERS, self.groups != 1);
        let has_broken_link = self.faults.iter().any(|fault| fault == "gray:link");
        // Writes to distant nodes are not batched.
        let loses_batches = has(LOST_REPLIES) && !self.is_distant;
        match path {
            FastPath::FollowerReply => self.is_distant && self.has_three_voters,
            FastPath::FollowerCommitRead => has(LATE_REPLIES) && self.has_three_voters,
            FastPath::ForwardBatchLost => loses_batches,
            FastPath::ForwardBatchLocked => loses_batches && has_groups,
            FastPath::RelayLost => has(LOST_RELAYS) && has_spare_node && self.has_three_voters,
            // Without a delay, transactions may never meet.
            FastPath::TxnBatch => self.is_distant && has_groups,
            FastPath::TxnBatchLost => has(LOST_REPLIES) && has_groups,
            // With fewer groups a batch waits for each lock at the leader.
            FastPath::TxnBatchLocked => has(LOST_REPLIES) && self.groups > 3,
            FastPath::FirstPagesLost => {
                has(LOST_REPLIES) && has_spare_node && self.has_three_voters
            }
            FastPath::FirstPagesLocked => has(LATE_REPLIES) && has_groups,
            FastPath::DetourLost => has(LOST_REPLIES) && has_broken_link,
            // The zone without the leader needs a follower, and a node without a replica.
            FastPath::NearRead => {
                self.has_two_zones && self.nodes > VOTERS + 1 && self.has_three_voters
            }
        }
    }
}

/// The increases of the counters during a run.
#[derive(Debug, Default)]
pub(super) struct Counters {
    required: Vec<FastPath>,
    increases: BTreeMap<FastPath, u64>,
    /// The last look at each node.
    last: BTreeMap<u32, Look>,
}

#[derive(Debug)]
struct Look {
    started: Option<String>,
    values: BTreeMap<FastPath, u64>,
}

impl Counters {
    /// Returns those of a run with these faults on this healthy cluster.
    pub(super) async fn required(
        options: &TestOptions,
        workload: &dyn Workload,
        faults: &[String],
        cluster: &Cluster,
    ) -> Self {
        // The conditions below describe the shared groups.
        if options.home {
            return Self::default();
        }
        let target = &options.target;
        // Beside an older release the upgrade is not finalized.
        let Target::Start { older_binary: None, nodes, flags, .. } = target else {
            return Self::default();
        };
        let nodes = *nodes as usize;
        let mut groups = cluster.groups().await;
        groups.remove(&SYSTEM_GROUP);
        // Groups and voters that are not known excuse nothing.
        let has_three_voters = groups.is_empty()
            || groups.values().any(|group| matches!(group.voters.len(), 0 | VOTERS));
        let (groups, is_distant) = (groups.len(), target.is_distant());
        let zones = flags.iter().find_map(|flag| flag.strip_prefix("--zone="));
        let has_two_zones = zones.is_some_and(|zones| zones.split(',').count() == 2);
        let settings =
            Settings { nodes, groups, has_three_voters, is_distant, has_two_zones, faults };
        let mut required = workload.fast_paths().to_vec();
        required.extend((!workload.is_eventual()).then_some(FastPath::FollowerReply));
        required.retain(|path| nodes >= VOTERS && settings.reaches(*path));
        Self { required, ..Self::default() }
    }

    /// Compares the `/metrics` of a node with the last look.
    pub(super) fn observe(&mut self, node: u32, metrics: &str) {
        let series: BTreeMap<_, _> = metrics.lines().filter_map(|it| it.rsplit_once(' ')).collect();
        let value = |path: FastPath| Some((path, series.get(path.series())?.parse().ok()?));
        let values: BTreeMap<_, u64> = FastPath::ALL.into_iter().filter_map(value).collect();
        // A node that is starting has no counters yet.
        if values.is_empty() {
            return;
        }
        let now = Look { started: series.get(STARTED).map(|it| (*it).to_owned()), values };
        if let Some(before) = self.last.get(&node) {
            for (path, value) in &now.values {
                // A new process counts from 0. One that starts within the same second shows by a lower value.
                let earlier = before.values.get(path).filter(|_| before.started == now.started);
                let increase = earlier.and_then(|earlier| value.checked_sub(*earlier));
                *self.increases.entry(*path).or_default() += increase.unwrap_or(*value);
            }
        }
        self.last.insert(node, now);
    }

    /// Returns the increases that are required or above 0, as cases of the coverage.
    pub(super) fn cases(&self) -> BTreeMap<String, u64> {
        let increase = |path| (path, self.increases.get(&path).copied().unwrap_or(0));
        let all = FastPath::ALL.into_iter().map(increase);
        all.filter(|(path, count)| *count > 0 || self.required.contains(path))
            .map(|(path, count)| (format!("an increase of {}", path.series()), count))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_increases_count_also_across_restarts() {
        let path = FastPath::RelayLost;
        let mut counters = Counters { required: vec![path], ..Counters::default() };
        let at = |start: u64, value: u64| format!("{STARTED} {start}\n{} {value}", path.series());
        for (node, metrics, total) in [
            (1, at(1, 7), 0),
            (2, at(1, 9), 0),
            (1, at(1, 10), 3),
            (1, "the node is starting".to_owned(), 3),
            (1, at(1, 2), 5),
            (1, at(2, 4), 9),
            (2, at(1, 9), 9),
        ] {
            counters.observe(node, &metrics);
            assert_eq!(Vec::from_iter(counters.cases().into_values()), [total], "{metrics}");
        }
    }

    #[test]
    fn only_paths_that_the_settings_reach_are_required() {
        use FastPath::*;
        let reached = |nodes, groups, is_distant, fault: &str| {
            let faults = &Vec::from_iter(fault.split(',').map(str::to_owned));
            let has_two_zones = fault == "zones";
            let settings = Settings {
                nodes,
                groups,
                has_three_voters: true,
                is_distant,
                has_two_zones,
                faults,
            };
            Vec::from_iter(FastPath::ALL.into_iter().filter(|path| settings.reaches(*path)))
        };
        assert_eq!(reached(5, 10, false, "packet"), []);
        assert_eq!(reached(3, 1, false, "packet:lost-replies"), [ForwardBatchLost]);
        assert_eq!(reached(3, 1, false, "gray:link"), []);
        assert_eq!(
            reached(3, 1, false, "gray:link,packet:lost-replies"),
            [ForwardBatchLost, DetourLost]
        );
        assert_eq!(reached(4, 6, false, "zones"), []);
        assert_eq!(reached(5, 6, false, "zones"), [NearRead]);
        assert_eq!(reached(3, 6, false, "packet:lost-relays"), []);
        assert_eq!(reached(4, 6, false, "packet:lost-relays"), [RelayLost]);
        let late = [FollowerCommitRead, FirstPagesLocked];
        assert_eq!(reached(3, 6, false, "packet:late-replies"), late);
        let distant = [FollowerReply, TxnBatch, TxnBatchLost, TxnBatchLocked, FirstPagesLost];
        assert_eq!(reached(4, 8, true, "packet:lost-replies"), distant);
    }
}
