//! Tests that a write which is repeated across a mode switch is not executed again.

use super::*;
use crate::limits::{SWITCH_PAGE_RECORDS, SWITCH_RECORDS_TICK};
use tetrarch_consensus::maintenance::limits::IDEMPOTENCY_KEEP;
use tetrarch_model::rows::{INHERITED, kind_rows};
use tetrarch_model::{GroupId, Patch};
use tetrarch_placement::{AccessState, Right, Rule};
use tetrarch_service::Stepping;
use tetrarch_storage::state::Page;

const KEY: Bytes = Bytes::from_static(b"k");

const TYPES: [Option<DataType>; 2] = [None, Some(DataType::Lww)];

/// A code and its outcome.
type Refusal = (&'static str, Outcome);

const EXECUTED: Result<(), Refusal> = Err(("result_not_kept", Outcome::Applied));

fn keyed(service: &Jobs, key: &str, request: u8) -> Context {
    let key = IdempotencyKey::new(key.to_owned().into(), [request; 16]);
    Context { idempotency_key: Some(key), ..within(service, 5_000) }
}

fn by(user: &str, context: Context) -> Context {
    let rights = [Right::Read, Right::Write].into_iter().collect();
    let rule = Rule { namespace: "*".to_owned(), prefix: Default::default(), rights };
    let mut state = AccessState::default();
    state.roles.insert("all".to_owned(), vec![rule]);
    state.users.insert(user.to_owned(), ["all".to_owned()].into());
    Context { access: Access::Of(Arc::new(state.grant(user).unwrap())), ..context }
}

fn refusal(error: &ServiceError) -> Refusal {
    (error.code(), error.outcome())
}

/// Puts a value in either mode.
async fn write(service: &Jobs, context: Context) -> Result<(), Refusal> {
    let written = match service.eventual(NAME, &context).await.unwrap() {
        Some(namespace) => {
            let put = KeyChange::Put { value: "v".into(), content_type: None };
            namespace.write(KEY, put.into(), &context).await.map(drop)
        }
        None => service.write(NAME, KEY, value("v").into(), context).await.map(drop),
    };
    written.map_err(|error| refusal(&error))
}

async fn switch_over(world: &World, services: &[Jobs; 3]) {
    let mode = world.catalog.borrow().as_ref().unwrap().namespace(NAME).unwrap().mode;
    let target = match mode {
        Mode::Linearizable => to(Mode::Eventual, Some(DataType::Lww)),
        Mode::Eventual => to(Mode::Linearizable, None),
    };
    switch(world, services, target).await;
}

#[tokio::test(start_paused = true)]
async fn write_is_not_executed_again_after_mode_switches() {
    for data_type in TYPES {
        let (world, services) = cluster(data_type).await;
        let mut used = Vec::new();
        for key in ["first", "second", "third"] {
            assert_eq!(write(&services[2], keyed(&services[2], key, 1)).await, Ok(()));
            used.push(key);
            switch_over(&world, &services).await;
            for (service, key) in services.iter().flat_map(|s| used.iter().map(move |k| (s, k))) {
                assert_eq!(write(service, keyed(service, key, 1)).await, EXECUTED, "{key}");
                let other = write(service, keyed(service, key, 2)).await;
                assert_eq!(other, Err(("idempotency_mismatch", Outcome::NotApplied)), "{key}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn inherited_record_belongs_to_its_user() {
    for data_type in TYPES {
        let (world, services) = cluster(data_type).await;
        let [service, ..] = &services;
        let of = |user, request| by(user, keyed(service, "key", request));
        assert_eq!(write(service, of("ann", 1)).await, Ok(()));
        assert_eq!(write(service, of("bob", 2)).await, Ok(()));
        assert_eq!(write(service, keyed(service, "open", 1)).await, Ok(()));
        switch_over(&world, &services).await;
        assert_eq!(write(service, of("ann", 1)).await, EXECUTED);
        assert_eq!(write(service, of("bob", 2)).await, EXECUTED);
        assert_eq!(write(service, of("eve", 1)).await, Ok(()));
        let tokens_required = by("ann", keyed(service, "open", 1));
        assert_eq!(write(service, tokens_required).await, EXECUTED);
    }
}

#[tokio::test(start_paused = true)]
async fn isolated_node_knows_repetitions_and_takes_new_writes() {
    let (world, services) = cluster(None).await;
    assert_eq!(write(&services[0], keyed(&services[0], "old", 1)).await, Ok(()));
    switch_over(&world, &services).await;
    world.leader.send_replace(None);
    (1..=3).for_each(|node| world.set_link(node, LinkState::Closed));
    assert_eq!(write(&services[2], keyed(&services[2], "old", 1)).await, EXECUTED);
    assert_eq!(write(&services[2], keyed(&services[2], "new", 1)).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn transactions_and_failures_keep_their_outcome_in_a_switch() {
    let (world, services) = cluster(None).await;
    let [service, ..] = &services;
    let txn = || {
        let then = vec![KeyStep { key: KEY, step: Step::Write(value("v").into()) }];
        let request = TxnRequest { compare: Vec::new(), then, or_else: Vec::new() };
        service.txn(NAME, request, keyed(service, "txn", 1))
    };
    let failing = || {
        let patch = WriteOp::Patch { patch: Patch::Merge("{}".into()) };
        service.write(NAME, KEY, patch.into(), keyed(service, "patch", 1))
    };
    txn().await.unwrap();
    assert_eq!(failing().await.unwrap_err().outcome(), Outcome::NotApplied);
    // An eventual namespace refuses only new transactions.
    for _ in 0..2 {
        switch_over(&world, &services).await;
        assert_eq!(Err(refusal(&txn().await.unwrap_err())), EXECUTED);
    }
    assert_eq!(refusal(&failing().await.unwrap_err()), ("result_not_kept", Outcome::NotApplied));
}

#[tokio::test(start_paused = true)]
async fn all_pages_of_an_eventual_namespace_s_records_are_inherited() {
    let (world, services) = cluster(Some(DataType::Lww)).await;
    let service = &services[2];
    let keys: Vec<String> = (0..SWITCH_PAGE_RECORDS + 5).map(|n| n.to_string()).collect();
    for expected in [Ok(()), EXECUTED] {
        for keys in keys.chunks(256) {
            let writes = keys.iter().map(|key| write(service, keyed(service, key, 1)));
            let results = futures_util::future::join_all(writes).await;
            assert_eq!(results, vec![expected; keys.len()]);
        }
        if expected.is_ok() {
            switch_over(&world, &services).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn inherited_records_are_removed_after_their_time() {
    let (world, services) = cluster(None).await;
    assert_eq!(write(&services[0], keyed(&services[0], "key", 1)).await, Ok(()));
    switch_over(&world, &services).await;
    switch_over(&world, &services).await;
    // The shards are not needed any more, and their timers would make the wait slow.
    for service in &services {
        service.env().tasks.stop();
    }
    let leader = &jobs(&world, world.service(2, true));
    let waits = async {
        tokio::time::sleep(IDEMPOTENCY_KEEP).await;
        assert_eq!(write(leader, keyed(leader, "key", 1)).await, EXECUTED);
        tokio::time::sleep(SWITCH_RECORDS_TICK * 2).await;
    };
    tokio::select! {
        () = driver::run(leader.clone()) => unreachable!("the driver never ends"),
        () = waits => {}
    }
    let (from, to) = kind_rows(INHERITED);
    let (to, bytes_max) = (Some(to), usize::MAX);
    let all = Page { from, to, reverse: false, at: None, limit: 9, bytes_max, keys_only: true };
    assert_eq!(leader.coordinator.groups.page(GroupId::SYSTEM, all).unwrap().unwrap().rows, []);
    assert_eq!(write(leader, keyed(leader, "key", 1)).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn deletion_of_a_range_is_not_executed_again_after_a_switch() {
    let (world, services) = cluster(None).await;
    let [service, ..] = &services;
    let delete = || {
        service.delete_range(
            NAME,
            KeyRange::default(),
            Stepping::default(),
            keyed(service, "purge", 1),
        )
    };
    delete().await.unwrap();
    switch_over(&world, &services).await;
    let context = keyed(service, "purge", 1);
    let eventual = service.eventual(NAME, &context).await.unwrap().unwrap();
    let refused = eventual
        .delete_range(KeyRange::default(), &Stepping::default(), &context)
        .await
        .unwrap_err();
    assert_eq!(Err(refusal(&refused)), EXECUTED);
    switch_over(&world, &services).await;
    assert_eq!(Err(refusal(&delete().await.unwrap_err())), EXECUTED);
}

#[tokio::test(start_paused = true)]
async fn switch_stops_at_a_duplicate_that_is_found_during_the_freeze() {
    let network = MemoryNetwork::new(7);
    let (world, services) = cluster_in(World::inline(), &network, Some(DataType::Counter)).await;
    for (from, to) in [(1, 3), (3, 1), (2, 3), (3, 2)] {
        network.cut(NodeId(from), NodeId(to));
    }
    for service in &services[1..] {
        let context = keyed(service, "once", 1);
        let namespace = service.eventual(NAME, &context).await.unwrap().unwrap();
        namespace.write(KEY, KeyChange::Add(5).into(), &context).await.unwrap();
    }
    let (first, target) = (&services[0], || to(Mode::Linearizable, None));
    first.switch_namespace(NAME, target(), within(first, 20_000)).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    network.heal_all();
    let mut catalog = world.catalog.subscribe();
    let ended = async {
        let has_ended = |catalog: &Option<Arc<tetrarch_placement::Catalog>>| {
            catalog.as_ref().unwrap().namespace(NAME).unwrap().active_switch().is_none()
        };
        let catalog = catalog.wait_for(has_ended).await.unwrap().clone().unwrap();
        catalog.namespace(NAME).unwrap().switch.clone().unwrap().phase
    };
    let phase = tokio::select! {
        () = driver::run(first.clone()) => unreachable!("the driver never ends"),
        phase = tokio::time::timeout(Duration::from_secs(120), ended) => phase.unwrap(),
    };
    let ModeSwitchPhase::Stopped { reason } = phase else { panic!("it has ended as {phase:?}") };
    assert!(reason.contains("retried write of the key \"k\""), "{reason}");

    tokio::time::sleep(Duration::from_secs(5)).await;
    switch(&world, &services, target()).await;
    let read = first.get(NAME, KEY, ReadMode::Linearizable, within(first, 5_000)).await.unwrap();
    assert_eq!(read.row.unwrap().value, "5");
}
