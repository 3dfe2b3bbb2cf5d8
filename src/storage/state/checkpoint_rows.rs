//! Reads the rows of a group at one moment, for as long as the reader needs.
//!
//! Why it exists: pages of the present rows are of different moments. Promises: all reads reflect the
//! applied index of the checkpoint, whose files stay as long as these rows exist.

use std::ops::Range;

use bytes::Bytes;

use super::State;
use crate::checkpoint::{Checkpoint, Cursor};
use crate::window::Window;
use crate::{GroupId, StorageError};

/// The rows of a checkpoint.
#[derive(Debug)]
pub struct CheckpointRows {
    checkpoint: Checkpoint,
}

impl State {
    /// Writes a checkpoint if the disk has room for it, and returns its rows. Blocks.
    ///
    /// # Errors
    ///
    /// Those of [`State::checkpoint_if_room`].
    pub fn rows_of_now(&self, group: GroupId) -> Result<CheckpointRows, StorageError> {
        Ok(CheckpointRows { checkpoint: self.checkpoint_if_room(group)?.without_history() })
    }
}

impl CheckpointRows {
    /// Returns the value of a key.
    ///
    /// # Errors
    ///
    /// When the file cannot be read or is damaged.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.checkpoint.get(key)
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
        let mut merge = Cursor::new(&self.checkpoint.parts().rows, &window)?;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some((key, value)) = merge.next_row()? {
            bytes += key.len() + value.len();
            if rows.len() >= limit || (!rows.is_empty() && bytes > bytes_max) {
                return Ok((rows, true));
            }
            rows.push((key, value));
        }
        Ok((rows, false))
    }
}
