//! Tests of reads by followers, sessions and staleness bounds.

use super::*;
use tetrarch_placement::{NodeAttributes, PlacementState};

#[tokio::test(start_paused = true)]
async fn follower_reads_locally_at_the_read_index() {
    let world = World::new();
    let (leader, follower) = (world.service(1, true), world.service(2, true));
    let written = put(&leader, 1_000).await.unwrap();
    let got = get(&follower, ReadMode::Linearizable, 1_000).await.unwrap();
    assert_eq!((got.served_by, got.index), (NodeId(2), written.index));
    assert_eq!(got.row.unwrap().write_index, written.index);
    assert_eq!(world.forwards(), [1], "the read index, nothing else");
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_lags_forwards_the_read() {
    let world = World::new();
    let (leader, follower) = (world.service(1, true), world.service(2, true));
    world.hold(2);
    let written = put(&leader, 1_000).await.unwrap();
    let got = get(&follower, ReadMode::Linearizable, 10_000).await.unwrap();
    assert_eq!((got.served_by, got.row.unwrap().write_index), (NodeId(1), written.index));
}

#[tokio::test(start_paused = true)]
async fn a_session_waits_for_what_it_has_seen() {
    let world = World::new();
    let (leader, follower) = (world.service(1, true), world.service(2, true));
    world.hold(2);
    let written = put(&leader, 1_000).await.unwrap();
    let stale = get(&follower, ReadMode::Session, 1_000).await.unwrap();
    assert_eq!(stale.row, None, "without a session the replica may lag");
    let mut context = within(&follower, 5_000);
    context.session.note(written.group, written.index);
    let read = follower.get("default", Bytes::from_static(b"k"), ReadMode::Session, context);
    let catch_up = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        world.release(2);
    };
    let (got, ()) = tokio::join!(read, catch_up);
    let got = got.unwrap();
    assert_eq!((got.served_by, got.row.unwrap().write_index), (NodeId(2), written.index));
}

#[tokio::test(start_paused = true)]
async fn a_session_that_no_replica_can_keep_is_refused() {
    let world = World::new();
    let service = world.service(1, true);
    let written = put(&service, 1_000).await.unwrap();
    for read in [ReadMode::Session, ReadMode::Stale, ReadMode::Linearizable] {
        let mut context = within(&service, 200);
        context.session.note(written.group, written.index + 1_000);
        let error = service.get("default", Bytes::from_static(b"k"), read, context).await;
        assert_eq!(error.unwrap_err().code(), "session_behind", "{read:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn bounded_read_falls_back_to_the_leader() {
    let world = World::new();
    let (_leader, follower) = (world.service(1, true), world.service(2, true));
    let bounded = ReadMode::Bounded(Duration::from_millis(500));
    world.set_age(Some(Duration::from_millis(20)));
    assert_eq!(get(&follower, bounded, 1_000).await.unwrap().served_by, NodeId(2));
    world.set_age(Some(Duration::from_secs(5)));
    let got = get(&follower, bounded, 1_000).await.unwrap();
    assert_eq!((got.served_by, got.staleness), (NodeId(1), Some(Duration::ZERO)));
    world.leader.send_replace(None);
    let error = get(&follower, bounded, 1_000).await.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("too_stale", Outcome::NotApplied));
}

#[tokio::test(start_paused = true)]
async fn follower_reads_share_read_index_requests() {
    let world = World::new();
    let (leader, follower) = (world.service(1, true), world.service(2, true));
    put(&leader, 1_000).await.unwrap();
    let reads = (0..100).map(|_| get(&follower, ReadMode::Linearizable, 1_000));
    for got in futures_util::future::join_all(reads).await {
        assert_eq!(got.unwrap().served_by, NodeId(2));
    }
    let forwards = world.forwards().len();
    assert!(forwards <= 10, "100 reads that came together asked {forwards} times");
}

#[tokio::test(start_paused = true)]
async fn a_node_without_replicas_reads_in_its_zone() {
    let world = World::new();
    let [_leader, _far, _near] = [1, 2, 3].map(|node| world.service(node, true));
    world.edit_catalog(|catalog| {
        let entry = catalog.nodes[&NodeId(3)].clone();
        catalog.nodes.insert(NodeId(4), entry);
        let zones = [(3, "b"), (4, "b")].map(|(node, zone)| {
            let attributes = NodeAttributes { zone: zone.to_owned(), is_reader: false };
            (NodeId(node), attributes)
        });
        catalog.placement = Some(PlacementState { nodes: zones.into(), ..Default::default() });
    });
    let service = world.service(4, false);
    let written = put(&service, 1_000).await.unwrap();
    let got = get(&service, ReadMode::Linearizable, 1_000).await.unwrap();
    assert_eq!((got.served_by, got.row.unwrap().write_index), (NodeId(3), written.index));
}
