//! The state of a deletion that is too large for one log entry.
//!
//! Its first entry decides it, and further ones remove the keys, all with one revision. The partition stays at the
//! revision before until the last entry, so readers find the removed keys in the history, and watchers get no event.
//!
//! Promises: a deletion that has begun is never undone. Meanwhile nothing else changes a key of its partition.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::rows::partition_of_row;
use super::{EventPosition, Partition, PartitionId, Span};
use crate::apply::{ApplyError, View};
use crate::codec;
use crate::rows::{ETCD_PARTITION, kind_rows};

/// The newest large deletion of a partition. Its row stays after the end, for the node that answers the client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The position of its next event.
    pub next: EventPosition,
    /// The keys that are left, each span with its place in `counts`. A span begins with a key that exists.
    pub left: Vec<(usize, Span)>,
    /// The keys that each deletion among the executed steps has removed so far.
    pub counts: Vec<u64>,
}

impl Deletion {
    /// Decodes the row.
    pub fn decode(row: &Bytes) -> Result<Self, ApplyError> {
        Ok(codec::decode_whole("deletion", row)?)
    }

    /// Returns the row's bytes.
    pub fn encode(&self) -> Bytes {
        codec::encode(self, &[])
    }

    /// Returns a span that is left and has this key.
    pub fn span_of(&self, key: &[u8]) -> Option<&Span> {
        self.left.iter().map(|(_, span)| span).find(|span| span.contains(key))
    }
}

/// Returns the partitions of a group in which a deletion runs.
pub fn deleting_partitions(view: &dyn View) -> Result<Vec<PartitionId>, ApplyError> {
    let (from, to) = kind_rows(ETCD_PARTITION);
    let mut found = Vec::new();
    for (row_key, row) in view.scan(&from, &to, usize::MAX)? {
        if Partition::of_row(Some(&row), 0)?.is_deleting {
            found.extend(partition_of_row(&row_key));
        }
    }
    Ok(found)
}
