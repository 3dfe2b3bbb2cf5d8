//! Requests that several workloads share.
//!
//! Promises: each function sends one request and repeats nothing, except `namespace`, which runs
//! before any fault and waits until every node knows the new namespace.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value as Json, json};

use crate::api::{Api, ApiError, Outcome, Reply, Request};
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;

/// How often a step of the preparation is tried, and the pause between tries.
const TRIES: u32 = 40;
const PAUSE: Duration = Duration::from_millis(250);

/// Creates a namespace, and waits until each node knows it.
pub(super) async fn namespace(api: &Api, name: &str, mut settings: Json) -> Result<(), ApiError> {
    if let Some(settings) = settings.as_object_mut() {
        settings.insert("name".into(), json!(name));
    }
    let text = api.add_home_to(settings).to_string();
    for node in api.nodes() {
        let request = || {
            Request::new(Method::POST, "/v1/namespaces")
                .header("content-type", "application/json")
                .body(text.clone())
        };
        // A node that refuses to create the name again knows it.
        let known = |reply: &Reply| {
            reply.outcome == Outcome::Applied || reply.error.as_deref() == Some("namespace_exists")
        };
        until(api, node, &format!("namespace {name} at node {node}"), request, known).await?;
    }
    Ok(())
}

/// Writes an initial value before the test begins, at the first node.
pub(super) async fn value(api: &Api, path: &str, text: &str) -> Result<(), ApiError> {
    let node = api.nodes().first().copied().unwrap_or(1);
    let request = || Request::new(Method::PUT, path).body(text.to_owned());
    until(api, node, path, request, |reply| reply.outcome == Outcome::Applied).await
}

async fn until(
    api: &Api,
    node: u32,
    what: &str,
    request: impl Fn() -> Request,
    done: impl Fn(&Reply) -> bool,
) -> Result<(), ApiError> {
    let mut why = String::new();
    for _ in 0..TRIES {
        let reply = api.send(node, request()).await;
        if done(&reply) {
            return Ok(());
        }
        why = reply.error.unwrap_or_else(|| format!("status {}", reply.status));
        tokio::time::sleep(PAUSE).await;
    }
    Err(ApiError { what: what.to_owned(), why })
}

/// The number of rows of a page of a scan.
const PAGE: usize = 1_000;

/// Reads the rows of all keys with a prefix from one view, page by page at one node; also returns
/// the last response.
///
/// # Errors
///
/// The completion of the page that failed.
pub(super) async fn rows(
    api: &Api,
    node: u32,
    space: &str,
    prefix: &str,
) -> Result<(Vec<Json>, Reply), Box<Completion>> {
    pages(api, node, space, prefix, &format!("limit={PAGE}")).await
}

/// Does the same with one state of all groups.
pub(super) async fn snapshot(
    api: &Api,
    node: u32,
    space: &str,
    prefix: &str,
) -> Result<(Vec<Json>, Reply), Box<Completion>> {
    pages(api, node, space, prefix, &format!("limit={PAGE}&snapshot=1")).await
}

/// Does the same with these further parameters.
pub(super) async fn pages(
    api: &Api,
    node: u32,
    space: &str,
    prefix: &str,
    options: &str,
) -> Result<(Vec<Json>, Reply), Box<Completion>> {
    let prefix = prefix.replace('{', "%7B").replace('}', "%7D");
    let mut rows = Vec::new();
    let mut cursor = String::new();
    loop {
        let path = format!("/v1/ns/{space}/keys?prefix={prefix}&{options}{cursor}");
        let reply = api.send(node, Request::new(Method::GET, path)).await;
        if reply.outcome != Outcome::Applied {
            return Err(Box::new(harmless(reply.completion())));
        }
        let mut page = reply.json();
        match page.get_mut("items").map(Json::take) {
            Some(Json::Array(items)) => rows.extend(items),
            _ => return Err(Box::new(refused(node, "not-a-page"))),
        }
        match page.get("next").and_then(Json::as_str) {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return Ok((rows, reply)),
        }
    }
}

/// Reads the numbers in the texts of all keys with a prefix, sorted: a read of a set.
pub(super) async fn all_numbers(api: &Api, node: u32, space: &str, prefix: &str) -> Completion {
    let (rows, reply) = match rows(api, node, space, prefix).await {
        Ok(found) => found,
        Err(completion) => return *completion,
    };
    let mut all = Vec::new();
    for row in rows {
        match row.get("value").and_then(Json::as_str).and_then(numbers) {
            Some(found) => all.extend(found),
            None => return refused(node, "not-a-list-of-numbers"),
        }
    }
    all.sort_unstable();
    Completion { value: all.into(), ..reply.completion() }
}

/// Returns the path of a key. Keys of the harness need no escaping except for the braces of a tag.
pub(super) fn key(space: &str, key: &str) -> String {
    let key = key.replace('{', "%7B").replace('}', "%7D");
    format!("/v1/ns/{space}/keys/{key}")
}

/// Returns a PATCH with an operation such as `{"add":1}`.
pub(super) fn operate(path: String, operation: &Json) -> Request {
    Request::new(Method::PATCH, path)
        .header("content-type", "application/kv-op+json")
        .body(operation.to_string())
}

/// Returns a request for a transaction.
pub(super) fn txn(space: &str, body: &Json) -> Request {
    Request::new(Method::POST, format!("/v1/ns/{space}/txn"))
        .header("content-type", "application/json")
        .body(body.to_string())
}

/// Converts the completion of a read: one without a response had no effect, so it is a `fail`,
/// after which the process can continue.
pub(super) fn harmless(completion: Completion) -> Completion {
    match completion.outcome {
        OperationOutcome::Info(why) => {
            Completion { outcome: OperationOutcome::Fail(why), ..completion }
        }
        _ => completion,
    }
}

/// Returns a certain failure for a reason of the workload itself.
pub(super) fn refused(node: u32, why: &str) -> Completion {
    Completion {
        outcome: OperationOutcome::Fail(why.to_owned()),
        value: Value::Nil,
        node: Some(node),
        log_position: None,
        extra: std::collections::BTreeMap::new(),
    }
}

/// Returns whether the response says that the key does not exist, which is a successful read.
pub(super) fn absent(reply: &Reply) -> bool {
    reply.status == 404 && reply.error.as_deref() == Some("key_not_found")
}

/// Converts a stored text for the history. A text that is no number stays as it is, and matches no write.
pub(super) fn stored_value(text: &str) -> Value {
    text.parse().map_or_else(|_| text.into(), Value::Int)
}

/// Parses the numbers of a text such as `3,5,8,`; `None` if it has another form.
pub(super) fn numbers(text: &str) -> Option<Vec<i64>> {
    text.split_terminator(',').map(|part| part.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_back_as_it_was_appended() {
        assert_eq!(numbers("3,5,8,"), Some(vec![3, 5, 8]));
        assert_eq!(numbers(""), Some(vec![]));
        assert_eq!(numbers("3,x,"), None);
    }
}
