//! `resurrection`: deleted items must not reappear, however long a node was disconnected.
//!
//! Why it exists: a node that was disconnected during a deletion still has the item. Other stores
//! keep a tombstone for each deletion and drop it after some days, after which deleted items can
//! reappear. This store keeps only the vector of the applied operations, so that no disconnection
//! is too long. To test that within seconds, logs are very short here, and a node that was
//! disconnected receives the state instead of the log.
//!
//! Promises: operations are `[type item number]`. `create` writes the item with a unique number;
//! `delete` first reads what its node has (`shown`: the numbers; for sets, which have none, -1) and
//! then deletes; `read` returns `[type item [number …]]`. An item of a register is a key, of a set
//! an element, of a map a field. Some items are created again, at nodes that may not have received
//! the deletion. At the end, `items` returns all items at each node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use tetrarch_boxed::boxed;

use super::{Spaces, eventual_requests, node_and_type};
use crate::api::{Api, ApiError, RepeatPolicy, Reply};
use crate::checker::Checker;
use crate::checker::anomalies::{at, int};
use crate::checker::eventual::{Agreement, Availability, Deletions};
use crate::completion::{Completion, OperationOutcome};
use crate::history::{History, Value};
use crate::workload::test_namespace::foreign;
use crate::workload::{ClientId, Task, Workload, requests};

/// The types, each with its own namespace.
const TYPES: &[&str] = &["lww", "mv", "set", "map"];
/// The number of keys that contain the items of sets and maps.
const SHARED: i64 = 4;
/// The maximum number of items from which one is chosen for deletion; the oldest are dropped.
const ALIVE: usize = 60;
/// The number of deleted items, of which some are created again.
const DEAD: usize = 30;
/// The length of the filler that is added to each value, so that logs fill up.
const BALLAST: usize = 700;
/// The maximum log size of each namespace at a node: some seconds of this workload.
const LOG_KIB: u32 = 24;
/// One creation in so many also reads whether its node has had a state sync.
const SYNC_READ_ONE_IN: i64 = 25;
/// The number of an element of a set, which has none.
const MEMBER: i64 = -1;

/// An item of a type.
type Item = (&'static str, i64);

/// The workload.
#[derive(Debug)]
pub struct Resurrection {
    spaces: Spaces,
    next: AtomicI64,
    alive: Mutex<VecDeque<Item>>,
    dead: Mutex<VecDeque<Item>>,
}

impl Default for Resurrection {
    fn default() -> Self {
        Self {
            spaces: Spaces::of("resurrection", TYPES),
            next: AtomicI64::new(0),
            alive: Mutex::default(),
            dead: Mutex::default(),
        }
    }
}

#[boxed]
impl Workload for Resurrection {
    fn name(&self) -> &'static str {
        "resurrection"
    }

    fn serve_flags(&self) -> Vec<String> {
        vec![format!("--eventual-log-kib={LOG_KIB}")]
    }

    fn needs_absent_node(&self) -> bool {
        true
    }

    fn is_eventual(&self) -> bool {
        true
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        self.spaces.make(api).await
    }

    fn next(&self, _: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let chosen = match rng.u32(..100) {
            0..38 => None,
            38..72 => taken(&self.alive, rng).map(|item| ("delete", item, None)),
            72..80 => taken(&self.dead, rng).map(|item| ("create", item, Some(number))),
            _ => any(&self.dead, rng).map(|item| ("read", item, None)),
        };
        let (f, (data_type, item), number) = match chosen {
            Some(("delete", item, number)) => {
                keep(&self.dead, item, DEAD);
                ("delete", item, number)
            }
            Some(other) => other,
            None => {
                let item = (TYPES.get(rng.usize(..TYPES.len())).copied()?, number);
                keep(&self.alive, item, ALIVE);
                ("create", item, Some(number))
            }
        };
        let value = Value::list([data_type.into(), item.into(), number.into()]);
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
                "items" => items(api, node, &space, data_type).await,
                _ => syncs(api, node).await,
            };
        }
        let data_type = at(&task.value, 0).as_text().unwrap_or_default();
        let Some(item) = at(&task.value, 1).as_int() else { return foreign(node, task) };
        let target =
            ItemAtNode { api, node, space: self.spaces.name(api, data_type), data_type, item };
        match (task.f.as_str(), at(&task.value, 2).as_int()) {
            ("create", Some(number)) => target.create(task, number).await,
            ("delete", _) => target.delete(task).await,
            ("read", _) => target.read(task).await,
            _ => foreign(node, task),
        }
    }

    fn final_tasks(&self, _: u64) -> Vec<(u64, Task)> {
        let syncs = self.spaces.each_node("syncs", vec!["all".into()]);
        self.spaces.each("converge").chain(self.spaces.each("items")).chain(syncs).collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Deletions), Box::new(Agreement), Box::new(Availability)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("create", 60), ("delete", 40), ("read", 10)]
    }

    /// A node is often absent too briefly to miss more writes than the logs keep.
    fn may_end(&self, history: &History) -> bool {
        !Deletions::lacks_state_sync(history)
    }
}

fn keep(items: &Mutex<VecDeque<Item>>, item: Item, most: usize) {
    let mut items = items.lock();
    items.push_back(item);
    if items.len() > most {
        items.pop_front();
    }
}

fn taken(items: &Mutex<VecDeque<Item>>, rng: &mut fastrand::Rng) -> Option<Item> {
    let mut items = items.lock();
    if items.is_empty() {
        return None;
    }
    let index = rng.usize(..items.len());
    items.swap_remove_back(index)
}

fn any(items: &Mutex<VecDeque<Item>>, rng: &mut fastrand::Rng) -> Option<Item> {
    let items = items.lock();
    if items.is_empty() { None } else { items.get(rng.usize(..items.len())).copied() }
}

/// The state of one item at one node.
struct ItemAtNode<'a> {
    api: &'a Api,
    node: u32,
    space: String,
    data_type: &'a str,
    item: i64,
}

impl ItemAtNode<'_> {
    fn key(&self) -> String {
        match self.data_type {
            "set" | "map" => format!("k{}", self.item % SHARED),
            _ => format!("i{}", self.item),
        }
    }

    async fn create(&self, task: &Task, number: i64) -> Completion {
        let text = format!("{number} {}", "x".repeat(BALLAST));
        let request = match self.data_type {
            "set" => {
                let operation = json!({ "set_add": [self.item.to_string()] });
                eventual_requests::operate(&self.space, &self.key(), &operation)
            }
            "map" => eventual_requests::merge(
                &self.space,
                &self.key(),
                &json!({ format!("f{}", self.item): text }),
            ),
            _ => eventual_requests::put(&self.space, &self.key(), text, None),
        };
        let reply = self.api.send(self.node, request).await;
        let mut completion = eventual_requests::written(&reply, task.value.clone());
        if number % SYNC_READ_ONE_IN == 0
            && matches!(completion.outcome, OperationOutcome::Ok)
            && eventual_requests::metric_sum(self.api, self.node, "state_syncs_total").await > 0
        {
            completion.extra.insert(Deletions::HAS_SYNCED.into(), Value::Bool(true));
        }
        completion
    }

    async fn delete(&self, task: &Task) -> Completion {
        let reply = eventual_requests::get(self.api, self.node, &self.space, &self.key()).await;
        if !eventual_requests::answered(&reply) {
            return requests::harmless(reply.completion());
        }
        let shown = self.numbers(&reply);
        let request = match self.data_type {
            "set" => {
                let operation = json!({ "set_remove": [self.item.to_string()] });
                eventual_requests::operate(&self.space, &self.key(), &operation)
            }
            "map" => {
                let field = json!({ format!("f{}", self.item): { "delete": true } });
                eventual_requests::operate(&self.space, &self.key(), &json!({ "fields": field }))
            }
            _ => eventual_requests::delete(&self.space, &self.key()),
        };
        let reply = self.api.send(self.node, request).await;
        let mut completion = eventual_requests::written(&reply, task.value.clone());
        completion.extra.insert("shown".into(), shown.into());
        // This refusal has no error code of its own.
        if reply.status == 503 && reply.text().contains("still receiving newer writes to the key") {
            completion.extra.insert("in-state-sync".into(), true.into());
        }
        completion
    }

    async fn read(&self, task: &Task) -> Completion {
        let reply = eventual_requests::get(self.api, self.node, &self.space, &self.key()).await;
        let argument = |index| at(&task.value, index).clone();
        eventual_requests::read(
            &reply,
            Value::list([argument(0), argument(1), self.numbers(&reply).into()]),
        )
    }

    /// Returns the numbers of the item in a response.
    fn numbers(&self, reply: &Reply) -> Vec<i64> {
        if !matches!(self.data_type, "set" | "map") {
            return eventual_requests::numbers(reply, &[]);
        }
        let found = members(self.data_type, &reply.text());
        found.get(&self.item).copied().into_iter().collect()
    }
}

/// Returns the items of a set or of a map.
fn members(data_type: &str, text: &str) -> BTreeMap<i64, i64> {
    match (data_type, serde_json::from_str(text)) {
        ("set", Ok(Json::Array(elements))) => {
            let items = elements.iter().filter_map(|element| element.as_str()?.parse().ok());
            items.map(|item| (item, MEMBER)).collect()
        }
        ("map", Ok(Json::Object(fields))) => fields
            .iter()
            .filter_map(|(name, value)| {
                let item = name.strip_prefix('f')?.parse().ok()?;
                Some((item, value.as_str()?.split(' ').next()?.parse().ok()?))
            })
            .collect(),
        _ => BTreeMap::new(),
    }
}

/// Reads all items at a node: `[node type [[item [number …]] …]]`.
async fn items(api: &Api, node: u32, space: &str, data_type: &str) -> Completion {
    let (rows, reply) = match requests::rows(api, node, space, "").await {
        Ok(found) => found,
        Err(completion) => return *completion,
    };
    let mut found: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for row in rows {
        let value = row.get("value").and_then(Json::as_str);
        if matches!(data_type, "set" | "map") {
            let members = members(data_type, value.unwrap_or_default());
            found.extend(members.into_iter().map(|(item, number)| (item, vec![number])));
            continue;
        }
        let key = row.get("key").and_then(Json::as_str).and_then(|key| key.strip_prefix('i'));
        let Some(item) = key.and_then(|item| item.parse().ok()) else { continue };
        let siblings = row.get("siblings").and_then(Json::as_array).into_iter().flatten();
        let siblings = siblings.filter_map(|sibling| sibling.get("value").and_then(Json::as_str));
        let texts = value.into_iter().chain(siblings);
        let mut numbers: Vec<i64> =
            texts.filter_map(|text| text.split(' ').next()?.parse().ok()).collect();
        numbers.sort_unstable();
        found.insert(item, numbers);
    }
    let found = found.into_iter().map(|(item, numbers)| Value::keyed(item, numbers));
    Completion {
        value: eventual_requests::seen_at(node, data_type, [Value::list(found)]),
        ..reply.completion()
    }
}

/// Reads how many state syncs a node has had since its start: `[node all whole cut]`.
async fn syncs(api: &Api, node: u32) -> Completion {
    let whole = eventual_requests::metric_sum(api, node, "state_syncs_total").await;
    let cut = eventual_requests::metric_sum(api, node, "state_syncs_cut").await;
    Completion {
        outcome: OperationOutcome::Ok,
        value: eventual_requests::seen_at(node, "all", [int(whole), int(cut)]),
        node: Some(node),
        log_position: None,
        extra: BTreeMap::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_found_in_sets_and_maps() {
        assert_eq!(members("set", r#"["3","12"]"#), BTreeMap::from([(3, MEMBER), (12, MEMBER)]));
        assert_eq!(members("map", r#"{"f3":"7 xx","g":1}"#), BTreeMap::from([(3, 7)]));
        assert_eq!(members("map", ""), BTreeMap::new());
    }
}
