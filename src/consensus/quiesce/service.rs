//! The state of quiescing on a node: which groups are quiesced, and since when.

use parking_lot::Mutex;

use super::messages::LeaderTerm;
use super::{QuiesceRules, QuiesceTiming};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::Instant;

/// The quiesced groups of a node, shared between the task and the request handler.
#[derive(Debug)]
pub struct QuiesceService {
    pub(super) timing: QuiesceTiming,
    pub(super) run: u64,
    pub(super) rules: Mutex<QuiesceRules>,
    /// Notified when a replica may have to unquiesce before the next interval.
    pub(super) recheck: tokio::sync::Notify,
}

impl QuiesceService {
    /// Creates the service with no group quiesced. `run` is a random number of this process.
    pub fn new(node: NodeId, run: u64, timing: QuiesceTiming) -> Self {
        Self {
            timing,
            run,
            rules: Mutex::new(QuiesceRules::new(node, timing)),
            recheck: tokio::sync::Notify::new(),
        }
    }

    /// Returns when all other replicas last agreed that this node leads a quiesced group with this
    /// vote.
    pub fn confirmed(&self, group: GroupId, leader_term: LeaderTerm) -> Option<Instant> {
        let confirmed = self.rules.lock().confirmed(group);
        confirmed.filter(|(of, _)| *of == leader_term).map(|(_, at)| at)
    }

    /// Returns how many replicas here are quiesced.
    pub fn count(&self) -> usize {
        self.rules.lock().count()
    }
}
