//! What stays private or harmless: the files that commands create, tokens, and the text of other users.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tetrarch::runtime::Env;
use tetrarch_etcd_client::EtcdClient;
use tetrarch_etcd_client::messages::PutRequest;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch};
use crate::support::wait::wait_until;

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
        // A node says this only to a client that has presented nothing.
        assert!(refused.stderr.contains("requires a token"), "{}", refused.stderr);
        run(&[&command[..], &own, &["--other-token-file", &other_token]].concat()).await;
    }
}

/// Starts a node that serves the namespace `config` through etcd's API, and has the eventual namespace `notes`.
async fn site() -> Cluster {
    let cluster =
        Cluster::start(&Shape { etcd_namespaces: vec!["config"], ..Shape::one_node() }).await;
    let at = cluster.url(1);
    run(&["ns", "create", "--layout=etcd", "config", "--endpoint", &at]).await;
    run(&["ns", "create", "--mode=eventual", "--type=lww", "notes", "--endpoint", &at]).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn protected_data_is_copied_into_an_open_cluster_only_on_request() {
    let (protected, open) = tokio::join!(site(), site());
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let token = root.path().join("token").display().to_string();
    let (closed_at, open_at) = (protected.url(1), open.url(1));
    let (closed_etcd, open_etcd) = (protected.etcd_url(1, "config"), open.etcd_url(1, "config"));
    let etcd = EtcdClient::connect(&closed_etcd, None, &Env::system()).await.unwrap();
    let put = PutRequest { key: "k".into(), value: "hunter2".into(), ..PutRequest::default() };
    etcd.call(&put).await.unwrap();
    run(&["kv", "put", "--ns", "notes", "k", "hunter2", "--endpoint", &closed_at]).await;
    run(&["auth", "require", "--endpoint", &closed_at, "--out", &token]).await;
    let (from_closed, from_open) =
        (format!("--endpoint={closed_at} --token-file={token}"), format!("--endpoint={open_at}"));
    let password = format!("--from-user=admin --from-password-file={token}");
    let copies = [
        ("notes", format!("ns bridge --once {from_closed} --to={open_at}")),
        (
            "notes",
            format!("ns bridge --once {from_open} --to={closed_at} --other-token-file={token}"),
        ),
        ("config", format!("etcd copy {from_closed} --to={open_etcd}")),
        ("copy", format!("etcd copy {from_open} --from={closed_etcd} {password}")),
    ];
    let read = async |namespace| tetrarch(&["kv", "get", "--ns", namespace, "k", &from_open]).await;
    for (namespace, line) in &copies {
        let refused = tetrarch(&line.split(' ').chain([*namespace]).collect::<Vec<_>>()).await;
        assert!(!refused.success && refused.stderr.contains("--allow-open"), "{line}: {refused:?}");
        assert!(!read(namespace).await.success, "{line}");
    }
    for (namespace, line) in &copies {
        run(&line.split(' ').chain([*namespace, "--allow-open"]).collect::<Vec<_>>()).await;
        assert_eq!(read(namespace).await.stdout.trim(), "hunter2", "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn token_goes_to_a_plain_node_beyond_loopback_only_with_a_written_scheme() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let token = root.path().join("token").display().to_string();
    run(&["auth", "require", "--endpoint", &cluster.url(1), "--out", &token]).await;
    // It is no loopback address, but leads to this machine.
    let address = cluster.url(1).replace("http://127.0.0.1", "0.0.0.0");
    let refused = tetrarch(&["ns", "list", "--token-file", &token, "--endpoint", &address]).await;
    assert!(!refused.success && refused.stderr.contains("http://HOST:PORT"), "{refused:?}");
    run(&["ns", "list", "--token-file", &token, "--endpoint", &format!("http://{address}")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_show_no_secret() {
    const SECRET: &str = "0123456789abcdef0123456789abcdef01234567";
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let (config, data) = (root.path().join("node.toml"), root.path().join("data"));
    let check =
        format!("serve --check --config={} --data-dir={}", config.display(), data.display());
    for (setting, line) in [
        (format!("admin_token = \"{SECRET}\""), check.clone()),
        (format!("admin_token = {SECRET}"), check.clone()),
        (format!("admin_token_file = \"{SECRET}\""), check.clone()),
        (format!("admin_token_sha256 = \"{SECRET}\""), check.clone()),
        (format!("backup_to = \"s3://key:{SECRET}@bucket\""), check.clone()),
        (format!("join = \"http://admin:{SECRET}@127.0.0.1:1\""), check.clone()),
        (String::new(), format!("ns list --token-file {SECRET}")),
        (String::new(), format!("ns list --json --token-file tetrarch_{SECRET}")),
        (String::new(), format!("ns list tetrarch_{SECRET}")),
        (String::new(), format!("ns list --endpoint admin:{SECRET}@127.0.0.1:1")),
        (String::new(), format!("backup list s3://key:{SECRET}@bucket")),
    ] {
        std::fs::write(&config, &setting).unwrap();
        let ran = tetrarch(&line.split(' ').collect::<Vec<_>>()).await;
        assert!(!ran.success && ran.stderr.contains("error"), "{setting} {line}: {ran:?}");
        assert!(!format!("{ran:?}").contains(SECRET), "{setting} {line}: {ran:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_shows_no_token() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let data_dirs = [(1, root.path().join("tetrarch_0123456789abcdef"))].into();
    let cluster = Cluster::start(&Shape { data_dirs, ..Shape::one_node() }).await;
    let has_directory = async || {
        let log = cluster.node(1).log();
        if log.contains("tetrarch_***") { Ok(log) } else { Err(log) }
    };
    let log = wait_until("the node logs its data directory", has_directory).await;
    assert!(!log.contains("0123456789abcdef"), "{log}");
}
