//! Tests of restores: clients are kept out at every node, and never see a part of the data.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use tetrarch_model::eventual::{Actor, DataType, KeyChange, Vector};
use tetrarch_model::load::BlockRow;
use tetrarch_peer::MemoryNetwork;
use tetrarch_placement::restore::{
    RestoreCommand, RestoreProgress, RestoreSource, RestoreTarget, RestoredCopies, restore_alias,
};
use tetrarch_placement::{CatalogCommand, Layout, Mode, NamespaceLimits, Topology};
use tetrarch_service::Namespaces;
use tetrarch_service::eventual::{EventualScanRequest, EventualWrite};

async fn begin(
    service: &Jobs,
    name: &str,
    data_type: Option<DataType>,
) -> Result<u64, ServiceError> {
    let (backup, namespace) = ("b1".to_owned(), "old".to_owned());
    let target = RestoreTarget {
        source: RestoreSource { backup, namespace, steps: 1, ..RestoreSource::default() },
        mode: if data_type.is_some() { Mode::Eventual } else { Mode::Linearizable },
        layout: Layout::Spread,
        limits: NamespaceLimits::default(),
        quota: None,
        history_ms: 0,
        data_type,
    };
    let targets = BTreeMap::from([(name.to_owned(), target)]);
    Ok(service
        .begin_restore(targets, [].into(), 0, &[].into(), &within(service, 15_000))
        .await?
        .run)
}

async fn finish(service: &Jobs, run: u64, name: &str, copies: Option<RestoredCopies>) {
    let progress = RestoreProgress { steps: 1, copies, ..RestoreProgress::default() };
    let context = within(service, 15_000);
    service.advance_restore(run, [(name.to_owned(), progress)].into(), &context).await.unwrap();
    service.finish_restore(run, 1, &context).await.unwrap();
}

async fn put_as(service: &Jobs, run: u64) -> Result<WriteResult, ServiceError> {
    let (alias, key) = (restore_alias(run, "default"), Bytes::from_static(b"k"));
    service.write(&alias, key, value("restored").into(), within(service, 1_000)).await
}

async fn add(service: &Jobs, name: &str) -> Result<(), ServiceError> {
    let context = within(service, 5_000);
    let namespace = service.eventual(name, &context).await?.expect("it is eventual");
    namespace.write("k".into(), EventualWrite::from(KeyChange::Add(1)), &context).await.map(drop)
}

async fn has_counter(service: &Jobs) -> Result<bool, ServiceError> {
    let context = within(service, 5_000);
    let namespace = service.eventual("visits", &context).await?.expect("it is eventual");
    let request = EventualScanRequest::default();
    Ok(!namespace.scan(&request, 1, None, &context).await?.items.is_empty())
}

/// Creates a cluster with an eventual namespace without keys.
async fn with_visits() -> (Arc<World>, [Jobs; 3]) {
    let (world, network) = (World::inline(), MemoryNetwork::new(7));
    let services = [1, 2, 3].map(|node| jobs(&world, world.service_of_both(node, &network)));
    let request = NamespaceRequest {
        name: "visits".into(),
        mode: Mode::Eventual,
        layout: Layout::Spread,
        limits: NamespaceLimits::default(),
        quota: None,
        history: Duration::ZERO,
        data_type: Some(DataType::Counter),
        topology: Topology::Mesh,
        home: None,
    };
    Namespaces(&services[0]).create(request, within(&services[0], 5_000)).await.unwrap();
    for service in &services {
        assert!(!has_counter(service).await.unwrap());
    }
    (world, services)
}

#[tokio::test(start_paused = true)]
async fn node_with_a_stale_catalog_neither_writes_nor_shows_keys() {
    let world = World::inline();
    let (service, stale) =
        (jobs(&world, world.service(1, true)), jobs(&world, world.service(2, true)));
    world.hold_catalog(2);
    let run = begin(&service, "default", None).await.unwrap();
    put_as(&service, run).await.unwrap();
    assert_eq!(put(&stale, 500).await.unwrap_err().outcome(), Outcome::NotApplied);
    assert!(get(&stale, ReadMode::Linearizable, 500).await.is_err());
    assert!(!get(&stale, ReadMode::Stale, 500).await.is_ok_and(|read| read.row.is_some()));
    world.release_catalog(2);
    let refused = put(&stale, 500).await.unwrap_err();
    assert_eq!((refused.code(), refused.outcome()), ("restoring", Outcome::NotApplied));
    assert!(Namespaces(&service).list(within(&service, 1_000)).await.unwrap().is_empty());
    finish(&service, run, "default", None).await;
    let read = get(&stale, ReadMode::Linearizable, 500).await.unwrap();
    assert_eq!(read.row.unwrap().value, "restored");
}

#[tokio::test(start_paused = true)]
async fn earlier_run_cannot_write_through_a_stale_catalog() {
    let world = World::inline();
    let (service, stale) =
        (jobs(&world, world.service(1, true)), jobs(&world, world.service(2, true)));
    let first = begin(&service, "default", None).await.unwrap();
    put_as(&stale, first).await.unwrap();
    world.hold_catalog(2);
    let second = begin(&service, "default", None).await.unwrap();
    assert_eq!(put_as(&stale, first).await.unwrap_err().outcome(), Outcome::NotApplied);
    assert!(is_put(&put_as(&service, second).await.unwrap(), false));
}

#[tokio::test(start_paused = true)]
async fn only_the_present_run_writes_blocks() {
    let world = World::inline();
    let (service, stale) =
        (jobs(&world, world.service(1, true)), jobs(&world, world.service(2, true)));
    let load = async |service: &Jobs, name: &str, value: &str| {
        let row = BlockRow { key: b"k", value: value.as_bytes(), ..BlockRow::default() };
        service.restore_block(name, &[row], &within(service, 1_000)).await
    };
    assert_eq!(load(&service, "default", "open").await.unwrap_err().code(), "invalid");
    let first = restore_alias(begin(&service, "default", None).await.unwrap(), "default");
    load(&stale, &first, "first").await.unwrap();
    world.hold_catalog(2);
    let run = begin(&service, "default", None).await.unwrap();
    let second = restore_alias(run, "default");
    load(&service, &second, "second").await.unwrap();
    assert_eq!(load(&stale, &first, "late").await.unwrap_err().outcome(), Outcome::NotApplied);
    finish(&service, run, "default", None).await;
    assert_eq!(load(&service, &second, "late").await.unwrap_err().code(), "namespace_not_found");
    assert_eq!(
        get(&service, ReadMode::Linearizable, 500).await.unwrap().row.unwrap().value,
        "second"
    );
}

#[tokio::test(start_paused = true)]
async fn replica_that_is_behind_does_not_serve_a_restored_namespace() {
    let world = World::inline();
    let (service, behind) =
        (jobs(&world, world.service(1, true)), jobs(&world, world.service(2, true)));
    let run = begin(&service, "default", None).await.unwrap();
    world.hold(2);
    put_as(&service, run).await.unwrap();
    finish(&service, run, "default", None).await;
    behind.coordinator.routing_table.follow(world.catalog.subscribe());
    let read = get(&behind, ReadMode::Stale, 5_000).await.unwrap();
    assert_eq!(read.row.unwrap().value, "restored");
}

#[tokio::test(start_paused = true)]
async fn write_beside_the_beginning_is_refused_or_stops_the_restore() {
    let mut seen = std::collections::BTreeSet::new();
    let linearizable = (0..8).map(|turns| (false, turns * turns));
    for (is_eventual, turns) in linearizable.chain([(true, 0), (true, 64)]) {
        let (world, [service, other]) = if is_eventual {
            let (world, [service, other, _]) = with_visits().await;
            (world, [service, other])
        } else {
            let world = World::inline();
            (Arc::clone(&world), [1, 2].map(|node| jobs(&world, world.service(node, true))))
        };
        let (name, data_type) =
            if is_eventual { ("visits", Some(DataType::Counter)) } else { ("default", None) };
        let wait = async |turns: u64| {
            for _ in 0..turns {
                tokio::task::yield_now().await;
            }
        };
        let write = async {
            wait(turns).await;
            if is_eventual { add(&other, name).await } else { put(&other, 5_000).await.map(drop) }
        };
        // An eventual write is accepted by then, but not flushed.
        let restore = async {
            wait(if is_eventual { 4 } else { 0 }).await;
            begin(&service, name, data_type).await
        };
        let (written, begun) = tokio::join!(biased; write, restore);
        assert_eq!(
            world.catalog.borrow().as_ref().unwrap().restore_of(name).is_some(),
            begun.is_ok()
        );
        seen.insert((is_eventual, written.is_ok()));
        if let Err(refused) = written {
            assert_eq!((refused.outcome(), begun.is_ok()), (Outcome::NotApplied, true));
            continue;
        }
        assert_eq!(begun.unwrap_err().code(), "namespace_not_empty");
        let is_kept = match is_eventual {
            true => has_counter(&other).await.unwrap(),
            false => get(&other, ReadMode::Linearizable, 500).await.unwrap().row.is_some(),
        };
        assert!(is_kept);
    }
    assert_eq!(seen.len(), 4, "both outcomes in both modes: {seen:?}");
}

#[tokio::test(start_paused = true)]
async fn eventual_namespace_is_not_replaced_while_a_node_is_silent() {
    let (world, [service, _, _]) = with_visits().await;
    world.set_link(3, LinkState::Closed);
    let refused = begin(&service, "visits", Some(DataType::Counter)).await.unwrap_err();
    assert!(refused.to_string().contains("node 3"), "{refused}");
    assert!(service.catalog().unwrap().restores.unfinished.is_empty());
}

#[tokio::test(start_paused = true)]
async fn eventual_restore_needs_most_nodes_but_not_all() {
    let (world, [service, other, silent]) = with_visits().await;
    let run = begin(&service, "visits", Some(DataType::Counter)).await.unwrap();
    assert_eq!(add(&other, "visits").await.unwrap_err().code(), "restoring");
    let alias = restore_alias(run, "visits");
    add(&service, &alias).await.unwrap();
    let filled = service.eventual(&alias, &within(&service, 5_000)).await.unwrap().unwrap();
    let copies = RestoredCopies { vector: (*filled.vector()).clone(), nodes: [].into() };
    world.set_link(3, LinkState::Closed);
    // No node has these operations.
    let mut later = copies.clone();
    *later.vector.0.values_mut().next().unwrap() += 1_000_000;
    let progress = RestoreProgress { steps: 1, copies: Some(later), ..RestoreProgress::default() };
    let context = within(&service, 15_000);
    let early = service.advance_restore(run, [("visits".into(), progress)].into(), &context).await;
    assert_eq!(early.unwrap_err().code(), "unavailable");
    finish(&service, run, "visits", Some(copies)).await;
    assert!(has_counter(&other).await.unwrap());
    // The node that has not confirmed the data compares its own vector.
    let catalog = service.catalog().unwrap();
    assert!(catalog.restores.awaited_vector(filled.id(), silent.node()).is_some());
    assert!(has_counter(&silent).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn node_that_lacks_restored_operations_answers_503() {
    let (world, [service, _, lacking]) = with_visits().await;
    let run = begin(&service, "visits", Some(DataType::Counter)).await.unwrap();
    let vector = Vector([(Actor::default(), 1)].into());
    let copies = Some(RestoredCopies { vector, nodes: [service.node()].into() });
    let progress = RestoreProgress { steps: 1, copies, ..RestoreProgress::default() };
    let advance = RestoreCommand::Advance { run, progress: [("visits".into(), progress)].into() };
    world.edit_catalog(|catalog| drop(catalog.apply(&CatalogCommand::Restore(advance))));
    service.finish_restore(run, 1, &within(&service, 5_000)).await.unwrap();
    add(&service, "visits").await.unwrap();
    assert_eq!(has_counter(&lacking).await.unwrap_err().code(), "restoring");
    assert_eq!(add(&lacking, "visits").await.unwrap_err().code(), "restoring");
}

#[tokio::test(start_paused = true)]
async fn refused_finish_notes_no_gap_in_the_history() {
    let world = World::inline();
    let service = jobs(&world, world.service(1, true));
    let run = begin(&service, "default", None).await.unwrap();
    let before = world.proposals();
    for (namespaces, reason) in [(1, "not complete"), (2, "taken the restore over")] {
        let error =
            service.finish_restore(run, namespaces, &within(&service, 1_000)).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
    assert_eq!(world.proposals(), before);
}

#[tokio::test(start_paused = true)]
async fn block_for_full_disks_is_refused_before_its_deadline() {
    let world = World::inline();
    let service = jobs(&world, world.service(1, true));
    let alias = restore_alias(begin(&service, "default", None).await.unwrap(), "default");
    (0..1_000).for_each(|_| world.refuse_next(ProposeError::DiskFull));
    // Each row needs an entry of its own.
    let value = vec![0; 200_000];
    let rows = ["a", "b"].map(|key| BlockRow {
        key: key.as_bytes(),
        value: &value,
        ..BlockRow::default()
    });
    let context = within(&service, 60_000);
    let error = service.restore_block(&alias, &rows, &context).await.unwrap_err();
    assert!(matches!(error.kind, ErrorKind::DiskFull { .. }), "{error}");
    assert!(service.env().clock.now() < context.deadline);
}
