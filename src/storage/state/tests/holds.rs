//! Holds keep expired changes for their readers alone, within a part of the disk, and while they are renewed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::fixture::value_at;
use super::retention::{LONG, SHORT, Times, indexes, write};
use crate::budget::DiskPressure;
use crate::disk::SimDisk;
use crate::limits::{
    HISTORY_CURSOR_GRACE_MS, HISTORY_EXPIRED_BYTES_MAX, HISTORY_HOLD_AFTER_MS, HISTORY_HOLD_MS,
    HISTORY_HOLDS_MAX,
};
use crate::state::HoldOutcome::{Held, NoSpace, Refused};
use crate::state::{
    HistoryHold, HoldOutcome, Retention, ServedHistory, State, StateMetrics, StateOptions,
};
use tetrarch_runtime::Env;
use tetrarch_runtime::clock::ManualClock;
use tetrarch_runtime::metrics::Metrics;

const SHORT_MS: u64 = 1_000;

/// Serves each partition for as long as it keeps it.
struct ServedTimes;

impl Retention for ServedTimes {
    fn promised_ms(&self, partition: &[u8]) -> Option<u64> {
        Times.promised_ms(partition)
    }

    fn least_ms(&self) -> u64 {
        0
    }

    fn served(&self, _group: u64, partition: &[u8]) -> Option<ServedHistory> {
        Some(ServedHistory { age_ms: self.promised_ms(partition)?, ..ServedHistory::default() })
    }
}

/// Returns a state whose first entry has written to the short history.
fn open(disk: &SimDisk) -> (State, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::default());
    let env = Env { clock: Arc::clone(&clock) as _, ..Env::tokio() };
    let (disk, metrics) = (Arc::new(disk.clone()), StateMetrics::new(&Metrics::default()));
    let state = State::open(disk, None, StateOptions::default(), &env, metrics, &|_| {}).unwrap();
    state.allow_increments();
    state.set_retention(Arc::new(ServedTimes));
    write(&state, SHORT, 1);
    state.expire_history(1, BTreeMap::new());
    (state, clock)
}

/// Lets all entries so far be so old.
fn age(state: &State, ms: u64) {
    let grace = HISTORY_CURSOR_GRACE_MS;
    let times = [SHORT_MS, HISTORY_HOLD_AFTER_MS, grace, SHORT_MS + grace].into_iter();
    let passed = times.filter(|time| *time <= ms);
    state.expire_history(1, passed.map(|time| (time, state.applied_index(1))).collect());
}

fn hold(state: &State, partition: Option<&'static str>, after: u64, user: u64) -> HoldOutcome {
    let hold = HistoryHold { partition: partition.map(Bytes::from), after, user, history_ms: 0 };
    state.hold_history(1, &hold).unwrap()
}

fn has_view(state: &State, at: u64) -> bool {
    value_at(state, 1, format!("{SHORT}key").as_bytes(), at).is_ok()
}

#[test]
fn hold_serves_only_its_view_and_ends_without_renewals() {
    let (state, clock) = open(&SimDisk::new());
    (0..4).for_each(|_| _ = write(&state, SHORT, 1));
    assert_eq!(hold(&state, Some(SHORT), 2, 0), Held);
    assert_eq!(state.oldest_hold(1), None, "young changes need no hold");
    age(&state, HISTORY_HOLD_AFTER_MS);
    assert_eq!(hold(&state, Some(SHORT), 2, 0), Held);

    age(&state, u64::MAX);
    let half = Duration::from_millis(HISTORY_HOLD_MS.start() / 2);
    for _ in 0..5 {
        clock.advance(half);
        assert_eq!(hold(&state, Some(SHORT), 2, 0), Held);
    }
    assert_eq!(hold(&state, Some(SHORT), 3, 0), Refused, "the view has expired");
    assert_eq!([1, 2, 3].map(|at| has_view(&state, at)), [false, true, false]);
    indexes(&state, SHORT, 2).unwrap_err();
    let held = state.held_changes(1, 2, (SHORT.as_bytes(), Some(b"shortone:z")), 1 << 20);
    assert_eq!(held.unwrap().unwrap().changes.len(), 3);
    assert!(!state.is_held_for_backup(1, 2));

    clock.advance(2 * half);
    assert_eq!(state.oldest_hold(1), None);
    assert!(!has_view(&state, 2));
}

/// The history was turned on again, which has erased all changes so far.
struct Erased(ServedHistory);

impl Retention for Erased {
    fn promised_ms(&self, partition: &[u8]) -> Option<u64> {
        Times.promised_ms(partition)
    }

    fn least_ms(&self) -> u64 {
        0
    }

    fn served(&self, group: u64, partition: &[u8]) -> Option<ServedHistory> {
        Some(ServedHistory { age_ms: ServedTimes.served(group, partition)?.age_ms, ..self.0 })
    }
}

#[test]
fn hold_neither_serves_nor_keeps_erased_changes() {
    let since_the_hold = ServedHistory { recorded_since: Some(9), ..ServedHistory::default() };
    // A forged cursor can take a hold within the minute after the erasure.
    let before_the_hold = ServedHistory { start_ms: 1, start_index: 5, ..ServedHistory::default() };
    for erased in [since_the_hold, before_the_hold] {
        let (state, clock) = open(&SimDisk::new());
        clock.advance(Duration::from_millis(2 * HISTORY_CURSOR_GRACE_MS));
        (0..4).for_each(|_| _ = write(&state, SHORT, 1));
        age(&state, HISTORY_HOLD_AFTER_MS);
        assert_eq!(hold(&state, Some(SHORT), 2, 0), Held);
        age(&state, u64::MAX);
        assert!(has_view(&state, 2));
        state.set_retention(Arc::new(Erased(erased)));
        assert!(!has_view(&state, 2));
        assert_eq!(hold(&state, Some(SHORT), 2, 0), Refused);
    }
}

#[test]
fn backup_holds_nothing_that_has_expired_before_it() {
    let (state, _clock) = open(&SimDisk::new());
    let expired = write(&state, SHORT, 1);
    age(&state, u64::MAX);
    assert_eq!(hold(&state, None, 0, 0), Refused);
    assert_eq!([0, expired].map(|after| state.is_held_for_backup(1, after)), [false, true]);

    let read = write(&state, SHORT, 1);
    write(&state, SHORT, 1);
    age(&state, u64::MAX);
    assert_eq!(hold(&state, None, read, 0), Held, "it moves its hold forward");
}

#[test]
fn one_user_displaces_no_hold_of_others() {
    let (state, _clock) = open(&SimDisk::new());
    let last = HISTORY_HOLDS_MAX as u64 + 10;
    (0..last).for_each(|_| _ = write(&state, SHORT, 1));
    age(&state, HISTORY_HOLD_AFTER_MS);
    hold(&state, Some(SHORT), 1, 1);
    hold(&state, None, 1, 2);
    (2..=last).for_each(|after| _ = hold(&state, Some(SHORT), after, 2));
    age(&state, u64::MAX);
    assert_eq!([1, 2, last].map(|at| has_view(&state, at)), [true, false, true]);
    assert!(state.is_held_for_backup(1, 1));
}

#[test]
fn short_disk_ends_scans_before_backups_and_both_before_any_history() {
    const VALUE_BYTES: usize = 1 << 20;
    let disk = SimDisk::new();
    let (state, _clock) = open(&disk);
    // More than the expired history that stays in any case.
    let fill = || {
        let before = disk.used_bytes();
        while disk.used_bytes() < before + HISTORY_EXPIRED_BYTES_MAX / 4 * 5 {
            (0..4).for_each(|_| _ = write(&state, SHORT, VALUE_BYTES));
            state.checkpoint(1).unwrap();
        }
        state.applied_index(1)
    };
    let long = write(&state, LONG, 10);
    let backup = fill();
    age(&state, HISTORY_HOLD_AFTER_MS);
    assert_eq!(hold(&state, Some(SHORT), 1, 0), Held);
    fill();
    age(&state, HISTORY_HOLD_AFTER_MS);
    let renew = || [hold(&state, Some(SHORT), 1, 0), hold(&state, None, backup, 0)];
    assert_eq!(renew(), [Held, Held]);
    age(&state, u64::MAX);
    state.compact().unwrap();
    assert!(has_view(&state, 1));

    let leave_spare = |bytes: u64| {
        disk.set_capacity(Some(1 << 40));
        let spare = state.disk_budget().available_for_copies();
        disk.set_capacity(Some((1 << 40) - spare + bytes));
        state.compact().unwrap();
    };
    leave_spare(2 * HISTORY_EXPIRED_BYTES_MAX);
    assert_eq!(renew(), [NoSpace, Held]);
    assert!(!has_view(&state, 1) && state.has_given_up_hold(1));
    state.changes(1, backup, b"", 1).unwrap().unwrap();

    leave_spare(HISTORY_EXPIRED_BYTES_MAX / 2);
    assert_eq!(renew(), [NoSpace, NoSpace]);
    assert_eq!(indexes(&state, LONG, 1), Ok(vec![long]));
    assert!(state.disk_budget().pressure() < DiskPressure::Tight);
}
