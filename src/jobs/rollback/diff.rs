//! Computes the writes of a rollback, by comparing the earlier state with the snapshot of the present.
//!
//! Both states are scanned in key order and joined (a merge join). A transaction that was committed in the earlier
//! state may have applied its writes in some group only afterwards. For these *late* keys, the earlier value comes from
//! the change history instead of the scan.
//!
//! ```text
//! earlier   a=1    b=2       -          d=4
//! present   a=1    b=9       c=3        -
//! write     none   put b=2   delete c   put d=4
//! ```
//!
//! One request (a *step*) compares keys until it has enough changes or bytes, or half of its time is over. It returns a
//! cursor with the next key.
//!
//! Invariants: a key with its earlier value, content type and deadline is no change, so a second rollback to the same
//! time finds only what the first has left. Each step compares at least one key, so a rollback always makes progress.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;

use super::cursor::{Cursor, Plan, Target, gone, invalid};
use super::expiry::{Leases, PendingTtl};
use super::limits::{
    ROLLBACK_LATE_BYTES_MAX, ROLLBACK_READ_BYTES, ROLLBACK_SCAN_BYTES, ROLLBACK_STEP_BYTES,
};
use super::{Rollback, RollbackChange, RollbackKeys, RollbackStatus, RollbackStep};
use tetrarch_model::{GroupId, KeyExpiry, Row, WriteOp, data_key, split_data_key};
use tetrarch_runtime::Instant;
use tetrarch_service::causal_cut::lineage::SlotOwners;
use tetrarch_service::cluster_time::known_time_ms;
use tetrarch_service::cursor::SnapshotPosition;
use tetrarch_service::history::deadlines::{Deadlines, Expiry};
use tetrarch_service::history::limits::DEADLINES_PER_QUERY_MAX;
use tetrarch_service::limits::{BATCH_PORTION, TXN_BYTES_MAX};
use tetrarch_service::memory::Reservation;
use tetrarch_service::replica_read::ttl_states::TtlVersion;
use tetrarch_service::replica_read::{ChangesQuery, RowFields};
use tetrarch_service::scan::item;
use tetrarch_service::scan::merge::{MergePlan, MergeScan, ScanStart};
use tetrarch_service::{
    EntityTag, ErrorCode, ErrorKind, Item, KeyRange, ServiceError, Session, internal,
};
use tetrarch_storage::state::Change;

/// A row with the group that its ETag names.
type TaggedRow = (Row, GroupId);

/// The rows of one view, in order.
struct Rows<'a> {
    rollback: Rollback<'a>,
    merge: MergeScan,
    queue: VecDeque<(Bytes, TaggedRow)>,
}

impl<'a> Rows<'a> {
    fn new(rollback: Rollback<'a>, mut view: SnapshotPosition, range: &KeyRange) -> Self {
        // A parent refuses views from its seal on. The seal changes no key.
        for (group, index) in &mut view {
            if let Some((_, seal)) = rollback.catalog.retired(*group) {
                *index = seal.saturating_sub(1).min(*index);
            }
        }
        let (from, to) = range.row_bounds(rollback.namespace.id);
        let (fields, hint) = (RowFields::Rows, BATCH_PORTION);
        let plan =
            MergePlan { from, to, reverse: false, fields, grouping: None, views: true, hint };
        let reader = Arc::clone(&rollback.service.query_context.reader);
        let mut merge = MergeScan::new(reader, plan, ScanStart::View(view));
        merge.fit_into(ROLLBACK_SCAN_BYTES, ROLLBACK_READ_BYTES);
        Self { rollback, merge, queue: VecDeque::new() }
    }

    /// Returns the next key without taking it.
    async fn peek(&mut self) -> Result<Option<Bytes>, ServiceError> {
        if self.queue.is_empty() {
            let Rollback { service, namespace, context, .. } = self.rollback;
            let taken = self.merge.take(BATCH_PORTION, ROLLBACK_READ_BYTES, context.deadline);
            let taken =
                taken.boxed().await.map_err(|error| service.query_context.view_error(error))?;
            let epoch = self.merge.epoch();
            if !service.query_context.is_current(namespace, epoch, context.deadline).await? {
                return Err(gone("the namespace was replaced, or its history was turned off"));
            }
            for merged in taken {
                let source = merged.group;
                let Item::Key { key, group, row: Some(row), .. } = item(merged, namespace.tags)?
                else {
                    return Err(internal(source, "a scan found a key without its row"));
                };
                self.queue.push_back((key, (row, group)));
            }
        }
        Ok(self.queue.front().map(|(key, _)| key.clone()))
    }

    /// Takes the row that [`Self::peek`] has found, if it has this key.
    fn take(&mut self, key: &Bytes) -> Option<TaggedRow> {
        self.queue.front().filter(|(first, _)| first == key)?;
        self.queue.pop_front().map(|(_, row)| row)
    }
}

/// The comparison of one step.
struct Diff<'a> {
    rollback: Rollback<'a>,
    plan: &'a Plan,
    /// The keys of transactions that the earlier state has committed and not yet applied, each with the entry that
    /// applies its write.
    late: BTreeMap<Bytes, (GroupId, u64)>,
    leases: Leases,
    changes: Vec<RollbackChange>,
    /// The changes that still lack their TTL, in order.
    pending: Vec<PendingTtl>,
    bytes: usize,
}

impl Rollback<'_> {
    /// Compares the next keys, and decides whether to write them now.
    pub(super) async fn step(
        &self,
        cursor: Cursor,
        memory: Reservation,
    ) -> Result<RollbackStep, ServiceError> {
        let (Cursor { plan, edge, deferred }, compared_at) =
            (cursor, self.service.env().clock.now());
        let earlier = deferred.as_ref().map(|it| it.keys.clone()).unwrap_or_default();
        let mut diff = Diff {
            rollback: *self,
            plan: &plan,
            late: self.late_keys(&plan.target).boxed().await?,
            leases: Leases::default(),
            changes: Vec::new(),
            pending: Vec::new(),
            bytes: 0,
        };
        let edge = match (self.keys, &plan.target) {
            (RollbackKeys::Prefix(prefix), Target::Cut(cut)) => {
                let rest = KeyRange::new(prefix, &edge, None);
                let edge =
                    diff.add_range(&cut.view, &rest, BATCH_PORTION - earlier.len()).boxed().await?;
                diff.add_ttls().boxed().await?.or(edge)
            }
            (RollbackKeys::Prefix(_), _) => return Err(invalid("it belongs to one key")),
            (RollbackKeys::Key(key), _) => {
                diff.add_key(key).boxed().await?;
                None
            }
        };
        let deferred = deferred.and_then(|it| it.with(&diff.changes));
        let is_atomic = if deferred.is_some() && edge.is_some() {
            diff.changes.retain(|change| !change.is_planned());
            None
        } else {
            diff.add_deferred(&earlier).boxed().await?;
            Some(deferred.is_some())
        };
        let changes = diff.changes;
        Ok(RollbackStep {
            changes,
            is_atomic,
            start: Cursor::start(plan.clone()).encode(),
            next: edge.map(|edge| Cursor { plan: plan.clone(), edge, deferred }.encode()),
            seen: Session::default(),
            quota_left: self.quota_left(),
            memory,
            compared_at,
            plan: plan.clone(),
        })
    }

    /// Returns by how many bytes the namespace may still grow, as far as this node knows.
    fn quota_left(&self) -> Option<u64> {
        self.service.coordinator.usage.bytes_left(self.catalog, self.namespace.id)
    }

    async fn late_keys(
        &self,
        target: &Target,
    ) -> Result<BTreeMap<Bytes, (GroupId, u64)>, ServiceError> {
        let (mut keys, mut bytes) = (BTreeMap::new(), 0);
        let Target::Cut(cut) = target else { return Ok(keys) };
        let range = self.keys.range();
        for (group, index) in &cut.late {
            for change in self.entry(*group, *index, &range).await? {
                if let Some((_, key)) =
                    split_data_key(&change.key).filter(|_| !change.is_control_record())
                {
                    bytes += key.len() + size_of::<(Bytes, GroupId, u64)>();
                    keys.insert(Bytes::copy_from_slice(key), (*group, *index));
                }
            }
            if bytes > ROLLBACK_LATE_BYTES_MAX {
                let reason = "too many transactions were unfinished at that time: choose another time, or a longer \
                              prefix";
                let reason = reason.to_owned();
                return Err(ErrorKind::Rejected { code: ErrorCode::Refused, reason }.into());
            }
        }
        Ok(keys)
    }

    /// Returns the changes of one log entry within a range.
    async fn entry(
        &self,
        group: GroupId,
        index: u64,
        range: &KeyRange,
    ) -> Result<Vec<Change>, ServiceError> {
        let ((from, to), after) = (range.row_bounds(self.namespace.id), index.saturating_sub(1));
        let query = ChangesQuery { after, from, to, bytes_max: 1, at_least: index, wait_ms: 0 };
        let reader = &self.service.query_context;
        let found = reader.read_held_changes(group, query, self.context.deadline).await;
        let mut found = found.map_err(|error| reader.view_error(error))?;
        if found.upto < index {
            let reason = format!("the replica of group {group} has not sent entry {index}");
            return Err(ErrorKind::Unavailable { reason }.into());
        }
        found.changes.retain(|change| change.index == index);
        Ok(found.changes)
    }

    /// Returns the instant at which half of the remaining time is over.
    fn half_time(&self) -> Instant {
        let now = self.service.env().clock.now();
        now + self.context.deadline.since(now) / 2
    }

    /// Returns the group of a view that has a key, with its index.
    fn owner(&self, view: &SnapshotPosition, key: &[u8]) -> Result<(GroupId, u64), ServiceError> {
        let groups: Vec<GroupId> = view.keys().copied().collect();
        let group = SlotOwners::of(self.catalog, &groups).group(self.namespace.tags.slot(key));
        let owner = group.and_then(|group| Some((group, *view.get(&group)?)));
        owner.ok_or_else(|| gone("the groups of the namespace have changed"))
    }

    async fn row_in(
        &self,
        view: &SnapshotPosition,
        key: &Bytes,
    ) -> Result<Option<TaggedRow>, ServiceError> {
        let view = SnapshotPosition::from([self.owner(view, key)?]);
        let mut rows = Rows::new(*self, view, &KeyRange::of_key(key));
        rows.peek().await?;
        Ok(rows.take(key))
    }
}

impl Diff<'_> {
    /// Compares keys until the step is full or half of its time is over. Returns the next key, if there is one.
    async fn add_range(
        &mut self,
        view: &SnapshotPosition,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Option<Bytes>, ServiceError> {
        let rollback = self.rollback;
        let clock = &rollback.service.env().clock;
        let until = rollback.half_time();
        let mut old = Rows::new(rollback, view.clone(), range);
        let mut now = Rows::new(rollback, self.plan.now.clone(), range);
        let mut late: VecDeque<Bytes> =
            self.late.keys().filter(|key| range.contains(key)).cloned().collect();
        let mut is_full = false;
        loop {
            let heads = [old.peek().await?, now.peek().await?, late.front().cloned()];
            let key = match heads.into_iter().flatten().min() {
                Some(key) if !is_full => key,
                next => return Ok(next),
            };
            if late.front() == Some(&key) {
                late.pop_front();
            }
            self.add(&key, old.take(&key).map(|(row, _)| row), now.take(&key)).await?;
            is_full = self.changes.len() >= limit
                || self.bytes >= ROLLBACK_STEP_BYTES
                || clock.now() >= until;
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Compares the keys again that earlier steps have left unwritten.
    async fn add_deferred(&mut self, keys: &[Bytes]) -> Result<(), ServiceError> {
        let (later, bytes_max) = (self.changes.len(), self.bytes + TXN_BYTES_MAX);
        for key in keys {
            if self.bytes > bytes_max {
                return Err(invalid("its keys do not fit into a transaction"));
            }
            self.add_key(key).boxed().await?;
        }
        self.changes.rotate_left(later);
        Ok(())
    }

    async fn add_key(&mut self, key: &Bytes) -> Result<(), ServiceError> {
        let (rollback, plan) = (self.rollback, self.plan);
        let old = match &plan.target {
            Target::Key(at) => {
                let (name, context) = (&rollback.namespace.name, rollback.context);
                rollback.service.read_past(name, key, *at, true, context).boxed().await?.row
            }
            Target::Cut(cut) => rollback.row_in(&cut.view, key).await?.map(|(row, _)| row),
        };
        let now = rollback.row_in(&plan.now, key).await?;
        self.add(key, old, now).await?;
        self.add_ttls().boxed().await.map(drop)
    }

    /// Completes the pending changes, at least one. When half of the remaining time is over, it drops all changes from
    /// the next pending one on, and returns its key.
    async fn add_ttls(&mut self) -> Result<Option<Bytes>, ServiceError> {
        let (rollback, pending) = (self.rollback, std::mem::take(&mut self.pending));
        let (until, mut removed) = (rollback.half_time(), 0);
        let Rollback { service, namespace, context, .. } = rollback;
        let (query_context, view) = (&*service.query_context, &self.plan.now);
        let deadlines = Deadlines { query_context, namespace, view, until: context.deadline };
        if !pending.is_empty() && !self.plan.options.ignore_clocks {
            known_time_ms(service.env(), context.deadline).await?;
        }
        for (round, portion) in pending.chunks(DEADLINES_PER_QUERY_MAX).enumerate() {
            if round > 0
                && rollback.service.env().clock.now() >= until
                && let Some(next) = portion.first()
            {
                return Ok(self.changes.drain(next.position - removed..).next().map(|it| it.key));
            }
            let versions = portion.iter().flat_map(|it| [Some(&it.earlier), it.present.as_ref()]);
            let mut found =
                deadlines.read(&Vec::from_iter(versions.flatten().cloned())).await?.into_iter();
            let (keep_expired, now_ms) =
                (self.plan.options.keep_expired, service.env().cluster_time().ms);
            for asked in portion {
                let earlier = found.next().unwrap_or(Expiry::Unrecorded);
                let present = asked.present.as_ref().and_then(|_| found.next());
                let position = asked.position - removed;
                let change = self.changes.get_mut(position).expect("a pending change was added");
                if !asked.complete(change, earlier, present, keep_expired, now_ms) {
                    self.changes.remove(position);
                    removed += 1;
                }
            }
        }
        Ok(None)
    }

    /// Adds the change of a key, if it needs one.
    async fn add(
        &mut self,
        key: &Bytes,
        mut old: Option<Row>,
        now: Option<TaggedRow>,
    ) -> Result<(), ServiceError> {
        if let Some((group, index)) = self.late.get(key).copied() {
            let change = self.rollback.entry(group, index, &KeyRange::of_key(key)).await?.pop();
            let change = change.ok_or_else(|| internal(group, "an entry has lost a change"))?;
            let row = change.after.as_ref().map(Row::decode).transpose();
            old = row.map_err(|error| internal(group, &error.to_string()))?;
        }
        let tag = now.as_ref().map(|(row, group)| EntityTag { group: *group, at: row.write_index });
        let write = match old {
            Some(old) => self.put(key, old, now.map(|(row, _)| row)).await?,
            None => tag.map(|_| (WriteOp::Delete, RollbackStatus::Planned)),
        };
        if let Some((op, status)) = write {
            let mut change =
                RollbackChange { key: Bytes::copy_from_slice(key), tag, op, status, detail: None };
            if let Some(error) =
                change.exceeded_limit(self.rollback.limits).filter(|_| change.is_planned())
            {
                change.refuse(&error);
            }
            self.bytes += change.bytes();
            self.changes.push(change);
        }
        Ok(())
    }

    /// Returns the write that restores a row, unless the present one is as good.
    async fn put(
        &mut self,
        key: &Bytes,
        old: Row,
        now: Option<Row>,
    ) -> Result<Option<(WriteOp, RollbackStatus)>, ServiceError> {
        let held = now.as_ref().and_then(|row| row.lease);
        let equal =
            now.filter(|row| row.value == old.value && row.content_type == old.content_type);
        let is_equal = equal.is_some();
        let version = |row: &Row| TtlVersion::of(|| data_key(self.rollback.namespace.id, key), row);
        let expiry = match (old.lease, version(&old)) {
            (lease, _) if is_equal && lease == held => return Ok(None),
            (None, _) => Some(KeyExpiry::None),
            (Some(id), None) => self.leases.usable(&self.rollback, id).boxed().await?,
            (lease, _) if lease == held => Some(KeyExpiry::Keep),
            (_, Some(earlier)) => {
                let (position, present) = (self.changes.len(), equal.as_ref().and_then(version));
                self.pending.push(PendingTtl { position, earlier, is_equal, present });
                Some(KeyExpiry::None)
            }
        };
        let status = match expiry {
            None if is_equal => return Ok(None),
            None if !self.plan.options.keep_expired => RollbackStatus::Expired,
            _ => RollbackStatus::Planned,
        };
        // A copy, because the value may share its memory with a whole page.
        let (value, content_type) = (Bytes::copy_from_slice(&old.value), old.content_type);
        Ok(Some((WriteOp::Put { value, content_type, expiry: expiry.unwrap_or_default() }, status)))
    }
}
