//! Runs one test, from the start of the cluster to the verdict.
//!
//! Order: start the cluster; run the fixed schedules; prepare the workload; run clients and nemesis at
//! the same time; heal all faults; wait for open operations; check that each group works again; do the final reads;
//! compare the replicas; check that nothing is stuck; stop the cluster and keep its logs; write the history; run all checkers at once, each in its own
//! thread; write results and report.
//!
//! Promises: the history is on disk before any checker reads it. A checker that panics or exceeds
//! its budget makes the run `unknown`. A cluster that does not recover makes it `invalid`. So does a
//! violation in the fixed schedules or the logs, also if the run cannot be completed after it.

mod after_faults;
mod counters;
mod observer;
pub mod output_dir;
mod start;
mod verdicts;
mod workload_user;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api::{Api, Variations, VariationsCount};
use crate::availability;
use crate::checker::access::AccessFindings;
use crate::checker::coverage::{Evidence, FinalReads, coverage};
use crate::checker::cut_off;
use crate::checker::logs;
use crate::checker::moves::Moves;
use crate::checker::recovery::RecoveryProbes;
use crate::checker::repeats::Repeats;
use crate::checker::verdict::{Validity, Verdict};
use crate::checker::voters::Voters;
use crate::clock::Clock;
use crate::cluster::{Cluster, HOME_REGION, log_file};
use crate::failover::Failovers;
use crate::generator::{Clients, Crashed, LoadOptions};
use crate::history::{History, Recorder};
use crate::isolation::{Isolation, Schedule};
use crate::nemesis::{Deadline, FaultEffect, Goal, Plan, RESHARD, Timing};
use crate::options::{self, RunError, Target, TestOptions};
use crate::pacing::Pacing;
use crate::progress::Progress;
use crate::report::{self, LogFinding, RunSummary};
use crate::run::output_dir::RunDirectory;
use crate::workload::{self, Workload};
use after_faults::{final_state, recovery};
use counters::Counters;
use start::{check_usage, run_name, start};
use verdicts::{after_error, finding, judge};

/// How long open operations may continue after all faults are healed.
const DRAIN: Duration = Duration::from_secs(60);
/// A time that no run reaches.
const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3600);

/// A finished run with its verdict.
#[derive(Clone, Debug)]
pub struct Finished {
    /// The directory of the run.
    pub dir: std::path::PathBuf,
    /// The settings of the run and its result.
    pub summary: RunSummary,
    /// The verdict of each checker.
    pub verdicts: Vec<Verdict>,
}

/// What the run observed, including the history.
struct RunObservations {
    history: History,
    final_reads: FinalReads,
    moves: Moves,
    /// The increases of the nodes' counters.
    counted: BTreeMap<String, u64>,
    variations: VariationsCount,
    /// The number of responses over HTTP/2, if the clients had to use it.
    http2_responses: Option<u64>,
    recovery: Verdict,
    isolation: Isolation,
    /// The responses to requests that a secure cluster must refuse.
    access: Option<AccessFindings>,
    /// The results of checking the cluster after the final reads.
    final_state: Vec<Verdict>,
}

/// Runs a test.
///
/// # Errors
///
/// When the test could not be run at all; a run that found an anomaly is no error.
pub async fn run(options: &TestOptions, progress: &Progress) -> Result<Finished, RunError> {
    let workload: Arc<dyn Workload> = workload::by_name(&options.workload)
        .ok_or_else(|| RunError::Usage(format!("there is no workload {}", options.workload)))?
        .into();
    let plan = workload::plan_for(&*workload, &options.nemesis).map_err(RunError::Usage)?;
    check_usage(options, &plan, workload.as_ref()).map_err(RunError::Usage)?;
    let attached = matches!(options.target, Target::Attach(_));
    let run_dir =
        RunDirectory::create(&options.store, &options.workload, &options.nemesis, options.seed)?;
    progress.set_phase("starting the cluster");
    let cluster = match start(options, &plan, workload.as_ref(), &run_dir).await {
        Ok(cluster) => cluster,
        Err(error) => return not_started(options, &run_dir, error).await,
    };
    let (mut known, mut recorder) = (Vec::new(), None);
    progress.set_phase("preparing");
    let seen = match prepare(options, &plan, &run_dir, &cluster, &mut known).await {
        Ok(prepared) => {
            recorder = Some(Arc::clone(&prepared.recorder));
            perform(options, &plan, &workload, prepared, &cluster, progress).await
        }
        Err(error) => Err(error),
    };
    progress.set_phase("stopping the cluster");
    cluster.stop().await;
    let logs = run_dir.keep_logs(&cluster.log_files())?;
    let mut findings = Vec::new();
    if !attached {
        let searched = logs::search(&logs, &plan.names());
        findings = searched.anomalies.iter().filter_map(finding).collect();
        known.push(searched);
    }
    let (history, verdicts) = match seen {
        Ok(seen) => {
            progress.set_phase("writing the history");
            run_dir.keep_history(&seen.history)?;
            progress.set_phase("checking the history");
            let evidence = evidence(options, &plan, workload.as_ref(), &cluster, &seen.moves);
            check(options, workload.as_ref(), seen, evidence, known).await
        }
        Err(error) => {
            let history = recorder.map(|recorder| recorder.take()).unwrap_or_default();
            run_dir.keep_history(&history)?;
            (Arc::new(history), after_error(error, known)?)
        }
    };
    let summary = summary(options, cluster.backend(), &run_dir, findings).await;
    conclude(options, &run_dir, summary, &history, verdicts)
}

/// Returns the result of a run whose cluster did not start: `invalid` if the logs show a violation.
async fn not_started(
    options: &TestOptions,
    run_dir: &RunDirectory,
    error: RunError,
) -> Result<Finished, RunError> {
    let logs = (1..=options.target.nodes()).map(|n| (n, log_file(&run_dir.cluster_dir(), n)));
    let logs: Vec<_> = logs.filter(|(_, log)| log.exists()).collect();
    let searched = logs::search(&run_dir.keep_logs(&logs)?, &[]);
    let findings: Vec<_> = searched.anomalies.iter().filter_map(finding).collect();
    // A node also logs an error when it refuses the flags of the run.
    if searched.anomalies.iter().all(|anomaly| anomaly.kind == "log-error") {
        return Err(error);
    }
    let (history, verdicts) = (History::default(), after_error(error, vec![searched])?);
    run_dir.keep_history(&history)?;
    let summary = summary(options, "", run_dir, findings).await;
    conclude(options, run_dir, summary, &history, verdicts)
}

/// Writes the results and the report.
fn conclude(
    options: &TestOptions,
    run_dir: &RunDirectory,
    summary: RunSummary,
    history: &History,
    verdicts: Vec<Verdict>,
) -> Result<Finished, RunError> {
    let mut summary = summary.counted(history).judged(&verdicts);
    run_dir.keep_results(&summary, &verdicts)?;
    summary.files = run_dir.files();
    run_dir.keep_results(&summary, &verdicts)?;
    report::write(run_dir.dir(), &summary, history, &verdicts)?;
    if !options.keep_data && summary.validity != Validity::Invalid {
        run_dir.tidy()?;
    }
    Ok(Finished { dir: run_dir.dir().to_owned(), summary, verdicts })
}

/// Checks a completed run. Returns its history, and all verdicts with those that are `known` already.
async fn check(
    options: &TestOptions,
    workload: &dyn Workload,
    seen: RunObservations,
    evidence: Evidence,
    known: Vec<Verdict>,
) -> (Arc<History>, Vec<Verdict>) {
    let history = Arc::new(seen.history);
    let mut checkers = workload.checkers();
    checkers.push(Box::new(Repeats));
    let mut verdicts = judge(checkers, &history, options.budget).await;
    verdicts.push(seen.recovery);
    verdicts.extend(seen.final_state);
    verdicts.extend(known);
    verdicts.extend(cut_off::verdict(&history, &evidence.faults));
    verdicts.extend(seen.access.map(|access| access.verdict(&history)));
    let mut cases = workload.cases(&history);
    cases.extend(seen.counted);
    cases.extend(seen.isolation.counts().clone());
    let evidence = Evidence {
        cases,
        final_reads: seen.final_reads,
        variations: seen.variations,
        http2_responses: seen.http2_responses,
        ..evidence
    };
    verdicts.push(coverage(&history, &evidence));
    verdicts.extend(seen.moves.verdict());
    (history, verdicts)
}

/// Returns what the check of coverage needs, as far as it is known while the clients work.
fn evidence(
    options: &TestOptions,
    plan: &Plan,
    workload: &dyn Workload,
    cluster: &Cluster,
    moves: &Moves,
) -> Evidence {
    Evidence {
        nemesis: options.nemesis.clone(),
        faults: plan.names(),
        leader_changes: moves.leader_changes(),
        moves: moves.count(),
        nodes: cluster.nodes().len(),
        needed: workload.needed(),
        needs_refused_writes: options.overload,
        ok_during_faults: options.until_ok.unwrap_or(0),
        missing: cluster.missing().to_vec(),
        resolved: (workload.crosses_groups() && !options.home)
            .then(|| logs::resolved_transactions(&cluster.log_files())),
        ..Evidence::default()
    }
}

/// Returns the summary of the run, without counts and verdicts.
async fn summary(
    options: &TestOptions,
    backend: &str,
    run_dir: &RunDirectory,
    findings: Vec<LogFinding>,
) -> RunSummary {
    RunSummary {
        workload: options.workload.clone(),
        nemesis: options.nemesis.clone(),
        seed: options.seed,
        revision: options::revision(),
        version: options.version().await,
        unoptimized: options.is_unoptimized(),
        nodes: options.target.nodes(),
        backend: backend.to_owned(),
        started: run_dir.started(),
        rate: options.rate,
        concurrency: options.concurrency,
        findings,
        replay: options.replay(),
        dir: run_dir.name().to_owned(),
        ..RunSummary::default()
    }
}

/// What a run has before its workload begins.
struct Prepared {
    api: Arc<Api>,
    probes: RecoveryProbes,
    voters: Voters,
    isolation: Isolation,
    recorder: Arc<Recorder>,
}

/// Runs the fixed schedules, and adds their verdicts to `known`.
async fn prepare(
    options: &TestOptions,
    plan: &Plan,
    run_dir: &RunDirectory,
    cluster: &Arc<Cluster>,
    known: &mut Vec<Verdict>,
) -> Result<Prepared, RunError> {
    let mut api = Api::new(cluster.urls(), options.request_timeout)?;
    api.has_older_release = matches!(options.target, Target::Start { older_binary: Some(_), .. });
    let api = api.with_credentials(cluster.credentials()).with_topology(options.target.topology());
    let api = api
        .with_command_line(cluster.command_line())
        .with_home(options.home.then_some(HOME_REGION));
    let api = Arc::new(api.named(run_name(options, run_dir)));
    let probes = RecoveryProbes::find(&api).await?;
    let voters = Voters::find(&api).await.unwrap_or_default();
    known.extend(Failovers::run(options, &plan.names(), cluster, &probes).await?.verdict());
    let isolation = isolate(options, plan, cluster, &probes).await?;
    known.extend(isolation.verdict());
    if options.stops_early && known.iter().any(|verdict| verdict.validity == Validity::Invalid) {
        return Err(RunError::StoppedEarly);
    }
    let recorder = Arc::new(Recorder::new(Clock::default()));
    Ok(Prepared { api, probes, voters, isolation, recorder })
}

/// Runs the other phases that need the running cluster.
async fn perform(
    options: &TestOptions,
    plan: &Plan,
    workload: &Arc<dyn Workload>,
    Prepared { api, probes, voters, isolation, recorder }: Prepared,
    cluster: &Arc<Cluster>,
    progress: &Progress,
) -> Result<RunObservations, RunError> {
    let mut rng = fastrand::Rng::with_seed(options.seed);
    workload.prepare(&api).await?;
    let counters = Counters::required(options, &**workload, &plan.names(), cluster).await;

    progress.set_phase("testing");
    record_link_delay(&options.target, &recorder);
    let variations = variations(options, workload.as_ref(), rng.u64(..), &recorder);
    let clients_api = Arc::new(clients_api(options, &api, plan, variations).await?);
    let (rate, concurrency, seed) = (options.rate, options.concurrency, rng.fork().get_seed());
    let load = LoadOptions { rate, concurrency, seed };
    let (owned, counts) = (Arc::clone(workload), progress.reset_counts());
    let pacing = Arc::new(Pacing::default());
    let mut clients =
        Clients::new(owned, Arc::clone(&clients_api), Arc::clone(&recorder), counts, load);
    let mut plan = plan.clone();
    if !options.steady {
        plan = plan.with_pacing(Arc::clone(&pacing));
        clients = clients.with_pacing(Arc::clone(&pacing));
    }
    progress.watch(Arc::clone(&recorder));
    let observer = observer::observe(Arc::clone(cluster), counters)?;
    let (own_seed, mut own) = (rng.u64(..), rng.fork());
    let is_covered = |history: &History| {
        let evidence = evidence(options, &plan, workload.as_ref(), cluster, &observer.moves());
        let cases = workload.cases(history).into_iter().chain(observer.cases()).collect();
        let evidence = Evidence { cases, ..evidence };
        coverage(history, &evidence).validity == Validity::Valid && workload.may_end(history)
    };
    let repeating = repeat(&clients_api, &pacing, options.rate, own_seed);
    let mut available = None;
    let inject = async |timing: &Timing<'_>| {
        available = availability::run(options, &plan, cluster, &probes, &recorder).await;
        if available.is_some() {
            Ok(())
        } else {
            plan.run(cluster, &recorder, &mut own, timing).await
        }
    };
    // They change only while no client runs: a request and its retry in a batch are two requests.
    clients_api.variations().into_iter().for_each(Variations::begin);
    let healed = work_under_faults(options, &mut clients, repeating, inject, &is_covered).await?;
    let counted = observer.cases();
    progress.set_phase("healing");
    let healed = if healed.is_ok() { cluster.heal().await } else { healed };
    clients.drain(DRAIN).await?;
    clients_api.variations().into_iter().for_each(Variations::end);
    progress.set_phase("waiting until every group works again");
    let recovery = recovery(healed, &probes, &api, options.recovery, &mut rng).await;
    progress.set_phase("doing the final reads");
    let final_reads = clients.final_reads().await?;
    progress.set_phase("checking the final state");
    let mut final_state = final_state(options, &voters, &api).await;
    final_state.extend(available);
    let (moves, access) = observer.stop().await;
    drop(clients);
    progress.unwatch();
    let variations = clients_api.variations().map(Variations::count).unwrap_or_default();
    Ok(RunObservations {
        history: recorder.take(),
        final_reads,
        moves,
        counted,
        variations,
        http2_responses: options.http2.then(|| clients_api.http2_responses()),
        recovery,
        isolation,
        access,
        final_state,
    })
}

/// Runs the fixed schedules of the plan's faults.
async fn isolate(
    options: &TestOptions,
    plan: &Plan,
    cluster: &Cluster,
    probes: &RecoveryProbes,
) -> Result<Isolation, RunError> {
    let faults = if options.steady { Vec::new() } else { plan.names() };
    let schedules = Schedule::of_faults(&faults, options.target.groups_quiesce());
    let mut rng = fastrand::Rng::with_seed(options.seed);
    Ok(Isolation::run(&schedules, cluster, probes, &mut rng).await?)
}

/// Runs clients, repeats and nemesis at the same time, until the time limit or, with `--until-ok`,
/// until the run is covered; with `--availability`, until the nemesis ends. Returns the result of the nemesis.
async fn work_under_faults<T>(
    options: &TestOptions,
    clients: &mut Clients,
    repeating: impl Future<Output = !>,
    inject: impl AsyncFnOnce(&Timing<'_>) -> T,
    is_covered: Goal<'_>,
) -> Result<T, Crashed> {
    let covered = CancellationToken::new();
    let goal: Goal<'_> = &|history| {
        if is_covered(history) {
            covered.cancel();
        }
        covered.is_cancelled()
    };
    let until = Instant::now() + options.availability.map_or(options.time_limit, |_| UNLIMITED);
    let timing = Timing {
        interval: options.interval,
        until: Deadline::after(options.time_limit),
        goal: options.until_ok.map(|_| goal),
    };
    let working = async {
        let worked = tokio::select! {
            worked = clients.work(until) => worked,
            never = repeating => never,
            () = covered.cancelled() => Ok(()),
        };
        clients.stop();
        worked
    };
    let injecting = async {
        let injected = inject(&timing).await;
        covered.cancel();
        injected
    };
    let (worked, injected) = tokio::join!(working, injecting);
    worked.map(|()| injected)
}

/// Returns the API that the workload's clients use.
async fn clients_api(
    options: &TestOptions,
    api: &Api,
    plan: &Plan,
    variations: Option<Variations>,
) -> Result<Api, RunError> {
    let has_reshardings = plan.names().iter().any(|name| name.starts_with(RESHARD));
    let api = api.same()?.with_reshardings(has_reshardings);
    let mut api = if options.http2 { api.with_http2()? } else { api };
    if let Some(admin) = api.http().credentials().cloned() {
        let credentials = workload_user::create(&api, &admin).await?;
        api = api.with_credentials(Some(&credentials));
    }
    Ok(match variations {
        Some(variations) => api.with_variations(variations),
        None => api,
    })
}

/// Records the delay of the links between nodes, if they have one from the start.
fn record_link_delay(target: &Target, recorder: &Recorder) {
    if let Target::Start { link_delay, .. } = target
        && !link_delay.is_zero()
    {
        let millis = i64::try_from(link_delay.as_millis()).unwrap_or(i64::MAX);
        recorder.record(FaultEffect::installed(millis).event("link-delay"));
    }
}

/// Returns what clients do besides plain requests.
fn variations(
    options: &TestOptions,
    workload: &dyn Workload,
    seed: u64,
    recorder: &Arc<Recorder>,
) -> Option<Variations> {
    if options.steady {
        return None;
    }
    let (policy, has_batches) = (workload.repeat_policy(), workload.has_batches());
    let variations = Variations::new(policy, has_batches, seed, Arc::clone(recorder));
    // On an attached cluster, only the workload's own namespace is used.
    let is_ours = matches!(options.target, Target::Start { .. });
    Some(if is_ours { variations.with_large_values() } else { variations })
}

/// Repeats writes for as long as the clients work.
async fn repeat(api: &Api, pacing: &Pacing, rate: f64, seed: u64) -> ! {
    if let Some(variations) = api.variations() {
        variations.repeat(api, pacing, rate, seed).await;
    }
    std::future::pending().await
}
