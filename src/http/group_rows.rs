//! What a backup reads: the rows of a group, their later changes, and one index of each group of one moment.
//!
//! Promises: the stream has an end that its reader checks, so that a part is never taken for the whole.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::Stream;

use tetrarch_model::GroupId;
use tetrarch_service::GroupRows;
use tetrarch_wire::{CHANGES_TYPE, CutView, GroupIndex, ROWS_TYPE};

use super::admin::answer;
use super::parse::{Query, refuse_query};
use super::placement::group_in;
use super::server::concurrency_limits::Permit;
use super::server::error::HttpError;
use super::{ApiState, RequestContext};
use crate::limits::{ROW_STREAM_BYTES, ROW_STREAM_SIGN};
use crate::parameters::query::AFTER;
use crate::parameters::sets;

/// Streams the rows of this node's replica of a group.
///
/// They reflect every write that was acknowledged before the request.
#[utoipa::path(get, path = "/v1/cluster/groups/{group}/rows", operation_id = "get_group_rows",
    tag = "cluster",
    responses((status = 200, description = "The rows; complete if they have their end",
        content((String = "application/vnd.tetrarch.rows")))))]
pub(super) async fn rows(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let group: GroupId = group_in(request.uri().path())?;
    let permit = state.permits.rows()?;
    let rows = state.service.group_rows(group, &request_ctx.context()).await?;
    let mut response = Response::new(Body::from_stream(bytes_of(rows, state.clone(), permit)));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(ROWS_TYPE));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// Returns the changes of the keys of this node's replica of a group after an index.
///
/// The page may end before the newest change: its last index tells from where to go on.
#[utoipa::path(get, path = "/v1/cluster/groups/{group}/changes", operation_id = "get_group_changes",
    tag = "cluster",
    responses((status = 200, description = "A page of changes",
        content((String = "application/vnd.tetrarch.changes")))))]
pub(super) async fn changes(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let query = Query::of(request.uri().query(), sets::GROUP_CHANGES.names())?;
    let after = query.get(&AFTER)?.unwrap_or_default();
    let group: GroupId = group_in(request.uri().path())?;
    let page = state.service.group_changes(group, after, &request_ctx.context()).await?;
    let mut response = Response::new(Body::from(page.encode()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(CHANGES_TYPE));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// Returns one index of each group, all of one moment.
///
/// All writes of the cluster wait meanwhile, as a rule for some milliseconds.
#[utoipa::path(post, path = "/v1/cluster/cut", operation_id = "cut", tag = "cluster",
    responses((status = 200, description = "The indexes", body = CutView)))]
pub(super) async fn cut(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let cut = state.service.cut(&request_ctx.context()).await?;
    let groups = cut.groups.into_iter().map(|(group, index)| GroupIndex { group: group.0, index });
    let view = CutView { wall_ms: cut.wall_ms, groups: groups.collect() };
    Ok(answer(state, request_ctx, view))
}

/// The checkpoint is made after the head of the response was sent: it can take longer than a client waits.
fn bytes_of(
    rows: GroupRows,
    state: ApiState,
    permit: Permit,
) -> impl Stream<Item = Result<Bytes, std::io::Error>> {
    async_stream::try_stream! {
        let tasks = &state.service.env().tasks;
        // The permit is held until the checkpoint is made, also when the client has gone.
        let mut opening = Box::pin(tasks.blocking(move || (rows.open(), permit)));
        let (opened, permit) = loop {
            match tokio::time::timeout(ROW_STREAM_SIGN, &mut opening).await {
                Ok(opened) => break opened,
                Err(_) => yield Bytes::from_static(&[0]),
            }
        };
        let mut rows = opened.map_err(std::io::Error::other)?;
        loop {
            let (next, rest) = tasks.blocking(move || (rows.next(ROW_STREAM_BYTES), rows)).await;
            rows = rest;
            match next.map_err(std::io::Error::other)? {
                Some(bytes) => yield bytes,
                None => break,
            }
        }
        drop(permit);
    }
}
