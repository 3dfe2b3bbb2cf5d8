//! The overview of the cluster: what is wrong, since when, what it affects, and who may see it.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use reqwest::Method;
use serde_json::Value;
use tempfile::TempDir;
use tetrarch::wire::{ClusterOverview, ProblemView};

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::wait::wait_until;

const PATH: &str = "/v1/cluster/overview";
const COMPUTED: &str = "\ntetrarch_overviews_total ";

fn wall_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

/// Returns the first problem of this kind.
fn problem<'a>(overview: &'a ClusterOverview, code: &str) -> Option<&'a ProblemView> {
    overview.problems.iter().find(|problem| problem.code == code)
}

/// Reports whether nothing is wrong with the cluster. The disk of the machine that runs the tests may be
/// nearly full, of which the nodes warn.
fn is_calm(overview: &ClusterOverview) -> bool {
    let is_full = problem(overview, "disk_nearly_full").is_some();
    let mut others = overview.problems.iter().filter(|found| found.code != "disk_nearly_full");
    overview.health == if is_full { "warning" } else { "ok" }
        && others.all(|found| found.severity == "notice")
}

async fn overview(cluster: &Cluster, node: u64) -> ClusterOverview {
    let answer = cluster.api.get_path(&cluster.url(node), PATH).await.unwrap();
    serde_json::from_slice(&answer.body).unwrap()
}

/// The documents of a stream.
struct Documents {
    body: BoxStream<'static, reqwest::Result<bytes::Bytes>>,
    read: BytesMut,
}

impl Documents {
    async fn follow(cluster: &Cluster, node: u64, token: Option<&str>) -> Self {
        let url = format!("{}{PATH}?follow=1", cluster.url(node));
        // A node learns a new token within a moment.
        let response = wait_until("the node serves the stream", async || {
            let mut request = cluster.api.request(Method::GET, &url);
            if let Some(token) = token {
                request = request.bearer_auth(token);
            }
            let request = request.timeout(std::time::Duration::from_secs(300));
            let response = request.send().await.map_err(|error| error.to_string())?;
            if response.status() == 200 { Ok(response) } else { Err(response.status().to_string()) }
        })
        .await;
        assert_eq!(response.headers()["content-type"], "application/x-ndjson");
        Self { body: response.bytes_stream().boxed(), read: BytesMut::new() }
    }

    /// Returns the next document; `None` when the stream has ended or broken off.
    async fn next(&mut self) -> Option<ClusterOverview> {
        loop {
            if let Some(end) = self.read.iter().position(|byte| *byte == b'\n') {
                return Some(serde_json::from_slice(&self.read.split_to(end + 1)).unwrap());
            }
            self.read.extend_from_slice(&self.body.next().await?.ok()?);
        }
    }

    /// Returns the first document for which this holds.
    async fn until(&mut self, holds: impl Fn(&ClusterOverview) -> bool) -> ClusterOverview {
        loop {
            let document = self.next().await.expect("the stream goes on");
            if holds(&document) {
                return document;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_node_is_a_problem_until_it_returns() {
    let mut cluster = Cluster::start(&Shape::default()).await;
    cluster.wait_leaders_home(1).await;
    let mut documents = Documents::follow(&cluster, 1, None).await;
    documents.until(is_calm).await;

    let before = wall_ms();
    cluster.kill(2);
    let dead = |document: &ClusterOverview| {
        problem(document, "node_unreachable")
            .is_some_and(|dead| dead.effect.starts_with("All keys"))
    };
    let shown = documents.until(dead).await;
    // Node 2's groups have new leaders, so both other nodes know by now that it is gone.
    let seen = wall_ms();
    let found = problem(&shown, "node_unreachable").unwrap();
    println!("  {found:?}");
    assert_eq!((found.severity.as_str(), found.node), ("warning", Some(2)));
    assert_eq!(found.command.as_deref(), Some("tetrarch cluster replace 2 --with NEW_NODE"));
    assert!(found.effect.contains("2 of 3 copies"), "{}", found.effect);
    let since = found.since_ms.unwrap();
    assert!((before..=seen).contains(&since), "{before} {since} {seen}");

    // Nobody has looked at node 3 before.
    let other = overview(&cluster, 3).await;
    let elsewhere = problem(&other, "node_unreachable").unwrap().since_ms.unwrap();
    assert!((before..=seen).contains(&elsewhere), "{before} {elsewhere} {seen}");
    let ran = tetrarch(&["cluster", "status", "--endpoint", &cluster.url(3)]).await;
    assert!(ran.stdout.contains("warning: Node 2 does not answer, since "), "{}", ran.stdout);
    assert!(ran.stdout.contains("$ tetrarch cluster replace 2"), "{}", ran.stdout);

    cluster.restart(2);
    cluster.wait_ready(2).await;
    documents.until(is_calm).await;
    // The stream of a node that stops ends.
    cluster.terminate(1).await;
    while documents.next().await.is_some() {}
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_majority_is_shown_with_its_remedy() {
    let mut cluster = Cluster::start(&Shape::default()).await;
    cluster.wait_leaders_home(1).await;
    let before = wall_ms();
    cluster.kill(2);
    cluster.kill(3);
    let mut documents = Documents::follow(&cluster, 1, None).await;
    let shown = documents.until(|document| document.health == "critical").await;
    let seen = wall_ms();
    let worst = &shown.problems[0];
    println!("  {worst:?}");
    assert_eq!(worst.code, "no_majority");
    assert!(worst.effect.starts_with("No key can be read or written."), "{}", worst.effect);
    assert!(worst.remedy.starts_with("Start 1 of the nodes 2 and 3 again"), "{}", worst.remedy);
    let since = worst.since_ms.unwrap();
    assert!((before..=seen).contains(&since), "{before} {since} {seen}");
    cluster.restart(3);
    documents.until(|document| problem(document, "no_majority").is_none()).await;
    let left = documents.until(|document| document.health == "warning").await;
    assert_eq!(problem(&left, "node_unreachable").unwrap().node, Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn overview_follows_the_rights_of_its_user() {
    let cluster = Cluster::start(&Shape::steady()).await;
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let (file, at) = (dir.path().join("admin.token").display().to_string(), cluster.url(1));
    let run = async |args: &[&str]| {
        let ran = tetrarch(&[args, &["--endpoint", &at]].concat()).await;
        assert!(ran.success, "{args:?}: {}{}", ran.stdout, ran.stderr);
        ran.stdout
    };
    // Its quota is a problem of its own, which names it too.
    run(&["ns", "create", "hidden", "--quota", "20"]).await;
    run(&["ns", "create", "shown", "--quota", "20"]).await;
    for namespace in ["hidden", "shown"] {
        run(&["kv", "put", "--ns", namespace, "key", "16 bytes of text"]).await;
    }
    run(&["auth", "require", "--out", &file]).await;
    let auth =
        async |args: &[&str]| run(&[&["auth"], args, &["--token-file", &file]].concat()).await;
    auth(&["set-role", "--rule", "shown/:read", "clerk"]).await;
    auth(&["set-user", "--role", "clerk", "ann"]).await;
    let token = auth(&["create-token", "ann"]).await.trim().to_owned();

    let mut documents = Documents::follow(&cluster, 2, Some(&token)).await;
    let is_whole = |document: &ClusterOverview| {
        problem(document, "quota").is_some() && document.load.iter().any(|load| load.node == 1)
    };
    let shown = documents.until(is_whole).await;
    let text = serde_json::to_string(&shown).unwrap();
    assert!(text.contains("\"shown\"") && !text.contains("hidden"), "{text}");
    let load = shown.load.iter().find(|load| load.node == 1).unwrap();
    assert_eq!((load.namespaces.len(), load.namespaces[0].writes), (1, 1));
    assert!(load.writes >= 2, "the sum has all requests: {load:?}");

    let users: Value = serde_json::from_str(&auth(&["show", "--json"]).await).unwrap();
    let known = users["tokens"].as_array().unwrap().iter().find(|known| known["user"] == "ann");
    auth(&["revoke-token", known.unwrap()["id"].as_str().unwrap()]).await;
    while documents.next().await.is_some() {}
}

/// Returns how many overviews a node has computed.
async fn computed(cluster: &Cluster, node: u64) -> u64 {
    let text = cluster.api.get_path(&cluster.url(node), "/metrics").await.unwrap().text();
    let (_, rest) = text.split_once(COMPUTED).unwrap();
    rest.lines().next().unwrap().parse().unwrap()
}

async fn uptime(cluster: &Cluster, node: u64) -> u64 {
    let view = cluster.api.cluster(&cluster.url(node)).await.unwrap();
    view.nodes.iter().find(|known| known.id == node).unwrap().uptime_ms.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for several overviews"]
async fn overviews_are_shared_and_made_only_for_viewers() {
    let cluster = Cluster::start(&Shape::steady()).await;
    cluster.wait_leaders_home(1).await;
    assert_eq!(computed(&cluster, 2).await, 0);
    let began = uptime(&cluster, 2).await;
    let mut viewers = Vec::new();
    for _ in 0..20 {
        viewers.push(Documents::follow(&cluster, 2, None).await);
    }
    // Each viewer gets several documents, since each write changes the counts.
    let writes =
        |document: &ClusterOverview| document.load.iter().map(|one| one.writes).sum::<u64>();
    for number in 0..3 {
        let key = format!("k{number}");
        cluster.api.put(&cluster.url(1), key.as_bytes(), "v".into()).await.unwrap();
        for viewer in &mut viewers {
            viewer.until(|document| writes(document) > number).await;
        }
    }
    drop(viewers);
    let with_viewers = computed(&cluster, 2).await;
    let seconds = (uptime(&cluster, 2).await - began) / 1_000;
    println!("  {with_viewers} overviews for 20 viewers in {seconds} s");
    assert!((3..=seconds + 2).contains(&with_viewers), "{with_viewers} in {seconds} s");
    // The node may notice a moment later that its viewers are gone.
    let mut last = with_viewers;
    wait_until("no more overviews in three seconds", async || {
        let from = uptime(&cluster, 2).await;
        wait_until("the node has run three more seconds", async || {
            let now = uptime(&cluster, 2).await;
            if now > from + 3_000 { Ok(()) } else { Err(format!("{now} ms")) }
        })
        .await;
        let now = computed(&cluster, 2).await;
        let before = std::mem::replace(&mut last, now);
        if now == before { Ok(()) } else { Err(format!("{before}, then {now}")) }
    })
    .await;
}
