//! The node's Raft log, shared by all groups: one sequence of segment files, and one sync for all
//! waiting writes.
//!
//! Why it exists: acknowledged writes are kept here. One writer thread drains the queue, writes one
//! batch, syncs once, and runs the completions in queue order, so that many groups cost few syncs.
//!
//! Promises:
//! * A completion gets `Ok` only when its record, and every record queued before it, is durable.
//!   Completions run strictly in queue order, on the writer's thread.
//! * Appended entries are readable when `append` returns. Nothing here blocks on the disk except
//!   `open`, and `read` of entries that are no longer in memory.
//! * After the first failed write or sync the log is poisoned: queued requests complete with an
//!   error. Later requests change nothing and complete with an error at once, on the caller's
//!   thread. Nothing is retried; only a restart helps, because it reads what is really on the disk.
//! * A batch for which the disk has no segment waits until it has one, or the log is closed.
//! * `open` refuses any damage except a torn last batch that was never acknowledged: also a segment
//!   that is short, or missing and still needed, and a log that ends before its high-water mark.
//!
//! The queue has no bound of its own, because `append` may not block. Callers ask `State::admit` first.
//!
//! Relies on: `Disk`, and on callers that purge only entries covered by a checkpoint.

mod cache_size;
mod durable_entries;
mod end_check;
mod end_mark;
mod format;
mod index;
mod metrics;
mod offline;
#[cfg(feature = "planted-bugs")]
mod planted_late_write;
mod preallocate;
mod provisional;
mod read;
mod recover;
mod rewrite;
mod segment;
mod shared;
mod space;
mod trouble;
mod types;
mod write_queue;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

pub use durable_entries::DurableEntries;
pub use end_mark::end_mark_path;
pub use metrics::LogMetrics;
pub use offline::OfflineLog;
pub(crate) use segment::Segment;
pub use segment::has_segments;
pub use segment::segment_bytes_for;
pub use trouble::DiskProblem;
pub use types::{EncodedLogId, Entry, FlushCallback, GroupState, LogOptions, LogStats};

use crate::limits::{LOG_DEFERRED_WRITE, LOG_ENTRY_PART, LOG_EVENTUAL_ENTRY_PART, LOG_SPACE_RETRY};
use crate::{Disk, GroupId, StorageError};
use end_mark::EndMarkFile;
use shared::Shared;
use space::entry_bytes_max;
use tetrarch_runtime::{CollectBTree, Env};
use write_queue::WriteQueue;
use writer::Writer;

/// Ends the writer's thread when the last handle is dropped.
#[derive(Debug)]
struct WriterGuard {
    shared: Arc<Shared>,
}

impl Drop for WriterGuard {
    fn drop(&mut self) {
        self.shared.queue.lock().closing = true;
        self.shared.wake.notify_one();
    }
}

/// A handle to the node's log; clones share it. End it with `close`: dropping the last handle also
/// writes the queue, but does not wait for that.
#[derive(Clone, Debug)]
pub struct Log {
    shared: Arc<Shared>,
    _guard: Arc<WriterGuard>,
    inline: Option<Arc<Mutex<Writer>>>,
    /// The segment size of the options. It limits new entries, also while older ones need larger segments.
    configured_bytes: u64,
}

impl Log {
    /// Reads the segments below `dir` and starts the writer.
    ///
    /// # Errors
    ///
    /// `Corrupt` for any damage except a torn last batch; it names the file and the offset.
    #[allow(clippy::needless_pass_by_value, reason = "the log keeps these values")]
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        mut options: LogOptions,
        env: &Env,
        metrics: LogMetrics,
    ) -> Result<Self, StorageError> {
        assert!(
            (16 * 1024..=1 << 31).contains(&options.segment_bytes)
                && options.segment_bytes.is_multiple_of(format::SECTOR),
            "segment_bytes must be between 16 KiB and 2 GiB and a multiple of the sector size"
        );
        let mut recovered = recover::recover(&disk, &dir, &options)?;
        let numbers = recovered.numbers;
        let log_index = std::mem::take(&mut recovered.log_index);
        let (configured_bytes, needed) = (options.segment_bytes, log_index.segment_bytes_needed());
        if needed > configured_bytes {
            tracing::warn!(
                segment_bytes = needed,
                "the log uses larger segments than segment-mib, because it has a long entry from before that setting \
                 was lowered. Nothing needs to be done: the setting applies from the first start after the entry is purged"
            );
            options.segment_bytes = needed;
            recovered.pool.resize(needed)?;
        }
        let inline = options.inline;
        let shared = Arc::new(Shared {
            queue: Mutex::new(WriteQueue::recovered(&log_index)),
            wake: Condvar::new(),
            closed: tokio::sync::Notify::new(),
            log_index: Mutex::new(log_index),
            options,
            metrics,
            clock: Arc::clone(&env.clock),
            recovered: numbers.reported_lsn,
            flushed: AtomicU64::new(numbers.reported_lsn),
            writes_marks: false.into(),
            is_provisional: false.into(),
            fsyncs: AtomicU64::new(0),
            batches: AtomicU64::new(0),
            spares: AtomicUsize::new(0),
            segment_space: 0.into(),
            is_shrinking: false.into(),
        });
        let (pool, position) = (recovered.pool, recovered.position);
        let (rng, mark) = (Arc::clone(&env.rng), EndMarkFile::new(disk, &dir));
        let mut writer = Writer::new(Arc::clone(&shared), rng, pool, mark, position, numbers)?;
        let inline = if inline {
            Some(Arc::new(Mutex::new(writer)))
        } else {
            let shared = Arc::clone(&shared);
            writer.fill_in_background(&env.tasks);
            env.tasks.thread("log", move || run(&shared, writer));
            None
        };
        let _guard = Arc::new(WriterGuard { shared: Arc::clone(&shared) });
        Ok(Self { shared, _guard, inline, configured_bytes })
    }

    /// Returns the groups that have a record in the log.
    pub fn groups(&self) -> Vec<GroupId> {
        let queue = self.shared.queue.lock();
        let some = queue.groups.iter().filter(|(_, group)| group.state() != GroupState::default());
        some.map(|(id, _)| *id).collect()
    }

    /// Returns the state of a group, including changes that are not durable yet; the default for an
    /// unknown group.
    pub fn state(&self, group: GroupId) -> GroupState {
        let queue = self.shared.queue.lock();
        queue.groups.get(&group).map(write_queue::QueuedGroup::state).unwrap_or_default()
    }

    /// Appends entries; they are readable on return.
    ///
    /// # Panics
    ///
    /// When the entries leave a gap or overlap, or one is larger than `entry_bytes_max`.
    pub fn append(&self, group: GroupId, entries: Vec<Entry>, done: FlushCallback) {
        let max = self.entry_bytes_max();
        for entry in &entries {
            assert!(
                entry.bytes.len() <= max,
                "group {group}: entry {} has {} bytes, {max} fit",
                entry.index,
                entry.bytes.len()
            );
        }
        let chunk_max = self.shared.chunk_max();
        self.queue(|queue| queue.append(group, entries, chunk_max, done));
    }

    /// Returns the size of the largest entry.
    pub fn entry_bytes_max(&self) -> usize {
        entry_bytes_max(self.configured_bytes, LOG_ENTRY_PART)
    }

    /// Returns the size of the largest entry of an eventual namespace.
    pub fn eventual_entry_bytes_max(&self) -> usize {
        entry_bytes_max(self.configured_bytes, LOG_EVENTUAL_ENTRY_PART)
    }

    /// Saves a vote, in order with the entries.
    pub fn save_vote(&self, group: GroupId, vote: Bytes, done: FlushCallback) {
        self.queue(|queue| queue.save_vote(group, vote, done));
    }

    /// Saves a group's committed log id. The newest one is written after the entries queued so far: with
    /// the first batch after half of `LOG_DEFERRED_WRITE`, or else at the end of that time.
    pub fn save_committed(&self, group: GroupId, committed: Bytes) {
        let now = self.shared.clock.now();
        self.write_deferred(|queue| queue.save_committed(group, committed, now));
    }

    /// Removes the entries after an index, or all entries for `None`.
    pub fn truncate_after(&self, group: GroupId, index: Option<u64>) {
        self.queue(|queue| queue.truncate_after(group, index));
    }

    /// Removes the entries up to a log id. If the log is empty then, its next entry is the one
    /// after that log id, however far ahead (a snapshot was installed). A log id at or behind the
    /// last purged one changes nothing.
    pub fn purge(&self, group: GroupId, up_to: EncodedLogId, done: FlushCallback) {
        self.queue(|queue| queue.purge(group, up_to, done));
    }

    /// Stores a small value of the node under a number; its write is deferred like that of
    /// committed log ids.
    pub fn note(&self, key: u64, value: Bytes) {
        let now = self.shared.clock.now();
        self.write_deferred(|queue| queue.note(key, value, now));
    }

    /// Returns all notes.
    pub fn notes(&self) -> BTreeMap<u64, Bytes> {
        self.shared.queue.lock().notes.clone()
    }

    /// Removes everything of a group except its vote: a forgotten vote could be cast twice.
    pub fn drop_group(&self, group: GroupId, done: FlushCallback) {
        self.queue(|queue| queue.drop_group(group, done));
    }

    /// Runs the callback once everything queued before is durable; deferred log ids and notes may
    /// follow later.
    pub fn flush(&self, done: FlushCallback) {
        self.queue(|queue| queue.barrier(done));
    }

    /// Returns entries of a range, up to `bytes_max` in all but at least one if the range has any,
    /// and none outside of the log. Reads files for entries that are no longer in memory.
    pub fn read(
        &self,
        group: GroupId,
        from: u64,
        to_exclusive: u64,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        loop {
            let (on_disk, entries) =
                self.shared.queue.lock().read(group, from, to_exclusive, bytes_max);
            if on_disk.is_empty() {
                return Ok(entries);
            }
            let entries = self.read_durable(group, on_disk, bytes_max)?;
            // No entries: a purge or truncation came in between, and the write queue reflects it by
            // now.
            if !entries.is_empty() {
                return Ok(entries);
            }
        }
    }

    /// Returns whether callers should refuse new work: the queue is too long, or the log is poisoned.
    pub fn is_overloaded(&self) -> bool {
        let queue = self.shared.queue.lock();
        let queued = queue.queue_bytes > self.shared.options.queue_bytes_max;
        queued || queue.poisoned.is_some()
    }

    /// Returns the bytes of all segment files.
    pub fn disk_bytes(&self) -> u64 {
        let used = self.shared.log_index.lock().segments.len();
        let files = used + self.shared.spares.load(Ordering::Relaxed);
        u64::try_from(files).unwrap_or(u64::MAX).saturating_mul(self.shared.options.segment_bytes)
    }

    /// Returns why the log accepts no more writes, if it is poisoned.
    pub fn poisoned(&self) -> Option<String> {
        self.shared.queue.lock().poisoned.clone()
    }

    /// Runs the hook once when the log is poisoned, on the writer's thread; at once if it is
    /// poisoned already.
    pub fn on_failure(&self, hook: Box<dyn FnOnce(&StorageError) + Send>) {
        let mut queue = self.shared.queue.lock();
        if let Some(reason) = queue.poisoned.clone() {
            drop(queue);
            hook(&StorageError::Poisoned { reason });
        } else {
            queue.on_poison.push(hook);
        }
    }

    /// Returns sizes and counters of the log.
    pub fn stats(&self) -> LogStats {
        let cached_bytes = self.shared.queue.lock().cache_size.bytes();
        let log_index = self.shared.log_index.lock();
        let groups = log_index.groups.iter();
        LogStats {
            segments: log_index.segments.len(),
            spares: self.shared.spares.load(Ordering::Relaxed),
            bytes: log_index.segments.values().map(|segment| segment.len).sum(),
            live_bytes: groups.map(|(id, group)| (*id, group.live_bytes)).collect_btree(),
            fsyncs: self.shared.fsyncs.load(Ordering::Relaxed),
            batches: self.shared.batches.load(Ordering::Relaxed),
            cached_bytes,
        }
    }

    /// Writes the queue batch by batch and frees segments, for a log without a thread
    /// (`LogOptions::inline`). Completions run inside this call. Returns the number of batches.
    ///
    /// # Panics
    ///
    /// When the log has a thread.
    pub fn drive(&self) -> usize {
        let writer = self.inline.as_ref().expect("drive is called only on an inline log");
        let mut writer = writer.lock();
        let mut batches = usize::from(writer.is_waiting() && writer.resume());
        while !writer.is_waiting() {
            let batch = {
                let mut queue = self.shared.queue.lock();
                if !queue.has_work() && !queue.has_deferred() && !writer.has_work() {
                    return batches;
                }
                queue.take(self.shared.chunk_max())
            };
            writer.write_batch(batch);
            batches += 1;
        }
        batches
    }

    /// Returns whether [`Log::drive`] has left a batch that waits for space.
    pub fn is_waiting(&self) -> bool {
        self.inline.as_ref().is_some_and(|writer| writer.lock().is_waiting())
    }

    /// Writes the whole queue and ends the thread. Later requests complete with an error.
    pub async fn close(self) {
        if self.inline.is_some() {
            self.drive();
            return;
        }
        let closed = self.shared.closed.notified();
        tokio::pin!(closed);
        closed.as_mut().enable();
        {
            let mut queue = self.shared.queue.lock();
            queue.closing = true;
            if queue.closed {
                return;
            }
        }
        self.shared.wake.notify_one();
        closed.await;
    }

    fn queue(&self, change: impl FnOnce(&mut WriteQueue)) {
        let mut queue = self.shared.queue.lock();
        if let Some(error) = queue.closed_error() {
            drop(queue);
            refuse(change, error);
            return;
        }
        change(&mut queue);
        if queue.waits_since.is_none() && queue.has_work() {
            queue.waits_since = Some(self.shared.clock.now());
        }
        let wake = std::mem::take(&mut queue.is_writer_waiting);
        drop(queue);
        if wake {
            self.shared.wake.notify_one();
        }
    }

    fn write_deferred(&self, change: impl FnOnce(&mut WriteQueue)) {
        let mut queue = self.shared.queue.lock();
        if queue.closed_error().is_some() {
            return;
        }
        let first = !queue.has_deferred();
        change(&mut queue);
        // An idle writer has to be woken, because its wait has a deadline now.
        let wakes_in_time =
            queue.writer_wakes_at.is_some_and(|at| queue.deferred_due() >= Some(at));
        drop(queue);
        if first && !wakes_in_time {
            self.shared.wake.notify_one();
        }
    }
}

/// Completes the requests of a refused change with an error: they go into a separate queue, never
/// into the log's.
fn refuse(change: impl FnOnce(&mut WriteQueue), error: StorageError) {
    let mut refused = WriteQueue::default();
    change(&mut refused);
    complete(refused.take(usize::MAX), &Arc::new(error));
}

fn complete(requests: Vec<write_queue::QueuedWrite>, error: &Arc<StorageError>) {
    for request in requests {
        if let Some(done) = request.done {
            done(Err(Arc::clone(error)));
        }
    }
}

/// Runs the writer's thread.
fn run(shared: &Shared, mut writer: Writer) {
    while let Some(batch) = next_batch(shared, &writer) {
        writer.write_batch(batch);
        while writer.is_waiting() && !writer.resume() {
            shared.wake.wait_for(&mut shared.queue.lock(), LOG_SPACE_RETRY);
        }
    }
    // Dropped before the end is signalled: a caller that waits for it may remove the directory.
    drop(writer);
    let mut queue = shared.queue.lock();
    queue.closed = true;
    let late = queue.take(usize::MAX);
    let error = queue.closed_error().map(Arc::new);
    drop(queue);
    if let Some(error) = error {
        complete(late, &error);
    }
    shared.closed.notify_waiters();
}

/// Waits for something to write; returns `None` when the log is closed and everything is written.
fn next_batch(shared: &Shared, writer: &Writer) -> Option<Vec<write_queue::QueuedWrite>> {
    // Committed log ids follow a batch soon. If the writer wakes by itself in time for them, they do
    // not have to wake it.
    let after_batch = shared.clock.now() + LOG_DEFERRED_WRITE;
    let mut queue = shared.queue.lock();
    loop {
        if queue.has_work() || writer.has_work() {
            break;
        }
        if queue.closing && !queue.has_deferred() {
            return None;
        }
        let due = queue.deferred_due().into_iter().chain(writer.retry_at()).min();
        let now = shared.clock.now();
        if queue.closing || due.is_some_and(|due| now >= due) {
            break;
        }
        let wakes_at = due.into_iter().chain((now < after_batch).then_some(after_batch)).min();
        (queue.is_writer_waiting, queue.writer_wakes_at) = (true, wakes_at);
        match wakes_at {
            Some(at) => {
                shared.wake.wait_for(&mut queue, at.since(now));
            }
            None => shared.wake.wait(&mut queue),
        }
        (queue.is_writer_waiting, queue.writer_wakes_at) = (false, None);
    }
    // A busy group commits with each batch, but one committed log id in a while is enough.
    // It goes with a batch of entries before it would need one of its own.
    let soon = shared.clock.now() + LOG_DEFERRED_WRITE / 2;
    let is_due = queue.closing || queue.deferred_due() <= Some(soon);
    let bytes_max = shared.chunk_max();
    Some(if is_due { queue.take(bytes_max) } else { queue.take_queued(bytes_max) })
}
