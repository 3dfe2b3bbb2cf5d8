//! Reads a single key: GET and HEAD with conditions, as raw bytes or in an envelope.
//!
//! Promises: the conditions of RFC 9110 are evaluated in its order (`If-Match` or else
//! `If-Unmodified-Since`, then `If-None-Match`), on the row that is returned. `If-Modified-Since` never gives 304: writes
//! share seconds, and nodes with different clocks date them, so no date proves that a client has the newest one. Writes are in `write`.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::Response;
use futures_util::FutureExt;

use super::envelope::{content_type, row_headers, row_response, tag};
use crate::ApiState;
use crate::handlers::{eventual, history};
use crate::request::context::{RequestContext, record_group};
use crate::request::error::{ErrorExtras, HttpError};
use crate::request::header_text::number;
use crate::request::key_selection::{KeyTarget, key_address};
use crate::request::memory::{hold, read_within};
use crate::request::parameters::query::RAW;
use crate::request::parameters::sets;
use crate::request::parse::accept::{Accept, Form};
use crate::request::parse::etag::{Comparison, Tags, envelope_value, listed};
use crate::request::parse::time::http_seconds;
use crate::request::parse::{Query, single_header, special_headers};
use crate::request::response_headers::{KvHeaders, reuse_headers};
use tetrarch_service::{EntityTag, ErrorCode, ReadResult};
use tetrarch_wire::KV_EXPIRES_IN;

/// Returns the media types that a read accepts: all, if its URL asks for the stored bytes.
pub(crate) fn accepted(query: &Query<'_>, headers: &HeaderMap) -> Result<Accept, HttpError> {
    Ok(if query.flag(&RAW)? { Accept::default() } else { Accept::of(headers) })
}

/// Reads a key.
///
/// Returns the raw value with its content type. With `Accept: application/vnd.tetrarch.entry+json`
/// it returns a JSON envelope with the value and all metadata.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/ns/{ns}/keys/{key}",
    operation_id = "get_key",
    tag = "keys",
    responses(
        (status = 200, description = "The value",
            content((Vec<u8> = "*/*"), (tetrarch_wire::Envelope = "application/json"))),
        (status = 300, description = "Of an eventual namespace: several values, none of which \
            replaces the others", body = tetrarch_wire::EventualRow),
        (status = 304, description = "The client has this version already"),
    )
))]
pub(crate) async fn get_key(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    if let Some(eventual) = eventual::eventual_request(state, request_ctx, &parts.uri).await? {
        return eventual::keys::get(&eventual, &parts).boxed().await;
    }
    let KeyTarget { namespace, key, query } = key_address(&parts.uri, sets::GET_KEY.names())?;
    let special = special_headers(&parts.headers);
    refuse_content_range(special)?;
    let mode = query.read_mode()?;
    let accept = accepted(&query, &parts.headers)?;
    let conditions = Conditions::of(special)?;
    let read = || state.service.get(&namespace, key.clone(), mode, request_ctx.context());
    let bytes_of = |got: &ReadResult| got.row.as_ref().map_or(0, |row| row.value.len());
    let (got, memory) = match history::is_past(&query) {
        true => {
            history::read_past(state, request_ctx, &namespace, key.clone(), &query).boxed().await?
        }
        false => read_within(state, request_ctx, read, bytes_of).await?,
    };
    record_group(got.group);
    reuse_headers(parts.headers);
    let ReadResult {
        row,
        expires_in_ms,
        group,
        tag_group,
        index,
        read,
        staleness,
        served_by,
        leader,
    } = got;
    let kv_headers = KvHeaders {
        group: Some(group),
        index: Some(index),
        read: Some((read, staleness)),
        leader,
        served_by: Some(served_by),
        ..KvHeaders::default()
    };
    let Some(row) = row else { return Err(HttpError::no_key(kv_headers)) };
    let (form, tag) = (accept.form(content_type(&row)), tag(tag_group, &row));
    let mut response = match conditions.evaluate_conditions(tag, form, row.modified_ms) {
        PreconditionOutcome::Send => hold(state, row_response(&key, tag_group, &row, form), memory),
        PreconditionOutcome::NotModified => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            row_headers(response.headers_mut(), tag_group, &row);
            response
        }
        PreconditionOutcome::Unmet => {
            let extras = ErrorExtras {
                etag: Some(tag),
                revision: Some(row.revision),
                ..ErrorExtras::default()
            };
            return Err(conditions.unmet(kv_headers, extras));
        }
    };
    tag_form(&mut response, tag, form);
    if let Some(ms) = expires_in_ms {
        response.headers_mut().insert(KV_EXPIRES_IN, number(ms));
    }
    kv_headers.insert_headers(response.headers_mut(), state, request_ctx);
    Ok(response)
}

/// Reads the metadata of a key, without its value.
#[cfg_attr(test, utoipa::path(
    head,
    path = "/v1/ns/{ns}/keys/{key}",
    operation_id = "head_key",
    tag = "keys",
    responses(
        (status = 200, description = "The key exists; the headers are those of a GET"),
        (status = 300, description = "It has several values"),
        (status = 304, description = "The client has this version already"),
    )
))]
pub(crate) async fn head_key(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    get_key(state, request_ctx, request).await
}

/// Gives an envelope an ETag of its own; a raw value has that of the write.
pub(crate) fn tag_form(response: &mut Response, tag: EntityTag, form: Form) {
    if form.is_envelope() {
        response.headers_mut().insert(header::ETAG, envelope_value(tag));
    }
}

/// The conditions of a read.
#[derive(Debug)]
pub(crate) struct Conditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
    /// In seconds since 1970.
    unmodified_since: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PreconditionOutcome {
    Send,
    NotModified,
    Unmet,
}

impl Conditions {
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, HttpError> {
        // An invalid date is ignored, as RFC 9110 §13.1.3 and §13.1.4 demand.
        let date = |name: HeaderName| -> Result<Option<u64>, HttpError> {
            let value = single_header(headers, name.as_str())?;
            Ok(value.and_then(|value| value.to_str().ok()).and_then(http_seconds))
        };
        Ok(Self {
            if_match: listed(headers, &header::IF_MATCH, Comparison::Strong)?,
            if_none_match: listed(headers, &header::IF_NONE_MATCH, Comparison::Weak)?,
            unmodified_since: date(header::IF_UNMODIFIED_SINCE)?,
        })
    }

    /// Evaluates the conditions for a value with this tag, form and time of modification.
    pub(crate) fn evaluate_conditions(
        &self,
        tag: EntityTag,
        form: Form,
        modified_ms: u64,
    ) -> PreconditionOutcome {
        let seconds = modified_ms / 1000;
        let is_wanted = match (&self.if_match, self.unmodified_since) {
            (Some(tags), _) => tags.name_write(tag),
            (None, Some(since)) => seconds <= since,
            (None, None) => true,
        };
        if !is_wanted {
            return PreconditionOutcome::Unmet;
        }
        let is_known = self.if_none_match.as_ref().is_some_and(|tags| tags.name_form(tag, form));
        if is_known { PreconditionOutcome::NotModified } else { PreconditionOutcome::Send }
    }

    /// Returns the error for a read whose condition does not hold.
    pub(crate) fn unmet(&self, kv_headers: KvHeaders, extras: ErrorExtras) -> HttpError {
        let detail = match self.if_match {
            Some(_) => "the key's newest write is none of those in If-Match",
            None => "the key was written after the time in If-Unmodified-Since",
        };
        let error = HttpError::refused(ErrorCode::PreconditionFailed, detail);
        HttpError { kv_headers: Box::new(kv_headers), extras: Box::new(extras), ..error }
    }
}

/// Refuses conditions that a write cannot honour, since ignoring them could overwrite data.
pub(crate) fn reject_unknown_conditions(headers: &HeaderMap) -> Result<(), HttpError> {
    // `If-Match` takes precedence over it (RFC 9110 §13.1.4). Alone it is too coarse for writes.
    let by_time = headers.contains_key(header::IF_UNMODIFIED_SINCE);
    if by_time && !headers.contains_key(header::IF_MATCH) {
        let detail =
            "If-Unmodified-Since cannot distinguish writes within one second: send If-Match";
        return Err(HttpError::invalid(detail));
    }
    refuse_content_range(headers)
}

/// Refuses a write to a part of a value.
pub(crate) fn refuse_content_range(headers: &HeaderMap) -> Result<(), HttpError> {
    if headers.contains_key(header::CONTENT_RANGE) {
        let detail = "Content-Range is not supported: a value is read and written as a whole";
        return Err(HttpError::invalid(detail));
    }
    Ok(())
}
