//! Ends the history of each partition at its own time, and counts the bytes of the rest.
//!
//! The state knows no times of entries: the caller says how long each partition's history is kept, and up
//! to which index changes are that old. After a start the caller cannot tell that for a while; then the
//! cluster time, once it is known, and the times in the files do.
//!
//! Promises: a history file is removed only when all its changes have expired and are not held, the disk is nearly
//! full or the node has too many files, and only the partitions that it had get a higher floor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::group::Group;
use super::history::{ReplacedBytes, add_replaced};
use super::holds::HeldIndexes;
use super::{Inner, ServedHistory, State};
use crate::checkpoint::{Checkpoint, HistoryFile, Parts};
use crate::limits::{HISTORY_CLOCK_MARGIN_MS, HISTORY_EXPIRED_BYTES_MAX};
use crate::{GroupId, StorageError};
use tetrarch_runtime::ClusterTime;

/// Says how long the history of each partition is kept. The partition of a key is its first
/// [`HISTORY_PARTITION_BYTES`](crate::limits::HISTORY_PARTITION_BYTES).
pub trait Retention: Send + Sync {
    /// Returns the promised time in milliseconds; `None` if it is not known yet.
    fn promised_ms(&self, partition: &[u8]) -> Option<u64>;

    /// Returns the time for which a history is kept also if less was promised.
    fn least_ms(&self) -> u64;

    /// Returns which changes readers of this partition get; `None` for all that are stored.
    fn served(&self, _group: GroupId, _partition: &[u8]) -> Option<ServedHistory> {
        None
    }
}

tetrarch_runtime::debug_as_name!(Retention);

/// What has expired in one group.
#[derive(Debug)]
pub(super) struct Expiry {
    retention: Option<Arc<dyn Retention>>,
    expired: BTreeMap<u64, u64>,
    held: HeldIndexes,
    /// The checkpoint with the history files.
    stored: Option<Checkpoint>,
    now: ClusterTime,
    /// A partition whose files up to an index must make space.
    given_up: Option<(Bytes, u64)>,
    /// A class whose files must make space if they link to a segment up to this number.
    given_up_segments: Option<(u32, u64)>,
    floor: u64,
}

impl Expiry {
    /// Returns how long the history of a partition is kept, if that is known.
    pub(super) fn kept_ms(&self, partition: &[u8]) -> Option<u64> {
        let retention = self.retention.as_ref()?;
        Some(retention.promised_ms(partition)?.max(retention.least_ms()))
    }

    fn older_than(&self, ms: Option<u64>) -> u64 {
        let index = ms.and_then(|ms| self.expired.get(&ms).copied().or_else(|| self.stored(ms)));
        self.floor.max(index.unwrap_or(0))
    }

    /// Returns the index of a history file that is at least so old by the cluster time. A clock that no majority confirms
    /// may be far ahead, and so ends no history.
    fn stored(&self, ms: u64) -> Option<u64> {
        let checkpoint = self.stored.as_ref()?;
        let latest =
            self.now.known_ms()?.checked_sub(ms.saturating_add(HISTORY_CLOCK_MARGIN_MS))?;
        let files = &checkpoint.parts().history;
        let old = files.partition_point(|file| file.written_ms <= latest);
        Some(files.get(old.checked_sub(1)?)?.index)
    }

    /// Returns the index after which the changes of a partition are promised.
    pub(super) fn promised_after(&self, partition: &[u8]) -> u64 {
        self.older_than(self.retention.as_ref().and_then(|known| known.promised_ms(partition)))
    }

    /// Returns a number that partitions share if their times differ by less than a factor of two.
    pub(super) fn class(&self, partition: &[u8]) -> u32 {
        self.kept_ms(partition).map_or(u32::MAX, u64::leading_zeros)
    }

    /// Returns the class of the longest history in a file.
    pub(super) fn class_of(&self, file: &HistoryFile) -> u32 {
        file.partitions.keys().map(|name| self.class(name)).min().unwrap_or(u32::MAX)
    }

    pub(super) fn has_expired(&self, file: &HistoryFile) -> bool {
        let has =
            |(name, last): &(Bytes, u64)| file.index <= *last && file.partitions.contains_key(name);
        let links = |(class, last): (u32, u64)| {
            file.segments.first().is_some_and(|first| first.number <= last)
                && self.class_of(file) == class
        };
        self.given_up.as_ref().is_some_and(has)
            || self.given_up_segments.is_some_and(links)
            || (self.is_too_old(file) && !self.held.keep(file))
    }

    /// Returns whether all changes of a file are older than their histories.
    pub(super) fn is_too_old(&self, file: &HistoryFile) -> bool {
        file.partitions
            .iter()
            .all(|(name, found)| found.last <= self.older_than(self.kept_ms(name)))
    }
}

impl State {
    /// Sets how long the history of each partition is kept.
    pub fn set_retention(&self, retention: Arc<dyn Retention>) {
        *self.0.inner.retention.lock() = Some(retention);
    }

    /// Says for each time of the [`Retention`] up to which index the changes of a group are older. Their
    /// files are then removed in the background.
    pub fn expire_history(&self, group: GroupId, expired: BTreeMap<u64, u64>) {
        if let Some(found) = self.0.inner.find(group) {
            let (applied, mut ages) = (*found.announced.borrow(), found.ages.lock());
            (ages.older_than, ages.told_ms) = (expired, self.0.inner.env.cluster_time().ms);
            ages.last_late.get_or_insert(applied);
        }
    }

    /// Notes that the entries so far may have been applied long after they were made, as by a replica that catches up.
    pub fn note_late_entries(&self, group: GroupId) {
        if let Some(found) = self.0.inner.find(group) {
            let applied = *found.announced.borrow();
            found.ages.lock().last_late = Some(applied);
        }
    }

    /// Returns about how many bytes of replaced and removed rows the promised history of a group has, by
    /// partition.
    pub fn replaced_bytes(&self, group: GroupId) -> ReplacedBytes {
        let (inner, mut totals) = (&*self.0.inner, ReplacedBytes::new());
        let Some(found) = inner.find(group) else { return totals };
        let (floor, base, chunks, open) = {
            let layers = found.layers.read();
            let (history, floor) = (&layers.history, layers.history.floor());
            let chunks: Vec<_> = history.sealed_since(floor).cloned().collect();
            let open = history.open_since(floor).filter(|it| it.before().is_some());
            let open = open.map(|it| (it.index(), it.partition().to_vec(), it.replaced_bytes()));
            (floor, layers.base.clone(), chunks, open.collect::<Vec<_>>())
        };
        let expiry = inner.expiry(&found, floor);
        for (name, partition) in
            base.iter().flat_map(|base| &base.parts().history).flat_map(|file| &file.partitions)
        {
            // The changes count as if they were spread evenly over their indexes.
            let counted = partition.last.saturating_sub(partition.counted_after).max(1);
            let promised = partition.last.saturating_sub(expiry.promised_after(name)).min(counted);
            let bytes =
                u128::from(partition.replaced_bytes) * u128::from(promised) / u128::from(counted);
            add_replaced(&mut totals, name, u64::try_from(bytes).unwrap_or(u64::MAX));
        }
        for chunk in &chunks {
            for (name, bytes) in chunk.replaced() {
                let promised = chunk.since(expiry.promised_after(name));
                let bytes = match promised.len() == chunk.len() {
                    true => *bytes,
                    false => promised
                        .filter(|change| change.partition() == name)
                        .map(|change| change.replaced_bytes())
                        .sum(),
                };
                add_replaced(&mut totals, name, bytes);
            }
        }
        for (index, partition, bytes) in open {
            if index > expiry.promised_after(&partition) {
                add_replaced(&mut totals, &partition, bytes);
            }
        }
        totals
    }
}

impl Inner {
    /// Returns what has expired in a group whose history has this floor.
    pub(super) fn expiry(&self, group: &Group, floor: u64) -> Expiry {
        let held = group.ages.lock().holds.indexes();
        Expiry {
            retention: self.retention.lock().clone(),
            expired: group.ages.lock().older_than.clone(),
            held,
            stored: self.checkpoints.current(group.id),
            now: self.env.cluster_time(),
            given_up: None,
            given_up_segments: None,
            floor,
        }
    }

    /// Gives up the oldest changes of the largest history while the node has too many files, or the disk
    /// is short. On a full disk the log would take no command, not even one that shortens a history.
    pub(super) fn free_history_space(&self, groups: &[Arc<Group>]) -> Result<(), StorageError> {
        self.limit_holds(groups)?;
        if !self.checkpoints.has_increments() {
            return Ok(());
        }
        let checkpoints = groups.iter().filter_map(|group| self.checkpoints.current(group.id));
        let files: u64 = checkpoints.map(|found| found.parts().history.len() as u64).sum();
        if let Some(surplus @ 1..) = files.checked_sub(self.options.history_files_max)
            && let Some(largest) = largest_history(groups, |_, _| 1, |_, _| true)
        {
            tracing::warn!(
                files,
                "the node has too many history files: dropping the oldest changes of the history with the most; shorten histories"
            );
            self.give_up(&largest, surplus)?;
        }
        if self.give_up_for_space(groups)? {
            return Ok(());
        }
        let budget = self.measure();
        if budget.missing() == 0 {
            return Ok(());
        }
        // No checkpoint could be written with the history in memory, and so no log be purged.
        let bases = groups.iter().filter_map(|group| group.compaction.lock().base_without_space());
        let free = budget.free;
        let base = bases.min().filter(|bytes| *bytes < free).unwrap_or(0);
        let free_space = free.saturating_sub(self.spare_bytes() + base) / 5 * 4;
        let rows = groups.iter().map(|group| group.layers.read().changed_bytes()).max();
        // A shorter history does not help rows that are too large by themselves.
        let free_space = free_space.checked_sub(rows.unwrap_or(0)).unwrap_or(free_space);
        let free_space =
            usize::try_from(free_space.max(self.negligible_bytes())).unwrap_or(usize::MAX);
        if self.history_bytes.load(Ordering::Relaxed) > free_space {
            tracing::warn!(
                free,
                "the disk is nearly full: dropping the oldest changes of all namespaces in the groups with the longest histories; make room"
            );
            self.forget_history_above(free_space);
        }
        Ok(())
    }

    /// Gives up files of the largest history if the disk is short; returns whether there was such a history,
    /// also if its files are in use and stay. The caller does not hold `moving`.
    pub(super) fn give_up_for_space(&self, groups: &[Arc<Group>]) -> Result<bool, StorageError> {
        let _making_space = self.making_space.lock();
        let mut budget = self.measure();
        if budget.missing() > 0 && self.remove_history_index_for_space() {
            budget = self.measure();
        }
        let (free, missing) = (budget.free, budget.missing());
        if missing == 0 {
            return Ok(false);
        }
        let largest = largest_history(groups, HistoryFile::kept_bytes, |_, _| true);
        let Some(largest) = largest.filter(|found| found.size > self.negligible_bytes()) else {
            return Ok(false);
        };
        // Files that are in use would make no space, and other partitions must not lose theirs instead.
        let makes_space = |name: &Bytes, oldest: &HistoryFile| {
            *name == largest.partition && !self.checkpoints.replaced.keep(oldest)
        };
        let unused = largest_history(groups, HistoryFile::kept_bytes, makes_space);
        let Some(largest) = unused.filter(|found| found.size > self.negligible_bytes()) else {
            // The flusher tries ten times for each tick.
            if !self.lacks_space.load(Ordering::Relaxed) {
                tracing::warn!(
                    free,
                    "the disk is nearly full, and the largest history is being read or sent to another node; make room"
                );
            }
            return Ok(true);
        };
        if largest.group.moving.is_locked() {
            return Ok(true);
        }
        tracing::warn!(
            group = largest.group.id,
            free,
            "the disk is nearly full: dropping the oldest changes of the largest history, and those in the same files; make room, or shorten histories"
        );
        // A new base frees more than it takes. Without it, garbage would displace all of the history.
        let base = groups.iter().find_map(|group| {
            let bytes = group.compaction.lock().base_without_space()?;
            (missing + bytes <= largest.size).then_some((group, bytes))
        });
        let wanted = missing.max(base.map_or(0, |(_, bytes)| bytes));
        if let Some(segments) = self.give_up(&largest, wanted)? {
            self.give_up_segments(groups, segments)?;
        }
        if let Some((group, _)) = base {
            group.compaction.lock().retry_base();
            self.wake_mergers();
        }
        Ok(true)
    }

    /// Removes the oldest files of a history, until their sizes add up to `wanted`. If they had links, it
    /// returns their class and their newest segment.
    fn give_up(
        &self,
        history: &StoredHistory<'_>,
        wanted: u64,
    ) -> Result<Option<(u32, u64)>, StorageError> {
        let StoredHistory { group, partition, size_of, .. } = history;
        let mut segments = None;
        self.remove_history(group, |checkpoint, floor| {
            let (mut expiry, mut freed, mut counted) = (self.expiry(group, floor), 0, 0);
            let files = checkpoint.parts().history.iter();
            for file in files.filter(|file| file.partitions.contains_key(partition)) {
                expiry.given_up = Some((partition.clone(), file.index));
                if let Some(last) = file.segments.last() {
                    segments = Some((expiry.class_of(file), last.number));
                }
                freed += size_of(file, &mut counted);
                if freed >= wanted {
                    break;
                }
            }
            self.metrics.history_forgotten.inc();
            without_expired(checkpoint, &expiry, 0)
        })?;
        Ok(segments)
    }

    /// Removes all files of a class that link to a segment up to a number: only its last link frees a segment.
    fn give_up_segments(
        &self,
        groups: &[Arc<Group>],
        segments: (u32, u64),
    ) -> Result<(), StorageError> {
        groups.iter().try_for_each(|group| {
            self.remove_history(group, |checkpoint, floor| {
                let given_up_segments = Some(segments);
                without_expired(
                    checkpoint,
                    &Expiry { given_up_segments, ..self.expiry(group, floor) },
                    0,
                )
            })
        })
    }

    /// Removes the history files of a group that have expired.
    pub(super) fn remove_expired_history(
        &self,
        group: &Group,
        groups: usize,
    ) -> Result<(), StorageError> {
        let allowed = HISTORY_EXPIRED_BYTES_MAX / groups.max(1) as u64;
        self.remove_history(group, |checkpoint, floor| {
            without_expired(checkpoint, &self.expiry(group, floor), allowed)
        })
    }

    /// Replaces the checkpoint of a group by what `shortened` makes of it and of the floor of its history,
    /// unless its rows are moving. It also writes a manifest that had no space earlier, or lacks times.
    fn remove_history(
        &self,
        group: &Group,
        shortened: impl FnOnce(&Checkpoint, u64) -> Option<Parts>,
    ) -> Result<(), StorageError> {
        let is_outdated = || self.checkpoints.has_outdated_manifest(group.id);
        let lacks_times = |base: &Checkpoint| self.has_times() && base.parts().floors.lack_times();
        let has_work = |base: &Checkpoint| !base.parts().history.is_empty() || lacks_times(base);
        if !group.layers.read().base.as_ref().is_some_and(has_work) && !is_outdated() {
            return Ok(());
        }
        let Some(_moving) = group.moving.try_lock() else { return Ok(()) };
        self.check()?;
        let (base, floor, floor_ms) = {
            let layers = group.layers.read();
            (layers.base.clone(), layers.history.floor(), layers.history.floor_ms())
        };
        let Some(base) = base else { return Ok(()) };
        let (is_changed, mut parts) = match shortened(&base, floor) {
            Some(parts) => (true, parts),
            None if lacks_times(&base) => (true, base.parts().clone()),
            None if is_outdated() => (false, base.parts().clone()),
            None => return Ok(()),
        };
        drop(base);
        self.date_floors(&mut parts.floors, floor_ms);
        if is_changed {
            self.replace_checkpoint(group, parts.clone())?;
        }
        // The files that were just removed may have made the space.
        if is_outdated() {
            self.replace_checkpoint(group, parts)?;
        }
        Ok(())
    }

    /// Makes these parts the checkpoint of a group, without a manifest if the disk has no space for one.
    /// The caller holds `moving`.
    fn replace_checkpoint(&self, group: &Group, parts: Parts) -> Result<(), StorageError> {
        let keeps_rows = self
            .checkpoints
            .current(group.id)
            .is_some_and(|current| current.parts().has_rows_of(&parts));
        assert!(keeps_rows, "group {}: the removal of history would change its rows", group.id);
        let checkpoint = match self.checkpoints.commit(parts.clone()) {
            Err(error) if error.is_refused_write() => {
                self.checkpoints.replace_without_manifest(parts)
            }
            committed => committed?,
        };
        let old = group.layers.write().base.replace(checkpoint);
        // Removes the files, after the lock is released.
        drop(old);
        Ok(())
    }
}

/// A measure of a history file, which takes the last counted segment as [`HistoryFile::kept_bytes`] does.
type FileSize = fn(&HistoryFile, &mut u64) -> u64;

/// The history files of one partition in one group.
struct StoredHistory<'a> {
    group: &'a Group,
    partition: Bytes,
    /// The sum of `size_of` over the files.
    size: u64,
    size_of: FileSize,
}

/// Returns the largest history by a measure of its files, of those whose partition and oldest file are accepted.
fn largest_history(
    groups: &[Arc<Group>],
    size_of: FileSize,
    accepts: impl Fn(&Bytes, &HistoryFile) -> bool,
) -> Option<StoredHistory<'_>> {
    let largest = groups.iter().filter_map(|group| {
        let (checkpoint, mut sizes) = (group.layers.read().base.clone()?, BTreeMap::new());
        for file in &checkpoint.parts().history {
            for name in file.partitions.keys() {
                let (size, counted, _) = sizes.entry(name).or_insert((0, 0, file));
                *size += size_of(file, counted);
            }
        }
        let accepted = sizes.into_iter().filter(|(name, (.., oldest))| accepts(name, oldest));
        let (partition, (size, ..)) = accepted.max_by_key(|(_, (size, ..))| *size)?;
        Some(StoredHistory { group, partition: partition.clone(), size, size_of })
    });
    largest.max_by_key(|found| found.size)
}

/// Returns a checkpoint without the history files that have expired, except for the newest `allowed` bytes
/// of those above the group's floor; `None` if it has none to remove.
fn without_expired(checkpoint: &Checkpoint, expiry: &Expiry, mut allowed: u64) -> Option<Parts> {
    let (old, floor) = (checkpoint.parts(), expiry.floor.min(checkpoint.applied().index));
    let (mut history, mut floors) = (Vec::new(), old.floors.clone());
    for file in old.history.iter().rev() {
        let is_readable = file.partitions.values().any(|partition| partition.last > floor);
        if is_readable && !expiry.has_expired(file) {
            history.push(Arc::clone(file));
        } else if is_readable && file.kept_bytes(&mut 0) <= allowed {
            allowed -= file.kept_bytes(&mut 0);
            history.push(Arc::clone(file));
        } else if is_readable {
            allowed = 0;
            for (name, partition) in &file.partitions {
                floors.raise_partition(name, partition.last, file.newest_ms(name, expiry.now.ms));
            }
        }
    }
    if history.len() == old.history.len() {
        return None;
    }
    history.reverse();
    floors.all = floor;
    floors.partitions.retain(|_, index| *index > floor);
    Some(Parts { history, floors, ..old.clone() })
}
