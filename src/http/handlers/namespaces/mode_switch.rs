//! Switching a namespace to the other mode: check, begin, read, cancel.
//!
//! Promises: the state of a switch is that of the catalog. Its progress comes from the node that
//! executes it, and is missing while that node does not answer.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;

use super::{name_without_query, topology};
use crate::ApiState;
use crate::handlers::keys::envelope::json;
use crate::limits::ADMIN_BODY_BYTES_MAX;
use crate::request::body::read_json_and_bytes;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::idempotency;
use crate::request::key_selection::text_or_64;
use crate::request::parse::time::history_of;
use tetrarch_jobs as jobs;
use tetrarch_placement::{Layout, Mode, ModeSwitchPhase, ModeSwitchTarget, Right, Siblings};
use tetrarch_service::ceil_ms;
use tetrarch_wire as wire;

/// Begins to switch a namespace to the other mode.
#[cfg_attr(test, utoipa::path(post, path = "/v1/namespaces/{ns}/switch", operation_id = "begin_switch",
    tag = "namespaces",
    request_body = wire::SwitchRequest,
    responses((status = 202, description = "The switch has begun", body = wire::SwitchView))))]
pub(crate) async fn begin(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (mut parts, body) = request.into_parts();
    let name = name_without_query(&mut parts).await?;
    let (requested, body) =
        read_json_and_bytes(&parts.headers, body, ADMIN_BODY_BYTES_MAX, request_ctx, state).await?;
    let to = parse_switch(state, request_ctx, &name, requested).await?;
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &body)?);
    let found = state.jobs.switch_namespace(&name, to, context).await?;
    Ok(json(StatusCode::ACCEPTED, &view(name, found)))
}

/// Checks what would block a switch.
#[cfg_attr(test, utoipa::path(post, path = "/v1/namespaces/{ns}/switch/check", operation_id = "check_switch",
    tag = "namespaces",
    request_body = wire::SwitchRequest,
    responses((status = 200, description = "Keys that block it", body = wire::SwitchSurvey))))]
pub(crate) async fn check(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (mut parts, body) = request.into_parts();
    let name = name_without_query(&mut parts).await?;
    let (requested, _) =
        read_json_and_bytes(&parts.headers, body, ADMIN_BODY_BYTES_MAX, request_ctx, state).await?;
    let to = parse_switch(state, request_ctx, &name, requested).await?;
    let found = state.jobs.precheck_switch(&name, &to, &request_ctx.context()).await?;
    let jobs::Precheck { keys, obstacles, named, is_complete } = found;
    let named = named.into_iter().map(|jobs::BlockedKey { key, why }| {
        let (key, key64) = text_or_64(&key);
        wire::SwitchObstacle { key, key64, why }
    });
    let named = named.collect();
    let survey = wire::SwitchSurvey { keys, complete: is_complete, obstacles, named };
    Ok(json(StatusCode::OK, &survey))
}

/// Returns the progress of a switch, or the result of the latest one.
#[cfg_attr(test, utoipa::path(get, path = "/v1/namespaces/{ns}/switch", operation_id = "get_switch",
    tag = "namespaces",
    responses((status = 200, description = "The switch", body = wire::SwitchView))))]
pub(crate) async fn get(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (mut parts, _) = request.into_parts();
    let name = name_without_query(&mut parts).await?;
    let mut found = state.jobs.switch_status(&name, request_ctx.context()).await?;
    let allows = |right| request_ctx.access.allows_namespace(right, &name);
    if let ModeSwitchPhase::Stopped { reason } = &mut found.switch.phase
        && !(allows(Right::Read) || allows(Right::Admin))
    {
        "the reason may name a key: ask as a user who can read all keys".clone_into(reason);
    }
    Ok(json(StatusCode::OK, &view(name, found)))
}

/// Cancels a switch that is not complete.
#[cfg_attr(test, utoipa::path(delete, path = "/v1/namespaces/{ns}/switch", operation_id = "cancel_switch",
    tag = "namespaces",
    responses((status = 200, description = "The switch is cancelled", body = wire::SwitchView))))]
pub(crate) async fn cancel(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (mut parts, _) = request.into_parts();
    let name = name_without_query(&mut parts).await?;
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &[])?);
    let found = state.jobs.cancel_switch(&name, context).await?;
    Ok(json(StatusCode::OK, &view(name, found)))
}

/// Returns the target of a switch. A setting that the request leaves out is as the namespace last had it in that mode.
async fn parse_switch(
    state: &ApiState,
    request_ctx: &RequestContext,
    name: &str,
    requested: wire::SwitchRequest,
) -> Result<ModeSwitchTarget, HttpError> {
    let wire::SwitchRequest { to, data_type, topology, layout, history, siblings } = requested;
    let mode = match to.as_str() {
        "linearizable" => Mode::Linearizable,
        "eventual" => Mode::Eventual,
        other => {
            let detail = format!("to {other:?} is not linearizable or eventual");
            return Err(HttpError::invalid(detail));
        }
    };
    let layout = match layout.as_deref() {
        None => None,
        Some("spread") => Some(Layout::Spread),
        Some("ordered") => Some(Layout::Ordered),
        Some(other) => {
            return Err(HttpError::invalid(format!("layout {other:?} is not spread or ordered")));
        }
    };
    let siblings = match siblings.as_deref() {
        None | Some("refuse") => Siblings::Refuse,
        Some("latest") => Siblings::Latest,
        Some(other) => {
            return Err(HttpError::invalid(format!("siblings {other:?} is not refuse or latest")));
        }
    };
    let history = history.map(|text| history_of(&text)).transpose()?;
    let data_type = data_type.as_deref().map(topology::type_of).transpose()?;
    let topology = topology.map(topology::from_wire).transpose()?;
    let routes = state.service.newest_routes(&request_ctx.context()).await?;
    let earlier = routes.catalog.settings_for_switch(name, mode);
    if topology.is_none()
        && let Err(reason) = earlier.topology.check(&routes.catalog.nodes)
    {
        return Err(HttpError::invalid(format!(
            "the namespace cannot get its earlier topology back ({reason}): name another one, such as mesh"
        )));
    }
    Ok(ModeSwitchTarget {
        mode,
        layout: layout.unwrap_or(earlier.layout),
        history_ms: history.map_or(earlier.history_ms, ceil_ms),
        data_type: data_type.or(earlier.data_type),
        topology: topology.unwrap_or(earlier.topology),
        siblings,
        began_ms: state.service.env().cluster_time().ms,
    })
}

fn view(namespace: String, found: jobs::SwitchView) -> wire::SwitchView {
    let jobs::SwitchView { switch, progress, keys, age_ms } = found;
    let (phase, reason) = match switch.phase {
        ModeSwitchPhase::Freezing => ("freezing", None),
        ModeSwitchPhase::Copying => ("copying", None),
        ModeSwitchPhase::Sealing => ("sealing", None),
        ModeSwitchPhase::Done => ("done", None),
        ModeSwitchPhase::Stopped { reason } => ("stopped", Some(reason)),
    };
    let copied = match phase {
        "sealing" | "done" => Some(switch.keys),
        _ => progress.as_ref().map(|progress| progress.keys),
    };
    wire::SwitchView {
        namespace,
        job: switch.job,
        phase: phase.to_owned(),
        to: match switch.to.mode {
            Mode::Linearizable => "linearizable".to_owned(),
            Mode::Eventual => "eventual".to_owned(),
        },
        data_type: switch.to.data_type.map(|data_type| data_type.name().to_owned()),
        copied,
        keys,
        waits_for: progress.and_then(|progress| progress.waits_for),
        reason,
        age_ms,
    }
}
