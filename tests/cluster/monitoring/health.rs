//! `cluster health` and `cluster status` in each state of a cluster, and its name.

use reqwest::Method;
use serde_json::{Value, json};

use crate::keys::transactions::run;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::wait::wait_until;

/// Waits until `cluster health` reports a problem, or with `""` none, and checks its exit code.
async fn wait_health(cluster: &Cluster, node: u64, problem: &str, code: i32) -> Value {
    let args = ["cluster", "health", "--json", "--endpoint", &cluster.url(node)];
    wait_until(&format!("node {node} reports {problem:?} with {code}"), async || {
        let ran = tetrarch(&args).await;
        let said: Value = serde_json::from_str(&ran.stdout).expect(&ran.stderr);
        let problems = || said["problems"].as_array().into_iter().flatten();
        let has = |wanted: &str| problems().any(|it| it["code"] == wanted);
        // The disk of the machine that runs the tests may be nearly full.
        let is_only_disk = has("disk_nearly_full")
            && problems().all(|it| it["code"] == "disk_nearly_full" || it["severity"] == "notice");
        let code = if code == 0 && is_only_disk { 10 } else { code };
        let is_it = ran.code == Some(code) && (problem.is_empty() || has(problem));
        if is_it { Ok(said) } else { Err(format!("{:?}: {said}", ran.code)) }
    })
    .await
}

/// Checks that a node without a majority shows no leader, by either route.
async fn check_no_leader(cluster: &Cluster, node: u64) {
    wait_health(cluster, node, "no_majority", 11).await;
    let status = run(&["cluster", "status", "--json", "--endpoint", &cluster.url(node)]).await;
    let plain = cluster.api.get_path(&cluster.url(node), "/v1/cluster").await.unwrap().text();
    for text in [status, plain] {
        let view: Value = serde_json::from_str(&text).unwrap();
        let groups = view["groups"].as_array().unwrap();
        assert!(!groups.is_empty() && groups.iter().all(|it| it["leader"].is_null()), "{text}");
        assert!(view["nodes"].as_array().unwrap().iter().all(|it| it["leads"] == 0), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_nodes_and_a_restarted_minority_are_never_healthy() {
    let mut cluster = Cluster::start(&Shape::default()).await;
    cluster.api.put_surely(&cluster.url(1), b"a", "1".into()).await;
    wait_health(&cluster, 1, "", 0).await;
    let url = cluster.url(1);
    let verify = ["cluster", "verify", "--timeout", "30s", "--endpoint", &url];
    assert!(run(&verify).await.contains("group 1: equal: nodes 1, 2, 3 agree"));
    cluster.kill(3);
    wait_health(&cluster, 1, "node_unreachable", 10).await;
    let verified = tetrarch(&verify).await;
    assert_eq!(verified.code, Some(12), "{}", verified.stderr);
    assert!(verified.stdout.contains("node 3 was skipped"), "{}", verified.stdout);
    cluster.kill(2);
    check_no_leader(&cluster, 1).await;
    cluster.kill(1);
    assert_eq!(wait_health(&cluster, 1, "", 12).await["health"], "unknown");
    cluster.restart(1);
    check_no_leader(&cluster, 1).await;
    let promised =
        wait_health(&cluster, 1, "no_majority", 11).await.to_string().contains("`read=stale` work");
    let read = cluster.api.get_stale(&cluster.url(1), b"a").await.unwrap();
    assert_eq!(promised, read.status == 200, "{}", read.text());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: requests to frozen nodes wait for their timeouts"]
async fn cut_off_and_frozen_nodes_are_never_healthy() {
    let cluster =
        Cluster::start(&Shape { flags: vec!["--lab-seed", "1"], ..Shape::default() }).await;
    let cut = async |links: [&[u64]; 3]| {
        for (node, cut) in (1..).zip(links) {
            let request =
                cluster.api.request(Method::PUT, &format!("{}/internal/lab", cluster.url(node)));
            assert!(
                cluster.api.send(request.json(&json!({"cut": cut}))).await.unwrap().status < 300
            );
        }
    };
    cut([&[2, 3], &[1], &[1]]).await;
    check_no_leader(&cluster, 1).await;
    wait_health(&cluster, 2, "node_unreachable", 10).await;
    cut([&[]; 3]).await;
    wait_health(&cluster, 1, "", 0).await;
    cluster.ids().into_iter().for_each(|node| cluster.pause(node));
    let all = cluster.all_urls().join(",");
    let frozen = tetrarch(&["cluster", "health", "--endpoint", &all]).await;
    assert!(frozen.code == Some(12) && frozen.stdout.starts_with("unknown: "), "{}", frozen.stdout);
    assert!(!tetrarch(&["cluster", "status", "--endpoint", &all]).await.success);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_is_shown_and_outlasts_a_restart() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    let at = cluster.url(1);
    assert!(
        run(&["cluster", "set", "--name", "Zürich 1", "--endpoint", &at])
            .await
            .contains("Zürich 1")
    );
    for body in [json!({"name": "x".repeat(65)}), json!({"name": "a\u{1b}"}), json!({})] {
        let request = cluster.api.request(Method::PUT, &format!("{at}/v1/cluster/name"));
        assert_eq!(cluster.api.send(request.json(&body)).await.unwrap().status, 400, "{body}");
    }
    let refused = ["cluster", "set", "--name", "other", "--replicas", "9", "--endpoint", &at];
    assert!(tetrarch(&refused).await.stderr.contains("nothing was changed"));
    cluster.kill(1);
    cluster.restart(1);
    cluster.wait_ready(1).await;
    assert!(run(&["cluster", "status", "--endpoint", &at]).await.starts_with("Zürich 1: cluster "));
    run(&["cluster", "set", "--name", "", "--endpoint", &at]).await;
    assert_eq!(
        cluster.api.get_path(&at, "/v1/cluster/name").await.unwrap().text(),
        r#"{"name":null}"#
    );
}
