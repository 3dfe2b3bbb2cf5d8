//! Remembers ranges of keys in which scans have found only removed rows, so that later scans skip them.
//!
//! Why it exists: a removed row stays in some layer until a new base is written. Each request for the first key of a
//! queue would read all jobs that were ever deleted.
//!
//! Promises: no row exists in these ranges, so skipping them changes no result. Relies on: scans that hold the group's
//! lock, and `Applying::put_effects` as the only way to add a row.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::group::Layers;
use super::merge::Merge;
use crate::changed_row::Layered;
use crate::engine::Engine;
use crate::limits::{EMPTY_RANGE_OVERHEAD, EMPTY_RANGE_ROWS_MIN, EMPTY_RANGES_BYTES_MAX};
use crate::window::{Window, successor};
use crate::{GroupId, StorageError};

/// The known empty ranges of a group, by their first keys. They neither overlap nor touch.
#[derive(Debug, Default)]
pub(super) struct EmptyRanges {
    ranges: BTreeMap<Bytes, EmptyRange>,
    bytes: usize,
}

#[derive(Debug)]
struct EmptyRange {
    /// The end, exclusive.
    to: Bytes,
    /// About the number of removed rows in the range.
    rows: u64,
}

impl EmptyRanges {
    /// Excludes the key of a row that exists now.
    pub(super) fn split_at(&mut self, key: &[u8]) {
        let Some((from, _)) = self.last(Bound::Included(key)).filter(|(_, it)| it.to > key) else {
            return;
        };
        let from = from.clone();
        let EmptyRange { to, rows } = self.remove(&from);
        self.add(from, Bytes::copy_from_slice(key), rows / 2);
        self.add(successor(key), to, rows / 2);
    }

    /// Removes the empty range with which a pass over a window begins; returns whether there is one.
    fn skip(&self, window: &mut Window) -> bool {
        let found = match (&window.to, window.reverse) {
            (_, false) => {
                self.last(Bound::Included(&window.from)).filter(|(_, it)| it.to > window.from)
            }
            (Some(to), true) => self.last(Bound::Excluded(to)).filter(|(_, it)| it.to >= to),
            (None, true) => None,
        };
        match found {
            Some((from, _)) if window.reverse => window.to = Some(from.clone()),
            Some((_, range)) => window.from = range.to.clone(),
            None => {}
        }
        found.is_some()
    }

    /// Adds a range, and joins it with those that it overlaps or touches.
    fn add(&mut self, mut from: Bytes, mut to: Bytes, mut rows: u64) {
        if from >= to {
            return;
        }
        while let Some((first, _)) = self.last(Bound::Included(&to)).filter(|(_, it)| it.to >= from)
        {
            let first = first.clone();
            let joined = self.remove(&first);
            (from, to, rows) = (from.min(first), to.max(joined.to), rows + joined.rows);
        }
        if self.bytes > EMPTY_RANGES_BYTES_MAX {
            self.forget_shorter_half();
        }
        self.bytes += from.len() + to.len() + EMPTY_RANGE_OVERHEAD;
        self.ranges.insert(from, EmptyRange { to, rows });
    }

    fn forget_shorter_half(&mut self) {
        let mut all: Vec<_> =
            self.ranges.iter().map(|(from, it)| (it.rows, from.clone())).collect();
        all.sort_unstable();
        for (_, from) in all {
            if self.bytes > EMPTY_RANGES_BYTES_MAX / 2 {
                self.remove(&from);
            }
        }
    }

    /// Returns the last range that begins within a bound.
    fn last(&self, end: Bound<&[u8]>) -> Option<(&Bytes, &EmptyRange)> {
        self.ranges.range::<[u8], _>((Bound::Unbounded, end)).next_back()
    }

    fn remove(&mut self, from: &[u8]) -> EmptyRange {
        let range = self.ranges.remove(from).expect("the caller has found the range");
        self.bytes -= from.len() + range.to.len() + EMPTY_RANGE_OVERHEAD;
        range
    }
}

/// A pass over all layers of a group that skips the known empty ranges, and adds those that it finds.
#[derive(Debug)]
pub(super) struct Scan<'a> {
    layers: &'a Layers,
    engine: &'a dyn Engine,
    group: GroupId,
    skips_large_values: bool,
    /// The window of `merge`.
    window: Window,
    /// `None` if that window is empty.
    merge: Option<Merge<'a>>,
    /// Whether that window follows an empty range.
    has_skipped: bool,
    /// Whether `merge` has returned a row that exists.
    has_rows: bool,
    run: Option<RemovedRun>,
}

/// The removed rows that a scan has met since the last one that exists.
#[derive(Debug)]
struct RemovedRun {
    first: Bytes,
    last: Bytes,
    rows: u64,
}

impl Layers {
    /// Starts a pass over the present rows. It can return large values of files as empty ones.
    pub(super) fn scan<'a>(
        &'a self,
        engine: &'a dyn Engine,
        group: GroupId,
        mut window: Window,
        skips_large_values: bool,
    ) -> Result<Scan<'a>, StorageError> {
        let has_skipped = self.empty_ranges.lock().skip(&mut window);
        let mut scan = Scan {
            layers: self,
            engine,
            group,
            skips_large_values,
            window,
            merge: None,
            has_skipped,
            has_rows: false,
            run: None,
        };
        scan.seek()?;
        Ok(scan)
    }
}

impl Scan<'_> {
    /// Returns the next row. Some of the removed ones are returned too, so that the caller can bound its work.
    pub(super) fn visit(&mut self) -> Result<Option<Layered>, StorageError> {
        let Some(merge) = &mut self.merge else { return Ok(None) };
        let row = merge.visit()?;
        if let Some((key, None)) = &row {
            self.pass_removed(key)?;
        } else {
            self.end_run();
            self.has_rows = true;
        }
        Ok(row)
    }

    /// Returns the next row that exists.
    pub(super) fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, StorageError> {
        while let Some((key, value)) = self.visit()? {
            if let Some(value) = value {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }

    fn seek(&mut self) -> Result<(), StorageError> {
        self.merge = None;
        if !self.window.is_empty() {
            let (layers, window) = (self.layers, self.window.clone());
            let stored =
                layers.stored_rows(&window)?.skipping_large_values(self.skips_large_values);
            self.merge = Some(layers.merge_with(self.engine, self.group, window, stored)?);
        }
        Ok(())
    }

    fn pass_removed(&mut self, key: &Bytes) -> Result<(), StorageError> {
        let new = || RemovedRun { first: key.clone(), last: Bytes::new(), rows: 0 };
        let run = self.run.get_or_insert_with(new);
        (run.last, run.rows) = (key.clone(), run.rows + 1);
        if !run.rows.is_multiple_of(EMPTY_RANGE_ROWS_MIN) {
            return Ok(());
        }
        let mut rest = self.window.clone();
        rest.pass(key);
        if !self.layers.empty_ranges.lock().skip(&mut rest) {
            return Ok(());
        }
        self.end_run();
        (self.window, self.has_skipped, self.has_rows) = (rest, true, false);
        self.seek()
    }

    /// Adds the run to the empty ranges if it is long, or continues one.
    fn end_run(&mut self) {
        let Some(RemovedRun { first, last, rows }) = self.run.take() else { return };
        self.layers.skipped_rows.fetch_add(rows, Ordering::Relaxed);
        if rows < EMPTY_RANGE_ROWS_MIN && (self.has_rows || !self.has_skipped) {
            return;
        }
        // Copies do not keep the blocks of these keys in memory.
        let copy = Bytes::copy_from_slice;
        let (from, to) = match (self.window.reverse, self.has_rows, &self.window.to) {
            (false, false, _) => (copy(&self.window.from), successor(&last)),
            (false, true, _) => (copy(&first), successor(&last)),
            (true, false, Some(to)) => (copy(&last), copy(to)),
            (true, ..) => (copy(&last), successor(&first)),
        };
        self.layers.empty_ranges.lock().add(from, to, rows);
    }
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        self.end_run();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_the_longest_range_stays() {
        let mut ranges = EmptyRanges::default();
        ranges.add("a".into(), "b".into(), 1_000);
        ranges.add("c".into(), "d".into(), 1_000);
        for key in 0..5_000 {
            ranges.split_at(format!("c{key:05}").as_bytes());
            assert!(ranges.bytes < EMPTY_RANGES_BYTES_MAX + 2 * EMPTY_RANGE_OVERHEAD);
        }
        assert_eq!(ranges.ranges[&b"a"[..]].to, "b");
    }
}
