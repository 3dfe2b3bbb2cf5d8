//! Compares the state with an ordered map after any sequence of operations.
//!
//! Proptest prints a failing case after shrinking it, with the line that replays it.

use std::collections::BTreeMap;
use std::ops::Bound;

use proptest::prelude::*;

use super::fixture::{Fixture, checkpoint_on_full_disk, flush_all, merge, put, send};
use crate::State;

#[derive(Clone, Debug)]
enum Step {
    Put(u64, u8, u16),
    Remove(u64, u8),
    Flush,
    /// Also whether the disk is full, so that deletions go into deletion vectors.
    Checkpoint(u64, bool),
    /// Installs the group's own checkpoint again.
    Reinstall(u64),
    Merge(u64, usize, usize),
    /// Finalizes an upgrade: checkpoints are incremental from now on.
    AllowIncrements,
    Reopen,
    Kill,
}

fn step() -> impl Strategy<Value = Step> {
    let group = 1..3u64;
    prop_oneof![
        8 => (group.clone(), 0..40u8, any::<u16>()).prop_map(|(g, k, v)| Step::Put(g, k, v)),
        4 => (group.clone(), 0..40u8).prop_map(|(g, k)| Step::Remove(g, k)),
        2 => Just(Step::Flush),
        5 => (group.clone(), any::<bool>()).prop_map(|(g, is_full)| Step::Checkpoint(g, is_full)),
        2 => (group.clone(), 0..3usize, 2..5usize).prop_map(|(g, from, count)| Step::Merge(g, from, count)),
        1 => Just(Step::AllowIncrements),
        1 => group.prop_map(Step::Reinstall),
        1 => Just(Step::Reopen),
        1 => Just(Step::Kill),
    ]
}

type Rows = BTreeMap<String, String>;

/// The expected rows of a group, and those of its newest checkpoint.
#[derive(Clone, Debug, Default)]
struct Expected {
    index: u64,
    rows: Rows,
    durable: (u64, Rows),
}

/// Returns a value that shares its block with many rows, with few, or with none.
fn value_text(number: u16) -> String {
    number.to_string().repeat([1, 1, 150, 3_000][usize::from(number % 4)])
}

fn compare(state: &State, expected: &BTreeMap<u64, Expected>) {
    for (group, expected) in expected {
        let (rows, index) = state.scan(*group, Bound::Unbounded, Bound::Unbounded, 1000).unwrap();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let rows: Rows = rows.iter().map(|(key, value)| (text(key), text(value))).collect();
        assert_eq!((index, &rows), (expected.index, &expected.rows), "group {group}");
        for key in (0..40).map(|key| format!("key {key}")) {
            let read = state.get(*group, key.as_bytes()).unwrap();
            assert_eq!(read.value.as_deref(), expected.rows.get(&key).map(String::as_bytes));
        }
    }
}

fn run(fixture: &Fixture, clean_stop_keeps: bool, steps: Vec<Step>) {
    let mut state = fixture.open();
    let mut expected: BTreeMap<u64, Expected> = BTreeMap::new();
    for step in steps {
        match step {
            Step::Put(group, key, value) => {
                let (key, value) = (format!("key {key}"), value_text(value));
                let group_rows = expected.entry(group).or_default();
                group_rows.index += 1;
                put(&state, group, group_rows.index, &key, Some(&value));
                group_rows.rows.insert(key, value);
            }
            Step::Remove(group, key) => {
                let key = format!("key {key}");
                let group_rows = expected.entry(group).or_default();
                group_rows.index += 1;
                put(&state, group, group_rows.index, &key, None);
                group_rows.rows.remove(&key);
            }
            Step::Flush => flush_all(&state),
            Step::Merge(group, from, count) => merge(&state, group, (from, count)).unwrap(),
            Step::AllowIncrements => {
                state.allow_current_formats();
                state.allow_long_blocks();
            }
            Step::Checkpoint(group, is_full) => {
                if let Some(e) = expected.get_mut(&group).filter(|e| e.index > 0) {
                    let written = if is_full {
                        checkpoint_on_full_disk(&state, group)
                    } else {
                        state.checkpoint(group)
                    };
                    let checkpoint = written.unwrap();
                    assert!(
                        !checkpoint.parts().is_whole || checkpoint.rows() == e.rows.len() as u64
                    );
                    e.durable = (e.index, e.rows.clone());
                }
            }
            Step::Reinstall(group) => {
                if let Some(checkpoint) = state.current_checkpoint(group) {
                    send(&checkpoint, &state);
                    let e = expected.get_mut(&group).unwrap();
                    (e.index, e.rows) = e.durable.clone();
                }
            }
            Step::Reopen | Step::Kill => {
                let clean = matches!(step, Step::Reopen);
                if clean {
                    state.close().unwrap();
                }
                drop(state);
                state = fixture.open();
                let is_reused = state.rebuilt().is_none();
                let rebuild = state.rebuilt();
                assert!(is_reused || !(clean && clean_stop_keeps), "a clean stop: {rebuild:?}");
                if !(clean && clean_stop_keeps) {
                    for e in expected.values_mut() {
                        (e.index, e.rows) = e.durable.clone();
                    }
                }
            }
        }
        compare(&state, &expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn any_history_reads_like_a_map_in_memory(
        steps in proptest::collection::vec(step(), 1..120)
    ) {
        run(&Fixture::in_memory(), false, steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8, ..ProptestConfig::default() })]

    #[test]
    fn any_history_reads_like_a_map_with_sled(
        steps in proptest::collection::vec(step(), 1..120)
    ) {
        run(&Fixture::on_sled(), true, steps);
    }
}
