//! Recovery: reads the segment files at a start.
//!
//! Why it exists: after a power cut the last batch may be torn, and that is the only damage that is
//! expected. It is cut off and overwritten with zeros. All other damage (a bad checksum with valid
//! batches after it, a missing or short segment, a jump of the lsn) means that acknowledged bytes are
//! lost: the log refuses to open, and the error names the file and the offset.
//!
//! Promises: everything that `recover` returns is durable. After a killed process the last batch
//! may be only in the page cache, and after a failed sync not even there. The segments of a log that is
//! refused stay as they are.
//!
//! Relies on: segments are written one after the other, and a segment's header (synced before its
//! first batch) names the last lsn of the segment before it. Headers and batches name the floor,
//! which is the oldest segment still needed: a missing segment at or above it is damage.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::end_mark::EndMark;
use super::format::{self, BATCH_HEADER, BatchHeader, Record, SECTOR, SegmentHeader, VERSION};
use super::index::LogIndex;
use super::segment::{Segment, SegmentPool, segment_path, segment_seq};
use super::types::LogOptions;
use crate::{Disk, OpenMode, StorageError};
use tetrarch_runtime::whole_file;

/// Longest file that is read as a segment, in bytes: the offsets in a segment have 32 bits.
const SEGMENT_FILE_BYTES_MAX: u64 = 1 << 32;

/// The position at which the writer continues.
#[derive(Debug)]
pub(super) struct Position {
    pub(super) segment: Arc<Segment>,
    pub(super) salt: u64,
    pub(super) offset: u64,
}

#[derive(Debug)]
pub(super) struct Recovered {
    pub(super) log_index: LogIndex,
    pub(super) pool: SegmentPool,
    pub(super) position: Option<Position>,
    pub(super) numbers: Numbers,
}

/// Counters with which the writer continues.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Numbers {
    /// The newest segment.
    pub(super) seq: u64,
    /// The last durable batch.
    pub(super) lsn: u64,
    /// The last durable batch that is not provisional.
    pub(super) reported_lsn: u64,
    /// The oldest segment that is needed.
    pub(super) floor: u64,
}

/// The end of the valid batches in a segment, and why the next one is not valid.
#[derive(Clone, Copy)]
pub(super) struct End {
    pub(super) offset: u64,
    pub(super) reason: &'static str,
}

/// The last segment with a valid header that was read.
pub(super) struct LastSegment {
    pub(super) segment: Arc<Segment>,
    pub(super) header: SegmentHeader,
    pub(super) bytes: Vec<u8>,
    pub(super) end: End,
}

/// A newest segment without header and batches, as a power cut leaves one that was being started.
pub(super) struct HeaderlessSegment {
    pub(super) seq: u64,
    pub(super) len: u64,
}

pub(super) fn corrupt(path: &Path, offset: u64, reason: impl Into<String>) -> StorageError {
    StorageError::Corrupt { path: path.to_owned(), offset, reason: reason.into() }
}

/// Reads all segments and prepares the directory for further writes.
pub(super) fn recover(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    options: &LogOptions,
) -> Result<Recovered, StorageError> {
    disk.create_dir(dir)
        .map_err(|error| StorageError::write("create log directory", dir, error))?;
    for synced in dir.parent().into_iter().chain([dir]) {
        disk.sync_dir(synced)
            .map_err(|error| StorageError::io("sync log directory", synced, error))?;
    }
    let names =
        disk.list(dir).map_err(|error| StorageError::io("list log directory", dir, error))?;
    let pool = SegmentPool::open(Arc::clone(disk), dir, &names, options.segment_bytes)?;
    let (obsolete, run) = segments(&names);
    let mut recovery = Recovery::new(disk, pool);
    recovery.read(dir, &run, OpenMode::ReadWrite)?;
    recovery.check_end(dir, EndMark::read(&**disk, dir)?, options.segment_bytes)?;
    recovery.check_floor(dir, run.first().copied())?;
    recovery.check_holes(dir)?;
    recovery.repair(dir, options)?;
    for seq in obsolete {
        let path = segment_path(dir, seq);
        let removed = disk.remove(&path);
        removed.map_err(|error| StorageError::io("remove log segment", &path, error))?;
    }
    Ok(recovery.out)
}

/// Returns the numbers of the segments: those before the last gap, which are obsolete, and the rest.
pub(super) fn segments(names: &[PathBuf]) -> (Vec<u64>, Vec<u64>) {
    let mut seqs: Vec<u64> = names.iter().filter_map(|name| segment_seq(name)).collect();
    seqs.sort_unstable();
    let gap = seqs.iter().zip(seqs.iter().skip(1)).rposition(|(seq, next)| seq + 1 != *next);
    let run = seqs.split_off(gap.map_or(0, |at| at + 1));
    (seqs, run)
}

pub(super) struct Recovery {
    disk: Arc<dyn Disk>,
    pub(super) out: Recovered,
    pub(super) last: Option<LastSegment>,
    pub(super) headerless: Option<HeaderlessSegment>,
}

impl Recovery {
    pub(super) fn new(disk: &Arc<dyn Disk>, pool: SegmentPool) -> Self {
        let out = Recovered {
            log_index: LogIndex::default(),
            pool,
            position: None,
            numbers: Numbers::default(),
        };
        Self { disk: Arc::clone(disk), out, last: None, headerless: None }
    }

    /// Reads consecutive segments into the index, up to the first damage. It changes no file.
    pub(super) fn read(
        &mut self,
        dir: &Path,
        run: &[u64],
        mode: OpenMode,
    ) -> Result<(), StorageError> {
        let is_last = |seq| run.last() == Some(&seq);
        run.iter().try_for_each(|seq| self.segment(dir, *seq, is_last(*seq), mode))
    }

    fn segment(
        &mut self,
        dir: &Path,
        seq: u64,
        is_last: bool,
        mode: OpenMode,
    ) -> Result<(), StorageError> {
        let path = &segment_path(dir, seq);
        let failed = |error| StorageError::io("read log segment", path, error);
        let file = self.disk.open(path, mode).map_err(failed)?;
        if is_last && mode == OpenMode::ReadWrite {
            // Earlier segments were synced before the next one was started.
            file.sync().and_then(|()| file.forget()).map_err(failed)?;
        }
        let len = file.len().map_err(failed)?;
        let mut bytes =
            vec![0; whole_file::check_length(len, SEGMENT_FILE_BYTES_MAX).map_err(failed)?];
        let count = file.read_at(0, &mut bytes).map_err(failed)?;
        bytes.truncate(count);
        let Some(header) = SegmentHeader::decode(&bytes).filter(|header| header.seq == seq) else {
            let has_batches = find_batch(&bytes, SECTOR, |batch| batch.seq == seq).is_some();
            // Only the very first segment has no segment before it.
            if !is_last || has_batches || (self.last.is_none() && seq > 1) {
                return Err(corrupt(path, 0, "the segment header is damaged"));
            }
            self.headerless = Some(HeaderlessSegment { seq, len });
            return Ok(());
        };
        check_version(path, header.version)?;
        self.check_first_lsn(path, &header)?;
        self.raise_floor(path, seq, header.floor)?;
        self.out.numbers.seq = seq;
        let segment = Arc::new(Segment { seq, path: path.to_owned(), file, len });
        self.out.log_index.segments.insert(seq, Arc::clone(&segment));
        let end = self.batches(path, &header, &bytes)?;
        self.last = Some(LastSegment { segment, header, bytes, end });
        Ok(())
    }

    /// Checks that a segment starts at the lsn at which the one before it ended.
    fn check_first_lsn(&mut self, path: &Path, header: &SegmentHeader) -> Result<(), StorageError> {
        match &self.last {
            None => {
                self.out.numbers.lsn = header.first_lsn.saturating_sub(1);
                self.out.numbers.reported_lsn = header.reported_lsn;
            }
            Some(_) if header.first_lsn == self.out.numbers.lsn + 1 => {}
            Some(LastSegment { segment, end, .. }) if header.first_lsn > self.out.numbers.lsn => {
                let (lsn, next) = (self.out.numbers.lsn, header.first_lsn);
                let reason = format!(
                    "{}; the last valid batch is {lsn}, but {} starts with batch {next}",
                    end.reason,
                    path.display()
                );
                return Err(corrupt(&segment.path, end.offset, reason));
            }
            Some(_) => {
                let (lsn, next) = (self.out.numbers.lsn, header.first_lsn);
                let reason = format!(
                    "the segment starts with batch {next}, but the one before it ends with batch {lsn}"
                );
                return Err(corrupt(path, 0, reason));
            }
        }
        Ok(())
    }

    /// Removes what a power cut has left incomplete, so that the writer can continue.
    fn repair(&mut self, dir: &Path, options: &LogOptions) -> Result<(), StorageError> {
        if let Some(HeaderlessSegment { seq, len }) = self.headerless.take() {
            self.out.pool.recycle(&segment_path(dir, seq), len, options.recycle_max)?;
        }
        if let Some(LastSegment { segment, header, bytes, end }) = self.last.take() {
            zero_rest(&segment, &bytes, end.offset)?;
            self.out.position = Some(Position { segment, salt: header.salt, offset: end.offset });
        }
        Ok(())
    }

    fn batches(
        &mut self,
        path: &Path,
        segment: &SegmentHeader,
        bytes: &[u8],
    ) -> Result<End, StorageError> {
        let mut offset = SECTOR;
        loop {
            let end = |reason| Ok(End { offset, reason });
            let at = usize::try_from(offset).unwrap_or(usize::MAX);
            let rest = bytes.get(at..).unwrap_or_default();
            let ours = |batch: &BatchHeader| (batch.seq, batch.salt) == (segment.seq, segment.salt);
            let Some(batch) = BatchHeader::decode(rest).filter(ours) else {
                return end("there is no batch header");
            };
            let Some(body) = batch.body(rest) else {
                return end("the checksum of the batch is wrong");
            };
            check_version(path, batch.version)?;
            let expected = self.out.numbers.lsn + 1;
            if batch.lsn != expected {
                let reason = format!("found batch {}, expected batch {expected}", batch.lsn);
                return Err(corrupt(path, offset, reason));
            }
            let records = Record::decode_all(body)
                .ok_or_else(|| corrupt(path, offset, "the batch holds a malformed record"))?;
            for (record, locations) in records {
                let locations: Vec<(u32, u32)> = locations
                    .iter()
                    .map(|(start, len)| {
                        let start = at + BATCH_HEADER + start;
                        (format::len32(start), format::len32(*len))
                    })
                    .collect();
                self.out.log_index.apply_record(&record, segment.seq, &locations).ok_or_else(
                    || {
                        corrupt(
                            path,
                            offset,
                            "the batch has an entry far from the others of its group",
                        )
                    },
                )?;
            }
            self.out.numbers.lsn = batch.lsn;
            if !batch.is_provisional {
                self.out.numbers.reported_lsn = batch.lsn;
            }
            self.raise_floor(path, segment.seq, batch.floor)?;
            offset += batch.padded_len();
        }
    }

    fn raise_floor(&mut self, path: &Path, seq: u64, floor: u64) -> Result<(), StorageError> {
        if floor > seq {
            return Err(corrupt(
                path,
                0,
                format!("it names the newer segment {floor} as the oldest needed"),
            ));
        }
        self.out.numbers.floor = self.out.numbers.floor.max(floor);
        Ok(())
    }

    /// Checks that every segment from the floor on exists, and that those below it have no live
    /// items.
    pub(super) fn check_floor(&self, dir: &Path, first: Option<u64>) -> Result<(), StorageError> {
        let floor = self.out.numbers.floor;
        if let Some(first) = first.filter(|first| *first > floor.max(1)) {
            let reason =
                format!("the segment is missing; all from segment {} on are needed", floor.max(1));
            return Err(corrupt(&segment_path(dir, first - 1), 0, reason));
        }
        let below = self.out.log_index.segments.range(..floor);
        for (seq, segment) in below {
            if self.out.log_index.live_of(*seq).items > 0 {
                let reason = format!(
                    "the segment has live records, but {floor} is named as the oldest needed"
                );
                return Err(corrupt(&segment.path, 0, reason));
            }
        }
        Ok(())
    }

    pub(super) fn check_holes(&self, dir: &Path) -> Result<(), StorageError> {
        for (group, group_index) in &self.out.log_index.groups {
            if let Some(index) = group_index.missing_index() {
                let reason = format!("entry {index} of group {group} is missing");
                let first = self.out.log_index.segments.first_key_value();
                let path = first.map_or(dir, |(_, segment)| &segment.path);
                return Err(corrupt(path, 0, reason));
            }
        }
        Ok(())
    }
}

fn check_version(path: &Path, found: u8) -> Result<(), StorageError> {
    if found > VERSION {
        return Err(StorageError::Version { path: path.to_owned(), found, known: VERSION });
    }
    Ok(())
}

/// Returns offset and lsn of the first complete batch at or after `from` that matches.
pub(super) fn find_batch(
    bytes: &[u8],
    from: u64,
    matches: impl Fn(&BatchHeader) -> bool,
) -> Option<(u64, u64)> {
    let step = usize::try_from(SECTOR).unwrap_or(usize::MAX);
    let start = usize::try_from(from).unwrap_or(usize::MAX);
    (start..bytes.len()).step_by(step).find_map(|at| {
        let rest = bytes.get(at..)?;
        let batch = BatchHeader::decode(rest)?;
        (matches(&batch) && batch.body(rest).is_some()).then_some((at as u64, batch.lsn))
    })
}

/// Overwrites the bytes after the last batch: a torn batch, or remains of the file's earlier use.
fn zero_rest(segment: &Segment, bytes: &[u8], from: u64) -> Result<(), StorageError> {
    const CHUNK: usize = 64 * 1024;
    let failed = |error| StorageError::io("cut the torn tail of log segment", &segment.path, error);
    let start = usize::try_from(from).unwrap_or(usize::MAX);
    let rest = bytes.get(start..).unwrap_or_default();
    let zeros = vec![0; CHUNK];
    let mut dirty = false;
    for (at, chunk) in rest.chunks(CHUNK).enumerate() {
        // One `memcmp`, which is fast without optimization too.
        if !zeros.starts_with(chunk) {
            let offset = from + (at * CHUNK) as u64;
            segment.file.write_at(offset, &vec![0; chunk.len()]).map_err(failed)?;
            dirty = true;
        }
    }
    if dirty {
        segment.file.sync().map_err(failed)?;
    }
    Ok(())
}
