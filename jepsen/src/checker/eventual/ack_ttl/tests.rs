//! Tests of the checker of eventual writes with `?ack=N` and a TTL. The cluster has three nodes, and node 1 writes.

use super::*;
use crate::checker::verdict::Validity;
use crate::history::test_builder::{BuiltOperation, HistoryBuilder};

const KEY: i64 = 4;
const TTL_MS: i64 = 30_000;

/// The history of one key, which is written between 1,000 and 1,100 ms.
struct Run(HistoryBuilder);

impl Run {
    fn ended(ttl_ms: Option<i64>, ack: i64, end: BuiltOperation) -> Self {
        let mut builder = HistoryBuilder::default();
        let write = Value::list([KEY.into(), ttl_ms.into(), ack.into()]);
        builder.op((1_000, 1_100), 0, "write", write, end.with("copies", ack).with("nodes", 3));
        Self(builder)
    }

    fn written(ttl_ms: Option<i64>, ack: i64) -> Self {
        Self::ended(ttl_ms, ack, BuiltOperation::ok(Value::Nil))
    }

    /// Adds a read of 100 ms.
    fn read(mut self, time: u64, node: i64, value: Option<i64>, left_ms: Option<i64>) -> Self {
        let row = Value::list([node.into(), value.into(), left_ms.into()]);
        let result = BuiltOperation::ok(Value::keyed(KEY, vec![row]));
        self.0.op((time, time + 100), time, "read", vec![KEY].into(), result);
        self
    }

    fn lacks(self, time: u64, node: i64) -> Self {
        self.read(time, node, None, None)
    }

    fn scan(mut self, time: u64, node: i64, has_key: bool) -> Self {
        let rows = Value::list(has_key.then(|| Value::keyed(KEY, KEY)));
        let result = BuiltOperation::ok(Value::list([node.into(), type_of(KEY).into(), rows]));
        self.0.op((time, time + 100), time, "scan", Value::Nil, result);
        self
    }

    fn fault(mut self, time: u64, name: &str, node: i64) -> Self {
        self.0.fault((time, time + 10), name, &vec![node].into());
        self
    }

    /// Returns the kinds of the anomalies.
    fn found(&self) -> Vec<String> {
        let verdict = AckTtlChecker.check(&self.0.history(), Budget::default());
        assert_ne!(verdict.validity, Validity::Unknown);
        let kinds: BTreeSet<String> = verdict.anomalies.into_iter().map(|one| one.kind).collect();
        kinds.into_iter().collect()
    }
}

#[test]
fn right_history_is_valid_and_has_all_cases() {
    let run = Run::written(Some(TTL_MS), 2).lacks(1_200, 3);
    let run = run.read(1_300, 2, Some(KEY), Some(29_700)).read(20_000, 3, Some(KEY), Some(11_000));
    assert_eq!(AckTtlChecker::cases(&run.0.history())["read of an expired key"], 0);
    let run = run.lacks(32_000, 1).scan(40_000, 2, false);
    assert!(run.found().is_empty());
    assert!(AckTtlChecker::cases(&run.0.history()).values().all(|count| *count == 1));
}

#[test]
fn history_without_reads_is_unknown() {
    let verdict = AckTtlChecker.check(&Run::written(None, 1).0.history(), Budget::default());
    assert_eq!(verdict.validity, Validity::Unknown);
}

#[test]
fn confirmed_write_must_be_on_enough_nodes() {
    let two_lack = |ack| Run::written(None, ack).lacks(1_200, 2).lacks(5_000, 3);
    assert!(two_lack(1).found().is_empty());
    assert_eq!(two_lack(2).found(), ["too-few-copies"]);
    assert_eq!(Run::written(None, 3).lacks(1_200, 2).found(), ["too-few-copies"]);
    assert!(Run::written(None, 3).lacks(1_050, 2).found().is_empty(), "the write was open");
    assert!(two_lack(2).fault(500, "join", 4).found().is_empty(), "a new node may have it");
    assert_eq!(two_lack(2).fault(9_000, "join", 4).found(), ["too-few-copies"]);
}

#[test]
fn write_survives_fewer_lost_disks_than_copies() {
    let lost = |ack| Run::written(None, ack).fault(2_000, "replace", 1).scan(9_000, 2, false);
    assert!(lost(1).found().is_empty());
    assert_eq!(lost(2).found(), ["lost-write"]);
    assert!(lost(2).fault(3_000, "files", 3).found().is_empty());
    assert_eq!(Run::written(None, 1).scan(9_000, 2, false).found(), ["lost-write"]);
}

#[test]
fn key_must_stay_at_a_node_that_had_it() {
    let run = || Run::written(Some(TTL_MS), 1);
    assert_eq!(run().lacks(20_000, 1).found(), ["expired-early"]);
    assert!(run().lacks(20_000, 2).found().is_empty(), "it may not have arrived");
    let seen = run().read(2_000, 2, Some(KEY), Some(29_000));
    assert_eq!(seen.lacks(20_000, 2).found(), ["expired-early"]);
    assert_eq!(run().scan(20_000, 2, false).found(), ["expired-early"]);
}

#[test]
fn time_left_has_bounds() {
    let at_11_s = |left_ms| Run::written(Some(TTL_MS), 1).read(11_000, 2, Some(KEY), left_ms);
    assert!(at_11_s(Some(20_000)).found().is_empty());
    assert_eq!(at_11_s(Some(9_000)).found(), ["ttl-too-short"]);
    assert_eq!(at_11_s(Some(22_000)).found(), ["ttl-too-long"]);
    assert_eq!(at_11_s(None).found(), ["ttl-lost"]);
    assert_eq!(Run::written(None, 1).read(2_000, 1, Some(KEY), Some(1)).found(), ["ttl-added"]);
    assert_eq!(Run::written(Some(TTL_MS), 1).scan(33_000, 1, true).found(), ["outlived"]);
}

#[test]
fn wrong_clock_excuses_only_later_deadlines() {
    let early = |ttl_ms, time| Run::written(ttl_ms, 1).lacks(20_000, 1).fault(time, "clock", 2);
    assert!(early(Some(TTL_MS), 5_000).found().is_empty());
    assert_eq!(early(Some(TTL_MS), 25_000).found(), ["expired-early"]);
    assert_eq!(early(None, 5_000).found(), ["lost-write"]);
}

#[test]
fn only_a_write_with_an_unknown_outcome_may_appear_or_not() {
    let unknown = || Run::ended(Some(TTL_MS), 2, BuiltOperation::info());
    assert!(unknown().scan(9_000, 1, false).found().is_empty());
    assert!(unknown().read(40_000, 1, Some(KEY), Some(5_000)).found().is_empty());
    let refused = Run::ended(None, 2, BuiltOperation::fail("unavailable"));
    assert_eq!(refused.scan(9_000, 1, true).found(), ["unwritten-value"]);
    assert_eq!(Run::written(None, 1).read(2_000, 1, Some(5), None).found(), ["unwritten-value"]);
}
