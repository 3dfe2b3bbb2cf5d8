//! The keys of a group's rows: a kind byte, then what orders the rows of that kind.
//!
//! One ordered map per group holds the whole state of the group, so that one checkpoint contains it
//! all. The kind byte separates the group's own metadata (below `0x10`) from users' keys. Within a
//! namespace the rows are in the order of their keys, which scans rely on. Numbers in row keys are
//! big-endian.
//!
//! | kind | row | key after the kind |
//! |---|---|---|
//! | `0x01` | ownership | |
//! | `0x02` | catalog (group 0) | |
//! | `0x03` | totals of the group | |
//! | `0x04` | offset of the log index in restored namespaces | |
//! | `0x05` | last backup (group 0) | |
//! | `0x06` | locks of all intents | |
//! | `0x07` | decisions of transactions across groups | |
//! | `0x08` | aborted transactions | |
//! | `0x09` | seal of a parent in a resharding; mark of a namespace that was purged from it | none, or namespace 8 |
//! | `0x0a` | imports of a child in a resharding | |
//! | `0x0b` | summary of the TTL index | |
//! | `0x0c` | durations of the copies that have filled a child | |
//! | `0x0d` | index before which the history lacks restored keys | |
//! | `0x0e` | lineage of the backups | |
//! | `0x0f` | start of the lease log | |
//! | `0x10` | data | namespace 8, key |
//! | `0x11` | usage of a namespace | namespace 8 |
//! | `0x12` | lock | namespace 8, name |
//! | `0x13` | idempotency record, version 1 | namespace 8, idempotency key |
//! | `0x14` | idempotency record of version 1 by log index | index 8 |
//! | `0x15` | lease | id 8 |
//! | `0x16` | dependent of a lease | id 8, kind 1, namespace 8, key |
//! | `0x17` | purge progress of a deleted namespace | namespace 8 |
//! | `0x18` | reading of the lease clock | |
//! | `0x19` | mark of the lease clock | index 8 |
//! | `0x1a` | user who owns a lease | id 8 |
//! | `0x1c` | idempotency record, version 2 | namespace 8, hash of the key 16, hash of the user 0 or 8 |
//! | `0x1d` | reply that is too long for its record | namespace 8, index 8 |
//! | `0x1e` | list of the records of 32 log indexes | index divided by 32, 8 |
//! | `0x1f` | counts of the records | none for the group, or namespace 8 |
//! | `0x28` | idempotency record from before a mode switch (group 0) | namespace 8, hash 0, 8 or 16 |
//! | `0x29` | intent of a transaction across groups | id 16 |
//! | `0x2a` | state of a partition with the semantics of etcd | namespace 8, slot 2 |
//! | `0x2b` | name of a lease there | namespace 8, slot 2, id 8 |
//! | `0x2c` | event there | namespace 8, slot 2, revision 8, number 4 |
//! | `0x2d` | past version of a key there | namespace 8, slot 2, escaped key, the revision that replaced it 8 |
//! | `0x2d` | newest large deletion there | namespace 8, slot 2 |
//! | `0x30` | entry of the TTL index | deadline 8, lease 8 |
//! | `0x31` | reserve of leases | none, id 8, or tenant 16 |
//! | `0x32` | idempotency records that a user has taken from their reserve | hash of the user 8 |
//! | `0x33` | overhead of a namespace | namespace 8 |
//!
//! Kinds are never reused. Kinds from `0x80` on belong to `storage`.

use bytes::Bytes;

use super::id::NamespaceId;
use super::lease::LeaseId;
use super::transaction::TxnId;

/// Row key of the group's [`Ownership`](super::Ownership).
pub const OWNED_KEY: &[u8] = &[0x01];

/// Row key of the catalog (group 0 only).
pub const CATALOG_KEY: &[u8] = &[0x02];

/// Row key of the group's [`GroupTotals`](super::GroupTotals).
pub const TOTALS_KEY: &[u8] = &[0x03];

/// Row key of the group's [`IndexOffset`](super::floor::IndexOffset).
pub const OFFSET_KEY: &[u8] = &[0x04];

/// Row key of the [`LastBackup`](super::LastBackup) (group 0 only).
pub const LAST_BACKUP_KEY: &[u8] = &[0x05];

/// Row key of the group's [`LockTable`](super::transaction::LockTable).
pub const LOCKS_KEY: &[u8] = &[0x06];

/// Row key of the group's [`Decisions`](super::transaction::Decisions). It follows [`LOCKS_KEY`] directly.
pub const DECISIONS_KEY: &[u8] = &[0x07];

/// Row key of the transactions that the group has aborted.
pub const ABORTS_KEY: &[u8] = &[0x08];

/// Row key of the group's [`SealState`](super::reshard::SealState).
pub const SEAL_KEY: &[u8] = &[0x09];

/// Row key of the group's [`Imports`](super::reshard::Imports).
pub const IMPORTS_KEY: &[u8] = &[0x0a];

/// Row key of the group's [`TtlSummary`](super::ttl_index::TtlSummary).
pub const TTL_SUMMARY_KEY: &[u8] = &[0x0b];

/// Row key of the [`MovedRow::CopyTime`](super::reshard::MovedRow::CopyTime) of each parent.
pub const COPY_TIMES_KEY: &[u8] = &[0x0c];

/// The row with the index before which the history lacks restored keys.
pub const HISTORY_GAP_KEY: &[u8] = &[0x0d];

/// Row key of the [`BackupLineage`](super::BackupLineage) (group 0 only).
pub const BACKUP_LINEAGE_KEY: &[u8] = &[0x0e];

/// Row key of the group's [`LeaseLogStart`](super::lease_log::LeaseLogStart).
pub const LEASE_LOG_KEY: &[u8] = &[0x0f];

/// Kind byte of users' keys.
pub const DATA: u8 = 0x10;
/// Kind byte of the usage of namespaces.
pub const FIGURES: u8 = 0x11;
/// Kind byte of locks.
pub const LOCK: u8 = 0x12;
/// Kind byte of idempotency records.
pub const IDEMPOTENCY: u8 = 0x13;
/// Kind byte of the index of idempotency records by log index.
pub const IDEMPOTENCY_ORDER: u8 = 0x14;
/// Kind byte of leases.
pub const LEASE: u8 = 0x15;
/// Kind byte of the dependents of leases.
pub const ATTACHED: u8 = 0x16;
/// Kind byte of the purge progress of deleted namespaces.
pub const PURGED_TO: u8 = 0x17;
/// Row key of the reading of the lease clock. The marks follow it directly.
pub const LEASE_CLOCK_KEY: &[u8] = &[0x18];
/// Kind byte of the marks of the lease clock.
pub const LEASE_CHECKPOINT: u8 = 0x19;
/// Kind byte of the users who own leases.
pub const LEASE_USER: u8 = 0x1a;
/// Kind byte of idempotency records of version 2.
pub const RECORD: u8 = 0x1c;
/// Kind byte of the replies that are too long for their records.
pub const LARGE_REPLY: u8 = 0x1d;
/// Kind byte of the lists of records by log index.
pub const RECORD_LIST: u8 = 0x1e;
/// Kind byte of the counts of records.
pub const RECORD_COUNTS: u8 = 0x1f;
/// Kind byte of the idempotency records from before a mode switch.
pub const INHERITED: u8 = 0x28;
/// Kind byte of the intents of transactions across groups.
pub const INTENT: u8 = 0x29;
/// Kind byte of the states of [partitions](super::etcd).
pub const ETCD_PARTITION: u8 = 0x2a;
/// Kind byte of the names of their leases.
pub const ETCD_LEASE: u8 = 0x2b;
/// Kind byte of their events.
pub const ETCD_EVENT: u8 = 0x2c;
/// Kind byte of the past versions of their keys.
pub const ETCD_PAST: u8 = 0x2d;
/// Kind byte of the entries of the [TTL index](super::ttl_index).
pub const TTL_INDEX: u8 = 0x30;
/// Kind byte of the rows that count the leases which were granted from the reserve.
pub const LEASE_RESERVE: u8 = 0x31;
/// Kind byte of the rows that count the idempotency records which users have taken from the reserve.
pub const RECORD_RESERVE: u8 = 0x32;
/// Kind byte of the [overhead](super::usage) of namespaces.
pub const OVERHEAD: u8 = 0x33;

pub(crate) fn numbered(kind: u8, number: u64, rest: &[u8]) -> Bytes {
    let mut row_key = Vec::with_capacity(1 + 8 + rest.len());
    row_key.push(kind);
    row_key.extend_from_slice(&number.to_be_bytes());
    row_key.extend_from_slice(rest);
    Bytes::from(row_key)
}

pub(crate) fn split_numbered(kind: u8, row_key: &[u8]) -> Option<(u64, &[u8])> {
    let (&found, rest) = row_key.split_first()?;
    let (number, rest) = rest.split_first_chunk::<8>().filter(|_| found == kind)?;
    Some((u64::from_be_bytes(*number), rest))
}

/// Returns the first row key after all rows of a kind that begin with `number`: the end of a range.
fn after(kind: u8, number: u64) -> Bytes {
    match number.checked_add(1) {
        Some(next) => numbered(kind, next, &[]),
        None => Bytes::copy_from_slice(&[kind + 1]),
    }
}

/// Returns the row key of a user's key.
pub fn data_key(namespace: NamespaceId, key: &[u8]) -> Bytes {
    numbered(DATA, namespace.0, key)
}

/// Returns the namespace and key of a data row; `None` for a row of another kind.
pub fn split_data_key(row_key: &[u8]) -> Option<(NamespaceId, &[u8])> {
    split_numbered(DATA, row_key).map(|(number, key)| (NamespaceId(number), key))
}

/// Returns the smallest key above all that begin with `prefix`; `None` when there is none.
pub fn end_of_prefix(prefix: &[u8]) -> Option<Bytes> {
    let kept = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix.get(..=kept)?.to_vec();
    *end.last_mut()? += 1;
    Some(end.into())
}

/// Returns the range `[from, to)` of the rows of a kind (`DATA`, `LOCK`, `IDEMPOTENCY`) in a namespace.
pub fn namespace_rows(kind: u8, namespace: NamespaceId) -> (Bytes, Bytes) {
    (numbered(kind, namespace.0, &[]), after(kind, namespace.0))
}

/// Returns the range `[from, to)` of all rows of a kind.
pub fn kind_rows(kind: u8) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(&[kind]), Bytes::copy_from_slice(&[kind + 1]))
}

/// Returns the row key of the mark that a retired parent lacks rows of a namespace. It follows [`SEAL_KEY`].
pub fn purged_from_parent_key(namespace: NamespaceId) -> Bytes {
    [SEAL_KEY, &namespace.0.to_be_bytes()].concat().into()
}

/// Returns the row key of a namespace's usage.
pub fn usage_key(namespace: NamespaceId) -> Bytes {
    numbered(FIGURES, namespace.0, &[])
}

/// Returns the namespace of a usage row; `None` for a row of another kind.
pub fn split_usage_key(row_key: &[u8]) -> Option<NamespaceId> {
    split_numbered(FIGURES, row_key).map(|(number, _)| NamespaceId(number))
}

/// Returns the row key of a namespace's overhead.
pub fn overhead_key(namespace: NamespaceId) -> Bytes {
    numbered(OVERHEAD, namespace.0, &[])
}

/// Returns the namespace of an overhead row; `None` for a row of another kind.
pub fn split_overhead_key(row_key: &[u8]) -> Option<NamespaceId> {
    split_numbered(OVERHEAD, row_key).map(|(number, _)| NamespaceId(number))
}

/// Returns the row key of a lock.
pub fn lock_key(namespace: NamespaceId, name: &[u8]) -> Bytes {
    numbered(LOCK, namespace.0, name)
}

/// Returns the namespace and name of a lock's row; `None` for a row of another kind.
pub fn split_lock_key(row_key: &[u8]) -> Option<(NamespaceId, &[u8])> {
    split_numbered(LOCK, row_key).map(|(number, name)| (NamespaceId(number), name))
}

/// Returns the row key of an idempotency record.
pub fn idempotency_row_key(space: NamespaceId, key: &[u8]) -> Bytes {
    numbered(IDEMPOTENCY, space.0, key)
}

/// Returns the row key that finds an idempotency record by its log index.
pub fn idempotency_order_key(index: u64) -> Bytes {
    numbered(IDEMPOTENCY_ORDER, index, &[])
}

/// Returns the log index in such a row key; `None` for a row of another kind.
pub fn split_idempotency_order_key(row_key: &[u8]) -> Option<u64> {
    split_numbered(IDEMPOTENCY_ORDER, row_key).map(|(index, _)| index)
}

/// Returns the row key of a lease.
pub fn lease_key(id: LeaseId) -> Bytes {
    numbered(LEASE, id.0, &[])
}

/// Returns the id of a lease's row; `None` for a row of another kind.
pub fn split_lease_key(row_key: &[u8]) -> Option<LeaseId> {
    split_numbered(LEASE, row_key).map(|(id, _)| LeaseId(id))
}

/// Returns the row key of the user who owns a lease.
pub fn lease_user_key(id: LeaseId) -> Bytes {
    numbered(LEASE_USER, id.0, &[])
}

/// Returns the row key of a mark of the lease clock.
pub fn lease_checkpoint_key(index: u64) -> Bytes {
    numbered(LEASE_CHECKPOINT, index, &[])
}

/// Returns the log index of a mark's row; `None` for a row of another kind.
pub fn split_lease_checkpoint_key(row_key: &[u8]) -> Option<u64> {
    split_numbered(LEASE_CHECKPOINT, row_key).map(|(index, _)| index)
}

/// Returns the row key that records the dependence of a row (data or lock) on a lease: the id, then
/// the key of that row.
pub fn attached_key(id: LeaseId, row_key: &[u8]) -> Bytes {
    numbered(ATTACHED, id.0, row_key)
}

/// Returns the lease and the key of the dependent row; `None` for a row of another kind.
pub fn split_attached_key(row_key: &[u8]) -> Option<(LeaseId, &[u8])> {
    split_numbered(ATTACHED, row_key).map(|(id, row_key)| (LeaseId(id), row_key))
}

/// Returns the range `[from, to)` of the dependents of a lease.
pub fn attached_rows(id: LeaseId) -> (Bytes, Bytes) {
    (numbered(ATTACHED, id.0, &[]), after(ATTACHED, id.0))
}

/// Returns the row key of an intent.
pub fn intent_key(id: TxnId) -> Bytes {
    [&[INTENT][..], &id.0].concat().into()
}

/// Returns the row key of a deleted namespace's purge progress.
pub fn purged_to_key(namespace: NamespaceId) -> Bytes {
    numbered(PURGED_TO, namespace.0, &[])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn data_key_splits_into_its_parts(namespace: u64, key: Vec<u8>) {
            let row_key = data_key(NamespaceId(namespace), &key);
            prop_assert_eq!(
                split_data_key(&row_key),
                Some((NamespaceId(namespace), key.as_slice()))
            );
        }

        #[test]
        fn rows_are_in_the_order_of_namespace_and_key(
            a: (u64, Vec<u8>),
            b: (u64, Vec<u8>),
        ) {
            let rows = data_key(NamespaceId(a.0), &a.1).cmp(&data_key(NamespaceId(b.0), &b.1));
            prop_assert_eq!(rows, a.cmp(&b));
        }

        #[test]
        fn any_bytes_are_a_data_key_or_none(bytes: Vec<u8>) {
            let data = bytes.first() == Some(&DATA) && bytes.len() >= 9;
            prop_assert_eq!(split_data_key(&bytes).is_some(), data);
        }
    }

    #[test]
    fn no_users_key_can_name_a_row_of_the_group() {
        for own in [OWNED_KEY, CATALOG_KEY] {
            assert_eq!(split_data_key(own), None);
            assert!(
                own < data_key(NamespaceId(0), b"").as_ref(),
                "the group's own kinds come first"
            );
        }
    }
}
