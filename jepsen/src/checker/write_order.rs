//! The order of the writes to each key, from the responses and the ETags of the values.
//!
//! Why it exists: even a read that may be stale can be checked exactly: its response contains the
//! index of the group that it reflects, and each write has its own index. Promises: only answered
//! writes count as certain; a write without a response can explain a read, but never proves an
//! anomaly. Relies on: every value is written only once.

use std::collections::BTreeMap;

use super::anomalies::{Findings, etag_position, extra, extra_number, shows};
use crate::history::{History, Kind, Operation};

/// A write `[key value]`, with its index if it was answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Write<'a> {
    /// The value.
    pub(crate) value: i64,
    /// Its index in the group's log.
    pub(crate) index: Option<u64>,
    /// The operation.
    pub(crate) operation: Operation<'a>,
}

/// An answered read of one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Read<'a> {
    /// The key.
    pub(crate) key: i64,
    /// The value, if there is one.
    pub(crate) value: Option<i64>,
    /// The index of the write that it returned; 0 for none.
    pub(crate) written: u64,
    /// The index that the response reflects.
    pub(crate) index: u64,
    /// The operation.
    pub(crate) operation: Operation<'a>,
}

/// All writes of each key in the order of their indexes, the unanswered ones last.
#[derive(Debug, Default)]
pub(crate) struct Order<'a> {
    /// The writes by key.
    pub(crate) keys: BTreeMap<i64, Vec<Write<'a>>>,
    /// The answered reads.
    pub(crate) reads: Vec<Read<'a>>,
}

impl<'a> Order<'a> {
    /// Sorts the `write` and `read` operations of a history.
    pub(crate) fn of(history: &'a History) -> Self {
        let mut order = Self::default();
        for operation in history.operations() {
            let Some((key, value)) = operation.invoke.value.as_keyed() else { continue };
            let Some(key) = key.as_int() else { continue };
            match (operation.invoke.f.as_str(), operation.kind()) {
                ("write", kind) if kind != Kind::Fail => {
                    let Some(value) = value.as_int() else { continue };
                    let position = operation.complete.and_then(|event| event.log_position);
                    let index =
                        position.filter(|_| kind == Kind::Ok).map(|position| position.index);
                    let write = Write { value, index, operation };
                    order.keys.entry(key).or_default().push(write);
                }
                ("read", Kind::Ok) => order.reads.extend(Self::read(key, operation)),
                _ => {}
            }
        }
        for writes in order.keys.values_mut() {
            writes.sort_by_key(|write| write.index.unwrap_or(u64::MAX));
        }
        order
    }

    fn read(key: i64, operation: Operation<'a>) -> Option<Read<'a>> {
        let complete = operation.complete?;
        let value = complete.value.as_keyed().and_then(|(_, value)| value.as_int());
        let etag = extra(complete, "etag").as_text().and_then(etag_position);
        Some(Read {
            key,
            value,
            written: etag.map_or(0, |(_, index)| index),
            index: complete.log_position?.index,
            operation,
        })
    }

    /// Returns the writes of a key.
    pub(crate) fn writes(&self, key: i64) -> &[Write<'a>] {
        self.keys.get(&key).map_or(&[], Vec::as_slice)
    }

    /// Checks what holds for every read, however stale: it returns the last write up to its index.
    pub(crate) fn judge(&self, findings: &mut Findings) {
        for read in &self.reads {
            let writes = self.writes(read.key);
            let shown =
                |write: &Write<'a>| shows([&read.operation, &write.operation]).collect::<Vec<_>>();
            let newer = writes.iter().rev().find(|write| {
                write.index.is_some_and(|index| index > read.written && index <= read.index)
            });
            if let Some(newer) = newer {
                let words = format!(
                    "a read of key {} reflects index {} and shows the write at {}, not the one at \
                     {:?} (value {})",
                    read.key, read.index, read.written, newer.index, newer.value
                );
                findings.add("wrong-at-index", words, shown(newer));
            }
            if read.written > read.index {
                let words = format!(
                    "a read of key {} reflects index {} but returns a write at {}",
                    read.key, read.index, read.written
                );
                findings.add("wrong-at-index", words, shows([&read.operation]));
            }
            let Some(value) = read.value else { continue };
            match writes.iter().find(|write| write.value == value) {
                None => {
                    let words = format!("{value} was never written to key {}", read.key);
                    findings.add("unwritten", words, shows([&read.operation]));
                }
                Some(write) if write.index.is_some_and(|index| index != read.written) => {
                    let words = format!(
                        "value {value} of key {} was written at {:?}, and is shown as of {}",
                        read.key, write.index, read.written
                    );
                    findings.add("wrong-etag", words, shown(write));
                }
                Some(write)
                    if write.operation.invoke.time > super::anomalies::ended(&read.operation) =>
                {
                    let words =
                        format!("value {value} of key {} was read before it was written", read.key);
                    findings.add("from-the-future", words, shown(write));
                }
                Some(_) => {}
            }
        }
    }

    /// Returns the staleness that a response reports, in milliseconds; `None` when it is unknown.
    pub(crate) fn age(read: &Read<'a>) -> Option<u64> {
        extra_number(read.operation.complete?, "age-ms")
    }
}
