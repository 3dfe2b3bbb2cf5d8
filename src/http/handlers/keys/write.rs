//! Writes a single key: PUT, DELETE and PATCH with conditions, leases, and optionally the previous
//! value.
//!
//! Promises: everything that can be refused without the body is refused before the body is read,
//! unless the write may repeat one from before a mode switch. At
//! most as many bytes are buffered as the namespace's limit allows. A condition travels with the
//! write, and the group that orders the write evaluates it.

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use futures_util::FutureExt;

use super::envelope::{content_type, envelope, json, row_response};
use super::patch;
use super::read::reject_unknown_conditions;
use super::ttl::{TtlChange, change_ttl};
use crate::ApiState;
use crate::handlers::eventual;
use crate::request::body::read_body;
use crate::request::context::{RequestContext, record_group};
use crate::request::error::HttpError;
use crate::request::header_text::{formatted, number, url_text};
use crate::request::idempotency;
use crate::request::key_selection::{KeyTarget, key_address, text_or_64};
use crate::request::memory::{hold, reserve_result};
use crate::request::parameters::query::{PREV, TARGET_KEY64, TTL};
use crate::request::parameters::sets;
use crate::request::parse::accept::{Accept, Prefer};
use crate::request::parse::{self, Query, etag, lease_id, special_headers, text_header};
use crate::request::response_headers::{
    KvHeaders, REVISION, response_with_capacity, reuse_headers,
};
use tetrarch_model::{KeyExpiry, KeyReply, ReturnRow, Row, WriteOp};
use tetrarch_service::limits::MEMORY_UNRESERVED_BYTES;
use tetrarch_service::memory::result_bytes;
use tetrarch_service::overload::{Requester, check_before_body};
use tetrarch_service::{EntityTag, KeyRequest, WriteResult};
use tetrarch_wire::{Changed, IDEMPOTENCY_KEY, KV_LEASE};

/// Sets a key.
#[cfg_attr(test, utoipa::path(
    put,
    path = "/v1/ns/{ns}/keys/{key}",
    operation_id = "put_key",
    tag = "keys",
    request_body(content = Vec<u8>, content_type = "application/octet-stream",
        description = "The value, of any content type"),
    responses(
        (status = 200, description = "Replaced; the body is what the client requested",
            content((Vec<u8> = "*/*"), (Changed = "application/json"))),
        (status = 201, description = "Created; with a body if the client requested one",
            content((Vec<u8> = "*/*"), (tetrarch_wire::Envelope = "application/json"))),
        (status = 204, description = "Replaced"),
        (status = 300, description = "Written; the requested body has several values",
            body = tetrarch_wire::EventualRow),
    )
))]
pub(crate) fn put_key(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> impl Future<Output = Result<Response, HttpError>> {
    // The future of an `async fn` would have room for both the request and its parts.
    let (mut parts, mut body) = request.into_parts();
    async move {
        // Boxed, because the future of every write would be larger.
        let eventual =
            eventual::eventual_request(state, request_ctx, &parts.uri).await?.map(Box::new);
        body = refuse_if_executed_before_switch(state, request_ctx, &parts, body).await?;
        if let Some(eventual) = eventual {
            return eventual::keys::put(&eventual, Request::from_parts(parts, body)).boxed().await;
        }
        let KeyTarget { namespace, key, query } = key_address(&parts.uri, sets::PUT_KEY.names())?;
        let special = special_headers(&parts.headers);
        reject_unknown_conditions(special)?;
        eventual::keys::reject_stale_context(state, special)?;
        refuse_encodings(special)?;
        let precondition = etag::condition(special)?;
        let expiry = expiry(&query, special)?;
        let content_type = parse::content_type(&parts.headers)?;
        let preference = ReturnPreference::of(&query, special, Accept::of(&parts.headers))?;
        let limits = state.service.check_key_and_limits(&namespace, &key)?;
        let long = MEMORY_UNRESERVED_BYTES as u64..=limits.value_bytes_max;
        if long.contains(&body.size_hint().lower()) {
            let requester = Requester::new(&request_ctx.access, request_ctx.deadline);
            check_before_body(&state.service, &namespace, &key, requester)?;
        }
        let value = read_body(&parts, body, limits.value_bytes_max, request_ctx, state).await?;
        let idempotency_key =
            if special.is_empty() { None } else { idempotency::key_of(&parts, &value)? };
        let context = request_ctx.context_with_idempotency(idempotency_key);
        let op = WriteOp::Put { value, content_type, expiry };
        let request = KeyRequest { precondition, op, return_row: preference.return_row() };
        let memory = reserve_result(state, request_ctx, result_bytes(&request)).await?;
        let result = state.service.write(&namespace, key.clone(), request, context).await?;
        let KeyReply::Put { created, at, revision, row } = result.reply.clone() else {
            return Err(unexpected_reply(&result));
        };
        let tag = EntityTag { group: result.tag_group, at };
        reuse_headers(std::mem::take(&mut parts.headers));
        let mut response = if preference.previous {
            let changed = changed(&key, &result, Some(tag), revision, created, row);
            json(StatusCode::OK, &changed)
        } else {
            let mut response = preference.representation(&key, &result, row);
            if created {
                *response.status_mut() = StatusCode::CREATED;
                response.headers_mut().insert(header::LOCATION, location(&parts));
            }
            response
        };
        response.headers_mut().insert(header::ETAG, etag::header_value(tag));
        Ok(with_headers(hold(state, response, memory), state, request_ctx, &result, revision))
    }
}

/// Returns the URL of the key, without the query parameters that only concern this request.
pub(crate) fn location(parts: &Parts) -> HeaderValue {
    let path = url_text(parts.uri.path());
    let key64 = parts.uri.query().unwrap_or_default();
    match key64.split('&').find(|pair| TARGET_KEY64.value_in(pair).is_some()) {
        Some(key64) if !parse::names_key(parts.uri.path()) => {
            formatted(format_args!("{path}?{}", url_text(key64)))
        }
        _ => formatted(format_args!("{path}")),
    }
}

/// Deletes a key.
#[cfg_attr(test, utoipa::path(
    delete,
    path = "/v1/ns/{ns}/keys/{key}",
    operation_id = "delete_key",
    tag = "keys",
    responses(
        (status = 200, description = "Deleted; the previous value if requested", body = Changed),
        (status = 204, description = "Deleted"),
    )
))]
pub(crate) async fn delete_key(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    let eventual = eventual::eventual_request(state, request_ctx, &parts.uri).await?.map(Box::new);
    drop(refuse_if_executed_before_switch(state, request_ctx, &parts, Body::empty()).await?);
    if let Some(eventual) = eventual {
        return eventual::keys::delete(&eventual, &parts).boxed().await;
    }
    let KeyTarget { namespace, key, query } = key_address(&parts.uri, sets::DELETE_KEY.names())?;
    reject_unknown_conditions(&parts.headers)?;
    eventual::keys::reject_stale_context(state, &parts.headers)?;
    let precondition = etag::condition(&parts.headers)?;
    let previous = query.flag(&PREV)?;
    let return_row = if previous { ReturnRow::Before } else { ReturnRow::Nothing };
    let request = KeyRequest { precondition, op: WriteOp::Delete, return_row };
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &[])?);
    let memory = reserve_result(state, request_ctx, result_bytes(&request)).await?;
    let result = state.service.write(&namespace, key.clone(), request, context).await?;
    let KeyReply::Deleted { existed, revision, row, .. } = result.reply.clone() else {
        return Err(unexpected_reply(&result));
    };
    if !existed {
        return Err(HttpError::no_key(kv_headers(&result)));
    }
    let response = if previous {
        json(StatusCode::OK, &changed(&key, &result, None, revision, false, row))
    } else {
        empty()
    };
    Ok(with_headers(hold(state, response, memory), state, request_ctx, &result, revision))
}

/// Patches the value of a key.
///
/// With `ttl` and without a body, it changes only the TTL of a key that exists, and returns 204.
#[cfg_attr(test, utoipa::path(
    patch,
    path = "/v1/ns/{ns}/keys/{key}",
    operation_id = "patch_key",
    tag = "keys",
    request_body(description = "The patch; none for a change of the TTL", content(
        (tetrarch_wire::KvOp = "application/kv-op+json"),
        (serde_json::Value = "application/merge-patch+json"),
        (Vec<serde_json::Value> = "application/json-patch+json"),
    )),
    responses(
        (status = 200, description = "The new value",
            content((Vec<u8> = "*/*"), (tetrarch_wire::Envelope = "application/json"))),
        (status = 204, description = "Patched; the key holds nothing now, its value is omitted, or only its TTL has changed"),
    )
))]
pub(crate) async fn patch_key(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, mut body) = request.into_parts();
    let eventual = eventual::eventual_request(state, request_ctx, &parts.uri).await?.map(Box::new);
    body = refuse_if_executed_before_switch(state, request_ctx, &parts, body).await?;
    if let Some(eventual) = eventual {
        return eventual::keys::patch(&eventual, Request::from_parts(parts, body)).boxed().await;
    }
    let KeyTarget { namespace, key, query } = key_address(&parts.uri, sets::PATCH_KEY.names())?;
    let expiry = query.get(&TTL)?.unwrap_or(KeyExpiry::Keep);
    reject_unknown_conditions(&parts.headers)?;
    eventual::keys::reject_stale_context(state, &parts.headers)?;
    refuse_encodings(&parts.headers)?;
    let precondition = etag::condition(&parts.headers)?;
    if query.has(&TTL) && patch::Kind::of(&parts.headers).is_err() {
        let change = TtlChange { namespace: &namespace, key, expiry, precondition };
        return change_ttl(state, request_ctx, &parts, body, change).boxed().await;
    }
    let accept = Accept::of(&parts.headers);
    let kind = patch::Kind::of(&parts.headers)?;
    let limits = state.service.check_key_and_limits(&namespace, &key)?;
    let body = read_body(&parts, body, limits.value_bytes_max, request_ctx, state).await?;
    let patch = kind.parse_within(state, request_ctx, &body, || kind.read(&body)).await?;
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &body)?);
    let request = KeyRequest {
        precondition,
        op: WriteOp::of_patch(patch, expiry),
        return_row: ReturnRow::After,
    };
    let memory = reserve_result(state, request_ctx, result_bytes(&request)).await?;
    let result = state.service.write(&namespace, key.clone(), request, context).await?;
    let KeyReply::Patched { revision, row, .. } = result.reply.clone() else {
        return Err(unexpected_reply(&result));
    };
    let response = row_response(&key, result.tag_group, &row, accept.form(content_type(&row)));
    Ok(with_headers(hold(state, response, memory), state, request_ctx, &result, revision))
}

/// Refuses a write that was executed before a mode switch, with its first outcome; otherwise returns its body.
/// This precedes all parsing, since each mode refuses parameters and patches that the other one takes.
async fn refuse_if_executed_before_switch(
    state: &ApiState,
    request_ctx: &RequestContext,
    parts: &Parts,
    body: Body,
) -> Result<Body, HttpError> {
    if !special_headers(&parts.headers).contains_key(IDEMPOTENCY_KEY) {
        return Ok(body);
    }
    let name = parse::namespace_text(parts.uri.path())?;
    let Some(entry) = state.service.switched_namespace(&name)?.map(Box::new) else {
        return Ok(body);
    };
    // Boxed, because the future of every write would be larger.
    let body =
        read_body(parts, body, entry.limits.value_bytes_max, request_ctx, state).boxed().await?;
    let context = request_ctx.context_with_idempotency(idempotency::key_of(parts, &body)?);
    state.service.check_before_switch(&entry, &context)?;
    Ok(body.into())
}

/// What the client wants to get back from a write.
#[derive(Debug)]
struct ReturnPreference {
    previous: bool,
    representation: bool,
    accept: Accept,
}

impl ReturnPreference {
    fn of(query: &Query<'_>, special: &HeaderMap, accept: Accept) -> Result<Self, HttpError> {
        let previous = query.flag(&PREV)?;
        let representation = Prefer::of(special)?.representation && !previous;
        Ok(Self { previous, representation, accept })
    }

    fn return_row(&self) -> ReturnRow {
        match (self.previous, self.representation) {
            (true, _) => ReturnRow::Before,
            (false, true) => ReturnRow::After,
            (false, false) => ReturnRow::Nothing,
        }
    }

    /// Returns the response to a put, with the new value if the client prefers that.
    fn representation(&self, key: &[u8], result: &WriteResult, row: Option<Row>) -> Response {
        let Some(row) = row.filter(|_| self.representation) else { return empty() };
        let form = self.accept.form(content_type(&row));
        let mut response = row_response(key, result.tag_group, &row, form);
        let applied = HeaderValue::from_static("return=representation");
        response.headers_mut().insert("preference-applied", applied);
        response
    }
}

fn changed(
    key: &[u8],
    result: &WriteResult,
    tag: Option<EntityTag>,
    revision: u64,
    created: bool,
    before: Option<Row>,
) -> Changed {
    let previous = before.map(|row| envelope(key, result.tag_group, &row, true));
    let (key, key64) = text_or_64(key);
    Changed { key, key64, etag: tag.map(etag::text), revision, created, previous }
}

/// Reads when the key expires: `?ttl=` or `KV-Lease`.
fn expiry(query: &Query<'_>, headers: &HeaderMap) -> Result<KeyExpiry, HttpError> {
    match (query.get(&TTL)?, text_header(headers, KV_LEASE)?) {
        (None, None) => Ok(KeyExpiry::None),
        (Some(expiry), None) => Ok(expiry),
        (None, Some(lease)) => lease_id(lease).map(KeyExpiry::Lease),
        (Some(_), Some(_)) => Err(HttpError::invalid("a key takes ttl= or KV-Lease, not both")),
    }
}

/// Refuses `Content-Encoding`: only the content type is stored with a value, so it would be lost.
pub(crate) fn refuse_encodings(headers: &HeaderMap) -> Result<(), HttpError> {
    match text_header(headers, header::CONTENT_ENCODING.as_str())? {
        None => Ok(()),
        Some(encoding) if encoding.eq_ignore_ascii_case("identity") => Ok(()),
        Some(encoding) => {
            let detail = format!(
                "Content-Encoding {encoding} is not stored with a value: send the bytes unencoded"
            );
            Err(HttpError::unsupported(detail))
        }
    }
}

pub(super) fn empty() -> Response {
    // A write adds its ETag, its revision and, if it creates the key, a location.
    let mut response = response_with_capacity(Body::empty(), 3);
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

pub(super) fn with_headers(
    mut response: Response,
    state: &ApiState,
    request_ctx: &RequestContext,
    result: &WriteResult,
    revision: u64,
) -> Response {
    record_group(result.group);
    let headers = response.headers_mut();
    headers.insert(REVISION, number(revision));
    kv_headers(result).insert_headers(headers, state, request_ctx);
    response
}

fn kv_headers(result: &WriteResult) -> KvHeaders {
    KvHeaders {
        group: Some(result.group),
        index: Some(result.index),
        leader: result.leader,
        served_by: result.leader,
        replayed: result.replayed,
        ..KvHeaders::default()
    }
}

pub(super) fn unexpected_reply(result: &WriteResult) -> HttpError {
    let reason = format!("unexpected reply to a write: {:?}", result.reply);
    tetrarch_service::ServiceError::from(tetrarch_service::ErrorKind::Internal { reason }).into()
}
