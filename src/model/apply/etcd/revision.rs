//! Records the changes of one revision in the history of its partition.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{set_state, state};
use crate::apply::ApplyError;
use crate::apply::write_batch::EntryWriteBatch;
use crate::etcd::rows::{EventRow, history_bytes};
use crate::etcd::{EventPosition, Partition, PartitionId};

/// A revision that is being made. Without a change it has no effect.
pub(super) struct NewRevision {
    pub(super) id: PartitionId,
    pub(super) before: Partition,
    /// The position of its next event.
    pub(super) next: EventPosition,
}

impl NewRevision {
    /// Begins the revision that follows a state, and is not below `least`.
    pub(super) fn after(id: PartitionId, before: Partition, least: u64) -> Self {
        Self { id, before, next: EventPosition::first_of(least.max(before.revision + 1)) }
    }

    /// Returns the revision of the partition with the changes so far.
    pub(super) const fn current(&self) -> u64 {
        if self.next.number == 0 { self.before.revision } else { self.next.revision }
    }

    /// Records the change of a key, which had this row before.
    pub(super) fn record(
        &mut self,
        batch: &mut EntryWriteBatch<'_>,
        key: &[u8],
        before: Option<Bytes>,
        is_delete: bool,
    ) -> Result<(), ApplyError> {
        let mut past_bytes = 0;
        if let Some(row) = before {
            let row_key = self.id.past_key(key, self.next.revision);
            past_bytes = history_bytes(&row_key, &row);
            batch.put(row_key, Some(row));
        }
        let (key, follows) = (Bytes::copy_from_slice(key), self.before.revision);
        let (row_key, row) = (
            self.id.event_key(self.next),
            EventRow { key, is_delete, follows, past_bytes }.encode(),
        );
        let mut usage = batch.usage(self.id.namespace)?;
        usage.bytes += past_bytes + history_bytes(&row_key, &row);
        batch.set_usage(self.id.namespace, usage);
        batch.put(row_key, Some(row));
        self.next.number += 1;
        Ok(())
    }

    /// Stores the new state of the partition.
    pub(super) fn finish(&self, batch: &mut EntryWriteBatch<'_>) -> Result<(), ApplyError> {
        if self.next.number == 0 {
            return Ok(());
        }
        set_state(batch, self.id, Partition { revision: self.next.revision, ..self.before })
    }
}

/// The end of one lease, which is one revision in each partition that has keys of it.
#[derive(Default)]
pub(in crate::apply) struct Expiry(BTreeMap<PartitionId, NewRevision>);

impl Expiry {
    /// Records the deletion of a key.
    pub(in crate::apply) fn record(
        &mut self,
        batch: &mut EntryWriteBatch<'_>,
        id: PartitionId,
        key: &[u8],
        before: Bytes,
    ) -> Result<(), ApplyError> {
        let mut revision = match self.0.remove(&id) {
            Some(begun) => begun,
            None => NewRevision::after(id, state(batch, id)?, 0),
        };
        revision.record(batch, key, Some(before), true)?;
        self.0.insert(id, revision);
        Ok(())
    }

    /// Stores the new states of the partitions.
    pub(in crate::apply) fn finish(
        self,
        batch: &mut EntryWriteBatch<'_>,
    ) -> Result<(), ApplyError> {
        self.0.values().try_for_each(|revision| revision.finish(batch))
    }
}
