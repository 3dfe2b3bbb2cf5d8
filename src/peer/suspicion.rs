//! Decides from what was observed of another node whether it has failed. Pure.
//!
//! A suspicion is a hint for elections and routing, and may be wrong: no result may depend on it.
//!
//! Promises: time passes only by the ticks of the observer, so a process that was suspended does not
//! mistake its own pause for the silence of others. A node is not dead while one of the two
//! connections with it is up, and is not reachable unless this node's own connection gets replies.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::sync::watch;

use crate::limits::{
    SUSPICION_DOUBLED_FOR, SUSPICION_PING_AFTER, SUSPICION_PING_EVERY, SUSPICION_ROUND_TRIP_MAX,
    SUSPICION_ROUND_TRIPS, SUSPICION_TICK,
};
use tetrarch_model::NodeId;
use tetrarch_runtime::planted::{self, Bug};

/// Why a node seems unable to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspicion {
    /// Its connections have ended, and a new one failed or led to another process.
    Dead,
    /// Nothing has arrived from it for too long.
    Silent,
    /// It is gone, and had announced that it stops.
    Stopped,
    /// Its own connection delivers, but this node's connection to it does not, as behind a firewall.
    Unreachable,
}

impl Suspicion {
    /// Returns the name in logs and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Dead => "dead",
            Self::Silent => "silent",
            Self::Stopped => "stopped",
            Self::Unreachable => "unreachable",
        }
    }
}

/// The nodes that a node suspects.
pub type Suspects = BTreeMap<NodeId, Suspicion>;

/// Returns a watch that never has a suspect, and never closes.
pub(super) fn nobody() -> watch::Receiver<Suspects> {
    static NOBODY: LazyLock<watch::Sender<Suspects>> = LazyLock::new(watch::Sender::default);
    NOBODY.subscribe()
}

/// Sets the suspicion of a node; notifies the receivers and returns `true` if that is a change.
pub(super) fn publish(
    suspects: &watch::Sender<Suspects>,
    node: NodeId,
    suspicion: Option<Suspicion>,
) -> bool {
    suspects.send_if_modified(|suspects| {
        let before = match suspicion {
            Some(suspicion) => suspects.insert(node, suspicion),
            None => suspects.remove(&node),
        };
        before != suspicion
    })
}

/// Returns the longest silence of a node at this round-trip time.
pub(super) fn silence_limit(base: Duration, round_trip: Option<Duration>) -> Duration {
    base + round_trip.unwrap_or_default().min(SUSPICION_ROUND_TRIP_MAX) * SUSPICION_ROUND_TRIPS
}

/// Returns how long this node's own connection may deliver nothing, given the longest silence. It is longer, since the
/// other connection may fill the link.
pub(super) fn reply_limit(base: Duration, silence_limit: Duration) -> Duration {
    if planted::active(Bug::UnreachableLeaderStays) { base * 1_000 } else { base + silence_limit }
}

/// Whether bytes were transferred since the last tick.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    pub(super) has_read: bool,
    /// Whether some of those read came on this node's own connection.
    pub(super) has_reply: bool,
    pub(super) has_written: bool,
}

/// What a node has observed of another one.
#[derive(Debug, Default)]
pub(super) struct Observations {
    /// The longest silence without regard to the round trip.
    base_limit: Duration,
    pub(super) round_trip: Option<Duration>,
    pub(super) shortest_round_trip: Option<Duration>,
    /// Whether there ever was a connection. Before that, only a failed attempt is a reason.
    was_connected: bool,
    /// The process that answered the last attempt to connect.
    process: Option<u64>,
    /// Whether an attempt to connect has failed, other than by its time limit, since the last success.
    is_refusing: bool,
    /// The open connections that the node has made to this one.
    inbound: usize,
    has_announced_stop: bool,
    is_silent: bool,
    is_unreachable: bool,
    since_read: Duration,
    since_reply: Duration,
    since_write: Duration,
    since_ping: Duration,
    /// How much longer the limit is doubled.
    doubled_for: Duration,
    /// How much longer the end of a process is reported although its successor answers.
    replaced_for: Duration,
}

impl Observations {
    pub(super) fn new(base_limit: Duration) -> Self {
        Self { base_limit, ..Self::default() }
    }

    pub(super) fn suspicion(&self) -> Option<Suspicion> {
        let is_gone = (self.is_refusing && self.inbound == 0) || !self.replaced_for.is_zero();
        match (is_gone || self.is_silent, self.has_announced_stop) {
            (false, _) => self.is_unreachable.then_some(Suspicion::Unreachable),
            (true, true) => Some(Suspicion::Stopped),
            (true, false) => Some(if is_gone { Suspicion::Dead } else { Suspicion::Silent }),
        }
    }

    pub(super) const fn was_connected(&self) -> bool {
        self.was_connected
    }

    /// Records that one tick has passed; returns whether to send a ping.
    ///
    /// A ping is due when either direction is idle. So one ping and its reply serve both nodes, and a
    /// node whose own pings wait behind its data still hears from the other one.
    pub(super) fn tick(&mut self, Traffic { has_read, has_reply, has_written }: Traffic) -> bool {
        self.doubled_for = self.doubled_for.saturating_sub(SUSPICION_TICK);
        self.replaced_for = self.replaced_for.saturating_sub(SUSPICION_TICK);
        self.since_ping += SUSPICION_TICK;
        self.since_write =
            if has_written { Duration::ZERO } else { self.since_write + SUSPICION_TICK };
        let factor = if self.doubled_for.is_zero() { 1 } else { 2 };
        if has_reply {
            self.replied();
        } else {
            self.since_reply += SUSPICION_TICK;
            let limit = reply_limit(self.base_limit, self.limit() * factor);
            self.is_unreachable |= self.was_connected && self.since_reply >= limit;
        }
        if has_read {
            self.heard();
        } else {
            self.since_read += SUSPICION_TICK;
            self.is_silent |= self.was_connected && self.since_read >= self.limit() * factor;
        }
        let is_idle = self.since_read.max(self.since_write) >= SUSPICION_PING_AFTER
            || self.since_reply >= self.base_limit;
        let is_due = is_idle && self.since_ping >= SUSPICION_PING_EVERY;
        if is_due {
            self.since_ping = Duration::ZERO;
        }
        is_due
    }

    /// Records a connection to the node, with the process that answered if that is known.
    pub(super) fn connected(&mut self, process: Option<u64>) {
        let is_other = matches!((self.process, process), (Some(old), Some(new)) if old != new);
        if is_other && self.suspicion().is_none() && !self.is_refusing && !self.has_announced_stop {
            self.replaced_for = self.limit();
        }
        self.process = process.or(self.process);
        self.is_refusing = false;
        self.has_announced_stop = false;
        self.replied();
        self.heard();
        self.was_connected = true;
    }

    /// Records that the connection to the node has ended.
    pub(super) const fn disconnected(&mut self, has_announced_stop: bool) {
        self.has_announced_stop = has_announced_stop;
    }

    /// Records an attempt to connect that was refused, or answered by anybody else.
    pub(super) const fn refused(&mut self) {
        self.is_refusing = true;
    }

    /// Records an attempt to connect that got no answer.
    pub(super) const fn timed_out(&mut self) {
        self.is_silent |= !self.was_connected;
    }

    /// Records a connection from the node.
    pub(super) fn accepted(&mut self) {
        // The node may be a new process, whose predecessor was reported.
        if self.suspicion().is_some() {
            self.process = None;
        }
        // The node has just started, and this one has yet to try it again.
        if !self.was_connected || (self.is_refusing && self.inbound == 0) {
            self.replied();
        }
        self.inbound += 1;
        self.heard();
        self.was_connected = true;
    }

    /// Records the end of a connection from the node.
    pub(super) const fn accepted_ended(&mut self) {
        self.inbound -= 1;
    }

    fn limit(&self) -> Duration {
        silence_limit(self.base_limit, self.round_trip)
    }

    const fn replied(&mut self) {
        (self.is_unreachable, self.since_reply) = (false, Duration::ZERO);
    }

    fn heard(&mut self) {
        // The suspicion was false if a doubled limit would have avoided it.
        let was_pause = self.was_connected && !self.is_refusing;
        if was_pause && (self.limit()..self.limit() * 2).contains(&self.since_read) {
            self.doubled_for = SUSPICION_DOUBLED_FOR;
        }
        (self.is_silent, self.since_read) = (false, Duration::ZERO);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::SUSPICION_SILENCE;

    const NOTHING: Traffic = Traffic { has_read: false, has_reply: false, has_written: false };
    const BOTH: Traffic = Traffic { has_read: true, has_reply: true, has_written: true };

    fn connected() -> Observations {
        let mut node = Observations::new(SUSPICION_SILENCE);
        node.connected(Some(1));
        node
    }

    /// Returns the milliseconds of silence until the node is suspected.
    fn until_suspected(node: &mut Observations) -> u128 {
        let mut time = Duration::ZERO;
        while node.suspicion().is_none() {
            node.tick(NOTHING);
            time += SUSPICION_TICK;
        }
        time.as_millis()
    }

    fn pass(node: &mut Observations, time: Duration, traffic: Traffic) -> usize {
        (0..time.as_millis() / SUSPICION_TICK.as_millis()).filter(|_| node.tick(traffic)).count()
    }

    #[test]
    fn silence_limit_grows_with_the_round_trip() {
        assert_eq!(until_suspected(&mut connected()), 700);
        let mut far = connected();
        far.round_trip = Some(Duration::from_millis(200));
        assert_eq!(until_suspected(&mut far), 1_500);
        assert_eq!(far.suspicion(), Some(Suspicion::Silent));
    }

    #[test]
    fn false_suspicion_doubles_the_limit_for_a_while() {
        let mut node = connected();
        until_suspected(&mut node);
        node.tick(BOTH);
        assert_eq!(until_suspected(&mut node), 1_400);
        pass(&mut node, SUSPICION_DOUBLED_FOR, BOTH);
        assert_eq!(until_suspected(&mut node), 700);
        pass(&mut node, Duration::from_secs(2), NOTHING);
        node.tick(BOTH);
        assert_eq!(until_suspected(&mut node), 700, "a long silence was a real failure");
    }

    #[test]
    fn pings_are_sent_only_while_a_direction_is_idle() {
        let second = Duration::from_secs(1);
        assert_eq!(pass(&mut connected(), second, BOTH), 0);
        assert_eq!(pass(&mut connected(), second, NOTHING), 9);
        let mut node = connected();
        assert_eq!(pass(&mut node, second, Traffic { has_written: false, ..BOTH }), 9);
        assert_eq!(node.suspicion(), None);
    }

    #[test]
    fn bytes_on_the_other_connection_make_no_node_reachable() {
        let (mut node, inbound) = (connected(), Traffic { has_reply: false, ..BOTH });
        assert_eq!(pass(&mut node, SUSPICION_SILENCE - SUSPICION_TICK, inbound), 0);
        assert_eq!((pass(&mut node, SUSPICION_SILENCE, inbound), node.suspicion()), (7, None));
        node.tick(inbound);
        assert_eq!(node.suspicion(), Some(Suspicion::Unreachable));
        node.accepted();
        assert_eq!(node.suspicion(), Some(Suspicion::Unreachable));
        node.tick(BOTH);
        assert_eq!(node.suspicion(), None);
    }

    #[test]
    fn restarted_node_gets_time_until_the_next_attempt() {
        let mut node = connected();
        node.refused();
        pass(&mut node, SUSPICION_SILENCE * 9, NOTHING);
        node.accepted();
        assert_eq!(node.suspicion(), None);
    }

    #[test]
    fn node_is_dead_only_without_any_connection() {
        let mut node = connected();
        node.accepted();
        node.disconnected(false);
        node.timed_out();
        node.refused();
        assert_eq!(node.suspicion(), None);
        node.accepted_ended();
        assert_eq!(node.suspicion(), Some(Suspicion::Dead));
        node.accepted();
        node.connected(Some(2));
        assert_eq!(node.suspicion(), None, "the end of the first process was reported");
    }

    #[test]
    fn unnoticed_restart_is_reported_for_a_moment() {
        let mut node = connected();
        node.connected(Some(1));
        assert_eq!(node.suspicion(), None);
        node.connected(Some(2));
        assert_eq!(node.suspicion(), Some(Suspicion::Dead));
        pass(&mut node, SUSPICION_SILENCE, BOTH);
        assert_eq!(node.suspicion(), None);
    }

    #[test]
    fn first_attempt_to_connect_has_its_whole_time() {
        let mut node = Observations::new(SUSPICION_SILENCE);
        pass(&mut node, SUSPICION_SILENCE * 2, NOTHING);
        assert_eq!(node.suspicion(), None);
        node.timed_out();
        assert_eq!(node.suspicion(), Some(Suspicion::Silent));
    }
}
