//! Checks reads and writes in namespaces that are created and deleted repeatedly.
//!
//! Promises: the responses to the creation and the deletion limit the time for which a namespace
//! certainly existed; what happens between a request and its response, and after a request without
//! a response, is no anomaly. No guarantee says that every node knows a new namespace at once: a
//! lagging node may report that it does not exist, and then the request had no effect. This is
//! counted, and is an anomaly only at the end.

use std::collections::BTreeMap;

use serde_json::json;

use crate::checker::anomalies::{Findings, at, ended, shows, text};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::{History, Kind, Operation, Value};

/// The checker of `namespace` histories.
#[derive(Debug)]
pub(super) struct NamespaceChecker;

/// The events of one name.
#[derive(Debug, Default)]
struct NameHistory<'a> {
    /// Creations and deletions that took effect or may have, in order.
    turns: Vec<Operation<'a>>,
    /// Reads and writes, with any outcome.
    uses: Vec<Operation<'a>>,
}

impl Checker for NamespaceChecker {
    fn name(&self) -> &'static str {
        "namespace"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let operations = history.operations();
        let mut records: BTreeMap<&str, NameHistory<'_>> = BTreeMap::new();
        for operation in &operations {
            let asked = &operation.invoke.value;
            let Some(name) = asked.as_text().or_else(|| text(asked, 0)) else { continue };
            let record = records.entry(name).or_default();
            match operation.invoke.f.as_str() {
                "create" | "delete" if operation.kind() != Kind::Fail => {
                    record.turns.push(*operation);
                }
                "read" | "final" | "write" => record.uses.push(*operation),
                _ => {}
            }
        }
        let mut findings = Findings::default();
        let mut not_yet = 0;
        for (name, record) in &records {
            not_yet += record.existence(name, &mut findings);
            record.contents(name, &mut findings);
        }
        let turns: usize = records.values().map(|record| record.turns.len()).sum();
        let uses: usize = records.values().map(|record| record.uses.len()).sum();
        let figures = json!({ "names": records.len(), "turns": turns, "uses": uses, "not_there_yet": not_yet });
        let fine = "every name showed what was written in its present life, and nothing else";
        findings.verdict(self.name(), u64::try_from(turns).unwrap_or(u64::MAX), fine, figures)
    }
}

fn error<'a>(operation: &Operation<'a>) -> Option<&'a str> {
    operation.complete?.error.as_deref()
}

/// Returns whether an operation is completely between two others.
fn between(use_: &Operation<'_>, before: &Operation<'_>, after: Option<&Operation<'_>>) -> bool {
    ended(before) < use_.invoke.time && after.is_none_or(|after| ended(use_) < after.invoke.time)
}

impl<'a> NameHistory<'a> {
    /// Checks that a namespace exists from its creation to its deletion, and not after. Returns how
    /// often a node did not know it yet.
    fn existence(&self, name: &str, findings: &mut Findings) -> u64 {
        let mut not_yet = 0;
        for (index, turn) in self.turns.iter().enumerate() {
            if turn.kind() != Kind::Ok {
                break;
            }
            let next = self.turns.get(index + 1);
            for use_ in self.uses.iter().filter(|use_| between(use_, turn, next)) {
                let no_name = error(use_) == Some("namespace_not_found");
                let missing = turn.invoke.f == "create" && no_name;
                not_yet += u64::from(missing);
                if missing && use_.invoke.f == "final" {
                    let words = format!("namespace {name} was made, and is not there");
                    findings.add("not-there", words, shows([turn, use_]));
                }
                // A missing key still shows that the namespace exists.
                let there = use_.kind() == Kind::Ok;
                if turn.invoke.f == "delete" && there {
                    let words = format!("namespace {name} was deleted, and still answers");
                    findings.add("alive-after-deletion", words, shows([turn, use_]));
                }
            }
        }
        not_yet
    }

    fn contents(&self, name: &str, findings: &mut Findings) {
        let mut writes: BTreeMap<&str, &Operation<'a>> = BTreeMap::new();
        for write in self.uses.iter().filter(|write| write.invoke.f == "write") {
            if let Some(key) = text(&write.invoke.value, 1) {
                writes.insert(key, write);
            }
        }
        for read in
            self.uses.iter().filter(|read| ["read", "final"].contains(&read.invoke.f.as_str()))
        {
            let Some(answer) = read.complete.filter(|event| event.kind == Kind::Ok) else {
                continue;
            };
            let Some(key) = text(&answer.value, 1) else { continue };
            let there = *at(&answer.value, 2) == Value::Bool(true);
            match writes.get(key) {
                Some(write) if there => self.seen(name, key, write, read, findings),
                Some(write) => self.missing(name, key, write, read, findings),
                None if there => {
                    let words = format!("no client wrote key {key} of namespace {name}");
                    findings.add("unwritten", words, shows([read]));
                }
                None => {}
            }
        }
    }

    /// Checks that an existing key was not written before the last deletion, and that its write did
    /// not certainly fail.
    fn seen(
        &self,
        name: &str,
        key: &str,
        write: &Operation<'a>,
        read: &Operation<'a>,
        findings: &mut Findings,
    ) {
        if write.kind() == Kind::Fail || write.invoke.time > ended(read) {
            let words = format!("key {key} of namespace {name} was not written when it was read");
            findings.add("unwritten", words, shows([write, read]));
        }
        // A write without a response may take effect in a later namespace of the same name.
        let ghost = self.turns.iter().find(|turn| {
            turn.invoke.f == "delete"
                && turn.kind() == Kind::Ok
                && write.kind() == Kind::Ok
                && ended(write) < turn.invoke.time
                && ended(turn) < read.invoke.time
        });
        if let Some(deletion) = ghost {
            let words = format!(
                "key {key} was written in namespace {name} before it was deleted, and is there after"
            );
            findings.add("ghost", words, shows([write, deletion, read]));
        }
    }

    /// Checks that a key that was written after the last creation exists.
    fn missing(
        &self,
        name: &str,
        key: &str,
        write: &Operation<'a>,
        read: &Operation<'a>,
        findings: &mut Findings,
    ) {
        if write.kind() != Kind::Ok || ended(write) >= read.invoke.time {
            return;
        }
        let life = self.turns.iter().rev().find(|turn| ended(turn) < write.invoke.time);
        let Some(life) = life.filter(|turn| turn.invoke.f == "create") else { return };
        // Earlier deletions may take effect later only if they had no response.
        let deleted = self.turns.iter().any(|turn| {
            turn.invoke.f == "delete"
                && turn.invoke.time < ended(read)
                && (turn.kind() != Kind::Ok || turn.invoke.time > life.invoke.time)
        });
        if !deleted {
            let words = format!("key {key} was written in namespace {name}, and is not there");
            findings.add("lost", words, shows([write, read]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::test_builder::{BuiltOperation, HistoryBuilder, list};

    fn turn(builder: &mut HistoryBuilder, at: u64, f: &str, operation: BuiltOperation) {
        builder.op((at, at + 5), 0, f, "n".into(), operation);
    }

    fn key() -> Value {
        list(["n".into(), "k".into()])
    }

    fn write(builder: &mut HistoryBuilder, at: u64, operation: BuiltOperation) {
        builder.op((at, at + 5), 1, "write", key(), operation);
    }

    fn read(builder: &mut HistoryBuilder, at: u64, there: bool) {
        let answer = list(["n".into(), "k".into(), there.into()]);
        builder.op((at, at + 5), 2, "read", key(), BuiltOperation::ok(answer));
    }

    fn fine() -> BuiltOperation {
        BuiltOperation::ok(Value::Nil)
    }

    /// Made at 0, written at 10, deleted at 100, made again at 200.
    fn twice() -> HistoryBuilder {
        let mut builder = HistoryBuilder::default();
        turn(&mut builder, 0, "create", fine());
        write(&mut builder, 10, fine());
        turn(&mut builder, 100, "delete", fine());
        turn(&mut builder, 200, "create", fine());
        builder
    }

    fn kinds(builder: &HistoryBuilder) -> Vec<String> {
        let verdict = NamespaceChecker.check(&builder.history(), Budget::default());
        verdict.anomalies.into_iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn recreated_namespace_is_valid() {
        let mut builder = twice();
        read(&mut builder, 50, true);
        builder.op((150, 155), 2, "read", key(), BuiltOperation::fail("namespace_not_found"));
        read(&mut builder, 210, false);
        let verdict = NamespaceChecker.check(&builder.history(), Budget::default());
        assert_eq!(verdict.validity, Validity::Valid, "{verdict:?}");
    }

    #[test]
    fn key_from_before_the_deletion_is_found() {
        let mut builder = twice();
        read(&mut builder, 210, true);
        assert_eq!(kinds(&builder), ["ghost"]);
    }

    #[test]
    fn an_acknowledged_write_that_is_not_there_is_lost() {
        let mut builder = twice();
        read(&mut builder, 50, false);
        assert_eq!(kinds(&builder), ["lost"]);
    }

    #[test]
    fn deleted_namespace_that_answers_is_found() {
        let mut builder = twice();
        read(&mut builder, 150, false);
        assert_eq!(kinds(&builder), ["alive-after-deletion"]);
    }

    #[test]
    fn missing_created_namespace_is_found() {
        let mut builder = twice();
        builder.op((210, 215), 2, "read", key(), BuiltOperation::fail("namespace_not_found"));
        assert_eq!(kinds(&builder), Vec::<String>::new(), "a node may lag");
        builder.op((220, 225), 2, "final", key(), BuiltOperation::fail("namespace_not_found"));
        assert_eq!(kinds(&builder), ["not-there"]);
    }

    #[test]
    fn a_write_that_certainly_failed_must_not_be_seen() {
        let mut builder = HistoryBuilder::default();
        turn(&mut builder, 0, "create", fine());
        write(&mut builder, 10, BuiltOperation::fail("unavailable"));
        read(&mut builder, 50, true);
        assert_eq!(kinds(&builder), ["unwritten"]);
    }

    #[test]
    fn an_unanswered_deletion_excuses_what_follows() {
        let mut builder = HistoryBuilder::default();
        turn(&mut builder, 0, "create", fine());
        write(&mut builder, 10, fine());
        turn(&mut builder, 20, "delete", BuiltOperation::info());
        read(&mut builder, 50, false);
        assert_eq!(kinds(&builder), Vec::<String>::new());
    }
}
