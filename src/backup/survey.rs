//! Reads what a clean-up must know of a location: each backup with its points, and which chunks are there.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore};

use super::error::BackupError;
use super::gaps::Gap;
use super::homes::is_home;
use super::limits::{OBJECT_BYTES_MAX, READ_PARALLEL_MAX};
use super::listing::{Object, is_absent, is_lost};
use super::manifest::{Chunk, Manifest, Point};
use super::names::{BACKUPS, CHUNKS, POINTS, backup_id, point_time_ms};
use super::position::Position;
use super::repository::{Repository, chunk_name};
use super::sources::complete_ms;
use tetrarch_runtime::CollectBTree;

/// All objects of a location but its locks.
#[derive(Debug)]
pub(super) struct Survey {
    /// The backups in the order of their ids.
    pub backups: Vec<Stored>,
    pub points: Vec<Object>,
    pub chunks: Vec<Object>,
}

/// A backup with its points.
#[derive(Debug)]
pub(super) struct Stored {
    pub id: String,
    pub manifest: Object,
    pub cluster: Option<String>,
    /// That of the last point, or of the manifest.
    pub position: Position,
    pub condition: Condition,
    /// The chunks that the manifest and the points name.
    pub chunks: BTreeMap<Path, Chunk>,
    /// The index up to which the manifest has each group.
    pub first: BTreeMap<u64, u64>,
    /// The index up to which the points have each group.
    pub last: BTreeMap<u64, u64>,
    /// The time of the last point.
    pub last_point_ms: Option<u64>,
    /// The names of the namespaces in the manifest.
    pub namespaces: BTreeSet<String>,
    pub gaps: Vec<Gap>,
    /// The time of its last copy of each home, by the id of the namespace.
    pub home_copies: BTreeMap<u64, u64>,
    /// The names of the homes that existed at its last point, by their ids. They may be missing.
    pub last_homes: BTreeMap<u64, String>,
}

/// Whether a backup can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// No part is known to be missing or damaged.
    Whole,
    /// A chunk or a point is missing or damaged.
    Incomplete,
    /// The manifest is damaged, so its chunks are not known.
    Damaged,
}

impl Stored {
    /// Returns whether this backup has each group as late as another backup of its cluster. Unlike a date, an
    /// index does not depend on a clock.
    pub(super) fn covers(&self, other: &Self) -> bool {
        let is_behind = |own: &BTreeMap<u64, u64>, other: &BTreeMap<u64, u64>| {
            own.iter().any(|(group, index)| other.get(group).is_some_and(|other| other > index))
        };
        !is_behind(&self.first, &other.first) && !is_behind(&self.last, &other.last)
    }

    /// Returns whether this backup has the namespace of another backup's gap, without that gap.
    pub(super) fn fills(&self, gap: &Gap) -> bool {
        let is_same = |own: &Gap| own.namespace == gap.namespace && own.node == gap.node;
        gap.namespace.as_ref().is_none_or(|name| self.namespaces.contains(name))
            && !self.gaps.iter().any(is_same)
    }

    /// Returns the time of its last point, or at which it was complete.
    pub(super) fn end_ms(&self) -> u64 {
        complete_ms(&self.id).max(self.last_point_ms.unwrap_or(0))
    }

    /// Notes the homes of its manifest, which was brought to the last point.
    fn add_homes(&mut self, manifest: &Manifest) {
        let own_ms = manifest.began_ms.unwrap_or_else(|| complete_ms(&self.id));
        for (id, copy) in manifest.home_copies() {
            self.home_copies.insert(id, copy.moment_ms.unwrap_or(own_ms));
        }
        for namespace in manifest.namespaces.iter().filter(|namespace| is_home(namespace)) {
            self.last_homes.insert(namespace.id, namespace.name.clone());
        }
        for home in manifest.homes.iter().filter(|home| home.is_missing) {
            self.last_homes.insert(home.namespace, home.name.clone());
        }
    }

    fn add_chunks<'a>(&mut self, chunks: impl Iterator<Item = &'a Chunk>) {
        self.chunks.extend(chunks.map(|chunk| (chunk_name(chunk), chunk.clone())));
    }
}

impl Repository {
    /// Reads all manifests and points. Fails if one cannot be read, or is of a newer format.
    pub(super) async fn survey(&self) -> Result<Survey, BackupError> {
        let mut manifests = self.objects(&Path::from(BACKUPS)).await?;
        let mut points = self.objects(&Path::from(POINTS)).await?;
        let chunks = self.objects(&Path::from(CHUNKS)).await?;
        for objects in [&mut manifests, &mut points] {
            objects.sort_by(|a, b| a.name.cmp(&b.name));
        }
        let present: BTreeSet<&Path> = chunks.iter().map(|chunk| &chunk.name).collect_btree();
        let mut backups = Vec::new();
        for manifest in manifests {
            let id = backup_id(&manifest.name).unwrap_or_default().to_owned();
            let own = points.iter().filter(|point| backup_id(&point.name) == Some(&id));
            let own: Vec<Object> = own.cloned().collect();
            let mut backup = Stored {
                id,
                manifest,
                cluster: None,
                position: Position::default(),
                condition: Condition::Whole,
                chunks: BTreeMap::new(),
                first: BTreeMap::new(),
                last: BTreeMap::new(),
                namespaces: BTreeSet::new(),
                gaps: Vec::new(),
                home_copies: BTreeMap::new(),
                last_homes: BTreeMap::new(),
                last_point_ms: own.last().and_then(|point| point_time_ms(&point.name)),
            };
            match self.manifest(&backup.manifest.name).await {
                Ok(manifest) => self.read_parts(&mut backup, manifest, own).await?,
                Err(BackupError::Damaged { .. }) => {
                    let text = self.damaged_text(&backup.manifest.name).await?;
                    backup.cluster = texts_of(&text, "cluster").next().map(str::to_owned);
                    backup.condition = Condition::Damaged;
                }
                Err(error) => return Err(error),
            }
            if backup.chunks.keys().any(|name| !present.contains(name)) {
                backup.condition = Condition::Incomplete;
            }
            backups.push(backup);
        }
        Ok(Survey { backups, points, chunks })
    }

    /// Notes what the manifest and the points of a backup have.
    async fn read_parts(
        &self,
        backup: &mut Stored,
        mut manifest: Manifest,
        points: Vec<Object>,
    ) -> Result<(), BackupError> {
        backup.cluster.clone_from(&manifest.cluster);
        backup.namespaces = manifest.namespaces.iter().map(|one| one.name.clone()).collect_btree();
        backup.gaps.clone_from(&manifest.gaps);
        backup.position = Position::of_backup(&manifest);
        backup.first = manifest.indexes();
        backup.last = manifest.indexes();
        let read = |point: Object| async move { (self.record::<Point>(&point.name).await, point) };
        let mut points = stream::iter(points).map(read).buffered(READ_PARALLEL_MAX);
        while let Some((point, Object { name, is_linked })) = points.next().await {
            let continues = match point {
                Ok(point) => {
                    backup.position = backup.position.of_point(&point);
                    backup.add_chunks(point.chunks());
                    manifest.advance(point, &mut backup.last).is_ok()
                }
                Err(BackupError::Damaged { .. }) => {
                    let text = self.damaged_text(&name).await?;
                    let chunk = |hash: &str| Chunk { sha256: hash.to_owned(), bytes: 0 };
                    let named: Vec<Chunk> = texts_of(&text, "sha256").map(chunk).collect();
                    backup.add_chunks(named.iter());
                    false
                }
                // A dry run takes no lock, and an archive replaces its points without changes.
                Err(error) if is_absent(&error) && !is_linked => true,
                Err(error) => return Err(error),
            };
            if !continues {
                backup.condition = Condition::Incomplete;
            }
        }
        backup.add_chunks(manifest.chunks());
        backup.add_homes(&manifest);
        Ok(())
    }

    /// Returns what is left of a damaged manifest or point.
    async fn damaged_text(&self, name: &Path) -> Result<String, BackupError> {
        let failed = |source| self.error("read", name, source);
        let found = self.store.get_opts(name, GetOptions::default());
        let found = self.waits.during("read", name, found).await.map_err(failed)?;
        if !usize::try_from(found.meta.size).is_ok_and(|size| size <= OBJECT_BYTES_MAX) {
            return Ok(String::new());
        }
        let bytes = self.waits.during("read", name, found.bytes()).await.map_err(failed)?;
        Ok(String::from_utf8_lossy_owned(bytes.into()))
    }

    /// Returns whether a backup can be restored, or else none of some others can. Reads only the chunks that one
    /// of the others lacks: a damaged chunk that all have makes none of them better than this backup.
    pub(super) async fn can_replace(
        &self,
        backup: &Stored,
        others: &[&Stored],
    ) -> Result<bool, BackupError> {
        let is_shared = |name: &Path| others.iter().all(|other| other.chunks.contains_key(name));
        let own = backup.chunks.iter().filter(|(name, _)| !is_shared(name));
        let own: Vec<Chunk> = own.map(|(_, chunk)| chunk.clone()).collect();
        let read = |chunk: Chunk| async move { self.chunk(&chunk).await.map(drop) };
        let mut read = stream::iter(own).map(read).buffered(READ_PARALLEL_MAX);
        while let Some(chunk) = read.next().await {
            match chunk {
                Err(error) if is_lost(&error) => return Ok(false),
                chunk => chunk?,
            }
        }
        Ok(true)
    }
}

/// Returns the strings of the fields with a name in text that was JSON before it was damaged.
fn texts_of<'a>(json: &'a str, field: &'a str) -> impl Iterator<Item = &'a str> {
    json.split(field)
        .skip(1)
        .filter_map(|rest| Some(rest.strip_prefix("\":\"")?.split_once('"')?.0))
}
