//! Leases: grant, read, renew, end.

use axum::extract::Request;
use axum::http::{StatusCode, Uri, header};
use axum::response::Response;
use bytes::Bytes;

use super::keys::envelope::json;
use crate::ApiState;
use crate::limits::ADMIN_BODY_BYTES_MAX;
use crate::request::access::check_known;
use crate::request::body::read_json_and_bytes;
use crate::request::context::{RequestContext, record_group};
use crate::request::error::HttpError;
use crate::request::header_text::formatted;
use crate::request::idempotency;
use crate::request::parse::accept::Prefer;
use crate::request::parse::time::duration_of;
use crate::request::parse::{lease_id, refuse_query, segment, ttl_ms};
use crate::request::response_headers::{KvHeaders, reuse_headers};
use tetrarch_model::{GroupId, LeaseId};
use tetrarch_placement::Right;
use tetrarch_service::{ErrorCode, KeyCount, LeaseGranted, LeaseView, ceil_ms};
use tetrarch_wire::{self as wire, LEASES_PATH, LeaseEnded, LeaseGrant};

/// Grants a lease.
#[cfg_attr(test, utoipa::path(post, path = "/v1/leases", operation_id = "grant_lease", tag = "leases",
    request_body = LeaseGrant,
    responses((status = 201, description = "Granted", body = wire::LeaseView))))]
pub(crate) async fn grant(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let (parts, body) = request.into_parts();
    let (requested, body) =
        read_json_and_bytes(&parts.headers, body, ADMIN_BODY_BYTES_MAX, request_ctx, state).await?;
    let LeaseGrant { ttl, near } = requested;
    let ttl = duration_of("ttl", &ttl)?;
    ttl_ms("ttl", ttl)?;
    if let Some(near) = &near {
        check_known(&request_ctx.access, &near.ns)?;
    }
    let near = near.as_ref().map(|near| (near.ns.as_str(), Bytes::from(near.key.clone())));
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &body)?);
    let granted = state.service.lease_grant(ttl, near, context).await?;
    request_ctx.audit.detail("lease", &granted.id.to_string());
    let mut response = granted_lease(StatusCode::CREATED, &granted, state, request_ctx);
    let location = formatted(format_args!("{LEASES_PATH}/{}", granted.id));
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

/// Reads a lease.
#[cfg_attr(test, utoipa::path(get, path = "/v1/leases/{id}", operation_id = "get_lease", tag = "leases",
    responses((status = 200, description = "The lease", body = wire::LeaseView))))]
pub(crate) async fn get(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    check_may_read(request_ctx)?;
    let lease = state.service.lease_get(id(&parts.uri, "")?, request_ctx.context()).await?;
    Ok(lease_view(&lease, state, request_ctx))
}

/// Refuses a user who may not read leases.
pub(crate) fn check_may_read(request_ctx: &RequestContext) -> Result<(), HttpError> {
    // A user who is shown the lease of a key or a lock may learn when it ends.
    if !request_ctx.access.has_any(&[Right::Read, Right::Watch, Right::Write, Right::Lock]) {
        let detail = format!(
            "user {} lacks the permission `read`, `watch`, `write` or `lock` in any namespace: an administrator can \
             grant it with a role",
            request_ctx.access.user().unwrap_or_default()
        );
        return Err(HttpError::refused(ErrorCode::Forbidden, detail));
    }
    Ok(())
}

/// Renews a lease: its full time to live begins again.
#[cfg_attr(test, utoipa::path(post, path = "/v1/leases/{id}/renew", operation_id = "renew_lease", tag = "leases",
    responses((status = 200, description = "Renewed", body = wire::LeaseView))))]
pub(crate) async fn renew(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    let id = id(&parts.uri, "/renew")?;
    let lease = state.service.lease_renew(id, request_ctx.context()).await?;
    reuse_headers(parts.headers);
    Ok(granted_lease(StatusCode::OK, &lease, state, request_ctx))
}

/// Revokes a lease, which deletes its keys and releases its locks.
#[cfg_attr(test, utoipa::path(delete, path = "/v1/leases/{id}", operation_id = "end_lease", tag = "leases",
    responses((status = 200, description = "Ended", body = LeaseEnded))))]
pub(crate) async fn end(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let id = id(request.uri(), "")?;
    let (parts, _) = request.into_parts();
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &[])?);
    let is_minimal = Prefer::of(&parts.headers).is_ok_and(|prefer| prefer.minimal);
    let count = if is_minimal { KeyCount::OwnerGroup } else { KeyCount::AllGroups };
    let revoked = state.service.revoke(id, count, context).await?;
    let mut response = json(StatusCode::OK, &LeaseEnded { keys: revoked.keys });
    add_headers(&mut response, revoked.group, revoked.index, revoked.replayed, state, request_ctx);
    Ok(response)
}

/// Returns the lease id in the path.
fn id(uri: &Uri, behind: &str) -> Result<LeaseId, HttpError> {
    refuse_query(uri.query())?;
    id_in(uri.path(), behind)
}

/// Returns the lease id in a path, whatever the query is.
pub(crate) fn id_in(path: &str, behind: &str) -> Result<LeaseId, HttpError> {
    let rest = path.strip_prefix(LEASES_PATH);
    let raw = rest.and_then(|rest| rest.strip_circumfix('/', behind)).unwrap_or_default();
    lease_id(&segment(raw)?)
}

/// Returns the response for a lease that was just granted or renewed.
fn granted_lease(
    status: StatusCode,
    lease: &LeaseGranted,
    state: &ApiState,
    request_ctx: &RequestContext,
) -> Response {
    let view = wire::LeaseView {
        id: lease.id.to_string(),
        ttl_ms: ceil_ms(lease.ttl),
        expires_in_ms: Some(ceil_ms(lease.ttl)),
    };
    let mut response = json(status, &view);
    add_headers(&mut response, lease.group, lease.index, lease.replayed, state, request_ctx);
    response
}

fn lease_view(lease: &LeaseView, state: &ApiState, request_ctx: &RequestContext) -> Response {
    let view = wire::LeaseView {
        id: lease.id.to_string(),
        ttl_ms: ceil_ms(lease.ttl),
        expires_in_ms: lease.remaining.map(ceil_ms),
    };
    let mut response = json(StatusCode::OK, &view);
    add_headers(&mut response, lease.group, lease.index, false, state, request_ctx);
    response
}

/// Adds the headers: group, index, and whether this repeats an earlier response.
pub(crate) fn add_headers(
    response: &mut Response,
    group: GroupId,
    index: u64,
    replayed: bool,
    state: &ApiState,
    request_ctx: &RequestContext,
) {
    record_group(group);
    let kv_headers =
        KvHeaders { group: Some(group), index: Some(index), replayed, ..KvHeaders::default() };
    kv_headers.insert_headers(response.headers_mut(), state, request_ctx);
}
