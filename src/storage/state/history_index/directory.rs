//! The directory of the history index, and the marker with which its database is closed.
//!
//! ```text
//! clean   version u8 | postcard of `Marker` | CRC-32C of both
//! ```
//!
//! Promises: a marker counts once. Without one, sled does not open the files.

#![allow(clippy::disallowed_methods, reason = "sled's directory is outside of Disk")]

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use bytes::BufMut;
use serde::{Deserialize, Serialize};

use super::IndexedFiles;
use crate::StorageError;
use tetrarch_runtime::whole_file;

const MARKER: &str = "clean";

/// Longest marker, in bytes. With a longer one the index is built again.
const MARKER_BYTES_MAX: u64 = 256 * 1024 * 1024;
const VERSION: u8 = 1;

/// What a closed database has.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Marker {
    pub(super) rows: u64,
    /// The sum of the rows' hashes.
    pub(super) digest: u64,
    pub(super) files: IndexedFiles,
}

impl Marker {
    /// Writes the marker, after the files of sled were synced. A power cut may lose it.
    pub(super) fn write(&self, dir: &Path) -> Result<(), StorageError> {
        let mut bytes =
            postcard::serialize_with_flavor(self, vec![VERSION]).expect("a marker is plain data");
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        fs::write(dir.join(MARKER), bytes).map_err(|e| StorageError::io("close", dir, e))
    }

    /// Reads the marker and removes it durably; `None` if any of that fails.
    pub(super) fn consume(dir: &Path) -> Option<Self> {
        let bytes = whole_file::read(dir.join(MARKER), MARKER_BYTES_MAX).ok()?;
        fs::remove_file(dir.join(MARKER)).ok()?;
        fs::File::open(dir).ok()?.sync_all().ok()?;
        let (content, crc) = bytes.split_last_chunk::<4>()?;
        let is_whole = crc32c::crc32c(content) == u32::from_le_bytes(*crc);
        postcard::from_bytes(content.strip_prefix(&[VERSION]).filter(|_| is_whole)?).ok()
    }
}

/// Removes the directory, or a file in its place.
pub(super) fn remove(dir: &Path) -> Result<(), StorageError> {
    let removed = if dir.is_dir() { fs::remove_dir_all(dir) } else { fs::remove_file(dir) };
    removed.or_else(|error| match error.kind() {
        ErrorKind::NotFound => Ok(()),
        _ => Err(StorageError::io("remove", dir, error)),
    })
}
