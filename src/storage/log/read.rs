//! Reads entries that are no longer in memory from the segment files.

use bytes::Bytes;

use super::format::Fields;
use super::index::{EntryLocation, LogIndex};
use super::segment::Segment;
use super::types::Entry;
use crate::limits::{LOG_READ_GAP_BYTES, LOG_READ_SPAN_BYTES};
use crate::{GroupId, StorageError};

/// Bytes before an entry: its length and its checksum.
const BEFORE: u32 = 8;

/// Consecutive entries that are close together in one segment.
pub(super) struct EntryRun {
    pub(super) segment: std::sync::Arc<Segment>,
    pub(super) first: u64,
    pub(super) locations: Vec<EntryLocation>,
}

/// Plans the reads of a range, up to `bytes_max`; ends at the first entry that is not on disk.
pub(super) fn plan(
    log_index: &LogIndex,
    group: GroupId,
    range: std::ops::Range<u64>,
    bytes_max: usize,
) -> Vec<EntryRun> {
    let mut runs: Vec<EntryRun> = Vec::new();
    let Some(group_index) = log_index.groups.get(&group) else { return runs };
    let mut bytes = 0u64;
    for index in range.clone() {
        let Some(location) = group_index.location(index) else { break };
        bytes += u64::from(location.len);
        if bytes > bytes_max as u64 && index != range.start {
            break;
        }
        if let Some(run) = runs.last_mut().filter(|run| run.joins(index, location)) {
            run.locations.push(location);
        } else {
            let Some(segment) = log_index.segments.get(&location.seq) else { break };
            runs.push(EntryRun::new(segment, index, location));
        }
    }
    runs
}

impl EntryRun {
    pub(super) fn new(
        segment: &std::sync::Arc<Segment>,
        first: u64,
        location: EntryLocation,
    ) -> Self {
        Self { segment: std::sync::Arc::clone(segment), first, locations: vec![location] }
    }

    /// Returns whether an entry follows this run and is close enough for the same read.
    pub(super) fn joins(&self, index: u64, location: EntryLocation) -> bool {
        let (Some(first), Some(last)) = (self.locations.first(), self.locations.last()) else {
            return false;
        };
        let end = u64::from(location.offset) + u64::from(location.len);
        index == self.first + self.locations.len() as u64
            && location.seq == first.seq
            && location.offset > last.offset
            && location.offset - last.offset - last.len <= LOG_READ_GAP_BYTES
            && end - u64::from(first.offset) <= LOG_READ_SPAN_BYTES
    }
}

/// Reads consecutive entries of a segment with one read, and checks the checksum of each.
pub(super) fn read_run(
    segment: &Segment,
    first_index: u64,
    locations: &[EntryLocation],
) -> Result<Vec<Entry>, StorageError> {
    let (Some(first), Some(last)) = (locations.first(), locations.last()) else {
        return Ok(Vec::new());
    };
    let start = u64::from(first.offset - BEFORE);
    let end = u64::from(last.offset) + u64::from(last.len);
    let mut buffer = vec![0; usize::try_from(end - start).unwrap_or(usize::MAX)];
    let count = segment
        .file
        .read_at(start, &mut buffer)
        .map_err(|error| StorageError::io("read log segment", &segment.path, error))?;
    buffer.truncate(count);
    let bytes = Bytes::from(buffer);
    let mut entries = Vec::with_capacity(locations.len());
    for (index, location) in (first_index..).zip(locations) {
        let at = usize::try_from(u64::from(location.offset - BEFORE) - start).unwrap_or(usize::MAX);
        let mut fields = Fields(bytes.get(at..).unwrap_or_default());
        let found = (fields.u32(), fields.u32(), fields.take(location.len as usize));
        match found {
            (Some(len), Some(crc), Some(entry))
                if len == location.len && crc == crc32c::crc32c(entry) =>
            {
                entries.push(Entry { index, bytes: bytes.slice_ref(entry) });
            }
            _ => {
                return Err(StorageError::Corrupt {
                    path: segment.path.clone(),
                    offset: u64::from(location.offset),
                    reason: format!("entry {index} does not match its checksum"),
                });
            }
        }
    }
    Ok(entries)
}
