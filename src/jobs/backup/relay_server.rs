//! Serves the reads that another node relays for a backup.
//!
//! Promises: it reads only from this node. It stops when the other node has gone, or reads nothing for
//! too long. Relies on: the other node, which has checked the rights of the client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;

use super::limits::{RELAY_MESSAGE_BYTES, RELAY_STALL_MAX};
use super::relay::{Read, RelayMessage, RelayRequest, unavailable};
use super::streams::{self, Pieces};
use crate::Jobs;
use crate::limits::GROUP_CHANGES_BYTES;
use crate::rpc_server::BACKUP_READ;
use tetrarch_eventual::export::ExportRequest;
use tetrarch_model::eventual::Vector;
use tetrarch_model::{GroupId, codec};
use tetrarch_peer::PeerStream;
use tetrarch_service::Context;
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::eventual::EventualNamespace;
use tetrarch_service::memory::Purpose;

impl Jobs {
    /// Answers on a stream of the channel `BACKUP_READ`.
    pub(crate) async fn serve_relay(&self, header: &Bytes, stream: PeerStream) {
        let last = match BACKUP_READ.decode_header(header) {
            Ok(request) => tokio::select! {
                last = self.answer(request, &stream.send) => last,
                () = stream.send.closed() => None,
            },
            Err(error) => Some(RelayMessage::Failed { reason: error.to_string() }),
        };
        if let Some(last) = last {
            send(&stream.send, &last).await;
        }
    }

    /// Sends the head and the content. Returns the last message; `None` if the other node takes no more.
    async fn answer(
        &self,
        request: RelayRequest,
        sender: &mpsc::Sender<Bytes>,
    ) -> Option<RelayMessage> {
        let timeout = Duration::from_millis(request.timeout_ms);
        let context = Context::new(self.service.env().clock.now() + timeout, "relay");
        let group = match &request.read {
            Read::Rows { group } | Read::Changes { group, .. } => Some(*group),
            Read::Vector { .. } | Read::Export { .. } | Read::PlainExport { .. } => None,
        };
        let (vector, mut pieces) = match self.read_here(request.read, &context).await {
            Ok(read) => read,
            Err(error) => return Some(failure(error, group)),
        };
        send(sender, &RelayMessage::Head { vector }).await?;
        while let Some(piece) = pieces.next().await {
            let piece = match piece {
                Ok(piece) => piece,
                Err(error) => return Some(RelayMessage::Failed { reason: error.to_string() }),
            };
            let min_epoch = group.map_or(0, |group| self.coordinator.min_epoch(group));
            for part in piece.chunks(RELAY_MESSAGE_BYTES) {
                let message = codec::encode(&RelayMessage::Piece { min_epoch }, &[part]);
                // The queue of the stream limits these copies.
                let memory = self.service.memory().charge_for(Purpose::Peer, message.len());
                sender.send_timeout(memory.attach(message), RELAY_STALL_MAX).await.ok()?;
            }
        }
        Some(RelayMessage::End)
    }

    async fn read_here(
        &self,
        read: Read,
        context: &Context,
    ) -> Result<(Vector, Pieces), ServiceError> {
        match read {
            Read::Rows { group } => {
                let permit =
                    Arc::clone(&self.row_permits).try_acquire_owned().map_err(|_none| {
                        unavailable("it is at its limit of concurrent backups".to_owned())
                    })?;
                let rows = self.group_rows(group, context).await?;
                Ok((Vector::default(), streams::rows(rows, permit)))
            }
            Read::Changes { group, after } => {
                let remaining = context.deadline.since(self.service.env().clock.now());
                let memory = self.service.memory().reserve_for(
                    Purpose::Scan,
                    2 * GROUP_CHANGES_BYTES,
                    remaining,
                );
                let mut memory = memory.await?;
                let page = self.group_changes(group, after, context).await?.encode();
                memory.resize(page.len());
                Ok((Vector::default(), stream::iter([Ok(memory.attach(page))]).boxed()))
            }
            Read::Vector { namespace } => {
                let vector = self.local_namespace(&namespace, context).await?.vector();
                Ok((Vector::clone(&vector), stream::empty().boxed()))
            }
            Read::Export { namespace, since } | Read::PlainExport { namespace, since } => {
                let local = self.local_namespace(&namespace, context).await?;
                let request = ExportRequest { since, has_requests: false };
                let export = local.export(&namespace, request).await?;
                Ok((export.vector().clone(), streams::export(export, &self.service)))
            }
        }
    }

    async fn local_namespace(
        &self,
        name: &str,
        context: &Context,
    ) -> Result<EventualNamespace, ServiceError> {
        let found = self.service.eventual(name, context).await?;
        found.ok_or_else(|| unavailable(format!("namespace {name:?} is not eventual")))
    }
}

/// Sends a message; `None` if the other node takes no more.
async fn send(sender: &mpsc::Sender<Bytes>, message: &RelayMessage) -> Option<()> {
    sender.send_timeout(codec::encode(message, &[]), RELAY_STALL_MAX).await.ok()
}

fn failure(error: ServiceError, group: Option<GroupId>) -> RelayMessage {
    match (error.kind, group) {
        (ErrorKind::CursorGone { reason, .. }, _) => RelayMessage::Gone { reason },
        (ErrorKind::Refused { .. }, Some(group)) => RelayMessage::NotHere { group },
        (ErrorKind::Internal { reason }, _) => {
            tracing::error!(reason, "a read for a backup failed");
            RelayMessage::Failed { reason: "the cause is in its log".to_owned() }
        }
        (other, _) => RelayMessage::Failed { reason: other.to_string() },
    }
}
