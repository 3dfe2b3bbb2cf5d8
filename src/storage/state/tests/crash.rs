//! Power cuts and failed syncs at every sync of the operations that replace a group's state.
//!
//! Each case runs once for each sync that it makes and each fault. Either the power is cut there,
//! or the sync fails, the process restarts, and then the power is cut. The state found afterwards
//! must be one that the case allows, without a mixture. State that was readable after a start must
//! not be lost later, because callers purge their log up to it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::fixture::{applied, merge, put, send, transfer};
use crate::disk::SimDisk;
use crate::state::open::{consume_clean_marker, write_marker};
use crate::state::{State, StateMetrics, StateOptions};
use crate::{Disk, OpenMode, StorageError};
use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::Metrics;

/// Seeds for each power cut; they differ in which unsynced changes survive.
const SEEDS: u64 = 6;

type Outcome = Result<(), StorageError>;

/// Applied index and rows; index 0 for a group without state.
pub(super) type Whole = (u64, BTreeMap<Bytes, Bytes>);

pub(super) fn open(disk: &SimDisk) -> State {
    let metrics = StateMetrics::new(&Metrics::default());
    let (disk, options) = (Arc::new(disk.clone()), StateOptions::default());
    State::open(disk, None, options, &Env::tokio(), metrics, &|_| {}).unwrap()
}

pub(super) fn whole(state: &State, group: u64) -> Whole {
    let (rows, index) = state.scan(group, Bound::Unbounded, Bound::Unbounded, 10_000).unwrap();
    assert_eq!(state.applied(group), (index > 0).then(|| applied(index)));
    for (key, value) in &rows {
        assert_eq!(state.get(group, key).unwrap().value.as_ref(), Some(value));
    }
    (index, rows.into_iter().collect())
}

/// Writes 300 rows in several blocks, with the round in each value; later rounds remove a third of
/// them.
pub(super) fn round(state: &State, group: u64, round: u64) {
    for key in 0..300u64 {
        let value = format!("value of round {round} for {key}, long enough to fill some blocks");
        let value = (!(key + round).is_multiple_of(3)).then_some(&value[..]);
        put(state, group, 300 * (round - 1) + key + 1, &format!("key {key:04}"), value);
    }
}

/// Creates the initial state of a case: two groups with a checkpoint, and newer changes in memory.
pub(super) fn prepare(disk: &SimDisk) -> State {
    let state = open(disk);
    for group in [1, 2] {
        round(&state, group, 1);
        state.checkpoint(group).unwrap();
    }
    round(&state, 1, 2);
    state
}

/// The same after an upgrade was finalized.
fn prepare_finalized(disk: &SimDisk) -> State {
    let state = prepare(disk);
    state.allow_current_formats();
    state
}

/// The same with two rounds in increments over a base that was a whole checkpoint, and a third in memory.
pub(super) fn prepare_increments(disk: &SimDisk) -> State {
    let state = prepare_finalized(disk);
    for next in [3, 4] {
        state.checkpoint(1).unwrap();
        round(&state, 1, next);
    }
    state
}

pub(super) fn at_round(number: u64) -> Whole {
    let disk = SimDisk::new();
    let state = open(&disk);
    (1..=number).for_each(|number| round(&state, 1, number));
    whole(&state, 1)
}

/// Checks that only the current checkpoint of each group is on the disk.
fn check_files(disk: &SimDisk, state: &State) {
    for group in [1, 2] {
        let dir = format!("checkpoints/g{group}");
        let names = disk.list(Path::new(&dir)).unwrap();
        let mut expected =
            state.current_checkpoint(group).map_or(Vec::new(), |found| found.file_names());
        // Only a manifest proves that these are not needed.
        if state.current_checkpoint(group).is_none_or(|found| found.parts().is_whole) {
            expected.extend(
                names.iter().filter(|name| name.extension() == Some("rows".as_ref())).cloned(),
            );
        }
        expected.sort();
        assert_eq!(names, expected, "group {group}");
    }
}

pub(super) fn check(disk: &SimDisk, allowed: &[&Whole], case: &str) -> Whole {
    let state = open(disk);
    let found = whole(&state, 1);
    assert!(allowed.contains(&&found), "{case}: a mixture of states at index {}", found.0);
    assert_eq!(whole(&state, 2), at_round(1), "{case}: the other group");
    check_files(disk, &state);
    found
}

/// Runs `act` once for each of its syncs and each fault. A complete run changes `old` to `new`.
pub(super) fn at_every_sync(
    prepare: fn(&SimDisk) -> State,
    old: &Whole,
    new: &Whole,
    act: impl Fn(&State) -> Outcome,
) {
    let mut cases = 0;
    'syncs: for nth in 1.. {
        for seed in 0..SEEDS {
            let case = format!("power cut at sync {nth}, seed {seed}");
            let disk = SimDisk::new();
            let state = prepare(&disk);
            disk.die_at_sync(disk.syncs() + nth);
            let done = act(&state);
            drop(state);
            disk.power_cut(seed);
            let allowed = if done.is_ok() { vec![new] } else { vec![old, new] };
            let found = check(&disk, &allowed, &case);
            disk.power_cut(seed);
            check(&disk, &[&found], &format!("{case}, then again"));
            if done.is_ok() {
                break 'syncs;
            }
            cases += 1;
        }
        for seed in 0..SEEDS {
            let case = format!("error at sync {nth}, seed {seed}");
            let disk = SimDisk::new();
            let state = prepare(&disk);
            let before = state.current_checkpoint(1).unwrap().file_names();
            disk.fail_sync(disk.syncs() + nth);
            act(&state).expect_err("a failed sync is reported");
            if let Some(current) = state.current_checkpoint(1) {
                assert_eq!(
                    current.file_names(),
                    before,
                    "{case}: the old checkpoint stays current"
                );
            }
            drop(state);
            let found = check(&disk, &[old, new], &format!("{case}, started again"));
            disk.power_cut(seed);
            check(&disk, &[&found], &format!("{case}, started again, power cut"));
        }
    }
    assert!(cases > 0, "the case makes syncs");
}

#[test]
fn checkpoint_is_atomic_at_every_sync() {
    let checkpoint = |state: &State| state.checkpoint(1).map(drop);
    at_every_sync(prepare, &at_round(1), &at_round(2), checkpoint);
    at_every_sync(prepare_finalized, &at_round(1), &at_round(2), checkpoint);
    at_every_sync(prepare_increments, &at_round(3), &at_round(4), checkpoint);
}

#[test]
fn merge_changes_no_row_at_every_sync() {
    for files in [(0, 3), (0, 2), (1, 2)] {
        at_every_sync(prepare_increments, &at_round(3), &at_round(3), |state| {
            merge(state, 1, files)
        });
    }
}

#[test]
fn install_is_atomic_at_every_sync() {
    for is_incremental in [false, true] {
        let sender = open(&SimDisk::new());
        for number in 1..=5 {
            round(&sender, 1, number);
            sender.checkpoint(1).unwrap();
            if is_incremental {
                sender.allow_current_formats();
            }
        }
        let checkpoint = sender.current_checkpoint(1).unwrap();
        let install = |state: &State| state.install(1, transfer(&checkpoint, state.receive(1)?)?);
        at_every_sync(prepare, &at_round(1), &at_round(5), install);
        at_every_sync(prepare_increments, &at_round(3), &at_round(5), install);
    }
}

#[test]
fn group_drop_is_atomic_at_every_sync() {
    let (none, drop_group) = ((0, BTreeMap::new()), |state: &State| state.drop_group(1));
    at_every_sync(prepare, &at_round(1), &none, drop_group);
    at_every_sync(prepare_increments, &at_round(3), &none, drop_group);
}

#[test]
fn a_state_that_failed_to_sync_accepts_no_more_changes() {
    let disk = SimDisk::new();
    let state = prepare(&disk);
    disk.fail_sync(disk.syncs() + 1);
    state.checkpoint(1).unwrap_err();
    assert!(state.checkpoint(1).is_err(), "a failed write is not retried");
    assert!(state.apply(1, |_| Ok(())).is_err());
    assert!(state.close().is_err());
    assert_eq!(whole(&state, 1), at_round(2), "reads go on until the node has stopped");
}

#[test]
fn full_disk_keeps_the_old_checkpoint() {
    let disk = SimDisk::new();
    let state = prepare(&disk);
    disk.set_budget(Some(1000));
    let files = disk.paths();
    assert!(matches!(state.checkpoint(1), Err(StorageError::NoSpace { .. })));
    assert_eq!(disk.paths(), files);
    drop(state);
    assert_eq!(check(&disk, &[&at_round(1)], "full disk"), at_round(1));
    disk.set_budget(None);
    let state = open(&disk);
    round(&state, 1, 2);
    state.checkpoint(1).unwrap();
    drop(state);
    check(&disk, &[&at_round(2)], "room again");
}

#[test]
fn optional_checkpoint_is_refused_without_space() {
    let disk = SimDisk::new();
    let state = prepare(&disk);
    disk.set_budget(Some(1000));
    assert!(matches!(state.checkpoint_if_space(1), Err(StorageError::NoSpace { free: 1000, .. })));
    disk.set_budget(None);
    let copy = state.checkpoint_if_space(1).unwrap();
    disk.set_budget(Some(1000));
    let again = state.checkpoint_if_space(1).unwrap();
    assert_eq!(again.applied(), copy.applied(), "nothing has to be copied");
}

/// Sled keeps all rows of the index; the checkpoints and the marker are on a disk whose power is
/// cut at each sync of the stop.
#[test]
fn interrupted_close_is_clean_or_rebuilds_the_index() {
    let files = tempfile::tempdir().unwrap();
    for nth in 1.. {
        let root = files.path().join(nth.to_string());
        let disk = SimDisk::new();
        let on_sled = || {
            let metrics = StateMetrics::new(&Metrics::default());
            let options = StateOptions { index_cache_bytes: 16 << 20, ..Default::default() };
            let disk = Arc::new(disk.clone());
            State::open(disk, Some(root.clone()), options, &Env::tokio(), metrics, &|_| {})
        };
        let state = on_sled().unwrap();
        round(&state, 1, 1);
        state.checkpoint(1).unwrap();
        round(&state, 1, 2);
        disk.die_at_sync(disk.syncs() + nth);
        let done = state.close();
        drop(state);
        disk.power_cut(nth);
        let state = on_sled().unwrap();
        match (done.is_ok(), state.rebuilt()) {
            (_, None) => assert_eq!(whole(&state, 1), at_round(2)),
            (false, Some(_)) => assert_eq!(whole(&state, 1), at_round(1)),
            (true, Some(rebuilt)) => {
                panic!("the index was rebuilt after a clean stop: {rebuilt:?}")
            }
        }
        if done.is_ok() {
            assert!(nth > 2, "the marker's file and its directory are synced");
            return;
        }
    }
}

#[test]
fn clean_marker_is_atomic_and_counts_once() {
    for seed in 0..20 {
        for nth in 1..=3 {
            let disk = SimDisk::new();
            disk.die_at_sync(nth);
            let written = write_marker(&disk, 7);
            disk.power_cut(seed);
            match consume_clean_marker(&disk).unwrap() {
                Ok(generation) => assert_eq!(generation, 7),
                Err(reason) => {
                    assert!(reason.contains("did not stop cleanly"), "{reason}");
                    written.unwrap_err();
                }
            }
            disk.power_cut(seed);
            consume_clean_marker(&disk).unwrap().unwrap_err();
        }
    }
}

#[test]
fn partly_received_file_is_removed_after_power_cut() {
    for seed in 0..SEEDS {
        let disk = SimDisk::new();
        let state = prepare(&disk);
        let checkpoint = state.checkpoint(1).unwrap();
        let mut receiver = state.receive(1).unwrap();
        receiver.write(&checkpoint.open().unwrap().read(5000).unwrap().unwrap()).unwrap();
        disk.sync_dir(Path::new("checkpoints/g1")).unwrap();
        disk.die_at_sync(disk.syncs() + 1);
        receiver.finish().unwrap_err();
        drop((state, checkpoint));
        disk.power_cut(seed);
        assert!(disk.list(Path::new("checkpoints/g1")).unwrap().len() > 1);
        check(&disk, &[&at_round(2)], "received in part");
    }
}

#[test]
fn torn_checkpoint_is_an_error() {
    let disk = SimDisk::new();
    let state = prepare(&disk);
    let path = state.current_checkpoint(1).unwrap().path();
    drop(state);
    let file = disk.open(&path, OpenMode::ReadWrite).unwrap();
    file.set_len(file.len().unwrap() / 2).unwrap();
    let metrics = StateMetrics::new(&Metrics::default());
    let (disk, options) = (Arc::new(disk.clone()), StateOptions::default());
    let opened = State::open(disk, None, options, &Env::tokio(), metrics, &|_| {});
    assert!(matches!(opened, Err(StorageError::Corrupt { path: named, .. }) if named == path));
}

#[test]
fn an_install_over_a_dropped_group_replaces_its_state() {
    let disk = SimDisk::new();
    let state = prepare(&disk);
    let elsewhere = SimDisk::new();
    let sender = open(&elsewhere);
    round(&sender, 1, 1);
    let checkpoint = sender.checkpoint(1).unwrap();
    state.checkpoint(1).unwrap();
    state.drop_group(1).unwrap();
    send(&checkpoint, &state);
    drop(state);
    for seed in 0..SEEDS {
        disk.power_cut(seed);
        check(&disk, &[&at_round(1)], "installed again, older than before");
    }
}
