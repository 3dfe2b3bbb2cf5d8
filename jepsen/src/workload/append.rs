//! `append`: transactions that append to lists and read lists, checked for cycles as Elle does.
//!
//! Why it exists: it is the strictest test of transactions: a list contains the order of all
//! appends to it, and the orders of all lists together determine which transaction must have come
//! before which other. Keys of one tag are in one group; thirty-two tags are in use at a time.
//!
//! Promises: a value is appended only once to a key, and a transaction appends to a key at most
//! once. A list is the text `3,5,8,`. Three of four transactions are one request, applied as one
//! entry: a PATCH by `append` for each append, a `get` for each read. The fourth reads all keys
//! first, and then writes whole lists under the condition that no ETag has changed, as a client
//! without patches does.
//!
//! In `append-spread` each key has a hash tag of its own, so that transactions span groups. A single operation is a plain
//! GET or PATCH there, or a scan without a snapshot, and some transactions of reads are scans with `snapshot=1`.
//! `append-hot` is the same with one key that every transaction uses, beside others that few share.

mod etcd;

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use reqwest::Method;
use serde_json::{Value as Json, json};
use tetrarch_boxed::boxed;

use super::etcd::{EtcdLayout, compaction_flags};
use super::requests;
use crate::api::{Api, ApiError, Outcome, RepeatPolicy, Reply, Request};
use crate::checker::Checker;
use crate::checker::cycles::Cycles;
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;
use crate::workload::{ClientId, FastPath, Task, Workload};

/// The number of tags in use; each tag determines a group.
const TAGS: i64 = 32;
/// Those of `append-spread`: few, so that transactions meet each other's locks.
const SPREAD_TAGS: i64 = 3;
/// The number of keys in use for each tag.
const KEYS: usize = 3;
/// Those of `append-hot`, of which the first is the hot one.
const HOT_KEYS: usize = 16;
/// The number of appends after which a key is replaced by a new one.
const APPENDS: i64 = 64;
/// The maximum number of operations of a transaction.
const OPS: usize = 4;
/// The number of scans that follow a burst at one node, directly after each other. The transactions of that node stay
/// open for long, and once a scan has shown a part of one, the next must show the rest.
const SCANS: u32 = 36;

/// A key in use.
#[derive(Clone, Copy, Debug)]
struct Key {
    key: i64,
    appended: i64,
}

#[derive(Debug, Default)]
struct State {
    tags: BTreeMap<i64, Vec<Key>>,
    made: i64,
    /// The threads whose last task is part of a burst at one node.
    at_busy_node: BTreeSet<u64>,
    scans_due: u32,
}

/// The workload.
#[derive(Debug, Default)]
pub struct Append {
    state: Mutex<State>,
    is_spread: bool,
    is_hot: bool,
    /// `None` for the native API.
    etcd: Option<EtcdLayout>,
}

/// The namespace of a run, and how its keys are named.
struct Space {
    name: String,
    is_spread: bool,
}

/// `[:append k v]` or `[:r k nil]`.
#[derive(Clone, Copy, Debug)]
struct Op {
    key: i64,
    append: Option<i64>,
}

impl Op {
    fn value(self, read: Value) -> Value {
        match self.append {
            Some(element) => {
                Value::list([Value::Keyword("append".into()), self.key.into(), element.into()])
            }
            None => Value::list([Value::Keyword("r".into()), self.key.into(), read]),
        }
    }

    fn parse(value: &Value) -> Option<Self> {
        let [f, key, element] = value.as_list()? else { return None };
        let append = if f.as_text()? == "append" { Some(element.as_int()?) } else { None };
        Some(Self { key: key.as_int()?, append })
    }
}

impl Space {
    /// Returns the beginning of the names of all keys with the tag of this one.
    fn prefix(&self, key: i64) -> String {
        if self.is_spread { format!("t{}/", key % TAGS) } else { format!("{{t{}}}", key % TAGS) }
    }

    fn key(&self, key: i64) -> String {
        let prefix = self.prefix(key);
        if self.is_spread { format!("{prefix}{{k{key}}}") } else { format!("{prefix}k{key}") }
    }
}

impl Append {
    /// Creates the workload for etcd's API.
    pub fn through(layout: EtcdLayout) -> Self {
        Self { etcd: Some(layout), ..Self::default() }
    }

    /// Creates `append-spread`.
    pub fn spread() -> Self {
        Self { is_spread: true, ..Self::default() }
    }

    /// Creates `append-hot`.
    pub fn hot() -> Self {
        Self { is_hot: true, ..Self::spread() }
    }
}

impl State {
    fn draw(&mut self, tags: i64, is_hot: bool, rng: &mut fastrand::Rng) -> Vec<Op> {
        let (tag, count) = if is_hot { (0, HOT_KEYS) } else { (rng.i64(0..tags), KEYS) };
        let made = &mut self.made;
        let mut make = || {
            *made += 1;
            Key { key: *made * TAGS + tag, appended: 0 }
        };
        let keys = self.tags.entry(tag).or_insert_with(|| (0..count).map(|_| make()).collect());
        let mut ops: Vec<Op> = Vec::new();
        let length = rng.usize(1..=OPS);
        let hot_place = is_hot.then(|| rng.usize(..length));
        for place in 0..length {
            let index = if hot_place == Some(place) { 0 } else { rng.usize(..keys.len()) };
            let key = keys.get_mut(index).expect("the index is below the length");
            let again = ops.iter().any(|op| op.key == key.key && op.append.is_some());
            if rng.bool() || again {
                ops.push(Op { key: key.key, append: None });
                continue;
            }
            key.appended += 1;
            ops.push(Op { key: key.key, append: Some(key.appended) });
        }
        for key in keys.iter_mut().filter(|key| key.appended >= APPENDS) {
            *key = make();
        }
        ops
    }

    /// Returns whether a client reads a single key by a scan: only around the bursts at one node.
    fn must_scan(&self, client: ClientId) -> bool {
        scans(client) && (self.scans_due > 0 || self.at_busy_node.contains(&client.thread))
    }

    /// Returns the read of the next key with the same tag, if scans are due and the client is at another node.
    fn next_scan(&mut self, client: ClientId, after: i64) -> Option<Op> {
        let may_scan = scans(client) && !self.at_busy_node.contains(&client.thread);
        self.scans_due = self.scans_due.checked_sub(1).filter(|_| may_scan)?;
        let keys = self.tags.get(&(after % TAGS))?;
        let next = keys.iter().skip_while(|key| key.key != after).nth(1).or(keys.first())?;
        Some(Op { key: next.key, append: None })
    }
}

fn writes(ops: &[Op]) -> bool {
    ops.iter().any(|op| op.append.is_some())
}

fn task(ops: &[Op]) -> Task {
    Task { f: "txn".into(), value: Value::list(ops.iter().map(|op| op.value(Value::Nil))) }
}

/// Returns whether a client is one of those that may read single keys by scans.
const fn scans(client: ClientId) -> bool {
    client.thread % 2 == 1
}

#[boxed]
impl Workload for Append {
    fn name(&self) -> &'static str {
        match self.etcd {
            None if self.is_hot => "append-hot",
            None if self.is_spread => "append-spread",
            None => "append",
            Some(EtcdLayout::Etcd) => "etcd-append",
            Some(EtcdLayout::Kubernetes) => "kubernetes-append",
        }
    }

    fn etcd_layout(&self) -> Option<EtcdLayout> {
        self.etcd
    }

    fn serve_flags(&self) -> Vec<String> {
        compaction_flags(self.etcd)
    }

    fn fast_paths(&self) -> &'static [FastPath] {
        match (self.is_hot, self.is_spread) {
            (true, _) => FastPath::OF_HOT_KEY,
            (_, true) => &[FastPath::FirstPagesLost, FastPath::FirstPagesLocked],
            _ => &[],
        }
    }

    fn crosses_groups(&self) -> bool {
        self.is_spread
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        match self.etcd {
            Some(layout) => layout.prepare(api).await,
            None => requests::namespace(api, &api.unique_name("append"), json!({})).await,
        }
    }

    fn next(&self, client: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let tags = if self.is_spread { SPREAD_TAGS } else { TAGS };
        let mut state = self.state.lock();
        state.at_busy_node.remove(&client.thread);
        Some(task(&state.draw(tags, self.is_hot, rng)))
    }

    fn next_at_busy_node(&self, client: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let mut state = self.state.lock();
        if self.is_hot {
            // Only a write shows whether its batch was executed twice.
            let mut drawn = std::iter::repeat_with(|| state.draw(SPREAD_TAGS, true, rng));
            return drawn.find(|ops| ops.len() > 1 && writes(ops)).map(|ops| task(&ops));
        }
        if !self.is_spread {
            return Some(task(&state.draw(TAGS, false, rng)));
        }
        state.at_busy_node.insert(client.thread);
        state.scans_due = SCANS;
        let ops = state.draw(SPREAD_TAGS, false, rng);
        match ops.first().filter(|_| scans(client)) {
            Some(op) => Some(task(&[Op { append: None, ..*op }])),
            None => Some(task(&ops)),
        }
    }

    fn then(&self, client: ClientId, done: &Task, outcome: &OperationOutcome) -> Option<Task> {
        let last = done.value.as_list()?.last().filter(|_| *outcome == OperationOutcome::Ok)?;
        Some(task(&[self.state.lock().next_scan(client, Op::parse(last)?.key)?]))
    }

    fn repeat_policy(&self) -> RepeatPolicy {
        RepeatPolicy::Always
    }

    async fn invoke(&self, api: &Api, node: u32, client: ClientId, task: &Task) -> Completion {
        let ops: Option<Vec<Op>> =
            task.value.as_list().and_then(|ops| ops.iter().map(Op::parse).collect());
        let Some(ops) = ops else { return requests::refused(node, "not-a-transaction") };
        if let Some(layout) = self.etcd {
            return etcd::invoke(api, node, layout, &ops).await;
        }
        let writes = writes(&ops);
        let first = ops.iter().find_map(|op| op.append).unwrap_or_default();
        let space = &Space { name: api.unique_name("append"), is_spread: self.is_spread };
        let is_scan = !writes && self.state.lock().must_scan(client);
        match ops[..] {
            [op] if self.is_spread && !is_scan => alone(api, node, space, op).await,
            [op] | [op, _, _] if self.is_spread && !writes => {
                scan(api, node, space, op.key, &ops).await
            }
            _ if writes && first % 4 == 0 && client.thread.is_multiple_of(2) => {
                step_by_step(api, node, space, &ops).await
            }
            _ => at_once(api, node, space, &ops, writes).await,
        }
    }

    fn final_tasks(&self, threads: u64) -> Vec<(u64, Task)> {
        let state = self.state.lock();
        let read = |key: &Key| Op { key: key.key, append: None }.value(Value::Nil);
        let tags = state.tags.iter().map(|(tag, keys)| {
            let thread = u64::try_from(*tag).unwrap_or_default() % threads.max(1);
            (thread, Task { f: "txn".into(), value: Value::list(keys.iter().map(read)) })
        });
        tags.collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Cycles)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("txn", 100)]
    }
}

/// Sends one operation as a GET or a PATCH.
async fn alone(api: &Api, node: u32, space: &Space, op: Op) -> Completion {
    let path = requests::key(&space.name, &space.key(op.key));
    if let Some(element) = op.append {
        let reply = api
            .send(node, requests::operate(path, &json!({"append": format!("{element},")})))
            .await;
        return Completion { value: Value::list([op.value(Value::Nil)]), ..reply.completion() };
    }
    let reply = api.send(node, Request::new(Method::GET, path)).await;
    let list = match reply.outcome {
        _ if requests::absent(&reply) => Some(Vec::new()),
        Outcome::Applied => requests::numbers(&reply.text()),
        _ => return requests::harmless(reply.completion()),
    };
    let Some(list) = list else { return strange(reply.completion()) };
    Completion {
        outcome: OperationOutcome::Ok,
        value: Value::list([op.value(list.into())]),
        ..reply.completion()
    }
}

/// Reads lists by a scan of the keys with the tag of `key`. One list needs no snapshot.
async fn scan(api: &Api, node: u32, space: &Space, key: i64, ops: &[Op]) -> Completion {
    let found = match ops {
        // A scan of one hash tag waits for no other group.
        [_] if key / TAGS % 4 > 0 => requests::rows(api, node, &space.name, &space.key(key)).await,
        [_] => requests::rows(api, node, &space.name, &space.prefix(key)).await,
        _ => requests::snapshot(api, node, &space.name, &space.prefix(key)).await,
    };
    let (rows, reply) = match found {
        Ok(found) => found,
        Err(completion) => return *completion,
    };
    let read = |op: &Op| {
        let row =
            rows.iter().find(|row| row.get("key").is_some_and(|name| *name == space.key(op.key)));
        let text = row.map_or(Some(""), |row| row.get("value")?.as_str())?;
        Some(op.value(requests::numbers(text)?.into()))
    };
    match ops.iter().map(read).collect() {
        Some(lists) => Completion { value: Value::List(lists), ..reply.completion() },
        None => strange(reply.completion()),
    }
}

/// Sends the whole transaction as one request.
async fn at_once(api: &Api, node: u32, space: &Space, ops: &[Op], writes: bool) -> Completion {
    let then: Vec<Json> = ops
        .iter()
        .map(|op| match op.append {
            Some(element) => json!({"patch": space.key(op.key), "append": format!("{element},")}),
            None => json!({"get": space.key(op.key)}),
        })
        .collect();
    let reply = api.send(node, requests::txn(&space.name, &json!({ "then": then }))).await;
    let mut completion = reply.completion();
    completion.value = Value::list(ops.iter().map(|op| op.value(Value::Nil)));
    if reply.outcome == Outcome::Applied {
        let Some(lists) = lists(&reply, ops.len()) else {
            return strange(completion);
        };
        let each = ops.iter().zip(lists);
        completion.value = Value::list(each.map(|(op, list)| op.value(list.0.into())));
    }
    if writes { completion } else { requests::harmless(completion) }
}

/// Reads all keys, then writes under the condition that nothing has changed.
async fn step_by_step(api: &Api, node: u32, space: &Space, ops: &[Op]) -> Completion {
    let mut keys: Vec<i64> = ops.iter().map(|op| op.key).collect();
    keys.sort_unstable();
    keys.dedup();
    let gets: Vec<Json> = keys.iter().map(|key| json!({"get": space.key(*key)})).collect();
    let reply = api.send(node, requests::txn(&space.name, &json!({ "then": gets }))).await;
    if reply.outcome != Outcome::Applied {
        // Nothing was written yet.
        return Completion { log_position: None, ..requests::harmless(reply.completion()) };
    }
    let Some(found) = lists(&reply, keys.len()) else { return strange(reply.completion()) };
    let tests: Vec<Json> =
        keys.iter().zip(&found).map(|(key, (_, etag))| unchanged(&space.key(*key), etag)).collect();
    let mut now: BTreeMap<i64, Vec<i64>> =
        keys.iter().copied().zip(found.into_iter().map(|(list, _)| list)).collect();
    let mut results = Vec::new();
    let mut puts = Vec::new();
    for op in ops {
        let list = now.entry(op.key).or_default();
        if let Some(element) = op.append {
            list.push(element);
            let text: String = list.iter().map(|element| format!("{element},")).collect();
            puts.push(json!({"put": space.key(op.key), "value": text}));
        }
        results.push(op.value(list.clone().into()));
    }
    let reply =
        api.send(node, requests::txn(&space.name, &json!({"if": tests, "then": puts}))).await;
    let mut completion = Completion { value: Value::list(results), ..reply.completion() };
    completion.extra.insert("how".into(), "read-then-write".into());
    if completion.outcome != OperationOutcome::Ok {
        completion.value = Value::list(ops.iter().map(|op| op.value(Value::Nil)));
    } else if reply.json().get("succeeded") != Some(&Json::Bool(true)) {
        completion.outcome = OperationOutcome::Fail("changed-meanwhile".into());
        completion.log_position = None;
    }
    completion
}

fn unchanged(key: &str, etag: &Option<String>) -> Json {
    match etag {
        Some(etag) => json!({"key": key, "etag": etag}),
        None => json!({"key": key, "exists": false}),
    }
}

/// Returns the lists in the results with their ETags, and empty lists for results that are no
/// reads. `None` if the response has not the form that the API guarantees.
fn lists(reply: &Reply, wanted: usize) -> Option<Vec<(Vec<i64>, Option<String>)>> {
    let answer = reply.json();
    let results = answer.get("results")?.as_array()?;
    if results.len() != wanted {
        return None;
    }
    results
        .iter()
        .map(|result| match result.get("row") {
            Some(row) => {
                let list = requests::numbers(row.get("value")?.as_str()?)?;
                Some((list, row.get("etag").and_then(Json::as_str).map(str::to_owned)))
            }
            None => Some((Vec::new(), None)),
        })
        .collect()
}

/// Returns the completion for a successful response that cannot be parsed: its outcome is unknown.
fn strange(completion: Completion) -> Completion {
    Completion {
        outcome: OperationOutcome::Info("unreadable-answer".into()),
        log_position: None,
        ..completion
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_unique_and_keys_share_a_tag() {
        let workload = Append::default();
        let mut rng = fastrand::Rng::with_seed(7);
        let mut appended = BTreeSet::new();
        for _ in 0..20_000 {
            let task = workload.next(ClientId { thread: 0, process: 0 }, &mut rng).unwrap();
            let ops: Vec<Op> =
                task.value.as_list().unwrap().iter().map(|op| Op::parse(op).unwrap()).collect();
            let tags: BTreeSet<i64> = ops.iter().map(|op| op.key % TAGS).collect();
            assert_eq!(tags.len(), 1);
            let mut written = BTreeSet::new();
            for op in &ops {
                if let Some(element) = op.append {
                    assert!(appended.insert((op.key, element)), "appended twice");
                    assert!(written.insert(op.key), "one write of a key in a transaction");
                    assert!(element < APPENDS + 4);
                }
            }
        }
    }
}
