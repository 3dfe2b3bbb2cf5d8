//! What a node tells all others about its links, its CPU and its disk.
//!
//! Promises: a healthy node's report has a few bytes, whatever the number of nodes. Times are durations, so clocks may
//! differ.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::limits::{APPEND_WRITES_MAX, SLOW_DELAY_MIN_MS};
use tetrarch_model::NodeId;

/// The report of a node. New fields go to its end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FitnessReport {
    /// Whether its disk hangs or is full.
    pub(crate) is_disk_in_trouble: bool,
    /// Whether it holds itself unreachable or slow.
    pub(crate) is_unfit: bool,
    /// How late its timers are.
    pub(super) stall: Delay,
    /// The median time of a write to its log.
    pub(super) write_ms: u32,
    /// The longest time of its latest writes.
    pub(super) latest_write_ms: u32,
    /// The round trip to the nearest nodes with which it is a majority.
    pub(super) distance_ms: u32,
    /// Its connections to other nodes, except those that work as usual.
    pub(super) links: BTreeMap<NodeId, Link>,
    /// The nodes whose replicas have lately been catching up with the groups that it leads.
    pub(super) catching_up: BTreeSet<NodeId>,
    /// The bytes of appends that its busiest link has carried in a window; 0 if they are few, or far fewer than before.
    pub(super) load_bytes: u64,
}

/// The state of the connection from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Link {
    /// Work takes longer than it used to.
    Late(Delay),
    /// Nothing has arrived for a moment.
    Suspected,
    /// The connection does not work.
    Down,
}

/// By how many milliseconds work takes longer than it used to. A node is slow if its low estimate is far above the high
/// estimates of the others. So a slowdown of all nodes shows in the latter first, and leaves them last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Delay {
    /// The upper quartile of the samples.
    pub(super) high_ms: u32,
    /// The median, without the wait for a link that carries as much as any link of the node has: that is load.
    pub(super) low_ms: u32,
}

impl FitnessReport {
    /// Returns the nodes that the sender suspects, each with whether the link is down.
    pub(super) fn broken_links(&self) -> impl Iterator<Item = (NodeId, bool)> + '_ {
        let broken = self.links.iter().filter(|(_, link)| !matches!(link, Link::Late(_)));
        broken.map(|(node, link)| (*node, *link == Link::Down))
    }

    /// Returns how many of the sender's links are broken, or often late enough to make a node slow.
    pub(super) fn bad_links(&self) -> usize {
        let is_nearly_usual =
            |link: &&Link| matches!(link, Link::Late(delay) if delay.high_ms < SLOW_DELAY_MIN_MS);
        self.links.len() - self.links.values().filter(is_nearly_usual).count()
    }

    /// Returns how much of the wait for an append the sender's disk can explain.
    pub(super) fn append_time(&self) -> Duration {
        match self.is_disk_in_trouble {
            true => Duration::MAX,
            false => Duration::from_millis(self.latest_write_ms.into()) * APPEND_WRITES_MAX,
        }
    }
}

/// Returns a time in whole milliseconds.
pub(crate) fn ms(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
