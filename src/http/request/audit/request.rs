//! The record of a request: the middleware begins it, handlers add to it, and its end writes it.
//!
//! Promises: a request whose client leaves before the response is recorded too, with the outcome `unknown`.
//! A handler gets an administrative change, and the end of its body, after the pending record was written.
//! Only a client with an administrative right causes records of the kind `admin`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Uri;
use axum::response::Response;
use futures_util::StreamExt;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};

use super::limits::{AUDIT_AHEAD_WAIT_MAX, AUDIT_RECORD_KEYS_MAX};
use super::text::{body_fields, key_text, remove_tokens, target, without_tokens};
use super::{AuditLog, AuditRecord, Kind, STATUS_CLIENT_LEFT, outcome_name};
use crate::limits::ADMIN_BODY_BYTES_MAX;
use crate::request::access::Need;
use crate::request::error::HttpError;
use crate::request::parse::time::rfc3339;
use crate::request::route::RouteEntry;
use crate::request::trace::RequestOrigin;
use tetrarch_model::etcd::Span;
use tetrarch_placement::{AccessState, Right};
use tetrarch_service::{Access, ErrorCode, Outcome, RequestId, Service};

/// What a route means for the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// It changes the cluster, or is an administrator's way to all data.
    Admin,
    /// It transfers all data of a namespace or group, and is repeated often or open to other users.
    Transfer,
    /// It is recorded if it is refused, or if all requests are.
    Other,
}

impl Class {
    fn of(entry: Option<&RouteEntry>, request: &Request) -> Self {
        let need = entry.and_then(|entry| entry.need(request.method()));
        let Some((entry, need)) = entry.zip(need) else { return Self::Other };
        match entry.path.rsplit('/').next() {
            Some("rows" | "trace") => Self::Admin,
            Some("keys") if need == Need::Cluster => Self::Transfer,
            Some("changes" | "export" | "import" | "rollback") => Self::Transfer,
            _ if Need::is_admin(need) && !request.method().is_safe() => Self::Admin,
            _ => Self::Other,
        }
    }
}

/// What is known of a request.
#[derive(Debug)]
struct Known {
    log: AuditLog,
    service: Service,
    class: Class,
    id: RequestId,
    from: Option<SocketAddr>,
    method: &'static str,
    uri: Uri,
    notes: Mutex<Notes>,
}

/// What becomes known while a request is handled.
#[derive(Debug, Default)]
struct Notes {
    /// What the client may do, if it has proven who it is.
    access: Option<Access>,
    is_admitted: bool,
    body: Vec<u8>,
    details: Map<String, Value>,
    reason: Option<String>,
    /// The number of the pending record.
    pending: Option<u64>,
}

impl Notes {
    fn administers(&self) -> bool {
        self.access.as_ref().is_some_and(|access| access.has_any(&[Right::Admin]))
    }
}

/// A request that may be recorded. Dropping it writes the record.
#[derive(Debug)]
pub(crate) struct AuditedRequest {
    known: Arc<Known>,
    answer: Option<(u16, Outcome)>,
}

impl AuditedRequest {
    pub(crate) fn begin(
        log: &AuditLog,
        service: &Service,
        entry: Option<&RouteEntry>,
        request: &Request,
        id: RequestId,
        method: &'static str,
    ) -> Self {
        let known = Known {
            log: log.clone(),
            service: service.clone(),
            class: Class::of(entry, request),
            id,
            from: request.extensions().get().map(|RequestOrigin(address)| *address),
            method,
            uri: request.uri().clone(),
            notes: Mutex::default(),
        };
        Self { known: Arc::new(known), answer: None }
    }

    /// Returns the handle with which handlers add to the record.
    pub(crate) fn notes(&self) -> AuditNotes {
        AuditNotes(Some(Arc::clone(&self.known)))
    }

    /// Records who the client is, and whether a handler gets the request. The body of an administrative
    /// request is noted while the handler reads it.
    pub(crate) fn identify(&self, access: &Access, is_admitted: bool, request: &mut Request) {
        let mut notes = self.known.notes.lock();
        (notes.access, notes.is_admitted) = (Some(access.clone()), is_admitted);
        if !is_admitted || self.known.class != Class::Admin {
            return;
        }
        let known = Arc::clone(&self.known);
        let noted = std::mem::take(request.body_mut()).map_frame(move |frame| {
            let body = &mut known.notes.lock().body;
            let capacity_left = ADMIN_BODY_BYTES_MAX.saturating_sub(body.len());
            body.extend(frame.data_ref().into_iter().flatten().take(capacity_left));
            frame
        });
        *request.body_mut() = Body::new(noted);
    }

    /// Writes the pending record of an admitted request, if that is an administrative change; and again when
    /// the handler has read the body. Takes at most half of the request's `timeout` for both.
    pub(crate) async fn write_ahead(&self, timeout: Duration, request: &mut Request) {
        let known = &self.known;
        let is_change = known.class == Class::Admin && !request.method().is_safe();
        if !is_change || !known.notes.lock().administers() {
            return;
        }
        let (number, wait) =
            (known.service.env().rng.next(), AUDIT_AHEAD_WAIT_MAX.min(timeout / 4));
        known.notes.lock().pending = Some(number);
        known.log.add_ahead(known.complete(AuditRecord::default()), number, wait).await;
        let known = Arc::clone(known);
        let mut chunks = std::mem::take(request.body_mut()).into_data_stream();
        *request.body_mut() = Body::from_stream(async_stream::stream! {
            while let Some(chunk) = chunks.next().await {
                yield chunk;
            }
            let details = body_fields(&known.notes.lock().body);
            if !details.is_empty() {
                let record = known.complete(AuditRecord { details, ..AuditRecord::default() });
                known.log.add_ahead(record, number, wait).await;
            }
        });
    }

    /// Adds the request to the log, if it belongs there.
    pub(crate) fn answered(mut self, response: &Response) {
        let outcome = response.extensions().get::<Outcome>().copied().unwrap_or(Outcome::Applied);
        self.answer = Some((response.status().as_u16(), outcome));
    }
}

impl Drop for AuditedRequest {
    fn drop(&mut self) {
        let known = &self.known;
        let mut notes = known.notes.lock();
        let unanswered = if notes.is_admitted { Outcome::Unknown } else { Outcome::NotApplied };
        let (status, outcome) = self.answer.unwrap_or((STATUS_CLIENT_LEFT, unanswered));
        let kind = match known.class {
            _ if matches!(status, 401 | 403) => Kind::Refusal,
            Class::Admin if notes.administers() && outcome != Outcome::NotApplied => Kind::Admin,
            Class::Admin => Kind::Refusal,
            Class::Other if !known.log.includes_data => return,
            Class::Transfer | Class::Other => Kind::Data,
        };
        let mut details = body_fields(&notes.body);
        // The messages of a stream need them later.
        details.extend(notes.details.clone());
        let (outcome, reason, pending) =
            (outcome_name(outcome), notes.reason.take(), notes.pending);
        drop(notes);
        known.write(AuditRecord {
            kind,
            details,
            status,
            outcome,
            reason,
            pending,
            ..Default::default()
        });
    }
}

impl Known {
    fn write(&self, record: AuditRecord) {
        self.log.add(self.complete(record));
    }

    /// Completes a record with who sent what, and removes tokens.
    fn complete(&self, mut record: AuditRecord) -> AuditRecord {
        let (catalog, none) = (self.service.catalog(), AccessState::default());
        let access = catalog.as_ref().map_or(&none, |catalog| &catalog.access);
        record.details.values_mut().for_each(|value| remove_tokens(value, access));
        let user = self.notes.lock().access.as_ref().and_then(Access::user).map(str::to_owned);
        AuditRecord {
            time: rfc3339(self.service.env().clock.wall_ms()),
            request_id: without_tokens(&self.id.to_string(), access),
            user,
            from: self.from.map(|address| address.to_string()),
            method: self.method,
            target: target(&self.uri, access),
            reason: record.reason.as_ref().map(|reason| without_tokens(reason, access)),
            ..record
        }
    }
}

/// An operation in a body: the rights that it needs, and its key.
pub(crate) type Operation<'a> = (&'a [Right], &'a [u8]);

/// What a message of a stream is about.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Subject<'a> {
    Keys(Right, &'a Span),
    /// A lease of etcd's API.
    Lease(i64),
}

/// The handle with which a handler adds to the record of its request. Without an audit log it does nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct AuditNotes(Option<Arc<Known>>);

impl AuditNotes {
    /// Adds a detail that neither the path nor the body has.
    pub(crate) fn detail(&self, name: &str, text: &str) {
        if let Some(known) = &self.0 {
            known.notes.lock().details.insert(name.to_owned(), text.into());
        }
    }

    /// Adds the reason of a refusal. The texts of other errors may quote values.
    pub(crate) fn failed(&self, error: &HttpError) {
        let is_refusal = matches!(error.code, ErrorCode::Unauthenticated | ErrorCode::Forbidden);
        if is_refusal {
            self.refused(&error.detail);
        }
    }

    /// Adds the reason of a refusal.
    pub(crate) fn refused(&self, reason: &str) {
        if let Some(known) = &self.0 {
            known.notes.lock().reason = Some(reason.to_owned());
        }
    }

    /// Writes a record of its own for a message of a stream, with the details of the request: if it is refused for a
    /// reason, or all requests are recorded.
    pub(crate) fn message(&self, subject: Subject<'_>, reason: Option<&str>) {
        let Some(known) = self.0.as_ref().filter(|it| reason.is_some() || it.log.includes_data)
        else {
            return;
        };
        let mut details = known.notes.lock().details.clone();
        match subject {
            Subject::Keys(right, span) => details.extend(spans_by_right(&[(right, span.clone())])),
            Subject::Lease(id) => details.extend([("lease".to_owned(), format!("{id:x}").into())]),
        }
        let (kind, status, outcome) = match reason {
            Some(_) => (Kind::Refusal, 403, Outcome::NotApplied),
            None => (Kind::Data, 200, Outcome::Applied),
        };
        let (outcome, reason) = (outcome_name(outcome), reason.map(str::to_owned));
        known.write(AuditRecord { kind, details, status, outcome, reason, ..Default::default() });
    }

    /// Adds the keys of a transaction, if all requests are recorded.
    pub(crate) fn transaction<'a>(&self, operations: impl Iterator<Item = Operation<'a>>) {
        if let Some(known) = self.0.as_ref().filter(|known| known.log.includes_data) {
            known.notes.lock().details.append(&mut keys_by_right(operations));
        }
    }

    /// Adds keys and ranges, if all requests are recorded.
    pub(crate) fn spans(&self, needs: &[(Right, Span)]) {
        if let Some(known) = self.0.as_ref().filter(|known| known.log.includes_data) {
            known.notes.lock().details.extend(spans_by_right(needs));
        }
    }

    /// Adds keys for which the client lacks a right, unless [`Self::spans`] has added all keys.
    pub(crate) fn lacks(&self, right: Right, span: &Span) {
        if let Some(known) = self.0.as_ref().filter(|known| !known.log.includes_data) {
            known.notes.lock().details.extend(spans_by_right(&[(right, span.clone())]));
        }
    }

    /// Records lines of a batch that its client may not make.
    pub(crate) fn refused_lines<'a>(&self, operations: impl Iterator<Item = Operation<'a>>) {
        self.lines(Kind::Refusal, 403, Outcome::NotApplied, operations);
    }

    /// Records lines of a batch that begin to be executed, if all requests are recorded.
    pub(crate) fn started_lines<'a>(&self, operations: impl Iterator<Item = Operation<'a>>) {
        if self.0.as_ref().is_some_and(|known| known.log.includes_data) {
            self.lines(Kind::Data, 200, Outcome::Unknown, operations);
        }
    }

    /// Writes records of their own for lines of a batch, whose response begins before them.
    fn lines<'a>(
        &self,
        kind: Kind,
        status: u16,
        outcome: Outcome,
        operations: impl Iterator<Item = Operation<'a>>,
    ) {
        let Some(known) = &self.0 else { return };
        let (mut operations, outcome) = (operations.peekable(), outcome_name(outcome));
        while operations.peek().is_some() {
            let details = keys_by_right(operations.by_ref().take(AUDIT_RECORD_KEYS_MAX));
            known.write(AuditRecord { kind, details, status, outcome, ..Default::default() });
        }
    }
}

/// Returns the keys of operations under the names of the rights that they need.
fn keys_by_right<'a>(operations: impl Iterator<Item = Operation<'a>>) -> Map<String, Value> {
    let mut lists = Map::new();
    for (rights, key) in operations {
        for right in rights {
            if let Value::Array(keys) =
                lists.entry(right.name()).or_insert(Value::Array(Vec::new()))
            {
                keys.push(key_text(key).into());
            }
        }
    }
    lists
}

/// Returns the first key of each span as [`keys_by_right`] does, and under `ranges` each span that is not one key.
fn spans_by_right(needs: &[(Right, Span)]) -> Map<String, Value> {
    let firsts = needs.iter().map(|(right, span)| (std::slice::from_ref(right), &*span.from));
    let mut details = keys_by_right(firsts);
    let range = |(right, span): &(Right, Span)| {
        let (start, end) = (key_text(&span.from), span.to.as_deref().map(key_text));
        json!({"permission": right.name(), "start": start, "end": end})
    };
    let ranges: Vec<_> = needs.iter().filter(|(_, span)| !span.is_single()).map(range).collect();
    details.extend((!ranges.is_empty()).then(|| ("ranges".to_owned(), ranges.into())));
    details
}
