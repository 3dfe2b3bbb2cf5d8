//! Clusters of every release that were killed amid operations finish them, and keep every acknowledged write.
//!
//! `tests/released/killed.py` makes the fixtures. Each has writes that only one node has logged, and from format 3 on
//! transactions across groups that are prepared. A replacement comes with a mode switch in each direction. A fixture
//! `A-to-B` was founded by release A, upgraded to each release up to B, and never finalized.

use std::collections::BTreeMap;

use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use super::archive::{Unpacked, test_each_fixture};
use super::responses::{Recorded, compare};
use crate::support::api::Api;
use crate::support::cluster::Cluster;
use crate::support::digests;
use crate::support::wait::wait_until;

/// The JSON file of a fixture. Its fields `releases` and `proof` are for the reader.
#[derive(Debug, Deserialize)]
struct Fixture {
    /// The number of data directories.
    nodes: u64,
    /// The node that was being replaced.
    replaced: Option<u64>,
    /// The admin token, if the cluster requires tokens.
    token: Option<String>,
    /// The responses that show that the resharding or the mode switches have ended.
    ends: Vec<Recorded>,
    /// The results of the acknowledged writes.
    reads: Vec<Recorded>,
    /// The responses that the release itself got wrong, and that an upgrade corrects.
    repairs: Vec<Recorded>,
    /// The paths of the keys between which transactions have moved amounts.
    accounts: Vec<String>,
    /// The sum of those keys.
    total: i64,
    /// Writes with idempotency keys: acknowledged ones, and those that got no response.
    retries: Vec<Write>,
    /// The results if each of those writes is applied once.
    reads_after_retries: Vec<Recorded>,
}

#[derive(Debug, Deserialize)]
struct Write {
    method: String,
    path: String,
    headers: BTreeMap<String, String>,
    body: String,
}

test_each_fixture!("tests/released/killed", finishes_its_operations, {
    replacement_of_0_1_0_ends: "0.1.0-replacement",
    replacement_of_0_2_0_with_tokens_ends: "0.2.0-replacement",
    replacement_of_0_6_0_with_tokens_ends: "0.6.0-replacement",
    replacement_of_unfinalized_0_2_0_ends: "0.1.0-to-0.2.0-replacement",
    replacement_of_unfinalized_0_3_0_ends: "0.2.0-to-0.3.0-replacement",
    replacement_of_unfinalized_0_4_0_ends: "0.3.0-to-0.4.0-replacement",
    replacement_of_unfinalized_0_5_0_ends: "0.4.0-to-0.5.0-replacement",
    replacement_of_unfinalized_0_6_0_ends: "0.5.0-to-0.6.0-replacement",
    replacement_in_format_1_after_all_releases_ends: "0.1.0-to-0.6.0-replacement",
    resharding_of_0_3_0_ends: "0.3.0-resharding",
    resharding_of_0_4_0_ends: "0.4.0-resharding",
    resharding_of_0_5_0_ends: "0.5.0-resharding",
    resharding_of_0_6_0_ends: "0.6.0-resharding",
});

async fn finishes_its_operations(mut unpacked: Unpacked) {
    let fixture: Fixture = unpacked.expectations();
    let nodes: Vec<u64> = (1..=fixture.nodes).collect();
    let mut cluster = Cluster::launch(&unpacked.old_cluster(fixture.nodes), &nodes);
    if let Some(token) = &fixture.token {
        cluster.api = Api::with_token(token);
        unpacked.variables.push(("TETRARCH_TOKEN", token.clone()));
    }
    for node in nodes.into_iter().filter(|node| Some(*node) != fixture.replaced) {
        cluster.wait_ready(node).await;
    }
    if let Some(replaced) = fixture.replaced {
        wait_removed(&cluster, replaced).await;
        cluster.forget(replaced);
    }
    compare(&cluster, &fixture.ends).await;
    compare(&cluster, &fixture.repairs).await;
    check_data(&cluster, &fixture).await;

    unpacked.run(&cluster, &["cluster", "finalize"]).await;
    cluster.terminate_all().await;
    cluster.restart_all();
    cluster.wait_all_ready().await;
    check_data(&cluster, &fixture).await;
}

async fn wait_removed(cluster: &Cluster, replaced: u64) {
    let removal = cluster.wait_view(1, "the replaced node is removed", |view| {
        let left = view.nodes.iter().find(|node| node.id == replaced && node.state != "removed");
        left.map_or(Ok(()), |node| Err(format!("{node:?}")))
    });
    removal.await;
}

/// Checks the old data, retries the old writes, makes new ones, and compares the replicas.
async fn check_data(cluster: &Cluster, fixture: &Fixture) {
    assert_eq!(sum(cluster, &fixture.accounts).await, fixture.total, "a transaction is not whole");
    // Before the retries, since these would make a lost write again.
    compare(cluster, &fixture.reads).await;
    for write in &fixture.retries {
        apply(cluster, write).await;
    }
    compare(cluster, &fixture.reads).await;
    compare(cluster, &fixture.reads_after_retries).await;
    write_anew(cluster).await;
    wait_no_intents(cluster).await;
    cluster.wait_converged("profiles").await;
    digests::agree(cluster).await;
}

async fn sum(cluster: &Cluster, paths: &[String]) -> i64 {
    let url = cluster.url(2);
    let mut total = 0;
    for path in paths {
        total += wait_until(&format!("{path} can be read"), async || {
            let answer = cluster.api.get_path(&url, path).await;
            let text = answer.map_err(|no_response| format!("{no_response:?}"))?.text();
            text.parse::<i64>().map_err(|error| format!("{error}: {text}"))
        })
        .await;
    }
    total
}

/// Sends a write until it succeeds. It must not be refused for good.
async fn apply(cluster: &Cluster, write: &Write) {
    let url = format!("{}{}", cluster.url(2), write.path);
    let method: Method = write.method.parse().unwrap();
    wait_until(&format!("{write:?} is applied"), async || {
        let mut request = cluster.api.request(method.clone(), &url).body(write.body.clone());
        for (name, value) in &write.headers {
            request = request.header(name, value);
        }
        let answer = cluster.api.send(request).await;
        let answer = answer.map_err(|no_response| format!("{no_response:?}"))?;
        assert!(!(300..500).contains(&answer.status), "{write:?}: {}", answer.text());
        if answer.status < 300 { Ok(()) } else { Err(answer.text()) }
    })
    .await;
}

/// Writes to each namespace, and to all accounts in one transaction. Each of these writes may be repeated.
async fn write_anew(cluster: &Cluster) {
    let additions: Vec<Value> =
        (0..8).map(|number| json!({"patch": format!("account/{number}"), "add": 0})).collect();
    let writes = [
        ("POST", "default/txn", "application/json", json!({"then": additions})),
        ("PUT", "to-eventual/keys/new", "application/json", json!("new")),
        ("PATCH", "to-linearizable/keys/new", "application/kv-op+json", json!({"add": 1})),
        ("PATCH", "profiles/keys/new", "application/merge-patch+json", json!({"new": true})),
    ];
    for (method, path, media_type, body) in writes {
        let write = Write {
            method: method.to_owned(),
            path: format!("/v1/ns/{path}"),
            headers: BTreeMap::from([("content-type".to_owned(), media_type.to_owned())]),
            body: body.to_string(),
        };
        apply(cluster, &write).await;
    }
}

/// Waits until no transaction holds a lock at any node.
async fn wait_no_intents(cluster: &Cluster) {
    for url in cluster.all_urls() {
        wait_until(&format!("{url} has no intents"), async || {
            let answer = cluster.api.get_path(&url, "/metrics").await;
            let text = answer.map_err(|no_response| format!("{no_response:?}"))?.text();
            let intents = text.lines().find_map(|line| line.strip_prefix("tetrarch_txn_intents "));
            if intents == Some("0") { Ok(()) } else { Err(format!("intents: {intents:?}")) }
        })
        .await;
    }
}
