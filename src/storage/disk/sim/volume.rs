//! What happens to a simulated disk as a whole: its size, and snapshots that are put back.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::{Inner, SimDisk, UnsyncedFile};

impl SimDisk {
    /// Limits the size of all files together; `None` removes the limit. Unlike with a budget, the
    /// removal of a file makes space.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.inner.lock().capacity = bytes;
    }

    /// Returns the size of all files together.
    pub fn used_bytes(&self) -> u64 {
        self.inner.lock().used_bytes()
    }

    /// Returns the paths of all files, in order.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.inner.lock().names.keys().cloned().collect()
    }

    /// Replaces all files durably by those that another disk shows now. Files that were opened before
    /// return errors.
    pub fn copy_from(&self, other: &Self) {
        let (other, mut inner) = (other.inner.lock(), self.inner.lock());
        let copy = |id: &u64| {
            let seen = other.files.get(id)?.seen.clone();
            Some((*id, UnsyncedFile { durable: seen.clone(), seen, unsynced: Vec::new() }))
        };
        inner.files = other.names.values().filter_map(copy).collect();
        inner.names.clone_from(&other.names);
        inner.durable_names.clone_from(&other.names);
        inner.name_changes.clear();
        inner.directories.clone_from(&other.directories);
        inner.next_file = other.next_file;
        inner.generation += 1;
    }
}

impl Inner {
    fn used_bytes(&self) -> u64 {
        let named: BTreeSet<&u64> = self.names.values().collect();
        named.into_iter().filter_map(|id| self.files.get(id)).map(|it| it.seen.len() as u64).sum()
    }

    pub(super) fn free_bytes(&self) -> u64 {
        let free_space = self.capacity.map(|capacity| capacity.saturating_sub(self.used_bytes()));
        free_space.into_iter().chain(self.budget).min().unwrap_or(u64::MAX)
    }
}
