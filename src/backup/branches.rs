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

use super::choice::{Candidates, State, Stored, Wanted};
use super::error::BackupError;
use super::error::choice::{Branch, ChoiceError};
use super::listing::is_lost;
use super::manifest::Point;
use super::position::{Ancestry, Position};
use super::repository::Repository;
use tetrarch_runtime::boxed;
use tetrarch_wire::Lineage;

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
    #[boxed]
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
