//! Judges what the healthy nodes did during each gray failure.
//!
//! Promises: after the bound of a fault no request and no readiness check fails, and a slow node leads
//! no group; no group changes its leader often; after the fault every node leads again. Each bound is
//! longer by the slack and by the stalls that were measured within it, and what a later stall may have
//! caused is no anomaly. A fault of which too little is left to judge makes the verdict `unknown`,
//! and so does an anomaly on a machine that was too busy for the harness to keep its rate.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use super::figures::{FaultFigures, Figures};
use super::observe::{REQUEST_PAUSE, Sample, Seen, nanos};
use super::{DEAD, DEAD_LOADED, NAME, comparison};
use crate::checker::verdict::{Anomaly, Verdict};
use crate::nemesis::gray::{BANDWIDTH, CPU, DISK};
use crate::quantiles::Quantiles;

/// The bound for faults of connections.
const BROKEN_BOUND: Duration = Duration::from_secs(3);
/// The bound for slow nodes. Latencies count from then on.
const SLOW_BOUND: Duration = Duration::from_secs(15);
/// The time after a fault within which every node leads again.
pub(super) const LEADS_AGAIN: Duration = Duration::from_secs(120);
/// The most leader changes of a group within [`FLAPPING_WINDOW`].
const CHANGES_MAX: usize = 3;
const FLAPPING_WINDOW: Duration = Duration::from_secs(60);
/// The leader changes that a stall may cause: a takeover, and the return.
const CHANGES_PER_STALL: usize = 2;
/// The time limit of a request between nodes that are near each other.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The link delays of the longest request: four round trips.
const REQUEST_DELAYS: u32 = 8;
/// The percentage of its requests that the harness must have sent for an anomaly to count. A harness
/// that is late for more also delays the messages between the nodes, and the load of a fault.
const SENT_PERCENT_MIN: u64 = 67;

/// What lengthens the bounds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) slack: Duration,
    pub(super) link_delay: Duration,
}

impl Limits {
    pub(super) fn request_timeout(self) -> Duration {
        REQUEST_TIMEOUT + self.slack + self.link_delay * REQUEST_DELAYS
    }

    /// Returns when a bound that began at this time is over.
    pub(super) fn deadline(self, from: u64, bound: Duration, seen: &Seen) -> u64 {
        let mut deadline = from + nanos(bound + self.slack);
        for (begin, end) in stalls(seen, from, u64::MAX) {
            deadline += if begin < deadline { end - begin } else { 0 };
        }
        deadline
    }
}

/// A fault that was in force. Times are nanoseconds on the clock of the history.
#[derive(Clone, Debug)]
pub(super) struct Trial {
    pub(super) fault: &'static str,
    pub(super) nodes: Vec<u32>,
    pub(super) groups: Vec<u64>,
    pub(super) begin: u64,
    pub(super) end: u64,
    /// When every node that had led before led again; `None` if that was not in time.
    pub(super) all_lead_at: Option<u64>,
}

fn seconds(nanos: u64) -> f64 {
    Duration::from_nanos(nanos).as_secs_f64()
}

/// Returns the stalls within a time, in order. Those of several nodes at once are one.
fn stalls(seen: &Seen, from: u64, to: u64) -> Vec<(u64, u64)> {
    let mut all: Vec<_> = seen.stalls.iter().map(|it| (it.0.max(from), it.1.min(to))).collect();
    all.retain(|(begin, end)| begin < end);
    all.sort_unstable();
    all.dedup_by(|next, merged| {
        let overlaps = next.0 <= merged.1;
        merged.1 = if overlaps { merged.1.max(next.1) } else { merged.1 };
        overlaps
    });
    all
}

impl Trial {
    fn bound(&self) -> Duration {
        if [BANDWIDTH, CPU, DISK].contains(&self.fault) { SLOW_BOUND } else { BROKEN_BOUND }
    }

    /// Returns the requests that were sent from a time on, and answered during the fault.
    fn since<'a>(&self, from: u64, samples: &'a [Sample]) -> Vec<&'a Sample> {
        samples.iter().filter(|it| it.sent >= from && it.answered <= self.end).collect()
    }

    /// Returns from when on the affected nodes led no group.
    fn groups_lost_at(&self, seen: &Seen) -> Option<u64> {
        let changes = seen.elections.iter().map(|election| election.at);
        let changes = changes.filter(|at| (self.begin..=self.end).contains(at));
        let leads = |at: &u64| seen.leaders_at(*at).values().any(|node| self.nodes.contains(node));
        changes.rev().take_while(|at| !leads(at)).last()
    }

    /// Returns the most leader changes of a group within the window. A leader that is elected again
    /// counts too, since its group had none meanwhile.
    fn leader_changes(&self, group: u64, seen: &Seen) -> usize {
        let own = seen.elections.iter().filter(|election| election.group == group);
        let times: Vec<u64> =
            own.map(|it| it.at).filter(|at| (self.begin..=self.end).contains(at)).collect();
        let following = |from: &u64| {
            times.iter().filter(|at| (*from..from + nanos(FLAPPING_WINDOW)).contains(at)).count()
        };
        times.iter().map(following).max().unwrap_or(0)
    }

    /// Returns the percentage of the due requests that the harness sent during the fault.
    fn sent_percent(&self, seen: &Seen) -> u64 {
        let sent = seen.requests.iter().filter(|it| (self.begin..=self.end).contains(&it.sent));
        sent.count() as u64 * nanos(REQUEST_PAUSE) * 100 / (self.end - self.begin).max(1)
    }

    fn latency(&self, seen: &Seen) -> Option<Quantiles> {
        let late = self.since(self.begin + nanos(SLOW_BOUND), &seen.requests).into_iter();
        Quantiles::of(late.filter(|it| it.is_write).map(|it| it.answered - it.sent).collect())
    }

    fn figures(&self, seen: &Seen, dead: Option<&Self>) -> FaultFigures {
        let requests = self.since(self.begin, &seen.requests);
        let failed = || requests.iter().filter(|it| it.error.is_some());
        let after = |time: u64| seconds(time - self.begin);
        let (latency, dead) = (self.latency(seen), dead.and_then(|dead| dead.latency(seen)));
        let unready = self.since(self.begin, &seen.unready);
        let changes = self.groups.iter().map(|group| (*group, self.leader_changes(*group, seen)));
        let stalls = stalls(seen, self.begin, self.end);
        FaultFigures {
            fault: self.fault.to_owned(),
            nodes: self.nodes.clone(),
            requests: requests.len(),
            failures: failed().count(),
            last_failure_s: failed().map(|it| it.answered).max().map(after),
            last_unready_s: unready.iter().map(|it| it.answered).max().map(after),
            p50_ms: latency.map(|it| it.p50_ms),
            p99_ms: latency.map(|it| it.p99_ms),
            p99_to_dead: latency.zip(dead).map(|(own, dead)| own.p99_ms / dead.p99_ms),
            groups_lost_s: self.groups_lost_at(seen).map(after),
            leader_changes: changes.collect(),
            all_lead_after_s: self.all_lead_at.map(|at| seconds(at - self.end)),
            stalled_s: seconds(stalls.iter().map(|(begin, end)| end - begin).sum()),
        }
    }

    /// Adds the anomalies of the fault. An error says why finding none would prove nothing.
    fn judge(&self, seen: &Seen, limits: Limits, found: &mut Vec<Anomaly>) -> Result<(), String> {
        let mut add = |kind: &str, words: String| {
            let words = format!("{} at nodes {:?}: {words}", self.fault, self.nodes);
            found.push(Anomaly { kind: kind.into(), words, events: Vec::new() });
        };
        let deadline = limits.deadline(self.begin, self.bound(), seen);
        let bound = seconds(deadline - self.begin);
        let stalls = stalls(seen, self.begin, self.end);
        // A stall is a fault too, after which the cluster needs its time.
        let is_calm = |sample: &&Sample| {
            let calm = |end: u64| end + nanos(BROKEN_BOUND + limits.slack);
            stalls.iter().all(|(begin, end)| sample.answered < *begin || sample.sent > calm(*end))
        };
        for (kind, samples) in [("unavailable", &seen.requests), ("unready", &seen.unready)] {
            let mut failed = self.since(deadline, samples);
            failed.retain(|sample| sample.error.is_some() && is_calm(sample));
            let Some(last) = failed.iter().max_by_key(|sample| sample.sent) else { continue };
            let (count, node, at) = (failed.len(), last.node, seconds(last.answered - self.begin));
            let what =
                if kind == "unready" { "/readyz".into() } else { format!("group {}", last.group) };
            let error = last.error.as_deref().unwrap_or_default();
            add(
                kind,
                format!(
                    "{what} failed at the healthy node {node} after {at:.1} s: {error}; failures after \
                     the bound of {bound:.1} s: {count}"
                ),
            );
        }
        // A leader with a slow disk delays no write, since its followers are a majority.
        let must_lose = [BANDWIDTH, CPU].contains(&self.fault) && deadline < self.end;
        let lost_at = self.groups_lost_at(seen).unwrap_or(self.end);
        let was_stalled = stalls.iter().any(|(begin, _)| (deadline..lost_at).contains(begin));
        let led_then = seen.leaders_at(deadline).values().any(|node| self.nodes.contains(node));
        if must_lose && (led_then || lost_at > deadline && !was_stalled) {
            add("slow-leader", format!("a slow node led a group after the bound of {bound:.1} s"));
        }
        let changes = self.groups.iter().map(|group| (self.leader_changes(*group, seen), group));
        let allowed = CHANGES_MAX + CHANGES_PER_STALL * stalls.len();
        if let Some((count, group)) = changes.max().filter(|(count, _)| *count > allowed) {
            add(
                "flapping",
                format!("group {group} changed its leader {count} times within a minute"),
            );
        }
        if self.all_lead_at.is_none() {
            add(
                "leadership-not-returned",
                format!("a node led no group {LEADS_AGAIN:?} after the fault"),
            );
        }
        let late = self.since(deadline, &seen.requests);
        let calm: Vec<&Sample> = late.iter().copied().filter(is_calm).collect();
        let has_all = self.groups.iter().all(|group| calm.iter().any(|it| it.group == *group));
        if self.end < deadline + 2 * nanos(limits.request_timeout()) {
            Err(format!("it ended too soon for its bound of {bound:.1} s; raise --time-limit"))
        } else if calm.len() * 2 < late.len() || !has_all {
            Err("too few requests were free of stalls; use a less busy machine".into())
        } else {
            Ok(())
        }
    }
}

/// Returns the verdict on all faults; an error among them says why one did not happen.
pub(super) fn verdict(trials: &[Result<Trial, String>], seen: &Seen, limits: Limits) -> Verdict {
    let mut gaps: Vec<String> = trials.iter().filter_map(|it| it.as_ref().err().cloned()).collect();
    let (mut anomalies, mut faults, mut judged) = (Vec::new(), Vec::new(), Vec::new());
    for trial in trials.iter().flatten() {
        let dead = trials.iter().flatten().find(|it| Some(it.fault) == comparison(trial.fault));
        faults.push(trial.figures(seen, dead));
        if ![DEAD, DEAD_LOADED].contains(&trial.fault) {
            judged.push(trial.fault);
            let (mut found, sent) = (Vec::new(), trial.sent_percent(seen));
            let mut gap = trial.judge(seen, limits, &mut found).err();
            match found.first() {
                Some(Anomaly { kind, .. }) if sent < SENT_PERCENT_MIN => {
                    gap = Some(format!(
                        "its anomaly `{kind}` may come from a busy machine, on which the harness \
                         sent only {sent} % of its requests"
                    ));
                }
                _ => anomalies.extend(found),
            }
            gaps.extend(gap.map(|why| format!("{} was not judged: {why}", trial.fault)));
        }
    }
    let mut per_second: BTreeMap<u64, (u32, u32)> = BTreeMap::new();
    for sample in &seen.requests {
        let (ok, failed) =
            per_second.entry(Duration::from_nanos(sample.sent).as_secs()).or_default();
        *(if sample.error.is_none() { ok } else { failed }) += 1;
    }
    let verdict = if let Some(first) = anomalies.first() {
        Verdict::invalid(NAME, first.words.clone(), anomalies)
    } else if gaps.is_empty() {
        let (judged, slack) = (judged.join(", "), limits.slack);
        let reason = format!(
            "the healthy nodes served all groups during {judged}, with a slack of {slack:?}"
        );
        Verdict::valid(NAME, reason)
    } else {
        Verdict::unknown(NAME, gaps.join("; "))
    };
    let (request_timeout_s, elections) =
        (limits.request_timeout().as_secs_f64(), seen.elections.clone());
    verdict.with_figures(json!(Figures { faults, request_timeout_s, per_second, elections }))
}
