//! Tests of the rules that apply only to the log entries of older releases.

use super::bounds::{maintain, totals};
use super::ttl_index::index_all;
use super::*;
use crate::limits::{IDEMPOTENCY_BYTES_MAX, IDEMPOTENCY_RECORDS_MAX, LEASES_MAX};
use crate::rows::{IDEMPOTENCY_ORDER, TOTALS_KEY, kind_rows};
use crate::ttl_control_record::TtlControlRecord;
use crate::{GroupTotals, LeaseReply, RequestRules};

/// Returns one of today's commands as a cluster with this format of the catalog has logged it.
pub(crate) fn in_format(format: u64, command: Command) -> Command {
    match command {
        Command::RequestV2(asked) if format < 3 => Command::Request(asked.request),
        Command::RequestV2(asked) if format < 6 => {
            let rules = RequestRules {
                is_quota_used_up: asked.rules.is_quota_used_up,
                has_lease_reserve: format >= 4,
                ..RequestRules::default()
            };
            Command::RequestV2(RequestV2 { rules, ..asked })
        }
        Command::TimedMaintenance(work, _) if format < 4 => Command::Maintenance(work),
        unchanged => unchanged,
    }
}

fn old(action: Action) -> Command {
    in_format(1, request(action))
}

fn old_once(key: &str, fingerprint: u8, action: Action) -> Command {
    in_format(1, request_once(key, fingerprint, action))
}

fn write(group: &mut Group, op: KeyOp) -> KeyReply {
    match group.run(&old(Action::Key(spread(), op))) {
        Reply::Key(reply) => reply,
        other => panic!("{other:?}"),
    }
}

fn set_totals(group: &mut Group, totals: GroupTotals) {
    group.rows.rows.insert(Bytes::from_static(TOTALS_KEY), totals.encode());
}

#[test]
fn record_answers_retries_until_it_expires() {
    let mut group = Group::new();
    let ask = |fingerprint| old_once("k", fingerprint, Action::Key(spread(), put("a", "1")));
    let first = group.run(&ask(1));
    assert_eq!(group.run(&ask(1)), Reply::Replayed { index: 2, reply: Box::new(first) });
    assert_eq!(group.run(&ask(2)), Reply::IdempotencyMismatch);
    assert_eq!(records::oldest(&group.rows), Ok(Some(2)));
    let work = Maintenance { idempotency_up_to: 2, ..Maintenance::default() };
    assert_eq!(maintain(&mut group, work).forgotten, 1);
    assert_eq!(records::oldest(&group.rows), Ok(None));
    std::assert_matches!(group.run(&ask(2)), Reply::Key(_));
}

#[test]
fn leases_per_group_are_limited() {
    let mut group = Group::new();
    write(&mut group, put_on("a", "1", KeyExpiry::Ttl(9)));
    let nearly = GroupTotals { leases: LEASES_MAX - 1, ..totals(&group) };
    set_totals(&mut group, nearly);
    group.run(&old(Action::Lease(LeaseOp::Grant { id: LeaseId::new(slot(3), 1), ttl_ms: 500 })));
    let full = WriteRejection::TooManyLeases { limit: LEASES_MAX };
    let id = LeaseId::new(slot(3), 2);
    let reply = group.run(&old(Action::Lease(LeaseOp::Grant { id, ttl_ms: 5 })));
    assert_eq!(reply, Reply::Lease(LeaseReply::Rejected(full.clone())));
    for expiry in [KeyExpiry::Ttl(9), KeyExpiry::Lease(LeaseId::new(slot(7000), 1))] {
        let reply = write(&mut group, put_on("b", "1", expiry));
        assert_eq!(reply, KeyReply::Rejected(full.clone()));
    }
    let instead = write(&mut group, put_on("a", "2", KeyExpiry::Ttl(9)));
    assert!(matches!(instead, KeyReply::Put { .. }), "one ends for it");
}

#[test]
fn oldest_results_are_evicted_at_the_limit() {
    let over_records =
        GroupTotals { once_records: IDEMPOTENCY_RECORDS_MAX, ..GroupTotals::default() };
    let over_bytes =
        GroupTotals { idempotency_bytes: IDEMPOTENCY_BYTES_MAX, ..GroupTotals::default() };
    for over in [over_records, over_bytes] {
        let mut group = Group::new();
        let write = |key: &str| Action::Key(spread(), put(key, "1"));
        group.run(&old_once("k", 1, write("a")));
        group.run(&old_once("l", 1, write("b")));
        let known = totals(&group);
        let once_records = over.once_records.max(known.once_records);
        let idempotency_bytes = over.idempotency_bytes.max(known.idempotency_bytes);
        set_totals(&mut group, GroupTotals { once_records, idempotency_bytes, ..known });
        group.run(&old_once("m", 1, write("c")));
        assert_eq!(records::oldest(&group.rows), Ok(Some(group.index)), "the newest stays");
        assert!(matches!(group.run(&old_once("k", 1, write("a"))), Reply::Key(_)));
    }
}

#[test]
fn eviction_resumes_and_skips_no_later_result() {
    let mut group = Group::new();
    let write = || Action::Key(spread(), put("a", "1"));
    group.run(&old_once("k", 1, write()));
    let all = Maintenance { purge: Some((NamespaceId(1), 100)), ..Maintenance::default() };
    maintain(&mut group, all.clone());
    maintain(&mut group, all);
    // A log index that no leader could know yet.
    maintain(&mut group, Maintenance { idempotency_up_to: 1_000_000, ..Maintenance::default() });
    assert_eq!(totals(&group).once_forgotten, group.index - 1);
    group.run(&old_once("l", 1, write()));
    group.rows.scans.0.take();
    assert_eq!(records::oldest(&group.rows), Ok(Some(group.index)));
    let scans = group.rows.scans.0.take();
    assert!(scans[0] > kind_rows(IDEMPOTENCY_ORDER).0 && scans.len() == 1);
}

#[test]
fn plain_put_marks_only_an_indexed_ttl() {
    let mut group = Group::new();
    let write = |group: &mut Group, expiry| {
        let outcome = group.outcome(&old(Action::Key(spread(), put_on("a", "1", expiry))));
        let mark = outcome.effects.into_iter().find(Effect::is_control_record);
        let payload = mark?.history.unwrap().before.unwrap();
        Some(TtlControlRecord::decode(&payload).unwrap().deadlines)
    };
    write(&mut group, KeyExpiry::Ttl(900));
    assert_eq!(write(&mut group, KeyExpiry::None), None, "this may be an earlier format");
    for time_ms in [50, 100] {
        assert_eq!(write(&mut group, KeyExpiry::Ttl(900)).is_some(), time_ms == 100);
        group.run(&index_all(&group.rows, time_ms));
    }
    group.run(&index_all(&group.rows, 400));
    let row = group.row(&spread(), "a").unwrap();
    let expected = vec![(row.lease.unwrap(), row.modified_ms + 600)];
    assert_eq!(write(&mut group, KeyExpiry::None), Some(expected));
}

#[test]
fn indexed_keys_do_not_count_for_the_limit_of_leases() {
    let mut group = Group::new();
    let totals = GroupTotals { leases: LEASES_MAX - 1, ..GroupTotals::default() };
    group.rows.rows.insert(Bytes::from_static(TOTALS_KEY), totals.encode());
    for key in ["a", "b", "c"] {
        assert!(matches!(
            write(&mut group, put_on(key, "1", KeyExpiry::Ttl(9))),
            KeyReply::Put { .. }
        ));
        group.run(&index_all(&group.rows, 0));
    }
}
