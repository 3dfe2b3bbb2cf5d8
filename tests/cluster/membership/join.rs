//! Joining: a node whose settings name others never serves alone, a reader never votes, and a node that
//! cannot prove the cluster secret leaves nothing in the catalog.

use std::path::Path;

use tempfile::TempDir;
use tetrarch::consensus::membership::identity::Identity;
use tetrarch::storage::disk::RealDisk;
use tetrarch::wire::StatusDocument;

use crate::membership::grow::wait_rest;
use crate::security::cluster_secret::secret;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::ports;
use crate::support::wait::wait_until;

fn alone() -> Shape {
    Shape { groups: Some(1), ..Shape::one_node() }
}

/// Starts the stopped only node of a cluster under this id and with these flags.
fn start_as(cluster: &mut Cluster, id: u64, flags: &[&str]) {
    let node = cluster.node_mut(1);
    node.id = id;
    node.set_flags(flags.iter().map(|flag| (*flag).to_owned()).collect());
    node.start();
}

/// Waits until a node has ended with this code and has logged this text.
async fn assert_ends(cluster: &mut Cluster, id: u64, code: i32, text: &str) {
    let node = cluster.node_mut(id);
    let status = node.wait_exit().await;
    let last = node.log().lines().last().unwrap_or_default().to_owned();
    assert!(status.code() == Some(code) && last.contains(text), "{status}:\n{}", node.tail());
}

async fn member_ids(cluster: &Cluster) -> Vec<u64> {
    let view = cluster.api.cluster(&cluster.url(1)).await.unwrap();
    view.nodes.iter().map(|node| node.id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn untouched_single_node_joins() {
    let shape = alone();
    let (cluster, mut single) = tokio::join!(Cluster::start(&shape), Cluster::start(&shape));
    single.kill(1);
    let of_others = ["log/audit.log", "checkpoints/mine/notes"];
    let of_others = of_others.map(|name| single.node(1).data_dir.join(name));
    for file in &of_others {
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, "text").unwrap();
    }
    start_as(&mut single, 1, &["--join", &cluster.url(1)]);
    assert_ends(&mut single, 1, 1, "choose a fresh id").await;
    start_as(&mut single, 2, &["--join", &cluster.url(1)]);
    single.wait_ready(1).await;
    cluster.api.put_surely(&single.url(1), b"key", "value".into()).await;
    assert_eq!(cluster.api.get(&cluster.url(1), b"key").await.unwrap().text(), "value");
    assert_eq!(member_ids(&cluster).await, [1, 2]);
    assert!(of_others.iter().all(|file| file.exists()), "files of others are deleted");
}

/// Leaves a directory as a crash does while the node discards it.
fn interrupt_discarding(root: &Path) {
    let disk = RealDisk::new(root).unwrap();
    let reason = "it is being emptied to join a cluster; start release 0.3.0 or later on it";
    let identity = Identity::read(&disk).unwrap().unwrap();
    Identity { rejection: Some(reason.to_owned()), ..identity }.save(&disk).unwrap();
    std::fs::remove_dir_all(root.join("log")).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn untouched_single_nodes_found_a_cluster_also_after_a_crash() {
    let shape = alone();
    let (mut one, mut two) = tokio::join!(Cluster::start(&shape), Cluster::start(&shape));
    tokio::join!(one.terminate(1), two.terminate(1));
    interrupt_discarding(&two.node(1).data_dir);
    let founders = format!("1={},2={}", one.node(1).address(), two.node(1).address());
    start_as(&mut one, 1, &["--founders", &founders, "--groups", "1"]);
    start_as(&mut two, 2, &["--founders", &founders, "--groups", "1"]);
    tokio::join!(one.wait_ready(1), two.wait_ready(1));
    assert_eq!(member_ids(&two).await, [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_that_was_used_refuses_to_start_and_keeps_its_data() {
    let shape = alone();
    let (mut keys, mut settings) = tokio::join!(Cluster::start(&shape), Cluster::start(&shape));
    let other = format!("127.0.0.1:{}", ports::free(1)[0]);
    keys.api.put_surely(&keys.url(1), b"key", "value".into()).await;
    keys.kill(1);
    start_as(&mut keys, 2, &["--join", &settings.url(1)]);
    assert_ends(&mut keys, 1, 2, "keys, leases or locks were written").await;
    assert_eq!(member_ids(&settings).await, [1]);

    tetrarch(&["cluster", "set", "--replicas", "5", "--endpoint", &settings.url(1)]).await;
    settings.kill(1);
    let founders = format!("1={},2={other}", settings.node(1).address());
    start_as(&mut settings, 1, &["--founders", &founders]);
    assert_ends(&mut settings, 1, 2, "settings were changed").await;

    // The disks with log and rows are not mounted, and release 0.2.0 has written the directory.
    std::fs::remove_file(settings.node(1).data_dir.join("log.used")).unwrap();
    for entry in std::fs::read_dir(&settings.node(1).data_dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            std::fs::remove_dir_all(path).unwrap();
        }
    }
    start_as(&mut settings, 1, &["--founders", &founders]);
    assert_ends(&mut settings, 1, 2, "its log lacks the founding").await;

    let own_url = keys.url(1);
    start_as(&mut keys, 1, &["--join", &own_url]);
    keys.wait_ready(1).await;
    assert_eq!(keys.api.get(&own_url, b"key").await.unwrap().text(), "value");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_starts_only_when_the_disk_of_its_log_is_back() {
    for shape in [alone(), Shape { groups: Some(1), ..Shape::default() }] {
        let mut cluster = Cluster::start(&shape).await;
        let (url, root) = (cluster.url(1), cluster.node(1).data_dir.clone());
        cluster.api.put_surely(&url, b"key", "value".into()).await;
        cluster.kill(1);
        std::fs::rename(root.join("log"), root.join("unmounted")).unwrap();
        cluster.node_mut(1).start();
        assert_ends(&mut cluster, 1, 1, "mount its disk").await;
        std::fs::rename(root.join("unmounted"), root.join("log")).unwrap();
        cluster.node_mut(1).start();
        cluster.wait_ready(1).await;
        assert_eq!(cluster.api.get(&url, b"key").await.unwrap().text(), "value");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_at_a_new_address_finds_a_leader_that_has_joined_since() {
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::default() }).await;
    let at = cluster.url(2);
    let run = async |args: &[&str]| {
        let ran = tetrarch(&[args, &["--endpoint", &at]].concat()).await;
        assert!(ran.success, "{args:?}: {}", ran.stderr);
    };
    // The node cannot be removed before it has delivered its writes to this namespace.
    run(&["ns", "create", "visits", "--mode", "eventual", "--type", "counter"]).await;
    cluster.kill(1);
    cluster.join(4, 2, &[]);
    cluster.wait_ready(4).await;
    run(&["cluster", "replace", "1", "--with", "4"]).await;
    wait_until("the new node leads the system group", async || {
        let view = cluster.api.cluster(&at).await.unwrap();
        let is_led = view.groups.iter().any(|group| group.id == 0 && group.leader == Some(4));
        if is_led { Ok(()) } else { Err(format!("{view:?}")) }
    })
    .await;
    let node = cluster.node_mut(1);
    node.port = ports::free(1)[0];
    start_as(&mut cluster, 1, &[]);
    assert_ends(&mut cluster, 1, 1, "removed").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: replaces the voters"]
async fn node_starts_after_the_voters_that_it_knew_have_left() {
    let mut cluster = Cluster::start(&alone()).await;
    for reader in [2, 3] {
        cluster.join(reader, 1, &["--reader"]);
        cluster.wait_ready(reader).await;
    }
    // Node 3 knows node 2, but not that it votes.
    cluster.terminate(3).await;
    cluster.terminate(2).await;
    let at = cluster.url(1);
    cluster.node_mut(2).set_flags(vec!["--join".to_owned(), at.clone()]);
    cluster.restart(2);
    for order in [&["set", "--replicas", "1"][..], &["remove", "1"]] {
        wait_until("the order is accepted", async || {
            let ran = tetrarch(&[&["cluster"], order, &["--endpoint", &at]].concat()).await;
            if ran.success { Ok(()) } else { Err(ran.stderr) }
        })
        .await;
    }
    assert_ends(&mut cluster, 1, 1, "removed").await;
    cluster.restart(3);
    cluster.wait_ready(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_of_a_single_node_becomes_active_without_a_vote() {
    let mut cluster = Cluster::start(&alone()).await;
    cluster.join(2, 1, &["--reader", "--zone", "far"]);
    let status = wait_until("the reader is active", async || {
        let answer = cluster.api.get_path(&cluster.url(1), "/v1/cluster").await.unwrap();
        let document: StatusDocument = serde_json::from_slice(&answer.body).unwrap();
        let is_active = document.status.view.nodes.get(1).is_some_and(|n| n.state == "active");
        if is_active { Ok(document) } else { Err(answer.text()) }
    })
    .await;
    let view = &status.status.view;
    assert!(view.groups.iter().all(|group| group.voters == [1] && group.learners == [2]));
    assert_eq!(view.epoch, 3, "founding, joining with the role, activation");
    let tolerance = status.fault_tolerance.unwrap();
    assert_eq!((tolerance.nodes, tolerance.critical_nodes), (Some(0), vec![1]));
    cluster.kill(2);
    cluster.api.put_surely(&cluster.url(1), b"key", "value".into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_no_group_needs_becomes_active_and_can_replace_one() {
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::default() }).await;
    cluster.api.put_surely(&cluster.url(1), b"key", "value".into()).await;
    cluster.join(4, 1, &[]);
    let status = wait_rest(&cluster, &[1, 2, 3, 4], 3).await;
    assert!(status.view.groups.iter().all(|group| group.voters == [1, 2, 3]));
    tetrarch(&["cluster", "replace", "2", "--with", "4", "--endpoint", &cluster.url(1)]).await;
    wait_rest(&cluster, &[1, 3, 4], 3).await;
    assert_eq!(cluster.api.get(&cluster.url(4), b"key").await.unwrap().text(), "value");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_node_left_starts_unless_join_leads_to_another_cluster() {
    let shape = alone();
    let (mut cluster, other) = tokio::join!(Cluster::start(&shape), Cluster::start(&shape));
    cluster.join(2, 1, &["--reader"]);
    cluster.wait_ready(2).await;
    tetrarch(&["cluster", "remove", "2", "--endpoint", &cluster.url(1)]).await;
    assert_ends(&mut cluster, 2, 1, "was removed").await;
    let (own, removed) = (cluster.node(1).address(), cluster.node(2).address());
    cluster.kill(1);
    start_as(&mut cluster, 1, &["--join", &other.url(1)]);
    assert_ends(&mut cluster, 1, 2, "belongs to another cluster").await;
    start_as(&mut cluster, 1, &["--founders", &format!("1={own},7={removed}")]);
    assert_ends(&mut cluster, 1, 2, "node 7 has never belonged").await;
    let (join, founders) = (format!("http://{removed}"), format!("1={own},2={removed}"));
    for flags in [["--join", &join], ["--founders", &founders]] {
        start_as(&mut cluster, 1, &flags);
        cluster.wait_ready(1).await;
        cluster.kill(1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_the_secret_is_not_registered() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let [right, wrong] = ["right", "wrong"]
        .map(|name| -> &'static str { secret(root.path(), name).display().to_string().leak() });
    let (secured, open) =
        (Shape { flags: vec!["--cluster-secret-file", right], ..alone() }, alone());
    let (mut cluster, mut open) = tokio::join!(Cluster::start(&secured), Cluster::start(&open));
    cluster.join(2, 1, &[]);
    cluster.join(3, 1, &["--cluster-secret-file", wrong]);
    open.join(2, 1, &["--cluster-secret-file", right]);
    assert_ends(&mut cluster, 2, 1, "--cluster-secret-file").await;
    assert_ends(&mut cluster, 3, 1, "--cluster-secret-file").await;
    assert_ends(&mut open, 2, 1, "--cluster-secret-file").await;
    assert_eq!((member_ids(&cluster).await, member_ids(&open).await), (vec![1], vec![1]));
    cluster.join(2, 1, &["--cluster-secret-file", right]);
    cluster.wait_ready(2).await;
}
