//! The idempotency records beyond the limit of a namespace, which one user must not take from the others. All
//! users share the records of requests for leases, and so of locks.
//!
//! A user gets another one while it has taken fewer than are free. Its count begins anew when the first of them has
//! expired. Promises: a group that has never reached the limit has no row here, and any other one a row for each user.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::records_max;
use crate::apply::write_batch::EntryWriteBatch;
use crate::apply::{ApplyError, View};
use crate::codec;
use crate::command::RequestV2;
use crate::id::NamespaceId;
use crate::limits::{NAMESPACE_RECORDS_MIN, NAMESPACE_RECORDS_RESERVE};
use crate::rows::{RECORD_RESERVE, numbered};

/// The records that a user has taken from the reserves of a group.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Taken {
    first_index: u64,
    records: u64,
}

/// Returns the row key of a request's user, if the request may use the reserve.
fn row_key(asked: &RequestV2) -> Option<Bytes> {
    let user = asked.user.as_deref().filter(|_| asked.rules.has_lease_reserve)?;
    Some(numbered(RECORD_RESERVE, xxh3_64(user), &[]))
}

fn read(view: &dyn View, key: &[u8], expired: u64) -> Result<Option<Taken>, ApplyError> {
    let taken = view.get(key)?.map(|row| codec::decode_whole::<Taken>("reserve of records", &row));
    Ok(taken.transpose()?.filter(|taken| taken.first_index > expired))
}

/// Returns whether a request gets a record while its namespace has `used` records beyond the limit. `expired` is
/// the index of the newest expired record.
pub(super) fn admits(
    view: &dyn View,
    asked: &RequestV2,
    used: u64,
    expired: u64,
) -> Result<bool, ApplyError> {
    let Some(key) = row_key(asked) else { return Ok(false) };
    let held = read(view, &key, expired)?.map_or(0, |taken| taken.records);
    Ok(held + used < NAMESPACE_RECORDS_RESERVE)
}

/// Counts the record that a request has just got, if it is beyond the limit. Returns whether it is.
pub(super) fn count(
    batch: &mut EntryWriteBatch<'_>,
    asked: &RequestV2,
    namespace: NamespaceId,
) -> Result<bool, ApplyError> {
    let records = batch.metadata.records.namespace(batch.view, namespace)?.records;
    if records <= NAMESPACE_RECORDS_MIN || records <= records_max(batch.owned()?) {
        return Ok(false);
    }
    let Some(key) = row_key(asked) else { return Ok(true) };
    let expired = batch.metadata.records.group(batch.view)?.expired;
    let mut taken =
        read(batch.view, &key, expired)?.unwrap_or(Taken { first_index: batch.index, records: 0 });
    taken.records += 1;
    batch.put(key, Some(codec::encode(&taken, &[])));
    Ok(true)
}
