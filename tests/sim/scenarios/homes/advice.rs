//! Health reports a silent region as one problem, and an operator who follows its advice loses nothing.

use serde_json::json;
use tetrarch::wire::{OVERVIEW_PATH, OverviewDocument, ProblemView};
use tokio::time::sleep;

use super::{ABROAD, HOME, ORDERS, change, create_home, nodes_in, order_path, regions};
use crate::scenarios::call::Call;
use crate::scenarios::cluster::{Cluster, Failure};
use crate::scenarios::gray_failures::seconds;
use crate::scenarios::run_with;
use crate::simulation::faults::cut_off_zone;

const INSIDE: u64 = 1;
const OUTSIDE: u64 = 2;

/// Waits until the critical problems at a node satisfy a condition, and returns its overview.
async fn wait_for(
    cluster: &Cluster,
    node: u64,
    holds: impl Fn(&[&ProblemView]) -> bool,
) -> OverviewDocument {
    let mut last = Vec::new();
    for _ in 0..15 {
        let response = cluster.decide_at(node, &Call::get(OVERVIEW_PATH).timeout(seconds(5))).await;
        let document: OverviewDocument = serde_json::from_value(response.json()).unwrap();
        let critical = document.overview.problems.iter().filter(|one| one.severity == "critical");
        let causes: Vec<&ProblemView> = critical.filter(|one| !one.is_consequence()).collect();
        if holds(&causes) {
            return document;
        }
        last = document.overview.problems;
        sleep(seconds(2)).await;
    }
    panic!("node {node} reports {last:#?}");
}

/// Waits until the only critical problem has this title, and says this. No problem may advise to give data up.
async fn wait_for_only(cluster: &Cluster, node: u64, title: &str, part: &str) -> OverviewDocument {
    let is_only = |causes: &[&ProblemView]| matches!(causes, [only] if only.title == title && only.effect.contains(part));
    let document = wait_for(cluster, node, is_only).await;
    for problem in &document.overview.problems {
        let text = format!("{problem:?}");
        let gives_up = ["cluster remove", "cluster replace", "ns delete", "tetrarch recover"];
        assert!(!gives_up.iter().any(|advice| text.contains(advice)), "{text}");
    }
    document
}

/// Makes the check that the advice names: whether the nodes of the region run.
async fn answers_livez(cluster: &Cluster) -> bool {
    let response = cluster.send_once(INSIDE, &Call::get("/livez")).await;
    response.is_some_and(|response| response.status == 200)
}

#[test]
fn advice_ends_a_partition_and_a_power_failure_without_loss() {
    run_with(regions(8), async |cluster| {
        create_home(cluster, ORDERS, HOME).await;
        let (silent, away) =
            (format!("Region {HOME} does not answer"), "Not served here: home orders.");
        let cut = async {
            let title = format!("Region {HOME} reaches no other region");
            wait_for_only(cluster, INSIDE, &title, "Served here: home orders.").await;
            let written = cluster.decide_at(INSIDE, &Call::put(&order_path("k"), "v")).await;
            assert_eq!(written.status, 201);

            // Sizes are summed up in the background.
            sleep(seconds(5)).await;
            let document = wait_for_only(cluster, OUTSIDE, &silent, away).await;
            assert!(document.age_ms.is_some_and(|age_ms| age_ms < 5_000), "{:?}", document.age_ms);
            let mut namespaces = document.overview.namespaces.iter();
            let orders = namespaces.find(|namespace| namespace.name == ORDERS).unwrap();
            assert_eq!((orders.keys, orders.bytes), (None, None));
            assert!(answers_livez(cluster).await, "the advice is to repair the network");
        };
        cut_off_zone(&cluster.world, HOME, cut).await;
        wait_for(cluster, OUTSIDE, |causes| causes.is_empty()).await;

        let crash = |node| cluster.fail(node, Failure::Crash);
        let outages: Vec<_> = nodes_in(cluster, HOME).into_iter().map(crash).collect();
        wait_for_only(cluster, OUTSIDE, &silent, away).await;
        // The move is recorded, but the home cannot confirm it.
        cluster.send_once(OUTSIDE, &change(&json!({"home": ABROAD})).timeout(seconds(3))).await;
        let document = wait_for_only(cluster, OUTSIDE, &silent, away).await;
        assert_eq!(document.homes[0].zone, ABROAD);
        assert!(!answers_livez(cluster).await, "the advice is to start the nodes");
        outages.into_iter().for_each(|outage| cluster.end(outage));
        wait_for(cluster, OUTSIDE, |causes| causes.is_empty()).await;
        assert_eq!(cluster.decide_at(OUTSIDE, &Call::get(&order_path("k"))).await.text(), "v");
    });
}
