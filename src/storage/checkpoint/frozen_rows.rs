//! Reads the rows of a group at one moment, for as long as the reader needs.
//!
//! Why it exists: pages of the present rows are of different moments. Promises: all reads reflect one
//! applied index. The files of the checkpoint stay as long as these rows exist.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Checkpoint, Cursor};
use crate::changed_row::Layered;
use crate::window::Window;
use crate::{GroupId, StorageError};

/// The rows of a checkpoint, and the later changes for which the disk had no space.
#[derive(Debug)]
pub struct CheckpointRows {
    pub(crate) group: GroupId,
    pub(crate) applied: u64,
    pub(crate) checkpoint: Option<Checkpoint>,
    /// In the order of their keys.
    pub(crate) changes: Arc<[Layered]>,
}

impl From<Checkpoint> for CheckpointRows {
    fn from(checkpoint: Checkpoint) -> Self {
        Self {
            group: checkpoint.group(),
            applied: checkpoint.applied().index,
            checkpoint: Some(checkpoint.without_history()),
            changes: Arc::default(),
        }
    }
}

impl CheckpointRows {
    /// Returns the value of a key.
    ///
    /// # Errors
    ///
    /// When the file cannot be read or is damaged.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.changes.get(self.position(key)).filter(|(found, _)| found == key) {
            Some((_, value)) => Ok(value.clone()),
            None => self.checkpoint.as_ref().map_or(Ok(None), |stored| stored.get(key)),
        }
    }

    /// Returns the first rows of a range: at most `limit`, and about `bytes_max` bytes, but at least one
    /// if there is any. The result also says whether more rows may follow.
    ///
    /// # Errors
    ///
    /// When the file cannot be read or is damaged.
    #[allow(clippy::type_complexity, reason = "rows, as everywhere, and whether there are more")]
    pub fn page(
        &self,
        range: &Range<Bytes>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), StorageError> {
        if range.is_empty() {
            return Ok((Vec::new(), false));
        }
        let window =
            Window { from: range.start.clone(), to: Some(range.end.clone()), reverse: false };
        let mut cursor = self.cursor(&window)?;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some((key, value)) = cursor.next_row()? {
            bytes += key.len() + value.len();
            if rows.len() >= limit || (!rows.is_empty() && bytes > bytes_max) {
                return Ok((rows, true));
            }
            rows.push((key, value));
        }
        Ok((rows, false))
    }

    /// Returns the number of changes below a key.
    fn position(&self, key: &[u8]) -> usize {
        self.changes.partition_point(|(found, _)| found < key)
    }

    /// Starts to read a window forward.
    pub(super) fn cursor(&self, window: &Window) -> Result<RowCursor, StorageError> {
        let files = self.checkpoint.as_ref().map_or(&[][..], |stored| &stored.parts().rows);
        let mut stored = Cursor::new(files, window)?;
        let end = window.to.as_ref().map_or(self.changes.len(), |to| self.position(to));
        let (head, unread) = (stored.next_row()?, self.position(&window.from)..end);
        Ok(RowCursor { stored, head, changes: Arc::clone(&self.changes), unread })
    }
}

/// A pass over [`CheckpointRows`].
#[derive(Debug)]
pub(super) struct RowCursor {
    stored: Cursor,
    /// The next row of `stored`.
    head: Option<(Bytes, Bytes)>,
    changes: Arc<[Layered]>,
    unread: Range<usize>,
}

impl RowCursor {
    pub(super) fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, StorageError> {
        while let Some([(key, value), ..]) = self.changes.get(self.unread.clone())
            && self.head.as_ref().is_none_or(|(stored, _)| key <= stored)
        {
            self.unread.start += 1;
            if self.head.as_ref().is_some_and(|(stored, _)| key == stored) {
                self.head = self.stored.next_row()?;
            }
            if let Some(value) = value {
                return Ok(Some((key.clone(), value.clone())));
            }
        }
        let Some(row) = self.head.take() else { return Ok(None) };
        self.head = self.stored.next_row()?;
        Ok(Some(row))
    }
}
