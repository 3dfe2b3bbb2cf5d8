//! What a backup reads: the rows of a group, their later changes, which it holds meanwhile, and one index of each group
//! of one moment.
//!
//! Promises: the stream has an end that its reader checks, so that a part is never taken for the whole.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::Response;

use super::admin::answer;
use super::placement::group_in;
use crate::ApiState;
use crate::limits::ADMIN_BODY_BYTES_MAX;
use crate::request::body::read_json;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parameters::query::{AFTER, KNOWN_TIME, MISSING_HOMES, NODE};
use crate::request::parameters::sets;
use crate::request::parse::Query;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_service::ErrorCode;
use tetrarch_service::cluster_time::known_time_ms;
use tetrarch_wire::{
    CHANGES_TYPE, CutView, GroupIndex, HistoryHeld, HistoryHolds, MissingHome, ROWS_TYPE,
};

/// Streams the rows of a group: of this node's replica, or relayed from another node.
///
/// They reflect every write that was acknowledged before the request.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster/groups/{group}/rows", operation_id = "get_group_rows",
    tag = "cluster",
    responses((status = 200, description = "The rows; complete if they have their end",
        content((String = "application/vnd.tetrarch.rows"))))))]
pub(crate) async fn rows(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let node = Query::of(request.uri().query(), sets::GROUP_ROWS.names())?.get(&NODE)?.map(NodeId);
    let group = readable_group(request_ctx, &request)?;
    let permit = state.permits.rows()?;
    let rows = state.jobs.rows_at(node, group, permit, &request_ctx.context()).await?;
    let mut response = Response::new(Body::from_stream(rows));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(ROWS_TYPE));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// Returns the changes of the keys of a group after an index.
///
/// The page may end before the newest change: its last index tells where to continue.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster/groups/{group}/changes", operation_id = "get_group_changes",
    tag = "cluster",
    responses((status = 200, description = "A page of changes",
        content((String = "application/vnd.tetrarch.changes"))))))]
pub(crate) async fn changes(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let query = Query::of(request.uri().query(), sets::GROUP_CHANGES.names())?;
    let after = query.get(&AFTER)?.unwrap_or_default();
    let node = query.get(&NODE)?.map(NodeId);
    let group = readable_group(request_ctx, &request)?;
    let page = state.jobs.changes_at(node, group, after, &request_ctx.context()).await?;
    let mut response = Response::new(Body::from(page));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(CHANGES_TYPE));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// Keeps the changes of groups for a running backup, although they leave the history.
///
/// A hold must be taken within a minute of its index, or above an earlier hold. Unless it is renewed, it ends after the
/// longest history, counted as one to five minutes.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/history-holds", operation_id = "hold_history",
    tag = "cluster", request_body = HistoryHolds,
    responses((status = 200, description = "The holds are sent to the replicas", body = HistoryHeld))))]
pub(crate) async fn hold(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let holds: HistoryHolds = read_json(state, request_ctx, request, ADMIN_BODY_BYTES_MAX).await?;
    let indexes = holds.groups.iter().map(|at| (GroupId(at.group), at.index)).collect();
    let given_up = state.jobs.hold_for_backup(indexes, &request_ctx.context()).await?;
    let mut held = HistoryHeld::default();
    held.given_up =
        given_up.into_iter().map(|(group, index)| GroupIndex { group: group.0, index }).collect();
    Ok(answer(state, request_ctx, held))
}

/// Returns one index of each group, all from the same point in time.
///
/// Writes wait meanwhile, usually for a few milliseconds. Those of homes do not: their indexes are from just before.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/cut", operation_id = "cut", tag = "cluster",
    responses((status = 200, description = "The indexes", body = CutView))))]
pub(crate) async fn cut(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let context = request_ctx.context();
    let query = Query::of(request.uri().query(), sets::CUT.names())?;
    let may_lack_homes = query.flag(&MISSING_HOMES)?;
    if query.flag(&KNOWN_TIME)? {
        known_time_ms(state.service.env(), context.deadline).await?;
    }
    let cut = if may_lack_homes {
        state.jobs.partial_cut(&context).await?
    } else {
        state.jobs.cut(&context).await?
    };
    let groups = cut.groups.into_iter().map(|(group, index)| GroupIndex { group: group.0, index });
    let missing = cut.missing_homes.into_iter();
    let mut view = CutView::default();
    view.wall_ms = cut.wall_ms;
    view.groups = groups.collect();
    view.missing_homes =
        missing.map(|(namespace, reason)| MissingHome { namespace, reason }).collect();
    Ok(answer(state, request_ctx, view))
}

/// Returns the group of the path. No backup reads the system group, which has the hashes of the tokens.
fn readable_group(request_ctx: &RequestContext, request: &Request) -> Result<GroupId, HttpError> {
    let group = group_in(request.uri().path())?;
    if group == GroupId::SYSTEM && !request_ctx.access.allows_cluster() {
        let detail = "reading the system group needs the role `admin`";
        return Err(HttpError::refused(ErrorCode::Forbidden, detail));
    }
    Ok(group)
}
