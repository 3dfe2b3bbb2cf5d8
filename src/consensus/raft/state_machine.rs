//! Applies committed entries to the state: decodes and applies them without side effects, then
//! stores the effects together with the applied log id.
//!
//! Promises: effects and the applied log id change in one step under the group's lock, so that a
//! read reflects exactly one index. A reply is sent only after its effects are visible. An index
//! counts as applied only when the leases and the catalog at that index are published. Checkpoints
//! serve as the Raft snapshots; the newest durable one is always available.
//! Relies on: `model::apply` and `placement::Catalog`, which are deterministic; `storage::state`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftStateMachine};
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
use super::types::{
    CommandReply, Entry, EntryPayload, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig,
};
use super::work_meter::WorkMeter;
use crate::divergence::leader_changes::LeaderChanges;
use crate::follower_commit::replies::LocalReplies;
use crate::limits::APPLY_BATCH_ENTRIES;
use crate::maintenance::lease_table::LeaseTable;
use crate::resharding::changed_rows::ChangedRows;
use tetrarch_model::{self as model, Command, GroupId, MetadataCache, Reply, View};
use tetrarch_placement::Catalog;
use tetrarch_runtime::Tasks;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::checkpoint::Checkpoint;
use tetrarch_storage::state::{Applying, State};
use tetrarch_storage::{Applied, Effect, StorageError};

/// The channel that holds a node's copy of the catalog.
pub type CatalogSender = Arc<watch::Sender<Option<Arc<Catalog>>>>;

/// The state machine of one group.
#[derive(Debug)]
pub struct StateMachine {
    group: GroupId,
    state: State,
    tasks: Tasks,
    log_id: Option<LogId>,
    membership: EncodedMembership,
    /// Only in the system group: the channel on which the catalog is published, and the catalog as
    /// applied.
    catalog: Option<(CatalogSender, Option<Arc<Catalog>>)>,
    leases: Arc<LeaseTable>,
    in_use: TaskTrackerToken,
    requests: Arc<RequestCounters>,
    has_transactions: Arc<AtomicBool>,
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
            catalog: catalog.map(|sender| (sender, None)),
            leases,
            in_use: TaskTracker::new().token(),
            requests: Arc::default(),
            has_transactions: Arc::default(),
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

    /// Returns what counts the tasks that use the state through this state machine.
    pub(super) fn users(&self) -> TaskTracker {
        self.in_use.task_tracker().clone()
    }

    /// Returns the counters to which this state machine adds the writes that it applies.
    pub(super) fn requests(&self) -> Arc<RequestCounters> {
        Arc::clone(&self.requests)
    }

    /// Returns the flag that says whether the group has intents or decisions, as of its applied index.
    pub(super) fn has_transactions(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.has_transactions)
    }

    /// Returns what notes the changed rows for a resharding.
    pub(super) fn changed_rows(&self) -> Arc<ChangedRows> {
        Arc::clone(&self.changed_rows)
    }

    fn load(&mut self) -> Result<(), io::Error> {
        let (log_id, membership) = match self.state.applied(self.group.0) {
            Some(applied) => {
                let stored = decode_applied_state(&applied.metadata)?;
                self.leader_changes.load(&applied.metadata);
                (stored.log_id, stored.membership)
            }
            None => (None, StoredMembership::default()),
        };
        self.log_id = log_id;
        self.membership = EncodedMembership::new(membership);
        if let Some((sender, current)) = &mut self.catalog {
            let stored = self.state.get(self.group.0, model::CATALOG_KEY)?.value;
            let catalog = stored.map(|bytes| Catalog::decode(&bytes)).transpose();
            *current = catalog.map_err(invalid)?.map(Arc::new);
            if current.is_some() {
                sender.send_replace(current.clone());
            }
        }
        let rows = StoredRows { state: &self.state, group: self.group };
        self.leases.load(model::leases(&rows).map_err(invalid)?);
        let tables =
            rows.scan(model::rows::LOCKS_KEY, model::rows::ABORTS_KEY, 1).map_err(invalid)?;
        self.has_transactions.store(!tables.is_empty(), Ordering::Release);
        Ok(())
    }

    /// Applies entries in order, and returns the encoded replies to those for which a task waits.
    pub(super) fn apply_batch(
        &mut self,
        entries: &[Entry],
        is_awaited: impl Fn(usize) -> bool,
    ) -> Result<Vec<Bytes>, io::Error> {
        let Some(last) = entries.last() else { return Ok(Vec::new()) };
        let (group, mut log_id) = (self.group, self.log_id);
        let mut membership = self.membership.clone();
        let mut catalog = self.catalog.as_ref().and_then(|(_, current)| current.clone());
        let is_system = self.catalog.is_some();
        self.leader_changes.record(log_id, entries);
        self.state.prefetch(group.0, entries.iter().flat_map(rows_to_prefetch));
        let replies = self.state.apply(group.0, |applying| {
            let mut replies = Vec::with_capacity(entries.len());
            let mut cache = MetadataCache::default();
            let mut leases = Vec::new();
            for (at, entry) in entries.iter().enumerate() {
                // A gap would skip a command on this replica alone, and the replica would diverge
                // for good.
                let expected = log_id.map_or(0, |id: LogId| id.index + 1);
                assert_eq!(
                    entry.log_id.index, expected,
                    "group {group}: applying out of order, the log has a gap or a repeat"
                );
                log_id = Some(entry.log_id);
                let reply = match &entry.payload {
                    EntryPayload::Blank => Reply::None,
                    EntryPayload::Membership(new) => {
                        membership =
                            EncodedMembership::new(StoredMembership::new(log_id, new.clone()));
                        Reply::None
                    }
                    EntryPayload::Normal(payload) => {
                        let system = is_system.then_some(&mut catalog);
                        let (index, term) = (entry.log_id.index, entry.log_id.leader_id.term);
                        let position = EntryPosition {
                            group,
                            index,
                            term_start: planted::since(group.0, term, index),
                            requests: &self.requests,
                            changed_rows: &self.changed_rows,
                            work_meter: self.work_meter.as_deref(),
                        };
                        if planted::active(Bug::ApplyTwice)
                            && !is_system
                            && planted::few(group.0, 256)
                        {
                            let first = position.apply(&mut cache, applying, &payload.0, None)?;
                            leases.extend(first.leases);
                        }
                        let done = position.apply(&mut cache, applying, &payload.0, system)?;
                        leases.extend(done.leases);
                        done.reply
                    }
                };
                if is_awaited(at) {
                    replies.push(reply.encode());
                }
            }
            flush(&mut cache, applying, last.log_id.index, &self.has_transactions)?;
            self.set_applied(applying, last.log_id, &membership);
            // Published before the applied index is visible, so that a task that waits for an index
            // finds its leases and its catalog.
            self.leases.apply(&leases);
            let epoch = |catalog: &Option<Arc<Catalog>>| catalog.as_ref().map(|c| c.epoch);
            if let Some((sender, current)) = &self.catalog
                && epoch(&catalog) != epoch(current)
            {
                sender.send_replace(catalog.clone());
            }
            Ok(replies)
        })?;
        if let Some((_, current)) = &mut self.catalog {
            *current = catalog;
        }
        (self.log_id, self.membership) = (log_id, membership);
        Ok(replies)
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
    has_transactions: &AtomicBool,
) -> Result<(), StorageError> {
    let changed = cache.has_transactions(&BatchRows(applying));
    if let Some(has) = changed.map_err(|error| StorageError::Index { reason: error.to_string() })? {
        // A reader that sees `false` before this batch is visible waits for the group's lock.
        has_transactions.store(has, Ordering::Release);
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
            let (mut batch, mut responders) = (Vec::new(), Vec::new());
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
            let forwarded = self.local_replies.awaited(&batch);
            let is_forwarded = |at: usize| forwarded.binary_search(&at).is_ok();
            let is_awaited =
                |at| responders.get(at).is_some_and(Option::is_some) || is_forwarded(at);
            let replies = self.apply_batch(&batch, is_awaited)?;
            let all = batch.iter().zip(responders).enumerate();
            let awaited =
                all.filter(|(at, (_, responder))| responder.is_some() || is_forwarded(*at));
            for ((_, (entry, responder)), reply) in awaited.zip(replies) {
                match responder {
                    Some(responder) => responder.send(CommandReply(reply)),
                    None => self.local_replies.send(entry.log_id, reply),
                }
            }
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
        let (state, group) = (self.state.clone(), self.group);
        // The new rows are visible before they are loaded.
        self.has_transactions.store(true, Ordering::Release);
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
