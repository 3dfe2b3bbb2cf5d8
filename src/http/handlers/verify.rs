//! `POST /v1/cluster/verify`: compares the replicas of the groups.

use std::collections::BTreeSet;

use axum::extract::Request;
use axum::response::Response;

use super::admin::answer;
use crate::ApiState;
use crate::limits::ADMIN_BODY_BYTES_MAX;
use crate::request::body::read_json;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::key_selection::text_or_64;
use tetrarch_admin::verify::{NoDigest, Pass};
use tetrarch_model::rows::split_data_key;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_wire::{
    GroupComparison, ReplicaDifference, UncomparedReplica, VerifyPage, VerifyRequest,
};

/// Compares the replicas of the groups at equal log indexes.
///
/// A request works for up to about a second; repeat it with the cursor until there is none. It changes no data. A
/// difference becomes a critical problem of the cluster, until a later comparison finds the replicas equal.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/verify", operation_id = "verify_replicas", tag = "cluster",
    request_body = VerifyRequest,
    responses((status = 200, description = "The groups that are finished", body = VerifyPage))))]
pub(crate) async fn verify(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let VerifyRequest { group, cursor } =
        read_json(state, request_ctx, request, ADMIN_BODY_BYTES_MAX).await?;
    let context = request_ctx.context();
    let verified = state.admin.verify(group.map(GroupId), cursor.as_deref(), &context).await?;
    let page = VerifyPage {
        groups: verified.finished.iter().map(|pass| comparison(state, pass)).collect(),
        rows: verified.rows,
        groups_left: verified.groups_left as u64,
        cursor: verified.cursor,
    };
    Ok(answer(state, request_ctx, page))
}

fn comparison(state: &ApiState, pass: &Pass) -> GroupComparison {
    let has_quarantine = pass.left_out.values().any(|reason| *reason == NoDigest::Quarantined);
    let result = if pass.difference.is_some() || has_quarantine {
        "diverged"
    } else if !pass.left_out.is_empty() {
        "incomplete"
    } else if pass.nodes.len() < 2 {
        "unreplicated"
    } else {
        "equal"
    };
    let left_out = |(node, reason): (&NodeId, &NoDigest)| UncomparedReplica {
        node: node.0,
        reason: reason.to_string(),
    };
    GroupComparison {
        group: pass.group.0,
        state: result.to_owned(),
        rows: pass.rows,
        nodes: ids(&pass.nodes),
        not_compared: pass.left_out.iter().map(left_out).collect(),
        difference: difference(state, pass),
    }
}

fn difference(state: &ApiState, pass: &Pass) -> Option<ReplicaDifference> {
    let found = pass.difference.as_ref()?;
    let named = pass.row.as_deref().and_then(split_data_key).and_then(|(id, key)| {
        let catalog = state.service.catalog()?;
        let (name, _) = catalog.namespaces.iter().find(|(_, entry)| entry.id == id)?;
        Some((Some(name.clone()), text_or_64(key)))
    });
    let (namespace, (key, key64)) = named.unwrap_or_default();
    let sets = found.sets.iter().map(ids).collect();
    Some(ReplicaDifference { index: found.index, sets, namespace, key, key64 })
}

fn ids(nodes: &BTreeSet<NodeId>) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}
