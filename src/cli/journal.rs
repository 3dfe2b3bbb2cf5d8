//! The journal of an import: the acknowledged keys, each with a hash of its value.
//!
//! Why it exists: an interrupted import can continue (`--resume`), and `kv verify` can check for
//! each key whether the acknowledged value exists.
//!
//! Promises: a value's line is written only after the acknowledgement. An incomplete last line is removed when the
//! journal is opened again. A line is the xxh3-64 of the value in 16 hex digits, a tab, and the percent-encoded key. If
//! a record has attributes, such as a deadline, a line with `+` and their hash comes first; older releases take it for
//! an earlier value. The journal ends with [`COMPLETE`] only while it lists every write that may have taken effect.

use std::collections::HashMap;
use std::fs::OpenOptions;
use std::io::{BufWriter, Read, Seek, SeekFrom, Write};
use std::path::Path;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde_json::json;
use xxhash_rust::xxh3::xxh3_64;

use super::records::Record;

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
        let has_attributes =
            content_type.is_some() || expires_at_ms.is_some() || field_types.is_some();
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

pub(super) fn hash(value: &[u8]) -> u64 {
    xxh3_64(value)
}

/// A journal open for appending.
#[derive(Debug)]
pub(super) struct Journal {
    file: BufWriter<std::fs::File>,
    /// Whether it lists all writes of the earlier imports.
    pub(super) was_complete: bool,
}

impl Journal {
    /// Opens or creates a journal and removes an incomplete last line.
    pub(super) fn open(path: &Path) -> std::io::Result<Self> {
        let mut options = OpenOptions::new();
        let mut file = options.create(true).truncate(false).read(true).write(true).open(path)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        // The length up to the end of the last complete line.
        let whole = bytes.iter().rposition(|b| matches!(b, b'\n' | b'\r')).map_or(0, |at| at + 1);
        let whole = u64::try_from(whole).unwrap_or(u64::MAX);
        file.set_len(whole)?;
        file.seek(SeekFrom::Start(whole))?;
        let has_end = bytes.ends_with(COMPLETE.as_bytes());
        if has_end {
            file.sync_all()?;
        }
        Ok(Self { file: BufWriter::new(file), was_complete: has_end || bytes.is_empty() })
    }

    pub(super) fn append(&mut self, key: &[u8], hash: RecordHash) -> std::io::Result<()> {
        let key = percent_encode(key, NON_ALPHANUMERIC);
        if let Some(attributes) = hash.attributes {
            writeln!(self.file, "+{attributes:016x}\t{key}")?;
        }
        writeln!(self.file, "{:016x}\t{key}", hash.value)
    }

    pub(super) fn flush(&mut self) -> std::io::Result<()> {
        self.file.flush()
    }

    /// Ends the journal of an import. `is_certain` says whether the outcome of each of its writes is known.
    pub(super) fn close(&mut self, is_certain: bool) -> std::io::Result<()> {
        if self.was_complete && is_certain {
            self.file.write_all(COMPLETE.as_bytes())?;
        }
        self.flush()
    }
}

/// Reads a journal. An incomplete last line is skipped; any other damage is an error.
pub(super) fn load(path: &Path) -> std::io::Result<Acked> {
    let text = std::fs::read_to_string(path)?;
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
        if line.is_empty() {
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
    fn a_journal_that_an_editor_has_saved_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("acked");
        for end in ["\r\n", "\r", " \n"] {
            std::fs::write(&path, format!("01\ta{end}02\tb{end}{COMPLETE}{end}")).unwrap();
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
    }
}
