//! Watches with `read=stale` start at a node that is cut off, say so, and go on when it is back.

use std::time::Duration;

use serde_json::{Value, json};
use tetrarch::client::ReadMode;
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::run;
use crate::simulation::request::Response;
use crate::simulation::swarm::user::User;

/// The node that is cut off.
const ALONE: u64 = 1;

/// A node of the majority.
const OTHER: u64 = 2;

/// The time after which a node has noticed that it is cut off.
const NOTICED: Duration = Duration::from_secs(10);

fn poll(query: &str) -> Call {
    let call = Call::get(&format!("/v1/ns/default/watch?{query}"));
    call.header("prefer", "wait=1").wait(Duration::from_secs(1))
}

fn events_of(response: &Response) -> Vec<Value> {
    assert!(response.status < 300, "{}", response.text());
    match response.status {
        204 => Vec::new(),
        _ => response.json()["events"].as_array().unwrap().clone(),
    }
}

fn cursor_of(response: &Response) -> String {
    response.header("kv-cursor").unwrap().to_owned()
}

/// Polls at a node until an event has a type. Returns the keys before that event, and the event.
async fn poll_until(
    cluster: &Cluster,
    node: u64,
    options: &str,
    start: &str,
    kind: &str,
) -> (Vec<String>, Value) {
    let (mut keys, mut start) = (Vec::new(), start.to_owned());
    for _ in 0..30 {
        let response = cluster.decide_at(node, &poll(&format!("{options}&{start}"))).await;
        for event in events_of(&response) {
            if event["type"] == kind {
                return (keys, event);
            }
            keys.extend(event["key"].as_str().map(str::to_owned));
        }
        start = format!("since={}", cursor_of(&response));
    }
    panic!("no {kind} follows {keys:?}");
}

fn since(event: &Value) -> String {
    format!("since={}", event["cursor"].as_str().unwrap())
}

#[test]
fn stale_watch_starts_at_a_cut_off_node_and_goes_on() {
    run(async |cluster| {
        cluster.expect(201, &Call::put(&key_path("old"), "v")).await;
        poll_until(cluster, ALONE, "read=stale", "since=start", "put").await;
        // The node gets a report that covers the write.
        sleep(Duration::from_secs(2)).await;
        let outage = cluster.fail(ALONE, Failure::Partition);
        sleep(NOTICED).await;
        cluster.decide_at(OTHER, &Call::put(&key_path("new"), "v")).await;

        for (query, code) in [("", "unavailable"), ("&read=bounded&max_staleness=9s", "too_stale")]
        {
            let refused = cluster.send_once(ALONE, &poll(&format!("initial=1{query}"))).await;
            assert_eq!(refused.unwrap().json()["code"], code);
        }
        let mut starts = Vec::new();
        for options in ["read=stale", "read=stale&units=1", "read=bounded&max_staleness=1h"] {
            let (keys, synced) = poll_until(cluster, ALONE, options, "initial=1", "synced").await;
            assert_eq!((keys, &synced["stale"]), (vec!["old".to_owned()], &json!(true)));
            assert!(synced["age_ms"].as_u64() > Some(9_000), "{synced}");
            starts.push((options, since(&synced)));
        }

        // A cursor of the majority does not go back to the stale replicas.
        let (_, ahead) = poll_until(cluster, OTHER, "read=stale", &starts[0].1, "put").await;
        let idle = cluster.decide_at(ALONE, &poll(&format!("read=stale&{}", since(&ahead)))).await;
        assert!(idle.header("kv-read").unwrap().starts_with("stale; age"));
        let resumed = cluster.decide_at(OTHER, &poll(&format!("since={}", cursor_of(&idle)))).await;
        assert_eq!((idle.status, resumed.status), (204, 204));

        cluster.recover(outage).await;
        for (options, start) in starts {
            let (_, put) = poll_until(cluster, ALONE, options, &start, "put").await;
            assert_eq!(put["key"], "new", "{options}");
        }
    });
}

#[test]
fn mirror_loads_at_a_node_that_has_restarted_alone() {
    run(async |cluster| {
        cluster.expect(201, &Call::put(&key_path("old"), "v")).await;
        poll_until(cluster, ALONE, "read=stale", "since=start", "put").await;
        // A later entry makes the commit of the first one durable.
        cluster.expect(204, &Call::put(&key_path("old"), "w")).await;
        sleep(NOTICED).await;
        let outage = cluster.fail(ALONE, Failure::Partition);
        let _ends_with_the_partition = cluster.fail(ALONE, Failure::Crash);
        cluster.world.start_node(ALONE);

        let (keys, synced) = poll_until(cluster, ALONE, "read=stale", "initial=1", "synced").await;
        assert_eq!(keys, ["old"]);
        assert_eq!((&synced["stale"], synced.get("age_ms")), (&json!(true), None));
        let client = User::new(&cluster.world).client_of(&[ALONE], true);
        let mirror = client.with_range_reads(ReadMode::Stale).mirror("default", b"").await.unwrap();
        assert_eq!(mirror.snapshot().unwrap().len(), 1);
        assert_eq!((mirror.is_stale(), mirror.age()), (true, Duration::MAX));

        cluster.recover(outage).await;
        cluster.expect(201, &Call::put(&key_path("new"), "v")).await;
        let has_both = || mirror.snapshot().unwrap().len() == 2;
        cluster.wait_until("the mirror follows changes", has_both).await;
        cluster.wait_until("its age is known", || mirror.age() < NOTICED).await;
    });
}

#[test]
fn units_never_follow_a_view_with_half_a_transaction() {
    run(async |cluster| {
        let (one, other) = (cluster.key_in(1, "k").await, cluster.key_in(2, "k").await);
        let puts = json!({"then": [{"put": one, "value": "v"}, {"put": other, "value": "v"}]});
        let txn = Call::post("/v1/ns/default/txn", &puts);
        cluster.expect(200, &txn).await;
        // All nodes get commit reports.
        sleep(Duration::from_secs(2)).await;
        // The cursors of a watch without units stand for the views of stale replicas.
        let (_, half) = poll_until(cluster, OTHER, "read=stale", "since=start", "put").await;
        let (_, whole) = poll_until(cluster, OTHER, "read=stale", &since(&half), "put").await;

        let end = cluster.decide(&poll(&format!("read=stale&units=1&{}", since(&half)))).await;
        assert_eq!((end.status, &end.json()["code"]), (410, &json!("history_trimmed")));

        cluster.expect(200, &txn).await;
        let (keys, _) =
            poll_until(cluster, OTHER, "read=stale&units=1", &since(&whole), "commit").await;
        assert_eq!(keys, [one, other]);
    });
}
