//! A cluster of a release before 0.6.0 serves nothing until all its nodes run the new release, or are left out.

use bytes::Bytes;

use super::archive::Unpacked;
use super::responses::{Recorded, compare};
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

/// A key that every archive has.
const KEY: &[u8] = b"counter";

/// Starts all nodes but node 3, and checks that they say what they wait for, and serve nothing.
async fn start_without_node_3(fixture: &Unpacked) -> Cluster {
    let cluster = Cluster::launch(&fixture.old_cluster(3), &[1, 2]);
    for url in cluster.urls(&[1, 2]) {
        let readiness = wait_until(&format!("{url} waits for node 3 alone"), async || {
            let answer = cluster.api.get_path(&url, "/readyz").await;
            let answer = answer.map_err(|no_response| format!("{no_response:?}"))?;
            assert_eq!(answer.status, 503, "{}", answer.text());
            let text = answer.text();
            if text.contains("node 3 does not answer") { Ok(text) } else { Err(text) }
        })
        .await;
        assert!(readiness.contains("tetrarch cluster finalize --without 3"), "{readiness}");

        let read = cluster.api.get(&url, KEY).await.unwrap();
        let stale_read = cluster.api.get_stale(&url, KEY).await.unwrap();
        let write = cluster.api.put(&url, KEY, Bytes::from_static(b"refused")).await.unwrap();
        for refusal in [read, stale_read, write] {
            assert_eq!(refusal.status, 503, "{}", refusal.text());
            assert!(refusal.text().contains("serves nothing until"), "{}", refusal.text());
        }
    }
    cluster
}

/// Checks that all nodes become ready, and that [`KEY`] has its old value and takes a new one.
async fn check_service(fixture: &Unpacked, cluster: &mut Cluster) {
    cluster.wait_all_ready().await;
    let mut recorded: Vec<Recorded> = fixture.expectations();
    recorded.retain(|response| response.path == "/v1/ns/default/keys/counter");
    assert_eq!(recorded.len(), 1);
    compare(cluster, &recorded).await;
    for url in cluster.all_urls() {
        let written = cluster.api.put_surely(&url, KEY, Bytes::from_static(b"served")).await;
        assert_eq!(written.status, 204, "{}", written.text());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_cluster_serves_once_its_last_node_has_started() {
    let fixture = Unpacked::new("tests/released", "0.3.0").await;
    let mut cluster = start_without_node_3(&fixture).await;
    cluster.restart(3);
    check_service(&fixture, &mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_cluster_serves_once_its_dead_node_is_left_out() {
    let fixture = Unpacked::new("tests/released", "0.1.0").await;
    let mut cluster = start_without_node_3(&fixture).await;
    cluster.forget(3);
    // Group 0 may still have to elect its leader.
    fixture.run(&cluster, &["cluster", "finalize", "--without=3", "--timeout=60s"]).await;
    check_service(&fixture, &mut cluster).await;
}
