//! Brings cached runs to the revision of a count, by the creations and deletions between the two revisions.
//!
//! Promises: a run is used only if all of those events were read, and no compaction had reached them by then. At most
//! as many events are read as the runs have keys, since counting these again is cheaper.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::events::Events;
use super::{CountCache, Counted};
use crate::apply::ApplyError;
use crate::etcd::{PartitionReader, Span};
use crate::limits::ETCD_PAGE_ROWS;

/// The cached runs on which one count builds. They do not overlap.
pub(super) struct KnownRuns {
    /// The revision of the count.
    revision: u64,
    by_start: BTreeMap<Bytes, Counted>,
}

/// The creation or the deletion of a key.
struct Change {
    key: Bytes,
    revision: u64,
    /// What it adds to the number of keys: 1 or -1.
    added: i64,
}

/// The changes of a span.
struct Changes {
    /// The revisions between which they are complete.
    revisions: RangeInclusive<u64>,
    by_key: Vec<Change>,
}

impl KnownRuns {
    /// Chooses among runs that overlap the one with the nearest revision.
    pub(super) fn choose(mut cached: Vec<Counted>, revision: u64) -> Self {
        cached.sort_by_key(|run| run.revision.abs_diff(revision));
        let mut by_start = BTreeMap::<Bytes, Counted>::new();
        for run in cached {
            let before = by_start.range(..run.to.clone()).next_back();
            if before.is_none_or(|(_, before)| before.to <= run.from) {
                by_start.insert(run.from.clone(), run);
            }
        }
        Self { revision, by_start }
    }

    /// Returns the runs with their keys at the revision, in their order, without those whose revision is too far.
    pub(super) fn at_revision(
        &self,
        reader: PartitionReader<'_>,
        span: &Span,
    ) -> Result<Vec<Counted>, ApplyError> {
        let changes = self.read_changes(reader, span)?;
        let runs = self.by_start.values().filter(|run| changes.revisions.contains(&run.revision));
        Ok(runs.filter_map(|run| changes.bring(run, self.revision)).collect())
    }

    /// Reads the changes from the revision outwards, to the revisions of as many runs as possible.
    fn read_changes(
        &self,
        reader: PartitionReader<'_>,
        span: &Span,
    ) -> Result<Changes, ApplyError> {
        let none = Changes { revisions: self.revision..=self.revision, by_key: Vec::new() };
        let mut nearest_first = BTreeSet::new();
        let mut keys = 0;
        for run in self.by_start.values().filter(|run| run.revision != self.revision) {
            nearest_first.insert((run.revision.abs_diff(self.revision), run.revision));
            keys += run.keys;
        }
        if nearest_first.is_empty() {
            return Ok(none);
        }
        let state = reader.state()?;
        let mut work_left = usize::try_from(keys).unwrap_or(usize::MAX).min(ETCD_PAGE_ROWS);
        let (mut first, mut last) = (self.revision, self.revision);
        let mut by_key = Vec::new();
        for (_, other) in nearest_first {
            let (start, end) = if other < first { (other, first) } else { (last, other) };
            // A restore stores keys at the floor without events, and a replica that lags may have counted a part.
            if start < state.compacted || start <= reader.floor || end > state.revision {
                continue;
            }
            let mut events = Events::after(reader, start, Some(end));
            let has_all = events.read(&mut work_left, |revision, event| {
                let added = i64::from(!event.is_delete) - i64::from(event.past_bytes > 0);
                if added != 0 && span.contains(&event.key) {
                    by_key.push(Change { key: event.key, revision, added });
                }
            })?;
            if !has_all {
                break;
            }
            (first, last) = (first.min(other), last.max(other));
        }
        if first < reader.state()?.compacted {
            return Ok(none);
        }
        by_key.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        Ok(Changes { revisions: first..=last, by_key })
    }

    /// Offers the runs of the count in place of the older ones. Newer ones stay, since the next count will need them.
    pub(super) fn replace_by(self, mut new: Vec<Counted>, cache: &mut dyn CountCache) {
        new.retain(|run| self.by_start.get(&run.from) != Some(run));
        let outdated = self.by_start.into_values().filter(|run| run.revision < self.revision);
        cache.offer(outdated.collect(), new);
    }
}

impl Changes {
    /// Returns a run as it is at another revision; `None` if the changes contradict it, so that it is counted again.
    fn bring(&self, run: &Counted, revision: u64) -> Option<Counted> {
        let between = run.revision.min(revision) + 1..=run.revision.max(revision);
        let earlier_keys = self.by_key.partition_point(|change| change.key < run.from);
        let changes =
            self.by_key.iter().skip(earlier_keys).take_while(|change| change.key < run.to);
        let changes = changes.filter(|change| between.contains(&change.revision));
        let added: i64 = changes.map(|change| change.added).sum();
        let added = if run.revision < revision { added } else { -added };
        Some(Counted { revision, keys: run.keys.checked_add_signed(added)?, ..run.clone() })
    }
}
