//! A watch that resumes at any node shows each transaction once, whole and in order. Pages from any nodes show one
//! revision, and a node shows the writes that it has acknowledged.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::timeout;

use super::{call, encode, kv, number, read, text};
use crate::simulation::request::exchange_while;
use crate::simulation::swarm::user::{Items, User, Verdict, ensure};

const PREFIX: &str = "/registry/secrets/";
const END: &str = "/registry/secrets0";
/// Its version counts the transactions, so that a retry has no effect.
const COUNTER: &str = "/registry/secrets/counter";
/// How long the watcher stays at one node.
const WATCH_MAX: Duration = Duration::from_secs(2);

/// A key, with its values before and after a change; empty if there is none.
type Event = [String; 3];

#[derive(Default)]
pub struct Mirror {
    items: RefCell<Items>,
    transactions: Cell<u64>,
    /// The events of each transaction that the watch has not shown yet.
    expected: RefCell<VecDeque<Vec<Event>>>,
    /// The last revision that it has shown.
    watched: Cell<u64>,
}

impl Mirror {
    /// Returns the oldest revision that the next step needs.
    pub async fn step(&self, user: &User) -> Verdict<u64> {
        let (before, revision) = (self.items.borrow().clone(), self.watched.get());
        let transactions: Vec<_> = (0..user.rng().u8(1..4)).map(|_| self.plan(user)).collect();
        let writes = async {
            for transaction in &transactions {
                write(user, transaction).await?;
            }
            Ok(())
        };
        let past =
            async { if revision == 0 { Ok(()) } else { list(user, revision, &before).await } };
        tokio::try_join!(writes, self.watch(user), past)?;
        let counter = read(user, COUNTER, 0).await?;
        let watched = self.watched.get();
        ensure!(
            number(&counter, "mod_revision") == watched,
            "the watch has {counter} at {watched}"
        );
        let items = self.items.borrow().clone();
        list(user, 0, &items).await?;
        Ok(watched)
    }

    /// Returns a transaction that writes in one folder and may delete another, and notes its effects.
    fn plan(&self, user: &User) -> Value {
        let (mut rng, mut items) = (user.rng(), self.items.borrow_mut());
        let (mut steps, mut events, folder) = (Vec::new(), Vec::new(), rng.u8(0..3));
        if rng.u8(0..3) == 0 {
            let [from, to] = ['/', '0'].map(|last| format!("{PREFIX}{}{last}", (folder + 1) % 3));
            steps.push(
                json!({"request_delete_range": {"key": encode(&from), "range_end": encode(&to)}}),
            );
            let deleted = items.range(from.clone()..to);
            events.extend(deleted.map(|(key, old)| [key.clone(), old.clone(), String::new()]));
            items.retain(|key, _| !key.starts_with(&from));
        }
        let keys = (0..4).filter(|_| rng.bool()).map(|key| format!("{PREFIX}{folder}/{key}"));
        for key in keys.chain([COUNTER.to_owned()]) {
            let value = user.fresh("secret");
            steps.push(json!({"request_put": {"key": encode(&key), "value": encode(&value)}}));
            let old = items.insert(key.clone(), value.clone());
            events.push([key, old.unwrap_or_default(), value]);
        }
        self.expected.borrow_mut().push_back(events);
        let version = self.transactions.replace(self.transactions.get() + 1).to_string();
        json!({"compare": [{"key": encode(COUNTER), "target": "VERSION", "version": version}], "success": steps})
    }

    async fn watch(&self, user: &User) -> Verdict {
        let attempts = user.until_ok(async || {
            let start = (self.watched.get() + 1).to_string();
            let create =
                json!({"key": encode(PREFIX), "range_end": encode(END), "start_revision": start, "prev_kv": true});
            let request = call("watch", &json!({"create_request": create})).request();
            let (node, mut verdict) = (user.node(), Ok(()));
            let stream = exchange_while(&user.world, node, request, |chunk| {
                verdict = self.follow(&serde_json::from_slice::<Value>(chunk).unwrap()["result"]);
                verdict.is_ok() && !self.expected.borrow().is_empty()
            });
            let ended = timeout(WATCH_MAX, stream).await;
            let is_decided = verdict.is_err() || self.expected.borrow().is_empty();
            ensure!(is_decided, "the watch from {start} at node {node} lacks events: {ended:?}");
            Ok(verdict)
        });
        attempts.await?
    }

    fn follow(&self, response: &Value) -> Verdict {
        ensure!(response["canceled"] != true, "the watch is lost: {response}");
        let events = response["events"].as_array().map_or(&[][..], Vec::as_slice);
        let revision = |event: &Value| number(&event["kv"], "mod_revision");
        for events in events.chunk_by(|one, next| revision(one) == revision(next)) {
            let event = |it: &Value| {
                [&it["kv"]["key"], &it["prev_kv"]["value"], &it["kv"]["value"]].map(text)
            };
            let found: Vec<Event> = events.iter().map(event).collect();
            let expected = self.expected.borrow_mut().pop_front();
            ensure!(
                Some(&found) == expected.as_ref(),
                "the watch shows {found:?} instead of {expected:?}"
            );
            let last = self.watched.replace(revision(&events[0]));
            ensure!(last < self.watched.get(), "revision {last} is followed by {response}");
        }
        Ok(())
    }
}

/// Writes, and reads the own copy of the node that has acknowledged it.
async fn write(user: &User, transaction: &Value) -> Verdict {
    let written = user.until_ok(async || {
        let node = user.node();
        let run = user.world.node_run(node).as_ref().map(Arc::downgrade);
        Ok((node, run, user.try_at(node, &call("kv/txn", transaction)).await?.json()))
    });
    let (node, run, written) = written.await?;
    let read = call("kv/range", &json!({"key": encode(COUNTER), "serializable": true}));
    let Ok(found) = user.try_at(node, &read).await else { return Ok(()) };
    let runs = run.zip(user.world.node_run(node));
    if written["succeeded"] == true
        && runs.is_some_and(|(old, new)| old.as_ptr() == Arc::as_ptr(&new))
    {
        let is_seen = found.json()["kvs"][0]["mod_revision"] == written["header"]["revision"];
        ensure!(is_seen, "node {node} has acknowledged {written}, and shows {}", found.text());
    }
    Ok(())
}

/// Reads all keys in pages, as kube-apiserver does.
async fn list(user: &User, mut revision: u64, expected: &Items) -> Verdict {
    let (limit, keys_only) = (user.rng().usize(3..12), user.rng().bool());
    let mut from = PREFIX.to_owned();
    loop {
        let range = json!({
            "key": encode(&from), "range_end": encode(END), "revision": revision.to_string(),
            "limit": limit.to_string(), "keys_only": keys_only,
        });
        let page = kv(user, "range", range).await?;
        let found = page["kvs"].as_array().into_iter().flatten();
        let found: Vec<_> = found.map(|it| (text(&it["key"]), text(&it["value"]))).collect();
        let shown = |value: &String| if keys_only { String::new() } else { value.clone() };
        let rest: Vec<_> =
            expected.range(from..).map(|(key, value)| (key.clone(), shown(value))).collect();
        let has_more = rest.len() > limit;
        let is_right = found.iter().eq(rest.iter().take(limit))
            && number(&page, "count") == rest.len() as u64
            && (page["more"] == true) == has_more;
        ensure!(is_right, "revision {revision} has {rest:?}, but a page is {page}");
        if !has_more {
            return Ok(());
        }
        from = format!("{}\0", found[limit - 1].0);
        if revision == 0 {
            revision = number(&page["header"], "revision");
        }
    }
}
