//! A drained node leads no group through failures and reshardings, unless no other node can lead.

use serde_json::json;
use tetrarch::model::NodeId;

use super::call::Call;
use super::cluster::{Cluster, Failure};
use super::resharding::{order, wait_for_groups};
use super::run;

async fn change(cluster: &Cluster, route: &str, node: u64) {
    cluster.expect(200, &Call::post(&format!("/v1/cluster/{route}"), &json!({"node": node}))).await;
}

/// Returns the number of groups that a node leads, with the system group and retired groups; `None` while a group
/// is not led by its preferred leader.
fn led(cluster: &Cluster, node: u64) -> Option<usize> {
    let catalog = cluster.world.catalog()?;
    let leaders = catalog.placed().map(|(group, entry)| {
        cluster.world.leader(group.0).filter(|leader| *leader == entry.preferred.0)
    });
    Some(leaders.collect::<Option<Vec<_>>>()?.into_iter().filter(|it| *it == node).count())
}

async fn write_to_each_group(cluster: &Cluster) {
    for group in cluster.world.catalog().unwrap().groups.keys().skip(1) {
        let path = format!("/v1/ns/default/keys/{}", cluster.key_in(group.0, "key").await);
        assert!(cluster.decide(&Call::put(&path, "v")).await.status < 300);
    }
}

#[test]
fn drained_node_leads_nothing_after_failures_and_a_resharding() {
    run(async |cluster| {
        let node = cluster.world.leader(0).unwrap();
        let until_drained = async || {
            cluster.wait_until("it leads nothing", || led(cluster, node) == Some(0)).await;
        };
        change(cluster, "drain", node).await;
        until_drained().await;
        for failed in [node, cluster.next_node(node)] {
            let failure = Failure::ALL[usize::try_from(cluster.world.random_below(3)).unwrap()];
            let outage = cluster.fail(failed, failure);
            write_to_each_group(cluster).await;
            cluster.recover(outage).await;
            until_drained().await;
        }
        order(cluster, 6).await;
        wait_for_groups(cluster, 6).await;
        until_drained().await;
        change(cluster, "undrain", node).await;
        cluster.wait_until("it has its share", || led(cluster, node) == Some(2)).await;
    });
}

#[test]
fn groups_have_leaders_while_only_drained_nodes_run() {
    run(async |cluster| {
        let last = cluster.any_node();
        for node in cluster.nodes().filter(|node| *node != last) {
            change(cluster, "drain", node).await;
        }
        let leads_all = || led(cluster, last) == Some(4);
        cluster.wait_until("one node leads all groups", leads_all).await;
        let outage = cluster.fail(last, Failure::Crash);
        write_to_each_group(cluster).await;
        cluster.recover(outage).await;
        assert!(leads_all());
        change(cluster, "drain", last).await;
        let is_even = || cluster.nodes().all(|node| led(cluster, node) >= Some(1));
        cluster.wait_until("the drained nodes share the groups", is_even).await;
        write_to_each_group(cluster).await;
    });
}

#[test]
fn full_node_beside_a_broken_link_gives_its_groups_to_the_relay() {
    run(async |cluster| {
        let world = &cluster.world;
        change(cluster, "drain", 2).await;
        cluster.wait_until("it leads nothing", || led(cluster, 2) == Some(0)).await;
        assert!(led(cluster, 3) > Some(0));
        world.network.cut(NodeId(1), NodeId(3));
        world.network.cut(NodeId(3), NodeId(1));
        world.disk(3).set_capacity(Some(world.disk(3).used_bytes() + 200_000));
        let has_left = || (0..4).all(|group| world.leader(group).is_some_and(|node| node != 3));
        cluster.wait_until("the full node leads nothing", has_left).await;
        write_to_each_group(cluster).await;
        world.disk(3).set_capacity(None);
    });
}
