//! Ends a resharding that was running when the cluster was lost.
//!
//! Promises: the children win if the catalog has the commit or one of them has begun to serve; otherwise the parents
//! do. A child without a complete replica is filled from what is left of its parents, and the report says so.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::RecoveryError;
use super::legacy;
use super::salvage::{GroupRows, invalid};
use super::source::Source;
use super::survivor::Survivor;
use tetrarch_model::apply::reshard::Exporter;
use tetrarch_model::reshard::{Import, MovedRow, Reshard, SealState, Summary};
use tetrarch_model::rows::{SEAL_KEY, purged_from_parent_key};
use tetrarch_model::transaction::decode_table;
use tetrarch_model::{Command, GroupId, MetadataCache, OWNED_KEY, SlotRange, View, apply};
use tetrarch_placement::{Catalog, CatalogCommand, ReshardCommand, slot_of};
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::{Applied, State, StorageError};

/// Most rows of a parent that are imported at once.
const IMPORT_ROWS_MAX: usize = 64;

/// The children to fill, each with its slots and the sources of its parents.
pub(super) type Refills = BTreeMap<GroupId, (SlotRange, Vec<(GroupId, Source)>)>;

/// What a recovery does about reshardings.
#[derive(Debug, Default)]
pub(super) struct ReshardOutcome {
    pub(super) refills: Refills,
    /// What the operator must know.
    pub(super) notes: Vec<String>,
}

/// Decides between parents and children, and changes the catalog accordingly.
pub(super) fn decide(
    catalog: &mut Catalog,
    survivors: &[Survivor<'_>],
) -> Result<ReshardOutcome, RecoveryError> {
    let mut outcome = ReshardOutcome::default();
    let serves = |group: GroupId| row_of(survivors, group, OWNED_KEY).map(|(row, _)| row.is_some());
    if let Some(operation) = catalog.running_operation().cloned() {
        let served: Vec<bool> =
            operation.children.keys().map(|id| serves(*id)).collect::<Result<_, _>>()?;
        if served.contains(&true) {
            let indexes = operation
                .parents
                .keys()
                .chain(operation.children.keys())
                .map(|id| (*id, 0))
                .collect_btree();
            catalog.apply(&CatalogCommand::Reshard(ReshardCommand::Commit {
                operation: operation.id,
                indexes,
            }));
        }
    }
    for parent in catalog.running_operation().iter().flat_map(|operation| operation.parents.keys())
    {
        let state: SealState =
            decode_table(row_of(survivors, *parent, SEAL_KEY)?.0.as_ref()).map_err(invalid)?;
        outcome.notes.extend(state.sealed_at().map(|_| {
            format!("a resharding was about to replace group {parent}: if it did so at the lost nodes, the writes to the new groups are missing")
        }));
    }
    for past in &catalog.resharding.lineage {
        for (child, (range, imported)) in
            past.children.iter().filter(|(id, _)| catalog.groups.contains_key(id))
        {
            let overlapping = past
                .parents
                .iter()
                .filter(|(_, (entry, _))| entry.range().is_some_and(|it| it.overlaps(*range)));
            let parents: Vec<_> =
                overlapping.map(|(id, _)| (*id, Source::choose(survivors, *id))).collect();
            let names: Vec<String> = parents.iter().map(|(id, _)| id.to_string()).collect();
            // The row of the ownership may be damaged, or not written yet.
            let (owned, applied) = row_of(survivors, *child, OWNED_KEY)?;
            if owned.is_some() || (1..=applied).contains(imported) {
                continue;
            }
            // An incomplete replica is better than parents of which some are lost.
            let found: Vec<_> =
                parents.into_iter().filter_map(|(id, source)| Some((id, source?))).collect();
            let purged = purge_notes(catalog, survivors, &found)?;
            let (is_whole, names) =
                (found.len() == names.len() && purged.is_empty(), names.join(", "));
            if is_whole || (Source::choose(survivors, *child).is_none() && !found.is_empty()) {
                outcome.notes.extend(purged);
                outcome.refills.insert(*child, (*range, found));
                outcome.notes.push(format!(
                    "group {child} comes from a resharding and has no complete replica here: it gets what is left of the groups {names} that it has replaced, and later writes are missing"
                ));
            } else {
                outcome.notes.push(format!("group {child} comes from a resharding, and may lack keys of the groups {names} that it has replaced"));
            }
        }
    }
    Ok(outcome)
}

/// Returns a note for each namespace of which one of these retired parents has removed rows.
fn purge_notes(
    catalog: &Catalog,
    survivors: &[Survivor<'_>],
    parents: &[(GroupId, Source)],
) -> Result<Vec<String>, RecoveryError> {
    let mut notes = Vec::new();
    for (parent, source) in parents {
        read(survivors, *parent, source, |state| {
            for (name, entry) in &catalog.namespaces {
                if state.get(parent.0, &purged_from_parent_key(entry.id))?.value.is_some() {
                    notes.push(purge_note(name, *parent));
                }
            }
            Ok(())
        })?;
    }
    Ok(notes)
}

fn purge_note(name: &str, parent: GroupId) -> String {
    format!(
        "KEYS OF NAMESPACE {name} ARE MISSING: the replaced group {parent} had removed them; restore it from a backup"
    )
}

/// Returns a row of the best surviving replica of a group, and its applied index.
fn row_of(
    survivors: &[Survivor<'_>],
    group: GroupId,
    key: &[u8],
) -> Result<(Option<Bytes>, u64), RecoveryError> {
    let Some(source) = Source::choose(survivors, group) else { return Ok((None, 0)) };
    read(survivors, group, &source, |state| {
        Ok((state.get(group.0, key)?.value, state.applied_index(group.0)))
    })
}

/// Builds the state of a group from a source, and reads it.
fn read<T>(
    survivors: &[Survivor<'_>],
    group: GroupId,
    source: &Source,
    read: impl FnOnce(&State) -> Result<T, StorageError>,
) -> Result<T, RecoveryError> {
    let directories = survivors.iter().map(|survivor| survivor.directory);
    let states = directories
        .clone()
        .map(|directory| directory.state(None))
        .collect::<Result<Vec<_>, _>>()?;
    let opened: Vec<_> = directories.zip(&states).collect();
    let context = opened.first().ok_or(RecoveryError::NoCatalog)?.0.context(None);
    let (state, _doubts) = source.build(&opened, group, context)?;
    Ok(read(state)?)
}

/// Imports the rows of a parent that belong to the slots of a child, as entries after the index `base`.
pub(super) fn refill(
    catalog: &Catalog,
    parent: GroupRows<'_>,
    child: GroupRows<'_>,
    range: SlotRange,
    base: u64,
) -> Result<(), StorageError> {
    let layouts: BTreeMap<_, _> =
        catalog.entries().map(|entry| (entry.id, entry.layout)).collect_btree();
    let locate = |id, key: &[u8]| {
        layouts.get(&id).map(|layout| (slot_of(id, *layout, key), layout.is_ordered()))
    };
    let allows_records_v3 = legacy::copies_outcomes(catalog);
    // No lease clock runs during a recovery.
    let copy_clock = legacy::has_ttl_index(catalog).then_some::<&dyn Fn() -> u64>(&|| 0);
    let exporter = Exporter { view: &parent, locate: &locate, allows_records_v3, copy_clock };
    let mut sequence = 0;
    let mut import = |rows: Vec<MovedRow>, summary: Option<Summary>| {
        let import = Import { parent: parent.group, copier: 0, sequence, rows, summary };
        sequence += 1;
        apply_to(child, base, &Command::Reshard(Reshard::Import(Box::new(import))))
    };
    let mut from = Bytes::new();
    loop {
        let rows = parent.scan(&from, &[u8::MAX], IMPORT_ROWS_MAX).map_err(invalid)?;
        let Some((last, _)) = rows.last() else { break };
        from = [last, &[0][..]].concat().into();
        let mut children = [(range, Vec::new())];
        for (key, row) in &rows {
            exporter.add(key, Some(row), &mut children).map_err(invalid)?;
        }
        let [(_, moved)] = children;
        import(moved, None)?;
    }
    import(
        Vec::from_iter(copy_clock.map(|_| MovedRow::CopyTime(0))),
        Some(exporter.summary(range, parent.state.applied_index(parent.group.0)).map_err(invalid)?),
    )
}

/// Applies a command as the next entry of a group.
fn apply_to(rows: GroupRows<'_>, base: u64, command: &Command) -> Result<(), StorageError> {
    let index = rows.state.applied_index(rows.group.0).max(base) + 1;
    let mut cache = MetadataCache::default();
    let mut effects = apply(&mut cache, &rows, index, command).map_err(invalid)?.effects;
    effects.extend(cache.flush());
    rows.state.apply(rows.group.0, |applying| {
        applying.put_effects(index, effects);
        applying.set_applied(Applied { index, metadata: Bytes::new() });
        Ok(())
    })
}
