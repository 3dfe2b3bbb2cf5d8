//! Applies the entries of a [`Deletion`] after its first one.
//!
//! Promises: each entry removes a bounded number of keys, and at least one, so the last one wakes the watches.

use bytes::Bytes;

use super::revision::NewRevision;
use super::{set_state, state};
use crate::apply::write_batch::EntryWriteBatch;
use crate::apply::{ApplyError, CHANGE_DELETE, MetadataCache, View, key};
use crate::etcd::rows::history_bytes;
use crate::etcd::{Deletion, Done, KeyValue, Partition, PartitionId, PartitionReader, Span};
use crate::lease::LeaseId;
use crate::limits::{ETCD_DELETION_STEP_BYTES, ETCD_DELETION_VALUE_PART, ETCD_ITEM_BYTES};
use crate::reply::Reply;
use crate::rows::{
    DATA, ETCD_PARTITION, attached_key, data_key, kind_rows, namespace_rows, split_attached_key,
    split_data_key,
};
use tetrarch_runtime::Effect;

/// A number above all revisions and log indexes.
const LATEST: u64 = u64::MAX / 2;

/// Returns what the removal of a key counts for in [`ETCD_DELETION_STEP_BYTES`].
pub(super) const fn work_of(version: &KeyValue) -> usize {
    ETCD_ITEM_BYTES + version.key.len() + version.value.len() / ETCD_DELETION_VALUE_PART
}

/// Moves a key into the history.
pub(super) fn remove(
    batch: &mut EntryWriteBatch<'_>,
    revision: &mut NewRevision,
    key: &Bytes,
) -> Result<(), ApplyError> {
    let row_key = data_key(revision.id.namespace, key);
    let Some((stored, row)) = key::read(batch, &row_key)? else { return Ok(()) };
    revision.record(batch, key, Some(stored.clone()), true)?;
    batch.remove_data(revision.id.namespace, key, &row_key, &row)?;
    batch.put_recorded(row_key, Some(stored), None, CHANGE_DELETE);
    Ok(())
}

/// Stores the progress of a deletion, and publishes its revision if nothing is left.
pub(super) fn store(
    batch: &mut EntryWriteBatch<'_>,
    revision: &NewRevision,
    deletion: &mut Deletion,
) -> Result<(), ApplyError> {
    let NewRevision { id, before, next } = *revision;
    deletion.next = next;
    let (row_key, row, mut usage) =
        (id.deletion_key(), deletion.encode(), batch.usage(id.namespace)?);
    let replaced = batch.get(&row_key)?.map_or(0, |old| history_bytes(&row_key, &old));
    usage.bytes = usage.bytes.saturating_sub(replaced) + history_bytes(&row_key, &row);
    batch.set_usage(id.namespace, usage);
    batch.put(row_key, Some(row));
    let is_deleting = !deletion.left.is_empty();
    let revision = if is_deleting { before.revision } else { next.revision.max(before.revision) };
    set_state(batch, id, Partition { revision, is_deleting, ..before })
}

/// Removes the next keys, if a deletion runs.
pub(super) fn step(batch: &mut EntryWriteBatch<'_>, id: PartitionId) -> Result<Done, ApplyError> {
    let row = batch.get(&id.deletion_key())?;
    let mut deletion = row.as_ref().map(Deletion::decode).transpose()?.unwrap_or_default();
    let mut revision = NewRevision { id, before: state(batch, id)?, next: deletion.next };
    if revision.before.is_deleting {
        // One span at a time: the reader does not see the changes of this entry, and spans may overlap.
        if let Some((place, span)) = deletion.left.first().cloned() {
            let rest = remove_first(batch, &mut revision, span)?;
            deletion.left.splice(..1, rest.map(|rest| (place, rest)));
            if let Some(count) = deletion.counts.get_mut(place) {
                *count += u64::from(revision.next.number - deletion.next.number);
            }
        }
        store(batch, &revision, &mut deletion)?;
    }
    Ok(match state(batch, id)?.is_deleting {
        true => Done::Partly,
        false => Done::Deleted { revision: deletion.next.revision, counts: deletion.counts },
    })
}

/// Removes the first keys of a span. Returns the rest, unless that has no key.
fn remove_first(
    batch: &mut EntryWriteBatch<'_>,
    revision: &mut NewRevision,
    span: Span,
) -> Result<Option<Span>, ApplyError> {
    let reader = PartitionReader { view: batch.view, id: revision.id, floor: batch.floor() };
    let (mut rest, mut work) = (Some(span), 0);
    while let Some(span) = rest {
        let chunk = reader.chunk(&span, LATEST)?;
        for found in chunk.keys {
            if work >= ETCD_DELETION_STEP_BYTES {
                return Ok(Some(Span { from: found.key, to: span.to }));
            }
            work += work_of(&found);
            remove(batch, revision, &found.key)?;
        }
        rest = chunk.rest;
    }
    Ok(None)
}

/// Returns the changes of the next entry of a deletion, for a recovery, which has no log.
pub fn continue_deletion(view: &dyn View, id: PartitionId) -> Result<Vec<Effect>, ApplyError> {
    let mut metadata = MetadataCache::default();
    let mut batch = EntryWriteBatch::new(&mut metadata, view, LATEST, 0);
    step(&mut batch, id)?;
    let mut effects = batch.finish(Reply::None).effects;
    effects.extend(metadata.flush());
    Ok(effects)
}

/// Does what [`delays_lease`] does for a single lease, and reads only the partitions of the namespaces of its keys.
pub(in crate::apply) fn delays_revocation(
    view: &dyn View,
    lease: LeaseId,
) -> Result<bool, ApplyError> {
    let (mut from, to) = kind_rows(DATA);
    while let Some((attached, _)) =
        view.scan(&attached_key(lease, &from), &attached_key(lease, &to), 1)?.pop()
        && let Some((namespace, _)) =
            split_attached_key(&attached).and_then(|(_, key)| split_data_key(key))
    {
        let (first, end) = namespace_rows(ETCD_PARTITION, namespace);
        for (_, row) in view.scan(&first, &end, usize::MAX)? {
            if Partition::of_row(Some(&row), 0)?.is_deleting {
                return Ok(true);
            }
        }
        from = namespace_rows(DATA, namespace).1;
    }
    Ok(false)
}

/// Returns whether the end of a lease must wait, since it may change one of these partitions.
pub(in crate::apply) fn delays_lease(
    view: &dyn View,
    deleting: &[PartitionId],
    lease: LeaseId,
) -> Result<bool, ApplyError> {
    for id in deleting {
        let (from, to) = namespace_rows(DATA, id.namespace);
        if !view.scan(&attached_key(lease, &from), &attached_key(lease, &to), 1)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}
