//! What the backups of the model must have, and the checks that they have it.

use std::collections::{BTreeMap, BTreeSet};

use tetrarch::client::{Client, Item, ScanRequest};
use tetrarch_backup::{Archived, Manifest, Part, Repository, Selection, restore, verify};
use tetrarch_runtime::Env;

/// The keys of a cluster after some number of writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Keys {
    pub(super) writes: u64,
    pub(super) values: BTreeMap<String, String>,
}

/// A listed backup.
struct Backup {
    cluster: String,
    /// The keys at each moment. A backup that is not of one moment has them under `u64::MAX`.
    moments: BTreeMap<u64, Keys>,
    /// Whether its last moment could be read at the last check.
    is_whole: bool,
}

impl Backup {
    fn last(&self) -> &Keys {
        self.moments.last_key_value().unwrap().1
    }
}

pub(super) struct Expected {
    backups: BTreeMap<String, Backup>,
    /// The chunks that the test has damaged, and that no backup has stored again.
    damaged: BTreeSet<String>,
    /// What each sequence of chunks gave when it was restored. A chunk has the hash of its content as its name, so
    /// a backup that is verified to have the same chunks restores to the same keys.
    restored: BTreeMap<Vec<String>, BTreeMap<String, String>>,
    /// The cluster into which backups are restored.
    target: Client,
}

fn hashes(backup: &Manifest) -> Vec<String> {
    backup.chunks().map(|chunk| chunk.sha256.clone()).collect()
}

impl Expected {
    pub(super) fn new(target: Client) -> Self {
        Self {
            backups: BTreeMap::new(),
            damaged: BTreeSet::new(),
            restored: BTreeMap::new(),
            target,
        }
    }

    fn of<'a>(&'a self, cluster: &'a str) -> impl Iterator<Item = &'a Backup> {
        self.backups.values().filter(move |backup| backup.cluster == cluster)
    }

    pub(super) fn count(&self, cluster: &str) -> usize {
        self.of(cluster).count()
    }

    pub(super) fn damaged(&mut self, hash: &str) {
        self.damaged.insert(hash.to_owned());
    }

    /// Notes the backups and points that a command has added: they must have the present keys of its cluster.
    pub(super) async fn note(&mut self, repository: &Repository, cluster: &str, keys: &Keys) {
        for (id, manifest) in repository.backups().await.unwrap() {
            let manifest = manifest.unwrap();
            let moment =
                repository.last_restore_point(&manifest).await.unwrap().unwrap_or(u64::MAX);
            let backup = self.backups.entry(id).or_insert_with(|| {
                // A new backup must not rely on a damaged chunk.
                self.damaged.retain(|hash| !hashes(&manifest).contains(hash));
                Backup { cluster: cluster.to_owned(), moments: BTreeMap::new(), is_whole: true }
            });
            assert_eq!(manifest.cluster.as_ref(), Some(&backup.cluster));
            backup.moments.entry(moment).or_insert_with(|| {
                assert_eq!(backup.cluster, cluster, "a point was added for another cluster");
                keys.clone()
            });
        }
    }

    /// Asserts that the place has what a command has acknowledged.
    pub(super) fn assert_stored(&self, cluster: &str, keys: &Keys, archived: &Archived) {
        if let Archived::Backup(id) = archived {
            assert!(self.backups.contains_key(id), "backup {id} is not listed");
        }
        let is_stored = self.of(cluster).any(|backup| backup.last().values == keys.values);
        assert!(is_stored, "no backup has the keys that {archived:?} has acknowledged");
    }

    /// Checks what a prune of one cluster or of all has removed; returns the number of these backups.
    pub(super) async fn pruned(
        &mut self,
        repository: &Repository,
        only: Option<&str>,
        keep: usize,
    ) -> u64 {
        let listed = repository.backups().await.unwrap();
        let is_gone = |id: &String| listed.iter().all(|(listed, _)| listed != id);
        let gone: Vec<String> = self.backups.keys().filter(|id| is_gone(id)).cloned().collect();
        for id in &gone {
            let removed = self.backups.remove(id).unwrap();
            let cluster = removed.cluster.as_str();
            assert!(only.is_none_or(|only| only == cluster), "{id} was of another cluster");
            assert!(self.count(cluster) >= keep, "fewer than {keep} backups are left without {id}");
            let supersedes =
                |other: &Backup| other.is_whole && other.last().writes >= removed.last().writes;
            assert!(
                !removed.is_whole || self.of(cluster).any(supersedes),
                "no backup that can be restored has the writes of {id}"
            );
        }
        u64::try_from(gone.len()).unwrap()
    }

    /// Checks that exactly the expected backups are listed, and that each of their moments restores to its keys.
    pub(super) async fn check(&mut self, repository: &Repository) {
        let listed = repository.backups().await.unwrap();
        let ids: Vec<&String> = listed.iter().map(|(id, _)| id).collect();
        assert_eq!(ids, self.backups.keys().collect::<Vec<_>>());
        for id in ids {
            for (moment, keys) in self.backups[id].moments.clone() {
                let manifest = repository.at(id, moment).await.unwrap();
                let verified = verify(repository, &manifest, &|_bytes, _what| {}).await;
                self.backups.get_mut(id).unwrap().is_whole = verified.is_ok();
                if let Err(error) = verified {
                    let is_ours = hashes(&manifest).iter().any(|hash| self.damaged.contains(hash));
                    assert!(is_ours, "backup {id} cannot be restored at {moment}: {error:?}");
                    continue;
                }
                let restored = self.restore(repository, &manifest).await;
                assert_eq!(restored, keys.values, "backup {id} at {moment}");
            }
        }
    }

    async fn restore(
        &mut self,
        repository: &Repository,
        manifest: &Manifest,
    ) -> BTreeMap<String, String> {
        if let Some(values) = self.restored.get(&hashes(manifest)) {
            return values.clone();
        }
        let name = format!("restored-{}", self.restored.len());
        let selection = Selection::from([("default".to_owned(), name.clone())]);
        let (target, env) = (&self.target, Env::system());
        let parts = [Part { manifest, selection }];
        restore(repository, &parts, target, &|_bytes, _what| {}, &env).await.unwrap();
        let page = target.scan_page(&name, &ScanRequest::default(), None).await.unwrap();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let pair = |item: &Item| {
            let Item::Row(row) = item else { panic!("{item:?} is no key") };
            (text(&row.key), text(row.value.as_ref().unwrap()))
        };
        let values: BTreeMap<_, _> = page.items.iter().map(pair).collect();
        target.delete_namespace(&name).await.unwrap();
        self.restored.insert(hashes(manifest), values.clone());
        values
    }
}
