//! HTTP/2: which endpoints speak it, and which errors prove that a node did not begin a request.
//!
//! Why it exists: many proxies speak only HTTP/1.1. They close a
//! connection that begins with HTTP/2, and the client could not tell this from a lost response. So
//! the client first sends an endpoint a request that changes nothing.
//!
//! Promises: an endpoint that has never spoken HTTP/2 gets all other requests over HTTP/1.1. A
//! request that the client gives up leaves the connection to the others.

use std::collections::HashMap;
use std::error::Error;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::http_client::{ConnectionOptions, HttpClient, SendError};
use super::messages::Request;
use crate::limits;
use tetrarch_runtime::{Clock, Instant};

/// The version of HTTP with which a client sends its requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.1, with a connection for each request that is under way.
    #[default]
    Http1,
    /// HTTP/2, with or without TLS, with one connection to each endpoint: cheaper when an application sends many
    /// requests at the same time.
    ///
    /// The client uses HTTP/1.1 for an endpoint that does not speak HTTP/2. It finds this out with a
    /// request that changes nothing, before any other.
    ///
    /// Requests that wait at the node always use HTTP/1.1: watches and other streams, and waits for
    /// a lock or for an earlier write. A connection carries only so many of these.
    Http2,
}

/// Whether an endpoint speaks HTTP/2.
#[derive(Clone, Copy, Debug, Default)]
enum Support {
    #[default]
    Unknown,
    /// A call is finding out.
    Checking,
    Present,
    /// It does not; the next check is not before this moment.
    Absent(Instant),
}

/// The HTTP/2 connections of a client.
#[derive(Debug)]
pub(super) struct Http2 {
    http: HttpClient,
    endpoints: Mutex<HashMap<String, Arc<watch::Sender<Support>>>>,
}

impl Http2 {
    pub(super) fn new(connections: &ConnectionOptions) -> Self {
        Self { http: HttpClient::new(connections, HttpVersion::Http2), endpoints: Mutex::default() }
    }

    /// Returns the HTTP client for an endpoint that speaks HTTP/2, and `None` for any other. Checks
    /// the endpoint if necessary, or waits for the check of another call, for at most `within`.
    ///
    /// # Errors
    ///
    /// When no connection to the endpoint could be established.
    pub(super) async fn client_for(
        &self,
        endpoint: &str,
        within: Duration,
        clock: &dyn Clock,
    ) -> Result<Option<&HttpClient>, SendError> {
        let support = self.support(endpoint);
        let now = clock.now();
        let must_check = support.send_if_modified(|support| {
            let checking = match *support {
                Support::Unknown => Support::Checking,
                // Meanwhile the other calls continue over HTTP/1.1.
                Support::Absent(until) if until <= now => {
                    Support::Absent(now + limits::CLIENT_HTTP2_RETRY)
                }
                Support::Checking | Support::Present | Support::Absent(_) => return false,
            };
            *support = checking;
            true
        });
        if must_check {
            // The end of the check wakes the calls that wait for it, also when this call is given up.
            let mut found = DropGuard::new(Support::Unknown, |found| {
                support.send_replace(found);
            });
            // Any response will do: it came over HTTP/2.
            let request = Request::new(Method::HEAD, format!("{endpoint}/readyz"));
            let response = self.http.send(request.timeout(within)).await;
            *found = match response {
                Ok(_) => Support::Present,
                Err(error) if error.is_connect() && !error.is_other_protocol() => {
                    return Err(error);
                }
                Err(_) => Support::Absent(clock.now() + limits::CLIENT_HTTP2_RETRY),
            };
        }
        let mut result = support.subscribe();
        let result = result.wait_for(|support| !matches!(support, Support::Checking));
        let result = tokio::time::timeout(within, result).await;
        let is_present = matches!(result, Ok(Ok(support)) if matches!(*support, Support::Present));
        Ok(is_present.then_some(&self.http))
    }

    /// Records that a connection to an endpoint broke or could not be established: a proxy may
    /// answer there soon.
    pub(super) fn forget(&self, endpoint: &str) {
        if let Some(support) = self.endpoints.lock().get(endpoint) {
            support.send_if_modified(|support| {
                let is_present = matches!(support, Support::Present);
                if is_present {
                    *support = Support::Unknown;
                }
                is_present
            });
        }
    }

    fn support(&self, endpoint: &str) -> Arc<watch::Sender<Support>> {
        let mut endpoints = self.endpoints.lock();
        if let Some(support) = endpoints.get(endpoint) {
            return Arc::clone(support);
        }
        Arc::clone(endpoints.entry(endpoint.to_owned()).or_default())
    }
}

/// Whether the node reported that it did not begin the request: it refused the stream, or it closed
/// the connection and named an earlier request as the last one.
pub(super) fn is_not_begun(error: &SendError) -> bool {
    let mut cause = error.source();
    while let Some(deeper) = cause {
        if let Some(error) = deeper.downcast_ref::<h2::Error>() {
            let is_refused = error.is_reset() && error.reason() == Some(h2::Reason::REFUSED_STREAM);
            // h2 gives this error only to requests after the last one that the node names.
            return error.is_remote() && (is_refused || error.is_go_away());
        }
        cause = deeper.source();
    }
    false
}
