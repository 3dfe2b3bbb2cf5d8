//! One node of a local cluster, as a child process.
//!
//! Promises: a dropped child is killed. Its output is kept in its log file.

use std::fs::OpenOptions;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::process::{ChildStdin, Command};

use super::LocalClusterError;
use crate::limits;
use tetrarch_runtime::whole_file::{self, SMALL_FILE_BYTES_MAX};

/// Log lines shown when a child ends.
const LINES_SHOWN: usize = 5;

const WORKER_THREADS: &str = "WORKER_THREADS";

/// The settings of `serve` for security, without their prefix. They come only from the arguments: one of
/// them from the user's environment could contradict the others, and no two nodes can share a log.
const SECURITY_SETTINGS: [&str; 10] = [
    "TLS",
    "TLS_CERT",
    "TLS_KEY",
    "TLS_CA",
    "CLUSTER_SECRET_FILE",
    "PEER_PROOF",
    "ADMIN_TOKEN_FILE",
    "INSECURE",
    "AUDIT_LOG",
    "AUDIT_DATA",
];

/// Returns how many of the machine's processors each of `nodes` nodes can use, at least one. With a
/// thread for each processor in every node, the threads would mostly wait for each other.
pub fn processors_of_node(nodes: u64) -> u64 {
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    share_of(u64::try_from(processors).unwrap_or(u64::MAX), nodes)
}

/// Returns the rounded share, at least one.
fn share_of(processors: u64, nodes: u64) -> u64 {
    let nodes = nodes.max(1);
    (processors.saturating_add(nodes / 2) / nodes).max(1)
}

/// Sends SIGSTOP to a child of this process that has not been waited for.
///
/// # Errors
///
/// When there is no such process.
pub fn pause_process(pid: u32) -> std::io::Result<()> {
    send_signal(pid, rustix::process::Signal::STOP)
}

/// Sends SIGCONT to a child that [`pause_process`] has paused.
///
/// # Errors
///
/// When there is no such process.
pub fn resume_process(pid: u32) -> std::io::Result<()> {
    send_signal(pid, rustix::process::Signal::CONT)
}

fn send_signal(pid: u32, signal: rustix::process::Signal) -> std::io::Result<()> {
    let pid = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw);
    let pid = pid.ok_or(std::io::ErrorKind::NotFound)?;
    Ok(rustix::process::kill_process(pid, signal)?)
}

/// How to start a child.
#[derive(Clone, Debug)]
pub struct NodeCommand {
    /// The server's binary; `None` for this executable.
    pub program: Option<PathBuf>,
    /// The node's id.
    pub node: u64,
    /// The number of nodes that share this machine.
    pub nodes: u64,
    /// The arguments of the child, beginning with `serve`.
    pub args: Vec<String>,
    /// Environment variables to remove beside those for TLS and tokens, without their prefix
    /// `TETRARCH_`.
    pub unset: Vec<&'static str>,
    /// The log file, to which its output is appended.
    pub log: PathBuf,
    /// The data directory.
    pub dir: PathBuf,
}

/// The process of a node.
#[derive(Debug)]
pub struct NodeProcess {
    /// The node's id.
    pub node: u64,
    /// The process id.
    pub pid: u32,
    /// The log file.
    pub log: PathBuf,
    /// The data directory.
    pub dir: PathBuf,
    process: tokio::process::Child,
    /// The child's standard input, open for as long as the parent lives. It is a field of its own,
    /// since waiting for a process closes the process's own handle.
    _input: Option<ChildStdin>,
    /// The offset in the log at which this run begins.
    log_start: u64,
    command: String,
    over: bool,
}

impl NodeProcess {
    /// Starts the node.
    ///
    /// # Errors
    ///
    /// When the log cannot be written or the process cannot be started.
    pub fn start(node_command: &NodeCommand) -> Result<Self, LocalClusterError> {
        let NodeCommand { program, node, nodes, args, unset, log, dir } = node_command;
        let exe = program
            .clone()
            .map_or_else(std::env::current_exe, Ok)
            .map_err(LocalClusterError::Executable)?;
        let unwritten = |source| LocalClusterError::File { path: log.clone(), source };
        let file = OpenOptions::new().create(true).append(true).open(log).map_err(unwritten)?;
        let log_start = file.metadata().map_or(0, |m| m.len());
        let errors = file.try_clone().map_err(unwritten)?;
        let mut command = Command::new(&exe);
        for setting in SECURITY_SETTINGS.iter().chain(unset) {
            command.env_remove(format!("TETRARCH_{setting}"));
        }
        // A local cluster has no members but its founders.
        command.env("TETRARCH_FOUNDING_WAIT", "0s");
        let variable = format!("TETRARCH_{WORKER_THREADS}");
        // An empty variable counts as absent.
        let is_set = std::env::var_os(&variable).is_some_and(|threads| !threads.is_empty());
        if !is_set || unset.contains(&WORKER_THREADS) {
            command.env(variable, processors_of_node(*nodes).to_string());
        }
        let mut process = command
            .args(args)
            .arg("--stop-with-stdin")
            .stdin(Stdio::piped())
            .stdout(file)
            .stderr(errors)
            // Ctrl-C in a terminal reaches only the parent, which then stops the children in order.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|source| LocalClusterError::Process { node: *node, source })?;
        let pid = process.id().unwrap_or(0);
        let input = process.stdin.take();
        let command = format!("{} {}", exe.display(), args.join(" "));
        let (log, dir) = (log.clone(), dir.clone());
        Ok(Self {
            node: *node,
            pid,
            log,
            dir,
            process,
            _input: input,
            log_start,
            command,
            over: false,
        })
    }

    /// Whether the process has ended.
    pub fn is_over(&self) -> bool {
        self.over
    }

    /// The exit status, if the process has ended.
    ///
    /// # Errors
    ///
    /// When the system does not report the state of the process.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>, LocalClusterError> {
        let status = self
            .process
            .try_wait()
            .map_err(|e| LocalClusterError::Process { node: self.node, source: e })?;
        self.over |= status.is_some();
        Ok(status)
    }

    /// Waits until the process ends.
    ///
    /// # Errors
    ///
    /// When the system does not report the state of the process.
    pub async fn wait(&mut self) -> Result<ExitStatus, LocalClusterError> {
        let status = self.process.wait().await;
        self.over = true;
        status.map_err(|e| LocalClusterError::Process { node: self.node, source: e })
    }

    /// Sends SIGTERM, and kills the process after a time limit. Returns `false` if it had to be
    /// killed.
    pub async fn stop(&mut self) -> bool {
        if self.over {
            return true;
        }
        // The process may have ended just now.
        drop(send_signal(self.pid, rustix::process::Signal::TERM));
        let timeout = Duration::from_secs(limits::DEV_STOP_SECONDS);
        if tokio::time::timeout(timeout, self.process.wait()).await.is_err() {
            self.kill().await;
            return false;
        }
        self.over = true;
        true
    }

    /// Kills the process. The kernel keeps written data that was not synced; unwritten data is
    /// lost.
    pub async fn kill(&mut self) {
        // The process may have ended just now.
        drop(self.process.kill().await);
        self.over = true;
    }

    /// A message with the node, its exit status, its last log lines and the command that starts it
    /// again.
    pub fn exit_message(&self, status: &ExitStatus) -> String {
        let status = match (status.signal(), status.code()) {
            (Some(signal), _) => format!("was ended by signal {signal}"),
            (None, Some(code)) => format!("exited with code {code}"),
            (None, None) => "ended".to_owned(),
        };
        let tail = self.tail();
        let tail =
            if tail.is_empty() { String::new() } else { format!("; its last lines:\n{tail}") };
        format!(
            "node {} (pid {}) {status}{tail}\nits log is {}; to start it again:\n  {}",
            self.node,
            self.pid,
            self.log.display(),
            self.command
        )
    }

    /// Returns the last bytes that this process has logged.
    fn end_of_log(&self) -> std::io::Result<Vec<u8>> {
        let mut log = OpenOptions::new().read(true).open(&self.log)?;
        let start = log.metadata()?.len().saturating_sub(SMALL_FILE_BYTES_MAX);
        log.seek(SeekFrom::Start(start.max(self.log_start)))?;
        whole_file::read_stream(log.take(SMALL_FILE_BYTES_MAX), SMALL_FILE_BYTES_MAX)
    }

    fn tail(&self) -> String {
        let text = String::from_utf8_lossy_owned(self.end_of_log().unwrap_or_default());
        let lines: Vec<_> = text.lines().collect();
        let shown = lines.iter().skip(lines.len().saturating_sub(LINES_SHOWN));
        shown.map(|line| format!("  | {line}")).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_share_the_processors_and_each_has_one() {
        let shares = [(1, 3), (2, 3), (4, 3), (8, 3), (8, 1), (16, 3), (2, 0)]
            .map(|(processors, nodes)| share_of(processors, nodes));
        assert_eq!(shares, [1, 1, 1, 3, 8, 5, 2]);
    }
}
