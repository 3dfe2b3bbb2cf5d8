//! The arguments that `test` and `test-all` share, and the parsers of their values.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use tetrarch_units::parse_duration;

use crate::checker::Budget;
use crate::cluster::Backend;
use crate::options::{Target, TestOptions};

/// How link faults are injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum BackendName {
    /// Through a TCP proxy for each node, on loopback; needs no privileges
    Proxy,
    /// Through a user-space switch that connects a network namespace for each node; needs root
    Namespaces,
}

/// The number of client threads: in total, or for each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Concurrency {
    number: u64,
    per_node: bool,
}

impl Concurrency {
    fn of(self, nodes: u32) -> u64 {
        self.number * if self.per_node { u64::from(nodes) } else { 1 }
    }
}

/// The arguments of a run, except workload and nemesis.
#[derive(Clone, Debug, Args)]
pub(super) struct RunArgs {
    /// The server's binary; by default the newer of target/release/tetrarch and the one beside this program, else that in PATH
    #[arg(long, env = "TETRARCH_BINARY", default_value_os_t = default_binary())]
    binary: PathBuf,
    /// The binary of an older release, which half of the nodes run, as during an upgrade
    #[arg(long, env = "TETRARCH_OLDER_BINARY", conflicts_with = "attach")]
    older_binary: Option<PathBuf>,
    /// Number of nodes of the cluster; 6 with --home
    #[arg(long, default_value_t = 5, default_value_if("home", "true", "6"))]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=9))]
    nodes: u32,
    /// Put the nodes into regions of at least three, and give the workload's namespaces a home in the first
    #[arg(long, conflicts_with_all = ["attach", "availability"])]
    home: bool,
    /// URLs of the nodes of a running cluster to test instead, without faults
    #[arg(long, value_name = "URL,..", value_delimiter = ',')]
    attach: Vec<String>,
    /// How link faults are injected
    #[arg(long, value_enum, default_value = "proxy")]
    backend: BackendName,
    /// Constant one-way delay of every link between two nodes
    #[arg(long, default_value = "0s", value_parser = parse_duration)]
    link_delay: Duration,
    /// How long clients and nemesis run
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    time_limit: Duration,
    /// End the run when so many operations were ok during faults and its coverage is sufficient;
    /// --time-limit is then an upper limit
    #[arg(long, value_name = "OPERATIONS")]
    until_ok: Option<u64>,
    /// Number of client threads, or `10n` for ten for each node
    #[arg(long, default_value = "10n", value_parser = concurrency)]
    concurrency: Concurrency,
    /// Operations per second of all clients together; 0 for as many as they can
    #[arg(long, default_value_t = 500.0, value_parser = rate)]
    rate: f64,
    /// Seed of all random choices; random if omitted
    #[arg(long)]
    seed: Option<u64>,
    /// Directory for the results of runs
    #[arg(long, default_value = "store")]
    store: PathBuf,
    /// Time limit of a request at the server
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    request_timeout: Duration,
    /// Length of a period of the nemesis
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    interval: Duration,
    /// Time within which every group must work again after all faults are healed, and then all that was abandoned must be free
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    recovery: Duration,
    /// Time limit of a checker
    #[arg(long, default_value = "120s", value_parser = parse_duration)]
    check_time: Duration,
    /// A flag for `tetrarch serve`, such as --serve-flag=--groups=8
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    serve_flag: Vec<String>,
    /// An environment variable of the servers
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    serve_env: Vec<(String, String)>,
    /// Let the cluster require TLS and tokens; the harness makes the certificates and the tokens
    #[arg(long, conflicts_with = "attach")]
    secure: bool,
    /// Keep the data directories also of runs that found nothing
    #[arg(long)]
    keep_data: bool,
    /// Send only plain requests at an even rate: no pauses, bursts, repeats and batches, no slow
    /// nodes
    #[arg(long)]
    steady: bool,
    /// Require that the nodes refuse writes of the workload as overloaded. That takes many clients, such as
    /// --concurrency 100n --rate 0 --request-timeout 1s
    #[arg(long)]
    overload: bool,
    /// Send the requests of the clients over HTTP/2, through one connection to each node
    #[arg(long)]
    http2: bool,
    /// Inject each variant of the nemesis `gray` alone, for --time-limit, and check that the healthy
    /// nodes go on serving
    #[arg(long, conflicts_with_all = ["attach", "until_ok"])]
    availability: bool,
    /// Time that --availability adds to each of its bounds, for a busy machine
    #[arg(long, default_value = "1s", value_parser = parse_duration, requires = "availability")]
    slack: Duration,
    /// Print one JSON object
    #[arg(long)]
    pub(super) json: bool,
}

impl RunArgs {
    /// Returns the seed; a random one if none was given.
    pub(super) fn seed(&self) -> u64 {
        // Short enough to type.
        self.seed.unwrap_or_else(|| fastrand::Rng::new().u64(..1_000_000_000))
    }

    fn node_count(&self) -> u32 {
        let attached = u32::try_from(self.attach.len()).unwrap_or(u32::MAX);
        if attached == 0 { self.nodes } else { attached }
    }

    /// Returns the cluster of the runs.
    pub(super) fn target(&self) -> Target {
        if self.attach.is_empty() {
            Target::Start {
                // An absolute path, because processes are started in other directories.
                binary: absolute(&self.binary),
                older_binary: self.older_binary.as_deref().map(absolute),
                nodes: self.node_count(),
                backend: match self.backend {
                    BackendName::Proxy => Backend::Proxy,
                    BackendName::Namespaces => Backend::Namespaces,
                },
                link_delay: self.link_delay,
                flags: self.serve_flag.clone(),
                environment: self.serve_env.clone(),
                secure: self.secure,
            }
        } else {
            Target::Attach(self.attach.clone())
        }
    }

    /// Returns the options of a run with this workload and nemesis.
    pub(super) fn options(&self, workload: &str, nemesis: &str, seed: u64) -> TestOptions {
        let (nodes, target) = (self.node_count(), self.target());
        TestOptions {
            workload: workload.to_owned(),
            nemesis: nemesis.to_owned(),
            target,
            time_limit: self.time_limit,
            until_ok: self.until_ok,
            concurrency: self.concurrency.of(nodes).max(1),
            rate: self.rate,
            seed,
            store: self.store.clone(),
            request_timeout: self.request_timeout,
            interval: self.interval,
            recovery: self.recovery,
            budget: Budget { time: self.check_time },
            keep_data: self.keep_data,
            steady: self.steady,
            overload: self.overload,
            http2: self.http2,
            home: self.home,
            availability: self.availability.then_some(self.slack),
            stops_early: false,
        }
    }

    /// Returns whether some nodes run an older release.
    pub(super) fn has_older_binary(&self) -> bool {
        self.older_binary.is_some()
    }

    /// Returns whether the namespaces of the workloads have a home.
    pub(super) fn has_home(&self) -> bool {
        self.home
    }

    /// Returns whether the cluster requires TLS and tokens.
    pub(super) fn is_secure(&self) -> bool {
        self.secure
    }

    /// Returns whether the run uses a running cluster.
    pub(super) fn is_attached(&self) -> bool {
        !self.attach.is_empty()
    }

    /// Returns the directory for the results of runs.
    pub(super) fn store(&self) -> &Path {
        &self.store
    }

    /// Checks the arguments before anything is started; the error says what is wrong.
    pub(super) fn check(&self) -> Result<(), String> {
        if !self.is_attached() && !self.binary.is_file() {
            return Err(format!(
                "there is no server binary at {}: give --binary, or build one with cargo build",
                self.binary.display()
            ));
        }
        match &self.older_binary {
            Some(older) if !older.is_file() => {
                Err(format!("there is no server binary at {} (--older-binary)", older.display()))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the first server that exists in the usual places.
fn default_binary() -> PathBuf {
    let optimized = PathBuf::from("target/release/tetrarch");
    let beside = std::env::current_exe().ok().map(|program| program.with_file_name("tetrarch"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let installed = std::env::split_paths(&path).map(|directory| directory.join("tetrarch"));
    // An optimized server that is older than the one beside this program may be of other source code.
    let modified = |program: &PathBuf| program.metadata().and_then(|it| it.modified()).ok();
    let is_current = modified(&optimized) >= beside.as_ref().and_then(modified);
    let mut places =
        is_current.then(|| optimized.clone()).into_iter().chain(beside).chain(installed);
    places.find(|place| place.is_file()).unwrap_or(optimized)
}

/// Returns the absolute path of a file that should exist.
fn absolute(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

fn concurrency(text: &str) -> Result<Concurrency, String> {
    let (number, per_node) = match text.strip_suffix('n') {
        Some(number) => (number, true),
        None => (text, false),
    };
    let number = number
        .parse()
        .map_err(|error| format!("{text:?} is no number such as 20 or 4n: {error}"))?;
    if number == 0 || number > 100_000 {
        return Err("from 1 to 100000 clients".to_owned());
    }
    Ok(Concurrency { number, per_node })
}

fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if (0.0..=1_000_000.0).contains(&rate) => Ok(rate),
        _ => Err(format!("{text:?} is no rate from 0 to 1000000")),
    }
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (name, value) =
        text.split_once('=').ok_or_else(|| format!("{text:?} is not NAME=VALUE"))?;
    Ok((name.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        run: RunArgs,
    }

    #[test]
    fn durations_have_units() {
        let time_limit = |text: &str| {
            let command = Command::try_parse_from(["test", &format!("--time-limit={text}")]);
            command.ok().map(|command| command.run.time_limit)
        };
        let cases =
            [("500ms", 500), ("1.5s", 1_500), ("2m", 120_000), ("7", 7_000), ("1h30m", 5_400_000)];
        for (text, ms) in cases {
            assert_eq!(time_limit(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for text in ["7 parsecs", "-7s", ""] {
            assert_eq!(time_limit(text), None, "{text}");
        }
    }

    #[test]
    fn home_has_nodes_for_two_regions_by_default() {
        let nodes = |line: &str| Command::try_parse_from(line.split(' ')).unwrap().run.nodes;
        assert_eq!(["test", "test --home", "test --home --nodes 9"].map(nodes), [5, 6, 9]);
    }

    #[test]
    fn clients_can_be_counted_by_nodes() {
        assert_eq!(concurrency("4n").map(|found| found.of(5)), Ok(20));
        assert_eq!(concurrency("12").map(|found| found.of(5)), Ok(12));
        assert!(concurrency("0").is_err());
        assert!(concurrency("n").is_err());
    }
}
