//! Decides which requests a node still takes at its limit of concurrent requests.
//!
//! Why it exists: the queued writes of one namespace can hold all permits. Leases would then expire, an operator could
//! not act, and other namespaces would never reach the fair queue.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::Method;

use crate::request::access::Need;
use crate::request::parse::namespace_text;
use crate::request::route::{RENEW_ROUTE, RouteEntry};
use tetrarch_model::NamespaceId;
use tetrarch_service::Service;

/// The namespace of a request to another API, and whether it keeps or ends a lease or a lock. An extension.
#[derive(Clone, Debug)]
pub struct OtherCall {
    /// The name of the namespace.
    pub namespace: Arc<str>,
    /// Whether it must not wait behind data.
    pub is_urgent: bool,
}

/// Why a request may exceed the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Precedence {
    /// It renews or ends a lease, releases a lock, or is an admin command.
    Urgent,
    /// Other namespaces have a queue, and its own has none.
    QuietNamespace,
}

pub(crate) fn namespace_of(service: &Service, request: &Request) -> Option<NamespaceId> {
    match request.extensions().get::<OtherCall>() {
        Some(call) => service.namespace_id(&call.namespace),
        None => service.namespace_id(&namespace_text(request.uri().path()).ok()?),
    }
}

pub(crate) fn precedence(
    service: &Service,
    entry: &RouteEntry,
    request: &Request,
) -> Option<Precedence> {
    let is_urgent = match entry.need(request.method()) {
        Some(Need::Lease | Need::Lock) => {
            entry.path == RENEW_ROUTE || request.method() == Method::DELETE
        }
        Some(Need::Cluster | Need::Status | Need::Namespace(_)) => true,
        _ => request.extensions().get::<OtherCall>().is_some_and(|call| call.is_urgent),
    };
    if is_urgent {
        return Some(Precedence::Urgent);
    }
    let (control, own) = (service.admission_control(), namespace_of(service, request)?);
    (control.waiting(Some(own)) == 0 && control.waiting(None) > 0)
        .then_some(Precedence::QuietNamespace)
}
