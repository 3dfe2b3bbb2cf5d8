//! Export and import of eventual namespaces between clusters.
//!
//! Promises: memory holds only the data in transit, and a transfer without progress fails after a
//! time limit. An import may be retried any number of times, so the caller starts over after an
//! error.
//!
//! ```no_run
//! # mod tetrarch { pub use ::tetrarch_client as client; pub use ::{tetrarch_runtime as runtime, tetrarch_wire as wire}; }
//! use tetrarch::client::{Client, ClientError};
//!
//! /// Copies into `to` the writes that only `from` has.
//! # async fn tour(from: Client, to: Client) -> Result<(), ClientError> {
//! let since = to.vector("carts").await?.vector;
//! let with_requests = from.exports_requests().await? && to.exports_requests().await?;
//! let copy = from.export_copy("carts", Some(&since), with_requests).await?;
//! let came = to.import_copy("carts", copy.into_stream()).await?;
//! println!("{} writes were new", came.applied);
//! # Ok(()) }
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http_body_util::StreamBody;
use hyper::Method;
use hyper::body::Frame;
use hyper::header::AUTHORIZATION;

use super::call::{Call, Repeat};
use super::connections::request_body;
use super::encoding::{Query, segment};
use super::error::reason;
use super::messages::{Request, ResponseBody};
use super::retry::{Answer, connection_error, timeout_error};
use super::{Client, ClientError};
use crate::limits;
use tetrarch_types::Vector;
use tetrarch_wire::{
    CHANGES_TYPE, CLUSTER_PATH, COPY_TYPE, ImportView, KV_CLUSTER, ROWS_TYPE, VectorView,
};

/// The stream of an export. It is complete when it contains its end marker, which the importing
/// node checks.
#[derive(Debug)]
pub struct Copy {
    response: ResponseBody,
    endpoint: String,
}

impl Copy {
    fn of(answer: Answer, content_type: &str) -> Result<Self, ClientError> {
        answer.check_type(content_type)?;
        let Answer { stream, endpoint, status, .. } = answer;
        let Some(response) = stream else { return Err(ClientError::Strange { endpoint, status }) };
        Ok(Self { response, endpoint })
    }

    /// The next bytes; `None` at the end of the response.
    ///
    /// # Errors
    ///
    /// When the connection broke, or no data came within the time limit.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        let next = tokio::time::timeout(limits::CLIENT_COPY_SILENCE_MAX, self.response.chunk());
        let next = next.await.map_err(|_elapsed| timeout_error(&self.endpoint))?;
        next.map_err(|error| connection_error(&self.endpoint, &error))
    }

    /// Converts the export into a stream of its bytes.
    pub fn into_stream(
        mut self,
    ) -> impl Stream<Item = Result<Bytes, ClientError>> + Send + 'static {
        async_stream::try_stream! {
            while let Some(bytes) = self.next().await? {
                yield bytes;
            }
        }
    }
}

/// Whether a replica with the vector `has` lacks writes that `other` covers; `None` if either text
/// is not a vector.
pub fn lacks(has: &str, other: &str) -> Option<bool> {
    let (has, other) = (has.parse::<Vector>().ok()?, other.parse::<Vector>().ok()?);
    Some(!has.includes(&other))
}

impl Client {
    /// Returns a client whose vectors, exports, rows and changes are those of this node; the node that gets
    /// the request relays them. That needs the permission `admin` for the cluster.
    #[must_use]
    pub fn relayed_to(self, node: u64) -> Self {
        Self { relayed_to: Some(node), ..self }
    }

    /// Returns the query of a path that a node can relay.
    fn relayed(&self, path: String) -> Query {
        let mut query = Query::after(path);
        if let Some(node) = self.relayed_to {
            query.add("node", node.to_string());
        }
        query
    }

    /// The version vector of a node: the writes that it has received.
    ///
    /// # Errors
    ///
    /// When no endpoint answered within the timeout, or the request was refused.
    pub async fn vector(&self, ns: &str) -> Result<VectorView, ClientError> {
        let query = self.relayed(format!("/v1/ns/{}/vector", segment(ns)));
        self.call(Call::read(query.path())).await?.json()
    }

    /// Returns whether the cluster exports and imports idempotency records. It does once its upgrade from release 0.6.0 is
    /// finalized.
    ///
    /// # Errors
    ///
    /// As [`Client::vector`].
    pub async fn exports_requests(&self) -> Result<bool, ClientError> {
        Ok(self.cluster_time().await?.exports_requests())
    }

    /// Exports a node's writes, without those that the vector `since` covers.
    ///
    /// `with_requests` adds their idempotency records, with which the receiver takes back a request that both clusters
    /// have executed. Both must [support them](Client::exports_requests).
    ///
    /// # Errors
    ///
    /// As [`Client::vector`].
    pub async fn export_copy(
        &self,
        ns: &str,
        since: Option<&str>,
        with_requests: bool,
    ) -> Result<Copy, ClientError> {
        let mut query = self.relayed(format!("/v1/ns/{}/export", segment(ns)));
        if let Some(since) = since {
            query.add("since", since);
        }
        // Without it, a node of 0.6.0 leaves out the lengths of TTLs and the records of counter resets.
        query.add("extended", "1");
        if with_requests {
            query.add("requests", "1");
        }
        let call = Call::new(Method::POST, query.path(), Repeat::Free).stream();
        Copy::of(self.call(call).await?, COPY_TYPE)
    }

    /// The rows of a group, for a backup. A node without a replica relays them.
    ///
    /// # Errors
    ///
    /// As [`Client::vector`].
    pub async fn group_rows(&self, group: u64) -> Result<Copy, ClientError> {
        let query = self.relayed(format!("{CLUSTER_PATH}/groups/{group}/rows"));
        let call = Call::read(query.path()).stream();
        Copy::of(self.call(call).await?, ROWS_TYPE)
    }

    /// The changes of a group after an index, for a backup.
    ///
    /// # Errors
    ///
    /// When the node does not answer, or no longer has all of them (`view_gone`).
    pub async fn group_changes(&self, group: u64, after: u64) -> Result<Bytes, ClientError> {
        let mut query = self.relayed(format!("{CLUSTER_PATH}/groups/{group}/changes"));
        query.add("after", after.to_string());
        let answer = self.call(Call::read(query.path())).await?;
        answer.check_type(CHANGES_TYPE)?;
        Ok(answer.body)
    }

    /// Imports an export into a node; one try at one endpoint.
    ///
    /// # Errors
    ///
    /// When the node refused the import, the stream failed, or no data moved within the time limit.
    /// The node keeps what it has imported so far.
    pub async fn import_copy<E>(
        &self,
        ns: &str,
        copy: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
    ) -> Result<ImportView, ClientError>
    where
        E: Into<Box<dyn std::error::Error + Send + Sync>> + 'static,
    {
        self.import(ns, "", copy).await
    }

    /// Imports an export as new writes: it may be a copy of another namespace of the same cluster.
    ///
    /// # Errors
    ///
    /// As [`Client::import_copy`].
    pub async fn import_copy_as_new<E>(
        &self,
        ns: &str,
        copy: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
    ) -> Result<ImportView, ClientError>
    where
        E: Into<Box<dyn std::error::Error + Send + Sync>> + 'static,
    {
        self.import(ns, "?new=1", copy).await
    }

    /// Imports an export, and says whether its source was merged with the namespace before, in case that the
    /// node cannot tell.
    ///
    /// # Errors
    ///
    /// As [`Client::import_copy`].
    pub async fn import_ambiguous_copy<E>(
        &self,
        ns: &str,
        was_merged: bool,
        copy: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
    ) -> Result<ImportView, ClientError>
    where
        E: Into<Box<dyn std::error::Error + Send + Sync>> + 'static,
    {
        self.import(ns, if was_merged { "?same=1" } else { "?different=1" }, copy).await
    }

    async fn import<E>(
        &self,
        ns: &str,
        query: &str,
        copy: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
    ) -> Result<ImportView, ClientError>
    where
        E: Into<Box<dyn std::error::Error + Send + Sync>> + 'static,
    {
        let inner = &self.inner;
        let endpoint = inner.selector.next_endpoint(inner.env.clock.now(), None, false);
        self.check_cluster_at(&endpoint, limits::CLIENT_ADDRESS_CHECK).await?;
        let moved = Arc::new(AtomicU64::new(0));
        let moving = Arc::clone(&moved);
        let counted = copy.inspect(move |_| {
            moving.fetch_add(1, Ordering::Relaxed);
        });
        let url = format!("{endpoint}/v1/ns/{}/import{query}", segment(ns));
        let mut request = Request::new(Method::POST, url).header("content-type", COPY_TYPE);
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, &**authorization);
        }
        if let Some(cluster) = &self.expected {
            request = request.header(KV_CLUSTER, &cluster.id);
        }
        let frames = counted.map(|chunk| chunk.map(Frame::data));
        let sent = inner.http.send(request.body(request_body(StreamBody::new(frames))));
        let still = async {
            let mut before = None;
            loop {
                let now = moved.load(Ordering::Relaxed);
                if before == Some(now) {
                    return;
                }
                before = Some(now);
                tokio::time::sleep(limits::CLIENT_COPY_SILENCE_MAX).await;
            }
        };
        let response = tokio::select! {
            sent = sent => sent,
            () = still => return Err(timeout_error(&endpoint)),
        };
        let response = response.map_err(|error| {
            inner.selector.back_off(&endpoint, inner.env.clock.now());
            if error.is_connect() {
                ClientError::refused(&endpoint, &error)
            } else {
                ClientError::NoAnswer { endpoint: endpoint.clone(), reason: reason(&error) }
            }
        })?;
        let answer = Answer::read(response, &endpoint).await?;
        if answer.status < 400 { answer.json() } else { Err(ClientError::of(&answer, false)) }
    }
}
