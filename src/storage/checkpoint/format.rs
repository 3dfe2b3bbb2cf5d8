//! The byte format of a checkpoint file.
//!
//! ```text
//! header  magic "TTRCKPT\n" | version u8 | group u64 | applied index u64 | mark length u32 | mark | CRC-32C of all before
//! block   payload length u32 | CRC-32C of the payload | payload: (key length u32, value length u32, key, value)*
//! index   for each block: offset u64, length of its first key u32, that key
//! footer  index offset u64 | rows u64 | digest u64 | row bytes u64 | CRC-32C of the index | CRC-32C of the footer so far | end magic
//! ```
//!
//! Integers are little-endian. Rows are in ascending key order. After the rows, in separate blocks,
//! is the group's history, as rows whose keys begin with a byte of [`HISTORY`] or above. The
//! footer's totals do not include them, and lookups and scans do not return them. Every part has
//! its own checksum, because the file is read in place for years and is also sent to followers.

use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Applied;
use crate::limits::{CHECKPOINT_PART_BYTES_MAX, LONG_BLOCK_BYTES_MAX, LONG_BLOCK_KEY_FACTOR};
use crate::{GroupId, StorageError};

pub(super) const MAGIC: &[u8; 8] = b"TTRCKPT\n";
pub(super) const END_MAGIC: &[u8; 8] = b"TTRCKEND";
/// The newest version, whose blocks may have several rows up to [`long_block_bytes`]. Version 1 had no history.
pub(super) const VERSION: u8 = 3;
/// The version that is written until an upgrade is finalized.
pub(super) const SHORT_BLOCKS_VERSION: u8 = 2;
/// Bytes of an index entry before its key.
pub(super) const INDEX_ENTRY_HEAD: usize = 12;
/// First byte of the keys of history rows; keys of other rows are below it.
pub(crate) const HISTORY: u8 = 0x80;
/// Bytes of the header before the mark.
pub(super) const HEADER_FIXED: usize = 8 + 1 + 8 + 8 + 4;
/// Bytes of a block before its payload.
pub(super) const BLOCK_HEAD: usize = 8;
/// Bytes of the footer.
pub(super) const FOOTER_BYTES: usize = 4 * 8 + 2 * 4 + 8;
/// Bytes of a row in a block beside its key and value.
pub(super) const ROW_HEAD: usize = 8;

/// Totals of a set of rows: equal for equal sets, in any order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowTotals {
    /// Number of rows.
    pub rows: u64,
    /// Wrapping sum of the rows' hashes.
    pub digest: u64,
    /// Bytes of all keys and values.
    pub bytes: u64,
}

impl RowTotals {
    /// Adds a row to the totals.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        self.rows = self.rows.wrapping_add(1);
        self.digest = self.digest.wrapping_add(row_hash(key, value));
        self.bytes = self.bytes.wrapping_add(row_bytes(key, value));
    }

    /// Subtracts a row from the totals.
    pub fn subtract(&mut self, key: &[u8], value: &[u8]) {
        self.rows = self.rows.wrapping_sub(1);
        self.digest = self.digest.wrapping_sub(row_hash(key, value));
        self.bytes = self.bytes.wrapping_sub(row_bytes(key, value));
    }
}

fn row_hash(key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(key))
}

fn row_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64
}

/// Converts a length to the `u32` that is stored.
pub(super) fn length(len: usize) -> u32 {
    u32::try_from(len).expect("keys, values and marks are bounded far below 4 GiB")
}

/// Returns up to how many bytes a block with such a first key may have several rows, if that is more than the usual
/// size. The index repeats that key, and so stays a small part of the file.
pub(super) fn long_block_bytes(first_key_len: usize) -> usize {
    first_key_len.saturating_mul(LONG_BLOCK_KEY_FACTOR).min(LONG_BLOCK_BYTES_MAX)
}

/// Returns the block's offset and the key's length of the index entry with which some bytes begin.
pub(super) fn index_entry(mut bytes: &[u8]) -> Option<(u64, usize)> {
    let offset = bytes.try_get_u64_le().ok()?;
    Some((offset, bytes.try_get_u32_le().ok()? as usize))
}

pub(super) fn encode_header(version: u8, group: GroupId, applied: &Applied) -> Bytes {
    let mut out = BytesMut::with_capacity(HEADER_FIXED + applied.metadata.len() + 4);
    out.put_slice(MAGIC);
    out.put_u8(version);
    out.put_u64_le(group);
    out.put_u64_le(applied.index);
    out.put_u32_le(length(applied.metadata.len()));
    out.put_slice(&applied.metadata);
    out.put_u32_le(crc32c::crc32c(&out));
    out.freeze()
}

/// The contents of the footer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Footer {
    pub(super) index_offset: u64,
    pub(super) totals: RowTotals,
    pub(super) index_crc: u32,
}

pub(super) fn encode_footer(footer: &Footer) -> Bytes {
    let mut out = BytesMut::with_capacity(FOOTER_BYTES);
    out.put_u64_le(footer.index_offset);
    out.put_u64_le(footer.totals.rows);
    out.put_u64_le(footer.totals.digest);
    out.put_u64_le(footer.totals.bytes);
    out.put_u32_le(footer.index_crc);
    out.put_u32_le(crc32c::crc32c(&out));
    out.put_slice(END_MAGIC);
    out.freeze()
}

/// Reads the header; also returns its length in bytes.
pub(super) fn decode_header(
    path: &Path,
    read: &mut dyn FnMut(u64, usize) -> Result<Bytes, StorageError>,
) -> Result<(GroupId, Applied, u64), StorageError> {
    let fixed = read(0, HEADER_FIXED)?;
    let mut rest = fixed.clone();
    if rest.copy_to_bytes(8) != MAGIC[..] {
        return Err(corrupt(path, 0, "the file does not start like a checkpoint"));
    }
    let version = rest.get_u8();
    if !(1..=VERSION).contains(&version) {
        return Err(StorageError::Version {
            path: path.to_owned(),
            found: version,
            known: VERSION,
        });
    }
    let (group, index, mark_len) = (rest.get_u64_le(), rest.get_u64_le(), rest.get_u32_le());
    let mark_len = part_length(path, 25, mark_len)?;
    let mut tail = read(HEADER_FIXED as u64, mark_len + 4)?;
    let metadata = tail.split_to(mark_len);
    let crc = crc32c::crc32c_append(crc32c::crc32c(&fixed), &metadata);
    if crc != tail.get_u32_le() {
        return Err(corrupt(path, 0, "the header's checksum does not match"));
    }
    Ok((group, Applied { index, metadata }, (HEADER_FIXED + mark_len + 4) as u64))
}

/// Decodes the footer, which was read at `offset`.
#[allow(clippy::indexing_slicing, reason = "the caller read FOOTER_BYTES bytes")]
pub(super) fn decode_footer(
    path: &Path,
    offset: u64,
    mut bytes: Bytes,
) -> Result<Footer, StorageError> {
    let crc = crc32c::crc32c(&bytes[..FOOTER_BYTES - 12]);
    let index_offset = bytes.get_u64_le();
    let totals = RowTotals {
        rows: bytes.get_u64_le(),
        digest: bytes.get_u64_le(),
        bytes: bytes.get_u64_le(),
    };
    let (index_crc, found) = (bytes.get_u32_le(), bytes.get_u32_le());
    if crc != found || bytes != END_MAGIC[..] {
        return Err(corrupt(path, offset, "the file does not end with a checkpoint's footer"));
    }
    Ok(Footer { index_offset, totals, index_crc })
}

/// Removes one row from the front of a block's payload and returns it.
pub(super) fn decode_row(
    path: &Path,
    offset: u64,
    payload: &mut Bytes,
) -> Result<(Bytes, Bytes), StorageError> {
    let short = || corrupt(path, offset, "a row reaches beyond its block");
    if payload.len() < ROW_HEAD {
        return Err(short());
    }
    let key_len = part_length(path, offset, payload.get_u32_le())?;
    let value_len = part_length(path, offset, payload.get_u32_le())?;
    if payload.len() < key_len + value_len {
        return Err(short());
    }
    Ok((payload.split_to(key_len), payload.split_to(value_len)))
}

/// Removes one row from the front of a payload and returns it as slices. Lookups use it because
/// they skip many rows, and a [`Bytes`] for each part would cost more.
pub(super) fn split_row<'a>(
    path: &Path,
    offset: u64,
    payload: &mut &'a [u8],
) -> Result<(&'a [u8], &'a [u8]), StorageError> {
    let split = || {
        let (key_len, rest) = payload.split_first_chunk()?;
        let (value_len, rest) = rest.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*key_len).try_into().ok()?)?;
        let len = u32::from_le_bytes(*value_len).try_into().ok()?;
        let (value, rest) = rest.split_at_checked(len)?;
        Some((key, value, rest))
    };
    let Some((key, value, rest)) = split() else {
        return Err(corrupt(path, offset, "a row reaches beyond its block"));
    };
    *payload = rest;
    Ok((key, value))
}

/// Checks a length that was read, so that no memory is allocated for an impossible one.
pub(super) fn part_length(path: &Path, offset: u64, len: u32) -> Result<usize, StorageError> {
    usize::try_from(len)
        .ok()
        .filter(|len| *len <= CHECKPOINT_PART_BYTES_MAX)
        .ok_or_else(|| corrupt(path, offset, &format!("a length of {len} bytes is impossible")))
}

pub(super) fn corrupt(path: &Path, offset: u64, reason: &str) -> StorageError {
    StorageError::Corrupt { path: PathBuf::from(path), offset, reason: reason.to_owned() }
}
