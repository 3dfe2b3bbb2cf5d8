//! A backup that was cut off is never taken for a whole one, and running the command again completes it.
//!
//! Each test fails if its fault did not happen.

use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, SystemTime};

use hyper::Method;
use tempfile::TempDir;
use tetrarch::client::{Client, ClientOptions};
use tetrarch::runtime::Env;

use crate::backups::s3_server::{Fault, S3Server};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch_with};
use crate::support::node::binary;
use crate::support::seed::seeded;
use crate::support::wait::wait_until;

type Variables = Vec<(&'static str, String)>;

/// The keys of each cluster: more than 4 MiB that cannot be compressed, so that there are several chunks.
const KEYS: u64 = 60;
const VALUE_BYTES: usize = 100_000;

/// Starts a small cluster with keys.
async fn filled() -> Cluster {
    let mut rng = seeded();
    let shape = Shape::one_node();
    let cluster = Cluster::start(&shape).await;
    let endpoints = cluster.all_urls();
    let options = ClientOptions { endpoints, timeout: Duration::from_secs(30), pinned: false };
    let client = Client::new(options, &Env::system()).unwrap();
    for n in 0..KEYS {
        let mut value = vec![0_u8; VALUE_BYTES];
        rng.fill(&mut value);
        client.put("default", format!("k/{n}").as_bytes(), value.into()).await.unwrap();
    }
    cluster
}

async fn create(cluster: &Cluster, variables: &Variables, location: &str) -> ProgramOutput {
    tetrarch_with(variables, &["backup", "create", "--endpoint", &cluster.url(1), location]).await
}

fn start_create(cluster: &Cluster, variables: &Variables, location: &str, flags: &[&str]) -> Child {
    let mut command = binary();
    command.envs(variables.iter().cloned());
    command.args(["backup", "create", "--endpoint", &cluster.url(1), location]).args(flags);
    let command = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().unwrap()
}

/// Kills a command that must still be running.
fn kill(mut child: Child) {
    assert_eq!(child.try_wait().unwrap(), None, "it ended before it was killed");
    child.kill().unwrap();
    child.wait().unwrap();
}

/// Returns the number of files below a directory, without the internal ones of the S3 server.
fn files(dir: &Path) -> usize {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let count = |path: &Path| if path.is_dir() { files(path) } else { 1 };
    entries.map(|entry| count(&entry.unwrap().path())).sum()
}

/// Checks that a place has chunks, and no backup.
async fn is_cut_off(variables: &Variables, location: &str, dir: &Path) {
    assert!(files(&dir.join("chunks")) > 0, "nothing was stored: the fault came too early");
    let listed = tetrarch_with(variables, &["backup", "list", location]).await;
    assert!(!listed.success && listed.stderr.contains("has no backups"), "{listed:?}");
    let restored = tetrarch_with(variables, &["backup", "verify", location]).await;
    assert!(!restored.success, "{restored:?}");
}

/// Checks that a backup of all keys can be made now.
async fn is_completed(cluster: &Cluster, variables: &Variables, location: &str) {
    is_completed_with(cluster, variables, location, KEYS).await;
}

async fn is_completed_with(cluster: &Cluster, variables: &Variables, location: &str, keys: u64) {
    let made = create(cluster, variables, location).await;
    assert!(made.success, "{made:?}");
    let verified = tetrarch_with(variables, &["backup", "verify", location]).await;
    assert!(verified.stdout.contains(&format!("is intact: {keys} keys")), "{verified:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_backup_to_a_directory_is_completed() {
    let cluster = filled().await;
    let variables = Vec::new();
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let location = root.path().display().to_string();
    // The limit of the rate leaves several seconds between the first chunk and the end.
    let running = start_create(&cluster, &variables, &location, &["--limit", "1"]);
    let chunks = root.path().join("chunks");
    wait_until("a chunk is stored", async || match files(&chunks) {
        0 => Err("none".to_owned()),
        _ => Ok(()),
    })
    .await;
    kill(running);
    is_cut_off(&variables, &location, root.path()).await;
    is_completed(&cluster, &variables, &location).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_backup_to_s3_is_completed() {
    let cluster = filled().await;
    let server = S3Server::start().await;
    let (location, dir) = server.place("of/a-cluster");
    let mut chunks = 0;
    server.set_faults(move |method, path| {
        let is_chunk = *method == Method::PUT && path.contains("/chunks/");
        chunks += u64::from(is_chunk);
        if is_chunk && chunks > 1 { Fault::Hang } else { Fault::None }
    });
    let running = start_create(&cluster, &server.variables, &location, &[]);
    wait_until("an upload hangs", async || match (server.faults(), files(&dir.join("chunks"))) {
        (1.., 1..) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;

    kill(running);
    server.set_faults(|_, _| Fault::None);
    is_cut_off(&server.variables, &location, &dir).await;
    is_completed(&cluster, &server.variables, &location).await;

    // The killed process may still run, as far as others know.
    let prune = ["backup", "prune", "--keep", "1", "--lock-wait=0s", &location];
    let refused = tetrarch_with(&server.variables, &prune).await;
    assert!(refused.stderr.contains("another process is changing"), "{refused:?}");
    for lock in std::fs::read_dir(dir.join("locks")).unwrap() {
        let lock = std::fs::OpenOptions::new().write(true).open(lock.unwrap().path()).unwrap();
        lock.set_modified(SystemTime::now() - Duration::from_secs(700)).unwrap();
    }
    let pruned = tetrarch_with(&server.variables, &prune).await;
    assert!(pruned.success && files(&dir.join("locks")) == 0, "{pruned:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn s3_clean_up_waits_for_a_running_backup() {
    let cluster = filled().await;
    let server = S3Server::start().await;
    let (location, dir) = server.place("shared");
    is_completed(&cluster, &server.variables, &location).await;
    let key =
        cluster.api.request(Method::PUT, &format!("{}/v1/ns/default/keys/new", cluster.url(1)));
    assert!(cluster.api.send(key.body("new")).await.unwrap().status < 300);

    // The chunks are stored, and the manifest is not yet.
    let mut first: Option<String> = None;
    server.set_faults(move |method, path| {
        let is_manifest = *method == Method::PUT && path.contains("/backups/");
        let is_first = is_manifest && *first.get_or_insert_with(|| path.to_owned()) == path;
        if is_first { Fault::Hold } else { Fault::None }
    });
    let mut running = start_create(&cluster, &server.variables, &location, &[]);
    wait_until("the manifest is on its way", async || match server.faults() {
        0 => Err("not yet".to_owned()),
        _ => Ok(()),
    })
    .await;
    let prune = ["backup", "prune", "--keep", "1", "--lock-wait=0s", &location];
    let refused = tetrarch_with(&server.variables, &prune).await;
    assert!(running.try_wait().unwrap().is_none(), "the backup ended before the clean-up");
    assert!(refused.stderr.contains("another process is changing"), "{refused:?}");

    // Another backup does not have to wait.
    is_completed_with(&cluster, &server.variables, &location, KEYS + 1).await;
    server.set_faults(|_, _| Fault::None);
    assert!(running.wait().unwrap().success());
    assert_eq!(files(&dir.join("backups")), 3);
    let pruned = tetrarch_with(&server.variables, &prune).await;
    assert!(pruned.stdout.contains("2 backups removed"), "{pruned:?}");
    let verified = tetrarch_with(&server.variables, &["backup", "verify", &location]).await;
    assert!(verified.success, "{verified:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_survives_a_slow_store_and_fails_cleanly() {
    let cluster = filled().await;
    let server = S3Server::start().await;
    let (broken, dir) = server.place("broken");
    let (mut chunks, stored) = (0, dir.join("chunks"));
    server.set_faults(move |method, path| {
        chunks += u64::from(*method == Method::PUT && path.contains("/chunks/"));
        match chunks {
            0 | 1 => Fault::None,
            // A denial ends the backup at once, so it waits until the first chunk is stored.
            _ if files(&stored) == 0 => Fault::Refuse,
            _ => Fault::Deny,
        }
    });
    let failed = create(&cluster, &server.variables, &broken).await;
    assert!(server.faults() > 0 && !failed.success, "{failed:?}");
    assert!(failed.stderr.contains("cannot write chunks/"), "{failed:?}");
    server.set_faults(|_, _| Fault::None);
    is_cut_off(&server.variables, &broken, &dir).await;

    let mut rng = seeded();
    server.set_faults(move |_, _| match rng.u8(..10) {
        0 => Fault::Refuse,
        1 => Fault::Lose,
        2..5 => Fault::Delay(Duration::from_millis(rng.u64(..300))),
        _ => Fault::None,
    });
    is_completed(&cluster, &server.variables, &broken).await;
    assert!(server.faults() > 0, "no request had a fault");
}
