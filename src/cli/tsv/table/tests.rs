//! Tests with the records of `samples.ndjson`, in files that release 0.6.0 and two spreadsheets have written.
//!
//! The spreadsheets have opened `export.tsv` with their default settings, and saved it again:
//!
//! ```sh
//! ssconvert -T Gnumeric_stf:stf_assistant -O "separator='$(printf '\t')'" export.tsv gnumeric.tsv
//! soffice --convert-to 'tsv:Text - txt - csv (StarCalc):9,34,76' --infilter=CSV:9/44/59,34,76 --outdir saved export.tsv
//! ```

use std::io::Write;

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::limits::IMPORT_DEADLINE_MS_MIN;
use crate::records::Format;
use crate::records::Records;
use crate::source::{InputFormat, SourceArgs};
use crate::tsv::Writer;

/// Reads a file as `kv import` does; fails with the first refusal or malformed record.
fn import(bytes: &[u8], format: InputFormat) -> Result<Vec<Record>, String> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    let mut args = SourceArgs::default();
    args.format = Some(format);
    let source = args.open_here(file.path()).map_err(|error| error.text)?;
    source.map(|read| read.map(without_line).map_err(|bad| bad.reason)).collect()
}

fn without_line(record: Record) -> Record {
    Record { line: 0, ..record }
}

fn export(records: &[Record]) -> String {
    records.iter().fold(HEADER.to_owned(), |text, record| text + &row(record))
}

fn samples() -> Vec<Record> {
    import(include_bytes!("samples.ndjson"), InputFormat::Ndjson).unwrap()
}

#[test]
fn an_export_that_a_spreadsheet_has_saved_comes_back_exactly() {
    assert_eq!(export(&samples()), include_str!("export.tsv"), "save the files below again");
    for saved in [include_str!("gnumeric.tsv"), include_str!("libreoffice.tsv")] {
        assert_eq!(import(saved.as_bytes(), InputFormat::Tsv), Ok(samples()));
    }
}

#[test]
fn an_export_of_release_0_6_0_keeps_its_apostrophes_and_quotes() {
    let old = include_bytes!("release-0.6.0.tsv");
    let mut expected = samples();
    expected.retain(|record| !record.key.starts_with(b"with/"));
    assert_eq!(import(old, InputFormat::Tsv), Ok(expected));
}

#[test]
fn hand_written_columns_have_any_order_and_may_end_early() {
    let read = import(b"Value\tKey\tTTL\t\n'1\ta\t1m\t\n2\tb\n", InputFormat::Tsv).unwrap();
    let seen: Vec<_> = read.iter().map(|record| (&record.value[..], record.ttl_ms)).collect();
    assert_eq!(seen, [(&b"'1"[..], Some(60_000)), (b"2", None)]);
    let two_columns = import(b"'[key]\t'[value]\na\t'=1\n", InputFormat::Tsv).unwrap();
    assert_eq!(two_columns[0].value, "=1");
}

#[test]
fn damaged_rows_and_headers_are_refused() {
    for (text, cause) in [
        (format!("{HEADER}a\tcut of"), "cut off"),
        (format!("{HEADER}a\n"), "before the column value"),
        (format!("{HEADER}a\t1\t\t\t\t\tx\n"), "more columns"),
        (format!("{HEADER}a\t5\" pipe\nb\t6\" pipe\n"), "quotation marks"),
        (format!("{HEADER}a\t1\t\t1.9E+12\t\t\n"), "not a whole number"),
        (format!("Keys\n{HEADER}a\t1\t\t\t\t\n"), "line 2: it is the header"),
        (format!("# From\tA\t\n# To\n{HEADER}a\t1\t\t\t\t\n"), "line 3: it is the header"),
        ("a\t1\t\t'1799535472254\t3600000\t\n".to_owned(), "its header, above it"),
        ("a\t\"'=1 2\"\t\t\t\t\n".to_owned(), "its header, above it"),
        ("a\tb\ttext/plain\t\t\t\n".to_owned(), "its header, above it"),
        ("Name\tValue\na\t1\n".to_owned(), "use --header to skip it"),
    ] {
        let error = import(text.as_bytes(), InputFormat::Tsv).unwrap_err();
        assert!(error.contains(cause), "{text:?}: {error}");
    }
}

#[test]
fn record_that_looks_like_a_header_comes_back() {
    let records = [("[key]", "value"), ("a", "=1+1")].map(|(key, value)| Record {
        key: key.into(),
        value: value.into(),
        ..Record::default()
    });
    assert_eq!(import(export(&records).as_bytes(), InputFormat::Tsv).unwrap(), records);
}

/// Generates bytes with a meaning in this format or in a spreadsheet.
fn tricky() -> impl Strategy<Value = Vec<u8>> {
    let pieces = "('|\"|=|\\+|-|@|\t|\n|\r| |,|;|%|41|0|1|a|é|\u{feff}|percent:|key|\\[key\\]|value|true){0,5}";
    prop_oneof![4 => pieces.prop_map(String::into_bytes), 1 => prop::collection::vec(any::<u8>(), 0..12)]
}

prop_compose! {
    fn any_record()(
        key in tricky().prop_filter("a key", |key| !key.is_empty()), value in tricky(),
        content_type in prop::option::of("[a-z=']{1,5}/[a-z; ]{1,5}"),
        expires_at_ms in prop::option::of(IMPORT_DEADLINE_MS_MIN..), ttl_ms in prop::option::of(1..20_000_000_000_u64),
        field in prop::option::of("(a|\"|\t|=){0,3}")
    ) -> Record {
        let field_types = field.map(|name| json!({name: "set"}));
        Record { key: key.into(), value: value.into(), content_type, expires_at_ms, ttl_ms, field_types, ..Record::default() }
    }
}

proptest! {
    #[test]
    fn records_come_back_exactly(records in prop::collection::vec(any_record(), 0..6)) {
        let text = export(&records);
        prop_assert_eq!(text.lines().count(), records.len() + 1);
        prop_assert_eq!(import(text.as_bytes(), InputFormat::Tsv), Ok(records.clone()));
        let twice = [text.replace('\n', "\r\n"), text.clone()].concat();
        prop_assert_eq!(import(twice.as_bytes(), InputFormat::Tsv), Ok([&records[..], &records].concat()));
        let raw: Vec<_> = Records::raw(text.as_bytes(), Format::Tsv).map(|read| without_line(read.unwrap())).collect();
        prop_assert_eq!(raw, records);
    }

    #[test]
    fn no_cell_begins_as_a_formula(record in any_record()) {
        let line = row(&record);
        for column in columns(line.trim_end_matches('\n').as_bytes()).unwrap() {
            let text = String::from_utf8(column.text).unwrap();
            let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']) && text.parse::<i32>().is_err();
            prop_assert!(!is_formula, "{text}");
            prop_assert!(column.is_quoted || !text.contains([',', ';', ' ', '"']), "{text}");
        }
    }

    #[test]
    fn a_raw_export_is_never_taken_for_a_table(first in 0_usize..2, value in tricky()) {
        let (key, rest) = HEADER.trim_end().split_once('\t').unwrap();
        let mut pairs = vec![(key.as_bytes(), rest.as_bytes()), (b"[key]", b"[value]"), (b"a", &value)];
        pairs.retain(|(_, value)| !value.contains(&b'\n'));
        pairs.rotate_left(first);
        let mut writer = Writer::default();
        let text: Vec<u8> = pairs.iter().flat_map(|(key, value)| writer.record(key, value).unwrap()).collect();
        let read = import(&text, InputFormat::Tsv).unwrap();
        prop_assert_eq!(read.iter().map(|record| (&record.key[..], &record.value[..])).collect::<Vec<_>>(), pairs);
    }
}
