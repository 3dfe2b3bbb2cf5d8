//! The condition on a lock alone protects counters in other groups from a holder that loses the lock.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure, RETRY};
use super::{run, with_clients};

/// The group of the lock. It has the highest slots, so it is a participant.
const LOCK_GROUP: u64 = 3;

/// The number of increments before and after the crash.
const INCREMENTS: usize = 8;

struct Counters<'a> {
    cluster: &'a Cluster,
    lock: String,
    keys: [String; 2],
    /// The values that the successful transactions have replaced.
    replaced: RefCell<BTreeSet<u64>>,
}

impl Counters<'_> {
    fn lock_path(&self) -> String {
        format!("/v1/ns/default/locks/{}", self.lock)
    }

    async fn acquire(&self) -> Value {
        let call = Call::post(&self.lock_path(), &json!({"ttl": "1s", "wait": "1s"}))
            .wait(Duration::from_secs(1));
        loop {
            match self.cluster.send(self.cluster.any_node(), &call).await {
                Some(held) if held.status == 200 => return held.json(),
                _ => sleep(RETRY).await,
            }
        }
    }

    async fn read(&self, key: &str) -> u64 {
        self.cluster.expect(200, &Call::get(&key_path(key))).await.text().parse().unwrap()
    }

    /// Reads and increments the counters, and releases the lock while the transaction runs. Returns whether that has
    /// succeeded.
    async fn increment(&self, held: Value) -> bool {
        let token = held["token"].as_u64().unwrap();
        let Self { cluster, lock, keys, replaced } = self;
        let (one, other) = tokio::join!(self.read(&keys[0]), self.read(&keys[1]));
        let puts = keys.each_ref().map(|key| json!({"put": key, "value": (one + 1).to_string()}));
        let body =
            json!({"if": [{"lock": lock, "lease": held["lease"], "token": token}], "then": puts});
        let txn = Call::post("/v1/ns/default/txn", &body);
        let release = async {
            sleep(Duration::from_millis(cluster.world.random_below(8))).await;
            cluster.decide(&Call::delete(&format!("{}?token={token}", self.lock_path()))).await;
        };
        let (response, ()) = tokio::join!(cluster.expect(200, &txn), release);
        let succeeded = response.json()["succeeded"].as_bool().unwrap();
        if succeeded {
            let is_first = replaced.borrow_mut().insert(one);
            assert!(is_first && one == other, "an update is lost: {token} has read {one}, {other}");
        }
        succeeded
    }

    async fn work(&self) {
        loop {
            self.increment(self.acquire().await).await;
        }
    }

    async fn wait_for_increments(&self) {
        let count = || self.replaced.borrow().len();
        let goal = count() + INCREMENTS;
        self.cluster.wait_until("the counters grow", || count() >= goal).await;
    }
}

#[test]
fn no_write_of_a_holder_follows_its_successor() {
    run(async |cluster| {
        let keys = [cluster.key_in(1, "a").await, cluster.key_in(2, "b").await];
        for key in &keys {
            cluster.expect(201, &Call::put(&key_path(key), "0")).await;
        }
        let lock = cluster.key_in(LOCK_GROUP, "job").await;
        let counters = Counters { cluster, lock, keys, replaced: RefCell::default() };
        let expired = counters.acquire().await;
        let script = async {
            counters.wait_for_increments().await;
            assert!(!counters.increment(expired).await, "a holder has written after its TTL");
            let group = 1 + cluster.world.random_below(LOCK_GROUP);
            let outage = cluster.fail_leader(group, Failure::Crash).await;
            counters.wait_for_increments().await;
            cluster.end(outage);
        };
        Box::pin(with_clients([(); 3].map(|()| counters.work()), script)).await;
    });
}
