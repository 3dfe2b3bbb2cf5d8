//! Usage of a group: bytes and keys of each namespace, and totals of the group's metadata.
//!
//! The *overhead* of a namespace is what it stores besides the bytes of keys and values: the metadata of its keys, and
//! its locks. A quota limits both, each on its own, so that a namespace which is full of values can still take locks.
//!
//! Promises: after every batch of entries the bytes and keys equal a recount of the data rows. The overhead is never
//! more than a recount, and less only by rows from before catalog format 6.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};
use super::limits::{OVERHEAD_LIMIT_MIN, ROW_OVERHEAD_BYTES};
use super::lock::LockQueueEntry;

/// The usage of one namespace in one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceUsage {
    /// Bytes of keys and values.
    pub bytes: u64,
    /// Number of keys.
    pub keys: u64,
    /// The newest revision of an ordered namespace; 0 in other namespaces.
    pub counter: u64,
    /// Bytes of overhead. They are stored in a row of their own.
    #[serde(skip)]
    pub overhead: u64,
}

/// Returns the most overhead that a quota allows.
pub fn overhead_limit(quota: u64) -> u64 {
    quota.max(OVERHEAD_LIMIT_MIN)
}

/// Returns the overhead of a key.
pub fn key_overhead(content_type: Option<&str>) -> u64 {
    ROW_OVERHEAD_BYTES + content_type.map_or(0, str::len) as u64
}

/// Returns the overhead of a lock: its row, and for each place in its queue the row that attaches it to a lease.
pub fn lock_overhead(name: &[u8], queue: &[LockQueueEntry]) -> u64 {
    if queue.is_empty() {
        return 0;
    }
    let row = ROW_OVERHEAD_BYTES + name.len() as u64;
    let places: u64 = queue.iter().map(|place| row + place.owner.len() as u64).sum();
    row + places
}

const WHAT_USAGE: &str = "namespace usage";
const WHAT_OVERHEAD: &str = "namespace overhead";
const WHAT_TOTALS: &str = "group totals";

impl NamespaceUsage {
    /// Returns the row's bytes.
    pub fn encode(&self) -> Bytes {
        codec::encode(self, &[])
    }

    /// Decodes the row.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode_whole(WHAT_USAGE, bytes)
    }

    /// Decodes the row of the overhead.
    pub fn decode_overhead(bytes: &Bytes) -> Result<u64, CodecError> {
        codec::decode_whole(WHAT_OVERHEAD, bytes)
    }

    /// Returns the fields of the usage row alone.
    #[must_use]
    pub const fn without_overhead(self) -> Self {
        Self { overhead: 0, ..self }
    }
}

/// Totals of the group's metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupTotals {
    /// Number of idempotency records.
    pub once_records: u64,
    /// Bytes of the idempotency records.
    pub idempotency_bytes: u64,
    /// Every idempotency record up to this log index was removed.
    pub once_forgotten: u64,
    /// Number of leases, including remote ones.
    pub leases: u64,
    /// The number in the id of the newest single-key lease, so that none is given twice.
    pub own_newest: u64,
}

impl GroupTotals {
    /// Returns the row's bytes.
    pub fn encode(&self) -> Bytes {
        codec::encode(self, &[])
    }

    /// Decodes the row.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode_whole(WHAT_TOTALS, bytes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn usage_and_totals_are_decoded_as_encoded(numbers: [u64; 5]) {
            let [a, b, c, d, e] = numbers;
            let usage = NamespaceUsage { bytes: a, keys: b, counter: c, overhead: 0 };
            prop_assert_eq!(NamespaceUsage::decode(&usage.encode()), Ok(usage));
            let totals = GroupTotals {
                once_records: a, idempotency_bytes: b, once_forgotten: c, leases: d, own_newest: e,
            };
            prop_assert_eq!(GroupTotals::decode(&totals.encode()), Ok(totals));
        }

        #[test]
        fn any_bytes_are_a_usage_or_an_error(bytes: Vec<u8>) {
            let bytes = Bytes::from(bytes);
            drop(NamespaceUsage::decode(&bytes));
            drop(GroupTotals::decode(&bytes));
        }
    }
}
