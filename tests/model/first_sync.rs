//! What a replica that has joined must receive before it accepts writes.
//!
//! Promises: the rule is that of `src/eventual/stream/first_sync.rs`.

use std::collections::BTreeMap;

use tetrarch::model::eventual::Vector;

use super::replica::Replica;

/// What other nodes had when they answered, and whether they had finished their own first sync.
#[derive(Default)]
pub struct Goals(BTreeMap<u64, (Vector, bool)>);

impl Goals {
    /// Records what a source has that knows the new replica as a member, unless its earlier answer
    /// suffices.
    pub fn ask(&mut self, source: &Replica, is_complete: bool) {
        if !self.0.get(&source.actor.node).is_some_and(|(_, was_complete)| *was_complete) {
            self.0.insert(source.actor.node, (source.state.head.vector.clone(), is_complete));
        }
    }

    /// Returns whether a replica has all that one complete node had, or else what all others had.
    pub fn are_reached(&self, replica: &Replica) -> bool {
        let has = |node: u64, complete: bool| {
            self.0.get(&node).is_some_and(|(vector, is_complete)| {
                *is_complete == complete && replica.state.head.vector.includes(vector)
            })
        };
        let nodes = replica.members.all.iter().map(|member| member.node);
        let mut others = nodes.filter(|node| *node != replica.actor.node);
        others.clone().any(|node| has(node, true)) || others.all(|node| has(node, false))
    }
}
