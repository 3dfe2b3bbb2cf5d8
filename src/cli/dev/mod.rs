//! `tetrarch dev`: runs a local cluster of child processes.
//!
//! Why it exists: one command turns a clone into a running cluster whose processes can be killed.
//! Each child is `tetrarch serve` of the same executable and ends when `dev` ends, for any reason,
//! since `dev` holds the child's standard input open.
//!
//! Promises: `dev` prints the table when every node is ready. When a child exits, the others
//! continue, and `dev` prints how it ended and how to start it again. On Ctrl-C or SIGTERM `dev`
//! stops all children, and kills a child only after a time limit. A data directory stores the
//! settings of its cluster (`dev.toml`), and other ones are an error. With `--secure` the directory
//! also has the certificates and the administrator's token, which are made when they are missing.
//! With `--regions` the nodes simulate the distance between them, and [`links`] cuts a region off.

mod etcd;
mod links;
mod settings;
mod table;

use std::path::PathBuf;

use clap::Args;
use futures_util::future::{join_all, select_all};
use tokio::signal::unix::{Signal, SignalKind};

use self::etcd::EtcdArgs;
use self::settings::{DevSettings, GivenSettings};
use super::{CommandError, print};
use tetrarch_client::{Client, ClientOptions};
use tetrarch_config::units::duration_ms;
use tetrarch_local_cluster::{
    Credentials, LocalClusterError, NodeProcess, SecureFiles, limits, wait_ready,
};
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
pub(super) struct DevArgs {
    /// The number of nodes [default: 3, or as in the data directory].
    #[arg(long)]
    nodes: Option<u64>,
    /// Starts three nodes in each of these regions, with zones such as eu/a [default: as in the data directory].
    #[arg(long, value_name = "NAME,..", value_delimiter = ',', conflicts_with = "nodes")]
    regions: Option<Vec<String>>,
    /// The round trip time between two regions [default: 0, or as in the data directory].
    #[arg(long, value_name = "MS", value_parser = duration_ms)]
    rtt_ms: Option<u64>,
    /// The number of Raft groups that share the keys [default: one per node].
    #[arg(long)]
    groups: Option<u64>,
    /// Node N listens on this port plus N - 1 [default: 7101].
    #[arg(long)]
    base_port: Option<u16>,
    /// The directory of all data and logs.
    #[arg(long, default_value = "./dev-data")]
    data_dir: PathBuf,
    /// Runs the cluster with TLS and authentication. The certificates and an administrator's token are
    /// created in the data directory [default: as in the data directory].
    #[arg(long)]
    secure: bool,
    #[command(flatten)]
    etcd: EtcdArgs,
    /// Prints the table of nodes as one JSON line.
    #[arg(long)]
    json: bool,
    /// Cuts these regions of the running cluster off from all others, and exits.
    #[arg(long, value_name = "REGION,..", value_delimiter = ',', conflicts_with_all = START_FLAGS)]
    cut_off: Vec<String>,
    /// Connects all regions of the running cluster again, and exits.
    #[arg(long, conflicts_with = "cut_off", conflicts_with_all = START_FLAGS)]
    heal: bool,
    /// For --cut-off and --heal after `auth require`: a file with the token of an administrator.
    #[arg(long, env = "TETRARCH_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
}

/// The flags that only the start of a cluster uses.
const START_FLAGS: [&str; 9] =
    ["nodes", "regions", "rtt_ms", "groups", "base_port", "secure", "port", "etcd_layout", "json"];

pub(super) async fn run(args: DevArgs, env: &Env) -> Result<(), CommandError> {
    if args.heal || !args.cut_off.is_empty() {
        return links::cut_off(&args.data_dir, &args.cut_off, args.token_file.as_deref(), env)
            .await;
    }
    let DevArgs { nodes, rtt_ms, groups, base_port, secure, .. } = args;
    let regions = args.regions.as_deref();
    let given = GivenSettings { nodes, regions, rtt_ms, groups, base_port, secure };
    let settings = DevSettings::resolve(&args.data_dir, given)?;
    let regions = settings.regions()?;
    settings.check_names(&args.data_dir)?;
    let _lock = settings::lock(&args.data_dir)?;
    settings.check_ports()?;
    args.etcd.check_ports(
        &(1..=settings.nodes).map(|node| settings.address(node)).collect::<Vec<_>>(),
    )?;
    // The file marks the directory as that of `dev`, so it comes first.
    settings.save(&args.data_dir)?;
    let secure_dir = settings::secure_dir(&args.data_dir);
    let files =
        SecureFiles::prepare(secure_dir, settings.protection(), settings.nodes, &*env.clock);
    let files = files.map_err(|error| CommandError::failed(error.to_string()))?;
    // The handlers exist before the first child, so that no signal leaves a child without its
    // parent.
    let mut stop = Stop::listen()?;
    let mut children = Vec::new();
    for node in 1..=settings.nodes {
        let mut command = settings.node_command(node, &args.data_dir, &files);
        command.args.extend(regions.iter().flat_map(|regions| regions.serve_args(node)));
        command.args.extend(args.etcd.serve_arg(node));
        children.push(NodeProcess::start(&command).map_err(failed)?);
    }
    let client = client(&settings, &files, env)?;
    let result = tokio::select! {
        () = stop.received() => Ok(()),
        result = ready_then_watch(&client, &settings, &files, &mut children, &args, env) => result,
    };
    print::note("stopping the nodes");
    let stopped = join_all(children.iter_mut().map(NodeProcess::stop)).await;
    for (child, in_time) in children.iter().zip(stopped) {
        if !in_time {
            let (node, seconds) = (child.node, limits::DEV_STOP_SECONDS);
            print::note(format!("node {node} did not stop within {seconds} s and was killed"));
        }
    }
    let dir = args.data_dir.display();
    print::note(format!(
        "stopped; the data is in {dir}; `tetrarch dev` with this --data-dir continues from it"
    ));
    result
}

/// The signals that end `dev`.
struct Stop {
    interrupt: Signal,
    terminate: Signal,
}

impl Stop {
    fn listen() -> Result<Self, CommandError> {
        let on = |kind| {
            crate::signals::listen(kind)
                .map_err(|e| CommandError::failed(format!("cannot listen for signals: {e}")))
        };
        Ok(Self {
            interrupt: on(SignalKind::interrupt())?,
            terminate: on(SignalKind::terminate())?,
        })
    }

    async fn received(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

fn client(settings: &DevSettings, files: &SecureFiles, env: &Env) -> Result<Client, CommandError> {
    let options = ClientOptions {
        endpoints: (1..=settings.nodes).map(|node| files.url(&settings.address(node))).collect(),
        timeout: limits::DEV_REQUEST_WITHIN,
        pinned: false,
    };
    client_with(options, &credentials(files)?, env)
}

fn credentials(files: &SecureFiles) -> Result<Credentials, CommandError> {
    files.credentials().map_err(|error| CommandError::failed(error.to_string()))
}

fn client_with(
    options: ClientOptions,
    credentials: &Credentials,
    env: &Env,
) -> Result<Client, CommandError> {
    credentials.client(options, env).map_err(|error| CommandError::usage(error.to_string()))
}

async fn ready_then_watch(
    client: &Client,
    settings: &DevSettings,
    files: &SecureFiles,
    children: &mut [NodeProcess],
    args: &DevArgs,
    env: &Env,
) -> Result<(), CommandError> {
    wait_ready(std::slice::from_ref(client), children, env).await.map_err(failed)?;
    let view = match client.cluster_status().await {
        Ok(document) => Some(document.status.view),
        // The user has run `auth require`, and only the user has the token.
        Err(error) if error.code() == Some("unauthenticated") => None,
        Err(error) => return Err(CommandError::read(&error)),
    };
    if view.is_some() {
        args.etcd.create_namespace(client).await?;
    } else {
        args.etcd.note_namespace();
    }
    table::print(view.as_ref(), settings, files, children, args)?;
    print::written()?;
    watch(children).await
}

#[allow(clippy::needless_pass_by_value, reason = "it stands where errors are turned into others")]
fn failed(error: LocalClusterError) -> CommandError {
    CommandError::failed(error.to_string())
}

/// Reports each child that ends; returns when all have ended.
async fn watch(children: &mut [NodeProcess]) -> Result<(), CommandError> {
    loop {
        let mut living: Vec<_> = children.iter_mut().filter(|child| !child.is_over()).collect();
        if living.is_empty() {
            return Err(CommandError::failed("all nodes have exited"));
        }
        let waits = living.iter_mut().map(|child| Box::pin(child.wait()));
        let (status, index, _) = select_all(waits).await;
        if let Some(child) = living.get(index) {
            child.exit_message(&status.map_err(failed)?).lines().for_each(print::note);
        }
    }
}
