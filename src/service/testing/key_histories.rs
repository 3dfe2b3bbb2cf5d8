//! The versions of keys and the times of entries, computed from a list of changes.

use tetrarch_model::change_time::time_of;
use tetrarch_model::{data_key, split_data_key};
use tetrarch_storage::state::{Change, KeyChanges, KeyChangesQuery, KeyVersion, TimeIndex};

/// The retained history of one replica.
#[derive(Debug, Default)]
pub(crate) struct FakeHistory {
    /// The changes, the oldest first.
    pub(crate) changes: Vec<Change>,
    pub(crate) floor: u64,
    pub(crate) floor_ms: u64,
}

/// Returns the time that a change itself carries.
pub(super) fn own_time(change: &Change) -> Option<u64> {
    time_of(change.change_kind, &change.key, change.before.as_deref(), change.after.as_deref())
}

impl FakeHistory {
    pub(crate) fn key_changes(&self, query: &KeyChangesQuery) -> KeyChanges {
        let control_key = data_key(split_data_key(&query.key).unwrap().0, b"");
        let mark =
            |index: u64| self.changes.iter().rfind(|it| it.index == index && it.key == control_key);
        let is_wanted = |it: &&Change| it.key == query.key && it.index < query.below;
        let own: Vec<&Change> = self.changes.iter().rev().filter(is_wanted).collect();
        let (mut versions, mut replaced, mut next) = (Vec::new(), None, None);
        for entry in own.chunk_by(|a, b| a.index == b.index) {
            let (newest, index) = (entry[0], entry[0].index);
            if versions.len() >= query.limit {
                next = Some(index + 1);
                break;
            }
            replaced = Some((index, entry[entry.len() - 1].before.clone()));
            let at_ms = own_time(newest).or_else(|| mark(index).and_then(own_time));
            if !versions.is_empty()
                || at_ms.zip(query.until_ms).is_none_or(|(at, until)| at <= until)
            {
                let (kind, row) = (newest.change_kind, newest.after.clone());
                versions.push(KeyVersion { index, kind, at_ms, row });
            }
        }
        KeyChanges { versions, replaced, next, floor: self.floor, floor_ms: self.floor_ms }
    }

    pub(super) fn index_at(&self, partition: &[u8], at_ms: u64, applied: u64) -> TimeIndex {
        let own = self.changes.iter().filter(|it| it.key.starts_with(partition));
        let times: Vec<(u64, u64)> = own.filter_map(|it| Some((it.index, own_time(it)?))).collect();
        let first_later = times.iter().find(|(_, ms)| *ms > at_ms).map(|(index, _)| *index);
        let later = times.iter().filter(|(index, _)| first_later.is_some_and(|it| *index >= it));
        let oldest_ms = later.map(|(_, ms)| *ms).min();
        TimeIndex { first_later, oldest_ms, applied, floor: self.floor, floor_ms: self.floor_ms }
    }
}
