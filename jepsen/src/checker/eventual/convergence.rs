//! Checks that all nodes are equal at the end.
//!
//! Promises: it checks `converge [node type state]` with the members' digests in `members`, `rows
//! [node type [[key text] …] [key …]]`, and `state` and `items`, which are `[node type contents]`.
//! Each node must report `converged` for all members with one digest; each key, and all contents,
//! must be the same at all nodes; and a node must list the keys that it returns.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use crate::checker::anomalies::{Findings, at, extra, extra_number, number, text};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::{Event, History, Kind, Value};

/// The checker of convergence.
#[derive(Clone, Copy, Debug)]
pub struct Agreement;

/// The rows of a namespace at one node.
struct Rows<'a> {
    node: u64,
    event: &'a Event,
    keys: BTreeMap<&'a str, &'a str>,
}

impl Checker for Agreement {
    fn name(&self) -> &'static str {
        "agreement"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let mut findings = Findings::default();
        let (mut reports, mut slowest, mut compared) = (0, 0, 0);
        let mut spaces: BTreeMap<&str, Vec<Rows<'_>>> = BTreeMap::new();
        let mut contents: BTreeMap<(&str, &str), Vec<&Event>> = BTreeMap::new();
        for event in history.events.iter().filter(|event| event.kind == Kind::Ok) {
            match event.f.as_str() {
                "converge" => {
                    reports += 1;
                    slowest = slowest.max(extra_number(event, "took-ms").unwrap_or(0));
                    converged(event, &mut findings);
                }
                "rows" => {
                    let rows = rows(event, &mut findings);
                    let data_type = text(&event.value, 1).unwrap_or_default();
                    spaces.entry(data_type).or_default().push(rows);
                }
                "state" | "items" => {
                    let key = (event.f.as_str(), text(&event.value, 1).unwrap_or_default());
                    contents.entry(key).or_default().push(event);
                }
                _ => {}
            }
        }
        for ((f, data_type), nodes) in &contents {
            compared += same_contents(f, data_type, nodes, &mut findings);
        }
        for (space, nodes) in &spaces {
            compared += compare(space, nodes, &mut findings);
        }
        let figures = json!({
            "convergences": reports, "slowest_ms": slowest, "compared": compared,
        });
        let fine = format!(
            "{reports} times a node says that all converged, after {slowest} ms at most, and all show the \
             same ({compared} comparisons)"
        );
        // Without rows and contents, another checker compares what the nodes return.
        let judged =
            if spaces.is_empty() && contents.is_empty() { reports } else { reports.min(compared) };
        findings.verdict(self.name(), judged, fine, figures)
    }
}

/// Checks a node's report about all members.
fn converged(event: &Event, findings: &mut Findings) {
    let node = number(&event.value, 0).unwrap_or_default();
    let space = text(&event.value, 1).unwrap_or_default();
    let state = text(&event.value, 2).unwrap_or_default();
    if state != "converged" {
        let response = extra(event, "said").as_text().unwrap_or_default();
        let kind = if state == "diverged" { "diverged" } else { "not-converged" };
        let words = format!(
            "node {node} still reports {state:?} for {space} long after all faults were healed: {response}"
        );
        findings.add(kind, words, [event.index]);
        return;
    }
    let members = extra(event, "members").as_list().unwrap_or_default();
    let digests: BTreeSet<&str> = members.iter().filter_map(|member| text(member, 1)).collect();
    if digests.len() != 1 || digests.contains("none") {
        let words = format!(
            "node {node} reports that {space} has converged, with these digests: {}",
            extra(event, "members")
        );
        findings.add("unequal-digests", words, [event.index]);
    }
}

/// Returns the rows of a node, and checks that it lists the same keys.
fn rows<'a>(event: &'a Event, findings: &mut Findings) -> Rows<'a> {
    let pairs = at(&event.value, 2).as_list().unwrap_or_default();
    let keys: BTreeMap<&str, &str> =
        pairs.iter().filter_map(|pair| Some((text(pair, 0)?, text(pair, 1)?))).collect();
    let node = number(&event.value, 0).unwrap_or_default();
    let listed = at(&event.value, 3).as_list().unwrap_or_default();
    let listed: BTreeSet<&str> = listed.iter().filter_map(Value::as_text).collect();
    let shown: BTreeSet<&str> =
        keys.iter().filter(|(_, text)| !text.starts_with("404")).map(|(key, _)| *key).collect();
    if listed != shown {
        let hidden: Vec<&&str> = shown.difference(&listed).collect();
        let odd: Vec<&&str> = listed.difference(&shown).collect();
        let words = format!(
            "node {node} returns {hidden:?} without listing it, and lists {odd:?} without returning it"
        );
        findings.add("listed-otherwise", words, [event.index]);
    }
    Rows { node, event, keys }
}

/// Compares the contents of all nodes with those of the first; returns the number of comparisons.
fn same_contents(f: &str, data_type: &str, nodes: &[&Event], findings: &mut Findings) -> u64 {
    let Some((first, others)) = nodes.split_first() else { return 0 };
    for other in others.iter().filter(|other| at(&other.value, 2) != at(&first.value, 2)) {
        let words = format!(
            "the {f} of {data_type} at node {} differs from that at node {}",
            at(&first.value, 0),
            at(&other.value, 0)
        );
        findings.add("replicas-differ", words, [first.index, other.index]);
    }
    u64::try_from(others.len()).unwrap_or(u64::MAX)
}

/// Compares the rows of all nodes with those of the first; returns the number of compared keys.
fn compare(space: &str, nodes: &[Rows<'_>], findings: &mut Findings) -> u64 {
    let Some((first, others)) = nodes.split_first() else { return 0 };
    let mut compared = 0;
    for other in others {
        let keys: BTreeSet<&&str> = first.keys.keys().chain(other.keys.keys()).collect();
        for key in keys {
            compared += 1;
            let [here, there] = [first, other].map(|rows| rows.keys.get(*key).unwrap_or(&"-"));
            if here != there {
                let words = format!(
                    "{space}/{key} is {here:?} at node {} and {there:?} at node {}",
                    first.node, other.node
                );
                findings.add("replicas-differ", words, [first.event.index, other.event.index]);
            }
        }
    }
    compared
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::test_script::Script;

    fn verdict(state: &str, digests: [&str; 2], rows: [(&str, &str); 2]) -> Verdict {
        let mut script = Script::default();
        let report = Value::list([1.into(), "lww".into(), state.into()]);
        let members = digests.map(|digest| Value::list([1.into(), digest.into()]));
        script.operation("converge", 1, Kind::Ok, report).with("members", Value::list(members));
        for (node, (text, listed)) in (1..).zip(rows) {
            let pairs = Value::list([Value::keyed("k1", text)]);
            let names = Value::list([listed.into()].into_iter().filter(|_| !listed.is_empty()));
            let value = Value::list([Value::Int(node), "lww".into(), pairs, names]);
            script.operation("rows", 1, Kind::Ok, value);
        }
        Agreement.check(&script.history(), Budget::default())
    }

    fn kind(verdict: &Verdict) -> &str {
        verdict.anomalies.first().map_or("none", |first| first.kind.as_str())
    }

    #[test]
    fn each_disagreement_has_its_anomaly() {
        let same = [("200 x", "k1"), ("200 x", "k1")];
        let good = verdict("converged", ["a", "a"], same);
        assert_eq!(good.validity, Validity::Valid, "{}", good.reason);
        assert_eq!(kind(&verdict("lagging", ["a", "a"], same)), "not-converged");
        assert_eq!(kind(&verdict("diverged", ["a", "b"], same)), "diverged");
        assert_eq!(kind(&verdict("converged", ["a", "b"], same)), "unequal-digests");
        assert_eq!(kind(&verdict("converged", ["a", "none"], same)), "unequal-digests");
        let other = [("200 x", "k1"), ("200 y", "k1")];
        assert_eq!(kind(&verdict("converged", ["a", "a"], other)), "replicas-differ");
        let hidden = [("200 x", "k1"), ("200 x", "")];
        assert_eq!(kind(&verdict("converged", ["a", "a"], hidden)), "listed-otherwise");
    }

    #[test]
    fn contents_must_be_the_same_too() {
        let mut script = Script::default();
        let report = Value::list([1.into(), "set".into(), "converged".into()]);
        let members = Value::list([Value::list([1.into(), "a".into()])]);
        script.operation("converge", 1, Kind::Ok, report).with("members", members);
        for (node, found) in [(1, Validity::Unknown), (2, Validity::Valid), (3, Validity::Invalid)]
        {
            let contents = if node == 3 { vec![1_i64] } else { vec![1, 2] };
            let value = Value::list([Value::Int(node), "set".into(), contents.into()]);
            script.operation("items", 1, Kind::Ok, value);
            let verdict = Agreement.check(&script.history(), Budget::default());
            assert_eq!(verdict.validity, found);
        }
    }

    #[test]
    fn run_without_final_reads_is_not_valid() {
        let verdict = Agreement.check(&History::default(), Budget::default());
        assert_eq!(verdict.validity, Validity::Unknown);
    }
}
