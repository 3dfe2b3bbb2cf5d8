//! `tetrarch kv top` shows the keys of all kinds of requests at all nodes, and says what it lacks.

use reqwest::Method;
use serde_json::{Value, json};
use tetrarch::client::to_base64;

use crate::keys::transactions::run;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::wait::wait_until;

const LARGE: u64 = 150_000;

/// Repeats the requests during `kv top`, until its lists have these rows with at least so much in a field.
async fn expect_rows(
    cluster: &Cluster,
    ns: &str,
    requests: &[(Method, String, String)],
    rows: &[(&str, &str, &str, u64)],
) -> Value {
    let url = cluster.url(1);
    let args = ["kv", "top", "--json", "--duration=1s", "--ns", ns, "--endpoint", &url];
    let load = async {
        for (method, url, body) in requests.iter().cycle() {
            let mut request = cluster.api.request(method.clone(), url).body(body.clone());
            if url.ends_with("txn") {
                request = request.header("content-type", "application/json");
            }
            cluster.api.send(request.header("request-timeout", "500ms")).await.ok();
        }
    };
    let top = wait_until("the lists have all rows", async || {
        let top: Value = serde_json::from_str(&run(&args).await).unwrap();
        let missing = rows.iter().find(|(list, key, field, min)| {
            let found = top[list]["by_bytes"].as_array().unwrap();
            !found.iter().any(|row| row["key"] == *key && row[field].as_u64() >= Some(*min))
        });
        missing.map_or(Ok(top.clone()), |row| Err(format!("no {row:?} in {top}")))
    });
    tokio::select! {
        () = load => unreachable!(),
        top = top => top,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_keys_of_all_nodes_and_both_apis_are_listed() {
    let mut cluster =
        Cluster::start(&Shape { etcd_namespaces: vec!["e"], ..Shape::steady() }).await;
    let (url, large) = (cluster.url(1), "v".repeat(LARGE.try_into().unwrap()));
    let at = |node, path| format!("{}/v1/ns/default/{path}", cluster.url(node));
    let requests = [
        (Method::GET, at(1, "keys/a/line"), String::new()),
        (Method::POST, at(2, "batch"), json!({"put": "a/line", "value": large}).to_string()),
        (
            Method::POST,
            at(3, "txn"),
            json!({"then": [{"put": "b/c/txn", "value": "v"}]}).to_string(),
        ),
        (Method::GET, at(3, "keys?prefix=a/l"), String::new()),
    ];
    let rows = [
        ("keys", "a/line", "bytes_in", LARGE),
        ("keys", "a/line", "bytes_out", LARGE),
        ("keys", "b/c/txn", "requests", 1),
        ("prefixes", "b/c/", "requests", 1),
        ("prefixes", "a/l", "bytes_out", LARGE),
    ];
    assert_eq!(expect_rows(&cluster, "default", &requests, &rows).await["nodes"], json!([1, 2, 3]));

    run(&["ns", "create", "e", "--layout", "etcd", "--endpoint", &url]).await;
    let etcd = |path, body: Value| {
        (Method::POST, format!("{}/v3/kv/{path}", cluster.etcd_url(2, "e")), body.to_string())
    };
    let calls = [
        etcd("put", json!({"key": to_base64(b"/p/key"), "value": large})),
        etcd("range", json!({"key": to_base64(b"/p/aaa"), "range_end": to_base64(b"/p0")})),
    ];
    let rows = [("keys", "/p/key", "bytes_in", LARGE), ("prefixes", "/p/", "bytes_out", LARGE)];
    expect_rows(&cluster, "e", &calls, &rows).await;
    let unknown = tetrarch(&["kv", "top", "--ns", "none", "--endpoint", &url]).await;
    assert!(!unknown.success && unknown.stderr.contains("namespace_not_found"), "{unknown:?}");

    cluster.kill(2);
    cluster.kill(3);
    expect_rows(&cluster, "default", &requests[..1], &[("keys", "a/line", "refused", 1)]).await;
    let partial = tetrarch(&["kv", "top", "--duration=1ms", "--endpoint", &url]).await;
    assert!(partial.success && partial.stderr.contains("node 3 was not recorded"), "{partial:?}");
}
