//! Moves idempotency records from a parent to a child.
//!
//! Promises: a child keeps an imported record as long as one that it has made at the import. The parts of a
//! transaction share one key: those that meet in a child become one record. Different
//! requests with one key all keep their records.
//!
//! Records of version 3 keep the [`Evidence`] of a reply that is dropped, and mark those that were of version 1.
//! Records of version 2 are joined exactly as release 0.3.0 does it, since its log entries are replayed.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::contents;
use super::format::{
    CountsCache, ListEntry, Record, RecordId, StoredReply, large_reply_key, list_key,
};
use crate::apply::write_batch::EntryWriteBatch;
use crate::apply::{ApplyError, View};
use crate::codec::CodecError;
use crate::command::ScopedIdempotencyKey;
use crate::id::{NamespaceId, Slot};
use crate::legacy::idempotency_v1;
use crate::limits::MOVED_REPLY_BYTES_MAX;
use crate::reply::Reply;
use crate::reshard::MovedRow;
use crate::txn_outcome::Evidence;

/// Returns a record with the reply in it, as far as that is kept, and its slot; `None` if every child needs it.
pub(in crate::apply) fn export(
    view: &dyn View,
    (namespace, key): (NamespaceId, &Bytes),
    row: &Bytes,
    allows_version_3: bool,
) -> Result<(Option<Slot>, MovedRow), ApplyError> {
    let (mut record, mut tail) = Record::decode(row)?;
    if let StoredReply::Large { changed } = record.reply {
        match view.get(&large_reply_key(namespace, record.index))? {
            Some(reply) if reply.len() <= MOVED_REPLY_BYTES_MAX => {
                (record.reply, tail) = (StoredReply::Here, reply);
            }
            large if allows_version_3 => {
                let is_complete = CountsCache::default().group(view)?.is_own(record.index);
                let large = large.as_ref().map(Reply::decode).transpose()?;
                let evidence = large.and_then(|reply| Evidence::of(&reply, is_complete));
                let unread = Evidence { changed, branch: None, is_complete };
                record.reply = StoredReply::Dropped(evidence.unwrap_or(unread));
            }
            _ => {}
        }
    }
    let slot = (!matches!(record.reply, StoredReply::Everywhere)).then_some(record.slot);
    Ok((slot, moved(key.clone(), record, &tail)))
}

fn moved(key: Bytes, record: Record, tail: &[u8]) -> MovedRow {
    match record.reply.is_version_3() {
        true => MovedRow::RecordV3(key, record.encode(tail)),
        false => MovedRow::Record(key, record.encode(tail)),
    }
}

/// Returns a record of version 1 as the rows of a child with this slot. Release 0.1.0 stored a key with its quotes.
pub(in crate::apply) fn convert(
    (space, key): (NamespaceId, &[u8]),
    row: &Bytes,
    slot: Slot,
    allows_version_3: bool,
) -> Result<Vec<MovedRow>, ApplyError> {
    let (fingerprint, _) = idempotency_v1::contents(row)?;
    let Reply::Replayed { index, reply } = idempotency_v1::stored_reply(row, &fingerprint)? else {
        return Ok(Vec::new());
    };
    let bytes = reply.encode();
    let dropped = Evidence::of(&reply, true).filter(|_| bytes.len() > MOVED_REPLY_BYTES_MAX);
    let (reply, tail) = match (dropped, allows_version_3) {
        (None, true) => (StoredReply::Everywhere, bytes),
        (Some(evidence), true) => {
            (StoredReply::Everywhere, Reply::ResultDropped { index, evidence }.encode())
        }
        (None, false) => (StoredReply::Here, bytes),
        (Some(Evidence { changed, .. }), false) => (StoredReply::Large { changed }, Bytes::new()),
    };
    let record = Record { index, slot, fingerprint, reply };
    let unquoted = key.strip_circumfix(b"\"", b"\"");
    let of = |key: &[u8]| {
        let scoped = ScopedIdempotencyKey { space, key: Bytes::copy_from_slice(key), fingerprint };
        moved(RecordId::of(&scoped, None).row_key(), record, &tail)
    };
    Ok(std::iter::once(key).chain(unquoted).map(of).collect())
}

/// Stores records, and adds the new ones to the list of the entry.
pub(in crate::apply) fn import(
    batch: &mut EntryWriteBatch<'_>,
    records: &[(&Bytes, &Bytes)],
) -> Result<(), ApplyError> {
    let (view, index, mut added) = (batch.view, batch.index, Vec::new());
    for (key, row) in records.iter().copied() {
        let mut id = RecordId::of_row_key(key).ok_or_else(|| CodecError::Malformed {
            what: "idempotency record",
            reason: "its row key has a wrong length".to_owned(),
        })?;
        let (new, _) = Record::decode(row)?;
        let stored = |id: RecordId| -> Result<Option<Record>, ApplyError> {
            Ok(batch.get(&id.row_key())?.as_ref().map(Record::decode).transpose()?.map(|it| it.0))
        };
        if stored(id)?.is_some_and(|known| known.fingerprint != new.fingerprint) {
            id = id.displaced(new.fingerprint);
        }
        if let Some(known) = batch.get(&id.row_key())? {
            batch.put(id.row_key(), Some(joined(&known, row)?));
            continue;
        }
        let counts = batch.metadata.records.group(view)?;
        (counts.records, counts.newest_imported) = (counts.records + 1, index);
        *(if id.user.is_some() {
            &mut counts.newest_with_user
        } else {
            &mut counts.newest_without_user
        }) = index;
        batch.metadata.records.namespace(view, id.namespace)?.records += 1;
        batch.put(id.row_key(), Some(row.clone()));
        let entry = ListEntry { index, id, large_bytes: 0, has_further_keys: false };
        added.extend_from_slice(&entry.append_to(None));
    }
    if !added.is_empty() {
        let before = batch.get(&list_key(index))?.unwrap_or_default();
        batch.put(list_key(index), Some([&before[..], &added].concat().into()));
    }
    Ok(())
}

/// Returns one record for two of the same request, with the header of the lower slot.
pub(super) fn joined(one: &Bytes, other: &Bytes) -> Result<Bytes, ApplyError> {
    let mut both = [Record::decode(one)?, Record::decode(other)?];
    both.sort_by_key(|(record, _)| record.slot);
    if both.iter().any(|(record, _)| record.reply.is_version_3()) {
        return joined_in_version_3([one, other]);
    }
    let mut parts = BTreeMap::new();
    for (record, bytes) in both.iter().filter(|(it, _)| matches!(it.reply, StoredReply::Here)) {
        match Reply::decode(bytes)? {
            Reply::Txn(reply) => parts.extend([(record.slot, reply)]),
            Reply::TxnParts(all) => parts.extend(all),
            _ => {}
        }
    }
    let [(first, alone), _] = both;
    let is_joined = parts.len() > 1 && parts.contains_key(&first.slot);
    let bytes = Reply::TxnParts(parts.into_iter().collect()).encode();
    Ok(first.encode(if is_joined && bytes.len() <= MOVED_REPLY_BYTES_MAX {
        &bytes
    } else {
        &alone
    }))
}

/// Does the same if a record is of version 3.
fn joined_in_version_3(rows: [&Bytes; 2]) -> Result<Bytes, ApplyError> {
    let [one, other] = rows;
    let mut both = [(contents(one)?, one), (contents(other)?, other)];
    both.sort_by_key(|((record, _), _)| record.slot);
    let is_whole = |record: &Record| matches!(record.reply, StoredReply::Everywhere);
    if let Some((_, row)) = both.iter().find(|((record, _), _)| is_whole(record)) {
        return Ok((*row).clone());
    }
    let evidence = both.iter().filter_map(|((_, reply), _)| Evidence::of(reply, false));
    let [((first, _), row), _] = &both;
    Ok(match evidence.reduce(Evidence::join) {
        Some(evidence) => Record { reply: StoredReply::Dropped(evidence), ..*first }.encode(&[]),
        None => (*row).clone(),
    })
}

/// Returns the index of the newest record that has expired.
pub(in crate::apply) fn expired(view: &dyn View) -> Result<u64, ApplyError> {
    Ok(CountsCache::default().group(view)?.expired)
}

/// Notes that the records of a parent have expired up to an index.
pub(in crate::apply) fn raise_expired(
    batch: &mut EntryWriteBatch<'_>,
    index: u64,
) -> Result<(), ApplyError> {
    let counts = batch.metadata.records.group(batch.view)?;
    counts.expired = counts.expired.max(index);
    Ok(())
}
