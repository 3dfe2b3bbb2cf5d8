//! What the handlers share that change members, settings or access.
//!
//! Promises: such a request can be retried with its `Idempotency-Key`. Its body may have a token, so only its
//! SHA-256 enters the fingerprint, which the log stores.

use axum::Json;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use serde::de::DeserializeOwned;

use crate::ApiState;
use crate::limits::ADMIN_BODY_BYTES_MAX;
use crate::request::body::read_json_and_bytes;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::idempotency;
use crate::request::parse::refuse_query;
use crate::request::response_headers::KvHeaders;
use tetrarch_model::NodeId;
use tetrarch_service::{CatalogChange, Context, token_hash};
use tetrarch_wire::{ChangeReply, KnownNode};

/// Reads the JSON body of a change; returns it with the context of the change.
pub(crate) async fn read_change<T: DeserializeOwned>(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<(T, Context), HttpError> {
    let (parts, body) = request.into_parts();
    refuse_query(parts.uri.query())?;
    let (change, bytes) =
        read_json_and_bytes(&parts.headers, body, ADMIN_BODY_BYTES_MAX, request_ctx, state).await?;
    Ok((change, context(request_ctx, &parts, &bytes)?))
}

/// Returns the context of a change that has no body.
pub(crate) fn change_context(
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Context, HttpError> {
    refuse_query(request.uri().query())?;
    context(request_ctx, &request.into_parts().0, &[])
}

fn context(request_ctx: &RequestContext, parts: &Parts, body: &[u8]) -> Result<Context, HttpError> {
    Ok(request_ctx.context_with_idempotency(idempotency::key_of(parts, &token_hash(body).0)?))
}

/// The response to a change of the catalog. It names all nodes, so that a new node can reach them.
pub(crate) fn changed(
    state: &ApiState,
    request_ctx: &RequestContext,
    change: &CatalogChange,
) -> Response {
    let catalog = state.service.catalog();
    let nodes = catalog.iter().flat_map(|catalog| catalog.present_nodes());
    let known = |(id, entry): (NodeId, &tetrarch_placement::NodeEntry)| KnownNode {
        id: id.0,
        address: entry.address.clone(),
        incarnation: entry.incarnation.to_string(),
    };
    let reply = ChangeReply {
        cluster: catalog.as_ref().map(|catalog| catalog.cluster.to_string()),
        epoch: change.epoch,
        nodes: nodes.map(known).collect(),
        groups: catalog.as_ref().map_or(0, |catalog| catalog.data_groups()),
    };
    answer_to_change(state, request_ctx, change, reply)
}

/// The response to a change, with a JSON body.
pub(crate) fn answer_to_change(
    state: &ApiState,
    request_ctx: &RequestContext,
    change: &CatalogChange,
    body: impl serde::Serialize,
) -> Response {
    let mut response = Json(body).into_response();
    let headers = KvHeaders { replayed: change.replayed, ..KvHeaders::default() };
    headers.insert_headers(response.headers_mut(), state, request_ctx);
    response
}
