//! A cluster grows and shrinks under load, and every node gets its share.

use std::collections::BTreeSet;
use std::time::Duration;

use tetrarch::wire::{ClusterStatus, GroupView};
use tokio::time::Instant;

use crate::support::api::{WriteOutcome, write_outcome};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::gaps::longest;
use crate::support::load::{Load, Plan};
use crate::support::seed::seeded;
use crate::support::wait::wait_at_most;
use crate::support::write_log::{Reading, WriteLog};

/// The time limit until a cluster is at rest. Replicas move one after the other.
const REST_MAX: Duration = Duration::from_secs(240);

/// Waits until nothing moves any more: all members of the catalog are these nodes, each group has as
/// many voters as it should, and each node leads its share.
pub(crate) async fn wait_rest(cluster: &Cluster, nodes: &[u64], copies: usize) -> ClusterStatus {
    let (api, url) = (cluster.api.clone(), cluster.url(nodes[0]));
    wait_at_most(REST_MAX, &format!("nodes {nodes:?} are at rest"), async || {
        let status = api.cluster_status(&url).await?;
        let members = status.view.nodes.iter().filter(|node| node.state != "removed");
        let members: Vec<(u64, &str)> = members.map(|n| (n.id, n.state.as_str())).collect();
        let wanted: Vec<(u64, &str)> = nodes.iter().map(|id| (*id, "active")).collect();
        if members != wanted {
            return Err(format!("the members are {members:?}"));
        }
        let placement = status.placement.as_ref().ok_or("the driver does not answer")?;
        let left = placement.changes_left + placement.leaders_left;
        if !placement.changes.is_empty() || left > 0 {
            return Err(format!("{placement:?}"));
        }
        for group in status.view.groups.iter().filter(|group| group.id != 0) {
            if group.voters.len() != copies || group.leader != Some(group.preferred) {
                return Err(format!("{group:?}"));
            }
        }
        Ok(status)
    })
    .await
}

/// Waits as [`wait_rest`] does, and until the numbers of groups that the nodes lead differ by at most
/// one: a node that has just returned gets its share a few seconds later.
async fn wait_shares(cluster: &Cluster, nodes: &[u64], copies: usize) -> ClusterStatus {
    wait_at_most(REST_MAX, &format!("nodes {nodes:?} lead equal shares"), async || {
        let status = wait_rest(cluster, nodes, copies).await;
        let data = || status.view.groups.iter().filter(|group| group.id != 0);
        let active = status.view.nodes.iter().filter(|node| node.state == "active");
        let led: Vec<usize> =
            active.map(|node| data().filter(|g| g.leader == Some(node.id)).count()).collect();
        if led.iter().max().unwrap() - led.iter().min().unwrap() > 1 {
            return Err(format!("the nodes lead {led:?} groups"));
        }
        println!("  the nodes lead {led:?} groups");
        Ok(status)
    })
    .await
}

fn print_pauses(write_log: &WriteLog, phases: &[(&str, Instant)], end: Instant) {
    let ends = phases.iter().skip(1).map(|(_, at)| *at).chain([end]);
    for ((phase, from), to) in phases.iter().zip(ends) {
        let pauses = longest(&write_log.acks, 1..=12, *from, to);
        let pause = pauses.values().max().copied().unwrap_or_default();
        println!("  {phase}: {:?}, longest pause of a group {pause:?}", to - *from);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: six changes of the members on real processes"]
async fn cluster_grows_and_shrinks_under_load() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    let load = Load::start(&cluster.api, &cluster.urls(&[1]), &Plan::spread(24), &mut rng);
    load.progress(200).await;
    let mut phases = vec![("one to three nodes", Instant::now())];
    cluster.join(2, 1, &[]);
    cluster.join(3, 1, &[]);
    wait_shares(&cluster, &[1, 2, 3], 3).await;

    phases.push(("three to five", Instant::now()));
    cluster.join(4, 1, &[]);
    cluster.join(5, 1, &[]);
    let status = wait_shares(&cluster, &[1, 2, 3, 4, 5], 3).await;
    assert_eq!(status.view.groups[0].voters.len(), 5, "voters of the system group");

    phases.push(("five to three", Instant::now()));
    for node in ["2", "4"] {
        let ran = tetrarch(&["cluster", "remove", node, "--endpoint", &cluster.url(1)]).await;
        assert!(ran.success, "{}{}", ran.stdout, ran.stderr);
    }
    wait_shares(&cluster, &[1, 3, 5], 3).await;
    for node in [2, 4] {
        let status = cluster.node_mut(node).wait_exit().await;
        assert!(!status.success() && cluster.node(node).tail().contains("was removed"), "{status}");
    }
    let ran = tetrarch(&["cluster", "remove", "5", "--endpoint", &cluster.url(1)]).await;
    assert!(!ran.success && ran.stderr.contains("2 nodes for 3 copies"), "{}", ran.stderr);

    load.progress(200).await;
    let write_log = load.stop().await;
    print_pauses(&write_log, &phases, Instant::now());
    let urls = cluster.urls(&[1, 3, 5]);
    write_log.check(&cluster.api, &urls, Reading::Linearizable).await;
    for url in &urls {
        write_log.check(&cluster.api, std::slice::from_ref(url), Reading::OwnCopy).await;
    }
    // The first node is one of many now.
    cluster.kill(1);
    write_log.check(&cluster.api, &cluster.urls(&[3, 5]), Reading::Linearizable).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: five real processes"]
async fn cluster_survives_a_lost_zone_or_two_of_five() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape { has_zones: true, ..Shape::default() }).await;
    for (node, zone) in [(4, "z1"), (5, "z2"), (6, "z3")] {
        cluster.join(node, 1, &["--zone", zone]);
    }
    let status = wait_shares(&cluster, &[1, 2, 3, 4, 5, 6], 3).await;
    for group in &status.view.groups {
        let zones: BTreeSet<u64> = group.voters.iter().map(|node| (node - 1) % 3).collect();
        assert_eq!(zones.len(), 3, "{group:?}");
    }
    let load = Load::start(&cluster.api, &cluster.urls(&[2, 3]), &Plan::spread(16), &mut rng);
    load.progress(100).await;
    cluster.kill(1);
    cluster.kill(4);
    load.progress_of_each(20).await;
    cluster.restart(1);
    cluster.restart(4);
    wait_rest(&cluster, &[1, 2, 3, 4, 5, 6], 3).await;

    let url = cluster.url(2);
    let ran = tetrarch(&["cluster", "set", "--replicas", "5", "--endpoint", &url]).await;
    assert!(
        ran.success && ran.stdout.contains("replicas        5"),
        "{}{}",
        ran.stdout,
        ran.stderr
    );
    let ran = tetrarch(&["cluster", "remove", "6", "--endpoint", &url]).await;
    assert!(ran.success, "{}{}", ran.stdout, ran.stderr);
    wait_rest(&cluster, &[1, 2, 3, 4, 5], 5).await;
    cluster.kill(1);
    cluster.kill(5);
    load.progress_of_each(20).await;
    let write_log = load.stop().await;
    write_log.check(&cluster.api, &cluster.urls(&[2, 3, 4]), Reading::Linearizable).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_has_all_data_and_no_vote() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape::default()).await;
    let load = Load::start(&cluster.api, &cluster.all_urls(), &Plan::spread(8), &mut rng);
    load.progress(200).await;
    load.slow_down();
    cluster.join(4, 1, &["--reader"]);
    cluster.wait_ready(4).await;
    cluster
        .wait_view(1, "node 4 follows every group", |view| {
            let follows = |group: &GroupView| group.learners == [4] && group.voters.len() == 3;
            match view.groups.iter().find(|group| !follows(group)) {
                Some(group) => Err(format!("{group:?}")),
                None => Ok(()),
            }
        })
        .await;
    load.progress(200).await;
    let write_log = load.stop().await;
    write_log.check(&cluster.api, &cluster.urls(&[4]), Reading::OwnCopy).await;
    write_log.check(&cluster.api, &cluster.urls(&[4]), Reading::Linearizable).await;
    // It is no part of a majority.
    cluster.kill(2);
    cluster.kill(3);
    let written = cluster.api.put(&cluster.url(1), b"after", "x".into()).await;
    assert!(
        !matches!(write_outcome(written), WriteOutcome::Applied(_)),
        "one of three voters is left"
    );
    write_log.check(&cluster.api, &cluster.urls(&[4]), Reading::OwnCopy).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for an automatic replacement"]
async fn absent_node_is_replaced_automatically() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape::default()).await;
    cluster.join(4, 1, &[]);
    wait_rest(&cluster, &[1, 2, 3, 4], 3).await;
    let url = cluster.url(1);
    let ran = tetrarch(&["cluster", "set", "--replace-after", "10s", "--endpoint", &url]).await;
    assert!(ran.success, "{}{}", ran.stdout, ran.stderr);
    let load = Load::start(&cluster.api, &cluster.urls(&[1, 2, 3]), &Plan::spread(8), &mut rng);
    load.progress(100).await;
    cluster.kill(4);
    let api = cluster.api.clone();
    wait_at_most(REST_MAX, "the copies of node 4 are made anew", async || {
        let view = api.cluster(&url).await?;
        let data = view.groups.iter().filter(|group| group.id != 0);
        match data.clone().find(|group| group.voters.len() != 3 || group.voters.contains(&4)) {
            Some(group) => Err(format!("{group:?}")),
            None => Ok(()),
        }
    })
    .await;
    cluster.restart(4);
    cluster
        .wait_view(1, "node 4 gets groups again", |view| {
            let mut data = view.groups.iter().filter(|group| group.id != 0);
            let holds_one = data.any(|group| group.voters.contains(&4));
            if holds_one { Ok(()) } else { Err("it holds none".to_owned()) }
        })
        .await;
    wait_shares(&cluster, &[1, 2, 3, 4], 3).await;
    let write_log = load.stop().await;
    write_log.check(&cluster.api, &cluster.all_urls(), Reading::Linearizable).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_find_each_other_at_new_addresses() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape::default()).await;
    let load = Load::start(&cluster.api, &cluster.all_urls(), &Plan::spread(4), &mut rng);
    load.progress(50).await;
    let write_log = load.stop().await;
    cluster.terminate_all().await;
    cluster.restart_at_new_addresses();
    cluster.wait_all_ready().await;
    write_log.check(&cluster.api, &cluster.all_urls(), Reading::Linearizable).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: replaces three nodes"]
async fn node_finds_members_after_all_it_knew_left() {
    let mut cluster = Cluster::start(&Shape::default()).await;
    cluster.join(4, 1, &[]);
    wait_rest(&cluster, &[1, 2, 3, 4], 3).await;
    cluster.kill(3);
    for node in [5, 6, 7] {
        cluster.join(node, 1, &[]);
        cluster.wait_ready(node).await;
    }
    for node in ["1", "2", "4"] {
        let ran = tetrarch(&["cluster", "remove", node, "--endpoint", &cluster.url(5)]).await;
        assert!(ran.success, "{}{}", ran.stdout, ran.stderr);
    }
    for node in [1, 2, 4] {
        // It leaves when all its replicas have moved.
        wait_at_most(REST_MAX, &format!("node {node} has left"), async || {
            cluster.node_mut(node).exited().ok_or_else(|| "it still runs".to_owned())
        })
        .await;
    }
    cluster.restart(3);
    cluster.wait_ready(3).await;
    wait_shares(&cluster, &[3, 5, 6, 7], 3).await;
}
