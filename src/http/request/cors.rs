//! Lets the web pages of chosen origins use a node from a browser (CORS).
//!
//! Promises: without a chosen origin no response has a header of CORS. A page never gets the rights of
//! the browser's client certificate: it must send a token itself.

use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::limits::CORS_PREFLIGHT_SECONDS;

/// The origins whose pages may use this node, such as `https://app.example`.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChosenOrigins(Vec<String>);

impl From<Vec<String>> for ChosenOrigins {
    fn from(origins: Vec<String>) -> Self {
        Self(origins)
    }
}

impl ChosenOrigins {
    /// Returns the origin of the page that sends a request, if it is a chosen one.
    pub(crate) fn find<'a>(&self, headers: &'a HeaderMap) -> Option<&'a HeaderValue> {
        if self.0.is_empty() {
            return None;
        }
        let mut origins = headers.get_all(header::ORIGIN).iter();
        let origin = origins.next().filter(|_| origins.next().is_none())?;
        self.0.iter().any(|chosen| origin == chosen.as_str()).then_some(origin)
    }
}

/// Returns the response to a browser that asks whether a page may send a request; `None` for any other
/// request.
pub(crate) fn preflight(method: &Method, headers: &HeaderMap) -> Option<Response> {
    if *method != Method::OPTIONS || !headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD) {
        return None;
    }
    let mut response = StatusCode::NO_CONTENT.into_response();
    let allowed = response.headers_mut();
    let methods = HeaderValue::from_static("GET, HEAD, PUT, PATCH, POST, DELETE");
    allowed.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
    // Repeated one by one: `*` does not contain `Authorization`.
    if let Some(asked) = headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        allowed.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, asked.clone());
    }
    allowed.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from(CORS_PREFLIGHT_SECONDS));
    Some(response)
}

/// Lets the page of this origin read a response with all its headers.
pub(crate) fn allow_origin(response: &mut Response, origin: HeaderValue) {
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    headers.append(header::VARY, HeaderValue::from_static("origin"));
}
