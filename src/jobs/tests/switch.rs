//! Tests of mode switches of a linearizable namespace: rejected writes, and no lost or late ones.

use super::*;
use crate::mode_switch::driver;
use tetrarch_model::eventual::DataType;
use tetrarch_placement::{
    Layout, Mode, ModeSwitchPhase, ModeSwitchTarget, NamespaceEntry, Siblings, Topology,
};

const NAME: &str = "default";

fn to_counter() -> ModeSwitchTarget {
    ModeSwitchTarget {
        mode: Mode::Eventual,
        layout: Layout::Spread,
        history_ms: 0,
        data_type: Some(DataType::Counter),
        topology: Topology::Mesh,
        siblings: Siblings::Refuse,
        began_ms: 5,
    }
}

async fn put_number(service: &Jobs, key: &'static str) -> Result<WriteResult, ServiceError> {
    let context = within(service, 2_000);
    service.write(NAME, Bytes::from_static(key.as_bytes()), value("1").into(), context).await
}

async fn begin(service: &Jobs) -> Result<SwitchView, ServiceError> {
    service.switch_namespace(NAME, to_counter(), within(service, 5_000)).await
}

fn phase(world: &World) -> ModeSwitchPhase {
    let catalog = world.catalog.borrow().clone().unwrap();
    let switch = catalog.namespace(NAME).and_then(|entry| entry.switch.clone());
    switch.unwrap().phase
}

/// Drives the mode switches of a node until the phase is as required.
async fn drive_until(world: &World, service: &Jobs, is_reached: impl Fn(&ModeSwitchPhase) -> bool) {
    let reached = async {
        let mut catalog = world.catalog.subscribe();
        while !is_reached(&phase(world)) {
            catalog.changed().await.unwrap();
        }
    };
    tokio::select! {
        () = driver::run(service.clone()) => unreachable!("the driver never ends"),
        () = reached => {}
    }
}

#[tokio::test(start_paused = true)]
async fn switch_refuses_writes_until_cancelled() {
    let world = World::inline();
    let (leader, other) =
        (jobs(&world, world.service(1, true)), jobs(&world, world.service(2, true)));
    put_number(&leader, "k").await.unwrap();
    let begun = begin(&other).await.unwrap();
    assert_eq!(begun.switch.phase, ModeSwitchPhase::Freezing);
    assert_eq!(
        begin(&leader).await.unwrap().switch.job,
        begun.switch.job,
        "the repeated request finds the job"
    );
    for service in [&leader, &other] {
        let refused = put_number(service, "k").await.unwrap_err();
        assert_eq!((refused.code(), refused.outcome()), ("switching", Outcome::NotApplied));
        assert!(get(service, ReadMode::Linearizable, 1_000).await.unwrap().row.is_some());
    }
    let cancelled = leader.cancel_switch(NAME, within(&leader, 5_000)).await.unwrap();
    assert!(matches!(cancelled.switch.phase, ModeSwitchPhase::Stopped { .. }));
    put_number(&other, "k").await.unwrap();
    let none = leader.cancel_switch(NAME, within(&leader, 5_000)).await.unwrap_err();
    assert_eq!(none.code(), "no_switch");
}

#[tokio::test(start_paused = true)]
async fn copy_phase_refuses_writes_by_an_old_catalog() {
    let world = World::inline();
    let (leader, other) =
        (jobs(&world, world.service(1, true)), jobs(&world, world.service(2, true)));
    put_number(&leader, "before").await.unwrap();
    world.hold(2);
    begin(&leader).await.unwrap();
    drive_until(&world, &leader, |phase| *phase == ModeSwitchPhase::Copying).await;
    // The node does not know of the switch, and forwards its write to the leader.
    let write = put_number(&other, "late");
    let late = async {
        tokio::time::sleep(Duration::from_millis(150)).await;
        world.release(2);
    };
    let (written, ()) = tokio::join!(write, late);
    assert_eq!(written.unwrap_err().code(), "switching");
    let found = leader
        .get(NAME, Bytes::from_static(b"late"), ReadMode::Linearizable, within(&leader, 1_000))
        .await
        .unwrap();
    assert_eq!(found.row, None, "a rejected write took effect");
}

#[tokio::test(start_paused = true)]
async fn precheck_names_unconvertible_keys() {
    let world = World::inline();
    let service = jobs(&world, world.service(1, true));
    put_number(&service, "one").await.unwrap();
    put(&service, 1_000).await.unwrap();
    let precheck =
        service.precheck_switch(NAME, &to_counter(), &within(&service, 5_000)).await.unwrap();
    assert_eq!((precheck.keys, precheck.obstacles, precheck.is_complete), (2, 1, true));
    assert_eq!(precheck.named[0].key, "k");
    let refused = begin(&service).await.unwrap_err();
    assert_eq!((refused.code(), refused.outcome()), ("switch_blocked", Outcome::NotApplied));
    put_number(&service, "one").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_switch_stops_at_a_key_that_cannot_be_converted() {
    let world = World::inline();
    let service = jobs(&world, world.service(1, true));
    put_number(&service, "one").await.unwrap();
    begin(&service).await.unwrap();
    // As if the write had arrived after the precheck and before the freeze.
    let name = NAME.to_owned();
    world.edit_catalog(|catalog| {
        let entry = catalog.namespaces.get_mut(&name).unwrap();
        *entry = NamespaceEntry { switch: None, ..entry.clone() };
    });
    put(&service, 1_000).await.unwrap();
    let context = within(&service, 5_000);
    let command = tetrarch_placement::CatalogCommand::SwitchNamespace {
        name: NAME.to_owned(),
        to: to_counter(),
    };
    service.step_switch(NAME, &command, &context).await.unwrap();
    drive_until(&world, &service, |phase| matches!(phase, ModeSwitchPhase::Stopped { .. })).await;
    let ModeSwitchPhase::Stopped { reason } = phase(&world) else {
        unreachable!("it was waited for")
    };
    assert!(reason.contains("\"k\""), "{reason}");
    put(&service, 1_000).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn switch_refuses_to_renew_or_end_the_ttl_of_a_key() {
    let world = World::inline();
    let service = jobs(&world, world.service(1, true));
    let context = || within(&service, 5_000);
    let expiry = KeyExpiry::Ttl(60_000);
    let op = WriteOp::Put { value: Bytes::from_static(b"1"), content_type: None, expiry };
    service.write(NAME, Bytes::from_static(b"k"), op.into(), context()).await.unwrap();
    let read = get(&service, ReadMode::Linearizable, 1_000).await.unwrap();
    let lease = read.row.unwrap().lease.unwrap();
    let to = ModeSwitchTarget { data_type: Some(DataType::Lww), ..to_counter() };
    let command = tetrarch_placement::CatalogCommand::SwitchNamespace { name: NAME.to_owned(), to };
    service.step_switch(NAME, &command, &context()).await.unwrap();
    assert_eq!(service.lease_renew(lease, context()).await.unwrap_err().code(), "switching");
    assert_eq!(service.lease_revoke(lease, context()).await.unwrap_err().code(), "switching");
    service.cancel_switch(NAME, context()).await.unwrap();
    service.lease_renew(lease, context()).await.unwrap();
}
