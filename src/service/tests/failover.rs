//! Tests of requests whose node fails, or loses its leadership, while they wait for it.

use tokio::time::{Instant, sleep};

use super::*;
use crate::replica_read::read_index;
use tetrarch_consensus::fitness::{Diagnosis, Symptom};
use tetrarch_model::GroupId;
use tetrarch_peer::Suspicion;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Returns three nodes with replicas, of which the leader hangs, and the service of node 2 or, without
/// replicas, of node 9. The key `k` exists.
async fn hanging_leader(hosts: bool) -> (Arc<World>, Service) {
    let world = World::new();
    let [_, second, _] = [1, 2, 3].map(|node| world.service(node, true));
    let service = if hosts { second } else { world.service(9, false) };
    put(&service, 1_000).await.unwrap();
    world.set_link(1, LinkState::Hangs);
    (world, service)
}

/// Runs a request while node 1 is suspected after 200 ms, and node 3 leads after `elected` ms. Returns
/// its result and the milliseconds that it took.
async fn across_failover<T>(
    world: &World,
    elected: u64,
    request: impl Future<Output = T>,
) -> (T, u128) {
    let began = Instant::now();
    let failover = async {
        sleep(ms(200)).await;
        world.suspect(1, Some(Suspicion::Silent));
        sleep(ms(elected - 200)).await;
        world.leader.send_replace(Some(NodeId(3)));
    };
    tokio::join!(async { (request.await, began.elapsed().as_millis()) }, failover).0
}

async fn keyed_put(service: &Service) -> Result<WriteResult, ServiceError> {
    let idempotency_key = Some(IdempotencyKey::new(Bytes::from_static(b"once"), [1; 16]));
    let context = Context { idempotency_key, ..within(service, 9_000) };
    service.write("default", Bytes::from_static(b"k"), value("v").into(), context).await
}

fn assert_soon_after(elected: u64, took: u128, hosts: bool) {
    let latest = u128::from(elected) + if hosts { 0 } else { 50 };
    assert!((u128::from(elected)..=latest).contains(&took), "{took} ms, with a replica: {hosts}");
}

#[tokio::test(start_paused = true)]
async fn keyed_write_is_repeated_when_another_node_leads() {
    for (hosts, elected) in [(true, 220), (false, 220), (true, 1_630), (false, 1_630)] {
        let (world, service) = hanging_leader(hosts).await;
        let (written, took) = across_failover(&world, elected, keyed_put(&service)).await;
        assert_eq!(written.unwrap().leader, Some(NodeId(3)));
        assert_soon_after(elected, took, hosts);
    }
}

#[tokio::test(start_paused = true)]
async fn node_without_replicas_finds_the_successor_of_a_slow_leader() {
    let (world, service) = hanging_leader(false).await;
    let since = service.env().clock.now();
    let slow = Diagnosis { symptom: Symptom::SlowLink, since, time_ms: 5_000, is_overdue: true };
    world.assessment.send_modify(|assessment| _ = assessment.nodes.insert(NodeId(1), slow));
    world.leader.send_replace(Some(NodeId(3)));
    let lost = put(&service, 2_000).await.unwrap_err();
    assert!(matches!(lost.kind, ErrorKind::OutcomeUnknown { .. }), "{lost}");
    assert_eq!(put(&service, 2_000).await.unwrap().leader, Some(NodeId(3)));
}

#[tokio::test(start_paused = true)]
async fn write_without_a_key_is_unknown_when_another_node_leads() {
    for hosts in [true, false] {
        let (world, service) = hanging_leader(hosts).await;
        let (written, took) = across_failover(&world, 630, put(&service, 9_000)).await;
        assert!(matches!(written.unwrap_err().kind, ErrorKind::OutcomeUnknown { .. }));
        assert_soon_after(630, took, hosts);
        assert_eq!(world.proposals(), 1, "the write is not repeated");
    }
}

#[tokio::test(start_paused = true)]
async fn reads_continue_when_another_node_leads() {
    for hosts in [true, false] {
        let (world, service) = hanging_leader(hosts).await;
        let read = get(&service, ReadMode::Linearizable, 9_000);
        let (got, took) = across_failover(&world, 230, read).await;
        assert!(got.unwrap().row.is_some());
        assert_soon_after(230, took, hosts);
    }
}

#[tokio::test(start_paused = true)]
async fn read_index_of_scans_continues_when_another_node_leads() {
    for hosts in [true, false] {
        let (world, service) = hanging_leader(hosts).await;
        let deadline = within(&service, 9_000).deadline;
        let index = read_index(service.query_context.reader.as_ref(), GroupId(1), deadline);
        let (index, took) = across_failover(&world, 230, index).await;
        index.unwrap();
        assert_soon_after(230, took, hosts);
    }
}

#[tokio::test(start_paused = true)]
async fn stale_read_leaves_a_suspected_node_at_once() {
    let (world, service) = hanging_leader(false).await;
    let (got, took) = across_failover(&world, 900, get(&service, ReadMode::Stale, 9_000)).await;
    assert_ne!(got.unwrap().served_by, NodeId(1));
    assert_eq!(took, 200);
}

#[tokio::test(start_paused = true)]
async fn write_waits_instead_of_going_to_a_silent_leader() {
    let (world, service) = hanging_leader(true).await;
    world.suspect(1, Some(Suspicion::Silent));
    let began = Instant::now();
    let answers_again = async {
        sleep(ms(500)).await;
        world.set_link(1, LinkState::Open);
        world.suspect(1, None);
    };
    let (written, ()) = tokio::join!(put(&service, 9_000), answers_again);
    assert_eq!((written.unwrap().leader, began.elapsed()), (Some(NodeId(1)), ms(500)));
}

#[tokio::test(start_paused = true)]
async fn false_suspicion_does_not_end_a_write() {
    let (world, service) = hanging_leader(true).await;
    world.set_link(1, LinkState::Open);
    world.set_round_trip(ms(600));
    let suspect = async {
        sleep(ms(100)).await;
        world.suspect(1, Some(Suspicion::Silent));
    };
    tokio::join!(put(&service, 9_000), suspect).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn deposed_leader_has_time_to_answer_but_not_for_ever() {
    for link in [LinkState::Open, LinkState::Hangs] {
        let (world, service) = hanging_leader(true).await;
        world.set_link(1, link);
        world.set_round_trip(ms(300));
        let began = Instant::now();
        let transfer = async {
            sleep(ms(100)).await;
            world.leader.send_replace(Some(NodeId(2)));
        };
        let (written, ()) = tokio::join!(put(&service, 9_000), transfer);
        assert_eq!(written.is_ok(), link == LinkState::Open, "{written:?}");
        assert!(began.elapsed() <= ms(100) + limits::DEPOSED_WRITE_WAIT_MAX);
    }
}

#[tokio::test(start_paused = true)]
async fn node_without_a_replica_remembers_the_leader() {
    let (world, service) = hanging_leader(false).await;
    world.set_link(1, LinkState::Open);
    for leader in [2, 3, 1] {
        world.leader.send_replace(Some(NodeId(leader)));
        put(&service, 1_000).await.unwrap();
        let before = world.forwards().len();
        put(&service, 1_000).await.unwrap();
        assert_eq!(world.forwards()[before..], [leader]);
    }
}

#[tokio::test(start_paused = true)]
async fn staleness_error_is_not_hidden_by_a_suspected_node() {
    let (world, service) = hanging_leader(true).await;
    world.suspect(1, Some(Suspicion::Silent));
    world.set_age(Some(ms(900)));
    let error = get(&service, ReadMode::Bounded(ms(100)), 9_000).await.unwrap_err();
    assert!(matches!(error.kind, ErrorKind::TooStale { .. }), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn read_whose_answer_takes_longer_than_an_attempt_succeeds() {
    let world = World::new();
    let [_leader, service] = [world.service(1, true), world.service(9, false)];
    put(&service, 1_000).await.unwrap();
    world.set_round_trip(limits::READ_ATTEMPT_MAX * 3 / 2);
    get(&service, ReadMode::Linearizable, 9_000).await.unwrap();
}
