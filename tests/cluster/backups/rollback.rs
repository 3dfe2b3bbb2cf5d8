//! A deleted prefix comes back exactly, after a resharding and although a node is killed meanwhile.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use tetrarch::client::{At, BatchOp, Client, Item, RollbackRequest, ScanRequest};
use tetrarch::runtime::Env;

use crate::keys::transactions::{client, run};
use crate::membership::resharding::reshard;
use crate::support::cluster::{Cluster, Shape};

const NAME: &str = "undo";

fn put(number: u64) -> BatchOp {
    let mut line = json!({"put": format!("p/{number}"), "value": format!("value {number}")});
    line["content_type"] = json!(format!("text/x-{}", number % 3));
    if number.is_multiple_of(10) {
        line["ttl"] = json!("10h");
    }
    serde_json::from_value(line).unwrap()
}

/// Returns each key with its value, its content type, and whether it expires.
async fn contents(client: &Client) -> Vec<(Bytes, Option<Bytes>, Option<String>, bool)> {
    let rows = client.scan(NAME, ScanRequest::default()).map_ok(|item| {
        let Item::Row(row) = item else { panic!("{item:?} is no row") };
        (row.key, row.value, row.content_type, row.lease.is_some())
    });
    rows.try_collect().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: restores `TETRARCH_ROLLBACK_KEYS` keys, at least 2,000"]
async fn deleted_prefix_comes_back_exactly() {
    let keys = tetrarch_testkit::number("TETRARCH_ROLLBACK_KEYS", 100_000);
    let mut cluster = Cluster::start(&Shape::default()).await;
    run(&["ns", "create", NAME, "--history", "1h", "--endpoint", &cluster.url(1)]).await;
    let (first, others) = (client(cluster.urls(&[1])), client(cluster.urls(&[2, 3])));
    let mut written = others.batch(NAME, stream::iter((0..keys).map(put))).boxed();
    while let Some(result) = written.next().await {
        assert!(result.unwrap().status < 300);
    }
    let at = At::Time(UNIX_EPOCH + Duration::from_millis(Env::system().clock.wall_ms()));
    let before = contents(&others).await;
    assert_eq!(before.len() as u64, keys);
    others.delete_prefix(NAME, b"p/").await.unwrap();
    reshard(&cluster, 5).await;
    assert!(contents(&others).await.is_empty());

    let request = RollbackRequest::prefix(b"p/", at);
    let mut steps = first.rollback(NAME, request.clone()).boxed();
    let step = steps.next().await.unwrap().unwrap();
    // The node dies in the second step, or just after it. The other nodes repeat that step.
    drop(tokio::time::timeout(Duration::from_millis(20), steps.next()).await);
    cluster.kill(1);
    let mut changes = step.changes;
    let mut steps = others.rollback(NAME, request.resume(step.next.unwrap())).boxed();
    while let Some(step) = steps.next().await {
        changes.extend(step.unwrap().changes);
    }
    assert_eq!(changes.iter().find(|change| change.status != "done"), None);
    assert_eq!(changes.len(), before.len());
    assert!(contents(&others).await == before, "the keys differ");
}
