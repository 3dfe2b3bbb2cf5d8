//! What a backup records of homes, the namespaces with a group of their own in one zone, and where a restore puts them.
//!
//! A backup consists of a full copy, which its *manifest* describes, and of later restore *points* with the changes
//! since. Each of them goes on without a home that is down:
//!
//! ```text
//!   backup ---> point ---> point ---> point ---> point
//!   has it      has it     missing    missing    has it again, with the changes since the first point
//!                 '--- its last copy for these two
//! ```
//!
//! Promises: a home that could not be read is not among the namespaces of a manifest or a point, and is marked as
//! missing there. Such a file has a format that releases without homes refuse to read, so they neither restore it as
//! a whole nor prune by it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use tetrarch_placement::Layout;
use tetrarch_placement::limits::CUT_HOME_AGE_MAX_MS;
use tetrarch_wire::NamespaceView;

use super::error::BackupError;
use super::error::homes::{HomeError, homes_text};
use super::manifest::{FORMAT, FORMAT_WITH_MISSING_HOMES, Manifest, is_recorded};

/// A home that existed at the time of a backup or a restore point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedHome {
    /// The id of its namespace.
    pub namespace: u64,
    /// The name of its namespace.
    pub name: String,
    /// Its group.
    pub group: u64,
    /// The zone of its voters.
    pub zone: String,
    /// The other zones whose read replicas held a copy.
    pub read_zones: Vec<String>,
    /// Whether it could not be read.
    pub is_missing: bool,
}

/// Where a restore puts namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum HomePlacement {
    /// Each home goes into the zone that it had.
    #[default]
    AsSaved,
    /// All homes go into this zone.
    MoveTo(String),
    /// All namespaces become homes in this zone.
    AllIn(String),
    /// Homes become namespaces in the shared groups, with the layout `ordered` or `etcd`.
    Shared,
}

/// The home that a restore gives to a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NewHome {
    pub(crate) zone: String,
    pub(crate) read_zones: Vec<String>,
}

/// The last state of a backup that has the keys of a home.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HomeCopy {
    pub(crate) name: String,
    /// `None` if a release without homes has made the backup.
    group: Option<u64>,
    /// The time of that state; `None` in a backup that is not of one moment.
    pub(crate) moment_ms: Option<u64>,
}

impl Manifest {
    /// Returns the names of the homes that could not be read.
    pub fn missing_homes(&self) -> Vec<&str> {
        missing_names(&self.homes)
    }

    /// Checks that the backup has all homes.
    ///
    /// # Errors
    ///
    /// When one could not be read.
    pub fn check_homes(&self) -> Result<(), BackupError> {
        check_none_missing(&self.homes, &format!("the backup {}", self.id))
    }

    /// Says where a restore puts the namespaces of this backup.
    pub fn place_homes(&mut self, placement: HomePlacement) {
        self.placement = placement;
    }

    pub(crate) fn missing_homes_warning(&self) -> Option<String> {
        let names = self.missing_homes();
        let homes = homes_text(&names);
        (!names.is_empty())
            .then(|| format!("the backup {} lacks {homes}, which could not be read", self.id))
    }

    /// Returns the last copy of each home up to the present state, by the id of its namespace.
    pub(crate) fn home_copies(&self) -> BTreeMap<u64, HomeCopy> {
        let mut copies = self.earlier_home_copies.clone();
        for namespace in self.namespaces.iter().filter(|namespace| is_home(namespace)) {
            // If the nodes do not record its changes, restore points add nothing: its copy stays that of the full
            // backup.
            if is_recorded(namespace) || !copies.contains_key(&namespace.id) {
                let group = self.home_of(namespace.id).map(|home| home.group);
                let name = namespace.name.clone();
                copies.insert(namespace.id, HomeCopy { name, group, moment_ms: self.moment_ms });
            }
        }
        copies
    }

    /// Returns the log index of each group that was certainly read after `time_ms`, a time before this state.
    ///
    /// That leaves out missing and deleted homes, whose indexes are from an earlier state. It leaves out all homes if
    /// `time_ms` is within `CUT_HOME_AGE_MAX_MS` of this state, since a home may be read that much earlier.
    pub(crate) fn indexes_after(&self, time_ms: u64) -> BTreeMap<u64, u64> {
        let mut indexes = self.indexes();
        if self.moment_ms.is_some_and(|moment| moment.abs_diff(time_ms) <= CUT_HOME_AGE_MAX_MS) {
            for home in &self.homes {
                indexes.remove(&home.group);
            }
        }
        for (id, copy) in &self.earlier_home_copies {
            let is_current = self.namespaces.iter().any(|namespace| namespace.id == *id);
            if let Some(group) = copy.group.filter(|_| !is_current) {
                indexes.remove(&group);
            }
        }
        indexes
    }

    pub(crate) fn home_of(&self, namespace: u64) -> Option<&SavedHome> {
        self.homes.iter().find(|home| home.namespace == namespace)
    }

    /// Returns the home that a restore gives to one of its namespaces.
    pub(crate) fn new_home(&self, namespace: &NamespaceView) -> Result<Option<NewHome>, HomeError> {
        let saved = self.home_of(namespace.id);
        let name = namespace.name.clone();
        let zone = match &self.placement {
            HomePlacement::Shared => return Ok(None),
            HomePlacement::AllIn(_)
                if namespace.mode == "eventual" || namespace.layout == "kubernetes" =>
            {
                return Err(HomeError::Unsuitable(name));
            }
            HomePlacement::AllIn(zone) => zone,
            _ if !is_home(namespace) => return Ok(None),
            HomePlacement::MoveTo(zone) => zone,
            HomePlacement::AsSaved => &saved.ok_or(HomeError::UnknownZone(name))?.zone,
        };
        let read_zones = saved.map(|home| home.read_zones.clone()).unwrap_or_default();
        Ok(Some(NewHome { zone: zone.clone(), read_zones }))
    }
}

/// Returns whether a namespace has a home.
pub(crate) fn is_home(namespace: &NamespaceView) -> bool {
    Layout::named(&namespace.layout).is_some_and(Layout::is_home)
}

/// Returns the layout in which a namespace is restored.
pub(crate) fn new_layout<'a>(namespace: &'a NamespaceView, home: Option<&NewHome>) -> &'a str {
    match Layout::named(&namespace.layout) {
        Some(layout) if home.is_some() => layout.with_home().unwrap_or(Layout::Home).name(),
        Some(layout) => layout.without_home().name(),
        None => &namespace.layout,
    }
}

/// Returns the format of a manifest or a point with these homes.
pub(crate) fn format_with(homes: &[SavedHome]) -> u32 {
    if homes.iter().any(|home| home.is_missing) { FORMAT_WITH_MISSING_HOMES } else { FORMAT }
}

pub(crate) fn missing_names(homes: &[SavedHome]) -> Vec<&str> {
    homes.iter().filter(|home| home.is_missing).map(|home| home.name.as_str()).collect()
}

/// Fails if a home is missing. `what` names the backup or the restore point.
pub(crate) fn check_none_missing(homes: &[SavedHome], what: &str) -> Result<(), BackupError> {
    let names: Vec<String> = missing_names(homes).into_iter().map(str::to_owned).collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(HomeError::Missing { what: what.to_owned(), names }.into())
}

#[cfg(test)]
mod tests;
