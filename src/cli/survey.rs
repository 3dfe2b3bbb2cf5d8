//! Detection of an import's dialect, before anything is written.
//!
//! Why it exists: editors and spreadsheets save the same records in many ways. An input with one
//! possible meaning is read accordingly; an ambiguous one is rejected with its line, so that no key
//! or value is ever a guess. The output of `kv export` is never taken for text of a spreadsheet.
//!
//! Promises: all of an input is examined, so a pipe is read like a file with the same bytes.

use std::io::{self, BufRead};

use super::input::RereadableInput;
use super::lines::{Line, Lines};
use super::records::{Dialect, Format, Record, Records, seems_tsv};
use super::tsv;

/// The reason for which an input is rejected.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    /// The input could not be read.
    #[error("{0}")]
    Unread(#[from] io::Error),
    /// A line is ambiguous or invalid.
    #[error("line {line}: {why}; {advice}")]
    Line { line: u64, why: String, advice: &'static str },
}

const TO_UTF8: &str = "save it as UTF-8";
const NOT_UTF8: &str = "convert it (`iconv -f WINDOWS-1252 -t UTF-8` if it comes from Windows), or use \
                        --raw if the bytes are intended";
const TWO_COLUMNS: &str = "leave only key and value, or use --raw if everything after the first tab is \
                           the value";
const ONE_A_LINE: &str = "use --format consul if its values are base64, as in an export of Consul; \
                          otherwise write one object per line (`jq -c '.[]'`)";
const SAY_TSV: &str = "use --format tsv if a tab separates key and value";
const TITLE: &str = "use --header to skip both, or --no-header if they are records";
const SAY_HEADER: &str = "use --header to skip it, or --no-header if it is a record";
const SWAPPED: &str = "put the key column first, or use --no-header if this line is a record";

/// Detects how to read an input. `header` says whether the first line names the columns, if the
/// user has specified it.
pub(super) fn survey(
    input: &RereadableInput,
    format: Format,
    header: Option<bool>,
) -> Result<Dialect, Refusal> {
    let counts = Counts::of(input.text()?)?;
    let mut dialect = Dialect {
        cr: counts.feeds == 0 && counts.returns > 0,
        crlf: counts.pairs > 0,
        ..Dialect::default()
    };
    if format == Format::Tsv && dialect.cr {
        // Otherwise the input is one line with carriage returns in its value.
        dialect.cr = every_line(input.text()?, dialect, |line| line.contains(&b'\t'))?;
    }
    // Text has no control characters. If there are any, other non-text bytes are probably intended
    // too; the import counts the records that contain them.
    let is_binary = format == Format::Tsv && counts.has_controls;
    if counts.has_high && !is_binary {
        check_utf8(input.text()?, format, dialect)?;
    }
    if format == Format::Ndjson {
        let mut violation = None;
        each_line(input.text()?, dialect, |number, line| {
            violation = if line.trim_ascii().starts_with(b"[") {
                Some((number, "it begins a JSON array", ONE_A_LINE))
            } else if seems_tsv(line) {
                Some((number, "it is not JSON", SAY_TSV))
            } else {
                None
            };
            false
        })?;
        if let Some((number, why, advice)) = violation {
            return Err(refused(number, why, advice));
        }
    }
    if format == Format::Tsv && !is_table(input.text()?, dialect) {
        check_no_later_header(input.text()?, dialect)?;
        dialect = with_columns(input, dialect)?;
        dialect = with_header(input.text()?, dialect, header)?;
    }
    Ok(dialect)
}

fn refused(line: u64, why: &str, advice: &'static str) -> Refusal {
    Refusal::Line { line, why: why.to_owned(), advice }
}

/// Whether TSV begins with a header that names further columns, and so needs no detection.
fn is_table(text: impl BufRead, dialect: Dialect) -> bool {
    let mut records = Records::new(text, Format::Tsv, dialect);
    records.next();
    records.is_table()
}

/// Refuses TSV with further columns whose header is below a title, or was sorted among the rows. An export without a
/// header may have such a line as a record, but begins with a key and a value.
fn check_no_later_header(text: impl BufRead, dialect: Dialect) -> Result<(), Refusal> {
    let is_pair = |line: &[u8]| {
        tsv::split(line)
            .is_ok_and(|(_, value)| !value.contains(&b'\t') && !value.trim_ascii().is_empty())
    };
    let (mut is_first, mut header_line) = (true, None);
    each_line(text, dialect, |number, line| {
        if std::mem::take(&mut is_first) {
            return !is_pair(line);
        }
        header_line = tsv::table::Header::parse(line).map(|_| number);
        header_line.is_none()
    })?;
    match header_line {
        Some(line) => Err(refused(line, "it is the header", "make it the first line")),
        None => Ok(()),
    }
}

/// Detects the quotation marks and the empty columns of TSV.
fn with_columns(input: &RereadableInput, mut dialect: Dialect) -> Result<Dialect, Refusal> {
    dialect.empty_columns = empty_columns(input.text()?, dialect)?;
    let columns = Columns::of(input.text()?, dialect)?;
    if columns.has_quotes {
        let mut quoted = Dialect { quoted: true, ..dialect };
        quoted.empty_columns = empty_columns(input.text()?, quoted)?;
        let quotes = Quotes::of(input.text()?, quoted)?;
        if quotes.all || quotes.needed {
            dialect = quoted;
        }
        if let (Some((line, why)), true) = (quotes.violation, columns.in_quotes) {
            return Err(Refusal::Line { line, why, advice: TWO_COLUMNS });
        }
    }
    if !dialect.quoted && columns.lines > 1 && columns.same.is_some_and(|tabs| tabs > 1) {
        return Err(refused(1, "like all other lines, it has more than two columns", TWO_COLUMNS));
    }
    Ok(dialect)
}

/// Decides whether the first line of TSV is a header.
fn with_header(
    text: impl BufRead,
    dialect: Dialect,
    header: Option<bool>,
) -> Result<Dialect, Refusal> {
    if header == Some(false) {
        return Ok(Dialect { has_no_header: true, ..dialect });
    }
    let mut records = Records::new(text, Format::Tsv, dialect);
    // A malformed record is reported when the input is read again.
    let Record { line, key, value, .. } = records.next().and_then(Result::ok).unwrap_or_default();
    let (line, is_exact) = (line.max(1), records.is_exact());
    let second = records.next().and_then(Result::ok).unwrap_or_default();
    let has_no_value = !is_exact && value.trim_ascii().is_empty();
    if has_no_value && header.is_none() && tsv::seems_header(&second.key, &second.value) {
        return Err(refused(line, "it is a title above the header", TITLE));
    }
    let seems_header = !is_exact && tsv::seems_header(&key, &value);
    let title = header.is_some() || (!is_exact && tsv::is_header(&key, &value));
    if (title || seems_header) && tsv::is_swapped(&key, &value) {
        return Err(refused(line, "the header has the value before the key", SWAPPED));
    }
    if seems_header && !title {
        return Err(refused(line, "it looks like the names of columns", SAY_HEADER));
    }
    Ok(Dialect { title, ..dialect })
}

/// The kinds of bytes in a text.
#[derive(Debug, Default)]
struct Counts {
    feeds: u64,
    /// Carriage returns without a following line feed.
    returns: u64,
    /// Carriage returns with a following line feed.
    pairs: u64,
    /// Whether there are control characters.
    has_controls: bool,
    has_high: bool,
}

impl Counts {
    fn of(mut text: impl BufRead) -> io::Result<Self> {
        let mut counts = Self::default();
        let mut before = 0;
        loop {
            let chunk = text.fill_buf()?;
            if chunk.is_empty() {
                break;
            }
            for &byte in chunk {
                match byte {
                    b'\n' if before == b'\r' => {
                        counts.feeds += 1;
                        counts.pairs += 1;
                    }
                    b'\n' => counts.feeds += 1,
                    0x80.. => counts.has_high = true,
                    // Spreadsheets write a vertical tab for a line break within a cell, documents a
                    // form feed for a page break.
                    b'\t' | b'\x0b' | b'\x0c' | b'\r' | b' '..=b'~' => {}
                    _ => counts.has_controls = true,
                }
                counts.returns += u64::from(byte == b'\r');
                before = byte;
            }
            let taken = chunk.len();
            text.consume(taken);
        }
        counts.returns -= counts.pairs;
        Ok(counts)
    }
}

/// Calls a function for each non-blank line and its number, up to [`tsv::EXACT`], until it returns
/// `false`.
fn each_line(
    text: impl BufRead,
    dialect: Dialect,
    mut take: impl FnMut(u64, &[u8]) -> bool,
) -> io::Result<()> {
    let mut lines = Lines::new(text, dialect.line_end());
    let mut mark = tsv::MarkDetector::default();
    while let Some(line) = lines.next()? {
        let Line::Whole(line) = line else { continue };
        if mark.found(&line) {
            break;
        }
        let text = dialect.without_empty_columns(lines.text(&line));
        if !tsv::is_blank(text) && !take(lines.number, text) {
            break;
        }
    }
    Ok(())
}

fn every_line(
    text: impl BufRead,
    dialect: Dialect,
    is_so: impl Fn(&[u8]) -> bool,
) -> io::Result<bool> {
    let mut all = true;
    each_line(text, dialect, |_, line| {
        all = is_so(line);
        all
    })?;
    Ok(all)
}

fn check_utf8(text: impl BufRead, format: Format, dialect: Dialect) -> Result<(), Refusal> {
    let mut refusal = None;
    each_line(text, dialect, |line, text| {
        let Err(error) = std::str::from_utf8(text) else { return true };
        let byte = text.get(error.valid_up_to()).copied().unwrap_or_default();
        let why = format!("the byte {byte:#04x} is not UTF-8 text");
        let advice = if format == Format::Ndjson { TO_UTF8 } else { NOT_UTF8 };
        refusal = Some(Refusal::Line { line, why, advice });
        false
    })?;
    refusal.map_or(Ok(()), Err)
}

/// Returns the number of empty columns after the value, if there are several records and all have
/// the same; otherwise 0, and a tab at the end of a line belongs to its value.
fn empty_columns(text: impl BufRead, dialect: Dialect) -> io::Result<usize> {
    let mut lines = Lines::new(text, dialect.line_end());
    let mut mark = tsv::MarkDetector::default();
    let (mut records, mut common) = (0_u64, None);
    while let Some(line) = if dialect.quoted { lines.next_quoted()? } else { lines.next()? } {
        let Line::Whole(line) = line else { continue };
        if mark.found(&line) {
            break;
        }
        let text = lines.text(&line);
        if tsv::is_blank(text) {
            continue;
        }
        let columns = match dialect.quoted {
            true => tsv::columns(text).map_or(0, |columns| columns.len()),
            false => text.split(|byte| *byte == b'\t').count(),
        };
        let further = columns.saturating_sub(2);
        let are_empty = text.iter().rev().take(further).all(|byte| *byte == b'\t');
        if further == 0 || !are_empty || *common.get_or_insert(further) != further {
            return Ok(0);
        }
        records += 1;
    }
    Ok(common.filter(|_| records > 1).unwrap_or(0))
}

/// The common properties of a table's lines.
#[derive(Debug, Default)]
struct Columns {
    lines: u64,
    /// The number of tabs, if it is the same in all lines.
    same: Option<usize>,
    /// Whether any column begins with a quotation mark.
    has_quotes: bool,
    /// Whether every line begins and ends with a quotation mark.
    in_quotes: bool,
}

impl Columns {
    fn of(text: impl BufRead, dialect: Dialect) -> io::Result<Self> {
        let mut found = Self { in_quotes: true, ..Self::default() };
        each_line(text, dialect, |_, line| {
            let tabs = line.iter().filter(|byte| **byte == b'\t').count();
            found.same = match found.lines {
                0 => Some(tabs),
                _ => found.same.filter(|before| *before == tabs),
            };
            found.lines += 1;
            found.has_quotes |=
                line.starts_with(b"\"") || line.windows(2).any(|two| two == b"\t\"");
            found.in_quotes &= line.len() > 1 && line.starts_with(b"\"") && line.ends_with(b"\"");
            true
        })?;
        Ok(found)
    }
}

/// The use of quotation marks in a table.
#[derive(Debug, Default)]
struct Quotes {
    /// Whether every column is quoted.
    all: bool,
    /// Whether a column needs its quotation marks, and all of them are valid.
    needed: bool,
    /// The first line that is not a quoted key and value, with the reason.
    violation: Option<(u64, String)>,
}

impl Quotes {
    fn of(text: impl BufRead, dialect: Dialect) -> io::Result<Self> {
        let mut found = Self { all: true, ..Self::default() };
        let mut lines = Lines::new(text, dialect.line_end());
        let mut mark = tsv::MarkDetector::default();
        loop {
            let first = lines.number + 1;
            let line = match lines.next_quoted()? {
                None => break,
                Some(Line::Whole(line)) => line,
                Some(Line::TooLong) => {
                    let why = "its quotation marks are misplaced or not closed".to_owned();
                    return Ok(Self { violation: Some((first, why)), ..Self::default() });
                }
            };
            if mark.found(&line) {
                break;
            }
            let text = dialect.without_empty_columns(lines.text(&line));
            if tsv::is_blank(text) {
                continue;
            }
            // A tab on a further line belongs to another record.
            let mut further = text.splitn(2, |byte| *byte == b'\n').skip(1);
            let is_one = !further.any(|lines| lines.contains(&b'\t'));
            let fits = tsv::split_quoted(text).and_then(|_| match is_one {
                true => Ok(()),
                false => Err("its quotation marks are misplaced or not closed".to_owned()),
            });
            if let Err(why) = fits {
                return Ok(Self { violation: Some((first, why)), ..Self::default() });
            }
            let columns = tsv::columns(text).unwrap_or_default();
            found.all &= columns.iter().all(|column| column.is_quoted);
            found.needed |= columns.iter().any(tsv::Column::needs_quotes);
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests;
