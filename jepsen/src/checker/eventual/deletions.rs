//! Checks that deleted items stay deleted, and that all others still exist.
//!
//! Promises: it needs no clock, and holds for disconnections of any length:
//!
//! - what an acknowledged deletion certainly removed (its node had accepted it before, or returned
//!   it just before) is not returned by that node afterwards, and by no node at the end;
//! - an item that was created and that no client tried to delete exists at the end, and so does one
//!   that was created, at any node, after every deletion of it had been answered;
//! - every returned item was created.
//!
//! Elements of sets have no numbers, so that it is not known which creation is returned: for these,
//! a deletion counts only if all creations were certainly removed.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::lost_disks::LostDisks;
use crate::checker::anomalies::{Findings, at, ended, extra, number, shows, text};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::faults::windows;
use crate::history::{Event, History, Kind, Operation, Value};

/// Events of the nemesis during which no node need miss more writes than the logs keep.
const WITHOUT_ABSENCE: &[&str] = &[
    "heal",
    "silence",
    "link-delay",
    "slow",
    "gray",
    "packet",
    "clock",
    "leave",
    "move",
    "upgrade",
];

/// The checker of deletions.
#[derive(Clone, Copy, Debug)]
pub struct Deletions;

impl Deletions {
    /// The entry in `extra` of an operation whose node has reported a state sync.
    pub const HAS_SYNCED: &str = "has-synced";

    /// Returns whether a node was absent, and no operation has seen a state sync. Without one, nothing
    /// can reappear in the way that this checker tests.
    pub fn lacks_state_sync(history: &History) -> bool {
        let was_absent = windows(history)
            .iter()
            .any(|window| window.has_effect() && !WITHOUT_ABSENCE.contains(&window.name.as_str()));
        was_absent && !history.events.iter().any(|event| event.extra.contains_key(Self::HAS_SYNCED))
    }
}

/// The operations on an item.
#[derive(Default)]
struct Item<'a> {
    creates: Vec<(Operation<'a>, Kind)>,
    deletes: Vec<(Operation<'a>, Kind)>,
    reads: Vec<(Operation<'a>, &'a Event)>,
}

impl Checker for Deletions {
    fn name(&self) -> &'static str {
        "deletions"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let lost_disks = LostDisks::of(history);
        let mut findings = Findings::default();
        let (items, ends, syncs) = gather(history, &lost_disks);
        let mut judged = 0;
        for end in &ends {
            judged += 1;
            finally(&items, end, &mut findings);
        }
        let mut deleted = 0;
        for ((data_type, name), item) in &items {
            deleted += item.deletes.iter().filter(|(_, kind)| *kind == Kind::Ok).count();
            for (operation, read) in &item.reads {
                let shown = numbers(at(&read.value, 2));
                for taken in item.taken_at(read.node, operation.invoke.time, &shown) {
                    let words = format!(
                        "{data_type} {name} was deleted at node {}, which returns it again later",
                        read.node.unwrap_or_default()
                    );
                    findings.add("deleted-and-shown", words, shows([taken, operation]));
                }
            }
        }
        let [whole, cut] = [2, 3]
            .map(|index| syncs.iter().filter_map(|event| number(&event.value, index)).sum::<u64>());
        let fine = format!(
            "{deleted} deletions of {} items hold at all nodes; {whole} state syncs ended and {cut} were \
             cut since the nodes' last starts",
            items.len()
        );
        let figures = json!({
            "items": items.len(), "deletions": deleted, "state_syncs": whole, "state_syncs_cut": cut,
        });
        let untried = Self::lacks_state_sync(history) && !syncs.is_empty() && whole + cut == 0;
        if untried && findings.is_empty() {
            let words = "faults were in force, but there was no state sync, which could make items reappear";
            return Verdict::unknown(self.name(), words).with_figures(figures);
        }
        findings.verdict(self.name(), judged, fine, figures)
    }
}

type Items<'a> = BTreeMap<(&'a str, i64), Item<'a>>;

fn gather<'a>(
    history: &'a History,
    lost_disks: &LostDisks,
) -> (Items<'a>, Vec<&'a Event>, Vec<&'a Event>) {
    let mut items: Items<'a> = BTreeMap::new();
    let (mut ends, mut syncs) = (Vec::new(), Vec::new());
    for operation in history.operations() {
        let done = operation.complete.filter(|event| event.kind == Kind::Ok);
        match (operation.invoke.f.as_str(), done) {
            ("items", Some(event)) => ends.push(event),
            ("syncs", Some(event)) => syncs.push(event),
            _ => {}
        }
        let value = &operation.invoke.value;
        let (Some(data_type), Some(name)) = (text(value, 0), at(value, 1).as_int()) else {
            continue;
        };
        let item = items.entry((data_type, name)).or_default();
        let kind = lost_disks.kind(&operation);
        match (operation.invoke.f.as_str(), done) {
            (_, None) if kind == Kind::Fail => {}
            ("create", _) => item.creates.push((operation, kind)),
            ("delete", _) => item.deletes.push((operation, kind)),
            ("read", Some(event)) => item.reads.push((operation, event)),
            _ => {}
        }
    }
    (items, ends, syncs)
}

fn numbers(value: &Value) -> BTreeSet<i64> {
    value.as_list().unwrap_or_default().iter().filter_map(Value::as_int).collect()
}

fn node(operation: &Operation<'_>) -> Option<u32> {
    operation.complete.and_then(|event| event.node)
}

impl<'a> Item<'a> {
    /// Returns whether a deletion certainly removed a creation.
    fn takes(
        &self,
        (delete, kind): &(Operation<'a>, Kind),
        create: &(Operation<'a>, Kind),
    ) -> bool {
        let began = delete.invoke.time;
        let own =
            create.1 == Kind::Ok && node(&create.0) == node(delete) && ended(&create.0) < began;
        let shown = delete.complete.map(|event| numbers(extra(event, "shown"))).unwrap_or_default();
        let number = at(&create.0.invoke.value, 2).as_int();
        let named = number.is_some_and(|number| shown.contains(&number));
        let until = ended(delete);
        let earlier = || self.creates.iter().filter(|(other, _)| other.invoke.time < until).count();
        let only = shown.contains(&-1) && create.0.invoke.time < until && earlier() == 1;
        *kind == Kind::Ok && (own || named || only)
    }

    /// Returns the deletions after which these numbers must not be returned; at a node only its own
    /// ones, and only those that were answered by then.
    fn taken_at(
        &self,
        at_node: Option<u32>,
        began: u64,
        shown: &BTreeSet<i64>,
    ) -> Vec<&Operation<'a>> {
        let counts = |delete: &&(Operation<'a>, Kind)| {
            at_node.is_none() || (node(&delete.0) == at_node && ended(&delete.0) < began)
        };
        let taking = |create: &(Operation<'a>, Kind)| {
            self.deletes.iter().filter(counts).find(|delete| self.takes(delete, create))
        };
        let mut taken = Vec::new();
        for create in &self.creates {
            let number = at(&create.0.invoke.value, 2).as_int();
            if number.is_some_and(|number| shown.contains(&number)) {
                taken.extend(taking(create).map(|(delete, _)| delete));
            }
        }
        // A creation that begins only now may be the one that is returned.
        let is_all =
            !self.creates.is_empty() && self.creates.iter().all(|create| taking(create).is_some());
        if shown.contains(&-1) && is_all {
            taken.extend(self.deletes.last().map(|(delete, _)| delete));
        }
        taken
    }

    /// Returns a creation that must exist at the end, because no deletion can have removed it.
    fn untouched(&self) -> Option<&Operation<'a>> {
        let before = |create: &Operation<'a>| {
            self.deletes.iter().all(|(delete, _)| ended(delete) < create.invoke.time)
        };
        self.creates
            .iter()
            .find(|(create, kind)| *kind == Kind::Ok && before(create))
            .map(|(create, _)| create)
    }
}

/// Checks the items of a node at the end.
fn finally(items: &Items<'_>, end: &Event, findings: &mut Findings) {
    let at_node = number(&end.value, 0).unwrap_or_default();
    let data_type = text(&end.value, 1).unwrap_or_default();
    let mut shown: BTreeMap<i64, BTreeSet<i64>> = BTreeMap::new();
    for pair in at(&end.value, 2).as_list().unwrap_or_default() {
        shown.insert(at(pair, 0).as_int().unwrap_or_default(), numbers(at(pair, 1)));
    }
    for ((of_type, name), item) in items.iter().filter(|((of_type, _), _)| *of_type == data_type) {
        let none = BTreeSet::new();
        let numbers = shown.remove(name).unwrap_or(none);
        for delete in item.taken_at(None, 0, &numbers) {
            let words =
                format!("{of_type} {name} was deleted, but node {at_node} has it at the end");
            findings.add("resurrected", words, shows([delete]).chain([end.index]));
        }
        if let (Some(create), true) = (item.untouched(), numbers.is_empty()) {
            let words = format!(
                "{of_type} {name} was created and no deletion can have taken it, and node {at_node} \
                 has it not in the end"
            );
            findings.add("lost-item", words, shows([create]).chain([end.index]));
        }
        for number in numbers.iter().filter(|number| **number != -1) {
            let is_created = |(create, _): &(Operation<'_>, Kind)| {
                at(&create.invoke.value, 2).as_int() == Some(*number)
            };
            if !item.creates.iter().any(is_created) {
                let words = format!(
                    "node {at_node} has {of_type} {name} as {number}, which was never written"
                );
                findings.add("unwritten-value", words, [end.index]);
            }
        }
    }
    for name in shown.keys() {
        let words = format!("node {at_node} has {data_type} {name}, which was never created");
        findings.add("unwritten-value", words, [end.index]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::Process;
    use crate::history::test_script::Script;

    fn op(script: &mut Script, f: &str, data_type: &str, number: i64, at_node: u32) {
        let value = Value::list([data_type.into(), 5.into(), number.into()]);
        script.operation(f, value.clone(), Kind::Ok, value).node = Some(at_node);
    }

    fn delete(script: &mut Script, data_type: &str, shown: &[i64], kind: Kind, at_node: u32) {
        let value = Value::list([data_type.into(), 5.into(), Value::Nil]);
        let event = script.operation("delete", value.clone(), kind, value);
        event.node = Some(at_node);
        event.with("shown", shown.to_vec());
    }

    fn kinds(script: &Script, data_type: &str, shown: Option<&[i64]>) -> Vec<String> {
        let mut script = Script::clone(script);
        let items = shown.map(|numbers| Value::keyed(5, numbers.to_vec()));
        let end = Value::list([1.into(), data_type.into(), Value::list(items)]);
        script.operation("items", 1, Kind::Ok, end);
        let verdict = Deletions.check(&script.history(), Budget::default());
        assert_ne!(verdict.validity, Validity::Unknown);
        verdict.anomalies.into_iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn absence_of_a_node_needs_a_state_sync() {
        for (fault, is_needed) in [("start-pause", true), ("start-clock", false)] {
            let mut script = Script::default();
            script.event(0, Kind::Info, fault, Value::Nil).process = Process::Nemesis;
            op(&mut script, "create", "lww", 7, 1);
            assert_eq!(Deletions::lacks_state_sync(&script.history()), is_needed, "{fault}");
            script.last_two()[1].with(Deletions::HAS_SYNCED, Value::Bool(true));
            assert!(!Deletions::lacks_state_sync(&script.history()), "{fault}");
        }
    }

    #[test]
    fn only_deleted_items_are_absent() {
        let none: [&str; 0] = [];
        let mut script = Script::default();
        op(&mut script, "create", "lww", 7, 1);
        assert_eq!(kinds(&script, "lww", Some(&[7])), none);
        assert_eq!(kinds(&script, "lww", None), ["lost-item"]);
        assert_eq!(kinds(&script, "lww", Some(&[8])), ["unwritten-value"]);
        delete(&mut script, "lww", &[7], Kind::Ok, 2);
        assert_eq!(kinds(&script, "lww", None), none);
        assert_eq!(kinds(&script, "lww", Some(&[7])), ["resurrected"]);
        // Created again by a client that may not have seen the deletion.
        op(&mut script, "create", "lww", 9, 3);
        assert_eq!(kinds(&script, "lww", Some(&[9])), none);
        assert_eq!(kinds(&script, "lww", Some(&[7, 9])), ["resurrected"]);
        assert_eq!(kinds(&script, "lww", None), ["lost-item"]);
    }

    #[test]
    fn concurrent_or_unknown_deletion_proves_nothing() {
        for (shown, kind) in [(&[][..], Kind::Ok), (&[7][..], Kind::Info)] {
            let mut script = Script::default();
            op(&mut script, "create", "mv", 7, 1);
            delete(&mut script, "mv", shown, kind, 2);
            for end in [None, Some(&[7][..])] {
                assert_eq!(kinds(&script, "mv", end), [""; 0]);
            }
        }
    }

    #[test]
    fn element_is_gone_after_all_its_removals() {
        let mut script = Script::default();
        op(&mut script, "create", "set", 7, 1);
        delete(&mut script, "set", &[-1], Kind::Ok, 2);
        assert_eq!(kinds(&script, "set", Some(&[-1])), ["resurrected"]);
        op(&mut script, "create", "set", 8, 3);
        assert_eq!(kinds(&script, "set", Some(&[-1])), [""; 0]);
        assert_eq!(kinds(&script, "set", None), ["lost-item"]);
        delete(&mut script, "set", &[-1], Kind::Ok, 3);
        assert_eq!(kinds(&script, "set", Some(&[-1])), ["resurrected"]);
    }

    #[test]
    fn node_must_not_return_what_it_deleted() {
        let mut script = Script::default();
        op(&mut script, "create", "map", 7, 1);
        delete(&mut script, "map", &[7], Kind::Ok, 2);
        for (at_node, found) in [(1, &[][..]), (2, &["deleted-and-shown"])] {
            let mut script = Script::clone(&script);
            let task = Value::list(["map".into(), 5.into(), Value::Nil]);
            let shown = Value::list(["map".into(), 5.into(), vec![7_i64].into()]);
            script.operation("read", task, Kind::Ok, shown).node = Some(at_node);
            assert_eq!(kinds(&script, "map", None), found);
        }
    }
}
