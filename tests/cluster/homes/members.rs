//! The nodes of a home's region are removed and replaced. Each refusal has advice that works.

use super::health::{run, try_run, wait_for_output, wait_until_eu_can_be_lost};
use super::start_with;
use crate::membership::replace::state_is;
use crate::support::cluster::{Cluster, Shape};

async fn assert_refused(cluster: &Cluster, command: &str, advice: &str) {
    let ran = try_run(cluster, 4, &format!("{command} --timeout 15s")).await;
    assert!(!ran.success && ran.stderr.contains(advice), "{command}: {ran:?}");
}

async fn join(cluster: &mut Cluster, node: u64, zone: &str) {
    cluster.join(node, 4, &["--zone", zone]);
    cluster.wait_ready(node).await;
}

/// Waits until a node is removed, and checks the voters and the data of the home.
async fn assert_home_after_removal(cluster: &Cluster, removed: u64, voters: [u64; 3]) {
    let view = cluster.wait_view(4, "the node has left", |view| state_is(view, removed, "removed"));
    let mut found = view.await.groups.pop().unwrap().voters;
    found.sort_unstable();
    assert_eq!(found, voters);
    wait_for_output(cluster, 4, "kv get --ns orders order/1", &["paid"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a removal and a replacement on real processes"]
async fn nodes_of_a_home_are_removed_and_replaced_within_its_zone() {
    let shape = Shape { groups: Some(1), ..Shape::default() };
    let mut cluster = start_with(&["eu/a", "eu/b", "eu/c", "us"], shape).await;
    run(&cluster, 4, "ns create orders --home eu").await;
    run(&cluster, 4, "kv put --ns orders order/1 paid").await;

    assert_refused(&cluster, "cluster remove 1", "add a node there first").await;
    assert_refused(&cluster, "cluster replace 1 --with 4", "add a node there first").await;
    join(&mut cluster, 5, "eu/a").await;
    run(&cluster, 4, "cluster remove 1").await;
    assert_home_after_removal(&cluster, 1, [2, 3, 5]).await;

    cluster.kill(2);
    let advice = ["start a new node in zone eu", "tetrarch cluster replace 2 --with NEW_NODE"];
    wait_for_output(&cluster, 4, "cluster health", &advice).await;
    assert_refused(&cluster, "cluster remove 2", "add a node there first").await;
    join(&mut cluster, 6, "eu/b").await;
    run(&cluster, 4, "cluster replace 2 --with 6").await;
    assert_home_after_removal(&cluster, 2, [3, 5, 6]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits until nodes count as gone"]
async fn health_leads_through_the_loss_of_a_home() {
    let shape = Shape { groups: Some(1), ..Shape::default() };
    let mut cluster = start_with(&["eu/a", "eu/b", "eu/c", "us", "ap"], shape).await;
    run(&cluster, 4, "ns create orders --home eu").await;
    wait_until_eu_can_be_lost(&cluster).await;
    cluster.kill(1);
    cluster.kill(2);
    let advice = ["run `tetrarch ns delete orders`", "--drop-writes` for nodes 1 and 2"];
    wait_for_output(&cluster, 4, "cluster health", &advice).await;
    assert_refused(&cluster, "cluster remove 1 --drop-writes", "delete the namespace first").await;

    assert_refused(&cluster, "ns delete orders --yes", "--drop-writes").await;
    let waits = ["The deletion of namespace orders waits for zone eu", "remove nodes 1 and 2"];
    wait_for_output(&cluster, 4, "cluster health", &waits).await;
    run(&cluster, 4, "cluster remove 1 --drop-writes").await;
    run(&cluster, 4, "cluster remove 2 --drop-writes").await;
    for node in [1, 2] {
        cluster.wait_view(4, "the node has left", |view| state_is(view, node, "removed")).await;
    }
    wait_for_output(&cluster, 4, "cluster health", &["ok, as node"]).await;
    run(&cluster, 4, "ns create orders").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a replica moves on real processes"]
async fn voter_that_changes_its_zone_is_reported_until_one_joins() {
    let shape = Shape { groups: Some(1), ..Shape::default() };
    let mut cluster = start_with(&["eu/a", "eu/b", "eu/c", "us"], shape).await;
    run(&cluster, 4, "ns create orders --home eu").await;
    cluster.terminate(3).await;
    cluster.node_mut(3).set_flags(vec!["--zone".to_owned(), "ap".to_owned()]);
    cluster.restart(3);
    let problem = ["Namespace orders has voters outside its home zone eu", "add a node there"];
    wait_for_output(&cluster, 4, "cluster health", &problem).await;
    join(&mut cluster, 5, "eu/c").await;
    cluster
        .wait_view(4, "the home is in its zone", |view| {
            let mut voters = view.groups.last().ok_or("no groups")?.voters.clone();
            voters.sort_unstable();
            if voters == [1, 2, 5] { Ok(()) } else { Err(format!("{voters:?}")) }
        })
        .await;
}
