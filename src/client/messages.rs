//! An HTTP request of the client, and the response to it.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Either, Full};
use hyper::Method;
use hyper::body::{Body, Incoming};
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Builder;
use percent_encoding::percent_decode_str;
use tokio::time::Instant;
use url::Url;

use super::connections::RequestBody;
use super::http_client::SendError;
use crate::limits;
use tetrarch_wire::AUTH_PATH;

/// A request under construction. An invalid URL or header is reported when it is sent.
#[derive(Debug)]
pub(super) struct Request {
    head: Builder,
    url: String,
    body: Option<RequestBody>,
    /// The time for the request and the whole response.
    pub(super) timeout: Option<Duration>,
}

impl Request {
    pub(super) fn new(method: Method, url: String) -> Self {
        Self { head: Builder::new().method(method), url, body: None, timeout: None }
    }

    pub(super) fn header<N, V>(self, name: N, value: V) -> Self
    where
        N: TryInto<HeaderName, Error: Into<hyper::http::Error>>,
        V: TryInto<HeaderValue, Error: Into<hyper::http::Error>>,
    {
        Self { head: self.head.header(name, value), ..self }
    }

    pub(super) fn body(self, body: RequestBody) -> Self {
        Self { body: Some(body), ..self }
    }

    pub(super) fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Returns the request as it is sent. With `protects_tokens`, one that has or asks for a token uses TLS.
    pub(super) fn finish(
        self,
        protects_tokens: bool,
    ) -> Result<hyper::Request<RequestBody>, SendError> {
        let mut url = Url::parse(&self.url).map_err(SendError::invalid)?;
        let body = self.body.unwrap_or_default();
        let mut request = self.head.body(body).map_err(SendError::invalid)?;
        if let Some(credentials) = take_credentials(&mut url) {
            request.headers_mut().entry(AUTHORIZATION).or_insert(credentials);
        }
        let carries_token = request.headers().contains_key(AUTHORIZATION)
            || (request.method() == Method::POST && url.path().contains(AUTH_PATH));
        if protects_tokens && carries_token && url.scheme() == "http" {
            url.set_scheme("https").expect("each URL with http can have https");
        }
        *request.uri_mut() = String::from(url).try_into().map_err(SendError::invalid)?;
        Ok(request)
    }
}

/// Removes the user and the password from a URL, and returns them as the header of basic authentication.
fn take_credentials(url: &mut Url) -> Option<HeaderValue> {
    if url.username().is_empty() && url.password().is_none() {
        return None;
    }
    let encoded = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    let credentials: Vec<u8> = percent_decode_str(&encoded).collect();
    url.set_username("").expect("a URL with credentials has a host");
    url.set_password(None).expect("a URL with credentials has a host");
    let text = format!("Basic {}", BASE64_STANDARD.encode(credentials));
    let mut header = HeaderValue::try_from(text).expect("Base64 is a valid header value");
    header.set_sensitive(true);
    Some(header)
}

/// A response whose body is not read yet.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) body: ResponseBody,
}

/// The body of a response from a socket, or from a simulated node.
type Frames = Either<Incoming, Full<Bytes>>;

impl Response {
    pub(super) fn new(response: hyper::Response<Frames>, deadline: Option<Instant>) -> Self {
        let (head, frames) = response.into_parts();
        let body = ResponseBody { frames, deadline };
        Self { status: head.status.as_u16(), headers: head.headers, body }
    }
}

/// The body of a response, which must end within the time of its request.
#[derive(Debug)]
pub(super) struct ResponseBody {
    frames: Frames,
    deadline: Option<Instant>,
}

impl ResponseBody {
    /// Returns the next bytes; `None` at the end.
    pub(super) async fn chunk(&mut self) -> Result<Option<Bytes>, SendError> {
        while let Some(frame) = before(self.deadline, self.frames.frame()).await? {
            if let Ok(chunk) = frame.map_err(SendError::Body)?.into_data() {
                return Ok(Some(chunk));
            }
        }
        Ok(None)
    }

    /// Reads the body to its end; of an error's body at most the size limit of a problem document.
    pub(super) async fn read(mut self, status: u16) -> Result<Bytes, SendError> {
        let mut body = BytesMut::new();
        while let Some(chunk) = self.chunk().await? {
            if body.is_empty() && self.frames.is_end_stream() {
                return Ok(chunk);
            }
            body.extend_from_slice(&chunk);
            if status >= 400 && body.len() > limits::PROBLEM_BYTES_MAX {
                break;
            }
        }
        Ok(body.freeze())
    }
}

/// Awaits a step of a request until the request's deadline, if it has one.
pub(super) async fn before<T>(
    deadline: Option<Instant>,
    step: impl Future<Output = T>,
) -> Result<T, SendError> {
    let Some(deadline) = deadline else { return Ok(step.await) };
    tokio::time::timeout_at(deadline, step).await.map_err(|_elapsed| SendError::TimedOut)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn get(url: &str) -> Request {
        Request::new(Method::GET, url.to_owned())
    }

    #[test]
    fn credentials_of_a_url_become_a_header() {
        let request = get("http://ada:a%40b@node-1:7101/v1/time").finish(false).unwrap();
        assert_eq!(request.uri(), "http://node-1:7101/v1/time");
        assert_eq!(request.headers()[AUTHORIZATION], "Basic YWRhOmFAYg==");
    }

    #[test]
    fn only_a_request_with_a_protected_token_changes_to_tls() {
        let url = "http://node-1:7101/v1/time";
        let with_token = || get(url).header(AUTHORIZATION, "Bearer t");
        assert_eq!(with_token().finish(true).unwrap().uri(), "https://node-1:7101/v1/time");
        assert_eq!(with_token().finish(false).unwrap().uri(), url);
        assert_eq!(get(url).finish(true).unwrap().uri(), url);
    }

    #[test]
    fn request_with_a_token_and_without_a_scheme_is_not_sent() {
        let request = get("node-1:7101/readyz").header(AUTHORIZATION, "Bearer t");
        assert_matches!(request.finish(true), Err(SendError::Invalid(_)));
    }

    #[test]
    fn request_with_an_invalid_header_is_not_sent() {
        let request = get("http://node-1").header("if-match", "a\nb");
        assert_matches!(request.finish(false), Err(SendError::Invalid(_)));
    }
}
