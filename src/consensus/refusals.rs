//! Handshake rejections between nodes: the last one of each node, and how often it was repeated.
//!
//! Why it exists: a node that is rejected connects again several times a second for as long as it
//! runs. The log reports that at a falling rate, and the reason why a node waits can be read here.
//!
//! Promises: for each node and reason, the first, second, fourth, eighth … rejection is logged; no
//! more than [`REFUSALS_KEPT_MAX`] nodes are remembered.

use std::collections::BTreeMap;
use std::mem::discriminant;

use parking_lot::Mutex;

use crate::limits::{REFUSALS_KEPT_MAX, REFUSED_ADDRESS_CHARS_MAX};
use tetrarch_model::NodeId;
use tetrarch_peer::HandshakeRejection;
use tetrarch_runtime::Instant;

/// A rejection of or by another node.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The other node.
    pub node: NodeId,
    /// The address that it has advertised; empty if it has sent none.
    pub address: String,
    /// The reason.
    pub rejection: HandshakeRejection,
    /// The time.
    pub at: Instant,
}

impl Refusal {
    pub(crate) fn new(
        node: NodeId,
        address: &str,
        rejection: HandshakeRejection,
        at: Instant,
    ) -> Self {
        Self {
            node,
            address: address.chars().take(REFUSED_ADDRESS_CHARS_MAX).collect(),
            rejection,
            at,
        }
    }
}

/// The last rejection of each node.
#[derive(Debug, Default)]
pub struct Refusals(Mutex<BTreeMap<NodeId, (Refusal, u64)>>);

impl Refusals {
    /// Records a rejection. Returns how often it was repeated in a row if this one should be
    /// logged.
    pub fn note(&self, refusal: Refusal) -> Option<u64> {
        let (mut all, node) = (self.0.lock(), refusal.node);
        if all.len() >= REFUSALS_KEPT_MAX && !all.contains_key(&node) {
            all.clear();
        }
        let (last, times) = all.entry(node).or_insert_with(|| (refusal.clone(), 0));
        if discriminant(&last.rejection) != discriminant(&refusal.rejection) {
            *times = 0;
        }
        *last = refusal;
        *times += 1;
        times.is_power_of_two().then_some(*times)
    }

    /// Removes the rejection of a node that is accepted now.
    pub fn forget(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    /// Returns all rejections, by node.
    pub fn all(&self) -> Vec<Refusal> {
        self.0.lock().values().map(|(refusal, _)| refusal.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_rejection_is_logged_ever_less() {
        let refusals = Refusals::default();
        let note =
            |node, rejection| refusals.note(Refusal::new(NodeId(node), "", rejection, Instant(0)));
        let logged = (0..1_000).filter(|_| note(4, HandshakeRejection::Unknown).is_some());
        assert_eq!(logged.count(), 10);
        assert_eq!(note(4, HandshakeRejection::NotReady), Some(1));
        assert_eq!(refusals.all()[0].rejection, HandshakeRejection::NotReady);
        refusals.forget(NodeId(4));
        assert_eq!(note(4, HandshakeRejection::NotReady), Some(1));
        for node in 0..10 * REFUSALS_KEPT_MAX as u64 {
            note(node, HandshakeRejection::Unknown);
            assert!(refusals.all().len() <= REFUSALS_KEPT_MAX);
        }
    }
}
