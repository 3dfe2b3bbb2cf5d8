//! Transactions with a condition on a lock.

use super::*;
use crate::{LockLifetime, LockRequest};
use tetrarch_model::HolderProof;

fn fenced(lock: &'static str, token: u64, key: &str) -> TxnRequest {
    let compare = vec![Comparison { key: lock.into(), test: KeyTest::LockHeld(token) }];
    TxnRequest { compare, ..all([add(key, 1)]) }
}

#[tokio::test(start_paused = true)]
async fn only_the_holder_writes_whichever_group_has_the_lock() {
    for (lock, key) in [("a", "b"), ("b", "a"), ("a", "a")] {
        let node = Node::start(&World::new(), 1);
        let (service, context) = (&node.service, || within(&node.service, 5_000));
        let lifetime = LockLifetime::Ttl(Duration::from_secs(10));
        let request = LockRequest { lifetime, owner: String::new(), wait: Duration::ZERO };
        let token =
            service.lock_acquire("default", lock.into(), request, context()).await.unwrap().token;
        let once = async || {
            let idempotency_key = Some(IdempotencyKey::new("once".into(), [1; 16]));
            let context = Context { idempotency_key, ..context() };
            service.txn("default", fenced(lock, token, key), context).await.unwrap()
        };
        assert!(once().await.reply.succeeded);
        assert!(!node.txn(fenced(lock, token + 1, key)).await.unwrap().reply.succeeded);
        service
            .lock_release("default", lock.into(), HolderProof::Token(token), context())
            .await
            .unwrap();
        assert!(!node.txn(fenced(lock, token, key)).await.unwrap().reply.succeeded);
        let retry = once().await;
        assert!(retry.replayed && retry.reply.succeeded);
        assert_eq!(node.value(key).await.unwrap(), "1");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_condition_needs_a_finalized_upgrade() {
    let world = World::new();
    world.begin_upgrade(PendingUpgrade::default());
    let error = Node::start(&world, 1).txn(fenced("a", 1, "a")).await.unwrap_err();
    assert!(error.to_string().contains("tetrarch cluster finalize"), "{error}");
    assert_eq!(error.outcome(), Outcome::NotApplied);
}
