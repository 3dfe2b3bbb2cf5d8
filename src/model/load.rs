//! Blocks: the sorted keys of a restore, in one encoding from the command line to the state machine.
//!
//! Why it exists: a command is decoded several times on its way, and a block is one byte string until it is applied.
//! Promises: [`BlockRows`] never panics and returns no key twice. A [`Load`] changes the same rows as its
//! [`Load::ops`] in an [`Action::Many`](crate::Action::Many).

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use super::codec::{self, CodecError};
use super::id::Slot;
use super::op::{KeyExpiry, KeyOp, Precondition, ReturnRow, WriteOp};

const WHAT: &str = "block";

/// Most bytes of the three lengths and the TTL of an encoded row.
const ROW_OVERHEAD_BYTES_MAX: usize = 20;

/// Most bytes that a full TTL adds to that.
const FULL_TTL_BYTES_MAX: usize = 10;

/// The bit in the encoded `ttl_ms` of a row that says that its full TTL follows the row. No TTL is this long.
const FULL_TTL_FOLLOWS: u64 = 1 << 41;

/// A key with its value. A block is a series of them in postcard, in ascending order of their keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockRow<'a> {
    /// The key, which is not empty.
    #[serde(serialize_with = "as_bytes")]
    pub key: &'a [u8],
    /// The value.
    #[serde(serialize_with = "as_bytes")]
    pub value: &'a [u8],
    /// The media type; empty for none.
    pub content_type: &'a str,
    /// The time to live in milliseconds; 0 for none.
    pub ttl_ms: u64,
    /// The time to live that a renewal gives, if that is longer.
    #[serde(skip)]
    pub full_ttl_ms: Option<u64>,
}

/// Writes a slice at once, which serde would write byte by byte.
fn as_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

impl BlockRow<'_> {
    /// Returns the most bytes that the row takes in a block.
    pub const fn bytes(&self) -> usize {
        let full_ttl = if self.full_ttl_ms.is_some() { FULL_TTL_BYTES_MAX } else { 0 };
        self.key.len()
            + self.value.len()
            + self.content_type.len()
            + ROW_OVERHEAD_BYTES_MAX
            + full_ttl
    }

    pub(crate) fn media_type(&self) -> Option<String> {
        (!self.content_type.is_empty()).then(|| self.content_type.to_owned())
    }

    /// Returns the put of a row of this block.
    pub(crate) fn op(&self, slot: Slot, block: &Bytes) -> KeyOp {
        let (key, value) = (block.slice_ref(self.key), block.slice_ref(self.value));
        let expiry = match self.ttl_ms {
            0 => KeyExpiry::None,
            left_ms => KeyExpiry::of_copy(left_ms, self.full_ttl_ms),
        };
        let op = WriteOp::Put { value, content_type: self.media_type(), expiry };
        KeyOp { slot, key, precondition: Precondition::None, op, return_row: ReturnRow::Nothing }
    }
}

/// Returns the block of rows that are in ascending order.
///
/// # Panics
/// Never: postcard can write every row.
pub fn encode_block<'a>(rows: impl Iterator<Item = BlockRow<'a>> + Clone) -> Bytes {
    let block = Vec::with_capacity(rows.clone().map(|row| row.bytes()).sum());
    rows.fold(block, append_row).into()
}

fn append_row(block: Vec<u8>, row: BlockRow<'_>) -> Vec<u8> {
    let appended = match row.full_ttl_ms {
        None => postcard::serialize_with_flavor(&row, block),
        Some(full_ttl_ms) => {
            let marked = BlockRow { ttl_ms: row.ttl_ms | FULL_TTL_FOLLOWS, ..row };
            postcard::serialize_with_flavor(&(marked, full_ttl_ms), block)
        }
    };
    appended.expect("a vector takes every row")
}

/// Returns the first row of some bytes, and the bytes after it.
fn take_row(bytes: &[u8]) -> Result<(BlockRow<'_>, &[u8]), codec::PostcardError> {
    let (row, rest) = postcard::take_from_bytes::<BlockRow<'_>>(bytes)?;
    if row.ttl_ms & FULL_TTL_FOLLOWS == 0 {
        return Ok((row, rest));
    }
    let (full_ttl_ms, rest) = postcard::take_from_bytes(rest)?;
    let ttl_ms = row.ttl_ms & !FULL_TTL_FOLLOWS;
    Ok((BlockRow { ttl_ms, full_ttl_ms: Some(full_ttl_ms), ..row }, rest))
}

/// The rows of a block. They end with the first error.
#[derive(Clone, Debug)]
pub struct BlockRows<'a> {
    rest: &'a [u8],
    last_key: &'a [u8],
}

impl<'a> BlockRows<'a> {
    /// Starts at the first row.
    pub const fn of(block: &'a [u8]) -> Self {
        Self { rest: block, last_key: &[] }
    }
}

impl<'a> Iterator for BlockRows<'a> {
    type Item = Result<BlockRow<'a>, CodecError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let reason = match take_row(std::mem::take(&mut self.rest)) {
            Ok((row, rest)) if row.key > self.last_key => {
                (self.rest, self.last_key) = (rest, row.key);
                return Some(Ok(row));
            }
            Ok(_) => "a key is empty, or not greater than the one before it".to_owned(),
            Err(error) => error.to_string(),
        };
        Some(Err(CodecError::Malformed { what: WHAT, reason }))
    }
}

/// The keys that one log entry restores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load<B = Bytes> {
    /// The slot of each row.
    pub slots: Vec<Slot>,
    /// The rows.
    pub block: B,
}

impl Load {
    /// Returns the rows with their slots.
    pub fn rows(&self) -> impl Iterator<Item = Result<(Slot, BlockRow<'_>), CodecError>> {
        let mut slots = self.slots.iter();
        let missing =
            || CodecError::Malformed { what: WHAT, reason: "a row has no slot".to_owned() };
        BlockRows::of(&self.block).map(move |row| Ok((*slots.next().ok_or_else(missing)?, row?)))
    }

    /// Returns the rows as puts.
    pub fn ops(&self) -> Result<Vec<KeyOp>, CodecError> {
        self.rows().map(|row| row.map(|(slot, row)| row.op(slot, &self.block))).collect()
    }
}

/// Returns the index in the row of [`Command::HistoryGap`](crate::Command::HistoryGap); 0 without the row.
pub fn history_gap(row: Option<&Bytes>) -> Result<u64, CodecError> {
    row.map_or(Ok(0), |row| codec::decode_whole("history gap", row))
}
