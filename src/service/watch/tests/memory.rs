//! Tests of the memory of watches: it is charged, and a slow watch gives it up without a gap.

use super::*;
use crate::limits::SCAN_BUFFER_BYTES;

async fn next_key(watch: &mut Watch) -> Bytes {
    let WatchEvent::Change(change) = event(watch).await else { panic!("a change") };
    change.key
}

#[tokio::test(start_paused = true)]
async fn slow_initial_state_makes_capacity_and_then_continues() {
    let world = World::new();
    let service = world.service(1, true);
    let keys: Vec<String> = (0..20).map(|n| format!("k{n:02}")).collect();
    for key in &keys {
        set(&service, key, &"v".repeat(100_000)).await;
    }
    // The share of reads has room for one scan.
    service.memory().set_limit(8 * SCAN_BUFFER_BYTES);
    let begin = WatchRequest { initial: true, ..request("k", Since::Now) };
    let mut slow = service.watch("default", begin.clone(), context()).await.unwrap();
    let mut seen = vec![next_key(&mut slow).await];
    assert!(service.memory().reserved() >= 1_900_000);
    set(&service, "k19", "after the view").await;
    let (other, ()) =
        tokio::join!(service.watch("default", begin, context()), slow.release_when_slow());
    drop(other.unwrap());
    assert_eq!(service.memory().reserved(), 0);
    while let WatchEvent::Change(change) = event(&mut slow).await {
        assert_eq!(change.row.unwrap().value.len(), 100_000);
        seen.push(change.key);
    }
    assert_eq!(seen, keys);
    assert_eq!(next_key(&mut slow).await, "k19");
}

#[tokio::test(start_paused = true)]
async fn released_changes_are_read_again_once() {
    let world = World::new();
    let service = world.service(1, true);
    let keys: Vec<String> = (0..4).map(|n| format!("{{t}}{n}")).collect();
    let step = |key: &String| KeyStep { key: key.clone().into(), step: Step::Write(put("v")) };
    for pair in keys.chunks(2) {
        let txn = TxnRequest { then: pair.iter().map(step).collect(), ..TxnRequest::default() };
        service.txn("default", txn, context()).await.unwrap();
    }
    let mut watch = service.watch("default", request("", Since::Start), context()).await.unwrap();
    for key in keys {
        assert_eq!(next_key(&mut watch).await, key);
        watch.release_when_slow().await;
        assert!(watch.queue.is_empty());
    }
    set(&service, "last", "v").await;
    assert_eq!(next_key(&mut watch).await, "last");
}

#[tokio::test(start_paused = true)]
async fn change_buffers_stay_within_their_share() {
    let world = World::new();
    let (leader, service) = (world.service(1, true), world.service(3, false));
    service.memory().set_limit(32 * 80_000);
    let mut watch = service.watch("default", request("", Since::Now), context()).await.unwrap();
    for number in 0..200 {
        let key = format!("k{number}");
        set(&leader, &key, &"v".repeat(2_000)).await;
        assert_eq!(next_key(&mut watch).await, key);
    }
    let used = service.watch_memory().used(WatchShare::Buffers);
    assert!((2_000..=80_000).contains(&used), "{used}");
}
