//! Assigns keys to slots and slots to groups.
//!
//! Promises: [`slot_of`] depends on its arguments alone, in this and every later release. A change
//! would misplace every stored key, so tests pin its values. [`ranges`] assigns every slot to
//! exactly one group, and the numbers of slots differ by at most one.

use xxhash_rust::xxh3::xxh3_64;

use super::catalog::{Catalog, Layout};
use tetrarch_model::etcd::{kubernetes_partition, pinned_slot};
use tetrarch_model::{GroupId, NamespaceId, Slot, SlotRange};

/// Returns the slot of a key: xxh3-64 of the namespace id (little-endian) and the partition key,
/// modulo the number of slots.
pub fn slot_of(namespace: NamespaceId, layout: Layout, key: &[u8]) -> Slot {
    let partition = match layout {
        Layout::Spread => partition_key(key),
        Layout::Ordered | Layout::Etcd => &[],
        Layout::Kubernetes => {
            let partition = kubernetes_partition(key);
            if let Some(slot) = pinned_slot(partition) {
                return slot;
            }
            partition
        }
    };
    let id = namespace.0.to_le_bytes();
    // Most keys are short: hashing them allocates nothing.
    let mut short = [0; SHORT_BYTES];
    match short.get_mut(..id.len() + partition.len()) {
        Some(hashed) => {
            let (start, rest) = hashed.split_at_mut(id.len());
            start.copy_from_slice(&id);
            rest.copy_from_slice(partition);
            Slot::of_hash(xxh3_64(hashed))
        }
        None => Slot::of_hash(xxh3_64(&[&id, partition].concat())),
    }
}

/// The most bytes that are hashed on the stack.
const SHORT_BYTES: usize = 128;

/// Returns the part between the first `{` and the next `}` if it is not empty, otherwise the whole
/// key.
fn partition_key(key: &[u8]) -> &[u8] {
    tag_bounds(key).and_then(|(first, close)| key.get(first..close)).unwrap_or(key)
}

/// Returns a key up to the `}` of its tag, if it has one. In a spread namespace all keys with that
/// prefix have one slot.
pub fn tagged_prefix(key: &[u8]) -> Option<&[u8]> {
    key.get(..=tag_bounds(key)?.1)
}

/// Returns the positions of the first byte of a tag and of its `}`.
fn tag_bounds(key: &[u8]) -> Option<(usize, usize)> {
    let first = key.iter().position(|&byte| byte == b'{')? + 1;
    let length = key.get(first..)?.iter().position(|&byte| byte == b'}')?;
    (length > 0).then_some((first, first + length))
}

/// Returns the slots of groups 1 to `groups`: contiguous ranges of equal size, in order.
///
/// # Panics
/// Unless 1 <= `groups` <= [`Slot::COUNT`]: each group needs a slot. `Found` rejects other numbers.
pub fn ranges(groups: u64) -> Vec<(GroupId, SlotRange)> {
    let slots = u64::from(Slot::COUNT);
    assert!(
        (1..=slots).contains(&groups),
        "there must be between 1 and {slots} groups to hold the slots, not {groups}"
    );
    let bound = |group: u64| -> u16 {
        u16::try_from(group * slots / groups).expect("a bound is at most the number of slots")
    };
    let slot = |number: u16| Slot::new(number).expect("a range ends below the number of slots");
    (0..groups)
        .map(|n| {
            let range = SlotRange { first: slot(bound(n)), last: slot(bound(n + 1) - 1) };
            (GroupId(n + 1), range)
        })
        .collect()
}

/// The groups of all slots, for routing: built once per epoch of the catalog, and read for every
/// request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotTable {
    /// Sorted by first slot; disjoint, as the catalog's ranges are.
    ranges: Vec<(SlotRange, GroupId)>,
}

impl SlotTable {
    /// Builds the table of a catalog.
    pub fn of(catalog: &Catalog) -> Self {
        let mut ranges: Vec<_> = catalog
            .groups
            .iter()
            .flat_map(|(&group, entry)| entry.ranges.iter().map(move |&range| (range, group)))
            .collect();
        ranges.sort_unstable();
        Self { ranges }
    }

    /// Returns all ranges with their groups, in the order of slots.
    pub fn iter(&self) -> impl Iterator<Item = (SlotRange, GroupId)> + '_ {
        self.ranges.iter().copied()
    }

    /// Returns the group of a slot; `None` before the cluster is bootstrapped.
    pub fn group_of(&self, slot: Slot) -> Option<GroupId> {
        let after = self.ranges.partition_point(|(range, _)| range.first <= slot);
        let (range, group) = self.ranges.get(after.checked_sub(1)?)?;
        range.contains(slot).then_some(*group)
    }
}

#[cfg(test)]
mod tests;
