//! The lineage of the cluster, with which a backup proves whose history it has.

use axum::extract::Request;
use axum::response::Response;

use super::admin::answer;
use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parse::refuse_query;
use tetrarch_admin::BackupRecords;
use tetrarch_runtime::CollectBTree;
use tetrarch_service::{ErrorCode, Service};
use tetrarch_wire::Lineage;

/// Returns the lineage, which tells this cluster from its copies.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster/lineage", operation_id = "get_lineage", tag = "cluster",
    responses((status = 200, description = "The lineage", body = Lineage))))]
pub(crate) async fn show(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    respond(state, request_ctx, false).await
}

/// Adds a mark to the lineage, and returns it.
///
/// A cluster whose lineage has this mark has every linearizable write that was acknowledged before it.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/lineage", operation_id = "mark_lineage", tag = "cluster",
    responses((status = 200, description = "The lineage", body = Lineage))))]
pub(crate) async fn mark(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    respond(state, request_ctx, true).await
}

async fn respond(
    state: &ApiState,
    request_ctx: &RequestContext,
    marks: bool,
) -> Result<Response, HttpError> {
    let is_current =
        BackupRecords(&state.service).update_lineage(marks, &request_ctx.context()).await?;
    let starting = || {
        HttpError::refused(ErrorCode::Unavailable, "this node is still starting: ask another one")
    };
    let lineage = local_lineage(&state.service).ok_or_else(starting)?;
    Ok(answer(state, request_ctx, Lineage { is_current, ..lineage }))
}

/// Returns the lineage as far as a node knows it; `None` while the node is starting.
pub fn local_lineage(service: &Service) -> Option<Lineage> {
    let (catalog, stored) = (service.catalog()?, BackupRecords(service).lineage()?);
    Some(Lineage {
        cluster: catalog.cluster.to_string(),
        addresses: catalog.present_nodes().map(|(_, node)| node.address.clone()).collect_btree(),
        marks: stored
            .marks
            .iter()
            .map(|(process, at)| (format!("{process:016x}"), *at))
            .collect_btree(),
        unmarked_until_ms: stored.unmarked_until_ms,
        has_unmarked_writer: stored.has_unmarked_writer,
        is_current: false,
    })
}
