//! The messages between nodes about takeovers. The reply to a request has an
//! `Option<ReplicaState>` for each polled group: `None` if the node has no replica of it.

use serde::{Deserialize, Serialize};

use crate::raft::types::{LeaderId, LogId};
use crate::raft::wire;
use tetrarch_model::GroupId;

/// A request to another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Asks for the states of the replicas of these groups.
    Poll(Vec<GroupId>),
    /// Says that a poll has chosen the receiver's replicas. The receiver then makes its own poll.
    Prompt(Vec<GroupId>),
}

/// What a replica does about the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Activity {
    /// It neither leads nor campaigns.
    Follows,
    /// It campaigns, or is about to.
    Campaigns,
    /// It has begun a takeover that has not ended in time.
    Overdue,
    /// It leads.
    Leads,
}

/// What a replica may do in an election. Each value includes the lower ones. The numbers order the
/// values; a message has their position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Eligibility {
    /// It answers no vote request.
    Nothing = 0,
    /// It may vote.
    Vote = 1,
    /// It may campaign.
    Campaign = 3,
    /// It is the preferred leader.
    Preferred = 4,
    /// It may campaign, but its node is drained.
    Drained = 2,
}

/// The state of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaState {
    /// The leader or candidate of its newest vote.
    #[serde(with = "wire")]
    pub(super) vote: LeaderId,
    /// Whether its node suspects the node of that vote, or holds it unfit.
    pub(super) suspects: bool,
    /// The last entry of its log.
    #[serde(with = "wire")]
    pub(super) last_log: Option<LogId>,
    pub(super) activity: Activity,
    pub(super) eligibility: Eligibility,
}
