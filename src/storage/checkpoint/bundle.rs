//! The bytes of a checkpoint that are sent to another node.
//!
//! ```text
//! whole        its file
//! incremental  magic "TTRBNDL\n" | manifest length u32 | one copy of the manifest | its files, in its order
//! ```
//!
//! Promises: memory is bounded by one chunk, and the files stay until they are sent.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::stored_file::StoredFile;
use super::{Checkpoint, format, reader};
use crate::{DiskFile, StorageError};

pub(super) const MAGIC: &[u8; 8] = b"TTRBNDL\n";

/// Reads a checkpoint from its start, as bytes.
#[derive(Debug)]
pub struct CheckpointReader {
    /// What precedes the files and was not returned yet.
    head: Bytes,
    /// The files with their lengths.
    files: Vec<(StoredFile, u64)>,
    /// The number of the files that are sent.
    sent: usize,
    open: Option<Arc<dyn DiskFile>>,
    offset: u64,
    /// Tells the store that the files are in use.
    _checkpoint: Checkpoint,
}

impl CheckpointReader {
    pub(super) fn new(checkpoint: &Checkpoint) -> Self {
        let (parts, mut head) = (checkpoint.parts(), BytesMut::new());
        let manifest = parts.manifest();
        if !parts.is_whole {
            let encoded = manifest.encode();
            head.put_slice(MAGIC);
            head.put_u32_le(format::length(encoded.len()));
            head.put_slice(&encoded);
        }
        let lengths = manifest.files().map(|file| file.bytes);
        let files = parts.files().cloned().zip(lengths).collect();
        Self {
            head: head.freeze(),
            files,
            sent: 0,
            open: None,
            offset: 0,
            _checkpoint: checkpoint.clone(),
        }
    }

    /// Returns the next bytes, at most `max` of them; `None` at the end. Blocks.
    pub fn read(&mut self, max: usize) -> Result<Option<Bytes>, StorageError> {
        if !self.head.is_empty() {
            return Ok(Some(self.head.split_to(max.min(self.head.len()))));
        }
        let Some((stored, len)) = self.files.get(self.sent) else { return Ok(None) };
        let file = match self.open.take() {
            Some(file) => file,
            None => reader::open_complete(stored.shared_disk(), stored.path())?.0,
        };
        let want = usize::try_from(len - self.offset).unwrap_or(usize::MAX).min(max);
        let bytes = reader::read_exactly(&*file, stored.path(), self.offset, want)?;
        self.offset += bytes.len() as u64;
        if self.offset < *len {
            self.open = Some(file);
        } else {
            (self.sent, self.offset) = (self.sent + 1, 0);
        }
        Ok(Some(bytes))
    }
}
