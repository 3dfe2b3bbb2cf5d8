//! The packages: built by their script from the binary under test, installed, started, killed, stopped
//! and removed, in a root directory of their own.
//!
//! That root is an overlay over the one of this machine: `dpkg` finds everything that it needs, and what
//! the package leaves behind is what the overlay has in the end. It needs root and the tools of Debian;
//! without them the test is left out. There is no systemd in it: the node is started with
//! the command line of the unit, and systemd only checks the unit.

mod chart;
mod contents;
mod defaults;
pub(crate) mod kubernetes;
mod production;
mod root;
mod service;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::api::Api;
use crate::support::command::{require_tool, tool};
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

/// Returns the first block of code after a heading of the pages on installing.
fn printed(heading: &str) -> &'static str {
    let pages = concat!(
        include_str!("../../docs/guides/install.md"),
        include_str!("../../docs/reference/packages.md")
    );
    let (_, section) = pages.split_once(&format!("\n## {heading}\n")).unwrap();
    section.split("```").nth(1).unwrap().split_once('\n').unwrap().1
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
#[ignore = "long: installs the Debian package in an overlay, as root"]
async fn debian_package_installs_serves_and_is_purged() {
    let Some(()) = require_tool("dpkg-deb", "dpkg") else { return };
    let Some(()) = require_tool("systemd-analyze", "systemd") else { return };
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let deb = build(dir.path()).1.expect("with dpkg-deb there is a Debian package");
    let Some(mut root) = Root::create(dir.path(), &deb) else { return };
    the_debian_package_serves(&root, &Api::new()).await;
    purge_empties_mounted_disks(&mut root);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: installs the tarball in an overlay, as root"]
async fn tarball_installs_as_printed() {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let Some(root) = Root::create(dir.path(), &build(dir.path()).0) else { return };
    root.run_printed(printed("Other systems with systemd"));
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

async fn the_debian_package_serves(root: &Root, api: &Api) {
    root.run_printed(printed("Debian and Ubuntu"));
    the_unit_is_valid(root);
    let conffiles = root.run("dpkg-query", &["--show", "--showformat=${Conffiles}", "tetrarch"]);
    assert_eq!(conffiles.unwrap(), "", "an upgrade would offer to replace the node's settings");
    let port = ports::free(1)[0];
    let server = Server::start(root.service(root::UNIT), port, api).await;
    let put = api.put(&server.url, b"kept", Bytes::from("yes")).await.unwrap();
    assert_eq!(put.status, 201, "{}", put.text());
    assert!(!server.end(Signal::KILL));

    let server = Server::start(root.service(root::UNIT), port, api).await;
    assert_eq!(api.get(&server.url, b"kept").await.unwrap().text(), "yes");
    assert!(server.end(Signal::TERM), "a node stops cleanly");

    root.run("dpkg", &["-r", "tetrarch"]).unwrap();
    let left = root.left();
    assert!(left.iter().any(|path| path.starts_with("var/lib/tetrarch/log/")), "{left:?}");
    assert!(left.contains(&"etc/tetrarch/tetrarch.toml".to_owned()), "{left:?}");
    assert!(!left.contains(&"usr/bin/tetrarch".to_owned()), "{left:?}");

    root.run("dpkg", &["-P", "tetrarch"]).unwrap();
    assert_eq!(root.left(), Vec::<String>::new());
    assert_eq!(root.users_left(), "");
}

fn purge_empties_mounted_disks(root: &mut Root) {
    let disks = ["var/lib/tetrarch", "var/lib/tetrarch/log"];
    for disk in disks {
        root.run("mkdir", &[disk]).unwrap();
        root.mount(&["-t", "tmpfs", "tmpfs"], disk);
        root.run("touch", &[&format!("{disk}/data")]).unwrap();
    }
    root.run_printed(printed("Debian and Ubuntu"));
    root.run("chown", &["-R", "tetrarch:", disks[0]]).unwrap();
    root.run("dpkg", &["-P", "tetrarch"]).unwrap();
    let left = root.run("find", &[disks[0], "-printf", "%p %U\n"]).unwrap();
    assert_eq!(left, disks.map(|disk| format!("{disk} 0\n")).concat());
    assert_eq!(root.users_left(), "");
}

fn the_unit_is_valid(root: &Root) {
    // It only warns of settings that it does not know, and also of other units.
    let check = format!("systemd-analyze verify --man=no {} 2>&1", root::UNIT);
    let said = root.run("sh", &["-c", &check]).unwrap();
    let problems: Vec<&str> = said.lines().filter(|line| line.contains("tetrarch")).collect();
    assert_eq!(problems, Vec::<&str>::new());
}
