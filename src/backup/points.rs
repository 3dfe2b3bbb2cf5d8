//! The restore points of a backup: what has changed in the cluster since then, at regular intervals.
//!
//! ```text
//!   backup ---> point ---> point ---> point      each has the changes since the one before
//!                             '--- a restore takes those up to the wanted time
//! ```
//!
//! Promises: each point is one moment of all groups, as the backup itself. A restore never skips a point: if one
//! is missing or damaged, the restore fails. Relies on: the histories of the nodes. If the cluster no longer has
//! a change that is needed, or the backup was removed or has lost a part (`parts`), the next restore point is a new
//! backup. An archive continues only a backup of its own history. While nothing changes it keeps one idle point
//! (`restore_points`) up to date. A point may lack homes (`homes`). A namespace that the backup lacks, because it is new
//! or was missing, joins the next point (`copies`).

mod continuity;
mod parts;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::access::SavedAccess;
use super::choice::{Candidates, Wanted};
use super::copies::{Copies, Uncopied, with_gaps};
use super::create::{BackupReader, CutPolicy, Listing, Source, create};
use super::error::{BackupError, failed};
use super::homes::{SavedHome, check_none_missing, format_with, missing_names};
use super::id::{is_of_future, time_of};
use super::limits::AT_GAP_QUIET_MAX_MS;
use super::listing::is_lost;
use super::manifest::{FORMAT_WITH_COPIES, GroupRows, Manifest, Point, settings};
use super::repository::{Repository, damaged};
use continuity::needs_full_backup_if;
use parts::Parts;
use tetrarch_runtime::{Env, causes};
use tetrarch_wire::{Lineage, NamespaceView};

/// What an archive has stored last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Archive {
    cluster: Option<String>,
    /// That of the last point, or of the backup.
    lineage: Option<Lineage>,
    backup: String,
    /// The last point with a change, or the backup itself.
    moment_ms: u64,
    /// The times of the idle points after it: one, unless a removal has failed.
    idle: Vec<u64>,
    /// The index up to which it has each group.
    indexes: BTreeMap<u64, u64>,
    namespaces: Vec<NamespaceView>,
    homes: Vec<SavedHome>,
    access: Option<SavedAccess>,
    /// Whether its changes include those of leases, as they do from release 0.6.0 on.
    has_lease_log: bool,
    /// The ids of the eventual namespaces whose copies may lack the writes of a node.
    with_gaps: BTreeSet<u64>,
    /// Why the last step has made a full backup in place of a point.
    full_backup_reason: Option<String>,
    parts: Parts,
}

/// What a step of an archive has stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Archived {
    /// A new backup, with its id.
    Backup(String),
    /// The changes since the last restore point, in bytes.
    Changes(u64),
    /// Only the time, because nothing has changed.
    Nothing,
}

impl Archive {
    /// Returns the state of a backup that was brought to its last change; `None` if it is not of one moment.
    fn of(backup: Manifest, idle: Vec<u64>) -> Option<Self> {
        let (moment_ms, indexes) = (backup.moment_ms?, backup.indexes());
        let mut parts = Parts::default();
        parts.add_chunks(backup.chunks());
        let has_lease_log = backup.has_lease_log();
        let with_gaps = with_gaps(&backup.namespaces, &backup.gaps);
        let Manifest { cluster, lineage, id, namespaces, homes, access, .. } = backup;
        Some(Self {
            cluster,
            lineage,
            backup: id,
            moment_ms,
            idle,
            indexes,
            namespaces,
            homes,
            access,
            has_lease_log,
            with_gaps,
            full_backup_reason: None,
            parts,
        })
    }

    /// Returns the id of the cluster.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Returns whether the last point has a lineage.
    pub const fn has_lineage(&self) -> bool {
        self.lineage.is_some()
    }

    /// Returns why the last step has made a full backup in place of a point, as the words that follow "since".
    pub fn full_backup_reason(&self) -> Option<&str> {
        self.full_backup_reason.as_deref()
    }

    /// Returns the names of the homes that the last point lacks.
    pub fn missing_homes(&self) -> Vec<&str> {
        missing_names(&self.homes)
    }

    /// Checks that the last point has all homes.
    ///
    /// # Errors
    ///
    /// When one could not be read.
    pub fn check_homes(&self) -> Result<(), BackupError> {
        check_none_missing(&self.homes, "the restore point")
    }

    /// Returns the age of the backup that the archive continues.
    pub fn backup_age(&self, now_ms: u64) -> Duration {
        let made = time_of(&self.backup).and_then(|seconds| u64::try_from(seconds).ok());
        Duration::from_secs((now_ms / 1_000).saturating_sub(made.unwrap_or(0)))
    }

    /// Returns the time of the last point, or of the backup.
    fn last_ms(&self) -> u64 {
        self.idle.last().copied().unwrap_or(self.moment_ms)
    }

    /// Stores the present state of a cluster: as a point of the newest backup of one moment, or as a new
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
        let cluster = source
            .client
            .cluster_status()
            .await
            .map_err(failed("cannot read the cluster's state"))?
            .status
            .view;
        let now_ms = env.clock.wall_ms();
        // A restore leaves out a backup of the future, with all its points.
        let mut last = last
            .filter(|last| last.cluster == cluster.cluster && !is_of_future(&last.backup, now_ms));
        let is_current = match &mut last {
            Some(last) => last.is_current(repository, now_ms).await?,
            None => false,
        };
        let known = match is_current {
            true => last,
            false => {
                Self::newest(repository, cluster.cluster.as_deref(), now_ms, source.warn).await?
            }
        };
        let reason = if let Some(known) = known {
            let mut reader = BackupReader::open(repository, source.clone(), env).await?;
            let (holds, client) = (reader.holds.clone(), reader.client().clone());
            holds.want(&known.indexes);
            let added = Box::pin(known.add_point(repository, &mut reader, env));
            let added = holds.during(client, added).await;
            reader.drain_uploads().await;
            match added {
                Err(BackupError::NeedsFullBackup(reason)) => reason,
                Err(BackupError::Gone(groups)) => format!(
                    "the nodes do not have all changes of the groups {groups:?} after the last restore point: a \
                     `history` was off or too short, a namespace was restored, or the groups were resharded"
                ),
                added => return added,
            }
        } else {
            "the location has no backup of this cluster that can be continued".to_owned()
        };
        let (archive, archived) = Self::begin(repository, source, env).await?;
        Ok((Self { full_backup_reason: Some(reason), ..archive }, archived))
    }

    /// Returns whether the backup is still there with its parts, and no other process has added a point.
    pub(super) async fn is_current(
        &mut self,
        repository: &Repository,
        now_ms: u64,
    ) -> Result<bool, BackupError> {
        let is_there = repository.ids().await?.contains(&self.backup);
        let points = repository.points(&self.backup).await?;
        let last = points.keys().next_back().copied().unwrap_or(self.moment_ms);
        if !is_there || last != self.last_ms() || !self.parts.has_points(&points) {
            return Ok(false);
        }
        Ok(!self.parts.is_check_due(now_ms)
            || self.parts.lost_chunk(repository, now_ms).await?.is_none())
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
        let archive = Self::of(made, Vec::new()).expect("the backup is of one moment");
        Ok((archive, Archived::Backup(id)))
    }

    /// Returns the newest backup of one moment of a cluster; `None` if a restore would not take it, or
    /// would miss a part of it.
    pub(super) async fn newest(
        repository: &Repository,
        cluster: Option<&str>,
        now_ms: u64,
        warn: &(dyn Fn(&str) + Sync),
    ) -> Result<Option<Self>, BackupError> {
        let mut all = repository.stored().await?;
        all.retain(|one| {
            one.damage.is_some() || cluster.is_some() && one.cluster.as_deref() == cluster
        });
        let wanted = Wanted { one_moment: true, now_ms, ..Wanted::default() };
        let Ok(lead) = Candidates::new(&all, &wanted).and_then(|all| all.lead()) else {
            return Ok(None);
        };
        let read = async {
            let mut backup = repository.backup(Some(&lead.backup.id)).await?;
            let idle = repository.advance(&mut backup, u64::MAX).await?;
            let Some(mut archive) = Self::of(backup, idle) else { return Ok(None) };
            let points = repository.points(&archive.backup).await?.into_keys();
            archive.parts.add_points(points.filter(|point_ms| *point_ms <= archive.moment_ms));
            match archive.parts.lost_chunk(repository, now_ms).await? {
                Some(chunk) => Err(damaged(&chunk, "it is missing")),
                None => Ok(Some(archive)),
            }
        };
        match read.await {
            Err(error) if is_lost(&error) => {
                let (id, error) = (&lead.backup.id, causes(&error));
                warn(&format!(
                    "the backup {id} has lost a part, so continuous backup creates a new one: {error}"
                ));
                Ok(None)
            }
            read => read,
        }
    }

    /// Stores that nothing has changed up to a time, in place of the idle point before.
    pub(super) async fn add_idle(
        &mut self,
        repository: &Repository,
        wall_ms: u64,
    ) -> Result<(), BackupError> {
        self.remove_replaced(repository).await;
        // A location that refuses removals must not get a point at each step.
        if self.idle.len() > 1 && wall_ms.saturating_sub(self.last_ms()) < AT_GAP_QUIET_MAX_MS {
            return Ok(());
        }
        let point = self.point(wall_ms);
        repository.put_point(&point).await?;
        self.idle.push(point.moment_ms);
        self.remove_replaced(repository).await;
        Ok(())
    }

    /// Removes the idle points after the last change, but the newest one. Points that stay do no harm, and go
    /// with their backup.
    async fn remove_replaced(&mut self, repository: &Repository) {
        let Some((&newest, replaced @ [_, ..])) = self.idle.split_last() else { return };
        let removed = async {
            let mut points = repository.points(&self.backup).await?;
            let names = replaced.iter().filter_map(|point_ms| points.remove(point_ms)).collect();
            repository.remove(names).await
        };
        match removed.await {
            Ok(_) => self.idle = vec![newest],
            Err(error) => {
                tracing::warn!(error = causes(&error), "cannot remove idle restore points");
            }
        }
    }

    /// Returns the next point, without changes.
    fn point(&self, wall_ms: u64) -> Point {
        Point {
            format: format_with(&self.homes),
            backup: self.backup.clone(),
            // Points are in the order of their times, whatever the clocks of the nodes say.
            moment_ms: wall_ms.max(self.last_ms() + 1),
            follows_ms: Some(self.moment_ms),
            namespaces: self.namespaces.clone(),
            homes: Some(self.homes.clone()),
            changes: Vec::new(),
            late_leases: Vec::new(),
            access: None,
            copies: None,
            lineage: self.lineage.clone(),
            members: None,
        }
    }

    async fn add_point(
        mut self,
        repository: &Repository,
        reader: &mut BackupReader<'_>,
        env: &Env,
    ) -> Result<(Self, Archived), BackupError> {
        self.check_cluster(reader)?;
        self.full_backup_reason = None;
        reader.note_earlier_homes(&self.homes);
        let began_ms = env.clock.wall_ms();
        let (moment, mut groups) = reader.moment(self.indexes.clone()).await?;
        let Listing { namespaces, homes } = reader.mark_missing(moment.listing);
        groups.retain(|rows| reader.is_needed(rows.group, &homes));
        self.check_time(moment.wall_ms)?;
        self.check_histories(&namespaces)?;
        let copies = self.copy(reader, groups, &namespaces, began_ms).await?;
        let present = SavedAccess::read_for_backup(reader.client(), env).await?;
        let access = (self.access.as_ref() != Some(&present)).then_some(present);
        self.lineage = marked(reader.nodes.mark(env).await?)?;
        if moment.changes.is_empty()
            && copies.is_none()
            && access.is_none()
            && homes == self.homes
            && settings(&namespaces) == settings(&self.namespaces)
        {
            self.add_idle(repository, moment.wall_ms).await?;
            return Ok((self, Archived::Nothing));
        }
        reader.finish_uploads().await?;
        self.namespaces = namespaces;
        self.homes = homes;
        let changes = moment.changes;
        let mut point = Point { changes, access, copies, ..self.point(moment.wall_ms) };
        if point.copies.is_some() {
            point.format = FORMAT_WITH_COPIES;
        }
        repository.put_point(&point).await?;
        let bytes = point.chunks().map(|chunk| chunk.bytes).sum();
        self.parts.add_chunks(point.chunks());
        self.parts.add_points([point.moment_ms]);
        self.moment_ms = point.moment_ms;
        self.idle.clear();
        self.indexes.extend(point.copies.iter().flat_map(Copies::indexes));
        self.indexes.extend(point.changes.iter().map(|changes| (changes.group, changes.last)));
        self.access = point.access.or(self.access);
        Ok((self, Archived::Changes(bytes)))
    }

    /// Stores the copies that a point with these namespaces needs. `homes` are the rows of its new homes.
    async fn copy(
        &mut self,
        reader: &mut BackupReader<'_>,
        homes: Vec<GroupRows>,
        namespaces: &[NamespaceView],
        began_ms: u64,
    ) -> Result<Option<Copies>, BackupError> {
        // A copy without one node must not replace a copy that has its writes.
        let can_fill_gaps =
            reader.allows_copies && reader.nodes.members().all(|node| node.reachable);
        let again =
            if can_fill_gaps { std::mem::take(&mut self.with_gaps) } else { BTreeSet::new() };
        let uncopied = Uncopied::new(namespaces, &self.namespaces, &again);
        needs_full_backup_if(
            !uncopied.is_empty() && !reader.allows_copies,
            "a new namespace cannot join a restore point until `tetrarch cluster finalize`",
        )?;
        let copies = reader.copies(homes, &uncopied, began_ms).await?;
        if let Some(copies) = &copies {
            self.with_gaps.extend(with_gaps(namespaces, &copies.gaps));
        }
        Ok(copies)
    }
}

/// Refuses a lineage without a new mark: nothing could continue its point.
fn marked(lineage: Option<Lineage>) -> Result<Option<Lineage>, BackupError> {
    if lineage.as_ref().is_none_or(|it| it.is_current) {
        Ok(lineage)
    } else {
        Err(BackupError::Unmarked)
    }
}
