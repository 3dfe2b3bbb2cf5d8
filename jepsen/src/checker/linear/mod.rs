//! Checks the linearizability of registers: one per key, initially absent, with read, write, cas
//! and delete.
//!
//! Why there are three algorithms: each is fast on different histories, and they verify each other.
//! The order from the server's log positions is checked in one pass (`log_order`); two searches
//! that need no positions, depth-first (`wgl`) and event by event (`jit`), also run on every key,
//! first briefly, and then, for undecided keys, for the remaining time. Two algorithms that finish
//! must agree; otherwise the checker has a bug, and the verdict is no pass.
//!
//! Promises: `valid` only if every key was proved; `invalid` comes with a small part of a key's
//! history that shows the anomaly, as text. Keys are checked separately, which is sound because
//! linearizability is a local property.

mod explain;
mod jit;
mod log_order;
mod minimize;
mod ops;
mod search;
mod wgl;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;

use self::log_order::Finding;
use self::ops::{Register, registers, simplified};
use self::search::{Limit, Outcome};
use super::{Budget, Checker};
use crate::checker::verdict::{Anomaly, Verdict};
use crate::clock::Clock;
use crate::history::{History, Kind, Process};

/// The number of steps of the first, brief search, and the additional steps for each operation.
const BRIEF: (u64, u64) = (4_096, 64);
/// The maximum number of anomalies that are reduced and described.
const ANOMALIES_MAX: usize = 3;
/// The maximum additional time for reducing histories.
const SHRINKING: Duration = Duration::from_secs(20);
/// The maximum number of threads: a search may use some hundred MiB.
const THREADS_MAX: usize = 4;

/// The checker of registers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Linear;

impl Checker for Linear {
    fn name(&self) -> &'static str {
        "linear"
    }

    fn check(&self, history: &History, budget: Budget) -> Verdict {
        let clock = Clock::default();
        match registers(history) {
            Ok(registers) => CheckInput { history, registers, clock, budget }.verdict(),
            Err(why) => Verdict::unknown("linear", format!("not a register's history: {why}")),
        }
    }
}

/// The results of the three algorithms for a key.
#[derive(Clone, Debug)]
struct SearchResults {
    log_order: Finding,
    wgl: Outcome,
    jit: Outcome,
}

/// The combined result for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyResult {
    Linearizable,
    Refuted,
    FalseLogPosition,
    Disagreement,
    Open,
}

impl SearchResults {
    fn key_result(&self) -> KeyResult {
        let searches = [self.wgl, self.jit];
        let refuted = searches.iter().any(|outcome| matches!(outcome, Outcome::Refuted(_)));
        let accepted =
            self.log_order == Finding::Proved || searches.contains(&Outcome::Linearizable);
        match (refuted, accepted) {
            (true, true) => KeyResult::Disagreement,
            (true, false) => KeyResult::Refuted,
            (false, true) if matches!(self.log_order, Finding::Contradicted { .. }) => {
                KeyResult::FalseLogPosition
            }
            (false, true) => KeyResult::Linearizable,
            (false, false) => KeyResult::Open,
        }
    }

    /// Returns where the history of the key became impossible.
    fn refuted_at(&self) -> Option<usize> {
        match (self.jit, self.wgl) {
            (Outcome::Refuted(Some(position)), _) | (_, Outcome::Refuted(Some(position))) => {
                Some(position)
            }
            _ => None,
        }
    }
}

/// A history that is being checked.
struct CheckInput<'a> {
    history: &'a History,
    registers: Vec<Register>,
    clock: Clock,
    budget: Budget,
}

impl CheckInput<'_> {
    fn verdict(&self) -> Verdict {
        let results = self.results();
        let combined: Vec<KeyResult> = results.iter().map(SearchResults::key_result).collect();
        let count = |wanted: KeyResult| combined.iter().filter(|result| **result == wanted).count();
        let keys = results.len();
        let anomalies = self.anomalies(&results);
        let (refuted, claims) = (count(KeyResult::Refuted), count(KeyResult::FalseLogPosition));
        let verdict = if count(KeyResult::Disagreement) > 0 {
            let reason =
                "the checker contradicts itself: its three algorithms disagree about a key";
            Verdict::invalid("linear", reason, anomalies)
        } else if refuted > 0 {
            let reason = format!("{refuted} of {keys} keys are not linearizable");
            Verdict::invalid("linear", reason, anomalies)
        } else if claims > 0 {
            let reason = format!("the log positions of {claims} of {keys} keys are wrong");
            Verdict::invalid("linear", reason, anomalies)
        } else if keys == 0 {
            Verdict::unknown("linear", "the history holds no operation")
        } else if count(KeyResult::Open) > 0 {
            let reason = format!(
                "{} of {keys} keys could not be decided in {} s",
                count(KeyResult::Open),
                self.budget.time.as_secs()
            );
            Verdict::unknown("linear", reason)
        } else {
            Verdict::valid("linear", format!("all {keys} keys are linearizable"))
        };
        verdict.with_figures(self.figures(&results))
    }

    /// Runs all three algorithms briefly on every key, then both searches on the undecided ones.
    fn results(&self) -> Vec<SearchResults> {
        let results = Mutex::new(vec![None; self.registers.len()]);
        let next = AtomicUsize::new(0);
        let late = || self.elapsed() >= self.budget.time;
        let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| {
                    loop {
                        let position = next.fetch_add(1, Ordering::Relaxed);
                        let Some(register) = self.registers.get(position) else { break };
                        let result = brief(register, &late);
                        if let Some(slot) = results.lock().get_mut(position) {
                            *slot = Some(result);
                        }
                    }
                });
            }
        });
        let mut results: Vec<SearchResults> = results.into_inner().into_iter().flatten().collect();
        assert_eq!(results.len(), self.registers.len(), "every key was looked at");
        let mut open =
            results.iter().filter(|result| result.key_result() == KeyResult::Open).count();
        for (result, register) in results.iter_mut().zip(&self.registers) {
            if result.key_result() != KeyResult::Open || late() {
                continue;
            }
            // One difficult key must not use up the time of the others.
            let left = self.budget.time.saturating_sub(self.elapsed());
            let share = left / u32::try_from(open).unwrap_or(u32::MAX).max(1);
            let until = self.elapsed() + share;
            open -= 1;
            (result.wgl, result.jit) = competing(register, &|| self.elapsed() >= until);
        }
        results
    }

    fn anomalies(&self, results: &[SearchResults]) -> Vec<Anomaly> {
        let begun = self.elapsed();
        let stop = || self.elapsed() >= begun + SHRINKING.min(self.budget.time);
        let of = |wanted: KeyResult| {
            let all = results.iter().zip(&self.registers);
            all.filter(move |(result, _)| result.key_result() == wanted)
        };
        let mut anomalies: Vec<Anomaly> = of(KeyResult::Disagreement)
            .map(|(result, register)| disagreement(result, register))
            .chain(of(KeyResult::Refuted).take(ANOMALIES_MAX).map(|(result, register)| {
                let kept = minimize::smallest(&register.ops, result.refuted_at(), &stop);
                explain::anomaly(self.history, register, &kept)
            }))
            .chain(of(KeyResult::FalseLogPosition).filter_map(|(result, register)| {
                let Finding::Contradicted { op, with, why } = result.log_order else {
                    return None;
                };
                Some(explain::false_claim(self.history, register, op, with, why))
            }))
            .take(ANOMALIES_MAX)
            .collect();
        anomalies.sort_by_key(|anomaly| anomaly.events.len());
        anomalies
    }

    fn figures(&self, results: &[SearchResults]) -> serde_json::Value {
        let events = self.history.events.iter().filter(|event| event.process != Process::Nemesis);
        let mut kinds = [0_u64; 4];
        for event in events {
            let position = match event.kind {
                Kind::Invoke => 0,
                Kind::Ok => 1,
                Kind::Fail => 2,
                Kind::Info => 3,
            };
            kinds.get_mut(position).into_iter().for_each(|count| *count += 1);
        }
        let [operations, ok, fail, info] = kinds;
        let count =
            |holds: &dyn Fn(&SearchResults) -> bool| results.iter().filter(|o| holds(o)).count();
        json!({
            "operations": operations,
            "ok": ok,
            "fail": fail,
            "info": info,
            "keys": results.len(),
            "longest_key": self.registers.iter().map(|r| r.ops.len()).max().unwrap_or(0),
            "proved_by_witness": count(&|o| o.log_order == Finding::Proved),
            "finished_by_wgl": count(&|o| o.wgl != Outcome::Unfinished),
            "finished_by_jit": count(&|o| o.jit != Outcome::Unfinished),
            "milliseconds": u64::try_from(self.elapsed().as_millis()).unwrap_or(u64::MAX),
        })
    }

    fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.clock.now())
    }
}

/// Runs all three algorithms, each with few steps.
fn brief(register: &Register, late: &(dyn Fn() -> bool + Sync)) -> SearchResults {
    let ops = simplified(&register.ops);
    let many = u64::try_from(ops.len()).unwrap_or(u64::MAX);
    let most = BRIEF.0.saturating_add(BRIEF.1.saturating_mul(many));
    SearchResults {
        log_order: log_order::check(&ops),
        wgl: wgl::check(&ops, &mut Limit::new(most, late)),
        jit: jit::check(&ops, &mut Limit::new(most, late)),
    }
}

/// Runs both searches at once; the first that finishes stops the other.
fn competing(register: &Register, late: &(dyn Fn() -> bool + Sync)) -> (Outcome, Outcome) {
    let ops = simplified(&register.ops);
    let won = AtomicBool::new(false);
    let stop = || won.load(Ordering::Relaxed) || late();
    let finish = |outcome: Outcome| {
        if outcome != Outcome::Unfinished {
            won.store(true, Ordering::Relaxed);
        }
        outcome
    };
    thread::scope(|scope| {
        let deep = scope.spawn(|| finish(wgl::check(&ops, &mut Limit::new(u64::MAX, &stop))));
        let jit = finish(jit::check(&ops, &mut Limit::new(u64::MAX, &stop)));
        (deep.join().expect("the search in depth does not panic"), jit)
    })
}

fn disagreement(result: &SearchResults, register: &Register) -> Anomaly {
    let SearchResults { log_order, wgl, jit } = result;
    let words = format!(
        "key {}: this checker has a bug: log order {log_order:?}, depth-first {wgl:?}, just in time {jit:?}",
        register.key
    );
    Anomaly { kind: "checkers-disagree".to_owned(), words, events: Vec::new() }
}

#[cfg(test)]
mod tests;
