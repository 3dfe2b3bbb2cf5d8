//! Creates, moves and drops homes, the namespaces with a group of their own in one zone. Also refuses the changes of
//! the cluster that would leave a home too few nodes.
//!
//! Promises: a rejected command changes nothing. A namespace gets its home and its group in the change that assigns
//! its id, so no node knows the one without the other.

use std::collections::{BTreeMap, BTreeSet};

use super::{Home, HomeChange};
use crate::catalog::{Catalog, GroupEntry, wide};
use crate::change::{CatalogRejection, Change, refuse};
use crate::command::{CatalogCommand, RejectionCode};
use crate::joining::check_zone;
use crate::limits::READ_ZONES_MAX;
use crate::namespaces::{check_epoch, unknown};
use crate::resharding::policy::spread;
use crate::restore::RestoreCommand;
use crate::waits::listed;
use tetrarch_model::zone::{is_in_zone, region};
use tetrarch_model::{GroupId, NamespaceId, NodeId, Slot, SlotRange};
use tetrarch_runtime::CollectBTree;

/// Why a namespace with the layout of a home is not created. Backup tools from before homes get this too.
pub(crate) const NO_ZONE: &str = "the layouts home and home-etcd need a home: name its zone with `home` or --home, \
    and restore such a namespace with the `tetrarch` of the cluster's release";

type Checked = Result<(), CatalogRejection>;

impl CatalogCommand {
    /// Returns whether the command is valid only inside [`CatalogCommand::WithHomes`].
    pub(crate) fn needs_home(&self) -> bool {
        match self {
            Self::CreateNamespace { layout, .. } => layout.is_home(),
            Self::Restore(RestoreCommand::Begin { targets }) => {
                targets.values().any(|target| target.layout.is_home())
            }
            _ => false,
        }
    }
}

impl Catalog {
    /// Applies a command on namespaces, and then sets their homes.
    pub(crate) fn apply_with_homes(
        &mut self,
        homes: &BTreeMap<String, HomeChange>,
        unreachable: &BTreeSet<NodeId>,
        command: &CatalogCommand,
    ) -> Result<Change, CatalogRejection> {
        let mut next = self.clone();
        let mut change = match command {
            CatalogCommand::CreateNamespace { .. } | CatalogCommand::ChangeNamespace { .. } => {
                next.apply_to_namespaces(command)?
            }
            CatalogCommand::Restore(begin @ RestoreCommand::Begin { .. }) => {
                next.apply_to_restores(begin)?
            }
            _ => return refuse(RejectionCode::Invalid, "this command cannot set a home"),
        };
        for (name, wanted) in homes {
            if next.set_home(name, wanted, unreachable)? == Change::Made {
                self.check_may_change_home(name, command)?;
                change = Change::Made;
            }
        }
        if next.namespace_without_home().is_some() {
            return refuse(RejectionCode::Invalid, NO_ZONE);
        }
        *self = next;
        Ok(change)
    }

    /// Refuses a creation that would move an existing home, and a change whose condition fails.
    fn check_may_change_home(&self, name: &str, command: &CatalogCommand) -> Checked {
        let Some(entry) = self.namespaces.get(name) else { return Ok(()) };
        match command {
            CatalogCommand::CreateNamespace { .. } => refuse(
                RejectionCode::NamespaceExists,
                format!("there is a namespace {name} with another home; move that one instead"),
            ),
            CatalogCommand::ChangeNamespace { if_epoch, .. } => check_epoch(name, entry, *if_epoch),
            _ => Ok(()),
        }
    }

    fn set_home(
        &mut self,
        name: &str,
        wanted: &HomeChange,
        unreachable: &BTreeSet<NodeId>,
    ) -> Result<Change, CatalogRejection> {
        let Some(entry) = self.namespaces.get(name) else { return unknown(name) };
        if !entry.layout.is_home() {
            let reason = format!(
                "namespace {name} has no home, and only a new namespace can get one: restore a backup of it with \
                 `tetrarch backup restore --ns {name}=NEW --home ZONE`"
            );
            return refuse(RejectionCode::Invalid, reason);
        }
        let namespace = entry.id;
        let before = self.home_of(namespace).cloned();
        let known_zone = before.as_ref().map(|home| &home.zone);
        let Some(zone) = wanted.zone.as_ref().or(known_zone).cloned() else {
            return refuse(RejectionCode::Invalid, NO_ZONE);
        };
        if Some(&zone) != known_zone {
            self.check_zone_of_home(&zone)?;
        }
        let known_read_zones = before.as_ref().map(|home| &home.read_zones);
        let read_zones = wanted.read_zones.as_ref().or(known_read_zones);
        let read_zones = read_zones.cloned().unwrap_or_default();
        check_read_zones(&read_zones)?;
        let slot = Slot::of_home(namespace.0);
        let group = match &before {
            Some(home) => home.group,
            None => self.add_group(slot, &zone, unreachable),
        };
        let home = Home { namespace, name: name.to_owned(), group, zone, read_zones };
        if before.as_ref() == Some(&home) {
            return Ok(Change::None);
        }
        self.homes.insert(slot, home);
        if let Some(entry) = self.namespaces.get_mut(name) {
            entry.epoch = self.epoch + 1;
        }
        Ok(Change::Made)
    }

    /// Refuses a zone that cannot hold all voters of a group.
    fn check_zone_of_home(&self, zone: &str) -> Checked {
        check_named_zone(zone)?;
        let nodes = wide(self.staying_voters_in(zone).len());
        if nodes >= self.replicas {
            return Ok(());
        }
        let voters = self.staying_voters().into_iter();
        let regions = voters.map(|node| region(self.zone(node)));
        let regions: BTreeSet<&str> = regions.filter(|region| !region.is_empty()).collect_btree();
        refuse(
            RejectionCode::TooFewNodes,
            format!(
                "a home needs {} voting nodes in its zone, one for each copy, and zone {zone} has {nodes}: start \
                 nodes with `--zone {zone}`, or choose another zone (the nodes are in {})",
                self.replicas,
                listed("region", regions)
            ),
        )
    }

    /// Adds a group for one slot, on the nodes of a zone that have the fewest replicas.
    fn add_group(&mut self, slot: Slot, zone: &str, unreachable: &BTreeSet<NodeId>) -> GroupId {
        let copies = usize::try_from(self.replicas).unwrap_or(usize::MAX);
        let mut nodes: Vec<NodeId> = self.staying_voters_in(zone).into_iter().collect();
        nodes
            .sort_by_cached_key(|node| (unreachable.contains(node), self.groups_on(*node).count()));
        let reachable = nodes.iter().filter(|node| !unreachable.contains(node)).count();
        nodes.truncate(reachable.max(copies));
        let first = *nodes.first().expect("the zone has a node for each copy");
        let replicas = spread(self, &nodes, first, copies);
        let rank = |node: &NodeId| {
            (unreachable.contains(node), self.is_drained(*node), self.homes_led_by(*node))
        };
        let preferred = replicas.iter().copied().min_by_key(rank).unwrap_or(first);
        let ranges = vec![SlotRange { first: slot, last: slot }];
        self.use_group_ids(1);
        let group = self.highest_group();
        let entry = GroupEntry { founders: replicas.clone(), replicas, preferred, ranges };
        self.groups.insert(group, entry);
        group
    }

    fn homes_led_by(&self, node: NodeId) -> usize {
        let groups = self.homes.values().filter_map(|home| self.groups.get(&home.group));
        groups.filter(|entry| entry.preferred == node).count()
    }

    /// Removes the home of a purged namespace with its group, if it has one.
    pub(crate) fn drop_home(&mut self, namespace: NamespaceId) {
        let Some(group) = self.home_of(namespace).map(|home| home.group) else { return };
        self.homes.remove(&Slot::of_home(namespace.0));
        self.groups.remove(&group);
        self.forget_dropped_groups();
    }

    /// Refuses to give a name to a new namespace while a deleted home may still serve it in a region that is cut off.
    pub(crate) fn check_name_is_released(&self, name: &str) -> Checked {
        if self.is_name_released(name) {
            return Ok(());
        }
        let reason = format!(
            "namespace {name} was deleted a moment ago, and its home has not confirmed that yet: send a new request"
        );
        refuse(RejectionCode::HomeNotDropped, reason)
    }

    /// Refuses new homes for which there are no slots.
    pub(crate) fn check_space_for_homes(&self, count: usize) -> Checked {
        let max = Slot::HOMES;
        if self.homes.len() + count <= usize::from(max) {
            return Ok(());
        }
        let reason = format!(
            "a cluster has at most {max} homes, those included whose groups are still being removed, which takes \
             a few seconds; delete one, or put keys under a prefix of their own"
        );
        refuse(RejectionCode::TooManyNamespaces, reason)
    }

    /// Refuses the departure of a node that a home cannot replace within its zone.
    pub(crate) fn check_homes_do_without(&self, node: NodeId) -> Checked {
        for Home { name, group, zone, .. } in self.live_homes() {
            let votes = self.groups.get(group).is_some_and(|entry| entry.replicas.contains(&node));
            let may_be_needed = is_in_zone(self.zone(node), zone) && !self.is_reader(node);
            let mut others = self.staying_voters_in(zone);
            others.remove(&node);
            if (votes || may_be_needed) && wide(others.len()) < self.replicas {
                let reason = format!(
                    "without node {node}, zone {zone} has too few nodes for the {} copies of namespace {name}, whose \
                     home it is: add a node there first, or move the home with `tetrarch ns set {name} --home ZONE`; \
                     if the zone is lost for good, delete the namespace first",
                    self.replicas
                );
                return refuse(RejectionCode::TooFewNodes, reason);
            }
        }
        Ok(())
    }

    /// Refuses more copies than the zone of a home has nodes.
    pub(crate) fn check_homes_have_nodes_for(&self, replicas: u64) -> Checked {
        for Home { name, zone, .. } in self.live_homes() {
            let nodes = wide(self.staying_voters_in(zone).len());
            if replicas > self.replicas && nodes < replicas {
                let reason = format!(
                    "{replicas} copies need as many voting nodes in zone {zone}, the home of namespace {name}, which \
                     has {nodes}: add nodes there first"
                );
                return refuse(RejectionCode::TooFewNodes, reason);
            }
        }
        Ok(())
    }
}

fn check_named_zone(zone: &str) -> Checked {
    if zone.is_empty() {
        let reason = "the name of a zone is empty: use one that `tetrarch cluster status` shows";
        return refuse(RejectionCode::Invalid, reason);
    }
    check_zone(zone)
}

fn check_read_zones(zones: &BTreeSet<String>) -> Checked {
    if zones.len() > READ_ZONES_MAX {
        let reason = format!("a home has at most {READ_ZONES_MAX} read zones: name wider ones");
        return refuse(RejectionCode::Invalid, reason);
    }
    zones.iter().try_for_each(|zone| check_named_zone(zone))
}
