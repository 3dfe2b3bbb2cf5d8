//! The writes and reads of a schedule: a key, a lock and a lease of one group, before and after a
//! change, and every kind of read that must show the change.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use tokio::time::sleep;

use crate::api::{Api, ApiError, Reply, Request};
use crate::workload::test_namespace::repeat_until_ok;

/// How long after the first read the others are sent, so that the first one finds the group as it was.
const HEAD_START: Duration = Duration::from_millis(50);

/// A key, a lock and a lease in their old state.
#[derive(Debug)]
pub(super) struct Probe<'a> {
    api: &'a Api,
    namespace: &'a str,
    key: &'a str,
    /// A name that no other probe has.
    name: String,
    /// The lease that the change revokes.
    lease: String,
    /// The lease with which the change acquires the lock.
    holder: String,
    /// The session of the change.
    session: String,
}

impl<'a> Probe<'a> {
    /// Writes the old state.
    pub(super) async fn create(
        api: &'a Api,
        (namespace, key): (&'a str, &'a str),
        name: String,
    ) -> Result<Self, ApiError> {
        let none = String::new;
        let mut probe =
            Self { api, namespace, key, name, lease: none(), holder: none(), session: none() };
        let nodes = api.nodes();
        probe.lease = probe.grant(&nodes, "lease").await?;
        probe.holder = probe.grant(&nodes, "holder").await?;
        probe.put(&nodes, "old").await?;
        Ok(probe)
    }

    fn under(&self, method: Method, rest: &str) -> Request {
        Request::new(method, format!("/v1/ns/{}/{rest}", self.namespace))
    }

    /// Repeats a write at these nodes until it succeeds.
    async fn write(&self, nodes: &[u32], what: &str, request: Request) -> Result<Reply, ApiError> {
        let request = request.header("idempotency-key", format!("{what}-{}", self.name));
        let node = |turn: usize| nodes.get(turn % nodes.len().max(1)).copied().unwrap_or(1);
        repeat_until_ok(self.api, what, |turn| (node(turn), request.clone())).await
    }

    async fn grant(&self, nodes: &[u32], what: &str) -> Result<String, ApiError> {
        let body = json!({ "ttl": "1h", "near": { "ns": self.namespace, "key": self.key } });
        let request = Request::new(Method::POST, "/v1/leases").body(body.to_string());
        let granted = self.write(nodes, what, request).await?.json();
        Ok(granted.get("id").and_then(|id| id.as_str()).unwrap_or_default().to_owned())
    }

    async fn put(&self, nodes: &[u32], state: &str) -> Result<Reply, ApiError> {
        let put = self.under(Method::PUT, &format!("keys/{}", self.key));
        self.write(nodes, state, put.body(format!("{state}-{}", self.name))).await
    }

    async fn revoke(&self, nodes: &[u32], lease: &str) -> Result<Reply, ApiError> {
        self.write(nodes, lease, Request::new(Method::DELETE, format!("/v1/leases/{lease}"))).await
    }

    /// Writes the key, acquires the lock and revokes the lease, at these nodes.
    pub(super) async fn change(&mut self, nodes: &[u32]) -> Result<(), ApiError> {
        let put = self.put(nodes, "new").await?;
        self.session = put.header("kv-session").unwrap_or_default().to_owned();
        let acquire = self.under(Method::POST, &format!("locks/{}", self.key));
        self.write(nodes, "lock", acquire.body(json!({ "lease": self.holder }).to_string()))
            .await?;
        self.revoke(nodes, &self.lease).await.map(drop)
    }

    /// Frees the lock.
    pub(super) async fn remove(self) -> Result<(), ApiError> {
        self.revoke(&self.api.nodes(), &self.holder).await.map(drop)
    }

    /// Returns the request that reads the key.
    pub(super) fn get(&self) -> Request {
        self.under(Method::GET, &format!("keys/{}", self.key))
    }

    /// Sends every kind of read to a node; returns the kinds that showed the old state.
    pub(super) async fn stale_reads(&self, node: u32) -> Vec<&'static str> {
        let (key, old) = (self.key, format!("old-{}", self.name));
        let get = |query: &str| self.under(Method::GET, &format!("keys/{key}{query}"));
        let line = json!({ "get": key });
        let batch =
            self.under(Method::POST, "batch").header("content-type", "application/x-ndjson");
        let reads = [
            ("get", get("")),
            ("session read", get("?read=session").header("kv-session", &self.session)),
            ("bounded read", get("?read=bounded&max_staleness=1ms")),
            ("scan", self.under(Method::GET, &format!("keys?prefix={key}"))),
            ("batch", batch.body(format!("{line}\n"))),
            ("txn", self.under(Method::POST, "txn").body(json!({ "then": [line] }).to_string())),
            ("lock", self.under(Method::GET, &format!("locks/{key}"))),
            ("lease", Request::new(Method::GET, format!("/v1/leases/{}", self.lease))),
        ];
        let each = reads.map(async |(kind, request)| {
            if kind != "get" {
                sleep(HEAD_START).await;
            }
            let reply = self.api.send(node, request).await;
            let is_old = match kind {
                "lock" => reply.json().get("holder").is_none_or(|holder| holder.is_null()),
                "lease" => true,
                _ => reply.text().contains(&old),
            };
            (reply.status == 200 && is_old).then_some(kind)
        });
        futures_util::future::join_all(each).await.into_iter().flatten().collect()
    }
}
