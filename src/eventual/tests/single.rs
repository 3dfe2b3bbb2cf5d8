//! A single shard: the writes that it accepts, refuses and remembers.

use super::*;

fn add(by: i64) -> KeyChange {
    KeyChange::Add(by)
}

#[tokio::test(start_paused = true)]
async fn answered_write_is_visible_and_in_vector() {
    let replica = TestNode::new(1, DataType::Lww, 1).open();
    let wrote = replica.try_put("k", "v").await.unwrap();
    assert_eq!(replica.value("k").as_deref(), Some("v"));
    assert!(wrote.vector.covers(wrote.dot) && replica.shard.vector().covers(wrote.dot));
    replica.write("k", KeyChange::Delete).await.unwrap();
    assert_eq!(replica.value("k"), None);
    replica.tick().await;
    replica.audit().await;
    assert_eq!(replica.shard.stats().cells, 0, "a removed key leaves no row");
}

#[tokio::test(start_paused = true)]
async fn ticks_do_not_wake_the_worker_of_an_empty_shard() {
    let replica = TestNode::new(1, DataType::Lww, 3).open();
    replica.tick().await;
    replica.shard.tick();
    let queue = &replica.shard.inner.queue;
    assert_eq!(queue.capacity(), queue.max_capacity());
}

#[tokio::test(start_paused = true)]
async fn writes_of_one_batch_see_each_other() {
    let replica = TestNode::new(1, DataType::Counter, 1).open();
    let all = (0..50).map(|_| replica.write("n", add(2)));
    for wrote in futures_util::future::join_all(all).await {
        wrote.unwrap();
    }
    assert_eq!(replica.value("n").as_deref(), Some("100"));
    let batches = replica.shard.inner.counts.batches.load(Ordering::Relaxed);
    assert!(batches < 25, "{batches} batches for 50 writes");
    replica.audit().await;
}

#[tokio::test(start_paused = true)]
async fn repeated_request_is_applied_once() {
    let host = TestNode::new(1, DataType::Counter, 1);
    let replica = host.open();
    let request = |body| WriteRequest {
        quota: None,
        key: text("n"),
        change: add(1),
        context: None,
        idempotency_key: Some((77, body)),
        return_view: true,
        deadline: host.clock.now() + Duration::from_secs(60),
    };
    let first = replica.shard.write(request(1)).await.unwrap();
    replica.close().await;
    let replica = host.open();
    let again = replica.shard.write(request(1)).await.unwrap();
    assert_eq!((again.dot, again.replayed, first.replayed), (first.dot, true, false));
    assert!(matches!(again.after.unwrap().content, KeyContent::Text(sum) if sum == "1"));
    let other = replica.shard.write(request(2)).await;
    assert_eq!(other.unwrap_err(), WriteError::IdempotencyMismatch);
    host.clock.advance(Duration::from_secs(2 * 3600));
    let late = replica.shard.write(request(1)).await.unwrap();
    assert!(!late.replayed, "an hour later it is another request");
    assert_eq!(replica.shard.inner.live.read().local_head.idempotency_records, 1);
}

#[tokio::test(start_paused = true)]
async fn other_writes_never_displace_a_young_idempotency_key() {
    let host = TestNode::new(1, DataType::Counter, 1);
    let replica = host.open();
    let write = async |hash| {
        let request = WriteRequest {
            quota: None,
            key: text("n"),
            change: add(1),
            context: None,
            idempotency_key: Some((hash, 1)),
            return_view: false,
            deadline: host.clock.now() + Duration::from_secs(60),
        };
        replica.shard.write(request).await.map(|written| written.replayed)
    };
    assert_eq!(write(1).await, Ok(false));
    let limit = tetrarch_model::limits::NAMESPACE_RECORDS_MIN;
    replica.shard.inner.live.write().local_head.idempotency_records = limit - 1;
    host.clock.advance(Duration::from_secs(14 * 60));
    assert_eq!(write(2).await, Ok(false));
    assert_eq!(write(3).await, Err(WriteError::RecordsFull { limit }));
    assert_eq!(write(1).await, Ok(true));
    host.clock.advance(Duration::from_secs(2 * 60));
    assert_eq!(write(3).await, Ok(false), "the first key has made room");
    assert_eq!((replica.shard.remembered(1).unwrap(), write(2).await), (None, Ok(true)));
}

#[tokio::test(start_paused = true)]
async fn oversized_writes_and_writes_at_readers_fail() {
    let replica = TestNode::new(1, DataType::Lww, 1).open();
    let mut settings = settings(1);
    settings.limits.key_bytes_max = 3;
    settings.limits.value_bytes_max = 5;
    replica.shard.set_settings(settings.clone());
    assert!(matches!(replica.try_put("long", "v").await, Err(WriteError::TooLarge { .. })));
    assert!(matches!(replica.try_put("k", "longer").await, Err(WriteError::Refused(_))));
    replica.put("k", "v").await;
    replica.write("k", KeyChange::Delete).await.unwrap();
    settings.is_reader = true;
    replica.shard.set_settings(settings);
    assert_eq!(replica.try_put("k", "v").await.unwrap_err(), WriteError::Reader);
}

#[tokio::test(start_paused = true)]
async fn page_walks_over_all_keys_forward_and_backward() {
    let replica = TestNode::new(1, DataType::Set, 1).open();
    let mut expected = Vec::new();
    for number in 0..40 {
        let key = format!("key {number:02}");
        let add = (0..number % 4 + 1).map(|element| text(&format!("e{element}"))).collect();
        replica.write(&key, KeyChange::SetEdit { add, remove: Vec::new() }).await.unwrap();
        expected.push(text(&key));
    }
    for reverse in [false, true] {
        let mut request = crate::KeyPageRequest {
            from: text("key"),
            to: Some(text("key 30")),
            reverse,
            limit: 7,
            bytes_max: 1 << 20,
        };
        let mut found = Vec::new();
        loop {
            let page = replica.shard.page(request.clone()).await.unwrap();
            found.extend(page.keys.into_iter().map(|(key, _)| key));
            match page.next {
                None => break,
                Some(next) if reverse => request.to = Some(next),
                Some(next) => request.from = super::super::shard::rows::after(&next),
            }
        }
        if reverse {
            found.reverse();
        }
        assert_eq!(found, expected[..30]);
    }
}

#[tokio::test(start_paused = true)]
async fn directory_lacking_own_writes_gets_new_actor() {
    let (a, b) =
        (TestNode::new(1, DataType::Lww, 2).open(), TestNode::new(2, DataType::Lww, 2).open());
    a.put("k", "1").await;
    a.send_to(&b).await;
    // The same actor in an empty data directory: an old copy.
    let copy = TestNode::new(1, DataType::Lww, 2).open();
    assert_eq!(copy.shard.actor(), a.shard.actor());
    copy.shard.record_peer_vector(NodeId(2), (*b.shard.vector()).clone());
    let dot = copy.put("k", "2").await;
    assert!(dot.actor.run > a.shard.actor().run);
    b.send_to(&copy).await;
    copy.send_to(&b).await;
    assert_eq!(copy.shard.digest().root, b.shard.digest().root);
}

#[tokio::test(start_paused = true)]
async fn actor_of_another_copy_is_not_continued() {
    let original = TestNode::new(1, DataType::Lww, 1).open();
    let theirs = original.put("k", "1").await.actor;
    let host = TestNode::new(1, DataType::Lww, 1);
    host.clock.advance(Duration::from_secs(1));
    let copy = host.open();
    original.send_to(&copy).await;
    copy.close().await;
    assert_ne!(host.open().shard.actor(), theirs);
}

#[tokio::test(start_paused = true)]
async fn old_operations_are_trimmed_behind_other_entries() {
    let host = TestNode::new(1, DataType::Lww, 1);
    let replica = host.open();
    // The first entry is not an operation.
    replica.close().await;
    let replica = host.open();
    replica.put("k", "1").await;
    replica.put("k", "2").await;
    let last = replica.shard.log_tail();
    replica.shard.trim(0, u64::MAX).unwrap();
    assert_eq!(replica.shard.base().index, 0, "nothing is old");
    host.clock.advance(Duration::from_secs(8 * 24 * 3600));
    let new = replica.put("k", "3").await;
    replica.shard.trim(0, u64::MAX).unwrap();
    let base = replica.shard.base();
    assert_eq!(base.index, last);
    assert!(base.vector.of(new.actor) + 1 == new.counter, "the new one stays");
    assert_eq!(replica.value("k").as_deref(), Some("3"));
}

#[tokio::test(start_paused = true)]
async fn audit_detects_wrong_digest() {
    let replica = TestNode::new(1, DataType::Lww, 1).open();
    replica.put("k", "1").await;
    replica.audit().await;
    assert!(!replica.shard.is_distrusted());
    replica.shard.inner.live.write().digests.losses.add(77, 1);
    let found = replica.shard.audit().await.unwrap().unwrap();
    assert_eq!((found.wrong, replica.shard.is_distrusted()), (vec![77], true));
}

#[tokio::test(start_paused = true)]
async fn peer_clock_does_not_age_idempotency_keys() {
    let (host, other) =
        (TestNode::new(1, DataType::Counter, 2), TestNode::new(2, DataType::Counter, 2));
    let (a, b) = (host.open(), other.open());
    let request = |host: &TestNode, hash| WriteRequest {
        quota: None,
        key: text("n"),
        change: add(1),
        context: None,
        idempotency_key: Some((hash, 1)),
        return_view: false,
        deadline: host.clock.now() + Duration::from_secs(60),
    };
    a.shard.write(request(&host, 1)).await.unwrap();
    other.clock.advance(Duration::from_secs(2 * 3600));
    for hash in 10..15 {
        b.shard.write(request(&other, hash)).await.unwrap();
    }
    b.send_to(&a).await;
    assert!(a.shard.write(request(&host, 1)).await.unwrap().replayed);
    assert_eq!(a.value("n").as_deref(), Some("6"));
}

#[tokio::test(start_paused = true)]
async fn session_skips_writes_lost_with_removed_node() {
    let (a, b) =
        (TestNode::new(1, DataType::Lww, 2).open(), TestNode::new(2, DataType::Lww, 2).open());
    b.put("k", "1").await;
    b.send_to(&a).await;
    b.put("k", "2").await;
    let wanted = b.shard.vector();
    assert_eq!(a.shard.obtainable(&wanted), *wanted, "it may still come");
    a.shard.record_peer_vector(NodeId(3), (*a.shard.vector()).clone());
    a.host.clock.advance(Duration::from_secs(1));
    let removed = Arc::new([b.shard.member()].into());
    let mut settings = ShardSettings { removed, ..settings(3) };
    settings.members.all.remove(&b.shard.member());
    a.shard.set_settings(settings);
    assert_eq!(a.shard.obtainable(&wanted), *wanted, "node 3 may have got it since");
    a.host.clock.advance(Duration::from_secs(1));
    a.shard.record_peer_vector(NodeId(3), (*a.shard.vector()).clone());
    assert_eq!(a.shard.obtainable(&wanted), *a.shard.vector(), "it is lost");
    a.shard.record_peer_vector(NodeId(3), (*wanted).clone());
    assert_eq!(a.shard.obtainable(&wanted), *wanted, "node 3 has it");
}
