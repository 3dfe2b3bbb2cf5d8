//! Divides a transaction among the groups of its keys, and joins their results. Pure.

use std::collections::BTreeMap;

use tetrarch_model::transaction::{TxnId, TxnPart};
use tetrarch_model::{GroupId, KeyReply, NamespaceId, Slot};
use tetrarch_placement::{NamespaceEntry, slot_of};

use crate::error::{ErrorKind, ServiceError};
use crate::request::{KeyStep, TxnRequest};
use crate::resharding::TagGroups;
use crate::routing::route::RoutingTable;
use crate::{Coordinator, check_key, no_catalog};

/// The tests and steps of a transaction whose keys belong to one group.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) group: GroupId,
    /// The lowest slot of its keys.
    pub(crate) slot: Slot,
    pub(crate) request: TxnRequest,
    /// The position of each step in the whole branch, for `then` and for `else`.
    pub(crate) positions: [Vec<u8>; 2],
    tags: TagGroups,
}

impl Part {
    /// Returns the part as its group takes it, unless the namespace or the group is another one by now.
    pub(super) fn for_group(
        &self,
        coordinator: &Coordinator,
        routes: &RoutingTable,
        (name, namespace): (&str, NamespaceId),
        id: TxnId,
    ) -> Result<TxnPart, ServiceError> {
        if routes.writable(name)?.id != namespace {
            let reason = "the namespace was replaced during the transaction".to_owned();
            return Err(ErrorKind::Unavailable { reason }.into());
        }
        // A child does not know which transactions its parents have aborted.
        if routes.group(self.slot) != Some(self.group) {
            return Err(ErrorKind::Resharded.into());
        }
        let txn = coordinator.txn_of(routes, name, &self.request)?;
        Ok(TxnPart { id, coordinator: coordinator.node, txn, positions: self.positions.clone() })
    }

    /// Returns the positions of the steps of a branch.
    pub(super) fn positions(&self, succeeded: bool) -> impl Iterator<Item = usize> {
        let [then, or_else] = &self.positions;
        if succeeded { then } else { or_else }.iter().copied().map(usize::from)
    }

    /// Returns the position of each step of a branch, with the group that its ETag names.
    pub(super) fn tag_groups(&self, succeeded: bool) -> impl Iterator<Item = (usize, GroupId)> {
        let steps = if succeeded { &self.request.then } else { &self.request.or_else };
        self.positions(succeeded)
            .zip(steps.iter().map(|step| self.tags.of_key(&step.key, self.group)))
    }
}

/// Returns the parts of a transaction in the order of their slots. The first one is the primary. Transactions wait
/// for groups in the reverse order, so they cannot wait for each other in a cycle.
pub(crate) fn parts(
    routes: &RoutingTable,
    entry: &NamespaceEntry,
    request: &TxnRequest,
) -> Result<Vec<Part>, ServiceError> {
    let mut parts: BTreeMap<GroupId, Part> = BTreeMap::new();
    for comparison in &request.compare {
        part_of(&mut parts, routes, entry, &comparison.key)?
            .request
            .compare
            .push(comparison.clone());
    }
    for (succeeded, steps) in [(true, &request.then), (false, &request.or_else)] {
        for (position, step) in (0..=u8::MAX).zip(steps) {
            let Part { request, positions: [then, or_else], .. } =
                part_of(&mut parts, routes, entry, &step.key)?;
            let (steps, positions): (&mut Vec<KeyStep>, _) =
                if succeeded { (&mut request.then, then) } else { (&mut request.or_else, or_else) };
            steps.push(step.clone());
            positions.push(position);
        }
    }
    let mut parts: Vec<Part> = parts.into_values().collect();
    parts.sort_unstable_by_key(|part| part.slot);
    Ok(parts)
}

const _: () = assert!(crate::limits::TXN_OPS_MAX <= 256, "a position has one byte");

fn part_of<'a>(
    parts: &'a mut BTreeMap<GroupId, Part>,
    routes: &RoutingTable,
    entry: &NamespaceEntry,
    key: &[u8],
) -> Result<&'a mut Part, ServiceError> {
    check_key(key, entry.limits)?;
    let slot = slot_of(entry.id, entry.layout, key);
    let group = routes.group(slot).ok_or_else(no_catalog)?;
    let new = || Part {
        group,
        slot,
        request: TxnRequest::default(),
        positions: Default::default(),
        tags: TagGroups::of(&routes.catalog, entry),
    };
    let part = parts.entry(group).or_insert_with(new);
    part.slot = part.slot.min(slot);
    Ok(part)
}

/// Returns the results of all parts in the order of the branch, and the group in the ETag of each; `None` if a
/// part does not have one result for each step.
pub(super) fn joined<'a>(
    succeeded: bool,
    results: impl Iterator<Item = (&'a Part, Vec<KeyReply>)>,
) -> Option<(Vec<KeyReply>, Vec<GroupId>)> {
    let mut all = BTreeMap::new();
    for (part, results) in results {
        if results.len() != part.positions(succeeded).count() {
            return None;
        }
        all.extend(
            part.tag_groups(succeeded).zip(results).map(|((at, group), one)| (at, (one, group))),
        );
    }
    Some(all.into_values().unzip())
}
