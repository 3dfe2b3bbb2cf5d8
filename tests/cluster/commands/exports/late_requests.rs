//! No record of an import overtakes a later one of its key: not by a late request, and not at another node.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::json;
use tetrarch_testkit::fault_proxy::{Action, FaultProxy, Filter, Side};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{done, ndjson, run};
use crate::support::cluster::{Cluster, Shape};
use crate::support::node::binary;
use crate::support::wait::wait_until;

/// The flags of `ns create`, and the first and the last value of a key.
const NAMESPACES: [(&str, &str, &str, &str); 4] = [
    ("plain", "--mode linearizable", "old", "new"),
    ("lww", "--mode eventual --type lww", "old", "new"),
    ("mv", "--mode eventual --type mv", "old", "new"),
    ("set", "--mode eventual --type set", r#"["old"]"#, r#"["new"]"#),
];

/// A link that keeps the first request with the key `late`, instead of passing it on.
#[derive(Clone, Default)]
struct SlowLink {
    is_armed: Arc<AtomicBool>,
    kept: Arc<Mutex<Option<Vec<u8>>>>,
    request: Vec<u8>,
}

impl Filter for SlowLink {
    async fn filter(&mut self, from: Side, chunk: Vec<u8>) -> Action {
        if from == Side::Server {
            return Action::Forward(chunk);
        }
        self.request.extend(chunk);
        let text = String::from_utf8_lossy(&self.request);
        // A batch is complete with the line end after its last operation.
        if text.starts_with("POST") && !text.ends_with("}\n") {
            return Action::Forward(Vec::new());
        }
        let is_kept =
            text.contains(r#""put":"late""#) && self.is_armed.swap(false, Ordering::SeqCst);
        let request = std::mem::take(&mut self.request);
        if is_kept {
            *self.kept.lock() = Some(request);
            return Action::Forward(Vec::new());
        }
        Action::Forward(request)
    }
}

/// Sends a kept request to a node, and waits for the summary of its response.
async fn deliver(address: &str, request: &[u8]) {
    let mut connection = TcpStream::connect(address).await.unwrap();
    connection.write_all(request).await.unwrap();
    let mut response = Vec::new();
    while !String::from_utf8_lossy(&response).contains(r#""end":true"#) {
        assert_ne!(connection.read_buf(&mut response).await.unwrap(), 0, "{response:?}");
    }
}

async fn cluster_with_namespaces() -> Cluster {
    let mut cluster = Cluster::start(&Shape::steady()).await;
    cluster.wait_all_ready().await;
    for (name, flags, ..) in NAMESPACES {
        done(&cluster.url(1), &format!("ns create {flags} {name}"), b"").await;
        if name != "plain" {
            cluster.wait_converged(name).await;
        }
    }
    cluster
}

async fn assert_value(cluster: &Cluster, namespace: &str, key: &str, value: &str) {
    if namespace != "plain" {
        cluster.wait_converged(namespace).await;
    }
    let got = run(&cluster.url(2), &format!("kv get --ns {namespace} {key}"), b"").await;
    assert_eq!(String::from_utf8_lossy(&got.stdout), value, "{namespace}: {got:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_of_a_killed_import_does_not_undo_its_resume() {
    let cluster = cluster_with_namespaces().await;
    let address = cluster.url(3).trim_start_matches("http://").to_owned();
    let dir = tempfile::tempdir().unwrap();
    for (name, _, old, new) in NAMESPACES {
        let link = SlowLink { is_armed: Arc::new(AtomicBool::new(true)), ..SlowLink::default() };
        let route = (address.clone(), link.clone());
        let proxy = FaultProxy::start(move |_| route.clone()).await.unwrap();
        let records = [
            json!({"key": "first", "value": new}),
            json!({"key": "late", "value": old}),
            json!({"key": "late", "value": new}),
        ];
        let journal = dir.path().join(name).display().to_string();
        let import = format!("kv import --ns {name} --resume {journal}");
        let mut command = tokio::process::Command::from(binary());
        command
            .args(import.split(' '))
            .arg("--endpoints-only")
            .env("TETRARCH_ENDPOINTS", proxy.url());
        let mut killed = command.stdin(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let mut stdin = killed.stdin.take().unwrap();
        // From the first record the import learns the node's clock.
        stdin.write_all(&ndjson(&records[..1])).await.unwrap();
        wait_until("the first record is written", async || {
            let got = run(&cluster.url(3), &format!("kv get --ns {name} first"), b"").await;
            if got.status.success() { Ok(()) } else { Err(format!("{got:?}")) }
        })
        .await;
        stdin.write_all(&ndjson(&records[1..2])).await.unwrap();
        let kept = wait_until("the link keeps a request", async || {
            link.kept.lock().take().ok_or_else(|| "none yet".to_owned())
        })
        .await;
        killed.kill().await.unwrap();

        done(&cluster.url(1), &import, &ndjson(&records)).await;
        deliver(&address, &kept).await;
        assert_value(&cluster, name, "late", new).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resume_waits_for_a_stopped_node_whose_writes_could_stay() {
    let mut cluster = cluster_with_namespaces().await;
    let dir = tempfile::tempdir().unwrap();
    let old = json!({"key": "k", "value": r#"["old"]"#});
    let new = json!({"key": "k", "value": r#"["new"]"#});
    let expired = json!({"key": "k", "value": "", "expires_at_ms": 1_000_000_000_000_u64});
    // The namespace, the records in the journal, and the input of the resume. An import whose only write has an unknown
    // outcome leaves an empty journal.
    let cases = [
        ("set", vec![], vec![old.clone(), new.clone()]),
        ("set", vec![old.clone()], vec![new.clone()]),
        ("lww", vec![old.clone()], vec![old, expired]),
        ("mv", vec![], vec![new]),
    ];
    let mut resumes = Vec::new();
    for (number, (name, journaled, input)) in cases.into_iter().enumerate() {
        let journal = dir.path().join(number.to_string());
        let import = format!("kv import --ns {name} --resume {}", journal.display());
        if journaled.is_empty() {
            std::fs::write(journal, "").unwrap();
        } else {
            done(&cluster.url(3), &import, &ndjson(&journaled)).await;
        }
        resumes.push((import, ndjson(&input)));
    }
    cluster.kill(3);
    let url = cluster.url(1);
    for refused in join_all(resumes.iter().map(|(import, input)| run(&url, import, input))).await {
        let errors = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && errors.contains("node 3 does not respond"),
            "{errors}"
        );
    }
    cluster.restart(3);
    cluster.wait_all_ready().await;
    for (import, input) in &resumes {
        done(&url, import, input).await;
    }
    for (name, value) in [("set", r#"["new"]"#), ("lww", ""), ("mv", r#"["new"]"#)] {
        assert_value(&cluster, name, "k", value).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_a_key_keep_their_order_across_nodes() {
    let cluster = cluster_with_namespaces().await;
    let endpoints = cluster.all_urls().join(",");
    for (name, _, old, new) in NAMESPACES {
        let mut records = Vec::new();
        for round in 0..20 {
            records.push(json!({"key": "k", "value": old.replace("old", &format!("old-{round}"))}));
        }
        records.push(json!({"key": "k", "value": new}));
        // The second import replaces what the first has left.
        for _ in 0..2 {
            done(&endpoints, &format!("kv import --ns {name}"), &ndjson(&records)).await;
            assert_value(&cluster, name, "k", new).await;
        }
    }
}
