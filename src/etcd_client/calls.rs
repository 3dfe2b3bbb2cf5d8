//! A gRPC call as an HTTP request and its response, without a connection.
//!
//! Why it exists: the load generator sends its calls over the connections that it uses for every store.

use std::fmt::Display;

use bytes::{Buf, Bytes};
use hyper::header::{self, HeaderValue};
use hyper::http::uri::PathAndQuery;
use hyper::{HeaderMap, Response, Uri};
use prost::Message;

use crate::messages::Request;
use crate::{Code, Status, frames};

/// Returns the status of a call whose outcome is unknown.
pub(crate) fn broken(error: impl Display) -> Status {
    Status::new(Code::UNAVAILABLE, error.to_string())
}

/// Returns the head of a call to the server with this base URL.
///
/// # Errors
///
/// When the URL has no scheme.
pub fn head<Q: Request>(url: &Uri) -> Result<hyper::Request<()>, Status> {
    let (mut parts, mut request) = (url.clone().into_parts(), hyper::Request::new(()));
    parts.path_and_query = Some(PathAndQuery::from_static(Q::PATH));
    *request.uri_mut() = Uri::from_parts(parts).map_err(broken)?;
    *request.method_mut() = hyper::Method::POST;
    let headers = request.headers_mut();
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    Ok(request)
}

/// Returns the frame of a request.
pub fn body(request: &impl Request) -> Bytes {
    let mut frame = Vec::new();
    frames::write(request, &mut frame);
    frame.into()
}

/// Decodes the only message of a complete response, without copying its byte strings.
///
/// # Errors
///
/// The status of the server, or `UNAVAILABLE` for a malformed response.
pub fn message<M: Message + Default>(
    response: Response<Bytes>,
    trailers: Option<&HeaderMap>,
) -> Result<M, Status> {
    // After an immediate refusal, the headers contain the status.
    Status::of(response.headers()).unwrap_or_else(|| final_status(trailers))?;
    let mut frame = response.into_body();
    if frames::length(&frame, frame.len()) != Ok(Some(frame.len())) {
        return Err(broken("the response is malformed"));
    }
    frame.advance(frames::PREFIX_BYTES);
    frames::decode(frame).map_err(broken)
}

/// Returns how a call with these trailers has ended.
pub(crate) fn final_status(trailers: Option<&HeaderMap>) -> Result<(), Status> {
    let status = trailers.and_then(Status::of);
    status.unwrap_or_else(|| Err(broken("the stream has ended without a status")))
}
