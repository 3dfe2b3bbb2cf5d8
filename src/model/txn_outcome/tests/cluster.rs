//! The groups of a cluster in memory, with what its nodes do: route requests, reshard, and switch the mode.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::*;
use crate::apply::reshard::Exporter;
use crate::apply::tests::in_format;
use crate::inherited::{self, InheritedChange, InheritedRecord};
use crate::records::{GROUP_COUNTS_KEY, Origins};
use crate::reshard::{BASE_DISTANCE, Import, MovedRow, Reshard};
use crate::rows::LARGE_REPLY;
use crate::transaction::{Commit, Prepare, Settle, TxnId, TxnPart, TxnStatus, Vote};
use crate::{
    Action, Command, GroupId, MetadataCache, NamespaceId, NamespaceSpec, NodeId, Request,
    RequestFacts, ScopedIdempotencyKey, SlotRange, Txn, TxnOp, View, ViewError, WriteOp,
};

pub(super) const SLOTS: u8 = 12;

#[derive(Debug, Default)]
struct Group {
    rows: BTreeMap<Bytes, Bytes>,
    index: u64,
}

impl View for Group {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        Ok(self.rows.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        let rows = self.rows.range(Bytes::copy_from_slice(from)..Bytes::copy_from_slice(to));
        Ok(rows.take(limit).map(|(key, row)| (key.clone(), row.clone())).collect())
    }
}

impl Group {
    fn run(&mut self, command: &Command) -> Reply {
        self.index += 1;
        let mut cache = MetadataCache::default();
        let outcome = crate::apply(&mut cache, self, self.index, command).unwrap();
        for effect in outcome.effects.into_iter().chain(cache.flush()) {
            match effect.value {
                Some(row) => self.rows.insert(effect.key, row),
                None => self.rows.remove(&effect.key),
            };
        }
        Reply::decode(&outcome.reply.encode()).unwrap()
    }

    fn origins(&self) -> Origins {
        Origins::decode(self.rows.get(GROUP_COUNTS_KEY)).unwrap()
    }

    /// Returns the record with which the group has just answered, if it has.
    fn stored(&self, reply: &Reply) -> Option<StoredPart> {
        let (index, reply) = match reply {
            Reply::Replayed { index, reply } => (*index, &**reply),
            Reply::ResultNotKept { index, .. } | Reply::ResultDropped { index, .. } => {
                (*index, reply)
            }
            _ => return None,
        };
        let is_own = self.origins().is_own(index);
        (index != self.index).then(|| StoredPart { reply: reply.clone(), is_own })
    }
}

/// The idempotency key of a request.
#[derive(Clone, Debug)]
pub(super) struct Key {
    pub(super) key: Bytes,
    pub(super) fingerprint: [u8; 16],
    pub(super) user: Option<Bytes>,
}

/// What a client is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Executed(Reply),
    Replayed(Reply),
    NotKept(Option<bool>),
    Mismatch,
}

#[derive(Debug)]
pub(super) struct Cluster {
    groups: Vec<(SlotRange, Group)>,
    system: Group,
    namespace: u8,
    transactions: u128,
    /// The format of the catalog.
    pub(super) format: u64,
}

/// Returns the ranges that begin at slot 0 and at these slots.
fn ranges(firsts: &[u8]) -> Vec<SlotRange> {
    let slot = |number: u8| Slot::new(number.into()).unwrap();
    let bounds = [&[0], firsts, &[SLOTS]].concat();
    bounds.windows(2).map(|two| SlotRange { first: slot(two[0]), last: slot(two[1] - 1) }).collect()
}

fn shape(txn: &Txn) -> TxnShape {
    let of_step = |step: &TxnOp| match step {
        TxnOp::Get { slot, .. } => (*slot, StepKind::Get),
        TxnOp::Write(op) if op.op == WriteOp::Delete => (op.slot, StepKind::Delete),
        TxnOp::Write(op) => (op.slot, StepKind::Set),
    };
    let [then, or_else] = [&txn.then, &txn.or_else].map(|all| all.iter().map(of_step).collect());
    TxnShape { has_tests: !txn.compare.is_empty(), then, or_else }
}

impl Cluster {
    pub(super) fn new(firsts: &[u8], format: u64) -> Self {
        let founded = |range| {
            let mut group = Group::default();
            group.run(&Command::SetOwnership { ranges: vec![range], epoch: 1 });
            (range, group)
        };
        let groups = ranges(firsts).into_iter().map(founded).collect();
        Self { groups, system: Group::default(), namespace: 1, transactions: 0, format }
    }

    pub(super) fn space(&self) -> NamespaceSpec {
        let id = NamespaceId(self.namespace.into());
        NamespaceSpec { id, ordered: false, recorded: false, quota: None, value_bytes_max: 1 << 20 }
    }

    /// Returns the slot of a key, which depends on its first byte and the namespace.
    pub(super) fn slot(&self, key: &[u8]) -> Slot {
        let first = u16::from(key.first().copied().unwrap_or(0));
        Slot::new((first + 5 * u16::from(self.namespace - 1)) % u16::from(SLOTS)).unwrap()
    }

    fn group(&mut self, slot: Slot) -> &mut Group {
        &mut self.groups.iter_mut().find(|(range, _)| range.contains(slot)).unwrap().1
    }

    /// Returns the reply of a group, and the record by which it has answered.
    pub(super) fn propose(
        &mut self,
        slot: Slot,
        action: Action,
        key: Option<&Key>,
    ) -> (Reply, Option<StoredPart>) {
        let space = self.space().id;
        let scoped = |it: &Key| ScopedIdempotencyKey {
            space,
            key: it.key.clone(),
            fingerprint: it.fingerprint,
        };
        let request = Request { epoch: 1, at_ms: 0, idempotency_key: key.map(scoped), action };
        let user = key.and_then(|key| key.user.clone());
        let facts = RequestFacts { user, known_index: u64::MAX, ..RequestFacts::default() };
        let mut command = Command::for_request(request, slot, facts);
        if self.format < 4 {
            command = in_format(self.format, command);
        }
        let group = self.group(slot);
        let reply = group.run(&command);
        let stored = group.stored(&reply);
        (reply, stored)
    }

    /// Sends a write of one or several keys of one slot.
    pub(super) fn write(&mut self, slot: Slot, action: Action, key: &Key) -> Answer {
        if let Some(evidence) = self.inherited(key) {
            return Answer::NotKept(Some(evidence.changed));
        }
        match self.propose(slot, action, Some(key)) {
            (Reply::IdempotencyMismatch, _) => Answer::Mismatch,
            (Reply::Replayed { reply, .. }, _) => Answer::Replayed(*reply),
            (reply, Some(_)) => Answer::NotKept(Evidence::of(&reply, true).map(|it| it.changed)),
            (reply, None) => Answer::Executed(reply),
        }
    }

    /// Returns the part of each group with its lowest slot, in the order of these slots.
    pub(super) fn parts(&self, txn: &Txn) -> Vec<(Slot, TxnPart)> {
        let of_range = |(range, _): &(SlotRange, Group)| {
            let steps = |all: &[TxnOp]| -> (Vec<u8>, Vec<TxnOp>) {
                (0..).zip(all.to_vec()).filter(|(_, step)| range.contains(step.slot())).unzip()
            };
            let ((at_then, then), (at_else, or_else)) = (steps(&txn.then), steps(&txn.or_else));
            let compare =
                txn.compare.iter().filter(|it| range.contains(it.slot)).cloned().collect();
            let txn = Txn { compare, then, or_else };
            let lowest = txn.keys().map(|key| self.slot(key)).min()?;
            let (id, coordinator) = (TxnId(self.transactions.to_be_bytes()), NodeId(1));
            Some((lowest, TxnPart { id, coordinator, txn, positions: [at_then, at_else] }))
        };
        self.groups.iter().filter_map(of_range).collect()
    }

    /// Sends a transaction.
    pub(super) fn txn(&mut self, txn: &Txn, key: &Key) -> Answer {
        if let Some(evidence) = self.inherited(key) {
            return Answer::NotKept(evidence.took_effect(&shape(txn)));
        }
        self.transactions += 1;
        let parts = self.parts(txn);
        let (reply, records) = match &parts[..] {
            [(slot, _)] => {
                let (reply, record) =
                    self.propose(*slot, Action::Txn(self.space(), txn.clone()), Some(key));
                (reply, vec![record])
            }
            _ => self.across_groups(&parts, key),
        };
        match (assemble(&shape(txn), &records), reply) {
            (Some(Assembled::Result(reply)), _) => Answer::Replayed(Reply::Txn(reply)),
            (Some(Assembled::NotKept(changed)), _) => Answer::NotKept(changed),
            (None, reply @ Reply::Txn(_)) => Answer::Executed(reply),
            (None, _) => Answer::Mismatch,
        }
    }

    /// Returns the reply of the primary, with all results if it has committed, and the records of all groups.
    fn across_groups(
        &mut self,
        parts: &[(Slot, TxnPart)],
        key: &Key,
    ) -> (Reply, Vec<Option<StoredPart>>) {
        let ((primary, own), others) = parts.split_first().unwrap();
        let (space, id) = (self.space(), own.id);
        let (mut sum, mut intents, mut records) = (Some(Vote::default()), Vec::new(), Vec::new());
        for (slot, part) in others {
            let prepare = Prepare { part: part.clone(), primary: *primary, waits: false };
            let (reply, record) =
                self.propose(*slot, Action::Prepare(space, prepare.into()), Some(key));
            records.push(record);
            if let Reply::TxnStatus(TxnStatus::Prepared { intent, vote }) = reply {
                sum.iter_mut().for_each(|sum| sum.add(vote.clone()));
                intents.push((*slot, intent));
            } else {
                sum = None;
            }
        }
        let (part, known_index, forget) = (own.clone(), u64::MAX, Vec::new());
        let commit = Commit { part, known_index, vote: sum, intents: intents.clone(), forget };
        let (mut reply, record) =
            self.propose(*primary, Action::Commit(space, commit.into()), Some(key));
        records.insert(0, record);
        if let Reply::Txn(TxnReply { succeeded, results, failed: None, .. }) = &mut reply {
            let positions = |part: &TxnPart| part.positions[usize::from(!*succeeded)].clone();
            let mut all: BTreeMap<_, _> = positions(own).into_iter().zip(results.clone()).collect();
            for (&(slot, intent), (_, part)) in intents.iter().zip(others) {
                let finish = Settle::Finish { id, intent, outcome: (*succeeded).into() };
                let done = self.group(slot).run(&Command::Settle(finish));
                all.extend(positions(part).into_iter().zip(done.key_replies().to_vec()));
            }
            *results = all.into_values().collect();
        }
        for (slot, _) in intents {
            self.group(slot).run(&Command::Settle(Settle::Release(id)));
        }
        (reply, records)
    }

    /// Replaces all groups. The parents send their rows in the order of `order`, and some of them twice.
    pub(super) fn reshard(&mut self, firsts: &[u8], order: impl Fn() -> u64) {
        let base = self.groups.iter().map(|(_, group)| group.index).max().unwrap() + BASE_DISTANCE;
        let child = |range| (range, Group { index: base, ..Group::default() });
        let mut children: Vec<_> = ranges(firsts).into_iter().map(child).collect();
        let mut parents = std::mem::take(&mut self.groups);
        parents.sort_by_cached_key(|_| order());
        let locate = |id, key: &[u8]| (id == self.space().id).then(|| (self.slot(key), false));
        for (parent, (_, view)) in (0..).zip(&parents) {
            let exporter = Exporter {
                view,
                locate: &locate,
                allows_records_v3: self.format >= 4,
                copy_clock: None,
            };
            for sequence in 0..=order() % 2 {
                let mut lists: Vec<_> = children.iter().map(|(it, _)| (*it, Vec::new())).collect();
                for (key, row) in &view.rows {
                    exporter.add(key, Some(row), &mut lists).unwrap();
                }
                for ((_, child), (_, rows)) in children.iter_mut().zip(lists) {
                    let import = Import {
                        parent: GroupId(parent),
                        copier: 1,
                        sequence,
                        rows,
                        summary: None,
                    };
                    let is_version_3 = |row: &MovedRow| matches!(row, MovedRow::RecordV3(..));
                    assert!(self.format >= 4 || !import.rows.iter().any(is_version_3));
                    child.run(&Command::Reshard(Reshard::Import(import.into())));
                }
            }
        }
        for (range, child) in &mut children {
            child.run(&Command::SetOwnership { ranges: vec![*range], epoch: 1 });
        }
        self.groups = children;
    }

    /// Removes the large replies, as newer ones would.
    pub(super) fn drop_large_replies(&mut self) {
        for (_, group) in &mut self.groups {
            group.rows.retain(|key, _| key[0] != LARGE_REPLY);
        }
    }

    /// Replaces the namespace by an empty one that inherits its records.
    pub(super) fn switch(&mut self) {
        let (from, mut records) = (self.space().id, Vec::new());
        for (_, group) in &self.groups {
            let is_of_namespace = |key: &Bytes| key.get(1..9) == Some(&from.0.to_be_bytes());
            for (key, row) in group.rows.iter().filter(|(key, _)| is_of_namespace(key)) {
                records.extend(InheritedRecord::of_group(key, row, &group.origins()).unwrap());
            }
        }
        self.namespace += 1;
        let namespace = self.space().id;
        self.system.run(&Command::Inherited(InheritedChange::Add { namespace, from, records }));
    }

    /// Returns what the inherited records say of a request, if they have it.
    fn inherited(&self, key: &Key) -> Option<Evidence> {
        let changes_at = |hash: &[u8]| -> Vec<bool> {
            let rows =
                (2..=self.namespace).map(|id| inherited::row_key(NamespaceId(id.into()), hash));
            let all = rows.flat_map(|row| inherited::requests(self.system.rows.get(&row)).unwrap());
            let own = all.filter(|it| it.fingerprint == inherited::shorten(&key.fingerprint));
            own.map(|it| it.changed).collect()
        };
        let mut parts = Vec::new();
        for hash in inherited::group_hashes(&key.key, key.fingerprint) {
            let plain = |changed| Evidence { changed, branch: None, is_complete: true };
            parts.extend(changes_at(&hash).into_iter().map(plain));
            let found =
                inherited::evidence_hashes(&hash).filter(|(at, _)| !changes_at(at).is_empty());
            parts.extend(found.map(|(_, evidence)| evidence));
        }
        parts.into_iter().reduce(Evidence::join)
    }
}
