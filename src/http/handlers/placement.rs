//! Where replicas lie: removing or draining a node, moving a replica, the settings, and why a group is where it
//! is. Also the end of an upgrade.

use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;

use super::admin::answer;
use super::cluster_change::{changed, read_change};
use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parse::refuse_query;
use tetrarch_admin::{ClusterSettings, SettingsChange as Change};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_wire::{
    CancelRemovalRequest, ClusterName, DrainRequest, FinalizeRequest, GroupExplanation,
    MoveRequest, RemoveRequest, ReplicaReason, SettingsChange, SettingsView,
};

/// Removes a node: its replicas move to the other nodes.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/remove", operation_id = "remove_node", tag = "cluster",
    request_body = RemoveRequest,
    responses((status = 200, description = "Accepted; replicas will move", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn remove(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (RemoveRequest { node, drop_writes, .. }, context) =
        read_change(state, request_ctx, request).await?;
    let node = NodeId(node);
    let change = match drop_writes {
        true => state.admin.drop_node(node, None, context).await?,
        false => state.admin.remove_node(node, context).await?,
    };
    Ok(changed(state, request_ctx, &change))
}

/// Cancels the removal or replacement of a node: it stays, and gets its share of the replicas again.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/cancel-removal", operation_id = "cancel_removal",
    tag = "cluster", request_body = CancelRemovalRequest,
    responses((status = 200, description = "The node stays", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn cancel_removal(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (CancelRemovalRequest { node }, context) = read_change(state, request_ctx, request).await?;
    let change = state.admin.cancel_removal(NodeId(node), context).await?;
    Ok(changed(state, request_ctx, &change))
}

/// Keeps leadership off a node until that is undone.
///
/// The node keeps its replicas and votes. The field `drained` of `GET /v1/cluster` lists the groups that it still
/// leads.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/drain", operation_id = "drain_node", tag = "cluster",
    request_body = DrainRequest,
    responses((status = 200, description = "Accepted; leadership will move", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn drain(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (DrainRequest { node }, context) = read_change(state, request_ctx, request).await?;
    let change = state.admin.set_drained(NodeId(node), true, context).await?;
    Ok(changed(state, request_ctx, &change))
}

/// Undoes the drain of a node: it gets its share of the leaderships again.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/undrain", operation_id = "undrain_node", tag = "cluster",
    request_body = DrainRequest,
    responses((status = 200, description = "The node may lead", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn undrain(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (DrainRequest { node }, context) = read_change(state, request_ctx, request).await?;
    let change = state.admin.set_drained(NodeId(node), false, context).await?;
    Ok(changed(state, request_ctx, &change))
}

/// Moves one replica of a group to another node.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/move", operation_id = "move_replica", tag = "cluster",
    request_body = MoveRequest,
    responses((status = 200, description = "Accepted; the replica will move", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn move_replica(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (MoveRequest { group, from, to }, context) =
        read_change(state, request_ctx, request).await?;
    let (from, to) = (NodeId(from), NodeId(to));
    let change = state.admin.move_replica(GroupId(group), from, to, context).await?;
    Ok(changed(state, request_ctx, &change))
}

/// Finalizes an upgrade: from then on no node can go back to the older release.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/finalize", operation_id = "finalize_upgrade",
    tag = "cluster", request_body = FinalizeRequest,
    responses((status = 200, description = "No upgrade is pending any more", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn finalize(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (FinalizeRequest { without }, context) = read_change(state, request_ctx, request).await?;
    let without: Vec<NodeId> = without.into_iter().map(NodeId).collect();
    let change = state.admin.finalize_upgrade(&without, context).await?;
    Ok(changed(state, request_ctx, &change))
}

/// Returns the settings for the placement of replicas and leaders.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster/settings", operation_id = "get_settings", tag = "cluster",
    responses((status = 200, description = "The settings", body = SettingsView))))]
pub(crate) async fn settings(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let settings = state.admin.settings(&request_ctx.context()).await?;
    Ok(answer(state, request_ctx, view(&settings)))
}

/// Changes the settings for the placement of replicas and leaders.
#[cfg_attr(test, utoipa::path(patch, path = "/v1/cluster/settings", operation_id = "change_settings",
    tag = "cluster", request_body = SettingsChange,
    responses((status = 200, description = "The settings are changed", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn change_settings(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (asked, context) = read_change::<SettingsChange>(state, request_ctx, request).await?;
    let change = Change {
        replicas: asked.replicas,
        replace_after: asked.replace_after_s.map(|after| after.map(Duration::from_secs)),
        leader_zone: asked.leader_zone,
        copy_bytes_per_s: asked.copy_bytes_per_s,
    };
    let change = state.admin.change_settings(change, context).await?;
    Ok(changed(state, request_ctx, &change))
}

/// Returns the name of the cluster.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster/name", operation_id = "get_name", tag = "cluster",
    responses((status = 200, description = "The name", body = ClusterName))))]
pub(crate) async fn name(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let name = state.admin.newest_cluster_name(&request_ctx.context()).await?;
    Ok(answer(state, request_ctx, ClusterName { name }))
}

/// Names the cluster, or removes its name.
#[cfg_attr(test, utoipa::path(put, path = "/v1/cluster/name", operation_id = "set_name", tag = "cluster",
    request_body = ClusterName,
    responses((status = 200, description = "The name is changed", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn set_name(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (ClusterName { name }, context) = read_change(state, request_ctx, request).await?;
    let change = state.admin.set_cluster_name(name.unwrap_or_default(), &context).await?;
    Ok(changed(state, request_ctx, &change))
}

/// Returns the group in `/v1/cluster/groups/{group}` and the paths below it.
pub(crate) fn group_in(path: &str) -> Result<GroupId, HttpError> {
    let name = path.split('/').nth(4).unwrap_or_default();
    let group =
        name.parse().map_err(|_error| HttpError::invalid("a group's id is a number, such as 3"))?;
    Ok(GroupId(group))
}

/// Explains the placement of a group's replicas and leader.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster/groups/{group}", operation_id = "explain_group",
    tag = "cluster",
    responses((status = 200, description = "The reasons", body = GroupExplanation))))]
pub(crate) async fn explain(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let group = group_in(request.uri().path())?;
    let (explained, leader) = state.admin.explain(group).await?;
    let reasons = explained.replicas.into_iter();
    let view = GroupExplanation {
        group: group.0,
        leader: leader.map(|node| node.0),
        replicas: reasons.map(|(node, reason)| ReplicaReason { node: node.0, reason }).collect(),
        leadership: explained.leader,
        next: explained.next,
    };
    Ok(answer(state, request_ctx, view))
}

fn view(settings: &ClusterSettings) -> SettingsView {
    let placement = &settings.placement;
    SettingsView {
        replicas: settings.replicas,
        replace_after_s: placement.replace_after_ms.map(|ms| ms / 1000),
        leader_zone: placement.leader_zone.clone(),
        copy_bytes_per_s: placement.copy_bytes_per_s,
    }
}
