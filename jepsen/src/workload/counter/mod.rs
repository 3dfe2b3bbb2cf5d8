//! `counter`: additions to numbers with idempotency keys, each repeated until its outcome is
//! certain.
//!
//! Why it exists: an add that is lost, or executed twice by a retry, changes the sum for ever. Each
//! add is repeated, at other nodes, with the same `Idempotency-Key`, until a node reports its
//! outcome: so no outcome remains unknown, and every read has exact bounds.
//!
//! Promises: there are eight counters in up to eight groups, as `[counter number]`. They are
//! checked twice: by real time (a read includes adds that were acknowledged before it, and none
//! that began after it), and by log order (the value is the sum of the adds up to the index that
//! the read reflects).

pub mod check;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use reqwest::Method;
use serde_json::json;
use tetrarch_boxed::boxed;

use super::requests;
use crate::api::{Api, ApiError, Outcome, RepeatPolicy, Request};
use crate::checker::Checker;
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;
use crate::workload::counter::check::CounterChecker;
use crate::workload::{ClientId, Task, Workload};

/// The number of counters.
const COUNTERS: i64 = 8;
/// The largest number that is added or subtracted.
const MOST: i64 = 9;
/// How often an add is repeated. Each try takes at most the request's timeout, so that this
/// outlasts any fault and the time limit of the recovery; an outcome that is still unknown then is
/// `info`.
const TRIES: u32 = 200;
/// The pause before another try.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(200);

/// The workload.
#[derive(Debug, Default)]
pub struct Counter {
    /// The number of adds so far: each has its own idempotency key.
    adds: AtomicU64,
}

#[boxed]
impl Workload for Counter {
    fn name(&self) -> &'static str {
        "counter"
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        requests::namespace(api, &api.unique_name("counter"), json!({})).await
    }

    fn next(&self, _: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let counter = rng.i64(0..COUNTERS);
        if rng.u32(..100) < 30 {
            return Some(read_task(counter));
        }
        // Never zero, and less often negative, so that lost adds do not cancel out.
        let number = if rng.u32(..4) == 0 { -rng.i64(1..=MOST) } else { rng.i64(1..=MOST) };
        Some(Task { f: "add".into(), value: Value::keyed(counter, number) })
    }

    fn repeat_policy(&self) -> RepeatPolicy {
        RepeatPolicy::Always
    }

    fn has_batches(&self) -> bool {
        true
    }

    async fn invoke(&self, api: &Api, node: u32, _: ClientId, task: &Task) -> Completion {
        let Some((counter, number)) = task.value.as_keyed() else {
            return requests::refused(node, "not-a-counter-task");
        };
        let counter = counter.as_int().unwrap_or_default();
        let path = requests::key(&api.unique_name("counter"), &format!("c{counter}"));
        match number.as_int() {
            Some(number) => {
                let turn = self.adds.fetch_add(1, Ordering::Relaxed);
                let idempotency_key = api.unique_name(&format!("add-{turn}"));
                add(api, node, &idempotency_key, path, counter, number).await
            }
            None => read(api, node, path, counter).await,
        }
    }

    fn final_tasks(&self, threads: u64) -> Vec<(u64, Task)> {
        let threads = i64::try_from(threads.max(1)).unwrap_or(1);
        let reads = (0..COUNTERS.max(threads.min(7))).map(|turn| {
            (u64::try_from(turn % threads).unwrap_or_default(), read_task(turn % COUNTERS))
        });
        reads.collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(CounterChecker)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("add", 50), ("read", 20)]
    }
}

fn read_task(counter: i64) -> Task {
    Task { f: "read".into(), value: Value::keyed(counter, Value::Nil) }
}

async fn read(api: &Api, node: u32, path: String, counter: i64) -> Completion {
    let reply = api.send(node, Request::new(Method::GET, path)).await;
    let mut completion = requests::harmless(reply.completion());
    let value = if requests::absent(&reply) {
        completion.outcome = OperationOutcome::Ok;
        Value::Int(0)
    } else {
        reply.text().parse().map_or(Value::Nil, Value::Int)
    };
    completion.value = Value::keyed(counter, value);
    completion
}

/// Repeats an add until its outcome is certain.
async fn add(
    api: &Api,
    node: u32,
    idempotency_key: &str,
    path: String,
    counter: i64,
    number: i64,
) -> Completion {
    let nodes = api.nodes();
    let mut at = node;
    let mut tries = 0;
    loop {
        let request = requests::operate(path.clone(), &json!({ "add": number }))
            .header("idempotency-key", idempotency_key);
        let reply = api.send(at, request).await;
        tries += 1;
        let mut completion = reply.completion();
        // If the first try certainly had no effect, the add has failed; a later try says nothing
        // about earlier ones.
        let certain = reply.outcome == Outcome::Applied
            || (tries == 1 && reply.outcome == Outcome::NotApplied);
        if certain || tries >= TRIES {
            completion.value = Value::keyed(counter, number);
            if let (false, OperationOutcome::Fail(why)) = (certain, &completion.outcome) {
                completion.outcome = OperationOutcome::Info(why.clone());
            }
            completion.extra = sum_and_tries(&reply, tries);
            return completion;
        }
        tokio::time::sleep(PAUSE).await;
        let index = nodes.iter().position(|node| *node == at).map_or(0, |index| index + 1);
        at = nodes.get(index % nodes.len().max(1)).copied().unwrap_or(node);
    }
}

/// Returns the sum after the add, from the response, and the number of tries.
fn sum_and_tries(reply: &crate::api::Reply, tries: u32) -> BTreeMap<String, Value> {
    let mut extra = BTreeMap::new();
    if let (Outcome::Applied, Ok(sum)) = (reply.outcome, reply.text().parse::<i64>()) {
        extra.insert("sum".into(), sum.into());
    }
    if tries > 1 {
        extra.insert("tries".into(), i64::from(tries).into());
    }
    extra
}
