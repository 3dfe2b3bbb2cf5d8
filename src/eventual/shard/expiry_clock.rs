//! The times by which a shard sets deadlines, hides expired values, and removes them.
//!
//! Hiding is local and can be undone, so it uses the best time that the node has. A removal reaches all
//! nodes, so it uses a time that the clocks of a majority of the cluster have certainly reached. The only node of a
//! cluster checks its wall clock against its monotonic one instead, since a bridge may carry its removals on.
//!
//! Promises: the clocks of half of the nodes cause no removal. No deadline counts from before the steady time,
//! which outlasts restarts. Relies on `clock_offsets` for the times of the peers.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::commit_batch::CommitBatch;
use super::rows::{CLOCK_KEY, all_deadlines};
use super::types::{ReadError, WriteError};
use super::{Shard, ShardInner};
use crate::limits::{CLOCK_SAMPLE_KEPT, MAX_DRIFT_MS, SWITCH_CLOCK_STEP_MAX_MS};
use crate::steady_time::SteadyTime;
use tetrarch_model::codec;
use tetrarch_model::eventual::{Cell, Head, KeyChange, KeyWrite, Record};
use tetrarch_runtime::limits::AGREED_CLOCKS_SPREAD_MS;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::budget::{DiskPressure, Purpose};

/// The steady time of a shard.
#[derive(Debug, Default)]
pub(super) struct ExpiryClock {
    /// `None` until the clocks of a majority have agreed once.
    steady: Option<SteadyTime>,
    /// `None` until the shard has had a value with a TTL.
    stored: Option<SteadyTime>,
}

fn is_within(times: &RangeInclusive<u64>, spread_ms: u64) -> bool {
    times.end().abs_diff(*times.start()) <= spread_ms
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

    fn is_only_node(&self) -> bool {
        self.settings.read().lasting.iter().all(|node| node.0 == self.shard_rows.member.node)
    }

    /// Continues the steady time of the last run.
    pub(super) fn resume_time(&self) -> Result<(), ReadError> {
        let (now, wall_ms) = (self.env.clock.now(), self.env.clock.wall_ms());
        let last_op_ms = self.live.read().local_head.last_hlc.ms();
        if let Some(row) = self.shard_rows.get(CLOCK_KEY)? {
            let state = codec::decode_whole("a replica's time", &row)?;
            let steady = Some(SteadyTime::resume(now, state, wall_ms));
            *self.expiry_clock.lock() = ExpiryClock { steady, stored: steady };
        } else if last_op_ms > 0 && self.is_only_node() {
            let mut steady = SteadyTime::new(now, last_op_ms.min(wall_ms));
            // The shard may have been idle for any time.
            steady.state.with_downtime_ms = wall_ms;
            self.expiry_clock.lock().steady = Some(steady);
        }
        Ok(())
    }

    /// Brings the steady time up to date, and returns it with the time of the majority.
    fn read_clocks(&self) -> (Option<SteadyTime>, Option<RangeInclusive<u64>>) {
        let (is_only_node, majority) = (self.is_only_node(), self.majority_time_ms());
        let (clock, mut known) = (&*self.env.clock, self.expiry_clock.lock());
        let now = clock.now();
        known.steady = match (known.steady, &majority) {
            (None, _) if is_only_node => Some(self.clocks.follow_own(clock)),
            (Some(steady), _) if is_only_node => Some(steady.following(now, clock.wall_ms())),
            (_, Some(times)) if is_within(times, AGREED_CLOCKS_SPREAD_MS) => {
                Some(SteadyTime::new(now, *times.start()))
            }
            (steady, _) => steady.map(|steady| steady.advanced(now)),
        };
        (known.steady, majority)
    }

    /// Reads the clocks, and returns whether the worker should store the time again.
    pub(super) fn is_stored_time_outdated(&self) -> bool {
        let (steady, _) = self.read_clocks();
        let stored = self.expiry_clock.lock().stored;
        steady.zip(stored).is_some_and(|(steady, stored)| steady.outdates(stored))
    }

    /// Adds the steady time to the batch with the first deadline, and from then on when the stored one is outdated.
    pub(super) fn store_time(&self, batch: &mut CommitBatch) -> Result<(), ReadError> {
        let stored = self.expiry_clock.lock().stored;
        let uses_ttls = stored.is_some()
            || batch.writes.rows.range::<Bytes, _>(all_deadlines()).next().is_some()
            || self.live.read().digests.stats.expiring > 0;
        if !uses_ttls {
            return Ok(());
        }
        let (Some(steady), _) = self.read_clocks() else { return Ok(()) };
        let admit =
            || self.shard_rows.state.admit(&self.log, DiskPressure::None, 0, || Purpose::Reserved);
        if stored.is_none_or(|stored| steady.outdates(stored)) && admit().is_ok() {
            batch.record(&Record::Clock(steady.state))?;
            self.expiry_clock.lock().stored = Some(steady);
        }
        Ok(())
    }

    /// Returns the time by which values may be removed; `None` without the clocks of a majority.
    pub(super) fn confirmed_time_ms(&self) -> Option<u64> {
        if planted::active(Bug::ExpiryTrustsClock) {
            return Some(self.env.clock.wall_ms());
        }
        let is_only_node = self.is_only_node();
        let (steady, majority) = self.read_clocks();
        let majority_ms = *majority?.start();
        Some(if is_only_node { majority_ms.min(steady?.state.steady_ms) } else { majority_ms })
    }

    /// Returns a time that has certainly passed. It is also known offline.
    pub(super) fn certain_time_ms(&self) -> u64 {
        let steady_ms = || self.read_clocks().0.map_or(0, |steady| steady.state.steady_ms);
        self.confirmed_time_ms().unwrap_or_else(steady_ms)
    }

    fn expiry_time_ms(&self) -> u64 {
        let (steady, majority) = self.read_clocks();
        let steady_ms = steady.map_or(0, |steady| steady.state.steady_ms);
        self.time_ms().max(steady_ms).max(majority.map_or(0, |times| *times.start()))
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
        let earliest = |age_max| self.peer_times(age_max).0.into_iter().min();
        let compared_ms = earliest(CLOCK_SAMPLE_KEPT).or_else(|| earliest(Duration::MAX));
        let now_ms = self.expiry_time_ms();
        let start_ms = compared_ms.or_else(|| self.oldest_ack_ms(head)).unwrap_or(0).max(now_ms);
        // Until the first comparison, the steady time lacks the downtime, and cannot replace a wrong clock.
        let lacks_downtime = compared_ms.is_none() && !self.is_only_node();
        let behind_ms =
            start_ms.saturating_sub(if lacks_downtime { self.time_ms() } else { now_ms });
        match ttl.left_ms {
            // Either side may be wrong, so the key would expire far too early or far too late.
            Some(ms) if behind_ms > ms / 2 + MAX_DRIFT_MS => {
                Err(WriteError::ClockBehind { behind_ms })
            }
            Some(_) => Ok(start_ms),
            None => Ok(now_ms),
        }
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

    /// Returns whether the cluster has no other clock than that of this node.
    pub fn is_only_node(&self) -> bool {
        self.inner.is_only_node()
    }

    /// Returns the bounds of the time on which the clocks of a majority agree, if they do. At the only node of a
    /// cluster, the wall clock must agree with the steady time plus the downtimes.
    pub fn agreed_time_ms(&self) -> Option<RangeInclusive<u64>> {
        let is_only_node = self.is_only_node();
        let (steady, majority) = self.inner.read_clocks();
        if !is_only_node {
            return majority.filter(|times| is_within(times, AGREED_CLOCKS_SPREAD_MS));
        }
        let state = steady?.state;
        let times =
            state.wall_ms.min(state.with_downtime_ms)..=state.wall_ms.max(state.with_downtime_ms);
        is_within(&times, SWITCH_CLOCK_STEP_MAX_MS).then_some(times)
    }

    /// Returns whether reads hide a value whose deadline may not have passed. Blocks.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub fn hides_unconfirmed(&self) -> Result<bool, ReadError> {
        let (certain_ms, used_ms) = (self.inner.certain_time_ms(), self.expiry_time_ms());
        let (keys, _) = self.keys_expiring(certain_ms, used_ms.max(certain_ms), None, 1)?;
        Ok(!keys.is_empty())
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
