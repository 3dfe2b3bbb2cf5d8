//! Additions to eventual counters that are sent to several nodes with one idempotency key count once.
//!
//! Request `n` adds one digit in base 4, so the sum shows how often each request counts. Some counters are also reset.
//!
//! Promises: at the end no request counts more than once. An acknowledged one counts, unless its counter was reset or its
//! nodes have lost their disks. None counts that a node had acknowledged before it acknowledged a reset.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;

use crate::simulation::call::Call;
use crate::simulation::swarm::user::{User, Verdict, ensure};

pub const NAMESPACE: &str = "retried";
const REQUESTS_PER_KEY: usize = 12;
const NODES_PER_REQUEST_MAX: usize = 3;

#[derive(Default)]
struct Request {
    /// The nodes that have acknowledged it, and when.
    acknowledged: Vec<(u64, Duration)>,
    /// Whether a reset of its counter was sent.
    may_be_reset: bool,
    /// The nodes whose acknowledged reset has seen it, and when.
    reset: Vec<(u64, Duration)>,
}

/// All requests, by their numbers.
#[derive(Default)]
pub struct Retries(RefCell<Vec<Request>>);

fn path(key: usize) -> String {
    format!("/v1/ns/{NAMESPACE}/keys/{key}")
}

impl Retries {
    pub async fn set_up(user: &User) -> Verdict<Self> {
        user.create(&json!({"name": NAMESPACE, "mode": "eventual", "type": "counter"})).await?;
        Ok(Self::default())
    }

    /// Sends a new addition to some nodes at once, and sometimes resets its counter at one of them.
    pub async fn step(&self, user: &User) {
        let number = self.0.borrow().len();
        self.0.borrow_mut().push(Request::default());
        let (key, digit) = (number / REQUESTS_PER_KEY, number % REQUESTS_PER_KEY);
        let add = Call::patch(&path(key), &json!({"add": 1_u64 << (2 * digit)}))
            .header("idempotency-key", &format!("retried-{number}"));
        let nodes = user.rng().choose_multiple(user.world.living_members(), NODES_PER_REQUEST_MAX);
        let send = async |node: &u64| {
            if user.try_at(*node, &add).await.is_ok() {
                self.0.borrow_mut()[number].acknowledged.push((*node, user.now()));
            }
        };
        join_all(nodes.iter().map(send)).await;
        if !key.is_multiple_of(2) && user.rng().u8(0..4) == 0 {
            self.reset(user, key, nodes[0]).await;
        }
    }

    async fn reset(&self, user: &User, key: usize, node: u64) {
        let is_done = user.try_at(node, &Call::delete(&path(key))).await.is_ok();
        for request in self.0.borrow_mut().iter_mut().skip(key * REQUESTS_PER_KEY) {
            request.may_be_reset = true;
            if is_done && request.acknowledged.iter().any(|(at, _)| *at == node) {
                request.reset.push((node, user.now()));
            }
        }
    }

    /// Waits until all members show the exact sums.
    pub async fn check(&self, user: &User) -> Verdict {
        user.until_ok(async || {
            for node in user.world.living_members() {
                let items = user.items_at(node, NAMESPACE).await?;
                for (number, request) in self.0.borrow().iter().enumerate() {
                    let sum = items.get(&(number / REQUESTS_PER_KEY).to_string());
                    let sum = sum.map_or(0, |sum| sum.parse::<i64>().unwrap());
                    let times = (sum >> (2 * (number % REQUESTS_PER_KEY))) & 3;
                    let is_right = sum >= 0 && request.may_count(user, times);
                    ensure!(
                        is_right,
                        "retried addition {number} counts {times} times at node {node}: {sum}"
                    );
                }
            }
            Ok(())
        })
        .await
    }
}

impl Request {
    fn may_count(&self, user: &User, times: i64) -> bool {
        let is_kept =
            |(node, at): &(u64, Duration)| !user.world.lost_disk.lock().took(*node, *at, false);
        match times {
            0 => self.may_be_reset || !self.acknowledged.iter().any(is_kept),
            1 => !self.reset.iter().any(is_kept),
            _ => false,
        }
    }
}
