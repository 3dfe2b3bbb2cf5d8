//! Decides whether a log ends where it was last written, or has lost its end.
//!
//! Promises: what a power cut leaves is never refused: a torn batch that was not acknowledged, and a new segment of
//! full size without a header. Relies on: a segment has its full size durably before it gets its name, and on
//! `end_mark`. Without a mark, as in the directories of releases up to 0.3.0, only a short file is recognised.

use std::path::Path;

use super::end_mark::{EndMark, end_mark_path};
use super::format::{BatchHeader, SECTOR};
use super::recover::{LastSegment, Recovery, corrupt, find_batch};
use super::segment::segment_path;
use crate::StorageError;
use tetrarch_runtime::planted::{self, Bug};

/// The setting of the size of segments counts in this unit.
const MIB: u64 = 1 << 20;

impl Recovery {
    /// Checks the end of the log after all segments were read. `segment_bytes` is the size of new segments.
    pub(super) fn check_end(
        &self,
        dir: &Path,
        mark: Option<EndMark>,
        segment_bytes: u64,
    ) -> Result<(), StorageError> {
        if let Some(last) = &self.last {
            self.check_nothing_after(last)?;
        }
        if planted::active(Bug::ShortLogAccepted) {
            return Ok(());
        }
        self.check_size(dir, mark, segment_bytes)?;
        mark.map_or(Ok(()), |mark| self.check_mark(dir, mark))
    }

    fn check_nothing_after(&self, last: &LastSegment) -> Result<(), StorageError> {
        let LastSegment { segment, bytes, end, .. } = last;
        let later = |batch: &BatchHeader| last.owns(batch) && batch.lsn > self.out.numbers.lsn;
        if let Some((later, lsn)) = find_batch(bytes, end.offset + SECTOR, later) {
            let reason = format!("{}, but batch {lsn} at offset {later} is valid", end.reason);
            return Err(corrupt(&segment.path, end.offset, reason));
        }
        Ok(())
    }

    /// Checks that the newest file has its full size.
    fn check_size(
        &self,
        dir: &Path,
        mark: Option<EndMark>,
        segment_bytes: u64,
    ) -> Result<(), StorageError> {
        let (seq, len, needed) = match (&self.headerless, &self.last) {
            (Some(file), _) => (file.seq, file.len, SECTOR),
            (None, Some(last)) => (last.segment.seq, last.segment.len, last.bytes_needed()),
            (None, None) => return Ok(()),
        };
        let is_short = match mark.filter(|mark| mark.seq == seq) {
            Some(mark) => len < mark.len,
            // The size may be that of an earlier setting. A file that was cut behind its last batch has lost nothing.
            None => {
                let may_be_full = len >= segment_bytes || len.is_multiple_of(MIB);
                len < needed || !len.is_multiple_of(SECTOR) || (len == needed && !may_be_full)
            }
        };
        if is_short {
            let reason = "the file ends here, but a segment has its full size before it is used: it was truncated";
            return Err(corrupt(&segment_path(dir, seq), len, reason));
        }
        Ok(())
    }

    /// Checks that the log reaches as far as its mark.
    fn check_mark(&self, dir: &Path, mark: EndMark) -> Result<(), StorageError> {
        let path = end_mark_path(dir);
        let written =
            format!("{} says that the log was written up to batch {}", path.display(), mark.lsn);
        let Some(last) = self.last.as_ref().filter(|last| last.segment.seq >= mark.seq) else {
            let (seq, what) = match (&self.headerless, &self.last) {
                (Some(file), _) => (file.seq, "the segment header is damaged"),
                (None, Some(last)) => (last.segment.seq + 1, "the segment is missing"),
                (None, None) => (mark.seq, "the segment is missing"),
            };
            let reason = format!("{what}; {written} in segment {}", mark.seq);
            return Err(corrupt(&segment_path(dir, seq), 0, reason));
        };
        let lsn = self.out.numbers.lsn;
        if lsn < mark.lsn {
            let reason =
                format!("{}; the last valid batch is {lsn}, but {written}", last.end.reason);
            return Err(corrupt(&last.segment.path, last.end.offset, reason));
        }
        Ok(())
    }
}

impl LastSegment {
    fn owns(&self, batch: &BatchHeader) -> bool {
        (batch.seq, batch.salt) == (self.header.seq, self.header.salt)
    }

    /// Returns the size that the file had at least: its valid batches fit into it, and so does a torn one.
    fn bytes_needed(&self) -> u64 {
        let rest = usize::try_from(self.end.offset).ok().and_then(|at| self.bytes.get(at..));
        let torn = rest.and_then(BatchHeader::decode).filter(|batch| self.owns(batch));
        self.end.offset + torn.map_or(0, |batch| batch.padded_len())
    }
}
