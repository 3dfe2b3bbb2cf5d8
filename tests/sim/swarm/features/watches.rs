//! A watch that continues at any node shows each change once, and those of a key in order.

mod stale;
mod streams;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join;
use serde_json::{Value, json};
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{RETRY, User, Verdict, ensure};

const COUNTERS: usize = 4;

type Counters = [u64; COUNTERS];

struct Watches {
    watcher: Watcher,
    /// When the watch last began without a cursor.
    began: Cell<Duration>,
    /// When the last write was acknowledged.
    written_at: Cell<Duration>,
}

#[derive(Clone)]
struct Watcher {
    cursor: RefCell<String>,
    /// The last value of each counter that the watch has shown.
    seen: Cell<Counters>,
    accepts_stale: bool,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": "feed", "history": "1h"})).await?;
    let watcher =
        Watcher { cursor: "start".to_owned().into(), seen: Cell::default(), accepts_stale: false };
    Ok(Rc::new(Watches { watcher, began: Cell::default(), written_at: Cell::default() }))
}

impl Watcher {
    /// Checks that a change is the next one of its counter, and returns the new value.
    fn count(&self, event: &Value) -> Verdict<u64> {
        let key: usize = event["key"].as_str().unwrap().parse().unwrap();
        let mut seen = self.seen.get();
        seen[key] += 1;
        self.seen.set(seen);
        ensure!(event["value"] == seen[key].to_string().as_str(), "expected {seen:?}: {event}");
        Ok(seen[key])
    }

    async fn poll_until(&self, user: &User, goal: Counters) -> Verdict<Self> {
        let watcher = self.clone();
        while watcher.seen.get() != goal {
            sleep(RETRY / 3).await;
            watcher.poll(user).await?;
        }
        Ok(watcher)
    }

    async fn poll(&self, user: &User) -> Verdict {
        let read = if self.accepts_stale { "&read=stale" } else { "" };
        let call = Call::get(&format!("/v1/ns/feed/watch?since={}{read}", self.cursor.borrow()));
        let response = user.decide(&call.header("prefer", "wait=1")).await?;
        if response.status == 204 {
            self.cursor.replace(response.header("kv-cursor").unwrap().to_owned());
            return Ok(());
        }
        let page = response.json();
        for event in page["events"].as_array().unwrap() {
            if event["key"].is_string() {
                self.count(event)?;
            } else {
                // The history has ended after the poll began. `step` decides whether a full disk excuses that.
                ensure!(event["reason"] != "too_slow", "history_trimmed: {event}");
                ensure!(event["reason"] == "unavailable", "the watch has ended: {event}");
            }
        }
        self.cursor.replace(page["cursor"].as_str().unwrap().to_owned());
        Ok(())
    }
}

#[boxed(?Send)]
impl Feature for Watches {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let mut rng = user.rng();
        let keys: Vec<usize> = (0..rng.u8(1..4)).map(|_| rng.usize(0..COUNTERS)).collect();
        let mut goal = self.watcher.seen.get();
        let from_stale_view = match keys.len() {
            1 => stale::start(user, goal, self.written_at.get()).await?,
            _ => None,
        };
        for key in &keys {
            goal[*key] += 1;
        }
        let mut watchers = if rng.bool() {
            let (added, watchers) =
                join(add(user, &keys), streams::follow(user, &self.watcher, goal)).await;
            added?;
            watchers
        } else {
            add(user, &keys).await?;
            vec![self.watcher.poll_until(user, goal).await]
        };
        self.written_at.set(user.now());
        if let Some(watcher) = from_stale_view
            && let Err(why) = watcher.poll_until(user, goal).await
        {
            // The view may be of any age.
            ensure!(user.is_given_up(&why, Duration::ZERO), "after a stale start: {why}");
        }
        for why in watchers.iter().filter_map(|it| it.as_ref().err()) {
            ensure!(user.is_given_up(why, self.began.get()), "{why}");
        }
        self.watcher.seen.set(goal);
        match watchers.swap_remove(0) {
            Ok(watcher) => {
                self.watcher.cursor.replace(watcher.cursor.into_inner());
                Ok(Step::Done)
            }
            Err(why) => {
                self.began.set(user.now());
                self.watcher.cursor.replace(cursor_after_all_writes(user).await?);
                Ok(Step::Failed(why))
            }
        }
    }
}

/// Returns the cursor of a new watch that shows none of the acknowledged writes. Without the session of a linearizable
/// scan, the watch would begin at the replicas of its node, which may lag.
async fn cursor_after_all_writes(user: &User) -> Verdict<String> {
    let scan = user.decide(&Call::get("/v1/ns/feed/keys")).await?;
    let session = scan.header("kv-session").unwrap();
    let call = Call::get("/v1/ns/feed/watch").header("kv-session", session);
    let response = user.decide(&call.header("prefer", "wait=1")).await?;
    Ok(response.header("kv-cursor").unwrap().to_owned())
}

/// Adds 1 to counters, one after the other.
async fn add(user: &User, keys: &[usize]) -> Verdict {
    for key in keys {
        user.decide(&Call::patch(&format!("/v1/ns/feed/keys/{key}"), &json!({"add": 1}))).await?;
    }
    Ok(())
}
