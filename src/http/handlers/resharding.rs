//! Reads and sets the number of groups.

use axum::extract::Request;
use axum::response::Response;

use super::admin::answer;
use super::cluster_change::{changed, read_change};
use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parse::refuse_query;
use tetrarch_admin::ReshardingInfo;
use tetrarch_consensus::resharding::ReshardStage;
use tetrarch_model::GroupId;
use tetrarch_wire::{ReshardOrder, ReshardingView};

/// Returns the number of groups, and the progress of resharding.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster/resharding", operation_id = "get_resharding", tag = "cluster",
    responses((status = 200, description = "The number of groups and the progress of resharding", body = ReshardingView))))]
pub(crate) async fn read(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let info = state.admin.resharding(&request_ctx.context()).await?;
    Ok(answer(state, request_ctx, view(&info)))
}

/// Splits and merges the groups to a number, or lets their number follow the nodes.
#[cfg_attr(test, utoipa::path(put, path = "/v1/cluster/resharding", operation_id = "set_groups", tag = "cluster",
    request_body = ReshardOrder,
    responses((status = 200, description = "Accepted; the groups will change", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn set(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (ReshardOrder { groups }, context) = read_change(state, request_ctx, request).await?;
    let change = state.admin.set_groups(groups, &context).await?;
    Ok(changed(state, request_ctx, &change))
}

/// Converts the state into its JSON type.
pub(crate) fn view(info: &ReshardingInfo) -> ReshardingView {
    let ids = |groups: &[GroupId]| groups.iter().map(|group| group.0).collect();
    let is_running = !info.parents.is_empty();
    let (state, waits_for) = match info.progress.as_ref().map(|progress| &progress.stage) {
        None => ("unknown", None),
        Some(ReshardStage::Undoing) if is_running => ("undoing", None),
        Some(_) if is_running => ("copying", None),
        Some(ReshardStage::Waiting(reason)) => ("waiting", Some(reason.clone())),
        Some(_) if info.is_done => ("done", None),
        // The driver has not yet seen the last change of the catalog.
        Some(_) => ("waiting", None),
    };
    let progress = info.progress.clone().filter(|_| is_running).unwrap_or_default();
    ReshardingView {
        auto: info.is_auto,
        groups: info.groups,
        wanted: info.wanted,
        leaders: info.leaders,
        state: state.to_owned(),
        waits_for,
        parents: ids(&info.parents),
        children: ids(&info.children),
        copied_bytes: progress.copied_bytes,
        total_bytes: progress.total_bytes.max(progress.copied_bytes),
        last_abort: info.last_abort.clone(),
        retired: ids(&info.retired),
    }
}
