//! Incremental checkpoints and history files at real nodes: damage, quotas, the space of deleted keys,
//! and prefetches.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use reqwest::Method;
use tetrarch::storage::disk::RealDisk;
use tetrarch::storage::{Disk, OpenMode};
use tetrarch_testkit::prerequisite;

use crate::support::api::Answer;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::digests;
use crate::support::load::{Load, Plan};
use crate::support::seed::seeded;
use crate::support::wait::wait_until;
use crate::support::write_log::Reading;

const SMALL_LOG: [&str; 4] = ["--segment-mib", "9", "--checkpoint-after-mib", "1"];
const REBUILT: &str = "the replica is rebuilt";

/// Returns the files of a group's checkpoint with this extension, the oldest first.
fn files(data_dir: &Path, group: u64, kind: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(data_dir.join(format!("checkpoints/g{group}")));
    let paths = entries.into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut paths: Vec<PathBuf> =
        paths.filter(|path| path.extension() == Some(kind.as_ref())).collect();
    paths.sort_by_key(|path| path.file_stem().unwrap().to_str().unwrap().parse::<u64>().unwrap());
    paths
}

fn flip(path: &Path, at: impl Fn(&[u8]) -> usize) {
    let mut bytes = std::fs::read(path).unwrap();
    let at = at(&bytes);
    bytes[at] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

/// Damages the files with the rows of a group. One that the node had only just created when it was killed is empty.
fn damage_rows(data_dir: &Path, group: u64) {
    let mut files = files(data_dir, group, "rows");
    files.retain(|file| file.metadata().unwrap().len() > 0);
    assert!(!files.is_empty(), "group {group} has no checkpoint");
    files.iter().for_each(|file| flip(file, |bytes| bytes.len() / 2));
}

async fn run(cluster: &Cluster, args: &[&str]) -> String {
    let ran = tetrarch(&[args, &["--endpoint", &cluster.url(1)]].concat()).await;
    assert!(ran.success, "{args:?}: {}", ran.stderr);
    ran.stdout
}

async fn send(cluster: &Cluster, method: Method, path: &str, body: Bytes) -> Answer {
    let request = cluster.api.request(method, &format!("{}/v1/ns/{path}", cluster.url(1)));
    cluster.api.send(request.body(body)).await.unwrap()
}

/// Makes the node write a checkpoint of group 1, as for a backup.
async fn checkpoint(cluster: &Cluster) {
    let rows = cluster.api.get_path(&cluster.url(1), "/v1/cluster/groups/1/rows").await;
    assert_eq!(rows.unwrap().status, 200);
}

async fn one_node() -> Cluster {
    let cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    let dir = &cluster.node(1).data_dir;
    wait_until("checkpoints are incremental", async || {
        cluster.api.put_surely(&cluster.url(1), b"first", "1".into()).await;
        checkpoint(&cluster).await;
        files(dir, 1, "rows").pop().ok_or_else(|| "there is no base".to_owned())
    })
    .await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_replicas_are_rebuilt_from_their_peers() {
    let mut cluster =
        Cluster::start(&Shape { flags: SMALL_LOG.to_vec(), ..Shape::default() }).await;
    let plan = Plan { value_bytes: 10_000..40_000, ..Plan::spread(8) };
    let load = Load::start(&cluster.api, &cluster.urls(&[1, 2]), &plan, &mut seeded());
    let dir = cluster.node(3).data_dir.clone();
    wait_until("each group has increments, and so a purged log", async || {
        let counts = [1, 2, 3].map(|group| files(&dir, group, "history").len());
        if counts.iter().all(|count| *count > 2) { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
    cluster.kill(3);
    damage_rows(&dir, 1);
    files(&dir, 2, "rows").iter().for_each(|file| std::fs::remove_file(file).unwrap());
    std::fs::remove_file(dir.join("checkpoints/g3/manifest")).unwrap();
    load.progress(50).await;
    load.slow_down();
    cluster.restart(3);
    cluster.wait_ready(3).await;
    cluster.wait_leaders_home(1).await;
    assert_eq!(cluster.node(3).count_in_log(REBUILT), 3, "{}", cluster.node(3).tail());
    load.progress(50).await;
    let write_log = load.stop().await;
    write_log.check(&cluster.api, &cluster.urls(&[3]), Reading::OwnCopy).await;
    digests::agree(&cluster).await;
    cluster.kill(1);
    write_log.check(&cluster.api, &cluster.urls(&[2, 3]), Reading::Linearizable).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_damaged_replicas_are_rebuilt_without_a_leader() {
    let shape = Shape { groups: Some(1), flags: SMALL_LOG.to_vec(), ..Shape::default() };
    let mut cluster = Cluster::start(&shape).await;
    let plan = Plan { value_bytes: 10_000..40_000, ..Plan::spread(8) };
    let load = Load::start(&cluster.api, &cluster.urls(&[1]), &plan, &mut seeded());
    let dirs = [2, 3].map(|node| cluster.node(node).data_dir.clone());
    wait_until("the group has increments, and so a purged log", async || {
        let counts = dirs.each_ref().map(|dir| files(dir, 1, "history").len());
        if counts.iter().all(|count| *count > 2) { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
    let write_log = load.stop().await;
    digests::agree(&cluster).await;
    for (node, dir) in [2, 3].into_iter().zip(&dirs) {
        cluster.kill(node);
        damage_rows(dir, 1);
    }
    [2, 3].into_iter().for_each(|node| cluster.restart(node));
    cluster.wait_leaders_home(1).await;
    write_log.check(&cluster.api, &cluster.urls(&[2, 3]), Reading::Linearizable).await;
    assert!([2, 3].iter().all(|node| cluster.node(*node).count_in_log(REBUILT) == 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_of_a_damaged_increment_returns_no_older_value() {
    let mut cluster = one_node().await;
    let keys: Vec<String> = (0..120).map(|number| format!("key-{number:03}")).collect();
    cluster.api.put_surely(&cluster.url(1), b"key-060-unchanged", "1".into()).await;
    for value in ["old", "new"] {
        for key in &keys {
            cluster.api.put_surely(&cluster.url(1), key.as_bytes(), value.repeat(20).into()).await;
        }
        checkpoint(&cluster).await;
    }
    cluster.kill(1);
    let damaged = cluster.node(1).data_dir.clone();
    let is_key = |bytes: &[u8]| bytes == b"key-060";
    flip(&files(&damaged, 1, "rows").pop().unwrap(), |bytes| {
        bytes.windows(7).position(is_key).unwrap()
    });
    cluster.restart(1);
    let status = cluster.node_mut(1).wait_exit().await;
    assert!(!status.success() && cluster.node(1).tail().contains("tetrarch recover"));
    let recover = async |new: &Path| {
        let (from, to) = (damaged.to_str().unwrap(), new.to_str().unwrap());
        tetrarch(&["recover", "--yes", "--from", from, "--data-dir", to]).await
    };
    // The earlier files and the log replace the increment.
    let ran = recover(&damaged.with_extension("whole")).await;
    assert!(ran.success && ran.stdout.contains("122 keys"), "{}{}", ran.stdout, ran.stderr);
    std::fs::remove_dir_all(damaged.join("log")).unwrap();
    let new = damaged.with_extension("new");
    let ran = recover(&new).await;
    assert!(ran.success && ran.stdout.contains("ARE LOST"), "{}{}", ran.stdout, ran.stderr);
    cluster.continue_with(1, &new);
    cluster.wait_ready(1).await;
    let unchanged = cluster.api.get(&cluster.url(1), b"key-060-unchanged").await.unwrap();
    assert_eq!(unchanged.text(), "1");
    let mut lost = Vec::new();
    for key in &keys {
        let answer = cluster.api.get(&cluster.url(1), key.as_bytes()).await.unwrap();
        assert!(answer.is_missing_key() || answer.text() == "new".repeat(20), "{key}");
        lost.extend(answer.is_missing_key().then_some(key.as_str()));
    }
    assert!(lost.contains(&"key-060") && lost.len() < keys.len() / 2, "{lost:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn history_counts_for_the_quota() {
    let cluster = one_node().await;
    run(&cluster, &["ns", "create", "small", "--quota", "1000000", "--history", "1h"]).await;
    let put = async |key: &str| {
        send(&cluster, Method::PUT, &format!("small/keys/{key}"), vec![7; 200_000].into()).await
    };
    assert_eq!(put("other").await.status, 201);
    let refusal = wait_until("an overwrite is refused", async || match put("same").await {
        answer if answer.status == 507 => Ok(answer.text()),
        answer => Err(answer.text()),
    })
    .await;
    assert!(refusal.contains("the old values in its history"), "{refusal}");
    let described = cluster.api.get_path(&cluster.url(1), "/v1/namespaces/small").await.unwrap();
    assert!(described.text().contains("history_bytes"), "{}", described.text());
    checkpoint(&cluster).await;
    assert_eq!(put("same").await.status, 507);
    assert!(send(&cluster, Method::DELETE, "small/keys/other", Bytes::new()).await.status < 300);
    run(&cluster, &["ns", "set", "small", "--history", "1s"]).await;
    wait_until("the history has passed", async || match put("same").await {
        answer if answer.status < 300 => Ok(()),
        answer => Err(answer.text()),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_namespace_frees_its_checkpoints() {
    let cluster = one_node().await;
    run(&cluster, &["ns", "create", "large", "--history", "0s"]).await;
    for key in 0..20 {
        let path = format!("large/keys/{key}");
        assert_eq!(send(&cluster, Method::PUT, &path, vec![7; 100_000].into()).await.status, 201);
    }
    checkpoint(&cluster).await;
    let bytes = || {
        let rows = files(&cluster.node(1).data_dir, 1, "rows");
        rows.iter().filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>()
    };
    assert!(bytes() > 2_000_000);
    run(&cluster, &["ns", "delete", "large", "--yes"]).await;
    wait_until("the space is free", async || {
        if bytes() < 100_000 { Ok(()) } else { Err(format!("{} bytes", bytes())) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_prefetched_when_the_page_cache_lacks_its_rows() {
    let cluster = one_node().await;
    let dir = &cluster.node(1).data_dir;
    let stat = std::process::Command::new("stat").args(["-f", "-c", "%T"]).arg(dir).output();
    let found = match String::from_utf8(stat.unwrap().stdout).unwrap().trim() {
        "ext2/ext3" | "xfs" | "btrfs" => Ok(()),
        other => Err(format!("TMPDIR is on {other:?}")),
    };
    if prerequisite("a file system that tells what the page cache has", found).is_none() {
        return;
    }
    let write = async || {
        let lines: String =
            (0..20).map(|n| format!(r#"{{"put":"k{n}","value":"v"}}"#) + "\n").collect();
        let answer = send(&cluster, Method::POST, "default/batch", lines.into()).await;
        assert!(answer.text().contains(r#""failed":0"#), "{}", answer.text());
    };
    write().await;
    checkpoint(&cluster).await;
    let disk = RealDisk::new(dir).unwrap();
    // A probe that misses starts a read, which a fast disk may finish before the probe returns.
    wait_until("a batch is prefetched", async || {
        for file in files(dir, 1, "rows") {
            let file = disk.open(file.strip_prefix(dir).unwrap(), OpenMode::Read);
            file.unwrap().forget().unwrap();
        }
        write().await;
        let text = cluster.api.get_path(&cluster.url(1), "/metrics").await.unwrap().text();
        let count =
            text.lines().find_map(|line| line.strip_prefix("tetrarch_state_prefetches_total "));
        if count.unwrap() == "0" { Err("no prefetch".to_owned()) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: writes more history than the memory holds"]
async fn writes_elsewhere_and_a_crash_end_no_history() {
    let mut cluster = one_node().await;
    run(&cluster, &["ns", "create", "kept", "--history", "1h"]).await;
    for value in ["first value", "second value"] {
        assert!(send(&cluster, Method::PUT, "kept/keys/k", value.into()).await.status < 300);
    }
    for _ in 0..300 {
        cluster.api.put_surely(&cluster.url(1), b"busy", vec![7; 1_000_000].into()).await;
    }
    cluster.kill(1);
    cluster.restart(1);
    cluster.wait_ready(1).await;
    let watch = format!("{}/v1/ns/kept/watch?key=k&since=start", cluster.url(1));
    let answer =
        cluster.api.send(cluster.api.request(Method::GET, &watch).header("prefer", "wait=5")).await;
    let events = answer.unwrap().text();
    assert!(events.contains("first value") && events.contains("second value"), "{events}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: all parts of the measurement of storage, at a hundredth of their size"]
async fn bench_growth_measures_storage() {
    let dir = tempfile::TempDir::with_prefix("tetrarch-test-").unwrap();
    let data = dir.path().to_str().unwrap();
    let ran =
        tetrarch(&["bench", "growth", "--storage", "--quick", "--json", "--data", data]).await;
    assert!(ran.success, "{}", ran.stderr);
    let report: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
    for part in ["writes", "keys", "keyed", "deletion"] {
        let mut figures = report["figures"].as_array().unwrap().iter();
        assert!(
            figures.any(|figure| figure["part"] == part && figure["value"].as_f64() > Some(0.0)),
            "{report}"
        );
    }
    let figures = report["figures"].as_array().unwrap().iter();
    let compared =
        figures.filter(|figure| figure["what"].as_str().unwrap().contains("fewest keys"));
    assert_eq!(
        compared.filter(|figure| figure["value"].as_f64() > Some(0.0)).count(),
        2,
        "{report}"
    );
}
