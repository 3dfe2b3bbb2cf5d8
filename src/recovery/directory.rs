//! Opens the data directory of a stopped node, and notes what of it is damaged.
//!
//! Promises: nothing in the directory is changed. Damaged files are listed, and the rest stays
//! readable. The log replaces a damaged checkpoint if it can; else the readable blocks are used.
//! A directory that a running node uses is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;

use super::RecoveryError;
use super::readable::{Readable, readable};
use super::salvage::ranges::KeyRange;
use super::salvage::{Context, GroupRows};
use tetrarch_consensus::membership::identity::Identity;
use tetrarch_consensus::membership::rollback_detector::has_noted_a_fork;
use tetrarch_eventual::{OfflineShard, member_in, short_incarnation, storage_group_id};
use tetrarch_model::eventual::Member;
use tetrarch_model::{CATALOG_KEY, GroupId, NodeId};
use tetrarch_placement::{Catalog, Mode, NamespaceEntry};
use tetrarch_runtime::limits::EVENTUAL_GROUP_BASE;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{CollectBTree, DirectoryLock, Env, causes};
use tetrarch_storage::checkpoint::{ExaminedCheckpoint, examine};
use tetrarch_storage::disk::OfflineDisk;
use tetrarch_storage::log::OfflineLog;
use tetrarch_storage::state::{StateMetrics, StateOptions};
use tetrarch_storage::{Disk, State, StorageError};

const LOG: &str = "log";

/// A part of a directory that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Damage {
    /// The group whose replica is damaged; `None` if it may be any.
    pub group: Option<u64>,
    /// What is wrong, with the file and the offset if they are known.
    pub reason: String,
}

/// The data directory of a stopped node.
#[derive(Debug)]
pub struct NodeDirectory {
    pub(super) root: PathBuf,
    pub(super) identity: Option<Identity>,
    pub(super) log: OfflineLog,
    pub(super) checkpoints: Vec<ExaminedCheckpoint>,
    /// What is used of the checkpoints, by group.
    readable: BTreeMap<u64, Readable>,
    pub(super) damage: Vec<Damage>,
    env: Env,
    /// Held while another process must not start a node here.
    lock: Option<DirectoryLock>,
}

impl NodeDirectory {
    /// Opens a directory, and reads and checks all of its files. Until the value is dropped no node can
    /// start there.
    ///
    /// # Errors
    ///
    /// When the directory is in use, cannot be read at all, or does not belong to a node.
    pub fn open_locked(root: &Path, env: &Env) -> Result<Self, RecoveryError> {
        let lock = lock(root)?;
        Self::read(root, env, lock)
    }

    /// Opens a directory like [`NodeDirectory::open_locked`], but keeps no node from starting there.
    ///
    /// # Errors
    ///
    /// When the directory is in use, cannot be read at all, or does not belong to a node.
    pub fn open(root: &Path, env: &Env) -> Result<Self, RecoveryError> {
        drop(lock(root)?);
        Self::read(root, env, None)
    }

    /// Checks that no node has been started in the directory since it was opened.
    ///
    /// # Errors
    ///
    /// When one has: what was read may be a mixture of two states.
    pub fn check_unused(&self) -> Result<(), RecoveryError> {
        if self.lock.is_none() { lock(&self.root).map(drop) } else { Ok(()) }
    }

    /// Returns whether another node has worked with a copy of this directory, while this one went its own way.
    pub(super) fn is_fork_of(&self, other: &Self) -> bool {
        let disk = OfflineDisk::new(&self.root, BTreeSet::new(), None);
        self.identity
            .as_ref()
            .is_some_and(|own| has_noted_a_fork(&other.log, own.node, &disk, self.log.lsn()))
    }

    fn read(root: &Path, env: &Env, lock: Option<DirectoryLock>) -> Result<Self, RecoveryError> {
        let disk: Arc<dyn Disk> = Arc::new(OfflineDisk::new(root, BTreeSet::new(), None));
        let mut damage = Vec::new();
        let identity = Identity::read(&*disk).unwrap_or_else(|error| {
            damage.push(Damage { group: None, reason: causes(&error) });
            None
        });
        if identity.is_none() && damage.is_empty() {
            if !disk.exists(Path::new(LOG)).unwrap_or(true) {
                return Err(RecoveryError::NotANode(root.to_owned()));
            }
            damage
                .push(Damage { group: None, reason: "the file `identity` is missing".to_owned() });
        }
        let log = OfflineLog::open(&disk, Path::new(LOG))?;
        let was_member =
            identity.as_ref().is_none_or(|identity| identity.bootstrap_record.is_some());
        if was_member && log.groups().is_empty() {
            let reason = "log: there are no entries, although the node was part of a cluster";
            damage.push(Damage { group: None, reason: reason.to_owned() });
        }
        for found in log.damage() {
            let reason =
                format!("{}; everything that was written after it is left out", causes(found));
            damage.push(Damage { group: None, reason });
        }
        let checkpoints = examine(&disk)?;
        for checkpoint in &checkpoints {
            if let Some(found) = &checkpoint.damage {
                let group = Some(checkpoint.group);
                damage.push(Damage { group, reason: causes(found) });
            }
        }
        let of_groups = checkpoints.chunk_by(|one, other| one.group == other.group);
        let found = of_groups.map(|files| readable(&*disk, &log, files));
        let readable = found.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect_btree();
        let (root, env) = (root.to_owned(), env.clone());
        Ok(Self { root, identity, log, checkpoints, readable, damage, env, lock })
    }

    /// Returns the ranges of rows that the checkpoint of a group or a shard lacks.
    pub(super) fn lost(&self, group: u64) -> &[KeyRange] {
        self.readable.get(&group).map_or(&[], |found| &found.lost)
    }

    pub(super) fn context<'a>(&self, catalog: Option<&'a Catalog>) -> Context<'a> {
        Context { catalog, wall_ms: self.env.clock.wall_ms() }
    }

    /// Opens the state of all groups as the checkpoints have it. New checkpoints go to `new`.
    pub(super) fn state(&self, new: Option<Arc<dyn Disk>>) -> Result<State, StorageError> {
        let hidden = self.readable.values().flat_map(|found| found.hidden.clone()).collect_btree();
        let mut disk = OfflineDisk::new(&self.root, hidden, new);
        for (path, file) in self.readable.values().flat_map(|found| &found.replaced) {
            disk.replace(path, Arc::clone(file));
        }
        let metrics = StateMetrics::new(&Metrics::default());
        let options = StateOptions { copies_checkpoints: true, ..StateOptions::default() };
        // Without a directory for the working index, no thread is started and nothing is written.
        let state =
            State::open(Arc::new(disk), None, options, &self.env, metrics, &|_progress| {})?;
        for (group, found) in &self.readable {
            found.remove_outdated(GroupRows { state: &state, group: GroupId(*group) })?;
        }
        Ok(state)
    }

    /// Returns the node's id, if the directory has it.
    pub fn node(&self) -> Option<NodeId> {
        self.identity.as_ref().map(|identity| identity.node)
    }

    /// Returns what cannot be read.
    pub fn damage(&self) -> &[Damage] {
        &self.damage
    }

    /// Returns the groups of linearizable namespaces that have a replica here.
    pub(super) fn groups(&self) -> BTreeSet<GroupId> {
        let checkpoints = self.checkpoints.iter().map(|checkpoint| checkpoint.group);
        // A vote alone is what a removed replica leaves.
        let logged = self.log.groups().into_iter().filter(|group| {
            let state = self.log.state(*group);
            state.last_index.is_some() || state.purged.is_some()
        });
        let linearizable = |group: &u64| *group < EVENTUAL_GROUP_BASE;
        checkpoints.chain(logged).filter(linearizable).map(GroupId).collect_btree()
    }

    /// Returns the catalog as this directory has it, with all entries of its log.
    pub(super) fn catalog(&self) -> Result<Option<Catalog>, RecoveryError> {
        let state = self.state(None)?;
        self.apply_log(&state, GroupId::SYSTEM, self.context(None))?;
        stored_catalog(&state)
    }

    /// Returns the shard of an eventual namespace, with all entries of its log. `state` has the
    /// checkpoints of this directory.
    pub(super) fn shard(
        &self,
        state: &State,
        catalog: &Catalog,
        name: &str,
        entry: &NamespaceEntry,
    ) -> Result<OfflineShard, RecoveryError> {
        self.shard_with_lost(state, catalog, name, entry).map(|(shard, _lost)| shard)
    }

    /// Returns the name of this directory in an eventual namespace.
    pub(super) fn member(&self, catalog: &Catalog, entry: &NamespaceEntry) -> Member {
        let member =
            self.identity.as_ref().map_or(Member { node: 0, short_incarnation: 0 }, |identity| {
                Member {
                    node: identity.node.0,
                    short_incarnation: short_incarnation(identity.incarnation),
                }
            });
        member_in(catalog, entry.id, member)
    }

    /// Returns the shard like [`NodeDirectory::shard`], and the ranges of cells that it lacks.
    pub(super) fn shard_with_lost(
        &self,
        state: &State,
        catalog: &Catalog,
        name: &str,
        entry: &NamespaceEntry,
    ) -> Result<(OfflineShard, Vec<KeyRange>), RecoveryError> {
        let data_type = entry.data_type.filter(|_| entry.mode == Mode::Eventual);
        let data_type =
            data_type.ok_or_else(|| RecoveryError::UnknownNamespace(name.to_owned()))?;
        let member = self.member(catalog, entry);
        let opened = match self.lost(storage_group_id(entry.id)) {
            [] => OfflineShard::open(state, &self.log, entry.id, data_type, member)
                .map(|shard| (shard, Vec::new())),
            lost => OfflineShard::open_damaged(state, &self.log, entry.id, data_type, member, lost),
        };
        opened.map_err(|source| RecoveryError::Shard { namespace: name.to_owned(), source })
    }
}

/// Returns the catalog in the rows of group 0.
pub(super) fn stored_catalog(state: &State) -> Result<Option<Catalog>, RecoveryError> {
    let stored = state.get(GroupId::SYSTEM.0, CATALOG_KEY)?.value;
    let catalog = stored.map(|bytes| Catalog::decode(&bytes)).transpose();
    catalog.map_err(|error| RecoveryError::Catalog(error.to_string()))
}

pub(super) fn lock(root: &Path) -> Result<Option<DirectoryLock>, RecoveryError> {
    DirectoryLock::take_unchanged(root).map_err(|source| match source.kind() {
        ErrorKind::ResourceBusy => RecoveryError::InUse(root.to_owned()),
        _ => RecoveryError::Directory { path: root.to_owned(), source },
    })
}

/// Returns the names of all namespaces by their ids.
pub(super) fn names(catalog: Option<&Catalog>) -> BTreeMap<u64, String> {
    let entries = catalog.into_iter().flat_map(|catalog| &catalog.namespaces);
    entries.map(|(name, entry)| (entry.id.0, name.clone())).collect_btree()
}
