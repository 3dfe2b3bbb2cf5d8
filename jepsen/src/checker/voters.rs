//! Checks that the cluster has come to rest after all faults, and that every group has its voters.
//!
//! Why it exists: a new node without a vote shows in no response until the next node is lost, and
//! neither does a move of replicas that never ends. Promises: after all faults, no replica moves or is
//! about to, no node still joins or leaves, and each group has as many voters as the setting
//! `replicas` and the number of nodes allow, all of which belong to the cluster. A server that moves
//! no replicas by itself must have as many voters as before. Without a view of the cluster within the
//! time limit, the verdict is `unknown`. Relies on: `/v1/cluster`, which contains the members that the
//! leader of each group has, and `/v1/cluster/settings`.
//!
//! A home is at rest only when all its voters are in its zone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value as Json, json};

use crate::api::{Api, Request};
use crate::checker::verdict::{Anomaly, Verdict};
use crate::clock::Clock;

const NAME: &str = "voters";
/// The time limit for changes that are still in progress after all faults.
const SETTLED_WITHIN: Duration = Duration::from_secs(60);
/// The pause between two comparisons.
const PAUSE: Duration = Duration::from_millis(300);
/// The maximum number of anomalies in the verdict.
const SHOWN: usize = 8;
/// The states of nodes that no longer belong to the cluster.
const GONE: &[&str] = &["replaced", "removed"];
/// The states of nodes at rest.
const AT_REST: &[&str] = &["active", "removed"];
/// The system group, and the maximum number of its voters.
pub(crate) const SYSTEM_GROUP: u64 = 0;
const SYSTEM_VOTERS_MAX: usize = 5;

/// The voters of every group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    groups: BTreeMap<u64, BTreeSet<u64>>,
    /// Nodes that no longer belong to the cluster.
    gone: BTreeSet<u64>,
    /// The number of nodes that can hold voters.
    nodes: usize,
    /// The setting `replicas`; `None` for a server that moves no replicas by itself.
    replicas: Option<usize>,
    /// What the cluster is still changing.
    unfinished: Vec<String>,
}

impl Voters {
    /// Requests the voters from the nodes; `None` when no node returns any.
    pub async fn find(api: &Api) -> Option<Self> {
        for node in api.nodes() {
            let reply = api.send(node, Request::new(Method::GET, "/v1/cluster")).await;
            let settings = api.send(node, Request::new(Method::GET, "/v1/cluster/settings")).await;
            if let Some(voters) = Self::shown(&reply.json(), &settings.json()) {
                return Some(voters);
            }
        }
        None
    }

    /// Parses the voters from a node's view of the cluster.
    fn shown(view: &Json, settings: &Json) -> Option<Self> {
        let number = |entry: &Json| entry.get("id").and_then(Json::as_u64);
        let state = |node: &Json| node.get("state").and_then(Json::as_str).map(str::to_owned);
        let is_gone = |node: &&Json| state(node).is_some_and(|state| GONE.contains(&&*state));
        let nodes = view.get("nodes")?.as_array()?;
        let groups = view.get("groups")?.as_array()?.iter().map(|group| {
            let voters = group.get("voters")?.as_array()?;
            Some((number(group)?, voters.iter().filter_map(Json::as_u64).collect()))
        });
        let groups: BTreeMap<u64, BTreeSet<u64>> = groups.collect::<Option<_>>()?;
        let gone: BTreeSet<u64> = nodes.iter().filter(is_gone).filter_map(number).collect();
        let placement = view.get("placement").filter(|placement| placement.is_object());
        let replicas = settings.get("replicas").and_then(Json::as_u64);
        let mut unfinished: Vec<String> = placement.and_then(moves).into_iter().collect();
        if placement.is_none() && replicas.is_some() {
            unfinished.push("no node says what moves: the system group has no leader".to_owned());
        }
        if let Some(resharding) = view.get("resharding").filter(|it| it.is_object())
            && resharding.get("state").and_then(Json::as_str) != Some("done")
        {
            unfinished.push(format!("groups are still being split or merged: {resharding}"));
        }
        for node in nodes {
            if let (Some(id), Some(state)) = (number(node), state(node))
                && !AT_REST.contains(&&*state)
            {
                unfinished.push(format!("node {id} is still {state}"));
            }
        }
        unfinished.extend(voters_away_from_home(view, &groups));
        (!groups.is_empty()).then_some(Self {
            nodes: nodes.len().saturating_sub(gone.len()),
            replicas: replicas.and_then(|replicas| usize::try_from(replicas).ok()),
            groups,
            gone,
            unfinished,
        })
    }

    /// Compares the voters with the present ones; waits within a time limit until the cluster is at
    /// rest and no group lacks a voter.
    pub async fn compare(&self, api: &Api) -> Verdict {
        let clock = Clock::default();
        loop {
            let now = Self::find(api).await;
            let lacking = now.as_ref().map(|now| self.lacking(now));
            let is_late = Duration::from_nanos(clock.now()) >= SETTLED_WITHIN;
            if is_late || lacking.as_ref().is_some_and(Vec::is_empty) {
                return self.verdict(lacking);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Returns the number of voters that a group should have now, if the server moves replicas.
    fn wanted(&self, group: u64) -> Option<usize> {
        let replicas = self.replicas?;
        // An even number of voters tolerates no more failures than one less.
        let is_even = self.nodes > 2 && self.nodes.is_multiple_of(2);
        let odd = self.nodes - usize::from(is_even);
        Some(match group {
            SYSTEM_GROUP => odd.min(SYSTEM_VOTERS_MAX),
            _ => self.nodes.min(replicas),
        })
    }

    /// Returns the groups that have another number of voters than they should, or a voter that no
    /// longer belongs to the cluster, and what the cluster is still changing.
    fn lacking(&self, now: &Self) -> Vec<Anomaly> {
        let anomaly = |kind: &str, words| Anomaly { kind: kind.into(), words, events: Vec::new() };
        // A resharding gives its groups higher ids.
        let is_resharded = now.groups.keys().last() > self.groups.keys().last();
        let groups = if is_resharded { &now.groups } else { &self.groups };
        let lacking = groups.iter().filter_map(|(group, before)| {
            let voters = now.groups.get(group).cloned().unwrap_or_default();
            let gone: Vec<&u64> = voters.intersection(&now.gone).collect();
            let wanted = now.wanted(*group);
            let is_enough = match wanted {
                // An even number of founding members stays until the cluster moves replicas.
                Some(wanted) if *group == SYSTEM_GROUP => voters.len() >= wanted,
                Some(wanted) => voters.len() == wanted,
                None => voters.len() >= before.len(),
            };
            let wanted = wanted.unwrap_or(before.len());
            (!gone.is_empty() || !is_enough).then(|| {
                let words = format!(
                    "group {group} had the voters {before:?} and has {voters:?}, of which {gone:?} \
                     left the cluster; it should have {wanted}"
                );
                anomaly("missing-voter", words)
            })
        });
        let unfinished = now.unfinished.iter().map(|words| anomaly("not-at-rest", words.clone()));
        lacking.chain(unfinished).collect()
    }

    fn verdict(&self, lacking: Option<Vec<Anomaly>>) -> Verdict {
        let Some(mut anomalies) = lacking.filter(|_| !self.groups.is_empty()) else {
            return Verdict::unknown(NAME, "no node returned the voters of the groups");
        };
        let (groups, count) = (self.groups.len(), anomalies.len());
        let missing = anomalies.iter().filter(|found| found.kind == "missing-voter").count();
        anomalies.truncate(SHOWN);
        let verdict = if anomalies.is_empty() {
            Verdict::valid(
                NAME,
                format!("all {groups} groups, including the system group, have all their voters"),
            )
        } else if missing > 0 {
            let words =
                format!("{missing} of {groups} groups have not the voters that they should");
            Verdict::invalid(NAME, words, anomalies)
        } else {
            Verdict::invalid(NAME, "the cluster did not come to rest after all faults", anomalies)
        };
        verdict.with_figures(json!({ "groups": groups, "lacking": missing, "anomalies": count }))
    }
}

/// Returns the voters of homes that are not known to be in its zone, as text. It does not use the server's own count.
fn voters_away_from_home(view: &Json, groups: &BTreeMap<u64, BTreeSet<u64>>) -> Vec<String> {
    let list = |path: &str| view.pointer(path).and_then(Json::as_array).into_iter().flatten();
    let mut found = Vec::new();
    for home in list("/homes") {
        let group = home.get("group").and_then(Json::as_u64);
        let Some(voters) = group.and_then(|group| groups.get(&group)) else { continue };
        let zone = zone_path(home);
        let at_home = list("/placement/nodes").filter(|node| zone_path(node).starts_with(&zone));
        let at_home: BTreeSet<u64> = at_home.filter_map(|node| node.get("id")?.as_u64()).collect();
        let away = voters.difference(&at_home);
        found.extend(away.map(|id| format!("node {id} votes outside the zone of {home}")));
    }
    found
}

/// Returns the zone of a node or a home with a final slash, so that `eu` is no prefix of `europe`.
fn zone_path(entry: &Json) -> String {
    format!("{}/", entry.get("zone").and_then(Json::as_str).unwrap_or_default())
}

/// Returns the moves of replicas that are not complete, as text.
fn moves(placement: &Json) -> Option<String> {
    let changes = placement.get("changes").and_then(Json::as_array).cloned().unwrap_or_default();
    let left = placement.get("changes_left").and_then(Json::as_u64).unwrap_or_default();
    let reason = placement.get("waits_for").and_then(Json::as_str);
    (!changes.is_empty() || left > 0).then(|| {
        let reason = reason.map_or_else(String::new, |reason| format!("; it waits: {reason}"));
        let changes = Json::Array(changes);
        format!(
            "the cluster is executing {changes}, and {left} changes of replicas are left{reason}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;

    /// Returns the voters of groups on four nodes, of which the first is in the state `old`. The
    /// server moves replicas by itself if there is a `placement`.
    fn voters(old: &str, groups: &[&[u64]], placement: &Json) -> Voters {
        let state = |id: u64| if id == 1 { old } else { "active" };
        let nodes: Vec<Json> =
            (1..=4).map(|id| json!({ "id": id, "state": state(id), "address": "a:1" })).collect();
        let groups = groups.iter().zip(0..);
        let groups: Vec<Json> =
            groups.map(|(voters, id)| json!({ "id": id, "voters": voters })).collect();
        let view = json!({ "nodes": nodes, "groups": groups, "placement": placement });
        let settings = if placement.is_null() { Json::Null } else { json!({ "replicas": 3 }) };
        Voters::shown(&view, &settings).unwrap()
    }

    fn kinds(found: &[Anomaly]) -> Vec<&str> {
        found.iter().map(|found| found.kind.as_str()).collect()
    }

    #[test]
    fn group_that_lacks_a_voter_is_an_anomaly() {
        let before = voters("active", &[&[1, 2, 3], &[1, 2, 3]], &Json::Null);
        let replaced = voters("removed", &[&[2, 3, 4], &[2, 3, 4]], &Json::Null);
        assert_eq!(before.lacking(&replaced), []);
        // The new node of group 0 has no vote; group 1 has only left the old one.
        let found = before.lacking(&voters("removed", &[&[1, 2, 3], &[2, 3]], &Json::Null));
        assert_eq!(found.len(), 2, "{found:?}");
        assert_eq!(before.verdict(Some(found)).validity, Validity::Invalid);
    }

    #[test]
    fn voter_count_follows_nodes_and_settings() {
        let rest = || json!({ "changes": [], "changes_left": 0, "waits_for": null });
        let before = voters("active", &[&[1, 2], &[1, 2]], &rest());
        let grown = voters("active", &[&[1, 2, 3], &[2, 3, 4]], &rest());
        assert_eq!(before.lacking(&grown), []);
        let short = voters("active", &[&[1, 2], &[2, 3]], &rest());
        assert_eq!(kinds(&before.lacking(&short)), ["missing-voter"; 2]);
    }

    #[test]
    fn a_cluster_that_still_moves_replicas_is_not_at_rest() {
        let full: [&[u64]; 2] = [&[1, 2, 3], &[2, 3, 4]];
        let before = voters("active", &full, &Json::Null);
        let moving = json!({ "changes": [], "changes_left": 2, "waits_for": "node 4 is full" });
        let found = before.lacking(&voters("active", &full, &moving));
        assert_eq!(kinds(&found), ["not-at-rest"]);
        assert!(found[0].words.contains("node 4 is full"), "{found:?}");
        let leaving = before.lacking(&voters("leaving", &full, &Json::Null));
        assert_eq!(kinds(&leaving), ["not-at-rest"]);
        let silent = Voters::shown(
            &json!({ "nodes": [], "groups": [{ "id": 0, "voters": [1] }], "placement": null }),
            &json!({ "replicas": 3 }),
        );
        assert_eq!(silent.unwrap().unfinished.len(), 1);
    }

    #[test]
    fn a_voter_outside_the_zone_of_its_home_is_found() {
        let nodes = json!([{ "id": 1, "zone": "eu/a" }, { "id": 2, "zone": "europe" }]);
        let homes = json!([{ "group": 7, "zone": "eu" }]);
        let view = json!({ "placement": { "nodes": nodes }, "homes": homes });
        let away = |voter| voters_away_from_home(&view, &[(7, BTreeSet::from([voter]))].into());
        assert!(away(1).is_empty());
        assert!(away(2)[0].starts_with("node 2 votes outside"));
        assert_eq!(away(3).len(), 1, "a node without a zone is in no home");
    }

    #[test]
    fn a_view_without_groups_proves_nothing() {
        let none = &Json::Null;
        assert_eq!(Voters::shown(&json!({ "nodes": [], "groups": [] }), none), None);
        assert_eq!(Voters::shown(none, none), None);
        let none_before = Voters::default();
        assert_eq!(none_before.verdict(Some(Vec::new())).validity, Validity::Unknown);
        let known = voters("active", &[&[1]], &Json::Null);
        assert_eq!(known.verdict(None).validity, Validity::Unknown);
    }
}
