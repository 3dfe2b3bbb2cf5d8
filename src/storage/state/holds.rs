//! Holds: keep the history of a group after an index for a long reader, although it has expired.
//!
//! A scan reads its *view*, the rows at one index, from the changes since then. A backup needs all changes since it has
//! read the rows. Either may take longer than the history lasts, so it renews a hold while it runs.
//!
//! Promises: a new hold covers only changes that are still served. Other readers get no expired change because of it,
//! but for its view. A hold ends when it is not renewed, by the monotonic clock, and with the process. The files that
//! only holds keep take at most [`HISTORY_HELD_PERCENT_MAX`] of the spare disk space. Beyond that the scans that keep
//! the most are *given up* first, and backups last. So no promised history and no write loses space to a hold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use serde::{Deserialize, Serialize};

use super::changes::end_of;
use super::group::Group;
use super::metrics::gauge_value;
use super::{Inner, State};
use crate::budget::DiskPressure;
use crate::checkpoint::HistoryFile;
use crate::limits::{
    HISTORY_CURSOR_GRACE_MS, HISTORY_HELD_PERCENT_MAX, HISTORY_HOLD_AFTER_MS, HISTORY_HOLD_MS,
    HISTORY_HOLDS_MAX,
};
use crate::window::Window;
use crate::{GroupId, StorageError};
use tetrarch_runtime::Instant;
use tetrarch_runtime::metrics::{AddMetric, Metrics};

/// A request to keep the changes after an index. It is part of the peer protocol.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HistoryHold {
    /// The partition of a scan; `None` for a backup, which needs all.
    pub partition: Option<Bytes>,
    /// The index.
    pub after: u64,
    /// Identifies the user who reads.
    pub user: u64,
    /// For how long the partition keeps its history, or the longest such time. The hold lasts as long, within
    /// [`HISTORY_HOLD_MS`].
    pub history_ms: u64,
}

impl HistoryHold {
    /// Returns for how long the hold lasts unless it is renewed.
    pub fn duration(&self) -> Duration {
        let range = HISTORY_HOLD_MS;
        Duration::from_millis(self.history_ms.clamp(*range.start(), *range.end()))
    }
}

/// What a replica has done with a [`HistoryHold`]. It is part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldOutcome {
    /// It keeps the changes.
    Held,
    /// Some of the changes are too old to be held, or the replica lacks them.
    Refused,
    /// It has given up the changes for disk space.
    NoSpace,
}

/// Which expired changes a read may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// None.
    Served,
    /// Those that a hold keeps for a view at exactly the index of the read.
    View,
    /// All that the holds of the partition keep. The caller must not pass them on to a client.
    Held,
}

/// Who has a hold: a user, and whether it is for a backup.
type Holder = (u64, bool);

#[derive(Debug)]
struct Hold {
    request: HistoryHold,
    until: Instant,
    /// The [`ServedHistory::recorded_since`](super::ServedHistory) of the partition. When that changes, the held values
    /// are erased: the hold serves nothing, and is not renewed.
    recorded_since: Option<u64>,
    /// Such a hold keeps nothing. It stays to tell its reader why.
    is_given_up: bool,
}

impl Hold {
    const fn holder(&self) -> Holder {
        (self.request.user, self.request.partition.is_none())
    }

    fn is_of(&self, partition: Option<&[u8]>) -> bool {
        self.request.partition.as_deref() == partition
    }
}

/// The holds of one group.
#[derive(Debug, Default)]
pub(super) struct Holds(Vec<Hold>);

impl Holds {
    fn active(&self) -> impl Iterator<Item = &Hold> {
        self.0.iter().filter(|hold| !hold.is_given_up)
    }

    fn remove_ended(&mut self, now: Instant) {
        self.0.retain(|hold| hold.until > now);
    }

    /// Returns the lowest index after which the scans of a partition hold the changes, or the backups.
    fn oldest(&self, partition: Option<&[u8]>) -> Option<u64> {
        self.active().filter(|hold| hold.is_of(partition)).map(|hold| hold.request.after).min()
    }

    fn has(&self, partition: Option<&[u8]>, after: u64) -> bool {
        self.active().any(|hold| hold.is_of(partition) && hold.request.after == after)
    }

    fn has_given_up(&self, request: &HistoryHold) -> bool {
        let partition = request.partition.as_deref();
        let mut given_up = self.0.iter().filter(|hold| hold.is_given_up);
        given_up.any(|hold| hold.is_of(partition) && hold.request.after >= request.after)
    }

    /// Returns the index after which a read of a partition at `index` may use expired changes.
    pub(super) fn reach(
        &self,
        partition: &[u8],
        recorded_since: Option<u64>,
        index: u64,
        reach: Reach,
    ) -> Option<u64> {
        let valid = self
            .active()
            .filter(|hold| hold.is_of(Some(partition)) && hold.recorded_since == recorded_since);
        let mut held = valid.map(|hold| hold.request.after);
        match reach {
            Reach::Served => None,
            Reach::View => held.find(|after| *after == index),
            Reach::Held => held.min(),
        }
    }

    /// Returns what the holds keep.
    pub(super) fn indexes(&self) -> HeldIndexes {
        let mut indexes = BTreeMap::new();
        for Hold { request, .. } in self.active() {
            let oldest = indexes.entry(request.partition.clone()).or_insert(request.after);
            *oldest = request.after.min(*oldest);
        }
        HeldIndexes(indexes)
    }

    /// Adds or renews a hold.
    fn insert(&mut self, request: HistoryHold, recorded_since: Option<u64>, now: Instant) {
        let until = now + request.duration();
        self.0.retain(|hold| hold.request != request);
        self.0.push(Hold { request, until, recorded_since, is_given_up: false });
        if self.0.len() > HISTORY_HOLDS_MAX {
            self.evict();
        }
    }

    /// Removes the least recently renewed hold of the holder that has the most.
    fn evict(&mut self) {
        let mut counts = BTreeMap::<Holder, usize>::new();
        for hold in &self.0 {
            *counts.entry(hold.holder()).or_default() += 1;
        }
        let largest = counts.into_iter().max_by_key(|(_, count)| *count).map(|(holder, _)| holder);
        if let Some(first) = self.0.iter().position(|hold| Some(hold.holder()) == largest) {
            self.0.remove(first);
        }
    }

    fn give_up(&mut self, partition: Option<&[u8]>, up_to: u64) {
        for hold in &mut self.0 {
            hold.is_given_up |= hold.is_of(partition) && hold.request.after <= up_to;
        }
    }
}

/// The lowest held index of each partition, and under `None` that of the backups.
#[derive(Debug, Default)]
pub(super) struct HeldIndexes(BTreeMap<Option<Bytes>, u64>);

impl HeldIndexes {
    /// Returns whether a hold needs a file.
    pub(super) fn keep(&self, file: &HistoryFile) -> bool {
        self.0.iter().any(|(partition, after)| has_changes(file, partition.as_ref(), *after))
    }
}

/// Returns whether a file has changes after an index, of a partition or of any.
fn has_changes(file: &HistoryFile, partition: Option<&Bytes>, after: u64) -> bool {
    match partition {
        Some(name) => file.partitions.get(name).is_some_and(|found| found.last > after),
        None => file.partitions.values().any(|found| found.last > after),
    }
}

/// Returns the bytes that files keep on the disk. Those of several groups can link to one segment of the log.
fn disk_bytes<'a>(files: impl Iterator<Item = &'a Arc<HistoryFile>>) -> u64 {
    let (mut written, mut segments) = (0, BTreeMap::new());
    for file in files {
        written += file.written_bytes();
        segments.extend(file.segments.iter().map(|segment| (segment.number, segment.bytes)));
    }
    written + segments.values().sum::<u64>()
}

/// The expired files that the holds of a group keep.
struct HeldFiles<'a> {
    group: &'a Group,
    indexes: HeldIndexes,
    files: Vec<Arc<HistoryFile>>,
}

/// The oldest hold of a partition or of the backups, and the bytes that it keeps.
struct Usage<'a> {
    group: &'a Group,
    partition: Option<&'a Bytes>,
    after: u64,
    bytes: u64,
}

impl HeldFiles<'_> {
    fn usages(&self) -> impl Iterator<Item = Usage<'_>> {
        self.indexes.0.iter().map(|(partition, after)| {
            let partition = partition.as_ref();
            let needed = self.files.iter().filter(|file| has_changes(file, partition, *after));
            Usage { group: self.group, partition, after: *after, bytes: disk_bytes(needed) }
        })
    }
}

/// The metrics of holds.
#[derive(Clone, Debug)]
pub(super) struct HoldMetrics {
    holds: Gauge,
    bytes: Gauge,
    given_up: Counter,
}

impl HoldMetrics {
    pub(super) fn new(metrics: &Metrics) -> Self {
        metrics.register(|registry| Self {
            holds: registry.add(
                "state_history_holds",
                "Holds by which long scans, rollbacks and backups keep the history of a group",
                Gauge::default(),
            ),
            bytes: registry.add(
                "state_history_held_bytes",
                "Bytes of expired history files that only these holds keep",
                Gauge::default(),
            ),
            given_up: registry.add(
                "state_history_holds_given_up",
                "Times that a hold on a history was given up for disk space",
                Counter::default(),
            ),
        })
    }
}

impl State {
    /// Takes or renews a hold. Blocks: after a start it may search the history by time.
    ///
    /// # Errors
    ///
    /// When the state has failed, or a file cannot be read.
    pub fn hold_history(
        &self,
        group: GroupId,
        request: &HistoryHold,
    ) -> Result<HoldOutcome, StorageError> {
        let inner = &*self.0.inner;
        let Some(found) = inner.find(group) else { return Ok(HoldOutcome::Refused) };
        let now = inner.env.clock.now();
        let partition = request.partition.as_deref();
        {
            let mut ages = found.ages.lock();
            ages.holds.remove_ended(now);
            if ages.holds.has_given_up(request) {
                return Ok(HoldOutcome::NoSpace);
            }
            // Most readers end long before their changes expire.
            let is_young = request.after >= ages.younger_after(HISTORY_HOLD_AFTER_MS);
            if is_young && !ages.holds.has(partition, request.after) {
                return Ok(HoldOutcome::Held);
            }
        }
        let floor = found.layers.read().history_floor(&window_of(partition));
        if floor > request.after && inner.pressure() >= DiskPressure::Scarce {
            return Ok(HoldOutcome::NoSpace);
        }
        let retention = inner.retention.lock().clone();
        let recorded_since = retention
            .zip(partition)
            .and_then(|(retention, partition)| retention.served(group, partition)?.recorded_since);
        let first = match inner.first_holdable(&found, request) {
            Err(StorageError::NoGroup) => return Ok(HoldOutcome::Refused),
            first => first?.max(floor),
        };
        // A backup can use the later changes if it reads the earlier ones before they expire.
        if first <= request.after || partition.is_none() {
            let hold = HistoryHold { after: first.max(request.after), ..request.clone() };
            found.ages.lock().holds.insert(hold, recorded_since, now);
        }
        Ok(if first <= request.after { HoldOutcome::Held } else { HoldOutcome::Refused })
    }

    /// Returns the index beyond which the history of a group must not be trimmed.
    pub fn oldest_hold(&self, group: GroupId) -> Option<u64> {
        let found = self.0.inner.find(group)?;
        let holds = &mut found.ages.lock().holds;
        holds.remove_ended(self.0.inner.env.clock.now());
        holds.active().map(|hold| hold.request.after).min()
    }

    /// Returns whether a backup holds all changes of a group after an index.
    pub fn is_held_for_backup(&self, group: GroupId, after: u64) -> bool {
        let oldest =
            self.0.inner.find(group).and_then(|found| found.ages.lock().holds.oldest(None));
        oldest.is_some_and(|oldest| oldest <= after)
    }

    /// Returns whether a group has given up a hold for disk space within the last minutes.
    pub fn has_given_up_hold(&self, group: GroupId) -> bool {
        let Some(found) = self.0.inner.find(group) else { return false };
        found.ages.lock().holds.0.iter().any(|hold| hold.is_given_up)
    }
}

/// Returns the keys of a partition, or all keys.
fn window_of(partition: Option<&[u8]>) -> Window {
    let Some(partition) = partition else { return Window::all() };
    let to = end_of(partition).map(Bytes::from);
    Window { from: Bytes::copy_from_slice(partition), to, reverse: false }
}

impl Inner {
    /// Returns the lowest index after which a hold may keep the changes. It may be too low if it is at most the
    /// requested one.
    fn first_holdable(&self, group: &Group, request: &HistoryHold) -> Result<u64, StorageError> {
        if let Some(partition) = &request.partition {
            // A view that is held already passes, unless the history was turned off or on since.
            let grace_ms = HISTORY_CURSOR_GRACE_MS;
            let served = self.served_floor(group, partition, grace_ms, request.after, Reach::View);
            return Ok(served?.0);
        }
        // Every partition serves the changes within the grace. A backup also moves its hold forward as it reads.
        let applied = *group.announced.borrow();
        let ages = group.ages.lock();
        let served = ages.younger_after(HISTORY_CURSOR_GRACE_MS).min(applied);
        Ok(ages.holds.oldest(None).map_or(served, |held| held.min(served)))
    }

    /// Gives up holds until the files that they keep are within their part of the disk, and updates the gauges.
    pub(super) fn limit_holds(&self, groups: &[Arc<Group>]) -> Result<(), StorageError> {
        let (now, metrics) = (self.env.clock.now(), &self.metrics.holds);
        let mut count = 0;
        for group in groups {
            let holds = &mut group.ages.lock().holds;
            holds.remove_ended(now);
            count += holds.active().count() as u64;
        }
        metrics.holds.set(gauge_value(count));
        while let Some(group) = self.give_up_largest_hold(groups) {
            metrics.given_up.inc();
            self.remove_expired_history(group, groups.len())?;
        }
        Ok(())
    }

    /// Gives up one hold if all together keep too much, and returns its group.
    fn give_up_largest_hold<'a>(&self, groups: &'a [Arc<Group>]) -> Option<&'a Arc<Group>> {
        let held: Vec<_> = groups.iter().filter_map(|group| self.held_files(group)).collect();
        let bytes = disk_bytes(held.iter().flat_map(|of_group| &of_group.files));
        self.metrics.holds.bytes.set(gauge_value(bytes));
        if bytes <= self.negligible_bytes() {
            return None;
        }
        let spare = self.measure().available_for_copies().saturating_add(bytes);
        if bytes <= spare / 100 * HISTORY_HELD_PERCENT_MAX {
            return None;
        }
        let usages = held.iter().flat_map(HeldFiles::usages).filter(|usage| usage.bytes > 0);
        let largest = usages.max_by_key(|usage| (usage.partition.is_some(), usage.bytes))?;
        tracing::warn!(
            group = largest.group.id,
            reader = if largest.partition.is_some() { "scan" } else { "backup" },
            bytes = largest.bytes,
            "the disk has too little space for the expired history that a long reader needs: dropping it; make room"
        );
        let partition = largest.partition.map(|name| &name[..]);
        largest.group.ages.lock().holds.give_up(partition, largest.after);
        groups.iter().find(|group| group.id == largest.group.id)
    }

    /// Returns `None` for a group without holds or files.
    fn held_files<'a>(&self, group: &'a Group) -> Option<HeldFiles<'a>> {
        let indexes = group.ages.lock().holds.indexes();
        if indexes.0.is_empty() {
            return None;
        }
        let (base, floor) = {
            let layers = group.layers.read();
            (layers.base.clone()?, layers.history.floor())
        };
        let expiry = self.expiry(group, floor);
        let all = base.parts().history.iter();
        let files = all.filter(|file| expiry.is_too_old(file) && indexes.keep(file));
        Some(HeldFiles { group, files: files.cloned().collect(), indexes })
    }
}
