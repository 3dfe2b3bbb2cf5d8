//! Checks what the schedules of failovers have recorded.
//!
//! Promises: the functions are pure. All times count from the beginning of the schedule's fault. An
//! error says why the records prove nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use super::Observed;
use crate::checker::verdict::Anomaly;

/// The heartbeat intervals within which writes must succeed again. Raft's timers expire eight
/// intervals after the last message at the earliest, and that message is at most one interval older
/// than the fault: so only a takeover is in time.
const FAILOVER_BEATS: u32 = 6;
/// How long a write may go on waiting after its node has acknowledged another one of the group.
const RELEASE_WITHIN: Duration = Duration::from_secs(1);
/// The heartbeat intervals for which a leader may stall without being suspected.
const STALL_BEATS: u32 = 2;

/// The term of each replica, by group and node.
pub(super) type Terms = BTreeMap<(u64, u32), u64>;

/// A write whose client waited for the response.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingWrite {
    /// The node that received it.
    pub(super) node: u32,
    pub(super) ended: Duration,
    pub(super) is_ok: bool,
}

/// A stale read at a replaced leader that reported an age.
#[derive(Clone, Copy, Debug)]
pub(super) struct AgedRead {
    pub(super) began: Duration,
    pub(super) age: Duration,
    /// Whether it showed the write of the new leader.
    pub(super) is_new: bool,
}

pub(super) fn anomaly(kind: &str, words: String) -> Anomaly {
    Anomaly { kind: kind.to_owned(), words, events: Vec::new() }
}

/// Checks that no term changed while one link was blocked. `stall` is the longest time that the
/// leader's node took for a request that needs no other node: a node that stalls is rightly replaced.
pub(super) fn constant_terms(
    before: &Terms,
    after: &Terms,
    stall: Duration,
    heartbeat: Duration,
) -> Result<Observed, String> {
    if before.is_empty() || !before.keys().eq(after.keys()) {
        return Err("not every replica reported its term".to_owned());
    }
    let changed = before.iter().zip(after.values()).filter(|((_, old), new)| old != new);
    let anomalies: Vec<Anomaly> = changed
        .map(|(((group, node), old), new)| {
            let words = format!("node {node} went from term {old} to {new} in group {group}");
            anomaly("needless-election", words)
        })
        .collect();
    if !anomalies.is_empty() && stall > heartbeat * STALL_BEATS {
        return Err(format!("a node stalled for {} ms", stall.as_millis()));
    }
    Ok(Observed { anomalies, figures: json!({ "replicas": before.len() }) })
}

/// Checks that writes succeed again before Raft's timers can have expired, and that no write goes on
/// waiting for the lost leader.
pub(super) fn gap(writes: &[WaitingWrite], heartbeat: Duration) -> Result<Observed, String> {
    let Some(longest) = writes.iter().map(|write| write.ended).max() else {
        return Err("no write was sent".to_owned());
    };
    let (limit, mut anomalies) = (heartbeat * FAILOVER_BEATS, Vec::new());
    let mut by_node: BTreeMap<u32, Vec<&WaitingWrite>> = BTreeMap::new();
    writes.iter().for_each(|write| by_node.entry(write.node).or_default().push(write));
    for (node, writes) in by_node {
        let first = writes.iter().filter(|write| write.is_ok).map(|write| write.ended).min();
        let last = writes.iter().map(|write| write.ended).max().unwrap_or_default();
        let Some(first) = first.filter(|first| *first <= limit) else {
            let words = format!(
                "node {node} acknowledged no write within {} ms, although a quorum was alive",
                limit.as_millis()
            );
            anomalies.push(anomaly("late-failover", words));
            continue;
        };
        if last > first + RELEASE_WITHIN {
            let words = format!(
                "node {node} acknowledged a write after {} ms, but kept another one waiting until \
                 {} ms",
                first.as_millis(),
                last.as_millis()
            );
            anomalies.push(anomaly("request-not-released", words));
        }
    }
    let figures = json!({ "gap_ms": longest.as_millis(), "limit_ms": limit.as_millis() });
    Ok(Observed { anomalies, figures })
}

/// Checks the ages of reads at a replaced leader, whose successor acknowledged a write at
/// `acknowledged`. Ages are in whole milliseconds, so one is added.
pub(super) fn ages(reads: &[AgedRead], acknowledged: Duration) -> Observed {
    let is_too_old = |read: &&AgedRead| {
        !read.is_new && read.began > acknowledged + read.age + Duration::from_millis(1)
    };
    let anomalies = reads.iter().find(is_too_old).map(|read| {
        let words = format!(
            "a read may be {} ms old, and does not show a write that was acknowledged {} ms before \
             it began",
            read.age.as_millis(),
            (read.began - acknowledged).as_millis()
        );
        anomaly("too-old", words)
    });
    let figures = json!({ "reads": reads.len(), "new_write_ms": acknowledged.as_millis() });
    Observed { anomalies: anomalies.into_iter().collect(), figures }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARTBEAT: Duration = ms(500);

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn kinds(observed: Observed) -> Vec<String> {
        observed.anomalies.into_iter().map(|anomaly| anomaly.kind).collect()
    }

    fn terms(of_nodes: &[u64]) -> Terms {
        (1..).zip(of_nodes).map(|(node, term)| ((7, node), *term)).collect()
    }

    /// Checks writes, each with its node, its end, and whether it succeeded.
    fn gap_kinds(writes: &[(u32, u64, bool)]) -> Vec<String> {
        let write = |&(node, ended, is_ok)| WaitingWrite { node, ended: ms(ended), is_ok };
        kinds(gap(&writes.iter().map(write).collect::<Vec<_>>(), HEARTBEAT).unwrap())
    }

    #[test]
    fn higher_term_of_one_replica_is_a_needless_election() {
        let check = |after| constant_terms(&terms(&[3, 3, 3]), &terms(after), ms(20), HEARTBEAT);
        assert_eq!(kinds(check(&[3, 3, 3]).unwrap()), [""; 0]);
        assert_eq!(kinds(check(&[3, 4, 3]).unwrap()), ["needless-election"]);
    }

    #[test]
    fn stalled_node_or_missing_term_proves_nothing() {
        let check = |after, stall| constant_terms(&terms(&[3, 3]), &terms(after), stall, HEARTBEAT);
        check(&[4, 4], ms(1_001)).unwrap_err();
        check(&[3], ms(0)).unwrap_err();
        assert_eq!(kinds(check(&[3, 3], ms(1_001)).unwrap()), [""; 0]);
    }

    #[test]
    fn failover_at_the_time_of_the_timers_is_late() {
        assert_eq!(gap_kinds(&[(1, 2_900, true), (2, 3_000, true)]), [""; 0]);
        assert_eq!(gap_kinds(&[(1, 100, true), (2, 3_500, true)]), ["late-failover"]);
        assert_eq!(gap_kinds(&[(1, 100, false)]), ["late-failover"]);
        gap(&[], HEARTBEAT).unwrap_err();
    }

    #[test]
    fn write_that_waits_after_the_failover_is_found() {
        assert_eq!(gap_kinds(&[(1, 1_200, true), (1, 2_200, true)]), [""; 0]);
        assert_eq!(gap_kinds(&[(1, 1_200, true), (1, 2_900, true)]), ["request-not-released"]);
        assert_eq!(gap_kinds(&[(1, 1_200, true), (1, 9_000, false)]), ["request-not-released"]);
        assert_eq!(gap_kinds(&[(1, 200, true), (2, 2_900, true)]), [""; 0], "another node");
    }

    #[test]
    fn age_must_reach_back_to_a_missed_write() {
        let check = |age, is_new| {
            kinds(ages(&[AgedRead { began: ms(2_500), age: ms(age), is_new }], ms(1_000)))
        };
        assert_eq!(check(1_499, false), [""; 0]);
        assert_eq!(check(1_498, false), ["too-old"]);
        assert_eq!(check(0, true), [""; 0]);
    }
}
