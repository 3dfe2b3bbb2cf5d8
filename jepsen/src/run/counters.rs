//! Follows the counters of the nodes that show whether a run has taken a certain path through the server.
//!
//! Why it exists: a client cannot tell who has committed its write. If a fast path were never taken, the fallback would
//! pass every checker. Promises: only increases between two looks count, so neither the preparation of a run nor a
//! counter that the server lacks can cover it.

use std::collections::BTreeMap;

use super::Target;
use crate::checker::voters::SYSTEM_GROUP;
use crate::cluster::Cluster;
use crate::workload::Workload;

/// The writes that a follower has answered without waiting for the leader's commit.
const FOLLOWER_REPLIES: &str = "tetrarch_follower_replies_total";
/// The transactions that were committed together with others. Without a delay they may never meet.
const BATCHED: &str = "tetrarch_txn_batched_total";
/// Followers answer in groups with this many voters.
const VOTERS: usize = 3;

/// The counters that must increase during a run.
#[derive(Debug, Default)]
pub(super) struct Counters {
    increases: BTreeMap<&'static str, u64>,
    /// The last value of each counter at each node.
    last: BTreeMap<(&'static str, u32), u64>,
}

impl Counters {
    /// Returns those of a run on this healthy cluster.
    pub(super) async fn required(
        target: &Target,
        workload: &dyn Workload,
        cluster: &Cluster,
    ) -> Self {
        // Beside an older release the upgrade is not finalized.
        let Target::Start { older_binary: None, nodes, .. } = target else {
            return Self::default();
        };
        if !target.is_distant() || (*nodes as usize) < VOTERS {
            return Self::default();
        }
        let mut groups = cluster.groups().await;
        groups.remove(&SYSTEM_GROUP);
        // Groups and voters that are not known excuse nothing.
        let has_three = groups.is_empty()
            || groups.values().any(|group| matches!(group.voters.len(), 0 | VOTERS));
        let all = [
            (FOLLOWER_REPLIES, has_three && !workload.is_eventual()),
            (BATCHED, groups.len() != 1 && workload.has_hot_key()),
        ];
        let required = all.into_iter().filter_map(|(name, applies)| applies.then_some((name, 0)));
        Self { increases: required.collect(), ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.increases.is_empty()
    }

    /// Compares the `/metrics` of a node with the last look.
    pub(super) fn observe(&mut self, node: u32, metrics: &str) {
        for (name, increase) in &mut self.increases {
            let value =
                |line: &str| line.strip_prefix(*name)?.strip_prefix(' ')?.parse::<u64>().ok();
            let Some(now) = metrics.lines().find_map(value) else { continue };
            if let Some(before) = self.last.insert((name, node), now) {
                // A counter falls when its node restarts.
                *increase += now.checked_sub(before).unwrap_or(now);
            }
        }
    }

    /// Returns the increases as cases of the coverage.
    pub(super) fn cases(&self) -> BTreeMap<String, u64> {
        self.increases
            .iter()
            .map(|(name, count)| (format!("an increase of {name}"), *count))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_increases_count_also_across_restarts() {
        let mut counters = Counters { increases: [("a", 0)].into(), ..Counters::default() };
        for (node, metrics, total) in [
            (1, "a 7", 0),
            (2, "a 9", 0),
            (1, "a1 8", 0),
            (1, "b 1\na 10", 3),
            (1, "a 2", 5),
            (2, "a 9", 5),
        ] {
            counters.observe(node, metrics);
            assert_eq!(counters.cases()["an increase of a"], total, "{metrics}");
        }
    }
}
