//! A bank that is mirrored only through watches in units has its total after each unit.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, Failure, RETRY};
use super::resharding::{order, wait_for_groups};
use super::transactions::{balances, transfer};
use super::{run, with_clients};
use crate::simulation::bank_mirror::BankMirror;
use crate::simulation::request::exchange_while;

const ACCOUNTS: u64 = 8;

/// A watcher goes to another node after at most so many events.
const EVENTS_MAX: u64 = 60;

async fn poll(cluster: &Cluster, mirror: &RefCell<BankMirror>) {
    let call = mirror.borrow().call("default").header("prefer", "wait=1");
    let response = cluster.decide(&call.wait(Duration::from_secs(3))).await;
    let events = 1 + cluster.world.random_below(EVENTS_MAX);
    mirror.borrow_mut().take_poll(&response, events).unwrap();
}

async fn stream(cluster: &Cluster, mirror: &RefCell<BankMirror>) {
    let call = mirror.borrow().call("default").header("accept", "application/x-ndjson");
    let (mut pending, mut events) = (Vec::new(), 1 + cluster.world.random_below(EVENTS_MAX));
    let exchange = exchange_while(&cluster.world, cluster.any_node(), call.request(), |frame| {
        pending.extend_from_slice(frame);
        while events > 0
            && let Some(end) = pending.iter().position(|byte| *byte == b'\n')
        {
            let line: Vec<u8> = pending.drain(..=end).collect();
            let event: serde_json::Value = serde_json::from_slice(&line).unwrap();
            if event["status"] != 503 {
                mirror.borrow_mut().take(&event).unwrap();
            }
            events -= 1;
        }
        events > 0
    });
    drop(timeout(Duration::from_secs(2), exchange).await);
}

/// Mirrors the transfers of four writers, half of them from one account, before, during and after some faults.
async fn mirror_bank(cluster: &Cluster, faults: impl Future<Output = ()>) {
    let keys: Vec<String> = (0..ACCOUNTS).map(|account| account.to_string()).collect();
    let (is_over, mirrors) = (Cell::new(false), [(); 2].map(|()| RefCell::<BankMirror>::default()));
    let writer = async |number: u64| {
        while !is_over.get() {
            let from = if number < 2 { 0 } else { cluster.world.random_below(ACCOUNTS) };
            let to = (from + 1 + cluster.world.random_below(ACCOUNTS - 1)) % ACCOUNTS;
            // Contenders at one node commit in batches.
            let call = transfer(&from.to_string(), &to.to_string());
            let response = cluster.decide_from(number.max(2), &call).await;
            assert_eq!(response.status, 200, "{}", response.text());
        }
    };
    let watcher = async |number: usize| loop {
        sleep(RETRY * 2).await;
        match number {
            0 => poll(cluster, &mirrors[0]).await,
            1 => stream(cluster, &mirrors[1]).await,
            _ => poll(cluster, &RefCell::default()).await,
        }
    };
    let more_units = async || {
        let fewest = || mirrors.iter().map(|mirror| mirror.borrow().units).min().unwrap();
        let goal = fewest() + 10;
        cluster.wait_until("units arrive while the writers run", || fewest() >= goal).await;
    };
    let phases = async {
        more_units().await;
        faults.await;
        more_units().await;
        is_over.set(true);
    };
    let script = async {
        join(join_all((0..4).map(&writer)), phases).await;
        let amounts = balances(cluster, 1, &keys).await;
        let expected: BTreeMap<&String, i64> = keys.iter().zip(amounts).collect();
        let is_complete = |mirror: &RefCell<BankMirror>| {
            let mirror = mirror.borrow();
            expected.iter().all(|(key, amount)| mirror.balances.get(*key).unwrap_or(&0) == amount)
        };
        cluster.wait_until("the mirrors are complete", || mirrors.iter().all(is_complete)).await;
    };
    with_clients((0..3).map(&watcher), Box::pin(script)).await;
}

#[test]
fn mirrors_keep_the_total_across_a_split() {
    run(async |cluster| {
        let split = async {
            order(cluster, 4).await;
            wait_for_groups(cluster, 4).await;
        };
        Box::pin(mirror_bank(cluster, split)).await;
    });
}

#[test]
#[ignore = "long: a coordinator crashes before a split and before a merge"]
fn mirrors_keep_the_total_across_crashes_and_merges() {
    run(async |cluster| {
        let faults = async {
            for (node, groups) in [(2, 5), (3, 2)] {
                let outage = cluster.fail(node, Failure::Crash);
                sleep(Duration::from_secs(3)).await;
                cluster.recover(outage).await;
                order(cluster, groups).await;
                wait_for_groups(cluster, groups).await;
            }
        };
        Box::pin(mirror_bank(cluster, faults)).await;
    });
}
