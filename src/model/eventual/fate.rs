//! The fate of a write, and when it can no longer change.
//!
//! Other systems lose concurrent writes silently. Here every write has a dot, so that a node can
//! tell for each whether it is current, was superseded or merged, or was lost, and to which other
//! write.
//!
//! A loss is *final* (rule R6) when the newest stability ack of every member covers both the lost
//! write and the one that replaced it. Acks are part of each member's own log, behind its earlier
//! operations, so no operation that had seen the lost write can still be on its way. [`stable()`]
//! returns what the acks of all members cover. Changes of the member list need two more conditions:
//!
//! * All acks must have been written under the member list that is used for the decision. A node
//!   that joined later got its state from a member that knew of it then, and whose later acks say
//!   so. A member that knows of a removal accepts nothing more from the removed node.
//! * Some actors do not belong to a present member: earlier runs, removed nodes, other clusters.
//!   This replica must have every operation of theirs that any member's ack covers, since no ack of
//!   their own follows these operations.
//!
//! Promises: with a stable member list every replica arrives at the same final losses.
//!
//! Relies on members to accept operations of an actor that belongs to no member only from members;
//! an import from elsewhere may overturn a final loss. Relies on a node to leave only after its log
//! was received: its last operations must have reached a member completely, not only as part of an
//! interrupted sync.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::cell::{Cell, Content};
use super::dot::{Actor, Dot, Hlc, Vector};
use super::op::{Field, FieldKind};
use tetrarch_runtime::CollectBTree;

/// A data directory that originates operations, over all its runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The node's id.
    pub node: u64,
    /// The random number of its data directory.
    pub short_incarnation: u32,
}

impl From<Actor> for Member {
    fn from(actor: Actor) -> Self {
        Self { node: actor.node, short_incarnation: actor.short_incarnation }
    }
}

/// The newest stability ack of a member that was applied here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StabilityAck {
    /// The operation that contained it.
    pub dot: Dot,
    /// When it was written.
    pub hlc: Hlc,
    /// The operations that its origin had applied then.
    pub vector: Vector,
    /// The version of the member list that its origin used.
    pub members: u64,
}

/// The members that must confirm a loss before it is final.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The number of changes of the list. It is the same at every node, and no two lists share a
    /// number.
    pub version: u64,
    /// All nodes that originate operations.
    pub all: BTreeSet<Member>,
}

/// A write that is finally lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRecord {
    /// Its key.
    pub key: Bytes,
    /// Its cell.
    pub field: Field,
    /// The lost write.
    pub dot: Dot,
    /// When it was written.
    pub hlc: Hlc,
    /// The write that removed or outranked it.
    pub by: Dot,
    /// Whether it was removed. The record of an outranked write is replaced when the write is
    /// removed.
    pub swept: bool,
    /// Its content, as long as it is kept.
    pub content: Option<Content>,
}

/// Stores a stability ack, unless a newer one is known. The newer of two is the one that covers the
/// other: an old copy of a directory may continue with a lower run than the original had reached.
pub fn record_ack(stability_acks: &mut BTreeMap<Member, StabilityAck>, ack: StabilityAck) {
    let known = stability_acks.entry(ack.dot.actor.into()).or_insert_with(|| ack.clone());
    if ack.vector.covers(known.dot) || (known.dot < ack.dot && !known.vector.covers(ack.dot)) {
        *known = ack;
    }
}

/// Returns the operations that every member is known to have applied, if no operation of an unknown
/// writer can be concurrent with them. Returns `None` while that cannot be decided. `own` is the
/// vector of this replica.
pub fn stable(
    own: &Vector,
    stability_acks: &BTreeMap<Member, StabilityAck>,
    members: &Members,
) -> Option<Vector> {
    let acks: Vec<&StabilityAck> =
        members.all.iter().map(|member| stability_acks.get(member)).collect::<Option<_>>()?;
    let writing: BTreeSet<Actor> = acks.iter().map(|ack| ack.dot.actor).collect_btree();
    let complete = acks.iter().all(|ack| {
        ack.members == members.version
            && own.covers(ack.dot)
            && ack
                .vector
                .0
                .iter()
                .all(|(actor, counter)| writing.contains(actor) || own.of(*actor) >= *counter)
    });
    let (first, others) = acks.split_first().filter(|_| complete)?;
    let mut least = first.vector.clone();
    least.0.retain(|actor, counter| {
        let theirs = others.iter().map(|ack| ack.vector.of(*actor)).min().unwrap_or(u64::MAX);
        *counter = (*counter).min(theirs);
        *counter > 0
    });
    Some(least)
}

/// Returns whether no member can call a loss final that a stability ack written by `me` now, with
/// this vector, does not cover. Under this member list that holds because `me` is in it. Under an
/// older one it holds because every member that was needed for a decision has sent an ack since,
/// and all that it covers was applied here. Only then may a write count a version as seen that
/// reads no longer return.
pub fn can_acknowledge(
    me: Member,
    own: &Vector,
    stability_acks: &BTreeMap<Member, StabilityAck>,
    members: &Members,
) -> bool {
    let mut others = members.all.iter().filter(|member| **member != me);
    members.all.contains(&me)
        && others.all(|member| {
            stability_acks.get(member).is_some_and(|ack| {
                ack.members == members.version && own.covers(ack.dot) && own.includes(&ack.vector)
            })
        })
}

/// A version that was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Loss {
    /// The lost version.
    pub loser: Dot,
    /// The operation that removed it, or the version that is shown instead.
    pub by: Dot,
    /// Whether it was removed, or still exists but is outranked. The version that outranks it may
    /// change; the operation that removed it is the same at every replica once the loss is final.
    pub swept: bool,
}

/// Returns the losses of a cell that can no longer change. `ranked` says whether reads return only
/// the winner ([`DataType::ranks`](super::DataType::ranks)). The result includes losses that are
/// recorded already: the loss of a removed version replaces the record that it was outranked.
pub fn stable_losses(ranked: bool, cell: &Cell, stable: &Vector) -> Vec<Loss> {
    losses(ranked, cell)
        .filter(|loss| stable.covers(loss.loser) && stable.covers(loss.by))
        .collect()
}

/// Returns the losses of a cell by present knowledge.
pub fn losses(ranked: bool, cell: &Cell) -> impl Iterator<Item = Loss> + '_ {
    // Counters are summed and elements are joined: only values and removals can be outranked.
    let shown = cell.winner().filter(|(_, version)| ranked && version.content.is_value());
    let winner = shown.map(|(dot, _)| dot);
    let marks = cell.removed_unseen.iter().filter(|(dot, mark)| mark.by != **dot);
    let swept = marks.filter(|(dot, _)| !cell.live.contains_key(*dot));
    let removals = cell
        .open_removals()
        .filter_map(|loser| cell.winner().map(|(by, _)| Loss { loser, by, swept: false }));
    let outranked = cell.live.keys().filter_map(move |dot| {
        winner.filter(|by| by != dot).map(|by| Loss { loser: *dot, by, swept: false })
    });
    let swept = swept.map(|(dot, mark)| Loss { loser: *dot, by: mark.by, swept: true });
    swept.chain(outranked).chain(removals)
}

/// The fate of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    /// This node does not know the write, or not yet.
    Unknown,
    /// A read returns it, or it is part of what a read returns. A removal is current until it is
    /// known to have held.
    Current,
    /// A later write, whose client had seen it, replaced it; or it is a removal that has held.
    Superseded,
    /// It was added or joined, and its effect is part of later writes.
    Merged,
    /// No client that wrote later had seen it, and reads do not return it.
    Lost {
        /// The write that removed or outranks it.
        by: Dot,
    },
}

/// Returns the fate of a write to a cell, and whether it is final. `kind` is the kind of the cell
/// and whether its type ranks; `recorded` is the record of the write as lost, if there is one. An
/// operation of which the cell has neither a version nor a marker counts as superseded.
pub fn fate(
    dot: Dot,
    kind: (FieldKind, bool),
    cell: Option<&Cell>,
    recorded: Option<&LostRecord>,
    vector: &Vector,
) -> (Fate, bool) {
    let (kind, ranked) = kind;
    if let Some(cell) = cell {
        if let Some(loss) = losses(ranked, cell).find(|loss| loss.loser == dot) {
            return (Fate::Lost { by: loss.by }, recorded.is_some());
        }
        if cell.live.contains_key(&dot) {
            return (Fate::Current, false);
        }
    }
    if let Some(record) = recorded {
        return (Fate::Lost { by: record.by }, true);
    }
    if cell.is_some_and(|cell| cell.open_removals().any(|open| open == dot)) {
        return (Fate::Current, false);
    }
    if !vector.covers(dot) {
        return (Fate::Unknown, false);
    }
    match kind {
        FieldKind::Counter => (Fate::Merged, true),
        FieldKind::Exists | FieldKind::Register | FieldKind::Element => (Fate::Superseded, true),
    }
}
