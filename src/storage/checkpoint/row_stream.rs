//! The rows of a checkpoint as a stream, for programs outside of the cluster.
//!
//! ```text
//! zeros   any number of them, while the checkpoint is made
//! head    magic "TTRROWS\n" | version u8 | group u64 | applied index u64 | CRC-32C of all before
//! block   payload length u32 | CRC-32C of the payload | payload: (key length u32, value length u32, key, value)*
//! end     0 u32 | rows u64 | digest u64 | row bytes u64 | CRC-32C of the three
//! ```
//!
//! Why it exists: a file of a checkpoint can be read only as a whole, from its end. A backup reads as it
//! receives. Integers are little-endian, and the blocks are like those of the file.
//!
//! Promises: memory holds one block of each file. A stream that is cut off or damaged is never taken for a whole one.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::format::{self, BLOCK_HEAD, ROW_HEAD, RowTotals};
use super::frozen_rows::{CheckpointRows, RowCursor};
use crate::limits::{CHECKPOINT_BLOCK_BYTES_MAX, CHECKPOINT_PART_BYTES_MAX};
use crate::window::Window;
use crate::{GroupId, StorageError};

const MAGIC: &[u8; 8] = b"TTRROWS\n";
const VERSION: u8 = 1;
const HEAD_BYTES: usize = 8 + 1 + 8 + 8 + 4;
/// The bytes of the end after its length of zero.
const END_BYTES: usize = 3 * 8 + 4;

/// Writes the rows of a checkpoint as a stream.
#[derive(Debug)]
pub struct RowStream {
    group: GroupId,
    applied: u64,
    rows: RowCursor,
    totals: RowTotals,
    has_head: bool,
    is_ended: bool,
}

impl RowStream {
    /// Starts to read the files of a checkpoint.
    ///
    /// # Errors
    ///
    /// When the file cannot be read or is damaged.
    pub fn open(rows: &CheckpointRows) -> Result<Self, StorageError> {
        let (group, applied, rows) = (rows.group, rows.applied, rows.cursor(&Window::all())?);
        Ok(Self {
            group,
            applied,
            rows,
            totals: RowTotals::default(),
            has_head: false,
            is_ended: false,
        })
    }

    /// Returns the next part of the stream, of about `bytes` or one block if that is longer; `None` at
    /// its end. Blocks.
    ///
    /// # Errors
    ///
    /// When the file cannot be read or is damaged.
    pub fn next(&mut self, bytes: usize) -> Result<Option<Bytes>, StorageError> {
        if self.is_ended {
            return Ok(None);
        }
        let mut out = BytesMut::new();
        if !std::mem::replace(&mut self.has_head, true) {
            out.put_slice(MAGIC);
            out.put_u8(VERSION);
            out.put_u64_le(self.group);
            out.put_u64_le(self.applied);
            out.put_u32_le(crc32c::crc32c(&out));
        }
        let mut payload = BytesMut::new();
        while out.len() < bytes && !self.is_ended {
            match self.rows.next_row()? {
                Some((key, value)) => {
                    self.totals.add(&key, &value);
                    encode_row(&mut payload, &key, &value);
                }
                None => self.is_ended = true,
            }
            if payload.len() >= CHECKPOINT_BLOCK_BYTES_MAX || (self.is_ended && !payload.is_empty())
            {
                out.put_u32_le(format::length(payload.len()));
                out.put_u32_le(crc32c::crc32c(&payload));
                out.put_slice(&payload);
                payload.clear();
            }
        }
        if self.is_ended {
            let RowTotals { rows, digest, bytes } = self.totals;
            let mut totals = BytesMut::with_capacity(END_BYTES);
            [rows, digest, bytes].into_iter().for_each(|total| totals.put_u64_le(total));
            totals.put_u32_le(crc32c::crc32c(&totals));
            out.put_u32_le(0);
            out.put_slice(&totals);
        }
        Ok(Some(out.freeze()))
    }
}

/// Why bytes are not a whole stream of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RowStreamError {
    /// Another program or version has written it.
    #[error("it is not a stream of rows that this version reads")]
    Unknown,
    /// A checksum, a length or the totals do not match.
    #[error("the stream of rows is damaged: {0}")]
    Damaged(&'static str),
}

/// A part of a stream of rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowPart {
    /// The beginning: the group, and the index up to which the rows reflect its log.
    Head {
        /// The group.
        group: GroupId,
        /// The index.
        applied: u64,
    },
    /// Rows in the order of their keys.
    Rows(Vec<(Bytes, Bytes)>),
    /// The end. All rows were received.
    End(RowTotals),
}

/// Reads a stream of rows from its bytes.
#[derive(Debug, Default)]
pub struct RowReader {
    buffer: BytesMut,
    has_head: bool,
    is_ended: bool,
    totals: RowTotals,
    last: Bytes,
}

impl RowReader {
    /// Adds bytes that were received.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next part, or `None` if more bytes are needed. After [`RowPart::End`] nothing may
    /// follow.
    ///
    /// # Errors
    ///
    /// When the bytes are not a stream of rows.
    pub fn part(&mut self) -> Result<Option<RowPart>, RowStreamError> {
        if self.is_ended {
            let rest = self.buffer.is_empty();
            return if rest {
                Ok(None)
            } else {
                Err(RowStreamError::Damaged("bytes follow the end"))
            };
        }
        if !self.has_head {
            return self.head();
        }
        let Some(length) = self.buffer.first_chunk::<4>() else { return Ok(None) };
        match usize::try_from(u32::from_le_bytes(*length)).unwrap_or(usize::MAX) {
            0 => self.end(),
            // A block of one row has its lengths too.
            length if length > 2 * CHECKPOINT_PART_BYTES_MAX + ROW_HEAD => {
                Err(RowStreamError::Damaged("a block is too long"))
            }
            length => self.block(length),
        }
    }

    fn head(&mut self) -> Result<Option<RowPart>, RowStreamError> {
        let zeros = self.buffer.iter().take_while(|byte| **byte == 0).count();
        self.buffer.advance(zeros);
        let known = self.buffer.len().min(MAGIC.len());
        if self.buffer.get(..known) != MAGIC.get(..known) {
            return Err(RowStreamError::Unknown);
        }
        if self.buffer.len() < HEAD_BYTES {
            return Ok(None);
        }
        let mut head = self.buffer.split_to(HEAD_BYTES).freeze();
        let crc = crc32c::crc32c(head.get(..HEAD_BYTES - 4).unwrap_or_default());
        head.advance(MAGIC.len());
        if head.get_u8() != VERSION {
            return Err(RowStreamError::Unknown);
        }
        let (group, applied) = (head.get_u64_le(), head.get_u64_le());
        if head.get_u32_le() != crc {
            return Err(RowStreamError::Damaged("the checksum of the head does not match"));
        }
        self.has_head = true;
        Ok(Some(RowPart::Head { group, applied }))
    }

    fn block(&mut self, length: usize) -> Result<Option<RowPart>, RowStreamError> {
        if self.buffer.len() < BLOCK_HEAD + length {
            return Ok(None);
        }
        let mut block = self.buffer.split_to(BLOCK_HEAD + length).freeze();
        block.advance(4);
        let crc = block.get_u32_le();
        if crc32c::crc32c(&block) != crc {
            return Err(RowStreamError::Damaged("the checksum of a block does not match"));
        }
        let rows = decode_rows(&block)?;
        for (key, value) in &rows {
            if self.totals.rows > 0 && self.last >= *key {
                return Err(RowStreamError::Damaged("keys do not ascend"));
            }
            self.totals.add(key, value);
            self.last = key.clone();
        }
        Ok(Some(RowPart::Rows(rows)))
    }

    fn end(&mut self) -> Result<Option<RowPart>, RowStreamError> {
        if self.buffer.len() < 4 + END_BYTES {
            return Ok(None);
        }
        let mut end = self.buffer.split_to(4 + END_BYTES).freeze();
        end.advance(4);
        let crc = crc32c::crc32c(end.get(..END_BYTES - 4).unwrap_or_default());
        let totals =
            RowTotals { rows: end.get_u64_le(), digest: end.get_u64_le(), bytes: end.get_u64_le() };
        if end.get_u32_le() != crc || totals != self.totals {
            return Err(RowStreamError::Damaged("the rows do not match the totals"));
        }
        self.is_ended = true;
        Ok(Some(RowPart::End(totals)))
    }
}

/// Adds a row to a payload of rows.
pub fn encode_row(out: &mut BytesMut, key: &[u8], value: &[u8]) {
    out.put_u32_le(format::length(key.len()));
    out.put_u32_le(format::length(value.len()));
    out.put_slice(key);
    out.put_slice(value);
}

/// Returns the rows of a payload. They share its memory.
///
/// # Errors
///
/// When the payload is not made of whole rows.
pub fn decode_rows(payload: &Bytes) -> Result<Vec<(Bytes, Bytes)>, RowStreamError> {
    let (mut rest, mut rows) = (payload.clone(), Vec::new());
    while !rest.is_empty() {
        let short = RowStreamError::Damaged("a row reaches beyond its block");
        if rest.len() < ROW_HEAD {
            return Err(short);
        }
        let mut part = || usize::try_from(rest.get_u32_le()).unwrap_or(usize::MAX);
        let (key, value) = (part(), part());
        if key.saturating_add(value) > rest.len() {
            return Err(short);
        }
        rows.push((rest.split_to(key), rest.split_to(value)));
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::Disk;
    use crate::checkpoint::{Applied, CheckpointStore, HISTORY, Writer};
    use crate::disk::SimDisk;

    type Rows = Vec<(Bytes, Bytes)>;

    fn rows(rng: &mut fastrand::Rng, count: usize) -> Rows {
        let mut keys: Vec<Vec<u8>> = (0..count)
            .map(|_| (0..rng.usize(1..20)).map(|_| rng.u8(0..HISTORY)).collect())
            .collect();
        keys.sort();
        keys.dedup();
        let row =
            |key: Vec<u8>| (Bytes::from(key), Bytes::from(vec![rng.u8(..); rng.usize(0..5_000)]));
        keys.into_iter().map(row).collect()
    }

    fn stream(rows: &Rows) -> Vec<u8> {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let applied = Applied { index: 9, metadata: Bytes::from_static(b"mark") };
        let store = CheckpointStore::with_limits(disk.clone(), 1, 1 << 20);
        let mut writer = Writer::create(&*disk, store.temporary(7).unwrap(), 7, applied).unwrap();
        for (key, value) in rows {
            writer.push(key, value).unwrap();
        }
        writer.push_history(&[HISTORY, 1], &[b"a change"]).unwrap();
        let checkpoint = store.publish(writer.finish().unwrap()).unwrap();
        let mut stream = RowStream::open(&checkpoint.into()).unwrap();
        let mut bytes = Vec::new();
        while let Some(part) = stream.next(10_000).unwrap() {
            bytes.extend_from_slice(&part);
        }
        bytes
    }

    fn read(bytes: &[u8], step: usize) -> Result<(Option<RowTotals>, Rows), RowStreamError> {
        let (mut reader, mut found, mut end) = (RowReader::default(), Vec::new(), None);
        for bytes in bytes.chunks(step) {
            reader.push(bytes);
            while let Some(part) = reader.part()? {
                match part {
                    RowPart::Head { group, applied } => assert_eq!((group, applied), (7, 9)),
                    RowPart::Rows(rows) => found.extend(rows),
                    RowPart::End(totals) => end = Some(totals),
                }
            }
        }
        Ok((end, found))
    }

    #[test]
    fn rows_decode_in_any_chunks_and_damage_is_found() {
        for (seed, count) in [0, 1, 3, 40, 400].into_iter().enumerate() {
            println!("seed {seed}");
            let mut rng = fastrand::Rng::with_seed(seed as u64);
            let rows = rows(&mut rng, count);
            let bytes = stream(&rows);
            for step in [1, 7, 4_096, bytes.len()] {
                let (end, found) = read(&bytes, step).unwrap();
                assert_eq!((end.unwrap().rows, &found), (rows.len() as u64, &rows));
            }
            for _ in 0..40 {
                let cut = bytes.get(..rng.usize(0..bytes.len())).unwrap();
                assert!(!matches!(read(cut, 999), Ok((Some(_), _))), "a part is not the whole");
                let mut damaged = bytes.clone();
                damaged[rng.usize(0..bytes.len())] ^= 1 << rng.u8(0..8);
                assert!(!matches!(read(&damaged, 999), Ok((Some(_), _))), "a changed bit is found");
            }
            let longer = [bytes.as_slice(), b"x"].concat();
            read(&longer, 999).unwrap_err();
            let late = [&[0, 0, 0], bytes.as_slice()].concat();
            assert_eq!(read(&late, 2).unwrap().1, rows);
        }
    }
}
