//! A reader that cannot get a right copy gets an error: after a gap in the history, and while the time is unknown.

use std::sync::atomic::Ordering;

use axum::body::BodyDataStream;
use axum::http::Method;
use futures_util::StreamExt;
use serde_json::json;
use tetrarch_backup::{CutPolicy, Source};
use tokio::time::sleep;
use tower::ServiceExt;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::gray_failures::seconds;
use super::restores::empty_repository;
use super::run;
use crate::simulation::request::exchange;
use crate::simulation::swarm::user::User;

const HOUR_MS: i64 = 3_600_000;

async fn create(cluster: &Cluster, settings: serde_json::Value) {
    cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await;
}

/// Opens a stream, and reads its first chunk.
async fn open(cluster: &Cluster, path: &str) -> BodyDataStream {
    let router = cluster.world.node_run(cluster.any_node()).unwrap().up().unwrap().router().clone();
    let Ok(response) =
        router.oneshot(Call::get(path).header("accept", "application/x-ndjson").request()).await;
    assert_eq!(response.status(), 200);
    let mut body = response.into_body().into_data_stream();
    body.next().await.unwrap().unwrap();
    body
}

async fn rest_of(body: BodyDataStream) -> String {
    let chunks: Vec<_> = body.map(Result::unwrap).collect().await;
    String::from_utf8(chunks.concat()).unwrap()
}

#[test]
fn slow_scan_and_watch_end_at_a_gap_in_the_history() {
    run(async |cluster| {
        create(cluster, json!({"name": "bank", "layout": "ordered", "history": "1h"})).await;
        for first in (0..3_000).step_by(100) {
            let puts = (first..first + 100)
                .map(|key| json!({"put": format!("k{key}"), "value": "v".repeat(3_000)}));
            let txn = json!({"then": Vec::from_iter(puts)});
            cluster.expect(200, &Call::post("/v1/ns/bank/txn", &txn)).await;
        }
        let scan = open(cluster, "/v1/ns/bank/keys").await;
        let watch = open(cluster, "/v1/ns/bank/watch?prefix=z").await;
        for (history, value) in [("0s", "in the gap"), ("1h", "after the gap")] {
            let body = json!({"history": history}).to_string();
            cluster.expect(200, &Call::new(Method::PATCH, "/v1/namespaces/bank", &body)).await;
            sleep(seconds(cluster.world.random_below(3))).await;
            cluster.decide(&Call::put("/v1/ns/bank/keys/z", value)).await;
        }
        let scanned = rest_of(scan).await;
        let last = scanned.lines().last().unwrap();
        assert!(
            last.contains("view_gone") && !scanned.contains("the gap\""),
            "the scan ends with {last}"
        );
        let watched = rest_of(watch).await;
        assert!(!watched.contains("after the gap"), "the watch has {watched}");
    });
}

#[test]
fn deadlines_are_refused_until_a_majority_agrees_on_the_time() {
    run(async |cluster| {
        let world = &cluster.world;
        cluster.expect(201, &Call::put(&format!("{}?ttl=30m", key_path("k")), "v")).await;
        for (node, offset_ms) in [(1, HOUR_MS), (2, -HOUR_MS)] {
            world.wall_offset(node).store(offset_ms, Ordering::Relaxed);
        }
        sleep(seconds(40)).await;
        let source = async |node| {
            cluster.decide_at(node, &Call::get("/v1/time")).await.json()["source"].take()
        };
        let scan = Call::get("/v1/ns/default/keys?deadlines=1");
        assert_eq!([source(1).await, source(3).await], ["unknown", "majority"]);
        assert_eq!(exchange(world, 1, scan.request()).await.unwrap().status, 503);
        assert_eq!(cluster.decide_at(1, &Call::get("/v1/ns/default/keys")).await.status, 200);
        let client = User::new(world).client_of(&[1], true);
        let refused = client.export_key("default", "k".into()).await.unwrap_err();
        assert!(refused.to_string().contains("no majority"), "{refused}");

        // The deadline of a value that is replaced now is not guessed later.
        assert_eq!(cluster.decide_at(1, &Call::put(&key_path("k"), "new")).await.status, 204);
        world.wall_offset(2).store(0, Ordering::Relaxed);
        sleep(seconds(6)).await;
        assert_eq!(source(1).await, "majority");
        let versions = cluster.expect(200, &Call::get("/v1/ns/default/history?key=k")).await.json();
        let plan = json!({"version": versions["versions"][1]["id"], "dry_run": true});
        let planned =
            cluster.expect(200, &Call::post("/v1/ns/default/rollback?key=k", &plan)).await.json();
        assert_eq!(planned["changes"][0]["refused"], true, "{planned}");
    });
}

#[test]
fn isolated_node_exports_no_eventual_namespace_whose_keys_its_clock_hides() {
    run(async |cluster| {
        create(cluster, json!({"name": "cache", "mode": "eventual", "type": "lww"})).await;
        let put = Call::put("/v1/ns/cache/keys/k?ttl=30m", "v");
        assert!(cluster.decide_at(1, &put).await.status < 300);
        sleep(seconds(6)).await;
        let outage = cluster.fail(1, Failure::Partition);
        sleep(seconds(40)).await;
        let scan = Call::get("/v1/ns/cache/keys?deadlines=1");
        assert_eq!(cluster.send(1, &scan).await.unwrap().json()["items"][0]["key"], "k");
        cluster.world.wall_offset(1).store(HOUR_MS, Ordering::Relaxed);
        let refused = exchange(&cluster.world, 1, scan.request()).await.unwrap();
        assert!(refused.text().contains("only by the clock of this node"), "{}", refused.text());
        cluster.end(outage);
    });
}

#[test]
fn backup_is_dated_by_an_endpoint_that_knows_the_time() {
    run(async |cluster| {
        let user = User::new(&cluster.world);
        sleep(seconds(6)).await;
        let outage = cluster.fail(3, Failure::Crash);
        cluster.world.wall_offset(2).store(HOUR_MS, Ordering::Relaxed);
        sleep(seconds(70)).await;
        let env = user.env();
        let back_up = async |endpoints: &[u64]| {
            let source = Source {
                client: user.client_of(endpoints, true),
                bytes_per_second: None,
                cut_policy: CutPolicy::Required,
                progress: &|_, _| {},
                warn: &|warning| panic!("{warning}"),
            };
            Box::pin(tetrarch_backup::create(&empty_repository(), source, &env)).await
        };
        let made = back_up(&[2, 1]).await.unwrap();
        assert!(made.moment_ms <= Some(env.clock.wall_ms()), "{:?}", made.moment_ms);
        let refused = back_up(&[2]).await.unwrap_err();
        assert!(format!("{refused:?}").contains("no majority"), "{refused:?}");
        cluster.end(outage);
    });
}

#[test]
fn version_that_has_left_an_expired_lease_gets_no_deadline() {
    run(async |cluster| {
        let attach = async |ttl: &str| {
            let lease =
                cluster.decide(&Call::post("/v1/leases", &json!({"ttl": ttl}))).await.json();
            let put =
                Call::put(&key_path("k"), ttl).header("kv-lease", lease["id"].as_str().unwrap());
            assert!(cluster.decide(&put).await.status < 300);
        };
        cluster.expect(201, &Call::put(&key_path("a"), "v")).await;
        attach("5s").await;
        let scan = "/v1/ns/default/keys?deadlines=1&limit=1";
        let first_page = cluster.expect(200, &Call::get(scan)).await.json();
        attach("1h").await;
        sleep(seconds(10)).await;
        let next = format!("{scan}&cursor={}", first_page["next"].as_str().unwrap());
        let item = cluster.expect(200, &Call::get(&next)).await.json()["items"][0].take();
        // A past deadline would make an import drop a key that has never expired.
        assert!(item["value"] == "5s" && item["expires_at_ms"].is_null(), "{item}");
    });
}
