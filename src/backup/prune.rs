//! Removes backups, and what only they have.
//!
//! Promises: a chunk or a point goes only after each manifest that needs it is gone for good, so a clean-up that
//! is interrupted or refused leaves each listed backup whole. Nothing behind a symbolic link goes. `retention`
//! decides which backups go.

use std::collections::BTreeSet;

use object_store::path::Path;

use super::directory::on_disk;
use super::error::{BackupError, PruneError};
use super::id::time_of;
use super::limits::BEFORE_MOVE_KEPT_FOR;
use super::listing::Object;
use super::location::Location;
use super::names::{BACKUPS, POINTS, backup_id};
use super::position::{Ancestry, Position};
use super::repository::Repository;
use super::retention::{KeptFor, Removal};
use super::sources::Unfinished;
use super::survey::{Condition, Stored, Survey};
use tetrarch_runtime::{CollectBTree, boxed};

/// What a clean-up has removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Pruned {
    /// Backups.
    pub backups: u64,
    /// Chunks that no other backup has.
    pub chunks: u64,
}

/// What a clean-up does with a backup.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Planned {
    /// The id of the backup.
    pub id: String,
    /// The id of its cluster.
    pub cluster: Option<String>,
    /// Why it stays; `None` if it goes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<KeptFor>,
}

/// What a clean-up would remove.
#[derive(Debug)]
pub struct PrunePlan {
    survey: Survey,
    /// In the order of the survey.
    backups: Vec<Planned>,
    /// The chunks that a failed backup of this process has added, if only those may be removed.
    only: Option<BTreeSet<Path>>,
}

impl PrunePlan {
    /// Returns all backups of the location, the oldest first.
    pub fn backups(&self) -> &[Planned] {
        &self.backups
    }

    /// Keeps the backups that unfinished restores read.
    pub(super) fn keep_sources(&mut self, restores: &[Unfinished]) {
        for backup in &mut self.backups {
            if restores.iter().any(|restore| restore.backup == backup.id) {
                backup.reason.get_or_insert(KeptFor::Restore);
            }
        }
    }

    /// Keeps the backups that a cluster cannot prove to be only its own. A copy learns of its original when that
    /// answers its first backup, so the first clean-up of a process removes no more than the original would. A backup
    /// without addresses counts as one from the addresses of the `founders`.
    pub(super) fn keep_foreign(
        &mut self,
        cluster: &Position,
        founders: &BTreeSet<String>,
        is_first: bool,
        now_ms: u64,
    ) {
        let all = self.survey.backups.iter().zip(&mut self.backups).rev();
        let mut selected: Vec<_> =
            all.filter(|(_, planned)| planned.reason != Some(KeptFor::NotSelected)).collect();
        let positions: Vec<&Position> = selected.iter().map(|it| &it.0.position).collect();
        let own = Ancestry::of(cluster, positions.iter().copied());
        let mut others = Ancestry::all(&positions);
        others.retain(|branch| !own.contains(branch.tip()));
        let is_recent = |backup: &Stored| {
            time_of(&backup.id).is_some_and(|at| {
                at.unsigned_abs() + BEFORE_MOVE_KEPT_FOR.as_secs() > now_ms / 1_000
            })
        };
        let is_before_move = |backup: &Stored| cluster.has_left(backup.position.addresses());
        let has_just_moved = selected.iter().any(|it| is_before_move(it.0) && is_recent(it.0));
        let proven = own.proven();
        let may_be_shared = |backup: &Stored| match backup.position.addresses().is_empty() {
            _ if !proven.contains(&backup.position) && is_recent(backup) => true,
            true => cluster.has_left(founders) && is_recent(backup),
            false => has_just_moved && is_before_move(backup),
        };
        let mut has_removed = false;
        for (backup, planned) in selected.iter_mut().rev().filter(|it| it.1.reason.is_none()) {
            let position = &backup.position;
            if !own.contains(position) || others.iter().any(|it| it.contains(position)) {
                planned.reason = Some(KeptFor::OtherHistory);
            } else if may_be_shared(backup) || (is_first && has_removed) {
                planned.reason = Some(KeptFor::PossibleOriginal);
            } else {
                has_removed = true;
            }
        }
    }

    /// Returns the numbers of the backups and chunks that go.
    pub fn totals(&self) -> Pruned {
        let (_, chunks) = self.unused(&self.with(Option::is_some));
        let chunks = removable(&chunks).len();
        let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        Pruned { backups: count(self.with(Option::is_none).len()), chunks: count(chunks) }
    }

    /// Returns the number of the chunks that no backup needs, and that stay since a symbolic link leads to them.
    pub fn linked_chunks(&self) -> usize {
        let (_, chunks) = self.unused(&self.with(Option::is_some));
        chunks.iter().filter(|chunk| chunk.is_linked).count()
    }

    fn with(&self, reason: fn(&Option<KeptFor>) -> bool) -> Vec<&Stored> {
        let all = self.survey.backups.iter().zip(&self.backups);
        all.filter(|(_, planned)| reason(&planned.reason)).map(|(backup, _)| backup).collect()
    }

    /// Returns the points and the chunks that none of some backups needs.
    fn unused(&self, staying: &[&Stored]) -> (Vec<&Object>, Vec<&Object>) {
        let Survey { points, chunks, .. } = &self.survey;
        // Without any manifest, their folder may only have been moved or not be mounted.
        let lacks_manifests = staying.is_empty() && self.only.is_none();
        if lacks_manifests || staying.iter().any(|one| one.condition == Condition::Damaged) {
            return (Vec::new(), Vec::new());
        }
        let ids: BTreeSet<_> =
            staying.iter().map(|backup| Some(backup.id.as_str())).collect_btree();
        let used: BTreeSet<_> =
            staying.iter().flat_map(|backup| backup.chunks.keys()).collect_btree();
        let chunks = chunks.iter().filter(|chunk| !used.contains(&chunk.name));
        if let Some(only) = &self.only {
            return (Vec::new(), chunks.filter(|chunk| only.contains(&chunk.name)).collect());
        }
        let points = points.iter().filter(|point| !ids.contains(&backup_id(&point.name)));
        (points.collect(), chunks.collect())
    }
}

fn removable(objects: &[&Object]) -> Vec<Path> {
    objects.iter().filter(|object| !object.is_linked).map(|object| object.name.clone()).collect()
}

impl Repository {
    /// Returns what a clean-up would remove. Changes nothing.
    ///
    /// # Errors
    ///
    /// When the location cannot be read, the order names something that is not there or the last backup that can be
    /// restored, or the manifest of a backup that stays is damaged.
    #[boxed]
    pub async fn plan_prune(
        &self,
        removal: &Removal,
        now_ms: u64,
    ) -> Result<PrunePlan, BackupError> {
        let survey = self.survey().await?;
        match removal {
            Removal::Superseded { cluster: None, .. } => {}
            Removal::Superseded { cluster: Some(id), .. } | Removal::Cluster(id) => {
                if !survey.backups.iter().any(|backup| backup.cluster.as_ref() == Some(id)) {
                    return Err(PruneError::NoCluster(id.clone()).into());
                }
            }
            Removal::Backups(ids) => {
                let is_missing = |id: &&String| survey.backups.iter().all(|one| one.id != **id);
                if let Some(id) = ids.iter().find(is_missing) {
                    return Err(BackupError::Missing(id.clone()));
                }
            }
        }
        let mut backups = Vec::new();
        for (backup, reason) in self.decide(&survey.backups, removal, now_ms).await? {
            // An order that names backups is carried out: it is the way to remove damaged ones one by one.
            let is_named = matches!(removal, Removal::Backups(_));
            if backup.condition == Condition::Damaged && reason.is_some() && !is_named {
                return Err(PruneError::Damaged(backup.id.clone()).into());
            }
            backups.push(Planned {
                id: backup.id.clone(),
                cluster: backup.cluster.clone(),
                reason,
            });
        }
        Ok(PrunePlan { survey, backups, only: None })
    }

    /// Returns the plan of a clean-up that removes only the unused chunks among `own`, which a failed backup has added.
    pub(super) async fn plan_keeping_all(
        &self,
        own: BTreeSet<Path>,
    ) -> Result<PrunePlan, BackupError> {
        let survey = self.survey().await?;
        let mut backups = Vec::new();
        for Stored { id, cluster, condition, .. } in &survey.backups {
            if *condition == Condition::Damaged {
                return Err(PruneError::Damaged(id.clone()).into());
            }
            let reason = Some(KeptFor::NotSelected);
            backups.push(Planned { id: id.clone(), cluster: cluster.clone(), reason });
        }
        Ok(PrunePlan { survey, backups, only: Some(own) })
    }

    /// Removes what a plan says. The location must have been open to remove backups since before the plan was made.
    ///
    /// # Errors
    ///
    /// When the store fails or refuses a removal. A backup that stays then keeps all its parts, and what only the
    /// removed backups had is removed all the same.
    #[boxed]
    pub async fn carry_out(&self, plan: &PrunePlan) -> Result<Pruned, BackupError> {
        let going = plan.with(Option::is_none);
        let mut failure = None;
        for backup in &going {
            failure = failure.or(self.remove(vec![backup.manifest.name.clone()]).await.err());
        }
        let mut staying = plan.with(Option::is_some);
        for name in self.list(&Path::from(BACKUPS)).await? {
            if let Some(backup) = going.iter().find(|backup| backup.manifest.name == name) {
                failure = failure.or(Some(PruneError::Stayed(backup.id.clone()).into()));
                staying.push(backup);
            } else if staying.iter().all(|backup| backup.manifest.name != name) {
                return Err(PruneError::Added(name.to_string()).into());
            }
        }
        // Also without a removal: a clean-up that was killed may have left one that is not durable.
        self.sync_manifests().await?;
        let (points, chunks) = plan.unused(&staying);
        let points = removable(&points);
        failure = failure.or(self.remove(points.clone()).await.err());
        self.remove_folders(&points).await;
        let chunks = self.remove(removable(&chunks)).await;
        let backups = u64::try_from(going.len()).unwrap_or(u64::MAX);
        failure.map_or(chunks, Err).map(|chunks| Pruned { backups, chunks })
    }

    /// Makes the removal of manifests durable, so that a power cut cannot bring one back without its chunks.
    async fn sync_manifests(&self) -> Result<(), BackupError> {
        let Location::Directory(directory) = &self.location else { return Ok(()) };
        let folder = directory.join(BACKUPS);
        #[allow(clippy::disallowed_methods, reason = "backups are no files of the node")]
        let synced = on_disk(move || match std::fs::File::open(folder) {
            // The first backup has not come that far.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            opened => opened?.sync_all(),
        });
        let synced = self.waits.during("sync", &BACKUPS, synced).await;
        synced.map_err(|source| self.error("sync", &Path::from(BACKUPS), source))
    }

    /// Removes the folders of points that were removed, unless they have other files.
    async fn remove_folders(&self, points: &[Path]) {
        let Location::Directory(directory) = &self.location else { return };
        let ids: BTreeSet<&str> = points.iter().filter_map(backup_id).collect_btree();
        for folder in ids.into_iter().map(|id| directory.join(POINTS).join(id)) {
            let removed = on_disk(move || std::fs::remove_dir(folder));
            self.waits.during("remove", &"a folder of restore points", removed).await.ok();
        }
    }
}

#[cfg(test)]
mod tests;
