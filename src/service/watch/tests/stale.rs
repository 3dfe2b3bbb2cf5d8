//! Tests of watches that accept a stale view: their age, and a bound on it.

use super::*;
use crate::testing::LinkState;
use crate::watch::limits::WATCH_UNCONFIRMED_MAX;

async fn watch_all(service: &Service, read: ReadMode) -> Result<Watch, ServiceError> {
    let context = Context::new(service.env().clock.now() + Duration::from_secs(5), "test");
    service.watch("default", WatchRequest { read, ..request("", Since::Now) }, context).await
}

#[tokio::test(start_paused = true)]
async fn stale_watch_outlasts_a_partition_and_a_bounded_one_ends_at_its_bound() {
    let world = World::new();
    let (_leader, cut_off) = (world.service(1, true), world.service(2, true));
    let bound = 2 * WATCH_UNCONFIRMED_MAX;
    let mut stale = watch_all(&cut_off, ReadMode::Stale).await.unwrap();
    let mut bounded = watch_all(&cut_off, ReadMode::Bounded(bound)).await.unwrap();
    assert!(!stale.freshness().unwrap().is_stale);

    world.set_link(2, LinkState::Closed);
    let end = event(&mut bounded).await;
    std::assert_matches!(end, WatchEvent::End { reason: EndReason::Unavailable, .. });
    assert!(bounded.freshness().unwrap().age > Some(bound));
    let refused = watch_all(&cut_off, ReadMode::Bounded(bound)).await.unwrap_err();
    assert_eq!(refused.kind, ErrorKind::TooStale { bound });

    std::assert_matches!(stale.next().await, Some(WatchEvent::Bookmark { .. }));
    let freshness = stale.freshness().unwrap();
    assert!(freshness.is_stale && freshness.age > Some(bound), "{freshness:?}");
}

#[tokio::test(start_paused = true)]
async fn watch_with_a_backlog_is_stale_at_a_current_node() {
    let world = World::new();
    let service = world.service(1, true);
    let mut watch = watch_all(&service, ReadMode::Stale).await.unwrap();
    set(&service, "k", "1").await;
    tokio::time::sleep(2 * WATCH_UNCONFIRMED_MAX).await;
    std::assert_matches!(watch.next().await, Some(WatchEvent::Bookmark { .. }));
    assert!(watch.freshness().unwrap().is_stale);
    std::assert_matches!(event(&mut watch).await, WatchEvent::Change(_));
    for _ in 0..2 {
        std::assert_matches!(watch.next().await, Some(WatchEvent::Bookmark { .. }));
    }
    assert!(!watch.freshness().unwrap().is_stale);
}
