//! Decides which backups a clean-up removes.
//!
//! Promises: unless the order names it, a backup goes only if each history that continues it keeps one that has all
//! groups as late, and that was read back. For each gap of the newest backup, the last one without it stays.
//! No order removes the last backup of a location that can be restored. The last copy of a home stays (`homes`).
//! With an interval, no backup goes that is within the time which the schedule covers (`span`).

mod homes;
mod span;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::error::{BackupError, PruneError};
use super::gaps::Gap;
use super::id::is_of_future;
use super::limits::CLOCK_ERROR_S;
use super::position::Ancestry;
use super::repository::Repository;
use super::sources::complete_ms;
use super::survey::{Condition, Stored};
use tetrarch_runtime::CollectBTree;

/// Which backups a clean-up removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The backups that newer ones of their cluster supersede.
    Superseded {
        /// The number of the newest backups of a cluster that stay.
        keep: usize,
        /// The interval of the schedule. If given, all backups of the last `keep` intervals stay too.
        every: Option<Duration>,
        /// The only cluster whose backups are removed; `None` for each cluster.
        cluster: Option<String>,
    },
    /// All backups of a cluster.
    Cluster(String),
    /// The backups with these ids.
    Backups(Vec<String>),
}

/// Why a backup stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum KeptFor {
    /// It is one of the newest of its cluster that can be restored.
    Newest,
    /// It, or one of its restore points, is within the time that the schedule covers.
    Recent,
    /// An archive continues it.
    Archive,
    /// Its date has not come yet.
    FutureDate,
    /// It has later writes than the backup with the newest date.
    LaterWrites,
    /// It cannot be restored, and too few newer backups can.
    Incomplete,
    /// A symbolic link leads to it.
    Link,
    /// It has no cluster id, so nothing is known to supersede it.
    UnknownCluster,
    /// The order is about other backups.
    NotSelected,
    /// It is the last one with data that the newest backup is known to lack.
    FillsGap,
    /// It has the last copy of a home that the later ones lack, or tells since when that home is deleted.
    LastOfHome,
    /// An unfinished restore reads it.
    Restore,
    /// It is of a copy of the cluster, or has writes that a rollback of all disks has undone.
    OtherHistory,
    /// The cluster may be a copy, whose original has not shown itself yet.
    PossibleOriginal,
}

impl fmt::Display for KeptFor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Newest => "it is one of the newest of its cluster",
            Self::Recent => "it is within the time that the schedule covers",
            Self::Archive => "`backup archive` is adding to it",
            Self::FutureDate => "its date is in the future",
            Self::LaterWrites => "it has later writes than the backup with the newest date",
            Self::Incomplete => "it lacks a part or has a damaged one, and does not count",
            Self::Link => "it is behind a symbolic link",
            Self::UnknownCluster => "its cluster is not known",
            Self::NotSelected => "it is not selected",
            Self::FillsGap => "it is the last one with data that the newest backup may lack",
            Self::LastOfHome => {
                "it has the last copy of a home, or is the first one after the deletion of a home"
            }
            Self::OtherHistory => "another history of this cluster has it",
            Self::PossibleOriginal => "this cluster may be a copy, and its original may need it",
            Self::Restore => "an unfinished restore reads it",
        })
    }
}

/// What stays of each history, as in [`Removal::Superseded`].
#[derive(Clone, Copy)]
struct Policy {
    keep: usize,
    every: Option<Duration>,
}

/// A backup, and why it stays; `None` if it goes.
pub(super) type Decision<'a> = (&'a Stored, Option<KeptFor>);

impl Repository {
    /// Decides about each backup, and keeps their order.
    pub(super) async fn decide<'a>(
        &self,
        backups: &'a [Stored],
        removal: &Removal,
        now_ms: u64,
    ) -> Result<Vec<Decision<'a>>, BackupError> {
        let clusters: BTreeSet<&Option<String>> =
            backups.iter().map(|one| &one.cluster).collect_btree();
        let mut decisions = Vec::new();
        for cluster in clusters {
            let own: Vec<&Stored> = backups.iter().filter(|one| one.cluster == *cluster).collect();
            let all = |kept| own.iter().map(move |backup| (*backup, kept));
            match removal {
                Removal::Superseded { cluster: only @ Some(_), .. } if only != cluster => {
                    decisions.extend(all(Some(KeptFor::NotSelected)));
                }
                Removal::Superseded { .. } if cluster.is_none() => {
                    decisions.extend(all(Some(KeptFor::UnknownCluster)));
                }
                Removal::Superseded { keep, every, .. } => {
                    let policy = Policy { keep: *keep, every: *every };
                    decisions.extend(self.supersede_in_branches(&own, policy, now_ms).await?);
                }
                Removal::Cluster(id) => {
                    let is_named = cluster.as_ref() == Some(id);
                    decisions.extend(own.iter().map(|backup| named(backup, is_named)));
                }
                Removal::Backups(ids) => {
                    let own: Vec<_> =
                        own.iter().map(|backup| named(backup, ids.contains(&backup.id))).collect();
                    if let Some(id) = cluster
                        && !self.leaves_one(&own).await?
                    {
                        return Err(PruneError::LastOfCluster(id.clone()).into());
                    }
                    homes::check_none_is_last(&own)?;
                    decisions.extend(own);
                }
            }
        }
        if !matches!(removal, Removal::Superseded { .. }) && !self.leaves_one(&decisions).await? {
            return Err(PruneError::LastOfLocation.into());
        }
        decisions.sort_by_key(|(backup, _)| &backup.manifest.name);
        Ok(decisions)
    }

    /// Decides about the backups of one cluster. One stays if any of its histories keeps it.
    async fn supersede_in_branches<'a>(
        &self,
        backups: &[&'a Stored],
        policy: Policy,
        now_ms: u64,
    ) -> Result<Vec<Decision<'a>>, BackupError> {
        let present = backups.iter().rev().filter(|one| !is_of_future(&one.id, now_ms));
        let branches = Ancestry::all(&Vec::from_iter(present.map(|one| &one.position)));
        if branches.len() < 2 {
            return self.supersede(backups, policy, now_ms).await;
        }
        let mut verdicts = Vec::new();
        for branch in branches {
            let own = backups.iter().copied().filter(|one| branch.contains(&one.position));
            verdicts.extend(self.supersede(&Vec::from_iter(own), policy, now_ms).await?);
        }
        let decide = |backup: &&'a Stored| {
            let own = verdicts.iter().filter(|(one, _)| one.id == backup.id).map(|it| it.1);
            (*backup, own.reduce(Option::or).unwrap_or(Some(KeptFor::OtherHistory)))
        };
        let mut decisions: Vec<_> = backups.iter().map(decide).collect();
        // Without lineages, only the members of some backups show that there are two histories.
        let kept = decisions.iter().filter(|(_, reason)| reason.is_some());
        let kept = Vec::from_iter(kept.map(|(one, _)| &one.position));
        let shows_fork =
            |(one, _): &&mut Decision<'_>| kept.iter().any(|it| it.conflicts_with(&one.position));
        if let Some((_, reason)) = decisions.iter_mut().rfind(shows_fork) {
            reason.get_or_insert(KeptFor::OtherHistory);
        }
        Ok(decisions)
    }

    /// Decides about the backups of one history.
    async fn supersede<'a>(
        &self,
        backups: &[&'a Stored],
        policy: Policy,
        now_ms: u64,
    ) -> Result<Vec<Decision<'a>>, BackupError> {
        let mut unreadable = BTreeSet::new();
        loop {
            let mut decisions = by_date(backups, policy.keep, &unreadable, now_ms);
            keep_recent(&mut decisions, policy, &unreadable, now_ms);
            let sources = homes::keep_last_copies(&mut decisions, &unreadable, now_ms);
            match self.first_unreadable(&decisions, &sources).await? {
                Some(backup) => unreadable.insert(backup.id.as_str()),
                None => return Ok(decisions),
            };
        }
    }

    /// Reads back the backups that replace others: the newest one, and the sources of homes. Returns one that is damaged.
    async fn first_unreadable<'a>(
        &self,
        decisions: &[Decision<'a>],
        sources: &homes::Sources<'a>,
    ) -> Result<Option<&'a Stored>, BackupError> {
        let newest = decisions.iter().position(|(_, kept)| *kept == Some(KeptFor::Newest));
        for (position, (backup, _)) in decisions.iter().enumerate() {
            let mut replaced = going(decisions);
            if Some(position) != newest {
                let Some(homes) = sources.get(backup.id.as_str()) else { continue };
                replaced.retain(|other| homes.iter().any(|id| other.home_copies.contains_key(id)));
            }
            if !self.can_replace(backup, &replaced).await? {
                return Ok(Some(*backup));
            }
        }
        Ok(None)
    }

    /// Returns whether a backup that can be restored stays, if one goes.
    async fn leaves_one(&self, decisions: &[Decision<'_>]) -> Result<bool, BackupError> {
        let mut going = going(decisions);
        going.retain(|backup| backup.condition == Condition::Whole);
        for (backup, kept) in decisions.iter().rev() {
            if kept.is_some()
                && backup.condition == Condition::Whole
                && self.can_replace(backup, &going).await?
            {
                return Ok(true);
            }
        }
        Ok(going.is_empty())
    }
}

/// Decides about a backup that an order may name.
fn named(backup: &Stored, is_named: bool) -> Decision<'_> {
    let linked = backup.manifest.is_linked.then_some(KeptFor::Link);
    (backup, if is_named { linked } else { Some(KeptFor::NotSelected) })
}

/// Returns the backups that go, without those whose chunks are not known.
fn going<'a>(decisions: &[Decision<'a>]) -> Vec<&'a Stored> {
    let going = decisions.iter().filter(|(_, kept)| kept.is_none()).map(|(backup, _)| *backup);
    going.filter(|backup| backup.condition != Condition::Damaged).collect()
}

/// Decides about the backups of one history; returns the newest first.
fn by_date<'a>(
    backups: &[&'a Stored],
    keep: usize,
    unreadable: &BTreeSet<&str>,
    now_ms: u64,
) -> Vec<Decision<'a>> {
    let latest_ms = now_ms.saturating_add(CLOCK_ERROR_S.unsigned_abs() * 1_000);
    let points = backups.iter().filter(|backup| backup.condition != Condition::Damaged);
    let points = points.filter_map(|backup| Some((backup.last_point_ms?, &backup.id)));
    let archived = points.filter(|(point_ms, _)| *point_ms <= latest_ms).max().map(|(_, id)| id);
    let mut counted: Vec<&Stored> = Vec::new();
    let mut decisions = Vec::new();
    // The gaps of the newest backup that no backup so far fills.
    let mut gaps: Vec<&Gap> = Vec::new();
    for &backup in backups.iter().rev() {
        let is_whole = backup.condition == Condition::Whole && !unreadable.contains(&*backup.id);
        let open_gaps = gaps.len();
        gaps.retain(|gap| !(is_whole && backup.fills(gap)));
        let fills = (gaps.len() < open_gaps).then_some(KeptFor::FillsGap);
        let kept = match counted.first() {
            _ if backup.manifest.is_linked => Some(KeptFor::Link),
            _ if is_of_future(&backup.id, now_ms) => Some(KeptFor::FutureDate),
            Some(newest) if counted.len() >= keep => {
                let later = (!newest.covers(backup)).then_some(KeptFor::LaterWrites);
                (archived == Some(&backup.id)).then_some(KeptFor::Archive).or(later).or(fills)
            }
            _ if is_whole => {
                if counted.is_empty() {
                    gaps.extend(&backup.gaps);
                }
                counted.push(backup);
                Some(KeptFor::Newest)
            }
            _ => Some(KeptFor::Incomplete),
        };
        decisions.push((backup, kept));
    }
    decisions
}

/// Keeps the backups of one history that are within the time which its schedule covers. The newest is given first.
fn keep_recent(
    decisions: &mut [Decision<'_>],
    Policy { keep, every }: Policy,
    unreadable: &BTreeSet<&str>,
    now_ms: u64,
) {
    let Some(every) = every else { return };
    let mut dates_s = Vec::new();
    for (backup, _) in &*decisions {
        let is_whole = backup.condition == Condition::Whole && !unreadable.contains(&*backup.id);
        if is_whole && !is_of_future(&backup.id, now_ms) {
            dates_s.push(complete_ms(&backup.id) / 1_000);
        }
    }
    let expired_until_s = span::expired_until_s(&dates_s, keep, every);
    for (backup, kept) in decisions {
        // A damaged manifest gives nothing back, and would stop every clean-up for as long as it stays.
        let is_readable = backup.condition != Condition::Damaged;
        if is_readable && expired_until_s.is_none_or(|until_s| backup.end_ms() / 1_000 > until_s) {
            kept.get_or_insert(KeptFor::Recent);
        }
    }
}
