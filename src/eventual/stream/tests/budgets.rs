//! Tests a namespace whose streams wait, because other namespaces hold the budget of their peer.

use std::time::Duration;

use super::for_seeds;
use super::world::{World, cut};
use crate::stream::limits::{
    PEER_STATE_SYNCS_MAX, PEER_UNCREDITED_BYTES_MAX, STREAM_ASK_EVERY, STREAM_BATCH_BYTES,
};
use tetrarch_model::NodeId;
use tetrarch_model::eventual::DataType;
use tetrarch_placement::Topology;

#[test]
fn operations_wait_for_the_budget_of_their_peer() {
    for_seeds(0..1, |seed| async move {
        let world = World::new(seed, 2, DataType::Lww, Topology::Mesh).await;
        world.pass(Duration::from_secs(2)).await;
        let all = PEER_UNCREDITED_BYTES_MAX;
        let mut others = world.run(1).streams.budget_of(NodeId(2)).reservation();
        assert!(others.try_add(all), "an idle stream holds nothing");
        world.put(1, "k", "v").await;
        world.pass(2 * STREAM_ASK_EVERY).await;
        assert_eq!(world.value(2, "k"), None);
        others.shrink_to(0);
        world.converge().await;
        assert_eq!(world.value(2, "k").as_deref(), Some("v"));
        world.pass(Duration::from_secs(2)).await;
        assert!(others.try_add(all), "the credit has freed the budget");
    });
}

#[test]
fn operation_that_is_longer_than_a_batch_counts_whole() {
    for_seeds(0..1, |seed| async move {
        let world = World::of_long_values(seed, 2, DataType::Lww).await;
        world.pass(Duration::from_secs(2)).await;
        let mut others = world.run(1).streams.budget_of(NodeId(2)).reservation();
        assert!(others.try_add(PEER_UNCREDITED_BYTES_MAX - STREAM_BATCH_BYTES));
        world.put(1, "k", &"v".repeat(2 * STREAM_BATCH_BYTES)).await;
        world.pass(Duration::from_secs(5)).await;
        assert!(world.value(2, "k").is_none());
        drop(others);
        world.converge().await;
        assert!(world.value(2, "k").is_some());
    });
}

#[test]
fn state_sync_waits_for_those_of_other_namespaces() {
    for_seeds(0..1, |seed| async move {
        let world = World::new(seed, 2, DataType::Lww, Topology::Mesh).await;
        world.pass(Duration::from_secs(2)).await;
        let budget = world.run(2).streams.budget_of(NodeId(1));
        let mut others = Vec::new();
        for _ in 0..PEER_STATE_SYNCS_MAX {
            others.push(budget.state_sync().await);
        }
        cut(&world, 1, 2);
        world.put(1, "k", "v").await;
        world.pass(Duration::from_secs(5)).await;
        world.trim(1);
        world.network.heal_all();
        world.pass(2 * STREAM_ASK_EVERY).await;
        assert_eq!(world.value(2, "k"), None);
        others.pop();
        world.converge().await;
        assert!(world.run(2).streams.metrics().state_syncs.get() > 0);
    });
}
