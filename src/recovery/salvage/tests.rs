//! Applies random logs to whole and to damaged rows, and compares the results.

mod deletions;
mod floors;
mod intents;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use tetrarch_model::ttl_index::{IndexTtls, TtlStart, TtlSummary};
use tetrarch_model::{
    Action, ClockReading, ClockRecord, ClusterId, Command, Compare, HolderProof, Incarnation,
    KeyExpiry, KeyOp, LeaseId, LeaseOp, LeaseState, LockOp, LockRow, Maintenance, MetadataCache,
    NamespaceSpec, Patch, Precondition, Request, RequestV2, ReturnRow, RowTest,
    ScopedIdempotencyKey, Slot, Txn, TxnOp, WriteOp,
};
use tetrarch_placement::CatalogCommand;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Env, Rng};
use tetrarch_storage::disk::SimDisk;
use tetrarch_storage::state::{StateMetrics, StateOptions};
use tetrarch_storage::{Applied, State};

const GROUP: GroupId = GroupId(1);
const SLOT: Slot = Slot::of_hash(0);
const KEYS: u8 = 24;

fn catalog(layout: Layout) -> Catalog {
    let mut catalog = Catalog::unfounded();
    let nodes = vec![(NodeId(1), "node:7101".to_owned(), Incarnation(1))];
    catalog.apply(&CatalogCommand::Found { cluster: ClusterId(1), nodes, groups: 1, replicas: 1 });
    catalog.namespaces.get_mut("default").unwrap().layout = layout;
    catalog.epoch = 5;
    catalog
}

fn space(catalog: &Catalog) -> NamespaceSpec {
    let entry = catalog.namespace("default").unwrap();
    let ordered = entry.layout == Layout::Ordered;
    NamespaceSpec { id: entry.id, ordered, recorded: false, quota: None, value_bytes_max: 1_000 }
}

/// The replica of a group.
struct Replica(State);

impl Replica {
    fn new(catalog: &Catalog) -> Self {
        let (disk, metrics) = (Arc::new(SimDisk::new()), StateMetrics::new(&Metrics::default()));
        let state =
            State::open(disk, None, StateOptions::default(), &Env::tokio(), metrics, &|_| {});
        let replica = Self(state.unwrap());
        let ranges = catalog.groups[&GROUP].ranges.clone();
        replica.apply(1, &Command::SetOwnership { ranges, epoch: 4 });
        replica
    }

    fn rows(&self) -> GroupRows<'_> {
        GroupRows { state: &self.0, group: GROUP }
    }

    fn all(&self) -> BTreeMap<Bytes, Bytes> {
        self.0
            .scan(GROUP.0, std::ops::Bound::Unbounded, std::ops::Bound::Unbounded, usize::MAX)
            .unwrap()
            .0
            .into_iter()
            .collect()
    }

    fn apply(&self, index: u64, command: &Command) {
        let mut cache = MetadataCache::default();
        let outcome = tetrarch_model::apply(&mut cache, &self.rows(), index, command).unwrap();
        let applied = self.0.apply(GROUP.0, |applying| {
            applying.put_effects(index, outcome.effects);
            applying.put_effects(index, cache.flush());
            applying.set_applied(Applied { index, metadata: Bytes::new() });
            Ok(())
        });
        applied.unwrap();
    }

    /// Loses a range of rows, and applies the rest of the log.
    fn salvage(&self, context: Context<'_>, lost: &KeyRange, log: &[(u64, Command)]) -> Doubts {
        self.rows().remove(lost).unwrap();
        let mut replay = prepare(self.rows(), context, std::slice::from_ref(lost)).unwrap();
        for (index, command) in log {
            if let Some(bytes) = replay.rewrite(*index, command.encode()).unwrap() {
                self.apply(*index, &Command::decode(&bytes).unwrap());
            }
        }
        replay.doubts
    }
}

fn key_op(key: &[u8], precondition: Precondition, op: WriteOp) -> KeyOp {
    let key = Bytes::copy_from_slice(key);
    KeyOp { slot: SLOT, key, precondition, op, return_row: ReturnRow::Nothing }
}

fn put(value: &str, expiry: KeyExpiry) -> WriteOp {
    WriteOp::Put { value: value.to_owned().into(), content_type: None, expiry }
}

fn append() -> WriteOp {
    WriteOp::Patch { patch: Patch::Append(Bytes::from_static(b"+")) }
}

fn request(action: Action) -> Request {
    Request { epoch: 5, at_ms: 0, idempotency_key: None, action }
}

fn below(rng: &Rng, bound: usize) -> usize {
    usize::try_from(rng.below(bound as u64)).unwrap()
}

fn pick<T>(rng: &Rng, items: Vec<T>) -> Option<T> {
    let at = below(rng, items.len().max(1));
    items.into_iter().nth(at)
}

fn random_lease(rng: &Rng) -> LeaseId {
    LeaseId::new(SLOT, rng.below(4))
}

fn random_write(rng: &Rng, key: u8) -> KeyOp {
    let value = rng.below(65_536).to_string();
    let op = match rng.below(10) {
        0 => WriteOp::Delete,
        1..=3 => append(),
        4 => put(&value, KeyExpiry::Lease(random_lease(rng))),
        5 => put(
            &value,
            [KeyExpiry::Ttl(9), KeyExpiry::KeepOrTtl(9), KeyExpiry::Keep][below(rng, 3)],
        ),
        _ => put(&value, KeyExpiry::None),
    };
    let precondition = match rng.below(8) {
        0 => Precondition::Exists,
        1 => Precondition::Missing,
        _ => Precondition::None,
    };
    key_op(&[b'a' + key % KEYS], precondition, op)
}

fn random_action(rng: &Rng, space: NamespaceSpec) -> Action {
    let (key, lease) = (u8::try_from(rng.below(KEYS.into())).unwrap(), random_lease(rng));
    let name = Bytes::from(vec![b'a' + key % 3]);
    match rng.below(16) {
        0 => Action::Many(space, (0..3).map(|n| random_write(rng, key + 7 * n)).collect()),
        1 | 2 => {
            let version = RowTest::Version(tetrarch_model::Cmp::Gt, 2);
            let test = if rng.below(2) == 0 { RowTest::Exists(true) } else { version };
            let compare = vec![Compare { slot: SLOT, key: vec![b'a' + key].into(), test }];
            let then = vec![TxnOp::Write(random_write(rng, key + 5))];
            let or_else = vec![TxnOp::Write(random_write(rng, key + 11))];
            Action::Txn(space, Txn { compare, then, or_else })
        }
        3 | 4 => Action::Lease(LeaseOp::Grant { id: lease, ttl_ms: 9 }),
        5 if rng.below(2) == 0 => Action::Lease(LeaseOp::Revoke { id: lease }),
        5 => Action::Lease(LeaseOp::Renew { id: lease }),
        6 => {
            let (owner, queue) = (String::new(), true);
            Action::Lock(space, LockOp::Acquire { slot: SLOT, name, lease, owner, queue })
        }
        7 => {
            Action::Lock(space, LockOp::Release { slot: SLOT, name, by: HolderProof::Lease(lease) })
        }
        _ => Action::Key(space, random_write(rng, key)),
    }
}

/// Returns a command for a replica: a request, the repetition of one, or the expiry of a lease.
fn random_command(
    rng: &Rng,
    space: NamespaceSpec,
    whole: &Replica,
    log: &[(u64, Command)],
) -> Command {
    let has_key = |(_, command): &&(u64, Command)| matches!(command, Command::RequestV2(_));
    let repeated = pick(rng, log.iter().filter(has_key).collect::<Vec<_>>());
    match (rng.below(16), repeated) {
        (0, Some((_, command))) => command.clone(),
        (1, _) => {
            let leases = all_leases(whole);
            let expired_leases =
                pick(rng, leases).map(|it| (it.id, it.renewed)).into_iter().collect();
            Command::Maintenance(Maintenance { expired_leases, ..Maintenance::default() })
        }
        (6, _) => {
            let (previous, time_ms) =
                (ClockReading::read(&whole.rows()).unwrap().index, log.len() as u64);
            let own = tetrarch_model::leases(&whole.rows())
                .unwrap()
                .into_iter()
                .filter(|it| it.single_key);
            let starts = own
                .map(|it| TtlStart { id: it.id, renewed: it.renewed, start_ms: time_ms })
                .collect();
            Command::IndexTtls(IndexTtls {
                record: ClockRecord { previous, time_ms, ..ClockRecord::default() },
                starts,
            })
        }
        (2, _) => Command::Request(Request { epoch: 3, ..request(random_action(rng, space)) }),
        (3..=5, _) => {
            let key = rng.next().to_string().into();
            let idempotency_key =
                Some(ScopedIdempotencyKey { space: space.id, key, fingerprint: [0; 16] });
            let request = Request { idempotency_key, ..request(random_action(rng, space)) };
            let (user, quoted_key) = (None, None);
            Command::RequestV2(RequestV2 {
                request,
                user,
                slot: SLOT,
                known_index: 0,
                quoted_key,
                floor: 0,
                rules: tetrarch_model::RequestRules::default(),
            })
        }
        _ => Command::Request(request(random_action(rng, space))),
    }
}

fn all_leases(replica: &Replica) -> Vec<LeaseState> {
    let lease = |(key, row): (Bytes, Bytes)| {
        Some(LeaseState::of(keys::split_lease_key(&key)?, &LeaseRow::decode(&row).unwrap()))
    };
    replica.all().into_iter().filter_map(lease).collect()
}

fn random_range(rng: &Rng, replica: &Replica) -> KeyRange {
    let keys: Vec<Bytes> = replica.all().into_keys().collect();
    let first = below(rng, keys.len() + 4).saturating_sub(4);
    let end = keys.get(first + 1 + below(rng, 11)).cloned();
    keys[first].clone()..end.unwrap_or(Bytes::from_static(&[0x80]))
}

/// Checks that usage, leases and their dependents agree with the keys and locks.
fn check_consistent(replica: &Replica, namespace: NamespaceId) {
    let (all, mut usage, mut attached) = (replica.all(), (0, 0), BTreeSet::new());
    for (row_key, row) in &all {
        if let Some((_, key)) = keys::split_data_key(row_key) {
            let row = Row::decode(row).unwrap();
            usage = (usage.0 + 1, usage.1 + (key.len() + row.value.len()) as u64);
            attached.extend(row.lease.map(|lease| (lease, &row_key[..])));
        } else if keys::split_lock_key(row_key).is_some() {
            let places = LockRow::decode(row).unwrap().queue;
            attached.extend(places.iter().map(|place| (place.lease, &row_key[..])));
        }
    }
    let stored = replica.rows().decoded(&keys::usage_key(namespace), NamespaceUsage::decode);
    assert_eq!(stored.unwrap().map_or((0, 0), |it| (it.keys, it.bytes)), usage);
    assert_eq!(
        all.keys().filter_map(|key| keys::split_attached_key(key)).collect::<BTreeSet<_>>(),
        attached
    );
    let leases = all_leases(replica);
    assert!(attached.iter().all(|(id, _)| leases.iter().any(|lease| lease.id == *id)));
    for lease in &leases {
        let count = attached.iter().filter(|(id, _)| *id == lease.id).count();
        assert_eq!(LeaseRow::decode(&all[&keys::lease_key(lease.id)]).unwrap().keys, count as u64);
    }
    let totals = replica.rows().decoded(keys::TOTALS_KEY, GroupTotals::decode).unwrap();
    assert_eq!(totals.unwrap_or_default().leases, leases.len() as u64);
    let indexed = (leases.len() - tetrarch_model::leases(&replica.rows()).unwrap().len()) as u64;
    assert_eq!(all.keys().filter(|key| key[0] == keys::TTL_INDEX).count() as u64, indexed);
    assert_eq!(TtlSummary::read(&replica.rows()).unwrap().keys(), indexed);
}

/// Checks that every key and lock that is called known is right; returns how many keys are.
fn check_known(damaged: &Replica, whole: &Replica, doubts: &Doubts, namespace: NamespaceId) -> u64 {
    let mut known = 0;
    for name in (0..KEYS).map(|key| [b'a' + key]) {
        let (key, lock) = (keys::data_key(namespace, &name), keys::lock_key(namespace, &name));
        let value = |of: &Replica| {
            of.rows().decoded(&key, Row::decode).unwrap().map(|row| (row.value, row.write_index))
        };
        if doubts.is_known(&key) {
            assert_eq!(value(damaged), value(whole), "{key:?}");
            known += 1;
        }
        if doubts.is_known(&lock) {
            assert_eq!(damaged.rows().row(&lock).unwrap(), whole.rows().row(&lock).unwrap());
        }
    }
    known
}

type DrawCommand = fn(&Rng, NamespaceSpec, &Replica, &[(u64, Command)]) -> Command;

fn random_logs(seeds: std::ops::Range<u64>, draw: DrawCommand, known_least: u64) {
    let (mut known, mut known_of_two, rounds) = (0, 0, seeds.end - seeds.start);
    for seed in seeds {
        println!("seed {seed}");
        let rng = Rng::seeded(seed);
        let catalog = catalog(if seed % 2 == 0 { Layout::Spread } else { Layout::Ordered });
        let space = NamespaceSpec { quota: (seed % 5 == 0).then_some(100), ..space(&catalog) };
        let context = Context { catalog: Some(&catalog), wall_ms: 0 };
        let [whole, one, other] = [(); 3].map(|()| Replica::new(&catalog));
        let mut log = Vec::new();
        for index in 2..110 {
            let command = draw(&rng, space, &whole, &log);
            whole.apply(index, &command);
            log.push((index, command));
        }
        let salvage = |replica: &Replica, checkpoint: usize| {
            log[..checkpoint].iter().for_each(|(index, command)| replica.apply(*index, command));
            replica.salvage(context, &random_range(&rng, replica), &log[checkpoint..])
        };
        let (mut doubts, its) = (salvage(&one, 60), salvage(&other, 70));
        known += check_known(&one, &whole, &doubts, space.id);
        take_known((one.rows(), &mut doubts), (other.rows(), &its)).unwrap();
        finish(one.rows(), context, &mut doubts).unwrap();
        known_of_two += check_known(&one, &whole, &doubts, space.id);
        check_consistent(&one, space.id);
    }
    assert!(known > rounds * known_least && known_of_two > known, "{known} {known_of_two}");
}

#[test]
fn keys_that_are_not_named_are_those_of_the_whole_replica() {
    random_logs(0..150, random_command, u64::from(KEYS) / 2);
}

#[test]
#[ignore = "long: 5,000 random logs"]
fn keys_that_are_not_named_are_right_in_many_logs() {
    random_logs(150..5_000, random_command, u64::from(KEYS) / 2);
}

/// Returns a replica with the keys `a` to `e`, and the range of `b` to `d`.
fn five_keys(catalog: &Catalog, value: &str) -> (Replica, KeyRange) {
    let (replica, space) = (Replica::new(catalog), space(catalog));
    let ops =
        (b'a'..=b'e').map(|key| key_op(&[key], Precondition::None, put(value, KeyExpiry::None)));
    replica.apply(2, &Command::Request(request(Action::Many(space, ops.collect()))));
    (replica, keys::data_key(space.id, b"b")..keys::data_key(space.id, b"e"))
}

fn values(replica: &Replica) -> Vec<String> {
    let text = |(key, row): (Bytes, Bytes)| {
        let pair =
            [keys::split_data_key(&key)?.1, b"=", &Row::decode(&row).unwrap().value].concat();
        String::from_utf8(pair).ok()
    };
    replica.all().into_iter().filter_map(text).collect()
}

#[test]
fn a_write_that_depends_on_a_lost_key_is_left_out_and_named() {
    let catalog = catalog(Layout::Spread);
    let (space, context) = (space(&catalog), Context { catalog: Some(&catalog), wall_ms: 0 });
    let (replica, lost) = five_keys(&catalog, "1");
    let set = |key: &[u8], precondition| key_op(key, precondition, put("2", KeyExpiry::None));
    let compare =
        vec![Compare { slot: SLOT, key: Bytes::from_static(b"b"), test: RowTest::Exists(false) }];
    let then = vec![TxnOp::Write(set(b"e", Precondition::None))];
    let appends =
        [b"a", b"b", b"d"].map(|key| Action::Key(space, key_op(key, Precondition::None, append())));
    let writes = [
        Action::Key(space, set(b"c", Precondition::Missing)),
        Action::Key(space, set(b"d", Precondition::None)),
        Action::Txn(space, Txn { compare, then, or_else: Vec::new() }),
    ];
    let commands =
        writes.into_iter().chain(appends).map(|action| Command::Request(request(action)));
    let mut doubts = replica.salvage(context, &lost, &(3..).zip(commands).collect::<Vec<_>>());
    finish(replica.rows(), context, &mut doubts).unwrap();
    assert_eq!(values(&replica), ["a=1+", "d=2+", "e=1"]);
    assert_eq!(
        LostKeys::of_group(&catalog, GROUP, &doubts).unwrap().to_string(),
        "\n  namespace default: the keys from \"b\" to before \"e\" ARE LOST, unless they were written \
         again\n  namespace default: check the key \"e\": it depended on lost data"
    );
}

#[test]
fn an_older_replica_fills_only_keys_that_were_not_written_again() {
    let catalog = catalog(Layout::Spread);
    let (space, context) = (space(&catalog), Context { catalog: Some(&catalog), wall_ms: 0 });
    let ((replica, lost), (older, _)) = (five_keys(&catalog, "1"), five_keys(&catalog, "0"));
    let ops = vec![
        key_op(b"b", Precondition::None, WriteOp::Delete),
        key_op(b"c", Precondition::None, put("2", KeyExpiry::None)),
    ];
    let log = [(3, Command::Request(request(Action::Many(space, ops))))];
    let mut doubts = replica.salvage(context, &lost, &log);
    take_older((replica.rows(), &mut doubts), (older.rows(), &Doubts::default()), NodeId(7))
        .unwrap();
    finish(replica.rows(), context, &mut doubts).unwrap();
    assert_eq!(values(&replica), ["a=1", "c=2", "d=0", "e=1"]);
    check_consistent(&replica, space.id);
    let said = LostKeys::of_group(&catalog, GROUP, &doubts).unwrap().to_string();
    assert!(said.ends_with("\"e\" may have the older values of node 7, from index 2"), "{said}");
}

#[test]
fn retry_of_a_keyed_write_that_was_left_out_is_left_out_too() {
    let catalog = catalog(Layout::Spread);
    let (space, context) = (space(&catalog), Context { catalog: Some(&catalog), wall_ms: 0 });
    let (replica, lost) = five_keys(&catalog, "1");
    let write = |name: u8| {
        let op = key_op(&[name], Precondition::None, append());
        let scoped =
            ScopedIdempotencyKey { space: space.id, key: op.key.clone(), fingerprint: [1; 16] };
        (op, tetrarch_model::WriteKey { scoped, quoted: None })
    };
    let (ops, keys) = b"abe".map(write).into_iter().unzip();
    let batch = intents::version_2(Action::KeyedMany(space, ops, keys));
    let set = Action::Key(space, key_op(b"b", Precondition::None, put("2", KeyExpiry::None)));
    let log = [(3, batch.clone()), (4, Command::Request(request(set))), (5, batch)];
    let mut doubts = replica.salvage(context, &lost, &log);
    finish(replica.rows(), context, &mut doubts).unwrap();
    assert_eq!(values(&replica), ["a=1+", "b=2", "e=1+"]);
}
