//! The Raft state machine of a group: applies committed log entries to its rows, a batch at a time.
//!
//! A command is computed without side effects. Its *effects*, the rows that it changes, are then stored together with
//! the id of the last applied entry. The state machine of the system group also keeps the *catalog*, the cluster's
//! record of its nodes, groups and namespaces, and publishes each new version to the rest of the node.
//!
//! Promises: effects and the applied log id change in one step under the group's lock, so that a
//! read reflects exactly one index. A reply is sent only after its effects are visible. An index
//! counts as applied only when the leases and the catalog at that index are published. Checkpoints
//! serve as the Raft snapshots; the newest durable one is always available.
//! Relies on: `model::apply` and `placement::Catalog`, which are deterministic; `storage::state`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::apply_entry::EntryPosition;
use super::checkpoint_builder::CheckpointBuilder;
use super::codec::{self, AppliedState, EncodedMembership};
use super::log_store::{LogStore, read_ahead};
use super::request_counters::RequestCounters;
use super::rows::BatchRows;
pub(crate) use super::rows::StoredRows;
use super::txn_activity::TxnActivity;
use super::types::{
    CommandReply, Entry, EntryPayload, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig,
};
use super::work_meter::WorkMeter;
use crate::divergence::leader_changes::LeaderChanges;
use crate::follower_commit::replies::LocalReplies;
use crate::limits::APPLY_BATCH_ENTRIES;
use crate::maintenance::lease_table::LeaseTable;
use crate::membership::catalog_copies;
use crate::resharding::changed_rows::ChangedRows;
use tetrarch_model::{self as model, Command, GroupId, LeaseEvent, MetadataCache, Reply, View};
use tetrarch_placement::Catalog;
use tetrarch_runtime::Tasks;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::checkpoint::Checkpoint;
use tetrarch_storage::state::{Applying, State};
use tetrarch_storage::{Applied, Effect, StorageError};

/// The channel that holds a node's copy of the catalog.
pub type CatalogSender = Arc<watch::Sender<Option<Arc<Catalog>>>>;

/// The catalog in the state machine of the system group.
#[derive(Debug)]
struct AppliedCatalog {
    sender: CatalogSender,
    /// As of the last applied entry; `None` before the first catalog.
    current: Option<Arc<Catalog>>,
    /// The epoch of the last applied catalog. The node may have a later one from another node.
    epoch: Arc<AtomicU64>,
}

impl AppliedCatalog {
    fn publish(&self, catalog: Option<&Arc<Catalog>>) {
        let Some(catalog) = catalog else { return };
        self.epoch.store(catalog.epoch, Ordering::SeqCst);
        catalog_copies::publish(&self.sender, catalog);
    }
}

/// What the entries of a batch have changed so far, apart from the rows.
struct BatchState {
    log_id: Option<LogId>,
    membership: EncodedMembership,
    catalog: Option<Arc<Catalog>>,
    cache: MetadataCache,
    lease_events: Vec<LeaseEvent>,
}

/// The state machine of one group.
#[derive(Debug)]
pub struct StateMachine {
    group: GroupId,
    state: State,
    tasks: Tasks,
    log_id: Option<LogId>,
    membership: EncodedMembership,
    /// Only in the system group.
    catalog: Option<AppliedCatalog>,
    leases: Arc<LeaseTable>,
    in_use: TaskTrackerToken,
    requests: Arc<RequestCounters>,
    transactions: Arc<TxnActivity>,
    changed_rows: Arc<ChangedRows>,
    pub(super) leader_changes: LeaderChanges,
    pub(super) log: Option<LogStore>,
    pub(super) local_replies: LocalReplies,
    pub(super) work_meter: Option<Arc<WorkMeter>>,
    /// For a planted bug.
    pub(super) stores_wrong_row: bool,
    /// While it holds `true` nothing is applied.
    #[cfg(test)]
    pub(crate) held: Option<watch::Receiver<bool>>,
}

impl StateMachine {
    /// Opens the state machine of `group` at its last applied entry. `catalog` is given for the
    /// system group alone; `leases` is filled from the stored rows.
    ///
    /// # Errors
    ///
    /// When the stored log id or catalog cannot be read.
    pub fn open(
        group: GroupId,
        state: State,
        tasks: Tasks,
        catalog: Option<CatalogSender>,
        leases: Arc<LeaseTable>,
    ) -> Result<Self, io::Error> {
        let mut machine = Self {
            group,
            state,
            tasks,
            log_id: None,
            membership: EncodedMembership::new(StoredMembership::default()),
            catalog: catalog.map(|sender| AppliedCatalog {
                sender,
                current: None,
                epoch: Arc::default(),
            }),
            leases,
            in_use: TaskTracker::new().token(),
            requests: Arc::default(),
            transactions: Arc::default(),
            changed_rows: Arc::default(),
            leader_changes: LeaderChanges::default(),
            log: None,
            local_replies: LocalReplies::default(),
            work_meter: None,
            stores_wrong_row: false,
            #[cfg(test)]
            held: None,
        };
        machine.load()?;
        Ok(machine)
    }

    /// Lets the state machine of the system group keep the epoch of its catalog in `epoch`.
    pub(super) fn report_epoch_to(&mut self, epoch: &Arc<AtomicU64>) {
        if let Some(applied) = &mut self.catalog {
            applied.epoch = Arc::clone(epoch);
            applied.publish(applied.current.as_ref());
        }
    }

    /// Returns what counts the tasks that use the state through this state machine.
    pub(super) fn users(&self) -> TaskTracker {
        self.in_use.task_tracker().clone()
    }

    /// Returns the counters to which this state machine adds the writes that it applies.
    pub(super) fn requests(&self) -> Arc<RequestCounters> {
        Arc::clone(&self.requests)
    }

    /// Returns what tells readers about the group's transactions, as of its applied index.
    pub(super) fn transactions(&self) -> Arc<TxnActivity> {
        Arc::clone(&self.transactions)
    }

    /// Returns what notes the changed rows for a resharding.
    pub(super) fn changed_rows(&self) -> Arc<ChangedRows> {
        Arc::clone(&self.changed_rows)
    }

    /// Reads from the stored state all that this state machine keeps in memory.
    fn load(&mut self) -> Result<(), io::Error> {
        if let Some(applied) = self.state.applied(self.group.0) {
            let stored = decode_applied_state(&applied.metadata)?;
            self.leader_changes.load(&applied.metadata);
            self.log_id = stored.log_id;
            self.membership = EncodedMembership::new(stored.membership);
        } else {
            self.log_id = None;
            self.membership = EncodedMembership::new(StoredMembership::default());
        }
        if let Some(applied) = &mut self.catalog {
            let stored = self.state.get(self.group.0, model::CATALOG_KEY)?.value;
            applied.current = match stored {
                Some(bytes) => Some(Arc::new(Catalog::decode(&bytes).map_err(invalid)?)),
                None => None,
            };
            applied.publish(applied.current.as_ref());
        }
        let rows = StoredRows { state: &self.state, group: self.group };
        self.leases.load(model::leases(&rows).map_err(invalid)?);
        let tables =
            rows.scan(model::rows::LOCKS_KEY, model::rows::ABORTS_KEY, 1).map_err(invalid)?;
        self.transactions.note(!tables.is_empty(), self.log_id.map_or(0, |id| id.index));
        Ok(())
    }

    /// Applies entries, and sends each reply to the task that waits for it. At the leader that is the proposer, through
    /// the entry's responder. At a follower it is a request that this node has forwarded to the leader.
    fn apply_and_reply(
        &mut self,
        entries: &[Entry],
        responders: Vec<Option<ApplyResponder<TypeConfig>>>,
    ) -> Result<(), io::Error> {
        let forwarded = self.local_replies.awaited(entries);
        let replies = self.apply_batch(entries, |position| {
            let has_responder = responders.get(position).is_some_and(Option::is_some);
            has_responder || forwarded.binary_search(&position).is_ok()
        })?;
        let mut replies = replies.into_iter();
        for (position, (entry, responder)) in entries.iter().zip(responders).enumerate() {
            if responder.is_none() && forwarded.binary_search(&position).is_err() {
                continue;
            }
            let reply = replies.next().expect("each awaited entry has a reply");
            match responder {
                Some(responder) => responder.send(CommandReply(reply)),
                None => self.local_replies.send(entry.log_id, reply),
            }
        }
        assert_eq!(replies.len(), 0, "group {}: each reply has gone to its entry", self.group);
        Ok(())
    }

    /// Applies entries in order, and returns the encoded replies to those for which a task waits.
    pub(super) fn apply_batch(
        &mut self,
        entries: &[Entry],
        is_awaited: impl Fn(usize) -> bool,
    ) -> Result<Vec<Bytes>, io::Error> {
        let Some(last) = entries.last() else { return Ok(Vec::new()) };
        let mut batch = BatchState {
            log_id: self.log_id,
            membership: self.membership.clone(),
            catalog: self.catalog.as_ref().and_then(|catalog| catalog.current.clone()),
            cache: MetadataCache::default(),
            lease_events: Vec::new(),
        };
        self.leader_changes.record(self.log_id, entries);
        self.state.prefetch(self.group.0, entries.iter().flat_map(rows_to_prefetch));
        let replies = self.state.apply(self.group.0, |applying| {
            // A state that was dropped or replaced meanwhile lacks the rows on which these entries build.
            assert_eq!(
                applying.applied().map(|applied| applied.index),
                self.log_id.map(|id| id.index),
                "group {}: the stored state is at the index of its state machine",
                self.group
            );
            let mut replies = Vec::with_capacity(entries.len());
            for (position, entry) in entries.iter().enumerate() {
                let reply = self.apply_entry(&mut batch, applying, entry)?;
                if is_awaited(position) {
                    replies.push(reply.encode());
                }
            }
            flush(&mut batch.cache, applying, last.log_id.index, &self.transactions)?;
            self.set_applied(applying, last.log_id, &batch.membership);
            // Published before the applied index is visible, so that a task that waits for an index
            // finds its leases and its catalog.
            self.publish(&batch);
            Ok(replies)
        })?;
        if let Some(catalog) = &mut self.catalog {
            catalog.current = batch.catalog;
        }
        self.log_id = batch.log_id;
        self.membership = batch.membership;
        Ok(replies)
    }

    fn apply_entry(
        &self,
        batch: &mut BatchState,
        applying: &mut Applying<'_>,
        entry: &Entry,
    ) -> Result<Reply, StorageError> {
        // A gap would skip a command on this replica alone, and the replica would diverge for good.
        let expected = batch.log_id.map_or(0, |id| id.index + 1);
        assert_eq!(
            entry.log_id.index, expected,
            "group {}: applying out of order, the log has a gap or a repeat",
            self.group
        );
        batch.log_id = Some(entry.log_id);
        match &entry.payload {
            EntryPayload::Blank => Ok(Reply::None),
            EntryPayload::Membership(new) => {
                let stored = StoredMembership::new(batch.log_id, new.clone());
                batch.membership = EncodedMembership::new(stored);
                Ok(Reply::None)
            }
            EntryPayload::Normal(command) => {
                self.apply_command(batch, applying, entry.log_id, &command.0)
            }
        }
    }

    fn apply_command(
        &self,
        batch: &mut BatchState,
        applying: &mut Applying<'_>,
        log_id: LogId,
        command: &Bytes,
    ) -> Result<Reply, StorageError> {
        let group = self.group;
        let is_system = self.catalog.is_some();
        let position = EntryPosition {
            group,
            index: log_id.index,
            term_start: planted::since(group.0, log_id.leader_id.term, log_id.index),
            requests: &self.requests,
            changed_rows: &self.changed_rows,
            work_meter: self.work_meter.as_deref(),
        };
        if planted::active(Bug::ApplyTwice) && !is_system && planted::few(group.0, 256) {
            let first = position.apply(&mut batch.cache, applying, command, None)?;
            batch.lease_events.extend(first.leases);
        }
        let catalog = is_system.then_some(&mut batch.catalog);
        let outcome = position.apply(&mut batch.cache, applying, command, catalog)?;
        batch.lease_events.extend(outcome.leases);
        Ok(outcome.reply)
    }

    /// Shows the leases and the catalog after a batch to the rest of the node.
    fn publish(&self, batch: &BatchState) {
        self.leases.apply(&batch.lease_events);
        let Some(applied) = &self.catalog else { return };
        let old_epoch = applied.current.as_ref().map(|catalog| catalog.epoch);
        let new_epoch = batch.catalog.as_ref().map(|catalog| catalog.epoch);
        if new_epoch != old_epoch {
            applied.publish(batch.catalog.as_ref());
        }
    }

    fn set_applied(&self, applying: &mut Applying<'_>, id: LogId, members: &EncodedMembership) {
        if self.stores_wrong_row {
            applying.put_effects(id.index, vec![Effect::plain("~".into(), Some("wrong".into()))]);
        }
        let changes = self.leader_changes.encoded();
        let metadata = codec::encode_applied_state(Some(id), members, changes);
        applying.set_applied(Applied { index: id.index, metadata });
    }
}

/// Returns the keys of the rows that an entry will probably read.
fn rows_to_prefetch(entry: &Entry) -> Vec<Bytes> {
    let EntryPayload::Normal(payload) = &entry.payload else { return Vec::new() };
    Command::decode(&payload.0).as_ref().map(model::rows_to_prefetch).unwrap_or_default()
}

/// Stores what the cache has of a batch, and publishes whether the group has open transactions.
fn flush(
    cache: &mut MetadataCache,
    applying: &mut Applying<'_>,
    index: u64,
    transactions: &TxnActivity,
) -> Result<(), StorageError> {
    let changed = cache.has_transactions(&BatchRows(applying));
    if let Some(has) = changed.map_err(|error| StorageError::Index { reason: error.to_string() })? {
        // A reader that sees `false` before this batch is visible waits for the group's lock.
        transactions.note(has, index);
    }
    applying.put_effects(index, cache.flush());
    Ok(())
}

fn decode_applied_state(bytes: &[u8]) -> Result<AppliedState, io::Error> {
    codec::decode("applied log id", bytes).map_err(invalid)
}

/// Returns the id of the last entry that a group has applied.
pub(crate) fn applied_log_id(state: &State, group: GroupId) -> Result<Option<LogId>, io::Error> {
    let Some(applied) = state.applied(group.0) else { return Ok(None) };
    Ok(decode_applied_state(&applied.metadata)?.log_id)
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Returns a checkpoint as an openraft snapshot.
///
/// # Errors
///
/// When the log id in the checkpoint cannot be read.
pub fn snapshot_of(checkpoint: Checkpoint) -> Result<Snapshot, io::Error> {
    let state = decode_applied_state(&checkpoint.applied().metadata)?;
    let meta = SnapshotMeta { last_log_id: state.log_id, last_membership: state.membership };
    Ok(Snapshot { meta, snapshot: checkpoint })
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Checkpoint;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.log_id, self.membership.get().clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut entries = entries.fuse();
        while let Some(first) = entries.next().await {
            #[cfg(test)]
            if let Some(held) = &mut self.held {
                held.wait_for(|held| !held).await.expect("the test keeps the sender");
            }
            let mut batch = Vec::new();
            let mut responders = Vec::new();
            let mut next = Some(first);
            while let Some(item) = next {
                let (entry, responder) = item?;
                let entry = read_ahead::with_command(self.log.as_ref(), entry)?;
                // All replicas end a batch at these indexes, so that their digests can be compared there.
                let has_space = !entry.log_id.index.is_multiple_of(APPLY_BATCH_ENTRIES as u64)
                    && !super::batch_end::ends_batch(&entry);
                batch.push(entry);
                responders.push(responder);
                next = if has_space { entries.next().now_or_never().flatten() } else { None };
            }
            if self.state.is_overloaded() {
                // Applying would block this thread and every other task on it.
                let state = self.state.clone();
                self.tasks.blocking(move || state.wait_out_write_stall()).await?;
            }
            self.apply_and_reply(&batch, responders)?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        CheckpointBuilder {
            group: self.group,
            state: self.state.clone(),
            tasks: self.tasks.clone(),
            _in_use: self.in_use.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Checkpoint,
    ) -> Result<(), io::Error> {
        let state = self.state.clone();
        let group = self.group;
        let applied_index = self.log_id.map(|id| id.index);
        let snapshot_index = meta.last_log_id.map(|id| id.index);
        assert!(
            snapshot_index >= applied_index,
            "group {group}: a snapshot at {snapshot_index:?} would undo the entries up to {applied_index:?}"
        );
        // The new rows are visible before they are loaded.
        self.transactions.note(true, u64::MAX);
        self.changed_rows.note_snapshot();
        self.tasks.blocking(move || state.install(group.0, snapshot)).await?;
        self.changed_rows.note_snapshot();
        self.load()?;
        // Not before: a task that waits for an index finds its leases and its catalog.
        self.state.announce(group.0);
        assert_eq!(
            self.log_id, meta.last_log_id,
            "group {group}: the installed checkpoint is not the one that was announced"
        );
        tracing::info!(%group, index = self.log_id.map(|id| id.index), "snapshot installed");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        self.state.current_checkpoint(self.group.0).map(snapshot_of).transpose()
    }
}
