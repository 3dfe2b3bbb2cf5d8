//! Keeps a request within its client's rights after it was admitted.
//!
//! Promises: data is sent only if the client still had its rights after the data was read; a stream is
//! checked before each chunk, and breaks off. The response to a write is never replaced, since the write may
//! have taken effect: the service checks the rights before each attempt.

use std::io;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::{BoxFuture, Shared};
use futures_util::{FutureExt, Stream, StreamExt};

use super::unavailable;
use crate::ApiState;
use crate::request::concurrency_limits::LimitClass;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::route::{KEYS_ROUTE, RouteEntry};
use tetrarch_runtime::WhenWoken;
use tetrarch_service::{Admission, Service, ServiceError};

/// Handles a request as long as its client may do what it could at the start. After that a stream breaks
/// off, a read is refused, and so is the rest of a body that is executed while it arrives.
pub(crate) async fn serve_while_allowed<F: Future<Output = Response>>(
    state: &ApiState,
    entry: Option<&RouteEntry>,
    request_ctx: RequestContext,
    request: Request,
    serve: impl FnOnce(RequestContext, Request) -> F,
) -> Response {
    let path = entry.map_or("", |entry| entry.path);
    let is_read =
        request.method().is_safe() || ["/export", "/check"].iter().any(|end| path.ends_with(end));
    // A scan can be streamed.
    let may_last = entry.is_some_and(|entry| entry.limit_class == LimitClass::Own)
        || (is_read && path == KEYS_ROUTE);
    if !is_read && !may_last {
        return serve(request_ctx, request).await;
    }
    let rights = Rights {
        service: state.service.clone(),
        admission: request_ctx.admission.clone(),
        is_watch: path.ends_with("/watch"),
    };
    let serve = |request| serve(request_ctx.clone(), request);
    let served = if may_last {
        serve_lasting(&rights, is_read, request, serve).await
    } else {
        Ok(serve(request).await)
    };
    let checked = match served {
        Ok(response) if is_read => rights.check().await.map(|()| response).map_err(HttpError::from),
        other => other,
    };
    checked.unwrap_or_else(|refusal| refusal.response(state, &request_ctx))
}

/// Returns the result of a read, if its client still has its rights.
pub(crate) fn if_still_allowed(
    result: Result<Response, HttpError>,
    state: &ApiState,
    request_ctx: &RequestContext,
) -> Result<Response, HttpError> {
    state.service.check_admission(&request_ctx.admission)?;
    result
}

async fn serve_lasting<F: Future<Output = Response>>(
    rights: &Rights,
    is_read: bool,
    request: Request,
    serve: impl FnOnce(Request) -> F,
) -> Result<Response, HttpError> {
    let ended = rights.service.admission_ended(rights.admission.clone()).boxed().shared();
    let guard = |body| Body::from_stream(rights.clone().chunks_until(ended.clone(), body));
    let request = if is_read { request } else { request.map(guard) };
    let response = tokio::select! {
        biased;
        response = serve(request) => response,
        () = ended.clone(), if is_read => {
            // The repetition gets the result that is right for the client now.
            return Err(unavailable("the permissions of this client have changed: retry the request"));
        }
    };
    let is_stream = response.body().size_hint().exact().is_none();
    Ok(if is_stream { response.map(guard) } else { response })
}

/// The rights with which a request was admitted.
#[derive(Clone)]
struct Rights {
    service: Service,
    admission: Admission,
    is_watch: bool,
}

impl Rights {
    /// Checks that the client may get the data that was read before.
    async fn check(&self) -> Result<(), ServiceError> {
        if self.is_watch {
            self.service.wait_for_catalog_of_changes().await?;
        }
        self.service.check_admission(&self.admission)
    }

    /// Returns the chunks of a body. They end with an error once the rights have ended, so that a part is
    /// never taken for the whole.
    fn chunks_until(
        self,
        ended: Shared<BoxFuture<'static, ()>>,
        body: Body,
    ) -> impl Stream<Item = Result<Bytes, axum::Error>> + use<> {
        let mut chunks = body.into_data_stream();
        async_stream::stream! {
            let mut ended = WhenWoken::new(ended);
            loop {
                let chunk = tokio::select! {
                    biased;
                    () = &mut ended => break,
                    chunk = chunks.next() => chunk,
                };
                let Some(chunk) = chunk else { return };
                if self.check().await.is_err() {
                    break;
                }
                yield chunk;
            }
            drop(chunks);
            yield Err(axum::Error::new(io::Error::other("the client may no longer make this request")));
        }
    }
}
