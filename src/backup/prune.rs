//! Removes old backups, and what only they have.

use std::collections::BTreeSet;

use object_store::path::Path;

use super::error::BackupError;
use super::id::is_of_future;
use super::names::{CHUNKS, POINTS};
use super::repository::{Repository, chunk_name};

/// What a clean-up has removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Pruned {
    /// Backups.
    pub backups: u64,
    /// Chunks that no other backup has.
    pub chunks: u64,
}

impl Repository {
    /// Removes all backups but the newest `keep` and the one with which an archive goes on, and the chunks that
    /// no other backup has. Backups whose time has not come yet are kept and not counted: a node whose clock
    /// was wrong has made them, and they would take the places of the really newest ones.
    ///
    /// # Errors
    ///
    /// When a backup to keep is damaged: then nothing is removed, since its chunks are not known.
    pub async fn prune(&self, keep: usize, now_ms: u64) -> Result<Pruned, BackupError> {
        let archived = self.archived().await?;
        let names = self.names().await?.into_iter();
        let (mut kept, mut names): (Vec<_>, Vec<_>) =
            names.partition(|(id, _)| is_of_future(id, now_ms));
        kept.extend(names.split_off(names.len().saturating_sub(keep)));
        kept.extend(names.extract_if(.., |(id, _)| Some(&*id) == archived.as_ref()));
        let names: Vec<Path> = names.into_iter().map(|(_, name)| name).collect();
        let (mut used, mut ids) = (BTreeSet::new(), BTreeSet::new());
        for (_, name) in &kept {
            let mut backup = self.manifest(name).await?;
            self.advance(&mut backup, u64::MAX).await?;
            used.extend(backup.chunks().map(chunk_name));
            ids.insert(backup.id);
        }
        // Manifests first: an interrupted clean-up leaves no backup without its chunks.
        let backups = self.remove(names).await?;
        let mut points: Vec<Path> = self.list(&Path::from(POINTS)).await?;
        points.retain(|name| !name.parts().nth(1).is_some_and(|id| ids.contains(id.as_ref())));
        self.remove(points).await?;
        let mut stored: Vec<Path> = self.list(&Path::from(CHUNKS)).await?;
        stored.retain(|name| !used.contains(name));
        Ok(Pruned { backups, chunks: self.remove(stored).await? })
    }
}

#[cfg(test)]
mod tests {
    use tetrarch_runtime::Env;

    use super::*;
    use crate::manifest::{FORMAT, Manifest};
    use crate::repository::Change;
    use crate::{Place, parse_time};

    #[tokio::test]
    async fn prune_does_not_count_future_backups() {
        let root = tempfile::tempdir().unwrap();
        let place = Place::Directory(root.path().to_owned());
        let repository = Repository::open_to_change(&place, Change::Remove, &Env::tokio()).await;
        let repository = repository.unwrap();
        let [old, new] = ["2026-12-20T061504.123Z-00ff", "2026-12-24T061504.123Z-00ff"];
        let future = ["2027-01-24T061504.123Z-00ff", "2031-12-24T061504.123Z-00ff"];
        for id in [old, new].iter().chain(&future) {
            let manifest = Manifest {
                format: FORMAT,
                id: (*id).to_owned(),
                release: "0".to_owned(),
                cluster: None,
                namespaces: Vec::new(),
                groups: Vec::new(),
                eventual: Vec::new(),
                late_leases: Vec::new(),
                changes: Vec::new(),
                moment_ms: None,
                began_ms: None,
            };
            repository.put_manifest(&manifest).await.unwrap();
        }
        let now = parse_time("2026-12-24T07:00:00Z").unwrap();
        assert_eq!(repository.prune(1, now).await.unwrap(), Pruned { backups: 1, chunks: 0 });
        assert_eq!(repository.ids().await.unwrap(), [new, future[0], future[1]]);
        // Their time comes.
        let later = parse_time("2027-02-01T00:00:00Z").unwrap();
        assert_eq!(repository.prune(1, later).await.unwrap().backups, 1);
        assert_eq!(repository.ids().await.unwrap(), future);
    }
}
