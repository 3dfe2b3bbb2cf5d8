//! The transactions of `append` in etcd's API, which cannot append to a value.
//!
//! Promises: one transaction reads all keys. If there are appends, a second one writes whole lists
//! under the condition that no key has changed; the recorded reads are then steps of the second.

use serde_json::{Value as Json, json};

use super::{Op, TAGS, strange};
use crate::api::{Api, Outcome};
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;
use crate::workload::etcd::{self, EtcdLayout};
use crate::workload::requests;

fn name(op: &Op) -> String {
    format!("t{}k{}", op.key % TAGS, op.key)
}

/// Returns the text of a list in the response to a step; it is empty for a missing key.
fn text(response: &Json) -> String {
    etcd::text(response, "/response_range/kvs/0/value").unwrap_or_default()
}

/// Executes a transaction.
pub(super) async fn invoke(api: &Api, node: u32, layout: EtcdLayout, ops: &[Op]) -> Completion {
    let first = ops.first().map(name).unwrap_or_default();
    let get = |op: &Op| json!({"request_range": layout.single(&name(op))});
    let gets: Vec<Json> = ops.iter().map(get).collect();
    let mut reply = api.send_etcd(node, "kv/txn", &json!({"success": gets})).await;
    let mut completion = requests::harmless(layout.completion(&first, &reply));
    if reply.outcome == Outcome::Applied && ops.iter().any(|op| op.append.is_some()) {
        let (found, mut compare, mut steps) = (reply.json(), Vec::new(), Vec::new());
        for (op, response) in ops.iter().zip(etcd::list(&found, "/responses")) {
            let range = response.get("response_range").unwrap_or(&Json::Null);
            compare.push(layout.unchanged(&name(op), range));
            let list = op.append.map(|element| format!("{}{element},", text(response)));
            let put = |list: String| json!({"request_put": layout.put(&name(op), &list)});
            steps.push(list.map_or_else(|| get(op), put));
        }
        reply = api.send_etcd(node, "kv/txn", &json!({"compare": compare, "success": steps})).await;
        completion = layout.conditional(&first, &reply);
    }
    completion.value = Value::list(ops.iter().map(|op| op.value(Value::Nil)));
    if completion.outcome != OperationOutcome::Ok {
        return completion;
    }
    let answer = reply.json();
    let responses = ops.iter().zip(etcd::list(&answer, "/responses"));
    let results =
        responses.map(|(op, response)| Some(op.value(requests::numbers(&text(response))?.into())));
    match results.collect::<Option<Vec<_>>>().filter(|results| results.len() == ops.len()) {
        Some(results) => Completion { value: Value::List(results), ..completion },
        None => strange(completion),
    }
}
