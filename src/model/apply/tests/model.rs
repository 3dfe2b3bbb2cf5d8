//! Random requests: checks invariants after each, against a recount and a simple model of replies.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::lease::LeaseRow;
use crate::lock::LockRow;
use crate::op::{Compare, HolderProof, LeaseOp, LockOp, NumberOp, Patch, RowTest, Txn, TxnOp};
use crate::rows::{
    ATTACHED, IDEMPOTENCY, IDEMPOTENCY_ORDER, LEASE, LOCK, TOTALS_KEY, attached_key, kind_rows,
    split_attached_key, split_data_key, split_lease_key, usage_key,
};
use crate::{GroupTotals, NamespaceUsage};

fn any_space() -> impl Strategy<Value = NamespaceSpec> {
    let tight = NamespaceSpec { quota: Some(12), ..spread() };
    prop::sample::select(vec![tight, ordered()])
}

fn any_lease() -> impl Strategy<Value = LeaseId> {
    // Two leases of this group, a remote one, and single-key ones with ids that may occur.
    let ids = vec![
        LeaseId::new(slot(3), 1),
        LeaseId::new(slot(3), 2),
        LeaseId::new(slot(7000), 1),
        LeaseId::own(slot(3), 4),
        LeaseId::own(slot(3), 9),
    ];
    prop::sample::select(ids)
}

fn any_key_op() -> impl Strategy<Value = KeyOp> {
    let key = prop::sample::select(vec!["a", "b", "c", "d"]);
    let value = prop::sample::select(vec!["", "1", "12345", "x"]);
    let expiry = prop_oneof![
            3 => Just(KeyExpiry::None),
            3 => any_lease().prop_map(KeyExpiry::Lease),
            2 => (0u64..3).prop_map(KeyExpiry::Ttl),
    1 => Just(KeyExpiry::Keep),
    1 => (0u64..3).prop_map(KeyExpiry::KeepOrTtl),
        ];
    let op = prop_oneof![
        5 => (value.clone(), expiry).prop_map(|(value, expiry)| WriteOp::Put {
            value: value.into(),
            content_type: None,
            expiry,
        }),
        2 => Just(WriteOp::Delete),
        1 => value.prop_map(|more| WriteOp::Patch { patch: Patch::Append(more.into()) }),
        1 => Just(WriteOp::Patch { patch: Patch::Number(NumberOp::Add("7".parse().unwrap())) }),
    ];
    let precondition = prop_oneof![
        4 => Just(Precondition::None), 1 => Just(Precondition::Exists), 1 => Just(Precondition::Missing),
    ];
    (key, op, precondition)
        .prop_map(|(key, op, precondition)| KeyOp { precondition, ..on(key, op) })
}

fn any_action() -> impl Strategy<Value = Action> {
    let lease = (any_lease(), 0u8..4).prop_map(|(id, which)| match which {
        0 | 1 => LeaseOp::Grant { id, ttl_ms: 5 },
        2 => LeaseOp::Renew { id },
        _ => LeaseOp::Revoke { id },
    });
    let name = prop::sample::select(vec!["l", "m"]).prop_map(Bytes::from);
    let lock = (name, any_lease(), 0u8..4).prop_map(|(name, lease, which)| {
        let owner = String::new();
        match which {
            0 => LockOp::Release { slot: slot(3), name, by: HolderProof::Lease(lease) },
            _ => LockOp::Acquire { slot: slot(3), name, lease, owner, queue: which > 1 },
        }
    });
    let ops = || prop::collection::vec(any_key_op(), 0..4);
    let txn = (ops(), any::<bool>()).prop_map(|(ops, exists)| Txn {
        compare: vec![Compare { slot: slot(3), key: "a".into(), test: RowTest::Exists(exists) }],
        then: ops.into_iter().map(TxnOp::Write).collect(),
        or_else: vec![TxnOp::Get { slot: slot(3), key: "a".into() }],
    });
    prop_oneof![
        6 => (any_space(), any_key_op()).prop_map(|(space, op)| Action::Key(space, op)),
        2 => (any_space(), ops()).prop_map(|(space, ops)| Action::Many(space, ops)),
        2 => (any_space(), txn).prop_map(|(space, txn)| Action::Txn(space, txn)),
        3 => lease.prop_map(Action::Lease),
        3 => (any_space(), lock).prop_map(|(space, lock)| Action::Lock(space, lock)),
    ]
}

fn any_command() -> impl Strategy<Value = Command> {
    let idempotency_key =
        prop::option::weighted(0.3, (prop::sample::select(vec!["k", "l"]), 0u8..2));
    let asked =
        (idempotency_key, any_action(), 0u64..3).prop_map(|(idempotency_key, action, epoch)| {
            let idempotency_key = idempotency_key.map(|(key, fingerprint)| ScopedIdempotencyKey {
                space: NamespaceId(1),
                key: key.into(),
                fingerprint: [fingerprint; 16],
            });
            // Mostly the epoch that the group knows, or a newer one.
            proposal(Request { epoch: epoch.max(1), at_ms: 7, idempotency_key, action })
        });
    let expire = prop::collection::vec((any_lease(), 1u64..30), 0..3);
    let work = (expire, prop::collection::vec(any_lease(), 0..2), 0u64..20, any::<u8>()).prop_map(
        |(expire, gone, forget, purge)| {
            background(Maintenance {
                expired_leases: expire,
                remote_expired: gone,
                idempotency_up_to: if forget > 10 { forget } else { 0 },
                purge: (purge < 60).then_some((NamespaceId(1), 3)),
            })
        },
    );
    prop_oneof![8 => asked, 1 => work]
}

/// Returns logs of today's commands. In some, the first commands are those of an older format, as after an upgrade.
fn any_log() -> impl Strategy<Value = Vec<Command>> {
    let old_count = prop_oneof![2 => Just(0), 1 => 0..40_usize, 1 => Just(40)];
    let old_format = prop::sample::select(vec![1, 1, 3, 4]);
    let commands = prop::collection::vec(any_command(), 0..40);
    (commands, old_count, old_format).prop_map(|(mut commands, old_count, old_format)| {
        for command in commands.iter_mut().take(old_count) {
            *command = in_format(old_format, command.clone());
        }
        commands
    })
}

/// Checks the invariants of the rows after every entry.
fn check(group: &Group) {
    let rows = &group.rows;
    ttl_index::check_index(rows);
    let all = |kind: u8| {
        let (from, to) = kind_rows(kind);
        rows.scan(&from, &to, usize::MAX).unwrap()
    };
    let (mut usage, mut attached) = (BTreeMap::<_, NamespaceUsage>::new(), BTreeSet::new());
    for (row_key, bytes) in all(crate::rows::DATA) {
        let (namespace, key) = split_data_key(&row_key).unwrap();
        let row = Row::decode(&bytes).unwrap();
        let usage = usage.entry(namespace).or_default();
        usage.bytes += u64::try_from(key.len() + row.value.len()).unwrap();
        usage.keys += 1;
        attached.extend(row.lease.map(|lease| attached_key(lease, &row_key)));
    }
    for space in [spread(), ordered()] {
        let stored =
            rows.rows.get(&usage_key(space.id)).map(|row| NamespaceUsage::decode(row).unwrap());
        let stored = stored.unwrap_or_default();
        let counted = usage.remove(&space.id).unwrap_or_default();
        assert_eq!((stored.bytes, stored.keys), (counted.bytes, counted.keys), "a recount");
    }
    for (row_key, bytes) in all(LOCK) {
        let queue = LockRow::decode(&bytes).unwrap().queue;
        assert!(!queue.is_empty() && queue.is_sorted_by(|a, b| a.token < b.token));
        attached.extend(queue.iter().map(|entry| attached_key(entry.lease, &row_key)));
    }
    let stored: BTreeSet<_> = all(ATTACHED).into_iter().map(|(key, _)| key).collect();
    assert_eq!(stored, attached, "what depends on leases");
    let mut counts = BTreeMap::<LeaseId, u64>::new();
    for key in &stored {
        *counts.entry(split_attached_key(key).unwrap().0).or_default() += 1;
    }
    let totals =
        rows.rows.get(TOTALS_KEY).map(|row| GroupTotals::decode(row).unwrap()).unwrap_or_default();
    let leases = all(LEASE);
    assert_eq!(totals.leases, u64::try_from(leases.len()).unwrap());
    for (key, bytes) in &leases {
        let (id, row) = (split_lease_key(key).unwrap(), LeaseRow::decode(bytes).unwrap());
        assert_eq!(row.keys, counts.remove(&id).unwrap_or(0), "keys of lease {id}");
        assert!(row.keys > 0 || !(row.remote || id.is_own()), "lease {id} is for nothing");
    }
    assert!(counts.is_empty(), "without a lease: {counts:?}");
    let known: Vec<_> = group.leases.values().copied().collect();
    assert_eq!(super::super::leases(rows).unwrap(), known, "as the events reported");
    let records = all(IDEMPOTENCY);
    let bytes: usize = records.iter().map(|(key, row)| key.len() + row.len()).sum();
    assert_eq!(totals.once_records, u64::try_from(records.len()).unwrap());
    assert_eq!(totals.idempotency_bytes, u64::try_from(bytes).unwrap());
    assert_eq!(all(IDEMPOTENCY_ORDER).len(), records.len());
}

/// Checks that the effects change each row once and agree with the reply.
fn check_outcome(before: &Rows, outcome: &Outcome, command: &Command) {
    let is_of_row = |effect: &&Effect| {
        let kind = effect.history.as_ref().map(|recorded| recorded.change_kind);
        !effect.is_control_record() && kind != Some(CHANGE_LEASE_END)
    };
    let of_rows: Vec<&Effect> = outcome.effects.iter().filter(is_of_row).collect();
    let keys: BTreeSet<_> = of_rows.iter().map(|effect| &effect.key).collect();
    assert_eq!(keys.len(), of_rows.len(), "each row changes once");
    if matches!(
        outcome.reply,
        Reply::Replayed { .. } | Reply::IdempotencyMismatch | Reply::NotOwner { .. }
    ) {
        assert!(outcome.effects.is_empty());
    }
    for effect in of_rows {
        // Every change in a namespace with a change history is recorded, except purges.
        let data = split_data_key(&effect.key).is_some_and(|(ns, _)| ns == spread().id);
        let purged = command.request().is_none() && effect.value.is_none();
        assert!(!data || purged || effect.history.is_some());
        if let Some(recorded) = &effect.history {
            assert_eq!(recorded.before, before.rows.get(&effect.key).cloned());
            assert_eq!(recorded.change_kind == CHANGE_PUT, effect.value.is_some());
        }
    }
}

proptest! {
    #[test]
    fn rows_stay_consistent_and_requests_apply_once(commands in any_log()) {
        let mut group = Group::new();
        let mut holders = BTreeMap::<Bytes, u64>::new();
        let mut remembered = BTreeMap::<(Bytes, [u8; 16]), (u64, Reply)>::new();
        let mut kept = BTreeSet::new();
        for command in &commands {
            if group.index.is_multiple_of(5) {
                group.run(&ttl_index::index_all(&group.rows, group.index));
            }
            if command.request().is_none() {
                // The entry may remove any of the records.
                kept.clear();
            }
            let before = group.rows.clone();
            let used = |rows: &Rows| {
                let row = rows.rows.get(&usage_key(spread().id));
                row.map_or(0, |row| NamespaceUsage::decode(row).unwrap().bytes)
            };
            let outcome = group.outcome(command);
            check_outcome(&before, &outcome, command);
            check(&group);
            prop_assert!(used(&group.rows) <= used(&before).max(12), "the quota holds");
            let (from, to) = kind_rows(LOCK);
            for (key, row) in group.rows.scan(&from, &to, usize::MAX).unwrap() {
                let token = LockRow::decode(&row).unwrap().queue[0].token;
                let last = holders.insert(key, token).unwrap_or(0);
                prop_assert!(last <= token, "tokens of holders grow");
            }
            let Some(Request { idempotency_key: Some(idempotency_key), .. }) = command.request() else { continue };
            let name = (idempotency_key.key.clone(), idempotency_key.fingerprint);
            match outcome.reply {
                Reply::Replayed { index, reply } => {
                    prop_assert_eq!(remembered.get(&name), Some(&(index, *reply)));
                }
                Reply::NotOwner { .. } | Reply::IdempotencyMismatch => {}
                // A rejection for lack of space is not stored: each retry is applied.
                reply if reply.is_over_quota() => {}
                reply => {
                    prop_assert!(kept.insert(name.clone()), "done twice");
                    remembered.insert(name, (group.index, reply));
                }
            }
        }
    }

    #[test]
    fn batching_changes_neither_rows_nor_replies(
        commands in any_log(),
        cuts in prop::collection::vec(any::<bool>(), 40),
    ) {
        let mut one_by_one = Group::new();
        let (mut rows, mut metadata) = (one_by_one.rows.clone(), MetadataCache::default());
        for (index, (command, cut)) in (2u64..).zip(commands.iter().zip(&cuts)) {
            let outcome = apply(&mut metadata, &rows, index, command).unwrap();
            rows.put(outcome.effects);
            prop_assert_eq!(one_by_one.run(command), outcome.reply, "entry {}", index);
            if *cut {
                rows.put(metadata.flush());
                metadata = MetadataCache::default();
            }
        }
        rows.put(metadata.flush());
        prop_assert_eq!(&rows, &one_by_one.rows);
    }
}
