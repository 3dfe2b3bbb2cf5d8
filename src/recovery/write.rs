//! Writes the directory of the new cluster.
//!
//! Promises: until everything is durable, the directory has an identity that every node refuses. So an
//! interrupted recovery is never taken for a whole one, and the next one starts over. Relies on: `plan`.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::RecoveryError;
use super::numbers::NewStart;
use super::plan::{LogOrigin, RecoveryPlan, highest_floor};
use super::protection::last_protection;
use super::resharding::refill;
use super::salvage::GroupRows;
use super::shards::{Merged, merge};
use tetrarch_consensus::membership::identity::{BootstrapRecord, FoundingMember, Identity};
use tetrarch_consensus::membership::protection::Protection;
use tetrarch_consensus::raft::offline::{self, EntryId};
use tetrarch_eventual::{LogStart, begin_log, storage_group_id};
use tetrarch_model::floor::IndexOffset;
use tetrarch_model::recovery::first_index_after;
use tetrarch_model::{
    CATALOG_KEY, CodecError, Effect, GroupId, GroupTotals, NamespaceId, NamespaceUsage, rows,
};
use tetrarch_placement::{Mode, slot_of};
use tetrarch_runtime::DirectoryLock;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_storage::disk::RealDisk;
use tetrarch_storage::log::{Log, LogMetrics, LogOptions, end_mark_path};
use tetrarch_storage::{Disk, State, StorageError};

/// The reason in the identity of an incomplete directory.
const INCOMPLETE: &str =
    "it is an incomplete recovery; run `tetrarch recover` again with the same --data-dir";

/// The parts of a directory that a recovery makes.
const PARTS: [&str; 2] = ["log", "checkpoints"];

/// Files that a recovery or a node may have left before it wrote anything.
const EMPTY: [&str; 3] = ["LOCK", "identity.new", "lost+found"];

/// Checks that a directory does not exist, is empty, or has only an interrupted recovery.
pub(super) fn check_empty(root: &Path) -> Result<(), RecoveryError> {
    let opened = |source| RecoveryError::Directory { path: root.to_owned(), source };
    let mut names = match std::fs::read_dir(root) {
        Ok(names) => names,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(opened(error)),
    };
    let is_other = |name: &std::ffi::OsStr| EMPTY.iter().all(|known| name != *known);
    if !names.any(|name| name.map_or(true, |name| is_other(&name.file_name()))) {
        return Identity::check_temporary_file(root).map_err(opened);
    }
    let disk = RealDisk::new(root).map_err(opened)?;
    match Identity::read(&disk) {
        Ok(Some(Identity { rejection: Some(reason), .. })) if reason == INCOMPLETE => Ok(()),
        _ => Err(RecoveryError::NotEmpty(root.to_owned())),
    }
}

impl RecoveryPlan {
    /// Writes the new directory. Blocks until it is durable.
    ///
    /// # Errors
    ///
    /// When a file cannot be read or written. The new directory is incomplete then, and the same call may
    /// be repeated.
    pub fn write(&self) -> Result<(), RecoveryError> {
        let root = &self.data_dir;
        let opened = |source| RecoveryError::Directory { path: root.clone(), source };
        let failed = |source| RecoveryError::Write { path: root.clone(), source };
        let _lock = DirectoryLock::take(root).map_err(opened)?;
        // Checked again: this process has not locked the directory before.
        check_empty(root)?;
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(root).map_err(opened)?);
        let mut identity = Identity {
            node: self.only.node,
            incarnation: self.only.incarnation,
            bootstrap_record: None,
            rejection: Some(INCOMPLETE.to_owned()),
        };
        identity.save(&*disk).map_err(failed)?;
        remove_parts(root).map_err(opened)?;
        self.protection().map_err(failed)?.save(&*disk).map_err(failed)?;
        self.write_groups(&disk)?;
        let shards = self.write_shards(&disk)?;
        self.write_log(&disk, &shards).map_err(failed)?;
        identity.bootstrap_record = Some(BootstrapRecord {
            cluster: self.catalog.cluster,
            members: vec![FoundingMember {
                node: self.only.node,
                address: self.only.address.clone(),
                incarnation: self.only.incarnation,
            }],
            groups: self.catalog.data_groups(),
            // As for a node that joins a cluster, which has its groups already.
            replicas: 0,
        });
        identity.rejection = None;
        if let Some(parent) = root.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            let parent = RealDisk::new(parent).map_err(opened)?;
            parent.sync_dir(Path::new("")).map_err(opened)?;
        }
        identity.save(&*disk).map_err(failed)
    }

    /// Returns the protection of the new node: it needs TLS if one of the old nodes did.
    fn protection(&self) -> Result<Protection, StorageError> {
        for directory in &self.directories {
            if last_protection(&directory.root)? == Some(Protection::Tls) {
                return Ok(Protection::Tls);
            }
        }
        Ok(Protection::Plain)
    }

    fn first_entry(&self) -> EntryId {
        let LogOrigin { term, recoveries } = self.origin;
        EntryId { term, leader: self.only.node, index: first_index_after(recoveries) }
    }

    /// Writes a checkpoint of each group.
    fn write_groups(&self, disk: &Arc<dyn Disk>) -> Result<(), RecoveryError> {
        let failed = |source| RecoveryError::Write { path: self.data_dir.clone(), source };
        let states = self.open_states(disk)?;
        let opened: Vec<_> = self.directories.iter().zip(&states).collect();
        let Some((first, first_state)) = opened.first() else { return Ok(()) };
        let mut built = std::collections::BTreeMap::new();
        for (group, source) in &self.sources {
            let state = if let Some((range, parents)) = self.refills.get(group) {
                first_state.drop_group(group.0)?;
                // Above all indexes of the parents, and below those of the new cluster.
                let base = self.first_entry().index - tetrarch_model::reshard::BASE_DISTANCE;
                for (parent, source) in parents {
                    let state = match built.get(parent) {
                        Some(state) => *state,
                        None => source.build(&opened, *parent, first.context(Some(&self.old)))?.0,
                    };
                    let child = GroupRows { state: first_state, group: *group };
                    refill(&self.old, GroupRows { state, group: *parent }, child, *range, base)?;
                    built.entry(*parent).or_insert(state);
                }
                first_state
            } else if let Some(source) = source {
                source.build(&opened, *group, first.context(Some(&self.old)))?.0
            } else {
                // A lost group begins without rows, also where some of them are readable.
                first_state.drop_group(group.0)?;
                first_state
            };
            super::etcd::finish_deletions(GroupRows { state, group: *group })?;
            let effects = self.effects(state, *group)?;
            offline::start_over(state, *group, self.first_entry(), effects).map_err(failed)?;
            // The keys that transactions write get the numbers of the new cluster.
            let rows = GroupRows { state, group: *group };
            let settled = self.transactions.settle(&self.old, rows, self.first_entry().index)?;
            for Effect { key, value, .. } in settled {
                rows.put(&key, value)?;
            }
            state.checkpoint(group.0).map_err(failed)?;
        }
        Ok(())
    }

    /// Opens the state of each directory. New checkpoints go to `disk`.
    fn open_states(&self, disk: &Arc<dyn Disk>) -> Result<Vec<State>, StorageError> {
        self.directories.iter().map(|directory| directory.state(Some(Arc::clone(disk)))).collect()
    }

    /// Returns the changes of a group's rows: the new catalog, and revisions that nobody has seen.
    fn effects(&self, state: &State, group: GroupId) -> Result<Vec<Effect>, StorageError> {
        let start = NewStart { index: self.first_entry().index, wall_ms: self.env.clock.wall_ms() };
        let damaged = |error: CodecError| StorageError::Index { reason: error.to_string() };
        let floor = highest_floor(&self.catalog);
        let mut effects = Vec::new();
        if group == GroupId::SYSTEM {
            let key = Bytes::from_static(CATALOG_KEY);
            effects.push(Effect::plain(key, Some(self.catalog.encode())));
        }
        // A parent of a resharding serves again: its leader claims the slots that the catalog gives it.
        if state.get(group.0, rows::SEAL_KEY)?.value.is_some() {
            let removed = [rows::SEAL_KEY, rows::OWNED_KEY];
            effects.extend(removed.map(|key| Effect::plain(Bytes::from_static(key), None)));
        }
        let read = state.get(group.0, rows::OFFSET_KEY)?;
        let stored = read.value.as_ref().map(IndexOffset::decode).transpose().map_err(damaged)?;
        let offset = start.offset(stored, read.index, floor);
        effects.push(Effect::plain(Bytes::from_static(rows::OFFSET_KEY), Some(offset.encode())));
        let row = state.get(group.0, rows::TOTALS_KEY)?.value;
        let totals = row.as_ref().map(GroupTotals::decode).transpose().map_err(damaged)?;
        let mut totals = totals.unwrap_or_default();
        totals.own_newest = start.newest_key_lease(totals.own_newest, floor);
        effects.push(Effect::plain(Bytes::from_static(rows::TOTALS_KEY), Some(totals.encode())));
        for entry in self.catalog.namespaces.values() {
            let slot = slot_of(entry.id, entry.layout, b"");
            if !entry.layout.is_ordered()
                || entry.mode != Mode::Linearizable
                || self.catalog.group_of(slot) != Some(group)
            {
                continue;
            }
            let key = rows::usage_key(entry.id);
            let stored = state.get(group.0, &key)?.value;
            let usage = stored.map(|row| NamespaceUsage::decode(&row)).transpose();
            let mut usage = usage.map_err(damaged)?.unwrap_or_default();
            usage.counter = start.counter(usage.counter, floor);
            effects.push(Effect::plain(key, Some(usage.encode())));
        }
        effects.extend(super::etcd::jumps(GroupRows { state, group }, start, &self.catalog)?);
        Ok(effects)
    }

    /// Writes a checkpoint of each eventual namespace, merged from all directories.
    fn write_shards(
        &self,
        disk: &Arc<dyn Disk>,
    ) -> Result<Vec<(NamespaceId, LogStart)>, RecoveryError> {
        let failed = |source| RecoveryError::Write { path: self.data_dir.clone(), source };
        let states = self.open_states(disk)?;
        let opened: Vec<_> = self.directories.iter().zip(&states).collect();
        let mut written = Vec::new();
        let namespaces = self.catalog.namespaces.iter().filter(|(_, e)| e.mode == Mode::Eventual);
        for (name, entry) in namespaces {
            let group = storage_group_id(entry.id);
            let broken = |source| RecoveryError::Shard { namespace: name.clone(), source };
            let Some(Merged { state, shard, .. }) = merge(&opened, &self.old, name, entry)? else {
                continue;
            };
            let start = shard.start_over(self.first_entry().index).map_err(broken)?;
            state.checkpoint(group).map_err(failed)?;
            written.push((entry.id, start));
        }
        Ok(written)
    }

    /// Writes a log that begins behind the checkpoints.
    fn write_log(
        &self,
        disk: &Arc<dyn Disk>,
        shards: &[(NamespaceId, LogStart)],
    ) -> Result<(), StorageError> {
        let options = LogOptions { inline: true, ..LogOptions::default() };
        let metrics = LogMetrics::new(&Metrics::default());
        let log = Log::open(Arc::clone(disk), "log".into(), options, &self.env, metrics)?;
        for group in self.sources.keys() {
            offline::begin_log(&log, *group, self.first_entry());
        }
        for (namespace, start) in shards {
            begin_log(&log, *namespace, start);
        }
        log.drive();
        log.poisoned().map_or(Ok(()), |reason| Err(StorageError::Poisoned { reason }))
    }
}

/// Removes what an interrupted recovery has written.
#[allow(
    clippy::disallowed_methods,
    reason = "the identity says that the directory has nothing but an interrupted recovery"
)]
fn remove_parts(root: &Path) -> std::io::Result<()> {
    let directories = PARTS.map(|part| std::fs::remove_dir_all(root.join(part)));
    let end_mark = std::fs::remove_file(root.join(end_mark_path(Path::new("log"))));
    for removed in directories.into_iter().chain([end_mark]) {
        match removed {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
