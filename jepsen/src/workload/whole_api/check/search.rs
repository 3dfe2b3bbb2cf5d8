//! Replays the steps of a namespace in the order of the log, and compares their results with the model.
//!
//! Why it is a search: refusals, scans and unknown outcomes have no position in the log, and no
//! request causes an expiry. Promises: the replay respects positions and real time, and tries every
//! order of the other steps before it reports a mismatch. A write with an unknown outcome gets each
//! index that a response shows and no other request has, or an index that no response shows.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::Value as Json;

use super::steps::Step;
use crate::workload::whole_api::call::{Space, code, index_of, walk};
use crate::workload::whole_api::model::{Action, Context, Stamp, State, matches};

/// The result of a replay.
#[derive(Debug)]
pub(super) enum Replay {
    /// An order explains all results.
    Explained,
    /// No order does. The longest one ends before these steps, which have the results of the model.
    Stuck(Vec<(usize, Vec<Json>)>),
    /// The time is over.
    Unfinished,
}

/// A set of steps.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Set(Vec<u64>);

impl Set {
    fn new(steps: usize) -> Self {
        Self(vec![0; steps.div_ceil(64)])
    }

    fn insert(&mut self, step: usize) {
        self.0.get_mut(step / 64).into_iter().for_each(|word| *word |= 1 << (step % 64));
    }

    fn has(&self, step: usize) -> bool {
        self.0.get(step / 64).is_some_and(|word| word >> (step % 64) & 1 == 1)
    }

    fn without(&self, other: &Self) -> Self {
        Self(self.0.iter().zip(&other.0).map(|(own, other)| own & !other).collect())
    }

    fn is_within(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).all(|(own, other)| own & !other == 0)
    }
}

/// The beginning of an order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Prefix {
    done: Set,
    state: State,
    /// The place of the last write in the log of the namespace's group.
    last: Stamp,
}

/// The prefixes that one search has yet to continue, and those that it has continued.
struct Frontier {
    /// Whether the prefix with the lowest sum of [`Search::cost`] comes first. Otherwise the search is depth-first.
    is_by_cost: bool,
    stacks: BTreeMap<usize, Vec<Prefix>>,
    /// The sets of steps of visited prefixes, by the prefix without its optional steps.
    visited: HashMap<Prefix, Vec<Set>>,
}

impl Frontier {
    fn new(steps: usize, is_by_cost: bool) -> Self {
        let empty = Prefix { done: Set::new(steps), state: State::default(), last: 0 };
        Self { is_by_cost, stacks: [(0, vec![empty])].into(), visited: HashMap::new() }
    }

    fn push(&mut self, cost: usize, prefix: Prefix) {
        self.stacks.entry(if self.is_by_cost { cost } else { 0 }).or_default().push(prefix);
    }

    fn pop(&mut self) -> Option<(usize, Prefix)> {
        self.stacks.iter_mut().find_map(|(cost, stack)| Some((*cost, stack.pop()?)))
    }

    /// Records a prefix, and returns whether it allows new orders. It allows none if a visited prefix
    /// differs only in lacking some of its optional steps.
    fn visit(&mut self, prefix: &Prefix, optional: &Set) -> bool {
        let required = Prefix { done: prefix.done.without(optional), ..prefix.clone() };
        let sets = self.visited.entry(required).or_default();
        let is_new = !sets.iter().any(|set| set.is_within(&prefix.done));
        sets.extend(is_new.then(|| prefix.done.clone()));
        is_new
    }
}

struct Search<'a> {
    space: &'a Space,
    steps: &'a [Step<'a>],
    /// For each step, those that must come before it.
    before: Vec<Set>,
    /// The indexes that a write without a position may have.
    indexes: BTreeSet<u64>,
    /// For each key, the indexes of the ETags that responses show.
    shown: HashMap<String, BTreeSet<u64>>,
}

/// Returns whether a step that certainly happened must come before another one.
fn precedes(first: &Step<'_>, second: &Step<'_>) -> bool {
    let by_log = first.position.zip(second.position).is_some_and(|(a, b)| {
        a.0 == b.0
            && match (first.is_read, second.is_read) {
                (true, true) => false,
                (false, true) => a.1 <= b.1,
                (_, false) => a.1 < b.1,
            }
    });
    by_log || first.end < second.begin
}

/// Returns the indexes that responses show, without those of requests with a known position.
fn free_indexes(space: &Space, steps: &[Step<'_>]) -> BTreeSet<u64> {
    let mut indexes = BTreeSet::new();
    for answer in steps.iter().filter_map(|step| step.of.answer.as_ref()) {
        walk(&answer.seen, &mut |object| {
            indexes.extend(object.get("etag").and_then(Json::as_str).and_then(index_of));
            indexes.extend(object.get("token").and_then(Json::as_u64));
            indexes
                .extend(object.get("created").filter(|_| !space.is_ordered).and_then(Json::as_u64));
        });
    }
    // The lines of a batch may share an entry.
    for step in steps.iter().filter(|it| !it.is_read && !matches!(it.action, Action::Line(_))) {
        if let Some((_, index)) = step.position.filter(|(group, _)| *group == space.group) {
            indexes.remove(&index);
        }
    }
    indexes
}

fn shown_indexes(steps: &[Step<'_>]) -> HashMap<String, BTreeSet<u64>> {
    let mut shown: HashMap<_, BTreeSet<_>> = HashMap::new();
    for step in steps {
        let Some(seen) = &step.seen else { continue };
        walk(seen, &mut |object| {
            if let Some(key) = object.get("key").and_then(Json::as_str).or(step.key()) {
                let index = object.get("etag").and_then(Json::as_str).and_then(index_of);
                shown.entry(key.to_owned()).or_default().extend(index);
            }
        });
    }
    shown
}

/// Replays the steps of a namespace, until `is_late` returns true.
pub(super) fn replay(space: &Space, steps: &[Step<'_>], is_late: &dyn Fn() -> bool) -> Replay {
    let before = steps.iter().map(|step| {
        let mut set = Set::new(steps.len());
        let earlier = steps.iter().enumerate().filter(|(_, other)| precedes(other, step));
        earlier.map(|it| it.0).chain(step.after.iter().copied()).for_each(|it| set.insert(it));
        set
    });
    let search = Search {
        space,
        steps,
        before: before.collect(),
        indexes: free_indexes(space, steps),
        shown: shown_indexes(steps),
    };
    let optional = search.optional();
    // Two complete searches take turns. The depth-first one is fast in most histories, but it tries all
    // orders of the unknown writes before it corrects an early choice.
    let [mut frontier, mut other] = [false, true].map(|it| Frontier::new(steps.len(), it));
    let mut best: Option<(usize, Prefix)> = None;
    while let Some((cost, mut prefix)) = frontier.pop() {
        search.take_reads(&mut prefix);
        let left = search.open(&prefix).filter(|(_, step)| step.seen.is_some()).count();
        if left == 0 {
            return Replay::Explained;
        }
        if !frontier.visit(&prefix, &optional) {
            continue;
        }
        if is_late() {
            return Replay::Unfinished;
        }
        for (added, longer) in search.continuations(&prefix) {
            frontier.push(cost + added, longer);
        }
        std::mem::swap(&mut frontier, &mut other);
        if best.as_ref().is_none_or(|(least, _)| left < *least) {
            best = Some((left, prefix));
        }
    }
    Replay::Stuck(best.map(|(_, prefix)| search.obstacles(&prefix)).unwrap_or_default())
}

impl<'a> Search<'a> {
    fn open(&self, prefix: &Prefix) -> impl Iterator<Item = (usize, &'a Step<'a>)> {
        self.steps.iter().enumerate().filter(|(number, _)| !prefix.done.has(*number))
    }

    /// Returns the steps that need not happen, and that no other step needs.
    fn optional(&self) -> Set {
        let mut unknown = Set::new(self.steps.len());
        let steps = self.steps.iter().enumerate();
        steps.filter(|(_, step)| step.seen.is_none()).for_each(|it| unknown.insert(it.0));
        self.before.iter().fold(unknown, |set, needed| set.without(needed))
    }

    /// Returns the steps that may come next.
    fn ready(&self, prefix: &Prefix) -> Vec<(usize, &'a Step<'a>)> {
        let is_ready =
            |number| self.before.get(number).is_some_and(|it: &Set| it.is_within(&prefix.done));
        self.open(prefix).filter(|(number, _)| is_ready(*number)).collect()
    }

    /// Returns the index of a step in the log of the namespace's group.
    fn index(&self, step: &Step<'_>) -> Option<u64> {
        step.position.filter(|(group, _)| *group == self.space.group).map(|(_, index)| index)
    }

    fn context(&self, step: &'a Step<'a>, at: Stamp) -> Context<'a> {
        let invoke = step.of.operation.invoke;
        Context {
            space: self.space,
            request: invoke.index,
            sent: invoke.time,
            at,
            lease: &step.lease,
        }
    }

    /// Returns the state after a step at this place, if the model gives the step's result there.
    fn after(&self, prefix: &Prefix, step: &'a Step<'a>, at: Stamp) -> Option<State> {
        if at / 2 < prefix.last / 2 {
            return None;
        }
        let mut state = prefix.state.clone();
        let is_right = match (state.apply(&step.action, &self.context(step, at)), &step.seen) {
            (result, None) => result.is_ok(),
            (Ok(_), Some(seen)) if code(seen) == "quota_exceeded" => {
                prefix.state.was_full && state.usage() > prefix.state.usage()
            }
            (Ok(expected), Some(seen)) => matches(&expected, seen),
            (Err(refusals), Some(seen)) => refusals.iter().any(|refusal| matches(refusal, seen)),
        };
        is_right.then_some(state)
    }

    /// Returns the place of a step that has a position, or the next place that no response shows.
    fn place(&self, prefix: &Prefix, step: &Step<'_>) -> Stamp {
        self.index(step).map_or(prefix.last | 1, |index| 2 * index)
    }

    /// Takes all steps that change nothing and have their result now. A later place would not allow
    /// more orders.
    fn take_reads(&self, prefix: &mut Prefix) {
        let mut tried = Set::new(self.steps.len());
        loop {
            let mut reads = self.ready(prefix);
            reads.retain(|(number, step)| step.is_read && !tried.has(*number));
            if reads.is_empty() {
                return;
            }
            for (number, step) in reads {
                tried.insert(number);
                if self.after(prefix, step, self.place(prefix, step)).is_some() {
                    prefix.done.insert(number);
                }
            }
        }
    }

    /// Returns how unlikely a step is at this place. That orders the search, and changes no verdict.
    fn cost(&self, prefix: &Prefix, step: &Step<'_>, at: Stamp) -> usize {
        let skips_index =
            self.indexes.range(prefix.last / 2 + 1..).next().is_some_and(|it| *it < at / 2);
        let is_shown = |key: &str| self.shown.get(key).is_some_and(|it| it.contains(&(at / 2)));
        match (&step.seen, step.key().map(is_shown)) {
            (Some(_), _) => 0,
            _ if at % 2 == 1 => 1,
            (_, Some(true)) if !skips_index && at > prefix.last => 0,
            (_, Some(true) | None) if !skips_index => 2,
            _ => 5,
        }
    }

    /// Returns the prefixes that are one change longer, with its cost; the most likely one last.
    fn continuations(&self, prefix: &Prefix) -> Vec<(usize, Prefix)> {
        let ready = self.ready(prefix);
        let writes = self.open(prefix).filter(|(_, step)| !step.is_read);
        let next_index = writes.filter_map(|(_, step)| self.index(step)).min().unwrap_or(u64::MAX);
        let (mut unknown, mut known) = (Vec::new(), Vec::new());
        for (number, step) in ready.iter().rev().filter(|(_, step)| !step.is_read) {
            let mut places = vec![self.place(prefix, step)];
            let is_shown = match step.action {
                Action::Enqueue { .. } => step.position.is_none(),
                Action::Op(_) | Action::Line(_) => step.seen.is_none(),
                _ => false,
            };
            if is_shown {
                let later = self.indexes.range(prefix.last / 2..);
                places.extend(later.take_while(|index| **index <= next_index).map(|it| 2 * it));
            }
            for at in places {
                let Some(state) = self.after(prefix, step, at) else { continue };
                let mut done = prefix.done.clone();
                done.insert(*number);
                let longer = (self.cost(prefix, step, at), Prefix { done, state, last: at });
                if step.seen.is_some() { known.push(longer) } else { unknown.push(longer) }
            }
        }
        let now = self.open(prefix).map(|(_, step)| step.end).min().unwrap_or(u64::MAX);
        let named: Vec<&str> = ready.iter().map(|(_, step)| step.lease.id.as_str()).collect();
        let expired = prefix.state.expiring(now, &named).into_iter().map(|expiring| {
            let mut longer = prefix.clone();
            longer.state.expire(&expiring);
            (0, longer)
        });
        unknown.into_iter().chain(expired).chain(known).collect()
    }

    /// Returns the steps that cannot follow a prefix, the earliest first, with the model's results.
    /// These are empty if no step is ready: then positions and real time contradict each other.
    fn obstacles(&self, prefix: &Prefix) -> Vec<(usize, Vec<Json>)> {
        let mut steps = self.ready(prefix);
        steps.retain(|(_, step)| step.seen.is_some());
        let is_cycle = steps.is_empty();
        if is_cycle {
            steps = self.open(prefix).filter(|(_, step)| step.seen.is_some()).collect();
        }
        steps.sort_by_key(|(_, step)| step.end);
        let results = |step: &'a Step<'a>| {
            let context = self.context(step, self.place(prefix, step));
            prefix.state.clone().apply(&step.action, &context).map_or_else(|all| all, |it| vec![it])
        };
        let obstacle = |(number, step)| (number, if is_cycle { Vec::new() } else { results(step) });
        steps.into_iter().map(obstacle).collect()
    }
}
