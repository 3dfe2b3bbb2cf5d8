//! Scenarios in which a home is cut off or moves, under a watch, a lease and a lock, with TLS and tokens.

use std::cell::Cell;

use serde_json::json;
use tetrarch::client::{Client, ClientFiles};
use tetrarch::wire::{GroupView, HomeDetails, HomeSettings, LabOrder, TokenRequest};

use super::driver::{Driver, SHORT_TIMEOUT_MS, each};
use super::leases::{LONG_TTL_MS, try_lock};
use crate::security::tls;
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

/// The zones of the nodes. The homes are in the first.
pub(super) const ZONES: [&str; 7] = ["eu", "eu", "eu", "us", "us", "us", "ap"];
pub(super) const EU: [u64; 3] = [1, 2, 3];
const OTHERS: [u64; 4] = [4, 5, 6, 7];

pub(super) async fn home_serves_while_cut_off(cluster: &mut Cluster, drivers: &[Driver]) {
    let request = TokenRequest { user: "admin".to_owned(), ..TokenRequest::default() };
    let token = drivers[0].admin.create_token(&request).await.unwrap().token;
    wait_for_majorities_elsewhere(drivers).await;
    let loads = Vec::from_iter(drivers.iter().map(|driver| Load::new(driver, "cut")));
    each(drivers, |driver| load_of(&loads, driver).open()).await;
    let leader = wait_until("the first home has a leader", async || {
        let route = drivers[0].admin.route(drivers[0].name, b"any").await.unwrap();
        route.leader.ok_or_else(|| format!("{route:?}"))
    })
    .await;

    set_cut(cluster, &drivers[0], true, &token).await;
    each(drivers, |driver| expect_partition(cluster, driver)).await;
    each(drivers, |driver| load_of(&loads, driver).outlast_renewal()).await;
    each(drivers, start_new_client).await;
    cluster.kill(leader);
    each(drivers, |driver| load_of(&loads, driver).round()).await;

    cluster.restart(leader);
    set_cut(cluster, &drivers[0], false, &token).await;
    for node in cluster.ids() {
        tls::wait_ready(&drivers[0].admin, cluster.node_mut(node)).await;
    }
    each(drivers, |driver| load_of(&loads, driver).finish()).await;
}

pub(super) async fn home_moves(_: &Cluster, driver: &Driver) {
    let load = Load::new(driver, "move");
    load.open().await;
    let settings = HomeSettings { home: Some("us".to_owned()), read_zones: None };
    let begun = driver.admin.set_home(driver.name, &settings).await.unwrap();
    assert!(begun.home.unwrap().moving.is_some());
    wait_until("the home has moved", async || {
        load.round().await;
        let home = home_of(driver).await;
        if home.moving.is_none() { Ok(()) } else { Err(format!("{home:?}")) }
    })
    .await;
    load.outlast_renewal().await;
    load.finish().await;
}

async fn home_of(driver: &Driver) -> HomeDetails {
    driver.admin.namespace_document(driver.name).await.unwrap().home.unwrap()
}

/// Waits until only the homes have a majority in their region.
async fn wait_for_majorities_elsewhere(drivers: &[Driver]) {
    let mut homes = Vec::new();
    for driver in drivers {
        homes.push(home_of(driver).await.group);
    }
    wait_until("the shared groups can do without the region", async || {
        let view = drivers[0].admin.cluster_status().await.unwrap().status.view;
        let mut shared = view.groups.iter().filter(|group| !homes.contains(&group.id));
        shared.find(|group| needs_eu(group)).map_or(Ok(()), |group| Err(format!("{group:?}")))
    })
    .await;
}

fn needs_eu(group: &GroupView) -> bool {
    let voters_there = group.voters.iter().filter(|voter| EU.contains(voter)).count();
    2 * voters_there >= group.voters.len()
}

/// Cuts or restores the links between the region of the homes and the others.
async fn set_cut(cluster: &Cluster, driver: &Driver, is_cut: bool, token: &str) {
    for node in cluster.ids() {
        let mut distant = if EU.contains(&node) { OTHERS.to_vec() } else { EU.to_vec() };
        distant.retain(|_| is_cut);
        let order = LabOrder { cut: Some(distant), ..LabOrder::default() };
        let client = client_of_node(cluster, driver, node).with_token(token).unwrap();
        wait_until(&format!("node {node} has changed its links"), async || {
            client.order_lab(&order).await.map_err(|error| error.to_string())
        })
        .await;
    }
}

fn client_of_node(cluster: &Cluster, driver: &Driver, node: u64) -> Client {
    let files = ClientFiles::default().authority(driver.variable("TETRARCH_CA_FILE"));
    tls::client_with(&files, vec![tls::secure(&cluster.url(node))])
}

/// Asserts that the region lacks the shared groups, and that the others lack the home and say so.
async fn expect_partition(cluster: &Cluster, driver: &Driver) {
    let shared = json!({"TETRARCH_NS": "default", "TETRARCH_ENDPOINTS_ONLY": "1"});
    driver.add_client("shared", shared, SHORT_TIMEOUT_MS).await;
    let read = driver.try_call("get", json!({"on": "shared", "key": "any"})).await;
    assert!(read.is_err_and(|error| error["code"] != "forbidden"), "the region is not cut off");

    let endpoint = cluster.node(OTHERS[0]).address();
    let far = json!({"TETRARCH_ENDPOINTS": endpoint, "TETRARCH_ENDPOINTS_ONLY": "1"});
    driver.add_client("far", far, SHORT_TIMEOUT_MS).await;
    let name = format!("the home of namespace {:?} in zone eu", driver.name);
    wait_until("the error in another region names the home", async || {
        let error = driver.try_call("get", json!({"on": "far", "key": "any"})).await.unwrap_err();
        let detail = error["detail"].as_str().unwrap();
        if detail.contains(&name) { Ok(()) } else { Err(detail.to_owned()) }
    })
    .await;
}

/// A client that knows nothing of the cluster yet acquires and releases a lock.
async fn start_new_client(driver: &Driver) {
    driver.add_client("new", json!({}), LONG_TTL_MS).await;
    let lock = json!({"on": "new", "as": "new lock", "name": "new", "ttl_ms": LONG_TTL_MS, "owner": "new", "wait_ms": 0});
    let held = driver.call("lock", lock).await;
    driver.expect("holder", json!({"on": "new", "name": "new"}), held).await;
    driver.close("new lock").await;
    driver.expect("holder", json!({"name": "new"}), json!(null)).await;
}

fn load_of<'a>(loads: &'a [Load<'a>], driver: &Driver) -> &'a Load<'a> {
    loads.iter().find(|load| load.driver.name == driver.name).unwrap()
}

/// What one client does around a change of the regions.
struct Load<'a> {
    driver: &'a Driver,
    /// The name of its lock, and the prefix of its keys.
    name: &'static str,
    token: Cell<u64>,
    rounds: Cell<u64>,
}

impl<'a> Load<'a> {
    const fn new(driver: &'a Driver, name: &'static str) -> Self {
        Self { driver, name, token: Cell::new(0), rounds: Cell::new(0) }
    }

    fn key(&self, suffix: &str) -> String {
        format!("{}/{suffix}", self.name)
    }

    async fn open(&self) {
        let driver = self.driver;
        driver.call("watch", json!({"as": "watch", "prefix": self.key("sum")})).await;
        let held = driver.call("lock", try_lock(self.name, LONG_TTL_MS)).await;
        self.token.set(held["token"].as_u64().unwrap());
        let lease = driver.call("lease", json!({"as": "lease", "ttl_ms": LONG_TTL_MS})).await;
        let put = json!({"key": self.key("leased"), "value": "x", "lease": lease["id"]});
        driver.call("put", put).await;
        self.round().await;
    }

    /// Adds under the lock. Then the watch must show exactly that.
    async fn round(&self) {
        let sum = self.rounds.get() + 1;
        self.rounds.set(sum);
        let add = json!({"op": "add", "key": self.key("sum"), "amount": "1"});
        let txn = json!({"when": [{"lock": "lock"}], "then": [add], "otherwise": []});
        self.driver.expect("txn", txn, json!({"succeeded": true})).await;
        let events = json!([{"type": "put", "value": sum.to_string()}]);
        self.driver.expect("next", json!({"on": "watch", "count": 1}), events).await;
    }

    /// Goes on until the cluster has seen a renewal of the lock's lease.
    async fn outlast_renewal(&self) {
        let admin = &self.driver.admin;
        let state = admin.lock_state(self.driver.name, self.name).await.unwrap();
        let lease = state.holder.expect("the lock is held").lease;
        let mut least_left = u64::MAX;
        wait_until("the client renews its lease", async || {
            self.round().await;
            let left = admin.lease(&lease).await.unwrap().expires_in_ms.ok_or("no time left")?;
            least_left = least_left.min(left);
            // A renewal adds a third of the TTL.
            let is_renewed = left - least_left > LONG_TTL_MS / 10;
            if is_renewed { Ok(()) } else { Err(format!("{left} ms are left")) }
        })
        .await;
    }

    /// Checks that the lock and the lease were kept, and that they end when they are closed.
    async fn finish(&self) {
        let driver = self.driver;
        self.round().await;
        driver.expect("alive", json!({"on": "lock"}), json!(true)).await;
        let holder = json!({"token": self.token.get()});
        driver.expect("holder", json!({"name": self.name}), holder).await;
        assert_eq!(driver.stored(&self.key("leased")).await, "x");
        driver.close_all().await;
        assert!(driver.stored(&self.key("leased")).await.is_null());
    }
}
