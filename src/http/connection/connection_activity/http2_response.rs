//! Sends the response to an HTTP/2 request.
//!
//! Promises: a body goes to the connection in small parts, each when the client has read enough, so
//! that a client that does not read is noticed. A body that fails resets its stream: the client
//! never takes a part of it for the whole.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, ready};

use axum::body::{Body, Bytes};
use axum::http::{Response, StatusCode, header};
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use hyper::body::Body as _;

use crate::limits::{HTTP2_BODY_PART_BYTES, HTTP2_UNREAD_BYTES_MAX};

/// The client has reset the stream or has disconnected, or the body has failed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Broken;

impl From<h2::Error> for Broken {
    fn from(error: h2::Error) -> Self {
        tracing::debug!(%error, "HTTP/2 response ended early");
        Self
    }
}

/// Asks a client that has sent `Expect: 100-continue` for the body.
pub(super) fn send_continue(respond: &mut SendResponse<Bytes>) -> Result<(), Broken> {
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::CONTINUE;
    Ok(respond.send_informational(response)?)
}

/// Sends the head of a response. Returns its body and the stream for it, unless it is empty.
pub(super) fn send_head(
    respond: &mut SendResponse<Bytes>,
    response: Response<Body>,
) -> Result<Option<(Body, SendStream<Bytes>)>, Broken> {
    let (mut head, body) = response.into_parts();
    // HTTP/2 forbids the headers that concern a connection.
    if head.headers.remove(header::CONNECTION).is_some() {
        head.headers.remove(header::UPGRADE);
    }
    let is_empty = body.is_end_stream();
    if !is_empty && let Some(length) = body.size_hint().exact() {
        head.headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
    }
    let stream = respond.send_response(Response::from_parts(head, ()), is_empty)?;
    Ok((!is_empty).then_some((body, stream)))
}

/// The stream of a body that is being sent.
pub(super) struct Unfinished {
    pub(super) stream: SendStream<Bytes>,
    /// The code with which it is reset when it is dropped, in place of the library's choice.
    pub(super) reset: Option<Reason>,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(reason) = self.reset {
            self.stream.send_reset(reason);
        }
    }
}

/// Sends a body. At each step `record` is told the length of the data that is being sent, or 0.
pub(super) async fn send_body(
    mut body: Body,
    stream: &mut SendStream<Bytes>,
    record: impl Fn(usize),
) -> Result<(), Broken> {
    loop {
        let next = poll_fn(|cx| {
            if stream.poll_reset(cx).is_ready() {
                return Poll::Ready(Err(Broken));
            }
            record(0);
            Pin::new(&mut body).poll_frame(cx).map(Ok)
        });
        let mut data = match next.await? {
            None => return Ok(stream.send_data(Bytes::new(), true)?),
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => data,
                Err(last) => {
                    return Ok(stream.send_trailers(last.into_trailers().unwrap_or_default())?);
                }
            },
            Some(Err(_)) => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Err(Broken);
            }
        };
        let length = data.len();
        while !data.is_empty() {
            record(length);
            capacity_left(stream).await?;
            let mut part = data.split_to(data.len().min(HTTP2_BODY_PART_BYTES));
            if length > 2 * HTTP2_UNREAD_BYTES_MAX && data.len() < HTTP2_UNREAD_BYTES_MAX {
                // Nobody notices if the last parts stay unread, so they must not keep all of long data in memory.
                part = Bytes::copy_from_slice(&part);
            }
            let is_last = data.is_empty() && body.is_end_stream();
            stream.send_data(part, is_last)?;
            if is_last {
                record(0);
                return Ok(());
            }
        }
    }
}

/// Waits until a stream may send. Only one byte is reserved: what a waiting stream reserves of the
/// connection's window is missing for the others.
async fn capacity_left(stream: &mut SendStream<Bytes>) -> Result<(), Broken> {
    stream.reserve_capacity(1);
    poll_fn(|cx| {
        while stream.capacity() == 0 {
            ready!(stream.poll_capacity(cx)).ok_or(Broken)??;
        }
        Poll::Ready(Ok(()))
    })
    .await
}
