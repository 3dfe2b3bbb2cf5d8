//! `converge`: reads and writes every type at every node during all faults; at the end, all nodes
//! must be equal.
//!
//! Why it exists: convergence is the main guarantee of eventual namespaces; the other one is that
//! every node continues to answer by itself, even in a minority.
//!
//! Promises: operations are `[type key number]`, with a unique number (for counters, the amount to
//! add). A read returns `[type key [number …]]` with all visible numbers. The checkers verify that
//! each running node answers (`availability`); that each node reports `converged` at the end, with
//! equal digests; that each key is the same at each node, including value and receipt; and that no
//! value appears that nobody wrote.

use std::sync::atomic::{AtomicI64, Ordering};

use serde_json::json;
use tetrarch_boxed::boxed;

use super::{Spaces, eventual_requests, node_and_type};
use crate::api::{Api, ApiError, RepeatPolicy, Request};
use crate::checker::Checker;
use crate::checker::anomalies::{at, text};
use crate::checker::eventual::{Agreement, Availability, Written};
use crate::completion::Completion;
use crate::history::Value;
use crate::workload::test_namespace::foreign;
use crate::workload::{ClientId, Task, Workload};

/// The types, each with its own namespace.
const TYPES: &[&str] = &["lww", "mv", "counter", "set", "map"];
/// The number of keys of each type.
const KEYS: i64 = 8;

/// The workload.
#[derive(Debug)]
pub struct Converge {
    spaces: Spaces,
    next: AtomicI64,
}

impl Default for Converge {
    fn default() -> Self {
        Self { spaces: Spaces::of("converge", TYPES), next: AtomicI64::new(0) }
    }
}

#[boxed]
impl Workload for Converge {
    fn name(&self) -> &'static str {
        "converge"
    }

    fn is_eventual(&self) -> bool {
        true
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        self.spaces.make(api).await
    }

    fn next(&self, _: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let data_type = TYPES.get(rng.usize(..TYPES.len()))?;
        let (f, number) = match rng.u32(..100) {
            0..30 => ("read", Value::Nil),
            30..38 => ("delete", Value::Nil),
            _ if *data_type == "counter" => ("write", rng.i64(-3..=9).into()),
            _ => ("write", self.next.fetch_add(1, Ordering::Relaxed).into()),
        };
        let value = Value::list([(*data_type).into(), rng.i64(0..KEYS).into(), number]);
        Some(Task { f: f.into(), value })
    }

    // Idempotency keys are known only at the node that executed the write: a repeat elsewhere is
    // another write.
    fn repeat_policy(&self) -> RepeatPolicy {
        RepeatPolicy::Never
    }

    async fn invoke(&self, api: &Api, node: u32, _: ClientId, task: &Task) -> Completion {
        if let Some((node, data_type)) = node_and_type(task) {
            let space = self.spaces.name(api, data_type);
            return match task.f.as_str() {
                "converge" => {
                    eventual_requests::converged(api, node, &space, data_type, self.spaces.over())
                        .await
                }
                _ => {
                    let keys = (0..KEYS).map(|key| format!("k{key}")).collect();
                    eventual_requests::rows(api, node, &space, data_type, keys).await
                }
            };
        }
        let (Some(data_type), Some(key)) = (text(&task.value, 0), at(&task.value, 1).as_int())
        else {
            return foreign(node, task);
        };
        let at = KeyAtNode {
            api,
            node,
            space: self.spaces.name(api, data_type),
            key: format!("k{key}"),
            task,
        };
        match (task.f.as_str(), at_number(task)) {
            ("read", _) => at.read().await,
            ("delete", _) => at.delete(data_type).await,
            (_, Some(number)) => at.write(data_type, number).await,
            _ => foreign(node, task),
        }
    }

    fn final_tasks(&self, _: u64) -> Vec<(u64, Task)> {
        self.spaces.each("converge").chain(self.spaces.each("rows")).collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Agreement), Box::new(Written), Box::new(Availability)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("write", 100), ("read", 40), ("delete", 10)]
    }
}

fn at_number(task: &Task) -> Option<i64> {
    at(&task.value, 2).as_int()
}

/// The state of one key at one node.
struct KeyAtNode<'a> {
    api: &'a Api,
    node: u32,
    space: String,
    key: String,
    task: &'a Task,
}

impl KeyAtNode<'_> {
    async fn read(&self) -> Completion {
        let reply = eventual_requests::get(self.api, self.node, &self.space, &self.key).await;
        let found = Value::from(eventual_requests::numbers(&reply, &["sum"]));
        eventual_requests::read(&reply, self.with_result(found))
    }

    /// In three of four cases, the elements of a set are removed one by one.
    async fn delete(&self, data_type: &str) -> Completion {
        let request = match self.shown(data_type).await {
            Some(element) => {
                let operation = json!({ "set_remove": [element.to_string()] });
                eventual_requests::operate(&self.space, &self.key, &operation)
            }
            None => eventual_requests::delete(&self.space, &self.key),
        };
        self.send(request).await
    }

    /// Returns an element of the set, or `None` to delete all.
    async fn shown(&self, data_type: &str) -> Option<i64> {
        if data_type != "set" {
            return None;
        }
        let reply = eventual_requests::get(self.api, self.node, &self.space, &self.key).await;
        let numbers = eventual_requests::numbers(&reply, &[]);
        numbers.first().copied().filter(|first| first % 4 != 0)
    }

    async fn write(&self, data_type: &str, number: i64) -> Completion {
        let request = match data_type {
            "lww" | "mv" => {
                let text = number.to_string();
                let context = if number % 3 == 0 { None } else { self.context().await };
                eventual_requests::put(&self.space, &self.key, text, context.as_deref())
            }
            "counter" => {
                eventual_requests::operate(&self.space, &self.key, &json!({ "add": number }))
            }
            "set" if number % 9 == 0 => {
                let all = json!([number.to_string()]).to_string();
                eventual_requests::put(&self.space, &self.key, all, None)
            }
            "set" => {
                let operation = json!({ "set_add": [number.to_string()] });
                eventual_requests::operate(&self.space, &self.key, &operation)
            }
            _ => self.document(number),
        };
        self.send(request).await
    }

    /// Returns a write of a document, to one of a few fields or to all, in any of the possible
    /// ways.
    fn document(&self, number: i64) -> Request {
        let field = format!("f{}", number / 5 % 4);
        match number % 5 {
            0 => eventual_requests::merge(&self.space, &self.key, &json!({ field: number })),
            1 => {
                let patch = json!({ "within": { field: number }, "list": [number] });
                eventual_requests::merge(&self.space, &self.key, &patch)
            }
            2 => {
                let fields =
                    json!({ "tags": { "set_add": [number.to_string()] }, "sum": { "add": 1 } });
                eventual_requests::operate(&self.space, &self.key, &json!({ "fields": fields }))
            }
            3 => {
                let fields = json!({ format!("within.{field}"): { "put": number } });
                eventual_requests::operate(&self.space, &self.key, &json!({ "fields": fields }))
            }
            _ => {
                let whole = json!({ field: number, "within": {} }).to_string();
                eventual_requests::put(&self.space, &self.key, whole, None)
            }
        }
    }

    async fn context(&self) -> Option<String> {
        let reply = eventual_requests::get(self.api, self.node, &self.space, &self.key).await;
        reply.header("kv-context").map(str::to_owned)
    }

    async fn send(&self, request: Request) -> Completion {
        let reply = self.api.send(self.node, request).await;
        eventual_requests::written(&reply, self.task.value.clone())
    }

    fn with_result(&self, found: Value) -> Value {
        let argument = |index| at(&self.task.value, index).clone();
        Value::list([argument(0), argument(1), found])
    }
}
