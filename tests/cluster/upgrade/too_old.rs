//! Nodes of release 0.5.0, from which there is no rolling upgrade, beside nodes of this one. The new nodes serve nothing
//! and say what to do, the old ones keep serving, and every node can go back until all are upgraded.

use std::path::Path;

use bytes::Bytes;
use tetrarch::placement::SERVING_FORMAT_MIN;

use super::{accepted, change, older_binary, refused, start, wait_upgrade};
use crate::support::cluster::Cluster;
use crate::support::command::tetrarch;
use crate::support::wait::wait_until;

/// The commit of release 0.5.0.
const TOO_OLD: &str = "44d17c26";

const ADVICE: &str = "start all nodes with the new release, or put the upgraded ones back";

/// Enough keys for every group to have one.
const KEYS: usize = 30;

/// Restarts a node with the binary under test, without waiting until it is ready.
async fn upgrade(cluster: &mut Cluster, node: u64) {
    cluster.terminate(node).await;
    cluster.node_mut(node).program = None;
    cluster.restart(node);
}

/// Waits until a node refuses a request with a reason that contains this.
async fn wait_for_refusal(cluster: &Cluster, node: u64, path: &str, part: &str) {
    wait_until(&format!("node {node} refuses {path}: {part}"), async || {
        let answer = cluster.api.get_path(&cluster.url(node), path).await;
        let answer = answer.map_err(|no_response| format!("{no_response:?}"))?;
        let is_refused = answer.status == 503 && answer.text().contains(part);
        if is_refused { Ok(()) } else { Err(answer.text()) }
    })
    .await;
}

async fn wait_for_log(cluster: &Cluster, node: u64, part: &str) {
    wait_until(&format!("node {node} logs: {part}"), async || {
        let has_it = cluster.node(node).count_in_log(part) > 0;
        if has_it { Ok(()) } else { Err(cluster.node(node).tail()) }
    })
    .await;
}

async fn write_keys(cluster: &Cluster, node: u64, value: &'static str) {
    for key in 0..KEYS {
        let key = format!("k{key}");
        cluster.api.put_surely(&cluster.url(node), key.as_bytes(), Bytes::from(value)).await;
    }
}

async fn assert_keys(cluster: &Cluster, node: u64, value: &str) {
    for key in 0..KEYS {
        let key = format!("k{key}");
        let read = wait_until("the key is read", async || {
            let answer = cluster.api.get(&cluster.url(node), key.as_bytes()).await;
            let answer = answer.map_err(|no_response| format!("{no_response:?}"))?;
            if answer.status == 503 { Err(answer.text()) } else { Ok(answer.text()) }
        });
        assert_eq!(read.await, value, "{key}");
    }
}

/// Restarts an old node so that it logs why its calls fail.
async fn log_failed_calls(cluster: &mut Cluster, node: u64, older: &Path) {
    let flags = vec!["--log-level".to_owned(), "info,openraft=warn".to_owned()];
    cluster.node_mut(node).set_flags(flags);
    change(cluster, node, Some(older)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.5.0"]
async fn rolling_upgrade_from_0_5_0_is_refused_and_can_be_undone() {
    let Some(older) = older_binary(TOO_OLD) else { return };
    let mut cluster = start(&older).await;
    wait_upgrade(&cluster, "the new cluster has its format", |upgrade| upgrade.is_none()).await;
    write_keys(&cluster, 1, "before").await;

    upgrade(&mut cluster, 1).await;
    wait_for_refusal(&cluster, 1, "/readyz", "nodes 2, 3 run release 0.5.0 or older").await;
    wait_for_refusal(&cluster, 1, "/v1/ns/default/keys/k0", ADVICE).await;
    wait_for_log(&cluster, 1, ADVICE).await;
    assert_eq!(cluster.api.get_path(&cluster.url(1), "/livez").await.unwrap().status, 200);
    refused(&cluster, &["finalize", "--without", "2,3"], ADVICE).await;
    log_failed_calls(&mut cluster, 2, &older).await;
    wait_for_log(&cluster, 2, "node 1 serves nothing until the upgrade").await;
    write_keys(&cluster, 2, "beside").await;
    let health = tetrarch(&["cluster", "health", "--endpoint", &cluster.url(2)]).await;
    assert!(!health.success && health.stdout.contains(ADVICE), "{health:?}");

    change(&mut cluster, 1, Some(&older)).await;
    assert_keys(&cluster, 1, "beside").await;

    for node in cluster.ids() {
        upgrade(&mut cluster, node).await;
    }
    cluster.wait_all_ready().await;
    assert_keys(&cluster, 1, "beside").await;
    let status = cluster.api.cluster_status(&cluster.url(1)).await.unwrap();
    assert_eq!(status.upgrade.map(|upgrade| upgrade.format), Some(SERVING_FORMAT_MIN));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.5.0"]
async fn node_of_0_5_0_that_was_left_out_asks_for_the_upgrade() {
    let Some(older) = older_binary(TOO_OLD) else { return };
    let mut cluster = start(&older).await;
    write_keys(&cluster, 1, "before").await;
    cluster.terminate(3).await;
    upgrade(&mut cluster, 1).await;
    upgrade(&mut cluster, 2).await;
    wait_for_refusal(&cluster, 1, "/readyz", "node 3 does not answer").await;
    accepted(&cluster, &["finalize", "--without", "3"]).await;
    assert_keys(&cluster, 1, "before").await;

    cluster.restart(3);
    assert!(!cluster.node_mut(3).wait_exit().await.success());
    wait_for_log(&cluster, 3, "start a newer release").await;
    cluster.node_mut(3).program = None;
    cluster.restart(3);
    cluster.wait_ready(3).await;
    assert_keys(&cluster, 3, "before").await;
}
