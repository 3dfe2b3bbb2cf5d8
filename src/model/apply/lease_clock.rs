//! Records the lease clock of the group.
//!
//! Promises: the readings form one chain, in which each was counted from the one before.

use bytes::Bytes;

use super::ApplyError;
use super::write_batch::EntryWriteBatch;
use crate::codec;
use crate::lease_clock::{ClockReading, ClockRecord};
use crate::rows::{LEASE_CLOCK_KEY, lease_mark_key};

/// Stores a reading and changes the marks, unless the record was counted from another reading than
/// the stored one.
pub(super) fn record(
    batch: &mut EntryWriteBatch<'_>,
    record: &ClockRecord,
) -> Result<(), ApplyError> {
    if ClockReading::read(batch.view)?.index != record.previous {
        return Ok(());
    }
    let reading = ClockReading { index: batch.index, time_ms: record.time_ms };
    batch.put(Bytes::from_static(LEASE_CLOCK_KEY), Some(codec::seal(&reading, &[])));
    for index in &record.unused_marks {
        batch.put(lease_mark_key(*index), None);
    }
    if let Some((index, time_ms)) = record.mark {
        batch.put(lease_mark_key(index), Some(codec::seal(&time_ms, &[])));
    }
    Ok(())
}
