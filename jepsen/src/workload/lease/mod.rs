//! `lease`: leases with attached keys that are granted, and renewed or abandoned.
//!
//! Why it exists: a lease that ends early harms the client that relies on it, and one that
//! reappears harms the client that replaced it. Promises: each key is written once, with one lease,
//! so that its existence depends on that lease alone. Relies on: `check` for all checks; the run's
//! clock and the servers' monotonic clocks having the same rate.
//!
//! Operations: `grant nil` -> `[lease ttl-ms]`; `renew lease`, `attach [lease key]`, `end lease`,
//! `look lease` -> `[lease there]`, `read [lease key]` -> `[lease key there]`, and at the end
//! `settle nil` -> `[[lease there] ...]` of all leases and `leftovers nil` -> `[[lease key] ...]`,
//! the keys that still exist. A certain "there is no such lease" is a `fail` with
//! `lease_not_found`.

mod check;
mod etcd;

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::Method;
use serde_json::{Value as Json, json};
use tetrarch_boxed::boxed;

use super::etcd::{EtcdLayout, compaction_flags};
use super::test_namespace::{PAUSE, TestNamespace, foreign, harmless};
use super::{ClientId, Task, Workload};
use crate::api::{Api, ApiError, Outcome, Reply, Request};
use crate::checker::Checker;
use crate::checker::anomalies::text;
use crate::clock::Clock;
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;

/// The time to live of the leases.
const TTL: Duration = Duration::from_secs(2);
/// The number of operations that a thread does with a lease before it abandons it.
const CARED_FOR: u64 = 40;
/// The number of reads of the abandoned lease before the thread requests the next one.
const WATCHED: u64 = 12;
/// The number of abandoned leases that are read repeatedly.
const OLD_LEASES: usize = 400;
/// The time limit for abandoned leases to end after the faults: they end late by the time for which
/// their group had no leader.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);

/// The lease of a thread, and what the thread has done with it.
#[derive(Clone, Debug, Default)]
struct ThreadLease {
    lease: Option<String>,
    keys: Vec<String>,
    steps: u64,
}

/// The workload.
#[derive(Debug)]
pub struct Lease {
    namespace: TestNamespace,
    mine: Mutex<BTreeMap<u64, ThreadLease>>,
    old: Mutex<Vec<(String, Vec<String>)>>,
    next_key: Mutex<u64>,
    /// `None` for the native API.
    etcd: Option<EtcdLayout>,
}

impl Default for Lease {
    fn default() -> Self {
        Self {
            namespace: TestNamespace::spread("lease"),
            mine: Mutex::default(),
            old: Mutex::default(),
            next_key: Mutex::default(),
            etcd: None,
        }
    }
}

impl Lease {
    /// Creates the workload for etcd's API.
    pub fn through(layout: EtcdLayout) -> Self {
        Self { etcd: Some(layout), ..Self::default() }
    }

    fn new_key(&self) -> String {
        let mut next = self.next_key.lock();
        *next += 1;
        format!("k{next}")
    }

    /// Returns a read of one of the abandoned leases.
    fn look_back(&self, rng: &mut fastrand::Rng) -> Option<Task> {
        let old = self.old.lock();
        let (lease, keys) = old.get(rng.usize(..old.len().max(1)))?;
        Some(read_or_look(lease, keys, rng))
    }

    fn forget(&self, thread: u64) {
        let gone = self.mine.lock().remove(&thread);
        let Some(ThreadLease { lease: Some(lease), keys, .. }) = gone else { return };
        let mut old = self.old.lock();
        if old.len() >= OLD_LEASES {
            old.remove(0);
        }
        old.push((lease, keys));
    }

    fn request(&self, api: &Api, task: &Task) -> Option<Request> {
        let lease = task.value.as_text();
        let of =
            |method, rest: &str| Some(Request::new(method, format!("/v1/leases/{}{rest}", lease?)));
        match task.f.as_str() {
            "grant" => {
                let ttl = format!("{}ms", TTL.as_millis());
                let near = |key| json!({ "ns": self.namespace.name(), "key": key });
                let body = match lease {
                    Some(key) => json!({ "ttl": ttl, "near": near(key) }),
                    // A home takes no other lease than its own.
                    None if api.has_home() => {
                        json!({ "ttl": ttl, "near": { "ns": self.namespace.name() } })
                    }
                    None => json!({ "ttl": ttl }),
                };
                Some(Request::new(Method::POST, "/v1/leases").body(body.to_string()))
            }
            "renew" => of(Method::POST, "/renew"),
            "look" => of(Method::GET, ""),
            "end" => of(Method::DELETE, ""),
            "attach" => {
                let path = self.namespace.key(text(&task.value, 1)?);
                let request = Request::new(Method::PUT, path).body("there");
                Some(request.header("kv-lease", text(&task.value, 0)?))
            }
            "read" => Some(Request::new(Method::GET, self.namespace.key(text(&task.value, 1)?))),
            _ => None,
        }
    }

    /// Sends the request of a task; `None` if it has none.
    async fn send(&self, api: &Api, node: u32, task: &Task) -> Option<Reply> {
        match self.etcd {
            Some(layout) => etcd::send(api, node, layout, task).await,
            None => Some(api.send(node, self.request(api, task)?).await),
        }
    }

    /// Returns the id and the milliseconds to live in the response to a grant.
    fn granted(&self, answer: &Json) -> (String, i64) {
        if self.etcd.is_some() {
            return etcd::granted(answer);
        }
        let id = answer.get("id").and_then(Json::as_str).unwrap_or_default().to_owned();
        (id, answer.get("ttl_ms").and_then(Json::as_i64).unwrap_or(0))
    }

    /// Reads the names of the keys that exist.
    async fn keys(&self, api: &Api, node: u32) -> (Reply, Vec<String>) {
        if self.etcd.is_some() {
            return etcd::keys(api, node).await;
        }
        let path = self.namespace.under("keys?prefix=k&fields=key&limit=1000");
        let reply = api.send(node, Request::new(Method::GET, path)).await;
        let answer = reply.json();
        let items = answer.get("items").and_then(Json::as_array).into_iter().flatten();
        (reply, items.filter_map(|item| Some(item.get("key")?.as_str()?.to_owned())).collect())
    }

    fn evaluated(&self, thread: u64, task: &Task, reply: &Reply) -> Completion {
        let mut completion = reply.completion();
        completion.value = task.value.clone();
        let gone = reply.error.as_deref() == Some("lease_not_found");
        match task.f.as_str() {
            "grant" if completion.outcome == OperationOutcome::Ok => {
                let (id, ttl) = self.granted(&reply.json());
                completion.value = Value::keyed(id.as_str(), ttl);
                let keys = task.value.as_text().map(str::to_owned).into_iter().collect();
                let mine = ThreadLease { lease: Some(id), keys, steps: 0 };
                self.mine.lock().insert(thread, mine);
            }
            "look" if completion.outcome == OperationOutcome::Ok || gone => {
                completion.outcome = OperationOutcome::Ok;
                completion.value = Value::list([task.value.clone(), (!gone).into()]);
            }
            "read" => {
                let absent = reply.error.as_deref() == Some("key_not_found");
                if completion.outcome == OperationOutcome::Ok || absent {
                    completion.outcome = OperationOutcome::Ok;
                    let mut items = task.value.as_list().unwrap_or_default().to_vec();
                    items.push((!absent).into());
                    completion.value = Value::List(items);
                }
            }
            _ => {}
        }
        if ["look", "read"].contains(&task.f.as_str()) { harmless(completion) } else { completion }
    }

    /// Waits until no lease exists, and returns those that still do.
    async fn settle(&self, api: &Api, node: u32) -> Completion {
        let clock = Clock::default();
        let leases: Vec<String> = self.old.lock().iter().map(|(lease, _)| lease.clone()).collect();
        let mut there: Vec<String> = leases.clone();
        loop {
            let mut still = Vec::new();
            for lease in there {
                let look = Task { f: "look".into(), value: lease.as_str().into() };
                let Some(reply) = self.send(api, node, &look).await else {
                    return foreign(node, &look);
                };
                if reply.error.as_deref() != Some("lease_not_found") {
                    still.push((lease, reply.outcome == Outcome::Applied));
                }
            }
            let late = Duration::from_nanos(clock.now()) > SETTLES_WITHIN;
            if still.is_empty() || late {
                let unsure = still.iter().any(|(_, sure)| !sure);
                let shown = leases.iter().map(|lease| {
                    let there = still.iter().any(|(left, _)| left == lease);
                    Value::list([lease.as_str().into(), there.into()])
                });
                let outcome = if unsure {
                    OperationOutcome::Info("not readable".into())
                } else {
                    OperationOutcome::Ok
                };
                return done(outcome, Value::list(shown), node);
            }
            there = still.into_iter().map(|(lease, _)| lease).collect();
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Reads the attached keys that still exist: after their leases have ended, there must be none.
    async fn leftovers(&self, api: &Api, node: u32) -> Completion {
        let clock = Clock::default();
        loop {
            let (reply, keys) = self.keys(api, node).await;
            let late = Duration::from_nanos(clock.now()) > SETTLES_WITHIN;
            if (reply.outcome == Outcome::Applied && keys.is_empty()) || late {
                let outcome = reply.completion().outcome;
                return done(outcome, Value::list(keys.into_iter().map(Value::from)), node);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

fn done(outcome: OperationOutcome, value: Value, node: u32) -> Completion {
    Completion { outcome, value, node: Some(node), log_position: None, extra: BTreeMap::new() }
}

fn read_or_look(lease: &str, keys: &[String], rng: &mut fastrand::Rng) -> Task {
    match rng.choice(keys) {
        Some(key) if rng.u8(..4) > 0 => {
            Task { f: "read".into(), value: Value::list([lease.into(), key.as_str().into()]) }
        }
        _ => Task { f: "look".into(), value: lease.into() },
    }
}

#[boxed]
impl Workload for Lease {
    fn name(&self) -> &'static str {
        match self.etcd {
            None => "lease",
            Some(EtcdLayout::Etcd) => "etcd-lease",
            Some(EtcdLayout::Kubernetes) => "kubernetes-lease",
        }
    }

    fn etcd_layout(&self) -> Option<EtcdLayout> {
        self.etcd
    }

    fn serve_flags(&self) -> Vec<String> {
        compaction_flags(self.etcd)
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        match self.etcd {
            Some(layout) => layout.prepare(api).await,
            None => self.namespace.make(api).await,
        }
    }

    fn next(&self, client: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        if rng.u8(..5) == 0
            && let Some(task) = self.look_back(rng)
        {
            return Some(task);
        }
        let mut mine = self.mine.lock();
        let Some(ThreadLease { lease: Some(lease), keys, steps }) = mine.get_mut(&client.thread)
        else {
            // Half of the leases are in the group of their first key.
            let near = rng.bool().then(|| self.new_key());
            return Some(Task { f: "grant".into(), value: near.into() });
        };
        *steps += 1;
        let lease = lease.clone();
        let of_lease = |f: &str| Some(Task { f: f.into(), value: lease.as_str().into() });
        if *steps > CARED_FOR {
            let task = if *steps == CARED_FOR + 1 && rng.u8(..4) == 0 {
                of_lease("end")
            } else {
                Some(read_or_look(&lease, keys, rng))
            };
            if *steps > CARED_FOR + WATCHED {
                drop(mine);
                self.forget(client.thread);
            }
            return task;
        }
        let attach = |key: &str| {
            let value = Value::list([lease.as_str().into(), key.into()]);
            Some(Task { f: "attach".into(), value })
        };
        // The key whose group the lease is in is written first.
        if *steps == 1
            && let Some(key) = keys.first()
        {
            return attach(key);
        }
        match rng.u8(..10) {
            0..=3 => of_lease("renew"),
            4..=5 if keys.len() < 8 => {
                let key = self.new_key();
                keys.push(key.clone());
                attach(&key)
            }
            _ => Some(read_or_look(&lease, keys, rng)),
        }
    }

    async fn invoke(&self, api: &Api, node: u32, client: ClientId, task: &Task) -> Completion {
        match task.f.as_str() {
            "settle" => {
                let threads: Vec<u64> = self.mine.lock().keys().copied().collect();
                threads.into_iter().for_each(|thread| self.forget(thread));
                self.settle(api, node).await
            }
            "leftovers" => self.leftovers(api, node).await,
            _ => match self.send(api, node, task).await {
                Some(reply) => self.evaluated(client.thread, task, &reply),
                None => foreign(node, task),
            },
        }
    }

    fn final_tasks(&self, _: u64) -> Vec<(u64, Task)> {
        ["settle", "leftovers"]
            .map(|f| (0, Task { f: f.into(), value: Value::Nil }))
            .into_iter()
            .collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(check::LeaseChecker)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("grant", 3), ("renew", 10), ("attach", 5), ("read", 10)]
    }
}
