//! Transactions with a condition on a lock.

use super::*;
use crate::{LockAcquired, LockLifetime, LockRequest, NamespaceRequest, Namespaces};
use tetrarch_model::{HolderProof, LeaseId};
use tetrarch_placement::{Layout, Mode, NamespaceLimits, Topology};

async fn acquire(service: &Service, namespace: &str, lock: &'static str) -> LockAcquired {
    let lifetime = LockLifetime::Ttl(Duration::from_secs(10));
    let request = LockRequest { lifetime, owner: String::new(), wait: Duration::ZERO };
    service.lock_acquire(namespace, lock.into(), request, within(service, 5_000)).await.unwrap()
}

fn fenced(lock: &'static str, lease: LeaseId, token: u64, key: &str) -> TxnRequest {
    let compare = vec![Comparison { key: lock.into(), test: KeyTest::LockHeld(lease, token) }];
    TxnRequest { compare, ..all([add(key, 1)]) }
}

#[tokio::test(start_paused = true)]
async fn only_the_holder_writes_whichever_group_has_the_lock() {
    for (lock, key) in [("a", "b"), ("b", "a"), ("a", "a")] {
        let node = Node::start(&World::new(), 1);
        let (service, context) = (&node.service, || within(&node.service, 5_000));
        let LockAcquired { lease, token, .. } = acquire(service, "default", lock).await;
        let once = async || {
            let idempotency_key = Some(IdempotencyKey::new("once".into(), [1; 16]));
            let context = Context { idempotency_key, ..context() };
            service.txn("default", fenced(lock, lease, token, key), context).await.unwrap()
        };
        assert!(once().await.reply.succeeded);
        assert!(!node.txn(fenced(lock, lease, token + 1, key)).await.unwrap().reply.succeeded);
        service
            .lock_release("default", lock.into(), HolderProof::Token(token), context())
            .await
            .unwrap();
        assert!(!node.txn(fenced(lock, lease, token, key)).await.unwrap().reply.succeeded);
        let retry = once().await;
        assert!(retry.replayed && retry.reply.succeeded);
        assert_eq!(node.value(key).await.unwrap(), "1");
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_from_a_deleted_namespace_fails_even_with_an_equal_token() {
    let node = Node::start(&World::new(), 1);
    let (service, context) = (&node.service, || within(&node.service, 5_000));
    let jobs = NamespaceRequest {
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
    Namespaces(service).create(jobs.clone(), context()).await.unwrap();
    let old = acquire(service, "jobs", "l").await;
    Namespaces(service).delete("jobs", context()).await.unwrap();
    Namespaces(service).create(jobs, context()).await.unwrap();
    let new = acquire(service, "jobs", "l").await;
    // The fake groups share one index, so no token recurs by itself.
    for (lease, expected) in [(old.lease, false), (new.lease, true)] {
        let result = service.txn("jobs", fenced("l", lease, new.token, "a"), context()).await;
        assert_eq!(result.unwrap().reply.succeeded, expected);
    }
}
