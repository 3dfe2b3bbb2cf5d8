//! A request for a group as the retry loop takes it, and its result.

use std::sync::Arc;

use tetrarch_model::work::Work;
use tetrarch_model::{GroupId, NamespaceId, NodeId, Reply};

use crate::error::ServiceError;
use crate::routing::forward::{GroupRequest, GroupResponse};
use crate::routing::route::{RoutingTable, Target};

/// The response to a request, with the group and the node that executed it.
#[derive(Debug)]
pub struct GroupResult {
    /// The group that has executed the request.
    pub group: GroupId,
    pub(crate) node: NodeId,
    /// Its response.
    pub response: GroupResponse,
    /// The decoded reply, if the request was a proposal.
    pub(crate) reply: Option<Reply>,
}

/// A request, routed by one epoch of the catalog.
#[derive(Debug)]
pub struct RoutedRequest {
    /// What selects the group.
    pub target: Target,
    /// What the group executes.
    pub request: GroupRequest,
    /// Whether a write may be proposed again although it may have been executed: it has an
    /// idempotency key.
    pub repeatable: bool,
    /// The namespace of a write that needs admission, and why it may read more than it has.
    pub queued_for: Option<(NamespaceId, Option<Work>)>,
}

impl RoutedRequest {
    /// Creates a request that is not a write.
    pub fn read(target: Target, request: GroupRequest) -> Self {
        Self { target, request, repeatable: false, queued_for: None }
    }

    /// Creates a write that is harmless to repeat, and needs no admission.
    pub fn idempotent(target: Target, request: GroupRequest) -> Self {
        Self { repeatable: true, ..Self::read(target, request) }
    }
}

/// A request, and the table by which it was routed.
pub type Routed = (Arc<RoutingTable>, RoutedRequest);

/// Routes a request by a catalog; called again for each newer one.
pub type RequestRouter<'a> =
    &'a (dyn Fn(&RoutingTable) -> Result<RoutedRequest, ServiceError> + Send + Sync);
