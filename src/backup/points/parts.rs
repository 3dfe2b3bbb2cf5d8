//! The chunks and points that the backup of an archive needs, and whether the location still has them.
//!
//! Only listings are used: a part that is there and damaged is found by `verify`.

use std::collections::{BTreeMap, BTreeSet};

use object_store::path::Path;

use crate::error::BackupError;
use crate::limits::{ARCHIVE_CHECK_EVERY, ARCHIVE_CHECK_STEPS};
use crate::manifest::Chunk;
use crate::names::CHUNKS;
use crate::repository::{Repository, chunk_name};
use tetrarch_runtime::CollectBTree;

/// What a restore of the last restore point of a backup reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Parts {
    chunks: BTreeSet<Path>,
    /// The times of the points up to the last change.
    points: BTreeSet<u64>,
    /// When the chunks were last seen, in milliseconds since 1970.
    checked_ms: u64,
    /// The steps since then.
    steps: u32,
}

impl Parts {
    pub(super) fn add_chunks<'a>(&mut self, chunks: impl Iterator<Item = &'a Chunk>) {
        self.chunks.extend(chunks.map(chunk_name));
    }

    pub(super) fn add_points(&mut self, times_ms: impl IntoIterator<Item = u64>) {
        self.points.extend(times_ms);
    }

    /// Returns whether a listing has all points.
    pub(super) fn has_points(&self, listed: &BTreeMap<u64, Path>) -> bool {
        self.points.iter().all(|point_ms| listed.contains_key(point_ms))
    }

    /// Counts a step, and returns whether it is time to look for the chunks.
    pub(super) fn is_check_due(&mut self, now_ms: u64) -> bool {
        self.steps += 1;
        self.steps >= ARCHIVE_CHECK_STEPS
            || u128::from(now_ms.abs_diff(self.checked_ms)) >= ARCHIVE_CHECK_EVERY.as_millis()
    }

    /// Returns a chunk that the location lacks.
    pub(super) async fn lost_chunk(
        &mut self,
        repository: &Repository,
        now_ms: u64,
    ) -> Result<Option<Path>, BackupError> {
        let listed: BTreeSet<Path> =
            repository.list(&Path::from(CHUNKS)).await?.into_iter().collect_btree();
        (self.checked_ms, self.steps) = (now_ms, 0);
        Ok(self.chunks.difference(&listed).next().cloned())
    }
}
