//! Computes the TTL and the time left of each key of a backup, as of the backup's restore point.
//!
//! A *restore point* is a full backup plus the changes up to some time. Every key with a TTL has a lease, which ages by
//! the *lease clock* of its Raft group. Nodes record the recent changes of a namespace in its *history*, and those of
//! leases and lease clocks in the *lease log*, which the backups of releases up to 0.5.0 lack.
//!
//! The row of a key only names its lease. This module replays the leases and the lease clock of each group: first the
//! rows of the full backup, then the changes up to the restore point.
//!
//! ```text
//! full backup     the clock reads 100 s; the lease has a TTL of 40 s, and counts from 75 s
//! change          the lease is renewed, and counts from 110 s
//! change          the clock reads 126 s
//! restore point   24 s are left of 40 s
//! ```
//!
//! A namespace without a history has no restore points, so its keys get the times that they had at the full backup.
//!
//! Promises: no key is left out because of its lease. One whose lease had ended gets the shortest TTL. If the backup
//! cannot tell what has become of a lease, the key gets `UNKNOWN_TTL_MS`, and the restore warns. That happens only
//! without the lease log, or to keys that were not read at the same moment as the leases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use tetrarch_model::lease_clock::renewed_at;
use tetrarch_model::{LeaseId, LeaseRow, NamespaceId, StoredClock, rows};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use tetrarch_storage::checkpoint::KeyChange;

use super::lease_table::{LeaseTable, SavedLease};
use crate::error::BackupError;
use crate::limits::{RESTORE_LEASES_IN_MEMORY_MAX, UNKNOWN_TTL_MS};
use crate::manifest::{Chunk, GroupChanges, GroupRows, Manifest, is_recorded};
use crate::repository::Repository;

/// What stands for the renewal of a lease whose age is not known: a time that no lease clock reaches.
const NOT_AGING: u64 = renewed_at(u64::MAX);

/// The times of a key's lease at the restore point, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lifetime {
    /// The time left.
    pub(crate) left_ms: u64,
    /// The time that a renewal gives; 0 if the lease has ended.
    pub(crate) ttl_ms: u64,
}

impl Lifetime {
    /// Returns the lifetime of a lease that has all of its TTL left.
    pub(crate) const fn whole(ttl_ms: u64) -> Self {
        Self { left_ms: ttl_ms, ttl_ms }
    }
}

/// The TTL with which a key is written, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyTtl {
    pub(crate) left_ms: u64,
    /// The time that a renewal gives, if that is longer.
    pub(crate) full_ms: Option<u64>,
}

/// The leases and lease clocks of all groups at one moment.
#[derive(Debug)]
struct Replayed {
    table: LeaseTable,
    clocks: BTreeMap<u64, StoredClock>,
}

impl Replayed {
    fn new() -> Self {
        Self { table: LeaseTable::new(RESTORE_LEASES_IN_MEMORY_MAX), clocks: BTreeMap::new() }
    }

    /// Reads the leases of a full backup, and applies some of its changes.
    async fn read(
        repository: &Repository,
        manifest: &Manifest,
        all_changes: &[GroupChanges],
    ) -> Result<Self, BackupError> {
        let mut replayed = Self::new();
        for late in &manifest.late_leases {
            let (ttl_ms, full_ttl_ms) = (late.ttl_ms, late.ttl_ms);
            let lease =
                SavedLease { renewed: NOT_AGING, ttl_ms, full_ttl_ms, ..SavedLease::default() };
            replayed.insert(LeaseId(late.id), lease)?;
        }
        for group in &manifest.groups {
            replayed.clocks.entry(group.group).or_default().reading.time_ms =
                group.lease_clock_ms.unwrap_or(0);
            for chunk in &group.leases {
                for (key, value) in repository.rows(chunk).await? {
                    replayed.add_row(group, chunk, &key, &value)?;
                }
            }
        }
        for changes in all_changes {
            for chunk in &changes.chunks {
                for change in repository.changes(chunk).await? {
                    replayed.add_change(changes, chunk, &change)?;
                }
            }
        }
        Ok(replayed)
    }

    /// Adds a lease of the full backup.
    fn add_row(
        &mut self,
        group: &GroupRows,
        chunk: &Chunk,
        key: &[u8],
        value: &Bytes,
    ) -> Result<(), BackupError> {
        let mut lease =
            LeaseRow::decode(value).map_err(|error| chunk.damaged(&error.to_string()))?;
        if group.lease_clock_ms.is_none() {
            lease.renewed = NOT_AGING;
        }
        rows::split_lease_key(key).map_or(Ok(()), |id| self.add_lease(group.group, id, &lease))
    }

    /// Adds a change of a lease or of the lease clock; ignores any other.
    fn add_change(
        &mut self,
        changes: &GroupChanges,
        chunk: &Chunk,
        change: &KeyChange,
    ) -> Result<(), BackupError> {
        let damaged = |error: tetrarch_model::CodecError| chunk.damaged(&error.to_string());
        match (rows::split_lease_key(&change.key), &change.value) {
            (Some(id), Some(row)) => {
                self.add_lease(changes.group, id, &LeaseRow::decode(row).map_err(damaged)?)
            }
            // Releases up to 0.5.0 have also stored the leases of a page that are later than their restore point.
            (Some(id), None) if change.index <= changes.last => self.end_lease(id),
            (None, Some(row)) => self
                .clocks
                .entry(changes.group)
                .or_default()
                .add_row(&change.key, row)
                .map_err(damaged),
            (_, None) => Ok(()),
        }
    }

    fn add_lease(&mut self, group: u64, id: LeaseId, row: &LeaseRow) -> Result<(), BackupError> {
        // The group of a key knows of a remote lease only that it exists.
        if row.remote {
            return Ok(());
        }
        let LeaseRow { renewed, ttl_ms, .. } = *row;
        let full_ttl_ms = row.full_ttl_ms();
        self.insert(id, SavedLease { group, renewed, ttl_ms, full_ttl_ms, has_ended: false })
    }

    fn end_lease(&mut self, id: LeaseId) -> Result<(), BackupError> {
        let known = self.table.get(id).map_err(BackupError::TemporaryFile)?;
        known.map_or(Ok(()), |lease| self.insert(id, SavedLease { has_ended: true, ..lease }))
    }

    fn insert(&mut self, id: LeaseId, lease: SavedLease) -> Result<(), BackupError> {
        self.table.insert(id, lease).map_err(BackupError::TemporaryFile)
    }
}

/// The leases of a backup at its restore point.
#[derive(Debug)]
pub(crate) struct LeaseTimes {
    at_point: Replayed,
    /// The namespaces without restore points, and the leases at the full backup; `None` if that is the same moment.
    at_backup: Option<(BTreeSet<NamespaceId>, Replayed)>,
    /// The namespaces whose keys are of the same moment as their leases.
    exact: BTreeSet<NamespaceId>,
    /// Whether a key has lost its lease, because no TTL is that long.
    has_dropped_ttl: AtomicBool,
    /// Whether a key has had a granted lease of which the backup knows nothing.
    has_unknown_lease: AtomicBool,
}

impl LeaseTimes {
    fn new(at_point: Replayed, exact: BTreeSet<NamespaceId>) -> Self {
        Self {
            at_point,
            at_backup: None,
            exact,
            has_dropped_ttl: AtomicBool::new(false),
            has_unknown_lease: AtomicBool::new(false),
        }
    }

    /// Reads the leases of a backup.
    pub(crate) async fn read(
        repository: &Repository,
        manifest: &Manifest,
    ) -> Result<Self, BackupError> {
        let at_point = Replayed::read(repository, manifest, &manifest.changes).await?;
        let mut times = Self::new(at_point, exact_namespaces(manifest));
        let unrecorded = manifest.namespaces.iter().filter(|namespace| !is_recorded(namespace));
        let unrecorded: BTreeSet<_> = unrecorded.map(|one| NamespaceId(one.id)).collect_btree();
        if manifest.changes_of_points > 0 && !unrecorded.is_empty() {
            let count = manifest.changes.len().saturating_sub(manifest.changes_of_points);
            let (of_backup, _) = manifest.changes.split_at(count);
            let at_backup = Replayed::read(repository, manifest, of_backup).await?;
            times.at_backup = Some((unrecorded, at_backup));
        }
        Ok(times)
    }

    /// Returns the lifetime of a key's lease.
    pub(crate) fn lifetime(
        &self,
        namespace: NamespaceId,
        id: LeaseId,
    ) -> Result<Lifetime, BackupError> {
        let is_exact = self.exact.contains(&namespace);
        let Replayed { table, clocks } = match &self.at_backup {
            Some((unrecorded, at_backup)) if unrecorded.contains(&namespace) => at_backup,
            _ => &self.at_point,
        };
        Ok(match table.get(id).map_err(BackupError::TemporaryFile)? {
            // An ended lease counts as such only for an exact namespace. In any other, the key was read at another
            // moment, and may have left the lease before that ended.
            Some(lease) if !(lease.has_ended && is_exact) => {
                let age_ms =
                    clocks.get(&lease.group).map_or(0, |clock| clock.age_ms(lease.renewed));
                Lifetime { left_ms: lease.ttl_ms.saturating_sub(age_ms), ttl_ms: lease.full_ttl_ms }
            }
            _ if is_exact => Lifetime::default(),
            _ => {
                // A later change replaces the key of an unknown single-key lease, as a rule.
                self.has_unknown_lease.fetch_or(!id.is_own(), Ordering::Relaxed);
                Lifetime::whole(UNKNOWN_TTL_MS)
            }
        })
    }

    /// Returns the TTL for a key. A lease of etcd's API may be longer than a TTL can be, and its key must not expire
    /// early: it gets none.
    pub(crate) fn key_ttl(&self, lifetime: Lifetime) -> Option<KeyTtl> {
        let fits = |ms: &u64| u128::from(*ms) <= LEASE_TTL_MAX.as_millis();
        let left_ms =
            lifetime.left_ms.max(u64::try_from(LEASE_TTL_MIN.as_millis()).unwrap_or(u64::MAX));
        if !fits(&left_ms) {
            self.has_dropped_ttl.store(true, Ordering::Relaxed);
            return None;
        }
        let is_longer = lifetime.ttl_ms > left_ms;
        Some(KeyTtl { left_ms, full_ms: is_longer.then_some(lifetime.ttl_ms).filter(fits) })
    }

    /// Returns what the operator must know about the TTLs that were given so far.
    pub(super) fn warnings(&self) -> Vec<&'static str> {
        let dropped = "keys whose lease had more than 366 days left were restored without a TTL, and do not expire";
        let unknown = "the backup lacks leases that ended while it was made: keys that still had one expire in an \
                       hour, unless they are written again";
        let warnings = [(&self.has_dropped_ttl, dropped), (&self.has_unknown_lease, unknown)];
        warnings
            .into_iter()
            .filter(|(is_due, _)| is_due.load(Ordering::Relaxed))
            .map(|(_, text)| text)
            .collect()
    }
}

/// Returns the namespaces that a backup has followed, together with the lease log, to its restore point.
fn exact_namespaces(manifest: &Manifest) -> BTreeSet<NamespaceId> {
    let has_moment = manifest.moment_ms.is_some() && manifest.has_lease_log();
    let namespaces = manifest.namespaces.iter();
    let followed = namespaces
        .filter(|namespace| has_moment && (is_recorded(namespace) || namespace.layout == "spread"));
    followed.map(|namespace| NamespaceId(namespace.id)).collect_btree()
}

#[cfg(test)]
mod tests {
    use tetrarch_model::ClockReading;
    use tetrarch_model::lease_log::LeaseChanges;

    use super::*;

    const EXACT: NamespaceId = NamespaceId(1);
    const OWN_MOMENT: NamespaceId = NamespaceId(2);
    const LEASE: LeaseId = LeaseId(7);

    /// Replays entries of group 1, whose restore point is at index 50.
    fn replayed(entries: &[(u64, LeaseChanges)]) -> LeaseTimes {
        let mut times = Replayed::new();
        let changes = GroupChanges {
            group: 1,
            after: 0,
            last: 50,
            highest_revision: None,
            chunks: Vec::new(),
        };
        let chunk = Chunk { sha256: String::new(), bytes: 0 };
        for (index, entry) in entries {
            for (key, value) in entry.rows() {
                times
                    .add_change(&changes, &chunk, &KeyChange { index: *index, key, value })
                    .unwrap();
            }
        }
        LeaseTimes::new(times, [EXACT].into())
    }

    fn renewal(index: u64) -> (u64, LeaseChanges) {
        let row = LeaseRow { ttl_ms: 40_000, granted: 1, renewed: index, remote: false, keys: 1 };
        (index, LeaseChanges { leases: vec![(LEASE, Some(row))], ..LeaseChanges::default() })
    }

    fn end(index: u64) -> (u64, LeaseChanges) {
        (index, LeaseChanges { leases: vec![(LEASE, None)], ..LeaseChanges::default() })
    }

    fn reading(index: u64, time_ms: u64) -> (u64, LeaseChanges) {
        let reading = Some(ClockReading { index, time_ms });
        (
            index,
            LeaseChanges { leases: Vec::new(), checkpoint: Some((index - 1, time_ms)), reading },
        )
    }

    #[test]
    fn time_left_counts_from_the_last_renewal_to_the_restore_point() {
        let entries = [
            renewal(1),
            reading(2, 75_000),
            renewal(9),
            reading(10, 110_000),
            reading(20, 126_000),
        ];
        let left_ms = |count| replayed(&entries[..count]).lifetime(EXACT, LEASE).unwrap().left_ms;
        assert_eq!([1, 3, 4, 5].map(left_ms), [40_000, 40_000, 40_000, 24_000]);
        let times = replayed(&entries);
        let ttl = times.key_ttl(times.lifetime(EXACT, LEASE).unwrap());
        assert_eq!(ttl, Some(KeyTtl { left_ms: 24_000, full_ms: Some(40_000) }));
    }

    #[test]
    fn only_an_end_before_the_moment_of_a_key_shortens_its_life() {
        let (ended, whole) = (Lifetime::default(), Lifetime::whole(40_000));
        let lifetime = |index, namespace| {
            replayed(&[renewal(1), end(index)]).lifetime(namespace, LEASE).unwrap()
        };
        assert_eq!(
            [lifetime(50, EXACT), lifetime(51, EXACT), lifetime(50, OWN_MOMENT)],
            [ended, whole, whole]
        );
    }

    #[test]
    fn key_of_a_missing_lease_is_restored_with_a_warning() {
        let times = replayed(&[]);
        assert_eq!(times.key_ttl(times.lifetime(EXACT, LEASE).unwrap()).unwrap().left_ms, 1_000);
        assert!(times.warnings().is_empty());
        assert_eq!(times.lifetime(OWN_MOMENT, LEASE).unwrap(), Lifetime::whole(UNKNOWN_TTL_MS));
        assert_eq!(times.warnings().len(), 1);
    }

    #[test]
    fn time_beyond_the_longest_ttl_is_dropped_and_noted() {
        let times = replayed(&[]);
        assert_eq!(times.key_ttl(Lifetime::whole(u64::MAX)), None);
        assert_eq!(times.warnings().len(), 1);
    }
}
