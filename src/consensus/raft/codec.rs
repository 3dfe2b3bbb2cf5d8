//! Encodes log entries, log ids and messages of the consensus module as bytes.
//!
//! Everything stored or sent begins with a version byte. Small structures use postcard. A command's
//! bytes, which may be a megabyte, follow their header unencoded, so that decoding needs no copy.
//!
//! Promises: decoding never panics, whatever the bytes. Relies on: `wire`.

use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::types::{
    AppendRequest, CommandBytes, Entry, EntryPayload, LeaderId, LogId, Membership,
    StoredMembership, Vote,
};
use super::wire::{self, Wire};
use tetrarch_runtime::buffers;

/// Version of all formats in this file.
pub const VERSION: u8 = 1;

/// Why bytes cannot be decoded.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum CodecError {
    /// There are no bytes.
    #[error("{what}: empty")]
    Empty {
        /// What was being read.
        what: &'static str,
    },
    /// The bytes were written by another version of the program.
    #[error("{what}: format version {found}, this binary reads {VERSION}")]
    Version {
        /// What was being read.
        what: &'static str,
        /// The version found.
        found: u8,
    },
    /// The bytes do not match the format of their version.
    #[error("{what}: malformed")]
    Malformed {
        /// What was being read.
        what: &'static str,
    },
}

/// Encodes a value after a version byte.
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    let bytes = postcard::serialize_with_flavor(value, vec![VERSION])
        .expect("a vector takes any length, and our types always serialize");
    Bytes::from(bytes)
}

/// Decodes a value that `encode` wrote.
///
/// # Errors
///
/// When the bytes are not of this version or not of this type.
pub fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, CodecError> {
    let (version, rest) = bytes.split_first().ok_or(CodecError::Empty { what })?;
    if *version != VERSION {
        return Err(CodecError::Version { what, found: *version });
    }
    postcard::from_bytes(rest).map_err(|_error| CodecError::Malformed { what })
}

#[derive(Serialize, Deserialize)]
enum EntryKind {
    Blank,
    Normal,
    Membership(#[serde(with = "wire")] Membership),
}

#[derive(Serialize, Deserialize)]
struct EntryHeader {
    #[serde(with = "wire")]
    log_id: LogId,
    kind: EntryKind,
}

/// The approximate length of an encoded entry without its command.
const ENTRY_HEADER_BYTES: usize = 40;

/// Encodes an entry: version, header, then the unencoded bytes of a command.
pub fn encode_entry(entry: &Entry) -> Bytes {
    buffers::freeze(append_entry(buffers::with_capacity(entry_capacity(entry)), entry))
}

/// Most bytes of a buffer that entries share. It stays in memory as long as one of them does, so the
/// log's cache may exceed its limit by this much for each group.
const SHARED_BUFFER_BYTES_MAX: usize = 64 * 1024;

/// Encodes the entries of one append like [`encode_entry`]. Short ones are slices of one buffer,
/// because allocating a buffer for each costs more than writing it.
pub fn encode_entries(entries: &[Entry]) -> Vec<Bytes> {
    let capacity = entries.iter().map(entry_capacity).sum();
    if capacity > SHARED_BUFFER_BYTES_MAX {
        return entries.iter().map(encode_entry).collect();
    }
    let mut bytes = Vec::with_capacity(capacity);
    let mut ends = Vec::with_capacity(entries.len());
    for entry in entries {
        bytes = append_entry(bytes, entry);
        ends.push(bytes.len());
    }
    let bytes = Bytes::from(bytes);
    let starts = std::iter::once(0).chain(ends.iter().copied());
    starts.zip(&ends).map(|(start, end)| bytes.slice(start..*end)).collect()
}

/// Returns about the length of an encoded entry.
fn entry_capacity(entry: &Entry) -> usize {
    ENTRY_HEADER_BYTES
        + match &entry.payload {
            EntryPayload::Normal(payload) => payload.0.len(),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        }
}

/// Appends an encoded entry to `bytes`.
fn append_entry(mut bytes: Vec<u8>, entry: &Entry) -> Vec<u8> {
    let (kind, raw) = match &entry.payload {
        EntryPayload::Blank => (EntryKind::Blank, None),
        EntryPayload::Normal(payload) => (EntryKind::Normal, Some(&payload.0)),
        EntryPayload::Membership(membership) => (EntryKind::Membership(membership.clone()), None),
    };
    bytes.push(VERSION);
    let mut bytes =
        postcard::serialize_with_flavor(&EntryHeader { log_id: entry.log_id, kind }, bytes)
            .expect("a vector takes any length, and our types always serialize");
    if let Some(raw) = raw {
        bytes.extend_from_slice(raw);
    }
    bytes
}

/// Decodes an entry; a command is a slice of `bytes`.
///
/// # Errors
///
/// When the bytes are not an entry of this version.
pub fn decode_entry(bytes: &Bytes) -> Result<Entry, CodecError> {
    decode_entry_in(bytes, bytes)
}

/// Decodes an entry that is a part of `whole`; a command is a slice of that.
fn decode_entry_in(whole: &Bytes, entry: &[u8]) -> Result<Entry, CodecError> {
    let what = "log entry";
    let (header, rest) = split_entry(entry)?;
    let payload = match header.kind {
        EntryKind::Normal => EntryPayload::Normal(CommandBytes(whole.slice_ref(rest), None)),
        EntryKind::Blank if rest.is_empty() => EntryPayload::Blank,
        EntryKind::Membership(membership) if rest.is_empty() => {
            EntryPayload::Membership(membership)
        }
        EntryKind::Blank | EntryKind::Membership(_) => return Err(CodecError::Malformed { what }),
    };
    Ok(Entry { log_id: header.log_id, payload })
}

/// Decodes only an entry's log id.
///
/// # Errors
///
/// When the bytes are not an entry of this version.
pub fn decode_entry_log_id(bytes: &[u8]) -> Result<LogId, CodecError> {
    Ok(split_entry(bytes)?.0.log_id)
}

fn split_entry(bytes: &[u8]) -> Result<(EntryHeader, &[u8]), CodecError> {
    let what = "log entry";
    let (version, rest) = bytes.split_first().ok_or(CodecError::Empty { what })?;
    if *version != VERSION {
        return Err(CodecError::Version { what, found: *version });
    }
    postcard::take_from_bytes(rest).map_err(|_error| CodecError::Malformed { what })
}

/// The metadata stored with the state: the last applied log id, and the membership at that entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedState {
    /// The last applied entry.
    #[serde(with = "wire")]
    pub log_id: Option<LogId>,
    /// The last applied membership.
    #[serde(with = "wire")]
    pub membership: StoredMembership,
}

/// A membership and its encoded bytes, which every batch of entries stores again.
#[derive(Clone, Debug)]
pub struct EncodedMembership {
    membership: Arc<StoredMembership>,
    bytes: Bytes,
}

impl EncodedMembership {
    /// Encodes a membership.
    pub fn new(membership: StoredMembership) -> Self {
        let bytes = postcard::serialize_with_flavor(&membership.to_form(), Vec::new())
            .expect("a vector takes any length, and our types always serialize");
        Self { membership: Arc::new(membership), bytes: Bytes::from(bytes) }
    }

    /// Returns the membership.
    pub fn get(&self) -> &StoredMembership {
        &self.membership
    }
}

/// Encodes an [`AppliedState`] without encoding its membership again, and appends the changes of its leader.
pub fn encode_applied_state(
    log_id: Option<LogId>,
    membership: &EncodedMembership,
    leader_changes: &[u8],
) -> Bytes {
    let mut bytes =
        Vec::with_capacity(ENTRY_HEADER_BYTES + membership.bytes.len() + leader_changes.len());
    bytes.push(VERSION);
    let mut bytes = postcard::serialize_with_flavor(&log_id.to_form(), bytes)
        .expect("a vector takes any length, and our types always serialize");
    bytes.extend_from_slice(&membership.bytes);
    bytes.extend_from_slice(leader_changes);
    Bytes::from(bytes)
}

/// The approximate length of the header of an append request.
const APPEND_HEADER_BYTES: usize = 64;

#[derive(Serialize, Deserialize)]
struct AppendHeader {
    #[serde(with = "wire")]
    vote: Vote,
    #[serde(with = "wire")]
    prev_log_id: Option<LogId>,
    #[serde(with = "wire")]
    leader_commit: Option<LogId>,
    entries: u32,
}

/// Encodes an append request: version, header, then each entry after its length.
pub fn encode_append(request: &AppendRequest) -> Bytes {
    let header = AppendHeader {
        vote: request.vote,
        prev_log_id: request.prev_log_id,
        leader_commit: request.leader_commit,
        entries: u32::try_from(request.entries.len()).expect("a request has few entries"),
    };
    let entries: usize = request.entries.iter().map(|entry| 4 + entry_capacity(entry)).sum();
    let mut bytes = buffers::with_capacity(APPEND_HEADER_BYTES + entries);
    bytes.push(VERSION);
    let mut bytes = postcard::serialize_with_flavor(&header, bytes)
        .expect("a vector takes any length, and our types always serialize");
    for entry in &request.entries {
        let start = bytes.len() + 4;
        bytes.extend_from_slice(&[0; 4]);
        bytes = append_entry(bytes, entry);
        let length = u32::try_from(bytes.len() - start).expect("an entry is below 4 GiB");
        let length_bytes = bytes.get_mut(start - 4..start).expect("four bytes were just added");
        length_bytes.copy_from_slice(&length.to_be_bytes());
    }
    buffers::freeze(bytes)
}

/// Decodes an append request; commands are slices of `bytes`.
///
/// # Errors
///
/// When the bytes are not an append request of this version.
pub fn decode_append(bytes: &Bytes) -> Result<AppendRequest, CodecError> {
    let what = "append request";
    let malformed = CodecError::Malformed { what };
    let (version, rest) = bytes.split_first().ok_or(CodecError::Empty { what })?;
    if *version != VERSION {
        return Err(CodecError::Version { what, found: *version });
    }
    let (header, mut rest): (AppendHeader, &[u8]) =
        postcard::take_from_bytes(rest).map_err(|_error| CodecError::Malformed { what })?;
    // The number is checked only by reading the entries, so it is no reason to allocate much.
    let count = usize::try_from(header.entries).unwrap_or(usize::MAX);
    let mut entries = Vec::with_capacity(count.min(rest.len() / ENTRY_HEADER_BYTES));
    for _ in 0..header.entries {
        let Some((length, tail)) = rest.split_first_chunk::<4>() else { return Err(malformed) };
        let Ok(length) = usize::try_from(u32::from_be_bytes(*length)) else {
            return Err(malformed);
        };
        let Some((entry, tail)) = tail.split_at_checked(length) else { return Err(malformed) };
        entries.push(decode_entry_in(bytes, entry)?);
        rest = tail;
    }
    if !rest.is_empty() {
        return Err(malformed);
    }
    Ok(AppendRequest {
        vote: header.vote,
        prev_log_id: header.prev_log_id,
        entries,
        leader_commit: header.leader_commit,
    })
}

/// Creates a log id from its parts, for tests and for bootstrap.
pub fn log_id(term: u64, node: u64, index: u64) -> LogId {
    LogId { leader_id: LeaderId { term, node_id: node }, index }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn entry(index: u64, payload: EntryPayload) -> Entry {
        Entry { log_id: log_id(3, 2, index), payload }
    }

    #[test]
    fn entries_of_every_kind_survive_a_round_trip() {
        let membership = Membership::new_with_defaults(
            vec![[1, 2, 3].into()],
            std::collections::BTreeSet::from([4]),
        );
        for payload in [
            EntryPayload::Blank,
            EntryPayload::Normal(CommandBytes(Bytes::from_static(b"put"), None)),
            EntryPayload::Normal(CommandBytes(Bytes::new(), None)),
            EntryPayload::Membership(membership.clone()),
        ] {
            let before = entry(9, payload);
            let bytes = encode_entry(&before);
            assert_eq!(decode_entry(&bytes).unwrap(), before);
            assert_eq!(decode_entry_log_id(&bytes).unwrap(), before.log_id);
        }
        let state = AppliedState {
            log_id: Some(log_id(1, 1, 7)),
            membership: StoredMembership::new(Some(log_id(1, 1, 1)), membership),
        };
        let bytes = encode(&state);
        assert_eq!(decode::<AppliedState>("state", &bytes).unwrap(), state);
        let encoded = EncodedMembership::new(state.membership);
        assert_eq!(encode_applied_state(state.log_id, &encoded, &[]), bytes);
    }

    #[test]
    fn batch_encoding_equals_single_encoding() {
        for length in [0, 200, SHARED_BUFFER_BYTES_MAX] {
            let command = CommandBytes(vec![7; length].into(), None);
            let payloads = [EntryPayload::Blank, EntryPayload::Normal(command)];
            let entries: Vec<Entry> =
                (1..).zip(payloads).map(|(index, payload)| entry(index, payload)).collect();
            let single: Vec<Bytes> = entries.iter().map(encode_entry).collect();
            assert_eq!(encode_entries(&entries), single);
        }
        assert!(encode_entries(&[]).is_empty());
    }

    #[test]
    fn unknown_version_is_reported() {
        assert_eq!(
            decode_entry(&Bytes::from_static(&[9, 1])).unwrap_err(),
            CodecError::Version { what: "log entry", found: 9 }
        );
    }

    proptest! {
        #[test]
        fn append_requests_survive_a_round_trip(
            values in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..300), 0..20),
            commit in proptest::option::of(0u64..100),
        ) {
            let request = AppendRequest {
                vote: Vote { leader_id: LeaderId { term: 4, node_id: 1 }, committed: true },
                prev_log_id: Some(log_id(4, 1, 10)),
                leader_commit: commit.map(|c| log_id(4, 1, c)),
                entries: (11u64..).zip(values)
                    .map(|(i, v)| entry(i, EntryPayload::Normal(CommandBytes(v.into(), None))))
                    .collect(),
            };
            let decoded = decode_append(&encode_append(&request)).unwrap();
            prop_assert_eq!(decoded.entries, request.entries);
            prop_assert_eq!(decoded.vote, request.vote);
            prop_assert_eq!(decoded.prev_log_id, request.prev_log_id);
            prop_assert_eq!(decoded.leader_commit, request.leader_commit);
        }

        #[test]
        fn arbitrary_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            if let Some(first) = bytes.first_mut() { *first = VERSION; }
            let bytes = Bytes::from(bytes);
            let _entry = decode_entry(&bytes);
            let _append = decode_append(&bytes);
            let _state = decode::<AppliedState>("state", &bytes);
        }
    }
}
