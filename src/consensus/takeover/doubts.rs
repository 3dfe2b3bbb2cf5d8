//! The groups whose leader may be lost, and when each is polled next. Pure.
//!
//! Promises: a doubt outlasts its suspicion, since a node that is back may have restarted and then leads
//! nothing. A doubt is only a reason to poll, and never counts in a poll.

use std::collections::BTreeMap;
use std::time::Duration;

use super::limits::{TAKEOVER_PAUSE_FIRST, TAKEOVER_PAUSE_MAX};
use crate::raft::types::LeaderId;
use tetrarch_model::GroupId;
use tetrarch_runtime::{Backoff, Instant};

/// The doubt about the leader of one group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Doubt {
    /// The vote of the replica here when the doubt began.
    pub(super) vote: LeaderId,
    /// Whether another node has asked for the next poll. That poll prompts no node, so that two nodes
    /// cannot prompt each other without a pause.
    pub(super) is_prompted: bool,
    backoff: Backoff,
    due: Instant,
    until: Instant,
}

impl Doubt {
    /// Returns the pause after the next poll, without round trips.
    pub(super) const fn pause(&self) -> Duration {
        self.backoff.pause()
    }
}

/// The doubts of a node.
#[derive(Debug, Default)]
pub(super) struct Doubts(BTreeMap<GroupId, Doubt>);

impl Doubts {
    /// Doubts the node of a vote until a moment. A new doubt is due at once.
    pub(super) fn raise(&mut self, group: GroupId, vote: LeaderId, until: Instant) {
        match self.0.get_mut(&group).filter(|doubt| doubt.vote == vote) {
            Some(doubt) => doubt.until = until,
            None => {
                let backoff = Backoff::new(TAKEOVER_PAUSE_FIRST, TAKEOVER_PAUSE_MAX);
                let due = Instant::default();
                self.0.insert(group, Doubt { vote, is_prompted: false, backoff, due, until });
            }
        }
    }

    /// Makes a doubt due because another node has chosen the replica here.
    pub(super) fn prompt(&mut self, group: GroupId) {
        if let Some(doubt) = self.0.get_mut(&group) {
            (doubt.due, doubt.is_prompted) = (Instant::default(), true);
        }
    }

    /// Makes all doubts due, because other nodes are suspected than before.
    pub(super) fn restart(&mut self) {
        for doubt in self.0.values_mut() {
            doubt.due = Instant::default();
            doubt.backoff.reset();
        }
    }

    /// Ends a doubt.
    pub(super) fn remove(&mut self, group: GroupId) {
        self.0.remove(&group);
    }

    /// Returns the doubts whose poll is due, and ends those that have expired.
    pub(super) fn due(&mut self, now: Instant) -> Vec<(GroupId, Doubt)> {
        self.0.retain(|_, doubt| now < doubt.until);
        let due = self.0.iter().filter(|(_, doubt)| doubt.due <= now);
        due.map(|(group, doubt)| (*group, *doubt)).collect()
    }

    /// Sets the next poll of a group to its pause after a moment, and doubles the pause.
    pub(super) fn postpone(&mut self, group: GroupId, from: Instant) {
        if let Some(doubt) = self.0.get_mut(&group) {
            (doubt.due, doubt.is_prompted) = (from + doubt.pause(), false);
            doubt.backoff.grow();
        }
    }

    /// Returns when the next poll is due.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.0.values().map(|doubt| doubt.due).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(4);
    const VOTE: LeaderId = LeaderId { term: 1, node_id: 1 };

    fn at(ms: u64) -> Instant {
        Instant::default() + Duration::from_millis(ms)
    }

    #[test]
    fn polls_back_off_until_the_doubt_expires() {
        let mut doubts = Doubts::default();
        doubts.raise(GROUP, VOTE, at(3000));
        let mut polls = Vec::new();
        for ms in 0..5000 {
            if !doubts.due(at(ms)).is_empty() {
                polls.push(ms);
                doubts.postpone(GROUP, at(ms));
                doubts.raise(GROUP, VOTE, at(3000));
            }
        }
        assert_eq!(polls, [0, 50, 150, 350, 750, 1550, 2550]);
        assert_eq!(doubts.next_due(), None);
    }

    #[test]
    fn prompt_new_suspicion_or_new_vote_ends_the_pause() {
        let later = LeaderId { term: 2, node_id: 3 };
        let events: [&dyn Fn(&mut Doubts); 3] =
            [&|doubts| doubts.prompt(GROUP), &Doubts::restart, &|doubts| {
                doubts.raise(GROUP, later, at(3000));
            }];
        for event in events {
            let mut doubts = Doubts::default();
            doubts.raise(GROUP, VOTE, at(3000));
            doubts.postpone(GROUP, at(0));
            assert!(doubts.due(at(1)).is_empty());
            event(&mut doubts);
            assert_eq!(doubts.due(at(1)).len(), 1);
        }
    }
}
