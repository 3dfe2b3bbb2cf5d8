//! Reads for a backup from this node or from another one, so that a backup needs only one address.
//!
//! ```text
//!   client --HTTP--> this node --stream BACKUP_READ--> the node that has the data
//!                              <-- Head, Piece, Piece, ..., End
//! ```
//!
//! Promises: one hop at most. A stream without its `End` fails.
//! The buffers of a relay are reserved in the memory budget. A piece is passed on only when this node's
//! catalog is as new as the group demands, so that a revoked token reads nothing newer.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};

use super::limits::{RELAY_BYTES, RELAY_STALL_MAX};
use super::streams::{self, Pieces, holding};
use super::{RejectionCode, changes_gone, not_here};
use crate::Jobs;
use crate::limits::GROUP_CHANGES_BYTES;
use crate::rpc_server::BACKUP_READ;
use tetrarch_eventual::export::ExportRequest;
use tetrarch_model::eventual::Vector;
use tetrarch_model::{GroupId, NodeId, codec};
use tetrarch_peer::PeerStream;
use tetrarch_placement::NodeState;
use tetrarch_runtime::boxed;
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::eventual::EventualNamespace;
use tetrarch_service::memory::Purpose;
use tetrarch_service::routing::forward::ceil_ms;
use tetrarch_service::routing::route::likeliest_first;
use tetrarch_service::{Context, Coordinator, no_catalog};

/// The header of a stream.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RelayRequest {
    /// The time for the head of the response.
    pub(super) timeout_ms: u64,
    pub(super) read: Read,
}

/// What a node reads for another one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Read {
    Rows {
        group: GroupId,
    },
    Changes {
        group: GroupId,
        after: u64,
    },
    Vector {
        namespace: String,
    },
    /// The same as `Export`. Only nodes of release 0.6.0 send it.
    PlainExport {
        namespace: String,
        since: Vector,
    },
    Export {
        namespace: String,
        since: Vector,
    },
}

/// A message of the node that reads.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RelayMessage {
    /// The read has begun. The vector is empty for a group.
    Head { vector: Vector },
    /// The content follows as the tail. It must not be shown with a catalog older than the epoch.
    Piece { min_epoch: u64 },
    /// The content is complete.
    End,
    /// The node has no replica of the group.
    NotHere { group: GroupId },
    /// The replica lacks a part of the changes.
    Gone { reason: String },
    /// The read has failed, before or after its head.
    Failed { reason: String },
}

impl Jobs {
    /// Returns the rows of a group: those of the replica at `node`, or else of this node's, or else of any.
    /// They reflect every write that was acknowledged before. The stream holds `permit`.
    ///
    /// # Errors
    ///
    /// `Refused` if there is no such replica, `Unavailable` if it does not answer, the group has no
    /// majority in time.
    pub async fn rows_at(
        &self,
        node: Option<NodeId>,
        group: GroupId,
        permit: impl Send + 'static,
        context: &Context,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, ServiceError> {
        let others = match self.other_replicas(node, group) {
            Some(others) => others,
            None => match self.group_rows(group, context).await {
                Ok(rows) => return Ok(streams::rows(rows, permit)),
                Err(error) => self.replicas_after_move(node, group, error)?,
            },
        };
        let pieces = self.relay_from_any(&others, Read::Rows { group }, context).await?;
        Ok(holding(pieces, permit))
    }

    /// Returns an encoded page of the changes of a group after an index, from a replica as
    /// [`Jobs::rows_at`] chooses it.
    ///
    /// # Errors
    ///
    /// As [`Jobs::rows_at`]; `CursorGone` when the replica no longer has all of them.
    #[boxed]
    pub async fn changes_at(
        &self,
        node: Option<NodeId>,
        group: GroupId,
        after: u64,
        context: &Context,
    ) -> Result<Bytes, ServiceError> {
        let others = match self.other_replicas(node, group) {
            Some(others) => others,
            None => match self.group_changes(group, after, context).await {
                Ok(page) => return Ok(page.encode()),
                Err(error) => self.replicas_after_move(node, group, error)?,
            },
        };
        let remaining = || context.deadline.since(self.service.env().clock.now());
        let memory = self.service.memory().reserve(GROUP_CHANGES_BYTES, remaining());
        let mut memory = memory.await?;
        let read = Read::Changes { group, after };
        let mut pieces = self.relay_from_any(&others, read, context).await?;
        let mut page = BytesMut::new();
        while let Some(piece) = tokio::time::timeout(remaining(), pieces.next())
            .await
            .map_err(|_late| unavailable("the changes did not arrive in time".to_owned()))?
        {
            page.extend_from_slice(&piece.map_err(|error| unavailable(error.to_string()))?);
            memory.resize(page.len().max(GROUP_CHANGES_BYTES));
        }
        // The response is counted when it is sent.
        Ok(page.freeze())
    }

    /// Returns the vector of an eventual namespace at a node.
    ///
    /// # Errors
    ///
    /// When the node is unknown, or does not answer.
    #[boxed]
    pub async fn vector_at(
        &self,
        node: NodeId,
        (name, local): (&str, &EventualNamespace),
        context: &Context,
    ) -> Result<Arc<Vector>, ServiceError> {
        if node == self.service.node() {
            return Ok(local.vector());
        }
        let read = Read::Vector { namespace: name.to_owned() };
        Ok(Arc::new(self.open_relay(node, read, context).await?.0))
    }

    /// Exports the writes of an eventual namespace that a node has and the receiver lacks. Returns also what a
    /// replica has after the import. The stream holds `permit`.
    ///
    /// # Errors
    ///
    /// As [`Jobs::vector_at`] and [`EventualNamespace::export`].
    pub async fn export_at(
        &self,
        node: NodeId,
        (name, local): (&str, &EventualNamespace),
        request: ExportRequest,
        permit: impl Send + 'static,
        context: &Context,
    ) -> Result<(Vector, BoxStream<'static, io::Result<Bytes>>), ServiceError> {
        let (vector, pieces) = if node == self.service.node() {
            let export = local.export(name, request).await?;
            (export.vector().clone(), streams::export(export, &self.service))
        } else {
            let read = Read::Export { namespace: name.to_owned(), since: request.since };
            self.relay(node, read, context).await?
        };
        Ok((vector, holding(pieces, permit)))
    }

    /// Returns the nodes to ask for a group, the likeliest first; `None` if this node answers itself.
    fn other_replicas(&self, node: Option<NodeId>, group: GroupId) -> Option<Vec<NodeId>> {
        match node {
            Some(node) => (node != self.service.node()).then(|| vec![node]),
            None if self.coordinator.groups.watch_leader(group).is_some() => None,
            None => self.remote_replicas(group),
        }
    }

    /// Returns the nodes to ask if a local read has failed because the replica left meanwhile, and the
    /// request names no node; otherwise the error of that read.
    fn replicas_after_move(
        &self,
        node: Option<NodeId>,
        group: GroupId,
        error: ServiceError,
    ) -> Result<Vec<NodeId>, ServiceError> {
        let has_left =
            matches!(error.kind, ErrorKind::Refused { code: RejectionCode::UnknownGroup, .. });
        let others =
            self.remote_replicas(group).filter(|_| has_left && node.is_none()).ok_or(error)?;
        tracing::info!(%group, "the replica has left during a read, which is relayed instead");
        Ok(others)
    }

    /// Returns the other nodes that can relay a group, the nearest first; `None` if there is none.
    fn remote_replicas(&self, group: GroupId) -> Option<Vec<NodeId>> {
        let transport = &self.coordinator.transport;
        let catalog = self.service.catalog()?;
        let entry = catalog.groups.get(&group)?;
        let others = likeliest_first([None; 2], entry).filter(|node| *node != self.service.node());
        let (mut others, unconnected): (Vec<_>, Vec<_>) =
            others.partition(|node| transport.is_connected(*node));
        others.sort_by_key(|node| Reverse(catalog.nearness(self.service.node(), *node)));
        others.extend(unconnected);
        (!others.is_empty()).then_some(others)
    }

    /// Relays from the first node that answers. If one has lost the changes, that is the error.
    async fn relay_from_any(
        &self,
        nodes: &[NodeId],
        read: Read,
        context: &Context,
    ) -> Result<Pieces, ServiceError> {
        let mut failure: Option<ServiceError> = None;
        for node in nodes {
            match self.relay(*node, read.clone(), context).await {
                Ok((_, pieces)) => return Ok(pieces),
                Err(error) if matches!(error.kind, ErrorKind::CursorGone { .. }) => {
                    failure = Some(error);
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.expect("there is at least one node"))
    }

    /// Returns the vector and the content of a read at another node.
    async fn relay(
        &self,
        node: NodeId,
        read: Read,
        context: &Context,
    ) -> Result<(Vector, Pieces), ServiceError> {
        let remaining = context.deadline.since(self.service.env().clock.now());
        let memory =
            self.service.memory().reserve_for(Purpose::Scan, RELAY_BYTES, remaining).await?;
        let (vector, mut stream) = self.open_relay(node, read, context).await?;
        let coordinator = Arc::clone(&self.coordinator);
        let pieces = async_stream::try_stream! {
            while let Some(piece) = next_piece(&coordinator, node, &mut stream).await? {
                yield piece;
            }
        };
        Ok((vector, holding(pieces.boxed(), memory)))
    }

    /// Opens the stream to another node, and waits for its head.
    async fn open_relay(
        &self,
        node: NodeId,
        read: Read,
        context: &Context,
    ) -> Result<(Vector, PeerStream), ServiceError> {
        self.check_relay_to(node)?;
        let remaining = context.deadline.since(self.service.env().clock.now());
        let request = RelayRequest { timeout_ms: ceil_ms(remaining), read };
        let opened = async {
            let transport = &self.coordinator.leaders.detours;
            let stream = BACKUP_READ.open(transport, node, &request).await;
            let mut stream = stream.map_err(|error| silent(node, &error.to_string()))?;
            match receive(node, &mut stream).await? {
                (RelayMessage::Head { vector }, _) => Ok((vector, stream)),
                _ => Err(silent(node, "its response has no head")),
            }
        };
        let opened = tokio::time::timeout(remaining, opened).await;
        opened.map_err(|_late| silent(node, "the time is over"))?
    }

    fn check_relay_to(&self, node: NodeId) -> Result<(), ServiceError> {
        let catalog = self.service.catalog().ok_or_else(no_catalog)?;
        if catalog.nodes.get(&node).is_none_or(|entry| entry.state == NodeState::Removed) {
            let reason = format!(
                "node {node} is not in the cluster: `tetrarch cluster status` lists its nodes"
            );
            return Err(ErrorKind::Invalid { reason }.into());
        }
        Ok(())
    }
}

/// Returns the next piece of the content; `None` after its end.
async fn next_piece(
    coordinator: &Coordinator,
    node: NodeId,
    stream: &mut PeerStream,
) -> io::Result<Option<Bytes>> {
    let received = tokio::time::timeout(RELAY_STALL_MAX, receive(node, stream)).await?;
    match received.map_err(io::Error::other)? {
        (RelayMessage::Piece { min_epoch }, piece) => {
            coordinator.wait_for_min_epoch(min_epoch).await.map_err(io::Error::other)?;
            Ok(Some(piece))
        }
        (RelayMessage::End, _) => Ok(None),
        _ => Err(io::Error::other(silent(node, "its response has two heads"))),
    }
}

/// Returns the next message with its tail; a message about a failure becomes the error.
async fn receive(
    node: NodeId,
    stream: &mut PeerStream,
) -> Result<(RelayMessage, Bytes), ServiceError> {
    let bytes = stream.recv.recv().await.ok_or_else(|| silent(node, "the stream has ended"))?;
    let opened = codec::decode::<RelayMessage>("message of a relay", &bytes);
    match opened.map_err(|error| silent(node, &error.to_string()))? {
        (RelayMessage::NotHere { group }, _) => Err(not_here(node, group)),
        (RelayMessage::Gone { reason }, _) => Err(changes_gone(reason)),
        (RelayMessage::Failed { reason }, _) => Err(unavailable(format!("node {node}: {reason}"))),
        other => Ok(other),
    }
}

fn silent(node: NodeId, why: &str) -> ServiceError {
    unavailable(format!("node {node} does not answer ({why})"))
}

pub(super) fn unavailable(reason: String) -> ServiceError {
    ErrorKind::Unavailable { reason }.into()
}
