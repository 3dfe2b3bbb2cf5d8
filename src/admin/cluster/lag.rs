//! Which replicas lag, so that their group cannot rely on them.
//!
//! A node reports that of its own replicas. The leader's report adds what it sees, which is all that is known of a node
//! of release 0.6.0.

use std::collections::BTreeMap;

use super::{GroupInfo, ReplicaInfo};
use crate::Admin;
use crate::limits::HEALTH_LAG_ENTRIES;
use tetrarch_consensus::AwaitedCopy;
use tetrarch_consensus::fitness::{Lag, LagCause};
use tetrarch_model::NodeId;

impl GroupInfo {
    /// Returns why the replica on a node lags; `None` if it keeps up, or its node does not answer.
    pub fn lag_of(&self, node: NodeId) -> Option<Lag> {
        let replica = self.replica_on(node)?;
        let by_leader = || Some(Lag { cause: self.cause_by_leader(replica)?, is_stuck: false });
        replica.reported.or_else(by_leader)
    }

    fn replica_on(&self, node: NodeId) -> Option<&ReplicaInfo> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    fn cause_by_leader(&self, replica: &ReplicaInfo) -> Option<LagCause> {
        let own = replica.status.as_ref()?;
        let leader = self.replica_on(self.leader?)?.status.as_ref()?;
        // The two reports are from different moments.
        let held = own.last.max(leader.replication.get(&replica.node).copied());
        if held < leader.purged {
            return Some(LagCause::Copy(AwaitedCopy::Requested));
        }
        (replica.lag? > HEALTH_LAG_ENTRIES).then_some(LagCause::Behind { ms: 0 })
    }
}

impl Admin {
    /// Counts the lagging replicas of this node by cause: voters, and others that are stuck. The troubles of the whole
    /// disk and quarantines have metrics of their own.
    pub fn lagging_replicas(&self) -> BTreeMap<&'static str, u64> {
        let mut counts = BTreeMap::from([("behind", 0), ("copy", 0), ("no_space", 0)]);
        let Some(catalog) = self.service.catalog() else { return counts };
        let node = self.coordinator.node;
        for (group, lag) in self.coordinator.groups.lags(node) {
            let label = match lag.cause {
                LagCause::Behind { .. } => "behind",
                LagCause::Copy(AwaitedCopy::NoSpace { .. }) => "no_space",
                LagCause::Copy(_) => "copy",
                _ => continue,
            };
            let votes =
                catalog.groups.get(&group).is_some_and(|entry| entry.replicas.contains(&node));
            *counts.entry(label).or_default() += u64::from(votes || lag.is_stuck);
        }
        counts
    }
}
