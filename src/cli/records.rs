//! The formats of records: NDJSON, `key<TAB>value`, and Debian package stanzas.
//!
//! Promises: a malformed record is reported with its line, and reading continues with the next one.
//! No record longer than the limit is held in memory. NDJSON, and TSV whose header names them, carry a media type and an
//! expiry. In other TSV the value is the text after the first tab. The key of a `deb822` stanza consists of its `Package`
//! and `Version`.

pub(super) mod expiry;
mod json;

use std::io::BufRead;

use bytes::Bytes;
use serde_json::Value;

use super::lines::{Line, Lines};
use super::omissions::Omissions;
use super::tsv::{self, table};
use tetrarch_runtime::limits;

pub(super) use json::{bytes_of, record_json};

/// The media type of bytes of unknown type.
pub(super) const OCTETS: &str = "application/octet-stream";

/// The format of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    /// One JSON object per line.
    Ndjson,
    /// Tab-separated values.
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
    /// The time that a renewal gives the key, in milliseconds. Without `expires_at_ms`, its write gives that too.
    pub(super) ttl_ms: Option<u64>,
    /// The counters and sets of a map, in the shape of its value: `{"home":{"visits":"counter"}}`.
    pub(super) field_types: Option<Value>,
    /// Whether it is a row of an eventual namespace as a scan or a read shows it, without `field_types`.
    pub(super) is_eventual_row: bool,
    /// Whether an import has read an earlier record of the key.
    pub(super) has_earlier: bool,
    /// Whether the import that is being resumed has written the key.
    pub(super) is_in_journal: bool,
    /// Why the expiry that the input gives the key cannot be kept.
    pub(super) expiry_error: Option<String>,
    /// Whether the bytes are not text and may have been read wrongly.
    pub(super) is_doubtful: bool,
}

impl Record {
    pub(super) const fn expires(&self) -> bool {
        self.expires_at_ms.is_some() || self.ttl_ms.is_some()
    }

    pub(super) fn without_expiry(self) -> Self {
        Self { expires_at_ms: None, ttl_ms: None, expiry_error: None, ..self }
    }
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
    /// The header of TSV with further columns.
    table: Option<table::Header>,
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
            table: None,
            omissions: Omissions::default(),
            ended: false,
        }
    }

    /// Creates a reader that takes all bytes unchanged, unless they begin with the header that `kv export` writes.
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
            let quoted = self.table.is_some() || (self.dialect.quoted && !self.is_exact);
            let line = if quoted { self.lines.next_quoted()? } else { self.lines.next()? };
            let line = match line {
                None => return Ok(None),
                Some(Line::TooLong) => return Ok(Some(Err(self.too_long()))),
                Some(Line::Whole(line)) => line,
            };
            if self.format == Format::Tsv && self.table.is_none() && self.mark.found(&line) {
                self.is_exact = true;
            }
            let text = match self.is_exact {
                true => line.trim_suffix(b"\n"),
                false => self.dialect.without_empty_columns(self.lines.text(&line)),
            };
            if tsv::is_blank(text) {
                continue;
            }
            let is_first = !std::mem::replace(&mut self.has_begun, true);
            if self.takes_table_header(text, is_first) || (is_first && self.dialect.title) {
                continue;
            }
            let is_doubtful = !self.is_exact && std::str::from_utf8(text).is_err();
            let pair = |(key, value)| Record { key, value, is_doubtful, ..Record::default() };
            let parsed = match (self.format, &self.table) {
                (_, Some(header)) => header.row(text, text.len() < line.len()).and_then(|row| {
                    let record = json::attributes(&row.fields, first, &mut self.omissions)?;
                    Ok(Record { key: row.key, value: row.value, is_doubtful, ..record })
                }),
                (Format::Tsv, None) if !self.is_exact && table::is_row(self.lines.text(&line)) => {
                    Err("it is a row of `kv export`: put the export's first line, its header, above it".to_owned())
                }
                (Format::Tsv, None) if quoted => tsv::split_quoted(text).map(pair),
                (Format::Tsv, None) => tsv::split(text).map(pair),
                (_, None) => json::ndjson(text, first, &mut self.omissions),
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

    /// Returns whether a line is the header of TSV with further columns, which then applies to the following rows. It
    /// is repeated where exports were concatenated.
    fn takes_table_header(&mut self, text: &[u8], is_first: bool) -> bool {
        let is_export = self.lines.number == 1 && text == table::HEADER.trim_end().as_bytes();
        let may_begin = is_first && (is_export || !self.is_exact);
        if self.format != Format::Tsv || !(may_begin || self.table.is_some()) {
            return false;
        }
        let Some(header) = table::Header::parse(text) else { return false };
        // The key `[key]` with the value `value` looks like a header too.
        if self.table.as_ref().is_some_and(|first| !first.has_columns_of(&header)) {
            return false;
        }
        self.table = Some(header);
        true
    }

    /// Returns whether the input has begun with the header of TSV with further columns.
    pub(super) const fn is_table(&self) -> bool {
        self.table.is_some()
    }

    /// Returns whether all further bytes are taken unchanged.
    pub(super) const fn is_exact(&self) -> bool {
        self.is_exact
    }

    /// Warns of a TSV record that looks like a title or a header; returns whether it repeats the file's header.
    fn skips_header(&mut self, line: u64, record: &Record, is_first: bool) -> bool {
        let is_certain = self.is_exact || self.is_table() || self.dialect.has_no_header;
        if self.format != Format::Tsv || is_certain {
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
        (0..self.empty_columns).fold(text, |text, _| text.trim_suffix(b"\t"))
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
    fn piped_lines_that_end_with_carriage_returns_get_advice() {
        let text = &b"{\"key\":\"a\",\"value\":\"1\"}\r{\"key\":\"b\",\"value\":\"2\"}\r"[..];
        let mut records = Records::new(text, Format::Ndjson, Dialect::default());
        let reason = records.next().unwrap().unwrap_err().reason;
        assert!(reason.contains("lone carriage return"), "{reason}");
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
