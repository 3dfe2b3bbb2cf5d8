//! Counts the streams of a simulated connection in each [`Share`], and refuses those beyond the limit.
//!
//! Promises: as on a real connection, a stream counts until both of its directions have ended.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::MemoryNetwork;
use crate::limits::PEER_STREAMS_MAX;
use crate::{PeerError, Share};

/// The limit of all connections of a network.
#[derive(Debug, Default)]
pub(super) struct StreamLimit {
    /// `None` for the limit of real connections.
    lowered: Option<usize>,
    refused: u64,
}

/// The streams that one connection may still open.
#[derive(Clone, Debug)]
pub(super) struct StreamShares {
    raft: Arc<Semaphore>,
    other: Arc<Semaphore>,
}

impl MemoryNetwork {
    /// Lowers the number of streams in each share of a connection; `None` restores it. All connections break.
    pub fn set_streams_max(&self, max: Option<usize>) {
        self.inner.lock().stream_limit.lowered = max;
        self.break_all(|_| true);
    }

    /// Returns how many streams were refused because their share was full.
    pub fn refused_streams(&self) -> u64 {
        self.inner.lock().stream_limit.refused
    }

    /// Returns the shares of a new connection.
    pub(super) fn stream_shares(&self) -> StreamShares {
        let max = self.inner.lock().stream_limit.lowered.unwrap_or(PEER_STREAMS_MAX);
        StreamShares { raft: Arc::new(Semaphore::new(max)), other: Arc::new(Semaphore::new(max)) }
    }

    /// Counts a stream until the permit is dropped.
    pub(super) fn take_stream(
        &self,
        shares: &StreamShares,
        share: Share,
    ) -> Result<OwnedSemaphorePermit, PeerError> {
        let free = match share {
            Share::Raft => &shares.raft,
            Share::Other => &shares.other,
        };
        Arc::clone(free).try_acquire_owned().map_err(|_full| {
            self.inner.lock().stream_limit.refused += 1;
            PeerError::not_sent("overloaded: the connection has too many streams")
        })
    }
}
