//! Links of limited bandwidth in the simulated network.
//!
//! Promises: all that one node sends to another shares the bandwidth of their link. As on a real connection,
//! long messages take turns in parts, one of each queue at a time, and short ones wait only for a part of each.
//! Without a limit nothing waits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::MemoryNetwork;
use crate::Backlog;
use crate::data_queues::{DATA_QUEUES, TrafficClass, is_short, queue_of};
use crate::limits::PEER_WRITE_BATCH_BYTES_MIN;
use tetrarch_model::NodeId;

/// The resolution of tokio's timers. A shorter time on the link delays only later messages.
const TIMER_STEP: Duration = Duration::from_millis(1);

/// The kind of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Traffic {
    Call,
    Stream,
    Bulk,
}

/// The links of the network.
#[derive(Debug, Default)]
pub(super) struct Links {
    directions: BTreeMap<(NodeId, NodeId), Arc<Link>>,
    /// One for each pair of nodes, the lower id first.
    backlogs: BTreeMap<(NodeId, NodeId), Backlog>,
    messages_sent: u64,
}

impl Links {
    pub(super) fn remove_limits(&self) {
        self.directions.values().for_each(|link| link.state.lock().bytes_per_s = None);
    }
}

#[derive(Debug, Default)]
struct Link {
    state: Mutex<LinkState>,
    queues: [tokio::sync::Mutex<()>; DATA_QUEUES],
}

#[derive(Debug, Default)]
struct LinkState {
    bytes_per_s: Option<u64>,
    /// When the link has carried all parts so far.
    free_at: Option<Instant>,
    bytes_sent: u64,
}

impl LinkState {
    /// Puts bytes on the link; returns when they have left, unless that is at once.
    fn send(&mut self, bytes: usize) -> Option<Instant> {
        self.bytes_sent += bytes as u64;
        let takes = Duration::from_nanos(bytes as u64 * 1_000_000_000 / self.bytes_per_s?);
        let now = Instant::now();
        let end = self.free_at.map_or(now, |free_at| free_at.max(now)) + takes;
        self.free_at = Some(end);
        (end >= now + TIMER_STEP).then(|| end - TIMER_STEP)
    }
}

/// Counts a message as a part of a backlog until it is dropped.
struct Waiting(Backlog, usize);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.remove(self.1);
    }
}

impl MemoryNetwork {
    /// Limits the bytes a second from one node to another; `None` removes the limit.
    ///
    /// # Panics
    ///
    /// When the limit is 0.
    pub fn set_bandwidth(&self, from: NodeId, to: NodeId, bytes_per_s: Option<u64>) {
        assert!(bytes_per_s != Some(0), "a link that carries nothing is made with `cut`");
        self.link((from, to)).state.lock().bytes_per_s = bytes_per_s;
    }

    /// Returns the bytes of all messages from one node to another so far.
    pub fn bytes_sent(&self, from: NodeId, to: NodeId) -> u64 {
        self.link((from, to)).state.lock().bytes_sent
    }

    /// Returns the number of requests, replies and messages of streams between all nodes so far.
    pub fn messages_sent(&self) -> u64 {
        self.inner.lock().links.messages_sent
    }

    fn link(&self, direction: (NodeId, NodeId)) -> Arc<Link> {
        Arc::clone(self.inner.lock().links.directions.entry(direction).or_default())
    }

    pub(super) fn backlog(&self, (a, b): (NodeId, NodeId)) -> Backlog {
        self.inner.lock().links.backlogs.entry((a.min(b), a.max(b))).or_default().clone()
    }

    /// Waits for the time that a message takes at the bandwidth of its link.
    pub(super) async fn transmit(
        &self,
        direction: (NodeId, NodeId),
        traffic: Traffic,
        bytes: usize,
    ) {
        self.inner.lock().links.messages_sent += 1;
        self.meet_black_hole(direction, bytes);
        let link = self.link(direction);
        if link.state.lock().bytes_per_s.is_none() {
            link.state.lock().send(bytes);
            return;
        }
        let is_stream = traffic == Traffic::Stream;
        let waiting = is_stream.then(|| Waiting(self.backlog(direction), bytes));
        waiting.iter().for_each(|waiting| waiting.0.add(bytes));
        let takes_turns = traffic != Traffic::Bulk && !is_short(bytes);
        let class = if is_stream { TrafficClass::OtherStreams } else { TrafficClass::Calls };
        let _turn = match link.queues.get(queue_of(class, bytes)).filter(|_| takes_turns) {
            Some(queue) => Some(queue.lock().await),
            None => None,
        };
        let mut left = bytes;
        while left > 0 {
            let part = left.min(PEER_WRITE_BATCH_BYTES_MIN);
            left -= part;
            let end = link.state.lock().send(part);
            if let Some(end) = end {
                sleep_until(end).await;
            }
            waiting.iter().filter(|_| takes_turns).for_each(|waiting| waiting.0.record_progress());
        }
    }
}
