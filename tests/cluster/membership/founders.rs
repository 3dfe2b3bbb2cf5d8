//! Founders create no cluster beside the members or backups of an existing one, and a directory that has never been in
//! a cluster follows the present settings.

use std::fs;
use std::path::Path;

use tempfile::TempDir;
use tetrarch::config::{Machine, RawSetting, Source, resolve};

use crate::membership::grow::wait_rest;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::node::Node;
use crate::support::ports;
use crate::support::wait::wait_until;

const FOUNDERS: [u64; 3] = [1, 2, 3];

/// The member that keeps its data directory.
const SURVIVOR: u64 = 4;

/// Returns a cluster of four nodes that all have the key `key`.
async fn four_nodes() -> Cluster {
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::default() }).await;
    cluster.api.put_surely(&cluster.url(1), b"key", "value".into()).await;
    cluster.join(SURVIVOR, 1, &["--reader"]);
    wait_rest(&cluster, &[1, 2, 3, SURVIVOR], 3).await;
    cluster
}

fn founders_flag(cluster: &Cluster) -> String {
    let founders = FOUNDERS.map(|id| format!("{id}={}", cluster.node(id).address()));
    format!("--founders={}", founders.join(","))
}

/// Kills the founders and deletes their directories.
fn lose_founders(cluster: &mut Cluster) {
    for id in FOUNDERS {
        cluster.kill(id);
        fs::remove_dir_all(&cluster.node(id).data_dir).unwrap();
    }
}

fn start_founders(cluster: &mut Cluster, flags: &[&str]) {
    let mut all = vec![founders_flag(cluster)];
    all.extend(flags.iter().map(|flag| (*flag).to_owned()));
    for id in FOUNDERS {
        cluster.node_mut(id).set_flags(all.clone());
        cluster.restart(id);
    }
}

async fn assert_refused(node: &mut Node, text: &str) {
    let status = node.wait_exit().await;
    let last = node.log().lines().last().unwrap_or_default().to_owned();
    assert!(status.code() == Some(1) && last.contains(text), "{status}:\n{}", node.tail());
}

/// Returns the id and its offset that the host `tetrarch-0` gets with this directory and `from-hostname+200`.
fn id_from_host_name(data_dir: &Path) -> (u64, u64) {
    let setting = |setting: &str, text: &str| RawSetting {
        setting: setting.to_owned(),
        text: text.to_owned(),
        source: Source::Flag,
    };
    let settings = [
        setting("data-dir", data_dir.to_str().unwrap()),
        setting("node", "from-hostname+200"),
        setting("join", "http://tetrarch-1:7101"),
    ];
    let machine = Machine { data_home: Err("none".into()), host_name: Some("tetrarch-0".into()) };
    let config = resolve(&settings, None, machine).unwrap();
    (config.node.0, config.node_offset)
}

/// Waits until `/readyz` of a node has this text; returns the body.
async fn wait_unready(cluster: &Cluster, url: &str, text: &str) -> String {
    wait_until(text, async || {
        let answer = cluster.api.get_path(url, "/readyz").await;
        let body = answer.map_err(|no_response| format!("{no_response:?}"))?.text();
        if body.contains(text) { Ok(body) } else { Err(body) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_founders_create_no_cluster_until_they_are_readmitted() {
    let mut cluster = four_nodes().await;
    lose_founders(&mut cluster);
    start_founders(&mut cluster, &["--founding-wait=1h"]);
    for id in FOUNDERS {
        assert_refused(cluster.node_mut(id), "is not the one that the cluster knows").await;
    }
    cluster.kill(SURVIVOR);
    start_founders(&mut cluster, &[]);
    for id in FOUNDERS {
        assert_refused(cluster.node_mut(id), "This directory creates no cluster").await;
        let ran = tetrarch(&["readmit", cluster.node(id).data_dir.to_str().unwrap()]).await;
        assert!(ran.success, "{}", ran.stderr);
    }
    start_founders(&mut cluster, &[]);
    cluster.wait_ready(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_knows_the_founders_under_other_ids_postpones_a_new_cluster() {
    let mut cluster = four_nodes().await;
    lose_founders(&mut cluster);
    let founders = FOUNDERS.map(|id| format!("{}={}", 100 + id, cluster.node(id).address()));
    for id in FOUNDERS {
        let flags =
            vec![format!("--founders={}", founders.join(",")), "--founding-wait=5s".to_owned()];
        cluster.node_mut(id).id = 100 + id;
        cluster.node_mut(id).set_flags(flags);
        cluster.restart(id);
    }
    wait_unready(&cluster, &cluster.url(1), "keep calling another node at its address").await;
    cluster.kill(SURVIVOR);
    cluster.wait_ready(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn probe_finds_a_member_that_cannot_call_and_the_advice_works() {
    let mut cluster = four_nodes().await;
    lose_founders(&mut cluster);
    // The survivor goes on calling the old addresses, as with stale DNS.
    for (id, port) in FOUNDERS.into_iter().zip(ports::free(FOUNDERS.len())) {
        cluster.node_mut(id).port = port;
    }
    let probe = format!("--founding-probe={}", cluster.url(SURVIVOR));
    cluster.kill(SURVIVOR);
    start_founders(&mut cluster, &[&probe]);
    wait_unready(&cluster, &cluster.url(1), "all nodes in `founding-probe` have answered").await;
    cluster.restart(SURVIVOR);
    assert_refused(cluster.node_mut(1), "is a member of cluster").await;
    cluster.kill(SURVIVOR);
    cluster.restart(1);
    assert_refused(cluster.node_mut(1), "This directory creates no cluster").await;

    // The recovered node runs at an address that `founders` gives to another node.
    cluster.kill(2);
    cluster.kill(3);
    let recovered = cluster.node(2).data_dir.clone();
    fs::remove_dir_all(&recovered).unwrap();
    let from = format!("--from={}", cluster.node(SURVIVOR).data_dir.display());
    let to = format!("--data-dir={}", recovered.display());
    let ran = tetrarch(&["recover", &from, &to, "--node=3", "--yes"]).await;
    assert!(ran.success, "{}", ran.stderr);
    let advertise = format!("--advertise={}", cluster.node(2).address());
    let flags = vec![founders_flag(&cluster), advertise];
    cluster.node_mut(2).id = 3;
    cluster.node_mut(2).set_flags(flags);
    cluster.restart(2);
    cluster.wait_ready(2).await;

    // The refused directory joins under a new id, and is a member from then on.
    let join = format!("--join={}", cluster.url(2));
    cluster.node_mut(1).id = 101;
    cluster.node_mut(1).set_flags(vec![join]);
    for _ in 0..2 {
        cluster.restart(1);
        cluster.wait_ready(1).await;
        assert_eq!(cluster.api.get(&cluster.url(1), b"key").await.unwrap().text(), "value");
        cluster.kill(1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn founders_create_no_cluster_beside_backups_and_the_advice_works() {
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::default() }).await;
    cluster.api.put_surely(&cluster.url(1), b"key", "value".into()).await;
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let old = root.path().join("old").display().to_string();
    let made = tetrarch(&["backup", "create", &old, "--endpoint", &cluster.url(1)]).await;
    assert!(made.success, "{}", made.stderr);
    lose_founders(&mut cluster);
    start_founders(&mut cluster, &["--backup-to", &old]);
    assert_refused(cluster.node_mut(1), "(backup-to) has backups").await;

    let port = ports::free(1)[0];
    let flags = [format!("--founders=1=127.0.0.1:{port}"), format!("--backup-to={old}")];
    let data_dir = root.path().join("single");
    let mut single = Node::new(1, port, &data_dir, root.path(), &flags);
    single.start();
    assert_refused(&mut single, "(backup-to) has backups").await;

    cluster.kill(2);
    cluster.kill(3);
    let new = root.path().join("new").display().to_string();
    start_founders(&mut cluster, &["--backup-to", &new]);
    cluster.wait_all_ready().await;
    let restored = tetrarch(&["backup", "restore", &old, "--endpoint", &cluster.url(1)]).await;
    assert!(restored.success, "{}", restored.stderr);
    assert_eq!(cluster.api.get(&cluster.url(1), b"key").await.unwrap().text(), "value");
}

#[tokio::test(flavor = "multi_thread")]
async fn founders_wait_for_a_backup_location_that_cannot_be_read() {
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::default() }).await;
    lose_founders(&mut cluster);
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let (link, unmounted) = (root.path().join("backups"), root.path().join("unmounted"));
    std::os::unix::fs::symlink(&unmounted, &link).unwrap();
    start_founders(&mut cluster, &["--backup-to", link.to_str().unwrap()]);
    wait_unready(&cluster, &cluster.url(1), "before it can use the backup location").await;
    fs::create_dir(&unmounted).unwrap();
    cluster.wait_all_ready().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_only_join_say_so_and_can_still_become_founders() {
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::default() }).await;
    lose_founders(&mut cluster);
    let join = format!("--join={}", cluster.all_urls().join(","));
    for id in FOUNDERS {
        cluster.node_mut(id).id = 100 + id;
    }
    start_founders(&mut cluster, &[&join]);
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let data_dir = root.path().join("data");
    let flags = [join.clone()];
    let mut fourth = Node::new(4, ports::free(1)[0], &data_dir, root.path(), &flags);
    fourth.start();
    for id in FOUNDERS {
        let body =
            wait_unready(&cluster, &cluster.url(id), "start all nodes that `founders`").await;
        assert!(!body.contains("knows no catalog"), "{body}");
    }
    for id in FOUNDERS {
        cluster.kill(id);
        cluster.node_mut(id).id = id;
    }
    assert_eq!(id_from_host_name(&cluster.node(1).data_dir), (201, 200));
    // A node that waits to join is no reason against a new cluster.
    let probe = format!("--founding-probe={}", fourth.url());
    start_founders(&mut cluster, &[&join, &probe]);
    cluster.wait_all_ready().await;
    assert_eq!(id_from_host_name(&cluster.node(1).data_dir).0, 1, "a member keeps its id");
    wait_until("the fourth node has joined", async || {
        let view = cluster.api.cluster(&cluster.url(1)).await.unwrap();
        let ids: Vec<u64> = view.nodes.iter().map(|node| node.id).collect();
        if ids == [1, 2, 3, 4] { Ok(()) } else { Err(format!("{ids:?}")) }
    })
    .await;
}
