//! Checks whether a run could have found anything.
//!
//! Why it exists: a test without effective faults, or without successful operations during the
//! faults, passes every checker. The verdict of this module is `valid` or `unknown`, never
//! `invalid`.
//!
//! Promises: `valid` means that faults of each named kind were in force; that enough operations of
//! each kind succeeded, some of them during a fault; that leaders changed if nodes were killed or
//! paused; that replicas moved if nodes joined or left; that every case of the workload and every
//! schedule occurred; and that every final read succeeded. If nodes died during transactions across
//! groups, one of these must have been ended in place of its coordinator.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use crate::api::VariationsCount;
use crate::checker::verdict::{Validity, Verdict};
use crate::history::faults::{CLIENT_PAUSE, Outcome, Window, is_fault, windows};
use crate::history::{History, Kind};
use crate::nemesis::{MOVING, SLOW};

const NAME: &str = "coverage";
/// How long an instantaneous fault counts as in force, in nanoseconds.
const SETTLE_TIME: u64 = 5_000_000_000;
/// Faults after which a leader must have changed.
const LEADER_CHANGING: &[&str] = &["kill", "pause", "power"];
/// Faults that end nodes without a warning.
const KILLING: &[&str] = &["kill", "power"];
/// Operations that are at most one in so many need not have succeeded during a fault.
const OPTIONAL: u64 = 20;

/// The results of the final tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FinalReads {
    /// The number of final tasks.
    pub wanted: u64,
    /// The number of final tasks that ended `ok`.
    pub ok: u64,
}

/// What the check needs besides the history.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// The nemesis, as on the command line.
    pub nemesis: String,
    /// The names of its faults.
    pub faults: Vec<String>,
    /// The number of leader changes.
    pub leader_changes: u64,
    /// The number of replicas that moved to another node.
    pub moves: u64,
    /// The number of nodes.
    pub nodes: usize,
    /// The results of the final tasks.
    pub final_reads: FinalReads,
    /// How many operations of each kind must have succeeded.
    pub needed: Vec<(&'static str, u64)>,
    /// How often each case of the workload and each schedule occurred; none may be 0.
    pub cases: BTreeMap<String, u64>,
    /// How many operations must have succeeded during faults; in a run without faults, at any time.
    pub ok_during_faults: u64,
    /// Whether writes must have been refused as overloaded, so that the checkers show that these had no effect.
    pub needs_refused_writes: bool,
    /// Faults that this machine cannot inject, with the reason.
    pub missing: Vec<String>,
    /// Counters of what clients did besides plain requests.
    pub variations: VariationsCount,
    /// The number of responses over HTTP/2, if the clients had to use it.
    pub http2_responses: Option<u64>,
    /// The transactions that were ended in place of their coordinators, if the workload has any across groups.
    pub resolved: Option<u64>,
}

/// Checks the coverage of a run.
pub fn coverage(history: &History, evidence: &Evidence) -> Verdict {
    let all = windows(history);
    let (load, is_slow_named) = (load(&all, evidence), names(evidence).contains(SLOW));
    // Slow nodes that the plan does not name are as usual as pauses of the clients.
    let is_note = |name: &str| !is_fault(name) || name == SLOW && !is_slow_named;
    let faults = all.iter().filter(|window| window.has_effect() && is_fault(&window.name)).count();
    let windows: Vec<Window> = all.into_iter().filter(|window| !is_note(&window.name)).collect();
    let installed: BTreeMap<&str, u64> = counted(&windows, Outcome::Installed);
    let spans = spans(&windows);
    let mut ok: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    let mut begun: BTreeMap<&str, u64> = BTreeMap::new();
    for operation in history.operations() {
        if !operation.invoke.extra.contains_key("final") {
            *begun.entry(&operation.invoke.f).or_default() += 1;
        }
        let Some(event) = operation.complete.filter(|event| event.kind == Kind::Ok) else {
            continue;
        };
        let counts = ok.entry(&operation.invoke.f).or_default();
        counts.0 += 1;
        counts.1 += u64::from(is_within(&spans, event.time));
    }
    let mut gaps = Vec::new();
    check_faults(evidence, &windows, &installed, &mut gaps);
    let all_begun: u64 = begun.values().sum();
    for (f, least) in &evidence.needed {
        // Rare operations may miss every fault by chance; final reads always do.
        let is_rare = begun.get(f).copied().unwrap_or_default() * OPTIONAL <= all_begun;
        let (all, within) = ok.get(f).copied().unwrap_or_default();
        if all < *least {
            gaps.push(format!("only {all} of at least {least} operations :{f} were ok"));
        } else if !installed.is_empty() && within == 0 && !is_rare {
            gaps.push(format!("no operation :{f} was ok while a fault was in force"));
        }
    }
    let has_faults = !evidence.faults.is_empty();
    let count: u64 = ok.values().map(|(all, within)| if has_faults { within } else { all }).sum();
    let lacking = evidence.ok_during_faults.saturating_sub(count);
    let later = ok_after_last_fault(history, &windows, &spans).min(lacking);
    let count = count + later;
    if count < evidence.ok_during_faults {
        let (least, when) = (evidence.ok_during_faults, has_faults.then_some(" during faults"));
        let when = when.unwrap_or_default();
        gaps.push(format!("only {count} of at least {least} operations were ok{when}"));
    }
    check_observations(evidence, &installed, &mut gaps);
    if evidence.needs_refused_writes && !has_refused_write(history) {
        gaps.push(
            "no write was refused as overloaded: use more clients, or a shorter --request-timeout"
                .to_owned(),
        );
    }
    let by_f: BTreeMap<&str, _> = ok
        .iter()
        .map(|(f, (all, within))| (*f, json!({"ok": all, "while_broken": within})))
        .collect();
    let figures = json!({
        "faults_installed": installed, "faults_skipped": counted(&windows, Outcome::Skipped),
        "faults_failed": counted(&windows, Outcome::Failed), "operations": by_f,
        "leader_changes": evidence.leader_changes, "moves": evidence.moves, "missing": evidence.missing,
        "final_reads": evidence.final_reads.ok, "load": load, "cases": evidence.cases,
        "http2_responses": evidence.http2_responses, "resolved": evidence.resolved,
        "counted_after_last_fault": later,
    });
    let verdict = if gaps.is_empty() {
        Verdict::valid(NAME, summary_sentence(faults, evidence, later))
    } else {
        Verdict::unknown(NAME, gaps.join("; "))
    };
    debug_assert!(verdict.validity != Validity::Invalid, "coverage refutes nothing");
    verdict.with_figures(figures)
}

/// Returns the number of operations that were ok after the last fault, if no further fault is possible; else 0.
///
/// Some faults cannot recur: the last spare node has left, or the cluster has its largest size. A longer run would add
/// no operation during a fault, so those on the changed cluster count in their place. Final reads do not count.
fn ok_after_last_fault(history: &History, windows: &[Window], spans: &[(u64, u64)]) -> u64 {
    let Some(&(_, end)) = spans.last() else { return 0 };
    let is_exhausted = |name: &str| {
        let last = windows.iter().rfind(|window| window.name == name);
        last.is_some_and(|window| window.is_exhausted && window.begin >= end)
    };
    if !windows.iter().all(|window| is_exhausted(&window.name)) {
        return 0;
    }
    let operations = history.operations().into_iter();
    let regular = operations.filter(|operation| !operation.invoke.extra.contains_key("final"));
    let completed = regular.filter_map(|operation| operation.complete);
    completed.filter(|event| event.kind == Kind::Ok && event.time > end).count() as u64
}

fn has_refused_write(history: &History) -> bool {
    let mut failed = history.events.iter().filter(|event| event.kind == Kind::Fail);
    failed.any(|event| event.f != "read" && event.error.as_deref() == Some("overloaded"))
}

/// Checks what the run observed besides the history.
fn check_observations(
    evidence: &Evidence,
    installed: &BTreeMap<&str, u64>,
    gaps: &mut Vec<String>,
) {
    let deposing = LEADER_CHANGING.iter().any(|name| installed.contains_key(name));
    if deposing && evidence.leader_changes == 0 && evidence.nodes > 1 {
        gaps.push("no group changed its leader".to_owned());
    }
    if evidence.moves == 0 && MOVING.iter().any(|name| installed.contains_key(name)) {
        gaps.push("no replica moved to another node".to_owned());
    }
    let missed = evidence.cases.iter().filter(|(_, count)| **count == 0);
    let missed: Vec<String> = missed.map(|(case, _)| format!("`{case}`")).collect();
    if !missed.is_empty() {
        gaps.push(format!("these cases never occurred: {}", missed.join(", ")));
    }
    if evidence.resolved == Some(0) && KILLING.iter().any(|name| installed.contains_key(name)) {
        gaps.push("no transaction of a dead coordinator was resolved".to_owned());
    }
    if evidence.http2_responses == Some(0) {
        gaps.push("no response came over HTTP/2".to_owned());
    }
    if evidence.final_reads.ok < evidence.final_reads.wanted {
        let FinalReads { ok, wanted } = evidence.final_reads;
        gaps.push(format!("{ok} of {wanted} final reads were ok"));
    }
}

fn summary_sentence(faults: usize, evidence: &Evidence, later: u64) -> String {
    if faults == 0 {
        return "there were no faults, and enough operations of each kind were ok".to_owned();
    }
    let moves = match evidence.moves {
        0 => String::new(),
        moves => format!(", {moves} replicas moved"),
    };
    let later = match later {
        0 => String::new(),
        later => format!(
            "; no further fault was possible, so {later} of the {} required operations came after the last one",
            evidence.ok_during_faults
        ),
    };
    format!(
        "{faults} faults were in force, leaders changed {} times{moves}, operations of each kind were ok meanwhile{later}",
        evidence.leader_changes
    )
}

fn counted(windows: &[Window], outcome: Outcome) -> BTreeMap<&str, u64> {
    let mut counts = BTreeMap::new();
    for window in windows.iter().filter(|window| window.outcome == outcome) {
        *counts.entry(window.name.as_str()).or_default() += 1;
    }
    counts
}

/// Returns the faults of the plan without their variants.
fn names(evidence: &Evidence) -> BTreeSet<&str> {
    evidence.faults.iter().map(|name| name.split(':').next().unwrap_or(name)).collect()
}

/// Returns figures about pauses, bursts, repeats and batches.
fn load(windows: &[Window], evidence: &Evidence) -> serde_json::Value {
    let there = |name: &str| {
        let named = windows.iter().filter(move |window| window.name == name && window.has_effect());
        named.map(|window| (window.begin, window.end)).collect::<Vec<_>>()
    };
    let silences = there(CLIENT_PAUSE);
    let faults = windows.iter().filter(|window| window.has_effect() && is_fault(&window.name));
    let in_silence = faults.filter(|window| is_within(&silences, window.begin)).count();
    json!({
        "silences": silences.len(), "faults_in_silence": in_silence, "slow": there(SLOW).len(),
        "repeats": evidence.variations.repeats, "batched": evidence.variations.batched,
    })
}

/// Checks that each named fault was in force; of `all`, one is enough.
fn check_faults(
    evidence: &Evidence,
    windows: &[Window],
    installed: &BTreeMap<&str, u64>,
    gaps: &mut Vec<String>,
) {
    if evidence.nemesis.split(',').any(|part| part.trim() == "all") {
        if installed.is_empty() {
            gaps.push("no fault was ever in force".to_owned());
        }
        return;
    }
    for name in names(evidence).into_iter().filter(|name| !installed.contains_key(name)) {
        let why = windows.iter().rev().find(|window| window.name == name);
        let why = why.map(|window| window.why.clone().unwrap_or_default());
        gaps.push(match why {
            Some(why) => format!("the fault {name} was never in force: {why}"),
            None => format!("the fault {name} was never tried"),
        });
    }
}

/// Returns when any fault was in force, as spans that do not overlap.
fn spans(windows: &[Window]) -> Vec<(u64, u64)> {
    let mut spans: Vec<(u64, u64)> = windows
        .iter()
        .filter(|window| window.has_effect())
        .map(|window| {
            let end = if window.lasts() { window.end } else { window.begin + SETTLE_TIME };
            (window.begin, end)
        })
        .collect();
    spans.sort_unstable();
    let mut merged: Vec<(u64, u64)> = Vec::new();
    for (begin, end) in spans {
        match merged.last_mut() {
            Some(last) if begin <= last.1 => last.1 = last.1.max(end),
            _ => merged.push((begin, end)),
        }
    }
    merged
}

fn is_within(spans: &[(u64, u64)], time: u64) -> bool {
    let after = spans.partition_point(|(begin, _)| *begin <= time);
    after.checked_sub(1).and_then(|index| spans.get(index)).is_some_and(|(_, end)| time <= *end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::test_script::Script;
    use crate::history::{Process, Value};
    use crate::nemesis::FaultEffect;

    fn nemesis(script: &mut Script, f: &str, effect: &str) {
        let event = script.event(0, Kind::Info, f, Value::Nil);
        event.process = Process::Nemesis;
        event.extra.insert("effect".into(), Value::Keyword(effect.into()));
    }

    fn run(effect: &str, within: bool, changes: u64, last: u64) -> Verdict {
        let mut script = Script::default();
        nemesis(&mut script, "start-kill", effect);
        if within {
            script.operation("read", 1, Kind::Ok, 1);
        }
        nemesis(&mut script, "stop-kill", effect);
        script.operation("read", 1, Kind::Ok, 1);
        let evidence = Evidence {
            nemesis: "kill:all".into(),
            faults: vec!["kill:all".into()],
            leader_changes: changes,
            moves: 0,
            nodes: 3,
            final_reads: FinalReads { wanted: 1, ok: last },
            needed: vec![("read", 1)],
            ..Evidence::default()
        };
        coverage(&script.history(), &evidence)
    }

    #[test]
    fn faults_with_operations_are_covered() {
        let good = run("installed", true, 2, 1);
        assert_eq!(good.validity, Validity::Valid, "{}", good.reason);
        assert_eq!(good.figures["operations"]["read"]["while_broken"], 1);
    }

    #[test]
    fn fault_during_a_pause_is_counted() {
        let mut script = Script::default();
        for (f, effect) in [
            ("start-silence", "installed"),
            ("start-kill", "installed"),
            ("stop-silence", "installed"),
            ("start-slow", "installed"),
        ] {
            nemesis(&mut script, f, effect);
        }
        let verdict = coverage(&script.history(), &Evidence::default());
        let load = &verdict.figures["load"];
        assert_eq!((&load["silences"], &load["faults_in_silence"]), (&1.into(), &1.into()));
        assert_eq!(
            verdict.figures["faults_installed"],
            json!({ "kill": 1 }),
            "slow was not asked for"
        );
    }

    #[test]
    fn only_operations_during_faults_count_as_work() {
        let mut script = Script::default();
        nemesis(&mut script, "start-partition", "installed");
        script.operation("read", 1, Kind::Ok, 1);
        script.operation("read", 1, Kind::Fail, 1);
        nemesis(&mut script, "stop-partition", "installed");
        script.operation("read", 1, Kind::Ok, 1);
        let is_valid = |faults: &[&str], ok_during_faults| {
            let faults = faults.iter().map(ToString::to_string).collect();
            let evidence = Evidence { faults, ok_during_faults, ..Evidence::default() };
            coverage(&script.history(), &evidence).validity == Validity::Valid
        };
        assert!(is_valid(&["partition"], 1) && !is_valid(&["partition"], 2));
        assert!(is_valid(&[], 2) && !is_valid(&[], 3), "without faults, all operations count");
    }

    #[test]
    fn later_operations_count_once_no_fault_is_possible() {
        let skipped = FaultEffect::skipped(Value::Nil, "not now");
        let exhausted = FaultEffect::exhausted(Value::Nil, "too few nodes");
        for (attempts, is_valid) in [
            (&[("leave", &exhausted)][..], true),
            (&[("leave", &skipped), ("leave", &skipped)], false),
            (&[("leave", &exhausted), ("leave", &skipped)], false),
            (&[("leave", &exhausted), ("pause", &skipped)], false),
        ] {
            let mut script = Script::default();
            script.operation("read", 1, Kind::Ok, 1);
            nemesis(&mut script, "start-leave", "installed");
            script.operation("read", 1, Kind::Ok, 1);
            nemesis(&mut script, "stop-leave", "installed");
            for (name, effect) in attempts {
                let event = script.event(0, Kind::Info, &format!("start-{name}"), Value::Nil);
                (event.process, event.extra) = (Process::Nemesis, effect.event("").extra);
            }
            script.operation("read", 1, Kind::Ok, 1);
            let last = script.event(1, Kind::Invoke, "read", Value::Nil);
            last.extra.insert("final".into(), Value::Bool(true));
            script.event(1, Kind::Ok, "read", Value::Nil);
            let [one, two, three] = [1, 2, 3].map(|ok_during_faults| {
                let faults = vec!["leave".to_owned()];
                let evidence =
                    Evidence { faults, moves: 1, ok_during_faults, ..Evidence::default() };
                coverage(&script.history(), &evidence).reason
            });
            let has = |reason: &str| !reason.contains("operations were ok during");
            assert_eq!(
                (has(&one), has(&two), has(&three)),
                (true, is_valid, false),
                "{attempts:?}"
            );
            assert!(!one.contains("no further fault"), "{one}");
            assert_eq!(two.contains("1 of the 2 required operations"), is_valid, "{two}");
        }
    }

    #[test]
    fn http2_run_needs_an_http2_response() {
        for (responses, is_valid) in [(None, true), (Some(1), true), (Some(0), false)] {
            let evidence = Evidence { http2_responses: responses, ..Evidence::default() };
            let verdict = coverage(&Script::default().history(), &evidence);
            assert_eq!(verdict.validity == Validity::Valid, is_valid, "{}", verdict.reason);
        }
    }

    #[test]
    fn kills_need_a_resolved_transaction() {
        let mut script = Script::default();
        nemesis(&mut script, "start-kill", "installed");
        for (resolved, is_valid) in [(None, true), (Some(1), true), (Some(0), false)] {
            let verdict =
                coverage(&script.history(), &Evidence { resolved, ..Evidence::default() });
            assert_eq!(verdict.validity == Validity::Valid, is_valid, "{}", verdict.reason);
        }
    }

    #[test]
    fn every_case_must_have_occurred() {
        for (count, is_valid) in [(0, false), (1, true)] {
            let cases = BTreeMap::from([("put: 201".into(), 7), ("txn: else".into(), count)]);
            let evidence = Evidence { cases, ..Evidence::default() };
            let verdict = coverage(&Script::default().history(), &evidence);
            assert_eq!(verdict.validity == Validity::Valid, is_valid, "{}", verdict.reason);
            assert_eq!(verdict.reason.contains("`txn: else`"), !is_valid);
            assert_eq!(verdict.figures["cases"]["put: 201"], 7);
        }
    }

    #[test]
    fn join_needs_a_moved_replica() {
        let mut script = Script::default();
        nemesis(&mut script, "start-join", "installed");
        for (moves, is_valid) in [(0, false), (2, true)] {
            let evidence = Evidence { moves, ..Evidence::default() };
            let verdict = coverage(&script.history(), &evidence);
            assert_eq!(verdict.validity == Validity::Valid, is_valid, "{}", verdict.reason);
        }
    }

    #[test]
    fn each_gap_makes_it_unknown() {
        for (verdict, word) in [
            (run("skipped", true, 2, 1), "never in force"),
            (run("installed", false, 2, 1), "while a fault"),
            (run("installed", true, 0, 1), "leader"),
            (run("installed", true, 2, 0), "final reads"),
        ] {
            assert_eq!(verdict.validity, Validity::Unknown);
            assert!(verdict.reason.contains(word), "{}", verdict.reason);
        }
    }
}
