//! The disk budget of a node: what its free space is promised to, and which work it still takes. Pure.
//!
//! ```text
//!   free space:  | rows in memory | log and deletions | compaction | available for writes |
//!                '------------------- the reserve -----------------'
//! ```
//!
//! Promises: while only this node writes to the disk, the reserve has room to write the rows in memory, to go on
//! with the log, and to rewrite any group without its garbage. Relies on: the owners of the log, the histories and
//! the retired groups, which give space back as the [`DiskPressure`] rises.

use serde::{Deserialize, Serialize};

use crate::limits::SHORT_GROUP_PART;

/// How little space a disk has. Each level includes the measures of those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DiskPressure {
    /// The disk has room.
    #[default]
    None,
    /// The log is purged, and garbage is removed early. Nothing is lost.
    Short,
    /// Histories and retired groups are given up, and copies are refused.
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
            Self::Copy => DiskPressure::Scarce,
            Self::Write => DiskPressure::Full,
            Self::Reserved => DiskPressure::Exhausted,
        }
    }
}

/// Why the storage does not take an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The disk has no room for its purpose.
    DiskFull,
    /// The log or the flusher is behind.
    Overloaded,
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
    /// What is used, but free for a compaction: old segments, history files, and the output of running merges.
    pub(crate) reclaimable: u64,
    /// The distance between two levels of pressure, within which writes go on while space is freed.
    pub(crate) headroom: u64,
}

impl DiskBudget {
    const fn wanted_reserve(&self) -> u64 {
        self.unwritten_rows + self.log + self.largest_base.saturating_sub(self.reclaimable)
    }

    /// Returns the free bytes that writes may not take.
    pub fn reserved(&self) -> u64 {
        self.wanted_reserve().min(self.free)
    }

    /// Returns the free bytes that writes may take.
    pub const fn available(&self) -> u64 {
        self.free.saturating_sub(self.wanted_reserve())
    }

    /// Returns the free bytes that a copy may take, so that no history is given up for it.
    pub const fn available_for_copies(&self) -> u64 {
        self.available().saturating_sub(self.unwritten_history + self.headroom)
    }

    /// Returns the bytes that histories must give up.
    pub(crate) const fn missing(&self) -> u64 {
        (self.wanted_reserve() + self.unwritten_history + self.headroom).saturating_sub(self.free)
    }

    /// Returns the pressure, as far as the figures show it.
    pub(crate) const fn pressure(&self) -> DiskPressure {
        // Writes go on during a compaction, whose time grows with the group.
        let early = self.headroom + self.largest_base / SHORT_GROUP_PART;
        match self.available_for_copies() {
            0 if self.available() == 0 => DiskPressure::Full,
            0 => DiskPressure::Scarce,
            bytes if bytes < early => DiskPressure::Short,
            _ => DiskPressure::None,
        }
    }
}

/// What uses the disk of a node, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUsage {
    /// The rows of the groups that serve, and of eventual namespaces.
    pub keys: u64,
    /// The history files of these groups.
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

    #[test]
    fn pressure_rises_as_the_free_space_nears_the_reserve() {
        use DiskPressure::{Full, None, Scarce, Short};
        let budget = |free| DiskBudget {
            free,
            unwritten_rows: 10,
            unwritten_history: 5,
            log: 30,
            largest_base: 80,
            reclaimable: 20,
            headroom: 20,
        };
        let levels = [0, 100, 101, 125, 126, 164, 165].map(|free| budget(free).pressure());
        assert_eq!(levels, [Full, Full, Scarce, Scarce, Short, Short, None]);
        let scarce = budget(110);
        assert_eq!((scarce.reserved(), scarce.available(), scarce.missing()), (100, 10, 15));
    }
}
