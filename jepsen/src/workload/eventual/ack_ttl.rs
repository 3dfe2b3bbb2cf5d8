//! `ack-ttl`: writes `lww` and `mv` keys with `?ack=N`, with a TTL of 5 to 30 s, with both or with neither.
//!
//! The keys are in *eventual* namespaces, where any node accepts a write and replicates it later. Of concurrent values,
//! `lww` (last writer wins) keeps one and `mv` (multi-value) all. `?ack=N` makes a write wait until N nodes have it.
//!
//! Why it exists: a write that too few nodes have, or that expires at the wrong time, still converges, so a check of
//! convergence misses it.
//!
//! Promises: a key is a number, and is written once, with that number as its value. A write that ends with 504
//! `unacknowledged` is `ok`, since it is kept. Clients can reach every node during a partition, so the `read-all`
//! after a write with `ack` shows which nodes lack it.
//!
//! | operation | result |
//! |---|---|
//! | `write [key ttl-ms ack]` | `copies` is the confirmed number of nodes, `nodes` the first size of the cluster |
//! | `read [key]` at one node, `read-all [key]` at each | `[key [[node value left-ms] …]]`, a row per answer |
//! | `converge [node type]` | see [`eventual_requests::converged`] |
//! | `scan [node type]` | `[node type [[key value] …]]` |

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::Value as Json;
use tetrarch_boxed::boxed;

use super::{Spaces, eventual_requests, node_and_type};
use crate::api::{Api, ApiError, REQUEST_TIMEOUT, RepeatPolicy, Reply, Request};
use crate::checker::Checker;
use crate::checker::anomalies::{at, int, number};
use crate::checker::eventual::{AckTtlChecker, Agreement};
use crate::clock::Clock;
use crate::completion::{Completion, OperationOutcome};
use crate::history::{History, Value};
use crate::workload::test_namespace::foreign;
use crate::workload::ttl_keys::{RecentKeys, random_ttl_ms};
use crate::workload::{ClientId, Task, Workload, requests};

/// The types that can have a TTL, each with its own namespace.
const TYPES: &[&str] = &["lww", "mv"];
/// The time limit of a write with `ack`. With the usual one, most clients would wait throughout a partition.
const ACKED_WITHIN: &str = "1s";
/// The error code of a write that is kept, but that too few nodes have confirmed.
const UNACKNOWLEDGED: &str = "unacknowledged";

/// The workload.
#[derive(Debug)]
pub struct AckTtl {
    spaces: Spaces,
    /// The number of nodes before any fault, including those that the clients of an attached cluster do not use.
    cluster_size: OnceLock<u64>,
    next_key: AtomicI64,
    recent: Mutex<RecentKeys>,
    clock: Clock,
}

impl Default for AckTtl {
    fn default() -> Self {
        Self {
            spaces: Spaces::of("ack-ttl", TYPES),
            cluster_size: OnceLock::new(),
            next_key: AtomicI64::new(0),
            recent: Mutex::default(),
            clock: Clock::default(),
        }
    }
}

/// Returns the type of the namespace that has a key.
pub(crate) const fn type_of(key: i64) -> &'static str {
    if key % 2 == 0 { "lww" } else { "mv" }
}

#[boxed]
impl Workload for AckTtl {
    fn name(&self) -> &'static str {
        "ack-ttl"
    }

    fn is_eventual(&self) -> bool {
        true
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        self.spaces.make(api).await?;
        let node = api.nodes().first().copied().unwrap_or(1);
        let path = format!("/v1/ns/{}/convergence", self.spaces.name(api, "lww"));
        let reply = api.send(node, Request::new(Method::GET, path)).await;
        let members = reply.json().get("members").and_then(Json::as_array).map(Vec::len);
        let why = || reply.error.clone().unwrap_or_else(|| reply.text());
        let members =
            members.ok_or_else(|| ApiError { what: "counting the nodes".into(), why: why() })?;
        self.cluster_size.get_or_init(|| members.max(api.nodes().len()) as u64);
        Ok(())
    }

    fn next(&self, _: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let now = Duration::from_nanos(self.clock.now());
        let mut recent = self.recent.lock();
        if rng.u32(..10) < 7
            && let Some(key) = recent.choose(now, rng)
        {
            return Some(Task { f: "read".into(), value: Value::list([key]) });
        }
        let key = Value::Int(self.next_key.fetch_add(1, Ordering::Relaxed));
        recent.add(key.clone(), now);
        let ttl_ms = (rng.u32(..3) != 0).then(|| random_ttl_ms(rng));
        let nodes = self.spaces.node_count().max(1);
        let ack = rng.bool().then(|| int(rng.u64(nodes.min(2)..=nodes)));
        Some(Task { f: "write".into(), value: Value::list([key, ttl_ms.into(), ack.into()]) })
    }

    fn then(&self, _: ClientId, task: &Task, outcome: &OperationOutcome) -> Option<Task> {
        let has_ack = task.f == "write" && number(&task.value, 2).is_some();
        let key = at(&task.value, 0).clone();
        (has_ack && *outcome == OperationOutcome::Ok)
            .then(|| Task { f: "read-all".into(), value: Value::list([key]) })
    }

    // Idempotency keys are known only at the node that executed the write: a repeat elsewhere is
    // another write.
    fn repeat_policy(&self) -> RepeatPolicy {
        RepeatPolicy::Never
    }

    async fn invoke(&self, api: &Api, node: u32, _: ClientId, task: &Task) -> Completion {
        if let Some((node, data_type)) = node_and_type(task) {
            let space = self.spaces.name(api, data_type);
            if task.f == "scan" {
                return scan(api, node, &space, data_type).await;
            }
            let over = self.spaces.over();
            return eventual_requests::converged(api, node, &space, data_type, over).await;
        }
        let Some(key) = at(&task.value, 0).as_int() else { return foreign(node, task) };
        let space = self.spaces.name(api, type_of(key));
        match task.f.as_str() {
            "write" => self.write(api, node, &space, key, task).await,
            "read" => read(api, node, &[node], &space, key).await,
            "read-all" => read(api, node, &api.nodes(), &space, key).await,
            _ => foreign(node, task),
        }
    }

    fn final_tasks(&self, _: u64) -> Vec<(u64, Task)> {
        self.spaces.each("converge").chain(self.spaces.each("scan")).collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(AckTtlChecker), Box::new(Agreement)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("write", 100), ("read", 100), ("read-all", 30)]
    }

    fn cases(&self, history: &History) -> BTreeMap<String, u64> {
        AckTtlChecker::cases(history)
    }
}

impl AckTtl {
    async fn write(&self, api: &Api, node: u32, space: &str, key: i64, task: &Task) -> Completion {
        let (ttl_ms, ack) = (number(&task.value, 1), number(&task.value, 2));
        let mut request = eventual_requests::put(space, &key.to_string(), key.to_string(), None);
        let mut options = Vec::from_iter(ttl_ms.map(|ttl_ms| format!("ttl={ttl_ms}ms")));
        if let Some(ack) = ack {
            options.push(format!("ack={ack}"));
            request = request.header(REQUEST_TIMEOUT, ACKED_WITHIN);
        }
        if !options.is_empty() {
            request.path = format!("{}?{}", request.path, options.join("&"));
        }
        let reply = api.send(node, request).await;
        let mut completion = Completion { value: task.value.clone(), ..reply.completion() };
        let mut copies = ack.unwrap_or(1);
        if reply.error.as_deref() == Some(UNACKNOWLEDGED) {
            completion.outcome = OperationOutcome::Ok;
            copies = 1;
        }
        completion.extra.insert("copies".into(), int(copies));
        completion.extra.insert("nodes".into(), self.cluster_size.get().copied().map(int).into());
        completion
    }
}

/// Reads a key at several nodes at once. It fails if none of them answers.
async fn read(api: &Api, own_node: u32, nodes: &[u32], space: &str, key: i64) -> Completion {
    let name = key.to_string();
    let reads = nodes.iter().map(|node| eventual_requests::get(api, *node, space, &name));
    let replies = join_all(reads).await;
    let answers: Vec<&Reply> =
        replies.iter().filter(|reply| eventual_requests::answered(reply)).collect();
    let Some(reply) = answers.first().copied().or(replies.first()) else {
        return requests::refused(own_node, "no-node");
    };
    let rows = Value::list(answers.iter().copied().map(row_of));
    Completion { node: Some(own_node), ..eventual_requests::read(reply, Value::keyed(key, rows)) }
}

/// Returns `[node value left-ms]`.
fn row_of(reply: &Reply) -> Value {
    let value = (!requests::absent(reply)).then(|| requests::stored_value(&reply.text()));
    let left_ms: Option<i64> = reply.header("kv-expires-in-ms").and_then(|ms| ms.parse().ok());
    Value::list([i64::from(reply.node).into(), value.into(), left_ms.into()])
}

async fn scan(api: &Api, node: u32, space: &str, data_type: &str) -> Completion {
    let (items, reply) = match requests::rows(api, node, space, "").await {
        Ok(found) => found,
        Err(completion) => return *completion,
    };
    let field = |item: &Json, name: &str| {
        requests::stored_value(item.get(name).and_then(Json::as_str).unwrap_or_default())
    };
    let rows = items.iter().map(|item| Value::keyed(field(item, "key"), field(item, "value")));
    let value = eventual_requests::seen_at(node, data_type, [Value::list(rows)]);
    Completion { value, ..reply.completion() }
}
