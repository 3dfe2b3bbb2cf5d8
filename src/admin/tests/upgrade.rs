//! Tests of the end of an upgrade: what is refused before it, and what it waits for.

use super::*;
use tetrarch_consensus::PendingUpgrade;
use tetrarch_model::NodeId;
use tetrarch_placement::{CATALOG_FORMAT, SERVING_FORMAT_MIN};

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
async fn node_below_the_gate_is_ready_for_nothing() {
    let world = World::inline();
    world.edit_catalog(|catalog| catalog.finalized_format = 5);
    let service = admin(&world, world.service(1, true));
    service.service().env().tasks.progress().set("node 2 does not answer");
    let refusal = service.gate_refusal().unwrap();
    assert!(refusal.contains("0.5.0 or older") && refusal.contains("node 2 does not"), "{refusal}");
    assert_eq!(service.namespace_obstacles("default", true), [refusal.as_str()]);
    let nothing = Readiness { obstacles: vec![refusal], ..Readiness::default() };
    assert_eq!(service.readiness(), nothing);
    world.begin_upgrade(PendingUpgrade::default());
    assert_eq!(service.gate_refusal(), None);
}

#[tokio::test(start_paused = true)]
async fn finalize_is_idempotent_and_needs_no_older_node() {
    let world = World::inline();
    let (_leader, service) =
        (admin(&world, world.service(1, true)), admin(&world, world.service(2, true)));
    let finalize =
        async |without: &[NodeId]| service.finalize_upgrade(without, within(&service, 5_000)).await;
    let founded = finalize(&[]).await.unwrap();
    assert_eq!(service.catalog().unwrap().epoch, founded.epoch, "a new cluster needs no change");

    world.begin_upgrade(half_way());
    let refused = finalize(&[]).await.unwrap_err().to_string();
    assert!(refused.contains("node 2 runs") && refused.contains("node 3 does not"), "{refused}");
    let refused = finalize(&[NodeId(2)]).await.unwrap_err().to_string();
    assert!(refused.contains("node 2 runs"), "a node that runs is not gone: {refused}");
    assert_eq!(service.catalog().unwrap().format(), SERVING_FORMAT_MIN);
    world.begin_upgrade(PendingUpgrade {
        silent: vec![NodeId(3), NodeId(4)],
        ..PendingUpgrade::default()
    });
    let epoch = finalize(&[NodeId(3), NodeId(4)]).await.unwrap().epoch;
    assert_eq!(service.catalog().unwrap().format(), CATALOG_FORMAT);
    assert_eq!(finalize(&[]).await.unwrap().epoch, epoch, "the second time changes nothing");
}
