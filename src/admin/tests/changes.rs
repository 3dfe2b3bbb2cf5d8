//! Tests of an operator's orders that change the members.

use super::*;
use tetrarch_model::{Incarnation, NodeId};
use tetrarch_placement::{CatalogCommand, NodeFacts, NodeState};
use tetrarch_service::{Context, IdempotencyKey};

/// Returns the service of node 1 in a cluster of four nodes, of which node 4 is dead.
async fn with_dead_node(world: &Arc<World>) -> Admin {
    let service = admin(world, world.service(1, true));
    let context = within(&service, 5_000);
    service.add_node(NodeId(4), "127.0.0.1:7104".into(), Incarnation(4), context).await.unwrap();
    world.set_link(4, LinkState::Closed);
    service
}

fn state(service: &Service, node: u64) -> NodeState {
    service.catalog().unwrap().nodes[&NodeId(node)].state
}

#[tokio::test(start_paused = true)]
async fn orders_that_need_a_dead_node_are_refused() {
    let world = World::inline();
    let service = with_dead_node(&world).await;
    let (context, epoch) = (|| within(&service, 5_000), service.catalog().unwrap().epoch);
    let (live, dead) = (NodeId(3), NodeId(4));
    let four = SettingsChange { replicas: Some(4), ..Default::default() };
    for result in [
        service.remove_node(live, context()).await,
        service.drop_node(live, None, context()).await,
        service.replace(live, dead, context()).await,
        service.move_replica(GroupId(1), live, dead, context()).await,
        service.change_settings(four, context()).await,
    ] {
        let error = result.unwrap_err();
        assert_eq!((error.code(), error.outcome()), ("refused", Outcome::NotApplied));
        assert!(error.to_string().contains("node 4"), "{error}");
    }
    assert_eq!(service.catalog().unwrap().epoch, epoch);
    service.remove_node(dead, context()).await.unwrap();
    service.cancel_removal(dead, context()).await.unwrap();
    assert_eq!(state(&service, 4), NodeState::Joining);
}

#[tokio::test(start_paused = true)]
async fn no_change_waits_for_a_node_that_has_just_started() {
    let world = World::inline();
    let (service, new) = (with_dead_node(&world).await, admin(&world, world.service(4, false)));
    let mut outdated = tetrarch_consensus::PlacementReport::default();
    outdated.facts.nodes.insert(NodeId(4), NodeFacts { silent_ms: 900, ..NodeFacts::default() });
    world.set_placement(outdated);
    world.set_link(4, LinkState::Open);
    service.replace(NodeId(3), NodeId(4), within(&service, 5_000)).await.unwrap();
    let waits_for = async |at: &Admin| at.cluster().await.placement.unwrap().waits_for;
    assert_eq!((waits_for(&service).await, waits_for(&new).await), (None, None));

    world.set_link(4, LinkState::Closed);
    assert!(waits_for(&service).await.unwrap().contains("node 4 does not answer"));
    // Only the driver cannot reach the node.
    world.set_link(4, LinkState::Open);
    tokio::time::advance(limits::START_UNOBSERVED_MAX).await;
    assert!(waits_for(&service).await.unwrap().contains("node 4 does not answer"));
}

#[tokio::test(start_paused = true)]
async fn retried_removal_gets_its_first_result_despite_a_failing_check() {
    let world = World::inline();
    let leader = admin(&world, world.service(1, true));
    let key = Some(IdempotencyKey::new("k".into(), [1; 16]));
    let keyed = || Context { idempotency_key: key.clone(), ..within(&leader, 1_000) };
    let command = CatalogCommand::SetName("stands for the removal".to_owned());
    leader.change(&command, &keyed()).await.unwrap();
    // No other node answers, so a new order is refused.
    assert!(leader.remove_node(NodeId(2), within(&leader, 1_000)).await.is_err());
    assert!(leader.remove_node(NodeId(2), keyed()).await.unwrap().replayed);
}
