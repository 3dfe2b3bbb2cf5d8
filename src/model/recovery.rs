//! Recoveries: how often a cluster was made anew from the directories of lost nodes.
//!
//! Why it exists: writes may be missing after a recovery. If later writes got the same log indexes, an
//! ETag, a fencing token or a session from before could be taken for one of them. So each recovery has a
//! number, which the upper bits of its first log index hold, and no index is ever assigned twice. A busy
//! group grows into the indexes of later numbers: the next recovery skips these numbers.
//!
//! Promises: an index from before a recovery is lower than each one after it. For [`RECOVERIES_MAX`]
//! recoveries, log indexes fit into the 49 bits that the ids of leases have for them, and so into the
//! numbers of every JSON parser.

/// The bits of a log index below the number of recoveries.
const INDEX_BITS: u32 = 40;

/// Most entries or revisions that lost nodes are taken to have beyond those of a surviving replica: a
/// million a second over six days.
pub const UNSEEN_ENTRIES_MAX: u64 = 1 << (INDEX_BITS - 1);

/// Most recoveries of a cluster. In the ids of leases, the indexes of more would mark those of homes.
pub const RECOVERIES_MAX: u64 = 495;

/// Returns the highest number of a recovery whose first index is not above this one.
pub const fn recoveries_before(index: u64) -> u64 {
    index >> INDEX_BITS
}

/// Returns the first log index of every group after this many recoveries.
pub const fn first_index_after(recoveries: u64) -> u64 {
    recoveries << INDEX_BITS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_of_different_recoveries_differ() {
        assert_eq!(recoveries_before(4711), 0);
        let first = first_index_after(1);
        assert!(first > 4711 && recoveries_before(first - 1) == 0 && recoveries_before(first) == 1);
        assert!(first_index_after(RECOVERIES_MAX + 1) < 1 << 49);
    }
}
