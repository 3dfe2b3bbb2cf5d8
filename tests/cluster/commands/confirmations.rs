//! On a terminal, a change that cannot be undone asks first. A script is never asked.

use std::io::Write;
use std::process::{Command, Stdio};

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{require_tool, tetrarch};
use crate::support::node::binary_path;

/// Runs its arguments on a pseudo-terminal, on which it types its own input.
const ON_TERMINAL: &str =
    "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))";

const QUESTION: &str = "to continue:";

/// Runs a command on a terminal and types an answer; returns what the terminal shows, as an error if the command fails.
fn on_terminal(line: &str, answer: &str) -> Result<String, String> {
    let mut command: Command = tetrarch_testkit::server::command("python3");
    command.args(["-c", ON_TERMINAL]).arg(binary_path()).args(line.split(' '));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    // It stays open, since Python would end the terminal's input with its own.
    let mut input = child.stdin.take().unwrap();
    writeln!(input, "{answer}").unwrap();
    let output = child.wait_with_output().unwrap();
    let shown = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() { Ok(shown) } else { Err(shown) }
}

/// Runs a command as a script does; returns its output.
async fn in_script(line: &str) -> String {
    let ran = tetrarch(&line.split(' ').collect::<Vec<_>>()).await;
    assert!(ran.success && !ran.stderr.contains(QUESTION), "{line}: {ran:?}");
    ran.stdout
}

fn assert_declined(line: &str) {
    let shown = on_terminal(line, "no").expect_err(line);
    assert!(shown.contains(QUESTION) && shown.contains("nothing was changed"), "{line}: {shown}");
}

fn assert_confirmed(line: &str, answer: &str) {
    let shown = on_terminal(line, answer).unwrap();
    assert!(shown.contains(QUESTION), "{line}: {shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_is_asked_before_a_change_that_cannot_be_undone() {
    let Some(()) = require_tool("python3", "python3") else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    let at = |line: &str| format!("{line} --endpoint {}", cluster.url(1));
    for line in [
        "ns create orders --history 1h",
        "kv put --ns orders a 1",
        "auth set-user ann --no-roles",
        "cluster set --replicas 3",
    ] {
        in_script(&at(line)).await;
    }
    let state = async || {
        let mut state = Vec::new();
        for line in ["kv get --ns orders a", "cluster set", "auth show"] {
            state.push(in_script(&at(line)).await);
        }
        let namespace = in_script(&at("ns get orders --json")).await;
        assert!(namespace.contains(r#""history":"1h""#) && namespace.contains("linearizable"));
        state
    };
    let before = state().await;
    for line in [
        "ns switch orders --to eventual --type lww",
        "ns set orders --history 59m",
        "ns set orders --history 0",
        "ns delete orders",
        "kv delete --ns orders --prefix a",
        "cluster set --replicas 1",
        "cluster remove 1",
        "cluster replace 1 --with 2 --drop-writes",
        "cluster finalize",
        "auth delete-user ann",
        "auth open",
    ] {
        assert_declined(&at(line));
    }
    assert_eq!(state().await, before);

    for line in [
        "ns set orders --history 2h",
        "ns switch orders --to eventual --type lww --check",
        "cluster set --replicas 3",
    ] {
        let shown = on_terminal(&at(line), "no").unwrap();
        assert!(!shown.contains(QUESTION), "{line} loses nothing: {shown}");
    }
    assert_confirmed(&at("ns set orders --history 30m"), "yes");
    assert!(in_script(&at("ns get orders --json")).await.contains(r#""history":"30m""#));
    in_script(&at("ns set orders --history 0")).await;
    in_script(&at("cluster set --replicas 1")).await;
    in_script(&at("ns switch orders --to eventual --type lww --wait")).await;
    on_terminal(&at("ns delete orders"), "yes").unwrap_err();
    assert_confirmed(&at("ns delete orders"), "orders");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_is_asked_before_backups_are_pruned() {
    let Some(()) = require_tool("python3", "python3") else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    let directory = tempfile::tempdir().unwrap();
    let location = directory.path().display();
    for _ in 0..3 {
        in_script(&format!("backup create {location} --endpoint {}", cluster.url(1))).await;
    }
    let backups = || directory.path().join("backups").read_dir().unwrap().count();
    assert_declined(&format!("backup prune --keep 2 {location}"));
    assert_eq!(backups(), 3);
    assert_confirmed(&format!("backup prune --keep 2 {location}"), "yes");
    assert_eq!(backups(), 2);
    in_script(&format!("backup prune --keep 1 {location}")).await;
    assert_eq!(backups(), 1);
}
