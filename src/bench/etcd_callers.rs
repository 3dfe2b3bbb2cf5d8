//! The callers of a load on etcd's gRPC API.
//!
//! Why it exists: an expensive client would make etcd look slow. So the calls of
//! [`tetrarch_etcd_client`] use the same connections as the load on Tetrarch: [`crate::http2_client`].
//!
//! Promises: a caller uses one member; reads are linearizable, which is etcd's default; a call ends
//! within its time limit. A write without a response has an unknown outcome, and nothing is repeated
//! here.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Uri;

use crate::fast_load::OperationTimeout;
use crate::http2_client::{Http2Caller, Http2Node};
use crate::node_address::NodeAddress;
use crate::targets::OperationError;
use tetrarch_etcd_client::messages::{
    Compare, HeaderResponse, KeyValue, PutRequest, RangeRequest, RangeResponse, Request,
    ResponseHeader, StatusRequest, StatusResponse, TARGET_MOD, TxnRequest, TxnResponse,
};
use tetrarch_etcd_client::{Code, Message, Status, calls};
use tetrarch_runtime::Env;

/// The connections to the members of an etcd cluster.
#[derive(Debug)]
pub(crate) struct EtcdConnections {
    members: Vec<(Arc<Http2Node>, Uri)>,
}

impl EtcdConnections {
    /// Takes the base URLs of the members; connections are made when they are needed.
    ///
    /// # Errors
    ///
    /// When a URL is not valid.
    pub(crate) fn new(urls: &[String], env: &Env) -> Result<Self, String> {
        let member = |url: &String| {
            let node = Http2Node::new(NodeAddress::new(url, None, "h2")?, env);
            Ok((node, url.parse::<Uri>().map_err(|error| format!("{url}: {error}"))?))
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
        let (node, url) = self.members.get(member).expect("a caller is of one of the members");
        EtcdCaller {
            url: url.clone(),
            connection: node.caller(turn),
            timeout: OperationTimeout::default(),
        }
    }
}

/// The status that a member reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberStatus {
    /// Its version.
    pub(crate) version: String,
    /// Whether it is the leader.
    pub(crate) leads: bool,
    /// Whether it knows a leader.
    pub(crate) led: bool,
}

/// A caller of one member, with one call at a time.
pub(crate) struct EtcdCaller {
    url: Uri,
    connection: Http2Caller,
    timeout: OperationTimeout,
}

impl EtcdCaller {
    /// Sets the time limit of its calls.
    pub(crate) fn set_time_limit(&mut self, limit: Duration) {
        self.timeout = OperationTimeout::new(limit);
    }

    /// Sets a key; returns the revision of the write.
    pub(crate) async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<u64, OperationError> {
        self.write(&put_request(key, value)).await
    }

    /// Sets a key if its last change has this revision, which is 0 for a missing key; returns the
    /// revision of the write.
    pub(crate) async fn put_if_unchanged(
        &mut self,
        key: &[u8],
        value: &[u8],
        mod_revision: i64,
    ) -> Result<u64, OperationError> {
        let put = put_request(key, value);
        let compare = vec![unchanged(put.key.clone(), mod_revision)];
        let txn = TxnRequest { compare, success: vec![put.into()], failure: Vec::new() };
        let response = self.txn(&txn).await?;
        let revision = required(response.header)?.revision.unsigned_abs();
        response.succeeded.then_some(revision).ok_or(OperationError::ConditionFailed)
    }

    /// Sends a transaction.
    pub(crate) async fn txn(&mut self, txn: &TxnRequest) -> Result<TxnResponse, OperationError> {
        self.call(txn).await
    }

    /// Sends a write without a condition; returns its revision. The results of its operations are
    /// not decoded, to save CPU.
    pub(crate) async fn write(&mut self, request: &impl Request) -> Result<u64, OperationError> {
        let response: HeaderResponse = self.call(request).await?;
        Ok(required(response.header)?.revision.unsigned_abs())
    }

    /// Reads a key, linearizably; returns `None` if it is missing.
    pub(crate) async fn get(&mut self, key: &[u8]) -> Result<Option<KeyValue>, OperationError> {
        let range = RangeRequest { key: Bytes::copy_from_slice(key), ..RangeRequest::default() };
        let mut response: RangeResponse =
            self.call(&range).await.map_err(OperationError::of_read)?;
        required(response.header).map_err(OperationError::of_read)?;
        Ok(response.kvs.pop())
    }

    /// Returns the status of the member.
    pub(crate) async fn status(&mut self) -> Result<MemberStatus, OperationError> {
        let StatusResponse { header, version, leader, .. } =
            self.call(&StatusRequest {}).await.map_err(OperationError::of_read)?;
        let own = required(header).map_err(OperationError::of_read)?.member_id;
        Ok(MemberStatus { version, leads: leader == own, led: leader != 0 })
    }

    async fn call<Q: Request, M: Message + Default>(
        &mut self,
        request: &Q,
    ) -> Result<M, OperationError> {
        let head = calls::head::<Q>(&self.url).map_err(OperationError::not_applied)?;
        let body = Some(calls::body(request));
        let response = self.timeout.wait(self.connection.send(head, body)).await;
        let (response, trailers) =
            response.unwrap_or_else(|| Err(OperationError::unknown("the request timed out")))?;
        calls::message(response, trailers.as_ref()).map_err(|status| failure(&status))
    }
}

/// Returns the request that sets a key.
pub(crate) fn put_request(key: &[u8], value: &[u8]) -> PutRequest {
    let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    PutRequest { key, value, ..PutRequest::default() }
}

/// Returns the condition that the last change of a key has this revision, which is 0 for a missing key.
pub(crate) fn unchanged(key: Bytes, mod_revision: i64) -> Compare {
    Compare { target: TARGET_MOD, key, mod_revision, ..Compare::default() }
}

/// Returns the header, which every response must have.
fn required(header: Option<ResponseHeader>) -> Result<ResponseHeader, OperationError> {
    header.ok_or_else(|| OperationError::unknown("the response is malformed"))
}

/// Returns the error of a call that has ended with this status.
fn failure(status: &Status) -> OperationError {
    let text = format!("gRPC status {}: {status}", status.code.0);
    match status.code {
        // The call was refused before anything was proposed.
        Code::INVALID_ARGUMENT
        | Code::NOT_FOUND
        | Code::RESOURCE_EXHAUSTED
        | Code::UNIMPLEMENTED => OperationError::NotApplied(text),
        _ => OperationError::Unknown(text),
    }
}

#[cfg(test)]
mod tests;
