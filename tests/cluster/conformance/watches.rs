//! Scenarios of watches and mirrors.

use std::collections::BTreeMap;

use serde_json::json;
use tetrarch::client::{ReadMode, Txn, ops};

use super::driver::Driver;
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

pub(super) async fn watch_starts_at_once_and_resumes(_: &Cluster, driver: &Driver) {
    let next = |watch: &str, count: u64| json!({"on": watch, "count": count});
    driver.call("put", json!({"key": "watch/old", "value": "0"})).await;
    // A watch from now may include a change that its node has not applied yet.
    wait_until("the replica has the old key", async || {
        let found = driver.admin.get(driver.name, b"watch/old", ReadMode::Stale).await;
        found.unwrap().map(drop).ok_or_else(String::new)
    })
    .await;
    driver.call("watch", json!({"as": "new", "prefix": "watch/"})).await;
    driver.call("put", json!({"key": "watch/new", "value": "1"})).await;
    driver.call("delete", json!({"key": "watch/new"})).await;
    let put = json!({"type": "put", "key": "watch/new", "value": "1"});
    let delete = json!({"type": "delete", "key": "watch/new", "value": null});
    let events = driver.expect("next", next("new", 2), json!([put, delete])).await;

    let since = &events[0]["cursor"];
    driver.call("watch", json!({"as": "resumed", "prefix": "watch/", "since": since})).await;
    driver.expect("next", next("resumed", 1), json!([delete])).await;

    driver.call("watch", json!({"as": "all", "prefix": "watch/", "initial": true})).await;
    driver.expect("next", next("all", 2), json!([{"key": "watch/old"}, {"type": "synced"}])).await;
    driver.call("put", json!({"key": "watch/short", "value": "2", "ttl_ms": 1000})).await;
    driver.expect("next", next("all", 2), json!([{"type": "put"}, {"type": "expire"}])).await;
}

/// Each transaction moves an amount to a new key, so that most of them span groups.
pub(super) async fn mirror_shows_whole_transactions(_: &Cluster, driver: &Driver) {
    const MOVES: i64 = 12;
    driver.call("transfer", json!({"from": "mirror/debt", "to": "mirror/1", "amount": "1"})).await;
    driver.call("mirror", json!({"as": "mirror", "prefix": "mirror/"})).await;
    expect_balanced_until(driver, "mirror/debt", -1).await;
    let write = Box::pin(async {
        for n in 2..=MOVES {
            let txn = Txn::new()
                .then(ops::add(b"mirror/debt", -1))
                .then(ops::delete(format!("mirror/{}", n - 1).as_bytes()))
                .then(ops::add(format!("mirror/{n}").as_bytes(), n));
            driver.admin.txn(driver.name, &txn).await.unwrap();
        }
    });
    tokio::join!(expect_balanced_until(driver, "mirror/debt", -MOVES), write);
}

pub(super) async fn stale_start_becomes_current(_: &Cluster, driver: &Driver) {
    driver.call("put", json!({"key": "stale/old", "value": "0"})).await;
    driver.call("mirror", json!({"as": "stale", "prefix": "stale/", "read": "stale"})).await;
    driver.expect("wait_current", json!({"on": "stale"}), json!(true)).await;
    driver.expect("status", json!({"on": "stale"}), json!({"is_stale": false})).await;
    let watch = json!({"as": "stale watch", "prefix": "stale/", "initial": true, "read": "stale"});
    driver.call("watch", watch).await;
    driver.call("put", json!({"key": "stale/new", "value": "1"})).await;
    let events = json!([{"key": "stale/old"}, {"type": "synced"}, {"key": "stale/new"}]);
    driver.expect("next", json!({"on": "stale watch", "count": 3}), events).await;
    let request = json!({"on": "stale", "key": "stale/new", "value": "1"});
    let snapshots = driver.call("snapshots", request).await;
    let both = json!({"stale/old": "0", "stale/new": "1"});
    assert_eq!(snapshots.as_array().unwrap().last(), Some(&both));
}

/// Follows the handle `mirror` until a key has a value. Each snapshot must add up to zero.
pub(super) async fn expect_balanced_until(driver: &Driver, key: &str, value: i64) {
    let request = json!({"on": "mirror", "key": key, "value": value.to_string()});
    let snapshots: Vec<BTreeMap<String, String>> =
        serde_json::from_value(driver.call("snapshots", request).await).unwrap();
    assert_eq!(snapshots.last().unwrap()[key], value.to_string());
    for snapshot in snapshots {
        let sum: i64 = snapshot.values().map(|value| value.parse::<i64>().unwrap()).sum();
        assert_eq!(sum, 0, "a part of a transaction is missing: {snapshot:?}");
    }
}
