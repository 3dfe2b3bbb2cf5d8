//! Applies one command: a function of the group's rows, the log index and the command.
//!
//! ```text
//!   apply ---> own
//!         ---> request: right owner and epoch? already done? locked?  then  key, many, txn | lease | lock | etcd
//!         ---> transaction: prepare, commit and settle across groups
//!         ---> maintenance: expired leases, old idempotency records, rows of deleted namespaces
//!         ---> reshard: seal a parent, fill a child
//!   each writes to an `EntryWriteBatch` (this entry) over the `MetadataCache` (this batch of entries) over the `View`
//! ```
//!
//! Promises:
//!
//! * The same inputs give the same [`Outcome`] at every replica and at every replay, however the
//!   entries are divided into batches.
//! * A request for a slot that the group does not own changes nothing ([`Reply::NotOwner`]).
//!   Neither does a request that was routed by a catalog older than the one that the group knows.
//! * No row changes twice in one entry.
//! * An error means that the rows cannot be trusted and the shard must stop, never that the command
//!   was invalid.
//!
//! Relies on the caller to apply every index once and in order, each with the effects of the
//! earlier ones visible, and to call [`MetadataCache::flush`] before the applied index advances.

mod effects;
mod etcd;
pub mod inherited;
mod key;
mod lease;
mod lease_clock;
mod lease_log;
mod lease_reserve;
mod load;
mod lock;
mod maintenance;
pub(crate) mod metadata_cache;
mod prefetch;
mod quota;
pub mod records;
pub mod reshard;
pub mod transaction;
mod txn;
pub(crate) mod write_batch;

use bytes::Bytes;

use self::write_batch::EntryWriteBatch;
use super::change_time::mark_removals;
use super::codec::CodecError;
use super::command::{Action, Command, Ownership, Request, RequestV2};
use super::id::Slot;
use super::lease::LeaseEvent;
use super::limits::ETCD_PAGE_BYTES;
use super::limits::RESULT_BYTES_MAX;
use super::op::{LeaseOp, Patch};
use super::reply::Reply;
use super::rows::OWNED_KEY;
use tetrarch_runtime::Effect;
use tetrarch_runtime::planted::{self, Bug};

pub use etcd::continue_deletion;
pub use maintenance::leases;
pub use metadata_cache::MetadataCache;
pub use prefetch::rows_to_prefetch;

/// Read access to the group's rows as of the previous log entry.
pub trait View {
    /// Returns the row at a row key.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError>;

    /// Returns at most `limit` rows of `[from, to)`, in key order.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError>;

    /// As [`Self::scan`], but may end after the row at which keys and values reach `bytes`.
    fn scan_within(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        _bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        self.scan(from, to, limit)
    }

    /// Returns the first rows of `[from, to)`: at most `limit`, and at most [`ETCD_PAGE_BYTES`] and one row. A view
    /// for readers may return fewer, but one if there is any.
    fn scan_step(&self, from: &[u8], to: &[u8], limit: usize) -> Scanned<(Bytes, Bytes)> {
        let (mut rows, mut left) =
            (self.scan_within(from, to, limit, ETCD_PAGE_BYTES)?, ETCD_PAGE_BYTES);
        rows.retain(|(key, row)| {
            let has_capacity = left > 0;
            left = left.saturating_sub(key.len() + row.len());
            has_capacity
        });
        let has_more = rows.len() == limit || left == 0;
        Ok((rows, has_more))
    }

    /// As [`Self::scan_step`], but returns only the row keys.
    fn scan_keys(&self, from: &[u8], to: &[u8], limit: usize) -> Scanned<Bytes> {
        let (rows, has_more) = self.scan_step(from, to, limit)?;
        Ok((rows.into_iter().map(|(key, _)| key).collect(), has_more))
    }

    /// Returns the row of a range that has at most one. Each entry that removes or replaces it must also change the
    /// row `companion`, by which storage can skip files.
    fn only_row(
        &self,
        from: &[u8],
        to: &[u8],
        _companion: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>, ViewError> {
        Ok(self.scan(from, to, 1)?.pop())
    }
}

/// The first items of a range, and whether more may follow.
type Scanned<T> = Result<(Vec<T>, bool), ViewError>;

/// The rows cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rows cannot be read: {0}")]
pub struct ViewError(pub String);

/// Kind of a change in the change history: a put.
pub const CHANGE_PUT: u8 = 0;
/// Kind of a change in the change history: a delete that a client requested.
pub const CHANGE_DELETE: u8 = 1;
/// Kind of a change in the change history: a key or a lock queue place removed with its lease.
pub const CHANGE_EXPIRE: u8 = 2;

/// Why a command could not be applied. Each of these errors stops the shard.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// A catalog command: `placement` applies these, in group 0.
    #[error("a catalog command does not belong here: only group 0 carries it, through placement")]
    NotHere,
    /// The rows cannot be read.
    #[error(transparent)]
    View(#[from] ViewError),
    /// A row cannot be decoded.
    #[error("a stored row is damaged: {0}")]
    Damaged(#[from] CodecError),
    /// An entry was applied twice or out of order.
    #[error("entry {index} applied out of order: entry {at} has already written the row")]
    OutOfOrder {
        /// The index of the command.
        index: u64,
        /// The index found in the row.
        at: u64,
    },
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The reply to the client or leader that proposed the command.
    pub reply: Reply,
    /// The changes to the group's rows, to be made atomically.
    pub effects: Vec<Effect>,
    /// Changes to leases, for the leader's deadlines.
    pub leases: Vec<LeaseEvent>,
}

impl Outcome {
    const fn unchanged(reply: Reply) -> Self {
        Self { reply, effects: Vec::new(), leases: Vec::new() }
    }
}

/// Applies the command at `index` of the group's log.
pub fn apply(
    metadata: &mut MetadataCache,
    view: &dyn View,
    index: u64,
    command: &Command,
) -> Result<Outcome, ApplyError> {
    match command {
        Command::SetOwnership { ranges, epoch } => {
            let outcome = own(metadata, view, Ownership { ranges: ranges.clone(), epoch: *epoch })?;
            // Such an intent may still write what an older catalog has routed.
            let waits = metadata.locks.get(view)?.has_older_than(*epoch);
            Ok(Outcome { reply: if waits { Reply::Locked } else { Reply::Owned }, ..outcome })
        }
        Command::Request(request) | Command::RequestV2(RequestV2 { request, .. }) => {
            apply_request(metadata, view, index, command, request)
        }
        Command::Maintenance(_)
        | Command::TimedMaintenance(..)
        | Command::LeaseClock(_)
        | Command::IndexTtls(_)
            if metadata.seal.get(view)?.sealed_at().is_some() =>
        {
            Ok(Outcome::unchanged(Reply::NotOwner { epoch: metadata.owned(view)?.epoch }))
        }
        // Only the group that serves the slots knows their intents and decisions.
        Command::Settle(_) if is_out_of_service(metadata, view)? => {
            Ok(Outcome::unchanged(Reply::NotOwner { epoch: metadata.owned(view)?.epoch }))
        }
        Command::Reshard(step) => reshard::apply(metadata, view, index, step),
        Command::Maintenance(maintenance) | Command::TimedMaintenance(maintenance, _) => {
            let mut batch = EntryWriteBatch::new(metadata, view, index, 0);
            let reply = maintenance::run(&mut batch, maintenance)?;
            finish_with_control_records(batch, Reply::Maintenance(reply), command)
        }
        Command::LeaseClock(record) => {
            let mut batch = EntryWriteBatch::new(metadata, view, index, 0);
            lease_clock::record(&mut batch, record, &[])?;
            finish_with_control_records(batch, Reply::None, command)
        }
        Command::IndexTtls(asked) => {
            let mut batch = EntryWriteBatch::new(metadata, view, index, 0);
            lease_clock::record(&mut batch, &asked.record, &asked.starts)?;
            finish_with_control_records(batch, Reply::None, command)
        }
        Command::Settle(asked) => {
            let mut batch = EntryWriteBatch::new(metadata, view, index, 0);
            let reply = transaction::settle(&mut batch, asked)?;
            finish_with_control_records(batch, reply, command)
        }
        Command::Inherited(change) => inherited::apply(view, change),
        Command::StartLeaseLog => lease_log::start(EntryWriteBatch::new(metadata, view, index, 0)),
        Command::HistoryGap => Ok(load::note_gap(index)),
        Command::LastBackup(last) => Ok(last.store()),
        Command::Lineage(change) => change.apply(view, index),
        Command::Catalog(_) => Err(ApplyError::NotHere),
    }
}

/// Returns whether the group is a sealed parent, or a child that is still being filled.
fn is_out_of_service(metadata: &mut MetadataCache, view: &dyn View) -> Result<bool, ApplyError> {
    Ok(metadata.owned(view)?.ranges.is_empty()
        && (metadata.seal.get(view)?.operation > 0 || !metadata.imports.get(view)?.0.is_empty()))
}

/// Stores a new ownership unless one of the same or a newer epoch is stored. Once a group has been a parent,
/// only a seal and its removal change its slots.
fn own(
    metadata: &mut MetadataCache,
    view: &dyn View,
    mut wanted: Ownership,
) -> Result<Outcome, ApplyError> {
    let is_parent = metadata.seal.get(view)?.operation > 0 && !planted::active(Bug::FenceUnseals);
    let known = metadata.owned(view)?;
    if is_parent && *known != Ownership::default() {
        wanted.ranges.clone_from(&known.ranges);
    }
    // Epoch 0 precedes every catalog: the group has no ownership yet.
    if known.epoch >= wanted.epoch && *known != Ownership::default() {
        return Ok(Outcome::unchanged(Reply::Owned));
    }
    let effect = Effect::plain(Bytes::from_static(OWNED_KEY), Some(wanted.encode()));
    metadata.set_owned(wanted);
    Ok(Outcome { reply: Reply::Owned, effects: vec![effect], leases: Vec::new() })
}

fn apply_request(
    metadata: &mut MetadataCache,
    view: &dyn View,
    index: u64,
    command: &Command,
    request: &Request,
) -> Result<Outcome, ApplyError> {
    let forget = match &request.action {
        Action::Commit(_, asked) => Some(&asked.forget),
        Action::Batch(_, asked) => asked.decide.as_ref().map(|decide| &decide.forget),
        _ => None,
    };
    if let Some(ids) = forget {
        transaction::forget(metadata, view, ids)?;
    }
    if let Some(reply) = refusal(metadata, view, command, request)? {
        return Ok(Outcome::unchanged(reply));
    }
    let mut batch = EntryWriteBatch::new(metadata, view, index, request.at_ms);
    if let Command::RequestV2(RequestV2 { floor, rules, .. }) = command {
        batch.rules = *rules;
        batch.count_above(*floor)?;
    }
    let is_limited = matches!(command, Command::RequestV2(_));
    let result_bytes_max = if is_limited { RESULT_BYTES_MAX } else { usize::MAX };
    let mut reply = match &request.action {
        Action::Key(space, op) => Reply::Key(key::write_one(&mut batch, space, op)?),
        Action::Many(space, ops) => {
            batch.reserve(ops.len());
            let mut replies = Vec::with_capacity(ops.len());
            let mut result_bytes = 0;
            for op in ops {
                let reply = key::write_one(&mut batch, space, op)?;
                result_bytes += reply.value_bytes();
                replies.push(reply);
                // The size of a result is known only after its write, so room for one more is left.
                if result_bytes > result_bytes_max / 2 {
                    break;
                }
            }
            Reply::Many(replies)
        }
        Action::KeyedMany(space, ops, keys) => {
            records::write_many(&mut batch, command, space, ops, keys)?
        }
        Action::Txn(space, txn) => Reply::Txn(txn::run(&mut batch, space, txn, result_bytes_max)?),
        Action::Lease(op) => Reply::Lease(lease::run(&mut batch, op)?),
        Action::Lock(space, op) => Reply::Lock(lock::run(&mut batch, space, op)?),
        Action::Prepare(space, asked) => transaction::prepare(&mut batch, command, (space, asked))?,
        Action::Commit(space, asked) => transaction::commit(&mut batch, space, asked)?,
        Action::Batch(space, asked) => {
            Reply::TxnStatus(transaction::batch::run(&mut batch, command, space, asked)?)
        }
        Action::Etcd(asked) => Reply::Etcd(etcd::run(&mut batch, asked)?),
        Action::Load(space, asked) => return load::run(batch, space, asked),
        Action::Note(_, bytes) => Reply::Note(bytes.clone()),
        Action::Catalog(_) => return Err(ApplyError::NotHere),
    };
    if is_limited {
        records::shorten_reasons(&mut reply);
    }
    let is_result =
        !matches!(reply, Reply::Locked | Reply::TxnStatus(_) | Reply::ResultNotKept { .. });
    if request.idempotency_key.is_some() && is_result && !reply.is_over_quota() {
        records::retain(&mut batch, command, &reply)?;
    }
    finish_with_control_records(batch, reply, command)
}

/// Returns the outcome of an entry, with its time, the deadlines of the values that it replaces, and its changes of
/// leases.
fn finish_with_control_records(
    mut batch: EntryWriteBatch<'_>,
    reply: Reply,
    command: &Command,
) -> Result<Outcome, ApplyError> {
    let (view, rules) = (batch.view, batch.rules);
    let ended = std::mem::take(&mut batch.changes.ended_ttls);
    let lease_records = lease_log::take_records(&mut batch)?;
    let mut outcome = with_time(batch.finish(reply), command);
    crate::ttl_control_record::add(view, &mut outcome.effects, &ended, rules)?;
    lease_log::insert(&mut outcome.effects, lease_records);
    Ok(outcome)
}

/// Records the time of the removals of a command, if it is one of catalog format 4.
fn with_time(mut outcome: Outcome, command: &Command) -> Outcome {
    let at_ms = match command {
        Command::RequestV2(asked) if asked.rules.has_lease_reserve => asked.request.at_ms,
        Command::TimedMaintenance(_, at_ms) => *at_ms,
        _ => return outcome,
    };
    mark_removals(&mut outcome.effects, at_ms);
    outcome
}

/// Returns the reply to a request that is not executed: for its route, its idempotency key, or a lock.
fn refusal(
    metadata: &mut MetadataCache,
    view: &dyn View,
    command: &Command,
    request: &Request,
) -> Result<Option<Reply>, ApplyError> {
    if matches!(request.action, Action::Catalog(_)) {
        return Err(ApplyError::NotHere);
    }
    let owned = metadata.owned(view)?;
    if (request.epoch < owned.epoch || !owns_all(owned, &request.action))
        && !planted::active(Bug::OldEpochRoute)
    {
        return Ok(Some(Reply::NotOwner { epoch: owned.epoch }));
    }
    if request.idempotency_key.is_some()
        && !(planted::active(Bug::CounterDoubled) && adds(&request.action))
        && let Some(reply) = records::check(metadata, view, command)?
    {
        return Ok(Some(reply));
    }
    if let Action::Lease(LeaseOp::Revoke { id } | LeaseOp::RevokeCounted { id, .. }) =
        request.action
        && etcd::delays_revocation(view, id)?
    {
        return Ok(Some(Reply::Locked));
    }
    Ok(transaction::is_blocked(metadata, view, command)?.then_some(Reply::Locked))
}

/// Returns whether an action adds to a number. Used by a planted bug.
fn adds(action: &Action) -> bool {
    let Action::Key(_, op) = action else { return false };
    matches!(op.op.patch(), Some(Patch::Number(_)))
}

/// Returns whether the group owns every slot that the action needs.
fn owns_all(owned: &Ownership, action: &Action) -> bool {
    let owns = |slot: Slot| owned.owns(slot);
    match action {
        Action::Key(_, op) => owns(op.slot),
        Action::Many(_, ops) | Action::KeyedMany(_, ops, _) => ops.iter().all(|op| owns(op.slot)),
        Action::Txn(..) | Action::Prepare(..) | Action::Commit(..) | Action::Batch(..) => {
            action.txns().all(|(_, txn)| {
                txn.compare.iter().all(|compare| owns(compare.slot))
                    && txn.then.iter().chain(&txn.or_else).all(|op| owns(op.slot()))
            })
        }
        Action::Lease(op) => owns(op.id().slot()),
        Action::Lock(_, op) => owns(op.slot()),
        Action::Etcd(asked) => owns(asked.partition.slot),
        Action::Load(_, asked) => asked.slots.iter().copied().all(owns),
        Action::Note(slot, _) => owns(*slot),
        Action::Catalog(_) => false,
    }
}

#[cfg(test)]
pub(crate) mod tests;
