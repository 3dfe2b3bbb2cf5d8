//! Lost writes: which ones, when they are final, and that all replicas agree.

use super::*;
use crate::OfflineShard;
use tetrarch_model::eventual::{Fate, rows};
use tetrarch_storage::disk::Disk;
use tetrarch_storage::log::OfflineLog;

async fn three() -> Vec<Replica> {
    (1..=3).map(|node| TestNode::new(node, DataType::Lww, 3).open()).collect()
}

#[tokio::test(start_paused = true)]
async fn concurrent_write_is_lost_alike_on_all_replicas() {
    let all = three().await;
    let loser = all[0].put("k", "early").await;
    all[1].host.clock.advance(Duration::from_secs(1));
    let winner = all[1].put("k", "late").await;
    all[0].send_to(&all[1]).await;
    assert_eq!(all[1].value("k").as_deref(), Some("late"));
    let seen = all[1].shard.fate(loser, b"k").unwrap();
    assert_eq!((seen.fate, seen.is_final), (Fate::Lost { by: winner }, false));
    assert_eq!(all[1].shard.fate(winner, b"k").unwrap().fate, Fate::Current);
    assert_eq!(all[0].shard.fate(winner, b"k").unwrap().fate, Fate::Unknown);
    heal(&all).await;
    assert_equal(&all);
    for replica in &all {
        let seen = replica.shard.fate(loser, b"k").unwrap();
        assert_eq!((seen.fate, seen.is_final), (Fate::Lost { by: winner }, true));
        let totals = replica.shard.totals(text("k")).await.unwrap();
        assert_eq!((totals.lost, totals.lost_bytes, totals.open), (1, 5, 0));
        assert_eq!(totals.without_effect, 1);
        assert_eq!(replica.shard.totals(text("other")).await.unwrap(), Default::default());
        let since = replica.shard.lost_since(1, 1 << 20).unwrap();
        assert_eq!(since.records.len(), 1, "recorded once");
    }
}

#[tokio::test(start_paused = true)]
async fn loss_is_final_only_after_all_acks() {
    let all = three().await;
    all[0].put("k", "1").await;
    all[1].put("k", "2").await;
    heal(&all[..2]).await;
    let totals = all[0].shard.totals(Bytes::new()).await.unwrap();
    assert_eq!((totals.lost, totals.open), (0, 1), "R6: the third may have built on it");
    heal(&all).await;
    assert_eq!(all[0].shard.totals(Bytes::new()).await.unwrap().lost, 1);
}

/// Lets the first replica lose several long values of each of two keys. The second one removes them unseen.
async fn lose_values(all: &[Replica]) -> Vec<Dot> {
    let mut losers = Vec::new();
    for key in ["a", "b"].repeat(5) {
        losers.push(all[0].put(key, &"x".repeat(400)).await);
        all[0].send_to(&all[1]).await;
        let request = WriteRequest {
            quota: None,
            key: text(key),
            change: KeyChange::Put { value: text("unseen"), content_type: None },
            context: Some(Vec::new()),
            idempotency_key: None,
            return_view: false,
            deadline: all[1].host.clock.now() + Duration::from_secs(60),
        };
        all[1].shard.write(request).await.unwrap();
        all[1].send_to(&all[0]).await;
    }
    losers
}

async fn recorded(replica: &Replica) -> Vec<tetrarch_model::eventual::LostRecord> {
    replica.shard.conflicts(None, 1_000, Bytes::new()).await.unwrap().records
}

#[tokio::test(start_paused = true)]
async fn state_sync_brings_the_recorded_losses() {
    let mut all = three().await;
    let losers = lose_values(&all).await;
    heal(&all).await;
    let new = TestNode::new(4, DataType::Lww, 3).open();
    assert!(all[0].sync_to(&new, usize::MAX, None).await);
    assert_eq!(recorded(&new).await.len(), losers.len());
    assert_eq!(recorded(&new).await, recorded(&all[0]).await);
    new.audit().await;
    all.push(new);
    assert_equal(&all);
}

#[tokio::test(start_paused = true)]
async fn offline_merge_brings_the_recorded_losses() {
    let mut all = three().await;
    let losers = lose_values(&all).await;
    heal(&all).await;
    let mut stopped = Vec::new();
    for replica in [TestNode::new(4, DataType::Lww, 3).open(), all.remove(0)] {
        let host = replica.host.clone();
        replica.close().await;
        let disk: Arc<dyn Disk> = Arc::new(host.disk.clone());
        let log = OfflineLog::open(&disk, "log".as_ref()).unwrap();
        let (options, metrics) = (StateOptions::default(), StateMetrics::new(&Metrics::default()));
        let state = State::open(disk, None, options, &host.env(), metrics, &|_| {}).unwrap();
        let member = Member { node: host.node, short_incarnation: 7 };
        let shard = OfflineShard::open(&state, &log, NamespaceId(5), DataType::Lww, member);
        stopped.push((shard.unwrap(), state));
    }
    let [(empty, state), (full, _)] = &stopped[..] else { unreachable!() };
    empty.merge(full).unwrap();
    let group = crate::storage_group_id(NamespaceId(5));
    for lost in recorded(&all[0]).await {
        let row = state.get(group, &rows::lost_key(lost.hlc, lost.dot, &lost.field)).unwrap();
        assert_eq!(row.value, Some(lost.encode()));
    }
    assert_eq!(recorded(&all[0]).await.len(), losers.len());
}

#[tokio::test(start_paused = true)]
async fn interrupted_state_sync_drops_no_loss() {
    for pages in 0.. {
        let all = three().await;
        let losers = lose_values(&all).await;
        // The first replica gets all acks and records the losses; the third one gets none of the second.
        all[0].send_to(&all[2]).await;
        for replica in &all {
            replica.tick().await;
        }
        all[1].send_to(&all[0]).await;
        all[2].send_to(&all[0]).await;
        all[0].tick().await;
        assert_eq!(recorded(&all[0]).await.len(), losers.len());
        assert_eq!(recorded(&all[2]).await, []);
        let is_done = all[0].sync_to(&all[2], pages, None).await;
        heal(&all).await;
        assert_eq!(recorded(&all[2]).await, recorded(&all[0]).await, "after {pages} pages");
        assert_equal(&all);
        all[2].audit().await;
        if is_done {
            assert!(pages > 4, "the losses of a key must fill several pages");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lost_value_can_be_put_back() {
    let all = three().await;
    let loser = all[0].put("k", "early").await;
    all[1].host.clock.advance(Duration::from_secs(1));
    all[1].put("k", "late").await;
    heal(&all).await;
    let deadline = all[2].host.clock.now() + Duration::from_secs(60);
    let restored = all[2].shard.restore(text("k"), loser, None, deadline).await.unwrap();
    assert_eq!(all[2].value("k").as_deref(), Some("early"));
    heal(&all).await;
    assert_equal(&all);
    assert_eq!(all[0].value("k").as_deref(), Some("early"));
    assert_eq!(all[0].shard.fate(restored.dot, b"k").unwrap().fate, Fate::Current);
    let never = all[2].shard.restore(text("k"), restored.dot, None, deadline).await.unwrap_err();
    assert!(matches!(never, WriteError::Restore { .. }));
}

#[tokio::test(start_paused = true)]
async fn write_that_was_seen_is_superseded_and_no_loss() {
    let all = three().await;
    let first = all[0].put("k", "1").await;
    all[0].send_to(&all[1]).await;
    all[1].put("k", "2").await;
    heal(&all).await;
    let seen = all[2].shard.fate(first, b"k").unwrap();
    assert_eq!((seen.fate, seen.is_final), (Fate::Superseded, true));
    assert_eq!(all[2].shard.totals(Bytes::new()).await.unwrap().lost, 0);
}

#[tokio::test(start_paused = true)]
async fn idle_namespace_becomes_silent() {
    let all = three().await;
    all[0].put("k", "1").await;
    heal(&all).await;
    let before = all[0].shard.vector();
    heal(&all).await;
    assert_eq!(*all[0].shard.vector(), *before, "stability acks follow writes, not other acks");
}

#[tokio::test(start_paused = true)]
async fn acks_are_counted_from_reported_vectors() {
    let all = three().await;
    let dot = all[0].put("k", "1").await;
    let soon = all[0].host.clock.now() + Duration::from_millis(20);
    assert!(all[0].shard.wait_for_acks(dot, 1, soon).await);
    assert!(!all[0].shard.wait_for_acks(dot, 2, soon).await);
    all[0].send_to(&all[1]).await;
    all[0].shard.record_peer_vector(NodeId(2), (*all[1].shard.vector()).clone());
    assert!(all[0].shard.wait_for_acks(dot, 2, soon).await);
    assert!(all[1].shard.wait_for(&all[0].shard.vector(), soon).await);
    assert!(!all[2].shard.wait_for(&all[0].shard.vector(), soon).await);
}

#[tokio::test(start_paused = true)]
async fn hot_key_keeps_losses_while_member_is_away() {
    const ROUNDS: usize = 180;
    let all = three().await;
    let long = "x".repeat(7_000);
    let mut losers = Vec::new();
    all[1].host.clock.advance(Duration::from_millis(400));
    for round in 0..ROUNDS {
        all[0].host.clock.advance(Duration::from_secs(1));
        all[1].host.clock.advance(Duration::from_secs(1));
        losers.push(all[0].put("hot", &format!("{round} {long}")).await);
        all[1].put("hot", "late").await;
        all[0].send_to(&all[1]).await;
        all[1].put("hot", "latest").await;
        all[1].send_to(&all[0]).await;
    }
    for replica in &all[..2] {
        replica.audit().await;
        let stats = replica.shard.stats();
        assert_eq!(stats.marks, ROUNDS as u64, "every loss is named");
        assert!(stats.bytes < (crate::limits::REMOVED_UNSEEN_VALUE_BYTES + 20_000) as u64);
    }
    heal(&all).await;
    assert_equal(&all);
    let deadline = all[0].host.clock.now() + Duration::from_secs(600);
    for replica in &all {
        replica.audit().await;
        assert_eq!(replica.shard.stats().marks, 0);
        let mut found = replica.shard.lost_since(1, 1).unwrap();
        while found.records.is_empty() {
            found = replica.shard.lost_since(found.next, 1).unwrap();
        }
        assert_eq!(found.records.len(), ROUNDS, "also from a record that spans several entries");
    }
    let (first, last) = (losers[0], losers[ROUNDS - 1]);
    let gone = all[1].shard.restore(text("hot"), first, None, deadline).await.unwrap_err();
    assert!(gone.to_string().contains("no longer kept"), "{gone}");
    all[1].shard.restore(text("hot"), last, None, deadline).await.unwrap();
    assert!(all[1].value("hot").unwrap().starts_with("179 x"));
}

#[tokio::test(start_paused = true)]
async fn all_fields_of_a_lost_document_are_put_back() {
    let all: Vec<_> = (1..=3).map(|node| TestNode::new(node, DataType::Map, 3).open()).collect();
    let document = |text: &'static str| KeyChange::Merge(Bytes::from_static(text.as_bytes()));
    let lost = all[0].write("k", document(r#"{"a":1,"b":{"c":2}}"#)).await.unwrap().dot;
    all[1].host.clock.advance(Duration::from_secs(1));
    all[1].write("k", document(r#"{"a":8,"b":{"c":9},"d":0}"#)).await.unwrap();
    heal(&all).await;
    let deadline = all[0].host.clock.now() + Duration::from_secs(60);
    all[0].shard.restore(text("k"), lost, None, deadline).await.unwrap();
    assert_eq!(all[0].value("k").as_deref(), Some(r#"{"a":1,"b":{"c":2},"d":0}"#));
}
