//! Restores of backups into namespaces, as the catalog stores them.
//!
//! ```text
//!   begin --> closed --> start --> filling --> finish: clients use the namespace
//!               '-- cancel, abort     '-- abort: what was written is deleted
//! ```
//!
//! A namespace with an unfinished restore cannot be found by its name. While it is closed, the node
//! that has begun the restore checks that it has no keys. Then the name gets a new id, so that a
//! node with an older catalog cannot reach the restored keys. The restore writes to that id through
//! an alias, which has the number of its run.
//!
//! Promises:
//!
//! * A namespace is filled from one source, by one run at a time. A later run takes over, and the
//!   alias of the earlier run ends with that.
//! * All namespaces of a run are opened by one change of the catalog, or none is.
//!
//! Relies on the caller of [`RestoreCommand::Start`] for the epoch fence and the check for keys.

mod changes;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, Layout, Mode, NamespaceEntry, NamespaceLimits};
use tetrarch_model::eventual::{DataType, Vector};
use tetrarch_model::{GroupId, NamespaceId, NodeId};

/// The first character of an alias. No name of a namespace has it.
const ALIAS_MARK: char = '~';

/// What the catalog knows of restores. Empty before format 3.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restores {
    /// The unfinished restores, by the name of their namespace. Each has an entry in the catalog.
    pub unfinished: BTreeMap<String, Restore>,
    /// The namespaces that are closed for the check for keys.
    closed: BTreeSet<NamespaceId>,
    /// The linearizable namespaces that were restored before format 5.
    linearizable: BTreeSet<NamespaceId>,
    /// For each group, an index at which it has all keys of these namespaces: the end of the last such restore.
    indexes: BTreeMap<GroupId, u64>,
    /// The eventual namespaces that were restored, and where their data was at that time.
    eventual: BTreeMap<NamespaceId, RestoredCopies>,
    /// The linearizable namespaces that were restored since. Part of format 5.
    #[serde(skip)]
    pub(super) finished: FinishedRuns,
}

/// Where finished runs have ended in the logs. The namespaces of a run share its indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FinishedRuns {
    runs: BTreeMap<NamespaceId, u64>,
    /// For each run and group, an index after the run's last write and before the first one of a client.
    indexes: BTreeMap<u64, BTreeMap<GroupId, u64>>,
}

/// The unfinished restore of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The run that may write: the epoch at which it began or took over.
    pub run: u64,
    /// Where the data comes from, and the settings that the namespace gets.
    pub target: RestoreTarget,
    /// Whether the namespace has its new id, and may have a part of the keys.
    pub is_filling: bool,
    /// The namespace that had the name before, without keys.
    pub before: Option<NamespaceEntry>,
    /// What is written.
    pub progress: RestoreProgress,
}

/// The data that a namespace is restored from. The cluster only compares and shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSource {
    /// The id of the cluster that the backup is of.
    pub cluster: Option<String>,
    /// The id of the backup.
    pub backup: String,
    /// The moment, in milliseconds since 1970.
    pub moment_ms: Option<u64>,
    /// The name of the namespace in the backup.
    pub namespace: String,
    /// The number of steps in which it is written.
    pub steps: u64,
}

/// A namespace to restore, with the settings that it has in the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreTarget {
    /// Where its data comes from.
    pub source: RestoreSource,
    /// Its mode.
    pub mode: Mode,
    /// How its keys are assigned to slots.
    pub layout: Layout,
    /// The longest keys and values that it accepts. Restored ones may be longer.
    pub limits: NamespaceLimits,
    /// Most bytes of keys and values together. The restored keys may have more.
    pub quota: Option<u64>,
    /// How long its changes can be watched, in milliseconds.
    pub history_ms: u64,
    /// Its data type, if it is eventual.
    pub data_type: Option<DataType>,
}

/// How far the restore of a namespace is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreProgress {
    /// The number of first steps that are complete.
    pub steps: u64,
    /// The keys that these steps have written.
    pub keys: u64,
    /// The later changes that these steps have written.
    pub changes: u64,
    /// Where the data of an eventual namespace is, once it is imported.
    pub copies: Option<RestoredCopies>,
}

/// The nodes that have the restored data of an eventual namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredCopies {
    /// The restored operations.
    pub vector: Vector,
    /// The nodes that have confirmed that they have all of them.
    pub nodes: BTreeSet<NodeId>,
}

/// A step of a restore. The catalog must have format 3. New variants go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreCommand {
    /// Begins a run, whose number is the epoch of the reply: closes the namespaces for clients,
    /// creates those that are missing, and takes over unfinished restores from the same source.
    Begin {
        /// The namespaces, by name.
        targets: BTreeMap<String, RestoreTarget>,
    },
    /// Lets a run write, since its closed namespaces have no keys.
    Start {
        /// The run.
        run: u64,
        /// The number of its namespaces.
        namespaces: u64,
        /// The revision above which the revisions of its new namespaces begin.
        floor: u64,
    },
    /// Undoes the beginning of a run that has not started.
    Cancel {
        /// The run.
        run: u64,
    },
    /// Records what a run has written.
    Advance {
        /// The run.
        run: u64,
        /// The progress, by the name of the namespace.
        progress: BTreeMap<String, RestoreProgress>,
    },
    /// Opens all namespaces of a run for clients.
    Finish {
        /// The run.
        run: u64,
        /// The number of its namespaces.
        namespaces: u64,
        /// For each group, an index at which it has all writes of the run.
        indexes: BTreeMap<GroupId, u64>,
    },
    /// Gives up the restore of a namespace: its name is as before the restore.
    Abort {
        /// The namespace, or its alias, which counts only while its run may write.
        name: String,
    },
    /// As [`Self::Start`], with short floors for some namespaces. Needs format 4.
    StartShort {
        /// The run.
        run: u64,
        /// The number of its namespaces.
        namespaces: u64,
        /// The floor of the others.
        floor: u64,
        /// The short floors, by the name of the namespace.
        short: BTreeMap<String, u64>,
    },
}

impl RestoreCommand {
    /// Returns the first format of the catalog in which the command may be proposed.
    pub(super) const fn min_format(&self) -> u64 {
        match self {
            Self::StartShort { .. } => 4,
            _ => 3,
        }
    }
}

/// Returns the name under which a run writes into a namespace.
pub fn restore_alias(run: u64, name: &str) -> String {
    format!("{ALIAS_MARK}{run}.{name}")
}

/// Returns the run and the namespace of an alias.
fn split_alias(alias: &str) -> Option<(u64, &str)> {
    let (run, name) = alias.strip_prefix(ALIAS_MARK)?.split_once('.')?;
    Some((run.parse().ok()?, name))
}

/// Returns whether a name has the form of [`restore_alias`].
pub fn is_restore_alias(name: &str) -> bool {
    name.starts_with(ALIAS_MARK)
}

impl Restores {
    /// Returns whether a finished restore has filled a namespace.
    pub fn has_filled(&self, id: NamespaceId) -> bool {
        self.indexes_of(id).is_some() || self.eventual.contains_key(&id)
    }

    /// Returns whether writes of clients may precede the [`Self::min_index`] of a namespace. Before format 5, each
    /// restore has raised it for all restored namespaces.
    pub fn has_inexact_end(&self, id: NamespaceId) -> bool {
        self.linearizable.contains(&id)
    }

    fn indexes_of(&self, id: NamespaceId) -> Option<&BTreeMap<GroupId, u64>> {
        match self.finished.runs.get(&id) {
            Some(run) => self.finished.indexes.get(run),
            None => self.has_inexact_end(id).then_some(&self.indexes),
        }
    }

    /// Returns whether a namespace is closed for the check that it has no keys.
    pub fn is_closed(&self, namespace: NamespaceId) -> bool {
        self.closed.contains(&namespace)
    }

    /// Returns the index that a replica of a group must have applied before it serves a read of a
    /// namespace. A replica that is further behind may have only a part of the restored keys.
    pub fn min_index(&self, namespace: NamespaceId, group: GroupId) -> u64 {
        self.indexes_of(namespace).and_then(|it| it.get(&group)).copied().unwrap_or(0)
    }

    /// Returns the operations that a node must have before it serves an eventual namespace; `None`
    /// if it is known to have them.
    pub fn awaited_vector(&self, namespace: NamespaceId, node: NodeId) -> Option<&Vector> {
        let copies = self.eventual.get(&namespace)?;
        (!copies.nodes.contains(&node)).then_some(&copies.vector)
    }

    /// Removes the restore of a namespace.
    pub(super) fn remove(&mut self, name: &str, id: NamespaceId) -> Option<Restore> {
        self.closed.remove(&id);
        self.unfinished.remove(name)
    }

    /// Forgets a namespace that is purged.
    pub(super) fn forget(&mut self, namespace: NamespaceId) {
        self.linearizable.remove(&namespace);
        self.eventual.remove(&namespace);
        let FinishedRuns { runs, indexes } = &mut self.finished;
        if let Some(run) = runs.remove(&namespace).filter(|run| !runs.values().any(|it| it == run))
        {
            indexes.remove(&run);
        }
    }

    /// Forgets what was written where, since a recovery may have lost some of it. An unfinished
    /// restore then writes everything again.
    pub(super) fn forget_progress(&mut self) {
        for restore in self.unfinished.values_mut() {
            restore.progress = RestoreProgress::default();
            // A process that still runs must not go on from its own position.
            restore.run = 0;
        }
        self.linearizable.clear();
        self.indexes.clear();
        self.eventual.clear();
        self.finished = FinishedRuns::default();
    }
}

impl Catalog {
    /// Returns the unfinished restore of the namespace with this name.
    pub fn restore_of(&self, name: &str) -> Option<&Restore> {
        self.restores.unfinished.get(name)
    }

    /// Returns the namespace that a name or an alias stands for while a restore is unfinished.
    pub(super) fn namespace_beside_restores(&self, name: &str) -> Option<&NamespaceEntry> {
        let Some((run, name)) = split_alias(name) else {
            return self.namespaces.get(name).filter(|_| self.restore_of(name).is_none());
        };
        let restore = self.restore_of(name)?;
        self.namespaces.get(name).filter(|_| restore.is_filling && run == restore.run)
    }

    /// Checks the invariants of restores that every change must keep.
    pub(super) fn check_restores(&self) -> Result<(), String> {
        let mut closed = BTreeSet::new();
        for (name, restore) in &self.restores.unfinished {
            let entry = self.namespaces.get(name).filter(|entry| entry.active_switch().is_none());
            let entry = entry.ok_or_else(|| format!("the restore of {name} has no namespace"))?;
            closed.extend((!restore.is_filling).then_some(entry.id));
        }
        if closed != self.restores.closed {
            return Err("the closed namespaces are not those of the restores".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
