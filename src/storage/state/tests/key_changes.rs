//! Searches of a history by key and by time, and the times of its floors.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::fixture::{applied, flush_history, send};
use super::increments::flip;
use super::retention::{LONG, SHORT, Times};
use crate::disk::SimDisk;
use crate::limits::{HISTORY_FUTURE_MS_MAX, KEY_CHANGES_VERSIONS_MAX};
use crate::state::times::TIME_CONTROL_KIND;
use crate::state::{
    KeyChanges, KeyChangesQuery, KeyVersion, State, StateMetrics, StateOptions, TimeIndex,
};
use crate::{Effect, Recorded};
use tetrarch_runtime::clock::ManualClock;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{CONTROL_KIND_MIN, Env};

const NOW_MS: u64 = 1_000_000;

/// A row or a control record begins with its time.
fn time_of(kind: u8, _key: &[u8], before: Option<&[u8]>, after: Option<&[u8]>) -> Option<u64> {
    let timed = if kind >= CONTROL_KIND_MIN { before } else { after };
    timed?.first_chunk().copied().map(u64::from_be_bytes)
}

pub(super) fn options() -> StateOptions {
    StateOptions { time_of, ..StateOptions::default() }
}

/// Opens a state that stores no times yet. Its clock stands at `NOW_MS`.
pub(super) fn open_with_clock(disk: &SimDisk, options: StateOptions) -> (State, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::default());
    clock.advance(Duration::from_millis(NOW_MS));
    let env = Env { clock: clock.clone(), ..Env::tokio() };
    let metrics = StateMetrics::new(&Metrics::default());
    let state = State::open(Arc::new(disk.clone()), None, options, &env, metrics, &|_| {}).unwrap();
    state.allow_increments();
    state.set_retention(Arc::new(Times));
    (state, clock)
}

fn open(disk: &SimDisk) -> State {
    let (state, _) = open_with_clock(disk, options());
    state.allow_current_formats();
    state
}

pub(super) fn key(partition: &str, number: u64) -> Bytes {
    format!("{partition}{number}").into()
}

/// Applies an entry that writes (true) or removes keys of one partition; returns its index.
pub(super) fn write(state: &State, changes: &[(Bytes, bool)], at_ms: u64) -> u64 {
    let index = state.applied_index(1) + 1;
    let timed = |seq: usize| {
        Bytes::from([&at_ms.to_be_bytes()[..], format!("{index:50}{seq:50}").as_bytes()].concat())
    };
    let done = state.apply(1, |applying| {
        for (seq, (key, is_put)) in changes.iter().enumerate() {
            let history = Some(Recorded { before: applying.get(key)?, change_kind: 0 });
            let value = is_put.then(|| timed(seq));
            applying.put_effects(index, [Effect { key: key.clone(), value, history }]);
        }
        if let Some((key, _)) = changes.iter().find(|(_, is_put)| !is_put) {
            let history = Some(Recorded { before: Some(timed(0)), change_kind: TIME_CONTROL_KIND });
            let key = key.slice(..LONG.len());
            applying.put_effects(index, [Effect { key, value: None, history }]);
        }
        applying.set_applied(applied(index));
        Ok(index)
    });
    done.unwrap()
}

pub(super) fn query(key: Bytes) -> KeyChangesQuery {
    KeyChangesQuery { key, below: u64::MAX, limit: 1000, bytes_max: 1 << 20, until_ms: None }
}

/// Returns the result of all pages.
pub(super) fn all_pages(state: &State, mut query: KeyChangesQuery) -> KeyChanges {
    let mut all = state.key_changes(1, &query).unwrap();
    while let Some(below) = all.next {
        assert!(below < query.below, "{below} after {query:?}");
        query.below = below;
        query.until_ms = query.until_ms.filter(|_| all.versions.is_empty());
        let page = state.key_changes(1, &query).unwrap();
        assert!(page.versions.len() <= query.limit);
        all.versions.extend(page.versions);
        all.replaced = page.replaced.or(all.replaced);
        all.next = page.next;
    }
    all
}

fn index_at(state: &State, partition: &str, at_ms: u64) -> TimeIndex {
    state.index_at(1, partition.as_bytes(), at_ms).unwrap()
}

fn floor(state: &State, partition: &str) -> (u64, u64) {
    let found = index_at(state, partition, 0);
    (found.floor, found.floor_ms)
}

/// All versions, oldest first, each with its key and the row that it has replaced.
type Model = Vec<(Bytes, KeyVersion, Option<Bytes>)>;

fn write_at_random(state: &State, model: &mut Model, rng: &mut fastrand::Rng) {
    let partition = if rng.bool() { LONG } else { SHORT };
    let count = rng.usize(1..4);
    let changes: Vec<_> =
        (0..count).map(|_| (key(partition, rng.u64(..5)), rng.u8(..4) > 0)).collect();
    let row = |key: &Bytes| state.get(1, key).unwrap().value;
    let before: std::collections::BTreeMap<_, _> =
        changes.iter().map(|(key, _)| (key.clone(), row(key))).collect();
    let at_ms = state.applied_index(1) * 10 + rng.u64(1..80);
    let index = write(state, &changes, at_ms);
    for (key, before) in before {
        let version = KeyVersion { index, kind: 0, at_ms: Some(at_ms), row: row(&key) };
        model.push((key, version, before));
    }
}

fn check(state: &State, model: &Model, rng: &mut fastrand::Rng) {
    let partition = if rng.bool() { LONG } else { SHORT };
    let at_ms = rng.u64(..state.applied_index(1) * 10 + 80);
    let found = index_at(state, partition, at_ms);
    assert_eq!(found.floor, state.history_floor(1));
    let own = model.iter().filter(|(key, ..)| key.starts_with(partition.as_bytes()));
    let (dropped, kept): (Vec<_>, Vec<_>) = own.partition(|(_, it, _)| it.index <= found.floor);
    assert!(dropped.iter().all(|(_, it, _)| it.at_ms <= Some(found.floor_ms)));
    let later = kept.iter().map(|(_, it, _)| it).skip_while(|it| it.at_ms <= Some(at_ms));
    assert_eq!(found.first_later, later.clone().next().map(|it| it.index));
    assert_eq!(found.oldest_ms, later.filter_map(|it| it.at_ms).min());

    let (key, until_ms) = (key(partition, rng.u64(..5)), rng.bool().then_some(at_ms));
    let of_key: Vec<_> = kept.into_iter().filter(|(own, ..)| *own == key).collect();
    let versions = of_key.iter().rev().map(|(_, it, _)| it.clone());
    let expected = KeyChanges {
        versions: versions.skip_while(|it| until_ms.is_some() && it.at_ms > until_ms).collect(),
        replaced: of_key.first().map(|(_, it, before)| (it.index, before.clone())),
        next: None,
        floor: found.floor,
        floor_ms: found.floor_ms,
    };
    let query = KeyChangesQuery { limit: rng.usize(1..6), until_ms, ..query(key) };
    assert_eq!(all_pages(state, query), expected);
}

#[test]
fn searches_by_key_and_time_agree_with_a_model() {
    let mut merges = 0;
    for seed in 0..4 {
        println!("seed {seed}");
        let (mut disk, mut rng) = (SimDisk::new(), fastrand::Rng::with_seed(seed));
        // The first files have no times.
        let (mut state, mut model) = (open_with_clock(&disk, options()).0, Model::new());
        write_at_random(&state, &mut model, &mut rng);
        state.checkpoint(1).unwrap();
        for _ in 0..250 {
            let (inner, group) = (&state.0.inner, state.0.inner.find(1).unwrap());
            match rng.u8(..50) {
                0..5 => drop(state.checkpoint(1).unwrap()),
                5..9 => flush_history(&state, 1).unwrap(),
                9..13 => group.layers.write().history.seal(),
                13..16 => merges += u32::from(inner.merge_history(&group).unwrap()),
                16..21 => _ = inner.index_history_step(),
                21 => state.compact().unwrap(),
                22 => {
                    let floor = rng.u64(..=state.applied_index(1) / 2);
                    state.trim_history_older(1, floor, floor * 10 + 80);
                }
                23 => {
                    drop((group, state));
                    disk.power_cut(seed);
                    state = open(&disk);
                    model.retain(|(_, version, _)| version.index <= state.applied_index(1));
                }
                24 => {
                    disk = SimDisk::new();
                    let other = open(&disk);
                    send(&state.checkpoint(1).unwrap(), &other);
                    state = other;
                }
                _ => write_at_random(&state, &mut model, &mut rng),
            }
            check(&state, &model, &mut rng);
        }
    }
    assert!(merges > 0);
}

#[test]
fn floors_keep_their_times_across_a_crash_and_an_install() {
    let disk = SimDisk::new();
    let (state, _) = open_with_clock(&disk, StateOptions { history_files_max: 3, ..options() });
    state.allow_current_formats();
    for (partition, at_ms) in [(LONG, 10), (LONG, 900), (SHORT, 30), (SHORT, 40), (SHORT, 50)] {
        if write(&state, &[(key(partition, 0), true)], at_ms) > 1 {
            state.checkpoint(1).unwrap();
        }
    }
    assert_eq!(floor(&state, LONG), (0, 0));
    state.trim_history_older(1, 1, 20);
    state.compact().unwrap();
    let elsewhere = open(&SimDisk::new());
    send(&state.current_checkpoint(1).unwrap(), &elsewhere);
    drop(state);
    disk.power_cut(1);
    for state in [open(&disk), elsewhere] {
        assert_eq!([floor(&state, LONG), floor(&state, SHORT)], [(1, 20), (3, 30)]);
    }
}

#[test]
fn times_are_stored_only_once_they_are_allowed() {
    let disk = SimDisk::new();
    let (state, _) = open_with_clock(&disk, options());
    (0..2).for_each(|_| _ = write(&state, &[(key(LONG, 0), true)], 10));
    state.trim_history_older(1, 1, 20);
    let checkpoint = state.checkpoint(1).unwrap();
    assert_eq!(checkpoint.parts().floors.times, None);
    assert_eq!(checkpoint.parts().history[0].times(LONG.as_bytes()), None);
    drop((checkpoint, state));
    open(&disk).compact().unwrap();
    let (state, clock) = open_with_clock(&disk, options());
    clock.advance(Duration::from_secs(5));
    assert!(state.0.inner.has_times());
    assert_eq!(floor(&state, LONG), (1, NOW_MS), "an unknown time is set only once");
}

#[test]
fn search_goes_on_above_a_damaged_file() {
    let disk = SimDisk::new();
    let state = open(&disk);
    for at_ms in [10, 20] {
        write(&state, &vec![(key(LONG, 0), true); 20], at_ms);
        state.checkpoint(1).unwrap();
    }
    let number = state.current_checkpoint(1).unwrap().parts().history[0].number;
    flip(&disk, Path::new(&format!("checkpoints/g1/{number}.history")), |len| len / 2);
    let found = all_pages(&state, query(key(LONG, 0)));
    assert_eq!((found.versions.len(), found.floor, found.floor_ms), (1, 1, NOW_MS));
    drop(state);
    assert_eq!(floor(&open(&disk), LONG), (1, NOW_MS));
}

#[test]
fn time_far_in_the_future_decides_no_search() {
    let state = open(&SimDisk::new());
    for at_ms in [NOW_MS + HISTORY_FUTURE_MS_MAX + 1, 10, 30] {
        write(&state, &[(key(LONG, 0), true)], at_ms);
    }
    assert_eq!(index_at(&state, LONG, 20).first_later, Some(3));
    state.checkpoint(1).unwrap();
    assert_eq!(index_at(&state, LONG, 20).first_later, Some(3));
}

#[test]
fn last_change_counts_as_later_if_it_is_far_in_the_future() {
    let state = open(&SimDisk::new());
    for at_ms in [10, NOW_MS + HISTORY_FUTURE_MS_MAX + 1] {
        write(&state, &[(key(LONG, 0), true)], at_ms);
    }
    let found = index_at(&state, LONG, 20);
    assert_eq!((found.first_later, found.oldest_ms), (Some(2), Some(10)));
}

#[test]
fn removal_has_the_time_of_a_mark_some_blocks_later() {
    let state = open(&SimDisk::new());
    for (is_put, at_ms) in [(true, 10), (false, 20), (true, 30)] {
        write(&state, &(0..200).map(|n| (key(LONG, n), is_put)).collect::<Vec<_>>(), at_ms);
    }
    state.checkpoint(1).unwrap();
    assert_eq!(all_pages(&state, query(key(LONG, 0))).versions[1].at_ms, Some(20));
}

#[test]
fn reader_of_marks_skips_only_files_with_nothing_but_times() {
    let state = open(&SimDisk::new());
    for (index, change_kind) in
        [(1, TIME_CONTROL_KIND), (2, CONTROL_KIND_MIN), (3, TIME_CONTROL_KIND + 1)]
    {
        let done = state.apply(1, |applying| {
            let history = Some(Recorded { before: Some("content".into()), change_kind });
            applying.put_effects(index, [Effect { key: LONG.into(), value: None, history }]);
            applying.set_applied(applied(index));
            Ok(())
        });
        done.unwrap();
        state.checkpoint(1).unwrap();
    }
    let end = format!("{LONG}\0");
    for (after, index) in [(0, 2), (2, 3)] {
        let read = state.changes_within(1, after, (LONG.as_bytes(), Some(end.as_bytes())), 1);
        assert_eq!(read.unwrap().unwrap().changes[0].index, index);
    }
}

#[test]
fn one_call_skips_a_bounded_number_of_versions() {
    let state = open(&SimDisk::new());
    for at_ms in 0..=KEY_CHANGES_VERSIONS_MAX as u64 {
        write(&state, &[(key(LONG, 0), true)], at_ms);
    }
    let query = KeyChangesQuery { until_ms: Some(0), ..query(key(LONG, 0)) };
    let first = state.key_changes(1, &query).unwrap();
    assert_eq!((first.versions.len(), first.next), (0, Some(2)));
    assert_eq!(all_pages(&state, query).versions[0].index, 1);
}

#[test]
fn messages_of_searches_keep_their_bytes() {
    let query =
        KeyChangesQuery { key: "k".into(), below: 2, limit: 3, bytes_max: 4, until_ms: Some(5) };
    assert_eq!(postcard::to_vec(&query).unwrap(), [1, b'k', 2, 3, 4, 1, 5]);
    let versions = vec![KeyVersion { index: 2, kind: 3, at_ms: Some(4), row: Some("v".into()) }];
    let changes =
        KeyChanges { versions, replaced: Some((5, None)), next: Some(6), floor: 7, floor_ms: 8 };
    let bytes = [1, 2, 3, 1, 4, 1, 1, b'v', 1, 5, 0, 1, 6, 7, 8];
    assert_eq!(postcard::to_vec(&changes).unwrap(), bytes);
    let index =
        TimeIndex { first_later: Some(2), oldest_ms: Some(3), applied: 4, floor: 5, floor_ms: 6 };
    assert_eq!(postcard::to_vec(&index).unwrap(), [1u8, 2, 1, 3, 4, 5, 6]);
}
