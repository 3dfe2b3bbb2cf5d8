//! A lock has one holder, waiters are served in order, and fencing tokens only grow, whatever
//! happens to the leader of the lock.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::call::{Call, duration_text};
use super::cluster::{Cluster, Failure, RETRY};
use super::{run, with_clients};
use crate::simulation::request::Response;

const NAME: &str = "job";
const PATH: &str = "/v1/ns/default/locks/job";

/// A ttl and a time to wait that no scenario reaches.
const LONG: Duration = Duration::from_secs(50);

/// The ttl of locks that are left to expire.
const SHORT_TTL: Duration = Duration::from_secs(1);

/// How long a holder works before it releases the lock.
const WORK: Duration = Duration::from_millis(150);

/// Contenders release the lock after all but one of so many acquisitions.
const EXPIRE_ONE_IN: usize = 3;

fn acquire(owner: &str, ttl: Duration, wait: Duration) -> Call {
    let body = json!({ "owner": owner, "ttl": duration_text(ttl), "wait": duration_text(wait) });
    Call::post(PATH, &body).wait(wait)
}

fn release(token: u64) -> Call {
    Call::delete(&format!("{PATH}?token={token}"))
}

fn token_of(response: &Response) -> u64 {
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()["token"].as_u64().expect("a holder has a token")
}

async fn wait_for_waiters(cluster: &Cluster, waiters: u64) {
    while cluster.expect(200, &Call::get(PATH)).await.json()["waiting"] != waiters {
        sleep(RETRY).await;
    }
}

/// Lets the leader fail while one client holds the lock and one waits at each node.
async fn waiters_across(cluster: &Cluster, failure: Failure) {
    let group = cluster.group_of(NAME).await;
    let first = token_of(&cluster.decide(&acquire("first", LONG, Duration::ZERO)).await);
    let is_held = Cell::new(true);
    // The position in the queue and the token of each holder.
    let holders = RefCell::new(vec![(0, first)]);
    let offset = cluster.any_node();
    let waiter = async |position: u64| {
        wait_for_waiters(cluster, position - 1).await;
        let node = cluster.next_node(offset + position);
        let call = acquire(&format!("waiter {position}"), LONG, LONG);
        let token = token_of(&cluster.decide_from(node, &call).await);
        assert!(!is_held.replace(true), "waiter {position} is a second holder");
        holders.borrow_mut().push((position, token));
        sleep(WORK).await;
        is_held.set(false);
        cluster.expect(200, &release(token)).await;
    };
    let script = async {
        wait_for_waiters(cluster, 3).await;
        let outage = cluster.fail_leader(group, failure).await;
        let refused = cluster.expect(409, &acquire("late", LONG, Duration::ZERO)).await;
        assert_eq!(refused.json()["holder"]["token"], first, "{}", refused.text());
        is_held.set(false);
        cluster.expect(200, &release(first)).await;
        sleep(WORK * 4).await;
        cluster.recover(outage).await;
    };
    tokio::join!(join_all([1, 2, 3].map(&waiter)), script);
    let last = token_of(&cluster.decide(&acquire("last", LONG, Duration::ZERO)).await);
    let (positions, mut tokens): (Vec<u64>, Vec<u64>) = holders.take().into_iter().unzip();
    assert_eq!(positions, [0, 1, 2, 3], "the waiters were served out of order");
    tokens.push(last);
    assert!(tokens.is_sorted_by(|a, b| a < b), "a fencing token did not grow: {tokens:?}");
}

#[test]
fn waiters_keep_their_order_across_a_crash() {
    run(async |cluster| waiters_across(cluster, Failure::Crash).await);
}

#[test]
fn waiters_keep_their_order_across_a_pause() {
    run(async |cluster| waiters_across(cluster, Failure::Pause).await);
}

#[test]
fn waiters_keep_their_order_across_a_partition() {
    run(async |cluster| waiters_across(cluster, Failure::Partition).await);
}

/// The time in which a client has the lock.
#[derive(Debug)]
struct Hold {
    /// When it learnt that it has the lock.
    from: Instant,
    /// The earliest time at which it may lose the lock: by its ttl, or by its release.
    until: Instant,
}

/// Acquires the lock again and again; releases it or lets it expire. `holds` is by token.
async fn contend(cluster: &Cluster, holds: &RefCell<BTreeMap<u64, Hold>>) {
    loop {
        sleep(RETRY).await;
        let largest = holds.borrow().keys().max().copied().unwrap_or(0);
        let sent = Instant::now();
        let call = acquire("contender", SHORT_TTL, SHORT_TTL / 2);
        let Some(response) = cluster.send(cluster.any_node(), &call).await else { continue };
        if response.status == 409 || response.code() == "lease_not_found" {
            continue;
        }
        let token = token_of(&response);
        assert!(token > largest, "a fencing token did not grow: {token} after {largest}");
        let hold = Hold { from: Instant::now(), until: sent + SHORT_TTL };
        assert!(holds.borrow_mut().insert(token, hold).is_none(), "two holders of token {token}");
        if holds.borrow().len().is_multiple_of(EXPIRE_ONE_IN) {
            continue;
        }
        sleep(WORK).await;
        let until = Instant::now().min(sent + SHORT_TTL);
        holds.borrow_mut().entry(token).and_modify(|hold| hold.until = until);
        cluster.send(cluster.any_node(), &release(token)).await;
    }
}

#[test]
fn contended_lock_has_one_holder_at_a_time() {
    run(async |cluster| {
        let group = cluster.group_of(NAME).await;
        let holds = RefCell::new(BTreeMap::new());
        let more_holders = async || {
            let goal = holds.borrow().len() + EXPIRE_ONE_IN;
            cluster.wait_until("the lock has more holders", || holds.borrow().len() >= goal).await;
        };
        let script = async {
            for failure in Failure::ALL {
                more_holders().await;
                let outage = cluster.fail_leader(group, failure).await;
                more_holders().await;
                cluster.recover(outage).await;
            }
            more_holders().await;
        };
        with_clients([(); 3].map(|()| contend(cluster, &holds)), script).await;
        let holds = holds.take();
        for (token, hold) in &holds {
            let mut later = holds.range(token + 1..);
            let second = later.find(|(_, later)| later.from < hold.until);
            assert!(second.is_none(), "two holders: {token} {hold:?} and {second:?}");
        }
    });
}
