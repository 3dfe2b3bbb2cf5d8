//! Lists and sets ceilings: quotas on the sum of all namespaces whose names match a pattern.

use axum::extract::Request;
use axum::response::Response;

use super::admin::answer;
use super::cluster_change::{changed, read_change};
use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parse::refuse_query;
use tetrarch_admin::Ceilings;
use tetrarch_wire::{CeilingChange, CeilingList, CeilingView};

/// Lists the ceilings, with what counts for each.
///
/// A user without permissions in all namespaces sees only the ceilings whose pattern one of its rules matches, such as
/// `team-*` for a rule on `team-*` or on `*`.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster/ceilings", operation_id = "list_ceilings", tag = "cluster",
    responses((status = 200, description = "The ceilings", body = CeilingList))))]
pub(crate) async fn list(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let routes = state.service.newest_routes(&request_ctx.context()).await?;
    let mut list = CeilingList::default();
    for ceiling in Ceilings(&state.service).of(&routes.catalog) {
        if !request_ctx.access.knows_namespace(&ceiling.pattern) {
            continue;
        }
        let mut view = CeilingView::default();
        view.bytes = ceiling.bytes;
        view.used_bytes = ceiling.charge.used();
        view.overhead_bytes = ceiling.charge.overhead;
        view.unreported = Ceilings(&state.service).unreported(&routes.catalog, &ceiling.pattern);
        view.unreported.retain(|name| request_ctx.access.knows_namespace(name));
        view.pattern = ceiling.pattern;
        list.ceilings.push(view);
    }
    Ok(answer(state, request_ctx, list))
}

/// Sets or removes a ceiling: a quota on the sum of all namespaces whose names match a pattern.
#[cfg_attr(test, utoipa::path(post, path = "/v1/cluster/ceilings", operation_id = "set_ceiling", tag = "cluster",
    request_body = CeilingChange,
    responses((status = 200, description = "The ceiling is changed", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn set(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (CeilingChange { pattern, bytes }, context) =
        read_change(state, request_ctx, request).await?;
    let change = Ceilings(&state.service).set(pattern, bytes, &context).await?;
    Ok(changed(state, request_ctx, &change))
}
