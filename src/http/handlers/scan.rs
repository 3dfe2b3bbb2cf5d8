//! `GET` and `DELETE /v1/ns/{ns}/keys`: ranges of keys, in pages, as a stream, counted; and
//! deleted.
//!
//! Promises: a stream holds a limited part of the result, whatever its length, and reads no faster
//! than its client. It ends with a line that marks it as complete, or has the error. The
//! connection of a client that reads nothing is closed after a time. Deleting a prefix needs an
//! explicit confirmation.

mod items;

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt;
use serde::Serialize;

use self::items::{JsonItem, JsonPage};
use super::eventual;
use super::keys::envelope::json;
use crate::ApiState;
use crate::limits::SCAN_LIMIT_DEFAULT;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::header_text::{formatted, url_text};
use crate::request::json_text::{JsonText, line};
use crate::request::key_selection::range_of;
use crate::request::memory::hold;
use crate::request::parameters::query::{
    CURSOR, DEADLINES, DELIMITER, FIELDS, Fields, LIMIT, PREFIX, PREFIX64, REVERSE, SNAPSHOT,
};
use crate::request::parameters::sets;
use crate::request::parse::accept::Accept;
use crate::request::parse::{Query, namespace_path, text_header};
use crate::request::response_head::cursor_capacity;
use crate::request::response_headers::{KvHeaders, reuse_headers, with_origin};
use tetrarch_service::{
    CursorCapacity, ErrorCode, KeyRange, ReadMode, RowFields, ScanRequest, ScanStream, Session,
    SessionOrigin, Stepping, UserPermit,
};
use tetrarch_wire::{
    ENTRY_TYPE, KV_CONFIRM, KV_STEP_CURSOR, KV_STEP_MS, NDJSON, PrefixDeleted, ScanEnd, ScanPage,
    StreamError,
};

const JSON: &str = "application/json";

/// Lists keys in order.
///
/// Returns pages, or with `Accept: application/x-ndjson` a stream of all keys, one per line.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/ns/{ns}/keys",
    operation_id = "scan",
    tag = "keys",
    responses((status = 200, description = "A page, or one line per item and a final line",
        content((ScanPage = "application/json"), (tetrarch_wire::ScanItem = "application/x-ndjson"))))
))]
pub(crate) async fn list(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    if let Some(eventual) = eventual::eventual_request(state, request_ctx, &parts.uri).await? {
        return eventual::scan::list(&eventual, &parts).await;
    }
    let namespace = namespace_path(parts.uri.path())?;
    let ScanParams { request, fields, limit, cursor } = parse_scan(&parts)?;
    // The items of a page are envelopes already, so the media type of envelopes is accepted too.
    let form = Accept::of(&parts.headers).best(&[JSON, NDJSON, ENTRY_TYPE])?;
    let read = request.read;
    let whole = limit.is_none() && cursor.is_none();
    if fields == Fields::Count {
        if !whole {
            return Err(HttpError::invalid("fields=count takes no limit and no cursor"));
        }
        return count(state, request_ctx, &parts, request).await;
    }
    if form == NDJSON {
        if !whole {
            let detail = "a stream returns everything: it takes no limit and no cursor";
            return Err(HttpError::invalid(detail));
        }
        let permit = state.permits.scan(&request_ctx.access)?;
        let stream = state.service.scan_stream(&namespace, request, request_ctx.context()).await?;
        let view = stream.view();
        let body = Body::from_stream(lines(state.clone(), request_ctx.clone(), stream, permit));
        let mut response = Response::new(body);
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(NDJSON));
        return Ok(with_headers(state, request_ctx, response, read, view));
    }
    let limit = limit.unwrap_or(SCAN_LIMIT_DEFAULT);
    let (service, context) = (&state.service, || request_ctx.context());
    let mut scanned =
        service.scan(&namespace, request.clone(), limit, cursor.as_deref(), context()).await?;
    if let Some(length) = scanned.next.as_ref().map(String::len) {
        let capacity_left = capacity_in_link(&parts, request_ctx, &scanned.view);
        // The future is large, and few cursors need it.
        if length > capacity_left.bytes {
            service
                .shorten_cursor(&namespace, request, &mut scanned, capacity_left, context())
                .boxed()
                .await;
        }
    }
    let link = scanned.next.as_ref().map(|next| link(&parts, next));
    let page = JsonPage {
        items: scanned.items.iter().map(JsonItem).collect(),
        next: scanned.next,
        view: with_origin(scanned.view.clone(), service.session_origin()),
    };
    reuse_headers(parts.headers);
    let response = JsonText::with_capacity(page.usual_bytes()).response(&page);
    let mut response = hold(state, response, Some(scanned.memory));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    if let Some(link) = link {
        response.headers_mut().insert(header::LINK, link);
    }
    Ok(with_headers(state, request_ctx, response, read, scanned.view))
}

async fn count(
    state: &ApiState,
    request_ctx: &RequestContext,
    parts: &Parts,
    request: ScanRequest,
) -> Result<Response, HttpError> {
    let (namespace, read) = (namespace_path(parts.uri.path())?, request.read);
    let (stepping, context) = (stepping(parts)?, request_ctx.context());
    let counted = state.service.count(&namespace, request, stepping, context).await?;
    let view = with_origin(counted.view.clone(), state.service.session_origin());
    let page = ScanPage { items: None, count: Some(counted.count), next: counted.next, view };
    Ok(with_headers(state, request_ctx, json(StatusCode::OK, &page), read, counted.view))
}

/// Returns how a request takes part in a count or a deletion. These are headers, so that all steps have one
/// fingerprint, and a node that does not know them does all the work.
pub(crate) fn stepping(parts: &Parts) -> Result<Stepping, HttpError> {
    let ms = text_header(&parts.headers, KV_STEP_MS)?.map(str::parse::<u32>).transpose();
    let ms = ms.map_err(|_why| HttpError::invalid("KV-Step-Ms is a number of milliseconds"))?;
    let cursor = text_header(&parts.headers, KV_STEP_CURSOR)?.map(str::to_owned);
    Ok(Stepping { time: ms.map(|ms| Duration::from_millis(ms.into())), cursor })
}

struct ScanParams {
    request: ScanRequest,
    fields: Fields,
    limit: Option<usize>,
    cursor: Option<String>,
}

fn parse_scan(parts: &Parts) -> Result<ScanParams, HttpError> {
    let query = Query::of(parts.uri.query(), sets::SCAN.names())?;
    let (range, prefix_bytes) = range_of(&query)?;
    let fields = query.get(&FIELDS)?.unwrap_or_default();
    let delimiter = query.get(&DELIMITER)?.flatten();
    let read = query.read_mode()?;
    if matches!(read, ReadMode::Bounded(_)) {
        return Err(HttpError::invalid("a scan reads linearizable, stale or session"));
    }
    let limit = query.get(&LIMIT)?;
    let show = match fields {
        Fields::Value => RowFields::Rows,
        Fields::Meta => RowFields::Heads,
        Fields::Key | Fields::Count => RowFields::Keys,
    };
    let reverse = query.flag(&REVERSE)?;
    let snapshot = query.flag(&SNAPSHOT)?;
    if snapshot && read != ReadMode::Linearizable {
        return Err(HttpError::invalid("snapshot=1 is linearizable: leave out read"));
    }
    let deadlines = query.flag(&DEADLINES)?;
    let request = ScanRequest {
        range,
        prefix_bytes,
        reverse,
        fields: show,
        delimiter,
        read,
        snapshot,
        deadlines,
    };
    Ok(ScanParams { request, fields, limit, cursor: query.get(&CURSOR)? })
}

fn with_headers(
    state: &ApiState,
    request_ctx: &RequestContext,
    mut response: Response,
    read: ReadMode,
    seen: Session,
) -> Response {
    let kv_headers =
        KvHeaders { read: Some((read, None)), seen: Some(seen), ..KvHeaders::default() };
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("accept"));
    kv_headers.insert_headers(headers, state, request_ctx);
    response
}

/// Returns a link to the same request with the cursor of the next page (RFC 8288).
pub(crate) fn link(parts: &Parts, next: &str) -> HeaderValue {
    let query = parts.uri.query().unwrap_or_default();
    let kept = query.split('&').filter(|pair| !pair.is_empty() && CURSOR.value_in(pair).is_none());
    let mut all: Vec<&str> = kept.collect();
    let cursor = format!("{}={next}", CURSOR.name());
    all.push(&cursor);
    let target = format!("{}?{}", parts.uri.path(), all.join("&"));
    formatted(format_args!("<{}>; rel=\"next\"", url_text(&target)))
}

/// Returns the room for the cursor in the link of a page that reflects `seen`.
pub(crate) fn capacity_in_link(
    parts: &Parts,
    request_ctx: &RequestContext,
    seen: &Session,
) -> CursorCapacity {
    let mut session = request_ctx.session.clone();
    session.merge(seen);
    let session_bytes = session.to_string().len() + SessionOrigin::TEXT_BYTES_MAX;
    cursor_capacity(parts, session_bytes + link(parts, "").len())
}

/// Returns a short value as one line of JSON.
pub(crate) fn short_line<T: Serialize>(value: &T) -> Bytes {
    let mut text = Vec::new();
    line(&mut text, value);
    text.into()
}

fn lines(
    state: ApiState,
    request_ctx: RequestContext,
    mut stream: ScanStream,
    permit: UserPermit,
) -> impl futures_util::Stream<Item = Result<Bytes, std::convert::Infallible>> {
    async_stream::stream! {
        let mut count = 0u64;
        loop {
            let pieces = match stream.next().await {
                Ok((items, _)) if items.is_empty() => {
                    yield Ok(short_line(&ScanEnd { end: true, count }));
                    break;
                }
                Ok((items, mut memory)) => {
                    count += items.len() as u64;
                    let mut text = JsonText::default();
                    for item in items {
                        text.line(&JsonItem(&item));
                    }
                    text.held(&mut memory)
                }
                Err(error) => {
                    let error = HttpError::from(error).problem(&state, &request_ctx);
                    yield Ok(short_line(&StreamError { error }));
                    break;
                }
            };
            for piece in pieces {
                yield Ok(piece);
            }
        }
        drop(permit);
    }
}

/// Deletes all keys with a prefix.
///
/// This is not atomic: keys that are written meanwhile may remain. With an `Idempotency-Key`, neither
/// the request nor a retry deletes a key that was written after the first attempt began. In an eventual
/// namespace that holds at the nodes which have received that attempt.
#[cfg_attr(test, utoipa::path(
    delete,
    path = "/v1/ns/{ns}/keys",
    operation_id = "delete_prefix",
    tag = "keys",
    responses((status = 200, description = "All keys that existed before are deleted, unless there is `next`",
        body = PrefixDeleted))
))]
pub(crate) async fn delete_prefix(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    if let Some(eventual) = eventual::eventual_request(state, request_ctx, &parts.uri).await? {
        return eventual::scan::delete(&eventual, &parts).await;
    }
    let namespace = namespace_path(parts.uri.path())?;
    let range = prefix_to_delete(&parts)?;
    let context =
        request_ctx.context_with_idempotency(crate::request::idempotency::key_of(&parts, b"")?);
    let deleted = state.service.delete_range(&namespace, range, stepping(&parts)?, context).await?;
    let mut response = json(StatusCode::OK, &PrefixDeleted::new(deleted.keys, deleted.next));
    let kv_headers =
        KvHeaders { seen: Some(deleted.seen), replayed: deleted.replayed, ..KvHeaders::default() };
    kv_headers.insert_headers(response.headers_mut(), state, request_ctx);
    Ok(response)
}

const CONFIRM: HeaderName = HeaderName::from_static(KV_CONFIRM);

/// Returns the range to delete; fails without the confirmation header.
pub(crate) fn prefix_to_delete(parts: &Parts) -> Result<KeyRange, HttpError> {
    let query = Query::of(parts.uri.query(), sets::DELETE_PREFIX.names())?;
    let prefix = query.either(&PREFIX, &PREFIX64)?;
    let prefix =
        prefix.ok_or_else(|| HttpError::invalid("the query needs prefix= (it may be empty)"))?;
    if text_header(&parts.headers, CONFIRM.as_str())? != Some("prefix") {
        let detail = "deleting many keys needs the header KV-Confirm: prefix";
        return Err(HttpError::refused(ErrorCode::ConfirmationMissing, detail));
    }
    Ok(KeyRange::new(&prefix, b"", None))
}

#[cfg(test)]
mod tests;
