//! `vector`, `export` and `import`: what a node has received, what another one lacks, and importing
//! it.
//!
//! Promises: an export is streamed in both directions, and neither side holds more than a chunk of
//! it. An export that fails is cut off, which its reader detects. An import that fails reports
//! whether a part was applied, and can be repeated any number of times.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};

use super::super::keys::envelope::json;
use super::EventualRequest;
use crate::ApiState;
use crate::limits::{BODY_DISCARD_BYTES_MAX, HTTP_BODY_STALL_MAX};
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parameters::query::{
    DIFFERENT, EXTENDED, NEW, NODE, REQUESTS, SAME, SINCE_VECTOR,
};
use crate::request::parameters::sets;
use crate::request::parse::{Query, content_type, namespace_path};
use tetrarch_eventual::export::{
    ExportRequest, ImportError, ImportErrorKind, ImportOptions, ImportSummary,
};
use tetrarch_eventual::limits::EXPORT_STALL_MAX;
use tetrarch_model::NodeId;
use tetrarch_placement::Right;
use tetrarch_service::{ErrorCode, Outcome};
use tetrarch_wire::{COPY_TYPE, ImportView, VectorView};

/// Returns the vector of what this node has received, or another one.
#[cfg_attr(test, utoipa::path(get, path = "/v1/ns/{ns}/vector", operation_id = "get_vector", tag = "eventual",
    responses((status = 200, description = "The vector", body = VectorView))))]
pub(crate) async fn vector(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (eventual, parts, _) = EventualRequest::of(state, request_ctx, request).await?;
    let query = Query::of(parts.uri.query(), sets::VECTOR.eventual_names())?;
    let (node, name) = (node_of(&query, &eventual)?, namespace_path(parts.uri.path())?);
    let context = request_ctx.context();
    let vector = state.jobs.vector_at(node, (&name, &eventual.namespace), &context).await?;
    let view = VectorView {
        data_type: eventual.namespace.data_type().name().to_owned(),
        node: node.0,
        vector: vector.to_string(),
    };
    Ok(eventual.read(json(StatusCode::OK, &view), &vector))
}

/// Exports what this node holds, or only what another replica lacks.
#[cfg_attr(test, utoipa::path(post, path = "/v1/ns/{ns}/export", operation_id = "export_copy", tag = "eventual",
    responses((status = 200, description = "An export; complete if it has its end record",
        content((String = "application/vnd.tetrarch.copy"))))))]
pub(crate) async fn export(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (eventual, parts, _) = EventualRequest::of(state, request_ctx, request).await?;
    let query = Query::of(parts.uri.query(), sets::EXPORT.eventual_names())?;
    let node = node_of(&query, &eventual)?;
    // Every export is extended, so only the form of this parameter is checked.
    query.flag(&EXTENDED)?;
    let wanted = ExportRequest {
        since: query.get(&SINCE_VECTOR)?.unwrap_or_default(),
        has_requests: query.flag(&REQUESTS)?,
    };
    if wanted.has_requests && node != state.service.node() {
        return Err(HttpError::invalid("no node relays requests=1: ask that node itself"));
    }
    let permit = eventual.state.permits.scan(&request_ctx.access)?;
    let name = namespace_path(parts.uri.path())?;
    let (namespace, context) = ((&*name, &eventual.namespace), request_ctx.context());
    let (vector, export) = state.jobs.export_at(node, namespace, wanted, permit, &context).await?;
    let mut response = Response::new(Body::from_stream(export));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(COPY_TYPE));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(eventual.read(response, &vector))
}

/// Returns the node that a request is about. Only a backup may make a node relay.
fn node_of(query: &Query<'_>, eventual: &EventualRequest) -> Result<NodeId, HttpError> {
    let own = eventual.state.service.node();
    let node = query.get(&NODE)?.map_or(own, NodeId);
    if node != own && !eventual.request_ctx.access.allows_backup() {
        let detail = "`node` needs the role `backup` or `admin`: ask that node itself";
        return Err(HttpError::refused(ErrorCode::Forbidden, detail));
    }
    Ok(node)
}

/// Imports an export from any replica of any namespace of the same type.
#[cfg_attr(test, utoipa::path(post, path = "/v1/ns/{ns}/import", operation_id = "import_copy", tag = "eventual",
    request_body(content = String, content_type = "application/vnd.tetrarch.copy",
        description = "The body of an export"),
    responses((status = 200, description = "What was applied", body = ImportView))))]
pub(crate) async fn import(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (eventual, parts, body) = EventualRequest::of(state, request_ctx, request).await?;
    let query = Query::of(parts.uri.query(), sets::IMPORT.eventual_names())?;
    // A restore fills a new namespace, which it calls `~RUN.NAME`, from a single source.
    let name = namespace_path(parts.uri.path())?;
    let is_restore = name.starts_with('~');
    let may_delete = request_ctx.access.allows_namespace(Right::Delete, &name);
    let options = ImportOptions {
        as_new: query.flag(&NEW)?,
        is_different: query.flag(&DIFFERENT)?,
        is_same: query.flag(&SAME)? || is_restore,
    };
    check_export_type(content_type(&parts.headers)?.as_deref())?;
    let permit = eventual.state.permits.import(&eventual.request_ctx.access)?;
    let summary = import_body(&eventual, options, may_delete, body).await?;
    drop(permit);
    let view = ImportView {
        applied: summary.applied,
        known: summary.known,
        waiting: summary.waiting,
        by_rows: summary.pages > 0,
        vector: summary.vector.to_string(),
    };
    let response = json(StatusCode::OK, &view);
    Ok(eventual.with_vector_headers(response, &summary.vector, &summary.vector, false))
}

async fn import_body(
    eventual: &EventualRequest,
    options: ImportOptions,
    may_delete: bool,
    body: Body,
) -> Result<ImportSummary, HttpError> {
    let mut chunks = std::pin::pin!(chunks(body));
    let summary = eventual.namespace.import(options, may_delete, chunks.as_mut()).await;
    let Err(error) = summary else { return summary.map_err(import_error) };
    // The client is probably still sending, and reads the error only when it has finished.
    let discard = async {
        let mut remaining = BODY_DISCARD_BYTES_MAX;
        while let Some(Ok(chunk)) = chunks.next().await {
            remaining = remaining.saturating_sub(chunk.len().max(1));
            if remaining == 0 {
                return;
            }
        }
    };
    drop(tokio::time::timeout(HTTP_BODY_STALL_MAX, discard).await);
    Err(import_error(error))
}

/// Returns the chunks of a body. Fails when the client pauses for too long.
fn chunks(body: Body) -> impl Stream<Item = Result<Bytes, String>> {
    const STALL: Duration = EXPORT_STALL_MAX;
    async_stream::stream! {
        let mut body = body.into_data_stream();
        loop {
            match tokio::time::timeout(STALL, body.next()).await {
                Ok(Some(Ok(chunk))) => yield Ok(chunk),
                Ok(Some(Err(error))) => {
                    yield Err(error.to_string());
                    return;
                }
                Ok(None) => return,
                Err(_late) => {
                    yield Err(format!("the client sent no data for {STALL:?}"));
                    return;
                }
            }
        }
    }
}

fn check_export_type(content_type: Option<&str>) -> Result<(), HttpError> {
    let essence = content_type.unwrap_or_default().split(';').next().unwrap_or_default();
    match essence.trim().to_ascii_lowercase().as_str() {
        // `curl --data-binary` sends the last of these types by default.
        "" | COPY_TYPE | "application/octet-stream" | "application/x-www-form-urlencoded" => Ok(()),
        other => Err(HttpError::unsupported(format!("the body must be {COPY_TYPE}, not {other}"))),
    }
}

fn import_error(error: ImportError) -> HttpError {
    let ImportError { why, partially_applied: partly } = error;
    let code = match &why {
        ImportErrorKind::Damaged(_) => ErrorCode::CopyDamaged,
        ImportErrorKind::Type { .. } | ImportErrorKind::Names(_) | ImportErrorKind::Revives(_) => {
            ErrorCode::CopyMismatch
        }
        ImportErrorKind::Gap { .. } => ErrorCode::CopyGap,
        ImportErrorKind::Deletes => ErrorCode::Forbidden,
        ImportErrorKind::TooLarge { .. } => ErrorCode::TooLarge,
        ImportErrorKind::Quota => ErrorCode::QuotaExceeded,
        ImportErrorKind::Reader => ErrorCode::ReadReplica,
        ImportErrorKind::Full | ImportErrorKind::Busy | ImportErrorKind::NoMemory(_) => {
            ErrorCode::Overloaded
        }
        ImportErrorKind::Body(_) => ErrorCode::RequestTimeout,
        ImportErrorKind::Stop(_) => ErrorCode::Unavailable,
    };
    let (detail, outcome) = if partly {
        let detail = format!("{why}; a part was applied before that and stays: retry the import");
        (detail, Outcome::Unknown)
    } else {
        (why.to_string(), Outcome::NotApplied)
    };
    HttpError { outcome, ..HttpError::refused(code, detail) }
}
