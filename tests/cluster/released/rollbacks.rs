//! A rollback over the history of release 0.4.0 restores the deadlines that it has recorded, reports the others, and
//! does not undo a part of one of its restores.
//!
//! `tests/released/rollbacks.py` makes the fixture.

use std::collections::BTreeMap;

use reqwest::Method;
use serde::Deserialize;
use serde_json::Value;

use super::archive::Unpacked;
use crate::support::cluster::Cluster;

/// How far two estimates of a deadline may differ. A TTL that began again would end a day later.
const SAME_DEADLINE_MS: u64 = 60 * 60 * 1_000;

#[derive(Debug, Deserialize)]
struct Expectations {
    /// When `k1` of `restored` was "good", after the restore of that namespace and before that of another one.
    between_restores: String,
    /// When it was "good" again, after both.
    after_restores: String,
    /// When the keys of `sessions` had their first deadlines.
    before_changes: String,
    /// The keys at that time.
    exported: Vec<ExportedKey>,
}

#[derive(Debug, Deserialize)]
struct ExportedKey {
    key: String,
    expires_at_ms: u64,
}

/// Starts a node on the data directory, and finalizes the upgrade.
async fn upgraded() -> (Unpacked, Cluster) {
    let fixture = Unpacked::new("tests/released/rollbacks", "0.4.0").await;
    let cluster = Cluster::start(&fixture.old_cluster(1)).await;
    fixture.run(&cluster, &["cluster", "finalize"]).await;
    (fixture, cluster)
}

fn deadlines(keys: impl IntoIterator<Item = ExportedKey>) -> BTreeMap<String, u64> {
    keys.into_iter().map(|exported| (exported.key, exported.expires_at_ms)).collect()
}

async fn present_deadlines(fixture: &Unpacked, cluster: &Cluster) -> BTreeMap<String, u64> {
    let lines = fixture.run(cluster, &["kv", "export", "--ns=sessions"]).await;
    deadlines(lines.lines().map(|line| serde_json::from_str(line).unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn history_of_0_4_0_is_rolled_back_with_its_deadlines() {
    let (fixture, cluster) = upgraded().await;
    let expectations: Expectations = fixture.expectations();
    let recorded = deadlines(expectations.exported);
    // The time for which the node was stopped has delayed the deadlines of the keys that exist.
    let at_start = present_deadlines(&fixture, &cluster).await;
    fixture.run(&cluster, &["kv", "put", "--ns=sessions", "shortened", "v", "--ttl=30d"]).await;

    let to = format!("--to={}", expectations.before_changes);
    let rollback = ["kv", "rollback", "--ns=sessions", "--prefix=", &to, "--yes", "--json"];
    let report = fixture.run(&cluster, &rollback).await;
    let first: Value = serde_json::from_str(report.lines().next().unwrap()).unwrap();
    assert_eq!(first["key"], "unrecorded", "{report}");
    assert!(first["detail"].as_str().unwrap().contains("not recorded"), "{report}");

    let after = present_deadlines(&fixture, &cluster).await;
    assert!(after.keys().eq(recorded.keys()), "{after:?}");
    for (key, deadline_ms) in after {
        let expected_ms = if key == "deleted" { recorded[&key] } else { at_start[&key] };
        assert!(deadline_ms.abs_diff(expected_ms) < SAME_DEADLINE_MS, "{key}: {report}");
    }
}

/// Returns the response to a GET in the namespace `restored`.
async fn get(cluster: &Cluster, path: &str) -> String {
    let url = format!("{}/v1/ns/restored/{path}", cluster.url(1));
    let request = cluster.api.request(Method::GET, &url).header("prefer", "wait=1");
    let response = cluster.api.send(request).await.unwrap();
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.text()
}

async fn count_versions(cluster: &Cluster, key: &str) -> usize {
    let page = get(cluster, &format!("history?key={key}")).await;
    let page: Value = serde_json::from_str(&page).unwrap();
    page["versions"].as_array().unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn history_of_0_4_0_is_rolled_back_between_its_restores() {
    let (fixture, cluster) = upgraded().await;
    let Expectations { between_restores, after_restores, .. } = fixture.expectations();
    let archive = fixture.files().join("archive").display().to_string();
    fixture.run(&cluster, &["backup", "restore", &archive, "--ns", "restored=second-copy"]).await;

    // The versions begin after the release's last restore, while a watch still gets the earlier changes.
    assert_eq!(count_versions(&cluster, "code").await, 0);
    assert_eq!(count_versions(&cluster, "k1").await, 3);
    let events = get(&cluster, "watch?since=start&key=k1").await;
    assert_eq!(events.matches("\"good\"").count(), 2, "{events}");
    let endpoint = format!("--endpoint={}", cluster.url(1));
    let read = ["kv", "get", "--ns=restored", "k1"];
    let too_early = [&read[..], &["--at", &between_restores, &endpoint]].concat();
    let refusal = fixture.tetrarch(&too_early).await;
    assert!(!refusal.success && refusal.stderr.contains("history_trimmed"), "{}", refusal.stderr);

    let roll_back_to = ["kv", "rollback", "--ns=restored", "--prefix=k", "--yes", "--to"];
    fixture.run(&cluster, &[&roll_back_to[..], &[&after_restores]].concat()).await;
    assert_eq!(fixture.run(&cluster, &read).await, "good");

    fixture.run(&cluster, &["kv", "put", "--ns=restored", "k1", "bad"]).await;
    let between = [&roll_back_to[..], &[&between_restores]].concat();
    let refusal = fixture.tetrarch(&[&between[..], &[&endpoint]].concat()).await;
    assert!(!refusal.success && refusal.stderr.contains("--ignore-clocks"), "{}", refusal.stderr);
    assert_eq!(fixture.run(&cluster, &read).await, "bad");
    fixture.run(&cluster, &[&between[..], &["--ignore-clocks"]].concat()).await;
    assert_eq!(fixture.run(&cluster, &read).await, "good");
}
