//! Later moments of a backup: what has changed in the cluster since then, at regular intervals.
//!
//! ```text
//!   backup ---> point ---> point ---> point      each has the changes since the one before
//!                             '--- a restore takes those up to the wanted time
//! ```
//!
//! Promises: each point is one moment of all groups, as the backup itself. A restore never skips a point: if one
//! is missing or damaged, the restore fails. Relies on: the histories of the nodes. If the cluster no longer has
//! a change that is needed, or the backup was removed, the next moment is a new backup.

use std::collections::{BTreeMap, BTreeSet};

use tetrarch_wire::NamespaceView;

use super::access::SavedAccess;
use super::changes::settings;
use super::create::{BackupReader, CutPolicy, Source, create, is_recorded};
use super::error::BackupError;
use super::manifest::{FORMAT, Manifest, Point};
use super::repository::Repository;
use tetrarch_runtime::Env;

/// What an archive has stored last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Archive {
    cluster: Option<String>,
    backup: String,
    /// The last point, or the backup itself.
    moment_ms: u64,
    /// The index up to which it has each group.
    indexes: BTreeMap<u64, u64>,
    namespaces: Vec<NamespaceView>,
    access: Option<SavedAccess>,
}

/// What a step of an archive has stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Archived {
    /// A new backup, with its id.
    Backup(String),
    /// The changes since the last moment, in bytes.
    Changes(u64),
    /// Nothing, because nothing has changed.
    Nothing,
}

impl Archive {
    /// Returns the state of a backup with all its points; `None` if the backup is not of one moment.
    fn of(backup: Manifest) -> Option<Self> {
        let (moment_ms, indexes) = (backup.moment_ms?, backup.indexes());
        let Manifest { cluster, id, namespaces, access, .. } = backup;
        Some(Self { cluster, backup: id, moment_ms, indexes, namespaces, access })
    }

    /// Returns the id of the cluster.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Stores the present moment of a cluster: as a point of the newest backup of one moment, or as a new
    /// backup.
    ///
    /// `last` is what the step before has returned.
    ///
    /// # Errors
    ///
    /// When the cluster does not answer, or nothing can be stored. The next step then has the changes.
    pub async fn step(
        last: Option<Self>,
        repository: &Repository,
        source: Source<'_>,
        env: &Env,
    ) -> Result<(Self, Archived), BackupError> {
        let known = match last {
            Some(last) if last.is_newest(repository).await? => Some(last),
            // Another process has added a point, or the backup was removed.
            _ => Self::newest(repository, &source).await?,
        };
        if let Some(known) = known {
            match known.add_point(repository, source.clone(), env).await {
                Err(BackupError::Gone(_)) => {}
                added => return added,
            }
        }
        Self::begin(repository, source, env).await
    }

    /// Returns whether the backup is still there, and no point was added since.
    async fn is_newest(&self, repository: &Repository) -> Result<bool, BackupError> {
        let is_there = repository.ids().await?.contains(&self.backup);
        let last = repository.last_point(&self.backup).await?;
        Ok(is_there && last.is_none_or(|last| last == self.moment_ms))
    }

    /// Makes a new backup, from which the next steps go on.
    ///
    /// # Errors
    ///
    /// As [`Archive::step`].
    pub async fn begin(
        repository: &Repository,
        source: Source<'_>,
        env: &Env,
    ) -> Result<(Self, Archived), BackupError> {
        let made =
            create(repository, Source { cut_policy: CutPolicy::Required, ..source }, env).await?;
        let id = made.id.clone();
        let archive = Self::of(made).expect("the backup is of one moment");
        Ok((archive, Archived::Backup(id)))
    }

    /// Returns the newest backup of one moment of this cluster.
    async fn newest(
        repository: &Repository,
        source: &Source<'_>,
    ) -> Result<Option<Self>, BackupError> {
        let cluster = source.client.cluster().await.map_err(|source| {
            let what = "cannot read the cluster's state".to_owned();
            BackupError::Cluster { what, source }
        })?;
        let Ok(newest) = repository.at(None, u64::MAX).await else { return Ok(None) };
        let is_same = cluster.cluster.is_some() && newest.cluster == cluster.cluster;
        Ok(Self::of(newest).filter(|_| is_same))
    }

    async fn add_point(
        mut self,
        repository: &Repository,
        source: Source<'_>,
        env: &Env,
    ) -> Result<(Self, Archived), BackupError> {
        let failed = |what: &str| {
            let what = what.to_owned();
            move |source| BackupError::Cluster { what, source }
        };
        let client = source.client.clone();
        let cluster = client.cluster().await.map_err(failed("cannot read the cluster's state"))?;
        if cluster.cluster != self.cluster {
            return Err(BackupError::Gone(Vec::new()));
        }
        let mut reader = BackupReader::new(repository, source, env);
        let moment = reader.moment(&cluster, &self.indexes).await?;
        let namespaces = moment.namespaces;
        if !continues(&self.namespaces, &namespaces) {
            return Err(BackupError::Gone(Vec::new()));
        }
        let access = SavedAccess::read(reader.client())
            .await?
            .filter(|new| self.access.as_ref() != Some(new));
        if moment.changes.is_empty()
            && access.is_none()
            && settings(&namespaces) == settings(&self.namespaces)
        {
            return Ok((self, Archived::Nothing));
        }
        let late_leases = reader.late_leases().await?;
        reader.finish_uploads().await?;
        let point = Point {
            format: FORMAT,
            backup: self.backup.clone(),
            // Points are in the order of their moments, whatever the clocks of the nodes say.
            moment_ms: moment.wall_ms.max(self.moment_ms + 1),
            follows_ms: Some(self.moment_ms),
            namespaces,
            changes: moment.changes,
            late_leases,
            access,
        };
        repository.put_point(&point).await?;
        let chunks = point.changes.iter().flat_map(|changes| &changes.chunks);
        let bytes = chunks.map(|chunk| chunk.bytes).sum();
        self.moment_ms = point.moment_ms;
        self.indexes.extend(point.changes.iter().map(|changes| (changes.group, changes.last)));
        self.namespaces = point.namespaces;
        self.access = point.access.or(self.access);
        Ok((self, Archived::Changes(bytes)))
    }
}

/// Returns whether the changes of these namespaces lead from the old ones to the new ones. Points have no writes
/// of eventual namespaces and of those without history: these have what the backup has.
fn continues(old: &[NamespaceView], new: &[NamespaceView]) -> bool {
    let eventual = |all: &[NamespaceView]| -> BTreeSet<u64> {
        all.iter().filter(|one| one.mode == "eventual").map(|one| one.id).collect()
    };
    let is_alike = |new: &NamespaceView| {
        let old = old.iter().find(|old| old.id == new.id);
        old.map_or(is_recorded(new), |old| is_recorded(old) == is_recorded(new))
    };
    eventual(old) == eventual(new) && new.iter().all(is_alike)
}
