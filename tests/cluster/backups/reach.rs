//! A backup needs one endpoint, takes nothing of another cluster, and survives lost nodes and connections.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::Method;
use serde_json::json;
use tempfile::TempDir;
use tetrarch::client::{Client, ClientOptions, ReadMode};
use tetrarch::model::NodeId;
use tetrarch::runtime::Env;
use tetrarch::wire::ClusterView;
use tetrarch_testkit::fault_proxy::{Action, FaultProxy, Filter, Side};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::security::tls;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch};
use crate::support::node::Node;
use crate::support::ports;
use crate::support::wait::wait_until;

fn client(url: String) -> Client {
    let (endpoints, timeout) = (vec![url], Duration::from_secs(60));
    Client::new(ClientOptions { endpoints, timeout, pinned: true }, &Env::system()).unwrap()
}

fn directory() -> (TempDir, String) {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let place = dir.path().join("backups").display().to_string();
    (dir, place)
}

/// Runs a command that may use only this endpoint, and must succeed.
async fn run(endpoint: &str, args: &[&str]) -> ProgramOutput {
    let connection = ["--endpoint", endpoint, "--endpoints-only", "--timeout", "30s"];
    let ran = tetrarch(&[args, &connection].concat()).await;
    assert!(ran.success, "{args:?}: {ran:?}");
    ran
}

async fn value(client: &Client, ns: &str, key: &str) -> Option<Vec<u8>> {
    let found = client.get(ns, key.as_bytes(), ReadMode::Usual).await.unwrap();
    found.map(|found| found.value.to_vec())
}

/// The bytes of responses until each next cut, over all connections that share them.
#[derive(Clone)]
struct Cuts(Arc<Mutex<VecDeque<usize>>>);

fn cuts(bytes: &[usize]) -> Cuts {
    Cuts(Arc::new(Mutex::new(bytes.iter().copied().collect())))
}

impl Filter for Cuts {
    async fn filter(&mut self, from: Side, mut chunk: Vec<u8>) -> Action {
        let mut cuts = self.0.lock();
        if let (Side::Server, Some(left)) = (from, cuts.front_mut()) {
            chunk.truncate(*left);
            *left -= chunk.len();
            if *left == 0 {
                cuts.pop_front();
                return Action::ReplyAndClose(chunk);
            }
        }
        Action::Forward(chunk)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_endpoint_gives_all_groups_and_the_writes_of_all_nodes() {
    let mut cluster = Cluster::start(&Shape { founders: 5, ..Shape::steady() }).await;
    let (at, nodes) = (cluster.url(1), cluster.ids());
    let pairs = nodes.iter().flat_map(|from| nodes.iter().map(move |to| (from, to)));
    let links: Vec<_> = pairs
        .filter(|(from, to)| from != to)
        .map(|(from, to)| json!({"from": from, "to": to, "mode": "manual"}))
        .collect();
    let settings =
        json!({"name": "shops", "mode": "eventual", "type": "lww", "topology": {"links": links}});
    let first = client(at.clone());
    first.create_namespace(&serde_json::from_value(settings).unwrap()).await.unwrap();
    for node in &nodes {
        let key = format!("sale/{node}");
        client(cluster.url(*node)).put("shops", key.as_bytes(), "1".into()).await.unwrap();
    }
    for n in 0..20 {
        first.put("default", format!("k/{n}").as_bytes(), "v".into()).await.unwrap();
    }
    // Each node answers for each group, whether or not it has a replica.
    for (node, group) in nodes.iter().flat_map(|node| (1..=3).map(move |group| (*node, group))) {
        let client = client(cluster.url(node));
        client.group_changes(group, u64::MAX >> 1).await.unwrap();
        let mut rows = client.group_rows(group).await.unwrap();
        while rows.next().await.unwrap().is_some() {}
    }

    let (_dir, place) = directory();
    let made = run(&at, &["backup", "create", "--one-moment", &place]).await;
    assert!(!made.stderr.contains("lack"), "{made:?}");
    let target = Cluster::start(&Shape::one_node()).await;
    run(&target.url(1), &["backup", "restore", &place]).await;
    let restored = client(target.url(1));
    for node in &nodes {
        assert!(value(&restored, "shops", &format!("sale/{node}")).await.is_some(), "{node}");
    }
    for n in 0..20 {
        assert!(value(&restored, "default", &format!("k/{n}")).await.is_some(), "{n}");
    }

    cluster.terminate(5).await;
    let made = run(&at, &["backup", "create", &place]).await;
    let warning = "may lack writes of the eventual namespace shops that only node 5 has";
    assert!(made.stderr.contains(warning), "{made:?}");
    for command in ["list", "verify"] {
        let read = tetrarch(&["backup", command, &place]).await;
        assert!(read.success && read.stderr.contains(warning), "{read:?}");
    }
    let again = run(&target.url(1), &["backup", "restore", "--ns", "shops=again", &place]).await;
    assert!(again.stderr.contains(warning), "{again:?}");
    let pruned = tetrarch(&["backup", "prune", "--keep", "1", &place]).await;
    assert!(
        pruned.stdout.starts_with("0 backups") && pruned.stderr.contains("may lack"),
        "{pruned:?}"
    );
}

/// Requests the changes of group 1 at a node that was paused while its replica moved. Returns whether the node
/// still had the replica when it began to answer.
async fn read_changes_after_move(cluster: &Cluster) -> bool {
    let view = cluster.wait_leaders_home(1).await;
    let group = view.groups.iter().find(|group| group.id == 1).unwrap();
    let leader = group.preferred;
    let from = *group.voters.iter().find(|node| **node != leader).unwrap();
    let to = cluster.ids().into_iter().find(|node| !group.voters.contains(node)).unwrap();
    let relayed = || cluster.node(from).count_in_log("has left during a read");
    let before = relayed();
    cluster.pause(from);
    let (at, from_text, to_text) = (cluster.url(leader), from.to_string(), to.to_string());
    run(&at, &["cluster", "move", "1", "--from", &from_text, "--to", &to_text]).await;
    let has_moved = |view: &ClusterView| {
        let voters = &view.groups.iter().find(|group| group.id == 1).unwrap().voters;
        if voters.contains(&from) { Err(format!("the voters are {voters:?}")) } else { Ok(()) }
    };
    cluster.wait_view(leader, "the replica has moved", has_moved).await;
    client(at).put("default", b"k", "v".into()).await.unwrap();
    let mut connection = TcpStream::connect(cluster.node(from).address()).await.unwrap();
    let request = format!(
        "GET /v1/cluster/groups/1/changes?after={} HTTP/1.1\r\nHost: localhost\r\nRequest-Timeout: 60s\r\n\r\n",
        u64::MAX >> 1
    );
    connection.write_all(request.as_bytes()).await.unwrap();
    cluster.resume(from);
    let mut status = [0; 12];
    connection.read_exact(&mut status).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 200");
    relayed() > before
}

#[tokio::test(flavor = "multi_thread")]
async fn read_is_relayed_if_the_replica_leaves_meanwhile() {
    let cluster = Cluster::start(&Shape { founders: 4, groups: Some(1), ..Shape::default() }).await;
    wait_until("a replica leaves during a read", async || {
        let has_left = read_changes_after_move(&cluster).await;
        has_left.then_some(()).ok_or("it had left before".to_owned())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_streams_are_read_again_and_never_from_another_cluster() {
    let shape = Shape { groups: Some(1), ..Shape::one_node() };
    let (ours, theirs) = tokio::join!(Cluster::start(&shape), Cluster::start(&shape));
    for (cluster, byte) in [(&ours, b'a'), (&theirs, b'b')] {
        run(&cluster.url(1), &["ns", "create", "notes", "--mode", "eventual", "--type", "lww"])
            .await;
        for ns in ["default", "notes"] {
            client(cluster.url(1)).put(ns, b"k", vec![byte; 300_000].into()).await.unwrap();
        }
    }
    // The first cut is within the rows. The next connection leads to the other cluster and breaks soon, and
    // the second cut is within the export. The client may open any number of connections for all that.
    let (right, mut wrong) = (ours.node(1).address(), Some(theirs.node(1).address()));
    let (left, foreign) = (cuts(&[100_000, 450_000]), cuts(&[300]));
    let unread = foreign.clone();
    let balancer = FaultProxy::start(move |_| match wrong.take_if(|_| left.0.lock().len() < 2) {
        Some(wrong) => (wrong, foreign.clone()),
        None => (right.clone(), left.clone()),
    });
    let (_dir, place) = directory();
    let balancer = balancer.await.unwrap();
    let made = run(&balancer.url(), &["backup", "create", &place]).await;
    for broken in
        ["the rows of group 1 were interrupted", "an export of the namespace notes was interrupted"]
    {
        assert!(made.stderr.contains(broken), "{made:?}");
    }
    assert_ne!(unread.0.lock().front(), Some(&300), "the other cluster answered no request");
    let names = ["--ns", "default=rows", "--ns", "notes=export"];
    run(&theirs.url(1), &[&["backup", "restore", &place][..], &names].concat()).await;
    for ns in ["rows", "export"] {
        assert!(value(&client(theirs.url(1)), ns, "k").await == Some(vec![b'a'; 300_000]), "{ns}");
    }

    // A load balancer may also choose for each request.
    let id = async |cluster: &Cluster| {
        client(cluster.url(1)).cluster_status().await.unwrap().status.view.cluster
    };
    let url = format!("{}/v1/cluster/groups/1/rows", theirs.url(1));
    let request =
        theirs.api.request(Method::GET, &url).header("kv-cluster", id(&ours).await.unwrap());
    let refused = theirs.api.send(request).await.unwrap();
    assert_eq!((refused.status, refused.header("kv-cluster")), (400, id(&theirs).await.as_deref()));
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_backup_needs_only_the_internal_name_in_a_certificate() {
    let (dir, place) = directory();
    let authority = tls::authority(&dir.path().join("certs"));
    let files = authority.create_node(NodeId(1), &["kv.example".to_owned()], tls::DAY).unwrap();
    let (port, mut flags) = (ports::free(1)[0], tls::flags(&files, "required"));
    let founders = format!("1=127.0.0.1:{port}");
    let more = ["--founders", &founders, "--groups", "1", "--backup-to", &place];
    flags.extend(more.into_iter().chain(["--backup-every", "1s"]).map(str::to_owned));
    let mut node = Node::new(1, port, &dir.path().join("data"), dir.path(), &flags);
    node.start();
    wait_until("a backup is made", async || match node.count_in_log("made a scheduled backup") {
        0 => Err(node.tail()),
        _ => Ok(()),
    })
    .await;
}
