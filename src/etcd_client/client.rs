//! A gRPC client of one server, on one HTTP/2 connection.
//!
//! Promises: nothing is repeated, and no call has a timeout of its own. A call that fails for its connection has the
//! code `UNAVAILABLE`, and an unknown outcome.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use hyper::Uri;
use hyper::header::HeaderValue;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::either::Either;

use tetrarch_runtime::Env;
use tetrarch_tls::ClientTls;

use crate::calls::{self, broken};
use crate::messages::{AuthenticateRequest, Request};
use crate::{Code, Status, frames, http2};

/// The bytes that a server may send ahead, on one stream and on the connection.
const WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// Longest response: the limit of gRPC.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

/// A client. Its clones share the connection.
#[derive(Clone, Debug)]
pub struct EtcdClient {
    connection: SendRequest<Bytes>,
    url: Uri,
    token: Option<HeaderValue>,
}

/// The requests of a stream. Dropping it ends none of them.
#[derive(Debug)]
pub struct Sender<Q>(SendStream<Bytes>, PhantomData<Q>);

/// The responses of a stream.
#[derive(Debug)]
pub struct Receiver<Q> {
    head: Option<ResponseFuture>,
    body: Option<RecvStream>,
    buffer: BytesMut,
    request: PhantomData<Q>,
}

impl EtcdClient {
    /// Connects to `http://HOST:PORT`, or with `tls` to `https://HOST:PORT`.
    ///
    /// # Errors
    ///
    /// When the URL is invalid, or the server cannot be reached.
    pub async fn connect(url: &str, tls: Option<&ClientTls>, env: &Env) -> Result<Self, Status> {
        let invalid =
            || Status::new(Code::INVALID_ARGUMENT, "give http://HOST:PORT or https://HOST:PORT");
        let url: Uri = url.parse().map_err(|_malformed| invalid())?;
        let (host, port) = url.host().zip(url.port_u16()).ok_or_else(invalid)?;
        let host = host.trim_matches(['[', ']']).to_owned();
        let tls = match url.scheme_str() {
            Some("http") => None,
            Some("https") => Some(tls.ok_or_else(invalid)?),
            _ => return Err(invalid()),
        };
        let stream = TcpStream::connect((&*host, port)).await.map_err(broken)?;
        stream.set_nodelay(true).map_err(broken)?;
        let stream = match tls {
            None => Either::Left(stream),
            Some(tls) => {
                let name = ServerName::try_from(host).map_err(broken)?;
                let stream =
                    TlsConnector::from(Arc::new(tls.config(&["h2"]))).connect(name, stream);
                Either::Right(Box::new(stream.await.map_err(broken)?))
            }
        };
        let connection = handshake(stream, env).await?;
        Ok(Self { connection, url, token: None })
    }

    /// Gets a token for a user, and sends it from now on.
    ///
    /// # Errors
    ///
    /// When the server refuses the password.
    pub async fn authenticate(&mut self, name: &str, password: &str) -> Result<(), Status> {
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let mut token = HeaderValue::try_from(self.call(&request).await?.token).map_err(broken)?;
        token.set_sensitive(true);
        self.token = Some(token);
        Ok(())
    }

    /// Makes a call with one request and one response.
    ///
    /// # Errors
    ///
    /// The status of the server.
    pub async fn call<Q: Request>(&self, request: &Q) -> Result<Q::Response, Status> {
        let (mut sender, mut receiver) = self.stream().await?;
        sender.send_frame(request, true)?;
        let response = receiver.next().await?;
        receiver.next().await?;
        response.ok_or_else(|| broken("the call has ended without a response"))
    }

    /// Opens a stream.
    ///
    /// # Errors
    ///
    /// When the connection is broken.
    pub async fn stream<Q: Request>(&self) -> Result<(Sender<Q>, Receiver<Q>), Status> {
        let mut request = calls::head::<Q>(&self.url)?;
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.clone());
        }
        let mut connection = self.connection.clone().ready().await.map_err(broken)?;
        let (head, stream) = connection.send_request(request, false).map_err(broken)?;
        let receiver = Receiver {
            head: Some(head),
            body: None,
            buffer: BytesMut::new(),
            request: PhantomData,
        };
        Ok((Sender(stream, PhantomData), receiver))
    }
}

async fn handshake(stream: http2::Stream, env: &Env) -> Result<SendRequest<Bytes>, Status> {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    // The windows bound the unread frames, however short they are.
    builder.data_frame_budget(usize::MAX);
    let (sender, driver) = http2::handshake(builder, stream).await.map_err(broken)?;
    env.tasks.spawn("etcd connection", driver);
    Ok(sender)
}

impl<Q: Request> Sender<Q> {
    /// Sends a request.
    ///
    /// # Errors
    ///
    /// When the stream has ended.
    pub fn send(&mut self, request: &Q) -> Result<(), Status> {
        self.send_frame(request, false)
    }

    fn send_frame(&mut self, request: &Q, is_last: bool) -> Result<(), Status> {
        self.0.send_data(calls::body(request), is_last).map_err(broken)
    }
}

impl<Q: Request> Receiver<Q> {
    /// Returns the next response; `None` once the stream has ended with success. Cancel-safe.
    ///
    /// # Errors
    ///
    /// The status with which it has failed.
    pub async fn next(&mut self) -> Result<Option<Q::Response>, Status> {
        if let Some(head) = &mut self.head {
            let response = head.await;
            self.head = None;
            let (head, body) = response.map_err(broken)?.into_parts();
            if !head.status.is_success() {
                return Err(broken(format!(
                    "the server has answered {}, and may not serve etcd's API",
                    head.status
                )));
            }
            self.body = Status::of(&head.headers).transpose()?.is_none().then_some(body);
        }
        let Some(body) = &mut self.body else { return Ok(None) };
        loop {
            if let Some(message) = frames::take(&mut self.buffer, RESPONSE_BYTES_MAX)? {
                return frames::decode(message).map(Some);
            }
            let Some(data) = body.data().await.transpose().map_err(broken)? else { break };
            body.flow_control().release_capacity(data.len()).map_err(broken)?;
            self.buffer.extend_from_slice(&data);
        }
        let trailers = body.trailers().await.map_err(broken)?;
        self.body = None;
        calls::final_status(trailers.as_ref()).map(|()| None)
    }
}
