//! Lost writes: `receipts`, `conflicts`, their totals, restoring a lost value, and duplicates.
//!
//! Promises: responses reflect what the answering node has received; what is final is the same at
//! every node. A client that follows the losses gets each of them at least once.

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;

use super::super::keys::envelope::json;
use super::super::scan::short_line;
use super::EventualRequest;
use super::render::timestamp_text;
use crate::ApiState;
use crate::limits::{LOSSES_BOOKMARK_TICKS, LOSSES_FOLLOW_TICK, SCAN_LIMIT_DEFAULT};
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::json_text::{JsonText, Pieces};
use crate::request::key_selection::text_or_64;
use crate::request::memory::hold;
use crate::request::parameters::query::{CURSOR, FOLLOW, KEY, KEY64, LIMIT, PREFIX, PREFIX64};
use crate::request::parameters::sets;
use crate::request::parse::accept::Accept;
use crate::request::parse::{Query, segment};
use tetrarch_eventual::WriteFate;
use tetrarch_model::eventual::{Content, Dot, Fate, LostRecord, Vector};
use tetrarch_service::memory::Purpose;
use tetrarch_service::{Context, ServiceError, UserPermit};
use tetrarch_wire::{
    Conflict, ConflictBookmark, ConflictPage, Duplicate, DuplicatePage, LossTotals, NDJSON,
    ReceiptView, Restored, StreamError,
};

const JSON: &str = "application/json";

/// Returns the status of a write.
#[cfg_attr(test, utoipa::path(get, path = "/v1/ns/{ns}/receipts/{receipt}", operation_id = "get_receipt",
    tag = "eventual",
    responses((status = 200, description = "Its status, as far as this node knows",
        body = ReceiptView))))]
pub(crate) async fn receipt(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (eventual, parts, _) = EventualRequest::of(state, request_ctx, request).await?;
    let (dot, key) = lost_write(&parts)?;
    let seen = eventual.namespace.fate(dot, &key, &eventual.request_ctx.context()).await?;
    let response = json(StatusCode::OK, &fate(dot, &seen));
    Ok(eventual.read(response, &eventual.namespace.vector()))
}

/// Lists writes that were lost permanently.
///
/// Returns pages, or with `Accept: application/x-ndjson` a stream of all losses, one per line. With
/// `follow=1` the stream continues with new losses.
#[cfg_attr(test, utoipa::path(get, path = "/v1/ns/{ns}/conflicts", operation_id = "list_conflicts",
    tag = "eventual",
    responses((status = 200, description = "A page, or one line per loss",
        content((ConflictPage = "application/json"), (Conflict = "application/x-ndjson"))))))]
pub(crate) async fn conflicts(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (eventual, parts, _) = EventualRequest::of(state, request_ctx, request).await?;
    let query = Query::of(parts.uri.query(), sets::LIST_CONFLICTS.eventual_names())?;
    let prefix = query.either(&PREFIX, &PREFIX64)?.unwrap_or_default();
    let (limit, cursor) = (query.get(&LIMIT)?, query.get(&CURSOR)?);
    let follow = query.flag(&FOLLOW)?;
    let form = Accept::of(&parts.headers).best(&[JSON, NDJSON])?;
    let vector = eventual.namespace.vector();
    if follow || form == NDJSON {
        if limit.is_some() {
            return Err(HttpError::invalid("a stream returns everything: it takes no limit"));
        }
        let permit = eventual.state.permits.watch(&eventual.request_ctx.access)?;
        let losses = ConflictStream { eventual: eventual.clone(), prefix, cursor, follow, permit };
        let mut response = Response::new(Body::from_stream(losses.lines()));
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(NDJSON));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        return Ok(eventual.read(response, &vector));
    }
    let limit = limit.unwrap_or(SCAN_LIMIT_DEFAULT);
    let context = eventual.request_ctx.context();
    let page = eventual.namespace.losses(&prefix, limit, cursor.as_deref(), &context).await?;
    let mut body = ConflictPage::default();
    body.conflicts = page.records.iter().map(conflict).collect();
    body.next = page.next;
    Ok(eventual.read(hold(state, json(StatusCode::OK, &body), Some(page.memory)), &vector))
}

/// Returns how many writes were lost.
#[cfg_attr(test, utoipa::path(get, path = "/v1/ns/{ns}/conflicts/totals", operation_id = "get_conflict_totals",
    tag = "eventual",
    responses((status = 200, description = "The totals", body = LossTotals))))]
pub(crate) async fn totals(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (eventual, parts, _) = EventualRequest::of(state, request_ctx, request).await?;
    let query = Query::of(parts.uri.query(), sets::CONFLICT_TOTALS.eventual_names())?;
    let prefix = query.either(&PREFIX, &PREFIX64)?.unwrap_or_default();
    let sum = eventual.namespace.totals(&prefix, &eventual.request_ctx.context()).await?;
    let totals = LossTotals {
        lost: sum.lost,
        lost_bytes: sum.lost_bytes,
        pending: sum.open,
        effective: sum.without_effect,
    };
    Ok(eventual.read(json(StatusCode::OK, &totals), &eventual.namespace.vector()))
}

/// Lists requests with an `Idempotency-Key` that more than one node has executed.
#[cfg_attr(test, utoipa::path(get, path = "/v1/ns/{ns}/conflicts/duplicates", operation_id = "list_duplicates",
    tag = "eventual",
    responses((status = 200, description = "A page of those that this node has found",
        body = DuplicatePage))))]
pub(crate) async fn duplicates(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (eventual, parts, _) = EventualRequest::of(state, request_ctx, request).await?;
    let query = Query::of(parts.uri.query(), sets::LIST_DUPLICATES.eventual_names())?;
    let prefix = query.either(&PREFIX, &PREFIX64)?.unwrap_or_default();
    let (limit, cursor) = (query.get(&LIMIT)?.unwrap_or(SCAN_LIMIT_DEFAULT), query.get(&CURSOR)?);
    let context = eventual.request_ctx.context();
    let (found, next, memory) =
        eventual.namespace.duplicates(&prefix, limit, cursor.as_deref(), &context).await?;
    let duplicates = found.iter().map(|found| {
        let (key, key64) = text_or_64(&found.key);
        let receipts = found.writes.iter().map(Dot::to_string).collect();
        Duplicate { key, key64, receipts, written: timestamp_text(found.hlc) }
    });
    let response = json(StatusCode::OK, &DuplicatePage { duplicates: duplicates.collect(), next });
    Ok(eventual.read(hold(state, response, Some(memory)), &eventual.namespace.vector()))
}

/// Writes a lost value again.
///
/// This is a new write: to the field of a map, or else to the key. It becomes a sibling of the
/// current values if the type is `mv`, and replaces the value otherwise.
#[cfg_attr(test, utoipa::path(post, path = "/v1/ns/{ns}/conflicts/{receipt}/restore",
    operation_id = "restore_conflict", tag = "eventual",
    responses((status = 200, description = "Written", body = Restored))))]
pub(crate) async fn restore(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (eventual, parts, _) = EventualRequest::of(state, request_ctx, request).await?;
    let (dot, key) = lost_write(&parts)?;
    let written = eventual.namespace.restore(key, dot, &eventual.request_ctx.context()).await?;
    let restored = Restored { receipt: written.dot.to_string(), restored: dot.to_string() };
    let seen = Vector([(written.dot.actor, written.dot.counter)].into());
    let response = json(StatusCode::OK, &restored);
    Ok(eventual.with_vector_headers(response, &written.vector, &seen, written.replayed))
}

/// Returns the write that the path names, and its key from the query.
fn lost_write(parts: &Parts) -> Result<(Dot, Bytes), HttpError> {
    let query = Query::of(parts.uri.query(), sets::LOST_WRITE.eventual_names())?;
    let key = query.either(&KEY, &KEY64)?.filter(|key| !key.is_empty());
    let key = key.ok_or_else(|| HttpError::invalid("the query needs key= or key64="))?;
    let receipt = parts.uri.path().split('/').nth(5).unwrap_or_default();
    let dot = segment(receipt)?.parse::<Dot>();
    Ok((dot.map_err(|error| HttpError::invalid(error.to_string()))?, key))
}

fn fate(dot: Dot, seen: &WriteFate) -> ReceiptView {
    let (fate, by) = match seen.fate {
        Fate::Unknown => ("unknown", None),
        Fate::Current => ("current", None),
        Fate::Superseded => ("superseded", None),
        Fate::Merged => ("merged", None),
        Fate::Lost { by } => ("lost", Some(by)),
    };
    ReceiptView {
        receipt: dot.to_string(),
        fate: fate.to_owned(),
        is_final: seen.is_final,
        by: by.map(|by| by.to_string()),
        written: seen.lost.as_ref().map(|lost| timestamp_text(lost.hlc)),
    }
}

/// Converts a loss into its JSON type.
fn conflict(lost: &LostRecord) -> Conflict {
    let mut conflict = Conflict::default();
    conflict.receipt = lost.dot.to_string();
    (conflict.key, conflict.key64) = text_or_64(&lost.key);
    let name = |name: &Bytes| String::from_utf8_lossy(name).into_owned();
    conflict.field = lost.field.path.iter().map(name).collect();
    conflict.removal = lost.content == Some(Content::REMOVAL);
    if let Some((value, content_type)) = lost.content.as_ref().and_then(Content::value) {
        (conflict.value, conflict.value64) = text_or_64(value);
        conflict.content_type = content_type.map(str::to_owned);
    }
    conflict.written = timestamp_text(lost.hlc);
    conflict.by = lost.by.to_string();
    conflict
}

/// A stream of losses.
struct ConflictStream {
    eventual: EventualRequest,
    prefix: Bytes,
    cursor: Option<String>,
    follow: bool,
    permit: UserPermit,
}

impl ConflictStream {
    fn lines(mut self) -> impl futures_util::Stream<Item = Result<Bytes, !>> {
        async_stream::stream! {
            // Taken before the first page, so that losses recorded in the meantime follow after the
            // pages.
            let mut at = self.eventual.namespace.losses_from_now();
            let cursor = self.cursor.as_deref();
            let resumed =
                cursor.and_then(|text| self.eventual.namespace.losses_position(&self.prefix, text));
            let mut more = resumed.is_none();
            at = resumed.unwrap_or(at);
            while more {
                match self.page().await {
                    Ok((text, has_more)) => {
                        for piece in text {
                            yield Ok(piece);
                        }
                        more = has_more;
                    }
                    Err(error) => {
                        yield Ok(self.error_line(error));
                        return;
                    }
                }
            }
            let tasks = self.eventual.state.service.env().tasks.clone();
            let mut idle_ticks = LOSSES_BOOKMARK_TICKS;
            while self.follow && !tasks.are_waits_ended() {
                idle_ticks += 1;
                match self.new_losses(at, &mut idle_ticks).await {
                    Ok((text, next)) => {
                        let is_behind = next > at && !self.is_up_to_date(next);
                        at = next;
                        for piece in text {
                            yield Ok(piece);
                        }
                        if is_behind {
                            continue;
                        }
                    }
                    Err(error) => {
                        yield Ok(self.error_line(error));
                        return;
                    }
                }
                tokio::time::sleep(LOSSES_FOLLOW_TICK).await;
            }
            drop(self.permit);
        }
    }

    /// Returns whether no loss was recorded after this position in the log.
    fn is_up_to_date(&self, at: u64) -> bool {
        at >= self.eventual.namespace.losses_from_now()
    }

    /// Returns the lines of the losses since a position, from time to time with a bookmark to resume
    /// from, and the next position.
    async fn new_losses(
        &self,
        at: u64,
        idle_ticks: &mut u32,
    ) -> Result<(Pieces, u64), ServiceError> {
        let namespace = &self.eventual.namespace;
        let mut memory = match self.is_up_to_date(at) {
            true => self.eventual.state.service.memory().charge_for(Purpose::Scan, 0),
            false => namespace.reserve_page(&self.context()).await?,
        };
        let since = namespace.losses_since(at).await?;
        let mut text = JsonText::default();
        for lost in since.records.iter().filter(|lost| lost.key.starts_with(&self.prefix)) {
            text.line(&conflict(lost));
        }
        if *idle_ticks >= LOSSES_BOOKMARK_TICKS {
            *idle_ticks = 0;
            let bookmark = namespace.losses_bookmark(&self.prefix, since.next);
            text.line(&ConflictBookmark { bookmark });
        }
        Ok((text.held(&mut memory), since.next))
    }

    /// Returns the lines of the next page, and whether there are more pages.
    async fn page(&mut self) -> Result<(Pieces, bool), ServiceError> {
        let (context, cursor) = (self.context(), self.cursor.take());
        let namespace = &self.eventual.namespace;
        let mut page =
            namespace.losses(&self.prefix, SCAN_LIMIT_DEFAULT, cursor.as_deref(), &context).await?;
        let mut text = JsonText::default();
        for lost in &page.records {
            text.line(&conflict(lost));
        }
        self.cursor = page.next;
        Ok((text.held(&mut page.memory), self.cursor.is_some()))
    }

    /// Returns the context of one step: each has the timeout of a request.
    fn context(&self) -> Context {
        let request_ctx = &self.eventual.request_ctx;
        let deadline = self.eventual.state.service.env().clock.now() + request_ctx.timeout;
        Context { deadline, ..request_ctx.context() }
    }

    fn error_line(&self, error: ServiceError) -> Bytes {
        let error =
            HttpError::from(error).problem(&self.eventual.state, &self.eventual.request_ctx);
        short_line(&StreamError { error })
    }
}
