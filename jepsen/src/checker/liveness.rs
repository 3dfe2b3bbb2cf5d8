//! Checks that nothing stays stuck after all faults are healed.
//!
//! Why it exists: a key that is locked for good only makes requests fail, which no history forbids.
//! Promises: within a time limit, no transaction has an intent, each lease with a short time to live
//! has ended with its locks and keys, and every key takes a write. What cannot be read counts as stuck.
//! In an attached cluster only the namespaces of the run are used. Relies on: the clients have ended; `voters` checks
//! moves and reshardings.

mod abandoned;
#[cfg(test)]
mod tests;
mod writes;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use crate::api::{Api, Reply, Request};
use crate::checker::anomalies::Findings;
use crate::checker::verdict::Verdict;

const NAME: &str = "liveness";
/// The pause between two tries.
const PAUSE: Duration = Duration::from_millis(200);
/// The number of items on a page of a list.
const PAGE: usize = 1_000;

/// What the check may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The whole cluster.
    Cluster,
    /// The namespaces of the run, since others use the cluster too.
    Run,
}

/// Something that is not free yet.
#[derive(Debug)]
struct Stuck {
    kind: &'static str,
    words: String,
}

impl Stuck {
    fn failed(kind: &'static str, what: &str, reply: &Reply) -> Self {
        let error = reply.error.as_deref().unwrap_or("an unexpected response");
        Self { kind, words: format!("{what} at node {}: {error} {}", reply.node, reply.text()) }
    }

    fn unreadable(path: &str, reply: &Reply) -> Self {
        Self::failed("unreadable", &format!("GET {path}"), reply)
    }
}

/// A namespace as the cluster lists it, and its keys.
#[derive(Debug)]
struct Namespace {
    settings: Json,
    keys: Vec<Json>,
}

/// One run of the check.
struct Check<'a> {
    api: &'a Api,
    scope: Scope,
    /// The number of requests so far; they go to the nodes in turn.
    turn: AtomicUsize,
}

/// Waits until all that the clients have abandoned is free, and then writes every key. Each of the
/// two steps repeats what fails for the time `within`.
pub async fn check(api: &Api, scope: Scope, within: Duration) -> Verdict {
    let check = Check { api, scope, turn: AtomicUsize::new(0) };
    let began = Instant::now();
    let (namespaces, mut stuck) = loop {
        let mut stuck = Vec::new();
        let namespaces = check.find_abandoned(&mut stuck).await.unwrap_or_else(|unreadable| {
            stuck.push(unreadable);
            Vec::new()
        });
        if stuck.is_empty() || began.elapsed() >= within {
            break (namespaces, stuck);
        }
        sleep(PAUSE).await;
    };
    let free_ms = began.elapsed().as_millis();
    let mut written = 0;
    if stuck.is_empty() {
        match check.write_all(&namespaces, within).await {
            Ok(count) => written = count,
            Err(unwritable) => stuck.push(unwritable),
        }
    }
    let mut findings = Findings::default();
    for Stuck { kind, words } in stuck {
        findings.add(kind, format!("after {within:?} without faults, {words}"), []);
    }
    let fine = format!("all that was abandoned is free, and all {written} keys took a write");
    findings.verdict(NAME, written, fine, json!({ "free_ms": free_ms }))
}

impl Check<'_> {
    fn next_node(&self) -> u32 {
        let (nodes, turn) = (self.api.nodes(), self.turn.fetch_add(1, Ordering::Relaxed));
        nodes.get(turn % nodes.len().max(1)).copied().unwrap_or(1)
    }

    async fn get(&self, node: u32, path: &str) -> Reply {
        self.api.send(node, Request::new(Method::GET, path)).await
    }

    /// Returns the items under `member` of all pages of a list. The error is the failed response.
    async fn list(&self, path: &str, member: &str) -> Result<Vec<Json>, Box<Reply>> {
        let (node, mut all, mut cursor) = (self.next_node(), Vec::new(), String::new());
        loop {
            let reply = self.get(node, &format!("{path}{cursor}")).await;
            let mut page = reply.json();
            match page.get_mut(member).map(Json::take) {
                Some(Json::Array(items)) => all.extend(items),
                _ => return Err(Box::new(reply)),
            }
            match text(&page, "/next") {
                "" => return Ok(all),
                next => cursor = format!("&cursor={next}"),
            }
        }
    }
}

/// Returns the text at a JSON pointer, or the empty text.
fn text<'a>(value: &'a Json, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Json::as_str).unwrap_or_default()
}

/// Returns whether a namespace is written through etcd's API.
fn is_etcd(settings: &Json) -> bool {
    ["etcd", "home-etcd", "kubernetes"].contains(&text(settings, "/layout"))
}
