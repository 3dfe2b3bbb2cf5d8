//! The log ids on both sides of the last changes of a group's leader.
//!
//! Why it exists: a snapshot has no entries, and its last log id does not show whether it continues what a follower
//! has applied. These ids do. They follow the applied state in the metadata of a checkpoint, with a version byte of
//! their own. The list may have gaps: `log_check` uses each id by itself.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;

use super::limits::LEADER_CHANGES_MAX;
use crate::raft::codec::AppliedState;
use crate::raft::types::{Entry, LogId};
use crate::raft::wire;
use tetrarch_placement::Catalog;

/// The changes that a state machine has applied.
#[derive(Debug, Default)]
pub(crate) struct LeaderChanges {
    ids: Vec<LogId>,
    encoded: Bytes,
    /// Nothing is recorded until this catalog has a format in which nodes serve: older releases cannot read it.
    pub(crate) catalog: Option<watch::Receiver<Option<Arc<Catalog>>>>,
}

/// Returns the ids in the metadata of a checkpoint.
pub(super) fn in_metadata(metadata: &[u8]) -> Vec<LogId> {
    let ids = || {
        let (_, rest) = postcard::take_from_bytes::<AppliedState>(metadata.get(1..)?).ok()?;
        wire::decode("leader changes", rest).ok()
    };
    ids().unwrap_or_default()
}

impl LeaderChanges {
    /// Continues from the metadata of a stored state.
    pub(crate) fn load(&mut self, metadata: &[u8]) {
        self.ids = in_metadata(metadata);
        self.encode();
    }

    /// Records the changes in entries that follow `before`.
    pub(crate) fn record(&mut self, mut before: Option<LogId>, entries: &[Entry]) {
        for id in entries.iter().map(|entry| entry.log_id) {
            if let Some(last) = before.replace(id)
                && last.leader_id != id.leader_id
                && self.is_allowed()
            {
                self.ids.extend([last, id]);
                self.ids.drain(..self.ids.len().saturating_sub(2 * LEADER_CHANGES_MAX));
                self.encode();
            }
        }
    }

    /// Returns the bytes that follow the applied state.
    pub(crate) fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    fn encode(&mut self) {
        self.encoded = if self.ids.is_empty() { Bytes::new() } else { wire::encode(&self.ids) };
    }

    fn is_allowed(&self) -> bool {
        let catalog = self.catalog.as_ref().and_then(|catalog| catalog.borrow().clone());
        catalog.is_some_and(|catalog| catalog.has_serving_format())
    }
}
