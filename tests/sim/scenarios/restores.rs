//! The history of a restored namespace has all writes of its clients and none of its restore. The seed draws a clock
//! that is ahead during the restore, and the restores, reshardings and crashes that follow.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use object_store::memory::InMemory;
use serde_json::{Value, json};
use tetrarch_backup::{Location, Repository};
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::copies::{check_restore, write_and_archive};
use super::gray_failures::seconds;
use super::resharding::{order, wait_for_groups};
use super::run;
use crate::simulation::swarm::user::User;

const KEY: &str = "/v1/ns/restored/keys/k";

async fn history(cluster: &Cluster, key: &str) -> Value {
    cluster.expect(200, &Call::get(&format!("/v1/ns/restored/history?key={key}"))).await.json()
}

/// Rolls all keys back, and returns the value of `k`.
async fn roll_back(cluster: &Cluster, at: &Value) -> String {
    let call = |body| Call::post("/v1/ns/restored/rollback?prefix=", &body).timeout(seconds(10));
    let plan = cluster.expect(200, &call(json!({"at": at, "dry_run": true}))).await.json();
    cluster
        .expect(200, &call(json!({"cursor": plan["start"]})).header("kv-confirm", "prefix"))
        .await;
    assert_eq!(cluster.decide(&Call::get("/v1/ns/restored/keys/code")).await.status, 404);
    cluster.expect(200, &Call::get(KEY)).await.text()
}

/// Returns an archive whose changes write and delete `code`, and set `k` to 0 in the end.
async fn archive(cluster: &Cluster, user: &User) -> Repository {
    let place = Location::parse("s3://memory".as_ref()).unwrap();
    let repository = Repository::with_store(&place, Arc::new(InMemory::new()));
    let mut archive = write_and_archive(user, 0, &repository, None).await.0;
    let (code, key) = (key_path("code"), key_path("k"));
    let secret = Call::put(&format!("{code}?ttl=1h"), "secret");
    for calls in [[secret, Call::put(&key, "old")], [Call::delete(&code), Call::put(&key, "0")]] {
        for call in &calls {
            assert!(cluster.decide(call).await.status < 300, "{call}");
        }
        archive = write_and_archive(user, 0, &repository, Some(archive)).await.0;
    }
    repository
}

#[test]
fn random_events_leave_the_history_of_a_restored_namespace() {
    run(async |cluster| {
        let (world, user) = (&cluster.world, User::new(&cluster.world));
        let repository = archive(cluster, &user).await;
        if world.random_below(2) == 0 {
            order(cluster, 2).await;
            wait_for_groups(cluster, 2).await;
        }
        let (clock, ahead) = (world.wall_offset(cluster.any_node()), 1 + world.random_below(10));
        clock.store(i64::try_from(ahead * 1_000).unwrap(), Ordering::Relaxed);
        check_restore(&user, &repository, "restored").await;
        let mut times = vec![history(cluster, "k").await["earliest"].take()];
        clock.store(0, Ordering::Relaxed);
        sleep(seconds(ahead + 1)).await;
        let first_restore = 1 + world.random_below(4);
        for round in 1..=4 {
            cluster.expect(204, &Call::put(KEY, &round.to_string())).await;
            times.push(history(cluster, "k").await["versions"][0]["time"].take());
            match if round == first_restore { 0 } else { world.random_below(3) } {
                0 => check_restore(&user, &repository, &format!("copy-{round}")).await,
                1 => {
                    order(cluster, 3 + round).await;
                    wait_for_groups(cluster, 3 + round).await;
                }
                _ => cluster.recover(cluster.fail(cluster.any_node(), Failure::Crash)).await,
            }
        }
        assert_eq!(history(cluster, "code").await["versions"], json!([]));
        let page = history(cluster, "k").await;
        let values = page["versions"].as_array().unwrap().iter().map(|it| &it["row"]["value"]);
        assert!(values.eq(["4", "3", "2", "1", "0"]), "{page}");
        for units in [0, 1] {
            let path = format!("/v1/ns/restored/watch?since=start&units={units}");
            let first = Call::get(&path).header("prefer", "wait=1");
            let first = cluster.expect(200, &first).await.json();
            let mut events = first["events"].as_array().unwrap().iter();
            assert_eq!(events.find(|it| it["key"].is_string()).unwrap()["value"], "1", "{first}");
        }
        for (round, at) in times.iter().enumerate() {
            assert_eq!(roll_back(cluster, at).await, round.to_string(), "at {at}");
        }
    });
}
