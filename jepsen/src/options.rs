//! The options of a run, and the errors for which it has no verdict.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use crate::api::ApiError;
use crate::checker::Budget;
use crate::cluster::{Backend, ClusterError};
use crate::generator::Crashed;
use crate::jobs::JobError;

/// From this round-trip time on, followers answer writes and groups stay awake.
const DISTANT: Duration = Duration::from_millis(5);

/// The cluster under test.
#[derive(Clone, Debug)]
pub enum Target {
    /// A cluster that the run starts, disturbs and stops.
    Start {
        /// The server's binary.
        binary: PathBuf,
        /// The binary of an older release, which half of the nodes run.
        older_binary: Option<PathBuf>,
        /// The number of nodes.
        nodes: u32,
        /// How link faults are injected.
        backend: Backend,
        /// The constant delay of every link between two nodes.
        link_delay: Duration,
        /// Further flags of `serve`.
        flags: Vec<String>,
        /// Environment variables of the servers.
        environment: Vec<(String, String)>,
        /// Whether the cluster requires TLS and tokens.
        secure: bool,
    },
    /// A running cluster, by the URLs of its nodes; no faults can be injected into it.
    Attach(Vec<String>),
}

impl Target {
    /// Returns the topology of eventual namespaces: `zones` if the run gives zones to the nodes.
    pub(crate) fn topology(&self) -> &'static str {
        let Self::Start { flags, .. } = self else { return "mesh" };
        if flags.iter().any(|flag| flag.starts_with("--zone=")) { "zones" } else { "mesh" }
    }

    /// Returns whether the nodes treat each other as distant.
    pub(crate) fn is_distant(&self) -> bool {
        matches!(self, Self::Start { link_delay, .. } if link_delay.saturating_mul(2) >= DISTANT)
    }

    /// Returns whether the idle groups of every node quiesce; those of distant nodes may not.
    pub(crate) fn groups_quiesce(&self) -> bool {
        let Self::Start { flags, environment, .. } = self else { return false };
        let variables = environment.iter().map(|(name, text)| format!("{name}={text}"));
        let is_off =
            |setting: String| setting.to_lowercase().replace('=', " ").contains("quiesce off");
        !self.is_distant() && !variables.chain([flags.join(" ")]).any(is_off)
    }

    /// Returns the heartbeat interval of the nodes, if the run sets one.
    pub(crate) fn heartbeat(&self) -> Option<Duration> {
        let Self::Start { flags, environment, .. } = self else { return None };
        let mut words = flags.iter().flat_map(|flag| flag.split('='));
        let flag = words.find(|word| *word == "--heartbeat-ms").and_then(|_| words.next());
        let variable = environment.iter().rfind(|(name, _)| name == "TETRARCH_HEARTBEAT_MS");
        let text = flag.or(variable.map(|(_, text)| text.as_str()))?;
        let millis = text.parse().ok().map(Duration::from_millis);
        millis.or_else(|| tetrarch_units::parse_duration(text).ok())
    }

    /// Returns the number of nodes at the start of a run.
    pub(crate) fn nodes(&self) -> u32 {
        match self {
            Self::Start { nodes, .. } => *nodes,
            Self::Attach(urls) => u32::try_from(urls.len()).unwrap_or(u32::MAX),
        }
    }
}

/// The options of a test.
#[derive(Clone, Debug)]
pub struct TestOptions {
    /// The name of the workload.
    pub workload: String,
    /// The nemesis, as on the command line.
    pub nemesis: String,
    /// The cluster under test.
    pub target: Target,
    /// How long clients and nemesis run.
    pub time_limit: Duration,
    /// How many operations must be `ok` during faults. The run ends before its time limit when it
    /// has them and its coverage is sufficient.
    pub until_ok: Option<u64>,
    /// The number of client threads.
    pub concurrency: u64,
    /// Operations per second; 0 for as many as the clients can.
    pub rate: f64,
    /// The seed of all random choices.
    pub seed: u64,
    /// The directory for the results of runs.
    pub store: PathBuf,
    /// The time limit of a request at the server.
    pub request_timeout: Duration,
    /// The length of a period of the nemesis.
    pub interval: Duration,
    /// The time within which every group must work again after all faults are healed.
    pub recovery: Duration,
    /// The limits of a checker.
    pub budget: Budget,
    /// Whether the data directories are also kept when the run found nothing.
    pub keep_data: bool,
    /// Whether clients send plain requests at an even rate, without pauses, bursts and slow nodes
    /// that the nemesis does not name.
    pub steady: bool,
    /// Whether the coverage needs writes of the workload that were refused as overloaded.
    pub overload: bool,
    /// Whether clients send their requests over HTTP/2.
    pub http2: bool,
    /// Whether the nodes are in regions, and the workload's namespaces have a home in the first.
    pub home: bool,
    /// The slack of the bounds, if the run checks availability: each gray failure then comes alone,
    /// and lasts for `time_limit`.
    pub availability: Option<Duration>,
    /// Whether the run ends before its workload if a fixed schedule has shown a violation.
    pub stops_early: bool,
}

/// Why a run has no verdict.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The options are not valid.
    #[error("{0}")]
    Usage(String),
    /// This machine lacks something that the test needs.
    #[error("not possible here: {0}")]
    Unavailable(String),
    /// The cluster did not start, or rejected what the workload needs.
    #[error("the cluster cannot be tested: {0}")]
    Cluster(String),
    /// The harness has a bug.
    #[error(transparent)]
    Crashed(#[from] Crashed),
    /// The job of the run did not reach its end.
    #[error(transparent)]
    Job(#[from] JobError),
    /// The workload was not run: see [`TestOptions::stops_early`].
    #[error("a fixed schedule has shown a violation")]
    StoppedEarly,
    /// The results could not be written.
    #[error("the store: {0}")]
    Store(#[from] std::io::Error),
}

impl From<ClusterError> for RunError {
    fn from(error: ClusterError) -> Self {
        match error {
            ClusterError::Unavailable(why) => Self::Unavailable(why),
            other => Self::Cluster(other.to_string()),
        }
    }
}

impl From<ApiError> for RunError {
    fn from(error: ApiError) -> Self {
        Self::Cluster(error.to_string())
    }
}

impl TestOptions {
    /// Returns the command line that repeats this run.
    pub fn replay(&self) -> String {
        let mut words = vec![
            "tetrarch-jepsen test".to_owned(),
            format!("-w {} -n {}", self.workload, self.nemesis),
        ];
        match &self.target {
            Target::Attach(urls) => words.push(format!("--attach {}", urls.join(","))),
            Target::Start {
                binary,
                older_binary,
                nodes,
                backend,
                link_delay,
                flags,
                environment,
                secure,
            } => {
                let backend = match backend {
                    Backend::Proxy => "proxy",
                    Backend::Namespaces => "namespaces",
                };
                words.push(format!("--binary {}", binary.display()));
                if let Some(older) = older_binary {
                    words.push(format!("--older-binary {}", older.display()));
                }
                words.push(format!("--nodes {nodes} --backend {backend}"));
                if !link_delay.is_zero() {
                    words.push(format!("--link-delay {}s", link_delay.as_secs_f64()));
                }
                words.extend(flags.iter().map(|flag| format!("--serve-flag={flag}")));
                let pairs = environment.iter();
                words.extend(pairs.map(|(name, value)| format!("--serve-env {name}={value}")));
                if *secure {
                    words.push("--secure".to_owned());
                }
            }
        }
        words.push(format!(
            "--time-limit {}s --concurrency {} --rate {} --seed {} --interval {}s",
            self.time_limit.as_secs_f64(),
            self.concurrency,
            self.rate,
            self.seed,
            self.interval.as_secs_f64()
        ));
        words.push(format!(
            "--request-timeout {}s --recovery {}s",
            self.request_timeout.as_secs_f64(),
            self.recovery.as_secs_f64()
        ));
        words.extend(self.until_ok.map(|count| format!("--until-ok {count}")));
        if self.steady {
            words.push("--steady".to_owned());
        }
        if self.overload {
            words.push("--overload".to_owned());
        }
        if self.http2 {
            words.push("--http2".to_owned());
        }
        words.extend(self.home.then(|| "--home".to_owned()));
        let slack = self.availability.map(|slack| slack.as_secs_f64());
        words.extend(slack.map(|slack| format!("--availability --slack {slack}s")));
        words.join(" ")
    }

    /// Returns whether the server is in the directory of Cargo's unoptimized build.
    pub(crate) fn is_unoptimized(&self) -> bool {
        matches!(&self.target, Target::Start { binary, .. } if binary.ends_with("debug/tetrarch"))
    }

    /// Returns the version that the server's binary reports, and that of the older release.
    pub(crate) async fn version(&self) -> String {
        let Target::Start { binary, older_binary, .. } = &self.target else { return String::new() };
        let version = output_of(tokio::process::Command::new(binary).arg("--version")).await;
        let Some(older) = older_binary else { return version };
        let older = output_of(tokio::process::Command::new(older).arg("--version")).await;
        format!("{version} and {older}")
    }
}

/// Returns the git revision of the harness, if its checkout still exists.
pub(crate) fn revision() -> String {
    let output = std::process::Command::new("git")
        .args(["-C", env!("CARGO_MANIFEST_DIR"), "describe", "--always", "--dirty"])
        .stderr(Stdio::null())
        .output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.unwrap_or_default()
}

async fn output_of(command: &mut tokio::process::Command) -> String {
    let output = command.stderr(Stdio::null()).output().await;
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.unwrap_or_default()
}

/// Returns settings with which logs are trimmed and replicas are compared within a short run. Flags and
/// the environment override them, and a release ignores those that it does not know.
pub(crate) fn short_run_settings(steady: bool) -> impl Iterator<Item = (String, String)> {
    let settings = [("TETRARCH_CHECKPOINT_AFTER_MIB", "1"), ("TETRARCH_LOG_KEEP_ENTRIES", "16")];
    let settings =
        settings.into_iter().filter(move |_| !steady).chain([("TETRARCH_VERIFY_EVERY", "2s")]);
    settings.map(|(name, text)| (name.to_owned(), text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_command_has_all_options() {
        let options = TestOptions {
            workload: "register".into(),
            nemesis: "partition,kill".into(),
            target: Target::Start {
                binary: "target/release/tetrarch".into(),
                older_binary: Some("old/tetrarch".into()),
                nodes: 5,
                backend: Backend::Proxy,
                link_delay: Duration::from_millis(40),
                flags: vec!["--groups=8".into()],
                environment: vec![("A".into(), "b".into())],
                secure: true,
            },
            time_limit: Duration::from_millis(1_500),
            until_ok: Some(300),
            concurrency: 20,
            rate: 500.0,
            seed: 7,
            store: "store".into(),
            request_timeout: Duration::from_secs(5),
            interval: Duration::from_secs(5),
            recovery: Duration::from_secs(60),
            budget: Budget::default(),
            keep_data: false,
            steady: true,
            overload: true,
            http2: true,
            home: true,
            availability: Some(Duration::from_secs(2)),
            stops_early: false,
        };
        assert_eq!(
            options.replay(),
            "tetrarch-jepsen test -w register -n partition,kill --binary target/release/tetrarch \
             --older-binary old/tetrarch --nodes 5 --backend proxy --link-delay 0.04s --serve-flag=--groups=8 --serve-env A=b \
             --secure --time-limit 1.5s --concurrency 20 --rate 500 --seed 7 --interval 5s --request-timeout 5s --recovery 60s \
             --until-ok 300 --steady --overload --http2 --home --availability --slack 2s"
        );
    }
}
