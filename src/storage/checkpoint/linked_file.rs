//! A history file that leaves long values in segments of the log, to which it has hard links.
//!
//! ```text
//! file     the bytes of `format` without the extents | trailer
//! trailer  version u8 | postcard of `Links` | length of both u32 | CRC-32C of both | magic "TTRLINKS"
//! ```
//!
//! Promises: readers get the bytes of a complete file, whose checksums cover the extents too. So only
//! this node knows of the links, and other nodes receive a plain file. Relies on: a log that changes no
//! durable entry, and reuses no segment that has another name.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};

use super::directory::{HISTORY_FILE, link_path};
use super::{format, reader};
use crate::{Disk, DiskFile, OpenMode, StorageError};

const MAGIC: &[u8; 8] = b"TTRLINKS";
const VERSION: u8 = 1;
/// Bytes of the trailer's length, checksum and magic.
const END_BYTES: usize = 4 + 4 + MAGIC.len();

/// A segment of the log that a history file has a link to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LinkedSegment {
    pub(crate) number: u64,
    /// The length of the segment.
    pub(crate) bytes: u64,
    /// The bytes of it that belong to the history file.
    pub(crate) used: u64,
}

/// Consecutive bytes of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Extent {
    pub(crate) segment: u64,
    pub(crate) offset: u32,
    pub(crate) len: u32,
}

/// The parts of a file that are in segments.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Links {
    /// The segments, in ascending order.
    pub(super) segments: Vec<LinkedSegment>,
    /// The extents in their order, each with the number of the file's own bytes before it.
    pub(super) extents: Vec<(u64, Extent)>,
}

impl Links {
    /// Returns the trailer; a file without segments has none.
    pub(super) fn encode(&self) -> Vec<u8> {
        if self.segments.is_empty() {
            return Vec::new();
        }
        let mut bytes =
            postcard::serialize_with_flavor(self, vec![VERSION]).expect("links are plain data");
        let (len, crc) = (format::length(bytes.len()), crc32c::crc32c(&bytes));
        bytes.put_u32_le(len);
        bytes.put_u32_le(crc);
        bytes.put_slice(MAGIC);
        bytes
    }

    /// Reads the trailer of a file if it has one; also returns its offset.
    fn read(file: &dyn DiskFile, path: &Path) -> Result<Option<(Self, u64)>, StorageError> {
        if path.extension() != Some(HISTORY_FILE.as_ref()) {
            return Ok(None);
        }
        let len = file.len().map_err(|e| reader::failed("read checkpoint", path, e))?;
        let Some(end_at) = len.checked_sub(END_BYTES as u64) else { return Ok(None) };
        let mut end = reader::read_exactly(file, path, end_at, END_BYTES)?;
        let (len, crc) = (end.get_u32_le(), end.get_u32_le());
        if end != MAGIC[..] {
            return Ok(None);
        }
        let wrong = || format::corrupt(path, end_at, "the list of links is not valid");
        let at = end_at.checked_sub(len.into()).ok_or_else(wrong)?;
        let bytes = reader::read_exactly(file, path, at, format::part_length(path, at, len)?)?;
        let checked = bytes.split_first().filter(|_| crc32c::crc32c(&bytes) == crc);
        let (&found, rest) = checked.ok_or_else(wrong)?;
        if found != VERSION {
            return Err(StorageError::Version { path: path.to_owned(), found, known: VERSION });
        }
        let links: Self = postcard::from_bytes(rest).map_err(|_invalid| wrong())?;
        let is_sorted = links.extents.iter().map(|(own, _)| *own).chain([at]).is_sorted();
        if is_sorted { Ok(Some((links, at))) } else { Err(wrong()) }
    }
}

/// Returns the complete bytes of the checkpoint file at `path`, and the segments that have parts of them.
pub(super) fn complete(
    disk: &Arc<dyn Disk>,
    path: &Path,
    file: Arc<dyn DiskFile>,
) -> Result<(Arc<dyn DiskFile>, Vec<LinkedSegment>), StorageError> {
    let Some((links, own_bytes)) = Links::read(&*file, path)? else {
        return Ok((file, Vec::new()));
    };
    for segment in &links.segments {
        // This error names the missing link, which that of a later read would not.
        reader::open(&**disk, &link_path(path, segment.number))?;
    }
    let mut linked = 0;
    let place = |(own, extent): (u64, Extent)| {
        let start = own + linked;
        linked += u64::from(extent.len);
        PlacedExtent { start, own, extent }
    };
    let extents = links.extents.into_iter().map(place).collect();
    let (disk, path, len) = (Arc::clone(disk), path.to_owned(), own_bytes + linked);
    Ok((Arc::new(LinkedFile { disk, path, file, extents, len }), links.segments))
}

/// An extent with its offset in the complete file, and the number of the file's own bytes before it.
#[derive(Debug)]
struct PlacedExtent {
    start: u64,
    own: u64,
    extent: Extent,
}

impl PlacedExtent {
    fn end(&self) -> u64 {
        self.start + u64::from(self.extent.len)
    }
}

#[derive(Debug)]
struct LinkedFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    extents: Vec<PlacedExtent>,
    len: u64,
}

impl LinkedFile {
    /// Returns the file that has the byte at an offset, the byte's offset in it, and how many bytes it has
    /// from there on. A segment is opened for each read, so that links take no descriptors in between.
    fn source(&self, offset: u64) -> io::Result<(Arc<dyn DiskFile>, u64, u64)> {
        let begun = self.extents.partition_point(|placed| placed.start <= offset);
        let (before, after) = self.extents.split_at(begun);
        if let Some(placed) = before.last().filter(|placed| offset < placed.end()) {
            let link = link_path(&self.path, placed.extent.segment);
            let at = u64::from(placed.extent.offset) + (offset - placed.start);
            return Ok((self.disk.open(&link, OpenMode::Read)?, at, placed.end() - offset));
        }
        let at = before.last().map_or(offset, |placed| placed.own + (offset - placed.end()));
        let end = after.first().map_or(self.len, |placed| placed.start);
        Ok((Arc::clone(&self.file), at, end.saturating_sub(offset)))
    }
}

impl DiskFile for LinkedFile {
    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while let Some(rest) = buffer.get_mut(done..).filter(|rest| !rest.is_empty()) {
            let (file, at, len) = self.source(offset + done as u64)?;
            let len = usize::try_from(len).unwrap_or(usize::MAX).min(rest.len());
            match file.read_at(at, rest.split_at_mut(len).0)? {
                0 => break,
                count => done += count,
            }
        }
        Ok(done)
    }

    fn is_cached(&self, offset: u64) -> bool {
        self.source(offset).ok().is_none_or(|(file, at, _)| file.is_cached(at))
    }

    fn prefetch(&self, offset: u64, len: u64) {
        if let Ok((file, at, _)) = self.source(offset) {
            file.prefetch(at, len);
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::disk::SimDisk;

    const PATH: &str = "1.history";

    /// Returns the bytes of a segment.
    fn segment(number: u64) -> Vec<u8> {
        let mut rng = fastrand::Rng::with_seed(number);
        (0..200).map(|_| rng.u8(..)).collect()
    }

    /// Opens a file with these bytes, beside links to two segments.
    fn open(bytes: &[u8]) -> Result<Arc<dyn DiskFile>, StorageError> {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        for number in 0..2 {
            let link = disk.open(&link_path(PATH.as_ref(), number), OpenMode::Create).unwrap();
            link.write_at(0, &segment(number)).unwrap();
        }
        let file = disk.open(PATH.as_ref(), OpenMode::Create).unwrap();
        file.write_at(0, bytes).unwrap();
        Ok(complete(&disk, PATH.as_ref(), file)?.0)
    }

    fn links(extents: Vec<(u64, Extent)>) -> Links {
        let segments = (0..2).map(|number| LinkedSegment { number, bytes: 200, used: 0 });
        Links { segments: segments.collect(), extents }
    }

    proptest! {
        #[test]
        fn any_range_reads_as_in_the_complete_file(
            parts in vec((vec(any::<u8>(), 0..20), 0..2u64, 0..100u32, 0..100u32), 0..10),
            from in 0..700usize,
            len in 0..700usize,
        ) {
            let (mut own, mut whole, mut extents) = (Vec::new(), Vec::new(), Vec::new());
            for (bytes, number, offset, len) in parts {
                extents.push((own.len() as u64, Extent { segment: number, offset, len }));
                whole.extend(&segment(number)[offset as usize..][..len as usize]);
                own.extend(&bytes);
                whole.extend(bytes);
            }
            let file = open(&[own, links(extents).encode()].concat()).unwrap();
            prop_assert_eq!(file.len().unwrap(), whole.len() as u64);
            let mut read = vec![0; len];
            let count = file.read_at(from as u64, &mut read).unwrap();
            let expected: Vec<u8> = whole.into_iter().skip(from).take(len).collect();
            prop_assert_eq!(&read[..count], expected);
        }

        #[test]
        fn no_list_of_extents_causes_a_panic(
            extents in vec((0..60u64, 0..3u64, any::<u32>(), any::<u32>()), 0..4),
            from in 0..100u64,
        ) {
            let extent = |(own, segment, offset, len)| (own, Extent { segment, offset, len });
            let trailer = links(extents.into_iter().map(extent).collect()).encode();
            match open(&[vec![0; 50], trailer].concat()) {
                Ok(file) => drop(file.read_at(from, &mut [0; 100])),
                Err(error) => prop_assert!(error.to_string().contains("list of links")),
            }
        }
    }

    #[test]
    fn trailer_keeps_its_bytes_and_shows_any_damage() {
        let trailer = links(vec![(0, Extent { segment: 1, offset: 5, len: 9 })]).encode();
        assert_eq!(trailer[..19], [1, 2, 0, 200, 1, 0, 1, 200, 1, 0, 1, 0, 1, 5, 9, 15, 0, 0, 0]);
        for bit in 0..8 * (trailer.len() - MAGIC.len()) {
            let mut damaged = trailer.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(open(&damaged), Err(StorageError::Corrupt { .. })), "bit {bit}");
        }
    }
}
