//! Tests of the batch numbers that a log reports while its batches are provisional.

use std::path::Path;
use std::sync::Arc;

use super::super::OfflineLog;
use super::super::format::SegmentHeader;
use super::damage::segment;
use super::{SimDisk, entries, log_id, no_callback, open, open_without_marks, options};
use crate::{Disk, OpenMode};

#[test]
fn provisional_batches_raise_no_reported_number() {
    let disk = SimDisk::new();
    let log = open(&disk);
    log.append(1, entries(0, 1, 900), no_callback());
    log.drive();
    drop(log);
    for start in 0..4 {
        let log = open(&disk);
        log.set_provisional(true);
        for index in 1 + 30 * start..=30 * (start + 1) {
            log.append(1, entries(index, 1, 900), no_callback());
            log.purge(1, log_id(index - 1), no_callback());
            log.drive();
        }
        assert_eq!((log.recovered_lsn(), log.flushed_lsn()), (1, 1));
        disk.power_cut(start);
    }
    assert!(!disk.exists(&segment(1)).unwrap(), "the reported batch is gone");
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    assert_eq!(OfflineLog::open(&shared, Path::new("log")).unwrap().lsn(), 1);

    let log = open(&disk);
    assert_eq!(log.state(1).last_index, Some(120), "they are durable");
    log.set_provisional(true);
    log.append(1, entries(121, 1, 10), no_callback());
    log.set_provisional(false);
    log.drive();
    assert_eq!((log.recovered_lsn(), log.flushed_lsn()), (1, 122));
    disk.power_cut(9);
    assert_eq!(open(&disk).recovered_lsn(), 122);
}

#[test]
fn header_of_an_earlier_release_reports_all_batches() {
    let header =
        SegmentHeader { version: 1, seq: 4, salt: 9, first_lsn: 70, floor: 4, reported_lsn: 5 };
    let mut bytes = header.encode();
    assert_eq!(SegmentHeader::decode(&bytes), Some(header));
    bytes[44..].fill(0);
    assert_eq!(SegmentHeader::decode(&bytes), Some(SegmentHeader { reported_lsn: 69, ..header }));
}

#[test]
fn log_has_the_released_format_until_marks_are_allowed() {
    let disk = SimDisk::new();
    let log = open_without_marks(&disk, options()).unwrap();
    log.set_provisional(true);
    log.append(1, entries(0, 1, 10), no_callback());
    log.drive();
    let mut bytes = [0; 520];
    disk.open(&segment(1), OpenMode::Read).unwrap().read_at(0, &mut bytes).unwrap();
    assert!(bytes[44..512].iter().chain(&bytes[517..]).all(|byte| *byte == 0));
    assert_eq!(disk.open(Path::new("log.used"), OpenMode::Read).unwrap().len().unwrap(), 0);
}
