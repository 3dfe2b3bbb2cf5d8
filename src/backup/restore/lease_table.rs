//! The leases of a backup by their ids, in bounded memory.
//!
//! Why it exists: every key with a `ttl` has a lease, so a backup can have as many leases as keys.
//! Promises: at most a given number of leases are in memory. The others are in a temporary file without a name, in
//! sorted runs, with one id in memory for each block of a run.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use tetrarch_model::LeaseId;

/// The leases in a block of the file.
const BLOCK_LEASES: usize = 128;

/// How many 8-byte numbers a lease takes in the file: its id, and the fields of [`SavedLease`].
const LEASE_NUMBERS: usize = 6;

/// A lease as a backup knows it. Times are in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SavedLease {
    /// The group whose lease clock counts its time.
    pub(super) group: u64,
    /// The log index or the time from which it counts, as in its row.
    pub(super) renewed: u64,
    /// The time that it lives from then on.
    pub(super) ttl_ms: u64,
    /// The time that a renewal gives.
    pub(super) full_ttl_ms: u64,
    /// Whether a later change has ended it.
    pub(super) has_ended: bool,
}

impl SavedLease {
    fn numbers(&self, id: u64) -> [u64; LEASE_NUMBERS] {
        [id, self.group, self.renewed, self.ttl_ms, self.full_ttl_ms, u64::from(self.has_ended)]
    }

    const fn of_numbers(numbers: [u64; LEASE_NUMBERS]) -> Self {
        let [_, group, renewed, ttl_ms, full_ttl_ms, has_ended] = numbers;
        Self { group, renewed, ttl_ms, full_ttl_ms, has_ended: has_ended != 0 }
    }
}

/// The newest state of each lease.
#[derive(Debug)]
pub(super) struct LeaseTable {
    in_memory_max: usize,
    /// The leases that were added last.
    newest: BTreeMap<u64, SavedLease>,
    file: Option<File>,
    file_bytes: u64,
    /// The blocks of each run, from the oldest run on.
    runs: Vec<Vec<Block>>,
}

/// Leases in the file, in the order of their ids.
#[derive(Clone, Copy, Debug)]
struct Block {
    first: u64,
    last: u64,
    offset: u64,
    leases: usize,
}

impl LeaseTable {
    pub(super) const fn new(in_memory_max: usize) -> Self {
        Self { in_memory_max, newest: BTreeMap::new(), file: None, file_bytes: 0, runs: Vec::new() }
    }

    /// Adds a lease, or replaces it.
    pub(super) fn insert(&mut self, id: LeaseId, lease: SavedLease) -> io::Result<()> {
        if self.newest.len() >= self.in_memory_max {
            self.write_run()?;
        }
        self.newest.insert(id.0, lease);
        Ok(())
    }

    fn write_run(&mut self) -> io::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => tempfile::tempfile()?,
        };
        let file = self.file.insert(file);
        let leases = Vec::from_iter(std::mem::take(&mut self.newest));
        let mut run = Vec::new();
        for block in leases.chunks(BLOCK_LEASES) {
            let Some(((first, _), (last, _))) = block.first().zip(block.last()) else { continue };
            let numbers = block.iter().flat_map(|(id, lease)| lease.numbers(*id));
            let bytes: Vec<u8> = numbers.flat_map(u64::to_be_bytes).collect();
            file.write_all(&bytes)?;
            let (first, last) = (*first, *last);
            run.push(Block { first, last, offset: self.file_bytes, leases: block.len() });
            self.file_bytes += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        }
        self.runs.push(run);
        Ok(())
    }

    /// Returns a lease; `None` if the table does not have it.
    pub(super) fn get(&self, LeaseId(id): LeaseId) -> io::Result<Option<SavedLease>> {
        let known = self.newest.get(&id).copied();
        let (None, Some(file)) = (known, &self.file) else { return Ok(known) };
        for run in self.runs.iter().rev() {
            let block = run.get(run.partition_point(|block| block.last < id));
            let Some(block) = block.filter(|block| block.first <= id) else { continue };
            let mut bytes = vec![0; block.leases * LEASE_NUMBERS * 8];
            file.read_exact_at(&mut bytes, block.offset)?;
            let leases = bytes.as_chunks::<8>().0.as_chunks::<LEASE_NUMBERS>().0;
            let position = leases.binary_search_by_key(&id.to_be_bytes(), |[id, ..]| *id);
            if let Some(numbers) = position.ok().and_then(|position| leases.get(position)) {
                return Ok(Some(SavedLease::of_numbers(numbers.map(u64::from_be_bytes))));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_beyond_the_memory_limit_keep_their_newest_state() {
        let (mut table, mut model) = (LeaseTable::new(700), BTreeMap::new());
        let mut random = fastrand::Rng::with_seed(7);
        for ttl_ms in 0..5_000 {
            let id = random.u64(..4_000);
            let (renewed, full_ttl_ms) = (random.u64(..), ttl_ms + 1);
            let lease =
                SavedLease { group: 3, renewed, ttl_ms, full_ttl_ms, has_ended: random.bool() };
            table.insert(LeaseId(id << 40), lease).unwrap();
            model.insert(id, lease);
            assert!(table.newest.len() <= 700);
        }
        assert!(table.runs.len() > 5);
        for id in 0..=4_000 {
            assert_eq!(table.get(LeaseId(id << 40)).unwrap(), model.get(&id).copied(), "{id}");
        }
    }
}
