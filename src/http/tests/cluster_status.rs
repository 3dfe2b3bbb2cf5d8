//! Tests of the linearizable form of the cluster status.

use std::time::Duration;

use super::access::secure;
use super::*;
use tetrarch_wire::{CLUSTER_PATH, ClusterView};

const LINEARIZABLE: &str = "/v1/cluster?linearizable=1";
const MOMENT: Duration = Duration::from_millis(50);

fn epoch_of(answer: &Answer) -> u64 {
    assert_eq!(answer.status, 200, "{:?}", answer.body);
    serde_json::from_slice::<ClusterView>(&answer.body).unwrap().epoch
}

#[tokio::test(start_paused = true)]
async fn linearizable_status_waits_for_the_newest_catalog() {
    let first = TestApi::new(8);
    let world = &first.world;
    let third = TestApi::of(world.service(3, true), Arc::clone(world), HttpOptions::default());
    let old_epoch = epoch_of(&third.request("GET", LINEARIZABLE, "").await);

    world.hold(3);
    assert_eq!(first.request("POST", "/v1/namespaces", r#"{"name":"n"}"#).await.status, 201);
    assert_eq!(epoch_of(&third.request("GET", CLUSTER_PATH, "").await), old_epoch);
    assert_eq!(third.request("GET", LINEARIZABLE, "").await.problem().code, "unavailable");

    let catch_up = async {
        tokio::time::sleep(MOMENT).await;
        world.release(3);
    };
    let (answer, ()) = tokio::join!(third.request("GET", LINEARIZABLE, ""), catch_up);
    assert!(epoch_of(&answer) > old_epoch);
}

#[tokio::test(start_paused = true)]
async fn linearizable_status_shows_a_first_catalog_to_no_stranger() {
    let api = TestApi::new(8);
    secure(&api.world);
    let catalog = api.world.catalog.send_replace(None);
    let publish = async {
        tokio::time::sleep(MOMENT).await;
        api.world.catalog.send_replace(catalog);
    };
    let (answer, ()) = tokio::join!(api.request("GET", LINEARIZABLE, ""), publish);
    assert_eq!(answer.problem().code, "unavailable");
    assert_eq!(api.request("GET", LINEARIZABLE, "").await.status, 401);
}
