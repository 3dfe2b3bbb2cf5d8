//! The disk budget of a node: what its free space is promised to, and which work it still takes. Pure.
//!
//! ```text
//!   free space:  | rows in memory | log and deletions | compaction | available for writes |
//!                '------------------- the reserve -----------------'
//! ```
//!
//! Promises: while only this node writes to the disk, the reserve has space to write the rows in memory, to go on
//! with the log, and to rewrite without its garbage any group whose live rows are within a limit.
//! Relies on: the owners of the log, the histories and
//! the retired groups, which give space back as the [`DiskPressure`] rises.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use crate::limits::SHORT_GROUP_PART;

/// How little space a disk has. Each level includes the measures of those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DiskPressure {
    /// The disk has space.
    #[default]
    None,
    /// The log is purged, and garbage is removed early. Nothing is lost.
    Short,
    /// Copies are refused.
    Tight,
    /// Histories and retired groups are given up.
    Scarce,
    /// Only the reserve is left: writes are refused.
    Full,
    /// The reserve is gone too: all new entries are refused.
    Exhausted,
}

/// What an entry of the log takes space for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A second copy of rows, which must not displace anything.
    Copy,
    /// New data.
    Write,
    /// Work that frees space, or that keeps leases alive.
    Reserved,
}

impl Purpose {
    /// Returns the pressure from which on such an entry is refused.
    pub const fn refused_at(self) -> DiskPressure {
        match self {
            Self::Copy => DiskPressure::Tight,
            Self::Write => DiskPressure::Full,
            Self::Reserved => DiskPressure::Exhausted,
        }
    }
}

/// Why the storage does not take an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The disk has no space for its purpose.
    DiskFull,
    /// The log or the flusher is behind.
    Overloaded,
}

/// Where a checkpoint of another node fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyFit {
    /// Beside the files that its group has.
    Beside,
    /// Only in place of these files.
    InPlace,
    /// Nowhere.
    Lacking {
        /// The bytes of the checkpoint, with some to spare for the log.
        needed: u64,
        /// The free bytes, with those of the files that it could replace.
        available: u64,
    },
}

/// Free bytes that are kept for a checkpoint which is being received. No budget counts them as free.
#[derive(Debug)]
pub struct CopyReservation {
    /// The bytes of all reservations of the disk.
    all: Arc<AtomicU64>,
    own: u64,
}

impl CopyReservation {
    pub(crate) fn new(all: Arc<AtomicU64>, bytes: u64) -> Self {
        all.fetch_add(bytes, Ordering::Relaxed);
        Self { all, own: bytes }
    }

    /// Releases bytes that are about to be written.
    pub fn release(&mut self, bytes: u64) {
        let released = bytes.min(self.own);
        self.own -= released;
        self.all.fetch_sub(released, Ordering::Relaxed);
    }
}

impl Drop for CopyReservation {
    fn drop(&mut self) {
        self.release(self.own);
    }
}

/// One measurement of a disk, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskBudget {
    /// What can still be written.
    pub(crate) free: u64,
    /// What the next checkpoints need for rows.
    pub(crate) unwritten_rows: u64,
    /// What they need for history, which can be dropped instead.
    pub(crate) unwritten_history: u64,
    /// What the next segment still needs, and one more for deletions.
    pub(crate) log: u64,
    /// The largest base that a compaction would write.
    pub(crate) largest_base: u64,
    /// The most that is reserved for it.
    pub(crate) base_max: u64,
    /// The smallest base that is due and has no space.
    pub(crate) refused_base: Option<u64>,
    /// The free space for which a checkpoint of another node waits.
    pub(crate) refused_copy: Option<u64>,
    /// Whether a resharding runs, which ends before a history is given up for it.
    pub(crate) has_copy: bool,
    /// What is used, but free for a compaction: old segments, history files, their index, and the output of running
    /// merges.
    pub(crate) reclaimable: u64,
    /// What histories leave available, so that writes go on while space is freed.
    pub(crate) headroom: u64,
}

impl DiskBudget {
    pub(crate) fn reserved_base(&self) -> u64 {
        self.largest_base.min(self.base_max)
    }

    fn wanted_reserve(&self) -> u64 {
        self.unwritten_rows + self.log + self.reserved_base().saturating_sub(self.reclaimable)
    }

    /// Returns the free bytes that writes may not take.
    pub fn reserved(&self) -> u64 {
        self.wanted_reserve().min(self.free)
    }

    /// Returns the free bytes that writes may take.
    pub fn available(&self) -> u64 {
        self.free.saturating_sub(self.wanted_reserve())
    }

    /// Returns the free bytes that a copy may take, so that no history is given up for it.
    pub fn available_for_copies(&self) -> u64 {
        self.free.saturating_sub(self.kept_from_copies())
    }

    fn kept_from_copies(&self) -> u64 {
        self.wanted_reserve() + self.unwritten_history + self.headroom / 2 * 3
    }

    /// Returns the bytes that must be freed, so that a copy of this size does not make the disk tight.
    pub(crate) fn missing_for_copy(&self, bytes: u64) -> u64 {
        bytes.saturating_add(self.kept_from_copies()).saturating_sub(self.free)
    }

    /// Returns the bytes that the log and the histories can give to a copy. The rest stands in for the reserve.
    pub(crate) fn reclaimable_for_copy(&self) -> u64 {
        self.reclaimable.saturating_sub(self.reserved_base())
    }

    /// Returns the free space for a planner that lets a new replica take this part of it: so much that the replica
    /// fits, with what it adds to the reserve.
    pub fn free_for_replicas(&self, part: u64) -> u64 {
        let (free_space, base) = (self.available_for_copies(), self.reserved_base());
        let fits =
            u64::midpoint(free_space, base).max(free_space.saturating_sub(self.base_max - base));
        fits.min(free_space).saturating_mul(part).min(self.free)
    }

    /// Returns the bytes that histories must give up. They stand in for the reserve of a compaction, so they make space
    /// for one only when it is due.
    pub(crate) fn missing(&self) -> u64 {
        let can_fit = |bytes: &u64| *bytes <= self.free.saturating_add(self.reclaimable);
        let base =
            self.refused_base.filter(|it| can_fit(it) && self.pressure() >= DiskPressure::Scarce);
        let wanted = if self.has_copy { 0 } else { self.headroom.max(base.unwrap_or(0)) };
        let for_writes = self.unwritten_rows + self.unwritten_history + self.log + wanted;
        let for_copy = self.refused_copy.filter(|_| !self.has_copy);
        let for_copy = for_copy.map_or(0, |bytes| bytes.saturating_add(self.headroom));
        for_writes.max(for_copy).saturating_sub(self.free)
    }

    /// Returns where a checkpoint of so many bytes fits, if it may replace `old` bytes. It leaves the reserve free if it
    /// can, and otherwise `spare` bytes.
    pub(crate) fn fit_of_copy(&self, bytes: u64, old: u64, spare: u64) -> CopyFit {
        let available = self.free.saturating_add(old);
        for left_free in [self.wanted_reserve().max(spare), spare] {
            let needed = bytes.saturating_add(left_free);
            if needed <= self.free {
                return CopyFit::Beside;
            }
            if needed <= available {
                return CopyFit::InPlace;
            }
        }
        CopyFit::Lacking { needed: bytes.saturating_add(spare), available }
    }

    /// Returns the pressure, as far as the figures show it.
    pub(crate) fn pressure(&self) -> DiskPressure {
        // Writes go on during a compaction, whose time grows with the group.
        let early = self.headroom / 2 + self.largest_base / SHORT_GROUP_PART;
        let is_awaited = self.refused_base.is_some() || self.refused_copy.is_some();
        match self.available_for_copies() {
            0 if self.available() == 0 => DiskPressure::Full,
            0 if self.available() <= self.unwritten_history + self.headroom => DiskPressure::Scarce,
            0 => DiskPressure::Tight,
            bytes if bytes < early || is_awaited => DiskPressure::Short,
            _ => DiskPressure::None,
        }
    }
}

/// What uses the disk of a node, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUsage {
    /// The rows of the groups that serve, and of eventual namespaces.
    pub keys: u64,
    /// The history files of these groups, and the history index.
    pub history: u64,
    /// The segments of the log.
    pub log: u64,
    /// The files of retired groups.
    pub retired: u64,
    /// The files of the groups that a resharding fills.
    pub resharding: u64,
    /// See [`DiskBudget::reserved`].
    pub reserved: u64,
    /// See [`DiskBudget::available`].
    pub available: u64,
}

impl DiskUsage {
    /// Returns the bytes of each kind of files, with its name.
    pub const fn files(&self) -> [(&'static str, u64); 5] {
        [
            ("keys", self.keys),
            ("history", self.history),
            ("log", self.log),
            ("retired", self.retired),
            ("resharding", self.resharding),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(free: u64) -> DiskBudget {
        DiskBudget {
            free,
            unwritten_rows: 10,
            unwritten_history: 5,
            log: 30,
            largest_base: 80,
            base_max: 200,
            reclaimable: 20,
            headroom: 20,
            ..DiskBudget::default()
        }
    }

    #[test]
    fn pressure_rises_as_the_free_space_nears_the_reserve() {
        use DiskPressure::{Full, None, Scarce, Short, Tight};
        let levels = [100, 101, 125, 126, 135, 136, 164, 165].map(|free| budget(free).pressure());
        assert_eq!(levels, [Full, Scarce, Scarce, Tight, Tight, Short, Short, None]);
        assert_eq!(DiskBudget { largest_base: 9_000, ..budget(999) }.reserved(), 220);
    }

    #[test]
    fn history_is_given_up_only_where_that_helps() {
        assert_eq!([100, 60].map(|free| budget(free).missing()), [0, 5]);
        assert_eq!(DiskBudget { reclaimable: 15, ..budget(65) }.missing(), 0);
        assert_eq!(DiskBudget { has_copy: true, ..budget(60) }.missing(), 0);
        let for_base = |bytes| DiskBudget { refused_base: Some(bytes), ..budget(100) }.missing();
        assert_eq!([70, 500].map(for_base), [15, 0]);
    }

    #[test]
    fn old_copy_is_replaced_only_where_that_helps() {
        use CopyFit::{Beside, InPlace, Lacking};
        // The reserve has 100 bytes.
        let fit = |free, old| budget(free).fit_of_copy(500, old, 10);
        assert_eq!([fit(600, 400), fit(599, 400), fit(110, 400)], [Beside, InPlace, InPlace]);
        assert_eq!([fit(510, 20), fit(509, 20)], [Beside, InPlace]);
        assert_eq!(fit(109, 400), Lacking { needed: 510, available: 509 });
    }

    #[test]
    fn log_and_history_make_space_for_a_refused_copy() {
        let waiting = DiskBudget { refused_copy: Some(510), ..budget(500) };
        assert_eq!((waiting.pressure(), waiting.missing()), (DiskPressure::Short, 30));
    }

    #[test]
    fn copy_leaves_the_reserve_and_the_headroom() {
        assert_eq!([185, 184, 100].map(|free| budget(free).missing_for_copy(50)), [0, 1, 85]);
        let given = |reclaimable| DiskBudget { reclaimable, ..budget(0) }.reclaimable_for_copy();
        assert_eq!([20, 95].map(given), [0, 15]);
    }

    #[test]
    fn reservations_add_up_until_they_end() {
        let all = Arc::new(AtomicU64::new(0));
        let mut first = CopyReservation::new(Arc::clone(&all), 50);
        let second = CopyReservation::new(Arc::clone(&all), 30);
        first.release(20);
        assert_eq!(all.load(Ordering::Relaxed), 60);
        drop(second);
        first.release(99);
        assert_eq!(all.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn replica_needs_its_size_and_the_growth_of_the_reserve() {
        assert_eq!(
            [135, 185, 255, 9_000].map(|free| budget(free).free_for_replicas(2)),
            [0, 100, 200, 9_000]
        );
    }
}
