//! Assigns slots to groups.
//!
//! Promises: [`ranges`] assigns every slot to exactly one group, and the numbers of slots differ by at most one.

use super::catalog::Catalog;
use tetrarch_model::{GroupId, Slot, SlotRange};

pub use tetrarch_types::layout::{slot_of, tagged_prefix};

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
