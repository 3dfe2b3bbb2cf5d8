//! The packages: built by their script from the binary under test, installed, started, killed, stopped
//! and removed, in a root directory of their own.
//!
//! That root is an overlay over the one of this machine: `dpkg` finds everything that it needs, and what
//! the package leaves behind is what the overlay has in the end. It needs root and the tools of Debian;
//! without them the test is left out. There is no systemd in it: the node is started with
//! the command line of the unit, and systemd only checks the unit.

mod chart;
mod contents;
mod debian;
mod defaults;
pub(crate) mod kubernetes;
mod production;
mod root;
mod service;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::api::Api;
use crate::support::command::tool;
use crate::support::node::binary_path;
use crate::support::ports;
use crate::support::wait::wait_until;
use root::Root;

/// Builds the packages; returns the tarball and, where there is `dpkg-deb`, the Debian package.
fn build(out: &Path) -> (PathBuf, Option<PathBuf>) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/src/packaging/build.sh");
    let binary = binary_path();
    let binary = binary.to_str().unwrap();
    let out_dir = out.to_str().unwrap();
    let moment = "SOURCE_DATE_EPOCH=1700000000";
    let args = [moment, "bash", script, "--quick", "--binary", binary, "--out", out_dir];
    let printed = tool("env", &args).unwrap();
    let file = |end: &str| printed.lines().find(|line| line.ends_with(end)).map(PathBuf::from);
    (file(".tar.gz").expect("there is always a tarball"), file(".deb"))
}

const INSTALL_PAGE: &str = include_str!("../../docs/guides/install.md");

/// Returns the first block of code in this language after a heading of the install page.
fn printed(heading: &str, language: &str) -> &'static str {
    let (_, section) = INSTALL_PAGE.split_once(&format!("\n## {heading}\n")).unwrap();
    let (_, block) = section.split_once(&format!("```{language}\n")).unwrap();
    block.split_once("```").unwrap().0
}

/// A node that a package has installed.
struct Server {
    child: Child,
    url: String,
}

impl Server {
    /// Starts a command that serves, and waits until the node is ready.
    async fn start(mut command: Command, port: u16, api: &Api) -> Self {
        let address = format!("127.0.0.1:{port}");
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("TETRARCH_") {
                command.env_remove(name);
            }
        }
        command.args(["--listen", &address]).stdin(Stdio::null());
        let mut server = Self { child: command.spawn().unwrap(), url: format!("http://{address}") };
        server.wait_ready(api).await;
        server
    }

    async fn wait_ready(&mut self, api: &Api) {
        wait_until("the node is ready", async || {
            if let Some(status) = self.child.try_wait().unwrap() {
                panic!("the node has ended with {status}");
            }
            match api.get_path(&self.url, "/readyz").await {
                Ok(answer) if answer.status == 200 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }

    /// Ends the process with a signal; returns whether it ended with exit code 0.
    fn end(mut self, signal: Signal) -> bool {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).unwrap();
        self.child.wait().unwrap().success()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Ended already, or the test has failed.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tarball_has_a_server_that_starts() {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let (tarball, _) = build(dir.path());
    the_tarball_serves(&tarball, dir.path(), &Api::new()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: installs the tarball in an overlay, as root"]
async fn tarball_installs_as_printed() {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let Some(root) = Root::create(dir.path(), &build(dir.path()).0) else { return };
    root.run_printed(printed("Other systems with systemd", "sh"));
    // systemd does this for `StateDirectory`.
    root.run("install", &["-d", "-o", "tetrarch", "/var/lib/tetrarch"]).unwrap();
    let service = root.service("/etc/systemd/system/tetrarch.service");
    let server = Server::start(service, ports::free(1)[0], &Api::new()).await;
    assert!(server.end(Signal::TERM), "a node stops cleanly");
}

async fn the_tarball_serves(tarball: &Path, dir: &Path, api: &Api) {
    tool("tar", &["-xzf", tarball.to_str().unwrap(), "-C", dir.to_str().unwrap()]).unwrap();
    let name = tarball.file_name().unwrap().to_str().unwrap().trim_end_matches(".tar.gz");
    let unpacked = dir.join(name);
    for file in ["LICENSE", "tetrarch.service", "completions/tetrarch.bash"] {
        assert!(fs::metadata(unpacked.join(file)).unwrap().len() > 100, "{file}");
    }
    contents::assert_complete(&unpacked, &unpacked);
    let mut command = Command::new(unpacked.join("tetrarch"));
    command.args(["serve", "--config"]).arg(unpacked.join("tetrarch.toml"));
    command.arg("--data-dir").arg(dir.join("data"));
    let server = Server::start(command, ports::free(1)[0], api).await;
    for path in kubernetes::probe_paths() {
        let answer = api.get_path(&server.url, &path).await.unwrap();
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    }
    assert!(server.end(Signal::TERM), "a node stops cleanly");
}
