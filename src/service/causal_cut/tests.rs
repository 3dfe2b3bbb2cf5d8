//! Tests of causal cuts in random logs.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use tetrarch_runtime::Instant;

use super::test_logs::{NAMESPACE, TestLogs};
use super::*;

async fn cut(logs: &TestLogs, mut from: SnapshotPosition) -> CausalCut {
    loop {
        let spans = lineage::spans(&logs.catalog, &from, &logs.end).unwrap();
        let search = Search::new(logs, &logs.catalog, NAMESPACE, &from, Instant(0));
        let cut = search.run(spans).await.unwrap();
        if cut.at == from {
            return cut;
        }
        from = cut.at;
    }
}

/// Returns whether a vector has an entry. It lacks either the parent, group 1, or its children.
fn has(vector: &SnapshotPosition, group: GroupId, index: u64) -> bool {
    vector.get(&group).map_or(group == GroupId(1), |at| index <= *at)
}

#[tokio::test]
async fn cut_from_any_vector_has_whole_transactions() {
    let seed = tetrarch_testkit::seed();
    let mut rng = fastrand::Rng::with_seed(seed);
    for _ in 0..10 {
        let mut logs = TestLogs::new();
        logs.run(&mut rng, 80);
        logs.split();
        logs.run(&mut rng, 80);
        for _ in 0..20 {
            // Each group has its own moment, as with wrong clocks.
            let instants = [(); 3].map(|()| rng.usize(..logs.instants.len()));
            let mut from = logs.instants[instants[0]].clone();
            for (group, instant) in [(GroupId(2), instants[1]), (GroupId(3), instants[2])] {
                from.insert(group, logs.instants[instant][&group]);
            }
            let CausalCut { at, late } = cut(&logs, from.clone()).await;
            let latest = &logs.instants[instants.into_iter().max().unwrap()];
            assert!(from.iter().all(|(group, index)| has(&at, *group, *index)), "seed {seed}");
            assert!(at.iter().all(|(group, index)| has(latest, *group, *index)), "seed {seed}");
            let (mut by_value, mut by_key) = (BTreeMap::new(), BTreeMap::new());
            for (group, change) in logs.writes() {
                let is_in = has(&at, group, change.index) || late.contains(&(group, change.index));
                let other_parts = *by_value.entry(change.after.as_deref()).or_insert(is_in);
                assert_eq!(is_in, other_parts, "half a transaction, seed {seed}");
                let has_earlier = by_key.insert(&change.key[..], is_in).unwrap_or(true);
                assert!(has_earlier || !is_in, "a gap in the changes of a key, seed {seed}");
            }
        }
    }
}

#[tokio::test]
async fn cost_of_a_cut_does_not_grow_with_later_transactions() {
    let (mut logs, mut rng) = (TestLogs::new(), fastrand::Rng::with_seed(1));
    let mut reads = Vec::new();
    for _ in 0..2 {
        logs.run(&mut rng, 1_000);
        let from = logs.instants[50].clone();
        assert_eq!(cut(&logs, from.clone()).await.at, from, "a moment is a causal cut");
        reads.push(logs.reads.swap(0, Ordering::Relaxed));
    }
    assert_eq!(reads[0], reads[1]);
}
