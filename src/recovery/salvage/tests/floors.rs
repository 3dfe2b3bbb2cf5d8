//! Loses each range of the rows of a namespace with a floor, and checks the numbers that follow.

use super::*;
use crate::numbers::NewStart;
use tetrarch_model::recovery::first_index_after;

const RESTORED_MS: u64 = 1_800_000_000_000;
const FLOOR: u64 = RESTORED_MS * 1_000;

/// Returns a log with a put of one key for each name.
fn puts(space: NamespaceSpec, floor: u64, names: &[u8]) -> Vec<(u64, Command)> {
    let command = |name: &u8| {
        let op = key_op(&[*name], Precondition::None, put("1", KeyExpiry::None));
        let (request, user, quoted_key) = (request(Action::Key(space, op)), None, None);
        Command::RequestV2(RequestV2 {
            request,
            user,
            slot: SLOT,
            known_index: 0,
            quoted_key,
            floor,
            rules: tetrarch_model::RequestRules::default(),
        })
    };
    (2..).zip(names.iter().map(command)).collect()
}

fn applied(catalog: &Catalog, log: &[(u64, Command)]) -> Replica {
    let replica = Replica::new(catalog);
    for (index, command) in log {
        replica.apply(*index, command);
    }
    replica
}

/// Returns the highest number in an ETag, and the highest revision.
fn highest(replica: &Replica) -> [u64; 2] {
    let data = replica.all().into_iter().filter(|(key, _)| keys::split_data_key(key).is_some());
    let rows = data.map(|(_, row)| Row::decode(&row).unwrap());
    rows.fold([0, 0], |[tag, revision], row| [row.write_index.max(tag), row.revision.max(revision)])
}

/// Returns the same numbers for the first write after the recovery.
fn next_numbers(replica: &Replica, space: NamespaceSpec, wall_ms: u64) -> [u64; 2] {
    let (start, rows) = (NewStart { index: first_index_after(1), wall_ms }, replica.rows());
    let stored = rows.decoded(keys::OFFSET_KEY, IndexOffset::decode).unwrap();
    let usage = rows.decoded(&keys::usage_key(space.id), NamespaceUsage::decode).unwrap();
    let tag = start.offset(stored, replica.0.applied_index(GROUP.0), FLOOR).number(start.index);
    let counter = start.counter(usage.unwrap_or_default().counter, FLOOR);
    [tag, if space.ordered { counter + 1 } else { tag }]
}

#[test]
fn numbers_grow_and_follow_the_clock_whichever_rows_are_lost() {
    for catalog in [Layout::Spread, Layout::Ordered].map(catalog) {
        let (space, later) = (space(&catalog), RESTORED_MS + 60_000);
        let log = puts(space, FLOOR, b"abcbd");
        let given = highest(&applied(&catalog, &log));
        let mut bounds: Vec<Bytes> = applied(&catalog, &log[..3]).all().into_keys().collect();
        bounds.push(Bytes::from_static(&[0x80]));
        let pairs =
            bounds.iter().flat_map(|from| bounds.iter().map(move |to| from.clone()..to.clone()));
        for lost in pairs.filter(|range| !range.is_empty()) {
            for (checkpoint, wall_ms) in [(3, later), (5, later), (3, 0)] {
                let replica = applied(&catalog, &log[..checkpoint]);
                let context = Context { catalog: Some(&catalog), wall_ms };
                let mut doubts = replica.salvage(context, &lost, &log[checkpoint..]);
                finish(replica.rows(), context, &mut doubts).unwrap();
                check_consistent(&replica, space.id);
                let (next, kept) = (next_numbers(&replica, space, wall_ms), highest(&replica));
                let next_restore = if wall_ms == 0 { 1 << 53 } else { (wall_ms + 1_000) * 1_000 };
                for at in 0..2 {
                    let allowed = given[at].max(kept[at]) + 1..next_restore;
                    assert!(allowed.contains(&next[at]), "{lost:?}: {next:?}, not in {allowed:?}");
                }
            }
        }
    }
}

#[test]
fn keys_replace_a_lost_offset_that_was_far_above_the_floor() {
    let catalog = catalog(Layout::Spread);
    let (space, context) = (space(&catalog), Context { catalog: Some(&catalog), wall_ms: 0 });
    // A restore that the catalog does not know.
    let replica = applied(&catalog, &puts(space, 2 * FLOOR, b"ab"));
    let lost = Bytes::from_static(keys::OFFSET_KEY)..ranges::after(keys::OFFSET_KEY);
    let mut doubts = replica.salvage(context, &lost, &[]);
    finish(replica.rows(), context, &mut doubts).unwrap();
    assert!(next_numbers(&replica, space, 0)[0] > 2 * FLOOR + UNSEEN_ENTRIES_MAX);
}
