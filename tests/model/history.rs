//! Runs one seeded history: replicas that write, stream, sync, crash, join and leave; then all
//! faults end.
//!
//! Promises: the same seed gives the same history. `verdict` checks the result.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tetrarch::model::eventual::{Dot, KeyChange, LocalError, Member, Members, Op, Vector, read};

use super::first_sync::Goals;
use super::large_keys::LargeKeys;
use super::replica::{CellKey, Replica};
use super::rules::BrokenRule;
use super::verdict::{Verdict, check};
use super::writes::{self, type_of};

/// Counters of events.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub ops: u64,
    pub parts: u64,
    pub syncs: u64,
    pub cuts: u64,
    pub crashes: u64,
    pub joined: u64,
    pub left: u64,
}

/// The state of the oracle.
pub struct World {
    pub replicas: Vec<Replica>,
    /// Every operation that was ever made, including those that were lost in a crash.
    pub ops: BTreeMap<Dot, Op>,
    /// For each write of a client, the vector of its node.
    pub knew: BTreeMap<Dot, Vector>,
    /// The additions to counters.
    pub added: BTreeMap<Dot, i64>,
    /// The writes that were made as release 0.5.0 makes them.
    pub released: BTreeSet<Dot>,
    /// Whether two operations have the same dot.
    pub clash: bool,
    /// Losses that some replica has reported as final.
    pub finals: BTreeSet<(CellKey, Dot)>,
    pub counts: Counts,
    members: Members,
    /// The replicas that have joined and accept no writes yet.
    joining: BTreeMap<usize, Goals>,
    seen: Vec<(Bytes, Vec<Dot>)>,
    skew: Vec<u64>,
    drift_ms: u64,
    /// Whether replicas track removals, each from a time of its own.
    tracks_removals: bool,
    /// The time of a replica from which on it records resets. Before, it writes as release 0.5.0.
    records_resets_from: u64,
    /// By replica, if the history has large keys.
    large_keys: Option<BTreeMap<usize, LargeKeys>>,
    now: u64,
    rng: fastrand::Rng,
    broken: BrokenRule,
}

/// The maximum number of contexts that clients may still use.
const SEEN_MAX: usize = 40;

/// Runs a history to its end.
pub fn run(seed: u64, broken: BrokenRule) -> (Verdict, Counts) {
    let mut world = World::new(seed, broken);
    for _ in 0..60 + seed % 120 {
        world.step();
    }
    world.heal();
    (check(&world), world.counts)
}

impl World {
    fn new(seed: u64, broken: BrokenRule) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let nodes = rng.u64(2..5);
        let all = (1..=nodes).map(|node| Member { node, short_incarnation: 7 }).collect();
        let members = Members { version: 1, all };
        let drift_ms = if rng.bool() { 5 } else { 1 << 40 };
        let replica = |node| Replica::new(node, members.clone(), drift_ms, broken);
        Self {
            replicas: (1..=nodes).map(replica).collect(),
            ops: BTreeMap::new(),
            knew: BTreeMap::new(),
            added: BTreeMap::new(),
            released: BTreeSet::new(),
            tracks_removals: broken.tracks_removals(seed),
            records_resets_from: broken.records_resets_from(seed),
            large_keys: broken.has_large_keys(seed).then(BTreeMap::new),
            clash: false,
            finals: BTreeSet::new(),
            counts: Counts::default(),
            skew: (0..nodes).map(|_| rng.u64(..40)).collect(),
            members,
            joining: BTreeMap::new(),
            seen: Vec::new(),
            drift_ms,
            now: 0,
            rng,
            broken,
        }
    }

    fn any_replica(&mut self) -> usize {
        self.rng.usize(..self.replicas.len())
    }

    fn wall(&self, at: usize) -> u64 {
        self.now + self.skew[at]
    }

    fn step(&mut self) {
        self.now += 1;
        self.joining.retain(|at, goals| !goals.are_reached(&self.replicas[*at]));
        let at = self.any_replica();
        match self.rng.u8(..48) {
            0..=17 => self.write(at),
            18..=20 => self.acknowledge(at),
            21..=33 => {
                let from = self.any_replica();
                self.replicate(from, at);
            }
            34..=36 => self.continue_sync(at),
            37..=38 => {
                let count = self.rng.usize(..6);
                self.replicas[at].truncate(count);
            }
            39..=40 => {
                self.counts.crashes += 1;
                self.counts.cuts += u64::from(self.replicas[at].sync.is_some());
                self.replicas[at].crash();
            }
            41..=42 => self.replicas[at].flush(),
            43..=45 => self.settle(at),
            46 => self.change_members(at),
            _ => {
                let members = self.members.clone();
                self.learn(at, &members);
            }
        }
    }

    fn settle(&mut self, at: usize) {
        let new = self.replicas[at].settle_losses();
        self.finals.extend(new);
        if !self.replicas[at].retired && !self.joining.contains_key(&at) {
            let wall = self.wall(at);
            for op in self.replicas[at].remove_markers(wall) {
                self.made(&op);
            }
        }
    }

    fn learn(&mut self, at: usize, members: &Members) {
        if self.replicas[at].members.version < members.version {
            self.replicas[at].learn(members);
        }
    }

    fn write(&mut self, at: usize) {
        if self.replicas[at].retired || self.joining.contains_key(&at) {
            return;
        }
        let number = self.ops.len() as u64;
        let mut write = writes::draw(&mut self.rng, number, &self.seen);
        let wall = self.wall(at);
        self.replicas[at].tracks_removals = self.tracks_removals && wall > 25;
        self.replicas[at].records_resets = wall >= self.records_resets_from;
        let part = self.large_keys.as_mut().and_then(|all| {
            let large = all.entry(at).or_default();
            large.before_write(&mut self.replicas[at], &mut write, &mut self.rng, wall)
        });
        self.counts.parts += u64::from(part.is_some());
        let ty = type_of(&write.key);
        let op = match part.map_or_else(|| self.replicas[at].write(ty, &write, wall), Ok) {
            Ok(op) => op,
            Err(error) => {
                assert!(matches!(error, LocalError::Refused(_)), "rows in memory can be read");
                return;
            }
        };
        self.knew.insert(op.dot, self.replicas[at].state.head.vector.clone());
        if let KeyChange::Add(by) = write.change {
            self.added.insert(op.dot, by);
        }
        if !self.replicas[at].records_resets {
            self.released.insert(op.dot);
        }
        let shown = read(ty, &self.replicas[at].state.fields(&write.key));
        self.seen.push((write.key, shown.context));
        if self.seen.len() > SEEN_MAX {
            self.seen.remove(0);
        }
        self.made(&op);
        if self.rng.u8(..10) < 7 {
            self.replicas[at].flush();
        }
    }

    fn made(&mut self, op: &Op) {
        self.counts.ops += 1;
        if self.ops.insert(op.dot, op.clone()).is_some_and(|before| before != *op) {
            self.clash = true;
        }
    }

    fn acknowledge(&mut self, at: usize) {
        if !self.replicas[at].retired {
            let wall = self.wall(at);
            let op = self.replicas[at].acknowledge(wall);
            self.made(&op);
        }
    }

    /// Returns whether one replica may serve another: both must be members of each other's list.
    fn may_serve(&self, from: usize, to: usize) -> bool {
        let (source, reader) = (&self.replicas[from], &self.replicas[to]);
        from != to
            && (source.members.all.contains(&reader.actor.into()) || reader.retired)
            && reader.members.all.contains(&source.actor.into())
    }

    fn replicate(&mut self, from: usize, to: usize) {
        if !self.may_serve(from, to) {
            return;
        }
        let chance = self.rng.u8(..10) < 7;
        self.replicas[from].before_shipping(chance);
        let is_complete = !self.joining.contains_key(&from);
        if let Some(goals) = self.joining.get_mut(&to) {
            goals.ask(&self.replicas[from], is_complete);
        }
        let limit = self.rng.usize(1..8);
        let all = self.rng.bool();
        if self.reaches_back(from, to) {
            self.stream(from, to, limit, all);
        } else if self.replicas[to].sync.is_none() || self.rng.u8(..4) == 0 {
            self.counts.syncs += 1;
            self.counts.cuts += u64::from(self.replicas[to].sync.is_some());
            let pinned = self.rng.bool();
            self.begin_sync(from, to, pinned);
            self.continue_sync(to);
        }
    }

    fn reaches_back(&self, from: usize, to: usize) -> bool {
        let (source, reader) = (&self.replicas[from].state, &self.replicas[to].state);
        self.broken == BrokenRule::NoBaseCheck || reader.head.vector.includes(&source.base)
    }

    /// Sends everything that the reader lacks, in the order of the source's log; or only the
    /// source's own operations, each as soon as it is applicable.
    fn stream(&mut self, from: usize, to: usize, limit: usize, all: bool) {
        let source = &self.replicas[from];
        let (node, ops) = (source.actor.node, source.state.ops.clone());
        let wall = self.wall(to);
        let reader = &mut self.replicas[to];
        let wanted = ops.iter().filter(|op| all || op.dot.actor.node == node);
        let mut left = limit;
        for op in wanted {
            if left == 0 {
                break;
            }
            if !reader.state.head.vector.covers(op.dot) {
                left -= 1;
                let taken = reader.receive(op, wall, all);
                let waits = !all || reader.sync.is_some();
                assert!(taken || waits, "{} follows in the log of {node}", op.dot);
            }
        }
    }

    fn begin_sync(&mut self, from: usize, to: usize, pinned: bool) {
        let (source, reader) = if from < to {
            let (low, high) = self.replicas.split_at_mut(to);
            (&low[from], &mut high[0])
        } else {
            let (low, high) = self.replicas.split_at_mut(from);
            (&high[0], &mut low[to])
        };
        reader.begin_sync(from, &source.state, pinned);
    }

    fn continue_sync(&mut self, to: usize) {
        let keys = self.rng.usize(..8);
        self.take_keys(to, keys);
    }

    fn take_keys(&mut self, to: usize, keys: usize) {
        let Some(from) = self.replicas[to].sync.as_ref().map(|sync| sync.from) else { return };
        if !self.may_serve(from, to) {
            self.counts.cuts += 1;
            self.replicas[to].sync = None;
            return;
        }
        self.replicas[from].before_shipping(true);
        let wall = self.wall(to);
        let source = self.replicas[from].state.clone();
        self.replicas[to].continue_sync(&source, keys, wall);
    }

    /// Adds a node, or removes one whose operations are all elsewhere.
    fn change_members(&mut self, at: usize) {
        let mut members = self.members.clone();
        members.version += 1;
        let leaver = &self.replicas[at];
        // Another replica must have flushed its operations: it cannot be asked again.
        let successor = self.replicas.iter().position(|other| {
            other.actor != leaver.actor
                && !other.retired
                && other.state.head.vector.includes(&leaver.state.head.vector)
        });
        let staying = self.replicas.iter().filter(|replica| !replica.retired).count();
        if self.rng.bool() && self.replicas.len() < 6 {
            let node = self.replicas.len() as u64 + 1;
            members.all.insert(Member { node, short_incarnation: 7 });
            self.counts.joined += 1;
            let replica = Replica::new(node, members.clone(), self.drift_ms, self.broken);
            if self.broken != BrokenRule::WritesWhileJoining {
                self.joining.insert(self.replicas.len(), Goals::default());
            }
            self.replicas.push(replica);
            self.skew.push(self.rng.u64(..40));
        } else if let (Some(successor), true, false) = (successor, staying > 2, leaver.retired) {
            members.all.remove(&leaver.actor.into());
            self.replicas[successor].flush();
            self.counts.left += 1;
            self.replicas[at].retired = true;
        } else {
            return;
        }
        self.members = members;
    }

    /// Returns the nodes that are members at the end.
    pub fn staying(&self) -> Vec<usize> {
        (0..self.replicas.len()).filter(|at| !self.replicas[*at].retired).collect()
    }

    /// Lets every replica receive everything.
    fn heal(&mut self) {
        let staying = self.staying();
        let members = self.members.clone();
        for at in &staying {
            self.learn(*at, &members);
            if self.replicas[*at].sync.is_some() && self.rng.bool() {
                self.counts.cuts += 1;
                self.replicas[*at].sync = None;
            }
        }
        for at in &staying {
            self.take_keys(*at, usize::MAX);
        }
        for round in 0..4 {
            for at in &staying {
                self.replicas[*at].flush();
                if round > 2 && self.tracks_removals {
                    self.joining.clear();
                    self.settle(*at);
                }
                if round > 0 {
                    self.acknowledge(*at);
                }
            }
            for _ in 0..3 {
                for to in &staying {
                    for from in &staying {
                        self.exchange(*from, *to);
                    }
                }
            }
        }
        for at in staying {
            let new = self.replicas[at].settle_losses();
            self.finals.extend(new);
        }
    }

    fn exchange(&mut self, from: usize, to: usize) {
        if !self.may_serve(from, to) {
            return;
        }
        self.replicas[from].flush();
        if self.reaches_back(from, to) {
            self.stream(from, to, usize::MAX, true);
        } else {
            self.counts.syncs += 1;
            self.begin_sync(from, to, true);
            self.take_keys(to, usize::MAX);
        }
    }
}
