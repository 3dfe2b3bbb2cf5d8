//! A copy that reads only the keys that the logs name equals its replica, wherever it has been before.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::{FeedPosition, NotLocated, RecentRemovals};

const KEYS: usize = 12;

/// Returns a key so long that a state sync has several pages.
fn key(number: usize) -> String {
    format!("{number:0100}")
}

fn contents(replica: &Replica) -> BTreeMap<String, Option<String>> {
    (0..KEYS).map(|number| (key(number), replica.value(&key(number)))).collect()
}

struct Mirror {
    position: FeedPosition,
    removals: RecentRemovals,
    values: BTreeMap<String, Option<String>>,
}

impl Mirror {
    fn of(replica: &Replica) -> Self {
        let mut position = replica.shard.feed_position();
        replica.shard.note_shown(&mut position);
        Self { position, removals: RecentRemovals::default(), values: contents(replica) }
    }

    /// Reads at most so many keys, and returns their number. Checks the copy if no more have changed.
    fn follow(&mut self, replica: &Replica, limit: usize) -> Result<usize, NotLocated> {
        let (shard, mut count) = (&replica.shard, 0);
        shard.locate(&mut self.position)?;
        while self.position.local.next <= shard.log_tail() {
            let page = shard.keys_since(self.position.local.next, 500, &self.removals).unwrap();
            let (all, mut read) = (page.numbers(&Bytes::new(), None), BTreeSet::<usize>::new());
            while let Some(number) = self.position.next_key(&page, &all, |it| read.contains(&it)) {
                if count == limit {
                    return Ok(count);
                }
                let key = String::from_utf8(page.keys[number].to_vec()).unwrap();
                self.values.insert(key.clone(), replica.value(&key));
                shard.note_shown(&mut self.position);
                read.insert(number);
                count += 1;
            }
        }
        assert_eq!(self.values, contents(replica), "{:?}", self.position);
        Ok(count)
    }
}

fn random_change(data_type: DataType, rng: &mut fastrand::Rng) -> KeyChange {
    let number = rng.u8(..);
    let value = text(&number.to_string());
    match data_type {
        _ if number < 50 => KeyChange::Delete,
        DataType::Lww | DataType::Mv => KeyChange::Put { value, content_type: None },
        DataType::Counter => KeyChange::Add(number.into()),
        DataType::Set => KeyChange::SetEdit { add: vec![value], remove: Vec::new() },
        DataType::Map => KeyChange::Merge(text(&format!("{{\"f{}\":{number}}}", number % 3))),
    }
}

/// Returns how often the copy has continued at another replica.
async fn random_run(data_type: DataType, seed: u64) -> usize {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut replicas: Vec<_> = (1..=3).map(|it| TestNode::new(it, data_type, 3).open()).collect();
    let (mut mirror, mut last, mut moves) = (Mirror::of(&replicas[0]), 0, 0);
    for _ in 0..150 {
        let at = rng.usize(0..3);
        let (here, other) = (&replicas[at], &replicas[(at + rng.usize(1..3)) % 3]);
        match rng.u8(0..40) {
            0 => {
                let restarted = replicas.remove(at).crash(seed).await.open();
                replicas.insert(at, restarted);
            }
            1 => here.trim().unwrap(),
            2..=16 if !other.shard.digest().settled => {}
            2..=6 => _ = other.sync_to(here, rng.usize(1..6), None).await,
            7..=16 => other.send_to(here).await,
            17..=27 => {
                let key = key(rng.usize(0..KEYS));
                // A removal is refused during a state sync.
                drop(here.write(&key, random_change(data_type, &mut rng)).await);
            }
            _ => match mirror.follow(here, if rng.bool() { 2 } else { usize::MAX }) {
                Ok(_) => moves += usize::from(std::mem::replace(&mut last, at) != at),
                Err(NotLocated::Trimmed) => (mirror, last) = (Mirror::of(here), at),
                Err(NotLocated::Behind) => {}
            },
        }
    }
    for replica in replicas {
        replica.close().await;
    }
    moves
}

#[tokio::test(start_paused = true)]
async fn mirror_equals_its_replica_across_syncs_crashes_and_moves() {
    let types = [DataType::Lww, DataType::Mv, DataType::Counter, DataType::Set, DataType::Map];
    let mut moves = 0;
    for (seed, data_type) in (0..10).zip(types.into_iter().cycle()) {
        moves += random_run(data_type, seed).await;
    }
    assert!(moves >= 10, "{moves} moves");
}

#[tokio::test(start_paused = true)]
async fn move_waits_for_what_was_shown_and_repeats_nothing() {
    let [a, b] = [1, 2].map(|node| TestNode::new(node, DataType::Lww, 2).open());
    let mut mirror = Mirror::of(&a);
    a.put(&key(0), "old").await;
    a.put(&key(1), "other").await;
    a.send_to(&b).await;
    a.put(&key(0), "new").await;
    assert_eq!(mirror.follow(&a, 1), Ok(1));
    assert_eq!(mirror.values[&key(0)].as_deref(), Some("new"));
    assert_eq!(mirror.follow(&b, usize::MAX), Err(NotLocated::Behind));
    a.send_to(&b).await;
    a.put(&key(2), "synced").await;
    assert!(a.sync_to(&b, usize::MAX, None).await);
    assert_eq!(mirror.follow(&b, usize::MAX), Ok(3));
    for replica in [&a, &b] {
        assert_eq!(mirror.follow(replica, usize::MAX), Ok(0));
    }
}

#[tokio::test(start_paused = true)]
async fn move_is_refused_if_a_sync_has_passed_over_what_was_shown() {
    let [a, b] = [1, 2].map(|node| TestNode::new(node, DataType::Lww, 2).open());
    // Beyond this limit a deletion leaves no marker.
    a.shard.inner.live.write().digests.stats.open_removals = crate::limits::OPEN_REMOVALS_MAX;
    a.put(&key(0), "value").await;
    let mut mirror = Mirror::of(&a);
    a.write(&key(0), KeyChange::Delete).await.unwrap();
    // The log of the receiver never names the key.
    assert!(a.sync_to(&b, usize::MAX, None).await);
    assert_eq!(mirror.follow(&b, usize::MAX), Err(NotLocated::Trimmed));
}

#[tokio::test(start_paused = true)]
async fn trimmed_log_is_refused_and_unfinished_sync_is_followed() {
    let [a, b] = [1, 2].map(|node| TestNode::new(node, DataType::Lww, 2).open());
    let (mut at_a, mut at_b) = (Mirror::of(&a), Mirror::of(&b));
    for number in 0..KEYS {
        a.put(&key(number), "value").await;
    }
    a.trim().unwrap();
    assert_eq!(at_a.follow(&a, usize::MAX), Err(NotLocated::Trimmed));
    assert!(!a.sync_to(&b, 1, None).await);
    assert_eq!(at_b.follow(&b, 1), Ok(1));
    assert!(at_b.follow(&b, usize::MAX).unwrap() > 0);
    assert_eq!(at_b.follow(&a, usize::MAX), Err(NotLocated::Trimmed));
}
