//! Sends requests on single keys together through `/batch`.
//!
//! Why it exists: batches are the fast path for loading. They have their own order, results and log
//! entries, and must keep every guarantee of the routes for single keys. Promises: a workload gets
//! the reply that the route of the key would have given, except for the log position of a read,
//! which batch results do not contain. An operation without a result is `unknown`.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use reqwest::Method;
use serde_json::{Value as Json, json};
use tokio::sync::oneshot;

use super::batch_results::results;
use super::repeats::{Repeats, is_decided};
use super::{Api, Outcome, Reply, Request};

/// How long the first operation of a batch waits for others.
const GATHERED: Duration = Duration::from_millis(2);
/// One key in so many is used through batches.
const KEYS: u32 = 4;

/// An operation as a line of a batch.
pub(super) struct BatchLine {
    space: String,
    line: Json,
}

/// An operation that waits until its batch is sent.
struct Waiting {
    line: Json,
    request: Request,
    answer: oneshot::Sender<Reply>,
}

/// Batches that are being collected, by node and namespace.
#[derive(Default)]
pub(super) struct Batches {
    open: Mutex<HashMap<(u32, String), Vec<Waiting>>>,
    /// The number of operations that were sent in batches.
    pub(super) sent: AtomicU64,
}

impl std::fmt::Debug for Batches {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Batches").field("sent", &self.sent).finish_non_exhaustive()
    }
}

/// Returns whether the key of a path is one of those that are used through batches.
pub(super) fn is_chosen(path: &str) -> bool {
    let mixed = path
        .bytes()
        .fold(0x811c_9dc5_u32, |mixed, byte| (mixed ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    (mixed >> 16) % KEYS == 0
}

/// Returns the namespace and the batch line that are equivalent to a request on a key, if there are
/// any.
pub(super) fn line(request: &Request) -> Option<BatchLine> {
    let (space, key) = request.path.strip_prefix("/v1/ns/")?.split_once("/keys/")?;
    if key.contains('?') {
        return None;
    }
    let key = percent_decode_str(key).decode_utf8().ok()?.into_owned();
    let mut line = match request.method {
        Method::GET => json!({ "get": key }),
        Method::DELETE => json!({ "delete": key }),
        Method::PUT => json!({ "put": key, "value": std::str::from_utf8(&request.body).ok()? }),
        _ => serde_json::from_slice(&request.body).ok()?,
    };
    let fields = line.as_object_mut()?;
    if request.method == Method::PATCH {
        fields.insert("patch".into(), key.into());
    }
    for (name, text) in &request.headers {
        match *name {
            "if-match" => drop(fields.insert("if_match".into(), text.clone().into())),
            "if-none-match" => drop(fields.insert("if_none_match".into(), text.clone().into())),
            "content-type" if text == "application/kv-op+json" => {}
            "idempotency-key" => {}
            _ => return None,
        }
    }
    Some(BatchLine { space: space.to_owned(), line })
}

impl Batches {
    /// Sends an operation together with the others that go to the same node and namespace at this
    /// moment.
    pub(super) async fn send(
        &self,
        api: &Api,
        repeats: &Repeats,
        node: u32,
        BatchLine { space, line }: BatchLine,
        request: Request,
    ) -> Reply {
        self.sent.fetch_add(1, Ordering::Relaxed);
        let (answer, answered) = oneshot::channel();
        // An operation with its own idempotency key forms a batch alone: its repeats must have the
        // same line.
        let own = request.idempotency_key().map(str::to_owned);
        let waiting = Waiting { line, request, answer };
        if own.is_some() {
            send_batch(api, repeats, node, &space, vec![waiting], own).await;
        } else {
            let target = (node, space);
            let is_first = {
                let mut open = self.open.lock();
                let gathered = open.entry(target.clone()).or_default();
                gathered.push(waiting);
                gathered.len() == 1
            };
            if is_first {
                tokio::time::sleep(GATHERED).await;
                let gathered = self.open.lock().remove(&target).unwrap_or_default();
                let idempotency_key = if repeats.one_in(2) { repeats.fresh(api) } else { None };
                send_batch(api, repeats, node, &target.1, gathered, idempotency_key).await;
            }
        }
        answered.await.unwrap_or_else(|_| Reply::lost(node, "connection-lost"))
    }
}

/// Sends a batch and distributes its results.
async fn send_batch(
    api: &Api,
    repeats: &Repeats,
    node: u32,
    space: &str,
    gathered: Vec<Waiting>,
    idempotency_key: Option<String>,
) {
    let lines: Vec<String> = gathered.iter().map(|waiting| format!("{}\n", waiting.line)).collect();
    let mut batch = Request::new(Method::POST, format!("/v1/ns/{space}/batch"))
        .header("content-type", "application/x-ndjson")
        .body(lines.concat());
    if let Some(idempotency_key) = &idempotency_key {
        batch = batch.header("idempotency-key", idempotency_key.clone());
    }
    let whole = api.send_plainly(node, batch.clone()).await;
    let mut results = results(&whole);
    for (index, Waiting { request, answer, .. }) in gathered.into_iter().enumerate() {
        let mut reply = match results.remove(&index) {
            Some(reply) => reply,
            None if whole.outcome == Outcome::Applied => Reply::lost(node, "no-result"),
            None => whole.clone(),
        };
        let is_read = request.method == Method::GET;
        if is_read {
            // The ETag contains the index at which the value was written, not the one at which it
            // was read.
            reply.headers.remove("kv-index");
        } else if let Some(idempotency_key) =
            idempotency_key.as_ref().filter(|_| whole.outcome == Outcome::Applied)
        {
            if is_decided(&reply) {
                let kept = repeats.kept(
                    format!("{idempotency_key}/{}", index + 1),
                    batch.clone(),
                    Some(index),
                );
                reply = repeats.ended(&kept, reply);
            } else {
                // A repeat of another line sends the whole batch again, and with it this write.
                reply.outcome = Outcome::Unknown;
            }
        }
        drop(answer.send(reply));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_convert_to_lines_and_back() {
        let sent = |request: Request| {
            line(&request).map(|BatchLine { space, line }| (space, line.to_string()))
        };
        let put = Request::new(Method::PUT, "/v1/ns/a/keys/%7Bx%7D1").header("if-match", "\"3-4\"");
        let expected = r#"{"if_match":"\"3-4\"","put":"{x}1","value":"7"}"#;
        assert_eq!(sent(put.body("7")), Some(("a".to_owned(), expected.to_owned())));
        let patch = Request::new(Method::PATCH, "/v1/ns/a/keys/k").body(r#"{"add":1}"#);
        assert_eq!(sent(patch), Some(("a".to_owned(), r#"{"add":1,"patch":"k"}"#.to_owned())));
        assert_eq!(sent(Request::new(Method::GET, "/v1/ns/a/keys/k?read=stale")), None);
        let session = Request::new(Method::GET, "/v1/ns/a/keys/k").header("kv-session", "x");
        assert_eq!(sent(session), None, "a line has no session");

        let text = r#"{"n":2,"status":201,"outcome":"applied","etag":"\"20-6\"","revision":6}
{"n":3,"status":404,"outcome":"not_applied","code":"key_not_found","detail":"none"}
{"end":true,"ops":3,"failed":1}"#;
        let whole = Reply { body: text.into(), outcome: Outcome::Applied, ..Reply::lost(1, "") };
        let results = results(&whole);
        assert_eq!(results.keys().copied().collect::<Vec<_>>(), [1, 2]);
        assert_eq!(results[&1].log_position().map(|at| (at.group, at.index)), Some((20, 6)));
        assert_eq!(results[&2].error.as_deref(), Some("key_not_found"));
    }
}
