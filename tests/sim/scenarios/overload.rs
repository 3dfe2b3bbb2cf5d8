//! Clients offer three times what the links carry: useful work goes on, and other clients hardly notice.

use std::cell::Cell;
use std::time::Duration;

use axum::http::Method;
use futures_util::future::join_all;
use serde_json::json;
use tetrarch::model::NodeId;
use tokio::time::{Instant, sleep};

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::failover::terms;
use super::gray_failures::{near, problems, seconds};
use super::resharding::{order, wait_for_groups};
use super::run_with;
use crate::simulation::request::{ETCD_NAMESPACE, exchange};

const LINK_BYTES_PER_S: u64 = 200_000;
const VALUE_BYTES: usize = 15_000;
/// Writes a second: each crosses 2.67 of the six links on average.
const CAPACITY: u32 = 30;

/// The last status of a write, and the time of all its tries.
type End = (u16, Duration);

async fn limit_links(cluster: &Cluster) {
    cluster.expect(201, &Call::post("/v1/namespaces", &json!({"name": "noisy"}))).await;
    for (from, to) in cluster.nodes().flat_map(|a| cluster.nodes().map(move |b| (a, b))) {
        cluster.world.network.set_bandwidth(NodeId(from), NodeId(to), Some(LINK_BYTES_PER_S));
    }
}

fn large(number: u32) -> Call {
    Call::put(&format!("/v1/ns/noisy/keys/{number}"), &"x".repeat(VALUE_BYTES)).timeout(seconds(2))
}

fn small(number: u32) -> Call {
    Call::put(&key_path(&format!("q{number}?ttl=2s")), "v").timeout(seconds(5))
}

/// Begins writes evenly over some seconds. One that is refused is tried again at once, so many times in all.
async fn offer(
    cluster: &Cluster,
    count: u32,
    time: u64,
    tries: u32,
    call: impl Fn(u32) -> Call,
) -> Vec<End> {
    let write = async |number| {
        sleep(seconds(time) * number / count).await;
        let began = Instant::now();
        for _ in 0..tries {
            let response = exchange(&cluster.world, cluster.any_node(), call(number).request());
            let response = response.await.unwrap();
            if response.status != 503 {
                return (response.status, began.elapsed());
            }
            assert!(response.header("retry-after").is_some(), "{response:?}");
            assert_eq!(response.json()["outcome"], "not_applied");
        }
        (503, began.elapsed())
    };
    join_all((0..count).map(write)).await
}

fn count(ends: &[End], statuses: std::ops::Range<u16>) -> u32 {
    ends.iter().map(|it| u32::from(statuses.contains(&it.0))).sum()
}

/// Returns the p90 of writes that must all have succeeded.
fn p90(mut ends: Vec<End>) -> Duration {
    assert_eq!(count(&ends, 300..600), 0, "{ends:?}");
    ends.sort_by_key(|it| it.1);
    ends[ends.len() * 9 / 10].1
}

#[test]
fn goodput_stays_and_another_namespace_is_served() {
    run_with(near(), async |cluster| {
        limit_links(cluster).await;
        let before = terms(cluster);
        for tries in [1, 4] {
            let operator = async {
                sleep(seconds(13)).await;
                problems(cluster, 1).await
            };
            let storm = offer(cluster, 3 * CAPACITY * 15, 15, tries, large);
            let (ends, quiet, found) =
                tokio::join!(storm, offer(cluster, 75, 15, 1, small), operator);
            let (good, unknown) = (count(&ends, 200..300), count(&ends, 504..505));
            assert!(
                good >= CAPACITY * 15 * 8 / 10 && unknown <= 13,
                "goodput: {good}, {unknown} unknown"
            );
            let (quiet, after) = (p90(quiet), p90(offer(cluster, 20, 2, 1, large).await));
            println!(
                "{tries} tries: {good} good, {unknown} unknown; p90 {quiet:?} beside, {after:?} after"
            );
            assert!(quiet.max(after) < seconds(1));
            assert_eq!(found, ["Namespace noisy gets more requests than can be served in time"]);
        }
        assert_eq!(terms(cluster), before);
    });
}

#[test]
fn burst_within_its_deadlines_is_not_refused() {
    run_with(near(), async |cluster| {
        limit_links(cluster).await;
        for time in [2, 0] {
            p90(offer(cluster, CAPACITY * 7, time, 1, |it| large(it).timeout(seconds(10))).await);
        }
    });
}

/// Applying takes no simulated time, so this counts the entries that a write would wait for.
#[test]
fn costly_patches_do_not_queue_ahead_of_another_namespace() {
    run_with(near(), async |cluster| {
        let noisy = json!({"name": "noisy", "history": "0s"});
        cluster.expect(201, &Call::post("/v1/namespaces", &noisy)).await;
        let (path, document) = ("/v1/ns/noisy/keys/document", json!({"text": "x".repeat(200_000)}));
        let created = cluster.expect(201, &Call::put(path, &document.to_string())).await;
        let group = created.header("kv-group").unwrap().parse().unwrap();
        let quiet_key = cluster.key_in(group, "quiet").await;
        let patch = Call::new(Method::PATCH, path, r#"{"n":1}"#)
            .header("content-type", "application/merge-patch+json")
            .header("prefer", "return=minimal")
            .timeout(seconds(30));
        let index_of = async |call: &Call| {
            let response = exchange(&cluster.world, 1, call.request()).await.unwrap();
            assert!(response.status < 300, "{response:?}");
            response.header("kv-index").unwrap().parse::<u64>().unwrap()
        };
        index_of(&patch).await;

        let quiet = async {
            sleep(Duration::from_millis(5)).await;
            index_of(&Call::put(&key_path(&quiet_key), "v")).await
        };
        let (patches, quiet) = tokio::join!(join_all((0..60).map(|_| index_of(&patch))), quiet);
        let ahead = patches.iter().filter(|index| **index <= quiet).count();
        assert!(ahead <= 6, "{ahead} patches were applied first");
    });
}

#[test]
fn overload_of_one_leader_through_etcd_makes_no_node_sick() {
    run_with(near(), async |cluster| {
        let etcd = json!({ "name": ETCD_NAMESPACE, "layout": "etcd" });
        cluster.expect(201, &Call::post("/v1/namespaces", &etcd)).await;
        limit_links(cluster).await;
        let (before, put) =
            (terms(cluster), json!({"key": "aw==", "value": "eHh4".repeat(VALUE_BYTES / 3)}));
        let ends = offer(cluster, 40 * 25, 25, 1, |_| Call::post("/v3/kv/put", &put)).await;
        let (good, refused) = (count(&ends, 200..300), count(&ends, 429..430));
        assert!(good >= 300 && good + refused == 1_000, "{good} good, {refused} refused");
        assert_eq!(terms(cluster), before);
    });
}

#[test]
fn eventual_writes_that_wait_for_acks_keep_their_goodput() {
    run_with(near(), async |cluster| {
        cluster
            .expect(
                201,
                &Call::post(
                    "/v1/namespaces",
                    &json!({"name": "ev", "mode": "eventual", "type": "lww"}),
                ),
            )
            .await;
        limit_links(cluster).await;
        sleep(seconds(2)).await;
        let value = "x".repeat(VALUE_BYTES);
        let write =
            |it| Call::put(&format!("/v1/ns/ev/keys/{it}?ack=2"), &value).timeout(seconds(2));
        let (ends, quiet) = tokio::join!(
            offer(cluster, 4 * CAPACITY * 10, 10, 1, write),
            offer(cluster, 30, 10, 1, small)
        );
        let (good, unknown) = (count(&ends, 200..300), count(&ends, 504..505));
        assert!(good >= CAPACITY * 10 && unknown <= 12, "{good} good, {unknown} unknown");
        assert!(p90(quiet) < seconds(1));
    });
}

#[test]
fn lost_quorum_is_no_overload() {
    run_with(near(), async |cluster| {
        limit_links(cluster).await;
        let _outages = [2, 3].map(|node| cluster.fail(node, Failure::Crash));
        let write = async |number| {
            sleep(seconds(1) + seconds(8) * number / 400).await;
            let response = exchange(&cluster.world, 1, large(number).request()).await;
            assert_ne!(response.unwrap().json()["code"], "overloaded", "write {number}");
        };
        join_all((0..400).map(write)).await;
    });
}

/// Holds a lock with a short lease until the storm is over.
async fn hold_lock(cluster: &Cluster, number: u32, is_over: &Cell<bool>) {
    let path = format!("/v1/ns/noisy/locks/{number}");
    let held =
        cluster.decide(&Call::post(&path, &json!({"ttl": "5s"})).timeout(seconds(2))).await.json();
    let renew = format!("/v1/leases/{}/renew", held["lease"].as_str().unwrap());
    while !is_over.get() {
        cluster.expect(200, &Call::new(Method::POST, &renew, "").timeout(seconds(2))).await;
        sleep(seconds(1)).await;
    }
    let released = cluster.decide(&Call::delete(&format!("{path}?token={}", held["token"]))).await;
    assert!(released.status < 300, "{released:?}");
}

#[test]
fn leases_last_and_refusals_hold_beside_a_resharding() {
    run_with(near(), async |cluster| {
        limit_links(cluster).await;
        let is_over = Cell::new(false);
        // Few large values, so that the copies stay short, and a key that shows the effect of each write.
        let write = |number: u32| {
            let (tag, value) = (number % 12, "x".repeat(VALUE_BYTES));
            let then = json!([{"put": format!("{{{tag}}}"), "value": value}, {"put": format!("n{{{}}}/{number}", number % 24), "value": ""}]);
            Call::post("/v1/ns/noisy/txn", &json!({"then": then})).timeout(seconds(3))
        };
        let storm = async {
            sleep(seconds(1)).await;
            let resharding = async {
                sleep(seconds(3)).await;
                order(cluster, 6).await;
                wait_for_groups(cluster, 6).await;
            };
            let ends = tokio::join!(
                offer(cluster, 3 * CAPACITY * 20, 20, 1, write),
                offer(cluster, 20, 20, 4, small),
                resharding
            );
            is_over.set(true);
            ends.0
        };
        let (ends, _) =
            tokio::join!(storm, join_all((0..6).map(|it| hold_lock(cluster, it, &is_over))));
        println!("{:?}", [200..300, 503..504, 504..505].map(|it| count(&ends, it)));
        assert!(count(&ends, 200..300) > 100 && count(&ends, 503..504) > 100);
        sleep(seconds(8)).await;
        let keys = cluster
            .expect(200, &Call::get("/v1/ns/noisy/keys?prefix=n&fields=key&limit=5000"))
            .await
            .text();
        for (number, (status, _)) in ends.iter().enumerate().filter(|(_, end)| end.0 != 504) {
            assert_eq!(
                keys.contains(&format!("/{number}\"")),
                *status < 300,
                "write {number}: {status}"
            );
        }
        let left =
            cluster.expect(200, &Call::get("/v1/ns/default/keys?prefix=q&fields=count")).await;
        assert_eq!(left.json()["count"], 0, "keys with a TTL expire");
    });
}

fn batch(namespace: &str, lines: &[serde_json::Value]) -> Call {
    let body: Vec<String> = lines.iter().map(ToString::to_string).collect();
    let call = Call::new(Method::POST, &format!("/v1/ns/{namespace}/batch"), &body.join("\n"));
    call.header("content-type", "application/x-ndjson").header("idempotency-key", "batch")
}

#[test]
fn retry_of_a_refused_batch_keeps_the_order_of_each_key() {
    run_with(near(), async |cluster| {
        limit_links(cluster).await;
        let put = |key| json!({"put": format!("k{key}"), "value": "x".repeat(200_000)});
        let delete = |key| json!({"delete": format!("k{key}")});
        let call = batch("noisy", &[put(1), delete(1)]).timeout(seconds(3));
        let refused = async {
            sleep(seconds(6)).await;
            cluster.send(1, &call).await.unwrap().text()
        };
        let storm = offer(cluster, 4 * CAPACITY * 7, 7, 1, |it| large(it).timeout(seconds(5)));
        assert!(tokio::join!(storm, refused).1.contains("overloaded"));
        let retried = cluster.send(1, &call.timeout(seconds(20))).await.unwrap().text();
        assert!(!retried.contains("overloaded"), "{retried}");
        cluster.expect(404, &Call::get("/v1/ns/noisy/keys/k1")).await;
    });
}
