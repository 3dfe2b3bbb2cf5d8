//! The HTTP requests of the workload `restore`.
//!
//! Promises: an operation has at most one request that changes its key, and its outcome is that of this request.
//! If a request before that one fails, the operation is `fail`.

use reqwest::Method;
use serde_json::{Value as Json, json};

use super::{ORDERED, TWIN, layout_of, namespace};
use crate::api::{Api, Outcome, Reply, Request};
use crate::checker::anomalies::at;
use crate::completion::Completion;
use crate::history::Value;
use crate::workload::Task;
use crate::workload::requests::{self, stored_value};

/// The result of a step, or the response with which it failed.
type Step<T> = Result<T, Box<Reply>>;

/// Sets the `history` of the ordered namespace.
pub(super) async fn set_history(api: &Api, node: u32, length: &str) -> Completion {
    let path = format!("/v1/namespaces/{}", namespace(api, ORDERED));
    let request = Request::new(Method::PATCH, path).body(json!({ "history": length }).to_string());
    let reply = api.send(node, request).await;
    Completion { value: length.into(), ..reply.completion() }
}

/// Returns the value of a version in a key's history; nil for a deletion.
fn value_of(version: &Json) -> Value {
    version.pointer("/row/value").and_then(Json::as_str).map_or(Value::Nil, stored_value)
}

fn applied(reply: Reply) -> Step<Reply> {
    if reply.outcome == Outcome::Applied { Ok(reply) } else { Err(Box::new(reply)) }
}

/// A key, and the node that gets its requests.
pub(super) struct KeyAtNode<'a> {
    pub(super) api: &'a Api,
    pub(super) node: u32,
    pub(super) namespace: String,
    pub(super) key: &'a str,
}

impl<'a> KeyAtNode<'a> {
    /// Returns a key of the workload's own namespaces.
    pub(super) fn new(api: &'a Api, node: u32, key: &'a str) -> Self {
        Self { api, node, namespace: namespace(api, layout_of(key)), key }
    }

    /// Executes a task; `None` if it is no operation on a key.
    pub(super) async fn execute(&self, task: &Task) -> Option<Completion> {
        let value = at(&task.value, 1);
        let ttl_ms = at(&task.value, 2).as_int();
        let result = match task.f.as_str() {
            "put" => Ok(self.send(self.put(value, ttl_ms)).await.completion()),
            "delete" => Ok(self.send(self.request(Method::DELETE)).await.completion()),
            "transact" => Ok(self.transact(value).await),
            "move" => self.move_to_new_lease(value, ttl_ms?).await,
            "renew" => self.renew().await,
            "rollback" => self.roll_back(value).await,
            "read" => self.read().await,
            "versions" => self.list_versions().await,
            _ => return None,
        };
        let mut completion = result.unwrap_or_else(|reply| requests::harmless(reply.completion()));
        if completion.value == Value::Nil {
            completion.value = task.value.clone();
        }
        Some(completion)
    }

    /// Reads the key; a missing key is a result too.
    pub(super) async fn get(&self) -> Step<Reply> {
        let reply = self.send(self.request(Method::GET)).await;
        if requests::absent(&reply) { Ok(reply) } else { applied(reply) }
    }

    /// Returns the milliseconds that the key of a response has left; `None` without a TTL or a lease. It fails
    /// while a new leader does not know the time yet.
    pub(super) async fn time_left(&self, read: &Reply) -> Step<Option<i64>> {
        if let Some(left) = read.header("kv-expires-in-ms") {
            return Ok(left.parse().ok());
        }
        let Some(lease) = read.header("kv-lease") else { return Ok(None) };
        let reply = self.send(Request::new(Method::GET, format!("/v1/leases/{lease}"))).await;
        let reply = applied(reply)?;
        let Some(left) = reply.json().get("expires_in_ms").and_then(Json::as_i64) else {
            let error = Some("time-left-unknown".to_owned());
            return Err(Box::new(Reply { outcome: Outcome::NotApplied, error, ..reply }));
        };
        Ok(Some(left))
    }

    /// Renews a lease.
    pub(super) async fn renew_lease(&self, lease: &str) -> Reply {
        self.send(Request::new(Method::POST, format!("/v1/leases/{lease}/renew"))).await
    }

    async fn send(&self, request: Request) -> Reply {
        self.api.send(self.node, request).await
    }

    fn request(&self, method: Method) -> Request {
        Request::new(method, requests::key(&self.namespace, self.key))
    }

    fn put(&self, value: &Value, ttl_ms: Option<i64>) -> Request {
        let mut request = self.request(Method::PUT).body(value.to_string());
        request.path.extend(ttl_ms.map(|ttl_ms| format!("?ttl={ttl_ms}ms")));
        request
    }

    async fn transact(&self, value: &Value) -> Completion {
        let keys = [self.key.to_owned(), format!("{}{TWIN}", self.key)];
        let steps = keys.map(|key| match value {
            Value::Nil => json!({ "delete": key }),
            _ => json!({ "put": key, "value": value.to_string() }),
        });
        self.send(requests::txn(&self.namespace, &json!({ "then": steps }))).await.completion()
    }

    async fn move_to_new_lease(&self, value: &Value, ttl_ms: i64) -> Step<Completion> {
        let before = self.get().await?;
        let settings = json!({ "ttl": format!("{ttl_ms}ms") });
        let grant = Request::new(Method::POST, "/v1/leases").body(settings.to_string());
        let granted = applied(self.send(grant).await)?.json();
        let lease = granted.get("id").and_then(Json::as_str).unwrap_or_default();
        let written = self.send(self.put(value, None).header("kv-lease", lease)).await;
        if written.outcome == Outcome::Applied
            && let Some(former) = before.header("kv-lease")
        {
            self.send(Request::new(Method::DELETE, format!("/v1/leases/{former}"))).await;
        }
        Ok(written.completion())
    }

    async fn renew(&self) -> Step<Completion> {
        let read = self.get().await?;
        let Some(lease) = read.header("kv-lease") else {
            return Ok(requests::refused(self.node, "no-lease"));
        };
        let reply = self.renew_lease(lease).await;
        let mut completion = reply.completion();
        let ttl_ms = reply.json().get("ttl_ms").and_then(Json::as_i64);
        completion.extra.insert("ttl-ms".into(), ttl_ms.into());
        Ok(completion)
    }

    async fn read(&self) -> Step<Completion> {
        let reply = self.get().await?;
        let left = self.time_left(&reply).await?;
        let value = if requests::absent(&reply) { Value::Nil } else { stored_value(&reply.text()) };
        let result = Value::list([self.key.into(), value, left.into()]);
        Ok(super::without_write(self.node, Ok(result)))
    }

    /// Returns the versions of the key without its expiries, the newest first.
    async fn versions(&self) -> Step<Vec<Json>> {
        let path = format!("/v1/ns/{}/history?key={}&limit=1000", self.namespace, self.key);
        let page = applied(self.send(Request::new(Method::GET, path)).await)?.json();
        let mut versions =
            page.get("versions").and_then(Json::as_array).cloned().unwrap_or_default();
        versions.retain(|version| version.get("type").and_then(Json::as_str) != Some("expire"));
        Ok(versions)
    }

    async fn list_versions(&self) -> Step<Completion> {
        let values = Value::list(self.versions().await?.iter().rev().map(value_of));
        Ok(super::without_write(self.node, Ok(Value::keyed(self.key, values))))
    }

    /// Rolls the key back to the newest version with a value.
    async fn roll_back(&self, value: &Value) -> Step<Completion> {
        let versions = self.versions().await?;
        let Some(version) = versions.iter().find(|version| value_of(version) == *value) else {
            return Ok(requests::refused(self.node, "version-not-listed"));
        };
        let path = format!("/v1/ns/{}/rollback?key={}", self.namespace, self.key);
        let plan = json!({ "version": version.get("id") });
        let reply = self.send(Request::new(Method::POST, path).body(plan.to_string())).await;
        let answer = reply.json();
        let status = answer.pointer("/changes/0/status").and_then(Json::as_str);
        // The key changes during the rollback if its present TTL runs out.
        if status == Some("conflict") {
            return Ok(requests::refused(self.node, "conflict"));
        }
        let mut completion = reply.completion();
        // The server had no time left for the write, and expects another request.
        if status.is_none() && answer.get("next").is_some_and(Json::is_string) {
            completion = requests::refused(self.node, "unfinished");
        }
        completion.extra.insert("expired".into(), (status == Some("expired")).into());
        Ok(completion)
    }
}
