//! A deleted namespace stays deleted, although every node is killed meanwhile; a full one refuses
//! writes and recovers by itself; a new namespace with an old name is new at every node at once.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::api::Answer;
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::wait_until;

const KEYS: u64 = 6_000;

/// The length of the values that fill a namespace; their keys and metadata are much shorter.
const VALUE_BYTES: usize = 1_000;

/// How often a namespace is deleted and created again.
const ROUNDS: u64 = 12;

#[tokio::test(flavor = "multi_thread")]
async fn deletion_that_times_out_at_a_frozen_node_has_no_effect() {
    const TIMEOUT: Duration = Duration::from_secs(1);
    let cluster = Cluster::start(&Shape::one_node()).await;
    let body = Some(r#"{"name":"kept"}"#.to_owned());
    assert_eq!(send(&cluster, 1, Method::POST, "/v1/namespaces", body).await.status, 201);
    cluster.pause(1);
    // The threads of the node stop a moment after the signal.
    tokio::time::sleep(TIMEOUT).await;
    let address = cluster.node(1).address();
    let mut socket = TcpStream::connect(&address).await.unwrap();
    let request = format!(
        "DELETE /v1/namespaces/kept HTTP/1.1\r\nHost: {address}\r\nRequest-Timeout: {TIMEOUT:?}\r\n\
         Connection: close\r\n\r\n"
    );
    socket.write_all(request.as_bytes()).await.unwrap();
    tokio::time::sleep(TIMEOUT).await;
    cluster.resume(1);
    let mut response = String::new();
    socket.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("was frozen"), "{response}");
    assert_eq!(send(&cluster, 1, Method::GET, "/v1/namespaces/kept", None).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a deletion on real processes"]
async fn deleted_namespace_is_freed_despite_kills() {
    let mut cluster = Cluster::start(&Shape::default()).await;
    cluster.wait_leaders_home(1).await;
    create(&cluster, r#"{"name":"deleted"}"#).await;
    create(&cluster, r#"{"name":"spared"}"#).await;
    load(&cluster, "deleted", KEYS).await;
    load(&cluster, "spared", 500).await;
    settle(&cluster, Method::DELETE, "/v1/namespaces/deleted", None, 202).await;
    cluster.kill_all();
    cluster.restart_all();
    cluster.wait_all_ready().await;
    let answer = send(&cluster, 1, Method::GET, "/v1/ns/deleted/keys/k1", None).await;
    assert_eq!(answer.status, 404, "{}", answer.text());
    // The same name is now another namespace, which is empty although the old rows may not be
    // purged yet.
    create(&cluster, r#"{"name":"deleted"}"#).await;
    assert_eq!(count(&cluster, "deleted").await, 0);
    assert_eq!(count(&cluster, "spared").await, 500);
    wait_until("the old data is gone from every node", async || {
        for id in cluster.ids() {
            let metrics = cluster.api.get_path(&cluster.url(id), "/metrics").await;
            let metrics = metrics.map_err(|no_response| format!("{no_response:?}"))?.text();
            let left = metrics
                .lines()
                .find_map(|line| line.strip_prefix("tetrarch_namespaces_doomed "))
                .and_then(|value| value.parse::<f64>().ok());
            if left != Some(0.0) {
                return Err(format!("node {id}: namespaces being freed: {left:?}"));
            }
        }
        Ok(())
    })
    .await;
    assert_eq!(count(&cluster, "spared").await, 500);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a quota on real processes"]
async fn quota_refuses_writes_until_there_is_capacity() {
    let cluster = Cluster::start(&Shape::steady()).await;
    cluster.wait_leaders_home(1).await;
    create(&cluster, r#"{"name":"small","quota":200000}"#).await;
    create(&cluster, r#"{"name":"one","layout":"ordered","quota":50000}"#).await;
    for (name, quota) in [("small", 200_000), ("one", 50_000)] {
        let mut written = 0_u64;
        let problem = loop {
            let path = format!("/v1/ns/{name}/keys/k{written}");
            let answer = wait_until(&format!("{path} is taken or refused"), async || {
                let answer =
                    send(&cluster, 1, Method::PUT, &path, Some("v".repeat(VALUE_BYTES))).await;
                let is_final = matches!(answer.status, 201 | 507);
                if is_final { Ok(answer) } else { Err(answer.text()) }
            })
            .await;
            if answer.status == 507 {
                break answer.problem().unwrap();
            }
            written += 1;
            assert!(written < 100_000, "{name} is never full");
        };
        assert_eq!(problem.code, "quota_exceeded");
        assert!(written > 20, "{name} took only {written}");
        let answer =
            send(&cluster, 2, Method::PUT, "/v1/ns/default/keys/other", Some("v".into())).await;
        assert!(answer.status < 300, "another namespace notices: {}", answer.text());
        // The sum of a namespace is about a second old: a fast machine writes several times the
        // quota until then, so what remains is counted, not what is deleted.
        let remaining = quota / 2 / VALUE_BYTES as u64;
        for number in remaining..written {
            let path = format!("/v1/ns/{name}/keys/k{number}");
            let answer = send(&cluster, 3, Method::DELETE, &path, None).await;
            assert_eq!(answer.status, 204, "deletions are taken: {}", answer.text());
        }
        wait_until(&format!("{name} takes writes again"), async || {
            let path = format!("/v1/ns/{name}/keys/again");
            let answer = send(&cluster, 1, Method::PUT, &path, Some("v".repeat(VALUE_BYTES))).await;
            if answer.status < 300 { Ok(()) } else { Err(answer.text()) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a new namespace on real processes"]
async fn recreated_namespace_is_equal_at_all_nodes() {
    let cluster = Cluster::start(&Shape::default()).await;
    cluster.wait_leaders_home(1).await;
    for round in 0..ROUNDS {
        let layout = if round % 2 == 0 { "spread" } else { "ordered" };
        let body = format!(r#"{{"name":"again","layout":"{layout}"}}"#);
        create(&cluster, &body).await;
        // With and without a node that has only the old catalog.
        let paused = (round % 3 == 2).then_some(2);
        let path = |key: u64| format!("/v1/ns/again/keys/k{key}");
        let before = send(&cluster, 1, Method::PUT, &path(0), Some("before".into())).await;
        assert_eq!(before.status, 201, "round {round}: {}", before.text());
        if let Some(node) = paused {
            cluster.pause(node);
        }
        let gone = settle(&cluster, Method::DELETE, "/v1/namespaces/again", None, 202).await;
        println!("  round {round}: deleted with {}", gone.status);
        settle(&cluster, Method::POST, "/v1/namespaces", Some(body.clone()), 201).await;
        if let Some(node) = paused {
            cluster.resume(node);
        }
        for node in cluster.ids() {
            let read = send(&cluster, node, Method::GET, &path(0), None).await;
            let problem = read.problem().unwrap();
            assert_eq!(
                problem.code,
                "key_not_found",
                "round {round}, node {node}: {}",
                read.text()
            );
        }
        for key in 1..12_u64 {
            let node = 1 + key % 3;
            let wrote = send(&cluster, node, Method::PUT, &path(key), Some("v".into())).await;
            assert_eq!(wrote.status, 201, "round {round}, node {node}: {}", wrote.text());
            let read = send(&cluster, 1 + node % 3, Method::GET, &path(key), None).await;
            assert_eq!(read.status, 200, "round {round}: {}", read.text());
        }
        settle(&cluster, Method::DELETE, "/v1/namespaces/again", None, 202).await;
        for node in cluster.ids() {
            let late = send(&cluster, node, Method::PUT, &path(1), Some("late".into())).await;
            assert_eq!(late.status, 404, "round {round}, node {node}: {}", late.text());
        }
    }
}

/// Sends a request to node 3 until it is done: a paused leader causes an election.
async fn settle(
    cluster: &Cluster,
    method: Method,
    path: &str,
    body: Option<String>,
    wanted: u16,
) -> Answer {
    wait_until(&format!("{method} {path}"), async || {
        let answer = send(cluster, 3, method.clone(), path, body.clone()).await;
        if answer.status == 503 {
            return Err(answer.text());
        }
        assert_eq!(answer.status, wanted, "{method} {path}: {}", answer.text());
        Ok(answer)
    })
    .await
}

async fn create(cluster: &Cluster, body: &str) {
    let answer = send(cluster, 3, Method::POST, "/v1/namespaces", Some(body.to_owned())).await;
    assert_eq!(answer.status, 201, "{body}: {}", answer.text());
}

async fn load(cluster: &Cluster, name: &str, keys: u64) {
    let lines: String =
        (0..keys).map(|n| format!("{{\"put\":\"k{n}\",\"value\":\"value {n}\"}}\n")).collect();
    let url = format!("{}/v1/ns/{name}/batch", cluster.url(1));
    // An election fails some operations of a batch; the others are the same when they are repeated.
    wait_until("all keys are written", async || {
        let request = cluster.api.request(Method::POST, &url);
        let request = request.header("content-type", "application/x-ndjson").body(lines.clone());
        let answer =
            cluster.api.send(request).await.map_err(|no_response| format!("{no_response:?}"))?;
        assert_eq!(answer.status, 200, "{}", answer.text());
        let text = answer.text();
        let end: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
        assert_eq!(end["ops"], keys, "{end}");
        if end["failed"] == 0 { Ok(()) } else { Err(text) }
    })
    .await;
}

async fn count(cluster: &Cluster, name: &str) -> u64 {
    let path = format!("/v1/ns/{name}/keys?fields=count");
    let answer = wait_until("keys are counted", async || {
        let answer = send(cluster, 2, Method::GET, &path, None).await;
        if answer.status == 200 { Ok(answer) } else { Err(answer.text()) }
    })
    .await;
    let view: Value = serde_json::from_slice(&answer.body).unwrap();
    view["count"].as_u64().expect("a count is a number")
}

async fn send(
    cluster: &Cluster,
    node: u64,
    method: Method,
    path: &str,
    body: Option<String>,
) -> Answer {
    let (is_json, is_write) = (path == "/v1/namespaces", method != Method::GET);
    let mut request = cluster.api.request(method, &format!("{}{path}", cluster.url(node)));
    if is_json {
        request = request.header("content-type", "application/json");
    }
    if let Some(body) = body {
        request = request.body(Bytes::from(body));
    }
    if is_write {
        return cluster.api.send_surely(request).await;
    }
    cluster.api.send(request).await.unwrap()
}
