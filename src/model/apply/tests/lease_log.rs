//! Tests of the lease log: a reader that replays it has the leases of the group.

use proptest::prelude::*;

use super::ttl_index::index_all;
use super::*;
use crate::lease_log::{CHANGE_LEASE_CONTROL, LeaseChanges, LeaseEnd, LeaseLogStart};
use crate::rows::{LEASE_CLOCK_KEY, LEASE_LOG_KEY, lease_key};
use crate::{LeaseOp, LeaseRow, Maintenance};

pub(super) fn in_format_6(action: Action) -> Command {
    let Command::RequestV2(mut asked) = floors::above(0, action) else { panic!("version 1") };
    asked.rules.has_lease_reserve = true;
    asked.rules.has_lease_log = true;
    Command::RequestV2(asked)
}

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
    let put = |expiry| in_format_6(Action::Key(spread(), put_on(&key, "v", expiry)));
    match kind {
        0 => in_format_6(grant(lease)),
        1 => put(KeyExpiry::Lease(granted(lease))),
        2 => put(KeyExpiry::Ttl(500)),
        3 => put(KeyExpiry::Resumed { ttl_ms: 700, left_ms: 200 }),
        4 => in_format_6(Action::Lease(LeaseOp::Renew { id: own })),
        // A node with an older catalog has sent this one.
        5 if start_of(group).is_some() => request(Action::Lease(LeaseOp::Renew { id: own })),
        6 => in_format_6(Action::Lease(LeaseOp::Revoke { id: granted(lease) })),
        7 => {
            let due = group.leases.get(&own).map(|lease| (lease.id, lease.renewed));
            let work = Maintenance { expired_leases: Vec::from_iter(due), ..Default::default() };
            Command::TimedMaintenance(work, 9)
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
    let unrecorded = group.outcome(&request(grant(1)));
    assert!(payloads(&unrecorded, CHANGE_LEASE_CONTROL).is_empty() && start_of(&group).is_none());
    group.run(&Command::StartLeaseLog);
    let start = group.index;
    group.run(&Command::StartLeaseLog);
    assert_eq!(start_of(&group), Some(start));

    let mut empty = Group::new();
    empty.run(&in_format_6(grant(1)));
    assert_eq!(start_of(&empty), Some(0));
}

#[test]
fn revocation_records_the_deadline_only_with_a_known_time() {
    for is_time_unknown in [false, true] {
        let mut group = Group::new();
        group.run(&in_format_6(grant(1)));
        let mut revoke = in_format_6(Action::Lease(LeaseOp::Revoke { id: granted(1) }));
        let Command::RequestV2(asked) = &mut revoke else { panic!("version 1") };
        asked.rules.is_time_unknown = is_time_unknown;
        let expected = if is_time_unknown {
            LeaseEnd::RevokedAtUnknownTime
        } else {
            LeaseEnd::Revoked { deadline_ms: asked.request.at_ms + 900, ttl_ms: 900 }
        };
        let ends = payloads(&group.outcome(&revoke), CHANGE_LEASE_END);
        assert_eq!(Vec::from_iter(ends.iter().map(LeaseEnd::decode)), [Ok(expected)]);
    }
}
