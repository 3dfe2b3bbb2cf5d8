//! Tells the histories of one cluster id apart, by the lineage in each backup and restore point.
//!
//! ```text
//!   A --- B --- C --- D        the original; or what was undone when all disks went back to B
//!          '--- E --- F        a copy of the disks at B; or the cluster after that rollback
//! ```
//!
//! D and F are the tips of two *branches*, and A and B belong to both. A backup from before the upgrade from release
//! 0.4.0 was finalized has no lineage. It belongs to each history that has recorded it, or a later one of its kind,
//! unless the processes of its nodes prove otherwise (`members`).

use std::collections::BTreeSet;
use std::fmt;

use tetrarch_wire::Lineage;

use super::choice::{Candidates, ChoiceError, State, Stored, Wanted};
use super::error::BackupError;
use super::id::{time_of, time_text};
use super::limits::{CLOCK_ERROR_S, NODE_CLOCKS_DIFFER_MS};
use super::listing::is_lost;
use super::manifest::{Manifest, Point};
use super::members::Members;
use super::repository::Repository;

/// The place of a backup, a restore point or a cluster in a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub lineage: Option<Lineage>,
    /// The earliest time at which its cluster can have recorded it.
    recorded_ms: u64,
    members: Members,
}

impl Position {
    pub(super) fn of_cluster(lineage: Option<Lineage>) -> Self {
        Self::at(lineage, 0)
    }

    pub(super) fn with_members(self, members: Members) -> Self {
        Self { members, ..self }
    }

    pub(super) fn of_backup(backup: &Manifest) -> Self {
        // The id has the time of the client's clock.
        let by_id =
            || u64::try_from(time_of(&backup.id)? - CLOCK_ERROR_S).ok().map(|it| it * 1_000);
        Self::at(backup.lineage.clone(), backup.moment_ms.or_else(by_id).unwrap_or(0))
            .with_members(backup.members.clone().unwrap_or_default())
    }

    /// Returns the position of a restore point of this backup.
    pub(super) fn of_point(&self, point: &Point) -> Self {
        let members = point.members.as_ref().unwrap_or(&self.members);
        Self::at(point.lineage.clone(), point.moment_ms).with_members(members.clone())
    }

    fn at(lineage: Option<Lineage>, moment_ms: u64) -> Self {
        let recorded_ms = moment_ms.saturating_sub(NODE_CLOCKS_DIFFER_MS);
        Self { lineage, recorded_ms, members: Members::default() }
    }

    /// Returns the addresses of the nodes; none for a backup of a release up to 0.4.0.
    pub(super) fn addresses(&self) -> &BTreeSet<String> {
        self.lineage.as_ref().map_or(&self.members.addresses, |it| &it.addresses)
    }

    /// Returns whether most of these addresses are not those of this position. A copy needs a quorum, so that holds
    /// for it unless its network is isolated.
    pub(super) fn has_left(&self, addresses: &BTreeSet<String>) -> bool {
        let own = self.addresses();
        !own.is_empty() && 2 * addresses.difference(own).count() > addresses.len()
    }

    /// Returns whether the members prove another history, where lineages cannot.
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        let lacks = |one: &Self, other: &Self| {
            other.lineage.is_none() && one.members.lacks_record(other.recorded_ms)
        };
        (self.lineage.is_none() || other.lineage.is_none())
            && (self.members.ran_beside(&other.members) || lacks(self, other) || lacks(other, self))
    }

    /// Returns whether another position is in the past of this one. Without lineages, only the members tell.
    pub(super) fn continues(&self, other: &Self) -> bool {
        match (&self.lineage, &other.lineage) {
            _ if self.conflicts_with(other) => false,
            (Some(own), Some(other)) => own.continues(other),
            (Some(own), None) => other.recorded_ms <= own.unmarked_until_ms,
            (None, Some(other)) => {
                other.has_unmarked_writer && self.recorded_ms > other.unmarked_until_ms
            }
            (None, None) => !self.has_left(other.addresses()),
        }
    }
}

/// A position, and those in its past. A lineage forgets its oldest marks, so a newer backup may have to vouch for one.
#[derive(Debug)]
pub(super) struct Ancestry<'a>(Vec<&'a Position>);

impl<'a> Ancestry<'a> {
    /// Selects the past of a position. The others are given from the newest on.
    pub(super) fn of(tip: &'a Position, others: impl Iterator<Item = &'a Position>) -> Self {
        let mut ancestry = Self(vec![tip]);
        for other in others {
            let mut marked = ancestry.0.iter().rev().filter(|it| it.lineage.is_some()).peekable();
            // A position without a lineage knows of others only their dates.
            let trusts_tip = marked.peek().is_none() || other.lineage.is_none();
            let is_continued = marked.any(|it| it.continues(other))
                || (trusts_tip && tip.continues(other))
                || (other.lineage.is_none() && ancestry.shares_a_process(other));
            if is_continued && !ancestry.0.iter().any(|it| it.conflicts_with(other)) {
                ancestry.0.push(other);
            }
        }
        ancestry
    }

    /// Returns one for each branch. The positions are given from the newest on.
    pub(super) fn all(positions: &[&'a Position]) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for (at, position) in positions.iter().enumerate() {
            if !all.iter().any(|branch| branch.contains(position)) {
                // Clocks may have dated a backup before one that it continues.
                let (newer, older) = positions.split_at(at);
                let newer = newer.iter().filter(|it| it.lineage.is_some());
                let newer = newer.filter(|_| position.lineage.is_some());
                let branch = Self::of(position, newer.chain(older).copied());
                all.retain(|other| !branch.contains(other.tip()));
                all.push(branch);
            }
        }
        all
    }

    fn shares_a_process(&self, other: &Position) -> bool {
        self.0.iter().any(|it| it.members.share_a_process(&other.members))
    }

    /// Returns the part without the positions that only their dates put into this past, although they name processes.
    /// Those may be of an original that has stopped before its copy was started.
    pub(super) fn proven(&self) -> Self {
        let mut proven = Self(vec![self.tip()]);
        for other in self.0.iter().skip(1) {
            if other.lineage.is_some()
                || other.members.processes.is_empty()
                || proven.shares_a_process(other)
            {
                proven.0.push(other);
            }
        }
        proven
    }

    pub(super) fn tip(&self) -> &'a Position {
        self.0.first().expect("it begins with its tip")
    }

    pub(super) fn contains(&self, position: &Position) -> bool {
        self.0.iter().any(|it| std::ptr::eq(*it, position))
    }
}

/// One history of a cluster in a backup location.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Branch {
    /// The ids of the backups that no other branch continues, the one with the newest data first.
    pub backups: Vec<String>,
    /// The time of its newest data, in milliseconds since 1970.
    pub last_ms: u64,
    /// The addresses of its nodes then; empty for a release up to 0.4.0.
    pub addresses: BTreeSet<String>,
}

impl fmt::Display for Branch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = Vec::from_iter(self.addresses.iter().map(String::as_str)).join(", ");
        let from = if addresses.is_empty() { "an older release" } else { &addresses };
        write!(f, "up to {}, from {from}: {}", time_text(self.last_ms), self.backups.join(" "))
    }
}

/// The last state of each backup of one cluster up to some time, the newest first.
pub(super) struct Histories<'a>(Vec<(State<'a>, Position)>);

impl Histories<'_> {
    fn branches(&self) -> Vec<Branch> {
        let all = Ancestry::all(&self.positions());
        let branch = |ancestry: &Ancestry<'_>| {
            let is_own = |position| {
                ancestry.contains(position)
                    && all.iter().filter(|it| it.contains(position)).count() == 1
            };
            let own = self.0.iter().filter(|(_, position)| is_own(position)).map(|it| it.0);
            Branch {
                last_ms: own.clone().next().map_or(0, |state| state.end_ms()),
                backups: own.map(|state| state.backup.id.clone()).collect(),
                addresses: ancestry.tip().addresses().clone(),
            }
        };
        all.iter().map(branch).collect()
    }

    fn positions(&self) -> Vec<&Position> {
        self.0.iter().map(|(_, position)| position).collect()
    }

    /// Returns the backups that a restore leaves out, because its target is their cluster and has left their history
    /// for good. `target` has a new mark. Fails if the user must choose.
    pub(super) fn abandoned(&self, target: Option<&Lineage>) -> Result<Vec<String>, ChoiceError> {
        let branches = self.branches();
        let cluster = self.0.first().and_then(|(state, _)| state.backup.cluster.as_ref());
        let target = target.filter(|it| it.is_current && Some(&it.cluster) == cluster).cloned();
        let (own, foreign): (Vec<_>, Vec<_>) = match Position::of_cluster(target) {
            Position { lineage: None, .. } if branches.len() > 1 => {
                return Err(ChoiceError::Forked(branches));
            }
            Position { lineage: None, .. } => return Ok(Vec::new()),
            target => {
                let past = Ancestry::of(&target, self.positions().into_iter());
                self.0.iter().partition(|(_, it)| past.contains(it) || it.continues(&target))
            }
        };
        if foreign.is_empty()
            || (branches.len() == 1 && foreign.iter().all(|(_, it)| it.lineage.is_none()))
        {
            return Ok(Vec::new());
        }
        // After the last rollback, only the target has written. Two writers would have taken turns.
        let has_ended = |(other, position): &&(State<'_>, Position)| {
            let unshared = own.iter().filter(|(_, it)| !position.continues(it));
            unshared.map(|(state, _)| state.backup.end_ms()).min() > Some(other.end_ms())
        };
        match foreign.iter().all(has_ended) {
            true => Ok(foreign.iter().map(|(state, _)| state.backup.id.clone()).collect()),
            false => Err(ChoiceError::Forked(branches)),
        }
    }
}

impl Repository {
    /// Returns the histories that the location has of a cluster.
    ///
    /// # Errors
    ///
    /// When the location cannot be read, or has no backup of that cluster.
    pub async fn branches(&self, cluster: &str, now_ms: u64) -> Result<Vec<Branch>, BackupError> {
        let wanted = Wanted { cluster: Some(cluster.to_owned()), now_ms, ..Wanted::default() };
        Ok(self.histories(&self.stored().await?, &wanted).await?.branches())
    }

    pub(super) async fn histories<'a>(
        &self,
        all: &'a [Stored],
        wanted: &'a Wanted,
    ) -> Result<Histories<'a>, BackupError> {
        let mut found = Vec::new();
        for state in Candidates::new(all, wanted)?.states() {
            found.push((state, self.position(state).await?));
        }
        found.sort_by_key(|(state, _)| std::cmp::Reverse(state.end_ms()));
        Ok(Histories(found))
    }

    async fn position(&self, state: State<'_>) -> Result<Position, BackupError> {
        if let Some(point_ms) = state.point_ms {
            for (_, name) in self.points(&state.backup.id).await?.range(..=point_ms).rev() {
                match self.record::<Point>(name).await {
                    Err(error) if is_lost(&error) => {}
                    point => return point.map(|it| state.backup.position.of_point(&it)),
                }
            }
        }
        Ok(state.backup.position.clone())
    }
}

#[cfg(test)]
mod tests;
