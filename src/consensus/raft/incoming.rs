//! Knows which replicas of this node receive a checkpoint or wait for one.
//!
//! Promises: a group has one transfer at a time. A transfer that a leader begins ends the one before it, since the
//! leader keeps its log for the checkpoint that it sends.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::groups::Groups;
use super::rebuild;
use tetrarch_model::GroupId;

/// Why a replica has no current rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AwaitedCopy {
    /// It has no rows, and asks the other replicas for a checkpoint.
    Requested,
    /// It receives a checkpoint.
    Receiving {
        /// The bytes so far.
        received: u64,
        /// All bytes; 0 if the sender does not say.
        total: u64,
    },
    /// The disk has no room for the checkpoint. The transfer begins by itself when it has.
    NoSpace {
        /// The bytes that it needs.
        needed: u64,
        /// The free bytes, with those of the old copy.
        available: u64,
    },
}

/// The checkpoints that this node receives or has refused.
#[derive(Debug, Default)]
pub(crate) struct IncomingCopies {
    running: Mutex<BTreeMap<GroupId, Running>>,
    refused: Mutex<BTreeMap<GroupId, Refused>>,
    /// Held while space is found for a transfer, so that two do not count on the same bytes.
    pub(super) admission: tokio::sync::Mutex<()>,
    /// Notified when a replica has given up its rows.
    pub(super) rows_given_up: Notify,
}

#[derive(Debug)]
struct Running {
    /// The bytes so far and all bytes, once the transfer has its space.
    progress: Option<(u64, u64)>,
    superseded: CancellationToken,
    ended: CancellationToken,
}

/// A checkpoint for which the disk had no room.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refused {
    /// Its last entry.
    pub(super) index: u64,
    pub(super) needed: u64,
    pub(super) available: u64,
}

/// The one transfer of a group, until it is dropped.
#[derive(Debug)]
pub(super) struct Transfer<'a> {
    copies: &'a IncomingCopies,
    pub(super) group: GroupId,
    /// Cancelled when another transfer waits for the end of this one.
    pub(super) superseded: CancellationToken,
}

impl IncomingCopies {
    /// Begins a transfer, unless the group has one.
    pub(super) fn try_begin(&self, group: GroupId) -> Option<Transfer<'_>> {
        let mut running = self.running.lock();
        if running.contains_key(&group) {
            return None;
        }
        let (superseded, ended) = (CancellationToken::new(), CancellationToken::new());
        running.insert(group, Running { progress: None, superseded: superseded.clone(), ended });
        Some(Transfer { copies: self, group, superseded })
    }

    /// Ends the transfer of a group if it has one, and begins another.
    pub(super) async fn supersede(&self, group: GroupId) -> Transfer<'_> {
        loop {
            if let Some(transfer) = self.try_begin(group) {
                return transfer;
            }
            let ended = self.running.lock().get(&group).map(|earlier| {
                earlier.superseded.cancel();
                earlier.ended.clone()
            });
            if let Some(ended) = ended {
                ended.cancelled().await;
            }
        }
    }

    pub(super) fn has_transfer(&self, group: GroupId) -> bool {
        self.running.lock().contains_key(&group)
    }

    /// Returns whether the disk had no room for the last checkpoint of a group.
    pub(super) fn has_refused(&self, group: GroupId) -> bool {
        self.refused.lock().contains_key(&group)
    }

    /// Returns whether any transfer has reserved space.
    pub(super) fn has_reservations(&self) -> bool {
        let running = self.running.lock();
        running.values().filter_map(|transfer| transfer.progress).any(|(_, total)| total > 0)
    }
}

impl Transfer<'_> {
    /// Records that the disk has no room; returns whether that is new.
    pub(super) fn record_refusal(&self, refused: Refused) -> bool {
        self.copies.refused.lock().insert(self.group, refused).is_none()
    }

    /// Records that the transfer has its space, and so many of its bytes.
    pub(super) fn record_progress(&self, received: u64, total: u64) {
        self.copies.refused.lock().remove(&self.group);
        if let Some(running) = self.copies.running.lock().get_mut(&self.group) {
            running.progress = Some((received, total));
        }
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let running = self.copies.running.lock().remove(&self.group);
        running.expect("a transfer is known until it ends").ended.cancel();
    }
}

impl Groups {
    /// Returns the replicas of this node that receive a checkpoint or wait for one, also those that are not open.
    pub fn awaited_copies(&self) -> BTreeMap<GroupId, AwaitedCopy> {
        let mut awaited = BTreeMap::new();
        for id in rebuild::needed(self) {
            awaited.insert(id, AwaitedCopy::Requested);
        }
        let refusals = self.incoming.refused.lock().clone();
        for (id, Refused { index, needed, available }) in refusals {
            // The replica may have been removed, or have caught up from the log of another leader.
            let is_here = awaited.contains_key(&id) || self.group(id).is_some();
            if is_here && self.state().applied(id.0).is_none_or(|applied| applied.index < index) {
                awaited.insert(id, AwaitedCopy::NoSpace { needed, available });
            } else {
                self.incoming.refused.lock().remove(&id);
            }
        }
        for (id, running) in &*self.incoming.running.lock() {
            if let Some((received, total)) = running.progress {
                awaited.insert(*id, AwaitedCopy::Receiving { received, total });
            }
        }
        awaited
    }

    /// Returns whether a replica waits for disk space.
    pub(crate) fn lacks_space_for_copy(&self) -> bool {
        let has_refused = !self.incoming.refused.lock().is_empty();
        has_refused
            && self
                .awaited_copies()
                .values()
                .any(|copy| matches!(copy, AwaitedCopy::NoSpace { .. }))
    }
}
