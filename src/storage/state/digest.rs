//! Computes a digest of a range of a group's rows, to compare replicas.
//!
//! Why it exists: replicas that have applied the same entries must hold the same rows, in whatever
//! layers. They compare one number instead of all rows.
//!
//! A [`RunningDigest`] reads its rows in short steps, and applies correct it for the rows that it has read. Once it
//! has read all, it records its value after each batch of entries. So replicas find an index at which they all have a
//! value, although none stops for it.
//!
//! Promises: a digest covers exactly the rows at [`Digest::applied`], in all layers. It excludes the history, which
//! one replica may keep longer than another. An apply waits for at most one step, and flushes and checkpoints do not
//! wait. Relies on: `Applying::put_effects` as the only way to change a row.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::State;
use super::group::Layers;
use crate::checkpoint::RowTotals;
use crate::engine::Engine;
use crate::limits::{DIGEST_VALUES_MAX, PAGE_STEP_BYTES, PAGE_STEP_ROWS};
use crate::window::Window;
use crate::{GroupId, StorageError};
use tetrarch_runtime::Instant;

/// Digest of rows of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The applied index of the rows.
    pub applied: u64,
    /// Number of rows.
    pub rows: u64,
    /// Hash of the rows, independent of their order.
    pub digest: u64,
}

/// The rows that a digest covers. Its range ends early at a limit.
#[derive(Clone, Debug)]
pub struct DigestRange {
    /// First key, inclusive.
    pub from: Bytes,
    /// Last key, exclusive; `None` for no end.
    pub to: Option<Bytes>,
    /// Most keys, with those of removed rows.
    pub keys_max: usize,
    /// Most bytes, plus one row.
    pub bytes_max: usize,
}

/// A digest that follows the applied entries until it is dropped, or a checkpoint replaces the group's state.
#[derive(Debug)]
pub struct RunningDigest {
    progress: Arc<Mutex<Progress>>,
    /// Where its range ends; `None` for no end.
    pub to: Option<Bytes>,
    /// The keys that were read.
    pub keys: usize,
    /// The bytes that were read.
    pub bytes: usize,
}

#[derive(Debug)]
struct Progress {
    /// The keys that were read.
    covered: Window,
    totals: RowTotals,
    /// The values since all rows were read, oldest first; empty before.
    values: VecDeque<Digest>,
    corrections: u64,
    /// Whether a changed row could not be read, so that the totals are wrong.
    is_broken: bool,
}

impl Progress {
    fn record(&mut self, applied: u64) {
        if self.is_broken {
            return;
        }
        if self.values.back().is_some_and(|last| last.applied == applied) {
            self.values.pop_back();
        } else if self.values.len() == DIGEST_VALUES_MAX {
            self.values.pop_front();
        }
        let RowTotals { rows, digest, .. } = self.totals;
        self.values.push_back(Digest { applied, rows, digest });
    }
}

/// The running digests of a group.
#[derive(Debug, Default)]
pub(super) struct RunningDigests(Vec<Weak<Mutex<Progress>>>);

impl RunningDigests {
    fn has(&self, progress: &Arc<Mutex<Progress>>) -> bool {
        self.0.iter().any(|known| known.as_ptr() == Arc::as_ptr(progress))
    }
}

impl Layers {
    /// Corrects the running digests for a row that is about to change.
    pub(super) fn correct_digests(
        &self,
        engine: &dyn Engine,
        group: GroupId,
        key: &[u8],
        value: Option<&Bytes>,
    ) {
        for progress in self.digests.0.iter().filter_map(Weak::upgrade) {
            let mut progress = progress.lock();
            if !progress.covered.contains(key) {
                continue;
            }
            progress.corrections += 1;
            match self.get(engine, group, key) {
                Ok(Some(before)) => progress.totals.subtract(key, &before),
                Ok(None) => {}
                // The next read of the row reports the error.
                Err(_) => progress.is_broken = true,
            }
            if let Some(value) = value {
                progress.totals.add(key, value);
            }
        }
    }

    /// Records the values of the running digests at the end of a batch of entries.
    pub(super) fn record_digests(&mut self) {
        let applied = self.index();
        self.digests.0.retain(|progress| {
            let Some(progress) = progress.upgrade() else { return false };
            let mut progress = progress.lock();
            if !progress.values.is_empty() {
                progress.record(applied);
            }
            true
        });
    }
}

impl RunningDigest {
    /// Returns the first values that are known from an index on.
    pub fn values_from(&self, index: u64, limit: usize) -> Vec<Digest> {
        let progress = self.progress.lock();
        let first = progress.values.partition_point(|value| value.applied < index);
        progress.values.range(first..).take(limit).copied().collect()
    }

    /// Returns how many changed rows it has looked up.
    pub fn corrections(&self) -> u64 {
        self.progress.lock().corrections
    }
}

impl State {
    /// Computes the digest of all rows of a group; returns `None` if that is not done by `until`. Blocks for as long
    /// as it takes to read them once.
    ///
    /// # Errors
    ///
    /// When rows cannot be read.
    pub fn digest(&self, group: GroupId, until: Instant) -> Result<Option<Digest>, StorageError> {
        let inner = &*self.0.inner;
        let (keys_max, bytes_max) = (usize::MAX, usize::MAX);
        let all = DigestRange { from: Bytes::new(), to: None, keys_max, bytes_max };
        loop {
            inner.check()?;
            if inner.find(group).is_none() {
                return Ok(Some(Digest { applied: 0, rows: 0, digest: 0 }));
            }
            let running = self.running_digest(group, &all, until)?;
            let found = running.and_then(|running| running.values_from(0, 1).pop());
            if found.is_some() || inner.env.clock.now() >= until {
                return Ok(found);
            }
        }
    }

    /// Reads a range of rows into a digest. Returns `None` if that is not done by `until`, or if the group has no
    /// state or gets another one meanwhile. Blocks.
    ///
    /// # Errors
    ///
    /// When rows cannot be read.
    pub fn running_digest(
        &self,
        group: GroupId,
        range: &DigestRange,
        until: Instant,
    ) -> Result<Option<RunningDigest>, StorageError> {
        let Some(mut digest) = self.begin_digest(group, range) else { return Ok(None) };
        loop {
            match self.continue_digest(group, range, &mut digest)? {
                Step::Done => return Ok(Some(digest)),
                Step::More if self.0.inner.env.clock.now() < until => {}
                Step::More | Step::Replaced => return Ok(None),
            }
        }
    }

    pub(super) fn begin_digest(
        &self,
        group: GroupId,
        range: &DigestRange,
    ) -> Option<RunningDigest> {
        let found = self.0.inner.find(group)?;
        let from = range.from.clone();
        let progress = Arc::new(Mutex::new(Progress {
            covered: Window { to: Some(from.clone()), from, reverse: false },
            totals: RowTotals::default(),
            values: VecDeque::new(),
            corrections: 0,
            is_broken: false,
        }));
        let digests = &mut found.layers.write().digests.0;
        digests.retain(|other| other.strong_count() > 0);
        digests.push(Arc::downgrade(&progress));
        Some(RunningDigest { progress, to: Some(range.from.clone()), keys: 0, bytes: 0 })
    }

    /// Reads the next rows under the group's lock.
    pub(super) fn continue_digest(
        &self,
        group: GroupId,
        range: &DigestRange,
        digest: &mut RunningDigest,
    ) -> Result<Step, StorageError> {
        let inner = &*self.0.inner;
        inner.check()?;
        let Some(found) = inner.find(group) else { return Ok(Step::Replaced) };
        let layers = found.layers.read();
        if !layers.digests.has(&digest.progress) {
            return Ok(Step::Replaced);
        }
        let mut progress = digest.progress.lock();
        let keys_max = range.keys_max.min(digest.keys.saturating_add(PAGE_STEP_ROWS));
        let bytes_max = range.bytes_max.min(digest.bytes.saturating_add(PAGE_STEP_BYTES));
        let rest =
            digest.to.clone().map(|from| Window { from, to: range.to.clone(), reverse: false });
        let mut last = None;
        if let Some(rest) = rest {
            let mut rows = layers.scan(&*inner.engine, group, rest, false)?;
            while let Some((key, value)) = rows.visit()? {
                digest.keys += 1;
                digest.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
                if let Some(value) = value {
                    progress.totals.add(&key, &value);
                }
                if digest.keys >= keys_max || digest.bytes >= bytes_max {
                    last = Some(key);
                    break;
                }
            }
        }
        match &last {
            Some(last) => progress.covered.end_with(last),
            None => progress.covered.to.clone_from(&range.to),
        }
        digest.to.clone_from(&progress.covered.to);
        if last.is_some() && digest.keys < range.keys_max && digest.bytes < range.bytes_max {
            return Ok(Step::More);
        }
        progress.record(layers.index());
        Ok(Step::Done)
    }
}

/// How a step of a digest has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    More,
    Done,
    /// The group's state was replaced or deleted.
    Replaced,
}
