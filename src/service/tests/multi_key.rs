//! Tests of transactions, batches and namespaces: rejections, order, and lost responses.

use super::*;
use crate::Namespaces;
use crate::Stepping;
use tetrarch_model::Cmp;
use tetrarch_placement::{Layout, Mode, NamespaceLimits, Topology};

fn write(key: &str, text: &'static str) -> KeyStep {
    KeyStep { key: Bytes::copy_from_slice(key.as_bytes()), step: Step::Write(value(text).into()) }
}

fn read(key: &str) -> KeyStep {
    KeyStep { key: Bytes::copy_from_slice(key.as_bytes()), step: Step::Get }
}

fn numbered(steps: Vec<KeyStep>) -> Vec<BatchOp> {
    (0..).zip(steps).map(|(number, step)| BatchOp::new(number, step)).collect()
}

#[tokio::test(start_paused = true)]
async fn txn_in_one_group_refuses_keys_of_two() {
    let world = World::new();
    let service = world.service(1, true);
    let txn = |keys: [&str; 2]| {
        let then = keys.map(|key| write(key, "v")).to_vec();
        let request = TxnRequest { then, ..TxnRequest::default() };
        let context = within(&service, 1_000);
        let service = service.clone();
        async move { service.txn_in_one_group("default", request, context).await }
    };
    let error = txn(["a", "b"]).await.unwrap_err();
    let ErrorKind::CrossGroup { groups } = &error.kind else { panic!("{error}") };
    assert_eq!((groups.len(), error.outcome()), (2, Outcome::NotApplied));
    assert!(error.to_string().contains("{tag}"), "{error}");
    assert!(txn(["a{t}", "b{t}"]).await.unwrap().reply.succeeded);
    assert_eq!(txn(["a{t}", "a{t}"]).await.unwrap_err().code(), "duplicate_key");
    assert_eq!(world.proposals(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_txn_compares_and_takes_one_of_its_branches() {
    let world = World::new();
    let service = world.service(1, true);
    let key = Bytes::from_static(b"k");
    let request = TxnRequest {
        compare: vec![Comparison { key, test: KeyTest::Version(Cmp::Eq, 0) }],
        then: vec![write("k", "new")],
        or_else: vec![read("k")],
    };
    let first = service.txn("default", request.clone(), within(&service, 1_000)).await.unwrap();
    let second = service.txn("default", request, within(&service, 1_000)).await.unwrap();
    assert!(first.reply.succeeded && !second.reply.succeeded);
    let [KeyReply::Found(Some(row))] = second.reply.results.as_slice() else {
        panic!("{second:?}")
    };
    assert_eq!((row.value.as_ref(), row.write_index), (&b"new"[..], first.index));
}

#[tokio::test(start_paused = true)]
async fn oversized_txn_is_never_proposed() {
    let world = World::new();
    let service = world.service(1, true);
    let then = (0..200).map(|n| write(&format!("{n}{{t}}"), "v")).collect();
    let request = TxnRequest { then, ..TxnRequest::default() };
    let error = service.txn("default", request, within(&service, 1_000)).await.unwrap_err();
    assert_eq!((error.code(), world.proposals()), ("invalid", 0));
}

#[tokio::test(start_paused = true)]
async fn failed_precondition_returns_the_entity_tag() {
    let world = World::new();
    let service = world.service(1, true);
    let written = put(&service, 1_000).await.unwrap();
    let mine = EntityTag { group: written.group, at: written.index };
    let others = EntityTag { group: GroupId(written.group.0 + 1), ..mine };
    let on = |tag| {
        let precondition = Condition::Any(vec![tag]);
        let request = KeyRequest { precondition, ..KeyRequest::from(value("w")) };
        let (service, context) = (service.clone(), within(&service, 1_000));
        async move { service.write("default", Bytes::from_static(b"k"), request, context).await }
    };
    let error = on(others).await.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("precondition_failed", Outcome::NotApplied));
    assert!(
        matches!(error.kind, ErrorKind::PreconditionFailed { tag: Some(tag), .. } if tag == mine)
    );
    assert!(is_put(&on(mine).await.unwrap(), false));
}

#[tokio::test(start_paused = true)]
async fn batch_keeps_the_order_of_each_key() {
    let world = World::new();
    let service = world.service(1, true);
    let ops = numbered(vec![
        write("k", "one"),
        read("k"),
        write("other", "x"),
        write("k", "two"),
        read("k"),
        write("k", "three"),
    ]);
    let results = service.batch("default").run(ops, within(&service, 2_000)).await;
    let text = |n: usize| match &results[n].as_ref().unwrap().reply {
        KeyReply::Found(Some(row)) => String::from_utf8_lossy(&row.value).into_owned(),
        other => panic!("{n}: {other:?}"),
    };
    assert_eq!((text(1), text(4)), ("one".to_owned(), "two".to_owned()));
    let row = get(&service, ReadMode::Linearizable, 1_000).await.unwrap().row.unwrap();
    assert_eq!((row.value.as_ref(), row.version), (&b"three"[..], 3));
}

#[tokio::test(start_paused = true)]
async fn lost_batch_entry_blocks_only_its_keys() {
    for are_apart in [false, true] {
        lose_one_entry(are_apart).await;
    }
}

/// Writes each key twice, in one portion or in two, and loses the response to one entry.
async fn lose_one_entry(are_apart: bool) {
    let world = World::new();
    let service = world.service(1, true);
    let spread: Vec<_> = (0..40).map(|n| write(&format!("key-{n}"), "v")).collect();
    let again = spread.clone();
    world.lose_next(1);
    let mut ops = numbered(spread.into_iter().chain(again).collect());
    let later = ops.split_off(if are_apart { 40 } else { 80 });
    let batch = service.batch("default");
    let mut results = batch.run(ops, within(&service, 2_000)).await;
    results.extend(batch.clone().run(later, within(&service, 2_000)).await);
    let (first, second) = results.split_at(40);
    let lost = first.iter().filter(|result| result.is_err()).count();
    assert!(lost > 0 && lost < 40, "one group of eight lost its response, {lost} operations");
    for (first, second) in first.iter().zip(second) {
        match first {
            Ok(_) => assert!(second.is_ok()),
            Err(error) => {
                assert_eq!(error.outcome(), Outcome::Unknown);
                let held = second.as_ref().unwrap_err();
                assert_eq!(held.outcome(), Outcome::NotApplied, "not started: {held}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn batch_is_rerouted_after_a_catalog_change() {
    let world = World::new();
    let service = world.service(1, true);
    let batch = service.batch("default");
    let run = || batch.run(numbered(vec![write("k", "v"), read("k")]), within(&service, 5_000));
    let epoch_after = async |epoch: u64, edit: fn(&mut Catalog)| {
        let before = world.proposals();
        world.own(epoch, 0, Slot::COUNT - 1);
        let learn = async {
            while world.proposals() == before {
                tokio::task::yield_now().await;
            }
            world.edit_catalog(|catalog| {
                catalog.epoch = epoch;
                edit(catalog);
            });
        };
        tokio::join!(run(), learn).0
    };
    let results = epoch_after(7, |_| {}).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(get(&service, ReadMode::Linearizable, 1_000).await.unwrap().row.unwrap().version, 1);
    let results = epoch_after(8, |catalog| drop(catalog.namespaces.remove("default"))).await;
    for result in results {
        let error = result.unwrap_err();
        assert_eq!((error.code(), error.outcome()), ("namespace_not_found", Outcome::NotApplied));
    }
}

#[tokio::test(start_paused = true)]
async fn idempotent_batch_applies_once() {
    let world = World::new();
    let service = world.service(1, true);
    let run = |ops: Vec<BatchOp>| {
        let key = Bytes::from_static(b"batch-1");
        let idempotency_key = Some(IdempotencyKey::new(key, [3; 16]));
        let context = Context { idempotency_key, ..within(&service, 2_000) };
        let batch = service.batch("default");
        async move { batch.run(ops, context).await }
    };
    let ops = numbered(vec![write("k", "one"), write("other", "x"), write("k", "two")]);
    let first = run(ops.clone()).await;
    // Divided differently the second time.
    let (head, tail) = ops.split_at(1);
    let mut second = run(head.to_vec()).await;
    second.extend(run(tail.to_vec()).await);
    for (first, second) in first.iter().zip(&second) {
        let (first, second) = (first.as_ref().unwrap(), second.as_ref().unwrap());
        assert!(!first.replayed && second.replayed && first.index == second.index);
    }
    let row = get(&service, ReadMode::Linearizable, 1_000).await.unwrap().row.unwrap();
    assert_eq!((row.value.as_ref(), row.version), (&b"two"[..], 2));
}

#[tokio::test(start_paused = true)]
async fn full_namespace_refuses_only_growth() {
    let world = World::new();
    let service = world.service(1, true);
    put(&service, 1_000).await.unwrap();
    let id = service.catalog().unwrap().namespace("default").unwrap().id;
    world.edit_catalog(|catalog| {
        catalog.namespaces.get_mut("default").unwrap().quota = Some(100);
    });
    service.usage().set([(id, (99, 1))].into());
    put(&service, 1_000).await.unwrap();
    service.usage().set([(id, (100, 1))].into());
    let grow = |text| {
        let (service, context) = (service.clone(), within(&service, 1_000));
        async move {
            service.write("default", Bytes::from_static(b"k"), value(text).into(), context).await
        }
    };
    let error = grow("longer").await.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("quota_exceeded", Outcome::NotApplied));
    assert!(error.to_string().contains("uses 100 bytes of its quota of 100"), "{error}");
    assert!(error.to_string().contains("the write would exceed the quota"), "{error}");
    assert!(grow("w").await.is_ok(), "a write that does not increase the usage is accepted");
    let delete = KeyRequest::from(WriteOp::Delete);
    let context = within(&service, 1_000);
    assert!(service.write("default", Bytes::from_static(b"k"), delete, context).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn namespace_changes_are_visible_at_once() {
    let world = World::new();
    let (_leader, service) = (world.service(1, true), world.service(2, true));
    let request = NamespaceRequest {
        name: "jobs".into(),
        mode: Mode::Linearizable,
        layout: Layout::Ordered,
        limits: NamespaceLimits::default(),
        quota: None,
        history: Duration::from_secs(300),
        data_type: None,
        topology: Topology::Mesh,
        home: None,
    };
    let context = || within(&service, 1_000);
    let made = Namespaces(&service).create(request.clone(), context()).await.unwrap();
    assert!(made.created && made.view.groups == 1);
    assert!(!Namespaces(&service).create(request.clone(), context()).await.unwrap().created);
    let other = NamespaceRequest { layout: Layout::Spread, ..request };
    let error = Namespaces(&service).create(other, context()).await.unwrap_err();
    assert_eq!(error.code(), "namespace_exists");
    let change = NamespaceChange { quota: Some(Some(5_000)), ..NamespaceChange::default() };
    let view = Namespaces(&service).change("jobs", change, context()).await.unwrap().view;
    assert_eq!((view.quota, view.history), (Some(5_000), Duration::from_secs(300)));
    Namespaces(&service).delete("jobs", context()).await.unwrap();
    let error = Namespaces(&service).get("jobs", context()).await.unwrap_err();
    assert_eq!(error.code(), "namespace_not_found");
    assert_eq!(Namespaces(&service).list(context()).await.unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn partial_range_deletion_is_reported() {
    let world = World::new();
    let service = world.service(1, true);
    let mut groups = std::collections::BTreeSet::new();
    for n in 0..40 {
        let (key, context) = (format!("k{n:02}").into(), within(&service, 1_000));
        groups
            .insert(service.write("default", key, value("v").into(), context).await.unwrap().group);
    }
    assert!(groups.len() > 1);
    world.silence(groups.first().copied());
    let range = || KeyRange::new(b"k", b"", None);
    let error = service
        .delete_range("default", range(), Stepping::default(), within(&service, 3_000))
        .await
        .unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert!(error.to_string().contains("keys are deleted, then the request failed"), "{error}");
    world.silence(None);
    let rest = service
        .delete_range("default", range(), Stepping::default(), within(&service, 5_000))
        .await
        .unwrap();
    assert!((1..40).contains(&rest.keys), "{} keys were left", rest.keys);
}
