//! One call: who makes it, what it may do, and its request.
//!
//! Promises: a request is read only for a known client, within the memory budget and its bounds.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH, HeaderValue};
use axum::http::request::Parts;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde::de::DeserializeOwned;

use tetrarch_etcd_client::messages::{self, ResponseHeader, TxnRequest};
use tetrarch_etcd_client::{Code, frames};
use tetrarch_http::{ClientCertificate, OtherRequest};
use tetrarch_model::etcd::{Refusal, Span};
use tetrarch_placement::Right;
use tetrarch_service::etcd::{EtcdError, EtcdNamespace};
use tetrarch_service::limits::MEMORY_UNRESERVED_BYTES;
use tetrarch_service::memory::Reservation;
use tetrarch_service::{Access, Context, ErrorCode, KeyRange, Service};

use crate::Listener;
use crate::failure::Failure;
use crate::limits::{
    CALL_MAX, JSON_BYTES_MAX, MESSAGE_BYTES_MAX, NAMESPACE_WAIT_MAX, NAMESPACE_WAIT_STEP,
    SHORT_MESSAGE_BYTES_MAX, TIMEOUT_MAX, TXN_ITEMS_MAX,
};
use crate::protocol::{Incoming, Protocol, invalid_json};

/// The term in every header. Clients only check that it never falls, which that of a group does at a resharding.
pub(crate) const TERM: u64 = 1;

/// A call that is being handled.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    pub(crate) listener: &'a Listener,
    pub(crate) protocol: Protocol,
    pub(crate) request: OtherRequest<'a>,
    head: Parts,
    body: Body,
    /// The memory of the result, until that is encoded.
    pub(crate) memory: Option<Reservation>,
}

/// Returns the header of a response.
pub(crate) fn header(
    service: &Service,
    namespace: &EtcdNamespace,
    revision: u64,
) -> Option<ResponseHeader> {
    let (cluster_id, member_id) = (namespace.cluster_id(), service.node().0);
    Some(ResponseHeader {
        cluster_id,
        member_id,
        revision: revision.cast_signed(),
        raft_term: TERM,
    })
}

/// Returns whether a client has a right for all keys of a span.
pub(crate) fn allows(access: &Access, right: Right, namespace: &str, span: &Span) -> bool {
    match access {
        Access::Open => true,
        _ if span.is_single() || span.is_empty() => access.allows_key(right, namespace, &span.from),
        _ => access.allows_range(
            right,
            namespace,
            &KeyRange::new(b"", &span.from, span.to.as_deref()),
        ),
    }
}

/// Returns the time that the header `grpc-timeout` gives a request, within our own limit.
fn timeout(request: &Request) -> Duration {
    let given = || {
        let text = request.headers().get("grpc-timeout")?.to_str().ok()?;
        let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
        let units = [
            ("H", 3_600_000_000_000),
            ("M", 60_000_000_000),
            ("S", 1_000_000_000),
            ("m", 1_000_000),
            ("u", 1_000),
            ("n", 1),
        ];
        let (_, nanos) = units.into_iter().find(|(name, _)| *name == unit)?;
        Some(Duration::from_nanos(number.parse::<u64>().ok()?.saturating_mul(nanos)))
    };
    given().map_or(CALL_MAX, |given| given.min(CALL_MAX))
}

/// Gives a token the form that the native API has. The clients of etcd send it without a scheme.
fn move_token(request: &mut Request) {
    let headers = request.headers_mut();
    let names = ["token", "grpc-metadata-token", "authorization"];
    let Some(token) = names.into_iter().find_map(|name| headers.get(name)) else { return };
    let token = token.as_bytes();
    let bearer = HeaderValue::from_bytes(
        &[b"Bearer ", token.strip_prefix(b"Bearer ").unwrap_or(token)].concat(),
    );
    if let Ok(bearer) = bearer {
        headers.insert(AUTHORIZATION, bearer);
    }
}

impl<'a> Call<'a> {
    /// Begins a call, unless the node is overloaded or a web page sends it.
    pub(crate) fn begin(
        listener: &'a Listener,
        protocol: Protocol,
        mut request: Request,
    ) -> Result<Self, Failure> {
        move_token(&mut request);
        let timeout = timeout(&request);
        let begun = listener.api.begin(&mut request, timeout)?;
        begun.audit().detail("namespace", &listener.options.namespace);
        let (head, body) = request.into_parts();
        Ok(Self { listener, protocol, request: begun, head, body, memory: None })
    }

    pub(crate) fn service(&self) -> &'a Service {
        self.listener.api.service()
    }

    /// Returns the context of an operation that begins now: the time to send the request does not count for it.
    pub(crate) fn context(&self) -> Context {
        let context = self.request.context();
        Context {
            deadline: context.deadline.min(self.service().env().clock.now() + TIMEOUT_MAX),
            ..context
        }
    }

    /// Returns whether the client wants its stream to end with `no leader` at a node that is cut off.
    pub(crate) fn requires_leader(&self) -> bool {
        let headers = &self.head.headers;
        ["hasleader", "grpc-metadata-hasleader"]
            .into_iter()
            .any(|name| headers.get(name).is_some_and(|it| it == "true"))
    }

    /// Refuses a client that is unknown, or of which `lacks` names a missing right.
    pub(crate) async fn authorize(
        &mut self,
        lacks: impl Fn(&Access) -> Option<String>,
    ) -> Result<(), Failure> {
        let Err(refused) = self.request.authorize(&self.head, lacks).await else { return Ok(()) };
        let is_anonymous = !self.head.headers.contains_key(AUTHORIZATION)
            && self.head.extensions.get::<ClientCertificate>().is_none();
        if refused.code == ErrorCode::Unauthenticated && is_anonymous {
            let failure = Failure::anonymous("user name is empty");
            return Err(Failure { detail: Some(refused.detail), ..failure });
        }
        Err(refused.into())
    }

    /// Presents a token in place of what the client has presented.
    pub(crate) fn present(&mut self, token: &str) {
        let bearer = HeaderValue::try_from(format!("Bearer {token}"));
        self.head
            .headers
            .insert(AUTHORIZATION, bearer.unwrap_or(HeaderValue::from_static("Bearer")));
    }

    /// Refuses a client that has no right in the namespace, and returns that.
    pub(crate) async fn admit(&mut self) -> Result<EtcdNamespace, Failure> {
        let name = &self.listener.options.namespace;
        self.authorize(|access| {
            (!access.knows_namespace(name)).then(|| format!("any permission in namespace {name:?}"))
        })
        .await?;
        self.namespace().await
    }

    /// Returns the namespace of the listener.
    pub(crate) async fn namespace(&mut self) -> Result<EtcdNamespace, Failure> {
        let (service, context) = (self.service(), self.context());
        let mut waited = Duration::ZERO;
        loop {
            match service.etcd(&self.listener.options.namespace, &context).await {
                Err(EtcdError::Service(error))
                    if error.error_code() == ErrorCode::NamespaceNotFound
                        && waited < NAMESPACE_WAIT_MAX =>
                {
                    waited += NAMESPACE_WAIT_STEP;
                    tokio::time::sleep(NAMESPACE_WAIT_STEP).await;
                }
                found => return Ok(found?),
            }
        }
    }

    /// Refuses a client that lacks one of these rights, and notes the keys for the audit log.
    pub(crate) async fn require(&mut self, needs: &[(Right, Span)]) -> Result<(), Failure> {
        let keys = needs.iter().map(|(right, span)| (std::slice::from_ref(right), &*span.from));
        self.request.audit().keys(keys);
        let name = &self.listener.options.namespace;
        let lacks = |access: &Access| {
            let (right, span) =
                needs.iter().find(|(right, span)| !allows(access, *right, name, span))?;
            let (right, key) = (right.name(), String::from_utf8_lossy(&span.from));
            let keys = if span.is_single() { "key" } else { "a part of the keys from" };
            Some(format!("the permission `{right}` for {keys} {key:?} of namespace {name:?}"))
        };
        match lacks(self.request.access()) {
            None => Ok(()),
            // The newest catalog decides.
            Some(_) => Box::pin(self.authorize(lacks)).await,
        }
    }

    /// Reads the only request of the call.
    pub(crate) async fn message<Q: messages::Request + DeserializeOwned>(
        &mut self,
    ) -> Result<Q, Failure> {
        // Anybody may call Authenticate.
        let is_short = Q::PATH == <messages::AuthenticateRequest as messages::Request>::PATH;
        let body = std::mem::take(&mut self.body);
        if self.protocol == Protocol::Gateway {
            let limit = if is_short { SHORT_MESSAGE_BYTES_MAX } else { JSON_BYTES_MAX };
            let text = self.request.read_body(&self.head, body, limit).await?;
            if text.iter().filter(|byte| **byte == b'{').count() > 2 * TXN_ITEMS_MAX {
                return Err(Refusal::TooManyOperations.into());
            }
            if text.trim_ascii().is_empty() {
                return Ok(Q::default());
            }
            return serde_json::from_slice(&text).map_err(|error| invalid_json(&error));
        }
        let bytes = self
            .frame(body, if is_short { SHORT_MESSAGE_BYTES_MAX } else { MESSAGE_BYTES_MAX })
            .await?;
        if Q::PATH == <TxnRequest as messages::Request>::PATH && has_too_many_items(&bytes) {
            return Err(Refusal::TooManyOperations.into());
        }
        Ok(frames::decode(bytes)?)
    }

    /// Reads one gRPC message. Its prefix says how much memory it needs.
    async fn frame(&mut self, mut body: Body, bytes_max: usize) -> Result<Bytes, Failure> {
        let incomplete = || Failure::new(Code::INVALID_ARGUMENT, "the request is incomplete");
        let mut first = Bytes::new();
        let length = loop {
            if let Some(length) = frames::length(&first, bytes_max)? {
                break length;
            }
            let remaining = self.context().deadline.since(self.service().env().clock.now());
            let frame = tokio::time::timeout(remaining, body.frame()).await.ok().flatten();
            let data =
                frame.and_then(|frame| frame.ok()?.into_data().ok()).ok_or_else(incomplete)?;
            first = if first.is_empty() { data } else { [first, data].concat().into() };
        };
        if first.len() != length || length > MEMORY_UNRESERVED_BYTES {
            self.head.headers.insert(CONTENT_LENGTH, length.into());
            let whole = Body::from_stream(stream::iter([Ok(first)]).chain(body.into_data_stream()));
            first = Box::pin(self.request.read_body(&self.head, whole, length)).await?;
        }
        if first.len() == length {
            Ok(first.slice(frames::PREFIX_BYTES..))
        } else {
            Err(incomplete())
        }
    }

    /// Returns the requests of a stream.
    pub(crate) async fn messages<Q: messages::Request + DeserializeOwned>(
        &mut self,
    ) -> Result<Incoming<Q>, Failure> {
        let mut body = std::mem::take(&mut self.body);
        // Such a client sends all before it reads the response.
        if self.protocol == Protocol::Gateway && self.head.headers.contains_key(CONTENT_LENGTH) {
            body = self.request.read_body(&self.head, body, JSON_BYTES_MAX).await?.into();
        }
        Ok(Incoming::new(self.protocol, body))
    }
}

/// Returns whether an encoded transaction has more than [`TXN_ITEMS_MAX`] comparisons and steps, without decoding it.
fn has_too_many_items(message: &[u8]) -> bool {
    // The messages that are still to be examined, and whether each is a transaction or a step.
    let (mut open, mut items) = (Vec::new(), 0);
    open.extend((message.len() > 2 * TXN_ITEMS_MAX).then_some((message, true)));
    while let Some((mut rest, is_txn)) = open.pop() {
        while !rest.is_empty() {
            let Some((tag, field)) = next_field(&mut rest) else { return false };
            items += usize::from(is_txn);
            match (is_txn, tag) {
                _ if items > TXN_ITEMS_MAX => return true,
                (true, 2 | 3) | (false, 4) => open.push((field, !is_txn)),
                _ => {}
            }
        }
    }
    false
}

/// Removes the next field of a message; returns its number, and its bytes if it has a length. `None` if it is
/// malformed, which the decoder will report.
fn next_field<'m>(message: &mut &'m [u8]) -> Option<(u32, &'m [u8])> {
    let (tag, kind) = decode_key(message).ok()?;
    if kind != WireType::LengthDelimited {
        prost::encoding::skip_field(kind, tag, message, prost::encoding::DecodeContext::default())
            .ok()?;
        return Some((tag, &[]));
    }
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    Some((tag, message.split_off(..length)?))
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use tetrarch_etcd_client::messages::RequestOp;

    use super::*;

    #[test]
    fn items_of_nested_transactions_are_counted() {
        let nested = |steps| {
            let inner =
                TxnRequest { failure: vec![RequestOp::default(); steps], ..TxnRequest::default() };
            let step = RequestOp { request_txn: Some(inner), ..RequestOp::default() };
            TxnRequest { success: vec![step], ..TxnRequest::default() }.encode_to_vec()
        };
        assert!(!has_too_many_items(&nested(TXN_ITEMS_MAX - 1)));
        assert!(has_too_many_items(&nested(TXN_ITEMS_MAX)));
    }
}
