//! What a surviving directory knows of each group and eventual namespace, and what all of them together
//! may lack.
//!
//! For each group the replica with the highest last entry is taken, by the order in which Raft compares
//! logs. It has every entry that any of the directories knows to be committed. If the directories have a
//! majority of the group's voters, it has every committed entry, for the reason for which Raft would
//! elect it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::directory::NodeDirectory;
use super::loss::{EventualLoss, GroupLoss, Missing, WriterReport};
use super::salvage::GroupRows;
use super::source::Source;
use super::transactions::OpenTransactions;
use super::{Damage, LostKeys, RecoveryError, shards};
use tetrarch_consensus::raft::offline::{EntryId, LastVote, OfflineReplica};
use tetrarch_eventual::{not_received, storage_group_id};
use tetrarch_model::eventual::{Dot, Vector};
use tetrarch_model::floor::IndexOffset;
use tetrarch_model::{GroupId, NamespaceId, NamespaceUsage, NodeId, rows};
use tetrarch_placement::{Catalog, NamespaceEntry};
use tetrarch_runtime::{CollectBTree, causes};
use tetrarch_storage::{State, StorageError};

/// Namespaces without an entry in the catalog, with the number of their keys.
pub(super) type UnknownNamespaces = BTreeMap<NamespaceId, u64>;

/// What the rows of the groups tell, which the catalog may not know.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) unknown: UnknownNamespaces,
    /// The highest revision or fencing token above a floor.
    pub(super) highest: u64,
    /// The highest revision of each namespace that counts its own.
    pub(super) counters: BTreeMap<NamespaceId, u64>,
    pub(super) transactions: OpenTransactions,
}

/// A directory with what it knows of the groups.
pub(super) struct Survivor<'a> {
    pub(super) directory: &'a NodeDirectory,
    pub(super) node: NodeId,
    /// Whether it has everything that its node ever acknowledged.
    is_intact: bool,
    state: State,
    pub(super) replicas: BTreeMap<GroupId, OfflineReplica>,
}

impl<'a> Survivor<'a> {
    /// Reads all replicas of a directory. An unreadable one is added to the damage.
    pub(super) fn read(
        directory: &'a NodeDirectory,
        damage: &mut Vec<Damage>,
    ) -> Result<Option<Self>, RecoveryError> {
        let Some(identity) = &directory.identity else { return Ok(None) };
        if let Some(reason) = &identity.rejection {
            let reason = format!("other nodes refuse the directory: {reason}");
            damage.push(Damage { group: None, reason });
        }
        let is_intact = damage.iter().all(|part| part.group.is_some());
        let state = directory.state(None)?;
        let mut replicas = BTreeMap::new();
        for group in directory.groups() {
            match OfflineReplica::read(&directory.log, &state, group) {
                Ok(replica) => {
                    replicas.insert(group, replica);
                }
                Err(error) => {
                    damage.push(Damage { group: Some(group.0), reason: causes(&error) });
                }
            }
        }
        Ok(Some(Self { directory, node: identity.node, is_intact, state, replicas }))
    }

    /// Returns whether the replica is that of a voter, and has everything that it ever acknowledged.
    fn is_intact_voter(&self, catalog: &Catalog, group: GroupId) -> bool {
        let Some(replica) = self.replicas.get(&group) else { return false };
        self.is_intact && has_all_acknowledged(replica, catalog.counts_from(group, self.node))
    }
}

/// Returns each directory with the state that has its checkpoints.
pub(super) fn opened<'a>(survivors: &'a [Survivor<'_>]) -> Vec<(&'a NodeDirectory, &'a State)> {
    survivors.iter().map(|survivor| (survivor.directory, &survivor.state)).collect()
}

/// Returns whether a replica of an intact directory has every entry that it ever acknowledged.
fn has_all_acknowledged(replica: &OfflineReplica, counts_from: Option<u64>) -> bool {
    let last = replica.last.map_or(0, |last| last.index);
    // A replica that was added again may have forgotten what it acknowledged before.
    replica.missing_entry.is_none() && counts_from.is_some_and(|from| last >= from)
}

/// Returns whether `nodes` are a majority of every set of voters; a joint membership has two sets.
fn is_quorum(voters: &[BTreeSet<NodeId>], nodes: &BTreeSet<NodeId>) -> bool {
    let is_majority = |set: &BTreeSet<NodeId>| set.intersection(nodes).count() * 2 > set.len();
    !voters.is_empty() && voters.iter().all(is_majority)
}

/// Returns the directory with the best replica of a group; `None` if there is no readable one.
pub(super) fn best(survivors: &[Survivor<'_>], group: GroupId) -> Option<usize> {
    let last = |survivor: &Survivor<'_>| survivor.replicas.get(&group).and_then(|found| found.last);
    newest_log(survivors.iter().map(last))
}

/// Returns the position of the log that is most up to date, given the last entry of each.
fn newest_log(last_entries: impl IntoIterator<Item = Option<EntryId>>) -> Option<usize> {
    let found = last_entries.into_iter().enumerate().filter_map(|(at, last)| Some((last?, at)));
    // Of equal replicas the first one is taken.
    found.max_by_key(|(last, at)| (*last, std::cmp::Reverse(*at))).map(|(_, at)| at)
}

/// Returns what may be missing of a group if it is taken from `source`.
pub(super) fn group_loss(
    catalog: &Catalog,
    survivors: &[Survivor<'_>],
    group: GroupId,
    source: Option<&Source>,
    findings: &mut Findings,
) -> Result<GroupLoss, RecoveryError> {
    let home = catalog.home_of_group(group).map(|home| home.name.clone());
    let found = source.and_then(|source| {
        let newest = survivors.get(source.log)?;
        Some((source, newest, newest.replicas.get(&group)?))
    });
    let Some((source, newest, replica)) = found else {
        let is_there =
            survivors.iter().any(|survivor| survivor.directory.groups().contains(&group));
        let reason = match is_there {
            true => "its replica cannot be read",
            false => "no directory has a replica of it",
        };
        return Ok(GroupLoss {
            group: group.0,
            home,
            missing: Missing::Everything,
            complete_to: None,
            kept_to: None,
            node: None,
            keys: 0,
            reason: reason.to_owned(),
            lost: None,
        });
    };
    let committed =
        survivors.iter().filter_map(|survivor| survivor.replicas.get(&group)?.committed);
    let committed = committed.max().map(|entry| entry.index);
    let intact: BTreeSet<NodeId> = survivors
        .iter()
        .filter(|survivor| survivor.is_intact_voter(catalog, group))
        .map(|survivor| survivor.node)
        .collect_btree();
    let is_complete = is_quorum(&replica.voters, &intact);
    let last = replica.last.map(|last| last.index);
    let (missing, complete_to, reason) = match is_complete {
        true => (Missing::Nothing, last, "a majority of its replicas is there".to_owned()),
        false => (Missing::Later, committed, role(newest.node, replica.vote)),
    };
    let context = newest.directory.context(Some(catalog));
    let (state, doubts) = source.build(&opened(survivors), group, context)?;
    findings.transactions.add(GroupRows { state, group })?;
    let keys = count_keys(catalog, state, group, findings)?;
    let (node, kept_to) = (Some(source.base.node.0), last);
    let loss = GroupLoss {
        group: group.0,
        home,
        missing,
        complete_to,
        kept_to,
        node,
        keys,
        reason,
        lost: None,
    };
    Ok(loss.with_lost(LostKeys::of_group(catalog, group, &doubts)))
}

/// Describes what a node was in a group when it stopped, as far as it knew.
fn role(node: NodeId, vote: Option<LastVote>) -> String {
    match vote {
        Some(vote) if vote.is_elected && vote.leader == node => {
            format!("node {node} led it, but another node may have led it later")
        }
        Some(vote) if vote.is_elected => format!("node {node} followed node {}", vote.leader),
        Some(_) => format!("node {node} had voted for a new leader"),
        None => format!("node {node} had never voted in it"),
    }
}

/// Counts the keys of a group, and adds to the findings.
fn count_keys(
    catalog: &Catalog,
    state: &State,
    group: GroupId,
    Findings { unknown, highest, counters, .. }: &mut Findings,
) -> Result<u64, RecoveryError> {
    let read = state.get(group.0, rows::OFFSET_KEY)?;
    let offset = read.value.as_ref().map(IndexOffset::decode).transpose();
    let offset = offset.map_err(|error| StorageError::Index { reason: error.to_string() })?;
    *highest = offset.map_or(0, |offset| offset.number(read.index)).max(*highest);
    let (from, to) = rows::kind_rows(rows::FIGURES);
    let (from, to) = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
    let (figures, _index) = state.scan(group.0, from, to, usize::MAX)?;
    let mut all = 0;
    for (row_key, row) in figures {
        let Some(namespace) = rows::split_usage_key(&row_key) else { continue };
        let usage = NamespaceUsage::decode(&row).map_err(|error| StorageError::Index {
            reason: format!("the usage of namespace {namespace} cannot be decoded: {error}"),
        })?;
        all += usage.keys;
        *highest = usage.counter.max(*highest);
        let counter = counters.entry(namespace).or_default();
        *counter = usage.counter.max(*counter);
        let is_known = catalog.entries().any(|entry| entry.id == namespace)
            || catalog.deleted_namespaces.contains_key(&namespace);
        if !is_known {
            *unknown.entry(namespace).or_default() += usage.keys;
        }
    }
    state.drop_group(group.0)?;
    Ok(all)
}

/// Returns what may be missing of an eventual namespace if all directories are merged.
pub(super) fn eventual_loss(
    old: &Catalog,
    survivors: &[Survivor<'_>],
    name: &str,
    entry: &NamespaceEntry,
    damage: &mut [Vec<Damage>],
) -> Result<EventualLoss, RecoveryError> {
    let (mut known, mut complete, mut is_readable) = (Vector::default(), BTreeSet::new(), false);
    for (survivor, damage) in survivors.iter().zip(damage) {
        // Without that record, an empty shard is not known to have the namespace.
        let has_received = match not_received(&survivor.directory.log) {
            Ok(awaited) => !awaited.contains(&entry.id),
            Err(error) => {
                damage.push(Damage { group: None, reason: causes(&error) });
                false
            }
        };
        let vector =
            survivor.directory.shard(&survivor.state, old, name, entry).and_then(|shard| {
                let namespace = name.to_owned();
                shard.vector().map_err(|source| RecoveryError::Shard { namespace, source })
            });
        match vector {
            Ok(vector) => {
                is_readable |= has_received || !vector.0.is_empty();
                known.join(&vector);
                if survivor.is_intact {
                    complete.insert(survivor.node);
                }
            }
            Err(error) => damage.push(Damage { group: None, reason: causes(&error) }),
        }
        // Its rows would stay in memory. A failure would show again when they are copied.
        drop(survivor.state.drop_group(storage_group_id(entry.id)));
    }
    let is_complete = old.present_nodes().all(|(node, _)| complete.contains(&node));
    let writers = known.0.iter().filter(|(actor, _)| !complete.contains(&NodeId(actor.node)));
    let writers = writers.map(|(actor, counter)| WriterReport {
        node: actor.node,
        last_receipt: Dot { actor: *actor, counter: *counter }.to_string(),
    });
    let loss = EventualLoss {
        namespace: name.to_owned(),
        missing: match (is_readable, is_complete) {
            (false, _) => Missing::Everything,
            (true, true) => Missing::Nothing,
            (true, false) => Missing::Later,
        },
        writers: writers.collect(),
        complete: complete.into_iter().map(|node| node.0).collect(),
        lost: None,
    };
    Ok(loss.with_lost(lost_cells(old, survivors, name, entry)?))
}

/// Returns what damaged checkpoints have cost an eventual namespace.
fn lost_cells(
    old: &Catalog,
    survivors: &[Survivor<'_>],
    name: &str,
    entry: &NamespaceEntry,
) -> Result<Option<LostKeys>, RecoveryError> {
    let directories = survivors.iter().map(|survivor| survivor.directory);
    if directories.clone().all(|directory| directory.lost(storage_group_id(entry.id)).is_empty()) {
        return Ok(None);
    }
    let states = directories.clone().map(|directory| directory.state(None));
    let states = states.collect::<Result<Vec<_>, _>>()?;
    let merged = shards::merge(&directories.zip(&states).collect::<Vec<_>>(), old, name, entry)?;
    Ok(merged.and_then(|merged| LostKeys::of_shard(name, &merged.doubts)))
}

#[cfg(test)]
mod tests;
