//! Writes one key: checks the precondition, computes the value, updates its lease and the usage.
//!
//! Promises: a write is done completely or not at all, because everything that may reject it is
//! checked before anything changes. A second write of the same key in one entry is rejected, never
//! applied out of order.

use bytes::Bytes;

use super::quota::check_growth;
use super::write_batch::{EntryWriteBatch, LeaseReference, cost};
use super::{ApplyError, CHANGE_DELETE, CHANGE_PUT};
use crate::lease::LeaseId;
use crate::limits::CONTENT_TYPE_BYTES_MAX;
use crate::op::{
    KeyExpiry, KeyOp, NamespaceSpec, Patch, Precondition, ReturnRow, WriteIndex, WriteOp,
};
use crate::patch;
use crate::rejection::{BoundedField, WriteRejection};
use crate::reply::KeyReply;
use crate::row::Row;
use crate::rows::data_key;
use crate::usage::{NamespaceUsage, key_overhead};
use tetrarch_runtime::limits::KEY_BYTES_MAX;
use tetrarch_runtime::planted::{self, Bug};

/// The present state of a key.
struct ExistingKey {
    row_key: Bytes,
    /// The row as stored and as decoded.
    before: Option<(Bytes, Row)>,
}

impl ExistingKey {
    fn row(&self) -> Option<&Row> {
        self.before.as_ref().map(|(_, row)| row)
    }
}

/// Writes a key with a revision of its own.
pub(super) fn write_one(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    key_op: &KeyOp,
) -> Result<KeyReply, ApplyError> {
    let revision = batch.next_revision(space)?;
    write(batch, space, key_op, revision)
}

/// Writes a key as part of the change with this `revision`.
pub(super) fn write(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    key_op: &KeyOp,
    revision: u64,
) -> Result<KeyReply, ApplyError> {
    if let Err(rejection) = check_length(BoundedField::Key, key_op.key.len(), KEY_BYTES_MAX) {
        return Ok(KeyReply::Rejected(rejection));
    }
    let row_key = data_key(space.id, &key_op.key);
    if batch.is_changed(&row_key) && !batch.allows_rewrites {
        return Ok(KeyReply::Rejected(WriteRejection::DuplicateKey));
    }
    let before = read(batch, &row_key)?;
    let existing = ExistingKey { row_key, before };
    let late = planted::active(Bug::CasOldValue)
        && matched_recently(&key_op.precondition, existing.row(), batch.number);
    if !late && !check_precondition(&key_op.precondition, existing.row()) {
        let (row_at, revision) =
            (existing.row().map(|r| r.write_index), existing.row().map(|r| r.revision));
        return Ok(KeyReply::PreconditionFailed { row_at, revision });
    }
    match &key_op.op {
        WriteOp::Delete => delete(batch, space, key_op, existing, revision),
        WriteOp::Put { value, content_type, .. } => {
            let length = content_type.as_ref().map_or(0, String::len);
            if let Err(rejection) =
                check_length(BoundedField::ContentType, length, CONTENT_TYPE_BYTES_MAX)
            {
                return Ok(KeyReply::Rejected(rejection));
            }
            let (value, content_type) = (value.clone(), content_type.clone());
            let next = NewValue { value, content_type };
            set(batch, space, key_op, existing, revision, next)
        }
        WriteOp::Patch { patch } | WriteOp::PatchWithExpiry { patch, .. } => {
            let old = existing.row().map(|row| &row.value);
            let value = match patch::apply(patch, old, space.value_bytes_max, &mut batch.patching) {
                Ok(value) => value,
                Err(rejection) => return Ok(KeyReply::Rejected(rejection)),
            };
            let content_type = match existing.row() {
                Some(row) => row.content_type.clone(),
                None => default_content_type(patch),
            };
            let next = NewValue { value, content_type };
            set(batch, space, key_op, existing, revision, next)
        }
    }
}

/// The new value of a key.
struct NewValue {
    value: Bytes,
    content_type: Option<String>,
}

/// Reads a data row, and returns it as stored and as decoded.
pub(super) fn read(
    batch: &EntryWriteBatch<'_>,
    row_key: &Bytes,
) -> Result<Option<(Bytes, Row)>, ApplyError> {
    let Some(bytes) = batch.get(row_key)? else { return Ok(None) };
    let row = Row::decode(&bytes)?;
    if batch.is_at_or_before(&row)
        && !batch.is_changed(row_key)
        && !planted::active(Bug::ApplyTwice)
    {
        return Err(ApplyError::OutOfOrder { index: batch.index, at: row.write_index });
    }
    Ok(Some((bytes, row)))
}

/// Rejects a part of a request that is too long.
pub(super) fn check_length(
    what: BoundedField,
    length: usize,
    limit: usize,
) -> Result<(), WriteRejection> {
    let limit_bytes = u64::try_from(limit).unwrap_or(u64::MAX);
    if length > limit { Err(WriteRejection::TooLong { what, limit: limit_bytes }) } else { Ok(()) }
}

fn check_precondition(precondition: &Precondition, row: Option<&Row>) -> bool {
    let is_one = |tags: &[WriteIndex]| {
        row.is_some_and(|row| tags.iter().any(|tag| tag.0 == row.write_index))
    };
    match precondition {
        Precondition::None => true,
        Precondition::Exists => row.is_some(),
        Precondition::Missing => row.is_none(),
        Precondition::Any(tags) => is_one(tags),
        Precondition::NoneOf(tags) => !is_one(tags),
    }
}

/// Returns whether the condition may have held a moment ago.
fn matched_recently(precondition: &Precondition, row: Option<&Row>, index: u64) -> bool {
    let Precondition::Any(tags) = precondition else { return false };
    row.is_some_and(|row| {
        row.write_index + 64 > index && tags.iter().any(|tag| tag.0 < row.write_index)
    })
}

/// Returns the content type of a value that a patch created.
fn default_content_type(patch: &Patch) -> Option<String> {
    match patch {
        Patch::Merge(_) | Patch::Json(_) => Some("application/json".to_owned()),
        Patch::Number(_) | Patch::Append(_) => None,
    }
}

fn delete(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    key_op: &KeyOp,
    existing: ExistingKey,
    revision: u64,
) -> Result<KeyReply, ApplyError> {
    let at = batch.number;
    let Some((bytes, row)) = existing.before else {
        let revision = batch.newest_revision(space)?;
        return Ok(KeyReply::Deleted { existed: false, at, revision, row: None });
    };
    batch.remove_data(space.id, &key_op.key, &existing.row_key, &row)?;
    if space.recorded {
        batch.put_recorded(existing.row_key, Some(bytes), None, CHANGE_DELETE);
    } else {
        batch.put(existing.row_key, None);
    }
    if space.ordered {
        let mut usage = batch.usage(space.id)?;
        usage.counter = revision;
        batch.set_usage(space.id, usage);
    }
    let row = (key_op.return_row == ReturnRow::Before).then_some(row);
    Ok(KeyReply::Deleted { existed: true, at, revision, row })
}

/// Sets a key's value.
fn set(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    key_op: &KeyOp,
    existing: ExistingKey,
    revision: u64,
    next: NewValue,
) -> Result<KeyReply, ApplyError> {
    let ExistingKey { row_key, before } = existing;
    let (before_bytes, before) = before.unzip();
    let held = before.as_ref().and_then(|row| row.lease);
    let mut usage = match usage_after(batch, space, &key_op.key, before.as_ref(), &next)? {
        Ok(usage) => usage,
        Err(rejection) => return Ok(KeyReply::Rejected(rejection)),
    };
    let lease = match lease_change(batch, key_op, held)? {
        Err(rejection) => return Ok(KeyReply::Rejected(rejection)),
        Ok(LeaseChange::AsBefore) => held,
        Ok(LeaseChange::On(reference)) => {
            if let Some(held) = held {
                batch.detach(held, &row_key)?;
            }
            reference.map(|on| batch.attach(on, &row_key, space.ordered)).transpose()?
        }
    };
    usage.counter = if space.ordered { revision } else { 0 };
    let row = Row {
        created: before.as_ref().map_or(revision, |row| row.created),
        write_index: batch.number,
        revision,
        version: before.as_ref().map_or(1, |row| row.version + 1),
        modified_ms: batch.at_ms,
        lease,
        etcd_lease: None,
        content_type: next.content_type,
        value: next.value,
    };
    if space.recorded {
        batch.put_recorded(row_key, before_bytes, Some(row.encode()), CHANGE_PUT);
    } else {
        batch.put(row_key, Some(row.encode()));
    }
    batch.set_usage(space.id, usage);
    let (created, at) = (before.is_none(), batch.number);
    Ok(match (key_op.op.patch(), key_op.return_row) {
        (Some(_), ReturnRow::Before) => {
            KeyReply::Patched { created, at, revision, row: before.unwrap_or(row) }
        }
        (Some(_), _) => KeyReply::Patched { created, at, revision, row },
        (_, ReturnRow::Nothing) => KeyReply::Put { created, at, revision, row: None },
        (_, ReturnRow::Before) => KeyReply::Put { created, at, revision, row: before },
        (_, ReturnRow::After) => KeyReply::Put { created, at, revision, row: Some(row) },
    })
}

/// The change that a write makes to the key's lease.
enum LeaseChange {
    AsBefore,
    On(Option<LeaseReference>),
}

fn lease_change(
    batch: &mut EntryWriteBatch<'_>,
    key_op: &KeyOp,
    held: Option<LeaseId>,
) -> Result<Result<LeaseChange, WriteRejection>, ApplyError> {
    let replaces_ttl = held.is_some_and(LeaseId::is_own);
    Ok(match key_op.op.expiry() {
        KeyExpiry::Keep => Ok(LeaseChange::AsBefore),
        KeyExpiry::KeepOrTtl(_) if held.is_some() => Ok(LeaseChange::AsBefore),
        KeyExpiry::None => Ok(LeaseChange::On(None)),
        // A single-key lease ends when its key is written again.
        KeyExpiry::Lease(id) if held == Some(id) && !id.is_own() => Ok(LeaseChange::AsBefore),
        KeyExpiry::Lease(id) => batch.lease_reference(id)?.map(|on| LeaseChange::On(Some(on))),
        KeyExpiry::Ttl(ttl_ms) | KeyExpiry::KeepOrTtl(ttl_ms) => {
            let lease = batch.key_lease(key_op.slot, ttl_ms, ttl_ms, replaces_ttl)?;
            lease.map(|on| LeaseChange::On(Some(on)))
        }
        KeyExpiry::Resumed { ttl_ms, left_ms } => {
            let lease = batch.key_lease(key_op.slot, ttl_ms, left_ms, replaces_ttl)?;
            lease.map(|on| LeaseChange::On(Some(on)))
        }
    })
}

/// Returns the usage of the namespace with the new value, unless that is too long or exceeds the quota.
fn usage_after(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    key: &[u8],
    before: Option<&Row>,
    next: &NewValue,
) -> Result<Result<NamespaceUsage, WriteRejection>, ApplyError> {
    if u64::try_from(next.value.len()).unwrap_or(u64::MAX) > space.value_bytes_max {
        return Ok(Err(WriteRejection::TooLarge { limit: space.value_bytes_max }));
    }
    let used = batch.usage(space.id)?;
    if batch.rules.is_quota_used_up {
        let limit = space.quota.unwrap_or(0);
        return Ok(Err(WriteRejection::Quota { used: used.bytes, limit }));
    }
    let old_bytes = before.map_or(0, |row| cost(key, &row.value));
    let old_overhead = before.map_or(0, |row| key_overhead(row.content_type.as_deref()));
    let new_overhead = key_overhead(next.content_type.as_deref());
    let after = NamespaceUsage {
        bytes: used.bytes.saturating_sub(old_bytes).saturating_add(cost(key, &next.value)),
        keys: used.keys + u64::from(before.is_none()),
        overhead: batch.changed_overhead(used.overhead, old_overhead, new_overhead),
        ..used
    };
    Ok(check_growth(space.quota, used, after).map(|()| after))
}
