//! Decides how each entry of the log is applied to rows of which some are lost.
//!
//! | the outcome of a write depends on | the write | its key |
//! |---|---|---|
//! | known rows only, as that of a plain put or delete | is applied | is known |
//! | a lost key or lock, as that of a patch or a condition | is left out | stays lost, or is uncertain |
//! | an uncertain key, or a lost lease, count, epoch or idempotency record | is applied | is uncertain |
//!
//! Promises: a row that is called known is the one that the lost cluster had.

mod deletions;
mod intents;
mod keyed_writes;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Context;
use super::doubts::Certainty::{self, Known, Lost, Uncertain};
use super::doubts::Doubts;
use super::ranges::{after, of_kind};
use super::rows::{GroupRows, invalid};
use tetrarch_model::etcd::{EtcdOp, EtcdRequest, PartitionId, Step};
use tetrarch_model::floor::{IndexOffset, etag_floor};
use tetrarch_model::{
    Action, Command, Compare, KeyExpiry, KeyOp, KeyReply, LeaseId, LeaseOp, LeaseRow, LockOp,
    Maintenance, MetadataCache, NamespaceId, NamespaceSpec, Ownership, Precondition, Reply,
    Request, RequestV2, ReturnRow, RowTest, ScopedIdempotencyKey, Txn, TxnOp, WriteOp,
    end_of_prefix, records, rows,
};
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::StorageError;

/// The replay of a group's log.
#[derive(Debug)]
pub(crate) struct Replay<'a> {
    group: GroupRows<'a>,
    context: Context<'a>,
    pub(crate) doubts: Doubts,
    /// The idempotency keys of the requests whose outcome is not known.
    unsettled: BTreeSet<(NamespaceId, Bytes)>,
    /// The highest number in an ETag, until a lost offset of the group is replaced.
    highest: Option<u64>,
    intents: intents::Intents,
    /// The partitions that have had a large deletion since the checkpoint.
    deletions: BTreeSet<PartitionId>,
    /// The namespaces in which such a deletion may have blocked any write.
    maybe_blocked: BTreeSet<NamespaceId>,
}

/// The rows that a request may change, each with what is known of the outcome.
type Targets = BTreeMap<Bytes, Certainty>;

impl<'a> Replay<'a> {
    pub(super) fn new(
        group: GroupRows<'a>,
        context: Context<'a>,
        doubts: Doubts,
        highest: u64,
    ) -> Self {
        let (unsettled, intents) = (BTreeSet::new(), intents::Intents::default());
        let (highest, deletions, maybe_blocked) = (Some(highest), BTreeSet::new(), BTreeSet::new());
        Self { group, context, doubts, unsettled, highest, intents, deletions, maybe_blocked }
    }

    /// Returns the command to apply in place of the one at an index; `None` to apply nothing.
    pub(crate) fn rewrite(
        &mut self,
        index: u64,
        bytes: Bytes,
    ) -> Result<Option<Bytes>, StorageError> {
        let command = load_as_puts(Command::decode(&bytes).map_err(invalid)?)?;
        self.follow_deletions(&command)?;
        match command {
            Command::Maintenance(ref work) | Command::TimedMaintenance(ref work, _) => {
                self.note_expiry(work)?;
            }
            Command::Settle(asked) => return self.settle(index, asked).map(Some),
            _ => {}
        }
        let Some(request) = command.request() else { return Ok(Some(bytes)) };
        let owned = self.group.decoded(rows::OWNED_KEY, Ownership::decode)?.unwrap_or_default();
        let is_sealed = owned.ranges.is_empty()
            && self.group.state.get(self.group.group.0, rows::SEAL_KEY)?.value.is_some();
        if request.epoch < owned.epoch || is_sealed || matches!(request.action, Action::Catalog(_))
        {
            return Ok(Some(bytes));
        }
        if let Action::Prepare(space, asked) = &request.action {
            self.prepare(request, asked.part.id, space, &asked.part.txn)?;
            return Ok(Some(bytes));
        }
        if let (Command::RequestV2(outer), Action::Batch(space, asked)) =
            (&command, &request.action)
        {
            self.batch(outer, space, asked)?;
            return Ok(Some(bytes));
        }
        let id = request.idempotency_key.as_ref().map(|key| (key.space, key.key.clone()));
        if id.as_ref().is_some_and(|id| self.unsettled.contains(id)) {
            // This attempt or the first one has taken effect.
            let targets = self.targets(&request.action, Lost)?;
            self.note_doubts(request.action.writes(), &targets);
            return Ok(None);
        }
        let mut cache = MetadataCache::default();
        if records::check(&mut cache, &self.group, &command).map_err(invalid)?.is_some() {
            return Ok(Some(bytes));
        }
        let admission = self.admission(request).max(self.numbering(index, &command)?);
        let mut targets = self.targets(&request.action, admission)?;
        self.check_write_keys(&command, &mut targets)?;
        self.note_doubts(request.action.writes(), &targets);
        if targets.values().any(|certainty| *certainty != Known) {
            self.unsettled.extend(id);
        }
        let Some(command) = without_lost(command, &targets) else { return Ok(None) };
        self.note_outcome(index, &command, &targets)?;
        Ok(Some(command.encode()))
    }

    /// Returns whether it is known that the group did not refuse a request for its epoch, its
    /// idempotency key or a lock.
    fn admission(&self, request: &Request) -> Certainty {
        // The lost epoch of the group is not above that of the catalog.
        let is_newest = self.context.catalog.is_some_and(|catalog| request.epoch >= catalog.epoch);
        let is_routed = is_newest || self.doubts.is_known(rows::OWNED_KEY);
        let is_new = request.idempotency_key.as_ref().is_none_or(|key| self.has_no_record(key));
        if is_routed && is_new && !self.intents.are_doubtful { Known } else { Uncertain }
    }

    fn has_no_record(&self, key: &ScopedIdempotencyKey) -> bool {
        let first = records::row_key(key, None);
        let end = end_of_prefix(&first).unwrap_or_else(|| after(&first));
        !self.doubts.touches(&(first..end)) && !self.doubts.touches(&of_kind(rows::IDEMPOTENCY))
    }

    /// Returns whether a request gets the ETags and tokens that it got in the lost cluster. If it does
    /// not, it gets higher ones.
    fn numbering(&mut self, index: u64, command: &Command) -> Result<Certainty, StorageError> {
        let Command::RequestV2(RequestV2 { floor: floor @ 1.., .. }) = command else {
            return Ok(Known);
        };
        if self.doubts.is_known(rows::OFFSET_KEY) {
            return Ok(Known);
        }
        if let Some(highest) = self.highest.take() {
            let offset = IndexOffset::above(
                self.context.number_above(highest.max(etag_floor(*floor))),
                index,
            );
            self.group.put(rows::OFFSET_KEY, Some(offset.encode()))?;
        }
        Ok(Uncertain)
    }

    /// Returns the rows that an action may change. None is more certain than `least`.
    fn targets(&self, action: &Action, least: Certainty) -> Result<Targets, StorageError> {
        let mut targets = Targets::new();
        match action {
            Action::Key(space, op) => {
                targets.insert(rows::data_key(space.id, &op.key), self.write(space, op));
            }
            Action::Many(space, ops) | Action::KeyedMany(space, ops, _) => {
                let mut rest = Known;
                for op in ops {
                    let (key, certainty) =
                        (rows::data_key(space.id, &op.key), self.write(space, op));
                    targets.insert(key.clone(), certainty.max(rest));
                    if is_linked(space, op) && (certainty != Known || !self.doubts.is_known(&key)) {
                        rest = Uncertain;
                    }
                }
            }
            Action::Txn(space, _) | Action::Prepare(space, _) | Action::Commit(space, _) => {
                let own = action.txn().map_or(Known, |(_, txn)| self.transaction(space, txn));
                let is_admitted =
                    matches!(action, Action::Txn(..)) || self.doubts.is_known(rows::ABORTS_KEY);
                let certainty = own.max(if is_admitted { Known } else { Uncertain });
                targets.extend(
                    action.writes().map(|op| (rows::data_key(space.id, &op.key), certainty)),
                );
            }
            Action::Lease(op) => {
                let id = op.id();
                let certainty = match (op, self.lease(id)) {
                    // The id of a new lease is random.
                    (LeaseOp::Grant { .. } | LeaseOp::GrantTo { .. }, Lost) => Known,
                    (_, certainty) => certainty.min(Uncertain),
                };
                targets.insert(rows::lease_key(id), certainty);
                if matches!(op, LeaseOp::Revoke { .. } | LeaseOp::RevokeCounted { .. })
                    && certainty.max(least) != Known
                {
                    targets.extend(self.dependents(id)?.into_iter().map(|key| (key, Uncertain)));
                }
            }
            Action::Lock(space, op) => {
                let (name, lease) = match op {
                    LockOp::Acquire { name, lease, .. } => {
                        (name, self.lease(*lease).max(self.quota(space)))
                    }
                    LockOp::Release { name, .. } => (name, Known),
                };
                let key = rows::lock_key(space.id, name);
                let certainty = self.doubts.of(&key).max(lease.min(Uncertain));
                targets.insert(key, certainty);
            }
            Action::Etcd(asked) => targets = self.etcd_targets(asked)?,
            Action::Catalog(_) | Action::Note(..) | Action::Load(..) | Action::Batch(..) => {}
        }
        targets.values_mut().for_each(|certainty| *certainty = least.max(*certainty));
        Ok(targets)
    }

    /// Returns the keys that a request of etcd's API may change. They are known if all of its namespace and all
    /// leases are, and after a put that depends on nothing.
    fn etcd_targets(&self, asked: &EtcdRequest) -> Result<Targets, StorageError> {
        let namespace = asked.partition.namespace;
        let (mut keys, row_key) = (Vec::new(), |key: &Bytes| rows::data_key(namespace, key));
        let mut is_plain = false;
        match &asked.op {
            EtcdOp::Put(put) => {
                is_plain =
                    put.lease == 0 && !put.keeps_value && !put.keeps_lease && asked.quota.is_none();
                keys.push(row_key(&put.key));
            }
            EtcdOp::Txn(txn) | EtcdOp::LargeTxn(txn) => {
                for step in txn.all_steps() {
                    match step {
                        Step::Put(put) => keys.push(row_key(&put.key)),
                        Step::Delete(delete) if !delete.span.is_empty() => {
                            let (from, to) = delete.span.row_bounds(namespace);
                            self.group.for_each(&(from..to), &mut |key, _row| {
                                keys.push(Bytes::copy_from_slice(&key));
                                Ok(())
                            })?;
                        }
                        Step::Delete(_) | Step::Range(_) | Step::Txn(_) => {}
                    }
                }
            }
            EtcdOp::Load(versions) => {
                keys.extend(versions.iter().map(|version| row_key(&version.key)));
            }
            EtcdOp::Grant(_) | EtcdOp::Compact { .. } | EtcdOp::Trim | EtcdOp::ContinueDeletion => {
            }
        }
        is_plain &= !self.maybe_blocked.contains(&namespace);
        let certainty = if is_plain || self.knows_etcd(namespace) { Known } else { Uncertain };
        Ok(keys.into_iter().map(|key| (key, certainty)).collect_btree())
    }

    fn knows_etcd(&self, namespace: NamespaceId) -> bool {
        let leases = of_kind(rows::LEASE);
        !self.doubts.inexact.contains(&namespace)
            && !self.doubts.touches(&leases)
            && self.doubts.marks.range(leases).next().is_none()
    }

    fn lease(&self, id: LeaseId) -> Certainty {
        let is_local = self.context.slots(self.group).iter().any(|slots| slots.contains(id.slot()));
        // A group accepts the lease of another group without a row for it.
        if is_local { self.doubts.of(&rows::lease_key(id)) } else { Known }
    }

    /// Returns whether the quota decides as it did in the group.
    fn quota(&self, space: &NamespaceSpec) -> Certainty {
        let is_exact = || {
            !self.doubts.inexact.contains(&space.id)
                && self.doubts.is_known(&rows::overhead_key(space.id))
                && !self.doubts.touches(&of_kind(rows::LOCK))
        };
        if space.quota.is_none() || is_exact() { Known } else { Uncertain }
    }

    fn write(&self, space: &NamespaceSpec, op: &KeyOp) -> Certainty {
        let key = self.doubts.of(&rows::data_key(space.id, &op.key));
        let reads = op.precondition != Precondition::None || op.op.patch().is_some();
        let lease = match op.op.expiry() {
            KeyExpiry::Lease(id) => self.lease(id),
            KeyExpiry::Ttl(_) | KeyExpiry::Resumed { .. } => self.doubts.of(rows::TOTALS_KEY),
            KeyExpiry::KeepOrTtl(_) => self.doubts.of(rows::TOTALS_KEY).max(key),
            KeyExpiry::Keep => key,
            KeyExpiry::None => Known,
        };
        let quota = if op.op == WriteOp::Delete { Known } else { self.quota(space) };
        (if reads { key } else { Known }).max(lease.min(Uncertain)).max(quota)
    }

    fn transaction(&self, space: &NamespaceSpec, txn: &Txn) -> Certainty {
        let read = |key: &[u8]| self.doubts.of(&rows::data_key(space.id, key)).min(Uncertain);
        let step = |step: &TxnOp| match step {
            TxnOp::Write(op) if returns_row(op) => self.write(space, op).max(read(&op.key)),
            TxnOp::Write(op) => self.write(space, op),
            // Its value counts for the size of the reply.
            TxnOp::Get { key, .. } => read(key),
        };
        let steps = txn.then.iter().chain(&txn.or_else).map(step);
        let tests = txn.compare.iter().map(|compare| self.test(space, compare));
        tests.chain(steps).max().unwrap_or(Known)
    }

    fn test(&self, space: &NamespaceSpec, compare: &Compare) -> Certainty {
        let key = compare.row_key(space.id);
        // A put over a lost key has begun to count its versions again.
        let may_differ = match compare.test {
            RowTest::Exists(_)
            | RowTest::Tag(_)
            | RowTest::Value(..)
            | RowTest::Number(..)
            | RowTest::LockHeld(..) => false,
            RowTest::Revision(..) => space.ordered,
            RowTest::Created(..) | RowTest::Version(..) => true,
        };
        let differs = may_differ
            && self.doubts.inexact.contains(&space.id)
            && self.doubts.written.contains(&key);
        self.doubts.of(&key).max(if differs { Uncertain } else { Known })
    }

    /// Notes the rows whose change is not known.
    fn note_doubts<'b>(&mut self, mut writes: impl Iterator<Item = &'b KeyOp>, targets: &Targets) {
        let unknown = targets.iter().filter(|(_, certainty)| **certainty != Known);
        for (key, _) in unknown.clone() {
            self.doubts.doubt(key.clone());
        }
        if unknown.count() > 0 && writes.any(has_ttl) {
            self.doubts.doubt(Bytes::from_static(rows::TOTALS_KEY));
        }
    }

    /// Notes the rows that a command is about to replace.
    fn note_outcome(
        &mut self,
        index: u64,
        command: &Command,
        targets: &Targets,
    ) -> Result<(), StorageError> {
        let mut cache = MetadataCache::default();
        let outcome = tetrarch_model::apply(&mut cache, &self.group, index, command);
        let outcome = outcome.map_err(invalid)?;
        let mut changed: Vec<Bytes> = outcome.effects.into_iter().map(|it| it.key).collect();
        let action = command.request().map(|request| &request.action);
        if let Some(
            action
            @ (Action::Key(space, _) | Action::Many(space, _) | Action::KeyedMany(space, ..)),
        ) = action
        {
            let is_deleted = |reply: &KeyReply| matches!(reply, KeyReply::Deleted { .. });
            let are_deleted: Vec<bool> = match &outcome.reply {
                Reply::KeyedMany(all) => all
                    .iter()
                    .map(|it| matches!(Reply::decode(it), Ok(Reply::Key(it)) if is_deleted(&it)))
                    .collect(),
                reply => reply.key_replies().iter().map(is_deleted).collect(),
            };
            // The delete of a lost key has no effect here, but the key is known to be absent.
            let deleted = action.writes().zip(are_deleted).filter(|(_, is_deleted)| *is_deleted);
            changed.extend(deleted.map(|(op, _)| rows::data_key(space.id, &op.key)));
        }
        for key in changed {
            let Some(certainty) = targets.get(&key) else { continue };
            if rows::split_data_key(&key).is_some() {
                self.doubts.written.insert(key.clone());
            }
            self.doubts.set(key, *certainty);
        }
        Ok(())
    }

    /// Notes the keys of the leases that may end here and not in the lost cluster, or the reverse.
    fn note_expiry(&mut self, work: &Maintenance) -> Result<(), StorageError> {
        for (id, renewed) in &work.expired_leases {
            let key = rows::lease_key(*id);
            let Some(lease) = self.group.decoded(&key, LeaseRow::decode)? else { continue };
            // A lock that passes to its next holder renews a lease. Without the clock, no key enters the TTL index.
            let locks = of_kind(rows::LOCK);
            let may_lack_renewal = self.doubts.touches(&locks)
                || !self.doubts.is_known(rows::LEASE_CLOCK_KEY)
                || self.doubts.marks.range(locks).next().is_some()
                || self.doubts.is_in_lost(&key);
            if self.intents.are_doubtful
                || !self.doubts.is_known(&key)
                || (may_lack_renewal && lease.renewed != *renewed)
            {
                self.dependents(*id)?.into_iter().for_each(|key| self.doubts.doubt(key));
                self.doubts.doubt(key);
            }
        }
        Ok(())
    }

    fn dependents(&self, id: LeaseId) -> Result<Vec<Bytes>, StorageError> {
        let ((from, to), mut found) = (rows::attached_rows(id), Vec::new());
        self.group.for_each(&(from..to), &mut |attached, _ordered| {
            found
                .extend(rows::split_attached_key(&attached).map(|it| Bytes::copy_from_slice(it.1)));
            Ok(())
        })?;
        Ok(found)
    }
}

/// Replaces the block of a restore with the puts that have the same effect.
fn load_as_puts(mut command: Command) -> Result<Command, StorageError> {
    if let Command::Request(request) | Command::RequestV2(RequestV2 { request, .. }) = &mut command
        && let Action::Load(space, load) = &request.action
    {
        request.action = Action::Many(*space, load.ops().map_err(invalid)?);
    }
    Ok(command)
}

/// Returns a command without the writes that depend on a lost row; `None` if nothing is left.
fn without_lost(mut command: Command, targets: &Targets) -> Option<Command> {
    if targets.values().all(|certainty| *certainty != Lost) {
        return Some(command);
    }
    let (Command::Request(request) | Command::RequestV2(RequestV2 { request, .. })) = &mut command
    else {
        return None;
    };
    let is_kept = |id, op: &KeyOp| targets.get(&rows::data_key(id, &op.key)) != Some(&Lost);
    match &mut request.action {
        Action::Many(space, ops) => ops.retain(|op| is_kept(space.id, op)),
        Action::KeyedMany(space, ops, keys) => {
            let all = std::mem::take(ops).into_iter().zip(std::mem::take(keys));
            (*ops, *keys) = all.filter(|(op, _)| is_kept(space.id, op)).unzip();
        }
        _ => return None,
    }
    // Its record would have the reply to another request.
    request.idempotency_key = None;
    Some(command)
}

/// Returns whether the quota, the ids of leases or the size of the reply link a write to the later ones of its entry.
fn is_linked(space: &NamespaceSpec, op: &KeyOp) -> bool {
    space.quota.is_some() || has_ttl(op) || returns_row(op)
}

const fn has_ttl(op: &KeyOp) -> bool {
    matches!(
        op.op.expiry(),
        KeyExpiry::Ttl(_) | KeyExpiry::KeepOrTtl(_) | KeyExpiry::Resumed { .. }
    )
}

fn returns_row(op: &KeyOp) -> bool {
    op.return_row != ReturnRow::Nothing || op.op.patch().is_some()
}
