//! A node from `tetrarch init`: the check of its settings, its readiness, and its scheduled backups.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use tempfile::TempDir;

use crate::support::command::{require_tool, tetrarch, tetrarch_with, tool};
use crate::support::node::binary;
use crate::support::ports;
use crate::support::wait::wait_until;

fn path(dir: &Path, name: &str) -> String {
    dir.join(name).display().to_string()
}

/// Writes a cluster of one node; returns its directory and the node's address.
async fn init() -> (TempDir, String) {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let address = format!("127.0.0.1:{}", ports::free(1)[0]);
    let (to, backups) = (path(dir.path(), ""), path(dir.path(), "backups"));
    let made =
        tetrarch(&["init", "--local", "--dir", &to, "--backup-to", &backups, &address]).await;
    assert!(made.success, "{}", made.stderr);
    (dir, address)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_names_all_wrong_files_and_writes_nothing() {
    let (dir, _) = init().await;
    let file = |name: &str| path(&dir.path().join("node-1"), name);
    let check = ["serve", "--check", "--config", &file("tetrarch.toml")];
    let valid = tetrarch(&check).await;
    assert_eq!((valid.code, &*valid.stderr), (Some(0), ""));
    assert!(["data", "audit.log", "../backups"].iter().all(|it| !Path::new(&file(it)).exists()));

    for (strict, code) in [(&[][..], 0), (&["--strict"], 2)] {
        let warned =
            tetrarch(&[&check, &["--host-names", "kv.example"][..], strict].concat()).await;
        assert_eq!(warned.code, Some(code));
        assert!(warned.stderr.contains("cannot connect to kv.example"), "{}", warned.stderr);
    }

    fs::remove_file(file("node-1-key.pem")).unwrap();
    fs::write(file("backup.token"), "short").unwrap();
    fs::set_permissions(file("cluster.secret"), fs::Permissions::from_mode(0o644)).unwrap();
    let more = ["--audit-log", &file("none/audit.log"), "--backup-to", &file("ca.pem/below")];
    let token = ["--backup-token-file", &file("backup.token")];
    let wrong = tetrarch(&[&check[..], &more, &token].concat()).await;
    assert_eq!(wrong.code, Some(2));
    for cause in
        ["node-1-key.pem", "backup-token-file", "chmod 600", "audit-log", "backups will fail"]
    {
        assert!(wrong.stderr.contains(cause), "{cause}: {}", wrong.stderr);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ready_node_serves_and_backs_up_by_itself() {
    let Some(()) = require_tool("curl", "curl") else { return };
    let (dir, address) = init().await;
    let file = |name: &str| path(dir.path(), name);
    let mut serve = tokio::process::Command::from(binary());
    serve.args(["serve", "--config", &file("node-1/tetrarch.toml")]).stdin(Stdio::null());
    let _node = serve.stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let get = |token: &str, path: &str| {
        let token = fs::read_to_string(file(token)).unwrap();
        let (ca, url) = (file("ca/ca.pem"), format!("https://{address}{path}"));
        tool("curl", &["-fsS", "--cacert", &ca, "--oauth2-bearer", token.trim(), &url])
    };
    wait_until("the node is ready", async || get("admin.token", "/readyz")).await;
    get("admin.token", "/v1/ns/default/keys").unwrap();

    let run = async |token: &str, words: &str, last: &str| {
        let variables = [
            ("TETRARCH_ENDPOINTS", address.clone()),
            ("TETRARCH_CA_FILE", file("ca/ca.pem")),
            ("TETRARCH_TOKEN_FILE", file(token)),
        ];
        let args: Vec<_> = words.split(' ').chain([last]).collect();
        let ran = tetrarch_with(&variables, &args).await;
        if ran.success { Ok(()) } else { Err(ran.stderr) }
    };
    let backups = file("backups");
    let verify = async || run("admin.token", "backup verify", &backups).await;
    wait_until("there is a scheduled backup", verify).await;
    // The node has no token: its certificate allows backups, and no writes.
    let (certificate, key) = (file("node-1/node-1.pem"), file("node-1/node-1-key.pem"));
    let as_node =
        ["--cert-file", &certificate, "--key-file", &key, "--ca-file", &file("ca/ca.pem")];
    let written =
        tetrarch(&[&["kv", "put", "--endpoint", &address, "k", "v"], &as_node[..]].concat()).await;
    assert!(written.stderr.contains("403"), "{}", written.stderr);
    assert!(tetrarch(&["cert", "node", "9", "--host", "a", &file("ca")]).await.success);
    let as_stranger = ["--cert", &file("ca/node-9.pem"), "--key", &file("ca/node-9-key.pem")];
    let keys = format!("https://{address}/v1/ns/default/keys");
    let read =
        tool("curl", &[&["-sS", "--cacert", &file("ca/ca.pem"), &keys], &as_stranger[..]].concat());
    assert!(read.unwrap().contains("unauthenticated"));
    for role in ["backup", "monitor"] {
        run("admin.token", &format!("auth set-user --role {role}"), role).await.unwrap();
        run("admin.token", &format!("auth create-token {role} --out"), &file(role)).await.unwrap();
    }
    run("backup", "backup create", &backups).await.unwrap();
    assert!(run("monitor", "backup create", &backups).await.unwrap_err().contains("403"));
    let restored = run("backup", "backup restore --ns default=copy", &backups).await;
    assert!(restored.unwrap_err().contains("403"));
    wait_until("the metrics name the namespace", async || {
        let metrics = get("monitor", "/metrics")?;
        if metrics.contains("namespace=\"default\"") { Ok(()) } else { Err(metrics) }
    })
    .await;
}
