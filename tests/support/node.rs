//! One `tetrarch serve` process with its command line, its data directory and its log.
//!
//! Promises: the process has ended when the value is dropped. A process is only signalled through
//! the handle that started it.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};
use tetrarch_testkit::process::Process;
use tetrarch_testkit::server;

use super::wait::wait_until;

/// The number of log lines that are printed when a test fails.
const TAIL: usize = 40;

/// The variable that names another build of the server, which nodes run from their second start on:
/// an upgrade.
const NEXT: &str = "TETRARCH_NEXT_BINARY";

/// The only variable of the user that reaches the servers.
const PLANTED_BUG: &str = "TETRARCH_PLANTED_BUG";

/// Returns the path of the binary under test: `TETRARCH_BINARY`, or the one that Cargo built.
pub(crate) fn binary_path() -> PathBuf {
    server::given_binary().unwrap_or_else(|| env!("CARGO_BIN_EXE_tetrarch").into())
}

/// Returns a value for `PATH` with which `tetrarch` is the binary under test.
pub(crate) fn search_path() -> String {
    let binary = binary_path();
    assert!(binary.ends_with("tetrarch"), "TETRARCH_BINARY must name a file called tetrarch");
    format!("{}:{}", binary.parent().unwrap().display(), std::env::var("PATH").unwrap())
}

/// Returns the command of the binary under test.
pub(crate) fn binary() -> Command {
    command(binary_path().as_ref())
}

fn command(program: &OsStr) -> Command {
    let mut command = server::command(program);
    command.envs(std::env::var_os(PLANTED_BUG).map(|bug| (PLANTED_BUG, bug)));
    command
}

/// One node, running or not.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) port: u16,
    pub(crate) data_dir: PathBuf,
    pub(crate) log_file: PathBuf,
    flags: Vec<String>,
    process: Option<Process>,
    /// Another build of the server; `None` for the one under test.
    pub(crate) program: Option<PathBuf>,
    /// The maximum number of open files; `None` for the default of the system.
    pub(crate) open_files: Option<u32>,
    /// The limit of its writable memory in MiB; an allocation beyond it ends the process.
    pub(crate) memory_mib: Option<u64>,
    /// Its working directory; `None` for that of the test.
    pub(crate) working_dir: Option<PathBuf>,
    /// Further variables in its environment.
    pub(crate) variables: Vec<(&'static str, String)>,
    /// Whether it was started before.
    is_known: bool,
}

impl Node {
    /// Creates a node that is not running yet. `flags` are all flags besides id, directory and
    /// address.
    pub(crate) fn new(
        id: u64,
        port: u16,
        data_dir: &Path,
        log_dir: &Path,
        flags: &[String],
    ) -> Self {
        Self {
            id,
            port,
            data_dir: data_dir.to_owned(),
            log_file: log_dir.join(format!("node-{id}.log")),
            flags: flags.to_vec(),
            process: None,
            program: None,
            open_files: None,
            memory_mib: None,
            working_dir: None,
            variables: Vec::new(),
            is_known: false,
        }
    }

    /// Returns `host:port`.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the base URL.
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    /// Starts the process, always with the same command line (and, from the second time on, with
    /// the build that `TETRARCH_NEXT_BINARY` names). Its output is appended to its log.
    pub(crate) fn start(&mut self) {
        assert!(self.process.is_none(), "node {} runs already", self.id);
        let next = std::env::var_os(NEXT).filter(|_| self.is_known);
        let program = self.program.clone().map(PathBuf::into_os_string).or(next);
        let mut command = program.map_or_else(binary, |program| command(&program));
        let files = self.open_files.map(|limit| format!("ulimit -n {limit} && "));
        let memory = self.memory_mib.map(|mib| format!("ulimit -d {} && ", mib * 1024));
        let limits: String = files.into_iter().chain(memory).collect();
        if !limits.is_empty() {
            let program = command.get_program().to_owned();
            command = self::command("sh".as_ref());
            let script = format!("{limits}exec \"$0\" \"$@\"");
            command.args(["-c", &script]).arg(program);
        }
        if let Some(directory) = &self.working_dir {
            command.current_dir(directory);
        }
        command.envs(self.variables.iter().cloned());
        self.is_known = true;
        server::add_serve(&mut command, self.id, &self.address(), &self.data_dir);
        server::log_to(command.args(&self.flags), &self.log_file).unwrap();
        self.process = Some(command.spawn().expect("the binary under test can be started").into());
    }

    /// Sets the flags of the next start.
    pub(crate) fn set_flags(&mut self, flags: Vec<String>) {
        self.flags = flags;
    }

    /// Returns the process id.
    pub(crate) fn pid(&self) -> u32 {
        self.process.as_ref().expect("the node runs").id()
    }

    /// Sends a signal to the process.
    pub(crate) fn signal(&self, signal: Signal) {
        self.process.as_ref().expect("the node runs").signal(signal);
        if signal == Signal::STOP {
            // The other threads go on until the one that takes the signal is scheduled.
            let pid = Pid::from_raw(self.pid().cast_signed()).unwrap();
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            rustix::io::retry_on_intr(|| waitid(WaitId::Pid(pid), options)).unwrap();
        }
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub(crate) fn kill(&mut self) {
        self.process = None;
    }

    /// Returns the exit status, once, after the process has ended by itself.
    pub(crate) fn exited(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.ended()?;
        self.process = None;
        Some(status)
    }

    /// Waits until the process ends by itself.
    pub(crate) async fn wait_exit(&mut self) -> ExitStatus {
        let id = self.id;
        wait_until(&format!("node {id} ends"), async || {
            self.exited().ok_or_else(|| "it still runs".to_owned())
        })
        .await
    }

    /// Returns whether the process was started and has not been seen to end.
    pub(crate) fn runs(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the complete log of the node.
    pub(crate) fn log(&self) -> String {
        server::read_log(&self.log_file, 0, u64::MAX)
    }

    /// Returns how often the log contains a text.
    pub(crate) fn count_in_log(&self, text: &str) -> usize {
        self.log().matches(text).count()
    }

    /// Returns the last lines of the log.
    pub(crate) fn tail(&self) -> String {
        server::last_lines(&self.log(), TAIL)
    }
}
