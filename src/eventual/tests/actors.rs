//! Tests of when a start continues the actor of the last run.

use super::{Replica, TestNode};
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{DataType, Dot, Vector};

/// Returns node 1 of three after a write, a clean stop and a start, and that write.
async fn restarted(has_older_peer: bool) -> (Replica, Dot) {
    let host = TestNode { has_older_peer, ..TestNode::new(1, DataType::Lww, 3) };
    let replica = host.open();
    let last = replica.put("k", "1").await;
    replica.close().await;
    (host.open(), last)
}

/// Lets nodes subscribe with so many operations of the last actor, and lets nodes receive what the shard has
/// after its next tick. Returns whether a write then continues that actor.
async fn continues(
    (replica, last): (Replica, Dot),
    subscribers: &[(u64, u64)],
    receivers: &[u64],
) -> bool {
    for &(node, counter) in subscribers {
        replica
            .shard
            .inner
            .record_subscriber(NodeId(node), &Vector([(last.actor, counter)].into()));
    }
    replica.tick().await;
    for &node in receivers {
        replica.shard.record_peer_vector(NodeId(node), (*replica.shard.vector()).clone());
    }
    replica.put("k", "2").await.actor == last.actor
}

#[tokio::test(start_paused = true)]
async fn actor_continues_only_if_all_nodes_confirm_it() {
    let all = [(2, 1), (3, 0)];
    assert!(continues(restarted(true).await, &all, &[2, 3]).await);
    assert!(!continues(restarted(true).await, &[], &[]).await, "offline");
    assert!(!continues(restarted(true).await, &[(2, 1)], &[2, 3]).await, "node 3 may know more");
    assert!(!continues(restarted(true).await, &[(2, 1), (3, 2)], &[2, 3]).await, "an old copy");
    assert!(!continues(restarted(true).await, &all, &[2]).await, "node 3 would confirm a copy");
    assert!(!continues(restarted(false).await, &all, &[2, 3]).await, "all may be old copies");
    let replica = TestNode::new(1, DataType::Lww, 3).open();
    let last = replica.put("k", "1").await;
    assert!(!continues((replica.crash(1).await.open(), last), &all, &[2, 3]).await, "a crash");
}

#[tokio::test(start_paused = true)]
async fn acks_wait_for_silent_nodes_only_for_a_while() {
    let (replica, last) = restarted(true).await;
    replica.tick().await;
    assert_eq!(replica.shard.vector().0.len(), 1);
    replica.host.clock.advance(crate::limits::ACTOR_RESUME_WAIT_MAX);
    replica.tick().await;
    let vector = replica.shard.vector();
    assert_eq!((vector.0.len(), vector.of(last.actor)), (2, last.counter));
}
