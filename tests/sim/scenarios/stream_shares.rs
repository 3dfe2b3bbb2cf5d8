//! Raft gets its streams while eventual namespaces hold all of theirs.

use serde_json::json;
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Failure, RETRY};
use super::run;

/// The streams of each share: two for each of the four groups, and a few that are ending.
const STREAMS_MAX: usize = 10;

#[test]
fn leader_changes_while_eventual_namespaces_hold_all_their_streams() {
    run(async |cluster| {
        let network = &cluster.world.network;
        network.set_streams_max(Some(STREAMS_MAX));
        let names: Vec<String> = (0..=STREAMS_MAX).map(|number| format!("e{number}")).collect();
        for name in &names {
            let settings = json!({"name": name, "mode": "eventual", "type": "lww"});
            cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await;
        }
        cluster.wait_until("a stream is refused", || network.refused_streams() > 0).await;

        // The new leader needs a further stream to the remaining follower, and all nodes to the one that returns.
        let outage = cluster.fail_leader(cluster.group_of("k").await, Failure::Crash).await;
        cluster.expect(201, &Call::put(&key_path("k"), "new leader")).await;
        cluster.recover(outage).await;
        cluster.expect(204, &Call::put(&key_path("k"), "old leader")).await;

        // The namespaces that had no stream catch up when there is room.
        let paths: Vec<String> = names.iter().map(|name| format!("/v1/ns/{name}/keys/k")).collect();
        for path in &paths {
            cluster.decide_at(1, &Call::put(path, "v")).await;
        }
        network.set_streams_max(None);
        for path in &paths {
            while cluster.decide_at(2, &Call::get(path)).await.status != 200 {
                sleep(RETRY).await;
            }
        }
    });
}
