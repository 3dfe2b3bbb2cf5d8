//! Keeps a browser's `EventSource` alive across the errors of a watch.
//!
//! An `EventSource` reconnects after a stream has ended, but closes for good at any status other than 200. So an error
//! that a reconnect can mend is sent as a short stream:
//!
//! ```text
//!   temporary error    event: end (unavailable)                  it resumes from its last event id
//!   useless event id   event: end (too_slow), and event: reset   it gets another id, or none to load all keys again
//! ```
//!
//! Promises: other clients, and permanent errors, keep their status. Metrics and the audit log have the real one.

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use serde_json::json;

use super::limits::PROBLEM_BYTES_MAX;
use super::{RETRY_MS, SSE, stream_response};
use crate::request::cors::{ChosenOrigins, allow_origin};
use crate::request::parameters::query::INITIAL;
use crate::request::parse::{Query, text_header};
use tetrarch_service::ErrorCode;
use tetrarch_wire::Problem;

/// A watch request of an `EventSource`.
#[derive(Debug)]
pub(crate) struct EventSource {
    last_event_id: Option<String>,
    has_initial: bool,
    /// The origin of its page, if that is a chosen one.
    origin: Option<HeaderValue>,
}

impl EventSource {
    /// Recognizes the request by the two headers that the HTML standard gives it.
    pub(crate) fn of(request: &Request, origins: &ChosenOrigins) -> Option<Box<Self>> {
        let (uri, headers) = (request.uri(), request.headers());
        let (_, route) = uri.path().strip_prefix("/v1/ns/")?.split_once('/')?;
        let is_it = route == "watch"
            && request.method() == Method::GET
            && headers.get(header::ACCEPT)? == SSE
            && headers.get(header::CACHE_CONTROL)? == "no-cache";
        is_it.then_some(())?;
        let last_event_id = text_header(headers, "last-event-id").ok()?;
        Some(Box::new(Self {
            last_event_id: last_event_id.filter(|id| !id.is_empty()).map(str::to_owned),
            has_initial: Query::any(uri.query()).flag(&INITIAL).ok()?,
            origin: origins.find(headers).cloned(),
        }))
    }

    /// Replaces an error that a reconnect can mend.
    pub(crate) async fn adapt(self, response: Response) -> Response {
        if response.status().is_success() {
            return response;
        }
        let (head, body) = response.into_parts();
        let body = to_bytes(body, PROBLEM_BYTES_MAX).await.unwrap_or_default();
        let problem = serde_json::from_slice::<Problem>(&body).ok();
        let Some(events) = problem.and_then(|problem| self.events(head.status, &problem)) else {
            return Response::from_parts(head, Body::from(body));
        };
        let mut response = stream_response(Body::from(events), true);
        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(connection) = head.headers.get(header::CONNECTION) {
            headers.insert(header::CONNECTION, connection.clone());
        }
        if let Some(origin) = self.origin {
            allow_origin(&mut response, origin);
        }
        response
    }

    fn events(&self, status: StatusCode, problem: &Problem) -> Option<String> {
        let end = |reason: &str, cursor: Option<&String>| {
            let data =
                json!({"type": "end", "reason": reason, "cursor": cursor, "problem": problem});
            format!("retry: {RETRY_MS}\n\nevent: end\ndata: {data}\n\n")
        };
        let is_useless = status == StatusCode::GONE
            || problem.restart.is_some()
            || problem.code == ErrorCode::InvalidCursor.as_str();
        if !is_useless || self.last_event_id.is_none() {
            let is_temporary = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
            return is_temporary.then(|| end("unavailable", self.last_event_id.as_ref()));
        }
        // A page without `initial=1` reads the keys again, and `now` would miss the changes until it reconnects.
        let id = if self.has_initial { "" } else { problem.restart.as_deref().unwrap_or("start") };
        let reset = json!({"type": "reset"});
        Some(format!("{}event: reset\nid: {id}\ndata: {reset}\n\n", end("too_slow", None)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::error::{problem, status};
    use tetrarch_service::Outcome;

    /// Returns the status, and the lines with the types and ids of events.
    async fn adapted(query: &str, headers: &[(&str, &str)], code: ErrorCode) -> (u16, String) {
        let mut request = Request::get(format!("/v1/ns/a/watch?{query}")).header("accept", SSE);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let mut problem = problem(code, String::new(), Outcome::NotApplied, String::new());
        problem.restart = (code == ErrorCode::HistoryTrimmed).then(|| "after".to_owned());
        let mut response = Response::new(Body::from(json!(problem).to_string()));
        *response.status_mut() = status(code);
        let request = request.body(Body::empty()).unwrap();
        if let Some(source) = EventSource::of(&request, &ChosenOrigins::default()) {
            response = source.adapt(response).await;
        }
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        let lines = str::from_utf8(&body).unwrap().lines();
        let lines = lines.filter(|line| line.starts_with("event") || line.starts_with("id"));
        (status, Vec::from_iter(lines).join(","))
    }

    #[tokio::test]
    async fn only_errors_that_a_reconnect_mends_become_events() {
        let resumed = [("cache-control", "no-cache"), ("last-event-id", "c")];
        let (first, program) = resumed.split_at(1);
        let reset = |id| (200, format!("event: end,event: reset,id: {id}"));
        for (query, headers, code, expected) in [
            ("", first, ErrorCode::Unavailable, (200, "event: end".to_owned())),
            ("", &resumed, ErrorCode::Overloaded, (200, "event: end".to_owned())),
            ("initial=1", &resumed, ErrorCode::HistoryTrimmed, reset("")),
            ("", &resumed, ErrorCode::HistoryTrimmed, reset("after")),
            ("", &resumed, ErrorCode::InvalidCursor, reset("start")),
            ("since=c", first, ErrorCode::HistoryTrimmed, (410, String::new())),
            ("", &resumed, ErrorCode::Unauthenticated, (401, String::new())),
            ("", program, ErrorCode::Unavailable, (503, String::new())),
            ("", program, ErrorCode::HistoryTrimmed, (410, String::new())),
        ] {
            assert_eq!(
                adapted(query, headers, code).await,
                expected,
                "{query} {headers:?} {code:?}"
            );
        }
    }
}
