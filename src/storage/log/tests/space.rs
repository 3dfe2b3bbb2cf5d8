//! The size of a group's newest entries, and the space that a shrinking log gives back.

use super::*;

#[test]
fn tail_has_the_newest_entries_within_its_bytes() {
    let log = open(&SimDisk::new());
    assert_eq!(log.tail_start(1, 1_000), None);
    log.append(1, entries(5, 10, 100), no_callback());
    log.drive();
    let starts = [0, 99, 350, u64::MAX].map(|bytes| log.tail_start(1, bytes));
    assert_eq!(starts, [15, 15, 12, 5].map(Some));
}

#[test]
fn shrinking_log_frees_its_files_and_keeps_its_records() {
    let disk = SimDisk::new();
    let log = open(&disk);
    log.append(2, entries(0, 1, 10), no_callback());
    log.save_committed(2, Bytes::from_static(b"0"));
    for index in 0..100 {
        log.append(1, entries(index, 1, 1_000), no_callback());
        log.drive();
    }
    log.purge(1, log_id(98), no_callback());
    log.drive();
    let files = || disk.list(Path::new("log")).unwrap().len();
    assert!(files() > 3, "{} files", files());
    for _ in 0..30 {
        log.set_shrinking(true);
        log.save_vote(3, Bytes::from_static(b"vote"), no_callback());
        log.drive();
    }
    assert!(files() <= 3, "{} files", files());
    drop(log);
    let log = open(&disk);
    assert_eq!((all(&log, 1), all(&log, 2)), (entries(99, 1, 1_000), entries(0, 1, 10)));
}

#[test]
fn shrinking_log_frees_old_files_before_full_ones() {
    let disk = SimDisk::new();
    let log = open(&disk);
    log.append(2, entries(0, 1, 10), no_callback());
    for index in 0..200 {
        log.append(1, entries(index, 1, 1_000), no_callback());
        log.drive();
    }
    let files = || disk.list(Path::new("log")).unwrap().len();
    let before = files();
    log.purge(1, log_id(39), no_callback());
    for _ in 0..5 {
        log.set_shrinking(true);
        log.save_vote(3, Bytes::from_static(b"vote"), no_callback());
        log.drive();
    }
    assert!(files() < before, "{before} files");
    drop(log);
    let log = open(&disk);
    assert_eq!((all(&log, 1).len(), all(&log, 2)), (160, entries(0, 1, 10)));
}

#[test]
fn longest_entry_is_rewritten_beside_another_one_and_deferred_records() {
    let disk = SimDisk::new();
    let log = open(&disk);
    let longest = log.entry_bytes_max();
    let mut kept = entries(0, 1, log.eventual_entry_bytes_max());
    kept.extend(entries(1, 1, longest));
    log.append(2, kept.clone(), no_callback());
    for index in 0..40 {
        log.append(1, entries(index, 1, longest), no_callback());
        log.purge(1, log_id(index), no_callback());
        (0..50).for_each(|key| log.note(key, vec![7; 40].into()));
        if index % 10 == 9 {
            log.drive();
        }
    }
    assert!(log.shared.metrics.rewritten_bytes.get() > longest as u64);
    drop(log);
    assert_eq!(all(&open(&disk), 2), kept);
}

/// Returns a disk whose log has, in group 2, an entry that is longer than a segment of `options()`.
fn disk_with_long_entry() -> (SimDisk, Vec<Entry>) {
    let disk = SimDisk::new();
    let log = try_open_with(&disk, LogOptions { segment_bytes: 64 * 1024, ..options() }).unwrap();
    let kept = entries(0, 1, log.entry_bytes_max());
    assert!(kept[0].bytes.len() as u64 > options().segment_bytes);
    log.append(2, kept.clone(), no_callback());
    log.drive();
    (disk, kept)
}

#[test]
fn entry_of_a_larger_segment_is_rewritten_after_the_size_is_lowered() {
    let (disk, kept) = disk_with_long_entry();
    let (log, usual) = (open(&disk), open(&SimDisk::new()));
    assert!(log.segment_bytes() > usual.segment_bytes());
    assert_eq!(log.entry_bytes_max(), usual.entry_bytes_max());
    assert_eq!(log.eventual_entry_bytes_max(), usual.eventual_entry_bytes_max());
    for index in 0..100 {
        log.append(1, entries(index, 1, 4_800), no_callback());
        log.purge(1, log_id(index), no_callback());
        log.drive();
    }
    assert!(log.shared.metrics.rewritten_bytes.get() > kept[0].bytes.len() as u64);
    assert_eq!(all(&log, 2), kept);
    log.purge(2, log_id(0), no_callback());
    log.drive();
    drop(log);
    assert_eq!(open(&disk).segment_bytes(), options().segment_bytes);
}

#[test]
fn log_with_a_long_entry_opens_on_a_full_disk() {
    let (disk, kept) = disk_with_long_entry();
    disk.set_budget(Some(0));
    let log = open(&disk);
    log.append(1, entries(0, 1, 4_800), no_callback());
    log.drive();
    assert!(is_full(&log) && log.poisoned().is_none());
    drop(log);
    let log = open(&disk);
    assert_eq!((all(&log, 1), all(&log, 2)), (entries(0, 1, 4_800), kept));
}

#[test]
fn full_log_takes_a_deletion_only_if_it_fits_into_the_present_segment() {
    let disk = SimDisk::new();
    let log = open(&disk);
    assert!(!is_full(&log), "the disk has room");
    disk.set_budget(Some(0));
    log.append(1, entries(0, 2, 4_800), no_callback());
    log.drive();
    assert!(is_full(&log) && log.has_space(100));
    assert!(!log.has_space(6_000));
}

#[tokio::test(start_paused = true)]
async fn batch_without_a_segment_waits_for_space() {
    let disk = SimDisk::new();
    let (log, done) = (open(&disk), Arc::new(Mutex::new(Vec::new())));
    disk.set_budget(Some(0));
    for index in 0..40 {
        let done = Arc::clone(&done);
        log.append(
            1,
            entries(index, 1, 900),
            Box::new(move |it| done.lock().push(it.map(|()| index).unwrap())),
        );
        log.drive();
    }
    assert!(done.lock().len() < 20 && !log.has_space(0) && log.poisoned().is_none());
    disk.set_budget(None);
    tokio::time::advance(LOG_SPACE_RETRY).await;
    log.drive();
    assert_eq!(*done.lock(), Vec::from_iter(0..40));
    drop(log);
    disk.power_cut(1);
    assert_eq!(all(&open(&disk), 1), entries(0, 40, 900));
}
