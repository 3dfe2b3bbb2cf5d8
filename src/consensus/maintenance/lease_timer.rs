//! Runs the lease clock of a group at its leader, and decides when the leader records it in the log.
//!
//! TTLs are measured by this clock, since the clocks of different nodes cannot be compared. The leader records its time
//! (a *reading*) at intervals of a twentieth of the group's shortest TTL, normally between a second and a minute.
//!
//! A new leader continues from the newest reading. It adds the time since it applied that reading, but at most one
//! interval: so a failover costs a holder that could not renew at most a twentieth of its TTL, however long the
//! election takes. With a TTL of 60 s, the interval is 3 s:
//!
//! ```text
//! old leader   records 97 s, records 100 s, fails
//!              20 s pass without a leader
//! new leader   continues at 103 s, not at 120 s
//! ```
//!
//! Invariants: between two readings the clock advances no more than time passes, whichever nodes record them. A change
//! of leader sets the clock back by one interval at most, and a leader that lasts for two seconds advances it. Relies
//! on the state machine, which ignores a record that was counted from an outdated reading.

use std::time::Duration;

use super::group_tasks::ReplicaFacts;
use super::lease_deadlines::LeaseDeadlines;
use super::pause_aware_clock::PauseAwareClock;
use crate::maintenance::lease_checkpoints::NANOS_PER_MS;
use crate::maintenance::limits::{LEASE_RECORD_MAX, LEASE_RECORD_MIN, LEASE_RECORDS_PER_TTL};
use tetrarch_model::ttl_index::TtlSummary;
use tetrarch_model::{ClockReading, ClockRecord, LeaseState, StoredClock};
use tetrarch_runtime::Instant;

/// The lease clock of one replica. Only at the leader is its time that of the group.
#[derive(Debug)]
pub struct LeaseTimer {
    clock: PauseAwareClock,
    time: Instant,
    /// The applied index at which `newest` was read.
    applied: Option<u64>,
    /// The newest reading that the replica has applied.
    newest: ClockReading,
    /// The summary of the TTL index at that applied index.
    ttl_summary: TtlSummary,
    /// When `newest` was first seen; `None` until the next update of the time.
    newest_seen: Option<Instant>,
    /// The log index of the reading from which this leader counts.
    base: u64,
    /// When this leader began to count.
    started: Instant,
    /// When the interval until the next record began; `None` if a record is due at once.
    recorded: Option<Instant>,
    /// The record in flight, if this leader still counts as it did when it made the record.
    proposed: Option<ClockRecord>,
    in_flight: bool,
}

impl LeaseTimer {
    /// Creates the timer of a replica that was not observed yet.
    pub fn new(now: Instant) -> Self {
        Self {
            clock: PauseAwareClock::new(now),
            time: Instant::default(),
            applied: None,
            newest: ClockReading::default(),
            ttl_summary: TtlSummary::default(),
            newest_seen: None,
            base: 0,
            started: Instant::default(),
            recorded: None,
            proposed: None,
            in_flight: false,
        }
    }

    /// Returns the time at the newest update.
    pub fn time(&self) -> Instant {
        self.time
    }

    /// Returns the time up to which leases may expire.
    pub fn expiry_time(&self) -> Instant {
        self.clock.expiry_time()
    }

    /// Returns the time up to which leases may expire, in milliseconds.
    pub fn expiry_ms(&self) -> u64 {
        self.expiry_time().0 / NANOS_PER_MS
    }

    /// Ends the delay of expiry, since no lease has existed during a stall.
    pub fn end_delay(&mut self) {
        self.clock.set(self.time);
    }

    /// Returns what a follower takes for the time of the group.
    pub fn estimate(&self) -> Instant {
        let passed = self.newest_seen.map_or(Duration::ZERO, |seen| self.time.since(seen));
        Instant::default() + Duration::from_millis(self.newest.time_ms) + passed
    }

    /// Returns the log index of the newest reading.
    pub fn reading_index(&self) -> u64 {
        self.newest.index
    }

    /// Returns the number of keys in the TTL index.
    pub fn indexed_keys(&self) -> u64 {
        self.ttl_summary.keys()
    }

    /// Returns whether this leader counts from the newest reading, so that its time can be compared with the
    /// deadlines in the TTL index.
    pub fn is_current(&self) -> bool {
        self.newest.index == self.base
    }

    /// Reads the newest reading of the replica. The caller updates the time afterwards.
    pub fn read(&mut self, facts: &dyn ReplicaFacts) {
        let applied = facts.applied();
        if applied != self.applied
            && let Some(reading) = facts.clock_reading()
            && let Some(summary) = facts.ttl_summary()
        {
            (self.applied, self.ttl_summary) = (applied, summary);
            if reading != self.newest {
                (self.newest, self.newest_seen) = (reading, None);
            }
        }
    }

    /// Returns whether the group has a reading that this leader is not known to have recorded, so
    /// that the leader must start again from it.
    pub fn is_outdated(&self) -> bool {
        !self.in_flight && self.newest.index > self.base
    }

    /// Advances the time to `now`.
    pub fn update(&mut self, now: Instant) {
        self.time = self.clock.update(now);
        self.newest_seen.get_or_insert(self.time);
    }

    /// Continues the stored clock as its leader. It was read before the newest update.
    pub fn start(&mut self, stored: &StoredClock, leases: &[LeaseState]) {
        let seen = self.newest_seen.filter(|_| stored.reading == self.newest);
        let passed = seen.map_or(Duration::ZERO, |seen| self.time.since(seen));
        let ttls = leases.iter().filter(|lease| !lease.remote).map(|lease| lease.ttl_ms);
        let shortest = ttls.chain(self.ttl_summary.shortest_ttl_ms()).min();
        let credit = passed.min(part_of(shortest.unwrap_or(0)));
        let reading = Instant::default() + Duration::from_millis(stored.reading.time_ms);
        self.time = reading + credit;
        self.clock.set(self.time);
        (self.newest, self.newest_seen) = (stored.reading, Some(reading));
        (self.base, self.started) = (stored.reading.index, self.time);
        (self.recorded, self.proposed) = (None, None);
    }

    /// Returns the record that the leader must propose now, if one is due. `interval_max` makes it due sooner.
    pub fn next_record(
        &mut self,
        deadlines: &LeaseDeadlines,
        interval_max: Duration,
    ) -> Option<ClockRecord> {
        if self.in_flight {
            return None;
        }
        let marks = deadlines.marks();
        let shortest =
            deadlines.shortest_ttl_ms().into_iter().chain(self.ttl_summary.shortest_ttl_ms()).min();
        if let Some(recorded) = self.recorded {
            // The intervals of a new leader double, so that short terms add up too.
            let interval = part_of(shortest.unwrap_or(u64::MAX)).min(recorded.since(self.started));
            if self.time.since(recorded) < interval.max(LEASE_RECORD_MIN).min(interval_max) {
                return None;
            }
        }
        self.recorded = Some(self.time);
        let unused_checkpoints = marks.unused();
        if shortest.is_none() && unused_checkpoints.is_empty() {
            return None;
        }
        let time_ms = self.time.0 / NANOS_PER_MS;
        let record =
            ClockRecord { previous: self.base, time_ms, mark: marks.missing(), unused_checkpoints };
        (self.proposed, self.in_flight) = (Some(record.clone()), true);
        Some(record)
    }

    /// Notes that the proposal of a record has finished, with the log index at which it was applied
    /// if that is known. Returns whether the group has stored it as this leader's newest reading.
    pub fn finish(
        &mut self,
        facts: &dyn ReplicaFacts,
        record: &ClockRecord,
        index: Option<u64>,
    ) -> bool {
        self.in_flight = false;
        self.read(facts);
        let is_own = self.proposed.take().is_some_and(|proposed| proposed == *record);
        let is_stored = is_own && index == Some(self.newest.index);
        if is_stored {
            self.base = self.newest.index;
        }
        is_stored
    }
}

/// Returns the part of a ttl that may pass between two records.
fn part_of(ttl_ms: u64) -> Duration {
    (Duration::from_millis(ttl_ms) / LEASE_RECORDS_PER_TTL).min(LEASE_RECORD_MAX)
}
