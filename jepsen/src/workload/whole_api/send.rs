//! Sends a call, and converts the response to an [`Answer`].
//!
//! Promises: a refusal is an answer, unless it only says that the cluster cannot serve the request
//! now. A write with a new idempotency key is repeated at other nodes while its outcome is unknown;
//! then only a result that the group stores is an answer.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqwest::Method;
use serde_json::{Value as Json, json};

use super::call::{
    Answer, Call, Change, Idempotency, KEYS, Op, Returns, SHORT_TTL, Scan, code, lines, status,
};
use super::model::with;
use super::{request, text};
use crate::api::{Api, Outcome, Reply, Request};
use crate::completion::OperationOutcome;
use crate::http_client::Token;

/// How often a write with an idempotency key is sent at most.
const TRIES: usize = 3;
/// The most pages of a scan; the keys of a namespace need fewer.
const PAGES_MAX: usize = 8;
/// How often the last read of a namespace finds keys that should have expired, or an old usage, before
/// it reports them; and the pause between two reads.
const SETTLE_TRIES: u32 = 150;
const SETTLE_PAUSE: Duration = Duration::from_millis(200);

/// The answer, or how the operation ended without one.
pub(super) type Sent = Result<Answer, OperationOutcome>;

/// Sends the requests of one call.
pub(super) struct Sender<'a> {
    pub(super) api: &'a Api,
    pub(super) node: u32,
    pub(super) call: &'a Call,
    /// The token of the user, unless that is the owner.
    pub(super) token: Option<&'a Token>,
    /// The `KV-Session` of the last response.
    pub(super) session: Option<String>,
}

/// Returns whether a status says only that the cluster cannot serve the request now.
pub(super) const fn is_transient(status: u64) -> bool {
    matches!(status, 0 | 408 | 410 | 429 | 500 | 503 | 504)
}

/// Returns whether a group stores a result for repetitions.
pub(super) fn is_stored(seen: &Json) -> bool {
    let codes = [
        "",
        "key_not_found",
        "precondition_failed",
        "patch_conflict",
        "lock_held",
        "lock_not_held",
    ];
    codes.contains(&code(seen)) && lines(seen).iter().all(is_stored)
}

impl Sender<'_> {
    /// Executes the call.
    pub(super) async fn run(&mut self) -> Sent {
        let request = request::of(self.call);
        match (&self.call.op, &self.call.idempotency) {
            (Op::Scan(scan), _) => self.scan(scan, request).await,
            (Op::Settle, _) => self.settle(request).await,
            (Op::Batch(lines), _) => self.batch(lines.len(), request).await,
            (Op::Create, _) => {
                self.until_known(request).await?;
                let (name, key) = (&self.call.space.name, text::escaped(KEYS[0]));
                self.read(format!("/v1/route?ns={name}&key={key}")).await
            }
            (Op::Drop, _) => {
                self.until_known(request).await?;
                self.read(format!("/v1/ns/{}/keys/a", self.call.space.name)).await
            }
            // Others may have seen the place of a request that has left the queue.
            (Op::Acquire { waits: true, .. }, _) => {
                self.once(request).await.map_err(|outcome| match outcome {
                    OperationOutcome::Fail(why) if why != "no-connection" => {
                        OperationOutcome::Info(why)
                    }
                    outcome => outcome,
                })
            }
            (Op::Write(..) | Op::Txn(_) | Op::Release(..), Idempotency::New(_)) => {
                self.until_known(request).await
            }
            _ => self.once(request).await,
        }
    }

    async fn reply(&mut self, mut request: Request) -> Result<Reply, OperationOutcome> {
        if let Some(token) = self.token {
            request = request.header("authorization", format!("Bearer {}", token.text()));
        }
        let reply = self.api.send(self.node, request).await;
        self.session = reply.header("kv-session").map(str::to_owned);
        if !is_transient(reply.status.into()) {
            return Ok(reply);
        }
        let why = reply.error.unwrap_or_default();
        let is_harmless = reply.outcome == Outcome::NotApplied || self.call.op.is_read();
        Err(if is_harmless { OperationOutcome::Fail(why) } else { OperationOutcome::Info(why) })
    }

    async fn once(&mut self, request: Request) -> Sent {
        let reply = self.reply(request).await?;
        Ok(answer(&self.call.op, &reply))
    }

    async fn read(&mut self, path: String) -> Sent {
        self.once(Request::new(Method::GET, path)).await
    }

    async fn until_known(&mut self, request: Request) -> Sent {
        let unknown = match self.once(request.clone()).await {
            Err(unknown @ OperationOutcome::Info(_)) => unknown,
            known => return known,
        };
        for _ in 1..TRIES {
            let nodes = self.api.nodes();
            let next = nodes.iter().find(|node| **node > self.node).or(nodes.first());
            self.node = next.copied().unwrap_or(self.node);
            match self.once(request.clone()).await {
                Ok(answer) if is_stored(&answer.seen) => return Ok(answer),
                _ => {}
            }
        }
        Err(unknown)
    }

    async fn batch(&mut self, count: usize, request: Request) -> Sent {
        let reply = self.reply(request).await?;
        if reply.status != 200 {
            return Ok(answer(&self.call.op, &reply));
        }
        let mut results = ndjson(&reply);
        let mut end = results.pop().unwrap_or_default();
        if let Some(members) = end.as_object_mut() {
            members.remove("session");
        }
        if end.get("end").is_none() || end.get("code").is_some() {
            return Err(OperationOutcome::Info("incomplete-batch".into()));
        }
        let is_replayed = results.iter().all(|line| line.get("replayed").is_some());
        let failed = results.iter().filter(|line| status(line) >= 400).count();
        let numbers = results.iter().map(|line| line.get("n").cloned());
        let is_whole = numbers.eq((1..=count).map(|number| Some(number.into())))
            && end == json!({ "end": true, "ops": count, "failed": failed });
        for line in &mut results {
            let has_outcome = is_transient(status(line));
            if let Some(members) = line.as_object_mut() {
                members.retain(|name, _| match name.as_str() {
                    "n" | "replayed" => false,
                    name => name != "outcome" || has_outcome,
                });
            }
        }
        let seen = json!({ "status": 200, "lines": cleaned(results.into()) });
        let seen = with(seen, "wrong_end", (!is_whole).then_some(end));
        Ok(Answer { seen, is_replayed, ..Answer::default() })
    }

    async fn scan(&mut self, scan: &Scan, first: Request) -> Sent {
        let (mut items, mut seen) = (Vec::new(), json!({ "status": 200 }));
        let mut request = first.clone();
        for _ in 0..PAGES_MAX {
            let reply = self.reply(request.clone()).await?;
            if reply.status != 200 {
                return Ok(answer(&self.call.op, &reply));
            }
            if scan.is_stream {
                items = ndjson(&reply);
                let end =
                    items.pop().filter(|end| end.get("end").is_some() && code(end).is_empty());
                let end = end.ok_or_else(|| OperationOutcome::Fail("incomplete-scan".into()))?;
                seen = with(seen, "count", end.get("count").cloned());
                break;
            }
            let page = reply.json();
            let found = page.get("items").and_then(Json::as_array).cloned().unwrap_or_default();
            let is_long = scan.limit.is_some_and(|limit| found.len() > limit);
            seen = with(seen, "long_page", is_long.then_some(found.len()));
            seen = with(seen, "count", page.get("count").cloned());
            items.extend(found);
            let Some(next) = page.get("next").and_then(Json::as_str) else { break };
            request.path = format!("{}&cursor={next}", first.path);
        }
        let items = (scan.fields != "count").then(|| cleaned(items.into()));
        Ok(Answer { seen: with(seen, "items", items), ..Answer::default() })
    }

    async fn settle(&mut self, request: Request) -> Sent {
        let mut seen = Json::Null;
        for _ in 0..SETTLE_TRIES {
            seen = self.scan(&Scan::default(), request.clone()).await?.seen;
            let items = seen.get("items").and_then(Json::as_array).cloned().unwrap_or_default();
            let mut unexpired = None;
            for id in items.iter().filter_map(|item| item.get("lease")?.as_str()) {
                let lease = self.read(format!("/v1/leases/{id}")).await?.seen;
                let ttl = lease.pointer("/body/ttl_ms").and_then(Json::as_u64);
                unexpired = unexpired.or(ttl.is_none_or(|ttl| ttl <= SHORT_TTL).then_some(id));
            }
            let usage = self.read(format!("/v1/namespaces/{}", self.call.space.name)).await?.seen;
            let [keys, bytes] = ["/body/keys", "/body/bytes"].map(|it| usage.pointer(it).cloned());
            let texts = items.iter().flat_map(|item| [item.get("key"), item.get("value")]);
            let sum: usize = texts.filter_map(|text| text?.as_str()).map(text::length).sum();
            let is_current = keys == Some(items.len().into()) && bytes == Some(sum.into());
            seen = with(with(with(seen, "keys", keys), "bytes", bytes), "unexpired", unexpired);
            if is_current && unexpired.is_none() {
                break;
            }
            tokio::time::sleep(SETTLE_PAUSE).await;
        }
        Ok(Answer { seen, ..Answer::default() })
    }
}

fn ndjson(reply: &Reply) -> Vec<Json> {
    reply.text().lines().map(|line| serde_json::from_str(line).unwrap_or_default()).collect()
}

/// Converts a response.
fn answer(op: &Op, reply: &Reply) -> Answer {
    let number = |name| reply.header(name).and_then(|text| text.parse::<u64>().ok());
    let read = reply.header("kv-read").filter(|_| matches!(op, Op::Get(_)));
    let mut seen = json!({ "status": reply.status });
    seen = with(seen, "etag", reply.header("etag").map(|etag| etag.trim_matches('"')));
    seen = with(with(seen, "revision", number("kv-revision")), "version", number("kv-version"));
    seen = with(seen, "read", read.and_then(|read| read.split(';').next()));
    let is_head = matches!(op, Op::Get(get) if get.is_head);
    let is_raw = match op {
        Op::Get(get) => !get.is_envelope,
        Op::Write(write, returns) => {
            *returns == Returns::Representation || matches!(write.change, Change::Patch(_))
        }
        _ => false,
    };
    if reply.status >= 400 {
        let code = if is_head { code_of_head(reply.status) } else { reply.error.as_deref() };
        let holder = reply.json().get("holder").cloned();
        seen = with(with(seen, "code", code), "holder", holder);
        let is_certain = is_head || reply.outcome == Outcome::NotApplied;
        seen = with(seen, "outcome", reply.json().get("outcome").filter(|_| !is_certain).cloned());
    } else if is_raw && reply.status != 304 {
        let value =
            if is_head { json!(number("content-length")) } else { json!(text::short(&reply.body)) };
        seen = with(with(seen, "value", value), "content_type", reply.header("content-type"));
    } else {
        seen = with(seen, "body", cleaned(reply.json()));
    }
    Answer {
        seen,
        position: reply.log_position().map(|position| (position.group, position.index)),
        is_replayed: reply.header("kv-replayed") == Some("?1"),
        age: read.and_then(|read| read.split_once("age-ms=")?.1.parse().ok()),
    }
}

/// Returns the error code that the status of a response without a body stands for.
const fn code_of_head(status: u16) -> Option<&'static str> {
    Some(match status {
        401 => "unauthenticated",
        403 => "forbidden",
        404 => "key_not_found",
        412 => "precondition_failed",
        414 => "key_too_long",
        _ => return None,
    })
}

/// Returns a body without times and texts for people, and with keys and values in their short form.
fn cleaned(body: Json) -> Json {
    let member = |(name, value): (String, Json)| match (name.as_str(), value) {
        ("modified" | "detail" | "expires_in_ms", _) | (_, Json::Null) => None,
        ("etag", Json::String(etag)) => Some((name, etag.trim_matches('"').into())),
        ("value", Json::String(value)) => Some((name, text::short(value.as_bytes()).into())),
        ("key64" | "value64", Json::String(encoded)) => {
            let bytes = URL_SAFE_NO_PAD.decode(encoded).unwrap_or_default();
            Some((name.replace("64", ""), text::short(&bytes).into()))
        }
        (_, value) => Some((name, cleaned(value))),
    };
    match body {
        Json::Array(items) => items.into_iter().map(cleaned).collect(),
        Json::Object(members) => Json::Object(members.into_iter().filter_map(member).collect()),
        other => other,
    }
}
