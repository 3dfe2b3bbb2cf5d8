//! Records how far each other node's log was flushed, and so detects a data directory that was
//! restored from an old copy.
//!
//! Why it exists: an old copy lacks votes and entries that it acknowledged; its vote could elect a
//! leader that lacks committed writes. The batch number (LSN) of its log is then below one that it
//! has sent to another node before. Every reply to a Raft call carries the LSN. Only leaders make such
//! calls, so each node also polls its peers. The highest LSN per node is kept in memory and in this node's own log.
//!
//! A peer that could prove which node it is, and did not, has a record of its own: what it says never
//! counts against the node that it names, once that node proves itself.
//!
//! Promises: `seen` never decreases. Does not promise: to detect a copy that is so recent that no
//! live node has seen a newer LSN (docs/internals/decisions/membership.md describes the consequences).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::limits::{ROLLBACK_NOTE_EVERY, ROLLBACK_POLL_EVERY};
use crate::raft::codec;
use crate::rpc_channels::CHECK_LEADER;
use tetrarch_model::{Incarnation, NodeId};
use tetrarch_peer::Transport;
use tetrarch_peer::handshake::hello::FlushedBatch;
use tetrarch_storage::log::{Log, OfflineLog};

#[derive(Clone, Copy, Debug, Default)]
struct PeerLogState {
    incarnation: Option<Incarnation>,
    run: Option<u64>,
    lsn: u64,
    /// The LSN at which its process began; 0 if that was before this node's start.
    recovered: u64,
    noted: u64,
    /// The LSN at the last poll.
    polled: u64,
    /// The last LSN that was the same at two polls.
    settled: u64,
    /// The last claim that was accepted.
    claim: Option<PeerLogClaim>,
}

/// The state of a node that is kept in this node's log: its directory, its process id (`run`), and
/// how far the log of that process was flushed. Without the process id, a node that has not
/// restarted since would have to prove that it recovered at its start what it wrote only later.
type PeerLogNote = (Incarnation, u64, u64);

/// Returns how far a stopped node has seen the logs of others, with their data directories. Each of them
/// had at least this LSN, unless it is an old copy.
pub fn noted_lsns(log: &OfflineLog) -> BTreeMap<NodeId, (Incarnation, u64)> {
    let notes = log.notes().into_iter().filter_map(|(node, bytes)| {
        let note = codec::decode::<PeerLogNote>("note about a peer's log", &bytes);
        note.ok().map(|(incarnation, _run, lsn)| (NodeId(node), (incarnation, lsn)))
    });
    notes.collect()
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
                    let entry = PeerLogState {
                        incarnation,
                        run: Some(run),
                        lsn,
                        recovered: 0,
                        noted: lsn,
                        polled: lsn,
                        settled: lsn,
                        claim: None,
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
    pub async fn poll(self: Arc<Self>, transport: Arc<dyn Transport>) {
        let (mut polled_at, no_claims) = (None, Vec::new());
        // The sizes of the entries in the log at the last two polls. Notes do not change them.
        let mut sizes = [None, None];
        loop {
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
            let size = self.log.as_ref().map(|log| log.stats().live_bytes);
            let has_entries = sizes.iter().any(|earlier| *earlier != size);
            sizes.swap(0, 1);
            sizes[1] = size;
            let is_due =
                |peer: &PeerLogState| peer.needs_note() || (has_entries && peer.lsn > peer.noted);
            if self.seen.lock().proven.values().any(is_due) {
                self.store();
            }
            self.settle();
            tokio::time::sleep(ROLLBACK_POLL_EVERY).await;
        }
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
        let peer = *self.seen.lock().proven.get(&node)?;
        Some(FlushedBatch { process_id: peer.run?, lsn: peer.lsn })
    }

    /// Returns the last accepted claim of a node, and whether it has proven that it is that node. The LSNs that
    /// are recorded for the node count as those of this process.
    pub(crate) fn accepted_claim(&self, node: NodeId) -> Option<(PeerLogClaim, bool)> {
        let seen = self.seen.lock();
        let peer = seen.unproven.get(&node).or_else(|| seen.proven.get(&node))?;
        Some((peer.run.and(peer.claim)?, !seen.unproven.contains_key(&node)))
    }

    /// Compares a node's reply with what it had reported before the request. A process whose LSN has decreased
    /// was resumed from a snapshot of its memory: [`Self::verify_claim`] refuses it from now on.
    pub fn compare_reply(&self, node: NodeId, before: FlushedBatch, reply: FlushedBatch) {
        if reply.process_id == before.process_id
            && reply.lsn < before.lsn
            && let Some(peer) = self.seen.lock().proven.get_mut(&node)
        {
            peer.run.take_if(|run| *run == reply.process_id);
        }
    }

    /// Returns whether a known process claims less than it had reported at least one poll interval ago.
    pub fn is_outdated(&self, node: NodeId, claim: PeerLogClaim) -> bool {
        let peer = self.seen.lock().proven.get(&node).copied();
        peer.is_some_and(|peer| peer.run == Some(claim.run) && claim.flushed_lsn < peer.settled)
    }

    /// Writes what was seen of the peers to this node's log.
    pub fn store(&self) {
        let Some(log) = &self.log else { return };
        for (node, peer) in &mut self.seen.lock().proven {
            let (Some(incarnation), Some(run)) = (peer.incarnation, peer.run) else { continue };
            peer.noted = peer.lsn;
            let note: PeerLogNote = (incarnation, run, peer.lsn);
            log.note(node.0, codec::encode(&note));
        }
    }

    /// Records the flushed LSN that a node has sent over a connection whose handshake was accepted.
    pub fn record_flushed(&self, node: NodeId, lsn: u64) {
        let mut seen = self.seen.lock();
        if let Some(entry) = seen.unproven.get_mut(&node) {
            entry.lsn = entry.lsn.max(lsn);
            return;
        }
        let Some(entry) = seen.proven.get_mut(&node) else { return };
        entry.lsn = entry.lsn.max(lsn);
    }

    /// Checks and records the state of a node's log when the node connects. `Err` contains the LSN
    /// that this directory had before and has no longer.
    ///
    /// Handshakes of one process may overtake one another, so only the first one of a process is
    /// checked here: the log that a process recovered must contain everything that earlier processes
    /// flushed.
    pub fn verify_claim(&self, node: NodeId, claim: PeerLogClaim) -> Result<(), u64> {
        let mut seen = self.seen.lock();
        seen.unproven.remove(&node);
        seen.proven.entry(node).or_default().verify(claim)?;
        if self.earlier_runs.get(&node) == Some(&claim.run) {
            self.has_older_peer.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Does the same for a peer that has not proven that it is this node.
    pub fn verify_unproven_claim(&self, node: NodeId, claim: PeerLogClaim) -> Result<(), u64> {
        let mut seen = self.seen.lock();
        let proven = seen.proven.get(&node).copied().unwrap_or_default();
        seen.unproven.entry(node).or_insert(proven).verify(claim)
    }
}

impl PeerLogState {
    /// The first batch of a process is always noted: it outdates all copies of the stopped node.
    fn needs_note(&self) -> bool {
        self.lsn >= self.noted + ROLLBACK_NOTE_EVERY
            || (self.noted..self.lsn).contains(&self.recovered)
    }

    fn verify(&mut self, claim: PeerLogClaim) -> Result<(), u64> {
        if self.incarnation != Some(claim.incarnation) {
            // Another directory for this node id: the catalog decides whether it is accepted at
            // all.
            *self = Self { incarnation: Some(claim.incarnation), ..Self::default() };
        }
        if self.run != Some(claim.run) {
            if claim.recovered_lsn < self.lsn {
                return Err(self.lsn);
            }
            (self.run, self.recovered) = (Some(claim.run), claim.recovered_lsn);
        }
        self.lsn = self.lsn.max(claim.flushed_lsn);
        self.claim = Some(claim);
        Ok(())
    }
}

/// The state of a node's log, as the node reports it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PeerLogClaim {
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// Its process: a random number created at the start.
    pub run: u64,
    /// The last durable batch that it found when it started.
    pub recovered_lsn: u64,
    /// The last durable batch now.
    pub flushed_lsn: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(run: u64, recovered_lsn: u64, flushed_lsn: u64) -> PeerLogClaim {
        PeerLogClaim { incarnation: Incarnation(7), run, recovered_lsn, flushed_lsn }
    }

    #[test]
    fn rollback_is_detected_but_not_in_late_handshake() {
        let detector = RollbackDetector::default();
        let node = NodeId(2);
        detector.verify_claim(node, claim(1, 10, 20)).unwrap();
        detector.record_flushed(node, 35);
        // The same process, with an older handshake that was overtaken.
        detector.verify_claim(node, claim(1, 10, 30)).unwrap();
        // The next process has recovered everything.
        detector.verify_claim(node, claim(2, 35, 36)).unwrap();
        // A copy that was made before.
        assert_eq!(detector.verify_claim(node, claim(3, 20, 21)).unwrap_err(), 36);
        // It is rejected again when it connects again.
        assert_eq!(detector.verify_claim(node, claim(3, 20, 40)).unwrap_err(), 36);
        // Another directory is not compared with the old one.
        let other = PeerLogClaim { incarnation: Incarnation(8), ..claim(4, 0, 0) };
        detector.verify_claim(node, other).unwrap();
    }

    #[test]
    fn process_resumed_from_a_snapshot_is_refused() {
        let (detector, node) = (RollbackDetector::default(), NodeId(2));
        detector.verify_claim(node, claim(1, 10, 20)).unwrap();
        let before = detector.last_flushed(node).unwrap();
        // Another connection overtakes the reply.
        detector.record_flushed(node, 35);
        detector.compare_reply(node, before, FlushedBatch { lsn: 30, ..before });
        detector.settle();
        assert!(!detector.is_outdated(node, claim(1, 10, 30)));
        detector.verify_claim(node, claim(1, 10, 30)).unwrap();

        detector.settle();
        assert!(detector.is_outdated(node, claim(1, 10, 30)));
        assert!(!detector.is_outdated(node, claim(1, 10, 35)));
        let before = detector.last_flushed(node).unwrap();
        detector.compare_reply(node, before, FlushedBatch { lsn: 30, ..before });
        for flushed in [30, 90] {
            assert_eq!(detector.verify_claim(node, claim(1, 10, flushed)), Err(35));
        }
    }

    #[test]
    fn running_peer_is_accepted_after_own_restart() {
        let noted = PeerLogState {
            incarnation: Some(Incarnation(7)),
            run: Some(1),
            lsn: 516,
            noted: 516,
            ..PeerLogState::default()
        };
        let detector = RollbackDetector {
            seen: Mutex::new(SeenLogs {
                proven: [(NodeId(2), noted)].into(),
                ..SeenLogs::default()
            }),
            ..RollbackDetector::default()
        };
        detector.verify_claim(NodeId(2), claim(1, 169, 520)).unwrap();
        assert_eq!(detector.verify_claim(NodeId(2), claim(2, 400, 401)).unwrap_err(), 520);
    }

    #[test]
    fn first_batch_of_a_process_is_noted_at_once() {
        let mut peer = PeerLogState::default();
        peer.verify(claim(1, 100, 100)).unwrap();
        let needs_note = |noted, lsn| PeerLogState { lsn, noted, ..peer }.needs_note();
        assert!(!needs_note(100, 100) && needs_note(100, 101));
        assert!(!needs_note(101, 102) && needs_note(101, 101 + ROLLBACK_NOTE_EVERY));
    }

    #[test]
    fn unproven_claim_never_affects_proven_node() {
        let (detector, node) = (RollbackDetector::default(), NodeId(2));
        detector.verify_claim(node, claim(1, 10, 20)).unwrap();
        detector.verify_unproven_claim(node, claim(7, 1_000_000, 2_000_000)).unwrap();
        detector.record_flushed(node, 3_000_000);
        assert_eq!(detector.verify_unproven_claim(node, claim(2, 20, 30)), Err(3_000_000));
        detector.verify_claim(node, claim(1, 10, 25)).unwrap();
        detector.record_flushed(node, 40);
        detector.verify_claim(node, claim(2, 40, 50)).unwrap();
        assert_eq!(detector.verify_claim(node, claim(3, 20, 60)), Err(50));
        // A node that proves nothing yet is still compared with what it wrote before.
        assert_eq!(detector.verify_unproven_claim(node, claim(4, 20, 60)), Err(50));
    }
}
