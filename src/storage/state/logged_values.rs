//! Finds the long values of a history in the log, so that its file need not have them again.
//!
//! The state does not know the format of entries: it searches an entry for the bytes of a row. A link
//! keeps a whole segment on the disk, so the bytes that no history needs are limited. They are counted for
//! each class of histories apart, because a long history would else keep a short one.
//!
//! Promises: an extent is durable and equals the end of its value. Any value without one is copied.

use std::collections::BTreeMap;
use std::sync::Arc;

use memchr::memmem;

use super::Inner;
use super::chunk::ChangeRef;
use super::history_format::Position;
use super::retention::Expiry;
use crate::GroupId;
use crate::checkpoint::{Extent, HistoryFile, LinkedSegment};
use crate::limits::{
    LINK_FREE_BYTES_MIN, LINK_ROW_HEAD_BYTES, LINK_SEARCH_BYTES, LINK_SEARCH_TRIES,
    LINK_SEGMENT_PART, LINK_UNUSED_FREE_PART, LINK_UNUSED_PART, LINK_VALUE_BYTES_MIN,
};
use crate::log::Segment;

/// The new values of some changes that are in the log.
#[derive(Debug, Default)]
pub(super) struct LoggedValues {
    /// The segments that are worth a link, by their numbers, each with the bytes of its extents.
    pub(super) segments: BTreeMap<u64, (Arc<Segment>, u64)>,
    /// Where the ends of the values are, also in other segments.
    pub(super) extents: BTreeMap<Position, Extent>,
}

impl Inner {
    /// Returns the values that the history file of a class should leave in the log.
    pub(super) fn logged_values(
        &self,
        group: GroupId,
        changes: &[ChangeRef<'_>],
        (expiry, class): (&Expiry, u32),
    ) -> LoggedValues {
        let mut found = LoggedValues::default();
        let free = self.measure().available_for_copies();
        if free < LINK_FREE_BYTES_MIN || !self.checkpoints.can_link() {
            return found;
        }
        let mut entry = Vec::new();
        for of_entry in changes.chunk_by(|one, other| one.index() == other.index()) {
            self.search_entry(group, of_entry, &mut entry, &mut found);
        }
        found.segments.retain(|_, (segment, used)| *used >= segment.len / LINK_SEGMENT_PART);
        if found.segments.is_empty() {
            return found;
        }
        let linked = self.linked_segments(|file| expiry.class_of(file) == class);
        let mut bytes: u64 = linked.values().map(|segment| segment.bytes).sum();
        let mut used: u64 = linked.values().map(|segment| segment.used).sum();
        let allowed = self.options.unused_segment_bytes.min(free / LINK_UNUSED_FREE_PART);
        found.segments.retain(|number, (segment, own)| {
            let added = if linked.contains_key(number) { 0 } else { segment.len };
            let (new_bytes, new_used) = (bytes + added, used + *own);
            let fits = added == 0 || new_bytes <= new_used + new_used / LINK_UNUSED_PART + allowed;
            if fits {
                (bytes, used) = (new_bytes, new_used);
            }
            fits
        });
        found
    }

    /// Adds the long values of one entry's changes, up to the first one that the entry does not have.
    fn search_entry(
        &self,
        group: GroupId,
        changes: &[ChangeRef<'_>],
        entry: &mut Vec<u8>,
        found: &mut LoggedValues,
    ) -> Option<()> {
        let long = changes.iter().filter_map(|change| {
            let value = change.after().filter(|value| value.len() >= LINK_VALUE_BYTES_MIN)?;
            Some((change.position(), value.get(LINK_ROW_HEAD_BYTES..)?))
        });
        let ((index, _), _) = long.clone().next()?;
        let (segment, offset, len) = self.options.log.locate(group, index)?;
        entry.resize(len as usize, 0);
        // After an error the values are copied from memory. The log reports it if it needs the entry.
        let read = segment.file.read_at(offset.into(), entry).ok()?;
        let mut from = 0;
        for (position, end) in long {
            let at = from + find(entry.get(from..read)?, end)?;
            from = at + end.len();
            let (offset, len) = (offset + u32::try_from(at).ok()?, u32::try_from(end.len()).ok()?);
            found.extents.insert(position, Extent { segment: segment.seq, offset, len });
            let known = found.segments.entry(segment.seq);
            known.or_insert_with(|| (Arc::clone(&segment), 0)).1 += u64::from(len);
        }
        Some(())
    }

    /// Returns the segments to which some history files link, each with the bytes that these files use. The
    /// caller holds no lock of a group but `moving`.
    fn linked_segments(
        &self,
        counts: impl Fn(&HistoryFile) -> bool,
    ) -> BTreeMap<u64, LinkedSegment> {
        let mut linked = BTreeMap::new();
        for group in self.all_groups() {
            let layers = group.layers.read();
            let files = layers.base.iter().flat_map(|base| &base.parts().history);
            for file in files.filter(|file| !file.segments.is_empty() && counts(file)) {
                for segment in &file.segments {
                    let known = linked.entry(segment.number);
                    known.or_insert(LinkedSegment { used: 0, ..*segment }).used += segment.used;
                }
            }
        }
        linked
    }

    /// Returns the bytes of history files that are in segments, and the bytes of the segments that only
    /// history files keep.
    pub(super) fn linked_bytes(&self) -> (u64, u64) {
        let linked = self.linked_segments(|_| true);
        let purged = linked.range(..self.options.log.oldest_segment().unwrap_or(u64::MAX));
        (
            linked.values().map(|segment| segment.used).sum(),
            purged.map(|(_, segment)| segment.bytes).sum(),
        )
    }
}

/// Returns an offset at which an entry has some bytes. It may miss bytes whose beginning occurs often.
fn find(entry: &[u8], bytes: &[u8]) -> Option<usize> {
    let starts = memmem::find_iter(entry, bytes.get(..LINK_SEARCH_BYTES)?);
    starts.take(LINK_SEARCH_TRIES).find(|at| entry.split_at(*at).1.starts_with(bytes))
}
