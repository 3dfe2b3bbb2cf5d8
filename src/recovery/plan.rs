//! Chooses what a new cluster is made of, and says what may be missing.
//!
//! Promises: nothing is written here. The new cluster differs from the lost one in everything by which
//! nodes and clients recognise a cluster: its id, its epochs, its terms and its log indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::directory::{NodeDirectory, stored_catalog};
use super::loss::{GroupLoss, Missing, RecoveryReport, SourceReport};
use super::numbers::number_above;
use super::resharding::{self, Refills, ReshardOutcome};
use super::source::Source;
use super::survivor::{Findings, Survivor, UnknownNamespaces, best, eventual_loss, group_loss};
use super::transactions::OpenTransactions;
use super::{AccessReport, Damage, RecoveryError, homes, write};
use tetrarch_consensus::membership::identity::BootstrapRecord;
use tetrarch_consensus::membership::rollback_detector::noted_lsns;
use tetrarch_consensus::raft::offline::OfflineReplica;
use tetrarch_model::recovery::{RECOVERIES_MAX, UNSEEN_ENTRIES_MAX, recoveries_before};
use tetrarch_model::{ClusterId, GroupId, Incarnation, NodeId};
use tetrarch_placement::{Catalog, Mode, OnlyNode, Topology};
use tetrarch_runtime::{CollectBTree, Env};

/// What to recover, and where to.
#[derive(Clone, Debug)]
pub struct RecoveryRequest {
    /// The directories of the lost cluster's nodes.
    pub from: Vec<PathBuf>,
    /// The new directory.
    pub data_dir: PathBuf,
    /// The id of the new node; without it that of the first directory's node.
    pub node: Option<NodeId>,
}

/// What a new cluster is made of.
#[derive(Debug)]
pub struct RecoveryPlan {
    pub(super) data_dir: PathBuf,
    pub(super) directories: Vec<NodeDirectory>,
    pub(super) only: OnlyNode,
    /// The catalog of the new cluster.
    pub(super) catalog: Catalog,
    /// The catalog of the lost cluster.
    pub(super) old: Catalog,
    /// From where each group is taken; `None` for a group that is lost.
    pub(super) sources: BTreeMap<GroupId, Option<Source>>,
    /// The children of a resharding that are filled from their parents.
    pub(super) refills: Refills,
    pub(super) origin: LogOrigin,
    pub(super) transactions: OpenTransactions,
    pub(super) env: Env,
    report: RecoveryReport,
}

/// The numbers of recoveries that are skipped if no replica tells the index of a group: enough for 30,000
/// entries a second over nine years.
const SKIPPED_FOR_LOST_GROUP: u64 = 7;

/// The term and the number of recoveries with which the new logs begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogOrigin {
    pub(super) term: u64,
    pub(super) recoveries: u64,
}

impl RecoveryPlan {
    /// Reads the directories and decides what to take from them.
    ///
    /// # Errors
    ///
    /// When a directory is in use, belongs to another cluster or is too damaged, or the new one is not
    /// empty.
    pub fn new(request: RecoveryRequest, env: &Env) -> Result<Self, RecoveryError> {
        let RecoveryRequest { from, data_dir, node } = request;
        check_paths(&from, &data_dir)?;
        write::check_empty(&data_dir)?;
        let open = from.iter().map(|root| NodeDirectory::open_locked(root, env));
        let directories = open.collect::<Result<Vec<_>, _>>()?;
        check_one_cluster(&directories)?;
        let mut damage = damage_of(&directories);
        let mut survivors = Vec::new();
        for (directory, damage) in directories.iter().zip(&mut damage) {
            survivors.extend(Survivor::read(directory, damage)?);
        }
        let mut old = old_catalog(&survivors)?;
        let ReshardOutcome { refills, notes: resharded } =
            resharding::decide(&mut old, &survivors)?;
        let replicas = survivors.iter().flat_map(|survivor| survivor.replicas.values());
        let is_any_lost = old.groups.keys().any(|group| best(&survivors, *group).is_none());
        let skipped = if is_any_lost { SKIPPED_FOR_LOST_GROUP } else { 0 };
        let origin = log_origin(replicas, old.recoveries() + skipped)?;
        let node = node.or_else(|| survivors.first().map(|survivor| survivor.node));
        let only = only_node(&old, node.ok_or(RecoveryError::NoCatalog)?, env);
        let mut found = Findings { highest: highest_floor(&old), ..Findings::default() };
        let (mut sources, mut groups) = (BTreeMap::new(), Vec::new());
        for group in old.groups.keys() {
            let source = Source::choose(&survivors, *group);
            groups.push(group_loss(&old, &survivors, *group, source.as_ref(), &mut found)?);
            sources.insert(*group, source);
        }
        let Findings { unknown, highest, counters, transactions } = found;
        let (cluster, ids) = (ClusterId(env.rng.next()), unknown.keys().copied().collect_btree());
        let mut catalog = old
            .recovered(cluster, origin.recoveries, only.clone(), &ids)
            .map_err(RecoveryError::Catalog)?;
        let wall_ms = env.clock.wall_ms();
        let short = super::etcd::short_floors(&old, &counters, wall_ms);
        catalog.raise_floors(number_above(highest, wall_ms), &short);
        let mut namespaces = Vec::new();
        for (name, entry) in catalog.namespaces.iter().filter(|(_, e)| e.mode == Mode::Eventual) {
            namespaces.push(eventual_loss(&old, &survivors, name, entry, &mut damage)?);
        }
        let of_homes = homes::notes(&old, &survivors, &groups);
        drop(survivors);
        let report = RecoveryReport {
            cluster: cluster.to_string(),
            node: only.node.0,
            from: directories
                .iter()
                .zip(damage)
                .map(|(from, damage)| source_report(from, damage))
                .collect(),
            access: AccessReport::of(&catalog, has_whole_catalog(&groups)),
            transactions: transactions.losses(&old, &groups),
            groups,
            namespaces,
            notes: [notes(&catalog, &unknown), resharded, of_homes].concat(),
        };
        let env = env.clone();
        Ok(Self {
            data_dir,
            directories,
            only,
            catalog,
            old,
            sources,
            refills,
            origin,
            transactions,
            env,
            report,
        })
    }

    /// Returns what is kept and what may be missing.
    pub fn report(&self) -> &RecoveryReport {
        &self.report
    }
}

/// Returns the highest floor in a catalog; 0 if it has none.
pub(super) fn highest_floor(catalog: &Catalog) -> u64 {
    catalog.floors.values().map(|floor| floor.number).max().unwrap_or(0)
}

/// Returns the catalog of the lost cluster, without deleted homes.
fn old_catalog(survivors: &[Survivor<'_>]) -> Result<Catalog, RecoveryError> {
    let source = Source::choose(survivors, GroupId::SYSTEM).ok_or(RecoveryError::NoCatalog)?;
    let directories = survivors.iter().map(|survivor| survivor.directory);
    let states = directories.clone().map(|directory| directory.state(None));
    let states = states.collect::<Result<Vec<_>, _>>()?;
    let opened: Vec<_> = directories.zip(&states).collect();
    let context = opened.first().ok_or(RecoveryError::NoCatalog)?.0.context(None);
    let (state, _doubts) = source.build(&opened, GroupId::SYSTEM, context)?;
    let mut catalog = stored_catalog(state)?.ok_or(RecoveryError::NoCatalog)?;
    homes::drop_deleted(&mut catalog);
    Ok(catalog)
}

/// Returns whether the catalog has exactly the acknowledged changes.
fn has_whole_catalog(groups: &[GroupLoss]) -> bool {
    let system = groups.iter().find(|group| group.group == GroupId::SYSTEM.0);
    system.is_some_and(|group| group.missing == Missing::Nothing && group.lost.is_none())
}

/// Checks that no old directory is named twice, and that the new one is in none of them.
fn check_paths(from: &[PathBuf], data_dir: &Path) -> Result<(), RecoveryError> {
    let mut known = BTreeSet::new();
    for root in from {
        let opened = |source| RecoveryError::Directory { path: root.clone(), source };
        if !known.insert(root.canonicalize().map_err(opened)?) {
            return Err(RecoveryError::Twice(root.clone()));
        }
    }
    // The new directory may not exist yet: what counts is the part of its path that does.
    let absolute = std::path::absolute(data_dir);
    let absolute = absolute
        .map_err(|source| RecoveryError::Directory { path: data_dir.to_owned(), source })?;
    let there = absolute.ancestors().find_map(|path| path.canonicalize().ok());
    if there.is_some_and(|there| known.iter().any(|old| there.starts_with(old))) {
        return Err(RecoveryError::Inside(data_dir.to_owned()));
    }
    Ok(())
}

/// Checks that the directories belong to different nodes of one cluster.
fn check_one_cluster(directories: &[NodeDirectory]) -> Result<(), RecoveryError> {
    let mut known: Vec<(&NodeDirectory, NodeId, &BootstrapRecord)> = Vec::new();
    for directory in directories {
        let unusable = |reason: &str| RecoveryError::Unusable {
            path: directory.root.clone(),
            reason: reason.to_owned(),
        };
        let Some(identity) = &directory.identity else {
            return Err(unusable("its file `identity` is missing or damaged"));
        };
        let Some(record) = &identity.bootstrap_record else {
            return Err(unusable("its node never was part of a cluster"));
        };
        for (other, node, cluster) in &known {
            let is_fork = directory.is_fork_of(other) || other.is_fork_of(directory);
            let (one, other) = (other.root.clone(), directory.root.clone());
            if cluster.cluster != record.cluster {
                return Err(RecoveryError::OtherCluster(one, other));
            }
            if *node == identity.node {
                return Err(RecoveryError::SameNode { node: *node, one, other });
            }
            if is_fork {
                return Err(RecoveryError::Forked(one, other));
            }
        }
        known.push((directory, identity.node, record));
    }
    Ok(())
}

/// Returns the damage of each directory. That includes being an old copy, of which another one has seen a newer state.
fn damage_of(directories: &[NodeDirectory]) -> Vec<Vec<Damage>> {
    let mut all: Vec<Vec<Damage>> =
        directories.iter().map(|directory| directory.damage.clone()).collect();
    for (directory, damage) in directories.iter().zip(&mut all) {
        let Some(identity) = &directory.identity else { continue };
        let found = directory.log.lsn();
        let seen = directories.iter().filter_map(|other| {
            let (incarnation, lsn) = noted_lsns(&other.log).remove(&identity.node)?;
            (incarnation == identity.incarnation).then_some(lsn)
        });
        if let Some(seen) = seen.max().filter(|seen| *seen > found) {
            let reason = format!(
                "the directory is an old copy: another node has seen batch {seen} of its log, which ends \
                 with batch {found}"
            );
            damage.push(Damage { group: None, reason });
        }
    }
    all
}

/// Returns the term and the number of recoveries with which the new logs begin: both are higher than any
/// that a directory knows, and the first index is above those that only lost nodes had.
fn log_origin<'a>(
    replicas: impl IntoIterator<Item = &'a OfflineReplica>,
    mut recoveries: u64,
) -> Result<LogOrigin, RecoveryError> {
    let mut term = 0;
    for replica in replicas {
        term = term.max(replica.vote.map_or(0, |vote| vote.term));
        if let Some(last) = replica.last {
            term = term.max(last.term);
            recoveries = recoveries.max(recoveries_before(last.index + UNSEEN_ENTRIES_MAX));
        }
    }
    if recoveries >= RECOVERIES_MAX {
        return Err(RecoveryError::TooOften);
    }
    Ok(LogOrigin { term: term + 1, recoveries: recoveries + 1 })
}

/// Returns the only node of the new cluster. Its address is that of the old node until it starts.
fn only_node(old: &Catalog, node: NodeId, env: &Env) -> OnlyNode {
    let entry = old.nodes.get(&node).or_else(|| old.nodes.values().next());
    let address = entry.map_or_else(String::new, |entry| entry.address.clone());
    OnlyNode { node, address, incarnation: Incarnation(env.rng.next()) }
}

fn notes(catalog: &Catalog, unknown: &UnknownNamespaces) -> Vec<String> {
    let unknown = unknown.iter().map(|(id, keys)| {
        format!(
            "the namespace with the id {id} has {keys} keys, but its name and settings are lost: its \
             keys are removed; to save them, run `tetrarch inspect --group` first"
        )
    });
    let linked =
        catalog.namespaces.iter().filter(|(_, e)| matches!(e.topology, Topology::Links(_)));
    let linked = linked.map(|(name, _)| {
        format!(
            "the topology of namespace {name} has no links to new nodes: set another one before \
             nodes join"
        )
    });
    unknown.chain(linked).collect()
}

fn source_report(directory: &NodeDirectory, damage: Vec<Damage>) -> SourceReport {
    let node = directory.node().map_or(0, |node| node.0);
    SourceReport { directory: directory.root.display().to_string(), node, damage }
}

#[cfg(test)]
mod tests;
