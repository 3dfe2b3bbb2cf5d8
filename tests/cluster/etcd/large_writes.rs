//! Large requests and deletions through etcd's API.

use tempfile::TempDir;
use tetrarch_model::limits::ETCD_REQUEST_BYTES_MAX;

use super::*;
use crate::support::command::tetrarch;

fn puts(keys: std::ops::Range<usize>) -> TxnRequest {
    TxnRequest {
        success: keys.map(|key| put(&format!("k{key:06}"), "").into()).collect(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn raised_limits_hold_for_watches_and_restores() {
    let url = "--etcd-advertise-url=one=https://kv.example:1";
    let flags = vec!["--etcd-max-request-bytes=3000KiB", "--etcd-max-txn-ops=200", url];
    let cluster = start(Shape { flags, ..Shape::one_node() }, &["--layout", "etcd"]).await;
    let (etcd, at) = (Etcd::at(&cluster, 1, "one").await, cluster.url(1));
    etcd.call(puts(0..200)).await;
    assert_eq!(etcd.refusal(puts(0..201)).await, "too many operations in txn request");
    let too_long = "v".repeat(ETCD_REQUEST_BYTES_MAX);
    assert_eq!(etcd.refusal(put("v", &too_long)).await, "request is too large");
    let (value, mut watch) = (&too_long[64..], etcd.watch("v", 0).await);
    etcd.put("u", &value[..200_000]).await;
    etcd.put("v", value).await;
    assert!(watch.versions(1).await[0].value == value);

    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let place = dir.path().display().to_string();
    run(&["backup", "create", "--endpoint", &at, &place]).await;
    run(&["backup", "restore", "--ns", "one=copy", "--endpoint", &at, &place]).await;
    assert!(Etcd::at(&cluster, 1, "copy").await.call(prefix("v")).await.kvs[0].value == value);
    let members = etcd.call(MemberListRequest::default()).await.members;
    assert_eq!(members[0].client_urls, ["https://kv.example:1"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: writes and deletes 200,000 keys"]
async fn a_recovery_completes_the_deletion_of_a_killed_node() {
    let shape = Shape { flags: vec!["--etcd-max-txn-ops=2000"], ..Shape::one_node() };
    let mut cluster = start(shape, &["--layout", "etcd"]).await;
    let (etcd, at) = (Etcd::at(&cluster, 1, "one").await, cluster.url(1));
    for first in (0..200_000).step_by(2000) {
        etcd.call(puts(first..first + 2000)).await;
    }
    let has_first = async || {
        tetrarch(&["kv", "get", "--ns", "one", "--endpoint", &at, "k000000"]).await.success
    };
    assert!(has_first().await);
    let RangeRequest { key, range_end, .. } = prefix("k");
    // The native API shows that the deletion has begun.
    let begun = async || if has_first().await { Err("it exists".to_owned()) } else { Ok(()) };
    tokio::select! {
        _ = etcd.call(DeleteRangeRequest { key, range_end, prev_kv: false }) => panic!("it has ended before the kill"),
        () = wait_until("the first key is removed", begun) => cluster.kill_all(),
    }
    let left = cluster.node(1).data_dir.clone();
    let new = left.with_extension("new");
    run(&[
        "recover",
        "--yes",
        "--from",
        left.to_str().unwrap(),
        "--data-dir",
        new.to_str().unwrap(),
    ])
    .await;
    cluster.continue_with(1, &new);
    let etcd = Etcd::at(&cluster, 1, "one").await;
    assert_eq!(etcd.call(RangeRequest { count_only: true, ..prefix("k") }).await.count, 0);
    etcd.put("k", "").await;
}
