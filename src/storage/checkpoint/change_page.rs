//! The changes of a group after an index, for programs outside of the cluster.
//!
//! ```text
//! head     magic "TTRCHNG\n" | version u8 | group u64 | last index u64 | payload length u32 | CRC-32C of all before
//! payload  CRC-32C of the rest | rows as in a checkpoint; the value of each: index u64 | 1 and the new value, or 0 for a deleted key
//! ```
//!
//! Integers are little-endian. Promises: a page has all changes up to its last index that followed the index of
//! the request. Bytes that are cut off or damaged are never taken for a page.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::format;
use super::row_stream::{RowStreamError, decode_rows, encode_row};
use crate::GroupId;
use crate::state::Change;

const MAGIC: &[u8; 8] = b"TTRCHNG\n";
const VERSION: u8 = 1;
const HEAD_BYTES: usize = 8 + 1 + 8 + 8 + 4 + 4;
const DELETED: u8 = 0;
const WRITTEN: u8 = 1;

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The index of the entry that made the change.
    pub index: u64,
    /// The key of the row.
    pub key: Bytes,
    /// The new value of the row; `None` if it was deleted.
    pub value: Option<Bytes>,
}

/// The changes of a group between two indexes, in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangePage {
    /// The group.
    pub group: GroupId,
    /// The index up to which all changes are there.
    pub last: u64,
    /// The changes.
    pub changes: Vec<KeyChange>,
}

impl From<Change> for KeyChange {
    fn from(change: Change) -> Self {
        Self { index: change.index, key: change.key, value: change.after }
    }
}

/// Adds a change to a payload of changes.
pub fn encode_change(out: &mut BytesMut, change: &KeyChange) {
    let mut value = BytesMut::with_capacity(9 + change.value.as_ref().map_or(0, Bytes::len));
    value.put_u64_le(change.index);
    match &change.value {
        Some(written) => {
            value.put_u8(WRITTEN);
            value.put_slice(written);
        }
        None => value.put_u8(DELETED),
    }
    encode_row(out, &change.key, &value);
}

/// Returns the changes of a payload. They share its memory.
///
/// # Errors
///
/// When the payload is not made of whole changes.
pub fn decode_changes(payload: &Bytes) -> Result<Vec<KeyChange>, RowStreamError> {
    let rows = decode_rows(payload)?.into_iter();
    let changes = rows.map(|(key, mut value)| {
        let damaged = RowStreamError::Damaged("a change has no index or an unknown kind");
        if value.len() < 9 {
            return Err(damaged);
        }
        let (index, kind) = (value.get_u64_le(), value.get_u8());
        let value = match kind {
            WRITTEN => Some(value),
            DELETED if value.is_empty() => None,
            _ => return Err(damaged),
        };
        Ok(KeyChange { index, key, value })
    });
    changes.collect()
}

impl ChangePage {
    /// Returns the bytes of the page.
    pub fn encode(&self) -> Bytes {
        let mut payload = BytesMut::new();
        self.changes.iter().for_each(|change| encode_change(&mut payload, change));
        let mut out = BytesMut::with_capacity(HEAD_BYTES + 4 + payload.len());
        out.put_slice(MAGIC);
        out.put_u8(VERSION);
        out.put_u64_le(self.group);
        out.put_u64_le(self.last);
        out.put_u32_le(format::length(payload.len()));
        out.put_u32_le(crc32c::crc32c(&out));
        out.put_u32_le(crc32c::crc32c(&payload));
        out.put_slice(&payload);
        out.freeze()
    }

    /// Reads a page.
    ///
    /// # Errors
    ///
    /// When the bytes are not one whole page.
    pub fn decode(mut bytes: Bytes) -> Result<Self, RowStreamError> {
        if !bytes.starts_with(MAGIC) || bytes.get(8) != Some(&VERSION) {
            return Err(RowStreamError::Unknown);
        }
        let Some(head) = bytes.get(..HEAD_BYTES - 4).filter(|_| bytes.len() >= HEAD_BYTES + 4)
        else {
            return Err(RowStreamError::Damaged("the page is cut off"));
        };
        let crc = crc32c::crc32c(head);
        bytes.advance(9);
        let (group, last) = (bytes.get_u64_le(), bytes.get_u64_le());
        let length = usize::try_from(bytes.get_u32_le()).unwrap_or(usize::MAX);
        if bytes.get_u32_le() != crc {
            return Err(RowStreamError::Damaged("the head of the page has another checksum"));
        }
        let crc = bytes.get_u32_le();
        if bytes.len() != length || crc32c::crc32c(&bytes) != crc {
            return Err(RowStreamError::Damaged("the changes do not match their checksum"));
        }
        Ok(Self { group, last, changes: decode_changes(&bytes)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_reads_back_and_damage_is_refused() {
        for seed in 0..50 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut bytes = |max| {
                let length = rng.usize(..max);
                Bytes::from(std::iter::repeat_with(|| rng.u8(..)).take(length).collect::<Vec<_>>())
            };
            let changes: Vec<KeyChange> = (0..seed % 7)
                .map(|n| {
                    let value = (n % 3 > 0).then(|| bytes(40));
                    KeyChange { index: 100 + n, key: bytes(9), value }
                })
                .collect();
            let page = ChangePage { group: seed, last: 200, changes };
            let encoded = page.encode();
            assert_eq!(ChangePage::decode(encoded.clone()), Ok(page), "seed {seed}");
            let mut rng = fastrand::Rng::with_seed(seed);
            let cut = rng.usize(..encoded.len());
            assert!(ChangePage::decode(encoded.slice(..cut)).is_err(), "seed {seed}, {cut} bytes");
            let mut damaged = encoded.to_vec();
            if let Some(byte) = damaged.get_mut(cut) {
                *byte ^= 1 << rng.u8(..8);
            }
            assert!(ChangePage::decode(damaged.into()).is_err(), "seed {seed}, byte {cut}");
        }
    }
}
