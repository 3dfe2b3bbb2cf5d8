//! The recommendation that ends a replay: which modes can serve the recording, what each saves, and what it loses.
//!
//! Promises: it recommends no mode that cannot serve a recorded request or that can lose the recorded updates, and
//! none at all for a recording that is too short.

use std::time::Duration;

use super::format::{count, ms, share};
use super::selection::baseline_runs;
use crate::load::workload::Op;
use crate::mode::Mode;
use crate::results::{Report, Run};
use crate::suites::replay::Replay;

/// A shorter recording says too little about conflicts.
const RECORDED_MIN: Duration = Duration::from_secs(10);
const REQUESTS_MIN: usize = 300;
const WRITES_MIN: usize = 100;

/// A smaller saving, in milliseconds, is not worth weaker guarantees.
const SAVING_MIN_MS: f64 = 5.0;

/// The run of a mode, beside that of `linearizable`.
struct Candidate<'a> {
    mode: Mode,
    run: &'a Run,
    write_saving: f64,
    read_saving: f64,
}

/// Returns the advice for the runs of a trace, one sentence each.
pub fn advice(trace: &Replay, report: &Report) -> Vec<String> {
    let requests = trace.steps.len();
    let writes =
        trace.steps.iter().filter(|step| !matches!(step.operation.op, Op::Read(_))).count();
    let scope = scope(trace);
    if trace.recorded < RECORDED_MIN || requests < REQUESTS_MIN || (1..WRITES_MIN).contains(&writes)
    {
        let advice = format!(
            "The recording is too short to tell which mode to take: it has {requests} requests with {writes} writes in \
             {:.1} s, and needs at least {REQUESTS_MIN} with {WRITES_MIN} writes in {} s.",
            trace.recorded.as_secs_f64(),
            RECORDED_MIN.as_secs()
        );
        return vec![advice, scope];
    }
    if trace.puts_after_reads * 2 > writes {
        let advice = format!(
            "Take linearizable, and send a patch or If-Match: {} of the {writes} writes are unconditional, but follow \
             their client's read of that key. If they depend on it, they lose updates in every mode, which the replay \
             cannot count.",
            trace.puts_after_reads
        );
        return vec![advice, scope];
    }
    let rtt = baseline_runs(report).map(|run| run.rtt_ms).max().unwrap_or(0);
    let run_of = |mode: Mode| {
        baseline_runs(report)
            .find(|run| run.rtt_ms == rtt && run.mode == mode.name() && run.verified.wrong == 0)
    };
    let Some(strong) = run_of(Mode::Linearizable) else {
        return vec![
            "A recommendation needs a valid run of the mode linearizable.".to_owned(),
            scope,
        ];
    };
    let serves = |mode: &Mode| match mode {
        Mode::Linearizable | Mode::LinearizableCas => false,
        mode => {
            mode.is_strong()
                || (trace.linearizable_requests.is_empty() && trace.eventual_modes.contains(mode))
        }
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
    let candidates: Vec<_> = Mode::ALL.into_iter().filter(serves).filter_map(candidate).collect();
    let mut sentences = vec![recommendation(trace, &candidates), scope];
    if !candidates.is_empty() {
        let prices: Vec<_> = candidates.iter().map(Candidate::price).collect();
        sentences.push(format!(
            "Compared with linearizable at {rtt} ms between sites, {}.",
            prices.join("; ")
        ));
    }
    sentences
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
        true => "leases, TTLs on patches, or conditions in batches or missed requests",
        false => "leases or TTLs on patches",
    };
    format!(
        "{strong} {} can serve its requests, unless they use {unrecorded}, which a recording does not show.",
        modes.join(", ")
    )
}

fn recommendation(trace: &Replay, candidates: &[Candidate<'_>]) -> String {
    let is_blind =
        trace.steps.iter().all(|step| matches!(step.operation.op, Op::Read(_) | Op::Write(_)));
    // A replay without a loss may have been lucky, so the mode must keep such updates by design.
    let keeps_updates = |it: &&Candidate<'_>| {
        it.mode.is_crdt() || it.mode == if is_blind { Mode::Lww } else { Mode::Mv }
    };
    let is_worthwhile = |it: &&Candidate<'_>| it.write_saving >= SAVING_MIN_MS && it.lost() == 0.0;
    let eventual = candidates
        .iter()
        .filter(keeps_updates)
        .filter(is_worthwhile)
        .max_by_key(|it| it.mode.is_crdt());
    let session =
        candidates.iter().find(|it| it.mode.is_strong() && it.read_saving >= SAVING_MIN_MS);
    match (eventual.map(|it| it.mode), session) {
        (Some(Mode::Mv), _) => "Take mv if the application can merge siblings and accept stale reads; otherwise linearizable.".to_owned(),
        (Some(Mode::Lww), _) => "Take lww if no write is computed from a read, and reads may be stale; otherwise linearizable.".to_owned(),
        (Some(mode), _) => format!("Take {mode} if reads may be stale and no invariant depends on these keys; otherwise linearizable."),
        (None, Some(_)) => "Take linearizable, with read=session where a read need not see the latest writes of other clients.".to_owned(),
        (None, None) => "Take linearizable: no measured mode serves these requests, speeds up their writes, and cannot lose updates.".to_owned(),
    }
}

impl Candidate<'_> {
    fn lost(&self) -> f64 {
        self.run.lost_updates().unwrap_or(0.0)
    }

    fn price(&self) -> String {
        let savings = [(self.write_saving, "write"), (self.read_saving, "read")].into_iter();
        let savings = savings.filter(|(saving, _)| *saving >= SAVING_MIN_MS);
        let savings: Vec<_> =
            savings.map(|(saving, kind)| format!("{} per {kind}", ms(saving))).collect();
        let saves =
            if savings.is_empty() { "next to nothing".to_owned() } else { savings.join(" and ") };
        let updates: u64 =
            self.run.ops.iter().filter(|(kind, _)| *kind != "read").map(|(_, op)| op.ok).sum();
        let loses = match self.lost() {
            lost if lost > 0.0 => format!(
                "about {:.0} of {updates} updates ({})",
                (lost * count(updates)).max(1.0),
                share(lost)
            ),
            _ => "no update".to_owned(),
        };
        format!("{} saves {saves}, and loses {loses}", self.mode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::run;
    use crate::suites::replay::Sites;

    /// Returns the advice for so many requests in 20 s, of which every second one is this write.
    fn advise(requests: u64, write: &str, workload: &str, rtt: u64) -> String {
        let mut text =
            r#"{"trace":1,"namespace":"n","nodes":[1],"began_ms":5,"hashed":false}"#.to_owned();
        for n in 0..requests {
            let (op, at) = (if n % 2 == 0 { write } else { r#""get""# }, n * 20_000_000 / requests);
            text += &format!(
                "\n{{\"op\":{op},\"at_us\":{at},\"took_us\":1,\"key\":\"k{}\",\"bytes\":1,\"status\":200,\"outcome\":\"applied\"}}",
                if write.contains("same key") { 0 } else { n % 2 }
            );
        }
        let trace = Replay::load(&mut format!("{text}\n").as_bytes(), Sites::Auto, 3, 1.0).unwrap();
        let modes = Mode::ALL.into_iter().filter(|mode| trace.workload.fits(*mode));
        let mut runs: Vec<_> = modes.map(|mode| run(mode.name(), workload, rtt, 300.0)).collect();
        runs[1].ops.get_mut("read").unwrap().latency.p50 = 0.5;
        advice(&trace, &Report { runs, ..Report::default() }).join(" ")
    }

    #[test]
    fn advice_follows_from_the_requests_and_the_runs() {
        let add = r#""patch","kind":"add""#;
        let cases = [
            (
                advise(400, add, "counter", 80),
                ["Take counter if", "linearizable modes, counter can serve"],
            ),
            (
                advise(400, r#""put","context":"c""#, "ycsb-f", 80),
                ["Take mv if", "lww saves 125 ms per write and 62.3 ms per read, and loses about"],
            ),
            (
                advise(400, r#""get","read":"bounded""#, "ycsb-a", 80),
                ["Take linearizable", "(linearizable or bounded reads: 200)"],
            ),
            (
                advise(400, add, "counter", 0),
                ["Take linearizable: no", "counter saves next to nothing"],
            ),
            (advise(400, r#""put""#, "ycsb-a", 80), ["Take lww if", "lww, lww-ack2, mv can serve"]),
            (
                advise(400, r#""put","context":"c""#, "ycsb-f", 80),
                ["Take mv if", "loses no update"],
            ),
            (
                advise(400, r#""put","if_match":"e""#, "ycsb-f", 80),
                ["Take linearizable, with read=session", "(conditional writes: 200)"],
            ),
            (
                advise(400, r#""put","made":"same key""#, "ycsb-a", 80),
                ["Take linearizable, and send a patch", "199 of the 200 writes"],
            ),
            (
                advise(40, add, "counter", 80),
                ["The recording is too short", "40 requests with 20 writes"],
            ),
        ];
        for (advice, [begin, part]) in cases {
            assert!(advice.starts_with(begin) && advice.contains(part), "{advice}");
            assert!(!advice.contains("No eventual") || !advice.contains("lww"), "{advice}");
        }
    }
}
