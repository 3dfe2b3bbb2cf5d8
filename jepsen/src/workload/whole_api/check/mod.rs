//! Checks every response of the workload against the model.
//!
//! Promises: `valid` means that each namespace has an order of its requests that agrees with the
//! positions in the log and with real time, and in which the model gives every response. Refusals that
//! depend on no state, and repetitions, are checked alone; they must have had no effect.

mod resharding;
mod search;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use super::call::{
    self, Answer, Call, Idempotency, Lease, Op, Recorded, STALENESS, User, Write, lines, status,
};
use super::model::{refusal, refusals};
use super::send::is_transient;
use crate::checker::anomalies::Findings;
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::clock::Clock;
use crate::history::History;
use search::Replay;
use steps::{Step, Steps};

const NAME: &str = "model";
/// The most steps that the description of an anomaly has.
const SHOWN: usize = 3;

/// The checker.
#[derive(Debug)]
pub(super) struct ModelChecker;

impl Checker for ModelChecker {
    fn name(&self) -> &'static str {
        NAME
    }

    fn check(&self, history: &History, budget: Budget) -> Verdict {
        let clock = Clock::default();
        Self::check_until(history, &|| u128::from(clock.now()) > budget.time.as_nanos())
    }
}

impl ModelChecker {
    /// Checks a history until `is_late`, which is called for each visited prefix, returns true.
    fn check_until(history: &History, is_late: &dyn Fn() -> bool) -> Verdict {
        let Some(mut calls) = call::recorded(history) else {
            return Verdict::unknown(NAME, "the history has operations of another workload");
        };
        if resharding::was_ordered(history) {
            calls.iter_mut().for_each(resharding::translate);
        }
        let mut findings = Findings::default();
        let mut first_answers = BTreeMap::new();
        let mut namespaces: BTreeMap<&str, Steps<'_>> = BTreeMap::new();
        for recorded in calls.iter().filter(|recorded| recorded.call.op != Op::Create) {
            let Recorded { call, answer, .. } = recorded;
            let codes = refusals::of_call(call);
            let fault = match (&call.idempotency, answer) {
                (_, None) => None,
                (Idempotency::Repeat(key), Some(answer)) => {
                    repeat_fault(first_answers.get(&(call.user, key)).copied(), answer)
                }
                (_, Some(answer)) => fault(call, &codes, answer),
            };
            if let Some((kind, words)) = fault {
                findings.add(kind, format!("{}: {words}", described(recorded)), events(recorded));
            } else if codes.is_empty() && !matches!(call.idempotency, Idempotency::Repeat(_)) {
                namespaces.entry(&call.space.name).or_default().add(recorded);
            }
            if let (Idempotency::New(key), Some(answer)) = (&call.idempotency, answer) {
                first_answers.insert((call.user, key), answer);
            }
        }
        let mut unfinished = 0;
        for Steps(steps) in namespaces.values() {
            let Some(first) = steps.first() else { continue };
            match search::replay(&first.of.call.space, steps, is_late) {
                Replay::Explained => {}
                Replay::Unfinished => unfinished += 1,
                Replay::Stuck(obstacles) => report(&mut findings, steps, &obstacles),
            }
        }
        if unfinished > 0 && findings.is_empty() {
            return Verdict::unknown(NAME, format!("the time ended in {unfinished} namespaces"));
        }
        let answered = calls.iter().filter(|recorded| recorded.answer.is_some()).count();
        let (unknown, namespaces) = (calls.len() - answered, namespaces.len());
        let fine = format!("the model gives all {answered} responses, in {namespaces} namespaces");
        let figures = json!({ "namespaces": namespaces, "unknown_outcomes": unknown });
        findings.verdict(NAME, answered.try_into().unwrap_or(u64::MAX), fine, figures)
    }
}

/// The kind and the description of an anomaly.
type Fault = Option<(&'static str, String)>;

fn repeat_fault(first: Option<&Answer>, answer: &Answer) -> Fault {
    let Some(first) = first else {
        return Some(("wrong-repeat", "it repeats no request that was answered".to_owned()));
    };
    if lines(&answer.seen).iter().any(|line| is_transient(status(line))) {
        return None;
    }
    let is_same = (&first.seen, first.position) == (&answer.seen, answer.position);
    let words = format!("it must be marked as replayed, and be the first response: {first:?}");
    (!is_same || !answer.is_replayed).then_some(("wrong-repeat", words))
}

/// Checks what does not depend on the state; `codes` are the refusals that apply to the call.
fn fault(call: &Call, codes: &[&str], answer: &Answer) -> Fault {
    // A node may check the lease first.
    let check = |codes: &[&str], lease: Option<&Lease>, seen: &Json| {
        let of_lease =
            ["lease_not_found"].iter().chain((call.user != User::Owner).then_some(&"forbidden"));
        let mut all = codes.iter().chain(of_lease.filter(|_| lease.is_some()));
        let is_right = codes.is_empty() || all.any(|code| refusal(code) == *seen);
        (!is_right).then(|| ("not-refused", format!("it must be refused with one of {codes:?}")))
    };
    match &call.op {
        op if !codes.is_empty() => check(codes, op.lease(), &answer.seen),
        Op::Batch(all)
            if lines(&answer.seen).len() != all.len() || answer.seen.get("wrong_end").is_some() =>
        {
            Some(("wrong-batch", "it must have a result for each line, and their count".to_owned()))
        }
        Op::Batch(all) => {
            let mut results =
                all.iter().zip(lines(&answer.seen)).filter(|it| !is_transient(status(it.1)));
            results.find_map(|(line, seen)| {
                check(&refusals::of_line(call, line), line.write().and_then(Write::lease), seen)
            })
        }
        Op::Get(get) => {
            let least = get.session.as_ref().map_or(0, |(_, index)| *index);
            let is_bounded = get.read.as_deref() == Some("bounded");
            if answer
                .position
                .is_none_or(|(group, index)| group != call.space.group || index < least)
            {
                Some(("behind-session", format!("it must name an index from {least} on")))
            } else if is_bounded && answer.age.is_none_or(|age| age > STALENESS) {
                Some(("too-old", format!("it must have an age of at most {STALENESS} ms")))
            } else {
                None
            }
        }
        _ => None,
    }
}

fn events(recorded: &Recorded<'_>) -> impl Iterator<Item = u64> {
    let operation = recorded.operation;
    [Some(operation.invoke), operation.complete].into_iter().flatten().map(|event| event.index)
}

fn described(recorded: &Recorded<'_>) -> String {
    let Recorded { operation, call, answer } = recorded;
    let (seen, position) = answer.as_ref().map(|it| (it.seen.to_string(), it.position)).unzip();
    let at = position.flatten().map(|(group, index)| format!(" at index {index} of group {group}"));
    let (index, op) = (operation.invoke.index, json!(call.op));
    let (seen, at) = (seen.unwrap_or_default(), at.unwrap_or_default());
    format!("operation {index} of {:?}, {op}, got {seen}{at}", call.user)
}

fn report(findings: &mut Findings, steps: &[Step<'_>], obstacles: &[(usize, Vec<Json>)]) {
    let shown = obstacles.iter().take(SHOWN);
    let shown: Vec<_> = shown.filter_map(|(number, it)| Some((steps.get(*number)?, it))).collect();
    let is_cycle = shown.iter().all(|(_, expected)| expected.is_empty());
    let texts = shown.iter().map(|(step, expected)| match expected.as_slice() {
        [] => described(step.of),
        [expected] => format!("{}; the model gives {expected}", described(step.of)),
        _ => format!("{}; the model gives one of {}", described(step.of), json!(expected)),
    });
    let (kind, why) = if is_cycle {
        ("wrong-order", "the positions in the log contradict real time, from here on")
    } else {
        (
            "wrong-response",
            "no order of the requests explains a response; none of these can be next",
        )
    };
    let name = steps.first().map_or("", |step| &step.of.call.space.name);
    let words = format!("in namespace {name}, {why}:\n{}", texts.collect::<Vec<_>>().join("\n"));
    findings.add(kind, words, shown.iter().flat_map(|(step, _)| events(step.of)));
}
