//! The blocks of a restore: their encoding, and that they have the effect of puts.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::floors::above;
use super::*;
use crate::load::{BlockRow, BlockRows, Load, encode_block};

#[test]
fn a_block_has_a_fixed_encoding_and_ascending_keys() {
    let row =
        BlockRow { key: b"k", value: b"vv", content_type: "a/b", ttl_ms: 300, full_ttl_ms: None };
    let block = encode_block([row].into_iter());
    assert_eq!(block, &b"\x01k\x02vv\x03a/b\xac\x02"[..]);
    assert_eq!(BlockRows::of(&block).collect::<Vec<_>>(), [Ok(row)]);
    let after_row = |key| encode_block([row, BlockRow { key, ..row }].into_iter());
    let cut = (1..block.len()).map(|end| block.slice(..end));
    for wrong in cut.chain([&b"k"[..], b"j", b""].map(after_row)) {
        assert!(BlockRows::of(&wrong).last().unwrap().is_err(), "{wrong:?}");
    }
}

#[test]
fn a_load_with_a_slot_of_another_group_changes_nothing() {
    let rows = [b"a", b"b"].map(|key| BlockRow { key, ..BlockRow::default() });
    let load = Load { slots: vec![slot(3), slot(100)], block: encode_block(rows.into_iter()) };
    let command = above(0, Action::Load(spread(), load));
    assert!(Command::is_load(&command.encode()));
    assert_eq!(Group::new().outcome(&command), Outcome::unchanged(Reply::NotOwner { epoch: 1 }));
}

proptest! {
    #[test]
    fn loads_leave_the_rows_and_leases_of_puts(
        blocks in vec(btree_map(0..24u8, (0..70usize, any::<bool>(), 0..2u64), 0..16), 1..4),
        quota in proptest::option::weighted(0.2, 0..500u64),
        is_ordered: bool,
        has_floor: bool,
    ) {
        let space = NamespaceSpec { ordered: is_ordered, recorded: false, quota, ..spread() };
        let floor = u64::from(has_floor) << 50;
        let (mut loaded, mut written) = (Group::new(), Group::new());
        // A put with a TTL would begin the lease log, and a load would not.
        loaded.run(&Command::StartLeaseLog);
        written.run(&Command::StartLeaseLog);
        for block in blocks {
            let rows = block.iter().map(|(key, (length, is_typed, seconds))| BlockRow {
                key: std::slice::from_ref(key),
                value: &[7; 70][..*length],
                content_type: if *is_typed { "text/plain" } else { "" },
                ttl_ms: seconds * 1_000,
                full_ttl_ms: (*is_typed && *seconds > 0).then_some(60_000),
            });
            let slots = block.keys().map(|key| slot((*key).into())).collect();
            let load = Load { slots, block: encode_block(rows) };
            let puts = above(floor, Action::Many(space, load.ops().unwrap()));
            let Reply::Many(mut replies) = written.run(&puts) else { panic!() };
            replies.retain(|reply| matches!(reply, KeyReply::Rejected(_)));
            prop_assert_eq!(loaded.run(&above(floor, Action::Load(space, load))), Reply::Many(replies));
            prop_assert_eq!((&loaded.rows, &loaded.leases), (&written.rows, &written.leases));
        }
    }
}
