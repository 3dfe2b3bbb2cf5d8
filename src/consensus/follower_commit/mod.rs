//! Lets a Raft follower commit and answer the writes that it has forwarded, a round trip before the leader's reply.
//!
//! A write at a follower normally takes two round trips: one to the leader, and one from there to a quorum. Between
//! distant nodes that is most of its latency. But with up to three voters, the leader and one follower are a quorum: an
//! entry is committed once both have flushed it to disk. So the leader sends a *flush notice* after its own flush, and
//! the follower applies Raft's commit rule itself. A *ticket* that was sent with the write tells which entry is its
//! own.
//!
//! ```text
//! follower  -- write, ticket -->  leader   appends and flushes
//!           <-- entry ----------
//!           <-- flush notice ---           "flushed up to 7; your ticket is entry 7"
//! flushes, commits, applies, answers
//! ```
//!
//! A client can now have an answer before the leader knows of the commit. So the leader remembers its notices, and
//! linearizable reads take them into account.
//!
//! # Invariants
//!
//! * A follower commits only what the leader could commit on its acknowledgement.
//! * The read index, and the leader's reports of its commit index, cover every entry that a follower may have
//!   committed.
//! * A lost notice costs only time, since the leader's reply still comes. No clock decides a result.
//!
//! Relies on a restarted leader never to resume its term, since it has forgotten its notices.
//! `docs/internals/decisions/follower-commit.md` has the safety argument.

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
