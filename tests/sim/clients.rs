//! Clients that send requests to random nodes, and check every response with the oracle.
//!
//! Promises: each client has one request in flight; its requests and nodes come from its own random
//! numbers. For registers and pairs, an unknown outcome is final, as for a careful client without
//! idempotency keys; requests on lists and counters are repeated until their outcome is certain.
//! Relies on: `request`, `oracle`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::oracle::{Counter, List, Pair, Register, Write};
use super::request::{RequestOutcome, Response, get, send};
use super::world::World;

const NAMESPACE: &str = "/v1/ns/default";

/// The known state of all keys.
#[derive(Default)]
pub struct Oracle {
    /// By key.
    pub registers: BTreeMap<String, Register>,
    /// By key.
    pub lists: BTreeMap<String, List>,
    /// By key.
    pub counters: BTreeMap<String, Counter>,
    /// By tag.
    pub pairs: BTreeMap<String, Pair>,
    /// The number of requests with a certain effect.
    pub applied: u64,
    /// The number of all requests.
    pub sent: u64,
}

/// One client.
pub struct Client {
    world: Arc<World>,
    oracle: Arc<Mutex<Oracle>>,
    id: u64,
    rng: fastrand::Rng,
    values: u64,
    /// Disables the pause between requests at the end of a run.
    stopping: Arc<std::sync::atomic::AtomicBool>,
}

impl Client {
    /// Creates a client with its own random numbers.
    pub fn new(
        world: Arc<World>,
        oracle: Arc<Mutex<Oracle>>,
        id: u64,
        stopping: Arc<std::sync::atomic::AtomicBool>,
    ) -> Self {
        let rng = fastrand::Rng::with_seed(world.plan.seed ^ (id << 16) ^ 0xc11e);
        Self { world, oracle, id, rng, values: 0, stopping }
    }

    /// Sends requests until it is stopped.
    pub async fn run(mut self) {
        while !self.stopping.load(std::sync::atomic::Ordering::Relaxed) {
            let think = self.world.plan.think.mul_f64(self.rng.f64());
            sleep(think).await;
            let key = self.rng.u64(0..self.world.plan.keys);
            match self.rng.u8(0..10) {
                0..=4 => self.register(format!("r{key}")).await,
                5..=6 => self.list(format!("l{key}")).await,
                7 => self.counter(format!("c{key}")).await,
                _ => self.pair(format!("{{p{key}}}")).await,
            }
        }
    }

    fn node(&mut self) -> u64 {
        let members = self.world.members();
        members[self.rng.usize(0..members.len())]
    }

    fn fresh(&mut self) -> String {
        self.values += 1;
        format!("v{}-{}", self.id, self.values)
    }

    async fn send(&mut self, what: &str, node: u64, request: Request<Body>) -> RequestOutcome {
        self.world.trace.log(&format!("client {} asks node {node}: {what}", self.id));
        let outcome = send(&self.world, node, request).await;
        let result = match &outcome {
            RequestOutcome::Applied(response) => {
                let index = response.position().map_or(0, |index| index.1);
                format!("{} at {index} {}", response.status, response.text())
            }
            RequestOutcome::NotApplied(why) => format!("not: {why}"),
            RequestOutcome::Unknown(why) => format!("unknown: {why}"),
        };
        self.world.trace.log(&format!("client {} gets for {what}: {result}", self.id));
        let mut oracle = self.oracle.lock();
        oracle.sent += 1;
        oracle.applied += u64::from(matches!(outcome, RequestOutcome::Applied(_)));
        outcome
    }

    fn report(&self, key: &str, verdict: Result<(), String>) {
        if let Err(what) = verdict {
            self.world.fail(format!("oracle: client {}, key {key}: {what}", self.id));
        }
    }

    fn acknowledged(&self, response: &Response) -> u64 {
        let Some((group, index)) = response.position() else {
            self.world.fail(format!("a response without a log position: {response:?}"));
            return 0;
        };
        self.world.acknowledged(group, index);
        index
    }

    async fn register(&mut self, key: String) {
        let node = self.node();
        match self.rng.u8(0..10) {
            0..=4 => self.read_register(&key, node).await,
            5 => self.write_register(&key, node, None, None).await,
            6..=7 => {
                let value = self.fresh();
                let newest = {
                    let mut oracle = self.oracle.lock();
                    let register = oracle.registers.entry(key.clone()).or_default();
                    register.newest().map(|(index, _)| index)
                };
                self.write_register(&key, node, Some(value), newest).await;
            }
            _ => {
                let value = self.fresh();
                self.write_register(&key, node, Some(value), None).await;
            }
        }
    }

    /// Reads a register at a node, linearizably.
    pub async fn read_register(&mut self, key: &str, node: u64) {
        let floor = self.oracle.lock().registers.entry(key.to_owned()).or_default().floor();
        let uri = format!("{NAMESPACE}/keys/{key}");
        let outcome = self.send(&format!("read {key}"), node, get(&uri)).await;
        let RequestOutcome::Applied(response) = outcome else { return };
        let index = response.position().map_or(0, |(_, index)| index);
        let text = response.text();
        let shown = (response.status == 200)
            .then(|| (text.as_str(), response.revision().unwrap_or_default()));
        let mut oracle = self.oracle.lock();
        let register = oracle.registers.entry(key.to_owned()).or_default();
        let verdict = register.read(shown, index, floor);
        drop(oracle);
        self.report(key, verdict);
    }

    async fn write_register(
        &mut self,
        key: &str,
        node: u64,
        value: Option<String>,
        follows: Option<u64>,
    ) {
        let group = self.group_of(key);
        let Some(group) = group.filter(|_| follows.is_some()).or(Some(0)) else { return };
        let follows = follows.filter(|_| group != 0);
        let write = Write { value: value.clone(), follows };
        let floor = {
            let mut oracle = self.oracle.lock();
            let register = oracle.registers.entry(key.to_owned()).or_default();
            register.begin(&write);
            register.floor()
        };
        let method = if value.is_some() { "PUT" } else { "DELETE" };
        let mut request = Request::builder().method(method).uri(format!("{NAMESPACE}/keys/{key}"));
        if let Some(named) = follows {
            request = request.header("if-match", format!("\"{group}-{named}\""));
        }
        let request = request.body(Body::from(value.unwrap_or_default()));
        let request = request.expect("the request is well formed");
        let outcome = self.send(&format!("write {key} {write:?}"), node, request).await;
        let verdict = match outcome {
            RequestOutcome::Applied(response) if response.status == 404 => {
                let index = response.position().map_or(0, |(_, index)| index);
                let mut oracle = self.oracle.lock();
                let register = oracle.registers.entry(key.to_owned()).or_default();
                if write.value.is_none() {
                    register.nothing_to_delete(index, floor)
                } else {
                    register.not_done(&write)
                }
            }
            RequestOutcome::Applied(response) => {
                let index = self.acknowledged(&response);
                let mut oracle = self.oracle.lock();
                oracle.registers.entry(key.to_owned()).or_default().done(&write, index, floor)
            }
            RequestOutcome::NotApplied(_) => {
                let mut oracle = self.oracle.lock();
                oracle.registers.entry(key.to_owned()).or_default().not_done(&write)
            }
            RequestOutcome::Unknown(_) => Ok(()),
        };
        self.report(key, verdict);
    }

    /// Returns the group of a key, as any running node routes it.
    fn group_of(&self, key: &str) -> Option<u64> {
        use tetrarch::model::NamespaceId;
        use tetrarch::placement::{Layout, slots};
        let node_run =
            self.world.node_runs().into_iter().find(|node_run| node_run.up().is_some())?;
        let catalog = node_run.up()?.groups().catalog().borrow().clone()?;
        let slot = slots::slot_of(NamespaceId(1), Layout::Spread, key.as_bytes());
        catalog.group_of(slot).map(|group| group.0)
    }

    async fn list(&mut self, key: String) {
        if self.rng.u8(0..3) == 0 {
            let node = self.node();
            self.read_list(&key, node).await;
            return;
        }
        let token = self.fresh();
        self.oracle.lock().lists.entry(key.clone()).or_default().begin(&token);
        let body = format!("{{\"append\":\"{token},\"}}");
        let Some(response) = self.patch_until_applied(&key, &token, &body).await else { return };
        self.acknowledged(&response);
        let mut oracle = self.oracle.lock();
        let verdict = oracle.lists.entry(key.clone()).or_default().done(&token, &response.text());
        drop(oracle);
        self.report(&key, verdict);
    }

    /// Reads a list at a node, linearizably.
    pub async fn read_list(&mut self, key: &str, node: u64) {
        let floor = self.oracle.lock().lists.entry(key.to_owned()).or_default().floor();
        let uri = format!("{NAMESPACE}/keys/{key}");
        let RequestOutcome::Applied(response) =
            self.send(&format!("read {key}"), node, get(&uri)).await
        else {
            return;
        };
        let text = if response.status == 200 { response.text() } else { String::new() };
        let mut oracle = self.oracle.lock();
        let verdict = oracle.lists.entry(key.to_owned()).or_default().read(&text, &floor);
        drop(oracle);
        self.report(key, verdict);
    }

    async fn counter(&mut self, key: String) {
        if self.rng.u8(0..3) == 0 {
            let node = self.node();
            self.read_counter(&key, node).await;
            return;
        }
        let amount = self.rng.u64(1..5);
        self.oracle.lock().counters.entry(key.clone()).or_default().begin(amount);
        let name = self.fresh();
        let body = format!("{{\"add\":{amount}}}");
        let Some(response) = self.patch_until_applied(&key, &name, &body).await else { return };
        self.acknowledged(&response);
        let sum = response.text().parse().unwrap_or(0);
        let mut oracle = self.oracle.lock();
        let verdict = oracle.counters.entry(key.clone()).or_default().done(amount, sum);
        drop(oracle);
        self.report(&key, verdict);
    }

    /// Reads a counter at a node, linearizably; returns the sum, if there was a response.
    pub async fn read_counter(&mut self, key: &str, node: u64) -> Option<u64> {
        let floor = self.oracle.lock().counters.entry(key.to_owned()).or_default().floor();
        let uri = format!("{NAMESPACE}/keys/{key}");
        let RequestOutcome::Applied(response) =
            self.send(&format!("read {key}"), node, get(&uri)).await
        else {
            return None;
        };
        let sum = if response.status == 200 { response.text().parse().unwrap_or(0) } else { 0 };
        let mut oracle = self.oracle.lock();
        let verdict = oracle.counters.entry(key.to_owned()).or_default().read(sum, floor);
        drop(oracle);
        self.report(key, verdict);
        Some(sum)
    }

    /// Repeats a patch with its idempotency key, at any node, until its outcome is certain.
    async fn patch_until_applied(&mut self, key: &str, name: &str, body: &str) -> Option<Response> {
        while !self.world.over.is_cancelled() {
            let node = self.node();
            let request = Request::builder()
                .method("PATCH")
                .uri(format!("{NAMESPACE}/keys/{key}"))
                .header("content-type", "application/kv-op+json")
                .header("idempotency-key", name)
                .header("request-timeout", "2s")
                .body(Body::from(body.to_owned()))
                .expect("the request is well formed");
            match self.send(&format!("patch {key} {name} {body}"), node, request).await {
                RequestOutcome::Applied(response) => return Some(response),
                RequestOutcome::NotApplied(_) | RequestOutcome::Unknown(_) => {
                    sleep(Duration::from_millis(self.rng.u64(10..300))).await;
                }
            }
        }
        None
    }

    async fn pair(&mut self, tag: String) {
        let node = self.node();
        if self.rng.bool() {
            self.read_pair(&tag, node).await;
            return;
        }
        let value = self.fresh();
        let floor = {
            let mut oracle = self.oracle.lock();
            let pair = oracle.pairs.entry(tag.clone()).or_default();
            pair.begin(&value);
            pair.floor()
        };
        let body = format!(
            r#"{{"then":[{{"put":"{tag}a","value":"{value}"}},{{"put":"{tag}b","value":"{value}"}}]}}"#
        );
        let outcome = self.send(&format!("write {tag} {value}"), node, txn(&body)).await;
        let RequestOutcome::Applied(response) = outcome else { return };
        let index = self.acknowledged(&response);
        let mut oracle = self.oracle.lock();
        let verdict = oracle.pairs.entry(tag.clone()).or_default().done(&value, index, floor);
        drop(oracle);
        self.report(&tag, verdict);
    }

    /// Reads both keys of a pair in one transaction.
    pub async fn read_pair(&mut self, tag: &str, node: u64) {
        let floor = self.oracle.lock().pairs.entry(tag.to_owned()).or_default().floor();
        let body = format!(r#"{{"then":[{{"get":"{tag}a"}},{{"get":"{tag}b"}}]}}"#);
        let outcome = self.send(&format!("read {tag}"), node, txn(&body)).await;
        let RequestOutcome::Applied(response) = outcome else { return };
        let index = response.position().map_or(0, |(_, index)| index);
        let json: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let shown = |at: usize| {
            let row = json.get("results")?.get(at)?.get("row")?;
            let index = row.get("etag")?.as_str()?.trim_matches('"').split_once('-')?.1;
            Some((row.get("value")?.as_str()?, index.parse().ok()?))
        };
        let both = [shown(0), shown(1)];
        let mut oracle = self.oracle.lock();
        let verdict = oracle.pairs.entry(tag.to_owned()).or_default().read(both, index, floor);
        drop(oracle);
        self.report(tag, verdict);
    }
}

fn txn(body: &str) -> Request<Body> {
    Request::builder()
        .method("POST")
        .uri(format!("{NAMESPACE}/txn"))
        .header("content-type", "application/json")
        .header("request-timeout", "3s")
        .body(Body::from(body.to_owned()))
        .expect("the request is well formed")
}
