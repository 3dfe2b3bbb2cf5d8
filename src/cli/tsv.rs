//! The format `key<TAB>value`: its writer, and the variations of spreadsheets. [`table`] has TSV with further columns.
//!
//! Promises: a written record reads back unchanged. There are no escapes: the value is the text
//! after the first tab. Records that a reader could take for text saved by a spreadsheet (a header,
//! quoted columns, another encoding) follow the marker [`EXACT`], after which the reader takes
//! every byte unchanged. Other readers skip the marker, which is two empty lines.

pub(super) mod table;

use bytes::Bytes;

use super::lines::is_open;

/// The marker after which all bytes are taken unchanged: an empty line, then one with a Windows
/// line end.
pub(super) const EXACT: &[u8] = b"\n\r\n";

/// Finds [`EXACT`] in a sequence of lines.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MarkDetector {
    is_within: bool,
}

impl MarkDetector {
    /// Whether the marker ends with this line.
    pub(super) fn found(&mut self, line: &[u8]) -> bool {
        let found = self.is_within && line == b"\r\n";
        self.is_within = line == b"\n";
        found
    }
}

/// Writes records one by one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Writer {
    has_begun: bool,
    is_exact: bool,
}

impl Writer {
    /// Formats a record with its newline; `None` when the format cannot carry it.
    pub(super) fn record(&mut self, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        if key.iter().any(|byte| b"\t\n".contains(byte)) || value.contains(&b'\n') {
            return None;
        }
        let marked =
            !self.is_exact && (is_doubtful(key, value) || self.opens_doubtfully(key, value));
        self.is_exact |= marked;
        self.has_begun = true;
        let mark = if marked { EXACT } else { b"" };
        Some([mark, key, b"\t", value, b"\n"].concat())
    }

    fn opens_doubtfully(&self, key: &[u8], value: &[u8]) -> bool {
        let of_text = key.starts_with(b"\"") || key.starts_with("\u{feff}".as_bytes());
        let is_table = table::Header::parse(&[key, b"\t", value].concat()).is_some();
        let is_header = is_table || seems_header(key, value) || value.trim_ascii().is_empty();
        !self.has_begun && (of_text || key.contains(&0) || value.contains(&b'\t') || is_header)
    }
}

/// Whether a record could be misread at any position.
fn is_doubtful(key: &[u8], value: &[u8]) -> bool {
    let is_text = |bytes| std::str::from_utf8(bytes).is_ok();
    value.ends_with(b"\r") || !is_text(key) || !is_text(value) || seems_quoted(key, value)
}

/// Whether a column begins with a quotation mark and contains text that spreadsheets quote.
fn seems_quoted(key: &[u8], value: &[u8]) -> bool {
    let holds = |column: &[u8]| {
        let Some(rest) = column.strip_prefix(b"\"") else { return false };
        rest.contains(&b'\t') || rest.windows(2).any(|two| two == b"\"\"")
    };
    let begins = key.starts_with(b"\"") || value.starts_with(b"\"");
    holds(key) || holds(value) || (begins && (is_open(key) || is_open(value)))
}

/// Whether a line is blank. Spaces alone are blank, and so are tabs alone, the empty row of a
/// spreadsheet. Spaces before a tab are a key.
pub(super) fn is_blank(text: &[u8]) -> bool {
    text.iter().all(|byte| *byte == b'\t')
        || (text.trim_ascii().is_empty() && !text.contains(&b'\t'))
}

/// Whether a line is a header, in either order and with any padding.
pub(super) fn is_header(first: &[u8], second: &[u8]) -> bool {
    let names = |key: &[u8], value: &[u8]| {
        key.trim_ascii().eq_ignore_ascii_case(b"key")
            && value.trim_ascii().eq_ignore_ascii_case(b"value")
    };
    names(first, second) || names(second, first)
}

/// Whether a line has two usual names of columns, in either order.
pub(super) fn seems_header(first: &[u8], second: &[u8]) -> bool {
    const KEYS: [&str; 9] =
        ["key", "keys", "name", "id", "path", "setting", "parameter", "property", "variable"];
    const VALUES: [&str; 2] = ["value", "values"];
    let is_among = |cell: &[u8], names: &[&str]| {
        names.iter().any(|name| cell.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
    };
    let names = |key, value| is_among(key, &KEYS) && is_among(value, &VALUES);
    names(first, second) || names(second, first)
}

/// Whether a header names a column for what the other one is read as.
pub(super) fn is_swapped(first: &[u8], second: &[u8]) -> bool {
    first.trim_ascii().eq_ignore_ascii_case(b"value")
        || second.trim_ascii().eq_ignore_ascii_case(b"key")
}

/// Splits a line into key and value.
pub(super) fn split(line: &[u8]) -> Result<(Bytes, Bytes), String> {
    let tab = line.iter().position(|b| *b == b'\t').ok_or("there is no tab after the key")?;
    let (key, rest) = line.split_at(tab);
    Ok((Bytes::copy_from_slice(key), Bytes::copy_from_slice(rest.get(1..).unwrap_or_default())))
}

/// A column, as spreadsheets write it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Column {
    pub(super) text: Vec<u8>,
    /// Whether the column is quoted.
    pub(super) is_quoted: bool,
}

impl Column {
    /// Whether the column needs its quotation marks.
    pub(super) fn needs_quotes(&self) -> bool {
        self.is_quoted && self.text.iter().any(|byte| b"\"\t\n".contains(byte))
    }
}

/// Splits a line into columns, some of them quoted; `None` if the quotation marks are misplaced or
/// not closed.
pub(super) fn columns(line: &[u8]) -> Option<Vec<Column>> {
    let mut columns = Vec::new();
    let mut rest = line;
    loop {
        let mut column = Column::default();
        if let Some(mut quoted) = rest.strip_prefix(b"\"") {
            column.is_quoted = true;
            loop {
                let end = quoted.iter().position(|byte| *byte == b'"')?;
                column.text.extend(quoted.get(..end)?);
                quoted = quoted.get(end + 1..)?;
                let Some(behind) = quoted.strip_prefix(b"\"") else { break };
                column.text.push(b'"');
                quoted = behind;
            }
            rest = quoted;
        } else {
            let end = rest.iter().position(|byte| *byte == b'\t').unwrap_or(rest.len());
            column.text.extend(rest.get(..end)?);
            rest = rest.get(end..)?;
        }
        columns.push(column);
        match rest.split_first() {
            None => return Some(columns),
            Some((b'\t', behind)) => rest = behind,
            Some(_) => return None,
        }
    }
}

/// Splits a line with quoted columns into key and value.
pub(super) fn split_quoted(line: &[u8]) -> Result<(Bytes, Bytes), String> {
    let columns = columns(line).ok_or("its quotation marks are misplaced or not closed")?;
    match <[Column; 2]>::try_from(columns) {
        Ok([key, value]) => Ok((key.text.into(), value.text.into())),
        Err(columns) => Err(format!("it has {} columns, not key and value", columns.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_columns_follow_spreadsheet_rules() {
        let read = |line: &[u8]| split_quoted(line).map(|(key, value)| [key, value]);
        assert_eq!(read(b"\"a\"\t\"b\tc\"").unwrap(), [&b"a"[..], b"b\tc"]);
        assert_eq!(read(b"a\t\"{\"\"b\"\":1}\"").unwrap(), [&b"a"[..], b"{\"b\":1}"]);
        assert_eq!(read(b"\"\"\t5\" pipe").unwrap(), [&b""[..], b"5\" pipe"]);
        for bad in [&b"\"a\"b\t1"[..], b"\"a\t1", b"\"a\"", b"a\tb\t"] {
            read(bad).unwrap_err();
        }
    }

    #[test]
    fn only_ambiguous_records_are_marked() {
        let mut writer = Writer::default();
        assert_eq!(writer.record(b"a", b"\"1\"").unwrap(), b"a\t\"1\"\n");
        assert_eq!(writer.record(b"key", b"value").unwrap(), b"key\tvalue\n");
        assert_eq!(writer.record(b"b", b"\xff").unwrap(), b"\n\r\nb\t\xff\n");
        assert_eq!(writer.record(b"c", b"\xff").unwrap(), b"c\t\xff\n");
        assert_eq!(writer.record(b"c\n", b""), None);
        assert_eq!(Writer::default().record(b"key", b"value").unwrap(), b"\n\r\nkey\tvalue\n");
    }
}
