//! openraft's outgoing calls, each tagged with its group and sent over the peer transport.
//!
//! Appends use one stream per group and follower with a bounded window: large enough to keep the
//! follower's disk busy, small enough that entries gather into batches. Heartbeats, votes and
//! transfers are single calls with control priority. Checkpoints are sent as bulk transfers.
//!
//! Promises: a late reply still counts, up to [`RAFT_ANSWER_MAX`]. Relies on: `append_stream` for the streams, `heartbeats`
//! for the leader's lease, `catch_up` for followers that are behind, and `detour` for broken links.

use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::errors::{NetworkError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::{AnyError, EmptyNode, OptionalSend};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::append_stream::AppendStream;
use super::copy_pace::CopyPace;
use super::followers::{Followers, Progress};
use super::groups::GroupsConfig;
use super::heartbeats::Heartbeats;
use super::limits::{NO_SPACE_ANSWER_WAIT, NO_SPACE_RETRY};
use super::types::{
    AppendError, AppendRequest, AppendResponse, LogId, RpcError, Snapshot, SnapshotResponse,
    StoredMembership, TransferRequest, TransferResponse, TypeConfig, Vote, VoteRequest,
    VoteResponse,
};
use super::wire::{self, AppendReply};
use super::{catch_up, codec, receive};
use crate::detour::Detours;
use crate::follower_commit::leader::FlushNotices;
use crate::limits::{FIRST_VOTE_RETRY, RAFT_ANSWER_MAX, SNAPSHOT_CHUNK_BYTES};
use crate::maintenance::log_gc::behind::Behind;
use crate::membership::rollback_detector::RollbackDetector;
use crate::rpc_channels::{
    Flushed, RAFT_APPEND, RAFT_PRE_VOTE, RAFT_STREAM, RAFT_TRANSFER, RAFT_VOTE, RaftCall, SNAPSHOT,
};
use crate::sent_commit::SentCommit;
use crate::wanted_commit::WantedCommit;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{PeerError, Transport};
use tetrarch_runtime::Tasks;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::checkpoint::Checkpoint;
use tetrarch_storage::state::State;

/// The header that is sent before a checkpoint's bytes.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The group.
    pub group: GroupId,
    /// The sending leader's vote.
    #[serde(with = "wire")]
    pub vote: Vote,
    /// The last entry in the checkpoint.
    #[serde(with = "wire")]
    pub last_log_id: Option<LogId>,
    /// The membership at that entry.
    #[serde(with = "wire")]
    pub membership: StoredMembership,
}

/// Creates the outgoing network clients of a group.
#[derive(Clone, Debug)]
pub struct NetworkFactory {
    /// The group.
    pub group: GroupId,
    /// The peer transport.
    pub transport: Detours,
    /// Followers that lag behind.
    pub behind: Behind,
    /// Records how far other nodes' logs are flushed.
    pub rollback_detector: Arc<RollbackDetector>,
    /// For reading checkpoint files outside the async threads.
    pub tasks: Tasks,
    /// The highest commit index that was sent to other replicas.
    pub sent_commit: SentCommit,
    /// The highest commit index that another replica waits for.
    pub wanted_commit: WantedCommit,
    /// The distance and the progress of the followers.
    pub followers: Followers,
    /// Tells distant followers how far this leader has flushed.
    pub(crate) flush_notices: FlushNotices,
    /// Limits how fast copies are sent.
    pub pace: CopyPace,
    /// Has the checkpoints.
    state: State,
}

impl NetworkFactory {
    /// Creates the clients' factory for a group of the node that `node` describes.
    pub fn new(group: GroupId, node: &GroupsConfig, pace: CopyPace, transport: Detours) -> Self {
        let followers = Followers::new(node.node, Arc::clone(&node.transport));
        let sent_commit = SentCommit::default();
        Self {
            flush_notices: FlushNotices::start(
                group,
                node,
                transport.clone(),
                followers.clone(),
                sent_commit.clone(),
            ),
            group,
            transport,
            behind: Behind::counting(node.metrics.checkpoints_sent.clone()),
            rollback_detector: Arc::clone(&node.rollback_detector),
            tasks: node.env.tasks.clone(),
            sent_commit,
            wanted_commit: WantedCommit::default(),
            followers,
            pace,
            state: node.state.clone(),
        }
    }

    /// Encodes an append request and records its commit index as sent.
    pub(super) fn encode(&self, request: &AppendRequest) -> Bytes {
        self.sent_commit.note(request.leader_commit);
        codec::encode_append(request)
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Network {
        Network::new(self.clone(), NodeId(target), false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &EmptyNode) -> Network {
        Network::new(self.clone(), NodeId(target), true)
    }
}

/// The connection from one group to its replica on one other node.
#[derive(Debug)]
pub struct Network {
    pub(super) factory: NetworkFactory,
    target: NodeId,
    /// `None` unless this is the client for heartbeats.
    heartbeats: Option<Heartbeats>,
    pub(super) progress: Arc<Progress>,
    /// For a planted bug: whether a request was reported as accepted that the follower may not have
    /// accepted.
    pub(super) has_reported: bool,
    /// Whether the follower had no room for the last checkpoint.
    lacks_space: bool,
}

impl Network {
    pub(super) fn new(factory: NetworkFactory, target: NodeId, is_heartbeat: bool) -> Self {
        let progress = factory.followers.progress(target);
        let heartbeats = is_heartbeat.then(Heartbeats::default);
        Self { factory, target, heartbeats, progress, has_reported: false, lacks_space: false }
    }

    pub(super) fn is_distant(&self) -> bool {
        self.factory.transport.distance(self.target).is_some()
    }

    pub(super) fn relay(&self) -> Option<NodeId> {
        self.factory.transport.relay_to(self.target)
    }

    /// Sends an append request as a single call, before all queued data.
    pub(super) fn append_once(
        &self,
        request: AppendRequest,
    ) -> impl Future<Output = Result<AppendResponse, RpcError>> + use<> {
        self.factory.sent_commit.note(request.leader_commit);
        let call = self.call(&RAFT_APPEND, request.clone());
        async move {
            match call.await? {
                AppendReply::Conflict if planted::active(Bug::AckBeforeCommit) => {
                    Err(network("a planted bug hides a conflict"))
                }
                reply => reply
                    .response_to(&request)
                    .ok_or_else(|| network("a conflict without an entry")),
            }
        }
    }

    /// Sends a heartbeat, and waits for the next reply until another heartbeat is due.
    async fn heartbeat(
        &mut self,
        request: AppendRequest,
        interval: Duration,
    ) -> Result<AppendResponse, RpcError> {
        let matched = request.prev_log_id;
        let call = self.append_once(request);
        let Some(heartbeats) = &mut self.heartbeats else { return call.await };
        let is_suspected = self.factory.transport.suspicion(self.target).is_some();
        heartbeats.push(call.boxed(), is_suspected);
        heartbeats.next_reply(interval, matched).await
    }

    /// Makes a call, which may outlive this client.
    fn call<Q, R>(
        &self,
        channel: &'static RaftCall<Q, R>,
        request: Q,
    ) -> impl Future<Output = Result<R, RpcError>> + use<Q, R> {
        let transport = self.factory.transport.clone();
        let detector = Arc::clone(&self.factory.rollback_detector);
        let target = self.target;
        let request = (self.factory.group, request);
        async move {
            let call = channel.call(&transport, target, &request, RAFT_ANSWER_MAX);
            let Flushed { lsn, reply } = call.await.map_err(rpc_error)?;
            detector.record_flushed(target, lsn);
            Ok(reply)
        }
    }

    /// Decodes a result on the stream of append requests.
    pub(super) fn read_answer(&self, answer: &Bytes) -> Result<AppendResponse, RpcError> {
        let answer = Flushed::decode(answer).map_err(|error| NetworkError::new(&error))?;
        Ok(self.record_flushed(answer))
    }

    fn record_flushed<R>(&self, Flushed { lsn, reply }: Flushed<R>) -> R {
        self.factory.rollback_detector.record_flushed(self.target, lsn);
        reply
    }
}

#[allow(clippy::needless_pass_by_value, reason = "map_err passes it by value")]
fn rpc_error(error: PeerError) -> RpcError {
    match error {
        // openraft backs off from an unreachable node and retries after other errors at once.
        PeerError::NotSent { .. } | PeerError::Refused { .. } => {
            RpcError::Unreachable(Unreachable::new(&error))
        }
        PeerError::Unknown { .. } => RpcError::Network(NetworkError::new(&error)),
    }
}

/// Returns the result of an append, after the leader has accepted that a conflict may be that of a learner whose node has
/// deleted its replica. openraft would otherwise go on from the entries that the deleted one had, for ever.
async fn allowing_new_learner(
    followers: Followers,
    target: NodeId,
    result: Result<AppendResponse, RpcError>,
) -> Result<AppendResponse, RpcError> {
    let is_conflict = matches!(result, Ok(Err(AppendError::Conflict { .. })));
    if is_conflict && !followers.is_voter(target) && !followers.allow_revert(target, true).await {
        return Err(network("the leader cannot take the conflict of a learner now"));
    }
    result
}

pub(super) fn network(what: &'static str) -> RpcError {
    RpcError::Network(NetworkError::new(&AnyError::error(what)))
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = Checkpoint;

    async fn append_entries(
        &mut self,
        rpc: AppendRequest,
        option: RPCOption,
    ) -> Result<AppendResponse, RpcError> {
        let result = self.heartbeat(rpc, option.hard_ttl()).await;
        allowing_new_learner(self.factory.followers.clone(), self.target, result).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResponse, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        if self.heartbeats.is_some() {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            let Some(mut first) = input.next().await else { return Ok(stream::empty().boxed()) };
            let (followers, target) = (self.factory.followers.clone(), self.target);
            let known = catch_up::trim(self, &mut first).await;
            if let Some(Err(conflict)) = known {
                let result = allowing_new_learner(followers, target, Ok(Err(conflict))).await;
                return Ok(stream::iter([result]).boxed());
            }
            let input = stream::iter(known.is_none().then_some(first)).chain(input);
            let input = catch_up::paced_entries(&self.factory, self.target, input);
            let opened =
                RAFT_STREAM.open(&self.factory.transport, self.target, &self.factory.group);
            let stream = opened.await.map_err(rpc_error)?;
            let flow = AppendStream::new(self, stream, input);
            let results = stream::unfold(Some(flow), AppendStream::next);
            let results = stream::iter(known.map(Ok)).chain(results);
            if followers.is_voter(target) {
                return Ok(results.boxed());
            }
            let checked = move |result| allowing_new_learner(followers.clone(), target, result);
            Ok(results.then(checked).boxed())
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteResponse, RpcError> {
        // The voters of a new group may not have opened it yet, and the next election is a whole timeout away.
        let is_new = rpc.last_log_id.is_some_and(|id| id.index == 0);
        let until = Instant::now() + option.hard_ttl();
        loop {
            match self.call(&RAFT_VOTE, rpc.clone().into()).await {
                Err(RpcError::Unreachable(_)) if is_new && Instant::now() < until => {
                    tokio::time::sleep(FIRST_VOTE_RETRY).await;
                }
                result => return result,
            }
        }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest,
        _option: RPCOption,
    ) -> Result<VoteResponse, RpcError> {
        self.call(&RAFT_PRE_VOTE, rpc.into()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse, StreamingError<TypeConfig>> {
        let group = self.factory.group;
        let checkpoint = self.progress.offers.next(snapshot.snapshot, &self.factory.followers);
        if !self.lacks_space {
            let bytes = checkpoint.bytes();
            tracing::info!(%group, to = %self.target, bytes, "sending a snapshot");
        }
        if let Some(reason) = self.factory.followers.obstacle(self.target) {
            tracing::warn!(%group, to = %self.target, reason, "a follower does not catch up");
        }
        self.factory.sent_commit.note(snapshot.meta.last_log_id);
        let header = SnapshotHeader {
            group,
            vote,
            last_log_id: snapshot.meta.last_log_id,
            membership: snapshot.meta.last_membership,
        };
        let last = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        let sending = self.factory.behind.sending(last);
        let mut body = chunks(&checkpoint, &self.factory.tasks);
        if self.lacks_space {
            let wait = self.factory.followers.time_limit(self.target, NO_SPACE_ANSWER_WAIT, 2);
            body = catch_up::pausing_after_manifest(body, wait);
        }
        let body = catch_up::paced_chunks(&self.factory, self.target, body);
        let mut cancel = pin!(cancel);
        let answer = tokio::select! {
            closed = &mut cancel => return Err(StreamingError::Closed(closed)),
            answer = SNAPSHOT.send(&self.factory.transport, self.target, &header, body) => answer,
        };
        drop(sending);
        self.progress.offers.record(&self.factory.state, &checkpoint, answer.as_ref().err());
        if let Err(error) = &answer {
            verify_if_refused(&checkpoint, &self.factory.tasks, error.to_string()).await;
        }
        drop(checkpoint);
        self.lacks_space =
            answer.as_ref().is_err_and(|error| receive::is_no_space(&error.to_string()));
        if self.lacks_space
            && let Ok(closed) = tokio::time::timeout(NO_SPACE_RETRY, cancel).await
        {
            return Err(StreamingError::Closed(closed));
        }
        let answer =
            answer.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?;
        self.progress.record_checkpoint();
        Ok(self.record_flushed(answer))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferRequest,
        _option: RPCOption,
    ) -> Result<TransferResponse, RpcError> {
        self.call(&RAFT_TRANSFER, req).await
    }
}

/// Checks a checkpoint that its receiver has called corrupt, and stops the node if it is. Every further
/// transfer would fail too; the next start mends the damage.
pub(super) async fn verify_if_refused(checkpoint: &Checkpoint, tasks: &Tasks, refusal: String) {
    if !tetrarch_storage::StorageError::is_corruption_in(&refusal) {
        return;
    }
    let checkpoint = checkpoint.clone();
    if let Err(error) = tasks.blocking(move || checkpoint.verify(&|| false)).await {
        tasks.fail(tetrarch_runtime::causes(&error));
    }
}

/// Returns the bytes of a checkpoint, read outside the async threads, with one chunk in memory at a
/// time.
pub(super) fn chunks(
    checkpoint: &Checkpoint,
    tasks: &Tasks,
) -> BoxStream<'static, io::Result<Bytes>> {
    let tasks = tasks.clone();
    let checkpoint = checkpoint.clone();
    stream::unfold(None, move |reader| {
        let (tasks, checkpoint) = (tasks.clone(), checkpoint.clone());
        async move {
            let (reader, chunk) = tasks
                .blocking(move || {
                    let mut reader = match reader {
                        Some(Some(reader)) => reader,
                        Some(None) => return (None, None),
                        None => match checkpoint.open() {
                            Ok(reader) => reader,
                            Err(error) => return (None, Some(Err(io::Error::from(error)))),
                        },
                    };
                    match reader.read(SNAPSHOT_CHUNK_BYTES) {
                        Ok(Some(chunk)) => (Some(reader), Some(Ok(chunk))),
                        Ok(None) => (None, None),
                        Err(error) => (None, Some(Err(io::Error::from(error)))),
                    }
                })
                .await;
            chunk.map(|chunk| (chunk, Some(reader)))
        }
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::groups::Groups;
    use crate::raft::types::{LeaderId, LogId};
    use crate::testing::{test_env, test_node};
    use tetrarch_peer::MemoryNetwork;

    #[tokio::test(start_paused = true)]
    async fn only_a_new_group_waits_for_a_voter_to_open_it() {
        for (index, waits) in [(0, true), (1, false)] {
            let (id, links) = (GroupId(4), MemoryNetwork::new(1));
            let (candidate, _rpc_server) = test_node(&links, NodeId(1), test_env());
            let (voter, rpc_server) = test_node(&links, NodeId(2), test_env());
            let voter = Arc::new(Groups::new(voter).unwrap());
            rpc_server.open(Arc::clone(&voter));
            let mut client =
                Network::new(crate::testing::network(id, &candidate), NodeId(2), false);
            let last = LogId::new(LeaderId { term: 0, node_id: 1 }, index);
            let request = VoteRequest::new(Vote::new(1, 1), Some(last));
            let open = async {
                tokio::time::sleep(3 * FIRST_VOTE_RETRY).await;
                voter.open(id).await.unwrap();
            };
            let vote = client.vote(request, RPCOption::new(10 * FIRST_VOTE_RETRY));
            assert_eq!(tokio::join!(vote, open).0.is_ok(), waits);
        }
    }
}
