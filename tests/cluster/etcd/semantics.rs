//! Keys, transactions, watches and leases behave as in etcd.

use serde_json::{Value, json};

use super::*;

async fn keys_and_their_past(etcd: &Etcd) {
    assert_eq!(etcd.revision("k").await, 1);
    assert_eq!(
        [etcd.put("k1", "a").await, etcd.put("k2", "b").await, etcd.put("k1", "c").await],
        [2, 3, 4]
    );
    let RangeRequest { key, range_end, .. } = prefix("k");
    let delete = DeleteRangeRequest { key, range_end, prev_kv: true };
    let page = etcd.call(RangeRequest { limit: 1, ..prefix("k") }).await;
    assert_eq!(
        (page.count, page.more, page.kvs[0].version, page.kvs[0].create_revision),
        (2, true, 2, 2)
    );
    assert_eq!(pairs(&etcd.call(delete.clone()).await.prev_kvs), ["k1=c", "k2=b"]);
    assert_eq!((etcd.call(delete).await.deleted, etcd.revision("k").await), (0, 5));
    let at = |revision| RangeRequest { revision, ..prefix("k") };
    assert_eq!(pairs(&etcd.call(at(3)).await.kvs), ["k1=a", "k2=b"]);
}

async fn watches_and_compaction(etcd: &Etcd) {
    let at = |revision| RangeRequest { revision, ..prefix("k") };
    let versions = etcd.watch("k", 3).await.versions(4).await;
    assert_eq!(versions.iter().map(|it| it.mod_revision).collect::<Vec<_>>(), [3, 4, 5, 5]);
    etcd.call(CompactionRequest { revision: 4, physical: true }).await;
    assert_eq!(pairs(&etcd.call(at(4)).await.kvs), ["k1=c", "k2=b"]);
    assert_eq!(etcd.refusal(at(3)).await, "mvcc: required revision has been compacted");
    assert_eq!(etcd.refusal(at(6)).await, "mvcc: required revision is a future revision");
    assert_eq!(etcd.watch("k", 3).await.next().await.compact_revision, 4);
    let first = etcd.watch("k", 4).await.next().await.events.remove(0);
    assert_eq!((first.kv.unwrap().mod_revision, first.prev_kv), (4, None));
}

async fn transactions(etcd: &Etcd) {
    let before = etcd.put("t1", "old").await;
    let unchanged = Compare {
        target: TARGET_MOD,
        key: bytes("t1"),
        mod_revision: before,
        ..Compare::default()
    };
    let inner = TxnRequest {
        compare: vec![unchanged],
        success: vec![put("t2", "inner").into()],
        failure: vec![],
    };
    let nested = RequestOp { request_txn: Some(inner), ..RequestOp::default() };
    // The nested comparison sees the state before the transaction, and the read sees the steps.
    let success = vec![put("t1", "new").into(), nested, prefix("t").into()];
    let done = etcd.call(TxnRequest { success, ..TxnRequest::default() }).await;
    assert_eq!(revision_of(done.header.as_ref()), before + 1);
    assert_eq!(
        pairs(&done.responses[2].response_range.as_ref().unwrap().kvs),
        ["t1=new", "t2=inner"]
    );
    let twice = TxnRequest { failure: vec![put("t", "").into(); 2], ..TxnRequest::default() };
    assert_eq!(etcd.refusal(twice).await, "duplicate key given in txn request");
    assert_eq!(etcd.refusal(put("", "")).await, "key is not provided");
    assert_eq!(etcd.refusal(put("t", &"x".repeat(1_600_000))).await, "request is too large");
    etcd.put("t", &"x".repeat(1_500_000)).await;
}

async fn leases(etcd: &Etcd) {
    let longest = LeaseGrantRequest { id: -7, ttl: 9_000_000_000 };
    assert_eq!(etcd.call(longest.clone()).await.id, -7);
    assert_eq!(etcd.refusal(longest).await, "lease already exists");
    let mut watch = etcd.watch("l", 0).await;
    for key in ["l1", "l2"] {
        etcd.call(PutRequest { lease: -7, ..put(key, "") }).await;
    }
    let life = etcd.call(LeaseTimeToLiveRequest { id: -7, keys: true }).await;
    assert!(life.ttl > 8_999_999_000 && life.keys == ["l1", "l2"], "{life:?}");
    etcd.call(LeaseRevokeRequest { id: -7 }).await;
    let versions = watch.versions(4).await;
    assert_eq!(
        [versions[2].mod_revision, versions[3].mod_revision],
        [versions[1].mod_revision + 1; 2]
    );
    assert_eq!(
        etcd.refusal(PutRequest { lease: -7, ..put("l", "") }).await,
        "requested lease not found"
    );
    assert_eq!(etcd.call(LeaseKeepAliveRequest { id: -7 }).await.ttl, 0);

    // The id can be used again, and a lease that nobody renews ends.
    etcd.call(LeaseGrantRequest { id: -7, ttl: 600 }).await;
    etcd.call(PutRequest { lease: -7, ..put("l3", "") }).await;
    assert_eq!(etcd.call(LeaseGrantRequest { id: 8, ttl: 1 }).await.ttl, 2);
    wait_until("the lease ends", async || {
        let ids: Vec<i64> =
            etcd.call(LeaseLeasesRequest {}).await.leases.iter().map(|it| it.id).collect();
        if ids == [-7] { Ok(()) } else { Err(format!("{ids:?}")) }
    })
    .await;
    watch
        .sender
        .send(&WatchRequest {
            progress_request: Some(WatchProgressRequest {}),
            ..Default::default()
        })
        .unwrap();
    let last = watch.versions(1).await[0].mod_revision;
    let progress = watch.next().await;
    assert_eq!((progress.watch_id, revision_of(progress.header.as_ref())), (-1, last));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_has_the_semantics_of_etcd() {
    let cluster = start(Shape::steady(), &["--layout", "etcd"]).await;
    keys_and_their_past(&Etcd::at(&cluster, 1, "one").await).await;
    watches_and_compaction(&Etcd::at(&cluster, 2, "one").await).await;
    transactions(&Etcd::at(&cluster, 2, "one").await).await;
    leases(&Etcd::at(&cluster, 3, "one").await).await;

    let (web, url) = (reqwest::Client::new(), cluster.etcd_url(1, "one"));
    let post = async |path: &str, body: Value| -> Value {
        let response =
            web.post(format!("{url}/v3/{path}")).body(body.to_string()).send().await.unwrap();
        serde_json::from_slice(&response.bytes().await.unwrap()).unwrap()
    };
    let found = post("kv/range", json!({"key": "dDE=", "keysOnly": true, "limit": "1"})).await;
    assert_eq!(
        found["kvs"],
        json!([{"key": "dDE=", "create_revision": "6", "mod_revision": "7", "version": "2"}])
    );
    let refused = post("auth/user/list", json!({})).await;
    assert!(
        refused["code"] == 12 && refused["message"].to_string().contains("tetrarch auth"),
        "{refused}"
    );

    let native = ["--ns", "one", "--endpoint", &cluster.url(2), "t1"];
    assert_eq!(run(&[&["kv", "get"], &native[..]].concat()).await.trim(), "new");
    let written =
        crate::support::command::tetrarch(&[&["kv", "put"], &native[..], &["x"]].concat()).await;
    assert!(!written.success && written.stderr.contains("etcd's API"), "{}", written.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn history_counts_for_the_quota_until_it_is_compacted() {
    let cluster = start(Shape::one_node(), &["--layout", "etcd", "--quota", "50000"]).await;
    let (etcd, value) = (Etcd::at(&cluster, 1, "one").await, "x".repeat(20_000));
    etcd.put("k", &value).await;
    let revision = etcd.put("k", &value).await;
    assert_eq!(etcd.refusal(put("k", &value)).await, "mvcc: database space exceeded");
    etcd.call(CompactionRequest { revision, physical: true }).await;
    etcd.put("k", &value).await;
}
