//! Records how far each other node's log was flushed, and so detects a data directory that was
//! restored from an old copy.
//!
//! Why it exists: an old copy lacks votes and entries that it acknowledged; its vote could elect a
//! leader that lacks committed writes.
//!
//! A log numbers the batches that it writes, and that number is its *LSN*. In a handshake, a node makes a *claim*: its
//! directory, its process, and its LSN. An old copy claims a lower LSN than this node has seen from it before. Every
//! reply to a Raft call carries the LSN. Only leaders make such calls, so each node also polls its peers. The highest
//! LSN of each peer is kept in memory, and as a *note* in this node's own log.
//!
//! Two kinds of copies need more than the LSN:
//!
//! * A copy that has run elsewhere may have any LSN. So a claim also lists the earlier processes of the directory, its
//!   *starts*. They tell which process wrote each batch, and that must be the one that this node has seen.
//! * A copy of an idle node lacks nothing. It is refused while the original is connected, and the original is asked
//!   to write a batch, which makes the copy an old one.
//!
//! A peer that could prove which node it is, and did not, has a record of its own: what it says never
//! counts against the node that it names, once that node proves itself.
//!
//! Promises: the LSN recorded for a directory never decreases. Does not promise: to detect a copy that is so recent
//! that no live node has seen a newer LSN (docs/internals/decisions/membership.md describes the consequences).

mod peer_log;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::starts::{read_starts, writer_of};
use crate::limits::ROLLBACK_POLL_EVERY;
use crate::raft::codec;
use crate::rpc_channels::{CHECK_LEADER, OUTDATE_COPIES};
use peer_log::PeerLogState;
use tetrarch_model::{Incarnation, NodeId};
use tetrarch_peer::handshake::hello::FlushedBatch;
use tetrarch_peer::{Admission, HandshakeRejection, Hello, Transport};
use tetrarch_placement::Catalog;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{CollectBTree, boxed};
use tetrarch_storage::Disk;
use tetrarch_storage::log::{GroupState, Log, OfflineLog};

/// The state of a node that is kept in this node's log: its directory, the process that wrote its newest known
/// batch, and the LSN of that batch. Its last starts follow.
type PeerLogNote = (Incarnation, u64, u64);

/// Returns how far a stopped node has seen the logs of others, with their data directories. Each of them
/// had at least this LSN, unless it is an old copy.
pub fn noted_lsns(log: &OfflineLog) -> BTreeMap<NodeId, (Incarnation, u64)> {
    let notes = log.notes().into_iter().filter_map(|(node, bytes)| {
        let note = codec::decode::<PeerLogNote>("note about a peer's log", &bytes);
        note.ok().map(|(incarnation, _run, lsn)| (NodeId(node), (incarnation, lsn)))
    });
    notes.collect_btree()
}

/// Returns whether a stopped node has known another copy of a node's directory, which has written other batches.
pub fn has_noted_a_fork(log: &OfflineLog, node: NodeId, disk: &dyn Disk, found_lsn: u64) -> bool {
    let Some(note) = log.notes().remove(&node.0) else { return false };
    let decoded = codec::decode::<(PeerLogNote, Vec<FlushedBatch>)>("starts of a peer", &note);
    let Ok(((noted_incarnation, _run, noted_lsn), noted_starts)) = decoded else { return false };
    let Ok(Some((found_incarnation, found_starts))) = read_starts(disk) else { return false };
    if found_incarnation != noted_incarnation {
        return false;
    }
    let shared_lsn = noted_lsn.min(found_lsn);
    let Some(noted_writer) = writer_of(&noted_starts, shared_lsn) else { return false };
    let Some(found_writer) = writer_of(&found_starts, shared_lsn) else { return false };
    noted_writer != found_writer
}

/// Returns the vote and the ends of each group's log. Their sizes would not show an entry that is purged at once.
fn group_states(log: &Log) -> Vec<GroupState> {
    log.groups().into_iter().map(|group| log.state(group)).collect()
}

fn voters_of_homes(catalog: &Catalog) -> BTreeSet<NodeId> {
    let entries = catalog.live_homes().filter_map(|home| catalog.groups.get(&home.group));
    entries.flat_map(|entry| entry.replicas.iter().copied()).collect_btree()
}

/// Detects rolled-back logs of other nodes.
#[derive(Debug)]
#[cfg_attr(test, derive(Default))]
pub struct RollbackDetector {
    /// The log that keeps the notes; `None` only in unit tests.
    log: Option<Log>,
    seen: Mutex<SeenLogs>,
    /// The processes that the log named when it was opened.
    earlier_runs: BTreeMap<NodeId, u64>,
    has_older_peer: Arc<AtomicBool>,
}

/// What this node has seen of the logs of others.
#[derive(Debug, Default)]
struct SeenLogs {
    proven: BTreeMap<NodeId, PeerLogState>,
    /// The nodes whose last handshake proved nothing.
    unproven: BTreeMap<NodeId, PeerLogState>,
}

impl RollbackDetector {
    /// Reads the notes of earlier processes from the log.
    pub fn open(log: Log) -> Self {
        let mut proven = BTreeMap::new();
        let mut earlier_runs = BTreeMap::new();
        for (node, bytes) in log.notes() {
            match codec::decode::<PeerLogNote>("note about a peer's log", &bytes) {
                Ok((incarnation, run, lsn)) => {
                    let incarnation = Some(incarnation);
                    let starts = codec::decode::<(PeerLogNote, _)>("starts of a peer", &bytes);
                    let entry = PeerLogState {
                        starts: starts.map(|(_, starts)| starts).unwrap_or_default(),
                        incarnation,
                        run: Some(run),
                        lsn,
                        writer: run,
                        noted: lsn,
                        polled: lsn,
                        settled: lsn,
                        ..PeerLogState::default()
                    };
                    earlier_runs.insert(NodeId(node), run);
                    proven.insert(NodeId(node), entry);
                }
                Err(error) => {
                    tracing::warn!(node, %error, "ignored a malformed note about a peer's log");
                }
            }
        }
        let seen = Mutex::new(SeenLogs { proven, ..SeenLogs::default() });
        Self { log: Some(log), seen, earlier_runs, has_older_peer: Arc::default() }
    }

    /// Returns a flag that is set when a process connects that an earlier process of this directory has met.
    /// Such a peer was not rolled back together with this node.
    pub fn has_older_peer(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.has_older_peer)
    }

    /// Asks the peers for their LSNs while this node's log grows, and stores them. Never returns.
    ///
    /// The voters of homes are always asked. Their writes reach no log outside their zone, and the disks of a whole
    /// zone may go back together.
    #[boxed]
    pub async fn poll(
        self: Arc<Self>,
        transport: Arc<dyn Transport>,
        catalog: watch::Receiver<Option<Arc<Catalog>>>,
    ) {
        let mut polled_at_lsn = None;
        // What the log had of each group at the last two polls. Notes do not change that.
        let mut earlier_states = [None, None];
        loop {
            self.outdate_copies(&*transport).await;
            let own_lsn = self.log.as_ref().map(Log::flushed_lsn);
            let mut peers: Vec<NodeId> = self.seen.lock().proven.keys().copied().collect();
            if own_lsn == polled_at_lsn {
                let voters = catalog.borrow().as_deref().map(voters_of_homes).unwrap_or_default();
                peers.retain(|peer| voters.contains(peer));
            }
            polled_at_lsn = own_lsn;
            self.ask_for_lsns(&*transport, peers).await;
            let states = self.log.as_ref().map(group_states);
            let has_entries = earlier_states.iter().any(|earlier| *earlier != states);
            earlier_states.swap(0, 1);
            earlier_states[1] = states;
            if self.is_store_due(has_entries) {
                self.store();
            }
            self.settle();
            tokio::time::sleep(ROLLBACK_POLL_EVERY).await;
        }
    }

    /// Asks each of these peers that is connected for its LSN, and records it.
    async fn ask_for_lsns(&self, transport: &dyn Transport, peers: Vec<NodeId>) {
        let connected = peers.into_iter().filter(|peer| transport.is_connected(*peer));
        join_all(connected.map(|peer| self.ask_for_lsn(transport, peer))).await;
    }

    async fn ask_for_lsn(&self, transport: &dyn Transport, peer: NodeId) {
        let timeout = ROLLBACK_POLL_EVERY + transport.round_trip(peer).unwrap_or_default();
        // A leadership check of no group does nothing, but its reply has the LSN.
        let no_groups = Vec::new();
        if let Ok(reply) = CHECK_LEADER.call(transport, peer, &no_groups, timeout).await {
            self.record_flushed(peer, reply.lsn);
        }
    }

    /// Returns whether the notes must be written. Without new entries not every change is: a note is a batch too, so
    /// idle nodes would note each other's notes for ever.
    fn is_store_due(&self, has_entries: bool) -> bool {
        let seen = self.seen.lock();
        seen.proven.values().any(|peer| peer.needs_note() || (has_entries && peer.lsn > peer.noted))
    }

    /// Returns the nodes of which a second process has appeared since the last call.
    fn take_contested(&self) -> Vec<NodeId> {
        let mut contested = Vec::new();
        for (node, peer) in &mut self.seen.lock().proven {
            if peer.is_contested {
                peer.is_contested = false;
                contested.push(*node);
            }
        }
        contested
    }

    /// Lets each node of which a second process has appeared write a batch.
    async fn outdate_copies(&self, transport: &dyn Transport) {
        let contested = self.take_contested();
        join_all(contested.into_iter().map(|peer| async move {
            let timeout = ROLLBACK_POLL_EVERY + transport.round_trip(peer).unwrap_or_default();
            if let Ok(lsn) = OUTDATE_COPIES.call(transport, peer, &(), timeout).await {
                self.record_flushed(peer, lsn);
                self.store();
            }
        }))
        .await;
    }

    /// Records the LSNs that have not changed since the last poll.
    fn settle(&self) {
        for peer in self.seen.lock().proven.values_mut() {
            if peer.polled == peer.lsn {
                peer.settled = peer.lsn;
            }
            peer.polled = peer.lsn;
        }
    }

    /// Returns the newest batch that a node has reported.
    pub fn last_flushed(&self, node: NodeId) -> Option<FlushedBatch> {
        let seen = self.seen.lock();
        let peer = seen.proven.get(&node)?;
        Some(FlushedBatch { process_id: peer.run?, lsn: peer.lsn })
    }

    /// Returns the newest known batch of each directory, with the process that wrote it.
    pub(super) fn newest_batches(&self) -> BTreeMap<NodeId, (Incarnation, FlushedBatch)> {
        let seen = self.seen.lock();
        seen.proven.iter().filter_map(|(node, peer)| Some((*node, peer.newest()?))).collect_btree()
    }

    /// Returns a connected node of which the sender of a hello has known another copy.
    pub(super) fn disputed_node(&self, theirs: &Hello) -> Option<NodeId> {
        let seen = self.seen.lock();
        for (node, peer) in &seen.proven {
            let is_connected = peer.admission.strong_count() > 0;
            if is_connected
                && let Some(claim) = &peer.claim
                && let Some(their_newest) = theirs.lineage.seen.get(node)
                && claim.lacks(*their_newest)
            {
                return Some(*node);
            }
        }
        None
    }

    /// Returns whether a directory that lacks a known batch has written others in its place. An old disk has not, since
    /// its batches stay provisional until it is accepted for a group.
    pub(super) fn has_forked(&self, node: NodeId, claim: &PeerLogClaim) -> bool {
        let seen = self.seen.lock();
        let Some(peer) = seen.proven.get(&node) else { return false };
        let is_resumed = peer.resumed == Some(claim.run);
        if is_resumed || planted::active(Bug::OfflineBatchesCount) || claim.run == peer.writer {
            return false;
        }
        let lsn = claim.flushed_lsn;
        let has_written_since_start = lsn > claim.recovered_lsn;
        if has_written_since_start || lsn >= peer.lsn {
            return true;
        }
        // A directory that has a batch of a process also names that process.
        let Some(known_writer) = writer_of(&peer.starts, lsn) else { return false };
        claim.writer_of(lsn) != Some(known_writer) && peer.starts.len() > 1
    }

    /// Returns the process of [`Self::accepted_claim`].
    pub(crate) fn accepted_process(&self, node: NodeId) -> Option<u64> {
        let seen = self.seen.lock();
        let peer = seen.unproven.get(&node).or_else(|| seen.proven.get(&node))?;
        peer.claim.as_ref().and(peer.run)
    }

    /// Returns the last accepted claim of a node, and whether it has proven that it is that node. The LSNs that
    /// are recorded for the node count as those of this process.
    pub(crate) fn accepted_claim(&self, node: NodeId) -> Option<(PeerLogClaim, bool)> {
        let seen = self.seen.lock();
        let peer = seen.unproven.get(&node).or_else(|| seen.proven.get(&node))?;
        let claim = peer.run.and(peer.claim.clone())?;
        let is_proven = !seen.unproven.contains_key(&node);
        Some((claim, is_proven))
    }

    /// Compares a node's reply with what it had reported before the request. A process whose LSN has decreased
    /// was resumed from a snapshot of its memory: [`Self::verify_claim`] refuses it from now on.
    pub fn compare_reply(&self, node: NodeId, before: FlushedBatch, reply: FlushedBatch) {
        if reply.process_id == before.process_id
            && reply.lsn < before.lsn
            && let Some(peer) = self.seen.lock().proven.get_mut(&node)
            && peer.run == Some(reply.process_id)
        {
            peer.resumed = peer.run.take();
        }
    }

    /// Returns whether a known process claims less than it had reported at least one poll interval ago.
    pub fn is_outdated(&self, node: NodeId, claim: &PeerLogClaim) -> bool {
        let seen = self.seen.lock();
        let Some(peer) = seen.proven.get(&node) else { return false };
        peer.run == Some(claim.run) && claim.flushed_lsn < peer.settled
    }

    /// Writes what was seen of the peers to this node's log.
    pub fn store(&self) {
        let Some(log) = &self.log else { return };
        for (node, peer) in &mut self.seen.lock().proven {
            let Some(incarnation) = peer.incarnation else { continue };
            peer.noted = peer.lsn;
            let note: PeerLogNote = (incarnation, peer.writer, peer.lsn);
            log.note(node.0, codec::encode(&(note, &peer.starts)));
        }
    }

    /// Records the flushed LSN that a node has sent over a connection whose handshake was accepted.
    pub fn record_flushed(&self, node: NodeId, lsn: u64) {
        let mut seen = self.seen.lock();
        if let Some(entry) = seen.unproven.get_mut(&node) {
            return entry.advance(lsn);
        }
        let Some(entry) = seen.proven.get_mut(&node) else { return };
        entry.advance(lsn);
    }

    /// Checks a claim without accepting it.
    pub(super) fn check_claim(
        &self,
        node: NodeId,
        claim: &PeerLogClaim,
    ) -> Result<(), HandshakeRejection> {
        let mut seen = self.seen.lock();
        let Some(peer) = seen.proven.get_mut(&node) else { return Ok(()) };
        let checked = peer.check(claim);
        let is_noted = peer.noted == peer.lsn;
        drop(seen);
        // The next process of this node must come to the same result.
        if checked.is_err() && !is_noted {
            self.store();
        }
        checked
    }

    /// Checks and records the state of a node's log when the node connects.
    pub fn verify_claim(
        &self,
        node: NodeId,
        claim: PeerLogClaim,
    ) -> Result<Admission, HandshakeRejection> {
        let mut seen = self.seen.lock();
        let run = claim.run;
        seen.unproven.remove(&node);
        let admission = seen.proven.entry(node).or_default().verify(claim)?;
        if self.earlier_runs.get(&node) == Some(&run) {
            self.has_older_peer.store(true, Ordering::Release);
        }
        Ok(admission)
    }

    /// Does the same for a peer that has not proven that it is this node.
    pub fn verify_unproven_claim(
        &self,
        node: NodeId,
        claim: PeerLogClaim,
    ) -> Result<Admission, HandshakeRejection> {
        let mut seen = self.seen.lock();
        let proven = seen.proven.get(&node).cloned().unwrap_or_default();
        seen.unproven
            .entry(node)
            .or_insert(PeerLogState { admission: Weak::new(), ..proven })
            .verify(claim)
    }
}

/// The state of a node's log, as the node reports it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PeerLogClaim {
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// Its process: a random number created at the start.
    pub run: u64,
    /// The last durable batch that it found when it started.
    pub recovered_lsn: u64,
    /// The last durable batch now.
    pub flushed_lsn: u64,
    /// The earlier processes of the directory, each with the last batch that it found.
    pub starts: Vec<FlushedBatch>,
}

impl PeerLogClaim {
    pub(super) fn of(hello: &Hello) -> Self {
        let Hello { incarnation, recovered_lsn, flushed_lsn, process_id: run, .. } = *hello;
        Self { incarnation, run, recovered_lsn, flushed_lsn, starts: hello.lineage.starts.clone() }
    }

    /// Returns the process that has written a batch in this directory, or will; `None` if that is forgotten.
    fn writer_of(&self, lsn: u64) -> Option<u64> {
        if lsn > self.recovered_lsn {
            return Some(self.run);
        }
        if planted::active(Bug::CopyReplacesOriginal) || planted::active(Bug::OfflineBatchesCount) {
            return None;
        }
        writer_of(&self.starts, lsn)
    }

    /// Returns whether a batch was written in another copy of this directory.
    pub(super) fn lacks(&self, (incarnation, batch): (Incarnation, FlushedBatch)) -> bool {
        incarnation == self.incarnation
            && self.writer_of(batch.lsn).is_some_and(|writer| writer != batch.process_id)
    }
}

#[cfg(test)]
mod tests;
