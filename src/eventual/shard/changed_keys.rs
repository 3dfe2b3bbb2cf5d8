//! The keys that a part of the log has changed, and the position of a watch among them.
//!
//! A watch sends the present state of each such key, which may be newer than the log entry. So its
//! position has two vectors: the operations that it need not report again, and those that it may have shown.
//!
//! Promises: a reader that reads each key which [`FeedPosition::next_key`] names has the state of the
//! replica once it is at the end of the log, also if it has moved between replicas with [`Shard::locate`].

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Shard;
use super::open::RecordAssembler;
use super::types::{LogUnavailable, ReadError};
use crate::limits::RECENT_REMOVALS_MAX;
use tetrarch_model::NamespaceId;
use tetrarch_model::eventual::{Actor, CellChange, Dot, OpKind, Record, Vector, is_piece};
use tetrarch_runtime::planted::{self, Bug};

/// The keys that some successive log entries have changed.
#[derive(Debug)]
pub struct ChangedKeys {
    /// The entries.
    pub entries: Range<u64>,
    /// The keys in ascending order, each once. The number of a key is its place here.
    pub keys: Vec<Bytes>,
    records: Vec<Changed<usize>>,
    /// The operations that the entries have added to the replica's vector.
    vector: Vector,
}

/// A record, with its keys or their numbers.
#[derive(Debug)]
struct Changed<K> {
    /// The last log entry of the record.
    index: u64,
    cause: Cause,
    keys: Vec<K>,
}

#[derive(Debug)]
enum Cause {
    Op(Dot),
    /// Rows of a state sync whose source had this vector.
    Merge(Vector),
    /// The end of a state sync.
    Reached(Vector),
}

impl Cause {
    /// Adds the operations that are complete with this record.
    fn add_to(&self, vector: &mut Vector) {
        match self {
            Self::Op(dot) => {
                let counter = vector.0.entry(dot.actor).or_default();
                *counter = dot.counter.max(*counter);
            }
            Self::Merge(_) => {}
            Self::Reached(reached) => vector.join(reached),
        }
    }
}

/// The latest removals that left a marker. An operation that only removes such markers changes no read.
#[derive(Debug, Default)]
pub struct RecentRemovals(Mutex<Removals>);

#[derive(Debug, Default)]
struct Removals {
    all: BTreeSet<(NamespaceId, Dot)>,
    oldest_first: VecDeque<(NamespaceId, Dot)>,
}

impl RecentRemovals {
    /// Takes note of an operation, and returns whether it may change what reads return.
    fn observe(&self, namespace: NamespaceId, dot: Dot, changes: &[CellChange]) -> bool {
        if changes.iter().any(CellChange::adds_version) {
            return true;
        }
        let resets_counter = changes.iter().any(|change| change.put.is_some());
        let leaves_marker = resets_counter || changes.iter().any(CellChange::is_tracked);
        let Removals { all, oldest_first } = &mut *self.0.lock();
        if leaves_marker && all.insert((namespace, dot)) {
            oldest_first.push_back((namespace, dot));
            if all.len() > RECENT_REMOVALS_MAX
                && let Some(oldest) = oldest_first.pop_front()
            {
                all.remove(&oldest);
            }
        }
        let mut removed = changes.iter().flat_map(|change| &change.removes);
        resets_counter || removed.any(|removed| !all.contains(&(namespace, removed.dot)))
    }
}

/// Returns what a record changes for readers.
fn changed(
    namespace: NamespaceId,
    index: u64,
    record: Record,
    removals: &RecentRemovals,
) -> Option<Changed<Bytes>> {
    let (cause, mut keys) = match record {
        Record::Op(op) => match op.kind {
            OpKind::Write { key, changes, .. } if removals.observe(namespace, op.dot, &changes) => {
                (Cause::Op(op.dot), vec![key])
            }
            OpKind::Write { .. } | OpKind::StabilityAck { .. } => (Cause::Op(op.dot), Vec::new()),
        },
        Record::Merge(_) if planted::active(Bug::WatchSkipsMerges) => return None,
        Record::Merge(merge) => {
            (Cause::Merge(merge.vector), merge.cells.into_iter().map(|cell| cell.0).collect())
        }
        Record::Reached(reached) => (Cause::Reached(reached.vector), Vec::new()),
        Record::Final(_)
        | Record::Requests(_)
        | Record::Closed
        | Record::Piece { .. }
        | Record::Gate(_)
        | Record::Clock(_) => return None,
    };
    keys.dedup();
    Some(Changed { index, cause, keys })
}

impl ChangedKeys {
    fn new(entries: Range<u64>, found: Vec<Changed<Bytes>>) -> Self {
        let mut all: Vec<&Bytes> = found.iter().flat_map(|record| &record.keys).collect();
        all.sort_unstable();
        all.dedup();
        // Copies, so that no key keeps its log entry in memory.
        let keys: Vec<Bytes> = all.into_iter().map(|key| Bytes::copy_from_slice(key)).collect();
        let (mut vector, mut records) = (Vector::default(), Vec::with_capacity(found.len()));
        for Changed { index, cause, keys: own } in found {
            cause.add_to(&mut vector);
            let numbers = own.iter().map(|key| keys.partition_point(|other| other < key));
            records.push(Changed { index, cause, keys: numbers.collect() });
        }
        Self { entries, keys, records, vector }
    }

    /// Returns the numbers of the keys from one on and below another.
    pub fn numbers(&self, from: &Bytes, to: Option<&Bytes>) -> Range<usize> {
        let place = |bound: &Bytes| self.keys.partition_point(|key| key < bound);
        place(from)..to.map_or(self.keys.len(), place)
    }

    /// Returns the approximate memory in bytes.
    pub fn bytes(&self) -> usize {
        let keys = self.keys.iter().map(|key| size_of::<Bytes>() + key.len());
        let records =
            self.records.iter().map(|it| size_of_val(it) + size_of_val(it.keys.as_slice()));
        keys.chain(records).sum::<usize>() + self.vector.0.len() * size_of::<Dot>()
    }
}

/// A position in the log of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalPosition {
    /// Identifies the log. A member would not: an old copy of its directory has another log.
    actor: Actor,
    /// The first entry of the next record.
    pub next: u64,
    /// The number of keys of that record that are done.
    keys_done: usize,
    /// The entry at which the reader joined this log. A later merge is always reported, since it may
    /// repair rows without a new operation.
    came_at: u64,
}

/// The position of a reader of changed keys, valid at every replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedPosition {
    /// The position at the replica that was read last.
    pub local: LocalPosition,
    /// The operations whose keys were read after them.
    pub done: Vector,
    /// The operations that the keys may have reflected when they were read.
    pub shown: Vector,
}

impl FeedPosition {
    /// Moves to the next key to read, and returns its number; `None` at the end of the page. It passes
    /// over keys outside `wanted`, and those that the caller has read since it got the page.
    pub fn next_key(
        &mut self,
        page: &ChangedKeys,
        wanted: &Range<usize>,
        is_read: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let Self { local, done, .. } = self;
        assert!((page.entries.start..=page.entries.end).contains(&local.next), "another page");
        let passed = page.records.partition_point(|it| wanted.is_empty() || it.index < local.next);
        for record in page.records.iter().skip(passed) {
            let is_done = match &record.cause {
                Cause::Op(dot) => done.covers(*dot),
                Cause::Merge(source) => record.index <= local.came_at && done.includes(source),
                Cause::Reached(_) => true,
            };
            while !is_done && let Some(&number) = record.keys.get(local.keys_done) {
                if wanted.contains(&number) && !is_read(number) {
                    return Some(number);
                }
                local.keys_done += 1;
            }
            record.cause.add_to(done);
            (local.next, local.keys_done) = (record.index + 1, 0);
        }
        self.pass_page(page);
        None
    }

    /// Moves to the end of the page that has the position.
    pub fn pass_page(&mut self, page: &ChangedKeys) {
        self.done.join(&page.vector);
        (self.local.next, self.local.keys_done) = (page.entries.end, 0);
    }

    /// Moves to another position in the same log, if this one is between an entry and that.
    pub fn skip(&mut self, from: u64, until: &Self) {
        if (from..until.local.next).contains(&self.local.next) {
            self.done.join(&until.done);
            (self.local.next, self.local.keys_done) = (until.local.next, 0);
        }
    }

    /// Forgets the operations beyond a vector, so that a replica with only that is not behind. What the reader
    /// has seen of them stays in its copy until their keys change at that replica.
    pub fn forget_beyond(&mut self, vector: &Vector) {
        limit_to(&mut self.done, vector);
        limit_to(&mut self.shown, vector);
    }
}

fn limit_to(vector: &mut Vector, limit: &Vector) {
    vector.0.retain(|actor, counter| {
        *counter = limit.of(*actor).min(*counter);
        *counter > 0
    });
}

/// Why a reader cannot continue at a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotLocated {
    /// The replica lacks operations that the reader may have seen.
    Behind,
    /// The log does not name all keys that have changed since the position.
    Trimmed,
}

impl Shard {
    /// Returns the keys that were changed from an applied log entry on, by at least one record. Blocks.
    ///
    /// # Errors
    ///
    /// [`LogUnavailable::Trimmed`] when the log does not have the entry.
    pub fn keys_since(
        &self,
        from: u64,
        bytes_max: usize,
        removals: &RecentRemovals,
    ) -> Result<ChangedKeys, LogUnavailable> {
        let (mut pieces, mut next, mut found) = (RecordAssembler::default(), from, Vec::new());
        loop {
            let entries = self.entries(next, bytes_max)?;
            let (is_end, completes_record) = (entries.is_empty(), next > from);
            for (index, bytes) in entries {
                next = index + 1;
                let record = match pieces.take_piece(&bytes)? {
                    None if !is_piece(&bytes) => {
                        Some(Record::decode(&bytes).map_err(ReadError::from)?)
                    }
                    whole => whole,
                };
                found.extend(record.and_then(|it| changed(self.namespace(), index, it, removals)));
                if completes_record && pieces.is_empty() {
                    break;
                }
            }
            if next == from {
                return Err(LogUnavailable::Trimmed);
            }
            // Records become visible whole, so parts at the end are left over from a crash.
            if pieces.is_empty() || is_end {
                return Ok(ChangedKeys::new(from..next, found));
            }
        }
    }

    /// Returns the position at the end of the log.
    pub fn feed_position(&self) -> FeedPosition {
        let actor = self.actor();
        let live = self.inner.live.read();
        let local =
            LocalPosition { actor, next: live.index + 1, keys_done: 0, came_at: live.index };
        FeedPosition { local, done: (*live.vector).clone(), shown: Vector::default() }
    }

    /// Records that the reader has just read rows; returns the last log entry that they may reflect.
    pub fn note_shown(&self, position: &mut FeedPosition) -> u64 {
        let live = self.inner.live.read();
        position.shown.join(&live.vector);
        position.shown.join(&live.local_head.partial_sync);
        live.index
    }

    /// Moves a position of any replica into the log of this one.
    ///
    /// # Errors
    ///
    /// When the reader cannot continue here; the position is then unchanged.
    pub fn locate(&self, position: &mut FeedPosition) -> Result<(), NotLocated> {
        let actor = self.actor();
        let live = self.inner.live.read();
        let log = self.inner.log_positions.lock();
        let mut of_rows = live.local_head.partial_sync.clone();
        of_rows.join(&live.vector);
        if position.local.actor == actor
            && (log.base().index + 1..=live.index + 1).contains(&position.local.next)
            && live.vector.includes(&position.done)
            && of_rows.includes(&position.shown)
        {
            return Ok(());
        }
        if !live.vector.includes(&position.shown) {
            return Err(NotLocated::Behind);
        }
        // A state sync logs only the rows that differ here, which need not be all that differ from what
        // the reader was shown. So the reader joins the log at a moment without unknown synced rows: now,
        // or before a sync at whose start the replica had all that was shown.
        let now = log
            .first_missing_entry(&position.done)
            .filter(|_| live.local_head.partial_sync.0.is_empty())
            .map(|next| (next, live.index, &live.vector));
        let mut starts = log.sync_starts.iter().rev();
        let earlier = starts
            .find(|it| {
                it.vector.includes(&position.shown) && position.done.includes(&it.not_logged)
            })
            .map(|start| (log.base().index + 1, start.index, &start.vector));
        let (next, came_at, vector) = now.or(earlier).ok_or(NotLocated::Trimmed)?;
        position.local = LocalPosition { actor, next, keys_done: 0, came_at };
        // What the replica lacked then is reported when it arrives.
        limit_to(&mut position.done, vector);
        Ok(())
    }
}
