//! Tests of the lock of a bucket.

use std::time::{Duration, SystemTime};

use hyper::Method;
use object_store::local::LocalFileSystem;

use super::*;
use crate::http::test_store::{Act, TestStore, answer};

#[tokio::test]
async fn clean_up_lock_is_exclusive_until_it_expires() {
    let root = tempfile::tempdir().unwrap();
    let store: Arc<dyn ObjectStore> =
        Arc::new(LocalFileSystem::new_with_prefix(root.path()).unwrap());
    let env = Env::tokio();
    let take = async |change| BucketLock::take(Arc::clone(&store), change, &env).await.unwrap();
    let adding = (take(Change::Add).await.unwrap(), take(Change::Add).await.unwrap());
    assert!(take(Change::Remove).await.is_none());
    adding.0.release().await.unwrap();
    assert!(take(Change::Remove).await.is_none());
    adding.1.release().await.unwrap();
    let removing = take(Change::Remove).await.unwrap();
    assert!(take(Change::Add).await.is_none());
    assert!(take(Change::Remove).await.is_none());

    // As if its process had been killed.
    let file = root.path().join(removing.name.as_ref());
    let set_age = |age: Duration| {
        let file = std::fs::OpenOptions::new().write(true).open(&file).unwrap();
        #[allow(clippy::disallowed_methods, reason = "the file system has no other clock")]
        file.set_modified(SystemTime::now() - age).unwrap();
    };
    set_age(LOCK_EXPIRES - Duration::from_secs(60));
    assert!(take(Change::Add).await.is_none());
    set_age(LOCK_EXPIRES + Duration::from_secs(60));
    assert!(take(Change::Add).await.is_some());
    assert!(!file.exists());
}

#[tokio::test(start_paused = true)]
async fn unrenewed_lock_stays_lost() {
    let root = tempfile::tempdir().unwrap();
    let store = Arc::new(LocalFileSystem::new_with_prefix(root.path()).unwrap());
    let lock = BucketLock::take(store, Change::Add, &Env::tokio()).await.unwrap().unwrap();
    let folder = root.path().join(LOCKS);
    let is_renewed = async || {
        #[allow(clippy::disallowed_methods, reason = "it is no file of a node")]
        std::fs::remove_file(root.path().join(lock.name.as_ref())).unwrap();
        // It ends between two renewals, so that the next step meets none.
        tokio::time::sleep(LOCK_RENEW * 3 / 2).await;
        root.path().join(lock.name.as_ref()).exists() && lock.is_held()
    };
    assert!(is_renewed().await);
    // A file in place of the folder: nothing can be written there.
    std::fs::remove_dir_all(&folder).unwrap();
    std::fs::write(&folder, "").unwrap();
    tokio::time::sleep(LOCK_HELD_MAX + LOCK_RENEW).await;
    assert!(!lock.is_held());
    #[allow(clippy::disallowed_methods, reason = "it is no file of a node")]
    std::fs::remove_file(&folder).unwrap();
    tokio::time::sleep(3 * LOCK_RENEW).await;
    assert!(!lock.is_held() && !folder.exists());
}

#[tokio::test]
async fn closed_connection_does_not_leave_the_lock() {
    let mut removals = 0;
    let store = TestStore::start(move |request| {
        removals += u32::from(request.method() == Method::POST);
        if request.method() == Method::POST && removals == 1 { Act::Close } else { Act::Serve }
    })
    .await;
    let lock = BucketLock::take(store.open(), Change::Remove, &Env::tokio()).await;
    lock.unwrap().unwrap().release().await.unwrap();
    assert_eq!(store.names(), [""; 0]);
}

#[tokio::test]
async fn lock_ends_in_a_store_that_retains_objects() {
    let store = TestStore::start(|request| match *request.method() {
        Method::POST => Act::Answer(answer(403, &[], "retained")),
        _ => Act::Serve,
    })
    .await;
    let env = Env::tokio();
    let take = async || BucketLock::take(store.open(), Change::Remove, &env).await.unwrap();
    let first = take().await.unwrap();
    assert!(take().await.is_none());
    first.release().await.unwrap();
    assert!(take().await.is_some());
}

#[tokio::test]
async fn renewals_hold_a_lock_and_foreign_objects_do_not() {
    let store: Arc<dyn ObjectStore> = Arc::new(object_store::memory::InMemory::new());
    let env = Env::tokio();
    let take = async || BucketLock::take(Arc::clone(&store), Change::Add, &env).await.unwrap();
    let put = async |name: &str| drop(store.put(&name.into(), "".into()).await.unwrap());
    for foreign in
        ["locks/remove", "locks/remove-00000000000000ff.txt", "locks/a/remove-00000000000000ff"]
    {
        put(foreign).await;
    }
    assert!(take().await.is_some());
    put("locks/remove-00000000000000ff.11").await;
    assert!(take().await.is_none());
    put("locks/remove-00000000000000ff.released").await;
    assert!(take().await.is_some());
}

#[tokio::test(start_paused = true)]
async fn failed_release_is_reported_and_goes_on() {
    let root = tempfile::tempdir().unwrap();
    let store: Arc<dyn ObjectStore> =
        Arc::new(LocalFileSystem::new_with_prefix(root.path()).unwrap());
    let env = Env::tokio();
    let take = async || BucketLock::take(Arc::clone(&store), Change::Remove, &env).await.unwrap();
    let lock = take().await.unwrap();
    let (folder, away) = (root.path().join(LOCKS), root.path().join("away"));
    tokio::fs::rename(&folder, &away).await.unwrap();
    tokio::fs::write(&folder, "").await.unwrap();
    lock.release().await.unwrap_err();
    drop(lock);
    tokio::fs::remove_file(&folder).await.unwrap();
    tokio::fs::rename(&away, &folder).await.unwrap();
    tokio::time::sleep(LOCK_RELEASE_PAUSE * 3 / 2).await;
    assert!(take().await.is_some());
}
