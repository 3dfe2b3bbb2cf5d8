//! Tests of the TTL index, and of writes that keep or set a TTL.

use super::*;
use crate::limits::MAINTENANCE_BYTES_MAX;
use crate::rows::{LEASE, TTL_INDEX, split_lease_key};
use crate::ttl_control_record::{CHANGE_TTL_CONTROL, EndedTtl, TtlControlRecord};
use crate::ttl_index::{IndexTtls, TtlEntry, TtlStart, TtlSummary};
use crate::{ClockReading, ClockRecord, LeaseOp, LeaseRow};

/// Returns the command that indexes all keys at a time.
pub(in crate::apply) fn index_all(view: &dyn View, time_ms: u64) -> Command {
    let previous = ClockReading::read(view).unwrap().index;
    let own = leases(view).unwrap().into_iter().filter(|lease| lease.single_key);
    Command::IndexTtls(IndexTtls {
        record: ClockRecord { previous, time_ms, ..ClockRecord::default() },
        starts: own
            .map(|it| TtlStart { id: it.id, renewed: it.renewed, start_ms: time_ms })
            .collect(),
    })
}

/// Checks that the index and its summary agree with the leases, and returns the entries.
pub(in crate::apply) fn check_index(view: &dyn View) -> Vec<TtlEntry> {
    let all = |kind: u8| view.scan(&[kind], &[kind + 1], usize::MAX).unwrap().into_iter();
    let stored: Vec<_> =
        all(TTL_INDEX).map(|(key, row)| TtlEntry::decode(&key, &row).unwrap()).collect();
    let mut expected: Vec<_> = all(LEASE)
        .filter_map(|(key, row)| {
            TtlEntry::of(split_lease_key(&key).unwrap(), &LeaseRow::decode(&row).unwrap())
        })
        .collect();
    expected.sort();
    assert_eq!(stored, expected);
    let mut summary = TtlSummary::default();
    summary.time_ms = ClockReading::read(view).unwrap().time_ms;
    for entry in &stored {
        summary.add(entry);
    }
    assert_eq!(TtlSummary::read(view).unwrap().row(), summary.row());
    stored
}

fn expire(entries: &[TtlEntry]) -> Command {
    let expired_leases = entries.iter().map(|it| (it.id, it.renewed())).collect();
    background(Maintenance { expired_leases, ..Maintenance::default() })
}

#[test]
fn indexed_key_leaves_memory_and_its_lease_id_still_works() {
    let mut group = Group::new();
    group.key(&spread(), put_on("a", "1", KeyExpiry::Ttl(900)));
    let id = group.row(&spread(), "a").unwrap().lease.unwrap();
    group.run(&index_all(&group.rows, 100));
    let first = check_index(&group.rows);
    assert_eq!(
        (&first[..], group.leases.len()),
        (&[TtlEntry { deadline_ms: 1_000, id, ttl_ms: 900 }][..], 0)
    );
    group.run(&request(Action::Lease(LeaseOp::Renew { id })));
    group.run(&index_all(&group.rows, 950));
    group.run(&expire(&first));
    assert_eq!(check_index(&group.rows)[0].deadline_ms, 1_850, "the renewal counts");
    group.run(&expire(&check_index(&group.rows)));
    assert_eq!((group.value(&spread(), "a"), check_index(&group.rows)), (None, vec![]));
}

#[test]
fn put_records_the_deadline_of_the_ttl_that_it_ends() {
    for (clock_ms, deadline_ms) in [(vec![], 907), (vec![100, 400], 607)] {
        let mut group = Group::new();
        group.key(&spread(), put_on("a", "1", KeyExpiry::Ttl(900)));
        let id = group.row(&spread(), "a").unwrap().lease.unwrap();
        for time_ms in clock_ms {
            group.run(&index_all(&group.rows, time_ms));
        }
        let outcome = group.outcome(&request(Action::Key(spread(), put("a", "2"))));
        let mut changes = outcome.effects.into_iter().filter_map(|effect| effect.history);
        let change = changes.find(|change| change.change_kind == CHANGE_TTL_CONTROL).unwrap();
        let record = TtlControlRecord::decode(&change.before.unwrap()).unwrap();
        let ended = EndedTtl { deadline_ms: Some(deadline_ms), ttl_ms: Some(900) };
        assert_eq!(record.ended(), [(id, ended)]);
    }
}

#[test]
fn outdated_start_is_not_indexed() {
    let mut group = Group::new();
    group.key(&spread(), put_on("a", "1", KeyExpiry::Ttl(900)));
    let id = group.row(&spread(), "a").unwrap().lease.unwrap();
    for between in
        [Command::LeaseClock(ClockRecord::default()), request(Action::Lease(LeaseOp::Renew { id }))]
    {
        let late = index_all(&group.rows, 100);
        group.run(&between);
        group.run(&late);
        assert_eq!((check_index(&group.rows), group.leases.len()), (vec![], 1));
    }
}

#[test]
fn write_keeps_a_ttl_and_patch_sets_one() {
    let mut group = Group::new();
    let append = |expiry| on("a", WriteOp::of_patch(Patch::Append("+".into()), expiry));
    let steps = [
        (put_on("a", "1", KeyExpiry::Keep), None),
        (append(KeyExpiry::KeepOrTtl(500)), Some(501)),
        (append(KeyExpiry::KeepOrTtl(700)), Some(501)),
        (put_on("a", "2", KeyExpiry::Keep), Some(501)),
        (append(KeyExpiry::Ttl(700)), Some(704)),
    ];
    for (time_ms, (op, deadline_ms)) in (0..).zip(steps) {
        group.key(&spread(), op);
        group.run(&index_all(&group.rows, time_ms));
        assert_eq!(check_index(&group.rows).pop().map(|it| it.deadline_ms), deadline_ms);
    }
    assert_eq!(group.value(&spread(), "a").unwrap(), "2+");
}

#[test]
fn one_entry_expires_a_limited_number_of_bytes() {
    let (mut group, space) =
        (Group::new(), NamespaceSpec { value_bytes_max: u64::MAX, ..spread() });
    let value = "v".repeat(usize::try_from(MAINTENANCE_BYTES_MAX / 2).unwrap());
    for key in ["a", "b", "c"] {
        group.key(&space, put_on(key, &value, KeyExpiry::Ttl(9)));
    }
    group.run(&index_all(&group.rows, 0));
    let Reply::Maintenance(reply) = group.run(&expire(&check_index(&group.rows))) else { panic!() };
    assert_eq!((reply.expired, reply.more), (2, true));
}
