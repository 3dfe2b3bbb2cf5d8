//! Runs an example program as a process, and collects its output.
//!
//! The Rust programs are modules of this test program, which starts itself to run one. So no test
//! needs a second build.

use std::io::Read;
use std::process::Stdio;
use std::sync::LazyLock;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;
use tokio::process::{Child, Command};

use super::example;
use crate::support::command::{require_tool, tool};
use crate::support::wait::{GIVE_UP_AFTER, wait_until};

pub(super) const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The variable that makes a test run the Rust example, with these arguments.
const ARGUMENTS: &str = "TETRARCH_EXAMPLE_ARGUMENTS";

/// The test that is started for that.
const ENTRY: &str = "programs::rust_transfer_moves_money_once";

/// What the test harness prints before it runs a test.
const HARNESS_OUTPUT: &str = "\nrunning 1 test\n";

/// The interpreter that has the Python client.
static PYTHON: LazyLock<String> =
    LazyLock::new(|| format!("{}/venv/bin/python", install_clients(&["python"])));

/// Runs `tests/clients/install.sh`, and returns the directory of the installed packages.
pub(super) fn install_clients(arguments: &[&str]) -> String {
    let printed = tool(&format!("{ROOT}/tests/clients/install.sh"), arguments);
    printed.unwrap().trim_end().to_owned()
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Language {
    Rust,
    /// With the path of the interpreter.
    Python(&'static str),
}

impl Language {
    /// Does not return in a process that was started to run an example.
    #[allow(clippy::exit, clippy::print_stderr, reason = "it replaces the example's `main`")]
    pub(super) async fn rust() -> Self {
        let Ok(arguments) = std::env::var(ARGUMENTS) else { return Self::Rust };
        let result = Box::pin(example::run(&Vec::from_iter(arguments.split(' ')))).await;
        std::process::exit(result.inspect_err(|error| eprintln!("{error}")).map_or(1, |()| 0));
    }

    /// Returns `None` if the test is left out.
    pub(super) fn python() -> Option<Self> {
        require_tool("python3", "python3-venv").map(|()| Self::Python(PYTHON.as_str()))
    }
}

/// A running program. A drop kills it.
pub(super) struct Process {
    child: Child,
    stdout: NamedTempFile,
    stderr: NamedTempFile,
}

impl Process {
    pub(super) fn spawn(
        language: Language,
        program: &str,
        arguments: &str,
        endpoints: &str,
    ) -> Self {
        let mut command;
        match language {
            Language::Rust => {
                command = Command::new(std::env::current_exe().unwrap());
                command.args(["--exact", ENTRY, "--nocapture", "--quiet"]);
                command.env(ARGUMENTS, arguments);
            }
            Language::Python(interpreter) => {
                command = Command::new(interpreter);
                command.arg("-B").arg(format!("{ROOT}/docs/examples/python/{program}.py"));
                command.args(arguments.split(' '));
            }
        }
        let (stdout, stderr) = (NamedTempFile::new().unwrap(), NamedTempFile::new().unwrap());
        command.env("TETRARCH_ENDPOINTS", endpoints).env_remove("TETRARCH_TOKEN");
        command.stdout(stdout.reopen().unwrap()).stderr(stderr.reopen().unwrap());
        Self {
            child: command.stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap(),
            stdout,
            stderr,
        }
    }

    /// Returns the complete lines that the program has printed.
    pub(super) fn lines(&self) -> Vec<String> {
        let text = text_of(&self.stdout);
        let lines = text.trim_start_matches(HARNESS_OUTPUT).split_inclusive('\n');
        lines.filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect()
    }

    /// Waits for a line that begins with this text, and returns the last such line.
    pub(super) async fn wait_line(&self, start: &str) -> String {
        wait_until(&format!("the program prints {start:?}"), async || {
            let found = self.lines().into_iter().rfind(|line| line.starts_with(start));
            found.ok_or_else(|| text_of(&self.stderr))
        })
        .await
    }

    /// Waits for the end. Returns the output, or the error message of a program that has failed.
    pub(super) async fn finish(mut self) -> Result<Vec<String>, String> {
        let status = tokio::time::timeout(GIVE_UP_AFTER, self.child.wait()).await;
        let is_success = status.expect("the program ends").unwrap().success();
        if is_success { Ok(self.lines()) } else { Err(text_of(&self.stderr)) }
    }

    pub(super) fn signal(&self, signal: Signal) {
        let id = i32::try_from(self.child.id().unwrap()).unwrap();
        kill_process(Pid::from_raw(id).unwrap(), signal).unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("--- a program printed:\n{}{}", text_of(&self.stdout), text_of(&self.stderr));
        }
    }
}

fn text_of(file: &NamedTempFile) -> String {
    let mut text = String::new();
    file.reopen().unwrap().read_to_string(&mut text).unwrap();
    text
}
