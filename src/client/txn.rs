//! Transactions: conditions on several keys, the operations when all hold, the operations
//! otherwise.
//!
//! Promises: a transaction takes effect whole or not at all, with any keys of a linearizable namespace.
//!
//! ```no_run
//! # mod tetrarch { pub use ::tetrarch_client as client; pub use ::{tetrarch_runtime as runtime, tetrarch_wire as wire}; }
//! use tetrarch::client::ops::CompareOp;
//! use tetrarch::client::{Client, Txn, ops};
//!
//! # async fn tour(client: Client) -> Result<(), tetrarch::client::ClientError> {
//! let transfer = Txn::new()
//!     .when_number(b"accounts/a", CompareOp::Ge, 5)
//!     .then(ops::add(b"accounts/a", -5))
//!     .then(ops::add(b"accounts/b", 5))
//!     .or_else(ops::get(b"accounts/a"));
//! let done = client.txn("default", &transfer).await?;
//! println!("moved: {}", done.succeeded);
//! # Ok(()) }
//! ```

use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::call::{Call, Idempotency, Repeat, Target};
use super::encoding::{from_text, space_path};
use super::{Answer, Client, ClientError};
use tetrarch_wire::{Amount, Condition, Op, TxnReply, TxnRequest};

/// A transaction under construction.
#[derive(Clone, Debug, PartialEq)]
pub struct Txn {
    request: TxnRequest,
    /// The request that was read from JSON, and its text.
    written: Option<(TxnRequest, bytes::Bytes)>,
    idempotency: Idempotency,
    is_single_group: bool,
}

impl Txn {
    /// Reads a transaction from JSON. Its numbers are sent with all their digits, unless conditions on keys or
    /// operations are added.
    ///
    /// # Errors
    ///
    /// When the text is not a transaction.
    pub fn from_json(text: &str) -> Result<Self, serde_json::Error> {
        let request: TxnRequest = serde_json::from_str(text)?;
        Ok(Self { written: Some((request.clone(), text.to_owned().into())), ..Self::from(request) })
    }

    /// Creates an empty transaction.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition; all conditions must hold.
    #[must_use]
    pub fn when(mut self, condition: Condition) -> Self {
        self.request.conditions.push(condition);
        self
    }

    /// Adds the condition that a key's value is a number that compares so with `number`.
    #[must_use]
    pub fn when_number(self, key: &[u8], compare: ops::CompareOp, number: i64) -> Self {
        let mut condition = ops::value(key, compare, b"");
        condition.value = Some(Amount::Number(number.into()));
        self.when(condition)
    }

    /// Adds the condition that a lock of the transaction's namespace is held with this lease and fencing token. If it
    /// is, the transaction takes effect before the next holder gets the lock.
    #[must_use]
    pub fn when_lock_held(mut self, name: &str, lease: &str, token: u64) -> Self {
        let condition = Condition::lock_held(name, lease, token);
        if let Some((read, text)) = &mut self.written {
            *text = with_condition(text, &condition)
                .expect("the text was read as a transaction")
                .into();
            read.conditions.push(condition.clone());
        }
        self.request.conditions.push(condition);
        self
    }

    /// Refuses keys of several groups with 422 `cross_group`, so that the transaction is one log entry.
    #[must_use]
    pub fn single_group(self) -> Self {
        Self { is_single_group: true, ..self }
    }

    /// Adds an operation for the case that all conditions hold.
    #[must_use]
    pub fn then(mut self, op: Op) -> Self {
        self.request.then.push(op);
        self
    }

    /// Adds an operation for the case that a condition does not hold.
    #[must_use]
    pub fn or_else(mut self, op: Op) -> Self {
        self.request.otherwise.push(op);
        self
    }

    /// Sets how the server recognises a retry.
    #[must_use]
    pub fn idempotency(mut self, idempotency: Idempotency) -> Self {
        self.idempotency = idempotency;
        self
    }
}

/// Adds a condition to the text of a transaction, whose numbers keep their digits.
fn with_condition(text: &[u8], condition: &Condition) -> serde_json::Result<Vec<u8>> {
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Written {
        #[serde(rename = "if")]
        conditions: Vec<Box<RawValue>>,
        then: Vec<Box<RawValue>>,
        #[serde(rename = "else")]
        otherwise: Vec<Box<RawValue>>,
    }
    let mut written: Written = serde_json::from_slice(text)?;
    written.conditions.push(to_raw_value(condition)?);
    serde_json::to_vec(&written)
}

impl From<TxnRequest> for Txn {
    fn from(request: TxnRequest) -> Self {
        Self { request, written: None, idempotency: Idempotency::default(), is_single_group: false }
    }
}

impl Default for Txn {
    fn default() -> Self {
        TxnRequest::default().into()
    }
}

/// Operations and conditions, for [`Txn`] and [`Client::batch`].
pub mod ops {
    use serde_json::Value;

    use super::super::encoding::{to_text, value_to_text};
    use tetrarch_wire::{Amount, Condition, Op};

    /// A comparison operator.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum CompareOp {
        /// Equal.
        Eq,
        /// Not equal.
        Ne,
        /// Less.
        Lt,
        /// Greater.
        Gt,
        /// Less or equal.
        Le,
        /// Greater or equal.
        Ge,
    }

    impl CompareOp {
        fn name(self) -> Option<String> {
            let name = match self {
                Self::Eq => "eq",
                Self::Ne => "ne",
                Self::Lt => "lt",
                Self::Gt => "gt",
                Self::Le => "le",
                Self::Ge => "ge",
            };
            Some(name.to_owned())
        }
    }

    /// Writes a key.
    pub fn put(key: &[u8], value: &[u8]) -> Op {
        let ((put, put64), (value, value64)) = (to_text(key), value_to_text(value));
        Op { put, put64, value, value64, ..Op::default() }
    }

    /// Deletes a key.
    pub fn delete(key: &[u8]) -> Op {
        let (delete, delete64) = to_text(key);
        Op { delete, delete64, ..Op::default() }
    }

    /// Reads a key.
    pub fn get(key: &[u8]) -> Op {
        let (get, get64) = to_text(key);
        Op { get, get64, ..Op::default() }
    }

    /// Applies a JSON Merge Patch (RFC 7396).
    pub fn merge(key: &[u8], patch: Value) -> Op {
        Op { merge: Some(patch), ..change(key) }
    }

    /// Applies a JSON Patch (RFC 6902).
    pub fn json_patch(key: &[u8], patch: Vec<Value>) -> Op {
        Op { json: Some(patch), ..change(key) }
    }

    /// Adds to a number.
    pub fn add(key: &[u8], number: i64) -> Op {
        Op { add: Some(Amount::Number(number.into())), ..change(key) }
    }

    /// Sets a number to the maximum of its value and `number`.
    pub fn max(key: &[u8], number: i64) -> Op {
        Op { max: Some(Amount::Number(number.into())), ..change(key) }
    }

    /// Sets a number to the minimum of its value and `number`.
    pub fn min(key: &[u8], number: i64) -> Op {
        Op { min: Some(Amount::Number(number.into())), ..change(key) }
    }

    /// Appends text.
    pub fn append(key: &[u8], text: &str) -> Op {
        Op { append: Some(text.to_owned()), ..change(key) }
    }

    fn change(key: &[u8]) -> Op {
        let (patch, patch64) = to_text(key);
        Op { patch, patch64, ..Op::default() }
    }

    /// Requires that the key exists, or does not.
    pub fn exists(key: &[u8], exists: bool) -> Condition {
        let mut condition = of(key);
        condition.exists = Some(exists);
        condition
    }

    /// Requires that the key has this entity tag.
    pub fn etag(key: &[u8], etag: &str) -> Condition {
        let mut condition = of(key);
        condition.etag = Some(etag.to_owned());
        condition
    }

    /// Compares the key's value with these bytes, by which `90` is greater than `500`; false for a
    /// missing key. [`Txn::when_number`](super::Txn::when_number) compares numbers.
    pub fn value(key: &[u8], compare: CompareOp, value: &[u8]) -> Condition {
        let (value, value64) = value_to_text(value);
        let mut condition = comparing(key, compare);
        condition.value = value.map(Amount::Text);
        condition.value64 = value64;
        condition
    }

    /// Compares the key's revision; that of a missing key is 0.
    pub fn revision(key: &[u8], compare: CompareOp, revision: u64) -> Condition {
        let mut condition = comparing(key, compare);
        condition.revision = Some(revision);
        condition
    }

    /// Compares the key's write count; that of a missing key is 0.
    pub fn version(key: &[u8], compare: CompareOp, version: u64) -> Condition {
        let mut condition = comparing(key, compare);
        condition.version = Some(version);
        condition
    }

    fn comparing(key: &[u8], compare: CompareOp) -> Condition {
        let mut condition = of(key);
        condition.op = compare.name();
        condition
    }

    fn of(key: &[u8]) -> Condition {
        let mut condition = Condition::default();
        (condition.key, condition.key64) = to_text(key);
        condition
    }
}

/// The key of an operation.
pub(super) fn key_of(op: &Op) -> Option<bytes::Bytes> {
    let named = [
        (&op.put, &op.put64),
        (&op.delete, &op.delete64),
        (&op.get, &op.get64),
        (&op.patch, &op.patch64),
    ];
    named.iter().find_map(|(text, base64)| from_text(text.as_deref(), base64.as_deref()))
}

impl Client {
    /// Executes a transaction.
    ///
    /// # Errors
    ///
    /// As [`Client::put`]; 422 `cross_group` for keys of several groups with [`Txn::single_group`].
    /// An unmet condition is not an error.
    pub async fn txn(&self, ns: &str, txn: &Txn) -> Result<TxnReply, ClientError> {
        self.send_txn(ns, txn, txn.idempotency.repeat(&self.inner.env)).await?.json()
    }

    pub(super) async fn send_txn(
        &self,
        ns: &str,
        txn: &Txn,
        repeat: Repeat,
    ) -> Result<Answer, ClientError> {
        let request = &txn.request;
        // The leader of the last slot has two of the three entries of a transaction across groups.
        let key = request.then.iter().chain(&request.otherwise).filter_map(key_of);
        let key = key.max_by_key(|key| (key.is_empty(), self.inner.selector.slot(ns, key)));
        let query = if txn.is_single_group { "?single_group=1" } else { "" };
        let mut call = Call::new(Method::POST, format!("{}/txn{query}", space_path(ns)), repeat);
        if let Some(key) = &key {
            call.target = Target::OneOfKeys(ns, key);
        }
        let call = match txn.written.as_ref().filter(|(read, _)| read == request) {
            Some((_, text)) => call.body(text.clone()).header("content-type", "application/json"),
            None => call.json(request),
        };
        self.call(call).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_condition_keeps_the_digits_of_a_written_transaction() {
        let op = r#"{"patch":"a","add":1.000000000000000001}"#;
        let txn =
            Txn::from_json(&format!(r#"{{"then":[{op}]}}"#)).unwrap().when_lock_held("l", "e", 7);
        let text =
            format!(r#"{{"if":[{{"lock":"l","lease":"e","token":7}}],"then":[{op}],"else":[]}}"#);
        assert_eq!(txn.written, Some((txn.request, bytes::Bytes::from(text))));
    }
}
