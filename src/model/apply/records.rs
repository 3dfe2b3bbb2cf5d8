//! Idempotency records of version 2: a request with an idempotency key takes effect once.
//!
//! ```text
//!   record        namespace, key, user -> index, slot, fingerprint, the reply unless it is large
//!   large reply   namespace, index     -> the reply; the oldest of the namespace are removed early
//!   list          32 log indexes       -> their records, for the expiry
//!   further keys  log index            -> the other records of an entry that has made several
//! ```
//!
//! Promises: a record stays until a leader has determined that it has expired
//! ([`Maintenance::idempotency_up_to`](crate::Maintenance)) or its namespace is deleted. A namespace
//! with too many records refuses new ones. Until then a request with the same user, key and
//! fingerprint changes nothing; with another fingerprint it is rejected. A request also finds its
//! record of version 1, and the one from before authentication was switched on or off. A request
//! without a user that fits the records of several users gets none of their results. A request of
//! version 1 is refused while there are records of version 2, which it could not find.
//!
//! A new request reads one absent row and adds one. It also extends the newest list, which is in
//! memory.

mod format;
mod many;
mod moved;
mod removal;
mod reserve;

use bytes::Bytes;

use self::format::{
    GroupCounts, ListEntry, Record, RecordId, StoredReply, further_keys_key, large_reply_key,
    list_key,
};
use super::write_batch::EntryWriteBatch;
use super::{ApplyError, MetadataCache, Outcome, View};
use crate::command::{Command, Ownership, Request, RequestV2, ScopedIdempotencyKey};
use crate::id::Slot;
use crate::legacy::idempotency_v1;
use crate::limits::{
    NAMESPACE_RECORDS_MIN, NAMESPACE_RECORDS_PER_SLOT, RECORD_LIST_INDEXES, RECORD_REPLY_BYTES_MAX,
    RECORD_USERS_MAX, REJECTION_REASON_BYTES_MAX,
};
use crate::rejection::WriteRejection;
use crate::reply::{KeyReply, Reply};
use crate::rows::end_of_prefix;
use crate::txn_outcome::StoredPart;

pub(super) use format::{CountsCache, displaced_hash};
pub use format::{GROUP_COUNTS_KEY, stored_count};
pub(super) use many::write_many;
pub(super) use moved::{convert, expired, export, import, raise_expired};
pub(crate) use removal::{expire, purge};

/// Returns the reply to a request that must not be applied because of its idempotency key: it was
/// applied before, or the group cannot promise that it is applied once.
///
/// # Errors
///
/// When the rows cannot be read.
pub fn check(
    metadata: &mut MetadataCache,
    view: &dyn View,
    command: &Command,
) -> Result<Option<Reply>, ApplyError> {
    let Some(Request { idempotency_key: Some(key), epoch, .. }) = command.request() else {
        return Ok(None);
    };
    let Command::RequestV2(asked) = command else {
        if metadata.records.group(view)?.has_records() {
            // Its sender had not learned of the finalization, and has routed it again by a newer catalog.
            return Ok(Some(Reply::NotOwner { epoch: epoch.saturating_add(1) }));
        }
        return idempotency_v1::lookup(view, key);
    };
    check_key(metadata, view, asked, key, asked.quoted_key.as_ref())
}

/// Does what [`check`] does for one key of a request, with its form in quotes.
///
/// # Errors
///
/// When the rows cannot be read.
pub fn check_key(
    metadata: &mut MetadataCache,
    view: &dyn View,
    asked: &RequestV2,
    key: &ScopedIdempotencyKey,
    quoted: Option<&Bytes>,
) -> Result<Option<Reply>, ApplyError> {
    let counts = *metadata.records.group(view)?;
    if let Some(reply) = find(view, &counts, asked, key)? {
        return Ok(Some(reply));
    }
    if metadata.totals(view)?.once_records > 0
        && let Some(reply) = idempotency_v1::lookup_in_either_form(view, quoted, key)?
    {
        return Ok(Some(reply));
    }
    if asked.known_index < counts.expired {
        return Ok(Some(Reply::RecordsExpired));
    }
    let records = metadata.records.namespace(view, key.space)?.records;
    let limit = records_max(metadata.owned(view)?);
    let is_full =
        records >= limit && !reserve::admits(view, asked, records - limit, counts.expired)?;
    Ok(is_full.then_some(Reply::RecordsFull { limit }))
}

/// Returns the most records that a namespace may have in a group.
pub fn records_max(owned: &Ownership) -> u64 {
    NAMESPACE_RECORDS_MIN.max(NAMESPACE_RECORDS_PER_SLOT * owned.slots())
}

fn find(
    view: &dyn View,
    counts: &GroupCounts,
    asked: &RequestV2,
    key: &ScopedIdempotencyKey,
) -> Result<Option<Reply>, ApplyError> {
    let id = RecordId::of(key, asked.user.as_deref());
    let own = id.with_row_key(|row_key| view.get(row_key))?;
    let displaced = |id: RecordId| match counts.newest_imported > counts.expired {
        true => view.get(&id.displaced(key.fingerprint).row_key()),
        false => Ok(None),
    };
    let same = match &own {
        Some(row) if fingerprint(row)? == key.fingerprint => Some(row),
        _ => None,
    };
    match (same, displaced(id)?) {
        // An earlier merge has displaced only some parts of a transaction.
        (Some(one), Some(other)) => {
            return replay(view, key, &moved::joined(one, &other)?).map(Some);
        }
        (Some(row), None) => return replay(view, key, row).map(Some),
        (None, Some(row)) => return replay(view, key, &row).map(Some),
        (None, None) => {}
    }
    // A record of version 1 has no user.
    if id.user.is_some()
        && let Some(row) = displaced(RecordId { user: None, ..id })?
        && matches!(Record::decode(&row)?.0.reply, StoredReply::Everywhere)
    {
        return replay(view, key, &row).map(Some);
    }
    // Authentication may have been switched on or off since the first attempt. A record of the other
    // kind counts only if it is of the same request.
    let others = match id.user {
        Some(_) if counts.newest_without_user > counts.expired => {
            view.get(&row_key(key, None))?.into_iter().collect()
        }
        None if counts.newest_with_user > counts.expired => {
            let from = row_key(key, None);
            let to = end_of_prefix(&from).expect("the kind byte is not 0xff");
            view.scan(&from, &to, RECORD_USERS_MAX + 1)?.into_iter().map(|(_, row)| row).collect()
        }
        _ => Vec::new(),
    };
    if others.len() > RECORD_USERS_MAX {
        return Ok(Some(Reply::SeveralRecords));
    }
    let mut first = None;
    for row in &others {
        if fingerprint(row)? == key.fingerprint && first.replace(row).is_some() {
            return Ok(Some(Reply::SeveralRecords));
        }
    }
    match first {
        Some(row) => replay(view, key, row).map(Some),
        None => Ok(own.map(|_| Reply::IdempotencyMismatch)),
    }
}

/// Returns the reply to a repetition of the request in a record.
fn replay(view: &dyn View, key: &ScopedIdempotencyKey, row: &Bytes) -> Result<Reply, ApplyError> {
    let (record, reply) = contents(row)?;
    let reply = match reply {
        Reply::ResultNotKept { .. } => match view.get(&large_reply_key(key.space, record.index))? {
            Some(bytes) => Reply::decode(&bytes)?,
            None => return Ok(reply),
        },
        Reply::ResultDropped { .. } => return Ok(reply),
        kept => kept,
    };
    Ok(Reply::Replayed { index: record.index, reply: Box::new(reply) })
}

/// Returns the row key of the record of a user's idempotency key.
pub fn row_key(key: &ScopedIdempotencyKey, user: Option<&[u8]>) -> Bytes {
    RecordId::of(key, user).row_key()
}

/// Returns the fingerprint of the request in a record.
///
/// # Errors
///
/// When the row is damaged.
pub fn fingerprint(row: &Bytes) -> Result<[u8; 16], ApplyError> {
    Ok(Record::decode(row)?.0.fingerprint)
}

/// Returns the header of a record, and its reply as far as the record has it.
fn contents(row: &Bytes) -> Result<(Record, Reply), ApplyError> {
    let (record @ Record { index, .. }, tail) = Record::decode(row)?;
    let reply = match record.reply {
        StoredReply::Here | StoredReply::Everywhere => Reply::decode(&tail)?,
        StoredReply::Large { changed } => Reply::ResultNotKept { index, changed },
        StoredReply::Dropped(evidence) => Reply::ResultDropped { index, evidence },
    };
    Ok((record, reply))
}

/// Tells the records that a group has made from those that it has imported.
#[derive(Clone, Copy, Debug, Default)]
pub struct Origins(GroupCounts);

impl Origins {
    /// Decodes the group's row at [`GROUP_COUNTS_KEY`].
    ///
    /// # Errors
    ///
    /// When the row is damaged.
    pub fn decode(row: Option<&Bytes>) -> Result<Self, ApplyError> {
        Ok(Self(GroupCounts::of_row(row)?))
    }

    /// Returns whether the group has made the record with this log index.
    pub const fn is_own(&self, index: u64) -> bool {
        self.0.is_own(index)
    }

    /// Returns the fingerprint in a record of the group, and the record as a part.
    pub(super) fn part(&self, row: &Bytes) -> Result<([u8; 16], StoredPart), ApplyError> {
        let (Record { index, fingerprint, .. }, reply) = contents(row)?;
        Ok((fingerprint, StoredPart { reply, is_own: self.is_own(index) }))
    }
}

/// Stores the result of a request that `placement` applied. The caller must have called [`check`]
/// before.
///
/// # Errors
///
/// When the rows cannot be read.
pub fn store(
    metadata: &mut MetadataCache,
    view: &dyn View,
    index: u64,
    command: &Command,
    reply: Reply,
) -> Result<Outcome, ApplyError> {
    let mut batch = EntryWriteBatch::new(metadata, view, index, 0);
    retain(&mut batch, command, &reply)?;
    Ok(batch.finish(reply))
}

/// Stores a result, if its request has an idempotency key. This is the last step of an entry: the
/// counts cannot be undone.
pub(super) fn retain(
    batch: &mut EntryWriteBatch<'_>,
    command: &Command,
    reply: &Reply,
) -> Result<(), ApplyError> {
    let Some(Request { idempotency_key: Some(key), .. }) = command.request() else { return Ok(()) };
    let Command::RequestV2(asked) = command else {
        return idempotency_v1::retain(batch, key, reply);
    };
    let entry = put_record(batch, asked, (key, asked.slot), reply, &reply.encode())?;
    reserve::count(batch, asked, key.space)?;
    add_to_list(batch, entry, Vec::new())
}

/// Stores a record with a reply, whose encoding is `bytes`, and counts it for its namespace.
fn put_record(
    batch: &mut EntryWriteBatch<'_>,
    asked: &RequestV2,
    (key, slot): (&ScopedIdempotencyKey, Slot),
    reply: &Reply,
    bytes: &Bytes,
) -> Result<ListEntry, ApplyError> {
    let (index, id) = (batch.index, RecordId::of(key, asked.user.as_deref()));
    let record = Record { index, slot, fingerprint: key.fingerprint, reply: StoredReply::Here };
    let results = reply.key_replies();
    let mut large_bytes = 0;
    // Only rows make a reply large, so a rejection is always in its record.
    if bytes.len() > RECORD_REPLY_BYTES_MAX && results.iter().any(|result| result.row().is_some()) {
        large_bytes = bytes.len() as u64;
        removal::make_capacity(batch, key.space, large_bytes)?;
        let reply = StoredReply::Large { changed: results.iter().any(KeyReply::is_change) };
        batch.put(id.row_key(), Some(Record { reply, ..record }.encode(&[])));
        batch.put(large_reply_key(key.space, index), Some(bytes.clone()));
    } else {
        batch.put(id.row_key(), Some(record.encode(bytes)));
    }
    let counts = batch.metadata.records.namespace(batch.view, key.space)?;
    counts.records += 1;
    counts.large_replies += u64::from(large_bytes > 0);
    counts.large_bytes += large_bytes;
    Ok(ListEntry { index, id, large_bytes, has_further_keys: false })
}

/// Adds the last record of a log entry, and the keys of its other ones, to the list and to the group's counts.
fn add_to_list(
    batch: &mut EntryWriteBatch<'_>,
    last: ListEntry,
    further_keys: Vec<[u8; 16]>,
) -> Result<(), ApplyError> {
    let entry = ListEntry { has_further_keys: !further_keys.is_empty(), ..last };
    let (view, list) = (batch.view, list_key(entry.index));
    let counts = batch.metadata.records.group(view)?;
    let is_begun = counts.has_records()
        && counts.newest() / RECORD_LIST_INDEXES == entry.index / RECORD_LIST_INDEXES;
    counts.records += 1 + further_keys.len() as u64;
    match entry.id.user {
        Some(_) => counts.newest_with_user = entry.index,
        None => counts.newest_without_user = entry.index,
    }
    if entry.has_further_keys {
        batch.put(further_keys_key(entry.index), Some(further_keys.into_flattened().into()));
    }
    let before = if is_begun { view.get(&list)? } else { None };
    batch.put(list, Some(entry.append_to(before.as_deref())));
    Ok(())
}

/// Stores the result of a prepared part, unless another request has used its idempotency key meanwhile.
pub(super) fn retain_unless_taken(
    batch: &mut EntryWriteBatch<'_>,
    command: &Command,
    reply: &Reply,
) -> Result<(), ApplyError> {
    let Command::RequestV2(RequestV2 { request, user, .. }) = command else { return Ok(()) };
    match &request.idempotency_key {
        Some(key) if batch.get(&row_key(key, user.as_deref()))?.is_none() => {
            retain(batch, command, reply)
        }
        _ => Ok(()),
    }
}

/// Shortens the reason of a rejected patch, so that every rejection is small.
pub(super) fn shorten_reason(rejection: &mut WriteRejection) {
    if let WriteRejection::Patch { reason, .. } = rejection {
        let mut ends = (0..=REJECTION_REASON_BYTES_MAX.min(reason.len())).rev();
        reason.truncate(ends.find(|end| reason.is_char_boundary(*end)).unwrap_or(0));
    }
}

/// Does that for all rejections in a reply.
pub(super) fn shorten_reasons(reply: &mut Reply) {
    let replies = match reply {
        Reply::Key(reply) => std::slice::from_mut(reply),
        Reply::Many(replies) => replies,
        Reply::Txn(reply) => {
            return reply.failed.iter_mut().for_each(|(_, failed)| shorten_reason(failed));
        }
        _ => return,
    };
    for reply in replies {
        if let KeyReply::Rejected(rejection) = reply {
            shorten_reason(rejection);
        }
    }
}

/// Returns the number of records of any version that have not expired.
///
/// # Errors
///
/// When the rows cannot be read.
pub fn count(view: &dyn View) -> Result<u64, ApplyError> {
    Ok(idempotency_v1::count(view)? + CountsCache::default().group(view)?.records)
}

/// Returns the log index of the oldest record of any version.
///
/// # Errors
///
/// When the rows cannot be read.
pub fn oldest(view: &dyn View) -> Result<Option<u64>, ApplyError> {
    let of_version_1 = idempotency_v1::oldest(view)?;
    Ok(of_version_1.into_iter().chain(removal::oldest(view)?).min())
}

#[cfg(test)]
mod tests;
