//! Tests of bookmarks: a watch has them only while its groups are confirmed.

use super::*;
use crate::testing::LinkState;
use crate::watch::limits::WATCH_UNCONFIRMED_MAX;

async fn watch_all(service: &Service, since: Since) -> Result<Watch, ServiceError> {
    let context = Context::new(service.env().clock.now() + Duration::from_secs(5), "test");
    service.watch("default", request("", since), context).await
}

/// Asserts that the watch has nothing but bookmarks for this long.
async fn assert_idle(watch: &mut Watch, time: Duration) {
    let end = tokio::time::Instant::now() + time;
    while tokio::time::Instant::now() < end {
        let next = watch.next().await;
        std::assert_matches!(next, Some(WatchEvent::Bookmark { .. }));
    }
}

/// Returns the cursor with which the watch ends as unavailable.
async fn unavailable(watch: &mut Watch) -> Since {
    let limit = WATCH_UNCONFIRMED_MAX + Duration::from_secs(1);
    match tokio::time::timeout(limit, event(watch)).await.expect("the watch ends") {
        WatchEvent::End { reason: EndReason::Unavailable, cursor } => {
            Since::Cursor(cursor.to_string())
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn watch_at_a_cut_off_node_ends_and_continues_elsewhere() {
    for has_replicas in [true, false] {
        let world = World::new();
        let (leader, cut_off) = (world.service(1, true), world.service(2, has_replicas));
        let mut watch = watch_all(&cut_off, Since::Now).await.unwrap();
        assert_idle(&mut watch, 3 * WATCH_UNCONFIRMED_MAX).await;
        world.set_link(2, LinkState::Closed);
        let cursor = unavailable(&mut watch).await;
        let refused = watch_all(&cut_off, cursor.clone()).await.unwrap_err();
        assert!(matches!(refused.kind, ErrorKind::Unavailable { .. }), "{refused:?}");
        set(&leader, "k", "after").await;
        let mut resumed = watch_all(&leader, cursor).await.unwrap();
        let WatchEvent::Change(change) = event(&mut resumed).await else { panic!("a change") };
        assert_eq!(change.row.unwrap().value, "after");
    }
}

#[tokio::test(start_paused = true)]
async fn one_unconfirmed_group_ends_a_watch() {
    let world = World::new();
    let mut watch = watch_all(&world.service(1, true), Since::Now).await.unwrap();
    world.silence(Some(GroupId(5)));
    unavailable(&mut watch).await;
}

#[tokio::test(start_paused = true)]
async fn election_ends_no_watch() {
    let world = World::new();
    let mut watch = watch_all(&world.service(2, true), Since::Now).await.unwrap();
    world.leader.send_replace(None);
    assert_idle(&mut watch, WATCH_UNCONFIRMED_MAX / 2).await;
    world.leader.send_replace(Some(tetrarch_model::NodeId(3)));
    assert_idle(&mut watch, 3 * WATCH_UNCONFIRMED_MAX).await;
}

#[tokio::test(start_paused = true)]
async fn stalled_replica_is_bypassed_or_ends_the_watch() {
    let world = World::new();
    let (leader, stalled) = (world.service(1, true), world.service(2, true));
    let mut watch = watch_all(&stalled, Since::Now).await.unwrap();
    world.hold(2);
    set(&leader, "k", "1").await;
    assert!(matches!(event(&mut watch).await, WatchEvent::Change(_)));
    assert_idle(&mut watch, 2 * WATCH_UNCONFIRMED_MAX).await;
    // The reports of the leader still arrive, but no replica sends the change.
    world.set_link(1, LinkState::Closed);
    set(&leader, "k", "2").await;
    unavailable(&mut watch).await;
}
