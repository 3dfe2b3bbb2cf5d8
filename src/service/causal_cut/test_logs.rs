//! Random logs of overlapping transactions, batches and single writes that respect their locks.
//!
//! There are four slots in three groups. A key is a number and a slot; its value numbers the transaction or batch.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::cursor::SnapshotPosition;
use crate::replica_read::{
    ChangesResponse, ReplicaQuery, ReplicaReadError, ReplicaReader, ReplicaResponse,
};
use crate::testing::World;
use tetrarch_model::control_record::{
    CHANGE_TXN_CONTROL, DecidedPart, TxnControlRecord, control_key,
};
use tetrarch_model::{GroupId, NamespaceId, Slot, SlotRange, data_key};
use tetrarch_placement::{Catalog, Lineage};
use tetrarch_runtime::{Instant, boxed};
use tetrarch_storage::state::Change;

pub(crate) const NAMESPACE: NamespaceId = NamespaceId(1);

/// The index after which the children of the split begin.
const CHILD_START: u64 = 100_000;

type Key = (u8, Slot);

#[derive(Debug)]
pub(crate) struct TestLogs {
    pub(crate) catalog: Catalog,
    pub(crate) changes: BTreeMap<GroupId, Vec<Change>>,
    /// The last index of each present group.
    pub(crate) end: SnapshotPosition,
    /// What `end` was after each step.
    pub(crate) instants: Vec<SnapshotPosition>,
    /// The number of queries.
    pub(crate) reads: AtomicUsize,
    open: Vec<Open>,
}

#[derive(Debug)]
struct Open {
    value: Bytes,
    primary: Key,
    members: u8,
    unprepared: Vec<Key>,
    /// One for each finish that is still to come.
    intents: Vec<(Key, u64)>,
    decided_at: Option<u64>,
}

fn slots(first: u16, last: u16) -> SlotRange {
    SlotRange { first: Slot::new(first).unwrap(), last: Slot::new(last).unwrap() }
}

impl TestLogs {
    pub(crate) fn new() -> Self {
        let mut catalog = World::new().catalog.borrow().as_deref().unwrap().clone();
        catalog.groups.retain(|group, _| group.0 <= 3);
        for (group, range) in [(1, slots(0, 1)), (2, slots(2, 2)), (3, slots(3, 3))] {
            catalog.groups.get_mut(&GroupId(group)).unwrap().ranges = vec![range];
        }
        let end: SnapshotPosition = (1..=3).map(|group| (GroupId(group), 0)).collect();
        let (changes, instants, reads) = (BTreeMap::new(), vec![end.clone()], AtomicUsize::new(0));
        Self { catalog, changes, end, instants, reads, open: Vec::new() }
    }

    /// Makes so many steps with several open transactions, and then finishes these.
    pub(crate) fn run(&mut self, rng: &mut fastrand::Rng, steps: usize) {
        let until = self.instants.len() + steps;
        while self.instants.len() < until || !self.open.is_empty() {
            if self.instants.len() < until && self.open.len() < 4 {
                self.begin(rng);
            }
            // The oldest transaction is slow.
            let chosen = rng.usize(..self.open.len()).max(rng.usize(..self.open.len()));
            self.advance(chosen, rng);
            self.instants.push(self.end.clone());
        }
    }

    /// Replaces group 1 by the groups 4 and 5.
    pub(crate) fn split(&mut self) {
        let parent = self.catalog.groups.remove(&GroupId(1)).unwrap();
        let seal = self.end.remove(&GroupId(1)).unwrap() + 1;
        let mut children = BTreeMap::new();
        for (child, range) in [(GroupId(4), slots(0, 0)), (GroupId(5), slots(1, 1))] {
            self.catalog.groups.entry(child).or_insert_with(|| parent.clone()).ranges = vec![range];
            self.end.insert(child, CHILD_START);
            children.insert(child, (range, CHILD_START));
        }
        let parents = [(GroupId(1), (parent, seal))].into();
        self.catalog.resharding.lineage.push(Lineage { id: 1, parents, children });
    }

    /// Returns all changes of keys.
    pub(crate) fn writes(&self) -> impl Iterator<Item = (GroupId, &Change)> {
        let all = self.changes.iter().flat_map(|(group, all)| all.iter().map(|it| (*group, it)));
        all.filter(|(_, change)| !change.is_control_record())
    }

    /// Returns the changes of some entries of a group, within bounds.
    pub(crate) fn read(
        &self,
        group: GroupId,
        (after, up_to): (u64, u64),
        (from, to): &(Bytes, Bytes),
    ) -> Vec<Change> {
        let all = self.changes.get(&group).map_or(&[][..], Vec::as_slice);
        let later = all[all.partition_point(|it| it.index <= after)..].iter();
        let entries = later.take_while(|it| it.index <= up_to);
        entries.filter(|it| *from <= it.key && it.key < *to).cloned().collect()
    }

    /// Begins a transaction in one to three groups, unless one of its keys is in use.
    fn begin(&mut self, rng: &mut fastrand::Rng) {
        let key = |_| (rng.u8(0..4), Slot::new(rng.u16(0..4)).unwrap());
        let mut keys: Vec<Key> = (0..3).map(key).collect();
        keys.sort_unstable_by_key(|(_, slot)| *slot);
        keys.dedup_by_key(|(_, slot)| self.catalog.group_of(*slot));
        let is_in_use = self.open.iter().any(|open| {
            (open.decided_at.is_none() && keys.contains(&open.primary))
                || open.unprepared.iter().any(|key| keys.contains(key))
                || open.intents.iter().any(|(key, _)| keys.contains(key))
        });
        if !is_in_use {
            let (value, primary) = (self.instants.len().to_string().into(), keys.remove(0));
            let (members, intents) = (if rng.u8(0..4) == 0 { 2 } else { 1 }, Vec::new());
            self.open.push(Open {
                value,
                primary,
                members,
                unprepared: keys,
                intents,
                decided_at: None,
            });
        }
    }

    /// Appends the next entry of a transaction.
    fn advance(&mut self, chosen: usize, rng: &mut fastrand::Rng) {
        let Open { primary, members, decided_at, .. } = self.open[chosen];
        let value = self.open[chosen].value.clone();
        let intents = |key: Key, index: u64| vec![(key, index); usize::from(members)];
        if let Some(key) = self.open[chosen].unprepared.pop() {
            let (_, index) = self.append(key);
            self.open[chosen].intents.extend(intents(key, index));
        } else if decided_at.is_none() {
            let entry = self.append(primary);
            match members {
                1 => self.write(entry, primary, value),
                _ => self.open[chosen].intents.extend(intents(primary, entry.1)),
            }
            self.open[chosen].decided_at = Some(entry.1);
            let part =
                |it: &(Key, u64)| DecidedPart { slot: it.0.1, intent: it.1, finishes: members };
            let mut parts: Vec<_> = self.open[chosen].intents.iter().map(part).collect();
            parts.dedup();
            if !parts.is_empty() {
                self.mark(entry, |open_from| TxnControlRecord::Decided {
                    at_ms: 0,
                    open_from,
                    parts,
                });
            }
        } else {
            let next = rng.usize(..self.open[chosen].intents.len());
            let (key, intent) = self.open[chosen].intents.remove(next);
            let (entry, primary) = (self.append(key), primary.1);
            self.write(entry, key, value);
            self.mark(entry, |open_from| TxnControlRecord::Finished {
                at_ms: 0,
                open_from,
                primary,
                intent,
                decided_at,
                is_recorded: true,
            });
        }
        self.open.retain(|open| open.decided_at.is_none() || !open.intents.is_empty());
    }

    fn append(&mut self, (_, slot): Key) -> (GroupId, u64) {
        let group = self.catalog.group_of(slot).unwrap();
        *self.end.get_mut(&group).unwrap() += 1;
        (group, self.end[&group])
    }

    /// Writes two rows for a key.
    fn write(&mut self, (group, index): (GroupId, u64), (number, slot): Key, value: Bytes) {
        for (seq, after) in [(0, Some(value.clone())), (1, Some(value))] {
            let key = data_key(NAMESPACE, format!("{number}/{}/{seq}", u16::from(slot)).as_bytes());
            let change = Change { index, seq, key, before: None, after, change_kind: 0 };
            self.changes.entry(group).or_default().push(change);
        }
    }

    fn mark(&mut self, (group, index): (GroupId, u64), mark: impl FnOnce(u64) -> TxnControlRecord) {
        let intents = self.open.iter().flat_map(|open| &open.intents);
        let own = intents.filter(|((_, slot), _)| self.catalog.group_of(*slot) == Some(group));
        let before = Some(mark(own.map(|(_, intent)| *intent).fold(index, u64::min)).encode());
        let (key, change_kind) = (control_key(NAMESPACE), CHANGE_TXN_CONTROL);
        let change = Change { index, seq: 2, key, before, after: None, change_kind };
        self.changes.entry(group).or_default().push(change);
    }
}

#[boxed]
impl ReplicaReader for TestLogs {
    /// Returns two entries at a time.
    async fn query(
        &self,
        group: GroupId,
        query: ReplicaQuery,
        _: Instant,
    ) -> Result<ReplicaResponse, ReplicaReadError> {
        let ReplicaQuery::Changes(query) = query else { panic!("only changes are read") };
        self.reads.fetch_add(1, Ordering::Relaxed);
        let upto = query.after + 2;
        let changes = self.read(group, (query.after, upto), &(query.from, query.to));
        Ok(ReplicaResponse::Changes(ChangesResponse { changes, floor: 0, upto, applied: upto }))
    }
}
