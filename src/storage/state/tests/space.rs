//! The disk budget of a state whose rows have no space for a checkpoint.

use super::fixture::{put, value_of};
use super::increments::incremental;
use crate::budget::DiskPressure;
use crate::disk::SimDisk;
use crate::limits::GARBAGE_BYTES_MIN;

#[test]
fn deletions_free_the_reserve_of_frozen_and_indexed_rows() {
    for is_indexed in [false, true] {
        let (disk, value) = (SimDisk::new(), "x".repeat(100_000));
        let state = incremental(&disk);
        let set =
            |key: u64, value| put(&state, 1, state.applied_index(1) + 1, &key.to_string(), value);
        (0..50).for_each(|key| set(key, Some(&value)));
        disk.set_budget(Some(2 << 20));
        // A backup freezes the memtable.
        state.rows_of_now(1).unwrap();
        if is_indexed {
            state.0.inner.flush_frozen(&state.0.inner.find(1).unwrap()).unwrap();
        }
        state.compact().unwrap();
        assert_eq!(state.disk_budget().pressure(), DiskPressure::Full);

        (1..50).for_each(|key| set(key, None));
        state.compact().unwrap();
        assert!(state.disk_budget().pressure() < DiskPressure::Full);
        state.checkpoint_if_space(1).unwrap();
        assert!(value_of(&state, 1, "0").is_some() && value_of(&state, 1, "1").is_none());
    }
}

#[test]
fn deletions_free_a_full_disk_whose_keys_outweigh_the_values() {
    const GROUPS: u64 = 8;
    const KEYS: u64 = 400;
    let disk = SimDisk::new();
    let state = incremental(&disk);
    let key_of = |number: u64| format!("{number:04}{}", "k".repeat(1_000));
    let set = |group, number, value| {
        put(&state, group, state.applied_index(group) + 1, &key_of(number), value);
    };
    for group in 1..=GROUPS {
        (0..KEYS).for_each(|number| set(group, number, Some("v")));
        state.checkpoint(group).unwrap();
    }
    // The reserve is left, which has space to rewrite one group.
    let (group_bytes, _) = state.disk_bytes(1);
    disk.set_capacity(Some(disk.used_bytes() + group_bytes / 4 * 5));

    // All groups delete at once, and write checkpoints before their garbage is estimated. One key stays.
    for first in (1..KEYS).step_by(40) {
        for group in 1..=GROUPS {
            (first..KEYS.min(first + 40)).for_each(|number| set(group, number, None));
            state.disk_budget();
            drop(state.checkpoint_if_space(group));
        }
    }
    state.compact().unwrap();

    assert_eq!(state.disk_budget().pressure(), DiskPressure::None);
    (1..=GROUPS).for_each(|group| drop(state.checkpoint_if_space(group).unwrap()));
    drop(state);
    let state = incremental(&disk);
    for group in 1..=GROUPS {
        assert!(state.disk_bytes(group).0 < GARBAGE_BYTES_MIN, "group {group}");
        let stays = |number| value_of(&state, group, &key_of(number)).is_some();
        assert_eq!((0..KEYS).filter(|number| stays(*number)).collect::<Vec<_>>(), [0]);
    }
}
