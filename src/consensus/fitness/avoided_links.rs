//! Decides which direct links to other nodes this node avoids, and when it tests them. Pure.
//!
//! The messages of an avoided link go through a *relay*, a third node that reaches both ends. A link is *suspected*
//! while the failure detector has lost the node at its other end, and *late* while that node answers slower than usual.
//!
//! A link with packet loss, an MTU black hole or little bandwidth answers pings, or connects again after each failure.
//! So the end of a suspicion does not show that it works. A link that was relayed stays relayed until it passes a test:
//!
//! ```text
//!              suspected while a relay reaches the node,
//!              or late and fails a test                     fails a test, or breaks again
//!   in use  -------------------------------------------->  avoided  ---------------------->  degraded
//!      ^------------------------- passes a test --------------'--------------------------------'
//! ```
//!
//! Promises: each failure doubles the time until the next test. A link is *degraded*, and reported, only by failures
//! that this node's own load cannot explain, since requests and Raft's messages go around an avoided link. The outage of
//! a node does not count against its links.

use std::collections::{BTreeMap, BTreeSet};

use super::backoff::Episodes;
use super::limits::{
    LINK_BACKOFF, LINK_BLAMED_WITHIN, LINK_RETEST_PAUSE, LINK_TEST_PAUSE, SUSPICION_SKEW_MAX,
};
use tetrarch_model::NodeId;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{CollectBTree, Instant};

/// What is known now of the link to one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LinkFacts {
    pub(super) suspected_since: Option<Instant>,
    /// Whether the node's process seems to have ended. A new one may connect to other nodes first.
    pub(super) has_ended: bool,
    /// The best node through which messages could go instead.
    pub(super) relay: Option<NodeId>,
    /// When that node has last reported that it reaches the target.
    pub(super) relay_reported_at: Option<Instant>,
    /// Whether the link is late, and the two links of the relay are much less so.
    pub(super) seems_slower_than_relay: bool,
}

impl LinkFacts {
    /// Returns whether another node has reached the target soon after this one lost it: then the link has failed, and
    /// not the target.
    fn blames_the_link(&self) -> bool {
        let Some((since, reported_at)) = self.suspected_since.zip(self.relay_reported_at) else {
            return false;
        };
        !self.has_ended
            && (SUSPICION_SKEW_MAX..LINK_BLAMED_WITHIN).contains(&reported_at.since(since))
    }

    /// Returns whether neither this node nor another one reaches the target.
    const fn is_target_down(&self) -> bool {
        self.suspected_since.is_some() && self.relay.is_none()
    }
}

/// A comparison of a link with the way around it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkTest {
    pub(super) node: NodeId,
    pub(super) relay: Option<NodeId>,
}

#[derive(Clone, Copy, Debug)]
struct Avoided {
    since: Instant,
    is_degraded: bool,
}

/// The state of this node's links.
#[derive(Debug, Default)]
pub(super) struct AvoidedLinks {
    avoided: BTreeMap<NodeId, Avoided>,
    /// The links that are broken, or have failed a test since the last update.
    failing: BTreeSet<NodeId>,
    failures: Episodes,
    testing: BTreeSet<NodeId>,
    /// The earliest time of the next test of each link that was tested lately.
    paused_until: BTreeMap<NodeId, Instant>,
}

impl AvoidedLinks {
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.avoided.contains_key(&node)
    }

    /// Takes the facts of all links that are suspected, late or avoided. Returns the tests to begin.
    pub(super) fn update(
        &mut self,
        now: Instant,
        links: &BTreeMap<NodeId, LinkFacts>,
    ) -> Vec<LinkTest> {
        self.avoided.retain(|node, _| links.contains_key(node));
        self.paused_until.retain(|_, until| now < *until);
        for (node, link) in links.iter().filter(|(_, link)| link.suspected_since.is_some()) {
            self.record_suspicion(now, *node, link);
        }
        self.failures.record(now, &self.failing, LINK_BACKOFF);
        self.failing
            .retain(|node| links.get(node).is_some_and(|link| link.suspected_since.is_some()));
        for (node, avoided) in &mut self.avoided {
            let is_repeated = self.failures.stable_from(*node).is_some_and(|from| from > now);
            avoided.is_degraded |= is_repeated;
        }
        let due = links.iter().filter(|(node, link)| self.is_test_due(now, **node, link));
        let tests: Vec<LinkTest> =
            due.map(|(node, link)| LinkTest { node: *node, relay: link.relay }).collect();
        self.testing.extend(tests.iter().map(|test| test.node));
        tests
    }

    fn record_suspicion(&mut self, now: Instant, node: NodeId, link: &LinkFacts) {
        if link.relay.is_some() && !planted::active(Bug::LinkReturnsUntested) {
            self.avoided.entry(node).or_insert(Avoided { since: now, is_degraded: false });
            self.paused_until.remove(&node);
        } else if self.avoided.get(&node).is_some_and(|avoided| !avoided.is_degraded) {
            // No other node reaches it either.
            self.avoided.remove(&node);
        }
        if link.blames_the_link() {
            self.failing.insert(node);
        }
    }

    fn is_test_due(&self, now: Instant, node: NodeId, link: &LinkFacts) -> bool {
        let is_in_doubt = self.contains(node) || link.seems_slower_than_relay;
        let is_waiting = self.paused_until.contains_key(&node)
            || self.failures.stable_from(node).is_some_and(|from| from > now);
        is_in_doubt
            && !is_waiting
            && link.suspected_since.is_none()
            && !self.testing.contains(&node)
    }

    /// Records the result of a test.
    pub(super) fn record_test(&mut self, now: Instant, node: NodeId, has_passed: bool) {
        self.testing.remove(&node);
        if has_passed {
            self.avoided.remove(&node);
            self.paused_until.insert(node, now + LINK_TEST_PAUSE);
            return;
        }
        self.paused_until.insert(node, now + LINK_RETEST_PAUSE);
        if let Some(avoided) = self.avoided.get_mut(&node) {
            avoided.is_degraded = true;
            self.failing.insert(node);
        } else {
            self.avoided.insert(node, Avoided { since: now, is_degraded: false });
        }
    }

    /// Returns the relay for each link that is suspected or avoided, where there is one.
    pub(super) fn relays(&self, links: &BTreeMap<NodeId, LinkFacts>) -> BTreeMap<NodeId, NodeId> {
        let unused = links
            .iter()
            .filter(|(node, link)| link.suspected_since.is_some() || self.contains(**node));
        unused.filter_map(|(node, link)| Some((*node, link.relay?))).collect_btree()
    }

    /// Returns the degraded links to nodes that are up, each with the time since which it is avoided.
    pub(super) fn degraded(
        &self,
        links: &BTreeMap<NodeId, LinkFacts>,
    ) -> BTreeMap<NodeId, Instant> {
        let degraded = self.avoided.iter().filter(|(node, avoided)| {
            avoided.is_degraded && !links.get(node).is_some_and(LinkFacts::is_target_down)
        });
        degraded.map(|(node, avoided)| (*node, avoided.since)).collect_btree()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TARGET: NodeId = NodeId(3);
    const RELAY: NodeId = NodeId(2);

    /// The links of a node, the time, and the seconds at which tests have begun.
    #[derive(Default)]
    struct Run {
        links: AvoidedLinks,
        now: Instant,
        tested_at: Vec<u64>,
        is_relayed: bool,
        is_degraded: bool,
    }

    impl Run {
        fn advance(&mut self, seconds: u64, facts: LinkFacts, passes: bool) {
            for _ in 0..seconds * 4 {
                self.now = self.now + Duration::from_millis(250);
                let relay_reported_at = facts.relay.map(|_| self.now);
                let links = [(TARGET, LinkFacts { relay_reported_at, ..facts })].into();
                for test in self.links.update(self.now, &links) {
                    self.tested_at.push(self.now.since(Instant::default()).as_secs());
                    self.links.record_test(self.now, test.node, passes);
                }
                self.is_relayed = self.links.relays(&links).contains_key(&TARGET);
                self.is_degraded = self.links.degraded(&links).contains_key(&TARGET);
            }
        }

        fn connected(&mut self, seconds: u64, passes: bool) {
            self.advance(seconds, LinkFacts { relay: Some(RELAY), ..LinkFacts::default() }, passes);
        }

        fn broken(&mut self, seconds: u64, since: Instant, relay: Option<NodeId>) {
            self.advance(
                seconds,
                LinkFacts { suspected_since: Some(since), relay, ..LinkFacts::default() },
                false,
            );
        }

        fn state(&self) -> (bool, bool) {
            (self.is_relayed, self.is_degraded)
        }
    }

    #[test]
    fn link_returns_only_after_a_test_and_ever_later() {
        let mut run = Run::default();
        run.broken(2, run.now, Some(RELAY));
        assert_eq!(run.state(), (true, false));
        run.connected(200, false);
        assert_eq!(run.state(), (true, true));
        let pauses: Vec<u64> = run.tested_at.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(matches!(pauses[..], [1..=5, 4..=9, 8..=17, .., 60..=61]), "{pauses:?}");
        run.connected(61, true);
        assert_eq!(run.state(), (false, false));
    }

    #[test]
    fn flapping_link_is_degraded_although_it_passes_its_tests() {
        let mut run = Run::default();
        for is_repeated in [false, true, true] {
            run.broken(2, run.now, Some(RELAY));
            run.connected(3, true);
            assert_eq!(run.state(), (is_repeated, is_repeated));
        }
    }

    #[test]
    fn outage_of_a_node_does_not_count_against_its_link() {
        let mut run = Run::default();
        for _ in 0..3 {
            let since = run.now;
            run.broken(5, since, None);
            // The other nodes connect first.
            run.broken(1, since, Some(RELAY));
            run.connected(12, true);
            assert_eq!(run.state(), (false, false));
        }
    }

    #[test]
    fn quick_restarts_do_not_count_against_a_link() {
        let mut run = Run::default();
        for _ in 0..3 {
            let suspected_since = Some(run.now);
            let facts = LinkFacts { suspected_since, relay: Some(RELAY), ..LinkFacts::default() };
            run.advance(2, LinkFacts { has_ended: true, ..facts }, false);
            run.connected(3, true);
            assert_eq!(run.state(), (false, false));
        }
    }

    #[test]
    fn degraded_link_is_not_reported_while_its_node_is_down() {
        let mut run = Run::default();
        run.broken(2, run.now, Some(RELAY));
        run.connected(20, false);
        run.broken(5, run.now, None);
        assert_eq!(run.state(), (false, false));
        run.connected(1, false);
        assert_eq!(run.state(), (true, true));
    }

    #[test]
    fn link_that_is_late_only_under_load_is_never_degraded() {
        let mut run = Run::default();
        let late =
            LinkFacts { relay: Some(RELAY), seems_slower_than_relay: true, ..LinkFacts::default() };
        for _ in 0..200 {
            let is_idle = run.is_relayed;
            run.advance(1, late, is_idle);
            assert!(!run.state().1);
        }
        assert!(run.tested_at.len() > 10);
    }
}
