//! Tests of namespaces that are created and deleted, used through nodes with an old catalog.

use tokio::sync::watch;

use super::*;
use crate::Namespaces;
use crate::Stepping;
use crate::cursor::ScanCursor;
use crate::usage::UsageSource;
use crate::usage::last_known::{GroupCharges, UsageFile};
use tetrarch_consensus::maintenance::usage_reports::GroupUsage;
use tetrarch_model::NamespaceId;
use tetrarch_model::SlotRange;
use tetrarch_placement::{Layout, Mode, NamespaceLimits, Topology};
use tetrarch_runtime::boxed;

const NAME: &str = "jobs";

fn namespace_request(layout: Layout) -> NamespaceRequest {
    NamespaceRequest {
        name: NAME.into(),
        mode: Mode::Linearizable,
        layout,
        limits: NamespaceLimits::default(),
        quota: None,
        history: Duration::from_secs(300),
        data_type: None,
        topology: Topology::Mesh,
        home: None,
    }
}

async fn create(service: &Service, layout: Layout) {
    let made = Namespaces(service)
        .create(namespace_request(layout), within(service, 2_000))
        .await
        .unwrap();
    assert!(made.created);
}

async fn remove(service: &Service) -> Result<NamespaceRemoved, ServiceError> {
    Namespaces(service).delete(NAME, within(service, 1_000)).await
}

async fn put_in(service: &Service, key: &str) -> Result<WriteResult, ServiceError> {
    let key = Bytes::copy_from_slice(key.as_bytes());
    service.write(NAME, key, value("v").into(), within(service, 5_000)).await
}

async fn row_in(service: &Service, key: &str) -> Option<tetrarch_model::Row> {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let context = within(service, 5_000);
    service.get(NAME, key, ReadMode::Linearizable, context).await.unwrap().row
}

async fn count_keys(service: &Service) -> u64 {
    let request = ScanRequest::default();
    service.count(NAME, request, Stepping::default(), within(service, 5_000)).await.unwrap().count
}

async fn scan_keys(service: &Service) -> usize {
    let context = within(service, 5_000);
    let page = service.scan(NAME, ScanRequest::default(), 100, None, context).await;
    page.unwrap().items.len()
}

/// Lets a node catch up after a moment.
async fn release_later(world: &World, node: u64) {
    tokio::time::sleep(Duration::from_millis(150)).await;
    world.release(node);
}

#[tokio::test(start_paused = true)]
async fn write_by_old_catalog_reaches_recreated_namespace() {
    for (old, new) in [(Layout::Spread, Layout::Spread), (Layout::Ordered, Layout::Spread)] {
        let world = World::new();
        let (leader, other) = (world.service(1, true), world.service(2, true));
        create(&leader, old).await;
        put_in(&leader, "old").await.unwrap();
        world.hold(2);
        remove(&leader).await.unwrap();
        create(&leader, new).await;
        let keys = ["a", "b", "c", "d"];
        let puts = futures_util::future::join_all(keys.map(|key| put_in(&other, key)));
        let (written, ()) = tokio::join!(puts, release_later(&world, 2));
        for (key, written) in keys.iter().zip(written) {
            written.unwrap();
            assert!(row_in(&leader, key).await.is_some(), "{key} was acknowledged and is lost");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn write_never_goes_to_a_deleted_namespace() {
    let world = World::new();
    let (leader, other) = (world.service(1, true), world.service(2, true));
    create(&leader, Layout::Spread).await;
    world.hold(2);
    remove(&leader).await.unwrap();
    let (written, ()) = tokio::join!(put_in(&other, "k"), release_later(&world, 2));
    let error = written.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("namespace_not_found", Outcome::NotApplied));
    world.hold(2);
    create(&leader, Layout::Spread).await;
    let (written, ()) = tokio::join!(put_in(&other, "k"), release_later(&world, 2));
    written.unwrap();
    assert!(row_in(&leader, "k").await.is_some());
}

#[tokio::test(start_paused = true)]
async fn read_never_shows_a_deleted_namespace() {
    let world = World::new();
    let (leader, other) = (world.service(1, true), world.service(2, true));
    create(&leader, Layout::Spread).await;
    for key in ["a", "b", "c"] {
        put_in(&leader, key).await.unwrap();
    }
    world.hold(2);
    remove(&leader).await.unwrap();
    create(&leader, Layout::Spread).await;
    put_in(&leader, "new").await.unwrap();
    let reads = async { tokio::join!(row_in(&other, "a"), count_keys(&other), scan_keys(&other)) };
    let ((row, count, keys), ()) = tokio::join!(reads, release_later(&world, 2));
    assert_eq!((row, count, keys), (None, 1, 1));
}

#[tokio::test(start_paused = true)]
async fn starting_node_waits_for_its_replica_of_the_catalog() {
    let world = World::new();
    let (_leader, other) = (world.service(1, true), world.service(2, true));
    world.is_opening.send_replace(true);
    let early = other.wait_for_first_confirmation(&within(&other, 200)).await.unwrap_err();
    assert_eq!((early.code(), early.outcome()), ("unavailable", Outcome::NotApplied));
    let open = async {
        tokio::time::sleep(Duration::from_millis(150)).await;
        world.is_opening.send_replace(false);
    };
    let context = within(&other, 5_000);
    let (confirmed, ()) = tokio::join!(other.wait_for_first_confirmation(&context), open);
    confirmed.unwrap();
    assert!(other.has_confirmed_access());
}

#[tokio::test(start_paused = true)]
async fn unknown_namespace_refreshes_the_catalog() {
    let world = World::new();
    let (leader, other) = (world.service(1, true), world.service(2, true));
    world.hold(2);
    create(&leader, Layout::Spread).await;
    let batch = async {
        let step = KeyStep { key: Bytes::from_static(b"b"), step: Step::Write(value("v").into()) };
        let ops = vec![BatchOp::new(0, step)];
        other.batch(NAME).run(ops, within(&other, 5_000)).await
    };
    let lock = async {
        let lifetime = LockLifetime::Ttl(Duration::from_secs(10));
        let request = LockRequest { lifetime, owner: "o".into(), wait: Duration::ZERO };
        let context = within(&other, 5_000);
        other.lock_acquire(NAME, Bytes::from_static(b"l"), request, context).await
    };
    let watch = async {
        let request = WatchRequest {
            range: KeyRange::default(),
            since: Since::Now,
            initial: false,
            previous: false,
            kinds: Kinds::ALL,
            units: false,
            read: ReadMode::Linearizable,
        };
        other.watch(NAME, request, within(&other, 5_000)).await
    };
    let described = async { Namespaces(&other).get(NAME, within(&other, 5_000)).await };
    let requests = async {
        tokio::join!(
            put_in(&other, "k"),
            row_in(&other, "none"),
            scan_keys(&other),
            batch,
            lock,
            watch,
            described
        )
    };
    let ((written, row, _, batch, lock, watch, described), ()) =
        tokio::join!(requests, release_later(&world, 2));
    assert!(written.is_ok() && row.is_none() && batch.iter().all(Result::is_ok));
    assert!(lock.is_ok() && watch.is_ok() && described.is_ok());
}

#[tokio::test(start_paused = true)]
async fn concurrent_catalog_refreshes_are_shared() {
    let world = World::new();
    let (leader, other) = (world.service(1, true), world.service(2, true));
    // The response takes a while: this node has not applied the required entries.
    world.hold(2);
    put(&leader, 1_000).await.unwrap();
    let reads = (0..100).map(|_| {
        let (other, context) = (other.clone(), within(&other, 5_000));
        async move { other.get("nope", Bytes::from_static(b"k"), ReadMode::Stale, context).await }
    });
    let reads = futures_util::future::join_all(reads);
    let (reads, ()) = tokio::join!(reads, release_later(&world, 2));
    for got in reads {
        assert_eq!(got.unwrap_err().code(), "namespace_not_found");
    }
    assert!(
        world.replica_reads() <= 10,
        "100 simultaneous requests caused {} catalog requests",
        world.replica_reads()
    );
}

#[tokio::test(start_paused = true)]
async fn stalled_deletion_is_unknown_and_blocks_no_group() {
    let world = World::new();
    let service = world.service(1, true);
    create(&service, Layout::Spread).await;
    let silent = service.route(NAME, b"k").unwrap().group;
    world.silence(Some(silent));
    let away = (0..)
        .map(|n| format!("k{n}"))
        .find(|key| service.route("default", key.as_bytes()).unwrap().group != silent);
    let elsewhere = async {
        let key = Bytes::from(away.unwrap());
        service.write("default", key, value("v").into(), within(&service, 900)).await
    };
    let (gone, written) = tokio::join!(remove(&service), elsewhere);
    let error = gone.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("undetermined", Outcome::Unknown));
    assert!(written.is_ok());
    world.silence(None);
    create(&service, Layout::Spread).await;
    put_in(&service, "k").await.unwrap();
    assert!(row_in(&service, "k").await.is_some());
}

fn idempotent_context(service: &Service, key: &'static str, fingerprint: u8) -> Context {
    let key = Bytes::from_static(key.as_bytes());
    Context {
        idempotency_key: Some(IdempotencyKey::new(key, [fingerprint; 16])),
        ..within(service, 2_000)
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_namespace_change_is_replayed() {
    let world = World::new();
    let (leader, other) = (world.service(1, true), world.service(2, true));
    let make = async || {
        Namespaces(&leader)
            .create(namespace_request(Layout::Ordered), idempotent_context(&leader, "make", 1))
            .await
    };
    let first = make().await.unwrap();
    let again = Namespaces(&other)
        .create(namespace_request(Layout::Ordered), idempotent_context(&other, "make", 1))
        .await
        .unwrap();
    assert!(first.created && !first.replayed && again.created && again.replayed);
    assert_eq!(first.view.id, again.view.id);
    let quota = async |quota, key| {
        let change = NamespaceChange { quota: Some(Some(quota)), ..NamespaceChange::default() };
        Namespaces(&leader).change(NAME, change, idempotent_context(&leader, key, 2)).await
    };
    quota(5_000, "one").await.unwrap();
    quota(6_000, "two").await.unwrap();
    let repeated = quota(5_000, "one").await.unwrap();
    assert!(repeated.replayed && repeated.view.quota == Some(5_000), "as it was then");
    let now = Namespaces(&leader).get(NAME, within(&leader, 1_000)).await.unwrap();
    assert_eq!(now.quota, Some(6_000));
    let gone =
        Namespaces(&leader).delete(NAME, idempotent_context(&leader, "gone", 3)).await.unwrap();
    create(&leader, Layout::Spread).await;
    put_in(&leader, "k").await.unwrap();
    let late =
        Namespaces(&other).delete(NAME, idempotent_context(&other, "gone", 3)).await.unwrap();
    assert!(!gone.replayed && late.replayed && late.epoch == gone.epoch);
    assert!(row_in(&leader, "k").await.is_some(), "the new namespace keeps its keys");
    let late = make().await.unwrap();
    assert!(late.replayed && late.view.id == first.view.id, "also when that one is gone");
    let other = Namespaces(&leader)
        .delete("default", idempotent_context(&leader, "gone", 4))
        .await
        .unwrap_err();
    assert_eq!(other.code(), "idempotency_mismatch");
}

#[tokio::test(start_paused = true)]
async fn rejection_is_replayed() {
    let world = World::new();
    let service = world.service(1, true);
    let refused = |key| {
        let precondition = Condition::Exists;
        let request = KeyRequest { precondition, ..KeyRequest::from(value("v")) };
        service.write(
            "default",
            Bytes::from_static(b"k"),
            request,
            idempotent_context(&service, key, 1),
        )
    };
    let first = refused("a").await.unwrap_err();
    put(&service, 1_000).await.unwrap();
    let again = refused("a").await.unwrap_err();
    assert_eq!((first.code(), again.code()), ("precondition_failed", "precondition_failed"));
    assert!(!first.replayed && again.replayed);
    assert!(refused("b").await.is_ok());
}

/// Reports one key of ten bytes in each group, for each namespace whose usage is requested.
#[derive(Debug)]
struct OneKeyInEachGroup(watch::Receiver<Option<Arc<Catalog>>>);

#[boxed]
impl UsageSource for OneKeyInEachGroup {
    fn local_usage(&self, wanted: &[NamespaceId]) -> Vec<GroupUsage> {
        let catalog = self.0.borrow().clone().unwrap();
        let namespaces: Vec<_> = wanted.iter().map(|namespace| (*namespace, 10, 1)).collect();
        let data = catalog.groups.keys().filter(|group| **group != GroupId::SYSTEM);
        let report = |group: &GroupId| {
            let namespaces = namespaces.clone();
            GroupUsage {
                group: *group,
                applied: 1,
                namespaces,
                history: Vec::new(),
                overhead: Vec::new(),
            }
        };
        data.map(report).collect()
    }

    async fn remote_usage(&self, _: NodeId, _: &[NamespaceId]) -> Option<Vec<GroupUsage>> {
        None
    }

    async fn last_usage_at(&self, _: NodeId, _: &[SlotRange]) -> Vec<GroupCharges> {
        Vec::new()
    }

    async fn stored_usage(&self) -> Option<UsageFile> {
        None
    }

    async fn store_usage(&self, _: UsageFile) -> bool {
        false
    }

    fn own_node(&self) -> NodeId {
        NodeId(1)
    }

    fn other_nodes(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn catalog(&self) -> watch::Receiver<Option<Arc<Catalog>>> {
        self.0.clone()
    }
}

#[tokio::test(start_paused = true)]
async fn first_namespace_description_has_its_usage() {
    let world = World::new();
    let service = world.service(1, true);
    let source = Arc::new(OneKeyInEachGroup(world.catalog.subscribe()));
    let described = async {
        put(&service, 1_000).await.unwrap();
        let all = Namespaces(&service).list(within(&service, 5_000)).await.unwrap();
        let one = Namespaces(&service).get("default", within(&service, 5_000)).await.unwrap();
        [all.into_iter().find(|view| view.name == "default").unwrap(), one]
    };
    tokio::select! {
        () = usage::run(source, Arc::clone(&service.coordinator.shards), service.usage().clone()) => {}
        views = described => for view in views {
            assert_eq!((view.quota, view.keys, view.bytes), (None, Some(8), Some(80)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn full_namespace_still_replays_results() {
    let world = World::new();
    let service = world.service(1, true);
    let write = |key, text| {
        service.write(
            "default",
            Bytes::from_static(b"k"),
            value(text).into(),
            idempotent_context(&service, key, 1),
        )
    };
    write("a", "v").await.unwrap();
    let id = service.catalog().unwrap().namespace("default").unwrap().id;
    world.edit_catalog(|catalog| {
        catalog.namespaces.get_mut("default").unwrap().quota = Some(100);
    });
    service.usage().set([(id, (100, 1))].into());
    assert!(write("a", "v").await.unwrap().replayed);
    assert_eq!(write("b", "longer").await.unwrap_err().code(), "quota_exceeded");
    service.usage().set([(id, (10, 1))].into());
    let written = write("b", "longer").await.unwrap();
    assert!(!written.replayed, "a quota rejection is not remembered");
}

#[tokio::test(start_paused = true)]
async fn forged_cursor_stays_in_its_range() {
    for history in [0, 300] {
        let world = World::new();
        let service = world.service(1, true);
        let request = NamespaceRequest {
            history: Duration::from_secs(history),
            ..namespace_request(Layout::Spread)
        };
        Namespaces(&service).create(request, within(&service, 2_000)).await.unwrap();
        for key in ["a", "b1", "b2", "c"] {
            put_in(&service, key).await.unwrap();
        }
        for reverse in [false, true] {
            let range = KeyRange::new(b"b", b"", None);
            let request = ScanRequest { range, reverse, ..ScanRequest::default() };
            let page = async |cursor: Option<&str>, limit| {
                let context = within(&service, 2_000);
                service.scan(NAME, request.clone(), limit, cursor, context).await.unwrap()
            };
            let genuine = page(None, 1).await.next.unwrap();
            for edge in [&b""[..], b"\0", &[u8::MAX; 20]] {
                let forged = ScanCursor::forged(&genuine, Bytes::copy_from_slice(edge));
                let items = page(Some(&forged), 10).await.items;
                let is_inside =
                    |item: &Item| matches!(item, Item::Key { key, .. } if key.starts_with(b"b"));
                assert!(items.iter().all(is_inside) && items.len() <= 2, "{items:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cursors_expire_when_history_is_disabled() {
    let world = World::new();
    let service = world.service(1, true);
    create(&service, Layout::Spread).await;
    let watch = |since| {
        let request = WatchRequest {
            range: KeyRange::default(),
            since,
            initial: false,
            previous: false,
            kinds: Kinds::ALL,
            units: false,
            read: ReadMode::Linearizable,
        };
        service.watch(NAME, request, within(&service, 2_000))
    };
    let page = |cursor: Option<String>| {
        let (service, context) = (service.clone(), within(&service, 2_000));
        async move { service.scan(NAME, ScanRequest::default(), 1, cursor.as_deref(), context).await }
    };
    put_in(&service, "a").await.unwrap();
    put_in(&service, "b").await.unwrap();
    let cursor = watch(Since::Now).await.unwrap().cursor().to_string();
    let next = page(None).await.unwrap().next.unwrap();
    for history in [0, 300] {
        let history = Some(Duration::from_secs(history));
        let change = NamespaceChange { history, ..NamespaceChange::default() };
        Namespaces(&service).change(NAME, change, within(&service, 2_000)).await.unwrap();
        put_in(&service, "unseen").await.unwrap();
    }
    let error = watch(Since::Cursor(cursor)).await.unwrap_err();
    let ErrorKind::CursorGone { restart: Some(restart), .. } = &error.kind else {
        panic!("{error}")
    };
    assert_eq!(error.code(), "history_trimmed");
    assert!(watch(Since::Cursor(restart.clone())).await.is_ok());
    assert_eq!(page(Some(next)).await.unwrap_err().code(), "view_gone");
}

#[tokio::test(start_paused = true)]
async fn cursor_of_a_deletion_never_reaches_a_recreated_namespace() {
    let world = World::new();
    let (leader, other) = (world.service(1, true), world.service(2, true));
    let step = async |service: &Service, cursor| {
        let stepping = Stepping { time: Some(Duration::ZERO), cursor };
        service.delete_range(NAME, KeyRange::default(), stepping, within(service, 5_000)).await
    };
    create(&leader, Layout::Spread).await;
    put_in(&leader, "a").await.unwrap();
    let cursor = step(&leader, None).await.unwrap().next;
    assert!(cursor.is_some());
    world.hold(2);
    remove(&leader).await.unwrap();
    create(&leader, Layout::Spread).await;
    put_in(&leader, "b").await.unwrap();
    let (continued, ()) = tokio::join!(step(&other, cursor), release_later(&world, 2));
    continued.unwrap_err();
    assert_eq!(count_keys(&leader).await, 1);
}
