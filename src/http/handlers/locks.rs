//! Locks: acquire (with a wait), read, release.
//!
//! Promises: a request that waits for a lock counts towards the limit on lock waits and the limit
//! on requests, and waits no longer than its deadline allows.

use std::time::Duration;

use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;

use super::keys::envelope::json;
use super::leases::add_headers;
use crate::ApiState;
use crate::limits::ADMIN_BODY_BYTES_MAX;
use crate::request::body::read_json_and_bytes;
use crate::request::context::{MayWait, RequestContext};
use crate::request::error::HttpError;
use crate::request::idempotency;
use crate::request::parameters::query::{LEASE, NAME64, TOKEN};
use crate::request::parameters::{Names, sets};
use crate::request::parse::time::duration_of;
use crate::request::parse::{Query, lease_id, lock_of, names_lock, ttl_ms};
use tetrarch_model::HolderProof;
use tetrarch_model::limits::LOCK_OWNER_BYTES_MAX;
use tetrarch_runtime::limits::KEY_BYTES_MAX;
use tetrarch_service::limits::REQUEST_TIMEOUT_MAX;
use tetrarch_service::{ErrorCode, LockLifetime, LockRequest, ceil_ms};
use tetrarch_wire::{LockAcquire, LockHeld, LockHolder, LockReleased, LockView};

/// Acquires a lock; waits in its queue if requested.
#[cfg_attr(test, utoipa::path(post, path = "/v1/ns/{ns}/locks/{name}", operation_id = "acquire_lock", tag = "locks",
    request_body = LockAcquire,
    responses((status = 200, description = "Held", body = LockHeld))))]
pub(crate) async fn acquire(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (namespace, name, _) = lock(request.uri(), std::iter::empty())?;
    let (parts, body) = request.into_parts();
    let (requested, body) =
        read_json_and_bytes(&parts.headers, body, ADMIN_BODY_BYTES_MAX, request_ctx, state).await?;
    let requested = parse_acquire(requested)?;
    let mut context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &body)?);
    let waits = (!requested.wait.is_zero())
        .then(|| state.permits.lock_wait(&request_ctx.access))
        .transpose()?;
    let client = parts.extensions.get::<MayWait>().filter(|_| waits.is_some());
    let _stream_permit = client.map(|client| client.waits()).transpose()?;
    // The client requested the wait, so it is added to the timeout of the request.
    context.deadline = context.deadline + requested.wait;
    let owner = requested.owner.clone();
    let name_bytes = Bytes::from(name.clone());
    let done = state.service.lock_acquire(&namespace, name_bytes, requested, context).await?;
    drop(waits);
    let held = LockHeld {
        name,
        token: done.token,
        lease: done.lease.to_string(),
        ttl_ms: done.ttl.map(ceil_ms),
        owner,
    };
    let mut response = json(StatusCode::OK, &held);
    add_headers(&mut response, done.group, done.index, done.replayed, state, request_ctx);
    Ok(response)
}

fn parse_acquire(requested: LockAcquire) -> Result<LockRequest, HttpError> {
    let LockAcquire { ttl, lease, owner, wait } = requested;
    let lifetime = match (ttl, lease) {
        (Some(ttl), None) => {
            let ttl = duration_of("ttl", &ttl)?;
            ttl_ms("ttl", ttl)?;
            LockLifetime::Ttl(ttl)
        }
        (None, Some(lease)) => LockLifetime::Lease(lease_id(&lease)?),
        _ => return Err(HttpError::invalid("a lock needs ttl or lease, and not both")),
    };
    let owner = owner.unwrap_or_default();
    if owner.len() > LOCK_OWNER_BYTES_MAX {
        return Err(HttpError::invalid(format!("owner has at most {LOCK_OWNER_BYTES_MAX} bytes")));
    }
    let wait = wait.map(|wait| duration_of("wait", &wait)).transpose()?.unwrap_or(Duration::ZERO);
    Ok(LockRequest { lifetime, owner, wait: wait.min(REQUEST_TIMEOUT_MAX) })
}

/// Reads a lock.
#[cfg_attr(test, utoipa::path(get, path = "/v1/ns/{ns}/locks/{name}", operation_id = "get_lock", tag = "locks",
    responses((status = 200, description = "The lock; without a holder when it is free",
        body = LockView))))]
pub(crate) async fn get(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    let (namespace, name, _) = lock(&parts.uri, std::iter::empty())?;
    let bytes = Bytes::from(name.clone());
    let found = state.service.lock_get(&namespace, bytes, request_ctx.context()).await?;
    let holder = found.holder.map(|holder| LockHolder {
        lease: holder.lease.to_string(),
        token: holder.token,
        owner: holder.owner,
    });
    let waiting = u64::try_from(found.queue.len()).unwrap_or(u64::MAX);
    let mut response = json(StatusCode::OK, &LockView { name, holder, waiting });
    add_headers(&mut response, found.group, found.index, false, state, request_ctx);
    Ok(response)
}

/// Releases a lock, or leaves its queue.
#[cfg_attr(test, utoipa::path(delete, path = "/v1/ns/{ns}/locks/{name}", operation_id = "release_lock",
    tag = "locks",
    responses((status = 200, description = "Released", body = LockReleased))))]
pub(crate) async fn release(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    let (namespace, name, query) = lock(&parts.uri, sets::RELEASE_LOCK.names())?;
    let claim = match (query.get(&TOKEN)?, query.get(&LEASE)?) {
        (Some(token), None) => HolderProof::Token(token),
        (None, Some(lease)) => HolderProof::Lease(lease),
        _ => return Err(HttpError::invalid("the query needs token= or lease=, and not both")),
    };
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &[])?);
    let bytes = Bytes::from(name.clone());
    let done = state.service.lock_release(&namespace, bytes, claim, context).await?;
    let mut response = json(StatusCode::OK, &LockReleased { name, released: true });
    add_headers(&mut response, done.group, done.index, done.replayed, state, request_ctx);
    Ok(response)
}

/// Returns the namespace and the name of the lock, and the query, which may have `known` besides.
fn lock(uri: &Uri, known: impl Names) -> Result<(String, String, Query<'_>), HttpError> {
    let name64 = (!names_lock(uri.path())).then(|| NAME64.name());
    let query = Query::of(uri.query(), known.chain(name64))?;
    let (namespace, name) = lock_of(uri)?;
    if name.len() > KEY_BYTES_MAX {
        let detail = format!("a lock's name has at most {KEY_BYTES_MAX} bytes");
        return Err(HttpError::refused(ErrorCode::KeyTooLong, detail));
    }
    Ok((namespace, name, query))
}
