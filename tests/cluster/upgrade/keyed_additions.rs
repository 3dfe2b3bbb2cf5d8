//! Additions with idempotency keys, sent at each step of an upgrade and repeated at each later one.

use reqwest::Method;

use crate::support::api::{Answer, Api};
use crate::support::cluster::Cluster;

const COUNTER: &[u8] = b"keyed-additions";

/// The additions of 1 that were sent so far.
#[derive(Debug, Default)]
pub(super) struct KeyedAdditions {
    sent: u64,
}

impl KeyedAdditions {
    /// Sends a new addition at each node, then repeats all earlier ones at each node: each of them
    /// must get its first response.
    pub(super) async fn add_and_repeat(&mut self, cluster: &Cluster) {
        for url in cluster.all_urls() {
            self.sent += 1;
            assert_eq!(add(cluster, &url, self.sent).await.text(), self.sent.to_string());
        }
        for url in cluster.all_urls() {
            for number in 1..=self.sent {
                let answer = add(cluster, &url, number).await;
                assert_eq!(answer.text(), number.to_string(), "at {url}");
                assert_eq!(answer.header("kv-replayed"), Some("?1"), "{number} at {url}");
            }
        }
    }
}

async fn add(cluster: &Cluster, url: &str, number: u64) -> Answer {
    let request = cluster
        .api
        .request(Method::PATCH, &Api::key_url(url, COUNTER))
        .header("content-type", "application/kv-op+json")
        .body(r#"{"add":1}"#);
    cluster.api.send_with_key(request, &format!("addition-{number}")).await
}
