//! Handles the requests of other nodes to the consensus module: Raft messages, commit reports,
//! leadership checks, bootstrap, replica moves.
//!
//! Promises: a message for a group that is not open here is rejected and creates nothing; a message
//! that cannot be decoded is rejected. Every Raft reply carries the flushed LSN of this node (see
//! `membership::rollback_detector`).

use std::error::Error;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use tokio::sync::{OnceCell, mpsc};

use super::divergence::{digests, log_check, record_verdict};
use super::maintenance::{namespace_purge, remote_leases, usage_reports};
use super::membership::bootstrap::Bootstrap;
use super::membership::catalog_copies::{self, NeededCatalog};
use super::membership::member_list::MemberList;
use super::membership::{node_report, placement_view, replica_change};
use super::raft::group::Group;
use super::raft::groups::Groups;
use super::raft::types::{AppendRequest, LeaderId};
use super::raft::{codec, rebuild, receive};
use super::reads::commit_reports;
use super::rpc_channels::{
    ACCEPTED_CLAIM, BOOTSTRAP, CATALOG_PART, CHECK_LEADER, COMMIT_REPORTS, DETOUR, DIGEST_BEGIN,
    DIGEST_END, DIGEST_VALUES, DIGEST_VERDICT, FLUSH_NOTICES, Flushed, HISTORY_HOLDS, LINK_PROBE,
    MEMBER_LIST, NAMESPACE_USAGE, NODE_REPORT, OUTDATE_COPIES, PLACEMENT_VIEW, PURGED_NAMESPACES,
    QUIESCE, RAFT_APPEND, RAFT_PRE_VOTE, RAFT_STREAM, RAFT_TRANSFER, RAFT_VOTE, REBUILD_CHECKPOINT,
    REBUILD_REQUEST, REMOTE_LEASES, REPLICA_CHANGE, REPLICA_READY, RESHARD_COPY, RESHARD_PROGRESS,
    RESHARD_PROPOSE, RETIRED_HOLDS, SNAPSHOT, TAKEOVER, WRITE_HOLD,
};
use super::{detour, disk_space, follower_commit, quiesce, resharding, takeover};
use crate::membership::gate;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{Channel, PeerRequestHandler, PeerStream, Rejected, serve_calls};
use tetrarch_runtime::boxed;
use tetrarch_runtime::planted::{self, Bug};

/// The request handler of the consensus module. It handles bootstrap from the start, and the
/// messages of a group once the node may take part in it.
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
        let groups = self.groups()?;
        match groups.group(id) {
            None if !groups.is_accepted(id) => Err(Rejected::new("the node is starting")),
            None => {
                gate::check_peer_request(groups)?;
                Err(Rejected::new(format!("group {id} is not here")))
            }
            // openraft would log an error for each call.
            Some(group) if group.is_closing() => {
                Err(Rejected::new(format!("group {id} has stopped here")))
            }
            Some(group) => Ok(group),
        }
    }

    /// Returns a replica that may take part in an election.
    fn voter(&self, id: GroupId) -> Result<Arc<Group>, Rejected> {
        let group = self.group(id)?;
        match group.campaign_gate().counts() {
            true => Ok(group),
            false => Err(Rejected::new("this replica does not count yet")),
        }
    }

    /// Adds the flushed LSN to a reply of openraft.
    fn flushed<T>(&self, result: Result<T, impl Error>) -> Result<Flushed<T>, Rejected> {
        let reply = result.map_err(failed)?;
        Ok(Flushed { lsn: self.groups()?.log().flushed_lsn(), reply })
    }

    /// Writes a batch to the log, and returns the flushed LSN.
    async fn write_batch(&self) -> Result<u64, Rejected> {
        let groups = self.groups()?;
        groups.rollback_detector().store();
        groups.flush_log().await;
        Ok(groups.log().flushed_lsn())
    }

    async fn rebuild_checkpoint(
        &self,
        from: NodeId,
        header: &Bytes,
        body: receive::Body,
    ) -> Result<Bytes, Rejected> {
        let header = REBUILD_CHECKPOINT.decode_header(header)?;
        catalog_copies::check_checkpoint(self.groups()?, header.group, from).await?;
        receive::requested(self.groups()?, from, &header, body).await?;
        Ok(REBUILD_CHECKPOINT.encode_reply(&()))
    }

    async fn snapshot(
        &self,
        from: NodeId,
        header: &Bytes,
        body: receive::Body,
    ) -> Result<Bytes, Rejected> {
        let (header, groups) = (SNAPSHOT.decode_header(header)?, self.groups()?);
        if rebuild::is_needed(groups, header.group) && groups.is_accepted(header.group) {
            gate::check_peer_request(groups)?;
        } else {
            self.group(header.group)?;
        }
        // Not `from`, which may be a relay.
        let leader = NodeId(header.vote.leader_id.node_id);
        catalog_copies::check_checkpoint(groups, header.group, leader).await?;
        let reply = receive::snapshot(groups, from, &header, body).await?;
        Ok(SNAPSHOT.encode_reply(&Flushed { lsn: groups.log().flushed_lsn(), reply }))
    }

    async fn append_stream(&self, header: &Bytes, stream: PeerStream) -> Result<(), Rejected> {
        let group = self.group(RAFT_STREAM.decode_header(header).map_err(failed)?)?;
        let PeerStream { send, recv, .. } = stream;
        let (groups, checked) = (Arc::clone(self.groups()?), Arc::clone(&group));
        let results = group.raft().stream_append(requests(recv).take_while(move |request| {
            let is_valid = log_check::check_append(&groups, &checked, request).is_ok();
            let prepared = prepare_append(Arc::clone(&groups), checked.id(), request);
            async move { is_valid && prepared.await.is_ok() }
        }));
        let mut results = std::pin::pin!(results);
        while let Some(result) = results.next().await {
            if send.send(self.flushed(result)?.encode()).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// Checks that this node has the disk space for the entries of a request, and the catalog that they need.
fn prepare_append(
    groups: Arc<Groups>,
    id: GroupId,
    request: &AppendRequest,
) -> impl Future<Output = Result<(), Rejected>> + Send + use<> {
    let bytes = disk_space::command_bytes(request);
    let needed = NeededCatalog::of(&groups, id, request);
    async move {
        disk_space::check_append(&groups, id, bytes).await?;
        match needed {
            Some(catalog) => Box::pin(catalog.obtain(&groups)).await,
            None => Ok(()),
        }
    }
}

/// Returns whether a call is needed to run the system group, to verify peers, or to pass the gate.
fn is_served_below_gate(channel: Channel, body: &Bytes) -> bool {
    const CHANNELS: [Channel; 8] = [
        // All Raft calls share this channel.
        RAFT_APPEND.number(),
        CHECK_LEADER.number(),
        COMMIT_REPORTS.number(),
        BOOTSTRAP.number(),
        NODE_REPORT.number(),
        MEMBER_LIST.number(),
        ACCEPTED_CLAIM.number(),
        OUTDATE_COPIES.number(),
    ];
    CHANNELS.contains(&channel) || RESHARD_PROPOSE.accepts(channel, body)
}

/// Answers for each claim whether this node's newest vote is for that leader.
pub(crate) fn check_leader(
    groups: &Groups,
    claims: Vec<(GroupId, LeaderId)>,
) -> Flushed<Vec<bool>> {
    let confirms = |(id, leader): (GroupId, LeaderId)| {
        let is_for = groups.group(id).is_some_and(|group| group.vote_tracker().is_for(leader));
        is_for || planted::active(Bug::ConfirmedUnlooked)
    };
    let reply = claims.into_iter().map(confirms).collect();
    Flushed { lsn: groups.log().flushed_lsn(), reply }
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

fn failed(error: impl Error) -> Rejected {
    Rejected::new(error.to_string())
}

#[boxed]
impl PeerRequestHandler for ConsensusRpcServer {
    async fn call(&self, from: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected> {
        let groups = || self.groups();
        if channel == DETOUR {
            return detour::relay_call(groups()?, &body).await;
        } else if channel == LINK_PROBE {
            return Ok(body);
        }
        if !is_served_below_gate(channel, &body) {
            gate::check_peer_request(groups()?)?;
        }
        serve_calls!(from, channel, &body, {
            RAFT_APPEND((id, request)) => {
                let group = self.group(id)?;
                log_check::check_append(groups()?, &group, &request)?;
                prepare_append(Arc::clone(groups()?), id, &request).await?;
                self.flushed(group.raft().append_entries(request).await.map(Into::into))?
            },
            RAFT_VOTE((id, request)) => {
                let group = self.voter(id)?;
                let request = request.for_voter(group.vote_tracker().latest_vote());
                self.flushed(group.raft().vote(request).await)?
            },
            RAFT_PRE_VOTE((id, request)) => {
                let group = self.voter(id)?;
                if quiesce::driver::refuses_pre_vote(groups()?, id, from) {
                    return Err(Rejected::new("the leader of this quiesced group is well"));
                }
                self.flushed(group.raft().pre_vote(request.for_voter(None)).await)?
            },
            RAFT_TRANSFER((id, request)) =>
                self.flushed(self.voter(id)?.raft().handle_transfer_leader(request).await)?,
            CHECK_LEADER(claims) => check_leader(groups()?, claims),
            COMMIT_REPORTS(request) => commit_reports::answer(groups()?, from, request).await,
            BOOTSTRAP(record) => self.bootstrap.receive(record)?,
            ACCEPTED_CLAIM(node) => groups()?.rollback_detector().accepted_claim(node),
            OUTDATE_COPIES(()) => self.write_batch().await?,
            NODE_REPORT(()) => node_report::here(groups()?),
            REPLICA_READY((id, epoch)) => node_report::answer_prepared(groups()?, id, epoch),
            REPLICA_CHANGE((id, change)) => replica_change::step(groups()?, id, change).await,
            MEMBER_LIST(()) => groups()?.catalog().borrow().as_deref().map(MemberList::of),
            CATALOG_PART(offset) => catalog_copies::transfer::answer(groups()?, offset)?,
            PLACEMENT_VIEW(()) => placement_view::answer(groups()?)?,
            WRITE_HOLD(request) => groups()?.hold_own_writes(request),
            HISTORY_HOLDS(holds) => groups()?.hold_own_history(holds).await,
            RETIRED_HOLDS(holds) => resharding::keep_parents(groups()?, &holds),
            PURGED_NAMESPACES(()) => namespace_purge::local_purged(groups()?),
            REMOTE_LEASES((id, leases)) => remote_leases::expired_locally(groups()?, id, &leases).await,
            NAMESPACE_USAGE(wanted) => usage_reports::answer(groups()?, &wanted),
            REBUILD_REQUEST((id, least, log_id)) =>
                rebuild::answer(groups()?, from, id, least, log_id).await?,
            RESHARD_PROPOSE((id, command)) =>
                Box::pin(resharding::propose_here(groups()?, id, command)).await,
            RESHARD_COPY(order) => Box::pin(resharding::order(groups()?, order)).await,
            RESHARD_PROGRESS(()) => resharding::progress_here(groups()?),
            DIGEST_BEGIN(request) => Box::pin(digests::begin(groups()?, request)).await,
            DIGEST_VALUES((id, index)) => digests::values(groups()?, id, index),
            DIGEST_END(id) => digests::end(groups()?, id),
            DIGEST_VERDICT((id, verdict)) => record_verdict(groups()?, id, verdict),
            TAKEOVER(request) => takeover::answer(groups()?, request),
            QUIESCE(heartbeat) => quiesce::driver::answer(groups()?, from, &heartbeat)?,
        })
    }

    async fn stream(&self, from: NodeId, channel: Channel, header: Bytes, stream: PeerStream) {
        if channel == FLUSH_NOTICES.number()
            && let Ok(header) = FLUSH_NOTICES.decode_header(&header)
        {
            let groups = self.groups.get().map(Arc::as_ref);
            return follower_commit::receive::serve(groups, header, stream).await;
        }
        if channel == DETOUR
            && let Some(groups) = self.groups.get()
        {
            detour::relay_stream(groups, &header, stream).await;
            return;
        }
        if channel != RAFT_STREAM.number() {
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
        let result = if channel == SNAPSHOT.number() {
            self.snapshot(from, &header, body).await
        } else if channel == REBUILD_CHECKPOINT.number() {
            self.rebuild_checkpoint(from, &header, body).await
        } else if channel == DETOUR {
            return detour::relay_bulk(self.groups()?, &header, body).await;
        } else {
            return Err(Rejected::unknown_channel(from, channel));
        };
        // A lack of room is logged once, and not for each attempt.
        if let Err(refused) = &result
            && !receive::is_no_space(&refused.reason)
        {
            tracing::warn!(%from, %refused, "cannot install a snapshot");
        }
        result
    }
}
