//! Tests of lookups in a file.

use std::sync::Arc;

use super::*;
use crate::Disk;
use crate::checkpoint::{Applied, HISTORY, Writer};
use crate::disk::SimDisk;

fn table(rows: &[(Vec<u8>, Vec<u8>)]) -> Table {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    let applied = Applied { index: 1, metadata: Bytes::new() };
    let mut writer = Writer::create(&*disk, "file".into(), 1, applied).unwrap();
    for (key, value) in rows {
        writer.push(key, value).unwrap();
    }
    for number in 0..40u8 {
        writer.push_history(&[HISTORY, number], &[&[number; 90]]).unwrap();
    }
    writer.finish().unwrap();
    Table::open(&*disk, Path::new("file")).unwrap()
}

#[test]
fn lookup_is_exact_with_any_common_prefix() {
    let seed = 11;
    let mut rng = fastrand::Rng::with_seed(seed);
    for prefix in [&b""[..], b"\x10\0\0\0\0\0\0\0\x01user:", b"\x7f\xff"] {
        let mut keys: Vec<Vec<u8>> = (0..3000)
            .map(|_| {
                let tail = (0..rng.usize(0..14)).map(|_| rng.choice([0, 1, 7, 127]));
                prefix.iter().copied().chain(tail.flatten()).collect()
            })
            .collect();
        keys.sort();
        keys.dedup();
        // Every other key is written.
        let rows: Vec<_> = keys.iter().step_by(2).map(|k| (k.clone(), vec![7; 90])).collect();
        let table = table(&rows);
        assert!(table.blocks() > 3 && table.history_blocks().len() > 1);
        table.verify().unwrap();
        assert_eq!(table.header.footer.totals.rows, rows.len() as u64);
        for (number, key) in keys.iter().enumerate() {
            let found = table.get(key).unwrap().is_some();
            assert_eq!(found, number % 2 == 0, "seed {seed}, prefix {prefix:?}, key {key:?}");
        }
        for key in [&b""[..], b"\x10", b"\x11", b"\x7f\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"]
        {
            let expected = rows.iter().any(|(found, _)| found == key);
            assert_eq!(table.get(key).unwrap().is_some(), expected, "key {key:?}");
        }
    }
}

#[test]
fn history_is_stored_in_separate_blocks() {
    for rows in [vec![], vec![(b"k".to_vec(), b"v".to_vec())]] {
        let table = table(&rows);
        assert_eq!(table.blocks(), rows.len());
        assert_eq!(table.get(&[HISTORY, 3]).unwrap(), None);
        let history: Vec<_> =
            table.history_blocks().flat_map(|number| table.block(number).unwrap()).collect();
        assert_eq!(history.len(), 40);
        assert!(history.iter().all(|(key, _)| key[0] == HISTORY));
        table.verify().unwrap();
    }
}

#[test]
fn empty_table_and_oversized_row_are_read() {
    assert_eq!(table(&[]).get(b"k").unwrap(), None);
    let value = vec![3; CHECKPOINT_READ_BUFFER_BYTES_MAX * 2];
    let table = table(&[(b"k".to_vec(), value.clone())]);
    assert_eq!(table.get(b"k").unwrap().as_deref(), Some(&value[..]));
    assert_eq!(table.get(b"l").unwrap(), None);
}
