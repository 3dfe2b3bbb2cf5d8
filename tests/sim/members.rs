//! Records how the catalog changes the members and their replicas during a run.
//!
//! Why it exists: the newest catalog may be on a node that is stopped, while another node is already
//! told that it was removed.
//!
//! Promises: what was seen once stays recorded. Relies on: `observer`, which shows it each new catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use tetrarch::model::GroupId;
use tetrarch::placement::{Catalog, NodeState, ReplicaChange};

/// The number of changes in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Nodes that have joined.
    pub joined: u64,
    /// Nodes that were removed.
    pub removed: u64,
    /// Planned changes of replicas.
    pub planned: u64,
    /// Commands of the operator that were accepted while a member was dead.
    pub commands_beside_dead: u64,
    /// Times that the cluster came to rest with work that needs a dead node.
    pub waits: u64,
}

impl AddAssign for Changes {
    fn add_assign(&mut self, other: Self) {
        self.joined += other.joined;
        self.removed += other.removed;
        self.planned += other.planned;
        self.commands_beside_dead += other.commands_beside_dead;
        self.waits += other.waits;
    }
}

impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { joined, removed, planned, commands_beside_dead, waits } = self;
        write!(
            f,
            "{joined} nodes joined, {removed} removed, {planned} changes of replicas, \
             {commands_beside_dead} commands beside a dead node, {waits} waits for one"
        )
    }
}

/// What the catalogs have shown so far.
#[derive(Debug, Default)]
pub struct Members {
    epoch: u64,
    founders: usize,
    known: usize,
    removed: BTreeSet<u64>,
    /// By node: groups that it had to give up at some time.
    given_up: BTreeMap<u64, BTreeSet<u64>>,
    /// Groups that a resharding or the deletion of a home has ended.
    dropped: BTreeSet<u64>,
    changes: BTreeMap<GroupId, ReplicaChange>,
    /// The changes of replicas that were planned.
    pub planned: Vec<(GroupId, ReplicaChange)>,
    /// See [`Changes::commands_beside_dead`].
    pub commands_beside_dead: u64,
    /// See [`Changes::waits`].
    pub waits: u64,
}

impl Members {
    /// Records a catalog, unless it is older than the last one.
    pub fn observe(&mut self, catalog: &Catalog) {
        if catalog.epoch <= self.epoch {
            return;
        }
        if self.epoch == 0 {
            self.founders = catalog.nodes.len();
        }
        self.epoch = catalog.epoch;
        self.known = catalog.nodes.len();
        for (node, entry) in &catalog.nodes {
            if entry.state == NodeState::Removed {
                self.removed.insert(node.0);
            }
            let is_elsewhere = |group: &GroupId| !catalog.assigns_replica(*group, *node);
            let elsewhere = catalog.placed().map(|(group, _)| group).filter(is_elsewhere);
            self.given_up.entry(node.0).or_default().extend(elsewhere.map(|group| group.0));
        }
        let dropped =
            (1..=catalog.resharding.highest_group).filter(|it| catalog.is_dropped(GroupId(*it)));
        self.dropped.extend(dropped);
        let now = catalog.placement.as_ref().map(|placement| placement.changes.clone());
        let now = now.unwrap_or_default();
        let is_new = |group: &GroupId, change: &ReplicaChange| {
            !change.is_cancelled && self.changes.get(group) != Some(change)
        };
        let new = now.iter().filter(|(group, change)| is_new(group, change));
        self.planned.extend(new.map(|(group, change)| (*group, *change)));
        self.changes = now;
    }

    /// Returns whether a node was removed.
    pub fn is_removed(&self, node: u64) -> bool {
        self.removed.contains(&node)
    }

    /// Returns the groups that a node had to give up at some time.
    pub fn given_up(&self, node: u64) -> BTreeSet<u64> {
        self.given_up.get(&node).into_iter().flatten().chain(&self.dropped).copied().collect()
    }

    /// Returns whether a resharding or the deletion of a home has ended a group.
    pub fn is_dropped(&self, group: u64) -> bool {
        self.dropped.contains(&group)
    }

    /// Returns the number of changes.
    pub fn changes(&self) -> Changes {
        Changes {
            joined: (self.known - self.founders) as u64,
            removed: self.removed.len() as u64,
            planned: self.planned.len() as u64,
            commands_beside_dead: self.commands_beside_dead,
            waits: self.waits,
        }
    }
}
