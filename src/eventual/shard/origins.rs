//! Judges writes by the node from which they come: one that was removed, or one of another cluster. Also finds
//! the writes for which a request must wait.
//!
//! Promises: a write counts as lost with a removed node only when no other member has it.

use super::types::ReadError;
use super::{Shard, ShardSettings};
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{Actor, Cell, Dot, Field, Member, Vector, rows};

impl Shard {
    /// Returns those versions of a key that have not arrived, not even with an incomplete state sync.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub fn missing_versions(&self, key: &[u8], dots: &[Dot]) -> Result<Vec<Dot>, ReadError> {
        let vector = self.vector();
        let mut missing: Vec<Dot> =
            dots.iter().copied().filter(|dot| !vector.covers(*dot)).collect();
        if !missing.is_empty()
            && let Some(row) = self.inner.shard_rows.get(&rows::cell_key(key, &Field::default()))?
        {
            let cell = Cell::decode(&row)?;
            missing.retain(|dot| !cell.live.contains_key(dot));
        }
        Ok(missing)
    }

    /// Returns what a reader that wants all this can still get. What a removed node has sent to none of
    /// the others is lost with it.
    pub fn obtainable(&self, wanted: &Vector) -> Vector {
        let settings = self.settings();
        let is_removed = |actor: &Actor| settings.removed.contains(&Member::from(*actor));
        let mut obtainable = wanted.clone();
        if !settings.connects_all || !wanted.0.keys().any(is_removed) {
            return obtainable;
        }
        // A node that has not reported since may have it.
        let Some(known) = self.known_since_removal(&settings) else { return obtainable };
        for (actor, counter) in &mut obtainable.0 {
            if is_removed(actor) {
                *counter = (*counter).min(known.of(*actor));
            }
        }
        obtainable
    }

    /// Returns what all members have; `None` if one of them has not reported since a node was removed. Each
    /// does so soon, because it then writes a stability ack for the new list of members.
    fn known_since_removal(&self, settings: &ShardSettings) -> Option<Vector> {
        let removed_at = *self.inner.removed_at.lock();
        let mut known = (*self.vector()).clone();
        let peers = self.inner.peer_vectors.borrow();
        for member in settings.members.all.iter().filter(|member| **member != self.member()) {
            let peer = peers.get(&NodeId(member.node)).filter(|peer| peer.at >= removed_at)?;
            known.join(&peer.vector);
        }
        Some(known)
    }

    /// Returns whether writes of another cluster have come in with an import.
    pub(crate) fn has_foreign_writes(&self) -> bool {
        let settings = self.inner.settings.read();
        let is_foreign = |actor: &Actor| {
            let member = Member::from(*actor);
            // Node 0 stands for the writes that a switch from the other mode has made.
            actor.node != 0
                && !settings.members.all.contains(&member)
                && !settings.removed.contains(&member)
        };
        self.inner.live.read().vector.0.keys().any(is_foreign)
    }
}
