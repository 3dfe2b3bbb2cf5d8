//! The idempotency records that a namespace inherits from the one that it replaces in a mode switch.
//!
//! ```text
//!   namespace         -> the namespace that it has replaced
//!   namespace, hash   -> the requests that were executed there with this idempotency key
//! ```
//!
//! The rows are in group 0, so every node has them before its catalog shows the end of the switch.
//! A hash has 16 bytes if the record is from a group, and 8 if it is from an eventual namespace. A part of a
//! transaction that has changed nothing has a second record, whose hash has a further byte with its [`Evidence`].
//!
//! Promises: a change that is repeated has no further effect. Relies on the service to add the
//! records, to consult them and to remove them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::{ApplyError, Outcome, View, records};
use crate::codec::{self, CodecError};
use crate::id::NamespaceId;
use crate::legacy::idempotency_v1;
use crate::reply::Reply;
use crate::rows::{IDEMPOTENCY, INHERITED, RECORD, numbered, split_numbered};
use crate::txn_outcome::{Evidence, StoredPart};
use tetrarch_runtime::Effect;

const WHAT: &str = "inherited idempotency record";

/// A change of the inherited records of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InheritedChange {
    /// Adds records, and notes from which namespace they are.
    Add {
        /// The new namespace.
        namespace: NamespaceId,
        /// The namespace that it replaces.
        from: NamespaceId,
        /// The records.
        records: Vec<InheritedRecord>,
    },
    /// Removes rows.
    Remove {
        /// The namespace.
        namespace: NamespaceId,
        /// The hashes of the rows; the empty one stands for the note of the replaced namespace.
        hashes: Vec<Vec<u8>>,
    },
}

impl InheritedChange {
    /// Estimates the encoded length.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Add { records, .. } => 40 * records.len(),
            Self::Remove { hashes, .. } => 20 * hashes.len(),
        }
    }
}

/// An idempotency record without its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedRecord {
    /// The hash of the idempotency key.
    pub hash: Vec<u8>,
    /// The request.
    pub request: ExecutedRequest,
}

/// A request that was executed before a mode switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutedRequest {
    /// The hash of its user; `None` without a user, or if the hash of the key includes the user.
    pub user: Option<[u8; 8]>,
    /// The first bytes of its fingerprint.
    pub fingerprint: [u8; 8],
    /// Whether it changed a key.
    pub changed: bool,
}

impl InheritedRecord {
    /// Converts a record of an eventual namespace.
    pub fn of_shard(hash: u64, request: u64) -> Self {
        let request =
            ExecutedRequest { user: None, fingerprint: request.to_le_bytes(), changed: true };
        Self { hash: hash.to_be_bytes().to_vec(), request }
    }

    /// Converts the row of a group's record, of any version. Returns nothing for other rows, and for the records
    /// of locks and leases, which end with their namespace.
    ///
    /// # Errors
    ///
    /// When the row is damaged.
    pub fn of_group(
        row_key: &[u8],
        row: &Bytes,
        origins: &records::Origins,
    ) -> Result<Vec<Self>, ApplyError> {
        let version_2 = split_numbered(RECORD, row_key).and_then(|(_, id)| id.split_first_chunk());
        let (hash, user, (fingerprint, part)) = if let Some((hash, user)) = version_2 {
            (*hash, user.first_chunk().copied(), origins.part(row)?)
        } else if let Some((_, key)) = split_numbered(IDEMPOTENCY, row_key) {
            let (fingerprint, reply) = idempotency_v1::contents(row)?;
            (group_hash(key), None, (fingerprint, StoredPart { reply, is_own: true }))
        } else {
            return Ok(Vec::new());
        };
        let Some(evidence) = Evidence::of(&part.reply, part.is_own) else { return Ok(Vec::new()) };
        let changed = evidence.changed;
        let request = ExecutedRequest { user, fingerprint: shorten(&fingerprint), changed };
        let mut all = vec![Self { hash: hash.to_vec(), request }];
        if !changed && !matches!(part.reply, Reply::Key(_) | Reply::Many(_)) {
            all.push(Self { hash: evidence_hash(&hash, evidence), request });
        }
        Ok(all)
    }
}

fn evidence_hash(hash: &[u8], evidence: Evidence) -> Vec<u8> {
    let branch = evidence.branch.map_or(0, |succeeded| 1 + u8::from(succeeded));
    [hash, &[branch << 1 | u8::from(evidence.is_complete)]].concat()
}

/// Returns the hashes under which the parts of a transaction that have changed nothing may have left their
/// evidence, each with that evidence. `hash` is one of [`group_hashes`].
pub fn evidence_hashes(hash: &[u8]) -> impl Iterator<Item = (Vec<u8>, Evidence)> {
    let of_branch =
        |branch| [false, true].map(|is_complete| Evidence { changed: false, branch, is_complete });
    let all = [None, Some(false), Some(true)].into_iter().flat_map(of_branch);
    all.map(move |evidence| (evidence_hash(hash, evidence), evidence))
}

/// Returns the hashes under which a group may have had the record of a request: that of its idempotency key,
/// and the one that a merge gives it if another request has the same key.
pub fn group_hashes(key: &[u8], fingerprint: [u8; 16]) -> [[u8; 16]; 2] {
    let hash = group_hash(key);
    [hash, records::displaced_hash(hash, fingerprint)]
}

/// Returns the hash of an idempotency key in a record from a group.
fn group_hash(key: &[u8]) -> [u8; 16] {
    xxh3_128(key).to_be_bytes()
}

/// Returns the hash of a user's name in a record from a group.
pub fn user_hash(user: &[u8]) -> [u8; 8] {
    xxh3_64(user).to_be_bytes()
}

/// Returns the part of a fingerprint that the records of both modes have.
pub fn shorten(fingerprint: &[u8; 16]) -> [u8; 8] {
    *fingerprint.first_chunk().expect("8 bytes are less than 16")
}

/// Returns the row key of the requests with a hash; with an empty hash, that of the replaced
/// namespace.
pub fn row_key(namespace: NamespaceId, hash: &[u8]) -> Bytes {
    numbered(INHERITED, namespace.0, hash)
}

/// Returns the namespace and the hash of a row key; `None` for a row of another kind.
pub fn split_row_key(row_key: &[u8]) -> Option<(NamespaceId, &[u8])> {
    split_numbered(INHERITED, row_key).map(|(number, hash)| (NamespaceId(number), hash))
}

/// Decodes the row that names the replaced namespace.
///
/// # Errors
///
/// When the row is damaged.
pub fn replaced(row: &Bytes) -> Result<NamespaceId, CodecError> {
    codec::decode_whole(WHAT, row)
}

/// Decodes the row of a hash, if there is one.
///
/// # Errors
///
/// When the row is damaged.
pub fn requests(row: Option<&Bytes>) -> Result<Vec<ExecutedRequest>, CodecError> {
    row.map_or(Ok(Vec::new()), |row| codec::decode_whole(WHAT, row))
}

pub(super) fn apply(view: &dyn View, change: &InheritedChange) -> Result<Outcome, ApplyError> {
    let mut rows: BTreeMap<Bytes, Option<Bytes>> = BTreeMap::new();
    match change {
        InheritedChange::Add { namespace, from, records } => {
            for InheritedRecord { hash, request } in records {
                let row = match rows.entry(row_key(*namespace, hash)) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => {
                        let stored = view.get(new.key())?;
                        new.insert(stored)
                    }
                };
                let mut all = requests(row.as_ref())?;
                if !all.contains(request) {
                    all.push(*request);
                    *row = Some(codec::encode_whole(&all, 20 * all.len()));
                }
            }
            rows.insert(row_key(*namespace, &[]), Some(codec::encode_whole(from, 10)));
        }
        InheritedChange::Remove { namespace, hashes } => {
            rows.extend(hashes.iter().map(|hash| (row_key(*namespace, hash), None)));
        }
    }
    let effects = rows.into_iter().map(|(key, row)| Effect::plain(key, row)).collect();
    Ok(Outcome { reply: Reply::None, effects, leases: Vec::new() })
}
