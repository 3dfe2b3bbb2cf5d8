//! Tests of idempotency keys with lost responses, and of requests routed by an old catalog.

mod once;

use super::*;
use tetrarch_model::Patch;

const DEFAULT_NAMESPACE: &str = "default";

fn idempotency_key(key: &'static str, fingerprint: u8) -> Option<IdempotencyKey> {
    Some(IdempotencyKey::new(Bytes::from_static(key.as_bytes()), [fingerprint; 16]))
}

async fn put_idempotent(
    service: &Service,
    key: &'static str,
    fingerprint: u8,
) -> Result<WriteResult, ServiceError> {
    let context =
        Context { idempotency_key: idempotency_key(key, fingerprint), ..within(service, 5_000) };
    service.write("default", Bytes::from_static(b"k"), value("v").into(), context).await
}

async fn version(service: &Service) -> u64 {
    get(service, ReadMode::Linearizable, 1_000).await.unwrap().row.unwrap().version
}

#[tokio::test(start_paused = true)]
async fn idempotent_write_is_retried_and_applies_once() {
    let world = World::new();
    let (leader, service) = (world.service(1, true), world.service(2, true));
    world.set_link(1, LinkState::NoResponse);
    let heal = async {
        while world.proposals() == 0 {
            tokio::task::yield_now().await;
        }
        world.set_link(1, LinkState::Open);
    };
    let (written, ()) = tokio::join!(put_idempotent(&service, "a", 1), heal);
    let written = written.unwrap();
    assert!(written.replayed && is_put(&written, true));
    assert_eq!((version(&leader).await, world.proposals()), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn leader_retries_its_own_lost_proposal() {
    let world = World::new();
    let service = world.service(1, true);
    world.lose_next(2);
    assert!(is_put(&put_idempotent(&service, "a", 1).await.unwrap(), true));
    assert_eq!((version(&service).await, world.proposals()), (1, 3));
}

#[tokio::test(start_paused = true)]
async fn an_idempotency_key_of_another_request_is_refused() {
    let world = World::new();
    let service = world.service(1, true);
    put_idempotent(&service, "a", 1).await.unwrap();
    let error = put_idempotent(&service, "a", 2).await.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("idempotency_mismatch", Outcome::NotApplied));
    assert!(put_idempotent(&service, "b", 2).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn lost_responses_end_as_undetermined() {
    let world = World::new();
    let (_leader, service) = (world.service(1, true), world.service(2, true));
    world.set_link(1, LinkState::NoResponse);
    let context = Context { idempotency_key: idempotency_key("a", 1), ..within(&service, 600) };
    let key = Bytes::from_static(b"k");
    let error = service.write("default", key, value("v").into(), context).await.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("undetermined", Outcome::Unknown));
    assert!(world.proposals() > 1, "it was tried again");
}

#[tokio::test(start_paused = true)]
async fn request_is_rerouted_after_a_catalog_change() {
    let world = World::new();
    let service = world.service(1, true);
    world.own(7, 0, Slot::COUNT - 1);
    let learn = async {
        while world.proposals() == 0 {
            tokio::task::yield_now().await;
        }
        world.edit_catalog(|catalog| catalog.epoch = 7);
    };
    let (written, ()) = tokio::join!(put(&service, 5_000), learn);
    assert!(is_put(&written.unwrap(), true));
    assert_eq!(version(&service).await, 1);
}

#[tokio::test(start_paused = true)]
async fn rerouted_request_finds_its_namespace_deleted() {
    let world = World::new();
    let service = world.service(1, true);
    put(&service, 1_000).await.unwrap();
    world.own(7, 0, Slot::COUNT - 1);
    let learn = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        world.edit_catalog(|catalog| {
            catalog.epoch = 7;
            catalog.namespaces.remove(DEFAULT_NAMESPACE);
        });
    };
    let requests = async {
        let written = put(&service, 5_000);
        let got = get(&service, ReadMode::Stale, 5_000);
        tokio::join!(written, got)
    };
    let ((written, got), ()) = tokio::join!(requests, learn);
    let error = written.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("namespace_not_found", Outcome::NotApplied));
    assert_eq!(got.unwrap_err().code(), "namespace_not_found");
}
