//! The figures of the checker `availability`: for `results.json`, the terminal and the report.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::NAME;
use crate::checker::verdict::Verdict;

/// A node that was seen to lead a group in a new term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    /// When it was first seen, in nanoseconds on the clock of the history.
    pub at: u64,
    /// The group.
    pub group: u64,
    /// The term.
    pub term: u64,
    /// The leader.
    pub node: u32,
}

/// What was measured during one fault, without slack and without regard to stalls. Times are seconds
/// since the fault began.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct FaultFigures {
    pub(super) fault: String,
    pub(super) nodes: Vec<u32>,
    pub(super) requests: usize,
    pub(super) failures: usize,
    /// When a request last failed, which may be a request timeout after it was sent.
    pub(super) last_failure_s: Option<f64>,
    /// When a healthy node was last unready.
    pub(super) last_unready_s: Option<f64>,
    /// The latencies of the writes after 15 s, also of those that failed.
    pub(super) p50_ms: Option<f64>,
    pub(super) p99_ms: Option<f64>,
    /// That p99, divided by the one beside a dead node under the same load.
    pub(super) p99_to_dead: Option<f64>,
    /// From when on the affected nodes led no group.
    pub(super) groups_lost_s: Option<f64>,
    /// The most leader changes within a minute, by group.
    pub(super) leader_changes: BTreeMap<u64, usize>,
    /// The seconds from the end of the fault until every node led again.
    pub(super) all_lead_after_s: Option<f64>,
    /// For how many seconds a healthy node or the harness stalled.
    pub(super) stalled_s: f64,
}

/// The figures of all faults, and the course of the run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    pub(super) faults: Vec<FaultFigures>,
    /// The time limit of a request, in seconds.
    pub request_timeout_s: f64,
    /// The numbers of successful and failed requests, by the second in which they were sent.
    pub per_second: BTreeMap<u64, (u32, u32)>,
    /// The leaders, in the order of time.
    pub elections: Vec<Election>,
}

impl Figures {
    /// The headings of the table.
    pub const COLUMNS: [&str; 11] = [
        "fault\nat nodes",
        "failed\nrequests",
        "last\nfailure",
        "last\nunready",
        "p50 after\n15 s",
        "p99 after\n15 s",
        "p99 to\ndead",
        "groups\nlost after",
        "leader\nchanges",
        "all lead\nagain after",
        "stalls",
    ];

    /// Returns the figures of a verdict, if it is one of this checker. The checker of the eventual
    /// workloads has the same name, and other figures.
    pub fn of(verdict: &Verdict) -> Option<Self> {
        (verdict.checker == NAME).then(|| Self::deserialize(&verdict.figures).ok()).flatten()
    }

    /// Returns the rows of the table.
    pub fn cells(&self) -> Vec<[String; 11]> {
        let shown = |value: Option<f64>, unit: &str, otherwise: &str| {
            value.map_or_else(|| otherwise.to_owned(), |value| format!("{value:.1} {unit}"))
        };
        let row = |row: &FaultFigures| {
            [
                format!("{} {:?}", row.fault, row.nodes),
                format!("{} of {}", row.failures, row.requests),
                shown(row.last_failure_s, "s", "none"),
                shown(row.last_unready_s, "s", "never"),
                shown(row.p50_ms, "ms", "-"),
                shown(row.p99_ms, "ms", "-"),
                shown(row.p99_to_dead, "x", "-"),
                shown(row.groups_lost_s, "s", "kept"),
                row.leader_changes.values().max().unwrap_or(&0).to_string(),
                shown(row.all_lead_after_s, "s", "not in time"),
                shown(Some(row.stalled_s), "s", ""),
            ]
        };
        self.faults.iter().map(row).collect()
    }
}
