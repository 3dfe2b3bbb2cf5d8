//! Scans, rollbacks and backups that take longer than the history succeed, or fail at once if the disks are full.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::http::Method;
use futures_util::TryStreamExt;
use serde_json::{Value, json};
use tetrarch::client::{Item, ScanRequest};
use tetrarch_backup::{Archive, BackupError, CutPolicy, Repository, Source, time_text};
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::copies::check_restore;
use super::gray_failures::seconds;
use super::resharding::{order, wait_for_groups};
use super::restores::empty_repository;
use super::run_with;
use crate::simulation::plan::Plan;
use crate::simulation::swarm::user::User;

/// A pause of a reader, of which four are longer than the history with its minute of grace.
const PAUSE: Duration = Duration::from_secs(19);

const KEYS: u64 = 8;
const SCAN: &str = "/v1/ns/default/keys?prefix=k&limit=1&deadlines=1";
const HOLDS: &str = "tetrarch_state_history_holds";

/// Few heartbeats leave the processor to the long waits.
fn plan(groups: u64) -> Plan {
    let heartbeat = Duration::from_millis(300);
    Plan { groups, heartbeat, segment_bytes: 128 << 10, ..super::plan() }
}

async fn shorten_history(cluster: &Cluster, history: &str) {
    let body = json!({"history": history}).to_string();
    cluster.expect(200, &Call::new(Method::PATCH, "/v1/namespaces/default", &body)).await;
}

/// Sets all keys to a value, in one transaction.
async fn put_all(cluster: &Cluster, value: &str) {
    put_each(cluster, json!({"value": value})).await;
}

async fn put_each(cluster: &Cluster, fields: Value) {
    let put = |number| {
        let mut put = fields.clone();
        put["put"] = format!("k{number}").into();
        put
    };
    let txn = json!({"then": Vec::from_iter((0..KEYS).map(put))});
    cluster.expect(200, &Call::post("/v1/ns/default/txn", &txn).timeout(seconds(5))).await;
}

async fn next_page(cluster: &Cluster, page: &Value) -> Value {
    let path = format!("{SCAN}&cursor={}", page["next"].as_str().unwrap());
    cluster.decide(&Call::get(&path).timeout(seconds(5))).await.json()
}

/// Reads a page after a pause, which must have the old value.
async fn read_slowly(cluster: &Cluster, page: &mut Value) {
    sleep(PAUSE).await;
    *page = next_page(cluster, page).await;
    assert_eq!(page["items"][0]["value"], "old", "{page}");
}

#[test]
fn scan_keeps_its_view_and_deadlines_until_it_stops() {
    run_with(plan(2), async |cluster| {
        shorten_history(cluster, "5s").await;
        put_each(cluster, json!({"value": "old", "ttl": "1h"})).await;
        let mut page = cluster.expect(200, &Call::get(SCAN)).await.json();
        let other = cluster.expect(200, &Call::get(SCAN)).await.json();
        put_all(cluster, "new").await;
        for _ in 0..4 {
            read_slowly(cluster, &mut page).await;
        }
        // A replica that restarts now cannot hold the view again.
        let node = cluster.any_node();
        cluster.recover(cluster.fail(node, Failure::Crash)).await;
        read_slowly(cluster, &mut page).await;
        assert!(page["items"][0]["expires_at_ms"].is_u64(), "{page}");
        assert!(cluster.metric(cluster.next_node(node), HOLDS).await > Some(0));
        for path in ["history?key=k0", "watch?prefix=k&since=start&prev=1"] {
            let call = Call::get(&format!("/v1/ns/default/{path}")).header("prefer", "wait=1");
            let text = cluster.decide(&call.wait(seconds(1))).await.text();
            assert!(!text.contains("\"old\""), "another reader gets an expired value: {text}");
        }

        sleep(seconds(65)).await;
        assert_eq!(cluster.metric(cluster.next_node(node), HOLDS).await, Some(0));
        let refusal = next_page(cluster, &other).await;
        assert_eq!(refusal["code"], "view_gone", "{refusal}");
    });
}

#[test]
fn scan_without_a_history_outlasts_a_transaction_and_a_resharding() {
    run_with(plan(1), async |cluster| {
        shorten_history(cluster, "0s").await;
        put_all(cluster, "old").await;
        let mut page = cluster.expect(200, &Call::get(SCAN)).await.json();
        put_all(cluster, "new").await;
        order(cluster, 2).await;
        wait_for_groups(cluster, 2).await;
        for _ in 0..4 {
            read_slowly(cluster, &mut page).await;
        }
    });
}

#[test]
fn expired_cursor_keeps_no_retired_group() {
    run_with(plan(1), async |cluster| {
        shorten_history(cluster, "0s").await;
        put_all(cluster, "old").await;
        let page = cluster.expect(200, &Call::get(SCAN)).await.json();
        put_all(cluster, "new").await;
        sleep(4 * PAUSE).await;
        order(cluster, 2).await;
        wait_for_groups(cluster, 2).await;
        let has_retired_group = || !cluster.world.catalog().unwrap().resharding.lineage.is_empty();
        assert!(has_retired_group());
        for _ in 0..16 {
            assert_eq!(next_page(cluster, &page).await["code"], "view_gone");
            sleep(seconds(5)).await;
        }
        assert!(!has_retired_group());
    });
}

#[test]
fn client_keeps_the_view_while_its_caller_reads_nothing() {
    run_with(plan(1), async |cluster| {
        shorten_history(cluster, "0s").await;
        // These fill the first page.
        for hundred in 0..10 {
            let put = |number| json!({"put": format!("a{hundred}/{number}"), "value": "old"});
            let txn = json!({"then": Vec::from_iter((0..100).map(put))});
            cluster.expect(200, &Call::post("/v1/ns/default/txn", &txn).timeout(seconds(5))).await;
        }
        put_all(cluster, "old").await;
        let client = User::new(&cluster.world).client(false);
        let mut items = Box::pin(client.scan("default", ScanRequest::default()));
        items.try_next().await.unwrap();
        // A node moves the view past the first write, but the cursor of the client stays before it.
        cluster.expect(201, &Call::put(&key_path("a"), "v")).await;
        put_all(cluster, "new").await;
        sleep(5 * PAUSE).await;
        let rest: Vec<Item> = items.try_collect().await.unwrap();
        assert_eq!(rest.len() as u64, 999 + KEYS);
        let is_old =
            |item: &Item| matches!(item, Item::Row(row) if row.value == Some("old".into()));
        assert!(rest.iter().all(is_old), "{:?}", rest.last());
    });
}

#[test]
fn rollback_outlasts_the_history() {
    run_with(plan(1), async |cluster| {
        shorten_history(cluster, "10s").await;
        let call = |body| Call::post("/v1/ns/default/rollback?prefix=k", &body).timeout(seconds(5));
        put_all(cluster, "old").await;
        sleep(seconds(1)).await;
        let at = time_text(cluster.world.node_run(1).unwrap().env.clock.wall_ms());
        sleep(seconds(1)).await;
        put_all(cluster, "new").await;
        cluster.expect(204, &Call::delete(&key_path("k0"))).await;
        let plan = cluster.expect(200, &call(json!({"at": at, "dry_run": true}))).await.json();
        cluster.expect(201, &Call::put(&key_path("other"), "after the plan")).await;
        for _ in 0..4 {
            sleep(PAUSE).await;
            cluster.expect(200, &call(json!({"cursor": plan["start"], "dry_run": true}))).await;
        }
        cluster.expect(200, &call(json!({"cursor": plan["start"]}))).await;
        for key in ["k0", "k1"] {
            assert_eq!(cluster.expect(200, &Call::get(&key_path(key))).await.text(), "old");
        }
    });
}

/// The bytes of the values that a backup reads.
const BACKUP_BYTES: u64 = 24_000;

/// The time that it takes for them.
const BACKUP_S: u64 = 80;

async fn fill_for_backup(cluster: &Cluster) {
    shorten_history(cluster, "5s").await;
    put_all(cluster, &"v".repeat(usize::try_from(BACKUP_BYTES / KEYS).unwrap())).await;
}

/// Makes the first backup of an archive at a low rate, and returns the bytes that it has read.
async fn back_up_slowly(user: &User, repository: &Repository) -> Result<u64, BackupError> {
    let (read, trace) = (AtomicU64::new(0), &user.world.trace);
    let source = Source {
        client: user.client_of(&[1, 2, 3], false),
        bytes_per_second: Some(BACKUP_BYTES / BACKUP_S),
        cut_policy: CutPolicy::Required,
        progress: &|bytes, _| read.store(bytes, Ordering::Relaxed),
        warn: &|warning| trace.log(&format!("the backup warns: {warning}")),
    };
    Box::pin(Archive::begin(repository, source, &user.env())).await?;
    Ok(read.into_inner())
}

#[test]
fn backup_outlasts_the_history_and_its_leader_in_one_pass() {
    run_with(plan(1), async |cluster| {
        fill_for_backup(cluster).await;
        let (user, repository) = (User::new(&cluster.world), empty_repository());
        let meanwhile = async {
            sleep(seconds(3)).await;
            cluster.expect(201, &Call::put(&key_path("busy"), "v")).await;
            sleep(seconds(30)).await;
            cluster.recover(cluster.fail_leader(1, Failure::Crash).await).await;
        };
        let (read, ()) = tokio::join!(back_up_slowly(&user, &repository), meanwhile);
        let read = read.unwrap();
        assert!(read < 2 * BACKUP_BYTES, "the rows were read again: {read} bytes");
        Box::pin(check_restore(&user, &repository, "restored")).await;
    });
}

#[test]
fn backup_fails_at_once_when_the_disks_drop_its_changes() {
    run_with(plan(1), async |cluster| {
        fill_for_backup(cluster).await;
        let (user, repository) = (User::new(&cluster.world), empty_repository());
        let began = user.now();
        let meanwhile = async {
            sleep(seconds(3)).await;
            for value in ["a", "b", "c"] {
                put_all(cluster, &value.repeat(3_000)).await;
            }
            cluster.nodes().for_each(|node| cluster.world.disk(node).set_budget(Some(0)));
        };
        let (read, ()) = tokio::join!(back_up_slowly(&user, &repository), meanwhile);
        assert!(matches!(read, Err(BackupError::NoSpaceForChanges(1))), "{read:?}");
        assert!(user.now() - began < seconds(BACKUP_S / 2), "it has gone on for a whole pass");
    });
}
