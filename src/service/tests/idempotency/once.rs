//! Tests that a write takes effect once: beside other traffic, and for several users.
//! And that large results get the same answer at every node.

mod batches;

use std::sync::Arc;

use super::*;
use crate::Namespaces;
use crate::eventual::EventualWrite;
use crate::routing::route::Target;
use tetrarch_model::eventual::{DataType, KeyChange};
use tetrarch_model::{Command, Maintenance};
use tetrarch_peer::MemoryNetwork;
use tetrarch_placement::{Layout, Mode, NamespaceLimits, Topology};

const TTL: Duration = Duration::from_secs(60);

fn keyed(service: &Service, key: &str) -> Context {
    let key = IdempotencyKey::new(key.to_owned().into(), [1; 16]);
    Context { idempotency_key: Some(key), ..within(service, 5_000) }
}

async fn write(service: &Service, context: Context) -> Result<WriteResult, ServiceError> {
    service.write("default", Bytes::from_static(b"k"), value("v").into(), context).await
}

fn append() -> KeyRequest {
    WriteOp::Patch { patch: Patch::Append(Bytes::from_static(b"y")) }.into()
}

/// Puts a value of almost the greatest length.
async fn put_large(service: &Service, key: &str) {
    let value = vec![b'x'; 1024 * 1024 - 1000].into();
    let op = WriteOp::Put { value, content_type: None, expiry: KeyExpiry::None };
    service
        .write("default", key.to_owned().into(), op.into(), within(service, 5_000))
        .await
        .unwrap();
}

/// Patches a large value in the group of `k` until the first replies are displaced.
async fn patch_large(service: &Service) {
    put_large(service, "doc{k}").await;
    for n in 0..70 {
        let context = keyed(service, &format!("edit-{n}"));
        service.write("default", "doc{k}".into(), append(), context).await.unwrap();
    }
}

/// Lets all idempotency records in the group of `k` expire.
async fn expire(service: &Service) {
    let group = get(service, ReadMode::Linearizable, 1_000).await.unwrap().group;
    let work = Maintenance { idempotency_up_to: u64::MAX, ..Maintenance::default() };
    let (command, deadline) =
        (Command::Maintenance(work).encode(), within(service, 1_000).deadline);
    service.coordinator.groups.propose(group, command.into(), deadline).await.unwrap();
}

/// Writes `k` at node 2, whose response is lost, and does `meanwhile` before node 2 can act again.
async fn write_with_lost_response(
    world: &Arc<World>,
    meanwhile: impl AsyncFnOnce(&Service),
) -> Result<WriteResult, ServiceError> {
    let (leader, service) = (world.service(1, true), world.service(2, true));
    world.set_link(1, LinkState::NoResponse);
    let mut written = Box::pin(write(&service, keyed(&service, "pay")));
    while world.proposals() == 0 {
        assert!(futures_util::poll!(&mut written).is_pending());
        tokio::task::yield_now().await;
    }
    meanwhile(&leader).await;
    world.set_link(1, LinkState::Open);
    let written = written.await;
    assert_eq!(version(&leader).await, 1);
    written
}

#[tokio::test(start_paused = true)]
async fn write_sent_once_is_made_once_beside_large_results() {
    let written = write_with_lost_response(&World::new(), patch_large).await;
    assert!(written.unwrap().replayed);
}

#[tokio::test(start_paused = true)]
async fn node_does_not_repeat_a_write_after_its_record_has_expired() {
    let world = World::new();
    let meanwhile = async |leader: &Service| {
        expire(leader).await;
        // The request is routed again, and must keep the index of its first attempt.
        world.edit_catalog(|catalog| catalog.epoch += 1);
    };
    let error = write_with_lost_response(&world, meanwhile).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn node_that_knows_only_an_old_index_still_writes() {
    let world = World::new();
    let (leader, service) = (world.service(1, true), world.service(2, false));
    write(&leader, keyed(&leader, "a")).await.unwrap();
    expire(&leader).await;
    assert!(!write(&service, keyed(&service, "b")).await.unwrap().replayed);
    assert_eq!(version(&leader).await, 2);
}

#[tokio::test(start_paused = true)]
async fn repetition_without_a_kept_result_says_applied() {
    let service = World::new().service(1, true);
    patch_large(&service).await;
    let again =
        service.write("default", "doc{k}".into(), append(), keyed(&service, "edit-0")).await;
    let error = again.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("result_not_kept", Outcome::Applied));
    assert!(error.replayed);
}

#[tokio::test(start_paused = true)]
async fn users_with_one_key_get_their_own_writes_leases_and_locks() {
    let service = World::new().service(1, true);
    let context = |user| by(user, keyed(&service, "worker-1"));
    let mut leases = Vec::new();
    for (user, is_repeated) in [("ann", false), ("bob", false), ("ann", true), ("bob", true)] {
        assert_eq!(write(&service, context(user)).await.unwrap().replayed, is_repeated);
        leases.push(service.lease_grant(TTL, None, context(user)).await.unwrap().id);
    }
    assert!(leases[0] != leases[1] && leases[..2] == leases[2..]);
    let lock = async |user| {
        let (lifetime, wait) = (LockLifetime::Ttl(TTL), Duration::ZERO);
        let request = LockRequest { lifetime, owner: String::new(), wait };
        service.lock_acquire("default", "job".into(), request, context(user)).await
    };
    let token = lock("ann").await.unwrap().token;
    assert_eq!(lock("bob").await.unwrap_err().code(), "lock_held");
    assert_eq!(lock("ann").await.unwrap().token, token);
    let routes = service.coordinator.routing_table().unwrap();
    let entry = routes.namespace("default").unwrap();
    let target = Target::Slot(slot_of(entry.id, entry.layout, b"k"));
    for (user, has_record) in [("ann", true), ("eve", false)] {
        let context = context(user);
        let key = context.key_of_user().unwrap();
        let found = service.has_record(target, entry.id, &key, &context).await;
        assert_eq!(found, Ok(has_record));
    }
}

#[tokio::test(start_paused = true)]
async fn repetition_that_fits_two_users_has_an_unknown_outcome() {
    let service = World::new().service(1, true);
    let delete =
        async |context| service.write("default", "k".into(), WriteOp::Delete.into(), context).await;
    put(&service, 1_000).await.unwrap();
    let first = delete(by("ann", keyed(&service, "a"))).await.unwrap();
    assert_eq!(delete(keyed(&service, "a")).await.unwrap().reply, first.reply);
    assert_ne!(delete(by("bob", keyed(&service, "a"))).await.unwrap().reply, first.reply);
    put(&service, 1_000).await.unwrap();
    assert_eq!(delete(keyed(&service, "a")).await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(version(&service).await, 1, "the key is not deleted again");
}

#[tokio::test(start_paused = true)]
async fn other_request_with_the_key_does_not_hide_the_first_attempt() {
    for is_opened in [true, false] {
        let service = World::new().service(1, true);
        let context = |has_user: bool, fingerprint| {
            let idempotency_key = Some(IdempotencyKey::new("a".into(), [fingerprint; 16]));
            let context = Context { idempotency_key, ..within(&service, 5_000) };
            if has_user { by("ann", context) } else { context }
        };
        write(&service, context(is_opened, 1)).await.unwrap();
        assert!(!write(&service, context(!is_opened, 2)).await.unwrap().replayed);
        assert!(write(&service, context(!is_opened, 1)).await.unwrap().replayed);
        let third = write(&service, context(!is_opened, 3)).await.unwrap_err();
        assert_eq!((third.code(), version(&service).await), ("idempotency_mismatch", 2));
    }
}

#[tokio::test(start_paused = true)]
async fn write_with_an_ended_lease_is_found_after_auth_is_switched() {
    for is_opened in [true, false] {
        let service = World::new().service(1, true);
        let context = |has_user: bool, key| {
            if has_user { by("ann", keyed(&service, key)) } else { keyed(&service, key) }
        };
        let near = Some(("default", Bytes::from_static(b"elsewhere")));
        let lease = service.lease_grant(TTL, near, within(&service, 5_000)).await.unwrap();
        let attach = async |context| {
            let expiry = KeyExpiry::Lease(lease.id);
            let op = WriteOp::Put { value: Bytes::new(), content_type: None, expiry };
            service.write("default", "k".into(), op.into(), context).await
        };
        assert_ne!(attach(context(is_opened, "a")).await.unwrap().group, lease.group);
        service.lease_revoke(lease.id, within(&service, 5_000)).await.unwrap();
        assert!(attach(context(!is_opened, "a")).await.unwrap().replayed);
        assert_eq!(attach(context(!is_opened, "b")).await.unwrap_err().code(), "lease_not_found");
        let idempotency_key = Some(IdempotencyKey::new("a".into(), [2; 16]));
        let other = Context { idempotency_key, ..context(!is_opened, "a") };
        assert_eq!(attach(other).await.unwrap_err().code(), "lease_not_found");
    }
}

#[tokio::test(start_paused = true)]
async fn keys_of_namespaces_and_eventual_writes_belong_to_users() {
    let (world, network) = (World::new(), MemoryNetwork::new(7));
    let [service, ..] = &[1, 2, 3].map(|node| world.service_of_both(node, &network));
    for user in ["ann", "bob"] {
        let request = NamespaceRequest {
            name: user.into(),
            mode: Mode::Eventual,
            layout: Layout::Spread,
            limits: NamespaceLimits::default(),
            quota: None,
            history: Duration::ZERO,
            data_type: Some(DataType::Lww),
            topology: Topology::Mesh,
            home: None,
        };
        Namespaces(service).create(request, by(user, keyed(service, "new"))).await.unwrap();
    }
    let namespace = service.eventual("bob", &within(service, 5_000)).await.unwrap().unwrap();
    let replays = async |context: Context| {
        let write = EventualWrite::from(KeyChange::Delete);
        namespace.write("k".into(), write, &context).await.unwrap().result.replayed
    };
    for (user, is_repeated) in [("ann", false), ("bob", false), ("ann", true), ("bob", true)] {
        assert_eq!(replays(by(user, keyed(service, "a"))).await, is_repeated);
    }
    assert!(!replays(keyed(service, "old")).await, "the record has no user");
    assert!(replays(by("ann", keyed(service, "old"))).await);

    world.edit_catalog(|catalog| {
        catalog.access.users.insert("ann".to_owned(), [].into());
        catalog.epoch += 1;
    });
    assert!(replays(keyed(service, "a")).await, "after the cluster has stopped requiring tokens");
}

fn step(key: &str, step: Step) -> KeyStep {
    KeyStep { key: key.to_owned().into(), step }
}

#[tokio::test(start_paused = true)]
async fn large_transaction_gets_the_same_answer_at_every_node() {
    let world = World::new();
    let services = [world.service(1, true), world.service(2, true), world.service(3, false)];
    put_large(&services[0], "doc{k}").await;
    let reads = vec![step("doc{k}", Step::Get); 9];
    let with_write = [vec![step("k", Step::Write(value("v").into()))], reads.clone()].concat();
    for service in &services {
        for then in [reads.clone(), with_write.clone()] {
            let request = TxnRequest { then, ..TxnRequest::default() };
            let error = service.txn("default", request, within(service, 5_000)).await.unwrap_err();
            assert_eq!((error.code(), error.outcome()), ("result_too_large", Outcome::NotApplied));
        }
    }
    assert_eq!(get(&services[0], ReadMode::Linearizable, 1_000).await.unwrap().row, None);
}

#[tokio::test(start_paused = true)]
async fn transaction_that_cannot_write_stores_no_result() {
    let service = World::new().service(1, true);
    let request = TxnRequest { then: vec![step("k", Step::Get)], ..TxnRequest::default() };
    for _ in 0..2 {
        let read = service.txn("default", request.clone(), keyed(&service, "a")).await.unwrap();
        assert!(!read.replayed);
    }
}

#[tokio::test(start_paused = true)]
async fn batch_with_large_results_is_divided_into_entries() {
    let world = World::new();
    let service = world.service(1, true);
    let keys: Vec<String> = (0..9).map(|n| format!("{n}{{k}}")).collect();
    for key in &keys {
        put_large(&service, key).await;
    }
    let op = |(n, key): (u64, &String)| BatchOp::new(n, step(key, Step::Write(append())));
    let ops = (0..).zip(&keys).map(op).collect();
    let results = service.batch("default").run(ops, within(&service, 5_000)).await;
    let versions = results.into_iter().map(|result| result.unwrap().reply.row().unwrap().version);
    // The group stops after four such results.
    assert_eq!((versions.collect::<Vec<_>>(), world.proposals()), (vec![2; 9], 9 + 3));
}
