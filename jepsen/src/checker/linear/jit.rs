//! Just-in-time linearization: computes all possible states, event by event.
//!
//! Why it exists: it is faster than the depth-first search if many operations on one key overlap,
//! and it knows at which event the history became impossible. This is Lowe's algorithm: a
//! configuration is a state with the set of pending operations that are already linearized; further
//! ones are linearized only when an operation returns that is not in the set. Two reductions lose
//! nothing: a pending read that matches the state is linearized at once; values that no later
//! operation reads are equivalent.
//!
//! Relies on: operations in the order of their calls.

use std::collections::{HashMap, HashSet};

use super::ops::{Action, JUNK, NIL, OPEN, Op, ValueId};
use super::search::{Fast, Limit, Outcome};

/// The maximum number of configurations at one time; with more the search ends without a result.
const CONFIGURATIONS: usize = 2 << 20;
/// The maximum number of pending operations at one time; with more the search ends without a
/// result.
const SLOTS: u32 = 128;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Configuration {
    state: ValueId,
    placed: u128,
}

type Set = HashSet<Configuration, Fast>;

/// Searches an order of these operations that is possible for a register.
pub(super) fn check(ops: &[Op], limit: &mut Limit<'_>) -> Outcome {
    let mut events: Vec<(usize, bool, usize)> = Vec::with_capacity(ops.len() * 2);
    for (number, op) in ops.iter().enumerate() {
        events.push((op.call, false, number));
        if op.ret != OPEN {
            events.push((op.ret, true, number));
        }
    }
    events.sort_unstable();
    let mut search = Search::new(ops);
    for (position, is_return, number) in events {
        let Some(op) = ops.get(number) else { continue };
        if is_return {
            match search.returned(position, number, limit) {
                Some(true) => {}
                Some(false) => return Outcome::Refuted(Some(position)),
                None => return Outcome::Unfinished,
            }
        } else if !search.called(number, op.action) {
            return Outcome::Unfinished;
        }
        if limit.reached() {
            return Outcome::Unfinished;
        }
    }
    Outcome::Linearizable
}

struct Search {
    possible: Vec<Configuration>,
    /// Slots of pending operations that change the state, with their actions.
    pending: Vec<(u128, Action)>,
    slot_of: HashMap<usize, u128, Fast>,
    used: u128,
    /// Slots of the pending reads of each value.
    reads: HashMap<ValueId, u128, Fast>,
    /// The last return of an operation that read each value.
    last_seen: HashMap<ValueId, usize, Fast>,
    seen: Set,
}

impl Search {
    fn new(ops: &[Op]) -> Self {
        let mut last_seen: HashMap<ValueId, usize, Fast> = HashMap::default();
        for op in ops {
            if let Some(value) = op.action.observes() {
                let last = last_seen.entry(value).or_insert(0);
                *last = (*last).max(op.ret);
            }
        }
        Self {
            possible: vec![Configuration { state: NIL, placed: 0 }],
            pending: Vec::new(),
            slot_of: HashMap::default(),
            used: 0,
            reads: HashMap::default(),
            last_seen,
            seen: Set::default(),
        }
    }

    /// Adds a pending operation; returns whether there was a free slot.
    fn called(&mut self, number: usize, action: Action) -> bool {
        let free = self.used.trailing_ones();
        if free >= SLOTS {
            return false;
        }
        let slot = 1_u128 << free;
        self.used |= slot;
        self.slot_of.insert(number, slot);
        if let Action::Read(value) = action {
            *self.reads.entry(value).or_insert(0) |= slot;
            for configuration in &mut self.possible {
                if configuration.state == value {
                    configuration.placed |= slot;
                }
            }
        } else {
            self.pending.push((slot, action));
        }
        true
    }

    /// Returns whether the operation can have taken effect by now; `None` when the search takes too
    /// long.
    fn returned(&mut self, position: usize, number: usize, limit: &mut Limit<'_>) -> Option<bool> {
        let slot = self.slot_of.remove(&number)?;
        self.seen.clear();
        let mut todo = std::mem::take(&mut self.possible);
        self.seen.extend(todo.iter().copied());
        let mut done = Vec::new();
        while let Some(configuration) = todo.pop() {
            if limit.reached() || self.seen.len() > CONFIGURATIONS {
                return None;
            }
            if configuration.placed & slot != 0 {
                done.push(configuration);
                continue;
            }
            for (other, action) in &self.pending {
                if configuration.placed & other != 0 {
                    continue;
                }
                let Some(state) = action.apply(configuration.state) else { continue };
                let next = self.settled(state, configuration.placed | other, position);
                if self.seen.insert(next) {
                    todo.push(next);
                }
            }
        }
        self.used &= !slot;
        self.pending.retain(|(other, _)| *other != slot);
        self.reads.retain(|_, slots| {
            *slots &= !slot;
            *slots != 0
        });
        self.seen.clear();
        for configuration in done {
            let next = Configuration {
                // Another operation may return at the same position: the value that it reads still
                // counts.
                state: self.kept(configuration.state, position),
                placed: configuration.placed & !slot,
            };
            if self.seen.insert(next) {
                self.possible.push(next);
            }
        }
        Some(!self.possible.is_empty())
    }

    /// Returns the configuration after all pending reads that match the state.
    fn settled(&self, state: ValueId, placed: u128, now: usize) -> Configuration {
        let state = self.kept(state, now);
        let reads = self.reads.get(&state).copied().unwrap_or(0);
        Configuration { state, placed: placed | reads }
    }

    /// Returns the state, or [`JUNK`] if no later operation reads it.
    fn kept(&self, state: ValueId, now: usize) -> ValueId {
        match self.last_seen.get(&state) {
            Some(last) if *last >= now => state,
            _ => JUNK,
        }
    }
}
