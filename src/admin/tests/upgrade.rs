//! Tests of the end of an upgrade: what is refused before it, and what it waits for.

use super::*;
use crate::SettingsChange;
use tetrarch_consensus::PendingUpgrade;
use tetrarch_model::NodeId;
use tetrarch_placement::CATALOG_FORMAT;

/// Returns an upgrade that waits for node 2, which is older, and node 3, which is silent.
fn half_way() -> PendingUpgrade {
    PendingUpgrade {
        older: vec![NodeId(2)],
        silent: vec![NodeId(3)],
        held_back_by: Vec::new(),
        ms_left: None,
    }
}

#[tokio::test(start_paused = true)]
async fn new_format_change_needs_a_finalized_upgrade() {
    let world = World::inline();
    let service = admin(&world, world.service(1, true));
    let copies = || SettingsChange { replicas: Some(2), ..SettingsChange::default() };
    world.begin_upgrade(PendingUpgrade::default());
    let before = world.catalog.borrow().clone();
    let refused = service.change_settings(copies(), within(&service, 5_000)).await.unwrap_err();
    assert!(refused.to_string().contains("tetrarch cluster finalize"), "{refused}");
    assert_eq!(*world.catalog.borrow(), before);
    service.finalize_upgrade(None, within(&service, 5_000)).await.unwrap();
    service.change_settings(copies(), within(&service, 5_000)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn finalize_is_idempotent_and_needs_no_older_node() {
    let world = World::inline();
    let (_leader, service) =
        (admin(&world, world.service(1, true)), admin(&world, world.service(2, true)));
    let finalize = async |without: Option<u64>| {
        service.finalize_upgrade(without.map(NodeId), within(&service, 5_000)).await
    };
    let founded = finalize(None).await.unwrap();
    assert_eq!(service.catalog().unwrap().epoch, founded.epoch, "a new cluster needs no change");

    world.begin_upgrade(half_way());
    let refused = finalize(None).await.unwrap_err().to_string();
    assert!(refused.contains("node 2 runs") && refused.contains("node 3 does not"), "{refused}");
    let refused = finalize(Some(2)).await.unwrap_err().to_string();
    assert!(refused.contains("node 2 runs"), "a node that runs is not gone: {refused}");
    assert_eq!(service.catalog().unwrap().format(), 1);
    world.begin_upgrade(PendingUpgrade { older: Vec::new(), ..half_way() });
    let epoch = finalize(Some(3)).await.unwrap().epoch;
    assert_eq!(service.catalog().unwrap().format(), CATALOG_FORMAT);
    assert_eq!(finalize(None).await.unwrap().epoch, epoch, "the second time changes nothing");
}
