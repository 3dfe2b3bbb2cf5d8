//! The index of a shard's deadlines, and the removal of expired values (rule R10).
//!
//! The origin of a value removes it first. Other nodes wait for a time that grows with their id, so that one
//! operation usually suffices, also when the origin is gone.
//!
//! Promises: the index is a function of the cells. A replica that takes no writes removes nothing. The cost of
//! a step does not grow with the rows that earlier steps have removed. Relies on `expiry_clock` for the time.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::commit_batch::CommitBatch;
use super::rows::{self, all_deadlines, deadline_key, deadlines_after, key_of_deadline};
use super::types::ReadError;
use super::worker::{ShardCommand, ShardWorker};
use super::write_batch::WriteBatch;
use super::{Shard, ShardInner};
use crate::limits::{EVENTUAL_BATCH_BYTES, EXPIRY_GRACE_MS, EXPIRY_LOAD_FACTOR, EXPIRY_STEP_KEYS};
use tetrarch_model::eventual::{Cell, CellReader, Dot, Field, LocalError, Member, Record, expiry};
use tetrarch_storage::budget::{DiskPressure, Purpose};

/// The rows of the index at which the worker continues.
#[derive(Debug)]
pub(super) struct ExpiryCursors {
    /// For the values that this node has written.
    own: Bytes,
    /// For all values, after the grace period.
    all: Bytes,
    /// Whether a key was passed because of an incomplete state sync.
    has_skipped: bool,
}

impl Default for ExpiryCursors {
    fn default() -> Self {
        Self { own: all_deadlines().start, all: all_deadlines().start, has_skipped: false }
    }
}

impl ExpiryCursors {
    /// Goes back to the first row that a batch adds to the index: a value may arrive after its deadline.
    pub(super) fn rewind_for(&mut self, writes: &WriteBatch) {
        let mut changed = writes.rows.range::<Bytes, _>(all_deadlines());
        let Some((added, _)) = changed.find(|(_, value)| value.is_some()) else { return };
        for cursor in [&mut self.own, &mut self.all] {
            if *added < *cursor {
                cursor.clone_from(added);
            }
        }
    }
}

impl WriteBatch {
    /// Updates the index for a change of a cell.
    pub(super) fn index_deadlines(&mut self, key: &[u8], old: Option<&Cell>, new: Option<&Cell>) {
        if !old.into_iter().chain(new).any(Cell::has_deadline) {
            return;
        }
        let data_type = self.shard_rows.data_type;
        let [old, new] =
            [old, new].map(|cell| cell.map(|cell| cell.deadlines(data_type)).unwrap_or_default());
        for deadline_ms in old.symmetric_difference(&new) {
            self.put_row(
                deadline_key(*deadline_ms, key),
                new.contains(deadline_ms).then(Bytes::new),
            );
        }
    }
}

/// Keys, each with the `after` that continues behind it, and the `after` of the next page.
type ExpiringKeys = (Vec<(Bytes, Bytes)>, Option<Bytes>);

impl Shard {
    /// Returns up to `limit` stored keys whose reads differ between two times, and the `after` of the next
    /// page if there may be one. Blocks.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub fn keys_expiring(
        &self,
        one_ms: u64,
        other_ms: u64,
        after: Option<&Bytes>,
        limit: usize,
    ) -> Result<ExpiringKeys, ReadError> {
        let from = after.map(|row| rows::after(row)).unwrap_or_default();
        let from = from.max(deadlines_after(one_ms.min(other_ms)));
        let found =
            self.inner.shard_rows.scan(&(from..deadlines_after(one_ms.max(other_ms))), limit)?;
        let last = found.last().filter(|_| found.len() >= limit);
        let next = last.map(|(row, _)| Bytes::copy_from_slice(row));
        let keys = found.iter().map(|(row, _)| (key_of_deadline(row), Bytes::copy_from_slice(row)));
        Ok((keys.collect(), next))
    }
}

impl ShardInner {
    /// Sends the worker a step of the expiry, unless one waits. With a full queue the next tick does it.
    pub(super) fn queue_expiry(&self) {
        if !self.is_expiry_queued.swap(true, Ordering::AcqRel)
            && self.queue.try_send(ShardCommand::Expire).is_err()
        {
            self.is_expiry_queued.store(false, Ordering::Release);
        }
    }

    /// Returns how long this node leaves an expired value to other nodes.
    fn expiry_grace_ms(&self) -> u64 {
        let settings = self.settings.read();
        let before = settings.nodes.iter().filter(|node| node.0 < self.shard_rows.member.node);
        (1 + before.count() as u64) * EXPIRY_GRACE_MS
    }
}

impl ShardWorker {
    /// Removes some expired values, and queues another step if more are due.
    pub(super) fn expire(&mut self, batch: &mut CommitBatch) -> Result<(), ReadError> {
        let inner = &self.inner;
        inner.is_expiry_queued.store(false, Ordering::Release);
        let Some(now_ms) = inner.confirmed_time_ms() else { return Ok(()) };
        let is_open = batch.writes.check_write(&inner.settings.read(), b"").is_ok();
        let admitted =
            inner.shard_rows.state.admit(&inner.log, DiskPressure::None, 0, || Purpose::Reserved);
        if !is_open || admitted.is_err() {
            return Ok(());
        }
        let (me, late_ms) =
            (inner.shard_rows.member, now_ms.saturating_sub(inner.expiry_grace_ms()));
        if self.expiry_cursors.has_skipped && !batch.writes.is_syncing() {
            self.expiry_cursors = ExpiryCursors::default();
        }
        let own = self.expiry_cursors.own.clone()..deadlines_after(now_ms);
        self.expiry_cursors.own = self.expire_rows(&own, now_ms, Some(me), batch)?;
        let all = self.expiry_cursors.all.clone()..deadlines_after(late_ms);
        self.expiry_cursors.all = self.expire_rows(&all, late_ms, None, batch)?;
        Ok(())
    }

    /// Removes what has expired at a time from the first keys in a range of the index; with `origin`, only
    /// from keys with an expired value of that member. Returns the row at which to continue.
    fn expire_rows(
        &mut self,
        range: &Range<Bytes>,
        time_ms: u64,
        origin: Option<Member>,
        batch: &mut CommitBatch,
    ) -> Result<Bytes, ReadError> {
        let waiting = self.inner.queue.max_capacity() - self.inner.queue.capacity();
        let keys_max = EXPIRY_STEP_KEYS + EXPIRY_LOAD_FACTOR * waiting;
        let bytes_max =
            EVENTUAL_BATCH_BYTES + EXPIRY_LOAD_FACTOR * self.inner.waiting.load(Ordering::Relaxed);
        let mut bytes = 0;
        for (at, (row, _)) in batch.writes.scan(range, keys_max + 1)?.into_iter().enumerate() {
            if at >= keys_max || bytes >= bytes_max {
                self.inner.queue_expiry();
                return Ok(Bytes::copy_from_slice(&row));
            }
            let key = key_of_deadline(&row);
            // An earlier row of the same key may have removed it.
            let Some(cell) = batch.writes.cell(&key, &Field::default())? else { continue };
            bytes +=
                key.len() + cell.live.values().map(|it| it.content.value_bytes()).sum::<usize>();
            let expired = cell.expired(self.inner.shard_rows.data_type, time_ms);
            if expired
                .iter()
                .any(|dot| origin.is_none_or(|origin| origin == Member::from(dot.actor)))
            {
                self.remove_expired(key, expired, batch)?;
            }
        }
        Ok(range.end.clone())
    }

    fn remove_expired(
        &mut self,
        key: Bytes,
        expired: Vec<Dot>,
        batch: &mut CommitBatch,
    ) -> Result<(), ReadError> {
        let origin = self.origin(batch);
        match expiry(self.inner.shard_rows.data_type, &batch.writes, origin, key, expired) {
            Ok(kind) => {
                let op = self.own_op(batch, kind);
                self.inner.counts.expired.fetch_add(1, Ordering::Relaxed);
                batch.record(&Record::Op(op))
            }
            Err(LocalError::Refused(_incomplete)) => {
                self.expiry_cursors.has_skipped = true;
                Ok(())
            }
            Err(LocalError::View(error)) => Err(error),
        }
    }
}
