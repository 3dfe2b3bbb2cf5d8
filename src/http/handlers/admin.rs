//! The cluster as a whole: its state, the location of a key, joining and replacing nodes.

use axum::Json;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};

use super::cluster_change::{changed, read_change};
use super::{cluster_json, tolerance};
use crate::ApiState;
use crate::request::access::check_known;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parameters::query::LINEARIZABLE;
use crate::request::parameters::sets;
use crate::request::parse::{Query, refuse_query, route_query};
use crate::request::response_headers::KvHeaders;
use tetrarch_model::zone::check_node_zone;
use tetrarch_model::{Incarnation, NodeId};
use tetrarch_peer::handshake::candidate::CandidateError;
use tetrarch_placement::NodeAttributes;
use tetrarch_service::{ErrorCode, no_catalog};
use tetrarch_tls::CertificateOwner;
use tetrarch_wire::{
    DigestView, GroupDigest, JoinRequest, ReplaceRequest, RouteReplica, RouteView, StatusDocument,
};

/// Returns the state of the cluster as this node sees it.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster", operation_id = "get_cluster", tag = "cluster",
    responses((status = 200, description = "Nodes and groups", body = StatusDocument))))]
pub(crate) async fn cluster(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let query = Query::of(request.uri().query(), sets::CLUSTER.names())?;
    if query.flag(&LINEARIZABLE)? {
        confirm_catalog(state, request_ctx).await?;
    }
    let mut view = state.admin.cluster().await;
    if let Some(placement) = cluster_json::hidden_placement(&view, &request_ctx.access) {
        view.placement = Some(placement);
    }
    let mut document = StatusDocument::new(cluster_json::cluster(&view), tolerance::view(&view));
    document.drained = cluster_json::drained(&view);
    document.regions = cluster_json::regions(&view);
    document.homes = cluster_json::homes(&view, &request_ctx.access);
    document.processes = cluster_json::processes(&view);
    let last_backup = tetrarch_admin::BackupRecords(&state.service).last_backup();
    document.last_backup_ms = last_backup.map(|last| last.at_ms);
    document.name = state.admin.cluster_name();
    document.resharding =
        view.placement.as_ref().map(|info| super::resharding::view(&info.resharding));
    document.resharding_percent = view.placement.as_ref().and_then(|info| info.resharding.percent);
    Ok(answer(state, request_ctx, document))
}

/// Waits until the catalog of this node has every change that was acknowledged before the request.
async fn confirm_catalog(state: &ApiState, request_ctx: &RequestContext) -> Result<(), HttpError> {
    // A node without a catalog admits anybody to its status. If it waited for its first catalog here, it would show
    // the cluster to a client whose token it has not checked.
    if state.service.catalog().is_none() {
        return Err(no_catalog().into());
    }
    state.service.newest_routes(&request_ctx.context()).await?;
    Ok(())
}

/// Returns digests of this node's replicas, to compare them with those of other nodes.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster/digest", operation_id = "get_digest", tag = "cluster",
    responses((status = 200, description = "A digest for each replica", body = DigestView))))]
pub(crate) async fn digest(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let made = state.admin.digests(&request_ctx.context()).await?;
    let groups = made.into_iter().map(|(group, digest)| GroupDigest {
        group: group.0,
        applied: digest.applied,
        rows: digest.rows,
        digest: format!("{:016x}", digest.digest),
    });
    let view = DigestView { node: state.service.node().0, groups: groups.collect() };
    Ok(answer(state, request_ctx, view))
}

/// Returns the group and the nodes that hold a key.
#[cfg_attr(test, utoipa::path(get, path = "/v1/route", operation_id = "get_route", tag = "cluster",
    responses((status = 200, description = "Its group and nodes", body = RouteView))))]
pub(crate) async fn route(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (namespace, key) = route_query(request.uri().query())?;
    check_known(&request_ctx.access, &namespace)?;
    state.service.check_namespace_exists(&namespace, &request_ctx.context()).await?;
    let route = state.service.route(&namespace, &key)?;
    let kv_headers =
        KvHeaders { group: Some(route.group), leader: route.leader, ..KvHeaders::default() };
    let replica = |(node, address): &(NodeId, Option<String>)| RouteReplica {
        node: node.0,
        url: address.as_deref().map(|address| state.node_urls.url(address)),
    };
    let view = RouteView {
        slot: route.slot.get(),
        group: route.group.0,
        leader: route.leader.map(|node| node.0),
        preferred: route.preferred.0,
        leader_url: kv_headers.leader_url(state),
        replicas: route.replicas.iter().map(replica).collect(),
        epoch: route.epoch,
    };
    let mut response = Json(view).into_response();
    kv_headers.insert_headers(response.headers_mut(), state, request_ctx);
    Ok(response)
}

/// Adds a node to the cluster.
///
/// If nodes must authenticate, the request needs the certificate of the node, or else the
/// node that gets the request connects to the address, where the node must show its certificate or prove the cluster
/// secret.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/nodes", operation_id = "add_node", tag = "cluster",
    request_body = JoinRequest,
    responses((status = 200, description = "The node has joined", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn join(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let owner = request.extensions().get::<CertificateOwner>().cloned();
    let (JoinRequest { id, address, incarnation, zone, reader, requires_proof, .. }, context) =
        read_change(state, request_ctx, request).await?;
    if let Some(CertificateOwner::Nodes(nodes)) = &owner
        && !nodes.iter().any(|node| node.0 == id)
    {
        let detail =
            format!("the certificate is not that of node {id}: give the node its own certificate");
        return Err(HttpError::refused(ErrorCode::Forbidden, detail));
    }
    let digits = incarnation.len() == 16 && incarnation.bytes().all(|b| b.is_ascii_hexdigit());
    let incarnation = digits.then(|| u64::from_str_radix(&incarnation, 16).ok()).flatten();
    let incarnation =
        incarnation.ok_or_else(|| HttpError::invalid("incarnation is 16 hexadecimal digits"))?;
    if !(1..=u64::from(u32::MAX)).contains(&id) {
        let detail = format!("a node's id is between 1 and {}, not {id}", u32::MAX);
        return Err(HttpError::invalid(detail));
    }
    check_node_zone(&zone).map_err(HttpError::invalid)?;
    let (node, incarnation) = (NodeId(id), Incarnation(incarnation));
    let is_proven = matches!(owner, Some(CertificateOwner::Nodes(_)));
    if !is_proven && (requires_proof || state.candidates.is_required()) {
        state.admin.check_new_node(node, &address, incarnation)?;
        check_candidate(state, node, &address).await?;
    }
    let attributes = NodeAttributes { zone, is_reader: reader };
    let joined = state.admin.join(node, address, incarnation, attributes, context);
    Ok(changed(state, request_ctx, &joined.await?))
}

/// Refuses a node with which this one could not connect.
async fn check_candidate(state: &ApiState, node: NodeId, address: &str) -> Result<(), HttpError> {
    let (env, own) = (state.service.env(), state.service.node());
    state.candidates.connect(env, own, node, address).await.map_err(|error| match error {
        CandidateError::Unproven(reason) => HttpError::refused(
            ErrorCode::Forbidden,
            format!("node {node} was not added, since node {own} cannot connect to it: {reason}"),
        ),
        CandidateError::Unreachable(reason) => HttpError::refused(
            ErrorCode::Unavailable,
            format!(
                "node {node} was not added, since it cannot authenticate itself: {reason}; start it, and give it an \
                 --advertise address that node {own} reaches"
            ),
        ),
    })
}

/// Replaces a node: another node takes over its replicas.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/replace", operation_id = "replace_node", tag = "cluster",
    request_body = ReplaceRequest,
    responses((status = 200, description = "Accepted; replicas will move", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn replace(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (ReplaceRequest { old, new, drop_writes, .. }, context) =
        read_change(state, request_ctx, request).await?;
    let (old, new) = (NodeId(old), NodeId(new));
    let change = match drop_writes {
        true => state.admin.drop_node(old, Some(new), context).await?,
        false => state.admin.replace(old, new, context).await?,
    };
    Ok(changed(state, request_ctx, &change))
}

/// The response with a JSON body.
pub(crate) fn answer(
    state: &ApiState,
    request_ctx: &RequestContext,
    body: impl serde::Serialize,
) -> Response {
    let mut response = Json(body).into_response();
    KvHeaders::default().insert_headers(response.headers_mut(), state, request_ctx);
    response
}
