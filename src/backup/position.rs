//! Compares backups, restore points and clusters by their lineages and members: which one continues which.

use std::collections::BTreeSet;

use tetrarch_wire::Lineage;

use super::id::time_of;
use super::legacy::members::Members;
use super::limits::{CLOCK_ERROR_S, NODE_CLOCKS_DIFFER_MS};
use super::manifest::{Manifest, Point};

/// Where a backup, a restore point or a cluster is in a history.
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

    pub(super) fn at(lineage: Option<Lineage>, moment_ms: u64) -> Self {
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
