//! Ends the history of partitions before a revision, and removes its rows in later entries.
//!
//! Promises: the compacted revision stays readable, and keeps its events, but not the versions that they have
//! replaced. One entry removes a bounded number of rows.

use std::collections::BTreeSet;

use super::{Stop, set_state, state};
use crate::apply::ApplyError;
use crate::apply::write_batch::EntryWriteBatch;
use crate::etcd::rows::{EventRow, history_bytes, partition_of_row, split_event_key};
use crate::etcd::{Done, EtcdRequest, EventPosition, Partition, PartitionId, Refusal};
use crate::limits::ETCD_TRIM_EVENTS_MAX;
use crate::rows::{ETCD_EVENT, ETCD_PARTITION, namespace_rows};
use tetrarch_runtime::CollectBTree;

/// Returns a partition, and all others of its namespace that have a row in this group.
fn partitions(
    batch: &EntryWriteBatch<'_>,
    one: PartitionId,
) -> Result<BTreeSet<PartitionId>, ApplyError> {
    let (from, to) = namespace_rows(ETCD_PARTITION, one.namespace);
    let rows = batch.view.scan(&from, &to, usize::MAX)?;
    Ok(rows
        .iter()
        .filter_map(|(row_key, _)| partition_of_row(row_key))
        .chain([one])
        .collect_btree())
}

/// Compacts each partition to its newest revision that is not above the given one.
pub(super) fn compact(
    batch: &mut EntryWriteBatch<'_>,
    request: &EtcdRequest,
    revision: u64,
    is_checked: bool,
) -> Result<Done, Stop> {
    let own = state(batch, request.partition)?;
    let clock = if request.is_timed { batch.at_ms.saturating_mul(1_000) } else { 0 };
    if is_checked && revision <= own.compacted && own.compacted > 0 {
        return Err(Refusal::Compacted(own.compacted).into());
    }
    if is_checked && revision > own.revision.max(clock) {
        return Err(Refusal::FutureRevision.into());
    }
    for id in partitions(batch, request.partition)? {
        let before = state(batch, id)?;
        if revision <= before.compacted {
            continue;
        }
        let from = id.event_key(EventPosition::first_of(revision.saturating_add(1)));
        let next = batch.view.scan(&from, &id.end_of(ETCD_EVENT), 1).map_err(ApplyError::from)?;
        let compacted = match next.first() {
            Some((_, row)) => EventRow::decode(row)?.follows,
            None => before.revision,
        };
        if compacted > before.compacted {
            // The events of the revision that was the compacted one are still there.
            let trimmed = EventPosition::first_of(before.trimmed.revision);
            set_state(batch, id, Partition { compacted, trimmed, ..before })?;
        }
    }
    Ok(Done::All)
}

/// Removes the next rows that are compacted.
pub(super) fn trim(batch: &mut EntryWriteBatch<'_>, one: PartitionId) -> Result<Done, ApplyError> {
    let (mut left, mut usage) = (ETCD_TRIM_EVENTS_MAX, batch.usage(one.namespace)?);
    for id in partitions(batch, one)? {
        let mut now = state(batch, id)?;
        let from = id.event_key(now.trimmed);
        let to = id.event_key(EventPosition::first_of(now.compacted + 1));
        let rows = if left > 0 { batch.view.scan(&from, &to, left)? } else { break };
        left -= rows.len();
        for (row_key, row) in &rows {
            let Some(EventPosition { revision, number }) = split_event_key(row_key) else {
                continue;
            };
            let event = EventRow::decode(row)?;
            if event.past_bytes > 0 {
                batch.put(id.past_key(&event.key, revision), None);
            }
            usage.bytes =
                usage.bytes.saturating_sub(event.past_bytes + history_bytes(row_key, row));
            let kept =
                (revision == now.compacted).then(|| EventRow { past_bytes: 0, ..event }.encode());
            match &kept {
                Some(row) => usage.bytes += history_bytes(row_key, row),
                None => now.removed = revision,
            }
            batch.put(row_key.clone(), kept);
            now.trimmed = EventPosition { revision, number: number + 1 };
        }
        if !rows.is_empty() {
            batch.put(id.state_key(), Some(now.encode()));
        }
    }
    batch.set_usage(one.namespace, usage);
    Ok(if left == 0 { Done::Partly } else { Done::All })
}
