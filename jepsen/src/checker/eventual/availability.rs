//! Checks that every running node answered, even without connections to others.
//!
//! Why it exists: availability is the benefit of eventual consistency. While only links between
//! nodes are broken, a node has no reason to refuse a request or to be late.
//!
//! Promises: a refused or unanswered operation is an anomaly, unless its own node was killed,
//! stopped or paused then or just before, it had been asked to leave the cluster, another fault
//! affected all nodes, or the request itself was invalid. A node may also refuse the removal of a key that it is
//! receiving by a state sync, during a fault or just after it, if the workload marks that with `in-state-sync`.
//! A wrong clock excuses nothing. The verdict is `unknown`
//! if no operation was answered, or none during the partitions. Latencies during link faults, and
//! of nodes without a majority, are reported beside those before (`cut_off`), but not checked:
//! other programs use the machine too.

use serde_json::json;

use super::lost_disks::nodes;
use super::partition_latency::{CutOff, latencies};
use crate::checker::anomalies::{Findings, ended, extra, extra_number, shows};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::faults::{Outcome, Window, windows};
use crate::history::{Event, History, Kind, Operation, Value};

/// Faults that affect only links, and no node itself.
const LINKS: &[&str] = &["partition", "packet"];
/// Faults that affect only the nodes that they name.
const OWN: &[&str] = &["kill", "pause", "restarts", "transfer", "gray"];
/// Changes of the cluster that no node has a reason to notice. A node that leaves is [`leaving`].
const HARMLESS: &[&str] = &["join", "move"];
/// How long a node may need after it was down or paused until it answers as before, in nanoseconds.
const AFTERMATH: u64 = 10_000_000_000;
/// A fault is recorded when it is in force: it may have affected requests for so long before. The nodes
/// that it names are excused for as long as the nemesis took to inject it, if that is longer.
const LEAD: u64 = 5_000_000_000;
/// The time that a removal or a replacement is assumed to have taken if the history does not record it.
const LEAD_OF_LEAVING: u64 = 30_000_000_000;
/// Error codes of requests that every node must refuse.
const EARNED: &[&str] = &["too_many_siblings"];

/// The checker of availability.
#[derive(Clone, Copy, Debug)]
pub struct Availability;

impl Checker for Availability {
    fn name(&self) -> &'static str {
        "availability"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let all_windows = windows(history);
        let windows: Vec<Window> = all_windows.iter().filter(|it| is_fault(it)).cloned().collect();
        let (links, others): (Vec<_>, Vec<_>) =
            windows.iter().partition(|window| LINKS.contains(&window.name.as_str()));
        let mut findings = Findings::default();
        let (mut connected, mut cut) = (Vec::new(), Vec::new());
        let (mut answered, mut answered_cut, mut excused) = (0_u64, 0_u64, 0_u64);
        let mut sides = CutOff::of(&windows);
        for operation in history.operations() {
            if *extra(operation.invoke, "final") != Value::Nil {
                continue;
            }
            let is_excused = is_refused_in_state_sync(&operation, &all_windows)
                || others.iter().any(|window| excuses(window, &operation));
            let within = |window: &&&Window| {
                operation.invoke.time <= window.end && ended(&operation) >= window.begin
            };
            let is_cut = links.iter().any(|window| within(&window));
            match operation.complete.filter(|event| answers(event)) {
                Some(_) => {
                    answered += 1;
                    answered_cut += u64::from(is_cut);
                    if is_excused {
                        continue;
                    }
                    let took = took(&operation);
                    let times = if is_cut { &mut cut } else { &mut connected };
                    times.push(took);
                    sides.add(&operation, took, is_cut);
                }
                None if is_excused => excused += 1,
                None => refused(&operation, is_cut, &mut findings),
            }
        }
        let figures = json!({
            "answered": answered, "answered_while_cut": answered_cut, "excused": excused,
            "quiet": latencies(&mut connected), "links_broken": latencies(&mut cut),
            "cut_off": sides.figures(),
        });
        let fine = format!(
            "{answered} operations were answered by the node that they were sent to, {answered_cut} of them \
             while links were broken; {excused} were not, for which there was another reason{}",
            sides.words()
        );
        let blind = answered_cut == 0 && links.iter().any(|window| window.name == "partition");
        findings.verdict(self.name(), if blind { 0 } else { answered }, fine, figures)
    }
}

/// Returns whether the fault may be the reason why an operation was not answered; the event for the
/// end of all faults is listed among the faults.
fn is_fault(window: &Window) -> bool {
    let name = window.name.as_str();
    // The cluster may have accepted a removal of which the nemesis saw no effect.
    let began =
        window.has_effect() || window.outcome == Outcome::Failed && leaving(window).is_some();
    began && crate::history::faults::is_fault(name) && !HARMLESS.contains(&name)
}

/// Returns the node that was asked to leave, or is replaced while it runs. It never comes back.
fn leaving(window: &Window) -> Option<i64> {
    let name = match window.name.as_str() {
        "leave" => "node",
        "replace" => "old",
        _ => return None,
    };
    field(window, name)?.as_int()
}

/// Returns a field of the value of a fault.
fn field<'a>(window: &'a Window, name: &str) -> Option<&'a Value> {
    let Value::Map(pairs) = &window.value else { return None };
    pairs.iter().find(|(key, _)| key.as_text() == Some(name)).map(|(_, value)| value)
}

/// Returns whether a fault, other than of links, excuses that this operation was not answered.
fn excuses(window: &Window, operation: &Operation<'_>) -> bool {
    if window.name == "clock" {
        return false;
    }
    let node = operation.complete.and_then(|event| event.node).map(i64::from);
    let since = window.begin.saturating_sub(LEAD);
    let assumed =
        if leaving(window).is_some() || window.name == "replace" { LEAD_OF_LEAVING } else { 0 };
    let named_since = since.min(window.attempted.unwrap_or(window.begin.saturating_sub(assumed)));
    if let Some(leaving) = leaving(window) {
        return node.is_none_or(|node| node == leaving) && ended(operation) >= named_since;
    }
    let named = nodes(field(window, "nodes").unwrap_or(&window.value));
    let since = if node.is_some_and(|node| named.contains(&node)) { named_since } else { since };
    let touches =
        operation.invoke.time <= window.end.saturating_add(AFTERMATH) && ended(operation) >= since;
    let spares = OWN.contains(&window.name.as_str())
        && node.is_some_and(|node| !named.is_empty() && !named.contains(&node));
    touches && !spares
}

/// Returns whether an operation was refused for a state sync that one of these faults may have caused or delayed.
fn is_refused_in_state_sync(operation: &Operation<'_>, faults: &[Window]) -> bool {
    let failure = operation.complete.filter(|event| event.kind == Kind::Fail);
    let is_marked = failure.is_some_and(|event| *extra(event, "in-state-sync") != Value::Nil);
    let is_recent = |fault: &Window| {
        ended(operation) >= fault.begin.saturating_sub(LEAD)
            && operation.invoke.time <= fault.end.saturating_add(AFTERMATH)
    };
    is_marked && faults.iter().filter(|fault| fault.has_effect()).any(is_recent)
}

/// Returns how long a node took to answer, without what the client did before its last request.
fn took(operation: &Operation<'_>) -> u64 {
    let before = operation.complete.and_then(|event| extra_number(event, "sent-us")).unwrap_or(0);
    let all = ended(operation).saturating_sub(operation.invoke.time);
    all.saturating_sub(before.saturating_mul(1000))
}

/// Returns whether the event counts as an answer: a success, or a refusal of an invalid request.
fn answers(event: &Event) -> bool {
    event.kind == Kind::Ok || event.error.as_deref().is_some_and(|error| EARNED.contains(&error))
}

fn refused(operation: &Operation<'_>, is_cut: bool, findings: &mut Findings) {
    let error = operation.complete.and_then(|event| event.error.clone()).unwrap_or_default();
    let when = if is_cut { "while only links were broken" } else { "while nothing was broken" };
    let node = operation.complete.and_then(|event| event.node).unwrap_or_default();
    let words = format!(
        "node {node} did not answer :{} {} {when}: {error}",
        operation.invoke.f, operation.invoke.value
    );
    findings.add("unavailable", words, shows([operation]));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::test_script::Script;
    use crate::history::{Process, Value};

    fn fault<'a>(script: &'a mut Script, f: &str) -> &'a mut Event {
        let event = script.event(0, Kind::Info, f, vec![1_i64].into());
        event.process = Process::Nemesis;
        event.extra.insert("effect".into(), Value::Keyword("installed".into()));
        event
    }

    fn verdict(fault_name: &str, kind: Kind, error: &str) -> Verdict {
        let mut script = Script::default();
        script.operation("read", 1, Kind::Ok, 1);
        fault(&mut script, &format!("start-{fault_name}"));
        script.operation("write", 1, kind, 1).error = (!error.is_empty()).then(|| error.to_owned());
        fault(&mut script, &format!("stop-{fault_name}"));
        Availability.check(&script.history(), Budget::default())
    }

    #[test]
    fn isolated_node_must_answer() {
        let good = verdict("partition", Kind::Ok, "");
        assert_eq!(good.validity, Validity::Valid);
        assert_eq!(good.figures["links_broken"]["operations"], 1);
        for kind in [Kind::Fail, Kind::Info] {
            let bad = verdict("partition", kind, "unavailable");
            assert_eq!(bad.validity, Validity::Invalid);
            assert_eq!(bad.anomalies[0].kind, "unavailable");
        }
    }

    #[test]
    fn kills_and_too_many_siblings_are_excused() {
        assert_eq!(verdict("kill", Kind::Info, "connection-lost").validity, Validity::Valid);
        assert_eq!(verdict("partition", Kind::Fail, "too_many_siblings").validity, Validity::Valid);
    }

    #[test]
    fn removal_may_be_refused_in_the_state_sync_after_a_partition() {
        for (kind, delay, found) in [
            (Kind::Fail, 0, Validity::Valid),
            (Kind::Info, 0, Validity::Invalid),
            (Kind::Fail, AFTERMATH, Validity::Invalid),
        ] {
            let mut script = Script::default();
            fault(&mut script, "start-partition");
            script.operation("read", 1, Kind::Ok, 1);
            fault(&mut script, "stop-partition");
            script.operation("delete", 1, kind, 1).with("in-state-sync", true);
            script.last_two().iter_mut().for_each(|event| event.time += delay);
            assert_eq!(Availability.check(&script.history(), Budget::default()).validity, found);
        }
    }

    #[test]
    fn only_the_node_that_was_killed_is_excused() {
        for (at_node, found) in [(1, Validity::Valid), (2, Validity::Invalid)] {
            let mut script = Script::default();
            script.operation("read", 1, Kind::Ok, 1);
            fault(&mut script, "start-kill");
            script.operation("write", 1, Kind::Info, 1).node = Some(at_node);
            assert_eq!(Availability.check(&script.history(), Budget::default()).validity, found);
        }
    }

    #[test]
    fn only_the_leaving_node_is_excused() {
        for (at_node, found) in [(1, Validity::Valid), (2, Validity::Invalid)] {
            let mut script = Script::default();
            script.operation("read", 1, Kind::Ok, 1);
            fault(&mut script, "start-join");
            fault(&mut script, "start-leave").value =
                Value::Map(vec![(Value::Keyword("node".into()), 1.into())]);
            fault(&mut script, "stop-leave");
            script.operation("write", 1, Kind::Info, 1).node = Some(at_node);
            script.last_two().iter_mut().for_each(|event| event.time += 100 * AFTERMATH);
            let verdict = Availability.check(&script.history(), Budget::default());
            assert_eq!(verdict.validity, found, "node {at_node}: {verdict:?}");
        }
    }

    #[test]
    fn named_node_is_excused_while_its_fault_is_injected() {
        let (valid, invalid) = (Validity::Valid, Validity::Invalid);
        for (at_node, took_ms, found) in [
            (1, Some(11_000_i64), valid),
            (2, Some(11_000), invalid),
            (1, Some(7_000), invalid),
            (1, None, valid),
            (2, None, invalid),
        ] {
            let mut script = Script::default();
            script.operation("read", 1, Kind::Ok, 1);
            script.operation("write", 1, Kind::Info, 1).node = Some(at_node);
            let replaced = fault(&mut script, "replace");
            replaced.time += 2 * LEAD;
            if let Some(took_ms) = took_ms {
                replaced.extra.insert("took-ms".into(), Value::from(took_ms));
            }
            let verdict = Availability.check(&script.history(), Budget::default());
            assert_eq!(verdict.validity, found, "node {at_node}: {verdict:?}");
        }
    }

    #[test]
    fn wrong_clock_excuses_nothing() {
        assert_eq!(verdict("clock", Kind::Fail, "unavailable").validity, Validity::Invalid);
        assert_eq!(verdict("clock", Kind::Fail, "overloaded").validity, Validity::Invalid);
        assert_eq!(verdict("clock", Kind::Info, "timeout").validity, Validity::Invalid);
    }

    #[test]
    fn partition_without_responses_is_unknown() {
        let mut script = Script::default();
        script.operation("read", 1, Kind::Ok, 1);
        fault(&mut script, "start-partition");
        fault(&mut script, "power");
        script.operation("read", 1, Kind::Fail, 1);
        fault(&mut script, "stop-partition");
        let verdict = Availability.check(&script.history(), Budget::default());
        assert_eq!(verdict.validity, Validity::Unknown, "{}", verdict.reason);
        let mut script = Script::default();
        fault(&mut script, "power");
        script.operation("read", 1, Kind::Info, 1);
        let verdict = Availability.check(&script.history(), Budget::default());
        assert_eq!(verdict.validity, Validity::Unknown, "{}", verdict.reason);
    }
}
