//! The moments of stored backups: which there are, and a backup as of one of them.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;

use super::error::BackupError;
use super::id::time_of;
use super::limits::READ_PARALLEL_MAX;
use super::manifest::{Manifest, Point};
use super::repository::{POINTS, Repository, damaged};

/// The digits of a point's moment in its name, so that names are in order.
const MOMENT_DIGITS: usize = 15;

impl Repository {
    /// Stores a later moment of a backup, after all its chunks.
    pub(super) async fn put_point(&self, point: &Point) -> Result<(), BackupError> {
        let moment = format!("{:0MOMENT_DIGITS$}", point.moment_ms);
        self.put_record(&format!("{POINTS}/{}/{moment}", point.backup), point).await
    }

    /// Returns the names of the points of a backup by their moments.
    async fn points(&self, backup: &str) -> Result<BTreeMap<u64, Path>, BackupError> {
        let found = self.list(&Path::from(format!("{POINTS}/{backup}"))).await?;
        let named = found.into_iter().filter_map(|name| {
            let (moment, _hash) = name.filename()?.split_once('-')?;
            Some((moment.parse().ok()?, name))
        });
        Ok(named.collect())
    }

    /// Brings a backup of one moment to its last point that is not later than a time.
    pub(super) async fn advance(
        &self,
        backup: &mut Manifest,
        until_ms: u64,
    ) -> Result<(), BackupError> {
        let mut points = self.points(&backup.id).await?;
        drop(until_ms.checked_add(1).map(|end| points.split_off(&end)));
        let read = async |name: Path| Ok::<_, BackupError>((self.record(&name).await?, name));
        let mut read = stream::iter(points.into_values()).map(read).buffered(READ_PARALLEL_MAX);
        let mut indexes = backup.indexes();
        while let Some((point, name)) = read.try_next().await? {
            backup.advance(point, &mut indexes).map_err(|reason| damaged(&name, reason))?;
        }
        Ok(())
    }

    /// Returns a backup as of its last moment; without an id, the newest state of all backups.
    ///
    /// # Errors
    ///
    /// When there is none, or a part of it is damaged.
    pub async fn latest(&self, id: Option<&str>) -> Result<Manifest, BackupError> {
        let mut backup = self.backup(id).await?;
        if id.is_none() {
            // An archive may go on with an older backup. The id has the time at which a backup was complete.
            let made = time_of(&backup.id).and_then(|seconds| u64::try_from(seconds).ok());
            match self.at(None, u64::MAX).await {
                Ok(newest) if backup.moment_ms.is_some() => return Ok(newest),
                Ok(newest) if newest.moment_ms.map(|ms| ms / 1_000) >= made => return Ok(newest),
                Ok(_) | Err(BackupError::NoMoment) => {}
                Err(error) => return Err(error),
            }
        }
        self.advance(&mut backup, u64::MAX).await?;
        Ok(backup)
    }

    /// Returns the last moment that a backup has; `None` if it is not of one moment.
    ///
    /// # Errors
    ///
    /// When the place cannot be read.
    pub async fn last_moment(&self, backup: &Manifest) -> Result<Option<u64>, BackupError> {
        let Some(own) = backup.moment_ms else { return Ok(None) };
        Ok(Some(self.last_point(&backup.id).await?.unwrap_or(own)))
    }

    /// Returns the moment of the last point of a backup.
    pub(super) async fn last_point(&self, id: &str) -> Result<Option<u64>, BackupError> {
        Ok(self.points(id).await?.pop_last().map(|(moment, _)| moment))
    }

    /// Returns a backup as of its last moment that is not later than a time: the backup with this id, or the
    /// one that has the latest such moment. Only backups of one moment count.
    ///
    /// # Errors
    ///
    /// When there is none, or a part of it is damaged.
    pub async fn at(&self, id: Option<&str>, until_ms: u64) -> Result<Manifest, BackupError> {
        let mut best: Option<(u64, Manifest)> = None;
        for name in self
            .names()
            .await?
            .into_iter()
            .rev()
            .filter(|(known, _)| id.is_none_or(|id| id == known))
        {
            let backup = match self.manifest(&name.1).await {
                // A damaged manifest must not hide the other backups.
                Err(BackupError::Damaged { .. }) if id.is_none() => continue,
                backup => backup?,
            };
            let Some(own) = backup.moment_ms.filter(|own| *own <= until_ms) else { continue };
            let last =
                self.points(&backup.id).await?.range(..=until_ms).next_back().map(|(at, _)| *at);
            let last = last.unwrap_or(own);
            if best.as_ref().is_none_or(|(best, _)| last > *best) {
                best = Some((last, backup));
            }
        }
        let (_, mut backup) = best.ok_or(BackupError::NoMoment)?;
        self.advance(&mut backup, until_ms).await?;
        Ok(backup)
    }
}
