//! The operations of `lease` in etcd's API.
//!
//! Promises: a reply has the error codes of the native API, also where etcd reports a missing lease
//! or key by a successful response.

use serde_json::{Value as Json, json};

use super::TTL;
use crate::api::{Api, Outcome, Reply};
use crate::checker::anomalies::text;
use crate::workload::Task;
use crate::workload::etcd::{self, EtcdLayout};

/// Sends the call of a task; `None` if it has none.
pub(super) async fn send(api: &Api, node: u32, layout: EtcdLayout, task: &Task) -> Option<Reply> {
    let id = json!({"ID": task.value.as_text()});
    let (lease, key) = (text(&task.value, 0), text(&task.value, 1));
    let (call, request) = match task.f.as_str() {
        "grant" => ("lease/grant", json!({"TTL": TTL.as_secs()})),
        "renew" => ("lease/keepalive", id),
        "look" => ("lease/timetolive", id),
        "end" => ("lease/revoke", id),
        "attach" => ("kv/put", layout.put_leased(key?, "there", lease?)),
        "read" => ("kv/range", layout.single(key?)),
        _ => return None,
    };
    let reply = api.send_etcd(node, call, &request).await;
    let answer = reply.json();
    let missing = match task.f.as_str() {
        _ if reply.outcome != Outcome::Applied => return Some(reply),
        "renew" if etcd::number(&answer, "/result/TTL") == 0 => "lease_not_found",
        "look" if answer.get("TTL").is_some_and(|ttl| ttl == "-1") => "lease_not_found",
        "read" if etcd::list(&answer, "/kvs").is_empty() => "key_not_found",
        _ => return Some(reply),
    };
    Some(Reply { outcome: Outcome::NotApplied, error: Some(missing.to_owned()), ..reply })
}

/// Returns the id and the milliseconds to live in the response to a grant.
pub(super) fn granted(answer: &Json) -> (String, i64) {
    let ttl_ms = i64::try_from(etcd::number(answer, "/TTL") * 1_000).unwrap_or_default();
    (etcd::number(answer, "/ID").to_string(), ttl_ms)
}

/// Reads the names of the keys of all partitions.
pub(super) async fn keys(api: &Api, node: u32) -> (Reply, Vec<String>) {
    let (key, end) = etcd::span(etcd::ROOT);
    let range = json!({"key": key, "range_end": end, "keys_only": true});
    let reply = api.send_etcd(node, "kv/range", &range).await;
    let keys = etcd::list(&reply.json(), "/kvs").iter().map(etcd::name_of).collect();
    (reply, keys)
}
