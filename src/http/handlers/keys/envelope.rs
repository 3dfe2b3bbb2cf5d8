//! Renders rows: as headers and raw bytes, or as a JSON envelope.
//!
//! Promises: UTF-8 is returned as text, everything else in base64url under a name that ends in
//! `64`.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use serde::Serialize;

use crate::request::header_text::{formatted, number};
use crate::request::json_text::JsonText;
use crate::request::key_selection::text_or_64;
use crate::request::parse::accept::Form;
use crate::request::parse::etag;
use crate::request::parse::time::{http_date, rfc3339};
use crate::request::response_headers::{REVISION, VERSION, response_with_capacity};
use tetrarch_model::{GroupId, Row};
use tetrarch_runtime::transient;
use tetrarch_service::EntityTag;
use tetrarch_wire::{Envelope, KV_LEASE};

/// The type of a value that was stored without one.
const OCTETS: &str = "application/octet-stream";
const JSON: &str = "application/json";
/// The greatest number of headers that [`row_response`] adds.
const ROW_HEADERS: usize = 9;

/// Returns the media type of a row's value.
pub(crate) fn content_type(row: &Row) -> &str {
    row.content_type.as_deref().unwrap_or(OCTETS)
}

/// Returns the ETag of a row of this group.
pub(crate) fn tag(group: GroupId, row: &Row) -> EntityTag {
    EntityTag { group, at: row.write_index }
}

/// Returns the envelope of a key and its row; with the value only if `with_value` is set.
pub(crate) fn envelope(key: &[u8], group: GroupId, row: &Row, with_value: bool) -> Envelope {
    let (key, key64) = text_or_64(key);
    let (value, value64) = if with_value { text_or_64(&row.value) } else { (None, None) };
    Envelope {
        key,
        key64,
        value,
        value64,
        etag: etag::text(tag(group, row)),
        revision: row.revision,
        created: row.created,
        version: row.version,
        modified: rfc3339(row.modified_ms),
        content_type: content_type(row).to_owned(),
        lease: row.lease.map(|lease| lease.to_string()),
    }
}

/// Keeps a browser from running a stored value as a page of the node, with the rights of its viewer:
/// the value gets an origin of its own, and neither scripts nor forms. It loads nothing from other hosts, which would
/// tell them who views it.
pub(crate) fn sandbox(headers: &mut HeaderMap) {
    const POLICY: &str = "sandbox; default-src 'self' data: 'unsafe-inline'";
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
}

/// Adds the headers that do not depend on the form of the value. They are also sent without a body
/// (304).
pub(crate) fn row_headers(headers: &mut HeaderMap, group: GroupId, row: &Row) {
    sandbox(headers);
    headers.insert(header::VARY, HeaderValue::from_static("accept"));
    headers.insert(header::ETAG, etag::header_value(tag(group, row)));
    headers
        .insert(header::LAST_MODIFIED, formatted(format_args!("{}", http_date(row.modified_ms))));
    headers.insert(REVISION, number(row.revision));
    headers.insert(VERSION, number(row.version));
    if let Some(lease) = row.lease {
        headers.insert(KV_LEASE, formatted(format_args!("{lease}")));
    }
}

/// Renders a row in the form that the client accepts, with its headers.
pub(crate) fn row_response(key: &[u8], group: GroupId, row: &Row, form: Form) -> Response {
    let mut response = match form {
        Form::Envelope(kind) => json_as(kind, StatusCode::OK, &envelope(key, group, row, true)),
        Form::Value => {
            let kind =
                HeaderValue::from_maybe_shared(transient::copy(content_type(row).as_bytes()));
            let mut response = response_with_capacity(Body::from(row.value.clone()), ROW_HEADERS);
            let kind = kind.unwrap_or(HeaderValue::from_static(OCTETS));
            response.headers_mut().insert(header::CONTENT_TYPE, kind);
            response
        }
    };
    let headers = response.headers_mut();
    // The writer sets the type of a value; browsers must not guess another one.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    row_headers(headers, group, row);
    response
}

/// Creates a JSON response.
pub(crate) fn json<T: Serialize>(status: StatusCode, body: &T) -> Response {
    json_as(JSON, status, body)
}

/// Creates a JSON response with the given media type.
pub(crate) fn json_as<T: Serialize>(kind: &'static str, status: StatusCode, body: &T) -> Response {
    let mut response = JsonText::with_capacity(128).response(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
