//! Finds the readable blocks of a damaged checkpoint. Only programs that read the directory of a
//! stopped node use it.
//!
//! Promises: nothing is written. Every row of the checkpoint is in the result or in a range that is
//! named as lost. A block is looked for only where the header, the block before it or an entry of the
//! index points, so a value that looks like a block is not taken for one. The history is left out.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::filter::{Filter, KeyHash};
use super::format::{
    self, BLOCK_HEAD, FOOTER_BYTES, Footer, HISTORY, INDEX_ENTRY_HEAD, RowTotals, VERSION,
};
use super::manifest::{FileEntry, HistoryFloors, Manifest};
use super::pages::PageBudget;
use super::patched_file::PatchedFile;
use super::{Applied, ExaminedCheckpoint, Table, decode_rows, reader};
use crate::limits::{CHECKPOINT_PART_BYTES_MAX, FILTERS_BYTES};
use crate::{Disk, DiskFile, GroupId, StorageError};

/// Bytes that are searched for index entries at once: a bad sector hides no more than these.
const SEARCH_BYTES: usize = 4096;

/// What is readable of a damaged checkpoint.
#[derive(Clone, Debug)]
pub struct SalvagedCheckpoint {
    /// A valid checkpoint with the readable rows.
    pub file: Arc<dyn DiskFile>,
    /// The ranges of row keys whose rows are missing, in their order; empty if all rows were found.
    pub lost: Vec<Range<Bytes>>,
    /// The filter of an increment, if it is readable.
    filter: Filter,
    /// For the offset of each readable block in the damaged file, its offset in `file`.
    moved: BTreeMap<u64, u64>,
}

impl SalvagedCheckpoint {
    /// Uses the filter of the damaged file, which is an increment, if that is readable.
    pub fn read_filter(&mut self, disk: &dyn Disk, increment: &ExaminedCheckpoint) {
        let read = |table| Filter::read(&table, PageBudget::new(FILTERS_BYTES));
        let filter = Table::open(disk, &increment.path).and_then(read);
        self.filter = filter.unwrap_or_default();
    }

    /// Returns whether the missing blocks may have had a row with this key.
    pub fn may_lack(&self, key: &[u8]) -> bool {
        self.lost.iter().any(|range| range.start[..] <= *key && *key < range.end[..])
            && self.filter.may_have(KeyHash::of(key))
    }
}

/// Returns a manifest that names only these files: a base and its first increments, all of them whole.
pub fn manifest_of(disk: &dyn Disk, rows: &[&ExaminedCheckpoint]) -> Option<Arc<dyn DiskFile>> {
    let last = rows.last()?;
    let file = reader::open(disk, &last.path).ok()?;
    let Applied { index, metadata } = reader::read_header(&*file, &last.path).ok()?.applied;
    let entry = |file: &&ExaminedCheckpoint| {
        let name = file.path.file_name()?.to_str()?.to_owned();
        Some(FileEntry { name, index: file.index, bytes: file.bytes, vector: None })
    };
    let rows = rows.iter().map(entry).collect::<Option<_>>()?;
    let floors = HistoryFloors { all: index, ..HistoryFloors::default() };
    let manifest =
        Manifest { group: last.group, index, metadata, rows, history: Vec::new(), floors };
    manifest_file(disk, &last.path, &manifest)
}

/// Returns a group's manifest, with deletion vectors that fit the files that were salvaged. These are given with their
/// numbers among the files with rows.
pub fn manifest_for_salvaged(
    disk: &dyn Disk,
    manifest: &ExaminedCheckpoint,
    salvaged: &[(usize, SalvagedCheckpoint)],
) -> Option<Arc<dyn DiskFile>> {
    let mut content = Manifest::read(disk, &manifest.path, manifest.group).ok()?;
    for (number, file) in salvaged {
        if let Some(vector) = &mut content.rows.get_mut(*number)?.vector {
            *vector = Arc::new(vector.with_moved_blocks(&file.moved));
        }
    }
    manifest_file(disk, &manifest.path, &content)
}

/// Returns a file in memory with a manifest. It takes no bytes of the file `any`.
fn manifest_file(disk: &dyn Disk, any: &Path, manifest: &Manifest) -> Option<Arc<dyn DiskFile>> {
    let mut file = PatchedFile::new(reader::open(disk, any).ok()?);
    file.push_bytes(manifest.encode().repeat(2).into());
    Some(Arc::new(file))
}

/// Reads what is left of a checkpoint. `metadata` is used if the header is damaged. Returns `None` if
/// the file cannot be opened, is of another group, index or version, or contradicts itself although its
/// checksums match.
pub fn salvage(
    disk: &dyn Disk,
    checkpoint: &ExaminedCheckpoint,
    metadata: Bytes,
) -> Option<SalvagedCheckpoint> {
    let file = reader::open(disk, &checkpoint.path).ok()?;
    let damaged = Damaged { len: file.len().ok()?, file: &*file, path: &checkpoint.path };
    let named = Applied { index: checkpoint.index, metadata };
    let (applied, first_block) = damaged.header(checkpoint.group, named)?;
    let footer = damaged.footer();
    let mut found = Found::new(PatchedFile::new(Arc::clone(&file)));
    found.file.push_bytes(format::encode_header(VERSION, checkpoint.group, &applied));
    damaged.read_blocks(first_block, footer, &mut found)?;
    found.lose_to(&[HISTORY]);
    match footer {
        Some(footer) if footer.totals == found.totals => found.lost.clear(),
        Some(_) if found.lost.is_empty() => return None,
        _ => {}
    }
    Some(found.finish())
}

/// The first keys of blocks by their offsets.
type Starts = BTreeMap<u64, Bytes>;

struct Damaged<'a> {
    file: &'a dyn DiskFile,
    path: &'a Path,
    len: u64,
}

/// A block whose checksum matches.
struct Block {
    bytes: u64,
    first_key: Bytes,
    rows: Vec<(Bytes, Bytes)>,
}

impl Damaged<'_> {
    /// Returns bytes of the file; `None` if it is too short or the disk cannot read them.
    fn read(&self, at: u64, len: usize) -> Option<Bytes> {
        let is_inside = at.checked_add(len as u64)? <= self.len;
        is_inside.then(|| reader::read_exactly(self.file, self.path, at, len).ok())?
    }

    /// Returns the applied index, and the offset of the first block if the header is readable.
    fn header(&self, group: GroupId, named: Applied) -> Option<(Applied, Option<u64>)> {
        let decode = |version: Option<u8>| {
            format::decode_header(self.path, &mut |at, len| {
                let bytes = self.read(at, len);
                let bytes = bytes.ok_or_else(|| format::corrupt(self.path, at, "unreadable"))?;
                let mut bytes = BytesMut::from(bytes);
                if let (0, Some(version), Some(byte)) = (at, version, bytes.get_mut(8)) {
                    *byte = version;
                }
                Ok(bytes.freeze())
            })
        };
        let (found, applied, first_block) = match decode(None) {
            Ok(header) => header,
            // The checksum tells a damaged version from that of a later release.
            Err(StorageError::Version { found, .. }) if found > VERSION => {
                (1..=VERSION).find_map(|version| decode(Some(version)).ok())?
            }
            Err(_) => return Some((named, None)),
        };
        ((found, applied.index) == (group, named.index)).then_some((applied, Some(first_block)))
    }

    fn footer(&self) -> Option<Footer> {
        let at = self.len.checked_sub(FOOTER_BYTES as u64)?;
        let footer = format::decode_footer(self.path, at, self.read(at, FOOTER_BYTES)?).ok()?;
        (footer.index_offset <= at).then_some(footer)
    }

    /// Returns the index if its checksum matches.
    fn index(&self, footer: Footer) -> Option<Starts> {
        let len = usize::try_from(self.len - FOOTER_BYTES as u64 - footer.index_offset).ok()?;
        let mut bytes = self.read(footer.index_offset, len)?;
        if crc32c::crc32c(&bytes) != footer.index_crc {
            return None;
        }
        let mut starts = Starts::new();
        while !bytes.is_empty() {
            let (offset, key_len) = entry_head(&bytes)?;
            let key = bytes.get(INDEX_ENTRY_HEAD..INDEX_ENTRY_HEAD + key_len)?;
            starts.insert(offset, bytes.slice_ref(key));
            bytes.advance(INDEX_ENTRY_HEAD + key_len);
        }
        Some(starts)
    }

    /// Returns the entries of a damaged index, from an offset on, that point to a readable block with
    /// their key.
    fn search_entries(&self, from: u64) -> Starts {
        let mut starts = Starts::new();
        for window in (from..self.len).step_by(SEARCH_BYTES) {
            let left = usize::try_from(self.len - window).unwrap_or(usize::MAX);
            let Some(bytes) = self.read(window, left.min(SEARCH_BYTES + INDEX_ENTRY_HEAD - 1))
            else {
                continue;
            };
            let entries = (window..).zip(bytes.windows(INDEX_ENTRY_HEAD));
            starts.extend(entries.filter_map(|(at, head)| self.entry(at, head)));
        }
        starts
    }

    /// Returns the index entry at an offset, if it points to a readable block with its key.
    fn entry(&self, at: u64, head: &[u8]) -> Option<(u64, Bytes)> {
        let (offset, key_len) = entry_head(head).filter(|(to, len)| *to < at && *len > 0)?;
        // Most bytes fail this test, which reads little.
        let mut row = self.read(offset + BLOCK_HEAD as u64, 4)?;
        if row.get_u32_le() != format::length(key_len) {
            return None;
        }
        let key = self.read(at + INDEX_ENTRY_HEAD as u64, key_len)?;
        (self.block(offset)?.first_key == key).then_some((offset, key))
    }

    /// Returns the length of the block at an offset, as its head states it, and its checksum.
    fn block_head(&self, at: u64) -> Option<(usize, u32)> {
        let mut head = self.read(at, BLOCK_HEAD)?;
        let len = usize::try_from(head.get_u32_le()).ok()?;
        (len <= CHECKPOINT_PART_BYTES_MAX).then(|| (len, head.get_u32_le()))
    }

    fn block(&self, at: u64) -> Option<Block> {
        let (len, crc) = self.block_head(at)?;
        let payload = self.read(at + BLOCK_HEAD as u64, len)?;
        let rows = (crc32c::crc32c(&payload) == crc).then(|| decode_rows(&payload).ok())??;
        // Zeros have the checksum of an empty block, which is never written.
        let first_key = rows.first()?.0.clone();
        Some(Block { bytes: (BLOCK_HEAD + len) as u64, first_key, rows })
    }

    /// Returns the offset behind a bad block, if its length leads to a readable one.
    fn behind(&self, at: u64) -> Option<u64> {
        let next = at + (BLOCK_HEAD + self.block_head(at)?.0) as u64;
        self.block(next).map(|_| next)
    }

    /// Returns whether the index begins at an offset: its first entry points to the first block.
    fn is_index(&self, at: u64, first_block: Option<u64>) -> bool {
        let entry = self.read(at, INDEX_ENTRY_HEAD).and_then(|head| self.entry(at, &head));
        entry.is_some_and(|(offset, _)| Some(offset) == first_block)
    }

    /// Adds all readable blocks with rows to `found`. Returns `None` if their keys do not ascend.
    fn read_blocks(
        &self,
        first_block: Option<u64>,
        footer: Option<Footer>,
        found: &mut Found,
    ) -> Option<()> {
        let index = footer.and_then(|footer| self.index(footer));
        let has_index = index.is_some();
        let index_offset = footer.map(|footer| footer.index_offset);
        let first_entry = index.as_ref().and_then(|index| index.keys().next().copied());
        let (mut starts, mut at) = (index, first_block.or(first_entry).unwrap_or(0));
        while index_offset.is_none_or(|end| at < end) {
            if let Some(block) = self.block(at) {
                if block.first_key.first() >= Some(&HISTORY) {
                    break;
                }
                found.add(at, &block)?;
                at += block.bytes;
                continue;
            }
            if footer.is_none() && self.is_index(at, first_block) {
                break;
            }
            let starts =
                starts.get_or_insert_with(|| self.search_entries(index_offset.unwrap_or(at)));
            found.lose_from(starts.get(&at));
            let listed = starts.range(at + 1..).next().map(|(offset, _)| *offset);
            let behind = if has_index { None } else { self.behind(at) };
            let Some(next) = listed.into_iter().chain(behind).min() else { break };
            at = next;
        }
        Some(())
    }
}

/// Returns the offset and the key length of the index entry at the beginning of `bytes`.
fn entry_head(bytes: &[u8]) -> Option<(u64, usize)> {
    format::index_entry(bytes).filter(|(_, key_len)| *key_len <= CHECKPOINT_PART_BYTES_MAX)
}

/// The checkpoint that the readable blocks make.
struct Found {
    file: PatchedFile,
    index: BytesMut,
    totals: RowTotals,
    last_key: Option<Bytes>,
    lost: Vec<Range<Bytes>>,
    /// The beginning of a lost range whose end is not known yet.
    lost_from: Option<Bytes>,
    moved: BTreeMap<u64, u64>,
}

impl Found {
    fn new(file: PatchedFile) -> Self {
        let (index, totals) = (BytesMut::new(), RowTotals::default());
        Self {
            file,
            index,
            totals,
            last_key: None,
            lost: Vec::new(),
            lost_from: None,
            moved: BTreeMap::new(),
        }
    }

    fn add(&mut self, at: u64, block: &Block) -> Option<()> {
        for (key, value) in &block.rows {
            if self.last_key.replace(key.clone()).is_some_and(|last| last >= *key) {
                return None;
            }
            self.totals.add(key, value);
        }
        self.lose_to(&block.first_key);
        self.moved.insert(at, self.file.end());
        self.index.put_u64_le(self.file.end());
        self.index.put_u32_le(format::length(block.first_key.len()));
        self.index.put_slice(&block.first_key);
        self.file.push_range(at, block.bytes);
        Some(())
    }

    /// Begins a lost range: at the first key of the bad block if that is known, and else behind the last
    /// readable key.
    fn lose_from(&mut self, first_key: Option<&Bytes>) {
        let behind = self.last_key.as_ref().map(|last| Bytes::from([last, &[0][..]].concat()));
        self.lost_from.get_or_insert(first_key.cloned().or(behind).unwrap_or_default());
    }

    fn lose_to(&mut self, to: &[u8]) {
        if let Some(from) = self.lost_from.take().filter(|from| from[..] < *to) {
            self.lost.push(from..Bytes::copy_from_slice(to));
        }
    }

    fn finish(mut self) -> SalvagedCheckpoint {
        let index_crc = crc32c::crc32c(&self.index);
        let footer = Footer { index_offset: self.file.end(), totals: self.totals, index_crc };
        self.file.push_bytes(self.index.freeze());
        self.file.push_bytes(format::encode_footer(&footer));
        SalvagedCheckpoint {
            file: Arc::new(self.file),
            lost: self.lost,
            filter: Filter::default(),
            moved: self.moved,
        }
    }
}

#[cfg(test)]
mod tests;
