//! Decides whose operations a source sends at once, and when it begins to relay those of other
//! nodes.
//!
//! In a mesh every node receives the other nodes' writes from their origin, and sending each write
//! on every path would multiply the traffic. But when one path is cut, another must replace it.
//! This works like Plumtree, for each actor: some links push operations eagerly, the others carry
//! vectors only. A subscriber that continues to lack an actor's operations gets them from this
//! node, until it reports that they arrive in time from another source.
//!
//! Promises: whatever the subscriber lacks for long enough is sent. Relies on the subscriber to
//! report its vector at least every second while it changes.

use std::collections::{BTreeMap, BTreeSet};

use crate::stream::limits::{RELAY_AFTER_TICKS, RELAY_ROWS_AFTER_TICKS};
use tetrarch_model::eventual::{Actor, Vector};

/// What one source sends to one subscriber.
#[derive(Debug)]
pub(super) struct Relay {
    all: bool,
    /// Whether only relayed operations are sent, since another stream serves the subscriber's site.
    pub(super) is_standby: bool,
    rank: u32,
    grafted: BTreeSet<Actor>,
    pruned: BTreeSet<Actor>,
    /// This node's vector one tick ago: newer operations may still reach the subscriber another
    /// way.
    had: Vector,
    /// What the subscriber had of an actor, and for how many ticks that has not changed.
    lacking: BTreeMap<Actor, (u64, u32)>,
}

/// An actor whose operations the subscriber continues to lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MissingActor {
    /// The actor.
    pub actor: Actor,
    /// Whether it has lasted so long that rows are to be sent if the log does not reach back.
    pub for_long: bool,
}

impl Relay {
    /// Creates the state for a subscriber of `all` operations, or of this node's own. `rank`
    /// sources relay missing operations before this one.
    pub(super) fn new(all: bool, rank: u32) -> Self {
        Self {
            all,
            is_standby: false,
            rank,
            grafted: BTreeSet::new(),
            pruned: BTreeSet::new(),
            had: Vector::default(),
            lacking: BTreeMap::new(),
        }
    }

    /// Returns whether an actor's operations are sent at once; this node's own are, except by a standby.
    pub(super) fn is_eager(&self, actor: Actor, is_own: bool) -> bool {
        let is_subscribed = is_own || (self.all && !self.pruned.contains(&actor));
        self.grafted.contains(&actor) || (is_subscribed && !self.is_standby)
    }

    /// Stops relaying these actors, until the subscriber is found to lack their operations again.
    pub(super) fn end_relays(&mut self, ends: impl Fn(Actor) -> bool) {
        self.grafted.retain(|actor| !ends(*actor));
    }

    /// Returns whether the subscriber gets an actor's operations in time from another source.
    pub(super) fn is_pruned(&self, actor: Actor) -> bool {
        self.pruned.contains(&actor)
    }

    /// Stops sending an actor's operations: the subscriber gets them in time from another source.
    pub(super) fn prune(&mut self, actor: Actor) {
        self.grafted.remove(&actor);
        self.pruned.insert(actor);
        self.lacking.remove(&actor);
    }

    /// Returns the actors whose operations the subscriber continues to lack. Called about once a
    /// second.
    pub(super) fn tick(
        &mut self,
        have: &Vector,
        reader: &Vector,
        is_own: impl Fn(Actor) -> bool,
    ) -> Vec<MissingActor> {
        let had = std::mem::replace(&mut self.had, have.clone());
        let mut lacking = BTreeMap::new();
        for (&actor, &counter) in &had.0 {
            let has = reader.of(actor);
            if has >= counter || self.is_eager(actor, is_own(actor)) {
                continue;
            }
            let before = self.lacking.get(&actor).filter(|(then, _)| *then == has);
            let ticks = before.map_or(0, |(_, ticks)| *ticks).saturating_add(1);
            lacking.insert(actor, (has, ticks));
        }
        self.lacking = lacking;
        let overdue =
            self.lacking.iter().filter(|(_, (_, ticks))| *ticks >= RELAY_AFTER_TICKS + self.rank);
        overdue
            .map(|(&actor, (_, ticks))| {
                let for_long = *ticks >= RELAY_ROWS_AFTER_TICKS + self.rank;
                MissingActor { actor, for_long }
            })
            .collect()
    }

    /// Begins to send an actor's operations.
    pub(super) fn graft(&mut self, actor: Actor) {
        self.lacking.remove(&actor);
        self.pruned.remove(&actor);
        self.grafted.insert(actor);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Actor = Actor { node: 1, short_incarnation: 1, run: 1 };
    const OTHER: Actor = Actor { node: 2, short_incarnation: 1, run: 1 };

    fn vector(own: u64, other: u64) -> Vector {
        Vector([(OWN, own), (OTHER, other)].into())
    }

    fn is_own(actor: Actor) -> bool {
        actor == OWN
    }

    #[test]
    fn relay_begins_when_reader_keeps_lacking() {
        let mut relay = Relay::new(false, 1);
        let have = vector(5, 5);
        assert!(relay.is_eager(OWN, true) && !relay.is_eager(OTHER, false));
        assert!(relay.tick(&have, &vector(0, 2), is_own).is_empty(), "it came only now");
        for _ in 0..RELAY_AFTER_TICKS {
            assert!(relay.tick(&have, &vector(0, 2), is_own).is_empty());
        }
        let lacking = relay.tick(&have, &vector(0, 2), is_own);
        assert_eq!(lacking, [MissingActor { actor: OTHER, for_long: false }]);
        relay.graft(OTHER);
        assert!(relay.is_eager(OTHER, false));
        assert!(relay.tick(&have, &vector(0, 2), is_own).is_empty());
    }

    #[test]
    fn only_stalled_reader_is_offered_rows() {
        let mut relay = Relay::new(false, 0);
        let have = vector(0, 100);
        for has in 0..50 {
            assert!(relay.tick(&have, &vector(0, has), is_own).is_empty());
        }
        let mut ticks = 0;
        while !relay.tick(&have, &vector(0, 1), is_own).iter().any(|lacking| lacking.for_long) {
            ticks += 1;
            assert!(ticks <= RELAY_ROWS_AFTER_TICKS, "rows are offered at last");
        }
    }

    #[test]
    fn relay_waits_while_another_source_delivers() {
        let mut relay = Relay::new(true, 0);
        assert!(relay.is_eager(OTHER, false));
        relay.prune(OTHER);
        assert!(!relay.is_eager(OTHER, false) && relay.is_eager(OWN, true));
        relay.tick(&vector(0, 9), &vector(0, 3), is_own);
        for _ in 0..RELAY_AFTER_TICKS - 1 {
            assert!(relay.tick(&vector(0, 9), &vector(0, 3), is_own).is_empty());
        }
        assert_eq!(relay.tick(&vector(0, 9), &vector(0, 3), is_own).len(), 1);
        relay.graft(OTHER);
        assert!(relay.is_eager(OTHER, false));
    }
}
