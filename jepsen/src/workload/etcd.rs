//! What the workloads share that use etcd's v3 API: the layouts, and the messages of its gateway.
//!
//! Promises: a key's partition follows from the first number in its name. A log position is the
//! number of a partition and a revision, which no resharding changes.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value as Json, json};

use super::requests;
use crate::api::{Api, ApiError, ETCD_NAMESPACE, Outcome, Reply};
use crate::completion::Completion;
use crate::history::LogPosition;

/// The beginning of all keys.
pub(super) const ROOT: &str = "/registry/";
/// Resource types of Kubernetes: three that are pinned to groups, one that is hashed, and a custom one.
const TYPES: &[&str] = &["pods", "leases", "events", "configmaps", "example.com/widgets"];

/// The layout of a namespace that is served through etcd's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdLayout {
    /// One partition.
    Etcd,
    /// A partition for each resource type.
    Kubernetes,
}

impl EtcdLayout {
    /// Creates the namespace of the run, and waits until each node knows it.
    pub(super) async fn prepare(self, api: &Api) -> Result<(), ApiError> {
        let layout = if self == Self::Etcd { "etcd" } else { "kubernetes" };
        requests::namespace(api, &api.unique_name(ETCD_NAMESPACE), json!({"layout": layout})).await
    }

    /// Returns the prefix of each partition, with its number.
    pub(super) fn partitions(self) -> impl Iterator<Item = (u64, String)> {
        let types = TYPES.iter().take(if self == Self::Etcd { 1 } else { TYPES.len() });
        (0..).zip(types.map(|name| format!("{ROOT}{name}/")))
    }

    fn partition_of(self, name: &str) -> (u64, String) {
        let mut numbers = name.split(|it: char| !it.is_ascii_digit());
        let number: usize = numbers.find_map(|digits| digits.parse().ok()).unwrap_or_default();
        self.partitions().nth(number % self.partitions().count()).unwrap_or_default()
    }

    /// Returns the encoded key for a name of the workload.
    pub(super) fn key(self, name: &str) -> String {
        encode(&format!("{}{name}", self.partition_of(name).1))
    }

    /// Returns the request to read or delete a key.
    pub(super) fn single(self, name: &str) -> Json {
        json!({"key": self.key(name)})
    }

    /// Returns the request to write a key.
    pub(super) fn put(self, name: &str, value: &str) -> Json {
        json!({"key": self.key(name), "value": encode(value)})
    }

    /// Returns the request to write a key with a lease.
    pub(super) fn put_leased(self, name: &str, value: &str, lease: &str) -> Json {
        json!({"key": self.key(name), "value": encode(value), "lease": lease})
    }

    /// Returns the comparison that a key is still as in this response to a range.
    pub(super) fn unchanged(self, name: &str, range: &Json) -> Json {
        let revision = number(range, "/kvs/0/mod_revision");
        json!({"key": self.key(name), "target": "MOD", "mod_revision": revision})
    }

    /// Returns the comparison that a key has this value.
    pub(super) fn has_value(self, name: &str, value: &str) -> Json {
        json!({"key": self.key(name), "target": "VALUE", "value": encode(value)})
    }

    /// Returns the completion of a call in the partition of a key, without a value.
    pub(super) fn completion(self, name: &str, reply: &Reply) -> Completion {
        let (group, _) = self.partition_of(name);
        let position = LogPosition { group, index: number(&reply.json(), "/header/revision") };
        let log_position = (reply.outcome == Outcome::Applied).then_some(position);
        Completion { log_position, ..reply.completion() }
    }

    /// Does the same for a transaction that writes only if its comparisons hold.
    pub(super) fn conditional(self, name: &str, reply: &Reply) -> Completion {
        if reply.outcome == Outcome::Applied && !has_succeeded(&reply.json()) {
            return requests::refused(reply.node, "changed-meanwhile");
        }
        self.completion(name, reply)
    }
}

/// Returns the flags with which the nodes compact the history during a run.
pub(super) fn compaction_flags(layout: Option<EtcdLayout>) -> Vec<String> {
    layout.map(|_| "--etcd-compact-after=2s".to_owned()).into_iter().collect()
}

fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Returns the encoded `key` and `range_end` of a prefix that ends with a slash.
pub(super) fn span(prefix: &str) -> (String, String) {
    (encode(prefix), encode(&format!("{}0", prefix.trim_end_matches('/'))))
}

/// Returns the decoded bytes at a JSON pointer.
pub(super) fn text(message: &Json, pointer: &str) -> Option<String> {
    let bytes = BASE64_STANDARD.decode(message.pointer(pointer)?.as_str()?).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the number at a JSON pointer; the gateway omits 0.
pub(super) fn number(message: &Json, pointer: &str) -> u64 {
    message.pointer(pointer).and_then(|digits| digits.as_str()?.parse().ok()).unwrap_or_default()
}

/// Returns the list at a JSON pointer; the gateway omits an empty one.
pub(super) fn list<'a>(message: &'a Json, pointer: &str) -> &'a [Json] {
    message.pointer(pointer).and_then(Json::as_array).map_or(&[], Vec::as_slice)
}

/// Returns the workload's name for the key of a row.
pub(super) fn name_of(row: &Json) -> String {
    text(row, "/key").unwrap_or_default().rsplit('/').next().unwrap_or_default().to_owned()
}

/// Returns whether the comparisons of a transaction held.
pub(super) fn has_succeeded(response: &Json) -> bool {
    response.get("succeeded") == Some(&Json::Bool(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_number_of_a_name_chooses_the_partition() {
        let partition = |name| EtcdLayout::Kubernetes.partition_of(name);
        assert_eq!(partition("{t6}k38"), (1, "/registry/leases/".to_owned()));
        assert_eq!(partition("k{t4}a"), partition("k{t4}b"));
        assert_eq!(EtcdLayout::Etcd.partition_of("r7").0, 0);
    }
}
