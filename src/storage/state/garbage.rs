//! Estimates how many bytes of a group's files are rows that were replaced or removed since.
//!
//! Why it exists: a deletion writes few bytes and may free many, so the bytes written do not tell when
//! files should be written anew. The estimate looks up the rows at evenly spaced offsets of the files: a row
//! is chosen in proportion to its size, and writes cost nothing more.

use super::Inner;
use super::group::Group;
use crate::StorageError;
use crate::checkpoint::{Checkpoint, RowsFile};
use crate::limits::GARBAGE_SAMPLES;

impl Inner {
    /// Returns about how many bytes of a checkpoint's base and increments a new base would not have.
    pub(super) fn garbage_bytes(
        &self,
        group: &Group,
        checkpoint: &Checkpoint,
    ) -> Result<u64, StorageError> {
        let files = &checkpoint.parts().rows;
        let total: u64 = files.iter().map(|file| file.table.rows_end()).sum();
        let step = total.div_ceil(GARBAGE_SAMPLES).max(1);
        let (mut garbage, mut offset) = (0, step / 2);
        for (number, file) in files.iter().enumerate() {
            while offset < file.table.rows_end() {
                if let Some(block) = file.table.entry_at(offset)?
                    && self.is_garbage(group, checkpoint, number, &block.first_key)?
                {
                    garbage += with_index(file, step);
                }
                offset += step;
            }
            offset -= file.table.rows_end();
        }
        let is_in_base = checkpoint.parts().floors.is_in_base;
        let kept = if is_in_base { group.layers.read().history.bytes() as u64 } else { 0 };
        let history = checkpoint.base().history_bytes();
        Ok(garbage.min(checkpoint.rows_files_bytes() - history) + history.saturating_sub(kept))
    }

    /// Returns whether the row of a key in the file with this number is not needed.
    fn is_garbage(
        &self,
        group: &Group,
        checkpoint: &Checkpoint,
        number: usize,
        key: &[u8],
    ) -> Result<bool, StorageError> {
        let Some(file) = checkpoint.parts().rows.get(number) else { return Ok(false) };
        let Some(bytes) = file.table.value_bytes(key)? else { return Ok(false) };
        // The value of a removed row in an increment is only its tag.
        let is_tombstone = number > 0 && bytes <= 1;
        if is_tombstone || file.is_deleted(key)? || checkpoint.is_changed_after(number, key)? {
            return Ok(true);
        }
        // A row that a similar one replaces frees nothing until that one is in a file too.
        let changed = group.layers.read().get_changed(&*self.engine, group.id, key)?;
        Ok(changed.is_some_and(|value| value.is_none_or(|value| value.len() < bytes / 2)))
    }
}

/// Returns so many bytes of a file's rows with their share of its index and filter. The index has the first key of each
/// block, so with long keys it takes up to half of the file.
fn with_index(file: &RowsFile, row_bytes: u64) -> u64 {
    let file_bytes = file.table.bytes() - file.history_bytes();
    let scaled = u128::from(row_bytes) * u128::from(file_bytes) / u128::from(file.table.rows_end());
    u64::try_from(scaled).unwrap_or(file_bytes)
}
