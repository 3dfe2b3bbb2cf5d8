//! Simulates packet loss between nodes, with the effects that it has on a TCP connection.
//!
//! A *direction* is one way of a link, as a pair of sender and receiver. An *MTU black hole* drops only large packets.
//!
//! Promises: packet loss loses no message. It stalls its direction until a retransmission arrives. Behind an MTU black
//! hole the first large message cuts its direction until the connections break; new ones then work again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::MemoryNetwork;
use crate::limits::PEER_SILENCE_MAX;
use tetrarch_model::NodeId;
use tetrarch_runtime::Rng;

/// The shortest retransmission timeout of Linux. It doubles each time.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);

/// The longest message that passes a black hole.
const SMALL_PACKET_BYTES: usize = 1_400;

/// The directions that lose packets.
#[derive(Debug, Default)]
pub(super) struct PacketFaults {
    loss_percent: BTreeMap<(NodeId, NodeId), u64>,
    stalled_until: BTreeMap<(NodeId, NodeId), Instant>,
    black_holes: BTreeSet<(NodeId, NodeId)>,
}

impl PacketFaults {
    /// Returns how long a message waits for retransmissions: its own, or those of an earlier message.
    pub(super) fn stall(&mut self, direction: (NodeId, NodeId), rng: &Rng) -> Duration {
        let Some(percent) = self.loss_percent.get(&direction) else { return Duration::ZERO };
        let now = Instant::now();
        let until = self.stalled_until.entry(direction).or_insert(now);
        if *until <= now {
            *until = now;
            let mut timeout = RETRANSMISSION_TIMEOUT;
            while timeout < PEER_SILENCE_MAX && rng.below(100) < *percent {
                *until += timeout;
                timeout *= 2;
            }
        }
        *until - now
    }
}

impl MemoryNetwork {
    /// Sets how many of a hundred packets are lost from one node to another.
    pub fn set_packet_loss(&self, from: NodeId, to: NodeId, percent: u64) {
        let losses = &mut self.inner.lock().packets.loss_percent;
        if percent == 0 {
            losses.remove(&(from, to));
        } else {
            losses.insert((from, to), percent);
        }
    }

    /// Lets a direction drop all large packets, or ends that.
    pub fn set_black_hole(&self, from: NodeId, to: NodeId, drops: bool) {
        if drops {
            self.inner.lock().packets.black_holes.insert((from, to));
        } else if self.inner.lock().packets.black_holes.remove(&(from, to)) {
            self.heal(from, to);
        }
    }

    /// Cuts a direction for a while if it has a black hole, and a message is too large for that.
    pub(super) fn meet_black_hole(&self, (from, to): (NodeId, NodeId), bytes: usize) {
        let tasks = {
            let inner = self.inner.lock();
            let is_dropped = bytes > SMALL_PACKET_BYTES
                && inner.packets.black_holes.contains(&(from, to))
                && !inner.cut.contains(&(from, to));
            let Some(sender) = inner.members.get(&from).filter(|_| is_dropped) else { return };
            sender.env.tasks.clone()
        };
        self.cut(from, to);
        let network = self.clone();
        tasks.spawn("memory-black-hole", async move {
            sleep(PEER_SILENCE_MAX).await;
            if network.inner.lock().packets.black_holes.contains(&(from, to)) {
                network.reset(from, to);
                network.heal(from, to);
            }
        });
    }
}
