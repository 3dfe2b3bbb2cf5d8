//! What a location has: its objects, its backups, and the clusters that they are of.
//!
//! Promises: only objects with exact names (`names`) are listed. In a directory, no other folder is entered, and
//! each object says whether a symbolic link leads to it: such an object is read, but never removed.

use std::collections::BTreeMap;

use futures_util::TryStreamExt;
use object_store::path::Path;

use super::directory::{files, on_disk};
use super::error::BackupError;
use super::location::Location;
use super::manifest::Manifest;
use super::names::{self, BACKUPS};
use super::repository::Repository;
use tetrarch_runtime::{CollectBTree, boxed};

/// An object with an exact name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Object {
    pub name: Path,
    /// Whether it is a symbolic link, or in a folder that is one.
    pub is_linked: bool,
}

impl Repository {
    /// Returns the objects in and below a folder.
    pub(super) async fn objects(&self, folder: &Path) -> Result<Vec<Object>, BackupError> {
        let listed = match &self.location {
            Location::Directory(directory) => {
                let (directory, name) = (directory.clone(), folder.to_string());
                let found = on_disk(move || files(&directory, &name, names::is_object));
                self.waits.during("list", folder, found).await.map(|files| {
                    let object = |(name, is_linked)| Object { name: Path::from(name), is_linked };
                    files.into_iter().map(object).collect()
                })
            }
            Location::Bucket(_) => {
                let own = self.store.list(Some(folder)).try_filter_map(|found| {
                    let object = Object { name: found.location, is_linked: false };
                    std::future::ready(Ok(names::is_object(object.name.as_ref()).then_some(object)))
                });
                own.try_collect().await
            }
        };
        listed.map_err(|source| self.error("list", folder, source))
    }

    /// Returns the names of the objects in and below a folder.
    pub(super) async fn list(&self, folder: &Path) -> Result<Vec<Path>, BackupError> {
        Ok(self.objects(folder).await?.into_iter().map(|object| object.name).collect())
    }

    /// Returns the ids of all backups with the names of their manifests, the oldest first.
    pub(super) async fn names(&self) -> Result<BTreeMap<String, Path>, BackupError> {
        let found = self.list(&Path::from(BACKUPS)).await?.into_iter();
        Ok(found
            .filter_map(|name| Some((names::backup_id(&name)?.to_owned(), name)))
            .collect_btree())
    }

    /// Returns the ids of all backups, the oldest first.
    pub(super) async fn ids(&self) -> Result<Vec<String>, BackupError> {
        Ok(self.names().await?.into_keys().collect())
    }

    /// Returns whether there is no backup.
    ///
    /// # Errors
    ///
    /// When the location cannot be read.
    #[boxed]
    pub async fn is_empty(&self) -> Result<bool, BackupError> {
        Ok(self.names().await?.is_empty())
    }

    /// Returns the ids of all backups with their manifests, the oldest first. A damaged one does not hide
    /// the others.
    ///
    /// # Errors
    ///
    /// When the location cannot be read.
    #[boxed]
    pub async fn backups(
        &self,
    ) -> Result<Vec<(String, Result<Manifest, BackupError>)>, BackupError> {
        let mut backups = Vec::new();
        for (id, name) in self.names().await? {
            match self.manifest(&name).await {
                Err(error) if is_absent(&error) => {}
                read => backups.push((id, read)),
            }
        }
        Ok(backups)
    }

    /// Returns a backup, or the one with the highest id of all clusters.
    ///
    /// # Errors
    ///
    /// When there is none, or its manifest is damaged.
    #[boxed]
    pub async fn backup(&self, id: Option<&str>) -> Result<Manifest, BackupError> {
        let names = self.names().await?;
        let name = match id {
            Some(id) => names.get(id),
            None => names.last_key_value().map(|(_, name)| name),
        };
        match name {
            Some(name) => self.manifest(name).await,
            None => Err(BackupError::Missing(id.unwrap_or("here").to_owned())),
        }
    }
}

/// Returns whether an object is damaged or not there, so that another try would not help.
pub(super) fn is_lost(error: &BackupError) -> bool {
    matches!(error, BackupError::Damaged { .. }) || is_absent(error)
}

/// Returns whether an object is not there.
pub(super) fn is_absent(error: &BackupError) -> bool {
    matches!(error, BackupError::Object { source, .. }
        if matches!(**source, object_store::Error::NotFound { .. }))
}
