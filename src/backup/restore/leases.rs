//! How long the keys of each lease of a backup live.
//!
//! Why it exists: every key with a `ttl` has a lease, so a backup can have as many leases as keys.
//! Promises: at most `RESTORE_LEASES_IN_MEMORY_MAX` leases are in memory. The others are in a temporary
//! file without a name, in sorted runs, with one id in memory for each block of a run.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};

use tetrarch_model::{LeaseId, LeaseRow, rows};
use tetrarch_runtime::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use tetrarch_storage::checkpoint::KeyChange;

use crate::error::BackupError;
use crate::limits::RESTORE_LEASES_IN_MEMORY_MAX;
use crate::manifest::{Chunk, Manifest};
use crate::repository::Repository;

/// The leases in a block of the file.
const BLOCK_LEASES: usize = 256;

/// An id and a time, of 8 bytes each.
const LEASE_BYTES: usize = 16;

/// The time to live of each lease, in milliseconds.
#[derive(Debug)]
pub(crate) struct LeaseTimes {
    in_memory_max: usize,
    /// The leases that were added last.
    newest: BTreeMap<u64, u64>,
    file: Option<File>,
    file_bytes: u64,
    /// The blocks of each run, from the oldest run on.
    runs: Vec<Vec<Block>>,
    /// Whether a key has lost its lease, because no TTL is that long.
    pub(super) has_dropped_ttl: AtomicBool,
}

/// Leases in the file, in the order of their ids.
#[derive(Clone, Copy, Debug)]
struct Block {
    first: u64,
    last: u64,
    offset: u64,
    leases: usize,
}

impl LeaseTimes {
    fn new(in_memory_max: usize) -> Self {
        Self {
            in_memory_max,
            newest: BTreeMap::new(),
            file: None,
            file_bytes: 0,
            runs: Vec::new(),
            has_dropped_ttl: AtomicBool::new(false),
        }
    }

    /// Reads the leases of a backup.
    pub(super) async fn read(
        repository: &Repository,
        manifest: &Manifest,
    ) -> Result<Self, BackupError> {
        let mut times = Self::new(RESTORE_LEASES_IN_MEMORY_MAX);
        for late in &manifest.late_leases {
            times.insert(LeaseId(late.id), late.ttl_ms)?;
        }
        for chunk in manifest.groups.iter().flat_map(|group| &group.leases) {
            for (key, value) in repository.rows(chunk).await? {
                let lease = LeaseRow::decode(&value);
                let lease = lease.map_err(|error| chunk.damaged(&error.to_string()))?;
                // The group of a key knows of a remote lease only that it exists.
                if let Some(id) = rows::split_lease_key(&key).filter(|_| !lease.remote) {
                    times.insert(id, lease.ttl_ms)?;
                }
            }
        }
        for chunk in manifest.changes.iter().flat_map(|changes| &changes.chunks) {
            for (id, ttl_ms) in changed_leases(repository, chunk).await? {
                times.insert(id, ttl_ms)?;
            }
        }
        Ok(times)
    }

    /// Adds a lease, or replaces its time.
    fn insert(&mut self, id: LeaseId, ttl_ms: u64) -> Result<(), BackupError> {
        if self.newest.len() >= self.in_memory_max {
            self.write_run().map_err(BackupError::TemporaryFile)?;
        }
        self.newest.insert(id.0, ttl_ms);
        Ok(())
    }

    fn write_run(&mut self) -> std::io::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => tempfile::tempfile()?,
        };
        let file = self.file.insert(file);
        let leases: Vec<(u64, u64)> = std::mem::take(&mut self.newest).into_iter().collect();
        let mut run = Vec::new();
        for block in leases.chunks(BLOCK_LEASES) {
            let Some(((first, _), (last, _))) = block.first().zip(block.last()) else { continue };
            let numbers = block.iter().flat_map(|(id, ttl_ms)| [id, ttl_ms]);
            let bytes: Vec<u8> = numbers.flat_map(|number| number.to_be_bytes()).collect();
            file.write_all(&bytes)?;
            let (first, last) = (*first, *last);
            run.push(Block { first, last, offset: self.file_bytes, leases: block.len() });
            self.file_bytes += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        }
        self.runs.push(run);
        Ok(())
    }

    /// Returns the TTL for a key with this time left. A lease of etcd's API may be longer than a TTL can be, and
    /// its key must not expire early.
    pub(crate) fn ttl_ms(&self, left_ms: u64) -> Option<u64> {
        let ms = u128::from(left_ms).max(LEASE_TTL_MIN.as_millis());
        let fits = ms <= LEASE_TTL_MAX.as_millis();
        self.has_dropped_ttl.fetch_or(!fits, Ordering::Relaxed);
        u64::try_from(ms).ok().filter(|_| fits)
    }

    /// Returns the time of a lease; `None` if the backup does not have the lease.
    pub(crate) fn get(&self, LeaseId(id): LeaseId) -> Result<Option<u64>, BackupError> {
        let known = self.newest.get(&id).copied();
        let (None, Some(file)) = (known, &self.file) else { return Ok(known) };
        for run in self.runs.iter().rev() {
            let block = run.get(run.partition_point(|block| block.last < id));
            let Some(block) = block.filter(|block| block.first <= id) else { continue };
            let mut bytes = vec![0; block.leases * LEASE_BYTES];
            file.read_exact_at(&mut bytes, block.offset).map_err(BackupError::TemporaryFile)?;
            let leases = bytes.as_chunks::<8>().0.as_chunks::<2>().0;
            let at = leases.binary_search_by_key(&id.to_be_bytes(), |[id, _]| *id);
            if let Some([_, ttl_ms]) = at.ok().and_then(|at| leases.get(at)) {
                return Ok(Some(u64::from_be_bytes(*ttl_ms)));
            }
        }
        Ok(None)
    }
}

/// Returns how long the keys of the leases in a chunk of changes live, in milliseconds.
async fn changed_leases(
    repository: &Repository,
    chunk: &Chunk,
) -> Result<Vec<(LeaseId, u64)>, BackupError> {
    let mut leases = Vec::new();
    for KeyChange { key, value, .. } in repository.changes(chunk).await? {
        let Some((id, value)) = rows::split_lease_key(&key).zip(value) else { continue };
        let lease = LeaseRow::decode(&value).map_err(|error| chunk.damaged(&error.to_string()))?;
        // The group of a key knows of a remote lease only that it exists.
        if !lease.remote {
            leases.push((id, lease.ttl_ms));
        }
    }
    Ok(leases)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_beyond_the_longest_ttl_is_dropped_and_noted() {
        let times = LeaseTimes::new(1);
        let ttl = |ms| (times.ttl_ms(ms), times.has_dropped_ttl.load(Ordering::Relaxed));
        assert_eq!([5_000, u64::MAX].map(ttl), [(Some(5_000), false), (None, true)]);
    }

    #[test]
    fn leases_beyond_the_memory_limit_keep_their_newest_time() {
        let (mut times, mut model) = (LeaseTimes::new(700), BTreeMap::new());
        let mut random = fastrand::Rng::with_seed(7);
        for ttl_ms in 0..5_000 {
            let id = random.u64(..4_000);
            times.insert(LeaseId(id << 40), ttl_ms).unwrap();
            model.insert(id, ttl_ms);
            assert!(times.newest.len() <= 700);
        }
        assert!(times.runs.len() > 5);
        for id in 0..=4_000 {
            assert_eq!(times.get(LeaseId(id << 40)).unwrap(), model.get(&id).copied(), "{id}");
        }
    }
}
