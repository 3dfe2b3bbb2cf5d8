//! Checks the listed versions of keys against their acknowledged writes.
//!
//! A namespace records its recent changes, and lists the versions of a key from that *history*. A *gap* is a time in
//! which it may have lost changes, because the recording was off or a disk was full.
//!
//! Promises: a list has each write once and in order. It lacks only its oldest writes, and only those from before a
//! gap in the history of its namespace. Relies on: no write of the key is under way during the list.

use serde_json::json;

use super::gaps::Gaps;
use super::ok_results;
use super::span::Span;
use super::writes;
use crate::checker::anomalies::{Findings, at, ended, shows, text};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::{History, Value};

/// The checker of the lists of versions.
#[derive(Debug)]
pub(in crate::workload::restore) struct KeyHistories;

impl Checker for KeyHistories {
    fn name(&self) -> &'static str {
        "versions"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let operations = history.operations();
        let writes = writes::by_key(&operations);
        let gaps = Gaps::of(history, &operations);
        let mut findings = Findings::default();
        let mut lists = 0;
        for (list, result) in ok_results(&operations, "versions") {
            let name = text(result, 0).unwrap_or_default();
            let Some(key) = writes.get(name) else { continue };
            let until_list = Span { from: 0, until: list.invoke.time };
            let written: Vec<Value> = key.within(until_list).map(|one| one.value.clone()).collect();
            let complete_from = gaps.complete_from(name, ended(list));
            let required = key.within(until_list).filter(|one| one.span.from >= complete_from);
            let listed = at(result, 1).as_list().unwrap_or_default();
            lists += 1;
            let kind = if !written.ends_with(listed) {
                "wrong-versions"
            } else if listed.len() < required.count() {
                "missing-versions"
            } else {
                continue;
            };
            let written = Value::List(written);
            let words = format!("{name} lists {}, but its writes were {written}", at(result, 1));
            findings.add(kind, words, shows([list]).chain(key.events_within(until_list)));
        }
        let fine = format!("{lists} lists of versions had the acknowledged writes");
        findings.verdict(self.name(), lists, fine, json!({}))
    }
}
