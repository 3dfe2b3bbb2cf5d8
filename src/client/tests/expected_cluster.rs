//! A client that is bound to a cluster sends its token to no other one, and takes no response of one.

use super::{Script, Step, options, serve};
use crate::{Client, ClientError, ClientOptions, Env, ExpectedCluster};
use tetrarch_wire::{ClusterView, KV_CLUSTER};

fn belong_to(script: &Script, cluster: &str) {
    *script.view.lock() =
        Some(ClusterView { cluster: Some(cluster.to_owned()), ..ClusterView::default() });
}

fn bound(url: &str, expected: ExpectedCluster, pinned: bool) -> Client {
    let options = ClientOptions { pinned, ..options(&[url], super::TIMEOUT) };
    Client::new(options, &Env::tokio()).unwrap().with_token("secret").unwrap().expecting(expected)
}

#[tokio::test]
async fn node_that_is_replaced_by_another_cluster_gets_no_token() {
    let (url, script) = serve(vec![Step::WithHeader(200, (KV_CLUSTER, "a"), "ours")]).await;
    let address = url.trim_start_matches("http://");
    let client = bound(&super::free_address().await, ExpectedCluster::new("a"), false);
    belong_to(&script, "b");
    assert!(client.at_node(1, address).await.is_none());
    belong_to(&script, "a");
    let node = client.at_node(1, address).await.unwrap();
    assert_eq!(node.metrics(&url).await.unwrap(), "ours");
    belong_to(&script, "b");
    let error = node.metrics(&url).await.unwrap_err();
    assert!(error.to_string().contains("belongs to the cluster b, not to a"), "{error}");
    assert_eq!(*script.with_token.lock(), 1);
}

#[tokio::test]
async fn pinned_client_uses_no_advertised_address() {
    let (url, script) = serve(Vec::new()).await;
    belong_to(&script, "a");
    let client = bound(&super::free_address().await, ExpectedCluster::new("a"), true);
    assert!(client.at_node(1, url.trim_start_matches("http://")).await.is_none());
}

#[tokio::test]
async fn response_that_names_no_cluster_is_refused() {
    let (url, script) = serve(vec![Step::Answer(200, "theirs")]).await;
    belong_to(&script, "a");
    let refused = bound(&url, ExpectedCluster::new("a"), true).metrics(&url).await;
    std::assert_matches!(refused, Err(ClientError::NoAnswer { .. }));
}
