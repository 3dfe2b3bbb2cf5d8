//! Single keys of an eventual namespace: GET, PUT, PATCH, DELETE.
//!
//! Promises: the same as `crate::keys` for linearizable namespaces, as far as this mode allows. A
//! key with siblings is answered with 300, all values, and a context with which a write replaces
//! exactly those.

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;

use tetrarch_model::eventual::{Context, DataType, KeyChange, KeyContent, Vector};
use tetrarch_placement::Right;
use tetrarch_service::ErrorCode;
use tetrarch_service::eventual::{EventualRead, EventualWrite, EventualWriteResult};
use tetrarch_wire::{KV_CONTEXT, KV_RECEIPT, KV_SIBLINGS};

use super::super::access::check_key;
use super::super::idempotency::once;
use super::super::keys::read::{
    Conditions, KeyTarget, PreconditionOutcome, key_address, refuse_content_range,
    reject_unknown_conditions, tag_form,
};
use super::super::keys::write::{location, refuse_encodings};
use super::super::parse::accept::{Accept, Prefer};
use super::super::parse::{content_type, namespace_path};
use super::super::server::body::read_body;
use super::super::server::error::{ErrorExtras, HttpError};
use super::{
    EventualRequest, ack, parse_header, read_query, reject_unsupported, render, write_requests,
};
use crate::parameters::sets;

/// Reads a key.
pub(in super::super) async fn get(
    here: &EventualRequest,
    parts: &Parts,
) -> Result<Response, HttpError> {
    let KeyTarget { key, query, .. } = key_address(&parts.uri, sets::GET_KEY.eventual_names())?;
    refuse_content_range(&parts.headers)?;
    let need = read_query(&query)?;
    let accept = Accept::of(&parts.headers);
    let conditions = Conditions::of(&parts.headers)?;
    let held = here.namespace.get(&key, need.as_ref(), &here.request_ctx.context()).await?;
    let EventualRead { shown, vector } = held;
    if shown.what == KeyContent::Missing {
        return Err(here.missing(&vector));
    }
    let id = here.namespace.id();
    let (form, tag) = (accept.form(render::kind(&shown)), render::tag(id, &shown));
    let modified_ms = render::modified_ms(&shown).unwrap_or(0);
    let mut response = match conditions.evaluate_conditions(tag, form, modified_ms) {
        PreconditionOutcome::Send => render::response(&key, id, &shown, form),
        PreconditionOutcome::NotModified => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            render::headers(response.headers_mut(), id, &shown);
            response
        }
        PreconditionOutcome::Unmet => {
            let more = ErrorExtras { etag: Some(tag), ..ErrorExtras::default() };
            return Err(conditions.unmet(here.facts(&vector, false), more));
        }
    };
    tag_form(&mut response, tag, form);
    Ok(here.read(response, &vector))
}

/// Sets a key.
pub(in super::super) async fn put(
    here: &EventualRequest,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, body) = request.into_parts();
    let KeyTarget { key, query, .. } = key_address(&parts.uri, sets::PUT_KEY.eventual_names())?;
    reject_unknown_conditions(&parts.headers)?;
    refuse_encodings(&parts.headers)?;
    reject_unsupported(&parts, &query)?;
    let (ack, seen) = (ack(&query)?, parse_header::<Context>(&parts.headers, KV_CONTEXT)?);
    let content_type = content_type(&parts.headers)?;
    let accept = Accept::of(&parts.headers);
    let show = Prefer::of(&parts.headers)?.representation;
    if show {
        // The response has what others have written at the same time.
        let namespace = namespace_path(parts.uri.path())?;
        check_key(&here.request_ctx.access, Right::Read, &namespace, &key)?;
    }
    here.namespace.admit(&key)?;
    let limit = here.namespace.limits().value_bytes_max;
    let value = read_body((&parts.headers, body), limit, &here.request_ctx, &here.state).await?;
    let context = here.request_ctx.context_with_idempotency(once(&parts, &value)?);
    let order = EventualWrite { ask: KeyChange::Put { value, content_type }, seen, show, ack };
    let wrote = here.namespace.write(key.clone(), order, &context).await?;
    let mut response = match &wrote.wrote.after {
        Some(after) if show => {
            let form = accept.form(render::kind(after));
            let mut response = render::response(&key, here.namespace.id(), after, form);
            let applied = HeaderValue::from_static("return=representation");
            response.headers_mut().insert("preference-applied", applied);
            response
        }
        _ => empty(),
    };
    if wrote.created && response.status() != StatusCode::MULTIPLE_CHOICES {
        *response.status_mut() = StatusCode::CREATED;
        if let Ok(location) = HeaderValue::from_str(&location(&parts)) {
            response.headers_mut().insert(header::LOCATION, location);
        }
    }
    Ok(here.wrote(response, &wrote))
}

/// Patches the value of a key.
pub(in super::super) async fn patch(
    here: &EventualRequest,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, body) = request.into_parts();
    let KeyTarget { key, query, .. } = key_address(&parts.uri, sets::PATCH_KEY.eventual_names())?;
    reject_unknown_conditions(&parts.headers)?;
    refuse_encodings(&parts.headers)?;
    reject_unsupported(&parts, &query)?;
    let (ack, seen) = (ack(&query)?, parse_header::<Context>(&parts.headers, KV_CONTEXT)?);
    let accept = Accept::of(&parts.headers);
    here.namespace.admit(&key)?;
    let limit = here.namespace.limits().value_bytes_max;
    let body = read_body((&parts.headers, body), limit, &here.request_ctx, &here.state).await?;
    let ask = write_requests::patch(&parts.headers, &body)?;
    let context = here.request_ctx.context_with_idempotency(once(&parts, &body)?);
    let order = EventualWrite { ask, seen, show: true, ack };
    let wrote = here.namespace.write(key.clone(), order, &context).await?;
    let response = match &wrote.wrote.after {
        Some(after) => {
            let form = accept.form(render::kind(after));
            render::response(&key, here.namespace.id(), after, form)
        }
        None => empty(),
    };
    Ok(here.wrote(response, &wrote))
}

/// Deletes a key.
pub(in super::super) async fn delete(
    here: &EventualRequest,
    parts: &Parts,
) -> Result<Response, HttpError> {
    let KeyTarget { key, query, .. } = key_address(&parts.uri, sets::DELETE_KEY.eventual_names())?;
    reject_unknown_conditions(&parts.headers)?;
    reject_unsupported(parts, &query)?;
    let (ack, seen) = (ack(&query)?, parse_header::<Context>(&parts.headers, KV_CONTEXT)?);
    let context = here.request_ctx.context_with_idempotency(once(parts, &[])?);
    let order = EventualWrite { ask: KeyChange::Delete, seen, show: false, ack };
    match here.namespace.delete(key, order, &context).await? {
        Some(wrote) => Ok(here.wrote(empty(), &wrote)),
        None => Err(here.missing(&here.namespace.vector())),
    }
}

fn empty() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

impl EventualRequest {
    /// Returns the error for a key that does not exist, as far as this node knows.
    fn missing(&self, vector: &Vector) -> HttpError {
        let detail = "the key does not exist, as far as this node has heard";
        let failure = HttpError::refused(ErrorCode::KeyNotFound, detail);
        HttpError { facts: Box::new(self.facts(vector, false)), ..failure }
    }

    /// Completes the response to a write: adds its receipt, and the context for the client's next
    /// write.
    fn wrote(&self, mut response: Response, done: &EventualWriteResult) -> Response {
        let wrote = &done.wrote;
        let headers = response.headers_mut();
        let mut put = |name: &'static str, value: String| {
            if let Ok(value) = HeaderValue::try_from(value) {
                headers.insert(name, value);
            }
        };
        put(KV_RECEIPT, wrote.dot.to_string());
        if matches!(self.namespace.data_type(), DataType::Lww | DataType::Mv) {
            let context = Context { namespace: self.namespace.id(), dots: vec![wrote.dot] };
            put(KV_CONTEXT, context.to_string());
            if wrote.siblings > 1 {
                put(KV_SIBLINGS, render::siblings(wrote.siblings));
            }
        }
        // A response without the key shows the client only its own write, and nothing else that is
        // known here.
        let seen = match wrote.after {
            Some(_) => Vector::clone(&wrote.vector),
            None => Vector([(wrote.dot.actor, wrote.dot.counter)].into()),
        };
        self.with_vector_headers(response, &wrote.vector, &seen, wrote.replayed)
    }
}
