//! Watches and leases on real nodes: new permissions, their limit, large revisions, and the native list.

use serde_json::Value;

use super::*;
use crate::support::command::tetrarch_with;

impl Watch {
    /// Adds the watch of a key to the stream, and returns the response.
    async fn add(&mut self, key: &str) -> WatchResponse {
        self.sender
            .send(&WatchCreateRequest { key: bytes(key), ..Default::default() }.into())
            .unwrap();
        self.next().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_permission_reaches_an_open_stream_and_its_loss_ends_that() {
    let cluster = start(Shape::one_node(), &["--layout", "etcd"]).await;
    let (mut etcd, at) = (Etcd::at(&cluster, 1, "one").await, cluster.url(1));
    let role = ["auth", "set-role", "--endpoint", &at, "clerk", "--rule", "one/a/:all"];
    run(&role).await;
    run(&["auth", "set-user", "--role", "clerk", "--endpoint", &at, "ann"]).await;
    run(&["auth", "set-user", "--role", "admin", "--endpoint", &at, "root"]).await;
    let token = run(&["auth", "create-token", "--endpoint", &at, "ann"]).await;
    let root = run(&["auth", "create-token", "--endpoint", &at, "root"]).await;
    let root = [("TETRARCH_TOKEN", root.trim().to_owned())];
    run(&["auth", "require", "--endpoint", &at]).await;
    etcd.0.authenticate("ann", token.trim()).await.unwrap();

    let mut watch = etcd.watch("a/", 0).await;
    assert!(watch.add("b/1").await.cancel_reason.contains("permission denied"));
    assert!(tetrarch_with(&root, &[&role[..], &["--rule", "one/b/:all"]].concat()).await.success);
    assert!(!watch.add("b/1").await.canceled);
    etcd.put("b/1", "v").await;
    assert_eq!(pairs(&watch.versions(1).await), ["b/1=v"]);
    assert!(tetrarch_with(&root, &role).await.success);
    let end = tokio::time::timeout(RESPONSE_MAX, watch.receiver.next()).await.unwrap();
    assert_eq!(end.unwrap_err().code, tetrarch_etcd_client::Code::UNAVAILABLE);
}

#[tokio::test(flavor = "multi_thread")]
async fn max_watches_refuses_one_watch_until_a_stream_ends() {
    let cluster = start(
        Shape { flags: vec!["--max-watches", "2"], ..Shape::one_node() },
        &["--layout", "etcd"],
    )
    .await;
    let limits = cluster.api.get_path(&cluster.url(1), "/v1/limits").await.unwrap().text();
    assert_eq!(serde_json::from_str::<Value>(&limits).unwrap()["limits"]["watches"]["value"], 2);
    let etcd = Etcd::at(&cluster, 1, "one").await;
    let (mut watch, other) = (etcd.watch("a", 0).await, etcd.watch("b", 0).await);
    assert!(!other.first.canceled);
    assert!(watch.add("c").await.cancel_reason.contains("--max-watches"));
    etcd.put("a", "v").await;
    assert_eq!(pairs(&watch.versions(1).await), ["a=v"]);
    drop(other);
    wait_until("the place is free", async || {
        let response = etcd.watch("c", 0).await.first;
        (!response.canceled).then_some(()).ok_or(response.cancel_reason)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_is_listed_by_its_id_and_ends_in_one_message_or_in_fragments() {
    let cluster = start(Shape::one_node(), &["--layout", "etcd"]).await;
    let (etcd, value) = (Etcd::at(&cluster, 1, "one").await, "x".repeat(700_000));
    etcd.call(LeaseGrantRequest { id: 0xabc, ttl: 600 }).await;
    for key in ["k1", "k2", "k3"] {
        etcd.call(PutRequest { lease: 0xabc, ..put(key, &value) }).await;
    }
    let list = run(&["lease", "list", "--endpoint", &cluster.url(1)]).await;
    assert!(list.contains(" 3  -  (etcd lease 0000000000000abc in one)"), "{list}");

    let mut watch = etcd.watch("k", 0).await;
    let start_revision =
        revision_of(etcd.call(LeaseRevokeRequest { id: 0xabc }).await.header.as_ref());
    let whole = watch.next().await;
    assert_eq!((whole.events.len(), whole.fragment), (3, false));
    let RangeRequest { key, range_end, .. } = prefix("k");
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision,
        prev_kv: true,
        fragment: true,
        ..Default::default()
    };
    watch.sender.send(&create.into()).unwrap();
    assert!(watch.next().await.created);
    let (first, last) = (watch.next().await, watch.next().await);
    assert_eq!((first.events.len(), first.fragment, last.fragment), (2, true, false));
    assert!([first.events, last.events].concat() == whole.events);
}
