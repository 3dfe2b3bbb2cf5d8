//! The history of a restored namespace begins with the end of its own restore.

use reqwest::Method;
use serde_json::Value;
use tempfile::TempDir;

use super::{KEYS, archive_step, ask, client, filled, run, try_run, value_of};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;

/// Returns the versions of a key of `default`, the newest first.
async fn versions(cluster: &Cluster, key: &str) -> Vec<Value> {
    let url = format!("{}/v1/ns/default/history?key={key}", cluster.url(1));
    let page: Value = serde_json::from_str(&ask(cluster, Method::GET, &url, "").await.1).unwrap();
    page["versions"].as_array().unwrap().clone()
}

/// Returns an archive whose changes write and delete `code`, and set `k1` to "second".
async fn archive_with_changes() -> TempDir {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let (dir, old) = (location.path().display().to_string(), filled().await);
    let from = old.url(1);
    archive_step(&dir, &from).await;
    run(&from, &["kv", "put", "code", "secret", "--ttl", "1h"]).await;
    archive_step(&dir, &from).await;
    run(&from, &["kv", "delete", "code"]).await;
    run(&from, &["kv", "put", "k1", "second"]).await;
    assert!(!archive_step(&dir, &from).await, "the archive has the changes");
    location
}

/// Writes "good" and then "bad" to `k1`, and returns a time between the two.
async fn make_mistake(cluster: &Cluster) -> String {
    let at = cluster.url(1);
    // This waits until the history has its start.
    versions(cluster, "k1").await;
    run(&at, &["kv", "put", "k1", "good"]).await;
    let time = versions(cluster, "k1").await[0]["time"].as_str().unwrap().to_owned();
    run(&at, &["kv", "put", "k1", "bad"]).await;
    time
}

async fn restore_copy(cluster: &Cluster, dir: &str, name: &str) {
    run(&cluster.url(1), &["backup", "restore", dir, "--ns", &format!("default={name}")]).await;
}

/// Rolls all keys back; returns `k1`, or the error.
async fn roll_back(cluster: &Cluster, to: &str, flags: &[&str]) -> Result<String, String> {
    let (at, args) = (cluster.url(1), ["kv", "rollback", "--prefix", "k", "--to", to, "--yes"]);
    match try_run(&at, &[&args, flags].concat()).await {
        (true, _) => Ok(value_of(&client(&at), "default", "k1").await.unwrap()),
        (false, said) => Err(said),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_reaches_back_to_a_restore_and_no_further() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir = location.path().display().to_string();
    let (old, new) = (filled().await, Cluster::start(&Shape::one_node()).await);
    let at = new.url(1);
    run(&old.url(1), &["backup", "create", &dir]).await;
    run(&at, &["backup", "restore", &dir]).await;
    let url = format!("{at}/v1/ns/default/rollback?prefix=k");
    let (status, text) = ask(&new, Method::POST, &url, r#"{"at":"4m"}"#).await;
    assert_eq!(status, 410, "{text}");
    let problem: Value = serde_json::from_str(&text).unwrap();
    run(&at, &["kv", "delete", "--prefix", "k", "--yes"]).await;
    let versions = run(&at, &["kv", "history", "k1"]).await;
    assert!(versions.contains("delete") && versions.contains("first"), "{versions}");
    let to = problem["earliest"].as_str().unwrap();
    let said = run(&at, &["kv", "rollback", "--prefix", "k", "--to", to, "--yes"]).await;
    assert!(said.contains(&format!("{KEYS} created")), "{said}");
    assert_eq!(value_of(&client(&at), "default", "k1").await.unwrap(), "first");
}

/// They would have new deadlines, so that a rollback could revive an expired value.
#[tokio::test(flavor = "multi_thread")]
async fn replayed_changes_are_no_versions() {
    let location = archive_with_changes().await;
    let mut new = Cluster::start(&Shape::one_node()).await;
    let at = new.url(1);
    run(&at, &["backup", "restore", location.path().to_str().unwrap()]).await;
    assert_eq!(versions(&new, "code").await, Vec::<Value>::new());
    let [initial] = &versions(&new, "k1").await[..] else { panic!("k1 has other versions") };
    let id = initial["id"].as_u64().unwrap();
    for earlier in id - 8..id {
        try_run(&at, &["kv", "rollback", "code", "--version", &earlier.to_string()]).await;
        assert_eq!(value_of(&client(&at), "default", "code").await, None, "version {earlier}");
    }
    assert_eq!(run(&at, &["kv", "get", "k1", "--version", &id.to_string()]).await, "second");
    run(&at, &["kv", "delete", "k1"]).await;
    run(&at, &["kv", "rollback", "k1", "--version", &id.to_string()]).await;
    assert_eq!(value_of(&client(&at), "default", "k1").await.unwrap(), "second");

    new.kill_all();
    let left = new.node(1).data_dir.clone();
    let dirs = [left.clone(), left.with_extension("new")];
    let [from, to] = dirs.each_ref().map(|dir| dir.to_str().unwrap());
    assert!(tetrarch(&["recover", "--yes", "--from", from, "--data-dir", to]).await.success);
    new.continue_with(1, &dirs[1]);
    new.wait_ready(1).await;
    assert_eq!(versions(&new, "code").await, Vec::<Value>::new(), "after a recovery");
    let good = make_mistake(&new).await;
    assert_eq!(roll_back(&new, &good, &[]).await.unwrap(), "good");
}

#[tokio::test(flavor = "multi_thread")]
async fn later_restore_leaves_the_history_of_an_earlier_one() {
    let location = archive_with_changes().await;
    let (dir, new) = (location.path().to_str().unwrap(), Cluster::start(&Shape::one_node()).await);
    run(&new.url(1), &["backup", "restore", dir]).await;
    let good = make_mistake(&new).await;
    restore_copy(&new, dir, "copy").await;
    assert_eq!(versions(&new, "k1").await.len(), 3);
    assert_eq!(roll_back(&new, &good, &[]).await.unwrap(), "good");
}
