//! A trace of a live namespace is recorded at real nodes and replayed in each mode.
//!
//! The test requires that the trace has reads and writes of all nodes with their conditions and
//! without values, and that the replay has as many operations and sites, and finds no errors.

use std::path::Path;
use std::process::{Child, Stdio};

use reqwest::Method;
use tetrarch::bench::results::Report;
use tetrarch::wire::{TraceEnd, TraceLine, TraceRecord};

use crate::support::api::Api;
use crate::support::cluster::{Cluster, Shape};
use crate::support::node::binary;
use crate::support::wait::wait_until;

/// The number of requests that are sent to each node.
const EACH: u64 = 40;

fn recorder(out: &Path, urls: &[String], more: &[&str]) -> Child {
    binary()
        .args(["bench", "record", "--json", "--duration", "600s", "--endpoint", &urls.join(",")])
        .args(["--records", &EACH.to_string(), "--out"])
        .arg(out)
        .args(more)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Sends `EACH` requests to every node: a quarter are writes, a quarter conditional writes, the
/// others reads.
async fn ask(cluster: &Cluster, urls: &[String]) {
    let api = &cluster.api;
    for number in 0..EACH / 4 {
        for url in urls {
            let key = format!("{url}/v1/ns/default/keys/secret-{}", number % 5);
            let put = || api.request(Method::PUT, &key).body("never to be seen");
            api.send(put()).await.unwrap();
            let got = api.get_path(&key, "").await.unwrap();
            assert_eq!(got.text(), "never to be seen");
            api.send(put().header("if-match", got.etag().unwrap())).await.unwrap();
            api.get_path(&key, "?read=stale").await.unwrap();
        }
    }
    assert_eq!(cluster.ids().len(), urls.len());
}

fn read(path: &Path) -> (Vec<TraceRecord>, TraceEnd, String) {
    let text = std::fs::read_to_string(path).unwrap();
    let mut records = Vec::new();
    let mut end = None;
    for line in text.lines() {
        match serde_json::from_str::<TraceLine>(line).unwrap() {
            TraceLine::Record(record) => records.push(record),
            TraceLine::End(last) => end = Some(last),
            TraceLine::Head(_) | TraceLine::Missed(_) => {}
        }
    }
    (records, end.unwrap(), text)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a cluster for each mode"]
async fn recorded_requests_are_replayed_in_each_mode() {
    let cluster = Cluster::start(&Shape::steady()).await;
    let urls = cluster.all_urls();
    let dir = tempfile::tempdir().unwrap();
    let (plain, hashed) = (dir.path().join("plain"), dir.path().join("hashed"));
    let recorders = [recorder(&plain, &urls, &[]), recorder(&hashed, &urls, &["--hash-keys"])];
    // The head is there once all nodes record; it is written with the first data at the latest.
    for url in &urls {
        wait_recorded(url, 2).await;
    }
    ask(&cluster, &urls).await;
    for recorder in recorders {
        let done = recorder.wait_with_output().unwrap();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }
    let (records, end, text) = read(&plain);
    let all = EACH * u64::try_from(urls.len()).unwrap();
    assert_eq!((end.end.as_str(), end.records, end.missed), ("records", all, 0));
    assert!(!text.contains("never"), "no value is in a trace");
    assert!(text.contains(r#""zones":{"1":"#), "the last line names the nodes: {text}");
    let count = |of: &dyn Fn(&TraceRecord) -> bool| records.iter().filter(|r| of(r)).count() as u64;
    assert_eq!(count(&|r| r.op == "get"), all / 2);
    assert_eq!(count(&|r| r.op == "put" && r.if_match.is_some()), all / 4);
    assert_eq!(count(&|r| r.node == Some(2)), EACH);
    assert!(records.iter().all(|r| r.client.is_some() && r.key.is_some()));
    let (hashes, _, text) = read(&hashed);
    assert!(!text.contains("secret") && !text.contains("127.0.0.1"), "nothing stands as it was");
    let keys: std::collections::BTreeSet<_> = hashes.iter().map(|r| r.key_hash.clone()).collect();
    assert_eq!(keys.len(), 5, "what is alike is alike, at all nodes");
    drop(cluster);
    replayed(&hashed, all);
}

/// Waits until so many recordings of a node have begun.
async fn wait_recorded(url: &str, many: u64) {
    wait_until("the recordings run", async || {
        let text = Api::new().get_path(url, "/metrics").await.unwrap().text();
        let began = text.lines().find(|line| {
            line.contains("http_requests_total") && line.contains("/v1/ns/{ns}/trace")
        });
        let all = began.is_some_and(|line| line.ends_with(&format!(" {many}")));
        all.then_some(()).ok_or_else(|| format!("{began:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn eventual_requests_are_recorded() {
    let cluster = Cluster::start(&Shape::steady()).await;
    let url = cluster.url(1);
    let api = &cluster.api;
    let space = r#"{"name":"carts","mode":"eventual","type":"mv"}"#;
    let create = api.request(Method::POST, &format!("{url}/v1/namespaces")).body(space);
    let made = api.send(create.header("content-type", "application/json")).await.unwrap();
    assert_eq!(made.status, 201);
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("trace");
    let recorder = recorder(&out, std::slice::from_ref(&url), &["--ns", "carts"]);
    wait_recorded(&url, 1).await;
    for number in 0..EACH / 2 {
        let key = format!("{url}/v1/ns/carts/keys/cart-{number}");
        let put = api.request(Method::PUT, &key).body("bread");
        assert_eq!(api.send(put).await.unwrap().status, 201);
        assert_eq!(api.get_path(&key, "").await.unwrap().status, 200);
    }
    let done = recorder.wait_with_output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let (records, end, _) = read(&out);
    assert_eq!((end.records, end.missed), (EACH, 0));
    let puts = records.iter().filter(|record| record.op == "put" && record.made.is_some());
    assert_eq!(puts.count() as u64, EACH / 2, "{records:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for a frozen node"]
async fn recording_has_each_node_once_and_ends_beside_a_frozen_one() {
    let cluster = Cluster::start(&Shape::steady()).await;
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("trace");
    let endpoints =
        [cluster.url(1), cluster.url(1).replace("127.0.0.1", "localhost"), cluster.url(3)];
    let recorder = binary()
        .args(["bench", "record", "--duration", "5s", "--endpoint", &endpoints.join(","), "--out"])
        .arg(&out)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    wait_until("the head is written", async || {
        let text = std::fs::read_to_string(&out).unwrap_or_default();
        text.contains('\n').then_some(()).ok_or(text)
    })
    .await;
    cluster.pause(3);
    let done = recorder.wait_with_output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let (_, end, text) = read(&out);
    assert_eq!(end.end, "a node went away");
    assert!(text.contains(r#""nodes":[1,3]"#), "{text}");
}

fn replayed(trace: &Path, all: u64) {
    let dir = tempfile::tempdir().unwrap();
    let done = binary()
        .args(["bench", "replay", "--json", "--rtt-ms", "10", "--modes", "linearizable,lww,mv"])
        .arg(trace)
        .arg("--out")
        .arg(dir.path())
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&done.stderr).into_owned();
    assert!(done.status.success(), "{errors}");
    let report: Report = serde_json::from_slice(&done.stdout).unwrap();
    let modes: Vec<_> = report.runs.iter().map(|run| run.mode.as_str()).collect();
    assert_eq!(modes, ["linearizable", "lww", "mv"]);
    for run in &report.runs {
        assert_eq!((run.trouble.as_deref(), run.verified.wrong), (None, 0), "{errors}");
        assert_eq!((run.workload.as_str(), run.totals().intended, run.keys), ("trace", all, 5));
    }
    assert!(report.remarks[0].contains("namespace \"default\""), "{:?}", report.remarks);
    assert!(
        report.advice[0].starts_with("Take linearizable")
            && report.advice[1].contains("conditional writes"),
        "{report:?}"
    );
    let page = std::fs::read_to_string(dir.path().join("report.html")).unwrap();
    assert!(page.contains("Modes side by side"), "the page has its table");
}
