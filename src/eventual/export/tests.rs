//! The export format: a file reads back as it was written, and damage anywhere is detected.

use bytes::Bytes;

use super::RequestFilter;
use super::format::{
    COPY_VERSION, ExportFormatError, ExportHeader, ExportReader, ExportSection, ExportWriter,
    NamespaceOrigin,
};
use crate::shard::types::SnapshotPage;
use tetrarch_model::eventual::{
    Actor, CellChange, Content, DataType, Dot, Field, Hlc, Op, OpKind, Put, Removed, Vector,
    encode_op,
};

const A: Actor = Actor { node: 3, short_incarnation: 9, run: 1 };

fn op(counter: u64) -> Op {
    let removes = vec![Removed { dot: Dot { actor: A, counter: 1 }, seen: true }];
    let changes = vec![CellChange { field: Field::default(), removes, put: None }];
    let key = Bytes::from_static(b"key");
    let kind = OpKind::Write { key, changes, idempotency_key: None };
    Op { dot: Dot { actor: A, counter }, hlc: Hlc(7), kind }
}

fn header() -> ExportHeader {
    ExportHeader {
        namespace: "notes".to_owned(),
        origin: NamespaceOrigin::default(),
        data_type: DataType::Set,
        source: A,
        since: Vector::default(),
        vector: Vector([(A, 3)].into()),
        rows: None,
    }
}

fn copy() -> Vec<Bytes> {
    let head = header();
    let page = SnapshotPage {
        vector: head.vector.clone(),
        from: Bytes::from_static(b"\x10"),
        to: None,
        buckets: None,
        entries: Vec::new(),
        lost: Vec::new(),
    };
    let (mut writer, begin) = ExportWriter::begin(head);
    let ops = writer.ops(&[encode_op(&op(1)), encode_op(&op(2))]);
    let more = writer.ops(&[encode_op(&op(3))]);
    let page = writer.page(page);
    vec![begin, ops, more, page, writer.end()]
}

/// Reads a file in pieces of a length; returns the number of its sections.
fn read(bytes: &[u8], piece: usize) -> Result<usize, ExportFormatError> {
    let mut reader = ExportReader::new();
    let mut parts = 0;
    for piece in bytes.chunks(piece) {
        reader.push(piece);
        while let Some(part) = reader.next()? {
            parts += 1;
            if let ExportSection::Ops(ops) = part {
                assert!(ops.iter().all(|read| *read == op(read.dot.counter)));
            }
        }
    }
    reader.finish().map(|()| parts)
}

#[test]
fn export_round_trips_in_any_chunking() {
    let whole = copy().concat();
    for piece in 1..=whole.len() {
        assert_eq!(read(&whole, piece), Ok(5));
    }
}

#[test]
fn padding_after_the_start_is_skipped() {
    let whole = copy().concat();
    let (start, rest) = whole.split_at(super::NamespaceExport::START.len());
    let padded = [start, &[super::NamespaceExport::PADDING; 30], rest].concat();
    for piece in [1, 13, padded.len()] {
        assert_eq!(read(&padded, piece), Ok(5));
    }
}

#[test]
fn damage_anywhere_is_refused() {
    let whole = copy().concat();
    for at in 0..whole.len() {
        for bit in 0..8 {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << bit;
            assert!(read(&damaged, 64).is_err(), "bit {bit} of byte {at}");
        }
        assert!(read(&whole[..at], 64).is_err(), "cut at {at}");
    }
    assert!(read(&[&whole[..], b"x"].concat(), 64).is_err(), "something follows");
    assert!(read(&[&whole[..], &whole[..]].concat(), 64).is_err(), "it is there twice");
}

#[test]
fn missing_repeated_or_reordered_sections_fail() {
    let parts = copy();
    for at in 0..parts.len() {
        let mut missing = parts.clone();
        missing.remove(at);
        assert!(read(&missing.concat(), 64).is_err(), "part {at} is missing");
        let mut doubled = parts.clone();
        doubled.insert(at, parts[at].clone());
        assert!(read(&doubled.concat(), 64).is_err(), "part {at} is there twice");
    }
    let mut swapped = parts.clone();
    swapped.swap(1, 2);
    assert!(read(&swapped.concat(), 64).is_err(), "two parts are swapped");
}

#[test]
fn foreign_or_newer_export_is_reported() {
    assert_eq!(read(b"{\"key\":1}", 4), Err(ExportFormatError::Other));
    assert_eq!(read(b"", 4), Err(ExportFormatError::Cut));
    let mut later = copy().concat();
    later[7] = COPY_VERSION + 1;
    assert_eq!(read(&later, 4), Err(ExportFormatError::Version(COPY_VERSION + 1)));
    let mut long = copy().concat();
    // The highest byte that is no padding.
    long[8] = 0xfe;
    assert_eq!(read(&long, 4), Err(ExportFormatError::Broken("a section of it is too long")));
}

#[test]
fn check_counts_operations_beyond_the_header_and_needs_the_end() {
    let head = ExportHeader {
        namespace: "notes".to_owned(),
        origin: NamespaceOrigin::default(),
        data_type: DataType::Set,
        source: A,
        since: Vector::default(),
        vector: Vector([(A, 1)].into()),
        rows: None,
    };
    let (mut writer, begin) = ExportWriter::begin(head);
    let ops = writer.ops(&[encode_op(&op(1)), encode_op(&op(2))]);
    let pieces = [begin, ops, writer.end()];
    let check = |pieces: &[Bytes]| {
        let mut check = super::ExportCheck::default();
        pieces.iter().try_for_each(|piece| check.push(piece))?;
        check.finish().map(|contents| contents.vector)
    };
    assert_eq!(check(&pieces), Ok(Vector([(A, 2)].into())));
    assert_eq!(check(&pieces[..2]), Err(ExportFormatError::Cut));
}

#[test]
fn conversion_for_release_0_6_leaves_out_only_the_records() {
    let value = Bytes::from_static(b"v");
    let content = Content::ExpiringWithTtl { value, content_type: None, deadline_ms: 9, ttl_ms: 5 };
    let put = Some(Put { content, lineage: 1, write_count: 1 });
    let changes = vec![CellChange { put, ..CellChange::default() }];
    let kind = OpKind::Write { key: Bytes::from_static(b"key"), changes, idempotency_key: None };
    let ops = [encode_op(&Op { kind, ..op(1) })];
    let file = |has_requests: bool| {
        let (mut writer, begin) = ExportWriter::begin(header());
        let mut sections = vec![begin, writer.ops(&ops)];
        sections.extend(has_requests.then(|| writer.requests(Vec::new())));
        sections.push(writer.end());
        sections.concat()
    };
    assert_eq!(RequestFilter::default().push(&file(true)).unwrap(), file(false));
}
