//! The restore points of stored backups: which there are, and a backup as of one of them.
//!
//! An idle point has no change: it says that the archive worked at its time, and that the point before it was
//! still true. The next idle point replaces it, also while another process reads the points.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use object_store::path::Path;

use super::error::BackupError;
use super::homes::missing_names;
use super::limits::{MOMENT_TRIES, READ_PARALLEL_MAX};
use super::listing::is_lost;
use super::manifest::{Manifest, Point};
use super::names::{POINTS, point_time_ms};
use super::repository::{Repository, damaged};
use tetrarch_runtime::{CollectBTree, boxed};

/// The digits of a point's time in its name, so that names are in order.
const TIME_DIGITS: usize = 15;

impl Repository {
    /// Stores a restore point of a backup, after all its chunks.
    pub(super) async fn put_point(&self, point: &Point) -> Result<(), BackupError> {
        let time = format!("{:0TIME_DIGITS$}", point.moment_ms);
        self.put_record(&format!("{POINTS}/{}/{time}", point.backup), point).await
    }

    /// Returns the names of the points of a backup by their times.
    pub(super) async fn points(&self, backup: &str) -> Result<BTreeMap<u64, Path>, BackupError> {
        let found = self.list(&Path::from(format!("{POINTS}/{backup}"))).await?;
        Ok(found.into_iter().filter_map(|name| Some((point_time_ms(&name)?, name))).collect_btree())
    }

    /// Brings a backup of one moment to its last point with a change that is not later than a time. Returns the
    /// times of the idle points that follow up to that time.
    pub(super) async fn advance(
        &self,
        backup: &mut Manifest,
        until_ms: u64,
    ) -> Result<Vec<u64>, BackupError> {
        let mut points = self.points(&backup.id).await?;
        drop(until_ms.checked_add(1).map(|end| points.split_off(&end)));
        let read = async |(point_ms, name): (u64, Path)| (self.record(&name).await, point_ms, name);
        let mut read = stream::iter(points).map(read).buffered(READ_PARALLEL_MAX);
        let (mut indexes, mut idle) = (backup.indexes(), Vec::new());
        while let Some((point, point_ms, name)) = read.next().await {
            let point: Point = match point {
                Err(error)
                    if is_lost(&error) && self.is_unchanged_after(backup, point_ms).await? =>
                {
                    continue;
                }
                point => point?,
            };
            if point.is_idle(backup) {
                idle.push(point_ms);
            } else {
                idle.clear();
            }
            backup.advance(point, &mut indexes).map_err(|reason| damaged(&name, reason))?;
        }
        Ok(idle)
    }

    /// Returns whether the first point after a time says that nothing has changed since the state of a backup.
    pub(super) async fn is_unchanged_after(
        &self,
        backup: &Manifest,
        time_ms: u64,
    ) -> Result<bool, BackupError> {
        for _ in 0..MOMENT_TRIES {
            let points = self.points(&backup.id).await?;
            let Some((_, name)) = points.range(time_ms.saturating_add(1)..).next() else { break };
            match self.record::<Point>(name).await {
                Ok(point) => return Ok(point.is_idle(backup)),
                Err(error) if is_lost(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// Returns the indexes of the groups in the last point with changes up to a time; none if a point is lost.
    pub(super) async fn last_changed(
        &self,
        id: &str,
        mut until_ms: u64,
    ) -> Result<BTreeMap<u64, u64>, BackupError> {
        let points = self.points(id).await?;
        while let Some((point_ms, name)) = points.range(..=until_ms).next_back() {
            let point: Point = match self.record(name).await {
                Err(error) if is_lost(&error) => break,
                point => point?,
            };
            if !point.changes.is_empty() {
                return Ok(point.changes.iter().map(|one| (one.group, one.last)).collect_btree());
            }
            let Some(before) = point_ms.checked_sub(1) else { break };
            until_ms = point.follows_ms.map_or(before, |follows| follows.min(before));
        }
        Ok(BTreeMap::new())
    }

    /// Returns a backup as of its last restore point that is not later than a time, or else as it was made.
    ///
    /// # Errors
    ///
    /// When there is no such backup, or a part of it is damaged.
    #[boxed]
    pub async fn at(&self, id: &str, until_ms: u64) -> Result<Manifest, BackupError> {
        let mut backup = self.backup(Some(id)).await?;
        self.advance(&mut backup, until_ms).await?;
        Ok(backup)
    }

    /// Returns a backup as of a point that was listed, or as it was made. Fails if that point is gone.
    pub(super) async fn at_point(
        &self,
        id: &str,
        point_ms: Option<u64>,
    ) -> Result<Manifest, BackupError> {
        let mut backup = self.backup(Some(id)).await?;
        let Some(point_ms) = point_ms else { return Ok(backup) };
        let last = self.advance(&mut backup, point_ms).await?.pop().or(backup.moment_ms);
        if last == Some(point_ms) || self.is_unchanged_after(&backup, point_ms).await? {
            return Ok(backup);
        }
        Err(damaged(&Path::from(format!("{POINTS}/{id}")), "a restore point is missing"))
    }

    /// Returns the time of the last restore point of a backup; `None` if it is not of one moment.
    ///
    /// # Errors
    ///
    /// When the location cannot be read.
    #[boxed]
    pub async fn last_restore_point(&self, backup: &Manifest) -> Result<Option<u64>, BackupError> {
        let Some(own) = backup.moment_ms else { return Ok(None) };
        Ok(Some(self.last_point(&backup.id).await?.unwrap_or(own)))
    }

    /// Returns the names of the homes that the last readable point of a backup lacks; none without a point.
    ///
    /// # Errors
    ///
    /// When the location cannot be read.
    #[boxed]
    pub async fn missing_at_last_point(&self, id: &str) -> Result<Vec<String>, BackupError> {
        for name in self.points(id).await?.values().rev() {
            let homes = match self.record::<Point>(name).await {
                Err(error) if is_lost(&error) => continue,
                point => point?.homes.unwrap_or_default(),
            };
            return Ok(missing_names(&homes).into_iter().map(str::to_owned).collect());
        }
        Ok(Vec::new())
    }

    /// Returns the time of the last point of a backup.
    pub(super) async fn last_point(&self, id: &str) -> Result<Option<u64>, BackupError> {
        Ok(self.points(id).await?.pop_last().map(|(point_ms, _)| point_ms))
    }
}
