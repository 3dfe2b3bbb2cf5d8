//! TSV with a header row, as `kv export --format tsv` writes it for spreadsheets.
//!
//! The columns are the fields of an NDJSON record. A cell is written in three steps:
//!
//! 1. Bytes that a spreadsheet would change, such as control characters or a space at the end, make it [`ENCODED`].
//! 2. Text that a spreadsheet could take for a formula, a number, a date or a truth value gets the [`TEXT_MARK`].
//! 3. A cell with a quotation mark or with a common separator is quoted.
//!
//! Some spreadsheets remove the text mark when they open a file, and others keep it. The cells of the header have one
//! too, so a reader knows which has happened.
//!
//! Promises: a record is one line of UTF-8, and reads back unchanged. The header has more than two columns, so it is
//! not the first line of any export without a header: those begin with [`super::EXACT`] if the first value has a tab.

use std::borrow::Cow;

use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use serde_json::{Map, Value};

use super::columns;
use crate::records::Record;
use tetrarch_runtime::text::is_unseen;

/// The first line of an export. The brackets keep it recognisable after a user has deleted the last four columns.
pub(crate) const HEADER: &str =
    "'[key]\t'[value]\t'[content_type]\t'[expires_at_ms]\t'[ttl_ms]\t'[field_types]\n";

/// The columns of which a header without brackets needs one beside `key` and `value`.
const ATTRIBUTES: [&str; 5] = ["content_type", "expires_at_ms", "ttl", "ttl_ms", "field_types"];

/// The columns whose cells are JSON.
const JSON_COLUMNS: [&str; 3] = ["expires_at_ms", "ttl_ms", "field_types"];

/// The character before a cell that tells a spreadsheet that it is text.
const TEXT_MARK: &str = "'";

/// The beginning of a cell whose rest is percent-encoded.
const ENCODED: &str = "percent:";

const ENCODED_ASCII: &AsciiSet = &CONTROLS.add(b'%');

/// The most characters of an integer that no spreadsheet shows or saves with an exponent.
const PLAIN_INTEGER_CHARS: usize = 9;

const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

/// Formats a record as a line below [`HEADER`].
pub(crate) fn row(record: &Record) -> String {
    let attributes = [
        record.content_type.clone(),
        record.expires_at_ms.map(|ms| ms.to_string()),
        record.ttl_ms.map(|ms| ms.to_string()),
        record.field_types.as_ref().map(Value::to_string),
    ];
    let mut cells = vec![cell(&record.key), cell(&record.value)];
    cells.extend(attributes.map(|text| cell(text.unwrap_or_default().as_bytes())));
    cells.join("\t") + "\n"
}

/// Returns whether a line is one of [`row`] that would be misread without its header.
pub(crate) fn is_row(line: &[u8]) -> bool {
    let Ok(line) = std::str::from_utf8(line) else { return false };
    let cells: Vec<&str> = line.splitn(7, '\t').map(|cell| cell.trim_start_matches('"')).collect();
    let [_key, _value, content_type, expires_at_ms, ttl_ms, field_types] = cells[..] else {
        return false;
    };
    let is_time =
        |cell: &str| cell.trim_start_matches(TEXT_MARK).bytes().all(|byte| byte.is_ascii_digit());
    let has_attributes = (content_type.is_empty() || content_type.contains('/'))
        && is_time(expires_at_ms)
        && is_time(ttl_ms)
        && (field_types.is_empty() || field_types.starts_with(TEXT_MARK));
    let is_escaped = |cell: &&str| cell.starts_with(TEXT_MARK) || cell.starts_with(ENCODED);
    has_attributes && (!content_type.is_empty() || cells.iter().any(is_escaped))
}

fn cell(bytes: &[u8]) -> String {
    let text = printable(bytes);
    let mark = if needs_mark(&text) { TEXT_MARK } else { "" };
    if text.contains(['"', ',', ';', ' ']) {
        format!("\"{mark}{}\"", text.replace('"', "\"\""))
    } else {
        format!("{mark}{text}")
    }
}

/// Returns the bytes as text that a spreadsheet saves unchanged.
fn printable(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.contains(is_unseen)
        && !text.ends_with(char::is_whitespace)
        && !text.starts_with(ENCODED)
    {
        return text.into();
    }
    let encoded = format!("{ENCODED}{}", percent_encode(bytes, ENCODED_ASCII));
    match encoded.strip_suffix(' ') {
        Some(before_space) => format!("{before_space}%20").into(),
        None => encoded.into(),
    }
}

/// Whether a spreadsheet could take a cell for anything but this text, or this small integer.
fn needs_mark(text: &str) -> bool {
    let is_integer = text.parse::<i64>().is_ok_and(|number| number.to_string() == text);
    if text.is_empty() || (is_integer && text.len() <= PLAIN_INTEGER_CHARS) {
        return false;
    }
    let begins_as_text = text.starts_with(|first: char| first.is_alphabetic())
        || text.starts_with(['{', '[', '/', '_']);
    let is_truth_value = ["true", "false"].iter().any(|word| text.eq_ignore_ascii_case(word));
    let first_letters = text.get(..3).unwrap_or_default().to_ascii_lowercase();
    let may_be_date = MONTHS.contains(&first_letters.as_str())
        && text.contains(|character: char| character.is_ascii_digit());
    !begins_as_text || is_truth_value || may_be_date
}

/// The header row of a file, which tells how to read the other rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// The names of the columns, in lower case.
    names: Vec<String>,
    /// Whether the cells still have their text marks.
    has_marks: bool,
}

/// The cells of a record.
#[derive(Debug, Default)]
pub(crate) struct Row {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// The other cells that are not empty, as the fields of an NDJSON record.
    pub(crate) fields: Map<String, Value>,
}

impl Header {
    /// Reads a line that names the columns `key` and `value`, in brackets or with at least one attribute.
    pub(crate) fn parse(line: &[u8]) -> Option<Self> {
        let (mut names, mut has_marks, mut has_brackets) = (Vec::new(), false, false);
        for column in columns(line)? {
            let text = std::str::from_utf8(&column.text).ok()?.trim();
            has_marks |= text.starts_with(TEXT_MARK);
            let text = text.trim_start_matches(TEXT_MARK);
            has_brackets |= text == "[key]";
            let name = text.trim_matches(['[', ']']).to_lowercase();
            if !name.is_empty() && names.contains(&name) {
                return None;
            }
            names.push(name);
        }
        while names.pop_if(|name| name.is_empty()).is_some() {}
        let has = |wanted: &str| names.iter().any(|name| name == wanted);
        let is_header =
            has("key") && has("value") && (has_brackets || ATTRIBUTES.into_iter().any(has));
        is_header.then_some(Self { names, has_marks })
    }

    /// Returns whether two headers name the same columns.
    pub(crate) fn has_columns_of(&self, other: &Self) -> bool {
        self.names == other.names
    }

    /// Reads a row. Empty cells at its end may be left out, unless it lacks a line end too.
    pub(crate) fn row(&self, line: &[u8], has_line_end: bool) -> Result<Row, String> {
        let misquoted = "its quotation marks are misplaced or not closed";
        let cells = columns(line).ok_or(misquoted)?;
        if cells.iter().any(|cell| !cell.is_quoted && cell.text.contains(&b'\n')) {
            return Err(misquoted.to_owned());
        }
        if cells.iter().skip(self.names.len()).any(|cell| !cell.text.is_empty()) {
            return Err("it has more columns than the header".to_owned());
        }
        let left_out = self.names.get(cells.len()..).unwrap_or_default();
        if let Some(name) = left_out.iter().find(|name| *name == "value" || !has_line_end) {
            return Err(format!("it ends before the column {name}, so it may be cut off"));
        }
        let mut row = Row::default();
        for (name, cell) in self.names.iter().zip(cells) {
            let bytes = self.content(&cell.text);
            match name.as_str() {
                "key" => row.key = bytes,
                "value" => row.value = bytes,
                _ if bytes.is_empty() => {}
                _ => {
                    row.fields.insert(name.clone(), field(name, &bytes)?);
                }
            }
        }
        Ok(row)
    }

    /// Returns the bytes that an unquoted cell stands for.
    fn content(&self, cell: &[u8]) -> Bytes {
        let unmarked = cell.strip_prefix(TEXT_MARK.as_bytes()).filter(|_| self.has_marks);
        let text = unmarked.unwrap_or(cell);
        match text.strip_prefix(ENCODED.as_bytes()) {
            Some(encoded) => percent_decode(encoded).collect(),
            None => Bytes::copy_from_slice(text),
        }
    }
}

/// Converts a cell to a field. One that should be JSON stays text if it is not, which the check of the field reports.
fn field(name: &str, cell: &[u8]) -> Result<Value, String> {
    let text = std::str::from_utf8(cell).map_err(|error| format!("{name} is no text: {error}"))?;
    match serde_json::from_str(text) {
        Ok(json) if JSON_COLUMNS.contains(&name) => Ok(json),
        _ => Ok(Value::from(text)),
    }
}

#[cfg(test)]
mod tests;
