//! What a place has: its objects, its backups, and the clusters that they are of.
//!
//! Promises: only objects with exact names (`names`) are listed. In a directory, no other folder is entered, and
//! each object says whether a symbolic link leads to it: such an object is read, but never removed.

use std::collections::BTreeMap;
use std::io;
use std::path::Path as FilePath;

use futures_util::TryStreamExt;
use object_store::path::Path;

use super::error::BackupError;
use super::manifest::Manifest;
use super::names::{self, BACKUPS, POINTS};
use super::place::Place;
use super::repository::{Repository, io_error};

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
        let listed = match &self.place {
            Place::Directory(directory) => {
                let (directory, name) = (directory.clone(), folder.to_string());
                let found = on_disk(move || files(&directory, &name, names::is_object));
                self.waits.during("list", folder, found).await.map(|files| {
                    let object = |(name, is_linked)| Object { name: Path::from(name), is_linked };
                    files.into_iter().map(object).collect()
                })
            }
            Place::Bucket(_) => {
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
        Ok(found.filter_map(|name| Some((names::backup_id(&name)?.to_owned(), name))).collect())
    }

    /// Returns the ids of all backups, the oldest first.
    pub(super) async fn ids(&self) -> Result<Vec<String>, BackupError> {
        Ok(self.names().await?.into_keys().collect())
    }

    /// Returns whether there is no backup.
    ///
    /// # Errors
    ///
    /// When the place cannot be read.
    pub async fn is_empty(&self) -> Result<bool, BackupError> {
        Ok(self.names().await?.is_empty())
    }

    /// Returns the ids of all backups with their manifests, the oldest first. A damaged one does not hide
    /// the others.
    ///
    /// # Errors
    ///
    /// When the place cannot be read.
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

/// Runs a call of the file system on the threads that the store of a directory uses too.
pub(super) async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> object_store::Result<T> {
    #[allow(clippy::disallowed_methods, reason = "backups are no files of the node")]
    let ended = tokio::task::spawn_blocking(work).await;
    ended.map_err(io::Error::other).and_then(|result| result).map_err(io_error)
}

/// Returns the wanted files in and below a folder of a place: their names from the top of the place, and
/// whether a symbolic link leads to them.
pub(super) fn files(
    directory: &FilePath,
    folder: &str,
    is_wanted: fn(&str) -> bool,
) -> io::Result<Vec<(String, bool)>> {
    let is_gone = |error: &io::Error| {
        matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
    };
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        let path = directory.join(&folder);
        let entries = match std::fs::read_dir(&path) {
            // The target of the link may only not be mounted: the chunks of its points must not look unused.
            Err(error) if folder.starts_with(POINTS) && path.is_symlink() => return Err(error),
            Err(error) if is_gone(&error) => continue,
            entries => entries?,
        };
        let mut is_linked = false;
        for part in FilePath::new(&folder).ancestors().filter(|part| part.file_name().is_some()) {
            is_linked |= match directory.join(part).symlink_metadata() {
                Err(error) if is_gone(&error) => true,
                metadata => metadata?.is_symlink(),
            };
        }
        for entry in entries {
            let entry = entry?;
            let name = format!("{folder}/{}", entry.file_name().to_string_lossy());
            if names::is_folder(&name) {
                folders.push(name);
            } else if is_wanted(&name) {
                match entry.file_type() {
                    Ok(kind) if kind.is_file() => found.push((name, is_linked)),
                    Ok(kind) if kind.is_symlink() => found.push((name, true)),
                    Err(error) if !is_gone(&error) => return Err(error),
                    Ok(_) | Err(_) => {}
                }
            }
        }
    }
    Ok(found)
}
