//! Scenarios in which nodes fail or groups change under a watch, a mirror, a lock and writes.
//!
//! Each client has the failing node as its only endpoint, so it must have learned the others. The
//! fault begins while each client waits for the response to an applied addition.

use std::cell::Cell;
use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tetrarch::client::Client;

use super::driver::{Driver, SHORT_TIMEOUT_MS, each};
use super::leases::{LONG_TTL_MS, SHORT_TTL_MS, expect_loss, try_lock};
use super::watches::expect_balanced_until;
use crate::programs::relay::Relays;
use crate::support::cluster::Cluster;
use crate::support::wait::{POLL_INTERVAL, wait_until};

/// The rounds of a client after the fault has taken its full effect.
const ROUNDS_AFTER: u64 = 4;
const ADDS_PER_ROUND: i64 = 3;
const GROUPS_AFTER: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Freeze,
    Kill,
    Reshard,
}

pub(super) async fn frozen_node(cluster: &mut Cluster, drivers: &[Driver]) {
    survive(cluster, drivers, Fault::Freeze).await;
}

pub(super) async fn killed_node(cluster: &mut Cluster, drivers: &[Driver]) {
    survive(cluster, drivers, Fault::Kill).await;
}

pub(super) async fn resharding(cluster: &mut Cluster, drivers: &[Driver]) {
    survive(cluster, drivers, Fault::Reshard).await;
}

pub(super) async fn all_nodes_killed(cluster: &mut Cluster, drivers: &[Driver]) {
    each(drivers, |driver| async move {
        driver.call("lease", json!({"as": "lease", "ttl_ms": SHORT_TTL_MS})).await;
        driver.expect("alive", json!({"on": "lease"}), json!(true)).await;
    })
    .await;
    cluster.kill_all();
    assert!(cluster.ids().iter().all(|id| !cluster.node(*id).runs()));
    each(drivers, |driver| async move {
        driver.add_client("new", json!({}), SHORT_TIMEOUT_MS).await;
        let put = json!({"on": "new", "key": "outage", "value": "x"});
        driver.expect_unsent(&put).await;
        expect_loss(driver, "lease").await;
    })
    .await;
    cluster.restart_all();
    cluster.wait_all_ready().await;
    each(drivers, |driver| async move {
        driver.expect("get", json!({"key": "outage"}), Value::Null).await;
        driver.expect("alive", json!({"on": "lease"}), json!(false)).await;
    })
    .await;
}

async fn survive(cluster: &mut Cluster, drivers: &[Driver], fault: Fault) {
    let admin = &drivers[0].admin;
    let node = wait_until("a data group has a leader", async || {
        let route = cluster.api.route(&cluster.url(1), "any").await?;
        route.leader.ok_or_else(|| format!("{route:?}"))
    })
    .await;
    let mut loads = BTreeMap::new();
    for driver in drivers {
        let relays = Relays::start(cluster).await;
        loads.insert(
            driver.name,
            Load { driver, relays, fault, node, starts: Cell::new(0), rounds: Cell::new(0) },
        );
    }
    each(drivers, |driver| loads[driver.name].open()).await;

    let additions = Vec::from_iter(loads.values().map(|it| it.relays.intercept("PATCH /").wait()));
    let has_happened = Cell::new(false);
    let inject = Box::pin(async {
        let responses = join_all(additions).await;
        fault.begin(cluster, admin, node).await;
        drop(responses);
        fault.wait_for_effect(cluster, admin, node).await;
        has_happened.set(true);
    });
    tokio::join!(each(drivers, |driver| loads[driver.name].run(&has_happened)), inject);

    match fault {
        Fault::Freeze => cluster.resume(node),
        Fault::Kill => cluster.restart(node),
        Fault::Reshard => {}
    }
    cluster.wait_all_ready().await;
    each(drivers, |driver| loads[driver.name].verify()).await;
}

impl Fault {
    async fn begin(self, cluster: &mut Cluster, admin: &Client, node: u64) {
        match self {
            Self::Freeze => cluster.pause(node),
            Self::Kill => cluster.kill(node),
            Self::Reshard => {
                assert_ne!(admin.resharding().await.unwrap().groups, GROUPS_AFTER);
                admin.set_groups(Some(GROUPS_AFTER)).await.unwrap();
            }
        }
    }

    async fn wait_for_effect(self, cluster: &Cluster, admin: &Client, node: u64) {
        if self == Self::Reshard {
            wait_until("the resharding is done", async || {
                let view = admin.resharding().await.map_err(|error| error.to_string())?;
                let is_done = view.groups == GROUPS_AFTER && view.state == "done";
                if is_done { Ok(()) } else { Err(format!("{view:?}")) }
            })
            .await;
        } else {
            let other = cluster.ids().into_iter().find(|id| *id != node).unwrap();
            let replaced = cluster.wait_view(other, "other nodes lead all groups", |view| {
                let open = view.groups.iter().find(|it| it.leader.is_none_or(|id| id == node));
                open.map_or(Ok(()), |group| Err(format!("{group:?}")))
            });
            replaced.await;
        }
    }
}

/// What one client does around a fault.
struct Load<'a> {
    driver: &'a Driver,
    relays: Relays,
    fault: Fault,
    /// The client's only endpoint.
    node: u64,
    /// Each start has its own keys, because a new watch may show a change from just before.
    starts: Cell<u64>,
    rounds: Cell<i64>,
}

impl Load<'_> {
    fn key(&self, name: &str) -> String {
        format!("{:?}{}{name}", self.fault, self.starts.get())
    }

    /// Returns the nodes that serve the watch and the mirror.
    fn streams(&self) -> [Option<u64>; 2] {
        ["counter", "account"]
            .map(|name| self.relays.answered(&format!("prefix={}", self.key(name))).pop())
    }

    /// Opens the handles. It starts over if an election has driven a stream to another node.
    async fn open(&self) {
        let driver = self.driver;
        wait_until("the watch and the mirror are at the endpoint", async || {
            self.starts.set(self.starts.get() + 1);
            self.rounds.set(0);
            driver.connect(json!({"TETRARCH_ENDPOINTS": self.relays.address(self.node)})).await;
            self.relays.clear_log();
            driver.call("watch", json!({"as": "watch", "prefix": self.key("counter")})).await;
            driver.call("mirror", json!({"as": "mirror", "prefix": self.key("account")})).await;
            driver.call("lock", try_lock(&self.key("lock"), LONG_TTL_MS)).await;
            wait_until("the client has read the members", async || {
                let asked = self.relays.answered("GET /v1/cluster/members").pop();
                asked.ok_or_else(|| "it has not".to_owned())
            })
            .await;
            self.round().await;
            let streams = self.streams();
            if streams == [Some(self.node); 2] { Ok(()) } else { Err(format!("{streams:?}")) }
        })
        .await;
    }

    async fn run(&self, has_happened: &Cell<bool>) {
        while !has_happened.get() {
            self.round().await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        for _ in 0..ROUNDS_AFTER {
            self.round().await;
        }
        if self.fault != Fault::Reshard {
            assert!(!self.streams().contains(&Some(self.node)), "the fault has not ended a stream");
        }
    }

    /// Adds, and transfers under the lock. Then the watch and the mirror must show exactly that.
    async fn round(&self) {
        let (driver, done) = (self.driver, self.rounds.get());
        let mut events = Vec::new();
        for n in 1..=ADDS_PER_ROUND {
            let sum = (done * ADDS_PER_ROUND + n).to_string();
            driver
                .expect("add", json!({"key": self.key("counter"), "amount": "1"}), json!(sum))
                .await;
            events.push(json!({"type": "put", "value": sum}));
        }
        let (from, to) = (self.key("account"), self.key(&format!("account-{}", done % 4)));
        driver
            .call("transfer", json!({"from": from, "to": to, "amount": "1", "lock": "lock"}))
            .await;
        driver.expect("next", json!({"on": "watch", "count": events.len()}), json!(events)).await;
        expect_balanced_until(driver, &from, -(done + 1)).await;
        self.rounds.set(done + 1);
    }

    /// Checks the sums after the node is back, when it may have passed on old requests.
    async fn verify(&self) {
        self.round().await;
        let (driver, rounds) = (self.driver, self.rounds.get());
        for (name, sum) in [("counter", rounds * ADDS_PER_ROUND), ("account", -rounds)] {
            assert_eq!(driver.stored(&self.key(name)).await, json!(sum.to_string()), "{name}");
        }
        driver.expect("alive", json!({"on": "lock"}), json!(true)).await;
        driver.close_all().await;
    }
}
