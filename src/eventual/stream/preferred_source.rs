//! Selects the preferred source of each actor's operations.
//!
//! An operation that arrives twice costs twice, so the slower source can stop sending it. If two
//! sources are first by turns, the subscriber must not stop both, or it waits for seconds.
//! Promises: the preferred source of an actor is never stopped. Another one replaces it only after
//! it was silent for a while, when its stream has ended, or if that saves a copy between sites.

use std::collections::{BTreeMap, BTreeSet};

use crate::stream::limits::PRIMARY_KEPT;
use tetrarch_model::NodeId;
use tetrarch_model::eventual::Actor;
use tetrarch_runtime::Instant;

/// The preferred source of each actor, and the actors that other sources may stop sending.
#[derive(Debug, Default)]
pub(super) struct PreferredSources {
    first: BTreeMap<Actor, (NodeId, Instant)>,
    pruned: BTreeMap<NodeId, BTreeSet<Actor>>,
}

impl PreferredSources {
    /// Records that an operation of an actor has arrived from a source.
    pub(super) fn record_arrival(
        &mut self,
        actor: Actor,
        from: NodeId,
        is_new: bool,
        now: Instant,
    ) {
        let (first, at) = self.first.entry(actor).or_insert((from, now));
        if *first == from {
            *at = now;
            return;
        }
        // The actor's own node needs no other path, and cannot be stopped.
        let is_origin = actor.node == from.0;
        if is_origin || (is_new && now.since(*at) > PRIMARY_KEPT) {
            let second = std::mem::replace(first, from);
            *at = now;
            if !is_new {
                self.pruned.entry(second).or_default().insert(actor);
            }
        } else if !is_new {
            self.pruned.entry(from).or_default().insert(actor);
        }
    }

    /// Lets sources stop sending an actor's operations, which another source delivers.
    pub(super) fn prune(&mut self, needless: Vec<(NodeId, Actor)>) {
        for (source, actor) in needless {
            self.first.remove(&actor);
            self.pruned.entry(source).or_default().insert(actor);
        }
    }

    /// Returns the actors that a source may stop sending.
    pub(super) fn take_pruned(&mut self, source: NodeId) -> Vec<Actor> {
        self.pruned.remove(&source).into_iter().flatten().collect()
    }

    /// Forgets a source whose stream has ended.
    pub(super) fn ended(&mut self, source: NodeId) {
        self.first.retain(|_, (first, _)| *first != source);
        self.pruned.remove(&source);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const A: Actor = Actor { node: 9, short_incarnation: 1, run: 1 };
    const ONE: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);

    #[test]
    fn only_the_second_source_is_stopped() {
        let mut preferred_sources = PreferredSources::default();
        preferred_sources.record_arrival(A, ONE, true, Instant(0));
        preferred_sources.record_arrival(A, TWO, true, Instant(1));
        preferred_sources.record_arrival(A, ONE, false, Instant(2));
        assert!(preferred_sources.take_pruned(ONE).is_empty(), "it is the first");
        preferred_sources.record_arrival(A, TWO, false, Instant(3));
        assert_eq!(preferred_sources.take_pruned(TWO), [A]);
        assert!(preferred_sources.take_pruned(TWO).is_empty());
    }

    #[test]
    fn silent_or_gone_source_is_replaced() {
        let mut preferred_sources = PreferredSources::default();
        preferred_sources.record_arrival(A, ONE, true, Instant(0));
        let later = Instant(0) + PRIMARY_KEPT + Duration::from_nanos(1);
        preferred_sources.record_arrival(A, TWO, true, later);
        preferred_sources.record_arrival(A, ONE, false, later);
        assert_eq!(preferred_sources.take_pruned(ONE), [A]);
        preferred_sources.ended(TWO);
        preferred_sources.record_arrival(A, ONE, true, later);
        preferred_sources.record_arrival(A, TWO, false, later);
        assert_eq!(preferred_sources.take_pruned(TWO), [A]);
    }

    #[test]
    fn actors_own_node_comes_before_all_others() {
        let mut preferred_sources = PreferredSources::default();
        preferred_sources.record_arrival(A, ONE, true, Instant(0));
        preferred_sources.record_arrival(A, NodeId(9), false, Instant(1));
        assert_eq!(preferred_sources.take_pruned(ONE), [A]);
        assert!(preferred_sources.take_pruned(NodeId(9)).is_empty());
    }
}
