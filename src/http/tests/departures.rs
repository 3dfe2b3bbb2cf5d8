//! Tests of the routes with which a node leaves the cluster, or stays.

use std::time::Duration;

use super::TestApi;
use tetrarch_model::NodeId;

const CANCEL: &str = "/v1/cluster/cancel-removal";

async fn until_readyz(api: &TestApi, status: u16) {
    let wait = async {
        while api.request("GET", "/readyz", "").await.status != status {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn leaving_node_is_not_ready_until_its_removal_is_cancelled() {
    let api = TestApi::of_both();
    let namespace = r#"{"name":"notes","mode":"eventual","type":"lww"}"#;
    assert_eq!(api.request("POST", "/v1/namespaces", namespace).await.status, 201);
    assert_eq!(api.request("PATCH", "/v1/cluster/settings", r#"{"replicas":2}"#).await.status, 200);
    let put = async || api.request("PUT", "/v1/ns/notes/keys/k", "v").await.status;
    until_readyz(&api, 200).await;

    let order = r#"{"node":1,"drop_writes":true}"#;
    assert_eq!(api.request("POST", "/v1/cluster/remove", order).await.status, 200);
    let catalog = api.world.catalog.borrow().clone().unwrap();
    assert!(catalog.departures[&NodeId(1)].drops_writes);
    until_readyz(&api, 503).await;
    assert_eq!(put().await, 503);
    assert_eq!(api.request("GET", "/readyz?serves=linearizable", "").await.status, 200);

    assert_eq!(api.request("POST", CANCEL, r#"{"node":9}"#).await.status, 404);
    assert_eq!(api.request("POST", CANCEL, "{}").await.status, 400);
    assert_eq!(api.request("POST", CANCEL, r#"{"node":1}"#).await.status, 200);
    until_readyz(&api, 200).await;
    assert_eq!(put().await, 201);
}
