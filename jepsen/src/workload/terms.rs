//! `terms`: the term of a replica never decreases.
//!
//! Why it exists: a vote that is lost in a crash becomes visible to clients only if two elections
//! coincide with it, for which no run can wait. But each replica reports its current term, which
//! must never decrease, whatever crashes. So clients write a little, to keep the groups busy, and
//! read the terms of every node repeatedly, also while it starts.
//!
//! ```text
//! observe   value nil -> {group term ...} of the node's own replicas
//! write     value [key number]
//! ```
//!
//! Promises: it reports an anomaly only if one reading had ended before the other began. Once the
//! nemesis moves replicas, readings do not count any more: a replica that comes back to a node is a
//! new one, with a new vote. Relies on `GET /v1/cluster`, from which it uses only what the answering
//! node reports of itself.

use std::collections::BTreeMap;

use reqwest::Method;
use serde_json::Value as Json;
use tetrarch_boxed::boxed;

use crate::api::{Api, ApiError, Outcome, Request};
use crate::checker::anomalies::int;
use crate::checker::verdict::{Anomaly, Verdict};
use crate::checker::{Budget, Checker};
use crate::completion::{Completion, OperationOutcome};
use crate::history::faults::{self, windows};
use crate::history::{Event, History, Kind, Value};
use crate::nemesis::MOVING;
use crate::workload::{ClientId, Task, Workload};

/// The number of keys that are written, so that every group has writes.
const KEYS: i64 = 64;
/// The number of readings below which a run is `unknown`.
const READINGS_NEEDED: u64 = 50;
/// The maximum number of anomalies in the verdict.
const SHOWN: usize = 4;

/// The name under which the workload begins with the schedules of [`crate::failover`].
pub const FAILOVER: &str = "failover";

/// The workload.
#[derive(Clone, Copy, Debug, Default)]
pub struct Terms {
    is_failover: bool,
}

impl Terms {
    /// Creates the workload with the name [`FAILOVER`].
    pub const fn failover() -> Self {
        Self { is_failover: true }
    }
}

#[boxed]
impl Workload for Terms {
    fn name(&self) -> &'static str {
        if self.is_failover { FAILOVER } else { "terms" }
    }

    fn needs_fixed_replicas(&self) -> bool {
        true
    }

    fn can_have_home(&self) -> bool {
        false
    }

    async fn prepare(&self, _: &Api) -> Result<(), ApiError> {
        Ok(())
    }

    fn next(&self, _: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        Some(if rng.bool() {
            Task { f: "observe".into(), value: Value::Nil }
        } else {
            let number = rng.i64(0..1 << 30);
            Task { f: "write".into(), value: Value::keyed(rng.i64(0..KEYS), number) }
        })
    }

    async fn invoke(&self, api: &Api, node: u32, _: ClientId, task: &Task) -> Completion {
        if task.f == "write" {
            let (key, number) = task.value.as_keyed().unwrap_or((&Value::Nil, &Value::Nil));
            let path = format!("/v1/ns/default/keys/terms-{key}");
            let reply = api.send(node, Request::new(Method::PUT, path).body(number.to_string()));
            let done = reply.await.completion();
            return Completion { value: task.value.clone(), ..done };
        }
        let reply = api.send(node, Request::new(Method::GET, "/v1/cluster")).await;
        let mut done = reply.completion();
        if reply.outcome == Outcome::Applied {
            done.value = own_terms(&reply.json(), node);
        } else {
            // A reading changes nothing: a failed one certainly had no effect.
            done.outcome = OperationOutcome::Fail(reply.error.unwrap_or_default());
        }
        done
    }

    fn final_tasks(&self, threads: u64) -> Vec<(u64, Task)> {
        let reading = Task { f: "observe".into(), value: Value::Nil };
        (0..threads).map(|thread| (thread, reading.clone())).collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(TermsNeverFall)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("observe", READINGS_NEEDED), ("write", READINGS_NEEDED)]
    }
}

/// Returns group and term of each replica of the node that answered.
pub(crate) fn replica_terms(view: &Json, node: u32) -> impl Iterator<Item = (u64, u64)> {
    let groups = view.get("groups").and_then(Json::as_array).into_iter().flatten();
    groups.filter_map(move |group| {
        let number = |of: &Json, name: &str| of.get(name)?.as_u64();
        let mut replicas = group.get("replicas")?.as_array()?.iter();
        let own = replicas.find(|replica| number(replica, "node") == Some(node.into()))?;
        Some((number(group, "id")?, number(own, "term")?))
    })
}

/// Returns these terms as the value of a reading.
fn own_terms(view: &Json, node: u32) -> Value {
    Value::Map(replica_terms(view, node).map(|(group, term)| (int(group), int(term))).collect())
}

/// An answered reading of terms.
struct TermReading<'a> {
    began: u64,
    done: &'a Event,
    node: u32,
    terms: &'a [(Value, Value)],
}

/// The checker of `terms` histories.
#[derive(Clone, Copy, Debug)]
pub struct TermsNeverFall;

impl Checker for TermsNeverFall {
    fn name(&self) -> &'static str {
        "terms"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let operations = history.operations();
        let moves = windows(history).into_iter().filter(|window| {
            window.outcome != faults::Outcome::Skipped && MOVING.contains(&window.name.as_str())
        });
        let until = moves.map(|window| window.begin).min().unwrap_or(u64::MAX);
        let readings = operations.iter().filter_map(|operation| {
            let is_counted = |event: &&Event| event.kind == Kind::Ok && event.time < until;
            let done = operation.complete.filter(is_counted)?;
            let (Value::Map(terms), Some(node)) = (&done.value, done.node) else { return None };
            (done.f == "observe").then_some(TermReading {
                began: operation.invoke.index,
                done,
                node,
                terms,
            })
        });
        let mut readings: Vec<TermReading<'_>> = readings.collect();
        if readings.is_empty() {
            return Verdict::unknown(self.name(), "no node was looked at before replicas moved");
        }
        let anomalies = falls(&mut readings);
        let figures = serde_json::json!({ "looks": readings.len(), "falls": anomalies.len() });
        let verdict = if anomalies.is_empty() {
            Verdict::valid(self.name(), "no replica's term ever fell")
        } else {
            let shown = anomalies.into_iter().take(SHOWN).collect();
            Verdict::invalid(self.name(), "a replica went back to an earlier term", shown)
        };
        verdict.with_figures(figures)
    }
}

/// Returns the cases in which a later reading has a lower term.
fn falls(readings: &mut [TermReading<'_>]) -> Vec<Anomaly> {
    let mut ends: Vec<usize> = (0..readings.len()).collect();
    ends.sort_by_key(|at| readings.get(*at).map(|reading| reading.done.index));
    let mut ended = ends.into_iter().peekable();
    // The newest term of each replica among the readings that have ended, and the event of that
    // reading.
    let mut highest: BTreeMap<(u32, i64), (i64, u64)> = BTreeMap::new();
    let mut anomalies = Vec::new();
    for reading in readings.iter() {
        while let Some(earlier) = ended
            .next_if(|at| readings.get(*at).is_some_and(|other| other.done.index < reading.began))
            .and_then(|at| readings.get(at))
        {
            for (group, term) in numbers(earlier) {
                let known = highest.entry((earlier.node, group)).or_insert((term, 0));
                if term >= known.0 {
                    *known = (term, earlier.done.index);
                }
            }
        }
        for (group, term) in numbers(reading) {
            let Some((before, seen)) = highest.get(&(reading.node, group)) else { continue };
            if term < *before {
                anomalies.push(Anomaly {
                    kind: "term-fell".into(),
                    words: format!(
                        "node {} reported term {before} of group {group} (event {seen}), and \
                         a smaller term {term} later (event {}): it has lost its votes in between",
                        reading.node, reading.done.index
                    ),
                    events: vec![*seen, reading.began, reading.done.index],
                });
            }
        }
    }
    anomalies
}

fn numbers<'a>(reading: &'a TermReading<'_>) -> impl Iterator<Item = (i64, i64)> + 'a {
    reading.terms.iter().filter_map(|(group, term)| Some((group.as_int()?, term.as_int()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::Process;

    fn event(index: u64, kind: Kind, process: u64, terms: &[(i64, i64)]) -> Event {
        let pair = |(group, term): &(i64, i64)| (Value::Int(*group), Value::Int(*term));
        let value = Value::Map(terms.iter().map(pair).collect());
        Event {
            index,
            time: index,
            kind,
            process: Process::Client(process),
            f: "observe".into(),
            value: if kind == Kind::Invoke { Value::Nil } else { value },
            node: Some(2),
            log_position: None,
            error: None,
            extra: BTreeMap::new(),
        }
    }

    fn judged(events: Vec<Event>) -> Verdict {
        TermsNeverFall.check(&History { events }, Budget::default())
    }

    #[test]
    fn decreasing_term_is_an_anomaly() {
        let reading = |at, terms: &[(i64, i64)]| {
            [event(at, Kind::Invoke, 1, &[]), event(at + 1, Kind::Ok, 1, terms)]
        };
        let events =
            [reading(0, &[(1, 5), (2, 9)]), reading(2, &[(1, 6)]), reading(4, &[(1, 5), (2, 9)])];
        let verdict = judged(events.into_iter().flatten().collect());
        assert_eq!(verdict.validity, Validity::Invalid);
        assert_eq!(verdict.anomalies[0].events, [3, 4, 5]);
        let rising = [reading(0, &[(1, 5)]), reading(2, &[(1, 5)]), reading(4, &[(1, 7)])];
        assert_eq!(judged(rising.into_iter().flatten().collect()).validity, Validity::Valid);
        assert_eq!(judged(Vec::new()).validity, Validity::Unknown);
        let mut moved = event(2, Kind::Info, 0, &[]);
        (moved.process, moved.f) = (Process::Nemesis, "start-join".into());
        let [first, second] = [reading(0, &[(1, 5)]), reading(3, &[(1, 4)])];
        let events = first.into_iter().chain([moved]).chain(second).collect();
        assert_eq!(judged(events).validity, Validity::Valid, "the replica may be a new one");
    }

    #[test]
    fn overlapping_readings_are_not_compared() {
        let events = vec![
            event(0, Kind::Invoke, 1, &[]),
            event(1, Kind::Invoke, 2, &[]),
            event(2, Kind::Ok, 1, &[(1, 6)]),
            event(3, Kind::Ok, 2, &[(1, 5)]),
        ];
        assert_eq!(judged(events).validity, Validity::Valid);
    }

    #[test]
    fn only_the_nodes_own_terms_are_taken() {
        let view = serde_json::json!({"groups": [{"id": 3, "replicas": [
            {"node": 1, "term": 4}, {"node": 2, "term": 5}, {"node": 2, "term": null}]}]});
        assert_eq!(own_terms(&view, 2), Value::Map(vec![(Value::Int(3), Value::Int(5))]));
    }
}
