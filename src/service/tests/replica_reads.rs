//! Tests when a read of a group's changes reports a trimmed history, while some replicas do not respond.

use super::*;
use crate::limits::REPLICA_READ_TRIMMED_WAIT_MAX;
use crate::replica_read::{ChangesQuery, ReplicaReadError, read_changes};

const SHORT: Duration = Duration::from_millis(100);

/// Returns node 1 of a cluster whose replicas have trimmed their histories. Node 3 may lack its replica.
async fn trimmed_cluster(world: &Arc<World>, third_hosts: bool) -> Service {
    drop([world.service(2, true), world.service(3, third_hosts)]);
    let service = world.service(1, true);
    put(&service, 1_000).await.unwrap();
    world.trim(world.index());
    service
}

/// Asks for all changes of a group, and returns why there are none.
async fn read_from_start(service: &Service, timeout: Duration) -> ReplicaReadError {
    let (from, to) = (Bytes::new(), Bytes::from_static(&[0xff]));
    let query = ChangesQuery { after: 0, from, to, bytes_max: 1, at_least: 0, wait_ms: 0 };
    let (reader, deadline) = (&*service.query_context.reader, service.env().clock.now() + timeout);
    read_changes(reader, GroupId(1), query, deadline).await.unwrap_err()
}

#[tokio::test(start_paused = true)]
async fn history_is_not_trimmed_while_a_replica_had_no_time_to_respond() {
    let world = World::new();
    let service = trimmed_cluster(&world, true).await;
    world.set_round_trip(2 * SHORT);
    let early = read_from_start(&service, SHORT).await;
    assert!(matches!(early, ReplicaReadError::Unavailable { .. }), "{early}");
    let late = read_from_start(&service, 10 * SHORT).await;
    assert!(matches!(late, ReplicaReadError::Gone { all: true, .. }), "{late}");
}

#[tokio::test(start_paused = true)]
async fn history_is_not_trimmed_if_a_hanging_replica_took_the_time_of_another() {
    let world = World::new();
    let service = trimmed_cluster(&world, true).await;
    world.set_link(2, LinkState::Hangs);
    let error = read_from_start(&service, REPLICA_READ_TRIMMED_WAIT_MAX + SHORT).await;
    assert!(matches!(error, ReplicaReadError::Unavailable { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn short_request_learns_of_a_trimmed_history_beside_a_dead_replica() {
    let world = World::new();
    let service = trimmed_cluster(&world, true).await;
    world.set_link(3, LinkState::Closed);
    let error = read_from_start(&service, SHORT).await;
    assert!(matches!(error, ReplicaReadError::Gone { all: false, .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn replica_that_is_not_open_yet_may_still_have_the_history() {
    let world = World::new();
    let service = trimmed_cluster(&world, false).await;
    let without_replica = read_from_start(&service, SHORT).await;
    assert!(
        matches!(without_replica, ReplicaReadError::Gone { all: true, .. }),
        "{without_replica}"
    );
    world.set_opening(3);
    let error = read_from_start(&service, 2 * REPLICA_READ_TRIMMED_WAIT_MAX).await;
    assert!(matches!(error, ReplicaReadError::Gone { all: false, .. }), "{error}");
}
