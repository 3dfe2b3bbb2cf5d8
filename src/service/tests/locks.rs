//! Tests of leases and locks: queues, waiting, giving up.

use super::*;
use crate::limits::LOCK_LEAVE_MAX;
use crate::locks::waiter::LockWaiter;
use tetrarch_model::{HolderProof, LeaseId};

const TTL: Duration = Duration::from_secs(10);

fn lock_request(owner: &str, wait_ms: u64) -> LockRequest {
    let wait = Duration::from_millis(wait_ms);
    LockRequest { lifetime: LockLifetime::Ttl(TTL), owner: owner.into(), wait }
}

async fn acquire(service: &Service, request: LockRequest) -> Result<LockAcquired, ServiceError> {
    let context = within(service, 10_000);
    service.lock_acquire("default", Bytes::from_static(b"l"), request, context).await
}

async fn lock_view(service: &Service) -> LockView {
    let context = within(service, 1_000);
    service.lock_get("default", Bytes::from_static(b"l"), context).await.unwrap()
}

async fn release(service: &Service, token: u64) -> Result<LockView, ServiceError> {
    let by = HolderProof::Token(token);
    service.lock_release("default", Bytes::from_static(b"l"), by, within(service, 1_000)).await
}

/// Waits until the lock queue has this many waiters.
async fn wait_for_queue(service: &Service, waiting: usize) {
    while lock_view(service).await.queue.len() != waiting {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn lock_handover_increases_the_token() {
    let world = World::new();
    let (leader, follower) = (world.service(1, true), world.service(2, true));
    let first = acquire(&leader, lock_request("one", 0)).await.unwrap();
    let hand_over = async {
        wait_for_queue(&leader, 1).await;
        release(&leader, first.token).await.unwrap();
    };
    let (second, ()) = tokio::join!(acquire(&follower, lock_request("two", 5_000)), hand_over);
    let second = second.unwrap();
    assert!(second.token > first.token);
    let view = lock_view(&leader).await;
    assert_eq!(view.holder.unwrap().owner, "two");
    assert_eq!(release(&leader, first.token).await.unwrap_err().code(), "lock_not_held");
}

#[tokio::test(start_paused = true)]
async fn node_without_replicas_waits_for_a_lock() {
    let world = World::new();
    let (leader, outside) = (world.service(1, true), world.service(9, false));
    let first = acquire(&leader, lock_request("one", 0)).await.unwrap();
    let hand_over = async {
        wait_for_queue(&leader, 1).await;
        release(&leader, first.token).await.unwrap();
    };
    let (second, ()) = tokio::join!(acquire(&outside, lock_request("two", 5_000)), hand_over);
    assert!(second.unwrap().token > first.token);
}

#[tokio::test(start_paused = true)]
async fn refused_acquire_names_holder_and_leaves_queue() {
    let world = World::new();
    let service = world.service(1, true);
    let held = acquire(&service, lock_request("one", 0)).await.unwrap();
    for wait in [0, 100] {
        let error = acquire(&service, lock_request("two", wait)).await.unwrap_err();
        let ErrorKind::LockBusy { holder: Some(holder) } = &error.kind else { panic!("{error}") };
        assert_eq!((holder.owner.as_str(), error.outcome()), ("one", Outcome::NotApplied));
        assert!(lock_view(&service).await.queue.is_empty(), "the queue entry was removed");
    }
    assert_eq!(lock_view(&service).await.holder.unwrap().token, held.token);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_disconnects_leaves_the_lock_queue() {
    let world = World::new();
    let service = world.service(1, true);
    let _held = acquire(&service, lock_request("one", 0)).await.unwrap();
    let mut waiting = Box::pin(acquire(&service, lock_request("two", 5_000)));
    tokio::select! {
        result = &mut waiting => panic!("{result:?}"),
        () = wait_for_queue(&service, 1) => {}
    }
    drop(waiting);
    wait_for_queue(&service, 0).await;
}

#[tokio::test(start_paused = true)]
async fn enqueue_with_a_lost_response_is_queued_once() {
    let world = World::new();
    let service = world.service(1, true);
    let granted = service.lease_grant(TTL, None, within(&service, 1_000)).await.unwrap();
    world.lose_next(1);
    let request =
        LockRequest { lifetime: LockLifetime::Lease(granted.id), ..lock_request("one", 0) };
    let done = acquire(&service, request).await.unwrap();
    let view = lock_view(&service).await;
    assert_eq!((view.holder.unwrap().token, view.queue.len()), (done.token, 0));
}

#[tokio::test(start_paused = true)]
async fn lease_grant_is_idempotent_and_revocable() {
    let world = World::new();
    let service = world.service(1, true);
    let key = Bytes::from_static(b"lease-1");
    let idempotency_key = Some(IdempotencyKey::new(key, [0; 16]));
    let grant = || {
        let context =
            Context { idempotency_key: idempotency_key.clone(), ..within(&service, 1_000) };
        service.lease_grant(TTL, None, context)
    };
    let granted = grant().await.unwrap();
    assert_eq!(grant().await.unwrap().id, granted.id);
    let context = || within(&service, 1_000);
    assert_eq!(service.lease_get(granted.id, context()).await.unwrap().ttl, TTL);
    assert_eq!(service.lease_renew(granted.id, context()).await.unwrap().ttl, TTL);
    service.lease_revoke(granted.id, context()).await.unwrap();
    let error = service.lease_get(granted.id, context()).await.unwrap_err();
    assert_eq!(error.code(), "lease_not_found");
}

#[tokio::test(start_paused = true)]
async fn attached_lease_must_exist_in_any_group() {
    let world = World::new();
    let service = world.service(1, true);
    let granted = service.lease_grant(TTL, None, within(&service, 1_000)).await.unwrap();
    let attach = |key: String, id: LeaseId| {
        let op =
            WriteOp::Put { value: Bytes::new(), content_type: None, expiry: KeyExpiry::Lease(id) };
        let (service, context) = (service.clone(), within(&service, 1_000));
        async move { service.write("default", key.into(), op.into(), context).await }
    };
    for n in 0..20 {
        attach(format!("key-{n}"), granted.id).await.unwrap();
        let nobodys = LeaseId(granted.id.0 ^ 1);
        let error = attach(format!("key-{n}"), nobodys).await.unwrap_err();
        assert_eq!(error.code(), "lease_not_found");
    }
}

#[tokio::test(start_paused = true)]
async fn replayed_acquire_does_not_retake_the_lock() {
    let world = World::new();
    let service = world.service(1, true);
    let key = Bytes::from_static(b"lock-1");
    let context = || {
        let idempotency_key = Some(IdempotencyKey::new(key.clone(), [0; 16]));
        Context { idempotency_key, ..within(&service, 2_000) }
    };
    let send_acquire = || {
        service.lock_acquire("default", Bytes::from_static(b"l"), lock_request("one", 0), context())
    };
    let first = send_acquire().await.unwrap();
    let held = send_acquire().await.unwrap();
    assert!(!first.replayed && held.replayed && held.token == first.token);
    release(&service, first.token).await.unwrap();
    service.lease_revoke(first.lease, within(&service, 1_000)).await.unwrap();
    let late = send_acquire().await.unwrap();
    assert!(late.replayed && late.token == first.token, "the first response");
    assert_eq!(lock_view(&service).await.holder, None, "the lock is free");
}

#[tokio::test(start_paused = true)]
async fn node_stop_keeps_only_idempotent_waiters() {
    let world = World::new();
    let (leader, outside) = (world.service(1, true), world.service(2, true));
    let first = acquire(&leader, lock_request("one", 0)).await.unwrap();
    let idempotency_key = Some(IdempotencyKey::new(Bytes::from_static(b"lock-2"), [0; 16]));
    let repeat = |service: &Service| {
        let context =
            Context { idempotency_key: idempotency_key.clone(), ..within(service, 10_000) };
        let service = service.clone();
        async move {
            let name = Bytes::from_static(b"l");
            service.lock_acquire("default", name, lock_request("two", 9_000), context).await
        }
    };
    let stop = async {
        wait_for_queue(&leader, 2).await;
        outside.env().tasks.end_waits();
    };
    let (kept, remaining, ()) =
        tokio::join!(repeat(&outside), acquire(&outside, lock_request("three", 9_000)), stop);
    let (kept, remaining) = (kept.unwrap_err(), remaining.unwrap_err());
    assert_eq!((kept.code(), kept.outcome()), ("undetermined", Outcome::Unknown));
    assert_eq!((remaining.code(), remaining.outcome()), ("unavailable", Outcome::NotApplied));
    wait_for_queue(&leader, 1).await;
    let (second, released) = tokio::join!(repeat(&leader), release(&leader, first.token));
    released.unwrap();
    assert_eq!(lock_view(&leader).await.holder.unwrap().token, second.unwrap().token);
}

#[tokio::test(start_paused = true)]
async fn abandoned_attempt_does_not_release_the_lock() {
    let world = World::new();
    let service = world.service(1, true);
    let granted = service.lease_grant(TTL, None, within(&service, 1_000)).await.unwrap();
    let idempotency_key = Some(IdempotencyKey::new(Bytes::from_static(b"lock-3"), [0; 16]));
    let send_acquire = |ms: u64| {
        let context = Context { idempotency_key: idempotency_key.clone(), ..within(&service, ms) };
        let request =
            LockRequest { lifetime: LockLifetime::Lease(granted.id), ..lock_request("one", 0) };
        service.lock_acquire("default", Bytes::from_static(b"l"), request, context)
    };
    world.lose_next(u64::MAX);
    assert_eq!(send_acquire(1_000).await.unwrap_err().outcome(), Outcome::Unknown);
    world.lose_next(0);
    let held = send_acquire(10_000).await.unwrap();
    // The clock is paused: a release that the first try had begun has ended after this time.
    tokio::time::sleep(LOCK_LEAVE_MAX).await;
    assert_eq!(lock_view(&service).await.holder.unwrap().token, held.token);

    // A connection that breaks does not end it either, if the client has the lock by then.
    let waiter = LockWaiter::new(service.clone(), "default", "l".into(), granted.id, None);
    drop(waiter.abandoned());
    tokio::time::sleep(LOCK_LEAVE_MAX).await;
    assert_eq!(lock_view(&service).await.holder.unwrap().token, held.token);
}

#[tokio::test(start_paused = true)]
async fn frozen_wait_does_not_release_the_lock_that_its_retry_has_got() {
    for has_lease in [true, false] {
        let world = World::new();
        let service = world.service(1, true);
        let first = acquire(&service, lock_request("one", 0)).await.unwrap();
        let lease = service.lease_grant(TTL, None, within(&service, 1_000)).await.unwrap().id;
        let send = || {
            let lifetime =
                if has_lease { LockLifetime::Lease(lease) } else { LockLifetime::Ttl(TTL) };
            let idempotency_key = Some(IdempotencyKey::new(Bytes::from_static(b"wait"), [0; 16]));
            let context = Context { idempotency_key, ..within(&service, 2_000) };
            let request = LockRequest { lifetime, ..lock_request("two", 1_000) };
            Box::pin(service.lock_acquire("default", "l".into(), request, context))
        };
        let mut frozen = send();
        tokio::select! {
            result = &mut frozen => panic!("{result:?}"),
            () = wait_for_queue(&service, 1) => {}
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        release(&service, first.token).await.unwrap();
        let held = send().await.unwrap();
        assert_eq!(frozen.await.unwrap().token, held.token);
        tokio::time::sleep(LOCK_LEAVE_MAX).await;
        assert_eq!(lock_view(&service).await.holder.unwrap().token, held.token);
    }
}

#[tokio::test(start_paused = true)]
async fn renewal_with_a_lost_response_is_repeated() {
    let world = World::new();
    let service = world.service(1, true);
    let granted = service.lease_grant(TTL, None, within(&service, 1_000)).await.unwrap();
    world.lose_next(1);
    let renewed = service.lease_renew(granted.id, within(&service, 1_000)).await.unwrap();
    assert!(!renewed.replayed && renewed.index > granted.index + 1, "it was made twice");
}
