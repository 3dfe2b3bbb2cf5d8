//! A backup that does not fit into its location leaves nothing behind, and a full location can be pruned.
//!
//! Each test fails if no location was full.

use std::path::{Path, PathBuf};

use hyper::Method;
use tempfile::TempDir;
use tetrarch_testkit::disk::Tmpfs;

use crate::backups::s3_server::{Fault, S3Server};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch_with};
use crate::support::seed::seeded;
use crate::support::wait::wait_until;

type Variables = Vec<(&'static str, String)>;

const DISK_MIB: u64 = 6;

/// More than that disk takes, and more than a chunk.
const LARGE_KEYS: u64 = 90;
const VALUE_BYTES: usize = 100_000;

fn shape() -> Shape {
    Shape { groups: Some(1), ..Shape::one_node() }
}

/// Writes keys whose values cannot be compressed.
async fn fill(cluster: &Cluster, prefix: &str, keys: u64) {
    let mut rng = seeded();
    for number in 0..keys {
        let mut value = vec![0_u8; VALUE_BYTES];
        rng.fill(&mut value);
        let url = format!("{}/v1/ns/default/keys/{prefix}{number}", cluster.url(1));
        let request = cluster.api.request(Method::PUT, &url).body(value);
        assert!(cluster.api.send(request).await.unwrap().status < 300);
    }
}

/// Runs a command that needs the cluster.
async fn run(cluster: &Cluster, variables: &Variables, args: &[&str]) -> ProgramOutput {
    tetrarch_with(variables, &[args, &["--endpoint", &cluster.url(1)]].concat()).await
}

async fn delete_large(cluster: &Cluster) {
    let deleted = run(cluster, &Vec::new(), &["kv", "delete", "--prefix", "large", "--yes"]).await;
    assert!(deleted.success, "{deleted:?}");
}

/// Returns the files below a directory, in order.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found.sort();
    found
}

/// Checks that a command fails for lack of space, and leaves no chunk and no lock.
async fn fails_cleanly(cluster: &Cluster, variables: &Variables, args: &[&str], dir: &Path) {
    let before = files(&dir.join("chunks"));
    let failed = run(cluster, variables, args).await;
    assert!(!failed.success && failed.stderr.contains("location is full; give"), "{failed:?}");
    assert_eq!(files(&dir.join("chunks")), before);
    assert!(files(&dir.join("locks")).is_empty());
}

/// Lets a first backup, a later one and a restore point fail in a location that is too small for the large keys.
async fn check_commands(variables: &Variables, location: &str, dir: &Path) {
    let cluster = Cluster::start(&shape()).await;
    let (create, archive) = (["backup", "create", location], ["backup", "archive", location]);
    fill(&cluster, "large", LARGE_KEYS).await;
    fails_cleanly(&cluster, variables, &create, dir).await;
    delete_large(&cluster).await;
    fill(&cluster, "small", 1).await;
    assert!(run(&cluster, variables, &create).await.success);
    fill(&cluster, "large", LARGE_KEYS).await;
    fails_cleanly(&cluster, variables, &create, dir).await;
    fails_cleanly(&cluster, variables, &archive, dir).await;
    let verified = tetrarch_with(variables, &["backup", "verify", location]).await;
    assert!(verified.stdout.contains("is intact: 1 keys"), "{verified:?}");
    delete_large(&cluster).await;
    fill(&cluster, "later", 1).await;
    assert!(run(&cluster, variables, &create).await.success);
}

/// Checks that `prune` removes the older one of two backups.
async fn check_prune(variables: &Variables, location: &str, flags: &[&str]) {
    let prune = [&["backup", "prune", "--keep", "1", location], flags].concat();
    let pruned = tetrarch_with(variables, &prune).await;
    assert!(pruned.stdout.contains("1 backups removed"), "{pruned:?}");
    let verified = tetrarch_with(variables, &["backup", "verify", location]).await;
    assert!(verified.stdout.contains("is intact: 2 keys"), "{verified:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn full_directory_is_cleaned_up_and_pruned() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let Some(disk) = Tmpfs::mount(root.path(), "small", DISK_MIB) else { return };
    let location = disk.at.display().to_string();
    check_commands(&Vec::new(), &location, &disk.at).await;
    let filled =
        std::fs::write(disk.at.join("other"), vec![1; usize::try_from(DISK_MIB << 20).unwrap()]);
    assert_eq!(filled.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    check_prune(&Vec::new(), &location, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_bucket_is_cleaned_up_and_pruned() {
    let server = S3Server::start().await;
    let (location, dir) = server.place("small");
    // The last chunk exceeds the limit, and then only the empty object of a lock fits.
    let chunks = dir.join("chunks");
    server.set_faults(move |method, path| {
        let lengths = files(&chunks).into_iter().filter_map(|file| file.metadata().ok());
        let bytes: u64 = lengths.map(|found| found.len()).sum();
        let needs_space = method == Method::PUT && !path.contains("/locks/");
        if needs_space && bytes > 1024 * 1024 { Fault::Full } else { Fault::None }
    });
    check_commands(&server.variables, &location, &dir).await;
    server.set_faults(|method, _| if method == Method::PUT { Fault::Full } else { Fault::None });
    let refused =
        tetrarch_with(&server.variables, &["backup", "prune", "--keep", "1", &location]).await;
    assert!(!refused.success && refused.stderr.contains("--no-lock"), "{refused:?}");
    check_prune(&server.variables, &location, &["--no-lock"]).await;
    assert!(server.faults() > 0, "the lock was not refused");
}

#[tokio::test(flavor = "multi_thread")]
async fn schedule_reports_a_full_location_and_resumes_when_the_data_fits() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let Some(disk) = Tmpfs::mount(root.path(), "small", DISK_MIB) else { return };
    let location: &'static str = disk.at.display().to_string().leak();
    let flags = vec!["--backup-to", location, "--backup-every", "1s", "--backup-keep", "1"];
    let cluster = Cluster::start(&Shape { flags, ..shape() }).await;
    wait_until("there is a backup to prune", async || {
        let verified = tetrarch_with(&Vec::new(), &["backup", "verify", location]).await;
        if verified.success { Ok(()) } else { Err(format!("{verified:?}")) }
    })
    .await;
    fill(&cluster, "large", LARGE_KEYS).await;
    wait_until("health advises a prune", async || {
        let health = run(&cluster, &Vec::new(), &["cluster", "health", "--json"]).await.stdout;
        let is_there = health.contains("lower `backup-keep`") && health.contains("backup prune");
        if is_there { Ok(()) } else { Err(health) }
    })
    .await;
    assert!(cluster.node(1).count_in_log("cleaned up after a failed backup") > 0);
    fill(&cluster, "small", 5).await;
    delete_large(&cluster).await;
    wait_until("a backup has the small keys alone", async || {
        let verified = tetrarch_with(&Vec::new(), &["backup", "verify", location]).await;
        let is_there = verified.stdout.contains("is intact: 5 keys");
        if is_there { Ok(()) } else { Err(format!("{verified:?}")) }
    })
    .await;
}
