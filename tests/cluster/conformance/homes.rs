//! Scenarios of a namespace with a home.

use serde_json::json;

use super::driver::Driver;
use super::leases::{LONG_TTL_MS, try_lock};
use crate::programs::relay::Relays;
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

/// The node in another region.
const FAR_NODE: u64 = 4;

pub(super) async fn calls_go_to_the_home(cluster: &Cluster, driver: &Driver) {
    let relays = connect_far_away(cluster, driver).await;
    wait_until("all calls of a round go to the right region", async || {
        relays.clear_log();
        driver.call("put", json!({"key": "routed", "value": "x"})).await;
        driver.expect("count", json!({"prefix": "routed"}), json!(1)).await;
        driver.call("lock", try_lock("routed", LONG_TTL_MS)).await;
        driver.close("lock").await;
        let asked = [relays.answered(" /v1/ns/"), relays.answered(" /v1/leases")].concat();
        assert!(asked.len() >= 5, "the relays have seen only {asked:?}");
        let is_right = !asked.contains(&FAR_NODE);
        if is_right { Ok(()) } else { Err(format!("they went to {asked:?}")) }
    })
    .await;
}

/// The endpoint's region may have a copy.
pub(super) async fn weak_reads_stay_at_the_endpoint(cluster: &Cluster, driver: &Driver) {
    let relays = connect_far_away(cluster, driver).await;
    wait_until("the client has its routes", async || {
        driver.call("put", json!({"key": "weak", "value": "x"})).await;
        let is_at_home = relays.answered("PUT /").pop() != Some(FAR_NODE);
        if is_at_home { Ok(()) } else { Err(String::new()) }
    })
    .await;
    wait_until("a stale read finds the key", async || {
        let entry = driver.call("get", json!({"key": "weak", "read": "stale"})).await;
        if entry["value"] == "x" { Ok(()) } else { Err(entry.to_string()) }
    })
    .await;
    assert_eq!(relays.answered("read=stale").pop(), Some(FAR_NODE));
}

async fn connect_far_away(cluster: &Cluster, driver: &Driver) -> Relays {
    let relays = Relays::start(cluster).await;
    driver.connect(json!({"TETRARCH_ENDPOINTS": relays.address(FAR_NODE)})).await;
    relays
}
