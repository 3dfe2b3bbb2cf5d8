//! Collects the anomalies of a checker, and reads values of the history.
//!
//! Why it exists: several checkers verify more than one guarantee of the same history; the verdict
//! then contains a few anomalies of each kind and the number of all. Promises: an anomaly that the
//! verdict does not contain is still counted.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use crate::checker::verdict::{Anomaly, Verdict};
use crate::history::{Event, Operation, Value};

/// The maximum number of anomalies of one kind in a verdict.
const SHOWN: u64 = 4;

static NIL: Value = Value::Nil;

/// The anomalies found so far, by kind.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    shown: Vec<Anomaly>,
    counts: BTreeMap<String, u64>,
}

impl Findings {
    /// Adds an anomaly.
    pub(crate) fn add(
        &mut self,
        kind: &str,
        words: impl Into<String>,
        events: impl IntoIterator<Item = u64>,
    ) {
        let count = self.counts.entry(kind.to_owned()).or_default();
        *count += 1;
        if *count <= SHOWN {
            let mut events: Vec<u64> = events.into_iter().collect();
            events.sort_unstable();
            events.dedup();
            self.shown.push(Anomaly { kind: kind.to_owned(), words: words.into(), events });
        }
    }

    /// Returns the number of anomalies of a kind.
    pub(crate) fn count(&self, kind: &str) -> u64 {
        self.counts.get(kind).copied().unwrap_or(0)
    }

    /// Returns whether there are no anomalies.
    pub(crate) fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Returns the verdict: invalid if there are anomalies, otherwise `fine`; unknown if nothing
    /// was checked.
    pub(crate) fn verdict(
        mut self,
        checker: &str,
        judged: u64,
        fine: impl Into<String>,
        mut figures: Json,
    ) -> Verdict {
        if let Some(figures) = figures.as_object_mut() {
            figures.insert("judged".into(), judged.into());
            figures.insert("anomalies".into(), json!(self.counts));
        }
        self.shown.sort_by_key(|anomaly| anomaly.events.len());
        let verdict = if !self.shown.is_empty() {
            let kinds: Vec<String> =
                self.counts.iter().map(|(kind, count)| format!("{count} × {kind}")).collect();
            Verdict::invalid(checker, kinds.join(", "), self.shown)
        } else if judged == 0 {
            Verdict::unknown(checker, "there was nothing to check")
        } else {
            Verdict::valid(checker, fine)
        };
        verdict.with_figures(figures)
    }
}

/// Returns an item of a list, or nil.
pub(crate) fn at(value: &Value, index: usize) -> &Value {
    value.as_list().and_then(|items| items.get(index)).unwrap_or(&NIL)
}

/// Returns an item of a list as a number that is not negative.
pub(crate) fn number(value: &Value, index: usize) -> Option<u64> {
    u64::try_from(at(value, index).as_int()?).ok()
}

/// Returns an item of a list as text.
pub(crate) fn text(value: &Value, index: usize) -> Option<&str> {
    at(value, index).as_text()
}

/// Converts a number for the history, whose numbers are signed.
pub(crate) fn int(number: u64) -> Value {
    Value::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

/// Returns an extra value of an event by name.
pub(crate) fn extra<'a>(event: &'a Event, name: &str) -> &'a Value {
    event.extra.get(name).unwrap_or(&NIL)
}

/// Returns an extra value of an event as a number.
pub(crate) fn extra_number(event: &Event, name: &str) -> Option<u64> {
    u64::try_from(extra(event, name).as_int()?).ok()
}

/// Returns when an operation ended; an open one may end at any time.
pub(crate) fn ended(operation: &Operation<'_>) -> u64 {
    operation.complete.map_or(u64::MAX, |event| event.time)
}

/// Returns the events of operations, to show with an anomaly.
pub(crate) fn shows<'a>(
    operations: impl IntoIterator<Item = &'a Operation<'a>>,
) -> impl Iterator<Item = u64> {
    operations.into_iter().flat_map(|operation| {
        std::iter::once(operation.invoke.index).chain(operation.complete.map(|event| event.index))
    })
}

/// Returns group and index of an ETag, which is `"<group>-<index>"`.
pub(crate) fn etag_position(etag: &str) -> Option<(u64, u64)> {
    let (group, index) = etag.trim_matches('"').split_once('-')?;
    Some((group.parse().ok()?, index.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;

    #[test]
    fn anomalies_that_are_not_shown_are_counted() {
        let mut findings = Findings::default();
        for event in 0..9 {
            findings.add("gap", "something is missing", [event, event]);
        }
        let verdict = findings.verdict("x", 9, "fine", json!({}));
        assert_eq!(verdict.validity, Validity::Invalid);
        assert_eq!(verdict.anomalies.len(), 4);
        assert_eq!(verdict.figures["anomalies"]["gap"], 9);
    }

    #[test]
    fn no_checked_operation_is_not_valid() {
        let verdict = Findings::default().verdict("x", 0, "fine", json!({}));
        assert_eq!(verdict.validity, Validity::Unknown);
    }

    #[test]
    fn etag_contains_the_log_position() {
        assert_eq!(etag_position("\"21-3\""), Some((21, 3)));
        assert_eq!(etag_position("x"), None);
    }
}
