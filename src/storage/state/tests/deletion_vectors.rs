//! Deletions on a full disk whose tombstones would not fit: space, crashes, merges and damage.

use std::ops::Bound;
use std::sync::Arc;

use super::crash::{at_every_sync, at_round, prepare_increments, whole};
use super::fixture::{checkpoint_on_full_disk, merge, put, send, value_of};
use super::increments::{flip, incremental, open_with, write};
use crate::budget::DiskPressure;
use crate::checkpoint::{FileKind, examine, manifest_for_salvaged, salvage};
use crate::disk::SimDisk;
use crate::limits::{GARBAGE_BYTES_MIN, GARBAGE_CHECK_EVERY};
use crate::state::{State, StateOptions};
use crate::{Disk, DiskFile, OpenMode};

const KEYS: u64 = 4_000;

fn long_key(number: u64) -> String {
    format!("{number:05}{}", "k".repeat(200))
}

fn set(state: &State, number: u64, value: Option<&str>) {
    put(state, 1, state.applied_index(1) + 1, &long_key(number), value);
}

/// Fills nine tenths of a disk with the long keys of one group, in the files that released versions write.
fn fill(disk: &SimDisk, is_incremental: bool) -> State {
    let state = open_with(disk, StateOptions::default()).unwrap();
    if is_incremental {
        state.allow_increments();
    }
    for part in 0..4 {
        (part..KEYS).step_by(4).for_each(|number| set(&state, number, Some("v")));
        state.checkpoint(1).unwrap();
    }
    disk.set_capacity(Some(disk.used_bytes() / 9 * 10));
    state.allow_current_formats();
    state
}

#[tokio::test(start_paused = true)]
async fn deletions_free_a_disk_that_one_group_of_long_keys_has_filled() {
    for (is_incremental, is_shuffled) in [(true, false), (true, true), (false, true)] {
        let disk = SimDisk::new();
        let state = fill(&disk, is_incremental);
        assert_eq!(state.disk_budget().pressure(), DiskPressure::Full);
        let full = disk.used_bytes();
        let mut numbers: Vec<u64> = (0..KEYS).collect();
        let mut rng = fastrand::Rng::with_seed(1);
        if is_shuffled {
            rng.shuffle(&mut numbers);
        }
        let (kept, mut deleted) = numbers.split_at(100);

        // The log is purged only up to a checkpoint, so each of them must fit.
        while !deleted.is_empty() {
            let batch = deleted.split_off(..rng.usize(1..150).min(deleted.len())).unwrap();
            batch.iter().for_each(|number| set(&state, *number, None));
            state.disk_budget();
            state.checkpoint_if_space(1).unwrap();
            tokio::time::advance(GARBAGE_CHECK_EVERY).await;
            state.compact().unwrap();
        }

        assert!(disk.used_bytes() < GARBAGE_BYTES_MIN, "{} of {full}", disk.used_bytes());
        assert!(state.disk_budget().pressure() < DiskPressure::Full);
        drop(state);
        let state = incremental(&disk);
        for number in 0..KEYS {
            let exists = value_of(&state, 1, &long_key(number)).is_some();
            assert_eq!(exists, kept.contains(&number), "key {number}");
        }
    }
}

/// An eventual namespace replaces a key by a marker, and removes that a little later.
#[tokio::test(start_paused = true)]
async fn short_lived_rows_do_not_use_up_the_reserve() {
    let disk = SimDisk::new();
    let state = fill(&disk, true);
    let mut numbers: Vec<u64> = (0..KEYS).collect();
    fastrand::Rng::with_seed(2).shuffle(&mut numbers);
    let mut marked: &[u64] = &[];
    for batch in numbers.chunks(50).chain([&[][..]]) {
        batch.iter().for_each(|number| set(&state, *number, Some("marker")));
        marked.iter().for_each(|number| set(&state, *number, None));
        marked = batch;
        state.disk_budget();
        state.checkpoint_if_space(1).unwrap();
        tokio::time::advance(GARBAGE_CHECK_EVERY).await;
        state.compact().unwrap();
    }
    assert!(state.disk_budget().pressure() < DiskPressure::Full);
    assert_eq!(whole(&state, 1).1.len(), 0);
}

#[test]
fn file_rewritten_without_later_deletions_is_no_earlier_checkpoint() {
    let disk = SimDisk::new();
    let state = incremental(&disk);
    write(&state, 0..100, Some(100));
    state.checkpoint(1).unwrap();
    write(&state, 0..60, None);
    checkpoint_on_full_disk(&state, 1).unwrap();
    merge(&state, 1, (0, 1)).unwrap();
    let files = examine(&(Arc::new(disk.clone()) as Arc<dyn Disk>)).unwrap();
    assert!(files[1..].iter().all(|file| file.needs_vectors), "{files:?}");
    merge(&state, 1, (0, 2)).unwrap();
    assert!(!state.current_checkpoint(1).unwrap().has_deletion_vectors());
    assert_eq!(whole(&state, 1).1.len(), 40);
}

#[test]
fn checkpoint_with_deletion_vectors_is_atomic_at_every_sync() {
    at_every_sync(prepare_increments, &at_round(3), &at_round(4), |state| {
        let checkpoint = checkpoint_on_full_disk(state, 1)?;
        assert!(checkpoint.has_deletion_vectors());
        Ok(())
    });
}

#[test]
fn rewrite_without_deleted_rows_is_atomic_at_every_sync() {
    let prepare = |disk: &SimDisk| {
        let state = prepare_increments(disk);
        checkpoint_on_full_disk(&state, 1).unwrap();
        state
    };
    for files in [(0, 4), (1, 3), (2, 1)] {
        at_every_sync(prepare, &at_round(4), &at_round(4), |state| merge(state, 1, files));
    }
}

#[test]
fn merge_that_has_missed_a_deletion_is_discarded() {
    let state = prepare_increments(&SimDisk::new());
    let inner = &*state.0.inner;
    let inputs = state.current_checkpoint(1).unwrap().parts().rows.clone();
    checkpoint_on_full_disk(&state, 1).unwrap();
    inner.merge_files(&inner.find(1).unwrap(), &inputs, true).unwrap();
    assert_eq!(whole(&state, 1), at_round(4));
}

#[test]
fn older_checkpoint_and_follower_each_see_their_own_deletions() {
    let state = incremental(&SimDisk::new());
    write(&state, 0..100, Some(100));
    state.checkpoint(1).unwrap();
    write(&state, 0..10, None);
    let older = checkpoint_on_full_disk(&state, 1).unwrap();
    write(&state, 10..20, None);
    let newer = checkpoint_on_full_disk(&state, 1).unwrap();
    for (checkpoint, keys) in [(older, 90), (newer, 80)] {
        let follower = incremental(&SimDisk::new());
        send(&checkpoint, &follower);
        assert_eq!(whole(&follower, 1).1.len(), keys);
    }
}

#[test]
fn deletion_of_a_row_that_no_file_has_takes_no_space() {
    let state = incremental(&SimDisk::new());
    set(&state, 0, Some("v"));
    state.checkpoint(1).unwrap();
    for value in [Some("v"), None] {
        (1..100).for_each(|number| set(&state, number, value));
    }
    assert_eq!(checkpoint_on_full_disk(&state, 1).unwrap().rows(), 1);
}

#[test]
fn no_deletion_vector_is_written_before_they_are_allowed() {
    let state = open_with(&SimDisk::new(), StateOptions::default()).unwrap();
    state.allow_increments();
    write(&state, 0..300, Some(100));
    state.checkpoint(1).unwrap();
    write(&state, 0..10, None);
    state.0.inner.set_pressure(DiskPressure::Full);
    assert!(!state.checkpoint(1).unwrap().has_deletion_vectors());
    write(&state, 10..20, None);
    assert!(checkpoint_on_full_disk(&state, 1).unwrap().has_deletion_vectors());
}

fn overwrite(disk: &SimDisk, path: &std::path::Path, content: &dyn DiskFile) {
    let mut bytes = vec![0; usize::try_from(content.len().unwrap()).unwrap()];
    content.read_at(0, &mut bytes).unwrap();
    disk.remove(path).unwrap();
    disk.open(path, OpenMode::Create).unwrap().write_at(0, &bytes).unwrap();
}

#[test]
fn deleted_rows_stay_deleted_in_a_salvaged_file() {
    let disk = SimDisk::new();
    let state = incremental(&disk);
    write(&state, 0..300, Some(100));
    let base = state.checkpoint(1).unwrap().path();
    write(&state, (0..300).filter(|key| key % 7 < 3), None);
    checkpoint_on_full_disk(&state, 1).unwrap();
    let mut expected = whole(&state, 1).1;
    drop(state);
    flip(&disk, &base, |len| len / 4);

    let files = examine(&(Arc::new(disk.clone()) as Arc<dyn Disk>)).unwrap();
    let found: Vec<_> = files.iter().map(|file| (file.kind, file.needs_vectors)).collect();
    assert_eq!(
        found,
        [(FileKind::Manifest, false), (FileKind::Rows, false), (FileKind::Rows, true)]
    );
    let salvaged = salvage(&disk, &files[1], bytes::Bytes::new()).unwrap();
    let manifest = manifest_for_salvaged(&disk, &files[0], &[(0, salvaged.clone())]).unwrap();
    overwrite(&disk, &base, &*salvaged.file);
    overwrite(&disk, &files[0].path, &*manifest);

    expected.retain(|key, _| !salvaged.may_lack(key));
    assert!((150..171).contains(&expected.len()), "one block is lost: {}", expected.len());
    let rows = incremental(&disk).scan(1, Bound::Unbounded, Bound::Unbounded, 999).unwrap().0;
    assert!(rows.into_iter().eq(expected));
}
