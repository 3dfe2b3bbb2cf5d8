//! The formats of records: NDJSON, `key<TAB>value`, and Debian package stanzas.
//!
//! Promises: a malformed record is reported with its line, and reading continues with the next one.
//! No record longer than the limit is held in memory. NDJSON has the fields `key` and `value`, or
//! either in base64 with the suffix `64` or `_b64`; only this format carries a media type and an
//! expiry; members that it does not store are reported. TSV has no escapes: the value is the text
//! after the first tab. The key of a `deb822` stanza consists of its `Package` and `Version`.

use std::io::BufRead;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};

use super::lines::{Line, Lines};
use super::omissions::{Omissions, UNKNOWN};
use super::tsv;
use tetrarch_client::from_base64;
use tetrarch_runtime::limits;

/// The media type of bytes of unknown type.
pub(super) const OCTETS: &str = "application/octet-stream";

/// The format of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    /// One JSON object per line.
    Ndjson,
    /// Key, tab, value.
    Tsv,
    /// Stanzas separated by blank lines, as `apt-cache dumpavail` prints them.
    Deb822,
}

/// The variations that editors and spreadsheets introduce into a format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Dialect {
    /// Lines end with a lone carriage return.
    pub(super) cr: bool,
    /// Some or all lines end with a carriage return and a line feed.
    pub(super) crlf: bool,
    /// TSV: columns are quoted.
    pub(super) quoted: bool,
    /// TSV: the first line is a header.
    pub(super) title: bool,
    /// TSV: the user has said that all lines are records.
    pub(super) has_no_header: bool,
    /// TSV: the number of empty columns that follow the value in every record.
    pub(super) empty_columns: usize,
}

/// A key with everything that a format can carry about it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// The number of its first line, from 1.
    pub(super) line: u64,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// The media type, if known.
    pub(super) content_type: Option<String>,
    /// The expiry of the key, in milliseconds since 1970.
    pub(super) expires_at_ms: Option<u64>,
    /// The time that a renewal gives a key with an expiry, in milliseconds.
    pub(super) ttl_ms: Option<u64>,
    /// The counters and sets of a map, in the shape of its value: `{"home":{"visits":"counter"}}`.
    pub(super) field_types: Option<Value>,
    /// Whether an import has read an earlier record of the key.
    pub(super) has_earlier: bool,
    /// Whether the import that is being resumed has written the key.
    pub(super) is_in_journal: bool,
    /// Whether the key had a lease whose end is not recorded.
    pub(super) is_leased: bool,
    /// Whether the bytes are not text and may have been read wrongly.
    pub(super) is_doubtful: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecordError {
    pub(super) line: u64,
    pub(super) reason: String,
    /// Whether reading cannot continue.
    pub(super) last: bool,
}

/// Reads records one by one.
#[derive(Debug)]
pub(super) struct Records<R> {
    lines: Lines<R>,
    format: Format,
    dialect: Dialect,
    mark: tsv::MarkDetector,
    /// Whether all bytes are taken unchanged.
    is_exact: bool,
    /// Whether a line that is not blank was read.
    has_begun: bool,
    pub(super) omissions: Omissions,
    ended: bool,
}

impl<R: BufRead> Records<R> {
    /// Creates a reader of text in a known dialect.
    pub(super) fn new(input: R, format: Format, dialect: Dialect) -> Self {
        let lines = Lines::new(input, dialect.line_end());
        Self {
            lines,
            format,
            dialect,
            mark: tsv::MarkDetector::default(),
            is_exact: false,
            has_begun: false,
            omissions: Omissions::default(),
            ended: false,
        }
    }

    /// Creates a reader that takes all bytes unchanged.
    pub(super) fn raw(input: R, format: Format) -> Self {
        Self { is_exact: true, ..Self::new(input, format, Dialect::default()) }
    }

    fn bad(&self, reason: impl Into<String>) -> RecordError {
        RecordError { line: self.lines.number, reason: reason.into(), last: false }
    }

    fn too_long(&self) -> RecordError {
        self.bad(format!("longer than {} bytes", self.lines.bytes_max))
    }

    fn line_record(&mut self) -> std::io::Result<Option<Result<Record, RecordError>>> {
        loop {
            let first = self.lines.number + 1;
            let quoted = self.dialect.quoted && !self.is_exact;
            let line = if quoted { self.lines.next_quoted()? } else { self.lines.next()? };
            let line = match line {
                None => return Ok(None),
                Some(Line::TooLong) => return Ok(Some(Err(self.too_long()))),
                Some(Line::Whole(line)) => line,
            };
            if self.format == Format::Tsv && self.mark.found(&line) {
                self.is_exact = true;
            }
            let text = match self.is_exact {
                true => line.strip_suffix(b"\n").unwrap_or(&line),
                false => self.dialect.without_empty_columns(self.lines.text(&line)),
            };
            if tsv::is_blank(text) {
                continue;
            }
            let is_first = !std::mem::replace(&mut self.has_begun, true);
            if is_first && self.dialect.title {
                continue;
            }
            let is_doubtful = !self.is_exact && std::str::from_utf8(text).is_err();
            let pair = |(key, value)| Record { key, value, is_doubtful, ..Record::default() };
            let parsed = match self.format {
                Format::Tsv if quoted => tsv::split_quoted(text).map(pair),
                Format::Tsv => tsv::split(text).map(pair),
                Format::Ndjson | Format::Deb822 => ndjson(text, first, &mut self.omissions),
            };
            if parsed.as_ref().is_ok_and(|record| self.skips_header(first, record, is_first)) {
                continue;
            }
            let record = parsed.and_then(check).map(|record| Record { line: first, ..record });
            return Ok(Some(record.map_err(|reason| RecordError {
                line: first,
                reason,
                last: false,
            })));
        }
    }

    /// Returns whether all further bytes are taken unchanged.
    pub(super) const fn is_exact(&self) -> bool {
        self.is_exact
    }

    /// Warns of a TSV record that looks like a title or a header; returns whether it repeats the file's header.
    fn skips_header(&mut self, line: u64, record: &Record, is_first: bool) -> bool {
        if self.format != Format::Tsv || self.is_exact || self.dialect.has_no_header {
            return false;
        }
        let is_header = tsv::is_header(&record.key, &record.value);
        let warning = match is_header {
            true if self.dialect.title => {
                "this line repeats the header, and is skipped like all such lines"
            }
            true => "this line looks like a header, and is imported as a key",
            false if is_first && record.value.trim_ascii().is_empty() => {
                "this line has no value, and is imported as a key (--header skips a title)"
            }
            false => return false,
        };
        self.omissions.warn(line, warning);
        is_header && self.dialect.title
    }

    fn stanza(&mut self) -> std::io::Result<Option<Result<Record, RecordError>>> {
        let mut stanza = Vec::new();
        let (mut first, mut too_long) = (0, false);
        loop {
            match self.lines.next()? {
                None if first == 0 => return Ok(None),
                None => break,
                Some(Line::Whole(line)) if line.trim_ascii().is_empty() => {
                    if first > 0 {
                        break;
                    }
                    continue;
                }
                Some(Line::Whole(line)) if stanza.len() + line.len() <= self.lines.bytes_max => {
                    stanza.extend_from_slice(&self.with_line_feed(line));
                }
                Some(_) => too_long = true,
            }
            if first == 0 {
                first = self.lines.number;
            }
        }
        if too_long {
            return Ok(Some(Err(RecordError { line: first, ..self.too_long() })));
        }
        let record = match (field(&stanza, "Package:"), field(&stanza, "Version:")) {
            (Some(package), Some(version)) => check(Record {
                line: first,
                key: Bytes::from([package, b"/", version].concat()),
                value: Bytes::from(stanza.clone()),
                is_doubtful: !self.is_exact && std::str::from_utf8(&stanza).is_err(),
                ..Record::default()
            }),
            _ => Err("a stanza without Package and Version".to_owned()),
        };
        Ok(Some(record.map_err(|reason| RecordError { line: first, reason, last: false })))
    }

    /// A line of a stanza with a normalised line end; the line is a part of the value.
    fn with_line_feed(&self, line: Vec<u8>) -> Vec<u8> {
        let other = if self.dialect.cr { &b"\r"[..] } else { b"\r\n" };
        match line.strip_suffix(other) {
            Some(text) if self.dialect.cr || self.dialect.crlf => [text, b"\n"].concat(),
            _ => line,
        }
    }
}

impl Dialect {
    /// The last byte of a line.
    pub(super) fn line_end(self) -> u8 {
        if self.cr { b'\r' } else { b'\n' }
    }

    /// The text of a record without the tabs of its empty columns.
    pub(super) fn without_empty_columns(self, text: &[u8]) -> &[u8] {
        (0..self.empty_columns).fold(text, |text, _| text.strip_suffix(b"\t").unwrap_or(text))
    }
}

impl<R: BufRead> Iterator for Records<R> {
    type Item = Result<Record, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let read = match self.format {
            Format::Ndjson | Format::Tsv => self.line_record(),
            Format::Deb822 => self.stanza(),
        };
        read.unwrap_or_else(|error| {
            self.ended = true;
            Some(Err(RecordError {
                last: true,
                ..self.bad(format!("the input cannot be read: {error}"))
            }))
        })
    }
}

/// Fails for a key that no node accepts.
pub(super) fn check(record: Record) -> Result<Record, String> {
    if record.key.is_empty() {
        return Err("the key is empty".to_owned());
    }
    if record.key.len() > limits::KEY_BYTES_MAX {
        return Err(format!("the key is longer than {} bytes", limits::KEY_BYTES_MAX));
    }
    Ok(record)
}

fn field<'a>(stanza: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let line = stanza.split(|b| *b == b'\n').find(|line| line.starts_with(name.as_bytes()))?;
    let text = line.get(name.len()..)?.trim_ascii();
    (!text.is_empty()).then_some(text)
}

/// Whether a line looks like a TSV record.
pub(super) fn seems_tsv(line: &[u8]) -> bool {
    !line.trim_ascii().starts_with(b"{") && line.contains(&b'\t')
}

/// The reason for which a member of NDJSON is reported; `None` if it is stored, or is metadata that
/// a write sets anew.
fn loss(name: &str) -> Option<&'static str> {
    match name {
        "key" | "key64" | "key_b64" | "value" | "value64" | "value_b64" | "content_type"
        | "expires_at_ms" | "lease" | "etag" | "revision" | "created" | "version" | "modified"
        | "context" | "receipt" | "field_types" => None,
        "ttl" | "ttl_ms" => Some("a key expires only with expires_at_ms; `kv batch` takes a ttl"),
        "siblings" => Some("only one value of each key is written"),
        "namespace" => Some("all keys are written to the namespace of --ns"),
        "flags" => Some("if the input is from Consul, --format consul decodes its base64"),
        "mod_revision" => Some("if the input is from etcd, --format etcd decodes its base64"),
        _ => Some(UNKNOWN),
    }
}

fn ndjson(line: &[u8], number: u64, omissions: &mut Omissions) -> Result<Record, String> {
    let object: Value = serde_json::from_slice(line).map_err(|error| match seems_tsv(line) {
        true => format!("not JSON: {error}; if a tab separates key and value, use --format tsv"),
        false => format!("not JSON: {error}"),
    })?;
    if !object.is_object() {
        return Err("not a JSON object; each record must be an object on its own line".to_owned());
    }
    let content_type = match object.get("content_type") {
        None | Some(Value::Null) => None,
        Some(Value::String(text)) => Some(text.clone()),
        Some(_) => return Err("content_type is not a string".to_owned()),
    };
    let expires_at_ms = match object.get("expires_at_ms") {
        None | Some(Value::Null) => None,
        Some(number) => Some(number.as_u64().ok_or("expires_at_ms is not a whole number")?),
    };
    if expires_at_ms.is_some_and(|ms| ms < crate::limits::IMPORT_DEADLINE_MS_MIN) {
        let advice =
            "give milliseconds, not seconds, and leave it out for a key that does not expire";
        return Err(format!("expires_at_ms is before 1973: {advice}"));
    }
    let ttl_ms = object.get("ttl_ms").and_then(Value::as_u64).filter(|_| expires_at_ms.is_some());
    let field_types = object.get("field_types").filter(|types| !types.is_null()).cloned();
    if field_types.as_ref().is_some_and(|types| !types.is_object()) {
        return Err("field_types is not an object".to_owned());
    }
    let (key, value) = (bytes_of(&object, "key")?, bytes_of(&object, "value")?);
    for (name, _) in object.as_object().into_iter().flatten() {
        let is_stored = name == "ttl_ms" && ttl_ms.is_some();
        if let Some(why) = loss(name).filter(|_| !is_stored) {
            omissions.ignore(number, name, why);
        }
    }
    Ok(Record {
        key,
        value,
        content_type: content_type.filter(|text| text != OCTETS),
        expires_at_ms,
        ttl_ms,
        field_types,
        is_leased: expires_at_ms.is_none() && object.get("lease").is_some_and(Value::is_string),
        ..Record::default()
    })
}

/// The bytes of a field, given as text, or in base64 with the suffix `64` or `_b64` in its name.
pub(super) fn bytes_of(object: &Value, name: &str) -> Result<Bytes, String> {
    let names = [name.to_owned(), format!("{name}64"), format!("{name}_b64")];
    let mut given = names.iter().filter_map(|name| Some((name, object.get(name)?)));
    let missing = || format!("there is neither {name} nor {name}_b64");
    let (found, content) = given.next().ok_or_else(missing)?;
    if let Some((other, _)) = given.next() {
        return Err(format!("there are both {found} and {other}"));
    }
    match content {
        Value::String(text) if found == name => Ok(Bytes::from(text.clone())),
        Value::String(text) => from_base64(text).ok_or_else(|| format!("{found} is not base64")),
        _ => Err(format!("{found} is not a string")),
    }
}

/// Formats a record as an NDJSON line, without the newline.
pub(super) fn record_json(record: &Record) -> Value {
    let mut object = serde_json::Map::new();
    for (name, bytes) in [("key", &record.key), ("value", &record.value)] {
        match std::str::from_utf8(bytes) {
            Ok(text) => object.insert(name.to_owned(), json!(text)),
            Err(_) => object.insert(format!("{name}_b64"), json!(STANDARD.encode(bytes))),
        };
    }
    if let Some(content_type) = &record.content_type {
        object.insert("content_type".to_owned(), json!(content_type));
    }
    if let Some(at) = record.expires_at_ms {
        object.insert("expires_at_ms".to_owned(), json!(at));
    }
    if let Some(ms) = record.ttl_ms {
        object.insert("ttl_ms".to_owned(), json!(ms));
    }
    if let Some(types) = &record.field_types {
        object.insert("field_types".to_owned(), types.clone());
    }
    Value::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    type Seen = Vec<Result<(u64, String, String), u64>>;

    fn read(input: &[u8], format: Format) -> Seen {
        let text = |b: &Bytes| String::from_utf8_lossy(b).into_owned();
        let input = std::io::BufReader::with_capacity(7, input);
        Records::new(input, format, Dialect::default())
            .map(|r| r.map(|r| (r.line, text(&r.key), text(&r.value))).map_err(|b| b.line))
            .collect()
    }

    fn good(line: u64, key: &str, value: &str) -> Result<(u64, String, String), u64> {
        Ok((line, key.to_owned(), value.to_owned()))
    }

    #[test]
    fn malformed_line_is_reported_and_skipped() {
        let text = b"a\t1\nno tab\r\n\nb\t\t2\r\n\tempty key\nc\t";
        let seen = read(text, Format::Tsv);
        assert_eq!(
            seen,
            [good(1, "a", "1"), Err(2), good(4, "b", "\t2"), Err(5), good(6, "c", "")]
        );
    }

    #[test]
    fn raw_records_keep_every_byte() {
        let text = b"\"a\"\t\"1\"\r\n\r\nb\t\xe9\r\r\nkey\tvalue";
        let records: Vec<_> = Records::raw(&text[..], Format::Tsv).map(Result::unwrap).collect();
        let values: Vec<_> = records.iter().map(|record| &record.value[..]).collect();
        assert_eq!(values, [&b"\"1\"\r"[..], b"\xe9\r\r", b"value"]);
        assert_eq!(records[0].key, "\"a\"");
        assert!(records.iter().all(|record| !record.is_doubtful));
    }

    #[test]
    fn json_lines_take_text_or_base64() {
        let text = br#"{"key":"a","value":"1"}
{"key_b64":"YQ==","value_b64":"Mg=="}
{"key":"a"}
{"key":"a","key_b64":"YQ==","value":""}
[1]
{"key":"a","value":3}
{"key64":"YQ","value64":"Mw","etag":"x"}"#;
        let seen = read(text, Format::Ndjson);
        let bad = [Err(3), Err(4), Err(5), Err(6)];
        assert_eq!(
            seen,
            [&[good(1, "a", "1"), good(2, "a", "2")], &bad[..], &[good(7, "a", "3")]].concat()
        );
    }

    #[test]
    fn stanzas_are_keyed_by_package_and_version() {
        let text =
            b"\n\nPackage: a\nVersion: 1:2\n more\n\nPackage: b\n\n\nVersion: 3\nPackage: c\n";
        let seen = read(text, Format::Deb822);
        let first = good(3, "a/1:2", "Package: a\nVersion: 1:2\n more\n");
        assert_eq!(seen, [first, Err(7), good(10, "c/3", "Version: 3\nPackage: c\n")]);
    }

    #[test]
    fn overlong_line_is_skipped_whole() {
        let mut records =
            Records::new(&b"aaaa\tbbbbbbbbb\nk\tv\n"[..], Format::Tsv, Dialect::default());
        records.lines.bytes_max = 8;
        assert!(records.next().unwrap().unwrap_err().reason.contains("longer than 8"));
        assert_eq!(records.next().unwrap().unwrap().line, 2);
        assert!(records.next().is_none());
    }

    proptest! {
        #[test]
        fn no_input_breaks_a_parser(
            text in prop::collection::vec(any::<u8>(), 0..300), cr: bool, crlf: bool, quoted: bool,
            title: bool, empty_columns in 0_usize..3
        ) {
            for format in [Format::Ndjson, Format::Tsv, Format::Deb822] {
                let dialect = Dialect { cr, crlf, quoted, title, empty_columns, has_no_header: true };
                for record in Records::new(&text[..], format, dialect).flatten() {
                    prop_assert!(!record.key.is_empty());
                }
            }
        }
    }
}
