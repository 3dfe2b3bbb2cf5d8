//! Tests of slots: each slot has one group.

use proptest::prelude::*;

use super::*;
use crate::Layout;
use crate::assign::assign;
use tetrarch_model::NamespaceId;

fn covers_all_slots_evenly(groups: u64) {
    let ranges = ranges(groups);
    let mut next = 0_u16;
    let mut sizes = Vec::new();
    for (n, (group, range)) in (1..).zip(&ranges) {
        assert_eq!((group.0, range.first.get()), (n, next), "of {groups} groups");
        assert!(range.first <= range.last, "group {group} of {groups} is empty");
        next = range.last.get() + 1;
        sizes.push(next - range.first.get());
    }
    assert_eq!((sizes.len() as u64, next), (groups, Slot::COUNT));
    assert!(sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1, "{groups} groups");
}

#[test]
fn the_groups_hold_every_slot_exactly_once() {
    for groups in (1..=1000).chain([1024, 5000, 8191, 16_383, 16_384]) {
        covers_all_slots_evenly(groups);
    }
}

#[test]
#[should_panic(expected = "not 16385")]
fn more_groups_than_slots_panic() {
    drop(ranges(16_385));
}

proptest! {
    #[test]
    fn any_number_of_groups_holds_every_slot_exactly_once(groups in 1u64..=16_384) {
        covers_all_slots_evenly(groups);
    }

    #[test]
    fn any_key_has_a_slot(namespace: u64, key: Vec<u8>) {
        let namespace = NamespaceId(namespace);
        let slot = slot_of(namespace, Layout::Spread, &key);
        prop_assert!(slot.get() < Slot::COUNT);
        // A tag without braces in it is its own partition key.
        if !key.is_empty() && !key.contains(&b'{') && !key.contains(&b'}') {
            let tagged = [b"before{".as_slice(), &key, b"}after"].concat();
            prop_assert_eq!(slot_of(namespace, Layout::Spread, &tagged), slot);
        }
    }

    #[test]
    fn the_table_and_the_catalog_route_alike(groups in 1u64..=300, number in 0..Slot::COUNT) {
        let nodes = [1, 2, 3].map(tetrarch_model::NodeId);
        let catalog = Catalog { groups: assign(&nodes, groups, 3), ..Catalog::unfounded() };
        let slot = Slot::new(number).unwrap();
        let group = SlotTable::of(&catalog).group_of(slot);
        prop_assert!(group.is_some());
        prop_assert_eq!(group, catalog.group_of(slot));
    }
}

#[test]
fn unfounded_catalog_routes_no_slot() {
    let catalog = Catalog::unfounded();
    let slot = Slot::new(0).unwrap();
    assert_eq!(catalog.group_of(slot), None);
    assert_eq!(SlotTable::of(&catalog).group_of(slot), None);
}
