//! Finds out whether a data directory is a cluster of its own, and whether anything was ever stored in it.
//!
//! Why it exists: a package starts a node alone, and its operator names a cluster afterwards. That node
//! may give up its directory only if no client has used it.
//!
//! Promises: [`Standing::Untouched`] is returned only if the log of every group is complete from its first
//! entry, and has no entry but those that a node writes by itself. Nothing is changed.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use super::identity::Identity;
use crate::limits::APPLY_READ_BYTES_MAX;
use crate::raft::codec;
use crate::raft::types::EntryPayload;
use tetrarch_model::{CATALOG_KEY, Command, GroupId, NodeId};
use tetrarch_placement::{Catalog, CatalogCommand, PlacementCommand};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::limits::EVENTUAL_GROUP_BASE;
use tetrarch_storage::log::Log;
use tetrarch_storage::{State, StorageError};

/// What a data directory is to its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Its cluster has other nodes, or it has no cluster yet.
    Member,
    /// It is the only node of a cluster that had others, or that was recovered.
    OnlyOneLeft(Box<Catalog>),
    /// It has always been alone, and nothing was stored in it.
    Untouched,
    /// It has always been alone, and may have data.
    Used {
        /// What shows this, as a clause.
        evidence: &'static str,
    },
}

/// Examines the opened files of a node that does not run yet. Blocks.
///
/// # Errors
///
/// When the log or the rows cannot be read.
pub fn examine(identity: &Identity, log: &Log, state: &State) -> Result<Standing, StorageError> {
    let catalog = newest_catalog(log, state)?;
    let is_only_one = catalog.present_nodes().map(|(node, _)| node).eq([identity.node]);
    if identity.has_founded_alone() && catalog.nodes.len() <= 1 {
        // A missing log proves nothing: its disk may not be mounted.
        let missing =
            catalog.nodes.is_empty().then_some("its log lacks the founding of its cluster");
        let evidence = evidence_of_use(identity.node, log, state)?.or(missing);
        return Ok(evidence.map_or(Standing::Untouched, |evidence| Standing::Used { evidence }));
    }
    Ok(if is_only_one { Standing::OnlyOneLeft(Box::new(catalog)) } else { Standing::Member })
}

/// Returns the address at which its cluster knows a node that does not run yet; `None` if it has none.
/// Blocks.
///
/// # Errors
///
/// When the log or the rows cannot be read.
pub fn stored_address(
    identity: &Identity,
    log: &Log,
    state: &State,
) -> Result<Option<String>, StorageError> {
    let Some(record) = &identity.bootstrap_record else { return Ok(None) };
    // Until its first start, a recovered directory has the address of a node of the lost cluster.
    let is_recovered = !record.is_founders() && record.members.len() == 1;
    if is_recovered && log.state(GroupId::SYSTEM.0).last_index.is_none() {
        return Ok(None);
    }
    let catalog = newest_catalog(log, state)?;
    let first = record.members.iter().find(|member| member.node == identity.node);
    let newest = catalog.nodes.get(&identity.node).map(|entry| &entry.address);
    Ok(newest.or(first.map(|member| &member.address)).cloned())
}

/// Returns the stored catalog with the changes that are only in the log.
fn newest_catalog(log: &Log, state: &State) -> Result<Catalog, StorageError> {
    let system = GroupId::SYSTEM.0;
    let stored = state.get(system, CATALOG_KEY)?.value;
    let mut catalog = stored.and_then(|bytes| Catalog::decode(&bytes).ok()).unwrap_or_default();
    let from = state.applied(system).map_or(0, |applied| applied.index + 1);
    let _: Option<()> = find_in_log(log, system, from, |command| {
        if let Some(change) = command.and_then(Command::catalog_change)
            && let Ok(change) = CatalogCommand::decode(change)
        {
            catalog.apply(&change);
        }
        ControlFlow::Continue(())
    })?;
    Ok(catalog)
}

/// Returns what shows that a client may have stored something; `None` if none has.
fn evidence_of_use(
    node: NodeId,
    log: &Log,
    state: &State,
) -> Result<Option<&'static str>, StorageError> {
    // An eventual namespace begins with an entry of the system group.
    let groups = log.groups().into_iter().chain(state.groups());
    for group in groups.filter(|group| *group < EVENTUAL_GROUP_BASE).collect_btree::<BTreeSet<_>>()
    {
        let logged = log.state(group);
        let applied = state.applied(group).map(|applied| applied.index);
        if logged.purged.is_some() || applied > logged.last_index {
            return Ok(Some("its log is too long to be that of an unused node"));
        }
        let check = |command: Option<&Command>| {
            use_by(node, command).map_or(ControlFlow::Continue(()), ControlFlow::Break)
        };
        if let Some(evidence) = find_in_log(log, group, 0, check)? {
            return Ok(Some(evidence));
        }
    }
    Ok(None)
}

/// Returns which use a command shows; `None` if the node writes it by itself.
fn use_by(node: NodeId, command: Option<&Command>) -> Option<&'static str> {
    let Some(command) = command else { return Some("its log has entries of a newer release") };
    if let Some(bytes) = command.catalog_change() {
        let is_own = CatalogCommand::decode(bytes).is_ok_and(|change| is_own_change(node, &change));
        return (!is_own).then_some("namespaces, users or settings were changed in it");
    }
    match command {
        Command::SetOwnership { .. }
        | Command::Maintenance(_)
        | Command::TimedMaintenance(..)
        | Command::LeaseClock(_)
        | Command::StartLeaseLog
        | Command::IndexTtls(_) => None,
        Command::LastBackup(_) | Command::Lineage(_) => Some("a backup was made of it"),
        _ => Some("keys, leases or locks were written to it"),
    }
}

/// Returns whether a change only founds the cluster, or describes this node.
fn is_own_change(own: NodeId, change: &CatalogCommand) -> bool {
    match change {
        CatalogCommand::Found { .. }
        | CatalogCommand::FoundInFormat { .. }
        | CatalogCommand::FoundInZones { .. }
        | CatalogCommand::Reshard(_)
        | CatalogCommand::NoteTime { .. }
        | CatalogCommand::RepairTimes { .. }
        | CatalogCommand::Finalize { .. } => true,
        CatalogCommand::AddNode { node, .. }
        | CatalogCommand::SetAddress { node, .. }
        | CatalogCommand::Placement(PlacementCommand::DescribeNode { node, .. }) => *node == own,
        CatalogCommand::Authorized { command, .. } => is_own_change(own, command),
        _ => false,
    }
}

/// Passes the commands of a group from an index on to `visit`, until it breaks. `None` stands for an entry
/// that cannot be decoded.
fn find_in_log<T>(
    log: &Log,
    group: u64,
    from: u64,
    mut visit: impl FnMut(Option<&Command>) -> ControlFlow<T>,
) -> Result<Option<T>, StorageError> {
    let mut next = from;
    loop {
        let records = log.read(group, next, u64::MAX, APPLY_READ_BYTES_MAX)?;
        let Some(last) = records.last() else { return Ok(None) };
        next = last.index + 1;
        for record in &records {
            let command = match codec::decode_entry(&record.bytes).map(|entry| entry.payload) {
                Ok(EntryPayload::Blank | EntryPayload::Membership(_)) => continue,
                Ok(EntryPayload::Normal(payload)) => Command::decode(&payload.0).ok(),
                Err(_unknown) => None,
            };
            if let ControlFlow::Break(found) = visit(command.as_ref()) {
                return Ok(Some(found));
            }
        }
    }
}
