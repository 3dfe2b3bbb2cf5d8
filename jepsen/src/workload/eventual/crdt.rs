//! `crdt`: counters, sets and maps that are written at all nodes and must lose nothing.
//!
//! Why it exists: concurrent writes to these types do not conflict. So the final state must contain
//! exactly what was acknowledged: sums, elements that no removal can have seen, and the last write
//! to each field that only one client writes.
//!
//! Promises: operations are `[type key argument]`. Counters have `add` and `read`. Sets have
//! `insert`, `remove` and `read`; each removal records in `shown` whether its node returned the
//! element just before. Maps have `field`, a value for the field in the completion's `field`, which
//! one thread writes at one node; `hit`, an addition to the counter `hits`, which is sent again to
//! two other nodes with its idempotency key; and `tag`, an element for the set `tags`.

use std::sync::atomic::{AtomicI64, Ordering};

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::json;
use tetrarch_boxed::boxed;

use super::{Spaces, eventual_requests, node_and_type};
use crate::api::{Api, ApiError, Outcome, RepeatPolicy, Reply, Request};
use crate::checker::Checker;
use crate::checker::anomalies::at;
use crate::checker::eventual::{Agreement, Availability, Merging};
use crate::completion::Completion;
use crate::history::Value;
use crate::workload::test_namespace::foreign;
use crate::workload::{ClientId, Task, Workload};

/// The types, each with its own namespace.
const TYPES: &[&str] = &["counter", "set", "map"];
/// The number of keys of each type.
const KEYS: i64 = 4;
/// Elements below this number are inserted and removed repeatedly; those above are inserted once.
const POOL: i64 = 24;
/// The number of recently inserted elements, of which some are removed.
const RECENT: usize = 40;
/// The number of other nodes at which an addition to `hits` is retried.
const RETRIES: usize = 2;

/// The workload.
#[derive(Debug)]
pub struct Crdt {
    spaces: Spaces,
    next: AtomicI64,
    recent: Mutex<Vec<(i64, i64)>>,
}

impl Default for Crdt {
    fn default() -> Self {
        Self {
            spaces: Spaces::of("crdt", TYPES),
            next: AtomicI64::new(POOL),
            recent: Mutex::default(),
        }
    }
}

#[boxed]
impl Workload for Crdt {
    fn name(&self) -> &'static str {
        "crdt"
    }

    fn is_eventual(&self) -> bool {
        true
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        self.spaces.make(api).await
    }

    fn next(&self, _: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let key = rng.i64(0..KEYS);
        let (f, data_type, key, argument) = match rng.u32(..100) {
            0..25 => ("add", "counter", key, Some(amount(rng))),
            25..33 => ("read", "counter", key, None),
            33..50 => self.insertion(key, rng),
            50..61 => self.removal(key, rng),
            61..70 => ("read", "set", key, None),
            70..85 => ("field", "map", key, Some(self.fresh())),
            85..93 => ("hit", "map", key, Some(amount(rng))),
            _ => ("tag", "map", key, Some(self.fresh())),
        };
        let value = Value::list([data_type.into(), key.into(), argument.into()]);
        Some(Task { f: f.into(), value })
    }

    // A node may show an addition twice until its duplicate is taken back. Only `hits` is not read before the end.
    fn repeat_policy(&self) -> RepeatPolicy {
        RepeatPolicy::Never
    }

    async fn invoke(&self, api: &Api, node: u32, client: ClientId, task: &Task) -> Completion {
        if let Some((node, data_type)) = node_and_type(task) {
            let space = self.spaces.name(api, data_type);
            return match task.f.as_str() {
                "converge" => {
                    eventual_requests::converged(api, node, &space, data_type, self.spaces.over())
                        .await
                }
                "totals" => eventual_requests::totals(api, node, &space, data_type).await,
                _ => state(api, node, &space, data_type).await,
            };
        }
        let data_type = at(&task.value, 0).as_text().unwrap_or_default();
        let Some(key) = at(&task.value, 1).as_int() else { return foreign(node, task) };
        let (space, key) = (self.spaces.name(api, data_type), format!("k{key}"));
        let Some(argument) = at(&task.value, 2).as_int() else {
            let reply = eventual_requests::get(api, node, &space, &key).await;
            let value = with_result(task, contents(data_type, &reply));
            return eventual_requests::read(&reply, value);
        };
        let mut extra = None;
        let operation = match task.f.as_str() {
            "add" => json!({ "add": argument }),
            "insert" => json!({ "set_add": [argument.to_string()] }),
            "remove" => {
                let reply = eventual_requests::get(api, node, &space, &key).await;
                let shown = eventual_requests::numbers(&reply, &[]).contains(&argument);
                extra = Some(("shown", Value::Bool(shown)));
                json!({ "set_remove": [argument.to_string()] })
            }
            "field" => {
                let field = format!("t{}n{node}", client.thread);
                extra = Some(("field", field.as_str().into()));
                json!({ "fields": { field: { "put": argument } } })
            }
            "hit" => json!({ "fields": { "hits": { "add": argument } } }),
            "tag" => json!({ "fields": { "tags": { "set_add": [argument.to_string()] } } }),
            _ => return foreign(node, task),
        };
        let request = eventual_requests::operate(&space, &key, &operation);
        let reply = match task.f.as_str() {
            "hit" => self.send_with_retries(api, node, request).await,
            _ => api.send(node, request).await,
        };
        let mut completion = eventual_requests::written(&reply, task.value.clone());
        completion.extra.extend(extra.map(|(name, value)| (name.to_owned(), value)));
        completion
    }

    fn final_tasks(&self, _: u64) -> Vec<(u64, Task)> {
        let totals = self.spaces.each_node("totals", vec!["map".into()]);
        self.spaces.each("converge").chain(self.spaces.each("state")).chain(totals).collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Merging), Box::new(Agreement), Box::new(Availability)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("add", 40), ("insert", 20), ("remove", 10), ("field", 20), ("hit", 10), ("tag", 5)]
    }
}

impl Crdt {
    /// Sends a write to a node and, as if its response were lost, at once to others. Returns the first reply.
    async fn send_with_retries(&self, api: &Api, node: u32, request: Request) -> Reply {
        let request = request.header("idempotency-key", format!("hit-{}", self.fresh()));
        let reply = api.send(node, request.clone()).await;
        if reply.outcome == Outcome::Applied {
            // With this header, a cluster that cannot take duplicates back refuses the retry.
            let retry = request.header("kv-tried-elsewhere", "?1");
            let others = api.nodes().into_iter().filter(|other| *other != node).take(RETRIES);
            join_all(others.map(|other| api.send(other, retry.clone()))).await;
        }
        reply
    }

    fn fresh(&self) -> i64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    fn insertion(
        &self,
        key: i64,
        rng: &mut fastrand::Rng,
    ) -> (&'static str, &'static str, i64, Option<i64>) {
        if rng.bool() {
            return ("insert", "set", key, Some(rng.i64(0..POOL)));
        }
        let element = self.fresh();
        let mut recent = self.recent.lock();
        if recent.len() >= RECENT {
            recent.swap_remove(rng.usize(..RECENT));
        }
        recent.push((key, element));
        ("insert", "set", key, Some(element))
    }

    fn removal(
        &self,
        key: i64,
        rng: &mut fastrand::Rng,
    ) -> (&'static str, &'static str, i64, Option<i64>) {
        let recent = self.recent.lock();
        match rng.choice(recent.iter()) {
            Some((key, element)) if rng.bool() => ("remove", "set", *key, Some(*element)),
            _ => ("remove", "set", key, Some(rng.i64(0..POOL))),
        }
    }
}

/// Returns an amount that is never zero, and less often negative, so that lost additions do not
/// cancel out.
fn amount(rng: &mut fastrand::Rng) -> i64 {
    if rng.u32(..4) == 0 { -rng.i64(1..=9) } else { rng.i64(1..=9) }
}

/// Returns a counter's sum, a set's elements, or a map's text.
fn contents(data_type: &str, reply: &Reply) -> Value {
    match data_type {
        "counter" if reply.status == 200 => reply.text().parse::<i64>().ok().into(),
        "counter" => Value::Int(0),
        "set" => eventual_requests::numbers(reply, &[]).into(),
        _ => reply.json().as_object().map(|_| reply.text()).into(),
    }
}

fn with_result(task: &Task, found: Value) -> Value {
    let argument = |index| at(&task.value, index).clone();
    Value::list([argument(0), argument(1), found])
}

/// Reads the state of all keys at one node: `[node type [[key contents] …]]`.
async fn state(api: &Api, node: u32, space: &str, data_type: &str) -> Completion {
    let mut found = Vec::new();
    let mut completion = None;
    for key in 0..KEYS {
        let reply = eventual_requests::get(api, node, space, &format!("k{key}")).await;
        let one = eventual_requests::read(&reply, Value::Nil);
        if one.outcome != crate::completion::OperationOutcome::Ok {
            return one;
        }
        found.push(Value::keyed(key, contents(data_type, &reply)));
        completion = Some(one);
    }
    let value = eventual_requests::seen_at(node, data_type, [Value::List(found)]);
    completion.map_or_else(
        || foreign(node, &Task { f: "state".into(), value: value.clone() }),
        |completion| Completion { value: value.clone(), ..completion },
    )
}
