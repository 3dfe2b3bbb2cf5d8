//! Tests of the cycle checker with known verdicts, and with random histories compared with brute
//! force.

use crate::checker::cycles::Cycles;
use crate::checker::verdict::{Validity, Verdict};
use crate::checker::{Budget, Checker};
use crate::history::History;

mod random;

/// Process, time of invocation, time of completion, outcome, micro-operations.
type Txn<'a> = (u64, u64, u64, &'a str, &'a str);

/// Returns the history of these transactions, each with two events; reads contain their results.
fn history(txns: &[Txn<'_>]) -> History {
    let mut lines: Vec<(u64, String)> = Vec::new();
    for (process, from, to, kind, micros) in txns {
        let line = |kind| format!("{{:process {process} :type :{kind} :f :txn :value {micros}}}");
        lines.push((*from, line("invoke")));
        if *kind != "open" {
            lines.push((*to, line(kind)));
        }
    }
    lines.sort();
    let text: Vec<String> = lines.into_iter().map(|(_, line)| line).collect();
    // Invocations also contain the results of reads, which does no harm: only completions are used.
    History::read_edn(text.join("\n").as_bytes()).unwrap()
}

fn judged(txns: &[Txn<'_>]) -> Verdict {
    Cycles.check(&history(txns), Budget::default())
}

fn invalid(txns: &[Txn<'_>], kind: &str) -> String {
    let verdict = judged(txns);
    assert_eq!(verdict.validity, Validity::Invalid, "{verdict:#?}");
    let found = verdict.anomalies.iter().find(|anomaly| anomaly.kind == kind);
    let found = found.unwrap_or_else(|| panic!("no {kind} in {verdict:#?}"));
    assert!(!found.events.is_empty(), "{found:#?}");
    found.words.clone()
}

fn valid(txns: &[Txn<'_>]) {
    let verdict = judged(txns);
    assert_eq!(verdict.validity, Validity::Valid, "{verdict:#?}");
}

#[test]
fn serial_history_is_valid() {
    valid(&[
        (0, 0, 1, "ok", "[[:append 1 1] [:append 2 2]]"),
        (1, 2, 3, "ok", "[[:r 1 [1]] [:append 1 3]]"),
        (2, 4, 5, "ok", "[[:r 1 [1 3]] [:r 2 [2]]]"),
    ]);
}

#[test]
fn write_cycle_is_g0() {
    let words = invalid(
        &[
            (0, 0, 10, "ok", "[[:append 1 1] [:append 2 2]]"),
            (1, 1, 11, "ok", "[[:append 1 3] [:append 2 4]]"),
            (2, 12, 13, "ok", "[[:r 1 [1 3]] [:r 2 [4 2]]]"),
        ],
        "G0",
    );
    assert!(words.contains("the transaction of process 0 (events 0-2)"), "{words}");
}

#[test]
fn aborted_read_is_g1a() {
    invalid(&[(0, 0, 1, "fail", "[[:append 1 1]]"), (1, 2, 3, "ok", "[[:r 1 [1]]]")], "G1a");
}

#[test]
fn intermediate_read_is_g1b() {
    invalid(
        &[
            (0, 0, 4, "ok", "[[:append 1 1] [:append 1 2]]"),
            (1, 1, 3, "ok", "[[:r 1 [1]]]"),
            (2, 5, 6, "ok", "[[:r 1 [1 2]]]"),
        ],
        "G1b",
    );
}

#[test]
fn read_cycle_is_g1c() {
    invalid(
        &[
            (0, 0, 10, "ok", "[[:append 1 1] [:r 2 [2]]]"),
            (1, 1, 11, "ok", "[[:append 2 2] [:r 1 [1]]]"),
        ],
        "G1c",
    );
}

#[test]
fn read_skew_is_g_single() {
    invalid(
        &[
            (0, 0, 10, "ok", "[[:append 1 1] [:append 2 2]]"),
            (1, 1, 11, "ok", "[[:r 1 [1]] [:r 2 nil]]"),
            (2, 12, 13, "ok", "[[:r 1 [1]] [:r 2 [2]]]"),
        ],
        "G-single-item",
    );
}

#[test]
fn write_skew_is_a_g2() {
    invalid(
        &[
            (0, 0, 10, "ok", "[[:r 1 nil] [:append 2 2]]"),
            (1, 1, 11, "ok", "[[:r 2 nil] [:append 1 1]]"),
            (2, 12, 13, "ok", "[[:r 1 [1]] [:r 2 [2]]]"),
        ],
        "G2-item",
    );
}

#[test]
fn missed_earlier_write_violates_real_time() {
    let txns = [
        (0, 0, 1, "ok", "[[:append 1 1]]"),
        (1, 2, 3, "ok", "[[:r 1 nil]]"),
        (2, 4, 5, "ok", "[[:r 1 [1]]]"),
    ];
    let words = invalid(&txns, "G-single-item-realtime");
    assert!(words.contains("before the invocation"), "{words}");
    invalid(&txns, "stale-read");
    // If the read had begun before the append was complete, the history would be valid.
    valid(&[txns[0], (1, 0, 3, "ok", "[[:r 1 nil]]"), txns[2]]);
}

#[test]
fn incompatible_lists_are_reported() {
    let one = (0, 0, 1, "ok", "[[:append 1 1]]");
    let two = (0, 2, 9, "ok", "[[:append 1 2]]");
    invalid(&[one, two, (1, 10, 11, "ok", "[[:r 1 [1 2 1]]]")], "duplicate-elements");
    invalid(&[one, two, (1, 10, 11, "ok", "[[:r 1 [2]]]")], "lost-element");
    invalid(&[one, two, (1, 10, 11, "ok", "[[:r 1 [1 2 3]]]")], "phantom-element");
    invalid(
        &[one, two, (1, 3, 11, "ok", "[[:r 1 [1 2]]]"), (2, 3, 12, "ok", "[[:r 1 [2 1]]]")],
        "incompatible-order",
    );
}

#[test]
fn unanswered_transaction_may_take_effect() {
    for kind in ["info", "open"] {
        let first = (0, 0, 1, kind, "[[:append 1 1]]");
        valid(&[first, (1, 2, 3, "ok", "[[:r 1 nil]]"), (1, 4, 5, "ok", "[[:append 1 2]]")]);
        valid(&[first, (1, 2, 3, "ok", "[[:r 1 [1]]]"), (1, 4, 5, "ok", "[[:append 1 2]]")]);
    }
}

#[test]
fn other_workload_is_not_valid() {
    let verdict = |edn: &str| {
        let history = History::read_edn(edn.as_bytes()).unwrap();
        Cycles.check(&history, Budget::default()).validity
    };
    assert_eq!(verdict(""), Validity::Unknown);
    assert_eq!(verdict("{:process 0 :type :invoke :f :read}"), Validity::Unknown);
    let twice = "{:process 0 :type :invoke :f :txn :value [[:append 1 1] [:append 1 1]]}";
    assert_eq!(verdict(twice), Validity::Unknown);
}
