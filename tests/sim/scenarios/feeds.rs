//! Watches of eventual namespaces: offline, across a state sync and a change of node, and with wrong clocks.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tokio::time::sleep;

use super::call::Call;
use super::cluster::{Cluster, Failure, RETRY};
use super::{plan, run, run_with};
use crate::simulation::plan::Plan;
use crate::simulation::request::exchange;
use crate::simulation::swarm::features::feeds::{WatchedCopy, scanned, write};

/// A namespace that is named after its type, and its copy.
struct Watched {
    name: &'static str,
    copy: WatchedCopy,
}

impl Watched {
    async fn create(cluster: &Cluster, name: &'static str) -> Self {
        let settings = json!({"name": name, "mode": "eventual", "type": name});
        cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await;
        let mut watched = Self { name, copy: WatchedCopy::default() };
        watched.write(cluster, 2, "old?ack=3").await;
        watched.check(cluster, 1, 1).await;
        watched
    }

    async fn write(&self, cluster: &Cluster, node: u64, key: &str) {
        let response = cluster.decide_at(node, &write(self.name, self.name, key, "v")).await;
        assert!(response.status <= 300, "{}", response.text());
    }

    /// Takes all events of a node one by one, and compares the copy with its keys.
    async fn check(&mut self, cluster: &Cluster, node: u64, keys: usize) {
        let mut status = 200;
        while status == 200 {
            let response = cluster.decide_at(node, &self.copy.poll(self.name)).await;
            self.copy.apply(&response, 1).unwrap();
            status = response.status;
        }
        let scan = cluster.decide_at(node, &Call::get(&format!("/v1/ns/{}/keys", self.name))).await;
        assert_eq!(self.copy.contents, scanned(&scan), "the copy differs from node {node}");
        assert_eq!(self.copy.contents.len(), keys, "{:?}", self.copy);
    }

    /// Waits until a node has all that another one has now.
    async fn replicate(&self, cluster: &Cluster, from: u64, to: u64) {
        let path = format!("/v1/ns/{}/keys?fields=count", self.name);
        let source = cluster.decide_at(from, &Call::get(&path)).await;
        let wait = Call::get(&format!("{path}&min_vector={}", source.header("kv-vector").unwrap()));
        assert_eq!(cluster.decide_at(to, &wait).await.status, 200);
    }
}

#[test]
fn copies_of_all_types_follow_offline_and_across_a_state_sync() {
    run_with(Plan { eventual_log_bytes: 16 << 10, ..plan() }, async |cluster| {
        let types = ["lww", "mv", "counter", "set", "map"];
        let mut all = join_all(types.map(|name| Watched::create(cluster, name))).await;
        let offline = cluster.fail(1, Failure::Partition);
        for watched in &mut all {
            watched.write(cluster, 1, "offline").await;
            watched.check(cluster, 1, 2).await;
            let moved = watched.copy.poll(watched.name).timeout(4 * RETRY).request();
            assert_eq!(exchange(&cluster.world, 2, moved).await.unwrap().code(), "session_behind");
        }
        cluster.end(offline);
        let crash = cluster.fail(1, Failure::Crash);
        // One long key fills the logs of the other nodes, but its rows do not fill that of node 1. Its writes have no
        // idempotency keys, since a state sync would bring a record with the long key for each.
        let long = "k".repeat(3_000);
        for watched in &all {
            let delete = Call::delete(&format!("/v1/ns/{}/keys/old", watched.name));
            assert_eq!(cluster.decide_at(2, &delete).await.status, 204);
            let long_write = write(watched.name, watched.name, &long, "v");
            for _ in 0..7 {
                let response = exchange(&cluster.world, 2, long_write.request()).await.unwrap();
                assert!(response.status <= 300, "{}", response.text());
            }
        }
        sleep(Duration::from_secs(3)).await;
        cluster.end(crash);
        for watched in &mut all {
            watched.replicate(cluster, 2, 1).await;
            watched.check(cluster, 1, 2).await;
            watched.write(cluster, 3, "new").await;
            watched.check(cluster, 3, 3).await;
        }
    });
}

#[test]
fn offline_expiry_and_a_corrected_clock_reach_the_watch() {
    run(async |cluster| {
        let mut watched = Watched::create(cluster, "lww").await;
        let _outages = [2, 3].map(|node| cluster.fail(node, Failure::Crash));
        // The node no longer knows the clocks of the others.
        sleep(Duration::from_secs(35)).await;
        watched.write(cluster, 1, "short?ttl=2s").await;
        watched.write(cluster, 1, "long?ttl=1h").await;
        watched.check(cluster, 1, 3).await;
        let mut paused = Watched { name: "lww", copy: WatchedCopy::default() };
        let initial = cluster.decide_at(1, &paused.copy.poll("lww")).await;
        paused.copy.apply(&initial, 1).unwrap();
        sleep(Duration::from_secs(4)).await;
        watched.check(cluster, 1, 2).await;
        let rest = cluster.decide_at(1, &paused.copy.poll("lww")).await;
        assert!(!rest.text().contains(r#""put","key":"short""#), "{}", rest.text());
        paused.check(cluster, 1, 2).await;
        for (hours, keys) in [(2, 1), (-2, 2)] {
            cluster.world.wall_offset(1).fetch_add(hours * 3_600_000, Ordering::Relaxed);
            watched.check(cluster, 1, keys).await;
        }
    });
}

#[test]
fn delete_comes_once_and_the_watch_outlives_its_node() {
    run(async |cluster| {
        let mut watched = Watched::create(cluster, "lww").await;
        assert_eq!(cluster.decide_at(1, &Call::delete("/v1/ns/lww/keys/old")).await.status, 204);
        watched.check(cluster, 1, 0).await;
        // The marker of the removal is removed meanwhile.
        sleep(Duration::from_secs(15)).await;
        assert_eq!(cluster.decide_at(1, &watched.copy.poll("lww")).await.status, 204);

        let offline = cluster.fail(1, Failure::Partition);
        watched.write(cluster, 1, "offline").await;
        watched.check(cluster, 1, 1).await;
        watched.write(cluster, 2, "meanwhile").await;
        let moved = watched.copy.poll("lww").timeout(4 * RETRY).request();
        let refused = exchange(&cluster.world, 2, moved).await.unwrap();
        watched.copy.cursor = Some(refused.json()["restart"].as_str().unwrap().to_owned());
        let resumed = cluster.decide_at(2, &watched.copy.poll("lww")).await;
        watched.copy.apply(&resumed, usize::MAX).unwrap();
        assert!(watched.copy.contents.contains_key("meanwhile"), "{:?}", watched.copy);
        cluster.end(offline);
        watched.replicate(cluster, 1, 2).await;
        watched.check(cluster, 2, 2).await;
    });
}

/// Checks that a call ends an open watch, and makes no key look deleted.
async fn expect_end(cluster: &Cluster, name: &str, status: u16, call: &Call) {
    let stream = exchange(&cluster.world, 1, Call::get(&format!("/v1/ns/{name}/watch")).request());
    let (stream, _) = tokio::join!(stream, async {
        sleep(RETRY).await;
        cluster.expect(status, call).await
    });
    let text = stream.unwrap().text();
    assert!(text.contains("event: end") && !text.contains("event: delete"), "{text}");
}

#[test]
fn restore_and_switch_of_the_mode_end_the_watch() {
    run(async |cluster| {
        let empty = json!({"name": "empty", "mode": "eventual", "type": "lww"});
        cluster.expect(201, &Call::post("/v1/namespaces", &empty)).await;
        let watched = Watched::create(cluster, "lww").await;
        let source = json!({"backup": "b", "namespace": "empty", "steps": 1});
        let restore = json!({"namespaces": [{"namespace": empty, "source": source}]});
        expect_end(cluster, "empty", 200, &Call::post("/v1/restores", &restore)).await;
        cluster.expect(204, &Call::delete("/v1/namespaces/empty/restore")).await;
        let switch = Call::post("/v1/namespaces/lww/switch", &json!({"to": "linearizable"}));
        expect_end(cluster, "lww", 202, &switch).await;
        assert_eq!(cluster.decide_at(1, &watched.copy.poll("lww")).await.code(), "invalid_cursor");
    });
}
