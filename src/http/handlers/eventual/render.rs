//! Renders a key of an eventual namespace: as raw bytes, in an envelope, or as siblings.
//!
//! Promises: the ETag is the same on every node that shows the same data, and changes whenever
//! anything else is shown.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use xxhash_rust::xxh3::Xxh3;

use super::super::keys::envelope::{json_as, sandbox};
use crate::limits::SIBLINGS_WARN;
use crate::request::header_text::formatted;
use crate::request::key_selection::text_or_64;
use crate::request::parse::accept::Form;
use crate::request::parse::etag;
use crate::request::parse::time::{http_date, rfc3339};
use tetrarch_eventual::storage_group_id;
use tetrarch_model::eventual::{Context, Hlc, KeyContent, KeyView, Sibling};
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_service::EntityTag;
use tetrarch_wire::{self as wire, EventualRow, KV_CONTEXT, KV_PARTIAL, KV_RECEIPT, KV_SIBLINGS};

const OCTETS: &str = "application/octet-stream";
const JSON: &str = "application/json";
const TEXT: &str = "text/plain";

/// Returns the media type of the content.
pub(super) fn kind(view: &KeyView) -> &str {
    match &view.content {
        KeyContent::Value(value) => value.content_type.as_deref().unwrap_or(OCTETS),
        KeyContent::Text(_) => TEXT,
        KeyContent::Missing | KeyContent::Siblings(_) | KeyContent::Json(_) => JSON,
    }
}

/// Returns the ETag of the content. Its group is the namespace's storage group, an id that no Raft
/// group has.
pub(super) fn tag(namespace: NamespaceId, view: &KeyView) -> EntityTag {
    let mut hash = Xxh3::new();
    for dot in &view.context {
        for part in [
            dot.actor.node,
            u64::from(dot.actor.short_incarnation),
            u64::from(dot.actor.run),
            dot.counter,
        ] {
            hash.update(&part.to_be_bytes());
        }
    }
    match &view.content {
        KeyContent::Missing | KeyContent::Value(_) | KeyContent::Siblings(_) => {}
        KeyContent::Text(text) => hash.update(text.as_bytes()),
        KeyContent::Json(text) => hash.update(text),
    }
    EntityTag { group: GroupId(storage_group_id(namespace)), at: hash.digest() }
}

/// Returns when the newest part of the content was written, in milliseconds.
pub(super) fn modified_ms(view: &KeyView) -> Option<u64> {
    view.latest.map(|(_, hlc)| hlc.ms())
}

/// Returns the context with which the next write replaces what is shown.
fn context(namespace: NamespaceId, view: &KeyView) -> String {
    Context { namespace, dots: view.context.clone() }.to_string()
}

/// Converts one of several values into its JSON type.
pub(super) fn sibling(value: &Sibling) -> wire::Sibling {
    let (text, encoded) = text_or_64(&value.value);
    wire::Sibling {
        value: text,
        value64: encoded,
        content_type: value.content_type.clone(),
        receipt: value.dot.to_string(),
        modified: timestamp_text(value.hlc),
    }
}

/// Formats a timestamp of the hybrid clock as a date.
pub(super) fn timestamp_text(hlc: Hlc) -> String {
    rfc3339(hlc.ms())
}

/// The envelope of a key. A new field of [`EventualRow`] would break the struct literals of client programs.
#[derive(Debug, Serialize)]
pub(crate) struct RowJson {
    #[serde(flatten)]
    row: EventualRow,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) field_types: Option<serde_json::Value>,
}

/// Returns the envelope of a key; with the values only if `with_value` is set.
pub(crate) fn row(key: &[u8], namespace: NamespaceId, view: &KeyView, with_value: bool) -> RowJson {
    RowJson {
        row: wire_row(key, namespace, view, with_value),
        expires_at_ms: view.deadline_ms(),
        field_types: None,
    }
}

fn wire_row(key: &[u8], namespace: NamespaceId, view: &KeyView, with_value: bool) -> EventualRow {
    let (key, key64) = text_or_64(key);
    let mut row = EventualRow {
        key,
        key64,
        etag: etag::text(tag(namespace, view)),
        modified: view.latest.map(|(_, hlc)| timestamp_text(hlc)),
        context: context(namespace, view),
        partial: view.partial,
        ..EventualRow::default()
    };
    let (value, kind): (&[u8], &str) = match &view.content {
        KeyContent::Missing => return row,
        KeyContent::Siblings(all) => {
            row.siblings = with_value.then(|| all.iter().map(sibling).collect());
            return row;
        }
        KeyContent::Value(value) => {
            row.receipt = Some(value.dot.to_string());
            (&value.value, kind(view))
        }
        KeyContent::Text(text) => (text.as_bytes(), TEXT),
        KeyContent::Json(text) => (text, JSON),
    };
    row.content_type = Some(kind.to_owned());
    if with_value {
        (row.value, row.value64) = text_or_64(value);
    }
    row
}

/// Adds the headers that do not depend on the form of the value. They are also sent without a body
/// (304).
pub(super) fn headers(to: &mut HeaderMap, namespace: NamespaceId, view: &KeyView) {
    sandbox(to);
    to.insert(header::VARY, HeaderValue::from_static("accept"));
    to.insert(header::ETAG, etag::header_value(tag(namespace, view)));
    let mut put = |name: &'static str, value: String| {
        to.insert(name, formatted(format_args!("{value}")));
    };
    if let Some(ms) = modified_ms(view) {
        put("last-modified", http_date(ms).to_string());
    }
    if !view.context.is_empty() {
        put(KV_CONTEXT, context(namespace, view));
    }
    match &view.content {
        KeyContent::Value(value) => put(KV_RECEIPT, value.dot.to_string()),
        KeyContent::Siblings(all) => put(KV_SIBLINGS, siblings(all.len())),
        KeyContent::Missing | KeyContent::Text(_) | KeyContent::Json(_) => {}
    }
    if view.partial {
        put(KV_PARTIAL, "?1".to_owned());
    }
}

/// Returns the number of values, with a warning if there are too many.
pub(super) fn siblings(count: usize) -> String {
    if count >= SIBLINGS_WARN { format!("{count};warn") } else { count.to_string() }
}

/// Renders the content in the form that the client accepts, with its headers. Siblings get status
/// 300, and always an envelope.
pub(super) fn response(key: &[u8], namespace: NamespaceId, view: &KeyView, form: Form) -> Response {
    let raw = match &view.content {
        KeyContent::Siblings(_) => None,
        _ if form.is_envelope() => None,
        KeyContent::Value(value) => Some(value.value.clone()),
        KeyContent::Text(text) => Some(Bytes::from(text.clone())),
        KeyContent::Json(text) => Some(text.clone()),
        KeyContent::Missing => Some(Bytes::new()),
    };
    let status = match &view.content {
        KeyContent::Siblings(_) => StatusCode::MULTIPLE_CHOICES,
        KeyContent::Missing => StatusCode::NO_CONTENT,
        _ => StatusCode::OK,
    };
    let envelope_kind = match form {
        Form::Envelope(kind) => kind,
        Form::Value => JSON,
    };
    let mut response = match raw {
        None => json_as(envelope_kind, status, &row(key, namespace, view, true)),
        Some(value) => {
            let mut response = Response::new(Body::from(value));
            *response.status_mut() = status;
            if view.content != KeyContent::Missing {
                let kind = HeaderValue::from_str(kind(view));
                let kind = kind.unwrap_or(HeaderValue::from_static(OCTETS));
                response.headers_mut().insert(header::CONTENT_TYPE, kind);
            }
            response
        }
    };
    let to = response.headers_mut();
    // The writer sets the type of a value; browsers must not guess another one.
    to.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers(to, namespace, view);
    response
}
