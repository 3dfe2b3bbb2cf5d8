//! Tests of the checkers of the workload `restore`. Times are in milliseconds, and each request takes 10.

use std::collections::BTreeSet;

use super::*;
use crate::checker::verdict::Validity;
use crate::checker::{Budget, Checker};
use crate::history::test_builder::{BuiltOperation, HistoryBuilder};
use crate::workload::restore::{HISTORY_ON, ORDERED, SPREAD, layout_of};

const A: &str = "spread-1";
const B: &str = "spread-2";
const IN_ORDERED: &str = "ordered-3";
const VALID: [&str; 0] = [];

#[derive(Default)]
struct Run {
    builder: HistoryBuilder,
    processes: u64,
}

/// Returns `[key number …]`.
fn of_key(key: &str, numbers: &[i64]) -> Value {
    Value::list([key.into()].into_iter().chain(numbers.iter().copied().map(Value::Int)))
}

fn point(name: &str) -> Value {
    Value::keyed("backup", name)
}

impl Run {
    fn ended(mut self, time: u64, f: &str, argument: Value, end: BuiltOperation) -> Self {
        self.processes += 1;
        self.builder.op((time, time + 10), self.processes, f, argument, end);
        self
    }

    fn ok(self, time: u64, f: &str, key: &str, numbers: &[i64]) -> Self {
        self.ended(time, f, of_key(key, numbers), BuiltOperation::ok(of_key(key, numbers)))
    }

    fn put(self, time: u64, key: &str, value: i64) -> Self {
        self.ok(time, "put", key, &[value])
    }

    /// Adds a read that returns `[value left-ms]`, or a part of that.
    fn read(self, time: u64, key: &str, result: &[i64]) -> Self {
        self.ended(time, "read", of_key(key, &[]), BuiltOperation::ok(of_key(key, result)))
    }

    fn renew(self, time: u64, key: &str, given_ms: i64) -> Self {
        let end = BuiltOperation::ok(Value::Nil).with("ttl-ms", given_ms);
        self.ended(time, "renew", of_key(key, &[]), end)
    }

    fn expired_rollback(self, time: u64, key: &str, value: i64) -> Self {
        let end = BuiltOperation::ok(Value::Nil).with("expired", true);
        self.ended(time, "rollback", of_key(key, &[value]), end)
    }

    fn versions(self, time: u64, key: &str, values: &[Option<i64>]) -> Self {
        let end = BuiltOperation::ok(Value::keyed(key, values.to_vec()));
        self.ended(time, "versions", of_key(key, &[]), end)
    }

    /// Switches the history of the ordered namespace off, and 100 ms later on.
    fn gap(self, time: u64) -> Self {
        let ok = |length: &str| BuiltOperation::ok(length.into());
        let off = self.ended(time, "history", HISTORY_OFF.into(), ok(HISTORY_OFF));
        off.ended(time + 100, "history", HISTORY_ON.into(), ok(HISTORY_ON))
    }

    fn fault(mut self, from: u64, until: u64, name: &str) -> Self {
        self.builder.fault((from, until), name, &Value::Nil);
        self
    }

    /// Adds lists by which the point `c` was taken between 10,000 and 12,010 ms.
    fn with_points(self) -> Self {
        let lists = [(10_000, "a"), (11_000, "b"), (12_000, "c")];
        lists.into_iter().fold(self, |run, (time, name)| {
            run.ended(time, "list", Value::Nil, BuiltOperation::ok(vec![point(name)].into()))
        })
    }

    /// Adds a restore of the point `c` that took 100 ms. The namespace with the layout `older` is from the full backup.
    fn restore_with(self, older: Option<&str>, rows: &[(&str, &[i64])]) -> Self {
        let namespace = |layout: &str| {
            let own = rows.iter().filter(|(key, _)| layout_of(key) == layout);
            let own = Value::list(own.map(|(key, numbers)| of_key(key, numbers)));
            Value::list([layout.into(), (older != Some(layout)).into(), 100.into(), own])
        };
        let namespaces = Value::list([SPREAD, ORDERED].map(namespace));
        let result = Value::list([point("c"), point("c"), namespaces]);
        self.with_points().ended(60_000, "restore", point("c"), BuiltOperation::ok(result))
    }

    /// Returns the kinds of the anomalies of a restore with these rows, and with a right key that has a TTL.
    fn restored(self, rows: &[(&str, &[i64])]) -> Vec<String> {
        self.restored_with(None, rows)
    }

    fn restored_with(self, older: Option<&str>, rows: &[(&str, &[i64])]) -> Vec<String> {
        let with_ttl: (&str, &[i64]) = ("spread-9", &[9, 21_000, 100, 30_000]);
        let run = self.ok(1_000, "put", "spread-9", &[9, 30_000]);
        run.restore_with(older, &[rows, &[with_ttl]].concat()).found(&Restores)
    }

    /// Returns the kinds of the anomalies.
    fn found(&self, checker: &dyn Checker) -> Vec<String> {
        let verdict = checker.check(&self.builder.history(), Budget::default());
        assert!(
            !verdict.anomalies.is_empty() || verdict.validity == Validity::Valid,
            "{verdict:?}"
        );
        let kinds: BTreeSet<String> = verdict.anomalies.into_iter().map(|one| one.kind).collect();
        kinds.into_iter().collect()
    }
}

fn run() -> Run {
    Run::default()
}

#[test]
fn point_was_taken_after_its_predecessor_and_before_its_list() {
    let history = run().with_points().builder.history();
    let windows = PointWindows::of(&history.operations()).0;
    let windows: Vec<String> = windows.values().map(Span::to_string).collect();
    let expected =
        ["between 0 and 10010 ms", "between 0 and 11010 ms", "between 10000 and 12010 ms"];
    assert_eq!(windows, expected);
}

#[test]
fn restore_has_the_writes_before_its_point_and_no_later_one() {
    let run = || run().put(1_000, A, 1).put(2_000, A, 2).put(11_000, A, 3).put(13_000, A, 4);
    assert_eq!(run().restored(&[(A, &[2])]), VALID);
    assert_eq!(run().restored(&[(A, &[3])]), VALID);
    assert_eq!(run().restored(&[(A, &[1])]), ["lost-write"]);
    assert_eq!(run().restored(&[(A, &[4])]), ["later-write"]);
    assert_eq!(run().restored(&[(A, &[5])]), ["unwritten-value"]);
    assert_eq!(run().restored(&[]), ["missing-key"]);
}

#[test]
fn restore_has_no_deleted_or_refused_value() {
    let deleted = || run().put(1_000, A, 1).ok(2_000, "delete", A, &[]);
    assert_eq!(deleted().restored(&[]), VALID);
    assert_eq!(deleted().restored(&[(A, &[1])]), ["lost-write"]);
    let second = |end| run().put(1_000, A, 1).ended(2_000, "put", of_key(A, &[2]), end);
    assert_eq!(second(BuiltOperation::info()).restored(&[(A, &[1])]), VALID);
    assert_eq!(second(BuiltOperation::info()).restored(&[(A, &[2])]), VALID);
    assert_eq!(second(BuiltOperation::fail("no")).restored(&[(A, &[2])]), ["unwritten-value"]);
}

#[test]
fn restore_is_of_one_moment() {
    let run = || run().put(10_500, A, 1).put(11_500, B, 2);
    assert_eq!(run().restored(&[(A, &[1])]), VALID);
    assert_eq!(run().restored(&[(B, &[2])]), ["no-single-moment"]);
}

#[test]
fn restore_has_whole_transactions() {
    let run = || run().ok(11_000, "transact", A, &[1]);
    assert_eq!(run().restored(&[(A, &[1]), ("spread-1-twin", &[1])]), VALID);
    assert_eq!(run().restored(&[(A, &[1])]), ["partial-transaction"]);
}

#[test]
fn restore_has_a_key_that_moves_between_leases() {
    let run = || run().ok(9_000, "move", A, &[1, 20_000]).ok(11_000, "move", A, &[2, 20_000]);
    assert_eq!(run().restored(&[(A, &[1, 18_500, 100, 20_000])]), VALID);
    assert_eq!(run().restored(&[]), ["missing-key"]);
}

#[test]
fn restored_key_has_the_time_left_of_its_point_and_its_full_ttl() {
    let aged = || run().ok(1_000, "put", A, &[1, 30_000]);
    assert_eq!(aged().restored(&[(A, &[1, 20_000, 100, 30_000])]), VALID);
    assert_eq!(aged().restored(&[(A, &[1, 30_000, 100, 30_000])]), ["ttl-too-long"]);
    assert_eq!(aged().restored(&[(A, &[1, 20_000, 100, 20_000])]), ["wrong-renewal"]);
    assert_eq!(aged().restored(&[(A, &[1])]), ["ttl-lost"]);
    let renewed = || aged().renew(9_000, A, 30_000);
    assert_eq!(renewed().restored(&[(A, &[1, 28_000, 100, 30_000])]), VALID);
    assert_eq!(renewed().restored(&[(A, &[1, 20_000, 100, 30_000])]), ["ttl-too-short"]);
    assert_eq!(renewed().restored(&[(A, &[1, 20_000, 9_000, 30_000])]), VALID, "a slow restore");
    assert_eq!(run().put(1_000, A, 1).restored(&[(A, &[1, 5_000, 100, 5_000])]), ["ttl-added"]);
    assert_eq!(run().ok(1_000, "put", A, &[1, 5_000]).restored(&[]), VALID, "it has expired");
}

#[test]
fn only_a_namespace_without_history_may_be_older_than_the_point() {
    let run = || run().put(1_000, IN_ORDERED, 1).put(5_000, IN_ORDERED, 2);
    let rows: &[(&str, &[i64])] = &[(IN_ORDERED, &[1])];
    assert_eq!(run().gap(2_000).restored_with(Some(ORDERED), rows), VALID);
    assert_eq!(run().restored_with(Some(ORDERED), rows), ["no-restore-point"]);
    assert_eq!(run().gap(2_000).restored(rows), ["lost-write"]);
}

#[test]
fn restores_without_a_ttl_prove_too_little() {
    let without_ttl = run().put(1_000, A, 1).restore_with(None, &[(A, &[1])]);
    for run in [run(), without_ttl] {
        let verdict = Restores.check(&run.builder.history(), Budget::default());
        assert_eq!(verdict.validity, Validity::Unknown);
    }
}

#[test]
fn key_with_a_ttl_of_30_s_must_not_expire_after_19_s() {
    let run = || run().ok(1_000, "put", A, &[1, 30_000]);
    assert_eq!(run().read(20_000, A, &[1, 11_000]).read(31_000, A, &[]).found(&Reads), VALID);
    assert_eq!(run().read(20_000, A, &[]).found(&Reads), ["missing-key"]);
    assert_eq!(run().read(2_000, A, &[1, 18_000]).found(&Reads), ["ttl-too-short"]);
    assert_eq!(run().renew(9_000, A, 30_000).read(32_000, A, &[]).found(&Reads), ["missing-key"]);
}

#[test]
fn ttl_may_gain_time_only_while_lease_clocks_may_stand_still() {
    let run = || run().ok(1_000, "put", A, &[1, 30_000]);
    let late = || run().read(20_000, A, &[1, 21_000]);
    assert_eq!(late().found(&Reads), ["ttl-too-long"]);
    assert_eq!(late().fault(5_000, 10_000, "clock").found(&Reads), ["ttl-too-long"]);
    assert_eq!(late().fault(5_000, 10_000, "kill").found(&Reads), VALID);
    assert_eq!(late().fault(5_000, 15_000, "silence").found(&Reads), VALID);
    let mut stalled = late();
    stalled.builder.op((5_000, 15_000), 0, "put", of_key(B, &[2]), BuiltOperation::info());
    assert_eq!(stalled.found(&Reads), VALID);
    assert_eq!(run().read(50_000, A, &[1, 0]).found(&Reads), ["outlived"]);
    assert_eq!(run().read(2_000, A, &[1]).found(&Reads), ["ttl-lost"]);
}

#[test]
fn rollback_restores_the_value_with_its_deadline_and_its_full_ttl() {
    let replaced = || run().ok(1_000, "put", A, &[1, 20_000]).ok(2_000, "put", A, &[2, 30_000]);
    let back = || replaced().ok(15_000, "rollback", A, &[1]);
    let right = || back().read(15_100, A, &[1, 5_900]);
    assert_eq!(right().renew(16_000, A, 20_000).found(&Reads), VALID);
    assert_eq!(right().renew(16_000, A, 6_000).found(&Reads), ["wrong-renewal"]);
    assert_eq!(back().read(15_100, A, &[2, 16_900]).found(&Reads), ["lost-write"]);
    assert_eq!(back().read(15_100, A, &[1, 19_900]).found(&Reads), ["ttl-too-long"]);
    let expired_at = |time| replaced().expired_rollback(time, A, 1).read(25_000, A, &[2, 7_000]);
    assert_eq!(expired_at(22_000).found(&Reads), VALID);
    assert_eq!(expired_at(15_000).found(&Reads), ["expired-early"]);
}

#[test]
fn list_of_versions_has_each_write_since_the_last_gap() {
    let found = |key: &str, listed: &[Option<i64>]| {
        let run = run().put(1_000, key, 1).gap(1_500).ok(2_000, "delete", key, &[]);
        run.put(3_000, key, 2).versions(4_000, key, listed).found(&KeyHistories)
    };
    assert_eq!(found(A, &[Some(1), None, Some(2)]), VALID);
    assert_eq!(found(A, &[None, Some(2)]), ["missing-versions"]);
    assert_eq!(found(A, &[Some(1), Some(2)]), ["wrong-versions"]);
    assert_eq!(found(A, &[Some(1), None]), ["wrong-versions"]);
    assert_eq!(found(IN_ORDERED, &[None, Some(2)]), VALID);
    assert_eq!(found(IN_ORDERED, &[Some(2)]), ["missing-versions"]);
}

#[test]
fn full_disk_excuses_only_the_versions_from_before_it() {
    let found = |kind: &str, listed: &[Option<i64>]| {
        let mut run = run().put(1_000, A, 1).put(20_000, A, 2).versions(21_000, A, listed);
        run.builder.fault((2_000, 3_000), "disk", &Value::Map(vec![("kind".into(), kind.into())]));
        run.found(&KeyHistories)
    };
    assert_eq!(found("full", &[Some(2)]), VALID);
    assert_eq!(found("full", &[]), ["missing-versions"]);
    assert_eq!(found("slow-sync", &[Some(2)]), ["missing-versions"]);
}

#[test]
fn each_case_is_missing_until_it_occurs() {
    assert!(cases(&History::default()).values().all(|count| *count == 0));
    let run = run().gap(500).with_points().ok(1_000, "put", A, &[1, 30_000]).put(2_000, A, 2);
    let run = run.ok(3_000, "rollback", A, &[1]).read(20_000, A, &[1, 11_000]).read(40_000, A, &[]);
    let counts = cases(&run.builder.history());
    assert!(counts.values().all(|count| *count == 1), "{counts:?}");
}
