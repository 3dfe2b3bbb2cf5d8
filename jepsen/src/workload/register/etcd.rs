//! The operations of `register` in etcd's API.
//!
//! Promises: every successful write has a revision of its own, so that revisions order a key's
//! history. Every other cas compares the value; the rest read first and compare the revision, as
//! Kubernetes does.

use serde_json::json;

use crate::api::{Api, Outcome};
use crate::completion::Completion;
use crate::history::Value;
use crate::workload::etcd::{self, EtcdLayout};
use crate::workload::requests;

/// A register at a node.
pub(in crate::workload) struct EtcdRegister<'a> {
    pub(in crate::workload) api: &'a Api,
    pub(in crate::workload) node: u32,
    pub(in crate::workload) layout: EtcdLayout,
    pub(in crate::workload) name: String,
}

impl EtcdRegister<'_> {
    /// Executes an operation; the value of its completion lacks the key.
    pub(in crate::workload) async fn invoke(&self, f: &str, argument: &Value) -> Completion {
        let Self { api, node, layout, ref name } = *self;
        let completion = match (f, argument.as_list()) {
            ("read", _) => return self.read(false).await,
            ("cas", Some([old, new])) => self.cas(old, new).await,
            _ if *argument == Value::Nil => {
                // The deletion of a missing key would get no revision without the put.
                let steps = json!({"success": [
                    {"request_delete_range": layout.single(name)},
                    {"request_put": layout.put(&format!("{name}-deleted"), "yes")},
                ]});
                layout.completion(name, &api.send_etcd(node, "kv/txn", &steps).await)
            }
            _ => {
                let put = layout.put(name, &argument.to_string());
                layout.completion(name, &api.send_etcd(node, "kv/put", &put).await)
            }
        };
        Completion { value: argument.clone(), ..completion }
    }

    /// Reads the value; a serializable read may be stale.
    pub(in crate::workload) async fn read(&self, is_serializable: bool) -> Completion {
        let range = json!({"key": self.layout.key(&self.name), "serializable": is_serializable});
        let reply = self.api.send_etcd(self.node, "kv/range", &range).await;
        let text = etcd::text(&reply.json(), "/kvs/0/value");
        let value =
            text.map_or(Value::Nil, |text| text.parse().map_or_else(|_| text.into(), Value::Int));
        requests::harmless(Completion { value, ..self.layout.completion(&self.name, &reply) })
    }

    async fn cas(&self, old: &Value, new: &Value) -> Completion {
        let Self { api, node, layout, ref name } = *self;
        let compare = if new.as_int().is_some_and(|new| new % 2 == 0) {
            layout.has_value(name, &old.to_string())
        } else {
            let reply = api.send_etcd(node, "kv/range", &layout.single(name)).await;
            if reply.outcome != Outcome::Applied {
                // Nothing was written yet.
                return requests::harmless(reply.completion());
            }
            if etcd::text(&reply.json(), "/kvs/0/value") != Some(old.to_string()) {
                return requests::refused(node, "value-mismatch");
            }
            layout.unchanged(name, &reply.json())
        };
        let put = layout.put(name, &new.to_string());
        let txn = json!({"compare": [compare], "success": [{"request_put": put}]});
        layout.conditional(name, &api.send_etcd(node, "kv/txn", &txn).await)
    }
}
