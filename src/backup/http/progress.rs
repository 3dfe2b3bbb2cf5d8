//! Ends a request when its bytes stop moving, however long it has run.
//!
//! The progress of a response is seen as it arrives. That of a request is seen only until its bytes are in a
//! buffer, so the wait for the response includes the time in which a slow line drains the buffers.

use std::error::Error;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::Method;
use hyper::body::{Body, Frame, SizeHint};
use object_store::client::HttpError;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Request, Response, fatal, transient};
use crate::limits::{
    ANSWER_BYTES_MAX, BUFFERED_BYTES_MAX, BUFFERED_BYTES_PER_SECOND_MIN, OBJECT_BYTES_MAX,
    REQUEST_WAIT_MAX, SEND_BYTES,
};

/// The body of a request, which notes when the connection takes its bytes.
#[derive(Debug)]
pub(super) struct WatchedBody {
    rest: Bytes,
    /// When the bytes that were taken have arrived, on the slowest line.
    drained: Arc<Mutex<Instant>>,
}

fn time_to_drain(bytes: usize) -> Duration {
    Duration::from_secs(u64::try_from(bytes).unwrap_or(u64::MAX)) / BUFFERED_BYTES_PER_SECOND_MIN
}

impl Body for WatchedBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let length = self.rest.len().min(SEND_BYTES);
        if length == 0 {
            return Poll::Ready(None);
        }
        let (part, now) = (self.rest.split_to(length), Instant::now());
        let mut drained = self.drained.lock();
        let due = now.max(*drained) + time_to_drain(length);
        *drained = due.min(now + time_to_drain(BUFFERED_BYTES_MAX));
        Poll::Ready(Some(Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(u64::try_from(self.rest.len()).unwrap_or(u64::MAX))
    }
}

/// Sends a request with `send`, and reads the whole response.
pub(super) async fn exchange<B, F>(
    request: Request,
    send: impl FnOnce(hyper::Request<WatchedBody>) -> F,
) -> Result<Response, HttpError>
where
    F: Future<Output = Result<hyper::Response<B>, HttpError>>,
    B: Body<Data = Bytes, Error: Error + Send + Sync + 'static> + Unpin,
{
    let stalled = || transient(format!("no progress for {} s", REQUEST_WAIT_MAX.as_secs()));
    let is_get = request.method() == Method::GET;
    let drained = Arc::new(Mutex::new(Instant::now()));
    let deadline = || *drained.lock() + REQUEST_WAIT_MAX;
    let mut sent =
        pin!(send(request.map(|rest| WatchedBody { rest, drained: Arc::clone(&drained) })));
    let (head, mut body) = loop {
        match timeout_at(deadline(), &mut sent).await {
            Ok(response) => break response?.into_parts(),
            Err(_elapsed) if deadline() <= Instant::now() => return Err(stalled()),
            Err(_elapsed) => {}
        }
    };
    let is_object = is_get && head.status.is_success();
    let limit = if is_object { OBJECT_BYTES_MAX } else { ANSWER_BYTES_MAX };
    let mut content = BytesMut::new();
    while let Some(frame) =
        timeout(REQUEST_WAIT_MAX, body.frame()).await.map_err(|_elapsed| stalled())?
    {
        let Ok(part) = frame.map_err(transient)?.into_data() else { continue };
        let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        if announced.saturating_add(content.len() + part.len()) > limit {
            return Err(fatal(format!("the response has more than {limit} bytes")));
        }
        content.extend_from_slice(&part);
    }
    Ok(Response::from_parts(head, content.freeze()))
}
