//! The fields of the requests that a driver gets.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use tetrarch::client::ops::{self, CompareOp};
use tetrarch::client::{Idempotency, ReadMode, WriteOptions};
use tetrarch::wire::Op;

use crate::conformance::driver::from_latin1;

/// A request, or an operation or condition within one. Each uses a few of the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Request {
    pub(super) op: String,
    pub(super) on: String,
    #[serde(rename = "as")]
    pub(super) new_handle: String,

    // Clients and sessions.
    pub(super) env: BTreeMap<String, String>,
    pub(super) timeout_ms: u64,
    pub(super) token: Option<String>,

    // Reads and writes.
    #[serde(deserialize_with = "byte_string")]
    pub(super) key: Bytes,
    #[serde(deserialize_with = "byte_string")]
    pub(super) value: Bytes,
    pub(super) keys: Vec<String>,
    pub(super) version: Option<u64>,
    pub(super) ttl_ms: Option<u64>,
    pub(super) keep_ttl: bool,
    pub(super) patch: Value,
    pub(super) members: Vec<String>,
    amount: String,
    read: Option<String>,
    pub(super) if_match: Option<String>,
    if_absent: bool,
    lease: Option<String>,
    context: Option<String>,
    idempotency_key: Option<String>,

    // Scans and watches.
    #[serde(deserialize_with = "byte_string")]
    pub(super) prefix: Bytes,
    pub(super) reverse: bool,
    pub(super) limit: Option<usize>,
    pub(super) page_size: Option<u64>,
    pub(super) since: Option<String>,
    pub(super) initial: bool,
    pub(super) count: usize,
    pub(super) wait: Option<bool>,

    // Batches and transactions.
    pub(super) ops: Vec<Self>,
    pub(super) when: Vec<Self>,
    pub(super) then: Vec<Self>,
    pub(super) otherwise: Vec<Self>,
    #[serde(deserialize_with = "byte_string")]
    pub(super) from: Bytes,
    #[serde(deserialize_with = "byte_string")]
    pub(super) to: Bytes,
    /// The handle of a lock.
    pub(super) lock: Option<String>,
    pub(super) exists: Option<bool>,
    pub(super) etag: Option<String>,
    compare: String,

    // Locks.
    pub(super) name: String,
    pub(super) owner: Option<String>,
    pub(super) wait_ms: Option<u64>,
}

fn byte_string<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    Ok(from_latin1(&String::deserialize(deserializer)?).into())
}

impl Request {
    pub(super) fn number(&self) -> i64 {
        self.amount.parse().unwrap()
    }

    pub(super) fn read_mode(&self) -> ReadMode {
        match self.read.as_deref() {
            None => ReadMode::Usual,
            Some("linearizable") => ReadMode::Linearizable,
            Some("session") => ReadMode::Session,
            Some("stale") => ReadMode::Stale,
            Some(other) => panic!("{other} is no read mode"),
        }
    }

    pub(super) fn write_options(&self) -> WriteOptions {
        WriteOptions {
            if_match: self.if_match.clone(),
            if_none_match: self.if_absent.then(|| "*".to_owned()),
            ttl: self.ttl_ms.map(Duration::from_millis),
            keep_ttl: self.keep_ttl,
            lease: self.lease.clone(),
            context: self.context.clone(),
            idempotency: self.idempotency_key.clone().map(Idempotency::Key).unwrap_or_default(),
            ..WriteOptions::default()
        }
    }

    pub(super) fn compare_op(&self) -> CompareOp {
        match self.compare.as_str() {
            "eq" => CompareOp::Eq,
            "ne" => CompareOp::Ne,
            "lt" => CompareOp::Lt,
            "le" => CompareOp::Le,
            "gt" => CompareOp::Gt,
            "ge" => CompareOp::Ge,
            other => panic!("{other} is no comparison"),
        }
    }

    pub(super) fn to_op(&self) -> Op {
        match self.op.as_str() {
            "get" => ops::get(&self.key),
            "put" => ops::put(&self.key, &self.value),
            "delete" => ops::delete(&self.key),
            "add" => ops::add(&self.key, self.number()),
            other => panic!("{other} is no operation on a key"),
        }
    }
}
