//! A node under test: its number, address, directory, log file and process.
//!
//! Why it exists: clients and histories use the numbers 1 to n for the whole run, while a node
//! whose disk was damaged is replaced by one with a new id, as the store requires. The replacement
//! gets the number, the addresses and the log file of the old node.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use tetrarch_testkit::disk::Disk;
use tetrarch_testkit::process::{Process, dies_with_us};
use tetrarch_testkit::server;

use super::regions::zone_of;
use super::secure_files::SecureFiles;
use super::shim::Shim;
use crate::node_urls::etcd_port;

/// The number of log lines in an error message.
const TAIL_LINES: usize = 12;
/// The maximum number of bytes of a log that are read at once.
const TAIL_BYTES: u64 = 256 * 1024;

/// The command line that all nodes share.
#[derive(Clone, Debug)]
pub(super) struct NodeCommand {
    pub(super) binary: PathBuf,
    /// The binary of an older release, for the nodes that run it.
    pub(super) older_binary: Option<PathBuf>,
    pub(super) flags: Vec<String>,
    pub(super) environment: Vec<(String, String)>,
    /// The certificates and the administrator's token, if the cluster is secure.
    pub(super) secure: Option<SecureFiles>,
    /// The namespace that the nodes serve through etcd's API.
    pub(super) etcd_namespace: Option<String>,
}

/// How a node enters its cluster.
#[derive(Clone, Debug)]
pub(super) enum ClusterEntry {
    /// It is a founding member; with the list of all.
    Found(String),
    /// It joins through these URLs of members.
    Join(String),
}

/// One node of the cluster.
#[derive(Debug)]
pub(super) struct TestNode {
    /// Its number in histories and reports.
    pub(super) number: u32,
    /// The id of the present node with this number.
    pub(super) server: u64,
    pub(super) listen: SocketAddr,
    pub(super) advertise: String,
    pub(super) source: IpAddr,
    /// The command prefix, such as one that enters a network namespace.
    pub(super) inside: Vec<String>,
    pub(super) entry: ClusterEntry,
    pub(super) node_command: Arc<NodeCommand>,
    pub(super) data: PathBuf,
    pub(super) log: PathBuf,
    /// The offset at which the log of the present process begins.
    log_from: u64,
    pub(super) process: Option<Process>,
    /// Its separate file system, if it has one.
    pub(super) disk: Option<Disk>,
    /// The shim that injects disk and clock faults, if it has one.
    pub(super) shim: Option<Shim>,
    /// The damage of its files since they were last known to be intact.
    pub(super) damage: Option<String>,
    /// The id of the node that the present one replaces, until that is complete.
    pub(super) replaces: Option<u64>,
    /// Whether it runs the older release.
    pub(super) is_older: bool,
    /// Whether it joins the cluster and was not ready yet.
    pub(super) joins: bool,
    /// Whether the present process has been ready, and so has opened its replicas.
    pub(super) was_ready: bool,
    /// Whether it was asked to leave the cluster, or is being replaced while it runs.
    pub(super) leaves: bool,
}

impl TestNode {
    /// Creates a node without a process.
    pub(super) fn new(
        number: u32,
        address: NodeAddress,
        entry: ClusterEntry,
        node_command: &Arc<NodeCommand>,
    ) -> Self {
        Self {
            number,
            server: u64::from(number),
            listen: address.listen,
            advertise: address.advertise,
            source: address.source,
            inside: address.inside,
            entry,
            node_command: Arc::clone(node_command),
            data: address.data,
            log: address.log,
            log_from: 0,
            process: None,
            disk: None,
            shim: None,
            damage: None,
            replaces: None,
            is_older: false,
            joins: false,
            was_ready: false,
            leaves: false,
        }
    }

    /// Returns the URL for clients.
    pub(super) fn url(&self) -> String {
        let scheme = if self.node_command.secure.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.listen)
    }

    /// Starts the node, always with the same arguments.
    pub(super) async fn start(&mut self) -> io::Result<()> {
        if let Some(secure) = &self.node_command.secure {
            secure.certify(self.server, self.listen.ip()).await?;
        }
        self.was_ready = false;
        let mut command = self.command();
        self.log_from = server::log_to(&mut command, &self.log)?;
        self.process = Some(Process::start(command).await?);
        Ok(())
    }

    /// Returns the binary of the release that the node runs.
    fn binary(&self) -> &Path {
        let older = self.node_command.older_binary.as_deref().filter(|_| self.is_older);
        older.unwrap_or(&self.node_command.binary)
    }

    fn command(&self) -> Command {
        let mut words: Vec<String> = dies_with_us().iter().map(|w| (*w).to_owned()).collect();
        // The signal setting survives exec, but not a change of privileges: the prefix that changes
        // them goes first.
        words.splice(0..0, self.inside.iter().cloned());
        words.push(self.binary().to_string_lossy().into_owned());
        let mut words = words.into_iter();
        let mut command = server::command(words.next().unwrap_or_default());
        command.args(words);
        command.envs(self.node_command.environment.iter().map(|(name, text)| (name, text)));
        if let Some(shim) = &self.shim {
            command.envs(shim.environment());
        }
        server::add_serve(&mut command, self.server, &self.listen.to_string(), &self.data);
        command.args(["--advertise", &self.advertise]);
        command.args(["--peer-source", &self.source.to_string()]);
        match &self.entry {
            ClusterEntry::Found(founders) => command.args(["--founders", founders]),
            ClusterEntry::Join(urls) => command.args(["--join", urls]),
        };
        for (flag, file) in self.node_command.secure.iter().flat_map(|s| s.flags(self.server)) {
            command.arg(flag).arg(file);
        }
        if let Some(name) = &self.node_command.etcd_namespace {
            let address = SocketAddr::new(self.listen.ip(), etcd_port(self.listen.port()));
            command.arg(format!("--etcd-listen={name}={address}"));
        }
        for flag in self.flags() {
            let own_zone = zone_of(self.number, flag).map(|zone| format!("--zone={zone}"));
            command.arg(own_zone.as_deref().unwrap_or(flag));
        }
        command
    }

    /// Returns the shared flags; for a node that joins, without those that only founding members
    /// accept.
    fn flags(&self) -> Vec<&str> {
        let mut flags = Vec::new();
        let mut given = self.node_command.flags.iter().map(String::as_str);
        while let Some(flag) = given.next() {
            let founding = ["--groups", "--replicas"];
            if matches!(self.entry, ClusterEntry::Found(_)) {
                flags.push(flag);
            } else if founding.contains(&flag) {
                given.next();
            } else if !founding.iter().any(|name| flag.starts_with(&format!("{name}="))) {
                flags.push(flag);
            }
        }
        flags
    }

    /// Returns whether its process runs, paused or not. A process that ended by itself is released.
    pub(super) fn runs(&mut self) -> bool {
        if let Some(process) = &mut self.process
            && process.ended().is_some()
        {
            self.process = None;
        }
        self.process.is_some()
    }

    /// Sends SIGKILL; returns whether the process has ended.
    pub(super) async fn kill(&mut self) -> bool {
        match &mut self.process {
            None => true,
            Some(process) => {
                let gone = process.kill().await;
                if gone {
                    self.process = None;
                }
                gone
            }
        }
    }

    /// Returns the log of the present process, or of the last one.
    pub(super) fn log_text(&self) -> String {
        server::read_log(&self.log, self.log_from, TAIL_BYTES)
    }

    /// Returns the last lines of that log.
    pub(super) fn tail(&self) -> String {
        server::last_lines(&self.log_text(), TAIL_LINES)
    }

    /// Removes the node's data.
    pub(super) fn wipe(&self) -> io::Result<()> {
        match fs::remove_dir_all(&self.data) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// The address of a node.
#[derive(Clone, Debug)]
pub(super) struct NodeAddress {
    pub(super) listen: SocketAddr,
    pub(super) advertise: String,
    pub(super) source: IpAddr,
    pub(super) inside: Vec<String>,
    pub(super) data: PathBuf,
    pub(super) log: PathBuf,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_node(entry: ClusterEntry, flags: &[&str]) -> TestNode {
        let node_command = NodeCommand {
            binary: "tetrarch".into(),
            older_binary: None,
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            environment: vec![("TETRARCH_X".into(), "1".into())],
            secure: None,
            etcd_namespace: None,
        };
        let address = NodeAddress {
            listen: "127.0.1.2:7000".parse().unwrap(),
            advertise: "127.0.1.2:7002".into(),
            source: "127.0.1.2".parse().unwrap(),
            inside: Vec::new(),
            data: "data".into(),
            log: "log".into(),
        };
        TestNode::new(2, address, entry, &Arc::new(node_command))
    }

    #[test]
    fn a_joining_node_gets_no_flags_for_founders() {
        let flags = ["--groups", "9", "--heartbeat-ms", "100", "--replicas=3"];
        let founder = test_node(ClusterEntry::Found("1=a:1".into()), &flags);
        assert_eq!(founder.flags(), flags);
        let joiner = test_node(ClusterEntry::Join("http://a:1".into()), &flags);
        assert_eq!(joiner.flags(), ["--heartbeat-ms", "100"]);
    }

    #[test]
    fn the_command_contains_the_id_and_the_address() {
        let test_node = test_node(ClusterEntry::Join("http://a:1".into()), &[]);
        let line = format!("{:?}", test_node.command());
        for part in ["\"--peer-source\" \"127.0.1.2\"", "\"--node\" \"2\"", "TETRARCH_X"] {
            assert!(line.contains(part), "{part} is missing in {line}");
        }
    }
}
