//! The disk budget of a state whose rows have no space for a checkpoint.

use super::fixture::{put, value_of};
use super::increments::incremental;
use crate::budget::DiskPressure;
use crate::disk::SimDisk;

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
