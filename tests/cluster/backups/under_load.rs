//! Backups: made under load, checked, and restored into a cluster of another size.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::TryStreamExt;
use reqwest::Method;
use serde_json::Value;
use tempfile::TempDir;
use tetrarch::client::{Client, ClientOptions, Item, ReadMode, ScanRequest, WriteOptions};
use tetrarch::runtime::Env;

use crate::backups::s3_server::S3Server;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch_with};
use crate::support::wait::wait_until;

const KEYS: u64 = 1_500;

/// The pause between two writes during the backups.
const WRITE_PAUSE: Duration = Duration::from_millis(20);

fn client(cluster: &Cluster) -> Client {
    let endpoints = cluster.all_urls();
    let options = ClientOptions { endpoints, timeout: Duration::from_secs(30), pinned: false };
    Client::new(options, &Env::system()).unwrap()
}

async fn run(args: &[&str]) -> ProgramOutput {
    run_with(&[], args).await
}

fn value(n: u64) -> String {
    format!("value {n} {}", "x".repeat(usize::try_from(n % 300).unwrap()))
}

/// Returns the files with chunks.
fn chunks(dir: &Path) -> Vec<PathBuf> {
    let entries = |dir: &Path| -> Vec<PathBuf> {
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
    };
    entries(&dir.join("chunks")).iter().flat_map(|folder| entries(folder)).collect()
}

/// Writes one key after the other until it is stopped, and counts those that were acknowledged.
fn write_on(client: Client, written: Arc<AtomicU64>) -> tokio::task::JoinHandle<()> {
    tokio::spawn(async move {
        for n in 0..=u64::MAX {
            client.put("default", format!("live/{n}").as_bytes(), value(n).into()).await.unwrap();
            written.store(n + 1, Ordering::SeqCst);
            tokio::time::sleep(WRITE_PAUSE).await;
        }
    })
}

/// Waits until [`write_on`] has written 20 more keys.
async fn more_writes(written: &AtomicU64) {
    let goal = written.load(Ordering::SeqCst) + 20;
    wait_until("more keys are written", async || {
        let count = written.load(Ordering::SeqCst);
        if count >= goal { Ok(()) } else { Err(format!("{count} of {goal}")) }
    })
    .await;
}

async fn value_of(client: &Client, ns: &str, key: &str) -> String {
    let found = client.get(ns, key.as_bytes(), ReadMode::Linearizable).await.unwrap();
    let value = found.unwrap_or_else(|| panic!("{ns} has no {key}")).value;
    String::from_utf8(value.to_vec()).unwrap()
}

async fn fill(cluster: &Cluster) {
    let at = cluster.url(1);
    run(&["ns", "create", "orders", "--history", "3m", "--endpoint", &at]).await;
    run(&["ns", "create", "notes", "--mode", "eventual", "--type", "lww", "--endpoint", &at]).await;
    let lines: String = (0..KEYS).map(|n| format!("k/{n:05}\t{}\n", value(n))).collect();
    let input = TempDir::with_prefix("tetrarch-test-").unwrap();
    let file = input.path().join("input.tsv");
    std::fs::write(&file, lines).unwrap();
    let file = file.display().to_string();
    // Eight batches at a time take a debug build more CPU than a busy machine grants within the timeout of a try.
    run(&[
        "kv",
        "import",
        "--ns=orders",
        "--format=tsv",
        "--concurrency=1",
        "--endpoint",
        &at,
        &file,
    ])
    .await;
    let put = async |path: &str, kind: &str, body: &str| {
        let request = cluster.api.request(Method::PUT, &format!("{at}{path}"));
        let request = request.header("content-type", kind).body(body.to_owned());
        let answer = cluster.api.send(request).await.unwrap();
        assert!(answer.status < 300, "{path}: {}", answer.text());
    };
    put("/v1/ns/default/keys/a%2Fb%FF", "image/png", "typed").await;
    put("/v1/ns/default/keys/short?ttl=1h", "text/plain", "lives an hour").await;
    put("/v1/ns/notes/keys/today", "text/plain", "sunny").await;
    // The lease is in one group, and most of its keys are in others.
    let client = client(cluster);
    let lease = client.grant_lease(Duration::from_secs(3_600), None).await.unwrap();
    let ended = client.grant_lease(Duration::from_secs(3_600), None).await.unwrap();
    for (name, lease) in [("leased", &lease.id), ("ended", &ended.id)] {
        let options = WriteOptions { lease: Some(lease.clone()), ..WriteOptions::default() };
        for n in 0..8 {
            let key = format!("{name}/{n}");
            client.put_with("default", key.as_bytes(), "v".into(), &options).await.unwrap();
        }
    }
    client.revoke_lease(&ended.id).await.unwrap();
}

/// Returns a value with its media type and its lease.
async fn read(cluster: &Cluster, path: &str) -> (u16, String, Value) {
    let request = cluster.api.request(Method::GET, &format!("{}{path}", cluster.url(1)));
    let answer = cluster.api.send(request.header("accept", "application/json")).await.unwrap();
    let body = serde_json::from_str(&answer.text()).unwrap_or_default();
    (answer.status, answer.text(), body)
}

/// Checks that a damaged backup changes nothing, and repairs it.
async fn refuses_damaged(
    cluster: &Cluster,
    variables: &[(&str, String)],
    dir: &str,
    location: &Path,
) {
    let at = cluster.url(1);
    let files: BTreeMap<PathBuf, Vec<u8>> = chunks(location)
        .into_iter()
        .map(|file| (file.clone(), std::fs::read(file).unwrap()))
        .collect();
    for (file, bytes) in &files {
        std::fs::write(file, &bytes[..bytes.len() / 2]).unwrap();
    }
    let refused = tetrarch_with(variables, &["backup", "restore", "--endpoint", &at, dir]).await;
    assert!(!refused.success && refused.stderr.contains("damaged"), "{}", refused.stderr);
    assert_eq!(read(cluster, "/v1/namespaces/orders").await.0, 404);
    for (file, bytes) in &files {
        std::fs::write(file, bytes).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_restored_into_another_cluster_size() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    round_trip(&[], &location.path().display().to_string(), location.path()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: the same round trip through an S3 server"]
async fn s3_backup_is_restored_into_another_cluster_size() {
    let server = S3Server::start().await;
    let (address, files) = server.place("round/trip");
    round_trip(&server.variables, &address, &files).await;
}

type Variables<'a> = &'a [(&'static str, String)];

async fn run_with(variables: Variables<'_>, args: &[&str]) -> ProgramOutput {
    let ran = tetrarch_with(variables, args).await;
    assert!(ran.success, "{args:?}: {}{}", ran.stdout, ran.stderr);
    ran
}

/// Makes two backups under load and removes the first one. Returns the number of keys `live/N` that were
/// acknowledged before the second one began. `location` has the files of `dir`.
async fn back_up(variables: Variables<'_>, dir: &str, location: &Path) -> u64 {
    let cluster = Cluster::start(&Shape::steady()).await;
    let at = cluster.url(2);
    fill(&cluster).await;
    // These fill the first chunk of their group, which then never changes. All other chunks may.
    for n in 0..4 {
        let (key, value) = (format!("big/{{one}}/{n}"), vec![b'x'; 1 << 20]);
        client(&cluster).put("default", key.as_bytes(), value.into()).await.unwrap();
    }
    let written = Arc::new(AtomicU64::new(0));
    let writer = write_on(client(&cluster), Arc::clone(&written));
    more_writes(&written).await;
    run_with(variables, &["backup", "create", "--endpoint", &at, dir]).await;
    let first = chunks(location).len();
    more_writes(&written).await;
    let before = written.load(Ordering::SeqCst);
    let newest = run_with(variables, &["backup", "create", "--endpoint", &at, dir]).await.stdout;
    writer.abort();
    let stored = chunks(location).len();
    assert!(stored < 2 * first, "the second backup stores what has changed: {first}, {stored}");

    let listed = run_with(variables, &["backup", "list", "--json", dir]).await.stdout;
    let listed: Value = serde_json::from_str(&listed).unwrap();
    assert_eq!(listed["backups"].as_array().unwrap().len(), 2, "{listed}");
    let pruned = run_with(variables, &["backup", "prune", "--keep", "1", dir]).await;
    assert!(pruned.stdout.contains("1 backups removed"), "{}", pruned.stdout);
    let left = run_with(variables, &["backup", "list", dir]).await.stdout;
    assert!(left.contains(newest.trim()), "{newest} is the newest: {left}");
    assert!(chunks(location).len() < stored, "the first backup had chunks of its own");
    before
}

/// Checks that a cluster has all that [`fill`] has written, and the first keys `live/N`.
async fn has_all(cluster: &Cluster, live: u64) {
    let client = client(cluster);
    for n in 0..live {
        let found = value_of(&client, "default", &format!("live/{n}")).await;
        assert_eq!(found, value(n), "live/{n} of {live}");
    }
    let pair = |item| match item {
        Item::Row(row) => (row.key, row.value.unwrap()),
        Item::Prefix(prefix) => panic!("{prefix:?}"),
    };
    let items = client.scan("orders", ScanRequest::default());
    let rows: BTreeMap<_, _> = items.map_ok(pair).try_collect().await.unwrap();
    assert_eq!(rows.len() as u64, KEYS);
    for n in 0..KEYS {
        let key = format!("k/{n:05}");
        assert_eq!(rows[key.as_bytes()], value(n), "{key}");
        // Unlike a scan, a read finds a key only in the right group.
        if n.is_multiple_of(25) {
            assert_eq!(value_of(&client, "orders", &key).await, value(n));
        }
    }
    let (_, text, typed) = read(cluster, "/v1/ns/default/keys/a%2Fb%FF").await;
    assert_eq!(
        (&typed["content_type"], &typed["value"]),
        (&"image/png".into(), &"typed".into()),
        "{text}"
    );
    let (_, text, short) = read(cluster, "/v1/ns/default/keys/short").await;
    assert!(short["lease"].is_string(), "it still ends: {text}");
    for n in 0..8 {
        let (_, text, leased) = read(cluster, &format!("/v1/ns/default/keys/leased/{n}")).await;
        assert!(leased["lease"].is_string(), "it still ends: {text}");
        let (status, text, _) = read(cluster, &format!("/v1/ns/default/keys/ended/{n}")).await;
        assert_eq!(status, 404, "{text}");
    }
    let (_, text, note) = read(cluster, "/v1/ns/notes/keys/today").await;
    assert_eq!(note["value"], "sunny", "{text}");
    let (_, text, orders) = read(cluster, "/v1/namespaces/orders").await;
    assert_eq!(orders["history"], "3m", "{text}");
}

/// Makes backups under load, and restores the newest one into a cluster of another size.
async fn round_trip(variables: Variables<'_>, dir: &str, location: &Path) {
    let live = back_up(variables, dir, location).await;
    run_with(variables, &["backup", "verify", dir]).await;
    let shape = Shape { groups: Some(5), ..Shape::one_node() };
    let cluster = Cluster::start(&shape).await;
    let at = cluster.url(1);
    refuses_damaged(&cluster, variables, dir, location).await;
    run_with(variables, &["backup", "restore", "--endpoint", &at, dir]).await;
    has_all(&cluster, live).await;

    // Keys that are there are never changed; another name is free.
    let again = tetrarch_with(variables, &["backup", "restore", "--endpoint", &at, dir]).await;
    assert!(!again.success && again.stderr.contains("has keys already"), "{}", again.stderr);
    let renamed = ["backup", "restore", "--endpoint", &at, "--ns", "orders=old-orders", dir];
    run_with(variables, &renamed).await;
    assert_eq!(value_of(&client(&cluster), "old-orders", "k/00007").await, value(7));

    // The command that the refusal advises makes the same restore possible.
    for namespace in ["default", "orders"] {
        let restore = ["backup", "restore", "--endpoint", &at, "--ns", namespace, dir];
        let refusal = tetrarch_with(variables, &restore).await.stderr;
        let advice = refusal.split('`').find_map(|part| part.strip_prefix("tetrarch "));
        let words = advice.expect(&refusal).split(' ').map(|word| word.trim_matches('\''));
        run_with(variables, &words.chain(["--endpoint", &at]).collect::<Vec<_>>()).await;
        run_with(variables, &restore).await;
    }
    has_all(&cluster, live).await;
}
