//! A client of HTTP/2, for loads.
//!
//! ```text
//!   Http2Node --> a few connections for each thread --> Http2Caller: one request at a time
//! ```
//!
//! Why it exists: an expensive client would measure itself. Here a request is one stream of a shared
//! connection, without layers, queues or tasks; requests that are sent at the same time share one
//! write, as HTTP/2 intends.
//!
//! Promises: callers share a connection only within their runtime, which is one thread in a load. A
//! connection that has ended is replaced before a request is sent, and so is one that left a request
//! without a response. An error is `NotApplied` only when the node has not processed the request;
//! nothing is repeated. The caller limits the time.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use h2::Reason;
use h2::client::SendRequest;
use hyper::{HeaderMap, Request, Response};
use parking_lot::Mutex;
use tokio::runtime;

use crate::limits::BENCH_HTTP2_CONNECTIONS;
use crate::node_address::NodeAddress;
use crate::targets::OperationError;
use tetrarch_runtime::Env;

/// The receive window: far larger than the responses.
const WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// The newest connection for some callers.
#[derive(Debug, Default)]
struct SharedConnection {
    /// How often it was made; 0 before the first time.
    number: u64,
    handle: Option<SendRequest<Bytes>>,
}

type SharedConnections = Vec<((runtime::Id, usize), Arc<tokio::sync::Mutex<SharedConnection>>)>;

/// The connections to one node.
#[derive(Debug)]
pub(crate) struct Http2Node {
    env: Env,
    address: NodeAddress,
    /// The connections by their runtime and their index in it.
    connections: Mutex<SharedConnections>,
}

/// Returns the error of a request whose stream has failed.
fn failure(error: h2::Error) -> OperationError {
    // A stream beyond the last one that a GOAWAY names was not processed, nor was a refused one.
    let is_refused = error.is_go_away() || error.reason() == Some(Reason::REFUSED_STREAM);
    match error.is_remote() && is_refused {
        true => OperationError::not_applied(error),
        false => OperationError::unknown(error),
    }
}

impl Http2Node {
    /// Creates a node at this address; connections are made when they are needed.
    pub(crate) fn new(address: NodeAddress, env: &Env) -> Arc<Self> {
        Arc::new(Self { env: env.clone(), address, connections: Mutex::default() })
    }

    /// Returns a caller. Callers whose `turn` differs use different connections, as far as there are
    /// enough.
    pub(crate) fn caller(self: &Arc<Self>, turn: usize) -> Http2Caller {
        let turn = turn % BENCH_HTTP2_CONNECTIONS;
        Http2Caller { node: Arc::clone(self), turn, number: 0, handle: None }
    }

    /// Returns the shared state of a connection that belongs to the current runtime.
    fn shared(&self, turn: usize) -> Arc<tokio::sync::Mutex<SharedConnection>> {
        let id = (runtime::Handle::current().id(), turn);
        let mut all = self.connections.lock();
        if let Some((_, shared)) = all.iter().find(|(of, _)| *of == id) {
            return Arc::clone(shared);
        }
        let shared = Arc::default();
        all.push((id, Arc::clone(&shared)));
        shared
    }

    async fn open(&self) -> Result<SendRequest<Bytes>, OperationError> {
        let stream = self.address.connect().await.map_err(OperationError::not_applied)?;
        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .enable_push(false);
        let handshake = tetrarch_etcd_client::http2::handshake(builder, stream).await;
        let (handle, driver) = handshake.map_err(OperationError::not_applied)?;
        drop(self.env.tasks.spawn_to_end("bench-http2", driver));
        Ok(handle)
    }
}

/// A caller of one node, with one request at a time.
#[derive(Debug)]
pub(crate) struct Http2Caller {
    node: Arc<Http2Node>,
    turn: usize,
    /// The number of the connection that it used last.
    number: u64,
    /// The handle of that connection, unless it has ended or left a request without a response.
    handle: Option<SendRequest<Bytes>>,
}

impl Http2Caller {
    /// Returns a handle of the shared connection, and whether it is a new one: it is made again if
    /// this caller's was the newest.
    async fn connect(&mut self) -> Result<(SendRequest<Bytes>, bool), OperationError> {
        if let Some(handle) = self.handle.take() {
            return Ok((handle, false));
        }
        let shared = self.node.shared(self.turn);
        let mut shared = shared.lock().await;
        if let Some(handle) = shared.handle.clone()
            && shared.number != self.number
        {
            self.number = shared.number;
            return Ok((handle, false));
        }
        let handle = self.node.open().await?;
        shared.number += 1;
        shared.handle = Some(handle.clone());
        self.number = shared.number;
        Ok((handle, true))
    }

    /// Returns a handle that accepts a request.
    async fn ready(&mut self) -> Result<SendRequest<Bytes>, OperationError> {
        loop {
            let (mut handle, is_new) = self.connect().await?;
            match poll_fn(|context| handle.poll_ready(context)).await {
                Ok(()) => return Ok(handle),
                Err(error) if is_new => return Err(OperationError::not_applied(error)),
                // The connection has ended before this request, so that another one can take it.
                Err(_) => {}
            }
        }
    }

    /// Returns whether a URL that the node has named as the leader's is that of another node.
    pub(crate) fn is_other(&self, leader: &[u8]) -> bool {
        self.node.address.is_other(leader)
    }

    /// Sends a request on a new stream; returns the whole response, and its trailers.
    pub(crate) async fn send(
        &mut self,
        request: Request<()>,
        body: Option<Bytes>,
    ) -> Result<(Response<Bytes>, Option<HeaderMap>), OperationError> {
        // The handle is missing until there is a response or an error: if the time ends before, the
        // next request uses a new connection.
        let mut handle = self.ready().await?;
        let received = exchange(&mut handle, request, body).await;
        self.handle = Some(handle);
        received
    }
}

async fn exchange(
    handle: &mut SendRequest<Bytes>,
    request: Request<()>,
    body: Option<Bytes>,
) -> Result<(Response<Bytes>, Option<HeaderMap>), OperationError> {
    let sent = handle.send_request(request, body.is_none());
    let (response, mut stream) = sent.map_err(OperationError::not_applied)?;
    if let Some(body) = body {
        stream.send_data(body, true).map_err(failure)?;
    }
    let (head, mut received) = response.await.map_err(failure)?.into_parts();
    let mut all = Bytes::new();
    while !received.is_end_stream()
        && let Some(piece) = received.data().await
    {
        let piece = piece.map_err(failure)?;
        received.flow_control().release_capacity(piece.len()).map_err(failure)?;
        all = match (all.is_empty(), piece.is_empty()) {
            (true, _) => piece,
            (false, true) => all,
            (false, false) => [all, piece].concat().into(),
        };
    }
    let trailers = match received.is_end_stream() {
        true => None,
        false => received.trailers().await.map_err(failure)?,
    };
    Ok((Response::from_parts(head, all), trailers))
}

#[cfg(test)]
mod tests;
