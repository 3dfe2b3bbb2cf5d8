//! The log writer: turns requests into batches, and limits the number of segments.
//!
//! Why it exists: one write and one sync serve all groups that wait at that moment. The writer is a
//! plain struct without a thread of its own, so that a test can call it directly.
//!
//! Promises: completions run in the order of their requests, with `Ok` only once the request is
//! durable. After the first failure nothing is written. Relies on: being the only writer of the
//! log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::end_mark::{EndMark, EndMarkFile};
use super::format::{self, BATCH_HEADER, BatchHeader, Record, SECTOR, SegmentHeader, VERSION};
use super::index::LiveItem;
use super::recover::{Numbers, Position};
use super::rewrite;
use super::segment::{Segment, SegmentPool};
use super::shared::Shared;
use super::space::prepared_bytes;
use super::write_queue::QueuedWrite;
use crate::StorageError;
use crate::limits::{LOG_LARGE_BATCH_BYTES, LOG_SPACE_RETRY, LOG_SPARSE_PART};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Instant, Rng, Tasks, causes};

/// The writer's state: its position in the log, and its buffers.
#[derive(Debug)]
pub(super) struct Writer {
    shared: Arc<Shared>,
    rng: Arc<Rng>,
    pool: SegmentPool,
    end_mark: EndMarkFile,
    segment: Arc<Segment>,
    salt: u64,
    offset: u64,
    lsn: u64,
    /// The moving average of the bytes of about 16 batches.
    batch_bytes: u64,
    /// The oldest segment that is needed, as the last durable batch says.
    floor: u64,
    buffer: Vec<u8>,
    starts: Vec<usize>,
    /// Live items of the oldest segment that are still to be rewritten.
    rewriting: Option<(u64, VecDeque<LiveItem>)>,
    poisoned: Option<String>,
    /// When to try again to allocate a segment, set after an attempt found no space. The writer
    /// tries earlier if it needs the segment. New work is refused until then, so there may be no
    /// batch to trigger the attempt.
    out_of_space: Option<Instant>,
    /// The batch that waits until the disk has space for the next segment.
    waiting: Option<Vec<QueuedWrite>>,
}

impl Writer {
    /// Continues where recovery ended; creates the first segment of a new log.
    pub(super) fn new(
        shared: Arc<Shared>,
        rng: Arc<Rng>,
        pool: SegmentPool,
        end_mark: EndMarkFile,
        position: Option<Position>,
        numbers: Numbers,
    ) -> Result<Self, StorageError> {
        let (mut pool, Numbers { seq, lsn, floor, .. }) = (pool, numbers);
        let Position { segment, salt, offset } = match position {
            Some(position) => position,
            None => roll(&shared, &rng, &mut pool, &Numbers { seq: seq + 1, ..numbers })?,
        };
        let mut writer = Self {
            shared,
            rng,
            pool,
            end_mark,
            segment,
            salt,
            offset,
            lsn,
            batch_bytes: 0,
            floor,
            buffer: Vec::new(),
            starts: Vec::new(),
            rewriting: None,
            poisoned: None,
            out_of_space: None,
            waiting: None,
        };
        writer.end_mark.open()?;
        writer.update_gauges();
        Ok(writer)
    }

    /// Fills new segment files on a separate thread from now on.
    pub(super) fn fill_in_background(&mut self, tasks: &Tasks) {
        self.pool.fill_in_background(tasks);
    }

    /// Returns whether a batch waits for space. No other one may be written before it.
    pub(super) const fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Tries the waiting batch again, if that is due or the log closes; returns whether it is done.
    pub(super) fn resume(&mut self) -> bool {
        let is_due = self.has_work() || self.shared.queue.lock().closing;
        if let Some(requests) = self.waiting.take_if(|_| is_due) {
            self.write_batch(requests);
        }
        !self.is_waiting()
    }

    /// Writes one batch, makes it durable, and runs the completions in order.
    pub(super) fn write_batch(&mut self, requests: Vec<QueuedWrite>) {
        // Its completions would report the records of the waiting batch as durable too.
        assert!(!self.is_waiting(), "no batch is written before one that waits for space");
        let result = match &self.poisoned {
            Some(reason) => Err(StorageError::Poisoned { reason: reason.clone() }),
            None => self.commit(&requests),
        };
        if matches!(result, Ok(false)) {
            (self.waiting, self.rewriting) = (Some(requests), None);
            self.shared.segment_space.store(0, Ordering::Relaxed);
            return;
        }
        let result = result.map(drop).map_err(Arc::new);
        if let Err(error) = &result {
            self.poison(error);
        }
        {
            let mut queue = self.shared.queue.lock();
            queue.written(&requests, result.is_ok(), self.shared.options.cache_bytes);
            let now = self.shared.clock.now();
            queue.longest_write =
                queue.longest_write.max(queue.waits_since.map(|it| now.since(it)));
            queue.waits_since = queue.has_work().then_some(now);
            self.shared.metrics.queue_bytes.set(i64::try_from(queue.queue_bytes).unwrap_or(0));
            let cached_bytes = queue.cache_size.bytes();
            self.shared.metrics.cache_bytes.set(i64::try_from(cached_bytes).unwrap_or(0));
        }
        for request in requests {
            if let Some(done) = request.done {
                done(result.clone());
            }
        }
        if self.poisoned.is_none()
            && let Err(error) = self.make_space()
        {
            self.poison(&Arc::new(error));
        }
    }

    /// Returns whether there is work without a request: records to rewrite, or an allocation to try
    /// again.
    pub(super) fn has_work(&self) -> bool {
        let now = self.shared.clock.now();
        let retry_is_due = self.retry_at().is_some_and(|at| now >= at);
        retry_is_due || self.poisoned.is_none() && self.rewriting.is_some()
    }

    /// Returns when to try again to allocate a segment, if the last attempt found no space.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.out_of_space.filter(|_| self.poisoned.is_none())
    }

    /// Writes a batch; returns false if it must wait for space, and nothing was written.
    fn commit(&mut self, requests: &[QueuedWrite]) -> Result<bool, StorageError> {
        // Rewritten records come first, because a request of this batch may remove them again.
        let rewritten = self.rewritten()?;
        let requested = requests.iter().filter_map(|request| request.record.as_ref());
        let records: Vec<&Record> = rewritten.iter().chain(requested).collect();
        #[cfg(feature = "planted-bugs")]
        let (late, records) = super::planted_late_write::hold_back(records);
        #[cfg(feature = "planted-bugs")]
        let records: Vec<&Record> = late.iter().chain(records).collect();
        if records.is_empty() {
            return Ok(true);
        }
        self.buffer.clear();
        self.buffer.resize(BATCH_HEADER, 0);
        self.starts.clear();
        for record in &records {
            record.encode(&mut self.buffer, &mut self.starts);
        }
        let body_len = self.buffer.len() - BATCH_HEADER;
        self.buffer.resize(self.buffer.len().next_multiple_of(format::SECTOR_LEN), 0);
        let need = self.buffer.len() as u64;
        if self.offset + need > self.segment.len {
            self.recycle()?;
            match self.pool.complete_next() {
                Err(StorageError::Full { .. }) if !self.shared.queue.lock().closing => {
                    self.note_no_space();
                    return Ok(false);
                }
                completed => completed?,
            }
            self.roll()?;
        }
        assert!(self.offset + need <= self.segment.len, "a batch fits into an empty segment");
        let floor = self.oldest_needed();
        let is_provisional =
            self.writes_marks() && self.shared.is_provisional.load(Ordering::Acquire);
        self.write(body_len, floor, is_provisional)?;
        self.floor = floor;
        self.add_to_index(&records);
        self.offset += need;
        self.lsn += 1;
        self.batch_bytes = (15 * self.batch_bytes + need) / 16;
        if !is_provisional {
            let reported = self.shared.flushed.swap(self.lsn, Ordering::Release);
            assert!(reported < self.lsn, "batch {} is reported after batch {reported}", self.lsn);
        }
        self.shared.batches.fetch_add(1, Ordering::Relaxed);
        #[allow(clippy::cast_precision_loss, reason = "metrics need no exact values")]
        {
            self.shared.metrics.batch_records.observe(records.len() as f64);
            self.shared.metrics.batch_bytes.observe(need as f64);
        }
        Ok(true)
    }

    fn writes_marks(&self) -> bool {
        self.shared.writes_marks.load(Ordering::Acquire)
    }

    /// Returns the oldest segment with live items, before the current batch.
    fn oldest_needed(&self) -> u64 {
        let log_index = self.shared.log_index.lock();
        let mut needed = log_index.segments.keys().filter(|seq| log_index.live_of(**seq).items > 0);
        needed.next().copied().unwrap_or(self.segment.seq)
    }

    fn write(
        &mut self,
        body_len: usize,
        floor: u64,
        is_provisional: bool,
    ) -> Result<(), StorageError> {
        assert!(self.poisoned.is_none(), "a batch is written after {:?}", self.poisoned);
        // A torn write would otherwise damage the end of the last batch.
        assert!(
            self.offset.is_multiple_of(SECTOR),
            "a batch begins within a sector, at {}",
            self.offset
        );
        assert!(floor >= self.floor, "segment {floor} is needed below the floor {}", self.floor);
        let body = self.buffer.get(BATCH_HEADER..BATCH_HEADER + body_len).unwrap_or_default();
        let header = BatchHeader {
            version: VERSION,
            is_provisional,
            seq: self.segment.seq,
            salt: self.salt,
            lsn: self.lsn + 1,
            floor,
            body_len: format::len32(body_len),
            body_crc: crc32c::crc32c(body),
        };
        if let Some(start) = self.buffer.get_mut(..BATCH_HEADER) {
            start.copy_from_slice(&header.encode());
        }
        let path = &self.segment.path;
        self.segment
            .file
            .write_at(self.offset, &self.buffer)
            .map_err(|error| StorageError::write("write log segment", path, error))?;
        let clock = &self.shared.clock;
        let start = clock.now();
        if !planted::active(Bug::AckBeforeFlush) {
            self.segment
                .file
                .sync()
                .map_err(|error| StorageError::io("sync log segment", path, error))?;
            if self.writes_marks() {
                self.end_mark.advance(EndMark {
                    seq: header.seq,
                    len: self.segment.len,
                    lsn: header.lsn,
                })?;
            }
        }
        self.shared.metrics.fsync_seconds.observe(clock.now().since(start).as_secs_f64());
        self.shared.fsyncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Adds the durable records to the index.
    fn add_to_index(&mut self, records: &[&Record]) {
        let mut log_index = self.shared.log_index.lock();
        let mut starts = self.starts.iter();
        let mut locations = Vec::new();
        for record in records {
            locations.clear();
            if let Record::Entries { entries, .. } = record {
                locations.extend(entries.iter().zip(&mut starts).map(|(entry, start)| {
                    let offset = u32::try_from(self.offset + *start as u64);
                    let offset = offset.expect("a segment is smaller than 4 GiB");
                    (offset, format::len32(entry.len()))
                }));
                assert_eq!(locations.len(), entries.len(), "each written entry has a location");
            }
            log_index
                .apply_record(record, self.segment.seq, &locations)
                .expect("appends are contiguous, so no gap is too wide");
        }
    }

    fn roll(&mut self) -> Result<(), StorageError> {
        let reported_lsn = self.shared.flushed.load(Ordering::Acquire);
        let next =
            Numbers { seq: self.segment.seq + 1, lsn: self.lsn, reported_lsn, floor: self.floor };
        let position = roll(&self.shared, &self.rng, &mut self.pool, &next)?;
        (self.segment, self.salt, self.offset) = (position.segment, position.salt, position.offset);
        self.out_of_space = None;
        self.shared.queue.lock().full = false;
        Ok(())
    }

    fn note_no_space(&mut self) {
        if self.out_of_space.is_none() {
            tracing::error!(
                "the disk has no room for the next log segment: this node takes only deletions until it has; make room, or delete keys"
            );
        }
        self.out_of_space = Some(self.shared.clock.now() + LOG_SPACE_RETRY);
        self.shared.queue.lock().full = true;
    }

    fn recycle(&mut self) -> Result<(), StorageError> {
        while let Some(segment) = self.take_empty() {
            assert!(
                segment.seq < self.segment.seq,
                "segment {} is recycled while it is written",
                segment.seq
            );
            let max = self.shared.options.recycle_max;
            self.pool.recycle(&segment.path, segment.len, max)?;
            self.out_of_space = None;
        }
        Ok(())
    }

    /// Recycles empty segments, plans the next rewrite, and prepares the next segment.
    fn make_space(&mut self) -> Result<(), StorageError> {
        self.recycle()?;
        if self.shared.is_shrinking.load(Ordering::Relaxed) {
            self.pool.keep_one()?;
        }
        self.plan_rewrite();
        let now = self.shared.clock.now();
        if self.out_of_space.is_none_or(|again| now >= again) {
            let has_large_batches = self.batch_bytes >= LOG_LARGE_BATCH_BYTES;
            match self.pool.prepare(prepared_bytes(self.offset), has_large_batches) {
                // New work is refused until the thread has found space.
                Ok(false) if self.out_of_space.is_some() => {
                    self.out_of_space = Some(now + LOG_SPACE_RETRY);
                }
                Ok(_) => {
                    self.out_of_space = None;
                    self.shared.queue.lock().full = false;
                }
                Err(StorageError::Full { .. }) => self.note_no_space(),
                Err(error) => return Err(error),
            }
        }
        self.update_gauges();
        Ok(())
    }

    /// Removes the oldest segment from the index if it is not needed. A reader that still holds it
    /// delays its reuse.
    fn take_empty(&self) -> Option<Arc<Segment>> {
        let mut log_index = self.shared.log_index.lock();
        let (seq, segment) = log_index.segments.first_key_value()?;
        let seq = *seq;
        if seq >= self.floor || Arc::strong_count(segment) > 1 {
            return None;
        }
        assert!(log_index.live_of(seq).items == 0, "segments below the floor have no live items");
        log_index.live.remove(&seq);
        log_index.segments.remove(&seq)
    }

    /// Decides whether to rewrite the live records of the oldest segment: when there are many
    /// segments, and most of their bytes are dead. If all live records were rewritten, fewer
    /// segments would be left than are needed to start a rewrite, so rewriting ends. A shrinking log rewrites
    /// while it is sparse, which ends at its first well-used segment or its last one.
    fn plan_rewrite(&mut self) {
        let log_index = self.shared.log_index.lock();
        let Some((seq, _)) = log_index.segments.first_key_value() else { return };
        if self.rewriting.as_ref().is_some_and(|(at, items)| at == seq && !items.is_empty()) {
            return;
        }
        self.rewriting = None;
        let live: u64 = log_index.live.values().map(|live| live.bytes).sum();
        let total: u64 = log_index.segments.values().map(|segment| segment.len).sum();
        let many = log_index.segments.len() > self.shared.options.segments_soft_max;
        let gains = 2 * (live + self.segment.len) < total;
        // A rewrite that needs the next segment would hold up a log that has no space for one.
        let needed = log_index.live_of(*seq).bytes + self.segment.len / LOG_SPARSE_PART;
        let fits = self.out_of_space.is_none() || self.offset + needed <= self.segment.len;
        let shrinks = self.shared.is_shrinking.load(Ordering::Relaxed) && log_index.is_sparse();
        if fits
            && (many && gains || shrinks)
            && *seq != self.segment.seq
            && log_index.live_of(*seq).items > 0
        {
            self.rewriting = Some((*seq, log_index.items_of(*seq).into()));
        }
    }

    fn rewritten(&mut self) -> Result<Vec<Record>, StorageError> {
        let Some((seq, items)) = &mut self.rewriting else { return Ok(Vec::new()) };
        let max = self.shared.chunk_max().min(self.shared.options.rewrite_bytes_per_batch);
        let (records, bytes) = rewrite::next(&self.shared.log_index, *seq, items, max)?;
        self.shared.metrics.rewritten_bytes.inc_by(bytes as u64);
        Ok(records)
    }

    fn poison(&mut self, error: &Arc<StorageError>) {
        if self.poisoned.is_some() {
            return;
        }
        let reason = causes(error);
        tracing::error!(reason, "the log is poisoned");
        self.poisoned = Some(reason.clone());
        self.shared.metrics.poisoned.set(1);
        let hooks = {
            let mut queue = self.shared.queue.lock();
            queue.poisoned = Some(reason);
            std::mem::take(&mut queue.on_poison)
        };
        for hook in hooks {
            hook(error);
        }
    }

    fn update_gauges(&self) {
        let segments = self.shared.log_index.lock().segments.len();
        self.shared.metrics.segments.set(i64::try_from(segments).unwrap_or(i64::MAX));
        self.shared.metrics.spares.set(i64::try_from(self.pool.len()).unwrap_or(i64::MAX));
        self.shared.spares.store(self.pool.len(), Ordering::Relaxed);
        self.shared.segment_space.store(self.segment.len - self.offset, Ordering::Relaxed);
    }
}

/// Starts a segment. Its header is durable before its first batch is written, so a damaged header
/// in a segment with batches is always corruption.
fn roll(
    shared: &Shared,
    rng: &Rng,
    pool: &mut SegmentPool,
    &Numbers { seq, lsn, reported_lsn, floor }: &Numbers,
) -> Result<Position, StorageError> {
    // The rename would replace a segment with that number.
    let newest = shared.log_index.lock().segments.keys().next_back().copied();
    assert!(newest < Some(seq), "segment {seq} is started after segment {newest:?}");
    let segment = pool.take(seq)?;
    let salt = rng.next();
    let floor = floor.max(1);
    let header =
        SegmentHeader { version: VERSION, seq, salt, first_lsn: lsn + 1, floor, reported_lsn };
    segment
        .file
        .write_at(0, &header.encode())
        .and_then(|()| segment.file.sync())
        .map_err(|error| StorageError::io("start log segment", &segment.path, error))?;
    let segment = Arc::new(segment);
    shared.log_index.lock().segments.insert(seq, Arc::clone(&segment));
    Ok(Position { segment, salt, offset: SECTOR })
}
