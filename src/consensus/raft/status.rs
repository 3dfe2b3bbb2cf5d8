//! The status of a replica and its group: for `/v1/cluster`, for metrics, for placement.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::CollectBTree;

/// The role of a replica in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Orders the group's writes.
    Leader,
    /// Follows a leader.
    Follower,
    /// Campaigns to become the leader.
    Candidate,
    /// Receives entries without a vote.
    Learner,
    /// No longer runs.
    Stopped,
}

/// The sets of voters of which a replica needs a majority each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum VoterSets {
    /// All voters are one set.
    #[default]
    Uniform,
    /// The sets before and after a joint membership change.
    Joint(Vec<BTreeSet<NodeId>>),
}

/// The status of a replica in its group. Indexes are log positions; `None` means "nothing yet".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupStatus {
    /// The group.
    pub group: GroupId,
    /// The leader, as far as this replica knows.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: u64,
    /// This replica's role.
    pub role: Role,
    /// The last appended entry.
    pub last: Option<u64>,
    /// The last entry known here to be committed.
    pub committed: Option<u64>,
    /// The last applied entry.
    pub applied: Option<u64>,
    /// The last entry in the newest checkpoint.
    pub snapshot: Option<u64>,
    /// The last purged entry.
    pub purged: Option<u64>,
    /// Only at the leader: the last entry that each replica is known to hold.
    pub replication: BTreeMap<NodeId, u64>,
    /// The voters; during a joint membership change those of both sets.
    pub voters: Vec<NodeId>,
    /// How the voters form sets. It is sent apart from the other fields.
    #[serde(skip)]
    pub voter_sets: VoterSets,
    /// The learners.
    pub learners: Vec<NodeId>,
    /// Proposals that wait here.
    pub waiting: usize,
}

impl VoterSets {
    /// Converts the sets of a Raft membership.
    pub(super) fn of(sets: &[BTreeSet<u64>]) -> Self {
        if sets.len() < 2 {
            return Self::Uniform;
        }
        Self::Joint(
            sets.iter().map(|set| set.iter().copied().map(NodeId).collect_btree()).collect(),
        )
    }
}

impl GroupStatus {
    /// Returns the sets of voters of which this replica needs a majority each.
    pub fn voter_sets(&self) -> Vec<BTreeSet<NodeId>> {
        match &self.voter_sets {
            VoterSets::Uniform => vec![self.voters.iter().copied().collect_btree()],
            VoterSets::Joint(sets) => sets.clone(),
        }
    }

    /// Returns how many committed entries are not yet applied here.
    pub fn apply_lag(&self) -> u64 {
        self.committed.unwrap_or(0).saturating_sub(self.applied.unwrap_or(0))
    }
}
