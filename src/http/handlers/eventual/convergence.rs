//! `GET /v1/ns/{ns}/convergence`: whether the nodes hold the same data, and if not, what is missing
//! where. `POST` to its `pass`: the request that a link of mode `manual` waits for.
//!
//! Promises: a node that does not answer in time is reported as unreachable, and the state is then never
//! `converged`. The node that a link leads to accepts the request for a pass, and responds without waiting for the
//! pass.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;

use super::super::keys::envelope::json;
use super::EventualRequest;
use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parameters::query::FROM;
use crate::request::parameters::sets;
use crate::request::parse::{Query, refuse_query};
use tetrarch_eventual::{ConvergenceReport, ConvergenceState, MemberState, ReplicationLag};
use tetrarch_model::NodeId;
use tetrarch_placement::LinkMode;
use tetrarch_service::{ErrorCode, ceil_ms};
use tetrarch_wire::{self as wire, ConvergenceLag, ConvergenceMember, PassView};

/// Returns whether the nodes hold the same data.
#[cfg_attr(test, utoipa::path(get, path = "/v1/ns/{ns}/convergence", operation_id = "get_convergence",
    tag = "eventual",
    responses((status = 200, description = "What each node has received, and what it lacks",
        body = wire::Convergence))))]
pub(crate) async fn convergence(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (eventual, parts, _) = EventualRequest::of(state, request_ctx, request).await?;
    refuse_query(parts.uri.query())?;
    let found = eventual.namespace.convergence(&eventual.request_ctx.context()).await?;
    Ok(eventual.read(json(StatusCode::OK, &view(found)), &eventual.namespace.vector()))
}

/// Requests one pass over a link of mode `manual`.
///
/// Send it to the node that the link leads to. The pass begins within the link's hours, and
/// transfers what the source had at that moment. Several requests before it begins cause one pass.
#[cfg_attr(test, utoipa::path(post, path = "/v1/ns/{ns}/convergence/pass", operation_id = "ask_pass",
    tag = "eventual",
    responses((status = 202, description = "The pass is requested", body = PassView))))]
pub(crate) async fn pass(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (eventual, parts, _) = EventualRequest::of(state, request_ctx, request).await?;
    let query = Query::of(parts.uri.query(), sets::PASS.eventual_names())?;
    let from = query.get(&FROM)?;
    let from = from.ok_or_else(|| HttpError::invalid("the query needs from=, a node's id"))?;
    let to = eventual.namespace.node().0;
    match eventual.namespace.ask_pass(NodeId(from)) {
        Some(LinkMode::Manual) => Ok(json(StatusCode::ACCEPTED, &PassView { from, to })),
        Some(LinkMode::Push | LinkMode::Interval(_)) => {
            let detail = format!(
                "the link from node {from} to node {to} replicates automatically: a pass can be requested only for \
                 links of mode manual"
            );
            Err(HttpError::refused(ErrorCode::LinkNotManual, detail))
        }
        None => {
            let detail = format!(
                "no link of the namespace leads from node {from} to node {to}, which was asked: \
                 ask the node that the link leads to"
            );
            Err(HttpError::refused(ErrorCode::LinkNotFound, detail))
        }
    }
}

fn view(found: ConvergenceReport) -> wire::Convergence {
    let ConvergenceReport { state: verdict, members, lags, buckets } = found;
    let state = match verdict {
        ConvergenceState::Converged => "converged",
        ConvergenceState::Lagging => "lagging",
        ConvergenceState::Diverged => "diverged",
        ConvergenceState::Unknown => "unknown",
    };
    let member = |member: MemberState| ConvergenceMember {
        node: member.node.0,
        reachable: member.vector.is_some(),
        vector: member.vector.map(|vector| vector.to_string()),
        digest: member.root.map(|(rows, losses)| format!("{rows:032x}{losses:032x}")),
    };
    let lag = |lag: ReplicationLag| ConvergenceLag {
        from: lag.from.0,
        to: lag.to.0,
        writes: lag.missing,
        age_ms: lag.age.map(ceil_ms),
    };
    wire::Convergence {
        state: state.to_owned(),
        members: members.into_iter().map(member).collect(),
        lags: lags.into_iter().map(lag).collect(),
        buckets: buckets.into_iter().collect(),
    }
}
