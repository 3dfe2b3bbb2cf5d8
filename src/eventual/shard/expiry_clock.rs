//! The times by which a shard sets deadlines, hides expired values, and removes them.
//!
//! Hiding is local and can be undone, so it uses the best time that the node has. A removal reaches all
//! nodes, so it uses a time that the clocks of a majority of the cluster have certainly reached. The only node of a
//! cluster checks its wall clock against its monotonic one instead, since a bridge may carry its removals on.
//!
//! Promises: the clocks of half of the nodes cause no removal. A node that knows its clock to be far behind
//! sets no deadline. Relies on `clock_offsets` for the times of the peers.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use super::types::WriteError;
use super::{Shard, ShardInner};
use crate::limits::{
    AGREED_CLOCKS_SPREAD_MS, CLOCK_SAMPLE_KEPT, EXPIRY_CLOCK_STEP_WAIT, MAX_DRIFT_MS,
};
use tetrarch_model::eventual::{Cell, Head, KeyChange, KeyWrite};
use tetrarch_runtime::Moment;
use tetrarch_runtime::planted::{self, Bug};

/// A wall time that follows a step forward only after [`EXPIRY_CLOCK_STEP_WAIT`].
#[derive(Debug)]
pub(super) struct SteadyTime {
    /// The last accepted reading.
    accepted: (Moment, u64),
    /// The first reading after a step, while the clock stays ahead.
    stepped: Option<(Moment, u64)>,
}

impl SteadyTime {
    /// Starts at the time of the node's last operation, if it has one: a downtime looks like a step.
    pub(super) const fn new(now: Moment, wall_ms: u64, last_op_ms: u64) -> Self {
        Self { accepted: (now, if last_op_ms == 0 { wall_ms } else { last_op_ms }), stepped: None }
    }

    /// Returns the wall time without its recent steps forward.
    pub(super) fn advance(&mut self, now: Moment, wall_ms: u64) -> u64 {
        if let Some(lasting) =
            self.stepped.take_if(|(at, _)| now.since(*at) >= EXPIRY_CLOCK_STEP_WAIT)
        {
            self.accepted = lasting;
        }
        let (at, at_ms) = self.accepted;
        let steady_ms = at_ms.saturating_add(now.since(at).as_millis().try_into().unwrap_or(0));
        if wall_ms > steady_ms.saturating_add(MAX_DRIFT_MS) {
            self.stepped = self.stepped.or(Some((now, wall_ms)));
            return steady_ms;
        }
        *self = Self { accepted: (now, wall_ms), stepped: None };
        wall_ms
    }
}

impl ShardInner {
    /// Returns the times of the other nodes that have answered within `age_max`, and the number of all other nodes.
    fn peer_times(&self, age_max: Duration) -> (Vec<u64>, usize) {
        let nodes = Arc::clone(&self.settings.read().lasting);
        let others = || nodes.iter().filter(|node| node.0 != self.shard_rows.member.node);
        let times =
            others().filter_map(|node| self.clocks.peer_time_ms(*node, age_max, &*self.env.clock));
        (times.collect(), others().count())
    }

    /// Returns the latest time that a majority has reached, up to the earliest that a majority has not passed.
    fn majority_time_ms(&self) -> Option<RangeInclusive<u64>> {
        let (mut times, others) = self.peer_times(CLOCK_SAMPLE_KEPT);
        times.push(self.env.clock.wall_ms());
        times.sort_unstable();
        let half = others.div_ceil(2);
        Some(*times.iter().nth_back(half)?..=*times.get(half)?)
    }

    /// Returns the time by which values may be removed; `None` without the clocks of a majority.
    pub(super) fn confirmed_time_ms(&self) -> Option<u64> {
        if planted::active(Bug::ExpiryTrustsClock) {
            return Some(self.env.clock.wall_ms());
        }
        self.majority_time_ms().map(|times| *times.start())
    }

    fn expiry_time_ms(&self) -> u64 {
        self.time_ms().max(self.confirmed_time_ms().unwrap_or(0))
    }

    /// Returns a cell without what has expired at a time, or else now.
    pub(super) fn unexpired(&self, mut cell: Cell, time_ms: Option<u64>) -> Cell {
        if cell.has_deadline() {
            cell.hide_expired(
                self.shard_rows.data_type,
                time_ms.unwrap_or_else(|| self.expiry_time_ms()),
            );
        }
        cell
    }

    /// Returns the time for a write, or 0 if none matters. Refuses a TTL that other nodes would not honor.
    pub(super) fn time_of_write(&self, write: &KeyWrite, head: &Head) -> Result<u64, WriteError> {
        let KeyChange::PutWithTtl { ttl, .. } = &write.change else {
            return Ok(if write.context.is_some() { self.expiry_time_ms() } else { 0 });
        };
        if !self.settings.read().allows_ttls {
            return Err(WriteError::TtlNotFinalized);
        }
        let earliest = |age_max| self.peer_times(age_max).0.into_iter().min();
        let theirs_ms = earliest(CLOCK_SAMPLE_KEPT)
            .or_else(|| earliest(Duration::MAX))
            .or_else(|| self.oldest_ack_ms(head));
        let now_ms = self.expiry_time_ms();
        let behind_ms = theirs_ms.unwrap_or(0).saturating_sub(now_ms);
        if ttl.ms.is_some_and(|ms| behind_ms > ms / 2 + MAX_DRIFT_MS) {
            return Err(WriteError::ClockBehind { behind_ms });
        }
        Ok(now_ms)
    }

    /// Returns a time that the clocks of the other members have shown. It is known offline, and after a restart.
    fn oldest_ack_ms(&self, head: &Head) -> Option<u64> {
        let settings = self.settings.read();
        let others =
            settings.members.all.iter().filter(|member| **member != self.shard_rows.member);
        others.filter_map(|member| head.stability_acks.get(member)).map(|ack| ack.hlc.ms()).min()
    }
}

impl Shard {
    /// Returns the time by which reads hide expired values, in milliseconds since 1970. It goes back when a
    /// clock is corrected.
    pub fn expiry_time_ms(&self) -> u64 {
        self.inner.expiry_time_ms()
    }

    /// Returns the bounds of the time on which the clocks of a majority agree, if they do.
    pub fn agreed_time_ms(&self) -> Option<RangeInclusive<u64>> {
        let times = self.inner.majority_time_ms()?;
        (times.end().abs_diff(*times.start()) <= AGREED_CLOCKS_SPREAD_MS).then_some(times)
    }

    /// Returns a handle whose reads hide the values that have expired at this time.
    #[must_use]
    pub fn as_of(&self, time_ms: u64) -> Self {
        Self { inner: Arc::clone(&self.inner), fixed_time_ms: Some(time_ms) }
    }

    /// Returns a handle whose reads also show expired values, which other nodes may still return.
    #[must_use]
    pub fn with_expired(&self) -> Self {
        self.as_of(0)
    }

    /// Returns a cell as the reads of this handle see it.
    pub(super) fn unexpired(&self, cell: Cell) -> Cell {
        self.inner.unexpired(cell, self.fixed_time_ms)
    }
}
