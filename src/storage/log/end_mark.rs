//! The high-water mark of the log: a file beside its directory that says how far the log was durable.
//!
//! Why it exists: the segments cannot show that their end is missing. A newest segment that was deleted,
//! emptied, zeroed or replaced by an older version looks like a log that was never written further.
//!
//! Promises: the mark is never ahead of the durable log, so no power cut makes a start refuse the log. It names a
//! segment durably before one of its batches is acknowledged. It is overwritten after each batch without a sync: it is exact
//! unless the power was cut, and then as old as the system's last write-back. Relies on: a sector is never torn.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{Fields, VERSION};
use crate::{Disk, DiskFile, OpenMode, StorageError};

const MAGIC: u32 = u32::from_le_bytes(*b"TTEN");
/// The bytes of a mark before its checksum.
const COVERED: usize = 32;

/// How far a log was durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EndMark {
    /// The newest segment.
    pub(super) seq: u64,
    /// The size of its file.
    pub(super) len: u64,
    /// The last batch.
    pub(super) lsn: u64,
}

/// Returns the path of the mark of the log in `dir`. It is outside of `dir`, which may be on another disk.
pub fn end_mark_path(dir: &Path) -> PathBuf {
    dir.with_extension("used")
}

impl EndMark {
    /// Reads the mark of the log in `dir`. `None` if the file is missing, empty as release 0.3.0 leaves it, or
    /// damaged: the log has lost nothing then.
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, StorageError> {
        let path = end_mark_path(dir);
        let failed = |error| StorageError::io("read the end of the log in", &path, error);
        if !disk.exists(&path).map_err(failed)? {
            return Ok(None);
        }
        let mut bytes = [0; COVERED + 4];
        let file = disk.open(&path, OpenMode::Read).map_err(failed)?;
        file.read_at(0, &mut bytes).map_err(failed)?;
        Ok(Self::decode(&bytes))
    }

    fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(COVERED + 4);
        out.extend_from_slice(&MAGIC.to_le_bytes());
        out.extend_from_slice(&[VERSION, 0, 0, 0]);
        for number in [self.seq, self.len, self.lsn] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&crc32c::crc32c(&out).to_le_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields(bytes);
        if (fields.u32()?, fields.u8()?) != (MAGIC, VERSION) {
            return None;
        }
        fields.take(3)?;
        let mark = Self { seq: fields.u64()?, len: fields.u64()?, lsn: fields.u64()? };
        (fields.u32()? == crc32c::crc32c(bytes.get(..COVERED)?)).then_some(mark)
    }
}

/// Writes the mark of a log.
#[derive(Debug)]
pub(super) struct EndMarkFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// `None` while the disk has no space for it.
    file: Option<Arc<dyn DiskFile>>,
    /// The last mark of this process.
    last: Option<EndMark>,
}

impl EndMarkFile {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        Self { disk, path: end_mark_path(dir), file: None, last: None }
    }

    /// Opens the file, or creates it durably. Even an empty one shows that there was a log.
    pub(super) fn open(&mut self) -> Result<(), StorageError> {
        let mode = |exists| if exists { OpenMode::ReadWrite } else { OpenMode::Create };
        match self
            .disk
            .exists(&self.path)
            .and_then(|exists| self.disk.open(&self.path, mode(exists)))
        {
            Ok(file) => self.file = Some(file),
            Err(error) => return self.write_failed(error),
        }
        let dir = self.path.parent().unwrap_or(Path::new(""));
        self.disk.sync_dir(dir).map_err(|error| self.sync_failed(error))
    }

    /// Replaces the mark by a later one. Only the first of each segment is synced.
    pub(super) fn advance(&mut self, mark: EndMark) -> Result<(), StorageError> {
        let last = self.last.replace(mark);
        assert!(
            last.is_none_or(|last| last.seq <= mark.seq && last.lsn < mark.lsn),
            "the end of the log goes back from {last:?} to {mark:?}"
        );
        let is_first = last.is_none_or(|last| last.seq != mark.seq);
        if is_first && self.file.is_none() {
            self.open()?;
        }
        let Some(file) = &self.file else { return Ok(()) };
        match file.write_at(0, &mark.encode()) {
            Ok(()) if is_first => file.sync().map_err(|error| self.sync_failed(error)),
            Ok(()) => Ok(()),
            Err(error) => self.write_failed(error),
        }
    }

    /// Goes on without the file if the disk is full: the node must run, so that it can free space.
    fn write_failed(&mut self, error: std::io::Error) -> Result<(), StorageError> {
        let error = StorageError::write("record the end of the log in", &self.path, error);
        if !error.is_refused_write() {
            return Err(error);
        }
        tracing::warn!(
            file = %self.path.display(),
            "the disk has no room to record the end of the log: until the next segment, only other nodes \
             can notice that the log has lost its end"
        );
        self.file = None;
        Ok(())
    }

    fn sync_failed(&self, error: std::io::Error) -> StorageError {
        StorageError::io("sync the end of the log in", &self.path, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    #[test]
    #[should_panic = "the end of the log goes back"]
    fn mark_never_goes_back() {
        let mut file = EndMarkFile::new(Arc::new(SimDisk::new()), Path::new("log"));
        file.advance(EndMark { seq: 1, len: 512, lsn: 7 }).unwrap();
        file.advance(EndMark { seq: 1, len: 512, lsn: 6 }).unwrap();
    }
}
