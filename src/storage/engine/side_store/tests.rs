//! Tests of the side store on real files: restarts, the limit of its size, and damage.

use std::ops::Range;

use super::*;

fn rows(numbers: Range<u64>) -> SideRows {
    numbers.map(|n| (n.to_be_bytes().to_vec().into(), format!("{n:064}").into())).collect()
}

/// Saves the rows, however slow the machine is.
fn save(store: &SledSideStore, rows: &SideRows) {
    while let Err(error) = store.save(rows.clone()) {
        assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{error}");
        drop(store.open.lock());
    }
}

#[test]
fn files_stay_within_their_limit_and_keep_the_rows() {
    let root = tempfile::tempdir().unwrap();
    let store = SledSideStore::new(root.path().into());
    assert_eq!(store.load().unwrap(), rows(0..0));
    let (mut first, mut moves, mut bytes_before) = (0, 0, 0);
    while moves < 3 {
        first += 1_500;
        assert!(first < 150_000, "the rows never move");
        let before = directories(root.path());
        save(&store, &rows(first..first + 3_000));
        let has_moved = directories(root.path()) != before;
        let bytes = directory_bytes(root.path()).unwrap();
        let peak = bytes + if has_moved { bytes_before } else { 0 };
        assert!(peak <= SIDE_STORE_BYTES_MAX, "{peak} bytes");
        (moves, bytes_before) = (moves + u32::from(has_moved), bytes);
    }
    let (last, before) = (rows(first + 1..first + 3_001), directories(root.path()));
    save(&store, &last);
    assert_eq!(directories(root.path()), before, "a small change is written in place");
    drop(store);
    for _ in 0..2 {
        assert_eq!(SledSideStore::new(root.path().into()).load().unwrap(), last);
    }
}

#[test]
fn damaged_store_invents_no_row_and_works_again() {
    let damages: [fn(&mut Vec<u8>); 5] = [
        Vec::clear,
        |bytes| bytes.fill(0xa5),
        |bytes| bytes.truncate(3_000),
        |bytes| bytes[30] ^= 1,
        |bytes| bytes.iter_mut().skip(4_096).take(4_096).for_each(|byte| *byte = 0),
    ];
    for (file, damage) in ["db", "conf"].into_iter().flat_map(|it| damages.map(|one| (it, one))) {
        let (root, saved) = (tempfile::tempdir().unwrap(), rows(0..100));
        let store = || SledSideStore::new(root.path().into());
        save(&store(), &saved);
        let path = root.path().join("a").join(file);
        let mut bytes = fs::read(&path).unwrap();
        damage(&mut bytes);
        fs::write(path, bytes).unwrap();
        let left = store().load().unwrap_or_default();
        assert!(left.iter().all(|(key, value)| saved.get(key) == Some(value)));
        save(&store(), &rows(5..9));
        assert_eq!(store().load().unwrap(), rows(5..9));
    }
}

#[test]
fn panic_and_hang_become_errors() {
    let panicked = isolated::<()>(Duration::MAX, || panic!("planted"));
    assert_eq!(panicked.unwrap_err().to_string(), "sled panicked");
    let (_held, never) = sync_channel::<()>(0);
    let hung = isolated(Duration::ZERO, move || never.recv().map_err(io::Error::other));
    assert_eq!(hung.unwrap_err().kind(), io::ErrorKind::TimedOut);
    assert!(isolated(Duration::MAX, || Ok(SledSideStore::owns_this_thread())).unwrap());
}
