//! The maintenance task of a node: checks the groups, decides and proposes, and never waits for one
//! group while another one needs something.
//!
//! Promises: per group, at most one step, one record of the lease clock, two reads of the TTL index and one request about
//! remote leases at a time. The state of a group that is no longer here is dropped. While no group has a lease, the task checks
//! once a second. Relies on: `group_tasks` for every decision.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use super::group_tasks::{GroupMaintenance, MaintenanceStep, ReplicaFacts};
use super::history_retention;
use super::limits::LATE_ENTRY_LAG;
use super::namespace_purge;
use super::remote_leases::LeaseOwner;
use super::ttl_sweep::TtlPage;
use crate::maintenance::lease_table::LeaseChanges;
use crate::maintenance::limits::{
    LEASE_CHECK_BATCH, LEASE_CHECK_TICK, MAINTENANCE_PROPOSE_MAX, MAINTENANCE_TICK, PURGE_TICK,
    SAMPLE_TICK,
};
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::state_machine::StoredRows;
use tetrarch_model::ttl_index::{IndexTtls, TtlEntry, TtlSummary};
use tetrarch_model::{
    ClockReading, ClockRecord, Command, GroupId, LeaseEvent, LeaseId, LeaseState, MaintenanceReply,
    Ownership, Reply, StoredClock,
};
use tetrarch_placement::{Catalog, SlotTable};
use tetrarch_runtime::Instant;

/// Maintains the groups of this node, for ever.
pub async fn run(groups: Arc<Groups>, owner: Arc<dyn LeaseOwner>) {
    let mut driver = MaintenanceDriver {
        groups,
        owner,
        group_states: BTreeMap::new(),
        running: FuturesUnordered::new(),
        collecting: false,
        history_times: None,
    };
    let mut tick = tokio::time::interval(MAINTENANCE_TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut schedule = TaskSchedule::default();
    let lease_notify = Arc::clone(driver.groups.lease_notify());
    let mut is_idle = false;
    loop {
        tokio::select! {
            _ = tick.tick() => {
                driver.run_all(&mut schedule);
                is_idle = driver.is_idle();
                if is_idle {
                    tick.reset_after(SAMPLE_TICK);
                }
            }
            () = lease_notify.notified(), if is_idle => {
                is_idle = false;
                tick.reset_after(MAINTENANCE_TICK);
            }
            Some(finished) = driver.running.next(), if !driver.running.is_empty() => driver.end(finished),
        }
    }
}

/// When the less frequent tasks last ran.
#[derive(Debug, Default)]
struct TaskSchedule {
    trimmed: Option<Instant>,
    checked: Option<Instant>,
    collected: Option<Instant>,
}

impl TaskSchedule {
    fn is_due(last: &mut Option<Instant>, every: std::time::Duration, now: Instant) -> bool {
        let is_due = last.is_none_or(|last| now.since(last) >= every);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

/// A task that has finished.
enum FinishedTask {
    Stepped { group: GroupId, step: MaintenanceStep, reply: Option<MaintenanceReply> },
    Recorded { group: GroupId, record: ClockRecord, index: Option<u64> },
    ReadTtls { group: GroupId, range: Range<TtlEntry>, page: Option<TtlPage> },
    Checked { group: GroupId, expired: Vec<LeaseId> },
    Collected,
}

struct MaintenanceDriver {
    groups: Arc<Groups>,
    owner: Arc<dyn LeaseOwner>,
    group_states: BTreeMap<GroupId, GroupMaintenance>,
    running: FuturesUnordered<BoxFuture<'static, FinishedTask>>,
    collecting: bool,
    /// The epoch of a catalog, and the times of its histories.
    history_times: Option<(u64, std::collections::BTreeSet<u64>)>,
}

impl MaintenanceDriver {
    /// Returns whether nothing here needs the short interval, which serves leases and the purge of
    /// deleted namespaces.
    fn is_idle(&self) -> bool {
        let has_deleted = |catalog: &Arc<Catalog>| !catalog.deleted_namespaces.is_empty();
        self.running.is_empty()
            && !self.groups.has_leases()
            && !self.group_states.values().any(GroupMaintenance::has_indexed_keys)
            && !self.groups.catalog().borrow().as_ref().is_some_and(has_deleted)
    }

    fn run_all(&mut self, schedule: &mut TaskSchedule) {
        let Some(catalog) = self.groups.catalog().borrow().clone() else { return };
        let now = self.groups.env().clock.now();
        let trim_due = TaskSchedule::is_due(&mut schedule.trimmed, SAMPLE_TICK, now);
        let check_due = TaskSchedule::is_due(&mut schedule.checked, LEASE_CHECK_TICK, now);
        let collect_due = TaskSchedule::is_due(&mut schedule.collected, PURGE_TICK, now);
        let here = self.groups.all();
        self.group_states.retain(|id, state| {
            let found = here.binary_search_by_key(id, |group| group.id());
            let found = found.ok().and_then(|at| here.get(at));
            found.is_some_and(|group| state.is_of(group.deadlines()))
        });
        for group in &here {
            self.run_group(group, &catalog);
            if trim_due {
                self.trim_history(group, &catalog);
            }
        }
        if check_due {
            self.check(&catalog);
        }
        if collect_due && !self.collecting && namespace_purge::awaited(&catalog).next().is_some() {
            self.collect_purged(catalog);
        }
        if trim_due {
            let metrics = self.groups.metrics();
            let leases: usize = self.group_states.values().map(GroupMaintenance::leases).sum();
            metrics.leases.set(i64::try_from(leases).unwrap_or(i64::MAX));
            let lag_ms = self.group_states.values().map(GroupMaintenance::expiry_lag_ms).max();
            metrics.expiry_lag.set((lag_ms.unwrap_or(0) / 1_000).cast_signed());
        }
    }

    /// Checks a group and proposes its next maintenance step.
    fn run_group(&mut self, group: &Arc<Group>, catalog: &Catalog) {
        let id = group.id();
        let clock = Arc::clone(&self.groups.env().clock);
        let state = self
            .group_states
            .entry(id)
            .or_insert_with(|| GroupMaintenance::new(clock.now(), Arc::clone(group.deadlines())));
        let facts = LocalReplica::new(&self.groups, group, catalog);
        state.observe(&facts, &*clock);
        if let Some(leases) = self.groups.leases(id) {
            leases.throttle.set_behind(state.is_behind());
        }
        if let Some(record) = state.next_record() {
            self.running.push(Box::pin(propose_record(Arc::clone(&self.groups), id, record)));
        }
        if let Some(step) = state.next_step(&facts, catalog, clock.now()) {
            state.step_started();
            let command = command_of(&step, self.groups.env().cluster_time().ms);
            self.running.push(Box::pin(propose(Arc::clone(&self.groups), id, step, command)));
        }
        while let Some(range) = state.next_ttl_read() {
            self.running.push(Box::pin(read_ttls(Arc::clone(&self.groups), id, range)));
        }
    }

    /// Checks a group at once, because a task of it has made progress.
    fn continue_group(&mut self, id: GroupId) {
        let catalog = self.groups.catalog().borrow().clone();
        if let Some((group, catalog)) = self.groups.group(id).zip(catalog) {
            self.run_group(&group, &catalog);
        }
    }

    fn end(&mut self, finished: FinishedTask) {
        match finished {
            FinishedTask::Collected => self.collecting = false,
            FinishedTask::Recorded { group: id, record, index } => {
                if let (Some(state), Some(group)) =
                    (self.group_states.get_mut(&id), self.groups.group(id))
                {
                    let facts =
                        LocalReplica { groups: &self.groups, group: &group, is_resharded: false };
                    state.record_finished(&facts, &record, index);
                }
                if index.is_some() {
                    self.continue_group(id);
                }
            }
            FinishedTask::ReadTtls { group, range, page } => {
                let has_entries = page.as_ref().is_some_and(|page| !page.entries.is_empty());
                let Some(state) = self.group_states.get_mut(&group) else { return };
                state.ttl_read_finished(&range, page);
                if has_entries && !state.has_step_failed() {
                    self.continue_group(group);
                }
            }
            FinishedTask::Checked { group, expired } => {
                if let Some(state) = self.group_states.get_mut(&group) {
                    state.remove_expired_remote(expired);
                }
            }
            FinishedTask::Stepped { group: id, step, reply } => {
                let Some(state) = self.group_states.get_mut(&id) else { return };
                state.step_finished(&step, reply);
                let Some(group) = self.groups.group(id) else { return };
                group.set_purged_namespaces(state.purged_namespaces().clone());
                if let Some(reply) = reply {
                    let metrics = self.groups.metrics();
                    metrics.lease_expirations.inc_by(reply.expired);
                    metrics.purged_rows.inc_by(reply.purged);
                    note_ttl_work(&self.groups, id, reply.expired);
                    // There may be more to expire or purge. A step without effect waits for the
                    // next round, because entries without effect must not follow each other without
                    // a pause.
                    if reply.expired > 0 || reply.purged > 0 || reply.forgotten > 0 {
                        self.continue_group(id);
                    }
                }
            }
        }
    }

    fn trim_history(&mut self, group: &Group, catalog: &Catalog) {
        let now = self.groups.env().clock.now();
        let Some(state) = self.group_states.get_mut(&group.id()) else { return };
        self.history_times.take_if(|(epoch, _)| *epoch != catalog.epoch);
        let (_, times_ms) = self
            .history_times
            .get_or_insert_with(|| (catalog.epoch, history_retention::times_ms(catalog)));
        let held = self.groups.state().oldest_hold(group.id().0);
        if let Some(floor) = state.history_trim_index(catalog, held, now) {
            let kept_ms = u64::try_from(catalog.longest_history().as_millis()).unwrap_or(u64::MAX);
            let older_than_ms = self.groups.env().cluster_time().ms.saturating_sub(kept_ms);
            self.groups.state().trim_history_older(group.id().0, floor, older_than_ms);
        }
        let lag = group.staleness().age(Some(self.groups.state().applied_index(group.id().0)), now);
        let is_behind = !group.is_leader() && lag.is_none_or(|lag| lag > LATE_ENTRY_LAG);
        if std::mem::replace(&mut state.was_behind, is_behind) || is_behind {
            self.groups.state().note_late_entries(group.id().0);
        }
        self.groups.state().expire_history(group.id().0, state.older_than(times_ms, now));
        group.set_purged_namespaces(state.purged_namespaces().clone());
    }

    /// Asks the owner groups of remote leases whether these still exist.
    fn check(&mut self, catalog: &Catalog) {
        let slots = SlotTable::of(catalog);
        for (group, state) in &mut self.group_states {
            let Some(remote) = state.leases_to_check() else { continue };
            let mut owners: BTreeMap<GroupId, Vec<LeaseId>> = BTreeMap::new();
            for id in remote {
                if let Some(owner) = slots.group_of(id.slot()) {
                    owners.entry(owner).or_default().push(id);
                }
            }
            let (group, owner) = (*group, Arc::clone(&self.owner));
            self.running.push(Box::pin(async move {
                let expired = expired_remote_leases(&*owner, owners).await;
                FinishedTask::Checked { group, expired }
            }));
        }
    }

    fn collect_purged(&mut self, catalog: Arc<Catalog>) {
        if !self.groups.group(GroupId::SYSTEM).is_some_and(|system| system.is_leader()) {
            return;
        }
        self.collecting = true;
        let groups = Arc::clone(&self.groups);
        self.running.push(Box::pin(async move {
            namespace_purge::collect_purged(groups, catalog).await;
            FinishedTask::Collected
        }));
    }
}

/// Returns the leases that their owner groups no longer know. It asks one owner group after the
/// other, since a delay of one interval does not matter here.
async fn expired_remote_leases(
    owner: &dyn LeaseOwner,
    owners: BTreeMap<GroupId, Vec<LeaseId>>,
) -> Vec<LeaseId> {
    let mut expired = Vec::new();
    for (group, ids) in owners {
        for batch in ids.chunks(LEASE_CHECK_BATCH) {
            match owner.expired(group, batch.to_vec()).await {
                Ok(missing) => expired.extend(missing),
                Err(error) => {
                    tracing::debug!(%error, "cannot check remote leases, retrying");
                    break;
                }
            }
        }
    }
    expired
}

fn command_of(step: &MaintenanceStep, now_ms: u64) -> Command {
    match step {
        MaintenanceStep::RaiseEpoch { ranges, epoch } => {
            Command::SetOwnership { ranges: ranges.clone(), epoch: *epoch }
        }
        MaintenanceStep::Maintain(work) => Command::for_maintenance(work.clone(), now_ms),
        MaintenanceStep::StartLeaseLog => Command::StartLeaseLog,
    }
}

async fn propose(
    groups: Arc<Groups>,
    group: GroupId,
    step: MaintenanceStep,
    command: Command,
) -> FinishedTask {
    let deadline = groups.env().clock.now() + MAINTENANCE_PROPOSE_MAX;
    let reply = match groups.propose(group, command.encode(), deadline).await {
        Ok(proposed) => match Reply::decode(&proposed.reply) {
            Ok(Reply::Maintenance(reply)) => Some(reply),
            Ok(_) => Some(MaintenanceReply::default()),
            Err(error) => {
                tracing::warn!(%group, %error, "cannot decode the reply to a maintenance step");
                None
            }
        },
        // Whether the command had an effect is seen in the state, which is read before the next
        // proposal.
        Err(error) => {
            tracing::debug!(%group, %error, "maintenance step failed, retrying");
            None
        }
    };
    FinishedTask::Stepped { group, step, reply }
}

fn note_ttl_work(groups: &Groups, group: GroupId, keys: u64) {
    if let Some(leases) = groups.leases(group) {
        leases.throttle.note_work(keys);
    }
}

async fn read_ttls(groups: Arc<Groups>, group: GroupId, range: Range<TtlEntry>) -> FinishedTask {
    let (reader, wanted) = (Arc::clone(&groups), range.clone());
    let page = groups.env().tasks.blocking(move || reader.ttl_page(group, &wanted)).await;
    let page = page.inspect_err(
        |error| tracing::debug!(%group, %error, "cannot read the TTL index, retrying"),
    );
    FinishedTask::ReadTtls { group, range, page: page.ok() }
}

async fn propose_record(groups: Arc<Groups>, group: GroupId, due: IndexTtls) -> FinishedTask {
    let (record, keys) = (due.record.clone(), due.starts.len() as u64);
    let command = if due.starts.is_empty() {
        Command::LeaseClock(due.record)
    } else {
        Command::IndexTtls(due)
    };
    let deadline = groups.env().clock.now() + MAINTENANCE_PROPOSE_MAX;
    let index = match groups.propose(group, command.encode(), deadline).await {
        Ok(proposed) => {
            note_ttl_work(&groups, group, keys);
            Some(proposed.index)
        }
        Err(error) => {
            tracing::debug!(%group, %error, "cannot record the lease clock, retrying");
            None
        }
    };
    FinishedTask::Recorded { group, record, index }
}

/// A replica, as input of the decisions.
struct LocalReplica<'a> {
    groups: &'a Groups,
    group: &'a Group,
    /// Whether the cluster has ever begun a resharding.
    is_resharded: bool,
}

impl<'a> LocalReplica<'a> {
    fn new(groups: &'a Groups, group: &'a Group, catalog: &Catalog) -> Self {
        Self { groups, group, is_resharded: catalog.resharding.founding_groups > 0 }
    }

    fn rows(&self) -> StoredRows<'a> {
        StoredRows { state: self.groups.state(), group: self.group.id() }
    }
}

impl ReplicaFacts for LocalReplica<'_> {
    fn group(&self) -> GroupId {
        self.group.id()
    }

    fn led_term(&self) -> Option<u64> {
        // The lease clock stands still while renewals are refused, as it does without a leader.
        if !self.groups.takes_renewals(self.group) {
            return None;
        }
        // A sealed parent and a child that is being filled must not change their rows.
        let serves = || self.rows().ownership().is_some_and(|owned| !owned.ranges.is_empty());
        self.group
            .leader_term()
            .filter(|_| !self.is_resharded || self.group() == GroupId::SYSTEM || serves())
    }

    fn applied(&self) -> Option<u64> {
        // The entries of a child count as new when it begins to serve.
        if self.is_resharded && self.group() != GroupId::SYSTEM {
            self.rows().ownership()?;
        }
        self.groups.state().applied(self.group.id().0).map(|applied| applied.index)
    }

    fn leases(&self) -> Vec<LeaseState> {
        self.groups.leases(self.group.id()).map(|table| table.all()).unwrap_or_default()
    }

    fn lease_changes(&self) -> Option<Vec<LeaseEvent>> {
        match self.groups.leases(self.group.id())?.take_changes() {
            LeaseChanges::All(_) => None,
            LeaseChanges::Some(changes) => {
                let event = |(id, lease): (_, Option<_>)| {
                    lease.map_or(LeaseEvent::Ended(id), LeaseEvent::Renewed)
                };
                Some(changes.into_iter().map(event).collect())
            }
        }
    }

    fn clock_reading(&self) -> Option<ClockReading> {
        ClockReading::read(&self.rows()).ok()
    }

    fn stored_clock(&self) -> Option<StoredClock> {
        StoredClock::read(&self.rows()).ok()
    }

    fn ttl_summary(&self) -> Option<TtlSummary> {
        TtlSummary::read(&self.rows()).ok()
    }

    fn ownership(&self) -> Option<Ownership> {
        self.rows().ownership()
    }

    fn has_lease_log(&self) -> bool {
        self.rows().has_lease_log()
    }

    fn oldest_idempotency_record(&self) -> Option<u64> {
        self.groups.oldest_idempotency_record(self.group.id()).ok().flatten()
    }
}
