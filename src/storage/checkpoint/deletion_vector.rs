//! Deletion vectors: bitmaps of the rows of an immutable checkpoint file that have been deleted since it was written.
//!
//! Why they exist: a tombstone is as large as its key, so a full disk may have no space for the tombstones of the
//! deletion that is meant to free it. A vector takes a bit for each row of an affected block, and is stored in the
//! *manifest*, the file that lists the files of a checkpoint.
//!
//! Promises: a deletion sets the bit of its key in every file that has it. So no older row of that key can reappear,
//! and a merge of files can leave the deleted row out without a tombstone.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::RowsFile;
use super::filter::KeyHash;
use crate::StorageError;
use crate::limits::CHECKPOINT_PART_BYTES_MAX;

/// Bytes of a group's deletion vectors from which further deletions write tombstones. They are part of the manifest,
/// which must stay below [`CHECKPOINT_PART_BYTES_MAX`].
const DELETION_VECTORS_BYTES_MAX: usize = CHECKPOINT_PART_BYTES_MAX / 2;

/// Most bytes of a block's offset and of the length of its bitmap, as the manifest encodes them.
const ENTRY_HEAD_BYTES: usize = 8;

/// Where a row is in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RowPosition {
    pub(super) block_offset: u64,
    /// The number of the row in its block, from 0.
    pub(super) row: usize,
}

/// The deleted rows of one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DeletionVector {
    /// From this applied index on, the files alone do not give the state: they need the vectors of the manifest.
    pub(super) since: u64,
    /// The applied index of the last checkpoint that has deleted a row.
    until: u64,
    /// By the offset of a block: one bit for each of its rows, lowest bit first, without trailing zeros.
    bitmaps: BTreeMap<u64, Vec<u8>>,
}

impl DeletionVector {
    pub(super) const fn new(since: u64) -> Self {
        Self { since, until: since, bitmaps: BTreeMap::new() }
    }

    /// Returns the vector for the output of a merge. It has no bits, and only records that the output lacks rows which
    /// still existed at its applied index.
    pub(super) fn after_merge(inputs: &[RowsFile], index: u64) -> Option<Self> {
        let vectors = inputs.iter().filter_map(|file| file.vector.as_ref());
        let until = vectors.map(|vector| vector.until).max()?;
        (until > index).then(|| Self { until, ..Self::new(index) })
    }

    /// Returns the number of deleted rows.
    pub(super) fn rows(&self) -> u64 {
        self.bitmaps.values().flatten().map(|byte| u64::from(byte.count_ones())).sum()
    }

    pub(super) fn has_block(&self, block_offset: u64) -> bool {
        self.bitmaps.contains_key(&block_offset)
    }

    pub(super) fn contains(&self, position: RowPosition) -> bool {
        let bitmap = self.bitmaps.get(&position.block_offset);
        let byte = bitmap.and_then(|bitmap| bitmap.get(position.row / 8));
        byte.is_some_and(|byte| byte & (1 << (position.row % 8)) != 0)
    }

    /// Sets the bit of a row; returns by how much [`Self::bytes`] has grown.
    pub(super) fn insert(&mut self, position: RowPosition) -> usize {
        let head_bytes = if self.has_block(position.block_offset) { 0 } else { ENTRY_HEAD_BYTES };
        let bitmap = self.bitmaps.entry(position.block_offset).or_default();
        let added_bytes = (position.row / 8 + 1).saturating_sub(bitmap.len());
        bitmap.resize(bitmap.len() + added_bytes, 0);
        let byte = bitmap.get_mut(position.row / 8).expect("the bitmap was extended to the row");
        *byte |= 1 << (position.row % 8);
        head_bytes + added_bytes
    }

    /// Returns at most how many bytes the vector takes in one copy of the manifest.
    pub(super) fn bytes(&self) -> usize {
        self.bitmaps.values().map(|bitmap| ENTRY_HEAD_BYTES + bitmap.len()).sum()
    }

    /// Returns the vector for a file that has only some of the blocks, at the offsets that `moved` maps theirs to.
    pub(super) fn with_moved_blocks(&self, moved: &BTreeMap<u64, u64>) -> Self {
        let mut vector = Self { until: self.until, ..Self::new(self.since) };
        for (offset, bitmap) in &self.bitmaps {
            if let Some(new_offset) = moved.get(offset) {
                vector.bitmaps.insert(*new_offset, bitmap.clone());
            }
        }
        vector
    }
}

/// The files of a checkpoint, while the next checkpoint adds its deletions to their vectors.
#[derive(Debug)]
pub(crate) struct VectorUpdate {
    /// Oldest first.
    files: Vec<RowsFile>,
    /// The applied index of the next checkpoint.
    index: u64,
    /// The bytes of all vectors.
    bytes: usize,
}

impl VectorUpdate {
    pub(crate) fn new(files: &[RowsFile], index: u64) -> Self {
        let bytes = files.iter().map(RowsFile::vector_bytes).sum();
        Self { files: files.to_vec(), index, bytes }
    }

    /// Deletes the rows of a key in all files. Returns false if the key needs a tombstone, because
    /// the vectors have reached their limit.
    pub(crate) fn delete(&mut self, key: &[u8]) -> Result<bool, StorageError> {
        if self.bytes >= DELETION_VECTORS_BYTES_MAX {
            return Ok(false);
        }
        let hash = KeyHash::of(key);
        for file in self.files.iter_mut().filter(|file| file.may_have(hash)) {
            let Some(position) = file.position_of(key)? else { continue };
            let shared = file.vector.get_or_insert_with(|| DeletionVector::new(self.index).into());
            // Readers of the last checkpoint keep the vector as it was.
            let vector = Arc::make_mut(shared);
            vector.until = self.index;
            self.bytes += vector.insert(position);
        }
        Ok(true)
    }

    /// Returns the files with their new vectors.
    pub(crate) fn into_files(self) -> Vec<RowsFile> {
        self.files
    }
}
