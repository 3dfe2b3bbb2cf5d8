//! The switch of a namespace to the other mode: the job as the catalog stores it.
//!
//! ```text
//!   freezing --> copying --> sealing --> done: the name refers to the new namespace, the old one is deleted
//!      '------------'-----------'------> stopped: the old one continues, the copied rows are deleted
//! ```
//!
//! Mode and type of a namespace never change. So a switch creates a hidden namespace with the other
//! mode, copies the rows while writes are rejected, and then assigns the name to it. The catalog
//! stores all that must survive a crash of the node that drives the switch; the next driver copies
//! the rows again.
//!
//! Promises:
//!
//! * A namespace has at most one job at a time.
//! * A step is accepted once, only for its own job, and only in the phase before it: a driver that
//!   is late or was replaced changes nothing.
//! * Until a job is done it can be stopped, and the namespace is what it was.
//! * The namespace keeps its limits and its quota. The catalog remembers the settings that only the old mode has, for
//!   the switch back.
//! * No id is assigned twice, so an abandoned copy cannot appear in a later one.
//!
//! Relies on `namespaces` to check the settings, and on the driver to ensure the condition of each
//! step before proposing it.

use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, Layout, Mode, NamespaceEntry};
use super::change::{CatalogRejection, Change, refuse};
use super::command::RejectionCode;
use super::feature::Feature;
use super::namespaces::{NamespaceSettings, unknown};
use super::topology::Topology;
use crate::limits::{HISTORY_MS_DEFAULT, NAMESPACES_MAX, SWITCH_REASON_BYTES_MAX};
use tetrarch_model::NamespaceId;
use tetrarch_model::eventual::DataType;
use tetrarch_runtime::planted::{self, Bug};

/// A mode switch of a namespace, identified by the epoch at which it began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModeSwitch {
    /// The epoch at which it began. Since then the namespace accepts no writes.
    pub job: u64,
    /// The present phase.
    pub phase: ModeSwitchPhase,
    /// The epoch at which this phase began.
    pub epoch: u64,
    /// The namespace before the switch.
    pub from: NamespaceId,
    /// The new namespace. Once the switch is done, this is the entry as it was then, without later
    /// changes.
    pub to: Box<NamespaceEntry>,
    /// What to do with keys that have siblings.
    pub siblings: Siblings,
    /// When it began, in milliseconds since 1970, by the clock of the node that requested it.
    pub began_ms: u64,
    /// The number of copied keys, once all are copied. Until then, how often the hidden namespace was replaced.
    pub keys: u64,
}

/// The phase of a mode switch. New phases go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ModeSwitchPhase {
    /// Writes are rejected, and the driver waits for nodes that may still accept some.
    Freezing,
    /// Rows are copied. Reads return the state at the freeze.
    Copying,
    /// All rows are copied. The old namespace is closed for reads before the name changes over.
    Sealing,
    /// The name refers to the new namespace.
    Done,
    /// The switch was stopped: the namespace is what it was, and accepts writes.
    Stopped {
        /// The reason.
        reason: String,
    },
}

/// What to do with keys that have siblings: concurrent values that no client has merged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Siblings {
    /// Stop the switch.
    #[default]
    Refuse,
    /// Keep the latest value.
    Latest,
}

/// The requested mode and settings of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModeSwitchTarget {
    /// The new mode; it must differ from the present one.
    pub mode: Mode,
    /// How its keys are assigned to slots, if it becomes linearizable.
    pub layout: Layout,
    /// How long its changes can be watched, in milliseconds, if it becomes linearizable.
    pub history_ms: u64,
    /// Its data type, if it becomes eventual.
    pub data_type: Option<DataType>,
    /// The links between its replicas, if it becomes eventual.
    pub topology: Topology,
    /// What to do with keys that have siblings.
    pub siblings: Siblings,
    /// The wall clock of the requesting node, in milliseconds since 1970.
    pub began_ms: u64,
}

/// The settings of a namespace that only one mode has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModeSettings {
    /// The mode.
    pub mode: Mode,
    /// See [`NamespaceEntry::layout`].
    pub layout: Layout,
    /// See [`NamespaceEntry::history_ms`].
    pub history_ms: u64,
    /// See [`NamespaceEntry::data_type`].
    pub data_type: Option<DataType>,
    /// See [`NamespaceEntry::topology`].
    pub topology: Topology,
}

impl ModeSettings {
    /// Returns the default settings of a mode. There is no default type.
    pub const fn default_of(mode: Mode) -> Self {
        let history_ms = match mode {
            Mode::Linearizable => HISTORY_MS_DEFAULT,
            Mode::Eventual => 0,
        };
        Self { mode, layout: Layout::Spread, history_ms, data_type: None, topology: Topology::Mesh }
    }

    /// Returns the settings of a namespace.
    pub fn of(entry: &NamespaceEntry) -> Self {
        let NamespaceEntry { mode, layout, history_ms, data_type, .. } = *entry;
        Self { mode, layout, history_ms, data_type, topology: entry.topology.clone() }
    }
}

/// The next step of a mode switch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ModeSwitchStep {
    /// No node accepts writes any more: start copying.
    Copy,
    /// All rows are copied: close the old namespace for reads.
    Seal {
        /// The number of keys.
        keys: u64,
    },
    /// No node serves reads any more: assign the name to the new namespace.
    Finish,
    /// Stop the switch.
    Stop {
        /// The reason.
        reason: String,
    },
    /// Replace the hidden namespace by an empty one, which only the proposer fills: two copies of keys
    /// with a TTL differ, and must not be mixed. Needs catalog format 4.
    ReplaceTarget {
        /// The present hidden namespace.
        target: NamespaceId,
    },
    /// The same as `Seal`, after `ReplaceTarget`. Needs catalog format 4.
    SealTarget {
        /// The hidden namespace that the proposer has filled.
        target: NamespaceId,
        /// The number of keys.
        keys: u64,
    },
}

impl ModeSwitch {
    /// Returns whether the rows are being copied after a [`ModeSwitchStep::ReplaceTarget`].
    pub fn is_target_replaced(&self) -> bool {
        self.phase == ModeSwitchPhase::Copying && self.keys > 0
    }

    /// Returns whether the switch is in progress, so that the namespace accepts no writes.
    pub const fn is_active(&self) -> bool {
        match self.phase {
            ModeSwitchPhase::Freezing | ModeSwitchPhase::Copying | ModeSwitchPhase::Sealing => true,
            ModeSwitchPhase::Done | ModeSwitchPhase::Stopped { .. } => false,
        }
    }

    /// Returns whether the old namespace is closed for reads, because the name is about to change
    /// over.
    pub const fn is_sealed(&self) -> bool {
        matches!(self.phase, ModeSwitchPhase::Sealing)
    }
}

impl NamespaceEntry {
    /// Returns the mode switch that is in progress.
    pub fn active_switch(&self) -> Option<&ModeSwitch> {
        self.switch.as_ref().filter(|switch| switch.is_active())
    }

    /// Returns the hidden namespace that a switch in progress is filling.
    pub fn hidden(&self) -> Option<&Self> {
        self.active_switch().map(|switch| &*switch.to)
    }
}

impl Catalog {
    /// Returns all namespaces whose rows must be kept: those with a name, and the hidden ones.
    pub fn entries(&self) -> impl Iterator<Item = &NamespaceEntry> {
        self.namespaces.values().chain(self.namespaces.values().filter_map(NamespaceEntry::hidden))
    }

    /// Returns the settings that a switch gives a namespace unless it names others: those that it last had in that
    /// mode, or else the defaults.
    pub fn settings_for_switch(&self, name: &str, to: Mode) -> ModeSettings {
        let earlier = self.settings_before_switch.get(name).filter(|earlier| earlier.mode == to);
        earlier.cloned().unwrap_or_else(|| ModeSettings::default_of(to))
    }

    pub(super) fn switch_namespace(
        &mut self,
        name: &str,
        to: &ModeSwitchTarget,
    ) -> Result<Change, CatalogRejection> {
        self.check_history(to.history_ms)?;
        self.check_not_restoring(name)?;
        let Some(entry) = self.namespaces.get(name) else { return unknown(name) };
        if entry.layout.is_etcd() || to.layout.is_etcd() {
            let reason = "a namespace with the layout etcd or kubernetes is always linearizable";
            return refuse(RejectionCode::Invalid, reason);
        }
        if entry.layout.is_home() || to.layout.is_home() {
            let reason = "a namespace with a home is always linearizable, and no switch gives one a home: copy its \
                keys with `tetrarch kv export` and `tetrarch kv import`";
            return refuse(RejectionCode::Invalid, reason);
        }
        let settings = NamespaceSettings {
            mode: to.mode,
            layout: to.layout,
            limits: entry.limits,
            quota: None,
            history_ms: to.history_ms,
            data_type: to.data_type,
            topology: to.topology.clone(),
        };
        if let Some(switch) = entry.active_switch() {
            let same = super::namespaces::settings_of(&switch.to) == settings;
            if same && switch.siblings == to.siblings {
                return Ok(Change::None);
            }
            return refuse(
                RejectionCode::Switching,
                format!("namespace {name} is being switched already; cancel that first"),
            );
        }
        if entry.mode == to.mode {
            return refuse(
                RejectionCode::Invalid,
                format!(
                    "namespace {name} is {} already: choose the other mode",
                    match to.mode {
                        Mode::Linearizable => "linearizable",
                        Mode::Eventual => "eventual",
                    }
                ),
            );
        }
        self.check_mode_settings(&settings)?;
        let switch = self.new_switch(entry.id, settings, to)?;
        let next = NamespaceEntry { epoch: switch.epoch, switch: Some(switch), ..entry.clone() };
        self.inherit_floor(next.id, self.next_namespace);
        self.begin_generation(self.next_namespace);
        self.namespaces.insert(name.to_owned(), next);
        self.next_namespace = NamespaceId(self.next_namespace.0 + 1);
        Ok(Change::Made)
    }

    fn check_space_for_target(&self) -> Result<(), CatalogRejection> {
        if self.namespace_ids_in_use() >= NAMESPACES_MAX {
            return refuse(
                RejectionCode::TooManyNamespaces,
                format!(
                    "a switch needs a namespace more, and a cluster has at most {NAMESPACES_MAX}"
                ),
            );
        }
        Ok(())
    }

    /// Creates a switch to a hidden namespace with these settings.
    fn new_switch(
        &self,
        from: NamespaceId,
        settings: NamespaceSettings,
        to: &ModeSwitchTarget,
    ) -> Result<ModeSwitch, CatalogRejection> {
        self.check_space_for_target()?;
        let epoch = self.epoch + 1;
        let target = NamespaceEntry {
            id: self.next_namespace,
            mode: settings.mode,
            layout: settings.layout,
            limits: settings.limits,
            quota: None,
            history_ms: settings.history_ms,
            epoch,
            recorded_since: 0,
            data_type: settings.data_type,
            topology: settings.topology,
            switch: None,
        };
        Ok(ModeSwitch {
            job: epoch,
            phase: ModeSwitchPhase::Freezing,
            epoch,
            from,
            to: Box::new(target),
            siblings: to.siblings,
            began_ms: to.began_ms,
            keys: 0,
        })
    }

    /// Gives a switch a new hidden namespace with the same settings, and deletes the old one.
    fn replace_target(&mut self, switch: &mut ModeSwitch) -> Result<(), CatalogRejection> {
        self.check_space_for_target()?;
        let old = std::mem::replace(&mut switch.to.id, self.next_namespace);
        switch.to.epoch = switch.epoch;
        switch.keys += 1;
        self.inherit_floor(old, switch.to.id);
        self.deleted_namespaces.insert(old, switch.epoch);
        self.next_namespace = NamespaceId(self.next_namespace.0 + 1);
        Ok(())
    }

    pub(super) fn step_switch(
        &mut self,
        name: &str,
        job: u64,
        step: &ModeSwitchStep,
    ) -> Result<Change, CatalogRejection> {
        let Some(entry) = self.namespaces.get(name) else { return unknown(name) };
        let Some(switch) = entry.switch.as_ref().filter(|switch| switch.job == job) else {
            return refuse(
                RejectionCode::NotSwitching,
                format!("no such switch of namespace {name} is under way"),
            );
        };
        let epoch = self.epoch + 1;
        let mut next = entry.clone();
        let mut to = switch.clone();
        to.epoch = epoch;
        to.phase = match (step, &switch.phase) {
            (ModeSwitchStep::Copy, ModeSwitchPhase::Freezing) => ModeSwitchPhase::Copying,
            (ModeSwitchStep::ReplaceTarget { target }, ModeSwitchPhase::Copying)
                if *target == switch.to.id =>
            {
                self.replace_target(&mut to)?;
                ModeSwitchPhase::Copying
            }
            (ModeSwitchStep::SealTarget { target, keys }, ModeSwitchPhase::Copying)
                if *target == switch.to.id =>
            {
                to.keys = *keys;
                ModeSwitchPhase::Sealing
            }
            (ModeSwitchStep::Seal { keys }, ModeSwitchPhase::Copying)
                if !switch.is_target_replaced() =>
            {
                to.keys = *keys;
                ModeSwitchPhase::Sealing
            }
            (ModeSwitchStep::Finish, ModeSwitchPhase::Sealing) => {
                next = NamespaceEntry { epoch, ..(*switch.to).clone() };
                self.deleted_namespaces.insert(switch.from, epoch);
                ModeSwitchPhase::Done
            }
            (ModeSwitchStep::Stop { reason }, _) if switch.is_active() => {
                next.epoch = epoch;
                to.keys = if switch.is_sealed() { switch.keys } else { 0 };
                self.deleted_namespaces.insert(switch.to.id, epoch);
                let reason: String = reason.chars().take(SWITCH_REASON_BYTES_MAX / 4).collect();
                ModeSwitchPhase::Stopped { reason }
            }
            (ModeSwitchStep::Copy, ModeSwitchPhase::Copying)
            | (ModeSwitchStep::Seal { .. }, ModeSwitchPhase::Sealing)
            | (ModeSwitchStep::Finish, ModeSwitchPhase::Done)
            | (ModeSwitchStep::Stop { .. }, ModeSwitchPhase::Stopped { .. }) => {
                return Ok(Change::None);
            }
            _ => {
                return refuse(
                    RejectionCode::NotSwitching,
                    format!("the switch of namespace {name} is not where this step begins"),
                );
            }
        };
        if to.phase == ModeSwitchPhase::Done {
            self.begin_history(&next);
            self.keep_settings(name, &mut next);
        }
        next.switch = Some(to);
        self.namespaces.insert(name.to_owned(), next);
        Ok(Change::Made)
    }

    /// Passes the settings of a namespace on to the one that takes its name. That gets the quota only now, since the
    /// modes count a key differently, and the copy must not be refused.
    fn keep_settings(&mut self, name: &str, successor: &mut NamespaceEntry) {
        if let Some(old) = self.namespaces.get(name)
            && self.allows(Feature::KeptSettings)
            && !planted::active(Bug::SwitchDropsSettings)
        {
            successor.quota = old.quota;
            self.settings_before_switch.insert(name.to_owned(), ModeSettings::of(old));
        }
    }

    /// Returns how many namespace ids are in use, or belong to a deleted namespace that is not
    /// purged.
    pub fn namespace_ids_in_use(&self) -> usize {
        self.entries().count() + self.deleted_namespaces.len()
    }
}

#[cfg(test)]
mod tests;
