//! Keeps the latest reads of a watch in units, which moves back and forth in several logs.
//!
//! Promises: a window has all changes of its stream between two indexes. The windows are bounded by their limit and
//! the newest one. Pure.

use std::collections::VecDeque;

use tetrarch_model::GroupId;
use tetrarch_storage::state::Change;

use crate::causal_cut::is_txn_control_record;
use crate::watch::change_buffer::cost;
use crate::watch::limits::UNIT_WINDOW_OVERHEAD;

/// The changes that a read asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stream {
    /// The control records of the namespace's transactions.
    Marks,
    /// The changes of the watched keys.
    Keys,
}

/// The changes of a group after an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Read {
    pub(super) group: GroupId,
    pub(super) stream: Stream,
    pub(super) after: u64,
}

/// The beginning of such changes.
pub(super) enum Next<'a> {
    /// The index and the changes of the first entry that has any.
    Entry(u64, &'a [Change]),
    NoneUpTo(u64),
}

#[derive(Debug)]
struct Window {
    read: Read,
    up_to: u64,
    changes: Vec<Change>,
    bytes: usize,
}

/// The windows, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Windows(VecDeque<Window>);

impl Windows {
    /// Returns the beginning of a read, if a window has it.
    pub(super) fn find(&self, read: Read) -> Option<Next<'_>> {
        let window = self.0.iter().rfind(|it| {
            (it.read.group, it.read.stream) == (read.group, read.stream)
                && (it.read.after..it.up_to).contains(&read.after)
        })?;
        let changes = &window.changes;
        let (_, later) = changes.split_at(changes.partition_point(|it| it.index <= read.after));
        let Some(first) = later.first() else { return Some(Next::NoneUpTo(window.up_to)) };
        let (entry, _) = later.split_at(later.partition_point(|it| it.index == first.index));
        Some(Next::Entry(first.index, entry))
    }

    /// Adds the result of a read, which is complete up to an index.
    pub(super) fn insert(&mut self, read: Read, up_to: u64, mut changes: Vec<Change>) {
        changes.retain(|change| match read.stream {
            Stream::Marks => is_txn_control_record(change),
            Stream::Keys => !change.is_control_record(),
        });
        changes.shrink_to_fit();
        let bytes = changes.iter().map(cost).sum::<usize>() + UNIT_WINDOW_OVERHEAD;
        self.0.push_back(Window { read, up_to, changes, bytes });
    }

    /// Drops the windows that the watch has passed, and then the oldest ones beyond a limit.
    pub(super) fn trim(&mut self, position: impl Fn(GroupId) -> u64, bytes_max: usize) {
        self.0.retain(|window| window.up_to > position(window.read.group));
        let mut bytes = self.bytes();
        while bytes > bytes_max && self.0.len() > 1 {
            bytes -= self.0.pop_front().map_or(0, |oldest| oldest.bytes);
        }
    }

    /// Returns the approximate memory of the windows.
    pub(super) fn bytes(&self) -> usize {
        self.0.iter().map(|window| window.bytes).sum()
    }
}
