//! `tetrarch cluster drain` keeps leadership off a node, across restarts, until it is undone. `check-scale` also
//! precedes the stop of nodes.

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch};

async fn run(cluster: &Cluster, code: i32, args: &[&str]) -> ProgramOutput {
    let urls = cluster.all_urls().join(",");
    let options = ["--endpoint", &urls, "--timeout", "30s"];
    let ran = tetrarch(&[&["cluster"], args, &options].concat()).await;
    assert_eq!(ran.code, Some(code), "{args:?}: {}{}", ran.stdout, ran.stderr);
    ran
}

async fn run_json(cluster: &Cluster, code: i32, args: &[&str]) -> Value {
    serde_json::from_str(&run(cluster, code, &[args, &["--json"]].concat()).await.stdout).unwrap()
}

/// Waits until the preferred nodes lead, and returns the number of groups that a node leads.
async fn led(cluster: &Cluster, node: u64) -> usize {
    let view = cluster.wait_leaders_home(2).await;
    view.groups.iter().filter(|group| group.leader == Some(node)).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_node_leads_nothing_until_it_is_undrained() {
    let mut cluster = Cluster::start(&Shape::default()).await;
    assert_eq!(led(&cluster, 1).await, 2, "node 1 leads the system group and another one");
    assert!(run(&cluster, 1, &["drain", "9"]).await.stderr.contains("there is no node 9"));
    assert!(run(&cluster, 0, &["drain", "1"]).await.stdout.contains("leads no group"));
    assert_eq!(led(&cluster, 1).await, 0);
    assert_eq!(run_json(&cluster, 0, &["drain", "1"]).await["groups_left"], json!([]));

    cluster.kill_all();
    cluster.restart_all();
    cluster.wait_all_ready().await;
    assert_eq!(led(&cluster, 1).await, 0);
    cluster.api.put_surely(&cluster.url(1), b"key", "value".into()).await;
    let status = run(&cluster, 0, &["status"]).await.stdout;
    assert_eq!(status.matches("active, drained").count(), 1, "{status}");
    assert!(status.contains("notice: Node 1 is drained"), "{status}");
    assert_eq!(run_json(&cluster, 0, &["status"]).await["drained"][0]["node"], 1);

    run(&cluster, 0, &["undrain", "1"]).await;
    run(&cluster, 0, &["undrain", "1"]).await;
    let leads_again = cluster.wait_view(1, "node 1 leads a group", |view| {
        let leads = view.groups.iter().any(|it| (it.leader, it.preferred) == (Some(1), 1));
        if leads { Ok(()) } else { Err(format!("{:?}", view.groups)) }
    });
    leads_again.await;
    assert!(!run(&cluster, 0, &["status"]).await.stdout.contains("drained"));
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_of_the_only_voter_names_its_groups_and_fails_no_write() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let refused = run(&cluster, 5, &["drain", "1"]).await.stderr;
    assert!(refused.contains("groups 0, 1, 2, 3: node 1 is the only voter"), "{refused}");
    let left = json!({"group": 0, "blocked_by": "node 1 is the only voter"});
    assert_eq!(run_json(&cluster, 5, &["drain", "1"]).await["groups_left"][0], left);
    cluster.api.put_surely(&cluster.url(1), b"key", "value".into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scale_check_needs_a_quorum_and_a_known_name() {
    let mut cluster = Cluster::start(&Shape::default()).await;
    assert!(run(&cluster, 1, &["check-scale", "kv", "3"]).await.stderr.contains("a pod of kv"));
    cluster.kill(2);
    cluster.kill(3);
    let url = cluster.url(1);
    let ran =
        tetrarch(&["cluster", "check-scale", "kv", "3", "--endpoint", &url, "--timeout", "1s"])
            .await;
    assert!(ran.code == Some(1) && ran.stderr.contains("every pod from kv-3 on"), "{}", ran.stderr);
}
