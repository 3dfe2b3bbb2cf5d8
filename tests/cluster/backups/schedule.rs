//! A cluster makes backups by itself, also after the node that made them has died.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;
use tetrarch::client::{Client, ClientOptions};
use tetrarch::runtime::Env;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::node::binary;
use crate::support::wait::wait_until;

const MADE: &str = "made a scheduled backup";
const METRIC: &str = "\ntetrarch_backup_last_success_timestamp_seconds ";

/// Waits until one of these nodes has made further backups, and returns it.
async fn maker(cluster: &Cluster, among: &[u64]) -> u64 {
    let made = |id: u64| cluster.node(id).count_in_log(MADE);
    let before: Vec<usize> = among.iter().map(|id| made(*id)).collect();
    wait_until("a node has made two more backups", async || {
        let mut counts = among.iter().zip(&before);
        let found = counts.find(|(id, before)| made(**id) > **before + 1);
        found.map(|(id, _)| *id).ok_or_else(|| "none".to_owned())
    })
    .await
}

/// Returns the times of the backups in a directory, as their ids begin.
async fn backups(dir: &str) -> Vec<String> {
    let listed = tetrarch(&["backup", "list", "--json", dir]).await;
    let listed: Value = serde_json::from_str(&listed.stdout).unwrap();
    let backups = listed["backups"].as_array().unwrap().iter();
    backups.map(|backup| backup["id"].as_str().unwrap().to_owned()).collect()
}

/// Waits until nodes report a backup that is not older than `since`.
async fn wait_metric(cluster: &Cluster, nodes: &[u64], since: i64) {
    for node in nodes {
        wait_until(&format!("node {node} reports the newest backup"), async || {
            let answer = cluster.api.get_path(&cluster.url(*node), "/metrics").await;
            let text = answer.map_err(|no_response| format!("{no_response:?}"))?.text();
            let found = text.split_once(METRIC).and_then(|(_, rest)| rest.lines().next());
            match found.and_then(|number| number.parse::<i64>().ok()) {
                Some(found) if found >= since => Ok(()),
                other => Err(format!("{other:?}, not {since}")),
            }
        })
        .await;
    }
}

/// Returns when the newest manifest was written, in seconds since 1970.
fn newest(location: &Path) -> i64 {
    let manifests = std::fs::read_dir(location.join("backups")).unwrap();
    // The cluster removes old backups meanwhile.
    let written = manifests.filter_map(|entry| entry.unwrap().metadata().ok()?.modified().ok());
    let newest = written.max().unwrap().duration_since(std::time::UNIX_EPOCH).unwrap();
    // The time in its name is that of a moment before.
    i64::try_from(newest.as_secs()).unwrap() - 2
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_backups_continue_after_a_node_dies() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let token = root.path().join("token");
    let mut options = std::fs::OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(0o600).open(&token).unwrap();
    file.write_all(b"a-token-for-a-test-with-enough-characters").unwrap();
    let token: &'static str = token.display().to_string().leak();
    let location = root.path().join("backups");
    let dir: &'static str = location.display().to_string().leak();
    let mut flags = vec!["--backup-to", dir, "--backup-every", "2s", "--backup-keep", "3"];
    flags.extend(["--admin-token-file", token, "--backup-token-file", token]);
    flags.push("--open-metrics=true");
    let shape = Shape { flags, ..Shape::default() };
    let mut cluster = Cluster::start(&shape).await;
    let all = cluster.ids();
    let first = maker(&cluster, &all).await;
    wait_metric(&cluster, &all, newest(&location)).await;

    cluster.kill(first);
    let others: Vec<u64> = all.iter().copied().filter(|id| *id != first).collect();
    let second = maker(&cluster, &others).await;
    println!("  node {first} made the backups, then node {second}");
    wait_metric(&cluster, &others, newest(&location)).await;

    cluster.kill_all();
    let kept = backups(dir).await;
    assert!((3..=4).contains(&kept.len()), "three are kept, and one may be new: {kept:?}");
    let verified = tetrarch(&["backup", "verify", dir]).await;
    assert!(verified.success, "{verified:?}");
    let before = newest(&location);
    cluster.restart_all();
    cluster.wait_all_ready().await;
    wait_metric(&cluster, &all, before).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_backups_are_pruned_while_others_postpone_the_schedule() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir: &'static str = root.path().display().to_string().leak();
    let flags = vec!["--backup-to", dir, "--backup-every", "5s", "--backup-keep", "1"];
    let cluster = Cluster::start(&Shape { groups: Some(1), flags, ..Shape::one_node() }).await;
    wait_until("the node has pruned without a backup of its own", async || {
        let began = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed();
        let created = tetrarch(&["backup", "create", "--endpoint", &cluster.url(1), dir]).await;
        assert!(created.success, "{created:?}");
        // The node prunes after it has found a backup, and needs the lock of the directory for that.
        wait_metric(&cluster, &[1], began).await;
        let log = cluster.node(1).log();
        let pruned = log.matches("checked for old backups").count();
        if pruned > log.matches(MADE).count() { Ok(()) } else { Err(log) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_manual_backups_pushes_out_no_scheduled_one() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir: &'static str = root.path().display().to_string().leak();
    let flags = vec!["--backup-to", dir, "--backup-every", "4s", "--backup-keep", "4"];
    let cluster = Cluster::start(&Shape { groups: Some(1), flags, ..Shape::one_node() }).await;
    wait_pruned(&cluster).await;
    let first = backups(dir).await.remove(0);
    for _ in 0..4 {
        let created = tetrarch(&["backup", "create", "--endpoint", &cluster.url(1), dir]).await;
        assert!(created.success, "{created:?}");
    }
    let prunes = || cluster.node(1).count_in_log("checked for old backups");
    let before = prunes();
    wait_until("the node has cleaned up again", async || {
        if prunes() > before { Ok(()) } else { Err(cluster.node(1).tail()) }
    })
    .await;
    let kept = backups(dir).await;
    // On a slow machine its time may be over.
    let seconds = |id: &str| {
        [11, 13, 15].iter().fold(0, |sum, at| sum * 60 + id[*at..*at + 2].parse::<i64>().unwrap())
    };
    let age_s = (seconds(kept.last().unwrap()) - seconds(&first)).rem_euclid(86_400);
    assert!(kept.contains(&first) || age_s >= 16, "{first} is gone: {kept:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn prune_with_an_interval_keeps_all_backups_within_its_time() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir = root.path().display().to_string();
    let cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    let mut made = Vec::new();
    for _ in 0..3 {
        let created = tetrarch(&["backup", "create", "--endpoint", &cluster.url(1), &dir]).await;
        made.push(created.stdout.trim().to_owned());
    }
    let pruned = tetrarch(&["backup", "prune", "--keep", "1", "--every", "1h", &dir]).await;
    assert!(pruned.success, "{pruned:?}");
    assert_eq!(backups(&dir).await, made);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_scheduled_backup_is_logged() {
    // No cluster is created with such a location.
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    restart_with(&mut cluster, &["--backup-to", "/dev/null/backups", "--backup-every", "1s"]).await;
    wait_until("the error is logged", async || {
        let log = cluster.node(1).log();
        let is_there = log.contains("ERROR") && log.contains("a scheduled backup failed");
        if is_there { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
    wait_metric(&cluster, &[1], 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_serves_and_stops_while_its_backup_directory_hangs() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    // Opening a pipe blocks until it has a reader.
    let made = std::process::Command::new("mkfifo").arg(root.path().join("LOCK")).status();
    assert!(made.unwrap().success());
    let dir: &'static str = root.path().display().to_string().leak();
    let flags = vec!["--backup-to", dir, "--backup-every", "1s", "--worker-threads", "1"];
    let mut cluster = Cluster::start(&Shape { groups: Some(1), flags, ..Shape::one_node() }).await;
    wait_until("the node reports the directory", async || {
        let answer = cluster.api.get_path(&cluster.url(1), "/v1/cluster/overview").await;
        let text = answer.map_err(|no_response| format!("{no_response:?}"))?.text();
        let is_there = text.contains("backup_late") && text.contains("does not answer: check");
        if is_there { Ok(()) } else { Err(text) }
    })
    .await;
    cluster.terminate(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_neither_counts_nor_removes_older_backups() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir: &'static str = root.path().display().to_string().leak();
    let shape = Shape { groups: Some(1), ..Shape::one_node() };
    let old = Cluster::start(&shape).await;
    let made = tetrarch(&["backup", "create", "--endpoint", &old.url(1), dir]).await;
    assert!(made.success, "{made:?}");
    let mut new = Cluster::start(&shape).await;
    let flags = ["--backup-to", dir, "--backup-every", "24h", "--backup-keep", "1"];
    restart_with(&mut new, &flags).await;
    wait_pruned(&new).await;
    let ids = backups(dir).await;
    assert!(ids.len() == 2 && ids.iter().any(|id| id == made.stdout.trim()), "{ids:?}");
}

/// Waits until node 1 has made a backup, recorded it, and removed old ones.
async fn wait_pruned(cluster: &Cluster) {
    wait_until("the node has cleaned up", async || {
        let is_done = cluster.node(1).count_in_log("checked for old backups") > 0;
        if is_done { Ok(()) } else { Err(cluster.node(1).tail()) }
    })
    .await;
}

/// Restarts node 1 with other flags.
async fn restart_with(cluster: &mut Cluster, flags: &[&str]) {
    cluster.kill(1);
    cluster.node_mut(1).set_flags(flags.iter().map(|flag| (*flag).to_owned()).collect());
    cluster.restart(1);
    cluster.wait_ready(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_knows_a_scheduled_backup_without_the_place() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir: &'static str = root.path().display().to_string().leak();
    let flags = vec!["--backup-to", dir, "--backup-every", "24h", "--backup-keep", "1"];
    let mut cluster = Cluster::start(&Shape { groups: Some(1), flags, ..Shape::one_node() }).await;
    wait_pruned(&cluster).await;
    restart_with(&mut cluster, &[]).await;
    wait_metric(&cluster, &[1], newest(root.path())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_prune_keeps_the_source_of_an_unfinished_restore() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir = root.path().display().to_string();
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    let at = cluster.url(1);
    let create = async || tetrarch(&["backup", "create", "--endpoint", &at, &dir]).await.stdout;
    let (source, other) = (create().await.trim().to_owned(), create().await.trim().to_owned());
    assert_eq!(backups(&dir).await, [source.clone(), other.clone()]);
    let target = json!({
        "namespace": { "name": "copy" },
        "source": { "backup": source, "namespace": "default", "steps": 1 },
    });
    let begin = serde_json::from_value(json!({ "namespaces": [target] })).unwrap();
    let options =
        ClientOptions { endpoints: vec![at], timeout: Duration::from_secs(30), pinned: true };
    Client::new(options, &Env::system()).unwrap().begin_restore(&begin).await.unwrap();

    let flags = ["--backup-to", &dir, "--backup-every", "1s", "--backup-keep", "1"];
    restart_with(&mut cluster, &flags).await;
    wait_pruned(&cluster).await;
    cluster.kill(1);
    let ids = backups(&dir).await;
    assert!(ids.contains(&source) && !ids.contains(&other), "{ids:?}");
    let listed = tetrarch(&["backup", "list", &dir]).await;
    assert!(listed.stderr.contains("lacks the namespace copy, whose restore"), "{listed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_say_that_a_directory_hangs_and_end_on_a_signal() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    // Opening a pipe blocks until it has another end.
    let (lock, pipe) = (root.path().join("LOCK"), root.path().join("pipe"));
    assert!(std::process::Command::new("mkfifo").args([&lock, &pipe]).status().unwrap().success());
    let manifest = "backups/2026-01-01T000000.000Z-00ff-0123456789abcdef.json";
    std::fs::create_dir(root.path().join("backups")).unwrap();
    std::os::unix::fs::symlink(pipe, root.path().join(manifest)).unwrap();
    let hangs = async |args: &[&str], waits_to: &str| {
        let mut command = tokio::process::Command::from(binary());
        command.arg("backup").args(args).arg(root.path()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        let said = tokio::time::timeout(Duration::from_secs(60), lines.next_line()).await;
        let said = said.unwrap().unwrap().unwrap();
        assert!(
            said.contains(&format!("does not answer, and the command waits to {waits_to}")),
            "{said}"
        );
        let pid = Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        let ended = tokio::time::timeout(Duration::from_secs(60), child.wait()).await;
        assert!(!ended.unwrap().unwrap().success());
    };
    let read = format!("read {manifest}");
    tokio::join!(
        hangs(&["prune", "--keep", "1"], "lock it"),
        hangs(&["list"], &read),
        hangs(&["verify"], &read),
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for scheduled backups"]
async fn backup_directory_that_nodes_do_not_share_is_a_warning() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::default() }).await;
    cluster.kill_all();
    let home = |id: u64| root.path().join(id.to_string());
    for id in cluster.ids() {
        std::fs::create_dir(home(id)).unwrap();
        let node = cluster.node_mut(id);
        node.working_dir = Some(home(id));
        let flags = ["--backup-to", "/proc/self/cwd/backups", "--backup-every", "2s"];
        node.set_flags(flags.map(String::from).into());
    }
    cluster.restart_all();
    let wait_for = async |cluster: &Cluster, code: &str| {
        wait_until(code, async || {
            let answer = cluster.api.get_path(&cluster.url(1), "/v1/cluster/overview").await;
            let text = answer.map_err(|no_response| format!("{no_response:?}"))?.text();
            if text.contains(code) { Ok(()) } else { Err(text) }
        })
        .await;
    };
    wait_for(&cluster, "backup_not_shared").await;
    cluster.kill_all();
    for id in cluster.ids() {
        cluster.node_mut(id).working_dir = Some(home(1));
    }
    cluster.restart_all();
    maker(&cluster, &cluster.ids()).await;
    wait_for(&cluster, "backup_on_data_disk").await;
}
