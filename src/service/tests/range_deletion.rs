//! Tests of the deletion of a range beside other writes.

use super::*;

async fn delete_all(service: &Service) -> Result<u64, ServiceError> {
    let deleted = service.delete_range("default", KeyRange::default(), within(service, 5_000));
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
