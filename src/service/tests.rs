//! Tests of the service.

use std::time::Duration;

use bytes::Bytes;

use super::testing::{LinkState, World, get, is_put, put, value, within};
use super::*;
use tetrarch_consensus::ProposeError;
use tetrarch_model::{KeyExpiry, KeyReply, Slot, WriteOp};

mod contexts;
mod failover;
mod forward_batches;
mod idempotency;
mod lease_access;
mod legacy;
mod locks;
mod memory;
mod multi_key;
mod namespaces;
mod range_deletion;
mod reads;
mod relays;
mod replica_reads;
mod scans;

#[tokio::test(start_paused = true)]
async fn leader_executes_requests_locally() {
    let world = World::new();
    let service = world.service(1, true);
    let written = put(&service, 1_000).await.unwrap();
    assert!(is_put(&written, true));
    let got = get(&service, ReadMode::Linearizable, 1_000).await.unwrap();
    let row = got.row.unwrap();
    assert_eq!(
        (row.value.as_ref(), row.write_index, got.index),
        (&b"v"[..], written.index, written.index)
    );
    assert_eq!(world.forwards(), [] as [u64; 0]);
}

#[tokio::test(start_paused = true)]
async fn follower_forwards_once_to_the_leader() {
    let world = World::new();
    let (_leader, service) = (world.service(1, true), world.service(2, true));
    let written = put(&service, 1_000).await.unwrap();
    assert_eq!(written.leader, Some(NodeId(1)));
    assert_eq!(world.forwards(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_node_without_replicas_finds_the_leader_by_hints() {
    let world = World::new();
    world.leader.send_replace(Some(NodeId(3)));
    for node in 1..=3 {
        drop(world.service(node, true));
    }
    let service = world.service(9, false);
    assert_eq!(put(&service, 1_000).await.unwrap().leader, Some(NodeId(3)));
    let forwards = world.forwards();
    assert!(forwards.len() <= 2 && forwards.last() == Some(&3), "asked {forwards:?}");
}

#[tokio::test(start_paused = true)]
async fn write_waits_for_an_election_and_applies_once() {
    let world = World::new();
    let service = world.service(2, true);
    world.leader.send_replace(None);
    let elect = async {
        tokio::time::sleep(Duration::from_millis(900)).await;
        world.leader.send_replace(Some(NodeId(2)));
    };
    let (written, ()) = tokio::join!(put(&service, 5_000), elect);
    assert_eq!(written.unwrap().leader, Some(NodeId(2)));
    assert_eq!(world.proposals(), 1);
}

#[tokio::test(start_paused = true)]
async fn write_without_a_leader_is_not_applied() {
    let world = World::new();
    let service = world.service(2, true);
    world.leader.send_replace(None);
    let error = put(&service, 300).await.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("unavailable", Outcome::NotApplied));
    assert!(error.group.is_some());
    assert_eq!(world.proposals(), 0);
}

#[tokio::test(start_paused = true)]
async fn write_with_a_lost_response_is_not_retried() {
    let world = World::new();
    let (_leader, service) = (world.service(1, true), world.service(2, true));
    world.set_link(1, LinkState::NoResponse);
    let error = put(&service, 5_000).await.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("undetermined", Outcome::Unknown));
    assert_eq!((world.proposals(), world.forwards()), (1, vec![1]));
}

#[tokio::test(start_paused = true)]
async fn read_with_a_lost_response_is_retried() {
    let world = World::new();
    let (_leader, service) = (world.service(1, true), world.service(2, true));
    world.set_link(1, LinkState::NoResponse);
    let heal = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        world.set_link(1, LinkState::Open);
    };
    let (got, ()) = tokio::join!(get(&service, ReadMode::Linearizable, 5_000), heal);
    assert_eq!(got.unwrap().served_by, NodeId(1));
    assert!(world.forwards().len() > 1);
}

#[tokio::test(start_paused = true)]
async fn unsent_write_follows_the_new_leader() {
    let world = World::new();
    let (_old, _new, service) =
        (world.service(1, true), world.service(3, true), world.service(2, true));
    world.set_link(1, LinkState::Closed);
    let elect = async {
        tokio::time::sleep(Duration::from_millis(400)).await;
        world.leader.send_replace(Some(NodeId(3)));
    };
    let (written, ()) = tokio::join!(put(&service, 5_000), elect);
    assert_eq!(written.unwrap().leader, Some(NodeId(3)));
    assert_eq!(world.proposals(), 1);
}

#[tokio::test(start_paused = true)]
async fn overload_is_retried_then_reported() {
    let world = World::new();
    let service = world.service(1, true);
    world.refuse_next(ProposeError::Overloaded);
    assert!(put(&service, 2_000).await.is_ok(), "one rejection is retried");
    for _ in 0..100 {
        world.refuse_next(ProposeError::Overloaded);
    }
    let error = put(&service, 500).await.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("overloaded", Outcome::NotApplied));
}

#[tokio::test(start_paused = true)]
async fn an_unknown_proposal_is_reported_and_not_repeated() {
    let world = World::new();
    let service = world.service(1, true);
    world.refuse_next(ProposeError::Unknown { reason: "deposed".into() });
    let error = put(&service, 2_000).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert_eq!(world.proposals(), 0);
}

#[tokio::test(start_paused = true)]
async fn group_refuses_slots_that_it_does_not_own() {
    let world = World::new();
    let service = world.service(1, true);
    put(&service, 1_000).await.unwrap();
    let slot = service.route("default", b"k").unwrap().slot.get();
    let elsewhere = if slot == 0 { 1 } else { 0 };
    world.own(9, elsewhere, elsewhere);
    assert_eq!(put(&service, 300).await.unwrap_err().code(), "unavailable");
    for read in [ReadMode::Linearizable, ReadMode::Stale] {
        assert_eq!(get(&service, read, 300).await.unwrap_err().code(), "unavailable");
    }
    let own_again = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        world.own(10, 0, Slot::COUNT - 1);
        world.edit_catalog(|catalog| catalog.epoch = 10);
    };
    let (written, ()) = tokio::join!(put(&service, 5_000), own_again);
    assert!(is_put(&written.unwrap(), false));
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_is_local_and_reports_its_age() {
    let world = World::new();
    let service = world.service(2, true);
    world.set_age(None);
    world.leader.send_replace(None);
    let got = get(&service, ReadMode::Stale, 1_000).await.unwrap();
    assert_eq!((got.served_by, got.staleness, got.row), (NodeId(2), None, None));
    world.set_age(Some(Duration::from_millis(40)));
    let got = get(&service, ReadMode::Stale, 1_000).await.unwrap();
    assert!(got.staleness.unwrap() >= Duration::from_millis(40));
    let outside = world.service(9, false);
    assert_eq!(get(&outside, ReadMode::Stale, 1_000).await.unwrap().served_by, NodeId(2));
}

#[tokio::test(start_paused = true)]
async fn client_disconnect_does_not_cancel_a_write() {
    let world = World::new();
    let service = world.service(1, true);
    {
        let mut write = Box::pin(put(&service, 5_000));
        // Polled once: the command is submitted, then the client disconnects.
        assert!(futures_util::poll!(&mut write).is_pending());
    }
    while world.proposals() == 0 {
        tokio::task::yield_now().await;
    }
    let got = get(&service, ReadMode::Linearizable, 1_000).await.unwrap();
    assert!(got.row.is_some());
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_are_never_proposed() {
    let world = World::new();
    let service = world.service(1, true);
    let write = |namespace, key: usize, value: usize| {
        let value = vec![0; value].into();
        let op = WriteOp::Put { value, content_type: None, expiry: KeyExpiry::None };
        let context = within(&service, 100);
        let service = service.clone();
        async move { service.write(namespace, vec![b'k'; key].into(), op.into(), context).await }
    };
    for (namespace, key, value, code) in [
        ("nope", 1, 1, "namespace_not_found"),
        ("default", 0, 1, "invalid"),
        ("default", 4_097, 1, "key_too_long"),
        ("default", 1, (1 << 20) + 1, "too_large"),
    ] {
        assert_eq!(write(namespace, key, value).await.unwrap_err().code(), code);
    }
    assert_eq!(world.proposals(), 0);
}

/// Returns the context with a user who has all rights.
fn by(user: &str, context: Context) -> Context {
    use tetrarch_placement::{AccessState, Right, Rule};

    let rights = [Right::Read, Right::Write, Right::Lock, Right::Admin].into_iter().collect();
    let rule = Rule { namespace: "*".to_owned(), prefix: Default::default(), rights };
    let mut state = AccessState::default();
    state.roles.insert("all".to_owned(), vec![rule]);
    state.users.insert(user.to_owned(), ["all".to_owned()].into());
    Context { access: Access::Of(Arc::new(state.grant(user).unwrap())), ..context }
}
