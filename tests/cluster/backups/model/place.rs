//! The place of the model, with files of other programs in it.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::Arc;

use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use tempfile::TempDir;
use tetrarch_backup::{Change, Chunk, Location, Repository};
use tetrarch_runtime::Env;

use super::store::{Fault, FaultyStore};

const OLD_ID: &str = "2020-01-01T000000.000Z-00ff";

pub(super) struct TestLocation {
    place: Location,
    store: Arc<dyn ObjectStore>,
    /// Has the directory of the place, and what its links lead to.
    root: TempDir,
    /// The names and contents of the files that must not change.
    foreign: BTreeMap<String, String>,
}

impl TestLocation {
    pub(super) fn directory() -> Self {
        let root = TempDir::with_prefix("tetrarch-test-").unwrap();
        let directory = root.path().join("place");
        for folder in ["backups", "chunks", "points"] {
            std::fs::create_dir_all(directory.join(folder)).unwrap();
        }
        let store = Arc::new(LocalFileSystem::new_with_prefix(&directory).unwrap());
        Self { place: Location::Directory(directory), store, root, foreign: BTreeMap::new() }
    }

    /// Creates a bucket in memory; its address is only a name.
    pub(super) fn bucket() -> Self {
        let place = Location::parse(OsStr::new("s3://model")).unwrap();
        Self { place, store: Arc::new(InMemory::new()), ..Self::directory() }
    }

    fn path(&self) -> Option<PathBuf> {
        if let Location::Directory(directory) = &self.place {
            Some(directory.clone())
        } else {
            None
        }
    }

    /// Opens the place without faults.
    pub(super) fn reader(&self) -> Repository {
        Repository::with_store(&self.place, Arc::clone(&self.store))
    }

    /// Opens the place for a command. In a directory, this removes files that were written in part.
    pub(super) async fn open(&self, fault: Fault, env: &Env) -> (Repository, FaultyStore) {
        if self.path().is_some() {
            let opened = Repository::open_to_change(&self.place, Change::Remove, env).await;
            opened.unwrap().close().await;
        }
        let store = FaultyStore::new(Arc::clone(&self.store), self.path(), fault);
        (Repository::with_store(&self.place, Arc::new(store.clone())), store)
    }

    /// Deletes a chunk, or overwrites it.
    pub(super) async fn damage(&self, chunk: &Chunk, deletes: bool) {
        let name = Path::from(format!("chunks/{}/{}", &chunk.sha256[..2], chunk.sha256));
        self.store.put(&name, "damaged".into()).await.unwrap();
        if deletes {
            self.store.delete(&name).await.unwrap();
        }
    }

    /// Adds a file whose name is close to that of an object, or is that of an object behind a link.
    pub(super) async fn add_foreign(&mut self, rng: &mut fastrand::Rng) {
        let hash = format!("{:016x}", rng.u64(..));
        let (chunk, folder) = (hash.repeat(4), &hash[..2]);
        let point = format!("{OLD_ID}/001577836800000-{hash}.json");
        let names = [
            format!("chunks/video-{hash}.ts"),
            format!("chunks/notes-{hash}#1"),
            format!("chunks/{chunk}"),
            format!("chunks/other/chunks/{folder}/{chunk}"),
            format!("points/survey/{hash}.csv"),
            format!("points/other/points/{point}"),
            format!("backups/2024-01-01-{hash}.json"),
            format!("backups/{OLD_ID}-{hash}.json.bak"),
            format!("backups/orders/backups/{OLD_ID}-{hash}.json"),
        ];
        let mut name = rng.choice(names).unwrap();
        let links = [
            format!("chunks/{folder}/{chunk}"),
            format!("chunks/{folder}/{chunk}#1"),
            format!("points/{point}"),
            format!("backups/link/{OLD_ID}-{hash}.json"),
        ];
        let (behind_link, is_linked) = (rng.choice(links).unwrap(), rng.bool());
        let Some(directory) = self.path() else {
            self.store.put(&Path::parse(&name).unwrap(), hash.clone().into()).await.unwrap();
            self.foreign.insert(name, hash);
            return;
        };
        let link = directory.join(&behind_link).parent().unwrap().to_owned();
        if is_linked && !link.exists() {
            std::fs::create_dir(self.root.path().join(&hash)).unwrap();
            symlink(self.root.path().join(&hash), link).unwrap();
            name = behind_link;
        }
        std::fs::create_dir_all(directory.join(&name).parent().unwrap()).unwrap();
        std::fs::write(directory.join(&name), &hash).unwrap();
        self.foreign.insert(name, hash);
    }

    pub(super) async fn check_foreign(&self) {
        for (name, content) in &self.foreign {
            let found = match self.path() {
                Some(directory) => std::fs::read(directory.join(name)).ok(),
                None => match self.store.get(&Path::parse(name).unwrap()).await {
                    Ok(found) => Some(found.bytes().await.unwrap().to_vec()),
                    Err(_) => None,
                },
            };
            assert_eq!(
                found.as_deref(),
                Some(content.as_bytes()),
                "the foreign file {name} changed"
            );
        }
    }
}
