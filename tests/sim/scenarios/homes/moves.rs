//! The replicas of a home change while clients use it: in a move, in a repair, and for read zones.

use std::cell::Cell;
use std::time::Duration;

use futures_util::FutureExt;
use serde_json::json;
use tetrarch::model::GroupId;
use tokio::time::{Instant, sleep};

use super::{
    ABROAD, HOME, LOCAL, ORDERS, change, create_home, grant, nodes_in, order_path, regions,
    text_of, use_home_locally, voters,
};
use crate::scenarios::call::Call;
use crate::scenarios::cluster::Cluster;
use crate::scenarios::gray_failures::seconds;
use crate::scenarios::round_trips::count;
use crate::scenarios::{run_with, with_clients};
use crate::simulation::membership_faults::replace_after;
use crate::simulation::plan::{Fault, FaultKind, Plan};
use crate::simulation::request::Response;

/// The pause of a client between two requests.
const THINK: Duration = Duration::from_millis(50);

/// The longest time for which a move may delay a request.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// What a client has got from a home, and must be able to use later.
pub(super) struct Kept {
    write: (Call, Response),
    lease: String,
    token: u64,
    /// The cursor of the second page of a scan.
    page: String,
    /// The cursor of a watch before the write.
    watch: String,
}

impl Kept {
    const LOCK: &str = "/v1/ns/orders/locks/kept";
    const SCAN: &str = "/v1/ns/orders/keys?prefix=page/&limit=1";
    const WATCH: &str = "/v1/ns/orders/watch?prefix=kept";

    pub(super) async fn make(cluster: &Cluster) -> Self {
        let now = Call::get(Self::WATCH).header("prefer", "wait=1").wait(PAUSE_MAX);
        let watch = cluster.decide(&now).await.header("kv-cursor").unwrap().to_owned();
        let write =
            Call::patch(&order_path("kept"), &json!({"add": 1})).header("idempotency-key", "kept");
        let written = cluster.decide(&write).await;
        let lease = text_of(&cluster.expect(201, &grant()).await.json()["id"]);
        for key in ["page/1", "page/2"] {
            cluster
                .expect(201, &Call::put(&order_path(key), "old").header("kv-lease", &lease))
                .await;
        }
        let page = text_of(&cluster.expect(200, &Call::get(Self::SCAN)).await.json()["next"]);
        cluster.expect(204, &Call::put(&order_path("page/2"), "new")).await;
        let held = cluster.decide(&Call::post(Self::LOCK, &json!({"lease": lease}))).await.json();
        Self { write: (write, written), lease, token: held["token"].as_u64().unwrap(), page, watch }
    }

    pub(super) async fn check(self, cluster: &Cluster) {
        let (write, written) = self.write;
        let (etag, path) = (written.header("etag").unwrap(), order_path("kept"));
        assert_eq!(cluster.decide(&write).await.header("etag"), Some(etag), "executed twice");
        let in_session = Call::get(&format!("{path}?read=session"))
            .header("kv-session", written.header("kv-session").unwrap());
        assert_eq!(cluster.expect(200, &in_session).await.header("etag"), Some(etag));
        let page = Call::get(&format!("{}&cursor={}", Self::SCAN, self.page));
        assert_eq!(cluster.expect(200, &page).await.json()["items"][0]["value"], "old");
        let watch = Call::get(&format!("{}&since={}", Self::WATCH, self.watch));
        let changes = cluster.expect(200, &watch.header("prefer", "wait=1")).await.json();
        assert_eq!(changes["events"][0]["value"], "1", "{changes}");
        cluster.expect(204, &Call::put(&path, "2").header("if-match", etag)).await;
        cluster.expect(412, &Call::put(&path, "3").header("if-match", etag)).await;
        let history = Call::get(&format!("/v1/ns/{ORDERS}/history?key=page/2"));
        let versions = cluster.expect(200, &history).await.json();
        assert_eq!(versions["versions"][1]["row"]["value"], "old", "{versions}");

        let acquire = Call::post(Self::LOCK, &json!({"ttl": "1m"}));
        cluster.expect(409, &acquire).await;
        cluster.expect(200, &Call::get(&order_path("page/1"))).await;
        cluster.expect(200, &Call::delete(&format!("/v1/leases/{}", self.lease))).await;
        cluster.expect(404, &Call::get(&order_path("page/1"))).await;
        assert!(cluster.decide(&acquire).await.json()["token"].as_u64() > Some(self.token));
    }
}

/// Clients that repeat no request, and measure the longest one.
pub(super) struct Load<'a> {
    cluster: &'a Cluster,
    longest: Cell<Duration>,
}

impl<'a> Load<'a> {
    /// Runs clients at each site beside a script, and returns the time of the longest request.
    pub(super) async fn beside(cluster: &'a Cluster, script: impl Future<Output = ()>) -> Duration {
        let load = Self { cluster, longest: Cell::default() };
        let mut clients = Vec::new();
        for node in [1, 2, 3] {
            clients.extend([load.count(node).boxed_local(), load.renew(node).boxed_local()]);
        }
        clients.extend([load.watch(4).boxed_local(), load.watch(5).boxed_local()]);
        with_clients(clients, script).await;
        load.longest.get()
    }

    async fn send(&self, node: u64, call: Call) -> Response {
        let (call, began) = (call.timeout(seconds(5)), Instant::now());
        let response = self.cluster.send_once(node, &call).await;
        assert!(
            response.as_ref().is_some_and(|response| response.status < 300),
            "a request has failed after {:?} at node {node}: {call}: {:?}",
            self.cluster.world.trace.now(),
            response.map(|response| response.text())
        );
        self.longest.set(self.longest.get().max(began.elapsed()));
        response.unwrap()
    }

    async fn count(&self, node: u64) {
        let path = order_path(&format!("counter/{node}"));
        for sum in 1_u64.. {
            let added = self.send(node, Call::patch(&path, &json!({"add": 1}))).await;
            assert_eq!(added.text(), sum.to_string(), "an addition is lost or doubled");
            let in_session = Call::get(&format!("{path}?read=session"))
                .header("kv-session", added.header("kv-session").unwrap());
            for read in [in_session, Call::get(&path)] {
                let found = self.send(self.cluster.any_node(), read).await;
                assert_eq!(found.header("etag"), added.header("etag"), "a stale read");
            }
            sleep(THINK).await;
        }
    }

    async fn renew(&self, node: u64) {
        let grant = Call::post("/v1/leases", &json!({"ttl": "3s", "near": {"ns": ORDERS}}));
        let lease = text_of(&self.send(node, grant).await.json()["id"]);
        loop {
            self.send(node, Call::post(&format!("/v1/leases/{lease}/renew"), &json!({}))).await;
            self.send(node, Call::get(&format!("/v1/ns/{ORDERS}/keys?prefix=counter/"))).await;
            sleep(10 * THINK).await;
        }
    }

    /// Follows the counter of node 1. A poll waits for a change, so its time does not count.
    async fn watch(&self, node: u64) {
        let (mut cursor, mut seen) = ("start".to_owned(), 0_u64);
        loop {
            let path = format!("/v1/ns/{ORDERS}/watch?prefix=counter/1&since={cursor}");
            let poll = Call::get(&path).header("prefer", "wait=4").timeout(seconds(5));
            let page = self.cluster.send_once(node, &poll).await.expect("a poll is answered");
            assert_eq!(page.status, 200, "a poll has failed at node {node}: {}", page.text());
            let page = page.json();
            for event in page["events"].as_array().unwrap() {
                seen += 1;
                assert_eq!(event["value"], seen.to_string(), "the watch has a gap: {page}");
            }
            cursor = text_of(&page["cursor"]);
            sleep(THINK).await;
        }
    }
}

/// Waits until a group has these voters, no planned change, and its preferred leader.
async fn wait_for_voters(cluster: &Cluster, group: u64, wanted: &[u64]) {
    let is_changing = || cluster.world.catalog().unwrap().change_of(GroupId(group)).is_some();
    let has_arrived = || voters(cluster, group) == wanted && !is_changing();
    cluster.wait_until(&format!("the home has the voters {wanted:?}"), has_arrived).await;
    cluster.wait_for_preferred_leaders().await;
}

fn has_replica(cluster: &Cluster, node: u64, group: u64) -> bool {
    let node = cluster.world.node_run(node).and_then(|run| run.up());
    node.is_some_and(|node| node.groups().group(GroupId(group)).is_some())
}

/// Returns a plan in which these nodes can join.
pub(super) fn with_joins(plan: Plan, joins: impl IntoIterator<Item = FaultKind>) -> Plan {
    let fault = |kind| Fault { number: 0, at: Duration::ZERO, lasts: Duration::ZERO, kind };
    Plan { faults: joins.into_iter().map(fault).collect(), ..plan }
}

#[test]
fn move_fails_no_request_and_keeps_what_clients_hold() {
    run_with(regions(8), async |cluster| {
        let group = create_home(cluster, ORDERS, HOME).await;
        let kept = Kept::make(cluster).await;
        let move_abroad = async {
            sleep(seconds(1)).await;
            let began = Instant::now();
            let moving = cluster.expect(200, &change(&json!({"home": ABROAD}))).await.json();
            assert_eq!(moving["moving"]["voters"], 3, "{moving}");
            wait_for_voters(cluster, group, &nodes_in(cluster, ABROAD)).await;
            println!("the move has taken {:.1?}", began.elapsed());
            let has_left =
                || nodes_in(cluster, HOME).iter().all(|node| !has_replica(cluster, *node, group));
            cluster.wait_until("the old zone has no replica", has_left).await;
            sleep(seconds(1)).await;
        };
        let longest = Load::beside(cluster, move_abroad).await;
        println!("the longest request has taken {longest:.0?}");
        assert!(longest <= PAUSE_MAX, "a move has delayed a request for {longest:?}");
        kept.check(cluster).await;
        for node in nodes_in(cluster, ABROAD) {
            use_home_locally(cluster, node).await;
        }
    });
}

#[test]
fn repair_waits_for_a_node_in_the_zone() {
    const DEAD: u64 = 7;
    const NEW: u64 = 10;
    run_with(with_joins(regions(7), [FaultKind::Join(NEW)]), async |cluster| {
        let group = create_home(cluster, ORDERS, HOME).await;
        replace_after(&cluster.world, seconds(10)).await;
        cluster.world.kill_for_good(DEAD);
        sleep(seconds(20)).await;
        assert_eq!(voters(cluster, group), [1, 4, DEAD], "a voter outside the zone");
        use_home_locally(cluster, 1).await;
        let removal = Call::post("/v1/cluster/remove", &json!({"node": DEAD}));
        let refused = cluster.decide_at(1, &removal).await;
        assert!(refused.status >= 400 && refused.text().contains(ORDERS), "{}", refused.text());
        cluster.world.join(NEW);
        wait_for_voters(cluster, group, &[1, 4, NEW]).await;
        use_home_locally(cluster, NEW).await;
    });
}

#[test]
fn only_read_replicas_in_the_read_zones_have_a_copy() {
    // The first is abroad, and the second in the third zone.
    const READERS: [u64; 2] = [8, 9];
    run_with(with_joins(regions(7), READERS.map(FaultKind::JoinAsReader)), async |cluster| {
        let group = create_home(cluster, ORDERS, HOME).await;
        let copies = |group| READERS.map(|node| has_replica(cluster, node, group));
        for node in READERS {
            cluster.world.join(node);
        }
        cluster.wait_until("the readers have joined", || copies(1) == [true, true]).await;
        assert_eq!(copies(group), [false, false]);
        let written = cluster.expect(201, &Call::put(&order_path("k"), "v")).await;
        let in_session = Call::get(&order_path("k?read=session"))
            .header("kv-session", written.header("kv-session").unwrap());

        cluster.expect(200, &change(&json!({"read_zones": [ABROAD]}))).await;
        cluster.wait_until("one reader has a copy", || copies(group) == [true, false]).await;
        sleep(seconds(3)).await;
        for read in [&in_session, &Call::get(&order_path("k?read=stale"))] {
            assert!(count(cluster, READERS[0], read).await < LOCAL, "{read} leaves the read zone");
            assert!(count(cluster, READERS[1], read).await >= 1.0);
        }
        use_home_locally(cluster, 1).await;

        cluster.expect(200, &change(&json!({"read_zones": []}))).await;
        cluster.wait_until("no reader has a copy", || copies(group) == [false, false]).await;
        assert_eq!(cluster.decide_at(READERS[0], &in_session).await.text(), "v");
    });
}
