//! Caches the slots that each group of this node owns, decoded once for each change.
//!
//! Why it exists: every read checks its slot against the ownership row of its group. The row is a
//! few bytes and changes a few times in the life of a cluster, but decoding it allocates a vector.
//! Promises: the result is that of decoding the current row, since its bytes are compared each
//! time. Each new row displaces those of the groups that have left this node.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

use tetrarch_model::{CodecError, GroupId, Ownership};

/// The decoded ownership rows of this node.
#[derive(Debug, Default)]
pub(crate) struct OwnershipCache {
    groups: RwLock<BTreeMap<GroupId, CachedOwnership>>,
}

#[derive(Debug)]
struct CachedOwnership {
    row: Bytes,
    ownership: Arc<Ownership>,
}

impl OwnershipCache {
    /// Returns the decoded ownership row of a group. A group without a row owns nothing. `is_here` tells whether a
    /// group has a replica on this node.
    pub(crate) fn of(
        &self,
        group: GroupId,
        row: Option<Bytes>,
        is_here: impl Fn(GroupId) -> bool,
    ) -> Result<Arc<Ownership>, CodecError> {
        let Some(row) = row else { return Ok(Arc::default()) };
        if let Some(known) = self.groups.read().get(&group)
            && known.row == row
        {
            return Ok(Arc::clone(&known.ownership));
        }
        let ownership = Arc::new(Ownership::decode(&row)?);
        // Copied: the row may be a slice of a whole block.
        let row = Bytes::copy_from_slice(&row);
        let known = CachedOwnership { row, ownership: Arc::clone(&ownership) };
        let mut groups = self.groups.write();
        groups.retain(|cached, _| is_here(*cached));
        groups.insert(group, known);
        Ok(ownership)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::{Slot, SlotRange};

    #[test]
    fn ownership_is_decoded_once_per_change() {
        let owned = OwnershipCache::default();
        let range = |first, last| SlotRange {
            first: Slot::new(first).unwrap(),
            last: Slot::new(last).unwrap(),
        };
        let row = |epoch| Ownership { ranges: vec![range(0, 5)], epoch }.encode();
        let first = owned.of(GroupId(1), Some(row(1)), |_| true).unwrap();
        let again = owned.of(GroupId(1), Some(row(1)), |_| true).unwrap();
        assert!(Arc::ptr_eq(&first, &again));
        assert_eq!(owned.of(GroupId(1), Some(row(2)), |_| true).unwrap().epoch, 2);
        assert_eq!(owned.of(GroupId(2), None, |_| true).unwrap().epoch, 0);
        assert!(owned.of(GroupId(2), Some(Bytes::from_static(&[9])), |_| true).is_err());
    }

    #[test]
    fn new_row_displaces_those_of_groups_that_have_left() {
        let owned = OwnershipCache::default();
        for group in [1, 2, 3].map(GroupId) {
            owned.of(group, Some(Ownership::default().encode()), |id| id != GroupId(2)).unwrap();
        }
        assert!(owned.groups.read().keys().eq(&[GroupId(1), GroupId(3)]));
    }
}
