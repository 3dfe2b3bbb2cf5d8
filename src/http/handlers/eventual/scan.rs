//! Ranges of keys of an eventual namespace: in pages, as a stream, counted, deleted.
//!
//! Promises: the same bodies as for linearizable namespaces, with an eventual row for each key. A
//! page shows what this node holds while it is read, so a key written between two pages may be in
//! either.

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;

use super::super::keys::envelope::json;
use super::super::scan::{capacity_in_link, link, prefix_to_delete, short_line, stepping};
use super::field_types::field_types;
use super::{EventualRequest, read_query, render};
use crate::limits::SCAN_LIMIT_DEFAULT;
use crate::request::error::HttpError;
use crate::request::idempotency;
use crate::request::json_text::JsonText;
use crate::request::key_selection::{range_of, text_or_64};
use crate::request::memory::hold;
use crate::request::parameters::query::{
    CURSOR, DEADLINES, DELIMITER, FIELD_TYPES, FIELDS, Fields, LIMIT, REVERSE, SIBLINGS, SNAPSHOT,
};
use crate::request::parameters::sets;
use crate::request::parse::Query;
use crate::request::parse::accept::Accept;
use crate::request::response_headers::with_origin;
use tetrarch_model::NamespaceId;
use tetrarch_model::eventual::{DataType, Vector};
use tetrarch_service::eventual::{
    DeletedRange, EventualScanItem, EventualScanPage, EventualScanRequest,
};
use tetrarch_service::limits::SCAN_LIMIT_MAX;
use tetrarch_service::overload::STREAM_WAIT_MAX;
use tetrarch_service::{Session, UserPermit};
use tetrarch_wire::{ENTRY_TYPE, NDJSON, PrefixDeleted, ScanEnd, ScanName, ScanPage, StreamError};

const JSON: &str = "application/json";

/// A [`tetrarch_wire::ScanItem`] whose row has its deadline.
#[derive(Serialize)]
#[serde(untagged)]
enum ItemJson {
    Row(Box<render::RowJson>),
    Name(ScanName),
}

/// A page of such items.
#[derive(Serialize)]
struct PageJson {
    items: Vec<ItemJson>,
    #[serde(flatten)]
    rest: ScanPage,
}

/// What a scan returns of each key.
#[derive(Clone, Copy)]
struct ItemForm {
    fields: Fields,
    has_field_types: bool,
}

impl ItemForm {
    fn of(eventual: &EventualRequest, query: &Query<'_>) -> Result<Self, HttpError> {
        let has_field_types = query.flag(&FIELD_TYPES)?;
        if has_field_types && eventual.namespace.data_type() != DataType::Map {
            return Err(super::unsupported(
                "field_types=1 is for namespaces of the type map: leave it out",
            ));
        }
        Ok(Self { fields: query.get(&FIELDS)?.unwrap_or_default(), has_field_types })
    }
}

/// Lists keys.
pub(crate) async fn list(eventual: &EventualRequest, parts: &Parts) -> Result<Response, HttpError> {
    let query = Query::of(parts.uri.query(), sets::SCAN.eventual_names())?;
    if query.flag(&SNAPSHOT)? {
        return Err(super::unsupported("snapshot=1 is for linearizable namespaces: leave it out"));
    }
    let (range, prefix_bytes) = range_of(&query)?;
    let item_form = ItemForm::of(eventual, &query)?;
    let need = read_query(&query)?;
    let limit = query.get(&LIMIT)?;
    let cursor = query.get(&CURSOR)?;
    let reverse = query.flag(&REVERSE)?;
    let delimiter = query.get(&DELIMITER)?.flatten();
    let (keys_only, siblings_only) = (item_form.fields == Fields::Key, query.flag(&SIBLINGS)?);
    let scan = EventualScanRequest {
        range,
        prefix_bytes,
        reverse,
        delimiter,
        need,
        keys_only,
        siblings_only,
        deadlines: query.flag(&DEADLINES)?,
    };
    // The items of a page are envelopes already, so the media type of envelopes is accepted too.
    let form = Accept::of(&parts.headers).best(&[JSON, NDJSON, ENTRY_TYPE])?;
    let whole = limit.is_none() && cursor.is_none();
    let context = eventual.request_ctx.context();
    if item_form.fields == Fields::Count {
        if !whole {
            return Err(HttpError::invalid("fields=count takes no limit and no cursor"));
        }
        let (count, vector, next) =
            eventual.namespace.count(&scan, &stepping(parts)?, &context).await?;
        let view = view(eventual, &vector);
        let page = ScanPage { items: None, count: Some(count), next, view };
        return Ok(with_headers(eventual, json(StatusCode::OK, &page), &vector));
    }
    if form == NDJSON {
        if !whole {
            let detail = "a stream returns everything: it takes no limit and no cursor";
            return Err(HttpError::invalid(detail));
        }
        eventual.namespace.wait_for_vector(scan.need.as_ref(), &context).await?;
        let permit = eventual.state.permits.scan(&eventual.request_ctx.access)?;
        let vector = eventual.namespace.vector();
        let body = Body::from_stream(lines(eventual.clone(), scan, item_form, permit));
        let mut response = Response::new(body);
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(NDJSON));
        return Ok(with_headers(eventual, response, &vector));
    }
    let limit = limit.unwrap_or(SCAN_LIMIT_DEFAULT);
    let mut scanned = eventual.namespace.scan(&scan, limit, cursor.as_deref(), &context).await?;
    if scanned.next.is_some() {
        let mut seen = Session::default();
        seen.note_vector(eventual.namespace.id(), &scanned.vector);
        let capacity_left = capacity_in_link(parts, &eventual.request_ctx, &seen);
        Box::pin(eventual.namespace.shorten_cursor(&scan, &mut scanned, capacity_left, &context))
            .await;
    }
    let link = scanned.next.as_ref().map(|next| link(parts, next));
    let item = |found: &EventualScanItem| item(eventual.namespace.id(), found, item_form);
    let view = view(eventual, &scanned.vector);
    let rest = ScanPage { next: scanned.next, view, ..ScanPage::default() };
    let page = PageJson { items: scanned.items.iter().map(item).collect(), rest };
    let mut response = hold(&eventual.state, json(StatusCode::OK, &page), Some(scanned.memory));
    if let Some(link) = link {
        response.headers_mut().insert(header::LINK, link);
    }
    Ok(with_headers(eventual, response, &scanned.vector))
}

fn with_headers(eventual: &EventualRequest, mut response: Response, vector: &Vector) -> Response {
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("accept"));
    eventual.read(response, vector)
}

/// Returns what a page reflects, as a session.
fn view(eventual: &EventualRequest, vector: &Vector) -> String {
    let mut seen = Session::default();
    seen.note_vector(eventual.namespace.id(), vector);
    if let Some(known) = eventual.namespace.omitted_from_sessions() {
        seen.omit(eventual.namespace.id(), &known);
    }
    seen.note_recoveries(eventual.state.service.recoveries().unwrap_or(0));
    with_origin(seen, eventual.state.service.session_origin())
}

fn item(namespace: NamespaceId, found: &EventualScanItem, form: ItemForm) -> ItemJson {
    match found {
        EventualScanItem::Folded { prefix } => {
            let (prefix, prefix64) = text_or_64(prefix);
            ItemJson::Name(ScanName { prefix, prefix64, ..ScanName::default() })
        }
        EventualScanItem::Key { key, view } if form.fields != Fields::Key => {
            let mut row = render::row(key, namespace, view, form.fields == Fields::Value);
            row.field_types = form.has_field_types.then(|| field_types(&view.field_types));
            ItemJson::Row(Box::new(row))
        }
        EventualScanItem::Key { key, .. } | EventualScanItem::Name { key } => {
            let (key, key64) = text_or_64(key);
            ItemJson::Name(ScanName { key, key64, ..ScanName::default() })
        }
    }
}

fn lines(
    eventual: EventualRequest,
    scan: EventualScanRequest,
    item_form: ItemForm,
    permit: UserPermit,
) -> impl futures_util::Stream<Item = Result<Bytes, !>> {
    async_stream::stream! {
        let (mut count, mut cursor) = (0u64, None::<String>);
        loop {
            // A stream has no deadline as a whole: each page has the timeout of a request, or the time to queue.
            let mut context = eventual.request_ctx.context();
            context.deadline =
                eventual.state.service.env().clock.now() + eventual.request_ctx.timeout.max(STREAM_WAIT_MAX);
            let after = cursor.as_deref();
            let page = eventual.namespace.scan(&scan, SCAN_LIMIT_DEFAULT, after, &context).await;
            let pieces = match page {
                Ok(EventualScanPage { items, next, mut memory, .. }) => {
                    count += items.len() as u64;
                    let mut text = JsonText::default();
                    for found in items {
                        text.line(&item(eventual.namespace.id(), &found, item_form));
                    }
                    cursor = next;
                    if cursor.is_none() {
                        text.line(&ScanEnd { end: true, count });
                    }
                    text.held(&mut memory)
                }
                Err(error) => {
                    let error =
                        HttpError::from(error).problem(&eventual.state, &eventual.request_ctx);
                    yield Ok(short_line(&StreamError { error }));
                    break;
                }
            };
            for piece in pieces {
                yield Ok(piece);
            }
            if cursor.is_none() {
                break;
            }
        }
        drop(permit);
    }
}

/// Deletes all keys with a prefix that this node knows.
pub(crate) async fn delete(
    eventual: &EventualRequest,
    parts: &Parts,
) -> Result<Response, HttpError> {
    let range = prefix_to_delete(parts)?;
    let context = eventual.request_ctx.context_with_idempotency(idempotency::key_of(parts, b"")?);
    let stepping = stepping(parts)?;
    // A deletion cannot be taken back, and the other node may still execute it. A cursor says which keys are older.
    if stepping.cursor.is_none() && !eventual.namespace.has_begun(&context)? {
        idempotency::refuse_tried_elsewhere(&parts.headers)?;
    }
    let DeletedRange { deleted, next, vector, replayed } =
        eventual.namespace.delete_range(range, &stepping, &context).await?;
    let response = json(StatusCode::OK, &PrefixDeleted::new(deleted, next));
    Ok(eventual.with_vector_headers(response, &vector, &vector, replayed))
}

const _: () = assert!(SCAN_LIMIT_DEFAULT <= SCAN_LIMIT_MAX, "a stream's pages are pages");
