//! Decides which leaderships should move next, from observed facts.
//!
//! Promises: [`transfers`] transfers leadership only to a node that has the whole log, can be
//! reached, and has met both conditions for a while. It transfers only a few groups at a time, so
//! that writes never stall just for an even distribution.
//!
//! Relies on the driver for true facts.

use tetrarch_model::{GroupId, NodeId};

/// A group that this node leads although another node is preferred, with the state of that node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MisplacedLeader {
    /// The group.
    pub group: GroupId,
    /// The replica that should lead it.
    pub preferred: NodeId,
    /// Whether that replica has the whole log.
    pub target_matched: bool,
    /// Whether that replica can be reached.
    pub target_connected: bool,
    /// How long it has met both conditions without interruption. The driver resets this after a
    /// failed transfer, so that one group cannot delay the others.
    pub target_stable_ms: u64,
}

/// Limits on transfers of leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferLimits {
    /// How long a target must have met the conditions: an unstable node is not given leadership.
    pub stable_ms: u64,
    /// How many transfers may run at once: each stalls its group for a moment.
    pub in_flight_max: usize,
}

/// Returns the groups whose leadership this node should transfer now, with their targets. `led`
/// excludes the groups that prefer this node; `in_flight` is the number of transfers in progress.
pub fn transfers(
    led: &[MisplacedLeader],
    in_flight: usize,
    limits: &TransferLimits,
) -> Vec<(GroupId, NodeId)> {
    let mut fit: Vec<_> = led
        .iter()
        .filter(|led| led.target_matched && led.target_connected)
        .filter(|led| led.target_stable_ms >= limits.stable_ms)
        .map(|led| (led.group, led.preferred))
        .collect();
    fit.sort_unstable();
    fit.dedup_by_key(|(group, _)| *group);
    fit.truncate(limits.in_flight_max.saturating_sub(in_flight));
    fit
}

#[cfg(test)]
mod tests;
