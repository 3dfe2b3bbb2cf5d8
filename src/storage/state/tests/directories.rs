//! Tests that the directories of dropped groups are removed.

use std::path::{Path, PathBuf};

use super::crash::{at_round, check, open, prepare, prepare_increments, round};
use super::fixture::send;
use crate::Disk;
use crate::checkpoint::has_checkpoints;
use crate::disk::SimDisk;

fn directories(disk: &SimDisk) -> Vec<PathBuf> {
    disk.list(Path::new("checkpoints")).unwrap()
}

#[test]
fn dropped_group_loses_its_directory_and_can_return() {
    for prepare in [prepare, prepare_increments] {
        let disk = SimDisk::new();
        let state = prepare(&disk);
        state.drop_group(1).unwrap();
        assert_eq!(directories(&disk), [Path::new("g2")]);
        send(&prepare_increments(&SimDisk::new()).checkpoint(1).unwrap(), &state);
        drop(state);
        disk.power_cut(0);
        check(&disk, &[&at_round(4)], "returned");
    }
}

#[test]
fn directory_with_files_in_use_is_removed_by_a_later_drop() {
    let disk = SimDisk::new();
    let state = prepare_increments(&disk);
    let in_use = state.current_checkpoint(1).unwrap();
    state.drop_group(1).unwrap();
    in_use.verify(&|| false).unwrap();
    drop(in_use);
    state.drop_group(3).unwrap();
    assert_eq!(directories(&disk), [Path::new("g2")]);
}

#[test]
fn start_removes_only_empty_directories() {
    let disk = SimDisk::new();
    drop(prepare_increments(&disk));
    disk.remove(Path::new("checkpoints/g1/manifest")).unwrap();
    disk.create_dir(Path::new("checkpoints/g7")).unwrap();
    drop(open(&disk));
    assert_eq!(directories(&disk), ["g1", "g2"].map(PathBuf::from));
}

#[test]
fn last_directory_stays_to_show_that_there_was_a_log() {
    let disk = SimDisk::new();
    let state = prepare(&disk);
    state.drop_group(1).unwrap();
    state.drop_group(2).unwrap();
    drop(state);
    let state = open(&disk);
    assert!(has_checkpoints(&disk).unwrap());
    round(&state, 3, 1);
    state.checkpoint(3).unwrap();
    state.drop_group(4).unwrap();
    assert_eq!(directories(&disk), [Path::new("g3")]);
}

#[test]
fn directory_is_removed_after_a_power_cut_at_any_operation() {
    let (old, dropped) = (at_round(3), at_round(0));
    for operation in 1.. {
        let mut is_complete = true;
        for seed in 0..6 {
            let disk = SimDisk::new();
            let state = prepare_increments(&disk);
            let cut_at = disk.operations() + operation;
            disk.die_at_operation(cut_at);
            let result = state.drop_group(1);
            is_complete &= disk.operations() < cut_at;
            drop(state);
            disk.power_cut(seed);
            let case = format!("power cut at operation {operation}, seed {seed}");
            let allowed = if result.is_ok() { vec![&dropped] } else { vec![&old, &dropped] };
            let found = check(&disk, &allowed, &case);
            assert_eq!(disk.exists(Path::new("checkpoints/g1")).unwrap(), found == old, "{case}");
        }
        if is_complete {
            assert!(operation > 1, "no power cut has interrupted it");
            return;
        }
    }
}
