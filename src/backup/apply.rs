//! Turns the chunks of a backup into the operations that write their keys and changes.
//!
//! Promises: the operations of one chunk have each key once, with its last value in that chunk.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;

use tetrarch_client::BatchOp;
use tetrarch_model::{NamespaceId, Row, rows};
use tetrarch_storage::checkpoint::KeyChange;
use tetrarch_wire::Op;

use super::error::BackupError;
use super::manifest::{Chunk, GroupChanges};
use super::repository::Repository;
use super::restore::leases::{KeyTtl, LeaseTimes};

/// Operations by the id that their namespace has in the backup.
pub(super) type Ops = BTreeMap<NamespaceId, Vec<BatchOp>>;

/// A key of a backup, with the TTL that it gets.
pub(super) struct SavedKey {
    pub(super) key: Bytes,
    pub(super) row: Row,
    pub(super) ttl: Option<KeyTtl>,
}

/// Returns the keys of a chunk, for the wanted namespaces.
pub(super) async fn saved_keys(
    repository: &Repository,
    chunk: &Chunk,
    leases: &LeaseTimes,
    is_wanted: impl Fn(NamespaceId) -> bool,
) -> Result<BTreeMap<NamespaceId, Vec<SavedKey>>, BackupError> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for (row_key, value) in repository.rows(chunk).await? {
        let found = rows::split_data_key(&row_key).filter(|(namespace, _)| is_wanted(*namespace));
        let Some((namespace, key)) = found else { continue };
        let row = Row::decode(&value).map_err(|error| chunk.damaged(&error.to_string()))?;
        let ttl = ttl_of(namespace, &row, leases)?;
        keys.entry(namespace).or_default().push(SavedKey { key: row_key.slice_ref(key), row, ttl });
    }
    Ok(keys)
}

/// Returns the operations that make the changes of a chunk, for the wanted namespaces.
pub(super) async fn change_ops(
    repository: &Repository,
    chunk: &Chunk,
    leases: &LeaseTimes,
    is_wanted: impl Fn(NamespaceId) -> bool,
) -> Result<Ops, BackupError> {
    // A batch may execute its operations in any order: only the last one of each key counts.
    let mut last: BTreeMap<Bytes, Option<Bytes>> = BTreeMap::new();
    for KeyChange { key, value, .. } in repository.changes(chunk).await? {
        last.insert(key, value);
    }
    let mut ops = Ops::new();
    for (row_key, value) in &last {
        let found = rows::split_data_key(row_key).filter(|(namespace, _)| is_wanted(*namespace));
        let Some((namespace, key)) = found else { continue };
        let row = value.as_ref().map(Row::decode).transpose();
        let row = row.map_err(|error| chunk.damaged(&error.to_string()))?;
        let op = match &row {
            Some(row) => put(key, row, ttl_of(namespace, row, leases)?),
            None => delete(key),
        };
        ops.entry(namespace).or_default().push(op);
    }
    Ok(ops)
}

fn ttl_of(
    namespace: NamespaceId,
    row: &Row,
    leases: &LeaseTimes,
) -> Result<Option<KeyTtl>, BackupError> {
    let lifetime = row.lease.map(|lease| leases.lifetime(namespace, lease)).transpose()?;
    Ok(lifetime.and_then(|lifetime| leases.key_ttl(lifetime)))
}

fn delete(key: &[u8]) -> BatchOp {
    let op = Op { delete64: Some(URL_SAFE_NO_PAD.encode(key)), ..Op::default() };
    BatchOp { op, ..BatchOp::default() }
}

fn put(key: &[u8], row: &Row, ttl: Option<KeyTtl>) -> BatchOp {
    let op = Op {
        put64: Some(URL_SAFE_NO_PAD.encode(key)),
        value64: Some(STANDARD.encode(&row.value)),
        content_type: row.content_type.clone(),
        ttl: ttl.map(|KeyTtl { left_ms, full_ms }| match full_ms {
            Some(full_ms) => format!("{left_ms}ms/{full_ms}ms"),
            None => format!("{left_ms}ms"),
        }),
        ..Op::default()
    };
    BatchOp { op, ..BatchOp::default() }
}

/// Reads all changes, and checks their hashes and their indexes; returns their number.
pub(super) async fn verify_changes(
    repository: &Repository,
    all: &[GroupChanges],
) -> Result<u64, BackupError> {
    let mut count = 0;
    for changes in all {
        let mut last = changes.after;
        for chunk in &changes.chunks {
            for change in repository.changes(chunk).await? {
                if change.key.first() != Some(&rows::DATA) {
                    continue;
                }
                if change.index < last || change.index > changes.last {
                    return Err(chunk.damaged("its changes are out of order"));
                }
                last = change.index;
                count += 1;
            }
        }
    }
    Ok(count)
}
