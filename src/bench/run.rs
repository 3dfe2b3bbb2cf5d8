//! Executes one measurement: a new namespace, a load with an optional fault, the figures, and the
//! verification of all keys.
//!
//! ```text
//!   create, fill | warm-up | measured: load, fault from 30 % to 70 % | until all nodes are equal | verify
//! ```
//!
//! Promises: a run that failed has the reason in `trouble`; wrong results are reported in
//! `verified`. The load continues during the fault.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::sleep;

use super::arrivals;
use super::fault::{Fault, FaultInjector};
use super::load::dispatch;
use super::load::locality::Locality;
use super::load::operation_source::WorkloadLoad;
use super::load::operations::WorkloadRunner;
use super::load::visibility::VisibilityProbe;
use super::load::workload::{OperationPicker, STOCK, Workload};
use super::mode::Mode;
use super::oracle::WriteOracle;
use super::oracle::loss_model::{ModelInput, predict};
use super::oracle::verify::verify;
use super::progress::{Progress, ProgressEvent};
use super::resource_usage::ResourceCounters;
use super::results::{Load, METHOD, Run, Totals};
use super::run_namespaces;
use super::run_spec::{RunSpec, Topology};
use super::run_stats::{Completed, RunStats};
use super::targets::tetrarch::TetrarchTarget;
use super::targets::{Change, NodeAgreement, Replaces, Target};
use crate::distributions::{ZIPF, Zipf};
use crate::limits::{BENCH_CHECK_CONCURRENCY, BENCH_CONVERGE_MAX, BENCH_OP_MAX};
use tetrarch_client::Client;
use tetrarch_runtime::{Env, Instant, boxed};

/// The number of writes per second whose time to visibility is sampled.
const WATCHED_PER_SECOND: f64 = 20.0;

/// The maximum number of keys that insertions add.
const INSERTS_MAX: u64 = 200_000;

/// The environment of a run.
pub struct RunContext<'a> {
    /// Time, randomness, tasks.
    pub env: &'a Env,
    /// A client for each node of the Tetrarch cluster, beginning with one node of each site.
    pub clients: Arc<[Client]>,
    /// Injects faults; without it there are none.
    pub injector: Option<&'a dyn FaultInjector>,
    /// Receives progress events.
    pub progress: &'a dyn Progress,
}

impl std::fmt::Debug for RunContext<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunContext").field("clients", &self.clients).finish_non_exhaustive()
    }
}

/// Measures Tetrarch in new namespaces.
#[boxed]
pub async fn run(context: &RunContext<'_>, spec: &RunSpec) -> Run {
    let nodes = u64::try_from(context.clients.len()).unwrap_or(u64::MAX);
    let sites = nodes / spec.mode.nodes_per_site();
    let names = match run_namespaces::create(context, spec, sites).await {
        Ok(names) => names,
        Err(error) => {
            let trouble = Some(format!("cannot create the namespace: {error}"));
            return Run { trouble, ..empty_run(spec, context, sites) };
        }
    };
    let site_clients = context.clients.iter().take(usize::try_from(sites).unwrap_or(usize::MAX));
    let target = TetrarchTarget::over(site_clients.cloned().collect(), names.clone(), spec.mode);
    let run = run_on(context, spec, Arc::new(target)).await;
    run_namespaces::delete(context, &names).await;
    run
}

/// Measures an existing target, since other stores have no namespaces.
pub async fn run_on(context: &RunContext<'_>, spec: &RunSpec, target: Arc<dyn Target>) -> Run {
    let mut run = empty_run(spec, context, target.sites());
    if let Err(trouble) = measure(context, spec, target, &mut run).await {
        run.trouble = Some(trouble);
    }
    if let Some(failure) = context.env.tasks.failure() {
        run.trouble = Some(format!("the load generator failed: {failure}"));
    }
    run
}

fn empty_run(spec: &RunSpec, context: &RunContext<'_>, sites: u64) -> Run {
    let fault = spec.fault_interval();
    Run {
        name: spec.name(),
        system: "tetrarch".to_owned(),
        method: METHOD,
        mode: spec.mode.name().to_owned(),
        workload: spec.workload_name().to_owned(),
        rtt_ms: u64::try_from(spec.rtt.as_millis()).unwrap_or(u64::MAX),
        topology: spec.topology.name().to_owned(),
        fault: spec.fault.name().to_owned(),
        fault_s: fault.map(|(from, to)| (from.as_secs_f64(), to.as_secs_f64())),
        fault_sites: context.injector.map(|f| f.sites_of(spec.fault)).unwrap_or_default(),
        load: spec.load,
        home_share: spec.home_share,
        nodes: sites * spec.mode.nodes_per_site(),
        trace: spec.trace.as_ref().map(|trace| trace.fingerprint()),
        keys: spec.keys,
        value_bytes: u64::try_from(spec.value_bytes).unwrap_or(u64::MAX),
        seed: spec.seed,
        warmup_s: spec.warmup.as_secs_f64(),
        seconds: spec.duration.as_secs_f64(),
        ..Run::default()
    }
}

async fn measure(
    context: &RunContext<'_>,
    spec: &RunSpec,
    target: Arc<dyn Target>,
    run: &mut Run,
) -> Result<(), String> {
    let env = context.env;
    let runner = workload_runner(env, spec, target);
    wait_for_namespaces(&runner).await?;
    let filled = fill(&runner, spec).await?;
    wait_for_convergence(env, &*runner.target).await?;
    // Gives the pacing thread and the tasks time to start.
    let begin = env.clock.now() + Duration::from_millis(20);
    let (from, until) = (begin + spec.warmup, begin + spec.warmup + spec.duration);
    let strict = spec.mode.has_fresh_reads();
    let stats = RunStats::new(runner.target.sites(), from, until, strict);
    let load = Arc::new(workload_load(runner, stats, spec));
    let running = run_load(env, spec, &load, begin, until);
    let (supervision, ()) = tokio::join!(supervise(context, spec, &load, from, until), running);
    let ended = env.clock.now();
    let pids = pids(context).await;
    let after = ResourceCounters::read(&context.clients, &pids).await;
    run.fault_active_s = supervision.fault_active_s;
    load.fill(run);
    costs(run, &supervision.counters, &after);
    if let Some(trouble) = supervision.trouble {
        return Err(trouble);
    }
    context
        .progress
        .on_event(ProgressEvent::Step(format!("{}: waiting for the nodes to converge", run.name)));
    wait_for_convergence(env, &*load.runner.target).await?;
    if !spec.mode.is_strong() {
        run.converge_ms = Some(env.clock.now().since(ended).as_secs_f64() * 1_000.0);
    }
    let mut lags = Vec::new();
    if let Some(probe) = &load.runner.probe {
        run.visibility = probe.figures().await;
        lags = probe.lags();
    }
    context.progress.on_event(ProgressEvent::Step(format!("{}: verifying all keys", run.name)));
    verify(&load.runner, &load.stats, filled, run).await;
    add_model_loss(spec, lags, run);
    Ok(())
}

fn workload_load(runner: WorkloadRunner, stats: RunStats, spec: &RunSpec) -> WorkloadLoad {
    if let Some(trace) = &spec.trace {
        return WorkloadLoad::of_trace(runner, stats, trace);
    }
    let max = runner.oracle.values.len().max(spec.keys);
    let mut picker =
        OperationPicker::new(spec.workload, spec.reads, Zipf::new(spec.keys, ZIPF), max);
    if let Some(home_share) = spec.home_share {
        picker = picker.with_locality(Locality { sites: runner.target.sites(), home_share });
    }
    let load = WorkloadLoad::new(runner, stats, picker, spec.seed);
    if spec.mode == Mode::LinearizableHome { load.counted_by_owner() } else { load }
}

async fn pids(context: &RunContext<'_>) -> Vec<u32> {
    match context.injector {
        Some(injector) => injector.pids().await,
        None => Vec::new(),
    }
}

fn workload_runner(env: &Env, spec: &RunSpec, target: Arc<dyn Target>) -> WorkloadRunner {
    let inserts = if spec.workload == Workload::YcsbD { INSERTS_MAX } else { 0 };
    let share = match spec.load {
        Load::Open { rate } => WATCHED_PER_SECOND / (rate * (1.0 - spec.reads)).max(1.0),
        Load::Closed { .. } => 0.01,
    };
    let probe = VisibilityProbe::new(env, Arc::clone(&target), share, spec.seed);
    WorkloadRunner {
        env: env.clone(),
        target,
        oracle: WriteOracle::new(spec.keys + inserts, spec.workload.fields()),
        mode: spec.mode,
        workload: spec.workload,
        value_bytes: spec.value_bytes,
        // The other sites have no replica of a home, so there is no lag to measure.
        probe: (spec.mode != Mode::LinearizableHome).then_some(probe),
    }
}

/// Waits until every site can read in every namespace.
async fn wait_for_namespaces(runner: &WorkloadRunner) -> Result<(), String> {
    let sites = runner.target.sites();
    // The sites own the keys in turn, so the first keys are in different homes.
    let keys = if runner.mode == Mode::LinearizableHome { sites } else { 1 };
    for key in (0..keys).map(|key| runner.key(key)) {
        let deadline = runner.env.clock.now() + BENCH_OP_MAX * 2;
        for site in 1..=sites {
            while let Err(error) = runner.target.read_back(site, &key).await {
                if runner.env.clock.now() > deadline {
                    return Err(format!("site {site} does not know the namespace: {error}"));
                }
                sleep(Duration::from_millis(20)).await;
            }
        }
    }
    Ok(())
}

/// Writes the initial data; returns how many changes the oracle has recorded.
async fn fill(runner: &WorkloadRunner, spec: &RunSpec) -> Result<u64, String> {
    let is_stock = spec.workload == Workload::Inventory;
    if !spec.workload.is_ycsb() && !is_stock {
        return Ok(0);
    }
    let fill = |key: u64| async move {
        let name = runner.key(key);
        let written = match spec.mode {
            Mode::Counter => runner.target.change(1, &name, &Change::Add(STOCK)).await,
            _ if is_stock => {
                let stock = STOCK.to_string().into();
                runner.target.write(1, &name, stock, Replaces::Anything).await
            }
            _ => runner.write_blind(1, key, true, spec.value_bytes).await,
        };
        written.map_err(|error| format!("{name} could not be preloaded: {error}"))
    };
    let mut filling =
        stream::iter((0..spec.keys).map(fill)).buffer_unordered(BENCH_CHECK_CONCURRENCY);
    while let Some(written) = filling.next().await {
        written?;
    }
    Ok(runner.oracle.acked())
}

/// Waits until all nodes are equal.
async fn wait_for_convergence(env: &Env, target: &dyn Target) -> Result<(), String> {
    let deadline = env.clock.now() + BENCH_CONVERGE_MAX;
    loop {
        match target.agreement().await {
            NodeAgreement::Reached => return Ok(()),
            NodeAgreement::Broken => return Err("the nodes have DIVERGED".to_owned()),
            NodeAgreement::NotYet if env.clock.now() > deadline => {
                return Err(format!("the nodes did not converge within {BENCH_CONVERGE_MAX:?}"));
            }
            NodeAgreement::NotYet => sleep(Duration::from_millis(10)).await,
        }
    }
}

async fn run_load(
    env: &Env,
    spec: &RunSpec,
    load: &Arc<WorkloadLoad>,
    begin: Instant,
    until: Instant,
) {
    let sites = load.runner.target.sites();
    match spec.load {
        Load::Open { rate } => {
            let random = || arrivals::plan(sites, rate, spec.warmup + spec.duration, spec.seed);
            let plan = spec.trace.as_ref().map_or_else(random, |trace| trace.plan());
            dispatch::open(env, load, plan, begin, until + BENCH_OP_MAX).await;
        }
        Load::Closed { connections } => {
            sleep(begin.since(env.clock.now())).await;
            dispatch::closed(env, load, connections, sites, until).await;
        }
    }
}

/// What [`supervise`] has recorded.
struct Supervision {
    /// The counters at the beginning of the measurement.
    counters: ResourceCounters,
    /// See [`Run::fault_active_s`].
    fault_active_s: Option<(f64, f64)>,
    /// Why the fault could not be injected or removed.
    trouble: Option<String>,
}

/// Accompanies a load: reads the resource counters when the measurement begins, begins and ends the
/// fault, and reports progress.
async fn supervise(
    context: &RunContext<'_>,
    spec: &RunSpec,
    load: &WorkloadLoad,
    from: Instant,
    until: Instant,
) -> Supervision {
    let clock = &context.env.clock;
    sleep(from.since(clock.now())).await;
    let counters = ResourceCounters::read(&context.clients, &pids(context).await).await;
    let mut fault = spec.fault_interval().map(|(begin, end)| (from + begin, from + end));
    let seconds = |at: Instant| at.since(from).as_secs_f64();
    let (mut injected_at, mut fault_active_s) = (None, None);
    let mut trouble: Option<String> = None;
    loop {
        let now = clock.now();
        if let (Some((begin, end)), Some(injector)) = (fault, context.injector) {
            let result = if injected_at.is_none() && now >= begin {
                context.progress.on_event(ProgressEvent::Remark(format!("{} begins", spec.fault)));
                let injected = injector.inject(spec.fault).await;
                injected_at = Some(clock.now());
                injected
            } else if let Some(injected_at) = injected_at.filter(|_| now >= end) {
                fault = None;
                fault_active_s = trouble.is_none().then(|| (seconds(injected_at), seconds(now)));
                let healed = injector.heal(spec.fault).await;
                context.progress.on_event(ProgressEvent::Remark(format!("{} is over", spec.fault)));
                healed
            } else {
                Ok(())
            };
            trouble = trouble.or(result.err());
        }
        if now >= until && (fault.is_none() || context.injector.is_none()) {
            return Supervision { counters, fault_active_s, trouble };
        }
        let Completed { ok, failed } = load.stats.completed();
        context.progress.on_event(ProgressEvent::Second {
            second: seconds(now),
            of: spec.duration.as_secs_f64(),
            ok,
            failed,
        });
        let next = [
            fault.map(|(begin, end)| if injected_at.is_some() { end } else { begin }),
            Some(until),
        ];
        let next = next.into_iter().flatten().filter(|at| *at > now).min().unwrap_or(now);
        sleep(next.since(now).min(Duration::from_millis(500)).max(Duration::from_millis(1))).await;
    }
}

fn costs(run: &mut Run, before: &ResourceCounters, after: &ResourceCounters) {
    let Totals { intended, ok, .. } = run.totals();
    let cost = after.per_op(before, ok);
    run.fsyncs_per_op = cost.fsyncs;
    run.wire_bytes_per_op = cost.sent;
    run.cpu_us_per_op = cost.cpu_us;
    run.client_cpu_us_per_op = after.per_op(before, intended).own_cpu_us;
    run.foreign_cpu = after.foreign_cpu(before);
    run.rss_bytes = after.rss_kib.iter().max().map(|kib| kib * 1024);
}

/// Adds the model's prediction of the losses, from the measured lags of the writes.
#[allow(clippy::cast_precision_loss, reason = "counts of writes are far below 2^53")]
fn add_model_loss(spec: &RunSpec, lags: Vec<Duration>, run: &mut Run) {
    let has_model = matches!(spec.workload, Workload::YcsbF | Workload::Counter);
    let is_modelled = has_model && spec.mode.is_lww() && spec.fault == Fault::None;
    let is_modelled = is_modelled && spec.trace.is_none() && spec.topology == Topology::Mesh;
    // In the model, all sites use all keys alike.
    let is_modelled = is_modelled && spec.home_share.is_none();
    // A write that waits for other nodes is visible there before it is acknowledged, so that its
    // lag is not measured.
    let is_modelled = is_modelled && spec.mode.ack().is_none();
    let latency = run.writes().map_or(0.0, |op| op.latency.p50);
    let writes: u64 = run.ops.iter().filter(|(kind, _)| *kind != "read").map(|(_, op)| op.ok).sum();
    let (Some(loss), true) = (&mut run.loss, is_modelled && !lags.is_empty()) else { return };
    let sites = run.nodes.max(1);
    let input = ModelInput {
        sites,
        rate: writes as f64 / spec.duration.as_secs_f64() / sites as f64,
        keys: Zipf::new(spec.keys, ZIPF),
        own: Duration::from_secs_f64(latency / 1_000.0),
        lags,
        duration: spec.warmup + spec.duration,
    };
    let predicted = predict(&input, spec.seed);
    loss.predicted_direct = Some(predicted.direct);
    loss.predicted_effective = Some(predicted.effective);
    loss.predicted_spread = Some((predicted.direct_spread, predicted.effective_spread));
    loss.lag_ms = Some(input.mean_lag().as_secs_f64() * 1_000.0);
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::progress::NoProgress;
    use crate::run_spec::open;
    use crate::targets::NullTarget;
    use tetrarch_runtime::boxed;

    /// Takes two seconds to inject a fault, and one to remove it.
    struct SlowInjector(Result<(), String>);

    #[boxed]
    impl FaultInjector for SlowInjector {
        fn sites_of(&self, _fault: Fault) -> Vec<u64> {
            vec![3]
        }

        async fn inject(&self, _fault: Fault) -> Result<(), String> {
            sleep(Duration::from_secs(2)).await;
            self.0.clone()
        }

        async fn heal(&self, _fault: Fault) -> Result<(), String> {
            sleep(Duration::from_secs(1)).await;
            Ok(())
        }

        async fn pids(&self) -> Vec<u32> {
            Vec::new()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn fault_times_are_recorded_as_they_happen() {
        let (env, duration) = (Env::tokio(), Duration::from_secs(20));
        let mut spec = RunSpec::with_defaults(Mode::Lww, Workload::YcsbA, open(1.0), duration);
        spec.fault = Fault::Partition;
        // The fault is planned from second 6 to 14.
        for (injection, active) in [(Ok(()), Some((8.0, 14.0))), (Err("refused".to_owned()), None)]
        {
            let injector = SlowInjector(injection.clone());
            let context = RunContext {
                env: &env,
                clients: Arc::new([]),
                injector: Some(&injector),
                progress: &NoProgress,
            };
            let (from, until) = (env.clock.now(), env.clock.now() + duration);
            let runner = workload_runner(&env, &spec, Arc::new(NullTarget));
            let picker = OperationPicker::new(spec.workload, 0.0, Zipf::new(1, ZIPF), 1);
            let load = WorkloadLoad::new(runner, RunStats::new(3, from, until, false), picker, 1);
            let supervision = supervise(&context, &spec, &load, from, until).await;
            assert_eq!(
                (supervision.fault_active_s, supervision.trouble),
                (active, injection.err())
            );
        }
    }
}
