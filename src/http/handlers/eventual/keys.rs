//! Single keys of an eventual namespace: GET, PUT, PATCH, DELETE.
//!
//! Promises: the same as `crate::handlers::keys` for linearizable namespaces, as far as this mode allows. A
//! key with siblings is answered with 300, all values, and a context with which a write replaces
//! exactly those.

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;

use super::super::keys::read::{
    Conditions, PreconditionOutcome, accepted, refuse_content_range, reject_unknown_conditions,
    tag_form,
};
use super::super::keys::write::{location, refuse_encodings};
use super::{
    EventualRequest, ack, parse_header, read_query, reject_unsupported, render, unsupported,
    write_requests,
};
use crate::ApiState;
use crate::handlers::keys::patch::Kind;
use crate::request::access::check_key;
use crate::request::body::read_body;
use crate::request::error::{ErrorExtras, HttpError};
use crate::request::header_text::formatted;
use crate::request::idempotency;
use crate::request::key_selection::{KeyTarget, key_address};
use crate::request::memory::{hold, read_within, reserve_result};
use crate::request::parameters::query::TTL;
use crate::request::parameters::sets;
use crate::request::parse::accept::{Accept, Prefer};
use crate::request::parse::{content_type, namespace_path};
use tetrarch_model::eventual::{Context, DataType, KeyChange, KeyContent, Vector};
use tetrarch_placement::Right;
use tetrarch_service::ErrorCode;
use tetrarch_service::eventual::{EventualRead, EventualWrite, EventualWriteResult};
use tetrarch_service::memory::{Reservation, view_bytes};
use tetrarch_wire::{
    IDEMPOTENCY_KEY, KV_CONTEXT, KV_EXPIRES_IN, KV_RECEIPT, KV_SIBLINGS, KV_TRIED_ELSEWHERE,
};

/// Reads a key.
pub(crate) async fn get(eventual: &EventualRequest, parts: &Parts) -> Result<Response, HttpError> {
    let KeyTarget { key, query, .. } = key_address(&parts.uri, sets::GET_KEY.eventual_names())?;
    if crate::handlers::history::is_past(&query) {
        let detail = "an eventual namespace keeps no past versions: leave out version= and at=";
        return Err(unsupported(detail));
    }
    refuse_content_range(&parts.headers)?;
    let min_vector = read_query(&query)?;
    let accept = accepted(&query, &parts.headers)?;
    let conditions = Conditions::of(&parts.headers)?;
    let context = eventual.request_ctx.context();
    let read = || eventual.namespace.get(&key, min_vector.as_ref(), &context);
    let bytes_of =
        |read: &EventualRead| if read.memory.is_some() { 0 } else { view_bytes(&read.view) };
    let (read, memory) =
        read_within(&eventual.state, &eventual.request_ctx, read, bytes_of).await?;
    let EventualRead { view, vector, memory: of_large_key } = read;
    let memory = of_large_key.or(memory);
    if view.content == KeyContent::Missing {
        return Err(eventual.missing(&vector));
    }
    let id = eventual.namespace.id();
    let (form, tag) = (accept.form(render::kind(&view)), render::tag(id, &view));
    let modified_ms = render::modified_ms(&view).unwrap_or(0);
    let mut response = match conditions.evaluate_conditions(tag, form, modified_ms) {
        PreconditionOutcome::Send => render::response(&key, id, &view, form),
        PreconditionOutcome::NotModified => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            render::headers(response.headers_mut(), id, &view);
            response
        }
        PreconditionOutcome::Unmet => {
            let extras = ErrorExtras { etag: Some(tag), ..ErrorExtras::default() };
            return Err(conditions.unmet(eventual.kv_headers(&vector, false), extras));
        }
    };
    tag_form(&mut response, tag, form);
    if let Some(ms) = eventual.namespace.expires_in_ms(&view) {
        response.headers_mut().insert(KV_EXPIRES_IN, HeaderValue::from(ms));
    }
    Ok(eventual.read(hold(&eventual.state, response, memory), &vector))
}

/// Refuses a linearizable write whose context may be from before a mode switch or a restore: it would overwrite
/// values that its client has not seen. It ignores the context of another, current namespace.
pub(crate) fn reject_stale_context(state: &ApiState, headers: &HeaderMap) -> Result<(), HttpError> {
    if headers.get(KV_CONTEXT).is_some_and(HeaderValue::is_empty) {
        return Ok(());
    }
    let Some(seen) = parse_header::<Context>(headers, KV_CONTEXT)? else { return Ok(()) };
    if state.service.is_current_context(&seen) {
        return Ok(());
    }
    Err(unsupported(
        "a linearizable namespace cannot check a KV-Context, and this one may be from before a mode switch or a \
         restore, from a deleted namespace or from another cluster: read the key again, and send If-Match instead",
    ))
}

/// Sets a key.
pub(crate) async fn put(
    eventual: &EventualRequest,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, body) = request.into_parts();
    let KeyTarget { key, query, .. } = key_address(&parts.uri, sets::PUT_KEY.eventual_names())?;
    reject_unknown_conditions(&parts.headers)?;
    refuse_encodings(&parts.headers)?;
    reject_unsupported(&parts, &query)?;
    let (ack, seen) = (ack(&query)?, parse_header::<Context>(&parts.headers, KV_CONTEXT)?);
    let content_type = content_type(&parts.headers)?;
    let ttl = write_requests::ttl_of(query.get(&TTL)?)?;
    let accept = Accept::of(&parts.headers);
    let return_view = Prefer::of(&parts.headers)?.representation;
    if return_view {
        // The response has what others have written at the same time.
        let namespace = namespace_path(parts.uri.path())?;
        check_key(&eventual.request_ctx.access, Right::Read, &namespace, &key)?;
    }
    eventual.namespace.check_key(&key)?;
    let limit = eventual.namespace.limits().value_bytes_max;
    let value = read_body(&parts, body, limit, &eventual.request_ctx, &eventual.state).await?;
    let context =
        eventual.request_ctx.context_with_idempotency(idempotency::key_of(&parts, &value)?);
    let write =
        EventualWrite { change: KeyChange::put(value, content_type, ttl), seen, return_view, ack };
    let memory = eventual.reserve_view(&write).await?;
    let mut result = eventual.namespace.write(key.clone(), write, &context).await?;
    let memory = result.memory.take().or(memory);
    let mut response = match &result.result.after {
        Some(after) if return_view => {
            let form = accept.form(render::kind(after));
            let mut response = render::response(&key, eventual.namespace.id(), after, form);
            let applied = HeaderValue::from_static("return=representation");
            response.headers_mut().insert("preference-applied", applied);
            response
        }
        _ => empty(),
    };
    if result.created && response.status() != StatusCode::MULTIPLE_CHOICES {
        *response.status_mut() = StatusCode::CREATED;
        response.headers_mut().insert(header::LOCATION, location(&parts));
    }
    Ok(eventual.write_response(hold(&eventual.state, response, memory), &result))
}

/// Patches the value of a key. If it was tried elsewhere and a duplicate could not be taken back, it is replayed if this
/// node has its record, and is never executed.
pub(crate) async fn patch(
    eventual: &EventualRequest,
    request: Request,
) -> Result<Response, HttpError> {
    let undetermined = eventual.refuse_lasting_duplicate(request.headers()).err();
    let result = patch_or_replay(eventual, request, undetermined.is_some()).await;
    // Only a replayed error says anything about the first attempt.
    result.map_err(|error| undetermined.filter(|_| !error.kv_headers.replayed).unwrap_or(error))
}

/// Returns a change that a type always refuses. A shard looks for the record of an idempotency key before it looks
/// at the change, so a write with this one can only be replayed.
fn refused_change(data_type: DataType) -> KeyChange {
    match data_type {
        DataType::Counter => KeyChange::Fields(Vec::new()),
        DataType::Lww | DataType::Mv | DataType::Set | DataType::Map => KeyChange::Add(0),
    }
}

async fn patch_or_replay(
    eventual: &EventualRequest,
    request: Request,
    only_replays: bool,
) -> Result<Response, HttpError> {
    let (parts, body) = request.into_parts();
    let KeyTarget { key, query, .. } = key_address(&parts.uri, sets::PATCH_KEY.eventual_names())?;
    reject_unknown_conditions(&parts.headers)?;
    refuse_encodings(&parts.headers)?;
    reject_unsupported(&parts, &query)?;
    let (ack, seen) = (ack(&query)?, parse_header::<Context>(&parts.headers, KV_CONTEXT)?);
    let accept = Accept::of(&parts.headers);
    eventual.namespace.check_key(&key)?;
    let limit = eventual.namespace.limits().value_bytes_max;
    let body = read_body(&parts, body, limit, &eventual.request_ctx, &eventual.state).await?;
    let parse = || write_requests::patch(&parts.headers, &body);
    let kind = Kind::of(&parts.headers)?;
    let change = match only_replays {
        true => refused_change(eventual.namespace.data_type()),
        false => kind.parse_within(&eventual.state, &eventual.request_ctx, &body, parse).await?,
    };
    let context =
        eventual.request_ctx.context_with_idempotency(idempotency::key_of(&parts, &body)?);
    let is_minimal = Prefer::of(&parts.headers).is_ok_and(|prefer| prefer.minimal);
    let write = EventualWrite { change, seen, return_view: !is_minimal, ack };
    let memory = eventual.reserve_view(&write).await?;
    let mut result = eventual.namespace.write(key.clone(), write, &context).await?;
    let memory = result.memory.take().or(memory);
    let mut response = match &result.result.after {
        Some(after) => {
            let form = accept.form(render::kind(after));
            render::response(&key, eventual.namespace.id(), after, form)
        }
        None => empty(),
    };
    if is_minimal {
        let applied = HeaderValue::from_static("return=minimal");
        response.headers_mut().insert("preference-applied", applied);
    }
    Ok(eventual.write_response(hold(&eventual.state, response, memory), &result))
}

/// Deletes a key.
pub(crate) async fn delete(
    eventual: &EventualRequest,
    parts: &Parts,
) -> Result<Response, HttpError> {
    let KeyTarget { key, query, .. } = key_address(&parts.uri, sets::DELETE_KEY.eventual_names())?;
    reject_unknown_conditions(&parts.headers)?;
    reject_unsupported(parts, &query)?;
    let (ack, seen) = (ack(&query)?, parse_header::<Context>(&parts.headers, KV_CONTEXT)?);
    let context = eventual.request_ctx.context_with_idempotency(idempotency::key_of(parts, &[])?);
    let write = EventualWrite { change: KeyChange::Delete, seen, return_view: false, ack };
    match eventual.namespace.delete(key, write, &context).await? {
        Some(result) => Ok(eventual.write_response(empty(), &result)),
        None => Err(eventual.missing(&eventual.namespace.vector())),
    }
}

fn empty() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

impl EventualRequest {
    /// Refuses a write that was tried elsewhere, unless its duplicate would be taken back. That needs an idempotency key,
    /// and a finalized upgrade from release 0.6.0.
    pub(crate) fn refuse_lasting_duplicate(&self, headers: &HeaderMap) -> Result<(), HttpError> {
        if !headers.contains_key(KV_TRIED_ELSEWHERE)
            || (headers.contains_key(IDEMPOTENCY_KEY) && self.namespace.takes_back_duplicates())
        {
            return Ok(());
        }
        idempotency::refuse_tried_elsewhere(headers)
    }

    /// Reserves the memory of the key, if the response to the write shows it.
    async fn reserve_view(&self, write: &EventualWrite) -> Result<Option<Reservation>, HttpError> {
        let bytes = if write.return_view { self.namespace.view_bytes_max() } else { 0 };
        reserve_result(&self.state, &self.request_ctx, bytes).await
    }

    /// Returns the error for a key that does not exist, as far as this node knows.
    fn missing(&self, vector: &Vector) -> HttpError {
        let detail = "the key does not exist, as far as this node knows";
        let error = HttpError::refused(ErrorCode::KeyNotFound, detail);
        HttpError { kv_headers: Box::new(self.kv_headers(vector, false)), ..error }
    }

    /// Completes the response to a write: adds its receipt, and the context for the client's next
    /// write.
    fn write_response(&self, mut response: Response, result: &EventualWriteResult) -> Response {
        let written = &result.result;
        let headers = response.headers_mut();
        let mut put = |name: &'static str, value: String| {
            headers.insert(name, formatted(format_args!("{value}")));
        };
        put(KV_RECEIPT, written.dot.to_string());
        if matches!(self.namespace.data_type(), DataType::Lww | DataType::Mv) {
            let context = Context { namespace: self.namespace.id(), dots: vec![written.dot] };
            put(KV_CONTEXT, context.to_string());
            if written.siblings > 1 {
                put(KV_SIBLINGS, render::siblings(written.siblings));
            }
        }
        // A response without the key shows the client only its own write, and nothing else that is
        // known here.
        let seen = match written.after {
            Some(_) => Vector::clone(&written.vector),
            None => Vector([(written.dot.actor, written.dot.counter)].into()),
        };
        self.with_vector_headers(response, &written.vector, &seen, written.replayed)
    }
}
