//! The rows of a partition besides its keys: its state, the names of leases, and its history.
//!
//! Each row key begins with its kind, the namespace and the slot. [`crate::rows`] lists what follows. The key in the
//! row key of a past version is escaped, so that these rows are in the order of keys and then of revisions: a zero
//! byte becomes `00 ff`, and `00 00` ends the key.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{EventPosition, PartitionId};
use crate::apply::{ApplyError, View};
use crate::codec::{self, CodecError};
use crate::id::{NamespaceId, Slot};
use crate::lease::LeaseId;
use crate::rows::{
    ETCD_EVENT, ETCD_LEASE, ETCD_PARTITION, ETCD_PAST, end_of_prefix, split_numbered,
};

/// The bytes of the kind, the namespace and the slot.
const PREFIX_BYTES: usize = 1 + 8 + 2;

/// The state of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// The revision of its last change; 1 if it had none.
    pub revision: u64,
    /// The oldest revision at which clients may read, and begin to watch.
    pub compacted: u64,
    /// The first event that the removal of compacted rows has not passed. The state at an earlier revision is
    /// incomplete.
    pub trimmed: EventPosition,
    /// The newest revision of which an event is removed.
    pub removed: u64,
    /// Whether a [`Deletion`](super::Deletion) runs. It is one more byte in the row, and in no message.
    #[serde(skip)]
    pub is_deleting: bool,
}

impl Partition {
    /// Reads the state. A partition that is below the [floor](crate::floor) of its namespace jumps there, and is
    /// compacted, so that no client continues from a revision of the time before a restore.
    pub fn read(view: &dyn View, id: PartitionId, floor: u64) -> Result<Self, ApplyError> {
        Self::of_row(view.get(&id.state_key())?.as_ref(), floor)
    }

    /// Decodes the row, as [`Self::read`] does.
    pub fn of_row(row: Option<&Bytes>, floor: u64) -> Result<Self, ApplyError> {
        let stored = match row.map(|row| codec::decode("partition", row)).transpose()? {
            None => Self { revision: 1, ..Self::default() },
            Some((state, tail)) if matches!(*tail, [] | [1]) => {
                Self { is_deleting: !tail.is_empty(), ..state }
            }
            Some((_, tail)) => {
                return Err(CodecError::Length {
                    what: "partition",
                    expected: 0,
                    found: tail.len(),
                }
                .into());
            }
        };
        Ok(if stored.revision < floor { stored.jumped_to(floor) } else { stored })
    }

    /// Returns the state with a new revision, before which there is no history.
    #[must_use]
    pub const fn jumped_to(self, revision: u64) -> Self {
        Self { revision, compacted: revision, ..self }
    }

    /// Returns whether the current rows may differ from the keys at a revision.
    pub const fn has_changes_after(&self, revision: u64) -> bool {
        self.revision > revision || (self.is_deleting && self.revision == revision)
    }

    /// Returns the row's bytes.
    pub fn encode(&self) -> Bytes {
        codec::encode(self, if self.is_deleting { &[&[1]] } else { &[] })
    }
}

/// A change of a key. Its versions are in the rows of the key and of its past.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventRow {
    pub(crate) key: Bytes,
    pub(crate) is_delete: bool,
    /// The revision of the partition before this one.
    pub(crate) follows: u64,
    /// The usage of the row with the version before; 0 if there is none.
    pub(crate) past_bytes: u64,
}

impl EventRow {
    pub(crate) fn encode(&self) -> Bytes {
        codec::encode_whole(self, self.key.len())
    }

    pub(crate) fn decode(row: &Bytes) -> Result<Self, ApplyError> {
        Ok(codec::decode_whole("event", row)?)
    }
}

/// Returns the native lease in the row of a name.
pub fn named_lease(row: &Bytes) -> Result<LeaseId, ApplyError> {
    Ok(codec::decode_whole("name of a lease", row)?)
}

/// Returns the partition of a row of these kinds; `None` for a row of another kind.
pub fn partition_of_row(row_key: &[u8]) -> Option<PartitionId> {
    let kind = *row_key.first().filter(|kind| (ETCD_PARTITION..=ETCD_PAST).contains(kind))?;
    let (namespace, rest) = split_numbered(kind, row_key)?;
    let slot = Slot::new(u16::from_be_bytes(*rest.first_chunk()?))?;
    Some(PartitionId { namespace: NamespaceId(namespace), slot })
}

/// Returns the bytes that a row adds to the usage of its namespace, if it belongs to a history.
pub fn history_bytes(row_key: &[u8], row: &[u8]) -> u64 {
    let is_history = matches!(row_key.first(), Some(&(ETCD_EVENT | ETCD_PAST)));
    if is_history { (row_key.len() + row.len()) as u64 } else { 0 }
}

/// Returns the id in the row key of a lease's name.
pub(crate) fn split_lease_key(row_key: &[u8]) -> Option<i64> {
    row_key.last_chunk().map(|id| i64::from_be_bytes(*id))
}

/// Returns the position in the row key of an event.
pub(crate) fn split_event_key(row_key: &[u8]) -> Option<EventPosition> {
    let (rest, number) = row_key.split_last_chunk()?;
    let revision = u64::from_be_bytes(*rest.last_chunk()?);
    Some(EventPosition { revision, number: u32::from_be_bytes(*number) })
}

/// Returns the key of a past version, and the revision that has replaced it.
pub(crate) fn split_past_key(row_key: &[u8]) -> Option<(Bytes, u64)> {
    let (escaped, revision) = row_key.get(PREFIX_BYTES..)?.split_last_chunk()?;
    let (mut key, mut bytes) = (Vec::new(), escaped.strip_suffix(&[0, 0])?.iter());
    while let Some(&byte) = bytes.next() {
        key.push(byte);
        if byte == 0 {
            bytes.next();
        }
    }
    Some((key.into(), u64::from_be_bytes(*revision)))
}

impl PartitionId {
    fn prefix(self, kind: u8, more_bytes: usize) -> Vec<u8> {
        let mut row_key = Vec::with_capacity(PREFIX_BYTES + more_bytes);
        row_key.push(kind);
        row_key.extend_from_slice(&self.namespace.0.to_be_bytes());
        row_key.extend_from_slice(&self.slot.get().to_be_bytes());
        row_key
    }

    /// Returns the first row key after the rows of a kind.
    pub(crate) fn end_of(self, kind: u8) -> Bytes {
        end_of_prefix(&self.prefix(kind, 0)).expect("the kind byte is not 0xff")
    }

    /// Returns the row key of the state.
    pub fn state_key(self) -> Bytes {
        self.prefix(ETCD_PARTITION, 0).into()
    }

    /// Returns the row key of the [`Deletion`](super::Deletion), which precedes those of all past versions.
    pub fn deletion_key(self) -> Bytes {
        self.prefix(ETCD_PAST, 0).into()
    }

    /// Returns the row key of a lease's name.
    pub(crate) fn lease_key(self, id: i64) -> Bytes {
        let mut row_key = self.prefix(ETCD_LEASE, 8);
        row_key.extend_from_slice(&id.to_be_bytes());
        row_key.into()
    }

    /// Returns the row key of an event.
    pub(crate) fn event_key(self, position: EventPosition) -> Bytes {
        let mut row_key = self.prefix(ETCD_EVENT, 8 + 4);
        row_key.extend_from_slice(&position.revision.to_be_bytes());
        row_key.extend_from_slice(&position.number.to_be_bytes());
        row_key.into()
    }

    /// Returns the row key of the version of a key that a revision has replaced.
    pub(crate) fn past_key(self, key: &[u8], replaced: u64) -> Bytes {
        let mut row_key = self.prefix(ETCD_PAST, key.len() + 2 + 8);
        for (number, part) in key.split(|byte| *byte == 0).enumerate() {
            if number > 0 {
                row_key.extend_from_slice(&[0, u8::MAX]);
            }
            row_key.extend_from_slice(part);
        }
        row_key.extend_from_slice(&[0, 0]);
        row_key.extend_from_slice(&replaced.to_be_bytes());
        row_key.into()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn version() -> impl Strategy<Value = (Vec<u8>, u64)> {
        (prop::collection::vec(prop::sample::select(&[0, 1, 0xff][..]), 0..4), any::<u64>())
    }

    proptest! {
        #[test]
        fn past_rows_are_in_the_order_of_key_and_revision(a in version(), b in version()) {
            let id = PartitionId { namespace: NamespaceId(7), slot: Slot::of_hash(9) };
            let (of_a, of_b) = (id.past_key(&a.0, a.1), id.past_key(&b.0, b.1));
            prop_assert_eq!(of_a.cmp(&of_b), a.cmp(&b));
            prop_assert_eq!(split_past_key(&of_a), Some((Bytes::from(a.0), a.1)));
            prop_assert_eq!(partition_of_row(&of_a), Some(id));
        }
    }
}
