//! Changes the TTL of a key without its value: a PATCH with `?ttl=` and no body.
//!
//! Promises: it is one write, which never creates the key, nor keeps one whose lease had ended before. It is proposed
//! as a patch that appends nothing and sets the TTL, so replicas need no new command for it.

use axum::body::Body;
use axum::http::header;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;

use super::patch::Kind;
use super::write::{empty, unexpected_reply, with_headers};
use crate::ApiState;
use crate::request::body::read_body;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::idempotency;
use crate::request::memory::reserve_result;
use crate::request::parse::etag;
use tetrarch_model::{KeyExpiry, KeyReply, Patch, ReturnRow, WriteOp};
use tetrarch_service::memory::result_bytes;
use tetrarch_service::{
    Condition, EntityTag, ErrorCode, ErrorKind, KeyRequest, ReadMode, ServiceError,
};
use tetrarch_wire::KV_LEASE;

/// The key and its new TTL.
pub(super) struct TtlChange<'a> {
    pub(super) namespace: &'a str,
    pub(super) key: Bytes,
    pub(super) expiry: KeyExpiry,
    pub(super) precondition: Condition,
}

/// Answers a PATCH with `?ttl=` whose content type is not that of a patch. Some clients give even an empty body a type.
pub(super) async fn change_ttl(
    state: &ApiState,
    request_ctx: &RequestContext,
    parts: &Parts,
    body: Body,
    TtlChange { namespace, key, expiry, precondition }: TtlChange<'_>,
) -> Result<Response, HttpError> {
    let limits = state.service.check_key_and_limits(namespace, &key)?;
    if !read_body(parts, body, limits.value_bytes_max, request_ctx, state).await?.is_empty() {
        // A body needs the content type of a patch, so this returns the error for a wrong type.
        Kind::of(&parts.headers)?;
    }
    if parts.headers.contains_key(KV_LEASE) {
        return Err(HttpError::invalid(
            "a change of the TTL takes no KV-Lease: put the key with its lease",
        ));
    }
    let is_conditional = precondition != Condition::None;
    let mut precondition = match precondition {
        Condition::None => Condition::Exists,
        Condition::Exists | Condition::Any(_) => precondition,
        Condition::Missing | Condition::NoneOf(_) => {
            let detail =
                "only a key that exists can change its TTL: send If-Match instead of If-None-Match";
            return Err(HttpError::invalid(detail));
        }
    };
    if has_ended_lease(state, request_ctx, namespace, &key).await? {
        // This condition always fails. The write is still proposed, since it may be the retry of one whose result is
        // stored under its idempotency key.
        precondition = Condition::Any(Vec::new());
    }
    let op = WriteOp::of_patch(Patch::Append(Bytes::new()), expiry);
    let request = KeyRequest { precondition, op, return_row: ReturnRow::After };
    let context = request_ctx.context_with_idempotency(idempotency::key_of(parts, &[])?);
    let _memory = reserve_result(state, request_ctx, result_bytes(&request)).await?;
    let written = state.service.write(namespace, key, request, context).await;
    let result = written.map_err(explain_full_disk).map_err(|error| {
        let is_missing = !is_conditional && error.code == ErrorCode::PreconditionFailed;
        if is_missing { HttpError::no_key(*error.kv_headers) } else { error }
    })?;
    let KeyReply::Patched { at, revision, .. } = result.reply else {
        return Err(unexpected_reply(&result));
    };
    let mut response = empty();
    let tag = EntityTag { group: result.tag_group, at };
    response.headers_mut().insert(header::ETAG, etag::header_value(tag));
    Ok(with_headers(response, state, request_ctx, &result, revision))
}

/// Converts the error of the write. A full disk takes renewals, so its refusal must say that this is none.
fn explain_full_disk(error: ServiceError) -> HttpError {
    let is_disk_full = matches!(error.kind, ErrorKind::DiskFull { .. });
    let mut error = HttpError::from(error);
    if is_disk_full {
        error.detail.push_str(
            "; a change of the TTL needs space, since it writes the value again: to restart the TTL of a key, renew \
             the lease in its header KV-Lease",
        );
    }
    error
}

/// Returns whether the key's lease is revoked or expired. A key in another group than its lease is deleted a moment later.
async fn has_ended_lease(
    state: &ApiState,
    request_ctx: &RequestContext,
    namespace: &str,
    key: &Bytes,
) -> Result<bool, HttpError> {
    let read = ReadMode::Linearizable;
    let found = state.service.get(namespace, key.clone(), read, request_ctx.context()).await?;
    let granted = found.row.and_then(|row| row.lease).filter(|lease| !lease.is_own());
    let Some(lease) = granted else { return Ok(false) };
    match state.service.lease_get(lease, request_ctx.context()).await {
        Ok(_) => Ok(false),
        Err(error) if error.error_code() == ErrorCode::LeaseNotFound => Ok(true),
        Err(error) => Err(error.into()),
    }
}
