//! The streams of one caller on a connection of HTTP/2, which callers of the same thread share.
//!
//! Why it exists: requests of several callers share one write of the generator and one read of the
//! node, and the other way round for responses.
//!
//! Promises: a request has the headers that the node needs, and no others: its length follows from
//! its frames. Relies on: [`crate::http2_client`] for the connections.

use std::fmt::Write;
use std::mem::take;

use bytes::{Bytes, BytesMut};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, ETAG, HeaderValue};
use hyper::{Request, Uri};

use super::messages::{NodeRequest, ResponseHead, WRITTEN};
use crate::http2_client::Http2Caller;
use crate::targets::OperationError;
use tetrarch_wire::{IDEMPOTENCY_KEY, KV_LEADER};

/// The size of the memory from which several requests take their URLs and bodies.
const BUFFER_BYTES: usize = 4 * 1024;

/// The streams of one caller, with one request at a time.
#[derive(Debug)]
pub(super) struct Http2Connection {
    caller: Http2Caller,
    /// The base URL of the node.
    url: Box<str>,
    /// The header with the token, if there is one.
    authorization: Option<HeaderValue>,
    buffer: BytesMut,
    request: Request<()>,
    request_body: Option<Bytes>,
    response_body: Bytes,
}

impl Http2Connection {
    pub(super) fn new(caller: Http2Caller, url: &str, authorization: Option<HeaderValue>) -> Self {
        Self {
            caller,
            url: url.into(),
            authorization,
            buffer: BytesMut::with_capacity(BUFFER_BYTES),
            request: Request::default(),
            request_body: None,
            response_body: Bytes::new(),
        }
    }

    /// Writes the request that [`Self::send`] sends.
    pub(super) fn prepare(&mut self, request: &NodeRequest<'_>) {
        write!(self.buffer, "{}{}", self.url, request.path).expect(WRITTEN);
        let uri = Uri::from_maybe_shared(self.buffer.split().freeze());
        let mut head = Request::new(());
        head.method_mut().clone_from(request.method);
        *head.uri_mut() = uri.expect("a path is percent-encoded");
        if let Some([high, low]) = request.idempotency_key {
            write!(self.buffer, "{high:016x}{low:016x}").expect(WRITTEN);
            let key = HeaderValue::from_maybe_shared(self.buffer.split().freeze());
            head.headers_mut().insert(IDEMPOTENCY_KEY, key.expect("a number is a valid value"));
        }
        if let Some(authorization) = &self.authorization {
            head.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        if let Some(kind) = request.content_type {
            head.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        }
        self.request = head;
        self.request_body = request.body.map(|body| {
            self.buffer.extend_from_slice(body);
            self.buffer.split().freeze()
        });
    }

    /// Sends the prepared request, and receives the whole response.
    pub(super) async fn send(&mut self) -> Result<ResponseHead, OperationError> {
        let (request, body) = (take(&mut self.request), self.request_body.take());
        let (response, _trailers) = self.caller.send(request, body).await?;
        let headers = response.headers();
        let is_other = |leader: &HeaderValue| self.caller.is_other(leader.as_bytes());
        let head = ResponseHead {
            status: response.status().as_u16(),
            has_etag: headers.contains_key(ETAG),
            other_leader: headers.get(KV_LEADER).is_some_and(is_other),
        };
        self.response_body = response.into_body();
        Ok(head)
    }

    /// Returns the body of the last response.
    pub(super) fn body(&self) -> &[u8] {
        &self.response_body
    }
}

#[cfg(test)]
mod tests {
    use h2::server::handshake;
    use hyper::{HeaderMap, Method, Response};
    use tokio::net::TcpListener;
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    use super::super::node_connection::{ConnectionSettings, Node, NodeConnection};
    use super::*;
    use tetrarch_local_cluster::Credentials;
    use tetrarch_runtime::Env;

    /// A request as a node receives it, without its authority.
    type Received = (Method, String, HeaderMap, Vec<u8>);

    /// Starts a node that answers each request with its body; returns a connection to it, and the
    /// requests that it receives.
    async fn echo() -> (NodeConnection, UnboundedReceiver<Received>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (env, (requests, received)) = (Env::tokio(), unbounded_channel());
        let settings = ConnectionSettings::new(true, false, &Credentials::default()).unwrap();
        let node = Node::new(&format!("http://{address}"), &settings, &env).unwrap();
        let connection = node.connection(0);
        env.tasks.clone().spawn("node", async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut streams = handshake(stream).await.unwrap();
            while let Some(Ok((request, mut respond))) = streams.accept().await {
                let requests = requests.clone();
                let uri = request.uri().clone();
                assert_eq!(uri.authority().map(|at| at.as_str()), Some(address.as_str()));
                env.tasks.spawn("answer", async move {
                    let (head, mut body) = request.into_parts();
                    let mut bytes = Vec::new();
                    while let Some(piece) = body.data().await {
                        bytes.extend_from_slice(&piece.unwrap());
                    }
                    let response = Response::builder().status(201).header("etag", "\"1\"");
                    let response = response.header(KV_LEADER, "http://other:1").body(()).unwrap();
                    let mut stream = respond.send_response(response, false).unwrap();
                    stream.send_data(bytes.clone().into(), true).unwrap();
                    let path = uri.path().to_owned();
                    requests.send((head.method, path, head.headers, bytes)).unwrap();
                });
            }
        });
        (connection, received)
    }

    #[tokio::test]
    async fn request_has_only_the_needed_headers() {
        let (mut connection, mut received) = echo().await;
        let read = NodeRequest {
            method: &Method::GET,
            path: format_args!("/v1/ns/n/keys/a%2Fb"),
            idempotency_key: None,
            content_type: None,
            body: None,
        };
        connection.prepare(&read);
        let response = connection.send().await.unwrap();
        assert_eq!(response, ResponseHead { status: 201, has_etag: true, other_leader: true });
        assert_eq!(connection.body(), b"");
        let path = "/v1/ns/n/keys/a%2Fb".to_owned();
        let request = received.recv().await.unwrap();
        assert_eq!(request, (Method::GET, path.clone(), HeaderMap::new(), Vec::new()));
        connection.prepare(&NodeRequest {
            method: &Method::PUT,
            idempotency_key: Some([1, 2]),
            content_type: Some("text/plain"),
            body: Some(b"value"),
            ..read
        });
        connection.send().await.unwrap();
        assert_eq!(connection.body(), b"value");
        let request = received.recv().await.unwrap();
        let mut headers = HeaderMap::new();
        let key = format!("{:016x}{:016x}", 1, 2);
        headers.insert(IDEMPOTENCY_KEY, key.parse().unwrap());
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        assert_eq!(request, (Method::PUT, path, headers, b"value".to_vec()));
    }
}
