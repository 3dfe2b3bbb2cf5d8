//! Lets a follower commit entries and answer the writes that it has forwarded, one round trip before the
//! leader's reply arrives.
//!
//! ```text
//! follower  -- write, ticket -->  leader   appends and flushes
//!           <-- entry ----------
//!           <-- flush notice ---           "flushed up to 7; your ticket is entry 7"
//! flushes, commits, applies, answers
//! ```
//!
//! Promises: a follower commits only what the leader could commit on its acknowledgement. The read index and
//! the commit reports cover every entry that a follower may have committed. A lost notice costs only time,
//! and no clock decides a result. `docs/internals/decisions/follower-commit.md` has the safety argument.
//! Relies on: a restarted leader never resumes its term, since it has forgotten its notices.

pub(crate) mod leader;
mod pending;
pub(crate) mod receive;
pub(crate) mod replies;

use serde::{Deserialize, Serialize};

use crate::raft::types::LeaderId;
use crate::raft::wire;
use tetrarch_model::{GroupId, NodeId};

/// Identifies one forwarded proposal. It is not stored in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The node that waits for the reply.
    follower: NodeId,
    /// Random, so that it differs from those before a restart.
    number: u64,
}

/// The header of a stream of flush notices.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct NoticeHeader {
    group: GroupId,
    #[serde(with = "wire")]
    leader: LeaderId,
}

/// Tells a follower how far the leader has flushed its log.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct FlushNotice {
    /// The last flushed entry, which is of the leader's term.
    flushed: u64,
    /// From this entry to `flushed`, the leader and this follower are a quorum.
    quorum_from: u64,
    /// The index and the ticket number of each new entry that this follower has forwarded.
    tickets: Vec<(u64, u64)>,
}
