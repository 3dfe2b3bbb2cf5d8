//! Converts operations and conditions from JSON; transactions and batches share it.
//!
//! Promises: an operation does exactly one thing to exactly one key. A member that belongs to
//! another operation is refused and not ignored, since the client meant something by it.

use bytes::Bytes;

use super::keys::patch::{json_patch, no_sets, one_of};
use crate::request::error::HttpError;
use crate::request::exact::{Exact, decimal_of};
use crate::request::parse::{base64_any, base64url, etag, key_ttl, lease_id, media_type};
use tetrarch_model::{Cmp, Decimal, KeyExpiry, Patch, ReturnRow, WriteOp};
use tetrarch_service::{Comparison, Condition, KeyRequest, KeyStep, KeyTest, Step};
use tetrarch_wire::{self as wire, Op};

/// The kinds of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Put,
    Delete,
    Get,
    Patch,
}

impl Verb {
    /// Returns the name in JSON.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Get => "get",
            Self::Patch => "patch",
        }
    }
}

/// Converts an operation for the coordinator; a patch is kept exactly as it was written.
pub(crate) fn parse_op(
    op: Op,
    exact: &Exact<'_>,
    precondition: &Condition,
) -> Result<(Verb, KeyStep), HttpError> {
    let (verb, key) = verb_and_key(&op)?;
    reject_foreign_members(verb, &op)?;
    let write = |op, return_row| {
        Step::Write(KeyRequest { precondition: precondition.clone(), op, return_row })
    };
    let step = match verb {
        Verb::Get if *precondition != Condition::None => {
            return Err(HttpError::invalid("a get takes no condition"));
        }
        Verb::Get => Step::Get,
        Verb::Delete => write(WriteOp::Delete, ReturnRow::Nothing),
        Verb::Put => write(put(op)?, ReturnRow::Nothing),
        Verb::Patch => {
            let expiry = op.ttl.as_deref().map_or(Ok(KeyExpiry::Keep), key_ttl)?;
            write(WriteOp::of_patch(patch(op, exact)?, expiry), ReturnRow::After)
        }
    };
    Ok((verb, KeyStep { key, step }))
}

pub(crate) fn verb_and_key(op: &Op) -> Result<(Verb, Bytes), HttpError> {
    let named = [
        (Verb::Put, &op.put, &op.put64),
        (Verb::Delete, &op.delete, &op.delete64),
        (Verb::Get, &op.get, &op.get64),
        (Verb::Patch, &op.patch, &op.patch64),
    ];
    let mut found = named.into_iter().flat_map(|(verb, plain, encoded)| {
        let plain = plain.as_ref().map(|key| (verb, Ok(Bytes::from(key.clone()))));
        let encoded = encoded.as_ref().map(|key| (verb, base64url("the key", key)));
        [plain, encoded].into_iter().flatten()
    });
    let (Some((verb, key)), None) = (found.next(), found.next()) else {
        let detail = "an operation is exactly one of put, delete, get and patch, or one with 64";
        return Err(HttpError::invalid(detail));
    };
    let key = key?;
    if key.is_empty() {
        return Err(HttpError::invalid("the key is empty"));
    }
    Ok((verb, key))
}

/// Refuses members that belong to another kind of operation.
pub(crate) fn reject_foreign_members(verb: Verb, op: &Op) -> Result<(), HttpError> {
    let of_put = op.value.is_some()
        || op.value64.is_some()
        || op.content_type.is_some()
        || op.lease.is_some()
        || (op.ttl.is_some() && verb != Verb::Patch);
    let of_patch = op.merge.is_some()
        || op.json.is_some()
        || op.add.is_some()
        || op.max.is_some()
        || op.min.is_some()
        || op.append.is_some()
        || op.set_add.is_some()
        || op.set_remove.is_some()
        || op.fields.is_some();
    if (of_put && verb != Verb::Put) || (of_patch && verb != Verb::Patch) {
        let detail = format!("the operation has fields that a {} does not take", verb.name());
        return Err(HttpError::invalid(detail));
    }
    Ok(())
}

/// Returns the value of a put.
pub(crate) fn put_value(op: Op) -> Result<Bytes, HttpError> {
    required_value(op.value, op.value64)
}

fn required_value(value: Option<String>, value64: Option<String>) -> Result<Bytes, HttpError> {
    bytes("value", value, value64)?
        .ok_or_else(|| HttpError::invalid("a put needs value or value64"))
}

fn put(op: Op) -> Result<WriteOp, HttpError> {
    let value = required_value(op.value, op.value64)?;
    let content_type = op.content_type.as_deref().map(media_type).transpose()?;
    let expiry = match (op.ttl, op.lease) {
        (None, None) => KeyExpiry::None,
        (Some(ttl), None) => key_ttl(&ttl)?,
        (None, Some(lease)) => KeyExpiry::Lease(lease_id(&lease)?),
        (Some(_), Some(_)) => return Err(HttpError::invalid("a put takes ttl or lease, not both")),
    };
    Ok(WriteOp::Put { value, content_type: content_type.map(str::to_owned), expiry })
}

fn bytes(
    name: &str,
    text: Option<String>,
    encoded: Option<String>,
) -> Result<Option<Bytes>, HttpError> {
    match (text, encoded) {
        (Some(_), Some(_)) => Err(HttpError::invalid(format!("{name} or {name}64, not both"))),
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(encoded)) => base64_any(&format!("{name}64"), &encoded).map(Some),
    }
}

fn patch(op: Op, exact: &Exact<'_>) -> Result<Patch, HttpError> {
    let Op { merge, json, add, max, min, append, set_add, set_remove, fields, .. } = op;
    no_sets(set_add.is_some() || set_remove.is_some() || fields.is_some())?;
    let of_number = add.is_some() || max.is_some() || min.is_some() || append.is_some();
    match (merge, json) {
        (Some(merge), None) if !of_number => Ok(Patch::Merge(exact.merge(&merge))),
        (None, Some(ops)) if !of_number => json_patch(exact.json(ops)),
        (None, None) => one_of(exact.amounts([add, max, min]), append),
        _ => {
            Err(HttpError::invalid("a patch is exactly one of merge, json, add, max, min, append"))
        }
    }
}

/// Converts a condition of a transaction; `written` is the text of its `value`.
pub(crate) fn comparison(
    condition: wire::Condition,
    written: Option<&str>,
) -> Result<Comparison, HttpError> {
    if condition.lock.is_some() || condition.lease.is_some() || condition.token.is_some() {
        return lock_comparison(condition);
    }
    let wire::Condition {
        key,
        key64,
        exists,
        etag,
        value,
        value64,
        revision,
        version,
        created,
        op,
        ..
    } = condition;
    let key = match (key, key64) {
        (Some(key), None) => Bytes::from(key),
        (None, Some(encoded)) => base64url("key64", &encoded)?,
        _ => return Err(HttpError::invalid("a condition has key, key64 or lock")),
    };
    if key.is_empty() {
        return Err(HttpError::invalid("the key is empty"));
    }
    let ordered = op.is_some();
    let cmp = cmp(op.as_deref())?;
    let value = match value {
        Some(wire::Amount::Number(number)) if value64.is_none() => {
            Some(KeyTest::Number(cmp, compared_number(written, &number)?))
        }
        Some(wire::Amount::Number(_)) => {
            return Err(HttpError::invalid("value or value64, not both"));
        }
        Some(wire::Amount::Text(text)) => {
            bytes("value", Some(text), value64)?.map(|value| KeyTest::Value(cmp, value))
        }
        None => bytes("value", None, value64)?.map(|value| KeyTest::Value(cmp, value)),
    };
    let test = match (exists, etag, value, revision, version, created) {
        (Some(exists), None, None, None, None, None) if !ordered => KeyTest::Exists(exists),
        (None, Some(tag), None, None, None, None) if !ordered => KeyTest::Tag(etag::single(&tag)?),
        (None, None, Some(test), None, None, None) => test,
        (None, None, None, Some(revision), None, None) => KeyTest::Revision(cmp, revision),
        (None, None, None, None, Some(version), None) => KeyTest::Version(cmp, version),
        (None, None, None, None, None, Some(created)) => KeyTest::Created(cmp, created),
        _ => {
            let detail = "a condition has exactly one of exists, etag, value, value64, revision, \
                          version and created; op goes with the last five";
            return Err(HttpError::invalid(detail));
        }
    };
    Ok(Comparison { key, test })
}

fn lock_comparison(mut condition: wire::Condition) -> Result<Comparison, HttpError> {
    let (Some(name), Some(lease), Some(token)) =
        (condition.lock.take(), condition.lease.take(), condition.token.take())
    else {
        return Err(HttpError::invalid("a condition on a lock needs lock, lease and token"));
    };
    if condition != wire::Condition::default() {
        return Err(HttpError::invalid("a condition on a lock takes only lock, lease and token"));
    }
    if name.is_empty() {
        return Err(HttpError::invalid("lock: the name is empty"));
    }
    Ok(Comparison { key: name.into(), test: KeyTest::LockHeld(lease_id(&lease)?, token) })
}

/// Returns the number of a condition with the digits that were written.
fn compared_number(written: Option<&str>, read: &serde_json::Number) -> Result<Decimal, HttpError> {
    let text = written.map_or_else(|| read.to_string(), str::to_owned);
    decimal_of(&text).ok_or_else(|| {
        HttpError::invalid(format!(
            "value: {text:.60} has more than 38 digits, or more than 18 after the point"
        ))
    })
}

fn cmp(op: Option<&str>) -> Result<Cmp, HttpError> {
    match op.unwrap_or("eq") {
        "eq" => Ok(Cmp::Eq),
        "ne" => Ok(Cmp::Ne),
        "lt" => Ok(Cmp::Lt),
        "le" => Ok(Cmp::Le),
        "gt" => Ok(Cmp::Gt),
        "ge" => Ok(Cmp::Ge),
        other => Err(HttpError::invalid(format!("op {other:?} is not eq, ne, lt, le, gt or ge"))),
    }
}

#[cfg(test)]
mod tests;
