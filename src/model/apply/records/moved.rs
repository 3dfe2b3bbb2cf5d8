//! Moves idempotency records from a parent to a child.
//!
//! Promises: a child keeps an imported record as long as one that it has made at the import. The parts of a
//! transaction share one key: those that meet in a child become one record. Different
//! requests with one key all keep their records.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::format::{
    CountsCache, ListEntry, Record, RecordId, StoredReply, large_reply_key, list_key,
};
use crate::apply::write_batch::EntryWriteBatch;
use crate::apply::{ApplyError, View, idempotency};
use crate::codec::CodecError;
use crate::command::ScopedIdempotencyKey;
use crate::id::{NamespaceId, Slot};
use crate::limits::MOVED_REPLY_BYTES_MAX;
use crate::reply::Reply;

/// Returns the slot of a record, and its row with the reply in it, as far as that is kept.
pub(in crate::apply) fn export(
    view: &dyn View,
    namespace: NamespaceId,
    row: &Bytes,
) -> Result<(Slot, Bytes), ApplyError> {
    let (record, _) = Record::decode(row)?;
    if let StoredReply::Large { .. } = record.reply
        && let Some(reply) = view.get(&large_reply_key(namespace, record.index))?
        && reply.len() <= MOVED_REPLY_BYTES_MAX
    {
        return Ok((record.slot, Record { reply: StoredReply::Here, ..record }.encode(&reply)));
    }
    Ok((record.slot, row.clone()))
}

/// Returns a record of version 1 as rows of version 2. Release 0.1.0 stored a key with its quotes.
pub(in crate::apply) fn convert(
    space: NamespaceId,
    key: &[u8],
    row: &Bytes,
    slot: Slot,
) -> Result<Vec<(Bytes, Bytes)>, ApplyError> {
    let (fingerprint, _) = idempotency::contents(row)?;
    let Reply::Replayed { index, reply } = idempotency::stored_reply(row, &fingerprint)? else {
        return Ok(Vec::new());
    };
    let (record, bytes) =
        (Record { index, slot, fingerprint, reply: StoredReply::Here }, reply.encode());
    let row = match bytes.len() <= MOVED_REPLY_BYTES_MAX {
        true => record.encode(&bytes),
        false => {
            let changed = reply.key_replies().iter().any(crate::KeyReply::is_change);
            Record { reply: StoredReply::Large { changed }, ..record }.encode(&[])
        }
    };
    let unquoted = key.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
    let of = |key: &[u8]| {
        let scoped = ScopedIdempotencyKey { space, key: Bytes::copy_from_slice(key), fingerprint };
        (RecordId::of(&scoped, None).row_key(), row.clone())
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
        added.extend_from_slice(&ListEntry { index, id, large_bytes: 0 }.append_to(None));
    }
    if !added.is_empty() {
        let before = batch.get(&list_key(index))?.unwrap_or_default();
        batch.put(list_key(index), Some([&before[..], &added].concat().into()));
    }
    Ok(())
}

/// Returns one record for two of the same request, with the header of the lower slot.
fn joined(one: &Bytes, other: &Bytes) -> Result<Bytes, ApplyError> {
    let mut both = [Record::decode(one)?, Record::decode(other)?];
    both.sort_by_key(|(record, _)| record.slot);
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
