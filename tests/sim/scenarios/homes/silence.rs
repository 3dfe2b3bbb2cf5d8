//! A home that does not respond is unknown: it is not empty for a ceiling, and no error for the lists of the others.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tetrarch::service::limits::LIST_SILENCE_MAX;
use tetrarch_backup::Part;
use tokio::time::{Instant, sleep};

use super::{
    HOME, ORDERS, back_up, change, create_home, grant, nodes_in, order_path, regions, text_of,
};
use crate::scenarios::call::Call;
use crate::scenarios::cluster::{Cluster, Failure};
use crate::scenarios::run_with;
use crate::simulation::faults::cut_off_zone;
use crate::simulation::swarm::user::User;

/// A node outside the home's zone.
const OUTSIDE: u64 = 2;

/// The time in which all nodes notice a partition.
const NOTICED: Duration = Duration::from_secs(8);

const CEILING_BYTES: u64 = 1_000;

/// Waits until a node counts the full ceiling, with these namespaces unreported. It must then refuse a write.
async fn expect_full(cluster: &Cluster, node: u64, unreported: &Value) {
    for _ in 0..20 {
        let list = cluster.decide_at(node, &Call::get("/v1/cluster/ceilings")).await.json();
        let ceiling = &list["ceilings"][0];
        if ceiling["used_bytes"].as_u64() >= Some(CEILING_BYTES)
            && ceiling["unreported"] == *unreported
        {
            let put = Call::put("/v1/ns/default/keys/more", "v");
            assert_eq!(cluster.decide_at(node, &put).await.status, 507, "at node {node}");
            return;
        }
        sleep(Duration::from_secs(1)).await;
    }
    panic!("the ceiling forgets a silent home at node {node}");
}

#[test]
fn ceiling_keeps_the_usage_of_a_cut_off_home_across_restarts() {
    run_with(regions(7), async |cluster| {
        create_home(cluster, ORDERS, HOME).await;
        cluster.expect(201, &Call::put(&order_path("large"), &"v".repeat(1_000))).await;
        let ceiling = json!({"pattern": "*", "bytes": CEILING_BYTES});
        cluster.expect(200, &Call::post("/v1/cluster/ceilings", &ceiling)).await;
        let inside = nodes_in(cluster, HOME);
        let outside: Vec<u64> = cluster.nodes().filter(|node| !inside.contains(node)).collect();
        for node in &outside {
            expect_full(cluster, *node, &Value::Null).await;
        }
        let partition = async {
            expect_full(cluster, OUTSIDE, &json!([ORDERS])).await;
            let described = Call::get(&format!("/v1/namespaces/{ORDERS}"));
            let namespace = cluster.decide_at(OUTSIDE, &described).await.json();
            assert!(
                namespace["bytes"].is_null() && namespace["overhead_bytes"].is_null(),
                "{namespace}"
            );
            // No process that has heard from the home is left.
            let outages: Vec<_> =
                outside.iter().map(|node| cluster.fail(*node, Failure::Crash)).collect();
            for outage in outages {
                cluster.world.start_node(outage.node);
            }
            expect_full(cluster, OUTSIDE, &json!([ORDERS])).await;
        };
        cut_off_zone(&cluster.world, HOME, partition).await;
    });
}

/// Returns the ids in the partial list of leases at a node, and what it lacks.
async fn list_leases(cluster: &Cluster, node: u64) -> (BTreeSet<String>, Vec<Value>) {
    let (mut ids, mut cursor, mut waits) = (BTreeSet::new(), String::new(), 0);
    loop {
        let call = Call::get(&format!("/v1/leases?partial=1&limit=1{cursor}"));
        let began = Instant::now();
        let response = cluster.send_once(node, &call).await.unwrap();
        waits += began.elapsed().as_millis() / LIST_SILENCE_MAX.as_millis();
        assert_eq!(response.status, 200, "{}", response.text());
        let page = response.json();
        ids.extend(page["leases"].as_array().unwrap().iter().map(|lease| text_of(&lease["id"])));
        let Some(next) = page["next"].as_str() else {
            assert!(waits <= 1, "the list has waited {waits} times for silent groups");
            return (ids, page["missing"].as_array().cloned().unwrap_or_default());
        };
        cursor = format!("&cursor={next}");
        if page["missing"].is_array() {
            let whole = Call::get(&format!("/v1/leases?cursor={next}"));
            assert_eq!(cluster.send_once(node, &whole).await.unwrap().code(), "invalid_cursor");
        }
    }
}

fn field_of(parts: &[Value], name: &str) -> Value {
    parts.iter().map(|part| part[name].clone()).collect()
}

#[test]
fn partial_lists_name_what_a_partition_hides() {
    run_with(regions(7), async |cluster| {
        create_home(cluster, ORDERS, HOME).await;
        create_home(cluster, "second", HOME).await;
        let granted = async |call: Call| text_of(&cluster.expect(201, &call).await.json()["id"]);
        let shared = granted(Call::post("/v1/leases", &json!({"ttl": "1h"}))).await;
        let of_home = BTreeSet::from([granted(grant()).await, granted(grant()).await]);
        let (all, missing) = list_leases(cluster, OUTSIDE).await;
        assert_eq!((all.len(), missing.len()), (3, 0));
        let partition = async {
            sleep(NOTICED).await;
            let (ids, missing) = list_leases(cluster, OUTSIDE).await;
            assert_eq!(ids, BTreeSet::from([shared]));
            assert_eq!(field_of(&missing, "ns"), json!([ORDERS, "second"]));
            let (ids, missing) = list_leases(cluster, 1).await;
            assert_eq!(ids, of_home);
            assert_eq!(field_of(&missing, "group"), json!([0, 1, 2]));

            let locks = |query: &str| {
                Call::get(&format!("/v1/ns/{ORDERS}/locks{query}")).timeout(Duration::from_secs(1))
            };
            let partial = cluster.send_once(OUTSIDE, &locks("?partial=1")).await.unwrap().json();
            assert_eq!(partial["missing"][0]["zone"], HOME, "{partial}");
            assert_eq!(cluster.send_once(OUTSIDE, &locks("")).await.unwrap().status, 503);
        };
        cut_off_zone(&cluster.world, HOME, partition).await;
    });
}

#[test]
fn restore_into_a_cut_off_zone_is_refused_and_a_move_from_it_is_recorded() {
    run_with(regions(9), async |cluster| {
        create_home(cluster, ORDERS, HOME).await;
        let (repository, manifest) = back_up(cluster, OUTSIDE).await;
        let partition = async {
            sleep(NOTICED).await;
            let user = User::new(&cluster.world);
            let (client, env) = (user.client_of(&[OUTSIDE], true), user.env());
            let selection = [(ORDERS.to_owned(), "copy".to_owned())].into();
            let parts = [Part { manifest: &manifest, selection }];
            let restore = tetrarch_backup::restore(&repository, &parts, &client, &|_, _| {}, &env);
            let refusal = format!("{:?}", Box::pin(restore).await.err());
            assert!(refusal.contains("cannot take a home now"), "{refusal}");
            let creation = Call::post("/v1/namespaces", &json!({"name": "copy"}));
            assert_eq!(cluster.decide_at(OUTSIDE, &creation).await.status, 201, "the name is free");

            let moved = change(&json!({"home": super::ABROAD})).timeout(Duration::from_secs(2));
            let problem = cluster.send_once(OUTSIDE, &moved).await.unwrap().json();
            assert_eq!(problem["outcome"], "applied", "{problem}");
            assert!(
                text_of(&problem["detail"]).contains("move to zone-2 is recorded"),
                "{problem}"
            );
        };
        cut_off_zone(&cluster.world, HOME, partition).await;
    });
}
