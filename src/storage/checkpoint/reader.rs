//! Reads a checkpoint's file: its header and footer, and parts of a known length.
//!
//! Promises: a file that is missing, or shorter than expected, is reported as corrupt, with path and
//! offset.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::format::{self, FOOTER_BYTES, Footer};
use super::stored_file::StoredFile;
use super::{Applied, LinkedSegment, linked_file};
use crate::{Disk, DiskFile, GroupId, OpenMode, StorageError};

/// The contents of a checkpoint's header and footer.
#[derive(Debug)]
pub(super) struct CheckpointHeader {
    pub(super) group: GroupId,
    pub(super) applied: Applied,
    pub(super) first_block: u64,
    pub(super) footer_offset: u64,
    pub(super) footer: Footer,
}

/// Bytes of a file that were found to be valid, with their checksum.
#[derive(Clone, Copy, Debug)]
pub(super) struct CheckedRange {
    at: u64,
    len: u32,
    crc: u32,
}

impl CheckedRange {
    /// Describes the bytes that a file has at an offset.
    pub(super) fn of(at: u64, bytes: &[u8]) -> Self {
        Self { at, len: format::length(bytes.len()), crc: crc32c::crc32c(bytes) }
    }

    pub(super) const fn len(&self) -> usize {
        self.len as usize
    }
}

/// An open file, from which a table reads its blocks and the pages of its index and filter.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) path: PathBuf,
    /// The file's handle, if it is in a checkpoint's directory.
    pub(super) stored: Option<StoredFile>,
}

impl Source {
    /// Reads bytes again, and checks that they are the same.
    pub(super) fn read_again(&self, range: CheckedRange) -> Result<Vec<u8>, StorageError> {
        let mut bytes = vec![0; range.len()];
        fill(&*self.file, &self.path, range.at, &mut bytes).map_err(|e| self.record_damage(e))?;
        if crc32c::crc32c(&bytes) != range.crc {
            let reason = "the checksum of a page of the index or the filter does not match";
            return Err(self.record_damage(format::corrupt(&self.path, range.at, reason)));
        }
        Ok(bytes)
    }

    /// Reads a range in pieces of so many bytes, and calls `visit` with the offset and the bytes of each.
    pub(super) fn read_in_pieces(
        &self,
        range: Range<u64>,
        piece_bytes: usize,
        visit: &mut dyn FnMut(u64, &[u8]),
    ) -> Result<(), StorageError> {
        let mut piece = Vec::new();
        for at in range.clone().step_by(piece_bytes) {
            let left = usize::try_from(range.end - at).unwrap_or(piece_bytes);
            piece.resize(left.min(piece_bytes), 0);
            fill(&*self.file, &self.path, at, &mut piece)?;
            visit(at, &piece);
        }
        Ok(())
    }

    /// Makes the next start check the file if an error shows that it is damaged; returns that error.
    pub(super) fn record_damage(&self, mut error: StorageError) -> StorageError {
        if let (StorageError::Corrupt { reason, .. }, Some(stored)) = (&mut error, &self.stored) {
            if stored.paths().len() > 1 {
                reason.push_str(
                    "; the damage may be in a .segment file whose name begins with the same number",
                );
            }
            stored.suspect();
        }
        error
    }
}

pub(super) fn read_header(
    file: &dyn DiskFile,
    path: &Path,
) -> Result<CheckpointHeader, StorageError> {
    let len = file.len().map_err(|e| failed("read checkpoint", path, e))?;
    let mut read = |offset, want| read_exactly(file, path, offset, want);
    let (group, applied, first_block) = format::decode_header(path, &mut read)?;
    let footer_offset = len.saturating_sub(FOOTER_BYTES as u64);
    if footer_offset < first_block {
        return Err(format::corrupt(path, len, "the file ends before its footer"));
    }
    let bytes = read(footer_offset, FOOTER_BYTES)?;
    let footer = format::decode_footer(path, footer_offset, bytes)?;
    if footer.index_offset < first_block || footer.index_offset > footer_offset {
        return Err(format::corrupt(path, footer_offset, "the index lies outside of the file"));
    }
    Ok(CheckpointHeader { group, applied, first_block, footer_offset, footer })
}

/// Opens a file with the parts that it has in segments of the log; also returns these segments.
pub(super) fn open_complete(
    disk: &Arc<dyn Disk>,
    path: &Path,
) -> Result<(Arc<dyn DiskFile>, Vec<LinkedSegment>), StorageError> {
    linked_file::complete(disk, path, open(&**disk, path)?)
}

pub(super) fn open(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn DiskFile>, StorageError> {
    disk.open(path, OpenMode::Read).map_err(|error| failed("open checkpoint", path, error))
}

pub(super) fn failed(action: &'static str, path: &Path, error: std::io::Error) -> StorageError {
    match error.kind() {
        std::io::ErrorKind::NotFound => format::corrupt(path, 0, "the file is missing"),
        _ => StorageError::io(action, path, error),
    }
}

pub(super) fn read_exactly(
    file: &dyn DiskFile,
    path: &Path,
    offset: u64,
    want: usize,
) -> Result<Bytes, StorageError> {
    let mut buffer = BytesMut::zeroed(want);
    fill(file, path, offset, &mut buffer)?;
    Ok(buffer.freeze())
}

/// Fills the whole buffer from `offset`; fails if the file is too short.
pub(super) fn fill(
    file: &dyn DiskFile,
    path: &Path,
    offset: u64,
    buffer: &mut [u8],
) -> Result<(), StorageError> {
    let want = buffer.len();
    let got = file.read_at(offset, buffer).map_err(|e| failed("read checkpoint", path, e))?;
    if got < want {
        let reason = format!("the file ends within {want} bytes that must be there");
        return Err(format::corrupt(path, offset + got as u64, &reason));
    }
    Ok(())
}
