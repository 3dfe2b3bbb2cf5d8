//! Lists the versions of a key, and reads one of them for a GET.
//!
//! Promises: the memory of a read is reserved before it begins.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;

use crate::ApiState;
use crate::handlers::keys::envelope::{envelope, json};
use crate::handlers::lists::invalid_cursor;
use crate::limits::HISTORY_LIMIT_DEFAULT;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::memory::{hold, reserve};
use crate::request::parameters::query::{AT, CURSOR, KEY, KEY64, LIMIT, READ, VERSION};
use crate::request::parameters::sets;
use crate::request::parse::time::{past_time, rfc3339};
use crate::request::parse::{Query, namespace_path, parse_u64};
use crate::request::response_headers::KvHeaders;
use tetrarch_service::memory::{Purpose, Reservation};
use tetrarch_service::{ErrorCode, HISTORY_READ_BYTES, ReadResult, VersionAt};
use tetrarch_wire::{KeyHistory, KeyVersion};

/// Lists the versions of a key, the newest first.
///
/// The list includes deletions, and ends with the value that the oldest retained change replaced.
#[cfg_attr(test, utoipa::path(get, path = "/v1/ns/{ns}/history", operation_id = "get_history", tag = "keys",
    responses((status = 200, description = "A page of versions", body = KeyHistory))))]
pub(crate) async fn history(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    let query = Query::of(parts.uri.query(), sets::HISTORY.names())?;
    let (namespace, context) = (namespace_path(parts.uri.path())?, request_ctx.context());
    let key = query.either(&KEY, &KEY64)?;
    let key = key.ok_or_else(|| HttpError::invalid("the query needs key= or key64="))?;
    let limit = query.get(&LIMIT)?.unwrap_or(HISTORY_LIMIT_DEFAULT);
    let below =
        query.get(&CURSOR)?.map(|text| parse_u64(&text).ok_or_else(invalid_cursor)).transpose()?;
    let memory = reserve(state, request_ctx, Purpose::Scan, HISTORY_READ_BYTES).await?;
    let page = state.service.key_history(&namespace, key.clone(), below, limit, context).await?;
    let mut body = KeyHistory::default();
    for found in page.versions {
        let mut version = KeyVersion::default();
        version.id = found.id;
        found.kind.name().clone_into(&mut version.kind);
        version.time = found.at_ms.map(rfc3339);
        version.initial = found.is_initial;
        version.row = found.row.map(|row| envelope(&key, page.tag_group, &row, true));
        version.expires_at_ms = found.expires_at_ms;
        body.versions.push(version);
    }
    body.next = page.next.map(|id| id.to_string());
    body.earliest = rfc3339(page.earliest_ms);
    let mut response = hold(state, json(StatusCode::OK, &body), memory);
    KvHeaders::default().insert_headers(response.headers_mut(), state, request_ctx);
    Ok(response)
}

/// Returns whether a GET of a key asks for a past state.
pub(crate) fn is_past(query: &Query<'_>) -> bool {
    query.has(&VERSION) || query.has(&AT)
}

/// Reads that state, and returns it with its memory. A key that did not exist is an error.
pub(crate) async fn read_past(
    state: &ApiState,
    request_ctx: &RequestContext,
    namespace: &str,
    key: Bytes,
    query: &Query<'_>,
) -> Result<(ReadResult, Option<Reservation>), HttpError> {
    let now_ms = state.service.env().cluster_time().ms;
    let at = match (query.get(&VERSION)?, query.get(&AT)?, query.has(&READ)) {
        (Some(id), None, false) => VersionAt::Id(id),
        (None, Some(text), false) => VersionAt::Time(past_time(AT.name(), &text, now_ms)?),
        _ => return Err(HttpError::invalid("give only one of version=, at= and read=")),
    };
    let memory = reserve(state, request_ctx, Purpose::Scan, HISTORY_READ_BYTES).await?;
    let read = state.service.read_version(namespace, key, at, request_ctx.context()).await?;
    if read.row.is_some() {
        return Ok((read, memory));
    }
    let detail = match at {
        VersionAt::Id(id) => format!("version {id} of the key is a deletion"),
        VersionAt::Time(ms) => format!("the key did not exist at {}", rfc3339(ms)),
    };
    Err(HttpError::refused(ErrorCode::KeyNotFound, detail))
}
