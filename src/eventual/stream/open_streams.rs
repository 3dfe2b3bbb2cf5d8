//! Tells a subscriber whether the operations that it lacks are waiting on a slow connection from their origin.
//!
//! Why it exists: other sources relay what a subscriber lacks for some seconds. Behind a full link it would
//! then receive these operations twice.
//!
//! Promises: relays are put off for at most `RELAY_PUT_OFF_MAX` after the last operations from the origin.

use std::collections::BTreeMap;

use crate::stream::limits::{PRIMARY_KEPT, RELAY_PUT_OFF_MAX};
use tetrarch_model::NodeId;
use tetrarch_peer::Backlog;
use tetrarch_runtime::Instant;

/// The streams that this node reads in one namespace.
#[derive(Debug, Default)]
pub(super) struct OpenStreams(BTreeMap<NodeId, OpenStream>);

#[derive(Debug)]
struct OpenStream {
    backlog: Backlog,
    /// The progress of the backlog as last seen, and when it was seen to grow.
    progress: (u64, Option<Instant>),
    /// When the stream was opened, or last brought operations.
    received_at: Instant,
}

impl OpenStreams {
    pub(super) fn opened(&mut self, source: NodeId, backlog: Backlog, now: Instant) {
        let progress = (backlog.progress(), None);
        self.0.insert(source, OpenStream { backlog, progress, received_at: now });
    }

    pub(super) fn received(&mut self, source: NodeId, now: Instant) {
        self.0.entry(source).and_modify(|stream| stream.received_at = now);
    }

    pub(super) fn ended(&mut self, source: NodeId) {
        self.0.remove(&source);
    }

    /// Returns whether the connection of the stream from a node is delivering a backlog.
    pub(super) fn is_delivering(&mut self, source: NodeId, now: Instant) -> bool {
        let Some(stream) = self.0.get_mut(&source) else { return false };
        let progress = stream.backlog.progress();
        if progress != stream.progress.0 {
            stream.progress = (progress, Some(now));
        }
        stream.progress.1.is_some_and(|at| now.since(at) < PRIMARY_KEPT)
            && now.since(stream.received_at) < RELAY_PUT_OFF_MAX
    }
}
