//! Tests with files as editors and spreadsheets save them, and as `kv export` writes them.

use std::io::{Write, pipe};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use proptest::prelude::*;

use super::super::record_end::RecordEnd;
use super::super::records::{Record, record_json};
use super::*;

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Imports a file and returns its keys and values, or the text of the error.
fn import(bytes: &[u8], format: Format, header: Option<bool>) -> Result<Pairs, String> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    import_from(file.path(), format, header)
}

fn import_from(path: &Path, format: Format, header: Option<bool>) -> Result<Pairs, String> {
    let input = RereadableInput::open(path, RecordEnd::Line).unwrap();
    let dialect = survey(&input, format, header).map_err(|refusal| refusal.to_string())?;
    let text = input.text().unwrap();
    let pair = |record: Record| (record.key.to_vec(), record.value.to_vec());
    let records = Records::new(text, format, dialect);
    records.map(|r| r.map(pair).map_err(|bad| format!("malformed: {}", bad.reason))).collect()
}

/// Imports from a pipe, into which each piece is written when the previous one has been read.
fn import_piped(pieces: &[&[u8]], format: Format) -> Result<Pairs, String> {
    let (reader, mut writer) = pipe().unwrap();
    let is_done = AtomicBool::new(false);
    let is_taken = |writer: &_| rustix::io::ioctl_fionread(writer).unwrap() == 0;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for piece in pieces {
                writer.write_all(piece).unwrap();
                while !is_taken(&writer) && !is_done.load(Ordering::Relaxed) {
                    std::thread::yield_now();
                }
            }
            drop(writer);
        });
        let path = format!("/dev/fd/{}", reader.as_raw_fd());
        let seen = import_from(Path::new(&path), format, None);
        is_done.store(true, Ordering::Relaxed);
        seen
    })
}

fn pairs(pairs: &[(&str, &str)]) -> Pairs {
    pairs.iter().map(|(key, value)| (key.as_bytes().to_vec(), value.as_bytes().to_vec())).collect()
}

/// Returns a text in every encoding and with every line end that editors use.
fn saved(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let wide = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect()
    };
    vec![
        ("as it is", text.into()),
        ("a byte-order mark", format!("\u{feff}{text}").into()),
        ("UTF-16 of Windows", wide(u16::to_le_bytes)),
        ("UTF-16 of others", wide(u16::to_be_bytes)),
        ("CRLF", text.replace('\n', "\r\n").into()),
        ("CR", text.replace('\n', "\r").into()),
        ("CRLF behind a byte-order mark", format!("\u{feff}{}", text.replace('\n', "\r\n")).into()),
        ("an empty line at the end", format!("{text}\n").into()),
        ("no line end at the end", text.trim_end().into()),
    ]
}

#[test]
fn file_reads_the_same_in_every_encoding() {
    let stanzas = "Package: a\nVersion: 1\n é\n\nPackage: b\nVersion: 2\n";
    let stanza_pairs =
        pairs(&[("a/1", "Package: a\nVersion: 1\n é\n"), ("b/2", "Package: b\nVersion: 2\n")]);
    for (format, text, right) in [
        (Format::Tsv, "a\t1\né\t{\"x\":1}\n", pairs(&[("a", "1"), ("é", "{\"x\":1}")])),
        (Format::Tsv, "\"a\"\t\"1\"\n\"é\"\t\"\"\"x\"\"\"\n", pairs(&[("a", "1"), ("é", "\"x\"")])),
        (
            Format::Ndjson,
            "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"é\",\"value\":\"2\"}\n",
            pairs(&[("a", "1"), ("é", "2")]),
        ),
        (Format::Deb822, stanzas, stanza_pairs),
    ] {
        for (how, bytes) in saved(text) {
            let mut seen =
                import(&bytes, format, None).unwrap_or_else(|why| panic!("{how}: {why}"));
            if how.starts_with("no line end") && format == Format::Deb822 {
                seen.last_mut().unwrap().1.push(b'\n');
            }
            assert_eq!(seen, right, "{format:?}, {how}");
        }
    }
}

#[test]
fn titles_and_headers_never_become_keys_in_silence() {
    let one = Ok(pairs(&[("a", "1")]));
    for text in ["key \tvalue \na\t1\n", "key\tvalue\t\na\t1\n", "key\tvalue\na\t1\nKey\tValue\n"] {
        assert_eq!(import(text.as_bytes(), Format::Tsv, None), one, "{text:?}");
    }
    assert_eq!(import(b"key\tvalue\n", Format::Tsv, None), Ok(Vec::new()));
    let titled = b"Prices\t\nkey\tvalue\na\t1\n";
    assert!(import(titled, Format::Tsv, None).unwrap_err().contains("title"));
    assert_eq!(import(titled, Format::Tsv, Some(true)), one);
    assert_eq!(import(titled, Format::Tsv, Some(false)).unwrap().len(), 3);
    let mut records =
        Records::new(&b"Prices\t\na\t1\nkey\tvalue\n"[..], Format::Tsv, Dialect::default());
    assert_eq!((records.by_ref().count(), records.omissions.take_notes().len()), (3, 2));
}

#[test]
fn deadline_in_seconds_is_malformed() {
    for at in [0, 1_798_092_900] {
        let text = format!(r#"{{"key":"a","value":"1","expires_at_ms":{at}}}"#);
        let record = Records::raw(text.as_bytes(), Format::Ndjson).next().unwrap().unwrap();
        assert!(record.expiry_error.unwrap().contains("not seconds"));
    }
}

#[test]
fn pipe_reads_like_a_file_in_any_chunks() {
    let quoted = "\"k\"\t\"v\"\n".repeat(6000);
    let cases: [(Format, &[&[u8]]); 10] = [
        (Format::Tsv, &[b"a\t5\" pipe\n", b"b\t\"x\"\n", b"c\tplain\n"]),
        (Format::Tsv, &[b"b\t\"x\"\n", b"c\t5\" pipe\n"]),
        (Format::Tsv, &[b"a\t\"open\n", b"b\ty\"\n"]),
        (Format::Tsv, &[quoted.as_bytes(), b"plain\t\"json string\"\n"]),
        (Format::Tsv, &[b"key\tvalue\n", b"a\t1\n"]),
        (Format::Tsv, &[b"a\t1\r", b"b\t2\r"]),
        (Format::Tsv, &[b"\xff\xfea\0\t", b"\x001\0\n\0"]),
        (Format::Tsv, &[b"\xef", b"\xbb\xbfa\t1\n"]),
        (Format::Tsv, &[b"a\t1\n", b"b\tcaf\xe9\n"]),
        (Format::Ndjson, &[b"{\"key\":\"\xc3", b"\xa9\",\"value\":\"1\"}\n"]),
    ];
    for (format, pieces) in cases {
        let file = import(&pieces.concat(), format, None);
        assert_eq!(import_piped(pieces, format), file, "{:?}", pieces.last());
    }
}

#[test]
fn spreadsheet_cells_are_unquoted() {
    let text = "a\t\"{\"\"x\"\":1}\"\r\nb\t\"two\nlines\"\r\nc\tplain\r\n";
    let right = pairs(&[("a", "{\"x\":1}"), ("b", "two\nlines"), ("c", "plain")]);
    for (how, bytes) in saved(&text.replace("\r\n", "\n")) {
        if !how.starts_with("CR") {
            assert_eq!(import(&bytes, Format::Tsv, None), Ok(right.clone()), "{how}");
        }
    }
    assert_eq!(import(text.as_bytes(), Format::Tsv, None), Ok(right));
}

#[test]
fn empty_columns_at_the_end_of_all_lines_are_ignored() {
    for (text, right) in [
        ("a\t1\t\nb\t\t\n", [("a", "1"), ("b", "")]),
        ("a\t1\t\t\r\nb\t2\t\t\r\n", [("a", "1"), ("b", "2")]),
        ("\"a\"\t\"1\"\t\n\"b\"\t\"2\"\t\n", [("a", "1"), ("b", "2")]),
        ("a\t\"two\nlines\"\t\nb\t2\t\n", [("a", "two\nlines"), ("b", "2")]),
        ("a\t1\n\t\nb\t2\n\t\t\n", [("a", "1"), ("b", "2")]),
        // Here the tab is a part of the value.
        ("a\t1\t\nb\t2\n", [("a", "1\t"), ("b", "2")]),
    ] {
        assert_eq!(import(text.as_bytes(), Format::Tsv, None), Ok(pairs(&right)), "{text:?}");
    }
    assert_eq!(import(b"a\t1\t\n", Format::Tsv, None), Ok(pairs(&[("a", "1\t")])));
    let refusal = import(b"a\t1\t\nb\t2\tx\n", Format::Tsv, None).unwrap_err();
    assert!(refusal.contains("more than two columns"), "{refusal}");
}

#[test]
fn ambiguous_input_is_refused_with_its_line() {
    let wide: Vec<u8> = "key\tvalue\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (format, bytes, cause) in [
        (Format::Tsv, &b"a\t1\nb\tcaf\xe9\n"[..], "line 2: the byte 0xe9 is not UTF-8"),
        (Format::Tsv, b"a\tone\x0btwo\x0c\nb\tcaf\xe9\n", "line 2: the byte 0xe9 is not UTF-8"),
        (Format::Ndjson, b"{\"key\":\"caf\xe9\",\"value\":\"\"}\n", "line 1: the byte 0xe9"),
        (Format::Deb822, b"Package: a\nVersion: 1\nMaintainer: Jos\xe9\n", "line 3: the byte 0xe9"),
        (
            Format::Tsv,
            b"a\t1\tx\nb\t2\ty\n",
            "line 1: like all other lines, it has more than two columns",
        ),
        (Format::Tsv, b"\"a\"\t\"1\"\n\"b\"\t\"2\"\t\"x\"\n", "line 2: it has 3 columns"),
        (Format::Tsv, b"Value\tKey\n1\ta\n", "line 1: the header has the value before"),
        (Format::Tsv, b"\"value\"\t\"key\"\n\"1\"\t\"a\"\n", "line 1: the header has the value"),
        (
            Format::Ndjson,
            b"[\n{\"key\":\"a\",\"value\":\"\"}\n]\n",
            "line 1: it begins a JSON array",
        ),
        (Format::Tsv, &wide, "line 1: the text has a zero byte, so it is probably UTF-16"),
        (Format::Ndjson, b"\xff\xfea\0\n\0b", "line 2: the text is not valid UTF-16"),
    ] {
        let refusal = import(bytes, format, None).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn the_usual_header_is_skipped() {
    for text in ["Key\tValue\r\na\t1\r\n", "\"key\"\t\"value\"\n\"a\"\t\"1\"\n"] {
        assert_eq!(import(text.as_bytes(), Format::Tsv, None), Ok(pairs(&[("a", "1")])));
    }
}

#[test]
fn columns_are_never_swapped_in_silence() {
    for text in ["value\tkey\n1\ta\n", "Value\tName\n1\ta\n", "data\tkey\n1\ta\n"] {
        let error = import(text.as_bytes(), Format::Tsv, Some(true)).unwrap_err();
        assert!(error.contains("put the key column first"), "{error}");
    }
    let records = pairs(&[("value", "key"), ("z", "1")]);
    assert_eq!(import(b"value\tkey\nz\t1\n", Format::Tsv, Some(false)).unwrap(), records);
    let mut writer = tsv::Writer::default();
    let export: Vec<_> = records.iter().flat_map(|(k, v)| writer.record(k, v).unwrap()).collect();
    assert_eq!(import(&export, Format::Tsv, None).unwrap(), records);
}

#[test]
fn header_option_overrides_detection() {
    let text = b"key\tvalue\na\t1\n";
    let both = pairs(&[("key", "value"), ("a", "1")]);
    assert_eq!(import(text, Format::Tsv, Some(true)), Ok(pairs(&[("a", "1")])));
    assert_eq!(import(text, Format::Tsv, Some(false)), Ok(both));
    assert_eq!(import(b"Name\tWert\na\t1\n", Format::Tsv, Some(true)), Ok(pairs(&[("a", "1")])));
    assert_eq!(import(b"key\tvalue\n", Format::Tsv, Some(false)), Ok(pairs(&[("key", "value")])));
}

/// These exports do not contain the marker.
#[test]
fn exports_of_earlier_releases_are_read_as_before() {
    let text = b"\"a\"\t1\nb\t\"text\"\nb2\t\"open\nb3\ty\"\nc\t\\n\\t\nd\ttab\there\ne\t\nf\t\x01\xff\n\xe9\t\"\"\n";
    let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let split = |line: &[u8]| {
        let tab = line.iter().position(|byte| *byte == b'\t').unwrap();
        (line[..tab].to_vec(), line[tab + 1..].to_vec())
    };
    assert_eq!(import(text, Format::Tsv, None), Ok(lines.map(split).collect()));
}

/// Generates bytes with a meaning in one of the formats or in an editor.
fn tricky() -> impl Strategy<Value = Vec<u8>> {
    let pieces: Vec<&'static [u8]> = vec![
        b"a",
        b"key",
        b"value",
        b"\"",
        b"\"\"",
        b"\t",
        b"\n",
        b"\r",
        b"\r\n",
        b"\0",
        b"\x7f",
        b"\\",
        b"\xff\xfe",
        b"\xe9",
        "\u{feff}".as_bytes(),
        "é".as_bytes(),
        b"{",
        b" ",
        b"\x1b[1m",
    ];
    prop_oneof![
        prop::collection::vec(prop::sample::select(pieces), 0..5).prop_map(|all| all.concat()),
        prop::collection::vec(any::<u8>(), 0..20),
    ]
}

proptest! {
    #[test]
    fn export_round_trips_through_import(
        records in prop::collection::vec((tricky().prop_filter("a key", |k| !k.is_empty()), tricky()), 0..6),
        content_type in prop::option::of("[a-z]{1,5}/[a-z]{1,5}"), expires_at_ms in prop::option::of(crate::limits::IMPORT_DEADLINE_MS_MIN..)
    ) {
        let mut writer = tsv::Writer::default();
        let (mut lines, mut fit) = (Vec::new(), Vec::new());
        for (key, value) in &records {
            match writer.record(key, value) {
                Some(line) => {
                    lines.extend(line);
                    fit.push((key.clone(), value.clone()));
                }
                None => prop_assert!(key.contains(&b'\t') || [&key[..], value].concat().contains(&b'\n')),
            }
        }
        prop_assert_eq!(import(&lines, Format::Tsv, None), Ok(fit));

        let all: Vec<_> = records.into_iter().map(|(key, value)| Record {
            key: key.into(), value: value.into(), content_type: content_type.clone(), expires_at_ms,
            ..Record::default()
        }).collect();
        let text: String = all.iter().map(|record| format!("{}\n", record_json(record))).collect();
        let read: Vec<_> = Records::new(text.as_bytes(), Format::Ndjson, Dialect::default())
            .map(|record| Record { line: 0, ..record.unwrap() }).collect();
        prop_assert_eq!(import(text.as_bytes(), Format::Ndjson, None).unwrap().len(), all.len());
        prop_assert_eq!(read, all);
    }
}
