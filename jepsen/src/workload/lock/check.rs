//! Checks locks by their fencing tokens, and by the time for which each client certainly held the
//! lock.
//!
//! Promises: only certain responses count. A client certainly holds the lock from the response to
//! its acquisition until its ttl after it *sent* the last answered renewal, or until it began to
//! release the lock.

use std::collections::BTreeMap;

use serde_json::json;

use crate::checker::anomalies::{Findings, at, ended, number, shows, text};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::{History, Kind, Operation, Value};

const NANOS_PER_MS: u64 = 1_000_000;

/// The checker of `lock` histories.
#[derive(Debug)]
pub(super) struct LockChecker;

/// One answered acquisition.
#[derive(Debug)]
struct LockHold<'a> {
    token: u64,
    acquired: Operation<'a>,
    /// The time until which the client certainly held the lock.
    until: u64,
}

/// The events of one lock.
#[derive(Debug, Default)]
struct LockHistory<'a> {
    holds: Vec<LockHold<'a>>,
    /// Tokens that certainly existed, with the operation that shows it.
    looks: Vec<(Option<u64>, Operation<'a>)>,
    /// Writes that the register accepted.
    writes: Vec<(u64, Operation<'a>)>,
    reads: Vec<(u64, Operation<'a>)>,
}

impl Checker for LockChecker {
    fn name(&self) -> &'static str {
        "lock"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let operations = history.operations();
        let records = by_lock(&operations);
        let mut findings = Findings::default();
        for (lock, record) in &records {
            record.tokens(*lock, &mut findings);
            record.holders(*lock, &mut findings);
            record.register(*lock, &mut findings);
        }
        let holds: usize = records.values().map(|record| record.holds.len()).sum();
        let figures = json!({
            "locks": records.len(),
            "acquired": holds,
            "register_writes": records.values().map(|record| record.writes.len()).sum::<usize>(),
        });
        let fine =
            "tokens grew, no two held a lock at once, and the register took no smaller token";
        let judged = u64::try_from(holds).unwrap_or(u64::MAX);
        findings.verdict(self.name(), judged, fine, figures)
    }
}

fn by_lock<'a>(operations: &[Operation<'a>]) -> BTreeMap<i64, LockHistory<'a>> {
    let mut records: BTreeMap<i64, LockHistory<'a>> = BTreeMap::new();
    for operation in operations.iter().copied() {
        let Some(lock) = at(&operation.invoke.value, 0).as_int() else { continue };
        let Some(complete) = operation.complete.filter(|event| event.kind == Kind::Ok) else {
            continue;
        };
        let record = records.entry(lock).or_default();
        let token = number(&complete.value, 1);
        match (operation.invoke.f.as_str(), token) {
            ("acquire", Some(token)) => {
                let ttl = number(&complete.value, 3).unwrap_or(0) * NANOS_PER_MS;
                let lease = text(&complete.value, 2).unwrap_or_default();
                let until = held_until(operations, &operation, lock, token, lease, ttl);
                record.holds.push(LockHold { token, acquired: operation, until });
            }
            ("look", token) => record.looks.push((token, operation)),
            ("write", Some(token)) if *at(&complete.value, 2) == Value::Bool(true) => {
                record.writes.push((token, operation));
            }
            ("read", Some(token)) => record.reads.push((token, operation)),
            _ => {}
        }
    }
    records
}

/// Returns the time until which a client certainly held its lock.
fn held_until(
    operations: &[Operation<'_>],
    acquired: &Operation<'_>,
    lock: i64,
    token: u64,
    lease: &str,
    ttl: u64,
) -> u64 {
    let mut until = acquired.invoke.time + ttl;
    let mut given_up = u64::MAX;
    for operation in operations {
        let asked = &operation.invoke.value;
        let kind = operation.kind();
        match operation.invoke.f.as_str() {
            "renew" if kind == Kind::Ok && text(asked, 2) == Some(lease) => {
                until = until.max(operation.invoke.time + ttl);
            }
            "release"
                if kind != Kind::Fail
                    && at(asked, 0).as_int() == Some(lock)
                    && number(asked, 1) == Some(token) =>
            {
                given_up = given_up.min(operation.invoke.time);
            }
            _ => {}
        }
    }
    until.min(given_up)
}

/// Calls `found` for every item that began after one with a larger token had ended. Items are in
/// the order of their completion.
fn shrinking<'b, 'a>(
    items: impl Iterator<Item = (u64, &'b Operation<'a>)>,
    mut found: impl FnMut((u64, &'b Operation<'a>), (u64, &'b Operation<'a>)),
) where
    'a: 'b,
{
    let items: Vec<_> = items.collect();
    let mut by_end = items.clone();
    by_end.sort_by_key(|(_, operation)| ended(operation));
    let mut by_begin = items;
    by_begin.sort_by_key(|(_, operation)| operation.invoke.time);
    let mut ends = by_end.into_iter().peekable();
    let mut largest: Option<(u64, &'b Operation<'a>)> = None;
    for item in by_begin {
        while let Some(before) = ends.next_if(|(_, end)| ended(end) < item.1.invoke.time) {
            if largest.is_none_or(|(token, _)| token < before.0) {
                largest = Some(before);
            }
        }
        if let Some(largest) = largest
            && largest.0 > item.0
        {
            found(largest, item);
        }
    }
}

impl<'a> LockHistory<'a> {
    /// Checks that each token is used once, and that tokens increase, in real time and in log
    /// order.
    fn tokens(&self, lock: i64, findings: &mut Findings) {
        let mut by_token: BTreeMap<u64, &LockHold<'a>> = BTreeMap::new();
        for hold in &self.holds {
            if let Some(other) = by_token.insert(hold.token, hold) {
                let words = format!("token {} of lock {lock} was given out twice", hold.token);
                findings.add("token-twice", words, shows([&other.acquired, &hold.acquired]));
            }
        }
        // A token in a response existed before the response, so that it counts like an acquisition.
        let given = self.holds.iter().map(|hold| (hold.token, &hold.acquired));
        let shown = self.looks.iter().filter_map(|(token, look)| Some(((*token)?, look)));
        shrinking(given.chain(shown), |(larger, before), (smaller, after)| {
            let words =
                format!("lock {lock} was held with token {larger}, and later with {smaller}");
            findings.add("token-went-back", words, shows([before, after]));
        });
        let mut placed: Vec<(u64, &LockHold<'a>)> = self
            .holds
            .iter()
            .filter_map(|hold| Some((hold.acquired.complete?.log_position?.index, hold)))
            .collect();
        placed.sort_by_key(|(index, _)| *index);
        for (before, after) in placed.iter().zip(placed.iter().skip(1)) {
            if before.0 < after.0 && before.1.token > after.1.token {
                let words = format!(
                    "lock {lock} gave token {} at index {} and the smaller {} at {}",
                    before.1.token, before.0, after.1.token, after.0
                );
                let shown = shows([&before.1.acquired, &after.1.acquired]);
                findings.add("token-went-back", words, shown);
            }
        }
    }

    /// Checks that no client gets the lock, or is named as its holder, while another one certainly
    /// holds it.
    fn holders(&self, lock: i64, findings: &mut Findings) {
        let mut holds: Vec<&LockHold<'a>> = self.holds.iter().collect();
        holds.sort_by_key(|hold| hold.token);
        for (before, after) in holds.iter().zip(holds.iter().skip(1)) {
            // Decreasing tokens are found by another check; here the smaller token came first.
            let in_order =
                before.token < after.token && before.acquired.invoke.time < ended(&after.acquired);
            if in_order && ended(&after.acquired) < before.until {
                let words = format!(
                    "lock {lock} was given to token {} while token {} surely held it",
                    after.token, before.token
                );
                findings.add("two-holders", words, shows([&before.acquired, &after.acquired]));
            }
        }
        for (token, look) in &self.looks {
            let wrong = self.holds.iter().find(|hold| {
                ended(&hold.acquired) < look.invoke.time
                    && ended(look) < hold.until
                    && *token != Some(hold.token)
            });
            if let Some(hold) = wrong {
                let words = format!(
                    "lock {lock} shows {token:?} while token {} surely held it",
                    hold.token
                );
                findings.add("lost-hold", words, shows([&hold.acquired, look]));
            }
        }
    }

    /// Checks that the register behind the lock never accepts a smaller token after a larger one.
    fn register(&self, lock: i64, findings: &mut Findings) {
        let writes = || self.writes.iter().map(|(token, write)| (*token, write));
        shrinking(writes(), |(larger, before), (smaller, after)| {
            let words = format!("register {lock} took token {smaller} after {larger}");
            findings.add("fenced-write-accepted", words, shows([before, after]));
        });
        let mut placed: Vec<(u64, u64, &Operation<'a>)> = self
            .writes
            .iter()
            .filter_map(|(token, write)| Some((write.complete?.log_position?.index, *token, write)))
            .collect();
        placed.sort_by_key(|(index, ..)| *index);
        for (before, after) in placed.iter().zip(placed.iter().skip(1)) {
            if before.1 > after.1 {
                let words = format!(
                    "register {lock} took token {} at index {} after {} at {}",
                    after.1, after.0, before.1, before.0
                );
                findings.add("fenced-write-accepted", words, shows([before.2, after.2]));
            }
        }
        let reads = self.reads.iter().map(|(token, read)| (*token, read));
        shrinking(writes().chain(reads), |(larger, before), (smaller, after)| {
            if after.invoke.f == "read" {
                let words = format!("register {lock} showed {smaller} after {larger}");
                findings.add("register-went-back", words, shows([before, after]));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::test_builder::{BuiltOperation, HistoryBuilder, list};

    fn acquire(builder: &mut HistoryBuilder, span: (u64, u64), process: u64, token: i64) {
        let lease = format!("L{token}");
        let answer = list([0.into(), token.into(), lease.into(), 2000.into()]);
        builder.op(
            span,
            process,
            "acquire",
            list([0.into(), 0.into()]),
            BuiltOperation::ok(answer),
        );
    }

    fn on(
        builder: &mut HistoryBuilder,
        span: (u64, u64),
        process: u64,
        f: &str,
        token: Option<i64>,
    ) {
        let value = list([0.into(), token.into()]);
        builder.op(span, process, f, value.clone(), BuiltOperation::ok(value));
    }

    fn write(builder: &mut HistoryBuilder, span: (u64, u64), process: u64, token: i64, index: u64) {
        let answer = list([0.into(), token.into(), true.into()]);
        let asked = list([0.into(), token.into()]);
        builder.op(span, process, "write", asked, BuiltOperation::ok(answer).at(1, index));
    }

    fn verdict(builder: &HistoryBuilder) -> Verdict {
        LockChecker.check(&builder.history(), Budget::default())
    }

    fn kinds(builder: &HistoryBuilder) -> Vec<String> {
        verdict(builder).anomalies.into_iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn holders_one_after_the_other_are_fine() {
        let mut builder = HistoryBuilder::default();
        acquire(&mut builder, (0, 5), 0, 3);
        write(&mut builder, (6, 8), 0, 3, 10);
        on(&mut builder, (7, 9), 1, "look", Some(3));
        on(&mut builder, (100, 105), 0, "release", Some(3));
        acquire(&mut builder, (102, 110), 1, 5);
        write(&mut builder, (111, 112), 1, 5, 12);
        on(&mut builder, (120, 121), 0, "read", Some(5));
        // The lease was never renewed, so the next client gets the lock after the ttl.
        acquire(&mut builder, (2200, 2210), 2, 6);
        assert_eq!(verdict(&builder).validity, Validity::Valid, "{:?}", verdict(&builder));
    }

    #[test]
    fn early_grant_makes_two_holders() {
        let mut builder = HistoryBuilder::default();
        acquire(&mut builder, (0, 5), 0, 3);
        let renewed = list([0.into(), 3.into(), "L3".into()]);
        builder.op((1000, 1005), 0, "renew", renewed, BuiltOperation::ok(Value::Nil));
        acquire(&mut builder, (2500, 2510), 1, 5);
        assert_eq!(kinds(&builder), ["two-holders"]);
    }

    #[test]
    fn a_token_that_is_given_out_twice_is_found() {
        let mut builder = HistoryBuilder::default();
        acquire(&mut builder, (0, 5), 0, 3);
        acquire(&mut builder, (3000, 3005), 1, 3);
        assert_eq!(kinds(&builder), ["token-twice"]);
    }

    #[test]
    fn a_token_that_shrinks_is_found() {
        let mut builder = HistoryBuilder::default();
        acquire(&mut builder, (0, 5), 0, 3);
        acquire(&mut builder, (3000, 3005), 1, 2);
        assert_eq!(kinds(&builder), ["token-went-back"]);
    }

    #[test]
    fn a_holder_that_is_not_shown_has_lost_its_lock() {
        let mut builder = HistoryBuilder::default();
        acquire(&mut builder, (0, 5), 0, 3);
        on(&mut builder, (10, 12), 1, "look", None);
        assert_eq!(kinds(&builder), ["lost-hold"]);
    }

    #[test]
    fn a_register_that_takes_a_smaller_token_is_found() {
        let mut builder = HistoryBuilder::default();
        acquire(&mut builder, (0, 5), 0, 3);
        acquire(&mut builder, (2500, 2505), 1, 4);
        write(&mut builder, (2600, 2610), 1, 4, 10);
        write(&mut builder, (2605, 2620), 0, 3, 11);
        assert_eq!(kinds(&builder), ["fenced-write-accepted"]);
    }

    #[test]
    fn a_register_that_goes_back_is_found() {
        let mut builder = HistoryBuilder::default();
        acquire(&mut builder, (0, 5), 0, 3);
        write(&mut builder, (10, 20), 0, 3, 10);
        on(&mut builder, (30, 31), 1, "read", Some(0));
        assert_eq!(kinds(&builder), ["register-went-back"]);
    }
}
