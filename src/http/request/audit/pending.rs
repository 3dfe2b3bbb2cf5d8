//! The records of administrative changes that have begun and not ended.
//!
//! Why it exists: a node may be killed between a change and its record, and the log should have one line for
//! a request. So the record that precedes a change has a file of its own, `.FILE.pending.NUMBER`, until the
//! log has the final one.
//!
//! Promises: a written record is on the disk. The last complete line of a file is its record.

#![allow(clippy::disallowed_methods, reason = "no simulation has an audit log")]

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::de::IgnoredAny;

use super::limits::AUDIT_PENDING_BYTES_MAX;
use tetrarch_runtime::whole_file;

/// The files of the pending records of one log.
pub(super) struct PendingFiles {
    directory: PathBuf,
    /// The name of a file before its number.
    prefix: String,
}

impl PendingFiles {
    pub(super) fn beside(log: &Path) -> Self {
        let directory = log.parent().filter(|parent| !parent.as_os_str().is_empty());
        let name = log.file_name().unwrap_or_default().to_string_lossy();
        Self {
            directory: directory.unwrap_or(Path::new(".")).to_owned(),
            prefix: format!(".{name}.pending."),
        }
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{}{number}", self.prefix))
    }

    /// Writes the record of a change, or a more complete one.
    pub(super) fn write(&self, number: u64, line: &[u8]) -> io::Result<()> {
        let mut file = append_to(&self.path(number))?;
        file.write_all(line)?;
        file.sync_data()?;
        self.sync_directory()
    }

    /// Makes the names in the directory durable.
    pub(super) fn sync_directory(&self) -> io::Result<()> {
        File::open(&self.directory)?.sync_all()
    }

    pub(super) fn exists(&self, number: u64) -> bool {
        self.path(number).exists()
    }

    pub(super) fn remove(&self, number: u64) -> io::Result<()> {
        fs::remove_file(self.path(number))
    }

    /// Returns the line and the number of each file, the oldest first. A line is empty if the node was killed
    /// while it wrote the first one, and so before the change.
    pub(super) fn all(&self) -> io::Result<Vec<(Vec<u8>, u64)>> {
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let number = name.to_str().and_then(|name| name.strip_prefix(&self.prefix));
            let Some(number) = number.and_then(|number| number.parse().ok()) else { continue };
            let text = whole_file::read(self.path(number), AUDIT_PENDING_BYTES_MAX)?;
            let is_complete = |line: &&[u8]| {
                line.ends_with(b"\n") && serde_json::from_slice::<IgnoredAny>(line).is_ok()
            };
            let line = text.split_inclusive(|byte| *byte == b'\n').rfind(is_complete);
            all.push((line.unwrap_or_default().to_vec(), number));
        }
        // A line begins with its time.
        all.sort();
        Ok(all)
    }
}

pub(super) fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}
