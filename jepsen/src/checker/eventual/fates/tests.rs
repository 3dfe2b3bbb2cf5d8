//! Tests with constructed histories, in which the nodes report all losses correctly, or with one
//! error.

use super::*;
use crate::checker::verdict::Validity;
use crate::history::test_script::Script;

/// Adds a write of `value` at a node whose client had read another value.
fn write(script: &mut Script, value: i64, at_node: u32, shown: Option<i64>) {
    let task = Value::keyed(1, value);
    let event = script.operation("write", task.clone(), Kind::Ok, task);
    event.node = Some(at_node);
    event.with("receipt", format!("r{value}")).with("context", shown.is_some());
    if let Some(shown) = shown {
        event.with("shown", format!("r{shown}")).with("shown-value", shown);
    }
}

/// The final reports of the nodes.
#[derive(Clone)]
struct Reports {
    fates: Vec<(i64, &'static str, Option<&'static str>)>,
    other_fates: Option<Vec<(i64, &'static str, Option<&'static str>)>>,
    shown: &'static str,
    conflicts: Vec<(&'static str, i64, &'static str)>,
    totals: (i64, i64, i64),
    restored: Option<(i64, i64)>,
}

fn fates(reports: &[(i64, &'static str, Option<&'static str>)]) -> Value {
    Value::list(reports.iter().map(|(value, status, by)| {
        let is_final = *status != "current";
        Value::list([
            format!("r{value}").into(),
            (*status).into(),
            by.map(str::to_owned).into(),
            is_final.into(),
        ])
    }))
}

fn verdict(script: &Script, reports: &Reports) -> Verdict {
    let mut script = Script::clone(script);
    for node in 1..=2_i64 {
        let of = if node == 2 { reports.other_fates.as_ref() } else { None };
        let list = Value::list([node.into(), 1.into(), fates(of.unwrap_or(&reports.fates))]);
        script.operation("fates", 1, Kind::Ok, list);
        let shown = Value::list([node.into(), 1.into(), reports.shown.into(), Value::Nil]);
        script.operation("shown", 1, Kind::Ok, shown);
        let lost = reports.conflicts.iter().map(|(receipt, value, by)| {
            Value::list([(*receipt).into(), "k1".into(), value.to_string().into(), (*by).into()])
        });
        let lost = Value::list([node.into(), "lww".into(), Value::list(lost)]);
        script.operation("conflicts", 1, Kind::Ok, lost);
        let (lost, effective, pending) = reports.totals;
        let totals =
            Value::list([node.into(), "lww".into(), lost.into(), effective.into(), pending.into()]);
        script.operation("totals", 1, Kind::Ok, totals);
    }
    if let Some((value, seen)) = reports.restored {
        let seen = Value::list([Value::keyed(1, seen)]);
        let restored = Value::list([1.into(), 1.into(), value.into(), seen]);
        script.operation("restore", 1, Kind::Ok, restored);
    }
    FateChecker.check(&script.history(), Budget::default())
}

/// Node 2 replaces node 1's 10 by 20; node 1, which does not have that yet, replaces 10 by 11.
fn forked() -> (Script, Reports) {
    let mut script = Script::default();
    write(&mut script, 10, 1, None);
    write(&mut script, 20, 2, Some(10));
    write(&mut script, 11, 1, Some(10));
    let reports = Reports {
        fates: vec![(10, "superseded", None), (11, "lost", Some("r20")), (20, "current", None)],
        other_fates: None,
        shown: "r20",
        conflicts: vec![("r11", 11, "r20")],
        totals: (1, 1, 0),
        restored: Some((11, 11)),
    };
    (script, reports)
}

fn kinds(script: &Script, reports: &Reports) -> Vec<String> {
    let verdict = verdict(script, reports);
    let mut kinds: Vec<String> =
        verdict.anomalies.iter().map(|anomaly| anomaly.kind.clone()).collect();
    kinds.sort();
    kinds.dedup();
    kinds
}

#[test]
fn fork_with_reported_loss_is_valid() {
    let (script, reports) = forked();
    let verdict = verdict(&script, &reports);
    assert_eq!(verdict.validity, Validity::Valid, "{}", verdict.reason);
    assert_eq!(verdict.figures["effective_at_least"], 1);
    assert_eq!(verdict.figures["effective_at_most"], 1);
}

#[test]
fn each_wrong_report_about_a_fork_has_its_anomaly() {
    let (script, good) = forked();
    let expect = |change: fn(&mut Reports), kind: &str| {
        let mut reports = good.clone();
        change(&mut reports);
        let found = kinds(&script, &reports);
        assert!(found.iter().any(|found| found == kind), "{kind}: {found:?}");
    };
    expect(|s| s.fates[1] = (11, "superseded", None), "lost-in-silence");
    expect(|s| s.fates[0] = (10, "lost", Some("r20")), "seen-and-lost");
    expect(|s| s.fates[1] = (11, "unknown", None), "unaccounted");
    expect(|s| s.fates[1] = (11, "lost", Some("r99")), "lost-to-nobody");
    expect(|s| s.fates[0] = (10, "current", None), "replaced-and-current");
    expect(|s| s.fates[0] = (10, "current", None), "current-and-not-shown");
    expect(|s| s.fates[2] = (20, "superseded", None), "shown-and-not-current");
    expect(|s| s.fates.truncate(2), "unaccounted");
    expect(|s| s.other_fates = Some(vec![(11, "superseded", None)]), "fates-differ");
    expect(|s| s.conflicts.clear(), "loss-not-recorded");
    expect(|s| s.conflicts.push(("r10", 10, "r20")), "recorded-and-not-lost");
    expect(|s| s.conflicts.push(("r77", 77, "r20")), "conflict-of-nobody");
    expect(|s| s.conflicts[0].1 = 10, "misquoted-conflict");
    expect(|s| s.totals.0 = 0, "wrong-direct-loss");
    expect(|s| s.totals.1 = 2, "wrong-effective-loss");
    expect(|s| s.totals.2 = 1, "never-final");
    expect(|s| s.restored = Some((11, 20)), "not-restored");
}

#[test]
fn intervening_writes_bound_the_effective_loss() {
    let mut script = Script::default();
    write(&mut script, 5, 1, None);
    write(&mut script, 20, 2, Some(5));
    write(&mut script, 10, 1, Some(5));
    // The client of node 1 had read 10; node 2's write may have arrived before this one was
    // executed.
    write(&mut script, 11, 1, Some(10));
    let reports = |fate: &'static str, by: Option<&'static str>, effective: i64| Reports {
        fates: vec![
            (5, "superseded", None),
            (10, fate, by),
            (20, "lost", Some("r11")),
            (11, "current", None),
        ],
        other_fates: None,
        shown: "r11",
        conflicts: [("r10", 10, "r11"), ("r20", 20, "r11")]
            .into_iter()
            .filter(|(receipt, _, _)| *receipt != "r10" || by.is_some())
            .collect(),
        totals: (1 + i64::from(by.is_some()), effective, 0),
        restored: None,
    };
    for (fate, by, effective) in [("superseded", None, 2), ("lost", Some("r11"), 3)] {
        let verdict = verdict(&script, &reports(fate, by, effective));
        assert_eq!(verdict.validity, Validity::Valid, "{fate}: {}", verdict.reason);
    }
    assert_eq!(kinds(&script, &reports("superseded", None, 3)), ["wrong-effective-loss"]);
}

/// A write without a response whose value all nodes return at the end: it is counted, and the write
/// that its client had read is its parent.
#[test]
fn unanswered_current_write_is_found_by_value() {
    let mut script = Script::default();
    write(&mut script, 10, 1, None);
    let task = Value::keyed(1, 30);
    let event = script.operation("write", task.clone(), Kind::Info, task);
    event.node = Some(1);
    event.with("context", true).with("shown", "r10").with("shown-value", 10);
    for node in 1..=2_i64 {
        let fates = fates(&[(10, "superseded", None)]);
        script.operation("fates", 1, Kind::Ok, Value::list([node.into(), 1.into(), fates]));
        let shown = Value::list([node.into(), 1.into(), "r30".into(), 30.into()]);
        script.operation("shown", 1, Kind::Ok, shown);
        let none = Value::list([node.into(), "lww".into(), Value::list([])]);
        script.operation("conflicts", 1, Kind::Ok, none);
        let totals = [node.into(), "lww".into(), 0.into(), 0.into(), 0.into()];
        script.operation("totals", 1, Kind::Ok, Value::list(totals));
    }
    let verdict = FateChecker.check(&script.history(), Budget::default());
    assert_eq!(verdict.validity, Validity::Valid, "{}", verdict.reason);
}

/// Node 1 receives node 2's 20, which had replaced 10, and then a write whose client had read 10:
/// that removes 20 unseen, and does not build on it.
#[test]
fn write_does_not_build_on_a_replaced_value() {
    let mut script = Script::default();
    write(&mut script, 10, 1, None);
    write(&mut script, 20, 2, Some(10));
    write(&mut script, 11, 1, Some(10));
    write(&mut script, 12, 1, Some(11));
    let reports = |effective| Reports {
        fates: vec![
            (10, "superseded", None),
            (20, "lost", Some("r11")),
            (11, "superseded", None),
            (12, "current", None),
        ],
        other_fates: None,
        shown: "r12",
        conflicts: vec![("r20", 20, "r11")],
        totals: (1, effective, 0),
        restored: None,
    };
    let verdict = verdict(&script, &reports(2));
    assert_eq!(verdict.validity, Validity::Valid, "{}", verdict.reason);
    assert_eq!(verdict.figures["effective_at_least"], 2);
    assert_eq!(kinds(&script, &reports(1)), ["wrong-effective-loss"]);
}
