//! What stays private or harmless: the files that commands create, tokens, and the text of other users.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch};

async fn run(args: &[&str]) -> ProgramOutput {
    let ran = tetrarch(args).await;
    assert!(ran.success, "{args:?}: {}{}", ran.stdout, ran.stderr);
    ran
}

fn set_mode(path: &Path, mode: u32) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
}

/// Returns all below a directory to which others than its owner have access.
fn public(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.metadata().unwrap().permissions().mode() & 0o077 != 0 {
            found.push(path.clone());
        }
        if path.is_dir() {
            found.extend(public(&path));
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn files_in_an_existing_directory_are_for_their_owner_only() {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let [copies, recovered] = ["copies", "recovered"].map(|name| root.path().join(name));
    for directory in [&copies, &recovered] {
        std::fs::create_dir(directory).unwrap();
    }
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    let (at, data) = (cluster.url(1), cluster.node(1).data_dir.clone());
    let text = |path: &Path| path.display().to_string();
    run(&["ns", "create", "--mode", "eventual", "--type", "lww", "notes", "--endpoint", &at]).await;
    run(&["backup", "create", &text(&copies), "--endpoint", &at]).await;
    run(&["ns", "export", "notes", &text(&copies.join("notes")), "--endpoint", &at]).await;
    // As an earlier release has left them.
    cluster.terminate(1).await;
    set_mode(&data.join("log"), 0o755);
    set_mode(&data.join("identity"), 0o644);
    cluster.restart(1);
    cluster.wait_ready(1).await;
    cluster.terminate(1).await;
    let (from, to) = (text(&data), text(&recovered));
    run(&["recover", "--from", &from, "--data-dir", &to, "--node", "4", "--yes"]).await;
    for directory in [&data, &copies, &recovered] {
        assert_eq!(public(directory), [] as [PathBuf; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn text_of_other_users_is_printed_without_control_characters() {
    const TEXT: &str = "a\x1b]0;title\x07\u{9b}2J\nforged";
    let cluster = Cluster::start(&Shape::one_node()).await;
    let at = cluster.url(1);
    let url = format!("{at}/v1/ns/default/locks/job");
    let body = serde_json::json!({"ttl": "10m", "owner": TEXT}).to_string();
    let request = cluster.api.request(reqwest::Method::POST, &url).body(body);
    assert_eq!(cluster.api.send(request).await.unwrap().status, 200);
    for args in [&["--get", "job"][..], &["--get", "job", "--json"], &["job", "--", "true"]] {
        let ran = tetrarch(&[&["lock", "--endpoint", &at], args].concat()).await;
        let printed = ran.stdout + &ran.stderr;
        assert!(printed.contains("title") && !printed.contains("\nforged"), "{printed:?}");
        assert!(!printed.contains(|c: char| c.is_control() && c != '\n'), "{printed:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_of_two_clusters_gets_its_own_token() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let secured = async |name: &str| {
        let cluster = Cluster::start(&Shape::one_node()).await;
        let (at, file) = (cluster.url(1), root.path().join(name).display().to_string());
        run(&["ns", "create", "--mode", "eventual", "--type", "lww", "notes", "--endpoint", &at])
            .await;
        run(&["auth", "require", "--endpoint", &at, "--out", &file]).await;
        // As an editor on Windows saves it.
        let token = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, format!("\u{feff}{token}")).unwrap();
        (cluster, at, file)
    };
    let (_here, here, own_token) = secured("here").await;
    let (_there, there, other_token) = secured("there").await;
    let own = ["--endpoint", &here, "--token-file", &own_token];
    let copy = root.path().join("copy").display().to_string();
    for command in [
        ["ns", "bridge", "notes", "--once", "--to", &there],
        ["ns", "export", "notes", &copy, "--since-of", &there],
    ] {
        let refused = tetrarch(&[&command[..], &own].concat()).await;
        let names_cluster = refused.stderr.contains(&format!("the other cluster at {there}"));
        assert!(!refused.success && names_cluster, "{}", refused.stderr);
        run(&[&command[..], &own, &["--other-token-file", &other_token]].concat()).await;
    }
}
