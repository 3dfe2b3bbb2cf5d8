//! What a node knows of the log of one peer, and whether a process that connects can be that peer.
//!
//! This detects a peer that was started from an old copy of its data directory, and so has forgotten its votes and
//! entries. An *incarnation* is the random id of a data directory, and a *run* the id of one process on it.
//!
//! The *LSN* (log sequence number) is the number of the last batch that a log has flushed, and a *claim* is what a
//! process says about its log in a handshake. A new process is refused if its directory lacks a batch that the peer is
//! known to have flushed, or if the peer's accepted process is still connected.
//!
//! Promises: the LSN of a directory never decreases.

use std::sync::{Arc, Weak};

use super::PeerLogClaim;
use crate::limits::{PEER_STARTS_KEPT_MAX, ROLLBACK_NOTE_EVERY};
use tetrarch_model::Incarnation;
use tetrarch_peer::handshake::hello::FlushedBatch;
use tetrarch_peer::{Admission, HandshakeRejection};
use tetrarch_runtime::planted::{self, Bug};

#[derive(Clone, Debug, Default)]
pub(super) struct PeerLogState {
    pub(super) incarnation: Option<Incarnation>,
    /// The accepted process.
    pub(super) run: Option<u64>,
    /// The highest LSN that it has reported.
    pub(super) lsn: u64,
    /// The process that wrote the batch `lsn`, or an earlier one if the directory has forgotten that.
    pub(super) writer: u64,
    /// A process that was resumed from a snapshot of its memory.
    pub(super) resumed: Option<u64>,
    /// Each connection with the accepted process holds a strong reference, so this tells whether one is open.
    pub(super) admission: Weak<()>,
    /// Whether another process has claimed to be this node meanwhile.
    pub(super) is_contested: bool,
    /// The LSN at which its process began; 0 if that was before this node's start.
    pub(super) recovered: u64,
    /// The peer's LSN as this node has last stored (*noted*) it in its own log.
    pub(super) noted: u64,
    /// The LSN at the last poll.
    pub(super) polled: u64,
    /// The last LSN that was the same at two polls.
    pub(super) settled: u64,
    /// The last claim that was accepted.
    pub(super) claim: Option<PeerLogClaim>,
    /// The last processes of its directory, the accepted one included.
    pub(super) starts: Vec<FlushedBatch>,
}

impl PeerLogState {
    /// Returns whether the LSN must be stored even if this node is idle.
    pub(super) fn needs_note(&self) -> bool {
        // The first batch of a process is always noted: it outdates all copies of the stopped node.
        let lacks_first_batch = (self.noted..self.lsn).contains(&self.recovered);
        self.lsn >= self.noted + ROLLBACK_NOTE_EVERY || lacks_first_batch
    }

    /// Returns the directory, and its newest known batch.
    pub(super) fn newest(&self) -> Option<(Incarnation, FlushedBatch)> {
        Some((self.incarnation?, FlushedBatch { process_id: self.writer, lsn: self.lsn }))
    }

    /// Records an LSN that the accepted process has reported.
    pub(super) fn advance(&mut self, lsn: u64) {
        if lsn <= self.lsn {
            return;
        }
        if let Some(claim) = &self.claim
            && let Some(writer) = claim.writer_of(lsn)
        {
            self.writer = writer;
        }
        self.lsn = lsn;
    }

    /// Checks a claim without accepting it.
    pub(super) fn check(&mut self, claim: &PeerLogClaim) -> Result<(), HandshakeRejection> {
        // Handshakes of one process may overtake one another.
        if self.incarnation != Some(claim.incarnation) || self.run == Some(claim.run) {
            return Ok(());
        }
        if self.resumed == Some(claim.run)
            || claim.flushed_lsn < self.lsn
            || self.newest().is_some_and(|batch| claim.lacks(batch))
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

    /// Checks a claim, and accepts its process.
    pub(super) fn verify(&mut self, claim: PeerLogClaim) -> Result<Admission, HandshakeRejection> {
        self.check(&claim)?;
        if self.incarnation != Some(claim.incarnation) {
            // Another directory for this node id: the catalog decides whether it is accepted at
            // all.
            *self = Self { incarnation: Some(claim.incarnation), ..Self::default() };
        }
        if self.run != Some(claim.run) {
            self.record_start(&claim);
        }
        let admission = self.admission.upgrade().unwrap_or_default();
        self.admission = Arc::downgrade(&admission);
        let lsn = claim.flushed_lsn;
        self.claim = Some(claim);
        self.advance(lsn);
        Ok(admission)
    }

    /// Records a new process, with the last ones before it.
    fn record_start(&mut self, claim: &PeerLogClaim) {
        self.run = Some(claim.run);
        self.recovered = claim.recovered_lsn;
        let forgotten = claim.starts.len().saturating_sub(PEER_STARTS_KEPT_MAX);
        self.starts = claim.starts.iter().skip(forgotten).copied().collect();
        self.starts.push(FlushedBatch { process_id: claim.run, lsn: claim.recovered_lsn });
    }
}
