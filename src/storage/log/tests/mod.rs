//! Tests of the log on a simulated disk, without a thread: a model, power cuts at every sync, and
//! faults.

mod crash;
mod damage;
mod expected;
mod lost_end;
mod model;
mod provisional;
mod space;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::format::Record;
use super::index::{GroupIndex, LogIndex};
use super::write_queue::WriteQueue;
use super::{EncodedLogId, Entry, FlushCallback, GroupState, Log, LogMetrics, LogOptions};
use crate::disk::SimDisk;
use crate::limits::{LOG_CACHE_FEW_ENTRIES, LOG_CACHE_MANY_ENTRIES_PART, LOG_SPACE_RETRY};
use crate::{Disk, StorageError};
use tetrarch_runtime::clock::ManualClock;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Env, Instant, Rng};

type Outcomes = Arc<Mutex<Vec<(u64, bool)>>>;

/// Returns `len` bytes that repeat a number.
fn repeated(number: u64, len: usize) -> Bytes {
    let mut bytes = number.to_le_bytes().repeat(len.div_ceil(size_of::<u64>()));
    bytes.truncate(len);
    bytes.into()
}

fn options() -> LogOptions {
    LogOptions {
        segment_bytes: 16 * 1024,
        cache_bytes: 1024,
        segments_soft_max: 3,
        inline: true,
        ..LogOptions::default()
    }
}

fn try_open(disk: &SimDisk) -> Result<Log, StorageError> {
    try_open_with(disk, options())
}

fn try_open_with(disk: &SimDisk, options: LogOptions) -> Result<Log, StorageError> {
    open_without_marks(disk, options).inspect(|log| log.durable_entries().allow_marks())
}

fn open_without_marks(disk: &SimDisk, options: LogOptions) -> Result<Log, StorageError> {
    let env = Env { rng: Arc::new(Rng::seeded(disk.syncs())), ..Env::tokio() };
    let metrics = LogMetrics::new(&Metrics::default());
    Log::open(Arc::new(disk.clone()), PathBuf::from("log"), options, &env, metrics)
}

fn open(disk: &SimDisk) -> Log {
    try_open(disk).unwrap()
}

/// Writes one batch, and kills the process before the batch is synced and acknowledged.
fn drive_until_sync(disk: &SimDisk, log: &Log) {
    disk.die_at_sync(disk.syncs() + 1);
    log.drive();
    disk.kill();
}

fn record_outcome(outcomes: &Outcomes, id: u64) -> FlushCallback {
    let outcomes = Arc::clone(outcomes);
    Box::new(move |result| outcomes.lock().push((id, result.is_ok())))
}

fn no_callback() -> FlushCallback {
    Box::new(|_| {})
}

fn entries(first: u64, count: u64, bytes: usize) -> Vec<Entry> {
    let content = |index: u64| Bytes::from(vec![(index % 251) as u8; bytes]);
    (first..first + count).map(|index| Entry { index, bytes: content(index) }).collect()
}

fn log_id(index: u64) -> EncodedLogId {
    EncodedLogId { index, bytes: Bytes::from(index.to_string()) }
}

fn all(log: &Log, group: u64) -> Vec<Entry> {
    let state = log.state(group);
    let (Some(mut from), Some(last)) = (state.first_index, state.last_index) else {
        return Vec::new();
    };
    let mut out = Vec::new();
    while from <= last {
        let got = log.read(group, from, last + 1, 700).unwrap();
        assert_eq!(got[0].index, from);
        from += got.len() as u64;
        out.extend(got);
    }
    out
}

#[test]
fn only_long_entries_take_the_whole_cache() {
    let cache_bytes = 128 * 1024;
    let cached_after = |count: usize, entry_bytes: usize| {
        let log = try_open_with(&SimDisk::new(), LogOptions { cache_bytes, ..options() }).unwrap();
        let written = entries(1, count as u64, entry_bytes);
        log.append(1, written.clone(), no_callback());
        log.drive();
        assert_eq!(all(&log, 1), written);
        log.stats().cached_bytes
    };
    let nearly = |limit: usize| limit * 9 / 10..=limit;
    let short = cached_after(4 * LOG_CACHE_FEW_ENTRIES, 32);
    assert!(nearly(cache_bytes / LOG_CACHE_MANY_ENTRIES_PART).contains(&short), "{short}");
    let long = cached_after(LOG_CACHE_FEW_ENTRIES / 2, 1_000);
    assert!(nearly(cache_bytes).contains(&long), "{long}");
}

#[test]
fn writes_survive_a_restart() {
    let disk = SimDisk::new();
    let log = open(&disk);
    let outcomes = Outcomes::default();
    log.append(1, entries(0, 50, 100), record_outcome(&outcomes, 1));
    assert_eq!(all(&log, 1), entries(0, 50, 100), "readable before it is durable");
    log.save_vote(1, Bytes::from_static(b"vote"), record_outcome(&outcomes, 2));
    log.save_committed(1, Bytes::from_static(b"9"));
    log.note(7, Bytes::from_static(b"peer"));
    log.truncate_after(1, Some(39));
    log.purge(1, log_id(9), record_outcome(&outcomes, 3));
    log.append(2, entries(5, 1, 10), record_outcome(&outcomes, 4));
    assert!(outcomes.lock().is_empty());
    log.drive();
    assert_eq!(*outcomes.lock(), [(1, true), (2, true), (3, true), (4, true)]);
    let before = (log.state(1), log.state(2), log.notes(), log.flushed_lsn());
    drop(log);
    let log = open(&disk);
    assert_eq!((log.state(1), log.state(2), log.notes(), log.recovered_lsn()), before);
    assert_eq!(all(&log, 1), entries(10, 30, 100));
}

#[test]
fn bit_flip_before_last_batch_reports_its_offset() {
    let disk = SimDisk::new();
    let log = open(&disk);
    for index in 0..2 {
        log.append(1, entries(index, 1, 100), no_callback());
        log.drive();
    }
    log.append(1, entries(2, 1, 100), no_callback());
    drive_until_sync(&disk, &log);
    drop(log);
    let path = Path::new("log/segment-0000000001.log");
    disk.flip_bit(path, 1024 + 80, 3).unwrap();
    let error = try_open(&disk).unwrap_err();
    assert!(
        matches!(&error, StorageError::Corrupt { path: p, offset: 1024, .. } if p == path),
        "{error}"
    );
    disk.flip_bit(path, 1024 + 80, 3).unwrap();
    disk.flip_bit(path, 1536 + 80, 3).unwrap();
    let log = open(&disk);
    assert_eq!(log.state(1).last_index, Some(1), "a torn last batch is cut");
    log.append(1, entries(2, 1, 20), no_callback());
    log.drive();
    drop(log);
    assert_eq!(all(&open(&disk), 1)[2], entries(2, 1, 20)[0]);
}

#[test]
fn a_missing_segment_refuses_to_open() {
    let disk = SimDisk::new();
    let log = open(&disk);
    for index in 0..60 {
        log.append(1, entries(index, 1, 900), no_callback());
        log.drive();
    }
    drop(log);
    disk.remove(Path::new("log/segment-0000000002.log")).unwrap();
    let error = try_open(&disk).unwrap_err().to_string();
    assert!(error.contains("segment-0000000002.log"), "{error}");
}

#[test]
fn truncated_group_starts_after_its_purged_log_id() {
    let disk = SimDisk::new();
    let log = open(&disk);
    log.append(1, entries(5, 2, 10), no_callback());
    log.truncate_after(1, Some(4));
    log.purge(1, log_id(2), no_callback());
    log.append(1, entries(3, 1, 10), no_callback());
    assert_eq!(all(&log, 1), entries(3, 1, 10));
    log.drive();
    drop(log);
    assert_eq!(all(&open(&disk), 1), entries(3, 1, 10));
}

#[test]
fn idle_group_does_not_block_segment_recycling() {
    let disk = SimDisk::new();
    let log = open(&disk);
    log.append(9, entries(3, 2, 100), no_callback());
    log.save_vote(9, Bytes::from_static(b"cold"), no_callback());
    log.purge(9, log_id(3), no_callback());
    log.note(1, Bytes::from_static(b"n"));
    for index in 0..400 {
        log.append(1, entries(index, 1, 900), no_callback());
        log.purge(1, log_id(index), no_callback());
        log.drive();
        if index % 50 == 0 {
            assert_eq!(all(&open(&disk), 9), entries(4, 1, 100));
        }
    }
    assert!(log.stats().segments <= 5, "{:?}", log.stats());
    let before = (log.state(1), log.state(9), log.notes());
    drop(log);
    let log = open(&disk);
    assert_eq!((log.state(1), log.state(9), log.notes()), before);
    assert_eq!(all(&log, 9), entries(4, 1, 100));
}

#[test]
fn failed_sync_poisons_and_full_disk_is_reported() {
    let disk = SimDisk::new();
    let log = open(&disk);
    let fired = Arc::new(Mutex::new(0));
    let hook = Arc::clone(&fired);
    log.on_failure(Box::new(move |_| *hook.lock() += 1));
    let outcomes = Outcomes::default();
    disk.fail_sync(disk.syncs() + 1);
    log.append(1, entries(0, 1, 10), record_outcome(&outcomes, 1));
    log.drive();
    log.append(1, entries(1, 1, 10), record_outcome(&outcomes, 2));
    log.drive();
    assert_eq!(*outcomes.lock(), [(1, false), (2, false)]);
    assert!(*fired.lock() == 1 && log.poisoned().is_some() && log.is_overloaded());
}

fn is_full(log: &Log) -> bool {
    log.pressure() >= crate::budget::DiskPressure::Full
}

#[test]
fn full_log_accepts_writes_after_space_is_freed() {
    let (disk, clock) = (SimDisk::new(), Arc::new(ManualClock::default()));
    let env = Env { clock: Arc::clone(&clock) as Arc<_>, ..Env::tokio() };
    let metrics = LogMetrics::new(&Metrics::default());
    let dir = PathBuf::from("log");
    let log = Log::open(Arc::new(disk.clone()), dir, options(), &env, metrics).unwrap();
    disk.set_budget(Some(0));
    log.append(1, entries(0, 1, 900), no_callback());
    log.drive();
    assert!(is_full(&log), "no room for the next segment");
    disk.set_budget(None);
    log.drive();
    assert!(is_full(&log), "it does not check for space at every call");
    // No write happens meanwhile, because refused work never reaches the log.
    clock.advance(LOG_SPACE_RETRY);
    log.drive();
    assert!(!is_full(&log));
}

#[tokio::test]
async fn the_thread_writes_and_close_waits_for_it() {
    let disk = SimDisk::new();
    let metrics = LogMetrics::new(&Metrics::default());
    let options = LogOptions { inline: false, ..options() };
    let dir = PathBuf::from("log");
    let log = Log::open(Arc::new(disk.clone()), dir, options, &Env::tokio(), metrics).unwrap();
    let outcomes = Outcomes::default();
    for index in 0..100 {
        log.append(1, entries(index, 1, 100), record_outcome(&outcomes, index));
    }
    log.save_committed(1, Bytes::from_static(b"99"));
    let other = log.clone();
    log.close().await;
    assert_eq!(*outcomes.lock(), (0..100).map(|id| (id, true)).collect::<Vec<_>>());
    other.append(1, entries(100, 1, 1), record_outcome(&outcomes, 100));
    assert_eq!(outcomes.lock().last(), Some(&(100, false)));
    let log = open(&disk);
    assert_eq!(log.state(1).committed, Some(Bytes::from_static(b"99")));
    assert_eq!(all(&log, 1), entries(0, 100, 100));
}

#[test]
fn an_idle_writer_writes_deferred_log_ids_in_time() {
    let metrics = LogMetrics::new(&Metrics::default());
    let options = LogOptions { inline: false, ..options() };
    let (disk, dir) = (Arc::new(SimDisk::new()), PathBuf::from("log"));
    let log = Log::open(disk, dir, options, &Env::tokio(), metrics).unwrap();
    let waits_without_deadline = || {
        let queue = log.shared.queue.lock();
        queue.is_writer_waiting && queue.writer_wakes_at.is_none()
    };
    while !waits_without_deadline() {
        std::thread::yield_now();
    }
    // The first log id wakes the writer. The second one finds it in a wait with a deadline.
    for committed in ["1", "2"] {
        let flushed = log.flushed_lsn();
        log.save_committed(1, Bytes::from(committed));
        while log.flushed_lsn() == flushed {
            std::thread::yield_now();
        }
    }
}

#[test]
fn dropped_log_flushes_and_ends_its_thread() {
    let metrics = LogMetrics::new(&Metrics::default());
    let options = LogOptions { inline: false, ..options() };
    let (disk, dir) = (SimDisk::new(), PathBuf::from("log"));
    let log = Log::open(Arc::new(disk.clone()), dir, options, &Env::tokio(), metrics).unwrap();
    let shared = Arc::downgrade(&log.shared);
    while !log.shared.queue.lock().is_writer_waiting {
        std::thread::yield_now();
    }
    log.append(1, entries(0, 5, 10), no_callback());
    log.save_committed(1, Bytes::from_static(b"4"));
    drop(log);
    while shared.strong_count() > 0 {
        std::thread::yield_now();
    }
    let log = open(&disk);
    assert_eq!(log.state(1).committed, Some(Bytes::from_static(b"4")));
    assert_eq!(all(&log, 1), entries(0, 5, 10));
}

#[test]
fn threaded_log_refuses_work_until_it_has_space() {
    let (disk, clock) = (SimDisk::new(), Arc::new(ManualClock::default()));
    let env = Env { clock: Arc::clone(&clock) as Arc<_>, ..Env::tokio() };
    let metrics = LogMetrics::new(&Metrics::default());
    let options = LogOptions { inline: false, segment_bytes: 1 << 20, ..options() };
    let dir = PathBuf::from("log");
    let log = Log::open(Arc::new(disk.clone()), dir, options, &env, metrics).unwrap();
    // What the writer's thread sees between two batches.
    let is_overloaded = || {
        let (send, seen) = std::sync::mpsc::channel();
        let observer = log.clone();
        log.flush(Box::new(move |_| send.send(is_full(&observer)).unwrap()));
        seen.recv().unwrap()
    };
    disk.set_budget(Some(0));
    log.append(1, entries(0, 2, 100_000), no_callback());
    while !is_overloaded() {}
    for _ in 0..10 {
        clock.advance(LOG_SPACE_RETRY);
        assert!(is_overloaded() && is_overloaded(), "the disk is still full");
    }
    disk.set_budget(None);
    while is_overloaded() {
        clock.advance(LOG_SPACE_RETRY);
    }
}

#[test]
fn group_drop_writes_committed_ids_of_other_groups() {
    let mut queue = WriteQueue::default();
    queue.save_committed(0, Bytes::from_static(b"7"), Instant(0));
    queue.save_committed(5, Bytes::from_static(b"9"), Instant(0));
    queue.drop_group(5, no_callback());
    let records = queue.take_queued(usize::MAX).into_iter().filter_map(|write| write.record);
    let committed = Record::Committed { group: 0, committed: Bytes::from_static(b"7") };
    assert_eq!(records.collect::<Vec<_>>(), [committed, Record::Drop { group: 5 }]);
    assert!(!queue.has_deferred() && queue.deferred_due().is_none());
}
