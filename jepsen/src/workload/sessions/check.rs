//! Checks the four session guarantees.
//!
//! Promises: read your writes, monotonic reads, monotonic writes and writes follow reads are
//! checked for each group, by the indexes in the responses, as the documentation guarantees them.
//! For threads without a session, violations are only counted. Relies on: `write_order`, which
//! checks that these indexes are correct.

use std::collections::BTreeMap;

use serde_json::json;

use crate::checker::anomalies::{Findings, extra_number, shows};
use crate::checker::verdict::Verdict;
use crate::checker::write_order::{Order, Read};
use crate::checker::{Budget, Checker};
use crate::history::{History, Kind, Operation};

/// The checker of `sessions` histories.
#[derive(Debug)]
pub(super) struct SessionChecker;

const GUARANTEES: [&str; 4] =
    ["read-your-writes", "monotonic-reads", "monotonic-writes", "writes-follow-reads"];

/// The highest index that one thread has seen of a group or a key, with the operation.
#[derive(Clone, Copy, Debug)]
struct Mark<'a> {
    index: u64,
    by: Operation<'a>,
}

#[derive(Debug, Default)]
struct Seen<'a> {
    /// The highest index of a group that a read reflected.
    reflected: BTreeMap<u64, Mark<'a>>,
    /// The highest index of a write in a group that a read returned.
    shown: BTreeMap<u64, Mark<'a>>,
    /// The thread's own writes in a group.
    wrote: BTreeMap<u64, Mark<'a>>,
    /// The newest write of a key that a read returned, and the thread's own newest write of a key.
    key_shown: BTreeMap<i64, Mark<'a>>,
    key_wrote: BTreeMap<i64, Mark<'a>>,
}

fn raise<'a, K: Ord>(marks: &mut BTreeMap<K, Mark<'a>>, key: K, index: u64, by: Operation<'a>) {
    let mark = marks.entry(key).or_insert(Mark { index, by });
    if index > mark.index {
        *mark = Mark { index, by };
    }
}

impl Checker for SessionChecker {
    fn name(&self) -> &'static str {
        "sessions"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let mut findings = Findings::default();
        let order = Order::of(history);
        order.judge(&mut findings);
        let mut without = Findings::default();
        let mut seen: BTreeMap<u64, Seen<'_>> = BTreeMap::new();
        let reads: BTreeMap<u64, Read<'_>> =
            order.reads.iter().map(|read| (read.operation.invoke.index, *read)).collect();
        let mut judged = 0_u64;
        for operation in history.operations() {
            let Some(complete) = operation.complete.filter(|event| event.kind == Kind::Ok) else {
                continue;
            };
            let Some(thread) = extra_number(complete, "thread") else { continue };
            let session = complete.extra.contains_key("session");
            judged += u64::from(session);
            let into = if session { &mut findings } else { &mut without };
            let seen = seen.entry(thread).or_default();
            match reads.get(&operation.invoke.index) {
                Some(read) => seen.read(read, into),
                None => seen.write(operation, into),
            }
        }
        let count = |findings: &Findings| {
            let of = |name: &str| (name.to_owned(), json!(findings.count(name)));
            serde_json::Value::Object(GUARANTEES.iter().map(|name| of(name)).collect())
        };
        let figures = json!({
            "with_session": count(&findings),
            "without_session": count(&without),
        });
        let fine = "no session saw less than it had seen or written";
        findings.verdict(self.name(), judged, fine, figures)
    }
}

impl<'a> Seen<'a> {
    fn read(&mut self, read: &Read<'a>, findings: &mut Findings) {
        let Some(position) = read.operation.complete.and_then(|event| event.log_position) else {
            return;
        };
        let mut check = |kind: &str, mark: Option<&Mark<'a>>, index: u64, what: &str| {
            if let Some(mark) = mark.filter(|mark| mark.index > index) {
                let words = format!(
                    "key {}: {what} {index} of group {}, after the session had seen {}",
                    read.key, position.group, mark.index
                );
                findings.add(kind, words, shows([&mark.by, &read.operation]));
            }
        };
        let group = position.group;
        check("read-your-writes", self.wrote.get(&group), position.index, "a read reflects");
        check("read-your-writes", self.key_wrote.get(&read.key), read.written, "a read shows");
        check("monotonic-reads", self.reflected.get(&group), position.index, "a read reflects");
        check("monotonic-reads", self.key_shown.get(&read.key), read.written, "a read shows");
        raise(&mut self.reflected, group, position.index, read.operation);
        raise(&mut self.shown, group, read.written, read.operation);
        raise(&mut self.key_shown, read.key, read.written, read.operation);
    }

    fn write(&mut self, operation: Operation<'a>, findings: &mut Findings) {
        let Some(position) = operation.complete.and_then(|event| event.log_position) else {
            return;
        };
        let key = operation.invoke.value.as_keyed().and_then(|(key, _)| key.as_int());
        let mut check = |kind: &str, mark: Option<&Mark<'a>>| {
            if let Some(mark) = mark.filter(|mark| mark.index >= position.index) {
                let words = format!(
                    "a write stands at index {} of group {}, after the session had come to {}",
                    position.index, position.group, mark.index
                );
                findings.add(kind, words, shows([&mark.by, &operation]));
            }
        };
        check("monotonic-writes", self.wrote.get(&position.group));
        check("writes-follow-reads", self.shown.get(&position.group));
        raise(&mut self.wrote, position.group, position.index, operation);
        if let Some(key) = key {
            raise(&mut self.key_wrote, key, position.index, operation);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::Value;
    use crate::history::test_builder::{BuiltOperation, HistoryBuilder};

    fn wrote(builder: &mut HistoryBuilder, at: u64, thread: u64, value: i64, index: u64) {
        let asked = Value::keyed(1, value);
        let thread_value = i64::try_from(thread).unwrap();
        let done = BuiltOperation::ok(asked.clone()).at(1, index).with("thread", thread_value);
        builder.op((at, at + 5), thread, "write", asked, done.with("session", thread_value));
    }

    fn read(at: u64, thread: u64, value: Option<i64>, written: u64, index: u64) -> PlannedRead {
        let done = BuiltOperation::ok(Value::keyed(1, value))
            .at(1, index)
            .with("thread", i64::try_from(thread).unwrap());
        let done =
            if value.is_some() { done.with("etag", format!("\"1-{written}\"")) } else { done };
        PlannedRead { at, thread, done }
    }

    fn reads(builder: &mut HistoryBuilder, read: PlannedRead, session: bool) {
        let PlannedRead { at, thread, done } = read;
        let thread_value = i64::try_from(thread).unwrap();
        let done = if session { done.with("session", thread_value) } else { done };
        builder.op((at, at + 5), thread, "read", Value::keyed(1, Value::Nil), done);
    }

    struct PlannedRead {
        at: u64,
        thread: u64,
        done: BuiltOperation,
    }

    fn kinds(builder: &HistoryBuilder) -> Vec<String> {
        let verdict = SessionChecker.check(&builder.history(), Budget::default());
        verdict.anomalies.into_iter().map(|anomaly| anomaly.kind).collect()
    }

    fn written() -> HistoryBuilder {
        let mut builder = HistoryBuilder::default();
        wrote(&mut builder, 0, 0, 1, 3);
        wrote(&mut builder, 10, 0, 2, 4);
        builder
    }

    #[test]
    fn a_session_that_sees_what_it_has_seen_is_fine() {
        let mut builder = written();
        reads(&mut builder, read(20, 0, Some(2), 4, 5), true);
        reads(&mut builder, read(20, 1, Some(1), 3, 3), true);
        let verdict = SessionChecker.check(&builder.history(), Budget::default());
        assert_eq!(verdict.validity, Validity::Valid, "{verdict:?}");
    }

    #[test]
    fn not_seeing_ones_own_write_is_found() {
        let mut builder = written();
        reads(&mut builder, read(20, 0, Some(1), 3, 3), true);
        assert!(kinds(&builder).contains(&"read-your-writes".to_owned()));
    }

    #[test]
    fn seeing_less_than_before_is_found() {
        let mut builder = written();
        reads(&mut builder, read(20, 1, Some(2), 4, 4), true);
        reads(&mut builder, read(30, 1, Some(1), 3, 3), true);
        assert!(kinds(&builder).iter().all(|kind| kind == "monotonic-reads"));
        assert!(!kinds(&builder).is_empty());
    }

    #[test]
    fn without_a_session_it_is_only_counted() {
        let mut builder = written();
        reads(&mut builder, read(20, 1, Some(2), 4, 4), false);
        reads(&mut builder, read(30, 1, Some(1), 3, 3), false);
        let verdict = SessionChecker.check(&builder.history(), Budget::default());
        assert_eq!(verdict.validity, Validity::Valid);
        assert_eq!(verdict.figures["without_session"]["monotonic-reads"], 2);
    }

    #[test]
    fn a_write_before_an_earlier_one_is_found() {
        let mut builder = written();
        wrote(&mut builder, 20, 0, 3, 2);
        assert!(kinds(&builder).contains(&"monotonic-writes".to_owned()));
    }

    #[test]
    fn a_write_before_what_was_read_is_found() {
        let mut builder = written();
        reads(&mut builder, read(20, 1, Some(2), 4, 4), true);
        wrote(&mut builder, 30, 1, 3, 2);
        assert!(kinds(&builder).contains(&"writes-follow-reads".to_owned()));
    }
}
