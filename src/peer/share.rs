//! Divides the streams of a connection into two shares: those of Raft, and all others.
//!
//! Why it exists: each eventual namespace keeps a stream to each node. If these used up a connection's streams or
//! its send queue, no group could replicate its log.
//!
//! Promises: each share has its own number of streams and its own queues. Both ends derive the share of a stream
//! from its channel, so it is not sent.

use super::Channel;
use crate::limits::{PEER_OLDER_RAFT_STREAMS, PEER_OLDER_STREAMS_MAX, PEER_STREAMS_MAX};

/// The part of a connection that a stream uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Appends, flush notices, and the streams that a relay carries around a broken link.
    Raft,
    /// Eventual namespaces and reads for backups.
    Other,
}

impl Share {
    /// Returns the share of the streams of a channel. `consensus` asserts that it has these numbers.
    pub const fn of(channel: Channel) -> Self {
        if matches!(channel.0, 1 | 29 | 30) { Self::Raft } else { Self::Other }
    }

    /// Returns how many streams a node may open to a peer that has announced this limit for each share. Release 0.6.0
    /// announces 0 and has one limit for all streams, of which the others must leave a part to Raft.
    pub(super) fn streams_max(self, announced: u32) -> usize {
        match (announced, self) {
            (0, Self::Raft) => PEER_OLDER_STREAMS_MAX,
            (0, Self::Other) => PEER_OLDER_STREAMS_MAX - PEER_OLDER_RAFT_STREAMS,
            _ => PEER_STREAMS_MAX.min(announced as usize),
        }
    }
}

/// The streams that a node has opened in one share of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamUsage {
    /// The open streams.
    pub open: usize,
    /// The number from which further ones are refused.
    pub max: usize,
}

impl StreamUsage {
    pub(super) const fn percent(self) -> usize {
        self.open * 100 / self.max
    }
}
