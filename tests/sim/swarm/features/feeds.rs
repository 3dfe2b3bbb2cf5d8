//! A copy of an eventual namespace that only a watch feeds equals a scan, at whichever node it resumes.
//! A scan for siblings has exactly the keys with several values. Runs with counters also check their values.

mod resets;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::{Value, json};
use tetrarch::runtime::boxed;

use self::resets::Resets;
use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::node_run::chain;
use crate::simulation::plan::pick;
use crate::simulation::request::Response;
use crate::simulation::swarm::ledger::TYPES;
use crate::simulation::swarm::user::{User, Verdict, ensure};

/// The name of the feature.
pub const NAME: &str = "feeds";

const WATCHED: &str = "mirrored";

/// The namespace that is imported into the watched one.
const SOURCE: &str = "mirror-source";

/// The key that has a TTL, and so can change without a write.
const EXPIRING: &str = "expiring";

/// The key that only the last import brings.
const IMPORTED: &str = "imported";

/// Keys with what an event and a scan show of them.
pub type Contents = BTreeMap<String, Value>;

/// A copy of a namespace.
#[derive(Debug, Default)]
pub struct WatchedCopy {
    /// The keys.
    pub contents: Contents,
    /// The cursor after the last applied event.
    pub cursor: Option<String>,
    index: u64,
}

fn entry(item: &Value) -> (String, Value) {
    let siblings = item["siblings"].as_array().map(Vec::len);
    let shown = json!([item["etag"], item["value"], item["context"], siblings]);
    (item["key"].as_str().unwrap().to_owned(), shown)
}

/// Returns the keys of a scan that has one page.
pub fn scanned(response: &Response) -> Contents {
    response.json()["items"].as_array().unwrap().iter().map(entry).collect()
}

/// Returns a write that changes a key of any type.
pub fn write(namespace: &str, data_type: &str, key: &str, text: &str) -> Call {
    let path = format!("/v1/ns/{namespace}/keys/{key}");
    match data_type {
        "counter" => Call::patch(&path, &json!({"add": 1})),
        "set" => Call::patch(&path, &json!({"set_add": [text]})),
        "map" => Call::patch(&path, &json!({"fields": {"field": {"put": text}}})),
        _ => Call::put(&path, text),
    }
}

impl WatchedCopy {
    /// Returns the request for the events that are available.
    pub fn poll(&self, namespace: &str) -> Call {
        let start = self.cursor.as_ref().map_or("initial=1".to_owned(), |it| format!("since={it}"));
        Call::get(&format!("/v1/ns/{namespace}/watch?{start}")).header("prefer", "wait=0")
    }

    /// Applies at most so many events of a response.
    pub fn apply(&mut self, response: &Response, limit: usize) -> Verdict {
        if response.status == 204 {
            self.cursor = response.header("kv-cursor").map(str::to_owned);
            return Ok(());
        }
        ensure!(response.status == 200, "the watch is refused: {}", response.text());
        for event in response.json()["events"].as_array().unwrap().iter().take(limit) {
            ensure!(event["reason"] != "internal", "the watch has failed: {event}");
            if event["key"].is_string() {
                self.index += 1;
                ensure!(event["index"] == self.index, "expected index {}: {event}", self.index);
                let (key, shown) = entry(event);
                self.contents.remove(&key);
                self.contents.extend((event["type"] == "put").then_some((key, shown)));
            }
            self.cursor = event["cursor"].as_str().map(str::to_owned);
        }
        Ok(())
    }
}

struct Feeds {
    data_type: &'static str,
    copy: RefCell<WatchedCopy>,
    resets: Option<Resets>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let data_type = *pick(&mut user.rng(), &TYPES);
    for name in [WATCHED, SOURCE] {
        user.create(&json!({"name": name, "mode": "eventual", "type": data_type})).await?;
    }
    let resets = if data_type == "counter" { Some(Resets::set_up(user).await?) } else { None };
    Ok(Rc::new(Feeds { data_type, copy: RefCell::default(), resets }))
}

async fn import(user: &User) -> Verdict {
    let export = user.client(true).export_copy(SOURCE, None, false).await;
    let export = export.map_err(|error| chain(&error))?;
    let imported = user.client(true).import_copy_as_new(WATCHED, export.into_stream()).await;
    imported.map(drop).map_err(|error| format!("cannot import: {}", chain(&error)))
}

async fn scan(user: &User, node: u64) -> Verdict<Response> {
    user.try_at(node, &Call::get(&format!("/v1/ns/{WATCHED}/keys"))).await
}

impl Feeds {
    /// Reads the keys with siblings in small pages and in either direction, and returns them in ascending order.
    async fn siblings(&self, user: &User, node: u64) -> Verdict<Vec<(String, Value)>> {
        let mut found = Vec::new();
        if self.data_type != "mv" {
            return Ok(found);
        }
        let (limit, is_reverse) = (user.rng().u8(1..4), user.rng().bool());
        let order = if is_reverse { "&reverse=1" } else { "" };
        let mut next = Some(String::new());
        while let Some(cursor) = next {
            let path = format!("/v1/ns/{WATCHED}/keys?siblings=1&limit={limit}{order}{cursor}");
            let page = user.try_at(node, &Call::get(&path)).await?.json();
            found.extend(page["items"].as_array().unwrap().iter().map(entry));
            next = page["next"].as_str().map(|it| format!("&cursor={it}"));
        }
        if is_reverse {
            found.reverse();
        }
        Ok(found)
    }

    /// Makes a change, whose outcome does not matter. The error is that of an import, and no violation.
    async fn change(&self, user: &User) -> Verdict {
        let (key, text) = (user.rng().u8(0..5).to_string(), user.fresh("value"));
        let kind = user.rng().u8(0..12);
        let call = match kind {
            0 => write(SOURCE, self.data_type, &key, &text),
            1..=3 => Call::delete(&format!("/v1/ns/{WATCHED}/keys/{key}")),
            4 | 5 if matches!(self.data_type, "lww" | "mv") => {
                Call::put(&format!("/v1/ns/{WATCHED}/keys/{EXPIRING}?ttl=2s"), &text)
            }
            _ => write(WATCHED, self.data_type, &key, &text),
        };
        user.send(user.node(), &call).await;
        if kind == 0 {
            import(user).await?;
        }
        Ok(())
    }

    /// Polls once, and returns whether there were events. Only the outer error is a violation.
    async fn poll(&self, user: &User, node: u64, limit: usize) -> Verdict<Verdict<bool>> {
        let call = self.copy.borrow().poll(WATCHED);
        match user.try_at(node, &call).await {
            Ok(response) => {
                self.copy.borrow_mut().apply(&response, limit)?;
                Ok(Ok(response.status == 200))
            }
            Err(why) => {
                ensure!(!why.contains("invalid_cursor"), "{why}");
                // The writes that the node lacks may be lost with a disk.
                let gives_up = why.contains("session_behind") && user.rng().u8(0..4) == 0;
                if gives_up || why.contains("history_trimmed") {
                    self.copy.take();
                }
                Ok(Err(why))
            }
        }
    }

    /// Catches up at a node, and compares the copy with its keys unless they have changed meanwhile.
    async fn compare(&self, user: &User, node: u64) -> Verdict<Step> {
        let before = scan(user, node).await;
        let mut polled = Ok(true);
        for _ in 0..4 {
            if polled == Ok(true) {
                polled = self.poll(user, node, usize::MAX).await?;
            }
        }
        let siblings = self.siblings(user, node).await;
        let (Ok(before), Ok(false), Ok(after)) = (before, &polled, scan(user, node).await) else {
            return Ok(Step::Failed(format!("node {node} has not served the watch: {polled:?}")));
        };
        let (mut copy, mut stored) = (self.copy.borrow().contents.clone(), scanned(&after));
        if before.header("kv-vector") == after.header("kv-vector") && scanned(&before) == stored {
            copy.remove(EXPIRING);
            stored.remove(EXPIRING);
            ensure!(copy == stored, "the copy {copy:?} differs from node {node}: {stored:?}");
            if let Ok(found) = &siblings {
                stored.retain(|_, shown| shown[3].is_number());
                let lasting = found.iter().filter(|(key, _)| key != EXPIRING).cloned();
                ensure!(lasting.eq(stored.clone()), "the siblings are {stored:?}, not {found:?}");
            }
        }
        Ok(siblings.into())
    }
}

#[boxed(?Send)]
impl Feature for Feeds {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let (first, second) = tokio::join!(self.change(user), self.change(user));
        if let Some(resets) = &self.resets {
            resets.step(user).await?;
        }
        drop(self.poll(user, user.node(), 1).await?);
        let compared = self.compare(user, user.node()).await?;
        Ok(first.and(second).map_or_else(Step::Failed, |()| compared))
    }

    async fn check(&self, user: &User) -> Verdict {
        let last = write(SOURCE, self.data_type, IMPORTED, "last");
        user.until_ok(async || user.try_at(user.node(), &last).await).await?;
        user.until_ok(async || {
            import(user).await?;
            let stored = scanned(&scan(user, user.node()).await?);
            ensure!(stored.contains_key(IMPORTED), "an import has left a key out: {stored:?}");
            Ok(())
        })
        .await?;
        let compared = user.until_ok(async || {
            let node = user.node();
            match self.compare(user, node).await {
                Ok(Step::Done) => {}
                Ok(Step::Failed(why)) => return Err(why),
                Err(violation) => return Ok(Err(violation)),
            }
            let stored = scanned(&scan(user, node).await?);
            let copy = self.copy.borrow().contents.clone();
            ensure!(copy == stored, "the copy {copy:?} differs from node {node}: {stored:?}");
            ensure!(copy.contains_key(IMPORTED), "node {node} lacks the last import");
            Ok(Ok(()))
        });
        compared.await?
    }
}
