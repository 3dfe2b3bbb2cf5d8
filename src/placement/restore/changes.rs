//! Applies the commands of restores to the catalog.
//!
//! Promises: a rejected command changes nothing. Relies on `namespaces` to check the settings.

use std::collections::BTreeMap;

use super::{Restore, RestoreCommand, RestoreProgress, RestoreTarget};
use crate::NamespaceLimits;
use crate::catalog::{Catalog, Mode, NamespaceEntry, wide};
use crate::change::{CatalogRejection, Change, refuse};
use crate::command::RejectionCode;
use crate::legacy::LegacyFeature;
use crate::limits::{NAMESPACE_IDS_MAX, RESTORE_SOURCE_BYTES_MAX};
use crate::namespaces::{NamespaceSettings, check_limits, check_name};
use crate::topology::Topology;
use tetrarch_model::{GroupId, NamespaceId};

type Changed = Result<Change, CatalogRejection>;

impl RestoreTarget {
    /// Returns whether both have the same data in the same kind of namespace.
    fn has_data_of(&self, other: &Self) -> bool {
        let kind = |target: &Self| (target.mode, target.layout, target.data_type);
        self.source == other.source && kind(self) == kind(other)
    }

    fn settings(&self) -> NamespaceSettings {
        let Self { mode, layout, limits, quota, history_ms, data_type, .. } = *self;
        let topology = Topology::Mesh;
        NamespaceSettings { mode, layout, limits, quota, history_ms, data_type, topology }
    }

    /// Returns the namespace while it is filled: it accepts every key, and all nodes get it at once.
    fn unlimited_entry(&self, id: NamespaceId, epoch: u64) -> NamespaceEntry {
        NamespaceEntry {
            id,
            mode: self.mode,
            layout: self.layout,
            limits: NamespaceLimits::widest(self.layout),
            quota: None,
            history_ms: self.history_ms,
            epoch,
            recorded_since: 0,
            data_type: self.data_type,
            topology: Topology::Mesh,
            switch: None,
        }
    }
}

impl Catalog {
    pub(crate) fn apply_to_restores(&mut self, command: &RestoreCommand) -> Changed {
        match command {
            RestoreCommand::Begin { targets } => self.begin_restore(targets),
            RestoreCommand::Start { run, namespaces, floor } => {
                self.start_restore(*run, *namespaces, *floor, &BTreeMap::new())
            }
            RestoreCommand::StartShort { run, namespaces, floor, short } => {
                self.start_restore(*run, *namespaces, *floor, short)
            }
            RestoreCommand::Cancel { run } => {
                let names = self.names_of(*run, |restore| !restore.is_filling);
                for name in &names {
                    self.undo_restore(name);
                }
                Ok(if names.is_empty() { Change::None } else { Change::Made })
            }
            RestoreCommand::Advance { run, progress } => self.advance_restore(*run, progress),
            RestoreCommand::Finish { run, namespaces, indexes } => {
                self.finish_restore(*run, *namespaces, indexes)
            }
            RestoreCommand::Abort { name } => {
                let (run, name) = super::split_alias(name)
                    .map_or((None, &**name), |(run, name)| (Some(run), name));
                if self
                    .restore_of(name)
                    .is_none_or(|restore| run.is_some_and(|run| run != restore.run))
                {
                    let of_run = if run.is_some() { " of this run" } else { "" };
                    let reason = format!(
                        "the namespace has no unfinished restore{of_run}; nothing was deleted"
                    );
                    return refuse(RejectionCode::UnknownName, reason);
                }
                self.check_space_for_ids(1)?;
                self.undo_restore(name);
                Ok(Change::Made)
            }
        }
    }

    /// Refuses a change of a namespace that is being restored.
    pub(crate) fn check_not_restoring(&self, name: &str) -> Result<(), CatalogRejection> {
        match self.restore_of(name) {
            Some(_) => refuse(RejectionCode::Restoring, format!("{name} is being restored")),
            None => Ok(()),
        }
    }

    fn begin_restore(&mut self, targets: &BTreeMap<String, RestoreTarget>) -> Changed {
        if targets.is_empty() {
            return refuse(RejectionCode::Invalid, "a restore needs at least one namespace");
        }
        for (name, target) in targets {
            self.check_target(name, target)?;
        }
        let missing = targets.keys().filter(|name| !self.namespaces.contains_key(*name)).count();
        let max = self.namespaces_max();
        if self.entries().count() + missing > max {
            let reason =
                format!("a cluster has at most {max} namespaces; delete some, or restore fewer");
            return refuse(RejectionCode::TooManyNamespaces, reason);
        }
        self.check_space_for_ids(targets.len())?;
        let homes = targets.iter().filter(|(_, target)| target.layout.is_home());
        let new_homes = homes.filter(|(name, target)| !self.continues_restore(name, target));
        self.check_space_for_homes(new_homes.count())?;
        let run = self.epoch + 1;
        for (name, target) in targets {
            if self.continues_restore(name, target)
                && let Some(known) = self.restores.unfinished.get_mut(name)
            {
                // A newer moment of the backup may have other limits.
                (known.run, known.target) = (run, target.clone());
                continue;
            }
            // An earlier run that has not started has written nothing.
            self.undo_restore(name);
            let before = self.namespaces.get(name).cloned();
            let id = match &before {
                Some(entry) => entry.id,
                None => {
                    self.next_namespace = self.next_namespace_id(target.layout);
                    self.replace_entry(name, |id| target.unlimited_entry(id, run))
                }
            };
            let (target, progress) = (target.clone(), RestoreProgress::default());
            let restore = Restore { run, target, is_filling: false, before, progress };
            self.restores.unfinished.insert(name.clone(), restore);
            self.restores.closed.insert(id);
        }
        Ok(Change::Made)
    }

    /// Returns whether a new run keeps the namespace of an earlier one. It also keeps a home that is still empty: there
    /// may be no free slot for another.
    fn continues_restore(&self, name: &str, target: &RestoreTarget) -> bool {
        let Some(known) = self.restore_of(name) else { return false };
        let is_same_home = target.layout.is_home()
            && known.target.layout == target.layout
            && known.target.history_ms == target.history_ms;
        known.is_filling || is_same_home
    }

    fn check_target(&self, name: &str, target: &RestoreTarget) -> Result<(), CatalogRejection> {
        check_name(name)?;
        self.check_name_is_released(name)?;
        check_name(&target.source.namespace)?;
        check_limits(target.limits, target.layout)?;
        self.check_history(target.history_ms)?;
        self.check_mode_settings(&target.settings())?;
        let is_id = |id: &String| {
            (1..=RESTORE_SOURCE_BYTES_MAX).contains(&id.len())
                && id.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if !is_id(&target.source.backup) || !target.source.cluster.iter().all(is_id) {
            let reason = format!(
                "the id of a backup or cluster has 1 to {RESTORE_SOURCE_BYTES_MAX} visible ASCII \
                 characters"
            );
            return refuse(RejectionCode::Invalid, reason);
        }
        if self.namespaces.get(name).is_some_and(|entry| entry.active_switch().is_some()) {
            let reason = format!("namespace {name} is being switched; cancel that first");
            return refuse(RejectionCode::Switching, reason);
        }
        let existing = match self.restore_of(name) {
            Some(known) => known.before.as_ref(),
            None => self.namespaces.get(name),
        };
        if existing.is_some_and(|entry| entry.layout.is_home() || target.layout.is_home()) {
            let reason = format!(
                "namespace {name} exists, and a restore replaces neither a home nor another namespace by a home: \
                 delete {name} first, or restore under another name"
            );
            return refuse(RejectionCode::Invalid, reason);
        }
        match self.restore_of(name) {
            Some(known) if known.is_filling && !known.target.has_data_of(target) => refuse(
                RejectionCode::OtherRestore,
                format!(
                    "namespace {name} has an unfinished restore of other data, from the backup {}: \
                     continue that one, or give it up with `tetrarch ns abort-restore {name}`",
                    known.target.source.backup
                ),
            ),
            _ => Ok(()),
        }
    }

    fn check_space_for_ids(&self, count: usize) -> Result<(), CatalogRejection> {
        if self.namespace_ids_in_use() + count <= NAMESPACE_IDS_MAX {
            return Ok(());
        }
        let reason = "the rows of too many deleted namespaces are still being removed; try later";
        refuse(RejectionCode::TooManyNamespaces, reason)
    }

    fn start_restore(
        &mut self,
        run: u64,
        namespaces: u64,
        floor: u64,
        short: &BTreeMap<String, u64>,
    ) -> Changed {
        self.all_names_of(run, namespaces)?;
        let closed = self.names_of(run, |restore| !restore.is_filling);
        self.check_space_for_ids(
            self.names_of(run, |r| !r.is_filling && r.before.is_some()).len(),
        )?;
        let epoch = self.epoch + 1;
        for name in &closed {
            let Some(mut id) = self.namespaces.get(name).map(|entry| entry.id) else { continue };
            let Some(restore) = self.restores.remove(name, id) else { continue };
            if restore.before.is_some() {
                id = self.replace_entry(name, |id| restore.target.unlimited_entry(id, epoch));
            }
            match short.get(name).filter(|_| restore.target.layout.is_unpartitioned_etcd()) {
                Some(short) => self.set_short_floor(id, *short),
                None => self.set_floor(id, floor),
            }
            self.begin_generation(id);
            self.restores.unfinished.insert(name.clone(), Restore { is_filling: true, ..restore });
        }
        Ok(if closed.is_empty() { Change::None } else { Change::Made })
    }

    fn advance_restore(&mut self, run: u64, all: &BTreeMap<String, RestoreProgress>) -> Changed {
        for (name, progress) in all {
            let restore = self.restore_of(name).filter(|one| one.run == run && one.is_filling);
            let Some(Restore { target, .. }) = restore else { return superseded() };
            let is_imported =
                target.mode == Mode::Eventual && progress.steps == target.source.steps;
            if progress.steps > target.source.steps || progress.copies.is_some() != is_imported {
                let reason = format!("the progress does not fit the restore of {name}");
                return refuse(RejectionCode::Invalid, reason);
            }
        }
        let mut change = Change::None;
        for (name, progress) in all {
            let restore = self.restores.unfinished.get_mut(name);
            if let Some(restore) = restore.filter(|one| one.progress.steps < progress.steps) {
                restore.progress = progress.clone();
                change = Change::Made;
            }
        }
        Ok(change)
    }

    fn finish_restore(
        &mut self,
        run: u64,
        namespaces: u64,
        indexes: &BTreeMap<GroupId, u64>,
    ) -> Changed {
        let names = self.all_names_of(run, namespaces)?;
        let is_partial =
            |one: &Restore| !one.is_filling || one.progress.steps < one.target.source.steps;
        if let Some(name) = self.names_of(run, is_partial).first() {
            let reason = format!("the restore of {name} is not complete; continue it");
            return refuse(RejectionCode::Invalid, reason);
        }
        let keeps_own_indexes = self.had(LegacyFeature::VersionDetails);
        for name in names {
            let Some(entry) = self.namespaces.get(&name).cloned() else { continue };
            let Some(restore) = self.restores.remove(&name, entry.id) else { continue };
            let RestoreTarget { limits, quota, mode, .. } = restore.target;
            let before = restore.before.filter(|before| before.mode == mode);
            let topology = before.map_or(Topology::Mesh, |before| self.usable(before.topology));
            if let Some(copies) = restore.progress.copies {
                self.restores.eventual.insert(entry.id, copies);
            } else if mode == Mode::Linearizable && keeps_own_indexes {
                self.restores.finished.runs.insert(entry.id, run);
                self.restores.finished.indexes.entry(run).or_insert_with(|| indexes.clone());
            } else if mode == Mode::Linearizable {
                self.restores.linearizable.insert(entry.id);
            }
            self.begin_history(&entry);
            let epoch = self.epoch + 1;
            self.namespaces
                .insert(name, NamespaceEntry { limits, quota, topology, epoch, ..entry });
        }
        for (group, index) in indexes.iter().filter(|_| !keeps_own_indexes) {
            let known = self.restores.indexes.entry(*group).or_default();
            *known = (*known).max(*index);
        }
        Ok(Change::Made)
    }

    /// Gives a name the state that it had before its restore began, if it has one.
    fn undo_restore(&mut self, name: &str) {
        let Some(id) = self.namespaces.get(name).map(|entry| entry.id) else { return };
        let Some(restore) = self.restores.remove(name, id) else { return };
        let epoch = self.epoch + 1;
        match restore.before {
            None => {
                self.namespaces.remove(name);
                self.deleted_namespaces.insert(id, epoch);
            }
            Some(before) if restore.is_filling => {
                let topology = self.usable(before.topology.clone());
                let (recorded_since, switch) = (0, None);
                let new = self.replace_entry(name, |id| NamespaceEntry {
                    id,
                    epoch,
                    topology,
                    recorded_since,
                    switch,
                    ..before
                });
                if let Some(entry) = self.namespaces.get(name).cloned() {
                    self.begin_history(&entry);
                }
                // The clients of the namespace may know revisions from before an earlier restore.
                self.inherit_floor(id, new);
                if let Some(floor) =
                    self.floors.get_mut(&new).filter(|_| !before.layout.is_unpartitioned_etcd())
                {
                    floor.lengthen();
                }
            }
            Some(_) => {}
        }
    }

    /// Gives a name an entry with a new id, and deletes the one that it had. Returns the id.
    fn replace_entry(
        &mut self,
        name: &str,
        entry: impl FnOnce(NamespaceId) -> NamespaceEntry,
    ) -> NamespaceId {
        let id = self.next_namespace;
        self.next_namespace = NamespaceId(id.0 + 1);
        if let Some(old) = self.namespaces.insert(name.to_owned(), entry(id)) {
            self.deleted_namespaces.insert(old.id, self.epoch + 1);
        }
        id
    }

    /// Returns a topology of an earlier time, or a mesh if its nodes are gone.
    fn usable(&self, topology: Topology) -> Topology {
        if topology.check(&self.nodes).is_ok() { topology } else { Topology::Mesh }
    }

    fn names_of(&self, run: u64, is_wanted: impl Fn(&Restore) -> bool) -> Vec<String> {
        let all = self.restores.unfinished.iter();
        let wanted = all.filter(|(_, restore)| restore.run == run && is_wanted(restore));
        wanted.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the namespaces of a run, unless it has lost one.
    fn all_names_of(&self, run: u64, count: u64) -> Result<Vec<String>, CatalogRejection> {
        let names = self.names_of(run, |_| true);
        if names.is_empty() || wide(names.len()) != count { superseded() } else { Ok(names) }
    }
}

fn superseded<T>() -> Result<T, CatalogRejection> {
    let reason = "another process has taken the restore over, or it was given up or finished";
    refuse(RejectionCode::RestoreSuperseded, reason)
}
