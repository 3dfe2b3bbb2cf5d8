//! Removes idempotency records that have expired or whose namespace was deleted, and large replies
//! for which there is no room.
//!
//! Promises: one log entry removes a bounded number of records, and reads none of them. The large
//! replies of one namespace never displace those of another.

use bytes::Bytes;

use super::format::{
    CountsCache, ListEntry, NamespaceCounts, further_keys_key, large_reply_key, list_key,
};
use crate::apply::write_batch::EntryWriteBatch;
use crate::apply::{ApplyError, View};
use crate::id::NamespaceId;
use crate::limits::{
    IDEMPOTENCY_FORGET_AT_ONCE, LARGE_REPLIES_BYTES_MAX, RECORD_LIST_INDEXES, RECORD_LISTS_AT_ONCE,
};
use crate::rows::{LARGE_REPLY, RECORD_LIST, kind_rows, namespace_rows, split_numbered};

/// Removes the oldest records up to a log index. Returns how many were removed, and whether more may
/// be left.
pub(crate) fn expire(
    batch: &mut EntryWriteBatch<'_>,
    up_to: u64,
) -> Result<(u64, bool), ApplyError> {
    if up_to == 0 {
        return Ok((0, false));
    }
    let mut counts = *batch.metadata.records.group(batch.view)?;
    if !counts.has_records() || up_to <= counts.expired {
        return Ok((0, false));
    }
    // Rows that were removed may still slow down a scan: begin after them.
    let from = list_key(counts.expired + 1);
    let to = list_key(up_to.min(counts.newest()) + RECORD_LIST_INDEXES);
    let lists = batch.view.scan(&from, &to, RECORD_LISTS_AT_ONCE)?;
    let (mut more, before) = (lists.len() == RECORD_LISTS_AT_ONCE, counts.records);
    for (key, mut list) in lists {
        // A resharding and a batch make many records for each index.
        if before - counts.records >= RECORD_LISTS_AT_ONCE as u64 * RECORD_LIST_INDEXES {
            more = true;
            break;
        }
        while !list.is_empty() {
            let (entry, rest) = ListEntry::split_first(&list)?;
            if entry.index > up_to {
                break;
            }
            if entry.has_further_keys {
                for further in entry.further(batch.view)? {
                    remove(batch, &further)?;
                    counts.records -= 1;
                }
                batch.put(further_keys_key(entry.index), None);
            }
            remove(batch, &entry)?;
            (counts.records, counts.expired, list) = (counts.records - 1, entry.index, rest);
        }
        batch.put(key, Some(list).filter(|list| !list.is_empty()));
    }
    *batch.metadata.records.group(batch.view)? = counts;
    Ok((before - counts.records, more))
}

fn remove(batch: &mut EntryWriteBatch<'_>, entry: &ListEntry) -> Result<(), ApplyError> {
    let namespace = entry.id.namespace;
    let counts = batch.metadata.records.namespace(batch.view, namespace)?;
    // The records of a deleted namespace are removed with it, and stay in the lists.
    if counts.records == 0 {
        return Ok(());
    }
    if entry.large_bytes > 0 && entry.index > counts.large_removed {
        uncount_large(counts, entry.index, entry.large_bytes);
        batch.put(large_reply_key(namespace, entry.index), None);
    }
    purge(batch, namespace, entry.id.row_key())
}

/// Removes the row of a record, and leaves its large reply and its list as they are.
pub(crate) fn purge(
    batch: &mut EntryWriteBatch<'_>,
    namespace: NamespaceId,
    row_key: Bytes,
) -> Result<(), ApplyError> {
    let counts = batch.metadata.records.namespace(batch.view, namespace)?;
    counts.records = counts.records.saturating_sub(1);
    if counts.records == 0 {
        *counts = NamespaceCounts::default();
    }
    batch.put(row_key, None);
    Ok(())
}

fn uncount_large(counts: &mut NamespaceCounts, index: u64, bytes: u64) {
    counts.large_replies = counts.large_replies.saturating_sub(1);
    counts.large_bytes = counts.large_bytes.saturating_sub(bytes);
    counts.large_removed = index;
}

/// Removes the oldest large replies of a namespace if one more would exceed their limit: some more
/// than necessary, to scan less often.
pub(super) fn make_capacity(
    batch: &mut EntryWriteBatch<'_>,
    namespace: NamespaceId,
    bytes: u64,
) -> Result<(), ApplyError> {
    let mut counts = *batch.metadata.records.namespace(batch.view, namespace)?;
    if counts.large_bytes + bytes <= LARGE_REPLIES_BYTES_MAX {
        return Ok(());
    }
    let kept = (LARGE_REPLIES_BYTES_MAX - LARGE_REPLIES_BYTES_MAX / 256).saturating_sub(bytes);
    let (_, to) = namespace_rows(LARGE_REPLY, namespace);
    while counts.large_bytes > kept {
        // A scan reads the replies, so it asks for about as many as have to go.
        let wanted = (counts.large_bytes - kept) * counts.large_replies / counts.large_bytes + 1;
        let wanted = usize::try_from(wanted).unwrap_or(usize::MAX).min(IDEMPOTENCY_FORGET_AT_ONCE);
        let from = large_reply_key(namespace, counts.large_removed + 1);
        let rows = batch.view.scan(&from, &to, wanted)?;
        if rows.is_empty() {
            break;
        }
        for (key, reply) in rows {
            if counts.large_bytes > kept {
                let index =
                    split_numbered(LARGE_REPLY, &key).and_then(|(_, rest)| rest.first_chunk());
                let index = u64::from_be_bytes(*index.expect("the key of a reply has its index"));
                uncount_large(&mut counts, index, reply.len() as u64);
                batch.put(key, None);
            }
        }
    }
    *batch.metadata.records.namespace(batch.view, namespace)? = counts;
    Ok(())
}

/// Returns the log index of the oldest record.
pub(super) fn oldest(view: &dyn View) -> Result<Option<u64>, ApplyError> {
    let counts = *CountsCache::default().group(view)?;
    if !counts.has_records() {
        return Ok(None);
    }
    let lists = view.scan(&list_key(counts.expired + 1), &kind_rows(RECORD_LIST).1, 1)?;
    let first = lists.first().map(|(_, list)| ListEntry::split_first(list)).transpose()?;
    Ok(first.map(|(entry, _)| entry.index))
}
