//! `loss`: a last-writer-wins register, with a record of every write that was lost.
//!
//! Why it exists: other stores lose concurrent writes silently. This one reports the fate of each
//! acknowledged write, the same at every node, and the total number of lost writes. The harness
//! knows what each writer had read, so it can compute both itself.
//!
//! Promises: `write [key number]` reads the key at its node and then writes there. Its completion
//! has these extras: `shown` and `shown-value`, what it had read; `context`, whether the write
//! contained the context of that read; `receipt`, the id of the write; `waited-us`, how long it
//! waited for other writers of its key at its node; `sent-us`, after how long it was sent;
//! `heard-before` and `heard`, the node's vector (`KV-Vector`) at the read and after the write.
//!
//! Writers of a key take turns at each node, so that a write replaces what it has read unless a
//! write of another node comes in between; for half of the less written keys they take turns over
//! all nodes. Keys are chosen as in the model of lost writes: zipf with 0.99. No key is deleted.
//!
//! At the end, when all nodes are equal, each key is written once more (`close`, which is a write):
//! so no concurrent write is the last one, for which it could not be determined whether it replaced
//! the others or outranks them. Then, when no loss is pending: `totals`, `conflicts`, the `fates`
//! of every write and what is `shown`, all at every node; and `restore` of some lost writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use reqwest::Method;
use serde_json::Value as Json;
use tetrarch_boxed::boxed;
use tokio::time::Instant;

use super::{Spaces, eventual_requests};
use crate::api::{Api, ApiError, Outcome, RepeatPolicy, Reply, Request};
use crate::checker::Checker;
use crate::checker::anomalies::{at, int, number, text};
use crate::checker::eventual::{Agreement, Availability, FateChecker};
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;
use crate::workload::test_namespace::foreign;
use crate::workload::{ClientId, Task, Workload, requests};

const TYPE: &str = "lww";
/// The number of keys, from the most to the least written.
const KEYS: i64 = 96;
/// The number of most written keys, whose writers would wait too long if they took turns over all
/// nodes.
const HOT: i64 = 4;
/// The exponent of the distribution of keys.
const ZIPF: f64 = 0.99;
/// One key in so many is written without the context of the read.
const BLIND: i64 = 6;
/// The number of lost writes that are restored.
const RESTORED: i64 = 3;

/// The lock of the writer whose turn it is.
type WriterTurn = Arc<tokio::sync::Mutex<()>>;
/// A lost write: receipt, key, value.
type Lost = (String, i64, i64);

/// The workload.
#[derive(Debug)]
pub struct Loss {
    spaces: Spaces,
    /// Whether no write contains a context, and writers do not wait for those of other nodes.
    blind: bool,
    next: AtomicI64,
    /// The cumulative probabilities of the keys.
    chances: Vec<f64>,
    turns: Mutex<BTreeMap<(i64, u32), WriterTurn>>,
    receipts: Mutex<BTreeMap<i64, Vec<String>>>,
    lost: Mutex<BTreeSet<Lost>>,
}

impl Default for Loss {
    fn default() -> Self {
        let mut sum = 0.0;
        let mut chances = Vec::new();
        for rank in 1..=i32::try_from(KEYS).unwrap_or(1) {
            sum += 1.0 / f64::from(rank).powf(ZIPF);
            chances.push(sum);
        }
        Self {
            spaces: Spaces::of("loss", &[TYPE]),
            blind: false,
            next: AtomicI64::new(0),
            chances,
            turns: Mutex::default(),
            receipts: Mutex::default(),
            lost: Mutex::default(),
        }
    }
}

impl Loss {
    /// Creates the workload with clients as in the model of lost writes: a write replaces whatever
    /// its node has when it is executed, since it contains no context.
    pub fn blind() -> Self {
        Self { blind: true, ..Self::default() }
    }
}

#[boxed]
impl Workload for Loss {
    fn name(&self) -> &'static str {
        if self.blind { "loss-blind" } else { "loss" }
    }

    fn is_eventual(&self) -> bool {
        true
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        self.spaces.make(api).await
    }

    fn next(&self, _: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let whole = self.chances.last().copied().unwrap_or(1.0);
        let drawn = rng.f64() * whole;
        let rank = self.chances.partition_point(|chance| *chance < drawn);
        let key = i64::try_from(rank).unwrap_or(0).min(KEYS - 1);
        let is_read = rng.u32(..100) < 15;
        let number = (!is_read).then(|| self.next.fetch_add(1, Ordering::Relaxed));
        let f = if is_read { "read" } else { "write" };
        Some(Task { f: f.into(), value: Value::keyed(key, number) })
    }

    // Idempotency keys are known only at the node that executed the write: a repeat elsewhere is
    // another write.
    fn repeat_policy(&self) -> RepeatPolicy {
        RepeatPolicy::Never
    }

    async fn invoke(&self, api: &Api, node: u32, _: ClientId, task: &Task) -> Completion {
        let space = self.spaces.name(api, TYPE);
        let key = at(&task.value, 0).as_int();
        match (task.f.as_str(), key, at(&task.value, 1).as_int()) {
            ("write", Some(key), Some(value)) => self.write(api, node, &space, key, value).await,
            ("read", Some(key), _) => self.read(api, node, &space, key).await,
            _ => match number(&task.value, 0).and_then(|node| u32::try_from(node).ok()) {
                Some(node) => self.finally(api, node, &space, task).await,
                None => foreign(node, task),
            },
        }
    }

    fn final_tasks(&self, _: u64) -> Vec<(u64, Task)> {
        let once = ["converge", "totals", "conflicts"];
        let mut tasks: Vec<(u64, Task)> =
            once.into_iter().flat_map(|f| self.spaces.each(f)).collect();
        let close = |key: i64| {
            let value = Value::keyed(key, self.next.fetch_add(1, Ordering::Relaxed));
            (0, Task { f: "write".into(), value })
        };
        let equal = || self.spaces.each("converge");
        tasks.splice(..0, equal().chain((0..KEYS).map(close)).collect::<Vec<_>>());
        for key in 0..KEYS {
            for f in ["shown", "fates"] {
                tasks.extend(self.spaces.each_node(f, vec![key.into()]));
            }
        }
        let restores = (0..RESTORED).flat_map(|turn| {
            let each = self.spaces.each_node("restore", vec![turn.into()]);
            each.skip(usize::try_from(turn).unwrap_or(0)).take(1)
        });
        tasks.extend(restores);
        tasks
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(FateChecker), Box::new(Agreement), Box::new(Availability)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("write", 150), ("read", 10)]
    }
}

impl Loss {
    async fn write(&self, api: &Api, node: u32, space: &str, key: i64, value: i64) -> Completion {
        let began = Instant::now();
        // For half of the less written keys, writers take turns over all nodes: only late or
        // isolated writes are concurrent there, so that nearly every replaced write is known for
        // certain.
        let together = key >= HOT && key % 2 == 0 && !self.blind;
        let lock_key = if together { (key, 0) } else { (key, node) };
        let turn = Arc::clone(self.turns.lock().entry(lock_key).or_default());
        let _turn = turn.lock().await;
        let waited = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        let name = format!("k{key}");
        let reply = eventual_requests::get(api, node, space, &name).await;
        if !eventual_requests::answered(&reply) {
            return requests::harmless(reply.completion());
        }
        let says = key % BLIND != BLIND - 1 && !self.blind;
        let context = reply.header("kv-context").filter(|_| says);
        let request = eventual_requests::put(space, &name, value.to_string(), context);
        let mut extra: BTreeMap<String, Value> = BTreeMap::new();
        extra.insert("waited-us".into(), int(waited));
        extra.insert("context".into(), context.is_some().into());
        extra.extend(shown(&reply));
        extra.extend(vector_extra("heard-before", &reply));
        let sent = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        extra.insert("sent-us".into(), int(sent));
        let reply = api.send(node, request).await;
        let mut completion = eventual_requests::written(&reply, Value::keyed(key, value));
        if let Some(receipt) = completion.extra.get("receipt").and_then(Value::as_text) {
            self.receipts.lock().entry(key).or_default().push(receipt.to_owned());
        }
        completion.extra.extend(vector_extra("heard", &reply));
        completion.extra.extend(extra);
        completion
    }

    async fn read(&self, api: &Api, node: u32, space: &str, key: i64) -> Completion {
        let reply = eventual_requests::get(api, node, space, &format!("k{key}")).await;
        let value = Value::keyed(key, eventual_requests::numbers(&reply, &[]).first().copied());
        let mut completion = eventual_requests::read(&reply, value);
        completion.extra.extend(shown(&reply));
        completion
    }

    /// Executes a final task: `[node …]`.
    async fn finally(&self, api: &Api, node: u32, space: &str, task: &Task) -> Completion {
        let key = at(&task.value, 1).as_int().unwrap_or_default();
        let name = format!("k{key}");
        match task.f.as_str() {
            "converge" => {
                eventual_requests::converged(api, node, space, TYPE, self.spaces.over()).await
            }
            "totals" => eventual_requests::totals(api, node, space, TYPE).await,
            "conflicts" => {
                let completion = eventual_requests::conflicts(api, node, space, TYPE).await;
                self.note(at(&completion.value, 2));
                completion
            }
            "fates" => {
                let receipts = self.receipts.lock().get(&key).cloned().unwrap_or_default();
                let asked = eventual_requests::fates(api, node, space, &name, receipts).await;
                let fates = at(&asked.value, 2).clone();
                let value = Value::list([i64::from(node).into(), key.into(), fates]);
                Completion { value, ..asked }
            }
            "shown" => {
                let reply = eventual_requests::get(api, node, space, &name).await;
                let receipt = Value::from(reply.header("kv-receipt").map(str::to_owned));
                let value = eventual_requests::numbers(&reply, &[]).first().copied().into();
                let value = Value::list([i64::from(node).into(), key.into(), receipt, value]);
                eventual_requests::read(&reply, value)
            }
            "restore" => self.restore(api, node, space, key).await,
            _ => foreign(node, task),
        }
    }

    fn note(&self, conflicts: &Value) {
        let found = conflicts.as_list().unwrap_or_default().iter().filter_map(|lost| {
            let key = text(lost, 1)?.strip_prefix('k')?.parse().ok()?;
            Some((text(lost, 0)?.to_owned(), key, text(lost, 2)?.parse().ok()?))
        });
        self.lost.lock().extend(found);
    }

    /// Restores a lost write: `[node key value [[node value] …]]`, with the value that each node
    /// returns then.
    async fn restore(&self, api: &Api, node: u32, space: &str, turn: i64) -> Completion {
        let lost = {
            let lost = self.lost.lock();
            let turn = usize::try_from(turn + 1).unwrap_or(1);
            let index = lost.len() * turn / (usize::try_from(RESTORED).unwrap_or(1) + 1);
            lost.iter().nth(index).cloned()
        };
        let Some((receipt, key, value)) = lost else {
            return Completion {
                outcome: OperationOutcome::Ok,
                value: Value::list([i64::from(node).into()]),
                node: Some(node),
                log_position: None,
                extra: BTreeMap::new(),
            };
        };
        let receipt = eventual_requests::escaped(&receipt);
        let path = format!("/v1/ns/{space}/conflicts/{receipt}/restore?key=k{key}");
        let reply = api.send(node, Request::new(Method::POST, path)).await;
        if reply.outcome != Outcome::Applied {
            return reply.completion();
        }
        let mut completion = reply.completion();
        let mut seen = vec![self.observe(api, node, space, key).await];
        eventual_requests::converged(api, node, space, TYPE, Instant::now()).await;
        for other in api.nodes() {
            seen.push(self.observe(api, other, space, key).await);
        }
        completion.value =
            Value::list([i64::from(node).into(), key.into(), value.into(), Value::List(seen)]);
        let restored = reply.json().get("receipt").and_then(Json::as_str).map(str::to_owned);
        completion.extra.insert("receipt".into(), restored.into());
        completion
    }

    async fn observe(&self, api: &Api, node: u32, space: &str, key: i64) -> Value {
        let reply = eventual_requests::get(api, node, space, &format!("k{key}")).await;
        Value::keyed(i64::from(node), eventual_requests::numbers(&reply, &[]).first().copied())
    }
}

/// Returns the node's vector from its response.
fn vector_extra(name: &str, reply: &Reply) -> Option<(String, Value)> {
    Some((name.to_owned(), reply.header("kv-vector")?.into()))
}

/// Returns what a read returned: receipt and value.
fn shown(reply: &Reply) -> BTreeMap<String, Value> {
    let mut extra = BTreeMap::new();
    if let Some(receipt) = reply.header("kv-receipt") {
        extra.insert("shown".to_owned(), receipt.into());
        let value = eventual_requests::numbers(reply, &[]).first().copied();
        extra.insert("shown-value".to_owned(), value.into());
    }
    extra
}
