//! Tests of seals and imports.

use std::collections::BTreeMap;

use super::*;
use crate::apply::tests::proposal;
use crate::apply::tests::ttl_index::{check_index, index_all};
use crate::command::{Action, Command, Maintenance, Request};
use crate::id::{GroupId, NamespaceId, Slot, SlotRange};
use crate::op::{KeyExpiry, KeyOp, LeaseOp, NamespaceSpec, Precondition, ReturnRow, WriteOp};
use crate::rejection::WriteRejection;
use crate::reply::KeyReply;
use crate::rows::{ATTACHED, DATA, FIGURES, LEASE};
use crate::transaction::{Settle, TxnId};
use crate::{ViewError, lease_key};

const BASE: u64 = 2 * BASE_DISTANCE;
const SLOTS: u16 = 12;

#[derive(Clone, Debug, Default)]
struct Group {
    rows: BTreeMap<Bytes, Bytes>,
    index: u64,
}

impl View for Group {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        Ok(self.rows.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        let rows = self.rows.iter().filter(|(key, _)| (from..to).contains(&&key[..]));
        Ok(rows.take(limit).map(|(key, row)| (key.clone(), row.clone())).collect())
    }
}

fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

fn range(first: u16, last: u16) -> SlotRange {
    SlotRange { first: slot(first), last: slot(last) }
}

impl Group {
    fn owning(range: SlotRange) -> Self {
        let mut group = Self::default();
        group.own(range, 1);
        group
    }

    fn own(&mut self, range: SlotRange, epoch: u64) {
        self.run(&Command::SetOwnership { ranges: vec![range], epoch });
    }

    /// Applies a command; returns its reply and the keys of the changed rows.
    fn run(&mut self, command: &Command) -> (Reply, Vec<Bytes>) {
        self.index += 1;
        let (command, mut cache) =
            (Command::decode(&command.encode()).unwrap(), MetadataCache::default());
        let Outcome { reply, effects, .. } =
            crate::apply(&mut cache, self, self.index, &command).unwrap();
        let changed =
            effects.iter().filter(|it| !it.is_control_record()).map(|it| it.key.clone()).collect();
        for effect in effects.into_iter().chain(cache.flush()) {
            match effect.value {
                Some(row) => self.rows.insert(effect.key, row),
                None => self.rows.remove(&effect.key),
            };
        }
        (Reply::decode(&reply.encode()).unwrap(), changed)
    }

    fn step(&mut self, step: Reshard) -> ReshardReply {
        let Reply::Reshard(reply) = self.run(&Command::Reshard(step)).0 else { panic!() };
        reply
    }

    fn of_kind(&self, kind: u8) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.rows.iter().filter(move |(key, _)| key[0] == kind)
    }
}

fn request(action: Action) -> Command {
    proposal(Request { epoch: 9, at_ms: 0, idempotency_key: None, action })
}

/// The first byte of a key is its slot.
fn write(key: [u8; 2], op: WriteOp) -> Command {
    let space = NamespaceSpec {
        id: NamespaceId(1),
        ordered: false,
        recorded: true,
        quota: None,
        value_bytes_max: 99,
    };
    let (slot, key) = (slot(key[0].into()), Bytes::copy_from_slice(&key));
    request(Action::Key(
        space,
        KeyOp { slot, key, precondition: Precondition::None, op, return_row: ReturnRow::Nothing },
    ))
}

fn put(key: [u8; 2], length: u64, expiry: KeyExpiry) -> Command {
    write(
        key,
        WriteOp::Put {
            value: vec![7; usize::try_from(length).unwrap()].into(),
            content_type: None,
            expiry,
        },
    )
}

fn is_owner(group: &mut Group) -> bool {
    !matches!(group.run(&put([0, 0], 1, KeyExpiry::None)).0, Reply::NotOwner { .. })
}

#[test]
fn only_an_unseal_of_its_operation_opens_a_sealed_parent() {
    let mut parent = Group::owning(range(0, 5));
    let seal = |operation| Reshard::Seal { operation, base: BASE };
    assert!(matches!(
        parent.step(Reshard::Seal { operation: 7, base: 2 }),
        ReshardReply::Refused(_)
    ));
    assert_eq!(
        [parent.step(seal(7)), parent.step(seal(7))],
        [ReshardReply::Sealed(3), ReshardReply::Sealed(3)]
    );
    parent.own(range(0, 5), 8);
    assert!(!is_owner(&mut parent), "a fence has unsealed the parent");
    parent.step(Reshard::Unseal { operation: 6 });
    assert!(!is_owner(&mut parent));
    for command in [
        Command::Settle(Settle::Resolve(TxnId([1; 16]))),
        Command::Maintenance(Maintenance::default()),
    ] {
        assert_eq!(parent.run(&command), (Reply::NotOwner { epoch: 8 }, Vec::new()));
    }
    parent.step(Reshard::Unseal { operation: 7 });
    assert!(matches!(parent.step(seal(7)), ReshardReply::Refused(_)) && is_owner(&mut parent));
    assert!(matches!(parent.step(seal(8)), ReshardReply::Sealed(_)));
}

#[test]
fn a_child_takes_the_imports_of_one_copier_in_their_order() {
    let mut child = Group { index: BASE, ..Group::default() };
    let import = |copier, sequence| {
        Reshard::Import(Box::new(Import {
            parent: GroupId(1),
            copier,
            sequence,
            rows: Vec::new(),
            summary: None,
        }))
    };
    for (copier, sequence, is_taken) in
        [(5, 1, false), (5, 0, true), (5, 0, true), (6, 0, false), (6, 1, false), (5, 1, true)]
    {
        assert_eq!(
            child.step(import(copier, sequence)) == ReshardReply::Done,
            is_taken,
            "{copier} {sequence}"
        );
    }
    child.own(range(0, 5), 1);
    assert_ne!(child.step(import(5, 2)), ReshardReply::Done);
}

/// Parents and children, with the copy of rows between them.
struct Copy {
    parents: Vec<(SlotRange, Group)>,
    children: Vec<(SlotRange, Group)>,
    sequences: [u64; 3],
    /// The time of each copy; `None` for a copier of catalog format 3.
    times_ms: [Option<u64>; 3],
}

impl Copy {
    fn send(&mut self, parent: usize, keys: &[Bytes], is_last: bool) {
        let locate = |_, key: &[u8]| Some((slot(key.first().copied().unwrap_or(0).into()), false));
        let view = &self.parents[parent].1;
        let time_ms = self.times_ms[parent];
        let clock = || time_ms.unwrap();
        let copy_clock = time_ms.map(|_| &clock as &dyn Fn() -> u64);
        let exporter = Exporter { view, locate: &locate, allows_records_v3: true, copy_clock };
        let mut lists: Vec<_> =
            self.children.iter().map(|(range, _)| (*range, Vec::new())).collect();
        for key in keys {
            exporter.add(key, view.rows.get(key), &mut lists).unwrap();
        }
        for ((range, child), (_, mut rows)) in self.children.iter_mut().zip(lists) {
            rows.extend(time_ms.filter(|_| is_last).map(MovedRow::CopyTime));
            let summary = is_last.then(|| exporter.summary(*range, 0).unwrap());
            let import = Import {
                parent: GroupId(parent as u64),
                copier: 1,
                sequence: self.sequences[parent],
                rows,
                summary,
            };
            assert!(!matches!(
                child.step(Reshard::Import(Box::new(import))),
                ReshardReply::Refused(_)
            ));
        }
        self.sequences[parent] += 1;
    }
}

/// Returns a random command and its slot.
fn any_command(rng: &tetrarch_runtime::Rng) -> (Slot, Command) {
    let number = |below: u16| u8::try_from(rng.below(below.into())).unwrap();
    let (key, id) = ([number(SLOTS), number(2)], LeaseId::new(slot((number(4) * 3).into()), 1));
    let command = match rng.below(8) {
        0 => return (id.slot(), request(Action::Lease(LeaseOp::Revoke { id }))),
        1 | 2 => return (id.slot(), request(Action::Lease(LeaseOp::Grant { id, ttl_ms: 5_000 }))),
        3 => write(key, WriteOp::Delete),
        4 => put(key, rng.below(9), KeyExpiry::Ttl(2_000)),
        5 => put(key, rng.below(9), KeyExpiry::None),
        _ => put(key, rng.below(9), KeyExpiry::Lease(id)),
    };
    (slot(key[0].into()), command)
}

#[test]
fn children_get_the_rows_of_parents_that_change_meanwhile() {
    for seed in 0..300 {
        let rng = tetrarch_runtime::Rng::seeded(tetrarch_testkit::seed() ^ seed);
        let parents =
            [range(0, 3), range(4, 7), range(8, 11)].map(|range| (range, Group::owning(range)));
        let children = [range(0, 5), range(6, 11)]
            .map(|range| (range, Group { index: BASE, ..Group::default() }));
        let mut copy = Copy {
            parents: parents.into(),
            children: children.into(),
            sequences: [0; 3],
            times_ms: [0; 3].map(|_| rng.below(3).checked_sub(1)),
        };
        let mut changed: [Vec<Bytes>; 3] = Default::default();
        for _ in 0..120 {
            let (slot, command) = any_command(&rng);
            let at = copy.parents.iter().position(|(range, _)| range.contains(slot)).unwrap();
            changed[at].extend(copy.parents[at].1.run(&command).1);
            if rng.below(8) == 0 {
                let parent = &mut copy.parents[at].1;
                changed[at].extend(parent.run(&index_all(parent, parent.index)).1);
            }
            // A copier sends a row as it is by then, and in any order.
            let keys: Vec<Bytes> = changed[at].extract_if(.., |_| rng.below(4) == 0).collect();
            copy.send(at, &keys, false);
        }
        for (at, keys) in changed.iter().enumerate() {
            copy.parents[at].1.step(Reshard::Seal { operation: 1, base: BASE });
            copy.send(at, keys, true);
        }
        check_rows(&copy, seed);
        check_leases(&mut copy, seed);
    }
}

#[test]
fn time_of_the_shortest_copy_counts_for_a_ttl() {
    for (other_ms, remaining_ms) in [(Some(30_000), 7_000), (Some(19_000), 8_000), (None, 27_000)] {
        let mut parents = [range(0, 5), range(6, 11)].map(|range| (range, Group::owning(range)));
        let first = &mut parents[0].1;
        first.run(&put([0, 0], 1, KeyExpiry::Ttl(30_000)));
        first.run(&index_all(first, 500));
        first.run(&index_all(first, 4_500));
        let keys: Vec<Bytes> = first.rows.keys().cloned().collect();
        let children = vec![(range(0, 11), Group { index: BASE, ..Group::default() })];
        let times_ms = [Some(1_000), other_ms, None];
        let mut copy = Copy { parents: parents.into(), children, sequences: [0; 3], times_ms };
        copy.send(0, &keys, false);
        copy.times_ms[0] = Some(20_000);
        copy.send(0, &[], true);
        copy.send(1, &[], true);
        let child = &copy.children[0].1;
        let time_ms = crate::ClockReading::read(child).unwrap().time_ms;
        assert_eq!(check_index(child)[0].deadline_ms - time_ms, remaining_ms);
    }
}

fn check_rows(copy: &Copy, seed: u64) {
    let all = |groups: &[(SlotRange, Group)], kind| -> BTreeMap<Bytes, Bytes> {
        groups
            .iter()
            .flat_map(|(_, group)| group.of_kind(kind))
            .map(|(key, row)| (key.clone(), row.clone()))
            .collect()
    };
    for kind in [DATA, ATTACHED] {
        assert_eq!(all(&copy.parents, kind), all(&copy.children, kind), "seed {seed}");
    }
    for (_, child) in &copy.children {
        let bytes: u64 = child
            .of_kind(DATA)
            .map(|(key, row)| cost(&key[9..], &Row::decode(row).unwrap().value))
            .sum();
        let usage = child
            .of_kind(FIGURES)
            .next()
            .map(|(_, row)| crate::NamespaceUsage::decode(row).unwrap());
        assert_eq!(
            usage.map_or((0, 0), |it| (it.keys, it.bytes)),
            (child.of_kind(DATA).count() as u64, bytes)
        );
        assert_eq!(
            MetadataCache::default().totals(child).unwrap().leases,
            child.of_kind(LEASE).count() as u64
        );
    }
}

fn check_leases(copy: &mut Copy, seed: u64) {
    let owned = |groups: &[(SlotRange, Group)]| -> BTreeMap<LeaseId, u64> {
        let all = groups.iter().flat_map(|(_, group)| crate::leases(group).unwrap());
        let indexed =
            groups.iter().flat_map(|(_, group)| check_index(group)).map(|it| (it.id, it.ttl_ms));
        all.filter(|lease| !lease.remote)
            .map(|lease| (lease.id, lease.ttl_ms))
            .chain(indexed)
            .collect()
    };
    assert_eq!(owned(&copy.parents), owned(&copy.children), "seed {seed}");
    for (range, child) in &mut copy.children {
        child.own(*range, 1);
        for lease in crate::leases(child).unwrap() {
            let (from, to) = crate::rows::attached_rows(lease.id);
            let keys = LeaseRow::decode(&child.rows[&lease_key(lease.id)]).unwrap().keys;
            assert_eq!(
                keys,
                child.scan(&from, &to, usize::MAX).unwrap().len() as u64,
                "seed {seed}"
            );
            if lease.remote && range.contains(lease.id.slot()) {
                let key = [u8::try_from(range.first.get()).unwrap(), 9];
                let refused = Reply::Key(KeyReply::Rejected(WriteRejection::NoLease(lease.id)));
                assert_eq!(child.run(&put(key, 1, KeyExpiry::Lease(lease.id))).0, refused);
            }
        }
    }
}
