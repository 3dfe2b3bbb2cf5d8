//! Tests with exports as Consul, etcd, `jq` and editors write them, from files and from pipes.

use std::io::{Write, pipe};
use std::os::fd::AsRawFd;
use std::path::Path;

use proptest::prelude::*;
use serde_json::json;

use super::super::source::{DROP_EXPIRY, InputFormat, SourceArgs};
use super::*;

/// What an import reads: keys and values, the reasons of malformed records, and the notes.
#[derive(Debug, Default, PartialEq, Eq)]
struct Seen {
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
    malformed: Vec<String>,
    notes: String,
}

fn read_from(path: &Path, format: Option<InputFormat>) -> Result<Seen, String> {
    let mut args = SourceArgs::default();
    args.format = format;
    let name = path.display().to_string();
    let mut source = args.open_here(path).map_err(|error| error.text.replace(&name, "FILE"))?;
    let mut seen = Seen::default();
    for record in source.by_ref() {
        match record {
            Ok(record) => seen.pairs.push((record.key.to_vec(), record.value.to_vec())),
            Err(bad) => seen.malformed.push(format!("line {}: {}", bad.line, bad.reason)),
        }
    }
    Ok(Seen { notes: source.omissions().take_notes().join("\n"), ..seen })
}

/// Reads a short input from a file and from a pipe, which must give the same result.
fn read_as(bytes: impl AsRef<[u8]>, format: Option<InputFormat>) -> Result<Seen, String> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes.as_ref()).unwrap();
    let (reader, mut writer) = pipe().unwrap();
    writer.write_all(bytes.as_ref()).unwrap();
    drop(writer);
    let seen = read_from(file.path(), format);
    assert_eq!(read_from(Path::new(&format!("/dev/fd/{}", reader.as_raw_fd())), format), seen);
    seen
}

fn read(bytes: impl AsRef<[u8]>) -> Result<Seen, String> {
    read_as(bytes, None)
}

#[track_caller]
fn assert_pairs(seen: &Seen, pairs: &[(&str, &str)]) {
    let pairs: Vec<(Vec<u8>, Vec<u8>)> =
        pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
    assert_eq!(seen.pairs, pairs);
}

#[test]
fn consul_keeps_folders_and_reports_flags() {
    let seen = read(
        r#"[{"key":"a/","flags":0,"value":""},
            {"key":"a/b","flags":18446744073709551615,"value":"NTQz\nMg==","namespace":"x"},
            {"key":"\ufffd","flags":0,"value":"","colour":1}]"#,
    )
    .unwrap();
    assert_pairs(&seen, &[("a/", ""), ("a/b", "5432"), ("\u{fffd}", "")]);
    for note in ["2: the field \"flags\"", "\"namespace\"", "3: the field \"colour\"", "U+FFFD"] {
        assert!(seen.notes.contains(note), "{note}: {}", seen.notes);
    }
}

#[test]
fn flags_may_be_text_or_null() {
    let text = r#"{"key":"a","flags":"7","value":"MQ=="} {"key":"b","flags":null,"value":"Mg=="}"#;
    assert_pairs(&read(text).unwrap(), &[("a", "1"), ("b", "2")]);
}

#[test]
fn responses_of_both_http_apis_are_read() {
    let consul = r#"[{"LockIndex":0,"Key":"a/","Flags":0,"Value":null,"CreateIndex":1,"ModifyIndex":1},
        {"LockIndex":1,"Key":"a/b","Flags":0,"Value":"MQ==","Session":"adf4238a"}]"#;
    let seen = read(consul).unwrap();
    assert_pairs(&seen, &[("a/", "")]);
    assert_eq!(seen.malformed, [format!("line 2: key \"a/b\": {NO_SESSION}; {DROP_EXPIRY}")]);

    let etcd = r#"{"header":{"revision":"3"},"kvs":[
        {"key":"YQ==","create_revision":"2","mod_revision":"2","version":"1","lease":"0"},
        {"key":"Yg==","mod_revision":"3","value":"MQ==","lease":"7587862"}],"count":"2"}"#;
    let seen = read(etcd).unwrap();
    assert_pairs(&seen, &[("a", "")]);
    assert_eq!(seen.malformed, [format!("line 3: key \"b\": {NO_LEASE}; {DROP_EXPIRY}")]);
}

#[test]
fn partial_exports_of_etcd_are_reported() {
    let page = |more| {
        let kvs = json!([{"key": "YQ==", "mod_revision": 2, "value": "MQ=="}]);
        format!("{}\n", json!({"header": {}, "kvs": kvs, "more": more}))
    };
    assert!(read(page(true)).unwrap().notes.contains("--limit"));
    assert_eq!(read(page(true) + &page(false)).unwrap().notes, "");
    let empty = read_as(r#"{"key":"YQ==","mod_revision":2}"#, Some(InputFormat::Etcd));
    assert!(empty.unwrap().notes.contains("--keys-only"));
}

#[test]
fn exports_without_keys_are_empty() {
    for text in ["[]\n", r#"{"header":{"revision":1}}"#, r#"{"header":{},"kvs":[],"count":0}"#] {
        assert_eq!(read(text), Ok(Seen::default()), "{text}");
    }
}

#[test]
fn ndjson_with_further_members_stays_ndjson() {
    let first = r#"{"key":"a","flags":1,"value":"true"}"#;
    for second in [
        r#"{"key":"b","flags":1,"value":"false"}"#,
        r#"{"key":"b","value":"false"}"#,
        r#"{"key64":"Yg","flags":1,"value":"false"}"#,
    ] {
        let seen = read(format!("{first}\n{second}\n")).unwrap();
        assert_pairs(&seen, &[("a", "true"), ("b", "false")]);
        assert!(seen.notes.contains("--format consul"), "{}", seen.notes);
    }
    assert_pairs(&read_as(first, Some(InputFormat::Ndjson)).unwrap(), &[("a", "true")]);
    for more in [
        r#""colour":"red""#,
        r#""flags":"x""#,
        r#""mod_revision":1"#,
        r#""header":{}"#,
        r#""kvs":[1]"#,
        r#""kvs":[{"a":1}]"#,
        r#""flags":0,"content_type":"a/b""#,
    ] {
        let seen = read(format!("{{\"key\":\"a\",\"value\":\"true\",{more}}}\n")).unwrap();
        assert_pairs(&seen, &[("a", "true")]);
        assert!(seen.notes.contains(more.split(':').next().unwrap()), "{more}: {}", seen.notes);
    }
}

#[test]
fn doubtful_exports_are_refused_whole() {
    let good = r#"{"key":"a","flags":0,"value":"MQ=="}"#;
    let etcd = r#"{"header":{},"kvs":[{"key":"YQ==","mod_revision":2}]}"#;
    for (text, cause) in [
        (format!("[{good},\n{good}"), "line 2: the input ends within"),
        (format!("Warning: slow\n{good}\n"), "line 1: it is neither"),
        (format!("{{\"key\":\n\"a\"\n{good}\n"), "line 1: an object does not end"),
        (format!("[{good},{}]", good.replace("MQ==", "1")), "record 2: the value is not base64"),
        (format!("[{good}]\n{etcd}"), "line 2: record 2: it is a record of etcd"),
        (etcd.to_owned(), "export without --keys-only"),
        (
            format!("{good}\n{}\n{good}", good.replace("MQ==", "M")),
            "line 2: the value is not base64",
        ),
        (r#"[{"key":"a","value":"MQ=="}]"#.to_owned(), "--format consul"),
    ] {
        let refusal = read(&text).unwrap_err();
        assert!(refusal.contains(cause) && refusal.contains("nothing was written"), "{refusal}");
    }
}

#[test]
fn only_a_file_is_read_ahead_if_its_first_record_is_not_base64() {
    let good = r#"{"key":"a","flags":0,"value":"MQ=="}"#;
    let text = format!("{}\n{good}\n{good}\n", good.replace("MQ==", "M"));
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    assert!(read_from(file.path(), None).unwrap_err().contains("line 1: the value is not base64"));
    // A pipe of NDJSON may have no end.
    let (reader, mut writer) = pipe().unwrap();
    writer.write_all(text.as_bytes()).unwrap();
    drop(writer);
    let seen = read_from(Path::new(&format!("/dev/fd/{}", reader.as_raw_fd())), None).unwrap();
    assert!(seen.pairs.len() == 3 && seen.notes.contains("--format consul"), "{seen:?}");
}

#[test]
fn with_a_format_malformed_records_are_skipped() {
    let text = r#"[{"key":"a","value":"1"},{"key":"","value":""},{"key":"b","value":"Mg=="}]"#;
    let seen = read_as(text, Some(InputFormat::Consul)).unwrap();
    assert_pairs(&seen, &[("b", "2")]);
    assert_eq!(
        seen.malformed,
        ["line 1: record 1: the value is not base64", "line 1: record 2: the key is empty"]
    );
}

/// Writes records as the store does, or as `jq` does with `-c '.[]'`, `'.[]'` or `.`.
fn written(records: &[Value], store: Store, form: u8) -> String {
    let whole = match store {
        Store::Consul => json!(records),
        Store::Etcd => json!({"header": {"revision": 9}, "kvs": records, "count": records.len()}),
    };
    match form {
        0 => whole.to_string(),
        1 => format!("{whole:#}\n"),
        2 => records.iter().map(|record| format!("{record}\n")).collect(),
        3 => records.iter().map(|record| format!("{record:#}\n")).collect(),
        _ => json!(records).to_string(),
    }
}

fn saved(text: &str, how: u8) -> Vec<u8> {
    match how {
        0 => text.into(),
        1 => format!("\u{feff}{text}").replace('\n', "\r\n").into(),
        2 => text.replace('\n', "\r").into(),
        _ => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
    }
}

proptest! {
    #[test]
    fn every_form_of_an_export_gives_the_real_bytes(
        records in prop::collection::vec(
            ("(a|/|\"|\\\\|\n|é|😀|\\]|\\}){1,6}", prop::collection::vec(any::<u8>(), 1..9),
                prop::collection::vec(any::<u8>(), 0..9), any::<u64>()),
            1..5
        ),
        is_etcd: bool, form in 0_u8..5, how in 0_u8..4
    ) {
        let store = if is_etcd { Store::Etcd } else { Store::Consul };
        let (mut objects, mut pairs) = (Vec::new(), Vec::new());
        for (name, key, value, number) in records {
            let (key64, value64) = (STANDARD.encode(&key), STANDARD.encode(&value));
            objects.push(match store {
                Store::Consul => json!({"key": name, "flags": number, "value": value64}),
                Store::Etcd if value.is_empty() => json!({"key": key64, "mod_revision": number}),
                Store::Etcd => json!({"key": key64, "mod_revision": number, "value": value64}),
            });
            pairs.push((if is_etcd { key } else { name.into() }, value));
        }
        let bytes = saved(&written(&objects, store, form), how);
        let seen = if is_etcd && pairs.iter().all(|(_, value)| value.is_empty()) {
            prop_assert!(read(&bytes).unwrap_err().contains("--keys-only"));
            read_as(&bytes, Some(InputFormat::Etcd)).unwrap()
        } else {
            read(&bytes).unwrap()
        };
        prop_assert_eq!((seen.pairs, seen.malformed), (pairs, Vec::new()));
    }

    #[test]
    fn no_damage_breaks_the_reader(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4), form in 0_u8..5
    ) {
        let record = json!({"key": "YQ==", "mod_revision": 2, "value": "MQ=="});
        let mut text = written(&[record.clone(), record], Store::Etcd, form).into_bytes();
        for (at, byte) in changes {
            *at.get_mut(&mut text) = byte;
        }
        beginning(&text[..]);
        for store in [Store::Consul, Store::Etcd] {
            let records: Vec<_> = ExportRecords::new(&text[..], store).collect();
            let is_whole = !records.iter().any(|record| record.as_ref().is_err_and(|bad| bad.last));
            prop_assert_eq!(check_all(&text[..], store, false).is_ok(), is_whole);
            prop_assert!(records.iter().flatten().all(|record| !record.key.is_empty()));
        }
    }
}

#[test]
fn an_empty_file_is_a_failed_export() {
    for (format, store) in [(InputFormat::Consul, Store::Consul), (InputFormat::Etcd, Store::Etcd)]
    {
        for text in ["", " \r\n", "\u{feff}"] {
            let error = read_as(text, Some(format)).unwrap_err();
            assert!(error.contains("the input is empty"), "{error}");
        }
        // As with --raw.
        ExportRecords::new(&b""[..], store).next().unwrap().unwrap_err();
    }
    // These are exports of stores without keys.
    assert_eq!(read_as("[]", Some(InputFormat::Consul)), Ok(Seen::default()));
    assert_eq!(read_as(r#"{"header":{}}"#, Some(InputFormat::Etcd)), Ok(Seen::default()));
    assert_eq!(read(""), Ok(Seen::default()));
}
