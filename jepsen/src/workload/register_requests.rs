//! Requests and completions of registers that are read with a chosen consistency.
//!
//! `sessions`, `stale` and `register-stale` share them. Promises: the age in a response is recorded
//! unchanged: as milliseconds, or as nothing when it is unknown.

use reqwest::Method;

use super::Task;
use super::test_namespace::{TestNamespace, harmless};
use crate::api::{Reply, Request};
use crate::checker::anomalies::int;
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;

/// Returns the path of a register's key.
pub(crate) fn path(namespace: &TestNamespace, task: &Task) -> Option<String> {
    let (key, _) = task.value.as_keyed()?;
    Some(namespace.key(&format!("r{}", key.as_int()?)))
}

/// Returns the request for `write [key value]`, or for a `read` with these parameters.
pub(crate) fn request(namespace: &TestNamespace, task: &Task, read: &str) -> Option<Request> {
    let path = path(namespace, task)?;
    let (_, value) = task.value.as_keyed()?;
    Some(match value.as_int() {
        Some(value) if task.f == "write" => Request::new(Method::PUT, path).body(value.to_string()),
        _ => Request::new(Method::GET, format!("{path}?{read}")),
    })
}

/// Returns the completion of such a request: `[key value]`, with `etag`, `age-ms` and `read` from
/// the response.
pub(crate) fn completion(task: &Task, reply: &Reply) -> Completion {
    let mut completion = reply.completion();
    completion.value = task.value.clone();
    let absent = reply.error.as_deref() == Some("key_not_found");
    if task.f == "read" && (completion.outcome == OperationOutcome::Ok || absent) {
        completion.outcome = OperationOutcome::Ok;
        let key = task.value.as_keyed().map(|(key, _)| key.clone()).unwrap_or_default();
        let value = if absent { None } else { reply.text().parse::<i64>().ok() };
        completion.value = Value::keyed(key, value);
    } else if task.f == "read" {
        completion = harmless(completion);
    }
    if let Some(etag) = reply.header("etag").filter(|_| !absent) {
        completion.extra.insert("etag".into(), etag.into());
    }
    if let Some(read) = reply.header("kv-read") {
        completion.extra.insert("read".into(), read.into());
        let age = read.split("age-ms=").nth(1).and_then(|age| age.trim().parse().ok());
        completion.extra.extend(age.map(|age| ("age-ms".to_owned(), int(age))));
    }
    completion
}
