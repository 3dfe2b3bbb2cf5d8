//! The writes of `watch` in etcd's API.
//!
//! Promises: a write that is `ok` has changed its keys at the revision of its completion. `append`
//! reads first and compares the revision; `brief` grants a lease first.

use serde_json::json;

use crate::api::{Api, Outcome};
use crate::completion::Completion;
use crate::history::{LogPosition, Value};
use crate::workload::Task;
use crate::workload::etcd::{self, EtcdLayout};
use crate::workload::requests::{harmless, refused};

/// Executes a write; `None` if the task is none.
pub(super) async fn write(
    api: &Api,
    node: u32,
    layout: EtcdLayout,
    task: &Task,
) -> Option<Completion> {
    let (target, number) = task.value.as_keyed()?;
    let value = &number.as_int().unwrap_or_default().to_string();
    let send = async |call, request| api.send_etcd(node, call, &request).await;
    if let Some(pair) = target.as_list() {
        let names: Vec<&str> = pair.iter().filter_map(Value::as_text).collect();
        let puts = names.iter().map(|name| json!({"request_put": layout.put(name, value)}));
        let txn = json!({"success": puts.collect::<Vec<_>>()});
        return Some(layout.completion(names.first()?, &send("kv/txn", txn).await));
    }
    let name = target.as_text()?;
    let reply = match task.f.as_str() {
        "fence" => return Some(fence(api, node, layout, name, value).await),
        "delete" => {
            let reply = send("kv/deleterange", layout.single(name)).await;
            if reply.outcome == Outcome::Applied && etcd::number(&reply.json(), "/deleted") == 0 {
                return Some(refused(node, "key_not_found"));
            }
            reply
        }
        "append" => {
            let read = send("kv/range", layout.single(name)).await;
            if read.outcome != Outcome::Applied {
                return Some(harmless(read.completion()));
            }
            let before = etcd::text(&read.json(), "/kvs/0/value").unwrap_or_default();
            let txn = json!({
                "compare": [layout.unchanged(name, &read.json())],
                "success": [{"request_put": layout.put(name, &format!("{before},{value}"))}],
            });
            return Some(layout.conditional(name, &send("kv/txn", txn).await));
        }
        "brief" => {
            let granted = send("lease/grant", json!({"TTL": 1})).await;
            if granted.outcome != Outcome::Applied {
                return Some(harmless(granted.completion()));
            }
            let lease = etcd::number(&granted.json(), "/ID").to_string();
            send("kv/put", layout.put_leased(name, value, &lease)).await
        }
        _ => send("kv/put", layout.put(name, value)).await,
    };
    Some(layout.completion(name, &reply))
}

/// Writes a value unless an earlier attempt has, since etcd has no idempotency keys.
async fn fence(api: &Api, node: u32, layout: EtcdLayout, name: &str, value: &str) -> Completion {
    let txn = json!({
        "compare": [layout.has_value(name, value)],
        "success": [{"request_range": layout.single(name)}],
        "failure": [{"request_put": layout.put(name, value)}],
    });
    let reply = api.send_etcd(node, "kv/txn", &txn).await;
    let (answer, mut completion) = (reply.json(), layout.completion(name, &reply));
    if etcd::has_succeeded(&answer) {
        let index = etcd::number(&answer, "/responses/0/response_range/kvs/0/mod_revision");
        completion.log_position = completion.log_position.map(|at| LogPosition { index, ..at });
    }
    completion
}
