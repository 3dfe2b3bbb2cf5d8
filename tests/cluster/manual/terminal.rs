//! The terminals of a reader: one shell for all commands, and another one for `tetrarch dev`.
//!
//! Promises: commands get free ports in place of the printed ones, and their output has the printed
//! ones again. No variable of the test's environment reaches them but `PATH`. All processes end with
//! the value. In a [`Sandbox`], a command fails the test as soon as a node has been killed.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tempfile::TempDir;

use super::sandbox::{self, Sandbox};
use crate::support::node::binary_path;
use crate::support::ports;
use crate::support::wait::wait_until;

/// The ports that the pages print.
const PRINTED: [u16; 8] = [7101, 7102, 7103, 7104, 7105, 2379, 2380, 2381];

/// The ports that a page may use: one for each node of three regions.
const PORTS: usize = 9;

/// The last line of `tetrarch dev` when its cluster is ready.
const READY: &str = "Ctrl-C stops it.";

/// How often the removal of the directory is tried.
const REMOVALS_MAX: usize = 100;

/// Replaces the numbers that are ports.
fn exchange(text: &str, ports: &[(u16, u16)]) -> String {
    let replace = |part: &str| {
        let word = part.trim_end_matches(|it: char| !it.is_alphanumeric());
        match ports.iter().find(|(from, _)| word == from.to_string()) {
            Some((_, to)) => format!("{to}{}", &part[word.len()..]),
            None => part.to_owned(),
        }
    };
    text.split_inclusive(|it: char| !it.is_alphanumeric()).map(replace).collect()
}

/// A shell in an empty directory.
#[derive(Debug)]
pub(super) struct Terminal {
    shell: Child,
    dev: Option<Child>,
    first_port: u16,
    /// Has the working directory `home`, the directory `bin` with the program, and the outputs.
    dir: TempDir,
    /// The number of commands so far.
    commands: usize,
    /// The last field, since its disk has `dir`.
    sandbox: Option<Sandbox>,
}

/// Returns a shell with the environment of the reader, as the leader of a process group.
fn bash(dir: &TempDir, first_port: u16) -> Command {
    let (home, bin) = (dir.path().join("home"), dir.path().join("bin"));
    let mut bash = Command::new("bash");
    bash.current_dir(&home).process_group(0).env_clear().env("HOME", home);
    bash.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()));
    // In place of the default endpoint, which is the first printed port.
    bash.env("TETRARCH_ENDPOINTS", format!("127.0.0.1:{first_port}"));
    bash
}

impl Terminal {
    /// Opens a terminal as the user of a sandbox and on its disk, or else as the user of the test.
    pub(super) fn open_in(sandbox: Option<Sandbox>) -> Self {
        let parent =
            sandbox.as_ref().map_or_else(std::env::temp_dir, |sandbox| sandbox.disk().into());
        let dir = TempDir::with_prefix_in("tetrarch-manual-", parent).unwrap();
        for name in ["home", "bin"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        let program =
            std::env::var_os("TETRARCH_MANUAL_BIN").map_or_else(binary_path, PathBuf::from);
        let program = program.canonicalize().expect("the program exists");
        let first_port = ports::consecutive(PORTS.max(PRINTED.len()));
        let mut shell = bash(&dir, first_port);
        if let Some(sandbox) = &sandbox {
            sandbox.install(&program, dir.path());
            shell.uid(sandbox::USER).gid(sandbox::USER);
        } else {
            std::os::unix::fs::symlink(program, dir.path().join("bin/tetrarch")).unwrap();
        }
        // The shell's own messages are those about jobs that have ended.
        let mut shell = shell.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        // The input also ends if the test is killed.
        let prelude = "set -o pipefail; trap 'kill -9 $(jobs -p)' EXIT";
        writeln!(shell.stdin.as_mut().unwrap(), "{prelude}").unwrap();
        Self { shell, dev: None, first_port, dir, commands: 0, sandbox }
    }

    pub(super) fn sandbox(&self) -> Option<&Sandbox> {
        self.sandbox.as_ref()
    }

    /// Runs a command; returns whether its exit code is 0, and its output.
    pub(super) async fn run(&mut self, command: &str) -> (bool, String) {
        self.commands += 1;
        let output = self.dir.path().join(format!("{}.out", self.commands));
        let real: Vec<(u16, u16)> = PRINTED.into_iter().zip(self.first_port..).collect();
        let command = exchange(command, &real);
        let succeeded = if starts_dev(&command) {
            self.start_dev(&command, &output).await;
            true
        } else {
            self.type_in(&command, &output).await
        };
        let printed: Vec<(u16, u16)> = real.into_iter().map(|(from, to)| (to, from)).collect();
        (succeeded, exchange(&fs::read_to_string(output).unwrap(), &printed))
    }

    async fn type_in(&mut self, command: &str, output: &Path) -> bool {
        let code = output.with_extension("code");
        let (to, code_to) = (output.display(), code.display());
        let input = self.shell.stdin.as_mut().unwrap();
        writeln!(input, "{{ {command}\n}} < /dev/null > '{to}' 2>&1; echo $? > '{code_to}'")
            .unwrap();
        wait_until(&format!("`{command}` ends"), async || {
            assert_eq!(self.shell.try_wait().unwrap(), None, "the shell has ended at `{command}`");
            if let Some(sandbox) = &self.sandbox {
                sandbox.assert_none_killed(command);
            }
            match fs::read_to_string(&code) {
                Ok(code) if code.ends_with('\n') => Ok(code == "0\n"),
                _ => Err(fs::read_to_string(output).unwrap_or_default()),
            }
        })
        .await
    }

    /// Presses Ctrl-C in the terminal of `tetrarch dev`.
    pub(super) async fn stop_dev(&mut self) {
        let Some(dev) = &mut self.dev else { return };
        kill_process(Pid::from_child(dev), Signal::INT).unwrap();
        let ended = async || dev.try_wait().unwrap().ok_or_else(|| "it runs".to_owned());
        assert!(wait_until("`tetrarch dev` ends", ended).await.success());
        self.dev = None;
    }

    /// Starts `tetrarch dev` in its terminal, in place of the one that runs there.
    async fn start_dev(&mut self, command: &str, output: &Path) {
        self.stop_dev().await;
        let file = File::create(output).unwrap();
        let mut shell = bash(&self.dir, self.first_port);
        shell.args(["-c", &format!("exec {command} --base-port {}", self.first_port)]);
        shell.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        let dev = self.dev.insert(shell.spawn().unwrap());
        wait_until("the cluster of `tetrarch dev` is ready", async || {
            let text = fs::read_to_string(output).unwrap();
            assert_eq!(dev.try_wait().unwrap(), None, "`tetrarch dev` has ended: {text}");
            if text.contains(READY) { Ok(()) } else { Err(text) }
        })
        .await;
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        for child in self.dev.iter_mut().chain([&mut self.shell]) {
            kill_process_group(Pid::from_child(child), Signal::KILL).ok();
            child.wait().ok();
        }
        // A killed node may still finish a call that creates a file, which fails the removal.
        let removals = std::iter::repeat_with(|| fs::remove_dir_all(self.dir.path()));
        if !removals.take(REMOVALS_MAX).any(|removed| removed.is_ok()) {
            println!("{} stays", self.dir.path().display());
        }
    }
}

/// Returns whether a command starts a cluster, and so needs a terminal of its own.
fn starts_dev(command: &str) -> bool {
    let changes_links = command.contains("--cut-off") || command.contains("--heal");
    command.starts_with("tetrarch dev") && !changes_links
}
