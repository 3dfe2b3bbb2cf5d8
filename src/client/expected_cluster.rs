//! A client that is bound to one cluster, and clients of its single nodes.
//!
//! Why it exists: behind a tunnel an advertised address can lead to another cluster, a load balancer can
//! serve two, and a node can be replaced between two requests.
//!
//! Promises: before each request, the address is asked for the id of its cluster without the token. The
//! request names the cluster, so that a node of another one refuses it. A response that names another
//! cluster is never returned.

use std::sync::Arc;
use std::time::Duration;

use hyper::Method;

use super::messages::Request;
use super::retry::classify;
use super::{Answer, Client, ClientError, ClientOptions, ConnectionOptions, RetryPolicy};
use crate::limits;
use tetrarch_types::NodeId;
use tetrarch_wire::KV_CLUSTER;

/// The only cluster that a client may use. Create it with [`ExpectedCluster::new`] and set its fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExpectedCluster {
    /// Its id.
    pub id: String,
    /// Whether the endpoints are addresses that nodes advertise. Such an address gets no request unless it
    /// shows the id; an endpoint that the user has chosen gets none if it shows another one.
    pub is_advertised: bool,
}

impl ExpectedCluster {
    /// Returns the expectation of the cluster with this id, at endpoints of the user.
    pub fn new(id: impl Into<String>) -> Self {
        Self { id: id.into(), is_advertised: false }
    }

    /// Returns the expectation for endpoints that are addresses which nodes advertise.
    #[must_use]
    pub fn at_advertised_address(self) -> Self {
        Self { is_advertised: true, ..self }
    }

    /// Refuses a response of another cluster.
    pub(super) fn check_answer(&self, answer: &Answer) -> Result<(), ClientError> {
        // Other errors may be those of a proxy, and say nothing about the data.
        let is_about_data = answer.status < 400 || matches!(answer.status, 404 | 410);
        let endpoint = answer.endpoint.clone();
        match answer.header(KV_CLUSTER) {
            Some(found) if found != self.id => Err(self.other(&answer.endpoint, &found)),
            None if is_about_data => {
                let reason = format!("its response does not name the cluster {}", self.id);
                Err(ClientError::NoAnswer { endpoint, reason })
            }
            Some(_) | None => Ok(()),
        }
    }

    fn other(&self, endpoint: &str, found: &str) -> ClientError {
        let found = found.escape_debug();
        let reason = format!("it belongs to the cluster {found}, not to {}", self.id);
        ClientError::Unreachable { endpoint: endpoint.to_owned(), reason }
    }
}

impl Client {
    /// Returns the client bound to one cluster. Each call then costs one more request.
    #[must_use]
    pub fn expecting(self, cluster: ExpectedCluster) -> Self {
        Self { expected: Some(Arc::new(cluster)), ..self }
    }

    /// Returns the cluster to which the client is bound.
    pub fn expected_cluster(&self) -> Option<&ExpectedCluster> {
        self.expected.as_deref()
    }

    /// Returns the id of the cluster whose members the client has learned.
    pub fn learned_cluster(&self) -> Option<String> {
        self.inner.selector.cluster()
    }

    /// Returns a client that asks only one node, at the address that it advertises, with the credentials of
    /// this client. With TLS the certificate must have the node's internal name, whatever the address.
    ///
    /// Returns `None` if this client is pinned or not bound to a cluster, or if the address does not show
    /// the id of that cluster now.
    pub async fn at_node(&self, node: u64, address: &str) -> Option<Self> {
        let inner = &self.inner;
        let expected = self.expected_cluster().filter(|_| !inner.options.pinned)?;
        let url = inner.selector.url(address);
        let tls = inner.connections.tls.clone().map(|tls| tls.for_node(NodeId(node)));
        let connections = ConnectionOptions { tls, ..inner.connections.clone() };
        let options =
            ClientOptions { endpoints: vec![url.clone()], pinned: true, ..inner.options.clone() };
        let client = Self {
            inner: Self::with_connections(connections, options, &inner.env).ok()?.inner,
            policy: RetryPolicy::default(),
            expected: Some(Arc::new(expected.clone().at_advertised_address())),
            ..self.clone()
        };
        client.check_cluster_at(&url, limits::CLIENT_ADDRESS_CHECK).await.ok()?;
        Some(client)
    }

    /// Returns whether a base URL leads to a node of this cluster. The URL does not get the token.
    pub async fn leads_to(&self, url: &str, cluster: &str) -> bool {
        let found = self.read_cluster_at(url, limits::CLIENT_ADDRESS_CHECK).await;
        found.is_ok_and(|found| found.as_deref() == Some(cluster))
    }

    /// Fails if the client is bound to a cluster, and must send no request to this base URL.
    pub(super) async fn check_cluster_at(
        &self,
        url: &str,
        timeout: Duration,
    ) -> Result<(), ClientError> {
        let Some(expected) = self.expected_cluster() else { return Ok(()) };
        let is_chosen = !expected.is_advertised && self.endpoints().iter().any(|own| own == url);
        match self.read_cluster_at(url, timeout).await? {
            Some(found) if found == expected.id => Ok(()),
            Some(found) => Err(expected.other(url, &found)),
            // A proxy may pass on only the paths of the API.
            None if is_chosen => Ok(()),
            None => Err(ClientError::Unreachable {
                endpoint: url.to_owned(),
                reason: "it does not show the id of its cluster".to_owned(),
            }),
        }
    }

    /// Returns the cluster of the node at a base URL, which does not get the token.
    ///
    /// # Errors
    ///
    /// When it did not answer in time.
    pub async fn read_cluster_at(
        &self,
        url: &str,
        timeout: Duration,
    ) -> Result<Option<String>, ClientError> {
        Ok(self.probe(url, "/livez", timeout).await?.header(KV_CLUSTER))
    }

    /// Sends one GET request without the token, and returns the response whatever its status.
    ///
    /// # Errors
    ///
    /// When the node did not answer in time.
    #[doc(hidden)]
    pub async fn probe(
        &self,
        url: &str,
        path: &str,
        timeout: Duration,
    ) -> Result<Answer, ClientError> {
        let request = Request::new(Method::GET, format!("{url}{path}")).timeout(timeout);
        let answer = match self.inner.http.send(request).await {
            Ok(response) => Answer::read(response, url).await,
            Err(error) => Err(classify(url, &error)),
        };
        // The request for which the address is checked has not been sent.
        answer.map_err(|error| match error {
            ClientError::NoAnswer { endpoint, reason } => {
                ClientError::Unreachable { endpoint, reason }
            }
            other => other,
        })
    }
}
