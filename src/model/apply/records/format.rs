//! The rows of idempotency records of version 2, and the cache of their counts.
//!
//! Promises: the rows of the counts depend only on the log entries, not on how these were divided
//! into batches. Counts that are all zero have no row.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::apply::{ApplyError, View};
use crate::codec::{self, CodecError};
use crate::command::ScopedIdempotencyKey;
use crate::id::{NamespaceId, Slot};
use crate::limits::RECORD_LIST_INDEXES;
use crate::rows::{LARGE_REPLY, RECORD, RECORD_COUNTS, RECORD_LIST, numbered, split_numbered};
use crate::txn_outcome::Evidence;
use tetrarch_runtime::Effect;

const WHAT_RECORD: &str = "idempotency record";
const WHAT_LIST: &str = "list of idempotency records";
const WHAT_COUNTS: &str = "counts of idempotency records";

/// What identifies a record. Key and user are hashed separately: a client chooses the key, and so
/// could choose a collision of a common hash with the record of another user.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct RecordId {
    pub(super) namespace: NamespaceId,
    pub(super) key: [u8; 16],
    pub(super) user: Option<[u8; 8]>,
}

impl RecordId {
    pub(super) fn of(key: &ScopedIdempotencyKey, user: Option<&[u8]>) -> Self {
        let user = user.map(|user| xxh3_64(user).to_be_bytes());
        Self { namespace: key.space, key: xxh3_128(&key.key).to_be_bytes(), user }
    }

    pub(super) fn of_row_key(row_key: &[u8]) -> Option<Self> {
        let (namespace, rest) = split_numbered(RECORD, row_key)?;
        let (key, user) = rest.split_first_chunk()?;
        let user = if user.is_empty() { None } else { Some(user.try_into().ok()?) };
        Some(Self { namespace: NamespaceId(namespace), key: *key, user })
    }

    /// Returns the id of an imported record whose key another request has taken.
    pub(super) fn displaced(self, fingerprint: [u8; 16]) -> Self {
        Self { key: displaced_hash(self.key, fingerprint), ..self }
    }

    pub(super) fn row_key(&self) -> Bytes {
        self.with_row_key(Bytes::copy_from_slice)
    }

    /// Passes the row key to a function, without an allocation.
    pub(super) fn with_row_key<T>(&self, read: impl FnOnce(&[u8]) -> T) -> T {
        let mut row_key = [RECORD; 33];
        row_key[1..9].copy_from_slice(&self.namespace.0.to_be_bytes());
        row_key[9..25].copy_from_slice(&self.key);
        let Some(user) = &self.user else { return read(&row_key[..25]) };
        row_key[25..].copy_from_slice(user);
        read(&row_key)
    }
}

/// Returns the hash that stands for that of the idempotency key in a displaced record.
pub(in crate::apply) fn displaced_hash(key: [u8; 16], fingerprint: [u8; 16]) -> [u8; 16] {
    xxh3_128(&[key, fingerprint].concat()).to_be_bytes()
}

/// The header of a record's row.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    /// The log index of the request.
    pub(super) index: u64,
    /// The slot of the request: the group that owns it needs the record.
    pub(super) slot: Slot,
    pub(super) fingerprint: [u8; 16],
    pub(super) reply: StoredReply,
}

/// Where the reply of a record is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum StoredReply {
    /// After the header.
    Here,
    /// In a row of its own, unless that was removed. `changed` tells whether a key was changed.
    Large { changed: bool },
    /// Nowhere: a resharding has dropped it.
    Dropped(Evidence),
    /// After the header, in a record that was of version 1. Its slot is unknown, so every child gets the record.
    Everywhere,
}

impl StoredReply {
    /// Returns whether a record is of version 3.
    pub(super) const fn is_version_3(self) -> bool {
        matches!(self, Self::Dropped(_) | Self::Everywhere)
    }
}

impl Record {
    pub(super) fn encode(&self, reply: &[u8]) -> Bytes {
        codec::encode(self, &[reply])
    }

    pub(super) fn decode(row: &Bytes) -> Result<(Self, Bytes), CodecError> {
        codec::decode(WHAT_RECORD, row)
    }
}

/// Returns the row key of the large reply to the request at a log index.
pub(super) fn large_reply_key(namespace: NamespaceId, index: u64) -> Bytes {
    numbered(LARGE_REPLY, namespace.0, &index.to_be_bytes())
}

/// Returns the row key of the list that covers a log index.
pub(super) fn list_key(index: u64) -> Bytes {
    numbered(RECORD_LIST, index / RECORD_LIST_INDEXES, &[])
}

/// Returns the key of the row with the further [`RecordId::key`]s of a log entry, which is after all lists. In the
/// list itself they would be copied again by each later entry.
pub(super) fn further_keys_key(index: u64) -> Bytes {
    numbered(RECORD_LIST, u64::MAX, &index.to_be_bytes())
}

/// The version of a list entry that has further keys.
const FURTHER_KEYS_VERSION: u8 = 2;

/// A record in a list. The row of a list is its entries one after the other, oldest first.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct ListEntry {
    pub(super) index: u64,
    pub(super) id: RecordId,
    /// The length of the large reply; 0 if the reply is in the record.
    pub(super) large_bytes: u64,
    /// Whether the log entry has made further records, of the same namespace and user, and with small replies.
    #[serde(skip)]
    pub(super) has_further_keys: bool,
}

impl ListEntry {
    const fn version(has_further_keys: bool) -> u8 {
        if has_further_keys { FURTHER_KEYS_VERSION } else { codec::VERSION }
    }

    /// Returns a list with this entry at its end.
    pub(super) fn append_to(&self, list: Option<&[u8]>) -> Bytes {
        let entry = codec::encode_as(Self::version(self.has_further_keys), self);
        [list.unwrap_or_default(), &entry].concat().into()
    }

    /// Returns the first entry of a list, and the rest of the list.
    pub(super) fn split_first(list: &Bytes) -> Result<(Self, Bytes), CodecError> {
        let has_further_keys = list.first() == Some(&FURTHER_KEYS_VERSION);
        let (entry, rest) = codec::decode_as(Self::version(has_further_keys), WHAT_LIST, list)?;
        Ok((Self { has_further_keys, ..entry }, rest))
    }

    /// Returns the further records of the log entry.
    pub(super) fn further(&self, view: &dyn View) -> Result<Vec<Self>, ApplyError> {
        let row = view.get(&further_keys_key(self.index))?.unwrap_or_default();
        let (keys @ [_, ..], []) = row.as_chunks::<16>() else {
            let reason = format!("the keys of entry {} have {} bytes", self.index, row.len());
            return Err(CodecError::Malformed { what: WHAT_LIST, reason }.into());
        };
        let small = Self { large_bytes: 0, has_further_keys: false, ..*self };
        Ok(keys.iter().map(|&key| Self { id: RecordId { key, ..self.id }, ..small }).collect())
    }
}

/// The counts of all records of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupCounts {
    /// Records in the lists.
    pub(super) records: u64,
    /// The index of the newest record that has expired.
    pub(super) expired: u64,
    /// The index of the newest record of a user.
    pub(super) newest_with_user: u64,
    /// The index of the newest record without a user.
    pub(super) newest_without_user: u64,
    /// The index of the last import of a record from a parent.
    pub(super) newest_imported: u64,
}

impl GroupCounts {
    pub(super) fn of_row(row: Option<&Bytes>) -> Result<Self, CodecError> {
        row.map_or_else(|| Ok(Self::default()), |row| codec::decode_whole(WHAT_COUNTS, row))
    }

    pub(super) const fn has_records(&self) -> bool {
        self.records > 0
    }

    /// Returns whether the group itself has made the record with this index. The indexes of its parents are
    /// below those of its imports.
    pub(super) const fn is_own(&self, index: u64) -> bool {
        index > self.newest_imported
    }

    pub(super) fn newest(&self) -> u64 {
        self.newest_with_user.max(self.newest_without_user)
    }
}

/// The counts of the records of one namespace in a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NamespaceCounts {
    pub(super) records: u64,
    pub(super) large_replies: u64,
    pub(super) large_bytes: u64,
    /// Every large reply up to this log index was removed.
    pub(super) large_removed: u64,
}

/// The counts that a batch of log entries has used.
#[derive(Debug, Default)]
pub(crate) struct CountsCache {
    group: Option<Cached<GroupCounts>>,
    namespaces: BTreeMap<NamespaceId, Cached<NamespaceCounts>>,
}

/// A row as it is stored, and as it is now.
#[derive(Debug)]
struct Cached<T> {
    stored: T,
    now: T,
}

impl<T: Copy + Default + PartialEq + Serialize + DeserializeOwned> Cached<T> {
    fn read(view: &dyn View, key: &[u8]) -> Result<Self, ApplyError> {
        let row = view.get(key)?.map(|row| codec::decode_whole::<T>(WHAT_COUNTS, &row));
        let stored = row.transpose()?.unwrap_or_default();
        Ok(Self { stored, now: stored })
    }

    fn flush(&mut self, key: impl FnOnce() -> Bytes) -> Option<Effect> {
        (self.now != self.stored).then(|| {
            self.stored = self.now;
            Effect::plain(key(), (self.now != T::default()).then(|| codec::encode(&self.now, &[])))
        })
    }
}

/// The row key of the counts of all records of a group.
pub const GROUP_COUNTS_KEY: &[u8] = &[RECORD_COUNTS];

fn namespace_counts_key(namespace: NamespaceId) -> Bytes {
    numbered(RECORD_COUNTS, namespace.0, &[])
}

/// Returns the number of records of a namespace in a group, or of all namespaces, for monitoring. `get` reads
/// a row of the group.
pub fn stored_count(namespace: Option<NamespaceId>, get: impl Fn(&[u8]) -> Option<Bytes>) -> u64 {
    let key = namespace.map_or(Bytes::from_static(GROUP_COUNTS_KEY), namespace_counts_key);
    // Both kinds of counts begin with this number.
    get(&key)
        .and_then(|row| codec::decode(WHAT_COUNTS, &row).ok())
        .map_or(0, |(records, _)| records)
}

impl CountsCache {
    pub(super) fn group(&mut self, view: &dyn View) -> Result<&mut GroupCounts, ApplyError> {
        let cached = match self.group.take() {
            Some(cached) => cached,
            None => Cached::read(view, GROUP_COUNTS_KEY)?,
        };
        Ok(&mut self.group.insert(cached).now)
    }

    pub(super) fn namespace(
        &mut self,
        view: &dyn View,
        namespace: NamespaceId,
    ) -> Result<&mut NamespaceCounts, ApplyError> {
        let cached = match self.namespaces.entry(namespace) {
            Entry::Occupied(cached) => cached.into_mut(),
            Entry::Vacant(new) => new.insert(Cached::read(view, &namespace_counts_key(namespace))?),
        };
        Ok(&mut cached.now)
    }

    /// Adds the changed rows to `effects`.
    pub(crate) fn flush(&mut self, effects: &mut Vec<Effect>) {
        let key = || Bytes::from_static(GROUP_COUNTS_KEY);
        effects.extend(self.group.as_mut().and_then(|cached| cached.flush(key)));
        for (namespace, cached) in &mut self.namespaces {
            effects.extend(cached.flush(|| namespace_counts_key(*namespace)));
        }
    }
}
