//! Parses the bodies of writes to eventual namespaces.
//!
//! Promises: what no eventual type supports is refused here, with what to do instead. Whether the
//! type of this namespace supports an operation is checked where the operation is created.

use axum::http::HeaderMap;
use bytes::Bytes;
use serde::de::IgnoredAny;

use super::super::json_ops::{Verb, put_value, reject_foreign_members, verb_and_key};
use super::super::keys::patch::{Kind, not_json};
use super::unsupported;
use crate::request::error::HttpError;
use crate::request::exact::Exact;
use crate::request::parse::{key_ttl, media_type};
use crate::request::parse_limits::invalid;
use tetrarch_model::KeyExpiry;
use tetrarch_model::eventual::limits::FIELD_BYTES_MAX;
use tetrarch_model::eventual::text::Context;
use tetrarch_model::eventual::{FieldChange, FieldEdit, KeyChange, Ttl};
use tetrarch_service::ErrorCode;
use tetrarch_service::eventual::{EventualBatchStep, EventualWrite};
use tetrarch_wire::{Amount, BatchLine, FieldOp, FieldOps, KvOp, Op};

/// Returns the change that a PATCH requests.
pub(super) fn patch(headers: &HeaderMap, body: &Bytes) -> Result<KeyChange, HttpError> {
    match Kind::of(headers)? {
        Kind::Merge => {
            let read = serde_json::from_slice::<IgnoredAny>(body);
            read.map(|_| KeyChange::Merge(body.clone())).map_err(|error| not_json(&error))
        }
        Kind::Json => Err(no_json_patch()),
        Kind::Op => {
            serde_json::from_slice::<IgnoredAny>(body).map_err(|error| not_json(&error))?;
            let op: KvOp = serde_json::from_slice(body)
                .map_err(|error| invalid(format!("the body is not a kv-op: {error}")))?;
            let KvOp { add, max, min, append, set_add, set_remove, fields } = op;
            check_single_member(max.is_some() || min.is_some() || append.is_some())?;
            exactly_one(add, set_add, set_remove, fields, &Exact::of(body)?)
        }
    }
}

/// Returns the TTL that a put requests.
pub(super) fn ttl_of(expiry: Option<KeyExpiry>) -> Result<Option<Ttl>, HttpError> {
    match expiry.unwrap_or_default() {
        KeyExpiry::None => Ok(None),
        KeyExpiry::Ttl(ms) => Ok(Some(Ttl::of_ms(ms))),
        KeyExpiry::Resumed { left_ms, ttl_ms } => Ok(Some(Ttl::of_copy(left_ms, Some(ttl_ms)))),
        KeyExpiry::Keep => Ok(Some(Ttl::KEEP)),
        KeyExpiry::KeepOrTtl(ms) => Ok(Some(Ttl { keeps: true, ..Ttl::of_ms(ms) })),
        KeyExpiry::Lease(_) => Err(no_lease()),
    }
}

pub(super) fn no_lease() -> HttpError {
    unsupported("a key of an eventual namespace takes no lease: put an lww or mv key with a ttl")
}

pub(super) fn ttl_needs_put() -> HttpError {
    unsupported(
        "in an eventual namespace only a put of an lww or mv key takes a ttl: to change it, put the value again",
    )
}

fn no_json_patch() -> HttpError {
    unsupported(
        "a JSON Patch tests and moves values that other nodes may change meanwhile: send a merge \
         patch, or kv-op fields",
    )
}

/// Refuses operations for which concurrent writes cannot be merged.
fn check_single_member(there: bool) -> Result<(), HttpError> {
    if !there {
        return Ok(());
    }
    Err(unsupported(
        "max, min and append of concurrent writers cannot be merged: in an eventual namespace a \
         counter takes add, a set takes set_add and set_remove, a map takes fields",
    ))
}

/// Returns the only operation of the body; fails if there are none or several.
fn exactly_one(
    add: Option<Amount>,
    set_add: Option<Vec<String>>,
    set_remove: Option<Vec<String>>,
    fields: Option<FieldOps>,
    exact: &Exact<'_>,
) -> Result<KeyChange, HttpError> {
    match (add, set_add, set_remove, fields) {
        (Some(add), None, None, None) => check_complete("add", &add).map(KeyChange::Add),
        (None, None, None, Some(fields)) => {
            let field = |(path, op): (String, FieldOp)| field(&path, op, exact);
            fields.into_iter().map(field).collect::<Result<_, _>>().map(KeyChange::Fields)
        }
        (None, add, remove, None) if add.is_some() || remove.is_some() => {
            Ok(KeyChange::SetEdit { add: names(add), remove: names(remove) })
        }
        _ => {
            let detail = "an operation is exactly one of add, set_add with set_remove, and fields";
            Err(invalid(detail.to_owned()))
        }
    }
}

fn names(names: Option<Vec<String>>) -> Vec<Bytes> {
    names.unwrap_or_default().into_iter().map(Bytes::from).collect()
}

/// Returns the amount to add to a counter: a whole number, exactly as it was written.
fn check_complete(name: &str, amount: &Amount) -> Result<i64, HttpError> {
    let read = match amount {
        Amount::Text(text) => text.parse().ok(),
        Amount::Number(number) => number.as_i64(),
    };
    read.ok_or_else(|| invalid(format!("{name} must be an integer of at most 64 bits")))
}

fn field(path: &str, op: FieldOp, exact: &Exact<'_>) -> Result<FieldChange, HttpError> {
    let FieldOp { put, delete, add, set_add, set_remove } = op;
    let edit = match (put, delete, add, set_add, set_remove) {
        (Some(value), None, None, None, None) => FieldEdit::Put(exact.field(path, &value)),
        (None, Some(true), None, None, None) => FieldEdit::Delete,
        (None, None, Some(add), None, None) => FieldEdit::Add(check_complete("add", &add)?),
        (None, None, None, add, remove) if add.is_some() || remove.is_some() => {
            FieldEdit::SetEdit { add: names(add), remove: names(remove) }
        }
        _ => {
            let detail = format!(
                "the operation on {path:?} must be exactly one of put, delete (true), add, and set_add \
                 with set_remove"
            );
            return Err(invalid(detail));
        }
    };
    Ok(FieldChange { path: path_of(path)?, edit })
}

/// Parses the path of a field: `a.b`, or the JSON array `["a","b"]`.
fn path_of(text: &str) -> Result<Vec<Bytes>, HttpError> {
    // An escape has at most six bytes for one of a name.
    if text.len() > 6 * FIELD_BYTES_MAX {
        let detail = format!("the path is longer than the limit of {FIELD_BYTES_MAX} bytes");
        return Err(HttpError::refused(ErrorCode::TooLarge, detail));
    }
    let names: Vec<String> = if text.starts_with('[') {
        serde_json::from_str(text)
            .map_err(|error| invalid(format!("{text:?} is not a JSON array of strings: {error}")))?
    } else {
        text.split('.').map(str::to_owned).collect()
    };
    let plain = !text.starts_with('[');
    if names.is_empty() || (plain && names.iter().any(String::is_empty)) {
        let detail =
            format!("{text:?} is not a path such as a.b, or [\"a\",\"b\"] for names with a dot");
        return Err(invalid(detail));
    }
    Ok(names.into_iter().map(Bytes::from).collect())
}

/// Parses a line of a batch: its key and its operation.
pub(crate) fn line(
    line: BatchLine,
    exact: &Exact<'_>,
) -> Result<(Bytes, EventualBatchStep), HttpError> {
    let BatchLine { if_match, if_none_match, context, op, .. } = line;
    if if_match.is_some() || if_none_match.is_some() {
        return Err(unsupported("a line for an eventual namespace takes no condition"));
    }
    if op.lease.is_some() {
        return Err(no_lease());
    }
    let content = serde_json::to_vec(&(&op, &context))
        .map_err(|error| HttpError::invalid(format!("the line cannot be stored: {error}")))?;
    let (verb, key) = verb_and_key(&op)?;
    if op.ttl.is_some() && verb != Verb::Put {
        return Err(ttl_needs_put());
    }
    reject_foreign_members(verb, &op)?;
    let ask = match verb {
        Verb::Get => return Ok((key, EventualBatchStep::Get)),
        Verb::Delete => KeyChange::Delete,
        Verb::Put => {
            let content_type = op.content_type.as_deref().map(media_type).transpose()?;
            let content_type = content_type.map(str::to_owned);
            let ttl = ttl_of(op.ttl.as_deref().map(key_ttl).transpose()?)?;
            KeyChange::put(put_value(op)?, content_type, ttl)
        }
        Verb::Patch => line_patch(op, exact)?,
    };
    let seen = context.map(|text| text.parse::<Context>()).transpose();
    let seen = seen.map_err(|error| HttpError::invalid(format!("context: {error}")))?;
    let return_view = verb == Verb::Patch;
    let order = EventualWrite { seen, return_view, ..EventualWrite::from(ask) };
    Ok((key, EventualBatchStep::Write(order, content.into())))
}

fn line_patch(op: Op, exact: &Exact<'_>) -> Result<KeyChange, HttpError> {
    let Op { merge, json, add, max, min, append, set_add, set_remove, fields, .. } = op;
    if json.is_some() {
        return Err(no_json_patch());
    }
    check_single_member(max.is_some() || min.is_some() || append.is_some())?;
    let other = add.is_some() || set_add.is_some() || set_remove.is_some() || fields.is_some();
    match merge {
        Some(merge) if !other => Ok(KeyChange::Merge(exact.merge(&merge))),
        None => exactly_one(add, set_add, set_remove, fields, exact),
        Some(_) => Err(HttpError::invalid(
            "a patch is exactly one of merge, add, set_add with set_remove, and fields",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(body: &str) -> Result<KeyChange, u16> {
        let op: KvOp = serde_json::from_str(body).unwrap();
        check_single_member(op.max.is_some() || op.min.is_some() || op.append.is_some())
            .and_then(|()| {
                let exact = Exact::of(body.as_bytes())?;
                exactly_one(op.add, op.set_add, op.set_remove, op.fields, &exact)
            })
            .map_err(|error| error.code.status())
    }

    #[test]
    fn patch_has_exactly_one_operation() {
        let text = |text: &'static str| Bytes::from_static(text.as_bytes());
        assert_eq!(op(r#"{"add":-5}"#), Ok(KeyChange::Add(-5)));
        assert_eq!(op(r#"{"add":"9223372036854775807"}"#), Ok(KeyChange::Add(i64::MAX)));
        let both = KeyChange::SetEdit { add: vec![text("a")], remove: vec![text("b")] };
        assert_eq!(op(r#"{"set_add":["a"],"set_remove":["b"]}"#), Ok(both));
        for bad in [
            "{}",
            r#"{"add":1.5}"#,
            r#"{"add":"9223372036854775808"}"#,
            r#"{"add":1,"set_add":["a"]}"#,
            r#"{"max":1}"#,
            r#"{"append":"x"}"#,
            r#"{"fields":{"a":{}}}"#,
            r#"{"fields":{"a":{"delete":false}}}"#,
            r#"{"fields":{"a":{"add":1,"put":2}}}"#,
            r#"{"fields":{"a..b":{"add":1}}}"#,
            r#"{"fields":{"[1]":{"add":1}}}"#,
        ] {
            assert_eq!(op(bad), Err(422), "{bad}");
        }
    }

    #[test]
    fn field_path_is_dotted_or_a_list() {
        let names = |path: &str| {
            let names = path_of(path).unwrap().into_iter();
            names.map(|name| String::from_utf8(name.into()).unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(names("a.b"), ["a", "b"]);
        assert_eq!(names(r#"["a.b",""]"#), ["a.b", ""]);
    }
}
