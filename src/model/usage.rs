//! Usage of a group: bytes and keys of each namespace, and totals of the group's metadata.
//!
//! Promises: after every batch of entries the rows equal a recount of the data rows.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};

/// The usage of one namespace in one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceUsage {
    /// Bytes of keys and values.
    pub bytes: u64,
    /// Number of keys.
    pub keys: u64,
    /// The newest revision of an ordered namespace; 0 in other namespaces.
    pub counter: u64,
}

const WHAT_USAGE: &str = "namespace usage";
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
            let usage = NamespaceUsage { bytes: a, keys: b, counter: c };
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
