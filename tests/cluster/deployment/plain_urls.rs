//! Programs that take only a URL get the stored bytes, and send their token as a password.

use reqwest::Method;
use serde_json::json;
use tetrarch::wire::TokenRequest;
use tokio::process::Command;

use crate::keys::transactions::client;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::require_tool;
use crate::support::wait::wait_until;

const GUIDE: &str = include_str!("../../../docs/guides/clients.md");
const TARGETS: &str = r#"[{"targets":["10.0.0.7:9100"]}]"#;
const CHOSEN: &str = "https://app.example";

/// Starts a node that has the targets in both modes, and returns it with the token that it requires.
async fn start() -> (Cluster, String) {
    let cluster =
        Cluster::start(&Shape { flags: vec!["--cors-origins", CHOSEN], ..Shape::one_node() }).await;
    let admin = client(cluster.all_urls());
    let settings = json!({"name": "shops", "mode": "eventual", "type": "lww"});
    admin.create_namespace(&serde_json::from_value(settings).unwrap()).await.unwrap();
    for ns in ["default", "shops"] {
        let put = cluster
            .api
            .request(Method::PUT, &format!("{}/v1/ns/{ns}/keys/targets", cluster.url(1)));
        cluster.api.send_surely(put.header("content-type", "application/json").body(TARGETS)).await;
    }
    let request = TokenRequest { user: "admin".to_owned(), ..TokenRequest::default() };
    let token = admin.require_auth(&request).await.unwrap().token;
    (cluster, token)
}

#[tokio::test(flavor = "multi_thread")]
async fn url_alone_asks_for_the_bytes_and_carries_the_token() {
    let (cluster, token) = start().await;
    let send = async |method, path: &str, password: &str, header: [&str; 2]| {
        let request = cluster.api.request(method, &format!("{}/v1/ns/{path}", cluster.url(1)));
        let request = request.basic_auth("any", Some(password)).header(header[0], header[1]);
        cluster.api.send(request).await.unwrap()
    };
    let (accept, path) = (["accept", "application/json"], "default/keys/targets?raw=1");
    for ns in ["default", "shops"] {
        for (raw, is_value) in [(1, true), (0, false)] {
            let read =
                send(Method::GET, &format!("{ns}/keys/targets?raw={raw}"), &token, accept).await;
            assert_eq!((read.status, read.text() == TARGETS), (200, is_value), "{}", read.text());
        }
    }
    let policy = "cross-origin-resource-policy";
    assert_eq!(send(Method::GET, path, &token, accept).await.header(policy), Some("same-origin"));
    let wrong = send(Method::GET, path, "wrong", accept).await;
    assert_eq!(
        (wrong.status, wrong.header("www-authenticate")),
        (401, Some("Bearer realm=\"tetrarch\""))
    );
    // A browser may add a password that it remembers to the requests of any page.
    for (method, header, status) in [
        (Method::GET, ["sec-fetch-site", "cross-site"], 401),
        (Method::GET, ["origin", "http://other.example"], 401),
        (Method::DELETE, ["origin", CHOSEN], 401),
        (Method::DELETE, ["origin", "https://other.example"], 403),
        (Method::PUT, accept, 204),
        (Method::DELETE, accept, 204),
    ] {
        let answer = send(method, path, &token, header).await;
        assert_eq!(
            (answer.status, answer.text().contains("Basic")),
            (status, status == 401),
            "{header:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prometheus_reads_its_targets_from_a_key() {
    let Some(()) = require_tool("promtool", "prometheus") else { return };
    let (cluster, token) = start().await;
    let dir = tempfile::tempdir().unwrap();
    let printed = GUIDE.split_once("```yaml\n").unwrap().1.split_once("```").unwrap().0;
    let config = printed.replace("127.0.0.1:7101", &cluster.node(1).address());
    std::fs::write(dir.path().join("prometheus.yml"), config).unwrap();
    std::fs::write(dir.path().join("tetrarch.token"), token).unwrap();
    wait_until("Prometheus has the target", async || {
        let mut check = Command::new("promtool");
        check.args(["check", "service-discovery", "--timeout=6s", "prometheus.yml", "shop"]);
        let output = check.current_dir(&dir).output().await.unwrap();
        let is_found = String::from_utf8_lossy(&output.stdout).contains("10.0.0.7:9100");
        is_found.then_some(()).ok_or(format!("{output:?}"))
    })
    .await;
}
