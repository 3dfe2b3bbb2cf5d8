//! Applies the command by which a leader records the group's lease clock, and adds keys to the TTL index.
//!
//! The lease clock measures TTLs. Each leader continues it from the newest stored time, the *reading*. Times that were
//! counted from different readings cannot be compared, so a command names the log index of the reading from which it
//! was counted, and has no effect if another one is stored (compare-and-swap):
//!
//! ```text
//! entry 50   counted from the reading of entry 41   becomes the reading
//! entry 52   counted from the reading of entry 41   has no effect
//! ```
//!
//! Invariant: the readings form one chain, in which each was counted from the one before. All deadlines in the TTL
//! index, which has the keys with a TTL in the order of their expiry, are times of that chain.

use bytes::Bytes;

use super::ApplyError;
use super::write_batch::EntryWriteBatch;
use crate::codec;
use crate::lease::LeaseRow;
use crate::lease_clock::{ClockReading, ClockRecord, renewed_at};
use crate::rows::{LEASE_CLOCK_KEY, TTL_SUMMARY_KEY, lease_checkpoint_key};
use crate::ttl_index::TtlStart;

/// Stores a reading, changes the lease checkpoints and indexes keys, unless the record was counted from another reading
/// than the stored one.
pub(super) fn record(
    batch: &mut EntryWriteBatch<'_>,
    record: &ClockRecord,
    starts: &[TtlStart],
) -> Result<(), ApplyError> {
    if ClockReading::read(batch.view)?.index != record.previous {
        return Ok(());
    }
    for index in &record.unused_checkpoints {
        batch.put(lease_checkpoint_key(*index), None);
    }
    if let Some((index, time_ms)) = record.mark {
        batch.put(lease_checkpoint_key(index), Some(codec::encode(&time_ms, &[])));
        batch.changes.lease_log.changes.checkpoint = record.mark;
    }
    for start in starts {
        let is_named = |row: &LeaseRow| !row.remote && row.renewed == start.renewed;
        if let Some(row) = batch.lease(start.id)?.filter(is_named) {
            let renewed = renewed_at(start.start_ms);
            let granted = match row.granted {
                full_ttl if row.is_resumed() => full_ttl,
                index if index == row.renewed => renewed,
                _ => 0,
            };
            batch.replace_lease(start.id, Some(row), Some(LeaseRow { granted, renewed, ..row }))?;
        }
    }
    set_time(batch, record.time_ms)
}

/// Stores a reading. The entry adds no key to the TTL index afterwards.
pub(super) fn set_time(batch: &mut EntryWriteBatch<'_>, time_ms: u64) -> Result<(), ApplyError> {
    let reading = ClockReading { index: batch.index, time_ms };
    batch.put(Bytes::from_static(LEASE_CLOCK_KEY), Some(codec::encode(&reading, &[])));
    batch.changes.lease_log.changes.reading = Some(reading);
    if batch.changes_ttl_index() || batch.view.get(TTL_SUMMARY_KEY)?.is_some() {
        batch.ttl_summary()?.time_ms = time_ms;
    }
    Ok(())
}
