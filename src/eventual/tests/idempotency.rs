//! Idempotency records under wrong clocks, and requests that several nodes have executed.

use super::*;
use crate::limits::{DUPLICATES_MAX, EVENTUAL_IDEMPOTENCY_MAX};

const MINUTE: Duration = Duration::from_secs(60);

fn counters(nodes: u64) -> Vec<Replica> {
    (1..=nodes).map(|node| TestNode::new(node, DataType::Counter, nodes).open()).collect()
}

impl Replica {
    /// Adds 1 to the key `n`, with the hashes of an idempotency key and of a request.
    async fn add_as(&self, hash: u64, body: u64) -> ShardWriteResult {
        let request = WriteRequest {
            quota: None,
            key: text("n"),
            change: KeyChange::Add(1),
            context: None,
            idempotency_key: Some((hash, body)),
            return_view: false,
            deadline: self.host.clock.now() + MINUTE,
        };
        self.shard.write(request).await.unwrap()
    }

    async fn add(&self, hash: u64) -> ShardWriteResult {
        self.add_as(hash, 1).await
    }

    fn records(&self) -> u64 {
        self.shard.inner.live.read().local_head.idempotency_records
    }

    /// Returns the writes of each duplicate.
    async fn duplicates(&self) -> Vec<Vec<Dot>> {
        let page = self.shard.duplicates(None, 100, Bytes::new()).await.unwrap();
        page.duplicates.into_iter().map(|duplicate| duplicate.writes).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn record_outlasts_a_jump_of_the_wall_clock() {
    for (hours, others) in [(2, 0), (-2, 0), (2, EVENTUAL_IDEMPOTENCY_MAX)] {
        let replica = counters(1).remove(0);
        replica.host.clock.advance(120 * MINUTE);
        replica.add(1).await;
        replica.shard.inner.live.write().local_head.idempotency_records += others;
        replica.host.clock.jump_hours(hours);
        replica.host.clock.advance(15 * MINUTE);
        replica.add(2).await;
        assert_eq!(replica.shard.remembered(1).unwrap(), Some(1), "{hours} hours");
        assert!(replica.add(1).await.replayed, "{hours} hours");
        replica.host.clock.advance(46 * MINUTE);
        assert!(!replica.add(1).await.replayed, "{hours} hours: the record expires");
    }
}

#[tokio::test(start_paused = true)]
async fn record_outlasts_a_restart_with_a_wrong_clock() {
    let replica = counters(1).remove(0);
    replica.add(1).await;
    replica.host.clock.jump_hours(24);
    replica.add(2).await;
    let replica = replica.crash(1).await.open();
    replica.host.clock.advance(15 * MINUTE);
    replica.add(3).await;
    assert!(replica.add(1).await.replayed);
    replica.host.clock.advance(MINUTE);
    replica.add(4).await;
    assert_eq!(replica.records(), 3, "the first record is removed");
}

#[tokio::test(start_paused = true)]
async fn record_with_a_future_date_is_removed_when_it_expires() {
    let replica = counters(1).remove(0);
    replica.host.clock.jump_hours(365 * 24);
    replica.add(1).await;
    replica.host.clock.jump_hours(-365 * 24);
    for (hash, records) in [(2, 2), (3, 2)] {
        replica.host.clock.advance(31 * MINUTE);
        replica.add(hash).await;
        replica.tick().await;
        assert_eq!(replica.records(), records, "after key {hash}");
    }
}

#[tokio::test(start_paused = true)]
async fn record_of_a_node_with_a_slow_clock_is_recognised() {
    let replicas = counters(2);
    replicas[0].host.clock.jump_hours(-2);
    replicas[0].add(1).await;
    replicas[0].send_to(&replicas[1]).await;
    assert!(replicas[1].add(1).await.replayed);
}

#[tokio::test(start_paused = true)]
async fn every_node_names_the_writes_of_a_duplicate() {
    let mut replicas = counters(4);
    // Clocks do not decide what is a duplicate.
    replicas[1].host.clock.jump_hours(-5);
    let mut writes = Vec::new();
    for replica in &replicas[..3] {
        writes.push(replica.add(1).await.dot);
        replica.add_as(2, replica.host.node).await;
    }
    heal(&replicas).await;
    assert_equal(&replicas);
    for replica in &replicas {
        assert_eq!(replica.duplicates().await, [writes.clone()], "node {}", replica.host.node);
        assert_eq!(replica.shard.inner.counts.duplicates.load(Ordering::Relaxed), 2);
        replica.audit().await;
    }
    let restarted = replicas.remove(0).crash(1).await.open();
    assert_eq!(restarted.duplicates().await, [writes]);
    assert_eq!(restarted.shard.duplicates(None, 9, text("x")).await.unwrap().duplicates, []);
}

#[tokio::test(start_paused = true)]
async fn duplicate_is_found_after_a_long_partition() {
    let replicas = counters(2);
    let mut writes = Vec::new();
    for replica in &replicas {
        writes.push(replica.add(1).await.dot);
        replica.host.clock.advance(300 * MINUTE);
        replica.add(10 + replica.host.node).await;
    }
    heal(&replicas).await;
    for replica in &replicas {
        assert_eq!(replica.duplicates().await, [writes.clone()], "node {}", replica.host.node);
    }
}

#[tokio::test(start_paused = true)]
async fn reuse_of_an_expired_key_is_no_duplicate() {
    let replicas = counters(2);
    for replica in [&replicas[0], &replicas[0], &replicas[1]] {
        assert!(!replica.add(1).await.replayed);
        heal(&replicas).await;
        replicas.iter().for_each(|replica| replica.host.clock.advance(120 * MINUTE));
    }
    for replica in &replicas {
        assert_eq!(replica.duplicates().await.len(), 0);
        replica.add(10 + replica.host.node).await;
        assert_eq!(replica.records(), 1, "an acknowledged record is removed");
    }
}

#[tokio::test(start_paused = true)]
async fn duplicates_are_bounded_and_come_in_pages() {
    use crate::shard::rows::{DUPLICATE_COUNT_KEY, IdempotencyRow, all_duplicates};
    use crate::shard::write_batch::WriteBatch;
    use tetrarch_model::eventual::KeyedRequest;
    let replicas = counters(2);
    let mut writes = Vec::new();
    for hash in 1..=3 {
        writes.push([replicas[0].add(hash).await, replicas[1].add(hash).await]);
    }
    heal(&replicas).await;
    let shard = &replicas[0].shard;
    let first = shard.duplicates(None, 2, text("n")).await.unwrap();
    let second = shard.duplicates(first.next, 2, text("n")).await.unwrap();
    assert_eq!((first.duplicates.len(), second.duplicates.len(), second.next), (2, 1, None));

    let rows = shard.inner.shard_rows.clone();
    let mut batch = WriteBatch::new(rows, Default::default(), Default::default());
    batch.retention = shard.inner.retention();
    let count = tetrarch_model::codec::encode_whole(&DUPLICATES_MAX, 8);
    batch.put_row(Bytes::from_static(DUPLICATE_COUNT_KEY), Some(count));
    let before = batch.scan(&all_duplicates(), 9).unwrap();
    let request = KeyedRequest { hash: 4, ..batch.keyed_request(3).unwrap().unwrap() };
    let first = IdempotencyRow { body: 1, dot: writes[2][0].dot, hlc: writes[2][0].hlc };
    batch.list_duplicate(&request, &first).unwrap();
    let after = batch.scan(&all_duplicates(), 9).unwrap();
    assert_eq!((after.len(), &after[..2]), (3, &before[1..]), "the oldest makes room");
}
