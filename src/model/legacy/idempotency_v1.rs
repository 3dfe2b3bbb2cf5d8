//! Idempotency records of version 1, as releases 0.1.0 and 0.2.0 store them. Only the replay of
//! their log entries writes them; [`records`](mod@crate::apply::records) has version 2.
//!
//! Promises: a second request with the same key and fingerprint changes nothing and gets the result
//! and log index of the first. With another fingerprint it is rejected. The records are bounded:
//! the oldest are removed first, and leaders determine up to which log index they have expired
//! ([`Maintenance::idempotency_up_to`](crate::Maintenance)).
//!
//! Relies on its callers never to store a rejection by epoch or owner, since it does not depend on
//! the request.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::apply::write_batch::EntryWriteBatch;
use crate::apply::{ApplyError, View};
use crate::command::ScopedIdempotencyKey;
use crate::id::NamespaceId;
use crate::limits::{
    IDEMPOTENCY_BYTES_MAX, IDEMPOTENCY_FORGET_AT_ONCE, IDEMPOTENCY_KEY_BYTES_MAX,
    IDEMPOTENCY_RECORDS_MAX,
};
use crate::rejection::{BoundedField, WriteRejection};
use crate::reply::{KeyReply, Reply};
use crate::rows::{
    IDEMPOTENCY_ORDER, TOTALS_KEY, idempotency_order_key, idempotency_row_key, kind_rows,
    split_idempotency_order_key,
};
use crate::{GroupTotals, codec};

/// The header of an idempotency record; the reply's bytes follow.
#[derive(Serialize, Deserialize)]
struct IdempotencyRecord {
    index: u64,
    fingerprint: [u8; 16],
}

/// The header of a row that finds a record by its log index; the idempotency key follows.
#[derive(Serialize, Deserialize)]
struct IdempotencyOrder {
    space: NamespaceId,
    bytes: u64,
}

const WHAT: &str = "idempotency record";
const WHAT_ORDER: &str = "index of an idempotency record";

/// Returns the stored result of a request, or the rejection of its idempotency key. Returns `None`
/// for a request that has to be applied.
pub(crate) fn lookup(
    view: &dyn View,
    idempotency_key: &ScopedIdempotencyKey,
) -> Result<Option<Reply>, ApplyError> {
    if idempotency_key.key.is_empty() || idempotency_key.key.len() > IDEMPOTENCY_KEY_BYTES_MAX {
        let limit = u64::try_from(IDEMPOTENCY_KEY_BYTES_MAX).unwrap_or(u64::MAX);
        let rejection = WriteRejection::TooLong { what: BoundedField::IdempotencyKey, limit };
        return Ok(Some(Reply::Key(KeyReply::Rejected(rejection))));
    }
    let row = view.get(&idempotency_row_key(idempotency_key.space, &idempotency_key.key))?;
    row.map(|row| stored_reply(&row, &idempotency_key.fingerprint)).transpose()
}

/// Does what [`lookup`] does, but first for the key with the quotes in which it was sent, as release 0.1.0 stored it.
pub(crate) fn lookup_in_either_form(
    view: &dyn View,
    quoted: Option<&Bytes>,
    key: &ScopedIdempotencyKey,
) -> Result<Option<Reply>, ApplyError> {
    if let Some(quoted) = quoted.cloned()
        && let Some(reply) = lookup(view, &ScopedIdempotencyKey { key: quoted, ..*key })?
    {
        return Ok(Some(reply));
    }
    lookup(view, key)
}

/// Returns the reply to a request with this fingerprint whose key has this record.
pub(crate) fn stored_reply(row: &Bytes, fingerprint: &[u8; 16]) -> Result<Reply, ApplyError> {
    let (record, reply) = codec::decode::<IdempotencyRecord>(WHAT, row)?;
    if record.fingerprint != *fingerprint {
        return Ok(Reply::IdempotencyMismatch);
    }
    Ok(Reply::Replayed { index: record.index, reply: Box::new(Reply::decode(&reply)?) })
}

/// Returns the fingerprint and the reply in a record.
pub(crate) fn contents(row: &Bytes) -> Result<([u8; 16], Reply), ApplyError> {
    let (record, reply) = codec::decode::<IdempotencyRecord>(WHAT, row)?;
    Ok((record.fingerprint, Reply::decode(&reply)?))
}

/// Stores a result in the log entry that produced it.
pub(crate) fn retain(
    batch: &mut EntryWriteBatch<'_>,
    idempotency_key: &ScopedIdempotencyKey,
    reply: &Reply,
) -> Result<(), ApplyError> {
    let index = batch.index;
    let record = IdempotencyRecord { index, fingerprint: idempotency_key.fingerprint };
    let row_key = idempotency_row_key(idempotency_key.space, &idempotency_key.key);
    let row = codec::encode(&record, &[&reply.encode()]);
    let bytes = bytes_of(&row_key, &row);
    let order = codec::encode(
        &IdempotencyOrder { space: idempotency_key.space, bytes },
        &[&idempotency_key.key],
    );
    batch.put(row_key, Some(row));
    batch.put(idempotency_order_key(index), Some(order));
    let mut totals = batch.totals()?;
    totals.once_records += 1;
    totals.idempotency_bytes += bytes;
    batch.set_totals(totals);
    evict_oldest(batch)
}

fn bytes_of(row_key: &Bytes, row: &Bytes) -> u64 {
    u64::try_from(row_key.len() + row.len()).unwrap_or(u64::MAX)
}

/// Removes the oldest records when there are too many: some more than necessary, to scan less
/// often.
fn evict_oldest(batch: &mut EntryWriteBatch<'_>) -> Result<(), ApplyError> {
    let over = |totals: &GroupTotals| {
        totals.once_records > IDEMPOTENCY_RECORDS_MAX
            || totals.idempotency_bytes > IDEMPOTENCY_BYTES_MAX
    };
    let spare = |totals: &GroupTotals| {
        totals.once_records > IDEMPOTENCY_RECORDS_MAX - IDEMPOTENCY_RECORDS_MAX / 64
            || totals.idempotency_bytes > IDEMPOTENCY_BYTES_MAX - IDEMPOTENCY_BYTES_MAX / 64
    };
    if over(&batch.totals()?) {
        // The new record is not visible yet, so the newest one always stays.
        forget(batch, u64::MAX, spare)?;
    }
    Ok(())
}

/// Removes the oldest records up to a log index while `wanted`. Returns how many were removed, and
/// whether more are left.
pub(crate) fn forget(
    batch: &mut EntryWriteBatch<'_>,
    up_to: u64,
    wanted: impl Fn(&GroupTotals) -> bool,
) -> Result<(u64, bool), ApplyError> {
    let mut totals = batch.totals()?;
    if up_to <= totals.once_forgotten {
        return Ok((0, false));
    }
    // Rows that were removed may still slow down a scan: begin after them.
    let from = idempotency_order_key(totals.once_forgotten.saturating_add(1));
    let to =
        up_to.checked_add(1).map_or_else(|| kind_rows(IDEMPOTENCY_ORDER).1, idempotency_order_key);
    let rows = batch.view.scan(&from, &to, IDEMPOTENCY_FORGET_AT_ONCE)?;
    let more = rows.len() == IDEMPOTENCY_FORGET_AT_ONCE;
    let (mut forgotten, mut all) = (0, !more);
    for (at_key, order) in rows {
        if !wanted(&totals) {
            all = false;
            break;
        }
        let (order, key) = codec::decode::<IdempotencyOrder>(WHAT_ORDER, &order)?;
        // The records of a deleted namespace are removed with it.
        if batch.get(&at_key)?.is_some() {
            batch.put(idempotency_row_key(order.space, &key), None);
            batch.put(at_key.clone(), None);
            totals.once_records = totals.once_records.saturating_sub(1);
            totals.idempotency_bytes = totals.idempotency_bytes.saturating_sub(order.bytes);
            forgotten += 1;
        }
        totals.once_forgotten =
            split_idempotency_order_key(&at_key).unwrap_or(totals.once_forgotten);
    }
    if all {
        // Records that were removed with their namespace left no row to derive the index from. The
        // record of this entry is not stored yet.
        let known = up_to.min(batch.index.saturating_sub(1));
        totals.once_forgotten = totals.once_forgotten.max(known);
    }
    batch.set_totals(totals);
    Ok((forgotten, more))
}

/// Removes an idempotency record as a row of a deleted namespace.
pub(crate) fn purge(
    batch: &mut EntryWriteBatch<'_>,
    row_key: Bytes,
    row: &Bytes,
) -> Result<(), ApplyError> {
    let (record, _) = codec::decode::<IdempotencyRecord>(WHAT, row)?;
    let mut totals = batch.totals()?;
    totals.once_records = totals.once_records.saturating_sub(1);
    totals.idempotency_bytes = totals.idempotency_bytes.saturating_sub(bytes_of(&row_key, row));
    batch.set_totals(totals);
    batch.put(row_key, None);
    batch.put(idempotency_order_key(record.index), None);
    Ok(())
}

/// Returns the number of idempotency records.
pub(crate) fn count(view: &dyn View) -> Result<u64, ApplyError> {
    let totals = view.get(TOTALS_KEY)?.map(|bytes| GroupTotals::decode(&bytes)).transpose()?;
    Ok(totals.unwrap_or_default().once_records)
}

/// Returns the log index of the oldest idempotency record.
pub(crate) fn oldest(view: &dyn View) -> Result<Option<u64>, ApplyError> {
    let totals = view.get(TOTALS_KEY)?.map(|bytes| GroupTotals::decode(&bytes)).transpose()?;
    let from = idempotency_order_key(totals.unwrap_or_default().once_forgotten.saturating_add(1));
    let rows = view.scan(&from, &kind_rows(IDEMPOTENCY_ORDER).1, 1)?;
    Ok(rows.first().and_then(|(key, _)| split_idempotency_order_key(key)))
}
