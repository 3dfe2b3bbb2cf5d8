//! Tests of what is found in damaged checkpoints.

use super::*;
use crate::OpenMode;
use crate::checkpoint::{FileKind, Table, Writer};
use crate::disk::SimDisk;

type Rows = Vec<(Bytes, Bytes)>;

fn rows() -> Rows {
    let row = |n: u32| ([&[0x10][..], &n.to_be_bytes()].concat().into(), vec![7; 200].into());
    (0..100).map(row).collect()
}

/// Returns the bytes of a checkpoint. Format 1 has no history.
fn checkpoint(rows: &Rows, version: u8) -> Vec<u8> {
    let disk = SimDisk::new();
    let applied = Applied { index: 9, metadata: Bytes::from_static(b"mark") };
    let header = format::encode_header(version, 3, &applied).len();
    let mut writer = Writer::create(&disk, "file".into(), 3, applied).unwrap();
    for (key, value) in rows {
        writer.push(key, value).unwrap();
    }
    if version > 1 {
        writer.push_history(&[HISTORY], &[&[0; 8]]).unwrap();
    }
    let len = disk.open(&writer.finish().unwrap().path, OpenMode::Read).unwrap().len().unwrap();
    let mut bytes = vec![0; usize::try_from(len).unwrap()];
    disk.open(Path::new("file"), OpenMode::Read).unwrap().read_at(0, &mut bytes).unwrap();
    bytes[8] = version;
    let crc = crc32c::crc32c(&bytes[..header - 4]);
    bytes[header - 4..header].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn salvaged(bytes: &[u8]) -> Option<SalvagedCheckpoint> {
    let disk = SimDisk::new();
    disk.open(Path::new("file"), OpenMode::Create).unwrap().write_at(0, bytes).unwrap();
    let file = ExaminedCheckpoint {
        group: 3,
        kind: FileKind::Whole,
        index: 9,
        path: "file".into(),
        bytes: 0,
        damage: None,
        needs_vectors: false,
    };
    salvage(&disk, &file, Bytes::from_static(b"mark"))
}

/// Checks that exactly the rows outside of the lost ranges are found; returns how many are missing.
fn missing(rows: &Rows, bytes: &[u8]) -> usize {
    let SalvagedCheckpoint { file, lost, .. } = salvaged(bytes).unwrap();
    let table = Table::of(file, Path::new("file")).unwrap();
    table.verify().unwrap();
    assert_eq!(table.applied(), &Applied { index: 9, metadata: Bytes::from_static(b"mark") });
    let found: Rows = (0..table.blocks()).flat_map(|at| table.block(at).unwrap()).collect();
    let is_kept = |(key, _): &&(Bytes, Bytes)| !lost.iter().any(|range| range.contains(key));
    assert_eq!(found, rows.iter().filter(is_kept).cloned().collect::<Rows>(), "{lost:?}");
    rows.len() - found.len()
}

/// The rows of a block.
const BLOCK_ROWS: usize = 9;

#[test]
fn a_changed_byte_costs_at_most_its_block() {
    let rows = rows();
    for version in [1, 2] {
        let whole = checkpoint(&rows, version);
        let end = whole.len();
        let index = end - FOOTER_BYTES - 12 * 17 - usize::from(version - 1) * 13;
        for at in (0..60).chain((60..index).step_by(211)).chain((index - 40..end).step_by(3)) {
            let mut bytes = whole.clone();
            bytes[at] ^= 0x10;
            let most = if (37..index).contains(&at) { BLOCK_ROWS } else { 0 };
            assert!(missing(&rows, &bytes) <= most, "format {version}, byte {at}");
        }
    }
}

#[test]
fn blocks_are_found_without_header_and_footer() {
    let rows = rows();
    for version in [1, 2] {
        let mut bytes = checkpoint(&rows, version);
        let end = bytes.len();
        for zeros in [0..512, 9_000..13_000, end - 20..end] {
            bytes[zeros].fill(0);
        }
        assert_eq!(missing(&rows, &bytes), 4 * BLOCK_ROWS, "format {version}");
    }
}

#[test]
fn any_damage_leaves_only_rows_of_named_ranges_out() {
    let (rows, mut rng) = (rows(), fastrand::Rng::with_seed(5));
    for round in 0..150 {
        let mut bytes = checkpoint(&rows, rng.u8(1..=2));
        for _ in 0..rng.usize(1..5) {
            let at = rng.usize(9..bytes.len());
            let end = bytes.len().min(at + rng.usize(1..3_000));
            bytes[at..end].fill(rng.choice([0, 0xff, 1]).unwrap());
        }
        if round % 3 == 0 {
            bytes.truncate(rng.usize(0..bytes.len()));
        }
        missing(&rows, &bytes);
    }
}

#[test]
fn a_checkpoint_in_a_value_is_not_taken_for_blocks() {
    let inner = checkpoint(&rows(), 2);
    let rows: Rows = vec![(vec![1].into(), inner.into()), (vec![0x20].into(), vec![1; 9].into())];
    let mut bytes = checkpoint(&rows, 2);
    let end = bytes.len();
    bytes[37..45].fill(0);
    bytes[end - 1] = 0;
    assert_eq!(missing(&rows, &bytes), 1);
}

#[test]
fn a_checkpoint_of_a_later_release_is_not_read() {
    assert!(salvaged(&checkpoint(&rows(), VERSION + 1)).is_none());
}
