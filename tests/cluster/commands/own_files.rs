//! Commands still use the files and directories that are their own, and say truly where those are.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch_with};
use crate::support::node::search_path;

async fn run(cluster: &Cluster, args: &[&str]) -> ProgramOutput {
    let ran = tetrarch_with(&[("TETRARCH_ENDPOINTS", cluster.url(1))], args).await;
    assert!(ran.success, "{args:?}: {}", ran.stderr);
    ran
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_start_accepts_a_new_disk_and_its_own_interrupted_start() {
    let dir = tempfile::tempdir().unwrap();
    for mount in ["lost+found", "log/lost+found"] {
        fs::create_dir_all(dir.path().join(mount)).unwrap();
    }
    fs::write(dir.path().join("LOCK"), "").unwrap();
    fs::write(dir.path().join("identity.new"), [0; 20]).unwrap();
    fs::write(dir.path().join("cluster.secret"), "0123456789abcdef".repeat(4)).unwrap();
    fs::write(dir.path().join("notes.txt"), "stays").unwrap();
    let data_dirs = BTreeMap::from([(1, dir.path().to_owned())]);
    let cluster = Cluster::start(&Shape { data_dirs, ..Shape::one_node() }).await;
    run(&cluster, &["kv", "put", "key", "value"]).await;
    assert!(dir.path().join("identity").exists() && dir.path().join("notes.txt").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_replaces_an_earlier_one() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("export");
    let export = ["ns", "export", "notes", file.to_str().unwrap()];
    run(&cluster, &["ns", "create", "notes", "--mode", "eventual", "--type", "lww"]).await;
    run(&cluster, &export).await;
    let first = fs::read(&file).unwrap();
    run(&cluster, &["kv", "put", "--ns", "notes", "key", "value"]).await;
    run(&cluster, &export).await;
    assert_ne!(fs::read(&file).unwrap(), first);
    assert_eq!(dir.path().read_dir().unwrap().count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_suggested_check_of_a_backup_works_when_pasted() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let dir = tempfile::tempdir().unwrap();
    let location = dir.path().join("my backups; it's");
    let ran = run(&cluster, &["backup", "create", location.to_str().unwrap()]).await;
    let (_, suggested) = ran.stderr.split_once("to check it: ").unwrap();
    let pasted = Command::new("sh").args(["-c", suggested]).env("PATH", search_path()).output();
    assert!(pasted.as_ref().unwrap().status.success(), "{pasted:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bench_kv_writes_only_to_its_own_namespace() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let url = cluster.url(1);
    run(&cluster, &["auth", "set-role", "writer", "--rule", "*:read,write"]).await;
    run(&cluster, &["auth", "set-user", "ann", "--role", "writer"]).await;
    let token = run(&cluster, &["auth", "create-token", "ann"]).await.stdout;
    let admin = run(&cluster, &["auth", "require"]).await.stdout;
    let with = async |token: &str, line: &str| {
        let words: Vec<&str> = line.split(' ').chain(["--endpoint", &url]).collect();
        tetrarch_with(&[("TETRARCH_TOKEN", token.trim().to_owned())], &words).await
    };
    let bench = "bench kv --connections 1 --puts 100 --keys 10 --duration 100ms";
    let refused = with(&token, bench).await;
    assert!(!refused.success && refused.stderr.contains("ns create bench-kv"), "{refused:?}");
    assert!(with(&admin, "ns create bench-kv").await.success);
    let measured = with(&token, bench).await;
    assert!(measured.success, "{measured:?}");
    assert_eq!(with(&admin, "kv count").await.stdout.trim(), "0");
}
