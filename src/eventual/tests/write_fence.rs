//! A shard that was fenced for a switch of the mode stays closed after a crash, until its node has
//! a newer catalog.

use super::*;
use crate::AccessMode;
use tetrarch_model::eventual::WriteFence;

fn with_access(access_mode: AccessMode, epoch: u64) -> ShardSettings {
    ShardSettings { access_mode, epoch, ..settings(1) }
}

#[tokio::test(start_paused = true)]
async fn fence_survives_crash_until_newer_catalog() {
    let host = TestNode::new(1, DataType::Lww, 1);
    let replica = host.open();
    replica.try_put("before", "v").await.unwrap();
    replica.shard.set_settings(with_access(AccessMode::ReadOnly, 7));
    replica.shard.fence_writes(WriteFence { epoch: 7, sealed: false }).await.unwrap();
    assert_eq!(replica.try_put("k", "v").await.unwrap_err(), WriteError::Switching);
    let vector = replica.shard.vector();
    let host = replica.crash(1).await;
    // The catalog on the disk is older than the one that the node had.
    let replica = host.open();
    assert_eq!(replica.shard.access_mode(), AccessMode::ReadOnly, "epoch 1 does not open it");
    assert_eq!(replica.try_put("k", "v").await.unwrap_err(), WriteError::Switching);
    assert!(replica.shard.vector().includes(&vector), "it still has what it reported");
    replica.shard.set_settings(with_access(AccessMode::ReadWrite, 8));
    replica.try_put("k", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn fence_vector_covers_earlier_writes() {
    let host = TestNode::new(1, DataType::Lww, 1);
    let replica = host.open();
    let writes = (0..50).map(|n| {
        let shard = replica.shard.clone();
        let change = KeyChange::Put { value: text("v"), content_type: None };
        let key = text(&format!("k{n}"));
        let deadline = host.clock.now() + Duration::from_secs(5);
        let (context, idempotency_key, return_view) = (None, None, false);
        async move {
            shard
                .write(WriteRequest {
                    quota: None,
                    key,
                    change,
                    context,
                    idempotency_key,
                    return_view,
                    deadline,
                })
                .await
        }
    });
    let close = async {
        replica.shard.set_settings(with_access(AccessMode::ReadOnly, 7));
        replica.shard.fence_writes(WriteFence { epoch: 7, sealed: false }).await.unwrap();
        replica.shard.vector()
    };
    let (written, vector) = tokio::join!(futures_util::future::join_all(writes), close);
    let acked: Vec<ShardWriteResult> = written.into_iter().filter_map(Result::ok).collect();
    for wrote in &acked {
        assert!(vector.covers(wrote.dot), "{} is acknowledged and not in the vector", wrote.dot);
    }
}

#[tokio::test(start_paused = true)]
async fn sealed_fence_is_known_after_a_crash() {
    let host = TestNode::new(1, DataType::Counter, 1);
    let replica = host.open();
    for (epoch, sealed) in [(7, false), (9, true), (8, false)] {
        replica.shard.fence_writes(WriteFence { epoch, sealed }).await.unwrap();
    }
    let host = replica.crash(2).await;
    let replica = host.open();
    assert_eq!(replica.shard.access_mode(), AccessMode::Closed, "the newest counts");
}
