//! Reads what has changed in the groups after their rows were read, up to one moment of all groups.
//!
//! Promises: the changes of a group follow each other without a gap. A write is included exactly if it belongs
//! to the moment, which the cluster determines (`POST /v1/cluster/cut`). A namespace whose changes were not all
//! recorded keeps the keys that were read with the rows. A home that cannot be brought to the moment is given up.

use std::collections::BTreeMap;

use bytes::BytesMut;

use tetrarch_client::ClientError;
use tetrarch_model::rows::LEASE;
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::checkpoint::{ChangePage, encode_change};
use tetrarch_wire::{CutView, NamespaceView};

use super::create::{BackupReader, Listing, has_majority};
use super::error::BackupError;
use super::homes::SavedHome;
use super::limits::{CHUNK_BYTES_MAX, MOMENT_TRIES};
use super::manifest::{GroupChanges, GroupRows, HighestRevision, is_recorded, settings};
use super::retry::{RetryBudget, is_retryable_read, retry_read};

/// The code of the error for changes that no replica has any more.
const GONE: &str = "view_gone";

/// The changes of all groups up to one moment.
#[derive(Debug)]
pub(super) struct ChangesToMoment {
    pub(super) wall_ms: u64,
    /// The namespaces at that moment, also those of homes that were given up.
    pub(super) listing: Listing,
    /// Only groups with changes.
    pub(super) changes: Vec<GroupChanges>,
}

impl BackupReader<'_> {
    /// Reads the changes of all groups from the given indexes to one moment. Also returns the rows of the homes that
    /// have no index yet, which it reads before.
    ///
    /// # Errors
    ///
    /// `Gone` with the groups whose changes the cluster no longer has.
    pub(super) async fn moment(
        &mut self,
        mut from: BTreeMap<u64, u64>,
    ) -> Result<(ChangesToMoment, Vec<GroupRows>), BackupError> {
        let mut copied = Vec::new();
        for _ in 0..=MOMENT_TRIES {
            let (cut, listing) = self.cut().await?;
            let mut new_homes: Vec<u64> = listing.homes.iter().map(|home| home.group).collect();
            new_homes.retain(|group| !from.contains_key(group) && !self.is_given_up(*group));
            if new_homes.is_empty() || !self.allows_copies {
                self.skip_unrecorded(&listing.namespaces);
                let moment = self.changes_to(cut, listing, &from).await?;
                self.holds.complete();
                return Ok((moment, copied));
            }
            for group in new_homes {
                let Some(rows) = self.rows_of(group).await? else { continue };
                from.insert(group, rows.applied);
                copied.push(rows);
            }
        }
        Err(BackupError::Changing)
    }

    async fn changes_to(
        &mut self,
        cut: CutView,
        listing: Listing,
        from: &BTreeMap<u64, u64>,
    ) -> Result<ChangesToMoment, BackupError> {
        let (mut changes, mut gone) = (Vec::new(), Vec::new());
        for at in cut.groups {
            if !self.may_read(at.group).await {
                continue;
            }
            // A lower index is that of another cluster.
            let known = from.get(&at.group).copied().filter(|known| *known <= at.index);
            let Some(after) = known else {
                gone.push(at.group);
                continue;
            };
            match self.changes(at.group, after, at.index).await {
                Ok(found) if found.last == found.after => {}
                Ok(found) => changes.push(found),
                Err(BackupError::Group { source, .. }) if is_gone(&source) => gone.push(at.group),
                failed => drop(self.unless_home_fails(at.group, failed)?),
            }
        }
        if gone.is_empty() {
            Ok(ChangesToMoment { wall_ms: cut.wall_ms, listing, changes })
        } else {
            Err(BackupError::Gone(gone))
        }
    }

    /// Returns one index of each group, and the namespaces of the same moment. Gives up the homes that have none.
    async fn cut(&mut self) -> Result<(CutView, Listing), BackupError> {
        let mut budget = RetryBudget::for_home(self.env);
        loop {
            let (cut, listing) = self.listed_cut().await?;
            let has_index = |home: &SavedHome| cut.groups.iter().any(|at| at.group == home.group);
            let mut absent = listing.homes.clone();
            absent.retain(|home| !has_index(home) && !self.is_given_up(home.group));
            if self.may_respond_soon(&absent).await && budget.pause().await {
                continue;
            }
            for home in absent {
                let missing = cut.missing_homes.iter().find(|one| one.namespace == home.name);
                let reason = missing.map_or("the cluster gave no index", |one| one.reason.as_str());
                self.give_up(home.group, reason);
            }
            return Ok((cut, listing));
        }
    }

    /// Returns whether one of these homes has a majority: it may have been electing a leader.
    async fn may_respond_soon(&mut self, homes: &[SavedHome]) -> bool {
        if homes.is_empty() {
            return false;
        }
        self.nodes.refresh().await;
        homes.iter().any(|home| has_majority(&self.nodes.view, home.group))
    }

    /// Returns a cut before and after which the namespaces were the same.
    async fn listed_cut(&mut self) -> Result<(CutView, Listing), BackupError> {
        let mut before = self.listing().await?;
        for _ in 0..MOMENT_TRIES {
            let cut = self.dated_cut().await?;
            let after = self.listing().await?;
            if settings(&before.namespaces) == settings(&after.namespaces) {
                return Ok((cut, after));
            }
            before = after;
        }
        Err(BackupError::Changing)
    }

    /// Asks an endpoint that knows the cluster time for a cut. A wrong time would make a restore choose another backup.
    async fn dated_cut(&self) -> Result<CutView, BackupError> {
        let client = self.client();
        let what = "cannot read the indexes of all groups at one point in time";
        retry_read(what, self.env, || client.partial_cut()).await
    }

    /// Reads what has changed so far in the groups whose rows were read. The nodes then need not hold these changes
    /// while the rows of the other groups are read.
    pub(super) async fn follow(
        &mut self,
        groups: &[GroupRows],
        followed: &mut Vec<GroupChanges>,
    ) -> Result<(), BackupError> {
        self.nodes.refresh().await;
        for (group, after) in indexes(groups, followed) {
            let view = self.nodes.view.groups.iter().find(|view| view.id == group);
            let until = view.map_or(after, |view| view.committed);
            if until <= after || !self.may_read(group).await {
                continue;
            }
            match self.changes(group, after, until).await {
                Ok(found) => followed.push(found),
                // Its rows are read again in the end.
                Err(BackupError::Group { source, .. }) if is_gone(&source) => {}
                failed => drop(self.unless_home_fails(group, failed)?),
            }
        }
        Ok(())
    }

    /// Brings all groups to one moment after their rows were read. If the cluster no longer has the changes
    /// of a group, its rows are read again. So are those of a new home.
    pub(super) async fn first_moment(
        &mut self,
        first: &[NamespaceView],
        groups: &mut Vec<GroupRows>,
        mut followed: Vec<GroupChanges>,
    ) -> Result<ChangesToMoment, BackupError> {
        let mut tries = 1;
        let mut before = first.to_vec();
        loop {
            let (cut, listing) = self.cut().await?;
            let changes = if has_history_changed(&before, &listing.namespaces) {
                // Only a part of its changes was recorded or followed.
                before = listing.namespaces;
                self.follow_recorded(&before, &[]);
                Err(BackupError::Gone(groups.iter().map(|rows| rows.group).collect()))
            } else {
                self.follow_recorded(&before, &listing.namespaces);
                match self.changes_to(cut, listing, &indexes(groups, &followed)).await {
                    Err(gone @ BackupError::Gone(_)) if self.is_too_slow_for_history() => {
                        return Err(gone);
                    }
                    changes => changes,
                }
            };
            let gone = match changes {
                Err(BackupError::Gone(gone)) if tries < MOMENT_TRIES => gone,
                Ok(mut moment) => {
                    self.holds.complete();
                    followed.append(&mut moment.changes);
                    return Ok(ChangesToMoment { changes: followed, ..moment });
                }
                Err(error) => return Err(error),
            };
            tries += 1;
            followed.retain(|changes| !gone.contains(&changes.group));
            for group in gone {
                self.read_again(group, groups).await?;
            }
        }
    }

    /// Replaces the rows of a group, or adds those of a home.
    async fn read_again(
        &mut self,
        group: u64,
        groups: &mut Vec<GroupRows>,
    ) -> Result<(), BackupError> {
        if let Some(old) = groups.iter_mut().find(|rows| rows.group == group) {
            if let Some(rows) = self.rows_of(group).await? {
                *old = rows;
            }
        } else if self.is_home(group) {
            groups.extend(self.rows_of(group).await?);
        }
        Ok(())
    }

    /// Stores the changes of a group after an index, up to another one.
    async fn changes(
        &mut self,
        group: u64,
        after: u64,
        until: u64,
    ) -> Result<GroupChanges, BackupError> {
        let mut stored =
            GroupChanges { group, after, last: after, highest_revision: None, chunks: Vec::new() };
        let (mut content, mut highest) = (BytesMut::new(), HighestRevision::default());
        while stored.last < until {
            let page = self.page(group, stored.last).await?;
            if page.group != group || page.last <= stored.last {
                return Err(BackupError::Rows { group, source: None });
            }
            for mut change in page.changes {
                if planted::active(Bug::BackupReadsLeasesLate) && change.key.first() == Some(&LEASE)
                {
                    change.index = change.index.min(until);
                }
                if change.index > until || self.skips_changes_of(&change.key) {
                    continue;
                }
                if let Some(value) = &change.value {
                    let noted =
                        self.note(&change.key, value).and(highest.add_change(&change.key, value));
                    noted.map_err(|source| BackupError::Row { group, source })?;
                }
                encode_change(&mut content, &change);
                if content.len() >= CHUNK_BYTES_MAX {
                    stored.chunks.push(self.store(content.split().freeze()).await?);
                }
            }
            stored.last = page.last.min(until);
            self.holds.advance(group, stored.last);
        }
        if !content.is_empty() {
            stored.chunks.push(self.store(content.freeze()).await?);
        }
        Ok(GroupChanges { highest_revision: highest.at(stored.last), ..stored })
    }

    /// Returns a page of changes from any replica that has them.
    async fn page(&mut self, group: u64, after: u64) -> Result<ChangePage, BackupError> {
        let mut budget = RetryBudget::for_read(self.env);
        loop {
            let mut errors = Vec::new();
            for route in self.nodes.replicas(group).await {
                let error = match route.client.group_changes(group, after).await {
                    Ok(bytes) => {
                        self.received(&bytes, &format!("the changes of group {group}")).await;
                        return ChangePage::decode(bytes)
                            .map_err(|source| BackupError::Rows { group, source: Some(source) });
                    }
                    Err(error) => error,
                };
                self.nodes.note_failure(&route, Some(&error));
                errors.push(error);
            }
            // If one replica has lost them, reading all rows again helps, whatever another one says.
            if let Some(gone) = errors.iter().position(is_gone) {
                return Err(BackupError::Group { group, source: errors.swap_remove(gone) });
            }
            if !errors.iter().any(is_retryable_read) || !budget.pause().await {
                return Err(BackupError::unreadable(group, errors));
            }
            self.nodes.start_over_for(group).await?;
        }
    }
}

/// Returns the index up to which each group was read.
fn indexes(groups: &[GroupRows], followed: &[GroupChanges]) -> BTreeMap<u64, u64> {
    let rows = groups.iter().map(|group| (group.group, group.applied));
    rows.chain(followed.iter().map(|changes| (changes.group, changes.last))).collect_btree()
}

/// Returns whether the history of a namespace was turned on or off between two lists.
fn has_history_changed(before: &[NamespaceView], after: &[NamespaceView]) -> bool {
    let was_recorded: BTreeMap<u64, bool> =
        before.iter().map(|namespace| (namespace.id, is_recorded(namespace))).collect_btree();
    after.iter().any(|namespace| was_recorded.get(&namespace.id) == Some(&!is_recorded(namespace)))
}

fn is_gone(error: &ClientError) -> bool {
    error.code() == Some(GONE)
}
