//! Knows the checkpoints that were replaced but are still in use, such as one that is being sent to a follower.
//!
//! Why it exists: their files stay on the disk, so to give up their history would make no space.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{Checkpoint, HistoryFile, Parts};
use crate::GroupId;

/// The replaced checkpoints of a node. It keeps none of their files.
#[derive(Debug, Default)]
pub(crate) struct ReplacedCheckpoints(Mutex<Vec<Replaced>>);

#[derive(Debug)]
struct Replaced {
    parts: Weak<Parts>,
    group: GroupId,
    index: u64,
    /// The newest segment to which its history files link.
    segment: Option<u64>,
}

impl ReplacedCheckpoints {
    pub(super) fn add(&self, checkpoint: &Checkpoint) {
        let (group, index) = (checkpoint.group(), checkpoint.applied().index);
        let files = checkpoint.parts().history.iter();
        let segment = files.filter_map(|file| Some(file.segments.last()?.number)).max();
        let mut all = self.0.lock();
        all.retain(|old| old.parts.strong_count() > 0);
        all.push(Replaced { parts: Arc::downgrade(&checkpoint.0), group, index, segment });
    }

    /// Returns whether one of them may have this history file, or link to one of its segments.
    pub(crate) fn keep(&self, file: &HistoryFile) -> bool {
        self.0.lock().iter().filter(|old| old.parts.strong_count() > 0).any(|old| {
            (old.group == file.group && file.index <= old.index)
                || file.segments.first().is_some_and(|first| Some(first.number) <= old.segment)
        })
    }
}
