//! Tests of the lease log: a reader that replays it has the leases of the group.

use proptest::prelude::*;

use super::ttl_index::index_all;
use super::*;
use crate::lease_log::{CHANGE_LEASE_CONTROL, LeaseChanges, LeaseEnd, LeaseLogStart};
use crate::rows::{LEASE_CLOCK_KEY, LEASE_LOG_KEY, lease_key};
use crate::{LeaseOp, LeaseRow};

fn granted(number: u8) -> LeaseId {
    LeaseId::new(slot(3), u64::from(number))
}

fn grant(number: u8) -> Action {
    Action::Lease(LeaseOp::Grant { id: granted(number), ttl_ms: 900 })
}

/// Returns the payloads of the changes of one kind.
fn payloads(outcome: &Outcome, kind: u8) -> Vec<Bytes> {
    let recorded = outcome.effects.iter().filter_map(|effect| effect.history.clone());
    recorded
        .filter(|change| change.change_kind == kind)
        .filter_map(|change| change.before)
        .collect()
}

fn start_of(group: &Group) -> Option<u64> {
    LeaseLogStart::of_row(group.rows.rows.get(LEASE_LOG_KEY)).unwrap().after
}

/// Returns the command with a number of its kind, and numbers for its key and lease.
fn command_of(group: &Group, kind: u8, key: u8, lease: u8) -> Command {
    let key = key.to_string();
    let own = group.row(&spread(), &key).and_then(|row| row.lease).unwrap_or(granted(lease));
    let put = |expiry| request(Action::Key(spread(), put_on(&key, "v", expiry)));
    match kind {
        0 => request(grant(lease)),
        1 => put(KeyExpiry::Lease(granted(lease))),
        2 => put(KeyExpiry::Ttl(500)),
        3 => put(KeyExpiry::Resumed { ttl_ms: 700, left_ms: 200 }),
        4 => request(Action::Lease(LeaseOp::Renew { id: own })),
        // Old logs mix the formats.
        5 if start_of(group).is_some() => {
            in_format(1, request(Action::Lease(LeaseOp::Renew { id: own })))
        }
        6 => request(Action::Lease(LeaseOp::Revoke { id: granted(lease) })),
        7 => {
            let due = group.leases.get(&own).map(|lease| (lease.id, lease.renewed));
            let work = Maintenance { expired_leases: Vec::from_iter(due), ..Default::default() };
            background(work)
        }
        _ if start_of(group).is_some() => index_all(&group.rows, group.index * 10),
        _ => put(KeyExpiry::None),
    }
}

proptest! {
    #[test]
    fn replay_gives_the_lease_of_each_key(steps in prop::collection::vec((0..9_u8, 0..3_u8, 1..4_u8), 1..60)) {
        let mut group = Group::new();
        let mut replayed: BTreeMap<Bytes, Option<Bytes>> = BTreeMap::new();
        let times = |row: Option<&Bytes>| {
            let row = LeaseRow::decode(row?).unwrap();
            Some((row.renewed, row.ttl_ms, row.full_ttl_ms()))
        };
        for (kind, key, lease) in steps {
            let outcome = group.outcome(&command_of(&group, kind, key, lease));
            for payload in payloads(&outcome, CHANGE_LEASE_CONTROL) {
                replayed.extend(LeaseChanges::decode(&payload).unwrap().rows());
            }
            let of_keys = (0..3).filter_map(|key| group.row(&spread(), &key.to_string())?.lease);
            for key in of_keys.chain((1..4).map(granted)).map(lease_key) {
                let known = replayed.get(&key).and_then(Option::as_ref);
                prop_assert_eq!(times(known), times(group.rows.rows.get(&key)));
            }
            let clock = replayed.get(LEASE_CLOCK_KEY).and_then(Option::as_ref);
            prop_assert_eq!(clock, group.rows.rows.get(LEASE_CLOCK_KEY));
        }
    }
}

#[test]
fn log_of_a_group_with_older_leases_names_its_start() {
    let mut group = Group::new();
    let unrecorded = group.outcome(&in_format(1, request(grant(1))));
    assert!(payloads(&unrecorded, CHANGE_LEASE_CONTROL).is_empty() && start_of(&group).is_none());
    group.run(&Command::StartLeaseLog);
    let start = group.index;
    group.run(&Command::StartLeaseLog);
    assert_eq!(start_of(&group), Some(start));

    let mut empty = Group::new();
    empty.run(&request(grant(1)));
    assert_eq!(start_of(&empty), Some(0));
}

#[test]
fn revocation_records_the_deadline_only_with_a_known_time() {
    for is_time_unknown in [false, true] {
        let mut group = Group::new();
        group.run(&request(grant(1)));
        let facts = RequestFacts { is_time_unknown, ..RequestFacts::default() };
        let revoke = request_with(facts, Action::Lease(LeaseOp::Revoke { id: granted(1) }));
        let expected = if is_time_unknown {
            LeaseEnd::RevokedAtUnknownTime
        } else {
            LeaseEnd::Revoked { deadline_ms: revoke.request().unwrap().at_ms + 900, ttl_ms: 900 }
        };
        let ends = payloads(&group.outcome(&revoke), CHANGE_LEASE_END);
        assert_eq!(Vec::from_iter(ends.iter().map(LeaseEnd::decode)), [Ok(expected)]);
    }
}
