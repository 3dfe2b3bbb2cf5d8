//! Histories on the disk: each partition has its own time, and none ends that of another.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::fixture::{Fixture, applied, flush_all, put, send, value_at};
use super::increments::{flip, open_with};
use crate::disk::SimDisk;
use crate::limits::{GARBAGE_CHECK_EVERY, HISTORY_CLOCK_MARGIN_MS, HISTORY_EXPIRED_BYTES_MAX};
use crate::state::{HistoryTrimmed, Page, Retention, State, StateMetrics, StateOptions};
use crate::{Disk, Effect, Recorded};
use tetrarch_runtime::Env;
use tetrarch_runtime::clock::ManualClock;
use tetrarch_runtime::metrics::Metrics;

pub(super) const LONG: &str = "long one:";
pub(super) const SHORT: &str = "shortone:";
const VALUE_BYTES: usize = 256 * 1024;

#[derive(Debug)]
pub(super) struct Times;

impl Retention for Times {
    fn promised_ms(&self, partition: &[u8]) -> Option<u64> {
        Some(if partition == LONG.as_bytes() { 3_600_000 } else { 1_000 })
    }

    fn least_ms(&self) -> u64 {
        0
    }
}

fn open(disk: &SimDisk) -> State {
    let state =
        open_with(disk, StateOptions { history_bytes: 4 << 20, ..Default::default() }).unwrap();
    state.allow_increments();
    state.set_retention(Arc::new(Times));
    state
}

/// Sets the only key of a partition to a value that is made of the index of its entry.
pub(super) fn write(state: &State, partition: &str, bytes: usize) -> u64 {
    let (index, key) = (state.applied_index(1) + 1, Bytes::from(format!("{partition}key")));
    let done = state.apply(1, |applying| {
        let history = Some(Recorded { before: applying.get(&key)?, change_kind: 0 });
        let value = Some(vec![index.to_le_bytes()[0]; bytes].into());
        applying.put_effects(index, vec![Effect { key, value, history }]);
        applying.set_applied(applied(index));
        Ok(index)
    });
    done.unwrap()
}

/// Returns the indexes of a partition's changes.
pub(super) fn indexes(
    state: &State,
    partition: &str,
    mut after: u64,
) -> Result<Vec<u64>, HistoryTrimmed> {
    let mut found = Vec::new();
    while after < state.applied_index(1) {
        let part = state.changes(1, after, partition.as_bytes(), 1 << 20).unwrap()?;
        found.extend(part.changes.iter().map(|change| change.index));
        after = part.upto;
    }
    Ok(found)
}

/// Writes far more than the memory holds to one partition, and a little to another; returns the indexes of that.
fn fill(state: &State) -> Vec<u64> {
    let rounds = HISTORY_EXPIRED_BYTES_MAX / VALUE_BYTES as u64 / 3;
    let round = |_| {
        (0..4).for_each(|_| _ = write(state, SHORT, VALUE_BYTES));
        write(state, LONG, 10)
    };
    let long = (0..rounds).map(round).collect();
    state.checkpoint(1).unwrap();
    long
}

#[test]
fn one_partition_does_not_end_the_history_of_another() {
    let disk = SimDisk::new();
    let state = open(&disk);
    let long = fill(&state);
    let (last, stored) = (state.applied_index(1), state.stats().history_disk_bytes);
    assert_eq!(indexes(&state, SHORT, 0).unwrap().len(), 4 * long.len());
    let values = (4 * long.len() * VALUE_BYTES) as u64;
    assert!(stored < values * 15 / 10, "few values are written twice: {stored} for {values}");
    for index in [2, 3, 4, 7] {
        let value = |index: u8| Some(Bytes::from(vec![index; VALUE_BYTES]));
        let changes = state.changes(1, u64::from(index) - 1, SHORT.as_bytes(), 1).unwrap().unwrap();
        let change = &changes.changes[0];
        assert!((&change.before, &change.after) == (&value(index - 1), &value(index)), "{index}");
        let earlier = value_at(&state, 1, &change.key, u64::from(index) - 1).unwrap();
        assert!(earlier == value(index - 1), "{index}");
    }
    state.expire_history(1, BTreeMap::from([(1_000, last)]));
    state.compact().unwrap();
    assert!(state.stats().history_disk_bytes < HISTORY_EXPIRED_BYTES_MAX + 100_000);
    let elsewhere = open(&SimDisk::new());
    send(&state.current_checkpoint(1).unwrap(), &elsewhere);
    drop(state);
    disk.power_cut(1);
    for state in [open(&disk), elsewhere] {
        assert_eq!(indexes(&state, LONG, 0).as_ref(), Ok(&long));
        let first = value_at(&state, 1, format!("{LONG}key").as_bytes(), long[1] - 1).unwrap();
        assert_eq!(first.unwrap(), vec![5; 10]);
        let HistoryTrimmed { floor } = indexes(&state, SHORT, 0).unwrap_err();
        assert_eq!(indexes(&state, "", 0), Err(HistoryTrimmed { floor }));
        let no_key = (SHORT.as_bytes(), Some(SHORT.as_bytes()));
        assert_eq!(state.changes_within(1, 0, no_key, 1).unwrap(), Err(HistoryTrimmed { floor }));
        assert_eq!(indexes(&state, "", floor), Ok((floor + 1..=last).collect()));
        let (from, bytes_max) = (Bytes::from(SHORT), usize::MAX);
        let page = Page {
            from,
            to: None,
            reverse: false,
            at: Some(3),
            limit: 9,
            bytes_max,
            keys_only: false,
        };
        assert_eq!(state.page(1, page).unwrap(), Err(HistoryTrimmed { floor }));
    }
}

#[test]
fn a_mark_is_a_change_but_no_row_in_memory_and_in_files() {
    let disk = SimDisk::new();
    let state = open(&disk);
    write(&state, LONG, 10);
    state.checkpoint(1).unwrap();
    let last = crate::limits::HISTORY_CHUNK_CHANGES as u64 + 2;
    let marked = state.apply(1, |applying| {
        for index in 2..=last {
            let change_kind = tetrarch_runtime::CONTROL_KIND_MIN;
            let history = Some(Recorded { before: Some("content".into()), change_kind });
            applying.put_effects(index, [Effect { key: LONG.into(), value: None, history }]);
        }
        applying.set_applied(applied(last));
        Ok(())
    });
    marked.unwrap();
    let check = |state: &State| {
        assert_eq!(indexes(state, LONG, 0), Ok((1..=last).collect()));
        assert_eq!(value_at(state, 1, LONG.as_bytes(), 1).unwrap(), None);
    };
    check(&state);
    // This file has only marks.
    state.checkpoint(1).unwrap();
    check(&state);
    drop(state);
    disk.power_cut(1);
    check(&open(&disk));
}

#[test]
fn replaced_bytes_count_until_they_expire() {
    let state = open(&SimDisk::new());
    let replaced = |state: &State| {
        state.replaced_bytes(1).get(SHORT.as_bytes()).map_or(0, |bytes| bytes / 1_012)
    };
    (0..11).for_each(|_| _ = write(&state, SHORT, 1_000));
    assert_eq!(replaced(&state), 10, "the first write replaces nothing");
    state.expire_history(1, BTreeMap::from([(1_000, 3)]));
    assert_eq!(replaced(&state), 8);
    state.checkpoint(1).unwrap();
    assert_eq!(replaced(&state), 8);
    state.expire_history(1, BTreeMap::from([(1_000, 9)]));
    assert_eq!(replaced(&state), 2);
}

#[test]
fn full_disk_ends_the_oldest_history_and_expiry_frees_it() {
    let disk = SimDisk::new();
    let state = open(&disk);
    fill(&state);
    disk.set_budget(Some(0));
    let before = state.applied_index(1);
    (0..20).for_each(|_| _ = write(&state, SHORT, VALUE_BYTES));
    assert!(state.stats().history_bytes <= 4 << 20);
    indexes(&state, SHORT, before).unwrap_err();
    state.compact().unwrap();
    assert_eq!(state.stats().history_disk_bytes, 0);
    drop(state);
    indexes(&open(&disk), LONG, 0).unwrap_err();
}

#[test]
fn manifest_without_space_is_written_later() {
    let disk = SimDisk::new();
    let state = open(&disk);
    let long = fill(&state);
    let stored = state.stats().history_disk_bytes;
    disk.set_budget(Some(0));
    state.expire_history(1, BTreeMap::from([(1_000, state.applied_index(1))]));
    for _ in 0..2 {
        state.compact().unwrap();
    }
    assert!(state.stats().history_disk_bytes < stored);
    disk.set_budget(None);
    state.compact().unwrap();
    drop(state);
    let state = open(&disk);
    assert_eq!(indexes(&state, LONG, 0), Ok(long));
    indexes(&state, SHORT, 0).unwrap_err();
}

#[test]
fn manifest_is_written_later_also_when_no_history_file_is_left() {
    let disk = SimDisk::new();
    let state = open(&disk);
    (0..8).for_each(|_| _ = write(&state, SHORT, VALUE_BYTES));
    state.checkpoint(1).unwrap();
    assert!(state.stats().history_disk_bytes > 0);
    disk.set_budget(Some(0));
    state.trim_history(1, state.applied_index(1));
    state.compact().unwrap();
    assert_eq!(state.stats().history_disk_bytes, 0);
    let is_outdated = || state.0.inner.checkpoints.has_outdated_manifest(1);
    assert!(is_outdated());
    disk.set_budget(None);
    state.compact().unwrap();
    assert!(!is_outdated());
}

#[test]
fn damaged_history_file_ends_the_history_and_not_the_replica() {
    let disk = SimDisk::new();
    let state = open(&disk);
    let stored = (0..2).map(|_| (write(&state, LONG, 5_000), state.checkpoint(1).unwrap()).0);
    let stored: Vec<u64> = stored.collect();
    let names = state.current_checkpoint(1).unwrap().file_names();
    let first = names.iter().find(|name| name.extension() == Some("history".as_ref())).unwrap();
    let path = Path::new("checkpoints/g1").join(first);
    flip(&disk, &path, |len| len / 2);
    assert_eq!(indexes(&state, LONG, 0), Err(HistoryTrimmed { floor: stored[0] }));
    assert_eq!(indexes(&state, LONG, stored[0]), Ok(vec![stored[1]]));
    drop(state);
    for _start in 0..2 {
        let state = open(&disk);
        assert_eq!(indexes(&state, LONG, 0), Err(HistoryTrimmed { floor: stored[0] }));
        assert_eq!(indexes(&state, LONG, stored[0]), Ok(vec![stored[1]]));
        assert!(!disk.exists(&path).unwrap());
    }
}

#[test]
fn wall_clock_ends_the_history_from_before_a_restart() {
    let disk = SimDisk::new();
    let open_at = |wall_ms, nodes| {
        let clock = ManualClock::default();
        clock.advance(std::time::Duration::from_millis(wall_ms));
        let env = Env { clock: Arc::new(clock), ..Env::tokio() };
        env.cluster_clock().compare(&*env.clock, &[], Some(nodes));
        let (disk, metrics) = (Arc::new(disk.clone()), StateMetrics::new(&Metrics::default()));
        let state = State::open(disk, None, StateOptions::default(), &env, metrics, &|_| {});
        let state = state.unwrap();
        state.allow_increments();
        state.set_retention(Arc::new(Times));
        state
    };
    let state = open_at(0, 1);
    (0..3).for_each(|_| _ = write(&state, LONG, 100));
    state.checkpoint(1).unwrap();
    drop(state);
    let counted = |wall_ms, nodes| open_at(wall_ms, nodes).replaced_bytes(1).values().sum::<u64>();
    assert!(counted(3_600_000, 1) >= 200);
    assert!(
        counted(3_600_000 + HISTORY_CLOCK_MARGIN_MS, 3) >= 200,
        "no majority confirms the clock"
    );
    assert_eq!(counted(3_600_000 + HISTORY_CLOCK_MARGIN_MS, 1), 0);
}

#[test]
fn largest_history_makes_space_on_a_nearly_full_disk() {
    let disk = SimDisk::new();
    let long = fill(&open(&disk));
    disk.set_budget(Some(1 << 20));
    let headroom_bytes = (1 << 20) + HISTORY_EXPIRED_BYTES_MAX / 2;
    let state = open_with(&disk, StateOptions { headroom_bytes, ..Default::default() }).unwrap();
    state.set_retention(Arc::new(Times));
    let stored = state.stats().history_disk_bytes;
    state.compact().unwrap();
    let left = state.stats().history_disk_bytes;
    assert!(
        stored / 2 < left && left <= stored - HISTORY_EXPIRED_BYTES_MAX / 2,
        "{left} of {stored}"
    );
    assert_eq!(indexes(&state, LONG, 0), Ok(long));
    let HistoryTrimmed { floor } = indexes(&state, SHORT, 0).unwrap_err();
    assert!(!indexes(&state, SHORT, floor).unwrap().is_empty());
}

#[test]
fn history_with_the_most_files_makes_space_at_their_limit() {
    let options = StateOptions { history_files_max: 4, ..Default::default() };
    let state = open_with(&SimDisk::new(), options).unwrap();
    state.allow_increments();
    state.set_retention(Arc::new(Times));
    for partition in [LONG, SHORT, SHORT, SHORT, SHORT, SHORT] {
        write(&state, partition, 10);
        state.checkpoint(1).unwrap();
    }
    state.compact().unwrap();
    assert_eq!(indexes(&state, LONG, 0), Ok(vec![1]));
    assert_eq!(indexes(&state, SHORT, 0), Err(HistoryTrimmed { floor: 3 }));
    assert_eq!(indexes(&state, SHORT, 3), Ok(vec![4, 5, 6]));
}

#[test]
fn history_makes_space_for_the_rows_in_memory() {
    let triggers: [fn(&State); 2] = [|state| state.compact().unwrap(), flush_all];
    for trigger in triggers {
        let disk = SimDisk::new();
        let state = open(&disk);
        let long = fill(&state);
        state.checkpoint(1).unwrap();
        put(&state, 1, state.applied_index(1) + 1, "row", Some(&"v".repeat(4 << 20)));
        let stored = state.stats().history_disk_bytes;
        disk.set_budget(Some(1 << 20));
        trigger(&state);
        let freed = stored - state.stats().history_disk_bytes;
        assert!((4 << 20..stored / 2).contains(&freed), "{freed} of {stored} bytes");
        assert_eq!(indexes(&state, LONG, 0), Ok(long));
    }
}

#[test]
fn history_stays_while_a_transfer_keeps_its_files() {
    let disk = SimDisk::new();
    fill(&open(&disk));
    let options = StateOptions { headroom_bytes: 2 << 20, ..Default::default() };
    let state = open_with(&disk, options).unwrap();
    state.set_retention(Arc::new(Times));
    let _export = state.rows_of_now(1).unwrap();
    let transfer = state.current_checkpoint(1).unwrap().open().unwrap();
    write(&state, LONG, 10);
    state.checkpoint(1).unwrap();
    disk.set_budget(Some(1 << 20));
    state.compact().unwrap();
    indexes(&state, "", 0).unwrap();
    drop(transfer);
    state.compact().unwrap();
    indexes(&state, SHORT, 0).unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn history_makes_space_for_a_base_without_garbage() {
    let disk = SimDisk::new();
    fill(&open(&disk));
    let options = StateOptions { headroom_bytes: 1 << 20, ..Default::default() };
    let state = open_with(&disk, options).unwrap();
    state.set_retention(Arc::new(Times));
    for _ in 0..3 {
        put(&state, 1, state.applied_index(1) + 1, "row", Some(&"v".repeat(6 << 20)));
        state.checkpoint(1).unwrap();
    }
    tokio::time::advance(GARBAGE_CHECK_EVERY).await;
    disk.set_budget(Some(1 << 20));
    state.compact().unwrap();
    let stored = state.stats().history_disk_bytes;
    disk.set_budget(Some(1_000_000));
    state.0.inner.check_groups().unwrap();
    let freed = stored - state.stats().history_disk_bytes;
    assert!((5 << 20..stored / 2).contains(&freed), "{freed} of {stored} bytes");
    // The budget of the simulated disk does not grow by itself.
    disk.set_budget(None);
    state.compact().unwrap();
    assert_eq!(state.stats().rows_files, 1, "the base is written without a pause");
}

#[test]
fn clean_restart_keeps_a_history_whose_values_were_shared() {
    let fixture = Fixture::on_sled();
    let state = fixture.open();
    state.allow_increments();
    write(&state, LONG, 10);
    state.checkpoint(1).unwrap();
    (0..40).for_each(|_| _ = write(&state, LONG, 10_000));
    let history_bytes = usize::try_from(state.stats().history_bytes).unwrap();
    state.close().unwrap();
    assert_eq!(state.current_checkpoint(1).unwrap().applied().index, 1);
    drop(state);
    let options = StateOptions { history_bytes, ..Default::default() };
    let (root, metrics) = (Some(fixture.root().into()), StateMetrics::new(&Metrics::default()));
    let state = State::open(fixture.disk(), root, options, &Env::tokio(), metrics, &|_| {});
    assert_eq!(indexes(&state.unwrap(), LONG, 0), Ok((1..=41).collect()));
}

#[test]
fn history_in_memory_leaves_space_for_the_rows() {
    let disk = SimDisk::new();
    let options = StateOptions {
        headroom_bytes: 16 << 20,
        history_flush_bytes: 32 << 20,
        ..Default::default()
    };
    let state = open_with(&disk, options).unwrap();
    state.allow_increments();
    (0..60).for_each(|key| _ = write(&state, &format!("{LONG}{key}"), VALUE_BYTES));
    disk.set_budget(Some(28 << 20));
    state.check_space(1).unwrap_err();
    state.compact().unwrap();
    state.check_space(1).unwrap();
    assert_eq!(indexes(&state, LONG, 40), Ok((41..=60).collect()));
}

#[test]
fn stop_without_space_for_the_history_leaves_no_marker() {
    let (disk, fixture) = (SimDisk::new(), Fixture::on_sled());
    let (root, metrics) = (Some(fixture.root().into()), StateMetrics::new(&Metrics::default()));
    let (options, env) = (StateOptions::default(), Env::tokio());
    let state = State::open(Arc::new(disk.clone()), root, options, &env, metrics, &|_| {}).unwrap();
    (0..40).for_each(|_| _ = write(&state, LONG, 10_000));
    disk.set_budget(Some(100_000));
    state.close().unwrap();
    assert!(disk.list(Path::new("")).unwrap().is_empty());
}
