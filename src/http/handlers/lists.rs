//! Lists leases and locks, page by page.

mod paging;

use axum::extract::Request;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

use self::paging::{Listed, Paging};
use super::admin::answer;
use super::leases::{check_may_read, id_in};
use crate::ApiState;
use crate::limits::SCAN_LIMIT_DEFAULT;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::key_selection::text_or_64;
use crate::request::parameters::query::{CURSOR, LIMIT, PARTIAL, PREFIX, PREFIX64};
use crate::request::parameters::sets;
use crate::request::parse::{Query, namespace_path};
use tetrarch_model::etcd::lease_text;
use tetrarch_model::rows::{DATA, LOCK};
use tetrarch_model::{LeaseId, LockRow};
use tetrarch_service::{ErrorCode, LockNames, ceil_ms};
use tetrarch_wire::{
    LeaseKey, LeaseKeys, LeaseList, LeaseView, ListedLease, LockHolder, LockList, LockView,
};

pub(crate) fn invalid_cursor() -> HttpError {
    let detail = "the cursor is not `next` of a page of this list: begin again without it";
    HttpError::refused(ErrorCode::InvalidCursor, detail)
}

/// Lists the leases that clients were granted: for an administrator of the cluster all, for another user its own.
#[cfg_attr(test, utoipa::path(get, path = "/v1/leases", operation_id = "list_leases", tag = "leases",
    responses((status = 200, description = "A page of leases", body = LeaseList))))]
pub(crate) async fn leases(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    let query = Query::of(parts.uri.query(), sets::LIST_LEASES.names())?;
    let limit = query.get(&LIMIT)?.unwrap_or(SCAN_LIMIT_DEFAULT);
    let mut paging = Paging::parse(query.get(&CURSOR)?.as_deref(), query.flag(&PARTIAL)?)?;
    let from = paging.position.as_deref().map(str::parse::<LeaseId>).transpose();
    let from = from.map_err(|_no_id| invalid_cursor())?.unwrap_or_default();
    let (found, next) = state
        .service
        .lease_list(from, limit, paging.silent.as_mut(), &request_ctx.context())
        .await?;
    let mut list = LeaseList::default();
    for lease in found {
        let mut listed = ListedLease::default();
        listed.lease = LeaseView {
            id: lease.id.to_string(),
            ttl_ms: ceil_ms(lease.ttl),
            expires_in_ms: lease.remaining.map(ceil_ms),
        };
        listed.keys = lease.keys;
        listed.user = lease.user;
        (listed.etcd_ns, listed.etcd_id) = lease.etcd.map(|(ns, id)| (ns, lease_text(id))).unzip();
        list.leases.push(listed);
    }
    list.next = next.map(|id| paging.cursor(id.to_string()));
    list.missing =
        paging.missing(Listed::Leases, state.service.catalog().as_deref(), &request_ctx.access);
    Ok(answer(state, request_ctx, list))
}

/// Lists the keys and locks that are attached to a lease.
#[cfg_attr(test, utoipa::path(get, path = "/v1/leases/{id}/keys", operation_id = "list_lease_keys", tag = "leases",
    responses((status = 200, description = "A page of keys and locks", body = LeaseKeys))))]
pub(crate) async fn lease_keys(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    check_may_read(request_ctx)?;
    let query = Query::of(parts.uri.query(), sets::LIST_LEASE_KEYS.names())?;
    let id = id_in(parts.uri.path(), "/keys")?;
    let limit = query.get(&LIMIT)?.unwrap_or(SCAN_LIMIT_DEFAULT);
    let from = URL_SAFE_NO_PAD.decode(query.get(&CURSOR)?.unwrap_or_default()).ok();
    let from = from
        .filter(|from| matches!(from.first(), None | Some(&(DATA | LOCK))))
        .ok_or_else(invalid_cursor)?;
    let page = state.service.lease_keys(id, &from, limit, &request_ctx.context()).await?;
    let keys = page.items.into_values().map(|it| {
        let (key, key64) = if it.is_lock { (None, None) } else { text_or_64(&it.name) };
        let lock = it.is_lock.then(|| String::from_utf8_lossy(&it.name).into_owned());
        LeaseKey { ns: it.namespace, key, key64, lock }
    });
    let next = page.next.map(|it| URL_SAFE_NO_PAD.encode(it));
    Ok(answer(state, request_ctx, LeaseKeys { keys: keys.collect(), total: page.total, next }))
}

/// Lists the locks that are held.
#[cfg_attr(test, utoipa::path(get, path = "/v1/ns/{ns}/locks", operation_id = "list_locks", tag = "locks",
    responses((status = 200, description = "A page of locks", body = LockList))))]
pub(crate) async fn locks(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    let query = Query::of(parts.uri.query(), sets::LIST_LOCKS.names())?;
    let (namespace, context) = (namespace_path(parts.uri.path())?, request_ctx.context());
    let prefix = query.either(&PREFIX, &PREFIX64)?.unwrap_or_default();
    let limit = query.get(&LIMIT)?.unwrap_or(SCAN_LIMIT_DEFAULT);
    let mut paging = Paging::parse(query.get(&CURSOR)?.as_deref(), query.flag(&PARTIAL)?)?;
    let from = match &paging.position {
        Some(cursor) => URL_SAFE_NO_PAD.decode(cursor).ok().filter(|it| it.starts_with(&prefix)),
        None => Some(prefix.to_vec()),
    };
    let from = from.ok_or_else(invalid_cursor)?;
    let names = LockNames { prefix: &prefix, from: &from };
    let (found, next) =
        state.service.lock_list(&namespace, names, limit, paging.silent.as_mut(), &context).await?;
    let mut list = LockList::default();
    list.locks = found.iter().map(|(name, row)| view(name, row)).collect();
    list.next = next.map(|name| paging.cursor(URL_SAFE_NO_PAD.encode(name)));
    list.missing =
        paging.missing(Listed::Locks, state.service.catalog().as_deref(), &request_ctx.access);
    Ok(answer(state, request_ctx, list))
}

fn view(name: &Bytes, row: &LockRow) -> LockView {
    let holder = row.holder().map(|it| LockHolder {
        lease: it.lease.to_string(),
        token: it.token,
        owner: it.owner.clone(),
    });
    let waiting = row.queue.len().saturating_sub(1) as u64;
    LockView { name: String::from_utf8_lossy(name).into_owned(), holder, waiting }
}
