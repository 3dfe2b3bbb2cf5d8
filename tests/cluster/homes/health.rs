//! Readiness, status, health and metrics name a home that is down, and it holds up nothing else. A region that is cut
//! off is ready for its homes.

use reqwest::Method;
use serde_json::{Value, json};

use super::{start, start_with};
use crate::membership::replace::state_is;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch_with};
use crate::support::wait::wait_until;

/// Runs a command whose arguments have no spaces, with one node as its endpoint.
pub(super) async fn try_run(cluster: &Cluster, node: u64, command: &str) -> ProgramOutput {
    let args: Vec<&str> = command.split(' ').collect();
    tetrarch_with(&[("TETRARCH_ENDPOINTS", cluster.url(node))], &args).await
}

pub(crate) async fn run(cluster: &Cluster, node: u64, command: &str) {
    let ran = try_run(cluster, node, &format!("{command} --timeout 60s")).await;
    assert!(ran.success, "{command}: {ran:?}");
}

/// Repeats a command until its output has all these parts, and returns that output.
pub(super) async fn wait_for_output(
    cluster: &Cluster,
    node: u64,
    command: &str,
    parts: &[&str],
) -> String {
    wait_until(&format!("`{command}` at node {node} prints {parts:?}"), async || {
        let output = try_run(cluster, node, command).await.stdout;
        // Problems are wrapped at any space.
        let shown = output.split_whitespace().collect::<Vec<_>>().join(" ");
        if parts.iter().all(|part| shown.contains(part)) { Ok(shown) } else { Err(output) }
    })
    .await
}

/// Waits until a URL responds with a status, and returns the body.
pub(crate) async fn wait_for_status(
    cluster: &Cluster,
    base: &str,
    path: &str,
    status: u16,
) -> String {
    wait_until(&format!("{base}{path} responds with {status}"), async || {
        let answer = cluster.api.get_path(base, path).await;
        let answer = answer.map_err(|error| format!("{error:?}"))?;
        if answer.status == status { Ok(answer.text()) } else { Err(answer.text()) }
    })
    .await
}

/// Waits until only homes need the region `eu`. A new cluster moves some replicas first.
pub(crate) async fn wait_until_eu_can_be_lost(cluster: &Cluster) {
    wait_until("the cluster is at rest, and can lose eu", async || {
        let answer = cluster.api.get_path(&cluster.url(4), "/v1/cluster").await;
        let answer = answer.map_err(|error| format!("{error:?}"))?;
        let status: Value = serde_json::from_slice(&answer.body).map_err(|_other| answer.text())?;
        let zones = status["fault_tolerance"]["zones"].as_array();
        let can_be_lost = zones.is_some_and(|zones| zones.contains(&json!("eu")));
        let is_at_rest = status["placement"]["changes_left"] == 0;
        if can_be_lost && is_at_rest { Ok(()) } else { Err(answer.text()) }
    })
    .await;
}

/// Cuts the links between these nodes and all others, and restores the rest.
pub(crate) async fn cut_off(cluster: &Cluster, nodes: &[u64]) {
    for node in cluster.ids() {
        let mut others = cluster.ids();
        others.retain(|other| nodes.contains(other) != nodes.contains(&node));
        let url = format!("{}/internal/lab", cluster.url(node));
        let request = cluster.api.request(Method::PUT, &url).json(&json!({"cut": others}));
        assert_eq!(cluster.api.send(request).await.unwrap().status, 204);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn home_that_is_down_is_named_and_holds_up_no_other_node() {
    let mut cluster = start(&["eu/a", "eu/b", "eu/c", "us", "ap"]).await;
    let far = cluster.url(4);
    run(&cluster, 4, "ns create orders --home eu").await;
    wait_for_status(&cluster, &cluster.url(1), "/readyz?ns=orders", 200).await;
    wait_for_status(&cluster, &far, "/readyz?ns=orders", 200).await;
    wait_for_status(&cluster, &far, "/readyz?ns=typo", 503).await;
    let status = wait_for_status(&cluster, &far, "/v1/cluster", 200).await;
    let status: Value = serde_json::from_str(&status).unwrap();
    assert_eq!(status["homes"][0]["namespace"], "orders");
    assert_eq!(status["regions"][1], json!({"name": "eu", "nodes": [1, 2, 3]}));
    wait_until_eu_can_be_lost(&cluster).await;
    let healthy = ["can lose now: one of the zones ap, eu,", "losing zone eu stops home orders"];
    wait_for_output(&cluster, 4, "cluster status", &healthy).await;
    let health = wait_for_output(&cluster, 4, "cluster health", &["ok, as node"]).await;
    assert!(!health.contains("loss of zone"), "{health}");

    cluster.kill(1);
    cluster.kill(2);
    let refused = wait_for_status(&cluster, &cluster.url(3), "/readyz?ns=orders", 503).await;
    assert!(!refused.contains("recover"), "{refused}");
    cluster.terminate(4).await;
    cluster.restart(4);
    wait_for_status(&cluster, &far, "/readyz", 200).await;
    wait_for_status(&cluster, &far, "/readyz?ns=default", 200).await;
    wait_for_status(&cluster, &far, "/readyz?ns=orders", 503).await;
    let metrics = wait_for_status(&cluster, &far, "/metrics", 200).await;
    assert!(metrics.contains("tetrarch_home_served{namespace=\"orders\",zone=\"eu\"} 0"));
    let named = [
        "critical: Namespace orders in zone eu is unavailable",
        "All other keys can be read",
        "region eu: nodes 1, 2 and 3, 1 of 3 reachable",
    ];
    let shown = wait_for_output(&cluster, 4, "cluster status", &named).await;
    assert!(!shown.contains("recover"), "{shown}");

    run(&cluster, 4, "cluster drain 5").await;
    let of_voter = try_run(&cluster, 4, "cluster drain 3 --wait 1h --timeout 60s").await;
    assert_eq!(of_voter.code, Some(5), "{of_voter:?}");
    assert!(of_voter.stderr.contains("node 1 does not respond"), "{of_voter:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: nodes join and leave on real processes"]
async fn nodes_join_and_leave_while_a_home_is_down() {
    let mut cluster = start(&["eu/a", "eu/b", "eu/c", "us", "ap"]).await;
    run(&cluster, 4, "ns create orders --home eu").await;
    wait_until_eu_can_be_lost(&cluster).await;
    cluster.kill(1);
    cluster.kill(2);
    cluster.join(6, 4, &["--zone", "ap"]);
    cluster.join(7, 4, &["--zone", "eu/a", "--reader"]);
    for node in [6, 7] {
        cluster.wait_view(4, "the node has joined", |view| state_is(view, node, "active")).await;
        cluster.wait_ready(node).await;
    }
    run(&cluster, 4, "cluster remove 5").await;
    cluster.wait_view(4, "node 5 has left", |view| state_is(view, 5, "removed")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits until seven nodes notice a partition"]
async fn region_that_is_cut_off_is_ready_for_its_homes() {
    let zones = ["eu/a", "eu/b", "eu/c", "us/a", "us/b", "ap/a", "ap/b"];
    let flags = vec!["--lab-seed", "1"];
    let shape = Shape { flags, etcd_namespaces: vec!["patroni"], ..Shape::default() };
    let mut cluster = start_with(&zones, shape).await;
    run(&cluster, 1, "ns create orders --home eu").await;
    run(&cluster, 1, "ns create patroni --home eu --layout etcd").await;
    for node in 1..=3 {
        wait_for_status(&cluster, &cluster.etcd_url(node, "patroni"), "/readyz", 200).await;
    }

    wait_until_eu_can_be_lost(&cluster).await;
    cut_off(&cluster, &[1, 2, 3]).await;
    for node in 1..=3 {
        let url = cluster.url(node);
        wait_for_status(&cluster, &url, "/readyz", 503).await;
        wait_for_status(&cluster, &url, "/readyz?ns=default", 503).await;
    }
    // A confirmation from before the partition would count until the node sees no leader of the system group.
    wait_until("node 1 has no confirmed leader but those of the homes", async || {
        let metrics = wait_for_status(&cluster, &cluster.url(1), "/metrics", 200).await;
        let is_led =
            |line: &&str| line.starts_with("tetrarch_group_has_leader{") && line.ends_with(" 1");
        let led: Vec<&str> = metrics.lines().filter(is_led).collect();
        if led.len() == 2 { Ok(()) } else { Err(led.join("\n")) }
    })
    .await;
    wait_until_homes_are_ready(&cluster, &[1, 2, 3]).await;
    let inside = ["home orders: zone eu, group 4, led by", "region us: nodes 4 and 5, 0 of 2"];
    wait_for_output(&cluster, 1, "cluster status", &inside).await;

    let far = cluster.url(4);
    wait_for_status(&cluster, &far, "/readyz?ns=orders", 503).await;
    wait_for_status(&cluster, &cluster.etcd_url(4, "patroni"), "/readyz/node_ready", 503).await;
    wait_for_status(&cluster, &far, "/readyz?ns=default", 200).await;
    wait_for_status(&cluster, &far, "/readyz", 200).await;
    let outside = ["Region eu does not answer", "Not served here: homes orders and patroni."];
    let shown = wait_for_output(&cluster, 4, "cluster health", &outside).await;
    assert!(!shown.contains("Node 1 does not answer"), "{shown}");
    let inside = ["Region eu reaches no other region", "Served here: homes orders and patroni."];
    wait_for_output(&cluster, 1, "cluster health", &inside).await;

    cluster.kill(1);
    wait_until_homes_are_ready(&cluster, &[2, 3]).await;
}

async fn wait_until_homes_are_ready(cluster: &Cluster, nodes: &[u64]) {
    for node in nodes {
        wait_for_status(cluster, &cluster.url(*node), "/readyz?ns=orders", 200).await;
        let etcd = cluster.etcd_url(*node, "patroni");
        for path in ["/health", "/readyz"] {
            wait_for_status(cluster, &etcd, path, 200).await;
        }
        // `etcdctl endpoint health` and `endpoint status`, and Patroni, make these calls.
        for call in ["maintenance/alarm", "maintenance/status", "cluster/member/list"] {
            let request = cluster.api.request(Method::POST, &format!("{etcd}/v3/{call}"));
            let answer = cluster.api.send(request.json(&json!({}))).await.unwrap();
            assert_eq!(answer.status, 200, "{call}: {}", answer.text());
        }
    }
}
