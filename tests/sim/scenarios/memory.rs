//! A history leaves the memory without a checkpoint and is complete after a crash. An idle node frees the rest.

use tetrarch::storage::State;
use tetrarch::storage::state::Change;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::{plan, run_with};
use crate::simulation::counters::HISTORY_FLUSHES;
use crate::simulation::plan::Plan;

const GROUP: u64 = 1;
const WRITES: usize = 60;

fn state_of(cluster: &Cluster, node: u64) -> Option<State> {
    Some(cluster.world.node_run(node)?.up()?.groups().state().clone())
}

/// Returns the recorded changes of the written key at a node.
fn changes_at(cluster: &Cluster, node: u64) -> Vec<Change> {
    let Some(state) = state_of(cluster, node) else { return Vec::new() };
    let (mut found, mut after) = (Vec::new(), 0);
    while after < state.applied_index(GROUP) {
        let part =
            state.changes(GROUP, after, b"", usize::MAX).unwrap().expect("no change is dropped");
        found.extend(part.changes.into_iter().filter(|change| change.key.ends_with(b"hot")));
        after = part.upto;
    }
    found
}

#[test]
fn history_leaves_the_memory_and_outlasts_a_crash() {
    run_with(Plan { groups: 1, memtable_bytes: 32 << 10, ..plan() }, async |cluster| {
        for number in 0..WRITES {
            let put = Call::put(&key_path("hot"), &format!("{number:0600}"))
                .header("idempotency-key", &cluster.idempotency_key());
            let response = cluster.decide(&put).await;
            assert!(response.status < 300, "{}", response.text());
        }
        let has_all = |node| changes_at(cluster, node).len() == WRITES;
        cluster.wait_until("all nodes have the writes", || cluster.nodes().all(has_all)).await;
        let (node, expected) = (cluster.any_node(), changes_at(cluster, 1));
        assert!(cluster.metric(node, HISTORY_FLUSHES).await > Some(0));

        cluster.recover(cluster.fail(node, Failure::Crash)).await;
        cluster.wait_until("the node has applied its log", || has_all(node)).await;
        assert!(changes_at(cluster, node) == expected);

        let is_freed = |node| {
            state_of(cluster, node).is_some_and(|state| state.stats().history_bytes <= 2 << 10)
        };
        cluster
            .wait_until("the idle nodes free their memory", || cluster.nodes().all(is_freed))
            .await;
        assert!(cluster.nodes().all(|node| changes_at(cluster, node) == expected));
    });
}
