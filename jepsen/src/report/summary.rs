//! The summary of a run, in a form that other programs can also read.
//!
//! The page, `results.json`, the table of `test-all` and tools that compare runs use the same
//! summary. Promises: all counts come from the history alone, so that a later check of the history
//! gives the same figures; fields that older files lack have a default. Relies on: verdicts combine
//! to the worst one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::checker::verdict::{Validity, Verdict};
use crate::history::faults::{self, Outcome};
use crate::history::{History, Kind};
use crate::nemesis::SLOW;
use crate::quantiles::Quantiles;

/// The summary of one run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunSummary {
    /// The workload.
    pub workload: String,
    /// The nemesis, as on the command line; `none` for no faults.
    pub nemesis: String,
    /// The seed of all random choices.
    pub seed: u64,
    /// The git revision of the harness; empty when unknown.
    pub revision: String,
    /// The version that the server's binary reports.
    pub version: String,
    /// Whether that binary is from Cargo's unoptimized build.
    pub unoptimized: bool,
    /// The number of nodes.
    pub nodes: u32,
    /// How link faults were injected: `proxy`, `namespaces`, `attached`.
    pub backend: String,
    /// The wall clock time of the start, as RFC 3339.
    pub started: String,
    /// The time from the first event to the last.
    pub seconds: f64,
    /// The requested operations per second; 0 for no limit.
    pub rate: f64,
    /// The number of client threads.
    pub concurrency: u64,
    /// The number of events in the history.
    pub events: u64,
    /// The operations, by `f`.
    pub operations: Vec<OperationSummary>,
    /// The faults, by name.
    pub faults: Vec<FaultSummary>,
    /// The worst of the verdicts.
    pub validity: Validity,
    /// The reason, in one sentence.
    pub reason: String,
    /// The errors in the nodes' logs.
    pub findings: Vec<LogFinding>,
    /// The command line that repeats this run.
    pub replay: String,
    /// The run's directory within the directory for results, for links from other pages.
    pub dir: String,
    /// Files to link to, relative to the page (`history.edn`, `nodes/1.log`, …).
    pub files: Vec<String>,
}

/// The outcomes of the operations of one `f`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OperationSummary {
    /// The name of the operation.
    pub f: String,
    /// Operations that took effect.
    pub ok: Ended,
    /// Operations that certainly had no effect.
    pub fail: Ended,
    /// Operations with an unknown outcome, including those that were open at the end.
    pub info: Ended,
}

/// The number of operations with one outcome, and their latency.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ended {
    /// The number of operations.
    pub count: u64,
    /// The latency from invocation to completion; absent when none completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency: Option<Quantiles>,
}

/// The outcomes of one kind of fault.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FaultSummary {
    /// The name of the fault.
    pub name: String,
    /// How often it was in force.
    pub installed: u64,
    /// How often it did not apply.
    pub skipped: u64,
    /// How often it failed.
    pub failed: u64,
}

/// An error in a node's log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogFinding {
    /// The node.
    pub node: u32,
    /// The line, from 1; 0 when unknown.
    pub line: u64,
    /// The text of the line.
    pub text: String,
}

impl Default for RunSummary {
    fn default() -> Self {
        Self {
            workload: String::new(),
            nemesis: "none".to_owned(),
            seed: 0,
            revision: String::new(),
            version: String::new(),
            unoptimized: false,
            nodes: 0,
            backend: String::new(),
            started: String::new(),
            seconds: 0.0,
            rate: 0.0,
            concurrency: 0,
            events: 0,
            operations: Vec::new(),
            faults: Vec::new(),
            // A run without any check is no pass.
            validity: Validity::Unknown,
            reason: "no checker has run on this history".to_owned(),
            findings: Vec::new(),
            replay: String::new(),
            dir: String::new(),
            files: Vec::new(),
        }
    }
}

impl RunSummary {
    /// Adds the data of the history: events, seconds, operations and faults.
    #[must_use]
    pub fn counted(self, history: &History) -> Self {
        let last = history.events.iter().map(|event| event.time).max().unwrap_or(0);
        let first = history.events.iter().map(|event| event.time).min().unwrap_or(0);
        Self {
            events: u64::try_from(history.events.len()).unwrap_or(u64::MAX),
            seconds: (last - first) as f64 / 1e9,
            operations: operations(history),
            faults: fault_counts(history),
            ..self
        }
    }

    /// Adds the combined verdict.
    #[must_use]
    pub fn judged(self, verdicts: &[Verdict]) -> Self {
        let Some(validity) = verdicts.iter().map(|verdict| verdict.validity).max() else {
            return Self { validity: Validity::Unknown, ..self };
        };
        let deciding: Vec<&Verdict> =
            verdicts.iter().filter(|verdict| verdict.validity == validity).collect();
        let reason = match (validity, deciding.as_slice()) {
            (Validity::Valid, [_, _, ..]) => {
                format!("all {} checkers proved it", deciding.len())
            }
            (_, [first, others @ ..]) => {
                let more = match others.len() {
                    0 => String::new(),
                    1 => " (and one other checker)".to_owned(),
                    many => format!(" (and {many} other checkers)"),
                };
                format!("{}: {}{more}", first.checker, first.reason)
            }
            (_, []) => String::new(),
        };
        Self { validity, reason, ..self }
    }

    /// Returns a description of the run: `register under partition,kill`, `set without faults`.
    pub fn name(&self) -> String {
        let workload = if self.workload.is_empty() { "a history" } else { &self.workload };
        match self.nemesis.as_str() {
            "" | "none" => format!("{workload} without faults"),
            nemesis => format!("{workload} under {nemesis}"),
        }
    }

    /// Returns the number of operations that were started.
    pub fn operation_count(&self) -> u64 {
        self.operations.iter().map(OperationSummary::count).sum()
    }

    /// Returns the number of faults that were in force.
    pub fn installed_count(&self) -> u64 {
        self.installed().map(|fault| fault.installed).sum()
    }

    /// Returns the kinds of those faults: `1 kill, 2 partition`.
    pub fn installed_kinds(&self) -> String {
        let kinds = self.installed().map(|fault| format!("{} {}", fault.installed, fault.name));
        kinds.collect::<Vec<_>>().join(", ")
    }

    /// Returns whether `slow` faults were in force although the nemesis does not name them.
    pub(super) fn has_background_faults(&self) -> bool {
        let is_named = self.nemesis.split(',').any(|fault| fault.split(':').next() == Some(SLOW));
        !is_named && self.installed().any(|fault| fault.name == SLOW)
    }

    fn installed(&self) -> impl Iterator<Item = &FaultSummary> {
        self.faults.iter().filter(|fault| fault.installed > 0 && faults::is_fault(&fault.name))
    }
}

impl OperationSummary {
    /// Returns the number of operations that were started.
    pub fn count(&self) -> u64 {
        self.ok.count + self.fail.count + self.info.count
    }
}

#[derive(Default)]
struct OutcomeCount {
    count: u64,
    latencies: Vec<u64>,
}

impl From<OutcomeCount> for Ended {
    fn from(outcome: OutcomeCount) -> Self {
        Self { count: outcome.count, latency: Quantiles::of(outcome.latencies) }
    }
}

fn operations(history: &History) -> Vec<OperationSummary> {
    let mut by_f: BTreeMap<&str, [OutcomeCount; 3]> = BTreeMap::new();
    for operation in history.operations() {
        let [ok, fail, info] = by_f.entry(&operation.invoke.f).or_default();
        let outcome = match operation.kind() {
            Kind::Ok => ok,
            Kind::Fail => fail,
            Kind::Info | Kind::Invoke => info,
        };
        outcome.count += 1;
        if let Some(complete) = operation.complete {
            outcome.latencies.push(complete.time.saturating_sub(operation.invoke.time));
        }
    }
    by_f.into_iter()
        .map(|(f, [ok, fail, info])| OperationSummary {
            f: f.to_owned(),
            ok: ok.into(),
            fail: fail.into(),
            info: info.into(),
        })
        .collect()
}

fn fault_counts(history: &History) -> Vec<FaultSummary> {
    let mut by_name: BTreeMap<String, FaultSummary> = BTreeMap::new();
    for window in faults::windows(history) {
        let counts = by_name
            .entry(window.name.clone())
            .or_insert_with(|| FaultSummary { name: window.name, ..FaultSummary::default() });
        match window.outcome {
            Outcome::Installed => counts.installed += 1,
            Outcome::Skipped => counts.skipped += 1,
            Outcome::Failed => counts.failed += 1,
        }
    }
    by_name.into_values().collect()
}
