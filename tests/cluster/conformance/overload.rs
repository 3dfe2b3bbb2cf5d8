//! The scenario of the retry budget.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use tetrarch::client::limits::CLIENT_RETRY_BUDGET;

use super::driver::{Driver, refused};
use super::leases::{LONG_TTL_MS, try_lock};
use crate::commands::throttle::refusing_proxy;
use crate::support::cluster::Cluster;

pub(super) async fn budget_spares_failover_and_locks(cluster: &Cluster, driver: &Driver) {
    let refusals = Arc::new(Mutex::new(Vec::new()));
    let next = Arc::clone(&refusals);
    let (proxy, _task) = refusing_proxy(cluster.url(1), move |path, _| {
        (path.starts_with("/v1/ns/") || path.starts_with("/v1/leases"))
            .then(|| next.lock().pop())?
    })
    .await;
    driver.connect(json!({"TETRARCH_ENDPOINTS": proxy, "TETRARCH_ENDPOINTS_ONLY": "1"})).await;
    // A missing key adds nothing to the budget.
    for _ in 0..CLIENT_RETRY_BUDGET {
        *refusals.lock() = vec!["overloaded"];
        driver.call("get", json!({"key": "budget"})).await;
    }
    let put = json!({"key": "budget", "value": "v"});
    *refusals.lock() = vec!["overloaded"];
    driver.expect_error("put", put.clone(), refused("overloaded")).await;
    *refusals.lock() = vec!["unavailable"; 3];
    driver.call("put", put).await;

    driver.call("lock", try_lock("budget", LONG_TTL_MS)).await;
    *refusals.lock() = vec!["overloaded"; 3];
    driver.close("lock").await;
    assert!(refusals.lock().is_empty());
    assert_eq!(driver.admin.lock_state(driver.name, "budget").await.unwrap().holder, None);
}
