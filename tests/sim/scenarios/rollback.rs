//! A rollback leaves no half of a transfer, and brings keys back with the rest of their TTLs.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tetrarch_backup::time_text;
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::Cluster;
use super::resharding::{order, wait_for_groups};
use super::run;
use super::transactions::{balances, transfer};

const SECOND: Duration = Duration::from_secs(1);

fn wall_ms(cluster: &Cluster) -> u64 {
    cluster.world.node_run(1).unwrap().env.clock.wall_ms()
}

/// Rolls the prefix `p/` back, and returns the changes.
async fn roll_back(cluster: &Cluster, at_ms: u64) -> Value {
    let call =
        |body: Value| Call::post("/v1/ns/default/rollback?prefix=p/", &body).timeout(10 * SECOND);
    let plan =
        cluster.expect(200, &call(json!({"at": time_text(at_ms), "dry_run": true}))).await.json();
    let mut step = cluster.expect(200, &call(json!({"cursor": plan["start"]}))).await.json();
    assert_eq!(step["atomic"], true, "{step}");
    step["changes"].take()
}

#[test]
fn bank_has_its_total_at_any_time() {
    run(async |cluster| {
        for (node, offset_ms) in [(2, 120), (3, -120)] {
            cluster.world.wall_offset(node).store(offset_ms, Ordering::Relaxed);
        }
        let keys: Vec<String> = (0..8).map(|number| format!("p/{number}")).collect();
        let below = |end| usize::try_from(cluster.world.random_below(end)).unwrap();
        let client = async |_| {
            let mut times = Vec::new();
            for _ in 0..4 {
                let from = below(8);
                cluster.expect(200, &transfer(&keys[from], &keys[(from + 1 + below(7)) % 8])).await;
                times.push(wall_ms(cluster));
                sleep(Duration::from_millis(cluster.world.random_below(80))).await;
            }
            times
        };
        // Before, during and after a split.
        let mut times = join_all((0..3).map(&client)).await;
        order(cluster, 4).await;
        times.extend(join_all((0..3).map(&client)).await);
        wait_for_groups(cluster, 4).await;
        times.extend(join_all((0..3).map(&client)).await);
        sleep(SECOND).await;
        let mut states = BTreeSet::new();
        for at_ms in times.concat().into_iter().step_by(2) {
            roll_back(cluster, at_ms).await;
            let found = balances(cluster, 1, &keys).await;
            assert_eq!(
                found.iter().sum::<i64>(),
                0,
                "a rollback has left half a transfer: {found:?}"
            );
            states.insert(found);
        }
        assert!(states.len() > 1, "all times have the same state");
    });
}

#[test]
fn keys_come_back_with_the_rest_of_their_ttls() {
    run(async |cluster| {
        for key in ["p/deleted?ttl=600s", "p/replaced?ttl=600s", "p/short?ttl=3s"] {
            cluster.expect(201, &Call::put(&key_path(key), "old")).await;
        }
        let at_ms = wall_ms(cluster);
        sleep(SECOND).await;
        cluster.expect(204, &Call::put(&key_path("p/replaced"), "new")).await;
        let deletion = json!({"then": [{"delete": "p/deleted"}, {"delete": "p/short"}]});
        cluster.expect(200, &Call::post("/v1/ns/default/txn", &deletion)).await;
        order(cluster, 1).await;
        sleep(4 * SECOND).await;
        wait_for_groups(cluster, 1).await;
        let changes = json!([
            {"key": "p/deleted", "action": "create", "status": "done"},
            {"key": "p/replaced", "action": "update", "status": "done"},
            {"key": "p/short", "action": "create", "status": "expired"},
        ]);
        assert_eq!(roll_back(cluster, at_ms).await, changes);
        for key in ["p/deleted", "p/replaced"] {
            let read = cluster.expect(200, &Call::get(&key_path(key))).await;
            let left_ms: u64 = read.header("kv-expires-in-ms").unwrap().parse().unwrap();
            let lifetime_ms = wall_ms(cluster) + left_ms - at_ms;
            assert!((599_000..603_000).contains(&lifetime_ms), "{key} lives {lifetime_ms} ms");
            assert_eq!(read.text(), "old");
        }
        cluster.expect(404, &Call::get(&key_path("p/short"))).await;
    });
}

#[test]
fn copy_of_a_mode_switch_is_not_undone() {
    run(async |cluster| {
        let carts = json!({"name": "carts", "mode": "eventual", "type": "lww"});
        cluster.expect(201, &Call::post("/v1/namespaces", &carts)).await;
        for key in 0..8 {
            cluster.decide(&Call::put(&format!("/v1/ns/carts/keys/p/{key}"), "v")).await;
        }
        // This node copies the keys. By its own clock they would be later than the start of the history.
        cluster.world.wall_offset(cluster.world.leader(0).unwrap()).store(5_000, Ordering::Relaxed);
        let switch = Call::post("/v1/namespaces/carts/switch", &json!({"to": "linearizable"}));
        cluster.expect(202, &switch).await;
        let start_ms = || {
            let catalog = cluster.world.catalog()?;
            let entry = Some(&catalog.namespaces["carts"]).filter(|it| it.data_type.is_none())?;
            catalog.history_start_ms(entry.id)
        };
        cluster.wait_until("the history has begun", || start_ms().is_some()).await;
        sleep(10 * SECOND).await;
        cluster.expect(204, &Call::put("/v1/ns/carts/keys/p/0", "mistake")).await;
        let at = time_text(start_ms().unwrap());
        let body = json!({"at": at, "dry_run": true});
        let plan = cluster.expect(200, &Call::post("/v1/ns/carts/rollback?prefix=p/", &body)).await;
        assert_eq!(plan.json()["changes"].as_array().unwrap().len(), 1, "{}", plan.text());
        let read = format!("/v1/ns/carts/keys/p/0?at={at}");
        assert_eq!(cluster.decide(&Call::get(&read)).await.text(), "v");
    });
}
