//! Merges layers of rows in one ordered pass, in either direction; the newest layer wins.
//!
//! Promises: each key of the window is returned once, in order. `next` skips removed rows, `visit`
//! returns them as `None`. Memory is bounded by one block or chunk for each layer. Relies on:
//! layers that do not change while they are read.

use std::collections::VecDeque;

use bytes::Bytes;

use super::memtable::{Memtable, MemtableRange};
use crate::StorageError;
use crate::changed_row::Layered;
use crate::changed_row::untag;
use crate::checkpoint::{Checkpoint, Cursor};
use crate::engine::{Engine, Keyspace};
use crate::limits::{INDEX_SCAN_BYTES, INDEX_SCAN_ROWS};
use crate::window::Window;
use tetrarch_runtime::planted::{self, Bug};

/// One layer, read in the window's direction.
#[derive(Debug)]
pub(super) enum Source<'a> {
    Memtable(MemtableRange<'a>),
    Index {
        engine: &'a dyn Engine,
        space: Keyspace,
        /// The part that is still to be read; `None` at the end.
        left: Option<Window>,
        rows: VecDeque<Layered>,
        /// The rows of the next read. It grows, since many passes want one row, as for each expired key.
        limit: usize,
    },
    Checkpoint(Cursor),
}

impl<'a> Source<'a> {
    /// Creates a source of the rows of a memtable. The window must not be empty.
    pub(super) fn memtable(table: &'a Memtable, window: &Window) -> Self {
        Self::Memtable(table.range(window))
    }

    pub(super) fn index(engine: &'a dyn Engine, space: Keyspace, window: &Window) -> Self {
        Self::Index { engine, space, left: Some(window.clone()), rows: VecDeque::new(), limit: 2 }
    }

    pub(super) fn checkpoint(
        checkpoint: &Checkpoint,
        window: &Window,
    ) -> Result<Self, StorageError> {
        Cursor::new(&checkpoint.parts().rows, window).map(Self::Checkpoint)
    }

    fn next(&mut self) -> Result<Option<Layered>, StorageError> {
        match self {
            Self::Memtable(rows) => Ok(rows.next()),
            Self::Index { engine, space, left: remaining, rows, limit } => {
                // Taken only when the rows are used up, because a remaining window means that more
                // rows may follow.
                if rows.is_empty()
                    && let Some(mut window) = remaining.take()
                {
                    let found = if window.reverse {
                        engine.scan_back(*space, window.to.as_deref(), *limit)?
                    } else {
                        engine.scan(*space, &window.from, *limit)?
                    };
                    let bytes: usize = found.iter().map(|(_, value)| value.len()).sum();
                    if let Some((last, _)) = found.last()
                        && (found.len() == *limit || bytes >= INDEX_SCAN_BYTES)
                    {
                        window.pass(last);
                        *remaining = Some(window);
                        *limit = INDEX_SCAN_ROWS.min(*limit * 4);
                    }
                    for (key, value) in found {
                        rows.push_back((key, untag(&value)?));
                    }
                }
                Ok(rows.pop_front())
            }
            Self::Checkpoint(rows) => rows.next(),
        }
    }
}

/// A pass over the rows of several layers.
#[derive(Debug)]
pub(super) struct Merge<'a> {
    // The layers, newest first, each with its next row once that is read. A layer that has ended is removed.
    layers: Vec<(Source<'a>, Option<Layered>)>,
    window: Window,
}

impl<'a> Merge<'a> {
    /// Starts a pass. The sources are ordered newest first, and all made for the same window.
    pub(super) fn new(sources: Vec<Source<'a>>, window: Window) -> Result<Self, StorageError> {
        let mut layers = Vec::with_capacity(sources.len());
        for mut source in sources {
            layers.extend(source.next()?.map(|head| (source, Some(head))));
        }
        Ok(Self { layers, window })
    }

    /// Returns the next key of any layer, with its value, or with `None` if the row was removed.
    pub(super) fn visit(&mut self) -> Result<Option<Layered>, StorageError> {
        // Only now, so that a pass that ends early has not read a row too many.
        for (source, head) in self.layers.iter_mut().filter(|(_, head)| head.is_none()) {
            *head = source.next()?;
        }
        self.layers.retain(|(_, head)| head.is_some());
        let Some((key, value)) = self.take_first() else { return Ok(None) };
        let mut newest = value;
        for (_, head) in &mut self.layers {
            if let Some((_, older)) = head.take_if(|(found, _)| *found == key)
                && planted::active(Bug::RemovedRowReappears)
            {
                newest = newest.or(older);
            }
        }
        Ok(Some((key, newest)))
    }

    /// Takes the next row of the window from the newest layer that has its key.
    fn take_first(&mut self) -> Option<Layered> {
        let heads = self.layers.iter_mut().map(|(_, head)| head);
        // Of equal keys, `min_by` returns the first.
        let first = heads.min_by(|one, other| {
            let [one, other] = [one, other].map(|head| head.as_ref().map(|(key, _)| key));
            if self.window.reverse { other.cmp(&one) } else { one.cmp(&other) }
        });
        first?.take_if(|(key, _)| self.window.contains(key))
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::MemoryEngine;

    #[test]
    fn pass_reads_little_of_the_working_index_in_advance() {
        let engine = MemoryEngine::default();
        for key in 0..2_000_u16 {
            engine.insert(1, &key.to_be_bytes(), &[0]).unwrap();
        }
        let mut source = Source::index(&engine, 1, &Window::all());
        for key in 0..2_000_u16 {
            assert_eq!(source.next().unwrap().unwrap().0, key.to_be_bytes()[..]);
            let Source::Index { rows, .. } = &source else { panic!("{source:?}") };
            assert!(rows.len() < INDEX_SCAN_ROWS.min(4 * usize::from(key + 1)), "{key}");
        }
        assert_eq!(source.next().unwrap(), None);
    }
}
