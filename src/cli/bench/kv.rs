//! `tetrarch bench kv`: measures single-key PUT and GET in a closed loop.
//!
//! Why it exists: one command gives first results and checks that they are valid: it reads back a
//! sample of the written keys and counts errors by outcome.
//!
//! Promises: each connection waits for its response before it sends the next request, so a stall
//! also reduces the load. The percentiles describe what these connections saw, not what an open
//! loop would see. All keys are in the namespace `bench-kv`, which stays afterwards. They contain
//! a random number of the run, so that runs do not share keys.

use std::sync::Arc;
use std::time::Duration;

use clap::{ArgAction, Args};
use serde_json::{Value, json};

use super::super::{CommandError, ConnectionArgs, print};
use super::flags::ValueSize;
use super::{duration, note_debug_build};
use tetrarch_bench::fast_load::driver::{Load, PhaseResult, check, phase};
use tetrarch_bench::fast_load::expected_values::{ExpectedValues, STAMP_BYTES};
use tetrarch_bench::fast_load::tetrarch::{ClientBehaviour, TetrarchConnections};
use tetrarch_bench::limits;
use tetrarch_bench::mode::Mode;
use tetrarch_bench::resource_usage::ResourceCounters;
use tetrarch_bench::targets::tetrarch::TetrarchTarget;
use tetrarch_client::Client;
use tetrarch_client::limits::CLIENT_BATCH_OPS_MAX;
use tetrarch_local_cluster::Credentials;
use tetrarch_runtime::Env;
use tetrarch_wire::NamespaceView;

/// The namespace of the keys; the help text names it too.
const NAMESPACE: &str = "bench-kv";

#[derive(Debug, Args)]
pub(crate) struct KvArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// The number of concurrent requests; each value is a round.
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,256")]
    connections: Vec<u64>,
    /// The percentage of PUTs; each value is a round.
    #[arg(long, value_delimiter = ',', default_value = "100,0")]
    puts: Vec<u64>,
    /// The duration of a round.
    #[arg(long, default_value = "10s", value_parser = duration)]
    duration: Duration,
    #[command(flatten)]
    values: ValueSize,
    /// The number of keys.
    #[arg(long, default_value_t = 10_000)]
    keys: u64,
    /// PUTs per request; above 1 they are sent as batches, and the latency is that of a
    /// batch.
    #[arg(long, default_value_t = 1)]
    batch: u64,
    /// Sends PUTs without an idempotency key.
    #[arg(long)]
    no_idempotency: bool,
    /// Each connection uses one fixed endpoint, instead of the leaders of its keys.
    #[arg(long)]
    pinned: bool,
    /// Uses HTTP/2 for the requests to Tetrarch, with few connections shared by all clients, or
    /// HTTP/1.1 with one for each.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_value_t = false, default_missing_value = "true", action = ArgAction::Set)]
    http2: bool,
    /// The process ids of local nodes, for CPU and memory.
    #[arg(long, value_delimiter = ',')]
    pids: Vec<u32>,
    /// Prints one JSON line per round.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: KvArgs, env: &Env) -> Result<(), CommandError> {
    check_args(&args)?;
    note_debug_build();
    let client = args.connection.client(env)?;
    let (pinned, idempotency_keys, http2) = (args.pinned, !args.no_idempotency, args.http2);
    let behaviour = ClientBehaviour { pinned, idempotency_keys, http2 };
    // Keys contain a random number of the run, so that runs do not share keys.
    let prefix = format!("bench/{:016x}/", env.rng.next());
    let expected = ExpectedValues::new(&prefix, args.keys, args.values.value_size);
    let namespace = namespace(&client).await?;
    let credentials = args.connection.credentials()?;
    let (client, credentials) = (&client, &credentials);
    let bench = Bench { env, client, credentials, namespace, behaviour, expected: &expected };
    print::note(format!("writing {} keys first", args.keys));
    let filled = bench.phase(Load::Fill { callers: FILLERS, size: args.batch }).await?;
    if !expected.missing().is_empty() {
        let why = filled.first_error.unwrap_or_else(|| "no reason given".to_owned());
        let (missing, keys) = (expected.missing().len(), args.keys);
        let question = match http2 {
            true => "is the cluster up, and does it speak HTTP/2?",
            false => "is the cluster up?",
        };
        let text = format!("{missing} of {keys} keys could not be written ({why}); {question}");
        return Err(CommandError::failed(text));
    }
    let mut wrong = filled.wrong;
    for puts in &args.puts {
        for connections in &args.connections {
            let load = if args.batch > 1 && *puts > 0 {
                Load::Batches { callers: *connections, size: args.batch, duration: args.duration }
            } else {
                Load::Closed { callers: *connections, puts: *puts, duration: args.duration }
            };
            let clients = std::slice::from_ref(client);
            let before = ResourceCounters::read(clients, &args.pids).await;
            let result = bench.phase(load).await?;
            let after = ResourceCounters::read(clients, &args.pids).await;
            wrong += result.wrong;
            let mut report = describe(&result, *connections, *puts);
            add_costs(&after, &before, result.operations.ok, &mut report);
            show(&report, args.json);
        }
    }
    // The typed client reads the keys back, so that the load generator does not verify itself.
    let store = TetrarchTarget::new(
        std::iter::once(client.clone()).collect(),
        &bench.namespace.name,
        Mode::Linearizable,
    );
    let sample = check(&store, &expected).await;
    wrong += sample.as_ref().map_or(0, |sample| sample.wrong);
    if let Some(failure) = env.tasks.failure() {
        return Err(CommandError::failed(format!("the load generator failed: {failure}")));
    }
    if wrong > 0 {
        return Err(CommandError::failed(format!(
            "{wrong} reads did not return the acknowledged value"
        )));
    }
    sample.map_err(CommandError::failed)?;
    print::note("a sample of the written keys was read back correctly");
    Ok(())
}

/// Returns the namespace of the keys, and creates it if it is missing.
async fn namespace(client: &Client) -> Result<NamespaceView, CommandError> {
    let found = match client.namespace_document(NAMESPACE).await {
        Err(error) if error.code() == Some("namespace_not_found") => {
            client.create_namespace(&Mode::Linearizable.namespace(NAMESPACE)).await
        }
        found => found,
    };
    let reason = match found.map(|document| document.view) {
        Ok(found) if found.mode == "linearizable" => return Ok(found),
        Ok(found) => format!("its mode is {}", found.mode),
        Err(error) if error.code() == Some("forbidden") => error.to_string(),
        Err(error) => return Err(CommandError::read(&error)),
    };
    Err(CommandError::failed(format!(
        "the namespace {NAMESPACE} cannot be used ({reason}); it must be linearizable, as \
         `tetrarch ns create {NAMESPACE}` makes it, and this user must be able to read and write there"
    )))
}

/// Concurrent writers that create all keys first.
const FILLERS: u64 = 64;

struct Bench<'a> {
    env: &'a Env,
    client: &'a Client,
    credentials: &'a Credentials,
    namespace: NamespaceView,
    behaviour: ClientBehaviour,
    expected: &'a Arc<ExpectedValues>,
}

impl Bench<'_> {
    async fn phase(&self, load: Load) -> Result<PhaseResult, CommandError> {
        let (namespace, behaviour) = (self.namespace.clone(), self.behaviour);
        let (client, credentials) = (self.client, self.credentials);
        let connections =
            TetrarchConnections::new(client, credentials, namespace, behaviour, self.env)
                .await
                .map_err(CommandError::failed)?;
        Ok(phase(self.env, Arc::new(connections), self.expected, &[], load).await)
    }
}

fn check_args(args: &KvArgs) -> Result<(), CommandError> {
    let max = limits::BENCH_CONNECTIONS_MAX;
    if args.connections.iter().any(|c| *c == 0 || *c > max) || args.puts.iter().any(|p| *p > 100) {
        let text = format!("--connections must be from 1 to {max}, --puts from 0 to 100");
        return Err(CommandError::usage(text));
    }
    let least = args.connections.iter().max().copied().unwrap_or(1);
    if !(least..=limits::BENCH_KEYS_MAX).contains(&args.keys)
        || args.values.value_size < STAMP_BYTES
    {
        let max = limits::BENCH_KEYS_MAX;
        let text =
            format!("--keys must be from {least} to {max}, --value-size at least {STAMP_BYTES}");
        return Err(CommandError::usage(text));
    }
    let batch_max = u64::try_from(CLIENT_BATCH_OPS_MAX).unwrap_or(u64::MAX);
    if !(1..=batch_max).contains(&args.batch) {
        return Err(CommandError::usage(format!("--batch must be from 1 to {batch_max}")));
    }
    if args.batch > 1 && args.puts.iter().any(|puts| !matches!(puts, 0 | 100)) {
        return Err(CommandError::usage("--batch requires --puts 100 or 0"));
    }
    Ok(())
}

fn describe(result: &PhaseResult, connections: u64, puts: u64) -> Value {
    let latency = &result.operations.latency;
    json!({
        "puts_percent": puts,
        "connections": connections,
        "requests": latency.count(),
        "keys": result.operations.ok,
        "per_second": result.per_second(),
        "p50_us": latency.quantile_us(0.5),
        "p99_us": latency.quantile_us(0.99),
        "p999_us": latency.quantile_us(0.999),
        "max_us": latency.max_us(),
        "not_applied": result.operations.not_applied,
        "unknown": result.operations.unknown,
        "wrong": result.wrong,
        "generator_cpu_us_per_op": result.own_us_per_op(),
    })
}

/// Adds the resources that the nodes used to a report.
fn add_costs(
    after: &ResourceCounters,
    before: &ResourceCounters,
    requests: u64,
    report: &mut Value,
) {
    let Some(report) = report.as_object_mut() else { return };
    let cost = after.per_op(before, requests);
    report.insert("fsyncs_per_op".into(), json!(cost.fsyncs));
    report.insert("cpu_us_per_op".into(), json!(cost.cpu_us));
    #[allow(clippy::cast_precision_loss, reason = "a figure for display needs no more digits")]
    let max = after.rss_kib.iter().max().map(|kib| *kib as f64 / 1024.0);
    report.insert("rss_mib_max".into(), json!(max));
}

fn show(report: &Value, as_json: bool) {
    if as_json {
        return print::json(report);
    }
    let figure = |name: &str, digits: usize| match report.get(name).and_then(Value::as_f64) {
        Some(figure) => format!("{figure:.digits$}"),
        None => "-".to_owned(),
    };
    print::line(format!(
        "puts {:>3}%  connections {:>4}  {:>8}/s  p50 {:>6} us  p99 {:>7} us  p99.9 {:>7} us  \
         fsyncs/op {:>6}  cpu/op {:>6} us  client cpu {:>5} us  rss {:>6} MiB  not applied {}  unknown {}  wrong {}",
        figure("puts_percent", 0),
        figure("connections", 0),
        figure("per_second", 0),
        figure("p50_us", 0),
        figure("p99_us", 0),
        figure("p999_us", 0),
        figure("fsyncs_per_op", 3),
        figure("cpu_us_per_op", 1),
        figure("generator_cpu_us_per_op", 1),
        figure("rss_mib_max", 0),
        figure("not_applied", 0),
        figure("unknown", 0),
        figure("wrong", 0),
    ));
}
