//! Notifies a watch of the groups that have changes for it.
//!
//! Why it exists: the follower of a group must never wait for a watch, nor buffer changes for it.
//! It only records that there are some, and the watch reads them when its client takes them.
//! Promises: bounded by the number of groups; a notification is never lost.

use std::collections::BTreeMap;
use std::ops::Bound;

use parking_lot::Mutex;
use tokio::sync::Notify;

use tetrarch_model::GroupId;

/// The first and the last entry of a group that may concern a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRange {
    pub first: u64,
    pub(super) last: u64,
}

/// The pending notifications of one watch.
#[derive(Debug, Default)]
pub struct ChangeNotifier {
    dirty: Mutex<BTreeMap<GroupId, EntryRange>>,
    notify: Notify,
}

impl ChangeNotifier {
    /// Records that these entries may concern the watch.
    pub(super) fn notify(&self, group: GroupId, entries: EntryRange) {
        let mut dirty = self.dirty.lock();
        let known = dirty.entry(group).or_insert(entries);
        known.first = known.first.min(entries.first);
        known.last = known.last.max(entries.last);
        drop(dirty);
        self.notify.notify_one();
    }

    /// Removes the notification of the next group in turn, so that a busy group does not delay the
    /// others.
    pub(super) fn take(&self, last: GroupId) -> Option<(GroupId, EntryRange)> {
        let mut dirty = self.dirty.lock();
        let next = dirty.range((Bound::Excluded(last), Bound::Unbounded)).next();
        let (group, entries) = next.or_else(|| dirty.iter().next()).map(|(g, s)| (*g, *s))?;
        dirty.remove(&group);
        Some((group, entries))
    }

    /// Removes all notifications.
    pub(super) fn take_all(&self) -> BTreeMap<GroupId, EntryRange> {
        std::mem::take(&mut *self.dirty.lock())
    }

    /// Returns whether a group has a notification.
    pub(super) fn has(&self, group: GroupId) -> bool {
        self.dirty.lock().contains_key(&group)
    }

    /// Returns whether there are no notifications.
    pub(super) fn is_empty(&self) -> bool {
        self.dirty.lock().is_empty()
    }

    /// Waits for a new notification. Cancel-safe.
    pub(super) async fn notified(&self) {
        self.notify.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_take_turns_and_entry_ranges_merge() {
        let notifier = ChangeNotifier::default();
        for (group, first, last) in [(1, 5, 6), (2, 7, 7), (1, 9, 9), (1, 4, 5)] {
            notifier.notify(GroupId(group), EntryRange { first, last });
        }
        assert_eq!(notifier.take(GroupId(1)), Some((GroupId(2), EntryRange { first: 7, last: 7 })));
        assert_eq!(notifier.take(GroupId(2)), Some((GroupId(1), EntryRange { first: 4, last: 9 })));
        assert!(notifier.is_empty() && notifier.take(GroupId(0)).is_none());
    }
}
