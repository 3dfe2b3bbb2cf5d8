//! History files that are written between two checkpoints: what they save, and that a crash, a stop, a follower and a
//! full disk get a history without a gap or a repetition.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use super::fixture::{Fixture, applied, flush_history, send, value_at};
use super::key_changes::{key, open_with_clock, options};
use super::retention::{LONG, SHORT};
use crate::disk::SimDisk;
use crate::state::{Change, HistoryTrimmed, State, StateMetrics, StateOptions};
use crate::{Disk, Effect, Recorded, StorageError};
use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::Metrics;

const VALUE_BYTES: usize = 200;

fn open(disk: &SimDisk, options: StateOptions) -> State {
    let (state, _) = open_with_clock(disk, options);
    state.allow_current_formats();
    state
}

/// Applies entries, each of which overwrites one of four keys in two partitions.
fn write(state: &State, indexes: RangeInclusive<u64>, bytes: usize) -> Result<(), StorageError> {
    indexes.into_iter().try_for_each(|index| {
        let key = key(if index % 2 == 0 { LONG } else { SHORT }, index % 4);
        state.apply(1, |applying| {
            let history = Some(Recorded { before: applying.get(&key)?, change_kind: 0 });
            let value = Some(index.to_be_bytes().repeat(bytes / 8).into());
            applying.put_effects(index, [Effect { key, value, history }]);
            applying.set_applied(applied(index));
            Ok(())
        })
    })
}

fn changes(state: &State, mut after: u64) -> Result<Vec<Change>, HistoryTrimmed> {
    let mut found = Vec::new();
    while after < state.applied_index(1) {
        let part = state.changes(1, after, b"", usize::MAX).unwrap()?;
        found.extend(part.changes);
        after = part.upto;
    }
    Ok(found)
}

/// Returns the changes of the entries up to an index, from a state that has kept them in memory.
fn expected(last: u64) -> Vec<Change> {
    let state = open(&SimDisk::new(), options());
    write(&state, 1..=last, VALUE_BYTES).unwrap();
    changes(&state, 0).unwrap()
}

fn checkpoint_index(state: &State) -> u64 {
    state.current_checkpoint(1).unwrap().applied().index
}

fn has_flushed_history(state: &State) -> bool {
    state.0.inner.find(1).unwrap().layers.read().has_flushed_history()
}

/// Returns the files in the group's directory that its checkpoint does not name.
fn unnamed_files(disk: &SimDisk, state: &State) -> Vec<PathBuf> {
    let named = state.current_checkpoint(1).unwrap().file_names();
    let mut names = disk.list(Path::new("checkpoints/g1")).unwrap();
    names.retain(|name| !named.contains(name));
    names
}

/// Writes a checkpoint at index 4, and flushes the history up to index 10.
fn checkpoint_and_flush(state: &State, bytes: usize) {
    write(state, 1..=4, bytes).unwrap();
    state.checkpoint(1).unwrap();
    write(state, 5..=10, bytes).unwrap();
    flush_history(state, 1).unwrap();
    assert!(has_flushed_history(state));
}

#[test]
fn history_leaves_the_memory_and_hot_rows_stay() {
    let (disk, history_flush_bytes) = (SimDisk::new(), 10_000);
    let state = open(&disk, StateOptions { history_flush_bytes, ..options() });
    for index in 1..=200 {
        write(&state, index..=index, VALUE_BYTES).unwrap();
        assert!(state.stats().history_bytes <= history_flush_bytes as u64);
    }
    assert!(checkpoint_index(&state) < 20, "only the first flush writes a checkpoint");
    assert_eq!((state.stats().rows_files, state.stats().rows), (1, 8));
    assert!(unnamed_files(&disk, &state).len() > 10);
    assert_eq!(changes(&state, 0), Ok(expected(200)));

    let flushed = state.stats().history_files;
    state.checkpoint(1).unwrap();
    assert_eq!(unnamed_files(&disk, &state), [] as [PathBuf; 0]);
    assert!(state.stats().history_files >= flushed);
    drop(state);
    disk.power_cut(1);
    assert_eq!(changes(&open(&disk, options()), 0), Ok(expected(200)));
}

#[test]
fn short_history_stays_in_memory_while_a_long_one_is_written() {
    let history_flush_bytes = 10_000;
    let state = open(&SimDisk::new(), StateOptions { history_flush_bytes, ..options() });
    let write_other_group = |index: u64, bytes: usize| {
        let done = state.apply(2, |applying| {
            let history = Some(Recorded { before: None, change_kind: 0 });
            let value = Some(vec![0; bytes].into());
            applying.put_effects(index, [Effect { key: key(LONG, index), value, history }]);
            applying.set_applied(applied(index));
            Ok(())
        });
        done.unwrap();
    };
    write(&state, 1..=1, VALUE_BYTES).unwrap();
    let group = state.0.inner.find(1).unwrap();
    let _moving = group.moving.lock();
    write(&state, 2..=100, VALUE_BYTES).unwrap();
    assert!(state.stats().history_bytes > 3 * history_flush_bytes as u64);
    write_other_group(1, VALUE_BYTES);
    assert_eq!(state.stats().history_files, 0);
    write_other_group(2, history_flush_bytes);
    assert_eq!(state.stats().history_files, 1);
}

#[test]
fn flushed_history_counts_for_the_disk_usage() {
    let state = open(&SimDisk::new(), options());
    checkpoint_and_flush(&state, VALUE_BYTES);
    let (stats, (rows, history)) = (state.stats(), state.disk_bytes(1));
    assert!(history > state.current_checkpoint(1).unwrap().history_files_bytes());
    assert_eq!((stats.history_disk_bytes, stats.checkpoint_bytes), (history, rows + history));
}

#[test]
fn read_of_one_key_ends_at_the_file_with_its_next_change() {
    let (disk, flushes) = (SimDisk::new(), 40);
    let state = open(&disk, options());
    for flush in 0..flushes {
        write(&state, 4 * flush + 1..=4 * flush + 4, VALUE_BYTES).unwrap();
        flush_history(&state, 1).unwrap();
    }
    disk.empty_page_cache();
    let value = value_at(&state, 1, &key(LONG, 0), 4).unwrap().unwrap();
    assert!(value.starts_with(&4_u64.to_be_bytes()));
    assert!((1..flushes).contains(&disk.uncached_reads()), "{}", disk.uncached_reads());
}

/// Flushes twice, merges history files, which replaces the manifest, and writes a checkpoint at index 50.
fn flush_merge_and_checkpoint(state: &State) -> Result<(), StorageError> {
    for indexes in [21..=30, 31..=40] {
        write(state, indexes, VALUE_BYTES)?;
        flush_history(state, 1)?;
    }
    let inner = &state.0.inner;
    assert!(inner.merge_history(&inner.find(1).unwrap())?);
    write(state, 41..=50, VALUE_BYTES)?;
    state.checkpoint(1).map(drop)
}

#[test]
fn replay_restores_the_history_after_a_fault_at_every_sync() {
    let all = expected(50);
    for nth in 1.. {
        for is_power_cut in [false, true] {
            println!("sync {nth}, power cut: {is_power_cut}");
            let disk = SimDisk::new();
            let state = open(&disk, options());
            for last in (2..=20).step_by(2) {
                write(&state, last - 1..=last, VALUE_BYTES).unwrap();
                state.checkpoint(1).unwrap();
            }
            match is_power_cut {
                true => disk.die_at_sync(disk.syncs() + nth),
                false => disk.fail_sync(disk.syncs() + nth),
            }
            if flush_merge_and_checkpoint(&state).is_ok() {
                assert!(nth > 12, "the flushes, the merge and the checkpoint make syncs");
                return;
            }
            drop(state);
            if is_power_cut {
                disk.power_cut(nth);
            }
            let state = open(&disk, options());
            let index = state.applied_index(1);
            assert!([20, 50].contains(&index), "{index}");
            assert_eq!(unnamed_files(&disk, &state), [] as [PathBuf; 0]);
            write(&state, index + 1..=50, VALUE_BYTES).unwrap();
            assert!(changes(&state, 0).unwrap() == all);
        }
    }
}

#[test]
fn follower_gets_no_history_after_the_checkpoint() {
    let (disk, other) = (SimDisk::new(), open(&SimDisk::new(), options()));
    let state = open(&disk, options());
    checkpoint_and_flush(&state, VALUE_BYTES);
    let checkpoint = state.current_checkpoint(1).unwrap();
    for receiver in [&other, &state] {
        send(&checkpoint, receiver);
        write(receiver, 5..=10, VALUE_BYTES).unwrap();
        assert_eq!(changes(receiver, 0), Ok(expected(10)));
    }
    drop(checkpoint);
    assert_eq!(unnamed_files(&disk, &state), [] as [PathBuf; 0], "an install removes them");
}

#[test]
fn clean_stop_keeps_flushed_history_or_leaves_it_to_the_log() {
    for has_space in [true, false] {
        let (disk, fixture) = (SimDisk::new(), Fixture::on_sled());
        let open = || {
            let (root, metrics) = (fixture.root().into(), StateMetrics::new(&Metrics::default()));
            let disk = std::sync::Arc::new(disk.clone());
            State::open(disk, Some(root), options(), &Env::tokio(), metrics, &|_| {}).unwrap()
        };
        let state = open();
        state.allow_increments();
        checkpoint_and_flush(&state, VALUE_BYTES);
        write(&state, 11..=50, VALUE_BYTES).unwrap();
        // That is enough for the working index and the files of a clean stop, but not for a checkpoint.
        disk.set_budget((!has_space).then_some(20_000));
        state.close().unwrap();
        assert_eq!(state.stats().memtable_bytes, 0);
        drop(state);
        disk.set_budget(None);
        let state = open();
        let index = state.applied_index(1);
        assert_eq!(index, if has_space { 50 } else { 4 });
        write(&state, index + 1..=50, VALUE_BYTES).unwrap();
        assert_eq!(changes(&state, 0), Ok(expected(50)));
    }
}

#[test]
fn full_disk_drops_flushed_history_with_no_floor_above_the_checkpoint() {
    let (disk, bytes) = (SimDisk::new(), 400_000);
    let options = StateOptions { headroom_bytes: 64 << 20, ..options() };
    let state = open(&disk, options.clone());
    checkpoint_and_flush(&state, bytes);
    let inner = &state.0.inner;
    disk.set_budget(Some(0));
    while inner.give_up_for_space(&inner.all_groups()).unwrap() {}
    assert_eq!(changes(&state, 4), Err(HistoryTrimmed { floor: 10 }));
    assert_eq!(unnamed_files(&disk, &state), [] as [PathBuf; 0]);
    assert!(has_flushed_history(&state), "a clean stop must store these floors");

    disk.set_budget(None);
    inner.remove_expired_history(&inner.find(1).unwrap(), 1).unwrap();
    assert!(!inner.checkpoints.has_outdated_manifest(1));
    drop(state);
    disk.power_cut(1);
    let state = open(&disk, options);
    assert!(value_at(&state, 1, &key(LONG, 0), 4).unwrap().is_some());
    write(&state, 5..=10, bytes).unwrap();
    assert_eq!(changes(&state, 4).unwrap().len(), 6);
}

#[test]
fn flush_without_space_leaves_the_history_in_memory() {
    let disk = SimDisk::new();
    let state = open(&disk, options());
    checkpoint_and_flush(&state, VALUE_BYTES);
    write(&state, 11..=20, VALUE_BYTES).unwrap();
    let (inner, files) = (&state.0.inner, disk.paths());
    disk.set_budget(Some(2_500));
    let refused = inner.flush_history(&inner.find(1).unwrap());
    assert!(matches!(refused, Err(StorageError::NoSpace { .. })), "{refused:?}");
    assert_eq!((disk.paths(), state.stats().history_changes), (files, 10));
    disk.set_budget(None);
    flush_history(&state, 1).unwrap();
    assert_eq!((changes(&state, 0), state.stats().history_changes), (Ok(expected(20)), 0));
}

#[test]
fn writes_wait_for_the_flusher() {
    let (fixture, history_bytes) = (Fixture::on_sled(), 100_000);
    let (root, metrics) = (Some(fixture.root().into()), StateMetrics::new(&Metrics::default()));
    let (disk, options) = (SimDisk::new(), StateOptions { history_bytes, ..options() });
    let state =
        State::open(std::sync::Arc::new(disk), root, options, &Env::tokio(), metrics, &|_| {});
    let state = state.unwrap();
    state.allow_increments();
    checkpoint_and_flush(&state, VALUE_BYTES);
    let (inner, group) = (&state.0.inner, state.0.inner.find(1).unwrap());
    std::thread::scope(|scope| {
        let moving = group.moving.lock();
        scope.spawn(|| write(&state, 11..=500, VALUE_BYTES).unwrap());
        while inner.metrics.apply_waits.get() == 0 {
            std::thread::yield_now();
        }
        assert!(state.is_overloaded());
        assert!(state.stats().history_bytes < history_bytes as u64 + 1_000);
        drop(moving);
    });
    assert_eq!((checkpoint_index(&state), changes(&state, 0)), (4, Ok(expected(500))));
}
