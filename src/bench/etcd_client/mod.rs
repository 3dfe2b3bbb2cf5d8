//! A client of etcd's gRPC API, directly on HTTP/2.
//!
//! ```text
//!   EtcdClient --> member --> a few connections --> EtcdCaller: one call at a time, one stream each
//! ```
//!
//! Why it exists: an expensive client would make etcd look slow. Here a call is one stream of a
//! shared connection, without layers, queues or tasks; calls that are sent at the same time share
//! one write, as HTTP/2 intends. The few messages are written by hand, so that the build needs no
//! further tools.
//!
//! Promises: a caller uses one member; reads are linearizable, which is etcd's default; a call ends
//! within its time limit. A write without a response has an unknown outcome, and nothing is repeated
//! here. Relies on: [`messages`] for the format of the messages.

pub(crate) mod messages;

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use hyper::{HeaderMap, Method, Request, Uri, header};
use percent_encoding::percent_decode;

use self::messages::{KeyValue, MemberStatus};
use crate::fast_load::OperationTimeout;
use crate::http2_client::{Http2Caller, Http2Node};
use crate::node_address::NodeAddress;
use crate::targets::OperationError;
use tetrarch_runtime::Env;

/// The length of a message's prefix: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// The maximum length of a request without its keys and values.
const FRAME_BYTES_MAX: usize = 64;

/// The members of an etcd cluster.
#[derive(Debug)]
pub(crate) struct EtcdClient {
    members: Vec<Arc<Member>>,
}

#[derive(Debug)]
struct Member {
    node: Arc<Http2Node>,
    put: Uri,
    range: Uri,
    txn: Uri,
    status: Uri,
}

impl EtcdClient {
    /// Creates a client of members at these base URLs; connections are made when they are needed.
    ///
    /// # Errors
    ///
    /// When a URL is not valid.
    pub(crate) fn new(urls: &[String], env: &Env) -> Result<Self, String> {
        let member = |url: &String| {
            let uri = |method: &str| {
                let uri = format!("{url}/etcdserverpb.{method}").parse::<Uri>();
                uri.map_err(|error| format!("{url}: {error}"))
            };
            Ok(Arc::new(Member {
                node: Http2Node::new(NodeAddress::new(url, None, "h2")?, env),
                put: uri("KV/Put")?,
                range: uri("KV/Range")?,
                txn: uri("KV/Txn")?,
                status: uri("Maintenance/Status")?,
            }))
        };
        let members = urls.iter().map(member).collect::<Result<_, String>>()?;
        Ok(Self { members })
    }

    /// Returns the number of members.
    pub(crate) fn members(&self) -> u64 {
        u64::try_from(self.members.len()).unwrap_or(u64::MAX)
    }

    /// Returns a caller of the member with this number, from 0. Callers whose `turn` differs use
    /// different connections, as far as there are enough.
    pub(crate) fn caller(&self, member: usize, turn: usize) -> EtcdCaller {
        let member = self.members.get(member).expect("a caller is of one of the members");
        EtcdCaller {
            member: Arc::clone(member),
            connection: member.node.caller(turn),
            message: BytesMut::new(),
            response: Bytes::new(),
            timeout: OperationTimeout::default(),
        }
    }
}

/// A caller of one member, with one call at a time.
pub(crate) struct EtcdCaller {
    member: Arc<Member>,
    connection: Http2Caller,
    /// The request that is being written, with its prefix.
    message: BytesMut,
    /// The last response, without its prefix.
    response: Bytes,
    timeout: OperationTimeout,
}

impl EtcdCaller {
    /// Sets the time limit of its calls.
    pub(crate) fn set_time_limit(&mut self, limit: Duration) {
        self.timeout = OperationTimeout::new(limit);
    }

    /// Sets a key; returns the revision of the write.
    pub(crate) async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<u64, OperationError> {
        messages::write_put(self.begin(key.len() + value.len()), key, value);
        self.call(|member| &member.put).await?;
        messages::read_revision(&self.response).map_err(OperationError::unknown)
    }

    /// Sets a key if its last change has this revision, which is 0 for a missing key; returns the
    /// revision of the write.
    pub(crate) async fn put_if_unchanged(
        &mut self,
        key: &[u8],
        value: &[u8],
        mod_revision: u64,
    ) -> Result<u64, OperationError> {
        let message = self.begin(key.len() * 2 + value.len());
        messages::write_condition(message, key, mod_revision);
        messages::write_txn_put(message, key, value);
        self.txn().await
    }

    /// Executes operations from [`messages::write_txn_put`] in one transaction; returns its
    /// revision.
    pub(crate) async fn put_all(&mut self, operations: &[u8]) -> Result<u64, OperationError> {
        self.begin(operations.len()).extend_from_slice(operations);
        self.txn().await
    }

    /// Reads a key, linearizably; returns `None` if it is missing.
    pub(crate) async fn get(&mut self, key: &[u8]) -> Result<Option<KeyValue<'_>>, OperationError> {
        messages::write_range(self.begin(key.len()), key);
        self.read(|member| &member.range).await?;
        messages::read_key_value(&self.response).map_err(OperationError::not_applied)
    }

    /// Returns the status of the member.
    pub(crate) async fn status(&mut self) -> Result<MemberStatus, OperationError> {
        self.begin(0);
        self.read(|member| &member.status).await?;
        messages::read_status(&self.response).map_err(OperationError::not_applied)
    }

    async fn txn(&mut self) -> Result<u64, OperationError> {
        self.call(|member| &member.txn).await?;
        match messages::read_succeeded(&self.response).map_err(OperationError::unknown)? {
            true => messages::read_revision(&self.response).map_err(OperationError::unknown),
            false => Err(OperationError::ConditionFailed),
        }
    }

    /// Begins a request with keys and values of this length; its prefix is completed when it is
    /// sent.
    fn begin(&mut self, content_bytes: usize) -> &mut BytesMut {
        self.message.clear();
        self.message.reserve(content_bytes + FRAME_BYTES_MAX);
        self.message.put_bytes(0, PREFIX_BYTES);
        &mut self.message
    }

    /// Sends the written request, which has no effect, whatever its outcome.
    async fn read(&mut self, to: fn(&Member) -> &Uri) -> Result<(), OperationError> {
        self.call(to).await.map_err(OperationError::of_read)
    }

    /// Sends the written request, and keeps the response.
    async fn call(&mut self, to: fn(&Member) -> &Uri) -> Result<(), OperationError> {
        let length = u32::try_from(self.message.len().saturating_sub(PREFIX_BYTES));
        let length = length.expect("a request has a bound far below this");
        let (_, mut length_field) = self.message.split_at_mut(1);
        length_field.put_u32(length);
        let message = self.message.split().freeze();
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = to(&self.member).clone();
        let headers = request.headers_mut();
        headers.insert(header::TE, header::HeaderValue::from_static("trailers"));
        let kind = header::HeaderValue::from_static("application/grpc");
        headers.insert(header::CONTENT_TYPE, kind);
        let response = self.timeout.wait(self.connection.send(request, Some(message))).await;
        let (response, trailers) =
            response.unwrap_or_else(|| Err(OperationError::unknown("no answer in time")))?;
        // After an immediate refusal, the headers contain the status.
        check_status(response.headers())?;
        match trailers {
            Some(trailers) if trailers.contains_key(STATUS) => check_status(&trailers)?,
            _ => return Err(OperationError::unknown("the answer has no status")),
        }
        let mut response = response.into_body();
        self.response = response.split_off(PREFIX_BYTES.min(response.len()));
        Ok(())
    }
}

/// The header with the status code of a call.
const STATUS: &str = "grpc-status";

/// Returns the error of a call, if these headers have its status and that is one.
fn check_status(headers: &HeaderMap) -> Result<(), OperationError> {
    let Some(code) = headers.get(STATUS).filter(|code| *code != "0") else { return Ok(()) };
    let reason = headers.get("grpc-message").map(|text| text.as_bytes()).unwrap_or_default();
    let reason = percent_decode(reason).decode_utf8_lossy();
    let code = code.to_str().unwrap_or("unreadable");
    let text = format!("gRPC status {code}: {reason}");
    Err(match code {
        // INVALID_ARGUMENT, NOT_FOUND, RESOURCE_EXHAUSTED and UNIMPLEMENTED: the call was refused
        // before anything was proposed.
        "3" | "5" | "8" | "12" => OperationError::NotApplied(text),
        _ => OperationError::Unknown(text),
    })
}

#[cfg(test)]
mod tests;
