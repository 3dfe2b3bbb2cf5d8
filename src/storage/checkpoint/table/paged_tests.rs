//! Tests of files whose index and filter do not fit into memory.

use std::sync::Arc;

use super::*;
use crate::OpenMode;
use crate::checkpoint::filter::KeyHash;
use crate::checkpoint::{CheckpointStore, Cursor, RowsFile};
use crate::disk::SimDisk;
use crate::window::Window;

const LONG_KEY_BYTES: usize = 4_000;

fn store(disk: &SimDisk, index_bytes_max: usize) -> CheckpointStore {
    CheckpointStore::with_limits(Arc::new(disk.clone()), 16, index_bytes_max)
}

/// Writes a base with the values of [`value_of`].
fn write(store: &CheckpointStore, keys: &[Bytes]) -> RowsFile {
    let applied = Applied { index: 1, metadata: Bytes::new() };
    let mut rows = keys.iter().map(|key| (key.clone(), Some(value_of(key))));
    store.write_rows((1, &applied), keys.len() as u64, true, &mut || Ok(rows.next())).unwrap()
}

/// Returns a value that is large for a few keys.
fn value_of(key: &[u8]) -> Bytes {
    let crc = crc32c::crc32c(key);
    crc.to_le_bytes().repeat(if crc.is_multiple_of(97) { 9_000 } else { 25 }).into()
}

/// Returns ascending long keys that differ only in four bytes at a position.
fn long_keys(count: u32, position: usize) -> Vec<Bytes> {
    let key = |number: u32| {
        let mut key = vec![b'k'; LONG_KEY_BYTES];
        key[position..position + 4].copy_from_slice(&number.to_be_bytes());
        key.into()
    };
    (0..count).map(key).collect()
}

/// Returns ascending keys of which many are prefixes of others, also beyond the length of a separator.
fn random_keys(rng: &mut fastrand::Rng, count: usize) -> Vec<Bytes> {
    let mut key = || {
        let prefix = vec![1; rng.choice([0, 9, 90, 96, 300, 1_500]).unwrap()];
        prefix.into_iter().chain((0..rng.usize(..12)).map(|_| rng.u8(..3))).collect()
    };
    let keys: std::collections::BTreeSet<Bytes> = (0..count).map(|_| key()).collect();
    keys.into_iter().collect()
}

fn scan(file: &RowsFile, window: &Window) -> Vec<Bytes> {
    let mut cursor = Cursor::new(std::slice::from_ref(file), window).unwrap();
    let rows = std::iter::from_fn(|| cursor.next_row().unwrap());
    rows.inspect(|(key, value)| assert_eq!(*value, value_of(key))).map(|(key, _)| key).collect()
}

#[test]
fn reads_are_exact_with_any_budget() {
    let mut rng = fastrand::Rng::with_seed(3);
    for (budget, has_long_blocks) in
        [(0, false), (16 << 10, true), (32 << 20, false), (32 << 20, true)]
    {
        let store = store(&SimDisk::new(), budget);
        if has_long_blocks {
            store.allow_long_blocks();
        }
        let keys = random_keys(&mut rng, 2_000);
        let written: Vec<Bytes> = keys.iter().skip(1).step_by(2).cloned().collect();
        let file = write(&store, &written);
        file.table.verify().unwrap();
        for (number, key) in keys.iter().enumerate() {
            let expected = (number % 2 == 1).then(|| value_of(key));
            assert!(expected.is_none() || file.may_have(KeyHash::of(key)));
            assert_eq!(file.table.get(key).unwrap(), expected, "budget {budget}, key {number}");
        }
        let absent = keys.iter().step_by(2).filter(|key| !file.may_have(KeyHash::of(key)));
        assert!(absent.count() > written.len() * 9 / 10, "budget {budget}");
        assert_eq!(scan(&file, &Window::all()), written);
        for pair in keys.as_chunks::<37>().0 {
            let (from, to) = (pair[0].clone(), Some(pair[36].clone()));
            let window = Window { from, to, reverse: rng.bool() };
            let mut expected = written.clone();
            expected.retain(|key| window.contains(key));
            if window.reverse {
                expected.reverse();
            }
            assert_eq!(scan(&file, &window), expected, "budget {budget}");
        }
    }
}

#[test]
fn long_keys_stay_within_the_budget_wherever_they_differ() {
    let budget = 512 << 10;
    for position in [0, LONG_KEY_BYTES / 2, LONG_KEY_BYTES - 4] {
        let store = store(&SimDisk::new(), budget);
        let keys = long_keys(600, position);
        let file = write(&store, &keys);
        assert!(file.table.bytes() - file.table.rows_end() > 4 * budget as u64);
        for key in keys.iter().step_by(7) {
            assert_eq!(file.table.get(key).unwrap(), Some(value_of(key)));
        }
        let used = store.block_index_bytes();
        assert!((1..budget as u64).contains(&used), "{used} bytes");
        assert_eq!(store.disk().list(Path::new("checkpoints/g1")).unwrap().len(), 1);
        drop(file);
        assert_eq!((store.block_index_bytes(), store.filter_bytes()), (0, 0));
    }
}

#[test]
fn index_of_long_keys_takes_memory_only_where_it_is_used() {
    let store = store(&SimDisk::new(), 32 << 20);
    let keys = long_keys(600, 0);
    let file = write(&store, &keys);
    let unused = store.block_index_bytes();
    assert!(unused < 600 * LONG_KEY_BYTES as u64 / 20, "{unused} bytes");
    assert_eq!(file.table.get(&keys[300]).unwrap(), Some(value_of(&keys[300])));
    assert!(store.block_index_bytes() > unused);
}

#[test]
fn long_blocks_shorten_the_file_and_have_their_own_version() {
    let (disk, keys) = (SimDisk::new(), long_keys(200, LONG_KEY_BYTES - 4));
    let store = store(&disk, 1 << 20);
    let version_and_percent = |file: RowsFile| {
        let start = reader::read_exactly(&*file.table.source.file, file.path(), 0, 9).unwrap();
        (start[8], 100 * file.table.bytes() / file.table.totals().bytes)
    };
    let before = version_and_percent(write(&store, &keys));
    assert!(matches!(before, (2, 170..)), "{before:?}");
    store.allow_long_blocks();
    let after = version_and_percent(write(&store, &keys));
    assert!(matches!(after, (3, ..120)), "{after:?}");
}

#[test]
fn pages_move_into_the_space_of_a_closed_file() {
    let store = store(&SimDisk::new(), 512 << 10);
    let keys = long_keys(120, 0);
    let (first, second) = (write(&store, &keys), write(&store, &keys));
    let before = second.table.index_bytes();
    drop(first);
    second.table.verify().unwrap();
    assert!(second.table.index_bytes() > 10 * before, "{before} bytes before");
}

#[test]
fn page_that_changes_after_the_open_is_reported() {
    let (disk, keys) = (SimDisk::new(), long_keys(20, 0));
    let file = write(&store(&disk, 0), &keys);
    let stored = disk.open(file.path(), OpenMode::ReadWrite).unwrap();
    let damaged = usize::try_from(file.table.bytes() - file.table.rows_end()).unwrap();
    stored.write_at(file.table.rows_end(), &vec![0; damaged]).unwrap();
    assert!(file.may_have(KeyHash::of(&keys[5])), "a damaged filter excludes no key");
    assert!(matches!(file.table.get(&keys[5]), Err(StorageError::Corrupt { .. })));
}

#[test]
fn large_filter_is_written_and_verified_in_pieces() {
    let disk = SimDisk::new();
    let (store, applied) = (store(&disk, 64 << 10), Applied { index: 1, metadata: Bytes::new() });
    let keys = long_keys(20, 0);
    let mut rows = keys.iter().map(|key| (key.clone(), None));
    let file = store.write_rows((1, &applied), 500_000, false, &mut || Ok(rows.next())).unwrap();
    assert!(file.table.history_bytes() > 2 * CHECKPOINT_WRITE_BYTES as u64);
    assert!(store.filter_bytes() <= 128 << 10);
    assert!(keys.iter().all(|key| file.may_have(KeyHash::of(key))));
    file.table.verify().unwrap();
    let stored = disk.open(file.path(), OpenMode::ReadWrite).unwrap();
    stored.write_at(file.table.rows_end() + 600_000, &[0xff]).unwrap();
    assert!(matches!(file.table.verify(), Err(StorageError::Corrupt { .. })));
}
