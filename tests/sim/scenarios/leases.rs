//! A lease never ends early, and it does end, with its keys, whatever happens to its leader.
//!
//! A lease has ended early if it or one of its keys is missing in a response that arrives before
//! its ttl is over, counted from the moment at which its grant or last renewal was sent.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::call::{Call, duration_text, key_path};
use super::cluster::{Cluster, Failure};
use super::{run, with_clients};

const TTL: Duration = Duration::from_secs(3);

/// The pause between two renewals, and the time that one attempt gets.
const RENEW_EVERY: Duration = Duration::from_millis(400);

/// The interval between two reads of what belongs to a lease.
const READ_EVERY: Duration = Duration::from_millis(400);

/// How long before the end of a ttl one of these reads is sent.
const LAST_READ: Duration = Duration::from_millis(20);

/// How long after its ttl a lease of a healthy group is gone, with its keys in other groups.
const END_DELAY_MAX: Duration = Duration::from_secs(3);

/// A lease as its client knows it.
struct Lease {
    /// The paths that exist as long as the lease does. Its own is the first, if it has one.
    paths: Vec<String>,
    /// The time until which it certainly exists.
    valid_until: Cell<Instant>,
    has_ended: Cell<bool>,
}

impl Lease {
    fn new(paths: Vec<String>, sent: Instant) -> Self {
        Self { paths, valid_until: Cell::new(sent + TTL), has_ended: Cell::new(false) }
    }

    /// Grants a lease in a group, with one key there and one in another group.
    async fn grant(cluster: &Cluster, name: &str, group: u64) -> Self {
        let near = cluster.key_in(group, &format!("{name}-near")).await;
        let other_group = group % cluster.world.plan.groups + 1;
        let far = cluster.key_in(other_group, &format!("{name}-far")).await;
        let body = json!({ "ttl": duration_text(TTL), "near": { "ns": "default", "key": near } });
        let sent = Instant::now();
        let granted = cluster.expect(201, &Call::post("/v1/leases", &body)).await.json();
        let id = granted["id"].as_str().unwrap();
        let paths = vec![format!("/v1/leases/{id}"), key_path(&near), key_path(&far)];
        for path in &paths[1..] {
            cluster.expect(201, &Call::put(path, "x").header("kv-lease", id)).await;
        }
        Self::new(paths, sent)
    }

    /// Writes a key of a group that has a ttl of its own.
    async fn of_key(cluster: &Cluster, group: u64) -> Self {
        let path = key_path(&cluster.key_in(group, "ttl").await);
        let sent = Instant::now();
        cluster.expect(201, &Call::put(&format!("{path}?ttl={}", duration_text(TTL)), "x")).await;
        Self::new(vec![path], sent)
    }

    /// Renews the lease for ever, at one node after the other.
    async fn keep(&self, cluster: &Cluster) {
        let renew = Call::post(&format!("{}/renew", self.paths[0]), &json!({}));
        let renew = renew.timeout(RENEW_EVERY);
        let mut node = cluster.any_node();
        loop {
            node = cluster.next_node(node);
            let sent = Instant::now();
            if let Some(response) = cluster.send(node, &renew).await {
                assert_eq!(response.status, 200, "a renewed lease ended early: {renew}");
                self.valid_until.set(sent + TTL);
            }
            tokio::time::sleep_until(sent + RENEW_EVERY).await;
        }
    }

    /// Reads the lease and its keys until all are gone; never returns.
    async fn observe(&self, cluster: &Cluster) {
        join_all(self.paths.iter().map(|path| self.read_until_gone(cluster, path))).await;
        self.has_ended.set(true);
        std::future::pending::<()>().await;
    }

    async fn read_until_gone(&self, cluster: &Cluster, path: &str) {
        let read = Call::get(path).timeout(READ_EVERY);
        loop {
            let left = self.valid_until.get().saturating_duration_since(Instant::now() + LAST_READ);
            sleep(if left.is_zero() { READ_EVERY } else { left.min(READ_EVERY) }).await;
            let Some(response) = cluster.send(cluster.any_node(), &read).await else { continue };
            if response.status == 404 {
                let early = self.valid_until.get().saturating_duration_since(Instant::now());
                assert!(early.is_zero(), "the lease of {path} ended early, by {early:?}");
                return;
            }
            assert_eq!(response.status, 200, "{read}: {}", response.text());
        }
    }

    /// Checks at these nodes that the lease and its keys are gone.
    async fn assert_gone(&self, cluster: &Cluster, nodes: &[u64]) {
        for node in nodes {
            for path in &self.paths {
                let response = cluster.decide_at(*node, &Call::get(path)).await;
                assert_eq!(response.status, 404, "{path} outlives its ttl at node {node}");
            }
        }
    }
}

/// Lets the leader of three leases fail for longer than their ttl. A client renews one of them.
async fn leases_across(cluster: &Cluster, failure: Failure) {
    let group = cluster.world.random_below(cluster.world.plan.groups) + 1;
    let leases = [
        Lease::grant(cluster, "renewed", group).await,
        Lease::grant(cluster, "abandoned", group).await,
        Lease::of_key(cluster, group).await,
    ];
    let [renewed, abandoned @ ..] = &leases;
    let nodes: Vec<u64> = cluster.nodes().collect();
    let fail_and_recover = async {
        let outage = cluster.fail_leader(group, failure).await;
        let is_valid = |lease: &Lease| Instant::now() + READ_EVERY < lease.valid_until.get();
        assert!(abandoned.iter().all(is_valid), "the ttl was over before the new leader began");
        sleep(TTL + END_DELAY_MAX).await;
        let others: Vec<u64> = cluster.nodes().filter(|node| *node != outage.node).collect();
        for lease in abandoned {
            lease.assert_gone(cluster, &others).await;
        }
        cluster.recover(outage).await;
        let recovered = Instant::now();
        let is_renewed = || renewed.valid_until.get() > recovered + TTL;
        cluster.wait_until("the first leader renews the lease", is_renewed).await;
    };
    let script = async {
        with_clients([renewed.keep(cluster)], fail_and_recover).await;
        let stopped = Instant::now();
        let have_ended = || leases.iter().all(|lease| lease.has_ended.get());
        cluster.wait_until("all leases have ended", have_ended).await;
        assert!(stopped.elapsed() < TTL + END_DELAY_MAX, "it took {:?}", stopped.elapsed());
    };
    Box::pin(with_clients(leases.iter().map(|lease| lease.observe(cluster)), script)).await;
    for lease in &leases {
        lease.assert_gone(cluster, &nodes).await;
    }
}

#[test]
fn leases_end_on_time_across_a_crash() {
    run(async |cluster| leases_across(cluster, Failure::Crash).await);
}

#[test]
fn leases_end_on_time_across_a_pause() {
    run(async |cluster| leases_across(cluster, Failure::Pause).await);
}

#[test]
fn leases_end_on_time_across_a_partition() {
    run(async |cluster| leases_across(cluster, Failure::Partition).await);
}

#[test]
fn ttl_ends_although_all_nodes_crash_again_and_again() {
    const LONG_TTL: Duration = Duration::from_secs(12);
    const UPTIME: Duration = Duration::from_secs(5);
    run(async |cluster| {
        let path = key_path("brief");
        let put = Call::put(&format!("{path}?ttl={}", duration_text(LONG_TTL)), "x");
        let sent = Instant::now();
        cluster.expect(201, &put).await;
        // Each crash may cost one second between two records of the lease clock.
        for _ in 0..4 {
            sleep(UPTIME).await;
            if cluster.decide(&Call::get(&path)).await.status == 404 {
                assert!(sent.elapsed() >= LONG_TTL, "it ended after {:?}", sent.elapsed());
                return;
            }
            let outages: Vec<_> =
                cluster.nodes().map(|node| cluster.fail(node, Failure::Crash)).collect();
            for outage in outages {
                cluster.end(outage);
            }
            cluster.decide(&Call::get(&path)).await;
        }
        panic!("the key outlives its ttl");
    });
}

#[test]
fn concurrent_renewals_share_rounds() {
    const RENEWALS: u64 = 60;
    run(async |cluster| {
        // Only then do renewals wait for each other. Otherwise the seed decides that for each node.
        for node_run in cluster.world.node_runs() {
            node_run.up().unwrap().groups().env().tasks.cpu_load().set_short(true);
        }
        cluster.wait_for_preferred_leaders().await;
        let grant = Call::post("/v1/leases", &json!({"ttl": "10m"}));
        let lease = cluster.expect(201, &grant).await.json();
        let path = format!("/v1/leases/{}/renew", lease["id"].as_str().unwrap());
        let renewal = Call::post(&path, &json!({}));
        let rounds = async || {
            let of = |node| cluster.metric(node, "tetrarch_proposal_batch_entries_count");
            join_all(cluster.nodes().map(of)).await.into_iter().flatten().sum::<u64>()
        };
        let renew = async |number: u64| {
            // The first few arrive together, the others 10 ms apart.
            sleep(Duration::from_millis(10 * number.saturating_sub(4))).await;
            cluster.expect(200, &renewal).await;
        };
        // The leader computes the deadline of the lease meanwhile.
        sleep(TTL).await;
        let before = rounds().await;
        join_all((0..RENEWALS).map(renew)).await;
        let used = rounds().await - before;
        assert!((1..=RENEWALS / 3).contains(&used), "{used} rounds");
    });
}
