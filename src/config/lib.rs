//! The settings of `tetrarch serve`, read once and checked as a whole before anything starts.
//!
//! Why it exists: a node that detects a wrong setting only while it runs has already taken part in
//! the cluster. Every setting has a text form and comes from a flag, the environment (`TETRARCH_*`)
//! or a TOML file, in that order of precedence. [`resolve`] checks all of them and reports **all**
//! problems at once, each with the setting, its value, its source, the problem and the remedy.
//!
//! `settings.rs` declares the settings, `parsers.rs` converts each text, and `checks.rs` relates the
//! settings to each other.
//!
//! Promises: a [`Config`] is valid, and no other module reads settings.
//!
//! Relies on: the command line, which passes flags and environment as [`RawSetting`] values;
//! `toml`.

mod checks;
mod declaration;
pub mod limits;
mod log_targets;
mod machine;
mod parsers;
mod sample;
mod security;
mod security_names;
mod settings;
#[cfg(test)]
mod tests;
mod text;
pub mod units;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use crate::limits::QUIESCE_HEARTBEAT;
use tetrarch_backup::Schedule;
use tetrarch_model::NodeId;

pub use checks::Findings;
pub use checks::resolve;
pub use declaration::SettingArgs;
pub use machine::Machine;
pub use sample::sample;
pub use security::{
    AuditSettings, Certificates, IssuerSettings, SecretSettings, SecuritySettings, TlsSettings,
};

/// The names of all settings, as in the flags; the TOML file has `_` in place of `-`.
pub static SETTINGS: LazyLock<Vec<&str>> =
    LazyLock::new(|| settings::DECLARATIONS.iter().map(|setting| setting.name.as_str()).collect());

/// The largest number of groups with the short heartbeat. Above it the heartbeats alone would keep
/// an idle node busy.
const SHORT_HEARTBEAT_GROUPS_MAX: u64 = 300;

/// The checked settings of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The address to listen on; port 0 lets the operating system choose.
    pub listen: SocketAddr,
    /// The address for other nodes and clients, `host:port`; `None` means the listening address, or
    /// [the stored one](Config::uses_stored_address).
    pub advertise: Option<String>,
    /// The local address of connections to other nodes; `None` leaves the choice to the system.
    pub peer_source: Option<IpAddr>,
    /// How the node protects its connections.
    pub security: SecuritySettings,
    /// When the cluster makes backups by itself, if it does.
    pub backup: Option<BackupSettings>,
    /// Where and how the node serves etcd's API.
    pub etcd: EtcdSettings,
    /// The node's id, at least 1.
    pub node: NodeId,
    /// The N of `node = "from-hostname+N"`; 0 for any other form.
    pub node_offset: u64,
    /// How the node enters its cluster.
    pub entry: ClusterEntry,
    /// The node's zone, such as `north/rack-2`; empty if it has none.
    pub zone: String,
    /// Whether the node holds learners only, and never votes.
    pub is_reader: bool,
    /// How long every node must have run before an upgrade is finalized without a request; `None`
    /// for ever.
    pub finalize_after: Option<Duration>,
    /// The time between two background comparisons of a group's replicas; `None` for never.
    pub verify_every: Option<Duration>,
    /// The heartbeat interval, if set; otherwise [`Config::heartbeat`] chooses it.
    pub heartbeat: Option<Duration>,
    /// The time without traffic after which a group is quiesced; `None` for never.
    pub quiesce: Option<Duration>,
    /// The limits of the Raft log.
    pub log: LogSettings,
    /// The memory budget in bytes; `None` for one that follows the memory of the machine.
    pub memory_budget_bytes: Option<u64>,
    /// Most watches that the node serves, of both APIs; `None` for the default.
    pub watches_max: Option<usize>,
    /// The number of threads that serve requests; `None` for one for each processor.
    pub worker_threads: Option<usize>,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// The log filter: a level, or directives such as `info,tetrarch::peer=debug`.
    pub log_level: String,
    /// The simulated network and clock of a measurement; `None` in production.
    pub fault_injection: Option<FaultInjectionSettings>,
}

/// The settings of etcd's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdSettings {
    /// The addresses to listen on, each with its namespace.
    pub listeners: Vec<(String, SocketAddr)>,
    /// The URLs for clients, each with its namespace. A namespace without any gets those of its listeners.
    pub advertised_urls: Vec<(String, String)>,
    /// The age at which the history of these namespaces is compacted; `None` for never.
    pub compact_after: Option<Duration>,
    /// How often an idle watch that asks for it gets its progress.
    pub progress_every: Duration,
    /// Longest request that writes, in bytes.
    pub request_bytes_max: usize,
    /// Most items in a list of a transaction.
    pub txn_ops_max: usize,
    /// Whether every client must present a certificate.
    pub requires_client_cert: bool,
    /// The CA certificates for these clients, if they are not those of the node.
    pub trusted_ca: Option<PathBuf>,
}

/// The settings of backups that the cluster makes by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    /// When they are made, and where they are kept.
    pub schedule: Schedule,
    /// The file with the token that proves the right to read everything.
    pub token_file: Option<PathBuf>,
}

/// How a node enters a cluster. If the data directory already belongs to a cluster, the node
/// continues there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterEntry {
    /// Bootstraps the cluster together with other nodes, all of which have the same settings.
    Found(BootstrapSettings),
    /// Joins the cluster of one of these members, given as base URLs.
    Join(Vec<String>),
    /// Recovers from the data directory; an empty one is an error.
    Recover,
}

/// The settings that all founding members share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapSettings {
    /// All founding members with their `host:port`, including this node, by id.
    pub members: Vec<(NodeId, String)>,
    /// Number of groups that share the slots.
    pub groups: u64,
    /// Replicas of each group.
    pub replicas: u64,
    /// Whether `groups` was given explicitly.
    pub is_groups_given: bool,
    /// Whether `replicas` was given explicitly.
    pub is_replicas_given: bool,
    /// How long all founding members must be connected before they create the cluster.
    pub wait: Duration,
    /// The base URLs of other nodes, none of which may belong to a cluster.
    pub probe_urls: Vec<String>,
}

/// The limits of the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// Size of a segment file.
    pub segment_bytes: u64,
    /// The size of the node's live log above which its largest group is checkpointed.
    pub checkpoint_after_bytes: u64,
    /// The entries kept for late followers although a checkpoint covers them.
    pub keep_entries: u64,
    /// The log kept of one eventual namespace, for nodes that were unreachable.
    pub eventual_bytes: u64,
}

/// The initial settings of fault injection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultInjectionSettings {
    /// The delay of every message to another node.
    pub delay: Duration,
    /// The nodes whose links have another delay than that.
    pub delay_to: Vec<(NodeId, Duration)>,
    /// The seed of the random choices.
    pub seed: u64,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Plain text.
    Text,
    /// One JSON object per line.
    Json,
}

impl Config {
    /// The advertised address of the node, once it listens on `bound`.
    pub fn advertised(&self, bound: SocketAddr) -> String {
        self.advertise.clone().unwrap_or_else(|| bound.to_string())
    }

    /// Whether the node advertises the address at which its cluster knows it: it listens on all
    /// addresses, and no setting names one.
    pub fn uses_stored_address(&self) -> bool {
        self.advertise.is_none() && self.listen.ip().is_unspecified()
    }

    /// The heartbeat interval of a cluster with this many groups.
    pub fn heartbeat(&self, groups: u64) -> Duration {
        self.heartbeat.unwrap_or(Duration::from_millis(if groups <= SHORT_HEARTBEAT_GROUPS_MAX {
            300
        } else {
            1000
        }))
    }

    /// The interval of the quiesce heartbeats. It is the heartbeat setting if there is one, since
    /// that reflects the network; otherwise it does not depend on the number of groups.
    pub fn quiesce_heartbeat(&self) -> Duration {
        self.heartbeat.unwrap_or(QUIESCE_HEARTBEAT)
    }
}

/// A setting before the check: its text and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawSetting {
    /// The name, one of [`SETTINGS`]; or that of an environment variable which resembles a setting.
    pub setting: String,
    /// The text.
    pub text: String,
    /// The source.
    pub source: Source,
}

/// The source of a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A flag on the command line.
    Flag,
    /// An environment variable.
    Environment,
    /// The TOML file.
    File(PathBuf),
    /// The setting is absent.
    Absent,
}

/// The path and text of a settings file.
#[derive(Clone, Debug)]
pub struct SettingsFile {
    /// Its path, for messages.
    pub path: PathBuf,
    /// Its text.
    pub text: String,
}

/// A problem with a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingError {
    /// The setting.
    pub setting: String,
    /// Its text, if it was given.
    pub value: Option<String>,
    /// Its source.
    pub source: Source,
    /// The problem.
    pub problem: String,
    /// The remedy.
    pub remedy: String,
}

/// The problems of all settings.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} wrong; nothing was started\n{}", count(problems.len()), lines(problems))]
pub struct ConfigError {
    /// Every problem, in the order of [`SETTINGS`].
    pub problems: Vec<SettingError>,
}

fn count(problems: usize) -> String {
    if problems == 1 { "1 setting is".to_owned() } else { format!("{problems} settings are") }
}

fn lines(problems: &[SettingError]) -> String {
    problems.iter().map(|p| format!("  {p}")).collect::<Vec<_>>().join("\n")
}

impl fmt::Display for SettingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { setting, value, source, problem, remedy } = self;
        match value {
            Some(value) => write!(f, "{setting} = \"{value}\"")?,
            None => write!(f, "{setting}")?,
        }
        match source {
            Source::Flag => write!(f, " (flag --{setting})")?,
            Source::Environment if !SETTINGS.contains(&setting.as_str()) => {
                write!(f, " (environment)")?;
            }
            Source::Environment => write!(f, " (environment {})", variable(setting))?,
            Source::File(path) => write!(f, " (file {})", path.display())?,
            Source::Absent => {}
        }
        write!(f, ": {problem}; {remedy}")
    }
}

/// The name of a setting's environment variable.
pub fn variable(setting: &str) -> String {
    format!("TETRARCH_{}", setting.replace('-', "_").to_uppercase())
}
