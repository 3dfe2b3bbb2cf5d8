//! Tokens: a running cluster requires them, and a revoked one is refused everywhere, also by a node
//! that was away when it was revoked.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;

use futures_util::StreamExt;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::Instant;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch, tool};
use crate::support::node::binary_path;
use crate::support::wait::wait_until;

async fn run(args: &[&str]) -> ProgramOutput {
    let ran = tetrarch(args).await;
    assert!(ran.success, "{args:?}: {}{}", ran.stdout, ran.stderr);
    ran
}

/// Returns the status of a request with this token.
async fn status(cluster: &Cluster, node: u64, method: Method, path: &str, token: &str) -> u16 {
    let url = format!("{}{path}", cluster.url(node));
    let request = cluster.api.request(method, &url).bearer_auth(token).body("v");
    cluster.api.send(request).await.map_or(0, |answer| answer.status)
}

async fn wait_status(cluster: &Cluster, node: u64, wanted: u16, token: &str) {
    let from = Instant::now();
    wait_until(&format!("node {node} answers {wanted}"), async || {
        let found =
            status(cluster, node, Method::GET, "/v1/ns/default/keys/eu/1?read=stale", token);
        let found = found.await;
        if found == wanted { Ok(()) } else { Err(format!("{found}")) }
    })
    .await;
    println!("  node {node} answered {wanted} after {:?}", from.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_token_is_refused_at_every_node() {
    let cluster = Cluster::start(&Shape::default()).await;
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let file = dir.path().join("admin.token");
    let at = cluster.url(1);
    let name = file.display().to_string();
    run(&["auth", "require", "--endpoint", &at, "--out", &name]).await;
    let with = ["--endpoint", &at, "--token-file", &name];
    let again = tetrarch(&[&["auth", "require", "--out", &name], &with[..]].concat()).await;
    assert!(!again.success && again.stderr.contains("name a new file"), "{}", again.stderr);
    for node in cluster.ids() {
        wait_status(&cluster, node, 401, "wrong").await;
    }
    let missing = tetrarch(&["kv", "get", "--endpoint", &at, "k"]).await;
    assert!(missing.stderr.contains("with --token-file"), "{}", missing.stderr);
    let auth = async |args: &[&str]| run(&[&["auth"], args, &with].concat()).await.stdout;
    auth(&["set-role", "--rule", "default/eu/:read,write,watch", "clerk"]).await;
    auth(&["set-user", "--role", "clerk", "ann"]).await;
    for command in ["delete-user", "delete-role"] {
        let refused = tetrarch(&[&["auth", command, ".."], &with[..]].concat()).await;
        assert!(refused.stderr.contains("cannot be sent in a path"), "{}", refused.stderr);
    }
    let token = auth(&["create-token", "--label", "a test", "ann"]).await.trim().to_owned();
    for node in cluster.ids() {
        wait_status(&cluster, node, 404, &token).await;
        let put = |path| status(&cluster, node, Method::PUT, path, &token);
        assert_eq!(put("/v1/ns/default/keys/us/1").await, 403);
    }
    let shown: Value = serde_json::from_str(&auth(&["show", "--json"]).await).unwrap();
    let known = shown["tokens"].as_array().unwrap().iter().find(|known| known["user"] == "ann");
    let id = known.unwrap()["id"].as_str().unwrap().to_owned();
    assert!(!shown.to_string().contains(&token), "a secret is shown once");

    let url = format!("{}/v1/ns/default/watch?prefix=eu/", cluster.url(2));
    let watch = cluster.api.request(Method::GET, &url).bearer_auth(&token);
    let watch = watch.timeout(std::time::Duration::from_secs(60)).send().await.unwrap();
    assert_eq!(watch.status(), 200);
    cluster.pause(3);
    auth(&["revoke-token", &id]).await;
    wait_status(&cluster, 1, 401, &token).await;
    wait_status(&cluster, 2, 401, &token).await;
    let rest = watch.bytes_stream().map(|part| part.map_or(0, |bytes| bytes.len()));
    let _read: usize = rest.collect::<Vec<_>>().await.into_iter().sum();
    println!("  the watch has ended");
    cluster.resume(3);
    wait_status(&cluster, 3, 401, &token).await;
    auth(&["open"]).await;
    wait_status(&cluster, 2, 404, "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hash_of_the_admin_token_protects_a_cluster_from_its_start() {
    const TOKEN: &str = "the-token-that-no-node-is-ever-given";
    const HASH: &str = "4784cac2efafa8d32d77103465aa5d8eb0e23d9625f477b003a631f82b3e040d";
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.kill(1);
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    cluster.node_mut(1).data_dir = dir.path().join("new");
    let founders = format!("--founders=1={}", cluster.node(1).address());
    cluster.node_mut(1).set_flags(vec![founders, format!("--admin-token-sha256={HASH}")]);
    cluster.restart(1);
    let url = format!("{}/v1/ns/default/keys/eu/1", cluster.url(1));
    wait_until("the node asks for a token", async || {
        let request = cluster.api.request(Method::PUT, &url).body("v");
        let status = cluster.api.send(request).await.map_or(0, |answer| answer.status);
        assert!([0, 401, 503].contains(&status), "a write without a token got {status}");
        if status == 401 { Ok(()) } else { Err(format!("{status}")) }
    })
    .await;
    wait_status(&cluster, 1, 404, TOKEN).await;
    assert_eq!(status(&cluster, 1, Method::GET, "/v1/cluster", HASH).await, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn command_with_several_clients_takes_its_token_from_a_pipe() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let file = dir.path().join("admin.token").display().to_string();
    run(&["auth", "require", "--out", &file, "--endpoint", &cluster.url(1)]).await;
    let script =
        r#"cat "$1" | "$0" cluster check-scale pod 1 --token-file /dev/stdin --endpoint "$2""#;
    let binary = binary_path().display().to_string();
    let error = tool("sh", &["-c", script, &binary, &file, &cluster.url(1)]).unwrap_err();
    // The command finds that out only after the cluster has accepted the token.
    assert!(error.contains("no node has the address of a pod"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_token_file_sets_and_resets_access() {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        let mut options = std::fs::OpenOptions::new();
        let mut file = options.write(true).create_new(true).mode(0o600).open(&path).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        path.display().to_string()
    };
    let (first, second) = ("first-".repeat(8), "second-".repeat(8));
    let (first_file, second_file) = (file("first", &first), file("second", &second));
    let log = dir.path().join("audit.log").display().to_string();
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    let restart = async |cluster: &mut Cluster, flags: &[&str]| {
        let node = cluster.node_mut(1);
        node.signal(Signal::TERM);
        assert!(node.wait_exit().await.success(), "{}", node.tail());
        node.set_flags(flags.iter().map(|flag| (*flag).to_owned()).collect());
        node.start();
        cluster.wait_ready(1).await;
    };
    restart(&mut cluster, &["--admin-token-file", &first_file, "--audit-log", &log]).await;
    wait_status(&cluster, 1, 404, &first).await;
    assert_eq!(status(&cluster, 1, Method::GET, "/v1/cluster", "").await, 401);
    let open = ["auth", "open", "--endpoint", &cluster.url(1), "--token-file", &first_file];
    let refused = tetrarch(&open).await;
    assert!(refused.stderr.contains("runs with admin-token-file"), "{}", refused.stderr);
    // A node that joins presents the same token.
    cluster.join(2, 1, &["--admin-token-file", &first_file]);
    cluster.wait_ready(2).await;
    // All tokens are lost, and the owner of the machine has a new file.
    restart(&mut cluster, &["--admin-token-file", &second_file, "--audit-log", &log]).await;
    wait_status(&cluster, 1, 404, &second).await;
    wait_status(&cluster, 2, 404, &second).await;

    let text = std::fs::read_to_string(&log).unwrap();
    let records: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let joined = records.iter().find(|record| record["target"] == "/v1/cluster/nodes").unwrap();
    assert_eq!((&joined["user"], &joined["status"]), (&"admin".into(), &200.into()), "{joined}");
    let refused = records.iter().any(|record| record["status"] == 401);
    assert!(refused && !text.contains(&first), "{text}");
}
