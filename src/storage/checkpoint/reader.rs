//! Reads a checkpoint's file: its header and footer, and parts of a known length.
//!
//! Promises: a file that is missing, or shorter than expected, is reported as corrupt, with path and
//! offset.

use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::format::{self, FOOTER_BYTES, Footer};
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
