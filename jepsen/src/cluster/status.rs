//! Requests the state of nodes and cluster, outside of the history.
//!
//! Why it exists: faults are aimed at leaders, and the cluster has recovered only when all nodes
//! are ready. Of the checkers only `moves` uses these requests. Relies on: `/readyz`, `/metrics` and `/v1/cluster`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value as Json, json};

use crate::http_client::{Credentials, HttpClient};

/// The time limit for a response of a node that may be paused or isolated.
const ANSWER_WITHIN: Duration = Duration::from_millis(1500);
/// The time limit for a change of the cluster.
const CHANGE_WITHIN: Duration = Duration::from_secs(20);

/// How long a node may take after its start until it has opened all replicas, in milliseconds.
const OPENED_AFTER_MS: u64 = 5_000;

/// The cluster as a node reports it: only what the harness uses.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct View {
    /// The version of the catalog that the node knows.
    #[serde(default)]
    pub(super) epoch: u64,
    /// The number of replicas that replaced nodes still have.
    pub(super) moves_left: u64,
    /// What the cluster is changing by itself; `None` for a server that moves no replicas.
    #[serde(default)]
    pub(super) placement: Option<PlacementView>,
    /// `None` for a server whose groups never change.
    #[serde(default)]
    pub(super) resharding: Option<ReshardingView>,
    pub(super) nodes: Vec<NodeView>,
    pub(super) groups: Vec<GroupView>,
    #[serde(default)]
    pub(super) homes: Vec<HomeView>,
    #[serde(default)]
    pub(super) regions: Vec<RegionView>,
}

/// The nodes whose zones begin with the same name.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct RegionView {
    pub(super) name: String,
    pub(super) nodes: BTreeSet<u64>,
}

/// A namespace with a group of its own.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct HomeView {
    pub(super) namespace: String,
    pub(super) zone: String,
    pub(super) group: u64,
    #[serde(default)]
    pub(super) deleted: bool,
}

/// The number of groups, and how it changes.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct ReshardingView {
    pub(super) groups: u64,
    pub(super) children: Vec<u64>,
    pub(super) waits_for: Option<String>,
}

/// The changes of replicas.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct PlacementView {
    /// Those that are being executed.
    pub(super) changes: Vec<ChangeView>,
    /// How many further changes are needed.
    pub(super) changes_left: u64,
    /// What prevents the others.
    #[serde(default)]
    pub(super) waits_for: Option<String>,
}

/// A change of the replicas of a group.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct ChangeView {
    #[serde(default)]
    pub(super) add: Option<u64>,
    #[serde(default)]
    pub(super) remove: Option<u64>,
}

/// A node of the catalog.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct NodeView {
    pub(super) id: u64,
    pub(super) state: String,
    /// How long it has been running; `None` if it did not answer.
    #[serde(default)]
    pub(super) uptime_ms: Option<u64>,
}

/// A group.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct GroupView {
    pub(super) id: u64,
    pub(super) leader: Option<u64>,
    pub(super) preferred: u64,
    pub(super) term: u64,
    #[serde(default)]
    pub(super) voters: Vec<u64>,
    #[serde(default)]
    pub(super) committed: u64,
    #[serde(default)]
    pub(super) replicas: Vec<ReplicaView>,
}

/// A replica, as its node reports it.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct ReplicaView {
    pub(super) node: u64,
    pub(super) role: String,
    /// The index of its last entry.
    pub(super) last: Option<u64>,
}

impl View {
    /// Returns, for each voter of a group whose node answered, the index of its last entry; `None`
    /// if the node has no replica. A node that started just now may not have opened it yet.
    pub(super) fn last_entries(&self, group: &GroupView) -> BTreeMap<u64, Option<u64>> {
        let runs = |id: u64| {
            let node = self.nodes.iter().find(|node| node.id == id);
            node.and_then(|node| node.uptime_ms).is_some_and(|uptime| uptime >= OPENED_AFTER_MS)
        };
        let last = |id: u64| {
            let replica = group.replicas.iter().find(|replica| replica.node == id);
            let replica = replica.filter(|replica| replica.role != "unknown")?;
            Some(replica.last.unwrap_or_default())
        };
        let voters = group.voters.iter().copied();
        voters.filter(|id| runs(*id)).map(|id| (id, last(id))).collect()
    }
}

/// Why the cluster was not changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ChangeError {
    /// It refuses the change, with this reason.
    Refused(String),
    /// No answer, or a failure that may end; the change may have been made.
    Unknown(String),
}

/// Sends status requests to nodes.
#[derive(Clone, Debug)]
pub(super) struct StatusClient {
    http: HttpClient,
}

impl StatusClient {
    pub(super) fn new(credentials: Option<&Credentials>) -> Result<Self, String> {
        let http = HttpClient::new(ANSWER_WITHIN, false)
            .map_err(|error| format!("the HTTP client cannot be made: {error}"))?;
        Ok(Self { http: http.with_credentials(credentials) })
    }

    /// Checks whether a node is ready; the error is its response.
    pub(super) async fn ready(&self, url: &str) -> Result<(), String> {
        self.ready_for(url, "").await
    }

    /// Checks whether a node that has joined has received all eventual namespaces, too.
    pub(super) async fn has_joined(&self, url: &str) -> bool {
        self.ready(url).await.is_ok() && self.serves_eventual(url).await
    }

    /// Checks whether a node serves eventual namespaces, which needs no replica of a group.
    pub(super) async fn serves_eventual(&self, url: &str) -> bool {
        self.ready_for(url, "?serves=eventual").await.is_ok()
    }

    async fn ready_for(&self, url: &str, query: &str) -> Result<(), String> {
        let asked = self.http.request(Method::GET, format!("{url}/readyz{query}"));
        let asked = self.http.send(asked.timeout(ANSWER_WITHIN)).await;
        let answer = asked.map_err(|error| words(&error))?;
        if answer.status().is_success() {
            return Ok(());
        }
        Err(answer.text().await.unwrap_or_else(|error| words(&error)))
    }

    /// Returns the cluster as the node reports it.
    pub(super) async fn cluster(&self, url: &str) -> Result<View, String> {
        let asked = self.http.request(Method::GET, format!("{url}/v1/cluster"));
        let asked = self.http.send(asked.timeout(ANSWER_WITHIN)).await;
        let answer = asked.map_err(|error| words(&error))?;
        answer.json().await.map_err(|error| words(&error))
    }

    /// Returns the metrics of a node, if it answers.
    pub(super) async fn metrics(&self, url: &str) -> Option<String> {
        let asked = self.http.request(Method::GET, format!("{url}/metrics"));
        self.http.send(asked.timeout(ANSWER_WITHIN)).await.ok()?.text().await.ok()
    }

    /// Requests a change of the cluster: `replace`, `remove` or `move`.
    pub(super) async fn change(
        &self,
        url: &str,
        what: &str,
        body: &Json,
    ) -> Result<(), ChangeError> {
        self.ask(self.http.request(Method::POST, format!("{url}/v1/cluster/{what}")).json(body))
            .await
    }

    /// Sets the bytes of replicas that each node sends in a second; `None` for no limit.
    pub(super) async fn set_copy_rate(
        &self,
        url: &str,
        rate: Option<u64>,
    ) -> Result<(), ChangeError> {
        let body = json!({ "copy_bytes_per_s": rate });
        let asked = self.http.request(Method::PATCH, format!("{url}/v1/cluster/settings"));
        self.ask(asked.json(&body)).await
    }

    /// Orders a number of groups.
    pub(super) async fn set_groups(&self, url: &str, groups: u64) -> Result<(), ChangeError> {
        let asked = self.http.request(Method::PUT, format!("{url}/v1/cluster/resharding"));
        self.ask(asked.json(&json!({ "groups": groups }))).await
    }

    /// Orders another home for a namespace.
    pub(super) async fn set_home(
        &self,
        url: &str,
        namespace: &str,
        zone: &str,
    ) -> Result<(), ChangeError> {
        let asked = self.http.request(Method::PATCH, format!("{url}/v1/namespaces/{namespace}"));
        self.ask(asked.json(&json!({ "home": zone }))).await
    }

    /// Sends any request, which must succeed within a time.
    pub(super) async fn request(
        &self,
        method: Method,
        url: String,
        body: Option<&Json>,
        within: Duration,
    ) -> Result<(), ChangeError> {
        let mut asked = self.http.request(method, url);
        if let Some(body) = body {
            asked = asked.json(body);
        }
        self.ask_within(asked, within).await
    }

    async fn ask(&self, request: reqwest::RequestBuilder) -> Result<(), ChangeError> {
        self.ask_within(request, CHANGE_WITHIN).await
    }

    async fn ask_within(
        &self,
        request: reqwest::RequestBuilder,
        within: Duration,
    ) -> Result<(), ChangeError> {
        let timeout = format!("{}ms", within.as_millis());
        // The node's own error at its deadline says more than the client's.
        let asked = request.timeout(within + ANSWER_WITHIN).header("request-timeout", timeout);
        let answer = self.http.send(asked).await;
        let answer = answer.map_err(|error| ChangeError::Unknown(words(&error)))?;
        if answer.status().is_success() {
            return Ok(());
        }
        let text = answer.text().await.map_err(|error| ChangeError::Unknown(words(&error)))?;
        Err(change_error(text))
    }
}

/// Classifies an error response to a change of the cluster.
fn change_error(text: String) -> ChangeError {
    let problem: Json = serde_json::from_str(&text).unwrap_or(Json::Null);
    let field = |name: &str| problem.get(name).and_then(Json::as_str);
    match field("code") {
        Some("refused") => {
            ChangeError::Refused(field("detail").map_or_else(|| text.clone(), str::to_owned))
        }
        _ => ChangeError::Unknown(text),
    }
}

/// Returns an error with its innermost cause, which has the details.
fn words(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string()
}

/// Returns the leader of each group: of the nodes' reports, the newest term counts.
pub(super) fn leaders(views: &[View]) -> BTreeMap<u64, u64> {
    let mut newest: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for group in views.iter().flat_map(|view| &view.groups) {
        let Some(leader) = group.leader else { continue };
        let known = newest.entry(group.id).or_insert((group.term, leader));
        if group.term > known.0 {
            *known = (group.term, leader);
        }
    }
    newest.into_iter().map(|(group, (_, leader))| (group, leader)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_is_that_of_the_newest_term() {
        let view = |term, leader| View {
            epoch: 1,
            moves_left: 0,
            placement: None,
            resharding: None,
            homes: Vec::new(),
            regions: Vec::new(),
            nodes: Vec::new(),
            groups: vec![GroupView {
                id: 3,
                leader,
                preferred: 1,
                term,
                voters: vec![1],
                committed: 1,
                replicas: Vec::new(),
            }],
        };
        let views = [view(4, Some(1)), view(5, Some(2)), view(6, None), view(5, Some(2))];
        assert_eq!(leaders(&views), BTreeMap::from([(3, 2)]));
        assert!(leaders(&[]).is_empty());
    }

    #[test]
    fn a_voter_without_a_replica_is_known_by_its_node() {
        let text = r#"{"moves_left":0,
            "nodes":[{"id":1,"state":"active","uptime_ms":9000},
                {"id":2,"state":"active","uptime_ms":9000},{"id":3,"state":"active","uptime_ms":7},
                {"id":4,"state":"active","uptime_ms":null}],
            "groups":[{"id":5,"leader":1,"preferred":1,"term":2,"voters":[1,2,3,4],"replicas":[
                {"node":1,"role":"leader","last":8},{"node":2,"role":"unknown","last":null}]}]}"#;
        let view: View = serde_json::from_str(text).unwrap();
        let expected = BTreeMap::from([(1, Some(8)), (2, None)]);
        assert_eq!(view.last_entries(&view.groups[0]), expected);
    }

    #[test]
    fn only_a_refusal_is_final() {
        let refused = r#"{"code":"refused","detail":"add a node first"}"#.to_owned();
        assert_eq!(change_error(refused), ChangeError::Refused("add a node first".into()));
        for text in [r#"{"code":"unavailable"}"#, "bad gateway"] {
            assert_eq!(change_error(text.into()), ChangeError::Unknown(text.into()));
        }
    }

    #[test]
    fn a_view_may_lack_the_changes_of_replicas() {
        let view: View =
            serde_json::from_str(r#"{"moves_left":0,"nodes":[],"groups":[]}"#).unwrap();
        assert!(view.placement.is_none());
        let text = r#"{"moves_left":0,"nodes":[],"groups":[],"placement":
            {"changes":[{"group":3,"add":4,"remove":1}],"changes_left":7,"waits_for":null}}"#;
        let view: View = serde_json::from_str(text).unwrap();
        assert_eq!(view.placement.unwrap().changes[0].add, Some(4));
    }
}
