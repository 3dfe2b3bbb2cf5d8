//! Creates, changes and deletes the namespaces of a catalog.
//!
//! A namespace is one entry of the catalog, but its rows are in every group. So deletion takes
//! several steps. The name is free at once, and the id moves to the list of deleted namespaces,
//! with the epoch of the deletion. Each group purges its rows and then rejects requests that were
//! routed by an older epoch. Only when no group has a row of the namespace is its id removed from
//! the list ([`Purged`]).
//!
//! Promises:
//!
//! * No id is assigned twice, so that no row of a deleted namespace can appear in a new one.
//! * Mode and layout never change.
//! * A command that requests the present state changes nothing.
//! * A rejection says what to do.
//! * Deleted namespaces count against [`NAMESPACES_MAX`] until they are purged, so that deleting
//!   and creating in a loop cannot grow the catalog.
//!
//! Relies on [`change`](super::change) for the epoch.
//!
//! [`Purged`]: super::CatalogCommand::Purged

use std::collections::BTreeSet;
use std::time::Duration;

use super::catalog::{
    Catalog, DEFAULT_NAMESPACE, Layout, Mode, NamespaceEntry, NamespaceLimits, wide,
};
use super::change::{CatalogRejection, Change, refuse};
use super::command::RejectionCode;
use super::legacy::LegacyFeature;
use super::topology::Topology;
use crate::limits::{
    HISTORY_KEPT_MIN_MS, HISTORY_MS_MAX, NAMESPACE_IDS_MAX, NAMESPACE_NAME_BYTES_MAX,
    NAMESPACES_MAX, NAMESPACES_RESERVE, SHORT_HISTORY_MS_MAX,
};
use tetrarch_model::NamespaceId;
use tetrarch_model::eventual::DataType;
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::limits::KEY_BYTES_MAX;
use tetrarch_runtime::planted::{self, Bug};

/// Why an eventual namespace gets no quota before format 6. A replay must give the same reply.
const NO_EVENTUAL_QUOTA: &str =
    "no node of an eventual namespace knows what the others hold: it takes no quota";

/// The settings of a new namespace, besides its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NamespaceSettings {
    pub(super) mode: Mode,
    pub(super) layout: Layout,
    pub(super) limits: NamespaceLimits,
    pub(super) quota: Option<u64>,
    pub(super) history_ms: u64,
    pub(super) data_type: Option<DataType>,
    pub(super) topology: Topology,
}

/// The settings of a namespace to change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NamespaceSettingsChange {
    pub(super) if_epoch: Option<u64>,
    pub(super) key_bytes_max: Option<u64>,
    pub(super) value_bytes_max: Option<u64>,
    pub(super) quota: Option<Option<u64>>,
    pub(super) history_ms: Option<u64>,
    pub(super) topology: Option<Topology>,
}

impl Catalog {
    /// Returns the most namespaces, with the reserve. The service decides who may use that.
    pub(crate) fn namespaces_max(&self) -> usize {
        NAMESPACES_MAX
            + if self.had(LegacyFeature::NamespaceReserve) { NAMESPACES_RESERVE } else { 0 }
    }

    /// Returns the longest time for which any namespace keeps its change history. It is at least
    /// `HISTORY_KEPT_MIN_MS`, since locks are always recorded for the clients that wait for them.
    pub fn longest_history(&self) -> Duration {
        let longest = self.namespaces.values().map(|entry| entry.history_ms).max().unwrap_or(0);
        Duration::from_millis(longest.max(HISTORY_KEPT_MIN_MS))
    }

    pub(super) fn check_history(&self, history_ms: u64) -> Result<(), CatalogRejection> {
        let allows_long = self.had(LegacyFeature::KeyHistory);
        let max = if allows_long { HISTORY_MS_MAX } else { SHORT_HISTORY_MS_MAX };
        if history_ms <= max {
            return Ok(());
        }
        // A replay gives the reply that the entry had in its format.
        let limit = match allows_long {
            true => format!("{} days", max / (24 * 60 * 60 * 1000)),
            false => format!("{max} ms, not {history_ms}"),
        };
        refuse(
            RejectionCode::Invalid,
            format!(
                "history is kept for at most {limit}; an archive of backups keeps older changes"
            ),
        )
    }

    /// Returns the minimum epoch of requests that groups may accept: the epoch of the last deletion
    /// whose rows are not all purged. 0 if there is none.
    pub fn last_deletion_epoch(&self) -> u64 {
        self.deleted_namespaces.values().copied().max().unwrap_or(0)
    }

    pub(super) fn create_namespace(
        &mut self,
        name: &str,
        settings: NamespaceSettings,
    ) -> Result<Change, CatalogRejection> {
        check_name(name)?;
        check_limits(settings.limits, settings.layout)?;
        self.check_history(settings.history_ms)?;
        self.check_mode_settings(&settings)?;
        self.check_not_restoring(name)?;
        if let Some(known) = self.namespaces.get(name) {
            if settings_of(known) == settings {
                return Ok(Change::None);
            }
            return refuse(
                RejectionCode::NamespaceExists,
                format!(
                    "there is a namespace {name} with other settings; change that one, or choose \
                     another name"
                ),
            );
        }
        self.check_name_is_released(name)?;
        let max = self.namespaces_max();
        if self.namespace_ids_in_use() >= max {
            return refuse(
                RejectionCode::TooManyNamespaces,
                format!(
                    "a cluster has at most {max} namespaces, those included whose rows \
                     are still being removed; delete one, or put keys under a prefix of their own"
                ),
            );
        }
        if settings.layout.is_home() {
            self.check_space_for_homes(1)?;
        }
        let mut id = self.next_namespace_id(settings.layout);
        if planted::active(Bug::DeletedNamespaceKept)
            && let Some((old, _)) = self.deleted_namespaces.pop_last()
        {
            id = old;
        }
        let NamespaceSettings { mode, layout, limits, quota, history_ms, data_type, topology } =
            settings;
        let entry = NamespaceEntry {
            id,
            mode,
            layout,
            limits,
            quota,
            history_ms,
            epoch: self.epoch + 1,
            recorded_since: 0,
            data_type,
            topology,
            switch: None,
        };
        self.namespaces.insert(name.to_owned(), entry);
        self.set_first_floor(name, id, layout);
        self.note_created(name, id);
        self.next_namespace = self.next_namespace.max(NamespaceId(id.0 + 1));
        Ok(Change::Made)
    }

    pub(super) fn change_namespace(
        &mut self,
        name: &str,
        change: NamespaceSettingsChange,
    ) -> Result<Change, CatalogRejection> {
        if let Some(history_ms) = change.history_ms {
            self.check_history(history_ms)?;
        }
        self.check_not_restoring(name)?;
        let epoch = self.epoch + 1;
        let Some(entry) = self.namespaces.get(name) else { return unknown(name) };
        if entry.active_switch().is_some() {
            return refuse(
                RejectionCode::Switching,
                format!("namespace {name} is being switched; change it when that is done"),
            );
        }
        let mut next = entry.clone();
        let NamespaceLimits { key_bytes_max, value_bytes_max } = next.limits;
        next.limits = NamespaceLimits {
            key_bytes_max: change.key_bytes_max.unwrap_or(key_bytes_max),
            value_bytes_max: change.value_bytes_max.unwrap_or(value_bytes_max),
        };
        check_limits(next.limits, next.layout)?;
        next.quota = change.quota.unwrap_or(next.quota);
        next.history_ms = change.history_ms.unwrap_or(next.history_ms);
        next.topology = change.topology.unwrap_or(next.topology);
        self.check_mode_settings(&settings_of(&next))?;
        if next == *entry {
            return Ok(Change::None);
        }
        check_epoch(name, entry, change.if_epoch)?;
        if entry.history_ms == 0 && next.history_ms > 0 {
            next.recorded_since = epoch;
            self.begin_history(&next);
        } else if entry.history_ms > 0 && next.history_ms == 0 && next.mode == Mode::Linearizable {
            self.end_history(next.id);
        }
        next.epoch = epoch;
        self.namespaces.insert(name.to_owned(), next);
        Ok(Change::Made)
    }

    pub(super) fn delete_namespace(&mut self, name: &str) -> Result<Change, CatalogRejection> {
        if name == DEFAULT_NAMESPACE {
            return refuse(
                RejectionCode::Invalid,
                format!(
                    "namespace {name} is part of every cluster and cannot be deleted; delete its \
                     keys instead"
                ),
            );
        }
        let Some(entry) = self.namespaces.remove(name) else { return unknown(name) };
        self.restores.remove(name, entry.id);
        self.keep_floor_of_name(name, &entry);
        self.note_deleted(name);
        self.settings_before_switch.remove(name);
        self.deleted_namespaces.insert(entry.id, self.epoch + 1);
        if let Some(hidden) = entry.hidden() {
            self.deleted_namespaces.insert(hidden.id, self.epoch + 1);
        }
        Ok(Change::Made)
    }

    pub(super) fn purged(&mut self, namespace: NamespaceId) -> Result<Change, CatalogRejection> {
        if self.deleted_namespaces.remove(&namespace).is_some() {
            self.restores.forget(namespace);
            self.history_times.forget(namespace);
            self.generations.forget(namespace);
            self.drop_home(namespace);
            return Ok(Change::Made);
        }
        if self.entries().any(|entry| entry.id == namespace) {
            return refuse(
                RejectionCode::Invalid,
                format!("namespace {namespace} is in use; only a deleted one can be forgotten"),
            );
        }
        if namespace.0 == 0 || namespace >= self.next_namespace {
            return refuse(
                RejectionCode::UnknownNamespace,
                format!("there never was a namespace {namespace}"),
            );
        }
        Ok(Change::None)
    }

    /// Checks that the settings fit the mode: each mode rejects settings that only the other
    /// supports.
    pub(super) fn check_mode_settings(
        &self,
        settings: &NamespaceSettings,
    ) -> Result<(), CatalogRejection> {
        let wrong = |reason: &str| refuse(RejectionCode::Invalid, reason);
        match (settings.mode, settings.data_type) {
            (Mode::Linearizable, _) if settings.layout.is_etcd() && settings.history_ms == 0 => {
                wrong("backups and watches of this layout need the change history: it cannot be 0s")
            }
            (Mode::Linearizable, None) if settings.topology == Topology::Mesh => Ok(()),
            (Mode::Linearizable, None) => {
                wrong("a linearizable namespace lives where its groups do: it takes no topology")
            }
            (Mode::Linearizable, Some(_)) => {
                wrong("a linearizable namespace holds values of any kind: it takes no type")
            }
            (Mode::Eventual, None) => {
                wrong("an eventual namespace needs a type: lww, mv, counter, set or map")
            }
            (Mode::Eventual, Some(_)) if settings.layout != Layout::Spread => {
                wrong("an eventual namespace has no order that all see: it takes no layout")
            }
            (Mode::Eventual, Some(_))
                if settings.quota.is_some() && !self.had(LegacyFeature::SharedQuotas) =>
            {
                wrong(NO_EVENTUAL_QUOTA)
            }
            (Mode::Eventual, Some(_)) if settings.history_ms > 0 => {
                wrong("an eventual namespace keeps no history to watch: its history is 0s")
            }
            (Mode::Eventual, Some(_)) => settings
                .topology
                .check(&self.nodes)
                .or_else(|reason| refuse(RejectionCode::Invalid, reason)),
        }
    }

    /// Checks the invariants of the namespaces that every change must keep.
    pub(super) fn check_namespaces(&self) -> Result<(), String> {
        let mut ids: BTreeSet<NamespaceId> =
            self.deleted_namespaces.keys().copied().collect_btree();
        for hidden in self.namespaces.values().filter_map(NamespaceEntry::hidden) {
            if !ids.insert(hidden.id) || self.check_mode_settings(&settings_of(hidden)).is_err() {
                return Err(format!(
                    "the target of the mode switch to namespace {} is invalid",
                    hidden.id
                ));
            }
        }
        for (name, entry) in &self.namespaces {
            let wrong = |what: String| Err(format!("namespace {name}: {what}"));
            if !ids.insert(entry.id) {
                return wrong(format!(
                    "its id {} belongs to another namespace, or to a deleted one",
                    entry.id
                ));
            }
            if entry.epoch == 0 || entry.epoch > self.epoch {
                return wrong(format!(
                    "its last change was at epoch {}, but the catalog is at {}",
                    entry.epoch, self.epoch
                ));
            }
            let good = check_name(name)
                .and_then(|()| check_limits(entry.limits, entry.layout))
                .and_then(|()| self.check_history(entry.history_ms))
                .and_then(|()| self.check_mode_settings(&settings_of(entry)));
            if let Err(rejection) = good {
                return wrong(rejection.reason);
            }
        }
        if let Some(id) = ids.iter().find(|id| id.0 == 0 || **id >= self.next_namespace) {
            return Err(format!("namespace id {id} was never assigned"));
        }
        if let Some((id, epoch)) =
            self.deleted_namespaces.iter().find(|(_, e)| **e == 0 || **e > self.epoch)
        {
            return Err(format!(
                "namespace {id} was deleted at epoch {epoch}, but the catalog is at {}",
                self.epoch
            ));
        }
        let mut switched = self.settings_before_switch.keys();
        if let Some(name) = switched.find(|name| !self.namespaces.contains_key(*name)) {
            return Err(format!("there are earlier settings of {name}, which does not exist"));
        }
        let max = self.namespaces_max();
        if self.entries().count() > max || ids.len() > NAMESPACE_IDS_MAX {
            return Err(format!("there are {} namespaces, more than {max}", ids.len()));
        }
        if self.is_founded() && !self.namespaces.contains_key(DEFAULT_NAMESPACE) {
            return Err(format!("there is no namespace {DEFAULT_NAMESPACE}"));
        }
        Ok(())
    }
}

/// Refuses the change of a namespace that was changed after the client had read it.
pub(super) fn check_epoch(
    name: &str,
    entry: &NamespaceEntry,
    if_epoch: Option<u64>,
) -> Result<(), CatalogRejection> {
    let Some(seen) = if_epoch.filter(|seen| *seen != entry.epoch) else { return Ok(()) };
    refuse(
        RejectionCode::NamespaceChanged,
        format!(
            "namespace {name} was changed at epoch {}, not {seen}: look at it again",
            entry.epoch
        ),
    )
}

pub(super) fn settings_of(entry: &NamespaceEntry) -> NamespaceSettings {
    NamespaceSettings {
        mode: entry.mode,
        layout: entry.layout,
        limits: entry.limits,
        quota: entry.quota,
        history_ms: entry.history_ms,
        data_type: entry.data_type,
        topology: entry.topology.clone(),
    }
}

pub(super) fn unknown<T>(name: &str) -> Result<T, CatalogRejection> {
    // Truncated, so that a rejection stays short whatever the client sent.
    let shown: String = name.chars().take(NAMESPACE_NAME_BYTES_MAX).collect();
    refuse(
        RejectionCode::UnknownNamespace,
        format!("there is no namespace {shown:?}; create it first, or look at the list of them"),
    )
}

/// Checks the name of a namespace.
///
/// # Errors
///
/// When no namespace can have it.
pub fn check_namespace_name(name: &str) -> Result<(), String> {
    check_name(name).map_err(|rejection| rejection.reason)
}

pub(super) fn check_name(name: &str) -> Result<(), CatalogRejection> {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let good = name.len() <= NAMESPACE_NAME_BYTES_MAX
        && name.bytes().next().is_some_and(plain)
        && name.bytes().all(|byte| plain(byte) || matches!(byte, b'.' | b'_' | b'-'));
    if good {
        return Ok(());
    }
    let shown: String = name.chars().take(NAMESPACE_NAME_BYTES_MAX).collect();
    refuse(
        RejectionCode::Invalid,
        format!(
            "{shown:?} is not a namespace's name: 1 to {NAMESPACE_NAME_BYTES_MAX} of a-z, 0-9, '.', \
             '_' and '-', beginning with a letter or digit"
        ),
    )
}

pub(super) fn check_limits(
    limits: NamespaceLimits,
    layout: Layout,
) -> Result<(), CatalogRejection> {
    let NamespaceLimits { key_bytes_max: key, value_bytes_max: value } = limits;
    if !(1..=wide(KEY_BYTES_MAX)).contains(&key) {
        return refuse(
            RejectionCode::Invalid,
            format!("the longest key of a namespace has 1 to {KEY_BYTES_MAX} bytes, not {key}"),
        );
    }
    let max = NamespaceLimits::widest(layout).value_bytes_max;
    if value > max {
        return refuse(
            RejectionCode::Invalid,
            format!("the longest value has at most {max} bytes, not {value}"),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests;
