//! No command treats a lost result as written, and none continues to write after its output was
//! closed.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{tetrarch, tetrarch_with};
use crate::support::node::binary;
use crate::support::ports;
use crate::support::wait::wait_until;

/// The command failed; a write certainly changed nothing.
const FAILED: i32 = 1;
/// The write took effect, but its result could not be written.
const APPLIED: i32 = 5;

/// Every command that prints a result, in an order in which each has what it needs, with the exit
/// code when the result cannot be written. The test replaces `URL`, `DIR` and `PORT`.
const COMMANDS: &[(&str, i32)] = &[
    ("--help", FAILED),
    ("--version", FAILED),
    ("kv --help", FAILED),
    ("help lock", FAILED),
    ("completions bash", FAILED),
    ("serve --print-config", FAILED),
    ("kv put --json k 1", APPLIED),
    ("kv get k", FAILED),
    ("kv get --json k", FAILED),
    ("kv patch --add 1 k", APPLIED),
    ("kv add k 1", APPLIED),
    ("kv scan", FAILED),
    ("kv scan --keys-only", FAILED),
    ("kv scan --json", FAILED),
    ("kv count", FAILED),
    ("kv watch --since start", FAILED),
    ("kv watch --initial --json", FAILED),
    ("kv txn DIR/txn", APPLIED),
    ("kv batch --json DIR/batch", APPLIED),
    ("kv import DIR/import --acked DIR/acked", APPLIED),
    ("kv export", FAILED),
    ("kv export --format tsv", FAILED),
    ("kv export --keys DIR/keys", FAILED),
    ("kv verify --acked DIR/acked", FAILED),
    ("kv delete --json k", APPLIED),
    ("kv delete --prefix --yes none", APPLIED),
    ("ns create --mode eventual --type set sets", APPLIED),
    ("ns create --mode eventual --type lww notes", APPLIED),
    ("kv set-add --ns sets s a", APPLIED),
    ("kv set-remove --ns sets s a", APPLIED),
    ("ns list", FAILED),
    ("ns get sets", FAILED),
    ("ns set --history 1m default", APPLIED),
    ("ns convergence --ns sets --json", FAILED),
    ("ns export sets -", FAILED),
    ("ns switch notes --to linearizable --check", FAILED),
    ("ns delete --yes sets", APPLIED),
    ("lease grant --ttl 60s", APPLIED),
    ("lock --get job", FAILED),
    ("limits", FAILED),
    ("cluster status", FAILED),
    ("cluster status --json --watch", FAILED),
    ("bench compare --plan", FAILED),
    ("bench kv --connections 1 --puts 0 --keys 10 --duration 100ms", FAILED),
    ("dev --nodes 1 --data-dir DIR/dev --base-port PORT", FAILED),
];

#[tokio::test(flavor = "multi_thread")]
async fn unwritable_output_fails_the_command() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("txn", r#"{"then": [{"put": "t", "value": "1"}]}"#),
        ("batch", r#"{"put": "b", "value": "1"}"#),
        ("import", r#"{"key": "i", "value": "1"}"#),
        ("keys", "i"),
    ] {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let (url, port) = (cluster.url(1), ports::free(1)[0].to_string());
    let mut wrong = Vec::new();
    for (line, code) in COMMANDS {
        let line = line.replace("DIR", &dir.path().display().to_string()).replace("PORT", &port);
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        let mut command = binary();
        command.args(line.split(' ')).env("TETRARCH_ENDPOINTS", &url);
        command.stdin(Stdio::null()).stdout(full).stderr(Stdio::piped());
        let run = move || command.output().unwrap();
        let ran = tokio::task::spawn_blocking(run).await.unwrap();
        let errors = String::from_utf8_lossy(&ran.stderr);
        if ran.status.code() != Some(*code) || !errors.contains("standard output cannot be written")
        {
            wrong.push(format!("{line}: {}, {errors}", ran.status));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_not_required_unless_the_token_was_printed() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    let require = ["auth", "require", "--endpoint", &url];
    let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    for output in [Stdio::from(full), Stdio::from(closed)] {
        let mut command = binary();
        command.args(require).stdin(Stdio::null()).stdout(output).stderr(Stdio::null());
        let status = tokio::process::Command::from(command).status().await.unwrap();
        assert_eq!(status.code(), Some(FAILED));
        assert!(tetrarch(&["kv", "put", "--endpoint", &url, "k", "v"]).await.success);
    }
    let variables = [("TETRARCH_TOKEN", tetrarch(&require).await.stdout.trim().to_owned())];
    let own = tetrarch_with(&variables, &["auth", "whoami", "--endpoint", &url]).await;
    assert_eq!(own.stdout.lines().next(), Some("admin"), "{}", own.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_ends_when_its_reader_is_gone() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    assert!(tetrarch(&["kv", "put", "--endpoint", &url, "k", "v"]).await.success);
    for line in ["kv watch --since start", "cluster status --watch"] {
        let mut child = binary()
            .args(line.split(' '))
            .args(["--endpoint", &url])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // After its first line, nothing is written any more that `kv watch` could print.
        let mut reader = BufReader::new(child.stdout.take().unwrap());
        reader.read_line(&mut String::new()).unwrap();
        drop(reader);
        let status = wait_until(&format!("`{line}` ends"), async || {
            child.try_wait().unwrap().ok_or_else(|| "it still runs".to_owned())
        })
        .await;
        let mut errors = String::new();
        child.stderr.take().unwrap().read_to_string(&mut errors).unwrap();
        assert!(status.success() && errors.is_empty(), "{line}: {status}, {errors}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_serves_although_its_log_cannot_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", ports::free(1)[0]);
    let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
    let mut command = tokio::process::Command::from(binary());
    command.args(["serve", "--listen", &address, "--data-dir"]).arg(dir.path());
    let mut node = command.stderr(full).kill_on_drop(true).spawn().unwrap();
    wait_until("the node takes a write", async || {
        assert_eq!(node.try_wait().unwrap(), None, "the node has ended");
        let put = tetrarch(&["kv", "put", "--endpoint", &address, "k", "v"]).await;
        if put.success { Ok(()) } else { Err(put.stderr) }
    })
    .await;
}
