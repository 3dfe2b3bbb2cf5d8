//! Tests of logs that have lost acknowledged batches: a start refuses them, and they stay readable offline.

use std::path::Path;
use std::sync::Arc;

use super::super::OfflineLog;
use super::damage::{copy, segment};
use super::{
    LogOptions, SimDisk, all, entries, no_callback, open, options, try_open, try_open_with,
};
use crate::{Disk, OpenMode, StorageError};

const MARK: &str = "log.used";

/// Writes batches of two sectors with one entry each; 15 of them fill a segment.
fn written(batches: u64) -> SimDisk {
    let disk = SimDisk::new();
    extend(&disk, 0..batches);
    disk
}

fn extend(disk: &SimDisk, indexes: std::ops::Range<u64>) {
    let log = open(disk);
    for index in indexes {
        log.append(1, entries(index, 1, 600), no_callback());
        log.drive();
    }
}

fn truncate(disk: &SimDisk, path: &Path, len: u64) {
    disk.open(path, OpenMode::ReadWrite).unwrap().set_len(len).unwrap();
}

/// Checks that every start refuses the log and names the segment; returns the last entry that is read offline.
#[track_caller]
fn assert_refused(disk: &SimDisk, seq: u64) -> Option<u64> {
    let names = |error: &StorageError| matches!(error, StorageError::Corrupt { path, .. } if *path == segment(seq));
    for _start in 0..2 {
        let error = try_open(disk).unwrap_err();
        assert!(names(&error), "{error}");
    }
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let offline = OfflineLog::open(&disk, Path::new("log")).unwrap();
    assert!(offline.damage().iter().any(names), "{:?}", offline.damage());
    offline.last_readable(1)
}

#[test]
fn truncated_segment_is_refused() {
    for (batches, seq) in [(5, 1), (35, 1), (35, 2), (35, 3)] {
        for len in [0, 30, 512, 540, 1024, 1536, 2000, 2560] {
            for has_mark in [true, false] {
                let disk = written(batches);
                if !has_mark {
                    // As release 0.3.0 leaves it.
                    truncate(&disk, Path::new(MARK), 0);
                }
                truncate(&disk, &segment(seq), len);
                let whole = 15 * (seq - 1) + len.saturating_sub(512) / 1024;
                assert_eq!(assert_refused(&disk, seq), whole.checked_sub(1), "{seq} at {len}");
            }
        }
    }
}

#[test]
fn missing_segment_is_refused() {
    for (missing, named) in [(1..=1, 1), (2..=2, 2), (3..=3, 3), (2..=3, 2), (1..=3, 3)] {
        let disk = written(35);
        missing.for_each(|seq| disk.remove(&segment(seq)).unwrap());
        assert_refused(&disk, named);
    }
}

#[test]
fn lost_newest_segment_is_refused_after_a_power_cut() {
    for seed in 0..8 {
        let disk = written(35);
        disk.power_cut(seed);
        truncate(&disk, &segment(3), 4096);
        assert_refused(&disk, 3);
        disk.remove(&segment(3)).unwrap();
        assert_refused(&disk, 3);
    }
}

#[test]
fn zeroed_end_is_refused() {
    for (from, last) in [(0, 29), (512, 29), (2560, 31), (5120, 33)] {
        let disk = written(35);
        let file = disk.open(&segment(3), OpenMode::ReadWrite).unwrap();
        file.write_at(from, &vec![0; usize::try_from(16 * 1024 - from).unwrap()]).unwrap();
        assert_eq!(assert_refused(&disk, 3), Some(last));
    }
}

#[test]
fn older_version_of_newest_segment_is_refused() {
    let disk = written(32);
    copy(&disk, &segment(3), Path::new("older"));
    extend(&disk, 32..33);
    copy(&disk, Path::new("older"), &segment(3));
    assert_eq!(assert_refused(&disk, 3), Some(31));
}

#[test]
fn whole_log_opens_without_a_present_mark() {
    let losses: [fn(&SimDisk); 4] = [
        |disk| disk.remove(Path::new(MARK)).unwrap(),
        |disk| truncate(disk, Path::new(MARK), 0),
        |disk| disk.flip_bit(Path::new(MARK), 30, 0).unwrap(),
        // An earlier release has continued the log.
        |disk| copy(disk, Path::new("older"), Path::new(MARK)),
    ];
    for lose in losses {
        let disk = written(3);
        copy(&disk, Path::new(MARK), Path::new("older"));
        extend(&disk, 3..35);
        lose(&disk);
        let larger = LogOptions { segment_bytes: 64 * 1024, ..options() };
        assert_eq!(all(&try_open_with(&disk, larger).unwrap(), 1), entries(0, 35, 600));
        // The next batch writes the mark again.
        extend(&disk, 35..36);
        disk.remove(&segment(3)).unwrap();
        assert_refused(&disk, 3);
    }
}

#[test]
fn log_opens_on_a_disk_without_space_for_the_mark() {
    let disk = written(3);
    truncate(&disk, Path::new(MARK), 0);
    disk.set_budget(Some(0));
    let log = open(&disk);
    for index in 3..20 {
        log.append(1, entries(index, 1, 600), no_callback());
        log.drive();
        disk.set_budget(None);
    }
    drop(log);
    disk.remove(&segment(2)).unwrap();
    assert_refused(&disk, 2);
}

#[test]
fn unsynced_spare_never_becomes_a_short_segment() {
    for seed in 0..80 {
        let disk = SimDisk::new();
        disk.create_dir(Path::new("log")).unwrap();
        let spare = disk.open(Path::new("log/spare-0000000001.log"), OpenMode::Create).unwrap();
        spare.write_at(0, &[0; 16 * 1024]).unwrap();
        disk.kill();
        disk.die_at_operation(disk.operations() + 1 + seed % 10);
        drop(try_open(&disk));
        disk.power_cut(seed);
        try_open(&disk).unwrap();
    }
}
