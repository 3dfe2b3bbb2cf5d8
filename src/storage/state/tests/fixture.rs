//! The directories of a state under test, and helper functions for the tests.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::budget::DiskPressure;
use crate::checkpoint::{Applied, Checkpoint, CheckpointReceiver};
use crate::disk::RealDisk;
use crate::state::{HistoryTrimmed, Page, State, StateMetrics, StateOptions};
use crate::{Disk, Effect, GroupId, StorageError};
use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::Metrics;

/// A directory, and whether the working index is sled's or in memory.
pub(super) struct Fixture {
    dir: tempfile::TempDir,
    sled: bool,
}

impl Fixture {
    pub(super) fn in_memory() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), sled: false }
    }

    pub(super) fn on_sled() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), sled: true }
    }

    pub(super) fn root(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(RealDisk::new(self.root()).unwrap())
    }

    pub(super) fn open(&self) -> State {
        self.try_open().unwrap()
    }

    pub(super) fn try_open(&self) -> Result<State, StorageError> {
        let root: Option<PathBuf> = self.sled.then(|| self.root().to_owned());
        // Block indexes have several pages, of which few stay in memory.
        let options = StateOptions {
            index_cache_bytes: 16 << 20,
            block_index_bytes: 4 << 10,
            ..Default::default()
        };
        let metrics = StateMetrics::new(&Metrics::default());
        State::open(self.disk(), root, options, &Env::tokio(), metrics, &|_| {})
    }

    /// Copies the files to another directory.
    pub(super) fn copy(&self) -> Self {
        let copy = Self { dir: tempfile::tempdir().unwrap(), sled: self.sled };
        copy_dir(self.root(), copy.root());
        copy
    }
}

impl State {
    /// Lets checkpoints be incremental as in a directory of release 0.3.0: history files have no times, and are not
    /// merged.
    pub(super) fn allow_increments(&self) {
        self.0.inner.checkpoints.allow_increments();
    }
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

pub(super) fn applied(index: u64) -> Applied {
    Applied { index, metadata: Bytes::from(format!("mark {index}")) }
}

pub(super) fn put(state: &State, group: u64, index: u64, key: &str, value: Option<&str>) {
    let effect = Effect::plain(
        Bytes::copy_from_slice(key.as_bytes()),
        value.map(|value| Bytes::copy_from_slice(value.as_bytes())),
    );
    let done = state.apply(group, |applying| {
        applying.put_effects(index, vec![effect]);
        applying.set_applied(applied(index));
        Ok(())
    });
    done.unwrap();
}

pub(super) fn value_of(state: &State, group: u64, key: &str) -> Option<Bytes> {
    state.get(group, key.as_bytes()).unwrap().value
}

/// Flushes all memtables to the working index.
pub(super) fn flush_all(state: &State) {
    let inner = &*state.0.inner;
    while inner.flush_largest().unwrap() {}
}

/// Writes the history of a group to files as the flusher does, if checkpoints are incremental.
pub(super) fn flush_history(state: &State, group: u64) -> Result<(), StorageError> {
    let inner = &*state.0.inner;
    let found = inner.find(group).unwrap();
    let _moving = found.moving.lock();
    inner.flush(&found, true).map(drop)
}

/// Writes a checkpoint as on a full disk, with its deletions in deletion vectors.
pub(super) fn checkpoint_on_full_disk(
    state: &State,
    group: u64,
) -> Result<Checkpoint, StorageError> {
    state.allow_current_formats();
    state.0.inner.set_pressure(DiskPressure::Full);
    let written = state.checkpoint(group);
    state.0.inner.set_pressure(DiskPressure::None);
    written
}

/// Merges a part of a group's files; the numbers say where it begins and how long it is, modulo what is there.
pub(super) fn merge(
    state: &State,
    group: u64,
    (from, count): (usize, usize),
) -> Result<(), StorageError> {
    let inner = &*state.0.inner;
    let current = state.current_checkpoint(group).filter(|found| !found.parts().floors.is_in_base);
    let (Some(current), Some(found)) = (current, inner.find(group)) else { return Ok(()) };
    let from = from % current.parts().rows.len();
    let files = current.parts().rows[from..].iter().take(count.max(1)).cloned().collect::<Vec<_>>();
    drop(current);
    inner.merge_files(&found, &files, from == 0)
}

/// Sends a checkpoint's bytes like another node.
pub(super) fn transfer(
    checkpoint: &Checkpoint,
    mut receiver: CheckpointReceiver,
) -> Result<Checkpoint, StorageError> {
    let mut reader = checkpoint.open()?;
    while let Some(chunk) = reader.read(1000)? {
        receiver.write(&chunk)?;
    }
    receiver.finish()
}

pub(super) fn send(checkpoint: &Checkpoint, to: &State) {
    let group = checkpoint.group();
    let received = transfer(checkpoint, to.receive(group).unwrap()).unwrap();
    to.install(group, received).unwrap();
}

/// Returns the value of a key at an index, from a page of that key alone.
pub(super) fn value_at(
    state: &State,
    group: GroupId,
    key: &[u8],
    at: u64,
) -> Result<Option<Bytes>, HistoryTrimmed> {
    let page = Page {
        from: Bytes::copy_from_slice(key),
        to: Some([key, &[0]].concat().into()),
        reverse: false,
        at: Some(at),
        limit: 1,
        bytes_max: usize::MAX,
        keys_only: false,
    };
    Ok(state.page(group, page).unwrap()?.rows.pop().map(|(_, value)| value))
}
