//! Reads the groups of homes, and goes on without those that cannot be read.
//!
//! A *home* is a namespace with a Raft group of its own, whose voters are in one zone. That zone may be down while the
//! rest of the cluster works, which must not prevent a backup. To *give up* a home is to go on without it.
//!
//! Promises: a home that is given up stays so for this backup or restore point, and the result marks it as missing.
//! All homes without a majority together delay the reading of rows by `HOME_WAIT_MAX`.

use std::collections::{BTreeMap, BTreeSet};

use tetrarch_model::Slot;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Env, causes};
use tetrarch_wire::{ClusterView, GroupView, NamespaceView};

use super::reader::BackupReader;
use crate::error::BackupError;
use crate::homes::SavedHome;
use crate::manifest::GroupRows;
use crate::retry::{RetryBudget, retry_read};

/// The namespaces of the cluster at one time, and the homes of those that have one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    pub(crate) namespaces: Vec<NamespaceView>,
    pub(crate) homes: Vec<SavedHome>,
}

/// What a reader knows of the groups of homes.
pub(super) struct HomeGroups {
    /// The name of each listed home, by its group.
    names: BTreeMap<u64, String>,
    given_up: BTreeSet<u64>,
    /// The groups of the missing homes about which the user has been warned.
    explained: BTreeSet<u64>,
    /// The time that is left to wait for majorities.
    budget: RetryBudget,
}

impl HomeGroups {
    pub(super) fn new(env: &Env) -> Self {
        Self {
            names: BTreeMap::new(),
            given_up: BTreeSet::new(),
            explained: BTreeSet::new(),
            budget: RetryBudget::for_home(env),
        }
    }
}

impl BackupReader<'_> {
    /// Lists the namespaces with their homes.
    pub(crate) async fn listing(&mut self) -> Result<Listing, BackupError> {
        let client = self.client();
        let what = "cannot list the namespaces";
        let documents = retry_read(what, self.env, || client.namespaces()).await?;
        let mut listing = Listing::default();
        for document in documents {
            let namespace = document.view;
            if let Some(home) = document.home {
                self.homes.names.insert(home.group, namespace.name.clone());
                listing.homes.push(SavedHome {
                    namespace: namespace.id,
                    name: namespace.name.clone(),
                    group: home.group,
                    zone: home.home,
                    read_zones: home.read_zones,
                    is_missing: false,
                });
            }
            listing.namespaces.push(namespace);
        }
        Ok(listing)
    }

    /// Returns whether a group is that of a listed home.
    pub(crate) fn is_home(&self, group: u64) -> bool {
        self.homes.names.contains_key(&group)
    }

    /// Returns whether a group is that of a home without which the backup goes on.
    pub(crate) fn is_given_up(&self, group: u64) -> bool {
        self.homes.given_up.contains(&group)
    }

    /// Notes the homes of the restore point before, so that no warning is repeated for those that stay missing.
    pub(crate) fn note_earlier_homes(&mut self, homes: &[SavedHome]) {
        let missing = homes.iter().filter(|home| home.is_missing);
        self.homes.explained.extend(missing.map(|home| home.group));
    }

    /// Goes on without the home of a group, and tells the user why.
    pub(crate) fn give_up(&mut self, group: u64, reason: &str) {
        self.homes.given_up.insert(group);
        self.holds.release(group);
        if self.homes.explained.insert(group)
            && !planted::active(Bug::BackupOmitsHome)
            && let Some(name) = self.homes.names.get(&group)
        {
            self.warn(&format!("cannot read the home {name}: {reason}"));
        }
    }

    /// Returns whether it is worth reading a group. Gives up a home that does not get a majority in time.
    pub(crate) async fn may_read(&mut self, group: u64) -> bool {
        if !self.is_home(group) {
            return true;
        }
        if self.only.is_some() {
            return false;
        }
        while !self.is_given_up(group) && !has_majority(&self.nodes.view, group) {
            let has_time = self.homes.budget.pause().await;
            // Even without time left, refresh a view of the cluster that lacks the group: the home may be newer.
            if has_time || self.nodes.view.groups.iter().all(|known| known.id != group) {
                self.nodes.refresh().await;
            }
            if !has_time && !has_majority(&self.nodes.view, group) {
                self.give_up(group, "a majority of its voters does not respond");
            }
        }
        !self.is_given_up(group)
    }

    /// Passes on the result of a read. If the cluster has failed to send a home, that is given up instead.
    pub(crate) fn unless_home_fails<T>(
        &mut self,
        group: u64,
        read: Result<T, BackupError>,
    ) -> Result<Option<T>, BackupError> {
        match read {
            Err(BackupError::Gone(_)) if self.is_home(group) => {
                self.give_up(group, "it was deleted meanwhile");
            }
            Err(error @ (BackupError::Group { .. } | BackupError::Rows { .. }))
                if self.is_home(group) =>
            {
                self.give_up(group, &causes(&error));
            }
            read => return read.map(Some),
        }
        Ok(None)
    }

    /// Stores the rows of a group; returns `None` for a home that cannot be read.
    pub(crate) async fn rows_of(&mut self, group: u64) -> Result<Option<GroupRows>, BackupError> {
        if !self.may_read(group).await {
            return Ok(None);
        }
        let read = self.group(group).await;
        self.unless_home_fails(group, read)
    }

    /// Returns a listing as it is stored: the homes that were given up are missing, and not among the namespaces.
    pub(crate) fn mark_missing(&self, mut listing: Listing) -> Listing {
        let Listing { namespaces, homes } = &mut listing;
        homes.retain(|home| namespaces.iter().any(|namespace| namespace.id == home.namespace));
        for home in homes.iter_mut().filter(|home| self.is_given_up(home.group)) {
            home.is_missing = true;
            namespaces.retain(|namespace| namespace.id != home.namespace);
        }
        if planted::active(Bug::BackupOmitsHome) {
            homes.retain(|home| !home.is_missing);
        }
        listing
    }

    /// Returns whether a backup with these homes needs what was read of a group.
    pub(crate) fn is_needed(&self, group: u64, homes: &[SavedHome]) -> bool {
        !self.is_home(group) || homes.iter().any(|home| home.group == group && !home.is_missing)
    }
}

/// Returns whether a group has keys of the namespaces without a home.
pub(crate) fn is_shared(group: &GroupView) -> bool {
    group.id != super::SYSTEM_GROUP && group.slots.iter().all(|[first, _]| *first < Slot::COUNT)
}

/// Returns whether most voters of a group have responded to the node that gave a view.
pub(crate) fn has_majority(view: &ClusterView, group: u64) -> bool {
    let Some(group) = view.groups.iter().find(|known| known.id == group) else { return false };
    let reachable = view.nodes.iter().filter(|node| node.reachable);
    2 * reachable.filter(|node| group.voters.contains(&node.id)).count() > group.voters.len()
}
