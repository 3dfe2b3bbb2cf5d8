//! Saves a round trip of a write that is forwarded to a distant leader.
//!
//! A voter takes the reply from its own replica, if that comes before the leader's. Any other node lets a near
//! voter relay the write.
//!
//! Promises: the result means the same as that of a direct call to the leader. A relay makes one call, to the
//! node that the sender has named. A relay without memory for the write refuses it at once, and the sender calls
//! the leader. Relies on `consensus::follower_commit`.

use std::cmp::Reverse;
use std::pin::pin;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::forward::{ForwardError, Forwarded, GroupRequest, GroupResponse};
use super::leaders::RemoteAttempt;
use crate::Coordinator;
use crate::limits::{RELAY_DISTANCE_DIVISOR, RELAY_SLOW_AFTER, RELAY_SLOW_ROUND_TRIPS};
use crate::metrics::ForwardOutcome;
use tetrarch_consensus::Ticket;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::planted::{self, Bug};

/// What a forwarded write asks of its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Shortcut {
    /// Name the write's entry in a flush notice.
    Ticket(Ticket),
    /// Forward the write to the leader.
    Relay(Relay),
}

/// The call that a relay makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Relay {
    to: NodeId,
    is_repeatable: bool,
    /// How much longer than the leader the sender waits.
    margin: Duration,
}

impl Coordinator {
    /// Forwards a write to a distant node.
    pub(super) async fn forward_distant(
        &self,
        mut attempt: RemoteAttempt,
        mut write: Forwarded,
    ) -> Result<GroupResponse, ForwardError> {
        // No other request can carry a shortcut, and a voter would take it for its own.
        if !matches!(write.request, GroupRequest::Propose(_)) {
            return self.forward(attempt, write.encoded()).await;
        }
        if let Some(voter) = self.near_voter(attempt) {
            let RemoteAttempt { node: to, is_repeatable, timeout, .. } = attempt;
            let relay =
                Relay { to, is_repeatable, margin: timeout.saturating_sub(write.remaining) };
            let relayed = Forwarded { shortcut: Some(Shortcut::Relay(relay)), ..write.clone() };
            let began = self.env.clock.now();
            match self.call_relay(voter, attempt, relayed).await {
                // The write had no effect, and the cause may be at the voter.
                Err(ForwardError::Stopped { .. } | ForwardError::Overloaded) => {}
                // The voter may be stopping.
                Err(ForwardError::NotHere) => {
                    self.skipped_followers.add(voter, self.env.clock.now());
                }
                lost @ Err(ForwardError::Unknown { .. }) => {
                    self.metrics.fast_paths.relay_lost.inc();
                    if !planted::active(Bug::LostRelayResent) {
                        return lost;
                    }
                }
                result => return result,
            }
            let spent = self.env.clock.now().since(began);
            write.remaining = write.remaining.checked_sub(spent).ok_or(ForwardError::TimedOut)?;
            attempt.timeout = timeout.saturating_sub(spent);
        }
        self.forward_with_ticket(attempt, write).await
    }

    /// Sends a write to a relay. Later writes go past a relay that takes long, also while this one still waits.
    async fn call_relay(
        &self,
        voter: NodeId,
        attempt: RemoteAttempt,
        write: Forwarded,
    ) -> Result<GroupResponse, ForwardError> {
        let distance = self.transport.distance(attempt.node).unwrap_or_default();
        let mut call =
            pin!(self.forward(RemoteAttempt { node: voter, ..attempt }, write.encoded()));
        let usual = RELAY_SLOW_AFTER + distance * RELAY_SLOW_ROUND_TRIPS;
        if let Ok(result) = tokio::time::timeout(usual, &mut call).await {
            return result;
        }
        self.skipped_followers.add(voter, self.env.clock.now());
        call.await
    }

    /// Forwards the write of a near node.
    pub(super) async fn relay(
        &self,
        Relay { to, is_repeatable, margin }: Relay,
        write: &Forwarded,
    ) -> Result<GroupResponse, ForwardError> {
        if self.forwarded_writes.is_closed() {
            return Err(ForwardError::NotHere);
        }
        let (group, timeout) = (write.group, write.remaining.saturating_add(margin));
        let leader = self.leaders.known(group);
        // The sender calls that node itself, and so learns who leads.
        if leader.is_some_and(|leader| leader != to) {
            return Err(ForwardError::Stopped { reason: format!("node {to} may not lead") });
        }
        self.metrics.fast_paths.relayed_writes.inc();
        let attempt = RemoteAttempt { node: to, group, leader, is_repeatable, timeout };
        self.forward_with_ticket(attempt, Forwarded { shortcut: None, ..write.clone() }).await
    }

    async fn forward_with_ticket(
        &self,
        attempt: RemoteAttempt,
        write: Forwarded,
    ) -> Result<GroupResponse, ForwardError> {
        let Some(local) = self.groups.expect_reply(attempt.group) else {
            return self.forward(attempt, write.encoded()).await;
        };
        let write = Forwarded { shortcut: Some(Shortcut::Ticket(local.ticket())), ..write };
        tokio::select! {
            biased;
            Some((reply, index)) = local.wait() => {
                self.metrics.count_forwards(ForwardOutcome::Answered, 1);
                Ok(GroupResponse::Applied { index, reply })
            }
            result = self.forward(attempt, write.encoded()) => result,
        }
    }

    /// Returns a voter that is much nearer than the leader and a quorum with it, unless this node is a voter.
    fn near_voter(&self, attempt: RemoteAttempt) -> Option<NodeId> {
        let routes = self.routing_table()?;
        let voters = &routes.catalog.groups.get(&attempt.group)?.replicas;
        if attempt.group == GroupId::SYSTEM || voters.len() > 3 || voters.contains(&self.node) {
            return None;
        }
        let limit = self.transport.distance(attempt.node)? / RELAY_DISTANCE_DIVISOR;
        let near_voters = voters.iter().copied().filter(|voter| {
            self.transport.shortest_round_trip(*voter).is_some_and(|time| time <= limit)
                && !self.leaders.is_avoided(*voter)
                && !self.skipped_followers.contains(*voter, self.env.clock.now())
        });
        near_voters.min_by_key(|voter| Reverse(routes.catalog.nearness(self.node, *voter)))
    }
}
