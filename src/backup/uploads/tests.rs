//! Tests of the uploads of chunks.

use std::sync::Arc;

use hyper::Method;
use object_store::ObjectStore;
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};

use super::*;
use crate::http::test_store::{Act, TestStore, answer};
use crate::limits::CHUNK_BYTES_MAX;

fn bucket(store: Arc<dyn ObjectStore>) -> Repository {
    let mut repository = Repository::open(&Location::Directory(std::env::temp_dir())).unwrap();
    (repository.store, repository.location) =
        (store, Location::Bucket(TestStore::bucket(Protocol::S3)));
    repository
}

#[tokio::test]
async fn archived_chunk_is_written_again() {
    for (header, is_archive) in [
        (("x-amz-storage-class", "DEEP_ARCHIVE"), true),
        (("x-amz-storage-class", "GLACIER"), true),
        (("x-amz-archive-status", "ARCHIVE_ACCESS"), true),
        (("x-ms-access-tier", "Archive"), true),
        (("x-amz-storage-class", "GLACIER_IR"), false),
    ] {
        let mut is_old = true;
        let store = TestStore::start(move |request| {
            is_old &= request.method() != Method::PUT;
            if is_old { Act::Answer(answer(200, &[header], "abc")) } else { Act::Serve }
        })
        .await;
        let was_written = bucket(store.open()).upload(&"a".into(), "abc".into()).await.unwrap();
        assert_eq!((was_written, store.names().len()), (is_archive, usize::from(is_archive)));
    }
}

#[tokio::test]
async fn chunk_that_stays_archived_fails_the_backup() {
    let archived = || answer(200, &[("x-amz-storage-class", "GLACIER")], "abc");
    let store = TestStore::start(move |_| Act::Answer(archived())).await;
    let error = bucket(store.open()).upload(&"a".into(), "abc".into()).await.unwrap_err();
    assert!(matches!(error, BackupError::Archived(_)), "{error}");
}

#[tokio::test(start_paused = true)]
async fn slow_store_gets_one_chunk_at_a_time() {
    for (wait, parallel) in
        [(STORE_TIME_WANTED * 6, 1), (STORE_TIME_WANTED / 100, STORE_PARALLEL_MAX)]
    {
        let config = ThrottleConfig { wait_put_per_call: wait, ..ThrottleConfig::default() };
        let repository = bucket(Arc::new(ThrottledStore::new(InMemory::new(), config)));
        let mut uploads = Uploads::default();
        for byte in 0..24 {
            let content = Bytes::from(vec![byte; CHUNK_BYTES_MAX / 64]);
            uploads.add(&repository, content.clone()).await.unwrap();
            uploads.add(&repository, content).await.unwrap();
        }
        assert_eq!(uploads.tasks.len(), parallel);
        uploads.end().await.unwrap();
    }
}
