//! Seeded histories in which writes are retried at other nodes, against a model of what clients may read.
//!
//! Beside the retries there are deletes, streams that end anywhere or carry only their node's own writes, interrupted state
//! syncs, crashes, and a node that is lost for good. The model knows only the clients' view. After each step, every
//! replica shows each request that it has received, unless another write has seen one of its executions. In the end a
//! request shows once, or not at all if a delete has seen it. `SEED=…` runs one history.

use super::*;
use tetrarch_model::eventual::{FieldChange, FieldEdit, Vector};

const HISTORIES: u64 = 100;
const STEPS: usize = 70;
const KEYS: [&str; 3] = ["a", "b", "c"];
const TYPES: [DataType; 5] =
    [DataType::Counter, DataType::Map, DataType::Lww, DataType::Mv, DataType::Set];

/// Each request adds another power of this, so a sum shows how often each one counts.
const RADIX: i64 = -16;
const REQUESTS_MAX: usize = 15;

/// A write, and what its node had received with it.
struct Written {
    dot: Dot,
    seen: Arc<Vector>,
}

/// A client's addition, value or element.
struct Request {
    key: &'static str,
    executions: Vec<Written>,
}

impl Request {
    fn is_in(&self, vector: &Vector) -> bool {
        self.executions.iter().any(|execution| vector.covers(execution.dot))
    }
}

struct History {
    seed: u64,
    data_type: DataType,
    has_state_syncs: bool,
    replicas: Vec<Replica>,
    requests: Vec<Request>,
    deletes: Vec<(&'static str, Written)>,
    rng: fastrand::Rng,
}

impl History {
    fn new(seed: u64) -> Self {
        let data_type = TYPES[usize::try_from(seed).unwrap() % TYPES.len()];
        let mut rng = fastrand::Rng::with_seed(seed);
        let nodes = rng.u64(2..=4);
        let replicas =
            (1..=nodes).map(|node| TestNode::new(node, data_type, nodes).open()).collect();
        let (requests, deletes) = (Vec::new(), Vec::new());
        Self { seed, data_type, has_state_syncs: rng.bool(), replicas, requests, deletes, rng }
    }

    const fn has_counters(&self) -> bool {
        matches!(self.data_type, DataType::Counter | DataType::Map)
    }

    async fn step(&mut self) {
        let at = self.rng.usize(..self.replicas.len());
        let other = (at + self.rng.usize(1..self.replicas.len())) % self.replicas.len();
        self.replicas[at].host.clock.advance(Duration::from_millis(self.rng.u64(..300)));
        match self.rng.u8(..28) {
            0..3 if self.requests.len() < REQUESTS_MAX => {
                let key = KEYS[self.rng.usize(..KEYS.len())];
                self.requests.push(Request { key, executions: Vec::new() });
                self.send(self.requests.len() - 1, at).await;
            }
            3..10 if !self.requests.is_empty() => {
                let recent =
                    self.rng.usize(self.requests.len().saturating_sub(2)..self.requests.len());
                self.send(recent, at).await;
            }
            10..12 => self.delete(at).await,
            12..14 if self.has_state_syncs => {
                let pages = self.rng.usize(1..3);
                self.replicas[other].sync_to(&self.replicas[at], pages, None).await;
            }
            14 => self.replicas[other].send_requests_to(&self.replicas[at]).await,
            15 => {
                let host = self.replicas.remove(at).crash(self.rng.u64(..)).await;
                self.replicas.insert(at, host.open());
            }
            16..18 => self.replicas[at].tick().await,
            18..23 => self.replicas[other].send_own_to(&self.replicas[at]).await,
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
        let (amount, name) = (RADIX.pow(number.try_into().unwrap()), text(&number.to_string()));
        let change = match self.data_type {
            DataType::Counter => KeyChange::Add(amount),
            DataType::Map => KeyChange::Fields(vec![FieldChange {
                path: vec![text("n")],
                edit: FieldEdit::Add(amount),
            }]),
            DataType::Lww | DataType::Mv => KeyChange::Put { value: name, content_type: None },
            DataType::Set => KeyChange::SetEdit { add: vec![name], remove: Vec::new() },
        };
        let request = &mut self.requests[number];
        let written = self.replicas[at].write_as(number as u64, request.key, change).await;
        if !written.replayed {
            request.executions.push(Written { dot: written.dot, seen: written.vector });
        }
    }

    async fn delete(&mut self, at: usize) {
        let (replica, key) = (&self.replicas[at], KEYS[self.rng.usize(..KEYS.len())]);
        if replica.shard.digest().settled && replica.value(key).is_some() {
            let written = replica.write(key, KeyChange::Delete).await.unwrap();
            self.deletes.push((key, Written { dot: written.dot, seen: written.vector }));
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

    /// Returns each replica's log, which shows the order of its writes.
    fn logs(&self) -> String {
        let empty = TestNode::new(0, self.data_type, 1).open();
        let mut lines = vec![format!("SEED={}", self.seed)];
        for replica in &self.replicas {
            lines.push(format!("node {}", replica.host.node));
            let ops = replica.ops_for(&empty).unwrap_or_default();
            lines.extend(ops.iter().map(|op| format!("{op:?}")));
        }
        lines.join("\n")
    }

    /// Returns how often a replica shows a request.
    fn times_shown(&self, replica: &Replica, number: usize) -> i64 {
        let value = replica.value(self.requests[number].key).unwrap_or_default();
        let numbers = value.split(|letter: char| letter != '-' && !letter.is_ascii_digit());
        let mut numbers = numbers.filter_map(|digits| digits.parse::<i64>().ok());
        if !self.has_counters() {
            return numbers.map(|shown| i64::from(usize::try_from(shown) == Ok(number))).sum();
        }
        let lowest_digit = |sum: i64| (sum - RADIX / 2).rem_euclid(RADIX) + RADIX / 2;
        let sum = numbers.next().unwrap_or(0);
        lowest_digit((0..number).fold(sum, |sum, _| (sum - lowest_digit(sum)) / RADIX))
    }

    fn deletes_of(&self, key: &str) -> Vec<&Written> {
        self.deletes.iter().filter(|(of, _)| *of == key).map(|(_, delete)| delete).collect()
    }

    /// Returns the other requests for the same key.
    fn rivals_of(&self, request: &Request) -> Vec<&Request> {
        let of_key = self.requests.iter().filter(|other| other.key == request.key);
        of_key.filter(|other| !std::ptr::eq(*other, request)).collect()
    }

    fn is_deleted(&self, request: &Request) -> bool {
        self.deletes_of(request.key).iter().any(|delete| request.is_in(&delete.seen))
    }

    /// Returns whether all executions found the key in the same state, without the marker of a delete.
    fn found_same_versions(&self, request: &Request) -> bool {
        let has_seen = |write: &Written| {
            let executions = request.executions.iter();
            executions.filter(|execution| execution.seen.covers(write.dot)).count()
        };
        let is_same_everywhere = |other: &Request| {
            // The take-back of another request may have reached only one of the nodes.
            let all = if other.executions.len() == 1 { request.executions.len() } else { 0 };
            other.executions.iter().all(|execution| [0, all].contains(&has_seen(execution)))
        };
        self.deletes_of(request.key).iter().all(|delete| has_seen(delete) == 0)
            && (self.data_type != DataType::Lww
                || self.rivals_of(request).into_iter().all(is_same_everywhere))
    }

    /// Checks that no replica has lost a request that it has received.
    fn check_step(&self) {
        for replica in &self.replicas {
            let vector = replica.shard.vector();
            for (number, request) in self.requests.iter().enumerate() {
                if !request.is_in(&vector) || self.is_deleted(request) {
                    continue;
                }
                let place = || format!("{number} at node {}, {}", replica.host.node, self.logs());
                if self.data_type == DataType::Lww {
                    let rivals = self.rivals_of(request);
                    let mut puts = rivals.iter().flat_map(|rival| &rival.executions);
                    let is_replaced = puts.any(|put| request.is_in(&put.seen));
                    let may_be_gone = is_replaced && !self.deletes_of(request.key).is_empty();
                    let exists = replica.value(request.key).is_some();
                    assert!(exists || may_be_gone, "no key for request {}", place());
                } else {
                    let allowed = 1..=i64::try_from(request.executions.len()).unwrap();
                    let times = self.times_shown(replica, number);
                    assert!(allowed.contains(&times), "{times} times request {}", place());
                }
            }
        }
    }

    /// Checks the replicas after they have met. Returns the number of duplicates that a delete had to remove.
    fn check_end(&self) -> usize {
        let mut deleted_duplicates = 0;
        for (number, request) in self.requests.iter().enumerate() {
            let is_exact =
                self.has_counters() || (!self.has_state_syncs && self.found_same_versions(request));
            let allowed = match self.is_deleted(request) {
                true if is_exact => 0..=0,
                false if self.data_type != DataType::Lww => 1..=1,
                _ => 0..=1,
            };
            let times = self.times_shown(&self.replicas[0], number);
            assert!(allowed.contains(&times), "{times} times request {number}, {}", self.logs());
            deleted_duplicates += usize::from(allowed == (0..=0) && request.executions.len() > 1);
        }
        deleted_duplicates
    }
}

async fn check_histories(seeds: std::ops::Range<u64>) {
    let chosen = std::env::var("SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    let mut covered = Vec::new();
    for seed in chosen.map_or(seeds, |seed| seed..seed + 1) {
        let mut history = History::new(seed);
        for _ in 0..STEPS {
            history.step().await;
            history.check_step();
        }
        if history.replicas.len() > 2 && history.rng.bool() {
            history.lose_a_node().await;
        }
        heal(&history.replicas).await;
        assert_equal(&history.replicas);
        history.check_step();
        covered.extend((history.check_end() > 0).then_some(history.data_type));
        for replica in history.replicas {
            replica.close().await;
        }
    }
    let is_covered = TYPES.iter().all(|data_type| covered.contains(data_type));
    assert!(is_covered || chosen.is_some(), "duplicates were deleted only in {covered:?}");
}

#[tokio::test(start_paused = true)]
async fn retried_writes_take_effect_once() {
    check_histories(0..HISTORIES).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long: 20 times as many histories"]
async fn retried_writes_take_effect_once_in_many_histories() {
    check_histories(0..20 * HISTORIES).await;
}
