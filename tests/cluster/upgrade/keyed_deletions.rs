//! The deletion of an eventual prefix with an idempotency key reaches nodes of both releases, and so does the record
//! that lets its retry spare a newer key.

use reqwest::Method;

use crate::support::api::Answer;
use crate::support::cluster::Cluster;

/// The eventual namespace of [`super::clients::Clients`], whose writers use other keys.
const KEYS: &str = "/v1/ns/notes/keys";

/// Lets each upgraded node delete a prefix, and repeat that after a new key was written. `step` makes the names unique.
pub(super) async fn delete_and_repeat(cluster: &Cluster, step: &str) {
    // Release 0.6.0 deletes again at a retry.
    let upgraded = cluster.ids().into_iter().filter(|node| cluster.node(*node).program.is_none());
    for node in upgraded {
        let prefix = format!("deleted-{}-{node}-", step.replace(' ', "-"));
        put(cluster, node, &format!("{prefix}old")).await;
        let first = delete_prefix(cluster, node, &prefix).await;
        // Operations arrive in order, so a node that has this key has the deletion too.
        put(cluster, node, &format!("{prefix}new")).await;
        let retry = delete_prefix(cluster, node, &prefix).await;
        assert_eq!(retry.text(), first.text(), "{prefix}");
        put(cluster, node, &format!("{prefix}last")).await;
        for url in cluster.all_urls() {
            let old = cluster.api.get_path(&url, &format!("{KEYS}/{prefix}old")).await.unwrap();
            assert!(old.is_missing_key(), "{prefix}old at {url}: {}", old.text());
            let new = cluster.api.get_path(&url, &format!("{KEYS}/{prefix}new")).await.unwrap();
            assert_eq!(new.status, 200, "{prefix}new at {url}: {}", new.text());
        }
    }
}

/// Writes a key to all three nodes.
async fn put(cluster: &Cluster, node: u64, key: &str) {
    let url = format!("{}{KEYS}/{key}?ack=3", cluster.url(node));
    let answer = cluster.api.send_surely(cluster.api.request(Method::PUT, &url).body("x")).await;
    assert!(answer.problem().is_none(), "{}", answer.text());
}

async fn delete_prefix(cluster: &Cluster, node: u64, prefix: &str) -> Answer {
    let url = format!("{}{KEYS}?prefix={prefix}", cluster.url(node));
    let request = cluster.api.request(Method::DELETE, &url).header("kv-confirm", "prefix");
    let answer = cluster.api.send_with_key(request, prefix).await;
    assert!(answer.problem().is_none(), "{}", answer.text());
    answer
}
