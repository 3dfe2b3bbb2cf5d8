//! A node as a service: the settings file of the manual, its addresses, its signals and its exit codes.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;

use bytes::Bytes;
use rustix::process::Signal;
use tempfile::TempDir;
use tetrarch_testkit::prerequisite;

use super::{Server, printed};
use crate::support::api::Api;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::node::binary;
use crate::support::ports;
use crate::support::wait::wait_until;

/// Returns the words of a setting of the unit.
fn unit(key: &str) -> Vec<&'static str> {
    let mut lines = include_str!("../../src/packaging/tetrarch.service").lines();
    lines.find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).unwrap().split(' ').collect()
}

/// Returns the flags of the unit after `tetrarch serve --config FILE`.
fn unit_flags() -> Vec<&'static str> {
    unit("ExecStart").split_off(4)
}

fn assert_not_restarted(code: Option<i32>) {
    let code = code.unwrap().to_string();
    assert!(unit("RestartPreventExitStatus").contains(&code.as_str()), "the exit code is {code}");
}

/// Starts a node as the unit does, with these settings. Its log is `PORT.log`.
fn spawn(dir: &Path, port: u16, settings: &str) -> Server {
    let file = dir.join(format!("{port}.toml"));
    fs::write(&file, settings).unwrap();
    let mut command = binary();
    command.args(["serve", "--config"]).arg(&file).args(unit_flags());
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(File::create(file.with_extension("log")).unwrap());
    Server { child: command.spawn().unwrap(), url: format!("http://127.0.0.1:{port}") }
}

async fn exit_code(mut server: Server) -> Option<i32> {
    let ended = async || server.child.try_wait().unwrap().ok_or_else(|| "it runs".to_owned());
    wait_until("the node ends", ended).await.code()
}

/// Returns the settings file of the manual for one of three nodes on this machine, but for an open cluster.
fn printed_settings(dir: &Path, ports: &[u16], node: usize) -> String {
    let mut text =
        printed("Set up a cluster", "toml").replace("cluster_secret_file", "insecure = true\n#");
    for (index, port) in ports.iter().enumerate() {
        text = text.replace(&format!("10.0.0.{}:7101", index + 1), &format!("127.0.0.1:{port}"));
    }
    text.replace("node = 1", &format!("node = {node}"))
        .replace("0.0.0.0:7101", &format!("0.0.0.0:{}", ports[node - 1]))
        .replace("/var/lib/tetrarch", dir.join(node.to_string()).to_str().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_settings_found_a_cluster_and_founders_can_be_removed() {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let (dir, ports, api) = (dir.path(), ports::free(3), Api::new());
    let mut nodes = [1, 2, 3].map(|n| spawn(dir, ports[n - 1], &printed_settings(dir, &ports, n)));
    for node in &mut nodes {
        node.wait_ready(&api).await;
    }
    let [first, _second, third] = nodes;
    api.put_surely(&first.url, b"k", Bytes::from("v")).await;
    let founding = printed_settings(dir, &ports, 3);
    let plain = founding.replace("founders =", "#");
    let log = || fs::read_to_string(dir.join(format!("{}.log", ports[2]))).unwrap();
    let stored = |address: &str| log().contains(&format!("address=\"{address}\""));

    assert!(third.end(Signal::TERM));
    let mut third = spawn(dir, ports[2], &plain);
    third.wait_ready(&api).await;
    assert!(stored(&format!("127.0.0.1:{}", ports[2])), "{}", log());

    // After a crash, the newest address is only in the log.
    let moved = format!("localhost:{}", ports[2]);
    assert!(third.end(Signal::TERM));
    let third = spawn(dir, ports[2], &format!("{plain}advertise = \"{moved}\""));
    wait_until("the node has stored its new address", async || {
        let view = api.cluster(&third.url).await?;
        let is_moved = view.nodes.iter().any(|node| node.address.ends_with(&moved));
        if is_moved { Ok(()) } else { Err(format!("{view:?}")) }
    })
    .await;
    assert!(!third.end(Signal::KILL));
    let mut third = spawn(dir, ports[2], &plain);
    third.wait_ready(&api).await;
    assert!(stored(&moved), "{}", log());
    assert_eq!(api.get(&third.url, b"k").await.unwrap().text(), "v");

    assert!(!third.end(Signal::KILL));
    fs::remove_dir_all(dir.join("3")).unwrap();
    assert_eq!(exit_code(spawn(dir, ports[2], &plain)).await, Some(2), "{}", log());
    assert_not_restarted(exit_code(spawn(dir, ports[2], &founding)).await);
    assert!(log().contains("not the one that the cluster knows"), "{}", log());
}

#[tokio::test(flavor = "multi_thread")]
async fn node_listens_on_both_families_and_needs_advertise_after_recovery() {
    let Some(_) = prerequisite("IPv6", TcpListener::bind("[::1]:0").map_err(|e| e.to_string()))
    else {
        return;
    };
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let (dir, port, api) = (dir.path(), ports::free(1)[0], Api::new());
    let [old, new] = ["old", "new"].map(|name| dir.join(name).display().to_string());
    let settings =
        |data: &str| format!("data_dir = \"{data}\"\nlisten = \"[::]:{port}\"\ninsecure = true\n");
    let advertise = format!("advertise = \"[::1]:{port}\"");
    let mut node = spawn(dir, port, &(settings(&old) + &advertise));
    node.wait_ready(&api).await;
    api.put_surely(&format!("http://[::1]:{port}"), b"k", Bytes::from("v")).await;
    assert_eq!(api.get(&node.url, b"k").await.unwrap().text(), "v");
    assert!(node.end(Signal::TERM));

    // The stored address is that of the lost machine, until the node has run.
    let recovered = tetrarch(&["recover", "--from", &old, "--data-dir", &new, "--yes"]).await;
    assert!(recovered.success, "{}", recovered.stderr);
    assert_eq!(exit_code(spawn(dir, port, &settings(&new))).await, Some(2));
    for settings in [settings(&new) + &advertise, settings(&new)] {
        let mut node = spawn(dir, port, &settings);
        node.wait_ready(&api).await;
        assert!(node.end(Signal::TERM));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn service_ignores_sighup_and_stays_stopped_once_removed() {
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    cluster.join(2, 1, &[&["--reader"][..], &unit_flags()].concat());
    cluster.wait_ready(2).await;
    for times in 1..=2 {
        cluster.node(2).signal(Signal::HUP);
        wait_until("the node has ignored the signal", async || {
            let node = cluster.node(2);
            if node.count_in_log("ignored SIGHUP") == times { Ok(()) } else { Err(node.tail()) }
        })
        .await;
    }
    let removed = tetrarch(&["cluster", "remove", "2", "--endpoint", &cluster.url(1)]).await;
    assert!(removed.success, "{}", removed.stderr);
    assert_not_restarted(cluster.node_mut(2).wait_exit().await.code());
    cluster.restart(2);
    assert_not_restarted(cluster.node_mut(2).wait_exit().await.code());
    assert_eq!(
        cluster.node(2).count_in_log("error: node 1 refused this node: the node was removed"),
        2
    );
}
