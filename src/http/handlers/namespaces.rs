//! Namespaces: create, list, read, change, delete.

mod homes;
pub(crate) mod mode_switch;
pub(crate) mod topology;

use std::time::Duration;

use axum::extract::{FromRequestParts, Path, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::Response;

use super::keys::envelope::json;
use crate::ApiState;
use crate::limits::ADMIN_BODY_BYTES_MAX;
use crate::request::access::check_namespace;
use crate::request::body::read_json_and_bytes;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::header_text::{formatted, url_text};
use crate::request::idempotency;
use crate::request::parse::refuse_query;
use crate::request::parse::time::{duration_text, history_of};
use crate::request::response_headers::KvHeaders;
use tetrarch_placement::limits::HISTORY_MS_DEFAULT;
use tetrarch_placement::{Layout, Mode, NamespaceLimits, Right};
use tetrarch_service::{self as service, NamespaceChange, NamespaceRequest, Namespaces};
use tetrarch_wire::{self as wire, HomeSettings, NAMESPACES_PATH, NamespaceDeleted};

/// Lists all namespaces.
#[cfg_attr(test, utoipa::path(get, path = "/v1/namespaces", operation_id = "list_namespaces", tag = "namespaces",
    responses((status = 200, description = "All namespaces", body = wire::NamespacesView))))]
pub(crate) async fn list(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    refuse_query(parts.uri.query())?;
    let namespaces = Namespaces(&state.service).list(request_ctx.context()).await?;
    let is_known =
        |found: &&service::NamespaceView| request_ctx.access.knows_namespace(&found.name);
    let mut list = wire::NamespacesView::default();
    list.namespaces = namespaces.iter().filter(is_known).map(view).collect();
    Ok(namespace_response(StatusCode::OK, &list, false, state, request_ctx))
}

/// Creates a namespace.
#[cfg_attr(test, utoipa::path(post, path = "/v1/namespaces", operation_id = "create_namespace", tag = "namespaces",
    request_body = wire::NamespaceCreate,
    responses(
        (status = 201, description = "Created", body = wire::NamespaceView),
        (status = 200, description = "It exists with equal settings", body = wire::NamespaceView),
    )))]
pub(crate) async fn create(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let (parts, body) = request.into_parts();
    let (requested, body): (wire::NamespaceCreateOrder, _) =
        read_json_and_bytes(&parts.headers, body, ADMIN_BODY_BYTES_MAX, request_ctx, state).await?;
    let (requested, home) = requested.into_parts();
    check_namespace(&request_ctx.access, Right::Admin, &requested.name)?;
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &body)?);
    let requested = parse_create_with_home(requested, home)?;
    let made = Namespaces(&state.service).create(requested, context).await?;
    let status = if made.created { StatusCode::CREATED } else { StatusCode::OK };
    let mut response =
        namespace_response(status, &view(&made.view), made.replayed, state, request_ctx);
    if made.created {
        let location = formatted(format_args!("{NAMESPACES_PATH}/{}", url_text(&made.view.name)));
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

/// Reads a namespace.
#[cfg_attr(test, utoipa::path(get, path = "/v1/namespaces/{ns}", operation_id = "get_namespace", tag = "namespaces",
    responses((status = 200, description = "The namespace", body = wire::NamespaceDocument))))]
pub(crate) async fn describe(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (mut parts, _) = request.into_parts();
    let name = name_without_query(&mut parts).await?;
    let found = Namespaces(&state.service).get(&name, request_ctx.context()).await?;
    let mut document = view(&found);
    document.history_bytes = found.history_bytes;
    document.overhead_bytes = found.overhead_bytes;
    document.quota_reached = found.is_quota_reached;
    Ok(namespace_response(StatusCode::OK, &document, false, state, request_ctx))
}

/// Changes the limits, quota, history, topology or home of a namespace.
#[cfg_attr(test, utoipa::path(patch, path = "/v1/namespaces/{ns}", operation_id = "change_namespace",
    tag = "namespaces",
    request_body = wire::NamespaceChange,
    responses((status = 200, description = "The changed namespace", body = wire::NamespaceView))))]
pub(crate) async fn change(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (mut parts, body) = request.into_parts();
    let name = name_without_query(&mut parts).await?;
    let (requested, body) =
        read_json_and_bytes(&parts.headers, body, ADMIN_BODY_BYTES_MAX, request_ctx, state).await?;
    let requested = parse_change(requested)?;
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &body)?);
    let changed = Namespaces(&state.service).change(&name, requested, context).await?;
    Ok(namespace_response(
        StatusCode::OK,
        &view(&changed.view),
        changed.replayed,
        state,
        request_ctx,
    ))
}

/// Deletes a namespace with all its keys.
#[cfg_attr(test, utoipa::path(delete, path = "/v1/namespaces/{ns}", operation_id = "delete_namespace",
    tag = "namespaces",
    responses((status = 202, description = "Deleted; its data is removed in the background",
        body = NamespaceDeleted))))]
pub(crate) async fn delete(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (mut parts, _) = request.into_parts();
    let name = name_without_query(&mut parts).await?;
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &[])?);
    let gone = Namespaces(&state.service).delete(&name, context).await?;
    let body = NamespaceDeleted { state: "deleting".to_owned() };
    Ok(namespace_response(StatusCode::ACCEPTED, &body, gone.replayed, state, request_ctx))
}

/// Returns the namespace that the path names. Refuses a query.
pub(crate) async fn name_without_query(parts: &mut Parts) -> Result<String, HttpError> {
    refuse_query(parts.uri.query())?;
    let name = Path::<String>::from_request_parts(parts, &()).await;
    name.map(|Path(name)| name).map_err(|error| HttpError::invalid(error.body_text()))
}

fn namespace_response<T: serde::Serialize>(
    status: StatusCode,
    body: &T,
    replayed: bool,
    state: &ApiState,
    request_ctx: &RequestContext,
) -> Response {
    let mut response = json(status, body);
    let kv_headers = KvHeaders { replayed, ..KvHeaders::default() };
    kv_headers.insert_headers(response.headers_mut(), state, request_ctx);
    response
}

pub(crate) fn parse_create(
    requested: wire::NamespaceCreate,
) -> Result<NamespaceRequest, HttpError> {
    parse_create_with_home(requested, HomeSettings::default())
}

/// Returns the request for a namespace. With a home, its layout is that of a home.
pub(crate) fn parse_create_with_home(
    requested: wire::NamespaceCreate,
    home: HomeSettings,
) -> Result<NamespaceRequest, HttpError> {
    let wire::NamespaceCreate { name, mode, data_type, topology, layout, limits, quota, history } =
        requested;
    let mode = match mode.as_deref() {
        None | Some("linearizable") => Mode::Linearizable,
        Some("eventual") => Mode::Eventual,
        Some(other) => {
            let detail = format!(
                "mode {other:?} is not linearizable or eventual; the kind of its values \
                 belongs in type: lww, mv, counter, set or map"
            );
            return Err(HttpError::invalid(detail));
        }
    };
    let layout = layout.as_deref().map(parse_layout).transpose()?;
    let home = homes::parse_new(home)?;
    let layout = match home {
        Some(_) => homes::layout_of(mode, layout)?,
        None => layout.unwrap_or(Layout::Spread),
    };
    let history = history.map(|text| history_of(&text)).transpose()?;
    let usual = match mode {
        Mode::Linearizable => Duration::from_millis(HISTORY_MS_DEFAULT),
        Mode::Eventual => Duration::ZERO,
    };
    Ok(NamespaceRequest {
        name,
        mode,
        layout,
        limits: merged(limits.unwrap_or_default(), NamespaceLimits::widest(layout)),
        quota,
        history: history.unwrap_or(usual),
        data_type: data_type.as_deref().map(topology::type_of).transpose()?,
        topology: topology.map(topology::from_wire).transpose()?.unwrap_or_default(),
        home,
    })
}

fn parse_layout(name: &str) -> Result<Layout, HttpError> {
    Layout::named(name).ok_or_else(|| {
        HttpError::invalid(format!("layout {name:?} is not spread, ordered, etcd or kubernetes"))
    })
}

fn parse_change(requested: wire::NamespaceChangeOrder) -> Result<NamespaceChange, HttpError> {
    let (requested, home) = requested.into_parts();
    let wire::NamespaceChange { limits, quota, history, topology } = requested;
    let history = history.map(|text| history_of(&text)).transpose()?;
    let limits = limits.unwrap_or_default();
    let (key_bytes_max, value_bytes_max) = (limits.key_bytes, limits.value_bytes);
    let topology = topology.map(topology::from_wire).transpose()?;
    Ok(NamespaceChange {
        key_bytes_max,
        value_bytes_max,
        quota,
        history,
        topology,
        home: homes::parse_change(home),
        if_epoch: None,
    })
}

/// Returns the requested limits; limits that the request leaves out keep their values.
fn merged(requested: wire::NamespaceLimits, before: NamespaceLimits) -> NamespaceLimits {
    NamespaceLimits {
        key_bytes_max: requested.key_bytes.unwrap_or(before.key_bytes_max),
        value_bytes_max: requested.value_bytes.unwrap_or(before.value_bytes_max),
    }
}

fn view(namespace: &service::NamespaceView) -> wire::NamespaceDocument {
    let mut document = wire::NamespaceDocument::new(details(namespace), None);
    document.home = namespace.home.as_ref().map(homes::to_wire);
    document
}

fn details(namespace: &service::NamespaceView) -> wire::NamespaceView {
    let mut view = wire::NamespaceView::default();
    view.name.clone_from(&namespace.name);
    view.id = namespace.id;
    view.mode = match namespace.mode {
        Mode::Linearizable => "linearizable".to_owned(),
        Mode::Eventual => "eventual".to_owned(),
    };
    namespace.layout.name().clone_into(&mut view.layout);
    view.limits = wire::NamespaceLimits {
        key_bytes: Some(namespace.limits.key_bytes_max),
        value_bytes: Some(namespace.limits.value_bytes_max),
    };
    view.quota = namespace.quota;
    view.history = duration_text(namespace.history);
    view.keys = namespace.keys;
    view.bytes = namespace.bytes;
    view.groups = namespace.groups;
    view.revision_floor = namespace.revision_floor;
    view.data_type = namespace.data_type.map(|data_type| data_type.name().to_owned());
    view.topology = namespace.topology.as_ref().map(topology::to_wire);
    view
}
