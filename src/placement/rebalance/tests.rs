//! Tests that leadership moves to stable targets only.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

const LIMITS: TransferLimits = TransferLimits { stable_ms: 3000, in_flight_max: 2 };

fn fit(group: u64) -> MisplacedLeader {
    MisplacedLeader {
        group: GroupId(group),
        preferred: NodeId(2),
        target_matched: true,
        target_connected: true,
        target_stable_ms: 3000,
    }
}

fn groups(planned: &[(GroupId, NodeId)]) -> Vec<u64> {
    planned.iter().map(|(group, _)| group.0).collect()
}

#[test]
fn transfer_needs_a_stable_caught_up_target() {
    let behind = MisplacedLeader { target_matched: false, ..fit(1) };
    let away = MisplacedLeader { target_connected: false, ..fit(2) };
    let fresh = MisplacedLeader { target_stable_ms: 2999, ..fit(3) };
    assert_eq!(transfers(&[behind, away, fresh, fit(4)], 0, &LIMITS), [(GroupId(4), NodeId(2))]);
}

#[test]
fn transfers_are_paced() {
    let led = [fit(5), fit(0), fit(4), fit(3)];
    assert_eq!(groups(&transfers(&led, 0, &LIMITS)), [0, 3]);
    assert_eq!(groups(&transfers(&led, 1, &LIMITS)), [0]);
    assert_eq!(groups(&transfers(&led, 2, &LIMITS)), [0; 0]);
    assert_eq!(groups(&transfers(&led, 9, &LIMITS)), [0; 0], "more than allowed are under way");
}

proptest! {
    #[test]
    fn transfers_are_bounded_and_only_to_fit_targets(
        facts in prop::collection::vec((0u64..20, any::<bool>(), any::<bool>(), 0u64..6000), 0..40),
        in_flight in 0usize..6,
        in_flight_max in 0usize..6,
    ) {
        let led: Vec<_> = facts
            .into_iter()
            .map(|(group, target_matched, target_connected, target_stable_ms)| {
                MisplacedLeader { target_matched, target_connected, target_stable_ms, ..fit(group) }
            })
            .collect();
        let limits = TransferLimits { in_flight_max, ..LIMITS };
        let planned = transfers(&led, in_flight, &limits);
        prop_assert!(planned.is_empty() || planned.len() + in_flight <= in_flight_max);
        let distinct: BTreeSet<_> = planned.iter().map(|(group, _)| group).collect();
        prop_assert_eq!(distinct.len(), planned.len());
        for (group, _) in planned {
            prop_assert!(led.iter().any(|led| led.group == group
                && led.target_matched
                && led.target_connected
                && led.target_stable_ms >= LIMITS.stable_ms));
        }
    }
}
