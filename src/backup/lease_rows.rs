//! The lease rows of a group as a backup stores them: each with its start on the group's lease clock, and its TTL.
//!
//! In the group, a lease counts from a log index, which only the checkpoints of the lease clock give a time. A stored
//! row states that time itself, so a restore needs only a reading of the clock to know the time left.
//!
//! Promises: a stored row has the deadline and the full TTL that the lease had when its group was read.

use bytes::Bytes;

use tetrarch_model::lease_clock::renewed_at;
use tetrarch_model::rows::{lease_key, split_lease_key};
use tetrarch_model::ttl_index::TtlEntry;
use tetrarch_model::{CodecError, LeaseId, LeaseRow, StoredClock};

/// Collects the leases of a group, and its lease clock, which follows them in the rows. It keeps none of the TTL
/// index, whose number has no limit.
#[derive(Debug, Default)]
pub(super) struct LeaseRows {
    leases: Vec<(LeaseId, LeaseRow)>,
    clock: StoredClock,
}

impl LeaseRows {
    /// Adds a row of a lease or of the lease clock; ignores a row of another kind. Returns the value to store for a
    /// lease of the TTL index.
    pub(super) fn add(&mut self, key: &[u8], value: &Bytes) -> Result<Option<Bytes>, CodecError> {
        if let Some(id) = split_lease_key(key) {
            let lease = LeaseRow::decode(value)?;
            if TtlEntry::of(id, &lease).is_some() {
                // Its row states the start already.
                return Ok(Some(value.clone()));
            }
            self.leases.push((id, lease));
        }
        self.clock.add_row(key, value).map(|()| None)
    }

    /// Returns the other rows to store, in the order in which they were added.
    pub(super) fn into_rows(mut self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let leases = std::mem::take(&mut self.leases);
        leases.into_iter().map(move |(id, lease)| (lease_key(id), self.stored(lease)))
    }

    /// Returns the reading of the lease clock, in milliseconds.
    pub(super) const fn clock_ms(&self) -> u64 {
        self.clock.reading.time_ms
    }

    fn stored(&self, lease: LeaseRow) -> Bytes {
        // A lease without a checkpoint gets one from the later changes.
        let start_ms = self.clock.start_ms(lease.renewed).filter(|_| !lease.remote);
        let Some(start_ms) = start_ms else { return lease.encode() };
        LeaseRow { renewed: renewed_at(start_ms), ..lease }.encode()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::rows::{LEASE_CLOCK_KEY, lease_checkpoint_key};
    use tetrarch_model::{ClockReading, codec};

    #[test]
    fn keys_of_the_ttl_index_are_not_kept_in_memory() {
        let id = LeaseId::own(tetrarch_model::Slot::of_hash(0), 1);
        let renewed = renewed_at(10_000);
        let row = LeaseRow { ttl_ms: 60_000, granted: renewed, renewed, remote: false, keys: 1 };
        let mut rows = LeaseRows::default();
        assert_eq!(rows.add(&lease_key(id), &row.encode()).unwrap(), Some(row.encode()));
        assert_eq!(rows.into_rows().count(), 0);
    }

    #[test]
    fn stored_row_gives_the_time_left_without_the_checkpoints() {
        let mut rows = LeaseRows::default();
        // Half over, over, renewed, and newer than the mark.
        let leases = [(60_000, 1, 1), (5_000, 2, 2), (60_000, 3, 4), (60_000, 6, 6)];
        for (ttl_ms, granted, renewed) in leases {
            let row = LeaseRow { ttl_ms, granted, renewed, remote: false, keys: 1 };
            rows.add(&lease_key(LeaseId(granted)), &row.encode()).unwrap();
        }
        let reading = ClockReading { index: 7, time_ms: 40_000 };
        rows.add(LEASE_CLOCK_KEY, &codec::encode(&reading, &[])).unwrap();
        rows.add(&lease_checkpoint_key(5), &codec::encode(&10_000_u64, &[])).unwrap();
        let clock = StoredClock { reading, ..StoredClock::default() };
        let stored: Vec<_> =
            rows.into_rows().map(|(_, row)| LeaseRow::decode(&row).unwrap()).collect();
        let field = |of: &dyn Fn(&LeaseRow) -> u64| stored.iter().map(of).collect::<Vec<_>>();
        assert_eq!(field(&LeaseRow::full_ttl_ms), [60_000, 5_000, 60_000, 60_000]);
        let left_ms = |row: &LeaseRow| row.ttl_ms.saturating_sub(clock.age_ms(row.renewed));
        assert_eq!(field(&left_ms), [30_000, 0, 30_000, 60_000]);
    }
}
