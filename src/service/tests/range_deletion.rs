//! Tests of the deletion of a range beside other writes.

use super::*;
use crate::Stepping;

async fn delete_all(service: &Service) -> Result<u64, ServiceError> {
    let deleted = service.delete_range(
        "default",
        KeyRange::default(),
        Stepping::default(),
        within(service, 5_000),
    );
    Ok(deleted.await?.keys)
}

async fn exists(service: &Service) -> bool {
    get(service, ReadMode::Linearizable, 1_000).await.unwrap().row.is_some()
}

#[tokio::test(start_paused = true)]
async fn late_delete_of_a_failed_try_removes_no_later_write() {
    let mut late_deletes = 0;
    for seed in 0..200 {
        let world = World::new();
        let service = world.service(1, true);
        put(&service, 1_000).await.unwrap();
        world.disturb(Some(seed));
        drop(delete_all(&service).await);
        world.disturb(None);
        delete_all(&service).await.unwrap();
        assert!(is_put(&put(&service, 1_000).await.unwrap(), true), "seed {seed}");
        let proposals = world.proposals();
        // Paused time passes only after the delayed commands.
        tokio::time::sleep(Duration::from_secs(2)).await;
        late_deletes += world.proposals() - proposals;
        assert!(exists(&service).await, "seed {seed}");
    }
    assert!(late_deletes > 0);
}

#[tokio::test(start_paused = true)]
async fn key_that_changes_all_the_time_is_deleted() {
    let world = World::new();
    let (leader, far) = (world.service(1, true), world.service(2, true));
    put(&leader, 1_000).await.unwrap();
    world.set_round_trip(Duration::from_millis(50));
    let writing = async {
        loop {
            put(&leader, 1_000).await.unwrap();
            tokio::time::sleep(Duration::from_millis(7)).await;
        }
    };
    tokio::select! {
        deleted = delete_all(&far) => assert_eq!(deleted.unwrap(), 1),
        _ = writing => {}
    }
    assert!(world.forwards().len() >= 2, "a transaction has followed the batch");
}

#[tokio::test(start_paused = true)]
async fn concurrent_deletions_count_a_key_once() {
    let world = World::new();
    let (leader, far) = (world.service(1, true), world.service(2, true));
    put(&leader, 1_000).await.unwrap();
    world.set_round_trip(Duration::from_millis(50));
    let proposals = world.proposals();
    let (first, second) = tokio::join!(delete_all(&far), delete_all(&far));
    assert_eq!(first.unwrap() + second.unwrap(), 1);
    assert_eq!(world.proposals() - proposals, 3, "one deletion has found the key missing");
    assert!(!exists(&leader).await);
}

#[tokio::test(start_paused = true)]
async fn key_that_is_created_again_during_a_deletion_stays() {
    let world = World::new();
    let (leader, far) = (world.service(1, true), world.service(2, true));
    put(&leader, 1_000).await.unwrap();
    world.set_round_trip(Duration::from_millis(50));
    let recreating = async {
        loop {
            assert_eq!(delete_all(&leader).await.unwrap(), 1);
            put(&leader, 1_000).await.unwrap();
            tokio::time::sleep(Duration::from_millis(7)).await;
        }
    };
    tokio::select! {
        deleted = delete_all(&far) => assert_eq!(deleted.unwrap(), 0),
        _ = recreating => {}
    }
    assert!(exists(&leader).await);
}

#[tokio::test(start_paused = true)]
async fn deletion_outlasts_the_history_of_its_view() {
    let world = World::new();
    let (leader, far) = (world.service(1, true), world.service(2, true));
    let keys = 4 * limits::BATCH_PORTION as u64;
    for n in 0..keys {
        let (key, context) = (format!("{{tag}}{n}").into(), within(&leader, 1_000));
        leader.write("default", key, value("v").into(), context).await.unwrap();
    }
    world.set_round_trip(Duration::from_millis(10));
    let trimming = async {
        loop {
            world.trim(world.index());
            tokio::time::sleep(Duration::from_millis(7)).await;
        }
    };
    tokio::select! {
        deleted = delete_all(&far) => assert_eq!(deleted.unwrap(), keys),
        _ = trimming => {}
    }
    assert_eq!(delete_all(&leader).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn count_begins_again_when_its_view_is_gone() {
    let world = World::new();
    let (leader, far) = (world.service(1, true), world.service(2, false));
    world.set_link(3, LinkState::Closed);
    let keys = limits::SCAN_LIMIT_MAX as u64 + 1;
    for n in 0..keys {
        let (key, context) = (format!("{{tag}}{n}").into(), within(&leader, 1_000));
        leader.write("default", key, value("v").into(), context).await.unwrap();
    }
    world.set_round_trip(Duration::from_millis(10));
    let trimming = async {
        for _ in 0..60 {
            let context = within(&leader, 1_000);
            leader.write("default", "{tag}0".into(), value("w").into(), context).await.unwrap();
            world.trim(world.index());
            tokio::time::sleep(Duration::from_millis(7)).await;
        }
    };
    let request = ScanRequest { delimiter: Some("/".into()), ..ScanRequest::default() };
    let count = |ms| far.count("default", request.clone(), Stepping::default(), within(&far, ms));
    assert_eq!(count(400).await.unwrap().count, keys);
    let (hasty, patient, ()) = tokio::join!(count(400), count(5_000), trimming);
    assert_eq!(hasty.unwrap_err().code(), "view_gone");
    assert_eq!(patient.unwrap().count, keys);
}

fn keyed(service: &Service, ms: u64) -> Context {
    let idempotency_key = Some(IdempotencyKey::new("purge".into(), [1; 16]));
    Context { idempotency_key, ..within(service, ms) }
}

async fn put_all(service: &Service, keys: std::ops::Range<u64>) {
    for n in keys {
        let context = within(service, 1_000);
        service.write("default", n.to_string().into(), value("v").into(), context).await.unwrap();
    }
}

async fn count(service: &Service) -> u64 {
    let request = ScanRequest { read: ReadMode::Linearizable, ..ScanRequest::default() };
    service
        .count("default", request, Stepping::default(), within(service, 1_000))
        .await
        .unwrap()
        .count
}

#[tokio::test(start_paused = true)]
async fn repetition_with_its_key_deletes_only_what_the_first_try_has_found() {
    // A restored namespace numbers its writes above a floor.
    for (floor, is_first_complete) in [(0, true), (0, false), (1 << 50, false)] {
        let world = World::new();
        let (service, other) = (world.service(1, true), world.service(2, true));
        world.edit_catalog(|catalog| {
            let id = catalog.namespace("default").unwrap().id;
            catalog.floors.insert(id, tetrarch_placement::Floor { number: floor, epoch: 0 });
        });
        put_all(&service, 0..40).await;
        let delete = async |service: &Service| {
            service
                .delete_range(
                    "default",
                    KeyRange::default(),
                    Stepping::default(),
                    keyed(service, 2_000),
                )
                .await
        };
        let catalog = world.catalog.borrow().clone().unwrap();
        let entry = catalog.namespace("default").unwrap();
        let first = tetrarch_model::data_key(entry.id, b"");
        let of_notes = catalog.group_of(slot_of(entry.id, entry.layout, &first));
        let silent = (1..=8).map(GroupId).find(|group| Some(*group) != of_notes);
        world.silence(silent.filter(|_| !is_first_complete));
        assert_eq!(delete(&service).await.is_ok(), is_first_complete);
        assert_eq!(count(&service).await == 0, is_first_complete);
        world.silence(None);
        // Keys that are created again, overwritten or new.
        put_all(&service, 20..60).await;
        let second = delete(&other).await.unwrap();
        assert_eq!((second.replayed, second.keys == 40), (is_first_complete, is_first_complete));
        let third = delete(&service).await.unwrap();
        assert_eq!((third.replayed, third.keys, count(&service).await), (true, second.keys, 40));
    }
}

#[tokio::test(start_paused = true)]
async fn late_try_with_its_key_removes_no_write_that_follows_the_repetition() {
    for seed in 0..100 {
        let world = World::new();
        let service = world.service(1, true);
        put(&service, 1_000).await.unwrap();
        let delete = || {
            service.delete_range(
                "default",
                KeyRange::default(),
                Stepping::default(),
                keyed(&service, 5_000),
            )
        };
        world.disturb(Some(seed));
        let repeat_and_write = async {
            tokio::time::sleep(Duration::from_millis(seed % 40)).await;
            world.disturb(None);
            delete().await.unwrap();
            assert!(is_put(&put(&service, 1_000).await.unwrap(), true), "seed {seed}");
        };
        drop(tokio::join!(delete(), repeat_and_write));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(exists(&service).await, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_proposed_after_the_deadline() {
    let world = World::new();
    let (leader, far) = (world.service(1, true), world.service(2, true));
    world.set_round_trip(Duration::from_millis(10));
    for (ms, is_keyed) in (0..60).flat_map(|ms| [(ms, false), (ms, true)]) {
        put_all(&leader, 0..4).await;
        let key = is_keyed.then(|| IdempotencyKey::new(ms.to_string().into(), [1; 16]));
        let context = Context { idempotency_key: key, ..within(&far, ms) };
        let at_deadline = async {
            // A message that was sent in time is on its way for half a round trip.
            tokio::time::sleep(Duration::from_millis(ms + 11)).await;
            world.proposals()
        };
        let deleting =
            far.delete_range("default", KeyRange::default(), Stepping::default(), context);
        let (_, proposals) = tokio::join!(deleting, at_deadline);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(world.proposals(), proposals, "{ms} ms");
    }
}

/// Returns a step that does as little as it can.
fn shortest_step(cursor: Option<String>) -> Stepping {
    Stepping { time: Some(Duration::ZERO), cursor }
}

#[tokio::test(start_paused = true)]
async fn deletion_in_steps_keeps_its_cutoff_and_its_number() {
    let world = World::new();
    let (service, other) = (world.service(1, true), world.service(2, true));
    let keys = limits::BATCH_PORTION as u64 + 40;
    put_all(&service, 1_000..1_000 + keys).await;
    let step = async |service: &Service, cursor| {
        let (range, context) = (KeyRange::default(), keyed(service, 2_000));
        service.delete_range("default", range, shortest_step(cursor), context).await
    };
    let mut deleted = step(&service, None).await.unwrap();
    assert!((1..keys).contains(&deleted.keys), "{deleted:?}");
    // The next step has these keys ahead of it.
    put_all(&service, 9_000..9_005).await;
    let (range, context) = (KeyRange::new(b"1", b"", None), keyed(&service, 2_000));
    let foreign =
        service.delete_range("default", range, shortest_step(deleted.next.clone()), context);
    assert!(matches!(foreign.await.unwrap_err().kind, ErrorKind::InvalidCursor { .. }));
    while deleted.next.is_some() {
        deleted = step(&other, deleted.next).await.unwrap();
    }
    assert_eq!((deleted.keys, deleted.replayed, count(&service).await), (keys, false, 5));
    let context = keyed(&service, 2_000);
    let again = service.delete_range("default", KeyRange::default(), Stepping::default(), context);
    let again = again.await.unwrap();
    assert_eq!((again.keys, again.replayed), (keys, true));
}

#[tokio::test(start_paused = true)]
async fn read_without_time_says_so_and_blames_no_replica() {
    let world = World::new();
    let service = world.service(1, true);
    let (reader, deadline) = (&*service.query_context.reader, service.env().clock.now());
    let error = replica_read::read_index(reader, GroupId(1), deadline).await.unwrap_err();
    assert!(error.to_string().ends_with(replica_read::READ_TIMED_OUT), "{error}");
}

#[tokio::test(start_paused = true)]
async fn deletion_has_one_step_until_the_upgrade_is_finalized() {
    let world = World::new();
    let service = world.service(1, true);
    put_all(&service, 0..2).await;
    world.edit_catalog(|catalog| catalog.finalized_format = 6);
    let context = keyed(&service, 2_000);
    let deleted =
        service.delete_range("default", KeyRange::default(), shortest_step(None), context);
    let deleted = deleted.await.unwrap();
    assert_eq!((deleted.keys, deleted.next), (2, None));
}
