//! Computes a digest of a group's rows, to compare replicas.
//!
//! Why it exists: replicas that have applied the same entries must hold the same rows, in whatever
//! layers. A test or an operator compares one number instead of all rows.
//!
//! Promises: the digest covers exactly the rows at [`Digest::applied`], in all layers. It excludes
//! the history, which one replica may keep longer than another. Applies and reads continue
//! meanwhile; flushes and checkpoints of the group wait. Relies on: `Group::moving`.

use super::State;
use super::merge::{Merge, Source};
use crate::checkpoint::RowTotals;
use crate::limits::{DIGEST_FROZEN_MAX, DIGEST_ROWS_PER_CHECK};
use crate::window::Window;
use crate::{GroupId, StorageError};
use tetrarch_runtime::Moment;

/// Digest of a group's rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The applied index of the rows.
    pub applied: u64,
    /// Number of rows.
    pub rows: u64,
    /// Hash of all rows, independent of their order.
    pub digest: u64,
}

impl State {
    /// Computes the digest of a group's rows at the current applied index; returns `None` if that
    /// is not done by `until`, or the disk has no room for a flush. Blocks for as long as it takes to read the group's rows once.
    ///
    /// # Errors
    ///
    /// When rows cannot be read.
    pub fn digest(&self, group: GroupId, until: Moment) -> Result<Option<Digest>, StorageError> {
        let inner = &*self.0.inner;
        inner.check()?;
        let Some(found) = inner.find(group) else {
            return Ok(Some(Digest { applied: 0, rows: 0, digest: 0 }));
        };
        let _moving = found.moving.lock();
        inner.check()?;
        // Each digest adds a frozen table, and every lookup searches all of them.
        if found.layers.read().frozen.len() >= DIGEST_FROZEN_MAX {
            if inner.waits_for_index_room(&found) {
                return Ok(None);
            }
            inner.flush_frozen(&found).inspect_err(|error| inner.fail(error))?;
        }
        let (applied, frozen, delta, base) = {
            let mut layers = found.layers.write();
            layers.freeze();
            let frozen: Vec<_> = layers.frozen.iter().cloned().collect();
            (layers.index(), frozen, layers.delta, layers.base.clone())
        };
        let all = Window::all();
        let mut sources: Vec<_> =
            frozen.iter().rev().map(|table| Source::memtable(table, &all)).collect();
        if delta.rows > 0 {
            sources.push(Source::index(&*inner.engine, group, &all));
        }
        if let Some(base) = &base {
            sources.push(Source::checkpoint(base, &all)?);
        }
        let mut merge = Merge::new(sources, all)?;
        let mut totals = RowTotals::default();
        while let Some((key, value)) = merge.next()? {
            totals.add(&key, &value);
            if totals.rows % DIGEST_ROWS_PER_CHECK == 0 && inner.env.clock.now() >= until {
                return Ok(None);
            }
        }
        Ok(Some(Digest { applied, rows: totals.rows, digest: totals.digest }))
    }
}
