//! Records how far each other node's log was flushed, and so detects a data directory that was
//! restored from an old copy.
//!
//! Why it exists: an old copy lacks votes and entries that it acknowledged; its vote could elect a
//! leader that lacks committed writes. The batch number (LSN) of its log is then below one that it
//! has sent to another node before. Every reply to a Raft call carries the LSN. Only leaders make such
//! calls, so each node also polls its peers. The highest LSN per node is kept in memory and in this node's own log.
//!
//! A copy that has run elsewhere may have any LSN. So a directory also names the process that wrote each batch
//! (`starts`), which must be the one that this node has seen. A copy of an idle node lacks nothing. It waits while the
//! original is connected, and the original is asked to write a batch, which makes the copy an old one.
//!
//! A peer that could prove which node it is, and did not, has a record of its own: what it says never
//! counts against the node that it names, once that node proves itself.
//!
//! Promises: `seen` never decreases. Does not promise: to detect a copy that is so recent that no
//! live node has seen a newer LSN (docs/internals/decisions/membership.md describes the consequences).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::starts::{read_starts, writer_of};
use crate::limits::{PEER_STARTS_KEPT_MAX, ROLLBACK_NOTE_EVERY, ROLLBACK_POLL_EVERY};
use crate::raft::codec;
use crate::rpc_channels::{CHECK_LEADER, OUTDATE_COPIES};
use tetrarch_model::{Incarnation, NodeId};
use tetrarch_peer::handshake::hello::FlushedBatch;
use tetrarch_peer::{Admission, HandshakeRejection, Hello, Transport};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{CollectBTree, boxed};
use tetrarch_storage::Disk;
use tetrarch_storage::log::{GroupState, Log, OfflineLog};

#[derive(Clone, Debug, Default)]
struct PeerLogState {
    incarnation: Option<Incarnation>,
    run: Option<u64>,
    lsn: u64,
    /// The process that wrote this batch, or an earlier one if the directory has forgotten that.
    writer: u64,
    /// A process that was resumed from a snapshot of its memory.
    resumed: Option<u64>,
    /// Held by the connections with the accepted process.
    admission: Weak<()>,
    /// Whether another process has claimed to be this node meanwhile.
    is_contested: bool,
    /// The LSN at which its process began; 0 if that was before this node's start.
    recovered: u64,
    noted: u64,
    /// The LSN at the last poll.
    polled: u64,
    /// The last LSN that was the same at two polls.
    settled: u64,
    /// The last claim that was accepted.
    claim: Option<PeerLogClaim>,
    /// The last processes of its directory, the accepted one included.
    starts: Vec<FlushedBatch>,
}

/// The state of a node that is kept in this node's log: its directory, the process that wrote its newest known
/// batch, and the LSN of that batch. Its last starts follow, which releases up to 0.4.0 ignore.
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
    let differs = || {
        let note = log.notes().remove(&node.0)?;
        let ((noted, _, lsn), theirs) =
            codec::decode::<(PeerLogNote, Vec<_>)>("starts of a peer", &note).ok()?;
        let (_, own) = read_starts(disk).ok()?.filter(|(incarnation, _)| *incarnation == noted)?;
        let shared = lsn.min(found_lsn);
        Some(writer_of(&theirs, shared)? != writer_of(&own, shared)?)
    };
    differs() == Some(true)
}

/// Returns the vote and the ends of each group's log. Their sizes would not show an entry that is purged at once.
fn group_states(log: &Log) -> Vec<GroupState> {
    log.groups().into_iter().map(|group| log.state(group)).collect()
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
        let (mut proven, mut earlier_runs) = (BTreeMap::new(), BTreeMap::new());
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
    #[boxed]
    pub async fn poll(self: Arc<Self>, transport: Arc<dyn Transport>) {
        let (mut polled_at, no_claims) = (None, Vec::new());
        // What the log had of each group at the last two polls. Notes do not change that.
        let mut earlier_states = [None, None];
        loop {
            self.outdate_copies(&*transport).await;
            let own = self.log.as_ref().map(Log::flushed_lsn);
            if std::mem::replace(&mut polled_at, own) != own {
                let peers: Vec<NodeId> = self.seen.lock().proven.keys().copied().collect();
                let (detector, transport, no_claims) = (&*self, &*transport, &no_claims);
                let connected = peers.into_iter().filter(|peer| transport.is_connected(*peer));
                join_all(connected.map(|peer| async move {
                    let timeout =
                        ROLLBACK_POLL_EVERY + transport.round_trip(peer).unwrap_or_default();
                    if let Ok(reply) = CHECK_LEADER.call(transport, peer, no_claims, timeout).await
                    {
                        detector.record_flushed(peer, reply.lsn);
                    }
                }))
                .await;
            }
            let states = self.log.as_ref().map(group_states);
            let has_entries = earlier_states.iter().any(|earlier| *earlier != states);
            earlier_states.swap(0, 1);
            earlier_states[1] = states;
            let is_due =
                |peer: &PeerLogState| peer.needs_note() || (has_entries && peer.lsn > peer.noted);
            if self.seen.lock().proven.values().any(is_due) {
                self.store();
            }
            self.settle();
            tokio::time::sleep(ROLLBACK_POLL_EVERY).await;
        }
    }

    /// Lets each node of which a second process has appeared write a batch.
    async fn outdate_copies(&self, transport: &dyn Transport) {
        let take = |(node, peer): (&NodeId, &mut PeerLogState)| {
            std::mem::take(&mut peer.is_contested).then_some(*node)
        };
        let contested: Vec<NodeId> = self.seen.lock().proven.iter_mut().filter_map(take).collect();
        join_all(contested.into_iter().map(|peer| async move {
            let timeout = ROLLBACK_POLL_EVERY + transport.round_trip(peer).unwrap_or_default();
            if let Ok(lsn) = OUTDATE_COPIES.call(transport, peer, &(), timeout).await {
                self.record_flushed(peer, lsn);
                self.store();
            }
        }))
        .await;
    }

    fn settle(&self) {
        for peer in self.seen.lock().proven.values_mut() {
            if std::mem::replace(&mut peer.polled, peer.lsn) == peer.lsn {
                peer.settled = peer.lsn;
            }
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
        let mut connected =
            seen.proven.iter().filter(|(_, peer)| peer.admission.strong_count() > 0);
        connected.find_map(|(node, peer)| {
            peer.claim.as_ref()?.lacks(*theirs.lineage.seen.get(node)?).then_some(*node)
        })
    }

    /// Returns whether a directory that lacks a known batch has written others in its place. An old disk has not, since
    /// its batches stay provisional until a majority accepts it.
    pub(super) fn has_forked(&self, node: NodeId, claim: &PeerLogClaim) -> bool {
        let seen = self.seen.lock();
        let Some(peer) = seen.proven.get(&node) else { return false };
        let (lsn, is_resumed) = (claim.flushed_lsn, peer.resumed == Some(claim.run));
        // A directory that has a batch of a process also names that process.
        let known_writer = writer_of(&peer.starts, lsn);
        !is_resumed
            && !planted::active(Bug::OfflineBatchesCount)
            && claim.run != peer.writer
            && (lsn > claim.recovered_lsn
                || lsn >= peer.lsn
                || known_writer.is_some_and(|writer| {
                    claim.writer_of(lsn) != Some(writer) && peer.starts.len() > 1
                }))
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
        Some((peer.run.and(peer.claim.clone())?, !seen.unproven.contains_key(&node)))
    }

    /// Compares a node's reply with what it had reported before the request. A process whose LSN has decreased
    /// was resumed from a snapshot of its memory: [`Self::verify_claim`] refuses it from now on.
    pub fn compare_reply(&self, node: NodeId, before: FlushedBatch, reply: FlushedBatch) {
        if reply.process_id == before.process_id
            && reply.lsn < before.lsn
            && let Some(peer) = self.seen.lock().proven.get_mut(&node)
        {
            peer.resumed = peer.run.take_if(|run| *run == reply.process_id).or(peer.resumed);
        }
    }

    /// Returns whether a known process claims less than it had reported at least one poll interval ago.
    pub fn is_outdated(&self, node: NodeId, claim: &PeerLogClaim) -> bool {
        self.seen
            .lock()
            .proven
            .get(&node)
            .is_some_and(|peer| peer.run == Some(claim.run) && claim.flushed_lsn < peer.settled)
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
        let (checked, is_noted) = (peer.check(claim), peer.noted == peer.lsn);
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
        let (mut seen, run) = (self.seen.lock(), claim.run);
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

impl PeerLogState {
    /// The first batch of a process is always noted: it outdates all copies of the stopped node.
    fn needs_note(&self) -> bool {
        self.lsn >= self.noted + ROLLBACK_NOTE_EVERY
            || (self.noted..self.lsn).contains(&self.recovered)
    }

    fn newest(&self) -> Option<(Incarnation, FlushedBatch)> {
        Some((self.incarnation?, FlushedBatch { process_id: self.writer, lsn: self.lsn }))
    }

    fn advance(&mut self, lsn: u64) {
        if lsn > self.lsn {
            self.writer =
                self.claim.as_ref().and_then(|claim| claim.writer_of(lsn)).unwrap_or(self.writer);
            self.lsn = lsn;
        }
    }

    fn check(&mut self, claim: &PeerLogClaim) -> Result<(), HandshakeRejection> {
        // Handshakes of one process may overtake one another.
        if self.incarnation != Some(claim.incarnation) || self.run == Some(claim.run) {
            return Ok(());
        }
        if self.resumed == Some(claim.run)
            || claim.flushed_lsn < self.lsn
            || self.newest().is_some_and(|it| claim.lacks(it))
        {
            return Err(HandshakeRejection::RolledBack {
                seen_lsn: self.lsn,
                found_lsn: claim.recovered_lsn,
            });
        }
        if self.admission.strong_count() > 0 && !planted::active(Bug::CopyReplacesOriginal) {
            self.is_contested = true;
            return Err(HandshakeRejection::Duplicate);
        }
        Ok(())
    }

    fn verify(&mut self, claim: PeerLogClaim) -> Result<Admission, HandshakeRejection> {
        self.check(&claim)?;
        if self.incarnation != Some(claim.incarnation) {
            // Another directory for this node id: the catalog decides whether it is accepted at
            // all.
            *self = Self { incarnation: Some(claim.incarnation), ..Self::default() };
        }
        if self.run != Some(claim.run) {
            (self.run, self.recovered) = (Some(claim.run), claim.recovered_lsn);
            let earlier =
                claim.starts.iter().skip(claim.starts.len().saturating_sub(PEER_STARTS_KEPT_MAX));
            self.starts = earlier
                .copied()
                .chain([FlushedBatch { process_id: claim.run, lsn: claim.recovered_lsn }])
                .collect();
        }
        let (lsn, admission) = (claim.flushed_lsn, self.admission.upgrade().unwrap_or_default());
        (self.claim, self.admission) = (Some(claim), Arc::downgrade(&admission));
        self.advance(lsn);
        Ok(admission)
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
        let is_ignored = [Bug::CopyReplacesOriginal, Bug::OfflineBatchesCount].map(planted::active);
        writer_of(&self.starts, lsn).filter(|_| is_ignored == [false; 2])
    }

    /// Returns whether a batch was written in another copy of this directory.
    pub(super) fn lacks(&self, (incarnation, batch): (Incarnation, FlushedBatch)) -> bool {
        incarnation == self.incarnation
            && self.writer_of(batch.lsn).is_some_and(|writer| writer != batch.process_id)
    }
}

#[cfg(test)]
mod tests;
