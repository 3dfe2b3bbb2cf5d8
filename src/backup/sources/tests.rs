//! Tests of the sources of a restore, and of idle archives, in a directory.

use std::fmt;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use tempfile::TempDir;
use tetrarch_runtime::Env;

use super::*;
use crate::limits::ARCHIVE_CHECK_STEPS;
use crate::manifest::{FORMAT, GroupChanges, GroupRows, Point};
use crate::repository::{chunk_name, chunk_of};
use crate::{Archive, Change, Location};

const MINUTE: u64 = 60_000;
const NOW: u64 = 59 * MINUTE;

async fn location() -> (TempDir, Repository) {
    let root = tempfile::tempdir().unwrap();
    let location = Location::Directory(root.path().to_owned());
    let repository = Repository::open_to_change(&location, Change::Remove, &Env::tokio()).await;
    (root, repository.unwrap())
}

fn namespace(name: &str, id: u64, mode: &str, history: &str) -> NamespaceView {
    let view = serde_json::json!({
        "name": name, "id": id, "mode": mode, "layout": "spread", "history": history, "groups": 1,
        "limits": { "key_bytes": 10, "value_bytes": 10 },
    });
    serde_json::from_value(view).unwrap()
}

fn three() -> Vec<NamespaceView> {
    vec![
        namespace("carts", 2, "eventual", "0s"),
        namespace("default", 1, "linearizable", "5m"),
        namespace("quiet", 3, "linearizable", "0s"),
    ]
}

fn id(minute: u64) -> String {
    format!("1970-01-01T00{minute:02}00.000Z-0000")
}

fn plain(minute: u64, namespaces: Vec<NamespaceView>) -> Manifest {
    let (keys, leases) = (Vec::new(), Vec::new());
    let group = GroupRows {
        group: 1,
        applied: minute,
        highest_revision: None,
        lease_clock_ms: None,
        rows: 0,
        digest: 0,
        keys,
        leases,
    };
    let manifest = serde_json::json!({
        "format": FORMAT, "id": id(minute), "release": "0", "cluster": "aa", "namespaces": [],
        "groups": [group], "eventual": [], "late_leases": [], "began_ms": minute * MINUTE - 1_000,
    });
    Manifest { namespaces, ..serde_json::from_value(manifest).unwrap() }
}

fn one_moment(minute: u64) -> Manifest {
    Manifest { moment_ms: Some(minute * MINUTE), ..plain(minute, three()) }
}

/// Returns a point of the backup of minute 10 that follows the change of another minute.
fn point(after: u64, minute: u64, namespaces: &[NamespaceView]) -> Point {
    let changes =
        GroupChanges { group: 1, after, last: minute, highest_revision: None, chunks: Vec::new() };
    let point = serde_json::json!({
        "format": FORMAT, "backup": id(10), "moment_ms": minute * MINUTE, "follows_ms": after * MINUTE,
        "namespaces": namespaces, "changes": [changes], "late_leases": [],
    });
    serde_json::from_value(point).unwrap()
}

fn wanted(minute: Option<u64>) -> Wanted {
    Wanted { until_ms: minute.map(|minute| minute * MINUTE), now_ms: NOW, ..Wanted::default() }
}

async fn choose(repository: &Repository, minute: Option<u64>) -> Choice {
    repository.choose(&wanted(minute), &Selection::new(), &[]).await.unwrap()
}

/// Returns the name and the minute of each namespace.
fn minutes(choice: &Choice) -> Vec<(&str, u64)> {
    choice.namespaces.iter().map(|one| (one.name.as_str(), one.until_ms / MINUTE)).collect()
}

async fn archive(repository: &Repository) -> Archive {
    Archive::newest(repository, Some("aa"), NOW, &|_| {}).await.unwrap().unwrap()
}

async fn points(repository: &Repository) -> Vec<u64> {
    repository.points(&id(10)).await.unwrap().into_keys().map(|ms| ms / MINUTE).collect()
}

#[tokio::test]
async fn namespaces_without_points_come_from_the_newest_backup() {
    let (_root, repository) = location().await;
    repository.put_manifest(&one_moment(10)).await.unwrap();
    repository.put_manifest(&plain(20, three())).await.unwrap();
    let mut later = three();
    later[0].quota = Some(7);
    repository.put_point(&point(10, 30, &later)).await.unwrap();

    let choice = choose(&repository, None).await;
    assert_eq!(minutes(&choice), [("carts", 20), ("default", 30), ("quiet", 20)]);
    let parts = choice.parts();
    assert_eq!(parts[0].selection.keys().collect::<Vec<_>>(), ["default"]);
    assert_eq!((&parts[1].manifest.id, parts[1].selection.len()), (&id(20), 2));
    assert_eq!(parts[1].manifest.namespaces[0].quota, Some(7), "the settings are the newest ones");
    assert!(!choice.is_one_moment());
    assert_eq!(choice.warnings.len(), 2);
    assert!(choice.warnings[0].starts_with("namespace carts lacks the writes"), "{choice:?}");

    let only = |name: &str| Selection::from([(name.to_owned(), "new".to_owned())]);
    let carts = repository.choose(&wanted(None), &only("carts"), &[]).await.unwrap();
    assert_eq!(carts.parts().iter().map(|part| &part.manifest.id).collect::<Vec<_>>(), [&id(20)]);
    assert!(repository.choose(&wanted(None), &only("default"), &[]).await.unwrap().is_one_moment());
    let earlier = choose(&repository, Some(25)).await;
    assert_eq!(minutes(&earlier), [("carts", 20), ("default", 20), ("quiet", 20)]);
}

#[tokio::test]
async fn a_backup_of_a_clock_that_is_ahead_hides_no_later_point() {
    let (_root, repository) = location().await;
    repository.put_manifest(&one_moment(10)).await.unwrap();
    repository.put_point(&point(10, 18, &three())).await.unwrap();
    // It was made in minute 20.
    let ahead = Manifest { groups: plain(20, three()).groups, ..plain(24, three()) };
    repository.put_manifest(&ahead).await.unwrap();
    assert_eq!(choose(&repository, None).await.lead().id, id(24));

    repository.put_point(&point(18, 21, &three())).await.unwrap();
    let expected = [("carts", 24), ("default", 21), ("quiet", 24)];
    assert_eq!(minutes(&choose(&repository, None).await), expected);
    archive(&repository).await.add_idle(&repository, 22 * MINUTE).await.unwrap();
    assert_eq!(minutes(&choose(&repository, None).await)[1], ("default", 22));
}

#[tokio::test]
async fn deleted_and_switched_namespaces_do_not_come_back() {
    let (_root, repository) = location().await;
    repository.put_manifest(&one_moment(10)).await.unwrap();
    let switched = vec![namespace("carts", 4, "linearizable", "5m")];
    repository.put_manifest(&plain(20, switched)).await.unwrap();
    let choice = choose(&repository, None).await;
    assert_eq!(minutes(&choice), [("carts", 20)]);
    assert!(!choice.namespaces[0].is_eventual);
    assert_eq!(choose(&repository, Some(15)).await.namespaces.len(), 3);
    let quiet = Selection::from([("quiet".to_owned(), "quiet".to_owned())]);
    let error = repository.choose(&wanted(None), &quiet, &[]).await.unwrap_err().to_string();
    assert!(error.contains("it was deleted") && error.ends_with(&id(10)), "{error}");
}

#[tokio::test]
async fn an_unfinished_restore_keeps_its_sources() {
    let (_root, repository) = location().await;
    repository.put_manifest(&one_moment(10)).await.unwrap();
    repository.put_point(&point(10, 12, &three())).await.unwrap();
    let first = choose(&repository, None).await;
    let unfinished = [Unfinished {
        target: "default".to_owned(),
        namespace: "default".to_owned(),
        cluster: Some("aa".to_owned()),
        backup: id(10),
        moment_ms: first.lead().moment_ms,
    }];
    repository.put_point(&point(12, 14, &three())).await.unwrap();
    // The new cluster makes backups into the same location.
    let other = Manifest { cluster: Some("bb".to_owned()), ..plain(20, Vec::new()) };
    repository.put_manifest(&other).await.unwrap();
    let again = repository.choose(&wanted(None), &Selection::new(), &unfinished).await.unwrap();
    assert_eq!((&again.namespaces, again.manifests()), (&first.namespaces, first.manifests()));
}

#[tokio::test]
async fn an_idle_archive_shows_that_it_works_and_does_not_grow() {
    let (_root, repository) = location().await;
    repository.put_manifest(&one_moment(10)).await.unwrap();
    let dead = choose(&repository, Some(30)).await;
    assert!(dead.warnings.iter().any(|text| text.contains("default lacks")), "{dead:?}");
    let mut running = archive(&repository).await;
    for minute in 11..=40 {
        running.add_idle(&repository, minute * MINUTE).await.unwrap();
        assert_eq!(points(&repository).await, [minute]);
    }
    // A process was killed before it removed the point that it had replaced.
    let idle = Point { changes: Vec::new(), ..point(10, 41, &three()) };
    repository.put_point(&idle).await.unwrap();
    archive(&repository).await.add_idle(&repository, 42 * MINUTE).await.unwrap();
    assert_eq!(points(&repository).await, [42]);
    // A reader has listed a point that is replaced before it is read.
    repository.at_point(&id(10), Some(41 * MINUTE)).await.unwrap();

    repository.put_point(&point(10, 50, &three())).await.unwrap();
    archive(&repository).await.add_idle(&repository, 51 * MINUTE).await.unwrap();
    assert_eq!(points(&repository).await, [42, 50, 51]);
    for (at, moment) in [(Some(30), 30), (Some(45), 42), (None, 51)] {
        let choice = choose(&repository, at).await;
        assert_eq!(minutes(&choice)[1], ("default", moment));
        assert!(!choice.warnings.iter().any(|text| text.contains("default")), "{choice:?}");
    }
}

#[tokio::test]
async fn a_missing_point_is_found_whatever_groups_it_changed() {
    let (_root, repository) = location().await;
    repository.put_manifest(&one_moment(10)).await.unwrap();
    let after_lost = Point { changes: Vec::new(), ..point(12, 14, &three()) };
    repository.put_point(&after_lost).await.unwrap();
    let error = repository.choose(&wanted(None), &Selection::new(), &[]).await.unwrap_err();
    assert!(error.to_string().contains("does not continue the restore point before it"), "{error}");
    assert_eq!(Archive::newest(&repository, Some("aa"), NOW, &|_| {}).await.unwrap(), None);
}

#[tokio::test]
async fn an_archive_continues_only_its_own_cluster() {
    let (_root, repository) = location().await;
    repository.put_manifest(&one_moment(10)).await.unwrap();
    let other = Manifest { cluster: Some("aab".to_owned()), ..one_moment(20) };
    let future = Manifest { id: "2031-01-01T000000.000Z-0000".to_owned(), ..one_moment(30) };
    for backup in [other, future] {
        repository.put_manifest(&backup).await.unwrap();
    }
    archive(&repository).await.add_idle(&repository, 40 * MINUTE).await.unwrap();
    assert_eq!(points(&repository).await, [40]);
    for cluster in [Some("a"), None] {
        assert_eq!(Archive::newest(&repository, cluster, NOW, &|_| {}).await.unwrap(), None);
    }
}

/// Stores the backup of minute 10 with two points that have a chunk each; returns the names of all three chunks.
async fn archive_with_chunks(repository: &Repository) -> Vec<Path> {
    let chunks = ["rows", "early", "late"].map(|content| (chunk_of(content.as_bytes()), content));
    for (chunk, content) in &chunks {
        repository.put_chunk(chunk, (*content).into()).await.unwrap();
    }
    let mut backup = one_moment(10);
    backup.groups[0].keys.push(chunks[0].0.clone());
    repository.put_manifest(&backup).await.unwrap();
    for (after, (chunk, _)) in [10, 20].into_iter().zip(&chunks[1..]) {
        let mut point = point(after, after + 10, &three());
        point.changes[0].chunks.push(chunk.clone());
        repository.put_point(&point).await.unwrap();
    }
    chunks.iter().map(|(chunk, _)| chunk_name(chunk)).collect()
}

#[tokio::test]
async fn an_archive_does_not_continue_a_backup_that_lost_a_part() {
    for lost in 0..4 {
        let (_root, repository) = location().await;
        let mut parts = archive_with_chunks(&repository).await;
        parts.extend(repository.points(&id(10)).await.unwrap().remove(&(20 * MINUTE)));
        let mut running = archive(&repository).await;
        let later = NOW + 10 * MINUTE;
        assert!(running.clone().is_current(&repository, later).await.unwrap());
        repository.remove(vec![parts[lost].clone()]).await.unwrap();

        assert!(!running.clone().is_current(&repository, later).await.unwrap(), "{lost}");
        let mut steps = 0;
        while running.is_current(&repository, NOW).await.unwrap() {
            steps += 1;
            assert!(steps < ARCHIVE_CHECK_STEPS, "{lost}");
        }
        let said = parking_lot::Mutex::new(String::new());
        let warn = |text: &str| said.lock().push_str(text);
        assert_eq!(Archive::newest(&repository, Some("aa"), NOW, &warn).await.unwrap(), None);
        assert!(said.lock().contains("has lost a part"), "{lost}");
    }
}

#[tokio::test]
async fn a_restore_warns_of_the_gaps_of_what_it_takes() {
    let (_root, repository) = location().await;
    let silent = Gap { node: Some(5), ..Gap::of_namespace("carts", "in part") };
    let gaps = vec![silent, Gap::of_namespace("orders", "which is closed")];
    let backup = Manifest { gaps, ..plain(20, three()) };
    repository.put_manifest(&backup).await.unwrap();
    assert_eq!(choose(&repository, None).await.warnings, backup.warnings());
    let only = Selection::from([("default".to_owned(), "new".to_owned())]);
    let choice = repository.choose(&wanted(None), &only, &[]).await.unwrap();
    assert_eq!(choice.warnings, backup.warnings()[1..]);
}

/// A store whose credentials lack the right to delete.
#[derive(Debug)]
struct AppendOnly(LocalFileSystem);

impl fmt::Display for AppendOnly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("append-only")
    }
}

#[async_trait::async_trait]
impl ObjectStore for AppendOnly {
    async fn put_opts(&self, at: &Path, body: PutPayload, how: PutOptions) -> Result<PutResult> {
        self.0.put_opts(at, body, how).await
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        how: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.0.put_multipart_opts(at, how).await
    }

    async fn get_opts(&self, at: &Path, how: GetOptions) -> Result<GetResult> {
        self.0.get_opts(at, how).await
    }

    fn delete_stream(
        &self,
        names: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let refused =
            |_| Err(object_store::Error::Generic { store: "test", source: "refused".into() });
        names.map(refused).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.0.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, how: CopyOptions) -> Result<()> {
        self.0.copy_opts(from, to, how).await
    }
}

#[tokio::test]
async fn an_idle_archive_goes_on_if_removals_are_refused() {
    let (root, repository) = location().await;
    repository.put_manifest(&one_moment(10)).await.unwrap();
    let store = AppendOnly(LocalFileSystem::new_with_prefix(root.path()).unwrap());
    let location = Location::Directory(root.path().to_owned());
    let append_only = Repository::with_store(&location, std::sync::Arc::new(store));
    let mut running = archive(&append_only).await;
    for minute in 11..=23 {
        running.add_idle(&append_only, minute * MINUTE).await.unwrap();
    }
    assert_eq!(points(&repository).await, [11, 12, 17, 22]);
    running.add_idle(&repository, 24 * MINUTE).await.unwrap();
    assert_eq!(points(&repository).await, [24]);
}
