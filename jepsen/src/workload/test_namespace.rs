//! The namespace that a workload creates for itself.
//!
//! Why it exists: several tests may run on one cluster, and must not read each other's keys.
//! Promises: every run has its own name, and when `make` returns, every node knows the namespace.
//! Relies on: no fault is in force yet.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use super::Task;
use crate::api::{Api, ApiError, Request};
use crate::completion::{Completion, OperationOutcome};

/// The number of tries before the preparation fails.
pub(crate) const TRIES: u32 = 150;
/// The pause between two tries.
pub(crate) const PAUSE: Duration = Duration::from_millis(200);

/// A namespace, which gets its name when it is created.
#[derive(Debug)]
pub(crate) struct TestNamespace {
    stem: &'static str,
    layout: &'static str,
    name: OnceLock<String>,
}

impl TestNamespace {
    /// Returns a `spread` namespace, which is not created yet.
    pub(crate) fn spread(stem: &'static str) -> Self {
        Self { stem, layout: "spread", name: OnceLock::new() }
    }

    /// Returns an `ordered` namespace, which is not created yet.
    pub(crate) fn ordered(stem: &'static str) -> Self {
        Self { stem, layout: "ordered", name: OnceLock::new() }
    }

    /// Returns its name; before it is created, the beginning of the name.
    pub(crate) fn name(&self) -> &str {
        self.name.get().map_or(self.stem, String::as_str)
    }

    /// Creates it and waits until every node knows it.
    pub(crate) async fn make(&self, api: &Api) -> Result<(), ApiError> {
        make(api, self.name.get_or_init(|| api.unique_name(self.stem)), self.layout).await
    }

    /// Returns the path of a key; the key must need no escaping.
    pub(crate) fn key(&self, key: &str) -> String {
        format!("/v1/ns/{}/keys/{key}", self.name())
    }

    /// Returns a path below the namespace, such as `txn` or `watch?prefix=k`.
    pub(crate) fn under(&self, rest: &str) -> String {
        format!("/v1/ns/{}/{rest}", self.name())
    }
}

/// Converts the completion of a request that changes nothing: without a response it certainly had
/// no effect.
pub(crate) fn harmless(mut completion: Completion) -> Completion {
    if let OperationOutcome::Info(why) = completion.outcome {
        completion.outcome = OperationOutcome::Fail(why);
    }
    completion
}

/// Returns the completion of a task that does not belong to the workload.
pub(crate) fn foreign(node: u32, task: &Task) -> Completion {
    Completion {
        outcome: OperationOutcome::Fail("not a task of this workload".into()),
        value: task.value.clone(),
        node: Some(node),
        log_position: None,
        extra: BTreeMap::new(),
    }
}

/// Creates a namespace with this name and layout.
async fn make(api: &Api, name: &str, layout: &str) -> Result<(), ApiError> {
    let body = api.add_home_to(json!({ "name": name, "layout": layout }));
    let idempotency_key = format!("make-{name}");
    let nodes = api.nodes();
    repeat_until_ok(api, "making a namespace", |turn| {
        let node = nodes.get(turn % nodes.len().max(1)).copied().unwrap_or(1);
        let request = Request::new(Method::POST, "/v1/namespaces")
            .header("idempotency-key", idempotency_key.clone())
            .body(body.to_string());
        (node, request)
    })
    .await?;
    for node in nodes {
        repeat_until_ok(api, "seeing a new namespace", |_| {
            (node, Request::new(Method::GET, format!("/v1/namespaces/{name}")))
        })
        .await?;
    }
    Ok(())
}

/// Repeats a request until it succeeds.
pub(crate) async fn repeat_until_ok(
    api: &Api,
    what: &str,
    mut asked: impl FnMut(usize) -> (u32, Request) + Send,
) -> Result<crate::api::Reply, ApiError> {
    let mut why = String::new();
    for turn in 0..TRIES {
        let (node, request) = asked(usize::try_from(turn).unwrap_or(0));
        let reply = api.send(node, request).await;
        if (200..300).contains(&reply.status) {
            return Ok(reply);
        }
        why = format!("node {node}: {} {}", reply.status, reply.error.unwrap_or_default());
        tokio::time::sleep(PAUSE).await;
    }
    Err(ApiError { what: what.to_owned(), why })
}
