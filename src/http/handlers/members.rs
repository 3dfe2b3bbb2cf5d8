//! `GET /v1/cluster/members`: the addresses at which clients find the cluster.
//!
//! Promises: the node answers from its own catalog and asks no other node, so every client may ask
//! regularly.

use axum::extract::Request;
use axum::http::HeaderValue;
use axum::response::Response;

use super::admin::answer;
use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parse::refuse_query;
use tetrarch_placement::{Catalog, NodeState};
use tetrarch_wire::{KV_SAFE_RETRIES, MembersView};

/// Returns the addresses of the cluster's nodes.
///
/// The header `KV-Safe-Retries` says that every node recognises the `Idempotency-Key` of a change of the
/// cluster, and of the deletion of a prefix.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster/members", operation_id = "get_members", tag = "cluster",
    responses((status = 200, description = "The members", body = MembersView))))]
pub(crate) async fn members(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let catalog = state.service.catalog();
    let mut response =
        answer(state, request_ctx, catalog.as_deref().map(view_of).unwrap_or_default());
    response.headers_mut().insert(KV_SAFE_RETRIES, HeaderValue::from_static("?1"));
    Ok(response)
}

fn view_of(catalog: &Catalog) -> MembersView {
    let members = catalog.nodes.values().filter(|node| node.state != NodeState::Removed);
    MembersView {
        cluster: Some(catalog.cluster.to_string()),
        epoch: catalog.epoch,
        addresses: members.map(|node| node.address.clone()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::TestApi;
    use tetrarch_model::NodeId;

    #[tokio::test(start_paused = true)]
    async fn members_are_the_nodes_that_are_not_removed() {
        let api = TestApi::new(8);
        api.world.edit_catalog(|catalog| {
            catalog.epoch += 1;
            catalog.nodes.get_mut(&NodeId(2)).unwrap().state = NodeState::Removed;
        });
        let answer = api.request("GET", tetrarch_wire::MEMBERS_PATH, "").await;
        let view: MembersView = serde_json::from_slice(&answer.body).unwrap();
        assert_eq!(view.addresses, ["127.0.0.1:7101", "127.0.0.1:7103"]);
        let probe = api.request("GET", "/livez", "").await;
        assert_eq!(view.cluster.unwrap(), probe.header(tetrarch_wire::KV_CLUSTER));
    }
}
