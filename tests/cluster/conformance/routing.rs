//! Scenarios of the choice of a node.

use std::collections::BTreeSet;

use serde_json::json;
use tokio::net::TcpStream;

use super::driver::Driver;
use crate::programs::relay::Relays;
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

/// Each round has new keys, so that the client must compute their groups.
pub(super) async fn writes_go_to_leaders(cluster: &Cluster, driver: &Driver) {
    let relays = Relays::start(cluster).await;
    driver.connect(json!({"TETRARCH_ENDPOINTS": relays.address(1)})).await;
    let mut round = 0;
    wait_until("all writes of a round go to their leaders", async || {
        round += 1;
        let mut leaders = BTreeSet::new();
        for n in 0..10 {
            let key = if n < 5 { format!("routed-{round}-{n}") } else { format!("{{{n}}}{round}") };
            driver.call("put", json!({"key": key, "value": "x"})).await;
            let asked = relays.answered("PUT /").pop();
            let leader = driver.admin.route(driver.name, key.as_bytes()).await.unwrap().leader;
            if asked != leader {
                return Err(format!("{key} went to {asked:?}, and {leader:?} leads"));
            }
            leaders.insert(leader);
        }
        if leaders.len() > 1 { Ok(()) } else { Err("one node leads all keys".to_owned()) }
    })
    .await;
}

pub(super) async fn balancer_suffices(cluster: &Cluster, driver: &Driver) {
    let (relays, balancer) = Relays::behind_balancer(cluster).await;
    let url = balancer.url();
    let view = wait_until("the balancer works", async || cluster.api.cluster(&url).await).await;
    for node in view.nodes {
        assert_eq!(node.address, relays.address(node.id));
        assert!(TcpStream::connect(&node.address).await.is_err(), "{} is open", node.address);
    }
    relays.clear_log();
    driver.connect(json!({"TETRARCH_ENDPOINTS": url})).await;
    let (mut sum, mut with_routes) = (0_u64, 0);
    wait_until("the client has written with routes that lead nowhere", async || {
        sum += 1;
        with_routes += u64::from(!relays.answered("GET /v1/cluster ").is_empty());
        driver
            .expect("add", json!({"key": "balanced", "amount": "1"}), json!(sum.to_string()))
            .await;
        if with_routes >= 5 { Ok(()) } else { Err(format!("{with_routes} such writes")) }
    })
    .await;
}
