//! Incremental checkpoints: what they write, when they are merged, a full disk, and damage.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::crash::{at_round, check, open, prepare, prepare_increments, round, whole};
use super::fixture::{Fixture, flush_all, merge, put, send, transfer, value_of};
use crate::budget::DiskPressure;
use crate::checkpoint::{RowPart, RowReader, RowStream};
use crate::disk::SimDisk;
use crate::limits::{GARBAGE_CHECK_EVERY, MERGE_FILES, MERGE_SPACE_RETRY};
use crate::state::{State, StateMetrics, StateOptions};
use crate::{Disk, OpenMode, StorageError};
use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::Metrics;

pub(super) fn open_with(disk: &SimDisk, options: StateOptions) -> Result<State, StorageError> {
    let metrics = StateMetrics::new(&Metrics::default());
    State::open(Arc::new(disk.clone()), None, options, &Env::tokio(), metrics, &|_| {})
}

pub(super) fn incremental(disk: &SimDisk) -> State {
    let state = open(disk);
    state.allow_current_formats();
    state
}

/// Writes or removes keys of group 1.
pub(super) fn write(state: &State, keys: impl Iterator<Item = u64>, bytes: Option<usize>) {
    let value = bytes.map(|bytes| "v".repeat(bytes));
    for key in keys {
        put(state, 1, state.applied_index(1) + 1, &format!("key {key:06}"), value.as_deref());
    }
}

fn written(state: &State) -> u64 {
    let metrics = &state.0.inner.metrics;
    metrics.checkpoint_written_bytes.get() + metrics.merge_written_bytes.get()
}

pub(super) fn flip(disk: &SimDisk, path: &Path, at: impl Fn(u64) -> u64) {
    let file = disk.open(path, OpenMode::ReadWrite).unwrap();
    let (at, mut byte) = (at(file.len().unwrap()), [0]);
    file.read_at(at, &mut byte).unwrap();
    file.write_at(at, &[!byte[0]]).unwrap();
}

#[tokio::test(start_paused = true)]
async fn bytes_written_do_not_grow_with_the_data() {
    let mut costs = Vec::new();
    for keys in [200, 2_000] {
        let (state, mut rng) = (incremental(&SimDisk::new()), fastrand::Rng::with_seed(1));
        write(&state, 0..keys, Some(4_000));
        state.checkpoint(1).unwrap();
        let before = written(&state);
        for _ in 0..2 * keys / 50 {
            write(&state, (0..50).map(|_| rng.u64(..keys)), Some(4_000));
            state.checkpoint(1).unwrap();
            tokio::time::advance(GARBAGE_CHECK_EVERY).await;
            state.compact().unwrap();
            assert!(state.stats().rows_files <= 2 * MERGE_FILES as u64);
            assert!(state.stats().checkpoint_bytes < 3 * keys * 4_000);
        }
        costs.push((written(&state) - before) * 10 / (2 * keys * 4_000));
    }
    assert!(costs.iter().all(|tenths| *tenths <= 30), "tenths of a byte for each byte: {costs:?}");
}

#[tokio::test(start_paused = true)]
async fn removed_and_shortened_rows_free_their_space() {
    for (is_incremental, left) in [(false, None), (true, None), (true, Some(10))] {
        let state =
            if is_incremental { incremental(&SimDisk::new()) } else { open(&SimDisk::new()) };
        // Many small rows must not hide the few large ones.
        write(&state, 100..1_100, Some(10));
        write(&state, 0..20, Some(50_000));
        let full = state.checkpoint(1).unwrap().bytes();
        state.compact().unwrap();
        assert_eq!(written(&state), full, "rows that are needed are not written again");
        write(&state, 0..20, left);
        tokio::time::advance(GARBAGE_CHECK_EVERY).await;
        state.compact().unwrap();
        assert!(state.stats().checkpoint_bytes < full / 10, "{:?}", state.stats());
        assert_eq!(value_of(&state, 1, "key 000007").map(|value| value.len()), left);
    }
}

#[tokio::test(start_paused = true)]
async fn merge_without_space_is_made_later() {
    let disk = SimDisk::new();
    let state = incremental(&disk);
    for number in 1..=MERGE_FILES as u64 {
        round(&state, 1, number);
        state.checkpoint(1).unwrap();
    }
    disk.set_budget(Some(1_000));
    state.compact().unwrap();
    assert_eq!(state.stats().rows_files, MERGE_FILES as u64);
    disk.set_budget(None);
    tokio::time::advance(MERGE_SPACE_RETRY).await;
    state.compact().unwrap();
    assert_eq!((state.stats().rows_files, whole(&state, 1)), (1, at_round(MERGE_FILES as u64)));
}

#[tokio::test(start_paused = true)]
async fn base_without_space_is_written_as_soon_as_it_fits() {
    let disk = SimDisk::new();
    let state = incremental(&disk);
    write(&state, 0..20, Some(50_000));
    state.checkpoint(1).unwrap();
    write(&state, 0..15, None);
    for (budget, waits) in [(100_000, true), (1_000_000, false)] {
        disk.set_budget(Some(budget));
        state.compact().unwrap();
        let has_garbage = state.stats().checkpoint_bytes > 300_000;
        assert_eq!((state.0.inner.pressure() > DiskPressure::None, has_garbage), (waits, waits));
    }
}

#[test]
fn disk_that_fills_during_a_merge_or_increment_loses_nothing() {
    let mut refused = 0;
    for free_space in (0..26_000).step_by(1_700) {
        let disk = SimDisk::new();
        let state = prepare_increments(&disk);
        disk.set_budget(Some(free_space));
        if let Err(error) = merge(&state, 1, (0, 3)) {
            assert!(error.is_refused_write(), "{error}");
            refused += 1;
        }
        let durable = match state.checkpoint(1) {
            Ok(_) => at_round(4),
            Err(StorageError::NoSpace { .. }) => at_round(3),
            Err(error) => panic!("{error}"),
        };
        assert_eq!(whole(&state, 1), at_round(4));
        round(&state, 1, 5);
        drop(state);
        disk.power_cut(free_space);
        check(&disk, &[&durable], &format!("room for {free_space} bytes"));
    }
    assert!((3..16).contains(&refused), "{refused} merges were refused");
}

#[test]
fn rows_without_space_stay_in_memory_up_to_its_limit() {
    for is_incremental in [false, true] {
        let disk = SimDisk::new();
        let options = StateOptions {
            memtable_bytes: 100_000,
            memtable_bytes_max: 400_000,
            ..Default::default()
        };
        let state = open_with(&disk, options).unwrap();
        if is_incremental {
            state.allow_current_formats();
        }
        let status = || (state.0.inner.pressure(), state.stats().index_rows);
        disk.set_budget(Some(50_000));
        write(&state, 0..15, Some(10_000));
        assert_eq!(status(), (DiskPressure::Full, 0));
        write(&state, 0..8, None);
        state.compact().unwrap();
        assert_eq!(status(), (DiskPressure::Full, 0), "new writes would take the room");
        write(&state, 8..15, None);
        state.compact().unwrap();
        assert_eq!(status(), (DiskPressure::None, 0), "no flush is needed for that");
        write(&state, 0..35, Some(10_000));
        assert_eq!(status(), (DiskPressure::Exhausted, 0));
        write(&state, 35..40, Some(10_000));
        assert_eq!(status().1, 40, "an apply must not wait for ever");
        write(&state, 0..15, Some(10_000));
        disk.set_budget(None);
        state.compact().unwrap();
        assert_eq!((status().0, state.stats().memtable_bytes), (DiskPressure::None, 0));
    }
}

#[test]
fn files_are_whole_checkpoints_until_increments_are_allowed() {
    let disk = SimDisk::new();
    let state = prepare(&disk);
    state.checkpoint(1).unwrap();
    state.allow_current_formats();
    put(&state, 0, 1, "catalog", Some("1"));
    state.checkpoint(0).unwrap();
    for dir in ["checkpoints/g0", "checkpoints/g1"] {
        let names = disk.list(Path::new(dir)).unwrap();
        assert!(matches!(&names[..], [name] if name.extension().unwrap() == "ckpt"), "{names:?}");
    }
}

#[test]
fn rows_of_one_moment_need_no_disk_space() {
    let disk = SimDisk::new();
    let state = open_with(&disk, StateOptions::default()).unwrap();
    state.allow_current_formats();
    write(&state, 3..12, Some(100));
    state.checkpoint(1).unwrap();
    disk.set_budget(Some(0));
    for (keys, bytes) in [(0..5, Some(200)), (7..9, None), (11..14, Some(300)), (13..15, None)] {
        write(&state, keys, bytes);
    }
    let all = std::ops::Bound::Unbounded;
    let (expected, rows) = (state.scan(1, all, all, 99).unwrap().0, state.rows_of_now(1).unwrap());
    write(&state, 0..15, None);
    assert_eq!(expected.len(), 11);
    for (at, (key, value)) in expected.iter().enumerate() {
        assert_eq!(rows.get(key).unwrap().as_ref(), Some(value));
        let page = |range| rows.page(&range, 99, usize::MAX).unwrap().0;
        assert_eq!(page(Bytes::new()..key.clone()), expected[..at]);
        assert_eq!(page(key.clone().."~".into()), expected[at..]);
    }
}

#[tokio::test(start_paused = true)]
async fn reserve_has_space_to_compact_after_a_small_deletion() {
    let disk = SimDisk::new();
    let state =
        open_with(&disk, StateOptions { memtable_bytes: 1 << 20, ..Default::default() }).unwrap();
    state.allow_current_formats();
    disk.set_capacity(Some(8 << 20));
    let mut keys = 0;
    while state.0.inner.pressure() < DiskPressure::Full {
        write(&state, keys..keys + 1, Some(20_000));
        keys += 1;
    }
    state.checkpoint(1).unwrap();
    let full = disk.used_bytes();
    write(&state, 0..keys / 4, None);
    state.compact().unwrap();
    assert!(disk.used_bytes() < full / 5 * 4, "{} of {full}", disk.used_bytes());
    assert!(state.0.inner.pressure() < DiskPressure::Full);
}

#[test]
fn backup_gets_the_merged_rows() {
    let state = prepare_increments(&SimDisk::new());
    let (mut stream, mut reader) =
        (RowStream::open(&state.rows_of_now(1).unwrap()).unwrap(), RowReader::default());
    while let Some(bytes) = stream.next(3_000).unwrap() {
        reader.push(&bytes);
    }
    let parts: Vec<_> = std::iter::from_fn(|| reader.part().unwrap()).collect();
    assert!(matches!(parts.last(), Some(RowPart::End(_))));
    let rows = parts
        .into_iter()
        .flat_map(|part| if let RowPart::Rows(rows) = part { rows } else { Vec::new() });
    assert!(rows.eq(at_round(4).1));
}

#[test]
fn damaged_or_cut_transfer_is_refused_and_leaves_no_file() {
    let checkpoint = prepare_increments(&SimDisk::new()).checkpoint(1).unwrap();
    let mut reader = checkpoint.open().unwrap();
    let bytes: Vec<u8> =
        std::iter::from_fn(|| reader.read(usize::MAX).unwrap()).flatten().collect();
    let (disk, mut rng) = (SimDisk::new(), fastrand::Rng::with_seed(2));
    let state = open(&disk);
    for number in 0..150 {
        let (mut sent, at) =
            (bytes.clone(), rng.usize(..if number < 50 { 200 } else { bytes.len() }));
        match number % 3 {
            0 => sent.truncate(at),
            1 => sent[at] ^= 1 << rng.u8(..8),
            _ => sent.insert(at, 7),
        }
        let mut receiver = state.receive(1).unwrap();
        let received = sent.chunks(rng.usize(5..9_000)).try_for_each(|chunk| receiver.write(chunk));
        received.and_then(|()| receiver.finish()).unwrap_err();
        assert_eq!(disk.list(Path::new("checkpoints/g1")).unwrap(), Vec::<&Path>::new());
    }
    transfer(&checkpoint, state.receive(2).unwrap()).unwrap_err();
}

#[test]
fn damaged_or_missing_file_is_noticed_and_replaced() {
    let sound = prepare_increments(&SimDisk::new()).checkpoint(1).unwrap();
    for number in 0..6 {
        let disk = SimDisk::new();
        let state = prepare_increments(&disk);
        let path = state.current_checkpoint(1).unwrap().parts().rows[number % 3].path().to_owned();
        if number < 3 {
            flip(&disk, &path, |len| len / 2);
            let scanned =
                state.scan(1, std::ops::Bound::Unbounded, std::ops::Bound::Unbounded, 999);
            assert!(
                matches!(scanned, Err(StorageError::Corrupt { path: named, .. }) if named == path)
            );
        } else {
            disk.remove(&path).unwrap();
        }
        drop(state);
        open_with(&disk, StateOptions::default()).unwrap_err();
        let names = disk.list(Path::new("checkpoints/g1")).unwrap();
        let state =
            open_with(&disk, StateOptions { opens_without_damaged: true, ..Default::default() })
                .unwrap();
        assert!(state.damaged()[&1].contains(path.to_str().unwrap()) && state.applied(1).is_none());
        assert_eq!(
            disk.list(Path::new("checkpoints/g1")).unwrap(),
            names,
            "a recovery may need them"
        );
        send(&sound, &state);
        assert!(state.damaged().is_empty());
        drop(state);
        check(&disk, &[&at_round(4)], "replaced");
    }
}

#[test]
fn files_stay_if_their_manifest_is_missing() {
    let disk = SimDisk::new();
    drop(prepare_increments(&disk));
    disk.remove(Path::new("checkpoints/g1/manifest")).unwrap();
    let state = open(&disk);
    assert_eq!(disk.list(Path::new("checkpoints/g1")).unwrap().len(), 3);
    state.drop_group(1).unwrap();
    assert!(!state.has_data(1) && disk.list(Path::new("checkpoints/g1")).unwrap().is_empty());
}

#[test]
fn empty_working_index_gives_its_space_back() {
    let fixture = Fixture::on_sled();
    let state = fixture.open();
    write(&state, 0..40, Some(500_000));
    flush_all(&state);
    let engine = &state.0.inner.engine;
    engine.flush().unwrap();
    engine.shrink().unwrap();
    let used = engine.disk_bytes();
    assert_eq!(value_of(&state, 1, "key 000003").map(|value| value.len()), Some(500_000));
    state.checkpoint(1).unwrap();
    engine.shrink().unwrap();
    assert!(engine.disk_bytes() < used / 10, "{} of {used} bytes", engine.disk_bytes());
    write(&state, 3..4, Some(1));
    state.close().unwrap();
    drop(state);
    assert_eq!(value_of(&fixture.open(), 1, "key 000003"), Some(Bytes::from("v")));
}
