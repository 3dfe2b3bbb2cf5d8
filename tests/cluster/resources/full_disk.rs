//! A node with a full disk reports that and falls behind; the others serve; with free space it works
//! again, without a restart. A leader without room transfers its groups, and a single node takes deletions that free the space.

use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;
use tetrarch_testkit::disk::Tmpfs;

use crate::keys::transactions::run;
use crate::membership::replace::state_is;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch_with;
use crate::support::load::{Load, Plan};
use crate::support::seed::seeded;
use crate::support::wait::wait_until;
use crate::support::write_log::Reading;

/// Enough to start, not enough for what is written then.
const MIB_BEFORE: u64 = 32;
const MIB_AFTER: u64 = 1024;
/// Too little for full memtables with their log and their checkpoint.
const MIB_WITHOUT_CHECKPOINT: u64 = 140;

/// The keys of 100 kB that fit on each disk that is filled, beside three segments and a second copy of a group.
const KEYS_MIN: u64 = 200;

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
#[ignore = "long: the simulator has `scenarios::full_disks`"]
async fn node_with_a_full_disk_catches_up_without_a_restart() {
    let mut rng = seeded();
    let shape = Shape { flags: vec!["--segment-mib", "9"], ..Shape::default() };
    let started = SmallDisk::start(2, MIB_BEFORE, shape).await;
    let Some(SmallDisk { cluster, disk, .. }) = &started else { return };
    cluster.wait_leaders_home(1).await;
    let plan = Plan { value_bytes: 10_000..60_000, ..Plan::spread(16) };
    let load = Load::start(&cluster.api, &cluster.all_urls(), &plan, &mut rng);
    load.progress(20).await;

    wait_until("the node takes no more entries", async || {
        let url = format!("{}/v1/cluster/overview", cluster.url(1));
        let text = cluster.api.send(cluster.api.request(Method::GET, &url)).await.unwrap().text();
        text.contains("its reserve is used up").then_some(()).ok_or_else(|| cluster.node(2).tail())
    })
    .await;
    load.progress(200).await;

    load.slow_down();
    disk.resize(MIB_AFTER);
    cluster.wait_leaders_home(1).await;
    load.progress(100).await;
    let write_log = load.stop().await;
    write_log.check(&cluster.api, &cluster.all_urls(), Reading::Linearizable).await;
    write_log.check(&cluster.api, &cluster.urls(&[2]), Reading::OwnCopy).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exhausted_follower_is_named_and_can_be_replaced() {
    let shape = Shape { flags: vec!["--segment-mib", "9"], ..one_group(3) };
    let mut started = SmallDisk::start(2, MIB_BEFORE, shape).await;
    let Some(SmallDisk { cluster, .. }) = &mut started else { return };
    let url = cluster.url(1);
    for key in 0..MIB_BEFORE + 8 {
        let value = vec![7; 1 << 20].into();
        cluster.api.put_surely(&url, format!("k/{key}").as_bytes(), value).await;
    }
    make_capacity(cluster).await;
    wait_for(cluster, "/cluster/overview", |_, all| {
        let text = all.to_string();
        text.contains("The disk of node 2 is exhausted") && text.contains("cluster replace 2")
    })
    .await;

    cluster.join(4, 1, &[]);
    cluster.wait_view(1, "node 4 is known", |view| state_is(view, 4, "joining")).await;
    run(&["cluster", "replace", "2", "--with", "4", "--endpoint", &url]).await;
    cluster.wait_view(1, "node 2 is removed", |view| state_is(view, 2, "removed")).await;
    // The new node counts for the majority.
    cluster.kill(3);
    wait_for(cluster, "/ns/default/keys?fields=count", |_, found| found["count"] == 1).await;
}

/// Sets a key at node 1 to 100 kB; returns the text of a refusal.
async fn put(cluster: &Cluster, key: &str) -> Result<(), String> {
    let (api, url) = (&cluster.api, cluster.url(1));
    let request = api.request(Method::PUT, &format!("{url}/v1/ns/default/keys/{key}"));
    let request = request.header("request-timeout", "1s").body(vec![7; 100_000]);
    let answer = api.send(request).await.unwrap();
    if answer.status < 300 { Ok(()) } else { Err(answer.text()) }
}

/// Writes keys until the node takes only deletions; returns their number. The first ones must fit, if need be after
/// the log and the history have made room.
async fn fill(cluster: &Cluster) -> u64 {
    for key in 0..KEYS_MIN {
        wait_until("the key has room", async || put(cluster, &format!("k/{key}")).await).await;
    }
    let mut keys = KEYS_MIN;
    loop {
        if let Err(refusal) = put(cluster, &format!("k/{keys}")).await {
            assert!(refusal.contains("takes only deletions"), "{keys} keys: {refusal}");
            return keys;
        }
        keys += 1;
    }
}

/// Deletes these keys, and waits until the node takes writes again.
async fn make_capacity(cluster: &Cluster) {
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
    fill(cluster).await;
    make_capacity(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_capacity_for_its_rows_restarts_and_takes_deletions() {
    let mut started = SmallDisk::start(1, MIB_WITHOUT_CHECKPOINT, one_group(1)).await;
    let Some(SmallDisk { cluster, .. }) = &mut started else { return };
    let keys = fill(cluster).await;
    wait_until("the node logs the cause", async || {
        let node = cluster.node(1);
        let has_cause = node.log().contains("the disk is full");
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
    make_capacity(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: fills a disk of 600 MiB"]
async fn log_makes_capacity_for_the_keys_that_a_deletion_leaves() {
    let started = SmallDisk::start(1, 600, one_group(1)).await;
    let Some(SmallDisk { cluster, disk, .. }) = &started else { return };
    // These keys need more room than a full disk has left.
    for key in 0..1_000 {
        put(cluster, &format!("kept/{key}")).await.unwrap();
    }
    fill(cluster).await;
    make_capacity(cluster).await;
    wait_until("half of the disk is free", async || {
        // The history of the deletion may take the log's room. It is dropped early only when writes need the space.
        put(cluster, "again").await?;
        let found = rustix::fs::statvfs(&disk.at).unwrap();
        let is_free = found.f_bavail > found.f_blocks / 2;
        is_free.then_some(()).ok_or_else(|| cluster.node(1).tail())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: replicates 64 MiB"]
async fn leader_without_capacity_for_its_rows_transfers_its_groups() {
    let started = SmallDisk::start(1, MIB_WITHOUT_CHECKPOINT, one_group(3)).await;
    let Some(SmallDisk { cluster, disk, .. }) = &started else { return };
    let view = cluster.wait_leaders_home(2).await;
    assert!(view.groups.iter().any(|group| group.leader == Some(1)), "{view:?}");
    let (api, url, mut keys) = (&cluster.api, cluster.url(2), 0);
    while !cluster.node(1).log().contains("the disk is full") {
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

/// Sends a request to node 1; returns the status and the body.
async fn send(cluster: &Cluster, method: Method, path: &str, body: Value) -> (u16, Value) {
    let request = cluster.api.request(method, &format!("{}/v1{path}", cluster.url(1)));
    let request = if body.is_null() { request } else { request.json(&body) };
    let answer = cluster.api.send(request).await.unwrap();
    (answer.status, serde_json::from_str(&answer.text()).unwrap_or_default())
}

async fn succeed(cluster: &Cluster, method: Method, path: &str, body: Value) -> Value {
    let (status, body) = send(cluster, method, path, body).await;
    assert!(status < 300, "{path}: {body}");
    body
}

async fn wait_for(cluster: &Cluster, path: &str, holds: impl Fn(u16, &Value) -> bool) {
    wait_until(path, async || {
        let (status, body) = send(cluster, Method::GET, path, Value::Null).await;
        holds(status, &body).then_some(()).ok_or_else(|| body.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: the simulator has `scenarios::full_disks`"]
async fn full_disk_recovers_beside_ttls_locks_history_and_a_resharding() {
    let flags = vec!["--segment-mib", "9"];
    let started = SmallDisk::start(1, 72, Shape { flags, ..one_group(1) }).await;
    let Some(SmallDisk { cluster, disk, .. }) = &started else { return };
    let post = async |path: &str, body| succeed(cluster, Method::POST, path, body).await;
    let set = async |path: &str, body| succeed(cluster, Method::PUT, path, body).await;
    let delete = async |path: &str| succeed(cluster, Method::DELETE, path, Value::Null).await;
    post("/namespaces", json!({"name": "audit", "history": "24h"})).await;
    post("/namespaces", json!({"name": "carts", "mode": "eventual", "type": "lww"})).await;
    set("/ns/carts/keys/cart", json!(1)).await;
    let lease = post("/leases", json!({"ttl": "1h"})).await["id"].take();
    let token = post("/ns/audit/locks/job", json!({"lease": lease})).await["token"].take();
    fill(cluster).await;
    // The log and the history give some space back, so only a smaller disk surely stays full.
    disk.resize(90);
    wait_until("a write has room", async || put(cluster, "k/last").await).await;
    set("/ns/audit/keys/session?ttl=3s", json!(1)).await;
    let abandoned = post("/leases", json!({"ttl": "3s"})).await["id"].take();
    wait_until("the files fit on the smaller disk", async || {
        let found = rustix::fs::statvfs(&disk.at).unwrap();
        let mib = ((found.f_blocks - found.f_bavail) * found.f_frsize) >> 20;
        (mib < 55).then_some(()).ok_or_else(|| format!("{mib} MiB are used"))
    })
    .await;
    disk.resize(62);
    wait_for(cluster, "/cluster/overview", |_, all| {
        all["disks"][0]["available_bytes"] == 0 && all["health"] == "critical"
    })
    .await;

    set("/cluster/resharding", json!({"groups": 2})).await;
    wait_for(cluster, "/ns/audit/keys/session", |status, _| status == 404).await;
    wait_for(cluster, &format!("/leases/{}", abandoned.as_str().unwrap()), |status, _| {
        status == 404
    })
    .await;
    post(&format!("/leases/{}/renew", lease.as_str().unwrap()), Value::Null).await;
    delete(&format!("/ns/audit/locks/job?token={token}")).await;
    delete("/ns/carts/keys/cart").await;
    post("/ns/default/txn", json!({"then": [{"delete": "k/0"}]})).await;
    let (place, url) = (TempDir::with_prefix("tetrarch-test-").unwrap(), cluster.url(1));
    let backup = tetrarch_with(
        &Vec::new(),
        &["backup", "create", place.path().to_str().unwrap(), "--endpoint", &url],
    )
    .await;
    assert!(backup.success, "{backup:?}");
    assert_eq!(send(cluster, Method::PUT, "/ns/carts/keys/cart", json!(2)).await.0, 503);
    put(cluster, "early").await.expect_err("the disk is still full");
    wait_for(cluster, "/cluster/resharding", |_, view| view["state"] == "waiting").await;

    make_capacity(cluster).await;
    // No history is given up for a copy.
    disk.resize(90);
    wait_for(cluster, "/cluster/resharding", |_, view| view["groups"] == 2).await;
    set("/ns/carts/keys/cart", json!(3)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_backup_leaves_the_last_capacity_to_writes() {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let Some(disk) = Tmpfs::mount(dir.path(), "small", 40) else { return };
    let place = disk.at.join("backups").display().to_string().leak();
    let flags = vec!["--segment-mib", "9", "--backup-to", place, "--backup-every", "1s"];
    let data_dirs = [(1, disk.at.join("data"))].into();
    let cluster = Cluster::start(&Shape { flags, data_dirs, ..one_group(1) }).await;
    let logs = async |text: &str| {
        let node = cluster.node(1);
        wait_until(text, async || {
            node.log().contains(text).then_some(()).ok_or_else(|| node.tail())
        })
        .await;
    };
    logs("the node needs the rest of that disk").await;
    logs("cleaned up after a failed backup").await;
    wait_until("a write has room", async || put(&cluster, "key").await).await;
    disk.resize(MIB_AFTER);
    logs("made a scheduled backup").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lack_of_inodes_warns_first_and_is_critical_when_writes_fail() {
    let started =
        SmallDisk::start(1, MIB_AFTER, Shape { flags: vec!["--segment-mib", "9"], ..one_group(1) })
            .await;
    let Some(SmallDisk { cluster, disk, .. }) = &started else { return };
    let create = |name: u64| std::fs::File::create(disk.at.join(name.to_string()));
    let reports = async |health: &str| {
        wait_for(cluster, "/cluster/overview", |_, all| {
            all["health"] == health && all.to_string().contains("out of inodes")
        })
        .await;
    };
    disk.remount("nr_inodes=2000");
    (0..1_800).for_each(|name| drop(create(name).unwrap()));
    reports("warning").await;
    let mut names = 1_800..;
    while names.any(|name| create(name).is_err()) && put(cluster, "k").await.is_ok() {
        assert!(names.start < 10_000, "writes need no inode");
    }
    reports("critical").await;
    disk.remount("nr_inodes=9000");
    wait_until("the node takes writes again", async || put(cluster, "k").await).await;
}
