//! Handles the requests of other nodes to the consensus module: Raft messages, commit reports,
//! leadership checks, bootstrap, replica moves.
//!
//! Promises: a message for a group that is not open here is rejected and creates nothing; a message
//! that cannot be decoded is rejected. Every Raft reply carries the flushed LSN of this node (see
//! `membership::rollback_detector`).

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use tokio::sync::{OnceCell, mpsc};

use super::membership::bootstrap::Bootstrap;
use super::membership::{member_list, node_report, placement_view, replica_change, replica_moves};
use super::raft::codec;
use super::raft::group::Group;
use super::raft::groups::Groups;
use super::raft::network::SnapshotHeader;
use super::raft::types::{AppendRequest, Fatal, LeaderId, Snapshot, SnapshotMeta};
use super::raft::{rebuild, write_hold};
use super::reads::commit_reports;
use super::rpc_channels::{
    self, BOOTSTRAP, CHECK_LEADER, COMMIT_REPORTS, FOUNDING_FORMAT, MEMBER_LIST, NAMESPACE_USAGE,
    NODE_REPORT, PLACEMENT_VIEW, PURGED_NAMESPACES, QUIESCE, RAFT_CALL, RAFT_STREAM,
    REBUILD_CHECKPOINT, REBUILD_REQUEST, REMOTE_LEASES, REPLICA_CHANGE, REPLICA_MOVE,
    REPLICA_READY, RaftCall, SNAPSHOT, TAKEOVER, UNKNOWN_CHANNEL, WRITE_HOLD,
};
use super::{maintenance, quiesce, takeover};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{Channel, PeerRequestHandler, PeerStream, Rejected};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::Checkpoint;

/// The request handler of the consensus module. It handles bootstrap from the start, and the
/// groups' messages once the node may take part in the cluster.
#[derive(Debug)]
pub struct ConsensusRpcServer {
    bootstrap: Arc<Bootstrap>,
    groups: OnceCell<Arc<Groups>>,
}

impl ConsensusRpcServer {
    /// Creates a handler without groups.
    pub fn new(bootstrap: Arc<Bootstrap>) -> Self {
        Self { bootstrap, groups: OnceCell::new() }
    }

    /// Sets the groups and starts to handle their messages.
    pub fn open(&self, groups: Arc<Groups>) {
        if self.groups.set(groups).is_err() {
            tracing::error!("the request handler was opened twice: keeping the first groups");
        }
    }

    fn groups(&self) -> Result<&Arc<Groups>, Rejected> {
        self.groups.get().ok_or_else(|| Rejected::new("the node is starting"))
    }

    fn group(&self, id: GroupId) -> Result<Arc<Group>, Rejected> {
        match self.groups()?.group(id) {
            None => Err(Rejected::new(format!("group {id} is not here"))),
            // openraft would log an error for each call.
            Some(group) if group.is_closing() => {
                Err(Rejected::new(format!("group {id} has stopped here")))
            }
            Some(group) => Ok(group),
        }
    }

    async fn raft_call(&self, from: NodeId, body: &Bytes) -> Result<Bytes, Rejected> {
        let (call, id, payload) =
            rpc_channels::decode_call(body).ok_or_else(|| Rejected::new("malformed raft call"))?;
        let group = self.group(id)?;
        if call != RaftCall::Append && !group.campaign_gate().counts() {
            return Err(Rejected::new("this replica does not count yet"));
        }
        let raft = group.raft();
        let answer = match call {
            RaftCall::Append => {
                let request = codec::decode_append(&payload).map_err(unreadable)?;
                codec::encode(&raft.append_entries(request).await.map_err(failed)?)
            }
            RaftCall::Vote => {
                let request = codec::decode("vote request", &payload).map_err(unreadable)?;
                codec::encode(&raft.vote(request).await.map_err(failed)?)
            }
            RaftCall::PreVote => {
                if quiesce::driver::refuses_pre_vote(self.groups()?, id, from) {
                    return Err(Rejected::new("the leader of this quiesced group is well"));
                }
                let request = codec::decode("pre-vote request", &payload).map_err(unreadable)?;
                codec::encode(&raft.pre_vote(request).await.map_err(failed)?)
            }
            RaftCall::Transfer => {
                let request = codec::decode("transfer request", &payload).map_err(unreadable)?;
                codec::encode(&raft.handle_transfer_leader(request).await.map_err(failed)?)
            }
        };
        Ok(rpc_channels::encode_reply(self.groups()?.log().flushed_lsn(), &answer))
    }

    /// Stores the bytes of a checkpoint, and checks them.
    async fn receive(
        &self,
        from: NodeId,
        id: GroupId,
        mut body: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<Checkpoint, Rejected> {
        let groups = self.groups()?;
        let (state, tasks) = (groups.state().clone(), &groups.env().tasks);
        tracing::info!(group = %id, %from, "receiving a snapshot");
        let mut receiver = tasks.blocking(move || state.receive(id.0)).await.map_err(failed)?;
        while let Some(chunk) = body.recv().await {
            let chunk = chunk.map_err(failed)?;
            let written = tasks.blocking(move || receiver.write(&chunk).map(|()| receiver)).await;
            receiver = written.map_err(failed)?;
        }
        tasks.blocking(move || receiver.finish()).await.map_err(failed)
    }

    async fn snapshot(
        &self,
        from: NodeId,
        channel: Channel,
        header: &Bytes,
        body: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<Bytes, Rejected> {
        let header: SnapshotHeader =
            codec::decode("snapshot header", header).map_err(unreadable)?;
        let groups = self.groups()?;
        if channel == REBUILD_CHECKPOINT && rebuild::is_needed(groups, header.group) {
            let checkpoint = self.receive(from, header.group, body).await?;
            return rebuild::install(groups, &header, checkpoint)
                .await
                .map(|()| Bytes::new())
                .map_err(failed);
        }
        if channel != SNAPSHOT {
            return Err(Rejected::new(format!("group {} needs no checkpoint", header.group)));
        }
        let group = self.group(header.group)?;
        let checkpoint = self.receive(from, header.group, body).await?;
        let meta =
            SnapshotMeta { last_log_id: header.last_log_id, last_membership: header.membership };
        let snapshot = Snapshot { meta, snapshot: checkpoint };
        let answer = group.raft().install_full_snapshot(header.vote, snapshot).await;
        let answer = codec::encode(&answer.map_err(failed)?);
        Ok(rpc_channels::encode_reply(groups.log().flushed_lsn(), &answer))
    }

    async fn append_stream(&self, header: &Bytes, stream: PeerStream) -> Result<(), Rejected> {
        let id: GroupId = codec::decode("stream header", header).map_err(unreadable)?;
        let group = self.group(id)?;
        let log = self.groups()?.log().clone();
        let PeerStream { send, recv, .. } = stream;
        let results = group.raft().stream_append(requests(recv));
        let mut results = std::pin::pin!(results);
        while let Some(result) = results.next().await {
            let result = result.map_err(|fatal: Fatal| failed(fatal))?;
            let answer = rpc_channels::encode_reply(log.flushed_lsn(), &codec::encode(&result));
            if send.send(answer).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// Answers for each claim whether this node's newest vote is for that leader.
///
/// # Errors
///
/// When the request cannot be decoded.
pub(crate) fn check_leader(groups: &Groups, body: &[u8]) -> Result<Bytes, Rejected> {
    let claims: Vec<(GroupId, LeaderId)> =
        codec::decode("leadership check", body).map_err(unreadable)?;
    let confirms = |(id, leader): (GroupId, LeaderId)| {
        let is_for = groups.group(id).is_some_and(|group| group.vote_tracker().is_for(leader));
        is_for || planted::active(Bug::ConfirmedUnlooked)
    };
    let votes: Vec<bool> = claims.into_iter().map(confirms).collect();
    Ok(rpc_channels::encode_reply(groups.log().flushed_lsn(), &codec::encode(&votes)))
}

/// Decodes append requests as they arrive; the stream ends at the first malformed one.
fn requests(recv: mpsc::Receiver<Bytes>) -> impl Stream<Item = AppendRequest> + Send + 'static {
    stream::unfold(recv, |mut recv| async move {
        let bytes = recv.recv().await?;
        match codec::decode_append(&bytes) {
            Ok(request) => Some((request, recv)),
            Err(error) => {
                tracing::warn!(%error, "cannot decode an append request");
                None
            }
        }
    })
}

#[allow(clippy::needless_pass_by_value, reason = "map_err passes it by value")]
fn unreadable(error: codec::CodecError) -> Rejected {
    Rejected::new(error.to_string())
}

fn failed(error: impl std::error::Error) -> Rejected {
    Rejected::new(error.to_string())
}

#[async_trait]
impl PeerRequestHandler for ConsensusRpcServer {
    async fn call(&self, from: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected> {
        match channel {
            RAFT_CALL => self.raft_call(from, &body).await,
            CHECK_LEADER => check_leader(self.groups()?, &body),
            COMMIT_REPORTS => {
                let groups = self.groups()?;
                groups.fitness().record_request(groups.env().clock.now(), from, &body);
                Ok(commit_reports::answer(groups).await)
            }
            BOOTSTRAP => self.bootstrap.receive(&body),
            FOUNDING_FORMAT => self.bootstrap.founding_format().answer(&body),
            REPLICA_MOVE => Ok(replica_moves::answer(self.groups()?, &body).await),
            NODE_REPORT => Ok(node_report::answer(self.groups()?)),
            REPLICA_READY => node_report::answer_prepared(self.groups()?, &body),
            REPLICA_CHANGE => Ok(replica_change::answer(self.groups()?, &body).await),
            MEMBER_LIST => Ok(member_list::answer(self.groups()?.catalog().borrow().as_deref())),
            PLACEMENT_VIEW => placement_view::answer(self.groups()?),
            WRITE_HOLD => write_hold::answer(self.groups()?, &body),
            PURGED_NAMESPACES => Ok(maintenance::namespace_purge::answer(self.groups()?)),
            REMOTE_LEASES => maintenance::remote_leases::answer(self.groups()?, &body).await,
            NAMESPACE_USAGE => maintenance::usage_reports::answer(self.groups()?, &body),
            REBUILD_REQUEST => rebuild::answer(self.groups()?, from, &body).await,
            rpc_channels::RESHARD => {
                Box::pin(crate::resharding::answer(self.groups()?, &body)).await
            }
            TAKEOVER => takeover::answer(self.groups()?, &body),
            QUIESCE => quiesce::driver::answer(self.groups()?, from, &body),
            Channel(other) => {
                tracing::warn!(%from, channel = other, "a call on an unknown channel");
                Err(Rejected::new(UNKNOWN_CHANNEL))
            }
        }
    }

    async fn stream(&self, from: NodeId, channel: Channel, header: Bytes, stream: PeerStream) {
        if channel != RAFT_STREAM {
            tracing::warn!(%from, channel = channel.0, "a stream on an unknown channel");
            return;
        }
        if let Err(refused) = self.append_stream(&header, stream).await {
            tracing::debug!(%from, %refused, "an append stream ended");
        }
    }

    async fn bulk(
        &self,
        from: NodeId,
        channel: Channel,
        header: Bytes,
        body: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<Bytes, Rejected> {
        if channel != SNAPSHOT && channel != REBUILD_CHECKPOINT {
            return Err(Rejected::new(UNKNOWN_CHANNEL));
        }
        let result = self.snapshot(from, channel, &header, body).await;
        if let Err(refused) = &result {
            tracing::warn!(%from, %refused, "cannot install a snapshot");
        }
        result
    }
}
