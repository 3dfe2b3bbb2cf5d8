//! Tests of the writes of a node without replicas that is near a follower and far from the leader.

use super::*;
use crate::routing::forward::{GroupRequest, GroupResponse};
use crate::routing::retry::{RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use tetrarch_model::GroupId;
use tetrarch_model::transaction::{Settle, TxnId};

/// Returns the service of node 9, which is near node 2 and knows that node 1 leads.
fn near_a_follower() -> (Arc<World>, Service) {
    let world = World::new();
    for (node, ms) in [(1, 80), (2, 1), (3, 80)] {
        drop(world.service(node, true));
        world.set_ping(node, Duration::from_millis(ms));
    }
    let service = world.service(9, false);
    for group in service.catalog().unwrap().groups.keys() {
        service.coordinator.leaders.remember(*group, NodeId(1));
    }
    (world, service)
}

#[tokio::test(start_paused = true)]
async fn write_goes_past_a_relay_only_if_that_surely_did_not_get_it() {
    let (world, service) = near_a_follower();
    world.set_link(2, LinkState::Closed);
    put(&service, 1_000).await.unwrap();
    world.set_link(2, LinkState::NoResponse);
    let lost = put(&service, 1_000).await.unwrap_err();
    assert!(matches!(lost.kind, ErrorKind::OutcomeUnknown { .. }), "{lost:?}");
    assert_eq!((world.forwards(), world.proposals()), (vec![2, 1, 2, 1], 2));
}

#[tokio::test(start_paused = true)]
async fn long_write_goes_past_a_relay_that_has_no_memory() {
    let (world, service) = near_a_follower();
    let write = async || {
        let value = vec![0; limits::MEMORY_UNRESERVED_BYTES].into();
        let long = WriteOp::Put { value, content_type: None, expiry: KeyExpiry::None };
        let context = within(&service, 1_000);
        service.write("default", Bytes::from_static(b"k"), long.into(), context).await.unwrap();
    };
    let relay = world.service(2, true);
    write().await;
    assert_eq!((world.forwards(), relay.memory().reserved()), (vec![2, 1], 0));
    let _all = relay
        .memory()
        .try_reserve_for(crate::memory::Purpose::SmallResult, relay.memory().limit())
        .unwrap();
    write().await;
    assert_eq!((world.forwards(), world.proposals()), (vec![2, 1, 2, 1], 2));
    assert_eq!(relay.memory().reserved(), relay.memory().limit());
}

#[tokio::test(start_paused = true)]
async fn slow_relay_is_skipped_for_a_while() {
    let (world, service) = near_a_follower();
    world.set_link(2, LinkState::Hangs);
    let later = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        put(&service, 1_000).await.unwrap();
    };
    let (first, ()) = tokio::join!(put(&service, 3_000), later);
    assert!(first.is_err());
    assert_eq!(world.forwards(), [2, 1]);
    world.set_link(2, LinkState::Open);
    tokio::time::sleep(limits::NEAR_FOLLOWER_SKIPPED_MIN).await;
    put(&service, 1_000).await.unwrap();
    assert_eq!(world.forwards(), [2, 1, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn stopping_relay_waits_for_its_writes() {
    let (world, service) = near_a_follower();
    let relay = world.service(2, true);
    let time_to_stop = async || {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let began = tokio::time::Instant::now();
        finish_forwarded_writes(&relay).await;
        began.elapsed()
    };
    world.set_link(1, LinkState::Hangs);
    let (_, waited) = tokio::join!(put(&service, 1_000), time_to_stop());
    assert!((500..2_000).contains(&waited.as_millis()), "{waited:?}");
    world.set_link(1, LinkState::Open);
    tokio::time::sleep(limits::NEAR_FOLLOWER_SKIPPED_MIN).await;
    // The first is refused, and the second goes directly.
    put(&service, 1_000).await.unwrap();
    put(&service, 1_000).await.unwrap();
    assert_eq!((world.forwards(), world.proposals()), (vec![2, 1, 2, 1, 1], 2));
    assert!(time_to_stop().await < Duration::from_millis(200));
}

#[tokio::test(start_paused = true)]
async fn end_of_a_batch_of_transactions_reaches_the_leader() {
    let (world, service) = near_a_follower();
    let router = |_: &RoutingTable| {
        let request = GroupRequest::Settle([1, 2].map(|n| Settle::Release(TxnId([n; 16]))).into());
        let target = Target::Group(GroupId(1));
        Ok(RoutedRequest::idempotent(target, request))
    };
    let result = execute_with_retry(&service.coordinator, &within(&service, 1_000), &router).await;
    assert!(matches!(result.unwrap().response, GroupResponse::Settled(_)));
    assert_eq!(world.forwards(), [1]);
}
