//! The recommendation that ends a replay: which modes can serve the recording, what each saves, and what it loses.
//!
//! A home is a region that has all voters of a linearizable namespace. A read-modify-write is a put whose value is
//! computed from a read of its key.
//!
//! Promises: it recommends no mode that cannot serve a recorded request or that can lose the recorded updates. It says
//! "loses no update" only of a mode that keeps such updates by design, and otherwise what the recording cannot tell.

use std::time::Duration;

use super::format::{count, ms, share};
use super::selection::baseline_runs;
use crate::load::workload::Op;
use crate::mode::Mode;
use crate::results::{Report, Run};
use crate::suites::replay::{MainRegion, Replay, SiteSource};

/// A shorter recording says too little about conflicts.
const RECORDED_MIN: Duration = Duration::from_secs(10);
const REQUESTS_MIN: usize = 300;
const WRITES_MIN: usize = 100;

/// A smaller saving, in milliseconds, is not worth weaker guarantees.
const SAVING_MIN_MS: f64 = 5.0;

/// The number of nodes that a home needs in its region.
const HOME_NODES: usize = 3;

/// The run of a mode, beside that of `linearizable`.
struct Candidate<'a> {
    mode: Mode,
    run: &'a Run,
    write_saving: f64,
    read_saving: f64,
}

/// Returns the advice for the runs of a trace: the recommendation, the modes that can serve the trace, their prices,
/// and what it shows about regions.
pub fn advice(trace: &Replay, report: &Report) -> Vec<String> {
    if let Some(shortage) = shortage(trace) {
        let recommendation = match is_linearizable_only(trace) {
            true => "Take linearizable: no other mode serves these requests.".to_owned(),
            false => shortage,
        };
        return vec![recommendation, scope(trace)];
    }
    let rtt = baseline_runs(report).map(|run| run.rtt_ms).max().unwrap_or(0);
    let candidates = candidates(trace, report, rtt);
    let mut sentences = vec![recommendation(trace, candidates.as_deref()), scope(trace)];
    let prices: Vec<_> = candidates.iter().flatten().map(|mode| mode.price(trace)).collect();
    if !prices.is_empty() {
        let prices = prices.join("; ");
        sentences.push(format!("Compared with linearizable at {rtt} ms between sites, {prices}."));
    }
    sentences.extend(regions(trace));
    sentences
}

fn is_linearizable_only(trace: &Replay) -> bool {
    !trace.linearizable_requests.is_empty()
}

/// Says what the recording lacks, if it is too short.
fn shortage(trace: &Replay) -> Option<String> {
    let writes = trace.writes();
    let requests = trace.steps.len();
    let is_short = trace.recorded < RECORDED_MIN
        || requests < REQUESTS_MIN
        || (1..WRITES_MIN).contains(&writes);
    is_short.then(|| {
        format!(
            "The recording is too short to tell which mode to take: it has {requests} requests with {writes} writes in \
             {:.1} s, and needs at least {REQUESTS_MIN} with {WRITES_MIN} writes in {} s.",
            trace.recorded.as_secs_f64(),
            RECORDED_MIN.as_secs()
        )
    })
}

/// Returns the other modes that can serve the trace; `None` without a valid run of `linearizable`.
fn candidates<'a>(trace: &Replay, report: &'a Report, rtt: u64) -> Option<Vec<Candidate<'a>>> {
    let run_of = |mode: Mode| {
        baseline_runs(report)
            .find(|run| run.rtt_ms == rtt && run.mode == mode.name() && run.verified.wrong == 0)
    };
    let strong = run_of(Mode::Linearizable)?;
    let serves = |mode: &Mode| {
        *mode == Mode::LinearizableSession
            || (*mode == Mode::LinearizableHome && home(trace).is_some())
            || (!is_linearizable_only(trace) && trace.eventual_modes.contains(mode))
    };
    let candidate = |mode| {
        let run = run_of(mode)?;
        let saving =
            |of: fn(&Run) -> Option<f64>| of(strong).zip(of(run)).map_or(0.0, |(a, b)| a - b);
        Some(Candidate {
            mode,
            run,
            write_saving: saving(Run::write_p50),
            read_saving: saving(Run::read_p50),
        })
    };
    Some(Mode::ALL.into_iter().filter(serves).filter_map(candidate).collect())
}

/// Says which modes can serve the recorded requests.
fn scope(trace: &Replay) -> String {
    let needs: Vec<_> =
        trace.linearizable_requests.iter().map(|(name, many)| format!("{name}: {many}")).collect();
    if !needs.is_empty() {
        return format!("No eventual mode can serve all of its requests ({}).", needs.join(", "));
    }
    let modes: Vec<_> = trace.eventual_modes.iter().map(|mode| mode.name()).collect();
    if modes.is_empty() {
        return "No eventual mode can serve all of its requests, because each type accepts only its own kind of write.".to_owned();
    }
    let needs_crdt = |kind: &String| ["set-add", "set-remove", "fields"].contains(&kind.as_str());
    let strong = match trace.patch_kinds.iter().any(needs_crdt) {
        true => "The linearizable modes need other patches for its sets or fields, but",
        false => "Besides the linearizable modes,",
    };
    let unrecorded = match trace.skipped_requests.contains_key("batch") || trace.missed > 0 {
        true => "leases, TTLs on patches, or other writes in batches or missed requests",
        false => "leases or TTLs on patches",
    };
    format!(
        "{strong} {} can serve its requests, unless they use {unrecorded}, which a recording does not show.",
        modes.join(", ")
    )
}

/// Returns the region that most requests are known to come from.
fn home(trace: &Replay) -> Option<&MainRegion> {
    let origins = &trace.origins;
    let is_known = origins.source == SiteSource::Nodes && origins.has_zones && !trace.has_gaps();
    origins.main_region.as_ref().filter(|_| is_known)
}

/// Says why a home is recommended, or what the recording does not show about regions.
fn regions(trace: &Replay) -> Option<String> {
    if let Some(MainRegion { name, percent, nodes }) = home(trace) {
        let lack = if *nodes < HOME_NODES { format!(", which has {nodes}") } else { String::new() };
        return Some(format!(
            "{percent} % of the requests come from {name}. With a home there they wait for no other region. A home is \
             down while its region is, and needs {HOME_NODES} nodes in that region{lack}."
        ));
    }
    let condition = match &trace.origins.main_region {
        Some(main) => format!(
            "{} % of the requests arrived in {}; if the clients are there",
            main.percent, main.name
        ),
        None => "If most of them are in one region".to_owned(),
    };
    let (reason, remedy) = if trace.origins.source != SiteSource::Nodes {
        (
            "they may send requests to leaders. The replay spreads them over all sites",
            "Record clients that have TETRARCH_ENDPOINTS_ONLY=1, or pass --sites node if they use nearby nodes",
        )
    } else if trace.has_gaps() {
        ("it lacks nodes or requests", "Record all nodes")
    } else if trace.origins.main_region.is_some() {
        ("it lacks the zones of the nodes", "Give each node a --zone, and record again")
    } else {
        return None;
    };
    Some(format!(
        "The recording cannot tell where the clients are, because {reason}. {condition}, give the namespace a home. \
         {remedy}."
    ))
}

fn recommendation(trace: &Replay, candidates: Option<&[Candidate<'_>]>) -> String {
    let home = home(trace);
    let linearizable = match home {
        Some(region) => format!("linearizable with a home in {}", region.name),
        None => "linearizable".to_owned(),
    };
    if let Some(advice) = advice_for_rewrites(trace, &linearizable) {
        return advice;
    }
    match candidates {
        _ if home.is_some() => format!("Take {linearizable}."),
        Some(candidates) => fastest_safe_mode(trace, candidates),
        None => "A recommendation needs a valid run of the mode linearizable.".to_owned(),
    }
}

/// Returns the advice for unconditional read-modify-writes of keys that may have several writers, if there are any.
fn advice_for_rewrites(trace: &Replay, linearizable: &str) -> Option<String> {
    let writes = trace.writes();
    let shared = trace.puts_after_reads.several_writers;
    let maybe_shared = trace.puts_after_reads.unknown_writers;
    if shared > 0 {
        return Some(format!(
            "Take {linearizable}, and send a patch or If-Match: {shared} of the {writes} writes are unconditional, but \
             follow a read of a key that has several writers. If they depend on it, they can lose updates in every mode."
        ));
    }
    let otherwise = match !is_linearizable_only(trace) && trace.eventual_modes.contains(&Mode::Lww)
    {
        true => " If each key has one writer, which stays at one node, lww is safe too.",
        false => "",
    };
    (maybe_shared > 0).then(|| {
        format!(
            "The recording cannot tell how many writers a key has: {maybe_shared} of the {writes} writes are \
             unconditional, follow a read, and use several connections, as one client may. If in doubt, take \
             {linearizable}, and send a patch or If-Match.{otherwise}"
        )
    })
}

fn fastest_safe_mode(trace: &Replay, candidates: &[Candidate<'_>]) -> String {
    let is_blind =
        trace.steps.iter().all(|step| matches!(step.operation.op, Op::Read(_) | Op::Write(_)));
    // A replay without a loss may have been lucky, so the mode must keep such updates by design.
    let keeps_updates = |candidate: &&Candidate<'_>| match candidate.mode {
        Mode::Lww => is_blind,
        Mode::Mv => !is_blind && trace.puts_after_reads.at_risk() == 0,
        mode => mode.is_crdt(),
    };
    let eventual = candidates
        .iter()
        .filter(keeps_updates)
        .find(|candidate| candidate.write_saving >= SAVING_MIN_MS && candidate.lost() == 0.0);
    let session = candidates
        .iter()
        .find(|candidate| candidate.mode.is_strong() && candidate.read_saving >= SAVING_MIN_MS);
    let puts = trace.puts_after_reads;
    match (eventual.map(|candidate| candidate.mode), session) {
        (Some(Mode::Mv), _) => "Take mv if the application can merge siblings and accept stale reads; otherwise linearizable.".to_owned(),
        (Some(Mode::Lww), _) if puts.one_writer > 0 && puts.at_risk() == 0 => "Take lww if each key keeps its one writer, which stays at one node, and reads may be stale; otherwise linearizable.".to_owned(),
        (Some(Mode::Lww), _) => "Take lww if no write is computed from a read, and reads may be stale; otherwise linearizable.".to_owned(),
        (Some(Mode::Counter), _) => "Take counter if all amounts are integers, reads may be stale and no invariant depends on these keys; otherwise linearizable.".to_owned(),
        (Some(mode), _) if puts.at_risk() > 0 => format!("Take {mode} if no put is computed from a read, reads may be stale and no invariant depends on these keys; otherwise linearizable."),
        (Some(mode), _) => format!("Take {mode} if reads may be stale and no invariant depends on these keys; otherwise linearizable."),
        (None, Some(_)) => "Take linearizable, with read=session where a read need not see the latest writes of other clients.".to_owned(),
        (None, None) => "Take linearizable: no measured mode serves these requests, speeds up their writes, and cannot lose updates.".to_owned(),
    }
}

impl Candidate<'_> {
    fn lost(&self) -> f64 {
        self.run.lost_updates().unwrap_or(0.0)
    }

    fn price(&self, trace: &Replay) -> String {
        let savings = [(self.write_saving, "write"), (self.read_saving, "read")].into_iter();
        let savings = savings.filter(|(saving, _)| *saving >= SAVING_MIN_MS);
        let savings: Vec<_> =
            savings.map(|(saving, kind)| format!("{} per {kind}", ms(saving))).collect();
        let saves =
            if savings.is_empty() { "next to nothing".to_owned() } else { savings.join(" and ") };
        format!("{} saves {saves}, and {}", self.mode, self.losses(trace))
    }

    /// Says what the mode loses. That the replay has lost nothing is no proof.
    fn losses(&self, trace: &Replay) -> String {
        if self.lost() > 0.0 {
            return self.measured_losses(trace);
        }
        let at_risk = trace.puts_after_reads.at_risk();
        if at_risk > 0 {
            return format!(
                "the recording cannot tell what it loses of the {at_risk} unconditional writes that follow a read"
            );
        }
        let is_fully_replayed = !trace.has_gaps()
            && trace.skipped_requests.keys().all(|op| op == "list" || op == "watch");
        match self.mode {
            Mode::Counter if is_fully_replayed => "loses no update",
            // One patch can add and remove, and a trace names only its first operation.
            Mode::Set => "keeps concurrent additions, but a removal misses an addition that its node has not received yet",
            Mode::Counter | Mode::LinearizableSession | Mode::LinearizableHome => "lost none in the replay",
            Mode::Mv => "keeps concurrent updates as siblings",
            Mode::Map => "keeps concurrent updates unless they set the same field, which a recording does not show",
            _ => "lost none in the replay, but can lose a write that is computed from a read if another node writes its key",
        }
        .to_owned()
    }

    fn measured_losses(&self, trace: &Replay) -> String {
        let writes = self.run.ops.iter().filter(|(kind, _)| *kind != "read");
        let updates: u64 = writes.map(|(_, op)| op.ok).sum();
        let assumption = match trace.origins.source {
            SiteSource::Nodes => "",
            SiteSource::Hosts => " if the clients' hosts are at different sites",
            SiteSource::Connections => " if the connections are of clients at different sites",
        };
        format!(
            "loses about {:.0} of {updates} updates ({}){assumption}",
            (self.lost() * count(updates)).max(1.0),
            share(self.lost())
        )
    }
}

#[cfg(test)]
mod tests;
