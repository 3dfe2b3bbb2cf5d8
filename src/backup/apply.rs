//! Writes the changes of a backup into a cluster, after the keys that they change.
//!
//! Promises: the changes of a group are written in their order, so that each key has its last value of the
//! moment. Groups do not wait for each other.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use tetrarch_client::BatchOp;
use tetrarch_model::{LeaseId, LeaseRow, Row, rows};
use tetrarch_storage::checkpoint::{KeyChange, decode_changes};
use tetrarch_wire::Op;

use super::error::BackupError;
use super::limits::{RESTORE_PARALLEL_MAX, UNKNOWN_TTL_MS};
use super::manifest::{Chunk, GroupChanges};
use super::repository::Repository;
use super::restore::{Counts, Ops, Restorer, damaged, put};

impl Restorer<'_> {
    /// Writes the changes of all groups.
    pub(super) async fn changes(
        &self,
        all: &[GroupChanges],
        progress: &dyn Fn(u64, &str),
        counts: &mut Counts,
    ) -> Result<(), BackupError> {
        // A group can have changes for several moments, which follow each other.
        let mut groups: BTreeMap<u64, Vec<&Chunk>> = BTreeMap::new();
        for changes in all {
            groups.entry(changes.group).or_default().extend(&changes.chunks);
        }
        let mut written = stream::iter(groups.into_values())
            .map(|chunks| self.group_changes(chunks))
            .buffer_unordered(RESTORE_PARALLEL_MAX);
        while let Some((changes, bytes)) = written.try_next().await? {
            counts.changes += changes;
            counts.bytes += bytes;
            progress(counts.bytes, "changes");
        }
        Ok(())
    }

    /// Writes the changes of one group; returns their number and the length of their chunks.
    async fn group_changes(&self, chunks: Vec<&Chunk>) -> Result<(u64, u64), BackupError> {
        let (mut written, mut bytes) = (0, 0);
        for chunk in chunks {
            // A batch may execute its operations in any order: only the last one of each key counts.
            let mut last: BTreeMap<Bytes, Option<Bytes>> = BTreeMap::new();
            for KeyChange { key, value, .. } in read_changes(self.repository, chunk).await? {
                last.insert(key, value);
            }
            let mut ops: Ops<'_> = BTreeMap::new();
            for (row_key, value) in &last {
                let Some((namespace, key)) = rows::split_data_key(row_key) else { continue };
                let Some(target) = self.names.get(&namespace) else { continue };
                let op = self.op(key, value.as_ref());
                let op = op.map_err(|reason| damaged(chunk, &reason))?;
                ops.entry(target).or_default().push(op);
            }
            written += self.write(ops).await?;
            bytes += chunk.bytes;
        }
        Ok((written, bytes))
    }

    fn op(&self, key: &[u8], value: Option<&Bytes>) -> Result<BatchOp, String> {
        if let Some(value) = value {
            let row = Row::decode(value).map_err(|error| error.to_string())?;
            let ttl_ms = row.lease.map(|lease| {
                let known = self.leases.get(&lease).copied();
                // The key was written again, or deleted, before its lease was read.
                known.or_else(|| lease.is_own().then_some(UNKNOWN_TTL_MS))
            });
            match ttl_ms {
                None => return Ok(put(key, &row, None)),
                Some(Some(ttl_ms)) => return Ok(put(key, &row, Some(ttl_ms))),
                // The lease ended before it was read, and with it all its keys.
                Some(None) => {}
            }
        }
        let op = Op { delete64: Some(URL_SAFE_NO_PAD.encode(key)), ..Op::default() };
        Ok(BatchOp { op, ..BatchOp::default() })
    }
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
            for change in read_changes(repository, chunk).await? {
                if change.key.first() != Some(&rows::DATA) {
                    continue;
                }
                if change.index < last || change.index > changes.last {
                    return Err(damaged(chunk, "its changes are not in their order"));
                }
                last = change.index;
                count += 1;
            }
        }
    }
    Ok(count)
}

/// Returns how long the keys of the leases in a chunk of changes live, in milliseconds.
pub(super) async fn changed_leases(
    repository: &Repository,
    chunk: &Chunk,
) -> Result<Vec<(LeaseId, u64)>, BackupError> {
    let mut leases = Vec::new();
    for KeyChange { key, value, .. } in read_changes(repository, chunk).await? {
        let Some((id, value)) = rows::split_lease_key(&key).zip(value) else { continue };
        let lease = LeaseRow::decode(&value).map_err(|error| damaged(chunk, &error.to_string()))?;
        // The group of a key knows of a remote lease only that it exists.
        if !lease.remote {
            leases.push((id, lease.ttl_ms));
        }
    }
    Ok(leases)
}

async fn read_changes(
    repository: &Repository,
    chunk: &Chunk,
) -> Result<Vec<KeyChange>, BackupError> {
    let content = repository.chunk(chunk).await?;
    decode_changes(&content).map_err(|error| damaged(chunk, &error.to_string()))
}
