//! Checks the staleness of reads against the age that they report.
//!
//! Promises: a read that reports an age, or had a bound, must return a value that was current at
//! some moment within that time before its invocation: a later write that was answered before that
//! moment proves it too old. Ages are in whole milliseconds, so one is added. Relies on:
//! `write_order` for what holds for every read.

use serde_json::json;

use crate::checker::anomalies::{Findings, ended, extra_number, shows};
use crate::checker::verdict::Verdict;
use crate::checker::write_order::{Order, Read};
use crate::checker::{Budget, Checker};
use crate::history::History;

const NANOS_PER_MS: u64 = 1_000_000;

/// The checker of `stale` histories.
#[derive(Debug)]
pub(super) struct StaleChecker;

impl Checker for StaleChecker {
    fn name(&self) -> &'static str {
        "staleness"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let order = Order::of(history);
        let mut findings = Findings::default();
        order.judge(&mut findings);
        let (mut unknown, mut oldest, mut bounded, mut behind) = (0_u64, 0_u64, 0_u64, 0_u64);
        for read in &order.reads {
            let age = Order::age(read);
            let bound = read.operation.complete.and_then(|event| extra_number(event, "bound"));
            unknown += u64::from(age.is_none());
            bounded += u64::from(bound.is_some());
            oldest = oldest.max(age.unwrap_or(0));
            if let Some(bound) = bound
                && age.is_none_or(|age| age > bound)
            {
                let words = format!("a read with a bound of {bound} ms says {age:?} ms");
                findings.add("bound-broken", words, shows([&read.operation]));
            }
            behind += u64::from(is_behind(&order, read));
            if let Some(age) = age.into_iter().chain(bound).min() {
                judge(&order, read, age, &mut findings);
            }
        }
        let figures = json!({
            "reads": order.reads.len(),
            "bounded": bounded,
            "age_unknown": unknown,
            "oldest_age_ms": oldest,
            "behind": behind,
        });
        let judged = u64::try_from(order.reads.len()).unwrap_or(u64::MAX);
        let fine = "no read was older than its response reported or its bound allowed";
        findings.verdict(self.name(), judged, fine, figures)
    }
}

/// Returns whether a read missed a write that was answered before it began, which is allowed and
/// only counted.
fn is_behind(order: &Order<'_>, read: &Read<'_>) -> bool {
    order.writes(read.key).iter().any(|write| {
        write.index.is_some_and(|index| index > read.written)
            && ended(&write.operation) < read.operation.invoke.time
    })
}

fn judge(order: &Order<'_>, read: &Read<'_>, age: u64, findings: &mut Findings) {
    let Some(horizon) = read.operation.invoke.time.checked_sub((age + 1) * NANOS_PER_MS) else {
        return;
    };
    let newer = order.writes(read.key).iter().find(|write| {
        write.index.is_some_and(|index| index > read.written) && ended(&write.operation) < horizon
    });
    if let Some(newer) = newer {
        let since = (read.operation.invoke.time - ended(&newer.operation)) / NANOS_PER_MS;
        let words = format!(
            "a read of key {} may be {age} ms old, and does not show value {} that was acknowledged \
             {since} ms before it began",
            read.key, newer.value
        );
        findings.add("too-old", words, shows([&newer.operation, &read.operation]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::Value;
    use crate::history::test_builder::{BuiltOperation, HistoryBuilder};

    fn written() -> HistoryBuilder {
        let mut builder = HistoryBuilder::default();
        for (at, value, index) in [(0, 1, 3), (1000, 2, 4)] {
            let asked = Value::keyed(1, value);
            builder.op(
                (at, at + 5),
                0,
                "write",
                asked.clone(),
                BuiltOperation::ok(asked).at(1, index),
            );
        }
        builder
    }

    fn read(
        builder: &mut HistoryBuilder,
        at: u64,
        value: i64,
        written: u64,
        index: u64,
        age: Option<i64>,
    ) {
        let done = BuiltOperation::ok(Value::keyed(1, value)).at(1, index);
        let done = done.with("etag", format!("\"1-{written}\""));
        let done = if let Some(age) = age { done.with("age-ms", age) } else { done };
        builder.op((at, at + 2), 1, "read", Value::keyed(1, Value::Nil), done);
    }

    fn verdict(builder: &HistoryBuilder) -> Verdict {
        StaleChecker.check(&builder.history(), Budget::default())
    }

    fn kinds(builder: &HistoryBuilder) -> Vec<String> {
        verdict(builder).anomalies.into_iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn stale_reads_with_correct_age_are_valid() {
        let mut builder = written();
        read(&mut builder, 1100, 1, 3, 3, Some(150));
        read(&mut builder, 1200, 1, 3, 3, None);
        read(&mut builder, 1300, 2, 4, 7, Some(10));
        assert_eq!(verdict(&builder).validity, Validity::Valid, "{:?}", verdict(&builder));
        assert_eq!(verdict(&builder).figures["behind"], 2);
    }

    #[test]
    fn understated_age_is_found() {
        let mut builder = written();
        read(&mut builder, 1100, 1, 3, 3, Some(50));
        assert_eq!(kinds(&builder), ["too-old"]);
    }

    #[test]
    fn a_bound_that_is_not_kept_is_found() {
        let mut builder = written();
        let done = BuiltOperation::ok(Value::keyed(1, 1)).at(1, 3).with("etag", "\"1-3\"");
        let done = done.with("age-ms", 300).with("bound", 250);
        builder.op((1100, 1102), 1, "read", Value::keyed(1, Value::Nil), done);
        assert_eq!(kinds(&builder), ["bound-broken"]);
    }

    #[test]
    fn read_behind_its_own_index_is_found() {
        let mut builder = written();
        read(&mut builder, 1100, 1, 3, 4, None);
        assert_eq!(kinds(&builder), ["wrong-at-index"]);
    }

    #[test]
    fn a_value_that_nobody_wrote_is_found() {
        let mut builder = written();
        read(&mut builder, 1100, 9, 4, 4, None);
        assert_eq!(kinds(&builder), ["unwritten"]);
    }

    #[test]
    fn a_value_under_another_writes_etag_is_found() {
        let mut builder = written();
        read(&mut builder, 1100, 1, 4, 4, None);
        assert_eq!(kinds(&builder), ["wrong-etag"]);
    }

    #[test]
    fn a_value_from_the_future_is_found() {
        let mut builder = HistoryBuilder::default();
        let asked = Value::keyed(1, 1);
        builder.op((100, 105), 0, "write", asked, BuiltOperation::info());
        read(&mut builder, 50, 1, 3, 3, None);
        assert_eq!(kinds(&builder), ["from-the-future"]);
    }
}
