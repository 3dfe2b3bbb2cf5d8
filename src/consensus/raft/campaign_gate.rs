//! Decides whether this replica may campaign: its disk must be well, and it must count.
//!
//! A replica that was deleted here and is being made again does not count before it has the entry that
//! has added it again; see `placement::Catalog::counts_from`.

use std::sync::atomic::{AtomicBool, Ordering};

use super::types::Raft;

/// The two conditions. Both are met at the start.
#[derive(Debug)]
pub struct CampaignGate {
    counts: AtomicBool,
    is_disk_well: AtomicBool,
}

impl Default for CampaignGate {
    fn default() -> Self {
        Self { counts: AtomicBool::new(true), is_disk_well: AtomicBool::new(true) }
    }
}

impl CampaignGate {
    /// Returns whether the replica may vote and campaign, as far as its log is concerned.
    pub(crate) fn counts(&self) -> bool {
        self.counts.load(Ordering::Acquire)
    }

    /// Sets whether the replica counts.
    pub(crate) fn set_counts(&self, raft: &Raft, counts: bool) {
        self.counts.store(counts, Ordering::Release);
        self.apply(raft);
    }

    /// Sets whether the disk is well enough to lead.
    pub(crate) fn set_disk_well(&self, raft: &Raft, is_well: bool) {
        self.is_disk_well.store(is_well, Ordering::Release);
        self.apply(raft);
    }

    /// Returns whether both conditions are met.
    pub(crate) fn may_campaign(&self) -> bool {
        self.counts() && self.is_disk_well.load(Ordering::Acquire)
    }

    fn apply(&self, raft: &Raft) {
        raft.runtime_config().elect(self.may_campaign());
    }
}
