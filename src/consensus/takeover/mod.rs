//! Elects a new leader as soon as a quorum of voters has lost the old one.
//!
//! Why it exists: openraft's followers wait out the lease of a leader and then an election timeout,
//! eight to ten heartbeats, although the transport has long seen that the leader's node is gone.
//!
//! ```text
//!   a node is suspected, or unfit   -> `doubts`: the groups whose replicas here voted for it
//!   `poll`: one message per node    -> the vote and the log of each voter, and whether it suspects too
//!   `choice`                        -> a quorum has lost the leader: the longest log campaigns
//!   `campaign`                      -> an election whose vote requests override leases
//! ```
//!
//! Promises: **safety does not depend on anything here.** Terms, votes and the comparison of logs stay
//! openraft's, and no read relies on a lease. A leader that a quorum hears and holds fit is not deposed.
//! Quiesced
//! groups are treated as busy ones. Where no takeover is possible, openraft's timers elect a leader.
//! Relies on: the suspicions of `peer`, the assessment of `fitness`, and on the behaviour of openraft that `tests` pins.

mod campaign;
mod choice;
mod doubts;
mod driver;
pub(crate) mod first_quorum;
mod limits;
mod messages;
mod poll;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;

pub use driver::run;
pub(crate) use messages::{ReplicaState, Request};
pub(crate) use poll::answer;

use campaign::Campaigns;
use tetrarch_model::GroupId;

/// The state that the task and the request handler of a node share.
#[derive(Debug, Default)]
pub(crate) struct Takeovers {
    campaigns: Campaigns,
    /// The groups for which another node has chosen the replica here.
    prompted: Mutex<BTreeSet<GroupId>>,
    /// Notified when a group is added to `prompted`.
    has_prompts: Notify,
}
