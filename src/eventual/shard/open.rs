//! Opening a shard: rows from the newest checkpoint, later changes from the log, digests from the
//! rows.
//!
//! After any stop a shard is the result of its log. Promises: every write that was ever
//! acknowledged is there. The actor may continue only if the last log entry says that the shard was
//! closed, and no data on disk had to be distrusted. Relies on the log being trimmed only behind a
//! durable checkpoint.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::actors::{latest_actor, next_actor};
use super::ages::Ages;
use super::log_positions::LogPositions;
use super::resumption::Resumption;
use super::rows::{LocalHead, OWN_KEY};
use super::types::{LogStart, ReadError};
use super::worker::ShardWorker;
use super::write_batch::{ShardRows, WriteBatch};
use super::{Shard, ShardCounters, ShardInner, ShardSettings, VisibleState, audit};
use crate::clock_offsets::ClockOffsets;
use crate::limits::{EVENTUAL_QUEUE_MAX, EVENTUAL_TRIM_STEP_BYTES};
use tetrarch_model::eventual::{Actor, DataType, Dot, Head, Member, Record, is_piece, rows};
use tetrarch_model::{NamespaceId, codec};
use tetrarch_runtime::Env;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::checkpoint::Applied;
use tetrarch_storage::log::{EncodedLogId, Entry, GroupState, Log, OfflineLog};
use tetrarch_storage::{DiskRwLock, GroupId, State, StorageError};

/// The parts from which a shard is opened.
#[derive(Clone, Debug)]
pub(crate) struct ShardConfig {
    pub(crate) namespace: NamespaceId,
    pub(crate) data_type: DataType,
    pub(crate) member: Member,
    pub(crate) log: Log,
    pub(crate) state: State,
    pub(crate) env: Env,
    pub(crate) clocks: Arc<ClockOffsets>,
    /// The epoch of the catalog in the system group's checkpoint.
    pub(crate) stored_epoch: Arc<AtomicU64>,
    pub(crate) has_older_peer: Arc<AtomicBool>,
    pub(crate) settings: ShardSettings,
}

const BASE: &str = "the start of an eventual log";

impl LogStart {
    /// Returns the id under which the log keeps its start.
    pub(crate) fn mark(&self) -> EncodedLogId {
        EncodedLogId { index: self.index, bytes: codec::encode_whole(&self.vector, 64) }
    }

    pub(crate) fn of_mark(mark: &EncodedLogId) -> Result<Self, ReadError> {
        Ok(Self { index: mark.index, vector: codec::decode_whole(BASE, &mark.bytes)? })
    }
}

/// Opens a shard. Blocks: it reads all rows and the end of the log.
pub(crate) fn open(shard_config: ShardConfig) -> Result<(Shard, ShardWorker), ReadError> {
    let ShardConfig {
        namespace,
        data_type,
        member,
        log,
        state,
        env,
        clocks,
        stored_epoch,
        has_older_peer,
        settings,
    } = shard_config;
    let group = crate::storage_group_id(namespace);
    let shard_rows = ShardRows { state, group, data_type, member };
    let index = replay(&shard_rows, &log)?;
    let (head, local_head) = load_heads(&shard_rows)?;
    let log_start = log_start(&log, &shard_rows, &local_head)?;
    let (actor, last) = actors(&shard_rows, &head, &local_head, &env);
    let resumption = last.map(|last| Resumption::new(last, env.clock.now(), has_older_peer));
    let live = visible_state(head, local_head, &shard_rows, index, &env)?;
    let vector = Arc::clone(&live.vector);
    let mut log_positions = LogPositions::new(log_start);
    log_positions.record(index, &vector);
    let (queue, commands) = mpsc::channel(EVENTUAL_QUEUE_MAX);
    let inner = Arc::new(ShardInner {
        namespace,
        shard_rows,
        log,
        env,
        clocks,
        stored_epoch,
        members_since: AtomicU64::new(settings.epoch),
        settings: RwLock::new(settings),
        live: DiskRwLock::new(live),
        actor: Mutex::new(actor),
        resumption: Mutex::new(resumption),
        removed_ranges: Mutex::default(),
        log_holds: Mutex::default(),
        removed_at: Mutex::default(),
        log_positions: Mutex::new(log_positions),
        visible_vector: watch::Sender::new(vector),
        peer_vectors: watch::Sender::new(BTreeMap::new()),
        actor_forked: AtomicBool::new(false),
        has_ended_writes: AtomicBool::new(false),
        queue,
        is_expiry_queued: AtomicBool::new(false),
        expiry_clock: Mutex::default(),
        waiting: Arc::new(AtomicUsize::new(0)),
        stop: CancellationToken::new(),
        is_clean_stop: AtomicBool::new(false),
        ended: CancellationToken::new(),
        counts: ShardCounters::default(),
        refused_sync: Mutex::default(),
    });
    inner.resume_time()?;
    let worker = ShardWorker::new(Arc::clone(&inner), commands);
    Ok((Shard { inner, fixed_time_ms: None }, worker))
}

fn visible_state(
    head: Head,
    local_head: LocalHead,
    shard_rows: &ShardRows,
    index: u64,
    env: &Env,
) -> Result<VisibleState, ReadError> {
    let (digests, _rows) = audit::compute_digests(shard_rows)?;
    let vector = Arc::new(head.vector.clone());
    let mut accepted = head.vector.clone();
    accepted.0.retain(|actor, _| Member::from(*actor) == shard_rows.member);
    Ok(VisibleState {
        head,
        local_head,
        ages: Ages::new(&*env.clock, &vector),
        vector,
        accepted,
        digests,
        index,
        needs_ack: true,
        check_stability: true,
    })
}

/// The log from which a shard is read: that of this node, or that of a stopped one.
pub(crate) trait ShardLog {
    fn group_state(&self, group: GroupId) -> GroupState;

    fn entries(&self, group: GroupId, from: u64, to: u64) -> Result<Vec<Entry>, StorageError>;
}

impl ShardLog for Log {
    fn group_state(&self, group: GroupId) -> GroupState {
        self.state(group)
    }

    fn entries(&self, group: GroupId, from: u64, to: u64) -> Result<Vec<Entry>, StorageError> {
        self.read(group, from, to, EVENTUAL_TRIM_STEP_BYTES)
    }
}

impl ShardLog for OfflineLog {
    /// Returns the state as if the log ended before the first entry that is missing.
    fn group_state(&self, group: GroupId) -> GroupState {
        GroupState { last_index: self.last_readable(group), ..self.state(group) }
    }

    fn entries(&self, group: GroupId, from: u64, to: u64) -> Result<Vec<Entry>, StorageError> {
        self.read(group, from..to, EVENTUAL_TRIM_STEP_BYTES)
    }
}

pub(crate) fn load_heads(shard_rows: &ShardRows) -> Result<(Head, LocalHead), ReadError> {
    let head = shard_rows.get(rows::HEAD_KEY)?.as_ref().map(Head::decode).transpose()?;
    let local_head = shard_rows.get(OWN_KEY)?.as_ref().map(LocalHead::decode).transpose()?;
    Ok((head.unwrap_or_default(), local_head.unwrap_or_default()))
}

/// Applies the log entries that the rows lack; returns the index of the last entry.
pub(super) fn replay(shard_rows: &ShardRows, log: &impl ShardLog) -> Result<u64, ReadError> {
    let found = log.group_state(shard_rows.group);
    let purged = found.purged.as_ref().map_or(0, |mark| mark.index);
    let applied = shard_rows.state.applied(shard_rows.group).map_or(0, |applied| applied.index);
    if applied < purged {
        let reason = format!("the rows end at entry {applied}, but the log begins after {purged}");
        return Err(ReadError { reason });
    }
    let last = found.last_index.unwrap_or(applied).max(applied);
    let mut next = applied + 1;
    let (mut pieces, mut writes) = (RecordAssembler::default(), None);
    while next <= last {
        let entries = log.entries(shard_rows.group, next, last + 1)?;
        let Some(up_to) = entries.last().map(|entry| entry.index) else {
            return Err(ReadError { reason: format!("entry {next} of the log is missing") });
        };
        let mut folding = match writes.take() {
            Some(folding) => folding,
            None => {
                let (head, local_head) = load_heads(shard_rows)?;
                WriteBatch::new(shard_rows.clone(), head, local_head)
            }
        };
        for entry in &entries {
            if let Some(record) = pieces.take(Record::decode(&entry.bytes)?)? {
                folding.apply(&record)?;
            }
        }
        next = up_to + 1;
        if !pieces.is_empty() && next <= last {
            // If the applied index were in the middle of a record, its beginning would never be
            // read again.
            writes = Some(folding);
            continue;
        }
        shard_rows.state.apply(shard_rows.group, |applying| {
            applying.put_effects(up_to, folding.seal().effects);
            applying.set_applied(Applied { index: up_to, metadata: Bytes::new() });
            Ok(())
        })?;
    }
    Ok(last)
}

/// Joins the parts of records that span several log entries.
#[derive(Debug, Default)]
pub(crate) struct RecordAssembler {
    bytes: Vec<u8>,
    count: u64,
}

impl RecordAssembler {
    /// Returns whether no record is incomplete.
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Adds an entry of a log that is read from any record on; returns the long record that it
    /// completes. Release 0.1.0 trimmed logs in the middle of records: such a rest is skipped.
    pub(crate) fn take_piece(&mut self, entry: &Bytes) -> Result<Option<Record>, ReadError> {
        if !is_piece(entry) {
            // A stop cut the gathered record short.
            self.bytes.clear();
            return Ok(None);
        }
        match Record::decode(entry)? {
            Record::Piece { at, .. } if at > 0 && self.bytes.is_empty() => Ok(None),
            piece => self.take(piece),
        }
    }

    /// Adds an entry; returns the record that it completes, if any.
    pub(crate) fn take(&mut self, record: Record) -> Result<Option<Record>, ReadError> {
        let Record::Piece { at, left: remaining, bytes } = record else {
            // A stop cut the gathered record short.
            self.bytes.clear();
            return Ok(Some(record));
        };
        if at == 0 {
            self.bytes.clear();
            self.count = 0;
        }
        if at != self.count {
            return Err(ReadError {
                reason: "a part of a record is missing in the log".to_owned(),
            });
        }
        self.count += 1;
        self.bytes.extend_from_slice(&bytes);
        if remaining > 0 {
            return Ok(None);
        }
        let whole = Bytes::from(std::mem::take(&mut self.bytes));
        Ok(Some(Record::decode(&whole)?))
    }
}

/// Returns where the log begins for readers, and what it does not contain.
fn log_start(
    log: &Log,
    shard_rows: &ShardRows,
    local_head: &LocalHead,
) -> Result<LogStart, ReadError> {
    let cut = log.state(shard_rows.group).purged;
    let mut log_start = cut.as_ref().map(LogStart::of_mark).transpose()?.unwrap_or_default();
    log_start.vector.join(&local_head.synced);
    Ok(log_start)
}

/// Returns a new actor, and the last operation of the one before if that may be continued.
fn actors(
    shard_rows: &ShardRows,
    head: &Head,
    local_head: &LocalHead,
    env: &Env,
) -> (Actor, Option<Dot>) {
    let Member { node, short_incarnation } = shard_rows.member;
    let last = latest_actor(&head.vector, shard_rows.member);
    if let Some(last) = last.filter(|_| planted::active(Bug::ActorReused)) {
        return (last, None);
    }
    let is_closed = local_head.closed && shard_rows.state.rebuilt().is_none();
    // Other namespaces may have the same actor if it was not drawn at random.
    let closed = last.filter(|last| is_closed && last.is_random());
    let new = next_actor(&head.vector, Actor { node, short_incarnation, run: 0 }, env);
    (new, closed.map(|actor| Dot { actor, counter: head.vector.of(actor) }))
}
