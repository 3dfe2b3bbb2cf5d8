//! Decides whether this replica may campaign: it must be accepted and count, and its node must be fit to lead.
//!
//! A replica that was deleted here and is being made again does not count before it has the entry that
//! has added it again; see `placement::Catalog::counts_from`. The gate also stops the election timer of a
//! quiesced replica, since openraft has one switch for all of this.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::types::Raft;

/// The three conditions. At the start only the acceptance is missing; see `groups::accepted`.
#[derive(Debug)]
pub struct CampaignGate {
    is_accepted: AtomicBool,
    counts: AtomicBool,
    is_fit: AtomicBool,
    /// Locked while the switch is set, so that the last change decides.
    is_ticking: Mutex<bool>,
}

impl Default for CampaignGate {
    fn default() -> Self {
        Self {
            is_accepted: AtomicBool::new(false),
            counts: AtomicBool::new(true),
            is_fit: AtomicBool::new(true),
            is_ticking: Mutex::new(true),
        }
    }
}

impl CampaignGate {
    /// Returns whether the peers have accepted the data directory for this group.
    pub(crate) fn is_accepted(&self) -> bool {
        self.is_accepted.load(Ordering::Acquire)
    }

    /// Records that they have.
    pub(super) fn accept(&self, raft: &Raft) {
        self.is_accepted.store(true, Ordering::Release);
        self.apply(raft);
    }

    /// Returns whether the replica may vote and campaign, as far as its log is concerned.
    pub(crate) fn counts(&self) -> bool {
        self.counts.load(Ordering::Acquire)
    }

    /// Sets whether the replica counts.
    pub(crate) fn set_counts(&self, raft: &Raft, counts: bool) {
        self.counts.store(counts, Ordering::Release);
        self.apply(raft);
    }

    /// Sets whether the node is fit to lead.
    pub(crate) fn set_fit(&self, raft: &Raft, is_fit: bool) {
        self.is_fit.store(is_fit, Ordering::Release);
        self.apply(raft);
    }

    /// Sets whether the election timer may run. A takeover does not need it.
    pub(crate) fn set_ticking(&self, raft: &Raft, is_ticking: bool) {
        *self.is_ticking.lock() = is_ticking;
        self.apply(raft);
    }

    /// Returns whether all conditions are met.
    pub(crate) fn may_campaign(&self) -> bool {
        self.is_accepted() && self.counts() && self.is_fit.load(Ordering::Acquire)
    }

    fn apply(&self, raft: &Raft) {
        let is_ticking = self.is_ticking.lock();
        raft.runtime_config().elect(*is_ticking && self.may_campaign());
    }
}
