//! Continues a group whose checkpoint lacks ranges of rows.
//!
//! ```text
//!   readable rows -> prepare -> replay of the log -> rows of other replicas -> finish
//! ```
//!
//! Promises: each key and each lock is what the lost cluster had, or [`Doubts`] has it. No value is
//! computed from a lost one. The rows agree with each other, as those of a running node do.

mod doubts;
pub(crate) mod ranges;
mod recount;
mod replay;
mod report;
mod rows;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use self::doubts::Certainty;
use self::ranges::{KeyRange, of_kind};
use self::recount::recount;
use crate::numbers::{number_above, short_number_above};
use tetrarch_model::floor::{FLOOR_MIN, IndexOffset};
use tetrarch_model::recovery::UNSEEN_ENTRIES_MAX;
use tetrarch_model::rows::{self as keys, DATA, LEASE, LEASE_USER, LOCK};
use tetrarch_model::{
    GroupId, GroupTotals, LeaseRow, NamespaceId, NamespaceUsage, NodeId, Ownership, Row, SlotRange,
};
use tetrarch_placement::{Catalog, Layout};
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::StorageError;

pub(crate) use doubts::{Doubts, OlderRange};
pub(crate) use replay::Replay;
pub use report::{KeyBound, KeyName, LostKeys, LostRange, OlderValues, UncertainKey};
pub(crate) use rows::{GroupRows, invalid};

/// What is known of the cluster besides the rows of a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Context<'a> {
    pub(crate) catalog: Option<&'a Catalog>,
    /// The wall clock, in milliseconds since 1970.
    pub(crate) wall_ms: u64,
}

impl Context<'_> {
    fn ordered(self) -> BTreeSet<NamespaceId> {
        let entries = self.catalog.into_iter().flat_map(Catalog::entries);
        entries.filter(|entry| entry.layout.is_ordered()).map(|entry| entry.id).collect_btree()
    }

    /// Returns the layouts of the namespaces that have the semantics of etcd.
    fn etcd_layouts(self) -> BTreeMap<NamespaceId, Layout> {
        let entries = self.catalog.into_iter().flat_map(Catalog::entries);
        entries
            .filter(|entry| entry.layout.is_etcd())
            .map(|entry| (entry.id, entry.layout))
            .collect_btree()
    }

    fn slots(self, group: GroupRows<'_>) -> Vec<SlotRange> {
        let entry = self.catalog.and_then(|catalog| catalog.groups.get(&group.group));
        entry.map(|entry| entry.ranges.clone()).unwrap_or_default()
    }

    /// Returns a number above those that the lost cluster can have given out after `known`.
    fn number_above(self, known: u64) -> u64 {
        if known < FLOOR_MIN {
            known + UNSEEN_ENTRIES_MAX
        } else {
            number_above(known, self.wall_ms)
        }
    }
}

/// Makes the readable rows of a checkpoint a state to which the log can be applied.
pub(crate) fn prepare<'a>(
    group: GroupRows<'a>,
    context: Context<'a>,
    lost: &[KeyRange],
) -> Result<Replay<'a>, StorageError> {
    let mut doubts = Doubts { lost: lost.to_vec(), ..Doubts::default() };
    narrow(group, &mut doubts)?;
    // The keys that are left in a lost range are those that other files of the checkpoint prove.
    for range in ranges::within(&doubts.lost, &of_kind(DATA)) {
        group.for_each(&range, &mut |key, _row| {
            doubts.set(Bytes::copy_from_slice(&key), Certainty::Known);
            Ok(())
        })?;
    }
    for entry in context.catalog.into_iter().flat_map(Catalog::entries) {
        let (from, to) = keys::namespace_rows(DATA, entry.id);
        let lacks_etcd_rows = entry.layout.is_etcd()
            && doubts.touches(&(of_kind(keys::ETCD_PARTITION).start..of_kind(keys::ETCD_PAST).end));
        if lacks_etcd_rows
            || doubts.touches(&(from..to))
            || !doubts.is_known(&keys::usage_key(entry.id))
        {
            doubts.inexact.insert(entry.id);
        }
    }
    let ranges = context.slots(group);
    if !doubts.is_known(keys::OWNED_KEY) && !ranges.is_empty() {
        group.put(keys::OWNED_KEY, Some(Ownership { ranges, epoch: 0 }.encode()))?;
    }
    if !doubts.is_known(keys::LEASE_CLOCK_KEY) {
        group.remove(&of_kind(keys::LEASE_CHECKPOINT))?;
    }
    // The records of each version refer to each other. Only single ones of version 2 may be missing.
    let version_1 = of_kind(keys::IDEMPOTENCY).start..of_kind(keys::IDEMPOTENCY_ORDER).end;
    let lists = of_kind(keys::RECORD_LIST).start..of_kind(keys::RECORD_COUNTS).end;
    let version_2 = of_kind(keys::RECORD).start..lists.end.clone();
    let inherited = of_kind(keys::INHERITED);
    doubts.lacks_records = doubts.touches(&version_1)
        || doubts.touches(&version_2)
        || (group.group == GroupId::SYSTEM && doubts.touches(&inherited));
    for (damaged, all) in [(version_1.clone(), version_1), (lists, version_2)] {
        if doubts.touches(&damaged) {
            group.remove(&all)?;
            doubts.clear(all.clone());
            doubts.lost.push(all);
        }
    }
    if context.catalog.is_some_and(|catalog| catalog.access.is_required) {
        remove_leases_without_user(group, &mut doubts)?;
    }
    let highest = recount(group, context, &mut doubts)?;
    let mut replay = Replay::new(group, context, doubts, highest);
    replay.find_deletions()?;
    Ok(replay)
}

/// Takes those rows out of the lost ranges of which a readable count proves that none is missing.
fn narrow(group: GroupRows<'_>, doubts: &mut Doubts) -> Result<(), StorageError> {
    let mut counts = Vec::new();
    group.for_each(&of_kind(keys::FIGURES), &mut |key, row| {
        let count = NamespaceUsage::decode(&row).map_err(invalid)?.keys;
        let range = keys::split_usage_key(&key).map(|id| keys::namespace_rows(DATA, id));
        counts.extend(range.map(|(from, to)| (from..to, count)));
        Ok(())
    })?;
    if !doubts.touches(&of_kind(keys::FIGURES)) {
        let counted: Vec<KeyRange> = counts.iter().map(|(range, _)| range.clone()).collect();
        ranges::without(&[of_kind(DATA)], &counted).into_iter().for_each(|rest| doubts.clear(rest));
    }
    if doubts.is_known(keys::TOTALS_KEY) {
        let totals = group.decoded(keys::TOTALS_KEY, GroupTotals::decode)?.unwrap_or_default();
        counts.push((of_kind(LEASE), totals.leases));
        counts.push((of_kind(keys::IDEMPOTENCY), totals.once_records));
        counts.push((of_kind(keys::IDEMPOTENCY_ORDER), totals.once_records));
    }
    for (range, count) in counts {
        if doubts.touches(&range) {
            let mut found = 0;
            group.for_each(&range, &mut |_key, _row| {
                found += 1;
                Ok(())
            })?;
            if found == count {
                doubts.clear(range);
            }
        }
    }
    Ok(())
}

/// Removes the leases whose user may be lost, since other users could use them.
fn remove_leases_without_user(
    group: GroupRows<'_>,
    doubts: &mut Doubts,
) -> Result<(), StorageError> {
    group.for_each(&of_kind(LEASE), &mut |key, row| {
        let Some(id) = keys::split_lease_key(&key).filter(|id| !id.is_own()) else { return Ok(()) };
        let is_remote = LeaseRow::decode(&row).map_err(invalid)?.remote;
        if is_remote || doubts.is_known(&keys::lease_user_key(id)) {
            return Ok(());
        }
        doubts.set(keys::lease_key(id), Certainty::Lost);
        group.put(&key, None)
    })
}

/// The kinds of rows from which [`recount`] computes the others.
const PRIMARY: [u8; 4] = [DATA, LOCK, LEASE, LEASE_USER];

/// Takes the rows that are not known from a replica which knows them at the same log index.
pub(crate) fn take_known(
    (group, doubts): (GroupRows<'_>, &mut Doubts),
    (other, its): (GroupRows<'_>, &Doubts),
) -> Result<(), StorageError> {
    let mut wanted: BTreeSet<Bytes> =
        doubts.marks.keys().chain(its.marks.keys()).cloned().collect_btree();
    wanted.retain(|key| key.first().is_some_and(|kind| PRIMARY.contains(kind)));
    let lost = ranges::common(&doubts.lost, &PRIMARY.map(of_kind));
    for range in &lost {
        other.for_each(range, &mut |key, _row| {
            wanted.insert(Bytes::copy_from_slice(&key));
            Ok(())
        })?;
    }
    let mut certainties = Vec::new();
    for key in wanted {
        if its.of(&key) < doubts.of(&key) {
            group.put(&key, other.row(&key)?)?;
            if its.written.contains(&key) {
                doubts.written.insert(key.clone());
            }
        }
        certainties.push((doubts.of(&key).min(its.of(&key)), key));
    }
    ranges::without(&lost, &its.lost).into_iter().for_each(|range| doubts.clear(range));
    certainties.into_iter().for_each(|(certainty, key)| doubts.set(key, certainty));
    Ok(())
}

/// Takes the keys that are lost from a replica which has applied the log up to an earlier index.
pub(crate) fn take_older(
    (group, doubts): (GroupRows<'_>, &mut Doubts),
    (other, its): (GroupRows<'_>, &Doubts),
    node: NodeId,
) -> Result<(), StorageError> {
    let index = Some(other.state.applied_index(other.group.0));
    for range in ranges::without(&ranges::within(&doubts.lost, &of_kind(DATA)), &its.lost) {
        other.for_each(&range, &mut |key, row| {
            if doubts.of(&key) != Certainty::Lost {
                return Ok(());
            }
            group.put(&key, Some(row))
        })?;
        let unknown = its.marks.range(range.clone()).filter(|(_, it)| **it != Certainty::Known);
        let unknown: Vec<&Bytes> = unknown.map(|(key, _)| key).collect();
        doubts.marks.retain(|key, mark| *mark != Certainty::Lost || !range.contains(key));
        unknown.into_iter().for_each(|key| doubts.doubt(key.clone()));
        doubts.clear(range.clone());
        doubts.older.push(OlderRange { range, node, index });
    }
    Ok(())
}

/// Makes the rows agree with each other, after the log was applied.
pub(crate) fn finish(
    group: GroupRows<'_>,
    context: Context<'_>,
    doubts: &mut Doubts,
) -> Result<(), StorageError> {
    let (ordered, etcd) = (context.ordered(), context.etcd_layouts());
    for namespace in
        doubts.inexact.iter().filter(|id| ordered.contains(id) || etcd.contains_key(id))
    {
        renumber(group, context, doubts, *namespace)?;
    }
    let highest = recount(group, context, doubts)?;
    // Rows that are lost must not count, and a lower overhead is harmless once the log is replayed.
    group.remove(&of_kind(keys::OVERHEAD))?;
    let applied = group.state.applied_index(group.group.0);
    let offset = group.decoded(keys::OFFSET_KEY, IndexOffset::decode)?.unwrap_or_default();
    if highest >= FLOOR_MIN && offset.number(applied) < highest {
        // The offset is lost, and only the keys tell how far the group has counted.
        group.put(keys::OFFSET_KEY, Some(IndexOffset::above(highest, applied).encode()))?;
    }
    // The history lacks the changes that were not applied.
    group.state.trim_history(group.group.0, applied);
    Ok(())
}

/// Gives new revisions to the keys of an ordered namespace that the log has written. Their present ones
/// may be those of other values in the lost cluster.
fn renumber(
    group: GroupRows<'_>,
    context: Context<'_>,
    doubts: &Doubts,
    namespace: NamespaceId,
) -> Result<(), StorageError> {
    let (from, to) = keys::namespace_rows(DATA, namespace);
    let mut written = Vec::new();
    for key in doubts.written.range(from..to) {
        written.extend(group.decoded(key, Row::decode)?.map(|row| (row.revision, key)));
    }
    written.sort();
    let usage = group.decoded(&keys::usage_key(namespace), NamespaceUsage::decode)?;
    let highest = written.last().map(|(revision, _)| *revision).max(usage.map(|it| it.counter));
    let highest = highest.unwrap_or(0);
    let is_etcd =
        context.etcd_layouts().get(&namespace).is_some_and(|layout| layout.is_unpartitioned_etcd());
    let short = short_number_above(highest, context.wall_ms).filter(|_| is_etcd);
    for (revision, (_, key)) in
        (short.unwrap_or_else(|| context.number_above(highest))..).zip(written)
    {
        let Some(row) = group.decoded(key, Row::decode)? else { continue };
        let created = if row.created == row.revision { revision } else { row.created };
        group.put(key, Some(Row { created, revision, ..row }.encode()))?;
    }
    Ok(())
}
