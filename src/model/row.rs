//! A stored row: a value and the metadata of its writes.
//!
//! Promises: [`Row::decode`] of [`Row::encode`] returns the same row and never panics; the value
//! shares the memory of the decoded bytes. The header is short for common rows: one byte of flags
//! tells which of the less common fields follow.
//!
//! ```text
//! version 1 | flags 1 | at 8 | modified 8 | [revision 8] | [created 8, version 8] | [lease 8]
//!           | [etcd lease 8, slot 2] | [length 2, content type] | value      numbers big-endian
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{CodecError, IntoShared, VERSION};
use super::etcd::EtcdLease;
use super::id::Slot;
use super::lease::LeaseId;
use tetrarch_runtime::buffers;

/// The stored state of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row<B = Bytes> {
    /// Revision of the write that created the key; overwrites keep it.
    pub created: u64,
    /// Log index of the last write: the key's ETag. In a namespace with a [floor](super::floor) it
    /// includes the group's offset, like every index that serves as a revision.
    pub write_index: u64,
    /// Revision of the last write: its log index, or in an ordered namespace a value of the
    /// counter.
    pub revision: u64,
    /// Number of writes since the creation, which counts as the first.
    pub version: u64,
    /// Wall clock of the node that accepted the last write, in milliseconds since 1970.
    /// Informational only.
    pub modified_ms: u64,
    /// The lease with which the key expires.
    pub lease: Option<LeaseId>,
    /// That lease as the clients of etcd's API know it. No reply has such a row.
    #[serde(skip)]
    pub etcd_lease: Option<EtcdLease>,
    /// The value's media type, if the client gave one.
    pub content_type: Option<String>,
    /// The value.
    pub value: B,
}

const WHAT: &str = "row";

/// Version, flags, at, modified.
const HEADER_BYTES_MIN: usize = 1 + 1 + 8 + 8;

/// Flag: the revision differs from the log index and follows.
const REVISED: u8 = 1;
/// Flag: the key was written more than once; creation revision and version follow.
const OVERWRITTEN: u8 = 2;
/// Flag: a lease follows.
const LEASED: u8 = 4;
/// Flag: a content type follows.
const TYPED: u8 = 8;
/// Flag: an [`EtcdLease`] follows.
const ETCD_LEASED: u8 = 16;

impl Row {
    /// Returns for how many further dependents of its lease the row counts: with etcd's semantics one for each KiB
    /// beyond the first, since the end of the lease copies the value into the history.
    pub const fn extra_dependents(&self) -> u64 {
        if self.etcd_lease.is_some() { self.value.len().saturating_sub(1) as u64 / 1024 } else { 0 }
    }

    /// Returns [`Self::modified_ms`] of an encoded row, without decoding the rest.
    pub(crate) fn modified_ms_of(encoded: &[u8]) -> Option<u64> {
        encoded.get(..HEADER_BYTES_MIN)?.last_chunk().copied().map(u64::from_be_bytes)
    }

    /// Returns the row's bytes.
    ///
    /// # Panics
    /// If the content type is longer than 64 KiB: `apply` rejects all but short ones.
    pub fn encode(&self) -> Bytes {
        let typed = self.content_type.as_ref().map_or(0, |text| 2 + text.len());
        let flag = |on: bool, flag: u8| if on { flag } else { 0 };
        let revised = self.revision != self.write_index;
        let overwritten = self.version != 1 || self.created != self.revision;
        let more_numbers =
            usize::from(revised) + 2 * usize::from(overwritten) + usize::from(self.lease.is_some());
        let etcd_bytes = self.etcd_lease.map_or(0, |_| 8 + 2);
        // Exactly the row's length, unless it is large: rows stay in memory for a while.
        let length = HEADER_BYTES_MIN + 8 * more_numbers + etcd_bytes + typed + self.value.len();
        let mut buffer = buffers::with_capacity(length);
        buffer.push(VERSION);
        buffer.push(
            flag(revised, REVISED)
                | flag(overwritten, OVERWRITTEN)
                | flag(self.lease.is_some(), LEASED)
                | flag(self.etcd_lease.is_some(), ETCD_LEASED)
                | flag(self.content_type.is_some(), TYPED),
        );
        let mut number = |number: u64| buffer.extend_from_slice(&number.to_be_bytes());
        number(self.write_index);
        number(self.modified_ms);
        if revised {
            number(self.revision);
        }
        if overwritten {
            number(self.created);
            number(self.version);
        }
        if let Some(lease) = self.lease {
            number(lease.0);
        }
        if let Some(EtcdLease { id, slot }) = self.etcd_lease {
            buffer.extend_from_slice(&id.to_be_bytes());
            buffer.extend_from_slice(&slot.get().to_be_bytes());
        }
        if let Some(text) = &self.content_type {
            let length = u16::try_from(text.len()).expect("apply refuses long content types");
            buffer.extend_from_slice(&length.to_be_bytes());
            buffer.extend_from_slice(text.as_bytes());
        }
        buffer.extend_from_slice(&self.value);
        debug_assert_eq!(buffer.len(), length, "the length is exact");
        buffers::freeze(buffer)
    }

    /// Returns the lease of an encoded row, without decoding the rest.
    pub fn lease_of(bytes: &Bytes) -> Option<LeaseId> {
        let flags = bytes.get(1).filter(|flags| *flags & LEASED != 0)?;
        let numbers = usize::from(flags & REVISED != 0) + 2 * usize::from(flags & OVERWRITTEN != 0);
        let id = bytes.get(HEADER_BYTES_MIN + 8 * numbers..)?.first_chunk()?;
        Some(LeaseId(u64::from_be_bytes(*id)))
    }

    /// Decodes a row. The value is a slice of `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let (&version, rest) = bytes.split_first().ok_or(CodecError::Empty { what: WHAT })?;
        if version != VERSION {
            return Err(CodecError::Version { what: WHAT, found: version });
        }
        let mut rest = Rest { rest, whole: bytes.len() };
        let [flags] = rest.take()?;
        let at = rest.number()?;
        let modified_ms = rest.number()?;
        let revision = if flags & REVISED == 0 { at } else { rest.number()? };
        let (created, version) =
            if flags & OVERWRITTEN == 0 { (revision, 1) } else { (rest.number()?, rest.number()?) };
        let lease = if flags & LEASED == 0 { None } else { Some(LeaseId(rest.number()?)) };
        let etcd_lease = if flags & ETCD_LEASED == 0 { None } else { Some(rest.etcd_lease()?) };
        let content_type = if flags & TYPED == 0 { None } else { Some(rest.text()?) };
        let value = bytes.slice_ref(rest.rest);
        Ok(Self {
            created,
            write_index: at,
            revision,
            version,
            modified_ms,
            lease,
            etcd_lease,
            content_type,
            value,
        })
    }
}

/// The bytes of a row that are not decoded yet.
struct Rest<'a> {
    rest: &'a [u8],
    whole: usize,
}

impl<'a> Rest<'a> {
    fn short(&self) -> CodecError {
        CodecError::Length { what: WHAT, expected: HEADER_BYTES_MIN, found: self.whole }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], CodecError> {
        let (taken, rest) = self.rest.split_first_chunk::<N>().ok_or_else(|| self.short())?;
        self.rest = rest;
        Ok(*taken)
    }

    fn number(&mut self) -> Result<u64, CodecError> {
        self.take().map(u64::from_be_bytes)
    }

    fn etcd_lease(&mut self) -> Result<EtcdLease, CodecError> {
        let id = i64::from_be_bytes(self.take()?);
        let slot = Slot::try_from(u16::from_be_bytes(self.take()?))
            .map_err(|reason| CodecError::Malformed { what: WHAT, reason })?;
        Ok(EtcdLease { id, slot })
    }

    fn text(&mut self) -> Result<String, CodecError> {
        let length = usize::from(u16::from_be_bytes(self.take()?));
        let (text, rest): (&'a [u8], _) =
            self.rest.split_at_checked(length).ok_or_else(|| self.short())?;
        self.rest = rest;
        let text = std::str::from_utf8(text)
            .map_err(|error| CodecError::Malformed { what: WHAT, reason: error.to_string() })?;
        Ok(text.to_owned())
    }
}

impl IntoShared for Row<&[u8]> {
    type Shared = Row;

    fn share(self, whole: &Bytes) -> Row {
        let Self {
            created,
            write_index: at,
            revision,
            version,
            modified_ms,
            lease,
            etcd_lease,
            content_type,
            value,
        } = self;
        let value = value.share(whole);
        Row {
            created,
            write_index: at,
            revision,
            version,
            modified_ms,
            lease,
            etcd_lease,
            content_type,
            value,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn any_row() -> impl Strategy<Value = Row> {
        let numbers = any::<(u64, u64, u64, u64, u64)>();
        let lease = prop::option::of(any::<u64>().prop_map(LeaseId));
        let content_type = prop::option::of("[a-z/]{0,300}");
        (numbers, 0u8..4, lease, content_type, any::<Vec<u8>>()).prop_map(
            |((created, at, revision, version, modified_ms), plain, lease, content_type, value)| {
                // Most rows are plain and have shorter headers.
                let revision = if plain & 1 == 0 { revision } else { at };
                let (created, version) =
                    if plain & 2 == 0 { (created, version) } else { (revision, 1) };
                let value = value.into();
                Row {
                    created,
                    write_index: at,
                    revision,
                    version,
                    modified_ms,
                    lease,
                    etcd_lease: lease
                        .filter(|_| version % 2 == 0)
                        .map(|it| EtcdLease { id: it.0.cast_signed(), slot: it.slot() }),
                    content_type,
                    value,
                }
            },
        )
    }

    fn plain(value: Bytes) -> Row {
        let (lease, etcd_lease, content_type) = (None, None, None);
        Row {
            created: 258,
            write_index: 258,
            revision: 258,
            version: 1,
            modified_ms: 3,
            lease,
            etcd_lease,
            content_type,
            value,
        }
    }

    proptest! {
        #[test]
        fn a_row_reads_back_as_written(row in any_row()) {
            prop_assert_eq!(Row::lease_of(&row.encode()), row.lease);
            prop_assert_eq!(Row::decode(&row.encode()), Ok(row));
        }

        #[test]
        fn any_bytes_are_a_row_or_an_error(bytes: Vec<u8>, versioned: bool) {
            let mut bytes = bytes;
            if versioned {
                bytes.insert(0, VERSION);
            }
            if Row::decode(&Bytes::from(bytes.clone())).is_ok() {
                prop_assert!(bytes.len() >= HEADER_BYTES_MIN);
            }
        }
    }

    #[test]
    fn the_value_is_not_copied_out_of_the_row() {
        let bytes = plain(vec![7; 1 << 20].into()).encode();
        let read = Row::decode(&bytes).unwrap();
        assert_eq!(read.value.as_ptr() as usize, bytes.as_ptr() as usize + HEADER_BYTES_MIN);
    }

    #[test]
    fn row_bytes_match_earlier_releases() {
        let mut row = plain(Bytes::from_static(b"v"));
        let bytes = [1, 0, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 0, 3, b'v'];
        assert_eq!(row.encode().as_ref(), bytes);
        row.lease = Some(LeaseId(9));
        row.content_type = Some("a".to_owned());
        let tail = [0, 0, 0, 0, 0, 0, 0, 9, 0, 1, b'a', b'v'];
        let bytes = row.encode();
        assert_eq!((bytes[1], &bytes[18..]), (LEASED | TYPED, tail.as_slice()));
    }
}
