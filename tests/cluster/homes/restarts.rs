//! The nodes of one region start without all others, and serve its homes.

use reqwest::Method;
use serde_json::json;

use super::health::{run, wait_until_eu_can_be_lost};
use super::start_with;
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::wait_until;

/// Waits until a GET succeeds, and returns the body.
async fn wait_for_success(cluster: &Cluster, base: &str, path: &str) -> String {
    wait_until(&format!("{base}{path} responds with 200"), async || {
        let answer = cluster.api.get_path(base, path).await;
        let answer = answer.map_err(|error| format!("{error:?}"))?;
        if answer.status == 200 { Ok(answer.text()) } else { Err(answer.text()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: seven nodes start twice"]
async fn region_starts_alone_and_takes_part_when_the_others_are_back() {
    let zones = ["eu/a", "eu/b", "eu/c", "us/a", "us/b", "ap/a", "ap/b"];
    let shape = Shape { etcd_namespaces: vec!["patroni"], ..Shape::default() };
    let mut cluster = start_with(&zones, shape).await;
    run(&cluster, 1, "ns create orders --home eu").await;
    run(&cluster, 1, "ns create patroni --home eu --layout etcd").await;
    wait_until_eu_can_be_lost(&cluster).await;
    run(&cluster, 1, "kv put --ns orders k v").await;
    run(&cluster, 1, "kv put shared v").await;
    let stale = "/v1/ns/default/keys/shared?read=stale";
    for node in 1..=3 {
        wait_for_success(&cluster, &cluster.url(node), stale).await;
        wait_for_success(&cluster, &cluster.etcd_url(node, "patroni"), "/readyz").await;
    }

    cluster.terminate(1).await;
    cluster.terminate(2).await;
    cluster.terminate(3).await;
    (4..=7).for_each(|node| cluster.kill(node));
    (1..=3).for_each(|node| cluster.restart(node));
    for node in 1..=3 {
        let (url, etcd) = (cluster.url(node), cluster.etcd_url(node, "patroni"));
        wait_for_success(&cluster, &url, "/readyz?ns=orders").await;
        assert_eq!(wait_for_success(&cluster, &url, "/v1/ns/orders/keys/k").await, "v");
        run(&cluster, node, "kv put --ns orders alone v").await;
        assert_eq!(wait_for_success(&cluster, &url, stale).await, "v");
        assert_eq!(cluster.api.get_path(&url, "/readyz?ns=default").await.unwrap().status, 503);

        wait_for_success(&cluster, &etcd, "/readyz").await;
        let put = cluster.api.request(Method::POST, &format!("{etcd}/v3/kv/put"));
        let put = put.json(&json!({"key": "aw==", "value": "dg=="}));
        let answer = cluster.api.send(put).await.unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
    }

    (4..=7).for_each(|node| cluster.restart(node));
    cluster.wait_all_ready().await;
    assert_eq!(wait_for_success(&cluster, &cluster.url(4), "/v1/ns/orders/keys/alone").await, "v");
}
