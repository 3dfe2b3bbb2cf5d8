//! Finds the group of a request, and the next node to try. Pure.
//!
//! Promises: a round tries every node at most once, the likeliest first and suspected ones last. Relies on
//! the catalog only; an outdated catalog leads to a node that rejects the request, never to a wrong effect.

use std::sync::Arc;

use crate::ErrorCode;
use crate::access::table::AccessTable;
use crate::error::{ErrorKind, ServiceError};
use crate::session::SessionOrigin;
use tetrarch_model::{GroupId, LeaseId, NodeId, Slot};
use tetrarch_placement::{Catalog, GroupEntry, Mode, NamespaceEntry, SlotTable};

/// The destination of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The group that owns a slot.
    Slot(Slot),
    /// The system group.
    System,
    /// A group by its id.
    Group(GroupId),
}

/// A catalog with an index from slots to groups.
#[derive(Debug)]
pub struct RoutingTable {
    /// The catalog that it was built from.
    pub catalog: Arc<Catalog>,
    pub(crate) access: AccessTable,
    pub(crate) session_origin: SessionOrigin,
    table: SlotTable,
}

impl RoutingTable {
    /// Creates the table of a catalog. It shares with an earlier table what has not changed.
    pub(crate) fn of(catalog: Arc<Catalog>, earlier: Option<&Self>) -> Self {
        let earlier = earlier.map(|routes| (&routes.catalog.access, &routes.access));
        let access = AccessTable::of(&catalog.access, earlier);
        let session_origin = SessionOrigin::of(&catalog);
        Self { table: SlotTable::of(&catalog), access, session_origin, catalog }
    }

    /// Returns the group of a target, with its entry.
    pub fn group_entry(&self, target: Target) -> Option<(GroupId, &GroupEntry)> {
        let group = match target {
            Target::Slot(slot) => self.table.group_of(slot)?,
            Target::System => GroupId::SYSTEM,
            Target::Group(group) => group,
        };
        self.catalog.groups.get(&group).map(|entry| (group, entry))
    }

    /// Returns the group of a slot.
    pub fn group(&self, slot: Slot) -> Option<GroupId> {
        self.table.group_of(slot)
    }

    /// Returns the group that the ETags of a slot name.
    pub(crate) fn tag_group(&self, slot: Slot) -> Option<GroupId> {
        match self.catalog.resharding.founding_groups {
            0 => self.group(slot),
            _ if slot.is_home() => self.group(slot),
            groups => Some(tetrarch_placement::resharding::founding_group(groups, slot)),
        }
    }

    /// Returns whether a namespace exists and has a home.
    pub(crate) fn is_home(&self, name: &str) -> bool {
        self.catalog.namespace(name).is_some_and(|entry| entry.layout.is_home())
    }

    /// Returns the slot of a lease. The leases of a home end with its namespace.
    pub(crate) fn lease_slot(&self, id: LeaseId) -> Result<Slot, ServiceError> {
        let home = self.catalog.homes.get(&id.slot());
        if id.is_of_home() && home.is_none_or(|home| self.catalog.is_deleted_home(home)) {
            return Err(ErrorKind::NoLease { id }.into());
        }
        Ok(id.slot())
    }

    /// Returns a linearizable namespace that accepts writes: an error while its mode is being
    /// switched.
    pub fn writable(&self, name: &str) -> Result<&NamespaceEntry, ServiceError> {
        let entry = self.namespace(name)?;
        if entry.active_switch().is_some() {
            return Err(ErrorKind::Switching.into());
        }
        if entry.layout.is_etcd() {
            let reason = format!(
                "namespace {name:?} has the layout {}, and takes writes only through etcd's API: use a listener of \
                 `serve --etcd-listen`",
                entry.layout.name()
            );
            return Err(ErrorKind::ModeUnsupported { reason }.into());
        }
        Ok(entry)
    }

    /// Returns a linearizable namespace.
    pub fn namespace(&self, name: &str) -> Result<&NamespaceEntry, ServiceError> {
        let entry =
            self.catalog.namespace(name).ok_or_else(|| missing_namespace(&self.catalog, name))?;
        match entry.mode {
            Mode::Linearizable => Ok(entry),
            Mode::Eventual => Err(eventual(name).into()),
        }
    }
}

/// Returns the error for a name that does not stand for a namespace in this catalog.
pub fn missing_namespace(catalog: &Catalog, name: &str) -> ServiceError {
    match catalog.restore_of(name) {
        Some(_) => restoring(name).into(),
        None => ErrorKind::NamespaceNotFound { name: name.to_owned() }.into(),
    }
}

/// Returns the error for a request to a namespace that is being restored.
pub(crate) fn restoring(name: &str) -> ErrorKind {
    let reason = format!(
        "namespace {name:?} is being restored from a backup; retry the request when that is done"
    );
    ErrorKind::Rejected { code: ErrorCode::Restoring, reason }
}

/// Returns the error for a request that an eventual namespace does not support.
pub(crate) fn eventual(name: &str) -> ErrorKind {
    let reason = format!(
        "namespace {name:?} is eventual, and its nodes do not coordinate requests: transactions, \
         locks, leases, history, rollbacks and linearizable reads need a linearizable one"
    );
    ErrorKind::ModeUnsupported { reason }
}

/// Returns the nodes to ask for a group, each once: those in `first`, the preferred leader, which is least likely to
/// lag, and the other replicas.
pub fn likeliest_first(
    first: [Option<NodeId>; 2],
    entry: &GroupEntry,
) -> impl Iterator<Item = NodeId> + Clone {
    let all =
        first.into_iter().flatten().chain([entry.preferred]).chain(entry.replicas.iter().copied());
    let numbered = all.clone().enumerate();
    numbered.filter_map(move |(at, node)| all.clone().take(at).all(|it| it != node).then_some(node))
}

/// One pass over the nodes that may execute a request.
#[derive(Debug, Default)]
pub(crate) struct ReplicaRotation {
    hint: Option<NodeId>,
    tried: Vec<NodeId>,
}

impl ReplicaRotation {
    /// Returns the likeliest node that was not tried in this round: the leader that the last
    /// rejection named, the leader that this node knows, the preferred leader, then any other
    /// replica. Suspected nodes come after all others.
    pub(crate) fn next(
        &self,
        known: Option<NodeId>,
        entry: &GroupEntry,
        is_suspected: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let mut untried =
            likeliest_first([self.hint, known], entry).filter(|node| !self.tried.contains(node));
        untried.clone().find(|node| !is_suspected(*node)).or_else(|| untried.next())
    }

    /// Returns the leader that the last rejection named.
    pub(crate) const fn hint(&self) -> Option<NodeId> {
        self.hint
    }

    /// Returns the nodes that were tried in this round.
    pub(crate) fn tried(&self) -> &[NodeId] {
        &self.tried
    }

    /// Records that the node rejected the request, with the leader that it named, if any.
    pub(crate) fn record_rejection(&mut self, node: NodeId, hint: Option<NodeId>) {
        self.tried.push(node);
        self.hint = hint.or(self.hint);
    }

    /// Returns whether no node was tried yet.
    pub(crate) fn is_fresh(&self) -> bool {
        self.tried.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(replicas: &[u64], preferred: u64) -> GroupEntry {
        let replicas: Vec<_> = replicas.iter().copied().map(NodeId).collect();
        GroupEntry {
            founders: replicas.clone(),
            replicas,
            preferred: NodeId(preferred),
            ranges: vec![],
        }
    }

    fn order(mut rotation: ReplicaRotation, known: Option<u64>, entry: &GroupEntry) -> Vec<u64> {
        let mut order = Vec::new();
        while let Some(node) = rotation.next(known.map(NodeId), entry, |node| node == NodeId(7)) {
            order.push(node.0);
            rotation.record_rejection(node, None);
        }
        order
    }

    #[test]
    fn rotation_tries_leader_then_preferred_then_rest() {
        let entry = entry(&[1, 2, 3], 2);
        assert_eq!(order(ReplicaRotation::default(), Some(3), &entry), [3, 2, 1]);
        assert_eq!(order(ReplicaRotation::default(), None, &entry), [2, 1, 3]);
    }

    #[test]
    fn rotation_tries_a_suspected_node_last() {
        assert_eq!(order(ReplicaRotation::default(), Some(7), &entry(&[7, 2, 3], 7)), [2, 3, 7]);
    }

    #[test]
    fn rotation_follows_hints_without_repeats() {
        let entry = entry(&[1, 2, 3], 2);
        let mut rotation = ReplicaRotation::default();
        rotation.record_rejection(NodeId(2), Some(NodeId(9)));
        assert_eq!(rotation.next(Some(NodeId(1)), &entry, |_| false), Some(NodeId(9)));
        rotation.record_rejection(NodeId(9), Some(NodeId(2)));
        assert_eq!(
            rotation.next(Some(NodeId(1)), &entry, |_| false),
            Some(NodeId(1)),
            "node 2 was tried before"
        );
    }
}
