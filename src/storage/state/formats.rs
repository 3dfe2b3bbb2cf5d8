//! The switch that lets the state and its log write the formats of this release.
//!
//! Why it exists: a directory of an older release must stay readable for that release until its cluster is finalized.
//! Until then the state writes only what the directory already has: manifests if it has one, and the times of histories
//! if a manifest has them. `docs/internals/data-layout.md` lists the formats.
//!
//! Promises: the switch is off at each start, and stays on once it is on.

use std::sync::atomic::Ordering;

use super::{Inner, State};

impl State {
    /// Lets the state and its log write all current formats, and keep the whole reserve of the disk. The caller must
    /// have stored what keeps an older release from using the directory.
    pub fn allow_current_formats(&self) {
        let inner = &*self.0.inner;
        inner.options.log.allow_marks();
        inner.checkpoints.allow_increments();
        inner.has_times.store(true, Ordering::Relaxed);
        inner.has_current_formats.store(true, Ordering::Relaxed);
    }

    /// Lets checkpoint files give long keys larger blocks, which shortens their indexes. The caller must have stored
    /// what keeps release 0.6.0 from using the directory.
    pub fn allow_long_blocks(&self) {
        self.0.inner.checkpoints.allow_long_blocks();
    }
}

impl Inner {
    /// Returns whether the switch is on.
    pub(super) fn has_current_formats(&self) -> bool {
        self.has_current_formats.load(Ordering::Relaxed)
    }

    /// Returns whether files have the times of histories. History files are merged and indexed only then.
    pub(super) fn has_times(&self) -> bool {
        self.has_times.load(Ordering::Relaxed)
    }
}
