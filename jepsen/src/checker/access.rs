//! Checks that a secure cluster serves only requests over TLS with a token, and refuses none of those.
//!
//! Why it exists: a run in which the nodes require neither would pass every other check. Promises:
//! all nodes receive requests without TLS and without a token during the whole test, also while faults
//! are in force and nodes start. One that is served makes the run `invalid`, and so does an operation
//! that is refused although its user has the right. A node that has not refused both kinds of requests
//! makes it `unknown`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value as Json, json};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::checker::verdict::{Anomaly, Verdict};
use crate::history::History;
use crate::http_client::{Credentials, HttpClient};
use crate::node_urls::NodeUrls;

const NAME: &str = "access";
/// The pause between two rounds of requests.
const EVERY: Duration = Duration::from_millis(300);
/// The time limit of a request.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The maximum number of rounds after the test, until every node has refused both kinds of requests.
const LAST_ROUNDS: u32 = 20;
/// The maximum number of anomalies of operations in the verdict.
const SHOWN: usize = 8;
/// A read that each node can serve alone.
const PATH: &str = "/v1/ns/default/keys?limit=1&read=stale";

/// What a request lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lack {
    Tls,
    Token,
}

/// A response to a request that lacks something.
#[derive(Clone, Debug)]
struct ProbeResponse {
    node: u32,
    lack: Lack,
    status: u16,
    /// The error code; empty if there is none.
    code: String,
}

/// A task that sends requests that a secure cluster must refuse.
#[derive(Debug)]
pub struct AccessProbes {
    stop: oneshot::Sender<()>,
    probing: JoinHandle<AccessFindings>,
}

impl AccessProbes {
    /// Starts to send requests to the nodes of a list, which may change.
    ///
    /// # Errors
    ///
    /// When the HTTP clients cannot be created.
    pub fn start(nodes: NodeUrls, credentials: &Credentials) -> Result<Self, reqwest::Error> {
        let plain = HttpClient::new(ANSWER_WITHIN, false)?;
        let without_token = plain.clone().with_credentials(Some(&credentials.with_token(None)));
        let clients = [(Lack::Tls, plain), (Lack::Token, without_token)];
        let (stop, mut stopped) = oneshot::channel();
        let probing = tokio::spawn(async move {
            let mut findings = AccessFindings::default();
            while tokio::time::timeout(EVERY, &mut stopped).await.is_err() {
                findings.probe(&nodes, &clients).await;
            }
            for _ in 0..LAST_ROUNDS {
                findings.probe(&nodes, &clients).await;
                if findings.unproved().is_empty() {
                    break;
                }
                tokio::time::sleep(EVERY).await;
            }
            findings
        });
        Ok(Self { stop, probing })
    }

    /// Stops after a last round of requests, and returns what was found; nothing if the task failed,
    /// which makes the run `unknown`.
    pub async fn stop(self) -> AccessFindings {
        drop(self.stop);
        self.probing.await.unwrap_or_default()
    }
}

/// Sends one request; `None` without a response.
async fn probe(node: u32, url: &str, lack: Lack, http: &HttpClient) -> Option<ProbeResponse> {
    let url = match lack {
        Lack::Tls => url.replacen("https://", "http://", 1),
        Lack::Token => url.to_owned(),
    };
    let request = http.request(Method::GET, format!("{url}{PATH}")).timeout(ANSWER_WITHIN);
    let response = http.send(request).await.ok()?;
    let status = response.status().as_u16();
    let problem: Json = response.json().await.unwrap_or_default();
    let code = problem.get("code").and_then(Json::as_str).unwrap_or_default().to_owned();
    Some(ProbeResponse { node, lack, status, code })
}

/// What the responses have shown so far.
#[derive(Debug, Default)]
pub struct AccessFindings {
    /// The nodes of the last round.
    nodes: Vec<u32>,
    refused_by: BTreeSet<(u32, Lack)>,
    refused: u64,
    served: u64,
    /// The first request of each kind that each node served.
    anomalies: BTreeMap<(u32, Lack), Anomaly>,
}

impl AccessFindings {
    async fn probe(&mut self, nodes: &NodeUrls, clients: &[(Lack, HttpClient)]) {
        let urls = nodes.all();
        self.nodes = urls.keys().copied().collect();
        let requests = urls.iter().flat_map(|(node, url)| {
            clients.iter().map(move |(lack, http)| probe(*node, url, *lack, http))
        });
        for response in join_all(requests).await.into_iter().flatten() {
            self.add(&response);
        }
    }

    fn add(&mut self, response: &ProbeResponse) {
        let ProbeResponse { node, lack, status, code } = response;
        let (refusal, kind, what) = match lack {
            Lack::Tls => ("tls_required", "served-without-tls", "TLS"),
            Lack::Token => ("unauthenticated", "served-without-token", "a token"),
        };
        if code == refusal {
            self.refused += 1;
            self.refused_by.insert((*node, *lack));
            return;
        }
        // A node may refuse a request without a token for another reason, such as its own start. But it
        // must not read a request without TLS.
        if *lack == Lack::Token && !(200..400).contains(status) {
            return;
        }
        self.served += 1;
        let words = format!("node {node} read a request without {what}: status {status} {code}");
        let words = words.trim_end().to_owned();
        let anomaly = Anomaly { kind: kind.into(), words, events: Vec::new() };
        self.anomalies.entry((*node, *lack)).or_insert(anomaly);
    }

    /// Returns the nodes that have not refused both kinds of requests.
    fn unproved(&self) -> Vec<u32> {
        let has_refused = |node: u32| {
            [Lack::Tls, Lack::Token].iter().all(|lack| self.refused_by.contains(&(node, *lack)))
        };
        self.nodes.iter().copied().filter(|node| !has_refused(*node)).collect()
    }

    /// Returns the verdict, also about the operations of the workload's user, who has every right that
    /// they need.
    pub fn verdict(self, history: &History) -> Verdict {
        let unproved = self.unproved();
        let (refused, served) = (self.refused, self.served);
        let (operations, refused_operations) = refused_operations(history);
        let figures =
            json!({ "refused": refused, "served": served, "refused_operations": operations });
        let verdict = if served > 0 || operations > 0 {
            let reason = format!(
                "nodes read {served} requests without TLS or without a token, and refused {operations} \
                 operations of a user who has the right"
            );
            let anomalies = self.anomalies.into_values().chain(refused_operations).collect();
            Verdict::invalid(NAME, reason, anomalies)
        } else if self.nodes.is_empty() || !unproved.is_empty() {
            let reason = format!(
                "not every node refused a request without TLS and one without a token: {unproved:?}"
            );
            Verdict::unknown(NAME, reason)
        } else {
            let reason =
                format!("all {refused} requests without TLS or without a token were refused");
            Verdict::valid(NAME, reason)
        };
        verdict.with_figures(figures)
    }
}

/// Returns the number of operations that were refused for lack of a right, and the first of them.
fn refused_operations(history: &History) -> (usize, Vec<Anomaly>) {
    let is_refusal = |error: &str| ["unauthenticated", "forbidden"].contains(&error);
    let refused =
        history.events.iter().filter(|event| event.error.as_deref().is_some_and(is_refusal));
    let shown = refused.clone().take(SHOWN).map(|event| {
        let (node, error) = (event.node.unwrap_or_default(), event.error.as_deref());
        let words = format!("node {node} refused {}: {}", event.f, error.unwrap_or_default());
        Anomaly { kind: "refused-user".into(), words, events: vec![event.index] }
    });
    let shown = shown.collect();
    (refused.count(), shown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::Kind;
    use crate::history::test_script::Script;

    fn verdict(responses: &[(u32, Lack, u16, &str)]) -> Verdict {
        let mut findings = AccessFindings { nodes: vec![1], ..AccessFindings::default() };
        for (node, lack, status, code) in responses {
            let (node, lack, status, code) = (*node, *lack, *status, (*code).to_owned());
            findings.add(&ProbeResponse { node, lack, status, code });
        }
        findings.verdict(&History::default())
    }

    #[test]
    fn every_node_must_refuse_both_kinds_of_requests() {
        let tls = (1, Lack::Tls, 400, "tls_required");
        let token = (1, Lack::Token, 401, "unauthenticated");
        let starting = (1, Lack::Token, 503, "unavailable");
        assert_eq!(verdict(&[tls, token, starting]).validity, Validity::Valid);
        for incomplete in [&[][..], &[tls], &[token], &[tls, starting]] {
            assert_eq!(verdict(incomplete).validity, Validity::Unknown, "{incomplete:?}");
        }
        let open = (1, Lack::Token, 200, "");
        let plain = (1, Lack::Tls, 401, "unauthenticated");
        for (served, kind) in [(open, "served-without-token"), (plain, "served-without-tls")] {
            let verdict = verdict(&[tls, token, served]);
            assert_eq!(verdict.validity, Validity::Invalid);
            assert_eq!(verdict.anomalies[0].kind, kind);
        }
    }

    #[test]
    fn the_user_of_the_workload_must_not_be_refused() {
        for (error, expected) in [("forbidden", 1), ("unauthenticated", 1), ("unavailable", 0)] {
            let mut script = Script::default();
            script.operation("read", 1, Kind::Fail, 1).error = Some(error.into());
            let (refused, anomalies) = refused_operations(&script.history());
            assert_eq!((refused, anomalies.len()), (expected, expected), "{error}");
        }
    }
}
