//! Checks the exact values of counters in a chain of three clusters, whose imports may be arbitrarily late.
//!
//! A history adds to and deletes a counter and a counter in a map. Clusters exchange operations or rows, nodes restart,
//! and a removed node's last writes are imported only at the end. A restored cluster is the same as a link whose first
//! import in one direction is late. In every other history, some imports are in the old format, which has no records
//! of resets.
//!
//! Promises: the same seed gives the same history. The oracle uses only what each client's node knew.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tetrarch::model::eventual::{
    Cell, Dot, FieldChange, FieldEdit, FieldKind, KeyChange, KeyWrite, Member, Members, Op, OpKind,
    Vector,
};

use super::counters::Writes;
use super::replica::{Replica, State};
use super::rules::BrokenRule;
use super::writes::type_of;

/// A counter, and a map with one counter.
const KEYS: [&[u8]; 2] = [b"c", b"d"];
const CLUSTERS: usize = 3;
const CLUSTER_NODES: usize = 2;
const NODES: usize = CLUSTERS * CLUSTER_NODES;
const STEPS: u64 = 150;
const HISTORIES: u64 = 150;

struct Chain {
    replicas: Vec<Replica>,
    writes: BTreeMap<&'static [u8], Writes>,
    /// The records of resets that have been removed.
    reclaimed: u64,
    /// Whether imports may be in the old format.
    has_old_tools: bool,
    old_imports: u64,
    /// Whether a node has imported writes of its own cluster after an import in the old format. Its copy of a reset may
    /// then lack the record, and replace the original by a state sync. The replicas must still agree.
    may_lack_records: bool,
    now: u64,
    rng: fastrand::Rng,
}

fn nodes_of(cluster: usize) -> std::ops::Range<usize> {
    cluster * CLUSTER_NODES..(cluster + 1) * CLUSTER_NODES
}

impl Chain {
    fn new(seed: u64) -> Self {
        let member = |at: usize| Member { node: at as u64 + 1, short_incarnation: 7 };
        let replica = |at: usize| {
            let all = nodes_of(at / CLUSTER_NODES).map(member).collect();
            let mut replica =
                Replica::new(member(at).node, Members { version: 1, all }, 5, BrokenRule::Nothing);
            replica.records_resets = true;
            replica
        };
        Self {
            replicas: (0..NODES).map(replica).collect(),
            writes: BTreeMap::new(),
            reclaimed: 0,
            has_old_tools: seed % 2 == 1,
            old_imports: 0,
            may_lack_records: false,
            now: 0,
            rng: fastrand::Rng::with_seed(seed),
        }
    }

    fn step(&mut self) {
        self.now += 1;
        let at = self.rng.usize(..NODES);
        let cluster = at / CLUSTER_NODES;
        if self.replicas[at].retired {
            return;
        }
        match self.rng.u8(..40) {
            0..=11 => self.write(at, false),
            12..=15 => self.write(at, true),
            16..=21 => self.replicate(cluster),
            22..=27 => self.settle(cluster),
            28..=35 => {
                let from = self.rng.usize(..NODES);
                if cluster.abs_diff(from / CLUSTER_NODES) == 1 && !self.replicas[from].retired {
                    self.transfer(from, at, true);
                }
            }
            36..=37 => self.replicas[at].truncate(usize::MAX),
            38 => {
                self.replicas[at].flush();
                self.replicas[at].crash();
            }
            _ if self.staying(cluster).len() > 1 && self.rng.bool() => self.remove(at),
            _ => {}
        }
    }

    fn staying(&self, cluster: usize) -> Vec<usize> {
        nodes_of(cluster).filter(|at| !self.replicas[*at].retired).collect()
    }

    /// Removes a node from its cluster, although it may have writes that no other node has.
    fn remove(&mut self, at: usize) {
        let mut members = self.replicas[at].members.clone();
        members.version += 1;
        members.all.remove(&self.replicas[at].actor.into());
        self.replicas[at].retired = true;
        for other in self.staying(at / CLUSTER_NODES) {
            self.replicas[other].learn(&members);
        }
    }

    fn write(&mut self, at: usize, is_deletion: bool) {
        let key = KEYS[self.rng.usize(..KEYS.len())];
        let by = self.rng.i64(1..1_000);
        let change = match (is_deletion, key) {
            (true, _) => KeyChange::Delete,
            (false, b"c") => KeyChange::Add(by),
            (false, _) => {
                let path = vec![Bytes::from_static(b"n")];
                KeyChange::Fields(vec![FieldChange { path, edit: FieldEdit::Add(by) }])
            }
        };
        let write = KeyWrite {
            key: Bytes::from_static(key),
            change,
            context: None,
            idempotency_key: None,
            value_bytes_max: 1_000,
        };
        let replica = &mut self.replicas[at];
        let op = replica.write(type_of(key), &write, self.now).expect("the write is valid");
        let writes = self.writes.entry(key).or_default();
        if is_deletion {
            writes.deletions.push(replica.state.head.vector.clone());
        } else {
            writes.additions.push((op.dot, by));
        }
    }

    /// Gives a replica all that another has: as operations if the log reaches back, and otherwise as rows.
    fn transfer(&mut self, from: usize, to: usize, is_import: bool) {
        let mut source = self.replicas[from].state.clone();
        if is_import && self.has_old_tools && self.rng.bool() {
            if !source.drop_reset_records() {
                return;
            }
            self.old_imports += 1;
        }
        if is_import && self.old_imports > 0 {
            self.may_lack_records |= self.lacks_own_writes(to, &source.head.vector);
        }
        let reader = &mut self.replicas[to];
        if reader.state.head.vector.includes(&source.base) {
            for op in &source.ops {
                assert!(reader.receive(op, self.now, true), "{} follows in the log", op.dot);
            }
            return;
        }
        if is_import {
            lend_resets(&reader.state, &mut source);
        }
        reader.begin_sync(from, &source, true);
        reader.continue_sync(&source, usize::MAX, self.now);
    }

    /// Returns whether a vector has writes of a replica's cluster that the replica lacks.
    fn lacks_own_writes(&self, at: usize, vector: &Vector) -> bool {
        let known = &self.replicas[at].state.head.vector;
        let own_nodes: Vec<u64> =
            nodes_of(at / CLUSTER_NODES).map(|at| self.replicas[at].actor.node).collect();
        vector
            .0
            .iter()
            .any(|(actor, last)| own_nodes.contains(&actor.node) && known.of(*actor) < *last)
    }

    fn replicate(&mut self, cluster: usize) {
        if let [one, other] = self.staying(cluster)[..] {
            self.transfer(one, other, false);
            self.transfer(other, one, false);
        }
    }

    /// Lets a cluster acknowledge all that it has, and remove the records that it takes for needless.
    fn settle(&mut self, cluster: usize) {
        self.replicate(cluster);
        for at in self.staying(cluster) {
            self.replicas[at].acknowledge(self.now);
        }
        self.replicate(cluster);
        for at in self.staying(cluster) {
            let ops = self.replicas[at].remove_markers(self.now);
            self.reclaimed += ops.iter().filter(|op| !puts_record(op)).count() as u64;
        }
    }

    /// Imports the writes of removed nodes, and bridges the clusters until all have everything.
    fn heal(&mut self) {
        self.has_old_tools = false;
        for at in 0..NODES {
            if self.replicas[at].retired {
                self.transfer(at, self.staying(at / CLUSTER_NODES)[0], true);
            }
        }
        for round in 0..4 {
            for cluster in 0..CLUSTERS {
                if round > 0 {
                    self.settle(cluster);
                }
                self.replicate(cluster);
            }
            for (from, to) in [(0, 1), (1, 2), (2, 1), (1, 0)] {
                self.transfer(self.staying(from)[0], self.staying(to)[0], true);
                self.replicate(to);
            }
        }
    }

    /// Returns the first difference from the oracle.
    fn check(&self) -> Result<(), String> {
        let (removed, staying): (Vec<&Replica>, Vec<&Replica>) =
            self.replicas.iter().partition(|replica| replica.retired);
        let removed: BTreeSet<u64> = removed.iter().map(|replica| replica.actor.node).collect();
        for replica in &staying {
            let (node, state) = (replica.actor.node, &replica.state);
            // The digests of losses include unused records, which the old format drops for good.
            if self.old_imports == 0 && state.sums != staying[0].state.sums {
                return Err(format!("the digests of node {node} differ from those of the first"));
            }
            for (key, writes) in &self.writes {
                let cell = counter_of(state, key);
                let expected = if self.may_lack_records {
                    counter_of(&staying[0].state, key).sum()
                } else {
                    writes.value().map(i128::from)
                };
                if cell.sum() != expected {
                    return Err(format!("node {node} has {:?}, not {expected:?}", cell.sum()));
                }
                let is_removed = |(seen, _): &(Dot, i64)| removed.contains(&seen.actor.node);
                if cell.unused_resets().any(|(_, reset)| !reset.subtotals.iter().any(is_removed)) {
                    return Err(format!("node {node} keeps a needless record: {cell:?}"));
                }
            }
        }
        let mut all = Vector::default();
        self.replicas.iter().for_each(|replica| all.join(&replica.state.head.vector));
        assert_eq!(staying[0].state.head.vector, all, "the oracle counts every write");
        Ok(())
    }
}

/// Returns whether an operation puts the record of a reset.
fn puts_record(op: &Op) -> bool {
    let OpKind::Write { changes, .. } = &op.kind else { return false };
    changes.iter().filter_map(|change| change.put.as_ref()).any(|put| put.content.reset().is_some())
}

fn counter_of(state: &State, key: &[u8]) -> Cell {
    let counter = state.fields(key).into_iter().find(|(field, _)| field.kind == FieldKind::Counter);
    counter.map(|(_, cell)| cell).unwrap_or_default()
}

/// Prepares the rows of an import as a shard does.
fn lend_resets(mine: &State, imported: &mut State) {
    for (key, fields) in &mine.cells {
        let theirs = imported.cells.entry(key.clone()).or_default();
        for (field, cell) in fields {
            let lent = cell.lend_resets(theirs.remove(field));
            theirs.extend(lent.map(|lent| (field.clone(), lent)));
        }
    }
}

/// Runs a history. Returns the numbers of records that were removed before the end, and of imports in the old format.
fn run(seed: u64) -> Result<(u64, u64), String> {
    let mut chain = Chain::new(seed);
    for _ in 0..STEPS {
        chain.step();
    }
    let reclaimed = chain.reclaimed;
    chain.heal();
    chain.check().map(|()| (reclaimed, chain.old_imports))
}

#[test]
fn counters_are_exact_however_late_an_import_is() {
    let mut reclaimed = 0;
    let mut old_imports = 0;
    for seed in 0..tetrarch_testkit::number(super::HISTORIES, HISTORIES) {
        let counts = run(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        reclaimed += counts.0;
        old_imports += counts.1;
    }
    assert!(old_imports > 0, "no import was in the old format");
    assert!(reclaimed > 0, "no record was removed while writes were on their way");
}
