//! The history index spares reads, and no result depends on it.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::fixture::Fixture;
use super::key_changes::{all_pages, key, open_with_clock, options, query, write};
use super::retention::{LONG, SHORT, Times};
use crate::disk::SimDisk;
use crate::engine::tests::{Breakable, Fault};
use crate::limits::{HISTORY_INDEX_FILES_MIN, HISTORY_INDEX_MISSES_MIN, HISTORY_INDEX_RETRY};
use crate::state::{HISTORY_INDEX_DIR, KeyChangesQuery, State, StateOptions};

/// Writes files with one entry each, whose time is its index. Every fourth has the key 1, from the first on.
/// Every second has the key 21.
fn fill(state: &State, partition: &str, files: u64) {
    state.allow_current_formats();
    for index in 1..=files {
        let keys = [index % 4, 20 + index % 2, 10, 11, 12, 13];
        write(state, &keys.map(|number| (key(partition, number), true)), index);
        state.checkpoint(1).unwrap();
    }
}

fn searched(state: &State) -> u64 {
    state.0.inner.metrics.history_files.searched.get()
}

/// Checks the versions of the key 1, and returns the number of files that were searched for them.
fn lookup(state: &State, partition: &str) -> u64 {
    let before = searched(state);
    let found = all_pages(state, query(key(partition, 1)));
    let indexes: Vec<u64> = found.versions.iter().rev().map(|version| version.index).collect();
    let expected = (state.history_floor(1) + 1..=state.applied_index(1)).filter(|it| it % 4 == 1);
    assert_eq!(indexes, expected.collect::<Vec<_>>());
    searched(state) - before
}

fn build(state: &State) {
    while state.0.inner.index_history_step() {}
}

#[test]
fn searches_read_only_the_files_with_the_key_or_the_time() {
    let (state, _) = open_with_clock(&SimDisk::new(), options());
    fill(&state, LONG, 100);
    let found = state.index_at(1, LONG.as_bytes(), 40).unwrap();
    assert_eq!((found.first_later, searched(&state)), (Some(41), 1));
    assert_eq!(lookup(&state, LONG), 100);
    for _ in 0..30 {
        assert!(state.0.inner.index_history_step());
        lookup(&state, LONG);
    }
    assert_eq!(state.stats().history_unindexed_files, 90);
    build(&state);
    assert_eq!((lookup(&state, LONG), state.stats().history_unindexed_files), (25, 0));
    state.compact().unwrap();
    assert_eq!((lookup(&state, LONG), state.stats().history_files), (2, 2));
}

#[test]
fn power_cut_or_full_disk_during_a_history_merge_loses_nothing() {
    for is_cut in [true, false] {
        let first_merged = (1..200_u64).find(|step| {
            let disk = SimDisk::new();
            let (state, _) = open_with_clock(&disk, options());
            fill(&state, LONG, 10);
            if is_cut {
                disk.die_at_operation(disk.operations() + step);
            } else {
                disk.set_budget(Some(step * 4_000));
            }
            let merged = state.0.inner.merge_history(&state.0.inner.find(1).unwrap());
            assert!(is_cut || merged.is_ok(), "{merged:?}");
            drop(state);
            disk.power_cut(*step);
            let (state, _) = open_with_clock(&disk, options());
            assert_eq!((state.history_floor(1), state.applied_index(1)), (0, 10), "step {step}");
            let (files, is_merged) = (lookup(&state, LONG), merged.unwrap_or(false));
            assert!(files == 2 || (files == 10 && !is_merged), "{files} files at step {step}");
            is_merged
        });
        assert!(first_merged > Some(1), "{first_merged:?}");
    }
}

#[test]
fn short_history_is_not_indexed() {
    let (state, _) = open_with_clock(&SimDisk::new(), options());
    fill(&state, SHORT, 4);
    assert!(!state.0.inner.index_history_step());
    assert_eq!(lookup(&state, SHORT), 4);
}

#[test]
fn index_is_rebuilt_after_a_failure_and_when_most_of_it_is_garbage() {
    let (state, clock) = open_with_clock(&SimDisk::new(), options());
    fill(&state, LONG, 8);
    build(&state);
    for fault in [Fault::Fails, Fault::Panics] {
        let broken = Arc::new(Breakable::default());
        broken.set(fault);
        state.0.inner.history_index.set_engine(broken);
        assert_eq!(lookup(&state, LONG), 8);
        build(&state);
        clock.advance(HISTORY_INDEX_RETRY);
        build(&state);
        assert_eq!(lookup(&state, LONG), 2);
    }
    state.trim_history(1, 5);
    state.0.inner.check_groups().unwrap();
    assert!(state.0.inner.index_history_step());
    assert_eq!(lookup(&state, LONG), 3);
    build(&state);
    assert_eq!(lookup(&state, LONG), 0);
}

#[test]
fn index_gives_way_on_a_short_disk() {
    let disk = SimDisk::new();
    let (state, clock) =
        open_with_clock(&disk, StateOptions { headroom_bytes: 1 << 20, ..options() });
    fill(&state, LONG, 4);
    for (budget, files) in [(None, 1), (Some(1 << 19), 4), (Some(1 << 19), 4), (None, 1)] {
        disk.set_budget(budget);
        clock.advance(HISTORY_INDEX_RETRY);
        state.compact().unwrap();
        assert_eq!(lookup(&state, LONG), files, "{budget:?}");
    }
}

fn wait_until(what: &str, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_done() {
        assert!(Instant::now() < deadline, "{what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Returns a state with eight files, all of which are in an index on disk.
fn indexed_on_disk() -> (Fixture, State) {
    let fixture = Fixture::on_sled();
    let state = fixture.open();
    fill(&state, LONG, 8);
    state.set_retention(Arc::new(Times));
    build(&state);
    (fixture, state)
}

/// Returns the number of the versions of a key below an index, and of the files that were searched for them.
fn cost(state: &State, number: u64, below: u64) -> (usize, u64) {
    let before = searched(state);
    let found = all_pages(state, KeyChangesQuery { below, ..query(key(LONG, number)) });
    (found.versions.len(), searched(state) - before)
}

#[test]
fn index_on_disk_is_read_only_if_enough_files_are_left() {
    let (_fixture, state) = indexed_on_disk();
    let files = (HISTORY_INDEX_MISSES_MIN + HISTORY_INDEX_FILES_MIN) as u64;
    assert_eq!(cost(&state, 99, files), (0, files - 1));
    assert_eq!(cost(&state, 99, files + 1), (0, HISTORY_INDEX_MISSES_MIN as u64));
}

#[test]
fn index_on_disk_is_read_only_after_consecutive_files_without_the_key() {
    let (_fixture, state) = indexed_on_disk();
    assert_eq!(cost(&state, 21, u64::MAX), (4, 8));
    assert_eq!(cost(&state, 0, u64::MAX), (2, 2 + HISTORY_INDEX_MISSES_MIN as u64));
}

#[test]
fn index_on_disk_is_reused_only_with_its_marker_and_all_its_rows() {
    let (fixture, state) = indexed_on_disk();
    state.trim_history_older(1, 1, 77);
    state.close().unwrap();
    drop(state);
    for lost in ["clean", "db"] {
        let copy = fixture.copy();
        let dir = copy.root().join(HISTORY_INDEX_DIR);
        fs::remove_file(dir.join(lost)).unwrap();
        let state = copy.open();
        wait_until("the index is removed", || !dir.exists());
        assert_eq!(lookup(&state, LONG), 7);
    }
    // Without a retention, no file is indexed anew.
    let state = fixture.open();
    wait_until("the index is reused", || lookup(&state, LONG) == 3);
    let found = all_pages(&state, query(key(LONG, 10)));
    assert_eq!((found.versions.len(), found.floor_ms), (7, 77));
}
