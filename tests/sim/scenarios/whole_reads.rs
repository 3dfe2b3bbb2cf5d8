//! Every default read of several keys has each transaction whole or not at all, also without a history.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join;
use serde_json::{Value, json};
use tetrarch::model::sealed_text;
use tokio::time::sleep;

use super::call::Call;
use super::cluster::{Cluster, RETRY};
use super::lasting_faults::LinkFault;
use super::resharding::{order, wait_for_groups};
use super::transactions::transfer;
use super::{plan, run, run_with, with_clients};
use crate::simulation::bank_mirror::BankMirror;
use crate::simulation::plan::Plan;

const KEYS: &str = "/v1/ns/bank/keys";
const TXN: &str = "/v1/ns/bank/txn";
const ACCOUNTS: u64 = 8;
const WRITERS: u64 = 3;

/// The first bytes of the cursors of a scan and of a watch that list late finishes.
const SCAN_OF_CUT: u8 = 0x12;
const WATCH_WITH_FINISHES: u8 = 0x23;

async fn create_bank(cluster: &Cluster, layout: &str, history: &str) {
    let settings = json!({"name": "bank", "layout": layout, "history": history});
    cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await;
    let accounts = (0..ACCOUNTS).map(|account| format!("a{account}"));
    let keys = accounts.chain((0..WRITERS).map(|writer| moving_key(writer, 0)));
    let puts: Vec<Value> = keys.map(|key| json!({"put": key, "value": "0"})).collect();
    cluster.expect(200, &Call::post(TXN, &json!({"then": puts}))).await;
}

/// Returns the only key of a directory. Each transfer of a writer moves it to a new one.
fn moving_key(writer: u64, transfers: u64) -> String {
    format!("d/{writer}-{transfers}/key")
}

async fn transfer_forever(cluster: &Cluster, writer: u64) {
    for done in 0..u64::MAX {
        let from = cluster.world.random_below(ACCOUNTS);
        let to = (from + 1 + cluster.world.random_below(ACCOUNTS - 1)) % ACCOUNTS;
        let steps = json!([
            {"patch": format!("a{from}"), "add": -1}, {"patch": format!("a{to}"), "add": 1},
            {"delete": moving_key(writer, done)}, {"put": moving_key(writer, done + 1), "value": "0"},
        ]);
        cluster.expect(200, &Call::post(TXN, &json!({"then": steps}))).await;
    }
}

fn kind_of(cursor: &Value) -> Option<u8> {
    cursor.as_str().map(|text| sealed_text::decode(text, usize::MAX).unwrap().0)
}

/// Returns a page from any node.
async fn page(cluster: &Cluster, query: &str, cursor: &Value) -> Value {
    let cursor = cursor.as_str().map_or_else(String::new, |text| format!("&cursor={text}"));
    cluster.decide(&Call::get(&format!("{KEYS}?{query}{cursor}"))).await.json()
}

/// Returns the items of all pages, and whether the cursors were those of a cut.
async fn all_pages(cluster: &Cluster, query: &str) -> (Vec<Value>, bool) {
    let (mut items, mut cursor) = (Vec::new(), Value::Null);
    loop {
        let found = page(cluster, query, &cursor).await;
        items.extend(
            found["items"].as_array().unwrap_or_else(|| panic!("{query}: {found}")).clone(),
        );
        if found["next"].is_null() {
            return (items, kind_of(&cursor) == Some(SCAN_OF_CUT));
        }
        cursor = found["next"].clone();
    }
}

fn amount(item: &Value) -> i64 {
    item["value"].as_str().unwrap().parse().unwrap()
}

fn check_whole(what: &str, items: &[Value]) {
    let found = (items.iter().map(amount).sum::<i64>(), items.len() as u64);
    assert_eq!(found, (0, ACCOUNTS + WRITERS), "{what} has half a transfer: {items:?}");
}

/// Reads the bank in each way once. Returns whether a cursor was that of a cut.
async fn check_scans(cluster: &Cluster) -> bool {
    let mut has_cut = false;
    for query in ["limit=1000", "limit=3", "limit=2&reverse=1"] {
        let (items, is_cut) = all_pages(cluster, query).await;
        check_whole(query, &items);
        has_cut |= is_cut;
    }
    let export = Call::get(&format!("{KEYS}?deadlines=1")).header("accept", "application/x-ndjson");
    let text = cluster.expect(200, &export).await.text();
    let mut lines: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.pop().unwrap()["end"], true, "{text}");
    check_whole("an export", &lines);
    let (directories, _) = all_pages(cluster, "prefix=d/&delimiter=/&limit=2").await;
    assert_eq!(directories.len() as u64, WRITERS, "a listing has half a transfer: {directories:?}");
    for query in ["prefix=d/&fields=count", "prefix=d/&fields=count&delimiter=/"] {
        let counted = page(cluster, query, &Value::Null).await;
        assert_eq!(counted["count"], WRITERS, "{query} has half a transfer");
    }
    has_cut
}

/// Follows a watch from its initial state on, and resumes it every few events. Returns whether it had late finishes.
async fn check_watch(cluster: &Cluster) -> bool {
    let (mut mirror, mut start, mut has_late) =
        (BankMirror::default(), "initial=1".to_owned(), false);
    for _ in 0..6 {
        let poll =
            Call::get(&format!("/v1/ns/bank/watch?prefix=a&{start}")).header("prefer", "wait=10");
        let polled = cluster.expect(200, &poll.wait(Duration::from_secs(12))).await.json();
        for event in polled["events"].as_array().unwrap().iter().take(4) {
            mirror.take(event).unwrap();
            has_late |= kind_of(&event["cursor"]) == Some(WATCH_WITH_FINISHES);
            start = format!("since={}", event["cursor"].as_str().unwrap());
        }
    }
    has_late
}

#[test]
fn default_reads_have_whole_transfers() {
    // No node has all groups.
    run_with(Plan { nodes: 5, groups: 5, ..plan() }, async |cluster| {
        create_bank(cluster, "spread", "1h").await;
        let reads = async {
            let (mut scans_of_cuts, mut watches_of_cuts) = (0, 0);
            while scans_of_cuts < 5 || watches_of_cuts < 3 {
                scans_of_cuts += u32::from(check_scans(cluster).await);
                watches_of_cuts += u32::from(check_watch(cluster).await);
            }
        };
        with_clients((0..WRITERS).map(|writer| transfer_forever(cluster, writer)), Box::pin(reads))
            .await;
    });
}

#[test]
fn a_transfer_between_two_first_pages_is_whole() {
    run(async |cluster| {
        let (near, far) = (cluster.key_in(1, "a").await, cluster.key_in(2, "a").await);
        cluster.expect(200, &transfer(&near, &far)).await;
        sleep(Duration::from_secs(2)).await;
        // Node 1 reads its own group at once, and the other one when the transfer has no intent left.
        LinkFault::Slow(Duration::from_millis(300)).begin(cluster, 1, 2);
        let scan = Call::get("/v1/ns/default/keys");
        let later_transfer = async {
            sleep(Duration::from_millis(10)).await;
            assert_eq!(cluster.decide_at(3, &transfer(&near, &far)).await.status, 200);
        };
        let (scanned, ()) = join(cluster.decide_at(1, &scan), later_transfer).await;
        let page = scanned.json();
        let amounts: Vec<i64> = page["items"].as_array().unwrap().iter().map(amount).collect();
        assert!(amounts == [2, -2] || amounts == [-2, 2], "half a transfer, or none: {page}");
    });
}

#[test]
fn scans_without_a_history_have_whole_transfers_across_a_split() {
    scan_without_a_history_across_a_split("spread");
}

#[test]
fn ordered_scans_without_a_history_have_whole_transfers() {
    scan_without_a_history_across_a_split("ordered");
}

fn scan_without_a_history_across_a_split(layout: &str) {
    run(async |cluster| {
        create_bank(cluster, layout, "0s").await;
        let is_split = Cell::new(false);
        let split = async {
            order(cluster, 4).await;
            wait_for_groups(cluster, 4).await;
            is_split.set(true);
        };
        let reads = async {
            let mut after_split = 0;
            while after_split < 2 {
                assert!(check_scans(cluster).await, "the scans have no view");
                after_split += u32::from(is_split.get());
            }
        };
        let script = Box::pin(join(split, reads));
        with_clients((0..WRITERS).map(|writer| transfer_forever(cluster, writer)), script).await;
    });
}

#[test]
fn a_long_scan_without_a_history_ends_only_after_a_pause() {
    scan_slowly_without_a_history("spread");
}

#[test]
fn a_long_ordered_scan_without_a_history_ends_only_after_a_pause() {
    scan_slowly_without_a_history("ordered");
}

fn scan_slowly_without_a_history(layout: &str) {
    run(async |cluster| {
        create_bank(cluster, layout, "0s").await;
        let pause = Duration::from_secs(25);
        let touch = async || loop {
            let path = format!("{KEYS}/a{}", cluster.world.random_below(ACCOUNTS));
            cluster.expect(204, &Call::put(&path, "0")).await;
            sleep(RETRY + Duration::from_secs(1)).await;
        };
        let script = async {
            // The transaction changes keys of one scan, and none of the other.
            let mut accounts = page(cluster, "prefix=a&limit=1", &Value::Null).await;
            let mut directories = page(cluster, "prefix=d/&limit=1", &Value::Null).await;
            let steps: Vec<_> =
                (0..WRITERS).map(|writer| json!({"delete": moving_key(writer, 0)})).collect();
            cluster.expect(200, &Call::post(TXN, &json!({"then": steps}))).await;
            sleep(Duration::from_secs(6)).await;
            directories = page(cluster, "prefix=d/&limit=1", &directories["next"]).await;
            assert_eq!(directories["items"][0]["key"], moving_key(1, 0), "half a transaction");
            order(cluster, 4).await;
            for account in 1..5 {
                sleep(pause).await;
                accounts = page(cluster, "prefix=a&limit=1", &accounts["next"]).await;
                assert_eq!(accounts["items"][0]["key"], format!("a{account}"), "{accounts}");
            }
            let refusal = page(cluster, "prefix=d/&limit=1", &directories["next"]).await;
            assert_eq!(refusal["code"], "view_gone", "{refusal}");
        };
        with_clients([touch()], Box::pin(script)).await;
    });
}
