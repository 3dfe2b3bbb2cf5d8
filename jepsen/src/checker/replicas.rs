//! Compares the replicas with each other after all faults are healed.
//!
//! Why it exists: clients mostly read from leaders, so that a diverged replica shows only when it
//! becomes the leader. Promises: it compares the digest of every group's state on all nodes at an
//! equal applied index, and every key of every namespace as each node's own replica has it
//! (`read=stale`) with a linearizable scan. A cluster whose indexes do not become equal is `unknown`.
//! Relies on: no client writes any more.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::{Value as Json, json};

use crate::api::{Api, Reply, Request};
use crate::checker::verdict::{Anomaly, Verdict};
use crate::clock::Clock;

/// The time limit for the replicas to reach equal indexes and keys.
const EQUAL_WITHIN: Duration = Duration::from_secs(30);
/// The pause between two comparisons.
const PAUSE: Duration = Duration::from_millis(300);
/// The maximum number of differences in the verdict.
const SHOWN: usize = 8;

/// For each group, its applied index and digest on one node.
type Digests = BTreeMap<u64, (u64, String)>;
/// The keys of a namespace with their contents as text.
type Rows = BTreeMap<String, String>;

/// The result of a comparison.
#[derive(Debug, PartialEq)]
enum Comparison {
    /// All are equal; the number of compared items.
    Equal(u64),
    /// The replicas differ.
    Different(Vec<Anomaly>),
    /// The replicas cannot be compared yet.
    NotYet(String),
}

/// Compares all replicas; waits until they can be compared, within a time limit.
pub async fn compare(api: &Api) -> Verdict {
    let equal = Mutex::default();
    let digests = repeat_until_final(async || digests(api, &equal).await).await;
    let rows = repeat_until_final(async || rows(api).await).await;
    verdict(digests, rows)
}

/// Repeats a comparison that is not possible yet or finds a difference: at equal indexes, a lease
/// may just be ending. A difference at the end of the time limit is final.
async fn repeat_until_final(look: impl AsyncFn() -> Comparison) -> Comparison {
    let clock = Clock::default();
    loop {
        let comparison = look().await;
        let late = Duration::from_nanos(clock.now()) > EQUAL_WITHIN;
        match comparison {
            Comparison::Equal(_) => return comparison,
            Comparison::Different(_) | Comparison::NotYet(_) if late => return comparison,
            _ => tokio::time::sleep(PAUSE).await,
        }
    }
}

fn verdict(digests: Comparison, rows: Comparison) -> Verdict {
    let mut anomalies = Vec::new();
    let mut unknown = Vec::new();
    let mut results = Vec::new();
    let mut compared = BTreeMap::new();
    for (what, comparison) in [("state digests", digests), ("keys", rows)] {
        match comparison {
            Comparison::Equal(count) => {
                results.push(format!("{count} {what} are equal on all replicas"));
                compared.insert(what, count);
            }
            Comparison::Different(found) => anomalies.extend(found),
            Comparison::NotYet(why) => unknown.push(format!("{what}: {why}")),
        }
    }
    let verdict = if !anomalies.is_empty() {
        Verdict::invalid("replicas", "replicas differ", anomalies)
    } else if !unknown.is_empty() {
        Verdict::unknown("replicas", unknown.join("; "))
    } else {
        Verdict::valid("replicas", results.join("; "))
    };
    verdict.with_figures(json!({ "compared": compared }))
}

async fn digests(api: &Api, equal: &Mutex<BTreeSet<u64>>) -> Comparison {
    let ask = |node| async move {
        (node, api.send(node, Request::new(Method::GET, "/v1/cluster/digest")).await)
    };
    let mut nodes = BTreeMap::new();
    for (node, reply) in join_all(api.nodes().into_iter().map(ask)).await {
        match reply.status {
            200 => nodes.insert(node, digests_in(&reply.json())),
            status => return Comparison::NotYet(format!("node {node} answers {status}")),
        };
    }
    equal_digests(&nodes, &mut equal.lock())
}

fn digests_in(answer: &Json) -> Digests {
    let groups = answer.get("groups").and_then(Json::as_array);
    let group = |group: &Json| {
        let number = |name: &str| group.get(name).and_then(Json::as_u64);
        let digest = group.get("digest").and_then(Json::as_str)?.to_owned();
        Some((number("group")?, (number("applied")?, digest)))
    };
    groups.into_iter().flatten().filter_map(group).collect()
}

/// Compares the digests of each group; not every node needs to have it. A group with different
/// indexes cannot be compared now. `equal` collects the groups that were equal at some time, since
/// the nodes go on writing by themselves, for example to compact a history.
fn equal_digests(nodes: &BTreeMap<u32, Digests>, equal: &mut BTreeSet<u64>) -> Comparison {
    let groups: BTreeSet<u64> = nodes.values().flat_map(|groups| groups.keys().copied()).collect();
    let (mut behind, mut different, mut compared) = (Vec::new(), Vec::new(), 0);
    for group in groups {
        let states: Vec<(u32, &(u64, String))> =
            nodes.iter().filter_map(|(node, groups)| Some((*node, groups.get(&group)?))).collect();
        let by_index: BTreeMap<u64, BTreeSet<&str>> =
            states.iter().fold(BTreeMap::new(), |mut all, (_, (index, digest))| {
                all.entry(*index).or_insert_with(BTreeSet::new).insert(digest.as_str());
                all
            });
        if by_index.values().any(|digests| digests.len() > 1) {
            different.push(Anomaly {
                kind: "replica-digest".into(),
                words: format!("group {group}: the replicas' states differ: {states:?}"),
                events: Vec::new(),
            });
        } else if by_index.len() > 1 && !equal.contains(&group) {
            behind.push(group);
        } else {
            equal.insert(group);
            compared += 1;
        }
    }
    different.truncate(SHOWN);
    if !different.is_empty() {
        Comparison::Different(different)
    } else if !behind.is_empty() {
        Comparison::NotYet(format!("groups {behind:?} did not reach equal indexes"))
    } else if compared == 0 {
        Comparison::NotYet("no node returned a group".into())
    } else {
        Comparison::Equal(compared)
    }
}

async fn rows(api: &Api) -> Comparison {
    let nodes = api.nodes();
    let Some(first) = nodes.first().copied() else { return Comparison::NotYet("no nodes".into()) };
    let reply = api.send(first, Request::new(Method::GET, "/v1/namespaces")).await;
    let answer = reply.json();
    let Some(namespaces) = answer.get("namespaces").and_then(Json::as_array) else {
        return Comparison::NotYet(format!("node {first} lists no namespaces ({})", reply.status));
    };
    // Replicas of eventual namespaces are compared by the workloads of these namespaces.
    let is_ordered = |space: &&Json| space.get("mode").and_then(Json::as_str) != Some("eventual");
    let names = namespaces.iter().filter(is_ordered);
    let names = names.filter_map(|namespace| namespace.get("name")?.as_str());
    let (mut compared, mut different, mut open) = (0_u64, Vec::new(), Vec::new());
    for name in names {
        let truth = match scan(api, first, name, "linearizable").await {
            Ok(rows) => rows,
            Err(why) => {
                open.push(why);
                continue;
            }
        };
        for node in &nodes {
            match scan(api, *node, name, "stale").await {
                Ok(rows) if rows == truth => compared += u64::try_from(rows.len()).unwrap_or(0),
                Ok(rows) => different.extend(difference(name, *node, &truth, &rows)),
                Err(why) => open.push(why),
            }
        }
    }
    different.truncate(SHOWN);
    if !different.is_empty() {
        Comparison::Different(different)
    } else if let Some(why) = open.into_iter().next() {
        Comparison::NotYet(why)
    } else {
        Comparison::Equal(compared)
    }
}

async fn scan(api: &Api, node: u32, name: &str, read: &str) -> Result<Rows, String> {
    let path = format!("/v1/ns/{name}/keys?read={read}");
    let request = Request::new(Method::GET, path).header("accept", "application/x-ndjson");
    let reply = api.send(node, request).await;
    rows_in(&reply).ok_or_else(|| {
        let error = reply.error.as_deref().unwrap_or("the stream did not come to its end");
        format!("scanning {name} at node {node} with read={read}: {error}")
    })
}

/// Returns the rows of a complete stream.
fn rows_in(reply: &Reply) -> Option<Rows> {
    if reply.status != 200 {
        return None;
    }
    let mut rows = Rows::new();
    for line in reply.body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let row: Json = serde_json::from_slice(line).ok()?;
        if row.get("end").is_some() {
            return Some(rows);
        }
        let key = row.get("key").or_else(|| row.get("key64"))?.as_str()?.to_owned();
        rows.insert(key, row.to_string());
    }
    None
}

fn difference(name: &str, node: u32, truth: &Rows, rows: &Rows) -> Vec<Anomaly> {
    let keys: BTreeSet<&String> = truth.keys().chain(rows.keys()).collect();
    let differing = keys.into_iter().filter(|key| truth.get(*key) != rows.get(*key));
    let anomaly = |key: &String| Anomaly {
        kind: "replica-row".into(),
        words: format!(
            "{name}/{key}: node {node} has {:?}, a linearizable read shows {:?}",
            rows.get(key),
            truth.get(key)
        ),
        events: Vec::new(),
    };
    differing.take(SHOWN).map(anomaly).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;

    fn nodes(states: &[(u32, u64, u64, &str)]) -> BTreeMap<u32, Digests> {
        let mut nodes: BTreeMap<u32, Digests> = BTreeMap::new();
        for (node, group, index, digest) in states {
            nodes.entry(*node).or_default().insert(*group, (*index, (*digest).to_owned()));
        }
        nodes
    }

    fn compare_once(nodes: &BTreeMap<u32, Digests>) -> Comparison {
        equal_digests(nodes, &mut BTreeSet::new())
    }

    #[test]
    fn groups_may_be_equal_at_different_times() {
        let mut equal = BTreeSet::new();
        let first = nodes(&[(1, 0, 5, "a"), (2, 0, 5, "a"), (1, 1, 7, "b"), (2, 1, 8, "c")]);
        assert!(matches!(equal_digests(&first, &mut equal), Comparison::NotYet(_)));
        let second = nodes(&[(1, 0, 5, "a"), (2, 0, 6, "d"), (1, 1, 8, "c"), (2, 1, 8, "c")]);
        assert_eq!(equal_digests(&second, &mut equal), Comparison::Equal(2));
        let third = nodes(&[(1, 0, 6, "e"), (2, 0, 6, "d")]);
        assert!(matches!(equal_digests(&third, &mut equal), Comparison::Different(_)));
    }

    #[test]
    fn equal_digests_at_equal_indexes_are_equal() {
        let nodes = nodes(&[(1, 0, 5, "a"), (2, 0, 5, "a"), (2, 1, 7, "b"), (3, 1, 7, "b")]);
        assert_eq!(compare_once(&nodes), Comparison::Equal(2));
    }

    #[test]
    fn different_digests_at_one_index_differ() {
        let nodes = nodes(&[(1, 0, 5, "a"), (2, 0, 5, "b"), (3, 0, 6, "c")]);
        let Comparison::Different(found) = compare_once(&nodes) else { panic!("not found") };
        assert_eq!(found[0].kind, "replica-digest");
    }

    #[test]
    fn a_replica_behind_is_not_comparable_yet() {
        let nodes = nodes(&[(1, 0, 5, "a"), (2, 0, 6, "b")]);
        assert!(matches!(compare_once(&nodes), Comparison::NotYet(_)));
    }

    #[test]
    fn a_row_that_differs_or_is_missing_is_shown() {
        let rows = |pairs: &[(&str, &str)]| -> Rows {
            pairs.iter().map(|(key, row)| ((*key).into(), (*row).into())).collect()
        };
        let found = difference("n", 2, &rows(&[("a", "1"), ("b", "2")]), &rows(&[("a", "9")]));
        assert_eq!(found.len(), 2);
    }

    #[test]
    fn replicas_that_never_converge_are_not_valid() {
        let verdict = verdict(Comparison::NotYet("group 3".into()), Comparison::Equal(3));
        assert_eq!(verdict.validity, Validity::Unknown);
    }
}
