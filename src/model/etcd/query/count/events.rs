//! Reads the events of a partition in their order, within a limit of work.

use bytes::Bytes;

use crate::apply::ApplyError;
use crate::etcd::range::after;
use crate::etcd::rows::{EventRow, split_event_key};
use crate::etcd::{EventPosition, PartitionReader};
use crate::limits::ETCD_BYTES_PER_ROW;
use crate::rows::ETCD_EVENT;

/// The events between two revisions.
pub(super) struct Events<'a> {
    reader: PartitionReader<'a>,
    /// The row key from which they are unread.
    from: Bytes,
    to: Bytes,
}

impl<'a> Events<'a> {
    /// Selects the events after a revision, up to and including another one, or without an end.
    pub(super) fn after(reader: PartitionReader<'a>, revision: u64, until: Option<u64>) -> Self {
        let end_of = |revision: u64| reader.id.event_key(EventPosition::first_of(revision + 1));
        let to = until.map_or_else(|| reader.id.end_of(ETCD_EVENT), end_of);
        Self { reader, from: end_of(revision), to }
    }

    /// Passes the unread events to `visit` with their revisions, while work is left. Returns whether these were all.
    pub(super) fn read(
        &mut self,
        work_left: &mut usize,
        mut visit: impl FnMut(u64, EventRow),
    ) -> Result<bool, ApplyError> {
        while *work_left > 0 {
            let (rows, has_more) = self.reader.view.scan_step(&self.from, &self.to, *work_left)?;
            for (row_key, row) in &rows {
                let Some(position) = split_event_key(row_key) else { continue };
                *work_left = work_left.saturating_sub(1 + row.len() / ETCD_BYTES_PER_ROW);
                visit(position.revision, EventRow::decode(row)?);
            }
            if let Some((last, _)) = rows.last() {
                self.from = after(last);
            }
            if !has_more {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
