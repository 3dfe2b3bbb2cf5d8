//! A node with a full disk reports that and stops; the others serve; with free space it works
//! again. A leader without room transfers its groups, and a single node takes deletions that free the space.

use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;
use tetrarch_testkit::disk::Tmpfs;

use crate::support::cluster::{Cluster, Shape};
use crate::support::load::{Load, Plan};
use crate::support::seed::seeded;
use crate::support::wait::wait_until;
use crate::support::write_log::Reading;

/// Enough to start, not enough for what is written then.
const MIB_BEFORE: u64 = 28;
const MIB_AFTER: u64 = 1024;
/// Enough for the log of full memtables, but not for their checkpoint too.
const MIB_WITHOUT_CHECKPOINT: u64 = 140;

/// A cluster in which one node has a small disk.
struct SmallDisk {
    /// Fields are dropped in their order: the node must end before its file system is removed.
    cluster: Cluster,
    disk: Tmpfs,
    _dir: TempDir,
}

impl SmallDisk {
    /// Starts the cluster; returns `None` if this machine cannot mount the disk.
    async fn start(node: u64, mib: u64, shape: Shape) -> Option<Self> {
        let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
        let disk = Tmpfs::mount(dir.path(), "small", mib)?;
        let data_dirs = [(node, disk.at.join("data"))].into();
        let cluster = Cluster::start(&Shape { data_dirs, ..shape }).await;
        Some(Self { cluster, disk, _dir: dir })
    }
}

/// Returns the shape of a cluster with one group, whose log is as long as that of users.
fn one_group(founders: u64) -> Shape {
    let flags = vec!["--checkpoint-after-mib", "64"];
    Shape { flags, founders, groups: Some(1), ..Shape::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_stops_one_node_without_loss() {
    let mut rng = seeded();
    let shape = Shape { flags: vec!["--segment-mib", "9"], ..Shape::default() };
    let mut started = SmallDisk::start(2, MIB_BEFORE, shape).await;
    let Some(SmallDisk { cluster, disk, .. }) = &mut started else { return };
    cluster.wait_leaders_home(1).await;
    let plan = Plan { value_bytes: 10_000..60_000, ..Plan::spread(16) };
    let load = Load::start(&cluster.api, &cluster.all_urls(), &plan, &mut rng);
    load.progress(20).await;

    let node = cluster.node_mut(2);
    let status = node.wait_exit().await;
    assert!(!status.success() && status.code().is_some(), "{status}:\n{}", node.tail());
    let log = node.log();
    assert!(log.contains("the disk is full"), "the cause is not logged:\n{}", node.tail());
    load.progress(200).await;

    load.slow_down();
    disk.resize(MIB_AFTER);
    cluster.restart(2);
    cluster.wait_ready(2).await;
    cluster.wait_leaders_home(1).await;
    load.progress(100).await;
    let write_log = load.stop().await;
    write_log.check(&cluster.api, &cluster.all_urls(), Reading::Linearizable).await;
    write_log.check(&cluster.api, &cluster.urls(&[2]), Reading::OwnCopy).await;
}

/// Sets a key at node 1 to 100 kB; returns the text of a refusal.
async fn put(cluster: &Cluster, key: &str) -> Result<(), String> {
    let (api, url) = (&cluster.api, cluster.url(1));
    let request = api.request(Method::PUT, &format!("{url}/v1/ns/default/keys/{key}"));
    let request = request.header("request-timeout", "1s").body(vec![7; 100_000]);
    let answer = api.send(request).await.unwrap();
    if answer.status < 300 { Ok(()) } else { Err(answer.text()) }
}

/// Writes keys until the node takes only deletions; returns their number.
async fn fill(cluster: &Cluster) -> u64 {
    let mut keys = 0;
    loop {
        if let Err(refusal) = put(cluster, &format!("k/{keys}")).await {
            assert!(refusal.contains("takes only deletions"), "{keys} keys: {refusal}");
            return keys;
        }
        keys += 1;
    }
}

/// Deletes these keys, and waits until the node takes writes again.
async fn make_room(cluster: &Cluster) {
    let (api, url) = (&cluster.api, cluster.url(1));
    let request = api.request(Method::DELETE, &format!("{url}/v1/ns/default/keys?prefix=k/"));
    let answer = api.send(request.header("kv-confirm", "prefix")).await.unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    wait_until("the node takes writes again", async || put(cluster, "again").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_free_the_full_disk_of_a_single_node() {
    let flags = vec!["--segment-mib", "9", "--checkpoint-after-mib", "1"];
    let started =
        SmallDisk::start(1, 64, Shape { flags, groups: Some(2), ..Shape::one_node() }).await;
    let Some(SmallDisk { cluster, .. }) = &started else { return };
    let keys = fill(cluster).await;
    // The count moves in steps of a segment, 94 keys. A value is in the log, the rows and the history, which is dropped
    // only once a second: so the third segment may find no room, although up to five can fit.
    assert!(keys >= 2 * 94, "{keys} keys");
    make_room(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_room_for_its_rows_restarts_and_takes_deletions() {
    let mut started = SmallDisk::start(1, MIB_WITHOUT_CHECKPOINT, one_group(1)).await;
    let Some(SmallDisk { cluster, .. }) = &mut started else { return };
    let keys = fill(cluster).await;
    wait_until("the node logs the cause", async || {
        let node = cluster.node(1);
        let has_cause = node.log().contains("no room for the next checkpoint");
        has_cause.then_some(()).ok_or_else(|| node.tail())
    })
    .await;
    cluster.terminate(1).await;
    cluster.restart(1);
    cluster.wait_ready(1).await;
    for key in [0, keys - 1] {
        let url = format!("{}/v1/ns/default/keys/k/{key}", cluster.url(1));
        let answer = cluster.api.send(cluster.api.request(Method::GET, &url)).await.unwrap();
        assert_eq!((answer.status, answer.text().len()), (200, 100_000));
    }
    make_room(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: fills a disk of 600 MiB"]
async fn log_makes_room_for_the_keys_that_a_deletion_leaves() {
    let started = SmallDisk::start(1, 600, one_group(1)).await;
    let Some(SmallDisk { cluster, disk, .. }) = &started else { return };
    // These keys need more room than a full disk has left.
    for key in 0..1_000 {
        put(cluster, &format!("kept/{key}")).await.unwrap();
    }
    fill(cluster).await;
    make_room(cluster).await;
    wait_until("half of the disk is free", async || {
        let found = rustix::fs::statvfs(&disk.at).unwrap();
        let is_free = found.f_bavail > found.f_blocks / 2;
        is_free.then_some(()).ok_or_else(|| cluster.node(1).tail())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: replicates 64 MiB"]
async fn leader_without_room_for_its_rows_transfers_its_groups() {
    let started = SmallDisk::start(1, MIB_WITHOUT_CHECKPOINT, one_group(3)).await;
    let Some(SmallDisk { cluster, disk, .. }) = &started else { return };
    let view = cluster.wait_leaders_home(2).await;
    assert!(view.groups.iter().any(|group| group.leader == Some(1)), "{view:?}");
    let (api, url, mut keys) = (&cluster.api, cluster.url(2), 0);
    while !cluster.node(1).log().contains("no room for the next checkpoint") {
        assert!(keys < 10 * MIB_WITHOUT_CHECKPOINT, "{}", cluster.node(1).tail());
        api.put_surely(&url, format!("k/{keys}").as_bytes(), vec![7; 100_000].into()).await;
        keys += 1;
    }
    cluster
        .wait_view(2, "other nodes lead all groups", |view| {
            let is_done = view.groups.iter().all(|group| group.leader.is_some_and(|id| id != 1));
            is_done.then_some(()).ok_or_else(|| cluster.node(1).tail())
        })
        .await;
    // The node still runs, and forwards writes.
    api.put_surely(&cluster.url(1), b"again", "1".into()).await;

    disk.resize(MIB_AFTER);
    cluster.wait_leaders_home(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_expires_keys_and_purges_beside_an_overdue_lease() {
    let started = SmallDisk::start(1, MIB_WITHOUT_CHECKPOINT, one_group(1)).await;
    let Some(SmallDisk { cluster, .. }) = &started else { return };
    let (api, url) = (&cluster.api, cluster.url(1));
    let send = async |method: Method, path: &str, body: Value| {
        let request = api.request(method, &format!("{url}/v1{path}"));
        let request = request.header("request-timeout", "1s");
        api.send(if body.is_null() { request } else { request.json(&body) }).await.unwrap()
    };
    send(Method::POST, "/namespaces", json!({"name": "junk"})).await;
    let value = json!("x".repeat(250_000));
    for key in 0.. {
        // The newest lease ends before the key, and both only when the disk is full.
        send(Method::POST, "/leases", json!({"ttl": "3s"})).await;
        send(Method::PUT, "/ns/default/keys/session?ttl=4s", json!(1)).await;
        let answer = send(Method::PUT, &format!("/ns/junk/keys/{key}"), value.clone()).await;
        if answer.text().contains("takes only deletions") {
            break;
        }
        assert!(key < 4_000, "the disk does not fill: {}", answer.text());
    }
    wait_until("the key expires", async || {
        let answer = send(Method::GET, "/ns/default/keys/session", Value::Null).await;
        (answer.status == 404).then_some(()).ok_or_else(|| answer.text())
    })
    .await;
    let answer = send(Method::POST, "/ns/junk/txn", json!({"then": [{"delete": "0"}]})).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    put(cluster, "early").await.expect_err("the disk is still full");
    assert_eq!(send(Method::DELETE, "/namespaces/junk", Value::Null).await.status, 202);
    wait_until("the node takes writes again", async || put(cluster, "again").await).await;
}
