//! Executes the operations of a workload in each mode, with the request that the manual advises.
//!
//! ```text
//!   operation     linearizable                 lww                       own type
//!   write         PUT                          PUT                       mv: GET, PUT with context
//!   rmw           GET, PUT If-Match, again     GET, PUT with context     mv: the same
//!   add           PATCH add                    GET, PUT with context     counter: PATCH add
//!   put in, out   merge patch                  GET, PUT with context     mv: union, PUT; set: edit
//!   set field     merge patch                  GET, PUT with context     map: merge patch
//!   sell          transaction with a condition GET, PUT with context     counter: GET, add -1
//!   transfer      one transaction              add, for each account     counter: the same
//! ```
//!
//! The mode `linearizable-cas` executes the updates as `rmw`, and `linearizable-home` as `linearizable` does.
//!
//! Promises: the oracle records every change before it is sent; an operation ends within
//! `BENCH_OP_MAX` and has a limited number of tries. Relies on: [`Target`] for which requests may
//! be repeated.

mod sums;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::visibility::VisibilityProbe;
use super::workload::{Op, PROFILE_FIELDS, Workload};
use crate::limits::{BENCH_OP_MAX, BENCH_STALE_MAX, BENCH_TRIES_MAX};
use crate::mode::Mode;
use crate::oracle::WriteOracle;
use crate::oracle::values::ReadAge;
use crate::targets::{Change, OperationError, ReadView, Replaces, Target, WriteAck};
use tetrarch_runtime::{Env, Instant};

/// The result of an operation.
#[derive(Clone, Debug)]
pub struct OperationResult {
    /// Its kind.
    pub kind: &'static str,
    /// Whether a change was acknowledged: a sale may find no stock.
    pub changed: bool,
    /// Success, or the error.
    pub result: Result<(), OperationError>,
    /// The number of tries after the first.
    pub retries: u64,
    /// What was read, if the operation has read.
    pub read: Option<ReadCheck>,
}

/// The result of comparing a read with the oracle.
#[derive(Clone, Copy, Debug)]
pub struct ReadCheck {
    /// Its staleness.
    pub age: ReadAge,
    /// The number of values that it returned.
    pub values: u64,
}

/// Executes operations on a store and records them in the oracle.
#[derive(Debug)]
pub struct WorkloadRunner {
    /// Time, randomness, tasks.
    pub env: Env,
    /// The store.
    pub target: Arc<dyn Target>,
    /// The record of all writes.
    pub oracle: WriteOracle,
    /// The mode of the namespace.
    pub mode: Mode,
    /// The workload.
    pub workload: Workload,
    /// The length of a value.
    pub value_bytes: usize,
    /// The probe that measures when other sites return a write.
    pub probe: Option<Arc<VisibilityProbe>>,
}

/// A chosen operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChosenOperation {
    /// What is done.
    pub op: Op,
    /// A random number that selects an item of a cart.
    pub pick: u64,
    /// The length of a value that it writes.
    pub bytes: usize,
}

/// The content of a write, and its entry in the oracle.
struct PendingWrite {
    value: Bytes,
    entry: OracleEntry,
}

#[derive(Clone, Copy)]
enum OracleEntry {
    /// The caller ends the entry, once for all tries.
    Outside,
    Value {
        cell: u64,
        number: u64,
    },
    TakeOut {
        cart: u64,
        item: u64,
    },
}

/// The result of all tries of a conditional write.
struct ConditionalResult {
    result: Result<Option<WriteAck>, OperationError>,
    retries: u64,
    read: Option<ReadCheck>,
}

impl WorkloadRunner {
    /// Returns the name of a key.
    pub fn key(&self, key: u64) -> String {
        format!("{}/{key:08}", self.workload)
    }

    /// Executes one operation at a site.
    pub async fn perform(&self, site: u64, operation: ChosenOperation) -> OperationResult {
        let ChosenOperation { op, pick, bytes } = operation;
        let began = self.env.clock.now();
        let attempts = match op {
            Op::Read(key) => self.read(site, key).await,
            Op::Write(key) if self.mode == Mode::Mv => self.rewrite(site, key, bytes).await,
            Op::Write(key) | Op::Insert(key) => self.write(site, key, bytes).await,
            Op::Rewrite(key) => self.rewrite(site, key, bytes).await,
            Op::Add(key) => self.add(site, key, 1).await,
            Op::PutIn(key) => self.put_in(site, key).await,
            Op::TakeOut(key) => self.take_out(site, key, pick).await,
            Op::SetField(key, field) => self.set_field(site, key, field).await,
            Op::Sell(key) => self.sell(site, key).await,
            Op::Transfer(from, to) => self.transfer(site, from, to).await,
        };
        let (changed, result) = match attempts.result {
            Ok(None) => (false, Ok(())),
            Ok(Some(ack)) => {
                if let Some(probe) = &self.probe {
                    let now = self.env.clock.now();
                    probe.sample_write(site, || self.key(op.key()), &ack, began, now);
                }
                (true, Ok(()))
            }
            Err(error) => (false, Err(error)),
        };
        OperationResult {
            kind: op.kind(),
            changed,
            result,
            retries: attempts.retries,
            read: attempts.read,
        }
    }

    async fn read(&self, site: u64, key: u64) -> ConditionalResult {
        let (began, (added, _)) = (self.env.clock.now(), self.oracle.sums.of(key));
        match self.target.read(site, &self.key(key)).await {
            Ok(view) if self.workload == Workload::Counter => {
                // Additions that are still in flight can hide one that is missing.
                let missing = u64::try_from(added - integer_of(&view)).unwrap_or(0);
                let age = ReadAge::Behind(missing.min(BENCH_STALE_MAX), Duration::ZERO);
                let read = Some(ReadCheck { age, values: 1 });
                ConditionalResult { result: Ok(None), retries: 0, read }
            }
            Ok(view) => {
                let read = self.check_read(key, &view, began);
                ConditionalResult { result: Ok(None), retries: 0, read }
            }
            Err(error) => direct_result(Err(error)),
        }
    }

    /// Returns the staleness of a read; only for values that contain their numbers.
    fn check_read(&self, key: u64, view: &ReadView, began: Instant) -> Option<ReadCheck> {
        let values = u64::try_from(view.values.len()).unwrap_or(u64::MAX);
        if !self.workload.is_ycsb() {
            let is_mv = self.mode == Mode::Mv;
            return is_mv.then_some(ReadCheck { age: ReadAge::Unknown, values });
        }
        let cell = self.oracle.values.cell(key).lock();
        let age_of = |read_value| cell.read_age(read_value, began);
        let best = view.values.iter().map(|read_value| match number_of(&read_value.value) {
            Some(number) => age_of(Some(number)),
            None => ReadAge::Wrong,
        });
        let worse = |one: ReadAge, other: ReadAge| match (one, other) {
            (ReadAge::Wrong, _) | (_, ReadAge::Wrong) => ReadAge::Wrong,
            (ReadAge::Behind(a, _), ReadAge::Behind(b, _)) if b < a => other,
            (ReadAge::Unknown, other) => other,
            (one, _) => one,
        };
        // Of several values the newest counts, because a read returns them all.
        Some(ReadCheck { age: best.reduce(worse).unwrap_or_else(|| age_of(None)), values })
    }

    /// Returns a value of this length that contains its number.
    pub fn value(number: u64, bytes: usize) -> Bytes {
        let mut value = format!("{number:016x}").into_bytes();
        value.resize(bytes.max(value.len()), b'.');
        Bytes::from(value)
    }

    /// Sets a key without reading it; `first` when the key is known to be missing.
    pub(crate) async fn write_blind(
        &self,
        site: u64,
        key: u64,
        first: bool,
        bytes: usize,
    ) -> Result<WriteAck, OperationError> {
        let values = &self.oracle.values;
        let began = self.env.clock.now();
        let number = values.begin(&self.oracle, key, site, began, first.then(Box::default));
        let value = Self::value(number, bytes);
        let result = self.target.write(site, &self.key(key), value, Replaces::Anything).await;
        values.end(key, number, self.env.clock.now(), result.as_ref());
        result
    }

    async fn write(&self, site: u64, key: u64, bytes: usize) -> ConditionalResult {
        direct_result(self.write_blind(site, key, false, bytes).await)
    }

    async fn rewrite(&self, site: u64, key: u64, bytes: usize) -> ConditionalResult {
        self.read_modify_write(site, key, &|view| {
            let replaces = write_ids_of(view);
            let began = self.env.clock.now();
            let number = self.oracle.values.begin(&self.oracle, key, site, began, Some(replaces));
            let entry = OracleEntry::Value { cell: key, number };
            Some(PendingWrite { value: Self::value(number, bytes), entry })
        })
        .await
    }

    async fn put_in(&self, site: u64, cart: u64) -> ConditionalResult {
        let item = self.oracle.number();
        self.oracle.carts.begin(cart, item);
        let attempts = if self.mode.has_atomic_updates() {
            let edit = Change::Edit { add: vec![item.to_string()], remove: Vec::new() };
            direct_result(self.target.change(site, &self.key(cart), &edit).await)
        } else {
            let modify = |view: &ReadView| {
                let mut items = items_of(view);
                items.push(item);
                Some(PendingWrite { value: cart_of(items), entry: OracleEntry::Outside })
            };
            self.read_modify_write(site, cart, &modify).await
        };
        let none = OperationError::NotApplied("it was not sent".to_owned());
        let result = match &attempts.result {
            Ok(Some(ack)) => Ok(ack),
            Ok(None) => Err(&none),
            Err(error) => Err(error),
        };
        self.oracle.carts.end(cart, item, false, result);
        attempts
    }

    async fn take_out(&self, site: u64, cart: u64, pick: u64) -> ConditionalResult {
        let carts = &self.oracle.carts;
        let choose = |items: &[u64]| {
            let count = u64::try_from(items.len()).unwrap_or(u64::MAX).max(1);
            items.get(usize::try_from(pick % count).unwrap_or(0)).copied()
        };
        if !self.mode.has_atomic_updates() {
            let modify = |view: &ReadView| {
                let mut items = items_of(view);
                let item = choose(&items)?;
                items.retain(|other| *other != item);
                carts.begin(cart, item);
                Some(PendingWrite {
                    value: cart_of(items),
                    entry: OracleEntry::TakeOut { cart, item },
                })
            };
            return self.read_modify_write(site, cart, &modify).await;
        }
        let view = match self.target.read(site, &self.key(cart)).await {
            Ok(view) => view,
            Err(error) => {
                return direct_result(Err(error));
            }
        };
        let Some(item) = choose(&items_of(&view)) else { return no_change() };
        carts.begin(cart, item);
        let edit = Change::Edit { add: Vec::new(), remove: vec![item.to_string()] };
        let result = self.target.change(site, &self.key(cart), &edit).await;
        carts.end(cart, item, true, result.as_ref());
        direct_result(result)
    }

    async fn set_field(&self, site: u64, key: u64, field: u64) -> ConditionalResult {
        let values = &self.oracle.values;
        let cell = key * PROFILE_FIELDS + field;
        let begin_entry = || {
            let began = self.env.clock.now();
            values.begin(&self.oracle, cell, site, began, None)
        };
        let name = field_name(field);
        if self.mode.has_atomic_updates() {
            let number = begin_entry();
            let change = Change::Field { name, value: json!(number) };
            let result = self.target.change(site, &self.key(key), &change).await;
            values.end(cell, number, self.env.clock.now(), result.as_ref());
            return direct_result(result);
        }
        let modify = |view: &ReadView| {
            let number = begin_entry();
            let mut fields = fields_of(view);
            fields.insert(name.clone(), json!(number));
            let value = Value::Object(fields).to_string().into();
            Some(PendingWrite { value, entry: OracleEntry::Value { cell, number } })
        };
        self.read_modify_write(site, key, &modify).await
    }

    /// Reads, writes the result of `modify`, and begins again if another client has written
    /// meanwhile.
    async fn read_modify_write(
        &self,
        site: u64,
        key: u64,
        modify: &(dyn Fn(&ReadView) -> Option<PendingWrite> + Send + Sync),
    ) -> ConditionalResult {
        let name = self.key(key);
        let clock = &self.env.clock;
        let deadline = clock.now() + BENCH_OP_MAX;
        let (mut retries, mut read) = (0, None);
        let result = loop {
            let began = clock.now();
            let view = match self.target.read(site, &name).await {
                Ok(view) => view,
                Err(error) => break Err(error),
            };
            read = read.or_else(|| self.check_read(key, &view, began));
            let Some(PendingWrite { value, entry }) = modify(&view) else { break Ok(None) };
            let result = self.target.write(site, &name, value, Replaces::Seen(&view)).await;
            self.end_entry(entry, result.as_ref());
            match result {
                Err(OperationError::ConditionFailed)
                    if retries < BENCH_TRIES_MAX && clock.now() < deadline =>
                {
                    retries += 1;
                    // A random pause: clients that all retry at once would conflict again.
                    let longest = 4 << retries.min(4);
                    let pause = self.env.rng.below(longest);
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                }
                result => break result.map(Some),
            }
        };
        ConditionalResult { result, retries, read }
    }

    fn end_entry(&self, entry: OracleEntry, result: Result<&WriteAck, &OperationError>) {
        match entry {
            OracleEntry::Outside => {}
            OracleEntry::Value { cell, number } => {
                self.oracle.values.end(cell, number, self.env.clock.now(), result);
            }
            OracleEntry::TakeOut { cart, item } => self.oracle.carts.end(cart, item, true, result),
        }
    }
}

fn direct_result(result: Result<WriteAck, OperationError>) -> ConditionalResult {
    ConditionalResult { result: result.map(Some), retries: 0, read: None }
}

fn no_change() -> ConditionalResult {
    ConditionalResult { result: Ok(None), retries: 0, read: None }
}

/// Returns the number of a key that [`WorkloadRunner::key`] has named.
pub(crate) fn key_number(name: &str) -> Option<u64> {
    name.rsplit_once('/')?.1.parse().ok()
}

/// Returns the number of the write that a value is from.
pub fn number_of(value: &[u8]) -> Option<u64> {
    let digits = std::str::from_utf8(value.get(..16)?).ok()?;
    u64::from_str_radix(digits, 16).ok()
}

fn write_ids_of(view: &ReadView) -> Box<[Box<str>]> {
    view.values.iter().filter_map(|read_value| read_value.name.as_deref().map(Box::from)).collect()
}

/// Returns the number in a key; 0 when the key is missing.
pub fn integer_of(view: &ReadView) -> i64 {
    let text =
        view.values.first().and_then(|read_value| std::str::from_utf8(&read_value.value).ok());
    text.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// Returns the items of a cart: the elements of an array, or the fields of a cart that merge patches have built. Of
/// several siblings, all items that one of them contains.
pub fn items_of(view: &ReadView) -> Vec<u64> {
    let mut items: Vec<u64> = view
        .values
        .iter()
        .filter_map(|read_value| serde_json::from_slice::<Vec<String>>(&read_value.value).ok())
        .flatten()
        .chain(fields_of(view).into_iter().map(|(item, _)| item))
        .filter_map(|item| item.parse().ok())
        .collect();
    items.sort_unstable();
    items.dedup();
    items
}

fn cart_of(items: Vec<u64>) -> Bytes {
    let texts: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    json!(texts).to_string().into()
}

/// Returns the fields of a document.
pub fn fields_of(view: &ReadView) -> Map<String, Value> {
    let document =
        view.values.first().map(|read_value| read_value.value.clone()).unwrap_or_default();
    serde_json::from_slice(&document).unwrap_or_default()
}

/// Returns the name of a field of a profile.
pub fn field_name(field: u64) -> String {
    format!("field{field}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::ReadValue;

    fn view_of(values: &[&str]) -> ReadView {
        let read_value = |value: &&str| ReadValue {
            value: Bytes::copy_from_slice(value.as_bytes()),
            name: None,
        };
        ReadView { values: values.iter().map(read_value).collect(), token: None }
    }

    #[test]
    fn values_are_parsed_and_invalid_ones_are_empty() {
        assert_eq!(number_of(b"00000000000000ff...."), Some(255));
        assert_eq!(number_of(b"short"), None);
        assert_eq!((key_number("cart/00000012"), key_number("cart")), (Some(12), None));
        assert_eq!((integer_of(&view_of(&["-7"])), integer_of(&view_of(&[]))), (-7, 0));
        let carts = view_of(&[r#"["3","1"]"#, r#"["1","2"]"#]);
        assert_eq!(items_of(&carts), [1, 2, 3]);
        assert_eq!(items_of(&view_of(&[r#"{"2":true,"10":true}"#])), [2, 10]);
        assert_eq!(cart_of(vec![1, 2]), Bytes::from_static(br#"["1","2"]"#));
        assert_eq!(fields_of(&view_of(&[r#"{"field1":5}"#])).get(&field_name(1)), Some(&json!(5)));
        assert!(items_of(&view_of(&["{}"])).is_empty() && fields_of(&view_of(&["[]"])).is_empty());
    }
}
