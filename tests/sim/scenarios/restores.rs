//! The history of a restored namespace has all writes of its clients and none of its restore. The seed draws a clock
//! that is ahead during the restore, and the restores, reshardings and crashes that follow. Restored keys have the time
//! left of their restore point, and a restore outlasts the node that imports an eventual namespace.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::http::Method;
use object_store::memory::InMemory;
use serde_json::{Value, json};
use tetrarch_backup::{Archived, Location, Part, Repository};
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::copies::{check_restore, write_and_archive};
use super::gray_failures::seconds;
use super::resharding::{order, wait_for_groups};
use super::run;
use crate::simulation::node_run::NodeRun;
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

pub(super) fn empty_repository() -> Repository {
    let place = Location::parse("s3://memory".as_ref()).unwrap();
    Repository::with_store(&place, Arc::new(InMemory::new()))
}

/// Returns an archive whose changes write and delete `code`, and set `k` to 0 in the end.
async fn archive(cluster: &Cluster, user: &User) -> Repository {
    let repository = empty_repository();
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

#[test]
fn restore_point_has_the_time_left_of_its_moment() {
    run(async |cluster| {
        let (user, repository) = (User::new(&cluster.world), empty_repository());
        for key in ["aged", "renewed"] {
            cluster.expect(201, &Call::put(&format!("{}?ttl=40s", key_path(key)), "v")).await;
        }
        let archive = write_and_archive(&user, 0, &repository, None).await.0;
        sleep(seconds(25)).await;
        let lease_of = async |path: &str| {
            let found = cluster.expect(200, &Call::get(path)).await;
            format!("/v1/leases/{}", found.header("kv-lease").unwrap())
        };
        let renew = format!("{}/renew", lease_of(&key_path("renewed")).await);
        cluster.expect(200, &Call::new(Method::POST, &renew, "")).await;
        write_and_archive(&user, 0, &repository, Some(archive)).await;
        sleep(seconds(5)).await;
        check_restore(&user, &repository, "restored").await;
        for (key, expected_ms) in [("aged", 12_000..19_000), ("renewed", 37_000..40_001)] {
            let path = lease_of(&format!("/v1/ns/restored/keys/{key}")).await;
            let lease = cluster.expect(200, &Call::get(&path)).await.json();
            let has_time = expected_ms.contains(&lease["expires_in_ms"].as_u64().unwrap());
            assert!(has_time && lease["ttl_ms"] == 40_000, "{key} has {lease}");
        }
    });
}

#[test]
fn restore_goes_on_when_its_importing_node_is_lost() {
    restore_beside_a_lost_importer(Endpoints::All);
}

#[test]
fn restore_repeats_its_import_when_its_only_endpoint_restarts() {
    restore_beside_a_lost_importer(Endpoints::One);
}

#[derive(Clone, Copy, PartialEq)]
enum Endpoints {
    All,
    One,
}

fn restore_beside_a_lost_importer(endpoints: Endpoints) {
    run(async move |cluster| {
        let (world, user, repository) =
            (&cluster.world, User::new(&cluster.world), empty_repository());
        let settings = json!({"name": "cache", "mode": "eventual", "type": "lww"});
        cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await;
        assert!(cluster.decide(&Call::put("/v1/ns/cache/keys/k", "v")).await.status < 300);
        write_and_archive(&user, 0, &repository, None).await;
        let manifest = repository.backup(None).await.unwrap();
        let parts =
            [Part { manifest: &manifest, selection: [("cache".into(), "restored".into())].into() }];
        let client = match endpoints {
            Endpoints::All => user.client_of(&world.members(), false),
            Endpoints::One => user.client_of(&[cluster.any_node()], false),
        };

        // The first node that has the key crashes before it can pass the key on. Only the single endpoint returns.
        let has_import = |run: &Arc<NodeRun>| {
            let shards = run.up().map(|node| node.shards().all()).unwrap_or_default();
            shards.iter().filter(|shard| shard.exists(b"k").unwrap()).count() == 2
        };
        let lose_importer = async {
            loop {
                if let Some(importer) = world.node_runs().into_iter().find(has_import) {
                    let outage = cluster.fail(importer.id, Failure::Crash);
                    if endpoints == Endpoints::One {
                        sleep(seconds(5)).await;
                        cluster.end(outage);
                    }
                    return importer.id;
                }
                sleep(Duration::from_micros(200)).await;
            }
        };
        let (env, began) = (user.env(), user.now());
        let restore =
            Box::pin(tetrarch_backup::restore(&repository, &parts, &client, &|_, _| {}, &env));
        let (restored, lost) = tokio::join!(restore, lose_importer);
        restored.unwrap();
        assert!(user.now() < began + seconds(30), "the restore has taken until {:?}", user.now());
        let read = Call::get("/v1/ns/restored/keys/k");
        assert_eq!(cluster.decide_at(cluster.next_node(lost), &read).await.text(), "v");
    });
}

#[test]
fn namespace_without_restore_points_keeps_the_leases_of_its_backup() {
    run(async |cluster| {
        let (user, repository) = (User::new(&cluster.world), empty_repository());
        let body = json!({"history": "0s"}).to_string();
        cluster.expect(200, &Call::new(Method::PATCH, "/v1/namespaces/default", &body)).await;
        let attach = async || {
            let grant = Call::post("/v1/leases", &json!({"ttl": "1h"}));
            let id = cluster.decide(&grant).await.json()["id"].as_str().unwrap().to_owned();
            cluster.decide(&Call::put(&key_path("service"), "v").header("kv-lease", &id)).await;
            id
        };
        let old = attach().await;
        let archive = write_and_archive(&user, 0, &repository, None).await.0;
        attach().await;
        cluster.expect(200, &Call::delete(&format!("/v1/leases/{old}"))).await;
        let archived = write_and_archive(&user, 0, &repository, Some(archive)).await.1;
        std::assert_matches!(archived, Archived::Changes(_));

        let id = repository.backup(None).await.unwrap().id;
        let manifest = repository.at(&id, u64::MAX).await.unwrap();
        let parts = [Part {
            manifest: &manifest,
            selection: [("default".into(), "restored".into())].into(),
        }];
        let (client, env) = (user.client(false), user.env());
        Box::pin(tetrarch_backup::restore(&repository, &parts, &client, &|_, _| {}, &env))
            .await
            .unwrap();
        let found = cluster.expect(200, &Call::get("/v1/ns/restored/keys/service")).await;
        let left_ms: u64 = found.header("kv-expires-in-ms").unwrap().parse().unwrap();
        assert!(left_ms > 3_500_000, "{left_ms} ms are left");
    });
}

#[test]
fn kept_ttl_outlasts_a_backup_and_mode_switches_without_history() {
    run(async |cluster| {
        let (user, repository) = (User::new(&cluster.world), empty_repository());
        let switch = async |namespace: &str, order: Value| {
            let path = format!("/v1/namespaces/{namespace}/switch");
            let job = cluster.decide(&Call::post(&path, &order)).await.json()["job"].take();
            let is_done = |view: Value| view["job"] == job && view["phase"] == "done";
            while !is_done(cluster.decide(&Call::get(&path)).await.json()) {
                sleep(seconds(1)).await;
            }
        };
        cluster
            .expect(201, &Call::post("/v1/namespaces", &json!({"name": "cache", "history": "0s"})))
            .await;
        cluster.expect(201, &Call::put("/v1/ns/cache/keys/k?ttl=10m", "v")).await;
        switch("cache", json!({"to": "eventual", "type": "lww"})).await;
        sleep(seconds(8)).await;
        assert!(cluster.decide(&Call::put("/v1/ns/cache/keys/k?ttl=keep", "w")).await.status < 300);

        write_and_archive(&user, 0, &repository, None).await;
        let manifest = repository.backup(None).await.unwrap();
        let selection = [("cache".into(), "restored".into())].into();
        let parts = [Part { manifest: &manifest, selection }];
        let (client, env) = (user.client(false), user.env());
        let restore = tetrarch_backup::restore(&repository, &parts, &client, &|_, _| {}, &env);
        Box::pin(restore).await.unwrap();

        for namespace in ["cache", "restored"] {
            switch(namespace, json!({"to": "linearizable"})).await;
            let found =
                cluster.expect(200, &Call::get(&format!("/v1/ns/{namespace}/keys/k"))).await;
            let path = format!("/v1/leases/{}", found.header("kv-lease").unwrap());
            let lease = cluster.expect(200, &Call::get(&path)).await.json();
            let has_aged = lease["expires_in_ms"].as_u64().unwrap() < 595_000;
            assert!(has_aged && lease["ttl_ms"] == 600_000, "{namespace} has {lease}");
        }
    });
}
