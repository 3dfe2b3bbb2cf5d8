//! Long results arrive whole over gRPC and the gateway, within a small memory budget.

use super::*;
use crate::membership::resharding::reshard;

#[tokio::test(flavor = "multi_thread")]
async fn long_results_are_of_one_revision_across_a_resharding() {
    let flags = vec!["--memory-budget-mib", "16"];
    let cluster =
        start(Shape { flags, groups: Some(1), ..Shape::one_node() }, &["--layout", "etcd"]).await;
    let etcd = Etcd::at(&cluster, 1, "one").await;
    let mut written = Vec::new();
    for letter in 'a'..='l' {
        let (key, value) = (format!("k{letter}"), letter.to_string().repeat(1_000_000));
        etcd.put(&key, &value).await;
        written.push(format!("{key}={value}"));
    }
    let whole = etcd.call(prefix("k")).await;
    assert!(pairs(&whole.kvs) == written);

    let steps = [prefix("none"), RangeRequest { sort_order: 2, ..prefix("k") }];
    let success =
        steps.map(|range| RequestOp { request_range: Some(range), ..Default::default() }).to_vec();
    let mut responses = etcd.call(TxnRequest { success, ..Default::default() }).await.responses;
    assert!(responses.remove(1).response_range.unwrap().kvs.iter().rev().eq(&whole.kvs));

    let unread = reqwest::Client::new().post(format!("{}/v3/kv/range", cluster.etcd_url(1, "one")));
    let unread = unread.body(serde_json::to_vec(&prefix("k")).unwrap()).send().await.unwrap();
    etcd.put("kl", "later").await;
    reshard(&cluster, 2).await;
    assert!(
        serde_json::from_slice::<RangeResponse>(&unread.bytes().await.unwrap()).unwrap() == whole
    );
}
