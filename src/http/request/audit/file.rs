//! The files of the audit log.
//!
//! ```text
//!   FILE -> FILE.1 -> … -> FILE.7 -- its administrative records --> FILE.admin -> … -> FILE.admin.7
//! ```
//!
//! Promises: a file of [`AUDIT_FILE_BYTES`] is renamed, and there are at most [`AUDIT_FILES_MAX`] of each
//! series. Only administrative records displace administrative records. A file that was moved away is begun
//! anew, and the older ones stay. A device or a pipe is never renamed. A file of another program is never
//! written, renamed or deleted.

#![allow(clippy::disallowed_methods, reason = "no simulation has an audit log")]

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::Kind;
use super::limits::AUDIT_QUEUE_BYTES;
use super::pending::{PendingFiles, append_to};
use crate::limits::{AUDIT_FILE_BYTES, AUDIT_FILES_MAX};
use tetrarch_runtime::own_files::FileKind;

const AUDIT_FILE: FileKind = FileKind { name: "an audit log", has_mark: has_record };

/// The file that is being written, and the older ones.
pub(super) struct AuditFiles {
    series: Series,
    pending: PendingFiles,
}

impl AuditFiles {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Self::with_file_bytes(path, AUDIT_FILE_BYTES)
    }

    pub(super) fn with_file_bytes(path: &Path, bytes_max: u64) -> io::Result<Self> {
        check_names(path)?;
        let pending = PendingFiles::beside(path);
        Ok(Self { series: Series::open(path.to_owned(), bytes_max)?, pending })
    }

    pub(super) fn path(&self) -> &Path {
        &self.series.path
    }

    /// Appends a line. If no new file can be begun, only an administrative record is added to the old one.
    pub(super) fn write(&mut self, kind: Kind, line: &[u8]) -> io::Result<()> {
        match self.make_capacity(line.len()) {
            Err(error) if kind != Kind::Admin => Err(error),
            _ => self.series.file.write_all(line),
        }
    }

    /// Writes the record that precedes a change. It becomes a line of the log if it can have no file of its
    /// own: beside a pipe, or in a directory that the node may not write.
    pub(super) fn write_ahead(&mut self, number: u64, line: &[u8]) -> io::Result<()> {
        let is_file = self.series.is_file()?;
        if is_file && self.pending.write(number, line).is_ok() {
            return Ok(());
        }
        self.write(Kind::Admin, line)?;
        if is_file { self.series.file.sync_data() } else { Ok(()) }
    }

    /// Appends a line, and removes the pending record once the line is on the disk.
    pub(super) fn write_final(&mut self, number: u64, kind: Kind, line: &[u8]) -> io::Result<()> {
        self.write(kind, line)?;
        if !self.pending.exists(number) {
            return Ok(());
        }
        self.series.file.sync_data()?;
        // The log may have begun a new file.
        self.pending.sync_directory()?;
        self.pending.remove(number)
    }

    /// Appends the pending records that a killed node has left.
    pub(super) fn recover(&mut self) -> io::Result<()> {
        if !self.series.is_file()? {
            return Ok(());
        }
        let all = self.pending.all()?;
        all.into_iter().try_for_each(|(line, number)| self.write_final(number, Kind::Admin, &line))
    }

    fn make_capacity(&mut self, bytes: usize) -> io::Result<()> {
        if !self.series.is_full(bytes)? {
            return Ok(());
        }
        older_paths(self.path()).iter().try_for_each(|path| AUDIT_FILE.check(path))?;
        if self.series.first_free_number().is_none() {
            self.retire_oldest()?;
        }
        self.series.rotate()
    }

    /// Moves the administrative records of the oldest file to their own series, and deletes that file.
    fn retire_oldest(&self) -> io::Result<()> {
        let path = self.series.numbered(AUDIT_FILES_MAX - 1);
        let mut oldest = BufReader::new(File::open(&path)?);
        let (mut kept, mut line) = (None::<Series>, Vec::new());
        // No record is longer than the queue.
        while oldest.by_ref().take(AUDIT_QUEUE_BYTES as u64).read_until(b'\n', &mut line)? > 0 {
            if is_kept(&line) {
                let Series { path, bytes_max, .. } = &self.series;
                let series = match &mut kept {
                    Some(series) => series,
                    None => kept.insert(Series::open(with_suffix(path, "admin"), *bytes_max)?),
                };
                if series.is_full(line.len())? {
                    series.rotate()?;
                }
                series.file.write_all(&line)?;
            }
            line.clear();
        }
        kept.map_or(Ok(()), |series| series.file.sync_data())?;
        fs::remove_file(path)
    }
}

/// Fails if a file of another program has one of the names of a log. The node need not be able to read them all.
pub(super) fn check_names(log: &Path) -> io::Result<()> {
    if is_link_to_stream(log) || fs::metadata(log).is_ok_and(|metadata| !metadata.is_file()) {
        return Ok(());
    }
    for path in older_paths(log).into_iter().chain([log.to_owned()]) {
        if let Err(error) = AUDIT_FILE.check(&path)
            && error.kind() == io::ErrorKind::AlreadyExists
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Returns all names that a rotation may write, rename or delete, except that of the log itself.
fn older_paths(log: &Path) -> Vec<PathBuf> {
    let admin = with_suffix(log, "admin");
    let mut paths = Vec::new();
    for number in (1..AUDIT_FILES_MAX).map(|number| number.to_string()) {
        paths.extend([with_suffix(log, &number), with_suffix(&admin, &number)]);
    }
    paths.push(admin);
    paths
}

/// Returns whether a text has a record of any release, or only the part of one that a full disk has taken.
fn has_record(text: &str) -> bool {
    const START: &str = r#"{"time":""#;
    const SECOND_FIELDS: [&str; 4] =
        [r#""kind":"admin""#, r#""kind":"refusal""#, r#""kind":"data""#, r#""request_id":""#];
    let is_record = |after_start: &str| {
        let Some((_time, rest)) = after_start.split_once(',') else { return false };
        SECOND_FIELDS.iter().any(|field| rest.starts_with(field))
    };
    let is_torn = START.starts_with(text) || (text.starts_with(START) && !text.contains('}'));
    is_torn || text.split(START).skip(1).any(is_record)
}

/// Returns whether a path is a link such as `/dev/stdout`, which may lead to a file.
fn is_link_to_stream(path: &Path) -> bool {
    path.parent() == Some(Path::new("/dev"))
        || ["/dev/fd", "/proc"].iter().any(|directory| path.starts_with(directory))
}

/// Returns whether a line is an administrative record. A line of release 0.2.0 has no kind, and may be one.
fn is_kept(line: &[u8]) -> bool {
    let second_field = line.split(|byte| *byte == b',').nth(1);
    !matches!(second_field, Some(br#""kind":"refusal""# | br#""kind":"data""#))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{suffix}"));
    name.into()
}

/// A file that is being written, and its numbered predecessors.
struct Series {
    path: PathBuf,
    file: File,
    bytes_max: u64,
}

impl Series {
    fn open(path: PathBuf, bytes_max: u64) -> io::Result<Self> {
        Ok(Self { file: append_to(&path)?, path, bytes_max })
    }

    /// Returns whether the path names a regular file, and no pipe or device.
    fn is_file(&self) -> io::Result<bool> {
        Ok(!is_link_to_stream(&self.path) && self.file.metadata()?.is_file())
    }

    /// Returns whether a new file must begin before these bytes. Opens the path again if another program has
    /// moved the file away.
    fn is_full(&mut self, bytes: usize) -> io::Result<bool> {
        if !self.is_file()? {
            return Ok(false);
        }
        let mut open = self.file.metadata()?;
        let named = fs::metadata(&self.path);
        if !named.is_ok_and(|named| (named.dev(), named.ino()) == (open.dev(), open.ino())) {
            self.file = append_to(&self.path)?;
            open = self.file.metadata()?;
        }
        Ok(open.len() > 0 && open.len() + bytes as u64 > self.bytes_max)
    }

    fn numbered(&self, number: usize) -> PathBuf {
        with_suffix(&self.path, &number.to_string())
    }

    fn first_free_number(&self) -> Option<usize> {
        (1..AUDIT_FILES_MAX).find(|number| !self.numbered(*number).exists())
    }

    /// Renames `FILE` to `FILE.1`, `FILE.1` to `FILE.2`, and so on. It stops at the first free number, so
    /// that attempts which fail halfway delete no further file.
    fn rotate(&mut self) -> io::Result<()> {
        let last = self.first_free_number().unwrap_or(AUDIT_FILES_MAX - 1);
        for number in (1..last).rev() {
            fs::rename(self.numbered(number), self.numbered(number + 1))?;
        }
        fs::rename(&self.path, self.numbered(1))?;
        self.file = append_to(&self.path)?;
        Ok(())
    }
}
