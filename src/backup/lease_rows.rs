//! The lease rows of a group as a backup stores them: each with its deadline on the group's lease clock, and its TTL.
//!
//! In the group, a lease counts from a log index, which only the checkpoints of the lease clock give a time. A stored
//! row states that time itself, so a restore needs only a reading of the clock to know the time left.
//!
//! The field `ttl_ms` is what the tools of releases up to 0.5.0 give a restored key: the time left, or the full TTL if
//! the lease was renewed or belongs to etcd's API.
//!
//! Promises: a stored row has the deadline and the full TTL that the lease had when its group was read.

use std::collections::BTreeSet;

use bytes::Bytes;

use tetrarch_model::codec;
use tetrarch_model::lease_clock::renewed_at;
use tetrarch_model::rows::{ETCD_LEASE, TTL_SUMMARY_KEY};
use tetrarch_model::rows::{lease_key, split_lease_key};
use tetrarch_model::ttl_index::{TtlEntry, TtlSummary};
use tetrarch_model::{CodecError, LeaseId, LeaseRow, StoredClock};
use tetrarch_runtime::limits::LEASE_TTL_MIN;

/// Collects the leases of a group, and its lease clock, which follows them in the rows. It keeps none of the TTL
/// index, whose number has no limit.
#[derive(Debug, Default)]
pub(super) struct LeaseRows {
    leases: Vec<(LeaseId, LeaseRow)>,
    clock: StoredClock,
    /// The leases of etcd's API, whose time to live must stay the granted one for later renewals.
    named: BTreeSet<LeaseId>,
}

impl LeaseRows {
    /// Adds a row of a lease or of the lease clock; ignores a row of another kind. Returns the value to store for a
    /// lease of the TTL index.
    pub(super) fn add(&mut self, key: &[u8], value: &Bytes) -> Result<Option<Bytes>, CodecError> {
        if let Some(id) = split_lease_key(key) {
            let lease = LeaseRow::decode(value)?;
            if TtlEntry::of(id, &lease).is_some() {
                return Ok(Some(self.stored(id, lease)));
            }
            self.leases.push((id, lease));
        } else if key.first() == Some(&ETCD_LEASE) {
            self.named.insert(codec::decode_whole("name of a lease", value)?);
        } else if key == TTL_SUMMARY_KEY {
            self.clock.reading.time_ms = TtlSummary::decode(value)?.time_ms;
        }
        self.clock.add_row(key, value).map(|()| None)
    }

    /// Returns the other rows to store, in the order in which they were added.
    pub(super) fn into_rows(mut self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let leases = std::mem::take(&mut self.leases);
        leases.into_iter().map(move |(id, lease)| (lease_key(id), self.stored(id, lease)))
    }

    /// Returns the reading of the lease clock, in milliseconds.
    pub(super) const fn clock_ms(&self) -> u64 {
        self.clock.reading.time_ms
    }

    fn stored(&self, id: LeaseId, lease: LeaseRow) -> Bytes {
        // A lease without a checkpoint gets one from the later changes.
        let start_ms = self.clock.start_ms(lease.renewed).filter(|_| !lease.remote);
        let Some(start_ms) = start_ms else { return lease.encode() };
        let is_renewed = lease.renewed != lease.granted && !lease.is_resumed();
        let ttl_ms = if is_renewed || self.named.contains(&id) {
            lease.full_ttl_ms()
        } else {
            let least_ms = u64::try_from(LEASE_TTL_MIN.as_millis()).unwrap_or(u64::MAX);
            lease.ttl_ms.saturating_sub(self.clock.age_ms(lease.renewed)).max(least_ms)
        };
        let deadline_ms = start_ms.saturating_add(lease.ttl_ms);
        let renewed = renewed_at(deadline_ms.saturating_sub(ttl_ms));
        LeaseRow { renewed, ..lease.resumed(ttl_ms) }.encode()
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
        let (mut rows, mut summary) = (LeaseRows::default(), TtlSummary::default());
        summary.add(&TtlEntry::of(id, &row).unwrap());
        summary.time_ms = 35_000;
        rows.add(TTL_SUMMARY_KEY, &summary.row().unwrap()).unwrap();
        let stored = rows.add(&lease_key(id), &row.encode()).unwrap().unwrap();
        assert_eq!(
            (LeaseRow::decode(&stored).unwrap().ttl_ms, rows.into_rows().count()),
            (35_000, 0)
        );
    }

    #[test]
    fn backup_stores_the_remaining_time_of_a_ttl() {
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
        let clock = rows.clock.clone();
        let stored: Vec<_> =
            rows.into_rows().map(|(_, row)| LeaseRow::decode(&row).unwrap()).collect();
        let field = |of: &dyn Fn(&LeaseRow) -> u64| stored.iter().map(of).collect::<Vec<_>>();
        assert_eq!(field(&|row| row.ttl_ms), [30_000, 1_000, 60_000, 60_000]);
        assert_eq!(field(&LeaseRow::full_ttl_ms), [60_000, 5_000, 60_000, 60_000]);
        let left_ms = |row: &LeaseRow| row.ttl_ms.saturating_sub(clock.age_ms(row.renewed));
        assert_eq!(field(&left_ms), [30_000, 0, 30_000, 60_000]);
    }
}
