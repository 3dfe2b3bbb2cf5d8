//! One call: who makes it, what it may do, and its request.
//!
//! Promises: a request is read only for a known client, within the memory budget and its bounds.

mod kind;
mod request;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, HeaderValue};
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use futures_util::Stream;
use serde::Serialize;

use crate::Listener;
use crate::failure::Failure;
use crate::limits::{
    CALL_MAX, NAMESPACE_WAIT_MAX, NAMESPACE_WAIT_STEP, QUORUM_CHECK_EVERY, TIMEOUT_MAX,
};
use crate::protocol::Protocol;
use crate::store::{EtcdError, EtcdNamespace};
use tetrarch_etcd_client::messages::ResponseHeader;
use tetrarch_etcd_client::{Code, Status};
use tetrarch_http::{ClientCertificate, OtherApi, OtherRequest};
use tetrarch_model::etcd::Span;
use tetrarch_placement::Right;
use tetrarch_runtime::Instant;
use tetrarch_service::memory::Reservation;
use tetrarch_service::{Access, Context, ErrorCode, KeyRange, Service};

pub(crate) use kind::kind_of;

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
    /// When the client's own timeout is over.
    deadline: Option<Instant>,
    /// The namespace, if the client demands that it has a leader.
    led: Option<EtcdNamespace>,
    /// The memory of the decoded items of a long transaction.
    items: Option<Reservation>,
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

/// Returns the time that the header `grpc-timeout` gives a request.
pub(crate) fn timeout(request: &Request) -> Option<Duration> {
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
}

/// Gives a token the form that the native API has. The clients of etcd send it without a scheme.
fn move_token(request: &mut Request) {
    let headers = request.headers_mut();
    let names = ["token", "grpc-metadata-token", "authorization"];
    let Some(token) = names.into_iter().find_map(|name| headers.get(name)) else { return };
    let token = token.as_bytes();
    let bearer = HeaderValue::from_bytes(&[b"Bearer ", token.trim_prefix(b"Bearer ")].concat());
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
        timeout: Option<Duration>,
    ) -> Result<Self, Failure> {
        move_token(&mut request);
        let begun = listener.api.begin(&mut request, timeout.unwrap_or(CALL_MAX).min(CALL_MAX))?;
        let deadline = timeout.map(|timeout| listener.api.service().env().clock.now() + timeout);
        begun.audit().detail("namespace", &listener.options.namespace);
        let (head, body) = request.into_parts();
        Ok(Self {
            listener,
            protocol,
            request: begun,
            head,
            body,
            deadline,
            led: None,
            items: None,
            memory: None,
        })
    }

    pub(crate) fn service(&self) -> &'a Service {
        self.listener.api.service()
    }

    /// Returns the context of an operation that begins now: the time to send the request does not count for it.
    pub(crate) fn context(&self) -> Context {
        let own = self.service().env().clock.now() + TIMEOUT_MAX;
        Context { deadline: self.deadline.unwrap_or(own).min(own), ..self.request.context() }
    }

    /// Returns whether the client wants its call to end with `no leader` at a node that is cut off.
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

    /// Refuses a change through the gateway that has a conditional header. In gRPC these names have no meaning.
    pub(crate) fn refuse_conditions(&self) -> Result<(), Failure> {
        match self.protocol {
            Protocol::Gateway => Ok(OtherApi::refuse_conditions(&self.head)?),
            Protocol::Grpc => Ok(()),
        }
    }

    /// Presents a token in place of what the client has presented.
    pub(crate) fn present(&mut self, token: &str) {
        let bearer = HeaderValue::try_from(format!("Bearer {token}"));
        self.head
            .headers
            .insert(AUTHORIZATION, bearer.unwrap_or(HeaderValue::from_static("Bearer")));
    }

    /// Refuses a client that has no right in the namespace, or demands a leader in vain. Returns the namespace.
    pub(crate) async fn admit(&mut self) -> Result<EtcdNamespace, Failure> {
        let name = &self.listener.options.namespace;
        self.authorize(|access| {
            (!access.knows_namespace(name)).then(|| format!("any permission in namespace {name:?}"))
        })
        .await?;
        let namespace = self.namespace().await?;
        if self.requires_leader() {
            check_quorum(&namespace)?;
            self.led = Some(namespace.clone());
        }
        Ok(namespace)
    }

    /// Returns the namespace of the listener.
    pub(crate) async fn namespace(&mut self) -> Result<EtcdNamespace, Failure> {
        let context = self.context();
        let mut waited = Duration::ZERO;
        loop {
            match self.listener.store.namespace(&self.listener.options.namespace, &context).await {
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

    /// Refuses a client that lacks one of these rights, and notes the keys for the audit log and for traces.
    pub(crate) async fn require(&mut self, needs: &[(Right, Span)]) -> Result<(), Failure> {
        let audit = self.request.audit();
        audit.spans(needs);
        OtherApi::trace_spans(&self.head, needs);
        let name = &self.listener.options.namespace;
        let lacks = |access: &Access| {
            let (right, span) =
                needs.iter().find(|(right, span)| !allows(access, *right, name, span))?;
            audit.lacks(*right, span);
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

    /// Waits until a stream must end: its client's time is over, or it has asked for a leader and the node is cut off.
    pub(crate) fn ended(&self) -> impl Future<Output = Failure> + Send + use<> {
        let (deadline, led) = (self.deadline, self.led.clone());
        let clock = Arc::clone(&self.service().env().clock);
        async move {
            loop {
                let left = deadline.map(|deadline| deadline.since(clock.now()));
                if left == Some(Duration::ZERO) {
                    return Status::new(Code::DEADLINE_EXCEEDED, "context deadline exceeded")
                        .into();
                }
                match left.into_iter().chain(led.as_ref().map(|_| QUORUM_CHECK_EVERY)).min() {
                    Some(pause) => tokio::time::sleep(pause).await,
                    None => std::future::pending().await,
                }
                if let Some(Err(failure)) = led.as_ref().map(check_quorum) {
                    return failure;
                }
            }
        }
    }

    /// Waits without a time limit of ours, and without the place of a request.
    pub(crate) async fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Failure> {
        self.request.begin_wait()?;
        tokio::select! {
            done = work => Ok(done),
            failure = self.ended() => Err(failure),
            () = self.service().env().tasks.waits_ended() => Err(crate::store::WatchEnd::Stopping.into()),
        }
    }

    /// Returns the response of a stream of messages.
    pub(crate) fn stream<M: prost::Message + Serialize + 'static>(
        &self,
        batches: impl Stream<Item = Result<Vec<M>, Failure>> + Send + 'static,
    ) -> Response {
        self.stream_encoded(self.protocol.encode(batches, self.service().memory().clone()))
    }

    /// Returns the response of a stream whose messages are encoded already.
    pub(crate) fn stream_encoded(
        &self,
        pieces: impl Stream<Item = Result<Bytes, Failure>> + Send + 'static,
    ) -> Response {
        self.protocol.stream_until(pieces, self.ended())
    }
}

fn check_quorum(namespace: &EtcdNamespace) -> Result<(), Failure> {
    if namespace.lacks_quorum() {
        let detail =
            "this node does not reach a quorum, and the call has `hasleader`: use another node";
        return Err(Failure::no_leader(Some(detail.to_owned())));
    }
    Ok(())
}
