//! Reads pages of rows in a range, as of a given index, forward or backward.
//!
//! The rows at an earlier index are the current rows, except that each row changed since has its
//! value before the first of those changes. A page is built in steps. Each step reads a bounded
//! number of rows under the group's lock and clones the handles of the history's chunks. After it
//! releases the lock, it searches each chunk and history file for changes to the keys of this step.
//! That costs one search for each of them that has changes since the index. If a step finds too
//! many changed keys it covers a shorter range, so that its memory is bounded as well.
//!
//! Steps continue until the page is full. All of them read at the same index, even if entries are
//! applied meanwhile. If the history was trimmed past that index, the page fails.
//!
//! Promises: exactly the rows at [`PageRows::at`], as far as changes are recorded. Rows without
//! recorded changes have their current values.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::chunk::Chunk;
use super::group::{Group, Layers};
use super::history::Overlay;
use super::holds::Reach;
use super::stored_history::add_to_overlay;
use super::{Inner, State};
use crate::blocking::off_worker;
use crate::changed_row::Layered;
use crate::limits::{
    PAGE_CHANGES_MAX, PAGE_STEP_BYTES, PAGE_STEP_ROWS, PAGE_STEPS_MAX, WORKER_PAGE_CHUNKS_MAX,
    WORKER_PAGE_STEPS_MAX,
};
use crate::window::Window;
use crate::{Checkpoint, GroupId, StorageError};

/// The range, index and limits of a page.
#[derive(Clone, Debug)]
pub struct Page {
    /// First key, inclusive.
    pub from: Bytes,
    /// Last key, exclusive; `None` for no end.
    pub to: Option<Bytes>,
    /// Returns the rows from the last key to the first.
    pub reverse: bool,
    /// The index to read at; `None` for the current one.
    pub at: Option<u64>,
    /// Most rows.
    pub limit: usize,
    /// Approximate number of bytes; a page has at least one row if there is any.
    pub bytes_max: usize,
    /// Returns empty values.
    pub keys_only: bool,
}

impl Page {
    /// The `bytes_max` of a page that ends with the first step that finds rows: at most [`PAGE_STEP_BYTES`] and one
    /// row. Other pages read ahead to decide [`PageRows::more`]; this one returns all that it reads.
    pub const ONE_STEP: usize = usize::MAX - 1;
}

/// A page of rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRows {
    /// Keys and values, in the requested order.
    pub rows: Vec<(Bytes, Bytes)>,
    /// The index that the rows reflect: the requested one, or the applied index if that is lower.
    pub at: u64,
    /// Whether the range may have more rows. It can be true after a page that is not full even if
    /// no row follows; then the next page is empty.
    pub more: bool,
}

/// The history no longer covers the requested index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the history begins after index {floor}")]
pub struct HistoryTrimmed {
    /// The history is complete after this index.
    pub floor: u64,
}

/// Limits of a page's steps; tests use small ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct PageLimits {
    /// Keys that one step reads under the lock, including removed ones.
    pub(super) keys: usize,
    pub(super) bytes: usize,
    /// Changed keys that one step keeps in memory.
    pub(super) changes: usize,
    /// Steps after which a page with at least one row is returned.
    pub(super) steps: usize,
}

impl PageLimits {
    const USUAL: Self = Self {
        keys: PAGE_STEP_ROWS,
        bytes: PAGE_STEP_BYTES,
        changes: PAGE_CHANGES_MAX,
        steps: PAGE_STEPS_MAX,
    };
}

impl State {
    /// Returns a page of rows. An async task may ask for a short one: it does not block its worker.
    ///
    /// # Errors
    ///
    /// [`HistoryTrimmed`] when the history no longer covers the index.
    pub fn page(
        &self,
        group: GroupId,
        page: Page,
    ) -> Result<Result<PageRows, HistoryTrimmed>, StorageError> {
        self.page_with_limits(group, page, PageLimits::USUAL)
    }

    pub(super) fn page_with_limits(
        &self,
        group: GroupId,
        page: Page,
        limits: PageLimits,
    ) -> Result<Result<PageRows, HistoryTrimmed>, StorageError> {
        let inner = &*self.0.inner;
        let mut builder = PageBuilder { page, rows: Vec::new(), bytes: 0 };
        let done =
            |builder: PageBuilder, at, more| Ok(Ok(PageRows { rows: builder.rows, at, more }));
        let Some(found) = inner.find(group) else { return done(builder, 0, false) };
        let mut window = builder.window();
        let mut at = builder.page.at;
        if let Some(Some(floor)) =
            at.map(|at| inner.hidden_floor(&found, &window, at, Reach::View)).transpose()?
        {
            return Ok(Err(HistoryTrimmed { floor }));
        }
        let mut steps = 0;
        loop {
            let step_limits = builder.step_limits(limits, steps);
            let read = || inner.step(&found, &window, at, step_limits, &builder);
            let step = if steps < WORKER_PAGE_STEPS_MAX { read() } else { off_worker(read) };
            let step = match step? {
                Ok(step) => step,
                Err(trimmed) if builder.page.at.is_some() => return Ok(Err(trimmed)),
                // The history was trimmed between two steps of a page at the current index: return
                // the rows found so far, or start again.
                Err(trimmed) if !builder.rows.is_empty() => {
                    return done(builder, at.unwrap_or(trimmed.floor), true);
                }
                Err(_gone) => {
                    (at, window) = (None, builder.window());
                    continue;
                }
            };
            at = Some(step.at);
            steps += 1;
            for row in step.rows {
                if !builder.take(row) {
                    return done(builder, step.at, true);
                }
            }
            let Some(rest) = step.rest else { return done(builder, step.at, false) };
            window = rest;
            if steps >= step_limits.steps && !builder.rows.is_empty() {
                return done(builder, step.at, true);
            }
        }
    }
}

/// A page that is being built.
struct PageBuilder {
    page: Page,
    rows: Vec<(Bytes, Bytes)>,
    bytes: usize,
}

impl PageBuilder {
    fn window(&self) -> Window {
        let Page { from, to, reverse, .. } = &self.page;
        Window { from: from.clone(), to: to.clone(), reverse: *reverse }
    }

    /// Returns the most rows of the next step: the missing ones, and one more that decides `more`.
    fn wanted(&self) -> usize {
        let ahead = usize::from(self.page.bytes_max != Page::ONE_STEP);
        self.page.limit.saturating_sub(self.rows.len()).saturating_add(ahead)
    }

    /// Returns the limits of the step after so many others.
    fn step_limits(&self, limits: PageLimits, steps: usize) -> PageLimits {
        if self.page.bytes_max == Page::ONE_STEP {
            return PageLimits { steps: 1, ..limits };
        }
        // A step may pass many keys that were removed since the index, of which a short page needs few.
        let changes = self.wanted().saturating_mul(4 << steps.min(16));
        PageLimits { changes: limits.changes.min(changes), ..limits }
    }

    /// Adds a row; returns false if it does not fit.
    fn take(&mut self, (key, value): (Bytes, Bytes)) -> bool {
        let bytes = self.bytes + key.len() + value.len();
        let is_full = self.rows.len() >= self.page.limit
            || (!self.rows.is_empty() && bytes > self.page.bytes_max);
        if !is_full {
            self.bytes = bytes;
            self.rows.push((key, value));
        }
        !is_full
    }
}

/// The result of one step.
struct Step {
    at: u64,
    rows: Vec<(Bytes, Bytes)>,
    /// The part of the window that is still to be read.
    rest: Option<Window>,
}

/// The changes after an index, collected under the lock.
struct Changed {
    /// The checkpoint whose history files have some of them.
    stored: Option<Checkpoint>,
    chunks: Vec<Arc<Chunk>>,
    /// The keys and old values of the matching changes in the open chunk.
    open: Vec<Layered>,
}

impl Changed {
    fn of(layers: &Layers, at: u64, window: &Window) -> Self {
        let history = &layers.history;
        let open = history
            .open_since(at)
            .filter(|it| !it.is_control_record() && window.contains(it.key()));
        Self {
            stored: layers.stored_after(at),
            chunks: history.sealed_since(at).cloned().collect(),
            open: open.map(|it| (Bytes::copy_from_slice(it.key()), it.owned_before())).collect(),
        }
    }

    fn overlay(
        self,
        at: u64,
        max: usize,
        window: Window,
    ) -> Result<(BTreeMap<Bytes, Option<Bytes>>, Window), StorageError> {
        let mut overlay = Overlay::new(at, max, window);
        if let Some(checkpoint) = &self.stored {
            add_to_overlay(checkpoint, &mut overlay)?;
        }
        for chunk in &self.chunks {
            overlay.add_chunk(chunk);
        }
        for (key, before) in self.open {
            overlay.add(&key, || before);
        }
        Ok(overlay.done())
    }
}

impl Inner {
    fn step(
        &self,
        group: &Group,
        window: &Window,
        at: Option<u64>,
        limits: PageLimits,
        builder: &PageBuilder,
    ) -> Result<Result<Step, HistoryTrimmed>, StorageError> {
        let keys_only = builder.page.keys_only;
        // Removed keys do not count for this limit: each step seeks in all files.
        let rows_max = builder.wanted();
        let mut seen = window.clone();
        let (found, at, changed) = {
            let layers = group.layers.read();
            let (applied, floor) = (layers.index(), layers.history_floor(window));
            let at = at.map_or(applied, |at| at.min(applied));
            if at < floor {
                return Ok(Err(HistoryTrimmed { floor }));
            }
            if window.is_empty() {
                return Ok(Ok(Step { at, rows: Vec::new(), rest: None }));
            }
            let mut scan = layers.scan(&*self.engine, group.id, window.clone(), keys_only)?;
            let mut found: Vec<Layered> = Vec::new();
            let (mut keys, mut bytes) = (0, 0);
            while let Some((key, value)) = scan.visit()? {
                keys += 1;
                bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
                let is_full = value.is_some() && found.len() + 1 >= rows_max;
                let ends = is_full || keys >= limits.keys || bytes >= limits.bytes;
                if ends {
                    seen.end_with(&key);
                }
                if value.is_some() {
                    found.push(if keys_only { without_value(&key) } else { (key, value) });
                }
                if ends {
                    break;
                }
            }
            let changed = (at < applied).then(|| Changed::of(&layers, at, &seen));
            (found, at, changed)
        };
        let Some(changed) = changed else {
            let rows = found.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
            return Ok(Ok(Step { at, rows, rest: window.without(&seen) }));
        };
        let mut rows: BTreeMap<Bytes, Option<Bytes>> = found.into_iter().collect();
        let stored = changed.stored.clone();
        // The search grows with the age of the index, however short the page is.
        let is_long = stored.is_some() || changed.chunks.len() > WORKER_PAGE_CHUNKS_MAX;
        let search = || changed.overlay(at, limits.changes, seen);
        let overlay = if is_long { off_worker(search) } else { search() };
        let (before, shorter) = match (overlay, stored) {
            (Err(error), Some(stored)) => return self.lose_history(&stored, error).map(Err),
            (overlay, _) => overlay?,
        };
        rows.retain(|key, _| shorter.contains(key));
        let before = before.into_iter();
        rows.extend(before.map(|(key, value)| {
            if keys_only && value.is_some() { without_value(&key) } else { (key, value) }
        }));
        let rows = rows.into_iter().filter_map(|(key, value)| Some((key, value?)));
        let rows = if window.reverse { rows.rev().collect() } else { rows.collect::<Vec<_>>() };
        Ok(Ok(Step { at, rows, rest: window.without(&shorter) }))
    }
}

/// Copies the key, because the original keeps its whole block in memory, including the value.
fn without_value(key: &Bytes) -> Layered {
    (Bytes::copy_from_slice(key), Some(Bytes::new()))
}
