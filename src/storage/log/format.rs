//! The byte format of a segment: its header, its batches, and their records.
//!
//! A segment starts with one sector of header: magic, segment number, a random salt, the lsn of its
//! first batch, and the floor, which is the oldest segment that was still needed. Batches follow.
//! Each starts at a sector boundary, so that a sector with an acknowledged byte is never written
//! again.
//!
//! A batch names its segment and the salt. Remains of a recycled file's earlier use have another
//! salt, and a value that imitates a batch cannot know it. A batch names the floor as well: older
//! segments may be removed only once that is durable, so that recovery can tell a removed segment
//! from a missing one. Integers are little-endian.
//!
//! What the headers say about provisional batches stands in bytes that releases up to 0.3.0 fill with zeros
//! and ignore.

use bytes::Bytes;

use crate::GroupId;

/// Batches start at multiples of this.
pub(super) const SECTOR: u64 = 512;
/// [`SECTOR`] as a `usize`.
pub(super) const SECTOR_LEN: usize = 512;
/// Version of the segment format.
pub(super) const VERSION: u8 = 1;
/// Bytes of a batch before its records.
pub(super) const BATCH_HEADER: usize = 56;

const SEGMENT_MAGIC: u32 = u32::from_le_bytes(*b"TTSG");
const BATCH_MAGIC: u32 = u32::from_le_bytes(*b"TTBT");
const SEGMENT_HEADER: usize = 48;
/// The bytes of a segment's header before its second checksum.
const SEGMENT_HEADER_EXTENDED: usize = 52;
/// The flag of a provisional batch.
const PROVISIONAL: u8 = 1;

/// Rounds an offset up to the next sector boundary.
pub(super) fn align(offset: u64) -> u64 {
    offset.div_ceil(SECTOR) * SECTOR
}

/// Converts a length to the `u32` that is stored; segments are smaller than 4 GiB.
pub(super) fn len32(len: usize) -> u32 {
    u32::try_from(len).expect("lengths are below a segment's size, which is below 4 GiB")
}

/// Reads fields off the front of a slice.
#[derive(Clone, Copy)]
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Fields<'a> {
    pub(super) fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(head)
    }

    pub(super) fn u8(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.take(4)?.try_into().ok()?))
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.take(8)?.try_into().ok()?))
    }

    fn blob(&mut self) -> Option<Bytes> {
        let len = usize::try_from(self.u32()?).ok()?;
        Some(Bytes::copy_from_slice(self.take(len)?))
    }
}

/// The first sector of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) version: u8,
    pub(super) seq: u64,
    pub(super) salt: u64,
    pub(super) first_lsn: u64,
    pub(super) floor: u64,
    /// The last batch before this segment that is not provisional.
    pub(super) reported_lsn: u64,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(SECTOR_LEN);
        out.extend_from_slice(&SEGMENT_MAGIC.to_le_bytes());
        out.extend_from_slice(&[self.version, 0, 0, 0]);
        out.extend_from_slice(&self.seq.to_le_bytes());
        out.extend_from_slice(&self.salt.to_le_bytes());
        out.extend_from_slice(&self.first_lsn.to_le_bytes());
        out.extend_from_slice(&self.floor.to_le_bytes());
        out.extend_from_slice(&crc32c::crc32c(&out).to_le_bytes());
        if self.reported_lsn != self.first_lsn.saturating_sub(1) {
            out.extend_from_slice(&self.reported_lsn.to_le_bytes());
            out.extend_from_slice(&crc32c::crc32c(&out).to_le_bytes());
        }
        out.resize(SECTOR_LEN, 0);
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields(bytes);
        let covered = bytes.get(..SEGMENT_HEADER - 8)?;
        if fields.u32()? != SEGMENT_MAGIC {
            return None;
        }
        let version = fields.u8()?;
        fields.take(3)?;
        let (seq, salt, first_lsn, floor) =
            (fields.u64()?, fields.u64()?, fields.u64()?, fields.u64()?);
        if fields.u32()? != crc32c::crc32c(covered) {
            return None;
        }
        let (stored, extended) = (fields.u64()?, bytes.get(..SEGMENT_HEADER_EXTENDED)?);
        let is_stored = fields.u32()? == crc32c::crc32c(extended);
        let reported_lsn = if is_stored { stored } else { first_lsn.saturating_sub(1) };
        Some(Self { version, seq, salt, first_lsn, floor, reported_lsn })
    }
}

/// The header of a batch, before its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchHeader {
    pub(super) version: u8,
    pub(super) is_provisional: bool,
    pub(super) seq: u64,
    pub(super) salt: u64,
    pub(super) lsn: u64,
    pub(super) floor: u64,
    pub(super) body_len: u32,
    pub(super) body_crc: u32,
}

impl BatchHeader {
    pub(super) fn encode(&self) -> [u8; BATCH_HEADER] {
        let mut out = Vec::with_capacity(BATCH_HEADER);
        out.extend_from_slice(&BATCH_MAGIC.to_le_bytes());
        let flags = if self.is_provisional { PROVISIONAL } else { 0 };
        out.extend_from_slice(&[self.version, flags, 0, 0]);
        out.extend_from_slice(&self.seq.to_le_bytes());
        out.extend_from_slice(&self.salt.to_le_bytes());
        out.extend_from_slice(&self.lsn.to_le_bytes());
        out.extend_from_slice(&self.floor.to_le_bytes());
        out.extend_from_slice(&self.body_len.to_le_bytes());
        out.extend_from_slice(&self.body_crc.to_le_bytes());
        out.extend_from_slice(&crc32c::crc32c(&out).to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out.try_into().expect("the fields add up to the header's length")
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields(bytes);
        let covered = bytes.get(..BATCH_HEADER - 8)?;
        if fields.u32()? != BATCH_MAGIC {
            return None;
        }
        let (version, flags) = (fields.u8()?, fields.u8()?);
        fields.take(2)?;
        let header = Self {
            version,
            is_provisional: flags & PROVISIONAL != 0,
            seq: fields.u64()?,
            salt: fields.u64()?,
            lsn: fields.u64()?,
            floor: fields.u64()?,
            body_len: fields.u32()?,
            body_crc: fields.u32()?,
        };
        (fields.u32()? == crc32c::crc32c(covered)).then_some(header)
    }

    /// Returns the bytes that the batch takes in its segment.
    pub(super) fn padded_len(&self) -> u64 {
        align(BATCH_HEADER as u64 + u64::from(self.body_len))
    }

    /// Returns the bytes of the records after the header if they are complete and match the
    /// checksum.
    pub(super) fn body<'a>(&self, at_header: &'a [u8]) -> Option<&'a [u8]> {
        let end = BATCH_HEADER.checked_add(usize::try_from(self.body_len).ok()?)?;
        let body = at_header.get(BATCH_HEADER..end)?;
        (crc32c::crc32c(body) == self.body_crc).then_some(body)
    }
}

/// A decoded record, with start and length of each entry's bytes in the batch.
pub(super) type Read = (Record, Vec<(usize, usize)>);

/// One record of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Record {
    /// Consecutive entries from the index `first` on; also used for rewritten entries.
    Entries { group: GroupId, first: u64, entries: Vec<Bytes> },
    /// The group's newest vote.
    Vote { group: GroupId, vote: Bytes },
    /// The group's newest committed log id.
    Committed { group: GroupId, committed: Bytes },
    /// Removes the entries after the index, or all for `None`.
    TruncateAfter { group: GroupId, index: Option<u64> },
    /// Removes the entries up to the index.
    Purge { group: GroupId, index: u64, log_id: Bytes },
    /// Removes everything of the group except its vote.
    Drop { group: GroupId },
    /// The newest value of a note.
    Note { key: u64, value: Bytes },
}

impl Record {
    /// Bytes of an `Entries` record before its first entry.
    pub(super) const ENTRIES_HEAD: usize = 21;

    /// Bytes before each entry: its length and its checksum.
    pub(super) const ENTRY_OVERHEAD: usize = 8;

    /// Upper bound of the bytes that `encode` adds.
    pub(super) fn encoded_len(&self) -> usize {
        match self {
            Self::Entries { entries, .. } => {
                let bytes = |entry: &Bytes| Self::ENTRY_OVERHEAD + entry.len();
                Self::ENTRIES_HEAD + entries.iter().map(bytes).sum::<usize>()
            }
            Self::Vote { vote: blob, .. }
            | Self::Committed { committed: blob, .. }
            | Self::Note { value: blob, .. } => 13 + blob.len(),
            Self::TruncateAfter { .. } => 18,
            Self::Purge { log_id, .. } => 21 + log_id.len(),
            Self::Drop { .. } => 9,
        }
    }

    /// Appends the record to `out`; for entries, also pushes the offset in `out` at which each
    /// one's bytes start.
    pub(super) fn encode(&self, out: &mut Vec<u8>, starts: &mut Vec<usize>) {
        let mut head = |kind: u8, group: u64| {
            out.push(kind);
            out.extend_from_slice(&group.to_le_bytes());
        };
        match self {
            Self::Entries { group, first, entries } => {
                head(1, *group);
                out.extend_from_slice(&first.to_le_bytes());
                out.extend_from_slice(&len32(entries.len()).to_le_bytes());
                for entry in entries {
                    out.extend_from_slice(&len32(entry.len()).to_le_bytes());
                    out.extend_from_slice(&crc32c::crc32c(entry).to_le_bytes());
                    starts.push(out.len());
                    out.extend_from_slice(entry);
                }
            }
            Self::Vote { group, vote } => {
                head(2, *group);
                put_blob(out, vote);
            }
            Self::Committed { group, committed } => {
                head(3, *group);
                put_blob(out, committed);
            }
            Self::TruncateAfter { group, index } => {
                head(4, *group);
                out.push(u8::from(index.is_some()));
                out.extend_from_slice(&index.unwrap_or(0).to_le_bytes());
            }
            Self::Purge { group, index, log_id } => {
                head(5, *group);
                out.extend_from_slice(&index.to_le_bytes());
                put_blob(out, log_id);
            }
            Self::Drop { group } => head(6, *group),
            Self::Note { key, value } => {
                head(7, *key);
                put_blob(out, value);
            }
        }
    }

    /// Reads all records of a batch. Entries come as positions in `body`, without their bytes.
    pub(super) fn decode_all(body: &[u8]) -> Option<Vec<Read>> {
        let mut fields = Fields(body);
        let mut records = Vec::new();
        while !fields.0.is_empty() {
            let mut locations = Vec::new();
            let record = Self::decode(&mut fields, body.len(), &mut locations)?;
            records.push((record, locations));
        }
        Some(records)
    }

    fn decode(
        fields: &mut Fields<'_>,
        body_len: usize,
        locations: &mut Vec<(usize, usize)>,
    ) -> Option<Self> {
        let kind = fields.u8()?;
        let group = fields.u64()?;
        Some(match kind {
            1 => {
                let first = fields.u64()?;
                for _ in 0..fields.u32()? {
                    let len = usize::try_from(fields.u32()?).ok()?;
                    fields.u32()?;
                    locations.push((body_len - fields.0.len(), len));
                    fields.take(len)?;
                }
                Self::Entries { group, first, entries: Vec::new() }
            }
            2 => Self::Vote { group, vote: fields.blob()? },
            3 => Self::Committed { group, committed: fields.blob()? },
            4 => {
                let present = fields.u8()? == 1;
                let index = fields.u64()?;
                Self::TruncateAfter { group, index: present.then_some(index) }
            }
            5 => Self::Purge { group, index: fields.u64()?, log_id: fields.blob()? },
            6 => Self::Drop { group },
            7 => Self::Note { key: group, value: fields.blob()? },
            _ => return None,
        })
    }
}

fn put_blob(out: &mut Vec<u8>, blob: &[u8]) {
    out.extend_from_slice(&len32(blob.len()).to_le_bytes());
    out.extend_from_slice(blob);
}
