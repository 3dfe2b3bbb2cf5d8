//! Locks: a lock is a queue of places, and the first place holds it.
//!
//! Promises: the token of a place is the log index at which it was taken. So the tokens of
//! successive holders only grow, and a resource that the lock protects can reject an older token. In a
//! namespace with a [floor](super::floor), the token includes the group's offset.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};
use super::lease::LeaseId;

/// The row of a lock that a client holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRow {
    /// The places in the order in which they were taken. Never empty in a stored row.
    pub queue: Vec<LockQueueEntry>,
}

/// A place in a lock's queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockQueueEntry {
    /// The lease on which the place depends.
    pub lease: LeaseId,
    /// The log index at which the place was taken.
    pub token: u64,
    /// The name of the client that took it. Informational only.
    pub owner: String,
}

const WHAT: &str = "lock";

impl LockRow {
    /// Returns the place that holds the lock.
    pub fn holder(&self) -> Option<&LockQueueEntry> {
        self.queue.first()
    }

    /// Returns the row's bytes.
    pub fn encode(&self) -> Bytes {
        codec::encode(self, &[])
    }

    /// Decodes the row.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode_whole(WHAT, bytes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_lock_reads_back_as_written() {
        let entry = |token| LockQueueEntry { lease: LeaseId(9), token, owner: "ä".to_owned() };
        let row = LockRow { queue: vec![entry(3), entry(4)] };
        assert_eq!(LockRow::decode(&row.encode()), Ok(row.clone()));
        assert_eq!(row.holder().map(|entry| entry.token), Some(3));
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_lock_or_an_error(bytes: Vec<u8>) {
            drop(LockRow::decode(&Bytes::from(bytes)));
        }
    }
}
