//! Tests of damaged logs: what a start refuses, what it ignores, and how a poisoned log behaves.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::super::format::{BatchHeader, VERSION};
use super::{
    Log, SimDisk, all, drive_until_sync, entries, log_id, no_callback, open, record_outcome,
    try_open,
};
use crate::{Disk, OpenMode, StorageError};

pub(super) fn segment(seq: u64) -> PathBuf {
    PathBuf::from(format!("log/segment-{seq:010}.log"))
}

pub(super) fn copy(disk: &SimDisk, from: &Path, to: &Path) {
    let from = disk.open(from, OpenMode::Read).unwrap();
    let mut bytes = vec![0; usize::try_from(from.len().unwrap()).unwrap()];
    from.read_at(0, &mut bytes).unwrap();
    disk.open(to, OpenMode::Create).unwrap().write_at(0, &bytes).unwrap();
}

/// Creates a log with votes in the first segment, and entries up to the fourth.
fn four_segments(disk: &SimDisk) -> Log {
    let log = open(disk);
    log.save_vote(7, Bytes::from_static(b"only here"), no_callback());
    for index in 0..40 {
        log.append(1, entries(index, 1, 1000), no_callback());
        log.purge(1, log_id(index), no_callback());
        log.drive();
        if log.shared.log_index.lock().segments.len() == 3 {
            break;
        }
    }
    log
}

#[test]
fn missing_oldest_segment_is_detected() {
    let disk = SimDisk::new();
    drop(four_segments(&disk));
    disk.remove(&segment(1)).unwrap();
    let error = try_open(&disk).unwrap_err();
    assert!(matches!(&error, StorageError::Corrupt { path, .. } if *path == segment(1)), "{error}");
    disk.remove(&segment(2)).unwrap();
    let error = try_open(&disk).unwrap_err();
    assert!(matches!(&error, StorageError::Corrupt { path, .. } if *path == segment(2)), "{error}");
}

#[test]
fn segments_below_the_floor_may_be_missing_or_present() {
    let disk = SimDisk::new();
    let log = open(&disk);
    let old = segment(1);
    for index in 0..100 {
        log.append(1, entries(index, 1, 900), no_callback());
        log.purge(1, log_id(index), no_callback());
        log.drive();
        if index == 0 {
            copy(&disk, &old, Path::new("elsewhere"));
        }
    }
    let state = log.state(1);
    drop(log);
    assert!(!disk.exists(&old).unwrap(), "the first segment was recycled");
    // An old segment that is restored changes nothing, and neither does a copy of one as a spare
    // file.
    copy(&disk, Path::new("elsewhere"), &old);
    copy(&disk, Path::new("elsewhere"), Path::new("log/spare-0000000900.log"));
    let log = open(&disk);
    assert_eq!(log.state(1), state);
    assert!(!disk.exists(&old).unwrap(), "a stray segment is removed");
    for index in 100..160 {
        log.append(1, entries(index, 1, 900), no_callback());
        log.drive();
    }
    assert_eq!(all(&open(&disk), 1), entries(100, 60, 900));
}

#[test]
fn value_that_imitates_a_batch_is_ignored() {
    let disk = SimDisk::new();
    let log = open(&disk);
    let fake = BatchHeader {
        version: VERSION,
        is_provisional: false,
        seq: 1,
        salt: 12345,
        lsn: 2,
        floor: 1,
        body_len: 0,
        body_crc: crc32c::crc32c(b""),
    };
    let mut value = vec![0u8; 1500];
    let at = 1024 - 56 - 21 - 8;
    value[at..at + 56].copy_from_slice(&fake.encode());
    log.append(1, vec![super::Entry { index: 0, bytes: Bytes::from(value) }], no_callback());
    drive_until_sync(&disk, &log);
    drop(log);
    // The batch is torn at its header; its body contains a copy of a valid batch.
    let mut sector = [0; 56];
    let file = disk.open(&segment(1), OpenMode::ReadWrite).unwrap();
    file.read_at(512 + 1024, &mut sector).unwrap();
    assert_eq!(sector, fake.encode(), "the imitation stands at the start of a sector");
    file.write_at(512, &[0; 512]).unwrap();
    assert_eq!(open(&disk).state(1).last_index, None, "the torn batch is cut");
}

#[test]
fn rewriting_ends() {
    // All of these entries stay live, and they are so small that their overhead is larger than
    // their content.
    for cold in (1000..5000).step_by(200) {
        let disk = SimDisk::new();
        let log = open(&disk);
        log.append(2, entries(0, cold, 8), no_callback());
        for index in 0..40 {
            log.append(1, entries(index, 1, 1000), no_callback());
            log.purge(1, log_id(index), no_callback());
            log.drive();
        }
        assert_eq!(all(&log, 2), entries(0, cold, 8));
        let rewritten = log.shared.metrics.rewritten_bytes.get();
        assert!(
            rewritten < 60_000,
            "{rewritten} bytes for {cold} entries: they are rewritten repeatedly"
        );
    }
}

#[test]
fn poisoned_log_refuses_changes_at_once() {
    let disk = SimDisk::new();
    let log = open(&disk);
    log.append(1, entries(0, 2, 600), no_callback());
    log.drive();
    disk.fail_sync(disk.syncs() + 1);
    let outcomes = super::Outcomes::default();
    log.append(1, entries(2, 3, 1000), record_outcome(&outcomes, 1));
    log.drive();
    log.append(1, entries(5, 1, 10), record_outcome(&outcomes, 2));
    log.save_vote(1, Bytes::from_static(b"v"), record_outcome(&outcomes, 3));
    log.flush(record_outcome(&outcomes, 4));
    assert_eq!(*outcomes.lock(), [(1, false), (2, false), (3, false), (4, false)]);
    assert_eq!((log.state(1).last_index, log.state(1).vote), (Some(4), None));
    assert_eq!(
        all(&log, 1),
        entries(0, 2, 600).into_iter().chain(entries(2, 3, 1000)).collect::<Vec<_>>()
    );
    assert_eq!(log.drive(), 0);
    drop(log);
    disk.kill();
    let log = open(&disk);
    assert_eq!(all(&log, 1), entries(0, 2, 600), "entries of the failed sync are lost");
}

#[tokio::test]
async fn poisoned_threaded_log_runs_callbacks_and_closes() {
    let disk = SimDisk::new();
    let metrics = super::LogMetrics::new(&tetrarch_runtime::metrics::Metrics::default());
    let options = super::LogOptions { inline: false, ..super::options() };
    let env = tetrarch_runtime::Env::tokio();
    let dir = PathBuf::from("log");
    let log = Log::open(Arc::new(disk.clone()), dir, options, &env, metrics).unwrap();
    let (poisoned, is_poisoned) = tokio::sync::oneshot::channel();
    log.on_failure(Box::new(move |_| poisoned.send(()).unwrap()));
    disk.die_at_operation(disk.operations() + 1);
    let outcomes = super::Outcomes::default();
    log.append(1, entries(0, 1, 10), record_outcome(&outcomes, 1));
    is_poisoned.await.unwrap();
    let (done, is_done) = tokio::sync::oneshot::channel();
    let done = Mutex::new(Some(done));
    log.append(
        1,
        entries(1, 1, 10),
        Box::new(move |result| {
            done.lock().take().unwrap().send(result.is_err()).unwrap();
        }),
    );
    assert!(is_done.await.unwrap());
    log.close().await;
    assert_eq!(*outcomes.lock(), [(1, false)]);
}
