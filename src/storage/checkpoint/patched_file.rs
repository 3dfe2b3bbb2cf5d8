//! A file for reading that is made of ranges of another file and of bytes in memory.
//!
//! Why it exists: the readable blocks of a damaged checkpoint are read in place, like a whole one.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::DiskFile;

/// A file that consists of parts.
#[derive(Debug)]
pub(super) struct PatchedFile {
    original: Arc<dyn DiskFile>,
    /// Each part with its offset in this file.
    parts: Vec<(u64, Part)>,
    len: u64,
}

#[derive(Debug)]
enum Part {
    Memory(Bytes),
    /// The bytes of the original from this offset on.
    Original(u64),
}

impl PatchedFile {
    pub(super) fn new(original: Arc<dyn DiskFile>) -> Self {
        Self { original, parts: Vec::new(), len: 0 }
    }

    /// Returns the offset of the next part.
    pub(super) fn end(&self) -> u64 {
        self.len
    }

    pub(super) fn push_bytes(&mut self, bytes: Bytes) {
        let at = self.len;
        self.len += bytes.len() as u64;
        self.parts.push((at, Part::Memory(bytes)));
    }

    /// Appends `len` bytes of the original, from `offset` on.
    pub(super) fn push_range(&mut self, offset: u64, len: u64) {
        let continues = matches!(self.parts.last(),
            Some((at, Part::Original(start))) if start + (self.len - at) == offset);
        if !continues {
            self.parts.push((self.len, Part::Original(offset)));
        }
        self.len += len;
    }

    /// Reads from the one part that has `offset`, which is below the length.
    fn read_part(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let next = self.parts.partition_point(|(at, _)| *at <= offset);
        let end = self.parts.get(next).map_or(self.len, |(at, _)| *at);
        let Some((at, part)) = self.parts.get(next.saturating_sub(1)) else { return Ok(0) };
        let count = usize::try_from(end - offset).unwrap_or(usize::MAX).min(buffer.len());
        let (buffer, _) = buffer.split_at_mut(count);
        match part {
            Part::Original(start) => self.original.read_at(start + (offset - at), buffer),
            Part::Memory(bytes) => {
                let from = usize::try_from(offset - at).map_err(io::Error::other)?;
                buffer.copy_from_slice(&bytes.slice(from..from + count));
                Ok(count)
            }
        }
    }
}

fn only_read() -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, "a damaged checkpoint is only read")
}

impl DiskFile for PatchedFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < buffer.len() && offset + (done as u64) < self.len {
            match self.read_part(offset + done as u64, buffer.split_at_mut(done).1)? {
                0 => break,
                count => done += count,
            }
        }
        Ok(done)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn write_at(&self, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Err(only_read())
    }

    fn sync(&self) -> io::Result<()> {
        Err(only_read())
    }

    fn set_len(&self, _len: u64) -> io::Result<()> {
        Err(only_read())
    }
}
