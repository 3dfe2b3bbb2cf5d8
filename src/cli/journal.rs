//! The journal of an import: the acknowledged keys, each with a hash of its value.
//!
//! Why it exists: an interrupted import can continue (`--resume`), and `kv verify` can check for
//! each key whether the acknowledged value exists.
//!
//! Promises: a value's line is written only after the acknowledgement. An incomplete last line is removed when the
//! journal is opened again. A line is the xxh3-64 of the value in 16 hex digits, a tab, and the percent-encoded key. If
//! a record has attributes, such as a deadline, a line with `+` and their hash comes first; older releases take it for
//! an earlier value. The journal ends with [`COMPLETE`] only while it lists every write that may have taken effect.
//! While an import runs, and after it was killed, the journal ends with [`OPEN`] instead. A file that does not begin
//! like a journal is never changed.

use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde_json::json;
use xxhash_rust::xxh3::xxh3_64;

use super::records::Record;
use crate::limits::{IMPORT_JOURNAL_BUFFER_BYTES, IMPORT_JOURNAL_BYTES_MAX};
use tetrarch_runtime::own_files::FileKind;
use tetrarch_runtime::whole_file;

/// The newest acknowledged record of each key.
pub(super) type Acked = HashMap<Vec<u8>, RecordHash>;

/// What the journal keeps of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHash {
    pub(super) value: u64,
    /// The hash of its content type, deadline, TTL and field types, if it has any.
    attributes: Option<u64>,
}

impl RecordHash {
    pub(super) fn of(record: &Record) -> Self {
        let Record { content_type, expires_at_ms, ttl_ms, field_types, .. } = record;
        let has_attributes = content_type.is_some() || record.expires() || field_types.is_some();
        let attributes =
            has_attributes.then(|| json!([content_type, expires_at_ms, ttl_ms, field_types]));
        Self {
            value: hash(&record.value),
            attributes: attributes.map(|list| hash(list.to_string().as_bytes())),
        }
    }
}

/// The hash of a key that was deleted, or whose value is being written in several requests.
pub(super) const NO_VALUE: RecordHash = RecordHash { value: 0, attributes: None };

/// The end of a complete journal. It has no line end, so every release skips it, and removes it before it appends.
const COMPLETE: &str = "# complete";

/// The end of a journal whose import may have requests without a response, followed by the seconds for which those can
/// take effect. It has no line end either.
const OPEN: &str = "# requests can take effect for seconds: ";

const JOURNAL_FILE: FileKind = FileKind { name: "an import journal", has_mark: begins_as_journal };

/// Returns whether the first line of a text is one that an import of any release writes.
fn begins_as_journal(text: &str) -> bool {
    let text = text.trim_start_matches('\u{feff}').trim_start();
    let line = text.split(['\n', '\r']).next().unwrap_or_default();
    let line = line.trim_start_matches(COMPLETE).trim_end_matches(' ');
    let Some((hash, key)) = line.trim_start_matches('+').split_once('\t') else {
        return line.is_empty() || line.starts_with(OPEN);
    };
    hash.len() == 16
        && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
        && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'%')
}

pub(super) fn hash(value: &[u8]) -> u64 {
    xxh3_64(value)
}

/// A journal open for appending.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    /// The length of the complete lines in the file.
    length: u64,
    /// The lines that are not in the file yet.
    unwritten: Vec<u8>,
    /// The most seconds for which a request can take effect after it was sent.
    open_seconds: u64,
    /// Whether it lists all writes of the earlier imports.
    pub(super) was_complete: bool,
}

impl Journal {
    /// Opens or creates a journal and removes an incomplete last line.
    pub(super) fn open(path: &Path) -> std::io::Result<Self> {
        JOURNAL_FILE.check(path)?;
        let mut options = OpenOptions::new();
        let file = options.create(true).truncate(false).read(true).write(true).open(path)?;
        let bytes = whole_file::read_open(&file, IMPORT_JOURNAL_BYTES_MAX)?;
        // The length up to the end of the last complete line.
        let whole = bytes.iter().rposition(|b| matches!(b, b'\n' | b'\r')).map_or(0, |at| at + 1);
        let length = u64::try_from(whole).unwrap_or(u64::MAX);
        let has_end = bytes.ends_with(COMPLETE.as_bytes());
        let open_seconds = open_seconds(&bytes).unwrap_or(0);
        let was_complete = has_end || bytes.is_empty();
        let mut journal = Self { file, length, unwritten: Vec::new(), open_seconds, was_complete };
        journal.write_with_end(&journal.open_mark())?;
        if has_end {
            journal.file.sync_all()?;
        }
        Ok(journal)
    }

    /// Returns for how long the requests so far, also those of an import that was killed, can still take effect.
    pub(super) const fn open_for(&self) -> Duration {
        Duration::from_secs(self.open_seconds)
    }

    /// Stores that a request is about to be sent which can take effect for this long.
    pub(super) fn note_request(&mut self, open_for: Duration) -> std::io::Result<()> {
        if open_for <= self.open_for() {
            return Ok(());
        }
        self.open_seconds = open_for.as_secs() + 1;
        self.flush()?;
        self.file.sync_data()
    }

    fn open_mark(&self) -> String {
        match self.open_seconds {
            0 => String::new(),
            seconds => format!("{OPEN}{seconds}"),
        }
    }

    /// Writes the new lines over the old end, together with the new one, so that a kill leaves one of the two.
    fn write_with_end(&mut self, end: &str) -> std::io::Result<()> {
        let text = [&self.unwritten, end.as_bytes()].concat();
        self.file.write_all_at(&text, self.length)?;
        self.file.set_len(self.length + text.len() as u64)?;
        self.length += self.unwritten.len() as u64;
        self.unwritten.clear();
        Ok(())
    }

    pub(super) fn append(&mut self, key: &[u8], hash: RecordHash) -> std::io::Result<()> {
        let key = percent_encode(key, NON_ALPHANUMERIC);
        if let Some(attributes) = hash.attributes {
            writeln!(self.unwritten, "+{attributes:016x}\t{key}")?;
        }
        writeln!(self.unwritten, "{:016x}\t{key}", hash.value)?;
        if self.unwritten.len() >= IMPORT_JOURNAL_BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    pub(super) fn flush(&mut self) -> std::io::Result<()> {
        self.write_with_end(&self.open_mark())
    }

    /// Ends the journal of an import whose requests can take no effect any more. `is_certain` says whether the outcome
    /// of each of its writes is known.
    pub(super) fn close(&mut self, is_certain: bool) -> std::io::Result<()> {
        self.write_with_end(if self.was_complete && is_certain { COMPLETE } else { "" })
    }
}

/// Returns the number after [`OPEN`] in the last line of a journal, to which an editor may have added a line end.
fn open_seconds(journal: &[u8]) -> Option<u64> {
    let last_line = journal.trim_ascii_end().rsplit(|byte| matches!(byte, b'\n' | b'\r')).next()?;
    std::str::from_utf8(last_line).ok()?.strip_prefix(OPEN)?.parse().ok()
}

/// Reads a journal. An incomplete last line is skipped; any other damage is an error.
pub(super) fn load(path: &Path) -> std::io::Result<Acked> {
    let text = whole_file::read_text(path, IMPORT_JOURNAL_BYTES_MAX)?;
    let text = text.trim_start_matches('\u{feff}');
    if text.trim_start().starts_with(['[', '{']) {
        let why = "it is JSON, not a journal; name a file of records without a flag before it";
        return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, why));
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let whole = text.rfind('\n').map_or("", |at| text.get(..at).unwrap_or_default());
    let mut acked = Acked::new();
    let mut attributes_line = None;
    for (number, line) in whole.lines().enumerate() {
        // An editor has added a line end, or journals were concatenated.
        let line = line.trim_start_matches(COMPLETE).trim();
        if line.is_empty() || line.starts_with(OPEN) {
            continue;
        }
        let parsed = line
            .split_once('\t')
            .and_then(|(hash, key)| Some((u64::from_str_radix(hash, 16).ok()?, key)));
        let Some((hash, key)) = parsed else {
            let text = format!("line {} is not HASH<TAB>KEY", number + 1);
            return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, text));
        };
        if line.starts_with('+') {
            attributes_line = Some((key, hash));
            continue;
        }
        let of_this_key = attributes_line.take().filter(|(earlier, _)| *earlier == key);
        let attributes = of_this_key.map(|(_, attributes)| attributes);
        acked.insert(percent_decode_str(key).collect(), RecordHash { value: hash, attributes });
    }
    Ok(acked)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(value: u64) -> RecordHash {
        RecordHash { value, attributes: None }
    }

    #[test]
    fn journal_continues_after_a_torn_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("acked");
        let mut journal = Journal::open(&path).unwrap();
        journal.append(b"a\t\n", plain(1)).unwrap();
        journal.append(b"b", plain(2)).unwrap();
        journal.flush().unwrap();
        drop(journal);
        let mut text = std::fs::read_to_string(&path).unwrap();
        text.push_str("00000000000000");
        std::fs::write(&path, text).unwrap();
        assert_eq!(load(&path).unwrap().len(), 2);
        let mut journal = Journal::open(&path).unwrap();
        journal.append(b"a\t\n", plain(3)).unwrap();
        journal.flush().unwrap();
        let acked = load(&path).unwrap();
        assert_eq!(acked.get(&b"a\t\n"[..]), Some(&plain(3)));
        assert_eq!(acked.get(&b"b"[..]), Some(&plain(2)));
    }

    #[test]
    fn open_requests_are_remembered_until_an_import_ends() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("acked");
        let mut killed = Journal::open(&path).unwrap();
        killed.note_request(Duration::from_millis(1_600)).unwrap();
        killed.append(b"a", plain(1)).unwrap();
        killed.flush().unwrap();
        killed.note_request(Duration::from_secs(1)).unwrap();
        // The second import is killed while it waits.
        for _ in 0..2 {
            let resumed = Journal::open(&path).unwrap();
            assert_eq!(resumed.open_for(), Duration::from_secs(2));
            assert!(!resumed.was_complete);
        }
        assert_eq!(load(&path).unwrap(), Acked::from([(b"a".to_vec(), plain(1))]));
        Journal::open(&path).unwrap().close(true).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "0000000000000001\ta\n");
    }

    #[test]
    fn a_journal_that_an_editor_has_saved_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("acked");
        for end in ["\r\n", "\r", " \n"] {
            let text = format!("{:016x}\ta{end}{:016x}\tb{end}{COMPLETE}{end}", 1, 2);
            std::fs::write(&path, text).unwrap();
            assert!(!Journal::open(&path).unwrap().was_complete);
            assert_eq!(
                load(&path).unwrap(),
                Acked::from([(b"a".to_vec(), plain(1)), (b"b".to_vec(), plain(2))])
            );
        }
    }

    #[test]
    fn a_file_that_is_no_journal_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("acked");
        std::fs::write(&path, "hello\nworld\n").unwrap();
        assert!(load(&path).unwrap_err().to_string().contains("line 1"));
        std::fs::write(&path, "{\"kvs\":[]}").unwrap();
        assert!(load(&path).unwrap_err().to_string().contains("not a journal"));
        for text in ["{\"kvs\":[]}", "12345", "01\ta\n", "# complete list\nmilk"] {
            std::fs::write(&path, text).unwrap();
            Journal::open(&path).unwrap_err();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        }
    }
}
