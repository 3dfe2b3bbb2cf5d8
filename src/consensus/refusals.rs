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

use crate::limits::REFUSALS_KEPT_MAX;
use tetrarch_model::NodeId;
use tetrarch_peer::HandshakeRejection;

/// The last rejection of each node.
#[derive(Debug, Default)]
pub struct Refusals(Mutex<BTreeMap<NodeId, (HandshakeRejection, u64)>>);

impl Refusals {
    /// Records a rejection. Returns how often it was repeated in a row if this one should be
    /// logged.
    pub fn note(&self, node: NodeId, rejection: &HandshakeRejection) -> Option<u64> {
        let mut all = self.0.lock();
        if all.len() >= REFUSALS_KEPT_MAX && !all.contains_key(&node) {
            all.clear();
        }
        let (last, times) = all.entry(node).or_insert_with(|| (rejection.clone(), 0));
        if discriminant(last) != discriminant(rejection) {
            *times = 0;
        }
        *last = rejection.clone();
        *times += 1;
        times.is_power_of_two().then_some(*times)
    }

    /// Removes the rejection of a node that is accepted now.
    pub fn forget(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    /// Returns all rejections, by node.
    pub fn all(&self) -> Vec<(NodeId, HandshakeRejection)> {
        self.0.lock().iter().map(|(node, (rejection, _))| (*node, rejection.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_rejection_is_logged_ever_less() {
        let refusals = Refusals::default();
        let logged =
            (0..1_000).filter(|_| refusals.note(NodeId(4), &HandshakeRejection::Unknown).is_some());
        assert_eq!(logged.count(), 10);
        assert_eq!(refusals.note(NodeId(4), &HandshakeRejection::NotReady), Some(1));
        assert_eq!(refusals.all(), [(NodeId(4), HandshakeRejection::NotReady)]);
        refusals.forget(NodeId(4));
        assert_eq!(refusals.note(NodeId(4), &HandshakeRejection::NotReady), Some(1));
        for node in 0..10 * REFUSALS_KEPT_MAX as u64 {
            refusals.note(NodeId(node), &HandshakeRejection::Unknown);
            assert!(refusals.all().len() <= REFUSALS_KEPT_MAX);
        }
    }
}
