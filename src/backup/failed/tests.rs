//! Tests of the clean-up after a failed backup, of full buckets, and of stores that retain objects.

use std::sync::Arc;

use hyper::Method;
use object_store::ObjectStoreExt;
use parking_lot::Mutex;
use serde_json::json;
use tetrarch_runtime::causes;

use super::*;
use crate::http::test_store::{Act, TestStore, answer};
use crate::location::{Change, Location, Protocol};
use crate::manifest::Manifest;
use crate::repository::{chunk_name, chunk_of};
use crate::retention::Removal;

const OTHER_LOCK: &str = "locks/add-00000000000000ff";

/// Chooses what the store does with a request, by its method and its path.
type Behaviour = Box<dyn FnMut(&Method, &str) -> Act + Send>;

/// A bucket whose behaviour a test can change.
struct Fixture {
    store: TestStore,
    behaviour: Arc<Mutex<Behaviour>>,
    /// The bucket without a lock.
    bucket: Repository,
    env: Env,
}

fn id(day: u64) -> String {
    format!("2026-12-{day:02}T061504.123Z-00ff")
}

fn manifest(day: u64, contents: &[&str]) -> Manifest {
    let keys: Vec<_> = contents.iter().map(|content| chunk_of(content.as_bytes())).collect();
    let manifest = json!({
        "format": 1, "id": id(day), "release": "0", "cluster": format!("{day}"), "namespaces": [],
        "groups": [{ "group": 1, "applied": day, "rows": 0, "digest": 0, "keys": keys, "leases": [] }],
        "eventual": [], "late_leases": [], "moment_ms": 1,
    });
    serde_json::from_value(manifest).unwrap()
}

fn name_of(content: &str) -> Path {
    chunk_name(&chunk_of(content.as_bytes()))
}

async fn put(repository: &Repository, content: &'static str) -> Result<bool, BackupError> {
    repository.put_chunk(&chunk_of(content.as_bytes()), content.into()).await
}

fn full() -> Act {
    Act::Answer(answer(507, &[], "<Error><Code>XMinioStorageFull</Code></Error>"))
}

fn refuse_writes(method: &Method, _path: &str) -> Act {
    if method == Method::PUT { full() } else { Act::Serve }
}

impl Fixture {
    /// Starts a bucket with a backup of another cluster for each of some chunks.
    async fn with(backups: &[&'static str]) -> Self {
        let behaviour: Arc<Mutex<Behaviour>> = Arc::new(Mutex::new(Box::new(|_, _| Act::Serve)));
        let shared = Arc::clone(&behaviour);
        let act = move |request: &hyper::Request<_>| {
            shared.lock()(request.method(), request.uri().path())
        };
        let store = TestStore::start(act).await;
        let location = Location::Bucket(TestStore::bucket(Protocol::S3));
        let bucket = Repository::with_store(&location, store.open());
        for (day, content) in (1..).zip(backups) {
            put(&bucket, content).await.unwrap();
            bucket.put_manifest(&manifest(day, &[content])).await.unwrap();
        }
        Self { store, behaviour, bucket, env: Env::tokio() }
    }

    fn behave(&self, behaviour: impl FnMut(&Method, &str) -> Act + Send + 'static) {
        *self.behaviour.lock() = Box::new(behaviour);
    }

    async fn open(&self, change: Change) -> Result<Repository, BackupError> {
        self.bucket.lock_bucket(change, &self.env).await
    }

    fn has(&self, content: &str) -> bool {
        self.store.names().contains(&name_of(content).to_string())
    }

    /// Removes the backup of the first day, as `prune --no-lock` does.
    async fn prune(&self) -> Result<u64, BackupError> {
        let repository = self.open(Change::RemoveWithoutLock).await?;
        let plan = repository.plan_prune(&Removal::Cluster("1".to_owned()), 0).await?;
        let pruned = repository.carry_out(&plan).await;
        assert!(repository.close().await.is_none());
        Ok(pruned?.chunks)
    }
}

#[tokio::test]
async fn chunks_go_only_when_no_other_backup_runs_or_needs_them() {
    let fixture = Fixture::with(&["old"]).await;
    let running = fixture.open(Change::Add).await.unwrap();
    let mut failed = fixture.open(Change::Add).await.unwrap();
    assert!(put(&failed, "shared").await.unwrap() && put(&failed, "unused").await.unwrap());
    assert!(!put(&running, "shared").await.unwrap());
    let warning = failed.clean_up_after_failure(&fixture.env).await.unwrap_err();
    assert!(causes(&warning).contains("another process is changing"), "{warning:?}");
    assert!(failed.close().await.is_none() && fixture.has("shared"));
    running.put_manifest(&manifest(2, &["shared"])).await.unwrap();
    running.close().await;

    let mut failed = fixture.open(Change::Add).await.unwrap();
    let removed = failed.clean_up_after_failure(&fixture.env).await.unwrap();
    assert_eq!(removed, 0, "it has stored nothing");
    put(&failed, "new").await.unwrap();
    assert_eq!(failed.clean_up_after_failure(&fixture.env).await.unwrap(), 1);
    failed.close().await;
    assert!(fixture.has("old") && fixture.has("shared") && !fixture.has("new"));
    assert!(fixture.has("unused"), "only `prune` removes the chunks of other runs");
    assert_eq!(
        fixture.store.names().len(),
        5,
        "two backups with a chunk each, that one, and no lock"
    );
}

#[tokio::test]
async fn without_manifests_only_the_own_chunks_go() {
    let fixture = Fixture::with(&[]).await;
    put(&fixture.bucket, "of a moved manifest").await.unwrap();
    let mut failed = fixture.open(Change::Add).await.unwrap();
    put(&failed, "of a moved manifest").await.unwrap();
    put(&failed, "own").await.unwrap();
    assert_eq!(failed.clean_up_after_failure(&fixture.env).await.unwrap(), 1);
    assert!(fixture.has("of a moved manifest") && !fixture.has("own"));
}

#[tokio::test]
async fn chunks_stay_for_a_manifest_that_may_still_appear() {
    for has_unanswered_try in [true, false] {
        let fixture = Fixture::with(&["old"]).await;
        let mut failed = fixture.open(Change::Add).await.unwrap();
        put(&failed, "new").await.unwrap();
        let mut closes = has_unanswered_try;
        fixture.behave(move |method, path| match std::mem::take(&mut closes) {
            true => Act::Close,
            false if path.contains("/locks/") => Act::Serve,
            false => refuse_writes(method, path),
        });
        failed.put_manifest(&manifest(2, &["new"])).await.unwrap_err();
        let cleaned = failed.clean_up_after_failure(&fixture.env).await;
        assert_eq!(cleaned.is_err(), has_unanswered_try, "{cleaned:?}");
        assert_eq!(fixture.has("new"), has_unanswered_try);
    }
}

#[tokio::test]
async fn each_kind_of_full_store_is_named_without_retries() {
    let fixture = Fixture::with(&[]).await;
    for (status, code, is_full) in [
        (507, "Any", true),
        (500, "XMinioStorageFull", true),
        (400, "XMinioAdminBucketQuotaExceeded", true),
        (403, "QuotaExceeded", true),
        (400, "BucketThrottleQuotaExceeded", false),
        (403, "AccessDenied", false),
    ] {
        let body = format!("<Error><Code>{code}</Code></Error>");
        fixture.behave(move |method, _| match *method {
            Method::PUT => Act::Answer(answer(status, &[], &body)),
            _ => Act::Serve,
        });
        let of_lock = fixture.open(Change::Add).await.unwrap_err();
        for error in [of_lock, put(&fixture.bucket, "a").await.unwrap_err()] {
            let text = causes(&error);
            assert_eq!(text.contains("is full; give it more space"), is_full, "{text}");
            assert!(text.contains(code) && !text.contains("retries"), "{text}");
        }
    }
}

#[tokio::test]
async fn full_bucket_is_pruned_with_its_lock_as_soon_as_that_fits() {
    for frees_space in [false, true] {
        let fixture = Fixture::with(&["first", "second"]).await;
        let mut is_full = true;
        fixture.behave(move |method, path| {
            is_full &= !(frees_space && method == Method::POST);
            if is_full { refuse_writes(method, path) } else { Act::Serve }
        });
        assert_eq!(fixture.prune().await.unwrap(), 1);
        assert_eq!(fixture.bucket.ids().await.unwrap(), [id(2)]);
        assert!(fixture.has("second") && fixture.store.names().len() == 2);
        let path = format!("/b/{}", name_of("first"));
        let mut reads = fixture.store.requests().into_iter().filter(|one| one.method() == "GET");
        assert_eq!(reads.any(|read| read.uri().path() == path), !frees_space, "its copy");
    }
}

#[tokio::test]
async fn nothing_is_deleted_without_the_lock_unless_the_operator_asks() {
    let fixture = Fixture::with(&["old"]).await;
    let mut failed = fixture.open(Change::Add).await.unwrap();
    put(&failed, "unused").await.unwrap();
    fixture.behave(refuse_writes);
    let of_clean_up = failed.clean_up_after_failure(&fixture.env).await.unwrap_err();
    let of_prune = fixture.open(Change::Remove).await.unwrap_err();
    let of_backup = fixture.open(Change::Add).await.unwrap_err();
    for error in [of_clean_up, of_prune, of_backup] {
        assert!(causes(&error).contains("--no-lock"), "{error:?}");
    }
    assert!(fixture.has("old") && fixture.has("unused"));
}

#[tokio::test]
async fn full_bucket_waits_for_a_lock_until_it_expires_by_the_stores_clock() {
    let fixture = Fixture::with(&["first", "second"]).await;
    fixture.bucket.store.put(&OTHER_LOCK.into(), "".into()).await.unwrap();
    for (time, is_expired) in [("06:24:00", false), ("no time", false), ("06:26:00", true)] {
        let date = format!("Thu, 24 Dec 2026 {time} GMT");
        fixture.behave(move |method, path| match path.ends_with(OTHER_LOCK) {
            true => Act::Answer(answer(200, &[("date", &date), ("content-length", "0")], "")),
            false => refuse_writes(method, path),
        });
        let pruned = fixture.prune().await;
        assert_eq!(pruned.as_ref().is_err_and(BackupError::is_locked), !is_expired, "{pruned:?}");
        assert_eq!(fixture.has("first"), !is_expired);
    }
}

#[tokio::test]
async fn chunks_are_written_back_for_a_backup_that_begins_during_their_deletion() {
    let finished = format!("backups/{}-00000000000000ff.json", id(9));
    for (appears, takes_writes) in [(OTHER_LOCK, true), (&finished, true), (OTHER_LOCK, false)] {
        let fixture = Fixture::with(&["old"]).await;
        put(&fixture.bucket, "reused").await.unwrap();
        let appears = appears.to_owned();
        let mut deletions = 0;
        fixture.behave(move |method, path| {
            deletions += u32::from(method == Method::POST);
            match (method, deletions) {
                (&Method::POST, 1) => Act::ServeAndAdd(appears.clone()),
                (_, 1) if takes_writes => Act::Serve,
                _ => refuse_writes(method, path),
            }
        });
        let pruning = fixture.open(Change::RemoveWithoutLock).await.unwrap();
        let plan = pruning.plan_keeping_all(BTreeSet::from([name_of("reused")])).await.unwrap();
        let warning = causes(&pruning.carry_out(&plan).await.unwrap_err());
        let chunk = fixture.bucket.chunk(&chunk_of(b"reused")).await;
        assert_eq!(chunk.is_ok(), takes_writes, "{warning}");
        assert_eq!(warning.contains("tetrarch backup verify"), !takes_writes, "{warning}");
    }
}

#[tokio::test]
async fn refused_retry_of_a_stored_object_is_a_success() {
    let fixture = Fixture::with(&[]).await;
    let mut stored = BTreeSet::new();
    fixture.behave(move |method, path| match *method {
        Method::PUT if stored.insert(path.to_owned()) => Act::ServeAndAnswer(answer(503, &[], "")),
        Method::PUT | Method::POST => Act::Answer(answer(403, &[], "retentionPolicyNotMet")),
        _ => Act::Serve,
    });
    let repository = fixture.open(Change::Add).await.unwrap();
    put(&repository, "a").await.unwrap();
    repository.put_manifest(&manifest(1, &["a"])).await.unwrap();
    assert!(repository.close().await.is_none());
    fixture.open(Change::Remove).await.unwrap();

    // An object with another length is not the one that was sent.
    fixture.bucket.store.put(&name_of("b"), "damaged".into()).await.unwrap_err();
    put(&fixture.bucket, "b").await.unwrap_err();
}

#[tokio::test]
async fn bulk_delete_goes_on_after_a_retained_object() {
    let fixture = Fixture::with(&[]).await;
    // One request takes 1,000 names, and 20 requests run at a time.
    let names: Vec<Path> = (0..21_000).map(|number| Path::from(format!("{number}"))).collect();
    let last = names.last().unwrap();
    fixture.bucket.store.put(last, "a".into()).await.unwrap();
    let mut requests = 0;
    fixture.behave(move |_, _| {
        requests += 1;
        if requests <= 20 { Act::Retain } else { Act::Serve }
    });
    let error = fixture.bucket.remove(names).await.unwrap_err();
    assert_eq!(fixture.store.names(), [""; 0]);
    assert!(error.to_string().contains("retention period"), "{error}");
}
