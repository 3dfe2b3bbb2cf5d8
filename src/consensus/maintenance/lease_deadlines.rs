//! The deadlines of one group's leases, in the memory of its leader.
//!
//! The replicated state machine has no clock: it stores only the TTL of a lease and the log index of its newest
//! renewal. The leader notes when it sees each renewal applied, and keeps the leases sorted by deadline. Times are
//! those of the group's lease clock, which continues across changes of leader.
//!
//! ```text
//! 10 s   the renewal at index 5 is seen, with a TTL of 60 s   due at 70 s
//! 50 s   the same renewal is seen again                       still due at 70 s
//! 65 s   a renewal at index 8 is seen                         due at 125 s
//! ```
//!
//! A new leader computes the deadlines from the stored *lease checkpoints*, which give log indexes a time. A lease
//! without one gets its full TTL. Remote leases have no deadline here: another group owns them, and decides. The lease
//! of a single key is here only until it moves to the TTL index on disk.
//!
//! Invariants: a lease expires no earlier than its full TTL after a leader saw its newest renewal applied, and every
//! lease that is not renewed expires. The cost of a check depends on the number of changed and expired leases, not on
//! the number of all leases.
//!
//! Relies on the caller to read the time *after* the leases, because a renewal must never count as older than it is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::maintenance::lease_checkpoints::{LeaseCheckpoints, NANOS_PER_MS};
use tetrarch_model::lease_clock::stated_start_ms;
use tetrarch_model::ttl_index::TtlStart;
use tetrarch_model::{ClockReading, ClockRecord, LeaseEvent, LeaseId, LeaseState};
use tetrarch_runtime::Instant;
use tetrarch_runtime::planted::{self, Bug};

/// Deadlines that other tasks may read between the updates of the driver.
pub type SharedLeaseDeadlines = Arc<Mutex<LeaseDeadlines>>;

/// The deadlines of one group's leases.
#[derive(Debug, Default)]
pub struct LeaseDeadlines {
    granted: BTreeMap<LeaseId, LeaseDeadline>,
    /// The leases of single keys that are not in the TTL index yet.
    of_keys: BTreeMap<LeaseId, LeaseDeadline>,
    due: BTreeSet<(Instant, LeaseId)>,
    remote: BTreeSet<LeaseId>,
    marks: LeaseCheckpoints,
    /// The number of these leases with each ttl in milliseconds.
    ttls: BTreeMap<u64, usize>,
    /// The time of the newest update; `None` before the first one.
    time: Option<Instant>,
    /// The log index of the newest reading of the lease clock at that update.
    reading_index: u64,
    /// Whether this is the state of a follower, which has only an estimate of the time.
    is_of_follower: bool,
}

#[derive(Clone, Copy, Debug)]
struct LeaseDeadline {
    renewed: u64,
    ttl_ms: u64,
    due: Instant,
}

impl LeaseDeadlines {
    /// Returns the state of a follower.
    pub fn of_follower(estimate: Instant, reading_index: u64) -> Self {
        Self { time: Some(estimate), reading_index, is_of_follower: true, ..Self::default() }
    }

    /// Returns whether it is the state of a follower, as it still is right after an election.
    pub fn is_of_follower(&self) -> bool {
        self.is_of_follower
    }

    /// Computes all deadlines from the stored lease checkpoints, because this node begins to count as the leader. A
    /// lease without a checkpoint gets its full ttl from now.
    pub fn reset(&mut self, time: Instant, leases: Vec<LeaseState>, marks: BTreeMap<u64, u64>) {
        *self = Self { marks: LeaseCheckpoints::of(marks), ..Self::default() };
        for mut lease in leases {
            if planted::active(Bug::LeaseEarly) {
                lease.ttl_ms = 0;
            }
            self.record(time, LeaseEvent::Renewed(lease));
        }
    }

    /// Replaces all leases, when it is not known which of them have changed.
    pub fn replace(&mut self, time: Instant, leases: Vec<LeaseState>) {
        let there: BTreeSet<LeaseId> = leases.iter().map(|lease| lease.id).collect();
        let known = self.granted.keys().chain(self.of_keys.keys()).chain(&self.remote);
        let ended: Vec<LeaseId> = known.filter(|id| !there.contains(id)).copied().collect();
        for id in ended {
            self.record(time, LeaseEvent::Ended(id));
        }
        for lease in leases {
            self.record(time, LeaseEvent::Renewed(lease));
        }
    }

    /// Records the effect of an entry on a lease.
    pub fn record(&mut self, time: Instant, event: LeaseEvent) {
        let lease = match event {
            LeaseEvent::Ended(id) => {
                self.forget(id);
                self.remote.remove(&id);
                return;
            }
            LeaseEvent::Renewed(lease) => lease,
        };
        let id = lease.id;
        if lease.remote {
            self.forget(id);
            self.remote.insert(id);
            return;
        }
        self.remote.remove(&id);
        if self.held(id).is_some_and(|known| known.renewed == lease.renewed) {
            return;
        }
        self.forget(id);
        let LeaseState { renewed, ttl_ms, .. } = lease;
        let due = self.marks.add(renewed, time) + Duration::from_millis(ttl_ms);
        *self.ttls.entry(ttl_ms).or_default() += 1;
        self.table_of(id).insert(id, LeaseDeadline { renewed, ttl_ms, due });
        self.due.insert((due, id));
    }

    /// Sets the time of the newest update; all changes up to `time` must be recorded.
    pub fn set_now(&mut self, time: Instant) {
        self.time = Some(time);
    }

    /// Notes the newest reading of the lease clock that the update has seen.
    pub fn set_reading_index(&mut self, index: u64) {
        self.reading_index = index;
    }

    /// Returns how long a lease that this group owns still lived at the newest update. A renewal
    /// that this update did not see yet gives the lease its full ttl, which is also how its
    /// deadline will be computed. `None` before the first update.
    ///
    /// `stored` is the reading of the lease clock, read after the lease. The clock stands still without leases and
    /// without a leader, so the time here may be far ahead of a reading that the update has not seen yet.
    pub fn remaining(&self, lease: &LeaseState, stored: ClockReading) -> Option<Duration> {
        let mut time = self.time?;
        if stored.index != self.reading_index {
            time = time.min(Instant::default() + Duration::from_millis(stored.time_ms));
        }
        let held = self.held(lease.id).filter(|held| held.renewed == lease.renewed);
        let ttl = Duration::from_millis(lease.ttl_ms);
        let stated = stated_start_ms(lease.renewed)
            .map(|ms| Instant::default() + Duration::from_millis(ms) + ttl);
        Some(stated.or(held.map(|held| held.due)).map_or(ttl, |due| due.since(time).min(ttl)))
    }

    /// Returns how long a lease still lived at the newest update, if it has a deadline here.
    pub fn time_left(&self, id: LeaseId) -> Option<Duration> {
        Some(self.held(id)?.due.since(self.time?))
    }

    /// Returns the shortest ttl of the leases that this group owns, in milliseconds.
    pub fn shortest_ttl_ms(&self) -> Option<u64> {
        self.ttls.keys().next().copied()
    }

    /// Returns the lease checkpoints.
    pub fn marks(&self) -> &LeaseCheckpoints {
        &self.marks
    }

    /// Notes a record of this leader that the group has stored.
    pub fn note_stored(&mut self, record: &ClockRecord) {
        self.marks.apply(record);
    }

    /// Returns the number of keys that wait for the TTL index.
    pub fn unindexed(&self) -> usize {
        self.of_keys.len()
    }

    /// Returns the keys that wait for the TTL index, each with its deadline in milliseconds.
    pub fn starts(&self) -> impl Iterator<Item = (TtlStart, u64)> {
        self.of_keys.iter().map(|(&id, &LeaseDeadline { renewed, ttl_ms, due })| {
            let deadline_ms = due.0.div_ceil(NANOS_PER_MS);
            let start_ms = if planted::active(Bug::TtlIndexedEarly) {
                0
            } else {
                deadline_ms.saturating_sub(ttl_ms)
            };
            (TtlStart { id, renewed, start_ms }, start_ms + ttl_ms)
        })
    }

    fn held(&self, id: LeaseId) -> Option<&LeaseDeadline> {
        if id.is_own() { self.of_keys.get(&id) } else { self.granted.get(&id) }
    }

    fn table_of(&mut self, id: LeaseId) -> &mut BTreeMap<LeaseId, LeaseDeadline> {
        if id.is_own() { &mut self.of_keys } else { &mut self.granted }
    }

    fn forget(&mut self, id: LeaseId) {
        if let Some(known) = self.table_of(id).remove(&id) {
            self.due.remove(&(known.due, id));
            self.marks.remove(known.renewed);
            match self.ttls.get_mut(&known.ttl_ms) {
                Some(leases) if *leases > 1 => *leases -= 1,
                _ => drop(self.ttls.remove(&known.ttl_ms)),
            }
        }
    }

    /// Returns the expired leases, the longest overdue first, each with the renewal from which its
    /// deadline follows.
    pub fn expired(&self, time: Instant) -> impl DoubleEndedIterator<Item = (LeaseId, u64)> {
        let due = self.due.range(..=(time, LeaseId(u64::MAX)));
        due.filter_map(|(_, id)| self.held(*id).map(|held| (*id, held.renewed)))
    }

    /// Returns the leases that other groups own.
    pub fn remote(&self) -> &BTreeSet<LeaseId> {
        &self.remote
    }

    /// Returns the number of leases, including the remote ones.
    pub fn len(&self) -> usize {
        self.granted.len() + self.of_keys.len() + self.remote.len()
    }

    /// Returns whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(id: u64, ttl_ms: u64, renewed: u64) -> LeaseState {
        LeaseState { id: LeaseId(id), ttl_ms, renewed, remote: false, single_key: false }
    }

    fn lives(id: u64, ttl_ms: u64, renewed: u64) -> LeaseEvent {
        LeaseEvent::Renewed(lease(id, ttl_ms, renewed))
    }

    fn at(ms: u64) -> Instant {
        Instant::default() + Duration::from_millis(ms)
    }

    #[test]
    fn lease_time_counts_from_newest_update() {
        let mut deadlines = LeaseDeadlines::default();
        let ms = |ms| Some(Duration::from_millis(ms));
        assert_eq!(
            deadlines.remaining(&lease(1, 100, 5), ClockReading::default()),
            None,
            "no update yet"
        );
        deadlines.record(at(10), lives(1, 100, 5));
        deadlines.set_now(at(40));
        assert_eq!(deadlines.remaining(&lease(1, 100, 5), ClockReading::default()), ms(70));
        assert_eq!(
            deadlines.remaining(&lease(1, 100, 8), ClockReading::default()),
            ms(100),
            "renewed"
        );
        deadlines.set_now(at(500));
        assert_eq!(deadlines.remaining(&lease(1, 100, 5), ClockReading::default()), ms(0));
    }

    #[test]
    fn estimate_from_an_older_reading_does_not_age_a_new_key() {
        let idle = LeaseDeadlines::of_follower(at(9_000), 3);
        let indexed = lease(1, 5_000, tetrarch_model::lease_clock::renewed_at(1_000));
        let left = |index| idle.remaining(&indexed, ClockReading { index, time_ms: 1_200 });
        assert_eq!([left(3), left(8)], [Some(Duration::ZERO), Some(Duration::from_millis(4_800))]);
    }

    #[test]
    fn lease_is_due_a_ttl_after_its_newest_renewal() {
        let mut deadlines = LeaseDeadlines::default();
        let id = LeaseId(1);
        deadlines.record(at(10), lives(1, 100, 5));
        deadlines.record(at(50), lives(1, 100, 5));
        assert_eq!(Vec::from_iter(deadlines.expired(at(109))), []);
        assert_eq!(
            Vec::from_iter(deadlines.expired(at(110))),
            [(id, 5)],
            "an update without a renewal changes nothing"
        );
        deadlines.record(at(110), lives(1, 100, 8));
        assert_eq!(Vec::from_iter(deadlines.expired(at(209))), []);
        assert_eq!(Vec::from_iter(deadlines.expired(at(210))), [(id, 8)]);
        deadlines.record(at(220), LeaseEvent::Ended(id));
        assert!(deadlines.is_empty() && deadlines.due.is_empty());
    }

    #[test]
    fn new_leader_gives_leases_without_a_mark_their_full_time() {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.record(at(0), lives(1, 100, 5));
        deadlines.reset(at(90), vec![lease(1, 100, 5), lease(2, 50, 6)], BTreeMap::new());
        assert_eq!(Vec::from_iter(deadlines.expired(at(139))), []);
        assert_eq!(Vec::from_iter(deadlines.expired(at(200))), [(LeaseId(2), 6), (LeaseId(1), 5)]);
    }

    #[test]
    fn remote_lease_has_no_deadline_here() {
        let mut deadlines = LeaseDeadlines::default();
        let remote = LeaseState { remote: true, ..lease(1, 1, 1) };
        deadlines.record(at(0), LeaseEvent::Renewed(remote));
        assert_eq!(Vec::from_iter(deadlines.expired(at(9999))), []);
        assert_eq!(deadlines.remote().len(), 1);
        deadlines.replace(at(1), vec![lease(2, 5, 3)]);
        assert_eq!((deadlines.remote().len(), deadlines.len()), (0, 1));
        deadlines.replace(at(3), vec![lease(2, 5, 3)]);
        assert_eq!(
            Vec::from_iter(deadlines.expired(at(6))),
            [(LeaseId(2), 3)],
            "a second update is no renewal"
        );
    }

    #[test]
    fn leases_are_checked_only_when_they_are_due() {
        let mut deadlines = LeaseDeadlines::default();
        let leases = (0..100_000).map(|id| lease(id, 60_000 + id, 1)).collect();
        deadlines.reset(at(0), leases, BTreeMap::new());
        // A scan of all leases at each of these checks would take minutes.
        for look in 0..10_000 {
            assert_eq!(deadlines.expired(at(look)).count(), 0);
        }
        assert_eq!(deadlines.expired(at(60_255)).count(), 256);
    }
}
