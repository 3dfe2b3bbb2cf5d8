//! Scenarios of leases, locks and elections.

use std::time::Duration;

use serde_json::{Value, json};
use tetrarch::client::LockOptions;

use super::driver::{Driver, refused};
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

/// The TTL of a lease that must survive a fault.
pub(super) const LONG_TTL_MS: u64 = 30_000;

/// The TTL of a lease whose end a scenario waits for. A busy machine still renews it in time.
pub(super) const SHORT_TTL_MS: u64 = 10_000;

/// Returns the request that tries once to acquire a lock, as the handle `lock`.
pub(super) fn try_lock(name: &str, ttl_ms: u64) -> Value {
    json!({"as": "lock", "name": name, "ttl_ms": ttl_ms, "owner": "driver", "wait_ms": 0})
}

pub(super) async fn expect_loss(driver: &Driver, handle: &str) {
    driver.call("wait_lost", json!({"on": handle})).await;
    driver.expect("alive", json!({"on": handle}), json!(false)).await;
}

pub(super) async fn keys_end_with_their_lease(_: &Cluster, driver: &Driver) {
    let lease = driver.call("lease", json!({"as": "lease", "ttl_ms": LONG_TTL_MS})).await;
    let put = json!({"key": "leased", "value": "x", "lease": lease["id"]});
    driver.call("put", put).await;
    assert_eq!(driver.stored("leased").await, "x");
    driver.close("lease").await;
    wait_deleted(driver, "leased").await;
}

pub(super) async fn lease_outlives_its_ttl(_: &Cluster, driver: &Driver) {
    let lease = driver.call("lease", json!({"as": "lease", "ttl_ms": SHORT_TTL_MS})).await;
    driver.call("put", json!({"key": "renewed", "value": "x", "lease": lease["id"]})).await;
    driver.call("put", json!({"key": "expiring", "value": "x", "ttl_ms": SHORT_TTL_MS})).await;
    wait_deleted(driver, "expiring").await;
    // A lease without renewals may outlast that key by a moment, but has no time left.
    let id = lease["id"].as_str().unwrap();
    wait_until("the cluster shows a recent renewal", async || {
        let view = driver.admin.lease(id).await.expect("the client keeps its lease alive");
        let is_renewed = view.expires_in_ms.is_some_and(|left| left > SHORT_TTL_MS / 2);
        if is_renewed { Ok(()) } else { Err(format!("{view:?}")) }
    })
    .await;
    driver.expect("alive", json!({"on": "lease"}), json!(true)).await;
    assert_eq!(driver.stored("renewed").await, "x");
}

async fn wait_deleted(driver: &Driver, key: &str) {
    wait_until(&format!("{key} is deleted"), async || match driver.stored(key).await {
        Value::Null => Ok(()),
        value => Err(value.to_string()),
    })
    .await;
}

pub(super) async fn waiter_gets_a_higher_token(_: &Cluster, driver: &Driver) {
    let options = LockOptions { ttl: Duration::from_millis(LONG_TTL_MS), ..LockOptions::default() };
    let first = Box::pin(driver.admin.lock(driver.name, "queue", &options)).await.unwrap();
    let first_token = first.token();
    driver.expect_error("lock", try_lock("queue", LONG_TTL_MS), refused("lock_held")).await;
    let release = Box::pin(async {
        wait_until("the driver waits for the lock", async || {
            let state = driver.admin.lock_state(driver.name, "queue").await.unwrap();
            if state.waiting == 1 { Ok(()) } else { Err(format!("{state:?}")) }
        })
        .await;
        first.release().await.unwrap();
    });
    let campaign = json!({"as": "lock", "name": "queue", "ttl_ms": LONG_TTL_MS, "owner": "next"});
    let (mut held, ()) = tokio::join!(driver.call("lock", campaign), release);
    assert!(held["token"].as_u64().unwrap() > first_token, "{held} after {first_token}");
    held["owner"] = json!("next");
    driver.expect("holder", json!({"name": "queue"}), held).await;
    driver.close("lock").await;
    driver.expect("holder", json!({"name": "queue"}), Value::Null).await;
}

pub(super) async fn revoked_lock_is_lost_and_fenced(_: &Cluster, driver: &Driver) {
    let held = driver.call("lock", try_lock("fence", SHORT_TTL_MS)).await;
    let transfer = json!({"from": "fenced/a", "to": "fenced/b", "amount": "1", "lock": "lock"});
    let add = json!({"op": "add", "key": "fenced/b", "amount": "1"});
    let txn = json!({"when": [{"lock": "lock"}], "then": [add], "otherwise": []});
    driver.call("transfer", transfer.clone()).await;
    driver.expect("txn", txn.clone(), json!({"succeeded": true})).await;

    driver.admin.revoke_lease(held["lease"].as_str().unwrap()).await.unwrap();
    driver.expect("holder", json!({"name": "fence"}), Value::Null).await;
    driver.expect("txn", txn, json!({"succeeded": false})).await;
    driver.expect_error("transfer", transfer, refused("lease_lost")).await;
    expect_loss(driver, "lock").await;
    assert_eq!(driver.stored("fenced/b").await, "2");
}
