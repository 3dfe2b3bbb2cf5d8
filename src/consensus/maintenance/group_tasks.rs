//! The maintenance state of one group, and the decision about its next step.
//!
//! Promises: the decision depends only on the observed facts and the clock, so that tests can run
//! it against any schedule. Nothing here is needed after a crash: everything is read again from the
//! replicated state (leases, deleted namespaces, ownership) or only delays maintenance (samples).
//! There is one proposal at a time, and its effect is read from the state before the next one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::entry_age::EntryAges;
use super::expiry_window::ExpiryWindow;
use super::lease_deadlines::{LeaseDeadlines, SharedLeaseDeadlines};
use super::lease_timer::LeaseTimer;
use super::ttl_sweep::{StepResult, TtlPage, TtlSweep};
use crate::maintenance::limits::{
    IDEMPOTENCY_KEEP, IDEMPOTENCY_TRIM_TICK, LEASE_RECORD_MIN, LEASES_OVERTAKING_MAX,
    MAINTENANCE_PURGE_ROWS_MAX, SAMPLE_TICK, TTL_INDEX_DUE, TTL_INDEX_MAX, TTL_INDEX_TICK,
    TTL_LAG_MAX_MS, TTL_UNINDEXED_MAX,
};
use tetrarch_model::ttl_index::{IndexTtls, TtlEntry, TtlSummary};
use tetrarch_model::{
    ClockReading, ClockRecord, GroupId, LeaseEvent, LeaseId, LeaseState, Maintenance,
    MaintenanceReply, NamespaceId, Ownership, SlotRange, StoredClock,
};
use tetrarch_placement::Catalog;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Clock, CollectBTree, Instant};

/// The state of a replica that the decision reads.
pub trait ReplicaFacts {
    /// Returns the group.
    fn group(&self) -> GroupId;
    /// Returns the term in which this replica leads, if it does.
    fn led_term(&self) -> Option<u64>;
    /// Returns the index of the last applied entry.
    fn applied(&self) -> Option<u64>;
    /// Returns all leases.
    fn leases(&self) -> Vec<LeaseState>;
    /// Returns the leases that changed since the last call; `None` when all leases must be read.
    fn lease_changes(&self) -> Option<Vec<LeaseEvent>>;
    /// Returns the newest reading of the lease clock; `None` when the rows cannot be read.
    fn clock_reading(&self) -> Option<ClockReading>;
    /// Returns the lease clock with its marks; `None` when the rows cannot be read.
    fn stored_clock(&self) -> Option<StoredClock>;
    /// Returns the summary of the TTL index; `None` when the rows cannot be read.
    fn ttl_summary(&self) -> Option<TtlSummary>;
    /// Returns the slots that the group owns, and the minimum epoch of requests that it accepts.
    fn ownership(&self) -> Option<Ownership>;
    /// Returns whether the lease log has begun.
    fn has_lease_log(&self) -> bool;
    /// Returns the log index of the oldest idempotency record.
    fn oldest_idempotency_record(&self) -> Option<u64>;
}

/// A maintenance step of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MaintenanceStep {
    /// Raises the group's minimum epoch.
    RaiseEpoch {
        /// The slots that the group owns already.
        ranges: Vec<SlotRange>,
        /// The epoch of the newest deletion of a namespace.
        epoch: u64,
    },
    /// Expires leases, and removes old idempotency records and rows of deleted namespaces.
    Maintain(Maintenance),
    /// Begins the lease log of a group whose leases are from before an upgrade, or from its parents.
    StartLeaseLog,
}

/// What a group does for the deleted namespaces.
enum DeletionStep {
    None,
    /// It raises its minimum epoch, so that no row is added.
    Fence(MaintenanceStep),
    Purge(NamespaceId),
}

/// The state of the newest step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StepState {
    InFlight,
    Done,
    Failed,
}

/// The maintenance state of one group.
#[derive(Debug)]
pub struct GroupMaintenance {
    timer: LeaseTimer,
    term: Option<u64>,
    deadlines: SharedLeaseDeadlines,
    sweep: TtlSweep,
    /// Whether the next step has the keys of the TTL index before the leases. They take turns while steps are full.
    has_keys_first: bool,
    /// The earliest deadline of the keys that the record in flight indexes.
    indexing: Option<u64>,
    /// Whether the last record had keys to index and has failed, as on a full disk. The next one then has none.
    has_indexing_failed: bool,
    /// Whether the lease log is known to have begun.
    has_lease_log: bool,
    expired_remote: BTreeSet<LeaseId>,
    own_window: ExpiryWindow<(LeaseId, u64)>,
    remote_window: ExpiryWindow<LeaseId>,
    entry_ages: EntryAges,
    sampled: Option<Instant>,
    idempotency_trimmed: Option<Instant>,
    history_trimmed: u64,
    /// Whether the replica lagged at the last sample.
    pub(super) was_behind: bool,
    purged: BTreeSet<NamespaceId>,
    step: StepState,
    checking: bool,
}

impl GroupMaintenance {
    /// Creates the state of a group that was not observed yet. Other tasks read the deadlines that
    /// are written here.
    pub fn new(now: Instant, deadlines: SharedLeaseDeadlines) -> Self {
        Self {
            timer: LeaseTimer::new(now),
            term: None,
            deadlines,
            sweep: TtlSweep::default(),
            has_keys_first: false,
            indexing: None,
            has_indexing_failed: false,
            has_lease_log: false,
            expired_remote: BTreeSet::new(),
            own_window: ExpiryWindow::new(),
            remote_window: ExpiryWindow::new(),
            entry_ages: EntryAges::default(),
            sampled: None,
            idempotency_trimmed: None,
            history_trimmed: 0,
            was_behind: false,
            purged: BTreeSet::new(),
            step: StepState::Done,
            checking: false,
        }
    }

    /// Reads the state of the replica. The clock is read last: a lease that was renewed while the
    /// facts were read must not count as renewed earlier.
    pub fn observe(&mut self, facts: &dyn ReplicaFacts, clock: &dyn Clock) {
        let term = facts.led_term();
        let changes = facts.lease_changes();
        self.timer.read(facts);
        let is_new = term.is_some() && (term != self.term || self.timer.is_outdated());
        let stored = is_new.then(|| facts.stored_clock().unwrap_or_default());
        let all = (term.is_some() && (is_new || changes.is_none())).then(|| facts.leases());
        let now = clock.now();
        self.timer.update(now);
        self.sample(facts, clock, now);
        self.term = term;
        let mut deadlines = self.deadlines.lock();
        if term.is_none() {
            *deadlines =
                LeaseDeadlines::of_follower(self.timer.estimate(), self.timer.reading_index());
            self.sweep = TtlSweep::default();
            self.expired_remote.clear();
            return;
        }
        // The long interval of an idle driver looks like a stall.
        if deadlines.is_empty() && !self.has_indexed_keys() {
            self.timer.end_delay();
        }
        match (stored, all, changes) {
            (Some(stored), Some(all), _) => {
                self.expired_remote.clear();
                self.sweep.rewind(TtlEntry::default());
                self.timer.start(&stored, &all);
                deadlines.reset(self.timer.time(), all, stored.marks);
            }
            (None, Some(all), _) => deadlines.replace(self.timer.time(), all),
            (_, None, changes) => {
                for event in changes.into_iter().flatten() {
                    deadlines.record(self.timer.time(), event);
                }
            }
        }
        deadlines.set_now(self.timer.time());
        deadlines.set_reading_index(self.timer.reading_index());
        let remote = deadlines.remote();
        self.expired_remote.retain(|id| remote.contains(id));
    }

    fn sample(&mut self, facts: &dyn ReplicaFacts, clock: &dyn Clock, now: Instant) {
        if self.sampled.is_some_and(|last| now.since(last) < SAMPLE_TICK) {
            return;
        }
        self.sampled = Some(now);
        if let Some(applied) = facts.applied() {
            // Read after the index: an entry must not count as older than it is.
            self.entry_ages.record(clock.now(), applied);
        }
    }

    /// Returns the next step of the group, if this node leads it and no step is in flight.
    pub fn next_step(
        &mut self,
        facts: &dyn ReplicaFacts,
        catalog: &Catalog,
        now: Instant,
    ) -> Option<MaintenanceStep> {
        self.purged.retain(|namespace| catalog.deleted_namespaces.contains_key(namespace));
        if self.term.is_none() || self.step == StepState::InFlight {
            return None;
        }
        if self.lacks_lease_log(facts) {
            return Some(MaintenanceStep::StartLeaseLog);
        }
        let purge = match self.next_deletion_step(facts, catalog) {
            DeletionStep::Fence(step) => return Some(step),
            DeletionStep::Purge(namespace) => Some(namespace),
            DeletionStep::None => None,
        };
        let maintenance = Maintenance {
            expired_leases: self.take_expired(),
            remote_expired: self.remote_window.choose(self.expired_remote.iter().copied()),
            idempotency_up_to: self.idempotency_trim_index(facts, now),
            purge: purge.map(|namespace| (namespace, MAINTENANCE_PURGE_ROWS_MAX)),
        };
        (maintenance != Maintenance::default()).then_some(MaintenanceStep::Maintain(maintenance))
    }

    /// Returns the expired leases and keys for a step. Neither waits for a backlog of the other, or of older ones.
    fn take_expired(&mut self) -> Vec<(LeaseId, u64)> {
        let (deadlines, time) = (self.deadlines.lock(), self.timer.expiry_time());
        let oldest = self.own_window.choose(deadlines.expired(time));
        let newest = deadlines.expired(time).rev().take(LEASES_OVERTAKING_MAX);
        let mut leases: Vec<_> = newest.take_while(|lease| Some(lease) != oldest.last()).collect();
        leases.extend(oldest);
        if !self.timer.is_current() {
            return leases;
        }
        let keys = self.sweep.take_expired(self.timer.expiry_ms());
        if self.has_keys_first { [keys, leases].concat() } else { [leases, keys].concat() }
    }

    /// Returns what the group does next for the deleted namespaces.
    fn next_deletion_step(&mut self, facts: &dyn ReplicaFacts, catalog: &Catalog) -> DeletionStep {
        // A home has no rows of other namespaces, so their deletion need not wake it.
        let home = catalog.home_of_group(facts.group());
        let deletion_epoch = match home {
            Some(home) => catalog.deleted_namespaces.get(&home.namespace).copied().unwrap_or(0),
            None => catalog.last_deletion_epoch(),
        };
        if deletion_epoch == 0 {
            return DeletionStep::None;
        }
        // A group that owns no slots yet receives the epoch with its first command.
        let Some(Ownership { ranges, epoch }) = facts.ownership() else {
            return DeletionStep::None;
        };
        if epoch < deletion_epoch {
            return DeletionStep::Fence(MaintenanceStep::RaiseEpoch {
                ranges,
                epoch: deletion_epoch,
            });
        }
        if let Some(home) = home {
            // Its rows are deleted with the group.
            self.purged.insert(home.namespace);
            return DeletionStep::None;
        }
        // The system group holds no rows of namespaces.
        if facts.group() == GroupId::SYSTEM || planted::active(Bug::DeletedNamespaceKept) {
            return DeletionStep::None;
        }
        let may_have_rows =
            |id: &NamespaceId| !self.purged.contains(id) && catalog.home_of(*id).is_none();
        let next = catalog.deleted_namespaces.keys().copied().find(may_have_rows);
        next.map_or(DeletionStep::None, DeletionStep::Purge)
    }

    /// Returns whether the group has leases whose changes are not recorded yet.
    fn lacks_lease_log(&mut self, facts: &dyn ReplicaFacts) -> bool {
        if self.has_lease_log || self.leases() == 0 {
            return false;
        }
        self.has_lease_log = facts.has_lease_log();
        !self.has_lease_log
    }

    /// Returns the index up to which idempotency records are removed; 0 when there is nothing to
    /// remove.
    fn idempotency_trim_index(&mut self, facts: &dyn ReplicaFacts, now: Instant) -> u64 {
        if self.idempotency_trimmed.is_some_and(|last| now.since(last) < IDEMPOTENCY_TRIM_TICK) {
            return 0;
        }
        self.idempotency_trimmed = Some(now);
        let Some(oldest) = facts.oldest_idempotency_record() else { return 0 };
        self.entry_ages
            .last_index_older_than(now, IDEMPOTENCY_KEEP)
            .filter(|up_to| *up_to >= oldest)
            .unwrap_or(0)
    }

    /// Records that a step was proposed; the next one waits until it has finished.
    pub fn step_started(&mut self) {
        self.step = StepState::InFlight;
    }

    /// Records that the step has finished; `reply` is `None` when its effect is not known.
    pub fn step_finished(&mut self, step: &MaintenanceStep, reply: Option<MaintenanceReply>) {
        self.step = if reply.is_some() { StepState::Done } else { StepState::Failed };
        if let MaintenanceStep::Maintain(asked) = step {
            let result = match reply {
                Some(reply) if reply.expired == asked.expired_leases.len() as u64 => {
                    StepResult::AllExpired
                }
                Some(reply) if !reply.more => StepResult::SomeLeft,
                _ => StepResult::Unfinished,
            };
            self.sweep.step_finished(self.timer.expiry_ms(), result);
            self.has_keys_first = result == StepResult::Unfinished && !self.has_keys_first;
        }
        let Some(reply) = reply else { return };
        if reply.more {
            // The removal of idempotency records continues at once.
            self.idempotency_trimmed = None;
        }
        // This holds for a reply from any leader: the step was applied after the minimum epoch was
        // raised, so no row can reappear.
        if let MaintenanceStep::Maintain(Maintenance { purge: Some((namespace, _)), .. }) = step
            && reply.purged_all
        {
            self.purged.insert(*namespace);
        }
    }

    /// Returns the record of the lease clock that is due, with the keys to index, if this node leads the group. The
    /// next one waits for [`Self::record_finished`].
    pub fn next_record(&mut self) -> Option<IndexTtls> {
        self.term?;
        let deadlines = self.deadlines.lock();
        let keys =
            if self.has_indexing_failed { 0 } else { deadlines.unindexed().min(TTL_INDEX_MAX) };
        let interval_max = match keys {
            0 if !self.has_indexing_failed => Duration::MAX,
            0 => LEASE_RECORD_MIN,
            1..TTL_INDEX_DUE => TTL_INDEX_TICK,
            _ => Duration::ZERO,
        };
        let record = self.timer.next_record(&deadlines, interval_max)?;
        let (starts, deadlines_ms): (_, Vec<u64>) = deadlines.starts().take(keys).unzip();
        self.indexing = deadlines_ms.into_iter().min();
        Some(IndexTtls { record, starts })
    }

    /// Returns a range of the TTL index to read, if this node leads the group. At most two wait for
    /// [`Self::ttl_read_finished`].
    pub fn next_ttl_read(&mut self) -> Option<Range<TtlEntry>> {
        self.term.filter(|_| self.has_indexed_keys())?;
        self.sweep.next_read(self.timer.expiry_ms())
    }

    /// Takes the result of a read of the TTL index; `None` if it has failed.
    pub fn ttl_read_finished(&mut self, range: &Range<TtlEntry>, page: Option<TtlPage>) {
        self.sweep.read_finished(range, page);
    }

    /// Returns how far this leader is behind with the expiry of keys.
    pub fn expiry_lag_ms(&self) -> u64 {
        if self.has_indexed_keys() { self.sweep.lag_ms() } else { 0 }
    }

    /// Returns whether keys with a TTL are written faster than this leader indexes or expires them.
    pub fn is_behind(&self) -> bool {
        let has_backlog = self.deadlines.lock().unindexed() > TTL_UNINDEXED_MAX;
        has_backlog || self.expiry_lag_ms() > TTL_LAG_MAX_MS
    }

    /// Returns whether the last step has failed, so that the next one must wait for the next tick.
    pub fn has_step_failed(&self) -> bool {
        self.step == StepState::Failed
    }

    /// Returns whether the TTL index has keys.
    pub fn has_indexed_keys(&self) -> bool {
        self.timer.indexed_keys() > 0
    }

    /// Notes that the proposal of a record has finished; `index` is `None` when its effect is not
    /// known.
    pub fn record_finished(
        &mut self,
        facts: &dyn ReplicaFacts,
        record: &ClockRecord,
        index: Option<u64>,
    ) {
        self.has_indexing_failed = self.indexing.is_some() && index.is_none();
        if let Some(deadline_ms) = self.indexing.take() {
            self.sweep.rewind(TtlEntry::first_at(deadline_ms));
        }
        if self.timer.finish(facts, record, index) {
            self.deadlines.lock().note_stored(record);
        }
    }

    /// Returns the remote leases for which the owner groups must be asked, unless such a request is
    /// in flight.
    pub fn leases_to_check(&mut self) -> Option<Vec<LeaseId>> {
        let deadlines = self.deadlines.lock();
        let remote = deadlines.remote();
        if self.term.is_none() || self.checking || remote.is_empty() {
            return None;
        }
        self.checking = true;
        Some(remote.iter().copied().collect())
    }

    /// Records the remote leases that their owner groups no longer know, which is final.
    pub fn remove_expired_remote(&mut self, expired: Vec<LeaseId>) {
        self.checking = false;
        let deadlines = self.deadlines.lock();
        let remote = deadlines.remote();
        self.expired_remote.extend(expired.into_iter().filter(|id| remote.contains(id)));
    }

    /// Returns the deleted namespaces of which the group holds no data any more, for good.
    pub fn purged_namespaces(&self) -> &BTreeSet<NamespaceId> {
        &self.purged
    }

    /// Returns the newest index whose history is older than any namespace retains, if it has
    /// changed. It is at most the index after which a long reader holds the changes.
    pub fn history_trim_index(
        &mut self,
        catalog: &Catalog,
        held: Option<u64>,
        now: Instant,
    ) -> Option<u64> {
        let retention = catalog.longest_history();
        let grace = Duration::from_millis(tetrarch_storage::limits::HISTORY_CURSOR_GRACE_MS);
        self.entry_ages.trim(now, (retention + grace).max(IDEMPOTENCY_KEEP));
        let floor = self.entry_ages.last_index_older_than(now, retention);
        let floor = floor.map(|floor| floor.min(held.unwrap_or(floor)));
        let floor = floor.filter(|floor| *floor > self.history_trimmed)?;
        self.history_trimmed = floor;
        Some(floor)
    }

    /// Returns for each time in milliseconds the newest index up to which all entries are that old.
    pub fn older_than(&self, times_ms: &BTreeSet<u64>, now: Instant) -> BTreeMap<u64, u64> {
        let older = |ms: &u64| {
            Some((*ms, self.entry_ages.last_index_older_than(now, Duration::from_millis(*ms))?))
        };
        times_ms.iter().map_while(older).collect_btree()
    }

    /// Returns how many leases this node maintains for the group.
    pub fn leases(&self) -> usize {
        let indexed = self.term.map_or(0, |_| self.timer.indexed_keys());
        self.deadlines.lock().len().saturating_add(usize::try_from(indexed).unwrap_or(usize::MAX))
    }

    /// Returns whether this is the state of the replica with these deadlines, and not of an earlier
    /// replica.
    pub fn is_of(&self, deadlines: &SharedLeaseDeadlines) -> bool {
        Arc::ptr_eq(&self.deadlines, deadlines)
    }
}

#[cfg(test)]
mod tests;
