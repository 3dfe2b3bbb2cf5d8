//! Dots, actors, version vectors and hybrid timestamps.
//!
//! A dot identifies a write for ever. A vector states in a few bytes which writes a replica has,
//! because it has no gaps: it covers every operation of an actor up to a counter. Together they are
//! dotted version vectors.
//!
//! Promises: the order of dots and timestamps is total and equal at every node. Relies on its users
//! never to assign one dot twice: after an unclean stop a new actor begins.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The origin of operations: one run of one data directory. Never used again after an unclean stop.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Actor {
    /// The node's id within its cluster.
    pub node: u64,
    /// A random number of its data directory, which distinguishes node 1 of this cluster from node
    /// 1 of another.
    pub short_incarnation: u32,
    /// A number that is higher than those of the earlier runs, by a random step from
    /// [`Actor::FIRST_RANDOM_RUN`] on.
    pub run: u32,
}

impl Actor {
    /// The lowest run that is drawn at random. Releases up to 0.3.0 take the second of the start,
    /// which is lower.
    pub const FIRST_RANDOM_RUN: u32 = 1 << 31;

    /// Returns whether this actor was drawn at random, so that only one namespace has written under it.
    pub const fn is_random(self) -> bool {
        self.run >= Self::FIRST_RANDOM_RUN
    }
}

/// The id of one operation: its actor and its number among the actor's operations, from 1, without
/// gaps.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Dot {
    /// The actor.
    pub actor: Actor,
    /// The operation's number.
    pub counter: u64,
}

/// A timestamp of the hybrid clock: milliseconds in the upper 48 bits, a counter in the lower 16.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Hlc(pub u64);

/// A version vector: for each actor the counter up to which all of its operations are known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Vector(pub BTreeMap<Actor, u64>);

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}-{}", self.node, self.short_incarnation, self.run)
    }
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.actor, self.counter)
    }
}

/// Bits of the counter below the milliseconds.
const COUNTER_BITS: u32 = 16;

impl Hlc {
    /// Returns the first timestamp of a millisecond.
    pub const fn at_ms(ms: u64) -> Self {
        Self(ms << COUNTER_BITS)
    }

    /// Returns the milliseconds since 1970.
    pub const fn ms(self) -> u64 {
        self.0 >> COUNTER_BITS
    }
}

impl Vector {
    /// Returns the highest known counter of an actor; 0 if none of its operations is known.
    pub fn of(&self, actor: Actor) -> u64 {
        self.0.get(&actor).copied().unwrap_or(0)
    }

    /// Returns whether the operation is known.
    pub fn covers(&self, dot: Dot) -> bool {
        self.of(dot.actor) >= dot.counter
    }

    /// Returns whether every operation in `other` is known here.
    pub fn includes(&self, other: &Self) -> bool {
        other.0.iter().all(|(actor, counter)| self.of(*actor) >= *counter)
    }

    /// Adds the next operation of an actor.
    ///
    /// # Panics
    ///
    /// When there would be a gap.
    pub fn advance(&mut self, dot: Dot) {
        let known = self.0.entry(dot.actor).or_default();
        assert!(dot.counter == *known + 1, "{dot} follows counter {known}: a vector has no gaps");
        *known = dot.counter;
    }

    /// Adds all operations of `other`.
    pub fn join(&mut self, other: &Self) {
        for (actor, counter) in &other.0 {
            let known = self.0.entry(*actor).or_default();
            *known = (*known).max(*counter);
        }
    }

    /// Returns how many operations of `other` are not known here.
    pub fn missing(&self, other: &Self) -> u64 {
        other.0.iter().map(|(actor, counter)| counter.saturating_sub(self.of(*actor))).sum()
    }
}
