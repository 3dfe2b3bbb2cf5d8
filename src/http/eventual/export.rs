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

use crate::limits::{BODY_DISCARD_BYTES_MAX, EXPORT_SIGN_EVERY, HTTP_BODY_STALL_MAX};
use tetrarch_eventual::export::{ImportError, ImportErrorKind, ImportSummary, NamespaceExport};
use tetrarch_eventual::limits::EXPORT_STALL_MAX;
use tetrarch_service::{ErrorCode, Outcome};
use tetrarch_wire::{COPY_TYPE, ImportView, VectorView};

use super::super::keys::envelope::json;
use super::super::parse::{Query, content_type, namespace_path, refuse_query};
use super::super::server::concurrency_limits::Permit;
use super::super::server::error::HttpError;
use super::super::{ApiState, RequestContext};
use super::EventualRequest;
use crate::parameters::query::{NEW, SINCE_VECTOR};
use crate::parameters::sets;

/// Returns the vector of what this node has received.
#[utoipa::path(get, path = "/v1/ns/{ns}/vector", operation_id = "get_vector", tag = "eventual",
    responses((status = 200, description = "The vector", body = VectorView)))]
pub(in super::super) async fn vector(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (here, parts, _) = EventualRequest::of(state, request_ctx, request).await?;
    refuse_query(parts.uri.query())?;
    let vector = here.namespace.vector();
    let view = VectorView {
        data_type: here.namespace.data_type().name().to_owned(),
        node: here.namespace.node().0,
        vector: vector.to_string(),
    };
    Ok(here.read(json(StatusCode::OK, &view), &vector))
}

/// Exports what this node holds, or only what another replica lacks.
#[utoipa::path(post, path = "/v1/ns/{ns}/export", operation_id = "export_copy", tag = "eventual",
    responses((status = 200, description = "An export; complete if it has its end record",
        content((String = "application/vnd.tetrarch.copy")))))]
pub(in super::super) async fn export(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (here, parts, _) = EventualRequest::of(state, request_ctx, request).await?;
    let query = Query::of(parts.uri.query(), sets::EXPORT.eventual_names())?;
    let since = query.get(&SINCE_VECTOR)?;
    let permit = here.state.permits.scan()?;
    let name = namespace_path(parts.uri.path())?;
    let giving = here.namespace.give_copy(&name, since.unwrap_or_default()).await?;
    let vector = giving.vector().clone();
    let mut response = Response::new(Body::from_stream(bytes_of(giving, permit)));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(COPY_TYPE));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(here.read(response, &vector))
}

fn bytes_of(
    mut giving: NamespaceExport,
    permit: Permit,
) -> impl Stream<Item = Result<Bytes, std::io::Error>> {
    async_stream::try_stream! {
        // The rows may be copied first, and the receiver must see that this goes on.
        let mut sent = 0;
        let first = {
            let mut first = std::pin::pin!(giving.next());
            loop {
                match tokio::time::timeout(EXPORT_SIGN_EVERY, &mut first).await {
                    Ok(first) => break first,
                    Err(_elapsed) => {
                        if let Some(sign) = NamespaceExport::START.get(sent) {
                            sent += 1;
                            yield Bytes::copy_from_slice(&[*sign]);
                        }
                    }
                }
            }
        };
        if let Some(mut first) = first.map_err(std::io::Error::other)? {
            yield first.split_off(sent);
        }
        while let Some(bytes) = giving.next().await.map_err(std::io::Error::other)? {
            yield bytes;
        }
        drop(permit);
    }
}

/// Imports an export from any replica of any namespace of the same type.
#[utoipa::path(post, path = "/v1/ns/{ns}/import", operation_id = "import_copy", tag = "eventual",
    request_body(content = String, content_type = "application/vnd.tetrarch.copy",
        description = "The body of an export"),
    responses((status = 200, description = "What was applied", body = ImportView)))]
pub(in super::super) async fn import(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (here, parts, body) = EventualRequest::of(state, request_ctx, request).await?;
    let as_new = Query::of(parts.uri.query(), sets::IMPORT.eventual_names())?.flag(&NEW)?;
    copy_or_nothing(content_type(&parts.headers)?.as_deref())?;
    let permit = here.state.permits.copy()?;
    let taken = take(&here, as_new, body).await?;
    drop(permit);
    let view = ImportView {
        applied: taken.applied,
        known: taken.known,
        waiting: taken.waiting,
        by_rows: taken.pages > 0,
        vector: taken.vector.to_string(),
    };
    Ok(here.with_vector_headers(json(StatusCode::OK, &view), &taken.vector, &taken.vector, false))
}

async fn take(
    here: &EventualRequest,
    as_new: bool,
    body: Body,
) -> Result<ImportSummary, HttpError> {
    let mut pieces = std::pin::pin!(pieces(body));
    let taken = here.namespace.take_copy(as_new, pieces.as_mut()).await;
    let Err(untaken) = taken else { return taken.map_err(failure) };
    // The client is probably still sending, and reads the error only when it has finished.
    let discard = async {
        let mut remaining = BODY_DISCARD_BYTES_MAX;
        while let Some(Ok(piece)) = pieces.next().await {
            remaining = remaining.saturating_sub(piece.len().max(1));
            if remaining == 0 {
                return;
            }
        }
    };
    drop(tokio::time::timeout(HTTP_BODY_STALL_MAX, discard).await);
    Err(failure(untaken))
}

/// Returns the chunks of a body. Fails when the client pauses for too long.
fn pieces(body: Body) -> impl Stream<Item = Result<Bytes, String>> {
    const STALL: Duration = EXPORT_STALL_MAX;
    async_stream::stream! {
        let mut body = body.into_data_stream();
        loop {
            match tokio::time::timeout(STALL, body.next()).await {
                Ok(Some(Ok(piece))) => yield Ok(piece),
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

fn copy_or_nothing(content_type: Option<&str>) -> Result<(), HttpError> {
    let essence = content_type.unwrap_or_default().split(';').next().unwrap_or_default();
    match essence.trim().to_ascii_lowercase().as_str() {
        // `curl --data-binary` sends the last of these types by default.
        "" | COPY_TYPE | "application/octet-stream" | "application/x-www-form-urlencoded" => Ok(()),
        other => Err(HttpError::unsupported(format!("the body must be {COPY_TYPE}, not {other}"))),
    }
}

fn failure(untaken: ImportError) -> HttpError {
    let ImportError { why, partially_applied: partly } = untaken;
    let code = match &why {
        ImportErrorKind::Damaged(_) => ErrorCode::CopyDamaged,
        ImportErrorKind::Type { .. } | ImportErrorKind::SameCluster(_) => ErrorCode::CopyMismatch,
        ImportErrorKind::Gap { .. } => ErrorCode::CopyGap,
        ImportErrorKind::Reader => ErrorCode::ReadReplica,
        ImportErrorKind::Full | ImportErrorKind::Busy => ErrorCode::Overloaded,
        ImportErrorKind::Body(_) => ErrorCode::RequestTimeout,
        ImportErrorKind::Stop(_) => ErrorCode::Unavailable,
    };
    let (detail, outcome) = if partly {
        let detail = format!("{why}; a part was applied before that and stays: repeat the import");
        (detail, Outcome::Unknown)
    } else {
        (why.to_string(), Outcome::NotApplied)
    };
    HttpError { outcome, ..HttpError::refused(code, detail) }
}
