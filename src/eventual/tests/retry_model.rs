//! Seeded histories in which additions are retried at other nodes, against a model that demands exact sums.
//!
//! Beside the retries there are resets, streams that end anywhere, interrupted state syncs, crashes, and a node that is
//! lost for good. The model knows only the clients' view: a request counts once, unless the node of a reset had received
//! one of its executions. `SEED=…` runs one history.

use super::*;
use tetrarch_model::eventual::{FieldChange, FieldEdit, Vector};

const HISTORIES: u64 = 60;
const STEPS: usize = 70;
const KEYS: [&str; 2] = ["a", "b"];

/// A client's addition.
struct Request {
    key: &'static str,
    amount: i64,
    executions: Vec<Dot>,
}

struct History {
    data_type: DataType,
    replicas: Vec<Replica>,
    requests: Vec<Request>,
    /// The key of each reset, and what its node had received.
    resets: Vec<(&'static str, Arc<Vector>)>,
    rng: fastrand::Rng,
}

impl History {
    fn new(seed: u64) -> Self {
        let data_type = if seed.is_multiple_of(3) { DataType::Map } else { DataType::Counter };
        let mut rng = fastrand::Rng::with_seed(seed);
        let nodes = rng.u64(2..=4);
        let replicas =
            (1..=nodes).map(|node| TestNode::new(node, data_type, nodes).open()).collect();
        Self { data_type, replicas, requests: Vec::new(), resets: Vec::new(), rng }
    }

    async fn step(&mut self) {
        let at = self.rng.usize(..self.replicas.len());
        let other = (at + self.rng.usize(1..self.replicas.len())) % self.replicas.len();
        self.replicas[at].host.clock.advance(Duration::from_millis(self.rng.u64(..300)));
        match self.rng.u8(..24) {
            0..4 => {
                let (key, amount) = (KEYS[self.rng.usize(..KEYS.len())], self.rng.i64(-50..1_000));
                self.requests.push(Request { key, amount, executions: Vec::new() });
                self.send(self.requests.len() - 1, at).await;
            }
            4..11 if !self.requests.is_empty() => {
                let recent =
                    self.rng.usize(self.requests.len().saturating_sub(2)..self.requests.len());
                self.send(recent, at).await;
            }
            11 => self.reset(at).await,
            12..14 => {
                let pages = self.rng.usize(1..3);
                self.replicas[other].sync_to(&self.replicas[at], pages, None).await;
            }
            14 => self.replicas[other].send_requests_to(&self.replicas[at]).await,
            15 => {
                let host = self.replicas.remove(at).crash(self.rng.u64(..)).await;
                self.replicas.insert(at, host.open());
            }
            16..18 => self.replicas[at].tick().await,
            _ => {
                let Some(mut ops) = self.replicas[other].ops_for(&self.replicas[at]) else {
                    return;
                };
                ops.truncate(self.rng.usize(1..6));
                self.replicas[at].shard.receive(ops).await.unwrap();
            }
        }
    }

    async fn send(&mut self, number: usize, at: usize) {
        let request = &mut self.requests[number];
        let change = match self.data_type {
            DataType::Map => KeyChange::Fields(vec![FieldChange {
                path: vec![text("n")],
                edit: FieldEdit::Add(request.amount),
            }]),
            _ => KeyChange::Add(request.amount),
        };
        let written = self.replicas[at].write_as(number as u64, request.key, change).await;
        if !written.replayed {
            request.executions.push(written.dot);
        }
    }

    async fn reset(&mut self, at: usize) {
        let (replica, key) = (&self.replicas[at], KEYS[self.rng.usize(..KEYS.len())]);
        if replica.shard.digest().settled {
            self.resets.push((key, replica.write(key, KeyChange::Delete).await.unwrap().vector));
        }
    }

    /// Removes the last node, whose writes have reached the first. It never learns of the others' writes.
    async fn lose_a_node(&mut self) {
        let lost = self.replicas.pop().unwrap();
        lost.send_to(&self.replicas[0]).await;
        for replica in &self.replicas {
            replica.remove_nodes_above(self.replicas.len() as u64);
        }
    }

    fn expected(&self, key: &str) -> i64 {
        let resets = || self.resets.iter().filter(|(of, _)| *of == key);
        let is_reset = |dot: &Dot| resets().any(|(_, vector)| vector.covers(*dot));
        let of_key = self.requests.iter().filter(|request| request.key == key);
        let counted = of_key.filter(|request| !request.executions.iter().any(is_reset));
        counted.map(|request| request.amount).sum()
    }
}

/// Returns the value of a counter, or of the only counter of a map.
fn sum(value: Option<String>) -> i64 {
    let value = value.unwrap_or_default();
    let digits = value.trim_matches(|letter: char| letter != '-' && !letter.is_ascii_digit());
    if digits.is_empty() { 0 } else { digits.parse().unwrap() }
}

async fn check_histories(seeds: std::ops::Range<u64>) {
    let chosen = std::env::var("SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    let mut duplicates = 0;
    for seed in chosen.map_or(seeds, |seed| seed..seed + 1) {
        let mut history = History::new(seed);
        for _ in 0..STEPS {
            history.step().await;
        }
        if history.replicas.len() > 2 && history.rng.bool() {
            history.lose_a_node().await;
        }
        heal(&history.replicas).await;
        assert_equal(&history.replicas);
        for key in KEYS {
            let found = sum(history.replicas[0].value(key));
            assert_eq!(found, history.expected(key), "key {key} with SEED={seed}");
        }
        duplicates +=
            history.requests.iter().filter(|request| request.executions.len() > 1).count();
        for replica in history.replicas {
            replica.close().await;
        }
    }
    assert!(duplicates > 0, "no request was executed twice");
}

#[tokio::test(start_paused = true)]
async fn retried_additions_have_exact_sums() {
    check_histories(0..HISTORIES).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long: 50 times as many histories"]
async fn retried_additions_have_exact_sums_in_many_histories() {
    check_histories(0..50 * HISTORIES).await;
}
