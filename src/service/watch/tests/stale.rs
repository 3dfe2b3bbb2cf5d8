//! Tests of watches that accept a stale view: their age, a bound on it, and the replicas that they must avoid.

use super::*;
use crate::testing::LinkState;
use crate::watch::limits::WATCH_UNCONFIRMED_MAX;
use tetrarch_model::NodeId;
use tetrarch_placement::CatalogCommand;

/// Enough for each group to get some.
const KEYS: usize = 40;

async fn write_keys(service: &Service) {
    for number in 0..KEYS {
        set(service, &number.to_string(), "v").await;
    }
}

async fn keys_in_stale_view(service: &Service) -> usize {
    let initial = WatchRequest { read: ReadMode::Stale, initial: true, ..request("", Since::Now) };
    let mut watch = service.watch("default", initial, context()).await.unwrap();
    let mut keys = 0;
    while matches!(event(&mut watch).await, WatchEvent::Change(_)) {
        keys += 1;
    }
    keys
}

/// Changes the history in the catalog, without recording its start.
fn set_history(world: &World, history_ms: u64) {
    let command = CatalogCommand::ChangeNamespace {
        name: "default".to_owned(),
        if_epoch: None,
        key_bytes_max: None,
        value_bytes_max: None,
        quota: None,
        history_ms: Some(history_ms),
        topology: None,
    };
    world.edit_catalog(|catalog| drop(catalog.apply(&command)));
}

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

#[tokio::test(start_paused = true)]
async fn stale_view_is_not_from_before_a_history_that_is_being_enabled() {
    let world = World::new();
    let services = [world.service(1, true), world.service(2, true), world.service(3, false)];
    set_history(&world, 0);
    world.hold(2);
    write_keys(&services[0]).await;
    set_history(&world, 60_000);
    assert_eq!(keys_in_stale_view(&services[2]).await, KEYS);
}

#[tokio::test(start_paused = true)]
async fn read_replica_that_awaits_its_rows_takes_a_stale_view_from_the_voters() {
    let world = World::new();
    let reader = NodeId(3);
    world.edit_catalog(|catalog| {
        catalog.placement.get_or_insert_default().nodes.entry(reader).or_default().is_reader = true;
        for entry in catalog.groups.values_mut() {
            entry.replicas.retain(|node| *node != reader);
            entry.preferred = NodeId(1);
        }
    });
    let services = [1, 2, 3].map(|node| world.service(node, true));
    world.hold(3);
    world.set_age(None);
    write_keys(&services[0]).await;
    assert_eq!(keys_in_stale_view(&services[2]).await, KEYS);
}
