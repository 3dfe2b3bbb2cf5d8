//! The drill of `docs/guides/recovery.md` leads from the loss of all disks to a cluster that serves again.
//!
//! Its commands run as printed, in one shell. Only the ports, the place and the id of the lost cluster are
//! exchanged.

use std::path::Path;
use std::process::Stdio;

use serde_json::Value;
use tempfile::TempDir;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{require_tool, tetrarch};
use crate::support::node::search_path;
use crate::support::ports;

/// The id of the lost cluster on the page.
const CLUSTER: &str = "48b8b8f0fa355fd8";

/// Stops the nodes that the drill starts.
const BEFORE: &str = "set -euo pipefail\ntrap 'kill $(jobs -p); wait' EXIT\n";

/// Prints the status of a request without a token.
const AFTER: &str = "curl -s --cacert cluster/ca/ca.pem -o /dev/null -w '\\nno token: %{http_code}\\n' https://127.0.0.1:7103/v1/ns/orders/keys/order/1\n";

/// Returns the commands of the drill.
fn commands() -> String {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/guides/recovery.md");
    let page = std::fs::read_to_string(page).unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with("Drill")).unwrap();
    let blocks = section.split("```sh\n").skip(1);
    blocks.map(|block| block.split_once("```").unwrap().0).collect()
}

/// Backs up a cluster with tokens, a user and two orders; returns its id.
async fn back_up(place: &str, token: &Path, order: &str) -> String {
    let cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    let (url, token) = (cluster.url(1), token.to_str().unwrap());
    assert!(tetrarch(&["auth", "require", "--out", token, "--endpoint", &url]).await.success);
    let lines = [
        "ns create orders",
        &format!("kv put --ns orders order/1 {order}"),
        "kv put --ns orders order/2 open",
        "auth set-role --rule orders:read clerk",
        "auth set-user --role clerk shop",
        &format!("backup create {place}"),
    ];
    for line in lines {
        let args: Vec<&str> =
            line.split(' ').chain(["--endpoint", &url, "--token-file", token]).collect();
        let ran = tetrarch(&args).await;
        assert!(ran.success, "{line}: {}{}", ran.stdout, ran.stderr);
    }
    let listed = tetrarch(&["backup", "list", "--json", place]).await.stdout;
    let listed: Value = serde_json::from_str(&listed).unwrap();
    listed["clusters"][0].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_drill_of_the_docs_runs_as_printed() {
    let Some(()) = require_tool("curl", "curl") else { return };
    let dir = TempDir::with_prefix("tetrarch-drill-").unwrap();
    let place = dir.path().join("backups").display().to_string();
    let lost = back_up(&place, &dir.path().join("lost.token"), "paid").await;
    back_up(&place, &dir.path().join("other.token"), "of-another-cluster").await;

    let mut script = format!("{BEFORE}{}{AFTER}", commands());
    for (printed, port) in (7101..).zip(ports::free(3)) {
        script = script.replace(&format!(":{printed}"), &format!(":{port}"));
    }
    let script = script.replace("/mnt/backups", &place).replace(CLUSTER, &lost);
    let mut shell = tokio::process::Command::new("bash");
    shell.args(["-c", &script]).current_dir(dir.path()).stdin(Stdio::null());
    let output = shell.env_clear().env("PATH", search_path()).output().await.unwrap();
    let (stdout, stderr) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
    // The count of the orders, and one of them as the restored user reads it.
    assert!(stdout.ends_with("\n2\npaid\nno token: 401\n"), "{stdout}{stderr}");
}
