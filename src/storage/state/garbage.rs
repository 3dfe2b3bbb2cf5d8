//! Estimates how many bytes of a group's files are rows that were replaced or removed since.
//!
//! Why it exists: a deletion writes few bytes and may free many, so the bytes written do not tell when
//! files should be written anew. The estimate looks up the rows at evenly spaced offsets of the files: a row
//! is chosen in proportion to its size, and writes cost nothing more.

use super::Inner;
use super::group::Group;
use crate::StorageError;
use crate::checkpoint::Checkpoint;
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
                let key = file.table.first_key_of(file.table.block_at(offset));
                if self.is_garbage(group, checkpoint, number, key)? {
                    garbage += step;
                }
                offset += step;
            }
            offset -= file.table.rows_end();
        }
        let is_in_base = checkpoint.parts().floors.is_in_base;
        let kept = if is_in_base { group.layers.read().history.bytes() as u64 } else { 0 };
        Ok(garbage.min(total) + checkpoint.base().history_bytes().saturating_sub(kept))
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
        if (number > 0 && bytes <= 1) || checkpoint.is_changed_after(number, key)? {
            return Ok(true);
        }
        // A row that a similar one replaces frees nothing until that one is in a file too.
        let changed = group.layers.read().get_changed(&*self.engine, group.id, key)?;
        Ok(changed.is_some_and(|value| value.is_none_or(|value| value.len() < bytes / 2)))
    }
}
