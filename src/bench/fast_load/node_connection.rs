//! The connection of one caller to one node of Tetrarch: its own of HTTP/1.1, or the streams of a
//! connection of HTTP/2 that other callers use too.
//!
//! Promises: both send the same requests, and give the same answers to them. A request without a
//! response costs its connection; the next one makes a new one. Relies on: [`super::http_connection`]
//! and [`super::http2_connection`] for the protocols.

use std::fmt;
use std::io::Write;
use std::sync::Arc;

use hyper::header::HeaderValue;

use super::http_connection::Connection;
use super::http2_connection::Http2Connection;
use super::messages::{NodeRequest, ResponseHead, WRITTEN};
use crate::http2_client::Http2Node;
use crate::node_address::NodeAddress;
use crate::targets::OperationError;
use tetrarch_client::{ClientFiles, ClientTls};
use tetrarch_local_cluster::Credentials;
use tetrarch_runtime::{Env, causes};
use tetrarch_wire::IDEMPOTENCY_KEY;

/// What connections of a load have in common: the version of HTTP, TLS and the token.
#[derive(Debug)]
pub(super) struct ConnectionSettings {
    http2: bool,
    tls: Option<ClientTls>,
    authorization: Option<HeaderValue>,
}

impl ConnectionSettings {
    /// Reads the credentials. Without TLS files, the authorities of the system are trusted.
    pub(super) fn new(
        http2: bool,
        uses_tls: bool,
        credentials: &Credentials,
    ) -> Result<Self, String> {
        let tls = match &credentials.connections.tls {
            None if uses_tls => {
                let tls = ClientTls::load(&ClientFiles::default());
                Some(tls.map_err(|error| causes(&error))?)
            }
            tls => tls.clone(),
        };
        let header = |token: &String| {
            let mut value = HeaderValue::try_from(format!("Bearer {token}"))
                .map_err(|_why| "the token contains invalid characters".to_owned())?;
            value.set_sensitive(true);
            Ok::<_, String>(value)
        };
        Ok(Self { http2, tls, authorization: credentials.token.as_ref().map(header).transpose()? })
    }
}

/// A node, as its callers share it.
pub(super) struct Node {
    url: String,
    address: Arc<NodeAddress>,
    /// The rest of the head of an HTTP/1.1 request after the path.
    tail: Vec<u8>,
    authorization: Option<HeaderValue>,
    /// The connections of HTTP/2, if that is used.
    http2: Option<Arc<Http2Node>>,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The tail has the token.
        f.debug_struct("Node").field("url", &self.url).finish_non_exhaustive()
    }
}

impl Node {
    /// Creates a node at this base URL; connections are made when they are needed.
    pub(super) fn new(
        url: &str,
        settings: &ConnectionSettings,
        env: &Env,
    ) -> Result<Arc<Self>, String> {
        let ConnectionSettings { http2, tls, authorization } = settings;
        let protocol = if *http2 { "h2" } else { "http/1.1" };
        let address = NodeAddress::new(url, tls.as_ref(), protocol)?;
        let mut tail =
            format!(" HTTP/1.1\r\nhost: {}\r\naccept: */*\r\n", address.authority).into_bytes();
        if let Some(authorization) = authorization {
            tail.extend([b"authorization: ", authorization.as_bytes(), b"\r\n"].concat());
        }
        Ok(Arc::new(Self {
            url: url.to_owned(),
            http2: http2.then(|| Http2Node::new(address.clone(), env)),
            address: Arc::new(address),
            tail,
            authorization: authorization.clone(),
        }))
    }

    /// Returns the connection of the caller with this number.
    pub(super) fn connection(self: &Arc<Self>, number: u64) -> NodeConnection {
        match &self.http2 {
            Some(node) => {
                let turn = usize::try_from(number).unwrap_or(0);
                let authorization = self.authorization.clone();
                let connection = Http2Connection::new(node.caller(turn), &self.url, authorization);
                NodeConnection::Http2(Box::new(connection))
            }
            None => NodeConnection::Http1(Http1Connection {
                node: Arc::clone(self),
                request: Vec::new(),
                connection: None,
            }),
        }
    }
}

/// The connection of one caller to one node, with one request at a time.
pub(super) enum NodeConnection {
    Http1(Http1Connection),
    Http2(Box<Http2Connection>),
}

impl NodeConnection {
    /// Writes the request that [`Self::send`] sends.
    pub(super) fn prepare(&mut self, request: &NodeRequest<'_>) {
        match self {
            Self::Http1(connection) => connection.prepare(request),
            Self::Http2(connection) => connection.prepare(request),
        }
    }

    /// Sends the prepared request, and receives the whole response.
    pub(super) async fn send(&mut self) -> Result<ResponseHead, OperationError> {
        match self {
            Self::Http1(connection) => connection.send().await,
            Self::Http2(connection) => connection.send().await,
        }
    }

    /// Returns the body of the last response.
    pub(super) fn body(&self) -> &[u8] {
        match self {
            Self::Http1(connection) => {
                connection.connection.as_ref().map(Connection::body).unwrap_or_default()
            }
            Self::Http2(connection) => connection.body(),
        }
    }
}

/// A connection of HTTP/1.1, made when it is first needed.
pub(super) struct Http1Connection {
    node: Arc<Node>,
    request: Vec<u8>,
    connection: Option<Connection>,
}

impl Http1Connection {
    fn prepare(&mut self, request: &NodeRequest<'_>) {
        let (to, tail) = (&mut self.request, &self.node.tail);
        to.clear();
        write!(to, "{} {}", request.method, request.path).expect(WRITTEN);
        to.extend_from_slice(tail);
        if let Some([high, low]) = request.idempotency_key {
            write!(to, "{IDEMPOTENCY_KEY}: {high:016x}{low:016x}\r\n").expect(WRITTEN);
        }
        if let Some(kind) = request.content_type {
            write!(to, "content-type: {kind}\r\n").expect(WRITTEN);
        }
        if let Some(body) = request.body {
            write!(to, "content-length: {}\r\n\r\n", body.len()).expect(WRITTEN);
            to.extend_from_slice(body);
        } else {
            to.extend_from_slice(b"\r\n");
        }
    }

    async fn send(&mut self) -> Result<ResponseHead, OperationError> {
        // It is kept only after a whole response.
        let mut connection = match self.connection.take().filter(Connection::is_reusable) {
            Some(connection) => connection,
            None => {
                Connection::open(&self.node.address).await.map_err(OperationError::not_applied)?
            }
        };
        let response = connection.exchange(&self.request).await;
        // It is not known whether the node has read the request.
        let response = response.map_err(OperationError::unknown)?;
        self.connection = Some(connection);
        Ok(response)
    }
}
