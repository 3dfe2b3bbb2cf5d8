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
fn longest_entry_is_rewritten_beside_another_one_and_deferred_records() {
    let disk = SimDisk::new();
    let log = open(&disk);
    let longest = log.entry_bytes_max();
    let mut kept = entries(0, 1, log.released_entry_bytes_max());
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
