//! Tests of what a clean-up removes and keeps.

use std::os::unix::fs::symlink;
use std::path::PathBuf;

use bytes::Bytes;
use serde_json::json;
use tempfile::TempDir;
use tetrarch_runtime::Env;

use super::*;
use crate::legacy::members::{Members, Process};
use crate::location::Change;
use crate::manifest::{Chunk, Manifest, Point};
use crate::repository::{chunk_name, chunk_of};

/// 2026-12-24, 07:00.
const NOW_MS: u64 = 1_798_095_600_000;

struct Fixture {
    root: TempDir,
    repository: Repository,
}

/// Returns the id of a backup of a day in December 2026.
fn id(day: u64) -> String {
    format!("2026-12-{day:02}T061504.123Z-00ff")
}

/// Returns the chunk that only the backup of a day has.
fn own_chunk(day: u64) -> Chunk {
    chunk_of(id(day).as_bytes())
}

fn keep(keep: usize) -> Removal {
    Removal::Superseded { keep, every: None, cluster: None }
}

impl Fixture {
    /// Creates a location with backups, each given as its day and its cluster.
    async fn with(backups: &[(u64, &str)]) -> Self {
        let root = tempfile::tempdir().unwrap();
        let repository = Repository::open(&Location::Directory(root.path().to_owned())).unwrap();
        let fixture = Self { root, repository };
        for (day, cluster) in backups {
            fixture.add(*day, Some(cluster), *day).await;
        }
        fixture
    }

    async fn put(&self, content: String) -> Chunk {
        let chunk = chunk_of(content.as_bytes());
        self.repository.put_chunk(&chunk, Bytes::from(content)).await.unwrap();
        chunk
    }

    /// Adds a backup with a chunk that all have, and one of its own.
    async fn add(&self, day: u64, cluster: Option<&str>, index: u64) {
        self.repository.put_manifest(&self.manifest(day, cluster, index).await).await.unwrap();
    }

    /// Adds a backup of cluster `a` that may lack the eventual writes of some nodes.
    async fn add_without(&self, day: u64, nodes: &[u64]) {
        let mut manifest = self.manifest(day, Some("a"), day).await;
        let carts = json!({
            "name": "carts", "id": 2, "mode": "eventual", "layout": "spread", "history": "0s",
            "groups": 1, "limits": { "key_bytes": 10, "value_bytes": 10 },
        });
        manifest.namespaces.push(serde_json::from_value(carts).unwrap());
        let gap = |node| json!({ "namespace": "carts", "node": node, "text": "" });
        manifest.gaps = serde_json::from_value(nodes.iter().map(gap).collect()).unwrap();
        self.repository.put_manifest(&manifest).await.unwrap();
    }

    /// Adds a backup of cluster `a` on each day, with [`members`] and without a lineage.
    async fn add_with_members(&self, all: &[&str]) {
        for (day, nodes) in (1..).zip(all) {
            let members = Some(members(nodes, day));
            let manifest = Manifest { members, ..self.manifest(day, Some("a"), day).await };
            self.repository.put_manifest(&manifest).await.unwrap();
        }
    }

    /// Stores the chunks of a backup, and returns its manifest.
    async fn manifest(&self, day: u64, cluster: Option<&str>, index: u64) -> Manifest {
        let keys = [self.put("shared".to_owned()).await, self.put(id(day)).await];
        let manifest = json!({
            "format": 1, "id": id(day), "release": "0", "cluster": cluster, "namespaces": [],
            "groups": [
                { "group": 1, "applied": index, "rows": 0, "digest": 0, "keys": keys, "leases": [] },
            ],
            "eventual": [], "late_leases": [], "moment_ms": 1,
        });
        serde_json::from_value(manifest).unwrap()
    }

    /// Adds a point with one change after an index; returns its chunk.
    async fn add_point(&self, day: u64, after: u64) -> Chunk {
        let chunk = self.put(format!("changes {day} {after}")).await;
        let point = json!({
            "format": 1, "backup": id(day), "moment_ms": 100 + after, "namespaces": [], "late_leases": [],
            "changes": [{ "group": 1, "after": after, "last": after + 1, "chunks": [chunk] }],
        });
        self.repository.put_point(&serde_json::from_value::<Point>(point).unwrap()).await.unwrap();
        chunk
    }

    fn file(&self, name: &Path) -> PathBuf {
        self.root.path().join(name.as_ref())
    }

    async fn manifest_file(&self, day: u64) -> PathBuf {
        self.file(&self.repository.names().await.unwrap()[&id(day)])
    }

    async fn prune(&self, removal: &Removal) -> Result<Pruned, BackupError> {
        let before = self.days().await;
        let plan = self.repository.plan_prune(removal, NOW_MS).await?;
        assert_eq!(self.days().await, before, "a plan changes nothing");
        let pruned = self.repository.carry_out(&plan).await?;
        assert_eq!(pruned, plan.totals());
        Ok(pruned)
    }

    async fn days(&self) -> Vec<u64> {
        let ids = self.repository.ids().await.unwrap();
        ids.iter().map(|id| id[8..10].parse().unwrap()).collect()
    }
}

#[allow(clippy::disallowed_methods, reason = "it is no file of a node")]
fn remove(file: &std::path::Path) {
    std::fs::remove_file(file).unwrap();
}

#[allow(clippy::disallowed_methods, reason = "it is no file of a node")]
fn move_and_link(file: &std::path::Path, target: &std::path::Path) {
    std::fs::rename(file, target).unwrap();
    symlink(target, file).unwrap();
}

fn cut_end(file: &std::path::Path) {
    let bytes = std::fs::read(file).unwrap();
    std::fs::write(file, &bytes[..bytes.len() - 2]).unwrap();
}

#[tokio::test]
async fn each_cluster_keeps_its_newest_backups() {
    let fixture = Fixture::with(&[(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "b")]).await;
    fixture.add(6, None, 1).await;
    fixture.add(7, None, 2).await;
    let older_of = |cluster: &str| Removal::Superseded {
        keep: 1,
        every: None,
        cluster: Some(cluster.to_owned()),
    };
    let pruned = fixture.prune(&older_of("b")).await.unwrap();
    assert_eq!(
        (pruned, fixture.days().await),
        (Pruned { backups: 2, chunks: 2 }, vec![1, 2, 5, 6, 7])
    );
    fixture.prune(&keep(1)).await.unwrap();
    assert_eq!(fixture.days().await, [2, 5, 6, 7]);
    let unknown = fixture.prune(&older_of("c")).await.unwrap_err();
    assert!(matches!(unknown, BackupError::Prune(PruneError::NoCluster(_))), "{unknown}");
}

#[tokio::test]
async fn an_order_removes_named_backups_but_not_the_last() {
    let fixture = Fixture::with(&[(1, "a"), (2, "a"), (3, "b"), (4, "b")]).await;
    let last = fixture.prune(&Removal::Backups(vec![id(3), id(4)])).await.unwrap_err();
    assert!(matches!(last, BackupError::Prune(PruneError::LastOfCluster(_))), "{last}");
    fixture.prune(&Removal::Backups(vec![id(4)])).await.unwrap();
    let pruned = fixture.prune(&Removal::Cluster("a".to_owned())).await.unwrap();
    assert_eq!((pruned, fixture.days().await), (Pruned { backups: 2, chunks: 2 }, vec![3]));
    let last = fixture.prune(&Removal::Cluster("b".to_owned())).await.unwrap_err();
    assert!(matches!(last, BackupError::Prune(PruneError::LastOfLocation)), "{last}");
}

#[tokio::test]
async fn the_last_backup_that_can_be_restored_stays() {
    let fixture = Fixture::with(&[(1, "a"), (2, "a"), (3, "a"), (4, "a")]).await;
    remove(&fixture.file(&chunk_name(&own_chunk(4))));
    cut_end(&fixture.file(&chunk_name(&own_chunk(3))));
    fixture.prune(&keep(1)).await.unwrap();
    assert_eq!(fixture.days().await, [2, 3, 4]);
    fixture.prune(&Removal::Backups(vec![id(2)])).await.unwrap_err();
    fixture.add(5, Some("a"), 5).await;
    fixture.prune(&keep(1)).await.unwrap();
    assert_eq!(fixture.days().await, [5]);
}

#[tokio::test]
async fn a_wrong_date_does_not_make_a_backup_the_newest() {
    let fixture = Fixture::with(&[(20, "a"), (22, "a")]).await;
    // Clocks that were ahead, and one that was behind.
    fixture.add(30, Some("a"), 10).await;
    fixture.add(23, Some("a"), 21).await;
    fixture.add(2, Some("a"), 40).await;
    fixture.prune(&keep(1)).await.unwrap();
    assert_eq!(fixture.days().await, [2, 22, 23, 30]);
    fixture.add(24, Some("a"), 41).await;
    fixture.prune(&keep(1)).await.unwrap();
    assert_eq!(fixture.days().await, [24, 30]);
}

#[tokio::test]
async fn a_damaged_manifest_stops_prune_until_it_is_superseded() {
    let fixture = Fixture::with(&[(1, "a"), (2, "a"), (3, "a")]).await;
    cut_end(&fixture.manifest_file(3).await);
    let listed = fixture.repository.backups().await.unwrap();
    assert!(listed[1].1.is_ok() && listed[2].1.is_err());
    let stopped = fixture.prune(&keep(1)).await.unwrap_err();
    assert!(matches!(stopped, BackupError::Prune(PruneError::Damaged(_))), "{stopped}");
    fixture.add(4, Some("a"), 4).await;
    assert_eq!(fixture.prune(&keep(1)).await.unwrap(), Pruned { backups: 3, chunks: 3 });

    // Nothing tells the cluster of this one.
    fixture.add(5, Some("b"), 5).await;
    std::fs::write(fixture.manifest_file(5).await, "").unwrap();
    fixture.add(6, Some("a"), 6).await;
    fixture.prune(&keep(1)).await.unwrap_err();
    let pruned = fixture.prune(&Removal::Backups(vec![id(5)])).await.unwrap();
    assert_eq!((pruned, fixture.days().await), (Pruned { backups: 1, chunks: 1 }, vec![4, 6]));
}

#[tokio::test]
async fn the_archive_of_each_cluster_stays_with_its_chunks() {
    let fixture = Fixture::with(&[(1, "a"), (3, "a"), (5, "b"), (10, "a"), (11, "b")]).await;
    fixture.add_point(1, 1).await;
    let chunks = [
        fixture.add_point(3, 3).await,
        fixture.add_point(3, 4).await,
        fixture.add_point(5, 5).await,
    ];
    let mut points =
        fixture.repository.list(&Path::from(format!("points/{}", id(3)))).await.unwrap();
    points.sort();
    cut_end(&fixture.file(&points[0]));
    assert_eq!(fixture.prune(&keep(1)).await.unwrap(), Pruned { backups: 1, chunks: 2 });
    assert_eq!(fixture.days().await, [3, 5, 10, 11]);
    for chunk in &chunks {
        fixture.repository.chunk(chunk).await.unwrap();
    }
    assert!(!fixture.root.path().join("points").join(id(1)).exists());
}

#[tokio::test]
async fn nothing_goes_while_a_link_to_points_has_no_target() {
    let fixture = Fixture::with(&[(1, "a")]).await;
    let chunk = fixture.add_point(1, 1).await;
    let elsewhere = tempfile::tempdir().unwrap();
    move_and_link(&fixture.root.path().join("points"), &elsewhere.path().join("points"));
    drop(elsewhere);
    fixture.prune(&keep(1)).await.unwrap_err();
    fixture.repository.chunk(&chunk).await.unwrap();
    let wanted = crate::Wanted { now_ms: NOW_MS, ..crate::Wanted::default() };
    let chosen = fixture.repository.choose(&wanted, &crate::Selection::new(), &[]).await;
    assert!(chosen.is_err(), "a restore takes the backup without its points");
    let directory = Location::Directory(fixture.root.path().to_owned());
    Repository::open_to_change(&directory, Change::Add, &Env::tokio()).await.unwrap();
}

#[tokio::test]
async fn a_location_that_has_vanished_is_not_listed_as_empty() {
    let Fixture { root, repository } = Fixture::with(&[(1, "a")]).await;
    drop(root);
    repository.is_empty().await.unwrap_err();
}

#[tokio::test]
async fn nothing_goes_without_manifests() {
    let fixture = Fixture::with(&[(1, "a")]).await;
    remove(&fixture.manifest_file(1).await);
    assert_eq!(fixture.prune(&keep(1)).await.unwrap(), Pruned::default());
}

#[tokio::test]
async fn what_is_behind_a_link_is_read_and_not_removed() {
    let fixture = Fixture::with(&[(1, "a"), (2, "a"), (3, "a"), (4, "a")]).await;
    let elsewhere = tempfile::tempdir().unwrap();
    move_and_link(&fixture.manifest_file(1).await, &elsewhere.path().join("manifest"));
    let linked = fixture.file(&chunk_name(&own_chunk(2)));
    move_and_link(linked.parent().unwrap(), &elsewhere.path().join("folder"));
    let partial = PathBuf::from(format!("{}#1", linked.display()));
    std::fs::write(&partial, "x").unwrap();
    symlink("loop", fixture.root.path().join("chunks/loop")).unwrap();

    let directory = Location::Directory(fixture.root.path().to_owned());
    let _lock =
        Repository::open_to_change(&directory, Change::Remove, &Env::tokio()).await.unwrap();
    assert_eq!(fixture.prune(&keep(1)).await.unwrap(), Pruned { backups: 2, chunks: 1 });
    assert_eq!(fixture.days().await, [1, 4]);
    assert!(linked.exists() && partial.exists());
    fixture.repository.chunk(&own_chunk(1)).await.unwrap();

    fixture.add(5, Some("a"), 5).await;
    move_and_link(&fixture.root.path().join("chunks"), &elsewhere.path().join("chunks"));
    assert_eq!(fixture.prune(&keep(1)).await.unwrap(), Pruned { backups: 1, chunks: 0 });
}

#[tokio::test]
async fn a_backup_that_appears_meanwhile_keeps_its_chunks() {
    let fixture = Fixture::with(&[(1, "a"), (2, "a")]).await;
    let unused = fixture.put(id(3)).await;
    let plan = fixture.repository.plan_prune(&keep(1), NOW_MS).await.unwrap();
    fixture.add(3, Some("a"), 3).await;
    let stopped = fixture.repository.carry_out(&plan).await.unwrap_err();
    assert!(matches!(stopped, BackupError::Prune(PruneError::Added(_))), "{stopped}");
    fixture.repository.chunk(&unused).await.unwrap();
}

#[tokio::test]
async fn the_last_backup_with_the_writes_of_a_silent_node_stays() {
    let fixture = Fixture::with(&[(1, "a")]).await;
    for (day, nodes) in [(2, &[][..]), (3, &[]), (4, &[5]), (5, &[4, 5]), (6, &[4, 5])] {
        fixture.add_without(day, nodes).await;
    }
    let plan = fixture.repository.plan_prune(&keep(1), NOW_MS).await.unwrap();
    assert_eq!(plan.backups()[2].reason, Some(KeptFor::FillsGap));
    fixture.prune(&keep(1)).await.unwrap();
    assert_eq!(fixture.days().await, [3, 4, 6]);
    fixture.add_without(7, &[]).await;
    fixture.prune(&keep(1)).await.unwrap();
    assert_eq!(fixture.days().await, [7]);
}

/// Returns the members on a day. Each digit is an address, and `@DAY` is the start of the process of node 1.
fn members(nodes: &str, day: u64) -> Members {
    let (addresses, started) = nodes.split_once('@').unwrap_or((nodes, ""));
    let ms = |day: u64| day * 86_400_000;
    let process = |start| Process { id: started.into(), started_ms: ms(start), seen_ms: ms(day) };
    Members {
        addresses: addresses.chars().map(String::from).collect(),
        processes: started.parse().into_iter().map(|start| (1, process(start))).collect(),
        last_backup_ms: None,
    }
}

/// Returns the days that a schedule removes to keep one backup. Each history is given by its marks and members.
async fn removed_by_schedule(
    all: &[(&str, &str)],
    cluster: (&str, &str),
    is_first: bool,
) -> Vec<u64> {
    let set = |nodes: &str| members(nodes, 0).addresses;
    let lineage = |(marks, addresses): (&str, &str)| {
        (!marks.is_empty()).then(|| tetrarch_wire::Lineage {
            marks: marks.chars().map(String::from).zip(1..).collect(),
            addresses: set(addresses),
            unmarked_until_ms: u64::MAX,
            ..Default::default()
        })
    };
    let fixture = Fixture::with(&[]).await;
    for (day, one) in (1..).zip(all) {
        let manifest = fixture.manifest(day, Some("a"), day).await;
        let members = Some(members(one.1, day));
        let manifest = Manifest { lineage: lineage(*one), members, ..manifest };
        fixture.repository.put_manifest(&manifest).await.unwrap();
    }
    let mut plan = fixture.repository.plan_prune(&keep(1), NOW_MS).await.unwrap();
    plan.keep_foreign(
        &Position::of_cluster(lineage(cluster)).with_members(members(cluster.1, 30)),
        &set("123"),
        is_first,
        NOW_MS,
    );
    (1..).zip(plan.backups()).filter(|(_, it)| it.reason.is_none()).map(|(day, _)| day).collect()
}

#[tokio::test]
async fn schedule_of_a_copy_leaves_the_original_its_backups() {
    let before = |copy| [("a", "123"), ("ab", "123"), ("abc", "123"), ("abcx", copy)];
    assert_eq!(removed_by_schedule(&before("123"), ("abcx", "123"), true).await, [1]);
    assert_eq!(removed_by_schedule(&before("123"), ("abcx", "123"), false).await, [1, 2, 3]);
    assert!(removed_by_schedule(&before("783"), ("abcx", "783"), false).await.is_empty());
    let answered = [&before("123")[..], &[("abcd", "123"), ("abcxy", "123")]].concat();
    assert_eq!(removed_by_schedule(&answered, ("abcxy", "123"), false).await, [4]);
}

#[tokio::test]
async fn copy_leaves_the_original_its_backups_without_a_lineage() {
    for marks in ["", "a"] {
        let all = |now| [("", ""), ("", "123"), (marks, now), (marks, now)];
        assert_eq!(removed_by_schedule(&all("123"), (marks, "123"), false).await, [1, 2, 3]);
        assert_eq!(removed_by_schedule(&all("789"), (marks, "789"), false).await, [3]);
    }
}

#[tokio::test]
async fn processes_tell_a_copy_with_the_addresses_of_its_original() {
    let (original, copy) = (("", "123@0"), ("", "123@2"));
    let restarted = [original, original, copy, copy];
    assert_eq!(removed_by_schedule(&restarted, copy, false).await, [3]);
    let in_turn = [original, original, copy, original, copy, original, copy];
    assert_eq!(removed_by_schedule(&in_turn, original, false).await, [4]);
    assert_eq!(removed_by_schedule(&in_turn, copy, false).await, [3, 5]);
    // The original is dead, and the copy has restarted.
    let later = ("", "123@7");
    let all = [&in_turn[..], &[later, later]].concat();
    assert_eq!(removed_by_schedule(&all, later, false).await, [8]);
    // One node after the other has moved.
    let moved = ("", "789@0");
    let fixture = Fixture::with(&[]).await;
    fixture.add_with_members(&[original.1, moved.1]).await;
    assert_eq!(fixture.repository.branches("a", NOW_MS).await.unwrap().len(), 1);
    let finalized = ("a", "123@2");
    let all = [&in_turn[..], &[finalized]].concat();
    assert_eq!(removed_by_schedule(&all, finalized, false).await, [3, 5, 7]);
}

#[tokio::test]
async fn the_backup_that_shows_a_fork_stays() {
    let fixture = Fixture::with(&[]).await;
    fixture.add_with_members(&["1@0", "1@1", "1@0", "1@1", "1@4"]).await;
    fixture.prune(&keep(1)).await.unwrap();
    assert_eq!(fixture.days().await, [3, 4, 5]);
}
