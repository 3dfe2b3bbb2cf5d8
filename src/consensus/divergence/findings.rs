//! The divergences that this node knows of its replicas, and the file `divergence` that keeps them.
//!
//! Promises: a quarantine lasts as long as the data directory. A difference lasts until a later pass finds replicas
//! of all its remaining sets equal, or the replica here is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::pass::Difference;
use crate::membership::checked_file;
use crate::raft::groups::Groups;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::Env;
use tetrarch_storage::{Disk, StorageError};

const FILE: &str = "divergence";

/// How a replica has diverged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Divergence {
    /// The replicas had different rows at one index. They go on serving.
    Rows(Difference),
    /// The replica contradicts its leader. It is stopped, and keeps its files.
    Quarantined {
        /// That leader.
        leader: NodeId,
        /// The last index that the replica has applied.
        applied: u64,
    },
}

/// A divergence that a node knows of its replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// When it was found, in milliseconds since 1970.
    pub since_ms: u64,
    /// What was found.
    pub divergence: Divergence,
}

impl Finding {
    /// Returns whether the replica is stopped.
    pub const fn is_quarantine(&self) -> bool {
        matches!(self.divergence, Divergence::Quarantined { .. })
    }
}

/// The result of a pass, for the replicas that took part.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Verdict {
    /// These replicas had the same rows, in a pass that began at this index.
    Equal {
        index: u64,
        nodes: BTreeSet<NodeId>,
    },
    Different(Difference),
}

type ByGroup = BTreeMap<GroupId, Finding>;

/// The findings of this node.
#[derive(Debug)]
pub(crate) struct Findings {
    env: Env,
    disk: Arc<dyn Disk>,
    known: Mutex<ByGroup>,
    stored: Mutex<ByGroup>,
    /// Notified of each new finding.
    pub(super) recorded: Notify,
}

impl Findings {
    /// Reads the stored findings.
    pub(crate) fn open(disk: Arc<dyn Disk>, env: Env) -> Result<Self, io::Error> {
        let bytes = checked_file::read(&*disk, FILE)?;
        let found = bytes.map(|bytes| checked_file::decode(FILE, &bytes)).transpose();
        let found: ByGroup = found.map_err(io::Error::other)?.unwrap_or_default();
        let (known, stored) = (Mutex::new(found.clone()), Mutex::new(found));
        Ok(Self { env, disk, known, stored, recorded: Notify::new() })
    }

    /// Records a divergence, unless the replica is quarantined; returns whether it is the first of its group.
    pub(super) fn record(&self, group: GroupId, divergence: Divergence) -> bool {
        let mut known = self.known.lock();
        let before = known.get(&group);
        if before.is_some_and(Finding::is_quarantine) {
            return false;
        }
        let since_ms = before.map_or_else(|| self.env.clock.wall_ms(), |before| before.since_ms);
        let finding = Finding { since_ms, divergence };
        if before != Some(&finding) {
            self.recorded.notify_one();
        }
        known.insert(group, finding).is_none()
    }

    /// Forgets the difference in a group, if it is resolved; returns whether it was.
    pub(crate) fn resolve(
        &self,
        group: GroupId,
        is_resolved: impl Fn(&Difference) -> bool,
    ) -> bool {
        let mut known = self.known.lock();
        difference(&known, group).is_some_and(is_resolved) && known.remove(&group).is_some()
    }

    /// Returns whether the rows of two replicas are known to differ.
    pub(super) fn differ(&self, group: GroupId, one: NodeId, other: NodeId) -> bool {
        difference(&self.known.lock(), group).is_some_and(|difference| {
            let set_of = |node| difference.sets.iter().position(|set| set.contains(&node));
            set_of(one).zip(set_of(other)).is_some_and(|(one, other)| one != other)
        })
    }

    /// Writes the file if the findings have changed. Only one task may call this.
    pub(super) async fn store(&self) -> Result<(), StorageError> {
        let (known, disk) = (self.known.lock().clone(), Arc::clone(&self.disk));
        if known == *self.stored.lock() {
            return Ok(());
        }
        let write = move || match known.is_empty() {
            true => checked_file::remove(&*disk, FILE).map(|()| known),
            false => checked_file::write(&*disk, FILE, &known).map(|()| known),
        };
        let written = self.env.tasks.blocking(write).await?;
        *self.stored.lock() = written;
        Ok(())
    }
}

fn difference(known: &ByGroup, group: GroupId) -> Option<&Difference> {
    match &known.get(&group)?.divergence {
        Divergence::Rows(difference) => Some(difference),
        Divergence::Quarantined { .. } => None,
    }
}

impl Groups {
    /// Returns the divergences that this node knows of its replicas.
    pub fn findings(&self) -> BTreeMap<GroupId, Finding> {
        self.findings.known.lock().clone()
    }

    /// Returns whether the replica here must be neither opened nor deleted.
    pub fn is_quarantined(&self, group: GroupId) -> bool {
        self.findings.known.lock().get(&group).is_some_and(Finding::is_quarantine)
    }
}

/// Records the result of a pass, or that another replica is quarantined.
pub(crate) fn record_verdict(groups: &Groups, group: GroupId, verdict: Verdict) {
    match verdict {
        Verdict::Different(_) if groups.group(group).is_none() => {}
        Verdict::Different(difference) => {
            let Difference { index, sets } = difference.clone();
            if groups.findings.record(group, Divergence::Rows(difference)) {
                tracing::error!(%group, index, ?sets, "replicas have different rows; see `tetrarch cluster health`");
            }
        }
        Verdict::Equal { index, nodes } => {
            let Some(catalog) = groups.catalog().borrow().clone() else { return };
            let is_gone = |node: &NodeId| !catalog.assigns_replica(group, *node);
            let is_settled =
                |set: &BTreeSet<NodeId>| !set.is_disjoint(&nodes) || set.iter().all(is_gone);
            let is_resolved =
                |known: &Difference| index >= known.index && known.sets.iter().all(is_settled);
            if groups.findings.resolve(group, is_resolved) {
                tracing::info!(%group, "the replicas are equal again");
            }
        }
    }
}
