//! Sends calls of etcd's v3 API to its JSON gateway.
//!
//! Why it exists: these responses have no `outcome`, so their code and text decide what the history
//! records. Promises: a call is sent once, without variations. Relies on: each node serving the
//! gateway at the port after its own.

use reqwest::{Method, Url};
use serde_json::Value as Json;

use super::{Api, Outcome, Reply, Request};
use crate::node_urls::etcd_port;

/// The beginning of the name of the namespace that the nodes serve through etcd's API.
pub const ETCD_NAMESPACE: &str = "etcd";

impl Api {
    /// Returns the base URL of a node's gateway.
    pub fn etcd_url(&self, node: u32) -> Option<String> {
        let mut url = Url::parse(&self.url(node)?).ok()?;
        url.set_port(Some(etcd_port(url.port()?))).ok()?;
        Some(url.origin().ascii_serialization())
    }

    /// Makes a call with one response, such as `kv/put`.
    pub async fn send_etcd(&self, node: u32, call: &str, body: &Json) -> Reply {
        let request = Request::new(Method::POST, format!("/v3/{call}"))
            .header("content-type", "application/json")
            .header("grpc-timeout", format!("{}m", self.timeout.as_millis()))
            .body(body.to_string());
        reclassify(self.send_to(node, self.etcd_url(node), request).await)
    }
}

/// Returns the outcome of a call that has failed with this status, and a code for the history: that
/// of the native API where a checker needs it.
pub fn etcd_failure(status: &Json) -> (Outcome, String) {
    let text = status.get("message").and_then(Json::as_str).unwrap_or("unreadable-answer");
    let text = text.trim_start_matches("etcdserver: ");
    let (outcome, code) = match (status.get("code").and_then(Json::as_u64), text) {
        (Some(5), "requested lease not found") => (Outcome::NotApplied, "lease_not_found"),
        (Some(7), _) => (Outcome::NotApplied, "forbidden"),
        (Some(16), _) => (Outcome::NotApplied, "unauthenticated"),
        (Some(3 | 8 | 9 | 11), _) | (Some(14), "no leader") => (Outcome::NotApplied, text),
        _ => (Outcome::Unknown, text),
    };
    (outcome, code.to_owned())
}

fn reclassify(reply: Reply) -> Reply {
    let body = reply.json();
    let status = match (reply.status, body.get("error")) {
        (0, _) => return reply,
        // A stream reports its failure after the status 200.
        (200, Some(status)) => status,
        (200, None) if body.is_object() => return reply,
        _ => &body,
    };
    let (outcome, error) = etcd_failure(status);
    Reply { outcome, error: Some(error), ..reply }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn outcome(status: u16, body: &str) -> Outcome {
        reclassify(super::super::classify(1, status, BTreeMap::new(), body.into())).outcome
    }

    #[test]
    fn only_no_leader_makes_unavailable_certain() {
        let unavailable = |text| format!(r#"{{"code":14,"message":"etcdserver: {text}"}}"#);
        assert_eq!(outcome(503, &unavailable("no leader")), Outcome::NotApplied);
        assert_eq!(outcome(503, &unavailable("request timed out")), Outcome::Unknown);
        assert_eq!(outcome(503, ""), Outcome::Unknown);
    }

    #[test]
    fn stream_succeeds_only_with_a_result() {
        assert_eq!(outcome(200, r#"{"result":{}}"#), Outcome::Applied);
        assert_eq!(outcome(200, r#"{"error":{"code":13,"message":"x"}}"#), Outcome::Unknown);
        assert_eq!(outcome(200, ""), Outcome::Unknown);
    }
}
